"""The request and the report of an analysis, and the findings that a request selects. Pure.

This module loads no analyzer, because it also selects among the findings of a control plane.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from enum import Enum, auto
from pathlib import Path
from types import MappingProxyType

import attrs

from meshd.analysis.analyzers.suppression import Suppression, is_suppressed_by_annotation
from meshd.config.kinds.problems import SYNTAX_ERROR, Level
from meshd.config.model.findings import CANNOT_BE_READ, Finding


class Extent(Enum):
    """How much of its mesh an input has."""

    COMPLETE = auto()
    STORE_IN_GIT = auto()
    """Everything except Secrets, the gateways' workloads, and the namespaces in which it has no service."""
    INCOMPLETE = auto()
    """Charts, operators and other repositories may add any resource."""


@attrs.frozen
class Request:
    """What to analyze, and which findings to return.

    ``namespace``: the namespace of resources that do not name one. Unless ``everywhere`` is set, only findings of
    this namespace are returned. "" is the default namespace, with all findings. ``analyzers``: the names of the
    analyzers to run, () for the default ones. ``packages``: whether charts, kustomizations and templates are
    recognized, unlike in a store. ``render``: whether the first two are rendered or skipped.
    """

    paths: tuple[Path, ...] = ()
    mesh_config: Path | None = None
    mesh_networks: Path | None = None
    namespace: str = ""
    everywhere: bool = False
    suppress: tuple[Suppression, ...] = ()
    analyzers: tuple[str, ...] = ()
    recursive: bool = True
    ignore_unknown: bool = False
    packages: bool = False
    render: bool = False
    envoy: bool = False
    """Whether to assume that all proxies run Envoy."""
    complete: bool | None = None
    """Whether the files have all resources of the mesh. None lets ``extent.py`` decide."""
    values: tuple[Path, ...] = ()
    """The real paths of values files for the charts that contain them."""


@attrs.frozen
class Report:
    """The findings. ``unreadable``: a part of the input could not be read.

    ``unsuppressed`` is for the verdict, and also has suppressed findings. ``resources`` are the analyzed resources that configure a mesh.
    ``of_repository``: the input is the source of a project.
    """

    findings: tuple[Finding, ...]
    documents: int
    files: int
    suppressed: int = 0
    unreadable: bool = False
    unsuppressed: tuple[Finding, ...] = ()
    resources: frozenset[str] = frozenset()
    of_repository: bool = False
    checked: int = 0
    unchecked: Mapping[str, int] = attrs.field(factory=dict)
    """The number of resources that were not checked, by reason."""
    extent: Extent = Extent.COMPLETE
    old: tuple[Finding, ...] = ()
    """The findings that are left out, because the earlier revision has them too."""
    new_paths: tuple[Path, ...] = ()
    """The named paths that the earlier revision does not have."""
    unknown: frozenset[Finding] = frozenset()
    """Those of the findings that say what meshd could not check. They make the result unknown."""
    excused: frozenset[Finding] = frozenset()
    """Those that fail at no threshold, because they only say what meshd does not support."""
    procfile: str = ""
    """That of the project whose processes the analysis has considered."""


def select_findings(
    findings: Iterable[Finding], request: Request, by_annotation: Mapping[str, frozenset[str]] = MappingProxyType({})
) -> tuple[tuple[Finding, ...], int]:
    """The findings that the request selects, in order, and the number of suppressed ones."""
    listed = filter_namespace(sorted(findings, key=lambda finding: finding.sort_key), request)
    selected = tuple(
        finding
        for finding in listed
        if not is_suppressed_by_annotation(finding, by_annotation)
        and not any(each.covers(finding) for each in request.suppress)
    )
    return selected, len(listed) - len(selected)


def is_unreadable(finding: Finding) -> bool:
    """Whether a finding says that a part of the input could not be read."""
    return finding.code in {SYNTAX_ERROR, CANNOT_BE_READ} and finding.level is Level.ERROR


def filter_namespace(findings: list[Finding], request: Request) -> list[Finding]:
    """Remove findings of other namespaces, if a namespace was named. Findings without a namespace stay."""
    return [each for each in findings if is_shown(_namespace(each.resource), request)]


def is_shown(namespace: str, request: Request) -> bool:
    """Whether the request selects the findings of a namespace."""
    return not request.namespace or request.everywhere or namespace in {"", request.namespace}


def _namespace(resource: str) -> str:
    name = resource.partition(" ")[2]
    return name.partition("/")[0] if "/" in name else ""
