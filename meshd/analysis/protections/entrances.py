"""The entrances of a proxy: each port of a sidecar, and each host and port of a gateway, with its filters. Pure.

The compiler's own functions create the filter chains and routes. Clusters and the outbound side are left out, because
they take most of its time.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import product
from typing import Final, NamedTuple

import attrs

from meshd.analysis.protections.effects import ANY_LABEL, Effect, effects_of, sample_request
from meshd.analysis.protections.examples import match_examples
from meshd.config.compiler import servers
from meshd.config.compiler.gateway import BoundRules, GatewayListeners, compile_listeners, route_table
from meshd.config.compiler.http import ConnectionSettings
from meshd.config.compiler.inbound import PASSTHROUGH_PORT, ChainBuilder, served_ports
from meshd.config.compiler.passwords import inherits_passwords
from meshd.config.compiler.policies.authn import ports_with_mode
from meshd.config.compiler.snapshot import compile_inbound_policies
from meshd.config.compiler.view import ProxyView
from meshd.config.model.hosts import NameIndex, covers, specificity
from meshd.grouping import grouped
from meshd.policy.authz.index import NO_KEYS, Candidates, Key, find_candidates, key_of_several
from meshd.protocol.snapshot.filters import FilterSpec, HeaderPolicies
from meshd.protocol.snapshot.listener import FilterChain
from meshd.protocol.snapshot.matches import MatchKind
from meshd.protocol.snapshot.matching import compile_string
from meshd.protocol.snapshot.names import ClusterName, parse_cluster_name
from meshd.protocol.snapshot.route import Forward, Route, VirtualHost

HTTP: Final = "HTTP"
PASSTHROUGH: Final = "TLS passthrough"
UNDECLARED_PORT: Final = 65535
"""Stands for the port 0 of an entrance in a sample request."""


class ServiceRoute(NamedTuple):
    """One destination of a gateway's route, with a host whose requests the route can get."""

    entrance: Entrance
    host: str
    route: Route
    forward: Forward
    cluster: ClusterName


@attrs.frozen(eq=False)
class Entrance:
    """One way through a proxy. The port 0 stands for all that a sidecar's services do not declare."""

    port: int
    protocol: str
    filters: tuple[FilterSpec, ...]
    effects: Mapping[str, Sequence[Effect]]
    """By resource."""
    is_tls: bool
    identifies_callers: bool
    host: str = ""
    """The host or wildcard at a gateway; "" at a sidecar, which accepts any."""
    virtual_host: VirtualHost | None = None
    tcp_clusters: tuple[str, ...] = ()
    header_policies: tuple[HeaderPolicies, ...] = ()
    """Those among its filters."""

    def __str__(self) -> str:
        port = f"port {self.port}" if self.port else "undeclared ports"
        place = port if self.host in {"", "*"} else f"{self.host} {port}"
        return place if self.protocol == HTTP else f"{place} ({self.protocol})"

    @property
    def sample_host(self) -> str:
        """A host that leads here."""
        return (self.host or "*").replace("*", ANY_LABEL)

    @property
    def clusters(self) -> list[str]:
        """The destinations at a gateway."""
        routes = self.virtual_host.routes if self.virtual_host else ()
        actions = (route.action for route in routes if isinstance(route.action, Forward))
        return [*self.tcp_clusters, *(target.cluster for action in actions for target in action.clusters)]

    @property
    def routes_key(self) -> Hashable:
        """Equal for the hosts of a port to which the same resources give the same routes."""
        routes = self.virtual_host.routes if self.virtual_host else ()
        return self.port, tuple((route.origin.resource, route.match, route.action) for route in routes)

    @cached_property
    def service_routes(self) -> list[ServiceRoute]:
        """Its routes to services. One with a condition for the host is listed for an example of each such host."""
        found = []
        for route in self.virtual_host.routes if self.virtual_host else ():
            if not isinstance(route.action, Forward):
                continue
            hosts = [self.sample_host]
            if route.match.authority is not None:
                examples = [*hosts, *match_examples(route.match.authority, ANY_LABEL)]
                matching = (host for host in examples if compile_string(route.match.authority)(host.encode()))
                hosts = [host for host in dict.fromkeys(matching) if covers(self.host, host.partition(":")[0])]
            clusters = filter(None, (parse_cluster_name(target.cluster) for target in route.action.clusters))
            for cluster, host in product(clusters, hosts):
                if cluster.port.isdecimal():
                    found.append(ServiceRoute(self, host, route, route.action, cluster))
        return found

    def routes_for(self, host: str) -> list[ServiceRoute]:
        """Its routes to services for one host."""
        named = self._routes_by_host.get(host, ())
        return [*named, *(general._replace(host=host) for general in self._routes_by_host.get("", ()))]

    @cached_property
    def _routes_by_host(self) -> Mapping[str, list[ServiceRoute]]:
        return grouped((found.host if found.route.match.authority else "", found) for found in self.service_routes)

    @cached_property
    def open_effects(self) -> list[Effect]:
        """Its ALLOW rules for all callers."""
        return [effect for listed in self.effects.values() for effect in listed if effect.admits_everyone]

    @cached_property
    def login_effects(self) -> list[Effect]:
        """Its effects that admit only known clients."""
        return [effect for listed in self.effects.values() for effect in listed if effect.requires_login]

    def is_covered(self, effect: Effect, host: str, port: int = 0) -> bool:
        """Whether an effect of this entrance applies to some requests for a host."""
        if effect.is_unconditional:
            return True
        if not effect.can_match:
            return False
        if effect.needs_identity and not self.identifies_callers:
            return False
        port = port or self.port or UNDECLARED_PORT
        # Clients omit only the default ports.
        authorities = (host,) if ":" in host or port in {80, 443} else (host, f"{host}:{port}")
        return any(effect.matches_destination(sample_request(name, port, is_tls=self.is_tls)) for name in authorities)


