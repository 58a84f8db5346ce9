"""Findings about resources that have another effect at proxies with Envoy. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

import attrs

from meshd.analysis.analyzers.suppression import without_suppressed_findings
from meshd.config.compiler.origins import Origins
from meshd.config.model.codes import ENVOY_DIFFERS, ENVOY_REFUSES
from meshd.config.model.findings import Finding
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.document import Document
from meshd.config.yaml.origins import Origin
from meshd.grouping import grouped
from meshd.protocol.snapshot.differences import Difference
from meshd.text import first_names


class ProxyDifferences(NamedTuple):
    """What one proxy reports."""

    name: str
    scope: ProxyAttributes
    differences: Iterable[Difference]


def reported_findings(proxies: Iterable[ProxyDifferences], origins: Origins) -> tuple[Finding, ...]:
    """The findings of running proxies, without those that their resources suppress."""
    reports = []
    for proxy in proxies:
        for difference in proxy.differences:
            reports.append((proxy.name, with_resource(difference, proxy.scope, origins)))
    if not reports:
        return ()
    return without_suppressed_findings(difference_findings(reports, origins.documents), origins.documents)


def with_resource(difference: Difference, scope: ProxyAttributes, origins: Origins) -> Difference:
    """A proxy knows only the names of its clusters and listeners, and not the resources that define them."""
    return attrs.evolve(difference, resource=origins.of_report(difference.resource, scope))


def difference_findings(
    reports: Iterable[tuple[str, Difference]], documents: Iterable[Document]
) -> tuple[Finding, ...]:
    """One finding for each difference. ``reports`` pairs it with the name of each proxy, or with ""."""
    proxies = grouped((difference, name) for name, difference in reports)
    # Names are much faster to compare than keys.
    names = {difference.resource.rpartition("/")[2] for difference in proxies}
    origins = {str(document.key): document.origin for document in documents if document.name in names}
    findings = []
    for difference in sorted(proxies):
        code = ENVOY_REFUSES if difference.refuses else ENVOY_DIFFERS
        message = str(difference)
        if affected := sorted(set(proxies[difference]) - {""}):
            message += f" (at {first_names(affected, 1)})"
        origin = origins.get(difference.resource, Origin())
        findings.append(Finding(code.code, code.level, message, difference.resource, origin))
    return tuple(findings)
