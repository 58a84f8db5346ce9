"""All resources of a snapshot that Envoy requests (xDS), with their versions. Pure."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import partial
from typing import Any, Final, TypeVar, cast

import attrs

from meshd.envoy.bootstrap import FORWARDED_MARK
from meshd.envoy.clusters import HTTP_OPTIONS, cluster, uses_eds
from meshd.envoy.context import TranslationContext
from meshd.envoy.endpoints import encode_load_assignment, load_assignment
from meshd.envoy.filters.counters import counter_cluster, counter_listener, counter_routes, counters_of
from meshd.envoy.filters.delegation import Delegated, calls_supervisor, delegated_filters, name_route
from meshd.envoy.filters.ext_authz import authorizer_clusters
from meshd.envoy.filters.forward_proxy import dns_cache_settings, dynamic_forward_proxy_cluster
from meshd.envoy.grpc import extra_clusters
from meshd.envoy.http import upstream_filter_options
from meshd.envoy.listeners import address, addressed_listeners, listener
from meshd.envoy.networks import gateway_cluster, network_listener
from meshd.envoy.protections import Protections, protections_of
from meshd.envoy.references import secret_references
from meshd.envoy.routes.tables import Routing, routing
from meshd.envoy.routes.tunnels import OWN_PORT_PREFIX, own_port_cluster
from meshd.envoy.stats import add_endpoint_identities
from meshd.envoy.unsupported import check_server_names
from meshd.envoy.upgrades import http1_copy, with_upgrade_routes
from meshd.envoy.values import Json, typed
from meshd.envoy.withdrawals import with_refusals
from meshd.protocol.snapshot.addresses import canonical_ip
from meshd.protocol.snapshot.chains import VIRTUAL_OUTBOUND_IPV6, is_any_address
from meshd.protocol.snapshot.cluster import Cluster, Endpoint, EndpointGroup, Peer, RemoteNetwork
from meshd.protocol.snapshot.differences import Difference, ReportDifference
from meshd.protocol.snapshot.filters import FilterSpec
from meshd.protocol.snapshot.listener import FilterChain, Listener
from meshd.protocol.snapshot.names import HTTP1_SUFFIX, VIRTUAL_OUTBOUND
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import Route

T = TypeVar("T")
Key = tuple[str, str]
"""Envoy's name for a kind of resources (``clusters``), and the name of one; "" if all of a kind come together."""

CLUSTERS: Final[Key] = ("clusters", "")
LISTENERS: Final[Key] = ("listeners", "")
FILTERS: Final = "extension_configs"
"""The kind of the resources with HTTP filters (``ecds.py``)."""
SECRETS: Final = "secrets"
MAX_UNUSED_NETWORKS: Final = 16
NAMES_PER_SWEEP: Final = 1024
"""After this number of new workload versions, the names of removed ones are forgotten. They need about 1 MB."""
KINDS: Final = {
    "clusters": "envoy.config.cluster.v3.Cluster",
    "listeners": "envoy.config.listener.v3.Listener",
    FILTERS: "envoy.config.core.v3.TypedExtensionConfig",
    "routes": "envoy.config.route.v3.RouteConfiguration",
    SECRETS: "envoy.extensions.transport_sockets.tls.v3.Secret",
}


@attrs.frozen
class Resource:
    """A response to Envoy. Its version is derived from its content."""

    version: str
    body: bytes = attrs.field(repr=False)
    """A response in JSON. For endpoints, it is the load assignment itself, as protocol buffers."""


@attrs.frozen
class Resources:
    """The translation of a snapshot."""

    version: str
    """The version of the snapshot."""
    clusters: Mapping[str, bytes]
    """The clusters by name. While a new configuration replaces an old one, both are included."""
    others: Mapping[Key, Resource]
    secrets: frozenset[str] = frozenset()
    """The secrets that these resources refer to, without the generations in their names."""
    delegated: Mapping[str, Delegated] = attrs.field(factory=dict)
    """The policies that they let the supervisor decide, by their digests."""
    protections: Protections = attrs.field(factory=dict)
    named_routes: Mapping[str, Route] = attrs.field(factory=dict)
    """The routes of the requests that the supervisor decides about, by their digests."""


