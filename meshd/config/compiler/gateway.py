"""The listeners of a gateway with their filter chains and routes, for HTTP, TLS and TCP. Pure.

``servers.py`` selects the servers, and ``config/compiler/routes/tcp.py`` compiles the routes for TLS
passthrough and TCP. Plain HTTP servers of one port share a route table; each server that terminates HTTPS has its
own.

Source: Istio's ``pilot/pkg/networking/core/gateway.go`` (for TLS passthrough and TCP
``buildGatewayNetworkFiltersFromTLSRoutes`` and ``builtAutoPassthroughFilterChains``).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from operator import attrgetter

import attrs

from meshd.config.compiler import servers
from meshd.config.compiler.clusters import ExtraClusters
from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.http import ConnectionSettings, with_grpc_web
from meshd.config.compiler.inbound import InboundPolicies, SnapshotPart
from meshd.config.compiler.localhost import local_hosts
from meshd.config.compiler.nginx import compile_backends, password_secrets, subrequest_clusters, with_server_settings
from meshd.config.compiler.routes.matches import catches_all
from meshd.config.compiler.routes.split import VersionCookie
from meshd.config.compiler.routes.tcp import connection_match, tcp_route, tls_routes
from meshd.config.compiler.servers import GatewayServerOnPort, merge_servers, servers_of
from meshd.config.compiler.tls import downstream_tls, with_revocation_lists
from meshd.config.compiler.view import ProxyView
from meshd.config.kinds.networking.proxies import ServerTLSmode
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.model.discovery.membership import Target
from meshd.config.model.discovery.services import Service, protocol_of
from meshd.config.model.hosts import NameIndex, covers, is_ip, specificity
from meshd.config.model.resource import LAST_ROUTE, NamedResource, ServerAdditions
from meshd.config.model.routing.rules import VisibleVirtualService, destination_hosts, gateways_of, virtual_services
from meshd.features import load_part
from meshd.grouping import grouped
from meshd.protocol.snapshot import names
from meshd.protocol.snapshot.cluster import Cluster, EndpointGroup, by_name
from meshd.protocol.snapshot.filters import FilterSpec, RouteAuthorization
from meshd.protocol.snapshot.listener import DownstreamTls, FilterChain, FilterChainMatch, Listener, TcpProxy
from meshd.protocol.snapshot.matches import Direction, StringMatch
from meshd.protocol.snapshot.names import MESH_ALPN
from meshd.protocol.snapshot.root import certificate_files
from meshd.protocol.snapshot.route import Forward, Route, RouteTable, VirtualHost


def auto_passthrough(placed: GatewayServerOnPort) -> bool:
    """Whether a server forwards connections by the server name of mesh mTLS, without a VirtualService."""
    return placed.server.tls is not None and placed.server.tls.mode is ServerTLSmode.AUTO_PASSTHROUGH


def tcp_chains(
    view: ProxyView,
    placed: GatewayServerOnPort,
    rules: Iterable[VisibleVirtualService],
    common: FilterChain,
    taken: set[str],
) -> Iterator[FilterChain]:
    """The chain of a TCP server, or of a server that terminates TLS and forwards bytes; none without a tcp rule for it.

    The oldest rule gets all connections, whatever its hosts are. Routes of the Gateway API only get their own server
    names, so each of them has a chain.

    Args:
        view: Resolves the destinations of the rules.
        placed: The server.
        rules: The VirtualServices of its Gateway.
        common: The settings that all of its chains have.
        taken: As for ``passthrough_chains``.
    """
    for bound in filter(placed.shares_host, rules):
        rule = bound.rule
        proxy = tcp_route(view.bind(rule, placed.server.port.number, placed.name))
        if proxy is None:
            continue
        if common.tls is None or not rule.gateway_api:
            server_names = placed.server_names if common.tls is not None else ()
            yield attrs.evolve(common, match=FilterChainMatch(server_names=server_names), tcp=proxy)
            return
        sni_hosts = tuple(sorted({name.lower() for name in placed.common_hosts(bound)} - taken))
        if sni_hosts:
            taken.update(sni_hosts)
            name = f"{common.name}.{rule.name}.{rule.namespace}"
            yield attrs.evolve(common, name=name, match=connection_match(sni_hosts, ()), tcp=proxy)


def passthrough_chains(
    view: ProxyView,
    placed: GatewayServerOnPort,
    rules: Iterable[VisibleVirtualService],
    inbound_policies: tuple[FilterSpec, ...],
    taken: set[str],
) -> Iterator[FilterChain]:
    """TLS passthrough: the tls rules select the destination by server name.

    ``taken`` are the server names of this address that already have a chain; a match with one of them is omitted
    completely.
    """
    for bound in filter(placed.shares_host, rules):
        rule = bound.rule
        routes = [*tls_routes(view.bind(rule, placed.server.port.number, placed.name))]
        view.flow.usage.add((placed.table, rule), str(rule), len(routes))
        for number, (attributes, proxy) in enumerate(routes):
            sni_hosts = tuple(sorted({name.lower() for name in attributes.sniHosts}))
            if not taken.isdisjoint(sni_hosts):
                continue
            taken.update(sni_hosts)
            name = f"{placed.table}.{rule.name}.{rule.namespace}.{number}"
            yield FilterChain(name, connection_match(sni_hosts, ()), filters=inbound_policies, tcp=proxy)


# Gateways between networks, which forward mesh mTLS by its server name.


def compile_auto_passthrough_clusters(view: ProxyView, placed: Iterable[GatewayServerOnPort]) -> ExtraClusters:
    """The destinations of servers in AUTO_PASSTHROUGH mode.

    These are only endpoints that support mesh mTLS, because the forwarded connections use it. Other endpoints must
    not be reachable in this way.
    """
    hosts = [host for each in placed if auto_passthrough(each) for _, host in each.hosts]
    return _passthrough_clusters(view, _matching_services(view, hosts))


def compile_tunnel_clusters(view: ProxyView) -> ExtraClusters:
    """The same for the calls that come through tunnels. A caller may see services that the gateway does not see."""
    services = (view.mesh.named_service(host, view.scope.namespace) for host in view.mesh.by_host)
    return _passthrough_clusters(view, (each for each in services if each is not None and not each.external))


def _passthrough_clusters(view: ProxyView, services: Iterable[Service]) -> ExtraClusters:
    clusters: list[Cluster] = []
    groups: list[EndpointGroup] = []
    for service in services:
        # The two parts of a subset in a release have its server name.
        named = [each for each in view.clusters(service) if f"|{each.subset}|" in each.name]
        renamed = {cluster.name: _passthrough_name(cluster, service) for cluster in named}
        clusters += [attrs.evolve(cluster, name=renamed[cluster.name], tls=None, http2=False) for cluster in named]
        for group in view.endpoints(service, is_entry=True):
            if group.cluster in renamed:
                # Envoy cannot refuse a name that resolves to a loopback or link-local address.
                relayed = (each for each in group.endpoints if each.mtls and (is_ip(each.host) or not view.scope.envoy))
                groups.append(EndpointGroup(renamed[group.cluster], tuple(relayed)))
    return ExtraClusters(tuple(clusters), tuple(groups))


def _matching_services(view: ProxyView, hosts: list[str]) -> Iterator[Service]:
    for service in view.services.values() if hosts else ():
        if not service.external and any(covers(host, service.host) for host in hosts):
            yield service


def _passthrough_name(cluster: Cluster, service: Service) -> str:
    return names.server_name(cluster.port, cluster.subset, service.host)


def auto_passthrough_chains(view: ProxyView, placed: GatewayServerOnPort, taken: set[str]) -> Iterator[FilterChain]:
    """One chain for each port and subset of the services of a server's hosts.

    The server name must be that of the cluster, and the client must offer the mesh's ALPN, so that the gateway
    forwards only mesh mTLS. No policies apply here, because only the end of the connection can see the identity of
    the caller.
    """
    for service in _matching_services(view, [host for _, host in placed.hosts]):
        for cluster in view.clusters(service):
            name = _passthrough_name(cluster, service)
            if name not in taken:
                taken.add(name)
                match = FilterChainMatch(server_names=(name,), application_protocols=MESH_ALPN)
                yield FilterChain(name, match, tcp=TcpProxy.to(name))


# The configuration of a gateway: the listeners of its servers, and the VirtualServices for them.


@attrs.frozen
class _GatewayRules:
    """The VirtualServices of one Gateway, the oldest first, with an index of their hosts."""

    bound: tuple[VisibleVirtualService, ...]
    by_host: NameIndex[int]
    """Their positions in ``bound``."""


@attrs.define
class BoundRules:
    """Finds the VirtualServices of servers."""

    view: ProxyView
    _by_gateway: dict[str, _GatewayRules] = attrs.field(factory=dict, init=False)

    @cached_property
    def _candidates(self) -> Mapping[str, Iterable[NamedResource[VirtualService]]]:
        rules = self.view.mesh.virtual_services
        return grouped((name, rule) for rule in rules for name in dict.fromkeys(gateways_of(rule)))

    def __call__(self, placed: GatewayServerOnPort) -> tuple[VisibleVirtualService, ...]:
        """The VirtualServices of a server's Gateway that may have a host in common with the server, the oldest first."""
        gateway_rules = self._by_gateway.get(placed.name)
        if gateway_rules is None:
            among = self._candidates.get(placed.name, ())
            bound = virtual_services(self.view.mesh, self.view.scope.namespace, placed.name, among)
            pairs = ((host, index) for index, each in enumerate(bound) for host in each.hosts)
            gateway_rules = self._by_gateway[placed.name] = _GatewayRules(bound, NameIndex(pairs))
        positions = {index for _, host in placed.hosts for index in gateway_rules.by_host.overlapping(host)}
        return tuple(gateway_rules.bound[index] for index in sorted(positions))


