"""The status of BackendTLSPolicies: whether gateways apply them to a Service, and the reason. Pure.

A policy has one entry for each Gateway whose routes lead to one of its Services. Source: ``PolicyStatus`` and
``BackendTLSPolicyReason…`` of the Gateway API's ``apis/v1``, and GEP-713 for conflicts.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final

import attrs

from meshd.config.kinds.gateway_api.references import ParentReference
from meshd.config.model.gateway_api.annotations import CONFIG_MAP
from meshd.config.model.gateway_api.conversion import ResolvedPolicyTarget, resolve_policy_targets
from meshd.config.model.gateway_api.status.conditions import OWN_CONTROLLER, Condition, ResourceStatus
from meshd.config.model.gateway_api.tls import BAD_AUTHORITY, Fault, Secrets
from meshd.config.model.secrets import secret_at, value_of
from meshd.config.yaml.document import Document

BAD_KIND: Final = "InvalidKind"
NO_AUTHORITY: Final = "NoValidCACertificate"

Callers = Mapping[tuple[str, str], Collection[tuple[str, str]]]
"""The Gateways whose routes lead to a Service, both by namespace and name."""


@attrs.frozen
class PolicyContext:
    """What the status of a policy depends on: Services and ServiceEntries by kind, CA certificates, and routes."""

    others: Mapping[str, Sequence[Document]]
    secrets: Secrets
    domain: str
    callers: Callers


def backend_policy_statuses(policies: Sequence[Document], context: PolicyContext) -> Iterator[ResourceStatus]:
    """The status of each policy that applies to a Gateway of meshd, or did so before."""
    targets: dict[tuple[str, str], list[ResolvedPolicyTarget]] = {}
    for target in resolve_policy_targets(policies, context.others, context.domain):
        targets.setdefault((target.policy.namespace, target.policy.name), []).append(target)
    for policy in policies:
        own = targets.get((policy.namespace, policy.name), [])
        conditions = tuple(_conditions(policy, own, context.secrets))
        services = (each for each in policy.resource.targetRefs if each.kind == "Service")
        gateways = {gateway for each in services for gateway in context.callers.get((policy.namespace, each.name), ())}
        ancestors = tuple(
            (ParentReference(name, namespace=namespace), conditions) for namespace, name in sorted(gateways)
        )
        had = any(each.get("controllerName") == OWN_CONTROLLER for each in policy.status.get("ancestors") or ())
        if ancestors or had:
            yield ResourceStatus(policy, ancestors=ancestors)


def _conditions(policy: Document, targets: Sequence[ResolvedPolicyTarget], secrets: Secrets) -> Iterator[Condition]:
    references = policy.resource.validation.caCertificateRefs
    faults = [_authority_fault(each.group, each.kind, each.name, policy.namespace, secrets) for each in references]
    fault = next(filter(None, faults), None)
    refused = next((each for each in targets if each.fault), None)
    if refused is not None and all(each.fault for each in targets):
        yield Condition("Accepted", refused.reason, refused.fault, holds=False)
    elif fault is not None and all(faults):
        yield Condition("Accepted", NO_AUTHORITY, fault.message, holds=False)
    else:
        yield Condition("Accepted", "Accepted", "the gateway uses TLS for the Service")
    if fault is None:
        yield Condition("ResolvedRefs", "ResolvedRefs", "all referenced objects exist")
    else:
        yield Condition("ResolvedRefs", fault.reason, fault.message, holds=False)


def _authority_fault(group: str, kind: str, name: str, namespace: str, secrets: Secrets) -> Fault | None:
    """The error in a reference to the CA certificates for a backend."""
    if group not in {"", "core"} or kind != "ConfigMap":
        return Fault(BAD_KIND, f"CA certificates for backends must be in a ConfigMap, not in a {kind}")
    found = secret_at(secrets, f"{CONFIG_MAP}{namespace}/{name}", namespace)
    if found is None or "BEGIN CERTIFICATE" not in value_of(found, "ca.crt", "cacert"):
        return Fault(BAD_AUTHORITY, f"there is no CA certificate in the ConfigMap {namespace}/{name}")
    return None
