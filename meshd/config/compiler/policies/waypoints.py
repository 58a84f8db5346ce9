"""The policies of waypoints, at the sidecars that receive the traffic (``config/model/ambient.py``). Pure.

The receiving sidecar checks every connection, so a caller gains nothing by a pod's address or by having no sidecar.
The Host header and the server name of mutual TLS show which service the caller meant. If they do not, the policies of
each service on the port must allow a request. Then those of the workload must allow it. Each of these steps is an
ordinary authorization filter, which Envoy also supports.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Any, Final

import attrs

from meshd.config.compiler.policies.authz import compile_authorization
from meshd.config.compiler.policies.cross_service import authorities, cross_service_routes
from meshd.config.compiler.policies.selection import telemetries_for
from meshd.config.compiler.policies.ztunnel import NEVER_MATCHING_RULE
from meshd.config.compiler.view import ProxyView
from meshd.config.kinds import security as api
from meshd.config.kinds.telemetry import Telemetry
from meshd.config.model.ambient import Binding, Waypoint
from meshd.config.model.discovery.services import Service
from meshd.config.model.mesh import Mesh
from meshd.config.model.resource import NamedResource
from meshd.policy.authz.callers import KnownCaller
from meshd.protocol.snapshot.filters import Authorization, AuthorizationPolicy, AuthorizationRule, Condition, Source
from meshd.protocol.snapshot.matches import MatchKind, StringMatch

Policies = tuple[NamedResource[api.AuthorizationPolicy], ...]

_ANY_IDENTITY: Final = (StringMatch(MatchKind.NON_EMPTY),)
_IDENTITY_KEYS: Final = ("source.principal", "source.namespace")
_IDENTITY_FIELDS: Final = ("principals", "namespaces", "service_accounts")


_HOST: Final = "request.headers[host]"
_SERVER_NAME: Final = "connection.sni"


@attrs.frozen
class ServiceRequests:
    """Identifies the HTTP requests for one service with a waypoint."""

    hosts: tuple[StringMatch, ...]
    server_names: tuple[StringMatch, ...]
    """Those of the service, and of the backends of its routes."""
    only_routed: bool
    """Whether the workload gets these requests only as a backend of a route."""

    @property
    def conditions(self) -> tuple[Condition, ...]:
        """The conditions that these requests meet."""
        return Condition(_HOST, self.hosts), Condition(_SERVER_NAME, self.server_names)


@attrs.frozen
class WaypointPolicies:
    """The policies of one service or workload."""

    binding: Binding
    authorization: Policies
    tokens: tuple[NamedResource[api.RequestAuthentication], ...]
    extensions: tuple[NamedResource[Any], ...]
    call: ServiceRequests | None = None
    """Set if the port gets requests for several services."""
    host: str = ""
    """The service that selects the workload; "" for the policies of the workload itself, and for a route."""

    @classmethod
    def of(cls, mesh: Mesh, binding: Binding, port: int = 0) -> WaypointPolicies:
        """``port``: the port of the service, if it is not that of the connections."""
        root = mesh.root_namespace
        policies = binding.policies(mesh.authorization_policies, root)
        return cls(
            binding,
            tuple(_resolve_port_conditions(each, str(port)) for each in policies) if port else policies,
            binding.policies(mesh.request_authentications, root),
            binding.policies(mesh.extensions, root),
        )

    @property
    def token_rules(self) -> tuple[api.JWTRule, ...]:
        """The rules of its RequestAuthentications."""
        return tuple(rule for each in self.tokens for rule in each.resource.jwtRules)

    def __bool__(self) -> bool:
        return bool(self.binding.waypoint or self.authorization or self.tokens or self.extensions)


def _resolve_port_conditions(
    policy: NamedResource[api.AuthorizationPolicy], port: str
) -> NamedResource[api.AuthorizationPolicy]:
    """A policy whose conditions on ports are decided. A waypoint sees the port of the service, not that of the pod."""

    def holds(values: tuple[str, ...], not_values: tuple[str, ...]) -> bool:
        listed, excluded = ({each.lstrip("0") for each in texts} for texts in (values, not_values))
        return (not values or port in listed) and port not in excluded

    def resolved(rule: api.Rule) -> api.Rule:
        operations = [each.operation or api.Operation() for each in rule.to]
        if api.Operation() in operations:
            return rule
        matching = [
            attrs.evolve(each, ports=(), notPorts=()) for each in operations if holds(each.ports, each.notPorts)
        ]
        on_port = [each for each in rule.when if each.key == "destination.port"]
        if (operations and not matching) or not all(holds(each.values, each.notValues) for each in on_port):
            return NEVER_MATCHING_RULE
        when = tuple(each for each in rule.when if each not in on_port)
        return attrs.evolve(rule, to=() if api.Operation() in matching else tuple(map(api.To, matching)), when=when)

    return attrs.evolve(
        policy, resource=attrs.evolve(policy.resource, rules=tuple(map(resolved, policy.resource.rules)))
    )


def policies_by_port(view: ProxyView) -> dict[int, tuple[WaypointPolicies, ...]]:
    """The policies for each port of a sidecar's application; 0 stands for all other ports."""
    mesh, scope, waypoints = view.mesh, view.scope, view.mesh.waypoints
    assert waypoints is not None
    ports = [(each.service, each.port.number, each.number) for each in view.targets]
    known = {(each.service.host, each.port.number) for each in view.targets if not each.is_assumed}
    # The number of a named target port is unknown until the pod is an endpoint.
    ports += [(service, port, 0) for service, port, _ in ports if (service.host, port) not in known]
    by_port: dict[int, list[WaypointPolicies]] = {0: []}
    calls = _requests_by_port(view)
    for service, port, target_port in ports:
        listed = by_port.setdefault(target_port, [])
        binding = waypoints.services.get((service.host, service.namespace))
        if binding is not None and (policies := WaypointPolicies.of(mesh, binding, 0 if port == target_port else port)):
            policies = attrs.evolve(policies, host=service.host)
            if (target_port, service.host) in calls:
                policies = attrs.evolve(policies, call=calls[target_port, service.host][0])
            # A port that may not belong to the service does not trust its waypoint.
            listed.append(policies if target_port else attrs.evolve(policies, binding=Binding(service.namespace, None)))
    of_workload = WaypointPolicies.of(mesh, waypoints.binding(scope.namespace, dict(scope.labels), "workload"))
    for listed in by_port.values() if of_workload else ():
        listed.append(of_workload)
    for (target_port, host), (call, service_port) in calls.items():
        if not call.only_routed:
            continue
        policies = WaypointPolicies.of(mesh, waypoints.services[host, scope.namespace], service_port)
        # Callers refuse these requests if they have policies that need more than authorization rules.
        rules = tuple(each for each in policies.authorization if each.resource.action is not api.Action.CUSTOM)
        by_port[target_port].append(WaypointPolicies(policies.binding, rules, (), (), call))
    return {target_port: tuple(listed) for target_port, listed in by_port.items()}


