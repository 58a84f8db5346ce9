"""Changing configurations over, and stopping, without breaking what is under way."""

from __future__ import annotations

import gc
import weakref

import pytest
import trio
import trio.testing

from meshd.errors import ConfigError, ConnectionLost, MeshdError
from meshd.net.address import Address
from meshd.net.http.handler import IDLE_GRACE
from meshd.net.memory import MemoryNetwork
from meshd.protocol.snapshot.listener import FilterChain, HttpManager, Listener
from meshd.protocol.snapshot.matches import Direction, MatchKind, StringMatch
from meshd.protocol.snapshot.route import DirectResponse, RouteMatch, RouteTable, VirtualHost
from meshd.proxy.addresses import Binding, Bindings
from meshd.proxy.limits import Memory, ProxyLimits
from tests.support.builders.snapshots import (
    MUTUAL,
    A,
    B,
    assemble,
    cluster,
    endpoint,
    forward,
    gateway,
    gateway_to,
    route,
    table,
)
from tests.support.fakes.backends import FakeClient, answer, get_on, hang, pieces
from tests.support.mesh.engine import RunningProxy, active_requests, with_backend


async def test_not_ready_says_why(nursery, autojump_clock):
    proxy = RunningProxy(nursery, MemoryNetwork())
    assert (bool(proxy.engine.ready), proxy.engine.ready.reason) == (False, "no configuration yet")
    proxy.apply(gateway_to(A))
    assert proxy.engine.ready.reason == "the proxy is still starting"
    await nursery.start(proxy.engine.run)
    assert proxy.engine.ready


async def test_a_listener_for_the_mesh_needs_a_certificate(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, gateway_to(A, tls=MUTUAL))
    assert proxy.engine.ready.reason == "no TLS here"


async def test_a_connection_lives_through_a_change_and_its_next_request_by_the_new_one(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, gateway(route(DirectResponse(200, "one"))))
    client = await proxy.client.connection(proxy.address())
    for version, expected in (("1", b"one"), ("2", b"two"), ("3", b"three")):
        proxy.apply(gateway(route(DirectResponse(200, expected.decode())), version=version))
        assert (await get_on(client)).body == expected
        assert client.is_available()
    assert proxy.engine.config.snapshot.version == "3"


async def test_new_trust_in_hops_holds_for_the_next_request_of_a_connection(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, gateway_to(A))
    forwarded = [(b"x-forwarded-for", b"198.51.100.7")]
    await proxy.get(headers=forwarded)
    proxy.apply(gateway_to(A, version="2", http={"trusted_hops": 1}))
    await proxy.get(headers=forwarded)
    assert [r.headers.get(b"x-envoy-external-address") for r in backend.requests] == [b"127.0.0.1", b"198.51.100.7"]
    assert proxy.engine.open_connections() == 1


async def test_a_request_ends_with_the_configuration_it_began_with(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, gateway_to(A))
    await proxy.upstream(A, "old", answer(200, b"old", delay=10.0))
    await proxy.upstream(B, "new")
    async with trio.open_nursery() as asking:
        got = proxy.get_soon(asking)
        await trio.sleep(5)
        proxy.apply(gateway_to(B, version="2"))
        assert (await proxy.get()).body == b"new"
        assert got == []
    assert [each.body for each in got] == [b"old"]
    await trio.testing.wait_all_tasks_blocked()
    assert proxy.engine.upstreams["c"].leaving == set()
    assert proxy.engine.upstreams["c"].usage.connections == 1


async def test_a_cluster_and_a_listener_removed_under_a_request(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, gateway_to(A), pieces([b"x"] * 10, gap=1.0))
    async with trio.open_nursery() as asking:
        got = proxy.get_soon(asking)
        await trio.sleep(5)
        address = proxy.address()
        proxy.apply(assemble((), (), (), None, version="2"))
        with pytest.raises(ConnectionLost):
            await proxy.network.connect(address)
    assert [each.body for each in got] == [b"x" * 10]
    await trio.sleep(IDLE_GRACE)
    await trio.testing.wait_all_tasks_blocked()
    assert (backend.open, proxy.engine.open_connections()) == (0, 0)


