"""The outbound side of a sidecar: listeners, route tables, clusters and endpoints of the visible services. Pure.

Source: Istio's ``pilot/pkg/networking/core/listener.go`` (``buildSidecarOutboundListeners``).

Each port of a service has its own listener (``services.py``). This module adds Istio's listeners, which belong to an
address or a port. At ``0.0.0.0_PORT``, the Host header, the server name or an address range selects a service. Only a
ServiceEntry that callers cannot name by an address takes the other connections. If two services cannot be distinguished,
the older one gets the connections. Connections without a chain are handled like those to unknown hosts. The port of a
Sidecar's egress listener serves only what this listener imports.

Only one listener has a socket, ``virtualOutbound``, besides those with a configured port of their own. The others
apply to connections that were captured on their way to a service.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from operator import attrgetter
from typing import Final, NamedTuple

import attrs

from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.excerpts import FOLLOWED, ROUTES, RULES, SERVICES, MeshChange, depend_on_members, is_complete
from meshd.config.compiler.http import TlsDefaults, with_grpc_web
from meshd.config.compiler.inbound import PLAIN, TLS
from meshd.config.compiler.ports import bindable_listeners
from meshd.config.compiler.routes.hosts import (
    LEGACY_PORT,
    compile_tables,
    egress_cluster,
    external_virtual_hosts,
    with_session_affinity,
)
from meshd.config.compiler.routes.tcp import connection_match, tcp_chains, tls_chains
from meshd.config.compiler.services import (
    ANY_CONNECTION,
    SNIFFED_HTTP,
    ConnectionRules,
    compile_service_listeners,
    detection_timeout,
    has_waypoint,
)
from meshd.config.compiler.telemetry.tracing import with_tracing
from meshd.config.compiler.tls import secret_refs, web_tls
from meshd.config.compiler.view import ProxyView, SharedView
from meshd.config.compiler.visibility import replaced_routes
from meshd.config.kinds.networking.destination_rule import ClientTLSmode
from meshd.config.model.discovery.services import NO_ADDRESS, Port, Protocol, Service, Source, default_port, protocol_of
from meshd.config.model.hosts import is_ip
from meshd.config.model.mesh import Mesh
from meshd.config.model.routing.delegates import Rule
from meshd.config.model.routing.scope import Egress, OutboundPolicy, SidecarScope
from meshd.incremental.dataflow import Fields, Updatable
from meshd.incremental.lists import changed_items, find_by_name, splice
from meshd.incremental.persistent import changed_keys
from meshd.protocol.snapshot import names
from meshd.protocol.snapshot.addresses import is_service, needs_virtual
from meshd.protocol.snapshot.chains import is_any_address
from meshd.protocol.snapshot.cluster import Cluster, Discovery, by_name
from meshd.protocol.snapshot.diff import Replacements, find_replacements
from meshd.protocol.snapshot.encoder import SnapshotHalf
from meshd.protocol.snapshot.listener import FilterChain, FilterChainMatch, Listener, TcpProxy
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.matching import HTTP_PROXY_TABLE
from meshd.protocol.snapshot.root import SecretRef, Snapshot
from meshd.protocol.snapshot.route import Route, RouteTable, VirtualHost
from meshd.protocol.snapshot.tracing import Tracing

LOOPBACK = "127.0.0.1"

_BLACK_HOLE: Final = TcpProxy.to(names.BLACK_HOLE)
_NOT_FOR_WAYPOINT: Final = "not-served-by-waypoint"

_REGISTRY_DOMAINS: Final = (".service.consul", ".port.consul", ".service.nomad")
"""The domains of the ServiceEntries that meshd creates for a registry. No user has asked for a whole port there."""


@attrs.define
class PendingListener:
    """A listener that is being built. ``host`` "" means every address."""

    host: str
    port: int
    bound: bool
    http: bool
    """Whether it only has HTTP, so that no detection is necessary."""
    sniffed: bool = False
    """Whether it has both HTTP and TCP."""
    locked: bool = False
    """Whether it belongs to an egress listener for this port, so that no other service is added."""
    server_first: str = ""
    """The only possible protocol, if it does not allow protocol detection."""
    chains: dict[FilterChainMatch, FilterChain] = attrs.field(factory=dict)
    has_waypoint: bool = False
    """Whether a service with a waypoint uses it. A waypoint waits for the client's first bytes."""

    def add(self, chains: tuple[FilterChain, ...]) -> None:
        """Add the chains that can be distinguished from the existing ones."""
        for chain in chains:
            self.chains.setdefault(chain.match, chain)


