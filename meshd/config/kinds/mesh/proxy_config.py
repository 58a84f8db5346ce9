"""`MeshConfig.defaultConfig` with Istio's defaults: the settings of each proxy, also for tracing. Pure.

Source: Istio's ``mesh/v1alpha1/proxy.proto``.
"""

from __future__ import annotations

from enum import StrEnum
from ipaddress import ip_network
from typing import ClassVar, Final

import attrs

from meshd.config.kinds.fields import Duration, Int32, Int64, Labels, Map, UInt32
from meshd.config.kinds.mesh.providers import TraceContext
from meshd.config.kinds.networking.destination_rule import ClientTLSSettings, TcpKeepalive
from meshd.config.kinds.networking.entries import ReadinessProbe
from meshd.config.kinds.networking.proxies import ProxyImage

LOCAL_CLIENTS: Final = "LOCALHOST_CLIENTS"
"""The entry of ``proxyMetadata`` with further networks that may call a gateway's sites at ``localhost``."""


@attrs.frozen
class Address:
    """``Tracing.Zipkin`` and ``Tracing.Datadog``."""

    address: str = ""


@attrs.frozen
class Lightstep:
    """``Tracing.Lightstep``."""

    address: str = ""
    accessToken: str = attrs.field(default="", repr=False)


@attrs.frozen
class Stackdriver:
    """``Tracing.Stackdriver``."""

    debug: bool = False
    maxNumberOfAttributes: Int64 | None = None
    maxNumberOfAnnotations: Int64 | None = None
    maxNumberOfMessageEvents: Int64 | None = None


@attrs.frozen
class OpenCensusAgent:
    """``Tracing.OpenCensusAgent``."""

    address: str = ""
    context: tuple[TraceContext, ...] = ()


@attrs.frozen
class Literal:
    """``Tracing.Literal``."""

    value: str = ""


@attrs.frozen
class Named:
    """``Tracing.Environment`` and ``Tracing.RequestHeader``."""

    name: str = ""
    defaultValue: str = ""


@attrs.frozen
class CustomTag:
    """``Tracing.CustomTag``: exactly one of these fields."""

    literal: Literal | None = None
    environment: Named | None = None
    header: Named | None = None


@attrs.frozen
class Tracing:
    """At most one of the first five fields. ``sampling`` is in percent, and 0 means the default of 1."""

    zipkin: Address | None = None
    lightstep: Lightstep | None = None
    datadog: Address | None = None
    stackdriver: Stackdriver | None = None
    openCensusAgent: OpenCensusAgent | None = None
    customTags: Map[str, CustomTag] = Map()
    maxPathTagLength: UInt32 = 0
    sampling: float | None = None
    tlsSettings: ClientTLSSettings | None = None
    enableIstioTags: bool | None = None

    UNSUPPORTED: ClassVar[frozenset[str]] = frozenset({"datadog", "lightstep", "openCensusAgent", "stackdriver"})


# ``MeshConfig.defaultConfig``: settings of the proxy processes, with Istio's defaults.


class AuthenticationPolicy(StrEnum):
    """How a proxy authenticates to the control plane."""

    NONE = "NONE"
    MUTUAL_TLS = "MUTUAL_TLS"
    INHERIT = "INHERIT"


@attrs.frozen
class SDS:
    """An old message that nothing reads."""

    enabled: bool = False
    k8sSaJwtPath: str = ""


class ForwardClientCertDetails(StrEnum):
    """What a proxy does with the header ``x-forwarded-client-cert``.

    With UNDEFINED, the default depends on the type of the proxy.
    """

    UNDEFINED = "UNDEFINED"
    SANITIZE = "SANITIZE"
    FORWARD_ONLY = "FORWARD_ONLY"
    APPEND_FORWARD = "APPEND_FORWARD"
    SANITIZE_SET = "SANITIZE_SET"
    ALWAYS_FORWARD_ONLY = "ALWAYS_FORWARD_ONLY"


