"""A service behind NAT serves and calls through a gateway (``meshd/proxy/tunnels/``), with virtual time."""

from __future__ import annotations

import itertools
from contextlib import suppress

import attrs
import pytest
import trio

from meshd.certs.credentials import IdentityHolder
from meshd.control.ca.bans import IDENTITY, Ban, Bans
from meshd.errors import ConnectionLost, MeshdError
from meshd.net.address import Address
from meshd.net.memory import memory_pair
from meshd.net.shares import Slots
from meshd.protocol.messages.intercepts import serial_prefix
from meshd.protocol.snapshot.cluster import Endpoint, TlsMode, UpstreamTls
from meshd.protocol.snapshot.instances import instance_server_name
from meshd.protocol.snapshot.tunnels import TunnelPermit, Tunnels
from meshd.proxy.tunnels.gateway import MAX_NEW_CONNECTIONS, MAX_SESSIONS, SPARES, has_serial
from meshd.proxy.tunnels.link import receive_message
from meshd.proxy.tunnels.proof import PROOF_LIFETIME
from meshd.proxy.tunnels.wire import LINK_ALPN, Hello, Purpose, Signal, Welcome, encode_message, make_ticket
from meshd.testing import Mesh, echo, hang, respond
from tests.support.builders.pki import make_ca
from tests.support.builders.tls import openssl_hello, proxy_tls

ONLY_FROM = """
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: home}
spec: {selector: {matchLabels: {app: home}}, rules: [{from: [{source: {ipBlocks: [%s]}}]}]}
"""
WITHOUT_MTLS = """
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: home}
spec: {selector: {matchLabels: {app: home}}, mtls: {mode: DISABLE}}
"""
WITHOUT_SIDECAR = """
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: plain}
spec: {address: %s, labels: {app: plain}}
"""
SITE = """
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: site}
spec:
  selector: {istio: ingressgateway}
  servers: [{port: {number: 80, name: http, protocol: HTTP}, hosts: [home.example]}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: site}
spec:
  hosts: [home.example]
  gateways: [site]
  http: [{route: [{destination: {host: home}}]}]
"""


async def start(mesh: Mesh, behaviour=200, **options):
    """A gateway, ``home`` with a tunnel, and ``web`` without one."""
    gateway = mesh.gateway(tunnels=True)
    home = mesh.service("home", behaviour, tunnel=True, **options).workload
    mesh.service("web", binds=["home:9080"])
    await mesh.settled()
    return gateway, home


async def status(mesh: Mesh, caller: str, service: str) -> int:
    return (await mesh.call(caller, f"GET http://{service}/")).status


async def test_serves_and_calls_with_outgoing_connections_only(mesh):
    mesh.apply(SITE)
    gateway, home = await start(mesh)
    assert await status(mesh, "web", "home") == 200
    assert await status(mesh, "home", "web") == 200
    assert await status(mesh, "home", "home") == 200
    assert (await gateway.call("GET http://home.example/")).status == 200
    assert "/sa/web" in home.requests[0].headers["x-forwarded-client-cert"]
    assert "/sa/home" in mesh.workload("web").requests[0].headers["x-forwarded-client-cert"]
    assert {wire.server.local.port for wire in mesh.wires(home.ip) if wire.client.local.host == home.ip} == {
        15009,
        15012,
    }
    assert not [wire for wire in mesh.wires() if wire.server.local.host == home.ip]


@pytest.mark.slow
async def test_tcp_with_a_greeting_and_a_half_close(mesh):
    async def count(connection):
        await connection.send(b"hello")
        size = 0
        while data := await connection.receive():
            size += len(data)
        await connection.send(b"%d" % size)
        await connection.aclose()

    mesh.service("db", count, protocol="tcp")
    _, home = await start(mesh, count, protocol="tcp", binds=["db:9080"])
    for caller, service in ((mesh.workload("web"), "home:9080"), (home, "db:9080")):
        connection = await caller.connect(service)
        assert await connection.receive() == b"hello"
        await connection.send(bytes(300_000))
        await connection.send_eof()
        assert await connection.receive() == b"300000"
        assert await connection.receive() == b""


async def test_a_policy_sees_the_address_of_the_caller(mesh):
    await start(mesh)
    mesh.service("other")
    await mesh.apply(ONLY_FROM % mesh.workload("web").ip)
    assert (await status(mesh, "web", "home"), await status(mesh, "other", "home")) == (200, 403)


