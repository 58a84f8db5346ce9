"""Two sidecars between a client and a TCP server, which the test plays."""

from __future__ import annotations

from contextlib import closing
from functools import cache

import attrs
import pytest
import trio

from meshd.certs.tls.contexts import TlsContexts
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.errors import ConnectionLost
from meshd.net.address import Address, is_loopback
from meshd.proxy.addresses import Binding, Bindings
from meshd.proxy.limits import ProxyLimits
from meshd.proxy.tls.handshakes import TlsKeys
from meshd.proxy.tls.provider import MeshTls
from tests.support.builders.documents import documents
from tests.support.builders.resources import joined, mesh_config, resource
from tests.support.builders.tls import IdentityHolder, issue
from tests.support.fakes.connections import LOOPBACK, receive_all, until
from tests.support.mesh.engine import EPOCH, RunningProxy

HOSTS = {"web": "10.0.0.1", "db": "10.0.0.2"}
IDENTITIES = {name: issue(f"spiffe://cluster.local/ns/default/sa/{name}") for name in HOSTS}
PEERS = [("web", "db"), ("db", "web")]
PORT, INBOUND_PORT, BOUND_PORT = 5432, 15006, 15432
ON = mesh_config("{accessLogFile: /dev/stdout, accessLogEncoding: JSON}")
OFF = mesh_config("{tcpConnectionReuse: false}")
DENY = resource("AuthorizationPolicy", "deny", {"action": "DENY", "rules": [{}]})
INSTANCE = resource(
    "WorkloadEntry",
    "db",
    {"address": HOSTS["db"], "labels": {"app": "db", "security.istio.io/tlsMode": "istio"}, "serviceAccount": "db"},
    annotations={"meshd.dev/inbound-port": str(INBOUND_PORT)},
)


def rule(**policy):
    return resource("DestinationRule", "db", {"host": "db", "trafficPolicy": policy})


@cache
def snapshot(name, *texts, port_name="tcp"):
    spec = {"clusterIP": "10.96.0.1", "selector": {"app": "db"}, "ports": [{"name": port_name, "port": PORT}]}
    mesh = Mesh.of(documents(joined(resource("Service", "db", spec), INSTANCE, *texts)))
    ports = (PORT,) if name == "db" else ()
    attributes = ProxyAttributes(service_account=name, labels=[("app", name)], address=HOSTS[name], app_ports=ports)
    return compile_snapshot(mesh, attributes)


@attrs.frozen
class LoopbackMachine:
    """Replaces the addresses of the configuration with free ports of real sockets."""

    sockets: object
    addresses: dict
    host: str

    def listen(self, address):
        listener = self.sockets.listen(LOOPBACK)
        self.addresses[self.host, address.port] = listener.address
        return listener

    async def connect(self, address, source=""):
        host = self.host if is_loopback(address.host) else address.host
        return await self.sockets.connect(self.addresses[host, address.port])


class Sidecars:
    """``web`` calls ``db``. The test plays both applications."""

    def __init__(self, nursery, machine, stack):
        self.nursery, self.machine, self.stack = nursery, machine, stack
        self.identities = {name: IdentityHolder(each) for name, each in IDENTITIES.items()}
        self.clocks = dict.fromkeys(HOSTS, EPOCH)
        self.proxies = {}
        self.app = stack.enter_context(closing(machine(HOSTS["db"]).listen(Address("", PORT))))

    async def start(self, name, **limits):
        ports = {"virtualInbound": INBOUND_PORT, "virtualOutbound": 15001, f"10.96.0.1_{PORT}": BOUND_PORT}
        network = self.machine(HOSTS[name])
        contexts = TlsContexts(self.identities[name], wall_clock=lambda: self.clocks[name])
        self.proxies[name] = await RunningProxy.start(
            self.nursery,
            snapshot(name, ON),
            network=network,
            tls=MeshTls(lambda: TlsKeys(contexts, self.identities[name], {}, read_file=str)),
            bindings=Bindings(names=tuple((each, Binding(Address("", port))) for each, port in ports.items())),
            limits=ProxyLimits(**limits),
            local_ports=getattr(network, "local_ports", None),
        )

    def apply(self, name, *texts, **more):
        self.proxies[name].apply(snapshot(name, *texts, **more))

    def change_identity(self, name, **changes):
        self.identities[name].current = attrs.evolve(self.identities[name].current, **changes)

    async def connect(self):
        connection = await self.machine(HOSTS["web"]).connect(Address(HOSTS["web"], BOUND_PORT))
        return self.stack.enter_context(closing(connection))

    async def open(self, data=b""):
        client = await self.connect()
        await client.send(data)
        with trio.fail_after(30):
            return client, self.stack.enter_context(closing(await self.app.accept()))

    async def finish(self, *ends):
        """End both directions, and return the data that each side still gets."""
        for each in ends:
            await each.send_eof()
        received = [await receive_all(each) for each in ends]
        await until(lambda: not self.proxies["web"].engine.open_connections())
        return received

    async def call(self):
        client, server = await self.open(b"\0query")
        await server.send(b"rows")
        assert await self.finish(client, server) == [b"rows", b"\0query"]

    async def expect_refusal(self):
        client = await self.connect()
        await client.send(b"query")
        await expect_reset(client)
        # The server finishes its handshake before the client refuses it.
        for server in self.app.take_queue():
            await expect_reset(server)

    @property
    def reused(self):
        return self.proxies["db"].sample('meshd_downstream_connections_reused_total{listener="virtualInbound"}')

    async def count_connections(self):
        await trio.sleep(0.01)
        return self.proxies["db"].engine.open_connections()


async def expect_reset(connection):
    with trio.fail_after(60), pytest.raises(ConnectionLost):
        await connection.receive()


async def start_sidecars(nursery, machine, stack):
    sidecars = Sidecars(nursery, machine, stack)
    for name in HOSTS:
        await sidecars.start(name)
    return sidecars
