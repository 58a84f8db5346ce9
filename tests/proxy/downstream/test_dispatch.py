"""The selection of listeners and filter chains for new connections, and the drain of removed chains."""

from __future__ import annotations

import logging
from contextlib import suppress
from types import SimpleNamespace

import attrs
import pytest
import trio
import trio.testing

from meshd.app.proxy.sources.plain import plain_snapshot
from meshd.envoy import listeners
from meshd.envoy.context import EnvoySockets, TranslationContext
from meshd.envoy.values import duration
from meshd.errors import ConnectionLost, MeshdError
from meshd.net.address import Address
from meshd.net.memory import Wire
from meshd.net.proxy_protocol import render
from meshd.protocol.snapshot.chains import select_listener, server_first_ports
from meshd.protocol.snapshot.cluster import Cluster, Discovery, Endpoint, EndpointGroup, Peer
from meshd.protocol.snapshot.filters import Authorization, AuthorizationRule, Source
from meshd.protocol.snapshot.listener import (
    DownstreamTls,
    FilterChain,
    FilterChainMatch,
    HttpManager,
    Listener,
    TcpProxy,
)
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import VIRTUAL_INBOUND, VIRTUAL_OUTBOUND
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.addresses import MAX_OWN_CONNECTIONS, OwnConnections
from meshd.proxy.downstream import inspector
from meshd.proxy.limits import ProxyLimits
from tests.support.builders.compiled import SIDECAR, compiled
from tests.support.builders.snapshots import A, B, assemble, forward, gateway, gateway_to, policy, route, table
from tests.support.builders.tls import IdentityHolder, openssl_hello, proxy_tls, web_secret
from tests.support.fakes.backends import RawUpstream, answer, get_on, upper_case
from tests.support.fakes.connections import receive_all
from tests.support.mesh.engine import RunningProxy, send_raw, with_backend

PASSTHROUGH = "PassthroughCluster"
OUTBOUND = Address("127.0.0.1", 15001)
INBOUND = Address("127.0.0.1", 15006)


def tcp(name: str, cluster: str, match: FilterChainMatch = FilterChainMatch()) -> FilterChain:
    return FilterChain(name, match, tcp=TcpProxy(((cluster, 1),)))


def outbound(name: str, port: int, cluster: str, host: str = "", *, bound: bool = False) -> Listener:
    return Listener(name, port, Direction.OUTBOUND, (tcp(name, cluster),), host=host, bound=bound)


SNAPSHOT = Snapshot(
    version="1",
    listeners=(
        outbound("0.0.0.0_9080", 9080, "reviews"),
        outbound("10.1.1.1_9080", 9080, "ratings", "10.1.1.1"),
        attrs.evolve(outbound(VIRTUAL_OUTBOUND, 15001, PASSTHROUGH, bound=True), host="127.0.0.1"),
        Listener(
            VIRTUAL_INBOUND,
            15006,
            Direction.INBOUND,
            (
                tcp("app", "app", FilterChainMatch(destination_port=8080)),
                tcp("rest", "InboundPassthroughCluster"),
            ),
            default_destination_port=8080,
        ),
    ),
    clusters=(
        Cluster("reviews"),
        Cluster("ratings"),
        Cluster("app"),
        Cluster(PASSTHROUGH, Discovery.ORIGINAL_DESTINATION),
        Cluster("InboundPassthroughCluster", Discovery.ORIGINAL_DESTINATION),
    ),
    endpoints=(
        EndpointGroup("reviews", (Endpoint("10.0.0.2", 1),)),
        EndpointGroup("ratings", (Endpoint("10.0.0.3", 1),)),
        EndpointGroup("app", (Endpoint("127.0.0.1", 8080),)),
    ),
)


