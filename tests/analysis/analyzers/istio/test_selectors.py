"""Security policies."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.istio.selectors import (
    check_authorization_policies,
    check_default_telemetries,
    check_sidecars,
    check_telemetries,
)
from tests.support.builders.analyzers import deployment, istio, join, mesh, namespace, pod, summaries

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
    assert summaries(check_authorization_policies, policy(spec, where), SHOP) == expected


def test_another_root_namespace() -> None:
    assert (
        summaries(check_authorization_policies, policy("rules: [{}]", "root"), SHOP, mesh("rootNamespace: root")) == []
    )


def test_workloads_without_a_sidecar_obey_no_policy() -> None:
    plain = pod("p", "app: shop")
    assert len(summaries(check_authorization_policies, policy(SELECT % "shop"), plain)) == 1
    assert len(summaries(check_authorization_policies, policy(SELECT % "shop"), plain, namespace("default"))) == 1
    assert summaries(check_authorization_policies, policy(SELECT % "shop"), deployment("d", "app: shop")) == []
    entry = istio("WorkloadEntry", "w", "{address: 10.0.0.1, labels: {app: shop}}")
    assert summaries(check_authorization_policies, policy(SELECT % "shop"), entry, namespace("default")) == []


def test_the_namespace_says_who_takes_part() -> None:
    plain = pod("p", "app: shop")
    source = join(policy(SELECT % "shop"), plain)
    assert summaries(check_authorization_policies, source, namespace("default", "istio-injection: enabled")) == []
    assert len(summaries(check_authorization_policies, source, namespace("prod", "istio-injection: enabled"))) == 1
    ambient = pod("p", "app: shop", metadata="annotations: {ambient.istio.io/redirection: enabled}")
    assert summaries(check_authorization_policies, policy(SELECT % "shop"), ambient, namespace("default")) == []


def test_nobody_says_which_workloads_there_are() -> None:
    assert summaries(check_authorization_policies, policy(SELECT % "shop")) == []


@pytest.mark.parametrize(
    ("name", "known"),
    [("prod", True), ("PROD", True), ('"*"', True), ("pr*", True), ('"*od"', True), ("test", False), ("te*", False)],
)
def test_namespaces_of_callers(name: str, known: bool) -> None:
    rules = policy(f"rules: [{{from: [{{source: {{namespaces: [{name}], notNamespaces: [{name}]}}}}]}}]")
    expected = ["IST0101 AuthorizationPolicy default/a 4"] * (0 if known else 2)
    assert summaries(check_authorization_policies, rules, namespace("prod")) == expected
    assert summaries(check_authorization_policies, rules) == []


def sidecar(name: str, labels: str | None = "app: a", *, where: str = "default") -> str:
    selector = f"workloadSelector: {{labels: {{{labels}}}}}, " if labels is not None else ""
    return istio("Sidecar", name, f"{{{selector}egress: [{{hosts: ['./*']}}]}}", namespace=where)


def telemetry(name: str, labels: str | None = "app: a", *, where: str = "default", spec: str = "metrics: []") -> str:
    selector = f"selector: {{matchLabels: {{{labels}}}}}, " if labels is not None else ""
    return istio("Telemetry", name, f"{{{selector}{spec}}}", namespace=where)


POD = pod("p", "app: a")


@pytest.mark.parametrize(
    ("make", "analysis", "code", "kind"),
    [(sidecar, check_sidecars, "IST0110", "Sidecar"), (telemetry, check_telemetries, "IST0159", "Telemetry")],
)
def test_workloads(make, analysis, code: str, kind: str) -> None:
    assert summaries(analysis, make("one"), POD) == []
    assert summaries(analysis, make("one")) == [f"IST0101 {kind} default/one 4"]
    assert summaries(analysis, make("one", where="other"), POD) == [f"IST0101 {kind} other/one 4"]
    both = [f"{code} {kind} default/one 3", f"{code} {kind} default/two 8"]
    assert summaries(analysis, make("one"), make("two"), POD) == both
    wider = pod("p", "app: a, version: v1")
    assert summaries(analysis, make("one"), make("two", "version: v1"), wider) == both
    assert summaries(analysis, make("one"), make("two", "app: b"), POD, pod("q", "app: b")) == []
    assert summaries(analysis, make("one"), make("two"), POD, deployment("d", "app: a")) == both
    assert summaries(analysis, make("one"), make("two"), deployment("d", "app: a")) == both


def test_several_for_a_whole_namespace() -> None:
    two = [sidecar("one", None), sidecar("two", None), sidecar("three", None, where="other")]
    both = ["IST0111 Sidecar default/one 3", "IST0111 Sidecar default/two 8"]
    assert summaries(check_sidecars, *two) == summaries(check_sidecars, *two, in_files=False) == both
    two = [telemetry("one", None), telemetry("two", None), telemetry("three", None, where="other")]
    assert summaries(check_default_telemetries, *two) == [
        "IST0160 Telemetry default/one 3",
        "IST0160 Telemetry default/two 8",
    ]
    attached = telemetry("two", None, spec="targetRefs: [{kind: Service, name: x}]")
    assert summaries(check_default_telemetries, two[0], attached) == []


def test_a_running_mesh_waits_for_its_workloads() -> None:
    assert summaries(check_sidecars, sidecar("one"), in_files=False) == []


def test_workloads_without_sidecars() -> None:
    ambient = pod("p", "app: a", metadata="annotations: {ambient.istio.io/redirection: enabled}")
    assert summaries(check_sidecars, sidecar("one"), ambient) == ["IST0167 Sidecar default/one 4"]
    assert summaries(
        check_sidecars, sidecar("one"), sidecar("two"), ambient, ambient.replace("name: p,", "name: q,")
    ) == [
        "IST0167 Sidecar default/one 4",
        "IST0167 Sidecar default/two 9",
    ]
    inside = namespace("default", "istio.io/dataplane-mode: ambient")
    assert summaries(check_sidecars, sidecar("one", None), sidecar("two", None), inside) == [
        "IST0167 Sidecar default/one 3",
        "IST0167 Sidecar default/two 8",
    ]
    injected = namespace("default", "istio.io/dataplane-mode: ambient, istio-injection: enabled")
    assert summaries(check_sidecars, sidecar("one", None), injected) == []
