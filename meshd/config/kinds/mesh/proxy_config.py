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
    """The address of a trace collector."""

    address: str = ""
    """The host and port, such as ``zipkin.monitoring:9411``."""


@attrs.frozen
class Lightstep:
    """A Lightstep collector for traces."""

    address: str = ""
    accessToken: str = attrs.field(default="", repr=False)


@attrs.frozen
class Stackdriver:
    """The settings for traces in Google Cloud."""

    debug: bool = False
    maxNumberOfAttributes: Int64 | None = None
    maxNumberOfAnnotations: Int64 | None = None
    maxNumberOfMessageEvents: Int64 | None = None


@attrs.frozen
class OpenCensusAgent:
    """An OpenCensus collector for traces."""

    address: str = ""
    context: tuple[TraceContext, ...] = ()


@attrs.frozen
class Literal:
    """A fixed value for a tag."""

    value: str = ""
    """The tag's value."""


@attrs.frozen
class Named:
    """An environment variable or request header that supplies a tag's value."""

    name: str = ""
    """The name of the variable or header."""
    defaultValue: str = ""
    """The tag's value if the variable or header is missing."""


@attrs.frozen
class CustomTag:
    """The source of a tag's value. Set exactly one field."""

    literal: Literal | None = None
    environment: Named | None = None
    """Takes the value from an environment variable of the proxy."""
    header: Named | None = None
    """Takes the value from a request header."""


@attrs.frozen
class Tracing:
    """The older settings for tracing. A Telemetry resource takes precedence."""

    zipkin: Address | None = None
    """A Zipkin collector, which proxies use if no Telemetry resource or ``defaultProviders`` sets up tracing."""
    lightstep: Lightstep | None = None
    datadog: Address | None = None
    stackdriver: Stackdriver | None = None
    openCensusAgent: OpenCensusAgent | None = None
    customTags: Map[str, CustomTag] = Map()
    """Further tags for each span, by name."""
    maxPathTagLength: UInt32 = 0
    """The maximum length of the request's path in a span. 0 means 256."""
    sampling: float | None = None
    """The percentage of requests that start a trace. 0 or no value means 1."""
    tlsSettings: ClientTLSSettings | None = None
    """TLS to the ``zipkin`` collector, if it is not a service of the mesh."""
    enableIstioTags: bool | None = None
    """With ``false``, the spans for ``zipkin`` omit Istio's tags, such as ``istio.canonical_service``."""

    UNSUPPORTED: ClassVar[frozenset[str]] = frozenset({"datadog", "lightstep", "openCensusAgent", "stackdriver"})


# ``MeshConfig.defaultConfig``: settings of the proxy processes, with Istio's defaults.


class AuthenticationPolicy(StrEnum):
    """How a proxy authenticates to the control plane."""

    NONE = "NONE"
    MUTUAL_TLS = "MUTUAL_TLS"
    INHERIT = "INHERIT"


@attrs.frozen
class SDS:
    """Istio's former settings for the delivery of certificates."""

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
    """Makes gateways expect the PROXY protocol, with which a load balancer sends the client's address. Write ``{}``."""


@attrs.frozen
class Topology:
    """Tells gateways about the load balancers or CDNs in front of them."""

    numTrustedProxies: UInt32 = 0
    """The number of HTTP proxies in front of the gateway. With N, the client's address is the Nth entry from the end of
    ``x-forwarded-for``, and with 0, that of the connection."""
    forwardClientCertDetails: ForwardClientCertDetails = ForwardClientCertDetails.UNDEFINED
    """What a gateway does with the header ``x-forwarded-client-cert``: ``SANITIZE`` removes it, ``SANITIZE_SET`` (the
    default) replaces it with the client's certificate, and ``APPEND_FORWARD`` adds that certificate. ``FORWARD_ONLY``
    keeps the header only from clients with a certificate, and ``ALWAYS_FORWARD_ONLY`` from all."""
    proxyProtocol: ProxyProtocolConfiguration | None = None


@attrs.frozen
class KeyAccelerator:
    """The settings of hardware that signs with the private key."""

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
    """The header ``server`` of responses."""

    disabled: bool | None = None
    value: str = ""


@attrs.frozen
class Disabled:
    """Turns off a header that proxies add by default."""

    disabled: bool | None = None


@attrs.frozen
class Enabled:
    """Turns on a header that proxies do not add by default."""

    enabled: bool | None = None


class MetadataExchangeMode(StrEnum):
    """``ProxyHeaders.MetadataExchangeMode``."""

    UNDEFINED = "UNDEFINED"
    IN_MESH = "IN_MESH"