class Programs:
    """Servers that say who they are and where they were called from, and a client that is captured."""

    def __init__(self, proxy: RunningProxy) -> None:
        self.proxy, self.network = proxy, proxy.network

    async def serve(self, address: str) -> None:
        async def greet(connection, _) -> None:
            await connection.send(f"{address} called from {connection.peer.host}".encode())
            await connection.send_eof()
            await trio.sleep_forever()

        await self.proxy.raw_upstream(address, greet)

    async def call(self, to: Address, captured_from: str = "") -> str:
        """What the server says; ``to`` is where the kernel leads the connection."""

        connection = await self.proxy.connect_captured(to, Address.parse(captured_from) if captured_from else None)
        heard = await receive_all(connection)
        connection.close()
        return heard.decode()


@pytest.fixture
async def programs(nursery: trio.Nursery) -> Programs:
    """A proxy with programs around it."""
    made = Programs(await RunningProxy.start(nursery, SNAPSHOT))
    for address in ("10.0.0.2:1", "10.0.0.3:1", "127.0.0.1:8080", "93.184.0.1:5432", "10.0.0.1:9999"):
        await made.serve(address)
    return made


@pytest.mark.parametrize(
    ("destination", "server"),
    [
        ("10.1.1.1:9080", "10.0.0.3:1"),
        ("10.1.1.2:9080", "10.0.0.2:1"),
        ("93.184.0.1:5432", "93.184.0.1:5432"),
    ],
)
async def test_the_listener_for_the_destination_has_it(autojump_clock, destination, server, programs):
    assert await programs.call(OUTBOUND, destination) == f"{server} called from 127.0.0.1"


@pytest.mark.parametrize("destination", ["10.1.1.1:9080", "10.1.1.2:9080", "93.184.0.1:5432", "10.1.1.1:15006"])
async def test_it_is_the_one_an_explanation_names(autojump_clock, destination, programs):
    address = Address.parse(destination)
    live = programs.proxy.engine.config
    assert live is not None
    found = live.listener_for(address)
    assert found is not None
    assert found.listener is select_listener(SNAPSHOT.listeners, address.host, address.port)


async def test_logs_and_policies_see_the_destination(autojump_clock, programs):
    await programs.call(OUTBOUND, "93.184.0.1:5432")
    await trio.sleep(1)
    await programs.proxy.log_writer.flush()
    assert b" 93.184.0.1:5432 127.0.0.1:" in programs.proxy.sink.data


async def test_what_comes_in_is_for_the_port_it_was_sent_to(autojump_clock, programs):
    assert await programs.call(INBOUND, "10.0.0.1:8080") == "127.0.0.1:8080 called from 127.0.0.1"


async def test_other_ports_are_handed_on_as_having_come_in(autojump_clock, programs):
    assert await programs.call(INBOUND, "10.0.0.1:9999") == "10.0.0.1:9999 called from 127.0.0.6"


async def test_without_capture_the_application_is_meant(autojump_clock, programs):
    assert await programs.call(INBOUND) == "127.0.0.1:8080 called from 127.0.0.1"


async def test_what_listens_on_loopback_alone_stays_alone(autojump_clock, programs):
    await programs.serve("127.0.0.1:15000")
    with pytest.raises(MeshdError):
        await programs.call(INBOUND, "10.0.0.1:15000")


@pytest.mark.parametrize("port", [15001, 15006])
async def test_the_proxy_itself_is_no_destination(autojump_clock, port, programs):
    # 15006 and 15001 are taken for a call to the proxy itself, 15001 by the inbound side is refused by name.
    entry = INBOUND if port == 15001 else OUTBOUND
    with pytest.raises(MeshdError):
        await programs.call(entry, f"127.0.0.1:{port}")


