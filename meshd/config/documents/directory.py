"""Reads configuration from a directory of YAML files.

A ``scan`` checks all files, or those that ``expect`` has named, and reads only those that changed (by time and size,
then by content). The functions here block: call them in a thread if the storage may be slow.
``readings.py`` decides whether a running process may use the result.

- The files are ``*.yaml``, ``*.yml`` and ``*.json`` in any letter case, in all subdirectories that are not hidden.
  A file that was given by name is always read.
- Another file that looks like configuration causes a warning (``files.skipped_reason``).
- Symbolic links are followed, but each directory is read only once, so that loops end. A namespace directory
  (``config/yaml/namespaces.py``) may have the same content as another one, so this counts for each namespace.
- Anything that cannot be read causes a finding, and the previous content stays in force.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import hashlib
import os
import stat
import sys
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from itertools import chain
from operator import attrgetter
from pathlib import Path
from typing import Protocol

import attrs

from meshd.config.documents.edits import ParsedText, parse_edited
from meshd.config.documents.files import (
    LARGE_FILE_SIZE,
    SUFFIXES,
    begins_with_an_object,
    has_suffix,
    is_config_name,
    read_problem,
    skipped_reason,
)
from meshd.config.documents.source import (
    Entry,
    Place,
    SourceSet,
    Texts,
    downgrade_foreign_file_findings,
    uncertain_files,
)
from meshd.config.kinds.problems import NO_OBJECT, SYNTAX_ERROR, Level
from meshd.config.model.findings import CANNOT_BE_READ, FILE_SKIPPED, Finding
from meshd.config.yaml.document import Key, Origin
from meshd.config.yaml.loader import Loader
from meshd.config.yaml.namespaces import namespace_below
from meshd.config.yaml.parser import too_large_error
from meshd.grouping import grouped
from meshd.incremental.persistent import CHUNK_SIZE, ChunkCache, SortedMap, changed_keys

MTIME_RESOLUTION = 2.0
"""Seconds. A file that changed more recently may change again within the same timestamp, so its content is compared."""
LASTING_ERRORS = frozenset(
    {errno.EACCES, errno.EPERM, errno.ENOENT, errno.ENOTDIR, errno.EISDIR, errno.ELOOP, errno.ENAMETOOLONG}
)
"""The errors that are caused by the content of a store, and not by its file system."""
DELETED = "deleted"
"""The identity of a directory that is only still visible because it is mounted."""
FS_IOC_GETVERSION = 0x80087601
"""Source: linux/fs.h, on 64-bit systems."""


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

    stamp: tuple[int, ...]
    digest: bytes
    content: ParsedText = ParsedText()
    findings: tuple[Finding, ...] = ()
    uncertain: bool = False

    @property
    def has_error(self) -> bool:
        unusable = (entry.findings for entry in self.content.entries if entry.document is None)
        return any(finding.level is Level.ERROR for finding in chain(self.findings, *unusable))


@attrs.frozen
class _OtherFile:
    """A file whose name is not that of configuration."""

    stamp: tuple[int, ...]
    warning: str


@attrs.define
class _Scan:
    """One reading of all files."""

    files: dict[str, os.stat_result] = attrs.Factory(dict)
    other_files: dict[str, _OtherFile] = attrs.Factory(dict)
    findings: list[Finding] = attrs.Factory(list)
    uncertain: list[str] = attrs.Factory(list)
    seen: dict[tuple[int, int], set[str | None]] = attrs.Factory(dict)
    """The namespaces for which each directory was read."""
    directories: dict[str, tuple[int, int]] = attrs.Factory(dict)
    """The device and inode of each directory."""
    has_links: bool = False
    """Whether a file may change through another path."""
    links: dict[str, tuple[int, int] | None] = attrs.Factory(dict)
    """The device and inode of the target of each link that may lead to a directory."""
    dangling: list[str] = attrs.Factory(list)
    absent: set[str] = attrs.Factory(set)
    identities: dict[str, str] = attrs.Factory(dict)
    empty: set[str] = attrs.Factory(set)
    shrunk: set[str] = attrs.Factory(set)
    """The directories that have lost a file since. No notification reports the deletion of a mounted directory."""


@attrs.frozen(eq=False)
class Tree:
    """The result of a scan."""

    files: SortedMap[str, _File] = attrs.Factory(SortedMap)
    texts: SortedMap[str, tuple[str, bytes]] = attrs.Factory(SortedMap)
    unreadable: frozenset[str] = frozenset()
    """The files without a text."""
    invalid: frozenset[str] = frozenset()
    """The files with an error."""
    other_files: Mapping[str, _OtherFile] = attrs.Factory(dict)
    findings: tuple[Finding, ...] = ()
    """The findings about paths that are not in ``files``."""
    uncertain: tuple[str, ...] = ()
    roots: Collection[str] = ()
    identities: Mapping[str, str] = attrs.Factory(dict)
    """``DEVICE:INODE:GENERATION`` of each directory, or ``DELETED``."""
    empty: Collection[str] = ()
    """The directories that do not even have a hidden file."""
    absent: Collection[str] = ()
    """The roots and the links that lead to nothing."""
    links: Collection[str] = ()
    dangling: Collection[str] = ()
    """The links without a target whose names are not those of configuration files."""
    failure: str = ""
    """An error of the file system, because of which a change may have been missed."""
    is_whole: bool = False
    """Whether all paths were checked, and not only the expected ones."""
    is_torn: bool = False
    """Whether a directory or a link to one was replaced during the scan."""

    def entries_of(self, path: str) -> tuple[Entry, ...]:
        """The entries of a file, which need not exist."""
        file = self.files.get(path)
        return () if file is None else file.content.entries

    def digest_of(self, path: str) -> str:
        """The digest of a file; "" if it has no text."""
        return self.texts[path][0] if path in self.texts else ""

    def has_configuration(self, path: str) -> bool:
        """Whether a file has a resource or an error."""
        return path in self.invalid or any(entry.key for entry in self.entries_of(path))

    def all_findings(self) -> tuple[Finding, ...]:
        """The findings that belong to no entry."""
        findings = list(self.findings)
        for path in sorted(self.unreadable):
            findings += self.files[path].findings
        for path in sorted(path for path, file in self.other_files.items() if file.warning):
            if path not in self.roots:
                findings.append(
                    Finding(FILE_SKIPPED, Level.WARNING, self.other_files[path].warning, origin=Origin(path))
                )
        return tuple(findings)

    def with_entries(self, removed: Collection[Place], added: Iterable[Entry]) -> Tree:
        """The same texts with other entries, to publish a part of a change."""
        added_by_file = grouped((entry.file, entry) for entry in added)
        files = {}
        for path in {file for _, file in removed if file in self.files}.union(added_by_file):
            file = self.files.get(path) or _File((), b"")
            rows = zip(file.content.entries, file.content.lines, strict=True)
            remaining = [(entry, line) for entry, line in rows if (entry.key, path) not in removed]
            remaining += ((entry, 0) for entry in added_by_file.get(path, ()))
            entries, lines = tuple(entry for entry, _ in remaining), tuple(line for _, line in remaining)
            files[path] = attrs.evolve(file, content=ParsedText(file.content.text, entries, lines, lines))
        return attrs.evolve(self, files=self.files.updated(files))

    def with_files(self, files: Mapping[str, _File | None]) -> Tree:
        """The same with these files. None removes a file."""
        before = dict(self.files.items()) if len(files) > CHUNK_SIZE else self.files
        changed = {path: file for path, file in files.items() if file is not before.get(path)}
        texts = {}
        unreadable = set(self.unreadable.difference(changed))
        for path, file in changed.items():
            text = None
            if file is not None and file.uncertain:
                unreadable.add(path)
            elif file is not None and file.digest:
                text = (file.digest.hex(), file.content.text)
            if text != self.texts.get(path):
                texts[path] = text
        invalid = self.invalid.difference(changed).union(
            path for path, file in changed.items() if file and file.has_error
        )
        return attrs.evolve(
            self,
            files=self.files.updated(changed),
            texts=self.texts.updated(texts),
            unreadable=frozenset(unreadable),
            invalid=invalid,
        )

    def changes_since(self, before: Tree) -> set[str]:
        """The paths that a writer has touched, even if their content is the same.

        A file of another program, such as a log, counts only when it appears or vanishes.
        """
        changed = set()
        for path in changed_keys(before.other_files, self.other_files):
            is_edit = path in before.other_files and path in self.other_files
            if not is_edit or _may_become_configuration(Path(path).name):
                changed.add(path)
        for path in changed_keys(before.files, self.files):
            old, new = before.files.get(path), self.files.get(path)
            if old and new and (old.stamp, old.digest) == (new.stamp, new.digest):
                continue
            # A file that is being written may begin with comments, or with the objects of other programs.
            has_grown = old and new and old.digest != new.digest and new.content.text.startswith(old.content.text)
            if not (old and new) or has_grown or before.has_configuration(path) or self.has_configuration(path):
                changed.add(path)
        if before.identities is not self.identities:
            changed.update(path for path, _ in before.identities.items() ^ self.identities.items())
        return changed | set(before.uncertain).symmetric_difference(self.uncertain)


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

    def recall_entries(self, wanted: Callable[[Key], bool], loader: Loader) -> Sequence[Entry]:
        """The wanted resources that were in force before the restart. Call it before ``keep``."""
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
        optional: Whether a missing path counts as an empty directory, and not as a loss.
    """

    def __init__(
        self,
        paths: Sequence[Path | str],
        loader: Loader,
        *,
        wall_clock: Callable[[], float],
        limits: DirectoryLimits = DEFAULT_DIRECTORY_LIMITS,
        name: str = "files",
        optional: bool = False,
    ) -> None:
        self.name = name
        self.paths = tuple(str(Path(path)) for path in paths)
        self._named = frozenset(() if optional else self.paths)
        self.loader = loader
        self.wall_clock = wall_clock
        self._limits = limits
        self._tree = Tree()
        self._failure = ""
        self._scan: _Scan | None = None
        self._expected: Collection[str] | None = None
        """The paths for the next reading; None if all files must be read."""
        self._entries = ChunkCache[_File, Entry](
            lambda some: chain.from_iterable(each.content.entries for each in some)
        )
        self._uncertain = ChunkCache[Entry, str](uncertain_files)

    @property
    def tree(self) -> Tree:
        """The result of the last scan."""
        return self._tree

    @property
    def path_count(self) -> int:
        """The number of files and directories that a whole scan checks."""
        return len(self._tree.files) + len(self._tree.other_files) + len(self._tree.identities)

    @property
    def may_change_unreported(self) -> bool:
        """Whether the next scan may have another result although the system reports no change of the directories."""
        return self._scan is None or self._scan.has_links or bool(self._tree.findings or self._tree.failure)

    def expect(self, paths: Collection[str]) -> None:
        """Let the next reading assume that only these absolute paths have changed."""
        self._expected = paths

    def read(self) -> SourceSet:
        """All current documents, whether or not a writer has finished."""
        return self.sources_of(self.scan())

    def scan(self, *, whole: bool = False, written: Iterable[str] = ()) -> Tree:
        """Read the files that have changed.

        Args:
            whole: Check all paths despite ``expect``.
            written: Further files to check. A command may have written them after ``expect`` was called.
        """
        expected, self._expected = self._expected, None
        if expected is not None:
            expected = {*expected, *(str(Path(path).absolute()) for path in written)}
        scan, self._scan = self._scan, None
        self._failure = ""
        changed = None if scan is None or expected is None or whole else self._read_changed(scan, expected)
        is_whole, is_torn = changed is None, False
        if scan is None or changed is None:
            scan = _Scan()
            for path in self.paths:
                # A link without a target is a loss, also in place of an optional directory.
                is_required = path in self._named or Path(path).is_symlink()
                self._add_path(scan, path, Path(path).stat, level=0, named=is_required)
            changed = dict.fromkeys(self._tree.files)
            for path, status in scan.files.items():
                changed[path] = _with_present_lines(self._read_file(path, status))
            scan.files = {}
            identities = (*scan.directories.items(), *scan.links.items())
            is_torn = any(directory_at(path) != identity for path, identity in identities)
        self._scan = scan
        self._tree = attrs.evolve(
            self._tree.with_files(changed),
            other_files=dict(scan.other_files) if is_whole or expected else self._tree.other_files,
            findings=tuple(scan.findings),
            uncertain=tuple(scan.uncertain),
            roots=self._named,
            identities=scan.identities,
            empty=scan.empty,
            absent=scan.absent,
            links=scan.links.keys(),
            dangling=scan.dangling,
            failure=self._failure,
            is_whole=is_whole,
            is_torn=is_torn,
        )
        return self._tree

    def parse(self, texts: Mapping[str, bytes], places: Collection[Place]) -> Tree:
        """Some resources of earlier texts, as if a scan had found only them."""
        files = {}
        others: set[Place] = set()
        for path, text in texts.items():
            content = parse_edited(ParsedText(), text, self.loader, path, downgrade_foreign_file_findings)
            files[path] = _File((), hashlib.sha256(text).digest(), content)
            others.update((entry.key, path) for entry in content.entries if entry.key)
        return Tree().with_files(files).with_entries(others.difference(places), ())

    def sources_of(self, tree: Tree) -> SourceSet:
        """The documents and findings of a scan."""
        entries = self._entries(tree.files.values())
        uncertain = {*tree.uncertain, *tree.unreadable, *self._uncertain(entries)}
        return SourceSet(self.name, entries, tree.all_findings(), tuple(sorted(uncertain)), stale=tree.failure)

    def _read_changed(self, scan: _Scan, changed: Collection[str]) -> dict[str, _File | None] | None:
        """The present state of the files at these paths; None if other files may have changed, too."""
        if scan.findings or (changed and (scan.has_links or len(self.paths) > 1)):
            return None
        root = self.paths[0]
        try:
            directories = {*self.paths, *scan.shrunk}
            if any(scan.identities.get(path) != _identity_of(path, Path(path).stat()) for path in directories):
                return None
            bases = (Path(root).resolve(), Path(root).absolute())
            relative_paths = [
                next(Path(each).relative_to(one) for one in bases if Path(each).is_relative_to(one)) for each in changed
            ]
            relevant = (each for each in relative_paths if not _is_ignored(each))
            # A file may become readable without a notification.
            paths = {*self._tree.unreadable, *(str(root / each) for each in relevant)}
            statuses = {path: _status_of(path) for path in paths}
        except (OSError, StopIteration):
            return None
        files: dict[str, _File | None] = {}
        for path, file_status in statuses.items():
            is_plain = file_status is None or (stat.S_ISREG(file_status.st_mode) and file_status.st_nlink == 1)
            if not is_plain or path in scan.directories or str(Path(path).parent) not in scan.directories:
                return None
            if file_status is None:
                scan.shrunk.add(str(Path(path).parent))
            if is_config_name(Path(path).name):
                files[path] = None if file_status is None else self._read_file(path, file_status)
            elif file_status is None:
                scan.other_files.pop(path, None)
            else:
                self._add_other_file(scan, path, file_status)
        return files if len(self._tree.files) + len(files) < self._limits.max_files else None

    def _add_path(
        self, scan: _Scan, path: str, stat_of: Callable[[], os.stat_result], *, level: int, named: bool = False
    ) -> None:
        """Add a file, or the content of a directory."""
        try:
            status = stat_of()
        except OSError as error:
            gone = isinstance(error, FileNotFoundError) and not has_suffix(path)
            if error.errno in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP) and (named or not gone or path in scan.links):
                scan.absent.add(path)
            if named or not gone:
                self._add_unreadable(scan, path, error, directory=not has_suffix(path))
            elif path in scan.links:
                scan.dangling.append(path)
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
        namespace, read_for = namespace_below(path), scan.seen.setdefault(identity, set())
        if namespace in read_for:
            return
        # A notification names only one path of a directory that is mounted twice.
        scan.has_links |= bool(read_for)
        read_for.add(namespace)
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
        scan.identities[path] = _identity_of(path, status)
        if not children:
            scan.empty.add(path)
        for each in children:
            if each.is_symlink() and not has_suffix(each.name):
                scan.links[each.path.removeprefix("./")] = directory_at(each.path)
            if not each.name.startswith("."):
                scan.has_links |= each.is_symlink()
                self._add_path(scan, each.path.removeprefix("./"), each.stat, level=level + 1)
            elif _may_become_configuration(each.name):
                with contextlib.suppress(OSError):
                    self._add_other_file(scan, each.path.removeprefix("./"), each.stat())

    def _add_other_file(self, scan: _Scan, path: str, status: os.stat_result) -> None:
        stamp, cached = _stamp_of(status), self._tree.other_files.get(path)
        if len(scan.other_files) < self._limits.max_files:
            scan.other_files[path] = (
                cached if cached and cached.stamp == stamp else _OtherFile(stamp, skipped_reason(path))
            )

    def _add_unreadable(self, scan: _Scan, path: str, error: OSError, *, directory: bool) -> None:
        scan.findings.append(self._note_error(path, error))
        scan.uncertain.append(path)
        if directory:
            scan.uncertain.append(f"{path}/")

    def _note_error(self, path: str, error: OSError) -> Finding:
        finding = unreadable_finding(path, read_problem(path, error))
        if error.errno not in LASTING_ERRORS:
            self._failure = f"{path} {finding.message}"
        return finding

    def _read_file(self, path: str, status: os.stat_result) -> _File:
        stamp = _stamp_of(status)
        last: _File | None = self._tree.files.get(path)
        last = None if last is None or last.uncertain else last
        is_old = self.wall_clock() - status.st_ctime > MTIME_RESOLUTION
        if last is not None and last.stamp == stamp and is_old:
            return last
        limit = self.loader.limits.max_bytes
        if status.st_size > limit or (status.st_size > LARGE_FILE_SIZE and not self._is_configuration(path)):
            return _File(stamp, b"", ParsedText(), (self._too_large(path, status.st_size),), uncertain=True)
        try:
            with Path(path).open("rb") as stream:
                text = stream.read(limit + 1)
        except OSError as error:
            return _File(stamp, b"", findings=(self._note_error(path, error),), uncertain=True)
        if last is not None and last.content.text == text:
            return last if last.stamp == stamp else _File(stamp, last.digest, last.content)
        adjust = (lambda entry: entry) if path in self._named else downgrade_foreign_file_findings
        content = parse_edited(ParsedText() if last is None else last.content, text, self.loader, path, adjust)
        return _File(stamp, hashlib.sha256(text).digest(), content)

    def _too_large(self, path: str, size: int) -> Finding:
        """Files of other tools in the directory are not errors, whatever their size."""
        if self._is_configuration(path):
            reason = str(too_large_error(size, self.loader.limits.max_bytes))
            return Finding(SYNTAX_ERROR, Level.ERROR, reason, origin=Origin(path, 1, 1))
        return large_foreign_finding(path, size)

    def _is_configuration(self, path: str) -> bool:
        """Whether a large file is configuration."""
        return path in self._named or begins_with_an_object(path)


