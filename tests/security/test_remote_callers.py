"""Over TCP, a caller from another machine does not reach an application from loopback."""

from __future__ import annotations

import socket

import attrs
import pytest
import trio

from meshd.app.proxy.sources.plain import plain_snapshot
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.errors import ConnectionLost
from meshd.net import linux
from meshd.net.address import Address
from meshd.net.memory import MemoryNetwork
from meshd.net.network import open_socket_network
from meshd.net.remote_source import RemoteSource, find_sources
from meshd.protocol.snapshot.cluster import Peer
from meshd.protocol.snapshot.instances import instance_server_name
from meshd.proxy.addresses import Binding, Bindings
from meshd.proxy.upstream.inbound import with_source_address, with_tcp_sources
from tests.support.builders.documents import documents
from tests.support.builders.resources import resource, static_service
from tests.support.builders.tls import IdentityHolder, proxy_tls
from tests.support.mesh.engine import RunningProxy
from tests.support.mesh.proxies import GATEWAY
from tests.support.mesh.undeclared import IDENTITIES, RECEIVER, SERVER, SERVICE, Sidecars, service
from tests.support.system.namespaces import alone_with
from tests.support.system.programs import needs_linux

LOOPBACK, OTHER_MACHINE = "127.0.0.1", "10.0.0.9"
HTTP, TCP = b"GET / HTTP/1.1\r\nHost: web.test\r\n\r\n", b"*1\r\n$8\r\nFLUSHALL\r\n"
UNUSUAL_HTTP = b"GET / HTTP/1.1\nHost: web.test\n\n"
PERMISSIVE = resource("PeerAuthentication", "all", "{mtls: {mode: PERMISSIVE}}")
TCP_SITE = resource(
    "Gateway",
    "db",
    "{selector: {istio: ingressgateway}, servers: [{port: {number: 7000, name: db, protocol: TCP}, hosts: ['*']}]}",
) + resource(
    "VirtualService", "db", "{hosts: ['*'], gateways: [db], tcp: [{route: [{destination: {host: web.test}}]}]}"
)


class Machines(Sidecars):
    async def serve(self, connection, _):
        self.source = connection.peer.host
        await super().serve(connection, _)

    async def find_source(self, data, connection):
        """The address at which the application sees the sender."""
        assert bool(await self.send(data, connection)) == bool(data)
        await connection.send_eof()
        await trio.sleep(0.1)
        return self.source


@pytest.mark.parametrize(
    ("protocol", "data", "source"),
    [
        ("TCP", TCP, SERVER.host),
        ("TCP", b"", SERVER.host),
        ("", TCP, SERVER.host),
        ("", UNUSUAL_HTTP, SERVER.host),
        ("", HTTP, LOOPBACK),
        ("HTTP", HTTP, LOOPBACK),
    ],
)
async def test_only_requests_of_other_machines_come_from_loopback(nursery, autojump_clock, protocol, data, source):
    machines = await Machines().start(nursery, service(protocol) + PERMISSIVE)
    assert await machines.find_source(data, await machines.connect(SERVER)) == source
    assert await machines.find_source(data, await machines.connect(SERVICE)) == source


async def test_a_local_caller_and_the_flag_keep_loopback(nursery, autojump_clock):
    text = service("TCP") + PERMISSIVE
    machines = await Machines().start(nursery, text)
    assert await machines.find_source(TCP, await machines.network.machine(SERVER.host).connect(SERVER)) == LOOPBACK
    machines.proxies[1].apply(with_source_address(compile_snapshot(Mesh.of(documents(text)), RECEIVER), LOOPBACK))
    assert await machines.find_source(TCP, await machines.connect(SERVICE)) == LOOPBACK


async def start_local_proxy(machines, nursery, **settings):
    network = machines.network.machine(SERVER.host)
    return await RunningProxy.start(nursery, network=network, tls=proxy_tls(IdentityHolder(IDENTITIES[0])), **settings)


async def test_a_gateway_on_the_same_machine_does_not_make_its_clients_local(nursery, autojump_clock):
    text = service("TCP") + TCP_SITE
    machines = await Machines().start(nursery, text)
    gateway = await start_local_proxy(machines, nursery)
    gateway.apply(compile_snapshot(Mesh.of(documents(text)), GATEWAY))
    # The gateway reuses its connections to the sidecar.
    for client, source in [(SERVER.host, LOOPBACK), (OTHER_MACHINE, SERVER.host)] * 2:
        connection = await machines.network.machine(client).connect(Address(SERVER.host, 7000))
        assert await machines.find_source(TCP, connection) == source


async def test_a_gateway_does_not_make_its_clients_local_for_a_server_without_a_sidecar(nursery, autojump_clock):
    network = MemoryNetwork()
    machine = network.machine(SERVER.host)
    server = machine.listen(Address(LOOPBACK, 6379))
    gateway = await RunningProxy.start(nursery, network=machine)
    text = static_service("web.test", number=6379, protocol="TCP") + TCP_SITE
    gateway.apply(compile_snapshot(Mesh.of(documents(text)), GATEWAY))
    for client, source in [(SERVER.host, LOOPBACK), (OTHER_MACHINE, SERVER.host)]:
        await network.machine(client).connect(Address(SERVER.host, 7000))
        assert (await server.accept()).peer.host == source


