"""Applies translated EnvoyFilters (``config/model/patches``) to the snapshot of a proxy. Pure.

A patch finds its position in the list of HTTP filters that Istio would create for the same filter chain. As in Istio,
it has no effect if the filter beside which it inserts is missing. Outbound filters are stored in routes, because
explicit proxy ports and ``--bind`` use the route tables but not the filter chains. Source: Istio's
``pilot/pkg/networking/core/envoyfilter``.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from itertools import filterfalse
from typing import Any, Final, TypeVar

import attrs

from meshd.config.compiler import refusals
from meshd.config.compiler.clusters import ExtraClusters
from meshd.config.compiler.outbound import secrets_of
from meshd.config.compiler.providers import service_cluster
from meshd.config.compiler.tls import secret_refs
from meshd.config.compiler.view import ProxyView
from meshd.config.extensions.abc import ServiceCluster
from meshd.config.model.patches.effects import (
    DISABLED,
    AddedCluster,
    AddedLog,
    Change,
    Insertion,
    Removal,
    RouteSetting,
    RouteValue,
    Site,
    set_fields,
)
from meshd.config.model.patches.neighbours import could_refuse
from meshd.config.model.patches.patch import ISTIO_FILTERS, ISTIO_NAMES, Patch
from meshd.config.model.patches.translation import ROUTE_PARTS, EnvoyFilter, TranslatedPatch
from meshd.config.model.patches.versions import is_older_copy
from meshd.config.model.providers import find_service
from meshd.config.model.unsupported.parts import Chains, Clusters, Routes
from meshd.errors import ConfigError
from meshd.grouping import grouped
from meshd.protocol.snapshot.cluster import Cluster, by_cluster, by_name
from meshd.protocol.snapshot.envoy import MANAGER, ROUTER, EnvoyPatch
from meshd.protocol.snapshot.filters import (
    Authorization,
    AuthorizationPolicy,
    AuthorizationRule,
    CustomMatch,
    ExternalAuthorization,
    FilterSpec,
    FilterVariant,
    InsertedFilter,
)
from meshd.protocol.snapshot.listener import FilterChain, HttpManager, Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import parse_cluster_name, without_rollout
from meshd.protocol.snapshot.root import BothAccessLogs, LogTarget, Snapshot
from meshd.protocol.snapshot.route import Route, RouteTable, VirtualHost

Part = TypeVar("Part")

_CHAIN_PARTS: Final = ("FILTER_CHAIN", "NETWORK_FILTER", "HTTP_FILTER")
_SWITCHABLE_FILTERS: Final = ("envoy.filters.http.ext_authz", "envoy.filters.http.jwt_authn")
_AUTHORIZER: Final = "external-authorization"
_AFTER_RULES: Final = "after the rules"
"""The position between the rules of CUSTOM policies and their authorizer. Proxies get it as a ``CustomMatch``."""
_BUILT_IN_PREFIX: Final = "istio:"
"""Distinguishes Istio's own filters from inserted ones with the same name."""
_FILTER_CLASSES: Final = {"AUTHN": "istio_authn", "AUTHZ": "envoy.filters.http.grpc_web", "STATS": "istio.stats"}
"""The filter before which ADD inserts a filter of each ``filterClass``."""
_OUTBOUND_CLUSTER: Final = re.compile(r"outbound\|[0-9]{1,5}\|[\w.-]{0,63}\|[\w.*-]{1,253}")
_CLUSTER_HEADER: Final = re.compile(r'"cluster(?:_h|H)eader"')


def envoy_filters_for(view: ProxyView) -> tuple[EnvoyFilter, ...]:
    """The EnvoyFilters that select a proxy, translated or not, in Istio's order."""
    return tuple(
        each for each in view.mesh.envoy_filters if any(refusals.selects_proxy(one, view) for one in each.workloads)
    )


def patches_for(view: ProxyView, direction: Direction) -> tuple[TranslatedPatch, ...]:
    """The patches that have an effect on one side of a proxy. All sides can use an added cluster."""
    patches = (each for envoy_filter in envoy_filters_for(view) for each in envoy_filter.patches if each.effects)
    matching = tuple(each for each in patches if direction in each.patch.directions or _adds_cluster(each))
    return () if all(map(_adds_cluster, matching)) else matching


