"""The analyzer of protections for files. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer
from meshd.analysis.analyzers.meshd.authz import SERVICE_PORT
from meshd.analysis.analyzers.meshd.idle_limits import NEVER_ENABLED
from meshd.analysis.analyzers.meshd.protections import PROTECTION_CODES
from meshd.config.compiler.policies.selection import protections_of
from meshd.config.model.findings import Finding
from meshd.config.model.mesh import Mesh


@analyzer(
    "meshd.Protection",
    "each security policy is active, and no request can bypass it",
    *PROTECTION_CODES,
    SERVICE_PORT,
    NEVER_ENABLED,
)
def check_protections(context: AnalyzerContext) -> Iterable[Finding]:
    """The findings of files."""
    if not has_protections(context.mesh):
        return ()
    # This check compiles proxies, which no other analyzer does.
    from meshd.analysis.protections.findings import file_findings

    return file_findings(context)


def has_protections(mesh: Mesh) -> bool:
    """Whether there is anything to analyze."""
    return bool(protections_of(mesh) or mesh.envoy_filters or mesh.egress_policies)
