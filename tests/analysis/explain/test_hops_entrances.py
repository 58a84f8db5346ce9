"""A gateway into another network is no server: an explanation says so."""

from __future__ import annotations

from meshd.analysis.explain.text import explanation_text
from tests.analysis.explain.documents import told
from tests.config.compiler.test_endpoints import BOTH


def test_a_gateway_is_named_with_its_network() -> None:
    found = told(BOTH, "http://web/", mode="outbound", labels=["topology.istio.io/network=east"])
    text = explanation_text(found)
    assert "gateway       192.0.2.2:15443 is a gateway to the network west, and forwards mutual TLS" in text
    decision = found.hops[0].decision.to_json()
    assert {each["address"] for each in decision["gateways"]} == {"192.0.2.2:15443", "192.0.2.3:443"}
