"""Reports the parts of Istio's ambient configuration that have no effect or another effect on sidecars. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, finding_of, findings_of
from meshd.analysis.analyzers.istio.injection import in_mesh, relies_on_ambient
from meshd.analysis.analyzers.meshd.unsupported import ACCEPTED, NOT_ENFORCED, unsupported_problem
from meshd.config.compiler.policies import ztunnel
from meshd.config.compiler.policies.authn import disables_mtls
from meshd.config.compiler.policies.authz import compile_authorization
from meshd.config.compiler.policies.callers import responds_or_mirrors, unchecked_services
from meshd.config.compiler.policies.cross_service import (
    cross_service_routes,
    edited_checked_headers,
    header_changes,
    rewrites,
    rules_by_service,
)
from meshd.config.compiler.policies.selection import applies_to
from meshd.config.compiler.policies.waypoints import WaypointPolicies, waypoint_caller
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.problems import FIELD_NOT_SUPPORTED, Level, Problem, warning
from meshd.config.kinds.registry import NETWORKING
from meshd.config.kinds.security import IP_BLOCKS, Action, AuthorizationPolicy, field_names
from meshd.config.model.ambient import SETTING, Binding, Waypoint
from meshd.config.model.callers import named_callers
from meshd.config.model.codes import NOT_SUPPORTED, Code
from meshd.config.model.discovery.kubernetes import KnownWorkload
from meshd.config.model.discovery.services import Service, Source
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.findings import Finding
from meshd.config.model.hosts import MESH, is_visible, resolve
from meshd.config.model.mesh import Mesh
from meshd.config.model.resource import NamedResource, target_refs
from meshd.config.model.routing.rules import destination_hosts, gateways_of
from meshd.config.model.unsupported.parts import UnsupportedPart
from meshd.config.yaml.document import Document, Path
from meshd.protocol.snapshot.filters import Authorization, AuthorizationRule

HTTP_RULES: Final = Code(
    "MD0163",
    "HttpRulesWithoutWaypoint",
    Level.WARNING,
    "An AuthorizationPolicy without targetRefs has HTTP conditions for pods in ambient mode. Istio's ztunnel cannot "
    "check them, so an ALLOW rule never matches, and a DENY rule matches by its other conditions. Sidecars do the same.",
    "Give the policy targetRefs for a Service with a waypoint, or remove these conditions.",
)
NO_BYPASS: Final = Code(
    "MD0171",
    "WaypointNotBypassed",
    Level.INFO,
    "In Istio, some calls bypass the waypoint, such as those to a pod IP. With ambientOnSidecars, the "
    "policies of the waypoint also apply to them.",
    "Check that the policy allows the callers that need such calls, for example Prometheus.",
    only_unsupported=True,
)
DIFFERENCE: Final = Code(
    "MD0169",
    "DiffersFromAmbient",
    Level.WARNING,
    "With ambientOnSidecars, a resource behaves differently than with Istio's ztunnel and waypoints.",
    "Check that the effect in the message is acceptable, or change the resource. Then suppress the finding.",
    only_unsupported=True,
)

Difference = tuple[str, str]
"""The name of a resource, and a message."""


def _policies(mesh: Mesh) -> tuple[NamedResource[Any], ...]:
    return (*mesh.authorization_policies, *mesh.request_authentications, *mesh.extensions, *mesh.telemetries)


def _target_refs_path(document: Document) -> Path:
    return ("spec", "targetRefs" if document.resource.targetRefs else "targetRef")


@analyzer("meshd.Waypoints", "sidecars can enforce the policies for waypoints", NOT_SUPPORTED, NOT_ENFORCED, ACCEPTED)
def check_waypoint_policies(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds policies for waypoints that sidecars do not carry out."""
    mesh = context.mesh
    attached = {str(each): each for each in _policies(mesh) if target_refs(each.resource)}
    if not attached:
        return
    documents = {name: each for each in context.documents if (name := str(each.key)) in attached}
    if mesh.waypoints is None:
        yield from (one for each in documents.values() for one in findings_of(each, _missing_setting_problems(each)))
        return
    for each in unchecked_services(mesh):
        protections = each.protections
        for policy in (*protections, *(one for one in each.policies.extensions if one not in protections)):
            if document := documents.get(str(policy)):
                subject = f"this policy for all traffic ({each.cause})"
                replacement = "a policy with a selector for workloads with sidecars, or for an egress gateway"
                part = UnsupportedPart(
                    _target_refs_path(document), subject, protects=policy in protections, alternative=replacement
                )
                yield finding_of(document, unsupported_problem(document, part))
    external = [mesh.waypoints.services.get((each.host, each.namespace)) for each in mesh.services if each.external]
    for binding in filter(None, external):
        for policy in binding.policies(mesh.telemetries, mesh.root_namespace):
            if document := documents.get(str(policy)):
                part = UnsupportedPart(_target_refs_path(document), "a Telemetry for external hosts", protects=False)
                yield finding_of(document, unsupported_problem(document, part))


