"""Tells the node agents where the routes of the store lead, so that their gateways run and join those networks.

An agent knows the hosts of its labels itself, but not those of ``meshd publish`` or of a written VirtualService.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

import attrs
import trio

from meshd.config.documents.publish import HTTP_PORT, HTTPS_PORT, INGRESS_SELECTOR
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.config.model.hosts import service_host
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import GATEWAY, ProxyAttributes
from meshd.config.model.replacement import selects_labels
from meshd.config.model.routing.rules import destination_hosts, gateways_of
from meshd.config.yaml.annotations import PUBLISHED_ANNOTATION
from meshd.control.publisher import Publisher
from meshd.control.registry.status import UNFULFILLED
from meshd.protocol.messages.docker import DOCKER_GATEWAY, ROUTES_WAIT, GatewayRoutes


def find_routes(mesh: Mesh) -> GatewayRoutes:
    """The routes for a gateway in Docker, without those of labels."""
    gateways = {
        f"{gateway.namespace}/{gateway.name}": gateway
        for gateway in mesh.gateways
        if selects_labels(gateway.resource.selector.items(), INGRESS_SELECTOR)
    }
    # A Gateway in the user's files may be for another machine, and must not open the ports of this one.
    needs_gateway = any(gateway.is_applied for gateway in gateways.values())
    hosts: set[str] = set()
    for rule in mesh.virtual_services if gateways else ():
        is_published = PUBLISHED_ANNOTATION in rule.annotations
        if (is_published or not rule.is_generated) and not gateways.keys().isdisjoint(gateways_of(rule)):
            hosts.update(destination_hosts(rule))
            needs_gateway = needs_gateway or is_published
    return GatewayRoutes(tuple(sorted({*hosts, *_accounts_behind(mesh, hosts)})), needs_gateway)


def _accounts_behind(mesh: Mesh, hosts: set[str]) -> Iterator[str]:
    """A written Service can select the containers of other services."""
    for host in hosts:
        for service in mesh.by_host.get(host, ()):
            for _, backends in mesh.backends.get((host, service.namespace), ()):
                yield from (service_host(each.service_account, each.namespace) for each in backends if each.registered)


def find_closed_ports(mesh: Mesh, proxies: Iterable[ProxyAttributes]) -> Iterator[Finding]:
    """The errors of applied Gateways with a port that no client reaches, because Docker does not publish it."""
    gateways = [dict(proxy.labels) for proxy in proxies if proxy.kind == GATEWAY]
    for gateway in mesh.gateways:
        ports = {server.port.number for server in gateway.resource.servers} - {HTTP_PORT, HTTPS_PORT}
        if not (ports and gateway.is_applied):
            continue
        selected = [labels for labels in gateways if selects_labels(gateway.resource.selector.items(), labels)]
        if selected and all(DOCKER_GATEWAY in labels.items() for labels in selected):
            message = (
                f"no client reaches port {min(ports)}, because the gateway in Docker has only the ports 80 and 443: use "
                "one of them, or publish the port of the service's container"
            )
            yield Finding(UNFULFILLED, Level.ERROR, message, str(gateway))


@attrs.define(eq=False)
class PublishedRoutes:
    """The result of ``find_routes`` for the published mesh. It is computed only when an agent or a wait needs it."""

    _publisher: Publisher[Any, ProxyAttributes]
    _mesh: object = attrs.field(default=None, init=False)
    _routes: GatewayRoutes | None = attrs.field(default=None, init=False)

    def current(self) -> GatewayRoutes | None:
        """None until the store has been read."""
        mesh = self._publisher.mesh
        if mesh is not self._mesh and isinstance(mesh, Mesh):
            self._mesh, self._routes = mesh, find_routes(mesh)
        return self._routes

    async def wait_change(self, version: str) -> GatewayRoutes | None:
        """Return the routes once they have another version, or None after ``ROUTES_WAIT``."""
        with trio.move_on_after(ROUTES_WAIT):
            while (routes := self.current()) is None or routes.version == version:
                await self._publisher.changed.wait()
            return routes
        return None
