"""TLS settings: DestinationRules that conflict with the server's mode, application TLS on PERMISSIVE ports, and BackendTLSPolicies without effect. Pure.

Source: Istio's ``core/cluster_tls.go`` and ``authn/policy_applier.go``.

For BackendTLSPolicies, this module reports what a controller would later write into their status.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator
from typing import TYPE_CHECKING, Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, finding_of, findings_of, for_each
from meshd.analysis.analyzers.groups import one_group
from meshd.analysis.analyzers.index import destinations, tls_blocks
from meshd.analysis.analyzers.meshd.authz import ports_of_policy
from meshd.analysis.analyzers.meshd.certificates import (
    GATEWAY_CERTIFICATE_UNUSABLE,
    ca_reference_fault,
    certificate_problem,
)
from meshd.config.kinds.gateway_api.gateway import BackendTLSPolicy
from meshd.config.kinds.kubernetes import Service as KubernetesService
from meshd.config.kinds.networking.destination_rule import ClientTLSmode, ClientTLSSettings, DestinationRule
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.problems import ANY_RESOURCE, Level, Problem
from meshd.config.kinds.registry import CORE, NETWORKING
from meshd.config.kinds.security import AuthorizationPolicy, MutualTLSMode
from meshd.config.model.codes import Code
from meshd.config.model.discovery.services import Port, Service, Source
from meshd.config.model.findings import Finding
from meshd.config.model.gateway_api.backend_tls import ResolvedPolicyTarget, resolve_policy_targets
from meshd.config.model.hosts import is_wildcard, resolve
from meshd.config.model.routing.rules import DestinationRules
from meshd.config.yaml.document import Document, Key, Path
from meshd.grouping import first_positions

if TYPE_CHECKING:
    from meshd.config.compiler.policies.authn import EffectiveMtlsMode

TLS_CONFLICT: Final = Code(
    "MD0036",
    "TlsModesConflict",
    Level.WARNING,
    "A DestinationRule sets a TLS mode that the service's PeerAuthentication does not accept. Every call is refused.",
    "Remove tls from the DestinationRule. Proxies then choose mTLS automatically for each workload.",
)
APPLICATION_TLS: Final = Code(
    "MD0059",
    "ApplicationTlsOnPermissivePort",
    Level.INFO,
    "An application uses its own TLS on a port that also accepts callers without mTLS. Policies cannot see the "
    "identity or the requests of these callers.",
    "Set the port to STRICT, or let the proxy handle TLS.",
)
WITHOUT_EFFECT: Final = Code(
    "MD0077",
    "BackendTLSPolicyWithoutEffect",
    Level.WARNING,
    "A BackendTLSPolicy has no effect: its target does not exist, or an older policy or a DestinationRule takes "
    "precedence.",
    "Correct the target's name or sectionName, or remove one of the two.",
)
DOUBLE_TLS: Final = Code(
    "MD0148",
    "EncryptedTwice",
    Level.WARNING,
    "A DestinationRule encrypts the calls to a port with the protocol HTTPS or TLS. Applications encrypt these calls "
    "themselves, so the server gets TLS inside TLS, and the calls fail or hang.",
    "If applications call `https://`, remove tls from the rule. If they call `http://`, change the protocol of the "
    "port to HTTP, and set targetPort: 443 in the ServiceEntry.",
)


UNRELATED_NAMESPACE: Final = ""
"""A namespace without relation to a rule or a service."""
MESH_TLS_MODES: Final = frozenset({ClientTLSmode.ISTIO_MUTUAL})
CUSTOM_TLS_MODES: Final = frozenset({ClientTLSmode.SIMPLE, ClientTLSmode.MUTUAL})
MODES_WITHOUT_IDENTITY: Final = frozenset({ClientTLSmode.DISABLE, ClientTLSmode.SIMPLE})


@analyzer("meshd.TlsConflicts", "client and server of a call use the same TLS mode", TLS_CONFLICT)
@for_each(DestinationRule)
def tls_conflicts(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds TLS settings for services whose PeerAuthentication requires the opposite."""
    rule: DestinationRule = document.resource
    settings = [(path, tls, port) for path, tls, port in tls_blocks(rule) if port is not None]
    if not settings or not context.mesh.peer_authentications:
        return
    host = resolve(rule.host, document.namespace)
    services = context.hosts.covered(host) if is_wildcard(host) else context.mesh.by_host.get(host, ())
    mesh_services = [
        each
        for each in services
        if each.source is Source.WORKLOADS and not each.external and _rule_applies(context, document, each)
    ]
    yield from filter(None, (_find_conflict(context, mesh_services, path, tls, port) for path, tls, port in settings))


