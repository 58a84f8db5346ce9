"""Access logging without a provider."""

from __future__ import annotations

from meshd.analysis.analyzers.istio.telemetry import check_telemetry_providers
from tests.support.builders.analyzers import istio, mesh, summaries


def telemetry(logging: str) -> str:
    return istio("Telemetry", "t", f"{{accessLogging: [{logging}]}}")


def test_access_logs_to_nobody() -> None:
    nobody = telemetry("{disabled: false}")
    assert summaries(check_telemetry_providers, nobody) == ["IST0157 Telemetry default/t 4"]
    assert summaries(check_telemetry_providers, telemetry("{providers: [{name: envoy}]}")) == []
    assert summaries(check_telemetry_providers, telemetry("{disabled: true}")) == []
    default = mesh("defaultProviders: {accessLogging: [envoy]}")
    assert summaries(check_telemetry_providers, nobody, default) == []
