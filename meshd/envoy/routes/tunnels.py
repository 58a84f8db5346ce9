"""The CONNECT routes of an explicit proxy. Pure.

meshd treats the content of a tunnel as a captured connection to the named address. Envoy forwards the bytes, so it must
know their destination by that name alone: it is that of a TLS connection for the name. If the tunnel may contain
requests with their own routes, as gRPC libraries send them, it leads back to the explicit proxy, which reads them.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Container, Iterable, Iterator, Mapping
from typing import Final

import attrs

from meshd.envoy.routes.servers import ServerNames
from meshd.envoy.tls import tunnel_alpn
from meshd.envoy.values import Json, duration
from meshd.protocol.snapshot.chains import ConnectionProperties, is_any_address, select_chain
from meshd.protocol.snapshot.cluster import Cluster, Endpoint, EndpointGroup
from meshd.protocol.snapshot.listener import FilterChain, Listener, TcpProxy
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import VIRTUAL_OUTBOUND
from meshd.protocol.snapshot.route import VirtualHost

OWN_PORT_PREFIX: Final = "meshd-own-port-"
"""The prefix of the clusters that lead back to an explicit proxy."""


@attrs.frozen
class Tunnel:
    """The destinations of the tunnels to one name."""

    tcp: TcpProxy | None = None
    """That of TLS; None if there is none."""
    has_http: bool = False
    """Whether a captured connection would be read as HTTP, if it began with a request."""
    ranges: tuple[tuple[str, Tunnel], ...] = ()
    """Other destinations for ranges of addresses, each with an expression for its authorities."""


def own_port_cluster(host: str, port: int) -> tuple[Cluster, EndpointGroup]:
    """The cluster that leads to the explicit proxy with this address."""
    name = f"{OWN_PORT_PREFIX}{port}"
    if not host or is_any_address(host):
        host = "127.0.0.1"
    return Cluster(name), EndpointGroup(name, (Endpoint(host, port),))


Tunnels = Mapping[str, Tunnel]
"""Destinations by ``HOST:PORT``, where either may be ``*``."""
Targets = tuple[tuple[str, TcpProxy], ...]
"""Destinations in their order, each with an expression for its authorities; "" for all."""

WILDCARD: Final = "*"
IDLE_TIMEOUT: Final = 3600.0
"""The idle timeout of a tunnel in seconds, if none is configured (Envoy's default for opaque connections)."""
_SERVICE_INFIX: Final = ".svc."


def tunnels(listeners: Iterable[Listener], namespace: str = "") -> Tunnels:
    """The destinations of CONNECT requests, for a client in a namespace."""
    proxies: dict[str, Tunnel] = {}
    by_short_name: dict[str, Tunnel] = {}
    by_full_name: dict[str, Tunnel] = {}
    for listener in listeners:
        if listener.direction is not Direction.OUTBOUND or listener.service.startswith(WILDCARD):
            continue
        if host := listener.service.lower():
            tunnel = _tunnel_target(listener, ConnectionProperties(listener.port, host, "tls"))
            by_full_name[f"{host}:{listener.port}"] = tunnel
            by_short_name |= {f"{name}:{listener.port}": tunnel for name in _short_names(host, namespace)}
            continue
        if listener.name == VIRTUAL_OUTBOUND:
            proxies[WILDCARD] = _tunnel_target(listener, ConnectionProperties(transport_protocol="tls"))
            continue
        if listener.bound and not listener.host:
            # The port of a ``--bind`` is only for its own clients.
            continue
        ip = "" if is_any_address(listener.host) else listener.host
        properties = ConnectionProperties(listener.port, transport_protocol="tls", destination_ip=ip)
        tunnel = _tunnel_target(listener, properties)
        if ip:
            address = f"[{ip}]" if ":" in ip else ip
            proxies[f"{address}:{listener.port}"] = tunnel
            continue
        proxies[f"*:{listener.port}"] = attrs.evolve(tunnel, ranges=tuple(_address_ranges(listener, properties)))
        servers = ServerNames(listener)
        for name in (name for chain in listener.chains for name in chain.match.server_names):
            host = name.replace("*", "x")
            proxies[f"{name}:{listener.port}"] = _tunnel_target(
                servers.narrowed(host), attrs.evolve(properties, server_name=host)
            )
    return proxies | by_short_name | by_full_name


def _tunnel_target(listener: Listener, properties: ConnectionProperties) -> Tunnel:
    plaintext = attrs.evolve(properties, transport_protocol="raw_buffer", application_protocols=("http/1.1",))
    plaintext_chain, chain = select_chain(listener, plaintext), select_chain(listener, properties)
    has_http = plaintext_chain is not None and plaintext_chain.http is not None
    if chain is None or chain.tls is not None or chain.filters:
        return Tunnel(None, has_http)
    return Tunnel(chain.tcp, has_http)


def _address_ranges(listener: Listener, properties: ConnectionProperties) -> Iterator[tuple[str, Tunnel]]:
    """The listener's ranges of IPv4 addresses, the narrowest first. IPv6 has too many spellings for an expression."""
    by_network: dict[ipaddress.IPv4Network, list[FilterChain]] = {}
    for chain in listener.chains:
        for text in chain.match.prefix_ranges:
            if ":" not in text:
                by_network.setdefault(ipaddress.IPv4Network(text, strict=False), []).append(chain)
    for network in sorted(by_network, key=lambda network: -network.prefixlen):
        octets = map(_number_regex, network[0].packed, network[-1].packed)
        narrowed = attrs.evolve(listener, chains=tuple(by_network[network]))
        target = _tunnel_target(narrowed, attrs.evolve(properties, destination_ip=str(network[0])))
        yield r"\.".join(octets) + ":[0-9]+", target


def _number_regex(first: int, last: int) -> str:
    if (first, last) == (0, 255):
        return "(?:25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])"
    return f"(?:{'|'.join(map(str, range(first, last + 1)))})"


def _short_names(host: str, namespace: str) -> Iterator[str]:
    """``db.shop``, ``db.shop.svc`` and, in its namespace, ``db``."""
    short, inside, _ = host.partition(_SERVICE_INFIX)
    if inside:
        yield from (short, f"{short}.svc")
        name, _, owner = short.partition(".")
        if owner == namespace:
            yield name


def tunnel_targets(tunnel: Tunnel, host: VirtualHost, own_port: int) -> Targets:
    """Where the tunnels to a name of this virtual host lead."""
    has_own_routes = bool(host.service) or any(route.origin.resource for route in host.routes)
    targets = []
    for authorities, target in (*tunnel.ranges, ("", tunnel)):
        tcp = target.tcp
        if target.has_http and (has_own_routes or tcp is None):
            tcp = TcpProxy.to(f"{OWN_PORT_PREFIX}{own_port}") if own_port else None
        if tcp is None:
            # A later route would get these tunnels, and bypass the filters of their chain.
            break
        targets.append((authorities, tcp))
    return tuple(targets)


def connect_routes(targets: Targets, mesh_clusters: Container[str]) -> Iterator[Json]:
    """The routes of a virtual host for CONNECT requests to its hosts."""
    for authorities, tcp in targets:
        route = _connect_route(tcp, mesh_clusters)
        if authorities:
            route["match"]["headers"] = [{"name": ":authority", "string_match": {"safe_regex": {"regex": authorities}}}]
        yield route


def _connect_route(tcp: TcpProxy, mesh_clusters: Container[str]) -> Json:
    alpn = {name: tunnel_alpn() for name, _ in tcp.clusters if name in mesh_clusters}
    clusters = [{"name": name, "weight": weight, **alpn.get(name, {})} for name, weight in tcp.clusters]
    only = tcp.clusters[0][0] if len(clusters) == 1 else ""
    destination = {"cluster": only} if only else {"weighted_clusters": {"clusters": clusters}}
    return {
        "name": "connect",
        "match": {"connect_matcher": {}},
        **alpn.get(only, {}),
        "route": {
            **destination,
            "timeout": "0s",
            "idle_timeout": duration(tcp.idle_timeout or IDLE_TIMEOUT),
            "upgrade_configs": [{"upgrade_type": "CONNECT", "connect_config": {}}],
        },
    }
