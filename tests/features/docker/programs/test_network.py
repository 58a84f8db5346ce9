"""The translation between the addresses of Docker and those of the mesh. tests/docker has the real engine."""

from __future__ import annotations

import re
from contextlib import suppress
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import attrs
import pytest
import trio

from meshd.certs.tls.contexts import TlsContexts
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.control.sources.sidecars import workloads
from meshd.errors import ConnectionLost, MeshdError
from meshd.features.docker.capture.messages import (
    GATEWAY_TUNNEL_PORT,
    INBOUND_PORT,
    OUTBOUND_PORT,
    TUNNEL_PORT,
    ContainerState,
    Peer,
    find_sole_replaced,
)
from meshd.features.docker.programs.connections import LAST_RESPONSE_TIMEOUT
from meshd.features.docker.programs.names import has_destination, registered_address
from meshd.features.docker.programs.network import (
    NEW_PORT_TIMEOUT,
    PEER_TIMEOUT,
    ContainerNetwork,
    PeerConnections,
    PeerIndex,
    tunnel_destination,
)
from meshd.net.address import Address
from meshd.net.network import open_socket_network
from meshd.net.timers import Timers
from meshd.net.tls.connection import wrap_server
from meshd.protocol.messages.docker import service_address
from meshd.protocol.messages.proxy import ContainerPort, Registration
from meshd.proxy.upstream.instances import DirectAddress
from meshd.proxy.upstream.reuse import TcpPool
from tests.support.builders.documents import documents
from tests.support.builders.packed import Sender
from tests.support.builders.resources import mesh_config
from tests.support.builders.tls import IdentityHolder, issue, openssl_hello, proxy_tls
from tests.support.mesh.engine import EPOCH, RunningProxy

DB = Peer(run="1", service="db", addresses=("127.0.0.1",), registered_host="172.18.0.2", ports=(5432,))


def test_an_endpoint_is_reached_in_a_common_network():
    published = attrs.evolve(DB, registered_host="10.0.0.1", tunnel_port=15100)
    index = PeerIndex.of([DB, published])
    assert index.route(index.find_endpoint(Address("172.18.0.2", 5432)), 5432) == Address("127.0.0.1", 5432)
    assert index.route(index.find_endpoint(Address("10.0.0.1", 15100)), 15100) == Address("127.0.0.1", TUNNEL_PORT)
    assert index.find_endpoint(Address("10.0.0.1", 15006)) is None
    with pytest.raises(ConnectionLost, match="no Docker network in common"):
        index.route(attrs.evolve(published, addresses=()), 15100)


def test_a_stopping_container_is_used_only_if_it_is_the_last_one():
    stopping = attrs.evolve(DB, run="2", is_stopping=True)
    assert PeerIndex.of([stopping, attrs.evolve(DB, ports=()), attrs.evolve(DB, addresses=())]).route(
        stopping, 5432
    ) == Address("127.0.0.1", 5432)
    with pytest.raises(ConnectionLost, match="stopping"):
        PeerIndex.of([stopping, DB]).route(stopping, 5432)


async def test_connections_end_with_their_container_also_if_the_next_one_has_its_address(nursery):
    async with open_socket_network() as sockets:
        server = sockets.listen(Address("127.0.0.1", 0))
        network = ContainerNetwork(sockets, nursery, lambda: None)
        network.adopt(ContainerState(peers=(DB,)))
        connection = await network.connect(Address("172.18.0.2", server.address.port))
        network.adopt(ContainerState(peers=(attrs.evolve(DB, is_stopping=True),)))
        assert connection.receive_nowait() is None
        network.adopt(ContainerState(peers=(attrs.evolve(DB, run="2"),)))
        with trio.fail_after(60), pytest.raises(ConnectionLost, match="its container has ended"):
            await connection.receive()
        with pytest.raises(ConnectionLost, match="its container has ended"):
            await network.connect(DirectAddress("127.0.0.2", server.address.port))
        server.close()


NEW = Peer(run="2", service="new", addresses=("172.18.0.9",), ports=(80,), service_ports=(80,), finds_ports=True)
KNOWN = ContainerState(subnets=("172.18.0.0/16",), outsiders=("172.18.0.1",))


