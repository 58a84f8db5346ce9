"""An authorizer that speaks Envoy's gRPC service: about requests, and about connections."""

from __future__ import annotations

from typing import Any

import attrs
import pytest

from meshd.errors import MeshdError
from meshd.net.grpc.wire import frame
from meshd.policy.ext_authz.grpc import MESSAGES as M
from meshd.protocol.snapshot.filters import AuthorizationPolicy, AuthorizationRule, ExternalAuthorization, Operation
from meshd.protocol.snapshot.listener import FilterChain, Listener, TcpProxy
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import AccessLog
from tests.support.builders.snapshots import assemble, cluster
from tests.support.fakes.backends import GRPC, Behaviour, answer, grpc_answer, hang
from tests.support.mesh.engine import EPOCH, RunningProxy
from tests.support.mesh.filters import APP, AUTH, ProxyWithService, ext_authz, with_service

SETTINGS = ext_authz(grpc=True, timeout=2.0, identity="spiffe://cluster.local/ns/default/sa/app")


def say(message: Any, status: int = 0) -> Behaviour:
    """A gRPC answer."""
    return grpc_answer(None if message is None else message.SerializeToString(), status)


def yes(**more: Any) -> Any:
    """It may."""
    return M.CheckResponse(status=M.Status(code=0), ok_response=M.OkHttpResponse(**more))


def header(name: str, value: str = "new", action: int = 0, append: bool | None = None) -> Any:
    """A ``HeaderValueOption``."""
    made = M.HeaderValueOption(header=M.HeaderValue(key=name, value=value), append_action=action)
    if append is not None:
        made.append.SetInParent()
        made.append.value = append
    return made


def heard(at: ProxyWithService) -> Any:
    """What the authorizer was asked last."""
    return M.CheckRequest.FromString(at.service.requests[-1].body[5:]).attributes


async def test_what_is_told_of_a_request(nursery, autojump_clock) -> None:
    at = await with_service(nursery, attrs.evolve(SETTINGS, max_body_size=4, partial_body=True), say(yes()))
    sent = [(b"x-a", b"1"), (b"X-A", b"\xff2"), (b"x-envoy-auth-partial-body", b"lie")]
    assert (await at.call("POST", headers=sent, body=b"hello")).body == b"app"
    asked = at.service.requests[0]
    assert (asked.target, asked.authority) == (b"/envoy.service.auth.v3.Authorization/Check", b"auth.test")
    assert asked.headers.get(b"grpc-timeout") == b"2000m"
    attributes = heard(at)
    http = attributes.request.http
    assert (http.method, http.path, http.host, http.scheme) == ("POST", "/a?b=c", "example.com", "http")
    assert (http.protocol, http.size, http.body, attributes.request.time.seconds) == ("HTTP/1.1", 5, "hell", int(EPOCH))
    headers = dict(http.headers)
    assert headers.items() >= {":path": "/a?b=c", "x-a": "1,!2", "x-envoy-auth-partial-body": "true"}.items()
    assert headers["x-request-id"] == http.id
    assert attributes.source.address.socket_address.address == "127.0.0.1"


async def test_it_gets_no_mark_of_an_intercept(nursery, autojump_clock) -> None:
    at = await with_service(nursery, SETTINGS, say(yes()))
    await at.call(headers=[(b"baggage", b"user=7,meshd-intercept-key=5f0c")])
    assert heard(at).request.http.headers["baggage"] == "user=7"


@pytest.mark.parametrize("is_raw", [False, True])
async def test_a_long_body_with_invalid_text(nursery, autojump_clock, is_raw) -> None:
    at = await with_service(nursery, attrs.evolve(SETTINGS, max_body_size=10**6, raw_body=is_raw), say(yes()))
    text = "€" * 30_000
    body = text.encode() + b"\xff.\xe2\x82"
    await at.call("POST", body=body)
    http, sent = heard(at).request.http, at.service.requests[0].body
    assert (http.raw_body, http.body) == ((body, "") if is_raw else (b"", f"{text}!.!!"))
    assert sent == frame(sent[5:])


async def test_what_a_yes_changes(nursery, autojump_clock) -> None:
    actions = [header(f"{old}-{action}", action=action) for old in ("old", "none") for action in range(4)]
    ok = yes(
        headers=[*actions, header("old-j", append=True), header("none-j", append=True), header("content-length", "9")],
        headers_to_remove=["Gone", "host"],
        response_headers_to_add=[header("x-1", "a"), header("x-1", "b"), header("server", "x", 1)],
        query_parameters_to_set=[M.QueryParameter(key="b", value="2"), M.QueryParameter(key="z", value="3")],
        query_parameters_to_remove=["d"],
    )
    at = await with_service(nursery, SETTINGS, say(ok))
    old = [(f"old-{each}".encode(), b"old") for each in (0, 1, 2, 3, "j")]
    got = await at.call(target="/a?b=c&d=e&b=f&g", headers=[*old, (b"gone", b"1")])
    (seen,) = at.app.requests
    assert (seen.target, seen.authority) == (b"/a?g&b=2&z=3", b"example.com")
    headers = {name.decode(): value.decode() for name, value in seen.headers.items()}
    changed = {name: value for name, value in headers.items() if name.startswith(("old", "none", "gone", "content"))}
    assert changed == {
        "old-0": "new",
        "old-1": "old",
        "old-2": "new",
        "old-3": "new",
        "old-j": "old,new",
        "none-0": "new",
        "none-1": "new",
        "none-2": "new",
    }
    assert got.headers.get_all(b"x-1") == [b"a", b"b"]


