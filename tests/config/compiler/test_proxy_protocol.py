"""``gatewayTopology.proxyProtocol`` is for gateways."""

from __future__ import annotations

from meshd.config.compiler.http import ConnectionSettings
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.mesh.proxy_config import ProxyConfig, ProxyProtocolConfiguration, Topology


def test_its_presence_counts():
    assert not ConnectionSettings.of(MeshConfig()).proxy_protocol
    assert not ConnectionSettings.of(MeshConfig(defaultConfig=ProxyConfig(gatewayTopology=Topology()))).proxy_protocol
    topology = Topology(proxyProtocol=ProxyProtocolConfiguration())
    assert ConnectionSettings.of(MeshConfig(defaultConfig=ProxyConfig(gatewayTopology=topology))).proxy_protocol
