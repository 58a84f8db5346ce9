"""Finds the ways through a mesh on which a proxy may rewrite a request. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from meshd.analysis.protections.coverage import Coverage, Evidence, KnownProxy
from meshd.analysis.protections.effects import ANY_LABEL, Effect, Matching
from meshd.analysis.protections.entrances import HTTP, Entrance
from meshd.analysis.protections.traces import Hop, Site
from meshd.config.extensions.header_policy import HeaderPolicy
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.resource import NamedResource
from meshd.grouping import grouped
from meshd.protocol.snapshot.names import parse_cluster_name


def rewriting_sites(coverage: Coverage) -> Iterator[Site]:
    """The hosts of all gateways, and the sidecars of HeaderPolicies. A mesh without a rewrite has none."""
    policies = [
        policy
        for policy in coverage.mesh.extensions
        if isinstance(policy.resource, HeaderPolicy) and any(rule.rewrite for rule in policy.resource.rules)
    ]
    routes = (routes for routes in coverage.mesh.virtual_services if routes.resource.gateways)
    if policies or any(map(_may_rewrite, routes)):
        for gateway in coverage.gateways:
            yield from _gateway_sites(coverage, gateway)
    sidecars = (proxy for policy in policies for proxy in coverage.selected(policy) if not proxy.is_gateway)
    for compiled in dict.fromkeys(map(coverage.compile, sidecars)):
        for entrance in compiled.entrances:
            yield Site(next(iter(compiled.services), ANY_LABEL), _sidecar_hop(entrance), {})


def _may_rewrite(routes: NamedResource[VirtualService]) -> bool:
    locations = filter(None, (additions.location for additions in routes.http_additions))
    return any(rule.rewrite for rule in routes.resource.http) or any(location.rewrite for location in locations)


def _gateway_sites(coverage: Coverage, gateway: KnownProxy) -> Iterator[Site]:
    compiled = coverage.compile(gateway)
    effects = [effect for listed in compiled.effects.values() for effect in listed if _protects(effect)]
    general = [effect for effect in effects if not effect.hosts]
    specific = grouped(
        (place, effect) for effect in effects if effect.hosts for place in compiled.named_at_gateway(effect)
    )
    places = [(entrance, entrance.sample_host) for entrance in compiled.entrances]
    clusters = dict.fromkeys(name for each in compiled.entrances if each.protocol == HTTP for name in each.clusters)
    hops = {cluster: _sidecar_of(coverage, cluster) for cluster in clusters}
    for entrance, host in dict.fromkeys([*places, *specific]):
        if entrance.protocol != HTTP:
            continue
        own = [effect for effect in general if effect in entrance.effects.get(effect.resource, ())]
        first = Hop(entrance, [*own, *specific.get((entrance, host), ())])
        sidecars = {cluster: hop for cluster in entrance.clusters if (hop := hops[cluster])}
        yield Site(host, first, sidecars)


def _protects(effect: Effect) -> bool:
    """An ALLOW rule closes only the paths that it excludes, and a HeaderPolicy closes none."""
    if effect.resource.startswith("HeaderPolicy "):
        return False
    return effect.matching is not Matching.ALLOW or bool(effect.operation.not_paths)


def _sidecar_hop(entrance: Entrance) -> Hop:
    effects = (effect for listed in entrance.effects.values() for effect in listed if _protects(effect))
    return Hop(entrance, [effect for effect in effects if effect.rule.includes_port(entrance.port)])


def _sidecar_of(coverage: Coverage, cluster: str) -> Hop | None:
    """The sidecar behind a cluster that has the most policies; None if it has none."""
    parts = parse_cluster_name(cluster)
    if parts is None or not parts.port.isdecimal():
        return None
    services = coverage.mesh.by_host.get(parts.host, ())
    proxies = [proxy for service in services for proxy in coverage.sidecars_of(service)]
    if not proxies and ".svc." in parts.host:
        # A sidecar that registers itself needs no Service, and has the service's name as its label ``app``.
        name, namespace = parts.host.split(".")[:2]
        proxies.append(KnownProxy(ProxyAttributes(namespace=namespace, labels=[("app", name)]), Evidence.ASSUMED))
    proxy = max(proxies, key=lambda proxy: len(coverage.selecting(proxy)), default=None)
    if proxy is None or not coverage.selecting(proxy):
        return None
    compiled = coverage.compile(proxy)
    ports = {0, compiled.target_ports.get(int(parts.port))}
    return next((_sidecar_hop(entrance) for entrance in compiled.entrances if entrance.port in ports), None)
