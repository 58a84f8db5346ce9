"""Decides what is in force while other programs change a directory. Pure.

No system call tells that a writer has finished: Git unlinks a file before it writes the new one, and a shell truncates
it. ``decide`` applies six rules to the published state and a scan:

1. A change is published when the files have come to rest: for ``REST``, or for ``REMOVAL_REST`` if it removes
   something. A running Git operation counts as unrest. Nothing waits for longer than ``MAX_WAIT``.
2. New and moved instances never wait for other changes, and a removed one does not wait for other instances.
3. A vanished resource stays only while a file with an error could hold it (``removals.py``). Foreign content in place
   of its resources is such an error.
4. A directory is lost if it is missing or deleted, or if an empty one has taken its place (``removals.py``).
5. Nothing is kept silently: ``Reading.kept`` and ``State.overdue`` become errors, and a command can drop them.
6. Some kinds of edits wait only for ``REST``, even while another change waits longer (``dependencies.py``).

``start`` makes the first state from the record of the last process.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Mapping
from typing import Final

import attrs

from meshd.config.documents.dependencies import independent_files
from meshd.config.documents.directory import Tree
from meshd.config.documents.removals import Change, Reading, compare, places_of
from meshd.config.documents.source import Entry, Pending, Place, uncertain_files
from meshd.config.documents.version import changes_only_endpoints
from meshd.config.model.discovery.endpoints import ENDPOINT_KINDS, is_endpoint_change
from meshd.config.yaml.document import Document, Key
from meshd.incremental.persistent import changed_keys, difference

REST: Final = 0.3
"""Seconds. Polling finds an edit up to 0.5 s late, and it must be in force within a second."""
REMOVAL_REST: Final = 3.0
MAX_WAIT: Final = 60.0
MIN_SCAN_INTERVAL: Final = 0.01


@attrs.frozen(eq=False)
class Scan:
    """One look at the files, and what meshd's commands have done since the last one."""

    tree: Tree
    began_at: float = -math.inf
    ended_at: float = -math.inf
    git_operation: str = ""
    """The file that shows a running operation of Git."""
    written: Collection[str] = ()
    """The files that a command has written or deleted."""
    dropped: Collection[Place] = ()
    """The kept resources that an operator has given up."""


@attrs.frozen
class Wait:
    """What has happened since the files began to differ from the published reading."""

    started_at: float
    changed_at: float = -math.inf
    edited_at: float = -math.inf
    """The same, without the changes of instances."""
    changed_path: str = ""
    missing_since: Mapping[Place, float] = attrs.Factory(dict)
    has_slow_writer: bool = False
    """Whether something was missing for longer than ``REST``, and has returned. Such a writer may pause again."""
    slow_files: frozenset[str] = frozenset()
    """The files in which that has happened."""

    def missing_for(self, seconds: float, now: float) -> set[Place]:
        """The resources that have been missing for at least so long."""
        return {place for place, since in self.missing_since.items() if since + seconds <= now}


@attrs.frozen(eq=False)
class State:
    """What is in force, and what waits."""

    published: Reading
    last_scan: Scan
    wait: Wait | None = None
    pending: Pending | None = None
    is_starting: bool = False
    """Whether ``published`` is only the record of the last process."""
    losses: Collection[str] = ()
    """The lost directories of the change that waits."""

    @property
    def overdue(self) -> set[Place]:
        """The resources whose removal takes longer than usual, because the files do not come to rest."""
        if self.wait is None:
            return set()
        return self.wait.missing_for(REMOVAL_REST + REST, self.last_scan.began_at)


def start(tree: Tree, in_force: Iterable[Place], identities: Mapping[str, str], copies: Tree) -> State:
    """The state before the first decision.

    Args:
        tree: A first scan. The next one shows whether a writer is running.
        in_force: The resources of the last process.
        identities: Its ``Reading.identities``.
        copies: Its versions of the files that a writer may have truncated.
    """
    return State(Reading(copies, dict.fromkeys(in_force, ""), identities), Scan(tree), is_starting=True)