@attrs.define
class _Builder:
    """Builds the listeners of a sidecar."""

    view: ProxyView
    entries: dict[tuple[str, int], PendingListener] = attrs.field(factory=dict)
    sniffed: dict[tuple[str, int], tuple[Service, int]] = attrs.field(factory=dict)
    rules: ConnectionRules = attrs.field(init=False)

    def listen(self, egress: Egress) -> None:
        """Add everything of one egress listener."""
        if egress.bind.startswith("unix:"):
            return
        self.rules = ConnectionRules(self.view, egress)
        if egress.port is not None:
            for service in egress.services:
                self._add(egress, service, egress.port)
            return
        for entry in self.entries.values():
            entry.locked = True
        for service in egress.services:
            for port in service.ports:
                self._add(egress, service, port)

    def listen_for_external_hosts(self) -> None:
        """Requests to hosts that are not services, on the port for which VirtualServices define them."""
        name = names.listener("", LEGACY_PORT)
        chain = FilterChain(name, SNIFFED_HTTP, http=self.view.manager(str(LEGACY_PORT)))
        entry = PendingListener("", LEGACY_PORT, bound=False, http=False, sniffed=True, chains={SNIFFED_HTTP: chain})
        self.entries.setdefault(("", LEGACY_PORT), entry)

    def _add(self, egress: Egress, service: Service, port: Port) -> None:
        if service.host in self.view.aliases:
            return
        if egress.proxy or port.protocol.http:
            self._add_http(egress, port)
            if self.view.scope.ambient:
                self._http_by_address(service, port)
            return
        for host, range_ in self._addresses(egress, service, port):
            self._add_tcp(egress, service, port, host, range_)
            if has_waypoint(self.view, service) and (entry := self.entries.get((host, port.number))) is not None:
                entry.has_waypoint = True
                if _has_address("", range_) and not entry.locked:
                    # The range selects the service, whatever the server name is.
                    chains = self._chains(service, port, host, range_, by_name=False)
                    entry.add(tuple(attrs.evolve(each, name=f"{each.name}-{range_}") for each in chains))

    def _http_by_address(self, service: Service, port: Port) -> None:
        """In ambient mode the address selects the service. Otherwise another Host header would bypass its policies."""
        for address in service.addresses_at(port.number):
            host, range_ = (address, "") if is_ip(address) else ("", address)
            if not _has_address(host, range_) or (host and (host, port.number) in self.entries):
                continue
            chain = self._sniffed_http(service, port, address)
            assert chain.http is not None
            manager = attrs.evolve(chain.http, filters=with_grpc_web(chain.http.filters, port.protocol))
            match = ANY_CONNECTION if host else connection_match((), (range_,))
            entry = PendingListener(host, port.number, bound=False, http=True, locked=True)
            chain = attrs.evolve(chain, name=chain.name + range_, match=match, http=manager)
            self.entries.setdefault((host, port.number), entry).add((chain,))

    def refuse_other_connections(self, services: Iterable[Service]) -> tuple[FilterChain, ...]:
        """Close the other ports and server names of external addresses that belong to a waypoint, as it does.

        They would otherwise be unknown hosts without policies. Returns the chain for ports without a listener.
        """
        waypoints = self.view.mesh.waypoints
        assert waypoints is not None
        guarded = (each for each in services if not each.registry and waypoints.has_waypoint(each.host, each.namespace))
        addresses = {one for each in guarded for one in each.addresses if one and not is_any_address(one)}
        ranges = connection_match((), tuple(addresses)).prefix_ranges

        def refusals(taken: Iterable[FilterChainMatch]) -> tuple[FilterChain, ...]:
            served = {
                one for each in taken if each == connection_match((), each.prefix_ranges) for one in each.prefix_ranges
            }
            others = FilterChainMatch(prefix_ranges=tuple(each for each in ranges if each not in served))
            return (FilterChain(_NOT_FOR_WAYPOINT, others, tcp=_BLACK_HOLE),) if others.prefix_ranges else ()

        for entry in self.entries.values() if ranges else ():
            if entry.host in addresses:
                entry.add((FilterChain(_NOT_FOR_WAYPOINT, tcp=_BLACK_HOLE),))
            elif not entry.host:
                entry.add(refusals(entry.chains))
        return refusals(())

    def _bind(self, egress: Egress) -> str:
        """The address of a listener that has one of its own, "" for every address."""
        return "" if is_any_address(egress.bind) else egress.bind or (LOOPBACK if egress.bound else "")

    def _addresses(self, egress: Egress, service: Service, port: Port) -> Iterator[tuple[str, str]]:
        """The destination of connections for a service's port: address and range, both "" for any."""
        if egress.bind or egress.bound:
            yield self._bind(egress), ""
            return
        for address in service.addresses_at(port.number):
            if address:
                yield (address, "") if is_ip(address) else ("", address)
            else:
                yield from self._workload_destinations(service, port)

    def _workload_destinations(self, service: Service, port: Port) -> Iterator[tuple[str, str]]:
        """The same for a service without an address, whose clients may connect to the addresses of its workloads."""
        if service.is_called_by_workload_address:
            hosts = self.view.workload_addresses(service, port.number)
            # A ServiceEntry without workloads gets all connections to its port that have no listener of their own.
            if hosts or service.headless or service.selector:
                # The address of the proxy itself belongs to the inbound side.
                yield from ((host, "") for host in hosts if host != self.view.scope.address)
                return
        yield "", ""

    def _add_http(self, egress: Egress, port: Port) -> None:
        host = self._bind(egress)
        entry = self.entries.get((host, port.number))
        if entry is not None and (entry.locked or entry.http or entry.sniffed or entry.server_first):
            return
        name = names.listener(host, port.number)
        manager = self.view.manager(str(port.number), route_by_port=egress.proxy)
        manager = attrs.evolve(manager, filters=with_grpc_web(manager.filters, port.protocol))
        only_http = (bool(host) or egress.proxy) and entry is None
        chain = FilterChain(name, ANY_CONNECTION if only_http else SNIFFED_HTTP, http=manager)
        if entry is None:
            entry = PendingListener(host, port.number, egress.bound, http=only_http)
            self.entries[host, port.number] = entry
        entry.sniffed = not only_http
        entry.add((chain,))

    def _add_tcp(self, egress: Egress, service: Service, port: Port, host: str, range_: str) -> None:
        entry = self.entries.get((host, port.number))
        if entry is not None and (entry.locked or entry.server_first != port.server_first):
            return
        auto = port.protocol is Protocol.AUTO
        chains = self._chains(service, port, host, range_)
        if not (host or range_ or egress.bind or self._takes_whole_port(service)):
            chains = tuple(each for each in chains if each.match != ANY_CONNECTION)
            if not (chains or auto or egress.port):
                return
        if auto and not (entry is not None and entry.sniffed):
            # If HTTP is already detected on this listener, its chain stays.
            chains += (self._sniffed_http(service, port, host),)
        if entry is None or (auto and entry.http):
            entry = PendingListener(host, port.number, egress.bound, http=False, server_first=port.server_first)
            self.entries[host, port.number] = entry
        elif entry.http:
            # A listener with only HTTP now needs protocol detection.
            kept = entry.chains.pop(ANY_CONNECTION)
            entry.add((attrs.evolve(kept, match=SNIFFED_HTTP),))
            entry.http, entry.sniffed = False, True
        entry.sniffed = entry.sniffed or auto
        entry.add(chains)

    def _takes_whole_port(self, service: Service) -> bool:
        """Whether a service without an address gets the connections to all unknown addresses at its ports."""
        has_instances = bool(service.selector) or service.source is Source.WORKLOADS
        if service.registry or (has_instances and service.host.endswith(_REGISTRY_DOMAINS)):
            return False
        return not (self.view.scope.dns and all(map(needs_virtual, filter(is_service, self.view.clusters(service)))))

    def _sniffed_http(self, service: Service, port: Port, host: str) -> FilterChain:
        table = str(port.number)
        if host:
            table = names.virtual_host(service.host, port.number)
            self.sniffed[service.host, port.number] = (service, port.number)
        # The name of a shared chain must not depend on the service that comes first.
        name = f"{table}-http" if host else names.listener("", port.number)
        return FilterChain(name, SNIFFED_HTTP, http=self.view.manager(table))

    def _chains(
        self, service: Service, port: Port, host: str, range_: str, *, by_name: bool = True
    ) -> tuple[FilterChain, ...]:
        number = default_port(service.default_ports, port.number)
        cluster = names.outbound_cluster(number, "", service.host)
        rules = self.rules.find(service, port)
        ranges = (range_,) if range_ else ()
        # With an address of its own, the service is identified; otherwise only the server name identifies it.
        shared = bool(range_) or not (host or NO_ADDRESS not in service.addresses_at(port.number))
        server_names = self.view.names_of(service) if shared and by_name else ()
        if port.protocol.tls:
            return tls_chains(rules, cluster, ranges, server_names)
        chains = tcp_chains(rules, cluster, ranges)
        if server_names and port.protocol is Protocol.AUTO and protocol_of(0, port.name).tls:
            # Only the name of the port says TLS, which does not count (Istio); but the service is the only one with
            # this server name.
            return (*tls_chains((), cluster, ranges, server_names), *chains)
        return chains


