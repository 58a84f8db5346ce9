"""Retries and timeouts: override headers, gRPC deadlines, and connections that were closing."""

from __future__ import annotations

from collections.abc import Callable

import h2.events
import pytest
import trio
import trio.testing

from meshd.errors import ConnectionLost
from meshd.net.http.h2.frames import goaway_frame
from meshd.net.http.headers import GRPC_TIMEOUT, Headers, RequestHead, read_grpc_timeout, write_grpc_timeout
from meshd.protocol.snapshot.route import RetryPolicy
from meshd.proxy.limits import ProxyLimits
from tests.support.builders.snapshots import A, B, endpoint, forward, gateway_to, outbound, route
from tests.support.fakes.backends import GRPC, RawUpstream, answer, echo, hang, pieces, read_answer
from tests.support.fakes.http2 import Peer
from tests.support.mesh.engine import RunningProxy, with_backend

RETRIED = RetryPolicy(attempts=2, on=("5xx",))


async def sidecar(nursery, **forwarding: object) -> RunningProxy:
    return await RunningProxy.start(nursery, outbound(route(forward("c", **forwarding)), endpoints={"c": [A]}))


async def get(proxy: RunningProxy, **values: str):
    headers = [(f"x-envoy-{name.replace('_', '-')}".encode(), value.encode()) for name, value in values.items()]
    return await proxy.client.get(proxy.address("virtualOutbound"), "/", headers=headers)


@pytest.mark.parametrize(
    ("limit", "values", "status", "after"),
    [
        (0.0, {"upstream_rq_timeout_ms": "1500"}, 504, 1.5),
        (9.0, {"upstream_rq_timeout_ms": "1500"}, 504, 1.5),
        (9.0, {"upstream_rq_timeout_ms": "soon"}, 504, 9.0),
        (9.0, {"upstream_rq_timeout_ms": "0"}, 200, 20.0),
        (9.0, {"upstream_rq_per_try_timeout_ms": "500"}, 504, 0.5),
    ],
)
async def test_how_long(nursery, autojump_clock, limit, values, status, after) -> None:
    proxy = await sidecar(nursery, timeout=limit)
    backend = await proxy.upstream(A, behaviour=answer(delay=20.0))
    got = await get(proxy, **values)
    assert (got.status, got.took) == (status, pytest.approx(after, abs=0.1))
    assert not [name for name, _ in backend.requests[0].headers.items() if b"upstream-rq" in name]


@pytest.mark.parametrize(
    ("policy", "values", "tries", "exhausted"),
    [
        (None, {}, 1, False),
        (None, {"retry_on": "5xx"}, 2, True),
        (None, {"retry_on": "5xx", "max_retries": "3"}, 4, True),
        (None, {"retry_on": "retriable-status-codes", "retriable_status_codes": "400, 503"}, 2, True),
        (None, {"max_retries": "3"}, 1, False),
        (RETRIED, {}, 3, True),
        (RETRIED, {"max_retries": "0"}, 1, True),
        (RETRIED, {"retry_on": "gateway-error"}, 3, True),
        (None, {"retry_on": "retriable-headers", "retriable_header_names": "X-Full, x-busy"}, 2, True),
        (None, {"retry_on": "retriable-headers", "retriable_header_names": "x-full"}, 1, False),
        (None, {"retriable_header_names": "x-busy", "hedge_on_per_try_timeout": "true"}, 1, False),
    ],
)
async def test_how_often(nursery, autojump_clock, policy, values, tries, exhausted) -> None:
    proxy = await sidecar(nursery, retry=policy)
    backend = await proxy.upstream(A, behaviour=answer(503, headers=[(b"x-busy", b"1")]))
    assert (await get(proxy, **values)).status == 503
    assert len(backend.requests) == tries
    assert ("URX" in (await proxy.logs())[0]["response_flags"]) is exhausted
    names = {name for name, _ in backend.requests[0].headers.items() if name.startswith(b"x-envoy")}
    assert names - {b"x-envoy-retry-by-caller"} == {b"x-envoy-attempt-count"}


