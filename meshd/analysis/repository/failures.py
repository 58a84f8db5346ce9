"""Keeps the parts of a repository for Kubernetes that do not configure a mesh from failing the analysis."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import PurePath
from typing import Final

import attrs

from meshd.analysis.repository.content import Content
from meshd.analysis.repository.documents import MESH_RESOURCE
from meshd.analysis.repository.packages import searchable_text
from meshd.analysis.repository.variants import configures_mesh
from meshd.config.extensions.registry import KINDS
from meshd.config.kinds.problems import KIND_NOT_SUPPORTED, NO_OBJECT, SCHEMA_ERROR, SYNTAX_ERROR, Level
from meshd.config.kinds.registry import FOREIGN_KINDS
from meshd.config.model.findings import DEFINED_TWICE, Finding
from meshd.config.yaml.document import Key
from meshd.grouping import grouped

_ALL_KINDS: Final = (*KINDS, *FOREIGN_KINDS)
_OTHER_KINDS: Final = frozenset(
    kind.name for kind in _ALL_KINDS if not configures_mesh(Key(kind.group, kind.name, "", ""))
)
_MESH_KIND: Final = re.compile(
    rf"""kind["']? *: *["']?(?:{"|".join(kind.name for kind in KINDS if kind.name not in _OTHER_KINDS)})\b""".encode()
)


def without_foreign_failures(findings: Iterable[Finding], content: Content) -> Iterator[Finding]:
    """Errors in files and resources that do not configure a mesh become warnings, or infos if they are another tool's."""
    of_mesh = _mesh_resources(content)
    has_mesh_resources = cache(_has_mesh_resources)
    for finding in findings:
        kind = finding.resource.partition(" ")[0]
        if finding.level is not Level.ERROR or finding.code not in {SCHEMA_ERROR, SYNTAX_ERROR}:
            yield finding
        elif kind:
            is_foreign = kind in _OTHER_KINDS and finding.resource not in of_mesh
            yield attrs.evolve(finding, level=Level.WARNING) if is_foreign else finding
        elif has_mesh_resources(finding.origin.file):
            yield finding
        elif finding.code == SYNTAX_ERROR:
            yield attrs.evolve(finding, level=Level.WARNING)
        else:
            yield Finding(NO_OBJECT, Level.INFO, "this document is not a Kubernetes resource", origin=finding.origin)


def _mesh_resources(content: Content) -> set[str]:
    return {str(each.key) for each in content.entries if each.key is not None and configures_mesh(each.key)}


def _has_mesh_resources(file: str) -> bool:
    """Standard input and rendered output cannot be read again, so they count as having some."""
    text = searchable_text(file)
    return not text or bool(MESH_RESOURCE.search(text) or _MESH_KIND.search(text))


def without_alternatives(findings: Iterable[Finding], content: Content) -> Iterator[Finding]:
    """A repository repeats resources in its examples, and in directories of which a cluster gets only one."""
    of_mesh = _mesh_resources(content)
    directories = grouped((str(each.key), PurePath(each.file).parent) for each in content.entries if each.key)
    installations = {directory for name, found in directories.items() if _is_installation(name) for directory in found}
    for finding in findings:
        if finding.code == DEFINED_TWICE:
            found = directories.get(finding.resource, [])
            is_alternative = finding.resource not in of_mesh or found.count(PurePath(finding.origin.file).parent) == 1
            is_alternative = is_alternative or _is_installation(finding.resource)
        else:
            is_alternative = finding.code == KIND_NOT_SUPPORTED and _is_installation(finding.resource)
            is_alternative = is_alternative and len(installations) > 1
        yield attrs.evolve(finding, level=Level.INFO) if is_alternative else finding


def _is_installation(resource: str) -> bool:
    """Istioctl gets the files of an installation by name, and combines them."""
    return resource.startswith("IstioOperator ")