def decide(state: State, scan: Scan) -> State:
    """Apply the rules. ``pending`` of the result says when to scan again."""
    published = _after_commands(state.published, scan)
    change = compare(published, scan.tree)
    if not (state.is_starting or scan.tree.is_torn or _differs(published, change)):
        return State(change.reading, scan)

    now = scan.began_at
    wait = _observe(state, scan, change)
    rested_at = _time_of_rest(wait, change)
    if not scan.tree.is_torn and now >= min(rested_at, wait.started_at + MAX_WAIT):
        # What has vanished later than the rest of the change gets its own wait.
        due = wait.missing_for(REMOVAL_REST if now >= rested_at else MAX_WAIT, now)
        waiting = {place: since for place, since in wait.missing_since.items() if place not in due}
        if not waiting:
            return State(change.reading, scan)
        published = _without_removals(published, change, due)
        wait = attrs.evolve(wait, started_at=min(waiting.values()), missing_since=waiting, has_slow_writer=False)
        return State(published, scan, wait, _pending(wait, scan, rested_at, waiting, is_first=False))

    if not (state.is_starting or scan.tree.is_torn) and now >= wait.started_at + REST:
        if now >= wait.edited_at + REST and (files := _files_that_need_not_wait(published, change, wait)):
            tree = published.tree.with_files({file: scan.tree.files.get(file) for file in files})
            published = attrs.evolve(published, tree=tree)
            change = compare(published, scan.tree)
        published, wait = _with_instances(published, change, wait, now)
    if change.reading.losses:
        # Not every file system can tell a new directory from a deleted one with the same inode.
        gone = {path: "" for path in change.reading.losses if path in scan.tree.absent}
        published = attrs.evolve(published, identities={**published.identities, **gone})
    places = places_of((*change.old_entries, *change.new_entries)) | change.missing
    pending = _pending(wait, scan, rested_at, places, is_first=state.is_starting)
    return State(published, scan, wait, pending, state.is_starting, change.reading.losses.keys())


def _differs(published: Reading, change: Change) -> bool:
    old, new = published.tree, change.reading.tree
    return bool(change.missing or changed_keys(old.texts, new.texts)) or old.all_findings() != new.all_findings()


def _is_instance(key: Key | None) -> bool:
    return key is not None and key.kind in ENDPOINT_KINDS


def _observe(state: State, scan: Scan, change: Change) -> Wait:
    """Add a scan to the wait."""
    now, last = scan.ended_at, state.last_scan
    wait = state.wait or Wait(now)
    paths = scan.tree.changes_since(last.tree).difference(scan.written)
    # An operation that has ended since the last check may have done so after this scan.
    git_operation = scan.git_operation or last.git_operation
    is_edit = bool(git_operation) or any(_is_edit(path, last.tree, scan.tree) for path in paths)

    returned = wait.missing_for(REST, scan.began_at).difference(change.missing, scan.dropped)
    # At a start without a record, it is unknown what a running writer has removed.
    is_slow = bool(returned) or (is_edit and state.is_starting and not state.published.kept)
    newly_missing = change.missing.difference(wait.missing_since)
    is_removal = any(state.is_starting or not _is_instance(key) for key, _ in newly_missing)

    if is_edit or is_slow or is_removal:
        wait = attrs.evolve(wait, changed_at=now, edited_at=now)
    if git_operation or paths:
        wait = attrs.evolve(wait, changed_at=now, changed_path=git_operation or min(paths))
    missing_since = {place: wait.missing_since.get(place, now) for place in change.missing}
    wait = attrs.evolve(wait, slow_files=wait.slow_files.union(file for _, file in returned))
    return attrs.evolve(wait, missing_since=missing_since, has_slow_writer=wait.has_slow_writer or is_slow)


def _is_edit(path: str, before: Tree, after: Tree) -> bool:
    """Whether a changed path shows more than a writer of instances, which may use temporary files."""
    if not (before.has_configuration(path) or after.has_configuration(path)):
        return all(path in tree.files or path in tree.other_files for tree in (before, after))
    old, new = difference(before.entries_of(path), after.entries_of(path))
    if not old and not new:
        return not all(_is_instance(entry.key) for entry in after.entries_of(path)) or path in after.invalid
    return not changes_only_endpoints((entry.document for entry in old), (entry.document for entry in new))


def _time_of_rest(wait: Wait, change: Change) -> float:
    """Rule 1: a scan that begins at this time or later may be published."""
    if not all(_is_instance(key) for key, _ in change.missing) or _loses_unreadable_protection(change):
        return wait.changed_at + REMOVAL_REST
    if change.missing and not change.new_entries:
        return max(wait.edited_at, min(wait.missing_since.values())) + REMOVAL_REST
    if change.missing or wait.has_slow_writer:
        # An instance that is removed just after an edit belongs to the same change.
        removed_at = (since for since in wait.missing_since.values() if since <= wait.edited_at + REST)
        return max((wait.edited_at, *removed_at)) + REMOVAL_REST
    if any(entry.document for entry in change.new_entries):
        return wait.edited_at + REST
    return wait.changed_at + REST


def _loses_unreadable_protection(change: Change) -> bool:
    """Its removal releases new routes, and an editor may only have emptied its file for a moment."""
    files = {entry.file for entry in change.old_entries if entry.may_protect and entry.key is None}
    return any(not change.reading.tree.entries_of(file) for file in files)


