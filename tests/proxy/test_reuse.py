"""With ``tcpConnectionReuse``, two sidecars save the handshake, and treat each stream as a new connection."""

from __future__ import annotations

from contextlib import ExitStack
from functools import partial
from random import Random

import attrs
import pytest
import trio

from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.errors import ConnectionLost
from meshd.net.memory import MemoryNetwork
from meshd.net.reuse.connection import MAX_DISCARDED_SIZE
from meshd.net.sniffing import SniffResult
from meshd.net.tcp import LAST_DATA_TIMEOUT, socket_of
from meshd.protocol.snapshot.cluster import RemoteNetwork, Tunnel
from meshd.protocol.snapshot.listener import Direction, DownstreamTls, FilterChainMatch
from meshd.protocol.snapshot.names import REUSE_ALPN
from meshd.proxy.downstream import dispatch
from meshd.proxy.downstream import reuse as downstream
from meshd.proxy.downstream.inspector import ListenerConnection
from meshd.proxy.upstream.reuse import ACCEPT_TIMEOUT, IDLE_TIMEOUT, MAX_AGE, MAX_IDLE_PER_HOST, _allows_reuse
from tests.support.builders.documents import documents
from tests.support.builders.pki import make_crl
from tests.support.builders.resources import mesh_config, resource
from tests.support.builders.tls import CA, OTHER_CA
from tests.support.fakes.connections import both, open_sockets, receive_all, receive_exactly, until
from tests.support.features import needs_features
from tests.support.mesh.engine import EPOCH
from tests.support.mesh.tcp_pair import (
    DENY,
    HOSTS,
    IDENTITIES,
    INBOUND_PORT,
    OFF,
    ON,
    PEERS,
    PORT,
    LoopbackMachine,
    expect_reset,
    rule,
    snapshot,
    start_sidecars,
)
from tests.support.system.programs import needs_linux


@pytest.fixture
def network():
    return MemoryNetwork()


@pytest.fixture
async def sidecars(nursery, network):
    return await start_sidecars(nursery, network.machine, ExitStack())


@pytest.fixture
async def on_sockets(nursery):
    with ExitStack() as stack:
        yield await start_sidecars(nursery, partial(LoopbackMachine, await open_sockets(nursery), {}), stack)


def wire_between(network):
    (wire,) = [each for each in network.wires if each.client.peer.port == INBOUND_PORT]
    return wire


async def test_each_stream_is_logged_and_counted(sidecars, autojump_clock):
    for _ in range(3):
        await sidecars.call()
    assert (sidecars.reused, await sidecars.count_connections()) == (2, 1)
    assert sidecars.proxies["db"].sample('meshd_downstream_connections_total{listener="virtualInbound"}') == 3
    for proxy in sidecars.proxies.values():
        assert [(each["bytes_received"], each["bytes_sent"]) for each in await proxy.logs()] == [(6, 4)] * 3
        (line,) = [each for each in proxy.metrics().splitlines() if each.startswith("istio_tcp_connections_closed")]
        assert line.endswith(" 3")


@pytest.mark.parametrize("name", HOSTS)
async def test_either_side_can_turn_it_off(sidecars, name, autojump_clock):
    await sidecars.call()
    sidecars.apply(name, OFF)
    await sidecars.call()
    await sidecars.call()
    assert sidecars.reused == 0


@needs_linux
@pytest.mark.slow
async def test_greetings_and_half_closes_on_sockets(on_sockets):
    for size, order in [(1, 1), (1, -1), (300_000, 1), (300_000, -1), (1, 1)]:
        first, second = (await on_sockets.open())[::order]
        await first.send(b"greeting")
        await first.send_eof()
        assert await receive_all(second) == b"greeting"
        data = Random(order).randbytes(size)
        async with trio.open_nursery() as sending:
            sending.start_soon(second.send, data)
            assert await receive_exactly(first, size) == data
        assert await on_sockets.finish(first, second) == [b"", b""]
    assert on_sockets.reused


