"""The statistics that Envoy records for each request and connection. Pure.

The proxy computes Istio's metrics from these statistics.

Envoy counts by cluster, endpoint, response and the client's certificate. The proxy process beside it
(``app/envoy/pages.py``) knows the workloads and services behind these. So Envoy has few series,
although Istio's metrics have many labels.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from meshd.envoy.endpoints import address_text
from meshd.envoy.values import Json, extension
from meshd.protocol.snapshot.cluster import Endpoint, EndpointGroup
from meshd.protocol.snapshot.matches import Direction

COUNTER: Final = "envoy.access_loggers.stats"
PREFIX: Final = "meshd"
REQUESTS: Final = "requests"
REQUEST_DURATION: Final = "request_milliseconds"
REQUEST_BYTES: Final = "request_bytes"
RESPONSE_BYTES: Final = "response_bytes"
CONNECTIONS: Final = "connections"
BYTES_RECEIVED: Final = "connection_bytes_received"
BYTES_SENT: Final = "connection_bytes_sent"

METADATA: Final = "meshd"
"""The metadata key with an endpoint's identity."""
SIDES: Final = {Direction.INBOUND: "server", Direction.OUTBOUND: "client", Direction.GATEWAY: "gateway"}
TAGS: Final = {
    "cluster": "%UPSTREAM_CLUSTER_RAW%",
    "endpoint": f"%UPSTREAM_METADATA({METADATA}:who)%",
    "code": "%RESPONSE_CODE%",
    "flags": "%RESPONSE_FLAGS%",
    "grpc": "%GRPC_STATUS_NUMBER%",
    "principal": "%DOWNSTREAM_PEER_URI_SAN%",
    "downstream_tls": "%DOWNSTREAM_TLS_VERSION%",
    "upstream_tls": "%UPSTREAM_TLS_VERSION%",
    "upstream_protocol": "%UPSTREAM_PROTOCOL%",
}


def request_logger(direction: Direction) -> Json:
    """Counts completed requests."""
    side = SIDES[direction]
    histograms = [
        {"stat": _stat(REQUEST_DURATION, side), "unit": "Milliseconds", "value_format": "%DURATION%"},
        {"stat": _stat(REQUEST_BYTES, side), "unit": "Bytes", "value_format": "%BYTES_RECEIVED%"},
        {"stat": _stat(RESPONSE_BYTES, side), "unit": "Bytes", "value_format": "%BYTES_SENT%"},
    ]
    return _logger(counters=[_counter(REQUESTS, side)], histograms=histograms)


def connection_logger(direction: Direction) -> Json:
    """Counts opaque connections that have ended."""
    side = SIDES[direction]
    received = _counter(BYTES_RECEIVED, side, "%BYTES_RECEIVED%")
    return _logger(counters=[_counter(CONNECTIONS, side), received, _counter(BYTES_SENT, side, "%BYTES_SENT%")])


def _logger(**statistics: list[Json]) -> Json:
    kind = "envoy.extensions.access_loggers.stats.v3.Config"
    return extension(COUNTER, kind, stats_scope={"prefix": PREFIX}, **statistics)


def _counter(name: str, side: str, value: str = "") -> Json:
    return {"stat": _stat(name, side), **({"value_format": value} if value else {"value_fixed": 1})}


def _stat(name: str, side: str) -> Json:
    tags = [{"name": tag, "value_format": value} for tag, value in TAGS.items()]
    return {"name": name, "tags": [{"name": "side", "value_format": side}, *tags]}


def add_endpoint_identities(assignment: Json, group: EndpointGroup, name_of: Callable[[Endpoint], str]) -> Json:
    """A load assignment whose endpoints have their identity as metadata."""
    names = {}
    for endpoint in group.endpoints:
        text = Endpoint(endpoint.host, endpoint.port).name if endpoint.via is None else endpoint.name
        names[text] = name_of(endpoint)
    for locality in assignment["endpoints"]:
        for each in locality["lb_endpoints"]:
            metadata = each.setdefault("metadata", {}).setdefault("filter_metadata", {})
            metadata[METADATA] = {"who": names[address_text(each["endpoint"]["address"])]}
    return assignment


def buckets(bounds: Mapping[str, Sequence[float]]) -> list[Json]:
    """The buckets of histograms: Envoy's ``histogram_bucket_settings``."""
    return [{"match": {"prefix": f"{PREFIX}.{name}"}, "buckets": list(each)} for name, each in bounds.items()]