def _rule_applies(context: AnalyzerContext, document: Document, service: Service) -> bool:
    """Whether any client uses a rule for a service.

    A more specific rule or one of a nearer namespace may have priority.
    """
    rule: DestinationRule = document.resource
    labels = tuple(rule.workloadSelector.matchLabels.items()) if rule.workloadSelector is not None else ()
    viewers = {document.namespace, service.namespace, UNRELATED_NAMESPACE}
    return any(each.resource is rule for viewer in viewers for each in context.hosts.rules_for(service, viewer, labels))


def _find_conflict(
    context: AnalyzerContext, services: Iterable[Service], path: Path, tls: ClientTLSSettings, number: int
) -> Problem | None:
    for service in services:
        for port in service.ports:
            if number in {0, port.number}:
                conflicting = conflicting_peer_authentication(context, service, port, tls.mode)
                if conflicting is not None:
                    return _conflict_problem(service, port, path, tls, conflicting)
    return None


def conflicting_peer_authentication(
    context: AnalyzerContext, service: Service, port: Port, mode: ClientTLSmode
) -> EffectiveMtlsMode | None:
    """The policy that requires the opposite, if it certainly applies to all workloads behind a port."""
    modes = context.workloads.service_modes(service, port)
    if mode in MODES_WITHOUT_IDENTITY and all(each.mode is MutualTLSMode.STRICT for each in modes):
        # A mesh-wide STRICT does not apply to workloads without a sidecar, and such rules exist to call those.
        in_namespace = [
            each for each in modes if each.policy is not None and each.policy.namespace == service.namespace
        ]
        return in_namespace[0] if in_namespace else (modes[0] if _has_sidecars(context, service) else None)
    if mode in MESH_TLS_MODES and all(each.mode is MutualTLSMode.DISABLE for each in modes):
        return modes[0]
    return None


def _has_sidecars(context: AnalyzerContext, service: Service) -> bool:
    backends = context.mesh.backends_at(service)
    return bool(backends) and all(each.mtls for each in backends)


def _conflict_problem(
    service: Service, port: Port, path: Path, tls: ClientTLSSettings, conflicting: EffectiveMtlsMode
) -> Problem:
    policy = (
        f" (PeerAuthentication {conflicting.policy.namespace}/{conflicting.policy.name})" if conflicting.policy else ""
    )
    if conflicting.mode is MutualTLSMode.STRICT:
        reason = (
            f"port {port.number} of {service.host} accepts only mTLS{policy}, but {tls.mode.value} sends no certificate"
        )
        hint = "use ISTIO_MUTUAL, or remove tls so that proxies choose the mode automatically"
    else:
        reason = f"port {port.number} of {service.host} accepts only plaintext{policy}, but {tls.mode.value} sends mTLS"
        hint = "use DISABLE, or remove tls so that proxies choose the mode automatically"
    return TLS_CONFLICT.problem((*path, "mode"), f"every call is refused: {reason}; {hint}", at_value=True)


