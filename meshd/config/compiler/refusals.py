"""Makes a snapshot refuse the traffic that meshd cannot protect as configured (``config/model/unsupported``). Pure.

The result has only parts that every proxy and Envoy support: DENY policies on filter chains, routes with a direct
response, and clusters without endpoints. A proxy that got an unknown part would keep its old, open configuration.
Outbound requests are refused by their routes, because explicit proxy ports and ``--bind`` use the route tables but
not the filter chains.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable

import attrs

from meshd.config.compiler.clusters import closed_cluster
from meshd.config.compiler.servers import servers_of
from meshd.config.compiler.view import ProxyView
from meshd.config.model.discovery.membership import Target
from meshd.config.model.gateway_api.annotations import GATEWAY_NAME
from meshd.config.model.hosts import covers
from meshd.config.model.replacement import (
    replaced_namespace,
    selects_labels,
)
from meshd.config.model.unsupported.parts import (
    ACTIONS,
    REFUSAL_BODY,
    REFUSAL_STATUS,
    Chains,
    Clusters,
    Routes,
    Selection,
    TrafficRefusal,
    Workloads,
)
from meshd.protocol.snapshot import names
from meshd.protocol.snapshot.cluster import Cluster
from meshd.protocol.snapshot.envoy import ISTIO_PORTS
from meshd.protocol.snapshot.filters import Authorization, AuthorizationPolicy, AuthorizationRule, FilterSpec
from meshd.protocol.snapshot.listener import FilterChain, Listener, TcpProxy
from meshd.protocol.snapshot.matches import Direction, RouteMatch
from meshd.protocol.snapshot.names import parse_cluster_name
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import DirectResponse, Route, RouteTable, VirtualHost


def refusals_for(view: ProxyView, direction: Direction) -> tuple[TrafficRefusal, ...]:
    """The refusals for one side of a proxy. They name no workloads any more, so that proxies can share results."""

    def applies(selection: Selection) -> bool:
        # The inbound side of a gateway's Service is the gateway.
        is_gateway_service = direction is Direction.GATEWAY and _is_own_service(selection, view.targets)
        return (is_gateway_service or direction in selection.directions) and selects_proxy(selection.workloads, view)

    def narrowed(selection: Selection) -> Selection:
        is_gateway_service = direction not in selection.directions
        return Selection(Workloads(), frozenset({direction}), Chains() if is_gateway_service else selection.traffic)

    run_by_envoy = {each.refusal for each in view.mesh.raw_resources} if view.scope.envoy else set()

    def is_carried_out(refusal: TrafficRefusal) -> bool:
        return refusal.name in run_by_envoy if view.scope.envoy else refusal.translated

    return tuple(
        attrs.evolve(
            each,
            selection=narrowed(each.selection),
            exemptions=tuple(map(narrowed, filter(applies, each.exemptions))),
        )
        for each in view.mesh.refusals
        if applies(each.selection) and not is_carried_out(each)
    )


def _is_own_service(selection: Selection, targets: Iterable[Target]) -> bool:
    clusters = selection.traffic
    if not isinstance(clusters, Clusters) or clusters.plaintext or Direction.INBOUND not in selection.directions:
        return False
    return _has_service(clusters, targets)


def _has_service(clusters: Clusters, targets: Iterable[Target]) -> bool:
    services = (each.service for each in targets)
    return any(each.host == clusters.service and clusters.namespace in {"", each.namespace} for each in services)


def _is_overridden(workloads: Workloads, view: ProxyView) -> bool:
    """Whether the Sidecar of a proxy has priority over ``Workloads.default_of``."""
    if not workloads.default_of or (sidecar := view.own_sidecar) is None:
        return False
    if workloads.default_of == "MeshConfig":
        return sidecar.resource.outboundTrafficPolicy is not None
    selector = sidecar.resource.workloadSelector
    return bool(selector and selector.labels) or sidecar.namespace not in {
        workloads.namespace,
        view.mesh.root_namespace,
    }


def selects_proxy(workloads: Workloads, view: ProxyView) -> bool:
    """Whether a proxy is one of these workloads."""
    scope = view.scope
    labels = dict(scope.labels)
    if not workloads.gateway:
        namespaces = ("", scope.namespace, replaced_namespace(scope.namespace, labels))
        in_namespace = workloads.namespace in namespaces and scope.namespace not in workloads.excluded_namespaces
        return in_namespace and selects_labels(workloads.labels, labels) and not _is_overridden(workloads, view)
    # A proxy may serve a Gateway without having its name as a label.
    servers = servers_of(view.mesh.gateways, scope, view.targets) if view.is_gateway else ()
    served = {(parent.namespace, parent.name) for each in servers if (parent := each.gateway.parent) is not None}
    gateway = (workloads.namespace, workloads.gateway)
    return not workloads.unnamed if gateway == (scope.namespace, labels.get(GATEWAY_NAME)) else gateway in served


def refuse_traffic(
    snapshot: Snapshot, refusals: Iterable[TrafficRefusal], targets: tuple[Target, ...] = ()
) -> Snapshot:
    """One side of a proxy with the result of ``refusals_for``. ``targets`` are the services of its workload."""
    for refusal in refusals:
        traffic = refusal.selection.traffic
        if isinstance(traffic, Routes):
            snapshot = _refuse_routes(snapshot, refusal, traffic, None)
        elif isinstance(traffic, Chains):
            snapshot = _refuse_chains(snapshot, refusal, chain_test(snapshot, traffic))
        elif Direction.INBOUND in refusal.selection.directions:
            snapshot = _refuse_chains(snapshot, refusal, _inbound_test(traffic, targets))
        else:
            snapshot = _refuse_clusters(snapshot, refusal, traffic)
    return snapshot


def refused_clusters(snapshot: Snapshot, refusals: Iterable[TrafficRefusal]) -> frozenset[str]:
    """The names of the clusters that ``refuse_traffic`` leaves without endpoints."""
    outbound = (each.selection.traffic for each in refusals if Direction.INBOUND not in each.selection.directions)
    selected = [each for each in outbound if isinstance(each, Clusters)]
    return frozenset(
        cluster.name for each in selected for cluster in snapshot.clusters if _matches_cluster(each, cluster)
    )


ChainTest = Callable[[Listener, FilterChain], bool]


def _listener_ports(snapshot: Snapshot, listener: Listener) -> set[int]:
    """The numbers by which a patch may name the port of a listener."""
    ports = {listener.port, *listener.server_ports}
    if listener.direction is Direction.GATEWAY:
        ports |= {ISTIO_PORTS[each] for each in ports & ISTIO_PORTS.keys()} - {each.port for each in snapshot.listeners}
    return ports


def matches_listener(snapshot: Snapshot, chains: Chains, listener: Listener) -> bool:
    """Whether the conditions for listeners match."""
    ports = _listener_ports(snapshot, listener)
    listener_names = {listener.name, *(names.listener(listener.host, each) for each in ports)}
    return chains.port in {0, *ports} and chains.listener in {"", *listener_names}


def chain_test(snapshot: Snapshot, chains: Chains) -> ChainTest:
    """A function that decides whether a filter chain is one of these."""

    def test(listener: Listener, chain: FilterChain) -> bool:
        match = chain.match
        ports = (
            {match.destination_port} if listener.direction is Direction.INBOUND else _listener_ports(snapshot, listener)
        )
        listener_names = {listener.name, *(names.listener(listener.host, each) for each in ports)}
        transport = match.transport_protocol or ("tls" if chain.tls is not None or match.server_names else "")
        return (
            (chains.http if chain.http is not None else chains.tcp)
            and chains.port in {0, *ports}
            and chains.listener in {"", *listener_names}
            and chains.name in {"", *chain.patch_names}
            and chains.server_name in {"", *match.server_names}
            and chains.transport in {"", transport}
            and (not chains.origin or (chain.tcp is not None and chain.tcp.origin.resource == chains.origin))
            and set(chains.protocols) <= set(match.application_protocols)
        )

    if not (chains.server_name or chains.transport):
        return test
    # The listener of a service needs no server name, but its chain stands for the one that has it at the port.
    by_server_name = {
        chain.name
        for listener in snapshot.listeners
        for chain in listener.chains
        if chain.match.server_names and test(listener, chain)
    }
    return lambda listener, chain: test(listener, chain) or (bool(listener.service) and chain.name in by_server_name)


def _inbound_test(clusters: Clusters, targets: tuple[Target, ...]) -> ChainTest:
    def test(_listener: Listener, chain: FilterChain) -> bool:
        port = chain.match.destination_port
        port_targets = [each for each in targets if each.number == port]
        hosts = {each.service.host for each in port_targets}
        name = names.inbound_cluster(port) if port else names.INBOUND_PASSTHROUGH
        return (
            clusters.name in {"", name}
            and (not clusters.service or _has_service(clusters, port_targets))
            and not clusters.subset
            and clusters.port in {0, port, *(each.port.number for each in port_targets)}
            and clusters.port_name in {"", *(each.port.name for each in port_targets)}
            and not (hosts and hosts.issubset(clusters.excluded_services))
            and not (clusters.plaintext and chain.tls is not None and chain.tls.of_the_mesh)
        )

    return test


def _refuse_chains(snapshot: Snapshot, refusal: TrafficRefusal, test: ChainTest) -> Snapshot:
    tables: set[str] = set()

    def refused(listener: Listener, chain: FilterChain) -> FilterChain:
        if not test(listener, chain):
            return chain
        outbound = listener.direction is Direction.OUTBOUND
        if chain.http is None:
            closed = TcpProxy(((refusal.name, 1),), missing=((refusal.name, refusal.reason),))
            return attrs.evolve(
                chain, filters=_with_deny_policy(chain.filters, refusal), tcp=closed if outbound else chain.tcp
            )
        if outbound or refusal.exemptions:
            tables.update((chain.http.route_table, str(listener.port)))
            return chain
        return with_http_10(
            attrs.evolve(chain, http=attrs.evolve(chain.http, filters=_with_deny_policy(chain.http.filters, refusal)))
        )

    snapshot = with_chains(snapshot, refused)
    return _refuse_routes(snapshot, refusal, Routes(), tables) if tables else snapshot


def with_chains(snapshot: Snapshot, change: Callable[[Listener, FilterChain], FilterChain]) -> Snapshot:
    """The snapshot with the result of a function for each filter chain."""

    def changed(listener: Listener) -> Listener:
        new = listener.map_chains(lambda chain: change(listener, chain))
        # The encoder recognizes unchanged parts by their identity.
        return listener if new == listener else new

    return attrs.evolve(snapshot, listeners=tuple(map(changed, snapshot.listeners)))


def with_http_10(chain: FilterChain) -> FilterChain:
    """A chain that also gets HTTP/1.0. After protocol detection, a proxy would forward such requests as TCP."""
    if chain.http is None or not chain.match.application_protocols or chain.tls is not None:
        return chain
    return attrs.evolve(chain, http=attrs.evolve(chain.http, accept_http_10=True))


def _with_deny_policy(filters: tuple[FilterSpec, ...], refusal: TrafficRefusal) -> tuple[FilterSpec, ...]:
    policy = AuthorizationPolicy(refusal.name, (AuthorizationRule(),), reason=refusal.reason)
    authz = next((each for each in filters if isinstance(each, Authorization)), Authorization())
    if any(each.name == policy.name for each in authz.deny):
        return filters
    return (*(each for each in filters if each is not authz), attrs.evolve(authz, deny=(policy, *authz.deny)))


def _refuse_routes(
    snapshot: Snapshot, refusal: TrafficRefusal, routes: Routes, table_names: Collection[str] | None
) -> Snapshot:
    """``table_names``: the route tables that may change; None for all."""
    ports = table_ports(snapshot)
    changed: set[str] = set()
    displaced: set[str] = set()

    def refused(table: RouteTable) -> RouteTable:
        of_table = ports[table.name]
        may_change = table_names is None or table.name in table_names
        if not may_change or not matches_table(routes, table.name, of_table):
            return table
        exempt = [each.traffic for each in refusal.exemptions if isinstance(each.traffic, Routes)]
        exempt = [each for each in exempt if matches_table(each, table.name, of_table)]
        if routes.new_domains:
            hosts = _with_domains(table.virtual_hosts, refusal, routes.new_domains)
            domains = {each.name: each.domains for each in hosts}
            displaced.update(each.name for each in table.virtual_hosts if each.domains != domains.get(each.name))
        elif routes.listener_host:
            hosts = tuple(part for each in table.virtual_hosts for part in _refuse_listener(each, refusal, routes))
        else:
            hosts = tuple(_refuse_host(each, refusal, routes, exempt, of_table) for each in table.virtual_hosts)
        if hosts == table.virtual_hosts:
            return table
        changed.add(table.name)
        return RouteTable(table.name, hosts)

    def refused_chain(_listener: Listener, chain: FilterChain) -> FilterChain:
        if chain.http is None or chain.http.route_table not in changed:
            return chain
        if chain.http.virtual_host in displaced:
            # The listener of a service ignores domains, and would bypass the refusal.
            chain = attrs.evolve(chain, http=attrs.evolve(chain.http, virtual_host=refusal.name))
        return with_http_10(chain)

    return with_chains(attrs.evolve(snapshot, route_tables=tuple(map(refused, snapshot.route_tables))), refused_chain)


def table_ports(snapshot: Snapshot) -> dict[str, set[int]]:
    """The numbers by which a patch may name the port of each route table."""
    ports: dict[str, set[int]] = {}
    for listener in snapshot.listeners:
        for chain in listener.every_chain:
            if chain.http is not None and listener.direction is Direction.GATEWAY:
                ports.setdefault(chain.http.route_table, set()).update(_listener_ports(snapshot, listener))
    return {each.name: ports.get(each.name) or _port_in_name(each.name) for each in snapshot.route_tables}


def _port_in_name(table: str) -> set[int]:
    """The port of a sidecar's route table: ``9080``, ``reviews:9080`` or ``inbound|9080||``."""
    port = table.removeprefix("inbound|").rstrip("|").rpartition(":")[2]
    return {int(port)} if port.isdecimal() else set()


