"""Settings of MeshConfig for the connections that a proxy accepts: headers, paths, TLS versions and gRPC-Web. Pure.

If several services or servers share a port, the first one decides for all whether gRPC-Web is translated.

Source: Istio's ``pilot/pkg/networking/core/{gateway,listener,listener_inbound}.go`` and ``pilot/pkg/networking/util``
(``GetProxyHeaders``).
"""

from __future__ import annotations

from typing import Final

import attrs

from meshd.config.kinds.mesh.config import MeshConfig, NormalizationType, TLSConfig, TLSProtocol
from meshd.config.kinds.mesh.proxy_config import ProxyHeaders, Topology
from meshd.config.model.discovery.services import Protocol
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.validation.fields import known_curves
from meshd.protocol.snapshot.envoy import CLIENT_CERT_MODES
from meshd.protocol.snapshot.filters import FilterSpec, GrpcWeb
from meshd.protocol.snapshot.listener import HttpManager

HTTP_10: Final = ("ISTIO_META_HTTP10", "PILOT_HTTP10")
"""The entry of ``proxyMetadata`` with which the proxy accepts HTTP/1.0."""

GATEWAY_FORWARDING: Final = "sanitize_set"
SIDECAR_FORWARDING: Final = "append_forward"
MIN_TLS_VERSIONS: Final = {TLSProtocol.TLSV1_2: "TLSv1_2", TLSProtocol.TLSV1_3: "TLSv1_3"}
DEFAULT_MIN_TLS_VERSION: Final = "TLSv1_2"


def path_normalization(config: MeshConfig) -> str:
    """The mesh's mode of path normalization; ``DEFAULT`` is ``BASE``."""
    mode = config.pathNormalization.normalization
    return (NormalizationType.BASE if mode is NormalizationType.DEFAULT else mode).value


@attrs.frozen
class TlsDefaults:
    """The mesh's settings for TLS outside of the mesh (``tlsDefaults``)."""

    cipher_suites: tuple[str, ...] = ()
    ecdh_curves: tuple[str, ...] = ()

    @classmethod
    def of(cls, config: MeshConfig) -> TlsDefaults:
        """Read a MeshConfig."""
        defaults = config.tlsDefaults
        return cls() if defaults is None else cls(defaults.cipherSuites, known_curves(defaults.ecdhCurves))


@attrs.frozen
class ConnectionSettings:
    """The settings, with all references resolved."""

    trusted_hops: int = 0
    gateway_forwarding: str = GATEWAY_FORWARDING
    sidecar_forwarding: str = SIDECAR_FORWARDING
    path_normalization: str = "BASE"
    accept_http_10: bool = False
    proxy_protocol: bool = False
    """For gateways: whether a load balancer sends the client's address with the PROXY protocol."""
    detection_timeout: float = 0.0
    inbound_port: int = 15006
    mesh_min_version: str = DEFAULT_MIN_TLS_VERSION
    """The minimum version of mesh mTLS."""
    mesh_ciphers: tuple[str, ...] = ()
    min_version: str = DEFAULT_MIN_TLS_VERSION
    """The minimum version of other TLS, unless its own settings have one."""
    tls_defaults: TlsDefaults = TlsDefaults()
    other_domains: tuple[str, ...] = ()
    """The aliases of the mesh's trust domain, and the trust domains with known root certificates."""

    @classmethod
    def of(cls, config: MeshConfig) -> ConnectionSettings:
        """Read a MeshConfig."""
        proxies = config.defaultConfig
        topology, headers = proxies.gatewayTopology or Topology(), proxies.proxyHeaders or ProxyHeaders()
        mesh, tls_defaults = config.meshMTLS or TLSConfig(), config.tlsDefaults or TLSConfig()
        ca_domains = (domain for each in config.caCertificates for domain in each.trustDomains)
        return cls(
            trusted_hops=topology.numTrustedProxies,
            gateway_forwarding=CLIENT_CERT_MODES.get(topology.forwardClientCertDetails, GATEWAY_FORWARDING),
            sidecar_forwarding=CLIENT_CERT_MODES.get(headers.forwardedClientCert, SIDECAR_FORWARDING),
            path_normalization=path_normalization(config),
            accept_http_10=any(proxies.proxyMetadata.get(name, "") in {"1", "true"} for name in HTTP_10),
            proxy_protocol=topology.proxyProtocol is not None,
            detection_timeout=config.protocolDetectionTimeout,
            inbound_port=config.proxyInboundListenPort,
            mesh_min_version=MIN_TLS_VERSIONS.get(mesh.minProtocolVersion, DEFAULT_MIN_TLS_VERSION),
            mesh_ciphers=mesh.cipherSuites,
            min_version=MIN_TLS_VERSIONS.get(tls_defaults.minProtocolVersion, DEFAULT_MIN_TLS_VERSION),
            tls_defaults=TlsDefaults.of(config),
            other_domains=(*config.trustDomainAliases, *ca_domains),
        )

    def trust_domains(self, scope: ProxyAttributes) -> tuple[str, ...]:
        """The trust domains that mesh mTLS accepts."""
        return tuple(dict.fromkeys((scope.trust_domain, *self.other_domains)))

    def gateway_http(self) -> HttpManager:
        """The settings for HTTP from outside of the mesh."""
        return HttpManager(
            use_remote_address=True,
            trusted_hops=self.trusted_hops,
            forward_client_cert=self.gateway_forwarding,
            path_normalization=self.path_normalization,
            accept_http_10=self.accept_http_10,
        )

    def sidecar_http(self) -> HttpManager:
        """The settings for HTTP to a sidecar's application."""
        return HttpManager(
            forward_client_cert=self.sidecar_forwarding,
            path_normalization=self.path_normalization,
            accept_http_10=self.accept_http_10,
        )


def with_grpc_web(filters: tuple[FilterSpec, ...], protocol: Protocol) -> tuple[FilterSpec, ...]:
    """A chain's filters, with the translation if the port's protocol requires it."""
    return (*filters, GrpcWeb()) if protocol is Protocol.GRPC_WEB else filters