def _has_address(host: str, range_: str) -> bool:
    """Whether an address or a range is given, and does not stand for all addresses."""
    return not is_any_address(host) if host else bool(range_ and connection_match((), (range_,)).prefix_ranges)


def compile_listeners(view: ProxyView, scope: SidecarScope) -> tuple[list[Listener], Iterable[tuple[Service, int]]]:
    """All outbound listeners of a sidecar, and the services' ports that have a route table of their own."""
    builder = _Builder(view)
    for egress in scope.egress:
        builder.listen(egress)
    if ("", LEGACY_PORT) not in builder.entries and external_virtual_hosts(view, scope):
        builder.listen_for_external_hosts()
    fallback = FilterChain(names.PASSTHROUGH_CHAIN, tcp=TcpProxy.to(egress_cluster(scope.policy)))
    refusals = builder.refuse_other_connections(scope.services) if view.scope.ambient else ()
    listeners = [
        view.flow.call(
            _intern_listener, _listener(entry, fallback, detection_timeout(view, waypoint=entry.has_waypoint))
        )
        for entry in builder.entries.values()
    ]
    listeners.append(_virtual_outbound(view, fallback, refusals, dynamic=scope.policy.dynamic))
    if view.config.proxyHttpPort:
        listeners.append(_http_proxy(view))
    return listeners, builder.sniffed.values()