@attrs.frozen
class TableServers:
    """The servers that share a route table."""

    servers: Sequence[GatewayServerOnPort]
    port: int = 0
    """The port for which their routes are compiled; 0 for that of each server."""

    @property
    def is_https(self) -> bool:
        """Only the table of ingress-nginx for HTTPS has a port of its own."""
        return bool(self.port) or self.servers[0].kind == servers.HTTPS


@attrs.frozen
class GatewayListeners:
    """The part of a gateway that does not depend on HTTP routes."""

    listeners: tuple[Listener, ...] = ()
    placed: Sequence[GatewayServerOnPort] = ()
    """All servers of the proxy."""
    served: Sequence[GatewayServerOnPort] = ()
    """Those without a conflict."""
    tables: Mapping[str, TableServers] = attrs.field(factory=dict)
    chains: Mapping[int, tuple[FilterChain, ...]] = attrs.field(factory=dict, eq=False)
    """By the id of their server. The servers for plain HTTP have none of their own."""

    @cached_property
    def gateways(self) -> frozenset[str]:
        """The names of the Gateways that select the proxy."""
        return frozenset([each.name for each in self.placed])


@attrs.frozen
class _Context:
    """The data for all listeners of one gateway."""

    view: ProxyView
    inbound_policies: InboundPolicies
    connection_settings: ConnectionSettings
    placed: Sequence[GatewayServerOnPort]
    rules: BoundRules
    earlier: GatewayListeners
    tables: dict[str, TableServers] = attrs.field(factory=dict)
    chains: dict[int, tuple[FilterChain, ...]] = attrs.field(factory=dict)


