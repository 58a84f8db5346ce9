"""Calls functions at a given time. One task serves all timers.

A cancel scope for the deadline of every request would be expensive. So deadlines are entries of one heap, and one
task waits for the earliest. Without entries nothing wakes, and with a ``MockClock`` that jumps, deadlines are exact.

Moving a timer to a later time costs nothing: ``timer.deadline = later`` only sets an attribute, and the heap is
updated at the old time.

Most timers are the deadlines of requests, which are cancelled within milliseconds. So a new timer first waits in a
short list, and enters the heap only if it is still pending when that list is full or a timer is due.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Callable
from contextvars import Context
from itertools import count
from typing import Final

import trio

from meshd.net.owners import Abortable, Owner, abort_owner, name_of, plan_restart, program_context, report_bug

SWEEP_THRESHOLD: Final = 1000
"""Number of cancelled entries below which the heap is not cleaned."""
MAX_RECENT_TIMERS: Final = 256
"""Number of new timers that wait outside of the heap."""


def next_tick(interval: float) -> float:
    """The next multiple of an interval on trio's clock. Periodic checks that use it share their wake-ups."""
    # Without the microsecond, rounding could return a tick that has just been reached.
    return ((trio.current_time() + 1e-6) // interval + 1) * interval


class Timer:
    """One pending call. Created by ``Timers.at``."""

    __slots__ = ("_callback", "_context", "_failures", "_owner", "_timers", "deadline")

    def __init__(
        self,
        deadline: float,
        callback: Callable[[], None],
        owner: Abortable | None = None,
        context: Context | None = None,
    ) -> None:
        self._owner = owner
        self._context = context
        self._failures = 0
        self._timers: Timers | None = None
        """The owner of the heap, when the timer has entered it."""
        self._callback: Callable[[], None] | None = callback
        self.deadline = deadline
        """The time of the call on trio's clock. It may be moved to a later time. For an earlier time, cancel the timer
        and create another one."""

    def cancel(self) -> None:
        """Cancel the call. Idempotent."""
        if self._callback is not None:
            self._callback = self._owner = None
            self.deadline = math.inf
            if self._timers is not None:
                self._timers._forget_one()

    def fire(self) -> None:
        """Make the call now, unless it was cancelled. Only for the owner of the timer."""
        if self._context is None:
            self._call()
        else:
            self._context.run(self._call)

    def _call(self) -> None:
        callback, self._callback = self._callback, None
        owner, self._owner = self._owner, None
        if callback is None:
            return
        try:
            callback()
        except Exception as error:  # noqa: BLE001
            if owner is not None:
                abort_owner(owner, error, name_of(callback))
                return
            report_bug(error, Owner.JOB, name_of(callback))
            if self._timers is not None:
                self._timers._call_again(self, callback)


class Timers:
    """The heap of pending calls; ``run`` belongs in the nursery of the process.

    The called functions are synchronous and quick.

    Args:
        is_shared: Whether several programs use it. Each call then has the log and the problems of its program.
    """

    def __init__(self, *, is_shared: bool = False) -> None:
        self._is_shared = is_shared
        self._recent: list[Timer] = []
        self._heap: list[tuple[float, int, Timer]] = []
        self._cancelled = 0
        self._sleep: trio.CancelScope | None = None
        self._due = math.inf
        self._order = count()

    def at(self, deadline: float, callback: Callable[[], None], owner: Abortable | None = None) -> Timer:
        """Call ``callback`` when trio's clock reaches ``deadline``.

        A bug in it aborts ``owner``. Without an owner it is a background job, and is called again with backoff.
        """
        timer = Timer(deadline, callback, owner, program_context() if self._is_shared else None)
        if len(self._recent) >= MAX_RECENT_TIMERS:
            self._push_recent()
        self._recent.append(timer)
        if deadline < self._due and self._sleep is not None:
            self._sleep.deadline = self._due = deadline
        return timer

    def after(self, seconds: float, callback: Callable[[], None], owner: Abortable | None = None) -> Timer:
        """Call ``callback`` in ``seconds``."""
        return self.at(trio.current_time() + seconds, callback, owner)

    def pending(self) -> int:
        """The number of calls that will be made."""
        self._push_recent()
        return len(self._heap) - self._cancelled

    def _call_again(self, timer: Timer, callback: Callable[[], None]) -> None:
        self._push_recent()
        timer._failures += 1
        # A periodic callback may have set its next timer before it failed.
        if not any(entry[2]._callback == callback for entry in self._heap):
            timer._callback = callback
            timer.deadline = trio.current_time() + plan_restart(name_of(callback), timer._failures)
            self._push(timer)

    def _push_recent(self) -> None:
        for timer in self._recent:
            if timer._callback is not None:
                self._push(timer)
        self._recent.clear()

    def _push(self, timer: Timer) -> None:
        timer._timers = self
        heapq.heappush(self._heap, (timer.deadline, next(self._order), timer))

    def _forget_one(self) -> None:
        """Remove cancelled entries when they are the majority."""
        self._cancelled += 1
        if self._cancelled > SWEEP_THRESHOLD and 2 * self._cancelled > len(self._heap):
            self._heap = [entry for entry in self._heap if entry[2]._callback is not None]
            heapq.heapify(self._heap)
            self._cancelled = 0

    async def run(self) -> None:
        """Run the timers until cancelled."""
        while True:
            self._push_recent()
            self._due = self._heap[0][0] if self._heap else math.inf
            with trio.CancelScope(deadline=self._due) as self._sleep:
                await trio.sleep_forever()
            self._sleep = None
            self._fire(trio.current_time())

    def _fire(self, now: float) -> None:
        self._push_recent()
        while self._heap and self._heap[0][0] <= now:
            timer = heapq.heappop(self._heap)[2]
            if timer._callback is None:
                self._cancelled -= 1
                continue
            if timer.deadline > now:
                self._push(timer)
                continue
            timer.fire()
            self._push_recent()