async def test_own_connections_that_come_back_are_refused(nursery, autojump_clock):
    own = OwnConnections()
    proxy = await RunningProxy.start(nursery, SNAPSHOT, own_connections=own)
    network = proxy.network
    await Programs(proxy).serve("93.184.0.1:5432")

    def mark(wire: Wire) -> None:
        if wire.client.peer == OUTBOUND:
            wire.captured_from = Address("93.184.0.1", 5432)
            own.note(wire.client, Address("93.184.0.1", 5432))

    network.on_wire = mark
    assert b"called from" in await (await network.connect(OUTBOUND)).receive()
    for _ in range(3):
        connection = await network.connect(OUTBOUND)
    with pytest.raises(ConnectionLost):
        await connection.receive()
    assert 'reason="loop"' in b"".join(proxy.registry.render()).decode()


async def test_a_service_may_call_itself(nursery, autojump_clock):
    """Its sidecar's call to the machine's own address is led in again."""
    own = OwnConnections()
    proxy = await RunningProxy.start(nursery, SNAPSHOT, own_connections=own)
    network = proxy.network
    await Programs(proxy).serve("127.0.0.1:8080")
    here = Address("127.0.0.1", 8080)

    def mark(wire: Wire) -> None:
        if wire.client.peer == INBOUND:
            wire.captured_from = here
            own.note(wire.client, here)

    network.on_wire = mark
    for _ in range(10):
        connection = await network.connect(INBOUND)
        assert b"called from" in await connection.receive()


async def test_a_new_configuration_keeps_captured_connections(autojump_clock, programs):
    listener = programs.network.listen(Address("10.0.0.9", 7))
    client = await programs.proxy.connect_captured(OUTBOUND, Address("10.0.0.9", 7))
    server = await listener.accept()

    programs.proxy.apply(attrs.evolve(SNAPSHOT, version="2"))
    await trio.sleep(100)
    await client.send(b"still here")
    assert await server.receive() == b"still here"


async def test_a_listener_that_leaves_takes_its_captured_connections_along(autojump_clock, programs):
    listener = programs.network.listen(Address("10.0.0.4", 1))
    programs.proxy.apply(
        attrs.evolve(SNAPSHOT, version="2", endpoints=(EndpointGroup("reviews", (Endpoint("10.0.0.4", 1),)),))
    )
    client = await programs.proxy.connect_captured(OUTBOUND, Address("10.9.9.9", 9080))
    await listener.accept()

    rest = tuple(each for each in SNAPSHOT.listeners if each.name != "0.0.0.0_9080")
    programs.proxy.apply(attrs.evolve(SNAPSHOT, version="3", listeners=rest))
    with trio.fail_after(100), pytest.raises(ConnectionLost):
        await client.receive()


def own_connection(own: OwnConnections, port: int):
    connection = Wire((Address("10.0.0.1", port), Address("10.0.0.2", 80)), window=1).client
    own.note(connection, connection.peer)
    return connection


async def test_the_application_may_use_the_ports_of_closed_connections():
    own = OwnConnections()
    for port in range(100):
        connection = own_connection(own, port)
        connection.close()
        assert not own.is_loop(connection.local, connection.peer)
    assert len(own._recent) <= 2


@pytest.mark.parametrize(("share", "found"), [(1, True), (16, True), (100, False)], ids=["loop", "workers", "chance"])
async def test_only_frequent_matches_are_a_loop(share, found):
    own = OwnConnections()
    connections = (own_connection(own, port) for port in range(2 * MAX_OWN_CONNECTIONS))
    results = [own.is_loop(each.local, each.peer) for each in connections if each.local.port % share == 0]
    assert set(results[5:]) == {found}
    assert len(own._recent) <= MAX_OWN_CONNECTIONS + 1


GRACE = 5.0
LIMITS = ProxyLimits(drain_timeout=GRACE)


def snapshot(version: str, *chains: FilterChain):
    listener = Listener("0.0.0.0_80", 80, Direction.GATEWAY, chains)
    return assemble((listener,), (table(route(forward("a")), name="t"),), [], {"a": [A], "b": [B]}, version=version)


def detecting(version: str, *filters: Authorization):
    """Two chains with one name, for HTTP and for other bytes."""
    match, manager = FilterChainMatch(application_protocols=("http/1.1",)), HttpManager("t", filters=filters)
    return snapshot(version, FilterChain("one", match, http=manager), tcp("one", "b"))


