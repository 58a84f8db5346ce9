"""What an external authorizer is asked, and what its answers do; through a proxy, to a fake of it."""

from __future__ import annotations

from random import Random
from unittest.mock import AsyncMock, Mock

import attrs
import pytest
import trio

from meshd.errors import ConnectionLost
from meshd.net.http.headers import RequestHead
from meshd.policy.context import FilterContext
from meshd.policy.ext_authz.filter import (
    ConnectionAuthorizer,
    CustomMatcher,
    CustomRules,
    ExternalAuthorizer,
    _EarlyMatches,
)
from meshd.protocol.snapshot.filters import (
    CustomMatch,
)
from meshd.protocol.snapshot.matches import HeaderMatch, MatchKind, StringMatch
from meshd.protocol.snapshot.root import AccessLog
from meshd.protocol.snapshot.route import DirectResponse
from meshd.proxy.http.request import ProxyExchange
from tests.support.builders import exchanges
from tests.support.builders.exchanges import connection, exchange
from tests.support.builders.snapshots import forward, inbound, route
from tests.support.fakes.backends import answer, hang, read_answer, reset
from tests.support.fakes.connections import begin_request
from tests.support.mesh.engine import RunningProxy, active_requests
from tests.support.mesh.filters import APP, AUTH, ext_authz, with_service


def names(*texts: str) -> tuple[StringMatch, ...]:
    """Exact names, and ``x-*`` for a prefix."""
    return tuple(
        StringMatch(MatchKind.PREFIX, text[:-1]) if text.endswith("*") else StringMatch(MatchKind.EXACT, text)
        for text in texts
    )


SENT = [(b"authorization", b"Bearer x"), (b"x-a", b"1"), (b"x-a", b"2"), (b"cookie", b"k=v"), (b"x-up", b"client")]


async def test_a_yes_lets_the_request_go_on_and_a_no_is_the_answer(nursery, autojump_clock) -> None:
    no = answer(
        401, b"who are you", [(b"www-authenticate", b"Basic"), (b"set-cookie", b"a=1"), (b"set-cookie", b"b=1")]
    )
    at = await with_service(nursery, ext_authz(), answer(200, b"ignored", [(b"x-up", b"a")]), no)
    assert (await at.call(headers=SENT)).body == b"app"
    got = await at.call(headers=SENT)
    assert (got.status, got.body, got.header("www-authenticate")) == (401, b"who are you", "Basic")
    assert got.headers.get_all(b"set-cookie") == [b"a=1", b"b=1"]
    expected = (
        "UAEX; external authorizer opa (called because of ns[default]-policy[ask] rule 0) denied the request (401)"
    )
    assert got.header("x-meshd-reason") == expected
    (seen,) = at.app.requests
    assert seen.headers.get(b"x-up") == b"client"
    first, _ = at.service.requests
    assert (first.method, first.target, first.authority, first.body) == (b"GET", b"/a?b=c", b"example.com", b"")
    assert first.headers.get(b"authorization") == b"Bearer x"
    assert b"cookie" not in first.headers
    logged = (await at.proxy.logs())[-1]
    assert (logged["response_flags"], logged["response_code_details"]) == ("UAEX", "ext_authz_denied")
    metrics = at.proxy.metrics()
    assert 'envoy_cluster_ext_authz_ok{cluster_name="app"} 1' in metrics
    assert 'envoy_cluster_ext_authz_denied{cluster_name="app"} 1' in metrics


async def test_what_no_rule_matches_is_not_asked(nursery, autojump_clock) -> None:
    at = await with_service(nursery, ext_authz("/admin"), answer(403))
    assert (await at.call(target="/public")).status == 200
    assert at.service.requests == []
    assert (await at.call(target="/admin")).status == 403