def matches_table(routes: Routes, name: str, ports: set[int]) -> bool:
    """Whether the conditions for route tables match."""
    namespace, _, gateway = routes.gateway.partition("/")
    # Istio reads the port name and the Gateway only from the names of tables for HTTPS, and only at gateways.
    of_gateway = name.startswith(("http.", "https."))
    return (
        routes.port in {0, *ports}
        and routes.table in {"", name, *(f"http.{each}" for each in ports if name.startswith("http."))}
        and not (of_gateway and routes.port_name and f".{routes.port_name}." not in name)
        and not (of_gateway and routes.gateway and f".{gateway}.{namespace}." not in f"{name}.")
    )


def names_of_host(host: VirtualHost, ports: set[int], *, exactly: bool) -> set[str]:
    """The names by which a patch can select a virtual host. Without ``exactly``, the name of each merged host counts."""
    domains = host.domains[:1] if exactly and not host.service else host.domains
    return {host.name, *(f"{domain}:{port}" for domain in domains for port in ports)}


def matches_host(routes: Routes, host: VirtualHost, ports: set[int], *, exactly: bool) -> bool:
    """Whether the conditions for hosts match."""
    host_names = names_of_host(host, ports, exactly=exactly)
    with_ports = {f"{domain}:{port}" for domain in host.domains for port in ports}
    return routes.virtual_host in {"", *host_names} and routes.domain.lower() in {"", *host.domains, *with_ports}


