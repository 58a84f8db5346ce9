"""The addresses from which and to which a sidecar connects to its application. Pure.

Applications trust callers from 127.0.0.1, and protect ports by listening only there. So a sidecar with captured
traffic connects to the address that the caller used, from 127.0.0.6 or, in the mode TPROXY, from the caller's address.
Only ``defaultEndpoint`` of a Sidecar resource leads to loopback.

An application on loopback sees HTTP requests from 127.0.0.1, because it must trust its proxy's headers. Over TCP, it
sees only the callers of its own machine there.

The sidecar changes its snapshot itself.

Source: Istio since 1.10, ``buildInboundCluster`` in ``pilot/pkg/networking/core/cluster_builder.go``.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Final

import attrs

from meshd.net.address import is_loopback
from meshd.protocol.snapshot.cluster import Cluster, Discovery, Endpoint, EndpointGroup
from meshd.protocol.snapshot.listener import FilterChain, Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import VIRTUAL_INBOUND
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import Forward

SOURCE_IPV4: Final = "127.0.0.6"
SOURCE_IPV6: Final = "::6"
"""The rules of ``meshd capture`` let connections from these addresses pass. They also add the second one to the machine."""
CALLED_HOST: Final = "0.0.0.0"  # noqa: S104 - never bound
"""The application's host that a sidecar with captured traffic registers. It stands for the address that a caller used."""
TCP_SUBSET: Final = "tcp"
"""In the name of Envoy's second cluster for a port that gets both HTTP and TCP."""


def capture_source(host: str) -> str:
    """The source address for a connection to this address of the application."""
    return SOURCE_IPV6 if ":" in host else SOURCE_IPV4


def with_original_destinations(snapshot: Snapshot) -> Snapshot:
    """The snapshot for captured traffic, in which inbound clusters lead to the address that the caller used."""
    applications = {group.cluster: group.endpoints[0] for group in snapshot.endpoints if _is_inbound_cluster(group)}
    listener_ports = {
        listener.port
        for listener in snapshot.listeners
        if listener.direction is Direction.INBOUND and listener.name != VIRTUAL_INBOUND
    }
    changed: dict[str, Cluster] = {}
    groups: dict[str, tuple[Endpoint, ...]] = {}
    for cluster in snapshot.clusters:
        endpoint = applications.get(cluster.name)
        if endpoint is None or is_loopback(endpoint.host):
            continue
        if endpoint.host != CALLED_HOST:
            changed[cluster.name] = attrs.evolve(cluster, source_address=capture_source(endpoint.host))
        elif endpoint.port in listener_ports:
            # With `captureMode: NONE`, the sidecar itself listens at the address that the caller used.
            changed[cluster.name] = attrs.evolve(cluster, source_address=SOURCE_IPV4)
            groups[cluster.name] = (attrs.evolve(endpoint, host="127.0.0.1"),)
        else:
            changed[cluster.name] = attrs.evolve(cluster, discovery=Discovery.ORIGINAL_DESTINATION, port=endpoint.port)
            groups[cluster.name] = ()
    return attrs.evolve(
        snapshot,
        clusters=tuple(changed.get(cluster.name, cluster) for cluster in snapshot.clusters),
        endpoints=tuple(
            EndpointGroup(group.cluster, groups[group.cluster]) if group.cluster in groups else group
            for group in snapshot.endpoints
        ),
    )


def with_original_sources(snapshot: Snapshot) -> Snapshot:
    """The snapshot in which the application sees the addresses of its callers."""
    clusters = (attrs.evolve(each, original_source=True) if each.inbound else each for each in snapshot.clusters)
    return attrs.evolve(snapshot, clusters=tuple(clusters))


def loopback_ports(snapshot: Snapshot) -> frozenset[int]:
    """The ports at which the application is called on loopback. The kernel accepts only local sources there."""
    endpoints = (group.endpoints[0] for group in snapshot.endpoints if _is_inbound_cluster(group))
    return frozenset(each.port for each in endpoints if is_loopback(each.host))


