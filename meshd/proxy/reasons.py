"""Explains why a request or connection has no destination: a wrong or blocked host, port or subset. Pure.

``meshd explain`` uses the same texts.
"""

from __future__ import annotations

from collections.abc import Iterable

from meshd.errors import ConfigError
from meshd.net.address import Address
from meshd.net.http.headers import RequestHead
from meshd.protocol.snapshot.addresses import OUTBOUND
from meshd.protocol.snapshot.cluster import Cluster
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import OUTBOUND_BLACK_HOLE, bound_host, parse_cluster_name
from meshd.proxy.addresses import parse_authority_address
from meshd.proxy.dns.records import format_ports, similar_services_hint, unreachable_port_reason
from meshd.request.exchange import ConnectionInfo


def missing_destination_reason(clusters: Iterable[Cluster], cluster: str, missing: Iterable[tuple[str, str]]) -> str:
    """Why the destination of a route does not exist, and how to correct it.

    Args:
        clusters: All clusters of the proxy.
        cluster: The name of the missing one.
        missing: The reasons from the control plane (``Forward.missing``).
    """
    if reason := dict(missing).get(cluster):
        return reason
    parts = parse_cluster_name(cluster)
    if parts is None:
        return f"the route's destination {cluster} does not exist: correct the destination"
    _, port, subset, host = parts
    clusters = tuple(clusters)
    service_clusters = [each for each in clusters if each.service == host and each.name.startswith(OUTBOUND)]
    if service_clusters and subset and any(str(each.port) == port for each in service_clusters):
        return (
            f"{host} exists, but no DestinationRule defines its subset {subset}: define the subset, or correct the"
            " destination of the route"
        )
    if service_clusters:
        return (
            f"{host} exists, but it has no port {port}; its ports are {format_ports(sorted({each.port for each in service_clusters}))}: correct the port of the"
            " route's destination"
        )
    return (
        f"the route's destination {host} does not exist: no Service or ServiceEntry that this proxy can use has this"
        f" host{similar_services_hint(clusters, host)}. Correct the host, or add the service"
    )


def wanted_address(request: RequestHead) -> Address:
    """The host and the port of a request, also if they are not valid."""
    try:
        return parse_authority_address(request)
    except ConfigError:
        return Address(request.authority.decode("ascii", "replace"), 80)


def blocked_host_reason(clusters: Iterable[Cluster], request: RequestHead, namespace: str) -> str:
    """Why a request to an unknown host is refused (``outboundTrafficPolicy: REGISTRY_ONLY``), and how to allow it."""
    clusters = tuple(clusters)
    target = wanted_address(request)
    return unreachable_port_reason(
        clusters, target.host, target.port, namespace, external=True
    ) or _not_registered_reason(target.host, similar_services_hint(clusters, target.host))


def closed_connection_reason(clusters: Iterable[Cluster], info: ConnectionInfo, namespace: str) -> str:
    """Why a connection has no destination (Istio's ``BlackHoleCluster``), and how to change that."""
    clusters = tuple(clusters)
    if host := bound_host(info.listener):
        return _bind_reason(clusters, host, int(info.listener.rpartition("_")[2]), namespace)
    if info.direction is Direction.INBOUND:
        return f"port {info.destination_port} is a port of this proxy itself: connect to the application's port"
    if info.chain.startswith(OUTBOUND_BLACK_HOLE):
        return (
            "the outbound port of this proxy is an HTTP proxy, and the client did not send HTTP: for other protocols,"
            " connect to a local port of the service ($MESH_NAME_URL in `meshd up`, or else --bind SERVICE:PORT=ADDRESS)"
        )
    if not info.server_name:
        return _not_registered_reason(str(info.local), "")
    other_ports = (cluster for cluster in clusters if cluster.port != info.destination_port)
    reason = unreachable_port_reason(other_ports, info.server_name, info.destination_port, namespace, external=True)
    return reason or _not_registered_reason(info.server_name, "")


def _bind_reason(clusters: tuple[Cluster, ...], host: str, port: int, namespace: str) -> str:
    if reason := unreachable_port_reason(clusters, host, port, namespace, external=True):
        return f"{reason}: this local port leads to {host}:{port}, so correct that or the Service"
    return (
        f"this local port for {host}:{port} names a service that does not exist{similar_services_hint(clusters, host)}:"
        " correct the name, or add the service"
    )


def _not_registered_reason(host: str, similar: str) -> str:
    return (
        f"{host} is not a service of the mesh{similar}, and outboundTrafficPolicy is REGISTRY_ONLY: add a ServiceEntry"
        " for this host"
    )
