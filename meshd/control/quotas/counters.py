"""Counts quotas and shared rate limits for the whole mesh, and saves used quotas to disk.

Each line of the file contains the latest value of one key: ``["Quota default/plans", "alice", 1795392000, 117]``.
Invalid lines, for example after a crash, are skipped.

``SharedQuotas`` is also a ``LeaseStore`` for proxies in the same process.
"""

from __future__ import annotations

import errno
import json
import logging
import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from json.encoder import encode_basestring_ascii as quoted
from pathlib import Path
from typing import Any, Final

import trio

from meshd.certs import files
from meshd.control.autosave import save_on_change
from meshd.control.quotas.leases import Accounts, Row
from meshd.errors import ConfigError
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
"""Seconds between two checks of the file's size."""


class QuotaUsageFile:
    """The file. Changes are appended, and it is rewritten when most of its lines are outdated."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._size = 0
        self._max_size = MIN_REWRITE_SIZE

    @property
    def is_long(self) -> bool:
        """Whether most of the lines are outdated."""
        return self._size > self._max_size

    def read(self) -> Iterator[Row]:
        """Yield the rows of earlier processes. Later rows replace earlier ones. An unreadable file is ignored."""
        try:
            data = files.read(self._path, limit=MAX_FILE_SIZE) or b""
        except OSError as error:
            log.warning(
                "the stored use of quotas cannot be read and is ignored",
                extra={"file": str(self._path), "error": str(error)},
            )
            return
        self._size = len(data)
        invalid = 0
        for row in map(_parse_row, _parse_lines(data)):
            if row is None:
                invalid += 1
            else:
                yield row
        if invalid:
            log.warning(
                "invalid lines in the stored use of quotas are ignored",
                extra={"file": str(self._path), "lines": invalid},
            )

    def add(self, rows: Iterable[Row]) -> None:
        """Append changes.

        Raises:
            OSError: the disk rejected the write.
        """
        if not self._size:
            self._make_directory()
        # After a full disk or a crash the last line may be incomplete. The next row must begin on a line of its own.
        data = b"\n" + encode_rows(rows)
        descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
        try:
            written = os.write(descriptor, data)
            self._size += written
            if written != len(data):
                raise OSError(errno.ENOSPC, "No space left on device", str(self._path))
            # macOS has only fsync.
            getattr(os, "fdatasync", os.fsync)(descriptor)
        finally:
            os.close(descriptor)

    def replace(self, data: bytes) -> None:
        """Replace the file by these lines.

        Raises:
            OSError: the disk rejected the write. The old file stays.
        """
        files.write(self._path, data)
        self._size, self._max_size = len(data), max(MIN_REWRITE_SIZE, 3 * len(data))

    def _make_directory(self) -> None:
        try:
            files.ensure_directory(self._path.parent)
        except ConfigError as error:
            raise OSError(errno.EACCES, error.message, str(self._path.parent)) from error


def encode_rows(rows: Iterable[Row]) -> bytes:
    """Return rows in the format of the file."""
    text = [f"[{quoted(each.name)}, {quoted(each.key)}, {each.begun}, {each.used}]\n" for each in rows]
    return "".join(text).encode("ascii")


def read_rows(data: bytes) -> Iterator[Row]:
    """Parse the lines of the file. Invalid lines are skipped."""
    return filter(None, map(_parse_row, _parse_lines(data)))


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


def _parse_row(row: Any) -> Row | None:
    match row:
        case [str(name), str(key), int(begun), int(used)]:
            return Row(name, key, begun, used)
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
        self._wall_clock = wall_clock
        self._file = QuotaUsageFile(path) if path is not None else None
        self.accounts = Accounts()
        if self._file is not None:
            self.accounts.restore(self._file.read())
        self._changed = trio.Event()
        self._unsaved: dict[tuple[str, str], Row] = {}
        self._during_rewrite: dict[tuple[str, str], Row] | None = None
        """The changes since the control plane began to rewrite the file."""

    async def request_leases(self, allowance: Allowance, reports: Sequence[LeaseReport]) -> Sequence[Lease]:
        await trio.lowlevel.checkpoint()
        return self.lend(allowance, reports)

    def lend(self, allowance: Allowance, reports: Sequence[LeaseReport]) -> tuple[Lease, ...]:
        """Respond to holders as ``request_leases`` does, but without a checkpoint."""
        leases = self.accounts.request_leases(allowance, reports, trio.current_time(), self._wall_clock())
        if allowance.period:
            self._changed.set()
        return leases

    def reset(self, allowance: Allowance, key: str) -> bool:
        """Reset a budget's key. Return False if it has no use."""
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
        # Both tasks handle the expected error: the disk rejects writes.
        async with trio.open_nursery() as nursery:
            nursery.start_soon(save_on_change, lambda: self._changed, self._save, "quotas")
            next_cleanup = trio.current_time() + MINUTES
            while True:
                await trio.sleep(CHECK_INTERVAL)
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
                "a shared limit has too many consumers; those with the lowest use begin again at zero",
                extra={"limit": name, "consumers": count},
            )
        self.accounts.evicted.clear()

    def _save(self) -> None:
        self._changed = trio.Event()
        changes = {(row.name, row.key): row for row in self.accounts.take_changes()}
        self._unsaved |= changes
        if self._during_rewrite is not None:
            self._during_rewrite |= changes
        if self._unsaved and self._file is not None:
            self._file.add(self._unsaved.values())
            self._unsaved = {}

    async def _rewrite(self, file: QuotaUsageFile) -> None:
        """Rewrite the file in slices, so that proxies do not wait for a hundred thousand lines."""
        self._during_rewrite = {}
        try:
            pieces = []
            for rows in self.accounts.slices():
                pieces.append(encode_rows(rows))
                await trio.lowlevel.checkpoint()
            file.replace(b"".join((*pieces, encode_rows(self._during_rewrite.values()))))
        except OSError as error:
            log.warning("the file with the use of quotas cannot be rewritten", extra={"error": error.strerror})
        finally:
            self._during_rewrite = None
