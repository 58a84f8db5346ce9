"""For whom policies are."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.meshd.policies import check_selectors, duplicate_peer_authentications
from tests.support.builders.analyzers import assert_needs_all, lines, policy, rule, workload
from tests.support.builders.resources import document

MATCH = "selector: {matchLabels: {app: a}}"
OTHER = workload("b", "app: b")

KINDS = [
    policy("PeerAuthentication", f"{{{MATCH}, mtls: {{mode: STRICT}}}}"),
    policy("RequestAuthentication", f"{{{MATCH}, jwtRules: [{{issuer: i}}]}}"),
    document("ProxyConfig", f"{{{MATCH}, concurrency: 1}}", api="networking.istio.io/v1beta1"),
    document("RateLimit", f"{{{MATCH}, limits: [{{requests: 1, per: second}}]}}", api="meshd.dev/v1"),
    rule("{host: x, workloadSelector: {matchLabels: {app: a}}}"),
    document(
        "ServiceEntry",
        "{hosts: [a.example], ports: [{number: 80, name: http, protocol: HTTP}], resolution: STATIC, "
        "workloadSelector: {labels: {app: a}}}",
    ),
    document("EnvoyFilter", "{workloadSelector: {labels: {app: a}}, configPatches: []}"),
]


@pytest.mark.parametrize("document", KINDS, ids=lambda text: text.split()[3])
def test_selectors_that_match_nothing(document: str) -> None:
    [line] = lines(check_selectors, document, OTHER)
    assert line.startswith("MD0049 4:")
    assert "no known workload in namespace default has the labels app=a" in line


@pytest.mark.parametrize("document", KINDS, ids=lambda text: text.split()[3])
def test_selectors_that_match_or_nobody_knows(document: str) -> None:
    assert lines(check_selectors, document, workload("a", "app: a, version: v1")) == []
    assert lines(check_selectors, document) == []
    assert lines(check_selectors, document, workload("b", "app: b", namespace="other")) == []


def test_in_the_root_namespace() -> None:
    everywhere = policy("RequestAuthentication", f"{{{MATCH}, jwtRules: [{{issuer: i}}]}}", namespace="istio-system")
    [line] = lines(check_selectors, everywhere, OTHER)
    assert "in any namespace" in line
    assert lines(check_selectors, everywhere, workload("a", "app: a", namespace="other")) == []


def test_a_gateway_that_every_installation_has() -> None:
    edge = policy(
        "RequestAuthentication",
        "{selector: {matchLabels: {istio: ingressgateway}}, jwtRules: [{issuer: i}]}",
        namespace="istio-system",
    )
    assert lines(check_selectors, edge, OTHER) == []


def test_peer_authentication_of_the_root_with_a_selector() -> None:
    document = policy("PeerAuthentication", f"{{{MATCH}, mtls: {{mode: STRICT}}}}", namespace="istio-system")
    [line] = lines(check_selectors, document)
    assert line.startswith("MD0050 4:")
    assert "this applies at most to workloads of istio-system, not to the whole mesh" in line
    plain = policy("PeerAuthentication", "{mtls: {mode: STRICT}}", namespace="istio-system")
    assert lines(check_selectors, plain) == []


def test_one_of_a_scope() -> None:
    found = lines(
        duplicate_peer_authentications,
        policy("PeerAuthentication", "{mtls: {mode: STRICT}}", name="a"),
        policy("PeerAuthentication", "{mtls: {mode: PERMISSIVE}}", name="b"),
        policy("PeerAuthentication", "{mtls: {mode: STRICT}}", name="a", namespace="other"),
        policy("PeerAuthentication", f"{{{MATCH}, mtls: {{mode: STRICT}}}}", name="c"),
    )
    assert len(found) == 1
    assert found[0].startswith("MD0051 8:18 this has no effect: PeerAuthentication default/a (f.yaml:1:1)")


def test_check_selectors_with_an_unreadable_document() -> None:
    assert_needs_all("Deployment", check_selectors, KINDS[0], OTHER)