@attrs.frozen
class CompiledGateway:
    """The configuration of a gateway, in the form in which ``gateway_updates.py`` changes it."""

    listeners: GatewayListeners
    tables: Mapping[str, RouteTable]
    clusters: tuple[Cluster, ...]
    """Those of services, sorted by name."""
    backends: ExtraClusters
    """The clusters of ingress-nginx, sorted by name."""
    passthrough: ExtraClusters | None
    """None without a server in AUTO_PASSTHROUGH mode."""
    uses: Counter[str]
    """The number of references to each cluster."""
    passwords: Counter[str]
    """The same for the secrets for basic authentication."""
    local_hosts: Counter[StringMatch]
    """The same for the authorities of sites at ``localhost``."""
    has_backend_certificates: bool

    @property
    def part(self) -> SnapshotPart:
        """The result."""
        passthrough = self.passthrough or ExtraClusters((), ())
        return SnapshotPart(
            listeners=self.listeners.listeners,
            tables=tuple(self.tables.values()),
            clusters=(*self.clusters, *passthrough.clusters, *self.backends.clusters),
            endpoints=(*passthrough.endpoints, *self.backends.endpoints),
            routed=frozenset(self.uses),
        )


def compile_gateway(view: ProxyView, targets: tuple[Target, ...], inbound_policies: InboundPolicies) -> CompiledGateway:
    """The complete configuration of a gateway whose workload has these services."""
    rules, all_servers = BoundRules(view), tuple(servers_of(view.mesh.gateways, view.scope, targets))
    listeners = compile_listeners(rules, all_servers, inbound_policies, GatewayListeners())
    tables = {name: route_table(rules, name, each) for name, each in listeners.tables.items()}
    proxies = (chain.tcp for listener in listeners.listeners for chain in listener.chains if chain.tcp is not None)
    uses = Counter(name for proxy in proxies for name, _ in proxy.clusters)
    routed, served = [host for table in tables.values() for host in table.virtual_hosts], listeners.served
    uses.update(used_clusters(routed))
    hosts = {name.rpartition("|")[2] for name in uses}
    services = (each for host, each in view.services.items() if host in hosts)
    clusters = routed_clusters(view, services, uses, _backend_certificates(rules, served))
    return CompiledGateway(
        listeners,
        tables,
        by_name(clusters),
        compile_backends(view, uses),
        compile_auto_passthrough_clusters(view, served) if any(map(auto_passthrough, served)) else None,
        uses=uses,
        passwords=Counter(password_secrets(routed)),
        local_hosts=Counter(local_hosts(routed)),
        has_backend_certificates=any(map(has_backend_certificate, served)),
    )


