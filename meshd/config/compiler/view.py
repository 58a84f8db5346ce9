"""The mesh as one proxy sees it. Pure.

All parts of a compilation look up services, rules and policies in a ``ProxyView``.

Most proxies of a namespace see the same services in the same way. A ``SharedView`` only contains the properties of a
proxy that the mesh's rules use, so that proxies with equal views share one compiled outbound side.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cached_property, partial
from typing import Any, Final

import attrs

from meshd.caches import put_or_reset
from meshd.config.compiler.clusters import (
    Client,
    balancers,
    closed_clusters,
    compile_clusters,
    hashed_clusters,
    mentions_hash,
    passthrough_clusters,
    policies_of,
    rules_of,
    split_clusters,
    uses_locality,
)
from meshd.config.compiler.confinement import confined_mesh, without_sockets
from meshd.config.compiler.copies import (
    RouteCount,
    count_routes,
    has_too_many_routes,
    has_too_many_subsets,
    needs_copies,
)
from meshd.config.compiler.dataflow import MeshDataflow, backends_of, members_where
from meshd.config.compiler.endpoints import (
    Caller,
    compile_endpoints,
    knows_unready_endpoints,
    with_cluster_and_network,
)
from meshd.config.compiler.http import TlsDefaults, path_normalization
from meshd.config.compiler.locality import (
    ProxyLocality,
    ProxyLocalitySettings,
    caller_kind,
    count_callers,
    locality_settings,
    mesh_uses_locality,
    with_zones,
)
from meshd.config.compiler.networks import NetworkAccess
from meshd.config.compiler.policies import authn
from meshd.config.compiler.routes.http import BoundVirtualService, Destinations, compile_routes, source_labels
from meshd.config.compiler.routes.matches import MatchContext
from meshd.config.compiler.routes.missing import KnownService, known_service
from meshd.config.compiler.routes.split import VersionCookie
from meshd.config.compiler.tls import plaintext_reason
from meshd.config.compiler.tunnels import TunnelAccess, tunnel_access
from meshd.config.compiler.visibility import (
    VisibleServices,
    imported_mesh,
    scope_for,
    services_of_gateway,
    services_of_sidecar,
)
from meshd.config.kinds.fields import Map
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.networking.destination_rule import DestinationRule, LoadBalancerSettings
from meshd.config.kinds.networking.proxies import Sidecar
from meshd.config.kinds.networking.virtual_service import HTTPRetry, VirtualService
from meshd.config.model.discovery.localities import (
    NETWORK,
    NODE,
    REGION,
    SUBZONE,
    ZONE,
    TrafficDistribution,
    format_locality,
    locality_of,
    split_locality,
    with_locality,
)
from meshd.config.model.discovery.membership import Target
from meshd.config.model.discovery.services import Service, Source
from meshd.config.model.gateway_api.backends import unusable_authorizer_reason
from meshd.config.model.hosts import MESH, domains, is_ip, resolve
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import GATEWAY, ProxyAttributes
from meshd.config.model.replacement import (
    DECIDING_LABELS,
)
from meshd.config.model.resource import NamedResource
from meshd.config.model.routing.rules import DestinationRules, destinations_by_host
from meshd.config.model.routing.scope import (
    AMBIENT_SIDECAR,
    DEFAULT_EGRESS,
    SidecarScope,
    sidecar_of,
)
from meshd.config.model.settings import settings_for
from meshd.features import load_part
from meshd.protocol.snapshot.cluster import Cluster, EndpointGroup, Zones
from meshd.protocol.snapshot.listener import HttpManager
from meshd.protocol.snapshot.route import Route, Session, VirtualHost

_LOCALITY_LABELS: Final = frozenset({NETWORK, REGION, ZONE, SUBZONE})


@attrs.frozen
class SelectingFields:
    """The properties that rules use, besides the namespace."""

    labels: frozenset[str]
    """Names of labels that select proxies."""
    preferred: frozenset[str]
    """Names of labels that set the preference of endpoints."""
    address: bool = False
    """Whether other proxies have an outbound listener for this proxy's address. It must not have that listener."""


