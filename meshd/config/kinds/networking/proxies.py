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
    """A port on which a proxy listens, and its protocol."""

    number: UInt32 = 0
    """The port number, such as 443, which you must set."""
    protocol: str = ""
    """``HTTP``, ``HTTPS``, ``HTTP2``, ``GRPC``, ``GRPC-WEB``, ``TLS``, ``TCP``, ``MONGO``, ``MYSQL`` or ``REDIS``. A
    Gateway's port must have one."""
    name: str = ""
    """A name for the port, such as ``https``. A Gateway's port must have one."""
    targetPort: UInt32 = 0
    """An obsolete field, which meshd rejects. A Service maps ports to other ones."""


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
    """The files of one of a server's certificates."""

    serverCertificate: str = ""
    """The PEM file with the certificate and its chain."""
    privateKey: str = ""
    """The PEM file with the certificate's key."""
    caCertificates: str = ""
    """No effect: to verify clients, set ``caCertificates`` or ``caCertCredentialName`` beside ``tlsCertificates``."""


@attrs.frozen
class ServerTLSSettings:
    """TLS for the connections that a proxy accepts. Files are paths on the proxy's machine.

    A Gateway's server that terminates TLS and names no certificate gets one automatically, with ``--acme`` or from the
    local CA.
    """

    httpsRedirect: bool = False
    """On an HTTP server, redirects all requests to HTTPS with status 301."""
    mode: ServerTLSmode = ServerTLSmode.PASSTHROUGH
    """``SIMPLE`` terminates TLS, ``MUTUAL`` also requires a client certificate, ``OPTIONAL_MUTUAL`` verifies one if it
    is sent, and ``ISTIO_MUTUAL`` accepts only the mesh's proxies. ``PASSTHROUGH`` forwards encrypted connections by a
    VirtualService's ``tls`` rules, and ``AUTO_PASSTHROUGH`` forwards those of sidecars in other networks."""
    serverCertificate: str = ""
    """The PEM file with the server's certificate and its chain."""
    privateKey: str = ""
    """The PEM file with the certificate's key."""
    caCertificates: str = ""
    """The PEM file with the CAs that verify client certificates."""
    caCrl: str = ""
    """A PEM file with revocation lists for client certificates. With ``credentialName``, put them in the Secret's
    ``ca.crl`` instead."""
    credentialName: str = ""
    """Instead of files: a Secret in the gateway's namespace with ``tls.crt`` and ``tls.key``, and with ``ca.crt`` to
    verify clients. A Sidecar cannot use Secrets."""
    credentialNames: tuple[str, ...] = ()
    """Instead of ``credentialName``: up to two Secrets, for an RSA and an ECDSA certificate."""
    caCertCredentialName: str = ""
    """A separate Secret whose ``ca.crt`` verifies client certificates."""
    tlsCertificates: tuple[TLSCertificate, ...] = ()
    """Instead of ``serverCertificate`` and ``privateKey``: the files of up to two certificates, for RSA and ECDSA."""
    subjectAltNames: tuple[str, ...] = ()
    """In the mutual modes, a client must send a certificate with one of these names, even with ``OPTIONAL_MUTUAL``.
    Without them, any name is accepted, and a Sidecar cannot set them."""
    verifyCertificateSpki: tuple[str, ...] = ()
    """In the mutual modes, accepts only client certificates whose public key has one of these SHA-256 hashes, in
    base64, or that ``verifyCertificateHash`` lists."""
    verifyCertificateHash: tuple[str, ...] = ()
    """In the mutual modes, accepts only client certificates that have one of these SHA-256 fingerprints, in
    hexadecimal, or whose key ``verifyCertificateSpki`` lists."""
    minProtocolVersion: TLSProtocol = TLSProtocol.TLS_AUTO
    """The oldest TLS version to accept; versions below 1.2 need ``--envoy``. ``TLS_AUTO`` means 1.2, unless
    MeshConfig's ``tlsDefaults`` (``meshMTLS`` for ``ISTIO_MUTUAL``) sets another."""
    maxProtocolVersion: TLSProtocol = TLSProtocol.TLS_AUTO
    """The newest TLS version to accept. ``TLS_AUTO`` means 1.3."""
    cipherSuites: tuple[str, ...] = ()
    """The cipher suites for TLS 1.2, such as ``ECDHE-ECDSA-AES128-GCM-SHA256``. The default comes from MeshConfig's
    ``tlsDefaults`` (``meshMTLS`` for ``ISTIO_MUTUAL``)."""
    insecureSkipVerify: bool | None = None
    """With ``true``, the proxy accepts any client certificate without verifying it."""
    ecdhCurves: tuple[str, ...] = ()
    """The curves for the key exchange, such as ``X25519`` and ``P-256``. The default comes from MeshConfig's
    ``tlsDefaults``."""
    alpnProtocols: tuple[str, ...] = ()
    """The protocols that the server offers in the handshake (ALPN). The default for HTTPS is ``[h2, http/1.1]``."""


