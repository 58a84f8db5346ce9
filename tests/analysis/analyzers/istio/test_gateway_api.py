"""What Istio needs of the Gateway API."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.istio.gateway_api import check_crd_versions, check_selectors, outdated_crds
from tests.support.builders.analyzers import istio, pod, sorted_findings, summaries

GATEWAY = pod("g", "gateway.networking.k8s.io/gateway-name: bookinfo, app: a")
SPECS = {
    "AuthorizationPolicy": "%s",
    "RequestAuthentication": "%s",
    "Telemetry": "%s",
    "WasmPlugin": "url: 'oci://x', %s",
}


@pytest.mark.parametrize("kind", SPECS)
def test_selectors_of_policies(kind: str) -> None:
    def policy(inner: str, **others: str) -> str:
        return istio(kind, "p", f"{{{SPECS[kind] % inner}}}", **others)

    chosen = policy("selector: {matchLabels: {app: a}}")
    [finding] = sorted_findings(check_selectors, GATEWAY, chosen)
    assert (finding.code, finding.resource) == ("IST0166", f"{kind} default/p")
    assert "bookinfo" in finding.message
    assert summaries(check_selectors, GATEWAY, policy("selector: {matchLabels: {app: b}}")) == []
    assert summaries(check_selectors, GATEWAY, policy("selector: {matchLabels: {app: a}}", namespace="other")) == []
    assert summaries(check_selectors, pod("g", "app: a"), chosen) == []
    target = "targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: bookinfo}]"
    assert summaries(check_selectors, GATEWAY, policy(target)) == []


def crd(name: str, version: str) -> str:
    return (
        "apiVersion: apiextensions.k8s.io/v1\nkind: CustomResourceDefinition\n"
        f"metadata: {{name: {name}.gateway.networking.k8s.io, annotations: "
        f"{{gateway.networking.k8s.io/bundle-version: '{version}'}}}}\nspec: {{}}\n"
    )


@pytest.mark.parametrize(
    ("name", "version", "expected"),
    [
        ("tlsroutes", "v1.4.1", 1),
        ("tlsroutes", "v1.5.0", 0),
        ("tlsroutes", "v1.5.0-rc.1", 0),
        ("tlsroutes", "1.10", 0),
        ("grpcroutes", "v1.0.0", 1),
        ("backendtlspolicies", "v1.3.9", 1),
        ("httproutes", "v0.1.0", 0),
        ("tlsroutes", "newest", 0),
    ],
)
def test_releases_of_definitions(name: str, version: str, expected: int) -> None:
    assert [each.code for each in sorted_findings(outdated_crds, crd(name, version))] == ["IST0176"] * expected


@pytest.mark.parametrize(
    ("kind", "served", "expected"),
    [
        ("HTTPRoute", "v1, v1beta1", []),
        ("HTTPRoute", "v1", ["IST0156"]),
        ("HTTPRoute", "v1beta1", ["IST0172"]),
        ("HTTPRoute", "v1alpha2", ["IST0156", "IST0172"]),
        ("GRPCRoute", "v1", []),
        ("ReferenceGrant", "v1beta1", []),
        ("TCPRoute", "v1alpha2", []),
    ],
)
def test_versions_that_are_served(kind: str, served: str, expected: list[str]) -> None:
    listed = ", ".join(f"{{name: {each}, served: true}}" for each in served.split(", "))
    source = (
        "apiVersion: apiextensions.k8s.io/v1\nkind: CustomResourceDefinition\nmetadata: {name: x}\n"
        f"spec: {{group: gateway.networking.k8s.io, names: {{kind: {kind}}}, versions: [{listed}]}}\n"
    )
    assert sorted(each.code for each in sorted_findings(check_crd_versions, source)) == expected
    assert sorted_findings(check_crd_versions, source.replace("gateway.networking.k8s.io", "example.com")) == []
