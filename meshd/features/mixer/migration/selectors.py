"""The workloads to which an old policy applies, as today's selectors. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

import attrs

from meshd.config.model.discovery.kubernetes import KnownWorkload, service_account_of
from meshd.config.model.discovery.services import Protocol, Service
from meshd.features.mixer.migration.expressions import Comparison, Condition
from meshd.features.mixer.migration.results import NotConvertible

ACCOUNT: Final = "source.account"
"""A caller as ``namespace/name``. Mixer has no such attribute; it replaces conditions on labels."""
GATEWAY: Final = ("istio", "ingressgateway")
"""The label of Istio's ingress gateway."""


@attrs.frozen
class SelectedWorkloads:
    """Workloads of a namespace with these labels. The root namespace means all namespaces."""

    namespace: str
    labels: tuple[tuple[str, str], ...] = ()
    reason: str = ""
    """The assumption with which it was found."""

    def policy(self, api_version: str, kind: str, name: str, spec: Mapping[str, Any]) -> dict[str, Any]:
        """A resource for these workloads."""
        selector = {"selector": {"matchLabels": dict(self.labels)}} if self.labels else {}
        metadata = {"name": name, "namespace": self.namespace}
        return {"apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": {**selector, **spec}}


@attrs.frozen
class MeshWorkloads:
    """The known data of the policy's mesh."""

    services: tuple[Service, ...] = ()
    pods: tuple[KnownWorkload, ...] = ()
    root_namespace: str = "istio-system"

    def of_service(self, name: str, namespace: str) -> SelectedWorkloads:
        """The workloads of a service."""
        for service in self.services:
            if (service.name, service.namespace) == (name, namespace) and service.selector:
                return SelectedWorkloads(namespace, service.selector)
        return SelectedWorkloads(
            namespace,
            (("app", name),),
            f"the result assumes that the workloads of service {namespace}/{name} have the label app={name}: "
            "also pass the Service to use its selector",
        )

    def workload_port(self, name: str, namespace: str, number: int) -> int:
        """The workload port of a service's port; the same number if it is unknown."""
        for service in self.services:
            port = service.port(number) if (service.name, service.namespace) == (name, namespace) else None
            if port is not None and isinstance(port.target, int):
                return port.target
        return number

    def opaque_ports(self, selection: SelectedWorkloads) -> tuple[int, ...] | None:
        """Ports of these workloads without HTTP; None if no service of them is known."""
        wanted = set(selection.labels)
        everywhere = selection.namespace == self.root_namespace
        services = [
            service
            for service in self.services
            if (everywhere or service.namespace == selection.namespace)
            and service.selector
            and (wanted <= set(service.selector) or set(service.selector) <= wanted)
        ]
        if not services:
            return None
        ports = {port.target for service in services for port in service.ports if not port.protocol.http}
        sniffed = {port.target for service in services for port in service.ports if port.protocol is Protocol.AUTO}
        return tuple(sorted(port for port in ports - sniffed if isinstance(port, int)))


def selected_workloads(
    conditions: Iterable[Condition], namespace: str, workloads: MeshWorkloads
) -> tuple[SelectedWorkloads, tuple[Condition, ...]]:
    """The workloads from the conditions about the server, and the remaining conditions.

    Raises:
        NotConvertible: A selector cannot express the conditions.
    """
    labels: dict[str, str] = {}
    remaining: list[Condition] = []
    reason = ""
    for condition in conditions:
        name, _, key = condition.attribute.partition("[")
        if name == "context.reporter.kind":
            continue
        if not name.startswith("destination.") or name == "destination.port":
            remaining.append(condition)
            continue
        if condition.comparison is Comparison.PRESENT and condition.holds:
            continue
        if len(condition.values) != 1 or condition.comparison is not Comparison.EQUAL or not condition.holds:
            raise NotConvertible(f"a selector cannot express the condition on {condition.attribute}")
        (value,) = condition.values
        if name == "destination.labels":
            labels[key[:-1]] = value
        elif name == "destination.namespace" and namespace in {value, workloads.root_namespace}:
            namespace = value
        elif name in {"destination.service", "destination.service.host", "destination.service.name"}:
            parts = value.split(".")
            if len(parts) == 1 and namespace == workloads.root_namespace:
                raise NotConvertible(f"it refers to service {value} of every namespace")
            selection = workloads.of_service(parts[0], parts[1] if len(parts) > 1 else namespace)
            labels |= dict(selection.labels)
            namespace, reason = selection.namespace, selection.reason
        else:
            raise NotConvertible(f"a selector cannot express the condition on {condition.attribute}")
    return SelectedWorkloads(namespace, tuple(sorted(labels.items())), reason), tuple(remaining)


def convert_caller_labels(
    conditions: tuple[Condition, ...], selection: SelectedWorkloads, workloads: MeshWorkloads
) -> tuple[SelectedWorkloads, tuple[Condition, ...]]:
    """Converts labels of callers: to the ingress gateway itself, which knows its own requests, or to service accounts.

    Raises:
        NotConvertible: The callers have other labels, or the gateway cannot decide the other conditions.
    """
    labelled = [condition for condition in conditions if condition.attribute.startswith("source.labels")]
    if not labelled:
        return selection, conditions
    key, value = GATEWAY
    others = tuple(condition for condition in conditions if condition not in labelled)
    if labelled != [Condition(f"source.labels[{key}]", Comparison.EQUAL, (value,))]:
        return selection, (*others, _caller_accounts(labelled, workloads))
    if selection != SelectedWorkloads(workloads.root_namespace) or any(
        condition.attribute.startswith("source.") for condition in others
    ):
        raise NotConvertible(
            "only the called workload can decide it, but it does not know that a caller is the gateway"
        )
    return SelectedWorkloads(workloads.root_namespace, (GATEWAY,)), others


def _caller_accounts(labelled: list[Condition], workloads: MeshWorkloads) -> Condition:
    """The service accounts of callers with these labels, if no other workloads have the same accounts.

    Raises:
        NotConvertible: Other workloads have them, or the accounts are unknown.
    """
    hint = (
        f"it identifies callers by {labelled[0].attribute}, but current policies identify them by "
        "service account: give these workloads their own account"
    )
    if not any(condition.holds for condition in labelled):
        raise NotConvertible(hint)
    accounts: dict[str, set[bool]] = {}
    for pod in workloads.pods:
        account = service_account_of(pod.spec)
        matches = all(
            (pod.labels.get(condition.attribute[len("source.labels[") : -1]) in condition.values) is condition.holds
            for condition in labelled
        )
        if matches and (
            account == "default" or any(condition.comparison is not Comparison.EQUAL for condition in labelled)
        ):
            raise NotConvertible(hint)
        accounts.setdefault(f"{pod.namespace}/{account}", set()).add(matches)
    callers = tuple(sorted(account for account, matches in accounts.items() if True in matches))
    shared = [account for account in callers if False in accounts[account]]
    if shared:
        raise NotConvertible(f"{hint} (other workloads also have {shared[0]})")
    if not callers:
        raise NotConvertible(f"{hint}, and also pass their Deployments")
    return Condition(ACCOUNT, Comparison.EQUAL, callers)
