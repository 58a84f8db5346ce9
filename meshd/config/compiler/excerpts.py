"""Updates a compiled outbound side with excerpts of the mesh, so that a change costs what it changes. Pure.

An ``Excerpt`` is the mesh with only the services and rules of a few hosts. After a change, the ordinary compiler runs
on the excerpt of the affected hosts, once as it was and once as it is. ``splice`` then applies the difference between
these two small results to the large one.

This is only right if no other host influences these hosts. Where that is not certain, the functions return None, and
the caller compiles the whole mesh.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from operator import attrgetter
from typing import Any, Final

import attrs

from meshd.config.compiler.dataflow import MeshDataflow, backends_of
from meshd.config.compiler.routes.hosts import LEGACY_PORT
from meshd.config.model.discovery.endpoints import index_by_host
from meshd.config.model.discovery.services import Service
from meshd.config.model.hosts import DOMAIN, MESH, covers, is_wildcard, overlaps, resolve
from meshd.config.model.mesh import Mesh
from meshd.config.model.routing.rules import destination_hosts, full_hosts, gateways_of
from meshd.incremental.dataflow import Fields, Updatable
from meshd.incremental.persistent import changed_keys

SERVICES, ROUTES, RULES = MEMBERS = ("services", "virtual_services", "destination_rules")
"""The fields of which an excerpt has only some members."""
FOLLOWED: Final = (*MEMBERS, "by_host", "backends")
"""The fields whose changes an update with excerpts follows."""
MAX_HOSTS: Final = 200
"""The maximum number of affected hosts; with more, everything is compiled again."""

GATEWAY_ROUTES: Final = "gateway routes"
"""In place of ``ROUTES``: the same members, by the hosts that they define for gateways."""

_ORDER: Final = {SERVICES: attrgetter("age_key", "host"), ROUTES: attrgetter("age_key"), RULES: attrgetter("age_key")}
_WILDCARD: Final = "*"
"""In the index, all wildcards have this host."""


class Excerpt(Mesh):
    """A mesh with some other fields. It sets only those, so Python calls ``__getattr__`` for the rest."""

    whole: Mesh

    def __init__(self, whole: Mesh, fields: Fields) -> None:
        for name, value in {**fields, "whole": whole, "by_host": index_by_host(fields[SERVICES])}.items():
            object.__setattr__(self, name, value)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.whole, name)


def _hosts_of(field: str, member: Any) -> tuple[str, ...]:
    """The hosts that a member defines."""
    if field == SERVICES:
        return (member.host,)
    if field == RULES:
        return (resolve(member.resource.host, member.namespace),)
    if field == GATEWAY_ROUTES:
        is_bound = any(each != MESH for each in gateways_of(member))
        return tuple(each.lower() for each in full_hosts(member, for_gateway=True)) if is_bound else ()
    return full_hosts(member, for_gateway=False) if MESH in gateways_of(member) else ()


def _names_of(field: str, member: Any) -> set[str]:
    """Two members may compete for a domain or an address only if they have one of these names in common."""
    hosts = () if field == RULES else _hosts_of(field, member)
    if field == SERVICES:
        hosts += (member.alias, *(each for port in member.ports for each in member.addresses_at(port.number)))
    return {_shortest_name(each) for each in hosts if each}


def _shortest_name(host: str) -> str:
    name = host.lower().lstrip("*.[").rstrip(".]")
    while name.endswith((f".svc.{DOMAIN}", ".svc")):
        name = name.rpartition(".svc")[0]
    return name


def _host_keys(field: str, hosts: Iterable[str]) -> set[Hashable]:
    return {(field, _WILDCARD if is_wildcard(each) else each) for each in hosts}


def _keys_of(field: str, member: Any) -> set[Hashable]:
    member_hosts = _hosts_of(field, member)
    keys = _host_keys(field, member_hosts) | {("name", each) for each in _names_of(field, member)}
    if field == SERVICES:
        keys.update(("port", port.number) for port in member.ports if port.protocol.may_be_http)
        keys.update(("other use", port.number) for port in member.ports if not _is_plain_http(member, port.number))
    for side in (ROUTES, GATEWAY_ROUTES) if field == ROUTES else ():
        if hosts := _hosts_of(side, member):
            keys |= _host_keys(side, hosts) | {("destination", (side, each)) for each in destination_hosts(member)}
    if field == ROUTES:
        keys.update(("gateway", each) for each in gateways_of(member) if each != MESH)
    return keys


@attrs.define(eq=False)
class HostLinks:
    """The services and rules of the present mesh, by their hosts, names, ports, destinations and Gateways."""

    members: dict[str, tuple[Any, ...]] = attrs.field(factory=lambda: dict.fromkeys(MEMBERS, ()))
    _groups: dict[Hashable, list[Any]] = attrs.field(factory=dict)

    def follow(self, mesh: Mesh, flow: MeshDataflow) -> HostLinks:
        """Update the index."""
        for field in MEMBERS:
            before, after = self.members[field], getattr(mesh, field)
            if before is after:
                continue
            self.members[field] = after
            removed, added = flow.difference(before, after)
            removed_ids = set(map(id, removed))
            for key in {key for member in removed for key in _keys_of(field, member)}:
                self._groups[key] = [each for each in self._groups[key] if id(each) not in removed_ids]
                if not self._groups[key]:
                    del self._groups[key]
            for member in added:
                for key in _keys_of(field, member):
                    self._groups.setdefault(key, []).append(member)
        return self

    def get(self, kind: str, key: Hashable) -> Sequence[Any]:
        """The members of a group."""
        return self._groups.get((kind, key), ())

    def select(self, field: str, hosts: Collection[str], among: Iterable[Any] | None = None) -> list[Any]:
        """The present members of these hosts, or those of ``among``. All DestinationRules for wildcards count."""
        keys = _host_keys(field, (*hosts, _WILDCARD) if field == RULES else hosts)
        if among is None:
            among = {id(each): each for key in keys for each in self._groups.get(key, ())}.values()
        return [each for each in among if not keys.isdisjoint(_host_keys(field, _hosts_of(field, each)))]


host_links: Final = Updatable(
    lambda mesh, flow: HostLinks().follow(mesh, flow),
    MEMBERS,
    lambda links, _before, mesh, flow: links.follow(mesh, flow),
)
"""The index stays the same object, so callers do not depend on the mesh through it."""


def depend_on_members(mesh: Mesh, flow: MeshDataflow) -> None:
    """Call this first in a function that has an update with excerpts.

    A change then makes it stale at once, and its subqueries do not run for the whole mesh to find that out.
    """
    for field in MEMBERS:
        getattr(mesh, field)
    flow.call(host_links, mesh, flow)


def excerpt_of(mesh: Mesh, hosts: Collection[str], flow: MeshDataflow) -> Mesh:
    """The mesh with the services and DestinationRules of some hosts."""
    return MeshChange({name: getattr(mesh, name) for name in (*MEMBERS, "backends")}, mesh, flow).excerpts(hosts)[1]


def separate_excerpt(mesh: Mesh, host: str, visible: Mapping[str, Service], flow: MeshDataflow) -> Mesh | None:
    """An excerpt in which a sidecar has the same virtual hosts for a host, and the same clusters behind them.

    Returns None if other hosts may influence them. ``visible``: the services that the sidecar sees.
    """
    change = MeshChange({name: getattr(mesh, name) for name in (*MEMBERS, "backends")}, mesh, flow)
    routed = change.routed_hosts({host})
    if routed is None:
        return None
    hosts = routed | (destinations := change.destinations(routed))
    if not destinations <= visible.keys():
        return None
    # All hosts of VirtualServices are on port 80 as soon as one service has this port. So the excerpt needs one.
    with_legacy_port: Sequence[Service] = change.links.get("port", LEGACY_PORT)
    at_legacy_port = [each for each in with_legacy_port if visible.get(each.host) is each]
    examples = (each for each in at_legacy_port if _is_plain_http(each, LEGACY_PORT))
    if at_legacy_port:
        if (example := next(examples, None)) is None:
            return None
        hosts.add(example.host)
    excerpt = change.excerpts(hosts, routed)[1]
    return excerpt if is_complete(excerpt) else None


def _is_plain_http(service: Service, number: int) -> bool:
    port = service.port(number)
    return port is not None and port.protocol.http and not (service.alias or service.is_called_by_workload_address)


def is_complete(excerpt: Mesh) -> bool:
    """An alias needs its target, and rules of equal age need their order in the whole mesh.

    So do services that may share the address of a workload in a route table.
    """
    rules = excerpt.virtual_services
    if any(_has_addresses_in_table(excerpt, each) for each in excerpt.services):
        return False
    return not any(each.alias for each in excerpt.services) and len({each.age_key for each in rules}) == len(rules)


def _has_addresses_in_table(mesh: Mesh, service: Service) -> bool:
    has_http = any(each.protocol.http for each in service.ports)
    return (
        service.is_called_by_workload_address and has_http and any(listed for _, listed in backends_of(mesh, service))
    )


class MeshChange:
    """The difference between the ``FOLLOWED`` fields of an earlier mesh and those of the present one."""

    def __init__(self, before: Fields, mesh: Mesh, flow: MeshDataflow) -> None:
        self._before, self._mesh = before, mesh
        self.links: HostLinks = flow.call(host_links, mesh, flow)
        self._replaced = {field: flow.difference(before[field], self.links.members[field]) for field in MEMBERS}
        # A member that was read again without changes is not a change.
        self.changed = {field: set(old) ^ set(new) for field, (old, new) in self._replaced.items()}
        self.moved = {host for host, _ in changed_keys(before["backends"], mesh.backends)}

    def vacated_ports(self) -> set[int] | None:
        """The ports of the earlier services that are changed or removed.

        Returns None unless they have only plain HTTP services. Otherwise another service may now get the listener.
        """
        earlier = self.changed[SERVICES].intersection(self._replaced[SERVICES][0])
        uses = [(service, port.number) for service in earlier for port in service.ports]
        if all(_is_plain_http(service, number) and not self.links.get("other use", number) for service, number in uses):
            return {number for _, number in uses}
        return None

    def service_hosts(self, depends_on_endpoints: Callable[[Service], bool]) -> set[str] | None:
        """The hosts whose service or DestinationRules have changed, or whose endpoints count and have moved."""
        hosts = {host for field in (SERVICES, RULES) for each in self.changed[field] for host in _hosts_of(field, each)}
        hosts |= {host for host in self.moved if any(map(depends_on_endpoints, self.links.select(SERVICES, (host,))))}
        return None if len(hosts) > MAX_HOSTS or any(map(is_wildcard, hosts)) else hosts

    def routed_hosts(self, service_hosts: Collection[str]) -> set[str] | None:
        """All hosts whose routes for sidecars may have changed; None if other hosts influence them."""
        hosts = self._connected_hosts(ROUTES, self._affected_routes(ROUTES, service_hosts), service_hosts)
        return hosts if hosts is not None and self._are_separate(hosts) else None

    def gateway_hosts(
        self, service_hosts: Collection[str], gateways: frozenset[str], changed: Iterable[str]
    ) -> set[str] | None:
        """The same for some Gateways, of which some have ``changed``; None if a wildcard or an alias is affected."""
        same_name = (each for host in service_hosts for each in self.links.get("name", _shortest_name(host)))
        if any(isinstance(each, Service) and each.alias for each in same_name):
            return None
        bound = (each for name in changed for each in self.links.get("gateway", name))
        routes = (*self._affected_routes(GATEWAY_ROUTES, service_hosts), *bound)
        return self._connected_hosts(GATEWAY_ROUTES, (each for each in routes if gateways & set(gateways_of(each))))

    def wildcards(self, field: str) -> list[str]:
        """The wildcards among the hosts of the present members."""
        return [one for each in self.links.get(field, _WILDCARD) for one in _hosts_of(field, each) if is_wildcard(one)]

    def wildcard_gateways(self, hosts: Collection[str]) -> set[str]:
        """The Gateways that have a VirtualService for a wildcard that covers one of these hosts."""
        return {
            name
            for rule in self.links.get(GATEWAY_ROUTES, _WILDCARD)
            if any(covers(each, host) for each in _hosts_of(GATEWAY_ROUTES, rule) for host in hosts)
            for name in gateways_of(rule)
        }

    def _affected_routes(self, side: str, service_hosts: Iterable[str]) -> Iterator[Any]:
        yield from self.changed[ROUTES]
        yield from (each for host in service_hosts for each in self.links.get("destination", (side, host)))

    def _connected_hosts(self, side: str, routes: Iterable[Any], hosts: Iterable[str] = ()) -> set[str] | None:
        """These hosts, those of the routes, and all that have a VirtualService in common with them."""
        pending, reached = [*hosts, *(host for each in routes for host in _hosts_of(side, each))], set[str]()
        while pending:
            host = pending.pop()
            if is_wildcard(host) or len(reached) > MAX_HOSTS:
                return None
            if host not in reached:
                reached.add(host)
                pending += (name for each in self.links.get(side, host) for name in _hosts_of(side, each))
        return reached

    def _are_separate(self, hosts: Collection[str]) -> bool:
        links, fields = self.links, (SERVICES, ROUTES)
        selected = [(field, each) for field in fields for each in links.select(field, hosts)]
        names = {name for field, each in selected for name in _names_of(field, each)} | set(map(_shortest_name, hosts))
        # A removed service may have hidden a domain of another one.
        names.update(name for service in self.changed[SERVICES] for name in _names_of(SERVICES, service))
        if not all("." in each or ":" in each for each in names):
            return False
        # In its own namespace, a service also has the first part of its name.
        names |= {each.lower().partition(".")[0] for each in hosts}
        ids = {id(each) for _, each in selected}
        wildcards = [pattern for field in fields for pattern in self.wildcards(field)]
        return all(id(each) in ids for name in names for each in links.get("name", name)) and not any(
            overlaps(pattern.lower(), host.lower()) for pattern in wildcards for host in hosts
        )

    def destinations(self, hosts: Collection[str], side: str = ROUTES) -> set[str]:
        """The hosts to which the earlier and the present routes of some hosts lead."""
        routes = (*self.links.select(side, hosts), *self.links.select(side, hosts, self._replaced[ROUTES][0]))
        return {host for each in routes for host in destination_hosts(each)}

    def excerpts(self, hosts: Collection[str], routed: Collection[str] = (), side: str = ROUTES) -> tuple[Mesh, Mesh]:
        """The earlier and the present mesh with only the services of ``hosts``, and the routes of ``routed``."""
        before, after = {"backends": self._before["backends"]}, {}
        for field, (removed, added) in self._replaced.items():
            selection, new = (side, routed) if field == ROUTES else (field, hosts), set(map(id, added))
            present = self.links.select(*selection)
            earlier = (*(each for each in present if id(each) not in new), *self.links.select(*selection, removed))
            before[field], after[field] = (tuple(sorted(each, key=_ORDER[field])) for each in (earlier, present))
        return Excerpt(self._mesh, before), Excerpt(self._mesh, after)
