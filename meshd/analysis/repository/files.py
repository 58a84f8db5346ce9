"""Gives each file exactly one result. No other code decides whether a file is read."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Mapping, Sequence
from enum import StrEnum
from pathlib import Path
from typing import Final

import attrs

from meshd.analysis.repository.documents import (
    MESH_RESOURCE,
    drop_foreign_documents,
    has_foreign_tags,
    is_stored_form,
    mentions_resources,
    without_templates,
)
from meshd.analysis.repository.listing import ListedPath, read_bytes
from meshd.analysis.repository.packages import Package, Repository, Tool, searchable_text
from meshd.analysis.repository.render import RenderResult
from meshd.analysis.repository.skipped import (
    DISABLED,
    HIDDEN,
    LIBRARY,
    NOT_CHECKED_OUT,
    TEMPLATE,
    UNLISTED,
    UNUSED,
    SkippedInput,
    SkipReason,
)
from meshd.config.documents.directory import large_foreign_finding
from meshd.config.documents.files import (
    LARGE_FILE_SIZE,
    YAML_SUFFIXES,
    begins_with_an_object,
    has_suffix,
    skipped_reason,
)
from meshd.config.documents.offline import read_paths
from meshd.config.documents.source import Entry, downgrade_foreign_file_findings
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import FILE_SKIPPED, Finding
from meshd.config.yaml.document import Key
from meshd.config.yaml.loader import Loader

TEMPLATE_SUFFIXES: Final = (
    *(".tmpl", ".tpl", ".gotmpl", ".template", ".j2", ".jinja", ".jinja2", ".erb", ".in", ".envsubst", ".tftpl"),
    *(".jsonnet", ".libsonnet", ".cue"),
)
_KIND_NAME: Final = re.compile(rb"^kind: *(\S*)", re.MULTILINE)


class Outcome(StrEnum):
    """What happens to a file."""

    ANALYZED = "analyzed"
    RENDERED = "rendered"
    """The output of its chart or kustomization is analyzed."""
    FOREIGN = "foreign"
    """It has nothing that concerns a mesh."""
    SKIPPED = "skipped"


@attrs.frozen
class FileResult:
    """The result for one file. A finding for the file or for its package has the ``reason`` why it is skipped."""

    path: str
    outcome: Outcome
    reason: SkipReason | None = None
    entries: tuple[Entry, ...] = ()
    findings: tuple[Finding, ...] = ()


@attrs.frozen
class FileContext:
    """Everything on which the result depends, except the file itself."""

    loader: Loader
    repository: Repository
    outputs: Mapping[str, RenderResult]
    """By the directory of the package."""
    defined: Mapping[str, frozenset[Key]]
    """The resources of a mesh in each of these outputs."""


def classify(file: ListedPath, context: FileContext) -> FileResult:
    """The result for a file. One that the command line names is meant as configuration, so it is always read."""
    path, real, repository = file.path, os.path.realpath(file.path), context.repository
    if not file.level:
        found = read_paths((path,), context.loader, None)
        return _classify_by_entries(path, _without_foreign_documents(found.entries, path, named=True), found.findings)
    if packages := repository.packages_of(real):
        return _classify_package_file(path, packages, context.outputs)
    if real in repository.library_templates:
        return _skipped_if_relevant(path, LIBRARY)
    if real in repository.unused:
        return _skipped_if_relevant(path, UNUSED)
    if real in repository.listed or (has_suffix(path) and not file.is_hidden):
        return _classify_by_content(file, real, context)
    return _classify_by_name(file)


def _skipped(path: str, reason: SkipReason, level: Level = Level.WARNING) -> FileResult:
    return FileResult(path, Outcome.SKIPPED, reason, findings=(reason.finding(path, level),))


def _skipped_if_relevant(path: str, reason: SkipReason) -> FileResult:
    """Configuration of a mesh gives a warning, and a resource such as a Service gives an info."""
    text = searchable_text(path)
    if MESH_RESOURCE.search(text):
        return _skipped(path, reason)
    return _skipped(path, reason, Level.INFO) if mentions_resources(text) else FileResult(path, Outcome.FOREIGN)


def _classify_package_file(path: str, packages: Sequence[Package], outputs: Mapping[str, RenderResult]) -> FileResult:
    rendered, real = [each for each in packages if not outputs[each.directory].findings], os.path.realpath(path)
    if not rendered:
        return FileResult(path, Outcome.SKIPPED, outputs[packages[0].directory].findings[0].reason)
    has_output = any(each.tool is Tool.KUSTOMIZE or real in outputs[each.directory].sources for each in rendered)
    is_helper = Path(path).name.startswith(("_", "NOTES.txt"))
    if has_output or is_helper or not MESH_RESOURCE.search(searchable_text(path)):
        return FileResult(path, Outcome.RENDERED)
    return _skipped(path, DISABLED)


def _classify_by_name(file: ListedPath) -> FileResult:
    """A store does not read a file with such a name."""
    path = file.path
    if file.in_project and has_suffix(path):
        return _skipped_if_relevant(path, HIDDEN)
    if file.in_project and has_suffix(path, TEMPLATE_SUFFIXES):
        return _skipped_if_relevant(path, TEMPLATE)
    if not (detail := skipped_reason(path)):
        return FileResult(path, Outcome.FOREIGN)
    reason = SkipReason("file", detail, code=FILE_SKIPPED, may_apply=False)
    return _skipped_if_relevant(path, reason) if file.in_project else _skipped(path, reason)


def _classify_by_content(file: ListedPath, real: str, context: FileContext) -> FileResult:
    path, repository = file.path, context.repository
    if file.in_project and has_suffix(path, YAML_SUFFIXES) and is_stored_form(read_bytes(path)):
        return _skipped(path, NOT_CHECKED_OUT)
    # Values and definitions are most of a chart, and they need neither a parser nor a finding.
    if repository.is_in_chart(real) and not _may_have_resources(searchable_text(path)) and os.access(path, os.R_OK):
        return FileResult(path, Outcome.FOREIGN)
    size = Path(path).stat().st_size if os.access(path, os.R_OK) else 0
    if size > LARGE_FILE_SIZE and not begins_with_an_object(path):
        return FileResult(path, Outcome.FOREIGN, findings=(large_foreign_finding(path, size),))
    sources = read_paths((path,), context.loader, None)
    entries = tuple(map(downgrade_foreign_file_findings, sources.entries))
    if _has_problems(entries):
        entries, text = _without_foreign_documents(entries, path, named=False), searchable_text(path)
        if file.in_project or has_foreign_tags(text):
            entries = tuple(without_templates(entries, text, may_be_patch=repository.may_be_patch(real)))
    for package in repository.patched_packages(real):
        patch = Entry(findings=(UNLISTED.finding(path),), file=path)
        entries = tuple(patch if each.key in context.defined[package.directory] else each for each in entries)
    return _classify_by_entries(path, entries, sources.findings)


def _may_have_resources(text: bytes) -> bool:
    kinds = set(_KIND_NAME.findall(text))
    return kinds != {b"CustomResourceDefinition"} if kinds else mentions_resources(text)


def _has_problems(entries: Iterable[Entry]) -> bool:
    return any(each.level is not Level.INFO for entry in entries for each in entry.findings)


def _without_foreign_documents(entries: Sequence[Entry], path: str, *, named: bool) -> tuple[Entry, ...]:
    return tuple(drop_foreign_documents(entries, read_bytes(path), named=named) if _has_problems(entries) else entries)


def _classify_by_entries(path: str, entries: tuple[Entry, ...], findings: tuple[Finding, ...]) -> FileResult:
    """A file counts as analyzed if one of its documents does. The others have findings of their own."""
    if findings:
        return FileResult(path, Outcome.SKIPPED, SkipReason("unreadable file", findings[0].message), entries, findings)
    read = [entry for entry in entries if not any(isinstance(each, SkippedInput) for each in entry.findings)]
    if any(each.key is not None for each in read) or _has_problems(read):
        return FileResult(path, Outcome.ANALYZED, entries=entries)
    reason = next((each.reason for entry in entries for each in entry.findings if isinstance(each, SkippedInput)), None)
    return FileResult(path, Outcome.SKIPPED if reason else Outcome.FOREIGN, reason, entries)
