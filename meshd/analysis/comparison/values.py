"""Finds the additional values files of charts that a change touches. Each needs a comparison of its own."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator
from itertools import zip_longest
from pathlib import Path
from typing import Final, NamedTuple

import attrs

from meshd.analysis.repository.charts import CHART, chart_of
from meshd.analysis.repository.content import Content
from meshd.analysis.repository.listing import read_bytes, read_fields
from meshd.analysis.repository.packages import Tool
from meshd.analysis.repository.selection import Report
from meshd.config.documents.files import YAML_SUFFIXES, has_suffix
from meshd.grouping import grouped
from meshd.text import first_names

_OTHER_PARTS: Final = frozenset({CHART, "values.yaml", "requirements.yaml", "templates", "charts", "crds"})


class ValuesFile(NamedTuple):
    """The real paths of its versions. ``earlier`` is None if it is new."""

    current: Path
    earlier: Path | None


def changed_values(content: Content, earlier_file: Callable[[Path], Path]) -> Iterator[list[ValuesFile]]:
    """Groups that can be compared at once: they have at most one file of each chart, and all or none are new."""
    charts = {package.directories[0] for package in content.repository.packages if package.tool is Tool.HELM}
    edited: list[ValuesFile] = []
    added: list[ValuesFile] = []
    for path in (Path(result.path) for result in content.results if charts):
        file = Path(os.path.realpath(path.parent), path.name)
        chart = chart_of(file) if has_suffix(file, YAML_SUFFIXES) else ""
        if chart not in charts or file.relative_to(chart).parts[0] in _OTHER_PARTS:
            continue
        earlier = earlier_file(file)
        if read_bytes(earlier) == read_bytes(file) or not _has_values(file, earlier, Path(chart)):
            continue
        if earlier.exists():
            edited.append(ValuesFile(file, earlier))
        else:
            added.append(ValuesFile(file, None))
    for files in (edited, added):
        by_chart = grouped((chart_of(file.current), file) for file in files)
        yield from (list(filter(None, group)) for group in zip_longest(*by_chart.values()))


def _has_values(file: Path, earlier: Path, chart: Path) -> bool:
    """Whether its path says so, or it has a key of the default values and is no resource."""
    keys = {*read_fields(file), *read_fields(earlier)}
    has_default_key = "apiVersion" not in keys and not keys.isdisjoint(read_fields(chart / "values.yaml"))
    return has_default_key or "values" in str(file.relative_to(chart)).lower()


def merged_report(report: Report, others: Iterable[tuple[Iterable[ValuesFile], Report]]) -> Report:
    """The report for the default values, with the findings that only some values files cause."""
    seen = set(report.findings)
    for files, other in others:
        names = first_names([os.path.relpath(file.current) for file in files])
        added = {
            finding: attrs.evolve(finding, message=f"with {names}: {finding.message}")
            for finding in other.findings
            if finding not in seen
        }
        seen.update(added)
        report = attrs.evolve(
            report,
            findings=tuple(sorted((*report.findings, *added.values()), key=lambda finding: finding.sort_key)),
            unreadable=report.unreadable or other.unreadable,
            unknown=report.unknown.union(added[finding] for finding in other.unknown & added.keys()),
            excused=report.excused.union(added[finding] for finding in other.excused & added.keys()),
        )
    return report