def _intern_listener(listener: Listener) -> Listener:
    """Through the cache: equal listeners are the same object, which is encoded only once."""
    return listener


def _listener(entry: PendingListener, fallback: FilterChain, timeout: float) -> Listener:
    """Separate the chain without conditions, which gets all remaining connections.

    If there is none, the remaining connections are handled like those to unknown hosts.
    """
    chains = dict(entry.chains)
    default = chains.pop(ANY_CONNECTION, None)
    if not chains and default is not None:
        chains, default = {ANY_CONNECTION: default}, None
    elif default is None:
        default = fallback
    return Listener(
        name=names.listener(entry.host, entry.port),
        port=entry.port,
        direction=Direction.OUTBOUND,
        chains=tuple(chains.values()),
        host=entry.host,
        bound=entry.bound,
        detection_timeout=timeout if entry.sniffed else 0.0,
        default_chain=default,
    )


def _virtual_outbound(
    view: ProxyView, fallback: FilterChain, refusals: tuple[FilterChain, ...], *, dynamic: bool
) -> Listener:
    """The listener with a socket: an explicit HTTP proxy, and captured connections to unknown ports.

    A connection to this port itself must be HTTP. If the proxy forwarded other bytes to their destination, they would
    come back in an endless loop.
    """
    port = view.config.proxyListenPort
    http = attrs.evolve(SNIFFED_HTTP, destination_port=port)
    manager = view.manager(HTTP_PROXY_TABLE, route_by_port=True)
    chains = (
        FilterChain(f"{names.VIRTUAL_OUTBOUND}-http", http, http=manager),
        *(
            FilterChain(
                names.OUTBOUND_BLACK_HOLE,
                FilterChainMatch(destination_port=port, transport_protocol=transport),
                tcp=_BLACK_HOLE,
            )
            for transport in (PLAIN, TLS)
        ),
        *refusals,
    )
    if dynamic:
        # The proxy must read captured bytes before it knows whether they are an HTTP request to a host.
        manager = view.manager(names.ALLOW_ANY_DYNAMIC_DNS)
        chains = (*chains, FilterChain(f"{names.OUTBOUND_CATCH_ALL}-http", SNIFFED_HTTP, http=manager))
    default = attrs.evolve(fallback, name=names.OUTBOUND_CATCH_ALL)
    return Listener(
        names.VIRTUAL_OUTBOUND,
        port,
        Direction.OUTBOUND,
        chains,
        detection_timeout=view.config.protocolDetectionTimeout if dynamic else 0.0,
        default_chain=default,
    )


