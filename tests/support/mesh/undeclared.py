"""Two sidecars before an application that records its bytes, at a port that may have no declared protocol."""

from __future__ import annotations

from contextlib import suppress

import trio

from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.errors import ConnectionLost
from meshd.net.address import Address
from meshd.net.memory import MemoryNetwork
from meshd.proxy.addresses import Binding, Bindings
from tests.support.builders.documents import documents
from tests.support.builders.pki import RATINGS, REVIEWS
from tests.support.builders.resources import resource
from tests.support.builders.tls import IdentityHolder, issue, proxy_tls
from tests.support.mesh.engine import RunningProxy

SERVER, SERVICE, ELSEWHERE = Address("10.0.0.2", 3128), Address("10.9.0.1", 3128), Address("10.0.0.3", 3128)
CALLER = ProxyAttributes(labels=(("app", "caller"),), address="10.0.0.1")
RECEIVER = ProxyAttributes(labels=(("app", "web"),), address=SERVER.host, app_ports=(3128,), app_host="127.0.0.1")
IDENTITIES = issue(REVIEWS), issue(RATINGS)


def service(protocol="", addresses=(SERVICE.host,)):
    port = {"number": 3128, "name": "own", **({"protocol": protocol} if protocol else {})}
    entry = {"hosts": ["web.test"], "addresses": addresses, "ports": [port], "resolution": "STATIC"}
    labels = {"app": "web", "security.istio.io/tlsMode": "istio"}
    workload = {"address": SERVER.host, "labels": labels, "serviceAccount": RATINGS.rpartition("/")[2]}
    selector = {"workloadSelector": {"labels": {"app": "web"}}, "location": "MESH_INTERNAL"}
    return resource("ServiceEntry", "web", entry | selector) + resource("WorkloadEntry", "web", workload)


class Sidecars:
    """The application records its bytes, and responds to each piece that ends a head."""

    async def start(self, nursery, text, **settings):
        self.network, self.received = MemoryNetwork(), b""
        bindings = Bindings(), Bindings(names=(("virtualInbound", Binding(SERVER)),))
        self.proxies = [
            await RunningProxy.start(
                nursery,
                network=self.network.machine(each.address),
                tls=proxy_tls(IdentityHolder(own)),
                bindings=bound,
                **settings,
            )
            for each, own, bound in zip((CALLER, RECEIVER), IDENTITIES, bindings, strict=True)
        ]
        await self.proxies[1].raw_upstream("127.0.0.1:3128", self.serve)
        self.load(text)
        return self

    def load(self, text):
        mesh = Mesh.of(documents(text))
        for proxy, attributes in zip(self.proxies, (CALLER, RECEIVER), strict=True):
            proxy.apply(compile_snapshot(mesh, attributes))

    async def serve(self, connection, _):
        while data := await connection.receive():
            self.received += data
            if b"\r\n\r\n" in data:
                await connection.send(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")

    async def connect(self, destination=SERVICE):
        """``SERVER`` is called without a sidecar."""
        if destination is SERVER:
            return await self.network.machine("10.0.0.9").connect(SERVER)
        return await self.proxies[0].connect_captured(self.proxies[0].address("virtualOutbound"), destination)

    async def send(self, data, connection=None):
        """The bytes that reach the application."""
        self.received, connection = b"", connection or await self.connect()
        with suppress(ConnectionLost):
            await connection.send(data)
        await trio.sleep(1)
        return self.received