def http(name: str, version: str):
    return snapshot(version, FilterChain(name, http=HttpManager(route_table="t")))


def opaque(name: str, version: str):
    return snapshot(version, FilterChain(name, tcp=TcpProxy((("a", 1),))))


async def test_an_idle_connection_is_closed_when_the_time_is_over(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, http("one", "1"), limits=LIMITS)
    client = await proxy.client.connection(proxy.address())
    await trio.testing.wait_all_tasks_blocked()
    proxy.apply(http("two", "2"))
    await trio.sleep(GRACE - 0.1)
    assert not client.is_closed(), "a request may be on its way"
    await trio.sleep(0.2)
    assert client.is_closed()


async def test_a_connection_whose_chain_stays_stays(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, http("one", "1"), limits=LIMITS)
    await proxy.upstream(A, "app")
    client = await proxy.client.connection(proxy.address())
    await trio.testing.wait_all_tasks_blocked()
    proxy.apply(http("one", "2"))
    await trio.sleep(GRACE + 1)
    assert (await get_on(client)).body == b"app"
    assert not client.is_closed()


async def test_a_chain_of_the_same_name_that_treats_connections_otherwise_is_another(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, http("one", "1"), limits=LIMITS)
    client = await proxy.client.connection(proxy.address())
    await trio.testing.wait_all_tasks_blocked()
    proxy.apply(opaque("one", "2"))
    await trio.sleep(GRACE + 0.1)
    assert client.is_closed()


async def test_chains_of_one_name_are_told_apart_by_what_they_match(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, detecting("1"), limits=LIMITS)
    await proxy.upstream(A, "app")
    assert (await proxy.get()).body == b"app"

    async def greet(connection, raw):
        await connection.send(b"bytes for " + await connection.receive())
        connection.close()

    await proxy.raw_upstream(B, greet)
    connection = await proxy.connect(b"\x00you")
    assert await connection.receive() == b"bytes for \x00you"


async def test_an_exchange_under_way_ends_by_itself(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, http("one", "1"), limits=LIMITS)
    await proxy.upstream(A, "slow", answer(delay=60))
    got = proxy.get_soon(nursery)
    await trio.sleep(1)
    proxy.apply(http("two", "2"))
    await trio.sleep(59.5)
    assert [each.body for each in got] == [b"slow"]


async def test_opaque_connections_are_cut(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, opaque("one", "1"), limits=LIMITS)
    await proxy.raw_upstream(A, lambda connection, _: receive_all(connection))
    connection = await proxy.connect(b"hello")
    await trio.testing.wait_all_tasks_blocked()
    proxy.apply(http("one", "2"))
    await trio.sleep(GRACE - 0.1)
    assert connection.receive_nowait() is None
    with pytest.raises(ConnectionLost):
        await connection.receive()
    assert trio.current_time() == pytest.approx(GRACE)
    assert proxy.engine.open_connections() == 0


async def test_who_was_shaking_hands_meanwhile_is_not_forgotten(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, http("one", "1"), limits=LIMITS)
    client = await proxy.client.connection(proxy.address())
    # Applied before the connection's task has run at all, or while it looked at the first bytes.
    proxy.apply(http("two", "2"))
    await trio.sleep(GRACE + 0.2)
    proxy.apply(http("three", "3"))
    await trio.sleep(GRACE + 0.2)
    assert client.is_closed()


async def test_a_policy_that_arrives_during_the_handshake_applies_to_the_first_request(nursery, autojump_clock):

    proxy = await RunningProxy.start(nursery, detecting("1"), limits=LIMITS)
    await proxy.upstream(A, "app")
    connection = await proxy.connect()
    # The proxy has read a part of the request, and cannot choose the filter chain yet.
    await connection.send(b"GET")
    await trio.testing.wait_all_tasks_blocked()
    proxy.apply(detecting("2", Authorization(allow=())))
    for rest in (b" / HTTP/1.1\r\nhost: x\r\n\r\n", b"GET / HTTP/1.1\r\nhost: x\r\n\r\n"):
        await connection.send(rest)
        assert (await connection.receive()).startswith(b"HTTP/1.1 403 ")


