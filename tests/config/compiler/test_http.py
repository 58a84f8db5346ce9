"""The settings of MeshConfig for the connections that a proxy accepts, and gRPC-Web."""

from __future__ import annotations

import pytest

from meshd.config.compiler.http import HTTP_10, ConnectionSettings
from meshd.config.kinds.fields import Map
from meshd.config.kinds.mesh.config import MeshConfig, NormalizationType, ProxyPathNormalization, TLSConfig, TLSProtocol
from meshd.config.kinds.mesh.proxy_config import (
    ForwardClientCertDetails,
    ProxyConfig,
    ProxyHeaders,
    ProxyProtocolConfiguration,
    Topology,
)
from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.snapshot.filters import GrpcWeb
from meshd.protocol.snapshot.listener import HttpManager
from meshd.protocol.snapshot.root import Snapshot
from tests.config.compiler.cases import WEB_PORTS, WEB_SIDECAR
from tests.support.builders.compiled import GATEWAY, compiled
from tests.support.builders.resources import gateway


def test_istios_defaults() -> None:
    connection_settings = ConnectionSettings.of(MeshConfig())
    assert connection_settings == ConnectionSettings()
    assert connection_settings.gateway_http() == HttpManager(
        use_remote_address=True, forward_client_cert="sanitize_set"
    )
    assert connection_settings.sidecar_http() == HttpManager()
    assert connection_settings.trust_domains(ProxyAttributes(trust_domain="a")) == ("a",)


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
    connection_settings = ConnectionSettings.of(config)
    assert connection_settings.gateway_http() == HttpManager(
        use_remote_address=True,
        trusted_hops=3,
        forward_client_cert="forward_only",
        path_normalization="DECODE_AND_MERGE_SLASHES",
        accept_http_10=True,
    )
    assert connection_settings.sidecar_http() == HttpManager(
        forward_client_cert="always_forward", path_normalization="DECODE_AND_MERGE_SLASHES", accept_http_10=True
    )
    assert connection_settings.trust_domains(ProxyAttributes(trust_domain="a")) == ("a", "old")
    assert (
        connection_settings.inbound_port,
        connection_settings.mesh_min_version,
        connection_settings.mesh_ciphers,
    ) == (
        16006,
        "TLSv1_3",
        ("M",),
    )
    assert (connection_settings.min_version, connection_settings.tls_defaults.cipher_suites) == ("TLSv1_2", ("D",))


@pytest.mark.parametrize("given", [ForwardClientCertDetails.UNDEFINED, *ForwardClientCertDetails])
def test_every_way_to_forward_a_certificate_is_one_that_proxies_know(given: ForwardClientCertDetails) -> None:
    connection_settings = ConnectionSettings.of(
        MeshConfig(defaultConfig=ProxyConfig(gatewayTopology=Topology(0, given)))
    )
    assert connection_settings.gateway_forwarding in {
        "sanitize",
        "forward_only",
        "append_forward",
        "sanitize_set",
        "always_forward",
    }


def translating(snapshot: Snapshot) -> set[tuple[str, int]]:
    """Listeners, and the ports of their chains."""
    return {
        (listener.name, chain.match.destination_port)
        for listener in snapshot.listeners
        for chain in listener.every_chain
        if chain.http is not None and GrpcWeb() in chain.http.filters
    }


@pytest.mark.parametrize("protocol", ["GRPC-WEB", "HTTP2", "GRPC"])
def test_at_a_gateway(protocol: str) -> None:
    text = gateway(f'{{port: {{number: 80, name: x, protocol: {protocol}}}, hosts: ["*"]}}')
    assert translating(compiled(text, GATEWAY)) == ({("0.0.0.0_80", 0)} if protocol == "GRPC-WEB" else set())


def test_at_a_sidecar() -> None:
    service = WEB_PORTS.replace("name: grpc}", "name: grpc-web}")
    outbound = {("0.0.0.0_60", 0), ("web.default.svc.cluster.local:60", 0)}
    assert translating(compiled(service, WEB_SIDECAR)) == {("virtualInbound", 60), *outbound}
    assert translating(compiled(service, ProxyAttributes())) == outbound
    assert translating(compiled(WEB_PORTS, WEB_SIDECAR)) == set()


def test_its_presence_counts():
    assert not ConnectionSettings.of(MeshConfig()).proxy_protocol
    assert not ConnectionSettings.of(MeshConfig(defaultConfig=ProxyConfig(gatewayTopology=Topology()))).proxy_protocol
    topology = Topology(proxyProtocol=ProxyProtocolConfiguration())
    assert ConnectionSettings.of(MeshConfig(defaultConfig=ProxyConfig(gatewayTopology=topology))).proxy_protocol