@pytest.mark.slow
async def test_round_trips(mesh):
    _, home = await start(mesh)
    latency = 0.015

    def delay(wire):
        wire.latency = latency if wire.client.local.host == home.ip else 0

    mesh.network.on_wire = delay
    for wire in mesh.wires():
        delay(wire)
    # A spare connection is ready, and a call sends its ticket together with its ClientHello.
    for caller, service, first in (("web", "home", 2), ("home", "web", 3)):
        for expected in (first, 1):
            began = mesh.now()
            assert await status(mesh, caller, service) == 200
            assert round((mesh.now() - began) / (2 * latency), 1) == expected


@pytest.mark.slow
async def test_a_burst_needs_more_than_the_spare_connections(mesh):
    await start(mesh, respond(delay=0.5))
    began = mesh.now()

    async def call():
        assert await status(mesh, "web", "home") == 200

    async with trio.open_nursery() as nursery:
        for _ in range(30):
            nursery.start_soon(call)
    assert mesh.now() - began < 1


# Failures.


async def seconds_until_served(mesh: Mesh) -> float:
    began = mesh.now()
    while (await status(mesh, "web", "home"), await status(mesh, "home", "web")) != (200, 200):
        assert mesh.now() - began < 30
        await mesh.sleep(0.25)
    return mesh.now() - began


@pytest.mark.slow
async def test_a_dead_link_ends_its_requests_and_its_readiness(mesh):
    gateway, home = await start(mesh)
    await seconds_until_served(mesh)

    async def call(caller, service):
        assert await status(mesh, caller, service) == 503

    with mesh.unplugged(home.ip):
        began = mesh.now()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(call, "web", "home")
            nursery.start_soon(call, "home", "web")
        assert mesh.now() - began < 10
        await mesh.sleep(1)
        assert "UH" in (await mesh.call("web", "GET http://home/")).flags
        assert f"no tunnel to the gateway at {gateway.ip}:15009" in unready_reason(home)
        await mesh.sleep(60)
    assert await seconds_until_served(mesh) < 5
    assert not unready_reason(home)


def unready_reason(workload) -> str:
    return workload.proxy.program.proxy.readiness.unready_reason()


@pytest.mark.slow
async def test_returns_after_its_registration_has_expired(mesh):
    """As after sleep in another network: no old connection ever gets a reset."""
    _, home = await start(mesh)
    with mesh.unplugged(home.ip):
        await mesh.sleep(90)
        assert home.proxy.status.node not in [each.key.name for each in mesh.control.components.nodes]
    for wire in mesh.wires(home.ip):
        # In memory, a TCP handshake succeeds during the outage. A real one would be repeated afterwards.
        if wire.server.local.port != 15009:
            wire.stall()
    assert await seconds_until_served(mesh) < 5


@pytest.mark.slow
async def test_only_the_sidecar_learns_that_its_connections_have_ended(mesh, monkeypatch):
    _, home = await start(mesh)
    await seconds_until_served(mesh)
    wires = mesh.wires(home.ip)
    for wire in wires:
        wire.stall()
        # The gateway's end must not notice that the sidecar closes.
        monkeypatch.setattr(wire, "server", memory_pair()[1])
        wire.client._receive_reset()
    await mesh.sleep(0.01)
    for wire in wires:
        wire.client._incoming.reader_gone = False
    assert await seconds_until_served(mesh) < 2


@pytest.mark.slow
@pytest.mark.parametrize("has_new_address", [False, True])
async def test_the_router_forgets_all_connections(mesh, has_new_address):
    _, home = await start(mesh)
    await seconds_until_served(mesh)
    for wire in mesh.wires(home.ip):
        wire.stall()

    def translate(wire):
        if wire.client.local.host == home.ip and wire.server.local.port == 15009:
            wire.server.peer = Address("198.51.100.7", 1)

    mesh.network.on_wire = translate if has_new_address else None
    began = mesh.now()
    mesh.service("late")
    # With the same address, the old connections have nearly 10 s to recover.
    assert await seconds_until_served(mesh) < (5 if has_new_address else 10)
    await mesh.settled()
    assert mesh.now() - began < 10, "the sidecar also has a new connection to the control plane"


