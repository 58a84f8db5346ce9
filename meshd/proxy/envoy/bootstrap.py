"""The bootstrap configuration with which Envoy starts: its node, its own limits, and the cluster from which it reads everything else. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from meshd.protocol.snapshot.cluster import Peer
from meshd.proxy.envoy.clusters import HTTP_OPTIONS
from meshd.proxy.envoy.context import CONFIGURATION, ENDPOINTS, EnvoyLimits, EnvoySockets
from meshd.proxy.envoy.values import Json, extension, typed

MOST: Final = 2**32 - 1
LARGEST_EXPRESSION: Final = 32768
"""The largest size of a regular expression, in RE2's instructions, as in Istio.

Envoy's default of 100 rejects many useful expressions.
"""
OWNER_ONLY: Final = 0o600


def bootstrap(node: str, peer: Peer, places: EnvoySockets, bounds: EnvoyLimits, buckets: Sequence[Json] = ()) -> Json:
    """The file with which an Envoy starts.

    Args:
        node: Its name.
        peer: The workload that it serves.
        places: The addresses of Envoy and of its configuration.
        bounds: The limits of the process.
        buckets: The buckets of histograms (``stats_config.buckets``).
    """
    made: Json = {
        "node": {"id": node, "cluster": f"{peer.app or peer.workload or 'proxy'}.{peer.namespace or 'default'}"},
        "admin": {"address": {"pipe": {"path": places.admin, "mode": OWNER_ONLY}}},
        "dynamic_resources": {
            "lds_config": places.source("lds", ""),
            "cds_config": places.source("cds", ""),
            "ads_config": {
                "api_type": "GRPC",
                "transport_api_version": "V3",
                "grpc_services": [{"envoy_grpc": {"cluster_name": ENDPOINTS}}],
                "set_node_on_first_message_only": True,
            },
        },
        "static_resources": {
            "clusters": [
                _reached(CONFIGURATION, places),
                _reached(ENDPOINTS, places) | {_OPTIONS: {HTTP_OPTIONS: _HTTP2}},
            ]
        },
        "layered_runtime": {"layers": [{"name": "meshd", "static_layer": _runtime()}]},
        "stats_config": {
            "use_all_default_tags": False,
            "stats_tags": [*_TAGS],
            "histogram_bucket_settings": [*buckets],
        },
    }
    if bounds.connections or bounds.memory:
        made["overload_manager"] = _overload(bounds)
    return made


_NAMED: Final = {
    "envoy.cluster_name": r"^cluster\.((.+?);\.)",
    "envoy.http_conn_manager_prefix": r"^http\.((.+?);\.)",
    "envoy.tcp_prefix": r"^tcp\.((.+?);\.)",
}
"""Extracts tags from the names of statistics.

Names of clusters and listeners contain dots. So each ends in a semicolon in names of statistics, as in Istio.
"""
_USUAL: Final = (
    "envoy.response_code",
    "envoy.response_code_class",
    "envoy.listener_address",
    "envoy.ssl_version",
    "envoy.ssl_cipher",
    "envoy.ssl_curve",
    "envoy.ssl_sigalg",
    "envoy.worker_id",
)
_TAGS: Final[tuple[Json, ...]] = (
    *({"tag_name": name, "regex": regex} for name, regex in _NAMED.items()),
    *({"tag_name": name} for name in _USUAL),
)


def _runtime() -> Json:
    return {"re2.max_program_size.error_level": LARGEST_EXPRESSION}


def _overload(bounds: EnvoyLimits) -> Json:
    """The actions under overload."""
    monitors = []
    if bounds.connections:
        kind = f"{_MONITORS}.downstream_connections.v3.DownstreamConnectionsConfig"
        name = "envoy.resource_monitors.global_downstream_max_connections"
        monitors.append(extension(name, kind, max_active_downstream_connections=bounds.connections))
    if not bounds.memory:
        return {"resource_monitors": monitors}
    heap = "envoy.resource_monitors.fixed_heap"
    monitors.append(extension(heap, f"{_MONITORS}.fixed_heap.v3.FixedHeapConfig", max_heap_size_bytes=bounds.memory))
    actions = [
        {"name": f"envoy.overload_actions.{action}", "triggers": [{"name": heap, "threshold": {"value": share}}]}
        for action, share in (("shrink_heap", 0.9), ("stop_accepting_requests", 1.0))
    ]
    return {"resource_monitors": monitors, "actions": actions}


_MONITORS: Final = "envoy.extensions.resource_monitors"
_OPTIONS: Final = "typed_extension_protocol_options"
_HTTP2: Final = typed(HTTP_OPTIONS, explicit_http_config={"http2_protocol_options": {}})


def _reached(name: str, places: EnvoySockets) -> Json:
    """The cluster of the control process. Each resource has its own open request there."""
    endpoint = {"endpoint": {"address": {"pipe": {"path": places.configuration}}}}
    most = {"max_connections": MOST, "max_pending_requests": MOST, "max_requests": MOST}
    return {
        "name": name,
        "alt_stat_name": f"{name};",
        "type": "STATIC",
        "connect_timeout": "5s",
        "load_assignment": {"cluster_name": name, "endpoints": [{"lb_endpoints": [endpoint]}]},
        "circuit_breakers": {"thresholds": [most]},
    }