def matches_route(routes: Routes, route: Route) -> bool:
    """Whether the conditions for single routes match."""
    return (
        routes.name in {"", route.name}
        and routes.origin in {"", route.origin.resource}
        and isinstance(route.action, ACTIONS.get(routes.action, object))
    )


def _refuse_host(
    host: VirtualHost, refusal: TrafficRefusal, routes: Routes, exempt: list[Routes], ports: set[int]
) -> VirtualHost:
    if not matches_host(routes, host, ports, exactly=False):
        return host
    if routes.new_path is not None:
        return attrs.evolve(host, routes=(_refusing_route(refusal, RouteMatch(path=routes.new_path)), *host.routes))
    exempt = [each for each in exempt if matches_host(each, host, ports, exactly=True)]

    def refused(route: Route) -> Route:
        if not matches_route(routes, route) or any(matches_route(each, route) for each in exempt):
            return route
        return attrs.evolve(_refusing_route(refusal, route.match), origin=route.origin)

    new = tuple(map(refused, host.routes))
    return host if new == host.routes else attrs.evolve(host, routes=new)


def _refuse_listener(host: VirtualHost, refusal: TrafficRefusal, routes: Routes) -> tuple[VirtualHost, ...]:
    """A virtual host, split in two if only some of its domains belong to the listener."""

    def belongs(domain: str) -> bool:
        covering = [each for each in routes.port_hosts if covers(each, domain)]
        return max(covering, key=lambda each: len(each.lstrip("*")), default="") == routes.listener_host

    domains = tuple(filter(belongs, host.domains))
    refused = _refuse_host(host, refusal, routes, [], set()) if domains else host
    if refused is host or domains == host.domains:
        return (refused,)
    others = tuple(domain for domain in host.domains if domain not in domains)
    return attrs.evolve(host, domains=others), attrs.evolve(
        refused, name=f"{refusal.name}:{domains[0]}", domains=domains
    )


