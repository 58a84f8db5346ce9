"""A cluster at run time: pools, limits, and connections with the PROXY protocol."""

from __future__ import annotations

from functools import partial

import pytest
import trio
import trio.testing

from meshd.net.proxy_protocol import parse
from meshd.protocol.snapshot.cluster import Discovery
from meshd.protocol.snapshot.filters import Fault, FaultDelay
from meshd.protocol.snapshot.matches import Percent
from meshd.protocol.snapshot.route import RetryPolicy
from tests.support.builders.snapshots import A, B, cluster, endpoint, forward, gateway, gateway_to, outbound, route, tcp
from tests.support.fakes.backends import answer, hang
from tests.support.fakes.connections import cut_connections
from tests.support.mesh.engine import RunningProxy, with_backend


async def together(proxy: RunningProxy, count: int) -> list:
    """So many requests at once, each on a connection of its own."""
    async with trio.open_nursery() as nursery:
        return proxy.get_soon(nursery, count)


async def test_a_connection_is_used_again(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, gateway_to(A))
    for _ in range(10):
        await proxy.get()
    assert backend.connections == 1
    assert proxy.engine.upstreams["c"].usage.connections == 1


async def test_only_healthy_hosts_are_asked(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, gateway_to(A, B))
    backends = [await proxy.upstream(A), await proxy.upstream(B)]
    upstream = proxy.engine.upstreams["c"]
    one, other = upstream.hosts.values()
    one.healthy = False
    upstream.rebalance()
    await together(proxy, 10)
    assert [backend.connections > 0 for backend in backends] == [False, True]
    other.healthy = False
    upstream.rebalance()
    answer = await proxy.get()
    assert (answer.status, (answer.headers.get(b"x-meshd-reason") or b"")[:2]) == (503, b"UH")
    one.healthy = True
    upstream.rebalance()
    assert (await proxy.get()).status == 200


async def test_the_latest_used_is_used_first(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, gateway_to(A), answer(delay=1.0))
    await together(proxy, 5)
    pool = next(iter(proxy.engine.upstreams["c"].hosts.values())).pool
    assert len(pool.idle) == 5
    before = [pooled.client.requests for pooled in pool.idle]
    for _ in range(3):
        await proxy.get()
    assert [pooled.client.requests for pooled in pool.idle] == [*before[:-1], before[-1] + 3]
    assert backend.connections == 5


async def test_an_idle_http2_connection_is_closed_in_time(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, gateway_to(A, idle_timeout=30.0, http2=True))
    await proxy.get()
    await trio.sleep(20)
    await proxy.get()
    await trio.sleep(29)
    assert backend.open == 1
    await trio.sleep(2)
    assert (backend.open, proxy.engine.upstreams["c"].usage.connections) == (0, 0)


async def test_http2_connections_that_the_backend_closed_are_forgotten(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, gateway_to(A, http2=True, max_connections=1))
    for _ in range(3):
        assert (await proxy.get()).status == 200
        cut_connections(proxy.network, 9080)
        await trio.testing.wait_all_tasks_blocked()
    assert backend.connections == 3
    assert proxy.engine.upstreams["c"].usage.connections == 0


@pytest.mark.parametrize("http2", [False, True])
async def test_idle_connections_may_stay_for_ever(nursery, autojump_clock, http2):
    proxy, backend = await with_backend(nursery, gateway_to(A, idle_timeout=0.0, http2=http2))
    await proxy.get()
    await trio.sleep(3000)
    assert (backend.open, proxy.engine.upstreams["c"].usage.connections) == (1, 1)


async def test_idle_connections_are_closed_in_time(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, gateway_to(A, idle_timeout=30.0), answer(delay=1.0))
    await together(proxy, 3)
    await trio.sleep(20)
    await proxy.get()
    await trio.sleep(15)
    assert backend.open == 1
    await trio.sleep(20)
    assert backend.open == 0
    assert proxy.engine.upstreams["c"].usage.connections == 0


@pytest.mark.parametrize("http2", [False, True])
async def test_a_connection_lives_so_long_and_no_longer(nursery, autojump_clock, http2):
    proxy, backend = await with_backend(nursery, gateway_to(A, max_connection_duration=10.0, http2=http2))
    await proxy.get()
    await trio.sleep(11)
    await proxy.get()
    await proxy.get()
    assert backend.connections <= 3
    assert backend.connections >= 2


@pytest.mark.parametrize("http2", [False, True])
async def test_so_many_requests_a_connection(nursery, autojump_clock, http2):
    proxy, backend = await with_backend(nursery, gateway_to(A, max_requests_per_connection=2, http2=http2))
    for _ in range(6):
        assert (await proxy.get()).status == 200
    assert backend.connections == 3
    await trio.testing.wait_all_tasks_blocked()
    assert backend.open == 0