def _missing_setting_problems(document: Document) -> Iterator[Problem]:
    for index, reference in enumerate(target_refs(document.resource)):
        if reference.kind != "Gateway":
            path = (
                (*_target_refs_path(document), index) if document.resource.targetRefs else _target_refs_path(document)
            )
            message = (
                f"meshd has no waypoints, and only they apply policies for a {reference.kind}; use a selector for its "
                f"workloads, or set {SETTING}"
            )
            yield warning(path, message, code=FIELD_NOT_SUPPORTED)


@analyzer("meshd.AmbientRules", "rules have the same effect as with ztunnel", HTTP_RULES)
def check_http_rules(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds rules that ztunnel cannot check."""
    mesh = context.mesh
    if mesh.waypoints is None:
        return
    workloads = [each for each in context.pods.everything if relies_on_ambient(each, context)]
    for document in context.all(AuthorizationPolicy):
        policy = NamedResource(document.kind, document.namespace, document.name, document.resource)
        decides = policy.resource.action in (Action.ALLOW, Action.DENY) and not target_refs(policy.resource)
        if decides and any(map(ztunnel.has_unknown_fields, policy.resource.rules)):
            selected = (applies_to(policy, each.namespace, each.labels, mesh.root_namespace) for each in workloads)
            yield from findings_of(document, _http_problems(document) if any(selected) else ())


def _http_problems(document: Document) -> Iterator[Problem]:
    for index, rule in enumerate(document.resource.rules):
        if not ztunnel.has_unknown_fields(rule):
            continue
        if document.resource.action is Action.ALLOW:
            effect = "so it never allows a request, as in Istio"
        elif ztunnel.denied_connections(rule):
            effect = "so it denies all traffic that meets its other conditions, as in Istio"
        else:
            effect = "so Istio ignores it; sidecars deny the HTTP requests that it names"
        yield HTTP_RULES.problem(
            ("spec", "rules", index), f"ztunnel cannot check all conditions of this rule, {effect}"
        )


@analyzer("meshd.AmbientDifferences", "resources have the same effect as in ambient mode", DIFFERENCE, NO_BYPASS)
def ambient_differences(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds the other resources whose effect differs from that in Istio's ambient mode."""
    mesh = context.mesh
    if mesh.waypoints is None:
        return
    workloads = [each for each in context.pods.everything if each.document and relies_on_ambient(each, context)]
    others = (each for each in context.pods.everything if each.document and not relies_on_ambient(each, context))
    has_sidecars = any(in_mesh(each, context) for each in others)
    items = [*_service_differences(mesh), *_waypoint_caller_differences(mesh, workloads, has_sidecars=has_sidecars)]
    for workload in workloads:
        items += _workload_differences(context, workload)
    stricter = [item for each in workloads for item in _bypassed_policies(mesh, each)]
    documents = {str(each.key): each for each in context.documents} if items or stricter else {}
    for code, differences in ((DIFFERENCE, items), (NO_BYPASS, stricter)):
        for name, message in dict.fromkeys(differences):
            if document := documents.get(name):
                yield finding_of(document, code.problem(("metadata", "name"), message))


def _bindings(mesh: Mesh, workload: KnownWorkload) -> list[tuple[Service | None, Binding]]:
    """The services of a workload with their waypoints, and then its own waypoint."""
    waypoints, namespace, labels = mesh.waypoints, workload.namespace, workload.labels
    assert waypoints is not None
    services = (
        each for each in mesh.serving.candidates(namespace, labels.items(), "") if selects(each.selector, labels)
    )
    bound = ((each, waypoints.services.get((each.host, namespace))) for each in services)
    return [*((each, one) for each, one in bound if one), (None, waypoints.binding(namespace, labels, "workload"))]


def _bypassed_policies(mesh: Mesh, workload: KnownWorkload) -> Iterator[Difference]:
    """The sidecar of a workload applies the policies of waypoints also to the calls that pass none in Istio."""
    bindings, root = _bindings(mesh, workload), mesh.root_namespace
    applied = (
        each for each in mesh.authorization_policies if applies_to(each, workload.namespace, workload.labels, root)
    )
    # The workload's own ALLOW policy decides about such calls in both systems, and usually refuses them.
    is_open = not any(each.resource.action is Action.ALLOW for each in applied)
    for service, binding in bindings:
        if binding.waypoint is None or not binding.waypoint.account:
            continue
        calls = (
            ["calls that bypass the waypoint (to a pod's address, from gateways or from outside)"] if is_open else []
        )
        for other, other_binding in bindings[:-1]:
            ports = (
                [one for one in other.ports if service is None or one.target in {each.target for each in service.ports}]
                if other
                else []
            )
            is_recognized = other_binding.waypoint == binding.waypoint and (
                not service or all(each.protocol.http for each in ports)
            )
            if other and other is not service and ports and not is_recognized:
                calls.append(f"calls for {other.host}, which has the same port of a pod")
        policies = WaypointPolicies.of(mesh, binding)
        for policy in (*policies.authorization, *policies.tokens):
            yield from ((str(policy), f"unlike Istio, sidecars also apply this policy to {each}") for each in calls)


def _workload_differences(context: AnalyzerContext, workload: KnownWorkload) -> Iterator[Difference]:
    mesh, namespace, labels = context.mesh, workload.namespace, workload.labels
    assert mesh.waypoints is not None
    assert workload.document is not None
    ignored = "Istio ignores this resource for pods in ambient mode, but their sidecars apply it"
    custom = (each for each in mesh.authorization_policies if each.resource.action is Action.CUSTOM)
    policies: tuple[NamedResource[Any], ...] = (*mesh.request_authentications, *custom)
    yield from ((str(each), ignored) for each in policies if applies_to(each, namespace, labels, mesh.root_namespace))
    for document in context.kind("EnvoyFilter", NETWORKING):
        spec = document.resource
        selector = spec.get("spec", "workloadSelector", "labels") or {}
        in_scope = document.namespace in {namespace, mesh.root_namespace} and not spec.get("spec", "targetRefs")
        if in_scope and isinstance(selector, Mapping) and selects(selector.items(), labels):
            yield str(document.key), ignored
    if not mesh.waypoints.is_ambient(namespace, {}):
        for each in filter(disables_mtls, mesh.peer_authentications):
            if each.namespace in {namespace, mesh.root_namespace}:
                message = f"Istio ignores DISABLE for pods in ambient mode; meshd ignores it only if the namespace {namespace} has their label"
                yield str(each), message
    name = str(workload.document.key)
    if workload.annotations.get("ambient.istio.io/bypass-inbound-capture") == "true":
        yield name, "meshd ignores ambient.istio.io/bypass-inbound-capture, so policies also apply to plaintext"
    if workload.annotations.get("meshd.dev/envoy", "false") != "false":
        message = "with Envoy, calls to a pod IP have no mutual TLS, so DENY rules for this caller do not match them"
        yield name, message


def _service_differences(mesh: Mesh) -> Iterator[Difference]:
    waypoints = mesh.waypoints
    assert waypoints is not None
    recognized = {(one.service.host, one.backend.host) for each in cross_service_routes(mesh).values() for one in each}
    without_waypoint = set()
    ignored = "has no waypoint, so Istio ignores this resource in ambient mode; sidecars apply it"
    for service, rules in rules_by_service(mesh):
        binding = waypoints.services.get((service.host, service.namespace))
        if binding is None:
            continue
        policies = WaypointPolicies.of(mesh, binding)
        if binding.waypoint is not None and binding.waypoint.account:
            yield from _visibility_differences(mesh, service, rules, binding.waypoint)
            if policies.authorization and not service.registry and _lacks_own_address(service):
                message = f"{service.host} has no addresses of its own, so callers check only the calls that name it in the Host header or in TLS"
                yield from ((str(each), message) for each in policies.authorization)
            for rule in rules:
                messages = _route_differences(mesh, rule, service, policies, recognized)
                yield from ((name, message) for message in messages for name in _source_resources(rule))
            continue
        message = f"{service.host} {ignored}"
        yield from ((str(each), message) for each in (*policies.authorization, *policies.tokens))
        if waypoints.is_ambient(service.namespace, {}):
            without_waypoint.add(service.host)
            yield from ((name, message) for rule in rules for name in _source_resources(rule))
    for each in mesh.destination_rules:
        host, policy = resolve(each.resource.host, each.namespace), each.resource.trafficPolicy
        if host in without_waypoint and policy is not None:
            yield str(each), f"{host} {ignored}"


def _lacks_own_address(service: Service) -> bool:
    """Other services without addresses get a virtual one."""
    addresses = [each for each in service.addresses if each and not each.endswith("/0")]
    return not addresses and (service.source is Source.CLIENT or "*" in service.host)


def _visibility_differences(
    mesh: Mesh, service: Service, rules: Iterable[NamedResource[VirtualService]], waypoint: Waypoint
) -> Iterator[Difference]:
    """A waypoint applies the rules of its own namespace and of the service's to all callers."""
    policies = (each for each in mesh.destination_rules if resolve(each.resource.host, each.namespace) == service.host)
    resources: list[tuple[NamedResource[Any], Iterable[str]]] = [(each, (str(each),)) for each in policies]
    for rule, names in (*resources, *((each, _source_resources(each)) for each in rules)):
        in_scope = rule.namespace in (service.namespace, waypoint.namespace)
        if in_scope and is_visible(rule.export_to, rule.namespace, waypoint.namespace):
            if rule.export_to and "*" not in rule.export_to:
                message = f"the waypoint of {service.host} applies this resource to all callers; sidecars apply it only in the namespaces of exportTo"
                yield from ((name, message) for name in names)
        elif rule.kind != "DestinationRule" or rule.namespace != mesh.root_namespace:
            yield from (
                (name, f"the waypoint of {service.host} ignores this resource; sidecars apply it") for name in names
            )


def _source_resources(rule: NamedResource[VirtualService]) -> Iterable[str]:
    """The resources that a rule comes from."""
    return dict.fromkeys(name for name, _ in rule.http_origins) or (str(rule),)


def _route_differences(
    mesh: Mesh,
    rule: NamedResource[VirtualService],
    service: Service,
    policies: WaypointPolicies,
    recognized: set[tuple[str, str]],
) -> Iterator[str]:
    if headers := ", ".join(edited_checked_headers(mesh, rule, policies.binding)):
        yield (
            f"this route changes {headers}, and the policies for {service.host} must allow a request before and after "
            "that, so they may refuse callers that Istio allows: remove this change from the route"
        )
    if policies.authorization and rewrites(rule):
        yield f"the policies for {service.host} must allow a request before and after this route changes it; Istio checks only before"
    needs_receiver = policies.tokens or any(each.resource.action is Action.CUSTOM for each in policies.authorization)
    if needs_receiver and (responds_or_mirrors(rule) or header_changes(rule)):
        yield f"tokens and authorizers for {service.host} are checked after this route has responded, mirrored or changed headers; Istio checks before"
    for host in destination_hosts(rule):
        backend = mesh.service(host, rule.namespace)
        if backend is None or backend.host == service.host or backend.external:
            continue
        assert mesh.waypoints is not None
        binding = mesh.waypoints.services.get((backend.host, backend.namespace))
        if (service.host, host) not in recognized:
            yield f"the policies of {host} see the caller of {service.host}; in Istio they see the waypoint"
        elif (
            binding
            and binding.waypoint != policies.binding.waypoint
            and WaypointPolicies.of(mesh, binding).authorization
        ):
            yield f"the policies for the Service {host} also apply to this route; Istio checks only those for {service.host}"


def _waypoint_caller_differences(
    mesh: Mesh, workloads: Iterable[KnownWorkload], *, has_sidecars: bool
) -> Iterator[Difference]:
    """In Istio, the policies of a workload see its waypoint as the caller."""
    domain = mesh.config.trustDomain or "cluster.local"
    gateway_rules = (each for each in mesh.virtual_services if gateways_of(each) != (MESH,))
    published = {host for each in gateway_rules for host in destination_hosts(each)}
    for workload in workloads:
        namespace, labels = workload.namespace, workload.labels
        bound = _bindings(mesh, workload)
        has_gateway = any(each and each.host in published and not one.for_ingress for each, one in bound)
        policies = [
            each for each in mesh.authorization_policies if applies_to(each, namespace, labels, mesh.root_namespace)
        ]
        for waypoint in _waypoints_with_account(binding for _, binding in bound):
            yield from _allow_differences(policies, waypoint, domain, is_bypassed=has_gateway or has_sidecars)
            yield from _deny_differences(policies, waypoint)


def _waypoints_with_account(bindings: Iterable[Binding]) -> Iterable[Waypoint]:
    return dict.fromkeys(each.waypoint for each in bindings if each.waypoint and each.waypoint.account)


def _allow_differences(
    policies: Iterable[NamedResource[AuthorizationPolicy]], waypoint: Waypoint, domain: str, *, is_bypassed: bool
) -> list[Difference]:
    """``is_bypassed``: in Istio, some callers do not pass the waypoint."""
    caller = waypoint_caller(waypoint, domain)
    allowing = tuple(each for each in policies if each.resource.action is Action.ALLOW and each.resource.rules)
    authorization = compile_authorization(allowing, (domain,), tcp=False, tokens=True)
    if not any(map(caller.matches, _allowed_sources(authorization))):
        message = f"Istio refuses all calls through the waypoint {waypoint.name}, because no rule allows {caller.principal}; sidecars allow the listed callers"
    elif is_bypassed:
        message = f"in Istio, gateways and pods with sidecars bypass the waypoint {waypoint.name}, and need a rule of their own; in meshd, the rule for the waypoint allows them"
    else:
        return []
    return [(str(each), message) for each in allowing]


def _allowed_sources(authorization: Authorization | None) -> list[AuthorizationRule]:
    if authorization is None or authorization.allow is None:
        return []
    return [AuthorizationRule(rule.sources) for policy in authorization.allow for rule in policy.rules]


def _deny_differences(policies: Iterable[NamedResource[AuthorizationPolicy]], waypoint: Waypoint) -> list[Difference]:
    message = f"sidecars compare the real caller with these rules; Istio compares the waypoint {waypoint.name}"
    denying = (each for each in policies if each.resource.action is Action.DENY)
    return [(str(each), message) for each in denying if _names_callers(each.resource)]


def _names_callers(policy: AuthorizationPolicy) -> bool:
    sources = (each.source for rule in policy.rules for each in rule.from_ if each.source)
    has_address = any(getattr(source, name) for source in sources for name in field_names(IP_BLOCKS))
    has_address |= any(condition.key == IP_BLOCKS.key for rule in policy.rules for condition in rule.when)
    return has_address or any(named_callers(policy))