@attrs.frozen(cache_hash=True)
class SharedView:
    """A proxy, as its outbound side depends on it."""

    scope: ProxyAttributes
    """Its scope with only the used properties."""
    viewer: ProxyLocality | None = None
    """Its locality, if localities count."""
    zones: Zones | None = None
    network_access: NetworkAccess | None = None
    tunnel: TunnelAccess | None = None


def selecting_fields(mesh: Mesh, flow: MeshDataflow) -> SelectingFields:
    """The properties that all rules of a mesh use."""
    return SelectingFields(
        frozenset(_selector_labels(mesh, flow)), _LOCALITY_LABELS | frozenset(_failover_labels(mesh, flow))
    )


def _is_listened_on(mesh: Mesh, address: str, flow: MeshDataflow) -> bool:
    return address in flow.call(_workload_addresses, mesh, flow)


def _workload_addresses(mesh: Mesh, flow: MeshDataflow) -> frozenset[str]:
    """The addresses of the workloads that clients connect to directly."""
    services = members_where(mesh, "services", _lacks_address, flow)
    return frozenset(each.host for service in services for _, listed in backends_of(mesh, service) for each in listed)


def _lacks_address(service: Service) -> bool:
    return service.is_called_by_workload_address and bool(service.port_addresses or not service.addresses)


def _depends_on_caller(rule: NamedResource[DestinationRule]) -> bool:
    """Whether it selects callers, or has settings for localities."""
    balancers = (each.loadBalancer for each in policies_of((rule,)) if each.loadBalancer is not None)
    settings = (setting for each in balancers for setting in (each.localityLbSetting, each.zoneAwareLbSetting))
    return rule.resource.workloadSelector is not None or any(each is not None for each in settings)


def _caller_rules(mesh: Mesh, flow: MeshDataflow) -> tuple[NamedResource[DestinationRule], ...]:
    return members_where(mesh, "destination_rules", _depends_on_caller, flow)


def _prefers_near_endpoints(service: Service) -> bool:
    return bool(service.distribution or service.same_node)


def _near_services(mesh: Mesh, flow: MeshDataflow) -> tuple[Service, ...]:
    return members_where(mesh, "services", _prefers_near_endpoints, flow)


def _selector_labels(mesh: Mesh, flow: MeshDataflow) -> Iterator[str]:
    for rule in _caller_rules(mesh, flow):
        if rule.resource.workloadSelector is not None:
            yield from rule.resource.workloadSelector.matchLabels
    for sidecar in mesh.sidecars:
        if sidecar.resource.workloadSelector is not None:
            yield from sidecar.resource.workloadSelector.labels
    for virtual_service in members_where(mesh, "virtual_services", source_labels, flow):
        yield from source_labels(virtual_service)


def _failover_labels(mesh: Mesh, flow: MeshDataflow) -> Iterator[str]:
    if any(each.same_node or each.distribution is TrafficDistribution.NODE for each in _near_services(mesh, flow)):
        yield NODE
    config = mesh.config
    settings = [each.loadBalancer for each in policies_of((*_caller_rules(mesh, flow), *mesh.backend_tls))]
    settings.append(LoadBalancerSettings(None, None, config.localityLbSetting, config.zoneAwareLbSetting))
    for each in settings:
        for setting in () if each is None else (each.localityLbSetting, each.zoneAwareLbSetting):
            for preference in () if setting is None else setting.failoverPriority:
                yield preference.partition("=")[0]


def without_unused_properties(scope: ProxyAttributes, used: SelectingFields) -> ProxyAttributes:
    """A proxy without unused properties."""
    names = used.labels | DECIDING_LABELS if scope.kind == GATEWAY else used.labels
    return ProxyAttributes(
        kind=scope.kind,
        namespace=scope.namespace,
        labels=(pair for pair in scope.labels if pair[0] in names),
        address=scope.address if used.address else "",
        trust_domain=scope.trust_domain,
        ambient=scope.ambient,
        dns=scope.dns,
        envoy=scope.envoy,
        intercept=scope.intercept,
    )