@pytest.mark.slow
async def test_200_changes_under_load_lose_nothing(nursery, autojump_clock):
    snapshots = [
        gateway_to(A, version="a"),
        gateway_to(A, B, version="b"),
        gateway(route(forward("d")), endpoints={"d": [B]}, version="c"),
        gateway(
            route(forward("c"), match=RouteMatch(StringMatch(MatchKind.PREFIX, "/"))),
            clusters=[cluster("c", max_requests_per_connection=3)],
            endpoints={"c": [endpoint(A, weight=5), B]},
            version="d",
        ),
    ]
    proxy = await RunningProxy.start(nursery, snapshots[0])
    await proxy.upstream(A, "a", answer(200, b"ok", delay=0.05))
    await proxy.upstream(B, "b", answer(200, b"ok", delay=0.02))
    statuses: list[int] = []
    stop = False

    async def load() -> None:
        while not stop:
            got = await proxy.get()
            statuses.append(got.status)
            assert got.body == b"ok"

    async with trio.open_nursery() as loading:
        for _ in range(8):
            loading.start_soon(load)
        for turn in range(200):
            await trio.sleep(0.013)
            proxy.apply(snapshots[turn % len(snapshots)])
        stop = True
    assert len(statuses) > 300
    assert set(statuses) == {200}
    await trio.testing.wait_all_tasks_blocked()
    assert active_requests(proxy.engine) == 0


async def test_unchanged_hosts_keep_their_connections(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, gateway_to(A))
    await proxy.get()
    host = next(iter(proxy.engine.upstreams["c"].hosts.values()))
    proxy.apply(gateway_to(A, B, version="2"))
    proxy.apply(gateway_to(A, version="3"))
    await proxy.get()
    assert backend.connections == 1
    assert next(iter(proxy.engine.upstreams["c"].hosts.values())) is host
    assert host.outcomes.requests == 2


async def test_a_cluster_that_speaks_otherwise_gets_new_connections(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, gateway_to(A))
    await proxy.get()
    proxy.apply(gateway_to(A, http2=True, version="2"))
    await proxy.get()
    await trio.testing.wait_all_tasks_blocked()
    assert [r.version for r in backend.requests] == ["HTTP/1.1", "HTTP/2"]
    assert backend.open == 1


async def test_a_bad_snapshot_changes_nothing(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, gateway(route(DirectResponse(200, "good"))))
    listeners = proxy.engine.config.snapshot.listeners
    twice = assemble(listeners + listeners, (table(name="http.80"),), (), None)
    neither = assemble((Listener("x", 81, Direction.GATEWAY, (FilterChain("c"),)),), (), (), None)
    no_table = assemble(
        (Listener("x", 82, Direction.GATEWAY, (FilterChain("c", http=HttpManager(route_table="none")),)),), (), (), None
    )
    clusters = assemble((), (), ["c", "c"], None)
    for bad, word in ((twice, "two"), (neither, "either HTTP or TCP"), (no_table, "none"), (clusters, "two clusters")):
        with pytest.raises(ConfigError) as caught:
            proxy.engine.prepare(bad)
        assert word in str(caught.value)
    assert (await proxy.get()).body == b"good"
    assert len(proxy.engine.addresses) == 1


async def test_a_taken_port_is_an_error_that_says_so(nursery, autojump_clock):
    network = MemoryNetwork()
    network.listen(Address("", 8080))
    bindings = Bindings(ports=((80, Binding(Address("", 8080))),))
    proxy = await RunningProxy.start(nursery, network=network, bindings=bindings)
    with pytest.raises(ConfigError) as caught:
        proxy.engine.prepare(gateway_to(A))
    assert ":8080" in str(caught.value)
    assert "already in use" in str(caught.value)


async def test_a_default_port_that_is_taken_moves_on(nursery, autojump_clock):
    network = MemoryNetwork()
    network.listen(Address("", 80))
    bindings = Bindings(ports=((80, Binding(Address("", 80), movable=True)),))
    proxy = await RunningProxy.start(nursery, gateway_to(A), network=network, bindings=bindings)
    assert proxy.engine.addresses["0.0.0.0_80"].port == 81
    proxy.apply(gateway_to(A, version="2"))
    assert proxy.engine.addresses["0.0.0.0_80"].port == 81


