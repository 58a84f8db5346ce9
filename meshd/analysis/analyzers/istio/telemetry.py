"""Telemetries whose access logging has no provider. Pure.

Source: Istio's ``analyzers/telemetry``.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, for_each
from meshd.config.kinds.problems import ANY_RESOURCE, Level, Problem, with_paths
from meshd.config.kinds.telemetry import Telemetry
from meshd.config.model.codes import Code
from meshd.config.yaml.document import Document

NO_PROVIDER: Final = Code(
    "IST0157",
    "InvalidTelemetryProvider",
    Level.WARNING,
    "A Telemetry enables access logs, but neither the Telemetry nor MeshConfig has a provider.",
    "Set providers, or defaultProviders.accessLogging in MeshConfig.",
)


@analyzer("telemetry.ProviderAnalyzer", "access logs have a provider", NO_PROVIDER)
@for_each(Telemetry)
def check_telemetry_providers(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds access logging without a provider in the Telemetry or in MeshConfig."""
    if context.mesh.config.defaultProviders.accessLogging:
        return
    for path, logging in with_paths(document.resource.accessLogging, "spec", "accessLogging"):
        if not logging.disabled and not logging.providers:
            message = "access logging has no provider here and no default provider in MeshConfig, so it is ignored"
            yield NO_PROVIDER.problem(path, f"{message}: set providers", missing=ANY_RESOURCE)
