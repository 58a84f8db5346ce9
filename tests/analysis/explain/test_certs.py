"""Certificates that do not exist: an explanation predicts the failed connection of the proxy."""

from __future__ import annotations

import json
from typing import Any

import pytest

from meshd.analysis.explain.hops import explain
from meshd.analysis.explain.request import ExplainRequest
from tests.support.builders.analysis import configuration
from tests.support.builders.pki import make_ca
from tests.support.builders.resources import joined, kubernetes_gateway, resource, route_to

GATEWAY = joined(
    resource("Service", "plain", "{ports: [{name: http, port: 80}]}"),
    """
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: edge, namespace: default}
spec:
  selector: {istio: ingressgateway}
  servers:
  - {port: {number: 80, name: http, protocol: HTTP}, hosts: ["*"]}
  - {port: {number: 443, name: https, protocol: HTTPS}, hosts: ["*"], tls: {mode: SIMPLE, credentialName: cert}}
""",
    route_to("all", "*", "plain", gateway="edge", port=80),
)
OTHER = resource("Secret", "other", "{a: Yg==}") + resource("ConfigMap", "other", "{a: b}")


def policy(kind: str, name: str = "cas") -> str:
    return f"""
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata: {{name: p}}
spec:
  targetRefs: [{{group: "", kind: Service, name: plain}}]
  validation: {{hostname: a.b, caCertificateRefs: [{{group: "", kind: {kind}, name: {name}}}]}}
"""


def rule(tls: str) -> str:
    return resource("DestinationRule", "plain", f"{{host: plain, trafficPolicy: {{tls: {{{tls}}}}}}}")


def result(*texts: str, url: str = "http://x/", complete: bool = False) -> dict[str, Any]:
    found = configuration(GATEWAY, *texts, complete=complete)
    return explain(found, ExplainRequest("GET", url, through="ingressgateway", namespace="default")).to_json()


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("texts", "reason"),
    [
        ((policy("Secret"),), "its CA certificates would be in a Secret, but proxies read them only from ConfigMaps"),
        ((policy("ConfigMap"), OTHER), "there is no ConfigMap default/cas"),
        ((policy("ConfigMap", "other"), OTHER), "there is no ConfigMap default/other"),
        ((rule("mode: MUTUAL, credentialName: mine"), OTHER), "there is no Secret default/mine"),
        ((rule("mode: MUTUAL, credentialName: other"), OTHER), "Secret default/other: it has no certificate"),
    ],
)
def test_a_certificate_for_the_backend(texts: tuple[str, ...], reason: str) -> None:
    said = result(*texts)
    assert (said["verdict"], said["status"], said["flags"]) == ("no-healthy-upstream", 503, ["UF"])
    assert said["reason"].startswith("the proxy cannot use TLS for plain.default.svc.cluster.local: ")
    assert reason in said["reason"]


def test_a_certificate_that_may_be_elsewhere() -> None:
    said = result(policy("ConfigMap"))
    assert said["verdict"] == "allow"
    assert "assuming that ConfigMap default/cas exists" in said["note"]
    assert result(policy("ConfigMap"), complete=True)["status"] == 503


def test_the_certificate_of_the_gateway_itself() -> None:
    assert result(url="https://x/")["verdict"] == "allow", "Secrets are usually not in files"
    said = result(OTHER, url="https://x/")
    assert (said["verdict"], said["status"], said["reason"]) == ("reset", 0, "there is no Secret default/cert")
    assert said["cluster"] == ""
    identity = make_ca().issue(dns=["x"])
    pem = json.dumps({"tls.crt": identity.chain_pem, "tls.key": identity.key_pem})
    secret = f"{{apiVersion: v1, kind: Secret, metadata: {{name: cert}}, stringData: {pem}}}"
    assert result(secret, url="https://x/")["verdict"] == "allow"


def test_system_authorities_need_no_secret() -> None:
    assert result(rule("mode: SIMPLE, sni: a.b"), OTHER)["verdict"] == "allow"


def test_references_that_are_invalid() -> None:
    route = joined(
        kubernetes_gateway("g"), resource("HTTPRoute", "r", "{parentRefs: [{name: g}], rules: [{backendRefs: [REF]}]}")
    )
    for reference, why in (
        ("{name: a, namespace: b, port: 80}", "no ReferenceGrant there allows this"),
        ("{name: a, kind: Foo, group: x.y, port: 80}", "something that cannot be a backend"),
    ):
        found = configuration(route.replace("REF", reference))
        said = explain(found, ExplainRequest("GET", "http://x/", through="g")).to_json()
        assert said["status"] == 500
        assert why in said["reason"]
