"""The routes to a service from sidecars and gateways, and the VirtualServices that define them. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import attrs

from meshd.analysis.describe.format import DestinationLine, RouteLine, RoutingLine, RuleLine, ShareLine, SubsetLine
from meshd.analysis.describe.workloads import backends
from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.explain.labels import action_text, match_text
from meshd.analysis.explain.text import fault_texts, retries_text
from meshd.config.compiler.routes.http import OUTBOUND_DEFAULT
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.model.discovery.services import Service
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.hosts import MESH, covers, resolve
from meshd.config.model.proxy import GATEWAY, ProxyAttributes
from meshd.config.model.resource import NamedResource
from meshd.config.model.routing.rules import gateways_of, virtual_services
from meshd.protocol.snapshot.filters import Fault
from meshd.protocol.snapshot.matching import describe_route_match
from meshd.protocol.snapshot.names import parse_cluster_name
from meshd.protocol.snapshot.route import DirectResponse, Forward, Redirect, Route

SIDECARS = "sidecars"
MOST_RULES = 50
"""The most rules of one resource."""
DEFAULT_RETRIES = retries_text(OUTBOUND_DEFAULT)


@attrs.frozen
class ProxyRoute:
    """A route, and the proxies that have it. ``at`` is as in ``RouteLine``."""

    at: str
    hosts: tuple[str, ...]
    route: Route


def routes_to_service(world: MeshConfiguration, service: Service) -> tuple[ProxyRoute, ...]:
    """The routes of requests to a service: in sidecars of its own namespace, then in the running gateways."""
    tables = world.snapshot(own_scope(world, service)).route_tables
    hosts = (host for table in tables for host in table.virtual_hosts if host.service == service.host)
    found = [ProxyRoute(SIDECARS, host.domains, route) for host in hosts for route in host.routes]
    for scope in world.proxies:
        if scope.kind == GATEWAY:
            found += (each for each in routes_of_gateway(world, scope) if _leads_to(each.route, service))
    return tuple(found)


def routes_of_gateway(world: MeshConfiguration, scope: ProxyAttributes) -> tuple[ProxyRoute, ...]:
    """All routes of a running gateway."""
    hosts = (host for table in world.snapshot(scope).route_tables for host in table.virtual_hosts)
    return tuple(ProxyRoute(scope.name, host.domains, route) for host in hosts for route in host.routes)


def own_scope(world: MeshConfiguration, service: Service) -> ProxyAttributes:
    """A sidecar of the service's own namespace."""
    return ProxyAttributes(namespace=service.namespace, trust_domain=world.trust_domain)


def routes(world: MeshConfiguration, ways: Iterable[ProxyRoute]) -> tuple[RouteLine, ...]:
    """The routes as proxies have them."""
    return tuple(dict.fromkeys(_route(world, each) for each in ways))


def _route(world: MeshConfiguration, taken: ProxyRoute) -> RouteLine:
    route = taken.route
    found = RouteLine(
        taken.at,
        taken.hosts,
        describe_route_match(route.match),
        resource=route.origin.resource,
        file=_place(world, route),
        faults=_faults(route),
    )
    match route.action:
        case Forward(clusters=clusters):
            total = sum(each.weight for each in clusters) or 1
            return attrs.evolve(
                found, to=tuple(ShareLine(each.cluster, 100.0 * each.weight / total) for each in clusters)
            )
        case Redirect():
            return attrs.evolve(found, instead="a redirect")
        case DirectResponse(status=status):
            return attrs.evolve(found, instead=f"responds with {status}, without an upstream")


def _place(world: MeshConfiguration, route: Route) -> str:
    origin = route.origin
    return world.places.rule(origin.resource, origin.rule, origin.match, origin.section) if origin.resource else ""


def _faults(route: Route) -> tuple[str, ...]:
    return tuple(text for each in route.filters if isinstance(each, Fault) for text in fault_texts(each))


def routing(world: MeshConfiguration, service: Service, ways: Iterable[ProxyRoute]) -> tuple[RoutingLine, ...]:
    """The resources with these routes, those for sidecars first.

    For gateways, also resources that no running gateway has.
    """
    inside = by_document(world, (each for each in ways if each.at == SIDECARS), service.host)
    return (*inside, *_of_connections(world, service, inside), *_of_gateways(world, service))


