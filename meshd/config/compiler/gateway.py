"""The listeners of a gateway with their filter chains and routes, for HTTP, TLS and TCP. Pure.

``servers.py`` selects the servers, and ``config/compiler/routes/tcp.py`` compiles the routes for TLS
passthrough and TCP. Plain HTTP servers of one port share a route table; each server that terminates HTTPS has its
own.

Source: Istio's ``pilot/pkg/networking/core/gateway.go`` (for TLS passthrough and TCP
``buildGatewayNetworkFiltersFromTLSRoutes`` and ``builtAutoPassthroughFilterChains``).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import attrs

from meshd.config.compiler import names as compiler_names
from meshd.config.compiler import servers as kinds
from meshd.config.compiler.cache import ResultCache
from meshd.config.compiler.http import ConnectionSettings, with_grpc_web
from meshd.config.compiler.inbound import MESH_ALPN, Guard
from meshd.config.compiler.routes.matches import catches_all
from meshd.config.compiler.routes.tcp import tcp_route, tls_routes
from meshd.config.compiler.servers import GatewayServerOnPort, merged, servers_of
from meshd.config.compiler.tls import downstream_tls, with_certificate, with_revocation_lists
from meshd.config.compiler.view import ProxyView, targets_of
from meshd.config.kinds.networking.proxies import ServerTLSmode
from meshd.config.model.discovery.services import Service, protocol_of
from meshd.config.model.gateway_api.annotations import BACKEND_CERTIFICATE
from meshd.config.model.hosts import NameIndex, covers, specificity
from meshd.config.model.routing.rules import VisibleVirtualService, virtual_services
from meshd.protocol.snapshot.cluster import Cluster, EndpointGroup
from meshd.protocol.snapshot.filters import FilterSpec
from meshd.protocol.snapshot.listener import DownstreamTls, FilterChain, FilterChainMatch, Listener, TcpProxy
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.route import Forward, Route, RouteTable, VirtualHost

# Connections of a gateway that it forwards as bytes: TLS by server name, and TCP.

OUTBOUND = "outbound|"


def auto_passthrough(placed: GatewayServerOnPort) -> bool:
    """Whether a server forwards connections by the server name of mesh mTLS, without a VirtualService."""
    return placed.server.tls is not None and placed.server.tls.mode is ServerTLSmode.AUTO_PASSTHROUGH


def bytes_chains(
    world: ProxyView,
    placed: GatewayServerOnPort,
    rules: Iterable[VisibleVirtualService],
    common: FilterChain,
    taken: set[str],
) -> Iterator[FilterChain]:
    """The chain of a TCP server, or of a server that terminates TLS and forwards bytes; none without a tcp rule for it.

    The oldest rule gets all connections, whatever its hosts are. Routes of the Gateway API only get their own server
    names, so each of them has a chain.

    Args:
        world: Resolves the destinations of the rules.
        placed: The server.
        rules: The VirtualServices of its Gateway.
        common: The settings that all of its chains have.
        taken: As for ``passed_chains``.
    """
    for bound in rules:
        if not placed.meets(bound):
            continue
        rule = bound.rule
        place = world.place(rule, placed.server.port.number, placed.name)
        proxy = tcp_route(rule, place, world.destinations(rule))
        if proxy is None:
            continue
        if common.tls is None or not rule.gateway_api:
            names = placed.server_names if common.tls is not None else ()
            yield attrs.evolve(common, match=FilterChainMatch(server_names=names), tcp=proxy)
            return
        wanted = tuple(sorted({name.lower() for name in placed.takes(bound)} - taken))
        if wanted:
            taken.update(wanted)
            name = f"{common.name}.{rule.name}.{rule.namespace}"
            match = FilterChainMatch(server_names=() if "*" in wanted else wanted)
            yield attrs.evolve(common, name=name, match=match, tcp=proxy)


def passed_chains(
    world: ProxyView,
    placed: GatewayServerOnPort,
    rules: Iterable[VisibleVirtualService],
    guard: tuple[FilterSpec, ...],
    taken: set[str],
) -> Iterator[FilterChain]:
    """TLS passthrough: the tls rules select the destination by server name.

    ``taken`` are the server names of this address that already have a chain; a match with one of them is omitted
    completely.
    """
    for bound in rules:
        if not placed.meets(bound):
            continue
        rule = bound.rule
        place = world.place(rule, placed.server.port.number, placed.name)
        for number, route in enumerate(tls_routes(rule, place, world.destinations(rule))):
            wanted = tuple(sorted({name.lower() for name in route.server_names}))
            if not route.proxy.clusters or not taken.isdisjoint(wanted):
                continue
            taken.update(wanted)
            name = f"{placed.table}.{rule.name}.{rule.namespace}.{number}"
            match = FilterChainMatch(server_names=() if "*" in wanted else wanted)
            yield FilterChain(name, match, filters=guard, tcp=route.proxy)


# --- gateways between networks: server names of mesh mTLS ---


@attrs.frozen
class AutoPassthroughClusters:
    """Clusters that forward mesh mTLS unchanged, one for each port and subset of the mesh's own services."""

    clusters: tuple[Cluster, ...]
    endpoints: tuple[EndpointGroup, ...]