async def test_so_many_requests_a_connection_at_the_same_time(nursery, autojump_clock):
    proxy, backend = await with_backend(
        nursery, gateway_to(A, max_requests_per_connection=2, http2=True), answer(delay=1.0)
    )
    assert {got.status for got in await together(proxy, 6)} == {200}
    assert backend.connections == 3
    await trio.testing.wait_all_tasks_blocked()
    assert backend.open == 0
    assert proxy.engine.upstreams["c"].usage.connections == 0


async def test_a_connection_that_the_backend_closed_is_not_used(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, gateway_to(A))
    await proxy.get()
    backend.drain.begin()
    await trio.testing.wait_all_tasks_blocked()
    assert proxy.engine.upstreams["c"].usage.connections == 0
    assert (await proxy.get()).status == 200


async def test_http2_shares_a_connection(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, gateway_to(A, http2=True), answer(delay=1.0))
    answers = await together(proxy, 50)
    assert {got.status for got in answers} == {200}
    assert backend.connections == 1
    assert {got.at for got in answers} == {answers[0].at}


async def test_each_client_s_protocol_is_spoken_over_connections_of_its_own(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, gateway_to(A, client_protocol=True, max_requests_per_connection=3))
    for http2 in (False, True, False, True):
        assert (await proxy.get(http2=http2)).status == 200
    assert [each.version for each in backend.requests] == ["HTTP/1.1", "HTTP/2"] * 2
    assert backend.connections == 2
    # The limits are the cluster's, and a host that leaves takes both with it.
    assert proxy.engine.upstreams["c"].usage.connections == 2
    proxy.apply(gateway(route(forward("c")), clusters=[cluster("c", client_protocol=True)]))
    await trio.testing.wait_all_tasks_blocked()
    assert (backend.open, proxy.engine.upstreams["c"].usage.connections) == (0, 0)


async def test_what_is_passed_on_keeps_its_protocol(nursery, autojump_clock):
    passed_on = cluster("c", discovery=Discovery.ORIGINAL_DESTINATION)
    proxy, backend = await with_backend(nursery, outbound(route(forward("c")), clusters=[passed_on]))
    for http2 in (False, True):
        answer = await proxy.client.get(proxy.address("virtualOutbound"), "/", host=A, http2=http2)
        assert answer.status == 200
    assert [each.version for each in backend.requests] == ["HTTP/1.1", "HTTP/2"]


async def test_a_limit_of_connections_makes_a_line(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, gateway_to(A, max_connections=1), answer(delay=1.0))
    start = trio.current_time()
    answers = await together(proxy, 5)
    assert [got.status for got in answers] == [200] * 5
    assert sorted(got.at - start for got in answers) == [1.0, 2.0, 3.0, 4.0, 5.0]
    assert backend.connections == 1


async def test_a_full_line_is_an_overflow(nursery, autojump_clock):
    proxy, _ = await with_backend(nursery, gateway_to(A, max_connections=1, max_pending_requests=1), answer(delay=1.0))
    await proxy.get()
    answers = await together(proxy, 5)
    assert sorted(got.status for got in answers) == [200, 200, 503, 503, 503]
    refused = next(got for got in answers if got.status == 503)
    assert refused.body.endswith(b"reset reason: overflow")
    assert refused.header("x-envoy-overloaded") == "true"
    assert refused.header("x-meshd-reason") == "UO"


@pytest.mark.parametrize("http2", [False, True])
async def test_a_limit_of_requests(nursery, autojump_clock, http2):
    proxy, _ = await with_backend(nursery, gateway_to(A, max_requests=2, http2=http2), answer(delay=1.0))
    answers = await together(proxy, 5)
    assert sorted(got.status for got in answers) == [200, 200, 503, 503, 503]
    assert (await proxy.get()).status == 200


async def test_who_waits_for_a_connection_is_not_among_the_requests_that_are_limited(nursery, autojump_clock):
    proxy, _ = await with_backend(nursery, gateway_to(A, max_requests=2, max_connections=1), answer(delay=1.0))
    assert [got.status for got in await together(proxy, 5)] == [200] * 5


async def test_at_the_limit_an_idle_connection_elsewhere_makes_room(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, gateway_to(A, B, max_connections=1))
    a, b = await proxy.upstream(A), await proxy.upstream(B)
    for _ in range(20):
        assert (await proxy.get()).status == 200
    assert len(a.requests) > 0
    assert len(b.requests) > 0
    await trio.testing.wait_all_tasks_blocked()
    assert a.open + b.open == 1


