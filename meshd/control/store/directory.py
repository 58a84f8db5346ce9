"""A writable store in a directory of YAML files.

A change of several files takes effect completely or not at all, also after a crash or on a full disk.

Applied resources have their own files in ``applied``. Every new file is first written and flushed beside the old one,
so that a full disk changes nothing. Then a journal lists the files to move, and they are moved. If the process ends
in between, the next start reads the journal and continues. The old files keep a hidden name until the end, and return
if a move fails.

During this time the control plane does not read the directory (``WritableDirectory.reading``).
"""

from __future__ import annotations

import contextlib
import errno
import json
import logging
import os
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final

import attrs

from meshd.config.documents.directory import is_below
from meshd.config.documents.source import SourceSet
from meshd.control.sources.files import Store
from meshd.control.sources.reader import FileReader
from meshd.control.store.layout import Layout
from meshd.control.store.modes import close_files, make_directories, write_staged
from meshd.control.store.plan import ConcurrentChange, NotWritable, OutdatedChange, digest_of
from meshd.disk import bounded, files
from meshd.errors import describe_os_error
from meshd.net.abc import Work
from meshd.protocol.snapshot.codec import read_json

log = logging.getLogger(__name__)

JOURNAL: Final = "change.json"
MAX_FILE_SIZE: Final = 64 * 1024 * 1024
"""The largest file that is read. The limit of the store itself is much lower."""
MAX_JOURNAL_SIZE: Final = 4 * MAX_FILE_SIZE
"""One change can have 100,000 files, each with three paths."""
MAX_LINK_DEPTH: Final = 40
"""Linux follows no longer chain of links."""


@attrs.frozen
class Move:
    """One file of a change. The staged file replaces it ("": the file is deleted)."""

    file: str
    staged: str
    before: str
    """The digest of the previous content."""
    saved: str = ""
    """The hidden name of the previous file or link; "" if there is none.

    Migration of data: the journals of meshd up to 0.2.0 lack this field and the following ones.
    """
    after: str = ""
    """The digest of the new content."""
    is_given_up: bool = False
    """Whether the command has reported a failure, so that the move must only be undone."""


