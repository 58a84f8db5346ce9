"""Runs writes in a thread, so that a stalled disk or reader cannot stop the event loop.

The caller waits a moment for each write. So on a healthy machine the data is written when the call returns, and a
crash loses nothing. These waits have a budget, and there is none while the thread is behind.
"""

from __future__ import annotations

import atexit
import math
import threading
from collections.abc import Callable, Hashable
from contextlib import suppress
from contextvars import Context, copy_context
from time import perf_counter
from typing import ClassVar, Final, TypeVar

import trio

from meshd.disk.deadlines import DISKS, THREAD
from meshd.net.owners import Owner, report_bug

MAX_WRITE_WAIT: Final = 0.05
"""Seconds. A write to the page cache needs microseconds, and a flush to an SSD a few milliseconds."""
MAX_WAIT_SHARE: Final = 0.05
"""The share of the time that callers may wait for one thread."""
EXIT_TIMEOUT: Final = 2.0
"""Seconds for which a process that ends waits for one thread."""

T = TypeVar("T")


def limit_writes() -> None:
    """Give each change of a file a deadline from now on, because the process serves."""
    if WriteThread.enabled:
        DISKS.start_thread = trio.lowlevel.start_thread_soon


async def run_write(write: Callable[[], T], limiter: trio.CapacityLimiter | None = None) -> T:
    """Run a function that writes with ``DISKS`` in a worker thread, and wait for its result.

    Cancellation: is delayed, so the caller knows whether the data is written.
    """
    if not WriteThread.enabled:
        return write()
    with trio.CancelScope(shield=True):
        return await trio.to_thread.run_sync(write, limiter=limiter)
    raise AssertionError("nothing cancels this scope")


class WriteThread:
    """Runs functions in their order. The thread starts with the first one."""

    enabled: ClassVar[bool] = False
    """Set by a long-running process. Otherwise callers write themselves, which also works on virtual time."""

    def __init__(self) -> None:
        self._pending: dict[Hashable, tuple[Context, Callable[[], object]]] = {}
        # Its lock is reentrant, because a signal handler may log.
        self._condition = threading.Condition()
        self._busy_since = math.inf
        self._is_started = self._is_closed = False
        self._budget, self._budget_at = MAX_WRITE_WAIT, perf_counter()
        self._token: trio.lowlevel.TrioToken | None = None

    @property
    def is_idle(self) -> bool:
        """Whether all functions have returned."""
        return self._busy_since == math.inf

    def is_stalled(self, seconds: float) -> bool:
        """Whether the current function has run for this long."""
        return perf_counter() - self._busy_since >= seconds

    def submit(self, key: Hashable, write: Callable[[], object]) -> None:
        """Run a function that handles its ``OSError``. It replaces a waiting one with the same key, which bounds memory.

        The sidecars of a process share ``STATE_WRITES``, so a key must say whose file is written.
        """
        if not self.enabled or not self._enqueue(key, write):
            write()

    def _enqueue(self, key: Hashable, write: Callable[[], object]) -> bool:
        with suppress(RuntimeError):
            self._token = trio.lowlevel.current_trio_token()
        with self._condition:
            # Under the same lock, because after ``close`` a thread ends as soon as it finds no work.
            if not self._start():
                return False
            self._pending[key] = (copy_context(), write)
            self._condition.notify_all()
            if self.is_idle:
                now = self._busy_since = perf_counter()
                budget = min(MAX_WRITE_WAIT, self._budget + (now - self._budget_at) * MAX_WAIT_SHARE)
                self.join(budget)
                self._budget_at = perf_counter()
                self._budget = max(0.0, budget - (self._budget_at - now))
        return True

    def join(self, timeout: float = EXIT_TIMEOUT) -> None:
        """Block until the thread is idle, at most for this time."""
        with self._condition:
            self._condition.wait_for(lambda: self.is_idle, timeout)

    async def wait_idle(self, patience: float = math.inf) -> bool:
        """Return True when the thread is idle, or False when it has been stalled for ``patience`` seconds."""
        pause = 0.001
        while not self.is_idle:
            if self.is_stalled(patience):
                return False
            await trio.sleep(pause)
            pause = min(1.5 * pause, 0.1)
        return True

    def close(self) -> None:
        """End the thread after the waiting functions."""
        with self._condition:
            self._is_closed = True
            self._condition.notify_all()

    def _start(self) -> bool:
        # At the limit for threads, a write that may block is better than none.
        with suppress(RuntimeError):
            if not self._is_started:
                threading.Thread(target=self._run, name="writes", daemon=True).start()
                self._is_started = True
                atexit.register(self.join)
        return self._is_started

    def _run(self) -> None:
        THREAD.may_block = True
        while (entry := self._take()) is not None:
            self._call(*entry)
            # An idle thread must not keep the data.
            del entry

    def _call(self, context: Context, write: Callable[[], object]) -> None:
        """Log lines and bugs belong to the program that has submitted the function."""
        try:
            context.run(write)
        except Exception as error:  # noqa: BLE001
            if self._token is not None:
                with suppress(trio.RunFinishedError):
                    self._token.run_sync_soon(context.run, report_bug, error, Owner.JOB, "write")

    def _take(self) -> tuple[Context, Callable[[], object]] | None:
        with self._condition:
            while not self._pending:
                self._busy_since = math.inf
                self._condition.notify_all()
                if self._is_closed:
                    self._is_started = False
                    atexit.unregister(self.join)
                    return None
                self._condition.wait()
            self._busy_since = perf_counter()
            return self._pending.pop(next(iter(self._pending)))


STATE_WRITES: Final = WriteThread()
"""For the state directory of a proxy or node agent."""
_RELEASES: Final = WriteThread()


def release_file(close: Callable[[], object]) -> None:
    """Close a file without a name in a thread. This frees its blocks, so it needs the disk."""

    def release() -> None:
        with suppress(OSError):
            close()

    _RELEASES.submit(release, release)
