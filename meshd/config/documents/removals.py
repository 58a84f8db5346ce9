"""Compares a scan of files with the published reading, and finds what vanishes and what stays in force. Pure.

These are rules 3 and 4 of ``readings.py``. No time matters here.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from pathlib import PurePath
from typing import Final

import attrs

from meshd.config.documents.directory import DELETED, Tree
from meshd.config.documents.source import Entry, Place, uncertain_files
from meshd.config.kinds.registry import EXTENSIONS, MESHD, MIXER, SECURITY
from meshd.config.yaml.document import Key
from meshd.incremental.persistent import changed_keys, difference

POLICY_GROUPS: Final = frozenset({SECURITY, EXTENSIONS, MESHD, MIXER})
POLICY_KINDS: Final = ("Policy", "EnvoyFilter", "Sidecar", "DestinationRule")
"""The endings of the other kinds that can restrict traffic."""

GONE: Final = "this directory is gone"
REPLACED: Final = "a directory without resources has taken the place of this one"
MOUNT_DELETED: Final = "the directory that is mounted here was deleted"

_WORD: Final = re.compile(rb"[\w./-]+")
_NULL: Final = re.compile(rb"^null\r?$", re.MULTILINE)
"""jq and yq print this for a missing key. It is an empty document in YAML."""


@attrs.frozen(eq=False)
class Reading:
    """The files, and all that stays in force beside them."""

    tree: Tree = attrs.Factory(Tree)
    kept: Mapping[Place, str] = attrs.Factory(dict)
    """The resources that their files do not have, each with the path whose error keeps it; "" if its removal waits."""
    identities: Mapping[str, str] = attrs.Factory(dict)
    """As in ``Tree``, for the directories from which the resources came."""
    losses: Mapping[str, str] = attrs.Factory(dict)
    """What has happened to each lost directory."""


@attrs.frozen(eq=False)
class Change:
    """A new reading, and its difference from the published one."""

    reading: Reading
    old_entries: Sequence[Entry]
    new_entries: Sequence[Entry]
    removed: frozenset[Place]
    truncated: Mapping[Place, str]
    """The resources that have lost their end, each with its new file."""
    missing: frozenset[Place]
    """The resources that a running writer may still bring back."""


def is_policy(key: Key) -> bool:
    """Whether a resource of this kind can restrict traffic."""
    return key.kind != "Rollout" and (key.group in POLICY_GROUPS or key.kind.endswith(POLICY_KINDS))


def places_of(entries: Iterable[Entry]) -> set[Place]:
    """The resources of valid and invalid entries."""
    return {(entry.key, entry.file) for entry in entries if entry.key is not None}


def compare(published: Reading, tree: Tree) -> Change:
    """What would be in force with a scan. Without errors and losses, this works only on the files that differ."""
    old_entries: list[Entry] = []
    new_entries: list[Entry] = []
    for path in changed_keys(published.tree.files, tree.files):
        old, new = difference(published.tree.entries_of(path), tree.entries_of(path))
        old_entries += old
        new_entries += new
    vanished = places_of(old_entries).union(published.kept) - places_of(new_entries)
    moved = {key for key, _ in _valid_places(new_entries) - _valid_places(old_entries)}

    search = _Search(tree, published.identities)
    kept, removed = {}, set()
    for key, file in vanished:
        if path := search.holder_of(key, file, has_moved=key in moved):
            kept[key, file] = path
        elif key not in moved:
            removed.add((key, file))

    identities = tree.identities
    if kept:
        # A directory that cannot be seen now must be recognized later.
        parents = {parent for _, file in kept for parent in _parents_of(file)}
        earlier = {path: published.identities[path] for path in parents if path in published.identities}
        identities = {**earlier, **identities, **dict.fromkeys(search.losses, "")}

    hidden = kept.keys() - published.kept.keys()
    if hidden and not _changes_documents(old_entries, new_entries):
        # A mistake alone changes nothing that is in force, so it is reported without the wait of a removal.
        shortened = {file for file in {file for _, file in hidden} if _has_lost_lines(file, published.tree, tree)}
        hidden = {place for place in hidden if place[1] in shortened}
    truncated = _find_truncated(old_entries, new_entries, published.tree, tree)
    missing = frozenset(removed.union(hidden, truncated))
    reading = Reading(tree, kept, identities, search.losses)
    return Change(reading, old_entries, new_entries, frozenset(removed), truncated, missing)


class _Search:
    """Finds the path of a scan that could hold a vanished resource. Each part of the scan is examined at most once."""

    def __init__(self, tree: Tree, identities: Mapping[str, str]) -> None:
        self._tree = tree
        self._identities = identities
        self.losses: dict[str, str] = {}
        """The lost directories that ``holder_of`` has returned."""

    def holder_of(self, key: Key, file: str, *, has_moved: bool) -> str:
        """The lost directory, or the path with an error, that keeps a resource of this file; "" if there is none."""
        if file in self._partly_read_files:
            # The file may still define the resource, and take precedence over another definition.
            return file
        if has_moved:
            return ""
        parents = _parents_of(file)
        for directory in parents:
            if problem := self._loss_of(directory):
                self.losses[directory] = problem
                return directory
        for path in (file, *parents):
            if path in self._paths_with_errors:
                return path
        if self._is_overwritten(file):
            return "" if key in self._valid_keys else file
        holder = next(self._other_holders(key, file), "")
        if holder and key in self._valid_keys:
            return ""
        return holder

    def _is_overwritten(self, file: str) -> bool:
        """Whether a file has only foreign content, such as the response to a failed download, or ciphertext."""
        entries = self._tree.entries_of(file)
        if entries or file not in self._tree.texts:
            return bool(entries) and not places_of(entries)
        return bool(_NULL.search(self._tree.texts[file][1]))

    def _other_holders(self, key: Key, file: str) -> Iterator[str]:
        tree = self._tree
        for path, words in self._words.items():
            if key.name.encode(errors="replace") in words:
                yield path
        for path in sorted(self._paths_with_errors.union(tree.absent).difference(self._words)):
            name = PurePath(path).name
            if path in tree.absent:
                # A relative link loses its target when it is moved.
                if name in PurePath(file).parts:
                    yield path
            elif name != "lost+found" and (path in tree.files or path in self._unread_paths):
                # Nobody knows which names it has.
                yield path

    def _loss_of(self, directory: str) -> str:
        tree = self._tree
        if directory in tree.absent:
            return GONE
        old, new = self._identities.get(directory), tree.identities.get(directory)
        if new is None or (old == new != DELETED) or directory in self._filled_directories:
            return ""
        if new == DELETED:
            return MOUNT_DELETED
        if directory in tree.roots or directory in tree.links or self._was_unmounted(directory):
            return REPLACED
        return ""

    def _was_unmounted(self, directory: str) -> bool:
        """A new copy of the parent may have empty directories, and Git creates a directory anew for a ``.gitkeep``."""
        old, new = self._identities, self._tree.identities
        parent = str(PurePath(directory).parent)
        if directory not in old or not old.get(parent):
            return False
        had_own_device = old[directory].partition(":")[0] != old[parent].partition(":")[0]
        return had_own_device or (directory in self._tree.empty and old[parent] == new.get(parent))

    @cached_property
    def _unread_paths(self) -> set[str]:
        return {path.removesuffix("/") for path in self._tree.uncertain}

    @cached_property
    def _paths_with_errors(self) -> set[str]:
        return {*self._tree.invalid, *self._unread_paths, *(finding.origin.file for finding in self._tree.findings)}

    @cached_property
    def _partly_read_files(self) -> set[str]:
        tree = self._tree
        files = {path for path in tree.invalid if path in tree.unreadable or uncertain_files(tree.entries_of(path))}
        return files | self._unread_paths

    @cached_property
    def _words(self) -> dict[str, set[bytes]]:
        """The words of each readable file with an error. UTF-16 has zeros between the letters."""
        paths = sorted(self._tree.invalid - self._tree.unreadable)
        return {path: set(_WORD.findall(self._tree.files[path].content.text.replace(b"\0", b""))) for path in paths}

    @cached_property
    def _valid_keys(self) -> set[Key | None]:
        return {entry.key for file in self._tree.files.values() for entry in file.content.entries if entry.document}

    @cached_property
    def _filled_directories(self) -> set[str]:
        """The directories that have a resource, valid or not, or a file that cannot be read."""
        tree = self._tree
        files = (file for file in tree.files if file in tree.unreadable or places_of(tree.entries_of(file)))
        return {parent for file in files for parent in _parents_of(file)}


def _parents_of(file: str) -> list[str]:
    """The outermost directory comes first."""
    # ``PurePath`` is too slow for all files of a lost store.
    parents = [file[: slash.start()] or "/" for slash in re.finditer("/", file)]
    return parents if file.startswith("/") else [".", *parents]


def _valid_places(entries: Iterable[Entry]) -> set[Place]:
    return places_of(entry for entry in entries if entry.document)


def _changes_documents(old_entries: Sequence[Entry], new_entries: Sequence[Entry]) -> bool:
    """Whether a valid resource is new or different."""
    old = {entry.key: entry.document.resource for entry in old_entries if entry.document}
    return any(entry.document and entry.document.resource != old.get(entry.key) for entry in new_entries)


def _has_lost_lines(file: str, before: Tree, after: Tree) -> bool:
    if file not in after.texts:
        return file not in after.files
    return after.files[file].content.text.count(b"\n") < before.files[file].content.text.count(b"\n")


def _find_truncated(
    old_entries: Iterable[Entry], new_entries: Collection[Entry], before: Tree, after: Tree
) -> dict[Place, str]:
    """The resources at the end of a file that have lost their last lines. The rest may be valid, and allow more."""
    valid = {entry.key: entry for entry in old_entries if entry.document}
    truncated = {}
    for file, entry in {entry.file: entry for entry in new_entries}.items():
        old = valid.get(entry.key)
        if entry.key is None or old is None or entry is not after.entries_of(file)[-1]:
            continue
        if (
            entry.document
            and old.document
            and entry.document == attrs.evolve(old.document, origin=entry.document.origin)
        ):
            continue
        old_text, new_text = before.files[old.file].content.text_of(old), after.files[file].content.text_of(entry)
        is_cut = len(new_text) < len(old_text) and old_text.startswith(new_text)
        if is_cut or (is_policy(entry.key) and _ends_earlier(old_text, new_text)):
            truncated[entry.key, old.file] = file
    return truncated


def _ends_earlier(old_text: bytes, new_text: bytes) -> bool:
    """Whether a text has lost its last line, also if it was edited above it."""
    old, new = old_text.rstrip().splitlines(), new_text.rstrip().splitlines()
    return len(new) < len(old) and new[-1:] != old[-1:]