def _requests_by_port(view: ProxyView) -> dict[tuple[int, str], tuple[ServiceRequests, int]]:
    """The services with a waypoint, by the workload's port and their host, each with its own port.

    A port with only one service is left out.
    """
    assert view.mesh.waypoints is not None
    routed = view.flow.call(cross_service_routes, view.mesh)
    services: dict[tuple[int, str], tuple[Service, int]] = {}
    backends: dict[tuple[int, str], list[str]] = {}
    for target in view.targets:
        backend, port = target.service, target.port.number
        listed = routed.get((backend.host, backend.namespace), ())
        for service, number in (
            (backend, port),
            *((each.service, each.port) for each in listed if each.backend_port == port),
        ):
            services.setdefault((target.number, service.host), (service, number))
            backends.setdefault((target.number, service.host), []).append(backend.host)
    numbers = Counter(number for number, _ in services)
    by_port = {}
    for key, (service, port) in services.items():
        if numbers[key[0]] > 1 and view.mesh.waypoints.has_waypoint(service.host, service.namespace):
            server_names = _server_names(backends[key])
            call = ServiceRequests(authorities(service), server_names, service.host not in backends[key])
            by_port[key] = (call, port)
    return by_port


def _server_names(hosts: Iterable[str]) -> tuple[StringMatch, ...]:
    """A server name has the form ``outbound_.PORT_.SUBSET_.HOST``."""
    return tuple(StringMatch(MatchKind.SUFFIX, f"_.{host}") for host in dict.fromkeys(hosts))