def discovery_response(kind: str, resources: Iterable[bytes]) -> Resource:
    """A response with resources of a kind, which ``encode_resource`` creates."""
    body = b",".join(resources)
    version = hashlib.sha256(body).hexdigest()[:16]
    url = f"type.googleapis.com/{KINDS[kind]}".encode()
    return Resource(version, b'{"version_info":"%b","type_url":"%b","resources":[%b]}' % (version.encode(), url, body))


def encode_resource(kind: str, resource: Json) -> bytes:
    """One resource in a response."""
    return json.dumps(typed(KINDS[kind]) | resource, separators=(",", ":")).encode()


@attrs.frozen
class EndpointIdentity:
    """The identity of an endpoint, for metrics."""

    peer: Peer
    mutual: bool
    """Whether the proxy uses the mesh's mutual TLS for it."""


@attrs.frozen
class _TranslatedCluster:
    body: bytes
    dns_cache: Json | None
    secrets: frozenset[str]
    differences: tuple[Difference, ...]


class Translator:
    """Creates the resources of successive snapshots. Unchanged parts are not created again."""

    def __init__(self) -> None:
        self._previous: dict[Key, tuple[tuple[object, ...], Any]] = {}
        self._current: dict[Key, tuple[tuple[object, ...], Any]] = {}
        self._names: dict[EndpointIdentity, str] = {}
        self._next_name = 0
        self._next_sweep = NAMES_PER_SWEEP
        self._unused_identities: set[EndpointIdentity] = set()
        self._networks: dict[RemoteNetwork, str] = {}
        """With the ``members`` of their endpoints."""

    def translate(
        self, snapshot: Snapshot, addresses: Mapping[str, tuple[str, int]], context: TranslationContext
    ) -> Resources:
        """All resources of a snapshot.

        Args:
            snapshot: The snapshot.
            addresses: Host and port to which listeners are bound, by name.
            context: The parameters of the translation.

        Raises:
            ConfigError: Envoy does not support a security feature of the snapshot.
        """
        self._current = {}
        snapshot = attrs.evolve(snapshot, listeners=_distinct_listeners(snapshot, addresses, context.report))
        if authorizers := authorizer_clusters(all_filters(snapshot), context.clusters):
            context = attrs.evolve(context, clusters={**context.clusters, **authorizers})
            snapshot = attrs.evolve(snapshot, clusters=tuple(context.clusters.values()))
        clusters: dict[str, bytes] = {}
        others: dict[Key, Resource] = {}
        dns_caches: dict[str, Json] = {}
        secrets: set[str] = set()
        self._update_networks(snapshot)
        originals = list(all_clusters(snapshot))
        copies = self._http1_copies(originals)
        for each, group in (
            *originals,
            *copies.values(),
            *(gateway_cluster(network, members) for network, members in self._networks.items()),
            *_own_ports(snapshot, addresses),
        ):
            translated = self._cluster(each, group, context)
            clusters[each.name] = translated.body
            secrets |= translated.secrets
            for difference in translated.differences:
                context.report(difference)
            if translated.dns_cache is not None:
                dns_caches[each.name] = translated.dns_cache
            if group is not None and uses_eds(each, group):
                others["endpoints", each.name] = self._endpoints(each, group)
        context = attrs.evolve(context, caches=dns_caches)
        check_server_names(snapshot.route_tables, context.clusters, context.report)
        listeners = [listener(each, *addresses.get(each.name, ("", 0)), context) for each in snapshot.listeners]
        if VIRTUAL_OUTBOUND_IPV6 in addresses:
            additional = {"additional_addresses": [{"address": address(*addresses[VIRTUAL_OUTBOUND_IPV6], ipv6=True)}]}
            listeners = [each | additional if each["name"] == VIRTUAL_OUTBOUND else each for each in listeners]
        listeners += map(network_listener, self._networks)
        for name, limits in counters_of(snapshot.listeners).items():
            clusters[name] = encode_resource("clusters", counter_cluster(name))
            listeners.append(counter_listener(name, context.sockets.source("rds", name)))
            others["routes", name] = discovery_response(
                "routes", [encode_resource("routes", counter_routes(name, limits))]
            )
        others[LISTENERS] = discovery_response("listeners", (encode_resource("listeners", each) for each in listeners))
        secrets |= secret_references(others[LISTENERS].body)
        tables, named_routes = _route_tables(snapshot, addresses, context, copies)
        others |= tables
        self._previous = self._current
        if self._next_name >= self._next_sweep:
            self._sweep_names(snapshot)
        return Resources(
            snapshot.version,
            clusters,
            others,
            context.peers.without_generations(secrets),
            delegated_filters(snapshot.listeners),
            protections_of(snapshot.listeners),
            named_routes,
        )

    def _http1_copies(
        self, clusters: Iterable[tuple[Cluster, EndpointGroup | None]]
    ) -> dict[str, tuple[Cluster, EndpointGroup | None]]:
        """The clusters for upgrades, by the names of their originals."""
        copies = {}
        for spec, group in clusters:
            copy = self._cached((HTTP1_SUFFIX, spec.name), (spec, group), partial(http1_copy, spec, group))
            if copy is not None:
                copies[spec.name] = copy
        return copies

    def _update_networks(self, snapshot: Snapshot) -> None:
        """The latest unused networks stay, because the removal of their listeners would end open connections."""
        endpoints = (each for group in snapshot.endpoints for each in group.endpoints)
        used = {each.via: each.members for each in endpoints if each.via is not None}
        unused = [each for each in self._networks if each not in used]
        self._networks = used | dict.fromkeys(unused[:MAX_UNUSED_NETWORKS], "")

    def _cluster(self, spec: Cluster, group: EndpointGroup | None, context: TranslationContext) -> _TranslatedCluster:
        def make() -> _TranslatedCluster:
            differences: list[Difference] = []
            result = cluster(spec, group, context.sockets, differences.append, context.peers)
            result["typed_extension_protocol_options"][HTTP_OPTIONS] |= upstream_filter_options(
                spec, group, context.node
            )
            if "load_assignment" in result and group is not None:
                result["load_assignment"] = self._with_identities(result["load_assignment"], spec, group)
            if context.checks_users and spec.name.startswith(OWN_PORT_PREFIX):
                # The client of a tunnel has passed the check, so Envoy's second connection must count as its own.
                result["upstream_bind_config"] = {"socket_options": [FORWARDED_MARK | {"int_value": 0}]}
            body = encode_resource("clusters", result)
            return _TranslatedCluster(body, dns_cache_settings(result), secret_references(body), tuple(differences))

        return self._cached(("clusters", spec.name), (spec, group, context.peers, context.node), make)

    def _endpoints(self, spec: Cluster, group: EndpointGroup) -> Resource:
        def make() -> Resource:
            body = encode_load_assignment(self._with_identities(load_assignment(spec, group), spec, group))
            return Resource(hashlib.sha256(body).hexdigest()[:16], body)

        return self._cached(("endpoints", spec.name), (spec, group), make)

    def _with_identities(self, assignment: Json, spec: Cluster, group: EndpointGroup) -> Json:
        def name_of(endpoint: Endpoint) -> str:
            identity = EndpointIdentity(endpoint.peer, spec.uses_mesh_mtls(endpoint))
            if identity not in self._names:
                self._names[identity] = str(self._next_name)
                self._next_name += 1
            self._unused_identities.discard(identity)
            return self._names[identity]

        return add_endpoint_identities(assignment, group, name_of)

    def _sweep_names(self, snapshot: Snapshot) -> None:
        """An unused name stays until the next sweep, because Envoy may still count requests for it."""
        for identity in self._unused_identities:
            del self._names[identity]
        peers = {Peer()}
        for group in snapshot.endpoints:
            peers.update(endpoint.peer for endpoint in group.endpoints)
        self._unused_identities = {identity for identity in self._names if identity.peer not in peers}
        self._next_sweep = self._next_name + NAMES_PER_SWEEP

    @property
    def known(self) -> dict[str, EndpointIdentity]:
        """The identities of endpoints, by their names in statistics."""
        # Another thread may be translating.
        return {name: each for each, name in self._names.copy().items()}

    def _cached(self, key: Key, inputs: tuple[object, ...], make: Callable[[], T]) -> T:
        """The result for the same inputs from the cache, or a new one."""
        before = self._previous.get(key)
        if before is None or any(old is not other for old, other in zip(before[0], inputs, strict=True)):
            before = (inputs, make())
        self._current[key] = before
        return cast("T", before[1])