async def test_headers_as_the_provider_lists_them(nursery, autojump_clock) -> None:
    specification = ext_authz(
        path_prefix="/check",
        request_headers=names("x-a", "c*"),
        added_headers=(("x-extra", "yes"), ("x-a", "over")),
        upstream_headers=names("x-up*"),
        allowed_headers=names("x-down"),
        denied_headers=names("x-no"),
    )
    told = [(b"x-up", b"a"), (b"x-up", b"b"), (b"x-down", b"d"), (b"x-other", b"o"), (b"content-type", b"text/html")]
    gone = (b"x-envoy-auth-headers-to-remove", b"cookie, Authorization, host")
    yes, no = answer(200, b"", [*told, gone]), answer(403, b"no", [*told, (b"x-no", b"n"), (b"location", b"/l")])
    at = await with_service(nursery, specification, yes, no)
    got = await at.call(headers=SENT)
    assert (got.status, got.header("x-down"), got.header("x-other")) == (200, "d", None)
    asked, (seen,) = at.service.requests[0], at.app.requests
    assert asked.target == b"/check/a?b=c"
    told_it = {name: value for name, value in asked.headers.items() if not name.startswith(b"x-envoy")}
    assert told_it == {b"authorization": b"Bearer x", b"cookie": b"k=v", b"x-extra": b"yes", b"x-a": b"over"}
    assert seen.headers.get(b"x-up") == b"b"
    assert (b"cookie" in seen.headers, b"authorization" in seen.headers, seen.authority) == (
        False,
        False,
        b"example.com",
    )
    got = await at.call(headers=SENT)
    shown = {name: value for name, value in got.headers.items() if name not in (b"date", b"x-meshd-reason")}
    assert shown == {b"x-no": b"n", b"location": b"/l", b"content-type": b"text/plain"}


@pytest.mark.parametrize(
    ("behaviour", "why"),
    [
        (answer(503), "it responded with status 503"),
        (hang(), "the service did not respond within 2 s"),
        (answer(200, b"x" * 2_000_000), "more than 1048576 bytes"),
        (reset(), f"at {AUTH}"),
        (None, f"at {AUTH}"),
    ],
    ids=["500", "silent", "endless", "reset", "down"],
)
@pytest.mark.parametrize("fail_open", [False, True])
async def test_without_an_answer(nursery, autojump_clock, behaviour, why, fail_open) -> None:
    at = await with_service(nursery, ext_authz(timeout=2.0, fail_open=fail_open, error_status=503))
    if behaviour is None:
        at.service.stop()
    else:
        at.service.default = behaviour
    got = await at.call()
    assert got.at <= 2.0
    counted = 'envoy_cluster_ext_authz_failure_mode_allowed{cluster_name="app"} 1'
    if fail_open:
        assert got.body == b"app"
        assert counted in at.proxy.metrics()
        return
    assert (got.status, got.body) == (503, b"")
    assert why in (got.header("x-meshd-reason") or "")
    assert (await at.proxy.logs())[-1]["response_code_details"] == "ext_authz_error"


@pytest.mark.parametrize(
    ("sent", "partial", "status", "seen", "told"),
    [
        (b"", False, 200, b"", None),
        (b"1234567890", False, 200, b"1234567890", b"false"),
        (b"12345678901", False, 413, None, None),
        (b"12345678901", True, 200, b"1234567890", b"true"),
        (b"123", True, 200, b"123", b"false"),
    ],
)
@pytest.mark.parametrize("streamed", [False, True])
async def test_bodies(nursery, autojump_clock, sent, partial, status, seen, told, streamed) -> None:
    at = await with_service(nursery, ext_authz(max_body_size=10, partial_body=partial))
    how = {"parts": [sent[:5], sent[5:]]} if streamed and sent else {"body": sent}
    assert (await at.call("POST", **how)).status == status
    if status == 200:
        (asked,), (got,) = at.service.requests, at.app.requests
        assert (asked.body, asked.headers.get(b"x-envoy-auth-partial-body"), got.body) == (seen, told, sent)
    else:
        assert (at.service.requests, at.app.requests) == ([], [])


async def test_a_question_that_was_lost_with_its_connection_is_asked_again(nursery, autojump_clock) -> None:
    at = await with_service(nursery, ext_authz(), answer(200), reset(), answer(200), reset(), reset())
    assert [(await at.call("POST", body=b"x")).status for _ in range(3)] == [200, 200, 403]
    assert at.service.connections == 3
    assert {each.headers.get(b"x-envoy-attempt-count") for each in at.service.requests} == {b"1", b"2"}


