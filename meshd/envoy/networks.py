"""The way to instances in other networks. Pure.

Envoy keeps only one endpoint for each address, so several instances cannot have the address of their gateway. Each gets
an internal address instead. Its listener forwards the encrypted connection to a cluster of the network's gateways.

Source: Envoy's documentation of internal listeners, "Endpoint disambiguation".
"""

from __future__ import annotations

from typing import Final
from zlib import crc32

from meshd.envoy.values import Json, extension
from meshd.protocol.snapshot.cluster import (
    Balancing,
    Cluster,
    ConnectionLimits,
    Endpoint,
    EndpointGroup,
    OutlierDetection,
    RemoteNetwork,
)

NETWORK_PREFIX: Final = "meshd-network-"
INTERNAL_LISTENERS: Final = extension(
    "envoy.bootstrap.internal_listener", "envoy.extensions.bootstrap.internal_listener.v3.InternalListener"
)
GATEWAY_CONNECT_TIMEOUT: Final = 1.5
"""Seconds until the next gateway is tried. Linux repeats a lost SYN after one second."""
_EJECT_AT_ONCE: Final = OutlierDetection(consecutive_5xx=1, max_ejection_percent=100, min_health_percent=1)
"""Envoy's further attempts for a TCP connection avoid only ejected endpoints. If all are ejected, it uses all."""


def network_resource_name(network: RemoteNetwork) -> str:
    """The name of the listener and of the cluster. The instances of one network can have different gateways."""
    return f"{NETWORK_PREFIX}{network.name}-{crc32(repr(network.gateways).encode()):08x}"


def internal_address(endpoint: Endpoint, network: RemoteNetwork) -> Json:
    """The ``Address`` of an instance."""
    address = {"server_listener_name": network_resource_name(network), "endpoint_id": endpoint.name}
    return {"envoy_internal_address": address}


def network_listener(network: RemoteNetwork) -> Json:
    """The ``Listener`` of these addresses. The cluster of the service decides when a connection is idle."""
    name = network_resource_name(network)
    tcp_proxy = extension(
        "envoy.filters.network.tcp_proxy",
        "envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy",
        stat_prefix=f"{name};",
        cluster=name,
        max_connect_attempts=len(network.gateways),
        idle_timeout="0s",
    )
    return {"name": name, "stat_prefix": name, "internal_listener": {}, "filter_chains": [{"filters": [tcp_proxy]}]}


def gateway_cluster(network: RemoteNetwork, members: str) -> tuple[Cluster, EndpointGroup]:
    """The cluster of a network's gateways. With new ``members``, a restarted gateway is no longer ejected."""
    name = network_resource_name(network)
    group = EndpointGroup(name, tuple(Endpoint(host, port, members=members) for host, port in network.gateways))
    if len(network.gateways) == 1:
        return Cluster(name), group
    limits = ConnectionLimits(connect_timeout=GATEWAY_CONNECT_TIMEOUT)
    return Cluster(name, balancing=Balancing.ROUND_ROBIN, limits=limits, outlier_detection=_EJECT_AT_ONCE), group
