"""What MeshConfig says of a proxy's own side."""

from __future__ import annotations

import pytest

from meshd.config.compiler.http import HTTP_10, ConnectionSettings
from meshd.config.kinds.fields import Map
from meshd.config.kinds.mesh.config import MeshConfig, NormalizationType, ProxyPathNormalization, TLSConfig, TLSProtocol
from meshd.config.kinds.mesh.proxy_config import ForwardClientCertDetails, ProxyConfig, ProxyHeaders, Topology
from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.snapshot.listener import HttpManager


def test_istios_defaults() -> None:
    edge = ConnectionSettings.of(MeshConfig())
    assert edge == ConnectionSettings()
    assert edge.gateway_http() == HttpManager(use_remote_address=True, forward_client_cert="sanitize_set")
    assert edge.sidecar_http() == HttpManager()
    assert edge.trust_domains(ProxyAttributes(trust_domain="a")) == ("a",)


def test_everything_said() -> None:
    config = MeshConfig(
        proxyInboundListenPort=16006,
        pathNormalization=ProxyPathNormalization(NormalizationType.DECODE_AND_MERGE_SLASHES),
        trustDomainAliases=("old", "a"),
        meshMTLS=TLSConfig(TLSProtocol.TLSV1_3, cipherSuites=("M",)),
        tlsDefaults=TLSConfig(cipherSuites=("D",)),
        defaultConfig=ProxyConfig(
            gatewayTopology=Topology(3, ForwardClientCertDetails.FORWARD_ONLY),
            proxyHeaders=ProxyHeaders(forwardedClientCert=ForwardClientCertDetails.ALWAYS_FORWARD_ONLY),
            proxyMetadata=Map({HTTP_10[0]: "1"}),
        ),
    )
    edge = ConnectionSettings.of(config)
    assert edge.gateway_http() == HttpManager(
        use_remote_address=True,
        trusted_hops=3,
        forward_client_cert="forward_only",
        path_normalization="DECODE_AND_MERGE_SLASHES",
        accept_http_10=True,
    )
    assert edge.sidecar_http() == HttpManager(
        forward_client_cert="always_forward", path_normalization="DECODE_AND_MERGE_SLASHES", accept_http_10=True
    )
    assert edge.trust_domains(ProxyAttributes(trust_domain="a")) == ("a", "old")
    assert (edge.inbound_port, edge.mesh_least, edge.mesh_ciphers) == (16006, "TLSv1_3", ("M",))
    assert (edge.least, edge.tls_defaults.cipher_suites) == ("TLSv1_2", ("D",))


@pytest.mark.parametrize("said", [ForwardClientCertDetails.UNDEFINED, *ForwardClientCertDetails])
def test_every_way_to_forward_a_certificate_is_one_that_proxies_know(said: ForwardClientCertDetails) -> None:
    edge = ConnectionSettings.of(MeshConfig(defaultConfig=ProxyConfig(gatewayTopology=Topology(0, said))))
    assert edge.gateway_forwarding in {"sanitize", "forward_only", "append_forward", "sanitize_set", "always_forward"}
