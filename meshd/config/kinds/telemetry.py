"""The kind Telemetry of `telemetry.istio.io`: metrics, access logs and traces. Pure values.

Source: Istio's ``telemetry/v1alpha1/telemetry.proto``.
"""

from __future__ import annotations

from enum import StrEnum
from typing import ClassVar

import attrs

from meshd.config.kinds.fields import Duration, Map, PolicyTargetReference, WorkloadSelector


class WorkloadMode(StrEnum):
    """The side of a request: client or server."""

    CLIENT_AND_SERVER = "CLIENT_AND_SERVER"
    CLIENT = "CLIENT"
    SERVER = "SERVER"


@attrs.frozen
class ProviderRef:
    """A destination for telemetry."""

    name: str
    """Its name in MeshConfig's ``extensionProviders``, or a built-in one such as ``envoy`` or ``prometheus``."""


@attrs.frozen
class ModeSelector:
    """Limits the entry to the requests that a workload sends, or to those that it receives."""

    mode: WorkloadMode = WorkloadMode.CLIENT_AND_SERVER
    """``CLIENT`` selects outbound requests, and ``SERVER`` inbound ones."""


@attrs.frozen
class Literal:
    """A fixed value."""

    value: str
    """The text of the tag."""


@attrs.frozen
class Environment:
    """The value of an environment variable of the proxy."""

    name: str
    """The name of the variable."""
    defaultValue: str = ""
    """The value if the variable is not set."""


@attrs.frozen
class RequestHeader:
    """The value of a request header."""

    name: str
    """The name of the header."""
    defaultValue: str = ""
    """The value if the request lacks the header."""


@attrs.frozen
class Formatter:
    """A value in the format of access logs."""

    value: str
    """A text with operators, such as ``%PROTOCOL%``."""


@attrs.frozen
class CustomTag:
    """The source of a tag's value. Set one of the fields."""

    literal: Literal | None = None
    environment: Environment | None = None
    header: RequestHeader | None = None
    formatter: Formatter | None = None


@attrs.frozen
class Tracing:
    """Settings for traces. A field that you omit is inherited from the namespace or mesh."""

    match: ModeSelector | None = None
    providers: tuple[ProviderRef, ...] = ()
    """The collector that gets the spans. Only the first one is used."""
    randomSamplingPercentage: float | None = None
    """The percentage of requests that start a trace, unless their headers decide: 1 by default."""
    disableSpanReporting: bool | None = None
    """If true, the proxy sends no spans."""
    customTags: Map[str, CustomTag] = Map()
    """Further tags of each span, by their names."""
    useRequestIdForTraceSampling: bool | None = None
    """If false, every request is sampled unless its headers opt out."""
    enableIstioTags: bool | None = None
    """If false, spans omit the tags that begin with ``istio.``."""
    disableContextPropagation: bool | None = None
    """If true, the proxy adds no trace headers to the requests that it forwards."""


class IstioMetric(StrEnum):
    """``MetricSelector.IstioMetric``."""

    ALL_METRICS = "ALL_METRICS"
    REQUEST_COUNT = "REQUEST_COUNT"
    REQUEST_DURATION = "REQUEST_DURATION"
    REQUEST_SIZE = "REQUEST_SIZE"
    RESPONSE_SIZE = "RESPONSE_SIZE"
    TCP_OPENED_CONNECTIONS = "TCP_OPENED_CONNECTIONS"
    TCP_CLOSED_CONNECTIONS = "TCP_CLOSED_CONNECTIONS"
    TCP_SENT_BYTES = "TCP_SENT_BYTES"
    TCP_RECEIVED_BYTES = "TCP_RECEIVED_BYTES"
    GRPC_REQUEST_MESSAGES = "GRPC_REQUEST_MESSAGES"
    GRPC_RESPONSE_MESSAGES = "GRPC_RESPONSE_MESSAGES"


