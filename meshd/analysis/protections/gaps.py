"""Reports a protection that selects proxies, but is in force nowhere or misses a way to what it protects. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final

import attrs

from meshd.analysis.analyzers.meshd.authz import SERVICE_PORT
from meshd.analysis.analyzers.meshd.protections import COVERS_NO_TRAFFIC, NEEDS_HTTP, UNPROTECTED_WAY
from meshd.analysis.analyzers.typos import Names
from meshd.analysis.protections.coverage import Coverage, Evidence, KnownProxy, Policy, has_targets
from meshd.analysis.protections.effects import ANY_LABEL, Effect
from meshd.analysis.protections.entrances import PASSTHROUGH, CompiledProxy, Entrance, is_incidental
from meshd.analysis.protections.routes import OpenRoute, RouteCheck, is_exempt
from meshd.analysis.protections.selectors import MAX_COMPARED_NAMES
from meshd.config.compiler.policies.authn import effective_mtls_mode, peer_authentications_for
from meshd.config.compiler.policies.authz import NEVER_MATCHING_RULE
from meshd.config.compiler.view import targets_of
from meshd.config.extensions.registry import ACCESS_KINDS
from meshd.config.kinds.problems import ANY_RESOURCE, ANY_ROUTE, MissingTarget, Problem
from meshd.config.kinds.security import Action, AuthorizationPolicy, MutualTLSMode, PeerAuthentication
from meshd.config.model.resource import selector_labels
from meshd.config.yaml.annotations import OWN_PASSWORD_ANNOTATION, SERVICE_ANNOTATION
from meshd.proxy.upstream.inbound import CALLED_HOST
from meshd.text import first_names

_SPEC: Final = ("spec",)
_INVALID_REQUEST: Final = (
    "no request has its path or method; write a path as /login or /admin/*, without a query or a regular expression, "
    "and a method as POST"
)
ACCESS_POLICY_KINDS: Final = frozenset(
    {"AuthorizationPolicy", "RequestAuthentication", *(name for _, name in ACCESS_KINDS)}
)
"""A limit or a header often differs by version, host name or gateway on purpose."""


def restricts_traffic(policy: Policy) -> bool:
    """Whether its author expects it to act on some traffic."""
    spec = policy.resource
    if isinstance(spec, PeerAuthentication):
        return any(mtls and mtls.mode is MutualTLSMode.STRICT for mtls in (spec.mtls, *spec.portLevelMtls.values()))
    is_audit = isinstance(spec, AuthorizationPolicy) and spec.action is Action.AUDIT
    return not (is_audit or policy.dry_run or policy.stands_in)


@attrs.frozen(eq=False)
class GapCheck:
    """The check of one policy at the proxies that it selects."""

    _coverage: Coverage
    _policy: Policy
    _proxies: Sequence[KnownProxy]
    _routes: RouteCheck
    _open_names: dict[KnownProxy, Names] = attrs.field(factory=dict, init=False)

    def problem(self) -> Problem | None:
        """The most important problem."""
        resource = str(self._policy)
        for proxy in self._proxies:
            is_in_force = self._decides_mode(proxy) or next(self._coverage.covered(resource, proxy), None)
            if is_in_force and not self._only_sends(proxy):
                return next(self._partial_problems(proxy), None)
        return next(self._causes(), None)

    def _decides_mode(self, proxy: KnownProxy) -> bool:
        """Whether it is a PeerAuthentication that sets the mode of any port of a sidecar, to any value."""
        if proxy.is_gateway or not isinstance(self._policy.resource, PeerAuthentication):
            return False
        mesh, scope = self._coverage.mesh, proxy.scope
        selecting = (policy for policy in self._coverage.selecting(proxy) if policy.kind == self._policy.kind)
        policies = peer_authentications_for(selecting, scope.namespace, mesh.root_namespace)
        return any(
            effective_mtls_mode(policies, scope.namespace, scope.labels, entrance.port).policy is self._policy
            for entrance in self._coverage.compile(proxy).entrances
        )

    def _only_sends(self, proxy: KnownProxy) -> bool:
        """Whether it is a sidecar that receives nothing, such as that of a client."""
        scope = proxy.scope
        has_no_port = not proxy.is_gateway and not scope.app_ports and scope.app_host != CALLED_HOST
        return proxy.evidence is Evidence.RUNNING and has_no_port and not self._coverage.compile(proxy).services

    def _effects(self, proxy: KnownProxy) -> Sequence[Effect]:
        return self._coverage.effects(self._policy, proxy)

    @property
    def _is_for_namespace(self) -> bool:
        return not selector_labels(self._policy.resource) and not has_targets(self._policy)

    def _causes(self) -> Iterator[Problem]:
        """Why it is in force nowhere, the most likely cause first."""
        coverage = self._coverage
        receiving = [proxy for proxy in self._proxies if not self._only_sends(proxy)]
        if not receiving and not self._is_for_namespace:
            yield _nowhere(f"{self._proxies[0]} only sends requests; select the workload that receives them")
        # A gateway without routes leaves nothing open.
        serving = [proxy for proxy in receiving if coverage.compile(proxy).entrances]
        if isinstance(self._policy.resource, PeerAuthentication):
            yield from () if self._is_for_namespace else map(self._mtls_cause, serving)
            return
        if self._is_for_namespace and not any(map(self._effects, serving)) and not coverage.config.proxies:
            return  # Files need not describe all workloads of a namespace.
        effects = [effect for proxy in serving for effect in self._effects(proxy)]
        if effects and all(effect.denies_the_rest and not effect.needs_identity for effect in effects):
            return
        yield from self._causes_at(serving)

    def _causes_at(self, serving: list[KnownProxy]) -> Iterator[Problem]:
        for proxy in serving:
            yield from self._value_problems(proxy)
        for proxy in serving:
            yield from (self._scope_cause(proxy, effect) for effect in self._effects(proxy))
        for proxy in serving:
            compiled = self._coverage.compile(proxy)
            if len(compiled.opaque) == len(compiled.entrances):
                yield _needs_http(proxy, compiled.opaque[0])
        if serving and not self._is_for_namespace:
            yield _nowhere("it has no rules; add one")

    def _mtls_cause(self, proxy: KnownProxy) -> Problem:
        if proxy.is_gateway:
            return _nowhere("a gateway ignores it; set tls.mode to MUTUAL or ISTIO_MUTUAL in its Gateway")
        ports = first_names(map(str, self._coverage.compile(proxy).entrances))
        return _nowhere(f"it does not set the mode of {ports} of {proxy}; `meshd describe` shows what does")

    def _scope_cause(self, proxy: KnownProxy, effect: Effect) -> Problem:
        compiled = self._coverage.compile(proxy)
        entrances = compiled.entrances
        if effect.rule == NEVER_MATCHING_RULE:
            return _nowhere(
                f"no request can match it, because {proxy} verifies no tokens; add a RequestAuthentication",
                ANY_RESOURCE,
            )
        if effect.needs_identity and not any(entrance.identifies_callers for entrance in entrances):
            return _nowhere(f"the clients of {proxy} have no identity without mutual TLS; select them by their address")
        if not effect.has_valid_request:
            return _nowhere(_INVALID_REQUEST)
        named = [*effect.hosts, *(f"port {port}" for port in effect.ports)]
        scope = f"its scope ({first_names(named).replace(ANY_LABEL, '*')})" if named else "its scope"
        served = first_names(dict.fromkeys(map(str, entrances[:MAX_COMPARED_NAMES])))
        if effect.hosts and compiled.services:
            served = f"{compiled.services[0]} at {served}"
        missing = ANY_ROUTE if proxy.is_gateway or effect.hosts else None
        return _nowhere(f"{scope} matches no request of {proxy}, which serves {served}; correct the scope", missing)

    def _partial_problems(self, in_force_at: KnownProxy) -> Iterator[Problem]:
        if isinstance(self._policy.resource, PeerAuthentication):
            return
        effects = self._effects(in_force_at)
        if not all(effect.can_match for effect in effects):
            yield COVERS_NO_TRAFFIC.problem(_SPEC, f"a part of this policy has no effect: {_INVALID_REQUEST}")
        # Without a port in the scope, the other sidecars need not be compiled.
        names_ports = any(effect.ports and not effect.is_unconditional for effect in effects)
        for proxy in self._proxies:
            if proxy.is_gateway:
                yield from self._value_problems(proxy)
                yield from self._gateway_gaps(proxy)
            elif not self._is_for_namespace:
                yield from self._routed_ports(proxy, effects)
                if names_ports:
                    yield from self._value_problems(proxy)
        if self._policy.kind in ACCESS_POLICY_KINDS and not self._is_for_namespace:
            yield from self._other_versions()

    def _value_problems(self, proxy: KnownProxy) -> Iterator[Problem]:
        """The hosts and ports of its scope that were meant for an entrance at which it is not in force."""
        effects = [effect for effect in self._effects(proxy) if not effect.is_unconditional]
        if not any(effect.hosts or effect.ports for effect in effects):
            return
        compiled = self._coverage.compile(proxy)
        covered = set(self._coverage.covered(str(self._policy), proxy))
        covered_ports = {entrance.port for entrance in covered}
        for effect in effects:
            for port in sorted(set(effect.ports) - covered_ports):
                target = compiled.target_ports.get(port, port)
                if target not in covered_ports and target not in effect.ports:
                    message = f"{port} is the port of a Service, but policies apply to the port of the workload"
                    yield SERVICE_PORT.problem(
                        _SPEC, f"{message}, so this never matches; use {target} (its targetPort)"
                    )
            for entrance in compiled.opaque:
                is_named = entrance.host not in {"", "*"} if effect.hosts else entrance.port in effect.ports
                if is_named and entrance not in covered and entrance.is_covered(effect, entrance.sample_host):
                    yield _needs_http(proxy, entrance)
            yield from self._misspelt_hosts(proxy, effect) if proxy.is_gateway else ()

    def _misspelt_hosts(self, proxy: KnownProxy, effect: Effect) -> Iterator[Problem]:
        """A host that no gateway serves is no mistake by itself: its route may follow."""
        compiled = self._coverage.compile(proxy)
        entrances = compiled.entrances
        gateways = [self._coverage.compile(other) for other in self._proxies if other.is_gateway]
        for host in effect.hosts if len(entrances) <= MAX_COMPARED_NAMES else ():
            if ANY_LABEL in host or any(found.host != "*" for gateway in gateways for found in gateway.at_host(host)):
                continue
            if similar := self._open_hosts(proxy).misspelt_as(host.partition(":")[0]):
                message = f"its scope names {host}, which {proxy} does not serve; did you mean {similar}?"
                yield COVERS_NO_TRAFFIC.problem(_SPEC, message)

    def _open_hosts(self, proxy: KnownProxy) -> Names:
        """A rule for all hosts, such as a general limit, does not replace the one for a single host."""
        if proxy not in self._open_names:
            compiled = self._coverage.compile(proxy)
            naming = (effect for effect in self._effects(proxy) if effect.hosts)
            named = {entrance.host for effect in naming for entrance, _ in compiled.covered_at_gateway(effect)}
            self._open_names[proxy] = Names({entrance.host for entrance in compiled.entrances} - named)
        return self._open_names[proxy]

    def _gateway_gaps(self, proxy: KnownProxy) -> Iterator[Problem]:
        compiled = self._coverage.compile(proxy)
        if self._policy.kind not in ACCESS_POLICY_KINDS or any(effect.ports for effect in self._effects(proxy)):
            return
        names_hosts = any(effect.hosts and not effect.is_unconditional for effect in self._effects(proxy))
        others = [other for other in self._coverage.gateways if self._is_unselected_twin(other, compiled)]
        # An ALLOW policy covers all sites, so they are listed only for a comparison.
        is_compared = names_hosts or others or compiled.unchecked
        covered = dict.fromkeys(self._coverage.covered(str(self._policy), proxy) if is_compared else ())
        yield from (_needs_http(proxy, entrance) for entrance in _unchecked_ways(compiled, covered))
        if names_hosts:
            sites = {entrance.routes_key: entrance for entrance in covered}
            for entrance in sites.values():
                yield from self._other_names(proxy, entrance, covered)
        yield from map(self._open_route, self._routes.find_open(self._policy, compiled))
        for other in others:
            yield from self._other_gateway(proxy, other, covered)

    def _is_unselected_twin(self, other: KnownProxy, selected: CompiledProxy) -> bool:
        """Whether a gateway without this policy serves a Gateway of a selected one."""
        if other in self._proxies or other.evidence is Evidence.ASSUMED:
            return False
        return not selected.gateways.isdisjoint(self._coverage.compile(other).gateways)

    def _other_names(self, proxy: KnownProxy, entrance: Entrance, covered: Iterable[Entrance]) -> Iterator[Problem]:
        if all(is_incidental(effect, entrance, covered) for effect in self._effects(proxy)):
            return
        virtual_host = entrance.virtual_host
        if virtual_host is None or any(route.match.authority for route in virtual_host.routes):
            return
        if any(effect.operation.not_hosts for effect in self._effects(proxy)):
            return
        compiled = self._coverage.compile(proxy)
        for twin in compiled.with_same_routes(entrance):
            if twin.host == "*" and SERVICE_ANNOTATION in self._policy.annotations:
                # Such a Password also covers the routes for all hosts.
                continue
            if all(is_exempt(self._coverage, name, twin.sample_host, "/") for name in _route_resources(twin)):
                continue
            if not self._is_protected(proxy, compiled, twin, twin.sample_host):
                name = "any other host" if twin.host == "*" else twin.host
                yield _open_way(
                    f"{proxy} has the same routes for {name}; add it to the scope, or remove it there", twin
                )

    def _open_route(self, route: OpenRoute) -> Problem:
        host = route.host.replace(ANY_LABEL, "*")
        way = (
            f"{route.resource} leads {host}{route.path.replace(ANY_LABEL, '*')} to a protected page of {route.service}"
        )
        if SERVICE_ANNOTATION in self._policy.annotations:
            # meshd has written this policy.
            hint = (
                f'give it a Password; if it is meant to be public, annotate it with {OWN_PASSWORD_ANNOTATION}: "{host}"'
            )
        else:
            hint = f"add {host} to the scope; if it is meant to be public, add it to notHosts"
        return attrs.evolve(_open_way(f"{way}; {hint}"), opened_by=(route.resource,))

    def _other_gateway(self, proxy: KnownProxy, other: KnownProxy, covered: Iterable[Entrance]) -> Iterator[Problem]:
        compiled = self._coverage.compile(other)
        for entrance in covered:
            for twin in compiled.at_host(entrance.sample_host):
                is_same = (twin.port, twin.clusters) == (entrance.port, entrance.clusters)
                if is_same and not self._is_protected(proxy, compiled, twin, entrance.sample_host):
                    yield _open_way(f"{other} in {other.scope.namespace} also serves {twin}; select it too", twin)

    def _is_protected(self, proxy: KnownProxy, gateway: CompiledProxy, entrance: Entrance, host: str) -> bool:
        """Whether this resource is in force for a host, or another one does there what this one does at ``proxy``."""
        own = str(self._policy)
        if any(entrance.is_covered(effect, host) for effect in entrance.effects.get(own, ())):
            return True
        for effect in gateway.effects_for(entrance, host):
            if not self._coverage.can_replace(effect.resource, own):
                continue
            # An author who names the host has chosen its protection.
            if effect.hosts:
                return True
            if any(effect.includes_callers(meant) and effect.includes_paths(meant) for meant in self._effects(proxy)):
                return True
        return False

    def _routed_ports(self, proxy: KnownProxy, effects: Sequence[Effect]) -> Iterator[Problem]:
        """A port without HTTP is usually a database's, but not if a route sends requests to it."""
        for target in targets_of(self._coverage.mesh, proxy.scope):
            if target.port.protocol.http or not self._coverage.gets_requests(target.service, target.port.number):
                continue
            is_meant = any(effect.rule.includes_port(target.number) for effect in effects)
            for entrance in self._coverage.compile(proxy).opaque:
                if is_meant and entrance.port == target.number and str(self._policy) not in entrance.effects:
                    yield _needs_http(proxy, entrance)

    def _other_versions(self) -> Iterator[Problem]:
        coverage, kind = self._coverage, self._policy.kind
        scopes = (proxy.scope for proxy in self._proxies if not proxy.is_gateway)
        services = (target.service for scope in scopes for target in targets_of(coverage.mesh, scope))
        distinct = {(service.namespace, service.host): service for service in services}
        for (_, host), service in distinct.items():
            for other in coverage.sidecars_of(service):
                enforced = (policy for policy in coverage.selecting(other) if not policy.dry_run)
                if not any(coverage.can_replace(str(policy), str(self._policy)) for policy in enforced):
                    yield _open_way(f"{other} also serves {host}, and has no such {kind}; select it too")