@needs_linux
async def test_no_client_gets_the_keepalive_time_of_another(on_sockets):
    await on_sockets.call()
    pool = next(iter(on_sockets.proxies["web"].engine.upstreams.values())).connector.tcp_pool
    (kept,) = pool._idle
    client, server = await on_sockets.open()
    client.keep_alive(5, 1, 3)
    (accepted,) = on_sockets.proxies["web"].engine.acceptors[0]._context.admitted
    socket_of(kept.reusable.secured).copy_keepalive(accepted, 0.0)
    await on_sockets.finish(client, server)
    assert kept not in pool._idle


@pytest.mark.parametrize("order", [1, -1], ids=["client", "server"])
async def test_a_reset_is_passed_on_and_the_next_stream_gets_none_of_its_data(sidecars, order, autojump_clock):
    lost, other = (await sidecars.open())[::order]
    await trio.sleep(1)
    await other.send(b"unread")
    lost.abort(ConnectionLost("reset"))
    await expect_reset(other)
    assert await sidecars.count_connections() == 1
    await sidecars.call()
    assert sidecars.reused == 1


async def test_a_reset_without_a_response_ends_the_connection(sidecars, network, autojump_clock):
    _, server = await sidecars.open()
    wire_between(network).stall()
    server.abort(ConnectionLost("reset"))
    await trio.sleep(LAST_DATA_TIMEOUT)
    assert await sidecars.count_connections() == 0


async def test_a_reset_stops_a_sender_that_does_not_read(sidecars, autojump_clock):
    client, server = await sidecars.open()
    client.wire.window = 1000
    await server.send(bytes(2000))
    await trio.sleep(1)
    server.abort(ConnectionLost("reset"))
    with trio.fail_after(LAST_DATA_TIMEOUT / 2), pytest.raises(ConnectionLost):
        await client.send(bytes(8 * MAX_DISCARDED_SIZE))


@needs_linux
@pytest.mark.parametrize("ending", ["close", "reset"])
async def test_a_client_may_close_before_the_last_bytes_of_the_server(on_sockets, ending):
    client, server = await on_sockets.open(b"goodbye")
    client.close()
    assert await receive_all(server) == b"goodbye"
    await server.send(b"close_notify")
    if ending == "reset":
        server.abort(ConnectionLost("reset"))
    server.close()
    await until(lambda: not on_sockets.proxies["web"].engine.open_connections())
    pool = next(iter(on_sockets.proxies["web"].engine.upstreams.values())).connector.tcp_pool
    assert len(pool._idle) == 1


@needs_linux
@pytest.mark.slow
@pytest.mark.parametrize("order", [1, -1], ids=["client", "server"])
async def test_sending_to_a_closed_peer_fails(on_sockets, order):
    closed, sender = (await on_sockets.open())[::order]
    closed.close()

    async def send_for_ever():
        while True:
            await sender.send(b"x")
            await trio.sleep(0.01)

    with trio.fail_after(60), pytest.raises(ConnectionLost):
        await send_for_ever()


async def test_idle_connections_make_room_at_once(sidecars, autojump_clock):
    await sidecars.proxies["db"].engine.drain()
    await sidecars.start("db", connections=3)
    await sidecars.finish(*[end for _ in range(3) for end in await sidecars.open()])
    assert await sidecars.count_connections() == 3
    sidecars.apply("web", OFF)
    started = trio.current_time()
    for _ in range(3):
        await sidecars.open()
    assert trio.current_time() == started


async def test_a_stream_that_ends_makes_room_for_a_waiting_client(sidecars, autojump_clock):
    await sidecars.proxies["db"].engine.drain()
    await sidecars.start("db", connections=1)
    ends = await sidecars.open()
    await sidecars.connect()
    await trio.sleep(0.01)
    for end in ends:
        await end.send_eof()
    with trio.fail_after(0.01):
        await sidecars.app.accept()


@pytest.mark.parametrize(("setting", "expected"), [("null", True), ("true", True), ("false", False)])
def test_reuse_is_on_by_default(setting, expected):
    mesh = Mesh.of(documents(mesh_config(f"{{tcpConnectionReuse: {setting}}}")))
    compiled = compile_snapshot(mesh, ProxyAttributes())
    assert (compiled.reuses_tcp, compiled.process is not None) == (expected, expected)


