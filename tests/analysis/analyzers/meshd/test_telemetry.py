"""Whom traces are told to."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.meshd.telemetry import check_collectors
from tests.support.builders.analyzers import lines
from tests.support.builders.resources import document

MESH = """
apiVersion: v1
kind: ConfigMap
metadata: {{name: istio, namespace: istio-system}}
data:
  mesh: |
    defaultProviders: {{tracing: [{default}]}}
    extensionProviders:
    - {{name: otel, opentelemetry: {{service: jaeger.example.com, port: 4317}}}}
    - {{name: lost, zipkin: {{service: zipkin.tools.svc.cluster.local, port: 9411}}}}
    - {{name: dog, datadog: {{service: dog.example.com, port: 8126}}}}
"""


@pytest.mark.parametrize(
    ("name", "why"),
    [
        ("otle", "there is no provider otle; define it in MeshConfig's extensionProviders, or name otel or lost"),
        ("dog", "meshd does not support the provider dog"),
        ("lost", "its service zipkin.tools.svc.cluster.local does not exist"),
    ],
)
def test_nobody_hears(name: str, why: str) -> None:
    telemetry = document("Telemetry", f"{{tracing: [{{providers: [{{name: {name}}}]}}]}}")
    (line,) = lines(check_collectors, telemetry, MESH.format(default=""))
    assert line.startswith("MD0106 4:")
    assert why in line
    (line,) = lines(check_collectors, MESH.format(default=name))
    assert line.startswith("MD0106 7:")
    assert why in line


def test_somebody_hears() -> None:
    assert lines(check_collectors, MESH.format(default="otel")) == []


def test_no_provider_at_all() -> None:
    share = document("Telemetry", "{tracing: [{randomSamplingPercentage: 5}]}")
    (line,) = lines(check_collectors, share, MESH.format(default=""))
    assert "no provider is set here or in MeshConfig's defaultProviders" in line
    assert lines(check_collectors, share, MESH.format(default="otel")) == []
    other = document("Telemetry", "{tracing: [{providers: [{name: otel}]}]}", name="other")
    assert lines(check_collectors, share, other, MESH.format(default="")) == []
    silent = document("Telemetry", "{tracing: [{disableSpanReporting: true}]}")
    assert lines(check_collectors, silent, MESH.format(default="")) == []
