"""Security policies for workloads that are not there."""

from __future__ import annotations

import pytest

from meshd.analysis.protections.analyzer import check_protections
from tests.support.builders.analyzers import istio, join, pod, service, summaries
from tests.support.builders.resources import http_gateway, route_to

SHOP = pod("p", "app: shop, version: v1")
SPECS = {
    "PeerAuthentication": "mtls: {mode: STRICT}",
    "RequestAuthentication": "jwtRules: [{issuer: i}]",
    "AuthorizationPolicy": "rules: [{}]",
}


def policy(kind: str, selector: str = "", namespace: str = "default") -> str:
    chosen = f"selector: {{matchLabels: {{{selector}}}}}, " if selector else ""
    return istio(kind, "x", f"{{{chosen}{SPECS[kind]}}}", namespace=namespace)


@pytest.mark.fast_sample(6)
@pytest.mark.parametrize("kind", SPECS)
@pytest.mark.parametrize(
    ("selector", "namespace", "alone"),
    [
        ("", "default", False),
        ("app: shop", "default", False),
        ("app: shopp", "default", True),
        ("", "empty", True),
        ("app: shop", "empty", True),
        ("", "istio-system", False),
    ],
)
def test_a_policy_needs_a_workload(kind: str, selector: str, namespace: str, alone: bool) -> None:
    source = policy(kind, selector, namespace)
    line = 4 if selector else 3
    expected = [f"MD0068 {kind} {namespace}/x {line}"] if alone else []
    assert [each for each in summaries(check_protections, source, SHOP) if "MD0264" not in each] == expected
    assert [each for each in summaries(check_protections, source) if "MD0264" not in each] == []


@pytest.mark.parametrize(
    ("selector", "awaited"),
    [("", True), ("app: cart", True), ("app: cart, version: v1", True), ("app: bank", False), ("version: v1", True)],
)
def test_a_service_waits_for_its_workloads(selector: str, awaited: bool) -> None:
    cart = service("cart", "{port: 80}", selector="app: cart", namespace="new")
    source = join(policy("PeerAuthentication", selector, "new"), cart, SHOP)
    assert (summaries(check_protections, source) == []) is awaited


@pytest.mark.parametrize(
    ("selector", "namespace", "others", "is_reported"),
    [
        ("", "new", "", False),
        ("", "default", "", True),
        ("istio: ingressgateway", "new", "", True),
        ("", "new", http_gateway("a", namespace="new"), True),
        ("", "new", route_to("a", "shop.test", "shop", gateway="edge/a", namespace="new"), True),
    ],
    ids=["prepared", "default", "selector", "gateway", "route"],
)
def test_a_declared_namespace_waits_for_its_workloads(
    selector: str, namespace: str, others: str, is_reported: bool
) -> None:
    declared = f"{{apiVersion: v1, kind: Namespace, metadata: {{name: {namespace}}}}}\n"
    workload = pod("p", "app: shop", namespace="shop")
    source = join(policy("AuthorizationPolicy", selector, namespace), declared, workload, others)
    assert bool(summaries(check_protections, source)) is is_reported


def test_targets_are_no_workloads() -> None:
    spec = "{targetRefs: [{kind: Service, group: '', name: a}], jwtRules: [{issuer: i}]}"
    assert summaries(check_protections, istio("RequestAuthentication", "x", spec, namespace="empty"), SHOP) == []