METRIC_NAMES = {
    IstioMetric.REQUEST_COUNT: "istio_requests_total",
    IstioMetric.REQUEST_DURATION: "istio_request_duration_milliseconds",
    IstioMetric.REQUEST_SIZE: "istio_request_bytes",
    IstioMetric.RESPONSE_SIZE: "istio_response_bytes",
    IstioMetric.TCP_OPENED_CONNECTIONS: "istio_tcp_connections_opened_total",
    IstioMetric.TCP_CLOSED_CONNECTIONS: "istio_tcp_connections_closed_total",
    IstioMetric.TCP_SENT_BYTES: "istio_tcp_sent_bytes_total",
    IstioMetric.TCP_RECEIVED_BYTES: "istio_tcp_received_bytes_total",
    IstioMetric.GRPC_REQUEST_MESSAGES: "istio_request_messages_total",
    IstioMetric.GRPC_RESPONSE_MESSAGES: "istio_response_messages_total",
}
"""The metrics that every proxy reports, with their names in Prometheus."""


@attrs.frozen
class MetricSelector:
    """The metrics to change. Without ``metric`` and ``customMetric``, it selects all."""

    metric: IstioMetric | None = None
    """One of the standard metrics. ``REQUEST_COUNT`` is ``istio_requests_total``."""
    customMetric: str | None = None
    """A standard metric by its name in Prometheus. It cannot create a metric."""
    mode: WorkloadMode = WorkloadMode.CLIENT_AND_SERVER
    """``CLIENT`` selects outbound traffic, and ``SERVER`` inbound traffic."""


class TagOperation(StrEnum):
    """``MetricsOverrides.TagOverride.Operation``."""

    UPSERT = "UPSERT"
    REMOVE = "REMOVE"


@attrs.frozen
class TagOverride:
    """A change of one label."""

    operation: TagOperation = TagOperation.UPSERT
    """``UPSERT`` adds the label or replaces its value, and ``REMOVE`` drops it."""
    value: str = ""
    """For ``UPSERT``: a CEL expression, such as ``request.host``."""


@attrs.frozen
class MetricsOverrides:
    """A change of some metrics."""

    match: MetricSelector | None = None
    disabled: bool | None = None
    """If true, the proxy does not report these metrics."""
    tagOverrides: Map[str, TagOverride] = Map()
    """The labels to change, by their names."""


@attrs.frozen
class Metrics:
    """Settings for metrics."""

    providers: tuple[ProviderRef, ...] = ()
    """The providers to which the entry applies. Without them, it applies to the default ones."""
    overrides: tuple[MetricsOverrides, ...] = ()
    """Changes of metrics, which apply in this order."""
    reportingInterval: Duration | None = None

    IRRELEVANT: ClassVar[Map[str, str]] = Map(
        {"reportingInterval": "meshd's counters of open connections are always current, so there is no interval"}
    )


@attrs.frozen
class Filter:
    """Limits the log to some requests."""

    expression: str = ""
    """A CEL expression that must be true, such as ``response.code >= 500``."""


@attrs.frozen
class AccessLogging:
    """Settings for access logs."""

    match: ModeSelector | None = None
    providers: tuple[ProviderRef, ...] = ()
    """The destinations and formats of the log. Without them, the default ones apply."""
    disabled: bool | None = None
    """If true, these providers log nothing."""
    filter: Filter | None = None


@attrs.frozen
class Telemetry:
    """Configures the traces, metrics and access logs of workloads, a namespace or the whole mesh."""

    selector: WorkloadSelector | None = None
    """Selects workloads of this namespace by their labels. Without a selector or target, the resource applies to the
    whole namespace, or in the root namespace to the mesh."""
    targetRef: PolicyTargetReference | None = None
    """The older form of ``targetRefs``, for one resource."""
    targetRefs: tuple[PolicyTargetReference, ...] = ()
    tracing: tuple[Tracing, ...] = ()
    metrics: tuple[Metrics, ...] = ()
    accessLogging: tuple[AccessLogging, ...] = ()