ASK = b"GET / HTTP/1.0\r\nHost: example.com\r\n"
AGAIN = b"Connection: keep-alive\r\n"


async def say(proxy: RunningProxy, address: Address, text: bytes) -> bytes:
    """All that comes back until the other end closes."""
    connection = await proxy.network.connect(address)
    await connection.send(text)
    heard = await receive_all(connection)
    connection.close()
    return heard


async def served(nursery, answer: bytes, **http: object) -> RunningProxy:
    """A gateway before a backend that says the same to every request."""

    async def talk(connection, raw) -> None:
        while await connection.receive():
            await connection.send(answer)

    proxy = await RunningProxy.start(nursery, gateway_to(A, http=http))
    await proxy.raw_upstream(A, talk)
    return proxy


CHUNKED = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\nabc\r\n3\r\ndef\r\n0\r\n\r\n"
WHOLE = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok"


@pytest.mark.parametrize("more", [b"", AGAIN])
async def test_an_answer_without_a_length_ends_with_the_connection(nursery, autojump_clock, more):
    proxy = await served(nursery, CHUNKED)
    head, _, body = (await say(proxy, proxy.address(), ASK + more + b"\r\n")).partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.0 200 OK\r\n")
    assert b"transfer-encoding" not in head
    assert b"connection: close" in head
    assert body == b"abcdef"


async def test_connections_are_kept_for_those_who_ask(nursery, autojump_clock):
    proxy = await served(nursery, WHOLE)
    heard = await say(proxy, proxy.address(), (ASK + AGAIN + b"\r\n") * 2 + ASK + b"\r\n")
    assert (heard.count(b"connection: keep-alive"), heard.count(b"connection: close")) == (2, 1)


async def test_where_http_is_only_found_its_bytes_pass(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, plain_snapshot(Address("127.0.0.1", 8080), Peer()))
    seen = []

    async def talk(connection, raw) -> None:
        seen.append(await connection.receive())
        await connection.send(b"HTTP/1.0 200 OK\r\n\r\nbye")
        await connection.aclose()

    await nursery.start(RawUpstream(talk).run, proxy.network, Address("127.0.0.1", 8080))
    assert await say(proxy, proxy.address("virtualInbound"), ASK + b"\r\n") == b"HTTP/1.0 200 OK\r\n\r\nbye"
    assert seen == [ASK + b"\r\n"]
    # An explicit proxy has nowhere else to send them, so it reads them.
    assert (await say(proxy, proxy.address("virtualOutbound"), ASK + b"\r\n")).startswith(b"HTTP/1.0 503 ")


GET = b"GET / HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n"
CLIENT, HERE = Address("203.0.113.7", 40000), Address("198.51.100.1", 80)


def behind_a_balancer(**more: object) -> Snapshot:
    snapshot = gateway(route(forward("c")), endpoints={"c": [A]}, **more)
    return attrs.evolve(
        snapshot, listeners=tuple(attrs.evolve(each, proxy_protocol=True) for each in snapshot.listeners)
    )


@pytest.mark.parametrize("version", ["V1", "V2"])
async def test_the_client_is_who_it_says(nursery, autojump_clock, version):
    proxy, backend = await with_backend(nursery, behind_a_balancer())
    assert (await send_raw(proxy, render(version, CLIENT, HERE) + GET)).startswith(b"HTTP/1.1 200")
    assert backend.requests[0].headers.get(b"x-forwarded-for") == b"203.0.113.7"
    (line,) = await proxy.logs()
    assert line["downstream_remote_address"] == str(CLIENT)