def with_source_address(snapshot: Snapshot, source: str) -> Snapshot:
    """The snapshot in which all connections to the application come from ``source``."""
    clusters = (
        attrs.evolve(cluster, source_address=source) if cluster.inbound else cluster for cluster in snapshot.clusters
    )
    return attrs.evolve(snapshot, clusters=tuple(clusters))


def needs_remote_source(cluster: Cluster) -> bool:
    """Whether the proxy chooses the source for TCP callers of other machines.

    With the PROXY protocol, the application trusts loopback as its proxy, and gets the caller's address from it.
    """
    return not cluster.source_address and not cluster.proxy_protocol


def with_tcp_sources(snapshot: Snapshot, find_source: Callable[[str], str]) -> Snapshot:
    """The snapshot for Envoy, which has one source address for each cluster, and so for all TCP callers.

    ``find_source`` returns the source for an address of a server, or "" if the kernel may choose it.
    """
    listeners = (listener for listener in snapshot.listeners if listener.direction is not Direction.OUTBOUND)
    chains = [chain for listener in listeners for chain in listener.every_chain]
    for_tcp = {name for chain in chains if chain.tcp is not None for name, _ in chain.tcp.clusters}
    if not for_tcp:
        return snapshot
    groups = {group.cluster: group for group in snapshot.endpoints if group.cluster in for_tcp}
    for_http = _routed_clusters(snapshot, {chain.http.route_table for chain in chains if chain.http is not None})
    clusters = {cluster.name: cluster for cluster in snapshot.clusters}
    copies: dict[str, str] = {}
    for name in sorted(groups.keys() & clusters.keys()):
        cluster = clusters[name]
        source = _tcp_source(cluster, groups[name], find_source)
        if not source:
            continue
        changed = attrs.evolve(cluster, source_address=source)
        if name in for_http:
            copies[name] = _tcp_name(name)
            changed = attrs.evolve(changed, name=copies[name])
        clusters[changed.name] = changed
    return attrs.evolve(
        snapshot,
        listeners=tuple(_with_tcp_clusters(listener, copies) for listener in snapshot.listeners),
        clusters=tuple(clusters.values()),
        endpoints=(*snapshot.endpoints, *(attrs.evolve(groups[name], cluster=copy) for name, copy in copies.items())),
    )


def _tcp_source(cluster: Cluster, group: EndpointGroup, find_source: Callable[[str], str]) -> str:
    if not needs_remote_source(cluster):
        return ""
    # A sidecar learns from the handshake that a caller is remote.
    servers = (endpoint.host for endpoint in group.endpoints if not cluster.uses_mesh_mtls(endpoint))
    return next(filter(None, map(find_source, servers)), "")


def _routed_clusters(snapshot: Snapshot, table_names: Collection[str]) -> set[str]:
    """The clusters that get the requests of some route tables. An inbound table has the name of its cluster."""
    tables = (table for table in snapshot.route_tables if table.name in table_names)
    actions = (route.action for table in tables for host in table.virtual_hosts for route in host.routes)
    routed = {target.cluster for action in actions if isinstance(action, Forward) for target in action.clusters}
    return routed.union(table_names)


def _tcp_name(cluster: str) -> str:
    start, _, host = cluster.rpartition("|")
    # No subset of a user has a tilde.
    return f"{start}{TCP_SUBSET}|{host}" if cluster.startswith("inbound|") else f"{start}~{TCP_SUBSET}|{host}"


def _with_tcp_clusters(listener: Listener, names: Mapping[str, str]) -> Listener:
    def renamed(chain: FilterChain) -> FilterChain:
        if chain.tcp is None:
            return chain
        clusters = tuple((names.get(name, name), weight) for name, weight in chain.tcp.clusters)
        return attrs.evolve(chain, tcp=attrs.evolve(chain.tcp, clusters=clusters))

    if listener.direction is Direction.OUTBOUND:
        return listener
    default = listener.default_chain and renamed(listener.default_chain)
    return attrs.evolve(listener, chains=tuple(map(renamed, listener.chains)), default_chain=default)


def _is_inbound_cluster(group: EndpointGroup) -> bool:
    return group.cluster.startswith("inbound|") and bool(group.endpoints)
