"""Merges the resources of all sources into one set, after a short time without changes.

``SourceMerger`` keeps the valid resources of every source, waits until nothing has changed for a moment, and passes
on the merged set together with the kind of change. Events without a change are dropped.

At the start, nothing is passed on before the sources have responded, so that a restart does not look like removed
resources. The wait for *required* sources has no limit: they contain the policies that deny callers, and a mesh
without them would allow everyone. The wait for other sources ends after ``OPTIONAL_SOURCE_TIMEOUT`` seconds. The mesh then starts
without them, and their resources are added later.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Collection, Iterable, Mapping
from types import MappingProxyType

import trio

from meshd.config.documents.merge import EffectiveSourceSet, IncrementalMerge, MergeResult
from meshd.config.documents.removals import is_policy
from meshd.config.documents.source import SourceSet
from meshd.config.documents.version import Change, compare_documents
from meshd.config.yaml.document import Document, Key
from meshd.incremental.persistent import difference

log = logging.getLogger(__name__)


DEBOUNCE_DELAY = 0.1
"""Seconds without a change before a change takes effect (Istio's PILOT_DEBOUNCE_AFTER)."""

FIRST_DEBOUNCE_DELAY = 0.02
"""The same for the first change after a quiet period. Resources that are applied together arrive within a shorter time.
Changes that a source has already collected (``SourceSet.debounced``) take effect immediately."""

MAX_DEBOUNCE_DELAY = 1.0
"""Seconds after which a change takes effect even if more changes arrive."""

OPTIONAL_SOURCE_TIMEOUT = 30.0
"""Seconds that a start waits for sources that are not required (Istio's PILOT_REMOTE_CLUSTER_TIMEOUT)."""

OnMerged = Callable[[MergeResult, Change], None]


def log_removed_policies(removed: Iterable[Key]) -> None:
    """Log a line for each policy among resources that are no longer in force."""
    for name in sorted(str(key) for key in removed if is_policy(key)):
        log.info("a policy was removed", extra={"policy": name})


class SourceMerger:
    """Merges the resources that the sources publish.

    Args:
        on_merged: Called with all resources in force, all findings, and the difference from the previous resources.
            It must be synchronous and quick. It is not called when resources and findings are unchanged.
        required: Names of the sources without which nothing is passed on.
        expected: Names of the other sources that a start waits for.
        delivered: The configuration that the process already uses. None: no configuration, so that even an empty set is a
            change.
        settled: The resources of each source in ``delivered``. An invalid first version does not replace them.
    """

    def __init__(
        self,
        on_merged: OnMerged,
        *,
        required: Collection[str] = (),
        expected: Collection[str] = (),
        delivered: MergeResult | None = None,
        settled: Mapping[str, EffectiveSourceSet] = MappingProxyType({}),
    ) -> None:
        self._on_merged = on_merged
        self._required = set(required)
        self._expected = set(expected)
        self._merging = IncrementalMerge(settled)
        self._delivered = delivered
        self._documents = () if delivered is None else delivered.documents
        self._flushed_at = -math.inf
        self._changed = trio.Event()
        self._pending = False
        self._debounced = False
        self._is_flushing = False

    @property
    def pending(self) -> bool:
        """Whether a change has not been passed on yet. True until the sources have responded."""
        return self._pending or bool(self._required or self._expected)

    def accept(self, incoming: SourceSet) -> None:
        """Accept a new set of a source. Pass this function to ``Source.run`` as ``publish``."""
        self._merging.accept(incoming)
        self._required.discard(incoming.name)
        self._expected.discard(incoming.name)
        self._debounced = incoming.debounced and (self._debounced or not self._pending)
        self._pending = True
        self._changed.set()

    def in_force(self, name: str) -> tuple[Document, ...]:
        """The valid resources of a source."""
        return self._merging.in_force(name)

    def changed_documents(self, name: str) -> dict[Key, list[Document]]:
        """The valid resources of a source that may differ from those that were passed on."""
        return self._merging.changed_documents(name)

    def expect(self, name: str) -> None:
        """Let a start also wait for the next set of a source."""
        if self._delivered is None:
            self._expected.add(name)

    def leave(self, name: str) -> None:
        """Remove a source and its resources."""
        self._expected.discard(name)
        self._merging.leave(name)
        self._debounced = False
        self._pending = True
        self._changed.set()

    def forget(self) -> None:
        """The last set could not be used. Pass on the next set even if it is equal."""
        self._delivered = None

    async def run(self) -> None:
        """Pass on changes after a quiet time, until cancelled."""
        if self._is_flushing:
            # A bug has interrupted the last delivery, which may have had a new policy.
            self.forget()
            self._changed.set()
        deadline = trio.current_time() + OPTIONAL_SOURCE_TIMEOUT
        while True:
            # The time limit does not apply to required sources.
            limited = bool(self._expected) and not self._required
            with trio.CancelScope(deadline=deadline if limited else math.inf):
                await self._changed.wait()
                await self._wait_quiet()
            if self._expected and not self._required and trio.current_time() >= deadline:
                self._stop_waiting()
            self._is_flushing = True
            self.flush()
            self._is_flushing = False
            self._flushed_at = trio.current_time()

    def flush(self) -> None:
        """Pass on changes now, if the sources have responded."""
        self._changed = trio.Event()
        if self._required or self._expected:
            return
        self._pending = False
        merged = self._merging.result()
        removed, added = difference(self._documents, merged.documents)
        self._documents = merged.documents
        if removed:
            log_removed_policies({each.key for each in removed} - {each.key for each in added})
        delivered = self._delivered
        change = Change.CONTENT
        if delivered is not None:
            documents, change = compare_documents(delivered.documents, merged.documents)
            merged = MergeResult(documents, merged.findings)
            if change is Change.NOTHING and merged.findings == delivered.findings:
                return
        self._delivered = merged
        self._on_merged(merged, change)

    def _stop_waiting(self) -> None:
        log.warning(
            "some sources have not responded yet; the mesh starts without them and adds their resources later",
            extra={"sources": ", ".join(sorted(self._expected))},
        )
        self._expected.clear()

    async def _wait_quiet(self) -> None:
        # During a series of changes, each wait combines several of them.
        busy = trio.current_time() - self._flushed_at < MAX_DEBOUNCE_DELAY
        if self._debounced and not busy:
            return
        with trio.move_on_after(MAX_DEBOUNCE_DELAY):
            while self._changed.is_set():
                self._changed = trio.Event()
                with trio.move_on_after(DEBOUNCE_DELAY if busy else FIRST_DEBOUNCE_DELAY):
                    await self._changed.wait()