@attrs.frozen(eq=False)
class CompiledProxy:
    """The receiving side of a proxy."""

    entrances: Sequence[Entrance]
    target_ports: Mapping[int, int]
    """The ports of its Services, each with its own port."""
    services: tuple[str, ...] = ()
    other_ports: Entrance | None = None
    """For a sidecar with declared ports that also captures all others."""
    gateways: frozenset[str] = frozenset()
    """The Gateways that it serves."""
    inheriting_routes: frozenset[str] = frozenset()
    """The resources whose routes get the Password of a published site with the same service."""
    _positions: dict[Key, Mapping[Hashable, list[int]]] = attrs.field(factory=dict, init=False)
    _indexes: dict[int, tuple[Sequence[Effect], Candidates]] = attrs.field(factory=dict, init=False)

    @cached_property
    def opaque(self) -> list[Entrance]:
        """The entrances at which the proxy sees no requests."""
        return [entrance for entrance in self.entrances if entrance.protocol != HTTP]

    @cached_property
    def unchecked(self) -> list[Entrance]:
        """Those of them at which no policy applies."""
        return [entrance for entrance in self.opaque if not entrance.effects]

    @cached_property
    def distinct_entrances(self) -> list[Entrance]:
        """One entrance for all hosts that share a port and their filters."""
        return [*{(id(entrance.effects), entrance.port): entrance for entrance in self.entrances}.values()]

    @cached_property
    def effects(self) -> Mapping[str, Sequence[Effect]]:
        """The effects at any entrance, by resource."""
        distinct = {id(entrance.effects): entrance.effects for entrance in self.entrances}
        return grouped(
            (resource, effect) for listed in distinct.values() for resource in listed for effect in listed[resource]
        )

    @cached_property
    def _by_host(self) -> NameIndex[Entrance]:
        return NameIndex((entrance.host, entrance) for entrance in self.entrances if entrance.host)

    @cached_property
    def _by_routes(self) -> Mapping[Hashable, list[Entrance]]:
        return grouped((entrance.routes_key, entrance) for entrance in self.entrances if entrance.virtual_host)

    @cached_property
    def routes_by_service(self) -> Mapping[tuple[str, str], list[ServiceRoute]]:
        """The routes of a gateway, by the host and the port of their destination."""
        routes = (found for entrance in self.entrances for found in entrance.service_routes)
        return grouped(((found.cluster.host, found.cluster.port), found) for found in routes)

    @cached_property
    def logins(self) -> Mapping[Entrance, list[Effect]]:
        """The effects that admit only known clients, by each entrance of a gateway at which they apply."""
        effects = (effect for listed in self.effects.values() for effect in listed if effect.requires_login)
        return grouped((entrance, effect) for effect in effects for entrance, _ in self.covered_at_gateway(effect))

    def with_same_routes(self, entrance: Entrance) -> list[Entrance]:
        """All names of a site. An Ingress or an HTTPRoute has a virtual host for each."""
        return self._by_routes.get(entrance.routes_key, [])

    def at_host(self, authority: str) -> list[Entrance]:
        """The entrance that a host selects at each port of a gateway."""
        candidates = self._by_host.covering(authority.partition(":")[0])
        by_port = grouped(((entrance.port, entrance.is_tls), entrance) for entrance in candidates)
        return [min(rivals, key=lambda entrance: specificity(entrance.host)) for rivals in by_port.values()]

    def effects_for(self, entrance: Entrance, host: str) -> Iterator[Effect]:
        """The effects of one of its entrances that apply to some requests for a host."""
        if id(entrance.effects) not in self._indexes:
            listed = [effect for effects in entrance.effects.values() for effect in effects]
            keys = [NO_KEYS if effect.is_unconditional else effect.host_keys for effect in listed]
            self._indexes[id(entrance.effects)] = listed, find_candidates(keys)
        effects, candidates = self._indexes[id(entrance.effects)]
        found = (effects[position] for position in candidates(sample_request(host, entrance.port)))
        return (effect for effect in found if entrance.is_covered(effect, host))

    def covered_at_gateway(self, effect: Effect) -> Iterator[tuple[Entrance, str]]:
        """The entrances at which an effect applies, each with a host that shows this."""
        others = self.entrances if effect.is_unconditional else self._matching_wildcards(effect)
        return self._covered_among(effect, others)

    def named_at_gateway(self, effect: Effect) -> Iterator[tuple[Entrance, str]]:
        """The same without the other sites, whose requests an ALLOW rule only refuses."""
        return self._covered_among(effect, self._matching_wildcards(effect))

    def _covered_among(self, effect: Effect, others: Iterable[Entrance]) -> Iterator[tuple[Entrance, str]]:
        named = ((entrance, host) for host in effect.hosts for entrance in self.at_host(host))
        unnamed = ((entrance, entrance.sample_host) for entrance in others)
        for entrance, host in (place for places in (named, unnamed) for place in places):
            if effect in entrance.effects.get(effect.resource, ()) and entrance.is_covered(effect, host):
                yield entrance, host

    def _matching_wildcards(self, effect: Effect) -> Sequence[Entrance]:
        """The entrances whose hosts an effect may match although it does not name them."""
        matches = effect.operation.hosts
        if matches and all(match.kind is MatchKind.EXACT or match.value.endswith(":") for match in matches):
            return ()
        if not effect.host_keys:
            return self.entrances
        key, values = next(iter(effect.host_keys.items()))
        if key not in self._positions:
            self._positions[key] = grouped(
                (value, position) for position, each in enumerate(self.entrances) for value in _key_values(key, each)
            )
        found = {position for value in (None, *values) for position in self._positions[key].get(value, ())}
        return [self.entrances[position] for position in sorted(found)]