def _with_domains(
    hosts: tuple[VirtualHost, ...], refusal: TrafficRefusal, domains: tuple[str, ...]
) -> tuple[VirtualHost, ...]:
    """The virtual hosts, with a new one that takes some domains and refuses their requests."""
    taken = {re.sub(r":[0-9*]*$", "", each) for each in domains} - {""}
    taken |= {domain for each in hosts if each.name == refusal.name for domain in each.domains}
    others = (attrs.evolve(each, domains=tuple(one for one in each.domains if one not in taken)) for each in hosts)
    new = VirtualHost(refusal.name, tuple(sorted(taken)), (_refusing_route(refusal, RouteMatch()),))
    return tuple(each for each in (*others, new) if each.domains)


def _refusing_route(refusal: TrafficRefusal, match: RouteMatch) -> Route:
    return Route(refusal.name, match, DirectResponse(REFUSAL_STATUS, REFUSAL_BODY, refusal.reason))


def _refuse_clusters(snapshot: Snapshot, refusal: TrafficRefusal, clusters: Clusters) -> Snapshot:
    cluster_names = {each.name for each in snapshot.clusters if _matches_cluster(clusters, each)}
    if not cluster_names:
        return snapshot

    return attrs.evolve(
        snapshot,
        clusters=tuple(
            closed_cluster(each, refusal.reason) if each.name in cluster_names else each for each in snapshot.clusters
        ),
        endpoints=tuple(
            attrs.evolve(each, endpoints=()) if each.cluster in cluster_names else each for each in snapshot.endpoints
        ),
    )


def _matches_cluster(clusters: Clusters, cluster: Cluster) -> bool:
    if clusters.name:
        return clusters.name in {cluster.name, names.without_rollout(cluster.name)}
    name = parse_cluster_name(cluster.name)
    return (
        name is not None
        and name.direction == "outbound"
        and clusters.service in {"", name.host, cluster.service}
        and clusters.namespace in {"", cluster.service_namespace}
        and clusters.subset in {"", name.subset}
        and clusters.port in {0, cluster.port}
    )
