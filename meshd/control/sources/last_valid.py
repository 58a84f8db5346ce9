"""Keeps the last valid form of every resource on disk, so that it stays in force over a restart while its present form is invalid.

The files of a store may be edited while the control plane is stopped. If the present version of a resource is
invalid, its last valid version stays in force. Without this module, a restart would remove the resource. If it is an
authorization policy, the callers that it denies would then be allowed.

A private directory contains a copy of every file with a resource in force, named by its SHA-256, and ``index.json``,
which maps resources to files. ``reader.json`` has the ``ReaderRecord``, which names the store. If the directory
cannot be written or read, this is logged. An unreadable index is set aside with its copies, and never overwritten.
The functions do not use trio.
"""

from __future__ import annotations

import hashlib
import json
import logging
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

import attrs

from meshd.config.documents.source import Entry, Place, SourceSet, Texts, read_entries
from meshd.config.yaml.document import Key
from meshd.config.yaml.loader import Loader
from meshd.disk import files
from meshd.errors import ConfigError
from meshd.incremental.persistent import SortedMap, changed_keys, difference, update_groups
from meshd.protocol.snapshot.codec import read_json

log = logging.getLogger(__name__)


INDEX = "index.json"
RECORD = "reader.json"
MAX_INDEX_SIZE = 64 * 1024 * 1024
"""Bytes. A resource needs about 200, and a store has at most 100,000 files."""

Versions = dict[Place, str]
"""The last valid version of each resource: the digest of a file's text."""


@attrs.frozen
class Volume:
    """A directory of the store, with its value in ``Reading.identities``."""

    identity: str = ""