@attrs.define(eq=False)
class Call:
    """A redirected connection of the application, and the listener that accepts it."""

    destination: Address
    address: Address = Address("127.0.0.1", OUTBOUND_PORT)
    is_closed: bool = False
    is_accepted: bool = False

    def listen(self, _address, backlog):
        return self

    async def accept(self):
        if self.is_accepted:
            await trio.sleep_forever()
        self.is_accepted = True
        return self

    def original_destination(self):
        return self.destination

    def close(self, _error=None):
        self.is_closed = True

    abort = close


WEB = "web.default.svc.cluster.local"
VIRTUAL, FIRST, SECOND = service_address(WEB), "172.18.0.11", "172.18.0.12"
WEB_IDENTITY = issue("spiffe://cluster.local/ns/default/sa/web")
ROUTES = """
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: web}
spec: {host: web, subsets: [{name: first, labels: {version: v11}}]}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: web}
spec: {hosts: [web], KIND: [{route: [{destination: {host: web, subset: first}}]}]}
"""
SPLIT = ROUTES.replace("subset: first}}", "subset: first}, weight: 50}, {destination: {host: web}, weight: 50}")
OTHER_SERVICE = """
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: api}
spec: {hosts: [api.test], ports: [{number: 80, name: http, protocol: HTTP}], resolution: STATIC, endpoints: [{address: 10.0.0.9}]}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: api}
spec: {hosts: [api.test], http: [{route: [{destination: {host: api.test}}]}]}
"""


def web_peer(host, **changes):
    peer = attrs.evolve(NEW, run=host, service=WEB, addresses=(host,), registered_host=host)
    return attrs.evolve(peer, account="ns/default/sa/web", names=(f"web-{host[-1]}",), **changes)


@attrs.define
class Caller:
    """The sidecar of a container that calls two instances of web. They accept only mutual TLS."""

    harness: RunningProxy
    network: ContainerNetwork

    def register(self, hosts=(FIRST, SECOND), unhealthy=(), text="", protocol="", build=compile_snapshot):
        def workload(host):
            labels, ports = (("version", f"v{host[-2:]}"),), (ContainerPort(80, protocol),)
            healthy = host not in unhealthy
            registration = Registration(service="web", labels=labels, address=host, ports=ports, healthy=healthy)
            return workloads.Workload("default", "web", host, registration)

        mesh = Mesh.of((*workloads.documents(map(workload, hosts)), *documents(text)))
        self.harness.apply(build(mesh, ProxyAttributes()))

    def see(self, *peers):
        self.network.adopt(attrs.evolve(KNOWN, peers=peers))

    async def serve(self, host, port, identity=WEB_IDENTITY):
        contexts = TlsContexts(IdentityHolder(identity), wall_clock=lambda: EPOCH)
        listener = self.harness.network.listen(Address(host, port))

        async def respond():
            while True:
                with suppress(MeshdError):
                    context = contexts.mesh_server(alpn=("http/1.1",))
                    connection = await wrap_server(await listener.accept(), context, verify=None)
                    await connection.receive()
                    await connection.send(b"HTTP/1.1 200 OK\r\nconnection: close\r\nx: <%b>\r\n\r\n" % host.encode())
                    await connection.aclose()

        self.harness.nursery.start_soon(respond)

    async def destination(self, host, port=80):
        call = self.network.network = Call(Address(host, port))
        return (await self.network.listen(call.address).accept()).destination

    async def reached(self, host, port=80, authority=None, calls=4):
        """The instances that answer some calls. Without an authority, the calls are not HTTP."""
        destination, found = await self.destination(host, port), set()
        for _ in range(calls):
            connection = await self.harness.network.connect(self.harness.address("virtualOutbound"))
            connection.wire.captured_from = destination
            with suppress(ConnectionLost):
                await connection.send(f"GET / HTTP/1.1\r\nhost: {authority}\r\n\r\n".encode() if authority else b"\0")
                found.update(re.findall("<(.*)>", (await connection.receive()).decode()))
            connection.close()
        return found

    def resolve(self, name):
        return self.network.with_local_names(self.harness.engine.config.names()).find(name)


@pytest.fixture
async def caller(nursery, monkeypatch):
    monkeypatch.setattr("meshd.features.docker.programs.network.POLL_INTERVAL", 0.25)
    harness = await RunningProxy.start(nursery, tls=proxy_tls(IdentityHolder(WEB_IDENTITY)))
    found = Caller(harness, ContainerNetwork(None, nursery, lambda: harness.engine.config))
    found.register()
    found.see(web_peer(FIRST), web_peer(SECOND))
    for host in (FIRST, SECOND):
        await found.serve(host, 80)
    return found