async def test_another_answer_when_the_time_is_over(nursery, autojump_clock) -> None:
    proxy = await sidecar(nursery)
    await proxy.upstream(A, behaviour=hang())
    got = await get(proxy, upstream_rq_timeout_ms="500", upstream_rq_timeout_alt_response="1")
    assert (got.status, got.body) == (204, b"")
    assert (await proxy.logs())[0]["response_flags"] == "UT"


async def test_strangers_are_not_heard(nursery, autojump_clock) -> None:
    proxy, backend = await with_backend(nursery, gateway_to(A, timeout=3.0), hang())
    got = await proxy.get(headers=[(b"x-envoy-upstream-rq-timeout-ms", b"1000"), (b"x-envoy-max-retries", b"9")])
    assert (got.status, got.took) == (504, pytest.approx(3.0, abs=0.1))
    assert len(backend.requests) == 1


@pytest.mark.parametrize(("on", "tries"), [(("5xx",), 1), (("envoy-ratelimited",), 3)])
@pytest.mark.parametrize("status", [429, 503])
async def test_what_a_rate_limit_answers_is_tried_again_only_when_asked(nursery, autojump_clock, on, tries, status):
    proxy = await sidecar(nursery, retry=RetryPolicy(attempts=2, on=on))
    backend = await proxy.upstream(A, behaviour=answer(status, headers=[(b"x-envoy-ratelimited", b"true")]))
    assert (await get(proxy)).status == status
    assert len(backend.requests) == tries


@pytest.mark.parametrize(
    ("value", "seconds"),
    [(b"2H", 7200), (b"3M", 180), (b"10S", 10), (b"250m", 0.25), (b"500000u", 0.5), (b"99999999n", 0.099999999)],
)
def test_units(value: bytes, seconds: float) -> None:
    assert read_grpc_timeout(Headers.of([(GRPC_TIMEOUT, value)])) == pytest.approx(seconds)


@pytest.mark.parametrize("value", [b"", b"S", b"1", b"123456789S", b"-1S", b"1.5S", b"1 S", b"1s"])
def test_what_is_no_timeout_is_none(value: bytes) -> None:
    assert read_grpc_timeout(Headers.of([(GRPC_TIMEOUT, value)])) is None
    assert read_grpc_timeout(Headers()) is None


@pytest.mark.parametrize(
    ("milliseconds", "value"),
    [(1, b"1m"), (99_999_999, b"99999999m"), (100_000_000, b"100000S"), (10**15, b"99999999S")],
)
def test_what_a_server_is_told_fits(milliseconds: int, value: bytes) -> None:
    headers = Headers.of([(GRPC_TIMEOUT, b"1H")])
    write_grpc_timeout(headers, milliseconds)
    assert headers.get_all(GRPC_TIMEOUT) == [value]


async def call(proxy: RunningProxy, given: bytes):
    return await proxy.client.post(proxy.address(), "/s/m", b"x", headers=[GRPC, (GRPC_TIMEOUT, given)])


async def test_the_callers_deadline_is_its_status(nursery, autojump_clock) -> None:
    proxy, backend = await with_backend(nursery, gateway_to(A, timeout=9.0), hang())
    start = trio.current_time()
    got = await call(proxy, b"2S")
    assert trio.current_time() - start == pytest.approx(2.0)
    assert (got.status, got.header("grpc-status"), got.header("grpc-message")) == (200, "4", "upstream request timeout")
    assert backend.requests[0].headers.get(GRPC_TIMEOUT) == b"2000m"
    # The route's own time is up: Envoy calls that UNAVAILABLE.
    got = await call(proxy, b"1H")
    assert got.took == pytest.approx(9.0)
    assert got.header("grpc-status") == "14"
    assert backend.requests[1].headers.get(GRPC_TIMEOUT) == b"9000m"


async def test_a_further_try_has_what_is_left(nursery, autojump_clock) -> None:
    policy = RetryPolicy(attempts=1, on=("unavailable",), base_interval=0.0)
    proxy, backend = await with_backend(nursery, gateway_to(A, retry=policy))
    late = answer(200, b"", [GRPC, (b"grpc-status", b"14")], delay=3)
    backend.script(late, answer(200, b"", [GRPC, (b"grpc-status", b"0")]))
    assert (await call(proxy, b"10S")).header("grpc-status") == "0"
    sent = [seen.headers.get(GRPC_TIMEOUT) for seen in backend.requests]
    assert sent[0] == b"10000m"
    assert 6900 <= int(sent[1][:-1]) <= 7000


