"""Lowers the level of findings about missing resources that a repository usually does not contain. Pure.

Secrets are kept out of Git, other tools install gateways and add-ons, and a skipped directory has resources, too.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Final

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext
from meshd.analysis.analyzers.istio.virtual_services import NOT_FOUND
from meshd.config.kinds.fields import DEFAULT_NAMESPACE
from meshd.config.kinds.problems import Level, MissingKind
from meshd.config.model.findings import Finding

_WITHOUT_TARGET: Final = frozenset({"IST0127", "IST0174", "MD0049", "MD0068", "MD0170", "MD0260"})
"""The codes for a rule whose workload or service is unknown."""
_NOT_ON_GATEWAY: Final = "IST0132"
"""Istio also reports this code if the gateway is missing."""
_SKIPPED: Final = "a skipped directory"


def downgrade_external_references(
    findings: Iterable[Finding], context: AnalyzerContext, skipped: Collection[bytes]
) -> Iterator[Finding]:
    """The findings of a repository.

    Args:
        findings: The findings of the analyzers.
        context: The resources that were analyzed.
        skipped: The words of the files that were not analyzed.
    """
    namespaces = {each.namespace for each in context.documents if each.kind in {"Service", "Deployment"}}
    without_gateway: set[str] = set()
    for finding in sorted(findings, key=lambda each: each.code != NOT_FOUND.code):
        kind = finding.missing.kind if finding.missing else None
        location = _likely_location(finding, namespaces, skipped)
        if skipped and (finding.code in _WITHOUT_TARGET or kind is MissingKind.WORKLOAD):
            location = _SKIPPED
        if location and kind is MissingKind.GATEWAY:
            without_gateway.add(finding.resource)
        if finding.code == _NOT_ON_GATEWAY and finding.resource in without_gateway:
            continue
        if location:
            yield attrs.evolve(finding, level=Level.INFO, message=f"{finding.message}; but {location} may have it")
        else:
            yield finding


def _likely_location(finding: Finding, namespaces: set[str], skipped: Collection[bytes]) -> str:
    """Where the missing resource probably is; "" if the reference is probably wrong."""
    missing = finding.missing
    if missing is None or missing.kind in {MissingKind.WORKLOAD, MissingKind.CLUSTER, MissingKind.FIELD}:
        return ""
    if missing.kind in {MissingKind.GATEWAY_WORKLOAD, MissingKind.SECRET, MissingKind.NAMESPACE}:
        return "the cluster"
    if missing.kind is MissingKind.AUTHORIZER:
        labels = missing.name.split(".")
        return "the cluster" if labels[2:3] == ["svc"] and labels[1] not in namespaces else ""
    if missing.kind is MissingKind.HOST:
        name, namespace = f"{missing.name}.".split(".")[:2]
    else:
        namespace, _, name = missing.name.rpartition("/")
    # A Service without a namespace is read as one of `default`, but `kubectl -n` can install it anywhere.
    if missing.similar and not missing.similar.startswith(f"{name}.{DEFAULT_NAMESPACE}."):
        return ""
    finding_namespace = finding.resource.partition(" ")[2].partition("/")[0]
    if namespace not in {"", finding_namespace} and namespace not in namespaces:
        return "the cluster"
    return _SKIPPED if name.encode() in skipped else ""