@pytest.mark.parametrize("authority", [None, "web-2:80", SECOND, "shop.example.com"])
@pytest.mark.parametrize(
    "mesh", [{}, {"unhealthy": (SECOND,)}, {"hosts": (FIRST,)}, {"hosts": ()}, {"protocol": "http"}]
)
async def test_a_call_to_one_instance_reaches_it_with_mutual_tls(caller, autojump_clock, authority, mesh):
    caller.register(**mesh)
    assert await caller.reached(SECOND, authority=authority) == {SECOND}


@pytest.mark.parametrize("port", [81, 40000])
async def test_other_ports_of_an_instance_need_its_identity(caller, autojump_clock, port):
    await caller.serve(FIRST, port)
    await caller.serve(SECOND, port, issue("spiffe://cluster.local/ns/default/sa/other"))
    assert await caller.reached(FIRST, port, calls=1) == {FIRST}
    assert await caller.reached(SECOND, port, calls=1) == set()


async def test_a_call_to_an_instance_does_not_get_past_registry_only(caller, autojump_clock):
    await caller.serve(FIRST, 40000)
    caller.register(text=mesh_config("outboundTrafficPolicy: {mode: REGISTRY_ONLY}"))
    assert await caller.reached(FIRST, 40000) == await caller.reached(FIRST, 40000, FIRST, 1) == set()


async def test_health_decides_only_about_requests_for_the_service(caller, autojump_clock):
    caller.register(unhealthy=(SECOND,))
    assert await caller.reached(SECOND, calls=1) == {SECOND}
    assert await caller.reached(SECOND, authority="web") == await caller.reached(VIRTUAL) == {FIRST}
    caller.register(hosts=(SECOND,), unhealthy=(SECOND,))
    assert await caller.reached(VIRTUAL, authority="web", calls=1) == {SECOND}


@pytest.mark.parametrize(("authority", "host"), [("web", FIRST), ("shop.example.com", FIRST), ("web-2", SECOND)])
async def test_a_virtual_service_routes_the_requests_that_name_no_instance(caller, autojump_clock, authority, host):
    caller.register(text=ROUTES.replace("KIND", "http"))
    assert await caller.reached(SECOND, authority=authority) == {host}


@pytest.mark.parametrize(
    ("mesh", "addresses"),
    [
        ({}, (FIRST, SECOND)),
        ({"unhealthy": (FIRST,)}, (SECOND,)),
        ({"unhealthy": (FIRST, SECOND)}, (FIRST, SECOND)),
        ({"hosts": (FIRST, "172.18.0.13")}, (FIRST,)),
        ({"text": ROUTES.replace("KIND", "http")}, (FIRST, SECOND)),
        ({"text": ROUTES.replace("KIND", "tcp")}, (VIRTUAL,)),
        ({"text": SPLIT.replace("KIND", "tcp")}, (VIRTUAL,)),
        ({"text": OTHER_SERVICE}, (FIRST, SECOND)),
        ({"hosts": ("172.18.0.13",)}, (FIRST, SECOND)),
        ({"hosts": (FIRST, "10.0.0.13")}, (VIRTUAL,)),
    ],
)
async def test_the_short_name_has_real_addresses_unless_the_sidecar_must_choose(
    caller, autojump_clock, mesh, addresses
):
    assert caller.resolve("web") == (FIRST, SECOND)
    caller.register(**mesh)
    assert (caller.resolve("web"), caller.resolve("web.default")) == (addresses, (VIRTUAL,))


@pytest.mark.parametrize(
    ("before", "later", "host", "seconds"),
    [
        ((), {"peers": (web_peer(FIRST),)}, VIRTUAL, 5),
        ((web_peer(FIRST, has_sidecar=False),), {"peers": (web_peer(FIRST),)}, VIRTUAL, 5),
        ((), {"outsiders": (FIRST,)}, FIRST, 5),
        ((), {}, FIRST, PEER_TIMEOUT),
    ],
)
async def test_a_call_to_a_new_container_waits_for_a_slow_agent(caller, autojump_clock, before, later, host, seconds):
    caller.see(*before)
    caller.harness.timers.after(4.9, lambda: caller.network.adopt(attrs.evolve(KNOWN, **later)))
    assert ((await caller.destination(FIRST)).host, round(trio.current_time())) == (host, seconds)