def compile_listeners(
    rules: BoundRules,
    all_servers: Sequence[GatewayServerOnPort],
    inbound_policies: InboundPolicies,
    earlier: GatewayListeners,
) -> GatewayListeners:
    """The listeners for all servers of a proxy. A server that is in ``earlier`` keeps its chains."""
    view = rules.view
    context = _Context(view, inbound_policies, ConnectionSettings.of(view.own_config), all_servers, rules, earlier)
    by_address = merge_servers(all_servers)
    listeners: list[Listener] = []
    for (address, port), placed in by_address.items():
        binds = {each.server.bind for each in placed}
        bind = binds.pop() if len(binds) == 1 else address
        chains = _separate_by_transport(_serve_addresses(_chains(context, placed)), placed)
        if chains:
            numbers = tuple(sorted({each.server.port.number for each in placed} - {port}))
            settings = (context.connection_settings, *_server_additions(placed))
            proxy_protocol = any(map(attrgetter("proxy_protocol"), settings))
            senders = next((each.proxy_senders for each in _server_additions(placed)), None)
            listener = Listener(
                names.listener(bind, port), port, Direction.GATEWAY, chains, host=bind, proxy_senders=senders
            )
            listeners.append(attrs.evolve(listener, server_ports=numbers, proxy_protocol=proxy_protocol))
    served = [each for placed in by_address.values() for each in placed]
    return GatewayListeners(tuple(listeners), all_servers, served, context.tables, context.chains)


def routed_clusters(
    view: ProxyView, services: Iterable[Service], used: Collection[str], certificates: Mapping[str, str]
) -> list[Cluster]:
    """The clusters of some services that routes use; a gateway needs no others."""
    clusters = (each for service in services for each in view.clusters(service, certificates.get(service.host, "")))
    return [cluster for cluster in clusters if cluster.name in used]


def _backend_certificates(rules: BoundRules, served: Sequence[GatewayServerOnPort]) -> dict[str, str]:
    """The client certificate for each service: that of a Gateway whose routes lead to it.

    Gateways that share a proxy share its connections, so one of them decides. Routes in the service's own namespace
    come first, because those of others can name any host. Then the oldest Gateway with a certificate wins.
    """
    if not any(map(has_backend_certificate, served)):
        return {}
    view, candidates = rules.view, []
    for placed in served:
        gateway = placed.gateway
        certificate = "" if gateway.parent is None else gateway.parent.backend_certificate
        for bound in filter(placed.shares_host, rules(placed)):
            hosts = (view.aliases.get(host, host) for host in destination_hosts(bound.rule))
            for service in filter(None, map(view.services.get, hosts)):
                is_foreign = bound.rule.namespace != service.namespace
                candidates.append(((is_foreign, not certificate, gateway.age_key), service.host, certificate))
    return {host: certificate for _, host, certificate in sorted(candidates, reverse=True)}