def telemetries_of(view: ProxyView) -> tuple[NamedResource[Telemetry], ...]:
    """The Telemetries of a proxy, the most general first: its own, those for its waypoints, those for its services."""
    mesh, scope, waypoints = view.mesh, view.scope, view.mesh.waypoints
    of_workload = telemetries_for(mesh.telemetries, scope.namespace, dict(scope.labels), mesh.root_namespace)
    if waypoints is None or view.is_gateway:
        return of_workload
    services = (waypoints.services.get((each.service.host, each.service.namespace)) for each in view.targets)
    bindings = [waypoints.binding(scope.namespace, dict(scope.labels), "workload"), *filter(None, services)]
    general = (attrs.evolve(each, targets=frozenset()) for each in bindings)
    found = (one for each in (*general, *bindings) for one in each.policies(mesh.telemetries, mesh.root_namespace))
    return (*of_workload, *dict.fromkeys(found))


def authorizations(
    view: ProxyView, workload_authz: Authorization | None, attached: tuple[WaypointPolicies, ...], *, tcp: bool
) -> tuple[Authorization, ...]:
    """The filters of one port: those of the waypoints, then ``workload_authz``, that of the workload."""
    if tcp:
        attached = tuple(each for each in attached if each.call is None or not each.call.only_routed)
    filters = [*_waypoint_filters(view, workload_authz, attached, tcp=tcp)]
    if workload_authz is None:
        return tuple(dict.fromkeys(filters))
    direct, routed = _split_waypoints(attached)
    own = _behind_waypoints(workload_authz, direct, view.scope.trust_domain)
    if own != workload_authz:
        filters += filter(None, (_for_direct_calls(view, workload_authz, attached, tcp=tcp),))
    for call, waypoint in routed.items():
        behind = _filter_behind_waypoint(own, waypoint_caller(waypoint, view.scope.trust_domain))
        filters.append(_restrict_to_requests(behind, call))
    return (*dict.fromkeys(filters), _exempt_requests(own, tuple(routed)))


def _waypoint_filters(
    view: ProxyView, workload_authz: Authorization | None, attached: tuple[WaypointPolicies, ...], *, tcp: bool
) -> Iterator[Authorization]:
    """The policies of the waypoints, each limited to the calls that would pass it."""
    domains = view.trust_domains
    for policies in attached:
        compiled = compile_authorization(policies.authorization, domains, tcp=tcp, tokens=bool(policies.token_rules))
        if compiled is None:
            continue
        if compiled.allow is not None and workload_authz is not None and not policies.binding.for_ingress:
            compiled = attrs.evolve(compiled, allow=(*compiled.allow, *_gateway_rules(view, workload_authz)))
        if policies.host or policies.call:
            yield compiled if tcp else _limit_to_service(compiled, policies, attached)
        else:
            same = (each for each in attached if each.binding.waypoint == policies.binding.waypoint)
            yield _exempt_services(compiled, tuple(same), tcp=tcp)


def _split_waypoints(attached: tuple[WaypointPolicies, ...]) -> tuple[list[Waypoint], dict[ServiceRequests, Waypoint]]:
    """The waypoints of the port itself, and the other ones by the calls that a route sends here."""
    routed = {each.call: each.binding.waypoint for each in attached if each.call is not None and each.call.only_routed}
    direct = dict.fromkeys(each.binding.waypoint for each in attached if each.call not in routed)
    behind = {call: each for call, each in routed.items() if each is not None and each not in direct}
    return [*filter(None, direct)], behind


