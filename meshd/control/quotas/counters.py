"""Counts quotas and shared rate limits for the whole mesh, and saves used quotas to disk.

Each line of the file contains the latest value of one key: ``["Quota default/plans", "alice", 1795392000, 117]``.
Longer lines have the last report of a holder (``HolderRow``). Invalid lines, for example after a crash, are skipped.

Several processes can use one file: a proxy and its successor, or control planes with a shared directory. Each locks the
file, reads the new lines of the others, and then appends its own.

``SharedQuotas`` is also a ``LeaseStore`` for proxies in the same process.
"""

from __future__ import annotations

import errno
import json
import logging
import os
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from json.encoder import encode_basestring_ascii as quoted
from pathlib import Path
from typing import Any, BinaryIO, Final

import trio

from meshd.control.autosave import Write, save_on_change
from meshd.control.quotas.leases import Accounts, HolderRow, Row
from meshd.disk import files
from meshd.disk.deadlines import DISKS, DiskStalled
from meshd.disk.locks import acquire_lock
from meshd.errors import ConfigError
from meshd.net.owners import run_job
from meshd.protocol.messages.quota import period_at
from meshd.protocol.snapshot.filters import Quota
from meshd.protocol.snapshot.limits import Allowance, Lease, LeaseReport
from meshd.units import MIB, MINUTES

log = logging.getLogger(__name__)


MIN_REWRITE_SIZE: Final = 1 * MIB
"""Bytes. A smaller file is not rewritten."""
MAX_FILE_SIZE: Final = 1024 * MIB
"""The largest file that is read, in bytes: ten million lines."""

QUOTAS_FILE = "quotas.jsonl"
"""The file in the state directory."""
CHECK_INTERVAL = 1.0
"""Seconds between two checks of the file's size and of its new lines."""
LOCK_ATTEMPTS: Final = 50
LOCK_PAUSE: Final = 0.001
"""Seconds. Another process holds the lock only to read and append some lines, unless it hangs."""
TAIL_SIZE: Final = 64
"""The bytes that are read again to recognize the file, because a later file can get the same inode."""


