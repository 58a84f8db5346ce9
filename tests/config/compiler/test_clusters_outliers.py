"""Outlier detection: what Istio's settings become, and whose count."""

from __future__ import annotations

import pytest

from meshd.protocol.snapshot.cluster import OutlierDetection
from tests.config.compiler.rendering import cluster, compiled
from tests.config.compiler.test_clusters import EXTERNAL, SERVICE, rule, web

DEFAULTS = OutlierDetection()


@pytest.mark.parametrize(
    ("said", "expected"),
    [
        ("", DEFAULTS),
        (
            "consecutive5xxErrors: 7, interval: 5m, baseEjectionTime: 15m",
            OutlierDetection(7, interval=300, base_ejection_time=900),
        ),
        ("consecutive5xxErrors: 0, consecutiveGatewayErrors: 3", OutlierDetection(0, 3)),
        ("consecutiveGatewayErrors: 0, minHealthPercent: 40", OutlierDetection(min_health_percent=40)),
        # The old name counts where no new one does.
        ("consecutiveErrors: 1", OutlierDetection(consecutive_gateway_errors=1)),
        ("consecutiveErrors: 1, consecutive5xxErrors: 3", OutlierDetection(3)),
        ("splitExternalLocalOriginErrors: true", OutlierDetection(consecutive_local_errors=5)),
        (
            "splitExternalLocalOriginErrors: true, consecutiveLocalOriginFailures: 2",
            OutlierDetection(consecutive_local_errors=2),
        ),
        ("maxEjectionPercent: 0", DEFAULTS),
        ("maxEjectionPercent: 100", OutlierDetection(max_ejection_percent=100)),
        ("outlierDetectionHttpErrorCodes: [503, 429, 503]", OutlierDetection(error_codes=(429, 503))),
    ],
)
def test_settings(said: str, expected: OutlierDetection) -> None:
    assert web(f"trafficPolicy: {{outlierDetection: {{{said}}}}}").outlier_detection == expected


def percent(number: int) -> str:
    return f"outlierDetection: {{maxEjectionPercent: {number}}}"


def test_ports_and_subsets_have_their_own() -> None:
    settings = f"portLevelSettings: [{{port: {{number: 81}}, {percent(20)}}}, {{port: {{number: 443}}}}]"
    spec = (
        f"trafficPolicy: {{{percent(10)}, {settings}}}, subsets: [{{name: v1}},"
        f" {{name: v2, trafficPolicy: {{{percent(30)}}}}}]"
    )
    found = {
        (port, subset): detection.max_ejection_percent
        if (detection := web(spec, port, subset).outlier_detection)
        else None
        for port in (80, 81, 443)
        for subset in ("", "v1", "v2")
    }
    assert found == {
        (80, ""): 10, (80, "v1"): 10, (80, "v2"): 30,
        (81, ""): 20, (81, "v1"): 20, (81, "v2"): 30,
        (443, ""): None, (443, "v1"): None, (443, "v2"): 30,
    }  # fmt: skip


MESH = f"""
---
apiVersion: v1
kind: ConfigMap
metadata: {{name: istio, namespace: istio-system}}
data:
  mesh: |
    defaultTrafficPolicy: {{{percent(50)}}}
"""


def test_the_mesh_s_default_is_for_whom_no_rule_speaks() -> None:
    snapshot = compiled(
        SERVICE
        + "---"
        + EXTERNAL % "NONE"
        + MESH
        + rule("trafficPolicy: {portLevelSettings: [{port: {number: 81}, outlierDetection: {}}]}")
    )
    found = {each.port: each.outlier_detection for each in snapshot.clusters if each.service.startswith("web.")}
    whole = OutlierDetection(max_ejection_percent=50)
    assert found == {80: whole, 81: DEFAULTS, 443: whole}
    # Whoever says where it goes is not sent elsewhere.
    assert cluster(snapshot, "outbound|80||api.example.com").outlier_detection is None
