"""The statistics that Envoy records for each request and connection. Pure.

The proxy computes Istio's metrics from these statistics.

Envoy counts by cluster, endpoint, response and the client's certificate. The proxy process beside it
(``app/envoy/pages.py``) knows the workloads and services behind these. So Envoy has few series,
although Istio's metrics have many labels.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from typing import Final
from zlib import crc32

from meshd.envoy.cel import attributes_of, missing_attribute, needs_string_functions
from meshd.envoy.endpoints import address_text
from meshd.envoy.formats import reply_operator
from meshd.envoy.values import Json, extension, regex_matcher, status_filter
from meshd.net.http.headers import GRPC_PATTERN
from meshd.protocol.snapshot.cluster import Endpoint, EndpointGroup
from meshd.protocol.snapshot.differences import Difference, ReportDifference
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import Measures
from meshd.telemetry.metrics.overrides import MAX_LABEL_LENGTH

COUNTER: Final = "envoy.access_loggers.stats"
PREFIX: Final = "meshd"
REQUESTS: Final = "requests"
REQUEST_DURATION: Final = "request_milliseconds"
REQUEST_BYTES: Final = "request_bytes"
RESPONSE_BYTES: Final = "response_bytes"
CONNECTIONS: Final = "connections"
BYTES_RECEIVED: Final = "connection_bytes_received"
BYTES_SENT: Final = "connection_bytes_sent"
DENIED_CONNECTIONS: Final = "denied_connections"

METADATA: Final = "meshd"
"""The metadata key with an endpoint's identity."""
SIDES: Final = {Direction.INBOUND: "server", Direction.OUTBOUND: "client", Direction.GATEWAY: "gateway"}
TAGS: Final = {
    "cluster": "%UPSTREAM_CLUSTER_RAW%",
    "endpoint": f"%UPSTREAM_METADATA({METADATA}:who)%",
    "code": "%RESPONSE_CODE%",
    "flags": reply_operator("counted", "RESPONSE_FLAGS"),
    "grpc": "%GRPC_STATUS_NUMBER%",
    "principal": "%DOWNSTREAM_PEER_URI_SAN%",
    "downstream_tls": "%DOWNSTREAM_TLS_VERSION%",
    "upstream_tls": "%UPSTREAM_TLS_VERSION%",
    "upstream_protocol": "%UPSTREAM_PROTOCOL%",
}
DENIAL_TAGS: Final = {
    "principal": TAGS["principal"],
    "peer": "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%",
    "local": "%DOWNSTREAM_LOCAL_ADDRESS_WITHOUT_PORT%",
    "server_name": "%REQUESTED_SERVER_NAME%",
}
_GRPC_UNKNOWN: Final = "2"

_SERIES_ATTRIBUTES: Final = (
    *("filter_state", "upstream_peer", "downstream_peer", "node", "xds.node", "cluster_name", "xds.cluster_name"),
    *("listener_direction", "xds.listener_direction", "response.code", "response.grpc_status"),
)
"""The attributes that follow from ``TAGS``. The process beside Envoy evaluates the labels that need no others."""
MAX_LABELLED_SERIES: Final = 10_000
"""Counters, and histograms, if a Telemetry adds tags whose values clients may choose. Envoy drops further ones."""


@lru_cache(maxsize=256)
def follows_from_tags(expression: str) -> bool:
    """Whether the value of a label is the same for all requests with the same ``TAGS``."""
    prefixes = tuple(f"{name}." for name in _SERIES_ATTRIBUTES)
    return all(f"{name}.".startswith(prefixes) for name in attributes_of(expression))


def expression_tag(expression: str) -> str:
    """The name of the tag that has the value of an expression."""
    return f"cel_{crc32(expression.encode()):08x}"


def expression_tags(measures: Measures, report: ReportDifference) -> dict[str, str]:
    """The further tags for the labels of a Telemetry, with their formats."""
    tags = {}
    labels = (label for change in measures.changes if not change.disabled for label in change.tags)
    for label in labels:
        expression = label.value
        if follows_from_tags(expression):
            continue
        # This logger has no ``cel_config``, and a format cannot contain "%".
        if missing_attribute(expression) or needs_string_functions(expression) or "%" in expression:
            problem = f"Envoy cannot compute the metric label {label.name} of a Telemetry, so its value is unknown"
            report(Difference(problem, "do not combine attributes of the request with peers, string(), + or %"))
        else:
            one_line = expression.replace("\n", " ")
            tags[expression_tag(expression)] = f"%CEL({one_line}):{MAX_LABEL_LENGTH}%"
    return tags