def _nowhere(cause: str, missing: MissingTarget | None = None) -> Problem:
    return COVERS_NO_TRAFFIC.problem(_SPEC, f"this policy is not active anywhere: {cause}", missing=missing)


def _open_way(way: str, entrance: Entrance | None = None) -> Problem:
    problem = UNPROTECTED_WAY.problem(_SPEC, f"requests can bypass this policy: {way}")
    return attrs.evolve(problem, opened_by=_route_resources(entrance) if entrance else ())


def _route_resources(entrance: Entrance) -> tuple[str, ...]:
    routes = entrance.virtual_host.routes if entrance.virtual_host else ()
    return tuple(dict.fromkeys(route.origin.resource for route in routes))


def _unchecked_ways(gateway: CompiledProxy, covered: Collection[Entrance]) -> list[Entrance]:
    """The entrances without policies that have a host or a destination of the covered ones."""
    hosts = {entrance.host for entrance in covered} - {"*"}
    clusters = {cluster for entrance in covered for cluster in entrance.clusters} if gateway.unchecked else set()
    return [each for each in gateway.unchecked if each.host in hosts or not clusters.isdisjoint(each.clusters)]


def _needs_http(proxy: KnownProxy, entrance: Entrance) -> Problem:
    if proxy.is_gateway:
        hint = "terminate TLS there" if entrance.protocol == PASSTHROUGH else "use a server for HTTP or HTTPS"
    else:
        hint = "name the port http-... if it uses plain HTTP"
    return NEEDS_HTTP.problem(
        _SPEC,
        f"this policy checks only HTTP requests, so {entrance} of {proxy} stays open; {hint}, or restrict its callers "
        "with an AuthorizationPolicy",
    )