@attrs.frozen
class ProxyProtocolConfiguration:
    """``Topology.ProxyProtocolConfiguration``: it has no fields; it counts if it is present."""


@attrs.frozen
class Topology:
    """The proxies in front of a gateway."""

    numTrustedProxies: UInt32 = 0
    forwardClientCertDetails: ForwardClientCertDetails = ForwardClientCertDetails.UNDEFINED
    proxyProtocol: ProxyProtocolConfiguration | None = None


@attrs.frozen
class KeyAccelerator:
    """``PrivateKeyProvider.CryptoMb`` and ``QAT``."""

    pollDelay: Duration | None = None
    fallback: bool | None = None


@attrs.frozen
class PrivateKeyProvider:
    """Hardware that signs with the private key."""

    cryptomb: KeyAccelerator | None = None
    qat: KeyAccelerator | None = None


class TracingServiceName(StrEnum):
    """``ProxyConfig.TracingServiceName``: the source of the service name in spans."""

    APP_LABEL_AND_NAMESPACE = "APP_LABEL_AND_NAMESPACE"
    CANONICAL_NAME_ONLY = "CANONICAL_NAME_ONLY"
    CANONICAL_NAME_AND_NAMESPACE = "CANONICAL_NAME_AND_NAMESPACE"


class InboundInterceptionMode(StrEnum):
    """``ProxyConfig.InboundInterceptionMode``."""

    REDIRECT = "REDIRECT"
    TPROXY = "TPROXY"
    NONE = "NONE"


@attrs.frozen
class ProxyStatsMatcher:
    """Which additional statistics of Envoy a proxy reports."""

    inclusionPrefixes: tuple[str, ...] = ()
    inclusionSuffixes: tuple[str, ...] = ()
    inclusionRegexps: tuple[str, ...] = ()


@attrs.frozen
class Server:
    """``ProxyHeaders.Server``; an empty ``value`` means ``istio-envoy``."""

    disabled: bool | None = None
    value: str = ""


@attrs.frozen
class Disabled:
    """``ProxyHeaders.RequestId``, ``AttemptCount`` and ``EnvoyDebugHeaders``."""

    disabled: bool | None = None


@attrs.frozen
class Enabled:
    """``ProxyHeaders.XForwardedHost`` and ``XForwardedPort``."""

    enabled: bool | None = None


class MetadataExchangeMode(StrEnum):
    """``ProxyHeaders.MetadataExchangeMode``."""

    UNDEFINED = "UNDEFINED"
    IN_MESH = "IN_MESH"


@attrs.frozen
class MetadataExchangeHeaders:
    """``ProxyHeaders.MetadataExchangeHeaders``."""

    mode: MetadataExchangeMode = MetadataExchangeMode.UNDEFINED


@attrs.frozen
class SetCurrentClientCertDetails:
    """The parts of the client certificate in ``x-forwarded-client-cert``; by default subject, dns and uri."""

    subject: bool | None = None
    cert: bool | None = None
    chain: bool | None = None
    dns: bool | None = None
    uri: bool | None = None


@attrs.frozen
class ProxyHeaders:
    """Headers that proxies add."""

    forwardedClientCert: ForwardClientCertDetails = ForwardClientCertDetails.UNDEFINED
    setCurrentClientCertDetails: SetCurrentClientCertDetails | None = None
    requestId: Disabled | None = None
    server: Server | None = None
    attemptCount: Disabled | None = None
    envoyDebugHeaders: Disabled | None = None
    metadataExchangeHeaders: MetadataExchangeHeaders | None = None
    preserveHttp1HeaderCase: bool | None = None
    xForwardedHost: Enabled | None = None
    xForwardedPort: Enabled | None = None

    UNSUPPORTED: ClassVar[frozenset[str]] = frozenset(
        {
            "attemptCount",
            "envoyDebugHeaders",
            "metadataExchangeHeaders",
            "preserveHttp1HeaderCase",
            "requestId",
            "server",
            "setCurrentClientCertDetails",
            "xForwardedHost",
            "xForwardedPort",
        }
    )


