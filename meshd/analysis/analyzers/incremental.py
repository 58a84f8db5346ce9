"""The findings of a running mesh. After a change, only the checks that have read something changed run again. Pure.

An analyzer with ``for_each`` is a check for each of its documents. Any other analyzer is one check.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from datetime import datetime

from meshd.analysis.analyzers.context import Analyzer, AnalyzerContext, DocumentCheck, findings_of, read_no_file
from meshd.analysis.analyzers.registry import ANALYZERS, combine_findings
from meshd.analysis.analyzers.suppression import is_suppressed_by_annotation, suppressions_from_annotations
from meshd.config.model.findings import Finding
from meshd.config.model.mesh import Mesh, MeshBuilder
from meshd.config.yaml.document import Document
from meshd.incremental.dataflow import Index, MemberStep, Step
from meshd.incremental.persistent import ChunkCache

_IMMEDIATE = tuple(each for each in ANALYZERS if each.is_immediate)


class IncrementalAnalysis:
    """Follows the documents of a mesh. It must not be used after an exception.

    Args:
        read_file: See ``AnalyzerContext``. The checks that call it run after every change.
    """

    def __init__(self, read_file: Callable[[str], str] = read_no_file) -> None:
        self._read_file = read_file
        self._without_substitutes: ChunkCache[Document, Document] = ChunkCache(_without_substitutes)
        self._mesh_builder: MeshBuilder | None = None
        self._checks: Checks | None = None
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
        originals = self._without_substitutes(documents)
        # Analyzers see neither substitutes nor the name of the control plane's cluster.
        if published is not None and not published.home and len(originals) == len(documents):
            mesh, self._mesh_builder = published, None
        else:
            self._mesh_builder = self._mesh_builder or MeshBuilder()
            mesh = self._mesh_builder.build(originals)
        if self._checks is None or self._checks.config != mesh.config:
            self._checks = Checks(mesh, _IMMEDIATE, self._read_file)
        self.mesh = mesh
        return self._checks.update(originals, mesh, now)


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
        )
        self._dataflow = dataflow = self._context.resources.dataflow
        self._whole_step = Step(dataflow, self._check_whole)
        self._document_step = MemberStep(dataflow, self._check_document)
        self._combine: Step[None] = Step(dataflow, self._combine_findings)
        self._raw_findings: Index[None, Finding] = Index(dataflow, self._combine)
        self._suppressions: Index[str, frozenset[str]] = Index(dataflow)
        self._files: Index[None, None] = Index(dataflow)
        self._by_kind: dict[tuple[type, str, str], tuple[DocumentCheck, ...]] = {}
        self._findings: tuple[Finding, ...] = ()
        self._whole_step.stale = dict.fromkeys(range(len(self._whole_checks)))

    def update(self, documents: Sequence[Document], mesh: Mesh, now: datetime | None) -> tuple[Finding, ...]:
        """The findings for these documents."""
        self._context.now = now
        removed, added = self._document_step.follow(documents)
        self._context.resources.update(removed, added, mesh)
        self._files.invalidate(None)
        self._dataflow.run()
        return self._findings

    def _read_recorded_file(self, path: str) -> str:
        self._files.get(None)
        return self._read_file(path)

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
