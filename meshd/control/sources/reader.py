"""Reads a store or the files of ``--config`` while other programs change them.

Each ``read`` scans the files, and ``readings.decide`` says what is in force. This module does the I/O around it, and
words the findings. The functions here block.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final

import attrs

from meshd.config.documents.directory import (
    DELETED,
    DirectoryStore,
    LastGoodStore,
    Tree,
    is_below,
    prefix_of,
    unreadable_finding,
)
from meshd.config.documents.hold import RouteHold
from meshd.config.documents.readings import MAX_WAIT, REMOVAL_REST, REST, Scan, State, decide, start
from meshd.config.documents.removals import MOUNT_DELETED, Reading, is_policy, places_of
from meshd.config.documents.source import Place, SourceLost, SourceSet, loss_finding
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import KEPT_WITHOUT_FILE, LAST_GOOD_IN_FORCE, Finding
from meshd.config.yaml.document import Key, Origin
from meshd.control.sources import git
from meshd.control.sources.last_valid import LastValidResourceStore, ReaderRecord, Volume
from meshd.control.sources.merger import log_removed_policies
from meshd.incremental.persistent import changed_keys

log = logging.getLogger(__name__)

MAX_REPOSITORY_SEARCHES: Final = 32
"""The number of changed directories whose Git repository is searched."""
MISSING_TARGET: Final = "the target of this link is missing; restore it, or remove the link"
REMOUNT: Final = "restart the container to mount the new directory"


class FileReader:
    """A ``Store`` that returns only readings that may be published.

    Args:
        store: Scans the files.
        clock: Monotonic seconds. The thread that reads calls it.
        memory: The record of the last process; None if there is no state directory.
        last_good: Gets each published reading, and passes it on to ``memory``.
        accept_flags: The flags with which `meshd accept-loss` reaches this process.
    """

    def __init__(
        self,
        store: DirectoryStore,
        clock: Callable[[], float],
        *,
        memory: LastValidResourceStore | None = None,
        last_good: LastGoodStore | None = None,
        accept_flags: Sequence[str] = (),
    ) -> None:
        self.name = store.name
        self._store = store
        self._clock = clock
        self._memory = memory
        self._last_good = last_good or memory
        self._accept_flags = accept_flags
        self._applied = (store.loader.applied or "").removesuffix("/")
        self._roots = tuple(str(Path(path).absolute()) for path in store.paths if path != self._applied)
        self._state = start(Tree(), (), {}, Tree())
        self._result = SourceSet(self.name)
        self.route_hold = RouteHold()
        # What the first reading finds unreadable has been so since the start, or longer.
        self._held_since = store.wall_clock()
        self._written: dict[str, str] = {}
        self._dropped: deque[Collection[Place]] = deque()
        """The event loop appends to it while a thread reads."""
        self._is_blocked = False
        self._may_start_incomplete = False

    @property
    def lost_directories(self) -> Collection[str]:
        """The directories whose last content is in force. A file that is written there would replace all of it."""
        return {*self._state.published.losses, *self._state.losses}

    @property
    def dangling_links(self) -> Collection[str]:
        """The links that may have led to directories."""
        return self._state.published.tree.dangling

    def kept(self) -> set[Place]:
        """The resources that stay in force although their files do not have them."""
        state = self._state
        places = state.overdue.union(place for place, holder in state.published.kept.items() if holder)
        for file in {file for _, file in places}:
            places -= places_of(state.last_scan.tree.entries_of(file))
        return places

    def drop(self, keys: Collection[Key]) -> None:
        """Let the next reading remove these kept resources."""
        self._dropped.append([place for place in self.kept() if place[0] in keys])

    def note_written(self, digests: Mapping[str, str]) -> None:
        """Publish these files without a wait, because meshd has written them. A deleted file has the digest ""."""
        self._written.update(digests)

    def accept_loss(self) -> bool:
        """Let the next reading remove what is lost. Return whether there is anything."""
        published = self._state.published
        self._may_start_incomplete = self._is_blocked
        self._dropped.append([place for place, holder in published.kept.items() if holder in published.losses])
        return self._is_blocked or bool(published.losses)

    def read(self) -> SourceSet:
        """The latest reading that may be published.

        Raises:
            SourceLost: the files are incomplete at the start, and their last content is unreadable.
        """
        before = self._state
        if before.is_starting:
            before = self._recall()
        state = decide(before, self._scan(before))
        result = self._result
        if state.is_starting:
            if before.wait is None:
                log.info("the start waits until the files no longer change, and Git has finished")
        elif state.published is not before.published or self.route_hold.depends_on_workloads:
            if before.is_starting:
                self._finish_start(before.published, state.published)
            result = self._publish(state.published)
        self._state, self._result = state, attrs.evolve(result, remembered=())
        return attrs.evolve(result, findings=(*result.findings, *self._wait_findings()), pending=state.pending)

    def _scan(self, state: State) -> Scan:
        began_at = self._clock()
        digests, self._written = self._written, {}
        # Notifications name only what changes from now on, so they cannot confirm a change that they have missed.
        tree = self._store.scan(whole=state.wait is not None and state.last_scan.tree.is_whole, written=digests)
        files = changed_keys(state.published.tree.files, tree.files)
        files += (file for _, file in state.published.kept)
        # A vanished file matters most, and one file stands for its directory.
        files.sort(key=lambda file: file in tree.files)
        paths = list({file.rpartition("/")[0]: file for file in files}.values())[:MAX_REPOSITORY_SEARCHES]
        if state.is_starting or len(paths) < len(files):
            paths += self._store.paths
        operation = git.running_operation(paths, self._store.wall_clock())
        written = {path for path, digest in digests.items() if tree.digest_of(path) == digest and not state.is_starting}
        dropped: set[Place] = set()
        while self._dropped:
            dropped.update(self._dropped.popleft())
        return Scan(tree, began_at, self._clock(), operation, written, dropped)

    def _publish(self, reading: Reading) -> SourceSet:
        sources = self._store.sources_of(reading.tree)
        findings = []
        for path, problem in sorted(reading.losses.items()):
            repair = REMOUNT if problem == MOUNT_DELETED else "restore it"
            findings.append(loss_finding(self.name, problem, file=path, flags=self._accept_flags, repair=repair))
        for path in self._store.paths:
            if path in reading.tree.empty and reading.identities.get(path) == DELETED and path not in reading.losses:
                findings.append(unreadable_finding(path, f"{MOUNT_DELETED}; {REMOUNT}"))
        links = set(reading.kept.values()).intersection(reading.tree.dangling).difference(reading.losses)
        findings += (unreadable_finding(link, MISSING_TARGET) for link in sorted(links))
        findings += (finding for finding in sources.findings if finding.origin.file not in reading.losses)
        stale = "; ".join(f"{path}: {problem}" for path, problem in sorted(reading.losses.items()))
        result = attrs.evolve(sources, findings=tuple(findings), kept=reading.kept, stale=stale or sources.stale)
        if self._memory is not None and reading.identities is not self._state.published.identities:
            volumes = tuple((path, Volume(identity)) for path, identity in sorted(reading.identities.items()))
            self._memory.record = ReaderRecord(self._roots, volumes, applied=self._applied)
        result = self._hold_routes(result)
        if self._last_good is None:
            return result
        return self._last_good.keep(result, reading.tree.texts, self._store.loader)

    def _hold_routes(self, sources: SourceSet) -> SourceSet:
        if self._last_good is None:
            return self.route_hold.apply(sources)
        sources = self.route_hold.apply(sources, partial(self._last_good.recall_entries, loader=self._store.loader))
        hold = self.route_hold.for_other_sources(self._held_since or self._store.wall_clock())
        self._held_since = 0.0 if hold is None else hold.since
        if self._memory is not None:
            self._memory.record = attrs.evolve(self._memory.record, held_since=self._held_since)
        return attrs.evolve(sources, hold=hold)

    def _wait_findings(self) -> list[Finding]:
        """Report a wait that is longer than usual, and the resources that it keeps."""
        state, wait = self._state, self._state.wait
        if wait is None or state.last_scan.began_at < wait.started_at + REMOVAL_REST + REST:
            return []
        message = (
            f"a change of the files waits up to {MAX_WAIT:g} s, because they keep changing: let their writer pause"
        )
        if state.last_scan.git_operation:
            message = (
                f"a change of the files waits up to {MAX_WAIT:g} s for Git: "
                "finish its operation, or remove a lock that it has left behind"
            )
        findings = [Finding(LAST_GOOD_IN_FORCE, Level.WARNING, message, origin=Origin(wait.changed_path))]
        # `meshd check` shows no warning beside an error, so the error names the cause, too.
        cause = f"{wait.changed_path} keeps changing"
        if state.last_scan.git_operation:
            cause = f"Git's {state.last_scan.git_operation} exists"
        message = f"it is missing from its file, but stays active for at most {MAX_WAIT:g} s, because {cause}"
        for key, file in sorted(state.overdue & self.kept(), key=str):
            findings.append(Finding(KEPT_WITHOUT_FILE, Level.ERROR, message, str(key), Origin(file)))
        return findings

    # The start.

    def _recall(self) -> State:
        """Take what was in force before the start for the published reading. An unreadable record is tried again."""
        state = self._state
        tree = self._store.scan() if state.wait is None else state.last_scan.tree
        first = start(tree, (), {}, Tree())
        if self._memory is not None:
            versions, record = self._memory.recall()
            self._held_since = record.held_since or self._held_since
            self.route_hold.recalled_since = record.held_since
            if record.roots in ((), self._roots):
                places = {place for place in versions if is_below(place[1], self._store.paths)}
                policies = [place for place in places if is_policy(place[0])]
                changed = [place for place in policies if versions[place] != tree.digest_of(place[1])]
                copies = self._store.parse(self._memory.texts_of(changed, self._store.loader), places)
                first = start(tree, places, {path: volume.identity for path, volume in record.volumes}, copies)
        return first if state.wait is None else attrs.evolve(state, published=first.published)

    def _finish_start(self, recalled: Reading, reading: Reading) -> None:
        """Refuse to start without the last valid resources, if the files show that some may be needed."""
        if not self._may_start_incomplete and (problem := self._memory_problem(recalled, reading)):
            self._is_blocked = True
            raise SourceLost(
                self.name, f"the store is empty, or has an error or a link without a target, and {problem}"
            )
        self._is_blocked = False
        if self._may_start_incomplete:
            self._dropped.append([place for place, holder in reading.kept.items() if holder in reading.losses])
        present = {entry.key for file in reading.tree.files.values() for entry in file.content.entries}
        log_removed_policies({key for key, _ in recalled.kept.keys() - reading.kept.keys() if key not in present})

    def _memory_problem(self, recalled: Reading, reading: Reading) -> str:
        tree = reading.tree
        paths_with_errors = {*tree.invalid, *tree.dangling, *(finding.origin.file for finding in tree.findings)}
        if self._memory is None or (tree.files and not reading.kept and not paths_with_errors):
            return ""
        invalid = (entry for path in tree.invalid for entry in tree.entries_of(path) if entry.document is None)
        problem = self._memory.load_copies(places_of(invalid).union(reading.kept), self._store.loader)
        if problem or recalled.kept:
            return problem
        versions, record = self._memory.recall()
        if record.roots not in ((), self._roots):
            # Another store had them. ``app/control/store_change.py`` decides whether this one may replace it.
            return ""
        # The record names the same files by another path, so its resources cannot be kept.
        names = [path.removeprefix(prefix_of(self._store.paths[0])) for path in paths_with_errors]
        had_resources = any(f"/{name}/" in f"/{file}/" for name in names for _, file in versions)
        if had_resources or (versions and record.roots == self._roots and not tree.files):
            return "its last valid content was recorded with another path in --store"
        return ""