class Profile(StrEnum):
    """``ConnectionSettings.Profile``: the defaults of EDGE are stricter."""

    SIDECAR = "SIDECAR"
    EDGE = "EDGE"


class HeadersWithUnderscoresAction(StrEnum):
    """``ConnectionSettings.HeadersWithUnderscoresAction``."""

    HEADERS_WITH_UNDERSCORES_UNSPECIFIED = "HEADERS_WITH_UNDERSCORES_UNSPECIFIED"
    HEADERS_WITH_UNDERSCORES_ALLOW = "HEADERS_WITH_UNDERSCORES_ALLOW"
    HEADERS_WITH_UNDERSCORES_REJECT_REQUEST = "HEADERS_WITH_UNDERSCORES_REJECT_REQUEST"
    HEADERS_WITH_UNDERSCORES_DROP_HEADER = "HEADERS_WITH_UNDERSCORES_DROP_HEADER"


class PathWithEscapedSlashesAction(StrEnum):
    """``ConnectionSettings.PathWithEscapedSlashesAction``."""

    PATH_WITH_ESCAPED_SLASHES_UNSPECIFIED = "PATH_WITH_ESCAPED_SLASHES_UNSPECIFIED"
    KEEP_UNCHANGED = "KEEP_UNCHANGED"
    REJECT_REQUEST = "REJECT_REQUEST"
    UNESCAPE_AND_REDIRECT = "UNESCAPE_AND_REDIRECT"
    UNESCAPE_AND_FORWARD = "UNESCAPE_AND_FORWARD"


@attrs.frozen
class ConnectionSettings:
    """Limits of listeners and connections; absent values are those of ``--limit``."""

    profile: Profile = Profile.SIDECAR
    listenerPerConnectionBufferLimitBytes: Int32 | None = None
    clusterPerConnectionBufferLimitBytes: Int32 | None = None
    httpIdleTimeout: Duration | None = None
    httpMaxConnectionDuration: Duration | None = None
    httpDrainTimeout: Duration | None = None
    httpRequestTimeout: Duration | None = None
    httpRequestHeadersTimeout: Duration | None = None
    httpStreamIdleTimeout: Duration | None = None
    httpMaxStreamDuration: Duration | None = None
    httpMaxConcurrentStreams: Int32 | None = None
    http2InitialStreamWindowSize: Int32 | None = None
    http2InitialConnectionWindowSize: Int32 | None = None
    httpHeadersWithUnderscoresAction: HeadersWithUnderscoresAction = (
        HeadersWithUnderscoresAction.HEADERS_WITH_UNDERSCORES_UNSPECIFIED
    )
    httpMergeSlashes: bool | None = None
    httpPathWithEscapedSlashesAction: PathWithEscapedSlashesAction = (
        PathWithEscapedSlashesAction.PATH_WITH_ESCAPED_SLASHES_UNSPECIFIED
    )
    listenerConnectionLimit: Int32 | None = None
    globalDownstreamConnectionLimit: Int32 | None = None

    UNSUPPORTED: ClassVar[frozenset[str]] = frozenset(
        {
            "clusterPerConnectionBufferLimitBytes",
            "globalDownstreamConnectionLimit",
            "httpDrainTimeout",
            "httpHeadersWithUnderscoresAction",
            "httpMaxStreamDuration",
            "httpMergeSlashes",
            "httpPathWithEscapedSlashesAction",
            "httpRequestTimeout",
            "listenerConnectionLimit",
            "listenerPerConnectionBufferLimitBytes",
            "profile",
        }
    )


