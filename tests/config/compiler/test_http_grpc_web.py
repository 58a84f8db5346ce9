"""Where browsers' calls are translated: at ports that speak GRPC-WEB, at gateways and both ways through a sidecar."""

from __future__ import annotations

import pytest

from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.snapshot.filters import GrpcWeb
from meshd.protocol.snapshot.root import Snapshot
from tests.config.compiler.rendering import GATEWAY, compiled
from tests.config.compiler.test_gateway import gateway
from tests.config.compiler.test_inbound import SCOPE, WEB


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
    service = WEB.replace("name: grpc}", "name: grpc-web}")
    assert translating(compiled(service, SCOPE)) == {("virtualInbound", 60), ("0.0.0.0_60", 0)}
    assert translating(compiled(service, ProxyAttributes())) == {("0.0.0.0_60", 0)}
    assert translating(compiled(WEB, SCOPE)) == set()
