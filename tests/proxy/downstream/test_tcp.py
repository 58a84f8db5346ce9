"""Opaque bytes."""

from __future__ import annotations

from contextlib import suppress
from types import SimpleNamespace
from unittest.mock import AsyncMock

import attrs
import outcome
import pytest
import trio
import trio.testing

from meshd.config.compiler.clusters import connection_limits
from meshd.errors import ConnectionLost
from meshd.net.memory import MemoryConnection, MemoryNetwork
from meshd.protocol.snapshot.cluster import Cluster, Discovery
from meshd.protocol.snapshot.filters import Authorization, AuthorizationPolicy, AuthorizationRule, WatchedPolicy
from meshd.protocol.snapshot.listener import FilterChain, FilterChainMatch, Listener, TcpProxy
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import H2_OFFER, TCP_OFFER
from meshd.protocol.snapshot.root import AccessLog
from meshd.proxy.downstream.tcp import CHUNK
from tests.support.builders.documents import documents
from tests.support.builders.snapshots import A, assemble, cluster, tcp, with_access_log
from tests.support.builders.tls import openssl_hello
from tests.support.fakes.backends import upper_case
from tests.support.fakes.connections import receive_all
from tests.support.fakes.telemetry import samples
from tests.support.mesh.engine import RunningProxy


async def never(connection, raw):
    await trio.sleep_forever()


async def started(nursery, behave=upper_case(), **more):
    proxy = await RunningProxy.start(nursery, tcp(("c", 1), endpoints={"c": [A]}, **more))
    raw = await proxy.raw_upstream(A, behave)
    return proxy, raw, await proxy.connect()


async def test_bytes_go_both_ways_and_a_half_close_passes(nursery, autojump_clock):
    proxy, _, connection = await started(nursery)
    await connection.send(b"hello ")
    assert await connection.receive() == b"HELLO "
    await connection.send(b"there")
    await connection.send_eof()
    assert await receive_all(connection) == b"THEREBYE"
    await trio.testing.wait_all_tasks_blocked()
    (line,) = await proxy.logs()
    assert (line["bytes_received"], line["bytes_sent"]) == (11, 14)
    assert (line["upstream_cluster"], line["upstream_host"]) == ("c", A)
    assert proxy.engine.upstreams["c"].usage.connections == 0


async def test_a_policy_on_trial_is_counted_and_logged(nursery, autojump_clock):
    tried = WatchedPolicy("DENY", AuthorizationPolicy("p", (AuthorizationRule(),)))
    snapshot = tcp(("c", 1), endpoints={"c": [A]})
    (listener,) = snapshot.listeners
    chain = attrs.evolve(listener.chains[0], filters=(Authorization(watched=(tried,)),))
    log = AccessLog(format="%DYNAMIC_METADATA(envoy.filters.network.rbac:istio_dry_run_deny_shadow_engine_result)%")
    snapshot = attrs.evolve(snapshot, listeners=(attrs.evolve(listener, chains=(chain,)),))
    proxy = await RunningProxy.start(nursery, with_access_log(snapshot, log))
    await proxy.raw_upstream(A, upper_case())
    connection = await proxy.connect()
    await connection.send_eof()
    assert await receive_all(connection) == b"BYE"
    await trio.testing.wait_all_tasks_blocked()
    await proxy.log_writer.flush()
    assert proxy.sink.data == b"denied\n"
    assert 'authz_dry_run_action="deny",authz_dry_run_result="denied"} 1\n' in proxy.metrics()


async def test_metrics_grow_while_the_connection_lives(nursery, autojump_clock):
    """It may live for days; Istio reports every 15 s."""
    proxy, _, connection = await started(nursery)
    await connection.send(b"hello")
    assert await connection.receive() == b"HELLO"
    moved = [line for line in proxy.metrics().splitlines() if line.startswith("istio_tcp_") and "bytes_total{" in line]
    assert [line.rpartition(" ")[2] for line in moved] == ["5", "5"]