def reduced_viewer(viewer: ProxyLocality, used: SelectingFields) -> ProxyLocality:
    """The locality data without unused properties."""
    return ProxyLocality(viewer.locality, Map(pair for pair in viewer.labels.items() if pair[0] in used.preferred))


def targets_of(mesh: Mesh, scope: ProxyAttributes) -> tuple[Target, ...]:
    """The services of a proxy's workload. As a query, it keeps the moves of other workloads from its readers."""
    return () if scope.intercept else mesh.serving.targets(scope)


def _locality_and_node(mesh: Mesh, namespace: str, address: str) -> tuple[str, str]:
    return mesh.serving.locality_and_node(namespace, address)


# The data for one compilation: one mesh, as one proxy sees it.

DEFAULT_DNS_REFRESH: Final = 60.0
"""The default of ``dnsRefreshRate``. The proxy's own default (``--limit dns-refresh``) is the same and can be changed."""
MAX_CACHED_RULES: Final = 1 << 14
"""The maximum number of cached rules; each change of a rule adds one."""


@attrs.define(eq=False)
class _DestinationCache:
    """A cache that is valid as long as the services, and the rules for them, are the same for a proxy."""

    destinations: dict[int, tuple[NamedResource[VirtualService], Destinations]] = attrs.field(factory=dict)
    """By the id of the rule object; the entry keeps a reference to it."""


@attrs.frozen
class PolicyCandidates:
    """The fields of a mesh with policies, without those that cannot apply to one proxy."""

    peer_authentications: tuple[NamedResource[Any], ...]
    request_authentications: tuple[NamedResource[Any], ...]
    authorization_policies: tuple[NamedResource[Any], ...]
    extensions: tuple[NamedResource[Any], ...]