def _adds_cluster(patch: TranslatedPatch) -> bool:
    return isinstance(patch.effects[0], AddedCluster)


def apply_patches(
    snapshot: Snapshot, patches: tuple[TranslatedPatch, ...], view: ProxyView, direction: Direction
) -> Snapshot:
    """One side of a proxy with the result of ``patches_for``."""
    snapshot = _Patcher(snapshot, patches, view, direction).patched() if patches else snapshot
    if direction is Direction.INBOUND:
        # Sidecars share their outbound side, so this part has the access logs of both.
        snapshot = _with_access_logs(snapshot, patches_for(view, Direction.OUTBOUND), Direction.OUTBOUND)
    return snapshot if direction is Direction.OUTBOUND else _with_access_logs(snapshot, patches, direction)


@attrs.define
class PatchUsage:
    """What the patches have done to one side of a proxy."""

    applied: set[TranslatedPatch] = attrs.Factory(set)
    matched: set[TranslatedPatch] = attrs.Factory(set)
    """It also has the patches that configure a filter which their routes do not run."""
    virtual_hosts: set[str] = attrs.Factory(set)
    """The names by which a patch can select a virtual host."""
    routes: set[str] = attrs.Factory(set)
    has_listeners: bool = False
    filters: dict[Patch, list[FilterSpec]] = attrs.Factory(dict)
    """For each patch that has inserted a filter, its variants for all routes."""


def usage_of(snapshot: Snapshot, view: ProxyView, direction: Direction) -> PatchUsage:
    """Apply the patches to one side of a proxy, and return which of them have found their part."""
    patches = patches_for(view, direction)
    patcher = _Patcher(snapshot, patches, view, direction)
    patched, usage = patcher.patched(), patcher.usage
    for each in patches:
        is_for_clusters = any(_changes_part(effect, Cluster) for effect in each.effects)
        if is_for_clusters and any(_matches_cluster(each.patch, cluster) for cluster in patched.clusters):
            usage.applied.add(each)
    ports = refusals.table_ports(patched)
    for table in patched.route_tables:
        for host in table.virtual_hosts:
            usage.virtual_hosts |= refusals.names_of_host(host, ports[table.name], exactly=False)
            usage.routes.update(route.name for route in host.routes if route.name)
    usage.has_listeners = bool(snapshot.listeners)
    return usage


def patch_clusters(snapshot: Snapshot, patches: tuple[TranslatedPatch, ...], kind: str) -> Snapshot:
    """Change the clusters for one direction: ``inbound`` or ``outbound``."""
    changes = [(each.patch, effect) for each in patches for effect in each.effects if _changes_part(effect, Cluster)]
    if not changes:
        return snapshot

    def patched(cluster: Cluster) -> Cluster:
        if cluster.name.lower().startswith("inbound") != (kind == "inbound"):
            return cluster
        return _apply_changes(cluster, (change for patch, change in changes if _matches_cluster(patch, cluster)))

    return attrs.evolve(snapshot, clusters=tuple(map(patched, snapshot.clusters)))


def _with_access_logs(snapshot: Snapshot, patches: Iterable[TranslatedPatch], direction: Direction) -> Snapshot:
    """The proxy's own part with the further access logs of one side."""
    logs = [(each.patch.traffic, one) for each in patches for one in each.effects if isinstance(one, AddedLog)]
    targets = [
        one
        for chains, log in logs
        if isinstance(chains, Chains)
        for one in _log_targets(snapshot, chains, log, direction)
    ]
    if not targets:
        return snapshot
    access_logs = snapshot.telemetry.access_logs or BothAccessLogs((LogTarget(),), (LogTarget(),))
    side = "server" if direction is Direction.INBOUND else "client"
    access_logs = attrs.evolve(access_logs, **{side: (*getattr(access_logs, side), *targets)})
    return attrs.evolve(snapshot, telemetry=attrs.evolve(snapshot.telemetry, access_logs=access_logs))


