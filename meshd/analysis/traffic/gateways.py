"""Finds the hosts that a change of Gateways can affect, and the redirects that lead to themselves. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

import attrs

from meshd.config.kinds.networking.proxies import Gateway, ServerTLSmode
from meshd.config.kinds.networking.virtual_service import HTTPMatchRequest, HTTPRedirect, HTTPRoute, VirtualService
from meshd.config.model.hosts import NameIndex
from meshd.config.model.mesh import Mesh
from meshd.config.model.resource import NamedResource
from meshd.config.model.routing.rules import gateways_of, routed_hosts
from meshd.config.validation.fields import HTTP
from meshd.config.yaml.document import Document

MAX_COMPARISONS: Final = 20_000
"""Of changed servers with other servers and routes. More would block the control plane for too long."""


@attrs.frozen
class _Server:
    """A server of Istio, or a listener of Gateway API."""

    gateway: str
    port: int
    protocol: str
    hosts: frozenset[str]
    bind: str = ""
    needs_routes: bool = True

    @property
    def kind(self) -> str:
        if self.protocol in HTTP:
            return "http"
        return "tls" if self.protocol in ("HTTPS", "TLS") else "tcp"

    def can_displace(self, other: _Server) -> bool:
        """Whether a proxy may omit one of two servers on the same port (``merge_servers``)."""
        if self.kind == "tcp" or (self.kind, self.bind) != (other.kind, other.bind):
            return True
        return self.kind == "tls" and not self.hosts.isdisjoint(other.hosts)


def affected_hosts(
    changed: Sequence[Document], old: Sequence[Document], mesh: Mesh, target_ports: Mapping[int, int]
) -> set[str] | None:
    """Return the hosts that changed Gateways can affect, and the services behind them; None if that can be any.

    Args:
        changed: The old and the new versions of the Gateways and ListenerSets.
        old: The resources before the change.
        mesh: The mesh before or after the change.
        target_ports: The ports on which gateways listen, by the ports of their Services.
    """
    existing = [server for each in mesh.gateways for server in _istio_servers(each)]
    changed_count = sum(1 for each in changed for _ in _servers(each))
    if changed_count * (len(existing) + len(mesh.virtual_services)) > MAX_COMPARISONS:
        return None
    hosts: set[str] = set()
    for document in changed:
        # The mesh no longer has the routes of Gateway API that the change has detached.
        may_lack_routes = not isinstance(document.resource, Gateway) and document in old
        for server in _servers(document):
            port = target_ports.get(server.port, server.port)
            neighbours = [each for each in existing if target_ports.get(each.port, each.port) == port]
            found = set(_hosts_on_port(server, neighbours, mesh))
            if may_lack_routes:
                found.update(server.hosts if found else ("*",))
            hosts.update(found)
    return None if "*" in hosts else hosts


def _hosts_on_port(server: _Server, neighbours: Sequence[_Server], mesh: Mesh) -> Iterator[str]:
    affected = (server, *filter(server.can_displace, neighbours))
    if not all(each.needs_routes for each in affected):
        yield "*"
    patterns = NameIndex((host, host) for each in affected for host in each.hosts)
    gateways = {each.gateway for each in (server, *neighbours)}
    for rule in mesh.virtual_services:
        if gateways.isdisjoint(gateways_of(rule)):
            continue
        names = map(str.lower, rule.resource.hosts)
        hosts = [host for host in names if any(patterns.overlapping(host))]
        if hosts:
            yield from routed_hosts(rule)
        if rule.resource.http:
            yield from hosts


def _servers(document: Document) -> Iterator[_Server]:
    if isinstance(document.resource, Gateway):
        yield from _istio_servers(NamedResource.of(document, document.resource))
    for each in getattr(document.resource, "listeners", ()):
        yield _Server("", each.port, each.protocol.upper(), frozenset({each.hostname or "*"}))


def _istio_servers(gateway: NamedResource[Gateway]) -> Iterator[_Server]:
    name = f"{gateway.namespace}/{gateway.name}"
    for each in gateway.resource.servers:
        hosts = frozenset(host.rpartition("/")[2].lower() for host in each.hosts)
        needs_routes = each.tls is None or each.tls.mode != ServerTLSmode.AUTO_PASSTHROUGH
        yield _Server(name, each.port.number, each.port.protocol.upper(), hosts, each.bind, needs_routes)


def redirect_loops(documents: Iterable[Document]) -> Iterator[tuple[str, str]]:
    """Yield the host and the target path of each redirect whose own rule matches that path."""
    for document in documents:
        if isinstance(document.resource, VirtualService):
            for path in filter(None, map(_loop_target, document.resource.http)):
                yield from ((host.lower(), path) for host in document.resource.hosts)


def _loop_target(route: HTTPRoute) -> str:
    redirect = route.redirect
    if redirect is None or redirect != HTTPRedirect(uri=redirect.uri, redirectCode=redirect.redirectCode):
        return ""
    is_loop = not route.match or any(_always_matches(each, redirect.uri) for each in route.match)
    return redirect.uri if is_loop else ""


def _always_matches(match: HTTPMatchRequest, path: str) -> bool:
    uri = match.uri
    if match != HTTPMatchRequest(name=match.name, uri=uri):
        return False
    if uri is None:
        return True
    return path.startswith(uri.prefix) if uri.prefix else path == uri.exact