async def test_a_deadline_cuts_an_answer_that_has_begun(nursery, autojump_clock) -> None:
    proxy, _ = await with_backend(nursery, gateway_to(A), pieces([b"a"] * 10, gap=1.0))
    with pytest.raises(ConnectionLost):
        await call(proxy, b"3S")


async def test_others_are_not_asked_how_long_they_wait(nursery, autojump_clock) -> None:
    proxy, backend = await with_backend(nursery, gateway_to(A, timeout=5.0))
    got = await proxy.get(headers=[(GRPC_TIMEOUT, b"1m")])
    assert got.status == 200
    assert backend.requests[0].headers.get(GRPC_TIMEOUT) == b"1m"


OK = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok"


def closing_after(answers: int, after: float = 0.0):
    """Answer so many requests of a connection, and end it when the next one comes."""

    async def behave(connection, backend: RawUpstream) -> None:
        for _ in range(answers):
            await backend.read_head(connection)
            await connection.send(OK)
        await backend.read_head(connection)
        await trio.sleep(after)

    return behave


@pytest.mark.parametrize(
    ("method", "answers", "after", "statuses", "connections"),
    [
        ("GET", 1, 0.1, [200, 200, 200], 3),
        ("GET", 1, 2.0, [200, 503, 200], 2),
        ("POST", 1, 0.1, [200, 503, 200], 2),
        ("GET", 0, 0.1, [503, 503, 503], 3),
    ],
    ids=["saved", "it was worked on", "it may have been executed", "a first request is answered or has failed"],
)
async def test_a_connection_that_ends_between_two_requests(
    nursery, autojump_clock, method, answers, after, statuses, connections
):
    proxy = await RunningProxy.start(nursery, gateway_to(A))
    backend = await proxy.raw_upstream(A, closing_after(answers, after))
    assert [(await proxy.request(method, "/")).status for _ in range(3)] == statuses
    assert backend.connections == connections
    assert proxy.engine.upstreams["c"].usage.connections <= 1


async def test_a_stream_beyond_the_server_s_last_is_sent_again(nursery, autojump_clock):
    async def behave(connection, _backend: RawUpstream) -> None:
        peer = Peer(connection, client=False)
        async with trio.open_nursery() as running:
            running.start_soon(peer.run)
            await peer.start()
            await peer.wait_for(h2.events.RequestReceived, 1)
            peer.h2.send_headers(1, [(b":status", b"200")], end_stream=True)
            await peer.flush()
            await peer.wait_for(h2.events.RequestReceived, 3)
            await connection.send(goaway_frame(1, 0))

    proxy = await RunningProxy.start(nursery, gateway_to(A, http2=True))
    backend = await proxy.raw_upstream(A, behave)
    assert [(await proxy.client.post(proxy.address(), "/", b"order")).status for _ in range(3)] == [200, 200, 200]
    assert backend.connections == 3


def gone(proxy: RunningProxy) -> None:
    proxy.apply(gateway_to(B, version="2"))


def left_alone(proxy: RunningProxy) -> None:
    upstream = proxy.engine.upstreams["c"]
    next(host for host in upstream.hosts.values() if host.name == A).healthy = False
    upstream.rebalance()


@pytest.mark.parametrize("leave", [gone, left_alone])
async def test_who_stands_in_line_at_a_host_that_leaves_goes_to_another(
    nursery, autojump_clock, leave: Callable[[RunningProxy], None]
):
    proxy = await RunningProxy.start(nursery, gateway_to(A))
    proxy.network.silent.add("10.0.0.1")
    await proxy.upstream(B)
    answers = []

    async def ask() -> None:
        answers.append(await proxy.client.post(proxy.address(), "/", b"order"))

    async with trio.open_nursery() as asking:
        asking.start_soon(ask)
        asking.start_soon(ask)
        await trio.sleep(1)
        proxy.apply(gateway_to(A, B, version="1b"))
        leave(proxy)
    assert [got.status for got in answers] == [200, 200]
    assert answers[1].at < 1.1
    assert proxy.engine.upstreams["c"].usage.pending == 0


