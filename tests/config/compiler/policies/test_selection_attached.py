"""For whom meshd's own policies hold: as AuthorizationPolicies do."""

from __future__ import annotations

import pytest

from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from tests.config.model.documents import documents

SPECS = {
    "RateLimit": "limits: [{requests: 1, per: second}]",
    "Quota": "amount: 1, per: day",
    "AccessList": "by: source.ip, entries: [10.0.0.1]",
    "HeaderPolicy": "rules: [{headers: {request: {set: {x-a: b}}}}]",
    "Adapter": "file: rule.py",
}
DOOR = """
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: door}
spec: {gatewayClassName: istio, listeners: [{name: http, port: 80, protocol: HTTP}]}
---
apiVersion: meshd.dev/v1
kind: KIND
metadata: {name: one}
spec: {SPEC, targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: GATEWAY}]}
"""


@pytest.mark.parametrize("kind", SPECS)
@pytest.mark.parametrize(("gateway", "held"), [("door", True), ("other", False)])
def test_a_policy_for_a_gateway(kind: str, gateway: str, held: bool) -> None:
    text = DOOR.replace("KIND", kind).replace("SPEC", SPECS[kind]).replace("GATEWAY", gateway)
    labels = (("gateway.networking.k8s.io/gateway-name", "door"), ("istio", "ingressgateway"))
    snapshot = compile_snapshot(
        Mesh.of(documents(text)), ProxyAttributes(kind="gateway", namespace="default", labels=labels)
    )
    chains = [chain for listener in snapshot.listeners for chain in listener.chains if chain.http is not None]
    assert chains
    assert all(bool(chain.http.filters) is held for chain in chains if chain.http is not None)
