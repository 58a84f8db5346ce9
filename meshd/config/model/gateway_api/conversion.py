"""Converts all resources of the Gateway API to Istio's Gateways, VirtualServices and DestinationRules. Pure.

Source: Istio's ``pilot/pkg/config/kube/gateway/backend_policies.go`` (``BackendTLSPolicyCollection``). If two
policies have the same target, the older one counts. The TLS settings of an operator's own DestinationRule have
priority (``config/compiler/tls.py``). A policy whose CA certificates are not available still applies:
then no certificate is accepted, and no requests are sent.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

import attrs

from meshd.config.kinds.fields import Labels, Map, PortSelector
from meshd.config.kinds.gateway_api.gateway import (
    BackendTLSPolicyValidation,
    LocalPolicyTargetReferenceWithSectionName,
    SubjectAltNameType,
)
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.networking.destination_rule import (
    ClientTLSmode,
    ClientTLSSettings,
    DestinationRule,
    PortTrafficPolicy,
    TrafficPolicy,
)
from meshd.config.kinds.networking.proxies import Gateway
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.registry import NETWORKING
from meshd.config.model.gateway_api.annotations import CONFIG_MAP, CREDENTIAL
from meshd.config.model.gateway_api.backends import Backends, Grants
from meshd.config.model.gateway_api.listeners import Place, attachable_listeners
from meshd.config.model.gateway_api.routes import (
    gateway_http_virtual_services,
    gateway_tcp_virtual_services,
    sidecar_http_virtual_services,
    sidecar_tcp_virtual_services,
)
from meshd.config.model.hosts import service_host
from meshd.config.model.resource import NamedResource
from meshd.config.yaml.document import Document
from meshd.protocol.snapshot.matches import single_secrets

# Conversion of BackendTLSPolicies to DestinationRules that only contain TLS settings.

IGNORED: Final = "istio.io/ignore-policy-attachment"
"""Annotation of a policy: with ``true``, other controllers handle it."""
SYSTEM: Final = "System"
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


def resolve_policy_targets(
    policies: Iterable[Document], others: Mapping[str, Sequence[Document]], domain: str
) -> Iterator[ResolvedPolicyTarget]:
    """All targets of all policies.

    Args:
        policies: BackendTLSPolicies, in any order.
        others: Services and ServiceEntries by kind.
        domain: The DNS domain of the mesh's services.
    """
    known = {(kind, each.namespace, each.name): each for kind in _KINDS.values() for each in others.get(kind, ())}
    taken: dict[tuple[str, LocalPolicyTargetReferenceWithSectionName], Document] = {}
    for document in sorted(policies, key=lambda each: (each.seniority[0], each.name, each.namespace)):
        if document.annotations.get(IGNORED, "").lower() == "true":
            continue
        for index, target in enumerate(document.resource.targetRefs):
            before = taken.setdefault((document.namespace, target), document)
            if before is document:
                yield _aim(document, index, target, known, domain)
            else:
                fault = f"the older {before.kind} {before.namespace}/{before.name} has the same target"
                yield ResolvedPolicyTarget(document, index, fault=fault, reason="Conflicted")


_KINDS: Final = {
    ("", "Service"): "Service",
    ("core", "Service"): "Service",
    (NETWORKING, "ServiceEntry"): "ServiceEntry",
}


def _aim(
    policy: Document,
    index: int,
    target: LocalPolicyTargetReferenceWithSectionName,
    known: Mapping[tuple[str, str, str], Document],
    domain: str,
) -> ResolvedPolicyTarget:
    kind = _KINDS.get((target.group, target.kind))
    if kind is None:
        fault = (
            f"a policy cannot be attached to a {target.kind} of {target.group or 'v1'}: use a Service or a ServiceEntry"
        )
        return ResolvedPolicyTarget(policy, index, fault=fault, reason="Invalid")
    found = known.get((kind, policy.namespace, target.name))
    if found is None:
        return ResolvedPolicyTarget(policy, index, fault=f"there is no {kind} {policy.namespace}/{target.name}")
    hosts = found.resource.hosts if kind == "ServiceEntry" else (service_host(found.name, found.namespace, domain),)
    if not target.sectionName:
        return ResolvedPolicyTarget(policy, index, hosts)
    ports: Any = found.resource.ports
    named = [
        getattr(each, "number", 0) or getattr(each, "port", 0) for each in ports if each.name == target.sectionName
    ]
    if not named:
        return ResolvedPolicyTarget(
            policy, index, fault=f'{kind} {found.namespace}/{found.name} has no port "{target.sectionName}"'
        )
    return ResolvedPolicyTarget(policy, index, hosts, named[0])


def backend_rules(
    policies: Sequence[Document], others: Mapping[str, Sequence[Document]], domain: str
) -> tuple[NamedResource[DestinationRule], ...]:
    """A rule for each host of each target, in the namespace of the service."""
    return tuple(
        NamedResource(
            aim.policy.kind,
            aim.policy.namespace,
            aim.policy.name,
            _rule(host, aim),
            aim.policy.seniority,
            gateway_api=True,
        )
        for aim in (resolve_policy_targets(policies, others, domain) if policies else ())
        for host in aim.hosts
    )


def _rule(host: str, aim: ResolvedPolicyTarget) -> DestinationRule:
    tls = _settings(aim.policy.resource.validation, aim.policy.namespace)
    if not aim.port:
        return DestinationRule(host, TrafficPolicy(tls=tls))
    port = PortTrafficPolicy(PortSelector(aim.port), tls=tls)
    return DestinationRule(host, TrafficPolicy(portLevelSettings=(port,)))


def _settings(validation: BackendTLSPolicyValidation, namespace: str) -> ClientTLSSettings:
    names = (
        each.hostname if each.type is SubjectAltNameType.HOSTNAME else each.uri for each in validation.subjectAltNames
    )
    return ClientTLSSettings(
        mode=ClientTLSmode.SIMPLE,
        sni=validation.hostname,
        subjectAltNames=tuple(name for name in names if name),
        credentialName=authorities(validation, namespace),
    )


def authorities(validation: BackendTLSPolicyValidation, namespace: str) -> str:
    """The reference to the CA certificates for a backend; "" for those of the system.

    An invalid reference leads to a name that does not exist.
    """
    if validation.wellKnownCACertificates == SYSTEM and not validation.caCertificateRefs:
        return ""
    usable = [each for each in validation.caCertificateRefs if each.group in {"", "core"} and each.kind == "ConfigMap"]
    if usable:
        return ",".join(f"{CONFIG_MAP}{namespace}/{each.name}" for each in usable)
    asked = [f"{each.kind}/{each.name}" for each in validation.caCertificateRefs]
    return f"{CONFIG_MAP}{namespace}/{next(iter(asked), f'{validation.wellKnownCACertificates}/none')}"


# Conversion of all objects of the Gateway API to VirtualServices and Gateways.


@attrs.frozen
class Translated:
    """The result of the conversion."""

    virtual_services: tuple[NamedResource[VirtualService], ...] = ()
    gateways: tuple[NamedResource[Gateway], ...] = ()
    backend_tls: tuple[NamedResource[DestinationRule], ...] = ()
    secrets: frozenset[tuple[str, str]] = frozenset()
    """The namespaces of proxies, each with the name of a certificate that they may use."""


def translate(
    kinds: Mapping[str, Sequence[Document]], others: Mapping[str, Sequence[Document]], config: MeshConfig, domain: str
) -> Translated:
    """All rules from the objects of the Gateway API.

    Args:
        kinds: Documents of the Gateway API by kind, the oldest first.
        others: Documents of other groups by kind: Services and ServiceEntries, which routes
            and policies can be attached to, and Namespaces, whose labels listeners use.
        config: The mesh's settings.
        domain: The DNS domain of the mesh's services.
    """
    if not kinds:
        return Translated()
    grants = Grants(kinds.get("ReferenceGrant", ()))
    requests, streams = _together(kinds, "HTTPRoute", "GRPCRoute"), _together(kinds, "TLSRoute", "TCPRoute")
    entries = {(each.namespace, each.name): each.resource.hosts for each in others.get("ServiceEntry", ())}
    exported = config.defaultVirtualServiceExportTo
    inside, outside = Backends(grants, domain, enforced=False), Backends(grants, domain, enforced=True)
    at = listeners_of(kinds, others.get("Namespace", ()))
    return Translated(
        (
            *sidecar_http_virtual_services(requests, entries, inside, exported),
            *sidecar_tcp_virtual_services(streams, entries, inside, exported),
            *gateway_http_virtual_services(requests, at, outside),
            *gateway_tcp_virtual_services(streams, at, outside),
        ),
        tuple(place.made() for place in at),
        backend_rules(kinds.get("BackendTLSPolicy", ()), others, domain),
        _secrets(at, config.rootNamespace),
    )


def listeners_of(kinds: Mapping[str, Sequence[Document]], namespaces: Sequence[Document]) -> tuple[Place, ...]:
    """The listeners that are served; the arguments are those of ``parents_of``."""
    return tuple(place for place in parents_of(kinds, namespaces) if place.usable)


def parents_of(kinds: Mapping[str, Sequence[Document]], namespaces: Sequence[Document]) -> tuple[Place, ...]:
    """The listeners to which routes are attached.

    Args:
        kinds: Documents of the Gateway API by kind, the oldest first.
        namespaces: The Namespaces.
    """
    grants = Grants(kinds.get("ReferenceGrant", ()))
    used = (document for documents in kinds.values() for document in documents)
    return attachable_listeners(
        kinds.get("Gateway", ()),
        kinds.get("ListenerSet", ()),
        kinds.get("GatewayClass", ()),
        _namespaces(used, namespaces),
        grants,
    )


def _together(kinds: Mapping[str, Sequence[Document]], *names: str) -> tuple[Document, ...]:
    """Documents of several kinds, the oldest first, then by namespace and name (Gateway API)."""
    found = (document for name in names for document in kinds.get(name, ()))
    return tuple(sorted(found, key=lambda each: (each.seniority[0], each.namespace, each.name)))


def _namespaces(used: Iterable[Document], declared: Iterable[Document]) -> dict[str, Labels]:
    """The labels of namespaces by name; a namespace without a document only has the label with its name."""
    return {**{each.namespace: Map() for each in used}, **{each.name: each.labels for each in declared}}


def _secrets(listeners: Iterable[Place], root: str) -> frozenset[tuple[str, str]]:
    """The Secrets that proxies of each namespace may use.

    These are the Secrets of the Gateway's own namespace and of the root namespace.
    """
    found: set[tuple[str, str]] = set()
    for place in listeners:
        names = [place.certificate]
        if place.tls is not None:
            names += [place.tls.credentialName, *place.tls.credentialNames]
            names += single_secrets(place.tls.caCertCredentialName)
        for namespace in (place.gateway.namespace, root):
            found.update((namespace, name) for name in names if name.startswith(CREDENTIAL))
    return frozenset(found)
