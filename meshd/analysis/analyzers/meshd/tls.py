"""TLS settings: DestinationRules that conflict with the server's mode, application TLS on PERMISSIVE ports, and BackendTLSPolicies without effect. Pure.

Source: Istio's ``core/cluster_tls.go`` and ``authn/policy_applier.go``.

For BackendTLSPolicies, this module reports what a controller would later write into their status.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Final

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of, meshd_problem
from meshd.analysis.analyzers.index import destinations
from meshd.analysis.analyzers.meshd.authz import ports_of_policy
from meshd.analysis.analyzers.meshd.certificates import (
    GATEWAY_CERTIFICATE_UNUSABLE,
    fault_of_referenced_authorities,
    knows_kind_in,
)
from meshd.config.kinds.gateway_api.gateway import BackendTLSPolicy
from meshd.config.kinds.networking.destination_rule import (
    ClientTLSmode,
    ClientTLSSettings,
    DestinationRule,
    TrafficPolicy,
)
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.problems import Problem
from meshd.config.kinds.registry import NETWORKING
from meshd.config.kinds.security import AuthorizationPolicy, MutualTLSMode
from meshd.config.model.discovery.services import Port, Service, Source
from meshd.config.model.findings import Finding
from meshd.config.model.gateway_api.conversion import ResolvedPolicyTarget, resolve_policy_targets
from meshd.config.model.hosts import NameIndex, is_wildcard
from meshd.config.model.routing.rules import DestinationRules
from meshd.config.yaml.document import Document, Path

if TYPE_CHECKING:
    from meshd.config.compiler.policies.authn import EffectiveMtlsMode

# Finds DestinationRules whose TLS mode the server does not accept, and application TLS on PERMISSIVE ports.

TLS_CONFLICT: Final = "MD0036"
APPLICATION_TLS: Final = "MD0059"
DOUBLE_TLS: Final = "MD0148"

SOMEWHERE_ELSE: Final = ""
"""A namespace without relation to a rule or a service."""
MESH_TLS: Final = frozenset({ClientTLSmode.ISTIO_MUTUAL})
OWN_TLS: Final = frozenset({ClientTLSmode.SIMPLE, ClientTLSmode.MUTUAL})
NO_IDENTITY: Final = frozenset({ClientTLSmode.DISABLE, ClientTLSmode.SIMPLE})


def tls_conflicts(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds TLS settings for services whose PeerAuthentication requires the opposite."""
    if not facts.mesh.peer_authentications:
        return
    by_name: NameIndex[Service] | None = None
    found = DestinationRules(facts.mesh)
    for document in facts.all(DestinationRule):
        rule: DestinationRule = document.resource
        settings = list(_settings(rule))
        if not settings:
            continue
        host = facts.hosts.resolve(rule.host, document.namespace)
        if is_wildcard(host):
            by_name = by_name or NameIndex((each.host, each) for each in facts.mesh.services)
            services = tuple(by_name.covered(host))
        else:
            services = facts.mesh.by_host.get(host, ())
        own = [
            each
            for each in services
            if each.source is Source.WORKLOADS and not each.external and _holds(found, document, each)
        ]
        problems = [problem for path, tls, port in settings if (problem := _conflict(facts, own, path, tls, port))]
        yield from findings_of(document, problems)


def _holds(found: DestinationRules, document: Document, service: Service) -> bool:
    """Whether any client uses a rule for a service.

    A more specific rule or one of a nearer namespace may have priority.
    """
    rule: DestinationRule = document.resource
    labels = tuple(rule.workloadSelector.matchLabels.items()) if rule.workloadSelector is not None else ()
    viewers = {document.namespace, service.namespace, SOMEWHERE_ELSE}
    return any(each.resource is rule for viewer in viewers for each in found.find(service, viewer, labels))


def _settings(rule: DestinationRule) -> Iterator[tuple[Path, ClientTLSSettings, int]]:
    """Every ``tls`` block with its place and port (0: all others)."""
    policies: list[tuple[Path, TrafficPolicy | None]] = [(("spec", "trafficPolicy"), rule.trafficPolicy)]
    policies += [
        (("spec", "subsets", index, "trafficPolicy"), subset.trafficPolicy) for index, subset in enumerate(rule.subsets)
    ]
    for path, policy in policies:
        if policy is None:
            continue
        if policy.tls is not None:
            yield (*path, "tls"), policy.tls, 0
        for index, settings in enumerate(policy.portLevelSettings):
            if settings.tls is not None and settings.port is not None:
                yield (*path, "portLevelSettings", index, "tls"), settings.tls, settings.port.number