def compile_auto_passthrough_clusters(
    world: ProxyView, placed: Iterable[GatewayServerOnPort]
) -> AutoPassthroughClusters:
    """The destinations of servers in AUTO_PASSTHROUGH mode.

    These are only endpoints that support mesh mTLS, because the forwarded connections use it. Other endpoints must
    not be reachable in this way.
    """
    hosts = [host for each in placed if auto_passthrough(each) for _, host in each.hosts]
    clusters: list[Cluster] = []
    groups: list[EndpointGroup] = []
    for service in _reached(world, hosts):
        renamed = {cluster.name: _passed_name(cluster, service) for cluster in world.clusters(service)}
        clusters += [
            attrs.evolve(cluster, name=renamed[cluster.name], tls=None, http2=False)
            for cluster in world.clusters(service)
        ]
        for group in world.endpoints(service, leads_in=True):
            if group.cluster in renamed:
                able = tuple(each for each in group.endpoints if each.mtls)
                groups.append(EndpointGroup(renamed[group.cluster], able))
    return AutoPassthroughClusters(tuple(clusters), tuple(groups))


def _reached(world: ProxyView, hosts: list[str]) -> Iterator[Service]:
    for service in world.services.values() if hosts else ():
        if not service.external and any(covers(host, service.host) for host in hosts):
            yield service


def _passed_name(cluster: Cluster, service: Service) -> str:
    return compiler_names.server_name(cluster.port, cluster.subset, service.host)


def auto_passthrough_chains(world: ProxyView, placed: GatewayServerOnPort, taken: set[str]) -> Iterator[FilterChain]:
    """One chain for each port and subset of the services of a server's hosts.

    The server name must be that of the cluster, and the client must offer the mesh's ALPN, so that the gateway
    forwards only mesh mTLS. No policies apply here, because only the end of the connection can see the identity of
    the caller.
    """
    for service in _reached(world, [host for _, host in placed.hosts]):
        for cluster in world.clusters(service):
            name = _passed_name(cluster, service)
            if name not in taken:
                taken.add(name)
                match = FilterChainMatch(server_names=(name,), application_protocols=MESH_ALPN)
                yield FilterChain(name, match, tcp=TcpProxy(((name, 1),)))


# The configuration of a gateway: the listeners of its servers, and the VirtualServices for them.


@attrs.frozen
class Compiled:
    """The gateway's part of the snapshot."""

    listeners: tuple[Listener, ...]
    tables: tuple[RouteTable, ...]
    clusters: tuple[Cluster, ...]
    endpoints: tuple[EndpointGroup, ...]


@attrs.frozen
class _Ruled:
    """The VirtualServices of one Gateway, the oldest first, with an index of their hosts."""

    bound: tuple[VisibleVirtualService, ...]
    by_host: NameIndex[int]
    """Their positions in ``bound``."""


@attrs.define
class _Maker:
    """The data for all parts of one gateway. The only mutable state is a cache by the Gateway's name."""

    world: ProxyView
    guard: Guard
    edge: ConnectionSettings
    _ruled: dict[str, _Ruled] = attrs.field(factory=dict, init=False)

    def rules(self, placed: GatewayServerOnPort) -> tuple[VisibleVirtualService, ...]:
        """The VirtualServices of a server's Gateway that may have a host in common with the server, the oldest first."""
        ruled = self._ruled.get(placed.name)
        if ruled is None:
            bound = virtual_services(self.world.mesh, self.world.scope.namespace, placed.name)
            pairs = ((host, place) for place, each in enumerate(bound) for host in each.hosts)
            ruled = self._ruled[placed.name] = _Ruled(bound, NameIndex(pairs))
        places = {place for _, host in placed.hosts for place in ruled.by_host.overlapping(host)}
        return tuple(ruled.bound[place] for place in sorted(places))


