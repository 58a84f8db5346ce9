"""Gives each change of a file a deadline, so that a stalled disk has the same effect as a full one.

A system call cannot be interrupted. So another thread makes it, and the caller gives up after its timeout. Until that
call returns, later changes of the same file system fail, which keeps their order and bounds the number of threads.

A task calls code that only writes files with ``run_write`` (``net/writes.py``). Code that writes in the middle of a
decision stays in the event loop, so that its state has one owner.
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
"""Seconds for one change. A slow disk can need seconds for each flush, and must still work."""
LOOP_WRITE_TIMEOUT: Final = 1.0
"""Seconds for which the event loop waits for a change to begin, or for one whose data can stay in memory."""
WAIT_STEPS: Final = 10
"""A wait has several steps, so that a pause of the whole process uses up only one of them."""

T = TypeVar("T")
StartThread = Callable[[Callable[[], object], Callable[[object], None]], None]


class DiskStalled(OSError):
    """The disk has not completed a change in time."""

    def __init__(self, directory: Path, *, has_begun: bool = False) -> None:
        super().__init__(errno.ETIMEDOUT, "the disk does not respond", str(directory))
        self.has_begun = has_begun
        """Whether the change may take effect later."""


class _ThreadState(threading.local):
    may_block = False


THREAD: Final = _ThreadState()


class _Change(Generic[T]):
    def __init__(self, directory: Path, function: Callable[[], T], undo: Callable[[T], object] | None) -> None:
        self.directory, self._function, self._undo = directory, function, undo
        self.started_at = perf_counter()
        self.device: int | None = None
        self.has_begun = self.is_abandoned = False
        self._lock = threading.Lock()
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
            with self._lock:
                self.has_begun = not self.is_abandoned
            if self.has_begun:
                self.result = self._function()
                self._undo_if_abandoned()
        except Exception as error:  # noqa: BLE001 - the caller raises it
            self.error = error
        finally:
            THREAD.may_block = False

    def wait(self, begin_timeout: float, timeout: float) -> bool:
        """Return whether the change has ended in time. Otherwise it is abandoned."""
        if self._wait_done(begin_timeout):
            return True
        with self._lock:
            self.is_abandoned = not self.has_begun
        if self.has_begun and not self._wait_done(timeout - begin_timeout):
            self.is_abandoned = True
        return not self.is_abandoned

    def _wait_done(self, timeout: float) -> bool:
        return any(self.done.wait(timeout / WAIT_STEPS) for _ in range(WAIT_STEPS))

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
        timeout = timeout or WRITE_TIMEOUT
        begin_timeout = min(timeout, self.loop_timeout) if is_loop else timeout
        self._wait_abandoned(directory, begin_timeout, timeout)
        change = _Change(directory, function, undo)
        try:
            self.start_thread(change.run, lambda _: change.done.set())
        except RuntimeError:
            # At the limit for threads, a write that may block is better than none.
            return function()
        if not change.wait(begin_timeout, timeout):
            self._abandoned.add(change)
            raise DiskStalled(directory, has_begun=change.has_begun)
        if change.error is not None:
            raise change.error
        return change.result

    def change_quickly(
        self, directory: Path, function: Callable[[], T], *, undo: Callable[[T], object] | None = None
    ) -> T:
        """The same for data that can stay in memory, so that requests do not wait for a slow disk."""
        return self.change(directory, function, undo=undo, timeout=self.loop_timeout)

    def _wait_abandoned(self, directory: Path, begin_timeout: float, timeout: float) -> None:
        for change in self._abandoned.copy():
            if change.done.is_set():
                self._abandoned.discard(change)
                continue
            is_same_disk = change.device is None or change.device == _device_of(directory)
            deadline = change.started_at + (timeout if change.has_begun else begin_timeout)
            if is_same_disk and not change.done.wait(deadline - perf_counter()):
                raise DiskStalled(directory)


def _device_of(directory: Path) -> int:
    while directory != directory.parent:
        with suppress(OSError):
            return directory.stat().st_dev
        directory = directory.parent
    return directory.stat().st_dev


DISKS: Final = Disks()
