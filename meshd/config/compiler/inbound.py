"""The inbound side of a sidecar: the listeners, filter chains and clusters of its application's ports. Pure.

One listener, ``virtualInbound``, has the chains of all ports. An ingress listener of a Sidecar without traffic
capture has a socket of its own.

The proxy selects the chain of a connection by the presence of TLS, by the client's ALPN, and, if the port declares no
protocol, by the first bytes. Several chains of a port have the same name, as in Istio. Each inbound cluster has the
service of its port as metadata, also as in Istio.

Source: Istio's ``pilot/pkg/networking/core/listener_inbound.go`` (``buildInboundChainConfigs``, and its table of
filter chain matches), ``cluster_builder.go`` and ``pilot/pkg/security/authn``.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Iterator
from typing import Final

import attrs

from meshd.config.compiler.clusters import connection_limits, connection_pool, keeps_protocol, ping_settings
from meshd.config.compiler.http import ConnectionSettings, with_grpc_web
from meshd.config.compiler.policies.authn import Policy, effective_mtls_mode, ports_with_mode
from meshd.config.compiler.policies.undeclared import tcp_denials
from meshd.config.compiler.routes.http import inbound_retry_policy
from meshd.config.compiler.tls import downstream_tls, with_cipher_suites
from meshd.config.compiler.view import ProxyView
from meshd.config.kinds.networking.destination_rule import ConnectionPoolSettings
from meshd.config.kinds.networking.proxies import CaptureMode, IstioIngressListener, ServerTLSSettings, Sidecar
from meshd.config.kinds.networking.virtual_service import HTTPRetry
from meshd.config.kinds.security import MutualTLSMode
from meshd.config.model.discovery.services import Protocol, protocol_of
from meshd.config.model.hosts import is_ip
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.resource import NamedResource
from meshd.config.validation.services import UNIX
from meshd.protocol.snapshot import names
from meshd.protocol.snapshot.cluster import Cluster, Discovery, Endpoint, EndpointGroup
from meshd.protocol.snapshot.filters import FilterSpec
from meshd.protocol.snapshot.listener import DownstreamTls, FilterChain, FilterChainMatch, Listener, TcpProxy
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import MESH_ALPN, MESH_HTTP_ALPN, MESH_TCP_ALPN
from meshd.protocol.snapshot.root import ServedPort
from meshd.protocol.snapshot.route import Forward, Route, RouteMatch, RouteTable, VirtualHost, WeightedCluster

ANY_ADDRESS = "0.0.0.0"  # noqa: S104 - a part of a name


@attrs.frozen
class InboundPort:
    """One inbound port. ``port`` 0 means all ports without an entry of their own."""

    port: int
    """The port of the application, which callers and policies use."""
    protocol: Protocol
    host: str = ""
    """The address of the application."""
    app_port: int = 0
    """The port of the application at this address."""
    service: str = ""
    service_port: int = 0
    bind: str = ANY_ADDRESS
    bound: bool = False
    """Whether it has a socket of its own instead of the common one."""
    tls: ServerTLSSettings | None = None
    """The TLS settings that apply if mesh mTLS is off."""
    pool: ConnectionPoolSettings | None = None
    http2: bool = False
    """Whether to use HTTP/2 to the application, whatever the protocol is."""
    any_version: bool = False
    """Whether it is HTTP, and the proxy uses the HTTP version of each client."""
    sets_caller: bool = False
    """See ``FilterChain.sets_caller``."""

    @property
    def cluster(self) -> str:
        """The name of its cluster and of its route table."""
        return names.inbound_cluster(self.port) if self.port else names.INBOUND_PASSTHROUGH

    @property
    def tcp_chain(self) -> str:
        """The name of its TCP chains."""
        return names.listener(self.bind, self.port) if self.port else names.VIRTUAL_INBOUND

    @property
    def http_chain(self) -> str:
        """The name of its HTTP chains."""
        return names.listener(self.bind, self.port) if self.port else names.INBOUND_CATCH_ALL


def served_ports(view: ProxyView, sidecar: NamedResource[Sidecar] | None) -> tuple[InboundPort, ...]:
    """The inbound ports, by number.

    Args:
        view: The mesh, and the proxy.
        sidecar: The Sidecar for the proxy. If it lists ingress listeners, they are the only inbound ports.
    """
    if sidecar is not None and sidecar.resource.ingress:
        # Of two listeners with the same port, the first one counts.
        listeners = reversed(sidecar.resource.ingress)
        ports = {each.port.number: _ingress_port(each, sidecar.resource, view.scope) for each in listeners}
    else:
        ports = _service_ports(view, sidecar.resource if sidecar is not None else None)
    return tuple(ports[number] for number in sorted(ports))


def _service_ports(view: ProxyView, sidecar: Sidecar | None) -> dict[int, InboundPort]:
    """The ports of the workload's services. If several services have a port, the oldest one decides the protocol (Istio)."""
    scope = view.scope
    pool = sidecar.inboundConnectionPool if sidecar is not None else None
    ports: dict[int, InboundPort] = {}
    for target in view.targets:
        if target.number not in ports:
            service, port = target.service, target.port
            ports[target.number] = InboundPort(
                target.number,
                port.protocol,
                scope.app_host,
                target.number,
                service.host,
                port.number,
                # The limits of a DestinationRule also apply on the inbound side (Istio).
                pool=pool or connection_pool(view.inbound_rules(service), port.number),
                http2=port.http2,
                any_version=port.any_version,
                sets_caller=port.sets_caller,
            )
    for number in scope.app_ports:
        # The first configuration can precede the workload's own service.
        protocol = protocol_of(0, dict(scope.protocols).get(number, ""))
        ports.setdefault(number, InboundPort(number, protocol, scope.app_host, number, pool=pool))
    return ports


