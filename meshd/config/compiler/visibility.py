"""The services that a proxy can see, and the changes of VirtualServices that do not affect this. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import cached_property
from typing import Any, Final, NamedTuple

import attrs

from meshd.config.compiler.dataflow import MeshDataflow, members_where
from meshd.config.compiler.routes.http import source_labels
from meshd.config.kinds.networking.proxies import Sidecar
from meshd.config.model.discovery.endpoints import index_by_host
from meshd.config.model.discovery.services import Service
from meshd.config.model.hosts import MESH, is_wildcard, resolve
from meshd.config.model.mesh import Mesh
from meshd.config.model.resource import NamedResource
from meshd.config.model.routing.delegates import Rule
from meshd.config.model.routing.rules import (
    VisibleVirtualService,
    destination_hosts,
    full_hosts,
    gateways_of,
    virtual_services,
)
from meshd.config.model.routing.scope import Egress, Imports, SidecarScope, scope_of
from meshd.grouping import grouped
from meshd.incremental.dataflow import Fields, Updatable
from meshd.protocol.snapshot.diff import Replacements, find_replacements

MAX_CHANGED_RULES: Final = 32
"""The maximum number of changed rules; with more, everything is compiled again."""

Rules = tuple[Rule, ...]


def replaced_routes(before: Rules, after: Rules) -> Replacements[Rule] | None:
    """The rules whose http routes changed but still lead to the same services; None if there are other changes."""
    replacements = find_replacements(before, after)
    if (
        replacements is None
        or len(replacements) > MAX_CHANGED_RULES
        or not all(_same_destinations(*pair) for pair in replacements)
    ):
        return None
    return replacements


def _same_destinations(old: Rule, new: Rule) -> bool:
    # The routes of delegates and of the Gateway API come from several documents.
    if old.http_origins or new.http_origins or old.gateway_api:
        return False
    same = attrs.evolve(new, resource=attrs.evolve(new.resource, http=old.resource.http))
    same_labels = bool(source_labels(old)) == bool(source_labels(new))
    return same == old and same_labels and destination_hosts(old) == destination_hosts(new)


def with_rules(scope: SidecarScope, replacements: Replacements[Rule]) -> SidecarScope:
    """The same view with the new versions of some rules."""
    new_rules = {id(old): new for old, new in replacements}

    def updated_rule(bound: VisibleVirtualService) -> VisibleVirtualService:
        new = new_rules.get(id(bound.rule))
        return bound if new is None else VisibleVirtualService(new, bound.hosts)

    def updated_egress(egress: Egress) -> Egress:
        return attrs.evolve(egress, rules=tuple(map(updated_rule, egress.rules)))

    return attrs.evolve(scope, egress=tuple(map(updated_egress, scope.egress)))


def imported_mesh(mesh: Mesh, sidecar: NamedResource[Sidecar], namespace: str, flow: MeshDataflow) -> Mesh:
    """The mesh with only the services and rules that a Sidecar may import. Other changes do not affect its readers."""
    is_imported = _IsImported(tuple(each.hosts for each in sidecar.resource.egress), namespace)
    names = ("services", "by_host", "virtual_services", "destination_rules")
    return flow.view(mesh, names, _imported_fields, is_imported, flow)


@attrs.frozen(cache_hash=True)
class _IsImported:
    """Whether one of some egress listeners imports a service or a VirtualService."""

    hosts: tuple[tuple[str, ...], ...]
    namespace: str

    @cached_property
    def _imports(self) -> list[Imports]:
        # An exclusion applies only to its listener. All other listeners can be checked at once.
        by_exclusions = grouped((any(host.startswith("~") for host in each), each) for each in self.hosts)
        together = [host for each in by_exclusions.get(False, ()) for host in each]
        return [Imports.of(each, self.namespace) for each in (together, *by_exclusions.get(True, ()))]

    def __call__(self, member: Service | Rule) -> bool:
        if isinstance(member, Service):
            return any(each.service(member) for each in self._imports)
        bound = VisibleVirtualService(member, full_hosts(member, for_gateway=False))
        return MESH in gateways_of(member) and any(each.rule(bound) for each in self._imports)


@attrs.frozen
class _IsForHosts:
    """Whether a service has one of some hosts, or a DestinationRule may apply to one."""

    hosts: frozenset[str]

    def __call__(self, member: Any) -> bool:
        if isinstance(member, Service):
            return member.host in self.hosts
        return is_wildcard(member.resource.host) or resolve(member.resource.host, member.namespace) in self.hosts


def _imported_fields(mesh: Mesh, is_imported: _IsImported, flow: MeshDataflow) -> Fields:
    routes = members_where(mesh, "virtual_services", is_imported, flow)
    hosts = {each.host for each in members_where(mesh, "services", is_imported, flow)}
    is_for_hosts = _IsForHosts(frozenset(hosts.union(*map(destination_hosts, routes))))
    services = members_where(mesh, "services", is_for_hosts, flow)
    return {
        "services": services,
        "by_host": index_by_host(services),
        "virtual_services": routes,
        "destination_rules": members_where(mesh, "destination_rules", is_for_hosts, flow),
    }


class VisibleServices(NamedTuple):
    """The services that a proxy sees, and the target of each alias among them, both by host."""

    services: dict[str, Service]
    aliases: dict[str, str]


def services_of_sidecar(
    mesh: Mesh, sidecar: NamedResource[Sidecar] | None, namespace: str, flow: MeshDataflow
) -> VisibleServices:
    """The services that a sidecar sees."""
    return _with_aliases(flow.call(scope_for, mesh, sidecar, namespace).services)


def services_of_gateway(mesh: Mesh, namespace: str) -> VisibleServices:
    """The same for a gateway."""
    return _with_aliases(mesh.visible_services(namespace))


def _with_aliases(listed: Iterable[Service]) -> VisibleServices:
    services = {each.host: each for each in listed}
    return VisibleServices(
        services, {each.host: _alias_target(each, services) for each in services.values() if each.alias}
    )


def _alias_target(alias: Service, services: Mapping[str, Service]) -> str:
    """The host for which an alias stands, possibly through other aliases, whether this service exists or not."""
    seen: set[str] = set()
    service = alias
    while service.host not in seen:
        seen.add(service.host)
        target = services.get(service.alias)
        if target is None or not target.alias:
            return service.alias
        service = target
    return ""


def _find_scope(mesh: Mesh, sidecar: NamedResource[Sidecar] | None, namespace: str) -> SidecarScope:
    rules = virtual_services(mesh, namespace)
    return scope_of(mesh, sidecar, namespace, rules, destination_hosts)


def _update_scope(
    scope: SidecarScope, before: Fields, mesh: Mesh, _sidecar: NamedResource[Sidecar] | None, _namespace: str
) -> SidecarScope | None:
    replacements = replaced_routes(before["virtual_services"], mesh.virtual_services)
    return None if replacements is None else with_rules(scope, replacements)


scope_for: Final = Updatable(_find_scope, ("virtual_services",), _update_scope)
"""The scope of a sidecar, from the mesh, the Sidecar that applies to it, and its namespace."""