def _key_values(key: Key, entrance: Entrance) -> Iterable[Hashable]:
    host, port = entrance.sample_host, entrance.port or UNDECLARED_PORT
    values = key_of_several(key, (sample_request(name, port) for name in (host, f"{host}:{port}")))
    return values if isinstance(values, frozenset) else (None,)


def is_incidental(effect: Effect, entrance: Entrance, entrances: Iterable[Entrance]) -> bool:
    """Whether an effect applies at ``*`` only for hosts that lead to other services at their own port."""
    if entrance.host != "*" or not effect.hosts:
        return False
    hosts = {host.partition(":")[0] for host in effect.hosts}
    own = [other for other in entrances if other.host in hosts and other.clusters]
    has_other_services = all(set(other.clusters).isdisjoint(entrance.clusters) for other in own)
    return has_other_services and hosts == {other.host for other in own}


class _EntranceBuilder:
    """Reads the filters that many chains share only once."""

    def __init__(self, resources: Collection[str]) -> None:
        self._resources = resources
        self._known: dict[int, tuple[object, Mapping[str, Sequence[Effect]], tuple[HeaderPolicies, ...]]] = {}

    def build(self, chain: FilterChain, port: int, opaque_protocol: str) -> Entrance:
        filters = chain.filters if chain.http is None else chain.http.filters
        if id(filters) not in self._known:
            found = effects_of(filters, self._resources)
            policies = tuple(spec for spec in filters if isinstance(spec, HeaderPolicies))
            self._known[id(filters)] = filters, grouped((effect.resource, effect) for effect in found), policies
        _, effects, header_policies = self._known[id(filters)]
        return Entrance(
            port,
            opaque_protocol if chain.http is None else HTTP,
            filters,
            {**effects, chain.strict: [Effect(chain.strict)]} if chain.strict else effects,
            is_tls=chain.tls is not None or bool(chain.match.server_names),
            identifies_callers=chain.tls is not None and bool(chain.tls.validation),
            header_policies=header_policies,
        )