@attrs.define
class ProxyView:
    """The context of one compilation. It looks up data, so that cached functions get only the values that they read."""

    mesh: Mesh
    scope: ProxyAttributes
    flow: MeshDataflow
    shared: SharedView | None = None
    """Set if the outbound side is compiled for several proxies at once; ``scope`` is then their common part."""
    candidates: PolicyCandidates | None = None
    """Set by a caller that compiles all proxies, whose time would otherwise grow with proxies times policies."""
    external_hosts: list[VirtualHost] | None = attrs.field(default=None, init=False)
    """The result of ``external_virtual_hosts``."""
    _route_counts: dict[NamedResource[VirtualService], RouteCount] = attrs.field(factory=dict, init=False)
    _destination_rules: dict[tuple[str, int], tuple[NamedResource[DestinationRule], ...]] = attrs.field(
        factory=dict, init=False
    )
    _localities: dict[str, tuple[tuple[str, ProxyLocalitySettings], ...]] = attrs.field(factory=dict, init=False)
    _plaintext_reasons: dict[str, str] = attrs.field(factory=dict, init=False)

    def __attrs_post_init__(self) -> None:
        if self.shared is None:
            self.mesh, self.scope = with_cluster_and_network(self.mesh, self.scope, self.flow)
            waypoints = None if self.is_gateway else self.mesh.waypoints
            if waypoints is not None and waypoints.is_ambient(self.scope.namespace, dict(self.scope.labels)):
                self.scope = attrs.evolve(self.scope, ambient=True)

    @property
    def is_gateway(self) -> bool:
        """Whether the proxy is a gateway."""
        return self.scope.kind == GATEWAY

    @cached_property
    def own_sidecar(self) -> NamedResource[Sidecar] | None:
        """The Sidecar for the proxy, if any."""
        if self.scope.ambient:
            return AMBIENT_SIDECAR
        sidecar = sidecar_of(self.mesh, self.scope.namespace, self.scope.labels)
        return without_sockets(sidecar) if self.scope.intercept and sidecar is not None else sidecar

    @property
    def sees_all_hosts(self) -> bool:
        """Whether nothing limits its hosts. Then no VirtualService decides which services it sees."""
        if self.scope.intercept:
            return False
        return (
            self.is_gateway or self.own_sidecar is None or self.own_sidecar.resource.egress in ((), (DEFAULT_EGRESS,))
        )

    @property
    def outbound_mesh(self) -> Mesh:
        """The part of the mesh on which the outbound side depends."""
        if self.scope.intercept:
            return confined_mesh(self.mesh, self.own_sidecar, self.scope.namespace, self.flow)
        if self.own_sidecar is None or self.sees_all_hosts:
            return self.mesh
        return imported_mesh(self.mesh, self.own_sidecar, self.scope.namespace, self.flow)

    def with_mesh(self, mesh: Mesh) -> ProxyView:
        """The same group of proxies in an excerpt of the mesh."""
        return ProxyView(mesh, self.scope, self.flow, self.shared)

    @cached_property
    def sidecar(self) -> SidecarScope | None:
        """The view of a sidecar; None for a gateway."""
        return None if self.is_gateway else self.flow.call(scope_for, self.mesh, self.own_sidecar, self.scope.namespace)

    @cached_property
    def _visible(self) -> VisibleServices:
        if self.is_gateway:
            return self.flow.call(services_of_gateway, self.mesh, self.scope.namespace)
        return self.flow.call(services_of_sidecar, self.mesh, self.own_sidecar, self.scope.namespace, self.flow)

    @cached_property
    def services(self) -> dict[str, Service]:
        """The services that the proxy sees, by host. Shared, so it must not be changed."""
        return self._visible.services

    @cached_property
    def aliases(self) -> dict[str, str]:
        """The target of each ``ExternalName``, by host. Aliases without an existing target have no listener."""
        return self._visible.aliases

    @cached_property
    def targets(self) -> tuple[Target, ...]:
        """The services of the proxy's workload."""
        return self.flow.call(targets_of, self.mesh, self.scope)

    @cached_property
    def shared_view(self) -> SharedView:
        """The proxy without its specific properties, equal for all proxies that see the same services in the same way."""
        used = self.flow.call(selecting_fields, self.mesh, self.flow)
        if self.scope.address and self.flow.call(_is_listened_on, self.mesh, self.scope.address, self.flow):
            used = attrs.evolve(used, address=True)
        zones = self._zones if self._uses_locality and self.flow.call(_mentions_zones, self.mesh, self.flow) else None
        viewer = reduced_viewer(self.viewer, used) if self._uses_locality else None
        scope = without_unused_properties(self.scope, used)
        return SharedView(scope, viewer, zones, self._network_access, self._tunnel_access)

    def aliases_of(self, service: Service) -> tuple[str, ...]:
        """The aliases of a service."""
        if not self.aliases:
            return ()
        return tuple(sorted(alias for alias, host in self.aliases.items() if host == service.host))

    def names_of(self, service: Service) -> tuple[str, ...]:
        """The server names (SNI) of a service: its own with the short forms that callers use, and those of its aliases.

        Istio accepts no short forms here, but its callers of a service without an address use DNS and not a proxy.
        """
        viewer = self.scope.namespace
        short = (name for name in domains(service.host, viewer) if name not in self.services)
        of_aliases = (name for alias in self.aliases_of(service) for name in domains(alias, viewer))
        # Server names have no dot at their end.
        return (service.host, *(name for name in (*short, *of_aliases) if not name.endswith(".")))

    @property
    def config(self) -> MeshConfig:
        """The settings of the whole mesh."""
        return self.mesh.config

    @cached_property
    def own_config(self) -> MeshConfig:
        """The settings for this proxy, with the changes of ProxyConfigs."""
        return settings_for(self.scope, self.mesh.config, self.mesh.proxy_configs)

    @property
    def trust_domains(self) -> tuple[str, ...]:
        """The trust domain of the proxy, and its aliases."""
        return (self.scope.trust_domain, *self.config.trustDomainAliases)

    @property
    def retries(self) -> HTTPRetry | None:
        """The retries of routes without settings of their own; None for Istio's default."""
        return self.config.defaultHttpRetryPolicy

    def manager(self, table: str, *, route_by_port: bool = False) -> HttpManager:
        """The HTTP settings of a sidecar's outbound chains, from the mesh's settings."""
        mode = path_normalization(self.config)
        return HttpManager(route_table=table, route_by_port=route_by_port, path_normalization=mode)

    def match_context(self, rule: NamedResource[VirtualService], port: int, gateway: str = MESH) -> MatchContext:
        """The context for which a rule is compiled.

        It has as few labels as possible, so that proxies can share the result.
        """
        labels = self.scope.labels if self.flow.call(source_labels, rule) else ()
        if self.is_gateway and not labels:
            labels = tuple(pair for pair in self.scope.labels if pair[0] in DECIDING_LABELS)
        return MatchContext(port, (gateway,), self.scope.namespace, labels)

    def bind(self, rule: NamedResource[VirtualService], port: int, gateway: str = MESH) -> BoundVirtualService:
        """A VirtualService for one port."""
        return BoundVirtualService(rule, self.match_context(rule, port, gateway), self.destinations(rule))

    def destinations(self, rule: NamedResource[VirtualService]) -> Destinations:
        """The data about services that a rule needs."""
        cache = self._destination_cache.destinations
        cached = cache.get(id(rule))
        if cached is None or cached[0] is not rule:
            cached = put_or_reset(cache, id(rule), (rule, self._find_destinations(rule)), MAX_CACHED_RULES)
        return cached[1]

    @cached_property
    def _destination_cache(self) -> _DestinationCache:
        sidecar = None if self.is_gateway else self.own_sidecar
        namespace, labels = self.scope.namespace, self.scope.labels
        return self.flow.call(_destination_cache, self.mesh, self.is_gateway, sidecar, (namespace, labels), self.flow)

    def _find_destinations(self, rule: NamedResource[VirtualService]) -> Destinations:
        ports: list[tuple[str, tuple[int, ...]]] = []
        aliases: list[tuple[str, str]] = []
        hashed: list[str] = []
        splits: list[tuple[str, int]] = []
        cookies: list[VersionCookie] = []
        sessions: list[tuple[str, Session]] = []
        services: list[KnownService] = []
        for host, routed in self.flow.call(destinations_by_host, rule):
            target = self.aliases.get(host)
            if target is not None:
                aliases.append((host, target))
            if (named := self.services.get(host)) is not None and named.default_ports:
                ports.append((host, named.default_ports))
            service = self.services.get(target or host)
            if service is None:
                continue
            hashed += self.hashed(service)
            splits += self.splits(service)
            if self.is_gateway and service.split is not None:
                if cookie := load_part("rollouts", "version_cookie")(service.host, service.split):
                    cookies.append(cookie)
            if service.session is not None:
                sessions.append((service.host, service.session))
            numbers = (port.number for port in service.ports)
            entry = known_service(service.host, numbers, partial(self._subsets, service), routed)
            if entry is not None:
                services.append(entry)
        return Destinations(
            Map(ports),
            Map(aliases),
            frozenset(hashed),
            self.retries,
            Map(sessions),
            Map((each.host, each) for each in services),
            Map(self._unusable_authorizers(rule)),
            Map(splits),
            tuple(cookies),
        )

    def _unusable_authorizers(self, rule: NamedResource[VirtualService]) -> Iterator[tuple[str, str]]:
        named = (each.authorizer.destination.host for each in rule.resource.http if each.authorizer is not None)
        for host in dict.fromkeys(resolve(each, rule.namespace) for each in named):
            target = self.aliases.get(host, host)
            if reason := unusable_authorizer_reason(target, self.services.get(target)):
                yield target, reason

    def _subsets(self, service: Service) -> Iterator[str]:
        return (subset.name for subset in rules_of(self.destination_rules(service)).subsets)

    def routes(self, rule: NamedResource[VirtualService], port: int, gateway: str = MESH) -> tuple[Route, ...]:
        """A VirtualService's routes for one port."""
        return self.flow.call(compile_routes, rule, self.match_context(rule, port, gateway), self.destinations(rule))

    def refuses_routes(self, rule: NamedResource[VirtualService], service: Service) -> bool:
        """Whether a service would get too many copies of the routes of a VirtualService."""
        if rule.gateway_api or not needs_copies(service):
            return False
        count = self._route_counts.get(rule)
        if count is None:
            count = self._route_counts[rule] = count_routes(rule)
        return has_too_many_routes(service, count)

    def destination_rules(self, service: Service) -> tuple[NamedResource[DestinationRule], ...]:
        """The DestinationRules for a service, without their subsets if these are too many."""
        # A listener of a Sidecar may import only one of the ports.
        key = (service.host, len(service.ports))
        merged = self._destination_rules.get(key)
        if merged is None:
            rules = self.flow.call(DestinationRules, self.mesh)
            merged = rules.find(service, self.scope.namespace, self.scope.labels)
            if has_too_many_subsets(service, merged):
                merged = tuple(attrs.evolve(each, resource=attrs.evolve(each.resource, subsets=())) for each in merged)
            self._destination_rules[key] = merged
        return merged

    def inbound_rules(self, service: Service) -> tuple[NamedResource[DestinationRule], ...]:
        """The same for a service that the proxy itself serves. Rules for other workloads do not count."""
        return self.flow.call(_rules_for, self.mesh, service, self.scope.namespace, self.scope.labels, self.flow)

    def workload_addresses(self, service: Service, port: int) -> tuple[str, ...]:
        """The addresses of the workloads of a service's port."""
        backends = dict(backends_of(self.mesh, service)).get(port, ())
        known = (each for each in backends if not each.unready or knows_unready_endpoints(self.scope))
        return tuple(dict.fromkeys(each.host for each in known if is_ip(each.host)))

    def hashed(self, service: Service) -> tuple[str, ...]:
        """The clusters of a service whose retries keep the endpoint that a hash has selected.

        Envoy would also keep one that it cannot reach, so its retries always move.
        """
        if self.scope.envoy:
            return ()
        rules = self.destination_rules(service)
        return (
            self.flow.call(hashed_clusters, service, rules) if service.client_affinity or mentions_hash(rules) else ()
        )

    def splits(self, service: Service) -> tuple[tuple[str, int], ...]:
        """The clusters of a service that routes divide between two versions."""
        return () if service.split is None else split_clusters(service, self.destination_rules(service))

    @cached_property
    def client(self) -> Client:
        """The properties of this proxy and of the mesh's settings that clusters depend on."""
        config, default = self.config, self.config.defaultTrafficPolicy
        return Client(
            trust_domains=self.trust_domains,
            gateway=self.is_gateway,
            auto_mtls=config.enableAutoMtls or self.scope.ambient,
            ambient=self.scope.ambient,
            connect_timeout=config.connectTimeout,
            upgrade=config.h2UpgradePolicy.value == "UPGRADE",
            pool=None if default is None else default.connectionPool,
            outliers=None if default is None else default.outlierDetection,
            keepalive=config.tcpKeepalive,
            tls_defaults=TlsDefaults.of(config),
            dns_refresh=0.0 if config.dnsRefreshRate == DEFAULT_DNS_REFRESH else config.dnsRefreshRate,
        )

    def clusters(self, service: Service, backend_certificate: str = "") -> tuple[Cluster, ...]:
        """All clusters of a service; ``backend_certificate`` as in ``Client``."""
        clusters = self._clusters(service, backend_certificate)
        for cluster in clusters:
            self.flow.usage.add(cluster.name, cluster, 1)
        min_sizes = tuple(
            (name, locality.min_size) for name, locality in self.localities(service) if locality.min_size is not None
        )
        if not min_sizes or not self._zones.callers:
            return clusters
        return self.flow.call(with_zones, clusters, self._zones, min_sizes)

    def _clusters(self, service: Service, certificate: str = "") -> tuple[Cluster, ...]:
        client = attrs.evolve(self.client, backend_certificate=certificate) if certificate else self.client
        rules = self.destination_rules(service)
        return self.flow.call(compile_clusters, service, rules, client, self._plaintext_reason(service))

    def localities(self, service: Service) -> tuple[tuple[str, ProxyLocalitySettings], ...]:
        """The proxy's locality settings for those clusters of a service that have any."""
        if not self._uses_locality:
            return ()
        localities = self._localities.get(service.host)
        if localities is None:
            rules = self.destination_rules(service)
            localities = ()
            if service.distribution or self._mesh_uses_locality or uses_locality(rules):
                ejecting = {each.name for each in self._clusters(service) if each.outlier_detection is not None}
                for name, balancer in self.flow.call(balancers, service, rules):
                    ejects = name in ejecting
                    settings = locality_settings(
                        self.viewer, balancer, service.distribution, self.config, ejects=ejects
                    )
                    localities += () if settings is None else ((name, settings),)
            self._localities[service.host] = localities
        return localities

    @cached_property
    def _uses_locality(self) -> bool:
        """Whether localities count at all. In most meshes they do not, and this avoids all further checks."""
        return self._mesh_uses_locality or self.flow.call(_mentions_locality, self.mesh, self.flow)

    @cached_property
    def _mesh_uses_locality(self) -> bool:
        return mesh_uses_locality(self.config)

    @cached_property
    def viewer(self) -> ProxyLocality:
        """The locality of the proxy: from its labels, else from the documents with its address."""
        if self.shared is not None and self.shared.viewer is not None:
            return self.shared.viewer
        labels = dict(self.scope.labels)
        declared, node = self.flow.call(_locality_and_node, self.mesh, self.scope.namespace, self.scope.address)
        locality = split_locality(locality_of(labels) or declared)
        return ProxyLocality(locality, with_locality(labels, locality, labels.get(NODE, "") or node))

    @cached_property
    def _zones(self) -> Zones:
        """The locality of the proxy, and the other workloads of its oldest service.

        These workloads send the same kind of requests.
        """
        if self.shared is not None:
            return self.shared.zones or Zones("", ())
        locality, scope, targets = self.viewer.locality, self.scope, self.targets
        callers = self.flow.call(count_callers, self.mesh, targets[0]) if targets else {}
        kind = caller_kind(dict(scope.labels), scope.name, scope.namespace, locality)
        return Zones(format_locality(*locality), callers.get(kind, ()))

    def _plaintext_reason(self, service: Service) -> str:
        """Why no workload of a service can accept the mesh's mTLS; "" if one can."""
        namespace = service.namespace
        policies = self._policies_of_others(namespace)
        if service.source is Source.CLIENT:
            return self.flow.call(plaintext_reason, policies, namespace, backends_of(self.mesh, service))
        reason = self._plaintext_reasons.get(namespace)
        if reason is None:
            reason = self._plaintext_reasons[namespace] = self.flow.call(plaintext_reason, policies, namespace, None)
        return reason

    @cached_property
    def _network_access(self) -> NetworkAccess | None:
        if self.shared is not None:
            return self.shared.network_access
        networks, scope = self.mesh.networks, self.scope
        # The proxy's labels already contain its network.
        return NetworkAccess(networks.network_of(dict(scope.labels), ""), networks) if networks else None

    @cached_property
    def _tunnel_access(self) -> TunnelAccess | None:
        if self.shared is not None:
            return self.shared.tunnel
        if self.is_gateway or not self.scope.tunnel:
            return None
        # As a query, it keeps the permits of other sidecars from its readers.
        return self.flow.call(tunnel_access, self.mesh, self.scope)

    def endpoints(self, service: Service, *, is_entry: bool = False) -> tuple[EndpointGroup, ...]:
        """The endpoints of all clusters of a service; ``is_entry``: for clients from another network."""
        network_access = self._network_access
        if is_entry and (network_access is not None or self.scope.tunnel):
            network_access = attrs.evolve(network_access or NetworkAccess("", self.mesh.networks), is_entry=True)
        subsets = tuple(
            (subset.name, tuple(sorted(subset.labels.items())))
            for subset in rules_of(self.destination_rules(service)).subsets
        )
        backends = backends_of(self.mesh, service)
        node = self.viewer.labels.get(NODE, "") if service.same_node else ""
        knows_unready = knows_unready_endpoints(self.scope)
        caller = Caller(self.scope.trust_domain, self.localities(service), network_access, node, knows_unready)
        if is_entry:
            caller = attrs.evolve(caller, relay_machine=self.scope.machine)
        if self._tunnel_access is not None:
            caller = attrs.evolve(caller, tunnel=self._tunnel_access)
        if service.split is not None or network_access is not None:
            caller = attrs.evolve(caller, passthrough=passthrough_clusters(service, self.destination_rules(service)))
        labels = (pair for _, group in backends for backend in group for pair in backend.labels.items())
        policies = self._policies_of_others(service.namespace, labels)
        groups = self.flow.call(compile_endpoints, service, backends, subsets, policies, caller)
        # A gateway between networks forwards the TLS of its clients, so it uses no TLS settings.
        if not is_entry and (closed := closed_clusters(service, self.destination_rules(service))):
            groups = tuple(EndpointGroup(each.cluster, ()) if each.cluster in closed else each for each in groups)
        for group in groups:
            self.flow.usage.add((EndpointGroup, group.cluster), group, len(group.endpoints))
        return groups

    def policies(self, namespace: str) -> tuple[authn.Policy, ...]:
        """The PeerAuthentications that may apply to a workload of a namespace."""
        candidates = (self.candidates or self.mesh).peer_authentications
        policies = authn.peer_authentications_for(candidates, namespace, self.mesh.root_namespace)
        return self._for_ambient(policies, namespace)

    def _policies_of_others(self, namespace: str, labels: Iterable[tuple[str, str]] = ()) -> tuple[authn.Policy, ...]:
        """The same for workloads with these labels. Each service needs them, so they come from an index."""
        if not self.mesh.peer_authentications:
            return ()
        return self._for_ambient(self._policy_index.find(namespace, labels, self.mesh.root_namespace), namespace)

    @cached_property
    def _policy_index(self) -> authn.PeerAuthenticationIndex:
        return authn.PeerAuthenticationIndex.of(self.mesh.peer_authentications)

    def _for_ambient(self, policies: tuple[authn.Policy, ...], namespace: str) -> tuple[authn.Policy, ...]:
        if any(map(authn.disables_mtls, policies)):
            waypoints = self.mesh.waypoints
            if waypoints is not None and waypoints.is_ambient(namespace, {}):
                return tuple(map(authn.without_disable, policies))
        return policies