async def test_a_server_may_speak_first(nursery, autojump_clock):
    async def greet(connection, raw):
        await connection.send(b"220 welcome\r\n")
        await connection.receive()

    _, _, connection = await started(nursery, greet)
    assert await connection.receive() == b"220 welcome\r\n"


async def flags_of_reset(proxy: RunningProxy) -> object:
    """The proxy must reset a new connection. Returns its flags in the access log."""
    connection = await proxy.connect()
    with pytest.raises(ConnectionLost):
        await connection.receive()
    await trio.testing.wait_all_tasks_blocked()
    return (await proxy.logs())[0]["response_flags"]


async def test_nobody_there_resets_the_client(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, tcp(("c", 1), endpoints={"c": [A]}))
    assert await flags_of_reset(proxy) == "UF,URX"
    for what in ("opened", "closed"):
        [(labels, count)] = samples(proxy.registry, f"istio_tcp_connections_{what}_total")
        assert (labels["response_flags"], count) == ("UF,URX", 1)


async def test_who_cannot_be_reached_is_passed_over(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, tcp(("c", 1), endpoints={"c": ["10.0.0.2:9080", A]}))
    await proxy.raw_upstream(A, upper_case())
    for _ in range(10):
        connection = await proxy.connect(b"x")
        assert await connection.receive() == b"X"
        connection.close()
    await trio.testing.wait_all_tasks_blocked()
    assert {line["response_flags"] for line in await proxy.logs()} == {"-"}
    assert proxy.engine.upstreams["c"].usage.connections == 0


async def test_who_takes_long_is_not_waited_for(nursery, autojump_clock):
    network = MemoryNetwork()
    network.silent.update(("10.0.0.2", "10.0.0.3"))
    there = ["10.0.0.2:9080", "10.0.0.3:9080", A]
    proxy = await RunningProxy.start(nursery, tcp(("c", 1), endpoints={"c": there}), network=network)
    await proxy.raw_upstream(A, upper_case())
    began = trio.current_time()
    for _ in range(6):
        connection = await proxy.connect(b"x")
        assert await connection.receive() == b"X"
        connection.close()
    assert trio.current_time() - began <= 6 * 2
    upstream = proxy.engine.upstreams["c"]
    await trio.sleep(20)
    assert upstream.usage.connections == 0
    failed = {host.name: host.outcomes.connect_failures > 0 for host in upstream.hosts.values()}
    assert failed == {"10.0.0.2:9080": True, "10.0.0.3:9080": True, A: False}, "they count as what they came to"
    network.silent.add("10.0.0.1")
    began = trio.current_time()
    connection = await proxy.connect()
    with pytest.raises(ConnectionLost):
        await connection.receive()
    assert trio.current_time() - began <= 12


async def test_no_cluster_resets_the_client(nursery, autojump_clock):
    snapshot = tcp(("gone", 1), endpoints={}, more=[cluster("gone")])
    proxy = await RunningProxy.start(nursery, snapshot)
    assert await flags_of_reset(proxy) == "UH"


async def test_silence_ends_it(nursery, autojump_clock):
    _, _, connection = await started(nursery, idle_timeout=10.0)
    await connection.send(b"x")
    assert await connection.receive() == b"X"
    await trio.sleep(9)
    await connection.send(b"y")
    assert await connection.receive() == b"Y"
    start = trio.current_time()
    with suppress(ConnectionLost):
        assert await connection.receive() == b""
    assert trio.current_time() - start == 10.0


async def test_a_connection_may_only_live_so_long(nursery, autojump_clock):
    proxy, _, connection = await started(nursery, more=[cluster("c", max_connection_duration=30.0)])
    start = trio.current_time()
    for _ in range(5):
        await connection.send(b"x")
        assert await connection.receive() == b"X"
        await trio.sleep(5)
    with suppress(ConnectionLost):
        assert await connection.receive() == b""
    assert trio.current_time() - start == 30.0
    await trio.testing.wait_all_tasks_blocked()
    assert (await proxy.logs())[0]["response_flags"] == "DT"