@attrs.frozen
class ReaderRecord:
    """The store of the resources, and what a ``FileReader`` needs to compare its files with those before a restart."""

    roots: tuple[str, ...] = ()
    """The absolute path of a directory, or the URLs of another store."""
    volumes: tuple[tuple[str, Volume], ...] = ()
    held_since: float = 0.0
    """``Hold.since``; 0 if no protection is unreadable."""
    applied: str = ""
    """The directory of ``--applied``. It is not among the ``roots``, because a store stays the same when it gets one."""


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
        changed.update(file for _, file in set(last.kept or ()).symmetric_difference(found.kept or ()))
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
            # COMPAT(0.9.0): after a rollback, it requires a fourth position, and ignores the value.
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
        self.record = self._saved_record = ReaderRecord()
        """It is saved with the versions."""
        self.is_frozen = False
        """Whether the disk must keep the previous store, because the present one is not in force yet."""
        self._saved: Versions | None = None
        self._copies: dict[str, bytes] = {}
        self._problem = ""
        """Why the index or the record is unreadable."""

    def freeze(self) -> None:
        """Keep the previous store on the disk, until ``unfreeze``."""
        self.is_frozen = True

    def unfreeze(self) -> None:
        """Let the present store replace the previous one."""
        self.is_frozen = False

    def name_store(self, roots: tuple[str, ...]) -> None:
        """Begin the record of a store that is no directory."""
        self.record = ReaderRecord(roots)

    def recall(self) -> tuple[Versions, ReaderRecord]:
        """The resources that were in force before the start, and the record. Call it before ``keep``."""
        if self._saved is None or self._problem:
            self._saved = self._read()
        return self._saved, self._saved_record

    def recall_entries(self, wanted: Callable[[Key], bool], loader: Loader) -> tuple[Entry, ...]:
        """See ``LastGoodStore``."""
        versions, _ = self.recall()
        return self._restore({place: digest for place, digest in versions.items() if wanted(place[0])}, loader)

    def texts_of(self, places: Iterable[Place], loader: Loader) -> dict[str, bytes]:
        """The readable copies of the files of some recalled resources."""
        saved, texts = self._saved or {}, {}
        for place in places:
            with suppress(OSError):
                texts[place[1]] = self._read_copy(saved[place], loader)
        return texts

    def load_copies(self, places: Iterable[Place], loader: Loader) -> str:
        """Read the last valid versions of some recalled resources for ``keep``. Return what is unreadable, or ""."""
        saved = self._saved or {}
        for digest in sorted({saved[place] for place in places if place in saved}):
            try:
                self._read_copy(digest, loader)
            except OSError as error:
                return f"its last valid content in {self._directory / digest} is unreadable ({error.strerror or error})"
        return self._problem

    def _read_copy(self, digest: str, loader: Loader) -> bytes:
        if digest not in self._copies:
            text = files.read(self._directory / digest, limit=loader.limits.max_bytes)
            if text is None or hashlib.sha256(text).hexdigest() != digest:
                raise OSError("the file is missing or damaged")
            self._copies[digest] = text
        return self._copies[digest]

    def keep(self, found: SourceSet, texts: Texts, loader: Loader) -> SourceSet:
        """Record the valid versions.

        At the first call, add earlier valid versions of resources that are invalid now.

        Args:
            found: The content of the store.
            texts: For every file its digest and its text.
            loader: Parses texts.
        """
        # Versions that were valid in between also count, even if they were not written.
        if self._pending is not None and may_lose_versions(self._pending[0], found):
            self._update_index()
        self._pending = (found, texts)
        if self._index is not None:
            return found
        self._index = _Index(self._read() if self._saved is None else self._saved)
        self._update_index()
        now = {place: digest for each in self._index.versions.values() for place, digest in each.items()}
        valid = {(entry.key, entry.file) for entry in found.entries if entry.document is not None}
        remembered = self._restore({place: digest for place, digest in now.items() if place not in valid}, loader)
        self._saved, self._copies = None, {}
        return attrs.evolve(found, remembered=remembered) if remembered else found

    def save(self) -> bool:
        """Write the valid versions. Return False if this fails and must be repeated."""
        if self.is_frozen:
            return False
        self._update_index()
        has_new_record = self.record != self._saved_record
        if self._index is not None and (self._index.is_changed or has_new_record or not self._is_writable):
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
        by_copy: dict[tuple[str, str], set[Key]] = {}
        for (key, file), digest in lost.items():
            by_copy.setdefault((digest, file), set()).add(key)
        for (digest, file), wanted in sorted(by_copy.items()):
            try:
                text = self._read_copy(digest, loader)
            except OSError as error:
                log.warning(
                    "a stored copy of the configuration cannot be read", extra={"file": file, "error": str(error)}
                )
                continue
            entries = map(_restore_entry, read_entries(loader, text, file))
            found += [entry for entry in entries if entry.key in wanted and entry.document is not None]
        return tuple(found)

    def _read(self) -> Versions:
        versions: Versions = {}
        path = self._directory / INDEX
        try:
            versions = parse_index(files.read(path, limit=MAX_INDEX_SIZE))
            path = self._directory / RECORD
            if (data := files.read(path, limit=MAX_INDEX_SIZE)) is not None:
                self._saved_record = read_json(data, ReaderRecord)
        except (OSError, ConfigError) as error:
            if not self._problem:
                log.warning(
                    "the configuration that was active before the restart cannot be read",
                    extra={"file": str(path), "error": str(error)},
                )
            self._problem = f"the record of its last valid content in {path} is unreadable"
        else:
            self._problem = ""
        return versions

    def _set_aside(self, wanted: Iterable[str]) -> None:
        """Move an unreadable index away, with the copies that it may name."""
        for name in (*self._copy_names().difference(wanted), RECORD, INDEX):
            with suppress(FileNotFoundError):
                files.set_aside(self._directory / name)
        self._problem = ""

    def _copy_names(self) -> set[str]:
        names = {path.name for path in files.ensure_directory(self._directory).iterdir()}
        return {name for name in names - {INDEX, RECORD} if not name.endswith(".unreadable")}

    def _write(self, index: _Index) -> None:
        """Write the copies first, then the index, and then delete unused copies."""
        wanted = index.uses.keys()
        texts = self._unwritten = {digest: text for digest, text in self._unwritten.items() if digest in wanted}
        stored, self._stored = self._stored, None
        try:
            if self._problem:
                self._set_aside(wanted)
            if stored is None or not (self._directory / INDEX).exists():
                stored, self._saved_record = self._copy_names(), ReaderRecord()
                texts = texts | {digest: text for digest, text in index.texts.values() if digest in wanted}
            fresh = {digest: texts[digest] for digest in sorted(texts.keys() - stored)}
            files.write_all(self._directory, fresh)
            if self.record != self._saved_record:
                files.write(self._directory / RECORD, json.dumps(attrs.asdict(self.record)).encode())
                self._saved_record = self.record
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


def parse_index(data: bytes | None) -> Versions:
    """The versions in ``index.json``, which need not exist. Raises ConfigError if it is damaged."""
    try:
        rows = [] if data is None else json.loads(data)
        # Migration of data: a row may have a fourth position, which has no meaning.
        return {(Key(*map(str, key)), str(file)): _check_digest(digest) for key, file, digest, *_ in rows}
    except (ValueError, TypeError, RecursionError) as error:
        raise ConfigError(f"the record of the active resources is damaged: {error}") from error


def may_lose_versions(before: SourceSet, after: SourceSet) -> bool:
    """Whether a version that only the first set has may stay in force after the second one."""
    removed, added = difference(before.entries, after.entries)
    if before.uncertain != after.uncertain or (before.kept or {}) != (after.kept or {}):
        return True
    if any(each.document is None for each in (*removed, *added)):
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
        if place not in now and (place in invalid or found.keeps(place)):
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