def _log_targets(snapshot: Snapshot, chains: Chains, log: AddedLog, direction: Direction) -> Iterator[LogTarget]:
    conditions = [f"{'' if log.http else '!'}has(request.method)", log.target.condition]
    selected: tuple[tuple[str, str], ...] = ()
    if direction is not Direction.OUTBOUND:
        test = refusals.chain_test(snapshot, chains)
        selected = tuple(
            (each.name, chain.kind) for each in snapshot.listeners for chain in each.every_chain if test(each, chain)
        )
        if not selected:
            return
    elif chains.port:
        # The outbound filter chains are not in this part of the snapshot, and explicit proxy ports do not use them.
        conditions.append(
            f'(xds.cluster_name.startsWith("outbound|{chains.port}|") || destination.port == {chains.port})'
        )
    yield attrs.evolve(log.target, condition=" && ".join(conditions), chains=selected)


def _matches_cluster(patch: Patch, cluster: Cluster) -> bool:
    match = patch.traffic
    assert isinstance(match, Clusters)
    name = parse_cluster_name(cluster.name)
    if match.name or name is None:
        return match.name in {cluster.name, without_rollout(cluster.name)} or match == Clusters()
    # Istio ignores the service for inbound clusters, whose names have none.
    services = {"", name.host, match.service if name.direction == "inbound" else ""}
    return (
        match.service in services
        and match.subset in {"", name.subset, cluster.subset}
        and str(match.port) in {"0", name.port}
    )


def _changes_part(effect: object, part: type) -> bool:
    return isinstance(effect, Change) and effect.part is part


def _apply_changes(part: Part, effects: Iterable[Any]) -> Part:
    """The same object if nothing changes, because the encoder recognizes unchanged parts by their identity."""
    new = part
    for each in effects:
        if _changes_part(each, type(part)):
            new = each.function(new, *each.arguments)
    return part if new == part else new


def _accumulates(effect: object) -> bool:
    return isinstance(effect, Change) and effect.accumulates


def _accumulated_changes(effects: Iterable[Any]) -> Iterator[Change]:
    """One change for all that accumulate with the same function."""
    changes = filter(_accumulates, effects)
    arguments = grouped(((each.part, each.function), argument) for each in changes for argument in each.arguments)
    return (Change(part, function, tuple(listed)) for (part, function), listed in arguments.items())


def _effects(patches: Iterable[TranslatedPatch]) -> Iterator[Any]:
    return (effect for each in patches for effect in each.effects)


@attrs.frozen
class _InsertedFilter:
    """A filter in Istio's list that a patch has added."""

    patch: Patch
    insertion: Insertion


@attrs.frozen
class _BuiltInFilter:
    """One of Istio's own filters."""

    name: str
    position: str
    present: bool


def _name(entry: _InsertedFilter | _BuiltInFilter) -> str:
    if isinstance(entry, _BuiltInFilter):
        return entry.name if entry.present else ""
    return entry.insertion.name


def inserted_positions(builtin: Iterable[type], patches: Iterable[TranslatedPatch]) -> list[tuple[Patch, str]]:
    """The patches whose filters run in a chain with these types of filters, in their order and with their positions."""
    return [
        (each.patch, _AUTHORIZER if position == _AFTER_RULES else position)
        for each, position in _place_filters(builtin, patches)
    ]


def _place_filters(builtin: Iterable[type], patches: Iterable[TranslatedPatch]) -> list[tuple[_InsertedFilter, str]]:
    """The inserted filters of a chain with these types of filters, each with its position among those of meshd."""
    kinds = {None, *builtin}
    entries: list[_InsertedFilter | _BuiltInFilter] = [
        _BuiltInFilter(name, at, kind in kinds) for name, kind, at in ISTIO_FILTERS
    ]
    for each in patches:
        for effect in each.effects:
            if isinstance(effect, Removal):
                entries = [
                    one for one in entries if isinstance(one, _BuiltInFilter) or _name(one) != each.patch.http_filter
                ]
            elif isinstance(effect, Insertion):
                _insert(entries, _InsertedFilter(each.patch, effect))
    placed, position = [], ""
    for entry in reversed(entries):
        if isinstance(entry, _BuiltInFilter):
            is_authorizer = entry.name == "envoy.filters.http.ext_authz" and entry.present
            position = _AFTER_RULES if is_authorizer else entry.position
        elif not any(_is_superseded(entry, each) for each in entries):
            placed.append((entry, position))
    return placed[::-1]