def _behind_waypoints(authorization: Authorization, waypoints: Iterable[Waypoint], trust_domain: str) -> Authorization:
    for waypoint in waypoints:
        if waypoint.account:
            authorization = _filter_behind_waypoint(authorization, waypoint_caller(waypoint, trust_domain))
    return authorization


def waypoint_caller(waypoint: Waypoint, trust_domain: str) -> KnownCaller:
    """The caller that a workload behind a waypoint sees in Istio."""
    return KnownCaller(f"{trust_domain}/ns/{waypoint.namespace}/sa/{waypoint.account}")


def _limit_to_service(
    compiled: Authorization, policies: WaypointPolicies, attached: tuple[WaypointPolicies, ...]
) -> Authorization:
    """The filter of a service, without effect on the requests that the same waypoint checks for another service."""
    call, waypoint = policies.call, policies.binding.waypoint
    if call is None:
        return compiled
    if call.only_routed:
        return _restrict_to_requests(compiled, call)
    others = (each.call for each in attached if each.call != call and each.binding.waypoint == waypoint)
    return _exempt_requests(compiled, tuple(filter(None, others)))


def _for_direct_calls(
    view: ProxyView, workload_authz: Authorization, attached: tuple[WaypointPolicies, ...], *, tcp: bool
) -> Authorization | None:
    """The workload's filter for the calls that pass no waypoint in Istio. A rule for a waypoint must not allow them."""
    used = tuple(each for each in attached if each.binding.waypoint and each.binding.waypoint.account)
    workload_authz = attrs.evolve(workload_authz, watched=())
    if all(each.host or each.call for each in used):
        return _exempt_services(workload_authz, used, tcp=tcp)
    # The workload has a waypoint. It gets the calls to the address of the pod, and so those for headless services.
    direct = {each.service.host for each in view.targets if not each.service.headless} - {each.host for each in used}
    if not direct:
        return None
    return _for_server_names(workload_authz, Condition(_SERVER_NAME, _server_names(sorted(direct))), used, tcp=tcp)


def _exempt_services(
    authorization: Authorization, attached: tuple[WaypointPolicies, ...], *, tcp: bool
) -> Authorization:
    names = _server_names(each.host for each in attached if each.host)
    if not names:
        return authorization
    return _for_server_names(authorization, Condition(_SERVER_NAME, (), names), attached, tcp=tcp)


def _for_server_names(
    authorization: Authorization, names: Condition, attached: tuple[WaypointPolicies, ...], *, tcp: bool
) -> Authorization:
    """A filter for some calls with mutual TLS, except the requests of routes. Other filters check all the rest."""
    checked = (names, Condition("source.principal", _ANY_IDENTITY))
    narrowed = _narrow_filter(
        authorization, (checked,), tuple((Condition(each.key, each.not_values, each.values),) for each in checked)
    )
    return narrowed if tcp else _exempt_requests(narrowed, tuple(each.call for each in attached if each.call))


def _restrict_to_requests(authorization: Authorization, call: ServiceRequests) -> Authorization:
    return _narrow_filter(authorization, (call.conditions,), _excluding_conditions((call,)))


def _exempt_requests(authorization: Authorization, calls: tuple[ServiceRequests, ...]) -> Authorization:
    if not calls:
        return authorization
    return _narrow_filter(authorization, _excluding_conditions(calls), tuple(each.conditions for each in calls))


Alternatives = tuple[tuple[Condition, ...], ...]
"""A request must meet all conditions of one item."""


def _excluding_conditions(calls: tuple[ServiceRequests, ...]) -> Alternatives:
    hosts = tuple(host for each in calls for host in each.hosts)
    with_host = ((Condition(_HOST, each.hosts), Condition(_SERVER_NAME, (), each.server_names)) for each in calls)
    return ((Condition(_HOST, (), hosts),), *with_host)