@attrs.frozen
class MetadataExchangeHeaders:
    """The headers in which proxies tell each other about their workloads."""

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
    """The headers that proxies add."""

    forwardedClientCert: ForwardClientCertDetails = ForwardClientCertDetails.UNDEFINED
    """What a sidecar does with the header ``x-forwarded-client-cert``, with the values of
    ``gatewayTopology.forwardClientCertDetails``. The default is ``APPEND_FORWARD``, which adds the caller's identity.
    """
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
    """Timeouts and HTTP/2 limits for the connections that proxies accept.

    A proxy's own ``--limit`` takes precedence.
    """

    profile: Profile = Profile.SIDECAR
    listenerPerConnectionBufferLimitBytes: Int32 | None = None
    clusterPerConnectionBufferLimitBytes: Int32 | None = None
    httpIdleTimeout: Duration | None = None
    """Closes a client's connection after this time without requests. The default is one hour (``idle-timeout``)."""
    httpMaxConnectionDuration: Duration | None = None
    """The age at which a client's connection ends, after its current request. By default, there is no limit
    (``connection-age``)."""
    httpDrainTimeout: Duration | None = None
    httpRequestTimeout: Duration | None = None
    httpRequestHeadersTimeout: Duration | None = None
    """The time in which a client must send a request's headers, or it gets 408. The default is 60 s
    (``header-timeout``)."""
    httpStreamIdleTimeout: Duration | None = None
    """Ends a request, response or WebSocket after this time without data. The default is one hour
    (``stream-idle-timeout``)."""
    httpMaxStreamDuration: Duration | None = None
    httpMaxConcurrentStreams: Int32 | None = None
    """The maximum number of concurrent requests on a client's HTTP/2 connection. The default is the limit
    ``h2-max-streams``."""
    http2InitialStreamWindowSize: Int32 | None = None
    """The bytes of one HTTP/2 body that a proxy buffers, at least 65535. The default is 256 KiB (``h2-stream-window``).
    """
    http2InitialConnectionWindowSize: Int32 | None = None
    """The bytes that can be in transit on one HTTP/2 connection, at least 65535. The default is 4 MiB
    (``h2-connection-window``)."""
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
    """The settings of proxy processes.

    A ProxyConfig resource, or a pod's annotation ``proxy.istio.io/config``, overrides some of them for single
    workloads.
    """

    configPath: str = "./etc/istio/proxy"
    binaryPath: str = "/usr/local/bin/envoy"
    serviceCluster: str | None = None
    tracingServiceName: TracingServiceName | None = None
    """How spans name a service: by its ``app`` label and namespace (the default), or by its canonical name with or
    without the namespace."""
    drainDuration: Duration | None = None
    """How long active requests may take to finish after a hot restart or the removal of a port. The default is 5 s, and
    ``--drain-timeout`` takes precedence."""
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
    """The number of worker processes of injected proxies, and of others with ``--workers auto``. 0 means one for each
    available CPU, which is also the default with ``--workers auto``."""
    proxyBootstrapTemplatePath: str = ""
    interceptionMode: InboundInterceptionMode = InboundInterceptionMode.REDIRECT
    """How injected sidecars capture inbound traffic; with ``TPROXY``, the application sees the caller's address.
    ``NONE`` works only on single pods."""
    tracing: Tracing | None = None
    sds: SDS | None = None
    envoyAccessLogService: RemoteService | None = None
    envoyMetricsService: RemoteService | None = None
    proxyMetadata: Labels = Map()
    """Variables for the proxies, such as ``MESHD_SIDECAR_LOG_LEVEL: debug`` or ``ISTIO_META_DNS_CAPTURE: "true"``."""
    runtimeValues: Labels = Map()
    statusPort: Int32 = 15020
    extraStatTags: tuple[str, ...] = ()
    gatewayTopology: Topology | None = None
    terminationDrainDuration: Duration | None = None
    """How long active requests may take to finish when a proxy stops. The default is 5 s, and ``--drain-timeout`` takes
    precedence."""
    meshId: str = ""
    """The mesh's name in the tag ``istio.mesh_id`` of spans."""
    readinessProbe: ReadinessProbe | None = None
    """The health check that sidecars outside Kubernetes run on their application, unless their WorkloadGroup has one.
    """
    proxyStatsMatcher: ProxyStatsMatcher | None = None
    holdApplicationUntilProxyStarts: bool | None = None
    """With ``true``, a pod's application starts only when its injected sidecar is ready."""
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