def _ingress_port(listener: IstioIngressListener, sidecar: Sidecar, scope: ProxyAttributes) -> InboundPort:
    number = listener.port.number
    protocol = protocol_of(0, "", listener.port.protocol)
    if listener.tls is not None:
        protocol = INNER_PROTOCOLS.get(protocol, protocol)
    host, app_port = _default_endpoint(listener.defaultEndpoint, scope, number)
    return InboundPort(
        number,
        protocol,
        host,
        app_port,
        service_port=number,
        bind=listener.bind or _workload_address(scope),
        bound=listener.captureMode is CaptureMode.NONE,
        tls=listener.tls,
        pool=listener.connectionPool or sidecar.inboundConnectionPool,
    )


INNER_PROTOCOLS = {Protocol.HTTPS: Protocol.HTTP, Protocol.TLS: Protocol.TCP}
"""The protocol inside of TLS after its termination."""


def _default_endpoint(text: str, scope: ProxyAttributes, number: int) -> tuple[str, int]:
    """The address of ``defaultEndpoint``; by default the application's own host and the listener's port.

    ``0.0.0.0`` and ``[::]`` mean the workload's address.
    """
    if text.startswith(UNIX):
        return text, 0
    host, colon, port = text.rpartition(":")
    if not colon or not port.isascii() or not port.isdigit():
        return scope.app_host, number
    host = host.strip("[]")
    if host in {ANY_ADDRESS, "::"}:
        host = scope.address
    return host or scope.app_host, int(port)


def _workload_address(scope: ProxyAttributes) -> str:
    """The address in the names of a Sidecar's listeners: that of the workload, if other workloads can reach it."""
    try:
        address = ipaddress.ip_address(scope.address)
    except ValueError:
        return ANY_ADDRESS
    is_local = address.is_loopback or address.is_link_local or address.is_multicast or address.is_unspecified
    return ANY_ADDRESS if is_local else scope.address


def default_destination_port(served: Iterable[InboundPort], app_ports: tuple[int, ...]) -> int:
    """The assumed port of connections without a known original port: the first port of the application."""
    captured = tuple(each for each in served if not each.bound)
    for port in app_ports:
        for each in captured:
            if port in {each.port, each.app_port}:
                return each.port
    return app_ports[0] if app_ports else (captured[0].port if captured else 0)


# The filter chains of an inbound port, by protocol and mutual TLS.

PLAIN_HTTP: Final = ("http/1.1", "h2c")
"""The results of protocol detection."""
SERVED_ALPN: Final = ("h2", "http/1.1")