def _destination_cache(
    mesh: Mesh,
    is_gateway: bool,  # noqa: FBT001 - the arguments of a query are positional
    sidecar: NamedResource[Sidecar] | None,
    viewer: tuple[str, tuple[tuple[str, str], ...]],
    flow: MeshDataflow,
) -> _DestinationCache:
    """Computed again whenever one of these changes: everything that ``_find_destinations`` reads is read here."""
    namespace, _labels = viewer
    if is_gateway:
        flow.call(services_of_gateway, mesh, namespace)
    else:
        flow.call(services_of_sidecar, mesh, sidecar, namespace, flow)
    flow.call(DestinationRules, mesh)
    _ = mesh.config
    return _DestinationCache()


def _rule_uses_locality(rule: NamedResource[DestinationRule]) -> bool:
    return uses_locality((rule,))


def _mentions_locality(mesh: Mesh, flow: MeshDataflow) -> bool:
    return bool(members_where(mesh, "destination_rules", _rule_uses_locality, flow) or _near_services(mesh, flow))


def _mentions_zones(mesh: Mesh, flow: MeshDataflow) -> bool:
    settings = (each.loadBalancer for each in policies_of(_caller_rules(mesh, flow)))
    return mesh.config.zoneAwareLbSetting is not None or any(
        each is not None and each.zoneAwareLbSetting is not None for each in settings
    )


def _rules_for(
    mesh: Mesh, service: Service, viewer: str, labels: tuple[tuple[str, str], ...], flow: MeshDataflow
) -> tuple[NamedResource[DestinationRule], ...]:
    return flow.call(DestinationRules, mesh).find(service, viewer, labels)