def all_clusters(snapshot: Snapshot) -> Iterator[tuple[Cluster, EndpointGroup | None]]:
    """The clusters of a snapshot with their endpoints, and the additional ones that Envoy needs."""
    clusters = {each.name: each for each in snapshot.clusters}
    groups = {each.cluster: each for each in snapshot.endpoints}
    yield from ((each, groups.get(name)) for name, each in clusters.items())
    chains = [chain for each in snapshot.listeners for chain in each.every_chain]
    if any(each.http is not None and each.http.route_by_port for each in chains):
        yield from (
            (result, None) for each in snapshot.clusters if (result := dynamic_forward_proxy_cluster(each)) is not None
        )
    logs = snapshot.telemetry.access_logs
    yield from extra_clusters(
        all_filters(snapshot), clusters, groups, () if logs is None else (*logs.client, *logs.server)
    )


def all_filters(snapshot: Snapshot) -> list[FilterSpec]:
    """The filters of all chains and routes."""
    filters: list[FilterSpec] = []
    for chain in (chain for spec in snapshot.listeners for chain in spec.every_chain):
        filters += chain.filters
        if chain.http is not None:
            filters += chain.http.filters
    for host in (host for table in snapshot.route_tables for host in table.virtual_hosts):
        for route in host.routes:
            filters += route.filters
    return filters


