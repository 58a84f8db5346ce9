"""The routes to a service from sidecars and gateways, and the VirtualServices that define them. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import attrs

from meshd.analysis.describe.format import DestinationLine, RouteLine, RoutingLine, RuleLine, ShareLine, SubsetLine
from meshd.analysis.describe.workloads import backends
from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.explain.labels import action_text, match_text
from meshd.analysis.explain.text import fault_texts, retries_text
from meshd.config.compiler.routes.http import DEFAULT_OUTBOUND_RETRIES
from meshd.config.model.discovery.services import Service
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.hosts import MESH, covers
from meshd.config.model.proxy import GATEWAY, ProxyAttributes
from meshd.config.model.routing.rules import gateways_of, routed_hosts, virtual_services
from meshd.protocol.snapshot.filters import Fault
from meshd.protocol.snapshot.matching import describe_route_match
from meshd.protocol.snapshot.names import parse_cluster_name
from meshd.protocol.snapshot.route import DirectResponse, Forward, Redirect, Route

SIDECARS = "sidecars"
MAX_RULES = 50
"""The maximum number of rules of one resource."""
DEFAULT_RETRIES = retries_text(DEFAULT_OUTBOUND_RETRIES)


@attrs.frozen
class ProxyRoute:
    """A route, and the proxies that have it. ``at`` is as in ``RouteLine``."""

    at: str
    hosts: tuple[str, ...]
    route: Route


def routes_to_service(config: MeshConfiguration, service: Service) -> tuple[ProxyRoute, ...]:
    """The routes of requests to a service: in sidecars of its own namespace, then in the running gateways."""
    tables = config.for_host(service.host).snapshot(sidecar_scope(config, service)).route_tables
    hosts = (host for table in tables for host in table.virtual_hosts if host.service == service.host)
    routes = [ProxyRoute(SIDECARS, host.domains, route) for host in hosts for route in host.routes]
    for scope in config.proxies:
        if scope.kind == GATEWAY:
            routes += (each for each in routes_of_gateway(config, scope) if _leads_to(each.route, service))
    return tuple(routes)


def routes_of_gateway(config: MeshConfiguration, scope: ProxyAttributes) -> tuple[ProxyRoute, ...]:
    """All routes of a running gateway."""
    hosts = (host for table in config.snapshot(scope).route_tables for host in table.virtual_hosts)
    return tuple(ProxyRoute(scope.name, host.domains, route) for host in hosts for route in host.routes)


def sidecar_scope(config: MeshConfiguration, service: Service) -> ProxyAttributes:
    """A sidecar of the service's own namespace."""
    return ProxyAttributes(namespace=service.namespace, trust_domain=config.trust_domain)


def route_lines(config: MeshConfiguration, proxy_routes: Iterable[ProxyRoute]) -> tuple[RouteLine, ...]:
    """The routes as proxies have them."""
    return tuple(dict.fromkeys(_route_line(config, each) for each in proxy_routes))


def _route_line(config: MeshConfiguration, proxy_route: ProxyRoute) -> RouteLine:
    route = proxy_route.route
    line = RouteLine(
        proxy_route.at,
        proxy_route.hosts,
        describe_route_match(route.match),
        resource=route.origin.resource,
        file=_route_position(config, route),
        faults=_route_faults(route),
    )
    match route.action:
        case Forward(clusters=clusters):
            total = sum(each.weight for each in clusters) or 1
            return attrs.evolve(
                line, to=tuple(ShareLine(each.cluster, 100.0 * each.weight / total) for each in clusters)
            )
        case Redirect():
            return attrs.evolve(line, instead="a redirect")
        case DirectResponse(status=status):
            return attrs.evolve(line, instead=f"responds with {status}, without an upstream")


def _route_position(config: MeshConfiguration, route: Route) -> str:
    origin = route.origin
    return config.places.rule(origin.resource, origin.rule, origin.match, origin.section) if origin.resource else ""


def _route_faults(route: Route) -> tuple[str, ...]:
    return tuple(text for each in route.filters if isinstance(each, Fault) for text in fault_texts(each))


def routing_lines(
    config: MeshConfiguration, service: Service, proxy_routes: Iterable[ProxyRoute]
) -> tuple[RoutingLine, ...]:
    """The resources with these routes, those for sidecars first.

    For gateways, also resources that no running gateway has.
    """
    sidecar_lines = lines_by_resource(config, (each for each in proxy_routes if each.at == SIDECARS), service.host)
    resources = {each.resource for each in sidecar_lines}
    connection_lines, gateway_lines = config.cached(_lines_without_routes, service)
    return (*sidecar_lines, *(each for each in connection_lines if each.resource not in resources), *gateway_lines)