def _insert(entries: list[_InsertedFilter | _BuiltInFilter], new: _InsertedFilter) -> None:
    patch = new.patch
    # No filter can follow the router.
    last = len(entries) - 1
    if patch.operation == "ADD":
        before = _FILTER_CLASSES.get(patch.filter_class, ROUTER)
        index = next(
            index for index, each in enumerate(entries) if isinstance(each, _BuiltInFilter) and each.name == before
        )
    elif patch.operation == "INSERT_FIRST" or not patch.http_filter:
        index = last if patch.operation == "INSERT_AFTER" else 0
    else:
        index = next((index for index, each in enumerate(entries) if _name(each) == patch.http_filter), -1)
        index = min(index + 1, last) if index >= 0 and patch.operation == "INSERT_AFTER" else index
        if index < 0 and new.insertion.translator is None and patch.http_filter not in ISTIO_NAMES:
            # Istio may have the neighbour, so the routes that enable the unsupported filter must refuse requests.
            index = last
    if patch.operation == "REPLACE":
        if patch.http_filter and index >= 0:
            entries[index] = new
    elif index >= 0:
        entries.insert(index, new)


def _is_superseded(entry: _InsertedFilter, other: _InsertedFilter | _BuiltInFilter) -> bool:
    # An unsupported resource must not displace a filter that works.
    return (
        isinstance(other, _InsertedFilter)
        and entry.insertion.name == other.insertion.name
        and other.insertion.translator is not None
        and is_older_copy(entry.patch, other.patch)
    )


def _with_custom_match(http: HttpManager, filters: Iterable[InsertedFilter]) -> Iterator[InsertedFilter]:
    """The same filters with positions that proxies know."""
    matches = tuple(CustomMatch(each) for each in http.filters if isinstance(each, ExternalAuthorization))
    for each in filters:
        if each.before == _AFTER_RULES and matches:
            yield InsertedFilter(_BUILT_IN_PREFIX + "rules", each.resource, each.patch, _AUTHORIZER, matches)
            matches = ()
        yield attrs.evolve(each, before=_AUTHORIZER) if each.before == _AFTER_RULES else each


Settings = tuple[tuple[RouteSetting | RouteValue, str], ...]
"""The settings of a route for filters, the most specific first, each with the name of the part that has it."""