class QuotaUsageFile:
    """The file. Changes are appended, and it is rewritten when most of its lines are outdated."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._size = 0
        """The bytes that this process has read or written."""
        self._inode, self._tail = 0, b""
        self._max_size = MIN_REWRITE_SIZE

    @property
    def is_long(self) -> bool:
        """Whether most of the lines are outdated."""
        return self._size > self._max_size

    def read(self) -> Iterator[Row | HolderRow]:
        """Yield the rows that other processes have written since the last call. Later rows replace earlier ones.

        Raises:
            OSError: the file exists, but cannot be read.
        """
        with suppress(FileNotFoundError, NotADirectoryError), self._path.open("rb") as file:
            yield from self.read_from(file)

    def read_from(self, file: BinaryIO) -> Iterator[Row | HolderRow]:
        """The same for the open file."""
        status = os.fstat(file.fileno())
        if status.st_size > MAX_FILE_SIZE:
            raise OSError(errno.EFBIG, f"larger than {MAX_FILE_SIZE} bytes", str(self._path))
        file.seek(self._size - len(self._tail))
        if status.st_ino != self._inode or file.read(len(self._tail)) != self._tail:
            if self._inode:
                # Another process has rewritten the file.
                self._max_size = max(MIN_REWRITE_SIZE, 3 * status.st_size)
            self._inode, self._size, self._tail = status.st_ino, file.seek(0), b""
        data = file.read()
        # The writer of the last line may not have finished.
        data = data[: data.rfind(b"\n") + 1]
        self._size, self._tail = self._size + len(data), data[-TAIL_SIZE:] or self._tail
        invalid = 0
        for row in map(_parse_row, _parse_lines(data)):
            if row is None:
                invalid += 1
            else:
                yield row
        if invalid:
            log.warning(
                "invalid lines in the stored quota usage are ignored",
                extra={"file": str(self._path), "lines": invalid},
            )

    @contextmanager
    def locked(self) -> Iterator[BinaryIO]:
        """Open or create the file, and let no other process change it.

        Raises:
            OSError: it cannot be opened or locked, or another process keeps the lock.
        """
        if not self._size:
            self._make_directory()
        for _ in range(LOCK_ATTEMPTS):
            descriptor = DISKS.change_quickly(self._path.parent, self._open, undo=os.close)
            with os.fdopen(descriptor, "r+b", buffering=0) as file:
                # The previous owner of the lock may have replaced the file.
                if acquire_lock(descriptor, self._path) and os.fstat(descriptor).st_ino == self._path.stat().st_ino:
                    yield file
                    return
            time.sleep(LOCK_PAUSE)  # noqa: TID251 - the last save runs after the cancellation
        raise OSError(errno.EWOULDBLOCK, "another process has locked the file", str(self._path))

    def _open(self) -> int:
        return os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)

    def add(self, file: BinaryIO, rows: Iterable[Row | HolderRow]) -> None:
        """Append changes to the locked file, after ``read_from``.

        Raises:
            OSError: the disk rejected the write.
        """
        # After a crash the last line may be incomplete. The next row must begin on a line of its own.
        data = b"\n" + encode_rows(rows)
        if DISKS.change_quickly(self._path.parent, lambda: os.write(file.fileno(), data)) != len(data):
            # The written lines would be read as the use at another process.
            file.truncate(self._size)
            raise OSError(errno.ENOSPC, "No space left on device", str(self._path))
        self._size, self._tail = file.tell(), data[-TAIL_SIZE:]

    def flush(self) -> None:
        """Wait until the lines are on the disk. Raises OSError."""
        DISKS.change(self._path.parent, self._flush)

    def _flush(self) -> None:
        with self._path.open("rb") as file:
            # macOS has only fsync.
            getattr(os, "fdatasync", os.fsync)(file.fileno())

    def replace(self, data: bytes) -> None:
        """Replace the file by these lines.

        Raises:
            OSError: the disk rejected the write. The old file stays.
        """
        files.write(self._path, data)
        self._size, self._max_size = len(data), max(MIN_REWRITE_SIZE, 3 * len(data))
        self._inode, self._tail = self._path.stat().st_ino, data[-TAIL_SIZE:]

    def _make_directory(self) -> None:
        try:
            files.ensure_directory(self._path.parent)
        except ConfigError as error:
            raise OSError(errno.EACCES, error.message, str(self._path.parent)) from error


def encode_rows(rows: Iterable[Row | HolderRow]) -> bytes:
    """Return rows in the format of the file."""
    return "".join([f"[{quoted(row.name)}, {quoted(row.key)}, {_encode_values(row)}]\n" for row in rows]).encode(
        "ascii"
    )


def _encode_values(row: Row | HolderRow) -> str:
    if isinstance(row, Row):
        return f"{row.begun}, {row.used}"
    return f"{quoted(row.holder)}, {row.sequence}, {row.used}, {row.holds}"


def read_rows(data: bytes) -> Iterator[Row]:
    """Parse the used amounts in the lines of the file. Other lines are skipped."""
    return (row for row in map(_parse_row, _parse_lines(data)) if isinstance(row, Row))


def _parse_lines(data: bytes) -> Iterable[Any]:
    """Return the value of each line, None for an invalid one."""
    lines = [line for line in data.split(b"\n") if line]
    try:
        # Parsing all lines together is ten times faster, and nearly always works.
        every = json.loads(b"[" + b",".join(lines) + b"]")
    except (ValueError, RecursionError):
        return map(_parse_line, lines)
    return every if len(every) == len(lines) else map(_parse_line, lines)


def _parse_line(line: bytes) -> Any:
    try:
        return json.loads(line)
    except (ValueError, RecursionError):
        return None


def _parse_row(row: Any) -> Row | HolderRow | None:
    match row:
        case [str(name), str(key), int(begun), int(used)]:
            return Row(name, key, begun, used)
        case [str(name), str(key), str(holder), int(sequence), int(used), int(holds)]:
            return HolderRow(name, key, holder, sequence, used, holds)
    return None


class SharedQuotas:
    """Counts shared limits in a control plane, or in a proxy without one. The creator must start ``run``."""

    def __init__(
        self, path: Path | None, wall_clock: Callable[[], float], quotas: Callable[[], tuple[Quota, ...]] = tuple
    ) -> None:
        """Restore the counters of an earlier process.

        Args:
            path: The file for the use of quotas; None: only in memory.
            wall_clock: Seconds since the epoch.
            quotas: Returns all quotas in force.
        """
        self.quotas = quotas
        self.is_relay: Callable[[], bool] = lambda: False
        """Whether this control plane passes reports and resets on to another one."""
        self._wall_clock = wall_clock
        self._file = QuotaUsageFile(path) if path is not None else None
        self.accounts = Accounts()
        self._changed = trio.Event()
        self._during_rewrite: list[Row | HolderRow] | None = None
        """The lines that the file has got since this process began to rewrite it."""
        self._late_rows: set[Row | HolderRow] = set()
        """The rows of a write that has timed out. If they appear in the file, they are not from another process."""
        self._read_problem = ""
        self._read()

    async def request_leases(self, allowance: Allowance, reports: Sequence[LeaseReport]) -> Sequence[Lease]:
        """Count in the file at once, because a proxy and its successor both serve during a takeover."""
        await trio.lowlevel.checkpoint()
        # If the disk fails, the count continues in memory. ``run`` reports the error, and tries again.
        with suppress(OSError), ExitStack() as stack:
            if allowance.period:
                with suppress(OSError):
                    stack.enter_context(self._transaction())
            leases = self.lend(allowance, reports)
        return leases

    def lend(self, allowance: Allowance, reports: Sequence[LeaseReport]) -> tuple[Lease, ...]:
        """Respond to holders. ``run`` writes the changes a moment later."""
        if allowance.period and not self._changed.is_set():
            # Another control plane may have counted until now.
            self._read()
            self._changed.set()
        return self.accounts.request_leases(allowance, reports, trio.current_time(), self._wall_clock())

    def reset(self, allowance: Allowance, key: str) -> bool:
        """Reset a budget's key. Return False if it has no use here."""
        if self.accounts.delta is not None and self.is_relay():
            # The reset arrives with the shared state. A second one would also subtract the later use.
            return False
        self._read()
        self._changed.set()
        return self.accounts.reset(allowance.name, key)

    def period(self, allowance: Allowance) -> tuple[int, int]:
        """Return when the present period of a budget began, and when it ends."""
        return period_at(allowance.period, allowance.time_zone, self._wall_clock())

    def used(self, allowance: Allowance) -> dict[str, int]:
        """Return the present use of each key of a budget."""
        return self.accounts.used(allowance, self._wall_clock())

    async def run(self) -> None:
        """Write changes shortly after they happen, and remove expired counters, until cancelled."""
        try:
            await self._maintain()
        finally:
            # A report can arrive in the same moment as the cancellation.
            if self._changed.is_set():
                with suppress(OSError):
                    self._prepare_save()()

    async def _maintain(self) -> None:
        # Both tasks handle the expected error: the disk rejects writes.
        async with trio.open_nursery() as nursery:
            save = partial(save_on_change, lambda: self._changed, self._prepare_save, "quotas")
            nursery.start_soon(run_job, save)
            next_cleanup = trio.current_time() + MINUTES
            while True:
                await trio.sleep(CHECK_INTERVAL)
                self._read()
                if trio.current_time() >= next_cleanup:
                    next_cleanup += MINUTES
                    self._log_evictions()
                    for _ in self.accounts.prune(trio.current_time(), self._wall_clock()):
                        await trio.lowlevel.checkpoint()
                if self._file is not None and self._file.is_long:
                    await self._rewrite(self._file)

    def _log_evictions(self) -> None:
        for name, count in self.accounts.evicted.items():
            log.warning(
                "a shared limit has too many consumers; those with the lowest usage are reset to zero",
                extra={"limit": name, "consumers": count},
            )
        self.accounts.evicted.clear()

    def _read(self) -> None:
        try:
            self._restore(self._file.read() if self._file is not None else ())
        except OSError as error:
            if str(error) != self._read_problem:
                log.warning("the stored quota usage cannot be read and is ignored", extra={"error": str(error)})
            self._read_problem = str(error)

    def _restore(self, rows: Iterable[Row | HolderRow]) -> None:
        if found := list(rows):
            if self._late_rows:
                self.accounts.mark_stored_late(self._late_rows.intersection(found))
                self._late_rows.difference_update(found)
            self.accounts.restore(found, trio.current_time())
            if self._during_rewrite is not None:
                self._during_rewrite += found

    @contextmanager
    def _transaction(self) -> Iterator[None]:
        """Lock the file and read its new lines. At the end, append the changes. Raises OSError."""
        if self._file is None:
            yield
            return
        with self._file.locked() as file:
            self._restore(self._file.read_from(file))
            self._late_rows.clear()
            yield
            if changes := self.accounts.changes():
                with self._storing():
                    self._file.add(file, changes)
                if self._during_rewrite is not None:
                    self._during_rewrite += changes

    @contextmanager
    def _storing(self) -> Iterator[None]:
        """Record the result of a block that writes the changes."""
        try:
            yield
        except DiskStalled as error:
            if error.has_begun:
                self._late_rows = set(self.accounts.changes())
            raise
        self.accounts.mark_stored()

    def _prepare_save(self) -> Write:
        self._changed = trio.Event()
        with self._transaction():
            pass
        return self._file.flush if self._file is not None else lambda: None

    async def _rewrite(self, file: QuotaUsageFile) -> None:
        """Rewrite the file in slices, so that proxies do not wait for a hundred thousand lines."""
        self._during_rewrite = []
        try:
            pieces = []
            for rows in self.accounts.slices(trio.current_time()):
                pieces.append(encode_rows(rows))
                await trio.lowlevel.checkpoint()
            with self._transaction(), self._storing():
                file.replace(b"".join((*pieces, encode_rows((*self._during_rewrite, *self.accounts.changes())))))
        except OSError as error:
            log.warning("the quota usage file cannot be rewritten", extra={"error": error.strerror})
        finally:
            self._during_rewrite = None
