"""The snapshot of a sidecar without configuration: all traffic passes, without mutual TLS and policies. Pure.

Incoming requests go to the application. Outgoing requests go to their Host. Captured connections go to their original
destination. There is no identity, no mutual TLS and no policy.
"""

from __future__ import annotations

import attrs

from meshd.net.address import Address, is_ip_literal
from meshd.protocol.snapshot.cluster import Cluster, Discovery, Endpoint, EndpointGroup, Peer
from meshd.protocol.snapshot.listener import FilterChain, FilterChainMatch, HttpManager, Listener, TcpProxy
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.matching import HTTP_PROXY_TABLE
from meshd.protocol.snapshot.names import (
    INBOUND_PASSTHROUGH,
    PASSTHROUGH,
    VIRTUAL_INBOUND,
    VIRTUAL_OUTBOUND,
    inbound_cluster,
)
from meshd.protocol.snapshot.root import Snapshot, Telemetry
from meshd.protocol.snapshot.route import Forward, Route, RouteMatch, RouteTable, VirtualHost, WeightedCluster

HTTP2 = frozenset({"http2", "grpc", "grpc-web"})
OPAQUE = frozenset({"tcp", "tls", "https"})
VERSION = "plain"
"""The version of this snapshot. No control plane creates the same one."""


def plain_snapshot(
    upstream: Address | None, node: Peer, protocol: str = "", *, local: Address | None = None
) -> Snapshot:
    """A snapshot that forwards everything.

    Args:
        upstream: The application; None accepts no incoming requests.
        node: The workload, for metrics.
        protocol: The protocol of the application; "" when it is unknown.
        local: The only address for incoming requests; None uses the address of the process for ``virtualInbound``.
    """
    clusters = [Cluster(PASSTHROUGH, Discovery.ORIGINAL_DESTINATION)]
    listeners = [_listener(VIRTUAL_OUTBOUND, 15001, Direction.OUTBOUND, PASSTHROUGH, _outbound_manager())]
    tables = [_route_table(HTTP_PROXY_TABLE, PASSTHROUGH)]
    endpoints: list[EndpointGroup] = []
    if upstream is not None:
        name = inbound_cluster(upstream.port)
        clusters += [
            _application_cluster(name, upstream, protocol),
            Cluster(INBOUND_PASSTHROUGH, Discovery.ORIGINAL_DESTINATION),
        ]
        endpoints.append(EndpointGroup(name, (Endpoint(upstream.host, upstream.port),)))
        tables.append(_route_table(name, name))
        manager = HttpManager(route_table=name)
        inbound = _listener(VIRTUAL_INBOUND, 15006, Direction.INBOUND, name, manager, port=upstream.port)
        if protocol in OPAQUE:
            # Without detection, a server that sends first does not wait for its client.
            inbound = attrs.evolve(inbound, chains=tuple(each for each in inbound.chains if each.http is None))
        fallback = FilterChain(f"{VIRTUAL_INBOUND}-passthrough", tcp=TcpProxy(((INBOUND_PASSTHROUGH, 1),)))
        inbound = attrs.evolve(inbound, default_chain=fallback)
        listeners.append(inbound if local is None else _listener_at(inbound, local))
    return Snapshot(
        version=VERSION,
        listeners=tuple(sorted(listeners, key=lambda each: each.name)),
        route_tables=tuple(sorted(tables, key=lambda each: each.name)),
        clusters=tuple(sorted(clusters, key=lambda each: each.name)),
        endpoints=tuple(endpoints),
        telemetry=Telemetry(node=node),
    )


def local_listener_name(address: Address) -> str:
    """The name of a listener with its own address, as in Istio: ``127.0.0.1_15006``."""
    return f"{address.host}_{address.port}"


def _listener_at(listener: Listener, address: Address) -> Listener:
    return attrs.evolve(listener, name=local_listener_name(address), host=address.host, port=address.port)


def _application_cluster(name: str, upstream: Address, protocol: str) -> Cluster:
    discovery = Discovery.ENDPOINTS if is_ip_literal(upstream.host) else Discovery.DNS
    return Cluster(name, discovery, port=upstream.port, http2=protocol in HTTP2, client_protocol=not protocol)


def _outbound_manager() -> HttpManager:
    return HttpManager(route_table=HTTP_PROXY_TABLE, route_by_port=True)


def _route_table(name: str, cluster: str) -> RouteTable:
    route = Route("default", RouteMatch(), Forward((WeightedCluster(cluster),)))
    return RouteTable(name, (VirtualHost(name, ("*",), (route,)),))


def _listener(
    name: str, mesh_port: int, direction: Direction, cluster: str, manager: HttpManager, *, port: int = 0
) -> Listener:
    # The protocol is detected only at the port of the application. At other ports, the server may have to send first.
    port_match = FilterChainMatch(destination_port=port or mesh_port)
    http = FilterChain(
        f"{name}-http", attrs.evolve(port_match, application_protocols=("http/1.1", "h2c")), http=manager
    )
    opaque = TcpProxy(((cluster, 1),))
    return Listener(
        name,
        mesh_port,
        direction,
        (http, FilterChain(f"{name}-tcp", port_match, tcp=opaque)),
        default_destination_port=port,
        default_chain=FilterChain(f"{name}-catchall-tcp", tcp=opaque),
    )
