"""Finds the URLs at which gateways publish the services of a namespace, for the links of an intercept. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from meshd.config.documents.publish import pattern_host
from meshd.config.kinds.networking.proxies import Server
from meshd.config.kinds.networking.virtual_service import HTTPMatchRequest
from meshd.config.model.hosts import namespace_of, narrower_host, overlaps, resolve
from meshd.config.model.mesh import Mesh
from meshd.config.model.routing.rules import gateways_of

MAX_SITES: Final = 3
_DEFAULT_PORTS: Final = {"http": 80, "https": 443}


def site_urls(mesh: Mesh, service_host: str, listen_ports: Mapping[int, int]) -> tuple[str, ...]:
    """One URL for each host. A site for all hosts has the host ``*``.

    ``listen_ports``: the real ports of the gateway, by the ports of Gateways.
    """
    servers = {f"{each.namespace}/{each.name}": each.resource.servers for each in mesh.gateways}
    namespace = namespace_of(service_host)
    found = []
    for rule in mesh.virtual_services:
        own_servers = [server for name in gateways_of(rule) for server in servers.get(name, ())]
        for http in rule.resource.http if own_servers else ():
            called = {resolve(each.destination.host, rule.namespace) for each in http.route}
            if namespace not in map(namespace_of, called):
                continue
            match = http.match[0] if http.match else HTTPMatchRequest()
            path = (match.uri.exact or match.uri.prefix or "/") if match.uri else "/"
            for scheme, host, port in _origins(rule.resource.hosts, match, own_servers):
                real_port = listen_ports.get(port) or port
                authority = host if real_port == _DEFAULT_PORTS[scheme] else f"{host}:{real_port}"
                # The cookie is for the whole host, so its front page is the most useful link.
                rank = (len(path), scheme != "https", service_host not in called)
                found.append((rank, host, f"{scheme}://{authority}{path}"))
    by_host: dict[str, str] = {}
    for _, host, url in sorted(found):
        by_host.setdefault(host, url)
    return tuple(by_host.values())[:MAX_SITES]


def _origins(
    hosts: Sequence[str], match: HTTPMatchRequest, servers: Sequence[Server]
) -> Iterator[tuple[str, str, int]]:
    """Yield the scheme, host and port with which clients reach a rule."""
    if match.authority is not None:
        hosts = (match.authority.exact or pattern_host(match.authority.regex or "*"),)
    for server in servers:
        scheme = server.port.protocol.lower()
        for served in (each.rpartition("/")[2] for each in server.hosts) if scheme in _DEFAULT_PORTS else ():
            narrowed = (narrower_host(host, served) for host in hosts if overlaps(host, served))
            for host in filter(None, narrowed):
                if host == "*" or host.replace(".", "").replace("-", "").isalnum():
                    yield scheme, host, server.port.number