@attrs.frozen
class Server:
    """A port of a gateway, and the hosts that it serves there."""

    port: Port
    """The port on which the gateway listens, and its protocol."""
    hosts: tuple[str, ...] = attrs.field(converter=full_names)
    """The hosts to serve, such as ``shop.example.com``, ``*.example.com`` or ``*``. ``NAMESPACE/HOST`` accepts only the
    VirtualServices of that namespace, and ``./HOST`` only those of the Gateway's."""
    bind: str = ""
    """The local IP address on which to listen. The default is all addresses."""
    tls: ServerTLSSettings | None = None
    """The TLS settings, which ``HTTPS`` and ``TLS`` ports need. An ``HTTP`` port can have only ``httpsRedirect``."""
    defaultEndpoint: str = ""
    name: str = ""
    """A name for your own reference, which must be unique in this Gateway."""

    IRRELEVANT: ClassVar[Map[str, str]] = Map({"defaultEndpoint": "Istio never implemented it"})


@attrs.frozen
class Gateway:
    """Opens ports of a gateway for hosts, with their certificates. VirtualServices then route the traffic."""

    servers: tuple[Server, ...] = ()
    """The ports to open, each with its hosts."""
    selector: Labels = Map()
    """The labels of the gateways that serve this resource, in any namespace, usually ``{istio: ingressgateway}``.
    Without it, all gateways do."""


class CaptureMode(StrEnum):
    """How a listener gets its traffic.

    With NONE the application connects to it; with the others, the traffic is captured.
    """

    DEFAULT = "DEFAULT"
    IPTABLES = "IPTABLES"
    NONE = "NONE"


@attrs.frozen
class SidecarPort(Port):
    """The port of a sidecar's listener, and its protocol.

    An egress listener can also have the protocol ``HTTP_PROXY``, which accepts requests for all its hosts.
    """


@attrs.frozen
class IstioIngressListener:
    """A port on which a sidecar accepts traffic for its application."""

    port: SidecarPort
    """The workload's port to which callers connect, and its protocol."""
    bind: str = ""
    """With ``captureMode: NONE``, the IP address on which to listen. The default is the workload's address."""
    captureMode: CaptureMode = CaptureMode.DEFAULT
    """With ``NONE``, the sidecar opens this port itself. Otherwise the traffic arrives at its usual inbound port."""
    defaultEndpoint: str = ""
    """The application's address: ``127.0.0.1:8080`` for loopback, or ``0.0.0.0:8080`` for the workload's IP. The
    default is the listener's port, on the ``--upstream`` host or the address that the caller used."""
    tls: ServerTLSSettings | None = None
    """Terminates TLS with your own certificate files, in mode ``SIMPLE`` or ``MUTUAL``. It applies only if a
    PeerAuthentication sets ``DISABLE`` for the port."""
    connectionPool: ConnectionPoolSettings | None = None
    """Limits the connections and requests to the application at this port, instead of ``inboundConnectionPool``."""


