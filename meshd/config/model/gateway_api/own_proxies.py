"""Whether a Gateway has proxies that the control plane starts for it alone, and the conditions about them. Pure.

Other gateways can serve a Gateway, too: those that its operator has started. The control plane decides once which of
the two applies, and writes the decision into the Gateway's status as the condition ``meshd.dev/OwnProxies``. So a
Gateway that was served before the control plane could start proxies does not change.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Final

import attrs

from meshd.config.kinds.gateway_api.gateway import Gateway, GatewayClass
from meshd.config.model.discovery.kubernetes import is_istiod
from meshd.config.model.discovery.networks import external_addresses
from meshd.config.model.gateway_api.annotations import GATEWAY_NAME, OWN_PROXIES, SHARED_GATEWAY
from meshd.config.model.gateway_api.infrastructure import (
    CLASS_NAME,
    MANAGED,
    MANAGED_BY,
    infrastructure_name,
    is_deployed,
)
from meshd.config.model.gateway_api.listeners import ISTIO_CLASS, gateway_service_hosts, wants_shared_gateway
from meshd.config.model.gateway_api.status.conditions import (
    OWN_CONTROLLER,
    Condition,
    condition_in_status,
    decided_own_proxies,
)
from meshd.config.model.hosts import service_host
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import GATEWAY, ProxyAttributes
from meshd.config.yaml.document import Document

SERVED_MESSAGE: Final = "a gateway serves it"
"""The message of the condition Programmed. Releases that did not start proxies also wrote it."""
ADDRESS_TYPE: Final = "networking.istio.io/address-type"
"""Annotation of a Gateway: the type of its address if it has no load balancer, ``Hostname`` (default) or ``IPAddress``."""
LATE_CLASS_THRESHOLD: Final = 300.0
"""Seconds. If a GatewayClass is this much younger than a Gateway, the Gateway worked without the class."""
SHARED: Final = "SharedGateway"
DEFAULT_ISTIO_CLASS: Final = Document.of(GatewayClass(OWN_CONTROLLER), ISTIO_CLASS, derived=True)
BAD_PARAMETERS: Final = "InvalidParameters"
PARAMETERS: Final = ("serviceAccount", "service", "deployment", "horizontalPodAutoscaler", "podDisruptionBudget")
"""The keys of a ConfigMap with parameters: the objects that they change (Istio)."""
GatewayName = tuple[str, str]
"""Namespace and name of a Gateway."""
Addresses = Mapping[GatewayName, tuple[str, ...]]
"""The addresses of the proxies of Gateways."""


def with_istio_class(documents: tuple[Document, ...]) -> tuple[Document, ...]:
    """The resources of a cluster. Without Istio, the class ``istio`` belongs to meshd.

    The class is not written to the cluster, where it would stop a later installation of Istio from taking it.
    """
    has_owner = any(is_istiod(each) or (each.kind, each.name) == ("GatewayClass", ISTIO_CLASS) for each in documents)
    return documents if has_owner else (*documents, DEFAULT_ISTIO_CLASS)


@attrs.frozen
class DeploymentFault:
    """The reason why the objects of a Gateway cannot be created, as in a condition."""

    reason: str
    message: str


@attrs.frozen
class GatewayDeployments:
    """The proxies that the control plane has started for Gateways, and those of operators."""

    enabled: bool = False
    """Whether the control plane starts proxies."""
    managed: frozenset[GatewayName] = frozenset()
    """The Gateways with running proxies that the control plane has started."""
    others: frozenset[GatewayName] = frozenset()
    """The Gateways with running proxies that operators have started only for them."""
    faults: Mapping[GatewayName, DeploymentFault] = attrs.field(factory=dict)


NO_DEPLOYMENTS: Final = GatewayDeployments()
"""For a control plane that does not start proxies."""


@attrs.frozen
class ProxiesStatus:
    """The state of the proxies of a Gateway."""

    running: bool
    addresses: tuple[str, ...]
    programmed: Condition
    decisions: tuple[Condition, ...] = ()
    """The condition with the decision, if there is one."""


class Proxies:
    """The proxies of all Gateways; immutable."""

    def __init__(
        self,
        serving: Addresses,
        deployments: GatewayDeployments,
        documents: Mapping[str, Iterable[Document]],
        mesh: Mesh,
    ) -> None:
        """Index the documents.

        Args:
            serving: The Gateways that any running proxy serves.
            deployments: The proxies that serve only one Gateway.
            documents: The Services and GatewayClasses of the cluster, by kind.
            mesh: The mesh that they describe.
        """
        self._serving = serving
        self._deployments = deployments
        self._services = {(each.namespace, each.name): each for each in documents.get("Service", ())}
        self._classes = {each.name: each for each in documents.get("GatewayClass", ())}
        self._mesh = mesh

    def invalid_parameters(self, gateway: Document) -> str | None:
        """The error in the parameters of a Gateway; None if there is none."""
        fault = self._deployments.faults.get((gateway.namespace, gateway.name))
        return fault.message if fault is not None and fault.reason == BAD_PARAMETERS else None

    def unsupported_address(self, gateway: Document) -> str | None:
        """The reason why the requested addresses are not possible; None if they are."""
        if is_deployed(gateway) or all(each.type == "Hostname" for each in gateway.resource.addresses):
            return None
        return "its addresses must be one IP address, or the names of Services in its namespace"

    def of(self, gateway: Document) -> ProxiesStatus:
        """The state of the proxies of one Gateway."""
        decision = self._decide(gateway)
        decisions = () if decision is None else (decision,)
        if decision is not None and decision.holds:
            running = (gateway.namespace, gateway.name) in self._deployments.managed
            service = self._services.get((gateway.namespace, infrastructure_name(gateway)))
            addresses = () if service is None else _addresses(gateway, service)
            return ProxiesStatus(running, addresses, self._own_programmed(gateway, service, addresses), decisions)
        status = self._serving.get((gateway.namespace, gateway.name))
        if unknown := [each for each in gateway_service_hosts(gateway) if each not in self._mesh.by_host]:
            message = f"there is no Service for its address {unknown[0]}"
            unusable = Condition("Programmed", "AddressNotUsable", message, holds=False)
            return ProxiesStatus(status is not None, status or (), unusable, decisions)
        if status is not None:
            return ProxiesStatus(True, status, Condition("Programmed", "Programmed", SERVED_MESSAGE), decisions)  # noqa: FBT003
        message = (
            "no gateway of the mesh is running for it: start one with"
            f" --label {GATEWAY_NAME}={gateway.name} in the namespace {gateway.namespace}"
        )
        return ProxiesStatus(False, (), Condition("Programmed", "NoResources", message, holds=False), decisions)  # noqa: FBT003

    def _decide(self, gateway: Document) -> Condition | None:
        """The condition with the decision; None if there is nothing to decide."""
        has_proxies = decided_own_proxies(gateway)
        key = (gateway.namespace, gateway.name)
        if not condition_in_status(gateway, OWN_PROXIES) and not (self._deployments.enabled and is_deployed(gateway)):
            return None
        if not is_deployed(gateway):
            return Condition(OWN_PROXIES, "OtherAddresses", "its addresses name an existing gateway", holds=False)
        if wants_shared_gateway(gateway):
            return Condition(OWN_PROXIES, SHARED, f"it has the annotation {SHARED_GATEWAY}", holds=False)
        if not self._deployments.enabled and key not in self._deployments.managed:
            return Condition(OWN_PROXIES, "Disabled", "the control plane starts no proxies", holds=False)
        if has_proxies is None:
            has_proxies = key not in self._deployments.others and not self._was_served(gateway)
        if has_proxies:
            return Condition(OWN_PROXIES, "Deployed", "the control plane starts proxies only for this Gateway")
        message = "gateways of the operator serve it; delete and create the Gateway again to get its own proxies"
        return Condition(OWN_PROXIES, "NotDeployed", message, holds=False)

    def _was_served(self, gateway: Document) -> bool:
        """Whether gateways of the operator served the Gateway before the control plane could start proxies for it."""
        gateway_class = self._classes.get(gateway.resource.gatewayClassName)
        if gateway_class is DEFAULT_ISTIO_CLASS or condition_in_status(gateway, OWN_PROXIES).get("reason") == SHARED:
            return False
        programmed = condition_in_status(gateway, "Programmed")
        if programmed.get("status") == "True" and programmed.get("message") == SERVED_MESSAGE:
            return True
        # Gateways also serve a Gateway whose class does not exist. Then it has no status.
        if (gateway.namespace, gateway.name) not in self._serving or gateway_class is None:
            return False
        return _seconds(gateway_class.creation_timestamp) - _seconds(gateway.creation_timestamp) > LATE_CLASS_THRESHOLD

    def _own_programmed(self, gateway: Document, service: Document | None, addresses: tuple[str, ...]) -> Condition:
        key, name = (gateway.namespace, gateway.name), infrastructure_name(gateway)
        fault = self._deployments.faults.get(key)
        if addresses and key in self._deployments.managed:
            # They serve the Gateway, although their objects cannot be changed.
            message = "its own proxies serve it"
            return Condition("Programmed", "Programmed", f"{message}, but {fault.message}" if fault else message)
        if fault is not None and fault.reason != BAD_PARAMETERS:
            return Condition("Programmed", fault.reason, fault.message, holds=False)
        if not addresses:
            reason = f"its Service {name} does not exist yet"
            if service is not None:
                reason = f"the load balancer of its Service {name} has no address yet"
            message = f"{reason}: kubectl -n {gateway.namespace} describe service {name}"
            return Condition("Programmed", "AddressNotAssigned", message, holds=False)
        message = (
            f"no proxy of its Deployment {name} is ready: kubectl -n {gateway.namespace} describe deployment {name}"
        )
        return Condition("Programmed", "Pending", message, holds=False)


def _seconds(timestamp: str) -> float:
    return datetime.fromisoformat(timestamp).timestamp() if timestamp else 0.0


def _addresses(gateway: Document, service: Document) -> tuple[str, ...]:
    external = external_addresses(service)
    if external or service.resource.type == "LoadBalancer":
        return external
    if gateway.resource.addresses or gateway.annotations.get(ADDRESS_TYPE) == "IPAddress":
        return service.resource.clusterIPs or tuple(filter(None, (service.resource.clusterIP,)))
    return (service_host(service.name, service.namespace),)


def proxies_of_single_gateways(
    documents: Iterable[Document], proxies: Iterable[ProxyAttributes]
) -> tuple[frozenset[GatewayName], frozenset[GatewayName]]:
    """The Gateways with running proxies that serve no other Gateway: those of the control plane, and those of operators."""
    classes = {
        (each.namespace, each.name): each.resource.gatewayClassName
        for each in documents
        if isinstance(each.resource, Gateway)
    }
    managed, others = set(), set()
    for proxy in proxies:
        labels = dict(proxy.labels)
        key = (proxy.namespace, labels.get(GATEWAY_NAME, ""))
        if proxy.kind != GATEWAY or key not in classes:
            continue
        if labels.get(MANAGED) != MANAGED_BY:
            others.add(key)
        elif labels.get(CLASS_NAME) == classes[key]:
            managed.add(key)
    return frozenset(managed), frozenset(others)