@pytest.mark.parametrize(
    ("mesh", "addresses"),
    [
        ({}, None),
        ({"text": OTHER_SERVICE}, None),
        ({"text": ROUTES.partition("---")[0]}, None),
        ({"hosts": ("10.0.0.13",)}, (VIRTUAL,)),
        ({"text": ROUTES.replace("KIND", "http")}, (VIRTUAL,)),
        ({"text": ROUTES.replace("KIND", "tcp")}, (VIRTUAL,)),
    ],
)
async def test_docker_answers_for_a_service_without_instances_and_routes(caller, autojump_clock, mesh, addresses):
    caller.register(**mesh)
    caller.see()
    assert (caller.resolve("web"), caller.resolve("web.default")) == (addresses, (VIRTUAL,))


@pytest.mark.parametrize(("is_stopping", "addresses"), [(False, (FIRST, SECOND)), (True, (FIRST,))])
async def test_the_short_name_keeps_a_container_after_a_crash(caller, autojump_clock, is_stopping, addresses):
    caller.register(unhealthy=(SECOND,))
    caller.see(web_peer(FIRST), web_peer(SECOND, has_closed_ports=True, is_stopping=is_stopping))
    assert caller.resolve("web") == addresses


async def test_docker_answers_for_a_name_that_means_another_container(caller, autojump_clock):
    caller.network.adopt(attrs.evolve(KNOWN, peers=(web_peer(FIRST),), docker_names=("web",)))
    assert (caller.resolve("web"), bool(caller.resolve("web.default"))) == (None, True)


@pytest.mark.parametrize(("hosts", "addresses"), [((FIRST,), None), ((FIRST, "10.0.0.13"), (VIRTUAL,))])
async def test_an_unreachable_service_hides_no_real_host(caller, autojump_clock, hosts, addresses):
    caller.register(hosts, protocol="http")
    caller.network.adopt(attrs.evolve(KNOWN, peers=(web_peer(FIRST),), unrelated_names=("web.default",)))
    assert (caller.resolve("web.default"), caller.resolve(WEB)) == (addresses, (VIRTUAL,))
    listener = caller.harness.network.listen(Address("192.0.2.1", 80))

    async def respond():
        connection = await listener.accept()
        await connection.receive()
        await connection.send(b"HTTP/1.1 204 No Content\r\nx: <real>\r\n\r\n")

    caller.harness.nursery.start_soon(respond)
    assert await caller.reached("192.0.2.1", authority="web.default", calls=1) == {"real"}


async def test_only_the_first_call_waits_for_a_port_that_the_service_does_not_get(caller, autojump_clock):
    for _ in range(2):
        await caller.destination(FIRST, 81)
        assert trio.current_time() == NEW_PORT_TIMEOUT


async def test_outsiders_and_excluded_ports_are_passed_through_at_once(caller, autojump_clock):
    caller.see(web_peer(FIRST, excluded_ports=(81,)))
    for wanted in (("172.18.0.1", 80), ("10.0.0.1", 80), ("fd00::1", 80), (FIRST, 81), (FIRST, 15090)):
        assert (await caller.destination(*wanted), trio.current_time()) == (Address(*wanted), 0)
    assert list(caller.network._passed_through) == ["172.18.0.1"]
    assert await caller.network._prepare_outbound(Call(None)), "a connection that was not redirected"


async def test_a_call_ends_if_a_labelled_container_gets_the_address_of_its_destination(nursery, autojump_clock):
    call, connecting = Call(Address("172.18.0.9", 80)), trio.Event()

    class HeldNetwork:
        listen = call.listen

        async def connect(self, _address):
            connecting.set()
            await trio.sleep_forever()

    async def adopt():
        await connecting.wait()
        network.adopt(attrs.evolve(KNOWN, peers=(NEW,)))

    network = ContainerNetwork(HeldNetwork(), nursery, lambda: None)
    network.adopt(attrs.evolve(KNOWN, outsiders=NEW.addresses))
    await network.listen(call.address).accept()
    nursery.start_soon(adopt)
    with pytest.raises(ConnectionLost):
        await network.connect(call.destination)
    assert call.is_closed


@pytest.mark.parametrize(
    ("server_name", "protocols", "port"),
    [
        ("outbound_.9090_._.shop.store.svc.cluster.local", ("istio",), 9090),
        ("outbound_.80_.v1_.shop.store.svc.cluster.local", ("istio-h2", "h2"), 8080),
        ("outbound_.9090_._.shop.store.svc.cluster.local", ("h2",), 0),
        ("shop.example.com", ("istio",), 0),
        ("", ("http/1.1",), 0),
    ],
)
def test_the_port_of_the_machine_is_only_for_proxies(server_name, protocols, port):
    state = ContainerState(ports=(ContainerPort(8080), ContainerPort(9090)))
    assert tunnel_destination(server_name, protocols, state) == port
    assert not tunnel_destination(server_name, protocols, ContainerState())