def _http_proxy(view: ProxyView) -> Listener:
    """The mesh's ``proxyHttpPort``: an HTTP proxy for requests to any service."""
    port = view.config.proxyHttpPort
    name = names.listener(LOOPBACK, port)
    manager = view.manager(HTTP_PROXY_TABLE, route_by_port=True)
    return Listener(name, port, Direction.OUTBOUND, (FilterChain(name, http=manager),), host=LOOPBACK)


# The outbound side of a sidecar: all services that it sees, by port and host.


def compile_outbound(mesh: Mesh, shared_view: SharedView, tracing: Tracing | None, flow: MeshDataflow) -> SnapshotHalf:
    """The outbound side of all proxies that see the same services in the same way, without ``endpoint_updates.py``.

    Args:
        mesh: All documents.
        shared_view: How they see other workloads.
        tracing: How they trace the requests that they send, if they do.
        flow: The results of earlier calls.
    """
    # Each part stays the same object as long as a change does not affect it.
    listening = flow.call(_listening_half, mesh, shared_view, tracing, flow)
    return listening.evolve(
        route_tables=flow.call(_tables, mesh, shared_view, flow),
        clusters=flow.call(_incremental_clusters, mesh, shared_view, flow),
        secrets=flow.call(_secrets, mesh, shared_view, flow),
    )


def _listening_half(mesh: Mesh, shared_view: SharedView, tracing: Tracing | None, flow: MeshDataflow) -> SnapshotHalf:
    """The half with only its listeners, so that a change of a route does not read them again."""
    listeners = flow.call(_listeners, mesh, shared_view, flow)
    if tracing is not None:
        listeners = tuple(flow.call(with_tracing, each, tracing, ()) for each in listeners)
    return SnapshotHalf(Snapshot(listeners=bindable_listeners(listeners)), place=(shared_view, tracing))


class _Capture(NamedTuple):
    """The listeners and route tables, sorted by name. Both depend on all VirtualServices."""

    listeners: tuple[Listener, ...]
    tables: tuple[RouteTable, ...]


_NAME: Final = attrgetter("name")


def _whole_view(mesh: Mesh, shared_view: SharedView, flow: MeshDataflow) -> ProxyView:
    view = ProxyView(mesh, shared_view.scope, flow, shared_view)
    if view.sees_all_hosts:
        depend_on_members(mesh, flow)
    return view


def _compile_capture(mesh: Mesh, shared_view: SharedView, flow: MeshDataflow) -> _Capture:
    return _capture_of(_whole_view(mesh, shared_view, flow))


def _capture_of(view: ProxyView) -> _Capture:
    assert view.sidecar is not None, "a gateway has no outbound side"
    listeners, sniffed = compile_listeners(view, view.sidecar)
    tables = tuple(compile_tables(view, view.sidecar, sniffed))
    listeners += compile_service_listeners(view, view.sidecar, tables)
    return _Capture(tuple(sorted(listeners, key=_NAME)), tuple(sorted(tables, key=_NAME)))


def _update_capture(
    captured: _Capture, before: Fields, mesh: Mesh, shared_view: SharedView, flow: MeshDataflow
) -> _Capture | None:
    view = ProxyView(mesh, shared_view.scope, flow, shared_view)
    if view.sees_all_hosts and (spliced := _splice_capture(captured, MeshChange(before, mesh, flow), view)) is not None:
        return spliced
    # If only routes changed, the listeners stay the same.
    if before[SERVICES] is not mesh.services or before[RULES] is not mesh.destination_rules:
        return None
    moved = (each for host, _ in changed_keys(before["backends"], mesh.backends) for each in mesh.by_host.get(host, ()))
    replacements = replaced_routes(before[ROUTES], mesh.virtual_services)
    # The port of a Sidecar's listener may be TCP, whatever the service says.
    if replacements is None or any(each.headless or each.source is Source.CLIENT for each in moved):
        return None
    if not replacements:
        return captured
    tables = with_routes(captured.tables, replacements, view)
    return None if tables is None else _Capture(captured.listeners, tables)