class _Patcher:
    """Patches one side of one proxy."""

    def __init__(
        self, snapshot: Snapshot, patches: tuple[TranslatedPatch, ...], view: ProxyView, direction: Direction
    ) -> None:
        self._snapshot = snapshot
        self._patches = patches
        self._view = view
        self._direction = direction
        # Proxies with different identities share their outbound configuration.
        self._identity = "" if direction is Direction.OUTBOUND else view.scope.identity
        self._chain_patches = [
            (each, refusals.chain_test(snapshot, each.patch.traffic))
            for each in patches
            if isinstance(each.patch.traffic, Chains) and each.patch.apply_to in _CHAIN_PARTS
        ]
        self._clusters: dict[str, ExtraClusters] = {}
        self._variants: dict[str, dict[tuple[str, str], Settings]] = {}
        self._disabling: dict[str, dict[str, Patch]] = {}
        self._built: dict[tuple[_InsertedFilter, str], tuple[FilterSpec, ...]] = {}
        self.usage = PatchUsage()

    def patched(self) -> Snapshot:
        snapshot = self._snapshot
        inserted: dict[str, dict[tuple[_InsertedFilter, str], None]] = {}
        for listener in snapshot.listeners:
            for chain in listener.every_chain:
                if chain.http is None:
                    continue
                if placed := _place_filters(map(type, chain.http.filters), self._for_chain(listener, chain)):
                    outbound = self._direction is Direction.OUTBOUND
                    for table in (chain.http.route_table, *((str(listener.port),) if outbound else ())):
                        inserted.setdefault(table, {}).update(dict.fromkeys(placed))
        ports = refusals.table_ports(snapshot)
        if self._direction is Direction.OUTBOUND:
            for name in ports.keys() - inserted.keys():
                inserted[name] = dict.fromkeys(_place_filters((), self._for_any_chain(ports[name])))
        tables = tuple(
            self._table(each, ports[each.name], [*inserted.get(each.name, ())]) for each in snapshot.route_tables
        )
        listeners = tuple(map(self._listener, snapshot.listeners))
        snapshot = attrs.evolve(snapshot, route_tables=tables, listeners=listeners)
        return _with_clusters(snapshot, self._clusters.values(), self._view) if self._clusters else snapshot

    def _for_any_chain(self, ports: set[int]) -> list[TranslatedPatch]:
        """The patches with no other condition than a port. Explicit proxy ports also use tables without a listener."""
        wanted = [Chains(port, tcp=False) for port in (0, *ports)]
        patches = [each for each, _ in self._chain_patches if each.patch.traffic in wanted]
        self.usage.applied.update(patches)
        return patches

    def _for_chain(self, listener: Listener, chain: FilterChain) -> list[TranslatedPatch]:
        return [
            each
            for each, test in self._chain_patches
            if test(listener, chain)
            and (each.patch.apply_to != "HTTP_FILTER" or each.patch.network_filter in ("", MANAGER))
        ]

    def _listener(self, listener: Listener) -> Listener:
        relevant = (each for each in self._patches if each.patch.apply_to in ("LISTENER", "LISTENER_FILTER"))
        patches = [each for each in relevant if self._is_listener(each.patch, listener)]
        self.usage.applied.update(patches)
        new = _apply_changes(listener, _effects(patches))
        new = new.map_chains(lambda chain: self._chain(listener, chain))
        return listener if new == listener else new

    def _is_listener(self, patch: Patch, listener: Listener) -> bool:
        match = patch.traffic
        assert isinstance(match, Chains)
        if patch.apply_to == "LISTENER_FILTER" and listener.name.startswith("virtual"):
            # Istio ignores the port, because these listeners serve all ports.
            match = attrs.evolve(match, port=0)
        return refusals.matches_listener(self._snapshot, match, listener)

    def _chain(self, listener: Listener, chain: FilterChain) -> FilterChain:
        patches = self._for_chain(listener, chain)
        self.usage.applied.update(patches)
        chain = _apply_changes(chain, _effects(patches))
        if chain.http is None:
            return attrs.evolve(chain, tcp=_apply_changes(chain.tcp, _effects(patches))) if patches else chain
        http = _apply_changes(chain.http, _effects(patches))
        if self._direction is not Direction.OUTBOUND:
            variants = self._variants.get(http.route_table, {})
            placed = _place_filters(map(type, chain.http.filters), patches)
            filters = list(_with_custom_match(http, (self._for_all_routes(each, at, variants) for each, at in placed)))
            if disabling := self._disabling.get(http.route_table):
                http, switched = _split_switchable(http, disabling)
                filters += switched
            http = attrs.evolve(
                http, filters=(*http.filters, *(each for each in filters if each.filters or each.variants))
            )
        return attrs.evolve(chain, http=http)

    def _for_all_routes(
        self, entry: _InsertedFilter, position: str, variants: dict[tuple[str, str], Settings]
    ) -> InsertedFilter:
        name = entry.insertion.name
        filter_variants = (
            FilterVariant(key, self._build(entry, key, each))
            for (filter_name, key), each in sorted(variants.items())
            if filter_name == name
        )
        return InsertedFilter(
            name, entry.patch.resource, entry.patch.index, position, self._build(entry, "", ()), tuple(filter_variants)
        )

    def _table(self, table: RouteTable, ports: set[int], inserted: list[tuple[_InsertedFilter, str]]) -> RouteTable:
        patches = [
            each
            for part in ROUTE_PARTS
            for each in self._patches
            if each.patch.apply_to == part and refusals.matches_table(_routes(each), table.name, ports)
        ]
        if self._direction is Direction.OUTBOUND:
            table = _with_upgrades(table, _effects(self._for_any_chain(ports)))
        if not patches and not (inserted and self._direction is Direction.OUTBOUND):
            return table
        hosts, by_host = [], grouped((_routes(each).virtual_host, index) for index, each in enumerate(patches))
        for host in _separate_hosts(table.virtual_hosts, patches, ports):
            names = {"", *refusals.names_of_host(host, ports, exactly=True)}
            candidates = (patches[index] for index in sorted(each for name in names for each in by_host.get(name, ())))
            host_patches = [
                each for each in candidates if refusals.matches_host(_routes(each), host, ports, exactly=True)
            ]
            new = self._host(host, host_patches)
            routes = tuple(self._route(each, host_patches, inserted, table.name, host.name) for each in new.routes)
            hosts.append(new if routes == new.routes else attrs.evolve(new, routes=routes))
        return table if tuple(hosts) == table.virtual_hosts else RouteTable(table.name, tuple(hosts))

    def _host(self, host: VirtualHost, patches: Iterable[TranslatedPatch]) -> VirtualHost:
        for each in patches:
            before, host = host, _apply_changes(host, each.effects)
            if host is not before:
                self.usage.applied.add(each)
        return host

    def _route(
        self,
        route: Route,
        patches: list[TranslatedPatch],
        inserted: list[tuple[_InsertedFilter, str]],
        table: str,
        host: str,
    ) -> Route:
        origin = route.origin
        part_names = dict(
            zip(ROUTE_PARTS, (f"{host} {origin.resource} {origin.rule} {origin.match}", host, table), strict=True)
        )
        candidates, patches = patches, []
        for each in candidates:
            # A patch may change the name or the action that later ones match.
            if refusals.matches_route(_routes(each), route):
                patches.append(each)
                route = _apply_changes(route, filterfalse(_accumulates, each.effects))
        route = _apply_changes(route, _accumulated_changes(_effects(patches)))
        self.usage.matched.update(patches)
        self.usage.applied.update(each for each in patches if _has_its_filter(each, inserted))
        for name, patch in _disabled_builtin_filters(patches) if self._direction is not Direction.OUTBOUND else ():
            self._disabling.setdefault(table, {})[name] = patch
            route = attrs.evolve(route, variants=(*route.variants, (_BUILT_IN_PREFIX + name, DISABLED)))
        for entry, position in inserted:
            name = entry.insertion.name
            settings = _settings_for(entry.insertion, patches, part_names)
            key = "; ".join(part_name for _, part_name in settings)
            if self._direction is Direction.OUTBOUND:
                if filters := self._build(entry, key, settings):
                    new = InsertedFilter(name, entry.patch.resource, entry.patch.index, position, filters)
                    route = attrs.evolve(route, filters=(*route.filters, new))
            elif settings:
                self._variants.setdefault(table, {})[name, key] = settings
                route = attrs.evolve(route, variants=tuple({**dict(route.variants), name: key}.items()))
        return route

    def _build(self, entry: _InsertedFilter, key: str, settings: Settings) -> tuple[FilterSpec, ...]:
        if (entry, key) not in self._built:
            try:
                self._built[entry, key] = self._filters(entry, settings)
            except ConfigError as error:
                self._built[entry, key] = (_deny_filter(entry.patch, error.message),)
            self.usage.filters.setdefault(entry.patch, []).extend(self._built[entry, key])
        return self._built[entry, key]

    def _filters(self, entry: _InsertedFilter, settings: Settings) -> tuple[FilterSpec, ...]:
        insertion, translator = entry.insertion, entry.insertion.translator
        levels = [each for each, _ in settings if isinstance(each, RouteSetting)]
        if levels[0].settings == DISABLED if levels else insertion.disabled:
            return ()
        if translator is None:
            # The refusals of an unsupported resource do not know that another one enables or configures its filter.
            if levels and _could_refuse(entry.patch, self._view):
                raise ConfigError(f"meshd does not support its filter {insertion.name}")
            return ()
        level_settings = tuple(
            each.settings for each in levels if each.translator == translator and each.settings != DISABLED
        )
        site = Site(
            entry.patch.resource,
            entry.patch.index,
            insertion.name,
            self._identity,
            cluster=self._cluster,
            route=level_settings[0] if level_settings else None,
            levels=level_settings,
            route_values=tuple(each for each, _ in settings if isinstance(each, RouteValue)),
            route_key=next(
                (part_name for each, part_name in settings if isinstance(each, RouteSetting) and each.translator), ""
            ),
            unsupported_filters=tuple(
                each.name for each in _effects(self._patches) if isinstance(each, Insertion) and each.translator is None
            ),
        )
        return tuple(translator.build(insertion.settings, site))

    def _cluster(self, wanted: str | AddedCluster) -> ServiceCluster:
        added = (each for each in _effects(self._patches) if isinstance(each, AddedCluster))
        wanted = next((each for each in added if each.cluster.name == wanted), wanted)
        if isinstance(wanted, AddedCluster):
            name = wanted.cluster.name
            cluster = ServiceCluster(wanted.host or name, name, (), (wanted.cluster,), (wanted.endpoints,))
        else:
            cluster = _service_cluster(self._view, wanted)
        self._clusters[cluster.cluster] = ExtraClusters(cluster.clusters, cluster.endpoints)
        return cluster


