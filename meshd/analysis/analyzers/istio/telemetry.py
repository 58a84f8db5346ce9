"""Telemetries whose access logging has no provider. Pure.

Source: Istio's ``analyzers/telemetry``.
"""

from __future__ import annotations

from collections.abc import Iterable

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of
from meshd.config.kinds.problems import warning
from meshd.config.kinds.telemetry import Telemetry
from meshd.config.model.findings import Finding

NO_EMPTY_PROVIDERS = "IST0157"


def telemetry_providers(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds access logging without a provider in the Telemetry or in MeshConfig."""
    if facts.mesh.config.defaultProviders.accessLogging:
        return
    for document in facts.all(Telemetry):
        for index, logging in enumerate(document.resource.accessLogging):
            if not logging.disabled and not logging.providers:
                path = ("spec", "accessLogging", index)
                message = (
                    "access logging has no provider here and no default provider in MeshConfig, so it is ignored: "
                    "set providers"
                )
                yield from findings_of(document, (warning(path, message, code=NO_EMPTY_PROVIDERS),))