async def test_two_listeners_cannot_have_one_address(nursery, autojump_clock):
    chain = FilterChain("c", http=HttpManager(route_table="t"))
    listeners = [Listener(name, 80, Direction.GATEWAY, (chain,)) for name in ("a", "b")]
    proxy = await RunningProxy.start(nursery)
    with pytest.raises(ConfigError, match="listener a also uses"):
        proxy.engine.prepare(assemble(listeners, (table(name="t"),), (), None))


async def test_one_address_of_a_port_and_all_others(nursery, autojump_clock):
    """Whichever of the two comes or goes first, each connection finds who is meant for it."""

    def bound(*hosts: str):
        tables = [table(route(DirectResponse(200, host or "any")), name=f"t{host}") for host in hosts]
        listeners = [
            Listener(f"l{host}", 80, Direction.GATEWAY, (FilterChain("c", http=HttpManager(f"t{host}")),), host=host)
            for host in hosts
        ]
        return assemble(listeners, tables, (), None, version=str(hosts))

    async def answers() -> list[bytes]:
        return [(await proxy.client.get(Address(host, 80))).body for host in ("10.0.0.1", "10.0.0.2")]

    proxy = await RunningProxy.start(nursery, bound(""))
    assert await answers() == [b"any", b"any"]
    proxy.client = FakeClient(proxy.network)
    proxy.apply(bound("", "10.0.0.1"))
    assert await answers() == [b"10.0.0.1", b"any"]
    proxy.client = FakeClient(proxy.network)
    proxy.apply(bound("10.0.0.1"))
    proxy.apply(bound("10.0.0.1", ""))
    assert await answers() == [b"10.0.0.1", b"any"]


def one_chain(listener: str, chain: FilterChain, routes: RouteTable):
    return assemble((Listener(listener, 80, Direction.GATEWAY, (chain,)),), (routes,), (), None, version="2")


async def test_a_renamed_listener_keeps_its_socket(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, gateway(route(DirectResponse(200, "one"))))
    renamed = proxy.engine.config.snapshot
    listener = renamed.listeners[0]
    chain = FilterChain("other", http=listener.chains[0].http)
    await proxy.get()
    proxy.apply(one_chain("renamed", chain, table(route(DirectResponse(200, "two")))))
    assert list(proxy.engine.addresses) == ["renamed"]
    got = await proxy.client.get(proxy.address("renamed"))
    assert got.body in (b"one", b"two")
    got = await proxy.client.get(proxy.address("renamed"))
    assert got.body == b"two", "a connection whose chain is gone serves one request more, and closes"


async def test_a_connection_whose_chain_is_gone_is_served_once_more_as_before(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, gateway_to(A))
    await proxy.upstream(A, "as before")
    client = await proxy.client.connection(proxy.address())
    await trio.testing.wait_all_tasks_blocked()
    chain = FilterChain("other", http=HttpManager(route_table="t"))
    proxy.apply(one_chain("0.0.0.0_80", chain, table(name="t")))
    assert (await get_on(client)).body == b"as before"
    assert client.is_closed()
    assert (await proxy.get()).status == 404


# Drain.


async def test_a_drain_lets_requests_end_and_then_the_engine_ends(nursery, autojump_clock):
    proxy = RunningProxy(nursery, MemoryNetwork())
    nursery.start_soon(proxy.timers.run)
    ended = trio.Event()

    async def run(task_status=trio.TASK_STATUS_IGNORED):
        await proxy.engine.run(task_status)
        ended.set()

    await nursery.start(run)
    proxy.apply(gateway_to(A))
    await proxy.upstream(A, behaviour=answer(200, b"done", delay=10.0))
    await proxy.client.connection(proxy.address())
    async with trio.open_nursery() as asking:
        got = proxy.get_soon(asking)
        await trio.sleep(1)
        asking.start_soon(proxy.engine.drain)
        await trio.sleep(0.1)
        assert proxy.engine.ready.reason == "draining"
        with pytest.raises(ConnectionLost):
            await proxy.connect()
    assert (got[0].status, got[0].body) == (200, b"done")
    await ended.wait()
    assert proxy.engine.open_connections() == 0
    assert "istio_requests_total{" in proxy.metrics(), "what it has counted is asked for even now"