@analyzer("meshd.DoubleTls", "DestinationRules do not encrypt calls that applications encrypt themselves", DOUBLE_TLS)
@for_each(DestinationRule)
def check_double_tls(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds DestinationRules that encrypt calls to external services which the application has already encrypted."""
    rule: DestinationRule = document.resource
    settings = [(path, tls, number) for path, tls, number in tls_blocks(rule) if tls.mode in CUSTOM_TLS_MODES]
    if not settings:
        return
    routed, host = context.by(_routed_ports, VirtualService), resolve(rule.host, document.namespace)
    services = (each for each in context.mesh.by_host.get(host, ()) if not each.registry)
    ports = [port for each in services if _rule_applies(context, document, each) for port in each.ports]
    for path, tls, number in settings:
        for port in (each for each in ports if each.protocol.tls and number in {0, each.number}):
            if not (routed.has((host, port.number)) or routed.has((host, 0))):
                yield DOUBLE_TLS.problem(
                    (*path, "mode"),
                    f"calls to port {port.number} of {host} are encrypted twice, and fail: applications encrypt them themselves "
                    f"(protocol {port.protocol.upper()}), and {tls.mode.value} encrypts them again; remove tls, or change the "
                    "protocol of the port to HTTP if applications call http://",
                    at_value=True,
                )


def _routed_ports(document: Document) -> Iterable[Hashable]:
    """The hosts and ports to which a VirtualService sends HTTP requests (port 0: any). These are not encrypted yet."""
    return (
        (resolve(target.host, document.namespace), target.port.number if target.port is not None else 0)
        for path, target in destinations(document.resource)
        if path[1] == "http"
    )


@analyzer("meshd.ApplicationTls", "the proxy can decrypt the traffic that policies control", APPLICATION_TLS)
@for_each(KubernetesService)
def check_application_tls(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds ports on which the application uses its own TLS, although policies need the identity of callers."""
    if not context.by(one_group, AuthorizationPolicy).has():
        return
    host = resolve(document.name, document.namespace)
    positions = first_positions(port.port for port in document.resource.ports)
    for service in context.mesh.by_host.get(host, ()):
        for port in service.ports:
            if not service.registry or not port.protocol.tls or port.number not in positions:
                continue
            modes = context.workloads.service_modes(service, port)
            if any(each.mode is MutualTLSMode.PERMISSIVE for each in modes) and (
                policy := context.derived(_policy_by_service).get((document.namespace, document.name))
            ):
                yield APPLICATION_TLS.problem(
                    ("spec", "ports", positions[port.number]),
                    f"the application uses its own TLS on port {port.number}, and the port is PERMISSIVE: the proxy "
                    "cannot decrypt the TLS of callers without a sidecar, so AuthorizationPolicy "
                    f"{policy} sees neither their identity nor their requests; set the port "
                    "to STRICT, or let the proxy handle TLS",
                )


def _policy_by_service(context: AnalyzerContext) -> dict[tuple[str, str], str]:
    """The name of the first AuthorizationPolicy for each service with TLS, by the namespace and name of the service."""
    policies: dict[tuple[str, str], str] = {}
    for document in context.all(AuthorizationPolicy):
        scope = ports_of_policy(context, document)
        for _, served in scope.ports if scope is not None else ():
            if served.port.protocol.tls:
                policies.setdefault((served.service.namespace, served.service.name), document.qualified_name)
    return policies


@analyzer(
    "meshd.BackendTLSPolicies",
    "BackendTLSPolicies have a target and CA certificates",
    TLS_CONFLICT,
    GATEWAY_CERTIFICATE_UNUSABLE,
    WITHOUT_EFFECT,
)
def check_backend_tls_policies(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds BackendTLSPolicies whose targets or CA certificates do not exist."""
    documents = context.all(BackendTLSPolicy)
    if not documents:
        return
    others = {"Service": context.kind("Service"), "ServiceEntry": context.kind("ServiceEntry", NETWORKING)}
    rules = DestinationRules(context.mesh)
    for target in resolve_policy_targets(documents, others):
        fault = target.fault or _overriding_rule(context, rules, target)
        if fault:
            problem = WITHOUT_EFFECT.problem(
                ("spec", "targetRefs", target.index),
                f"this has no effect: {fault}",
                missing=ANY_RESOURCE if target.is_missing else None,
            )
            yield finding_of(target.policy, problem)
        elif context.mesh.peer_authentications:
            yield from findings_of(target.policy, _strict_backends(context, target))
    for document in documents:
        for index, each in enumerate(document.resource.validation.caCertificateRefs):
            path: Path = ("spec", "validation", "caCertificateRefs", index)
            reason = "CA certificates for backends are read only from ConfigMaps"
            if each.kind == "ConfigMap":
                reason = ca_reference_fault(context, each.kind, document.namespace, each.name)
            if reason:
                message = f"it cannot verify any backend: {reason}"
                problem = GATEWAY_CERTIFICATE_UNUSABLE.problem(path, message)
                if each.kind == "ConfigMap":
                    problem = certificate_problem(
                        context, path, message, Key(CORE, each.kind, document.namespace, each.name)
                    )
                yield finding_of(document, problem)


def _overriding_rule(context: AnalyzerContext, rules: DestinationRules, target: ResolvedPolicyTarget) -> str:
    """The DestinationRule that sets the TLS mode for callers in the target's namespace; "" if there is none."""
    for service in (each for host in target.hosts for each in context.mesh.by_host.get(host, ())):
        for rule in rules.find(service, service.namespace, ()):
            policy = rule.resource.trafficPolicy
            if rule.gateway_api or policy is None:
                continue
            ports = (each for each in policy.portLevelSettings if each.port is not None)
            port_settings = next(
                (each for each in ports if each.port is not None and each.port.number == target.port), None
            )
            if (policy.tls if port_settings is None else port_settings.tls) is not None:
                return f"{rule} sets the TLS mode there and has priority"
            break
    return ""


def _strict_backends(context: AnalyzerContext, target: ResolvedPolicyTarget) -> Iterator[Problem]:
    """Finds backends whose sidecar accepts only mesh mTLS, which the policy does not use."""
    for service in (each for host in target.hosts for each in context.mesh.by_host.get(host, ())):
        if service.source is not Source.WORKLOADS or service.external:
            continue
        for port in service.ports:
            if (
                target.port in {0, port.number}
                and conflicting_peer_authentication(context, service, port, ClientTLSmode.SIMPLE) is not None
            ):
                message = (
                    f"every call is refused: port {port.number} of {service.host} accepts only the mesh's mTLS; "
                    "remove the policy, and proxies use mTLS automatically"
                )
                yield TLS_CONFLICT.problem(("spec", "targetRefs", target.index), message)
                return
