"""What a Rollout cannot shift or measure."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.meshd.rollouts import check_rollouts, without_control_plane
from tests.analysis.analyzers.cases import codes
from tests.support.builders.documents import documents
from tests.support.builders.resources import app_service, resource, subsets, virtual_service

ROLLOUT = resource("Rollout", "shop", "{}")
SERVICE = app_service("shop", "{name: http, port: 80}")
VERSIONS = subsets("shop", "v1", "v2")
TO_V2 = "route: [{destination: {host: shop, subset: v2}}]"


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
        ((ROLLOUT, SERVICE, VERSIONS, virtual_service(f"  - {{{TO_V2}}}", "shop")), ["MD0213"]),
        (
            (ROLLOUT, SERVICE, VERSIONS, virtual_service(f"  - {{match: [{{uri: {{exact: /a}}}}], {TO_V2}}}", "shop")),
            [],
        ),
        ((SERVICE, VERSIONS, virtual_service(f"  - {{{TO_V2}}}", "shop")), []),
    ],
)
def test_findings(texts, expected):
    assert codes(check_rollouts, *texts) == expected


@pytest.mark.parametrize(
    ("protocol", "match", "expected"),
    [("tcp", "port: 80", ["MD0213"]), ("tls", "sniHosts: [shop]", ["MD0213"]), ("tcp", "sourceLabels: {app: qa}", [])],
)
def test_connections_that_go_to_a_subset(protocol, match, expected):
    routes = resource("VirtualService", "shop", f"{{hosts: [shop], {protocol}: [{{match: [{{{match}}}], {TO_V2}}}]}}")
    assert codes(check_rollouts, ROLLOUT, SERVICE, VERSIONS, routes) == expected


def test_a_proxy_without_a_control_plane():
    assert [each.code for each in without_control_plane((*documents(ROLLOUT), *documents(SERVICE)))] == ["MD0211"]


SURGE = "strategy: {rollingUpdate: {maxSurge: 100%, maxUnavailable: 0}}"


@pytest.mark.parametrize(
    ("settings", "is_reported"),
    [
        (f"minReadySeconds: 450, {SURGE}", False),
        (f"minReadySeconds: 390, {SURGE}", True),
        ("minReadySeconds: 450", True),
        ("minReadySeconds: 450, replicas: 1", False),
        ("minReadySeconds: 450, replicas: 1, strategy: {type: Recreate}", True),
        ("minReadySeconds: 450, replicas: 4, strategy: {rollingUpdate: {maxSurge: 4}}", True),
        ("minReadySeconds: x, replicas: [], strategy: 1", True),
        ("selector: {matchLabels: {version: v2}}", False),
        ("selector: {matchLabels: {version: stable}}", True),
    ],
)
def test_a_deployment_must_keep_its_old_pods(settings, is_reported):
    deployment = resource("Deployment", "shop-v2", f"{{{settings}, template: {{metadata: {{labels: {{app: shop}}}}}}}}")
    assert codes(check_rollouts, ROLLOUT, SERVICE, deployment) == ["MD0218"] * is_reported