def _narrow_filter(authorization: Authorization, checked: Alternatives, rest: Alternatives) -> Authorization:
    """A filter that checks some requests, and allows the rest."""
    deny = tuple(
        attrs.evolve(each, rules=tuple(attrs.evolve(rule, conditions=rule.conditions + more) for rule in each.rules))
        for more in checked
        for each in authorization.deny
    )
    others = AuthorizationPolicy("other-services", tuple(AuthorizationRule(conditions=each) for each in rest))
    allow = None if authorization.allow is None else (*authorization.allow, others)
    return attrs.evolve(authorization, deny=deny, allow=allow)


def _gateway_rules(view: ProxyView, workload_authz: Authorization) -> Iterator[AuthorizationPolicy]:
    """The workload's ALLOW rules for the gateways whose principals they list. In Istio, these use no waypoint."""
    assert view.mesh.waypoints is not None
    accounts = view.mesh.waypoints.ingress_accounts
    gateways = {StringMatch(MatchKind.EXACT, f"{view.scope.trust_domain}/ns/{ns}/sa/{name}") for ns, name in accounts}

    def narrowed(rule: AuthorizationRule) -> Iterator[AuthorizationRule]:
        for source in rule.sources:
            if principals := tuple(each for each in source.principals if each in gateways):
                yield attrs.evolve(rule, sources=(attrs.evolve(source, principals=principals),))

    for policy in workload_authz.allow or ():
        if rules := tuple(each for rule in policy.rules for each in narrowed(rule)):
            yield attrs.evolve(policy, rules=rules)


def _filter_behind_waypoint(workload_authz: Authorization, waypoint: KnownCaller) -> Authorization:
    """The workload's filter for callers that have passed a waypoint.

    In Istio, the workload then sees the waypoint's identity. So an ALLOW rule for this identity allows all callers of
    the mesh, and a DENY rule with an exception for it denies none of them. Callers without mutual TLS cannot use a
    waypoint.
    """

    def changed(policies: Iterable[AuthorizationPolicy], *, allow: bool) -> tuple[AuthorizationPolicy, ...]:
        return tuple(
            attrs.evolve(
                policy, rules=tuple(_rule_behind_waypoint(each, waypoint, allow=allow) for each in policy.rules)
            )
            for policy in policies
        )

    allow = None if workload_authz.allow is None else changed(workload_authz.allow, allow=True)
    return attrs.evolve(workload_authz, deny=changed(workload_authz.deny, allow=False), allow=allow)


def _rule_behind_waypoint(rule: AuthorizationRule, waypoint: KnownCaller, *, allow: bool) -> AuthorizationRule:
    names = _IDENTITY_FIELDS if allow else tuple(f"not_{each}" for each in _IDENTITY_FIELDS)

    def source(old: Source) -> Source:
        fields: dict[str, Any] = {name: getattr(old, name) for name in names}
        if not any(fields.values()) or waypoint.matches(AuthorizationRule((Source(**fields),))) != allow:
            return old
        fields = dict.fromkeys(names, ()) | {names[0]: _ANY_IDENTITY}
        return attrs.evolve(old, **fields)

    def conditions(old: Condition) -> Iterator[Condition]:
        part = Condition(old.key, old.values) if allow else Condition(old.key, (), old.not_values)
        is_identity = old.key in _IDENTITY_KEYS and bool(part.values or part.not_values)
        if not is_identity or waypoint.matches(AuthorizationRule(conditions=(part,))) != allow:
            yield old
            return
        yield Condition("source.principal", *((_ANY_IDENTITY, ()) if allow else ((), _ANY_IDENTITY)))
        rest = Condition(old.key, (), old.not_values) if allow else Condition(old.key, old.values)
        if rest.values or rest.not_values:
            yield rest

    return attrs.evolve(
        rule,
        sources=tuple(map(source, rule.sources)),
        conditions=tuple(each for old in rule.conditions for each in conditions(old)),
    )
