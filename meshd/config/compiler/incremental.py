"""Updates a sidecar's routes and endpoints after a small change, without a full compilation. Pure.

Each function returns exactly the result of a new compilation, or None if it cannot
(``result_cache.IncrementalFunction``). For example, if the hosts of a rule change, another rule may get priority for
the old ones.
"""

from __future__ import annotations

from collections.abc import Mapping

import attrs

from meshd.config.compiler.routes.hosts import LEGACY_PORT, with_session_affinity
from meshd.config.compiler.view import ProxyView
from meshd.config.compiler.visibility import MOST, Rule
from meshd.config.model.discovery.workloads import Backends
from meshd.protocol.snapshot.cluster import EndpointGroup
from meshd.protocol.snapshot.diff import Replaced, replaced
from meshd.protocol.snapshot.route import Route, RouteTable, VirtualHost


def with_routes(
    tables: tuple[RouteTable, ...], news: Replaced[Rule], world: ProxyView
) -> tuple[RouteTable, ...] | None:
    """The same route tables with new routes for some rules; None if a rule got its first route or lost its last one."""
    # A rule that was read again without changes has the same routes.
    changed = [(old, new) for old, new in news if old != new]
    for old, new in changed:
        # If a rule has no routes, another one or none serves its hosts, which may differ by port.
        if (
            _by_port(old)
            or _by_port(new)
            or bool(world.routes(old, LEGACY_PORT)) != bool(world.routes(new, LEGACY_PORT))
        ):
            return None
    new_ones = {str(new): new for _, new in changed}

    def routed(host: VirtualHost) -> VirtualHost:
        new = new_ones.get(host.routes[0].origin.resource) if host.routes else None
        return host if new is None else attrs.evolve(host, routes=_routes_of(host, new, world))

    def mended(table: RouteTable) -> RouteTable:
        hosts = tuple([routed(host) for host in table.virtual_hosts])
        return attrs.evolve(table, virtual_hosts=hosts) if replaced(table.virtual_hosts, hosts) else table

    return tuple(map(mended, tables))


def _by_port(rule: Rule) -> bool:
    return any(match.port for route in rule.resource.http for match in route.match)


def _routes_of(host: VirtualHost, rule: Rule, world: ProxyView) -> tuple[Route, ...]:
    """The routes of a rule at the port of a virtual host, as ``virtual_hosts`` has them there."""
    routes = world.routes(rule, int(host.name.rpartition(":")[2]))
    session = world.services[host.service].session if host.service else None
    return routes if session is None else world.memo.call(with_session_affinity, routes, session)


def with_endpoints(
    groups: tuple[EndpointGroup, ...], before: Mapping[tuple[str, str], Backends], world: ProxyView
) -> tuple[EndpointGroup, ...] | None:
    """The same groups with the new endpoints of the services that changed."""
    after = world.mesh.backends
    if before.keys() != after.keys():
        return None
    moved = [key for key, backends in after.items() if backends is not before[key] and backends != before[key]]
    if len(moved) > MOST:
        return None
    seen = (world.services.get(host) for host, _ in moved)
    called = (each for each in seen if each is not None and each.host not in world.aliases)
    fresh = {group.cluster: group for service in called for group in world.endpoints(service)}
    found = tuple([fresh.pop(group.cluster, group) for group in groups])
    return None if fresh else found