@pytest.mark.slow
@pytest.mark.parametrize("mesh_options", [{"certificate_ttl": 600.0, "patience": 240.0}])
async def test_connections_survive_a_short_outage_and_new_certificates(mesh):
    _, home = await start(mesh, echo(), protocol="tcp")
    connection = await mesh.workload("web").connect("home:9080")
    first = home.proxy.identity
    for _ in range(4):
        await connection.send(b"ping")
        assert await connection.receive() == b"ping"
        stalled = mesh.wires(home.ip)
        for wire in stalled:
            wire.stall()
        await mesh.sleep(5)
        for wire in stalled:
            wire.resume()
        await mesh.sleep(200)
    assert first.not_after < mesh.wall_clock()
    await connection.send(b"ping")
    assert await connection.receive() == b"ping"
    assert len([wire for wire in mesh.wires(home.ip) if wire.server.local.port == 15009]) == 1 + SPARES + 1
    with mesh.unplugged(home.ip), pytest.raises(ConnectionLost), trio.fail_after(10):
        await connection.receive()


async def interrupt_line(mesh: Mesh, home, seconds: float, *, recovers: bool = True) -> None:
    """As with TCP, lost packets are not repeated at once: those of the open connections take as long again."""
    old = mesh.wires(home.ip)
    with mesh.unplugged(home.ip):
        # An attempt to connect during the outage never succeeds.
        mesh.network.silent.add(mesh.gateways[0].ip)
        await mesh.sleep(seconds)
        mesh.network.silent.remove(mesh.gateways[0].ip)
    for wire in old:
        wire.stall()
    await mesh.sleep(seconds)
    for wire in old if recovers else ():
        wire.resume()


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [5, 8])
async def test_requests_survive_an_outage(mesh, seconds):
    mesh.service("slow", respond(delay=100))
    _, home = await start(mesh, respond(delay=100))

    async def call(caller, service):
        assert (await mesh.call(caller, f"POST http://{service}/", timeout=200)).status == 200

    async with trio.open_nursery() as nursery:
        nursery.start_soon(call, "web", "home")
        nursery.start_soon(call, "home", "slow")
        for _ in range(4):
            # Each outage begins at another time between two pings.
            await mesh.sleep(6.25)
            await interrupt_line(mesh, home, seconds)


@pytest.mark.slow
@pytest.mark.parametrize("failure", ["dead line", "dead line while it stops", "router restarts"])
async def test_requests_end_at_the_caller_when_their_path_is_given_up(mesh, failure):
    mesh.service("slow", hang())
    gateway, home = await start(mesh, hang())

    async def call(caller, service, delay=0):
        await mesh.sleep(delay)
        assert (await mesh.call(caller, f"POST http://{service}/")).status == 503
        # After a new link, the old one has as long again as the outage.
        assert mesh.now() - began < (13 if failure == "router restarts" else 10)

    began = mesh.now() + 1
    async with trio.open_nursery() as nursery:
        nursery.start_soon(call, "web", "home")
        nursery.start_soon(call, "home", "slow")
        if failure == "dead line while it stops":
            await mesh.sleep(0.5)
            await home.proxy.program.proxy.role.tunnels.drain(0)
        await trio.sleep_until(began)
        if failure == "router restarts":
            await interrupt_line(mesh, home, 5, recovers=False)
            return
        with mesh.unplugged(home.ip):
            nursery.start_soon(call, "web", "home", 7)
            nursery.start_soon(call, "home", "slow", 7)
            await mesh.sleep(7.5)
            # This call does not even get a TCP connection.
            mesh.network.silent.add(gateway.ip)
            nursery.start_soon(call, "home", "slow")
            await mesh.sleep(0.1)
            mesh.network.silent.remove(gateway.ip)
            await mesh.sleep(10)


@pytest.mark.slow
@pytest.mark.parametrize("has_control_plane", [True, False])
@pytest.mark.parametrize("restarted", ["gateway", "sidecar"])
async def test_returns_after_a_restart(mesh, restarted, has_control_plane):
    gateway, home = await start(mesh)
    await mesh.sleep(10)
    if not has_control_plane:
        await mesh.control.kill()
        await mesh.sleep(60)
    assert await seconds_until_served(mesh) == 0
    proxy = gateway.proxy if restarted == "gateway" else home.proxy
    await proxy.stop()
    await mesh.sleep(20)
    began = mesh.now()
    await proxy.restart()
    await seconds_until_served(mesh)
    assert mesh.now() - began < 5