async def test_a_closed_port_resets_the_client(sidecars, autojump_clock):
    await sidecars.call()
    sidecars.app.close()
    await expect_reset(await sidecars.connect())
    assert sidecars.reused == 1


@pytest.mark.parametrize("is_cut", [False, True])
async def test_a_stale_connection_is_replaced_without_loss_or_repetition(sidecars, network, is_cut, autojump_clock):
    await sidecars.call()
    wire, started = wire_between(network), trio.current_time()
    wire.stall()
    if is_cut:
        sidecars.proxies["web"].timers.after(ACCEPT_TIMEOUT / 2, wire.cut)
    await sidecars.call()
    assert trio.current_time() - started == pytest.approx(ACCEPT_TIMEOUT / (1 + is_cut))
    wire.resume()
    assert (await sidecars.count_connections(), sidecars.reused) == (1, 0)


@pytest.mark.parametrize(("size", "delay"), [(100_000, 0), (10_000, ACCEPT_TIMEOUT)])
async def test_the_next_stream_does_not_cut_off_a_slow_reader(sidecars, size, delay, autojump_clock):
    client, server = await sidecars.open()
    server.wire.window, started = size * 2 // 3, trio.current_time()
    await server.send_eof()
    await client.send(bytes(size))
    await sidecars.finish(client)
    await sidecars.call()
    assert await receive_all(server) == bytes(size)
    assert trio.current_time() - started == pytest.approx(delay)


async def test_a_new_policy_denies_the_next_stream_once(sidecars, autojump_clock):
    await sidecars.call()
    sidecars.apply("db", ON, DENY)
    await sidecars.expect_refusal()
    refused = 'meshd_downstream_connections_refused_total{listener="virtualInbound",reason="denied"}'
    assert (sidecars.reused, sidecars.proxies["db"].sample(refused)) == (1, 1)


async def test_a_new_policy_ends_a_running_stream(sidecars, autojump_clock):
    await sidecars.call()
    client, _ = await sidecars.open()
    sidecars.apply("db", ON, DENY)
    await expect_reset(client)


async def test_new_tls_settings_need_a_handshake(sidecars, autojump_clock):
    await sidecars.call()
    sidecars.apply("db", mesh_config("{tcpConnectionReuse: true, meshMTLS: {minProtocolVersion: TLSV1_3}}"))
    await sidecars.call()
    assert sidecars.reused == 0


async def test_no_reuse_where_a_stream_can_become_a_request_with_filters(sidecars, autojump_clock):
    sidecars.apply("db", ON, port_name="undeclared")
    await sidecars.call()
    await sidecars.call()
    limit = resource("RateLimit", "db", {"limits": [{"requests": 1, "per": "hour"}]})
    sidecars.apply("db", ON, limit, port_name="undeclared")
    await sidecars.call()
    assert (sidecars.reused, await sidecars.count_connections()) == (1, 0)


@pytest.mark.parametrize(("name", "peer"), PEERS)
@pytest.mark.parametrize("field", ["banned", "crl_pem", "bundle_pem"])
async def test_each_side_checks_its_trust_for_each_stream(sidecars, name, peer, field, autojump_clock):
    await sidecars.call()
    values = {
        "banned": IDENTITIES[peer].spiffe_id,
        "crl_pem": make_crl(CA, IDENTITIES[peer], now=EPOCH),
        "bundle_pem": OTHER_CA.pem,
    }
    sidecars.change_identity(name, **{field: values[field]})
    await sidecars.expect_refusal()


@pytest.mark.parametrize("name", HOSTS)
@pytest.mark.parametrize("expired", HOSTS)
async def test_each_side_checks_both_expiries_for_each_stream(sidecars, name, expired, autojump_clock):
    spiffe_id = IDENTITIES[expired].spiffe_id
    sidecars.identities[expired].current = CA.issue(spiffe_id, not_before=EPOCH - 60, not_after=EPOCH + 1)
    await sidecars.call()
    sidecars.clocks[name] += 2
    await sidecars.expect_refusal()


