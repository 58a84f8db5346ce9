"""The list of all analyzers and codes, and the functions that run the analyzers on a configuration. Pure.

The control plane runs the analyzers beside publishing, never before it: a finding is a remark and never blocks a
configuration.

To add a finding, define its ``Code`` in the module of its subject, report it with ``Code.problem``, and name it in the
``@analyzer`` of its function. A new module also needs an entry in ``MODULES``. If the finding is about something absent,
set ``missing``; ``analysis/repository/levels.py`` then decides its level.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from datetime import datetime
from typing import Final

import attrs

from meshd.analysis.analyzers.context import Analyzer, AnalyzerContext, read_no_file
from meshd.analysis.analyzers.istio import annotations as istio_annotations
from meshd.analysis.analyzers.istio import (
    conditions,
    deprecations,
    envoy_filters,
    injection,
    jwks,
    selectors,
    virtual_services,
    webhooks,
)
from meshd.analysis.analyzers.istio import destination_rules as istio_destination_rules
from meshd.analysis.analyzers.istio import gateway_api as istio_gateway_api
from meshd.analysis.analyzers.istio import gateways as istio_gateways
from meshd.analysis.analyzers.istio import services as istio_services
from meshd.analysis.analyzers.istio import telemetry as istio_telemetry
from meshd.analysis.analyzers.istio.injection import IGNORED_NAMESPACES
from meshd.analysis.analyzers.istio.unused_codes import UNUSED_CODES
from meshd.analysis.analyzers.meshd import (
    ambient,
    authz,
    authz_values,
    certificates,
    copies,
    destination_rules,
    egress,
    ext_authz,
    gateway_api,
    gateways,
    idle_limits,
    ingress,
    long_polls,
    neighbours,
    policies,
    preflight,
    published,
    rate_limits,
    replacement,
    secrets,
    services,
    telemetry,
    tls,
    unsupported,
    visibility,
)
from meshd.analysis.analyzers.meshd.protections import PROTECTION_CODES
from meshd.analysis.analyzers.meshd.routes import delegates, hosts, matches, paths, settings, shadowing
from meshd.config.kinds.problems import Level
from meshd.config.model.codes import CONFIG_CODES, Code
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Document
from meshd.features import load_parts

MODULES: Final = (
    ambient,
    authz,
    authz_values,
    certificates,
    copies,
    destination_rules,
    egress,
    ext_authz,
    gateway_api,
    gateways,
    ingress,
    unsupported,
    long_polls,
    neighbours,
    idle_limits,
    policies,
    preflight,
    replacement,
    rate_limits,
    published,
    delegates,
    hosts,
    paths,
    matches,
    settings,
    shadowing,
    secrets,
    services,
    telemetry,
    tls,
    visibility,
    # Istio has these analyzers, too.
    istio_annotations,
    conditions,
    deprecations,
    istio_destination_rules,
    envoy_filters,
    istio_gateway_api,
    istio_gateways,
    injection,
    jwks,
    selectors,
    istio_services,
    istio_telemetry,
    virtual_services,
    webhooks,
    *load_parts("analyzers"),
)
"""The modules with analyzers. Their order does not change the order of findings."""

ALL_ANALYZERS: Final[tuple[Analyzer, ...]] = tuple(
    each for module in MODULES for each in vars(module).values() if isinstance(each, Analyzer)
)
ANALYZERS: Final = tuple(analyzer for analyzer in ALL_ANALYZERS if not analyzer.on_request)
"""The analyzers that run by default."""

CODES: Final[dict[str, Code]] = {
    each.code: each
    for each in (
        *CONFIG_CODES,
        *UNUSED_CODES,
        *PROTECTION_CODES,
        *(code for analyzer in ALL_ANALYZERS for code in analyzer.codes),
    )
}
"""All codes in use, by code."""

PER_LINE_CODES: Final = frozenset(
    {"IST0101", "IST0112", "IST0118", "IST0132", "IST0134", "IST0150", "IST0161", "IST0165"}
)
"""Codes that Istio reports for every line, even if the resource and the message are the same."""


def run(context: AnalyzerContext, analyzers: Iterable[Analyzer] = ANALYZERS) -> tuple[Finding, ...]:
    """All findings of these analyzers, errors first, then by place."""
    running = (analyzer for analyzer in analyzers if context.in_files or analyzer.is_immediate)
    return combine_findings(finding for analyzer in running for finding in analyzer.run(context))


def combine_findings(findings: Iterable[Finding]) -> tuple[Finding, ...]:
    """The findings of analyzers as users see them.

    Several equal findings for one resource become one finding at the first place, except for codes that Istio reports
    for every line. Istio's analyzers ignore the namespaces of Kubernetes itself.
    """
    groups: dict[tuple[str, Level, str, str, int], list[Finding]] = {}
    for finding in findings:
        if finding.code.startswith("IST") and _namespace_of(finding.resource) in IGNORED_NAMESPACES:
            continue
        line = finding.origin.line if finding.code in PER_LINE_CODES else 0
        key = (finding.code, finding.level, finding.resource, finding.message, line)
        groups.setdefault(key, []).append(finding)
    return tuple(sorted((_merge_findings(each) for each in groups.values()), key=lambda finding: finding.sort_key))


def _namespace_of(resource: str) -> str:
    """The namespace of a resource, for example of ``Service default/shop``. For a Namespace, it is its own name."""
    kind, _, name = resource.partition(" ")
    namespace, slash, _ = name.partition("/")
    return namespace if slash or kind == "Namespace" else ""


def _merge_findings(findings: list[Finding]) -> Finding:
    """Merges findings that differ only in their place."""
    if len(findings) == 1:
        return findings[0]
    first, *others = sorted({finding.origin: finding for finding in findings}.values(), key=lambda each: each.origin)
    lines = [str(each.origin.line) for each in others if each.origin.line]
    if not lines:
        return first
    return attrs.evolve(
        first, message=f"{first.message} (also in line{'s' if len(lines) > 1 else ''} {', '.join(lines)})"
    )


def analyze(
    documents: Iterable[Document],
    *,
    known_hosts: Collection[str] = (),
    now: datetime | None = None,
    read_file: Callable[[str], str] = read_no_file,
) -> tuple[Finding, ...]:
    """All findings between the resources of a running mesh.

    Args:
        documents: All resources in effect.
        known_hosts: More hosts that exist, although no resource declares them.
        now: The current time, to check certificates. With None, they are not checked.
        read_file: See ``AnalyzerContext``.
    """
    context = AnalyzerContext.of(
        documents, known_hosts=known_hosts, now=now, in_files=False, complete=True, read_file=read_file
    )
    return run(context)
