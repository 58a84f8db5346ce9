"""Calls wait while the only instance of their service is replaced."""

from __future__ import annotations

import pytest
import trio

from meshd.errors import ConnectionLost
from meshd.net.http.h1.client import H1ClientConnection
from meshd.net.http.headers import RequestHead
from meshd.protocol.snapshot.cluster import Hashing, OutlierDetection
from meshd.protocol.snapshot.route import RetryPolicy
from meshd.proxy.limits import ProxyLimits
from tests.support.builders.snapshots import A, B, cluster, endpoint, forward, gateway, route, tcp
from tests.support.fakes.backends import answer, hang, read_answer, reset, upper_case
from tests.support.mesh.engine import RunningProxy
from tests.support.mesh.sidecars import APP, SidecarPair

WAIT = 4.0
LIMITS = ProxyLimits(endpoint_wait=WAIT, waiting_calls=2)
EJECTING = OutlierDetection(max_ejection_percent=100)
UNREACHABLE = (b"x-meshd-reason", b"UF")


def serving(*endpoints, http2=False, **action):
    return gateway(route(forward("c", **action)), clusters=[cluster("c", http2=http2)], endpoints={"c": endpoints})


async def without_instance(nursery, limits=LIMITS, **action):
    proxy = await RunningProxy.start(nursery, serving(A, **action), limits=limits)
    proxy.apply(serving(**action))
    return proxy


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("is_listed", [False, True])
@pytest.mark.parametrize("http2", [False, True], ids=["same settings", "other settings"])
async def test_an_upload_reaches_the_next_instance_whole_and_once(nursery, autojump_clock, is_listed, http2):
    proxy = await without_instance(nursery)
    if is_listed:
        proxy.apply(serving(A))
    stream = await proxy.begin(RequestHead(b"POST", b"/", b"a", length=None), b"first ", end=False)
    await trio.sleep(1.1)
    await stream.send(b"second", end=True)
    proxy.apply(serving(B, http2=http2))
    await trio.sleep(1)
    app = await proxy.upstream(B)
    assert (await read_answer(stream)).status == 200
    assert [(each.body, each.headers.get(b"x-envoy-attempt-count")) for each in app.requests] == [
        (b"first second", b"1")
    ]


@pytest.mark.parametrize("endpoints", [(), (A,)])
async def test_a_service_that_stays_away_fails_fast_until_it_was_back(nursery, autojump_clock, endpoints):
    proxy = await without_instance(nursery)
    for end in (WAIT, 2 * WAIT):
        for _ in range(3):
            proxy.apply(serving(*endpoints))
            assert ((await proxy.get()).status, round(trio.current_time())) == (503, end)
        proxy.apply(serving(A))
        app = await proxy.upstream(A, "app", answer(200, b"", [(b"connection", b"close")]))
        assert (await proxy.get()).status == 200
        app.stop()


async def test_nothing_waits_for_a_service_that_never_had_an_instance(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, serving(), limits=LIMITS)
    assert ((await proxy.get()).status, trio.current_time()) == (503, 0)


async def test_the_number_is_limited_and_a_timeout_ends_the_wait(nursery, autojump_clock):
    proxy = await without_instance(nursery, timeout=1.1)
    for end in (1.1, 2.2):
        async with trio.open_nursery() as calls:
            answers = proxy.get_soon(calls, 3)
        assert ([each.status for each in answers], trio.current_time()) == ([503, 504, 504], pytest.approx(end))


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("first", "requests"),
    [
        (answer(503, b"", [UNREACHABLE]), 2),
        (answer(200, b"", [UNREACHABLE, (b"grpc-status", b"14")]), 2),
        (answer(503, b"", [UNREACHABLE, (b"x-envoy-upstream-service-time", b"1")]), 1),
        (answer(503), 1),
        (reset(), 1),
    ],
)
async def test_a_sent_request_waits_only_if_the_sidecar_has_not_passed_it_on(nursery, autojump_clock, first, requests):
    proxy = await RunningProxy.start(nursery, serving(endpoint(A, mtls=True)), limits=LIMITS)
    sidecar = await proxy.upstream(A)
    sidecar.script(first, answer(200))
    await proxy.request("POST", "/", body=bytes(5), headers=[(b"content-type", b"application/grpc")])
    assert len(sidecar.requests) == requests


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize(
    ("retry", "status"),
    [
        (RetryPolicy(attempts=20, on=("5xx",)), 200),
        (RetryPolicy(attempts=20, on=("retriable-4xx",)), 503),
        (RetryPolicy(), 503),
    ],
)
async def test_explicit_retries_find_the_next_instance(nursery, autojump_clock, retry, status):
    proxy = await without_instance(nursery, ProxyLimits(), retry=retry)
    await proxy.upstream(B)
    proxy.timers.after(0.001, lambda: proxy.apply(serving(B, http2=True)))
    assert (await proxy.get()).status == status
    assert proxy.engine.upstreams["c"].usage.retries == 0


