"""Compares the configuration with the running workloads at intervals, in a separate thread."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any, Final

import attrs
import trio

from meshd.analysis.analyzers.delayed import DelayedAnalysis, FindingAges, without_repetitions
from meshd.analysis.analyzers.meshd.protections import without_explained
from meshd.app.control.changes import BackgroundAnalysis
from meshd.app.control.placement import MisplacedProtections
from meshd.app.control.protections import ProtectionFindings
from meshd.app.findings import FindingLog
from meshd.config.model.findings import Finding
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.document import Document
from meshd.control.publisher import Publisher
from meshd.control.registry.pods import is_injected
from meshd.control.registry.proxies import Nodes
from meshd.control.sources import tombstones
from meshd.control.sources.sidecars import workloads
from meshd.net.abc import Work

CHECK_INTERVAL: Final = 15.0
PAUSE_FACTOR: Final = 30
"""The pause is at least this multiple of the last analysis, which then needs at most about 3 % of a CPU."""


@attrs.define(eq=False)
class DelayedFindings:
    """The findings of ``DelayedAnalysis`` whose grace period is over, and those about protections."""

    _publisher: Publisher[Any, ProxyAttributes]
    _nodes: Nodes
    _background: BackgroundAnalysis
    _work: Work
    _protections: ProtectionFindings
    _misplaced: MisplacedProtections
    _lasting: tuple[Finding, ...] = attrs.field(default=(), init=False)
    _present: tuple[Finding, ...] = attrs.field(default=(), init=False)
    _ages: FindingAges = attrs.field(factory=FindingAges, init=False)
    _analysis: DelayedAnalysis | None = attrs.field(default=None, init=False)
    _documents: Sequence[Document] | None = attrs.field(default=None, init=False)
    _proxies: frozenset[ProxyAttributes] = attrs.field(default=frozenset(), init=False)
    _lock: trio.Lock = attrs.field(factory=trio.Lock, init=False)

    @property
    def findings(self) -> tuple[Finding, ...]:
        """Those that say something new."""
        others, misplaced = self._background.findings, self._misplaced.findings()
        of_protections = (*misplaced, *without_explained(self._protections.findings, (*others, *misplaced)))
        return (*of_protections, *without_repetitions(self._lasting, (*others, *of_protections)))

    async def run(self) -> None:
        """Analyze regularly, until cancelled."""
        log, duration = FindingLog(), 0.0
        while True:
            await trio.sleep(max(CHECK_INTERVAL, PAUSE_FACTOR * duration))
            started = trio.current_time()
            await self._protections.update()
            await self._update()
            duration = trio.current_time() - started
            log.update(self.findings)

    async def catch_up(self) -> None:
        """Analyze the protections, and remove the other findings that a change has just corrected."""
        await self._protections.update()
        if self._present:
            await self._update()

    async def _update(self) -> None:
        async with self._lock:
            documents, mesh = self._background.merged.documents, self._publisher.mesh
            if mesh is None:
                return
            # A Pod describes an injected proxy.
            proxies = frozenset(node.scope for node in self._nodes.local_and_remote if not is_injected(node.workload))
            if documents is not self._documents or proxies != self._proxies:
                # After a cancellation, the thread may still use the analysis.
                analysis, self._analysis = self._analysis or DelayedAnalysis(), None
                found = await self._work(partial(analysis.update, documents, mesh, proxies))
                self._present = tuple(
                    each for each in found if each.origin not in (workloads.ORIGIN, tombstones.ORIGIN)
                )
                self._analysis, self._documents, self._proxies = analysis, documents, proxies
            self._lasting = self._ages.update(self._present, trio.current_time())
