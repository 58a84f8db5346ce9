"""`MeshConfig.extensionProviders`: external authorizers, and collectors of traces, metrics and logs. Pure values.

Source: Istio's ``mesh/v1alpha1/config.proto``.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Any, ClassVar

import attrs

from meshd.config.kinds.fields import Duration, Int32, Int64, Labels, Map, UInt32


@attrs.frozen
class ServiceProvider:
    """A provider that proxies call over the network."""

    service: str = ""
    """The server's host, such as ``opa.default.svc.cluster.local``, or ``NAMESPACE/HOST`` if several namespaces define
    it. An authorizer must be a service of the mesh, but a collector can have any name or IP address."""
    port: UInt32 = 0
    """The server's port, which you must set."""


@attrs.frozen
class EnvoyExternalAuthorizationRequestBody:
    """Sends the request's body to the authorizer, which gets none by default."""

    maxRequestBytes: UInt32 = 0
    """The maximum size of a body in bytes, which you must set. A larger request gets 413."""
    allowPartialMessage: bool = False
    """Sends the start of a larger body to the authorizer, instead of responding with 413."""
    packAsBytes: bool = False
    """Sends the body to a gRPC authorizer in ``raw_body`` instead of ``body``, as binary data requires."""


@attrs.frozen
class EnvoyExternalAuthorizationHttpProvider(ServiceProvider):
    """An HTTP authorizer for ``CUSTOM`` policies, which allows a request with status 200."""

    timeout: Duration | None = None
    """The time after which a check fails, such as ``1s``. The default is 600 s."""
    pathPrefix: str = ""
    """A prefix for the path of each check, such as ``/check``. The request's own path follows it."""
    failOpen: bool = False
    """With ``true``, a request is allowed if its check fails, for example because the authorizer is down."""
    clearRouteCache: bool = False
    """Selects the route again after the check, so that the authorizer's headers can change it."""
    statusOnError: str = ""
    """The status that the client gets if the check fails, in quotes, such as ``"503"``. The default is 403."""
    includeHeadersInCheck: tuple[str, ...] = ()
    """The old name of ``includeRequestHeadersInCheck``. It is ignored if you set both."""
    includeRequestHeadersInCheck: tuple[str, ...] = ()
    """The request headers that the authorizer gets, in addition to ``host`` and ``authorization``. A name can start or
    end with ``*``, as in ``x-auth-*``."""
    includeAdditionalHeadersInCheck: Labels = Map()
    """Headers that the proxy adds to each check. A value can contain operators of the access log, such as
    ``%REQ(x-user)%``."""
    includeRequestBodyInCheck: EnvoyExternalAuthorizationRequestBody | None = None
    headersToUpstreamOnAllow: tuple[str, ...] = ()
    """The headers of the authorizer's response that the application gets with an allowed request. The proxy removes the
    client's own values."""
    headersToDownstreamOnDeny: tuple[str, ...] = ()
    """The headers of the authorizer's response that the client gets with a denial. The default is all."""
    headersToDownstreamOnAllow: tuple[str, ...] = ()
    """The headers of the authorizer's response that the client gets with the application's response, such as
    ``set-cookie``."""


@attrs.frozen
class EnvoyExternalAuthorizationGrpcProvider(ServiceProvider):
    """A gRPC authorizer for ``CUSTOM`` policies, which implements Envoy's ``envoy.service.auth.v3``."""

    timeout: Duration | None = None
    """The time after which a check fails, such as ``1s``. The default is 600 s."""
    failOpen: bool = False
    """With ``true``, a request is allowed if its check fails, for example because the authorizer is down."""
    clearRouteCache: bool = False
    """Selects the route again after the check, so that the authorizer's headers can change it."""
    statusOnError: str = ""
    """The status that the client gets if the check fails, in quotes, such as ``"503"``. The default is 403."""
    includeRequestBodyInCheck: EnvoyExternalAuthorizationRequestBody | None = None


@attrs.frozen
class HttpHeader:
    """A header that proxies send to a collector. Set ``value`` or ``envName``."""

    name: str = ""
    """The header's name, such as ``authorization``."""
    value: str | None = None
    """A fixed value."""
    envName: str | None = None
    """The proxy's environment variable that has the value, which keeps an API key out of the configuration."""


class TraceContextOption(StrEnum):
    """``ZipkinTracingProvider.TraceContextOption``."""

    USE_B3 = "USE_B3"
    USE_B3_WITH_W3C_PROPAGATION = "USE_B3_WITH_W3C_PROPAGATION"


@attrs.frozen
class ZipkinTracingProvider(ServiceProvider):
    """A collector that accepts traces in Zipkin's format."""

    maxTagLength: UInt32 = 0
    """The maximum length of the request's path in a span. 0 means ``defaultConfig.tracing.maxPathTagLength``, or else
    256."""
    enable64bitTraceId: bool = False
    """Creates trace IDs of 64 bits instead of 128."""
    path: str = ""
    """The collector's path for spans. The default is ``/api/v2/spans``."""
    traceContextOption: TraceContextOption = TraceContextOption.USE_B3
    """The trace headers that proxies use: only B3, or also W3C's ``traceparent``."""
    timeout: Duration | None = None
    """The time limit for sending one batch of spans. The default is 10 s."""
    headers: tuple[HttpHeader, ...] = ()
    """Headers for each request to the collector."""


