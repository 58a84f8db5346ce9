"""Whom Telemetries tell."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.meshd.telemetry import check_providers
from tests.support.builders.analyzers import lines
from tests.support.builders.resources import document, mesh_config

MESH = mesh_config("""
extensionProviders:
- {name: otel, envoyOtelAls: {service: otel.example.com, port: 4317}}
- {name: lost, envoyHttpAls: {service: lost.default.svc.cluster.local, port: 4317}}
- {name: zipkin, zipkin: {service: zipkin.example.com, port: 9411}}
- {name: mine, envoyFileAccessLog: {path: /log}}
""")
TELEMETRY = document("Telemetry", "{%s}")


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ("metrics: [{providers: [{name: promethues}]}]", "there is no provider promethues: define it in"),
        ("metrics: [{providers: [{name: mine}]}]", "use one with prometheus"),
        ("accessLogging: [{providers: [{name: mine}, {name: zipkin}]}]", "use one with envoyFileAccessLog or envoyO"),
        ("accessLogging: [{providers: [{name: lost}]}]", "its service lost.default.svc.cluster.local does not exist"),
        ("accessLogging: [{providers: [{name: nobody}]}]", "or use envoy or otel or lost or mine"),
    ],
)
def test_nobody_hears(spec: str, message: str) -> None:
    [line] = lines(check_providers, TELEMETRY % spec, MESH)
    assert line.startswith("MD0120 4:")
    assert message in line


def test_all_is_well() -> None:
    spec = "metrics: [{providers: [{name: prometheus}]}], accessLogging: [{providers: [{name: Envoy}]}, {providers: [{name: otel}]}, {providers: [{name: lost}], disabled: true}]"
    assert lines(check_providers, MESH, TELEMETRY % spec) == []
