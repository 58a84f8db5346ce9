"""Changes of the control plane's configuration: checked, logged with their version, and analyzed in the background."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from datetime import UTC, datetime
from functools import partial

import attrs
import trio

from meshd.analysis.analyzers.cert_files import read_certificates_and_keys
from meshd.analysis.analyzers.registry import analyze
from meshd.analysis.analyzers.suppression import is_suppressed_by_annotation, suppressions_from_annotations
from meshd.app.findings import FindingLog
from meshd.app.process import logs
from meshd.app.process.runtime import Work
from meshd.config.documents.merge import MergeResult
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Document
from meshd.control.sources import tombstones
from meshd.control.sources.sidecars import workloads
from meshd.control.store.apply import ValidatingStore
from meshd.control.store.changes import Change
from meshd.control.store.history import VersionHistory
from meshd.control.store.plan import StoreContent, WritableStore

logger = logging.getLogger(__name__)

REPEAT_INTERVAL = 3600.0
"""Seconds between two analyses of an unchanged configuration, because certificates expire."""
MOST_NAMED = 5
"""Maximum number of resources in a log line."""


@attrs.define(eq=False)
class Changes:
    """The history of a store, and the ways to write to it."""

    history: VersionHistory
    writable: WritableStore | None = None
    """The part of the store that can be changed."""
    held: Callable[[], StoreContent] = StoreContent
    name_of: Callable[[str], str] = str
    """Converts the file of an origin to the name of a text."""
    validating: ValidatingStore | None = None
    """Writes to the store where this is a program with its own validation, in place of files."""

    def __attrs_post_init__(self) -> None:
        self.history.on_version = _log_version

    def record(self, documents: tuple[Document, ...]) -> None:
        """Add the current resources to the history."""
        self.history.update(documents, self.held().digests)


def _log_version(version: str, change: Change | None) -> None:
    """Log every change. Every log line has the version of the configuration."""
    logs.set_config_version(version)
    if change is None or not change.objects:
        return
    named = ", ".join(f"{name} {action}" for action, name in change.objects[:MOST_NAMED])
    more = change.count - MOST_NAMED
    logger.info(
        "the configuration has changed",
        extra={
            "by": change.by or ", ".join(change.files[:MOST_NAMED]) or change.how,
            "objects": f"{named} and {more} more" if named and more > 0 else named or change.count,
        },
    )


def findings_of_change(
    before: tuple[Document, ...], after: tuple[Document, ...], found: tuple[Finding, ...] | None = None
) -> tuple[Finding, ...]:
    """The findings that a change causes, or that are about a new resource.

    Args:
        before: The resources before the change.
        after: The resources after the change.
        found: The findings before the change, if they are known.
    """
    known = set(map(id, before))
    changed = {str(document.key) for document in after if id(document) not in known}
    known_findings = {
        _without_position(finding) for finding in (actionable_findings(before) if found is None else found)
    }
    return tuple(
        each
        for each in actionable_findings(after)
        if each.resource in changed or _without_position(each) not in known_findings
    )


def actionable_findings(documents: tuple[Document, ...], now: float | None = None) -> tuple[Finding, ...]:
    """The findings across resources, without those that cannot be fixed or that an annotation suppresses.

    Certificates are checked only if the time is given. A change is never rejected because of them.
    """
    moment = None if now is None else datetime.fromtimestamp(now, UTC)
    found = analyze(documents, now=moment, read_file=read_certificates_and_keys)
    return without_suppressed_findings(filter(_is_actionable, found), documents)


def without_suppressed_findings(findings: Iterable[Finding], documents: Iterable[Document]) -> tuple[Finding, ...]:
    """The findings without those that an annotation of the resource suppresses."""
    by_annotation = suppressions_from_annotations(documents)
    return tuple(each for each in findings if not is_suppressed_by_annotation(each, by_annotation))


def _is_actionable(finding: Finding) -> bool:
    """Whether a user can fix the finding."""
    return workloads.is_user_actionable(finding) and finding.origin != tombstones.ORIGIN


def _without_position(finding: Finding) -> tuple[str, str, str, str]:
    """A finding without its position, because lines move."""
    return finding.code, finding.resource, finding.path, finding.message


@attrs.define(eq=False)
class BackgroundAnalysis:
    """Analyzes the current resources in a separate thread. Publishing does not wait for the result."""

    delay: Callable[[], float]
    """Seconds to wait after a change, so that the proxies get it first."""
    on_first: Callable[[], None]
    """Called after the first analysis."""
    # The whole mutable state: the current resources with the findings of each one; the findings across resources (None
    # before the first analysis); and an event for new resources.
    merged: MergeResult = attrs.field(factory=MergeResult, init=False)
    across: tuple[Finding, ...] | None = attrs.field(default=None, init=False)
    _documents: tuple[Document, ...] | None = attrs.field(default=None, init=False)
    _changed: trio.Event = attrs.field(factory=trio.Event, init=False)

    @property
    def findings(self) -> tuple[Finding, ...]:
        """All current findings."""
        return (*self.merged.findings, *(self.across or ()))

    def update(self, merged: MergeResult) -> None:
        """Set the current resources."""
        self.merged = merged
        self._changed.set()

    def of(self, documents: tuple[Document, ...]) -> tuple[Finding, ...] | None:
        """The findings across these resources; None if they have not been analyzed yet."""
        return self.across if documents is self._documents else None

    async def run(self, work: Work, is_relevant: Callable[[Finding], bool], wall_clock: Callable[[], float]) -> None:
        """Analyze after each change, until cancelled. Findings that do not concern this mesh are removed."""
        log = FindingLog()
        while True:
            with trio.move_on_after(REPEAT_INTERVAL):
                await self._changed.wait()
            changed = self._changed.is_set()
            self._changed = trio.Event()
            if not changed or self.merged.documents is not self._documents:
                if changed and self._documents is not None:
                    # A thread that computes delays every response by its turn.
                    await trio.sleep(self.delay())
                documents = self.merged.documents
                found = await work(partial(actionable_findings, documents, wall_clock()))
                self.across = tuple(filter(is_relevant, found))
                first, self._documents = self._documents is None, documents
                if first:
                    self.on_first()
            log.update(self.findings)