@pytest.mark.parametrize(("host", "status", "closes"), [(FIRST, b"200", False), ("172.18.0.13", b"503", True)])
async def test_an_http_connection_ends_with_the_server_of_its_instance(caller, autojump_clock, host, status, closes):
    caller.see(web_peer(host))
    destination = await caller.destination(host)
    connection = await caller.harness.network.connect(caller.harness.address("virtualOutbound"))
    connection.wire.captured_from = destination
    await connection.send(f"GET / HTTP/1.1\r\nhost: {host}\r\n\r\n".encode())
    response = await connection.receive()
    assert (response.split()[1], b"connection: close" in response) == (status, closes)


async def test_a_new_container_at_an_address_has_its_own_identity_and_name(caller, autojump_clock):
    assert ((await caller.destination(FIRST)).instance.identity, caller.resolve("web")) == (
        WEB_IDENTITY.spiffe_id,
        (FIRST, SECOND),
    )
    caller.see(attrs.evolve(web_peer(FIRST), account="ns/a/sa/b", addresses=(FIRST, "10.0.0.1", "fd00::1")))
    assert SECOND not in caller.resolve("web")
    for called, host in ((FIRST, FIRST), ("10.0.0.1", "10.0.0.1"), ("fd00::1", FIRST)):
        instance = (await caller.destination(called)).instance
        assert (instance.identity, instance.address.host) == ("spiffe://cluster.local/ns/a/sa/b", host)


async def test_the_port_of_the_machine_closes_all_other_connections(nursery, autojump_clock, monkeypatch):
    monkeypatch.setattr("meshd.features.docker.programs.network.MAX_WAITING_CONNECTIONS", 1)
    sent = (b"GET / HTTP/1.1\r\n", openssl_hello("outbound_.80_._.web", ("istio",)))
    clients = [Mock(receive=trio.sleep_forever), *(Mock(receive=AsyncMock(return_value=each)) for each in sent)]
    listeners = [Mock(accept=AsyncMock(side_effect=[*each, trio.ClosedResourceError])) for each in ((), clients)]
    network = ContainerNetwork(Mock(listen=Mock(side_effect=listeners)), nursery, lambda: None, (Address("", 1),))
    network.adopt(ContainerState(address=FIRST, ports=(ContainerPort(80),), subnets=("172.18.0.1/16",)))
    with trio.fail_after(60):
        assert (await network.listen(Address("", INBOUND_PORT)).accept()).destination == Address(FIRST, 80)
    await trio.sleep(1)
    assert [each.close.called for each in clients] == [True, True, False]


async def test_a_call_gets_the_address_that_the_operator_has_given_to_the_service(caller, autojump_clock):
    spec = "{clusterIP: 10.96.0.1, selector: {app: web}, ports: [{port: 80}]}"
    caller.register(text=f"{{apiVersion: v1, kind: Service, metadata: {{name: web}}, spec: {spec}}}")
    assert [(await caller.destination(*each)).host for each in ((VIRTUAL, 80), (FIRST, 81))] == ["10.96.0.1", FIRST]


async def test_a_connection_to_the_application_keeps_its_source(caller, autojump_clock):
    async def connect(address, source=""):
        return address, source

    caller.see(web_peer(FIRST, is_replaced=True))
    await caller.destination("172.18.0.1")
    caller.network.network = SimpleNamespace(connect=connect)
    for address in (Address(FIRST, 80), Address("172.18.0.1", 80)):
        assert await caller.network.connect(address, source=SECOND) == (address, SECOND)


async def test_the_name_and_address_of_a_replaced_container_lead_to_its_service_for_a_while(caller, autojump_clock):
    for peers, reason in (((web_peer(FIRST, is_replaced=True),), "being replaced"), ((), "has ended")):
        caller.see(*peers)
        assert (caller.resolve("web"), await caller.destination(FIRST)) == ((VIRTUAL,), Address(VIRTUAL, 80))
        with pytest.raises(ConnectionLost, match=reason):
            await caller.network.connect(Address(FIRST, 80))
    await trio.sleep(16)
    assert caller.resolve("web") is None