async def test_a_health_check_is_the_balancers_own(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, behind_a_balancer())
    assert (await send_raw(proxy, b"PROXY UNKNOWN\r\n" + GET)).startswith(b"HTTP/1.1 200")
    assert backend.requests[0].headers.get(b"x-forwarded-for") == b"127.0.0.1"


@pytest.mark.parametrize("data", [GET, b"PROXY TCP4 nonsense\r\n" + GET, b"PROXY TCP4 1.2.3.4"])
async def test_without_a_header_nobody_is_served(nursery, autojump_clock, data):
    proxy, backend = await with_backend(nursery, behind_a_balancer(), limits=ProxyLimits(sniff_timeout=5))
    assert await send_raw(proxy, data) == b""
    assert trio.current_time() <= 5
    assert backend.requests == []
    assert 'reason="proxy_protocol"} 1' in proxy.metrics()


async def test_a_silent_balancer_is_not_waited_for_long(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, behind_a_balancer(), limits=ProxyLimits(sniff_timeout=5))
    assert await send_raw(proxy, b"P") == b""
    assert trio.current_time() == pytest.approx(5)


async def test_sources_are_the_clients(nursery, autojump_clock):
    proxy, _ = await with_backend(nursery, behind_a_balancer(), limits=ProxyLimits(connections_per_source=1))
    held = await proxy.connect(render("V2", CLIENT, HERE))
    await trio.testing.wait_all_tasks_blocked()
    assert await send_raw(proxy, render("V2", CLIENT, HERE) + GET) == b""
    assert 'reason="source_limit"} 1' in proxy.metrics()
    other = Address("203.0.113.8", 1)
    assert (await send_raw(proxy, render("V2", other, HERE) + GET)).startswith(b"HTTP/1.1 200")
    held.close()
    for client in (CLIENT, other, CLIENT):
        await trio.testing.wait_all_tasks_blocked()
        assert (await send_raw(proxy, render("V2", client, HERE) + GET)).startswith(b"HTTP/1.1 200")


@pytest.mark.parametrize(
    ("source", "status"),
    [
        (Source(ip_blocks=("127.0.0.1",)), b"200"),
        (Source(ip_blocks=("203.0.113.7",)), b"403"),
        (Source(remote_ip_blocks=("203.0.113.7",)), b"200"),
        (Source(remote_ip_blocks=("127.0.0.1",)), b"403"),
    ],
)
async def test_policies_tell_the_balancer_from_the_client(nursery, autojump_clock, source, status):
    allow = Authorization(allow=(policy(AuthorizationRule(sources=(source,))),))
    proxy = await RunningProxy.start(nursery, behind_a_balancer(filters=(allow,)), backends=[A])
    assert (await send_raw(proxy, render("V1", CLIENT, HERE) + GET)).startswith(b"HTTP/1.1 " + status)


APPLICATION = Address("127.0.0.1", 7000)


def sidecar(port_name: str, mode: str = "PERMISSIVE") -> Snapshot:
    documents = f"""
{{apiVersion: v1, kind: Service, metadata: {{name: db}}, spec: {{selector: {{app: db}}, ports: [{{name: {port_name}, port: 7000}}]}}}}
---
{{apiVersion: security.istio.io/v1, kind: PeerAuthentication, metadata: {{name: default}}, spec: {{mtls: {{mode: {mode}}}}}}}
"""
    return compiled(documents, attrs.evolve(SIDECAR, app_ports=(7000,), labels=(("app", "db"),)))


async def seconds_until_connected(nursery: trio.Nursery, snapshot: Snapshot, sent: bytes) -> float:
    proxy = await RunningProxy.start(nursery, snapshot)
    listener = proxy.network.listen(APPLICATION)
    client = await proxy.network.connect(proxy.address("virtualInbound"))
    began = trio.current_time()
    if sent:
        await client.send(sent)
    server = await listener.accept()
    seconds = trio.current_time() - began
    if sent:
        assert await server.receive() == sent
    await server.send(b"220 ready")
    assert await client.receive() == b"220 ready"
    return seconds