def _pending(wait: Wait, scan: Scan, rested_at: float, places: Iterable[Place], *, is_first: bool) -> Pending:
    """The next scan is at the first time at which a rule can have another result."""
    times = [rested_at, wait.started_at + REST, wait.edited_at + REST, wait.started_at + MAX_WAIT]
    times += (max(since, wait.edited_at) + REMOVAL_REST for since in wait.missing_since.values())
    if scan.git_operation or scan.tree.is_torn:
        times.append(scan.ended_at + REST)
    next_time = min((time for time in times if time > scan.began_at), default=scan.ended_at)
    is_held = bool(wait.missing_since) or rested_at > wait.started_at + 2 * REST
    delay = max(next_time - scan.ended_at, MIN_SCAN_INTERVAL)
    return Pending(delay, is_held, frozenset(key for key, _ in places), is_first, wait.started_at)


def _without_removals(published: Reading, change: Change, due: Collection[Place]) -> Reading:
    """The new reading, in which only the resources that are due are removed or truncated."""
    files = {file: published.tree.files.get(file) for place, file in change.truncated.items() if place not in due}
    if files:
        change = compare(published, change.reading.tree.with_files(files))
    waiting = dict.fromkeys(change.removed.difference(due), "")
    return attrs.evolve(change.reading, kept={**change.reading.kept, **waiting})


def _files_that_need_not_wait(published: Reading, change: Change, wait: Wait) -> set[str]:
    """Rule 6. Nothing is taken from a change that replaces a directory, which is how users switch all files at once."""
    old, new = published.tree, change.reading.tree
    if change.reading.losses or new.unreadable or new.uncertain:
        return set()
    if any(published.identities.get(path, identity) != identity for path, identity in new.identities.items()):
        return set()
    unsettled = {*wait.slow_files, *old.invalid, *new.invalid, *change.truncated.values()}
    unsettled.update(file for _, file in (*change.missing, *published.kept, *change.reading.kept))
    # Files without a changed resource may be those that a writer has just created.
    edited = {entry.file for entry in (*change.old_entries, *change.new_entries) if entry.key} - unsettled
    if all(_is_instance(entry.key) for entry in change.new_entries if entry.file in edited):
        return set()
    return independent_files(change, edited, published.kept)


def _with_instances(published: Reading, change: Change, wait: Wait, now: float) -> tuple[Reading, Wait]:
    """Rule 2: take only the instances from a change that waits."""
    old_documents = {entry.key: entry.document for entry in change.old_entries}
    truncated = {key for key, _ in change.truncated}
    added: list[Entry] = []
    for entry in change.new_entries:
        old, new = old_documents.get(entry.key), entry.document
        if new is None or entry.key in truncated or not is_endpoint_change(old, new):
            continue
        if old is None or (attrs.evolve(old, origin=new.origin) != new and _identity_of(old) == _identity_of(new)):
            added.append(entry)
    keys = {entry.key for entry in added}
    removed = {place for place in places_of(change.old_entries).union(published.kept) if place[0] in keys}
    if now >= wait.edited_at + REMOVAL_REST:
        removed.update(
            place for place in wait.missing_for(REMOVAL_REST, now) & change.removed if _is_instance(place[0])
        )
    waiting = {place: since for place, since in wait.missing_since.items() if place not in removed}
    return _replace_entries(published, removed, added), attrs.evolve(wait, missing_since=waiting)


def _identity_of(instance: Document) -> tuple[object, ...]:
    """What decides which services and policies an instance belongs to."""
    resource = instance.resource
    return instance.labels, getattr(resource, "labels", None), getattr(resource, "serviceAccount", None)


def _after_commands(published: Reading, scan: Scan) -> Reading:
    """Publish what meshd's commands have done, without the changes by hand that still wait."""
    published = _replace_entries(published, scan.dropped, ())
    if not scan.written:
        return published
    tree = published.tree.with_files({path: scan.tree.files.get(path) for path in scan.written})
    tree = attrs.evolve(
        tree,
        findings=tuple(finding for finding in tree.findings if finding.origin.file not in scan.written),
        uncertain=tuple(path for path in tree.uncertain if path not in scan.written),
    )
    change = compare(published, tree)
    kept = {place: "" for place in change.removed if published.kept.get(place) == ""}
    for (key, file), holder in change.reading.kept.items():
        # No error elsewhere keeps what a command has removed.
        if file not in scan.written or uncertain_files(tree.entries_of(file)):
            kept[key, file] = holder
    return attrs.evolve(change.reading, kept=kept, identities=published.identities)


def _replace_entries(reading: Reading, removed: Collection[Place], added: Collection[Entry]) -> Reading:
    if not removed and not added:
        return reading
    kept = {place: holder for place, holder in reading.kept.items() if place not in removed}
    holders = set(kept.values())
    losses = {path: problem for path, problem in reading.losses.items() if path in holders}
    return attrs.evolve(reading, tree=reading.tree.with_entries(removed, added), kept=kept, losses=losses)
