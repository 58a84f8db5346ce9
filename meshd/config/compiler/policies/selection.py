"""Selects the policies and Telemetry resources that apply to a workload. Pure.

Source for policies: Istio's ``pilot/pkg/model/policyattachment.go``.

Telemetry resources have three levels, and a later one has priority: the Telemetry of the root namespace, that of the
workload's namespace, and those that select the workload. If a namespace has several documents for all workloads, the
oldest counts. Metrics, access logs and traces have different rules for merging the levels. Source: Istio's
``pilot/pkg/model/telemetry.go`` (``applicableTelemetries``).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, TypeVar

from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.mesh.providers import ExtensionProvider, all_providers
from meshd.config.kinds.registry import GATEWAY_API
from meshd.config.kinds.telemetry import Telemetry
from meshd.config.model.gateway_api.annotations import GATEWAY_NAME
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.replacement import (
    replaced_namespace,
    selects_labels,
)
from meshd.config.model.resource import NamedResource, selector_labels, target_refs
from meshd.config.validation.selectors import WorkloadPolicy

Policy = TypeVar("Policy", bound=WorkloadPolicy)


def applies_to(policy: NamedResource[Policy], namespace: str, labels: Mapping[str, str], root_namespace: str) -> bool:
    """Whether a policy applies to a workload.

    A selector selects workloads of the policy's namespace, or of all namespaces in the root namespace. ``targetRefs``
    select the proxies of a Gateway (Gateway API) in the same namespace, which have the Gateway's name as a label.
    Other targets are for waypoints (``waypoints.py``).
    """
    targets = target_refs(policy.resource)
    if not targets:
        namespaces = _policy_namespaces(namespace, labels, root_namespace)
        return policy.namespace in namespaces and selects_labels(selector_labels(policy.resource).items(), labels)
    name = labels.get(GATEWAY_NAME, "")
    return policy.namespace == namespace and any(
        (target.group, target.kind, target.name) == (GATEWAY_API, "Gateway", name)
        and target.namespace in {"", namespace}
        for target in targets
    )


def policies_for_workload(
    policies: Iterable[NamedResource[Policy]], namespace: str, labels: tuple[tuple[str, str], ...], root_namespace: str
) -> Iterator[NamedResource[Policy]]:
    """The policies for a workload, those of the root namespace first, then by name."""
    workload_labels = dict(labels)
    namespaces = _policy_namespaces(namespace, workload_labels, root_namespace)
    nearby = [policy for policy in policies if policy.namespace in namespaces]
    for policy in sorted(nearby, key=lambda each: (each.namespace != root_namespace, each.namespace, each.name)):
        if applies_to(policy, namespace, workload_labels, root_namespace):
            yield policy


def _policy_namespaces(namespace: str, labels: Mapping[str, str], root_namespace: str) -> tuple[str, ...]:
    """The namespaces whose policies can apply to a workload."""
    return namespace, root_namespace, replaced_namespace(namespace, labels)


def protections_of(mesh: Mesh) -> tuple[NamedResource[Any], ...]:
    """All resources that become checks of the proxies that they select."""
    return (*mesh.peer_authentications, *mesh.request_authentications, *mesh.authorization_policies, *mesh.extensions)


def policies_in_other_namespaces(mesh: Mesh, scope: ProxyAttributes) -> tuple[str, ...]:
    """The policies that would apply to a proxy if it were in their namespace, by name."""
    labels = dict(scope.labels)
    policies: Iterable[NamedResource[Any]] = (
        *mesh.authorization_policies,
        *mesh.request_authentications,
        *mesh.extensions,
    )
    return tuple(
        str(policy)
        for policy in policies
        if not applies_to(policy, scope.namespace, labels, mesh.root_namespace)
        and applies_to(policy, policy.namespace, labels, mesh.root_namespace)
    )


def telemetries_for(
    telemetries: Iterable[NamedResource[Telemetry]], namespace: str, labels: Mapping[str, str], root_namespace: str
) -> tuple[NamedResource[Telemetry], ...]:
    """The Telemetries for a workload, the most general first.

    Args:
        telemetries: All Telemetries of the mesh, the oldest first.
        namespace: The namespace of the workload.
        labels: The labels of the workload.
        root_namespace: The namespace whose documents without a selector apply to all namespaces.
    """
    own = (replaced_namespace(namespace, labels), namespace)
    namespaces = dict.fromkeys((root_namespace, *own))
    listed = [each for each in telemetries if each.namespace in namespaces]
    defaults: dict[str, NamedResource[Telemetry]] = {}
    for each in listed:
        if _has_no_selector(each.resource):
            defaults.setdefault(each.namespace, each)
    levels = [defaults[name] for name in namespaces if name in defaults]
    # Unlike policies, Telemetries of the root namespace with a selector only apply to workloads of the root namespace.
    with_selector = [each for each in listed if each.namespace in own and not _has_no_selector(each.resource)]
    return (*levels, *(each for each in with_selector if applies_to(each, namespace, labels, root_namespace)))


def _has_no_selector(telemetry: Telemetry) -> bool:
    return not selector_labels(telemetry) and not target_refs(telemetry)


def provider_named(name: str, config: MeshConfig) -> ExtensionProvider | None:
    """The provider that a Telemetry or ``defaultProviders`` names.

    Case does not matter; built-in providers are included.
    """
    wanted = name.casefold()
    return next((each for each in all_providers(config.extensionProviders) if each.name.casefold() == wanted), None)


def mention_labels(telemetries: Iterable[NamedResource[Telemetry]]) -> bool:
    """Whether an expression may use labels of workloads. Proxies exchange labels only in this case."""
    resources = [each.resource for each in telemetries]
    overrides = (one for each in resources for entry in each.metrics for one in entry.overrides)
    texts = [tag.value for one in overrides for tag in one.tagOverrides.values()]
    texts += (entry.filter.expression for each in resources for entry in each.accessLogging if entry.filter is not None)
    return any("labels" in text.lower() for text in texts)
