"""The policies of waypoints at the calling proxies, for traffic that no sidecar of the service can check. Pure.

This is the traffic to external hosts and to workloads without sidecars. It is also that of routes which change a
request or send it to other workloads, because a waypoint checks a request before it routes it.

The caller and the port are known here, so only conditions on requests remain for the proxy. Callers verify no tokens
and call no authorizers: with such policies, they refuse the traffic.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

import attrs

from meshd.config.compiler.dataflow import backends_of
from meshd.config.compiler.policies.authz import NEVER_MATCHING_RULE, compile_authorization
from meshd.config.compiler.policies.cross_service import (
    authorities,
    cross_service_routes,
    edits_checked_parts,
    rules_by_service,
)
from meshd.config.compiler.policies.waypoints import WaypointPolicies
from meshd.config.compiler.refusals import with_chains
from meshd.config.compiler.view import ProxyView
from meshd.config.extensions.registry import ACCESS_KINDS
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.security import Action
from meshd.config.model.discovery.services import Service
from meshd.config.model.hosts import is_visible
from meshd.config.model.mesh import Mesh
from meshd.config.model.resource import NamedResource
from meshd.config.model.routing.rules import routed_hosts
from meshd.config.model.unsupported.parts import REFUSAL_BODY, REFUSAL_STATUS
from meshd.grouping import grouped
from meshd.policy.authz.callers import KnownCaller
from meshd.protocol.snapshot.cluster import Cluster
from meshd.protocol.snapshot.differences import Difference, ReportDifference
from meshd.protocol.snapshot.filters import Authorization, AuthorizationPolicy, AuthorizationRule, Operation
from meshd.protocol.snapshot.listener import FilterChain, Listener, TcpProxy
from meshd.protocol.snapshot.names import parse_cluster_name
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import DirectResponse, Forward, Route, VirtualHost


@attrs.frozen
class UncheckedService:
    """A service with policies for a waypoint, whose own sidecars do not see all of its traffic."""

    service: Service
    policies: WaypointPolicies
    lacks_sidecars: bool
    routes: tuple[str, ...]
    """The resources whose routes change its requests or send them to other workloads."""
    only_responds: bool = False
    """Whether these routes only respond or mirror. That is no reason for a caller to refuse all traffic."""

    @property
    def cause(self) -> str:
        """Why its callers must check."""
        if self.lacks_sidecars:
            return f"{self.service.host} has endpoints without their own sidecar"
        return f"{self.routes[0]} changes requests for {self.service.host} or sends them to other workloads"

    @property
    def protections(self) -> tuple[NamedResource[Any], ...]:
        """The policies that could refuse a request, and that callers cannot carry out."""
        policies = self.policies
        return (
            *policies.tokens,
            *(each for each in policies.authorization if each.resource.action is Action.CUSTOM and not each.dry_run),
            *(each for each in policies.extensions if any(each.kind == name for _, name in ACCESS_KINDS)),
        )


def unchecked_services(mesh: Mesh) -> tuple[UncheckedService, ...]:
    """The services whose callers must carry out policies."""
    if mesh.waypoints is None:
        return ()
    services = []
    for service, rules in rules_by_service(mesh):
        binding = mesh.waypoints.services.get((service.host, service.namespace))
        policies = None if binding is None else WaypointPolicies.of(mesh, binding)
        if policies is None or not (policies.authorization or policies.tokens or policies.extensions):
            continue
        backends = [each for _, listed in backends_of(mesh, service) for each in listed]
        lacks_sidecar = not (service.selector or backends) or any(
            not each.mtls or each.namespace != service.namespace for each in backends
        )
        diverting = (
            each
            for each in rules
            if edits_checked_parts(mesh, each, policies.binding) or _routes_elsewhere(mesh, each, service)
        )
        unchecked = UncheckedService(service, policies, lacks_sidecar, tuple(map(str, diverting)))
        if not (unchecked.routes or unchecked.protections):
            routes = tuple(str(each) for each in rules if responds_or_mirrors(each))
            unchecked = attrs.evolve(unchecked, routes=routes, only_responds=not lacks_sidecar)
        if lacks_sidecar or unchecked.routes:
            services.append(unchecked)
    return tuple(services)


def responds_or_mirrors(rule: NamedResource[VirtualService]) -> bool:
    """Whether a route responds by itself, or copies requests, before the sidecar of the service has checked them."""
    return any(each.redirect or each.directResponse or each.mirror or each.mirrors for each in rule.resource.http)


def _routes_elsewhere(mesh: Mesh, rule: NamedResource[VirtualService], service: Service) -> bool:
    for host in routed_hosts(rule):
        services = mesh.by_host.get(host, ())
        visible = [
            each for each in services if each.registry or is_visible(each.export_to, each.namespace, rule.namespace)
        ]
        for other in visible or services:
            # A Service for one version usually selects some of the same pods.
            is_part = bool(service.selector) and set(service.selector) <= set(other.selector)
            if other.namespace != service.namespace or not (other.host == service.host or is_part):
                return True
            if not {each.target for each in other.ports} <= {each.target for each in service.ports}:
                return True
    return False


@attrs.frozen
class CallerCheck:
    """The check of one proxy for one port of a service. A text is the reason for refusing everything."""

    host: str
    port: int
    by_cluster: bool
    """Whether it applies to all traffic for the endpoints of the service, and not only to that for its name."""
    routes: tuple[str, ...]
    http: Authorization | str | None
    tcp: str


def caller_checks(view: ProxyView, report: ReportDifference) -> tuple[CallerCheck, ...]:
    """The checks of one proxy. Proxies with equal results share their outbound side."""
    scope = view.scope
    caller = KnownCaller(scope.identity.removeprefix("spiffe://"), scope.address)
    checks = []
    for each in view.flow.call(unchecked_services, view.mesh):
        is_other_service = view.services.get(each.service.host, each.service).namespace != each.service.namespace
        if is_other_service:
            continue
        unsupported = next((policy for policy in each.protections if not policy.accepts_unsupported), None)
        reason = f"meshd cannot enforce {unsupported}, because {each.cause}: see `meshd analyze`" if unsupported else ""
        for port in each.service.ports:
            policies = WaypointPolicies.of(view.mesh, each.policies.binding, port.number).authorization
            http, tcp = (
                reason or _filter_for_caller(compile_authorization(policies, view.trust_domains, tcp=tcp), caller)
                for tcp in (False, True)
            )
            if isinstance(tcp, Authorization):
                tcp = f"the policies for {each.service.host} have conditions that callers cannot check for TCP"
            if not (http or tcp):
                continue
            check = CallerCheck(each.service.host, port.number, each.lacks_sidecars, each.routes, http, tcp or "")
            checks += _for_envoy(check, each, report) if scope.envoy else [check]
    if not scope.envoy:
        return (*checks, *_host_checks(view))
    for check in _host_checks(view):
        report(
            Difference(
                f"Envoy does not refuse direct calls to {check.host} with the Host header of a service that is routed there, so they get that service's policies"
            )
        )
    return tuple(checks)


def _for_envoy(check: CallerCheck, service: UncheckedService, report: ReportDifference) -> list[CallerCheck]:
    """Envoy cannot check single routes."""
    if service.only_responds:
        problem = f"a caller with Envoy redirects, responds and mirrors without checking the policies of {check.host}"
        for route in service.routes:
            report(Difference(problem, resource=route))
        return []
    if not isinstance(check.http, Authorization):
        return [check]
    for policy in service.policies.authorization:
        problem = f"a caller with Envoy cannot check conditions on HTTP, so it refuses its calls to {check.host}"
        report(Difference(problem, resource=str(policy)))
    return [attrs.evolve(check, http=f"a caller with --envoy cannot check conditions on HTTP, and {service.cause}")]


def _host_checks(view: ProxyView) -> Iterator[CallerCheck]:
    """A backend recognizes the requests of a route by their Host header, so direct calls must not have it."""
    for listed in view.flow.call(cross_service_routes, view.mesh).values():
        for each in listed:
            rule = AuthorizationRule(operations=(Operation(authorities(each.service)),))
            reason = f"only the routes of {each.service.host} may send its Host header to {each.backend.host}"
            check = Authorization((AuthorizationPolicy("host-of-another-service", (rule,), reason=reason),))
            yield CallerCheck(each.backend.host, each.backend_port, view.is_gateway, (), check, "")


def _filter_for_caller(authorization: Authorization | None, caller: KnownCaller) -> Authorization | str | None:
    """The rest of a filter for one caller: None if it allows everything, a reason if it allows nothing."""
    if authorization is None:
        return None
    matches_all = AuthorizationRule()
    deny, allow = (_policies_for_caller(each, caller) for each in (authorization.deny, authorization.allow or ()))
    if denying := next((each for each in deny if matches_all in each.rules), None):
        return f"denied by {denying.name}"
    if authorization.allow is not None and not allow:
        return f"no ALLOW rule of {', '.join(each.name for each in authorization.allow)} matches this caller and port"
    is_open = authorization.allow is None or any(matches_all in each.rules for each in allow)
    return Authorization(deny, None if is_open else allow) if deny or not is_open else None


def _policies_for_caller(
    policies: Iterable[AuthorizationPolicy], caller: KnownCaller
) -> tuple[AuthorizationPolicy, ...]:
    """The policies that can match a caller, without their conditions on it. The rules keep their numbers."""

    def without_caller(rule: AuthorizationRule) -> AuthorizationRule:
        on_caller = tuple(each for each in rule.conditions if each.key.startswith(("source.", "remote.")))
        if not caller.matches(AuthorizationRule(rule.sources, conditions=on_caller)):
            return NEVER_MATCHING_RULE
        return attrs.evolve(
            rule, sources=(), conditions=tuple(each for each in rule.conditions if each not in on_caller)
        )

    found = (attrs.evolve(each, rules=tuple(map(without_caller, each.rules))) for each in policies)
    return tuple(each for each in found if set(each.rules) - {NEVER_MATCHING_RULE})


def with_checks(snapshot: Snapshot, checks: tuple[CallerCheck, ...]) -> Snapshot:
    """The outbound side of a sidecar, or a gateway, with the result of ``caller_checks``."""
    by_service = grouped(((check.host, str(check.port)), check) for check in checks)
    by_rule = grouped(((name, check.port), check) for check in checks for name in check.routes)

    def of_clusters(clusters: Iterable[str]) -> Iterator[CallerCheck]:
        for name in filter(None, map(parse_cluster_name, clusters)):
            yield from (each for each in by_service.get((name.host, name.port), ()) if each.by_cluster)

    def checked_route(route: Route, host: VirtualHost) -> Route:
        clusters = route.action.clusters if isinstance(route.action, Forward) else ()
        named = by_service.get((host.service, host.name.rpartition(":")[2]), ())
        needed = dict.fromkeys(each.http for each in (*named, *of_clusters(target.cluster for target in clusters)))
        if reason := next((each for each in needed if isinstance(each, str)), ""):
            return Route(
                route.name, route.match, DirectResponse(REFUSAL_STATUS, REFUSAL_BODY, reason), origin=route.origin
            )
        filters = tuple(each for each in needed if isinstance(each, Authorization))
        return attrs.evolve(route, filters=(*filters, *route.filters)) if filters else route

    def checked_chain(listener: Listener, chain: FilterChain) -> FilterChain:
        if chain.tcp is None:
            return chain
        named = by_rule.get((chain.tcp.origin.resource, chain.match.destination_port or listener.port), ())
        needed = (*named, *of_clusters(name for name, _ in chain.tcp.clusters))
        if reason := next((each.tcp for each in needed if each.tcp), ""):
            # ``--bind`` copies only the destination of a chain, so a filter would not be enough.
            return attrs.evolve(chain, tcp=TcpProxy.to("", reason))
        return chain

    def checked_host(host: VirtualHost) -> VirtualHost:
        return attrs.evolve(host, routes=tuple(checked_route(each, host) for each in host.routes))

    def checked_cluster(cluster: Cluster) -> Cluster:
        # A service without an address may have no filter chain here, and gets one at its virtual address.
        checks = of_clusters((cluster.name,)) if not cluster.addresses else ()
        reason = next((each.tcp for each in checks if each.tcp), "")
        return attrs.evolve(cluster, tcp_refusal=reason) if reason else cluster

    tables = (
        attrs.evolve(each, virtual_hosts=tuple(map(checked_host, each.virtual_hosts))) for each in snapshot.route_tables
    )
    clusters = tuple(map(checked_cluster, snapshot.clusters))
    return attrs.evolve(with_chains(snapshot, checked_chain), route_tables=tuple(tables), clusters=clusters)
