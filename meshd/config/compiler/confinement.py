"""Cuts the outbound side of a service down to what its intercept gets. Pure.

A developer's sidecar has the labels of a real one, so the same Sidecar, routes and rules select it. This module only
removes things from that view. It keeps each route that decides about a remaining service, also one of another namespace,
because without it a route that the real sidecar never gets would take its place.
"""

from __future__ import annotations

from typing import Final

import attrs

from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.visibility import scope_for
from meshd.config.kinds.networking.proxies import CaptureMode, IstioEgressListener, Sidecar
from meshd.config.kinds.networking.virtual_service import HTTPRoute
from meshd.config.model.discovery.endpoints import index_by_host
from meshd.config.model.hosts import NameIndex
from meshd.config.model.mesh import Mesh
from meshd.config.model.resource import NamedResource
from meshd.config.model.routing.delegates import Rule
from meshd.config.model.routing.rules import VisibleVirtualService
from meshd.config.model.routing.scope import Imports
from meshd.incremental.dataflow import Fields

_FIELDS: Final = ("services", "by_host", "virtual_services")


def confined_mesh(mesh: Mesh, sidecar: NamedResource[Sidecar] | None, namespace: str, flow: MeshDataflow) -> Mesh:
    """The mesh with only the services of the namespace that a proxy with this Sidecar sees, and with their routes."""
    return flow.view(mesh, _FIELDS, _confined_fields, sidecar, namespace, flow)


def _confined_fields(mesh: Mesh, sidecar: NamedResource[Sidecar] | None, namespace: str, flow: MeshDataflow) -> Fields:
    scope = flow.call(scope_for, mesh, sidecar, namespace)
    hosts = {service.host for service in scope.services if service.namespace == namespace}
    services = tuple(service for service in mesh.services if service.namespace == namespace and service.host in hosts)

    owners = NameIndex((service.host.lower(), service.namespace) for service in scope.services)
    imported = {visible.rule: visible.hosts for egress in scope.egress for visible in egress.rules}
    local_hosts = (host for rule, names in imported.items() if rule.namespace == namespace for host in names)
    routed_here = NameIndex((host.lower(), namespace) for host in local_hosts)

    def namespaces_of(host: str) -> set[str]:
        """A name that is no service belongs to the namespace if one of its VirtualServices has it."""
        return set(owners.overlapping(host.lower())) or set(routed_here.overlapping(host.lower()))

    rules = []
    for rule in mesh.virtual_services:
        kept = tuple(host for host in imported.get(rule, ()) if namespace in namespaces_of(host))
        if not kept:
            continue
        if _importers(sidecar, namespace, rule, kept) != _importers(sidecar, namespace, rule, imported[rule]):
            kept = imported[rule]
        has_other_hosts = any(namespaces_of(host) != {namespace} for host in kept)
        narrowed = attrs.evolve(rule, resource=attrs.evolve(rule.resource, hosts=kept))
        rules.append(_without_foreign_values(narrowed, namespace, has_other_hosts=has_other_hosts))
    return {"services": services, "by_host": index_by_host(services), "virtual_services": tuple(rules)}


def _importers(
    sidecar: NamedResource[Sidecar] | None, namespace: str, rule: Rule, hosts: tuple[str, ...]
) -> list[bool]:
    """Which listeners import a VirtualService with these hosts. One host is enough to import it for all of them."""
    listeners = () if sidecar is None else sidecar.resource.egress
    return [Imports.of(listener.hosts, namespace).rule(VisibleVirtualService(rule, hosts)) for listener in listeners]


def _without_foreign_values(rule: Rule, namespace: str, *, has_other_hosts: bool) -> Rule:
    """A header or a body may be the secret of another namespace, or be meant for one of its hosts."""
    routes = []
    for index, route in enumerate(rule.resource.http):
        origin = rule.http_origins[index][0] if rule.http_origins else str(rule)
        is_local = rule.namespace == namespace and origin.partition(" ")[2].startswith(f"{namespace}/")
        routes.append(route if is_local and not has_other_hosts else _without_values(route))
    return attrs.evolve(rule, resource=attrs.evolve(rule.resource, http=tuple(routes)))


def _without_values(route: HTTPRoute) -> HTTPRoute:
    response = route.directResponse
    if response is not None:
        response = attrs.evolve(response, body=None)
    destinations = tuple(attrs.evolve(destination, headers=None) for destination in route.route)
    return attrs.evolve(route, headers=None, route=destinations, directResponse=response)


def without_sockets(sidecar: NamedResource[Sidecar]) -> NamedResource[Sidecar]:
    """A Sidecar whose listeners open no ports. A laptop must not offer the service's identity to its network."""
    listeners = tuple(map(_without_socket, sidecar.resource.egress))
    return attrs.evolve(sidecar, resource=attrs.evolve(sidecar.resource, egress=listeners))


def _without_socket(listener: IstioEgressListener) -> IstioEgressListener:
    if listener.captureMode is not CaptureMode.NONE or listener.bind.startswith("unix:"):
        return listener
    return attrs.evolve(listener, captureMode=CaptureMode.DEFAULT, bind="")