@pytest.mark.parametrize(("name", "peer"), PEERS)
async def test_a_ban_ends_a_running_stream(sidecars, name, peer, autojump_clock):
    await sidecars.call()
    ends = await sidecars.open()
    sidecars.change_identity(name, banned=IDENTITIES[peer].spiffe_id)
    sidecars.proxies[name].engine.deps.tls.close_revoked()
    for each in ends:
        await expect_reset(each)


async def test_the_circuit_breaker_counts_only_streams(sidecars, autojump_clock):
    sidecars.apply("web", ON, rule(connectionPool={"tcp": {"maxConnections": 1}}))
    await sidecars.call()
    await sidecars.open()
    await sidecars.expect_refusal()
    assert sidecars.reused == 1


@pytest.mark.parametrize("limit", ["connections", "connections_per_source"])
async def test_an_idle_connection_takes_no_room_and_a_stream_does(sidecars, limit, autojump_clock):
    await sidecars.proxies["db"].engine.drain()
    await sidecars.start("db", **{limit: 1})
    await sidecars.call()
    sidecars.apply("web", OFF)
    await sidecars.open()
    sidecars.apply("web", ON)
    await sidecars.expect_refusal()


async def test_each_client_gets_its_own_proxy_protocol_header(sidecars, autojump_clock):
    base = snapshot("web", ON)
    clusters = tuple(attrs.evolve(each, proxy_protocol="V1", proxy_header_in_mtls=True) for each in base.clusters)
    sidecars.proxies["web"].apply(attrs.evolve(base, clusters=clusters))
    for _ in range(2):
        client, server = await sidecars.open()
        _, header = await sidecars.finish(client, server)
        assert f" {client.local.port} ".encode() in header
    assert await sidecars.count_connections() == 0


@pytest.mark.parametrize(
    "fields", [{"members": "1"}, {"via": RemoteNetwork("west", ((HOSTS["db"], INBOUND_PORT),))}], ids=["older", "new"]
)
async def test_no_reuse_through_an_east_west_gateway(sidecars, fields, autojump_clock):
    base = snapshot("web", ON)
    (group,) = base.endpoints
    group = attrs.evolve(group, endpoints=(attrs.evolve(group.endpoints[0], **fields),))
    sidecars.proxies["web"].apply(attrs.evolve(base, endpoints=(group,)))
    await sidecars.call()
    assert await sidecars.count_connections() == 0


@needs_features("docker")
async def test_docker_decides_again_after_a_container_has_changed(sidecars, nursery, autojump_clock):
    from meshd.features.docker.capture.messages import ContainerState, Peer
    from meshd.features.docker.programs.network import ContainerNetwork

    await sidecars.finish(*await sidecars.open(), *await sidecars.open())
    running = await sidecars.open(b"query")
    network = ContainerNetwork(None, nursery, lambda: sidecars.proxies["web"].engine.config)
    peer = Peer(run="1", service="db", addresses=(HOSTS["db"],), registered_host=HOSTS["db"], is_stopping=True)
    network.adopt(ContainerState(peers=(peer,)))
    assert await sidecars.finish(*running) == [b"", b"query"]
    assert await sidecars.count_connections() == 0


async def test_a_connection_above_the_limit_of_idle_ones_is_closed(sidecars, autojump_clock):
    ends = [end for _ in range(MAX_IDLE_PER_HOST + 1) for end in await sidecars.open()]
    await sidecars.finish(*ends)
    assert await sidecars.count_connections() == MAX_IDLE_PER_HOST


@pytest.mark.slow
async def test_idle_connections_are_few_and_expire(sidecars, autojump_clock):
    ends = [end for _ in range(MAX_IDLE_PER_HOST + 2) for end in await sidecars.open()]
    await sidecars.finish(*ends)
    assert await sidecars.count_connections() == MAX_IDLE_PER_HOST
    sidecars.proxies["web"].engine._upstreams.limit_idle(3, 1e9)
    assert await sidecars.count_connections() == 3
    await trio.sleep(IDLE_TIMEOUT)
    assert await sidecars.count_connections() == 0


