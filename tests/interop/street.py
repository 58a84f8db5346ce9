"""Proxies on this machine's loopback, between clients and servers that other people wrote.

The engines run in the test's own task tree; clients that block run in threads
(``trio.to_thread``), servers in threads or processes of their own.
"""

from __future__ import annotations

import time
from pathlib import Path

import attrs
import trio

from meshd.certs.spiffe.svid import Identity
from meshd.certs.tls.contexts import TlsContexts
from meshd.net.address import Address
from meshd.net.memory import StaticResolver
from meshd.net.network import SocketNetwork
from meshd.net.poller import EdgePoller
from meshd.protocol.snapshot.cluster import Endpoint, Peer, TlsMode, UpstreamTls
from meshd.protocol.snapshot.listener import DownstreamTls, FilterChain, FilterChainMatch, Listener, TcpProxy
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.addresses import Binding, Bindings
from meshd.proxy.tls.handshakes import TlsKeys
from meshd.proxy.tls.provider import MeshTls
from tests.proxy.harness import Harness
from tests.support.builders.pki import RATINGS, REVIEWS, TestCa, make_ca
from tests.support.builders.snapshots import MUTUAL, assemble, cluster, endpoint, forward, inbound, outbound, route

LOOPBACK = "127.0.0.1"
WEB = "kubernetes://web"
"""The name by which a gateway asks for its web certificate."""
WEB_TLS = DownstreamTls(WEB, validation="", require_client_certificate=False)
SNI = "outbound_.9080_.v1_.ratings.default.svc.cluster.local"
MESH_TLS = UpstreamTls(TlsMode.AUTO, sni=SNI, trust_domains=("cluster.local",))
ANYWHERE = Binding(Address(LOOPBACK, 0))


@attrs.define
class Holder:
    """An identity source."""

    current: Identity | None


@attrs.frozen
class Secret:
    """A gateway's certificate."""

    certificate_pem: str
    key_pem: str
    ca_pem: str = ""
    crl_pem: str = ""


class Street:
    """Where proxies stand. Made by the fixture ``street``; everything in it ends with the test."""

    def __init__(self, nursery: trio.Nursery, network: SocketNetwork) -> None:
        self.nursery = nursery
        self.network = network
        self.ca: TestCa = make_ca()
        web = self.ca.issue(dns=["localhost"], ips=[LOOPBACK])
        self.web = Secret(web.chain_pem, web.key_pem, self.ca.root_pem)
        self.secrets = {WEB: self.web}

    @classmethod
    async def open(cls, nursery: trio.Nursery) -> Street:
        poller = EdgePoller()
        await nursery.start(poller.run)
        return cls(nursery, SocketNetwork(poller))

    async def proxy(self, snapshot: Snapshot, spiffe_id: str = "") -> Harness:
        """A proxy whose listeners are all on ports of their own: ``harness.address(name)``."""
        source = Holder(self.ca.issue(spiffe_id) if spiffe_id else None)
        contexts = TlsContexts(source, wall_clock=time.time)
        tls = MeshTls(lambda: TlsKeys(contexts, source, self.secrets, read_file=lambda path: Path(path).read_text()))
        names = tuple((listener.name, ANYWHERE) for listener in snapshot.listeners)
        return await Harness.start(
            self.nursery,
            snapshot,
            network=self.network,
            tls=tls,
            bindings=Bindings(names=names),
            resolver=StaticResolver({"localhost": (LOOPBACK,)}),
        )

    async def pair(
        self, app: int, *, http2: bool = False, between: bool | None = None, client_protocol: bool = False
    ) -> tuple[Harness, Harness]:
        """reviews' sidecar (outbound) and ratings' (inbound) before the application at port ``app``.

        ``http2``: the application speaks it; ``between``: the sidecars do, as the application by default;
        ``client_protocol``: nobody has said what it speaks.
        """
        more = {"client_protocol": client_protocol}
        into = await self.proxy(
            inbound(
                route(forward("inbound")),
                clusters=[cluster("inbound", http2=http2, **more)],
                endpoints={"inbound": [f"{LOOPBACK}:{app}"]},
                app_port=app,
            ),
            RATINGS,
        )
        out = await self.proxy(
            outbound(
                route(forward("ratings")),
                clusters=[cluster("ratings", http2=http2 if between is None else between, tls=MESH_TLS, **more)],
                endpoints={"ratings": [_sidecar(into)]},
            ),
            REVIEWS,
        )
        return out, into

    async def opaque_pair(self, app: int) -> tuple[Harness, Harness]:
        """The same for an application of which nothing is known but its port."""
        match = FilterChainMatch(destination_port=app, transport_protocol="tls")
        chain = FilterChain("mtls", match, MUTUAL, tcp=TcpProxy((("inbound", 1),)))
        listener = Listener("virtualInbound", 15006, Direction.INBOUND, (chain,), default_destination_port=app)
        into = await self.proxy(assemble((listener,), (), [], {"inbound": [f"{LOOPBACK}:{app}"]}), RATINGS)
        chain = FilterChain("tcp", tcp=TcpProxy((("ratings", 1),)))
        listener = Listener("virtualOutbound", 15001, Direction.OUTBOUND, (chain,), host=LOOPBACK)
        known = [cluster("ratings", tls=MESH_TLS)]
        return await self.proxy(assemble((listener,), (), known, {"ratings": [_sidecar(into)]}), REVIEWS), into


def _sidecar(into: Harness) -> Endpoint:
    return endpoint(str(into.address("virtualInbound")), mtls=True, identity=RATINGS, peer=Peer("ratings-v1"))
