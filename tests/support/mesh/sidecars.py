"""Pairs of sidecars with mutual TLS: in memory, or on loopback between real clients and servers.

The engines run in the test's own task tree; clients that block run in threads
(``trio.to_thread``), servers in threads or processes of their own.
"""

from __future__ import annotations

import time

import trio

from meshd.net.address import Address
from meshd.net.handover import TransferableResources
from meshd.net.local.listeners import LocalListeners, LocalPorts
from meshd.net.memory import MemoryNetwork, StaticResolver
from meshd.net.namespace import PROCESS_NAMESPACE
from meshd.net.network import SocketNetwork
from meshd.protocol.snapshot.cluster import Endpoint, Peer, TlsMode, UpstreamTls
from meshd.protocol.snapshot.listener import DownstreamTls, FilterChain, FilterChainMatch, Listener, TcpProxy
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.addresses import Binding, Bindings
from meshd.proxy.limits import ProxyLimits
from tests.support.builders.pki import RATINGS, REVIEWS, TestCa, make_ca
from tests.support.builders.snapshots import (
    MUTUAL,
    assemble,
    cluster,
    endpoint,
    forward,
    gateway_to,
    inbound,
    outbound,
    route,
)
from tests.support.builders.tls import SNI, FakeSecret, IdentityHolder, issue, proxy_tls
from tests.support.mesh.engine import RunningProxy

LOOPBACK = "127.0.0.1"
WEB = "kubernetes://web"
"""The name by which a gateway asks for its web certificate."""
WEB_TLS = DownstreamTls(WEB, validation="", require_client_certificate=False)
MESH_TLS = UpstreamTls(TlsMode.AUTO, sni=SNI, trust_domains=("cluster.local",))
ANYWHERE = Binding(Address(LOOPBACK, 0))
APP = "127.0.0.1:9080"
SIDECAR = "10.0.0.2:15006"


class LoopbackMesh:
    """Starts proxies with real sockets. Made by the fixture ``loopback``; everything in it ends with the test."""

    def __init__(self, nursery: trio.Nursery, network: SocketNetwork) -> None:
        self._local_listeners: LocalListeners | None = None
        self.nursery = nursery
        self.network = network
        self.ca: TestCa = make_ca()
        web = self.ca.issue(dns=["localhost"], ips=[LOOPBACK])
        self.web = FakeSecret(web.chain_pem, web.key_pem, self.ca.root_pem)
        self.secrets = {WEB: self.web}

    def share_process(self) -> LoopbackMesh:
        """The proxies that start from now on call each other in memory."""
        self._local_listeners = LocalListeners()
        return self

    async def proxy(self, snapshot: Snapshot, spiffe_id: str = "") -> RunningProxy:
        """A proxy whose listeners are all on ports of their own: ``proxy.address(name)``."""
        source = IdentityHolder(self.ca.issue(spiffe_id) if spiffe_id else None)
        names = tuple((listener.name, ANYWHERE) for listener in snapshot.listeners)
        network, local_ports = self.network, None
        if self._local_listeners is not None:
            resources, poller = TransferableResources(), self.network._poller
            local_ports = LocalPorts(self._local_listeners, poller, PROCESS_NAMESPACE, resources)
            network = local_ports.wrap(SocketNetwork(poller, resources))
        return await RunningProxy.start(
            self.nursery,
            snapshot,
            network=network,
            local_ports=local_ports,
            tls=proxy_tls(source, self.secrets, time.time),
            bindings=Bindings(names=names),
            resolver=StaticResolver({"localhost": (LOOPBACK,)}),
        )

    async def gateway(self, port: int, **settings: object) -> RunningProxy:
        """A gateway before a server on loopback, with the settings of ``gateway_to``."""
        return await self.proxy(gateway_to(f"{LOOPBACK}:{port}", **settings))

    async def pair(
        self, app: int, *, http2: bool = False, between: bool | None = None, client_protocol: bool = False
    ) -> tuple[RunningProxy, RunningProxy]:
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

    async def opaque_pair(self, app: int) -> tuple[RunningProxy, RunningProxy]:
        """The same for an application of which nothing is known but its port."""
        match = FilterChainMatch(destination_port=app, transport_protocol="tls")
        chain = FilterChain("mtls", match, MUTUAL, tcp=TcpProxy((("inbound", 1),)))
        listener = Listener("virtualInbound", 15006, Direction.INBOUND, (chain,), default_destination_port=app)
        into = await self.proxy(assemble((listener,), (), [], {"inbound": [f"{LOOPBACK}:{app}"]}), RATINGS)
        chain = FilterChain("tcp", tcp=TcpProxy((("ratings", 1),)))
        listener = Listener("virtualOutbound", 15001, Direction.OUTBOUND, (chain,), host=LOOPBACK)
        known = [cluster("ratings", tls=MESH_TLS)]
        return await self.proxy(assemble((listener,), (), known, {"ratings": [_sidecar(into)]}), REVIEWS), into


def _sidecar(into: RunningProxy) -> Endpoint:
    return endpoint(str(into.address("virtualInbound")), mtls=True, identity=RATINGS, peer=Peer("ratings-v1"))


class SidecarPair:
    """reviews (outbound) -> ratings (inbound), each on a machine of its own."""

    def __init__(self, caller_limits: ProxyLimits | None = None) -> None:
        self.caller_limits = caller_limits or ProxyLimits()
        self.network = MemoryNetwork()
        self.reviews = IdentityHolder(issue(REVIEWS))
        self.ratings = IdentityHolder(issue(RATINGS))

    async def start(
        self,
        nursery,
        *,
        http2: bool = False,
        permissive: bool = False,
        filters=(),
        expected: str = RATINGS,
        domains: tuple[str, ...] = ("cluster.local",),
        mode: TlsMode = TlsMode.AUTO,
        names: tuple[str, ...] = (),
        **cluster_settings: object,
    ):
        tls = UpstreamTls(mode, sni=SNI, trust_domains=domains, subject_alt_names=names)
        out = outbound(
            route(forward("ratings")),
            clusters=[cluster("ratings", http2=http2, tls=tls, **cluster_settings)],
            endpoints={"ratings": [endpoint(SIDECAR, mtls=True, identity=expected, peer=Peer("ratings-v1"))]},
        )
        into = inbound(
            route(forward("inbound|9080||")),
            clusters=[cluster("inbound|9080||", http2=http2)],
            endpoints={"inbound|9080||": [APP]},
            permissive=permissive,
            filters=filters,
        )
        await self.start_proxies(nursery, out, into)
        self.app = await self.server_side.upstream(APP, "app")
        return self

    async def start_proxies(self, nursery, out: Snapshot, into: Snapshot) -> None:
        self.client_side = await RunningProxy.start(
            nursery,
            out,
            network=self.network.machine("10.0.0.1"),
            tls=proxy_tls(self.reviews),
            limits=self.caller_limits,
        )
        self.server_side = await RunningProxy.start(
            nursery,
            into,
            network=self.network.machine("10.0.0.2"),
            tls=proxy_tls(self.ratings),
            bindings=Bindings(names=(("virtualInbound", Binding(Address("", 15006))),)),
        )

    async def call(self, **more: object):
        return await self.client_side.client.get(self.client_side.address("virtualOutbound"), "/x", **more)
