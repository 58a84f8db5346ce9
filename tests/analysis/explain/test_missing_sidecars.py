"""Explanations for workloads without a sidecar, and for traffic that meshd refuses because it cannot protect it."""

from __future__ import annotations

import pytest

from meshd.analysis.explain.decision import Verdict
from meshd.analysis.explain.text import explanation_text
from tests.analysis.explain.documents import told
from tests.config.compiler.test_closures import envoy_filter, login, security

NOBODY = security("AuthorizationPolicy", {})
NAMESPACE = "apiVersion: v1\nkind: Namespace\nmetadata: {name: %s, labels: {%s}}\n---\n"
CALLER = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: batch, namespace: jobs}
spec: {template: {metadata: {labels: {app: batch}}, spec: {}}}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: reviews}
spec: {hosts: [reviews], http: [{directResponse: {status: 418}}]}
---
"""


@pytest.mark.parametrize(
    ("labels", "why"),
    [
        ("istio-injection: disabled", "its namespace has istio-injection=disabled"),
        ("istio.io/dataplane-mode: ambient", "it relies on ambient mode"),
        ("", "its namespace does not have the label"),
        ("istio-injection: enabled", ""),
        ("istio.io/rev: default", ""),
    ],
)
def test_a_server_without_a_sidecar_denies_nothing(labels: str, why: str) -> None:
    found = told(NAMESPACE % ("default", labels) + NOBODY, "http://reviews.default/", from_="other/client")
    assert found.verdict is (Verdict.ALLOW if why else Verdict.DENY)
    assert (f"because it has no sidecar: {why}" in explanation_text(found)) == bool(why)


@pytest.mark.parametrize(("mode", "verdict"), [("PERMISSIVE", Verdict.ALLOW), ("STRICT", Verdict.RESET)])
def test_a_caller_without_a_sidecar_uses_no_routes_and_no_mutual_tls(mode: str, verdict: Verdict) -> None:
    text = NAMESPACE % ("jobs", "") + CALLER + security("PeerAuthentication", {"mtls": {"mode": mode}})
    found = told(text, "http://reviews.default/", from_="jobs/batch")
    assert found.verdict is verdict
    assert "1. application of jobs/batch, without a sidecar" in explanation_text(found)


@pytest.mark.parametrize("context", ["SIDECAR_INBOUND", "SIDECAR_OUTBOUND"])
def test_a_refusal_names_its_resource(context: str) -> None:
    found = told(envoy_filter(login(context)), from_="default/web")
    assert (found.verdict, found.status) == (Verdict.DENY, 403)
    assert "meshd cannot carry out the filter login of EnvoyFilter default/guard" in found.reason