def _lines_without_routes(config: MeshConfiguration, service: Service) -> tuple[list[RoutingLine], list[RoutingLine]]:
    return list(_connection_lines(config, service)), list(_gateway_lines(config, service))


def lines_by_resource(
    config: MeshConfiguration, proxy_routes: Iterable[ProxyRoute], host: str = ""
) -> tuple[RoutingLine, ...]:
    """The rules of each resource. ``host`` is the host of the service, which the text omits."""
    rules: dict[str, dict[RuleLine, None]] = {}
    hosts: dict[str, dict[str, None]] = {}
    for each in proxy_routes:
        if resource := each.route.origin.resource:
            rules.setdefault(resource, {})[_rule_line(config, each.route, host)] = None
            # Sidecars reach a service by its own names.
            hosts.setdefault(resource, {}).update(dict.fromkeys(each.hosts if each.at != SIDECARS else ()))
    return tuple(
        RoutingLine(resource, config.places.of(resource), hosts=tuple(hosts[resource]), rules=tuple(found)[:MAX_RULES])
        for resource, found in rules.items()
    )


def _connection_lines(config: MeshConfiguration, service: Service) -> Iterator[RoutingLine]:
    """Rules for connections are not part of the HTTP routes."""
    for bound in virtual_services(config.mesh, service.namespace):
        spec = bound.rule.resource
        is_covered = any(covers(each, service.host) for each in bound.hosts)
        if (spec.tls or spec.tcp) and is_covered and bound.applies_to(service, service.namespace):
            yield RoutingLine(str(bound.rule), config.places.of(str(bound.rule)), hosts=bound.hosts)


def _gateway_lines(config: MeshConfiguration, service: Service) -> Iterator[RoutingLine]:
    view = config.view(ProxyAttributes(kind=GATEWAY, namespace=service.namespace))
    for rule in config.mesh.virtual_services:
        gateways = tuple(each for each in gateways_of(rule) if each != MESH)
        if not gateways or service.host not in routed_hosts(rule):
            continue
        compiled = (route for gateway in gateways for route in view.routes(rule, 0, gateway))
        rules = dict.fromkeys(
            _rule_line(config, route, service.host) for route in compiled if _leads_to(route, service)
        )
        hosts = tuple(rule.resource.hosts)
        yield RoutingLine(str(rule), config.places.of(str(rule)), gateways, hosts, tuple(rules)[:MAX_RULES])


def _leads_to(route: Route, service: Service) -> bool:
    return isinstance(route.action, Forward) and any(
        each.cluster.endswith(f"|{service.host}") for each in route.action.clusters
    )


def _rule_line(config: MeshConfiguration, route: Route, host: str) -> RuleLine:
    line = RuleLine(
        match_text(route.match, values=True),
        _target_text(route, host),
        _route_position(config, route),
        _route_faults(route),
    )
    if not isinstance(route.action, Forward):
        return line
    retries = retries_text(route.action.retry)
    return attrs.evolve(line, timeout=route.action.timeout, retries="" if retries == DEFAULT_RETRIES else retries)


def _target_text(route: Route, host: str) -> str:
    if not isinstance(route.action, Forward):
        return action_text(route)
    several = len(route.action.clusters) > 1
    named = ((each.weight, _cluster_label(each.cluster, host)) for each in route.action.clusters)
    return ", ".join(f"{weight} {name}" if several else name for weight, name in named)


def _cluster_label(cluster: str, service_host: str) -> str:
    """``v2`` for a subset of the service itself, or the subset with its host for others."""
    parts = parse_cluster_name(cluster)
    if parts is None:
        return cluster
    if parts.host == service_host:
        return parts.subset or "all requests"
    return f"{parts.host} {parts.subset}".rstrip()


def destination_lines(config: MeshConfiguration, service: Service) -> tuple[DestinationLine, ...]:
    """The DestinationRules of a service that its own namespace sees."""
    rules = config.view(sidecar_scope(config, service)).destination_rules(service)
    lines = []
    for rule in rules:
        subsets = tuple(
            SubsetLine(each.name, dict(each.labels), _count_workloads(config, service, each.labels.items()))
            for each in rule.resource.subsets
        )
        policy = rule.resource.trafficPolicy
        names = ("loadBalancer", "connectionPool", "outlierDetection", "tls", "portLevelSettings", "tunnel")
        settings = tuple(name for name in names if policy is not None and getattr(policy, name))
        lines.append(DestinationLine(str(rule), config.places.of(str(rule)), subsets, settings))
    return tuple(lines)


def _count_workloads(config: MeshConfiguration, service: Service, labels: Iterable[tuple[str, str]]) -> int:
    selector = tuple(labels)
    if service.selector:
        return len(config.workloads_of(service, selector))
    return len({each.host for each in backends(config, service) if selects(selector, each.labels)})