TLS: Final = "tls"
PLAIN: Final = "raw_buffer"


@attrs.frozen
class InboundPolicies:
    """The checks before every port: peer authentication, and the filters for HTTP and for TCP."""

    policies: tuple[Policy, ...]
    http: tuple[FilterSpec, ...]
    tcp: tuple[FilterSpec, ...]
    by_port: tuple[tuple[int, InboundPolicies], ...] = ()
    """The ports that have other filters, because of the policies of waypoints."""


@attrs.frozen
class _ChainType:
    """The connections that one filter chain gets, and whether it ends the mesh's mTLS."""

    transport: str
    alpn: tuple[str, ...]
    http: bool
    mesh: bool = False


_STRICT: Final = MutualTLSMode.STRICT
_PERMISSIVE: Final = MutualTLSMode.PERMISSIVE
_DISABLE: Final = MutualTLSMode.DISABLE

HTTP_CHAINS: Final = {
    _STRICT: (_ChainType(TLS, (), http=True, mesh=True),),
    # The port declares HTTP, so no chain accepts TLS other than that of the mesh.
    _PERMISSIVE: (_ChainType(TLS, MESH_ALPN, http=True, mesh=True), _ChainType(PLAIN, (), http=True)),
    _DISABLE: (_ChainType("", (), http=True),),
}
TCP_CHAINS: Final = {
    _STRICT: (_ChainType(TLS, (), http=False, mesh=True),),
    # TLS without the mesh's ALPN is the application's own.
    _PERMISSIVE: (
        _ChainType(TLS, MESH_ALPN, http=False, mesh=True),
        _ChainType(TLS, (), http=False),
        _ChainType(PLAIN, (), http=False),
    ),
    _DISABLE: (_ChainType("", (), http=False),),
}
SNIFFED_CHAINS: Final = {
    _STRICT: (_ChainType(TLS, MESH_HTTP_ALPN, http=True, mesh=True), _ChainType(TLS, (), http=False, mesh=True)),
    _PERMISSIVE: (
        _ChainType(TLS, MESH_HTTP_ALPN, http=True, mesh=True),
        _ChainType(PLAIN, PLAIN_HTTP, http=True),
        _ChainType(TLS, MESH_TCP_ALPN, http=False, mesh=True),
        _ChainType(PLAIN, (), http=False),
        _ChainType(TLS, (), http=False),
    ),
    # The HTTPS of an application offers http/1.1 too, so HTTP can only be detected in plain text.
    _DISABLE: (
        _ChainType(PLAIN, PLAIN_HTTP, http=True),
        _ChainType(PLAIN, (), http=False),
        _ChainType(TLS, (), http=False),
    ),
}


