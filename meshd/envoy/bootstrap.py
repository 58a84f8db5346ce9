"""The bootstrap configuration of Envoy: its node, its limits, and the cluster for all other resources. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from meshd.envoy.clusters import HTTP_OPTIONS
from meshd.envoy.context import CONFIGURATION_CLUSTER, ENDPOINTS_CLUSTER, POLICIES_CLUSTER, EnvoyLimits, EnvoySockets
from meshd.envoy.filters.admission import RUNTIME_FLAGS
from meshd.envoy.networks import INTERNAL_LISTENERS
from meshd.envoy.values import Json, extension, typed
from meshd.protocol.snapshot.cluster import Peer
from meshd.telemetry.attributes import node_metadata

UNLIMITED: Final = 2**32 - 1
MAX_REGEX_SIZE: Final = 32768
"""The largest size of a regular expression, in RE2's instructions, as in Istio.

Envoy's default of 100 rejects many useful expressions.
"""
SUPERVISOR_TIMEOUT: Final = 10
"""Seconds for the supervisor to answer a ping. Then the requests that wait for its decision get 503."""
OWNER_ONLY: Final = 0o600
FORWARDED_MARK: Final = {"level": 0, "name": 24, "int_value": 1, "state": "STATE_PREBIND"}
"""``IP_BIND_ADDRESS_NO_PORT``, which ``mark_forwarded`` in ``net/linux.py`` sets in meshd's own proxy."""
_RUNTIME: Final = {
    "re2.max_program_size.error_level": MAX_REGEX_SIZE,
    **RUNTIME_FLAGS,
    # meshd's own proxy exports spans within a second. Envoy's default is five.
    "tracing.opentelemetry.flush_interval_ms": 1000,
    "tracing.zipkin.flush_interval_ms": 1000,
    # Otherwise the end of a connection to another network can become a reset, which discards the rest of an upload.
    # The mutual TLS inside still shows whether the data is complete.
    "envoy.reloadable_features.enable_send_rst_on_user_space_socket": False,
}


def bootstrap(
    node: str,
    peer: Peer,
    sockets: EnvoySockets,
    limits: EnvoyLimits,
    buckets: Sequence[Json] = (),
    *,
    marks_sockets: bool = False,
) -> Json:
    """The file with which an Envoy starts.

    Args:
        node: Its name.
        peer: The workload that it serves.
        sockets: The addresses of Envoy and of its configuration.
        limits: The limits of the process.
        buckets: The buckets of histograms (``stats.buckets``).
        marks_sockets: Whether Envoy's clients must not count as its user at admin ports (``net/access.py``).
    """
    result: Json = {
        "node": {
            "id": node,
            "cluster": f"{peer.app or peer.workload or 'proxy'}.{peer.namespace or 'default'}",
            "metadata": node_metadata(peer),
        },
        "admin": {"address": {"pipe": {"path": sockets.admin, "mode": OWNER_ONLY}}},
        "bootstrap_extensions": [INTERNAL_LISTENERS],
        "dynamic_resources": {
            "lds_config": sockets.source("lds", ""),
            "cds_config": sockets.source("cds", ""),
            "ads_config": {
                "api_type": "GRPC",
                "transport_api_version": "V3",
                "grpc_services": [{"envoy_grpc": {"cluster_name": ENDPOINTS_CLUSTER}}],
                "set_node_on_first_message_only": True,
            },
        },
        "static_resources": {
            "clusters": [
                _control_cluster(CONFIGURATION_CLUSTER, sockets),
                _control_cluster(ENDPOINTS_CLUSTER, sockets) | {_OPTIONS: {HTTP_OPTIONS: _HTTP2}},
                _control_cluster(POLICIES_CLUSTER, sockets) | {_OPTIONS: {HTTP_OPTIONS: _HTTP2_WITH_PINGS}},
            ]
        },
        "layered_runtime": {"layers": [{"name": "meshd", "static_layer": _RUNTIME}]},
        "stats_config": {
            "use_all_default_tags": False,
            "stats_tags": [*_TAGS],
            "histogram_bucket_settings": [*buckets],
        },
    }
    if marks_sockets:
        result["cluster_manager"] = {"upstream_bind_config": {"socket_options": [FORWARDED_MARK]}}
    if limits.connections or limits.memory:
        result["overload_manager"] = _overload_manager(limits)
    return result


_NAME_TAGS: Final = {
    "envoy.cluster_name": r"^cluster\.((.+?);\.)",
    "envoy.http_conn_manager_prefix": r"^http\.((.+?);\.)",
    "envoy.filters_name": r"^extension_config_discovery\.http_filter\.((.+?);\.)",
    "envoy.tcp_prefix": r"^tcp\.((.+?);\.)",
}
"""Extracts tags from the names of statistics.

Names of clusters and listeners contain dots. So each ends in a semicolon in names of statistics, as in Istio.
"""
_DEFAULT_TAGS: Final = (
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
    *({"tag_name": name, "regex": regex} for name, regex in _NAME_TAGS.items()),
    *({"tag_name": name} for name in _DEFAULT_TAGS),
)


def _overload_manager(limits: EnvoyLimits) -> Json:
    monitors = []
    if limits.connections:
        kind = f"{_MONITORS}.downstream_connections.v3.DownstreamConnectionsConfig"
        name = "envoy.resource_monitors.global_downstream_max_connections"
        monitors.append(extension(name, kind, max_active_downstream_connections=limits.connections))
    if not limits.memory:
        return {"resource_monitors": monitors}
    heap = "envoy.resource_monitors.fixed_heap"
    monitors.append(extension(heap, f"{_MONITORS}.fixed_heap.v3.FixedHeapConfig", max_heap_size_bytes=limits.memory))
    actions = [
        {"name": f"envoy.overload_actions.{action}", "triggers": [{"name": heap, "threshold": {"value": share}}]}
        for action, share in (("shrink_heap", 0.9), ("stop_accepting_requests", 1.0))
    ]
    return {"resource_monitors": monitors, "actions": actions}


_MONITORS: Final = "envoy.extensions.resource_monitors"
_OPTIONS: Final = "typed_extension_protocol_options"
_HTTP2: Final = typed(HTTP_OPTIONS, explicit_http_config={"http2_protocol_options": {}})
_PINGS: Final = {"interval": "2s", "timeout": f"{SUPERVISOR_TIMEOUT}s"}
_HTTP2_WITH_PINGS: Final = typed(
    HTTP_OPTIONS,
    explicit_http_config={"http2_protocol_options": {"connection_keepalive": _PINGS}},
    # An idle proxy sends no pings.
    common_http_protocol_options={"idle_timeout": "60s"},
)


def _control_cluster(name: str, sockets: EnvoySockets) -> Json:
    """The cluster of the control process. Each resource has its own open request there."""
    endpoint = {"endpoint": {"address": {"pipe": {"path": sockets.configuration}}}}
    thresholds = {"max_connections": UNLIMITED, "max_pending_requests": UNLIMITED, "max_requests": UNLIMITED}
    return {
        "name": name,
        "alt_stat_name": f"{name};",
        "type": "STATIC",
        "connect_timeout": "5s",
        "load_assignment": {"cluster_name": name, "endpoints": [{"lb_endpoints": [endpoint]}]},
        "circuit_breakers": {"thresholds": [thresholds]},
    }