async def test_a_half_closed_connection_does_not_hang_for_ever(nursery, autojump_clock):
    proxy, _, connection = await started(nursery, never)
    await connection.send_eof()
    start = trio.current_time()
    with suppress(ConnectionLost):
        await connection.receive()
    assert trio.current_time() - start == 60.0
    await trio.testing.wait_all_tasks_blocked()
    assert proxy.engine.open_connections() == 0


async def test_weights_choose_clusters(nursery, autojump_clock):
    b = "10.0.0.2:9080"
    proxy = await RunningProxy.start(nursery, tcp(("c", 1), ("d", 3), endpoints={"c": [A], "d": [b]}))
    c, d = await proxy.raw_upstream(A, upper_case()), await proxy.raw_upstream(b, upper_case())
    for _ in range(100):
        connection = await proxy.connect()
        await connection.send_eof()
        await receive_all(connection)
    assert c.connections + d.connections == 100
    assert 60 <= d.connections <= 90


async def test_too_many_connections_overflow(nursery, autojump_clock):
    proxy, _, first = await started(nursery, more=[cluster("c", max_connections=1)])
    await first.send(b"x")
    await first.receive()
    assert await flags_of_reset(proxy) == "UO"


@pytest.mark.parametrize(
    ("direction", "setting", "seconds"),
    [
        (Direction.OUTBOUND, "", 9000),
        (Direction.OUTBOUND, "idleTimeout: 1h", 3600),
        (Direction.OUTBOUND, "idleTimeout: 1m", 60),
        (Direction.GATEWAY, "", 3600),
    ],
)
async def test_a_sidecar_has_no_default_idle_timeout(nursery, autojump_clock, direction, setting, seconds):
    (rule,) = documents(
        "{apiVersion: networking.istio.io/v1, kind: DestinationRule, metadata: {name: c}, "
        "spec: {host: c, trafficPolicy: {connectionPool: {tcp: {" + setting + "}}}}}"
    )
    limits = connection_limits(rule.resource.trafficPolicy.connectionPool)
    snapshot = tcp(("c", 1), endpoints={"c": [A]}, idle_timeout=0, more=[Cluster("c", limits=limits)])
    listener = attrs.evolve(snapshot.listeners[0], direction=direction)
    proxy = await RunningProxy.start(nursery, attrs.evolve(snapshot, listeners=(listener,)))
    await proxy.raw_upstream(A, upper_case())
    with trio.move_on_after(9000), pytest.raises(ConnectionLost):
        await receive_all(await proxy.connect())
    assert trio.current_time() == seconds


@pytest.mark.parametrize("size", [1, CHUNK + 1])
async def test_a_complete_response_is_delivered_before_a_timeout_or_a_reset(nursery, autojump_clock, monkeypatch, size):
    async def respond(connection, _):
        await connection.send(bytes(size))
        await connection.send_eof()
        await trio.sleep(1)
        connection.abort(ConnectionLost("reset"))

    monkeypatch.setattr("meshd.proxy.downstream.tcp.wait_delivered", wait := AsyncMock())
    _, _, connection = await started(nursery, respond)
    assert len(await receive_all(connection)) == size
    await trio.sleep(2)
    await connection.send(b"more")
    await trio.sleep(1)
    assert [each.args[0].peer for each in wait.call_args_list] == [connection.local] * (1 + (size > CHUNK))


