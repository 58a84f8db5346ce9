"""TLS of the Gateway API that comes to nothing."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.context import AnalyzerContext
from meshd.analysis.analyzers.meshd.certificates import check_certificate_refs
from meshd.analysis.analyzers.meshd.gateway_api import check_listeners
from meshd.analysis.analyzers.meshd.tls import check_backend_tls_policies
from tests.support.builders.corpus import corpus_path
from tests.support.builders.documents import documents
from tests.support.builders.pki import make_ca
from tests.support.builders.resources import joined, resource

THERE = joined(
    resource("Service", "pay", "{ports: [{port: 443, name: secure}]}", namespace="shop"),
    resource("ConfigMap", "roots", {"ca.crt": make_ca().root_pem}, namespace="shop"),
    resource("ConfigMap", "empty", "{a: b}", namespace="shop"),
    resource("Secret", "half", "{tls.crt: eA==}", namespace="shop"),
)


def policy(target: str, name: str = "p", roots: str = "roots", kind: str = "ConfigMap") -> str:
    references = f"[{{group: '', kind: {kind}, name: {roots}}}]"
    spec = f"{{targetRefs: [{{{target}}}], validation: {{hostname: a, caCertificateRefs: {references}}}}}"
    return resource("BackendTLSPolicy", name, spec, namespace="shop")


STRICT = resource("PeerAuthentication", "all", "{mtls: {mode: STRICT}}", namespace="shop")
PAY = "group: '', kind: Service, name: pay"
RULE = resource("DestinationRule", "pay", "{host: pay, trafficPolicy: {%s}}", namespace="shop")
ELSEWHERE = "tls: {mode: SIMPLE}, portLevelSettings: [{port: {number: 443}, loadBalancer: {simple: RANDOM}}]"


@pytest.mark.parametrize(
    ("text", "said"),
    [
        (policy(PAY), ""),
        (policy(f"{PAY}, sectionName: secure") + policy(PAY, "q"), ""),
        (policy(f"{PAY}, sectionName: x"), 'this has no effect: Service shop/pay has no port "x"'),
        (policy("group: '', kind: Service, name: x"), "this has no effect: there is no Service shop/x"),
        (policy("group: '', kind: Pod, name: x"), "this has no effect: a policy cannot be attached to a Pod"),
        (
            policy(PAY) + STRICT,
            "every call is refused: port 443 of pay.shop.svc.cluster.local accepts only the mesh's mTLS",
        ),
        (policy(PAY) + policy(PAY, "q"), "the older BackendTLSPolicy shop/p has the same target"),
        (policy(PAY, roots="gone"), "it cannot verify any backend: there is no ConfigMap shop/gone"),
        (policy(PAY, roots="empty"), "ConfigMap shop/empty has no CA certificates"),
        (policy(PAY, kind="Secret"), "CA certificates for backends are read only from ConfigMaps"),
        (policy(PAY) + RULE % "tls: {mode: DISABLE}", "DestinationRule shop/pay sets the TLS mode there"),
        (policy(PAY) + RULE % "outlierDetection: {}", ""),
        (policy(f"{PAY}, sectionName: secure") + RULE % ELSEWHERE, ""),
    ],
)
def test_policies(text: str, said: str) -> None:
    found = [each.message for each in check_backend_tls_policies(AnalyzerContext.of(documents(THERE + text)))]
    assert len(found) == (1 if said else 0)
    assert not said or said in found[0]


@pytest.mark.corpus
def test_conformance() -> None:
    """What the Gateway API's own cases want in the status of Gateways whose TLS cannot work."""
    context_of = AnalyzerContext.of(
        documents(corpus_path("gateway-api/conformance/tests/gateway-invalid-tls-configuration.yaml").read_text())
    )
    found = {
        each.resource.rpartition("/")[2]: each.message
        for each in (*check_certificate_refs(context_of), *check_listeners(context_of))
    }
    assert {name.removeprefix("gateway-certificate-"): message for name, message in found.items()} == {
        "nonexistent-secret": "the gateway cannot send this certificate to clients: there is no Secret "
        "gateway-conformance-infra/nonexistent-certificate",
        "malformed-secret": "the gateway cannot send this certificate to clients: its certificate cannot be read, "
        "because it has no line BEGIN CERTIFICATE",
        **dict.fromkeys(
            ("unsupported-group", "unsupported-kind"),
            "no gateway listens here: it may not use any of its certificates or CA certificates",
        ),
    }


def test_gateways() -> None:
    text = """
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge, namespace: shop}
spec:
  gatewayClassName: istio
  listeners: [{name: a, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: half}, {name: gone}]}}]
  tls:
    frontend: {default: {validation: {caCertificateRefs: [{group: "", kind: ConfigMap, name: empty}]}}}
    backend: {clientCertificateRef: {name: web, namespace: vault}}
"""
    assert [each.message for each in check_certificate_refs(AnalyzerContext.of(documents(THERE + text)))] == [
        "the gateway cannot send this certificate to clients: it has no private key (tls.key, or key)",
        "the gateway cannot send this certificate to clients: there is no Secret shop/gone",
        "it cannot verify any client: ConfigMap shop/empty has no CA certificates (ca.crt, or cacert)",
        (
            "the gateway sends no certificate to backends: Gateway shop/edge may not refer to it: a "
            "ReferenceGrant in the namespace vault must allow this"
        ),
    ]