@pytest.mark.parametrize(
    ("port_name", "sent", "seconds"),
    [("tcp", b"", 0.75), ("tcp", b"PING", 0), ("tcp", b"\x16\x03", 15), ("other", b"", 0.75)],
    ids=["silent", "like the beginning of HTTP", "the beginning of TLS", "not declared"],
)
async def test_the_wait_for_the_first_bytes(nursery, autojump_clock, port_name, sent, seconds) -> None:
    assert await seconds_until_connected(nursery, sidecar(port_name), sent) == pytest.approx(seconds, abs=0.01)


async def test_a_sidecar_without_a_mesh_does_not_wait(nursery, autojump_clock) -> None:
    assert await seconds_until_connected(nursery, plain_snapshot(APPLICATION, Peer(), "tcp"), b"") == 0


@pytest.mark.parametrize(("mode", "ports"), [("PERMISSIVE", {7000}), ("STRICT", set()), ("DISABLE", set())])
def test_only_permissive_ports_have_the_short_wait(mode: str, ports: set[int]) -> None:
    (listener,) = (each for each in sidecar("tcp", mode).listeners if each.name == "virtualInbound")
    assert server_first_ports(listener) == ports


@pytest.mark.parametrize(("port_name", "timeout"), [("tcp", 1.0), ("other", 15.0), ("http", 15.0)])
def test_envoy_gets_the_short_wait(port_name: str, timeout: float) -> None:
    snapshot = sidecar(port_name)
    (inbound,) = (each for each in snapshot.listeners if each.name == "virtualInbound")
    tables, clusters = ({each.name: each for each in part} for part in (snapshot.route_tables, snapshot.clusters))
    context = TranslationContext(EnvoySockets("/run/envoy"), [].append, tables, snapshot.listeners, clusters)
    assert listeners.listener(inbound, "", 15006, context)["listener_filters_timeout"] == duration(timeout)


async def test_a_handshake_that_does_not_finish_is_refused(nursery, autojump_clock, caplog) -> None:
    tls = DownstreamTls("web", validation="", require_client_certificate=False)
    side = proxy_tls(IdentityHolder(None), {"web": web_secret("shop.example")})
    proxy = await RunningProxy.start(nursery, gateway(route(forward("a")), clusters=["a"], tls=tls), tls=side)
    client = await proxy.connect()
    began = trio.current_time()
    await client.send(openssl_hello("shop.example"))
    with caplog.at_level(logging.INFO):
        await receive_all(client)
        await trio.testing.wait_all_tasks_blocked()
    assert trio.current_time() - began == pytest.approx(ProxyLimits().handshake_timeout)
    assert [record.detail for record in caplog.records] == ["the TLS handshake did not finish within 10 s"]
    assert proxy.engine.open_connections() == 0


def by_server_name(cluster: str) -> Snapshot:
    """``*.one`` leads to this cluster, all other names to ``ratings``."""
    chains = (tcp("one", cluster, FilterChainMatch(server_names=("*.one",))), tcp("rest", "ratings"))
    return attrs.evolve(SNAPSHOT, version=cluster, listeners=(Listener("sni", 443, Direction.GATEWAY, chains),))


async def test_remembered_chains_are_limited_and_end_with_their_configuration(autojump_clock, programs) -> None:
    proxy = programs.proxy

    async def server_of(name: str, alpn: tuple[str, ...] = ()) -> bytes:
        client = await proxy.network.connect(proxy.address("sni"))
        await client.send(openssl_hello(name, alpn))
        server = (await client.receive()).split()[0]
        client.close()
        return server

    proxy.apply(by_server_name("reviews"))
    selected = proxy.engine.config.listeners["sni"].selected
    assert await server_of("a.one", ("a", "b", "c", "d", "e")) == b"10.0.0.2:1"
    assert not selected
    for number in range(15):
        for name, server in ((f"{number}.one", b"10.0.0.2:1"), (f"{number}.two", b"10.0.0.3:1")):
            assert await server_of(name) == await server_of(name) == server
    assert 0 < len(selected) <= 24
    proxy.apply(by_server_name("app"))
    assert await server_of("14.one") == b"127.0.0.1:8080"


