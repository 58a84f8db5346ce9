"""The clock of a process for Trio, which lets the poller of ``net/poller.py`` do the waiting.

When no task can run, Trio calls ``Clock.deadline_to_sleep_time``, and then sleeps for this time in its own epoll.
``PollingClock`` waits inside this call instead, and returns 0. This wait must also end for Trio's own events: signals,
threads, and ``wait_readable``. An epoll is readable while it has events, so the poller watches Trio's descriptor. It
never reads or changes it. Trio does not publish the number, but the kernel lists it. If the probe fails, Trio waits.
"""

from __future__ import annotations

import contextlib
import os
import select
import time
from collections.abc import Callable
from typing import Final

import trio

from meshd.internals.switch import Internal

_DESCRIPTORS = "/proc/self/fd"
_PROBE_TIMEOUT: Final = 1.0
"""Seconds. The probe waits only with a Trio that does not call its clock as expected."""


def make_clock() -> MonotonicClock:
    """The best clock for this process. Call this directly before ``trio.run``."""
    return PollingClock() if INTERNAL.is_active else MonotonicClock()


class MonotonicClock(trio.abc.Clock):
    """The monotonic clock of the system. It needs only the documented behaviour of Trio.

    A proxy reads the time several times for each request. Trio's own clock adds a random offset in a Python function,
    which takes three times as long.
    """

    current_time = staticmethod(time.monotonic)  # noqa: TID251 - this is the source of trio.current_time()

    def start_clock(self) -> None:
        """Do nothing."""

    def deadline_to_sleep_time(self, deadline: float) -> float:
        """Seconds for which Trio must still sleep."""
        return deadline - self.current_time()


class PollingClock(MonotonicClock):
    """A clock that can wait. ``trio.testing.wait_all_tasks_blocked`` does not work while ``wait`` is set."""

    def __init__(self) -> None:
        self._other_epolls = _find_epolls()
        self.trio_epoll: int | None = None
        """The descriptor of Trio's epoll, if it is known."""
        self.wait: Callable[[float], None] | None = None
        """Waits until Trio has work, at most until a deadline."""

    def start_clock(self) -> None:
        """Called by Trio after it has created its epoll, and before any task runs."""
        created = _find_epolls() - self._other_epolls
        self.trio_epoll = created.pop() if len(created) == 1 else None

    def deadline_to_sleep_time(self, deadline: float) -> float:
        """Seconds for which Trio must still sleep."""
        if self.wait is None:
            return deadline - self.current_time()
        self.wait(deadline)
        return 0.0


def _find_epolls() -> set[int]:
    epolls = set()
    with contextlib.suppress(OSError):
        for name in os.listdir(_DESCRIPTORS):  # noqa: PTH208 - pathlib is slower, and a process may inherit many sockets
            with contextlib.suppress(OSError):
                if os.readlink(f"{_DESCRIPTORS}/{name}") == "anon_inode:[eventpoll]":  # noqa: PTH115 - as above
                    epolls.add(int(name))
    return epolls


async def _try_waiting(clock: PollingClock) -> bool:
    """Whether Trio calls the clock only when it is idle, has its events in the epoll, and runs a task that was woken."""
    if clock.trio_epoll is None:
        return False
    poll, woken = select.poll(), trio.Event()
    poll.register(clock.trio_epoll, select.POLLIN)
    results: list[bool] = []

    def wait(deadline: float) -> None:
        is_idle = not trio.lowlevel.current_statistics().tasks_runnable
        trio.lowlevel.current_trio_token().run_sync_soon(lambda: None)
        results.append(is_idle and deadline == scope.deadline and bool(poll.poll(0)))
        woken.set()

    with trio.CancelScope() as scope:
        clock.wait = wait
        await trio.lowlevel.checkpoint()
        scope.relative_deadline = _PROBE_TIMEOUT
        await woken.wait()
    clock.wait = None
    return results == [True]


def _probe() -> bool:
    clock = PollingClock()
    return trio.run(_try_waiting, clock, clock=clock)


INTERNAL: Final = Internal("clock", _probe, needs_linux=True)