@attrs.frozen
class LightstepTracingProvider(ServiceProvider):
    """Traces for Lightstep."""

    accessToken: str = attrs.field(default="", repr=False)
    maxTagLength: UInt32 = 0


@attrs.frozen
class DatadogTracingProvider(ServiceProvider):
    """Traces for Datadog."""

    maxTagLength: UInt32 = 0


@attrs.frozen
class SkyWalkingTracingProvider(ServiceProvider):
    """Traces for SkyWalking."""

    accessToken: str = attrs.field(default="", repr=False)


@attrs.frozen
class Logging:
    """The labels of log entries for Google Cloud."""

    labels: Labels = Map()


@attrs.frozen
class StackdriverProvider:
    """Logs, metrics and traces for Google Cloud."""

    debug: bool = False
    maxNumberOfAttributes: Int64 | None = None
    maxNumberOfAnnotations: Int64 | None = None
    maxNumberOfMessageEvents: Int64 | None = None
    maxTagLength: UInt32 = 0
    logging: Logging | None = None


class TraceContext(StrEnum):
    """``OpenCensusAgentTracingProvider.TraceContext``."""

    UNSPECIFIED = "UNSPECIFIED"
    W3C_TRACE_CONTEXT = "W3C_TRACE_CONTEXT"
    GRPC_BIN = "GRPC_BIN"
    CLOUD_TRACE_CONTEXT = "CLOUD_TRACE_CONTEXT"
    B3 = "B3"


@attrs.frozen
class OpenCensusAgentTracingProvider(ServiceProvider):
    """Traces for OpenCensus."""

    context: tuple[TraceContext, ...] = ()
    maxTagLength: UInt32 = 0


@attrs.frozen
class PrometheusMetricsProvider:
    """Metrics that Prometheus scrapes from each proxy. It has no settings, so write ``{}``."""


@attrs.frozen
class LogFormat:
    """The format of access log entries, with operators such as ``%RESPONSE_CODE%``. The default is Istio's."""

    text: str | None = None
    """The format of a text line, or of an OpenTelemetry record's body."""
    labels: Map[str, Any] | None = None
    """The fields of a JSON line, or the attributes of an OpenTelemetry record, as in ``{status: "%RESPONSE_CODE%"}``.
    For a file, ``{}`` selects Istio's JSON format."""


@attrs.frozen
class EnvoyFileAccessLogProvider:
    """Writes access logs to a file on each proxy's machine."""

    path: str = ""
    """The file. No value, or ``/dev/stdout``, means the log that the proxy's ``--access-log`` sets."""
    logFormat: LogFormat | None = None
    omitEmptyValues: bool = False
    """Leaves out unknown values, instead of writing ``-`` or ``null``."""


@attrs.frozen
class EnvoyHttpGrpcV3LogProvider(ServiceProvider):
    """Sends the access logs of HTTP requests to a server with Envoy's gRPC access log service."""

    logName: str = ""
    """The name by which the server identifies this log. The default is ``http_envoy_accesslog``."""
    filterStateObjectsToLog: tuple[str, ...] = ()
    """The data about the other workload to include: ``upstream_peer``, ``downstream_peer``, or by default both."""
    additionalRequestHeadersToLog: tuple[str, ...] = ()
    """The names of further request headers to include."""
    additionalResponseHeadersToLog: tuple[str, ...] = ()
    """The names of response headers to include."""
    additionalResponseTrailersToLog: tuple[str, ...] = ()
    """The names of response trailers to include."""


@attrs.frozen
class EnvoyTcpGrpcV3LogProvider(ServiceProvider):
    """Sends the access logs of TCP connections to a server with Envoy's gRPC access log service."""

    logName: str = ""
    """The name by which the server identifies this log. The default is ``tcp_envoy_accesslog``."""
    filterStateObjectsToLog: tuple[str, ...] = ()
    """The data about the other workload to include: ``upstream_peer``, ``downstream_peer``, or by default both."""


@attrs.frozen
class EnvoyOpenTelemetryLogProvider(ServiceProvider):
    """Sends access logs to an OpenTelemetry collector, over gRPC."""

    logName: str = ""
    """The name by which the collector identifies this log. The default is ``otel_envoy_accesslog``."""
    logFormat: LogFormat | None = None


class ServiceAttributeEnrichment(StrEnum):
    """The rule by which the service of a span gets its name."""

    ISTIO_CANONICAL = "ISTIO_CANONICAL"
    OTEL_SEMANTIC_CONVENTIONS = "OTEL_SEMANTIC_CONVENTIONS"


@attrs.frozen
class HttpService:
    """Sends spans over HTTP, usually to port 4318."""

    path: str = ""
    """The collector's path for spans. The default is ``/v1/traces``."""
    timeout: Duration | None = None
    """The time limit for sending one batch of spans. The default is 10 s."""
    headers: tuple[HttpHeader, ...] = ()
    """Headers for each request to the collector."""


