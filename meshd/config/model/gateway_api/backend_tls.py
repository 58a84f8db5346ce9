"""Converts BackendTLSPolicies to DestinationRules that only contain TLS settings. Pure.

If two policies have the same target, the older one counts. The TLS settings of an operator's own DestinationRule have
priority (``config/compiler/tls.py``). A policy whose CA certificates are not available still applies: then no
certificate is accepted, and no requests are sent.

Source: Istio's ``pilot/pkg/config/kube/gateway/backend_policies.go`` (``BackendTLSPolicyCollection``).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

import attrs

from meshd.config.kinds.fields import PortSelector
from meshd.config.kinds.gateway_api.gateway import (
    BackendTLSPolicyValidation,
    LocalPolicyTargetReferenceWithSectionName,
    SubjectAltNameType,
)
from meshd.config.kinds.networking.destination_rule import (
    ClientTLSmode,
    ClientTLSSettings,
    DestinationRule,
    PortTrafficPolicy,
    TrafficPolicy,
)
from meshd.config.kinds.registry import NETWORKING
from meshd.config.model.gateway_api.annotations import CONFIG_MAP
from meshd.config.model.hosts import service_host
from meshd.config.model.resource import NamedResource
from meshd.config.yaml.document import Document

IGNORE_ANNOTATION: Final = "istio.io/ignore-policy-attachment"
"""Annotation of a policy: with ``true``, other controllers handle it."""
SYSTEM_CERTIFICATES: Final = "System"
"""The only supported value of wellKnownCACertificates."""


@attrs.frozen
class ResolvedPolicyTarget:
    """A target of a policy with its result: ``hosts`` and ``port`` (0 for all), or ``fault``.

    ``reason`` is the reason for the fault in the status of the policy.
    """

    policy: Document
    index: int
    hosts: tuple[str, ...] = ()
    port: int = 0
    fault: str = ""
    reason: str = "TargetNotFound"
    is_missing: bool = False
    """Whether the fault is that there is no resource with the name of the target."""


def resolve_policy_targets(
    policies: Iterable[Document], others: Mapping[str, Sequence[Document]]
) -> Iterator[ResolvedPolicyTarget]:
    """All targets of all policies.

    Args:
        policies: BackendTLSPolicies, in any order.
        others: Services and ServiceEntries by kind.
    """
    by_key = {(kind, each.namespace, each.name): each for kind in _KINDS.values() for each in others.get(kind, ())}
    taken: dict[tuple[str, LocalPolicyTargetReferenceWithSectionName], Document] = {}
    for document in sorted(policies, key=lambda each: (each.age_key[0], each.name, each.namespace)):
        if document.annotations.get(IGNORE_ANNOTATION, "").lower() == "true":
            continue
        for index, target in enumerate(document.resource.targetRefs):
            oldest = taken.setdefault((document.namespace, target), document)
            if oldest is document:
                yield _resolve_target(document, index, target, by_key)
            else:
                fault = f"the older {oldest.kind} {oldest.namespace}/{oldest.name} has the same target"
                yield ResolvedPolicyTarget(document, index, fault=fault, reason="Conflicted")


_KINDS: Final = {
    ("", "Service"): "Service",
    ("core", "Service"): "Service",
    (NETWORKING, "ServiceEntry"): "ServiceEntry",
}


def _resolve_target(
    policy: Document,
    index: int,
    target: LocalPolicyTargetReferenceWithSectionName,
    by_key: Mapping[tuple[str, str, str], Document],
) -> ResolvedPolicyTarget:
    kind = _KINDS.get((target.group, target.kind))
    if kind is None:
        fault = (
            f"a policy cannot be attached to a {target.kind} of {target.group or 'v1'}: use a Service or a ServiceEntry"
        )
        return ResolvedPolicyTarget(policy, index, fault=fault, reason="Invalid")
    document = by_key.get((kind, policy.namespace, target.name))
    if document is None:
        fault = f"there is no {kind} {policy.namespace}/{target.name}"
        return ResolvedPolicyTarget(policy, index, fault=fault, is_missing=True)
    hosts = document.resource.hosts if kind == "ServiceEntry" else (service_host(document.name, document.namespace),)
    if not target.sectionName:
        return ResolvedPolicyTarget(policy, index, hosts)
    ports: Any = document.resource.ports
    numbers = [
        getattr(each, "number", 0) or getattr(each, "port", 0) for each in ports if each.name == target.sectionName
    ]
    if not numbers:
        return ResolvedPolicyTarget(
            policy, index, fault=f'{kind} {document.namespace}/{document.name} has no port "{target.sectionName}"'
        )
    return ResolvedPolicyTarget(policy, index, hosts, numbers[0])


def backend_rules(
    policies: Sequence[Document], others: Mapping[str, Sequence[Document]]
) -> tuple[NamedResource[DestinationRule], ...]:
    """A rule for each host of each target, in the namespace of the service."""
    return tuple(
        NamedResource.of(target.policy, _rule(host, target), gateway_api=True)
        for target in (resolve_policy_targets(policies, others) if policies else ())
        for host in target.hosts
    )


def _rule(host: str, target: ResolvedPolicyTarget) -> DestinationRule:
    tls = _settings(target.policy.resource.validation, target.policy.namespace)
    if not target.port:
        return DestinationRule(host, TrafficPolicy(tls=tls))
    port = PortTrafficPolicy(PortSelector(target.port), tls=tls)
    return DestinationRule(host, TrafficPolicy(portLevelSettings=(port,)))


def _settings(validation: BackendTLSPolicyValidation, namespace: str) -> ClientTLSSettings:
    names = (
        each.hostname if each.type is SubjectAltNameType.HOSTNAME else each.uri for each in validation.subjectAltNames
    )
    return ClientTLSSettings(
        mode=ClientTLSmode.SIMPLE,
        sni=validation.hostname,
        subjectAltNames=tuple(name for name in names if name),
        credentialName=ca_reference(validation, namespace),
    )


def ca_reference(validation: BackendTLSPolicyValidation, namespace: str) -> str:
    """The reference to the CA certificates for a backend; "" for those of the system.

    An invalid reference leads to a name that does not exist.
    """
    if validation.wellKnownCACertificates == SYSTEM_CERTIFICATES and not validation.caCertificateRefs:
        return ""
    usable = [each for each in validation.caCertificateRefs if each.group in {"", "core"} and each.kind == "ConfigMap"]
    if usable:
        return ",".join(f"{CONFIG_MAP}{namespace}/{each.name}" for each in usable)
    references = [f"{each.kind}/{each.name}" for each in validation.caCertificateRefs]
    return f"{CONFIG_MAP}{namespace}/{next(iter(references), f'{validation.wellKnownCACertificates}/none')}"