async def test_a_host_that_left_ends_what_it_has_begun_and_gets_no_more(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, gateway_to(A, max_connections=1), answer(delay=1.0))
    other = await proxy.upstream(B)
    async with trio.open_nursery() as asking:
        proxy.get_soon(asking, 3)
        await trio.sleep(0.5)
        proxy.apply(gateway_to(B))
        assert (await proxy.get()).status == 200
    assert (len(backend.requests), len(other.requests)) == (1, 3)
    await trio.testing.wait_all_tasks_blocked()
    assert backend.open == 0
    assert proxy.engine.upstreams["c"].leaving == set()


async def test_those_in_line_fail_together_when_nobody_listens(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, gateway_to(A))
    answers = await together(proxy, 10)
    assert {got.status for got in answers} == {503}
    upstream = proxy.engine.upstreams["c"]
    assert (upstream.usage.active, upstream.usage.pending, upstream.usage.connections) == (0, 0, 0)
    host = next(iter(upstream.hosts.values()))
    assert host.active == 0
    assert host.outcomes.connect_failures > 0


async def test_nothing_is_left_of_aborted_requests(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, gateway_to(A, timeout=1.0, max_connections=3), hang())
    answers = await together(proxy, 10)
    assert {got.status for got in answers} == {504}
    await trio.testing.wait_all_tasks_blocked()
    upstream = proxy.engine.upstreams["c"]
    assert (upstream.usage.active, upstream.usage.pending, upstream.usage.connections, backend.open) == (0, 0, 0, 0)
    backend.default = answer()
    assert (await proxy.get()).status == 200


async def test_an_http2_connection_that_breaks_under_several_requests_is_counted_once(nursery, autojump_clock):
    proxy, _ = await with_backend(nursery, gateway_to(A, http2=True), hang())
    async with trio.open_nursery() as asking:
        for _ in range(3):
            asking.start_soon(proxy.client.post, proxy.address(), "/", b"")
        await trio.testing.wait_all_tasks_blocked()
        cut_connections(proxy.network, 9080)
    usage = proxy.engine.upstreams["c"].usage
    assert (usage.connections, usage.active) == (0, 0)
    assert next(iter(proxy.engine.upstreams["c"].hosts.values())).pool.open == 0


async def test_what_may_be_asked_twice_survives_an_http2_connection_that_breaks(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, gateway_to(A, http2=True))
    await proxy.get()
    backend.script(hang(), hang())
    got = []

    async def ask(method: str) -> None:
        got.append((method, (await proxy.request(method, "/")).status))

    async with trio.open_nursery() as asking:
        for method in ("GET", "POST"):
            asking.start_soon(ask, method)
        await trio.testing.wait_all_tasks_blocked()
        cut_connections(proxy.network, 9080)
    assert sorted(got) == [("GET", 200), ("POST", 503)]


async def test_a_connection_carries_so_many_streams_at_once(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, gateway_to(A, http2=True, max_concurrent_streams=2), answer(delay=1.0))
    answers = await together(proxy, 5)
    assert ({got.status for got in answers}, backend.connections) == ({200}, 3)
    assert answers[-1].at - answers[0].at < 0.1


async def test_a_server_that_answers_no_ping_has_vanished(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, gateway_to(A, http2=True, pings=(10.0, 2.0)), answer(delay=100.0))
    got = await proxy.get()
    assert (got.status, backend.connections) == (200, 1)  # a server that answers is left in peace
    began = trio.current_time()
    async with trio.open_nursery() as asking:
        answers = proxy.get_soon(asking)
        await trio.testing.wait_all_tasks_blocked()
        for wire in proxy.network.wires:
            if wire.server.local.port == 9080:
                wire.stall()
    (got,) = answers
    assert (got.status, (got.headers.get(b"x-meshd-reason") or b"")[:2]) == (503, b"UC")
    assert got.at - began <= 12.0