async def test_a_replacement_redirects_no_call_to_another_instance(caller, autojump_clock):
    caller.see(web_peer(FIRST, is_replaced=True), web_peer(SECOND))
    assert await caller.reached(FIRST) == {FIRST}
    caller.see(web_peer(SECOND, is_replaced=True))
    caller.see(attrs.evolve(web_peer(SECOND), run="next"))
    assert (caller.resolve("web"), await caller.reached(SECOND)) == ((SECOND,), {SECOND})


@pytest.mark.parametrize("is_replaced", [False, True])
async def test_an_address_no_longer_means_a_replaced_service_after_another_has_got_it(
    caller, autojump_clock, is_replaced
):
    other = "api.shop.svc.cluster.local"
    caller.see(web_peer(FIRST, is_replaced=True))
    caller.see(attrs.evolve(web_peer(FIRST, is_replaced=is_replaced), run="next", service=other))
    caller.see()
    assert (await caller.destination(FIRST)).host == (service_address(other) if is_replaced else FIRST)


@pytest.mark.parametrize(
    ("first", "second", "addresses"),
    [
        ({}, {"addresses": ()}, (FIRST,)),
        ({}, {"finds_ports": False, "service_ports": ()}, (FIRST,)),
        ({"finds_ports": False}, {"service_ports": (), "ports": (80, 81)}, (FIRST, SECOND)),
        ({"is_stopping": True}, {"is_stopping": True}, (FIRST, SECOND)),
        ({"is_stopping": True}, {}, (SECOND, FIRST)),
        ({"is_replaced": True}, {"is_replaced": True}, (FIRST, SECOND)),
    ],
)
async def test_the_short_name_has_the_serving_containers_and_the_caller(
    caller, autojump_clock, first, second, addresses
):
    peers = attrs.evolve(web_peer(FIRST), **first), attrs.evolve(web_peer(SECOND), **second)
    caller.network.adopt(attrs.evolve(KNOWN, address=FIRST, peers=peers))
    assert caller.resolve("web") == addresses


@pytest.mark.parametrize(
    "policy", ["loadBalancer: {consistentHash: {useSourceIp: true}}", "outlierDetection: {consecutive5xxErrors: 1}"]
)
async def test_a_policy_that_chooses_among_instances_needs_the_virtual_address(caller, autojump_clock, policy):
    rule = "apiVersion: networking.istio.io/v1, kind: DestinationRule, metadata: {name: web}"
    caller.register(text=f"{{{rule}, spec: {{host: web, trafficPolicy: {{{policy}}}}}}}")
    assert caller.resolve("web") == (VIRTUAL,)
    caller.see(web_peer(FIRST))
    assert caller.resolve("web") == (FIRST,)


async def test_a_service_with_releases_has_a_stable_address_for_other_services(caller, autojump_clock):
    peer = web_peer(FIRST, has_rollout=True)
    caller.see(peer)
    assert caller.resolve("web") == (VIRTUAL,)
    caller.network.adopt(attrs.evolve(KNOWN, peers=(peer,), address=FIRST))
    assert caller.resolve("web") == (FIRST,)


async def test_a_service_of_the_operator_keeps_its_name_without_containers(caller, autojump_clock):
    spec = "{clusterIP: 10.96.0.1, selector: {app: web}, ports: [{port: 80}]}"
    caller.register(text=f"{{apiVersion: v1, kind: Service, metadata: {{name: web}}, spec: {spec}}}")
    caller.see()
    assert caller.resolve("web") == ("10.96.0.1",)


async def test_a_virtual_address_or_a_port_of_a_proxy_is_no_real_host(caller, autojump_clock):
    caller.network.adopt(attrs.evolve(KNOWN, unrelated_names=("web.default",)))
    for wanted in ((VIRTUAL, 80), ("192.0.2.1", INBOUND_PORT)):
        assert type(await caller.destination(*wanted)) is Address


@pytest.mark.parametrize(("text", "addresses"), [("", None), (ROUTES.replace("KIND", "http"), (VIRTUAL,))])
async def test_a_route_in_a_pack_also_keeps_a_name(caller, autojump_clock, text, addresses):
    caller.register(text=text, build=Sender().send_mesh)
    caller.see()
    assert (caller.resolve("web"), caller.resolve("unknown")) == (addresses, None)


async def test_a_call_to_an_instance_adds_no_instance_to_its_name(caller, autojump_clock):
    caller.see(attrs.evolve(web_peer(FIRST), addresses=("10.0.0.1",)))
    await caller.serve("10.0.0.1", 80)
    assert (await caller.reached("10.0.0.1", calls=1), caller.resolve("web")) == ({"10.0.0.1"}, ("10.0.0.1",))
    caller.see()
    assert caller.resolve("web") is None