def _conflict(
    facts: AnalyzerContext, services: Iterable[Service], path: Path, tls: ClientTLSSettings, number: int
) -> Problem | None:
    for service in services:
        for port in service.ports:
            if number in {0, port.number}:
                opposed = conflicting_peer_authentication(facts, service, port, tls.mode)
                if opposed is not None:
                    return _problem(service, port, path, tls, opposed)
    return None


def conflicting_peer_authentication(
    facts: AnalyzerContext, service: Service, port: Port, mode: ClientTLSmode
) -> EffectiveMtlsMode | None:
    """The policy that requires the opposite, if it certainly applies to all workloads behind a port."""
    decided = facts.workloads.behind(service, port)
    if mode in NO_IDENTITY and all(each.mode is MutualTLSMode.STRICT for each in decided):
        # A mesh-wide STRICT does not apply to workloads without a sidecar, and such rules exist to call those.
        own = [each for each in decided if each.policy is not None and each.policy.namespace == service.namespace]
        return own[0] if own else (decided[0] if _has_sidecars(facts, service) else None)
    if mode in MESH_TLS and all(each.mode is MutualTLSMode.DISABLE for each in decided):
        return decided[0]
    return None


def _has_sidecars(facts: AnalyzerContext, service: Service) -> bool:
    found = [each for _, row in facts.mesh.backends.get((service.host, service.namespace), ()) for each in row]
    return bool(found) and all(each.mtls for each in found)


def _problem(service: Service, port: Port, path: Path, tls: ClientTLSSettings, opposed: EffectiveMtlsMode) -> Problem:
    policy = f" (PeerAuthentication {opposed.policy.namespace}/{opposed.policy.name})" if opposed.policy else ""
    if opposed.mode is MutualTLSMode.STRICT:
        why = (
            f"port {port.number} of {service.host} accepts only mTLS{policy}, but {tls.mode.value} sends no certificate"
        )
        remedy = "use ISTIO_MUTUAL, or remove tls so that proxies choose the mode automatically"
    else:
        why = f"port {port.number} of {service.host} accepts only plaintext{policy}, but {tls.mode.value} sends mTLS"
        remedy = "use DISABLE, or remove tls so that proxies choose the mode automatically"
    return meshd_problem(TLS_CONFLICT, (*path, "mode"), f"every call is refused: {why}; {remedy}", at_value=True)