async def test_a_call_through_an_east_west_gateway_is_not_local(nursery, autojump_clock):
    text = service("TCP")
    machines = await Machines().start(nursery, text)
    snapshot = compile_snapshot(Mesh.of(documents(text)), attrs.evolve(RECEIVER, labels=(), app_ports=()))
    names = (("virtualOutbound", Binding(Address(LOOPBACK, 1))), ("virtualInbound", Binding(Address(LOOPBACK, 2))))
    caller = await start_local_proxy(machines, nursery, bindings=Bindings(names))
    (cluster,) = (each for each in snapshot.clusters if each.service == "web.test")
    through_gateway = instance_server_name(SERVER.host, SERVER.port, cluster.tls.sni)
    for name, source in ((cluster.tls.sni, LOOPBACK), (through_gateway, SERVER.host)):
        changed = attrs.evolve(cluster, tls=attrs.evolve(cluster.tls, sni=name))
        caller.apply(
            attrs.evolve(snapshot, clusters=tuple(changed if each is cluster else each for each in snapshot.clusters))
        )
        connection = await caller.connect_captured(caller.address("virtualOutbound"), SERVICE)
        assert await machines.find_source(TCP, connection) == source


async def test_a_call_through_a_tunnel_is_not_local(nursery, autojump_clock):
    machines = await Machines().start(nursery, service("TCP"))
    (acceptor,) = (each for each in machines.proxies[1].engine.acceptors if each.name == "virtualInbound")
    listener = machines.network.machine(SERVER.host).listen(Address(SERVER.host, 15009))
    machines.load(
        service("TCP").replace(f'"address": "{SERVER.host}"', f'"address": "{SERVER.host}", "ports": {{"own": 15009}}')
    )
    machines.proxies[1].apply(compile_snapshot(Mesh.of(documents(service("TCP"))), RECEIVER))
    connection = await machines.connect()
    relayed = await listener.accept()
    relayed.peer, relayed.local = Address(LOOPBACK, 40001), SERVER
    assert acceptor.accept_relayed(relayed)
    assert await machines.find_source(TCP, connection) == SERVER.host


@pytest.mark.parametrize(
    ("protocol", "sources"),
    [("tcp", {"inbound|80||": "10.0.0.2"}), ("", {"inbound|80||": "", "inbound|80|tcp|": "10.0.0.2"})],
)
def test_envoy_has_another_source_for_tcp(protocol, sources):
    snapshot = with_tcp_sources(plain_snapshot(Address(LOOPBACK, 80), Peer(), protocol), lambda _: "10.0.0.2")
    assert {each.name: each.source_address for each in snapshot.clusters if "|" in each.name} == sources
    assert {each.cluster for each in snapshot.endpoints} == sources.keys()
    (inbound,) = (each for each in snapshot.listeners if each.name == "virtualInbound")
    assert {sources[chain.tcp.clusters[0][0]] for chain in inbound.chains if chain.tcp} == {"10.0.0.2"}


@pytest.mark.parametrize(
    ("destination", "called", "first"),
    [
        (LOOPBACK, "10.0.0.3", "10.0.0.3"),
        (LOOPBACK, "127.0.0.6", "10.0.0.2"),
        (LOOPBACK, "fd00::2", "10.0.0.2"),
        ("::1", "10.0.0.3", "fd00::2"),
    ],
)
def test_the_source_is_outside_of_the_loopback_range(monkeypatch, destination, called, first):
    networks = ["127.0.0.1/8", "10.0.0.2/24", "::1/128", "fe80::2/64", "fd00::2/64"]
    monkeypatch.setattr(linux, "attached_networks", lambda: networks)
    assert next(find_sources(destination, called)) == first


@needs_linux
@pytest.mark.slow
@pytest.mark.parametrize(
    ("addresses", "application", "source"),
    [
        (["10.0.0.2"], LOOPBACK, "10.0.0.2"),
        (["10.0.0.2", "10.0.0.3"], "10.0.0.3", "10.0.0.3"),
        (["10.0.0.3"], LOOPBACK, "10.0.0.3"),
        ([], LOOPBACK, "127.0.0.6"),
        (["10.0.0.2", "fd00::2"], "::1", "fd00::2"),
        (["10.0.0.2"], "::1", None),
    ],
)
async def test_the_address_that_a_real_application_sees(addresses, application, source):
    if ":" in application and not socket.has_dualstack_ipv6():
        pytest.skip("this machine has no IPv6")
    with alone_with(*addresses):
        async with open_socket_network() as network:
            listener = network.listen(Address(application, 0))
            try:
                connection = await network.connect(listener.address, source=RemoteSource.of("10.0.0.2"))
            except ConnectionLost as error:
                seen, problem = None, str(error)
            else:
                seen, problem = connection.local.host, ""
                connection.close()
            listener.close()
    assert (seen, "--upstream-source ::1" in problem) == (source, source is None)