async def test_a_name_stays_in_the_mesh_if_its_cluster_is_missing(caller, autojump_clock):
    config = caller.harness.engine.config
    assert has_destination(config, "web", service_address("other"), lambda _: True)
    config.upstreams.clear()
    config.load_upstream = lambda _: None
    assert has_destination(config, "web", VIRTUAL, lambda _: True)


async def test_docker_answers_for_a_tcp_service_without_instances(caller, autojump_clock):
    caller.register(protocol="tcp")
    caller.see()
    assert caller.resolve("web") is None


async def test_a_tcp_route_for_all_addresses_does_not_belong_to_an_http_service(caller, autojump_clock):
    entry = OTHER_SERVICE.partition("---")[0].replace("http, protocol: HTTP", "tcp, protocol: TCP")
    caller.register(protocol="http", text=entry)
    assert caller.resolve("web") == (FIRST, SECOND)


@pytest.mark.parametrize(
    ("host", "cluster", "expected"),
    [
        (VIRTUAL, "outbound|80||api.test", (VIRTUAL,)),
        ("", "outbound|80||api.test", (FIRST, SECOND)),
        (VIRTUAL, "PassthroughCluster", (FIRST, SECOND)),
    ],
)
async def test_only_a_route_from_its_address_to_a_service_counts(caller, autojump_clock, host, cluster, expected):
    def build(*arguments):
        snapshot = compile_snapshot(*arguments)
        own = next(each for each in snapshot.listeners if each.host == VIRTUAL)
        own = own.map_chains(lambda each: attrs.evolve(each, tcp=attrs.evolve(each.tcp, clusters=((cluster, 1),))))
        others = (each for each in snapshot.listeners if each.port != 80)
        return attrs.evolve(snapshot, listeners=(*others, attrs.evolve(own, host=host, service="")))

    caller.register(protocol="tcp", text=OTHER_SERVICE, build=build)
    assert caller.resolve("web") == expected


def test_a_container_with_a_tunnel_is_registered_at_that_port():
    assert registered_address(attrs.evolve(DB, tunnel_port=15100), 5432) == Address(DB.registered_host, 15100)


async def test_other_ports_of_a_replaced_container_end_with_it(caller, autojump_clock):
    caller.see(web_peer(FIRST, is_replaced=True))
    call = Call(Address(FIRST, 40000))
    assert (await caller.network._prepare_outbound(call), call.destination.host) == (True, FIRST)
    caller.see()
    assert not await caller.network._prepare_outbound(Call(Address(FIRST, 40000)))


async def test_a_call_reaches_the_container_that_has_taken_the_address_of_a_running_one(caller, autojump_clock):
    replaced = web_peer(FIRST, is_replaced=True)
    caller.see(replaced)
    caller.see(attrs.evolve(replaced, addresses=(SECOND,)), attrs.evolve(DB, addresses=(FIRST,)))
    assert (await caller.destination(FIRST)).instance.service == "db"


@pytest.mark.parametrize("is_replaced", [False, True])
async def test_only_a_replaced_container_has_time_for_its_last_responses(nursery, autojump_clock, is_replaced):
    network = ContainerNetwork(Mock(connect=AsyncMock(side_effect=Call)), nursery, lambda: None)
    network.adopt(ContainerState(peers=(web_peer(FIRST, is_replaced=is_replaced),)))
    call = await network.connect(DirectAddress(FIRST, 80))
    network.adopt(ContainerState())
    await trio.sleep(LAST_RESPONSE_TIMEOUT / 2)
    assert call.is_closed != is_replaced
    await trio.sleep(LAST_RESPONSE_TIMEOUT)
    assert call.is_closed


async def test_a_name_needs_no_listener(caller, autojump_clock):
    caller.register(build=lambda *args: attrs.evolve(compile_snapshot(*args), listeners=()))
    assert caller.resolve("web") == (FIRST, SECOND)


