"""Reads configuration from a directory of YAML files.

Every ``read`` checks all files, but reads only those that changed (by time and size, then by content). The functions
here block: call them in a thread if the storage may be slow.

- The files are ``*.yaml``, ``*.yml`` and ``*.json`` in all subdirectories. Hidden
  files and directories, and temporary files of editors, are ignored. A file that
  was given by name is always read.
- Symbolic links are followed, but each directory is read only once, so that loops
  end.
- Anything that cannot be read causes a finding, and the previous content
  stays in force.
"""

from __future__ import annotations

import hashlib
import math
import os
import stat
from collections.abc import Callable, Mapping, Sequence
from itertools import chain
from operator import attrgetter
from pathlib import Path
from typing import Protocol

import attrs

from meshd.config.documents.files import LARGE, SUFFIXES, begins_with_an_object, why_unreadable
from meshd.config.documents.merge import apply_source_set, combine
from meshd.config.documents.source import (
    Entry,
    SourceSet,
    downgrade_foreign_file_findings,
    read_entries,
    uncertain_files,
)
from meshd.config.kinds.problems import NO_OBJECT, SYNTAX_ERROR, Level
from meshd.config.model.findings import CANNOT_BE_READ, Finding
from meshd.config.yaml.document import Document, Origin
from meshd.config.yaml.loader import Loader
from meshd.config.yaml.parser import too_large

FRESH = 2.0
"""Seconds. A file that changed more recently may change again within the same timestamp, so its content is compared."""


@attrs.frozen
class DirectoryLimits:
    """The limits for a store."""

    max_files: int = 100_000
    """The number of files of one store. `meshd apply` writes a file for each resource, and a list may have many."""
    max_levels: int = 32
    """The depth of nested directories."""


DEFAULT_DIRECTORY_LIMITS = DirectoryLimits()


@attrs.frozen
class _File:
    """The known state of one file."""

    stamp: tuple[int, int, int]
    digest: bytes
    entries: tuple[Entry, ...]
    findings: tuple[Finding, ...] = ()
    unsure: bool = False
    text: bytes | None = attrs.field(default=None, repr=False)
    """The text, kept only until the next reading, for the storage of the last valid state."""

    @property
    def without_text(self) -> _File:
        """The state without the text."""
        return self if self.text is None else attrs.evolve(self, text=None)


@attrs.define
class _Scan:
    """One reading of all files."""

    files: dict[str, os.stat_result] = attrs.Factory(dict)
    findings: list[Finding] = attrs.Factory(list)
    unsure: list[str] = attrs.Factory(list)
    seen: set[tuple[int, int]] = attrs.Factory(set)


class LastGoodStore(Protocol):
    """Stores the configuration in force, so that it is available after a restart."""

    def keep(self, found: SourceSet, texts: Mapping[str, tuple[str, bytes | None]], loader: Loader) -> SourceSet:
        """Note the valid documents.

        The first time, add documents that were valid before the restart and are not any more.

        Args:
            found: The content of the store.
            texts: For every file that was read: its digest, and its text if it is new.
            loader: Converts texts to documents.
        """
        ...

    def save(self) -> bool:
        """Write the noted documents to disk, and return whether it succeeded. Nothing needs to wait for this."""
        ...