@pytest.mark.slow
async def test_a_restart_of_the_control_plane_fails_no_request(mesh):
    await start(mesh)
    await mesh.sleep(10)
    await mesh.control.restart()
    for _ in range(80):
        assert await seconds_until_served(mesh) == 0
        await mesh.sleep(0.5)


@pytest.mark.slow
async def test_a_sidecar_that_stops_finishes_its_requests(mesh):
    async def slow(request):
        await trio.sleep(2)
        return (await request.call("GET http://web/")).status

    _, home = await start(mesh, slow)

    async def stop():
        await mesh.sleep(0.5)
        await home.proxy.stop()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(stop)
        assert await status(mesh, "web", "home") == 200


@pytest.mark.slow
async def test_a_second_gateway_takes_over(mesh):
    mesh.gateway(tunnels=True)
    await start(mesh)
    await mesh.control.kill()
    for gateway in mesh.gateways:
        await gateway.proxy.kill()
        assert await seconds_until_served(mesh) < 1
        await gateway.proxy.restart()
        await mesh.sleep(5)


def cut_off(mesh: Mesh, *hosts: str) -> None:
    """Drop all packets between these machines and the control plane."""

    def stall(wire):
        if wire.client.local.host in hosts and wire.client.peer.port == 15012:
            wire.stall()

    mesh.network.on_wire = stall
    for wire in mesh.wires():
        stall(wire)


@pytest.mark.slow
@pytest.mark.parametrize("silent", [["gateway"], ["gateway", "home"]], ids=" and ".join)
async def test_a_tunnel_stays_in_use_without_the_control_plane_of_its_ends(mesh, silent):
    gateway, home = await start(mesh)
    cut_off(mesh, *({"gateway": gateway.ip, "home": home.ip}[each] for each in silent))
    for _ in range(25):
        assert await seconds_until_served(mesh) == 0
        await mesh.sleep(2)
    assert len(mesh.control.components.nodes.silent.rows) == len(silent)
    await mesh.control.restart()
    await mesh.sleep(15)
    assert await seconds_until_served(mesh) == 0


@pytest.mark.slow
async def test_says_that_no_gateway_takes_tunnels(mesh):
    other = await mesh.gateway(namespace="default", tunnels=True)
    mesh.service("home", tunnel=True)
    with pytest.raises(RuntimeError, match="no gateway takes tunnels: start one with `meshd gateway --tunnels"):
        await mesh.settled()
    assert "istio-system" in other.proxy.program.proxy.parts.status.diagnostics.problems[0].text


# The guards of the gateway.


async def connect(mesh: Mesh, gateway, host: str = "203.0.113.9"):
    return await mesh.network.machine(host).connect(Address(gateway.ip, 15009))


async def open_link(mesh: Mesh, gateway, tls, node: str):
    settings = UpstreamTls(TlsMode.ISTIO_MUTUAL, trust_domains=("cluster.local",))
    connection = await connect(mesh, gateway)
    link = await tls.connect(connection, settings, Endpoint("", 0), mutual=True, alpn=(LINK_ALPN,), server_name="")
    await link.send(encode_message(Hello(node)))
    return link, await receive_message(link, Welcome)


def tls_with(mesh: Mesh, identity):
    return proxy_tls(IdentityHolder(identity), clock=mesh.wall_clock)


async def passes(connection, first_bytes: bytes) -> bool:
    """Whether a server responds."""
    with suppress(ConnectionLost):
        await connection.send(first_bytes)
        return bool(await connection.receive())
    return False


def hello_for(gateway, workload, namespace: str = "default", alpn=("istio",)) -> bytes:
    host, port = workload.ip, (workload.inbound if workload.sidecar else workload.address).port
    for permit in gateway.proxy.engine.config.snapshot.tunnels.permits:
        host = permit.host if workload.sidecar and permit.node == workload.proxy.status.node else host
    name = f"outbound_.9080_._.{workload.name}.{namespace}.svc.cluster.local"
    return openssl_hello(instance_server_name(host, port, name), alpn)


def call_ticket(welcome: Welcome, number: int) -> bytes:
    return make_ticket(Purpose.CALL, bytes.fromhex(welcome.session), number, bytes.fromhex(welcome.key))


