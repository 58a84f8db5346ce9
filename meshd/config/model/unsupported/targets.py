"""Resolves the selector and the ``targetRefs`` of a resource to the proxies and the traffic that it is for. Pure.

In Istio, a waypoint applies what is attached to a service or to the waypoint itself. meshd has no waypoints, so such
a target stands for all traffic to the service. Source: Istio's ``pilot/pkg/model/policyattachment.go``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import Final

import attrs

from meshd.config.kinds.fields import (
    PolicyTargetReference,
    UntypedResource,
    look_up,
    look_up_list,
    look_up_map,
    look_up_text,
)
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.registry import CORE, GATEWAY_API, NETWORKING
from meshd.config.model.ambient import USE_WAYPOINT, WAYPOINT_NAMESPACE
from meshd.config.model.discovery.endpoints import ServiceKey
from meshd.config.model.gateway_api.listeners import WAYPOINT_CLASS
from meshd.config.model.hosts import DOMAIN, service_host
from meshd.config.model.unsupported.attachments import ATTACHABLE_KINDS, Attachments, DocumentLookup
from meshd.config.model.unsupported.parts import ALL_DIRECTIONS, Chains, Clusters, Selection, Traffic, Workloads
from meshd.config.validation.selectors import TARGET_KINDS
from meshd.config.yaml.document import Document
from meshd.protocol.snapshot.matches import Direction

SECTION_SEPARATOR: Final = "/"
"""A reference has no field for a ``sectionName``, so that follows its name. Such a name selects no proxy."""


def name_with_section(name: str, section: object) -> str:
    """The name in a reference to a part of a target."""
    return f"{name}{SECTION_SEPARATOR}{section}" if section else name


def is_supported(reference: PolicyTargetReference) -> bool:
    """Whether meshd can attach a policy to a target. Of the others, only a GatewayClass passes validation."""
    if SECTION_SEPARATOR in reference.name or (reference.group, reference.kind) == (NETWORKING, "Gateway"):
        return False
    return reference.name == WAYPOINT_CLASS if reference.kind == "GatewayClass" else reference.kind in TARGET_KINDS


def references_of(document: Document) -> tuple[PolicyTargetReference, ...]:
    """The targets of a resource."""
    resource = document.resource
    if not isinstance(resource, UntypedResource):
        single = getattr(resource, "targetRef", None)
        return (*resource.targetRefs, *(() if single is None else (single,)))
    listed = (*look_up_list(resource.get("spec", "targetRefs")), resource.get("spec", "targetRef"))
    return tuple(
        PolicyTargetReference(
            look_up_text(each, "kind"),
            name_with_section(look_up_text(each, "name"), look_up_text(each, "sectionName")),
            look_up_text(each, "group"),
        )
        for each in listed
        if each is not None
    )


@attrs.frozen(eq=False, slots=False)
class Targets:
    """The resources that others can be attached to. It reads them only when a resource has such a target."""

    kind: DocumentLookup
    config: MeshConfig

    def select(self, document: Document, directions: frozenset[Direction], traffic: Traffic) -> tuple[Selection, ...]:
        """The given traffic at each proxy that a resource selects. The resource must be plain data."""
        references = references_of(document)
        if not references:
            spec = document.resource.get("spec")
            labels = look_up_map(
                look_up(spec, "workloadSelector", "labels") or look_up(spec, "selector", "matchLabels")
            )
            namespace = "" if document.namespace == self.config.rootNamespace else document.namespace
            return (Selection(Workloads(namespace, tuple(sorted(labels.items()))), directions, traffic),)
        gateways = (
            Selection(Workloads(document.namespace, gateway=each.name), directions, traffic)
            for each in references
            if each.kind == "Gateway" and each.name and is_supported(each)
        )
        selections = [*gateways]
        for reference in references:
            if is_supported(reference):
                selections += self.behind_waypoint(document.namespace, reference)
            elif document.stands_in:
                has_tcp = not isinstance(traffic, Chains) or traffic.tcp
                selections += self.possible_traffic(document.namespace, reference, tcp=has_tcp)
        return tuple(selections)

    def possible_traffic(self, namespace: str, reference: PolicyTargetReference, *, tcp: bool) -> list[Selection]:
        """The traffic that an unsupported target could mean. Without ``tcp``, its routes for TCP are left out."""
        name, _, section = reference.name.partition(SECTION_SEPARATOR)
        kinds = (*ATTACHABLE_KINDS, "Service", "ServiceEntry")
        selections: list[Selection] = []
        if reference.kind == "GatewayClass":
            for gateway in self.attachments.gateways_of_class(name):
                if namespace in (gateway.namespace, self.config.rootNamespace):
                    selections += self.attachments.traffic(gateway.kind, gateway.namespace, gateway.name)
        elif (reference.group, reference.kind) == (NETWORKING, "Gateway"):
            selections += self.attachments.istio_gateway_traffic(namespace, name)
        else:
            # An unknown kind could be any resource with this name.
            for kind in (reference.kind,) if reference.kind in kinds else kinds:
                if kind in ATTACHABLE_KINDS:
                    selections += self.attachments.traffic(kind, namespace, name, section)
                selections += self._port_traffic(namespace, PolicyTargetReference(kind, name), section)
        return [each for each in selections if tcp or not isinstance(each.traffic, Chains)]

    def _port_traffic(self, namespace: str, reference: PolicyTargetReference, port_name: str) -> Iterator[Selection]:
        """As ``behind_waypoint``, but for only one port if the target has a port with this name."""
        numbers: dict[str, int] = {}
        if reference.kind == "Service" and (
            service := self.attachments.find("Service", CORE, namespace, reference.name)
        ):
            numbers = {port.name: port.port for port in service.resource.ports}
        elif entry := self.attachments.find("ServiceEntry", NETWORKING, namespace, reference.name):
            numbers = {port.name: port.number for port in entry.resource.ports if reference.kind == entry.kind}
        number = numbers.get(port_name, 0) if port_name else 0
        for host, owner in self._services(namespace, reference):
            yield Selection(Workloads(), ALL_DIRECTIONS, Clusters(service=host, namespace=owner, port=number))

    def behind_waypoint(self, namespace: str, reference: PolicyTargetReference) -> Iterator[Selection]:
        """The traffic to the services of a target, if only a waypoint serves the target."""
        for host, owner in self._services(namespace, reference):
            # The callers refuse it too, because a workload in ambient mode has no proxy.
            yield Selection(Workloads(), ALL_DIRECTIONS, Clusters(service=host, namespace=owner))

    def is_for_waypoint(self, namespace: str, reference: PolicyTargetReference) -> bool:
        """Whether only a waypoint serves a target."""
        if reference.kind == "GatewayClass":
            return reference.name == WAYPOINT_CLASS and namespace == self.config.rootNamespace
        if reference.kind == "Gateway":
            return (namespace, reference.name) in self._waypoints
        return reference.kind in ("Service", "ServiceEntry")

    def _services(self, namespace: str, reference: PolicyTargetReference) -> Iterable[ServiceKey]:
        if not self.is_for_waypoint(namespace, reference):
            return ()
        if reference.kind == "Service":
            return ((service_host(reference.name, namespace, DOMAIN), namespace),)
        if reference.kind == "ServiceEntry":
            return [(host, namespace) for host in self._entries.get((namespace, reference.name), ())]
        if reference.kind == "Gateway":
            return self._waypoints[namespace, reference.name]
        return [key for keys in self._waypoints.values() for key in keys]

    @cached_property
    def _entries(self) -> dict[tuple[str, str], tuple[str, ...]]:
        return {(each.namespace, each.name): each.resource.hosts for each in self.kind("ServiceEntry", NETWORKING)}

    @cached_property
    def _waypoints(self) -> dict[tuple[str, str], list[ServiceKey]]:
        """The services that use each waypoint, by its namespace and name."""
        found: dict[tuple[str, str], list[ServiceKey]] = {
            (each.namespace, each.name): []
            for each in self.kind("Gateway", GATEWAY_API)
            if each.resource.gatewayClassName == WAYPOINT_CLASS
        }
        namespaces = {each.name: each.labels for each in self.kind("Namespace", CORE)}
        for each in (*self.kind("Service", CORE), *self.kind("ServiceEntry", NETWORKING)):
            labels = each.labels if USE_WAYPOINT in each.labels else namespaces.get(each.namespace, each.labels)
            name = labels.get(USE_WAYPOINT, "none")
            if name != "none":
                service_hosts = (service_host(each.name, each.namespace, DOMAIN),)
                hosts = service_hosts if each.kind == "Service" else each.resource.hosts
                users = found.setdefault((labels.get(WAYPOINT_NAMESPACE, each.namespace), name), [])
                users.extend((host, each.namespace) for host in hosts)
        return found

    @cached_property
    def attachments(self) -> Attachments:
        """The traffic of routes and listeners."""
        return Attachments(self.kind)