@pytest.mark.parametrize("cause", ["reset", "idle", "duration", "stop", "removal"])
async def test_an_unfinished_stream_ends_with_a_reset_on_both_sides(nursery, autojump_clock, cause):
    received = []

    async def read(connection, _):
        received.append(await outcome.acapture(receive_all, connection))

    duration = 30.0 if cause == "duration" else 0.0
    proxy, _, connection = await started(nursery, read, more=[cluster("c", max_connection_duration=duration)])
    await connection.send(b"half")
    await trio.sleep(1)
    if cause == "reset":
        connection.abort(ConnectionLost("reset"))
    elif cause == "stop":
        await proxy.engine.drain()
    elif cause == "removal":
        proxy.apply(attrs.evolve(proxy.engine.config.snapshot, listeners=()))
    await trio.sleep(4000 if cause == "idle" else 40)
    received.append(await outcome.acapture(receive_all, connection))
    assert [type(each) for each in received] == [outcome.Error] * 2


@pytest.mark.parametrize("seconds", [0.0, 10.0])
async def test_a_slow_response_outlasts_the_end_of_its_request(nursery, autojump_clock, seconds):
    async def respond(connection, _):
        for _ in range(3):
            await trio.sleep(9)
            await connection.send(b"a")
        await connection.send_eof()

    limits = attrs.evolve(Cluster("c").limits, tcp_idle_timeout=0.0)
    _, _, connection = await started(nursery, respond, idle_timeout=seconds, more=[Cluster("c", limits=limits)])
    await connection.send_eof()
    assert await receive_all(connection) == b"aaa"


async def test_a_connection_waits_for_the_addresses_of_its_cluster(nursery, autojump_clock):
    async def resolve(_host):
        await trio.sleep(0.2)
        return ("10.0.0.1",)

    snapshot = tcp(("c", 1), endpoints={"c": ["api:80"]}, more=[cluster("c", discovery=Discovery.DNS)])
    proxy = await RunningProxy.start(nursery, snapshot, resolver=SimpleNamespace(resolve=resolve))
    await proxy.raw_upstream("10.0.0.1:80", upper_case())
    assert await (await proxy.connect(b"a")).receive() == b"A"


async def test_a_receiver_that_pauses_after_its_half_close_has_the_idle_timeout(nursery, autojump_clock, monkeypatch):
    monkeypatch.setattr("meshd.proxy.downstream.tcp.undelivered", lambda _connection: 1000)
    _, _, connection = await started(nursery, never, idle_timeout=600.0)
    await connection.send_eof()
    with pytest.raises(ConnectionLost):
        await connection.receive()
    assert trio.current_time() == 600


async def test_the_observers_know_the_open_connections(nursery, autojump_clock):
    proxy, _, connection = await started(nursery)
    await trio.sleep(1)
    assert len(proxy.engine.config.observers.running) == 1
    connection.close()
    await trio.sleep(1)
    assert not proxy.engine.config.observers.running


async def test_a_gateway_resets_the_requests_of_a_proxy_when_their_server_is_gone(nursery, autojump_clock, monkeypatch):
    monkeypatch.setattr(MemoryConnection, "unresponsive", lambda _: True)
    chain = FilterChain("a", FilterChainMatch(server_names=("a",)), tcp=TcpProxy((("c", 1),)))
    listener = Listener("0.0.0.0_80", 80, Direction.GATEWAY, (chain,))
    proxy = await RunningProxy.start(nursery, assemble((listener,), (), ["c"], {"c": [A]}))
    await proxy.raw_upstream(A, upper_case())
    connections = [await proxy.connect(openssl_hello("a", offer)) for offer in (H2_OFFER, TCP_OFFER)]
    await trio.sleep(10)
    assert [each.peer_closed() for each in connections] == [True, False]


async def test_a_timeout_does_not_destroy_a_complete_response(nursery, autojump_clock):
    async def respond(connection, _):
        await connection.send(b"all")
        await connection.send_eof()
        await trio.sleep_forever()

    _, _, connection = await started(nursery, respond, idle_timeout=1.0)
    await trio.sleep(2)
    assert await receive_all(connection) == b"all"