def change_permits(gateway, **changes) -> None:
    snapshot = gateway.proxy.engine.config.snapshot
    permits = tuple(attrs.evolve(each, **changes) for each in snapshot.tunnels.permits)
    gateway.proxy.program.proxy.role.tunnels.adopt(attrs.evolve(snapshot, tunnels=Tunnels(permits=permits)))


async def test_a_tunnel_needs_the_certificate_of_its_registration(mesh):
    gateway, home = await start(mesh)
    node, own, web = home.proxy.status.node, home.proxy.identity, mesh.workload("web").proxy
    foreign = make_ca("foreign", not_before=mesh.wall_clock() - 60).issue(
        own.spiffe_id, not_before=mesh.wall_clock() - 60, bundle_pem=own.bundle_pem
    )
    with pytest.raises(MeshdError):
        await open_link(mesh, gateway, tls_with(mesh, foreign), node)
    for identity, name in ((web.identity, node), (web.identity, web.status.node), (own, "other")):
        _, welcome = await open_link(mesh, gateway, tls_with(mesh, identity), name)
        assert "has registered no sidecar" in welcome.refused
    assert await status(mesh, "web", "home") == 200
    change_permits(gateway, serial_prefix=serial_prefix(node))
    assert (await open_link(mesh, gateway, tls_with(mesh, own), node))[1].refused


def test_the_certificate_of_an_intercept_takes_only_its_own_tunnel():
    ordinary, prefix = TunnelPermit("", "", ""), serial_prefix("a")
    assert has_serial(ordinary, "1234")
    assert not has_serial(ordinary, f"{prefix}1234")
    assert has_serial(attrs.evolve(ordinary, serial_prefix=prefix), f"{prefix}1234")
    assert not has_serial(attrs.evolve(ordinary, serial_prefix=serial_prefix("b")), f"{prefix}1234")


async def test_strangers_reach_only_the_mutual_tls_of_an_instance_with_a_tunnel(mesh):
    gateway, home = await start(mesh)
    assert await passes(await connect(mesh, gateway), hello_for(gateway, home))
    for first_bytes in (
        hello_for(gateway, mesh.workload("web")),
        hello_for(gateway, home, alpn=("h2",)),
        b"GET / HTTP/1.1\r\nhost: home\r\n\r\n",
        make_ticket(Purpose.CALL, bytes(8), 1, bytes(32)) + hello_for(gateway, mesh.workload("web")),
        b"",
    ):
        assert not await passes(await connect(mesh, gateway), first_bytes)


async def test_a_port_without_mutual_tls_gets_nothing_from_a_tunnel(mesh):
    gateway, home = await start(mesh, b"secret", protocol="tcp")
    hello = hello_for(gateway, home)
    await mesh.apply(WITHOUT_MTLS)
    assert not await passes(await connect(mesh, gateway), hello)


async def test_a_call_needs_an_unused_ticket_and_a_destination_in_the_mesh(mesh):
    mesh.accept_plaintext()
    permissive = mesh.service("permissive", b"hello", protocol="tcp").workload
    gateway, home = await start(mesh)
    web = mesh.workload("web")
    plain = mesh.service("plain", b"hello", protocol="tcp", sidecar=False).workload
    others = [mesh.service(name, namespace="shop", tunnel=name == "till").workload for name in ("cart", "till")]
    await mesh.apply(WITHOUT_SIDECAR % plain.ip)
    link, welcome = await open_link(mesh, gateway, home.proxy.engine.deps.tls, home.proxy.status.node)
    numbers = itertools.count(1)

    async def can_call(hello: bytes, ticket: bytes = b"") -> bool:
        await link.send(bytes([Signal.PING]))
        return await passes(await connect(mesh, gateway), (ticket or call_ticket(welcome, next(numbers))) + hello)

    assert await can_call(hello_for(gateway, web))
    assert not await can_call(hello_for(gateway, web), call_ticket(welcome, 1))
    assert not await can_call(hello_for(gateway, web), call_ticket(welcome._replace(key="00"), 99))
    assert not await can_call(hello_for(gateway, plain))
    assert not await can_call(hello_for(gateway, permissive, alpn=("h2",)))
    assert not await can_call(hello_for(gateway, web, "shop"))
    assert [await can_call(hello_for(gateway, each, "shop")) for each in others] == [True, True]
    change_permits(gateway, namespace="default")
    assert [await can_call(hello_for(gateway, each, "shop")) for each in others] == [False, False]
    assert await can_call(hello_for(gateway, web))
    change_permits(gateway, node="gone")
    assert not await can_call(hello_for(gateway, web))


