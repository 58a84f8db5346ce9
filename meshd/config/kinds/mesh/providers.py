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
    """A provider that proxies call at ``[namespace/]host`` and a port."""

    service: str = ""
    port: UInt32 = 0


@attrs.frozen
class EnvoyExternalAuthorizationRequestBody:
    """How much of the request body the authorization request contains."""

    maxRequestBytes: UInt32 = 0
    allowPartialMessage: bool = False
    packAsBytes: bool = False


@attrs.frozen
class EnvoyExternalAuthorizationHttpProvider(ServiceProvider):
    """An HTTP server that authorizes requests.

    Without ``timeout`` the timeout is 600 s; an empty ``statusOnError`` means 403.
    """

    timeout: Duration | None = None
    pathPrefix: str = ""
    failOpen: bool = False
    clearRouteCache: bool = False
    statusOnError: str = ""
    includeHeadersInCheck: tuple[str, ...] = ()
    includeRequestHeadersInCheck: tuple[str, ...] = ()
    includeAdditionalHeadersInCheck: Labels = Map()
    includeRequestBodyInCheck: EnvoyExternalAuthorizationRequestBody | None = None
    headersToUpstreamOnAllow: tuple[str, ...] = ()
    headersToDownstreamOnDeny: tuple[str, ...] = ()
    headersToDownstreamOnAllow: tuple[str, ...] = ()


@attrs.frozen
class EnvoyExternalAuthorizationGrpcProvider(ServiceProvider):
    """A gRPC server that authorizes requests (``envoy.service.auth.v3``)."""

    timeout: Duration | None = None
    failOpen: bool = False
    clearRouteCache: bool = False
    statusOnError: str = ""
    includeRequestBodyInCheck: EnvoyExternalAuthorizationRequestBody | None = None


@attrs.frozen
class HttpHeader:
    """A header with a fixed value, or with the value of an environment variable."""

    name: str = ""
    value: str | None = None
    envName: str | None = None


class TraceContextOption(StrEnum):
    """``ZipkinTracingProvider.TraceContextOption``."""

    USE_B3 = "USE_B3"
    USE_B3_WITH_W3C_PROPAGATION = "USE_B3_WITH_W3C_PROPAGATION"


@attrs.frozen
class ZipkinTracingProvider(ServiceProvider):
    """Traces for Zipkin; an empty ``path`` means ``/api/v2/spans``."""

    maxTagLength: UInt32 = 0
    enable64bitTraceId: bool = False
    path: str = ""
    traceContextOption: TraceContextOption = TraceContextOption.USE_B3
    timeout: Duration | None = None
    headers: tuple[HttpHeader, ...] = ()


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
    """``StackdriverProvider.Logging``."""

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
    """Metrics that Prometheus scrapes. The provider has no settings."""


@attrs.frozen
class LogFormat:
    """The format of a log line: text with command operators, or a JSON object of them."""

    text: str | None = None
    labels: Map[str, Any] | None = None


@attrs.frozen
class EnvoyFileAccessLogProvider:
    """Access logs in a file."""

    path: str = ""
    logFormat: LogFormat | None = None
    omitEmptyValues: bool = False


@attrs.frozen
class EnvoyHttpGrpcV3LogProvider(ServiceProvider):
    """HTTP access logs for a gRPC server."""

    logName: str = ""
    filterStateObjectsToLog: tuple[str, ...] = ()
    additionalRequestHeadersToLog: tuple[str, ...] = ()
    additionalResponseHeadersToLog: tuple[str, ...] = ()
    additionalResponseTrailersToLog: tuple[str, ...] = ()


@attrs.frozen
class EnvoyTcpGrpcV3LogProvider(ServiceProvider):
    """TCP access logs for a gRPC server."""

    logName: str = ""
    filterStateObjectsToLog: tuple[str, ...] = ()


@attrs.frozen
class EnvoyOpenTelemetryLogProvider(ServiceProvider):
    """Access logs for OpenTelemetry."""

    logName: str = ""
    logFormat: LogFormat | None = None


class ServiceAttributeEnrichment(StrEnum):
    """The rule by which the service of a span gets its name."""

    ISTIO_CANONICAL = "ISTIO_CANONICAL"
    OTEL_SEMANTIC_CONVENTIONS = "OTEL_SEMANTIC_CONVENTIONS"


@attrs.frozen
class HttpService:
    """Settings for OTLP over HTTP."""

    path: str = ""
    timeout: Duration | None = None
    headers: tuple[HttpHeader, ...] = ()


@attrs.frozen
class GrpcService:
    """Settings for OTLP over gRPC."""

    timeout: Duration | None = None
    initialMetadata: tuple[HttpHeader, ...] = ()


@attrs.frozen
class EnvironmentResourceDetector:
    """Resource attributes from ``OTEL_RESOURCE_ATTRIBUTES``."""


@attrs.frozen
class DynatraceResourceDetector:
    """Resource attributes from Dynatrace's files."""


@attrs.frozen
class ResourceDetectors:
    """The sources of the resource attributes of the process."""

    environment: EnvironmentResourceDetector | None = None
    dynatrace: DynatraceResourceDetector | None = None

    UNSUPPORTED: ClassVar[frozenset[str]] = frozenset({"dynatrace"})


@attrs.frozen
class DynatraceApi:
    """``DynatraceSampler.DynatraceApi``."""

    service: str = ""
    port: UInt32 = 0
    http: HttpService | None = None


@attrs.frozen
class DynatraceSampler:
    """``OpenTelemetryTracingProvider.DynatraceSampler``; ``rootSpansPerMinute`` 0 means 1000."""

    tenant: str = ""
    clusterId: Int32 = 0
    rootSpansPerMinute: UInt32 = 0
    httpService: DynatraceApi | None = None


@attrs.frozen
class OpenTelemetryTracingProvider(ServiceProvider):
    """Traces for OpenTelemetry; without ``http`` the proxy uses gRPC."""

    maxTagLength: UInt32 = 0
    http: HttpService | None = None
    grpc: GrpcService | None = None
    resourceDetectors: ResourceDetectors | None = None
    serviceAttributeEnrichment: ServiceAttributeEnrichment = ServiceAttributeEnrichment.ISTIO_CANONICAL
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
    """A name, and exactly one of the other fields."""

    name: str = ""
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
