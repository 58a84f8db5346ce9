"""The servers of the Gateways that select a proxy, and the Gateways that have a running proxy. Pure.

Source: Istio's ``pilot/pkg/model/{gateway,push_context}.go`` (``mergeGateways``, ``resolvePorts``).

Older Gateways have priority. One address and port can have several servers with TLS, which the proxy distinguishes by
server name. It can also have plain HTTP, or one plain TCP server, for connections without TLS. After a plain-text
server, only plain HTTP beside plain HTTP can be added. A later server with a conflict is omitted completely; the same
applies to a TLS server with a host of an earlier one.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from http import HTTPStatus
from typing import Final

import attrs

from meshd.config.compiler.view import targets_of
from meshd.config.kinds.networking.proxies import Gateway, Server, ServerTLSmode
from meshd.config.model.discovery.membership import Target
from meshd.config.model.discovery.networks import balancer_addresses
from meshd.config.model.gateway_api.annotations import GATEWAY_NAME, GATEWAY_SERVICE
from meshd.config.model.gateway_api.infrastructure import MANAGED
from meshd.config.model.hosts import NameIndex, narrower_host
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import GATEWAY, ProxyAttributes
from meshd.config.model.replacement import (
    selects_labels,
)
from meshd.config.model.resource import NamedResource
from meshd.config.model.routing.rules import VisibleVirtualService
from meshd.config.yaml.annotations import REDIRECT_CODE_ANNOTATION
from meshd.config.yaml.document import Document
from meshd.protocol.snapshot.chains import is_any_address

PLAIN_HTTP: Final = frozenset({"HTTP", "HTTP2", "GRPC", "GRPC-WEB"})
PASSTHROUGH_MODES: Final = frozenset({ServerTLSmode.PASSTHROUGH, ServerTLSmode.AUTO_PASSTHROUGH})
MIN_INDEXED_HOSTS: Final = 16
"""Shorter lists of hosts are compared pair by pair."""

HTTP: Final = "http"
HTTPS: Final = "https"
TLS: Final = "tls"
SNI: Final = "sni"
TCP: Final = "tcp"


@attrs.frozen
class GatewayServerOnPort:
    """A server with its Gateway, on one port of the proxy."""

    gateway: NamedResource[Gateway]
    server: Server
    port: int
    """The port on which the proxy listens: the server's port, or the one to which the gateway's Service maps it."""

    @cached_property
    def name(self) -> str:
        """The name of its Gateway in VirtualServices."""
        return f"{self.gateway.namespace}/{self.gateway.name}"

    @cached_property
    def address(self) -> tuple[str, int]:
        """Different spellings of an address are the same address, so that each port has only one listener for it."""
        return "" if is_any_address(self.server.bind) else self.server.bind, self.port

    @cached_property
    def hosts(self) -> tuple[tuple[str, str], ...]:
        """For each host, the namespace of the accepted VirtualServices (``*`` for any) and the name."""
        return server_hosts(self.server, self.gateway.namespace)

    @cached_property
    def kind(self) -> str:
        """``http`` (plain), ``https`` (terminated), ``tls`` (terminated, then TCP), ``sni`` (passthrough) or ``tcp``."""
        return server_kind(self.server)

    @cached_property
    def table(self) -> str:
        """The name of its route table.

        Only HTTP and HTTPS have one; the others use the same form for the names of their chains.
        """
        port = self.server.port
        bind = f".{self.server.bind}" if self.server.bind else ""
        if self.kind == HTTP:
            return f"http.{self.port}{bind}"
        return f"{self.kind}.{port.number}.{port.name}.{self.gateway.name}.{self.gateway.namespace}{bind}"

    @cached_property
    def server_names(self) -> tuple[str, ...]:
        """The server names of its TLS connections, () for any."""
        names = sorted({host.lower() for _, host in self.hosts})
        return () if "*" in names else tuple(names)

    @property
    def redirect_status(self) -> int:
        """The status of its redirect to HTTPS; 0 if it has none."""
        if self.server.tls is None or not self.server.tls.httpsRedirect:
            return 0
        return int(self.gateway.annotations.get(REDIRECT_CODE_ANNOTATION, HTTPStatus.MOVED_PERMANENTLY))

    def common_hosts(self, bound: VisibleVirtualService) -> Iterator[str]:
        """The hosts of a VirtualService on this server: the more specific of its hosts and those of the server."""
        hosts = bound.hosts
        is_large = min(len(hosts), len(self.hosts)) >= MIN_INDEXED_HOSTS
        index = NameIndex((host, position) for position, host in enumerate(hosts)) if is_large else None
        for namespace, host in self.hosts:
            if namespace in {"*", bound.rule.namespace}:
                candidates = hosts if index is None else [hosts[each] for each in sorted({*index.overlapping(host)})]
                yield from filter(None, (narrower_host(host, bound_host) for bound_host in candidates))

    def shares_host(self, bound: VisibleVirtualService) -> bool:
        """Whether a VirtualService has any host of this server."""
        return any(self.common_hosts(bound))


def server_kind(server: Server) -> str:
    """See ``GatewayServerOnPort.kind``."""
    protocol = server.port.protocol.upper()
    tls = server.tls
    if protocol in PLAIN_HTTP:
        return HTTP
    if tls is None:
        return TCP
    if tls.mode in PASSTHROUGH_MODES:
        return SNI
    return HTTPS if protocol == "HTTPS" else TLS


def server_hosts(server: Server, owner: str) -> tuple[tuple[str, str], ...]:
    """See ``GatewayServerOnPort.hosts``. ``owner`` is the namespace of the Gateway."""
    # "*/*" accepts everything, whatever the other entries are (Istio).
    entries = ("*/*",) if "*/*" in server.hosts else server.hosts
    return tuple([_split_host(entry, owner) for entry in entries])


def _split_host(entry: str, owner: str) -> tuple[str, str]:
    namespace, slash, host = entry.rpartition("/")
    if not slash:
        return "*", host
    return owner if namespace == "." else namespace, host


def admits_namespace(entry: str, owner: str, namespace: str) -> bool:
    """Whether one host of a server accepts the VirtualServices of a namespace."""
    return _split_host(entry, owner)[0] in {"*", namespace}


def servers_of(
    gateways: Sequence[NamedResource[Gateway]], scope: ProxyAttributes, targets: tuple[Target, ...]
) -> Iterator[GatewayServerOnPort]:
    """The servers of all Gateways that select a proxy, older Gateways first.

    Args:
        gateways: All Gateways of the mesh.
        scope: The proxy.
        targets: The services of the proxy's workload.
    """
    labels = dict(scope.labels)
    named = {_gateway_namespace(each) for each in gateways if _label_names_gateway(each, labels)}
    namespaces = named & {scope.namespace} or named
    only_namespace = managed_namespace(scope.namespace, labels)
    for gateway in gateways:
        if only_namespace not in {None, gateway.namespace} and not gateway.gateway_api:
            continue
        service_hosts = gateway.annotations.get(GATEWAY_SERVICE)
        if service_hosts is not None:
            hosts = {host.strip() for host in service_hosts.split(",")}
            own_targets = [each for each in targets if each.service.host in hosts]
            own_targets = [each for each in own_targets if each.service.namespace == _gateway_namespace(gateway)]
            for server in gateway.resource.servers:
                for port in sorted({each.number for each in own_targets if each.port.number == server.port.number}):
                    yield GatewayServerOnPort(gateway, server, port)
            continue
        is_named = _label_names_gateway(gateway, labels)
        if _gateway_namespace(gateway) in namespaces if is_named else _selects(gateway, labels):
            for server in gateway.resource.servers:
                yield GatewayServerOnPort(gateway, server, _target_port(server.port.number, targets))


def managed_namespace(namespace: str, labels: Mapping[str, str]) -> str | None:
    """The only namespace whose Gateways of Istio a proxy serves; None if it serves those of all namespaces.

    A proxy that was started for a Gateway of the Gateway API can read the Secrets of its namespace. With a server on
    it, another namespace could use them (Istio's ``PILOT_ENABLE_STRICT_GATEWAY_MERGING``).
    """
    return namespace if MANAGED in labels and GATEWAY_NAME in labels else None


def _label_names_gateway(gateway: NamedResource[Gateway], labels: Mapping[str, str]) -> bool:
    """Whether a proxy's label names a Gateway of the Gateway API.

    A Gateway in the proxy's own namespace has priority over others with the same name.
    """
    return gateway.parent is not None and gateway.parent.name == labels.get(GATEWAY_NAME)


def _selects(gateway: NamedResource[Gateway], labels: Mapping[str, str]) -> bool:
    """Whether a Gateway's selector selects a proxy.

    A proxy with the name of a Gateway serves no other Gateway of the Gateway API. A Gateway that needs
    proxies of its own is not served by any other proxy.
    """
    is_dedicated = gateway.parent is not None and (GATEWAY_NAME in labels or gateway.parent.is_dedicated)
    return not is_dedicated and selects_labels(gateway.resource.selector.items(), labels)


def _gateway_namespace(gateway: NamedResource[Gateway]) -> str:
    """The namespace of the Gateway to which the listeners belong, also for those of ListenerSets."""
    return (gateway.parent or gateway).namespace


def _target_port(number: int, targets: Iterable[Target]) -> int:
    """The target port for a port of the proxy's services.

    This is the port itself if no service has it, or if no service wants the translation.
    """
    numbers = (each.number for each in targets if each.port.number == number and each.service.translates_ports)
    return next(numbers, number)


def merge_servers(placed: Iterable[GatewayServerOnPort]) -> dict[tuple[str, int], list[GatewayServerOnPort]]:
    """Servers by address and port. In a conflict, the first one counts."""
    by_address: dict[tuple[str, int], list[GatewayServerOnPort]] = {}
    plaintext: dict[tuple[str, int], GatewayServerOnPort] = {}
    taken: dict[tuple[str, int], set[tuple[str, str]]] = {}
    tables: set[str] = set()
    for each in placed:
        address = each.address
        if each.server.tls is not None:
            hosts = taken.setdefault(address, set())
            if not hosts.isdisjoint(each.hosts):
                continue
            hosts.update(each.hosts)
        if each.kind == HTTPS:
            if each.table in tables:
                continue
            tables.add(each.table)
        # After a plain-text server, only HTTP can be added to HTTP.
        if address in plaintext and not plaintext[address].kind == each.kind == HTTP:
            continue
        if each.kind in {HTTP, TCP}:
            plaintext.setdefault(address, each)
        by_address.setdefault(address, []).append(each)
    return by_address


def served_gateways(
    mesh: Mesh, services: Iterable[Document], proxies: Iterable[ProxyAttributes]
) -> Mapping[tuple[str, str], tuple[str, ...]]:
    """Addresses by the Gateway's namespace and name.

    Args:
        mesh: The mesh.
        services: Its Services, whose load balancers have the addresses that clients use.
        proxies: All running proxies; only gateways count.
    """
    balancers = {(each.namespace, each.name): balancer_addresses(each) for each in services}
    gateways: dict[tuple[str, str], dict[str, None]] = {}
    for scope in proxies:
        if scope.kind != GATEWAY:
            continue
        targets = targets_of(mesh, scope)
        addresses = _addresses(scope, targets, balancers)
        for placed in servers_of(mesh.gateways, scope, targets):
            if (parent := placed.gateway.parent) is not None:
                gateways.setdefault((parent.namespace, parent.name), {}).update(dict.fromkeys(addresses))
    return {key: tuple(sorted(addresses)) for key, addresses in gateways.items()}


def _addresses(
    scope: ProxyAttributes, targets: Iterable[Target], balancers: Mapping[tuple[str, str], tuple[str, ...]]
) -> tuple[str, ...]:
    """The addresses of load balancers for a proxy, else those of its Services, else its own."""
    services = {(each.service.namespace, each.service.name): each.service for each in targets}
    external = tuple(address for key in services for address in balancers.get(key, ()))
    internal = tuple(address for service in services.values() for address in service.addresses)
    return external or internal or ((scope.address,) if scope.address else ())