def _has_its_filter(patch: TranslatedPatch, inserted: Iterable[tuple[_InsertedFilter, str]]) -> bool:
    """Whether a patch of a route does more than configure filters that the route does not run."""
    insertions = [entry.insertion for entry, _ in inserted]
    for effect in patch.effects:
        if isinstance(effect, RouteSetting):
            is_used = effect.name in ISTIO_NAMES or any(each.name == effect.name for each in insertions)
        elif isinstance(effect, RouteValue):
            is_used = any(each.translator is None or each.translator.name == effect.filter for each in insertions)
        else:
            is_used = True
        if is_used:
            return True
    return False


def _with_upgrades(table: RouteTable, effects: Iterable[Any]) -> RouteTable:
    """An outbound table with the upgrades of its filter chains in each route."""
    http = _apply_changes(HttpManager(), effects)
    upgrades = tuple(each for each in http.upgrades if each != "websocket")
    if not (upgrades or http.disabled_upgrades):
        return table
    change = set_fields(Route, upgrades=upgrades, disabled_upgrades=http.disabled_upgrades)
    hosts = (
        attrs.evolve(host, routes=tuple(_apply_changes(each, (change,)) for each in host.routes))
        for host in table.virtual_hosts
    )
    return RouteTable(table.name, tuple(hosts))