class DirectoryStore:
    """Reads files and directories, and remembers their state.

    Args:
        paths: Files and directories.
        loader: Converts texts to documents.
        wall_clock: Seconds since 1970, to recognize files that changed recently.
        limits: The limits of the store.
        name: The name of the source.
        last_good: Stores the configuration in force on ``save``; None for no storage.
        skipped: The real paths of files and directories that are not read, unless a file is one of ``paths``.
    """

    def __init__(
        self,
        paths: Sequence[Path | str],
        loader: Loader,
        *,
        wall_clock: Callable[[], float],
        limits: DirectoryLimits = DEFAULT_DIRECTORY_LIMITS,
        name: str = "files",
        last_good: LastGoodStore | None = None,
        skipped: frozenset[str] = frozenset(),
    ) -> None:
        self.name = name
        self.paths = tuple(str(Path(path)) for path in paths)
        self._named = frozenset(self.paths)
        self._loader = loader
        self._wall_clock = wall_clock
        self._limits = limits
        self._last_good = last_good
        self._skipped = skipped
        # The only mutable state: the content of each file at the last reading.
        self._files: dict[str, _File] = {}

    def read(self) -> SourceSet:
        """All current documents."""
        scan = _Scan()
        for path in self.paths:
            self._add_path(scan, path, Path(path).stat, level=0, named=True)
        files = {path: self._read_file(path, status) for path, status in sorted(scan.files.items())}
        self._files = {path: file.without_text for path, file in files.items() if not file.unsure}
        entries = tuple(chain.from_iterable([file.entries for file in files.values()]))
        findings = (*scan.findings, *chain.from_iterable([file.findings for file in files.values()]))
        unsure = (*scan.unsure, *(path for path, file in files.items() if file.unsure), *uncertain_files(entries))
        found = SourceSet(self.name, entries, findings, tuple(sorted(set(unsure))))
        if self._last_good is None:
            return found
        texts = {path: (file.digest.hex(), file.text) for path, file in files.items() if not file.unsure}
        return self._last_good.keep(found, texts, self._loader)

    def _add_path(
        self, scan: _Scan, path: str, stat_of: Callable[[], os.stat_result], *, level: int, named: bool = False
    ) -> None:
        """Add a file, or the content of a directory."""
        try:
            status = stat_of()
        except OSError as error:
            gone = isinstance(error, FileNotFoundError) and not path.endswith(SUFFIXES)
            if named or not gone:
                self._add_unreadable(scan, path, error, directory=not path.endswith(SUFFIXES))
            return
        if self._skipped and os.path.realpath(path) in self._skipped and (not named or stat.S_ISDIR(status.st_mode)):
            return
        if stat.S_ISDIR(status.st_mode):
            self._add_directory(scan, path, status, level)
        elif not named and not path.endswith(SUFFIXES):
            return
        elif not stat.S_ISREG(status.st_mode):  # Opening a pipe may block for ever.
            scan.findings.append(_unreadable(path, "this is not a regular file"))
        elif len(scan.files) >= self._limits.max_files:
            if not any(finding.origin.file == "" for finding in scan.findings):
                scan.findings.append(_unreadable("", f"there are more than {self._limits.max_files} files"))
            scan.unsure.append(path)
        else:
            scan.files[path] = status

    def _add_directory(self, scan: _Scan, path: str, status: os.stat_result, level: int) -> None:
        identity = (status.st_dev, status.st_ino)
        if identity in scan.seen:
            return
        scan.seen.add(identity)
        if level > self._limits.max_levels:
            scan.findings.append(_unreadable(path, f"this is more than {self._limits.max_levels} directories deep"))
            scan.unsure.append(f"{path}/")
            return
        try:
            with os.scandir(path) as found:
                inner = sorted(found, key=attrgetter("name"))
        except OSError as error:
            self._add_unreadable(scan, path, error, directory=True)
            return
        for each in inner:
            if not each.name.startswith("."):
                self._add_path(scan, each.path.removeprefix("./"), each.stat, level=level + 1)

    def _add_unreadable(self, scan: _Scan, path: str, error: OSError, *, directory: bool) -> None:
        scan.findings.append(_unreadable(path, why_unreadable(path, error)))
        scan.unsure.append(path)
        if directory:
            scan.unsure.append(f"{path}/")

    def _read_file(self, path: str, status: os.stat_result) -> _File:
        stamp = (status.st_mtime_ns, status.st_size, status.st_ino)
        known = self._files.get(path)
        is_old = self._wall_clock() - status.st_mtime > FRESH
        if known is not None and known.stamp == stamp and is_old:
            return known
        limit = self._loader.limits.max_bytes
        if status.st_size > limit or (status.st_size > LARGE and not self._is_configuration(path)):
            return _File(stamp, b"", (), (self._too_large(path, status.st_size),), unsure=True)
        try:
            with Path(path).open("rb") as stream:
                text = stream.read(limit + 1)
        except OSError as error:
            return _File(stamp, b"", (), (_unreadable(path, why_unreadable(path, error)),), unsure=True)
        if not text and not is_old:
            # A program may have just started to write the file: the previous content counts until the file has content
            # again, or stays empty.
            return known or _File(stamp, b"", (), unsure=True)
        digest = hashlib.sha256(text).digest()
        if known is not None and known.digest == digest:
            return attrs.evolve(known, stamp=stamp)
        entries = read_entries(self._loader, text, path)
        if path not in self._named:
            entries = tuple(map(downgrade_foreign_file_findings, entries))
        return _File(stamp, digest, entries, text=text if self._last_good is not None else None)

    def _too_large(self, path: str, size: int) -> Finding:
        """Files of other tools in the directory are not errors, whatever their size."""
        if self._is_configuration(path):
            why = str(too_large(size, self._loader.limits.max_bytes))
            return Finding(SYNTAX_ERROR, Level.ERROR, why, origin=Origin(path, 1, 1))
        why = f"the file has {size} bytes and does not begin with a resource, so it is not read"
        return Finding(NO_OBJECT, Level.INFO, why, origin=Origin(path, 1, 1))

    def _is_configuration(self, path: str) -> bool:
        """Whether a large file is configuration."""
        return path in self._named or begins_with_an_object(path)


def _unreadable(path: str, why: str) -> Finding:
    return Finding(CANNOT_BE_READ, Level.ERROR, f"cannot be read: {why}", origin=Origin(path))


def load_paths(
    paths: Sequence[Path | str], loader: Loader | None = None
) -> tuple[tuple[Document, ...], tuple[Finding, ...]]:
    """Read files and directories once, for offline use.

    Returns:
        The usable documents, sorted by key, and all findings.
    """
    store = DirectoryStore(paths, loader if loader is not None else Loader(), wall_clock=lambda: math.inf)
    merged = combine([apply_source_set({}, store.read())])
    return merged.documents, merged.findings