async def test_the_server_has_its_own_idle_timeout(sidecars, network, autojump_clock):
    await sidecars.call()
    wire_between(network).stall()
    await trio.sleep(downstream.IDLE_TIMEOUT)
    assert await sidecars.count_connections() == 0


async def test_an_old_connection_gets_no_further_stream(sidecars, autojump_clock):
    ends = await sidecars.open()
    await trio.sleep(MAX_AGE)
    await sidecars.finish(*ends)
    await sidecars.call()
    assert sidecars.reused == 0


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize("name", HOSTS)
@pytest.mark.parametrize("ending", ["drain", "hand_over"])
async def test_a_proxy_stops_with_its_last_stream(sidecars, name, ending, autojump_clock):
    await sidecars.finish(*await sidecars.open(), *await sidecars.open())
    ends, started = await sidecars.open(b"query"), trio.current_time()

    async def finish():
        await trio.sleep(1)
        return await sidecars.finish(*ends)

    assert await both(getattr(sidecars.proxies[name].engine, ending), finish) == [None, [b"", b"query"]]
    assert trio.current_time() - started == pytest.approx(1)
    assert (sidecars.reused, await sidecars.count_connections()) == (1, 0)


async def test_a_kept_connection_is_refused_when_no_chain_matches_any_more(sidecars, autojump_clock):
    await sidecars.call()
    before = snapshot("db", ON)
    other = FilterChainMatch(server_names=("other",))
    listeners = [
        attrs.evolve(each, chains=(attrs.evolve(each.chains[0], match=other),))
        if each.name == "virtualInbound"
        else each
        for each in before.listeners
    ]
    sidecars.proxies["db"].apply(attrs.evolve(before, listeners=tuple(listeners), version="other"))
    await sidecars.expect_refusal()
    assert sidecars.reused == 0


async def test_a_kept_connection_serves_only_its_host_and_its_settings(sidecars, autojump_clock):
    await sidecars.call()
    await trio.sleep(1)
    pool = next(iter(sidecars.proxies["web"].engine.upstreams.values())).connector.tcp_pool
    (kept,) = pool._idle
    cluster, host = kept.cluster, kept.host
    other = next(
        each for upstream in sidecars.proxies["db"].engine.upstreams.values() for each in upstream.hosts.values()
    )
    assert pool._take(cluster, other, kept.offer) is None
    assert pool._take(attrs.evolve(cluster, tls=None), host, kept.offer) is None
    assert not pool._idle
    assert not _allows_reuse(attrs.evolve(cluster, tunnel=Tunnel("db:1")), host)
    host.dial = list
    assert not _allows_reuse(cluster, host)
    assert pool._should_keep(kept)
    host.retired = True
    assert not pool._should_keep(kept)


async def test_a_server_offers_reuse_only_for_plain_tcp_chains_of_the_mesh(sidecars, autojump_clock):
    connection, _ = await sidecars.open()
    config = sidecars.proxies["db"].engine.config
    inbound = config.listeners["virtualInbound"]
    usual = next(each for each in inbound.listener.chains if each.tls and each.match.destination_port == PORT)

    def allows(chain=usual, offer=(REUSE_ALPN,), **changes):
        listener = attrs.evolve(inbound, listener=attrs.evolve(inbound.listener, **changes))
        accepted = dispatch.NewConnection(connection, "virtualInbound", connection.local)
        matched = ListenerConnection(listener, PORT, inspects=True)
        return dispatch._allows_reuse(accepted, config, matched, SniffResult(None, offer), chain)

    assert allows()
    assert not allows(offer=())
    assert not allows(direction=Direction.GATEWAY)
    assert not allows(proxy_protocol=True)
    assert not allows(attrs.evolve(usual, tcp=None))
    for tls in (None, DownstreamTls("web"), attrs.evolve(usual.tls, revocations="lists")):
        assert not allows(attrs.evolve(usual, tls=tls))
