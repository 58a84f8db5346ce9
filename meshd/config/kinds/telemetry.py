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
    """The name of one of MeshConfig's ``extensionProviders``."""

    name: str


@attrs.frozen
class ModeSelector:
    """``Tracing.TracingSelector`` and ``AccessLogging.LogSelector``."""

    mode: WorkloadMode = WorkloadMode.CLIENT_AND_SERVER


@attrs.frozen
class Literal:
    """A tag with a fixed value."""

    value: str


@attrs.frozen
class Environment:
    """A tag with the value of an environment variable of the proxy."""

    name: str
    defaultValue: str = ""


@attrs.frozen
class RequestHeader:
    """A tag with the value of a request header."""

    name: str
    defaultValue: str = ""


@attrs.frozen
class Formatter:
    """A tag with the value of access log operators."""

    value: str


@attrs.frozen
class CustomTag:
    """Exactly one of these fields."""

    literal: Literal | None = None
    environment: Environment | None = None
    header: RequestHeader | None = None
    formatter: Formatter | None = None


@attrs.frozen
class Tracing:
    """Settings for traces; absent values are inherited."""

    match: ModeSelector | None = None
    providers: tuple[ProviderRef, ...] = ()
    randomSamplingPercentage: float | None = None
    disableSpanReporting: bool | None = None
    customTags: Map[str, CustomTag] = Map()
    useRequestIdForTraceSampling: bool | None = None
    enableIstioTags: bool | None = None
    disableContextPropagation: bool | None = None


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


@attrs.frozen
class MetricSelector:
    """One of Istio's metrics, or another metric by its name; without either, all metrics."""

    metric: IstioMetric | None = None
    customMetric: str | None = None
    mode: WorkloadMode = WorkloadMode.CLIENT_AND_SERVER


class TagOperation(StrEnum):
    """``MetricsOverrides.TagOverride.Operation``."""

    UPSERT = "UPSERT"
    REMOVE = "REMOVE"


@attrs.frozen
class TagOverride:
    """``value`` is a CEL expression, for UPSERT only."""

    operation: TagOperation = TagOperation.UPSERT
    value: str = ""


@attrs.frozen
class MetricsOverrides:
    """A change of some metrics."""

    match: MetricSelector | None = None
    disabled: bool | None = None
    tagOverrides: Map[str, TagOverride] = Map()


@attrs.frozen
class Metrics:
    """Settings for metrics; without ``reportingInterval`` the interval is 5 s."""

    providers: tuple[ProviderRef, ...] = ()
    overrides: tuple[MetricsOverrides, ...] = ()
    reportingInterval: Duration | None = None

    IRRELEVANT: ClassVar[Map[str, str]] = Map(
        {"reportingInterval": "meshd's counters of open connections are always current, so there is no interval"}
    )


@attrs.frozen
class Filter:
    """``AccessLogging.Filter``: a CEL expression; the proxy logs only requests for which it is true."""

    expression: str = ""


@attrs.frozen
class AccessLogging:
    """Settings for access logs; without ``providers`` the default ones apply."""

    match: ModeSelector | None = None
    providers: tuple[ProviderRef, ...] = ()
    disabled: bool | None = None
    filter: Filter | None = None


@attrs.frozen
class Telemetry:
    """Settings for workloads, a namespace or the whole mesh."""

    selector: WorkloadSelector | None = None
    targetRef: PolicyTargetReference | None = None
    targetRefs: tuple[PolicyTargetReference, ...] = ()
    tracing: tuple[Tracing, ...] = ()
    metrics: tuple[Metrics, ...] = ()
    accessLogging: tuple[AccessLogging, ...] = ()