@pytest.mark.parametrize(("address", "services"), [("10.96.0.1", {WEB}), ("None", set())])
async def test_a_replacement_renews_only_the_balanced_connections_to_its_service(
    caller, autojump_clock, address, services
):
    spec = f"{{clusterIP: {address}, selector: {{app: web}}, ports: [{{port: 80}}]}}"
    caller.register(
        text=f"{OTHER_SERVICE}---\n{{apiVersion: v1, kind: Service, metadata: {{name: web}}, spec: {spec}}}"
    )
    before = [(each, list(each.hosts.values())) for each in caller.harness.engine.config.upstreams.values()]
    caller.see(web_peer(FIRST, is_replaced=True))
    assert {each.cluster.service for each, hosts in before if any(host.retired for host in hosts)} == services


async def test_a_short_name_is_no_real_host(caller, autojump_clock):
    caller.network.adopt(attrs.evolve(KNOWN, docker_names=("web",)))
    assert type(await caller.destination("192.0.2.1")) is Address


@pytest.mark.parametrize(
    ("changes", "addresses"),
    [
        ({"addresses": ()}, (FIRST,)),
        ({"finds_ports": False, "service_ports": ()}, (FIRST,)),
        ({"finds_ports": True, "service_ports": ()}, (FIRST, SECOND)),
        ({"finds_ports": False, "service_ports": (80,)}, (FIRST, SECOND)),
        ({"ports": (80, 81)}, (FIRST, SECOND)),
        ({"has_rollout": True}, (VIRTUAL,)),
    ],
)
async def test_which_containers_have_the_short_name(caller, autojump_clock, changes, addresses):
    caller.see(web_peer(FIRST), attrs.evolve(web_peer(SECOND), **changes))
    assert caller.resolve("web") == addresses


async def test_an_outsider_with_the_address_of_a_replaced_container_is_not_awaited(caller, autojump_clock):
    state = attrs.evolve(KNOWN, peers=(web_peer(FIRST, is_replaced=True),))
    for changes in ({}, {"outsiders": (FIRST,)}, {"address": FIRST}):
        caller.network.adopt(attrs.evolve(state, **changes))
        assert (caller.network._find_replaced(FIRST) is None) == bool(changes)
    assert find_sole_replaced([web_peer(FIRST)]) == []


async def test_no_kept_connection_is_reused_after_the_containers_have_changed(caller, autojump_clock):
    caller.register(text=mesh_config("tcpConnectionReuse: true"))
    pool = TcpPool(AsyncMock(), proxy_tls(IdentityHolder(WEB_IDENTITY)), Timers())
    next(iter(caller.harness.engine.upstreams.values())).connector.tcp_pool = pool
    caller.see(web_peer(FIRST))
    assert pool._generation == 1


def test_a_container_without_a_tunnel_is_registered_with_its_own_port():
    assert registered_address(web_peer(FIRST), 80) == Address(FIRST, 80)


async def test_a_finished_attempt_to_connect_is_forgotten():
    connections = PeerConnections()
    await connections.connect(AsyncMock(), Address("10.0.0.1", 80))
    assert not connections._connecting


async def test_a_port_of_the_machine_opens_and_closes_while_the_sidecar_runs(nursery):
    listeners = {}

    def listen(address, **_):
        return listeners.setdefault(address, Mock(address=address, accept=trio.sleep_forever))

    own, machine = Address("", TUNNEL_PORT), Address("10.0.0.1", 15100)
    network = ContainerNetwork(Mock(listen=listen), nursery, lambda: None, (own,))
    network.listen(Address("", INBOUND_PORT))
    network.add_tunnel(machine)
    for state in (ContainerState(registered_host="10.0.0.1", tunnel_port=15100), ContainerState()):
        network.adopt(state)
        assert not listeners[machine].close.called
    network.adopt(ContainerState(registered_host="172.18.0.2", tunnel_port=0))
    assert [address for address, each in listeners.items() if each.close.called] == [machine]


def test_a_container_is_found_at_the_address_that_it_had_registered_before():
    moved = attrs.evolve(DB, own_address="172.18.0.2", registered_host="10.0.0.1", tunnel_port=15100)
    assert PeerIndex.of([moved]).find_endpoint(Address("172.18.0.2", 5432)) == moved


async def test_the_gateway_for_tunnels_is_reached_in_a_common_network(nursery):
    network = ContainerNetwork(Mock(connect=AsyncMock(side_effect=lambda address, **_: address)), nursery, lambda: None)
    network.adopt(ContainerState(gateway_hosts=(("203.0.113.1", "172.18.0.9"),)))
    assert (await network.connect(Address("203.0.113.1", GATEWAY_TUNNEL_PORT))).host == "172.18.0.9"
    assert (await network.connect(Address("203.0.113.1", 443))).host == "203.0.113.1"