@attrs.define(eq=False)
class WritableDirectory:
    """A ``WritableStore`` in the directory of a store.

    ``state``: a private directory for the journal of an unfinished change.
    """

    layout: Layout
    state: Path
    work: Work
    """Runs blocking functions in a thread."""
    is_revertible: bool = False
    """Whether the old files of a change stay until ``revert`` or ``confirm``."""
    keep_replaced: Callable[[Mapping[str, bytes]], None] = lambda _texts: None
    """Gets the present texts before a change replaces or deletes them. It may raise ``NotWritable``."""
    written: tuple[str, ...] = attrs.field(default=(), init=False)
    """The absolute paths of the files of the last change."""
    _lock: threading.Lock = attrs.field(factory=threading.Lock, init=False)
    _reader: FileReader | None = attrs.field(default=None, init=False)
    _swept: bool = attrs.field(default=False, init=False)
    _is_undoing: bool = attrs.field(default=False, init=False)
    _unconfirmed: Sequence[Move] = attrs.field(default=(), init=False)

    @property
    def root(self) -> Path:
        """The directory of ``--store``."""
        return self.layout.root

    def reading(self, reader: FileReader) -> Store:
        """Return the same directory as a store to read from."""
        self._reader = reader
        return _DirectoryReader(reader, self.unchanging)

    @contextlib.contextmanager
    def unchanging(self) -> Iterator[None]:
        """Prevent changes during a block. A change that an earlier process began is completed first.

        Raises:
            OSError: it can be neither completed nor undone.
        """
        with self._lock:
            self._finish_journal()
            if not self._swept:
                # Remove the staged files of an earlier process that ended before it wrote the journal.
                for path, below, _ in os.walk(self.layout.separate or self.root):
                    below[:] = [name for name in below if not name.startswith(".")]
                    files.delete_unfinished_files(Path(path))
                close_files(self.layout.applied, self.layout.separate or self.root)
                self._swept = True
            yield

    def read_text(self, name: str) -> bytes | None:
        return files.read(self.layout.path_of(name), limit=MAX_FILE_SIZE)

    async def replace(self, texts: Mapping[str, bytes | None], expected: Mapping[str, str]) -> None:
        self.written = tuple(str(self.layout.path_of(name).absolute()) for name in texts)
        await self.work(partial(self._replace, texts, expected))

    async def revert(self) -> None:
        """Put the old files and links of the last change back. Raises OSError."""
        await self.work(partial(self._undo, self._unconfirmed))

    def confirm(self) -> None:
        """Remove the old files of the last change."""
        self._clean_up(self._unconfirmed)

    def dangling_links(self) -> Iterator[Path]:
        """Yield the names of the links without a target."""
        seen = set()
        for directory, below, names in os.walk(self.root, followlinks=True):
            real = os.path.realpath(directory)
            below[:] = () if real in seen else sorted(name for name in below if not name.startswith("."))
            paths = (Path(directory, name) for name in names if real not in seen and not name.startswith("."))
            yield from (path.relative_to(self.root) for path in paths if not os.path.exists(path))  # noqa: PTH110 - never raises
            seen.add(real)

    def _check_new_directories(self, texts: Mapping[str, bytes | None]) -> None:
        """Refuse a file that would be read under another name: a directory is read once, at its first name."""
        written = {name: self.file_of(name, text) for name, text in texts.items() if text is not None}
        new = {name: file for name, file in written.items() if not file.parent.exists()}
        for link in self.dangling_links() if new else ():
            target = Path(os.path.realpath(self.root / link))
            for name, file in new.items():
                alias = link / file.relative_to(target) if target in file.parents else Path(name)
                if alias.parts < Path(name).parts and str(alias) not in written:
                    raise NotWritable(
                        f"nothing was changed, because {name} would be read as {alias}: remove the link {link}, then try again"
                    )

    def _replace(self, texts: Mapping[str, bytes | None], expected: Mapping[str, str]) -> None:
        digests = {str(self.layout.path_of(name)): digest_of(text) for name, text in texts.items()}
        with self._lock:
            if self._reader is not None and any(is_below(path, self._reader.lost_directories) for path in digests):
                raise NotWritable(
                    "nothing was changed, because a directory of the store is gone or unmounted: restore it, or run "
                    f"`meshd accept-loss {self._reader.name}`"
                )
            try:
                self._finish_journal()
                for name, digest in expected.items():
                    if digest_of(self.read_text(name)) != digest:
                        raise OutdatedChange(
                            f"{name} was changed at the same time: check the latest version, then try again"
                        )
                self._check_new_directories(texts)
                self.keep_replaced({name: old for name in texts if (old := self.read_text(name)) is not None})
                self._commit(texts, expected)
            except OSError as error:
                raise NotWritable(
                    _write_error_message(self.layout.directory_of(min(texts, default="")), error)
                ) from error
            if self._reader is not None:
                self._reader.note_written(digests)

    def _commit(self, texts: Mapping[str, bytes | None], expected: Mapping[str, str]) -> None:
        moves: list[Move] = []
        flush_each = len(texts) <= files.MAX_SEPARATE_WRITES
        try:
            for file, (name, text) in {self.file_of(*each): each for each in texts.items()}.items():
                root = self.layout.directory_of(name)
                moves.append(_stage(file, text, expected.get(name, ""), root, flush=flush_each))
            if not flush_each:
                files.flush_together(Path(move.staged) for move in moves if move.staged)
            # The content of a link must be compared before its target changes.
            moves.sort(key=lambda move: -_link_depth(Path(move.file)))
            self._write_journal(moves)
            for move in moves:
                _apply_move(move)
            for name, digest in {**expected, **{name: digest_of(text) for name, text in texts.items()}}.items():
                self._read_back(name, digest)
            self._end(moves, keep_old=self.is_revertible)
        except (OSError, NotWritable, ConcurrentChange):
            self._undo(moves)
            raise

    def _write_journal(self, moves: Sequence[Move]) -> None:
        files.write(self.state / JOURNAL, json.dumps([attrs.asdict(move) for move in moves]).encode())

    def _read_back(self, name: str, digest: str) -> None:
        if digest_of(self.read_text(name)) != digest:
            raise ConcurrentChange(
                f"{name} was changed at the same time, or is linked to another file of this change: check it, then try again"
            )

    def file_of(self, name: str, text: bytes | None) -> Path:
        """Return the file to replace or delete. A new text goes to the target of a link, but only the link is deleted."""
        path = self.layout.path_of(name)
        if text is not None:
            return Path(os.path.realpath(path))
        file = Path(os.path.realpath(path.parent), path.name)
        if not any(file.is_relative_to(os.path.realpath(each)) for each in (self.root, self.layout.applied)):
            raise NotWritable(
                f"nothing was changed, because {name} is {file}, and meshd deletes no file outside the store: remove "
                "this file or the link to its directory, then try again"
            )
        return file

    def _finish_journal(self) -> None:
        """Complete the change in the journal, if there is one, or else undo it.

        Raises:
            OSError: both fail. The journal stays for the next attempt.
        """
        journal = files.read(self.state / JOURNAL, limit=MAX_JOURNAL_SIZE)
        if journal is None:
            return
        moves = read_json(journal, tuple[Move, ...])
        if self._is_undoing or any(move.is_given_up for move in moves):
            self._undo(moves)
            return
        try:
            for move in moves:
                _apply_move(move)
        except OSError as error:
            log.warning("an interrupted change to the store was abandoned", extra={"error": str(error)})
            self._undo(moves)
        else:
            self._end(moves)

    def _undo(self, moves: Sequence[Move]) -> None:
        self._is_undoing = True
        try:
            for move in reversed(moves):
                _undo_move(move)
            self._end(moves)
        except OSError:
            with contextlib.suppress(OSError):
                self._write_journal([attrs.evolve(move, is_given_up=True) for move in moves])
            raise
        self._is_undoing = False

    def _end(self, moves: Sequence[Move], *, keep_old: bool = False) -> None:
        # A directory that was created for a file must also be flushed.
        for directory in {parent for move in moves for parent in Path(move.file).parents[:3]}:
            files.flush_directory(directory)
        files.remove(self.state / JOURNAL)
        files.flush_directory(self.state)
        if keep_old:
            self._unconfirmed = moves
        else:
            self._clean_up(moves)

    def _clean_up(self, moves: Sequence[Move]) -> None:
        for move in moves:
            _remove_hidden(move.staged)
            _remove_hidden(move.saved)
        _remove_empty_directories(self.layout)


