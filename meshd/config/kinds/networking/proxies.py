"""The kinds Gateway, Sidecar and ProxyConfig of `networking.istio.io`. Pure.

``meshd.config.kinds.mesh.proxy_config`` has another, larger message with the name ProxyConfig, which is a part of MeshConfig.

Sources: Istio's ``networking/v1alpha3/{gateway,sidecar}.proto`` and ``networking/v1beta1/proxy_config.proto``.
"""

from __future__ import annotations

from enum import StrEnum
from typing import ClassVar

import attrs

from meshd.config.kinds.fields import Labels, LabelsSelector, Map, Natural, UInt32, WorkloadSelector, full_names
from meshd.config.kinds.networking.destination_rule import ConnectionPoolSettings
from meshd.config.kinds.networking.virtual_service import Destination


@attrs.frozen
class Port:
    """The port of a server. ``protocol``: HTTP, HTTPS, GRPC, GRPC-WEB, HTTP2, MONGO, TCP or TLS."""

    number: UInt32 = 0
    protocol: str = ""
    name: str = ""
    targetPort: UInt32 = 0


class ServerTLSmode(StrEnum):
    """``ServerTLSSettings.TLSmode``. Its zero value is PASSTHROUGH."""

    PASSTHROUGH = "PASSTHROUGH"
    SIMPLE = "SIMPLE"
    MUTUAL = "MUTUAL"
    AUTO_PASSTHROUGH = "AUTO_PASSTHROUGH"
    ISTIO_MUTUAL = "ISTIO_MUTUAL"
    OPTIONAL_MUTUAL = "OPTIONAL_MUTUAL"


class TLSProtocol(StrEnum):
    """``ServerTLSSettings.TLSProtocol``. TLS_AUTO means 1.2 as the minimum and 1.3 as the maximum."""

    TLS_AUTO = "TLS_AUTO"
    TLSV1_0 = "TLSV1_0"
    TLSV1_1 = "TLSV1_1"
    TLSV1_2 = "TLSV1_2"
    TLSV1_3 = "TLSV1_3"


@attrs.frozen
class TLSCertificate:
    """``ServerTLSSettings.TLSCertificate``: the files of one certificate, if there are several."""

    serverCertificate: str = ""
    privateKey: str = ""
    caCertificates: str = ""


@attrs.frozen
class ServerTLSSettings:
    """The TLS settings of a server."""

    httpsRedirect: bool = False
    mode: ServerTLSmode = ServerTLSmode.PASSTHROUGH
    serverCertificate: str = ""
    privateKey: str = ""
    caCertificates: str = ""
    caCrl: str = ""
    credentialName: str = ""
    credentialNames: tuple[str, ...] = ()
    caCertCredentialName: str = ""
    tlsCertificates: tuple[TLSCertificate, ...] = ()
    subjectAltNames: tuple[str, ...] = ()
    verifyCertificateSpki: tuple[str, ...] = ()
    verifyCertificateHash: tuple[str, ...] = ()
    minProtocolVersion: TLSProtocol = TLSProtocol.TLS_AUTO
    maxProtocolVersion: TLSProtocol = TLSProtocol.TLS_AUTO
    cipherSuites: tuple[str, ...] = ()
    insecureSkipVerify: bool | None = None
    ecdhCurves: tuple[str, ...] = ()
    alpnProtocols: tuple[str, ...] = ()


@attrs.frozen
class Server:
    """One server: a port and its hosts."""

    port: Port
    hosts: tuple[str, ...] = attrs.field(converter=full_names)
    bind: str = ""
    tls: ServerTLSSettings | None = None
    defaultEndpoint: str = ""
    name: str = ""

    IRRELEVANT: ClassVar[Map[str, str]] = Map({"defaultEndpoint": "Istio never implemented it"})


@attrs.frozen
class Gateway:
    """Servers for the gateway workloads that have the labels of ``selector``."""

    servers: tuple[Server, ...] = ()
    selector: Labels = Map()


class CaptureMode(StrEnum):
    """How a listener gets its traffic.

    With NONE the application connects to it; with the others, the traffic is captured.
    """

    DEFAULT = "DEFAULT"
    IPTABLES = "IPTABLES"
    NONE = "NONE"


@attrs.frozen
class SidecarPort(Port):
    """The port of a listener. ``targetPort`` is an old field that nothing reads."""


@attrs.frozen
class IstioIngressListener:
    """An inbound port. The proxy forwards its requests to the application at ``defaultEndpoint``."""

    port: SidecarPort
    bind: str = ""
    captureMode: CaptureMode = CaptureMode.DEFAULT
    defaultEndpoint: str = ""
    tls: ServerTLSSettings | None = None
    connectionPool: ConnectionPoolSettings | None = None


@attrs.frozen
class IstioEgressListener:
    """``hosts`` have the form ``namespace/host``.

    Without ``port``, the listener serves every port that no other listener names.
    """

    hosts: tuple[str, ...] = attrs.field(converter=full_names)
    port: SidecarPort | None = None
    bind: str = ""
    captureMode: CaptureMode = CaptureMode.DEFAULT


class OutboundTrafficPolicyMode(StrEnum):
    """``OutboundTrafficPolicy.Mode``. Its zero value is REGISTRY_ONLY."""

    REGISTRY_ONLY = "REGISTRY_ONLY"
    ALLOW_ANY = "ALLOW_ANY"


@attrs.frozen
class OutboundTrafficPolicy:
    """What the proxy does with requests to unknown hosts."""

    mode: OutboundTrafficPolicyMode = OutboundTrafficPolicyMode.REGISTRY_ONLY
    egressProxy: Destination | None = None


@attrs.frozen
class Sidecar:
    """Without ``ingress``, all ports of the workload are served; without ``egress``, all exported services are visible."""

    workloadSelector: LabelsSelector | None = None
    ingress: tuple[IstioIngressListener, ...] = ()
    egress: tuple[IstioEgressListener, ...] = ()
    inboundConnectionPool: ConnectionPoolSettings | None = None
    outboundTrafficPolicy: OutboundTrafficPolicy | None = None


@attrs.frozen
class ProxyImage:
    """``imageType``: default, debug or distroless."""

    imageType: str = ""

    IRRELEVANT: ClassVar[frozenset[str]] = frozenset({"imageType"})


@attrs.frozen
class ProxyConfig:
    """``concurrency`` applies to proxies that run with ``--workers auto``; absent or 0 means all available CPUs.

    ``environmentVariables`` are ``proxyMetadata``.
    """

    selector: WorkloadSelector | None = None
    concurrency: Natural | None = None
    environmentVariables: Labels = Map()
    image: ProxyImage | None = None

    IRRELEVANT: ClassVar[frozenset[str]] = frozenset({"image"})