def has_backend_certificate(placed: GatewayServerOnPort) -> bool:
    """Whether the Gateway of a server has a client certificate for its backends."""
    parent = placed.gateway.parent
    return parent is not None and bool(parent.backend_certificate)


def _serve_addresses(chains: tuple[FilterChain, ...]) -> tuple[FilterChain, ...]:
    """A client sends no server name for an IP address. The first server with such a host gets these connections.

    A chain cannot match only the lack of a name, so it also gets unknown names. A server for all hosts keeps both.
    """
    if any(not chain.match.server_names and _expects_tls(chain) for chain in chains):
        return chains
    for index, chain in enumerate(chains):
        host_names = tuple(name for name in chain.match.server_names if not is_ip(name))
        if chain.tls is None or host_names == chain.match.server_names:
            continue
        if chain.tls.certificate == certificate_files("", ""):
            # Automatic certificates are only for names.
            continue
        nameless = attrs.evolve(chain, match=attrs.evolve(chain.match, server_names=()))
        if not host_names:
            return (*chains[:index], nameless, *chains[index + 1 :])
        named = attrs.evolve(chain, match=attrs.evolve(chain.match, server_names=host_names))
        # A connection finds its chain in the next configuration by its name, so each chain needs its own.
        return (*chains[:index], named, attrs.evolve(nameless, name=f"{chain.name}.address"), *chains[index + 1 :])
    return chains


def _expects_tls(chain: FilterChain) -> bool:
    return chain.tls is not None or chain.name.startswith(f"{servers.SNI}.")


def _separate_by_transport(
    chains: tuple[FilterChain, ...], placed: list[GatewayServerOnPort]
) -> tuple[FilterChain, ...]:
    """One server for all hosts in plain text, and one with TLS: the proxy distinguishes them by the first bytes."""
    plaintext = {each.table for each in placed if each.kind in {servers.HTTP, servers.TCP}}
    if not plaintext or not any(chain.name in plaintext for chain in chains):
        return chains
    tls_match = FilterChainMatch(transport_protocol="tls")
    any_connection = FilterChainMatch()
    return tuple(
        attrs.evolve(each, match=tls_match) if each.match == any_connection and each.name not in plaintext else each
        for each in chains
    )


def _chains(context: _Context, placed: list[GatewayServerOnPort]) -> tuple[FilterChain, ...]:
    """The filter chains of one address. The context gets them, too, and the servers of their route tables."""
    all_chains: list[FilterChain] = []
    if plaintext := [each for each in placed if each.kind == servers.HTTP]:
        context.tables[plaintext[0].table] = TableServers(plaintext)
        chain, additions = _http_chain(context, plaintext[0], None), _server_additions(plaintext)
        all_chains.append(with_server_settings(chain, additions[0]) if additions else chain)
    # Only one server of a port can get the connections for unknown names.
    default = next((each for each in placed if each.server.tls and not each.server_names), None)
    taken: set[str] = set()
    for each in placed:
        of_nginx = each.kind == servers.HTTPS and each.gateway.server_additions is not None
        if each.kind == servers.HTTP or (of_nginx and not each.server_names and each is not default):
            continue
        cached = context.earlier.chains.get(id(each))
        chains = context.chains[id(each)] = tuple(_server_chains(context, each, taken)) if cached is None else cached
        all_chains += chains
        http = chains[0].http if chains else None
        if http is not None and not http.shares_hosts:
            context.tables[each.table] = context.earlier.tables[each.table] if cached else TableServers([each])
        elif http is not None and http.route_table not in context.tables:
            context.tables[http.route_table] = _servers_of_controller(context, each)
    return tuple(all_chains)