_incremental_capture: Final = Updatable(_compile_capture, FOLLOWED, _update_capture)


def _listeners(mesh: Mesh, shared_view: SharedView, flow: MeshDataflow) -> tuple[Listener, ...]:
    return flow.call(_incremental_capture, mesh, shared_view, flow).listeners


def _tables(mesh: Mesh, shared_view: SharedView, flow: MeshDataflow) -> tuple[RouteTable, ...]:
    return flow.call(_incremental_capture, mesh, shared_view, flow).tables


def _compile_clusters(mesh: Mesh, shared_view: SharedView, flow: MeshDataflow) -> tuple[Cluster, ...]:
    return _clusters_of(_whole_view(mesh, shared_view, flow))


def _clusters_of(view: ProxyView) -> tuple[Cluster, ...]:
    routed = (service for service in view.services.values() if service.host not in view.aliases)
    return by_name(cluster for service in routed for cluster in view.clusters(service))


def _update_clusters(
    clusters: tuple[Cluster, ...], before: Fields, mesh: Mesh, shared_view: SharedView, flow: MeshDataflow
) -> tuple[Cluster, ...] | None:
    view = ProxyView(mesh, shared_view.scope, flow, shared_view)
    change = MeshChange(before, mesh, flow) if view.sees_all_hosts else None
    if change is None or (hosts := change.service_hosts(lambda each: each.source is Source.CLIENT)) is None:
        return None
    if not hosts:
        return clusters
    old, new = (_clusters_of(view.with_mesh(each)) for each in change.excerpts(hosts))
    return splice(clusters, old, new, _NAME)


_incremental_clusters: Final = Updatable(_compile_clusters, FOLLOWED, _update_clusters)


def _secrets(mesh: Mesh, shared_view: SharedView, flow: MeshDataflow) -> tuple[SecretRef, ...]:
    clusters = flow.call(_incremental_clusters, mesh, shared_view, flow)
    return secret_refs(secrets_of(clusters), shared_view.scope.namespace, mesh.secrets)


def secrets_of(clusters: Iterable[Cluster]) -> frozenset[str]:
    """The names of the secrets that clusters need; "" may be among them."""
    settings = [each.tls for each in clusters if each.tls is not None]
    return frozenset(name for tls in settings for name in (tls.credential, tls.validation))


def with_reasons(clusters: tuple[Cluster, ...], problems: Mapping[tuple[str, str], str]) -> tuple[Cluster, ...]:
    """The clusters, with the reason for a missing endpoint where it is known."""
    if not problems:
        return clusters

    def with_reason(cluster: Cluster) -> Cluster:
        reason = problems.get((cluster.service, cluster.service_namespace))
        return cluster if reason is None else attrs.evolve(cluster, health_problem=reason)

    return tuple(map(with_reason, clusters))


def special_clusters(
    policy: OutboundPolicy = OutboundPolicy(), defaults: TlsDefaults = TlsDefaults()
) -> tuple[Cluster, ...]:
    """The clusters for all other connections; ``defaults`` as in ``Client``."""
    original = Discovery.ORIGINAL_DESTINATION
    clusters = (Cluster(names.BLACK_HOLE), Cluster(names.PASSTHROUGH, discovery=original))
    if not policy.dynamic:
        return clusters
    settings, tls = policy.tls, None
    if settings is not None and settings.mode in {ClientTLSmode.SIMPLE, ClientTLSmode.MUTUAL}:
        tls = web_tls(settings, settings.subjectAltNames, defaults, credentials=False)
    return (*clusters, Cluster(names.DYNAMIC_DNS, discovery=original, dynamic_dns=True, tls=tls))


# Updates after a small change. Each function returns exactly the result of a new compilation, or None if it cannot.
# For example, if the hosts of a rule change, another rule may get priority for the old ones.


def _depends_on_endpoints(service: Service) -> bool:
    return service.is_called_by_workload_address