def compile_gateway(world: ProxyView, guard: Guard) -> Compiled:
    """The complete configuration of a gateway."""
    mesh, scope = world.mesh, world.scope
    maker = _Maker(world, guard, ConnectionSettings.of(world.own_config))
    servers = merged(servers_of(mesh.gateways, scope, targets_of(mesh, scope)))
    listeners: list[Listener] = []
    tables: dict[str, RouteTable] = {}
    for (anywhere, port), placed in servers.items():
        binds = {each.server.bind for each in placed}
        bind = binds.pop() if len(binds) == 1 else anywhere
        chains = _told_apart(tuple(_chains(maker, placed, tables)), placed)
        if chains:
            numbers = tuple(sorted({each.server.port.number for each in placed} - {port}))
            name = compiler_names.listener(bind, port)
            listeners.append(
                Listener(
                    name,
                    port,
                    Direction.GATEWAY,
                    chains,
                    host=bind,
                    server_ports=numbers,
                    proxy_protocol=maker.edge.proxy_protocol,
                )
            )
    used = _used_clusters(listeners, tables.values())
    hosts = {name.rpartition("|")[2] for name in used}
    services = [each for host, each in world.services.items() if host in hosts]
    passed = compile_auto_passthrough_clusters(world, (each for placed in servers.values() for each in placed))
    certificate = _certificate(each for placed in servers.values() for each in placed)
    clusters = [each for service in services for each in world.clusters(service) if each.name in used]
    if certificate:
        clusters = [with_certificate(each, certificate) for each in clusters]
    endpoints = [each for service in services for each in world.endpoints(service) if each.cluster in used]
    return Compiled(
        listeners=tuple(listeners),
        tables=tuple(tables.values()),
        clusters=(*clusters, *passed.clusters),
        endpoints=(*endpoints, *passed.endpoints),
    )


def _certificate(placed: Iterable[GatewayServerOnPort]) -> str:
    """The certificate for backends that request one.

    If several Gateways share a proxy, they share its connections, so the oldest one decides.
    """
    named = [each.gateway for each in placed if BACKEND_CERTIFICATE in each.gateway.annotations]
    oldest = min(named, key=lambda gateway: gateway.seniority, default=None)
    return "" if oldest is None else oldest.annotations[BACKEND_CERTIFICATE]


def _told_apart(chains: tuple[FilterChain, ...], placed: list[GatewayServerOnPort]) -> tuple[FilterChain, ...]:
    """One server for all hosts in plain text, and one with TLS: the proxy distinguishes them by the first bytes."""
    plain = {each.table for each in placed if each.kind in {kinds.HTTP, kinds.TCP}}
    if not any(chain.name in plain for chain in chains):
        return chains
    secure = FilterChainMatch(transport_protocol="tls")
    anything = FilterChainMatch()
    return tuple(
        attrs.evolve(each, match=secure) if each.match == anything and each.name not in plain else each
        for each in chains
    )


def _chains(maker: _Maker, placed: list[GatewayServerOnPort], tables: dict[str, RouteTable]) -> Iterator[FilterChain]:
    """The filter chains of one address; their route tables are added to ``tables``."""
    world, tcp = maker.world, maker.guard.tcp
    plain = [each for each in placed if each.kind == kinds.HTTP]
    if plain:
        table = _table(maker, plain)
        tables[table.name] = table
        yield _http_chain(maker, plain[0], None)
    taken: set[str] = set()
    for each in placed:
        if each.kind == kinds.HTTP:
            continue
        if each.kind == kinds.SNI and auto_passthrough(each):
            yield from auto_passthrough_chains(world, each, taken)
        elif each.kind == kinds.SNI:
            yield from passed_chains(world, each, maker.rules(each), tcp, taken)
        elif each.kind == kinds.HTTPS:
            table = _table(maker, [each])
            tables[table.name] = table
            yield _http_chain(maker, each, _tls(maker, each))
        else:
            tls = _tls(maker, each) if each.kind == kinds.TLS else None
            common = FilterChain(each.table, tls=tls, filters=tcp)
            yield from bytes_chains(world, each, maker.rules(each), common, taken)


def _tls(maker: _Maker, placed: GatewayServerOnPort) -> DownstreamTls | None:
    settings = placed.server.tls
    if settings is None:
        return None
    scope = maker.world.scope
    domains = maker.edge.trust_domains(scope)
    tls = downstream_tls(settings, domains, http=placed.kind == kinds.HTTPS, edge=maker.edge)
    return with_revocation_lists(tls, maker.world.mesh.secrets, scope.namespace)


