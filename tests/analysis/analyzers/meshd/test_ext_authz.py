"""External authorizers that conflict or do not exist."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.meshd.ext_authz import conflicting_authorizers, missing_authorizers, missing_clusters
from tests.support.builders.analyzers import lines, policy
from tests.support.builders.envoy import ADDED, global_limit, patch
from tests.support.builders.envoy_filters import authorizer, envoy_filter, guard, inserted
from tests.support.builders.resources import document, mesh_config

MATCH = "selector: {matchLabels: {app: a}}"


def custom(name: str, provider: str, *, more: str = "", namespace: str = "default") -> str:
    spec = f"{{action: CUSTOM, provider: {{name: {provider}}}, rules: [{{}}]{more}}}"
    return policy("AuthorizationPolicy", spec, name=name, namespace=namespace)


@pytest.mark.parametrize(
    "other",
    [
        custom("b", "two"),
        custom("b", "two", more=f", {MATCH}"),
        custom("b", "two", namespace="istio-system"),
    ],
)
def test_two_authorizers(other: str) -> None:
    found = lines(conflicting_authorizers, custom("a", "one", more=f", {MATCH}"), other)
    assert {line[:6] for line in found} == {"MD0060"}
    assert "uses a provider other than" in found[0]


@pytest.mark.parametrize(
    "other",
    [
        custom("b", "one"),
        custom("b", "two", namespace="other"),
        custom("b", "two", more=", selector: {matchLabels: {app: b}}"),
        policy("AuthorizationPolicy", "{rules: [{}]}", name="b"),
    ],
)
def test_one_authorizer(other: str) -> None:
    assert lines(conflicting_authorizers, custom("a", "one", more=f", {MATCH}"), other) == []


def test_nobody_to_ask() -> None:
    settings = mesh_config("{extensionProviders: [{name: one, envoyExtAuthzHttp: {service: auth.example, port: 80}}]}")
    entry = "{hosts: [auth.example], ports: [{number: 80, name: http, protocol: HTTP}], resolution: DNS}"
    [line] = lines(missing_authorizers, custom("a", "two"), settings)
    assert line.startswith("MD0097")
    assert "no extensionProvider 'two'; it has one" in line
    assert "there is no service auth.example" in lines(missing_authorizers, custom("a", "one"), settings)[0]
    assert lines(missing_authorizers, custom("a", "one"), settings, document("ServiceEntry", entry)) == []


@pytest.mark.parametrize(
    ("config", "why"),
    [
        (authorizer(), ""),
        (authorizer(cluster="outbound|1||login.default.svc.cluster.local"), "has no port 1"),
        (authorizer(cluster="outbound|1||other.test"), "there is no service other.test"),
        (authorizer(cluster="added"), ""),
        (authorizer(cluster="other"), "no patch adds it"),
        (
            global_limit() | {"rate_limit_service": {"grpc_service": {"envoy_grpc": {"cluster_name": "a"}}}},
            "no patch adds it",
        ),
    ],
)
def test_the_cluster_of_a_filter(config: dict[str, object], why: str) -> None:
    service = guard("v1", "Service", {"ports": [{"name": "http", "port": 9080}]}, name="login")
    found = lines(missing_clusters, service + envoy_filter(inserted(config), patch("CLUSTER", "ADD", ADDED)))
    assert [(line[:6], why in line) for line in found] == ([("MD0170", True)] if why else [])