async def test_what_it_tells_the_log(nursery, autojump_clock) -> None:
    message = yes()
    message.dynamic_metadata.update({"user": "ann", "org": {"id": 7}})
    form = '{"user": "%DYNAMIC_METADATA(envoy.filters.http.ext_authz:user)%"}'
    at = await with_service(nursery, SETTINGS, say(message), log=AccessLog(encoding="JSON", format=form))
    assert (await at.call()).status == 200
    assert await at.proxy.logs() == [{"user": "ann"}]


async def test_another_path_host_and_method(nursery, autojump_clock) -> None:
    at = await with_service(
        nursery, SETTINGS, say(yes(headers=[header(":path", "/x"), header("host", "h"), header(":method", "PUT")]))
    )
    assert (await at.call()).status == 200
    (seen,) = at.app.requests
    assert (seen.method, seen.target, seen.authority) == (b"PUT", b"/x", b"h")


REFUSED = M.DeniedHttpResponse(
    status=M.HttpStatus(code=401), headers=[header("x-n", "1"), header("x-n", "2")], body="who?"
)


@pytest.mark.parametrize(
    ("behaviour", "status", "body", "detail"),
    [
        (say(M.CheckResponse(status=M.Status(code=7), denied_response=REFUSED)), 401, b"who?", "ext_authz_denied"),
        (say(M.CheckResponse(status=M.Status(code=7))), 403, b"", "ext_authz_denied"),
        (say(M.CheckResponse(status=M.Status(code=14), error_response=REFUSED)), 401, b"who?", "ext_authz_error"),
        (say(M.CheckResponse()), 200, b"app", "via_upstream"),
        (say(None, 14), 503, b"", "ext_authz_error"),
        (say(None), 503, b"", "ext_authz_error"),
        (answer(200, frame(b"\xff"), [GRPC], trailers=[(b"grpc-status", b"0")]), 503, b"", "ext_authz_error"),
        (answer(404), 503, b"", "ext_authz_error"),
        (hang(), 503, b"", "ext_authz_error"),
        (say(yes(headers=[header("x bad")])), 500, b"", "ext_authz_invalid"),
        (say(yes(headers=[header(":path", "no path")])), 500, b"", "ext_authz_invalid"),
        (say(yes(response_headers_to_add=[header("x", "a\r\nb: c")])), 500, b"", "ext_authz_invalid"),
    ],
)
async def test_other_answers(nursery, autojump_clock, behaviour, status, body, detail) -> None:
    at = await with_service(nursery, attrs.evolve(SETTINGS, error_status=503), behaviour)
    got = await at.call()
    assert (got.status, got.body, got.at <= 2.0) == (status, body, True)
    if body == b"who?":
        assert got.headers.get_all(b"x-n") == [b"1", b"2"]
    assert (await at.proxy.logs())[-1]["response_code_details"] == detail


NO = M.CheckResponse(status=M.Status(code=7))


@pytest.mark.parametrize(
    ("behaviour", "fail_open", "asked", "passes"),
    [
        (say(yes()), False, True, True),
        (say(NO), True, True, False),
        (hang(), False, True, False),
        (hang(), True, True, True),
        (say(NO), False, False, True),
    ],
    ids=["yes", "no", "silent", "silent-open", "not-asked"],
)
async def test_connections(nursery, autojump_clock, behaviour, fail_open, asked, passes) -> None:
    rule = AuthorizationRule() if asked else AuthorizationRule(operations=(Operation(ports=(1,)),))
    policies = (AuthorizationPolicy("p", (rule,)),)
    asks = ExternalAuthorization("opa", policies, cluster="auth", host="a", grpc=True, timeout=2.0, fail_open=fail_open)
    chain = FilterChain("tcp", filters=(asks,), tcp=TcpProxy((("app", 1),)))
    listener = Listener("0.0.0.0_80", 80, Direction.GATEWAY, (chain,))
    places = {"app": [APP], "auth": [AUTH]}
    proxy = await RunningProxy.start(nursery, assemble((listener,), (), ["app", cluster("auth", http2=True)], places))
    await proxy.upstream(APP, "app")
    authorizer = await proxy.upstream(AUTH, "auth", behaviour)
    try:
        assert (await proxy.get()).body == b"app"
        assert passes
    except MeshdError:
        assert not passes
    attributes = [M.CheckRequest.FromString(each.body[5:]).attributes for each in authorizer.requests]
    assert [each.destination.address.socket_address.port_value for each in attributes] == [proxy.address().port] * asked