@pytest.mark.parametrize("down", [False, True], ids=["from-h1", "from-h2"])
async def test_a_drain_cuts_what_does_not_end(nursery, autojump_clock, down):
    proxy, _ = await with_backend(nursery, gateway_to(A), hang(), limits=ProxyLimits(drain_timeout=5.0))
    failures = []

    async def ask() -> None:
        try:
            await proxy.get(http2=down)
        except MeshdError as error:
            failures.append((trio.current_time(), error))

    start = trio.current_time()
    async with trio.open_nursery() as asking:
        asking.start_soon(ask)
        await trio.sleep(1)
        await proxy.engine.drain()
    assert len(failures) == 1
    assert failures[0][0] - start == 6.0


async def test_a_drain_with_grace_is_unready_before_it_refuses(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, gateway_to(A), limits=ProxyLimits(drain_grace=3.0), backends=[A])
    async with trio.open_nursery() as draining:
        draining.start_soon(proxy.engine.drain)
        await trio.sleep(1)
        assert not proxy.engine.ready
        assert (await proxy.get()).status == 200
        await trio.sleep(3)
        with pytest.raises(ConnectionLost):
            await proxy.network.connect(Address("127.0.0.1", 80))


async def test_handing_over_hurries_nobody(nursery, autojump_clock):
    """Another process accepts: who asks again is told to connect anew, who does not is let go in the end."""
    proxy = await RunningProxy.start(nursery, gateway_to(A), limits=ProxyLimits(drain_timeout=5.0), backends=[A])
    asking, silent = [await proxy.client.connection(proxy.address()) for _ in range(2)]
    await trio.sleep(1)
    assert proxy.engine.open_connections() == 2
    start = trio.current_time()
    async with trio.open_nursery() as leaving:
        leaving.start_soon(proxy.engine.hand_over)
        await trio.sleep(1)
        with pytest.raises(ConnectionLost):
            await proxy.connect()
        assert (await get_on(asking)).status == 200
        assert asking.is_closed()
        assert not silent.is_closed()
    assert trio.current_time() - start == 5.0
    assert proxy.engine.open_connections() == 0


# What a change costs.


@pytest.mark.slow
async def test_a_connection_does_not_hold_the_configurations_that_it_outlives(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, gateway(route(DirectResponse(200, "hi"))))
    client = await proxy.client.connection(proxy.address())
    before = weakref.ref(proxy.engine.config)
    proxy.apply(gateway(route(DirectResponse(200, "hi")), version="2"))
    await get_on(client)
    gc.collect()
    assert client.is_available()
    assert before() is None


async def test_what_is_equal_is_taken_over_as_it_is(nursery, autojump_clock):
    def snapshot(body: str, version: str):
        hosts = (
            VirtualHost("a", ("a.example",), (route(forward("c")),)),
            VirtualHost("b", ("b.example",), (route(DirectResponse(200, body)),)),
        )
        one = gateway(endpoints={"c": [A]}, version=version)
        return assemble(one.listeners, (RouteTable("http.80", hosts),), (), {"c": [A]}, version=version)

    proxy = await RunningProxy.start(nursery, snapshot("one", "1"))
    before = {entry.virtual_host: entry for entry in proxy.engine.config.router.entries()}
    proxy.apply(snapshot("two", "2"))
    after = {entry.virtual_host: entry for entry in proxy.engine.config.router.entries()}
    assert after["a"] is before["a"]
    assert after["b"] is not before["b"]
    assert (await proxy.get(host="b.example")).body == b"two"


async def test_replaced_configurations_are_collected(nursery, monkeypatch):
    monkeypatch.setattr("meshd.proxy.downstream.monitor.SWITCHES_PER_COLLECTION", 3)
    collections = []
    proxy = await RunningProxy.start(nursery, memory=Memory(used=int, shrink=lambda: collections.append(1)))
    for port in range(80, 87):
        proxy.apply(gateway_to(f"10.0.0.1:{port}"))
    assert len(collections) == 2
