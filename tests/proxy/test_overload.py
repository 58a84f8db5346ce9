"""Short of memory: refusing early, cheaply, and not for ever."""

from __future__ import annotations

from itertools import pairwise

import attrs
import pytest
import trio
import trio.testing

from meshd.errors import ConnectionLost, MeshdError, ProblemKind, RuntimeProblem
from meshd.net.http.h2.server import MAX_STARTING_STREAMS
from meshd.net.http.headers import ResponseHead
from meshd.net.owners import process_problems
from meshd.protocol.snapshot.matches import Percent
from meshd.protocol.snapshot.route import Mirror, RetryPolicy
from meshd.proxy.limits import Memory, ProxyLimits
from tests.support.builders.snapshots import HELLO, A, B, cluster, forward, gateway, gateway_to, route, tcp
from tests.support.fakes.backends import answer, read_body
from tests.support.fakes.http2 import POST, Peer
from tests.support.mesh.engine import MEMORY_LIMITS, MIB, FakeMemory, RunningProxy
from tests.support.mesh.overload import hang, hold


async def start_overloaded(nursery, snapshot):
    """A proxy whose budget is filled by the connections that it also returns."""
    memory = FakeMemory(94 * MIB // 100).memory
    proxy = await RunningProxy.start(nursery, snapshot, limits=ProxyLimits(memory=MIB), memory=memory)
    await proxy.upstream(A, behaviour=hang)
    held = await hold(proxy, b"/hang", 3)
    await trio.sleep(1)
    return proxy, held


@pytest.mark.parametrize("http2", [False, True], ids=["h1", "h2"])
async def test_requests_are_refused_and_taken_again(nursery, autojump_clock, http2):
    proxy, held = await start_overloaded(nursery, gateway_to(A))
    for _ in range(2):
        got = await proxy.get(http2=http2)
        assert (got.status, got.body) == (503, b"overloaded")
        assert got.header("x-meshd-reason") == "OM"
        assert got.header("retry-after") == "1"
    assert "meshd_overload_active 1" in proxy.metrics()
    assert 'meshd_overload_requests_refused_total{listener="0.0.0.0_80"} 2' in proxy.metrics()
    assert [line["response_flags"] for line in await proxy.logs()] == ["OM", "OM"]
    for connection in held:
        connection.abort(ConnectionLost("the client leaves"))
    await trio.sleep(1.2)
    assert (await proxy.get(http2=http2)).status == 200, "the memory is still resident, but no work uses it"
    assert "meshd_overload_active 0" in proxy.metrics()


def two_teams():
    routes = route(forward("a"), "/a"), route(forward("b"), "/b")
    return gateway(*routes, endpoints={"a": [A], "b": [A]})


def burst(streams):
    heads = (b"\0\0\6\1\5%b\x82\x86\x84\1\1a" % (2 * each + 1).to_bytes(4) for each in range(streams))
    return b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0" + b"".join(heads)


async def most_per_round(count, total):
    """The largest growth of a number between two steps of this task, which are at most two rounds apart."""
    counts = [0]
    for _ in range(1000):
        await trio.lowlevel.checkpoint()
        counts.append(count())
    assert counts[-1] == total
    return max(after - before for before, after in pairwise(counts))


def kept_memory(get_proxy):
    """Like CPython, it returns nothing to the system."""
    peak = 0

    def used():
        nonlocal peak
        peak = max(peak, get_proxy().engine.open_connections())
        return 8 * MIB + peak * 24 * 1024

    return {"limits": ProxyLimits(memory=10 * MIB), "memory": Memory(used, lambda: None)}


@pytest.mark.parametrize("target", [b"/a/hang", b"/a/stream"])
@pytest.mark.slow
@pytest.mark.parametrize("pool", ["memory", "connections", "file descriptors"])
@pytest.mark.sample(3)
async def test_a_hung_backend_harms_no_other_host(nursery, autojump_clock, monkeypatch, pool, target):
    monkeypatch.setattr("meshd.proxy.budget.RESERVE_DIVISOR", 16)
    settings = {
        "memory": kept_memory(lambda: proxy),
        "connections": {"limits": ProxyLimits(connections=64)},
        "file descriptors": {"max_sockets": 128},
    }[pool]
    proxy = await RunningProxy.start(nursery, two_teams(), **settings)
    await proxy.upstream(A, behaviour=hang)
    of_a = await hold(proxy, target, 80)
    await trio.sleep(4)
    assert (await proxy.get("/a")).header("x-meshd-reason") == "OM"
    usage = proxy.engine.upstreams["a"].usage
    before = usage.active
    for _ in range(20):
        await hold(proxy, b"/b/hang", 1)
        await trio.sleep(0.1)
    assert (await proxy.get("/b")).status == 200
    assert proxy.engine.upstreams["b"].usage.active == 20 < usage.active < before
    assert {each["response_flags"] for each in await proxy.logs()} == {"OM", "-"}
    assert process_problems().rows() == [
        RuntimeProblem(ProblemKind.OVERLOAD, pool, f"not enough {pool}: the proxy refuses requests; most is used for a")
    ]
    for connection in of_a:
        connection.abort(ConnectionLost("the client leaves"))
    await trio.sleep(1)
    assert (await proxy.get("/a")).status == 200


@pytest.mark.parametrize(("limit", "percent", "served"), [(20 * MIB, 94, 40), (20 * MIB, 96, 32), (100 * MIB, 96, 40)])
async def test_a_burst_of_streams_is_cut_when_the_budget_is_full(nursery, autojump_clock, limit, percent, served):
    memory = FakeMemory(limit * percent // 100).memory
    proxy = await RunningProxy.start(nursery, HELLO, limits=ProxyLimits(memory=limit), memory=memory)
    await proxy.connect(burst(40))
    await trio.sleep(1)
    assert len(await proxy.logs()) == served


async def test_a_host_within_its_share_of_the_memory_is_served(nursery, autojump_clock):
    machine = FakeMemory(used=0)
    proxy = await RunningProxy.start(nursery, two_teams(), limits=ProxyLimits(memory=10 * MIB), memory=machine.memory)
    await proxy.upstream(A, behaviour=hang)
    await hold(proxy, b"/a/hang", 16)
    await hold(proxy, b"/b/hang", 9)
    machine.used = 11 * MIB
    await trio.sleep_until(1.01)
    assert [(await proxy.get(path)).status for path in ("/a", "/b")] == [503, 200]


async def test_memory_and_file_descriptors_run_out_together(nursery, autojump_clock):
    machine, limits = FakeMemory(used=0), ProxyLimits(memory=10 * MIB)
    proxy = await RunningProxy.start(nursery, two_teams(), limits=limits, memory=machine.memory, max_sockets=128)
    await proxy.upstream(A, behaviour=hang)
    await hold(proxy, b"/a/hang", 1)
    for _ in range(126):
        await proxy.connect(b"GET")
    await trio.sleep_until(1.95)
    machine.used = 11 * MIB
    await trio.sleep(2)
    assert (await proxy.get("/b")).status == 200


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize(("max_sockets", "kept"), [(64, 0), (256, 30)])
async def test_idle_server_connections_give_up_their_file_descriptors(nursery, autojump_clock, max_sockets, kept):
    async def slow(stream, received):
        await trio.sleep(1)
        await stream.respond(ResponseHead(200, length=0), end=True)

    proxy = await RunningProxy.start(nursery, two_teams(), max_sockets=max_sockets)
    await proxy.upstream(A, behaviour=slow)
    a, b = (proxy.engine.upstreams[name].usage for name in "ab")
    for target in (b"/a", b"/b"):
        clients = []
        for _ in range(30):
            clients += await hold(proxy, target, 1)
            assert proxy.engine.open_connections() + a.connections + b.connections <= max_sockets
        for client in clients:
            assert (await client.receive()).startswith(b"HTTP/1.1 200")
            client.close()
    assert a.connections == kept


@pytest.mark.slow
async def test_a_burst_opens_its_connections_over_many_rounds(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, gateway(route(forward("a")), endpoints={"a": [A, B]}))
    for address in (A, B):
        await proxy.upstream(address, behaviour=answer(delay=1))
    await proxy.connect(burst(200))
    assert await most_per_round(lambda: proxy.engine.upstreams["a"].usage.connections, 200) <= 64


@pytest.mark.slow
async def test_bursts_of_many_connections_start_over_many_rounds(nursery, autojump_clock):
    snapshot = gateway(route(forward("a")), clusters=[cluster("a", max_connections=1)], endpoints={"a": [A]})
    proxy = await RunningProxy.start(nursery, snapshot)
    await proxy.upstream(A, behaviour=answer(delay=1))
    clients = [await proxy.connect(burst(0)) for _ in range(12)]
    await trio.sleep(1)
    for client in clients:
        nursery.start_soon(client.send, burst(256).removeprefix(burst(0)))
    assert await most_per_round(lambda: len(proxy.engine.deps.backlog.running), 12 * 256) <= 1024
    assert proxy.engine.deps.window_budget.starting_streams == 0


@pytest.mark.parametrize("is_closed", [False, True])
async def test_deferred_input_keeps_its_order_or_is_refused(nursery, autojump_clock, is_closed):
    proxy = await RunningProxy.start(nursery, gateway_to(A))
    upstream, client = await proxy.upstream(A), Peer(await proxy.connect(), client=True)
    nursery.start_soon(client.run)
    await client.start()
    await trio.sleep(1)
    budget = proxy.engine.deps.window_budget
    budget.starting_streams += MAX_STARTING_STREAMS
    stream_id = await client.request(POST, bytes(1000), end=False)
    await most_per_round(lambda: len(upstream.requests), 0)
    await client.send(stream_id, b"end", end_stream=True)
    if is_closed:
        for acceptor in proxy.engine.acceptors:
            for _, end in list(acceptor.drain_signal.idle()):
                end()
    budget.starting_streams -= MAX_STARTING_STREAMS
    await trio.sleep(1)
    assert [each.last_stream_id for each in client.goaways] == ([0] if is_closed else [])
    assert [each.body for each in upstream.requests] == ([] if is_closed else [bytes(1000) + b"end"])


async def start_with_full_memory(nursery, snapshot):
    """A proxy after an overload: its memory is resident, but free."""
    limits, memory = ProxyLimits(memory=10 * MIB), FakeMemory(10 * MIB).memory
    proxy = await RunningProxy.start(nursery, snapshot, limits=limits, memory=memory)
    await proxy.connect()
    await trio.sleep(3)
    return proxy


async def test_mirrors_get_the_memory_that_requests_do_not_need(nursery, autojump_clock):
    action = forward("a", mirrors=(Mirror("m", Percent(10**6)),), timeout=5.0)
    proxy = await start_with_full_memory(nursery, gateway(route(action), endpoints={"a": [A], "m": [B]}))
    await proxy.upstream(A)
    await proxy.upstream(B, behaviour=hang)
    for _ in range(2):
        for _ in range(12):
            assert (await proxy.get("/hang")).status == 200
            await trio.sleep(0.2)
        assert proxy.engine.upstreams["m"].usage.active == 9
        await trio.sleep(7)


@pytest.mark.parametrize(("load", "status"), [(0, 200), (13, 503)])
async def test_large_uploads_are_retried_when_the_load_has_gone(nursery, autojump_clock, load, status):
    statuses = [503, 200]

    async def fail_once(stream, received):
        await read_body(stream, received)
        await stream.respond(ResponseHead(statuses.pop(0), length=0), end=True)

    routes = route(forward("a"), "/a"), route(forward("b", retry=RetryPolicy(attempts=1, on=("5xx",))), "/b")
    proxy = await start_with_full_memory(nursery, gateway(*routes, endpoints={"a": [A], "b": [B]}))
    await proxy.upstream(A, behaviour=hang)
    await proxy.upstream(B, behaviour=fail_once)
    await hold(proxy, b"/a/hang", load)
    await trio.sleep(0.2)
    assert (await proxy.request("PUT", "/b", body=bytes(150_000))).status == status


async def test_the_server_with_most_idle_connections_gives_up_their_memory(nursery, autojump_clock):
    machine = FakeMemory(used=0)
    snapshot = gateway(route(forward("b"), "/b"), route(forward("a")), endpoints={"a": [A], "b": [B]})
    proxy = await RunningProxy.start(nursery, snapshot, limits=ProxyLimits(memory=4 * MIB), memory=machine.memory)
    for address in (A, B):
        await proxy.upstream(address, behaviour=answer(delay=1))
    await proxy.get("/b")
    await proxy.connect(burst(25))
    for machine.used, kept in ((3 * MIB, [25, 1]), (5 * MIB, [0, 1])):
        await trio.sleep(2)
        assert [proxy.engine.upstreams[name].usage.connections for name in "ab"] == kept


@pytest.mark.slow
async def test_a_full_listener_concerns_only_its_own_users(nursery, autojump_clock, monkeypatch):
    monkeypatch.setattr("meshd.proxy.budget.RESERVE_DIVISOR", 16)
    snapshot = attrs.evolve(two_teams(), listeners=(*gateway().listeners, *gateway(port=81).listeners))
    proxy = await RunningProxy.start(nursery, snapshot, limits=ProxyLimits(connections_per_listener=32))
    await proxy.upstream(A, behaviour=hang)
    other = proxy.address("0.0.0.0_81")
    for data in [b"GET /b/hang HTTP/1.1\r\nhost: x\r\n\r\n"] * 20 + [b"GET"] * 6:
        await (await proxy.network.connect(other)).send(data)
    await hold(proxy, b"/a/hang", 32)
    await trio.sleep(4)
    assert [proxy.engine.upstreams[name].usage.active for name in "ab"] == [30, 20]
    assert [(await proxy.get(path)).status for path in ("/a", "/b")] == [503, 200]
    assert (await proxy.client.get(other, "/a")).status == 200


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("data", [b"", b"GET", b"PRI * HT", burst(1)[:-1]], ids=["silent", "h1", "preface", "h2"])
@pytest.mark.parametrize("limit", ["connections", "connections_per_listener"])
async def test_unfinished_heads_cannot_keep_all_connections(nursery, autojump_clock, monkeypatch, limit, data):
    monkeypatch.setattr("meshd.proxy.budget.RESERVE_DIVISOR", 16)
    proxy = await RunningProxy.start(nursery, two_teams(), limits=ProxyLimits(**{limit: 32}))
    await proxy.upstream(A, behaviour=hang)
    await hold(proxy, b"/b/hang", 2)
    for _ in range(30):
        await proxy.connect(data)
        await trio.sleep(0.02)
    await trio.sleep(1)
    assert proxy.engine.open_connections() == 32
    await trio.sleep(2)
    assert (await proxy.get("/b")).status == 200
    assert proxy.engine.upstreams["b"].usage.active == 2


async def test_unfinished_heads_make_room(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, HELLO, **kept_memory(lambda: proxy))
    await hold(proxy, b"", 150)
    await trio.sleep(2)
    assert proxy.engine.deps.memory.used() < 10.5 * MIB
    assert (await proxy.get()).status == 200


async def test_the_newest_tcp_connections_are_reset(nursery, autojump_clock):
    machine, snapshot = FakeMemory(used=0), tcp(("c", 1), endpoints={"c": [A]})
    proxy = await RunningProxy.start(nursery, snapshot, limits=ProxyLimits(memory=MIB), memory=machine.memory)
    await proxy.upstream(A)
    oldest, *_, newest = await hold(proxy, b"", 5)
    machine.used = 2 * MIB
    with pytest.raises(ConnectionLost):
        await newest.receive()
    assert (oldest.receive_nowait(), trio.current_time()) == (None, 1)


async def test_connections_that_were_refused_end(nursery, autojump_clock):
    proxy, held = await start_overloaded(nursery, gateway_to(A))
    assert (await proxy.get()).status == 503
    await trio.testing.wait_all_tasks_blocked()
    assert proxy.engine.open_connections() == len(held)


async def test_opaque_connections_are_not_taken(nursery, autojump_clock):
    proxy, _ = await start_overloaded(nursery, tcp(("c", 1), endpoints={"c": [A]}))
    connection = await proxy.connect()
    with pytest.raises(MeshdError):
        await connection.receive()
    assert 'reason="overload"} 1' in proxy.metrics()


async def test_the_whole_budget_returns_although_the_memory_stays_resident(nursery, autojump_clock):
    machine = FakeMemory(used=MIB)
    proxy = await RunningProxy.start(nursery, two_teams(), limits=ProxyLimits(memory=2 * MIB), memory=machine.memory)
    await proxy.upstream(A, behaviour=hang)
    await proxy.get("/a")
    machine.used = 2 * MIB
    for _ in range(20):
        await proxy.connect(b"PUT /b/hang HTTP/1.1\r\nhost: x\r\ncontent-length: 9\r\n\r\n")
    await trio.sleep(2)
    assert (proxy.engine.upstreams["b"].usage.active, (await proxy.get("/b")).status) == (20, 200)


@pytest.mark.parametrize(("resident", "is_whole"), [(9 * MIB, True), (10 * MIB, True), (11 * MIB, False)])
async def test_a_paused_download_ends_only_when_the_budget_is_full(nursery, autojump_clock, resident, is_whole):
    machine = FakeMemory(used=MIB)
    proxy = await RunningProxy.start(nursery, gateway_to(A), limits=ProxyLimits(memory=10 * MIB), memory=machine.memory)
    await proxy.upstream(A, behaviour=answer(200, bytes(4 * MIB)))
    await hold(proxy, b"/", 1)
    machine.used = resident
    await trio.sleep(8)
    assert proxy.engine.upstreams["c"].usage.active == is_whole
    assert (proxy.engine.deps.window_budget.take(MIB) == MIB) is is_whole


async def test_child_processes_shrink_the_budget_while_they_run(nursery, autojump_clock):
    memory = FakeMemory(used=MIB // 2).memory
    proxy = await RunningProxy.start(nursery, two_teams(), limits=ProxyLimits(memory=MIB), memory=memory)
    await proxy.upstream(A, behaviour=hang)
    await hold(proxy, b"/a/hang", 3)
    proxy.engine.deps.child_memory.add(lambda: 44 * MIB // 100)
    await trio.sleep(1.1)
    assert (await proxy.get("/a")).status == 503
    proxy.engine.deps.child_memory.clear()
    await trio.sleep(1.1)
    assert (await proxy.get("/a")).status == 200


async def test_garbage_is_given_back_before_anything_is_refused(nursery, autojump_clock):
    machine = FakeMemory()
    proxy = await RunningProxy.start(nursery, HELLO, limits=MEMORY_LIMITS, memory=machine.memory)
    assert (await proxy.get()).status == 200
    machine.used, machine.garbage = 120 * MIB, 60 * MIB
    await trio.sleep(1.01)
    assert machine.shrunk == 1
    assert (await proxy.get()).status == 200


async def test_a_limit_below_the_idle_size_does_not_stop_the_proxy(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, HELLO, limits=MEMORY_LIMITS, memory=FakeMemory(150 * MIB).memory)
    for _ in range(10):
        assert (await proxy.get()).status == 200
        await trio.sleep(0.3)


async def test_a_new_configuration_does_not_end_it(nursery, autojump_clock):
    proxy, _ = await start_overloaded(nursery, gateway_to(A))
    proxy.apply(gateway_to(A, version="2"))
    assert (await proxy.get()).status == 503
    assert proxy.engine.config.snapshot.version == "2"


async def test_without_a_limit_nothing_is_looked_at(nursery, autojump_clock):
    def used() -> int:
        raise AssertionError("nobody asked")

    await RunningProxy.start(nursery, HELLO, memory=Memory(used, used))
    await trio.sleep(100)


async def test_the_memory_is_read_only_while_a_connection_is_open(nursery, autojump_clock):
    readings = []
    memory = Memory(lambda: readings.append(trio.current_time()) or MIB, lambda: None)
    proxy = await RunningProxy.start(nursery, HELLO, limits=MEMORY_LIMITS, memory=memory)
    for _ in range(2):
        readings.clear()
        await trio.sleep(10)
        assert not readings
        connection = await proxy.connect()
        await trio.sleep(3.5)
        assert len(readings) >= 3
        connection.close()
        await trio.sleep(2)
