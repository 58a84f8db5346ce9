"""Security policies."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.istio.selectors import authorization
from tests.analysis.analyzers.istio.cases import deployment, istio, join, mesh, namespace, pod, said

PROXY = "containers: [{name: istio-proxy, image: x}]"
SHOP = pod("p", "app: shop", spec=PROXY)


def policy(spec: str, where: str = "default", name: str = "a") -> str:
    return istio("AuthorizationPolicy", name, f"{{{spec}}}", namespace=where)


SELECT = "selector: {matchLabels: {app: %s}}, rules: [{}]"


@pytest.mark.parametrize(
    ("spec", "where", "line"),
    [
        (SELECT % "shop", "default", 0),
        (SELECT % "other", "default", 4),
        (SELECT % "shop", "elsewhere", 4),
        ("rules: [{}]", "default", 0),
        ("rules: [{}]", "elsewhere", 3),
        ("rules: [{}]", "istio-system", 0),
        (SELECT % "shop", "istio-system", 0),
        (SELECT % "other", "istio-system", 4),
        ("targetRefs: [{kind: Service, name: x}], rules: [{}]", "elsewhere", 0),
    ],
)
def test_whom_policies_mean(spec: str, where: str, line: int) -> None:
    expected = [f"IST0127 AuthorizationPolicy {where}/a {line}"] if line else []
    assert said(authorization, join(policy(spec, where), SHOP)) == expected


def test_another_root_namespace() -> None:
    assert said(authorization, join(policy("rules: [{}]", "root"), SHOP, mesh("rootNamespace: root"))) == []


def test_workloads_without_a_sidecar_obey_no_policy() -> None:
    plain = pod("p", "app: shop")
    assert len(said(authorization, join(policy(SELECT % "shop"), plain))) == 1
    assert len(said(authorization, join(policy(SELECT % "shop"), plain, namespace("default")))) == 1
    assert said(authorization, join(policy(SELECT % "shop"), deployment("d", "app: shop"))) == []
    entry = istio("WorkloadEntry", "w", "{address: 10.0.0.1, labels: {app: shop}}")
    assert said(authorization, join(policy(SELECT % "shop"), entry, namespace("default"))) == []


def test_the_namespace_says_who_takes_part() -> None:
    plain = pod("p", "app: shop")
    source = join(policy(SELECT % "shop"), plain)
    assert said(authorization, join(source, namespace("default", "istio-injection: enabled"))) == []
    assert len(said(authorization, join(source, namespace("prod", "istio-injection: enabled")))) == 1
    ambient = pod("p", "app: shop", metadata="annotations: {ambient.istio.io/redirection: enabled}")
    assert said(authorization, join(policy(SELECT % "shop"), ambient, namespace("default"))) == []


def test_nobody_says_which_workloads_there_are() -> None:
    assert said(authorization, policy(SELECT % "shop")) == []


@pytest.mark.parametrize(
    ("name", "known"),
    [("prod", True), ("PROD", True), ('"*"', True), ("pr*", True), ('"*od"', True), ("test", False), ("te*", False)],
)
def test_namespaces_of_callers(name: str, known: bool) -> None:
    rules = policy(f"rules: [{{from: [{{source: {{namespaces: [{name}], notNamespaces: [{name}]}}}}]}}]")
    expected = ["IST0101 AuthorizationPolicy default/a 4"] * (0 if known else 2)
    assert said(authorization, join(rules, namespace("prod"))) == expected
    assert said(authorization, rules) == []