@attrs.frozen
class ChainBuilder:
    """Creates the chains of one workload's ports."""

    inbound_policies: InboundPolicies
    scope: ProxyAttributes
    connection_settings: ConnectionSettings
    gateway_only_ports: frozenset[tuple[str, str, int]] = frozenset()

    def chains(self, served: InboundPort, port: int) -> tuple[FilterChain, ...]:
        """The chains of one port (0: of all ports without chains of their own)."""
        return tuple(self._chains(served, port))

    def first_chain(self, served: InboundPort, port: int) -> FilterChain:
        """The chain with the most checks: for HTTP and for mutual TLS, as far as the port has them."""
        return next(self._chains(served, port))

    def _chains(self, served: InboundPort, port: int) -> Iterator[FilterChain]:
        scope = self.scope
        # Other ports get only captured connections, which continue to the address that their client has called.
        has_upstream = scope.has_upstream and served is not PASSTHROUGH_PORT
        effective = effective_mtls_mode(
            self.inbound_policies.policies,
            scope.namespace,
            scope.labels,
            port,
            has_upstream=has_upstream,
            gateway_only_ports=self.gateway_only_ports,
        )
        mode = effective.mode
        if served.tls is not None and mode is _DISABLE:
            yield self._ingress_tls_chain(served, port)
            return
        chain_types = (
            SNIFFED_CHAINS if served.protocol is Protocol.AUTO else HTTP_CHAINS if served.protocol.http else TCP_CHAINS
        )
        mesh = self._mesh_tls()
        is_strict = mode is _STRICT and effective.policy is not None
        for chain_type in chain_types[mode]:
            chain = self._chain(served, port, chain_type, mesh if chain_type.mesh else None)
            if is_strict:
                chain = attrs.evolve(chain, strict=str(effective.policy))
            elif effective.local_only is not None and not chain_type.mesh:
                chain = attrs.evolve(chain, local_only=effective.local_only)
            yield chain

    def _ingress_tls_chain(self, served: InboundPort, port: int) -> FilterChain:
        """TLS with the settings of a Sidecar's ingress listener: its own certificates, and no mesh mTLS."""
        assert served.tls is not None
        http = served.protocol.http
        domains = self.connection_settings.trust_domains(self.scope)
        return self._chain(
            served,
            port,
            _ChainType(TLS, (), http=http),
            downstream_tls(served.tls, domains, http=http, connection_settings=self.connection_settings),
        )

    def _mesh_tls(self) -> DownstreamTls:
        tls = DownstreamTls(
            alpn=SERVED_ALPN,
            trust_domains=self.connection_settings.trust_domains(self.scope),
            minimum_version=self.connection_settings.mesh_min_version,
        )
        return with_cipher_suites(tls, self.connection_settings.mesh_ciphers)

    def _chain(self, served: InboundPort, port: int, chain_type: _ChainType, tls: DownstreamTls | None) -> FilterChain:
        match = FilterChainMatch(
            destination_port=port, transport_protocol=chain_type.transport, application_protocols=chain_type.alpn
        )
        inbound_policies = dict(self.inbound_policies.by_port).get(port, self.inbound_policies)
        if chain_type.http:
            filters = with_grpc_web(inbound_policies.http, served.protocol)
            manager = attrs.evolve(self.connection_settings.sidecar_http(), route_table=served.cluster, filters=filters)
            return FilterChain(served.http_chain, match, tls=tls, http=manager, sets_caller=served.sets_caller)
        filters = inbound_policies.tcp
        if served.protocol is Protocol.AUTO:
            filters += tcp_denials(inbound_policies.http, inbound_policies.tcp, port)
        return FilterChain(served.tcp_chain, match, tls=tls, filters=filters, tcp=TcpProxy.to(served.cluster))


# The inbound side of a sidecar: the application's ports, and the authorization and TLS for them.

PASSTHROUGH_PORT = InboundPort(0, Protocol.AUTO)
"""The chain for all ports that neither services nor a Sidecar declare."""


@attrs.frozen
class SnapshotPart:
    """The inbound side of a sidecar, or the servers of a gateway."""

    listeners: tuple[Listener, ...]
    tables: tuple[RouteTable, ...]
    clusters: tuple[Cluster, ...]
    endpoints: tuple[EndpointGroup, ...]
    routed: frozenset[str] = frozenset()
    """The clusters that a gateway sends requests to. ``endpoint_updates.py`` adds the endpoints of those of services."""


def compile_inbound(
    view: ProxyView, inbound_policies: InboundPolicies, sidecar: NamedResource[Sidecar] | None = None
) -> SnapshotPart:
    """The complete inbound side.

    Args:
        view: The mesh, and the proxy.
        inbound_policies: The authorization filters.
        sidecar: The Sidecar for the proxy, if any.
    """
    scope, config = view.scope, view.mesh.config
    connection_settings = ConnectionSettings.of(view.own_config)
    served = served_ports(view, sidecar)
    builder = ChainBuilder(inbound_policies, scope, connection_settings, view.mesh.gateway_only_ports)
    # A policy may name ports that no service has; they are passed through, with the mTLS mode of this policy.
    policy_ports = sorted(
        {*ports_with_mode(inbound_policies.policies, scope.namespace, scope.labels), *dict(inbound_policies.by_port)}
    )
    passthrough_ports = [number for number in policy_ports if number not in {each.port for each in served}]
    virtual = Listener(
        name=names.VIRTUAL_INBOUND,
        port=connection_settings.inbound_port,
        direction=Direction.INBOUND,
        chains=(
            *(chain for each in served if not each.bound for chain in builder.chains(each, each.port)),
            *(chain for number in (*passthrough_ports, 0) for chain in builder.chains(PASSTHROUGH_PORT, number)),
            _black_hole_chain(connection_settings.inbound_port),
        ),
        detection_timeout=connection_settings.detection_timeout,
        default_destination_port=default_destination_port(served, scope.app_ports),
    )
    bound_listeners = tuple(_bound_listener(each, builder) for each in served if each.bound)
    http_ports = [each for each in (*served, PASSTHROUGH_PORT) if each.protocol.may_be_http]
    passthrough = Cluster(names.INBOUND_PASSTHROUGH, discovery=Discovery.ORIGINAL_DESTINATION)
    return SnapshotPart(
        listeners=(virtual, *bound_listeners),
        tables=tuple(_table(each, config.defaultInboundHttpRetryPolicy) for each in http_ports),
        clusters=(*(_cluster(each, config.connectTimeout) for each in served), passthrough),
        endpoints=tuple(_endpoints(served)),
    )