def _http_chain(maker: _Maker, placed: GatewayServerOnPort, tls: DownstreamTls | None) -> FilterChain:
    filters = with_grpc_web(maker.guard.http, protocol_of(0, "", placed.server.port.protocol))
    manager = attrs.evolve(maker.edge.gateway_http(), route_table=placed.table, filters=filters)
    match = FilterChainMatch() if tls is None else FilterChainMatch(server_names=placed.server_names)
    return FilterChain(placed.table, match, tls=tls, http=manager)


# --- route tables ---


@attrs.define
class _Host:
    """A virtual host that is being built."""

    port: int
    """The port of the first server with it, which is a part of its name."""
    parts: list[tuple[str, tuple[Route, ...]]] = attrs.field(factory=list)
    """Its VirtualServices, each with its Gateway, in order."""
    secured: bool = False

    def add(self, source: str, routes: tuple[Route, ...]) -> None:
        if all(known != source for known, _ in self.parts):
            self.parts.append((source, routes))

    @property
    def key(self) -> tuple[tuple[str, ...], bool]:
        """Equal for hosts with the same VirtualServices, which have the same routes."""
        return tuple(source for source, _ in self.parts), self.secured


def _table(maker: _Maker, placed: list[GatewayServerOnPort]) -> RouteTable:
    """The virtual hosts of servers that share a table."""
    made: dict[str, tuple[Route, ...]] = {}
    hosts: dict[str, _Host] = {}
    for server in placed:
        port = server.server.port.number
        redirected = server.server.tls is not None and server.server.tls.httpsRedirect
        for bound in maker.rules(server):
            names_here = tuple(dict.fromkeys(host.lower() for host in server.takes(bound)))
            if not names_here:
                continue
            # A VirtualService uses the first server of a Gateway on which it has routes (Istio).
            source = f"{server.name} {bound.rule} {' '.join(bound.hosts)}"
            if not made.get(source):
                made[source] = maker.world.routes(bound.rule, port, server.name)
            if not made[source] and not _set_apart(bound):
                continue
            for name in names_here:
                host = hosts.setdefault(name, _Host(port))
                host.add(source, made[source])
                host.secured = host.secured or redirected
        if redirected:
            for _, name in server.hosts:
                hosts.setdefault(name.lower(), _Host(port)).secured = True
    virtual_hosts = _collapsed(hosts, maker.world.memo) or [
        VirtualHost(compiler_names.virtual_host("blackhole", _port(placed)), ("*",), ())
    ]
    return RouteTable(placed[0].table, tuple(sorted(virtual_hosts, key=lambda host: host.name)))


def _set_apart(bound: VisibleVirtualService) -> bool:
    """Whether a host without routes needs a virtual host.

    Otherwise less specific listeners of the Gateway API would get its requests.
    """
    spec = bound.rule.resource
    return bound.rule.gateway_api and not (spec.http or spec.tls or spec.tcp)


def _port(placed: list[GatewayServerOnPort]) -> int:
    return placed[0].server.port.number


def _collapsed(hosts: dict[str, _Host], memo: ResultCache) -> list[VirtualHost]:
    """The virtual hosts. Names with the same routes become one, with the most specific as its name (Istio)."""
    together: dict[tuple[tuple[str, ...], bool], list[str]] = {}
    for name in sorted(hosts, key=specificity):
        together.setdefault(hosts[name].key, []).append(name)
    found = []
    for domains in together.values():
        host = hosts[domains[0]]
        empty = VirtualHost(
            compiler_names.virtual_host(domains[0], host.port), tuple(domains), routes=(), require_tls=host.secured
        )
        found.append(memo.call(_with_routes, empty, tuple(routes for _, routes in host.parts)))
    return found


def _with_routes(host: VirtualHost, parts: tuple[tuple[Route, ...], ...]) -> VirtualHost:
    """The routes of several VirtualServices in order, with those that match everything at the end."""
    routes = (route for part in parts for route in part)
    return attrs.evolve(host, routes=tuple(sorted(routes, key=lambda route: catches_all(route.match))))


def _used_clusters(listeners: Iterable[Listener], tables: Iterable[RouteTable]) -> set[str]:
    """The clusters that the routes use; a gateway needs no others."""
    found: set[str] = set()
    for listener in listeners:
        for chain in listener.chains:
            if chain.tcp is not None:
                found.update(name for name, _ in chain.tcp.clusters)
    for table in tables:
        for host in table.virtual_hosts:
            for route in host.routes:
                if isinstance(route.action, Forward):
                    found.update(each.cluster for each in route.action.clusters)
                    found.update(each.cluster for each in route.action.mirrors)
    return found