def _with_clusters(snapshot: Snapshot, added: Collection[ExtraClusters], view: ProxyView) -> Snapshot:
    clusters = [each for extra in added for each in extra.clusters]
    secrets = secret_refs(secrets_of(clusters), view.scope.namespace, view.mesh.secrets)
    return attrs.evolve(
        snapshot,
        clusters=by_name((*clusters, *snapshot.clusters)),
        endpoints=by_cluster((*(each for extra in added for each in extra.endpoints), *snapshot.endpoints)),
        secrets=tuple(sorted({*secrets, *snapshot.secrets}, key=lambda each: each.name)),
    )


def with_named_clusters(snapshot: Snapshot, patches: Iterable[EnvoyPatch], view: ProxyView) -> Snapshot:
    """A gateway with the clusters that the patches for its Envoy name, or with all if a request can name one.

    Istio's gateways have the clusters of all services, and those of meshd only the ones that their routes use.
    """
    text = " ".join(each.value for each in patches)
    if _CLUSTER_HEADER.search(text):
        added = [ExtraClusters(view.clusters(each), view.endpoints(each)) for each in view.services.values()]
    else:
        added = []
        for name in sorted(set(_OUTBOUND_CLUSTER.findall(text))):
            # Envoy treats a missing cluster as a failure of its service.
            with suppress(ConfigError):
                cluster = _service_cluster(view, name)
                added.append(ExtraClusters(cluster.clusters, cluster.endpoints))
    return _with_clusters(snapshot, added, view) if added else snapshot


def _service_cluster(view: ProxyView, name: str) -> ServiceCluster:
    parts = parse_cluster_name(name)
    if parts is None or parts.direction != "outbound" or not (parts.port.isascii() and parts.port.isdecimal()):
        raise ConfigError(f"there is no cluster {name}")
    service = find_service(view.mesh, parts.host, int(parts.port[:6]), view.scope.namespace)
    cluster = service_cluster(view, service, int(parts.port), parts.subset)
    if parts.subset and not any(each.name == name for each in cluster.clusters):
        raise ConfigError(f"the service {service.host} has no subset {parts.subset}")
    return cluster