@attrs.frozen
class GrpcService:
    """The settings for sending spans over gRPC, usually to port 4317."""

    timeout: Duration | None = None
    """The time limit for sending one batch of spans. The default is 10 s."""
    initialMetadata: tuple[HttpHeader, ...] = ()
    """Headers for each call to the collector."""


@attrs.frozen
class EnvironmentResourceDetector:
    """Adds the attributes in the proxy's variable ``OTEL_RESOURCE_ATTRIBUTES``. It has no settings, so write ``{}``."""


@attrs.frozen
class DynatraceResourceDetector:
    """Resource attributes from Dynatrace's files."""


@attrs.frozen
class ResourceDetectors:
    """Sources of further resource attributes, which describe the proxy in its spans."""

    environment: EnvironmentResourceDetector | None = None
    dynatrace: DynatraceResourceDetector | None = None

    UNSUPPORTED: ClassVar[frozenset[str]] = frozenset({"dynatrace"})


@attrs.frozen
class DynatraceApi:
    """The server from which Dynatrace's sampler gets its settings."""

    service: str = ""
    port: UInt32 = 0
    http: HttpService | None = None


@attrs.frozen
class DynatraceSampler:
    """Dynatrace's adaptive sampling of traces."""

    tenant: str = ""
    clusterId: Int32 = 0
    rootSpansPerMinute: UInt32 = 0
    httpService: DynatraceApi | None = None


@attrs.frozen
class OpenTelemetryTracingProvider(ServiceProvider):
    """A collector that accepts traces in OpenTelemetry's format (OTLP), such as Jaeger or Grafana Tempo."""

    maxTagLength: UInt32 = 0
    """The maximum length of the request's path in a span. 0 means ``defaultConfig.tracing.maxPathTagLength``, or else
    256."""
    http: HttpService | None = None
    """Sends spans over HTTP, usually to port 4318. Without it, proxies use gRPC."""
    grpc: GrpcService | None = None
    resourceDetectors: ResourceDetectors | None = None
    serviceAttributeEnrichment: ServiceAttributeEnrichment = ServiceAttributeEnrichment.ISTIO_CANONICAL
    """``OTEL_SEMANTIC_CONVENTIONS`` names the service by its ``app.kubernetes.io`` labels, and adds
    ``service.namespace``, ``service.version`` and ``service.instance.id``. ``ISTIO_CANONICAL`` follows
    ``defaultConfig.tracingServiceName``."""
    dynatraceSampler: DynatraceSampler | None = None

    UNSUPPORTED: ClassVar[frozenset[str]] = frozenset({"dynatraceSampler"})


@attrs.frozen
class SDSProvider:
    """Certificates from a server (SDS)."""

    name: str = ""
    service: str = ""
    port: UInt32 = 0


@attrs.frozen
class ExtensionProvider:
    """An authorizer, or a destination for traces, logs or metrics. Set ``name`` and exactly one other field."""

    name: str = ""
    """The name that policies, Telemetry resources and ``defaultProviders`` use. ``envoy`` and ``prometheus`` are built
    in, unless you define them."""
    envoyExtAuthzHttp: EnvoyExternalAuthorizationHttpProvider | None = None
    envoyExtAuthzGrpc: EnvoyExternalAuthorizationGrpcProvider | None = None
    zipkin: ZipkinTracingProvider | None = None
    lightstep: LightstepTracingProvider | None = None
    datadog: DatadogTracingProvider | None = None
    stackdriver: StackdriverProvider | None = None
    opencensus: OpenCensusAgentTracingProvider | None = None
    skywalking: SkyWalkingTracingProvider | None = None
    opentelemetry: OpenTelemetryTracingProvider | None = None
    prometheus: PrometheusMetricsProvider | None = None
    envoyFileAccessLog: EnvoyFileAccessLogProvider | None = None
    envoyHttpAls: EnvoyHttpGrpcV3LogProvider | None = None
    envoyTcpAls: EnvoyTcpGrpcV3LogProvider | None = None
    envoyOtelAls: EnvoyOpenTelemetryLogProvider | None = None
    sds: SDSProvider | None = None

    UNSUPPORTED: ClassVar[frozenset[str]] = frozenset(
        {"lightstep", "datadog", "stackdriver", "opencensus", "skywalking", "sds"}
    )


BUILT_IN_PROVIDERS = (
    ExtensionProvider("prometheus", prometheus=PrometheusMetricsProvider()),
    ExtensionProvider("stackdriver", stackdriver=StackdriverProvider()),
    ExtensionProvider("envoy", envoyFileAccessLog=EnvoyFileAccessLogProvider("/dev/stdout")),
)
"""Providers that every mesh has. A provider of the same name replaces the built-in one."""


def all_providers(configured: tuple[ExtensionProvider, ...]) -> tuple[ExtensionProvider, ...]:
    """The providers of a mesh, and the built-in ones that it does not replace.

    If two have the same name, the later one counts.
    """
    by_name = {provider.name: provider for provider in (*BUILT_IN_PROVIDERS, *configured)}
    return tuple(by_name.values())
