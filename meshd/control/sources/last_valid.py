"""Keeps the last valid form of every resource on disk, so that it stays in force over a restart while its present form is invalid.

The files of a store may be edited while the control plane is stopped. If the present version of a resource is
invalid, its last valid version stays in force. Without this module, a restart would remove the resource. If it is an
authorization policy, the callers that it denies would then be allowed.

A private directory contains a copy of every file with a resource in force, named by its SHA-256, and ``index.json``,
which maps resources to files. If the directory cannot be written or read, this is logged, and only the stored
versions are affected. The functions do not use trio.
"""

from __future__ import annotations

import json
import logging
from collections import Counter
from collections.abc import Iterable
from pathlib import Path

import attrs

from meshd.certs import files
from meshd.config.documents.directory import Texts
from meshd.config.documents.source import Entry, SourceSet, read_entries
from meshd.config.yaml.document import Key
from meshd.config.yaml.loader import Loader
from meshd.errors import ConfigError
from meshd.incremental.persistent import SortedMap, changed_keys, difference, update_groups

log = logging.getLogger(__name__)


INDEX = "index.json"
MAX_INDEX_SIZE = 64 * 1024 * 1024
"""Bytes. A resource needs about 200, and a store has at most 100,000 files."""

Place = tuple[Key, str]
"""A resource, and the file that contains it."""


Versions = dict[Place, str]
"""The last valid version of each resource: the digest of a file's text."""


class _Index:
    """The valid versions. An update works only on the files that have changed."""

    def __init__(self, saved: Versions) -> None:
        self.versions: dict[str, Versions] = {}
        self.uses: Counter[str] = Counter()
        """The number of files that need each copy."""
        self.is_changed = True
        self._rows: dict[str, bytes] = {}
        self._entries: SortedMap[str, tuple[Entry, ...]] = SortedMap()
        self.texts: Texts = {}
        self._last: SourceSet | None = None
        by_file: dict[str, Versions] = {}
        for place, digest in saved.items():
            by_file.setdefault(place[1], {})[place] = digest
        for file, versions in by_file.items():
            self._set(file, versions)

    def update(self, found: SourceSet, texts: Texts) -> dict[str, bytes]:
        """Follow the store. Return the new texts by digest."""
        last = self._last or SourceSet(found.name)
        removed, added = ([(each.file, each) for each in some] for some in difference(last.entries, found.entries))
        self._entries = update_groups(self._entries, removed, added)
        changed = {*changed_keys(self.texts, texts), *(file for file, _ in (*removed, *added))}
        if self._last is None or last.uncertain != found.uncertain:
            changed.update(self.versions)
        self._last, self.texts = found, texts
        for file in sorted(changed):
            entries = self._entries.get(file, ())
            self._set(file, _valid_versions(self.versions.get(file, {}), entries, found, texts))
        return dict(texts[file] for file in changed if file in texts)

    def _set(self, file: str, versions: Versions) -> None:
        before = self.versions.get(file, {})
        if versions == before:
            return
        self.is_changed = True
        self.uses.update(set(versions.values()))
        for digest in set(before.values()):
            self.uses[digest] -= 1
            if not self.uses[digest]:
                del self.uses[digest]
        if versions:
            # Earlier releases expect a time in the fourth position.
            rows = [[attrs.astuple(key), file, digest, 0] for (key, _), digest in versions.items()]
            self.versions[file], self._rows[file] = versions, json.dumps(rows)[1:-1].encode()
        else:
            del self.versions[file], self._rows[file]

    def to_json(self) -> bytes:
        """The content of ``index.json``."""
        return b"[%b]" % b", ".join(self._rows.values())


