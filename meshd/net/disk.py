"""Gives each change of a file a deadline, so that a stalled disk has the same effect as a full one.

A system call cannot be interrupted. So another thread makes it, and the caller gives up after its timeout. Until that
call returns, later changes of the same file system fail, which keeps their order and bounds the number of threads.

A task calls code that only writes files with ``run_write`` (``writes.py``). Code that writes in the middle of a
decision stays in the event loop, so that its state has one owner, and has the short timeout.
"""

from __future__ import annotations

import errno
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from time import perf_counter
from typing import Any, Final, Generic, TypeVar

WRITE_TIMEOUT: Final = 10.0
"""Seconds for one change in a worker thread. A busy disk can need seconds for a flush."""
LOOP_WRITE_TIMEOUT: Final = 1.0
"""The same in the event loop. Kubernetes repeats a probe that has failed after this time."""
WAIT_STEPS: Final = 10
"""A wait has several steps, so that a pause of the whole process uses up only one of them."""

T = TypeVar("T")
StartThread = Callable[[Callable[[], object], Callable[[object], None]], None]


class DiskStalled(OSError):
    """The disk has not completed a change in time. If the change has begun, it may take effect later."""

    def __init__(self, directory: Path) -> None:
        super().__init__(errno.ETIMEDOUT, "the disk does not respond", str(directory))


class _ThreadState(threading.local):
    may_block = False


THREAD: Final = _ThreadState()


class _Change(Generic[T]):
    def __init__(self, directory: Path, function: Callable[[], T], undo: Callable[[T], object] | None) -> None:
        self.directory, self._function, self._undo = directory, function, undo
        self.started_at = perf_counter()
        self.device: int | None = None
        self.is_abandoned = False
        self.done = threading.Event()
        self.result: T
        self.error: Exception | None = None

    def run(self) -> None:
        THREAD.may_block = True
        try:
            self.device = _device_of(self.directory)
            # This changes nothing, but waits for a frozen file system. So a change that has failed never begins there.
            with suppress(OSError):
                (self.directory / ".meshd-probe").rmdir()
            if not self.is_abandoned:
                self.result = self._function()
                self._undo_if_abandoned()
        except Exception as error:  # noqa: BLE001 - the caller raises it
            self.error = error
        finally:
            THREAD.may_block = False

    def _undo_if_abandoned(self) -> None:
        if self.is_abandoned and self._undo is not None:
            self._undo(self.result)


class Disks:
    """The file systems of this process."""

    def __init__(self) -> None:
        self.start_thread: StartThread | None = None
        """Set when the process begins to serve. Until then, and in commands, callers wait as long as it takes."""
        self.loop_timeout = LOOP_WRITE_TIMEOUT
        self._abandoned: set[_Change[Any]] = set()

    def change(
        self,
        directory: Path,
        function: Callable[[], T],
        *,
        undo: Callable[[T], object] | None = None,
        timeout: float = 0.0,
    ) -> T:
        """Call a function that changes something in a directory, and uses no mutable state.

        ``undo`` gets a result that has come too late.

        Raises:
            DiskStalled: it has not returned in time, or an earlier one still runs.
        """
        if self.start_thread is None or THREAD.may_block:
            return function()
        is_loop = threading.current_thread() is threading.main_thread()
        timeout = timeout or (self.loop_timeout if is_loop else WRITE_TIMEOUT)
        self._wait_abandoned(directory, timeout)
        change = _Change(directory, function, undo)
        try:
            self.start_thread(change.run, lambda _: change.done.set())
        except RuntimeError:
            # At the limit for threads, a write that may block is better than none.
            return function()
        if not any(change.done.wait(timeout / WAIT_STEPS) for _ in range(WAIT_STEPS)):
            change.is_abandoned = True
            self._abandoned.add(change)
            raise DiskStalled(directory)
        if change.error is not None:
            raise change.error
        return change.result

    def _wait_abandoned(self, directory: Path, timeout: float) -> None:
        for change in self._abandoned.copy():
            if change.done.is_set():
                self._abandoned.discard(change)
                continue
            is_same_disk = change.device is None or change.device == _device_of(directory)
            if is_same_disk and not change.done.wait(change.started_at + timeout - perf_counter()):
                raise DiskStalled(directory)


def _device_of(directory: Path) -> int:
    while directory != directory.parent:
        with suppress(OSError):
            return directory.stat().st_dev
        directory = directory.parent
    return directory.stat().st_dev


DISKS: Final = Disks()
