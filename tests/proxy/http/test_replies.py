"""Local replies: their status, flags and reasons."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path

import attrs
import pytest
import trio

from meshd.errors import ConnectionLost, DeadlineExceeded, Denied, ProtocolError, ResponseFlag, UpstreamError
from meshd.protocol.snapshot.cluster import Cluster
from meshd.protocol.snapshot.filters import Authorization, Cors, Fault, FaultAbort
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import DirectResponse, Origin, Redirect, VirtualHost
from meshd.proxy.http.replies import (
    ClientGone,
    Overloaded,
    RouteTimeout,
    StreamIdle,
    TryTimeout,
    from_error,
    missing_cluster,
    reason_header,
    render,
)
from meshd.request.exchange import Reply
from tests.support.builders.snapshots import ALWAYS, PASSTHROUGH, cluster, forward, outbound, route, service_cluster
from tests.support.fakes.backends import Answer, hang, reset
from tests.support.features import sources_of
from tests.support.mesh.engine import RunningProxy

UF = ResponseFlag.UPSTREAM_CONNECTION_FAILURE
RESET = b"upstream connect error or disconnect/reset before headers. "


def reset_case(reason: str, flag: str, status: int, detail: str, **more: str):
    error, body = UpstreamError(reason, ResponseFlag(flag), **more), RESET + f"reset reason: {reason}".encode()
    return error, status, body, flag, f"upstream_reset_before_response_started{{{detail}}}"


@pytest.mark.parametrize(
    ("error", "status", "body", "flags", "detail"),
    [
        reset_case(
            "remote connection failure",
            "UF",
            503,
            "remote_connection_failure|connection_refused",
            cause="connection refused",
        ),
        reset_case("protocol error", "UPE", 502, "protocol_error"),
        reset_case("overflow", "UO", 503, "overflow"),
        (
            UpstreamError("whatever", ResponseFlag.NO_HEALTHY_UPSTREAM),
            503,
            b"no healthy upstream",
            "UH",
            "no_healthy_upstream",
        ),
        (RouteTimeout(), 504, b"upstream request timeout", "UT", "response_timeout"),
        (TryTimeout(), 504, b"upstream request timeout", "UT", "upstream_per_try_timeout"),
        (DeadlineExceeded("x"), 504, b"upstream request timeout", "UT", "response_timeout"),
        (StreamIdle(), 504, b"stream timeout", "SI", "stream_idle_timeout"),
        (
            Denied("rbac_access_denied_matched_policy[none]"),
            403,
            b"RBAC: access denied",
            "",
            "rbac_access_denied_matched_policy[none]",
        ),
        (ProtocolError("bad", status=431, detail="http1.x"), 431, b"Request Header Fields Too Large", "DPE", "http1.x"),
        (ClientGone("x"), 499, b"", "DC", "downstream_remote_disconnect"),
        (ConnectionLost("x"), 499, b"", "DC", "downstream_remote_disconnect"),
        (ZeroDivisionError(), 500, b"Internal Server Error", "", "internal_error"),
    ],
    ids=lambda value: type(value).__name__ if isinstance(value, Exception) else None,
)
def test_every_error_has_its_reply(error, status, body, flags, detail):
    reply = from_error(error)
    assert (reply.status, reply.body, ",".join(reply.flags), reply.detail) == (status, body, flags, detail)


def test_a_reply_after_retries_says_so():
    reply = from_error(UpstreamError("remote reset", ResponseFlag.UPSTREAM_REMOTE_RESET), attempts=3)
    assert reply.body == RESET + b"retried and the latest reset reason: remote reset"


def test_overflow_tells_the_client_that_it_may_slow_down():
    head, _ = render(from_error(UpstreamError("overflow", ResponseFlag.UPSTREAM_OVERFLOW)), grpc=False, untrusted=False)
    assert head.headers.get(b"x-envoy-overloaded") == b"true"


def test_inside_the_mesh_the_reason_is_told_and_to_strangers_only_the_flag():
    reply = missing_cluster(503, "x.default.svc.cluster.local exists, but no DestinationRule defines its subset v9")
    inside = reason_header(reply, untrusted=False)
    assert inside.startswith(b"NC; ")
    assert b"v9" in inside
    assert reason_header(reply, untrusted=True) == b"NC"


def test_a_reason_is_one_line_of_printable_ascii_and_not_endless():
    reply = Reply(503, flags=(UF,), reason="a\r\nset-cookie: x=1\n" + "é" * 1000)
    value = reason_header(reply, untrusted=False)
    assert b"\r" not in value
    assert b"\n" not in value
    assert len(value) < 400
    head, _ = render(reply, grpc=False, untrusted=False)
    assert b"set-cookie" not in head.headers


def test_a_reason_without_a_flag_is_for_the_mesh_alone():
    reply = Reply(403, reason="no rule lets it in")
    assert reason_header(reply, untrusted=False) == b"-; no rule lets it in"
    assert reason_header(reply, untrusted=True) == b""


def test_a_reply_without_flag_or_reason_explains_nothing():
    head, body = render(Reply(200, b"hi"), grpc=False, untrusted=False)
    assert list(head.headers.items()) == [(b"content-type", b"text/plain")]
    assert (head.length, body) == (2, b"hi")


def test_a_reply_keeps_its_own_content_type():
    head, _ = render(Reply(200, b"{}", ((b"content-type", b"application/json"),)), grpc=False, untrusted=False)
    assert head.headers.get_all(b"content-type") == [b"application/json"]


@pytest.mark.parametrize(
    ("status", "expected"),
    [(400, 13), (401, 16), (403, 7), (404, 12), (429, 14), (502, 14), (503, 14), (504, 14), (500, 2), (418, 2)],
)
def test_grpc_requests_get_a_status_in_headers(status, expected):
    page = ((b"Content-Type", b"text/html"), (b"retry-after", b"1"))
    head, body = render(Reply(status, b"why not", headers=page), grpc=True, untrusted=False)
    assert (head.status, head.length, body) == (200, None, b"")
    assert (head.headers.get_all(b"content-type"), head.headers.get(b"retry-after")) == ([b"application/grpc"], b"1")
    assert head.headers.get(b"grpc-status") == b"%d" % expected
    assert head.headers.get(b"grpc-message") == b"why not"


def test_a_grpc_status_that_is_given_is_kept():
    head, _ = render(Reply(503, grpc_status=8), grpc=True, untrusted=False)
    assert head.headers.get(b"grpc-status") == b"8"


PACKAGE = Path(__file__).parents[3] / "meshd"
APP = "10.0.0.1:9080"
RULE = Origin("VirtualService default/shop", 2)
DB = "data.default.svc.cluster.local"


def blocking(*clusters: Cluster) -> Snapshot:
    """As the control plane configures it for ``REGISTRY_ONLY``."""
    found = outbound(route(DirectResponse(502)), clusters=clusters)
    (table,) = found.route_tables
    hosts = (VirtualHost("block_all", ("*",), table.virtual_hosts[0].routes),)
    return attrs.evolve(found, route_tables=(attrs.evolve(table, virtual_hosts=hosts),))


def to(name: str, **parts: object) -> Snapshot:
    return outbound(route(forward(name)), **parts)


def case(snapshot: Snapshot, status: int, *texts: str, **request: object):
    """The reason must contain all ``texts``."""
    return snapshot, request, status, texts


CASES = {
    "a missing port": case(
        outbound(route(forward("outbound|81||x", missing=(("outbound|81||x", "x exists, but ..."),)))),
        503,
        "NC; x exists, but ...",
    ),
    "a missing port, from an older control plane": case(
        to(f"outbound|81||{DB}", clusters=[service_cluster(DB, 80)]),
        503,
        "NC; ",
        f"{DB} exists, but it has no port 81; its ports are 80",
        "correct the port",
    ),
    "a missing subset": case(
        to(f"outbound|80|v9|{DB}", clusters=[service_cluster(DB, 80)]),
        503,
        "no DestinationRule defines its subset v9",
        "define the subset",
    ),
    "a missing host": case(
        to("outbound|80||date.default.svc.cluster.local", clusters=[service_cluster(DB, 80)]),
        503,
        "does not exist",
        "similar mesh services: data.default",
        "Correct the host",
    ),
    "a blocked host": case(
        blocking(),
        502,
        "-; api.example.com is not a service",
        "REGISTRY_ONLY",
        "add a ServiceEntry",
        host="api.example.com",
    ),
    "a blocked port": case(blocking(service_cluster(DB, 80)), 502, "has no port 81; its ports are 80", host=f"{DB}:81"),
    "a direct response": case(
        outbound(route(DirectResponse(418), origin=RULE)),
        418,
        "-; VirtualService default/shop rule 2 sends this response itself",
    ),
    "a rule without a backend": case(
        outbound(route(DirectResponse(500), origin=Origin("HTTPRoute default/shop", 1))),
        500,
        "-; HTTPRoute default/shop rule 1 has no usable backend",
        "add a backend",
    ),
    "a redirect": case(
        outbound(route(Redirect(301, path="/new"), origin=RULE)), 301, "-; VirtualService default/shop rule 2 redirects"
    ),
    "no route": case(
        outbound(route(forward("c"), "/other"), endpoints={"c": [APP]}),
        404,
        "NR; ",
        "does not match GET /",
        "add a route to a VirtualService",
    ),
    "no endpoint": case(to("c", clusters=["c"]), 503, "UH; c has no endpoint"),
    "no endpoint of a ServiceEntry": case(
        to(f"outbound|80||{DB}", clusters=[service_cluster(DB, 80, external=True)]),
        503,
        "UH; ",
        "has no endpoints: add `endpoints` to its ServiceEntry",
    ),
    "a limit": case(
        to("c", clusters=[cluster("c", max_requests=0)], endpoints={"c": [APP]}),
        503,
        "UO; ",
        "c is at its limit max_requests=0",
        "raise http2MaxRequests",
    ),
    "no answer in time": case(
        outbound(route(forward("c", timeout=0.1)), endpoints={"c": [APP]}),
        504,
        "UT; the server did not respond in time",
        f"at {APP}",
        "raise the route's timeout",
    ),
    "an unknown name": case(
        to("PassthroughCluster", clusters=[PASSTHROUGH]),
        503,
        "DF; ",
        "nobody.example",
        "correct the name, or add a ServiceEntry",
        host="nobody.example",
    ),
    "a stopped server": case(
        to("c", endpoints={"c": ["10.0.0.9:1"]}),
        503,
        "UF; remote connection failure: connection refused; at 10.0.0.9:1: start the service",
    ),
    "plain text to a server that may need TLS": case(
        to(
            "c",
            clusters=[cluster("c", tls_reason="DestinationRule default/c says DISABLE")],
            endpoints={"c": ["10.0.0.8:1"]},
        ),
        503,
        "UC; ",
        "sent plaintext, because DestinationRule default/c says DISABLE",
        "ISTIO_MUTUAL",
    ),
    "another protocol": case(
        to("c", endpoints={"c": [APP]}),
        403,
        "-; this listener does not allow a change of protocol",
        "use CONNECT only",
        method="CONNECT",
        host="shop:80",
    ),
    "an injected fault": case(
        outbound(route(forward("c"), filters=(Fault(abort=FaultAbort(ALWAYS, http_status=503)),))),
        503,
        "FI; ",
        "injects this fault",
        "remove `fault`",
    ),
    "a denied request": case(
        to("c", http={"filters": (Authorization(allow=()),)}), 403, "-; ", "so all requests are denied"
    ),
    "a preflight request": case(
        outbound(route(forward("c"), filters=(Cors((StringMatch(MatchKind.EXACT, "https://a"),)),))),
        200,
        "-; the CORS policy of the route allows this preflight request",
        method="OPTIONS",
        headers=[(b"origin", b"https://a"), (b"access-control-request-method", b"GET")],
    ),
}


@pytest.mark.fast_sample(6)
@pytest.mark.parametrize("name", CASES)
async def test_the_reason_has_the_cause_and_the_fix(nursery: trio.Nursery, autojump_clock: object, name: str) -> None:
    snapshot, request, status, texts = CASES[name]
    proxy = await RunningProxy.start(nursery, snapshot)
    await proxy.upstream(APP, behaviour=hang())
    await proxy.upstream("10.0.0.8:1", behaviour=reset())
    more = {"host": "shop", **request}
    got: Answer = await proxy.client.request(
        proxy.address("virtualOutbound"), str(more.pop("method", "GET")), "/", **more
    )
    reason = got.header("x-meshd-reason") or ""
    assert got.status == status, reason
    assert [text for text in texts if text not in reason] == [], reason


def test_too_little_memory() -> None:
    text = reason_header(from_error(Overloaded()), untrusted=False).decode()
    assert text.startswith("OM; the proxy is low on memory")
    assert "raise --limit memory" in text


LATER = {
    "ext_authz/filter.py": "``_refusal`` adds the reason",
    "ext_authz/http.py": "``_refusal`` adds the reason",
    "ext_authz/grpc.py": "``_refusal`` adds the reason",
    "nginx/filters/auth_request.py": "``_refusal`` adds the reason",
    "nginx/filters/certificates.py": "``_missing`` adds the reason",
    "mixer/filters/grpc.py": "``_refusal`` of the check adds the reason",
}


@pytest.mark.slow
def test_every_reply_in_the_source_has_a_reason() -> None:
    missing = [
        f"{path.relative_to(PACKAGE)}:{call.lineno}"
        for path in sources_of("proxy", "policy")
        for call in _replies(path)
        if not any(each.arg == "reason" for each in call.keywords) and not any(map(str(path).endswith, LATER))
    ]
    assert missing == []


def _replies(path: Path) -> Iterator[ast.Call]:
    nodes = list(ast.walk(ast.parse(path.read_text(encoding="utf-8"))))
    imports = (node for node in nodes if isinstance(node, ast.ImportFrom) and node.module == "meshd.request.exchange")
    # The agent and the DNS proxy have other classes with this name.
    if not any(alias.name == "Reply" for node in imports for alias in node.names):
        return
    for node in nodes:
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id == "Reply":
            yield node
