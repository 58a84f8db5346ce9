"""Updates a compiled gateway with excerpts of the mesh (``excerpts.py``), after a change of its HTTP hosts or services. Pure.

Each function returns exactly the result of a new compilation, or None if that is not certain.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from itertools import chain
from operator import attrgetter
from typing import Final, TypeVar

import attrs

from meshd.config.compiler.clusters import ExtraClusters
from meshd.config.compiler.dataflow import MeshDataflow, members_where
from meshd.config.compiler.excerpts import FOLLOWED, GATEWAY_ROUTES, SERVICES, MeshChange, depend_on_members, excerpt_of
from meshd.config.compiler.gateway import (
    BoundRules,
    CompiledGateway,
    GatewayListeners,
    TableServers,
    compile_gateway,
    compile_listeners,
    has_backend_certificate,
    route_table,
    routed_clusters,
    used_clusters,
    virtual_hosts,
)
from meshd.config.compiler.inbound import InboundPolicies
from meshd.config.compiler.localhost import local_hosts
from meshd.config.compiler.nginx import compile_backends, password_secrets
from meshd.config.compiler.servers import HTTP, HTTPS, GatewayServerOnPort, servers_of
from meshd.config.compiler.tls import with_revocation_lists
from meshd.config.compiler.view import ProxyView, SharedView
from meshd.config.model.discovery.membership import Target
from meshd.config.model.discovery.services import Source
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.routing.rules import gateways_of
from meshd.grouping import grouped
from meshd.incremental.dataflow import Fields, Updatable
from meshd.incremental.lists import changed_items, find_by_name, splice
from meshd.incremental.persistent import difference
from meshd.protocol.snapshot.names import without_rollout
from meshd.protocol.snapshot.route import RouteTable, VirtualHost

Key = TypeVar("Key")

_NAME: Final = attrgetter("name")
_CLUSTER: Final = attrgetter("cluster")
_ALIAS: Final = attrgetter("alias")


@attrs.frozen
class _GatewayInputs:
    """The inputs that do not come from the mesh, or that an excerpt cannot give."""

    scope: ProxyAttributes
    shared_view: SharedView
    targets: tuple[Target, ...]
    inbound_policies: InboundPolicies


def compiled_gateway(view: ProxyView, inbound_policies: InboundPolicies) -> CompiledGateway:
    """The listeners, route tables and clusters of a gateway."""
    proxy = _GatewayInputs(view.scope, view.shared_view, view.targets, inbound_policies)
    return view.flow.call(_incremental_gateway, view.mesh, proxy, view.flow)


def _compile(mesh: Mesh, proxy: _GatewayInputs, flow: MeshDataflow) -> CompiledGateway:
    depend_on_members(mesh, flow)
    return compile_gateway(ProxyView(mesh, proxy.scope, flow, proxy.shared_view), proxy.targets, proxy.inbound_policies)


def _update(
    gateway: CompiledGateway, before: Fields, mesh: Mesh, proxy: _GatewayInputs, flow: MeshDataflow
) -> CompiledGateway | None:
    if gateway.passthrough is not None or _revocations_differ(gateway.listeners, before, mesh, proxy.scope.namespace):
        return None
    change, view = MeshChange(before, mesh, flow), ProxyView(mesh, proxy.scope, flow, proxy.shared_view)
    services = change.service_hosts(lambda each: each.source is Source.CLIENT)
    listeners = _update_listeners(gateway.listeners, before, view, proxy)
    if services is None or listeners is None:
        return None
    updated = _update_routes(gateway, listeners, change, services, view)
    old, new = before["nginx"].backends.keys(), mesh.nginx.backends.keys()
    if updated is None or not (old or new):
        return updated
    stale, hosts = updated.uses.keys() ^ gateway.uses.keys(), services | change.moved
    for subset in old ^ new:
        stale.update([name for name in updated.uses if f"|{subset}|" in without_rollout(name)])
    return _update_backends(updated, stale, hosts, view)


_incremental_gateway: Final = Updatable(_compile, (*FOLLOWED, "gateways", "nginx", "secrets"), _update)


def _revocations_differ(listeners: GatewayListeners, before: Fields, mesh: Mesh, namespace: str) -> bool:
    """A chain depends on a Secret only through the existence of a revocation list."""
    if before["secrets"] is mesh.secrets:
        return False
    settings = (each.tls for each in chain.from_iterable(listeners.chains.values()) if each.tls and each.tls.validation)
    return any(
        with_revocation_lists(tls, before["secrets"], namespace) != with_revocation_lists(tls, mesh.secrets, namespace)
        for tls in (attrs.evolve(each, revocations="") for each in settings)
    )


def _update_listeners(
    listeners: GatewayListeners, before: Fields, view: ProxyView, proxy: _GatewayInputs
) -> GatewayListeners | None:
    """The servers of unchanged Gateways stay the same objects, and so keep their chains."""
    gateways = view.mesh.gateways
    if before["gateways"] is gateways:
        return listeners
    removed, added = map(set, view.flow.difference(before["gateways"], gateways))
    # The Gateway API selects proxies by all Gateways with the same name.
    if any(each.gateway_api for each in removed ^ added):
        return None
    deleted = removed - added
    kept = [each for each in listeners.placed if each.gateway not in deleted] if deleted else listeners.placed
    new = list(servers_of(list(added - removed), proxy.scope, proxy.targets))
    # The order of Gateways with the same age is only known to the mesh.
    ages = {each.gateway.age_key: each.gateway for each in new}
    if any(ages[each.gateway.age_key] is not each.gateway for each in (*kept, *new) if each.gateway.age_key in ages):
        return None
    all_servers = sorted((*kept, *new), key=attrgetter("gateway.age_key"))
    return compile_listeners(BoundRules(view), all_servers, proxy.inbound_policies, listeners)


def _update_routes(
    gateway: CompiledGateway, listeners: GatewayListeners, change: MeshChange, services: set[str], view: ProxyView
) -> CompiledGateway | None:
    earlier = gateway.listeners
    servers = [*chain(*difference(earlier.placed, listeners.placed), *difference(earlier.served, listeners.served))]
    if not all(map(_affects_only_own_routes, servers)):
        return None
    changed = set(map(_NAME, servers))
    hosts = change.gateway_hosts(services, listeners.gateways | changed, changed)
    if hosts is None:
        return None
    if not hosts and not changed:
        return gateway
    if gateway.has_backend_certificates:
        # The certificate for a service depends on all routes that lead to it.
        return None
    excerpts = change.excerpts(change.destinations(hosts, GATEWAY_ROUTES), hosts, GATEWAY_ROUTES)
    # A VirtualService for a wildcard adds its routes to each covered host that one of its servers lists.
    wildcard_gateways = change.wildcard_gateways(hosts)
    if not all(map(_is_complete, excerpts)) or any(
        _lists_any(each, hosts) for each in listeners.placed if each.name in wildcard_gateways
    ):
        return None
    old, new = map(view.with_mesh, excerpts)
    update = _TableUpdate(BoundRules(old), BoundRules(new), hosts, changed)
    if (tables := update.tables(gateway, listeners)) is None:
        return None
    uses = update.count(gateway.uses, used_clusters)
    old_clusters = routed_clusters(old, old.services.values(), gateway.uses, {})
    new_clusters = routed_clusters(new, new.services.values(), uses, {})
    if (clusters := splice(gateway.clusters, old_clusters, new_clusters, _NAME)) is None:
        return None
    return attrs.evolve(
        gateway,
        listeners=listeners,
        tables=tables,
        clusters=clusters,
        uses=uses,
        passwords=update.count(gateway.passwords, password_secrets),
        local_hosts=update.count(gateway.local_hosts, local_hosts),
    )


def _affects_only_own_routes(placed: GatewayServerOnPort) -> bool:
    tls = placed.server.tls
    redirects = tls is not None and tls.httpsRedirect
    return placed.kind in {HTTP, HTTPS} and not redirects and not has_backend_certificate(placed)


def _update_backends(
    gateway: CompiledGateway, stale: set[str], hosts: set[str], view: ProxyView
) -> CompiledGateway | None:
    """Compile the clusters of ingress-nginx again that are ``stale``, or that lead to one of these hosts."""
    aliases = {each.host: each.alias for each in members_where(view.mesh, SERVICES, _ALIAS, view.flow)}
    if not hosts.isdisjoint(aliases.values()):
        hosts = hosts | aliases.keys()
    stale = stale.union([name for name in gateway.uses if name.rpartition("|")[2] in hosts])
    if not stale:
        return gateway
    needed = {name.rpartition("|")[2] for name in stale}
    if not needed.isdisjoint(aliases):
        needed.update(aliases, aliases.values())
    old = gateway.backends
    new = compile_backends(view.with_mesh(excerpt_of(view.mesh, needed, view.flow)), stale & gateway.uses.keys())
    old_clusters = filter(None, (find_by_name(old.clusters, name, _NAME) for name in stale))
    old_groups = filter(None, (find_by_name(old.endpoints, name, _CLUSTER) for name in stale))
    clusters = splice(old.clusters, old_clusters, new.clusters, _NAME)
    groups = splice(old.endpoints, old_groups, new.endpoints, _CLUSTER)
    if clusters is None or groups is None:
        return None
    return attrs.evolve(gateway, backends=ExtraClusters(clusters, groups))


def _is_complete(excerpt: Mesh) -> bool:
    """An alias needs its target, TCP and TLS routes change listeners, and rules of equal age need their order."""
    rules = excerpt.virtual_services
    ages = [(each.age_key, name) for each in rules for name in set(gateways_of(each))]
    return len(set(ages)) == len(ages) and not (
        any(each.alias for each in excerpt.services) or any(each.resource.tcp or each.resource.tls for each in rules)
    )


def _lists_any(placed: GatewayServerOnPort, hosts: Collection[str]) -> bool:
    return any(host.lower() in hosts for _, host in placed.hosts)


@attrs.define
class _TableUpdate:
    """Applies the difference between two excerpts to the route tables."""

    old: BoundRules
    new: BoundRules
    hosts: Collection[str]
    changed: set[str]
    """The Gateways with other servers than before. The excerpts have all their VirtualServices."""
    _removed: list[VirtualHost] = attrs.field(factory=list, init=False)
    _added: list[VirtualHost] = attrs.field(factory=list, init=False)

    def tables(self, gateway: CompiledGateway, listeners: GatewayListeners) -> dict[str, RouteTable] | None:
        """All tables of the new listeners."""
        tables, before, after = dict(gateway.tables), gateway.listeners.tables, listeners.tables
        old, new = self._affected_servers(before), self._affected_servers(after)
        for name in (before.keys() ^ after.keys()) | old.keys() | new.keys():
            versions = [each[name] for each in (before, after) if name in each]
            if all(each.name in self.changed for version in versions for each in version.servers):
                self._removed += tables.pop(name).virtual_hosts if name in before else ()
                if name in after:
                    tables[name] = route_table(self.new, name, after[name])
                    self._added += tables[name].virtual_hosts
                continue
            # The name of an empty table's virtual host has the port of the first server.
            ports = {each.port or each.servers[0].server.port.number for each in versions}
            if len(versions) == 1 or len(ports) > 1:
                return None
            removed = virtual_hosts(self.old, TableServers(old.get(name, ()), before[name].port))
            added = virtual_hosts(self.new, TableServers(new.get(name, ()), after[name].port))
            if (table := _splice_table(tables[name], removed, added)) is None:
                return None
            tables[name] = table
            self._removed += removed
            self._added += added
        return tables

    def _affected_servers(self, tables: Mapping[str, TableServers]) -> Mapping[str, Sequence[GatewayServerOnPort]]:
        """By table: the servers of the excerpts' Gateways, and those that redirect one of the hosts to HTTPS."""
        rules = (*self.old.view.mesh.virtual_services, *self.new.view.mesh.virtual_services)
        gateways = self.changed.union(*map(gateways_of, rules))
        return grouped(
            (name, each)
            for name, table in tables.items()
            for each in table.servers
            if each.name in gateways
            or ((tls := each.server.tls) and tls.httpsRedirect and _lists_any(each, self.hosts))
        )

    def count(self, before: Counter[Key], references: Callable[[list[VirtualHost]], Iterable[Key]]) -> Counter[Key]:
        """The numbers of some references in the new tables."""
        counts = before.copy()
        counts.update(references(self._added))
        for name in references(self._removed):
            counts[name] -= 1
            if not counts[name]:
                del counts[name]
        return counts


def _splice_table(table: RouteTable, before: Iterable[VirtualHost], after: Iterable[VirtualHost]) -> RouteTable | None:
    """All hosts without routes share a virtual host, and an empty table has one of its own. So these must not change."""
    changed = [each for _, *pair in changed_items(before, after, _NAME) for each in pair if each is not None]
    if not changed:
        return table
    hosts = splice(table.virtual_hosts, before, after, _NAME)
    if not hosts or not all(each.routes for each in changed) or not any(each.routes for each in table.virtual_hosts):
        return None
    return attrs.evolve(table, virtual_hosts=hosts)