def _disabled_builtin_filters(patches: list[TranslatedPatch]) -> Iterator[tuple[str, Patch]]:
    """The filters of CUSTOM policies and RequestAuthentications that the patches of one route disable."""
    by_filter: dict[str, tuple[RouteSetting, Patch]] = {}
    # The most specific part counts, and of its patches the last one.
    for each in sorted(patches, key=lambda one: -ROUTE_PARTS.index(one.patch.apply_to)):
        settings = (one for one in each.effects if isinstance(one, RouteSetting) and one.name in _SWITCHABLE_FILTERS)
        by_filter.update((one.name, (one, each.patch)) for one in settings)
    return ((name, patch) for name, (setting, patch) in by_filter.items() if setting.settings == DISABLED)


def _split_switchable(http: HttpManager, disabling: dict[str, Patch]) -> tuple[HttpManager, list[InsertedFilter]]:
    """The chain without the filters that some routes disable, and these filters with an empty variant."""
    switched = []
    for name, kind, position in ISTIO_FILTERS:
        of_kind = tuple(each for each in http.filters if type(each) is kind)
        if of_kind and (patch := disabling.get(name)) is not None:
            http = attrs.evolve(http, filters=tuple(each for each in http.filters if type(each) is not kind))
            variants = (FilterVariant(DISABLED),)
            switched.append(
                InsertedFilter(_BUILT_IN_PREFIX + name, patch.resource, patch.index, position, of_kind, variants)
            )
    return http, switched


def _routes(patch: TranslatedPatch) -> Routes:
    assert isinstance(patch.patch.traffic, Routes)
    return patch.patch.traffic


def _separate_hosts(
    hosts: Iterable[VirtualHost], patches: list[TranslatedPatch], ports: set[int]
) -> Iterator[VirtualHost]:
    """Hosts of a gateway with the same routes are one virtual host. One that a patch names gets its own."""
    named = {_routes(each).virtual_host for each in patches}
    for host in hosts:
        others = () if host.service else host.domains[1:]
        with_port = {
            domain: name for domain in others for port in sorted(ports) if (name := f"{domain}:{port}") in named
        }
        with_port = {domain: name for domain, name in with_port.items() if name != host.name}
        remaining = tuple(each for each in host.domains if each not in with_port)
        yield attrs.evolve(host, domains=remaining) if with_port else host
        yield from (attrs.evolve(host, name=name, domains=(domain,)) for domain, name in with_port.items())


def _settings_for(insertion: Insertion, patches: list[TranslatedPatch], part_names: dict[str, str]) -> Settings:
    """A later entry of ``typed_per_filter_config`` replaces an earlier one of the same part."""
    translator = insertion.translator
    settings: dict[object, tuple[RouteSetting | RouteValue, str]] = {}
    for each in patches:
        part = each.patch.apply_to
        part_name = part_names[part] if translator is not None and translator.has_state else ""
        name = f"{each.patch.resource} {each.patch.index} {part_name}".rstrip()
        for effect in each.effects:
            if isinstance(effect, RouteSetting) and effect.name == insertion.name:
                settings[part] = (effect, name)
            elif isinstance(effect, RouteValue) and translator is not None and effect.filter == translator.name:
                settings[len(settings)] = (attrs.evolve(effect, level=part), name)
    return tuple(settings.values())


def _could_refuse(patch: Patch, view: ProxyView) -> bool:
    """Whether an unsupported filter could refuse requests on routes that have settings for it."""
    accepted = any(each.resource == patch.resource and each.accepts_unsupported for each in view.mesh.envoy_filters)
    return not accepted and (could_refuse(patch) or "lua" in repr(patch.value).lower())


def _deny_filter(patch: Patch, detail: str) -> Authorization:
    name = f"unenforced[{patch.resource.replace(' ', '/')}]"
    reason = f"{patch.resource} cannot be applied, so meshd refuses the traffic that it selects: {detail}"
    return Authorization(deny=(AuthorizationPolicy(name, (AuthorizationRule(),), reason=reason),))