@pytest.mark.parametrize("target", ["its own sidecar", "another sidecar", "another program"])
async def test_a_call_reaches_only_an_address_that_proves_its_identity(mesh, target):
    """Any workload can register any address."""
    received = []

    async def record(connection):
        received.append(await connection.receive())
        await connection.send(b"secret")

    database = mesh.service("database", record, protocol="tcp", sidecar=False).workload
    other = mesh.service("other").workload
    gateway, home = await start(mesh)
    web = mesh.workload("web")
    address = {"its own sidecar": Address(web.ip, 15006), "another sidecar": Address(other.ip, 15006)}.get(
        target, Address(database.ip, database.address.port)
    )
    agent = web.proxy.program.proxy.source.agent
    agent._set_registration(attrs.evolve(agent._registration, address=address.host, inbound_port=address.port))
    await mesh.sleep(1)
    await mesh.settled()
    _, welcome = await open_link(mesh, gateway, home.proxy.engine.deps.tls, home.proxy.status.node)
    name = instance_server_name(address.host, address.port, "outbound_.9080_._.web.default.svc.cluster.local")
    hello = openssl_hello(name, ("istio", "from-the-caller"))
    assert await passes(await connect(mesh, gateway), call_ticket(welcome, 1) + hello) == (target == "its own sidecar")
    assert [b"from-the-caller" in each for each in received] == [False] * (target == "another program")


async def test_a_proof_is_no_connection_for_the_sidecar_and_expires(mesh):
    connections = []

    async def greet(connection):
        connections.append(connection)
        await connection.send(b"hello")

    database = mesh.service("db", greet, protocol="tcp").workload
    gateway, home = await start(mesh, binds=["db:9080"])
    wires = []
    mesh.network.on_wire = wires.append
    for pause, proofs in ((0, 1), (1, 0), (PROOF_LIFETIME, 1)):
        await mesh.sleep(pause)
        wires.clear()
        connections.clear()
        assert await (await home.connect("db:9080")).receive() == b"hello"
        assert len([each for each in wires if each.client.local.host == gateway.ip]) == 1 + proofs
        assert len(connections) == 1
    assert b'reason="tls_handshake"' not in (await database.proxy.admin("/stats/prometheus"))[1]


async def test_a_call_reaches_no_endpoint_without_mutual_tls(mesh):
    gateway, home = await start(mesh)
    _, welcome = await open_link(mesh, gateway, home.proxy.engine.deps.tls, home.proxy.status.node)
    hello = hello_for(gateway, mesh.workload("web"))
    assert await passes(await connect(mesh, gateway), call_ticket(welcome, 1) + hello)
    # The compiler leaves such endpoints out, so only a changed snapshot shows the gateway's own check.
    engine = gateway.proxy.engine
    snapshot = engine.config.snapshot
    groups = tuple(
        attrs.evolve(group, endpoints=tuple(attrs.evolve(each, mtls=False) for each in group.endpoints))
        for group in snapshot.endpoints
    )
    engine.commit(engine.prepare(attrs.evolve(snapshot, version="changed", endpoints=groups)))
    assert not await passes(await connect(mesh, gateway), call_ticket(welcome, 2) + hello)


@pytest.mark.parametrize(("namespace", "seconds"), [("default", 0), ("", 20)], ids=["intercept", "instance"])
async def test_a_leaving_link_ends_after_its_permit(mesh, monkeypatch, namespace, seconds):
    monkeypatch.setattr("meshd.proxy.tunnels.gateway.PERMIT_GRACE", 5)
    monkeypatch.setattr("meshd.proxy.tunnels.gateway.LEAVING_GRACE", 20, raising=False)
    gateway, home = await start(mesh)
    link, _ = await open_link(mesh, gateway, home.proxy.engine.deps.tls, home.proxy.status.node)
    await link.send(bytes([Signal.LEAVING]))
    await mesh.control.kill()
    change_permits(gateway, namespace=namespace)
    change_permits(gateway, node="gone")
    assert await returns_pings(link, seconds)
    assert not await returns_pings(link, 9 if seconds else 3)


