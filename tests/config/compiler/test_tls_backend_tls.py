"""BackendTLSPolicies beside DestinationRules: who says what of TLS."""

from __future__ import annotations

import pytest

from meshd.protocol.snapshot.cluster import Cluster, TlsMode
from tests.config.compiler.rendering import compiled
from tests.config.model.documents import documents
from tests.config.model.gateway_api.test_routes import INGRESS

TEXT = """
apiVersion: v1
kind: Service
metadata: {name: pay, namespace: shop}
spec: {ports: [{port: 443, name: secure}, {port: 444, name: other}]}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: pay, namespace: shop}
spec:
  hosts: [pay.example]
  gateways: [edge]
  http:
  - match: [{port: 80}]
    route: [{destination: {host: pay, port: {number: 443}}, weight: 50}, {destination: {host: pay, port: {number: 444}}, weight: 50}]
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: edge, namespace: shop}
spec: {selector: {istio: ingressgateway}, servers: [{port: {number: 80, name: http, protocol: HTTP}, hosts: ["*"]}]}
---
"""


def policy(name: str, section: str = "") -> str:
    target = f"group: '', kind: Service, name: pay{f', sectionName: {section}' if section else ''}"
    return f"""
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata: {{name: {name}, namespace: shop}}
spec: {{targetRefs: [{{{target}}}], validation: {{hostname: {name}.example, wellKnownCACertificates: System}}}}
---
"""


def rule(policy: str, namespace: str = "shop") -> str:
    return f"""
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {{name: pay, namespace: {namespace}}}
spec: {{host: pay.shop.svc.cluster.local, trafficPolicy: {{{policy}}}}}
---
"""


def clusters(text: str) -> dict[int, Cluster]:
    found = compiled(documents(TEXT + text), INGRESS).clusters
    return {each.port: each for each in found if each.service.startswith("pay.")}


@pytest.mark.parametrize(
    ("text", "names"),
    [
        (policy("a"), ("a.example", "a.example")),
        (policy("a", "secure"), ("a.example", "")),
        (policy("a") + policy("b", "secure"), ("b.example", "a.example")),
        (policy("a") + rule("loadBalancer: {simple: RANDOM}"), ("a.example", "a.example")),
        (policy("a") + rule("loadBalancer: {simple: RANDOM}", "istio-system"), ("a.example", "a.example")),
        (policy("a") + rule("tls: {mode: SIMPLE, sni: mine}"), ("mine", "mine")),
        (
            policy("a") + rule("portLevelSettings: [{port: {number: 443}, tls: {mode: SIMPLE, sni: m}}]"),
            ("m", "a.example"),
        ),
        (policy("a") + rule("portLevelSettings: [{port: {number: 443}}]"), ("a.example", "a.example")),
    ],
)
def test_a_users_rule_counts_more_where_it_speaks_of_tls(text: str, names: tuple[str, str]) -> None:
    found = clusters(text)
    simple = {
        port: each.tls for port, each in found.items() if each.tls is not None and each.tls.mode is TlsMode.SIMPLE
    }
    assert tuple(simple[port].sni if port in simple else "" for port in (443, 444)) == names
    if "RANDOM" in text:
        assert found[443].balancing.value == "RANDOM"


def test_the_reason_names_who_says_it() -> None:
    found = clusters(policy("a") + rule("loadBalancer: {simple: RANDOM}"))[443]
    assert found.tls_reason == "BackendTLSPolicy shop/a says SIMPLE"
    assert found.rules == ("DestinationRule shop/pay", "BackendTLSPolicy shop/a")