def _may_become_configuration(name: str) -> bool:
    """Programs such as rsync write ``.a.yaml.x3Tq9z``, and then rename it."""
    return any(suffix in name.lower() for suffix in SUFFIXES)


def _is_ignored(path: Path) -> bool:
    """Whether a path in the store is neither read nor watched."""
    return any(name.startswith(".") for name in (path.parent if _may_become_configuration(path.name) else path).parts)


def _stamp_of(status: os.stat_result) -> tuple[int, ...]:
    # A copy can keep the time of its original, but no program can set ``st_ctime``.
    return status.st_mtime_ns, status.st_ctime_ns, status.st_size, status.st_ino


def directory_at(path: str) -> tuple[int, int] | None:
    """The device and inode of a directory; None if the path leads to none."""
    try:
        status = Path(path).stat()
    except OSError:
        return None
    return (status.st_dev, status.st_ino) if stat.S_ISDIR(status.st_mode) else None


def _identity_of(directory: str, status: os.stat_result) -> str:
    if not status.st_nlink:
        return DELETED
    # A new directory often gets the inode of the one that was just deleted, but with another generation.
    generation = b""
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
            try:
                generation = fcntl.ioctl(descriptor, FS_IOC_GETVERSION, bytes(8))
            finally:
                os.close(descriptor)
    return f"{status.st_dev}:{status.st_ino}:{generation.hex()}"


def prefix_of(directory: str) -> str:
    """The beginning of the paths that a scan has for the files of a directory."""
    return f"{directory.rstrip('/')}/".removeprefix("./")


def is_below(path: str, directories: Iterable[str]) -> bool:
    """Whether a path of a scan is in one of these directories."""
    return path.startswith(tuple(map(prefix_of, directories)))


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
