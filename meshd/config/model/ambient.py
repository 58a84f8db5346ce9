"""Istio's ambient configuration for a mesh of sidecars: the waypoint of each service and workload. Pure.

A waypoint starts no proxy. With ``ambientOnSidecars``, the sidecars of a service carry out its waypoint's policies.
Source: Istio's ``pilot/pkg/serviceregistry/ambient/waypoints.go`` and ``pilot/pkg/model/policyattachment.go``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

import attrs

from meshd.config.kinds.fields import Map, PolicyTargetReference
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.registry import CORE, GATEWAY_API, NETWORKING
from meshd.config.model.gateway_api.infrastructure import ACCOUNT, account
from meshd.config.model.gateway_api.listeners import WAYPOINT_CLASS, serves_gateway_class
from meshd.config.model.hosts import service_host
from meshd.config.model.resource import NamedResource, Resource, target_refs
from meshd.config.yaml.document import Document
from meshd.protocol.messages.ambient import is_ambient

SETTING: Final = "ambientOnSidecars: true in MeshConfig (Helm: ambientOnSidecars=true)"
"""Completes "set" in findings."""
USE_WAYPOINT: Final = "istio.io/use-waypoint"
WAYPOINT_NAMESPACE: Final = "istio.io/use-waypoint-namespace"
WAYPOINT_FOR: Final = "istio.io/waypoint-for"
INGRESS_USES_WAYPOINT: Final = "istio.io/ingress-use-waypoint"


@attrs.frozen
class Waypoint:
    """A Gateway of the class ``istio-waypoint``.

    If labels name one that does not exist, its policies still apply, but it has no ``account``.
    """

    namespace: str
    name: str
    account: str = ""
    traffic: str = "service"
    """``service``, ``workload``, ``all`` or ``none``."""


@attrs.frozen
class Binding:
    """A service or a workload, as policies for waypoints select it."""

    namespace: str
    waypoint: Waypoint | None
    targets: frozenset[tuple[str, str]] = frozenset()
    """The kinds and names of the resources that define the service."""
    for_ingress: bool = False
    """Whether gateways use the waypoint too."""

    def is_target(self, namespace: str, reference: PolicyTargetReference, root_namespace: str) -> bool:
        """Whether a policy of a namespace names it. A policy for a service also applies without a waypoint."""
        waypoint = self.waypoint
        if reference.kind == "GatewayClass":
            return waypoint is not None and (namespace, reference.name) == (root_namespace, WAYPOINT_CLASS)
        if reference.kind == "Gateway":
            return waypoint is not None and (namespace, reference.name) == (waypoint.namespace, waypoint.name)
        return namespace == self.namespace and (reference.kind, reference.name) in self.targets

    def policies(
        self, policies: Iterable[NamedResource[Resource]], root_namespace: str
    ) -> tuple[NamedResource[Resource], ...]:
        """The policies with such a target."""
        return tuple(
            policy
            for policy in policies
            if any(self.is_target(policy.namespace, each, root_namespace) for each in target_refs(policy.resource))
        )


@attrs.frozen
class Waypoints:
    """The waypoints of a mesh, and their users."""

    gateways: Mapping[tuple[str, str], Waypoint | None]
    """By namespace and name; None for a Gateway that has proxies of its own."""
    namespaces: Mapping[str, Mapping[str, str]]
    """The labels of the namespaces."""
    ingress_accounts: tuple[tuple[str, str], ...]
    """The namespaces and service accounts of the Gateways that have proxies."""
    services: Mapping[tuple[str, str], Binding] = Map()
    """By host and namespace."""

    @classmethod
    def of(cls, kind: Callable[[str, str], Sequence[Document]], config: MeshConfig) -> Waypoints | None:
        """None without the setting. ``kind`` returns the documents of a kind, by its name and group."""
        if not config.ambientOnSidecars:
            return None
        classes = {each.name: each for each in kind("GatewayClass", GATEWAY_API)}
        resources = {name: each.resource for name, each in classes.items()}
        served = [each for each in kind("Gateway", GATEWAY_API) if serves_gateway_class(each.resource, resources)]
        gateways: dict[tuple[str, str], Waypoint | None] = {(each.namespace, each.name): None for each in served}
        for each in kind("Gateway", GATEWAY_API):
            if each.resource.gatewayClassName == WAYPOINT_CLASS:
                labels = {**(classes[WAYPOINT_CLASS].labels if WAYPOINT_CLASS in classes else {}), **each.labels}
                gateways[each.namespace, each.name] = Waypoint(
                    each.namespace,
                    each.name,
                    each.annotations.get(ACCOUNT) or each.name,
                    labels.get(WAYPOINT_FOR) or "service",
                )
        waypoints = cls(
            gateways,
            {each.name: each.labels for each in kind("Namespace", CORE)},
            tuple((each.namespace, account(each)) for each in served),
        )
        return attrs.evolve(
            waypoints, services=waypoints._services((*kind("Service", CORE), *kind("ServiceEntry", NETWORKING)))
        )

    def _services(self, documents: Iterable[Document]) -> dict[tuple[str, str], Binding]:
        bindings: dict[tuple[str, str], Binding] = {}
        for each in documents:
            new = self.binding(each.namespace, each.labels, "service")
            service_hosts = (service_host(each.name, each.namespace),)
            for host in service_hosts if each.kind == "Service" else each.resource.hosts:
                # Several ServiceEntries with one host are one service.
                old = bindings.get((host, each.namespace), new)
                bindings[host, each.namespace] = attrs.evolve(
                    old if old.waypoint else new, targets=old.targets | {(each.kind, each.name)}
                )
        return bindings

    def is_ambient(self, namespace: str, labels: Mapping[str, str]) -> bool:
        """Whether a workload runs in ambient mode."""
        return is_ambient(labels, self.namespaces.get(namespace, Map()))

    def has_waypoint(self, host: str, namespace: str) -> bool:
        """Whether a service uses a waypoint."""
        binding = self.services.get((host, namespace))
        return binding is not None and binding.waypoint is not None

    def binding(self, namespace: str, labels: Mapping[str, str], traffic: str) -> Binding:
        """The waypoint of a ``service`` or a ``workload``. Its own labels have priority over those of its namespace."""
        inherited = self.namespaces.get(namespace, Map())
        source = labels if USE_WAYPOINT in labels else inherited
        key = (source.get(WAYPOINT_NAMESPACE, namespace), source.get(USE_WAYPOINT) or "none")
        waypoint = None if key[1] == "none" else self.gateways.get(key, Waypoint(*key))
        return Binding(
            namespace,
            waypoint if waypoint is not None and waypoint.traffic in (traffic, "all") else None,
            for_ingress=labels.get(INGRESS_USES_WAYPOINT, inherited.get(INGRESS_USES_WAYPOINT, "")).lower() == "true",
        )