@attrs.frozen
class IstioEgressListener:
    """The services that a workload can call, on one port or on all."""

    hosts: tuple[str, ...] = attrs.field(converter=full_names)
    """The services and VirtualServices to use, as ``NAMESPACE/HOST``, where ``.`` is this namespace and ``*`` is any:
    ``./*`` or ``billing/*``. An entry that starts with ``~`` excludes hosts, so ``~/*`` selects none."""
    port: SidecarPort | None = None
    """Restricts the listener to this port. A listener without one covers all remaining ports, and must come last."""
    bind: str = ""
    """The IP address of the listener. With ``captureMode: NONE``, the default is 127.0.0.1."""
    captureMode: CaptureMode = CaptureMode.DEFAULT
    """With ``NONE``, the sidecar opens this port itself, and the application connects to it. Otherwise the traffic
    arrives at its usual outbound port."""


class OutboundTrafficPolicyMode(StrEnum):
    """``OutboundTrafficPolicy.Mode``. Its zero value is REGISTRY_ONLY."""

    REGISTRY_ONLY = "REGISTRY_ONLY"
    ALLOW_ANY = "ALLOW_ANY"


@attrs.frozen
class OutboundTrafficPolicy:
    """What a sidecar does with calls to hosts that it does not know."""

    mode: OutboundTrafficPolicyMode = OutboundTrafficPolicyMode.REGISTRY_ONLY
    """``REGISTRY_ONLY`` blocks these calls, and ``ALLOW_ANY`` forwards them."""
    egressProxy: Destination | None = None
    """With ``ALLOW_ANY``, the service that gets these calls instead of their original destination. It needs a ``port``.
    """


@attrs.frozen
class Sidecar:
    """Limits the services that sidecars know, blocks unknown hosts, or sets the ports on which sidecars listen."""

    workloadSelector: LabelsSelector | None = None
    """The labels of the workloads in this namespace to which it applies. Without it, the resource is the default for
    its namespace, or in the root namespace for the mesh."""
    ingress: tuple[IstioIngressListener, ...] = ()
    """The ports that the sidecar serves, instead of those of the workload's services. It blocks no other port: captured
    connections to those still reach the application."""
    egress: tuple[IstioEgressListener, ...] = ()
    """The services that the sidecar knows. Without it, it knows all that are exported to its namespace."""
    inboundConnectionPool: ConnectionPoolSettings | None = None
    """Limits the connections and requests to the application; ``tcpKeepalive`` and ``h2UpgradePolicy`` have no effect
    here. The default is the ``connectionPool`` of its service's DestinationRule."""
    outboundTrafficPolicy: OutboundTrafficPolicy | None = None
    """What the sidecar does with calls to unknown hosts. The default is MeshConfig's ``outboundTrafficPolicy``."""


@attrs.frozen
class ProxyImage:
    """The variant of Istio's proxy image."""

    imageType: str = ""

    IRRELEVANT: ClassVar[frozenset[str]] = frozenset({"imageType"})


@attrs.frozen
class ProxyConfig:
    """Changes the limits, log level and other settings of the proxies of a workload, a namespace or the mesh."""

    selector: WorkloadSelector | None = None
    """The labels of the workloads in this namespace to which it applies. Without it, it applies to the whole namespace,
    or in the root namespace to the mesh."""
    concurrency: Natural | None = None
    """The number of worker processes of injected proxies, and of others with ``--workers auto``. 0 means one for each
    available CPU, which is also the default with ``--workers auto``."""
    environmentVariables: Labels = Map()
    """Variables for the proxies, such as ``MESHD_SIDECAR_LOG_LEVEL: debug``. They are merged into MeshConfig's
    ``defaultConfig.proxyMetadata``."""
    image: ProxyImage | None = None

    IRRELEVANT: ClassVar[frozenset[str]] = frozenset({"image"})
