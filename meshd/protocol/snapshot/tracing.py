"""The tracing configuration of a proxy: sampling, trace headers, span tags and the collector. Pure values.

These settings do not contain the identity of the proxy, so that many proxies can share them. The identity is in
``Telemetry.node`` of the snapshot.
"""

from __future__ import annotations

from enum import StrEnum

import attrs


class Form(StrEnum):
    """The protocol of a collector."""

    OTLP_HTTP = "otlp-http"
    """The protocol of OpenTelemetry in protobuf, sent by POST."""
    OTLP_GRPC = "otlp-grpc"
    ZIPKIN = "zipkin"
    """The JSON format of Zipkin, version 2."""


class Propagation(StrEnum):
    """The headers that continue a trace in the next proxy."""

    W3C = "w3c"
    """``traceparent`` and ``tracestate``. A trace with only B3 headers is also continued, in both formats."""
    B3 = "b3"
    """``b3`` or ``x-b3-*``, in the received form. ``traceparent`` remains unchanged."""
    B3_AND_W3C = "b3-w3c"
    """Both; if a request has both, B3 applies."""


class Naming(StrEnum):
    """The form of the service name in spans (``tracingServiceName``)."""

    APP_AND_NAMESPACE = "app"
    CANONICAL = "canonical"
    CANONICAL_AND_NAMESPACE = "canonical-namespace"


class TagKind(StrEnum):
    """The source of a tag's value."""

    LITERAL = "literal"
    ENVIRONMENT = "environment"
    """An environment variable of the proxy."""
    HEADER = "header"
    """A header of the request."""
    FORMAT = "format"
    """A text with the operators of access logs."""


@attrs.frozen
class Tag:
    """One tag of every span. ``default`` replaces a missing value; without both, there is no tag."""

    name: str
    kind: TagKind
    value: str
    default: str = ""


@attrs.frozen(cache_hash=True)
class Collector:
    """The service that collects the spans."""

    form: Form
    cluster: str
    host: str
    """The host in the requests to the collector."""
    path: str = ""
    timeout: float = 0.0
    """The timeout in seconds for one batch; 0.0 for the proxy's own limit."""
    headers: tuple[tuple[str, str], ...] = ()
    headers_from_environment: tuple[tuple[str, str], ...] = ()
    """Headers whose values are environment variables of the proxy, so that secrets are not part of the snapshot."""


@attrs.frozen(cache_hash=True)
class Tracing:
    """The tracing settings of one filter chain."""

    provider: str
    """The name of the provider in MeshConfig."""
    collector: Collector
    client: bool = False
    """Whether the proxy is on the side of the caller. Otherwise it is on the side of the called workload, or is a
    gateway."""
    tries: bool = False
    """For a gateway: each attempt has its own span below that of the request."""
    operation: str = ""
    """The name of spans; "" to take it from the route of the request."""
    propagation: Propagation = Propagation.W3C
    propagates: bool = True
    """If False, the proxy sends spans, but no headers to the next proxy."""
    long_ids: bool = True
    """New traces have IDs of 128 bits instead of 64."""
    per_ten_thousand: int = 100
    """The share of new traces that are sent to the collector."""
    by_request_id: bool = True
    """``x-request-id`` decides about new traces, so all proxies decide in the same way. If False, all traces are sent,
    except those that are marked as not sampled."""
    istio_tags: bool = True
    tags: tuple[Tag, ...] = ()
    longest_path: int = 256
    """The maximum number of characters of a path in ``http.url``."""
    mesh: str = ""
    """``meshId``."""
    naming: Naming = Naming.APP_AND_NAMESPACE
    service: str = ""
    """The service name by OpenTelemetry's conventions; overrides ``naming``, and adds their other attributes."""
    environment: bool = False
    """Read further attributes from ``OTEL_RESOURCE_ATTRIBUTES`` in the environment of the proxy."""