@attrs.frozen
class RemoteService:
    """The address of a server to which Envoy sends data."""

    address: str = ""
    tlsSettings: ClientTLSSettings | None = None
    tcpKeepalive: TcpKeepalive | None = None


@attrs.frozen
class ProxyConfig:
    """Settings of the proxy processes; the defaults are Istio's, except that ``drainDuration`` is 5 s.

    ``concurrency`` applies to injected proxies, and to others that run with ``--workers auto``.
    """

    configPath: str = "./etc/istio/proxy"
    binaryPath: str = "/usr/local/bin/envoy"
    serviceCluster: str | None = None
    tracingServiceName: TracingServiceName | None = None
    drainDuration: Duration | None = None
    discoveryAddress: str = "istiod.istio-system.svc:15012"
    discoveryRefreshDelay: Duration | None = None
    zipkinAddress: str = ""
    statsdUdpAddress: str = ""
    envoyMetricsServiceAddress: str = ""
    proxyAdminPort: Int32 = 15000
    availabilityZone: str = ""
    controlPlaneAuthPolicy: AuthenticationPolicy = AuthenticationPolicy.MUTUAL_TLS
    customConfigFile: str = ""
    statNameLength: Int32 = 189
    concurrency: Int32 | None = None
    proxyBootstrapTemplatePath: str = ""
    interceptionMode: InboundInterceptionMode = InboundInterceptionMode.REDIRECT
    tracing: Tracing | None = None
    sds: SDS | None = None
    envoyAccessLogService: RemoteService | None = None
    envoyMetricsService: RemoteService | None = None
    proxyMetadata: Labels = Map()
    runtimeValues: Labels = Map()
    statusPort: Int32 = 15020
    extraStatTags: tuple[str, ...] = ()
    gatewayTopology: Topology | None = None
    terminationDrainDuration: Duration | None = None
    meshId: str = ""
    readinessProbe: ReadinessProbe | None = None
    proxyStatsMatcher: ProxyStatsMatcher | None = None
    holdApplicationUntilProxyStarts: bool | None = None
    caCertificatesPem: tuple[str, ...] = ()
    image: ProxyImage | None = None
    privateKeyProvider: PrivateKeyProvider | None = None
    proxyHeaders: ProxyHeaders | None = None
    fileFlushInterval: Duration = Duration(1.0)
    fileFlushMinSizeKb: UInt32 = 64
    statsCompression: bool = True
    connectionSettings: ConnectionSettings | None = None

    UNSUPPORTED: ClassVar[frozenset[str]] = frozenset(
        {
            "caCertificatesPem",
            "envoyAccessLogService",
            "envoyMetricsService",
            "extraStatTags",
            "privateKeyProvider",
            "proxyAdminPort",
            "proxyStatsMatcher",
            "statsdUdpAddress",
            "statusPort",
        }
    )
    IRRELEVANT: ClassVar[frozenset[str]] = frozenset(
        # These fields concern Envoy as a program, its connection to Istio's control plane, or features that Istio no
        # longer has.
        {
            "availabilityZone",
            "binaryPath",
            "configPath",
            "controlPlaneAuthPolicy",
            "customConfigFile",
            "discoveryAddress",
            "discoveryRefreshDelay",
            "envoyMetricsServiceAddress",
            "fileFlushInterval",
            "fileFlushMinSizeKb",
            "image",
            "proxyBootstrapTemplatePath",
            "runtimeValues",
            "sds",
            "serviceCluster",
            "statNameLength",
            "statsCompression",
            "zipkinAddress",
        }
    )


def read_local_clients(config: ProxyConfig) -> tuple[list[str], list[str]]:
    """The valid and the invalid address blocks in ``LOCAL_CLIENTS``."""
    valid, invalid = [], []
    for block in config.proxyMetadata.get(LOCAL_CLIENTS, "").replace(",", " ").split():
        try:
            valid.append(str(ip_network(block, strict=False)))
        except ValueError:
            invalid.append(block)
    return valid, invalid