async def test_a_long_body_that_no_server_has_been_given_can_go_to_another(nursery, autojump_clock):
    retry = RetryPolicy(attempts=5, on=("connect-failure",))
    snapshot = gateway_to(A, B, retry=retry)
    proxy = await RunningProxy.start(nursery, snapshot, limits=ProxyLimits(replay_bytes=4))
    backend = await proxy.upstream(B)
    for _ in range(5):
        stream = await proxy.begin(RequestHead(b"POST", b"/", b"x", length=10), b"12345", end=False)
        await trio.sleep(1)
        await stream.send(b"67890", end=True)
        assert (await read_answer(stream)).status == 200
        stream.finish()
    assert [got.body for got in backend.requests] == [b"1234567890"] * 5


@pytest.mark.parametrize(
    ("budget", "under_way", "tries"),
    [
        ({"retry_percent": 20.0}, 0, 3),
        ({"retry_percent": 20.0, "least_retries": 0}, 3, 1),
        ({"retry_percent": 20.0, "least_retries": 0}, 5, 3),
        ({"retry_percent": 0.0, "least_retries": 0, "max_retries": 9}, 5, 1),
        ({"retry_percent": 20.0, "least_retries": 0, "retry_interval": 10.0}, 0, 1),
    ],
)
async def test_retries_are_a_share_of_what_is_under_way(nursery, autojump_clock, budget, under_way, tries):
    retry = RetryPolicy(attempts=2, on=("5xx",))
    proxy, backend = await with_backend(nursery, gateway_to(A, retry=retry, **budget), hang())
    async with trio.open_nursery() as others:
        for _ in range(under_way):
            others.start_soon(proxy.get)
        await trio.testing.wait_all_tasks_blocked()
        backend.script(*[answer(503)] * 3)
        assert (await proxy.get()).status == 503
        assert len(backend.requests) - under_way == tries
        others.cancel_scope.cancel()
    if tries == 1:
        assert "UO" in str((await proxy.logs())[0]["response_flags"])


async def test_a_budget_may_look_back(nursery, autojump_clock):
    retry = RetryPolicy(attempts=1, on=("5xx",))
    snapshot = gateway_to(A, retry=retry, retry_percent=20.0, least_retries=0, retry_interval=10.0)
    proxy, backend = await with_backend(nursery, snapshot)
    for _ in range(5):
        await proxy.get()
        await trio.sleep(1)
    backend.script(answer(503))
    assert (await proxy.get()).status == 200
    await trio.sleep(11)
    backend.script(answer(503))
    assert (await proxy.get()).status == 503


@pytest.mark.parametrize(
    ("reason", "statuses"),
    [(b"URX,UF; the application is not there", {200}), (b"UC; it broke off", {200, 503}), (b"UO", {200, 503})],
)
async def test_a_proxy_that_does_not_reach_its_application_is_as_good_as_unreachable(
    nursery, autojump_clock, reason, statuses
):
    proxy = await RunningProxy.start(nursery, gateway_to(endpoint(A, mtls=True), B, retry=RetryPolicy()))
    await proxy.upstream(A, behaviour=answer(503, headers=[(b"x-meshd-reason", reason)]))
    await proxy.upstream(B)
    assert {(await proxy.client.post(proxy.address(), "/", b"order")).status for _ in range(20)} == statuses
    # What may be done twice is asked of another one, too, when an application was told to end and did so at once.
    if b"UC" in reason:
        assert {(await proxy.get()).status for _ in range(20)} == {200}


async def test_a_body_is_sent_again_to_a_server_that_answers_while_it_reads(nursery, autojump_clock):
    retry = RetryPolicy(attempts=1, on=("5xx",))
    proxy, backend = await with_backend(nursery, gateway_to(A, retry=retry), echo())
    backend.script(answer(503))
    sent = bytes(range(256)) * 1000
    with trio.fail_after(5):
        assert (await proxy.client.post(proxy.address(), "/", sent)).body == sent