async def test_a_client_that_goes_away_ends_the_question(nursery, autojump_clock) -> None:
    at = await with_service(nursery, ext_authz(), hang())
    connection = await at.proxy.network.connect(at.proxy.address("virtualInbound"))
    await connection.send(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
    await trio.sleep(1)
    assert at.service.open == 1
    connection.abort(ConnectionLost("gone"))
    await trio.sleep(1)
    assert (at.service.open, at.app.requests) == (0, [])
    assert active_requests(at.proxy.engine) == 0


async def test_a_partial_body_lets_the_rest_stream(nursery, autojump_clock) -> None:
    at = await with_service(nursery, ext_authz(max_body_size=3, partial_body=True))
    client = await at.proxy.client.connection(at.proxy.address("virtualInbound"))
    stream = await begin_request(client, RequestHead(b"POST", b"/", b"x", length=None), b"one", end=False)
    await trio.sleep(1)
    assert [each.body for each in at.service.requests] == [b"one"]
    await stream.send(b" two", end=True)
    assert (await read_answer(stream)).status == 200
    assert at.app.requests[0].body == b"one two"


async def test_a_grpc_caller_is_answered_in_its_own_way(nursery, autojump_clock) -> None:
    at = await with_service(
        nursery, ext_authz(), answer(403, b"no way", [(b"content-type", b"text/html"), (b"x-y", b"1")])
    )
    got = await at.call("POST", headers=[(b"content-type", b"application/grpc")], http2=True)
    assert (got.status, got.header("grpc-status"), got.header("grpc-message")) == (200, "7", "no way")
    assert (got.header("content-type"), got.header("x-y")) == ("application/grpc", "1")


@pytest.mark.parametrize("unrouted", [False, True])
async def test_without_a_route(nursery, autojump_clock, unrouted) -> None:
    only = route(forward("app"), prefix="/a")
    snapshot = inbound(only, permissive=True, filters=(ext_authz(unrouted=unrouted),), endpoints={"auth": [AUTH]})
    proxy = await RunningProxy.start(nursery, snapshot)
    authorizer = await proxy.upstream(AUTH, "auth", answer(403))
    got = await proxy.client.get(proxy.address("virtualInbound"), "/other")
    assert (got.status, len(authorizer.requests)) == ((403, 1) if unrouted else (404, 0))


async def test_who_cannot_be_asked_denies(nursery, autojump_clock) -> None:
    at = await with_service(nursery, ext_authz("/admin", problem="there is no such provider", fail_open=True))
    assert (await at.call(target="/public")).status == 200
    got = await at.call(target="/admin")
    assert (got.status, got.body) == (403, b"RBAC: access denied")
    assert "there is no such provider" in (got.header("x-meshd-reason") or "")
    assert "deny-due-to-bad-CUSTOM-action" in str((await at.proxy.logs())[-1]["response_code_details"])


async def test_the_authorizer_gets_all_values_but_no_hidden_or_forged_header(nursery, autojump_clock) -> None:
    at = await with_service(nursery, ext_authz(request_headers=names("x-*"), hidden_headers=names("x-up")), answer(200))
    await at.call(headers=[*SENT, (b"x-envoy-auth-partial-body", b"false")])
    sent = at.service.requests[0].headers
    assert [sent.get(each) for each in (b"x-a", b"x-up", b"x-envoy-auth-partial-body")] == [b"1,2", None, None]


@pytest.mark.parametrize(("reroute", "status"), [(True, 200), (False, 404)])
async def test_a_new_route_after_the_changes_of_the_authorizer(nursery, autojump_clock, reroute, status) -> None:
    specification = ext_authz(reroute=reroute, upstream_headers=names("x-user"))
    for_ann = route(forward("app"))
    for_ann = attrs.evolve(for_ann, match=attrs.evolve(for_ann.match, headers=(HeaderMatch("x-user", *names("ann")),)))
    routes = (for_ann, route(DirectResponse(404)))
    snapshot = inbound(
        *routes,
        permissive=True,
        filters=(specification,),
        clusters=["app", "auth"],
        endpoints={"app": [APP], "auth": [AUTH]},
    )
    proxy = await RunningProxy.start(nursery, snapshot)
    await proxy.upstream(APP, "app")
    await proxy.upstream(AUTH, "auth", answer(200, b"", [(b"x-user", b"ann")]))
    assert (await proxy.client.get(proxy.address("virtualInbound"))).status == status


@pytest.mark.parametrize("marked", [False, True])
async def test_the_application_can_learn_of_a_failure(nursery, autojump_clock, marked) -> None:
    at = await with_service(nursery, ext_authz(fail_open=True, mark_failures=marked), answer(500))
    await at.call()
    assert (b"x-envoy-auth-failure-mode-allowed" in at.app.requests[0].headers) == marked
    assert 'envoy_cluster_ext_authz_error{cluster_name="app"} 1' in at.proxy.metrics()


def test_only_the_own_port_of_the_provider_is_not_checked() -> None:
    rules = CustomRules(ext_authz(own_ports=(9000,)), http=True)
    assert [rules.match(exchange(destination_port=each)) is None for each in (9000, 9080)] == [True, False]


async def test_the_settings_of_an_envoy_filter(nursery, autojump_clock) -> None:
    specification = attrs.evolve(
        ext_authz(), path="/check", appended_headers=names("x-up"), metadata_headers=names("x-user")
    )
    sent = [(b"x-up", b"a"), (b"x-user", b"ann"), (b"x-other", b"o")]
    internal = [(b"x-envoy-auth-headers-to-remove", b"a"), (b"x-meshd-reason", b"inner")]
    log = AccessLog(encoding="JSON", format='{"noted": "%DYNAMIC_METADATA(envoy.filters.http.ext_authz)%"}')
    denial = answer(403, b"no", [*internal, (b"content-type", b"text/html")])
    at = await with_service(nursery, specification, answer(200, b"", sent), denial, log=log)
    await at.call(headers=SENT)
    assert at.service.requests[0].target == b"/check"
    assert at.app.requests[0].headers.get_all(b"x-up") == [b"client", b"a"]
    assert await at.proxy.logs() == [{"noted": '{"x-user":"ann"}'}]
    got = await at.call()
    assert (got.header("x-envoy-auth-headers-to-remove"), got.header("content-type")) == (None, "text/html")
    assert b"inner" not in b"".join(got.headers.get_all(b"x-meshd-reason"))


def test_two_providers_each_keep_their_selection() -> None:
    first, second, request = ext_authz("/a"), attrs.evolve(ext_authz("/b"), provider="other"), exchange(target="/a")
    for each in (first, second):
        CustomMatcher(CustomMatch(each)).request(request)
    assert [each is not None for each in request.get_state(_EarlyMatches).values()] == [True, False]


async def test_a_connection_is_refused_without_the_provider() -> None:
    """A connection has no path, so the rule selects all connections."""
    authorizer = ConnectionAuthorizer(
        ext_authz("/admin", problem="it is missing", fail_open=True), FilterContext(Random(1))
    )
    assert "it is missing" in (await authorizer(connection(), None)).reason


async def test_the_copy_of_a_body_is_reserved_and_released(nursery, autojump_clock, monkeypatch) -> None:
    sizes = []
    monkeypatch.setattr(ProxyExchange, "reserve_memory", lambda _, size: sizes.append(size))
    monkeypatch.setattr(ProxyExchange, "release_memory", lambda _, size: sizes.append(-size))
    at = await with_service(nursery, ext_authz(max_body_size=10, partial_body=True))
    await at.call("POST", body=bytes(20))
    assert sizes[-2:] == [10, -10]


async def test_the_path_is_remembered_before_an_authorizer_can_change_it(nursery, autojump_clock, monkeypatch) -> None:
    monkeypatch.setattr("meshd.policy.ext_authz.filter.remember_url", remember := Mock())
    at = await with_service(nursery, ext_authz(upstream_headers=(StringMatch(MatchKind.EXACT, "x-user"),)))
    await at.call(headers=[(b"x_user", b"forged")])
    remember.assert_called_once()
    assert b"x_user" not in at.app.requests[0].headers


async def test_the_data_of_a_tunnel_is_no_body_for_the_authorizer() -> None:
    head = RequestHead(b"GET", b"/", length=None, upgrade=b"websocket")
    request = AsyncMock(request=head, connection=exchanges.connection())
    await ExternalAuthorizer(ext_authz(max_body_size=10), FilterContext(None))._check(request)
    request.hold_body.assert_not_called()
    assert request.send_subrequest.call_args.args[0].head.has_length