def by_document(world: MeshConfiguration, ways: Iterable[ProxyRoute], host: str = "") -> tuple[RoutingLine, ...]:
    """The rules of each resource. ``host`` is the host of the service, which the text omits."""
    rules: dict[str, dict[RuleLine, None]] = {}
    hosts: dict[str, dict[str, None]] = {}
    for each in ways:
        if resource := each.route.origin.resource:
            rules.setdefault(resource, {})[_rule(world, each.route, host)] = None
            # Sidecars reach a service by its own names.
            hosts.setdefault(resource, {}).update(dict.fromkeys(each.hosts if each.at != SIDECARS else ()))
    return tuple(
        RoutingLine(resource, world.places.of(resource), hosts=tuple(hosts[resource]), rules=tuple(found)[:MOST_RULES])
        for resource, found in rules.items()
    )


def _of_connections(world: MeshConfiguration, service: Service, inside: Iterable[RoutingLine]) -> Iterator[RoutingLine]:
    """Rules for connections are not part of the HTTP routes."""
    known = {each.resource for each in inside}
    for bound in virtual_services(world.mesh, service.namespace):
        spec = bound.rule.resource
        of_service = str(bound.rule) not in known and any(covers(each, service.host) for each in bound.hosts)
        if of_service and (spec.tls or spec.tcp):
            yield RoutingLine(str(bound.rule), world.places.of(str(bound.rule)), hosts=bound.hosts)


def _of_gateways(world: MeshConfiguration, service: Service) -> Iterator[RoutingLine]:
    compilation = world.compilation(ProxyAttributes(kind=GATEWAY, namespace=service.namespace))
    for rule in world.mesh.virtual_services:
        gateways = tuple(each for each in gateways_of(rule) if each != MESH)
        if not gateways or service.host not in _destinations(world, rule):
            continue
        compiled = (route for gateway in gateways for route in compilation.routes(rule, 0, gateway))
        rules = dict.fromkeys(_rule(world, route, service.host) for route in compiled if _leads_to(route, service))
        hosts = tuple(rule.resource.hosts)
        yield RoutingLine(str(rule), world.places.of(str(rule)), gateways, hosts, tuple(rules)[:MOST_RULES])


def _destinations(world: MeshConfiguration, rule: NamedResource[VirtualService]) -> set[str]:
    spec = rule.resource
    routes = (each for some in (spec.http, spec.tls, spec.tcp) for one in some for each in one.route)
    return {resolve(each.destination.host, rule.namespace, world.mesh.domain) for each in routes}


def _leads_to(route: Route, service: Service) -> bool:
    return isinstance(route.action, Forward) and any(
        each.cluster.endswith(f"|{service.host}") for each in route.action.clusters
    )


def _rule(world: MeshConfiguration, route: Route, host: str) -> RuleLine:
    found = RuleLine(match_text(route.match, values=True), _target(route, host), _place(world, route), _faults(route))
    if not isinstance(route.action, Forward):
        return found
    retries = retries_text(route.action.retry)
    return attrs.evolve(found, timeout=route.action.timeout, retries="" if retries == DEFAULT_RETRIES else retries)


def _target(route: Route, host: str) -> str:
    if not isinstance(route.action, Forward):
        return action_text(route)
    several = len(route.action.clusters) > 1
    named = ((each.weight, _named(each.cluster, host)) for each in route.action.clusters)
    return ", ".join(f"{weight} {name}" if several else name for weight, name in named)


def _named(cluster: str, own: str) -> str:
    """``v2`` for a subset of the service itself, or the subset with its host for others."""
    found = parse_cluster_name(cluster)
    if found is None:
        return cluster
    if found.host == own:
        return found.subset or "all requests"
    return f"{found.host} {found.subset}".rstrip()


def destinations(world: MeshConfiguration, service: Service) -> tuple[DestinationLine, ...]:
    """The DestinationRules of a service that its own namespace sees."""
    rules = world.compilation(own_scope(world, service)).destination_rules(service)
    found = []
    for rule in rules:
        subsets = tuple(
            SubsetLine(each.name, dict(each.labels), _count(world, service, each.labels.items()))
            for each in rule.resource.subsets
        )
        policy = rule.resource.trafficPolicy
        names = ("loadBalancer", "connectionPool", "outlierDetection", "tls", "portLevelSettings", "tunnel")
        settings = tuple(name for name in names if policy is not None and getattr(policy, name))
        found.append(DestinationLine(str(rule), world.places.of(str(rule)), subsets, settings))
    return tuple(found)


def _count(world: MeshConfiguration, service: Service, labels: Iterable[tuple[str, str]]) -> int:
    wanted = tuple(labels)
    if service.selector:
        return len(world.behind(service, wanted))
    return len({each.host for each in backends(world, service) if selects(wanted, each.labels)})