ANY_HTTP = FilterChain("any", http=HttpManager("t"))
DETECTED_HTTP = FilterChain("http", FilterChainMatch(application_protocols=("http/1.1",)), http=HttpManager("t"))


async def start_outbound(nursery, *chains: FilterChain) -> RunningProxy:
    """Unlike a gateway, this proxy probes the server for a silent client. The cluster ``b`` responds in capitals."""
    listeners = (Listener("0.0.0.0_80", 80, Direction.OUTBOUND, chains),)
    proxy = await RunningProxy.start(
        nursery, attrs.evolve(snapshot("1"), listeners=listeners), backends=[A], tls=proxy_tls(IdentityHolder(None))
    )
    await proxy.raw_upstream(B, upper_case())
    return proxy


@pytest.mark.parametrize(
    ("others", "pieces", "response"),
    [
        ((attrs.evolve(tcp("tls", "b"), tls=DownstreamTls()),), b"|\0", b""),
        ((), b"|" + ASK + b"\r\n", b"HTTP/1.0 200"),
        ((ANY_HTTP,), b"|" + ASK + b"\r\n", b"HTTP/1.0 200"),
        ((ANY_HTTP,), GET.replace(b"GET", b"PUR|GE"), b"HTTP/1.1 200"),
        ((tcp("port", "b", attrs.evolve(DETECTED_HTTP.match, destination_port=80)),), ASK, b"GET / HTTP/1"),
        ((FilterChain("tcp", tcp=TcpProxy((("b", 1),), idle_timeout=1)),), b"", b""),
    ],
    ids=["TLS", "no chain", "HTTP", "divided method", "TCP", "idle timeout"],
)
async def test_a_slow_client_gets_only_the_chains_of_its_listener(
    nursery, autojump_clock, caplog, others, pieces, response
):
    connection, received = await (await start_outbound(nursery, DETECTED_HTTP, *others)).connect(), b""
    with suppress(ConnectionLost), trio.fail_after(60):
        for piece in pieces.split(b"|"):
            await connection.send(piece)
            await trio.sleep(2)
        received = await connection.receive()
    assert (received[:12], any(record.exc_info for record in caplog.records)) == (response, False)


async def test_a_listener_without_http_passes_requests_as_bytes(nursery, autojump_clock):
    proxy = await start_outbound(nursery, tcp("one", "a", FilterChainMatch(server_names=("a",))), tcp("rest", "b"))
    connection = await proxy.connect()
    await trio.sleep(2)
    for piece in (GET[:2], GET[2:]):
        await connection.send(piece)
        await trio.sleep(1)
        assert connection.receive_nowait() == piece.upper()


@pytest.mark.parametrize("data", [openssl_hello("a"), b""], ids=["TLS", "end"])
async def test_data_that_arrives_with_the_deadline_is_detected(nursery, autojump_clock, data):
    (listener,) = (await start_outbound(nursery, DETECTED_HTTP)).engine.config.listeners.values()
    connection = SimpleNamespace(receive=trio.sleep_forever, receive_nowait=lambda: data, unread=len)
    result = await inspector.inspect_until(connection, inspector.ListenerConnection(listener, 80, inspects=True), 0.0)
    assert result.server_name == "a" * bool(data)


async def test_only_the_first_silent_client_of_a_tcp_port_waits(nursery, autojump_clock) -> None:
    proxy = await RunningProxy.start(nursery, sidecar("tcp"))
    listener = proxy.network.listen(APPLICATION)
    for _ in range(2):
        await proxy.network.connect(proxy.address("virtualInbound"))
        await listener.accept()
    assert trio.current_time() < 1