def _server_chains(context: _Context, placed: GatewayServerOnPort, taken: set[str]) -> Iterable[FilterChain]:
    view, tcp = context.view, context.inbound_policies.tcp
    if placed.kind == servers.SNI and auto_passthrough(placed):
        return auto_passthrough_chains(view, placed, taken)
    if placed.kind == servers.SNI:
        return passthrough_chains(view, placed, context.rules(placed), tcp, taken)
    tls, additions = _server_tls(context, placed), placed.gateway.server_additions
    if placed.kind == servers.HTTPS:
        chain = _http_chain(context, placed, tls)
        return (chain if additions is None else _nginx_chain(chain, additions, placed.gateway.namespace),)
    chains = tcp_chains(view, placed, context.rules(placed), FilterChain(placed.table, tls=tls, filters=tcp), taken)
    return chains if additions is None else [with_server_settings(each, additions) for each in chains]


def _server_additions(placed: Iterable[GatewayServerOnPort]) -> list[ServerAdditions]:
    return [each.gateway.server_additions for each in placed if each.gateway.server_additions is not None]


def _nginx_chain(chain: FilterChain, additions: ServerAdditions, namespace: str) -> FilterChain:
    """The chain of a host of ingress-nginx. The Host header selects among all hosts of its controller.

    A server that requests client certificates has only its own host, because other hosts may trust other authorities.
    """
    assert chain.http is not None
    if chain.tls is None or not chain.tls.validation:
        name = f"https.443.https.ingress-nginx_{additions.class_name}.{namespace}"
        chain = attrs.evolve(chain, http=attrs.evolve(chain.http, route_table=name, shares_hosts=True))
    return with_server_settings(chain, additions)


def _servers_of_controller(context: _Context, https_server: GatewayServerOnPort) -> TableServers:
    """All hosts of a controller have a server for plain HTTP, so these servers also give its routes for HTTPS."""
    [additions] = _server_additions((https_server,))
    plaintext = [
        each
        for each in context.placed
        if each.kind == servers.HTTP
        and (other := each.gateway.server_additions)
        and other.class_name == additions.class_name
    ]
    return TableServers(plaintext, https_server.server.port.number)


def _server_tls(context: _Context, placed: GatewayServerOnPort) -> DownstreamTls | None:
    settings = placed.server.tls
    if settings is None:
        return None
    scope = context.view.scope
    domains = context.connection_settings.trust_domains(scope)
    tls = downstream_tls(
        settings, domains, http=placed.kind == servers.HTTPS, connection_settings=context.connection_settings
    )
    return with_revocation_lists(tls, context.view.mesh.secrets, scope.namespace)


def _http_chain(context: _Context, placed: GatewayServerOnPort, tls: DownstreamTls | None) -> FilterChain:
    filters = with_grpc_web(context.inbound_policies.http, protocol_of(0, "", placed.server.port.protocol))
    manager = attrs.evolve(context.connection_settings.gateway_http(), route_table=placed.table, filters=filters)
    match = FilterChainMatch() if tls is None else FilterChainMatch(server_names=placed.server_names)
    return FilterChain(placed.table, match, tls=tls, http=manager)


# Route tables.


@attrs.define
class _Host:
    """A virtual host that is being built."""

    port: int
    """The port of the first server with it, which is a part of its name."""
    parts: dict[str, tuple[Route, ...]] = attrs.field(factory=dict)
    """The routes of its VirtualServices, each with its Gateway, in order."""
    generated: dict[str, tuple[Route, ...]] = attrs.field(factory=dict)
    """The same for the VirtualServices that meshd has generated."""
    redirect_status: int = 0
    """The status of its redirect to HTTPS; 0 if it has none."""
    cookies: tuple[VersionCookie, ...] = ()

    @property
    def key(self) -> tuple[tuple[str, ...], int]:
        """Equal for hosts with the same VirtualServices, which have the same routes."""
        return (*self.parts, *self.generated), self.redirect_status


def route_table(rules: BoundRules, name: str, table: TableServers) -> RouteTable:
    """The table of some servers."""
    port = table.port or table.servers[0].server.port.number
    black_hole = VirtualHost(names.virtual_host("blackhole", port), ("*",), ())
    return RouteTable(name, virtual_hosts(rules, table) or (black_hole,))