def double_tls(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds DestinationRules that encrypt calls to external services which the application has already encrypted."""
    found, routed = DestinationRules(facts.mesh), _routed_ports(facts)
    for document in facts.all(DestinationRule):
        rule: DestinationRule = document.resource
        services = [
            each
            for each in facts.mesh.by_host.get(facts.hosts.resolve(rule.host, document.namespace), ())
            if not each.registry and _holds(found, document, each)
        ]
        for path, tls, number in _settings(rule):
            if tls.mode in OWN_TLS:
                ports = (
                    (service.host, port)
                    for service in services
                    for port in service.ports
                    if port.protocol.tls and number in {0, port.number}
                )
                yield from findings_of(
                    document,
                    (
                        _encrypted_twice(host, port, path, tls)
                        for host, port in ports
                        if routed.isdisjoint(((host, port.number), (host, 0)))
                    ),
                )


def _routed_ports(facts: AnalyzerContext) -> set[tuple[str, int]]:
    """The hosts and ports to which VirtualServices send HTTP requests (port 0: any). These are not encrypted yet."""
    return {
        (facts.hosts.resolve(target.host, document.namespace), target.port.number if target.port is not None else 0)
        for document in facts.all(VirtualService)
        for path, target in destinations(document.resource)
        if path[1] == "http"
    }


def _encrypted_twice(host: str, port: Port, path: Path, tls: ClientTLSSettings) -> Problem:
    return meshd_problem(
        DOUBLE_TLS,
        (*path, "mode"),
        f"calls to port {port.number} of {host} are encrypted twice, and fail: applications encrypt them themselves "
        f"(protocol {port.protocol.upper()}), and {tls.mode.value} encrypts them again; remove tls, or change the "
        "protocol of the port to HTTP if applications call http://",
        at_value=True,
    )


def application_tls(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds ports on which the application uses its own TLS, although policies need the identity of callers."""
    guarded: dict[tuple[str, str], Document] = {}
    for document in facts.all(AuthorizationPolicy):
        reach = ports_of_policy(facts, document)
        for _, served in reach.ports if reach is not None else ():
            guarded.setdefault((served.service.namespace, served.service.name), document)
    for document in facts.kind("Service"):
        policy = guarded.get((document.namespace, document.name))
        if policy is not None:
            yield from findings_of(document, _application_tls(facts, document, policy))


def _application_tls(facts: AnalyzerContext, document: Document, policy: Document) -> Iterator[Problem]:
    host = facts.hosts.resolve(document.name, document.namespace)
    numbers = [port.port for port in document.resource.ports]
    for service in facts.mesh.by_host.get(host, ()):
        for port in service.ports:
            if not service.registry or not port.protocol.tls or port.number not in numbers:
                continue
            decided = facts.workloads.behind(service, port)
            if any(each.mode is MutualTLSMode.PERMISSIVE for each in decided):
                yield meshd_problem(
                    APPLICATION_TLS,
                    ("spec", "ports", numbers.index(port.number)),
                    f"the application uses its own TLS on port {port.number}, and the port is PERMISSIVE: the proxy "
                    "cannot decrypt the TLS of callers without a sidecar, so AuthorizationPolicy "
                    f"{policy.namespace}/{policy.name} sees neither their identity nor their requests; set the port "
                    "to STRICT, or let the proxy handle TLS",
                )


# Finds BackendTLSPolicies without a target, or without usable CA certificates.

WITHOUT_EFFECT: Final = "MD0077"


def policies(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds BackendTLSPolicies whose targets or CA certificates do not exist."""
    documents = facts.all(BackendTLSPolicy)
    if not documents:
        return
    others = {"Service": facts.kind("Service"), "ServiceEntry": facts.kind("ServiceEntry", NETWORKING)}
    rules = DestinationRules(facts.mesh)
    for aim in resolve_policy_targets(documents, others, facts.mesh.domain):
        missing = aim.fault.startswith("there is no ") and not knows_kind_in(facts, "Service", aim.policy.namespace)
        fault = aim.fault or _overruled(facts, rules, aim)
        if fault and not missing:
            problem = meshd_problem(WITHOUT_EFFECT, ("spec", "targetRefs", aim.index), f"this has no effect: {fault}")
            yield from findings_of(aim.policy, (problem,))
        elif facts.mesh.peer_authentications:
            yield from findings_of(aim.policy, _opposed(facts, aim))
    for document in documents:
        for index, each in enumerate(document.resource.validation.caCertificateRefs):
            path: Path = ("spec", "validation", "caCertificateRefs", index)
            because = "CA certificates for backends are read only from ConfigMaps"
            if each.kind == "ConfigMap":
                because = fault_of_referenced_authorities(facts, each.kind, document.namespace, each.name)
            if because:
                yield from findings_of(
                    document,
                    (meshd_problem(GATEWAY_CERTIFICATE_UNUSABLE, path, f"it cannot verify any backend: {because}"),),
                )


def _overruled(facts: AnalyzerContext, rules: DestinationRules, aim: ResolvedPolicyTarget) -> str:
    """The DestinationRule that sets the TLS mode for callers in the target's namespace; "" if there is none."""
    for service in (each for host in aim.hosts for each in facts.mesh.by_host.get(host, ())):
        for rule in rules.find(service, service.namespace, ()):
            policy = rule.resource.trafficPolicy
            if rule.gateway_api or policy is None:
                continue
            ports = (each for each in policy.portLevelSettings if each.port is not None)
            own = next((each for each in ports if each.port is not None and each.port.number == aim.port), None)
            if (policy.tls if own is None else own.tls) is not None:
                return f"{rule} sets the TLS mode there and has priority"
            break
    return ""


def _opposed(facts: AnalyzerContext, aim: ResolvedPolicyTarget) -> Iterator[Problem]:
    """Finds backends whose sidecar accepts only mesh mTLS, which the policy does not use."""
    for service in (each for host in aim.hosts for each in facts.mesh.by_host.get(host, ())):
        if service.source is not Source.WORKLOADS or service.external:
            continue
        for port in service.ports:
            if (
                aim.port in {0, port.number}
                and conflicting_peer_authentication(facts, service, port, ClientTLSmode.SIMPLE) is not None
            ):
                message = (
                    f"every call is refused: port {port.number} of {service.host} accepts only the mesh's mTLS; "
                    "remove the policy, and proxies use mTLS automatically"
                )
                yield meshd_problem(TLS_CONFLICT, ("spec", "targetRefs", aim.index), message)
                return
