"""Finds the protections that are not in force at the proxies of a control plane, in a separate thread."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any

import attrs
import trio

from meshd.analysis.analyzers.meshd.protections import FAILED_ANALYSIS, without_explained
from meshd.analysis.protections.analyzer import has_protections
from meshd.analysis.protections.changes import (
    ProtectionReport,
    admission_findings,
    change_findings,
    next_coverage,
    next_report,
    without_restarting,
)
from meshd.analysis.protections.findings import with_bypass_errors
from meshd.app.control.changes import BackgroundAnalysis, PlannedMeshes
from meshd.app.control.envoy import MAX_ADMISSION_DOCUMENTS
from meshd.app.control.exposure import exposure_findings
from meshd.config.model.findings import Finding
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.document import Document
from meshd.control.publisher import Publisher
from meshd.control.registry.proxies import Nodes
from meshd.net.abc import Work
from meshd.net.owners import Contained, Owner


@attrs.define(eq=False)
class ProtectionFindings:
    """The findings for the published resources. Nothing is analyzed until ``update`` is called."""

    _publisher: Publisher[Any, ProxyAttributes]
    _nodes: Nodes
    _background: BackgroundAnalysis
    _work: Work
    findings: tuple[Finding, ...] = attrs.field(default=(), init=False)
    _report: ProtectionReport | None = attrs.field(default=None, init=False)
    _documents: Sequence[Document] | None = attrs.field(default=None, init=False)
    _lock: trio.Lock = attrs.field(factory=trio.Lock, init=False)

    async def update(self) -> None:
        """Analyze again if the resources or the proxies have changed."""
        async with self._lock:
            documents, mesh = self._background.merged.documents, self._publisher.mesh
            if mesh is None or not has_protections(mesh):
                self.findings, self._report, self._documents = (), None, None
                return
            report, proxies = self._report, _running_proxies(self._nodes)
            analysis = Contained(Owner.JOB, "analysis")
            if report is None or documents is not self._documents or proxies != report.config.proxies:
                with analysis:
                    self._report = await self._work(partial(next_report, report, tuple(documents), mesh, proxies))
                    self._documents = documents
            findings = () if self._report is None else with_bypass_errors(self._report.findings)
            findings = without_restarting(findings, mesh, self._nodes.recently_gone())
            with analysis:
                findings += await exposure_findings(self._publisher, self._nodes, documents)
            self.findings = findings if analysis.error is None else (*findings, FAILED_ANALYSIS)

    async def of_change(
        self, before: tuple[Document, ...], meshes: PlannedMeshes, known: tuple[Finding, ...]
    ) -> tuple[Finding, ...]:
        """The further warnings for a change that ``BackgroundAnalysis.check_plan`` has just checked."""
        if not has_protections(meshes.after):
            return ()
        proxies = _running_proxies(self._nodes)

        def analyze() -> tuple[Finding, ...]:
            coverage = next_coverage(self._report, meshes.documents, meshes.after, proxies)
            return change_findings(coverage, before, meshes.before)

        findings: tuple[Finding, ...] = ()
        # The change is already written, so it must not seem to have failed.
        with Contained(Owner.JOB, "analysis"):
            findings = without_explained(await self._work(analyze), known)
        return without_restarting(findings, meshes.after, self._nodes.recently_gone())


def admission_warnings(
    mesh: Mesh | None, nodes: Nodes, document: Document, cluster: tuple[Document, ...]
) -> list[Finding]:
    """The warnings for a protection at `kubectl apply`. It runs in a thread."""
    if mesh is None or len(cluster) > MAX_ADMISSION_DOCUMENTS:
        return []
    return admission_findings(document, cluster, mesh, _running_proxies(nodes))


def _running_proxies(nodes: Nodes) -> tuple[ProxyAttributes, ...]:
    return tuple(node.scope for node in nodes.local_and_remote)