async def test_a_tcp_connection_waits_too(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, tcp(("c", 1), endpoints={"c": [A]}), limits=LIMITS)
    connection = await proxy.connect(b"hello")
    await proxy.raw_upstream(B, upper_case())
    for endpoints in ([], [B], []):
        await trio.sleep(1)
        proxy.apply(tcp(("c", 1), endpoints={"c": endpoints}))
    assert await connection.receive() == b"HELLO"
    with pytest.raises(ConnectionLost):
        await (await proxy.connect()).receive()
    assert (trio.current_time(), proxy.engine.upstreams["c"].connector.waiting_calls.used) == (3 + WAIT, 0)


async def test_a_timeout_also_ends_the_wait_of_an_unread_upload(nursery, autojump_clock):
    proxy = await without_instance(nursery, timeout=1)
    stream = await proxy.begin(RequestHead(b"POST", b"/", b"a", length=None), b"first ", end=False)
    await trio.sleep(0.1)
    await stream.send(b"second", end=True)
    assert ((await read_answer(stream)).status, trio.current_time()) == (503, pytest.approx(1))


async def test_one_call_probes_and_a_slow_response_holds_up_no_other(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, serving(A), limits=ProxyLimits(endpoint_wait=WAIT))
    proxy.get_soon(nursery, 20)
    await trio.sleep(0.1)
    outcomes = proxy.engine.upstreams["c"].only.outcomes
    before = outcomes.connect_failures
    await trio.sleep(2)
    assert (outcomes.connect_failures - before, outcomes.failures) == (8, 0)
    app = await proxy.upstream(A, "app", lambda *_: trio.Event().wait())
    await trio.sleep(0.5)
    assert len(app.requests) == 20