def virtual_hosts(rules: BoundRules, table: TableServers) -> tuple[VirtualHost, ...]:
    """The virtual hosts of servers that share a table, sorted by name."""
    routes: dict[str, tuple[Route, ...]] = {}
    hosts: dict[str, _Host] = {}
    for server in table.servers:
        port = table.port or server.server.port.number
        for bound in rules(server):
            host_names = tuple(dict.fromkeys(host.lower() for host in server.common_hosts(bound)))
            if not host_names:
                continue
            # A VirtualService uses the first server of a Gateway on which it has routes (Istio).
            source = f"{server.name} {bound.rule} {' '.join(bound.hosts)}"
            if not routes.get(source):
                routes[source] = rules.view.routes(bound.rule, port, server.name)
            if not routes[source] and not _needs_empty_host(bound):
                continue
            for name in host_names:
                host = hosts.setdefault(name, _Host(port))
                parts = host.generated if bound.rule.is_generated else host.parts
                parts.setdefault(source, routes[source])
                cookies = rules.view.destinations(bound.rule).cookies
                host.cookies += tuple(attrs.evolve(cookie, is_https=table.is_https) for cookie in cookies)
                host.redirect_status = host.redirect_status or server.redirect_status
        if server.redirect_status:
            for _, name in server.hosts:
                host = hosts.setdefault(name.lower(), _Host(port))
                host.redirect_status = host.redirect_status or server.redirect_status
    return tuple(sorted(_merge_hosts(hosts, rules.view.flow, table), key=lambda host: host.name))


def _needs_empty_host(bound: VisibleVirtualService) -> bool:
    """Whether a host without routes needs a virtual host.

    Otherwise less specific listeners of the Gateway API would get its requests.
    """
    spec = bound.rule.resource
    return bound.rule.gateway_api and not (spec.http or spec.tls or spec.tcp)


def _merge_hosts(hosts: dict[str, _Host], flow: MeshDataflow, table: TableServers) -> list[VirtualHost]:
    """The virtual hosts. Names with the same routes become one, with the most specific as its name (Istio)."""
    by_routes = grouped((hosts[name].key, name) for name in sorted(hosts, key=specificity))
    merged = []
    for domains in by_routes.values():
        host = hosts[domains[0]]
        empty = VirtualHost(names.virtual_host(domains[0], host.port), tuple(domains), routes=())
        if host.redirect_status:
            empty = attrs.evolve(empty, require_tls=True, tls_status=host.redirect_status)
        merged.append(flow.call(_with_routes, empty, tuple(host.parts.values()), tuple(host.generated.values())))
        if host.cookies:
            merged[-1] = flow.call(load_part("rollouts", "browser_routes"), merged[-1], host.cookies)
        flow.usage.add((table.servers[0].table, empty.name), merged[-1], len(merged[-1].routes))
    return merged


def _with_routes(host: VirtualHost, *groups: tuple[tuple[Route, ...], ...]) -> VirtualHost:
    """The routes of several groups of VirtualServices in order. In each group, those that match everything come last."""
    routes: list[Route] = []
    for parts in groups:
        routes += sorted((route for part in parts for route in part), key=lambda route: catches_all(route.match))
    return attrs.evolve(host, routes=tuple(sorted(routes, key=lambda route: route.name == LAST_ROUTE)))


def used_clusters(hosts: Collection[VirtualHost]) -> Iterator[str]:
    """The cluster of each reference in the routes of some virtual hosts."""
    yield from subrequest_clusters(hosts)
    filters = (each for host in hosts for route in host.routes for each in route.filters)
    yield from (each.authorization.cluster for each in filters if isinstance(each, RouteAuthorization))
    for action in (route.action for host in hosts for route in host.routes):
        if isinstance(action, Forward):
            yield from (each.cluster for each in action.clusters)
            # A retry may use the stable version, even if it has no share.
            yield from filter(None, (names.stable_cluster(each.cluster) for each in action.clusters))
            yield from (each.cluster for each in action.mirrors)
            yield from () if action.fallback is None else (action.fallback.cluster,)