def _splice_capture(captured: _Capture, change: MeshChange, view: ProxyView) -> _Capture | None:
    """The listeners and tables after a change of rules or services.

    Only the listener of a service may change. Another one may hide the chains of services outside the excerpt.
    """
    listeners, tables = captured
    changed = change.service_hosts(_depends_on_endpoints)
    routed = None if changed is None else change.routed_hosts(changed)
    if not routed:
        return None if routed is None else captured
    examples = _example_hosts(tables, change)
    if examples is None:
        return None
    excerpts = change.excerpts({*routed, *change.destinations(routed), *examples}, routed)
    if not all(map(is_complete, excerpts)):
        return None
    (old_listeners, old_tables), (new_listeners, new_tables) = (_capture_of(view.with_mesh(each)) for each in excerpts)
    if any(old is not None and not old.service for _, old, _ in changed_items(old_listeners, new_listeners, _NAME)):
        return None
    rules = [each.resource for mesh in excerpts for each in mesh.virtual_services]
    affects_chains = change.changed[SERVICES] or change.moved & routed or any(each.tcp or each.tls for each in rules)
    shared = (each for each in old_listeners if not each.service)
    if affects_chains and any(find_by_name(listeners, each.name, _NAME) != each for each in shared):
        return None
    all_listeners = splice(listeners, old_listeners, new_listeners, _NAME)
    all_tables = _splice_tables(tables, old_tables, new_tables)
    return None if all_listeners is None or all_tables is None else _Capture(all_listeners, all_tables)


def _example_hosts(tables: tuple[RouteTable, ...], change: MeshChange) -> set[str] | None:
    """An unchanged service for each port that must be in use in both excerpts; None if a port has none."""
    ports = change.vacated_ports()
    if ports is None:
        return None
    # All hosts of VirtualServices are on port 80 as soon as one service has this port.
    if change.links.get("port", LEGACY_PORT):
        ports.add(LEGACY_PORT)
    excluded = {"", *(service.host for service in change.changed[SERVICES])}
    examples = set()
    for number in ports:
        table = find_by_name(tables, str(number), _NAME)
        services = (host.service for host in (table.virtual_hosts if table else ()))
        if (example := next((host for host in services if host not in excluded), None)) is None:
            return None
        examples.add(example)
    return examples


def _splice_tables(
    tables: tuple[RouteTable, ...], before: Iterable[RouteTable], after: Iterable[RouteTable]
) -> tuple[RouteTable, ...] | None:
    replaced: list[RouteTable] = []
    updated: list[RouteTable] = []
    for name, old, new in changed_items(before, after, _NAME):
        if new is None:
            return None
        table = find_by_name(tables, name, _NAME)
        present = () if table is None else table.virtual_hosts
        hosts = splice(present, () if old is None else old.virtual_hosts, new.virtual_hosts, _NAME)
        if hosts is None or (table is None and old is not None):
            return None
        replaced += () if table is None else (table,)
        updated.append(attrs.evolve(new, virtual_hosts=hosts))
    return splice(tables, replaced, updated, _NAME)


def with_routes(
    tables: tuple[RouteTable, ...], replacements: Replacements[Rule], view: ProxyView
) -> tuple[RouteTable, ...] | None:
    """The same route tables with new routes for some rules; None if a rule got its first route or lost its last one."""
    # A rule that was read again without changes has the same routes.
    changed = [(old, new) for old, new in replacements if old != new]
    for old, new in changed:
        if any(view.refuses_routes(rule, service) for rule in (old, new) for service in view.services.values()):
            return None
        # If a rule has no routes, another one or none serves its hosts, which may differ by port.
        has_port = _matches_port(old) or _matches_port(new)
        if has_port or bool(view.routes(old, LEGACY_PORT)) != bool(view.routes(new, LEGACY_PORT)):
            return None
    new_rules = {str(new): new for _, new in changed}

    def routed(host: VirtualHost) -> VirtualHost:
        new = new_rules.get(host.routes[0].origin.resource) if host.routes else None
        return host if new is None else attrs.evolve(host, routes=_routes_of(host, new, view))

    def updated(table: RouteTable) -> RouteTable:
        hosts = tuple([routed(host) for host in table.virtual_hosts])
        return attrs.evolve(table, virtual_hosts=hosts) if find_replacements(table.virtual_hosts, hosts) else table

    return tuple(map(updated, tables))


def _matches_port(rule: Rule) -> bool:
    return any(match.port for route in rule.resource.http for match in route.match)


def _routes_of(host: VirtualHost, rule: Rule, view: ProxyView) -> tuple[Route, ...]:
    """The routes of a rule at the port of a virtual host, as ``routes/hosts.py`` has them there."""
    routes = view.routes(rule, int(host.name.rpartition(":")[2]))
    session = view.services[host.service].session if host.service else None
    return routes if session is None else view.flow.call(with_session_affinity, routes, session)