def _distinct_listeners(
    snapshot: Snapshot, addresses: Mapping[str, tuple[str, int]], report: ReportDifference
) -> tuple[Listener, ...]:
    """The listeners for Envoy, without those for calls to an address at which the proxy itself listens.

    Envoy accepts one listener for each address, also if it has no socket. Any namespace can declare a service with
    such a port, and its listener must not displace the proxy's own.
    """

    def address_key(host: str, port: int) -> tuple[str, int]:
        return "" if not host or is_any_address(host) else canonical_ip(host), port

    own = {address_key(host, port) for host, port in addresses.values()}
    listeners = []
    for spec in addressed_listeners(snapshot):
        if spec.bound or address_key(spec.host, spec.port) not in own:
            listeners.append(spec)
            continue
        problem = f"Envoy cannot route captured calls to port {spec.port} of a service, because it listens there itself"
        report(Difference(problem, "give the service another port", f"listener {spec.name}"))
    return tuple(listeners)


def _own_ports(snapshot: Snapshot, addresses: Mapping[str, tuple[str, int]]) -> Iterator[tuple[Cluster, EndpointGroup]]:
    """The clusters that lead back to the explicit proxies."""
    for spec in snapshot.listeners:
        if spec.name in addresses and any(chain.http and chain.http.route_by_port for chain in spec.every_chain):
            yield own_port_cluster(*addresses[spec.name])


def _route_tables(
    snapshot: Snapshot, addresses: Mapping[str, tuple[str, int]], context: TranslationContext, copied: Collection[str]
) -> tuple[dict[Key, Resource], dict[str, Route]]:
    """The route configurations, and ``Resources.named_routes``. ``copied``: the clusters with a copy for upgrades."""
    tables: dict[Key, Resource] = {}
    named_routes: dict[str, Route] = {}
    chains_by_table = _chains_by_table(snapshot)
    with_calls = {name for name, chains in chains_by_table.items() if any(map(calls_supervisor, chains))}
    for name, routes in _routings(snapshot, addresses, context).items():
        table = routes.http.route_table
        configuration = routes.make(context, partial(name_route, named_routes) if table in with_calls else None)
        if copied:
            configuration = with_upgrade_routes(configuration, copied)
        if context.peers.withdrawals:
            configuration = with_refusals(configuration, chains_by_table[table], context.peers)
        tables["routes", name] = discovery_response("routes", [encode_resource("routes", configuration)])
    return tables, named_routes


def _chains_by_table(snapshot: Snapshot) -> dict[str, list[FilterChain]]:
    chains: dict[str, list[FilterChain]] = {}
    for chain in (chain for each in snapshot.listeners for chain in each.every_chain):
        if chain.http is not None:
            chains.setdefault(chain.http.route_table, []).append(chain)
    return chains


def _routings(
    snapshot: Snapshot, addresses: Mapping[str, tuple[str, int]], context: TranslationContext
) -> dict[str, Routing]:
    refuses = context.limits.refuse_misdirected
    routings = (
        routing(each, chain, chain.http, port=addresses.get(each.name, ("", 0))[1], refuse_misdirected=refuses)
        for each in snapshot.listeners
        for chain in each.every_chain
        if chain.http is not None
    )
    result: dict[str, Routing] = {}
    for each in routings:
        result.setdefault(each.name, each)
    return result