@attrs.frozen
class _DirectoryReader:
    store: Store
    unchanging: Callable[[], contextlib.AbstractContextManager[None]]

    @property
    def name(self) -> str:
        return self.store.name

    def read(self) -> SourceSet:
        with self.unchanging():
            return self.store.read()


def _link_depth(file: Path) -> int:
    """Return the number of links between a name and its file."""
    depth = 0
    while depth < MAX_LINK_DEPTH and file.is_symlink():
        file, depth = file.parent / file.readlink(), depth + 1
    return depth


def _stage(file: Path, text: bytes | None, before: str, root: Path, *, flush: bool) -> Move:
    """Put the new text and the old file under hidden names beside the file."""
    staged = ""
    if text is not None:
        make_directories(file.parent)
        staged = str(write_staged(file, text, root, flush=flush))
    elif not os.access(file.parent, os.W_OK):
        raise PermissionError(errno.EACCES, "permission denied", str(file))
    try:
        return Move(str(file), staged, before, str(_save(file, root)) if os.path.lexists(file) else "", digest_of(text))
    except OSError:
        _remove_hidden(staged)
        raise


def _save(file: Path, root: Path) -> Path:
    saved = files.temporary_path(file)
    if file.is_symlink():
        saved.symlink_to(file.readlink())
        return saved
    try:
        saved.hardlink_to(file)
    except OSError:
        # Some file systems have no hard links, and Linux allows none to the files of other users.
        return write_staged(file, bounded.read_file(file), root)
    return saved


def _apply_move(move: Move) -> None:
    """Move a file, unless this is already done or the file was changed in the meantime."""
    file = Path(move.file)
    if digest_of(files.read(file, limit=MAX_FILE_SIZE)) != move.before:
        return
    if move.saved and not os.path.lexists(move.saved):
        raise FileNotFoundError(errno.ENOENT, "the change is partly undone", move.file)
    if move.staged:
        Path(move.staged).replace(file)
    else:
        file.unlink(missing_ok=True)


def _undo_move(move: Move) -> None:
    """Put the old file back, unless it was not moved, or was changed in the meantime."""
    file = Path(move.file)
    if os.path.lexists(move.staged or file) or digest_of(files.read(file, limit=MAX_FILE_SIZE)) != move.after:
        return
    if os.path.lexists(move.saved):
        Path(move.saved).replace(file)
    elif not move.before:
        file.unlink(missing_ok=True)


def _write_error_message(root: Path, error: OSError) -> str:
    message = f"the directory {root} cannot be written: {describe_os_error(error)}"
    if error.errno == errno.EBUSY:
        return f"{message}. {error.filename2 or error.filename} is a mount point: change it at its source, or mount its directory"
    if error.errno == errno.EROFS:
        # systemd makes only the directory writable that exists at the start of the unit.
        message += ". If it was replaced under systemd, restart the control plane"
    if error.errno in (errno.EROFS, errno.EACCES, errno.EPERM):
        return (
            f"{message}. Change its files at their source, give the control plane's user write access to the "
            "directory, or start it with --applied DIR"
        )
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return f"{message}. Free space on its disk, then try again"
    return message


def _remove_hidden(path: str) -> None:
    if path:
        # The next start removes a file that stays.
        with contextlib.suppress(OSError):
            Path(path).unlink()


def _remove_empty_directories(layout: Layout) -> None:
    for path, _, _ in os.walk(layout.applied, topdown=False):
        # A directory that is read by its own name would count as lost.
        if Path(path) not in layout.directories:
            with contextlib.suppress(OSError):
                Path(path).rmdir()