class LastValidResourceStore:
    """The stored versions of one store.

    Args:
        directory: A private directory. It is created if it does not exist.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._pending: tuple[SourceSet, Texts] | None = None
        # The valid versions are None until they have been read.
        self._index: _Index | None = None
        # The names in the directory are None until it has been checked, and after a failure.
        self._stored: set[str] | None = None
        self._is_writable = True
        self._unwritten: dict[str, bytes] = {}

    def keep(self, found: SourceSet, texts: Texts, loader: Loader) -> SourceSet:
        """Record the valid versions.

        At the first call, add earlier valid versions of resources that are invalid now.

        Args:
            found: The content of the store.
            texts: For every file its digest and its text.
            loader: Parses texts.
        """
        # Versions that were valid in between also count, even if they were not written.
        if self._pending is not None and _may_lose_versions(self._pending[0], found):
            self._update_index()
        self._pending = (found, texts)
        if self._index is not None:
            return found
        self._index = _Index(self._read())
        self._update_index()
        now = {place: digest for each in self._index.versions.values() for place, digest in each.items()}
        valid = {(entry.key, entry.file) for entry in found.entries if entry.document is not None}
        remembered = self._restore({place: digest for place, digest in now.items() if place not in valid}, loader)
        return attrs.evolve(found, remembered=remembered) if remembered else found

    def save(self) -> bool:
        """Write the valid versions. Return False if this fails and must be repeated."""
        self._update_index()
        if self._index is not None and (self._index.is_changed or not self._is_writable):
            self._index.is_changed = False
            self._write(self._index)
        if self._is_writable:
            self._unwritten = {}
        return self._is_writable

    def _update_index(self) -> None:
        if self._pending is not None and self._index is not None:
            pending, self._pending = self._pending, None
            self._unwritten |= self._index.update(*pending)

    def _restore(self, lost: Versions, loader: Loader) -> tuple[Entry, ...]:
        found: list[Entry] = []
        for digest, file in sorted({(digest, place[1]) for place, digest in lost.items()}):
            try:
                text = files.read(self._directory / digest, limit=loader.limits.max_bytes)
            except OSError as error:
                text = None
                log.warning(
                    "a stored copy of the configuration cannot be read", extra={"file": file, "error": str(error)}
                )
            if text is None:
                continue
            wanted = {key for (key, place), version in lost.items() if (place, version) == (file, digest)}
            entries = map(_restore_entry, read_entries(loader, text, file))
            found += [entry for entry in entries if entry.key in wanted and entry.document is not None]
        return tuple(found)

    def _read(self) -> Versions:
        try:
            data = files.read(self._directory / INDEX, limit=MAX_INDEX_SIZE)
            rows = [] if data is None else json.loads(data)
            return {(Key(*map(str, key)), str(file)): _check_digest(digest) for key, file, digest, _ in rows}
        except (OSError, ValueError, TypeError, RecursionError) as error:
            log.warning(
                "the configuration that was in force before the restart cannot be read",
                extra={"file": str(self._directory / INDEX), "error": str(error)},
            )
            return {}

    def _write(self, index: _Index) -> None:
        """Write the copies first, then the index, and then delete unused copies."""
        wanted = index.uses.keys()
        texts = self._unwritten = {digest: text for digest, text in self._unwritten.items() if digest in wanted}
        stored, self._stored = self._stored, None
        try:
            if stored is None or not (self._directory / INDEX).exists():
                stored = {path.name for path in files.ensure_directory(self._directory).iterdir()} - {INDEX}
                texts = texts | {digest: text for digest, text in index.texts.values() if digest in wanted}
            fresh = {digest: texts[digest] for digest in sorted(texts.keys() - stored)}
            files.write_all(self._directory, fresh)
            files.write(self._directory / INDEX, index.to_json())
            for name in stored - wanted:
                files.remove(self._directory / name)
                stored.remove(name)
            stored.update(fresh)
            self._stored = stored
        except (OSError, ConfigError) as error:
            if self._is_writable:
                log.warning(
                    "the current configuration cannot be stored for a restart",
                    extra={"directory": str(self._directory), "error": str(error)},
                )
            self._is_writable = False
        else:
            self._is_writable = True


def _may_lose_versions(before: SourceSet, after: SourceSet) -> bool:
    """Whether a version that only the first set has may stay in force after the second one."""
    removed, added = difference(before.entries, after.entries)
    if before.uncertain != after.uncertain or any(each.document is None for each in (*removed, *added)):
        return True
    valid = {(each.key, each.file) for each in added}
    return any((each.key, each.file) not in valid and after.is_uncertain(each.file) for each in removed)


def _valid_versions(before: Versions, entries: Iterable[Entry], found: SourceSet, texts: Texts) -> Versions:
    """Return the valid versions: the present ones, or the previous ones of invalid or unreadable resources.

    ``apply_source_set`` follows the same rule.
    """
    now: Versions = {}
    invalid: set[Place] = set()
    for entry in entries:
        if entry.key is None:
            continue
        place = (entry.key, entry.file)
        if entry.document is None:
            invalid.add(place)
        elif entry.file in texts:
            now[place] = texts[entry.file][0]
    for place, digest in before.items():
        if place not in now and (place in invalid or found.is_uncertain(place[1])):
            now[place] = digest
    return now


def _restore_entry(entry: Entry) -> Entry:
    """Return an entry of a copy. It was valid before, so rules that a newer release has added do not remove it."""
    invalid_document = entry.invalid
    if entry.document is None and invalid_document is not None and invalid_document.resource is not None:
        return attrs.evolve(entry, document=invalid_document)
    return entry


def _check_digest(digest: object) -> str:
    """Check that a text is a digest. It is used as a file name, so other texts could name any file.

    Raises:
        ValueError: it is not a digest.
    """
    text = str(digest)
    if len(text) != 64 or not set(text) <= set("0123456789abcdef"):
        raise ValueError(f"{text[:80]!r} is not a digest")
    return text
