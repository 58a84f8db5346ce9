"""The findings of a running mesh. After a change, only the checks that have read something changed run again. Pure.

An analyzer with ``for_each`` is a check for each of its documents. Any other analyzer is one check.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime
from typing import NamedTuple

from meshd.analysis.analyzers.context import Analyzer, AnalyzerContext, DocumentCheck, findings_of, read_no_file
from meshd.analysis.analyzers.registry import ANALYZERS, combine_findings
from meshd.analysis.analyzers.suppression import is_suppressed_by_annotation, suppressions_from_annotations
from meshd.config.model.findings import Finding
from meshd.config.model.mesh import Mesh, MeshBuilder
from meshd.config.yaml.document import Document
from meshd.incremental.dataflow import Index, MemberStep, Step
from meshd.incremental.persistent import ChunkCache

_IMMEDIATE = tuple(each for each in ANALYZERS if each.is_immediate)
_Side = tuple[Sequence[Document], Mesh]


class PlanResult(NamedTuple):
    """The findings and the meshes before and after a planned change."""

    old_findings: tuple[Finding, ...]
    new_findings: tuple[Finding, ...]
    old_mesh: Mesh
    new_mesh: Mesh


class IncrementalAnalysis:
    """Follows the documents of a mesh. Several threads may use it, and wait for each other.

    Args:
        read_file: See ``AnalyzerContext``. The checks that call it run after every change.
        copy_builder: Returns a builder that has already built a similar mesh.
    """

    def __init__(
        self, read_file: Callable[[str], str] = read_no_file, copy_builder: Callable[[], MeshBuilder] = MeshBuilder
    ) -> None:
        self._read_file, self._copy_builder = read_file, copy_builder
        self._without_substitutes: ChunkCache[Document, Document] = ChunkCache(_without_substitutes)
        self._mesh_builder: MeshBuilder | None = None
        self._plan_builder: MeshBuilder | None = None
        self._checks: Checks | None = None
        self._lock = threading.Lock()
        self.mesh = Mesh()
        """That of the last update."""

    def update(
        self, documents: Sequence[Document], now: datetime | None = None, published: Mesh | None = None
    ) -> tuple[Finding, ...]:
        """The findings of ``analyze`` that no annotation suppresses; the same object as long as they are the same.

        Args:
            documents: All resources in effect.
            now: The time for the checks that run. A new time alone lets none of them run.
            published: The mesh of these documents, if it exists already.
        """
        with self._lock:
            originals = self._without_substitutes(documents)
            # Analyzers see neither substitutes nor the name of the control plane's cluster.
            if published is not None and not published.home and len(originals) == len(documents):
                self.mesh, self._mesh_builder = published, None
            else:
                self._mesh_builder = self._mesh_builder or MeshBuilder()
                self.mesh = self._mesh_builder.build(originals)
            with self._checks_for(self.mesh) as checks:
                return checks.update(originals, self.mesh, now)

    def plan(self, before: Sequence[Document], after: Sequence[Document]) -> PlanResult:
        """Analyze both sides of a change. See ``Checks.plan``."""
        with self._lock:
            if self._plan_builder is None:
                self._plan_builder = self._mesh_builder.copy() if self._mesh_builder else self._copy_builder()
            old, new = (tuple(_without_substitutes(each)) for each in (before, after))
            old_mesh, new_mesh = (self._plan_builder.build(each).sharing_services(self.mesh) for each in (old, new))
            if old_mesh.config == new_mesh.config:
                with self._checks_for(old_mesh) as checks:
                    old_findings, new_findings = checks.plan((old, old_mesh), (new, new_mesh))
                return PlanResult(old_findings, new_findings, old_mesh, new_mesh)
        sides = ((old, old_mesh), (new, new_mesh))
        old_findings, new_findings = (self._new_checks(mesh).update(side, mesh, None) for side, mesh in sides)
        return PlanResult(old_findings, new_findings, old_mesh, new_mesh)

    def _new_checks(self, mesh: Mesh) -> Checks:
        return Checks(mesh, _IMMEDIATE, self._read_file)

    @contextmanager
    def _checks_for(self, mesh: Mesh) -> Iterator[Checks]:
        """After an exception, the next call starts again."""
        checks, self._checks = self._checks, None
        if checks is None or checks.config != mesh.config:
            checks = self._new_checks(mesh)
        yield checks
        self._checks = checks


def _without_substitutes(documents: Iterable[Document]) -> Iterable[Document]:
    return (each for each in documents if not each.stands_in)


class Checks:
    """The checks for one value of the mesh's settings."""

    def __init__(
        self,
        mesh: Mesh,
        analyzers: Sequence[Analyzer],
        read_file: Callable[[str], str] = read_no_file,
        *,
        is_delayed: bool = False,
    ) -> None:
        self._document_checks = [each.run for each in analyzers if isinstance(each.run, DocumentCheck)]
        self._whole_checks = [each.run for each in analyzers if not isinstance(each.run, DocumentCheck)]
        self.config = mesh.config
        self._read_file = read_file
        self._context = AnalyzerContext(
            (),
            in_files=False,
            complete=True,
            read_file=self._read_recorded_file,
            first_mesh=mesh,
            is_delayed=is_delayed,
            on_time_read=self._record_time_read,
        )
        self._dataflow = dataflow = self._context.resources.dataflow
        self._whole_step = Step(dataflow, self._check_whole)
        self._document_step = MemberStep(dataflow, self._check_document)
        self._combine: Step[None] = Step(dataflow, self._combine_findings)
        self._raw_findings: Index[None, Finding] = Index(dataflow, self._combine)
        self._suppressions: Index[str, frozenset[str]] = Index(dataflow)
        self._files: Index[None, None] = Index(dataflow)
        self._without_time: Index[None, None] = Index(dataflow)
        """Its readers are the checks that have last run for a plan, and have asked for the time."""
        self._is_plan = self._has_read_time = False
        self._by_kind: dict[tuple[type, str, str], tuple[DocumentCheck, ...]] = {}
        self._findings: tuple[Finding, ...] = ()
        self._whole_step.stale = dict.fromkeys(range(len(self._whole_checks)))

    def update(self, documents: Sequence[Document], mesh: Mesh, now: datetime | None) -> tuple[Finding, ...]:
        """The findings for these documents."""
        self._context.now, self._is_plan = now, False
        self._without_time.invalidate(None)
        return self._follow(documents, mesh)

    def plan(self, old: _Side, new: _Side) -> tuple[tuple[Finding, ...], tuple[Finding, ...]]:
        """The findings on both sides of a change. The checks that it affects get no time, until the next ``update``."""
        self._context.now, self._is_plan = None, True
        old_findings = self._follow(*old)
        self._has_read_time = False
        new_findings = self._follow(*new)
        if self._has_read_time:
            # Otherwise a check would seem to find something new, only because it had a time on the old side.
            old_findings = self._follow(*old)
        return old_findings, new_findings

    def _follow(self, documents: Sequence[Document], mesh: Mesh) -> tuple[Finding, ...]:
        removed, added = self._document_step.follow(documents)
        self._context.resources.update(removed, added, mesh)
        self._files.invalidate(None)
        self._dataflow.run()
        return self._findings

    def _read_recorded_file(self, path: str) -> str:
        self._files.get(None)
        return self._read_file(path)

    def _record_time_read(self) -> None:
        if self._is_plan:
            self._has_read_time = True
            self._without_time.get(None)

    def _check_whole(self, number: int) -> None:
        for finding in self._whole_checks[number](self._context):
            self._raw_findings.put(None, finding)

    def _check_document(self, document: Document) -> None:
        kind = (type(document.resource), document.key.group, document.kind)
        if kind not in self._by_kind:
            self._by_kind[kind] = tuple(each for each in self._document_checks if each.applies_to(document))
        for each in self._by_kind[kind]:
            for finding in findings_of(document, each.check(self._context, document)):
                self._raw_findings.put(None, finding)
        for resource, codes in suppressions_from_annotations((document,)).items() if document.annotations else ():
            self._suppressions.put(resource, codes)

    def _combine_findings(self, _key: None) -> None:
        combined = combine_findings(self._raw_findings.get(None))
        by_annotation = {each.resource: codes for each in combined for codes in self._suppressions.get(each.resource)}
        findings = tuple(each for each in combined if not is_suppressed_by_annotation(each, by_annotation))
        if findings != self._findings:
            self._findings = findings
