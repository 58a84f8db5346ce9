"""The addresses in the status of the Ingresses that the mesh serves. Pure.

Source: ``runningAddresses`` in Istio's ``pilot/pkg/config/kube/ingress/ingress.go``. Istio only looks for one Service
in ``istio-system``. The gateway of meshd's chart has another name and namespace, so labels also find it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import cache
from typing import Any

import attrs

from meshd.config.kinds.fields import look_up, thaw
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.model.discovery.kubernetes import is_istiod
from meshd.config.model.discovery.networks import external_addresses
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.hosts import is_ip
from meshd.config.model.routing.ingress import (
    NAMESPACE,
    controllers,
    gateway_selector,
    nginx_controller,
    serves_ingress,
)
from meshd.config.yaml.document import Document
from meshd.grouping import grouped


@attrs.frozen
class IngressStatus:
    """The addresses of one Ingress."""

    document: Document
    addresses: tuple[str, ...]

    @property
    def is_current(self) -> bool:
        """Whether the object already has this status."""
        before = thaw(self.document.status)
        return bool(self.written(before, "") == before)

    def written(self, before: Mapping[str, Any], _now: str) -> dict[str, Any]:
        """The complete status, as the API server stores it."""
        entries = [{"ip" if is_ip(each) else "hostname": each} for each in self.addresses]
        return {**before, "loadBalancer": {"ingress": entries} if entries else {}}


def ingress_statuses(
    documents: Sequence[Document], config: MeshConfig, namespace: str, revision: str
) -> tuple[IngressStatus, ...]:
    """The statuses of the mesh's Ingresses.

    Args:
        documents: All resources.
        config: The mesh's settings.
        namespace: The namespace of the control plane.
        revision: Its revision.
    """
    if any(map(is_istiod, documents)):
        # Istio writes the status of the same class. DNS records must not move before Istio is removed.
        return ()
    kinds = grouped((each.kind, each) for each in documents if not each.cluster)
    classes = controllers(kinds.get("IngressClass", ()))
    # While ingress-nginx runs, it writes the status of its classes.
    has_nginx = any(each.labels.get("app.kubernetes.io/name") == "ingress-nginx" for each in kinds.get("Pod", ()))

    @cache
    def of_gateway(selector: str) -> set[str] | None:
        class_config = attrs.evolve(config, ingressSelector=selector, ingressService=config.ingressService and selector)
        return _addresses(kinds, class_config if selector else config, (namespace, NAMESPACE))

    statuses = []
    for each in kinds.get("Ingress", ()):
        controller = nginx_controller(each, classes, config)
        if serves_ingress(each, classes, config) and each.labels.get("istio.io/rev", revision) == revision:
            addresses = of_gateway(controller.gatewaySelector if controller else "")
            # An empty status would delete DNS records, although the gateway's pods may only be restarting.
            if addresses is not None and not (has_nginx and controller):
                statuses.append(IngressStatus(each, tuple(sorted(addresses))))
    return tuple(statuses)


def _addresses(kinds: Mapping[str, list[Document]], config: MeshConfig, trusted: tuple[str, ...]) -> set[str] | None:
    """The addresses of the gateway; None if it is not found. ``trusted``: the namespaces of the mesh's operators."""
    selector = gateway_selector(config).items()
    pods = [each for each in kinds.get("Pod", ()) if selects(selector, each.labels)]
    pods = [each for each in pods if each.namespace in trusted] or pods
    if not config.ingressService:
        return _node_addresses(pods, kinds.get("Node", ())) if pods else None

    def selects_gateway(service: Document) -> bool:
        labels = service.resource.selector.items()
        return bool(labels) and any(pod.namespace == service.namespace and selects(labels, pod.labels) for pod in pods)

    services = kinds.get("Service", [])
    # Every team can create a Service with any address. So the Services of other namespaces come last.
    of_operators = [each for each in services if each.namespace in trusted]
    candidates = (
        [each for each in of_operators if each.name == config.ingressService]
        or [each for each in of_operators if selects(selector, each.resource.selector) or selects_gateway(each)]
        or [each for each in services if selects_gateway(each)]
    )
    return {address for each in candidates for address in _service_addresses(each)} if candidates else None


def _service_addresses(service: Document) -> tuple[str, ...]:
    if service.resource.type == "ExternalName":
        return (service.resource.externalName.removesuffix("."),)
    return external_addresses(service)


def _node_addresses(pods: Iterable[Document], nodes: Iterable[Document]) -> set[str]:
    names = {each.resource.get("spec", "nodeName") for each in pods if each.status.get("phase") == "Running"}
    return {
        str(look_up(each, "address"))
        for node in nodes
        if node.name in names
        for each in node.status.get("addresses") or ()
        if look_up(each, "type") == "ExternalIP"
    }