def _bound_listener(inbound_port: InboundPort, builder: ChainBuilder) -> Listener:
    """A port with a socket of its own (``captureMode: NONE``)."""
    return Listener(
        name=inbound_port.tcp_chain,
        port=inbound_port.port,
        direction=Direction.INBOUND,
        chains=builder.chains(inbound_port, inbound_port.port),
        host="" if inbound_port.bind == ANY_ADDRESS else inbound_port.bind,
        detection_timeout=builder.connection_settings.detection_timeout,
        default_destination_port=inbound_port.port,
    )


def _black_hole_chain(port: int) -> FilterChain:
    """The proxy would forward a connection to the port of this listener to itself, in an endless loop."""
    match = FilterChainMatch(destination_port=port)
    return FilterChain(names.INBOUND_BLACK_HOLE, match, tcp=TcpProxy.to(names.BLACK_HOLE))


def _table(inbound_port: InboundPort, retry_policy: HTTPRetry | None) -> RouteTable:
    retry = inbound_retry_policy(retry_policy, grpc=inbound_port.protocol.grpc)
    forward = Forward((WeightedCluster(inbound_port.cluster),), retry=retry)
    host = VirtualHost(
        name=f"inbound|http|{inbound_port.service_port}",
        domains=("*",),
        routes=(Route(names.DEFAULT_ROUTE, RouteMatch(), forward),),
        service=inbound_port.service,
    )
    return RouteTable(inbound_port.cluster, (host,))


def _cluster(inbound_port: InboundPort, connect_timeout: float) -> Cluster:
    discovery = Discovery.ENDPOINTS if is_ip(inbound_port.host) or inbound_port.host.startswith(UNIX) else Discovery.DNS
    http2 = inbound_port.http2 or inbound_port.protocol.http2
    undeclared = inbound_port.protocol is Protocol.AUTO or inbound_port.any_version
    client_protocol = keeps_protocol(inbound_port.pool) or (undeclared and not http2)
    return Cluster(
        inbound_port.cluster,
        discovery,
        port=inbound_port.port,
        http2=http2 and not client_protocol,
        client_protocol=client_protocol,
        limits=connection_limits(inbound_port.pool, connect_timeout),
        pings=ping_settings(inbound_port.pool),
    )


def _endpoints(served: Iterable[InboundPort]) -> Iterable[EndpointGroup]:
    """The address of the application. Unix sockets are not supported yet, so such a port has no endpoints."""
    for each in served:
        endpoints = () if each.host.startswith(UNIX) else (Endpoint(each.host, each.app_port),)
        yield EndpointGroup(each.cluster, endpoints)


# The service of each inbound port, for the metrics of the server side.


def compile_served_ports(view: ProxyView) -> tuple[ServedPort, ...]:
    """If several services have a port, the oldest one counts, as in all other modules. Gateways have no inbound ports."""
    if view.is_gateway:
        return ()
    ports: dict[int, ServedPort] = {}
    for target in view.targets:
        service, cluster = target.service, names.inbound_cluster(target.number)
        ports.setdefault(target.number, ServedPort(cluster, service.host, service.name, service.namespace))
    return tuple(ports[number] for number in sorted(ports))