async def test_a_call_that_waits_in_vain_counts_once_and_a_later_outage_gets_its_own_wait(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, serving(A, retry=RetryPolicy()), limits=LIMITS)
    for calls in (1, 2):
        started = trio.current_time()
        assert ((await proxy.get()).status, trio.current_time() - started) == (503, pytest.approx(WAIT))
        assert proxy.engine.upstreams["c"].only.outcomes.failures == calls
        await trio.sleep(WAIT + 1)


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("retry", [None, RetryPolicy()], ids=["no retries", "default retries"])
@pytest.mark.parametrize("endpoints", [(A,), (A, B)], ids=["one instance", "two instances"])
async def test_calls_that_cannot_wait_eject_no_instance_during_an_outage(nursery, autojump_clock, retry, endpoints):
    clusters = [cluster("c", outlier_detection=EJECTING)]
    snapshot = gateway(route(forward("c", retry=retry)), clusters=clusters, endpoints={"c": endpoints})
    proxy = await RunningProxy.start(nursery, snapshot, limits=LIMITS)
    first = proxy.get_soon(nursery)
    for _ in range(14):
        await trio.sleep(0.1)
        proxy.get_soon(nursery)
    for each in endpoints:
        await proxy.upstream(each)
    await trio.sleep(1)
    assert [each.status for each in first] == [200]
    assert not any(each.ejection for each in proxy.engine.upstreams["c"].hosts.values())


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("protocol", ["http", "tcp"])
@pytest.mark.parametrize("hashing", [None, Hashing(source=True)], ids=["balanced", "hashed"])
@pytest.mark.parametrize("near", [1, 8])
async def test_no_call_waits_long_while_another_locality_works(nursery, autojump_clock, protocol, hashing, near):
    clusters = [cluster("c", outlier_detection=EJECTING, hashing=hashing)]
    endpoints = {"c": [*(f"10.9.0.{each + 1}:9080" for each in range(near)), endpoint(B, priority=1)]}
    snapshot = tcp(("c", 1), endpoints=endpoints, more=clusters)
    if protocol == "http":
        snapshot = gateway(route(forward("c")), clusters=clusters, endpoints=endpoints)
    proxy = await RunningProxy.start(nursery, snapshot, limits=LIMITS)
    await proxy.upstream(B)
    connection = await proxy.connect(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
    assert (await connection.receive()).startswith(b"HTTP/1.1 200")
    assert trio.current_time() < 0.3
    assert max(each.outcomes.failures for each in proxy.engine.upstreams["c"].hosts.values()) == 1


async def test_an_envoy_sidecar_gets_one_probe_a_second(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, serving(endpoint(A, mtls=True)), limits=LIMITS)
    sidecar = await proxy.upstream(A, "old", answer(503, b"", [UNREACHABLE]))
    proxy.get_soon(nursery, 2)
    await trio.sleep(3.5)
    assert len(sidecar.requests) == 2 + 3


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("http2", [False, True])
@pytest.mark.parametrize(("downtime", "status"), [(0, 200), (2, 200), (WAIT + 1, 503)])
async def test_a_large_upload_counts_once_at_a_sidecar(nursery, autojump_clock, http2, downtime, status):
    pair = SidecarPair(ProxyLimits(endpoint_wait=WAIT, replay_bytes=1000))
    await pair.start(nursery, http2=http2)
    caller, body = pair.client_side, bytes(300_000)

    async def come_back():
        await trio.sleep(downtime)
        pair.app = await pair.server_side.upstream(APP)

    if downtime:
        pair.app.stop()
        nursery.start_soon(come_back)
    response = await caller.client.request(caller.address("virtualOutbound"), "POST", "/", body=body)
    assert (response.status, b"x-meshd-wait" in response.headers) == (status, False)
    assert trio.current_time() <= downtime + 0.3
    assert [(each.body, b"x-meshd-wait" in each.headers) for each in pair.app.requests] == [(body, False)] * (
        status == 200
    )
    await trio.sleep(1)
    for proxy in (caller, pair.server_side):
        assert [
            line.split()[-1] for line in proxy.metrics().splitlines() if line.startswith("istio_requests_total")
        ] == ["1"]


@pytest.mark.slow
@pytest.mark.parametrize("http2", [False, True])
async def test_a_large_upload_waits_for_the_answer_of_a_busy_sidecar(nursery, autojump_clock, http2):
    pair = SidecarPair(ProxyLimits(endpoint_wait=WAIT, replay_bytes=1000))
    await pair.start(nursery, http2=http2)
    await pair.call()
    pair.app.stop()
    for wire in pair.network.wires:
        if wire.client.peer.port == 15006:
            wire.latency = 0.7
        elif str(wire.client.peer) == APP:
            wire.server.close()

    async def come_back():
        await trio.sleep(2)
        pair.app = await pair.server_side.upstream(APP)

    nursery.start_soon(come_back)
    caller, body = pair.client_side, bytes(200_000)
    stream = H1ClientConnection(await caller.network.connect(caller.address("virtualOutbound"))).open()
    await stream.send_head(RequestHead(b"POST", b"/", b"a", length=None), body[:2000], end=False)
    await trio.sleep(0.1)
    await stream.send(body[2000:], end=True)
    assert (await read_answer(stream)).status == 200
    assert [each.body for each in pair.app.requests] == [body]


async def test_the_other_calls_continue_after_a_cancelled_probe(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, serving(endpoint(A, mtls=True)), limits=LIMITS)
    sidecar = await proxy.upstream(A)
    refusal = answer(503, b"", [UNREACHABLE, (b"x-meshd-wait", b"1")])
    sidecar.script(refusal, refusal, hang())
    probe = await proxy.connect(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
    await trio.sleep(0.1)
    others = proxy.get_soon(nursery)
    await trio.sleep(0.2)
    probe.abort(ConnectionLost("cancelled"))
    await trio.sleep(0.3)
    assert ([each.status for each in others], proxy.engine.upstreams["c"].connector.waiting_calls.used) == ([200], 0)


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize("value", [b"1", b"upload", b""])
async def test_an_application_cannot_send_the_header_of_a_probe(nursery, autojump_clock, value):
    pair = await SidecarPair().start(nursery)
    headers = [(b"x-meshd-wait", value)]
    assert (await pair.call(headers=headers)).status == 200
    assert b"x-meshd-wait" not in pair.app.requests[0].headers
    pair.app.stop()
    await trio.sleep(1)
    assert (await pair.call(headers=headers)).status == 503
    assert 'response_code="503"' in pair.server_side.metrics()