@pytest.mark.parametrize("pool", ["_relays", "_new_connections"])
async def test_strangers_with_many_addresses_leave_room_for_the_mesh(mesh, pool):
    mesh.apply(SITE)
    gateway, home = await start(mesh)
    setattr(gateway.proxy.program.proxy.role.tunnels._server, pool, Slots(12))
    first_bytes = hello_for(gateway, home) if pool == "_relays" else b"\x16"
    for number in range(1, 14):
        await (await connect(mesh, gateway, f"203.0.113.{number}")).send(first_bytes)
    await mesh.sleep(0.1)
    assert sum(len(open_at(mesh, gateway, f"203.0.113.{number}")) for number in range(1, 14)) == 9
    assert (await status(mesh, "web", "home"), await status(mesh, "home", "web")) == (200, 200)
    assert (await gateway.call("GET http://home.example/")).status == 200


async def returns_pings(link, seconds: int) -> bool:
    for _ in range(seconds):
        if not await passes(link, bytes([Signal.PING])):
            return False
        await trio.sleep(1)
    return True


async def test_a_ban_closes_the_tunnel(mesh):
    gateway, home = await start(mesh, hang())
    own = home.proxy.identity
    # This sidecar ignores its ban, and says that it only finishes its connections.
    link, _ = await open_link(mesh, gateway, tls_with(mesh, own), home.proxy.status.node)
    await link.send(bytes([Signal.LEAVING]))
    Bans(mesh.control.state / "bans", mesh.wall_clock).add(Ban(IDENTITY, own.spiffe_id, mesh.wall_clock(), "stolen"))
    assert not await returns_pings(link, 10)
    await mesh.sleep(0.1)
    assert not gateway.proxy.program.proxy.parts.status.instance.open_tunnels
    with pytest.raises(MeshdError):
        await open_link(mesh, gateway, tls_with(mesh, own), home.proxy.status.node)


async def test_an_expired_certificate_closes_the_tunnel(mesh):
    gateway, home = await start(mesh)
    link, _ = await open_link(mesh, gateway, home.proxy.engine.deps.tls, home.proxy.status.node)
    mesh.clocks.off[gateway.ip] = home.proxy.identity.not_after - mesh.wall_clock() + 1
    assert not await returns_pings(link, 2)


@pytest.mark.slow
async def test_a_flood_leaves_room_for_others(mesh):
    gateway, _ = await start(mesh)
    flooder = await mesh.service("flooder", tunnel=True)
    tls, node = flooder.sidecar.engine.deps.tls, flooder.sidecar.status.node
    await flooder.sidecar.program.proxy.role.tunnels.drain(0)
    for _ in range(20):
        _, welcome = await open_link(mesh, gateway, tls, node)
    for number in range(1, 200):
        spare = await connect(mesh, gateway)
        await spare.send(make_ticket(Purpose.SPARE, bytes.fromhex(welcome.session), number, bytes.fromhex(welcome.key)))
    await mesh.sleep(0.1)
    assert len(open_at(mesh, gateway, "203.0.113.9")) == MAX_SESSIONS + SPARES
    for _ in range(MAX_NEW_CONNECTIONS + 100):
        await connect(mesh, gateway, "203.0.113.10")
    await mesh.sleep(0.1)
    assert len(open_at(mesh, gateway, "203.0.113.10")) < MAX_NEW_CONNECTIONS
    assert await seconds_until_served(mesh) == 0
    await mesh.sleep(10)
    assert not open_at(mesh, gateway, "203.0.113.9") + open_at(mesh, gateway, "203.0.113.10")
    assert b'meshd_tunnel_refused_total{reason="limit"}' in (await gateway.proxy.admin("/stats/prometheus"))[1]


def open_at(mesh: Mesh, gateway, client: str) -> list:
    return [wire for wire in mesh.wires(client) if wire.server.local.host == gateway.ip and not wire.server.closed]


@pytest.mark.slow
async def test_the_limits_of_tunnels_and_of_their_connections(mesh):
    gateway, _ = await start(mesh, echo(), protocol="tcp")
    server = gateway.proxy.program.proxy.role.tunnels._server
    server._relays = Slots(2)
    web = mesh.workload("web")
    assert [await passes(await web.connect("home:9080"), b"ping") for _ in range(3)] == [True, True, False]
    while server._tunnels.take(str(server._tunnels.used)):
        pass
    mesh.service("late", tunnel=True)
    with pytest.raises(RuntimeError, match="has too many tunnels"):
        await mesh.workload("late").proxy.ready(5)
