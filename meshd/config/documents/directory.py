"""Reads configuration from a directory of YAML files.

A ``read`` checks all files, or those that ``expect`` has named, and reads only those that changed (by time and size,
then by content). The functions here block: call them in a thread if the storage may be slow.

- The files are ``*.yaml``, ``*.yml`` and ``*.json`` in any letter case, in all subdirectories that are not hidden.
  A file that was given by name is always read.
- Another file that looks like configuration causes a warning (``files.skipped_reason``).
- Symbolic links are followed, but each directory is read only once, so that loops end.
- Anything that cannot be read causes a finding, and the previous content stays in force.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import stat
from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import chain
from operator import attrgetter
from pathlib import Path
from typing import Protocol

import attrs

from meshd.config.documents.edits import ParsedText, parse_edited
from meshd.config.documents.files import (
    LARGE_FILE_SIZE,
    begins_with_an_object,
    has_suffix,
    is_config_name,
    read_problem,
    skipped_reason,
)
from meshd.config.documents.source import Entry, SourceSet, downgrade_foreign_file_findings, uncertain_files
from meshd.config.kinds.problems import NO_OBJECT, SYNTAX_ERROR, Level
from meshd.config.model.findings import CANNOT_BE_READ, FILE_SKIPPED, Finding
from meshd.config.yaml.document import Origin
from meshd.config.yaml.loader import Loader
from meshd.config.yaml.parser import too_large_error
from meshd.incremental.persistent import CHUNK_SIZE, ChunkCache, SortedMap

MTIME_RESOLUTION = 2.0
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
    content: ParsedText = ParsedText()
    findings: tuple[Finding, ...] = ()
    uncertain: bool = False
    emptied_at: float | None = None
    """When a reading first found the file empty, while the content is still the previous one."""

    @property
    def is_emptied(self) -> bool:
        return self.emptied_at is not None


@attrs.frozen
class _OtherFile:
    """A file whose name is not that of configuration."""

    stamp: tuple[int, int, int]
    warning: str


@attrs.define
class _Scan:
    """One reading of all files."""

    files: dict[str, os.stat_result] = attrs.Factory(dict)
    other_files: dict[str, _OtherFile] = attrs.Factory(dict)
    findings: list[Finding] = attrs.Factory(list)
    uncertain: list[str] = attrs.Factory(list)
    seen: set[tuple[int, int]] = attrs.Factory(set)
    directories: dict[str, tuple[int, int]] = attrs.Factory(dict)
    """The device and inode of each directory."""
    has_links: bool = False
    """Whether a file may change through another path."""


Texts = Mapping[str, tuple[str, bytes]]


class LastGoodStore(Protocol):
    """Stores the configuration in force, so that it is available after a restart."""

    def keep(self, sources: SourceSet, texts: Texts, loader: Loader) -> SourceSet:
        """Note the valid documents.

        The first time, add documents that were valid before the restart and are not any more.

        Args:
            sources: The content of the store.
            texts: For every file that was read: its digest and its text.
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
    ) -> None:
        self.name = name
        self.paths = tuple(str(Path(path)) for path in paths)
        self._named = frozenset(self.paths)
        self._loader = loader
        self._wall_clock = wall_clock
        self._limits = limits
        self._last_good = last_good
        self._files: SortedMap[str, _File] = SortedMap()
        self._texts: SortedMap[str, tuple[str, bytes]] = SortedMap()
        self._other_files: Mapping[str, _OtherFile] = {}
        self._scan: _Scan | None = None
        self._expected: Collection[str] | None = None
        """The paths for the next reading; None if all files must be read."""
        self._entries = ChunkCache[_File, Entry](
            lambda some: chain.from_iterable(each.content.entries for each in some)
        )
        self._uncertain = ChunkCache[Entry, str](uncertain_files)
        self._rechecked: set[str] = set()
        """The files that every reading checks, because their state may change without a notification."""

    def expect(self, paths: Collection[str]) -> None:
        """Let the next reading assume that only these absolute paths have changed."""
        self._expected = paths

    def read(self) -> SourceSet:
        """All current documents."""
        expected, self._expected = self._expected, None
        scan, self._scan = self._scan, None
        changed = None if scan is None or expected is None else self._read_changed(scan, expected)
        if scan is None or changed is None:
            scan = _Scan()
            for path in self.paths:
                self._add_path(scan, path, Path(path).stat, level=0, named=True)
            changed = dict.fromkeys(self._files)
            for path, status in scan.files.items():
                changed[path] = _with_present_lines(self._read_file(path, status))
            scan.files = {}
        self._update(changed)
        self._scan, self._other_files = scan, scan.other_files
        entries = self._entries(self._files.values())
        rechecked = {path: self._files[path] for path in sorted(self._rechecked)}
        findings = (*scan.findings, *(each for file in rechecked.values() for each in file.findings))
        findings += tuple(
            Finding(FILE_SKIPPED, Level.WARNING, scan.other_files[path].warning, origin=Origin(path))
            for path in sorted(path for path, file in scan.other_files.items() if file.warning)
            if path not in self._named
        )
        uncertain = (
            *scan.uncertain,
            *(path for path, file in rechecked.items() if file.uncertain),
            *self._uncertain(entries),
        )
        sources = SourceSet(self.name, entries, findings, tuple(sorted(set(uncertain))))
        return sources if self._last_good is None else self._last_good.keep(sources, self._texts, self._loader)

    def _update(self, files: Mapping[str, _File | None]) -> None:
        before = dict(self._files.items()) if len(files) > CHUNK_SIZE else self._files
        changed = {path: file for path, file in files.items() if file is not before.get(path)}
        self._files = self._files.updated(changed)
        texts = {
            path: None if file is None or file.uncertain else (file.digest.hex(), file.content.text)
            for path, file in changed.items()
        }
        self._texts = self._texts.updated({path: text for path, text in texts.items() if text != self._texts.get(path)})
        self._rechecked.difference_update(changed)
        self._rechecked.update(path for path, file in changed.items() if file and (file.uncertain or file.is_emptied))

    def _read_changed(self, scan: _Scan, changed: Collection[str]) -> dict[str, _File | None] | None:
        """The present state of the files at these paths; None if other files may have changed, too."""
        if len(self.paths) > 1 or scan.findings or (scan.has_links and changed):
            return None
        root = self.paths[0]
        try:
            status, real = Path(root).stat(), Path(root).resolve()
            if scan.directories.get(root) != (status.st_dev, status.st_ino):
                return None
            bases = (real, Path(root).absolute())
            relative_paths = [
                next(Path(each).relative_to(one) for one in bases if Path(each).is_relative_to(one)) for each in changed
            ]
            relevant = (each for each in relative_paths if not _is_ignored(each))
            paths = {*self._rechecked, *(str(root / each) for each in relevant)}
            statuses = {path: _status_of(path) for path in paths}
        except (OSError, StopIteration):
            return None
        files: dict[str, _File | None] = {}
        for path, file_status in statuses.items():
            is_plain = file_status is None or (stat.S_ISREG(file_status.st_mode) and file_status.st_nlink == 1)
            if not is_plain or path in scan.directories or str(Path(path).parent) not in scan.directories:
                return None
            if is_config_name(Path(path).name):
                files[path] = None if file_status is None else self._read_file(path, file_status)
            elif file_status is None:
                scan.other_files.pop(path, None)
            else:
                self._add_other_file(scan, path, file_status)
        return files if len(self._files) + len(files) < self._limits.max_files else None

    def _add_path(
        self, scan: _Scan, path: str, stat_of: Callable[[], os.stat_result], *, level: int, named: bool = False
    ) -> None:
        """Add a file, or the content of a directory."""
        try:
            status = stat_of()
        except OSError as error:
            gone = isinstance(error, FileNotFoundError) and not has_suffix(path)
            if named or not gone:
                self._add_unreadable(scan, path, error, directory=not has_suffix(path))
            return
        if stat.S_ISDIR(status.st_mode):
            self._add_directory(scan, path, status, level)
        elif not named and not has_suffix(path):
            self._add_other_file(scan, path, status)
        elif not stat.S_ISREG(status.st_mode):  # Opening a pipe may block for ever.
            scan.findings.append(unreadable_finding(path, "this is not a regular file"))
        elif len(scan.files) >= self._limits.max_files:
            if not any(finding.origin.file == "" for finding in scan.findings):
                scan.findings.append(unreadable_finding("", f"there are more than {self._limits.max_files} files"))
            scan.uncertain.append(path)
        else:
            scan.files[path] = status
            scan.has_links |= status.st_nlink > 1

    def _add_directory(self, scan: _Scan, path: str, status: os.stat_result, level: int) -> None:
        identity = (status.st_dev, status.st_ino)
        if identity in scan.seen:
            return
        scan.seen.add(identity)
        scan.directories[path] = identity
        if level > self._limits.max_levels:
            scan.findings.append(
                unreadable_finding(path, f"this is more than {self._limits.max_levels} directories deep")
            )
            scan.uncertain.append(f"{path}/")
            return
        try:
            with os.scandir(path) as entries:
                children = sorted(entries, key=attrgetter("name"))
        except OSError as error:
            self._add_unreadable(scan, path, error, directory=True)
            return
        for each in children:
            if not each.name.startswith("."):
                scan.has_links |= each.is_symlink()
                self._add_path(scan, each.path.removeprefix("./"), each.stat, level=level + 1)
            elif has_suffix(each.name):
                with contextlib.suppress(OSError):
                    self._add_other_file(scan, each.path.removeprefix("./"), each.stat())

    def _add_other_file(self, scan: _Scan, path: str, status: os.stat_result) -> None:
        stamp, cached = _stamp_of(status), self._other_files.get(path)
        if len(scan.other_files) < self._limits.max_files:
            scan.other_files[path] = (
                cached if cached and cached.stamp == stamp else _OtherFile(stamp, skipped_reason(path))
            )

    def _add_unreadable(self, scan: _Scan, path: str, error: OSError, *, directory: bool) -> None:
        scan.findings.append(unreadable_finding(path, read_problem(path, error)))
        scan.uncertain.append(path)
        if directory:
            scan.uncertain.append(f"{path}/")

    def _read_file(self, path: str, status: os.stat_result) -> _File:
        stamp = _stamp_of(status)
        last: _File | None = self._files.get(path)
        last = None if last is None or last.uncertain else last
        now = self._wall_clock()
        is_old = now - status.st_mtime > MTIME_RESOLUTION
        if last is not None and last.stamp == stamp and is_old and not last.is_emptied:
            return last
        limit = self._loader.limits.max_bytes
        if status.st_size > limit or (status.st_size > LARGE_FILE_SIZE and not self._is_configuration(path)):
            return _File(stamp, b"", ParsedText(), (self._too_large(path, status.st_size),), uncertain=True)
        try:
            with Path(path).open("rb") as stream:
                text = stream.read(limit + 1)
        except OSError as error:
            return _File(stamp, b"", findings=(unreadable_finding(path, read_problem(path, error)),), uncertain=True)
        if not text and (kept := _while_written(last, status, now)) is not None:
            return kept
        if last is not None and last.content.text == text:
            return last if last.stamp == stamp and not last.is_emptied else _File(stamp, last.digest, last.content)
        adjust = (lambda entry: entry) if path in self._named else downgrade_foreign_file_findings
        content = parse_edited(ParsedText() if last is None else last.content, text, self._loader, path, adjust)
        return _File(stamp, hashlib.sha256(text).digest(), content)

    def _too_large(self, path: str, size: int) -> Finding:
        """Files of other tools in the directory are not errors, whatever their size."""
        if self._is_configuration(path):
            reason = str(too_large_error(size, self._loader.limits.max_bytes))
            return Finding(SYNTAX_ERROR, Level.ERROR, reason, origin=Origin(path, 1, 1))
        return large_foreign_finding(path, size)

    def _is_configuration(self, path: str) -> bool:
        """Whether a large file is configuration."""
        return path in self._named or begins_with_an_object(path)


