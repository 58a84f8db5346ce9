"""Changes of the control plane's configuration: checked, logged with their version, and analyzed in the background."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from functools import partial

import attrs
import trio

from meshd.analysis.analyzers.cert_files import read_certificates_and_keys
from meshd.analysis.analyzers.incremental import IncrementalAnalysis, PlanResult
from meshd.app.findings import FindingLog
from meshd.app.process import logs
from meshd.config.documents.merge import MergeResult
from meshd.config.documents.version import pause_after_move
from meshd.config.kinds.networking.entries import ServiceEntry, WorkloadEntry
from meshd.config.kinds.problems import Level
from meshd.config.model.discovery.endpoints import is_endpoint_change
from meshd.config.model.discovery.workloads import INBOUND_PORT
from meshd.config.model.findings import NOT_ANALYZED, Finding
from meshd.config.model.hosts import is_ip
from meshd.config.model.mesh import Mesh, MeshBuilder
from meshd.config.yaml.document import Document
from meshd.control.sources import tombstones
from meshd.control.sources.files import wait_until
from meshd.control.sources.sidecars import workloads
from meshd.control.store.changes import Change
from meshd.incremental.persistent import difference
from meshd.net.abc import Work

logger = logging.getLogger(__name__)

REPEAT_INTERVAL = 3600.0
"""Seconds between two analyses of all resources, because certificates expire."""
SLOW_ANALYSIS = 0.25
"""Seconds. Some checks read a large part of the mesh. After an analysis of moved endpoints that took longer, the next
moves wait, because they are frequent."""
MOVE_PAUSE_FACTOR = 2
"""They wait for this multiple of ``pause_after_move``. The analysis then needs at most about 3 % of a processor."""
MAX_LOGGED_RESOURCES = 5
"""Maximum number of resources in a log line."""


def log_version(version: str, change: Change | None) -> None:
    """Log every change. Every log line has the version of the configuration."""
    logs.set_config_version(version)
    if change is None or not change.objects:
        return
    named = ", ".join(f"{name} {action}" for action, name in change.objects[:MAX_LOGGED_RESOURCES])
    more = change.count - MAX_LOGGED_RESOURCES
    logger.info(
        "the configuration has changed",
        extra={
            "by": change.by or ", ".join(change.files[:MAX_LOGGED_RESOURCES]) or change.how,
            "objects": f"{named} and {more} more" if named and more > 0 else named or change.count,
        },
    )


def findings_of_change(
    result: PlanResult, before: tuple[Document, ...], after: tuple[Document, ...]
) -> tuple[Finding, ...]:
    """The findings that a change causes, or that are about a new resource.

    Their checks had no time, because a change is never rejected for an expired certificate.
    """
    changed = {str(document.key) for document in difference(before, after)[1]}
    existing = set(map(_without_position, result.old_findings))
    findings = filter(_is_actionable, result.new_findings)
    return tuple(each for each in findings if each.resource in changed or _without_position(each) not in existing)


def only_new_addresses(removed: Sequence[Document], added: Sequence[Document], mesh: Mesh) -> bool:
    """Whether a change only gives unused IP addresses to endpoints of WorkloadEntries and ServiceEntries.

    Such a change causes no finding: the analyzers read the number and the labels of endpoints, but not their addresses.
    """
    before, addresses = {each.key: each for each in removed}, []
    if len(before) != len(added):
        return False
    for new in added:
        old = before.get(new.key)
        if (
            old is None
            or old.stands_in
            or (old.labels, old.annotations, old.status) != (new.labels, new.annotations, new.status)
        ):
            return False
        if isinstance(old.resource, ServiceEntry) and is_endpoint_change(
            attrs.evolve(old, creation_timestamp=new.creation_timestamp), new
        ):
            entries = old.resource.endpoints, new.resource.endpoints
        elif isinstance(old.resource, WorkloadEntry) and INBOUND_PORT not in old.annotations:
            entries = (old.resource,), (new.resource,)
        else:
            return False
        if len(entries[0]) != len(entries[1]):
            return False
        for one, other in zip(*entries, strict=True):
            if attrs.evolve(one, address=other.address) != other or not (is_ip(one.address) and is_ip(other.address)):
                return False
            addresses += [] if one == other else [(new.namespace, other.address)]
    # Endpoints of a service with the same address would count as one.
    is_used = any(mesh.serving.candidates(namespace, (), address) for namespace, address in addresses)
    return not is_used and len(set(addresses)) == len(addresses)


def _is_actionable(finding: Finding) -> bool:
    """Whether a user can fix the finding."""
    return workloads.is_user_actionable(finding) and finding.origin != tombstones.ORIGIN


def _without_position(finding: Finding) -> tuple[str, str, str, str]:
    """A finding without its position, because lines move."""
    return finding.code, finding.resource, finding.path, finding.message


@attrs.frozen(eq=False)
class PlannedMeshes:
    """The meshes before and after a change, with the resources of the latter."""

    documents: tuple[Document, ...]
    before: Mesh
    after: Mesh


@attrs.define(eq=False)
class BackgroundAnalysis:
    """Analyzes the current resources in a separate thread. Publishing does not wait for the result."""

    delay: Callable[[], float]
    """Seconds to wait after a change, so that the proxies get it first."""
    on_first: Callable[[], None]
    """Called after the first analysis."""
    copy_builder: Callable[[], MeshBuilder] = MeshBuilder
    """Returns a copy of the builder of the published mesh."""
    merged: MergeResult = attrs.field(factory=MergeResult, init=False)
    cross_findings: tuple[Finding, ...] | None = attrs.field(default=None, init=False)
    """The findings that concern several resources; None before the first analysis."""
    _documents: Sequence[Document] | None = attrs.field(default=None, init=False)
    _mesh: Mesh | None = attrs.field(default=None, init=False)
    _only_moves: bool = attrs.field(default=False, init=False)
    _is_slow: bool = attrs.field(default=False, init=False)
    _due: float = attrs.field(default=math.inf, init=False)
    _changed: trio.Event = attrs.field(factory=trio.Event, init=False)
    _updates: int = attrs.field(default=0, init=False)
    _analyzed_updates: int = attrs.field(default=0, init=False)
    _analyzed_at: float = attrs.field(default=0.0, init=False)
    """When the analyzed resources were the current ones."""
    _planned: PlannedMeshes | None = attrs.field(default=None, init=False)
    _analysis: IncrementalAnalysis = attrs.field(init=False)

    @_analysis.default
    def _new_analysis(self) -> IncrementalAnalysis:
        return IncrementalAnalysis(read_certificates_and_keys, self.copy_builder)

    @property
    def findings(self) -> tuple[Finding, ...]:
        """All current findings."""
        return (*self.merged.findings, *(self.cross_findings or ()))

    def update(self, merged: MergeResult, mesh: Mesh | None = None, *, moved: bool = False) -> None:
        """Set the current resources and their mesh. ``moved``: only endpoints and line numbers have changed."""
        pause = MOVE_PAUSE_FACTOR * pause_after_move(len(merged.documents)) if moved and self._is_slow else 0.0
        self._mesh, self._only_moves = mesh, self._only_moves and moved
        due = trio.current_time() + pause
        if self._analyzed_updates == self._updates:
            self._analyzed_at = trio.current_time()
        self._updates += 1
        if due < self._due or merged.findings != self.merged.findings:
            self._changed.set()
        self.merged, self._due = merged, min(self._due, due)

    def notes(self, *, is_urgent: bool) -> tuple[Finding, ...]:
        """A finding that says that the others are older than the resources, if they are."""
        if self._analyzed_updates == self._updates:
            return ()
        age = math.ceil(trio.current_time() - self._analyzed_at)
        message = f"the changes of the last {age} s are not analyzed yet, so findings may be missing or out of date"
        return (Finding(NOT_ANALYZED, Level.WARNING if is_urgent else Level.INFO, message),)

    async def catch_up(self) -> None:
        """Wait for the analysis of the present resources, and start it now if it was postponed."""
        wanted = self._updates
        if self._due < math.inf:
            self._due = trio.current_time()
            self._changed.set()
        await wait_until(lambda: self._analyzed_updates >= wanted)

    def check_plan(self, before: tuple[Document, ...], after: tuple[Document, ...]) -> tuple[Finding, ...]:
        """``findings_of_change``, in the caller's thread."""
        result = self._analysis.plan(before, after)
        self._planned = PlannedMeshes(after, result.old_mesh, result.new_mesh)
        return findings_of_change(result, before, after)

    def take_planned_meshes(self, after: tuple[Document, ...]) -> PlannedMeshes | None:
        """Those of the last ``check_plan``; None if that was for other resources."""
        planned, self._planned = self._planned, None
        return planned if planned is not None and planned.documents is after else None

    async def run(self, work: Work, is_relevant: Callable[[Finding], bool], wall_clock: Callable[[], float]) -> None:
        """Analyze after each change, until cancelled. Findings that do not concern this mesh are removed."""
        log, repeat_at = FindingLog(), math.inf
        while True:
            with trio.move_on_at(min(self._due, repeat_at)):
                await self._changed.wait()
            self._changed = trio.Event()
            changed = self._due <= trio.current_time()
            if changed:
                self._due = math.inf
                changed = self.merged.documents is not self._documents
                if not changed:
                    self._analyzed_updates = self._updates
            if is_repeated := repeat_at <= trio.current_time():
                self._analysis, self._only_moves = self._new_analysis(), False
            if changed or is_repeated:
                first = self._documents is None
                if changed and not first:
                    # The thread holds the GIL, and would delay the responses to proxies.
                    await trio.sleep(self.delay())
                if first or is_repeated:
                    repeat_at = trio.current_time() + REPEAT_INTERVAL
                findings = await self._analyze(work, datetime.fromtimestamp(wall_clock(), UTC))
                self.cross_findings = tuple(each for each in findings if _is_actionable(each) and is_relevant(each))
                if first:
                    self.on_first()
            log.update(self.findings)

    async def _analyze(self, work: Work, now: datetime) -> tuple[Finding, ...]:
        documents, updates, started = self.merged.documents, self._updates, trio.current_time()
        only_moves, self._only_moves = self._only_moves, True
        findings = await work(partial(self._analysis.update, documents, now, self._mesh))
        if only_moves:
            self._is_slow = trio.current_time() - started > SLOW_ANALYSIS
        self._documents, self._analyzed_updates, self._analyzed_at = documents, updates, started
        return findings
