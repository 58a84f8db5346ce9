"""What a Rollout cannot shift or measure."""

from __future__ import annotations

import pytest

from meshd.features.rollouts.analyzers.services import admission_findings, check_rollouts, without_control_plane
from tests.support.builders.analyzers import codes
from tests.support.builders.documents import documents
from tests.support.builders.resources import app_service, resource, subsets, virtual_service

ROLLOUT = resource("Rollout", "shop", "{}")
SERVICE = app_service("shop", "{name: http, port: 80}")
VERSIONS = subsets("shop", "v1", "v2")
TO_V2 = "route: [{destination: {host: shop, subset: v2}}]"
BYPASSED = ["MD0213"] * 2
"""One finding is about the route, and one about the Rollout."""


@pytest.mark.parametrize(
    ("texts", "expected"),
    [
        ((ROLLOUT, SERVICE), []),
        ((ROLLOUT,), []),
        ((ROLLOUT, app_service("shop", "{name: tcp, port: 80}")), ["MD0212"]),
        ((ROLLOUT, resource("Service", "shop", "{clusterIP: None, ports: [{name: http, port: 80}]}")), ["MD0211"]),
        ((ROLLOUT, resource("Rollout", "twice", "{service: shop}"), SERVICE), ["MD0211"]),
        (
            (resource("Rollout", "x", "{service: shop.default.svc.cluster.local}", namespace="other"), SERVICE),
            ["MD0211"],
        ),
        ((ROLLOUT, SERVICE, VERSIONS, virtual_service(f"  - {{{TO_V2}}}", "shop")), BYPASSED),
        ((SERVICE, VERSIONS, virtual_service(f"  - {{{TO_V2}}}", "shop")), []),
    ],
)
def test_findings(texts, expected):
    assert codes(check_rollouts, *texts) == expected


@pytest.mark.parametrize(
    ("protocol", "match", "expected"),
    [("tcp", "port: 80", BYPASSED), ("tls", "sniHosts: [shop]", BYPASSED), ("tcp", "sourceLabels: {app: qa}", [])],
)
def test_connections_that_go_to_a_subset(protocol, match, expected):
    routes = resource("VirtualService", "shop", f"{{hosts: [shop], {protocol}: [{{match: [{{{match}}}], {TO_V2}}}]}}")
    assert codes(check_rollouts, ROLLOUT, SERVICE, VERSIONS, routes) == expected


def pod(name, version):
    return resource("Pod", name, "{}", labels={"app": "shop", "version": version, "pod-template-hash": name})


BETA = f"  - {{match: [{{uri: {{prefix: /beta}}}}], {TO_V2}}}"


@pytest.mark.parametrize(
    ("rules", "others", "expected"),
    [
        (BETA, [VERSIONS], BYPASSED),
        (f"{BETA}\n  - {{route: [{{destination: {{host: shop}}}}]}}", [VERSIONS], []),
        (f"  - {{match: [{{headers: {{x-test: {{exact: a}}}}}}], {TO_V2}}}", [VERSIONS], []),
        pytest.param(BETA, [subsets("shop", "v2"), pod("a", "v2")], [], id="the label never changes"),
        (BETA, [subsets("shop", "v2"), pod("a", "v2"), pod("b", "v3")], BYPASSED),
        (BETA, [resource("DestinationRule", "shop", "{host: shop, subsets: [{name: v2, labels: {zone: a}}]}")], []),
    ],
)
def test_which_subsets_leave_a_rollout_without_effect(rules, others, expected):
    texts = (ROLLOUT, SERVICE, virtual_service(rules, "shop"), *others)
    assert codes(check_rollouts, *texts) == expected
    cluster = documents("\n---\n".join(texts))
    assert [each.code for document in cluster for each in admission_findings(document, cluster)] == expected


def test_a_proxy_without_a_control_plane():
    assert [each.code for each in without_control_plane((*documents(ROLLOUT), *documents(SERVICE)))] == ["MD0211"]


SURGE = "strategy: {rollingUpdate: {maxSurge: 100%, maxUnavailable: 0}}"


@pytest.mark.parametrize(
    ("settings", "is_reported"),
    [
        ("replicas: 1", False),
        ("replicas: 0", False),
        ("replicas: 4, minReadySeconds: 30", False),
        (SURGE, False),
        (f"minReadySeconds: 450, {SURGE}", True),
        ("strategy: {type: Recreate}", True),
        ("replicas: 1, strategy: {rollingUpdate: {maxUnavailable: 1}}", True),
        ("replicas: 1, strategy: {rollingUpdate: {maxSurge: 0}}", True),
        ("replicas: 2, strategy: {rollingUpdate: {maxSurge: 0}}", False),
        ("minReadySeconds: x, replicas: [], strategy: 1", False),
        ("strategy: {type: Recreate}, selector: {matchLabels: {version: v2}}", False),
        ("strategy: {type: Recreate}, selector: {matchLabels: {version: stable}}", True),
    ],
)
def test_a_deployment_must_keep_its_old_pods(settings, is_reported):
    deployment = resource("Deployment", "shop-v2", f"{{{settings}, template: {{metadata: {{labels: {{app: shop}}}}}}}}")
    assert codes(check_rollouts, ROLLOUT, SERVICE, deployment) == ["MD0218"] * is_reported


@pytest.mark.parametrize(
    ("kind", "injection"), [("StatefulSet", "true"), ("DaemonSet", "true"), ("Deployment", "false")]
)
def test_workloads_that_cannot_be_held(kind, injection):
    spec = f"{{template: {{metadata: {{labels: {{app: shop, sidecar.istio.io/inject: '{injection}'}}}}}}}}"
    workload = resource("Deployment", "shop", spec).replace("Deployment", kind)
    assert codes(check_rollouts, ROLLOUT, SERVICE, workload) == ["MD0295"]