def _while_written(last: _File | None, status: os.stat_result, now: float) -> _File | None:
    """The previous state of an empty file that a program may have just started to write; None if it stays empty."""
    age = now - status.st_mtime
    if last is None:
        return None if age > MTIME_RESOLUTION else _File(_stamp_of(status), b"", uncertain=True)
    # The file's time is not enough: Linux truncates a file before it sets the time, and a file server has its own clock.
    emptied_at = now if last.emptied_at is None else last.emptied_at
    if min(abs(age), abs(now - emptied_at)) > MTIME_RESOLUTION:
        return None
    return attrs.evolve(last, emptied_at=emptied_at)


def _is_ignored(path: Path) -> bool:
    """Whether a path in the store is neither read nor named in a warning."""
    return any(name.startswith(".") for name in (path.parent if has_suffix(path) else path).parts)


def _stamp_of(status: os.stat_result) -> tuple[int, int, int]:
    return status.st_mtime_ns, status.st_size, status.st_ino


def _status_of(path: str) -> os.stat_result | None:
    try:
        return os.lstat(path)
    except FileNotFoundError:
        return None


def _with_present_lines(file: _File) -> _File:
    return attrs.evolve(file, content=file.content.with_present_lines()) if file.content.has_old_lines else file


def unreadable_finding(path: str, reason: str) -> Finding:
    """The error for a file or a directory that cannot be read."""
    return Finding(CANNOT_BE_READ, Level.ERROR, f"cannot be read: {reason}", origin=Origin(path))


def large_foreign_finding(path: str, size: int) -> Finding:
    """The info for a large file of another program."""
    reason = f"the file has {size} bytes and does not begin with a resource, so it is not read"
    return Finding(NO_OBJECT, Level.INFO, reason, origin=Origin(path, 1, 1))
