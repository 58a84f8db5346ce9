"""A writable store in a directory of YAML files.

A change of several files takes effect completely or not at all, also after a crash or on a full disk.

Applied resources have their own files in ``applied``. Every new file is first written and flushed beside the old one,
so that a full disk changes nothing. Then a journal lists the files to move, and they are moved. If the process ends
in between, the next start reads the journal and continues.

During this time the control plane does not read the directory (``WritableDirectory.reading``).
"""

from __future__ import annotations

import contextlib
import errno
import json
import os
import stat
import threading
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Final

import attrs

from meshd.certs import files
from meshd.config.documents.source import SourceSet
from meshd.control.sources.files import Store
from meshd.control.store.plan import APPLIED_PREFIX, ConcurrentChange, NotWritable, digest_of
from meshd.errors import describe_os_error
from meshd.net.abc import Work
from meshd.protocol.snapshot.codec import read_json

JOURNAL: Final = "change.json"
PRIVATE_MODE, DEFAULT_MODE = 0o600, 0o666
MAX_FILE_SIZE: Final = 64 * 1024 * 1024
"""The largest file that is read. The limit of the store itself is much lower."""


@attrs.frozen
class Move:
    """One file of a change. The staged file replaces it ("": the file is deleted)."""

    file: str
    staged: str
    before: str
    """The digest of the previous content."""


@attrs.define(eq=False)
class WritableDirectory:
    """A ``WritableStore`` in the directory of a store.

    ``state``: a private directory for the journal of an unfinished change.
    """

    root: Path
    state: Path
    work: Work
    """Runs blocking functions in a thread."""
    written: tuple[str, ...] = attrs.field(default=(), init=False)
    """The absolute paths of the files of the last change."""
    _lock: threading.Lock = attrs.field(factory=threading.Lock, init=False)
    _swept: bool = attrs.field(default=False, init=False)

    def name_of(self, file: str) -> str:
        """Return the name of a file in the directory."""
        return file.removeprefix(f"{self.root}/")

    def reading(self, store: Store) -> Store:
        """Return the same directory as a store to read from."""
        return _DirectoryReader(store, self.unchanging)

    @contextlib.contextmanager
    def unchanging(self) -> Iterator[None]:
        """Prevent changes during a block. A change that an earlier process began is completed first.

        Raises:
            OSError: it cannot be completed.
        """
        with self._lock:
            self._finish_journal()
            if not self._swept:
                # Remove the staged files of an earlier process that ended before it wrote the journal.
                for path, below, _ in os.walk(self.root):
                    below[:] = [name for name in below if not name.startswith(".")]
                    files.delete_unfinished_files(Path(path))
                self._swept = True
            yield

    def read_text(self, name: str) -> bytes | None:
        return files.read(self.root / name, limit=MAX_FILE_SIZE)

    async def replace(self, texts: Mapping[str, bytes | None], expected: Mapping[str, str]) -> None:
        self.written = tuple(str(self.root.absolute() / name) for name in texts)
        await self.work(partial(self._replace, texts, expected))

    def _replace(self, texts: Mapping[str, bytes | None], expected: Mapping[str, str]) -> None:
        with self._lock:
            try:
                self._finish_journal()
                for name, digest in expected.items():
                    if digest_of(self.read_text(name)) != digest:
                        raise ConcurrentChange(
                            f"{name} was changed at the same time: check the latest version, then try again"
                        )
                moves = self._stage(texts, expected)
                files.write(self.state / JOURNAL, json.dumps([attrs.asdict(move) for move in moves]).encode())
                self._finish_journal()
            except OSError as error:
                raise NotWritable(_write_error_message(self.root, error)) from error

    def _stage(self, texts: Mapping[str, bytes | None], expected: Mapping[str, str]) -> list[Move]:
        """Write all new files beside the files that they replace.

        Raises:
            OSError: the disk rejected one of them. All of them are removed.
        """
        moves: list[Move] = []
        try:
            for name, text in texts.items():
                # A symbolic link stays, and its target is replaced.
                file = Path(os.path.realpath(self.root / name))
                staged = ""
                if text is None:
                    if not os.access(file.parent, os.W_OK):
                        raise PermissionError(errno.EACCES, "permission denied", str(file))
                else:
                    file.parent.mkdir(parents=True, exist_ok=True)
                    staged = str(_write(file, text))
                moves.append(Move(str(file), staged, expected.get(name, "")))
        except OSError:
            for move in moves:
                _remove_staged(move.staged)
            raise
        return moves

    def _finish_journal(self) -> None:
        """Complete the change in the journal, if there is one.

        Raises:
            OSError: a file cannot be moved. The journal stays for the next attempt.
        """
        # One change can have tens of thousands of files.
        journal = files.read(self.state / JOURNAL, limit=MAX_FILE_SIZE)
        if journal is None:
            return
        moves = read_json(journal, tuple[Move, ...])
        for move in moves:
            _apply_move(move)
        # A directory that was created for a file must also be flushed.
        for directory in {parent for move in moves for parent in Path(move.file).parents[:3]}:
            files.flush_directory(directory)
        files.remove(self.state / JOURNAL)
        _remove_empty_directories(self.root / APPLIED_PREFIX)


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


def _write(file: Path, text: bytes) -> Path:
    """Write a file with the permissions of the old one.

    New files use the umask, and Secrets are readable only for their owner.
    """
    try:
        mode = stat.S_IMODE(file.stat().st_mode)
    except FileNotFoundError:
        return files.write_temporary(file, text, mode=PRIVATE_MODE if b"Secret" in text else DEFAULT_MODE)
    staged = files.write_temporary(file, text)
    try:
        staged.chmod(mode)
    except OSError:
        _remove_staged(str(staged))
        raise
    return staged


def _apply_move(move: Move) -> None:
    """Move a file, unless this is already done or the file was changed in the meantime."""
    file = Path(move.file)
    if digest_of(files.read(file, limit=MAX_FILE_SIZE)) != move.before:
        _remove_staged(move.staged)
    elif move.staged:
        with contextlib.suppress(FileNotFoundError):
            Path(move.staged).replace(file)
    else:
        file.unlink(missing_ok=True)


def _write_error_message(root: Path, error: OSError) -> str:
    message = f"the directory {root} cannot be written: {describe_os_error(error)}"
    if error.errno in (errno.EROFS, errno.EACCES, errno.EPERM):
        return f"{message}. Change its files at their source, or give the control plane's user write access to the directory"
    return message


def _remove_staged(staged: str) -> None:
    if staged:
        Path(staged).unlink(missing_ok=True)


def _remove_empty_directories(directory: Path) -> None:
    for path, _, _ in os.walk(directory, topdown=False):
        with contextlib.suppress(OSError):
            Path(path).rmdir()