def entrance_of(chain: FilterChain, port: int) -> Entrance:
    """The entrance of a filter chain of a snapshot, with the effects of its authorization."""
    return _EntranceBuilder(()).build(chain, port, "TCP")


def compile_proxy(view: ProxyView, resources: Collection[str]) -> CompiledProxy:
    """The entrances of a proxy that these resources select."""
    builder = _EntranceBuilder(resources)
    return _compile_gateway(view, builder) if view.is_gateway else _compile_sidecar(view, builder)


def _compile_sidecar(view: ProxyView, builder: _EntranceBuilder) -> CompiledProxy:
    scope = view.scope
    policies, _ = compile_inbound_policies(view)
    chains = ChainBuilder(policies, scope, ConnectionSettings.of(view.own_config))
    ports = {served.port: served for served in served_ports(view, view.own_sidecar)}
    if not scope.app_ports:
        for number in ports_with_mode(policies.policies, scope.namespace, scope.labels):
            ports.setdefault(number, PASSTHROUGH_PORT)
    entrances = [
        builder.build(chains.first_chain(served, number), number, served.protocol.value)
        for number, served in ports.items()
    ]
    other_ports = None if scope.app_ports else builder.build(chains.first_chain(PASSTHROUGH_PORT, 0), 0, HTTP)
    if other_ports is not None and not entrances:
        entrances.append(other_ports)
    services = tuple(dict.fromkeys(target.service.host for target in view.targets))
    return CompiledProxy(entrances, _target_ports(view), services, other_ports)


def _target_ports(view: ProxyView) -> dict[int, int]:
    return {target.port.number: target.number for target in view.targets}


def _compile_gateway(view: ProxyView, builder: _EntranceBuilder) -> CompiledProxy:
    policies, _ = compile_inbound_policies(view)
    rules = BoundRules(view)
    placed = tuple(servers.servers_of(view.mesh.gateways, view.scope, view.targets))
    compiled = compile_listeners(rules, placed, policies, GatewayListeners())
    entrances: list[Entrance] = []
    for listener in compiled.listeners:
        tables = set()
        for chain in listener.chains:
            protocol = "TLS" if chain.tls else PASSTHROUGH if chain.match.server_names else "TCP"
            common = builder.build(chain, listener.port, protocol)
            if chain.tcp is not None:
                clusters = tuple(name for name, _ in chain.tcp.clusters)
                hosts = chain.match.server_names or ("*",)
                entrances += [attrs.evolve(common, host=host, tcp_clusters=clusters) for host in hosts]
            elif chain.http is not None and (name := chain.http.route_table) not in tables:
                tables.add(name)
                entrances += http_entrances(common, route_table(rules, name, compiled.tables[name]).virtual_hosts)
    inheriting = frozenset(str(routes) for routes in view.mesh.virtual_services if inherits_passwords(routes))
    return CompiledProxy(entrances, _target_ports(view), gateways=compiled.gateways, inheriting_routes=inheriting)


def http_entrances(common: Entrance, virtual_hosts: Sequence[VirtualHost]) -> Iterator[Entrance]:
    """An entrance for each host of a gateway's filter chain."""
    for virtual_host in virtual_hosts:
        only_redirects = virtual_host.require_tls and not common.is_tls
        if virtual_host.routes and not only_redirects:
            for domain in virtual_host.domains:
                yield attrs.evolve(common, host=domain, virtual_host=virtual_host)
