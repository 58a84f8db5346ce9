"""Reads a store or the files of ``--config`` while other programs change them.

Each ``read`` scans the files, and compares them with the published reading. ``volumes.py`` finds the directories that
are lost, ``removals.py`` the resources that would vanish, and ``readings.publish_time`` decides whether the new reading
replaces the published one. Until then, ``read`` returns the published one, and says when to read again.

At a start, the record in ``last-good`` takes the place of the published reading, so the same rules apply to it.
The functions here block.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import cached_property
from itertools import islice
from pathlib import Path
from typing import Final

import attrs

from meshd.config.documents.directory import DirectoryStore, LastGoodStore, Tree, unreadable_finding
from meshd.config.documents.removals import (
    DANGLING_LINK,
    UNFINISHED_GIT,
    Defect,
    Kept,
    date_defects,
    find_defects,
    find_removals,
    find_truncated,
    is_policy,
    likely_cause,
    places_of,
)
from meshd.config.documents.source import Entry, Pending, Place, SourceLost, SourceSet, loss_finding
from meshd.config.documents.version import changes_only_endpoints
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import LAST_GOOD_IN_FORCE, Finding
from meshd.config.yaml.document import Key, Origin
from meshd.control.sources import git
from meshd.control.sources.last_valid import KeptResource, LastValidResourceStore, ReaderRecord
from meshd.control.sources.merger import log_removed_policies
from meshd.control.sources.volumes import Volume, find_losses, find_volumes, is_below, prefix_of
from meshd.incremental.persistent import ChunkCache, changed_keys, difference
from meshd.readings import (
    EDIT,
    MAX_WRITER_WAIT,
    NO_DELAY,
    POLICY_EDIT,
    REMOVAL,
    WRITER_DELAY,
    Delays,
    Wait,
    has_grown,
    publish_time,
)

log = logging.getLogger(__name__)

MAX_REPOSITORY_SEARCHES: Final = 32
"""The number of changed files whose Git repository is searched, besides that of the store."""
MISSING_TARGET: Final = "the target of this link is missing; restore it, or remove the link"
MIN_DELAY: Final = 0.01
"""The shortest pause between two readings, in seconds."""


@attrs.frozen(eq=False)
class _Reading:
    """The files, and all that stays in force beside them."""

    tree: Tree
    sources: SourceSet
    kept: Kept = attrs.field(factory=dict)
    defects: Mapping[Defect, float] = attrs.field(factory=dict)
    """The time at which each one has appeared."""
    volumes: Mapping[str, Volume] = attrs.field(factory=dict)
    losses: Mapping[str, str] = attrs.field(factory=dict)


@attrs.frozen(eq=False)
class _Change:
    """A new reading, and its difference from the published one."""

    reading: _Reading
    old_entries: Sequence[Entry]
    new_entries: Sequence[Entry]
    removed: frozenset[Place]
    truncated: Collection[Place]
    missing: frozenset[Place]
    """The resources for which it must wait."""

    @cached_property
    def missing_files(self) -> frozenset[str]:
        return frozenset(file for _, file in self.missing)

    @cached_property
    def keys(self) -> frozenset[Key]:
        return frozenset(key for key, _ in places_of((*self.old_entries, *self.new_entries)) | self.missing)

    @property
    def only_moves_endpoints(self) -> bool:
        old, new = ([each.document for each in side] for side in (self.old_entries, self.new_entries))
        return bool(old) and changes_only_endpoints(old, new)

    def without_removal_of(self, places: frozenset[Place]) -> _Change:
        """The same change, but these resources stay for now. The next reading finds them missing again."""
        kept = {**self.reading.kept, **dict.fromkeys(places, frozenset[Defect]())}
        return attrs.evolve(self, reading=attrs.evolve(self.reading, kept=kept), removed=self.removed - places)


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
        self._roots = tuple(str(Path(path).absolute()) for path in store.paths)
        self._unusable = ChunkCache[Entry, Entry](lambda some: [each for each in some if each.document is None])
        self._published = _Reading(Tree(), SourceSet(self.name))
        self._result: SourceSet | None = None
        self._tree: Tree | None = None
        self._volumes: Mapping[str, Volume] = {}
        self._wait: Wait | None = None
        self._operations: Sequence[Path] = ()
        self._written: dict[str, str] = {}
        self._had_other_name = False
        self._earlier_files: Collection[str] = ()
        """The files of the record, if it was made with another ``--store``."""
        self._is_blocked = False
        self._is_loss_accepted = False

    @property
    def lost_directories(self) -> Collection[str]:
        """The directories whose last content is in force."""
        return self._published.losses.keys()

    @property
    def dangling_links(self) -> Collection[str]:
        """The links that may have led to directories."""
        return self._published.tree.dangling

    def note_written(self, digests: Mapping[str, str]) -> None:
        """Publish these files without a wait, because meshd has written them. A deleted file has the digest ""."""
        self._written.update(digests)

    def accept_loss(self) -> bool:
        """Let the next reading remove what is lost. Return whether there is anything."""
        self._is_loss_accepted = self._is_blocked or bool(self._published.losses)
        return self._is_loss_accepted

    def read(self) -> SourceSet:
        """The latest reading that may be published.

        Raises:
            SourceLost: the files are incomplete at the start, and their last content is unreadable.
        """
        if self._result is None:
            self._recall()
        elif self._is_loss_accepted:
            self._drop_losses()
        began_at = self._clock()
        previous = self._tree or self._store.scan()
        # Notifications name only what changes from now on, so they cannot confirm a change that they have missed.
        tree = self._store.scan(whole=self._wait is not None and previous.is_whole)
        if tree.is_whole:
            self._volumes = find_volumes(tree, self._store.paths)
        self._tree = tree
        self._publish_written(tree)
        losses = self._find_losses(tree)
        change = self._compare(tree, self._volumes, losses)
        wait = self._observe(previous, tree, change)
        delays = self._delays_of(change, wait)
        time = publish_time(wait, delays)
        for place in change.truncated:
            time = max(time, wait.missing_since[place] + REMOVAL.after_change)
        if tree.is_torn or (delays is not NO_DELAY and began_at < time):
            if self._result is None and self._wait is None:
                log.info("the start waits until the files no longer change, and Git has finished")
            self._wait = wait
            return self._hold(change, time, is_held=delays is REMOVAL)
        self._wait, self._operations = None, ()
        if began_at >= wait.started_at + REMOVAL.total:
            # The files never come to rest. What has vanished only just now may still return.
            limit = began_at - REMOVAL.after_progress
            recent = frozenset(each for each in change.removed if wait.missing_since[each] > limit)
            change = change.without_removal_of(recent)
            if recent:
                return attrs.evolve(self._publish(change), pending=Pending(MIN_DELAY, is_held=True))
        return self._publish(change)

    def _recall(self) -> None:
        """Take what was in force before the start for the published reading."""
        if self._memory is None:
            return
        places, record = self._memory.recall()
        files = {file for _, file in places}
        if record.roots not in ((), self._roots):
            # The state directory was last used with another store.
            places = []
        kept = {place: frozenset[Defect]() for place in places if is_below(place[1], self._store.paths)}
        self._had_other_name = bool(places and record.roots and not kept)
        self._earlier_files = () if kept else files
        for each in record.kept:
            if (each.key, each.file) in kept:
                kept[each.key, each.file] = frozenset(each.defects)
        defects = dict.fromkeys(record.defects, -math.inf)
        self._published = _Reading(Tree(), SourceSet(self.name), kept, defects, dict(record.volumes))

    def _find_losses(self, tree: Tree) -> dict[str, str]:
        published = self._published
        known = published.volumes
        if self._result is None and not known:
            # Older releases have not recorded their volumes.
            known = dict.fromkeys((*self._store.paths, *tree.links), Volume())
            self._published = attrs.evolve(published, volumes=known)
        if all(self._volumes.get(path) == volume for path, volume in known.items()):
            return {}
        in_force = places_of(published.sources.entries).union(published.kept)
        present = {entry.key for file in tree.files.values() for entry in file.content.entries}
        losses = find_losses(known, self._volumes, tree, in_force, present)
        # Not every file system can tell a new directory from a deleted one with the same inode.
        gone = {path: attrs.evolve(known[path], identity="") for path in losses if path not in tree.directories}
        self._published = attrs.evolve(published, volumes={**known, **gone})
        return losses

    def _drop_losses(self) -> None:
        published = self._published
        kept = {place: each for place, each in published.kept.items() if not is_below(place[1], published.losses)}
        # This is published together with the files that the directories have now.
        self._published = attrs.evolve(published, kept=kept, losses={})
        self._is_loss_accepted = False

    def _publish_written(self, tree: Tree) -> None:
        """Publish the change of a command, without any change by hand that is still waiting."""
        written, self._written = self._written, {}
        paths = {path for path, digest in written.items() if tree.texts.get(path, ("",))[0] == digest}
        if not paths or self._result is None:
            return
        published = self._published
        own_tree = published.tree.with_files({path: tree.files.get(path) for path in paths})
        own_tree = attrs.evolve(
            own_tree,
            findings=tuple(each for each in own_tree.findings if each.origin.file not in paths),
            uncertain=tuple(each for each in own_tree.uncertain if each not in paths),
        )
        change = self._compare(own_tree, published.volumes, published.losses, is_command=True)
        waiting = frozenset(each for each in change.removed if each[1] not in written and not published.kept.get(each))
        self._publish(change.without_removal_of(waiting))

    def _compare(
        self, tree: Tree, volumes: Mapping[str, Volume], losses: Mapping[str, str], *, is_command: bool = False
    ) -> _Change:
        published, now = self._published, self._clock()
        if losses:
            tree = _without_directories(tree, losses)
            lost = {path: each for path, each in published.volumes.items() if is_below(f"{path}/", losses)}
            volumes = {**volumes, **lost}
        sources = self._store.sources_of(tree)
        old_entries, new_entries = difference(published.sources.entries, sources.entries)
        links = [Defect(path, DANGLING_LINK) for path in tree.dangling]
        sequences = [Defect(path, UNFINISHED_GIT) for path in git.unfinished_sequences((*self._store.paths, *volumes))]
        invalid = find_defects(self._unusable(sources.entries), sources, tree.texts)
        defects = date_defects((*invalid, *links), published.defects, now)
        # Whatever vanishes during a rebase may return with one of its later steps.
        defects.update(dict.fromkeys(sequences, now))
        # A writer may add the invalid file first, and delete the old one a moment later.
        change_began_at = (self._wait.started_at if self._wait else now) - REMOVAL.after_change
        recent = frozenset(each for each, since in defects.items() if since >= change_began_at and not is_command)
        removals = find_removals(published.kept, old_entries, new_entries, sources, defects=defects, recent=recent)
        truncated = find_truncated(old_entries, new_entries, published.tree.texts, tree.texts)
        newly_kept = removals.kept.keys() - published.kept.keys()
        if not losses and not _changes_documents(old_entries, new_entries):
            # Such a reading changes nothing that is in force, so its errors can be reported at once.
            newly_kept = {place for place in newly_kept if self._may_be_unfinished(place, tree)}
        reading = _Reading(tree, sources, removals.kept, defects, volumes, losses)
        missing = removals.removed.union(truncated, newly_kept)
        return _Change(reading, old_entries, new_entries, removals.removed, truncated, missing)

    def _may_be_unfinished(self, place: Place, tree: Tree) -> bool:
        """Whether a resource may be missing because its file is being written, and not because of a mistake."""
        _, file = place
        if file not in tree.files or (self._wait is not None and place in self._wait.missing_since):
            return True
        old, new = self._published.tree.texts.get(file), tree.texts.get(file)
        return old is not None and new is not None and has_grown(new[1], old[1])

    def _observe(self, previous: Tree, tree: Tree, change: _Change) -> Wait:
        """Add a reading to the wait, with the writers that are known to be running."""
        now = self._clock()
        changed = tree.changes_since(previous)
        wait = (self._wait or Wait(now)).after_reading(now, changed, change.missing)
        for path in changed:
            old, new = previous.texts.get(path), tree.texts.get(path)
            is_incomplete = path not in self._published.tree.files or path in change.missing_files
            if old and new and is_incomplete and has_grown(old[1], new[1]):
                wait = wait.with_writer(now + REMOVAL.after_change)
        if change.old_entries or change.new_entries or change.missing or self._result is None:
            files = dict.fromkeys(each.file for each in (*change.old_entries, *change.new_entries))
            paths = (*self._store.paths, *islice([*sorted(change.missing_files), *files], MAX_REPOSITORY_SEARCHES))
            operations = git.running_operations(paths, self._store.wall_clock())
            # An operation that has ended since the last check may have done so after this scan.
            if operations or self._operations:
                wait = wait.with_writer(now + WRITER_DELAY)
            self._operations = operations
        return wait

    def _delays_of(self, change: _Change, wait: Wait) -> Delays:
        if change.missing or any(each.name in git.SEQUENCES for each in self._operations):
            return REMOVAL
        if self._result is None:
            return self._delays_at_start(wait)
        published, tree = self._published.tree, change.reading.tree
        edited_files = changed_keys(published.texts, tree.texts)
        if not edited_files and change.reading.sources.findings == self._published.sources.findings:
            return NO_DELAY
        if wait.has_slow_writer:
            return REMOVAL
        if self._wait is None and len(edited_files) == 1 and not self._operations and change.only_moves_endpoints:
            return NO_DELAY
        if self._operations or any(map(is_policy, change.keys)):
            return POLICY_EDIT
        return EDIT

    def _delays_at_start(self, wait: Wait) -> Delays:
        has_writer = wait.writer_until > -math.inf
        # Without a record, it is unknown what is missing.
        if wait.has_slow_writer or (not self._published.kept and (has_writer or len(wait.changes) > 1)):
            return REMOVAL
        return POLICY_EDIT if wait.changes or has_writer else NO_DELAY

    def _hold(self, change: _Change, time: float, *, is_held: bool) -> SourceSet:
        assert self._wait is not None
        now = self._clock()
        pending = Pending(max(time - now, MIN_DELAY), is_held, change.keys, is_first=self._result is None)
        result = self._result or SourceSet(self.name)
        if self._operations and now > self._wait.started_at + REMOVAL.after_change:
            message = (
                f"a change of the files waits up to {MAX_WRITER_WAIT:g} s for Git: "
                "finish its operation, or remove a lock that it has left behind"
            )
            finding = Finding(LAST_GOOD_IN_FORCE, Level.WARNING, message, origin=Origin(str(self._operations[0])))
            result = attrs.evolve(result, findings=(*result.findings, finding))
        return attrs.evolve(result, pending=pending)

    def _publish(self, change: _Change) -> SourceSet:
        reading = change.reading
        if self._result is None:
            self._check_memory(reading)
            log_removed_policies({key for key, _ in change.removed} - {each.key for each in change.new_entries})
            reading = attrs.evolve(reading, defects=dict.fromkeys(reading.defects, -math.inf))
        losses = [
            loss_finding(self.name, problem, file=path, flags=self._accept_flags)
            for path, problem in reading.losses.items()
        ]
        result = attrs.evolve(
            reading.sources,
            findings=(*losses, *_defect_findings(reading), *reading.sources.findings),
            # ``kept`` has the resources of unreadable directories, except those whose loss is accepted.
            uncertain=tuple(each for each in reading.sources.uncertain if each and not each.endswith("/")),
            kept={place: likely_cause(place, defects) for place, defects in reading.kept.items()},
        )
        if self._memory is not None:
            kept = tuple(KeptResource(*place, tuple(defects)) for place, defects in reading.kept.items() if defects)
            self._memory.record = ReaderRecord(
                self._roots, tuple(reading.volumes.items()), tuple(reading.defects), kept
            )
        if self._last_good is not None:
            result = self._last_good.keep(result, reading.tree.texts, self._store.loader)
        self._published, self._result = reading, attrs.evolve(result, remembered=())
        return result

    def _had_resources(self, defect: Defect) -> bool:
        """Whether a file or link of this name had resources before the store was moved."""
        name = defect.file.removeprefix(prefix_of(self._store.paths[0]))
        return any(f"/{name}/" in f"/{file}/" for file in self._earlier_files)

    def _check_memory(self, reading: _Reading) -> None:
        """Refuse to start without the last valid resources, if the files show that some may be needed."""
        tree = reading.tree
        may_be_incomplete = reading.kept or reading.defects or not tree.files
        if self._memory is not None and may_be_incomplete and not self._is_loss_accepted:
            needed = places_of(self._unusable(reading.sources.entries)).union(reading.kept)
            problem = self._memory.load_copies(needed, self._store.loader)
            if (self._had_other_name and not tree.files) or any(map(self._had_resources, reading.defects)):
                problem = "its last valid content was recorded with another path in --store"
            if problem:
                self._is_blocked = True
                raise SourceLost(
                    self.name, f"the store is empty, or has an error or a link without a target, and {problem}"
                )
        self._is_blocked = False


def _defect_findings(reading: _Reading) -> list[Finding]:
    """Report the defects that have no finding of their own."""
    reasons = frozenset[Defect]().union(*reading.kept.values())
    findings = []
    for defect in reading.defects:
        if defect.resource == UNFINISHED_GIT:
            message = "Git has not finished an operation, so no resource is removed: continue or abort it"
            findings.append(Finding(LAST_GOOD_IN_FORCE, Level.WARNING, message, origin=Origin(defect.file)))
        elif defect.resource == DANGLING_LINK and defect in reasons:
            findings.append(unreadable_finding(defect.file, MISSING_TARGET))
    return findings


def _changes_documents(old_entries: Sequence[Entry], new_entries: Sequence[Entry]) -> bool:
    """Whether a valid resource is new or different."""
    old = {each.key: each.document.resource for each in old_entries if each.document}
    return any(each.document and each.document.resource != old.get(each.key) for each in new_entries)


def _without_directories(tree: Tree, lost: Mapping[str, str]) -> Tree:
    """Ignore whatever has taken the place of lost directories."""
    tree = tree.with_files({path: None for path in tree.files if is_below(path, lost)})
    findings = tuple(each for each in tree.findings if not is_below(f"{each.origin.file}/", lost))
    failure = "; ".join(f"{path}: {problem}" for path, problem in lost.items())
    return attrs.evolve(tree, failure=failure, findings=findings, uncertain=(*tree.uncertain, *map(prefix_of, lost)))