def request_loggers(direction: Direction, expressions: Mapping[str, str]) -> list[Json]:
    """Count completed requests. ``expressions`` are the ``expression_tags``.

    Envoy has no gRPC status for a call without a response, so a second logger counts these with Istio's value.
    """
    tags = {"side": SIDES[direction], **TAGS, **expressions}
    others = {"or_filter": {"filters": [status_filter(1, "GE"), _is_grpc(invert=True)]}}
    unanswered_calls = {"and_filter": {"filters": [status_filter(0), _is_grpc(invert=False)]}}
    return [
        _request_logger(tags, expressions) | {"filter": others},
        _request_logger(tags | {"grpc": _GRPC_UNKNOWN}, expressions) | {"filter": unanswered_calls},
    ]


def _is_grpc(*, invert: bool) -> Json:
    header = {"name": "content-type", "string_match": regex_matcher(GRPC_PATTERN, ignore_case=False)}
    return {"header_filter": {"header": header | {"invert_match": invert, "treat_missing_header_as_empty": True}}}


def _request_logger(tags: Mapping[str, str], expressions: Mapping[str, str]) -> Json:
    histograms = [
        {"stat": _stat(REQUEST_DURATION, tags), "unit": "Milliseconds", "value_format": "%DURATION%"},
        {"stat": _stat(REQUEST_BYTES, tags), "unit": "Bytes", "value_format": "%BYTES_RECEIVED%"},
        {"stat": _stat(RESPONSE_BYTES, tags), "unit": "Bytes", "value_format": "%BYTES_SENT%"},
    ]
    return _logger(expressions, counters=[_counter(REQUESTS, tags)], histograms=histograms)


def connection_loggers(direction: Direction, expressions: Mapping[str, str]) -> list[Json]:
    """Count opaque connections that have ended."""
    tags = {"side": SIDES[direction], **TAGS, **expressions}
    received = _counter(BYTES_RECEIVED, tags, "%BYTES_RECEIVED%")
    sent = _counter(BYTES_SENT, tags, "%BYTES_SENT%")
    return [_logger(expressions, counters=[_counter(CONNECTIONS, tags), received, sent])]


def denial_logger(port: int) -> Json:
    """Count the opaque connections of callers with an identity that a policy has denied (``filters/admission.py``).

    ``port``: that of the application; 0 if it is the one that the caller has connected to.
    """
    kind = "envoy.extensions.access_loggers.filters.cel.v3.ExpressionFilter"
    has_no_cluster = "'envoy.tcp_proxy.cluster' in filter_state && !has(upstream.address)"
    is_denied = f"connection.termination_details.startsWith('rbac_access_denied') || ({has_no_cluster})"
    expression = f"connection.uri_san_peer_certificate.startsWith('spiffe://') && ({is_denied})"
    condition = extension("envoy.access_loggers.extension_filters.cel", kind, expression=expression)
    counter = _counter(DENIED_CONNECTIONS, DENIAL_TAGS | {"port": str(port or "%DOWNSTREAM_LOCAL_PORT%")})
    return _logger({}, counters=[counter]) | {"filter": {"extension_filter": condition}}


def _logger(expressions: Mapping[str, str], **statistics: list[Json]) -> Json:
    kind = "envoy.extensions.access_loggers.stats.v3.Config"
    scope: Json = {"prefix": PREFIX}
    if expressions:
        scope |= {"max_counters": MAX_LABELLED_SERIES, "max_histograms": MAX_LABELLED_SERIES}
    return extension(COUNTER, kind, stats_scope=scope, **statistics)


def _counter(name: str, tags: Mapping[str, str], value: str = "") -> Json:
    return {"stat": _stat(name, tags), **({"value_format": value} if value else {"value_fixed": 1})}


def _stat(name: str, tags: Mapping[str, str]) -> Json:
    return {"name": name, "tags": [{"name": tag, "value_format": value} for tag, value in tags.items()]}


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