class Backend:
    """Answers with the client it was told of and how many requests the connection has carried."""

    def __init__(self) -> None:
        self.connections: list[str] = []

    async def __call__(self, connection, raw) -> None:
        data = await connection.receive()
        header = parse(data)
        assert header is not None
        self.connections.append(str(header.source))
        data = data[header.size :]
        served = 0
        while data := data or await connection.receive():
            served += 1
            body = f"{header.source} {header.destination.port} {served}".encode()
            await connection.send(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%b" % (len(body), body))
            data = b""


async def started(nursery, snapshot) -> tuple[RunningProxy, Backend]:
    proxy = await RunningProxy.start(nursery, snapshot)
    backend = Backend()
    await proxy.raw_upstream(A, backend)
    return proxy, backend


async def ask(connection) -> str:
    await connection.send(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
    return (await connection.receive()).partition(b"\r\n\r\n")[2].decode()


@pytest.mark.parametrize("version", ["V1", "V2"])
async def test_pools_are_not_mixed(nursery, autojump_clock, version) -> None:
    snapshot = gateway_to(A, proxy_protocol=version)
    proxy, backend = await started(nursery, snapshot)
    one, two = [await proxy.connect() for _ in range(2)]
    assert await ask(one) == f"{one.local} 80 1"
    assert await ask(one) == f"{one.local} 80 2", "a client's own connection is used again"
    assert await ask(two) == f"{two.local} 80 1"
    assert backend.connections == [str(one.local), str(two.local)]
    upstream = proxy.engine.upstreams["c"]
    assert upstream.usage.connections == 2
    (host,) = [host for host in upstream.hosts.values() if not host.proxy_header]
    assert (host.outcomes.requests, host.outcomes.successes, host.outcomes.connections, host.active) == (3, 3, 2, 0)
    one.close()
    await trio.testing.wait_all_tasks_blocked()
    assert upstream.usage.connections == 1, "it ends with its client"
    two.close()
    await trio.testing.wait_all_tasks_blocked()
    assert (upstream.usage.connections, len(upstream.hosts), len(upstream.leaving)) == (0, 1, 0)


async def test_bytes_are_introduced_too(nursery, autojump_clock) -> None:
    clusters = [cluster("c", proxy_protocol="V1")]
    proxy, backend = await started(nursery, tcp(("c", 1), endpoints={"c": [A]}, more=clusters))
    connection = await proxy.connect()
    assert await ask(connection) == f"{connection.local} 80 1"
    assert backend.connections == [str(connection.local)]
    assert len(proxy.engine.upstreams["c"].hosts) == 1


async def test_a_failed_host_is_avoided(nursery, autojump_clock) -> None:
    retry = RetryPolicy(attempts=1, on=("connect-failure",))
    snapshot = gateway_to(endpoint(A), endpoint(B), retry=retry, proxy_protocol="V2")
    proxy, _ = await started(nursery, snapshot)
    for _ in range(10):
        connection = await proxy.connect()
        assert (await ask(connection)).startswith(str(connection.local))
        connection.close()


@pytest.mark.parametrize("settings", [{"proxy_protocol": "V1"}, {"discovery": Discovery.ORIGINAL_DESTINATION}])
async def test_a_cluster_that_has_left_keeps_no_connection(nursery, autojump_clock, settings) -> None:
    """A request that was begun before ends on it, on a host that is made only then."""
    slow = (Fault(delay=FaultDelay(5.0, Percent(1_000_000))),)
    first = gateway(route(forward("c"), filters=slow), clusters=[cluster("c", **settings)], endpoints={"c": [A]})
    proxy = await RunningProxy.start(nursery, first)

    async def behave(connection, raw) -> None:
        await raw.read_head(connection)
        await connection.send(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok")
        await connection.receive()

    await proxy.raw_upstream(A, behave)
    connection = await proxy.connect(b"GET / HTTP/1.1\r\nhost: %b\r\n\r\n" % A.encode())
    await trio.sleep(1)
    upstream = proxy.engine.upstreams["c"]
    proxy.apply(gateway(route(forward("d")), endpoints={"d": [B]}, version="2"))
    assert (await connection.receive()).endswith(b"ok")
    connection.close()
    await trio.testing.wait_all_tasks_blocked()
    assert upstream.usage.connections == 0


async def test_an_endpoint_that_stays_keeps_its_clients_connections(nursery, autojump_clock) -> None:
    snapshot = partial(gateway_to, proxy_protocol="V1")
    proxy, backend = await started(nursery, snapshot(A, version="1"))
    connection = await proxy.connect()
    assert (await ask(connection)).endswith(" 1")
    proxy.apply(snapshot(A, B, version="2"))
    proxy.apply(snapshot(A, version="3"))
    assert (await ask(connection)).endswith(" 2")
    assert backend.connections == [str(connection.local)]


async def test_a_removed_cluster_keeps_no_connection_whose_request_has_ended(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, gateway_to(A, http2=True, timeout=0.02))
    proxy.network.on_wire = lambda wire: setattr(wire, "latency", 0.03 * (str(wire.client.peer) == A))
    answers = proxy.get_soon(nursery)
    await trio.sleep(0.01)
    proxy.apply(gateway(version="2"))
    await trio.sleep(10)
    assert (answers[0].status, backend.connections, backend.open) == (504, 1, 0)
