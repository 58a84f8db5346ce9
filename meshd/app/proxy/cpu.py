"""Tells ``meshd check`` when the sidecars of a process need nearly a full CPU, and which of them needs most.

One thread runs them all, so they then delay each other. Only a process that is already busy measures each sidecar, and
only for a moment of each interval.
"""

from __future__ import annotations

import logging
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import Context, ContextVar, copy_context
from typing import Final, NamedTuple

import attrs
import trio

from meshd.errors import ProblemKind
from meshd.net.owners import process_problems
from meshd.net.poller import Poller
from meshd.net.shares import OVERLOAD_TTL
from meshd.net.timers import Timer, next_tick
from meshd.units import SECONDS

logger = logging.getLogger(__name__)

INTERVAL: Final = 4 * SECONDS
"""That of ``net/clock_jumps.py``, so that an idle process does not wake more often."""
INTERVALS: Final = 8
"""Their average counts. Thirty sidecars start in less than half of this time."""
BUSY_SHARE: Final = 0.8
MEASURED_TIME: Final = 0.25 * SECONDS
LEAD_FACTOR: Final = 1.25
"""A caller and its callee are often equally busy. The report names another sidecar only if that needs this much more."""
_RESOURCE: Final = "CPU"


@attrs.frozen(eq=False)
class _Sidecar:
    name: str
    context: Context
    """Has its log and its problems."""


_SIDECAR: Final = ContextVar[_Sidecar | None]("sidecar that uses the CPU", default=None)


class _Interval(NamedTuple):
    began: float
    cpu_time: float
    """That of the thread, at the beginning."""
    usage: Counter[str]
    """The measured microseconds, by the name of a sidecar."""


class _Meter(trio.abc.Instrument):
    """Assigns the CPU time since the last step of a task, or the last event of a socket, to the owner of this one."""

    def __init__(self, cpu_time: Callable[[], float], usage: Counter[str]) -> None:
        self._cpu_time = cpu_time
        self._usage = usage
        self._last = cpu_time()

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        self.charge(task.context)

    def charge(self, context: Context) -> None:
        now = self._cpu_time()
        sidecar = context.get(_SIDECAR)
        if sidecar is not None:
            self._usage[sidecar.name] += round((now - self._last) * 1e6)
        self._last = now


class CpuMonitor:
    """Created by a ``SidecarGroup``. It has a timer only while there are several sidecars.

    Args:
        poller: That of the process.
        relief: Advice for the end of the report, or "".
        cpu_time: Returns the CPU seconds of the event loop's thread.
    """

    def __init__(self, poller: Poller, relief: str, cpu_time: Callable[[], float] = time.thread_time) -> None:
        self._poller = poller
        self._relief = relief
        self._cpu_time = cpu_time
        self._context = copy_context()
        """The timers belong to the process."""
        self._sidecars: list[_Sidecar] = []
        self._intervals: deque[_Interval] = deque(maxlen=INTERVALS)
        self._timer: Timer | None = None
        self._reporter: _Sidecar | None = None
        self._is_busy = False

    @contextmanager
    def watch(self, name: str) -> Iterator[None]:
        """Count the current task, and all that it starts, for this name. Its problems may get the report."""
        sidecar = _Sidecar(name, copy_context())
        token = _SIDECAR.set(sidecar)
        self._sidecars.append(sidecar)
        if len(self._sidecars) == 2:
            self._context.run(self._schedule)
        try:
            yield
        finally:
            _SIDECAR.reset(token)
            self._sidecars.remove(sidecar)
            if sidecar is self._reporter or len(self._sidecars) == 1:
                # The earlier measurements no longer describe this process.
                self._withdraw()
                self._intervals.clear()
            if len(self._sidecars) == 1 and self._timer is not None:
                self._timer.cancel()

    def _schedule(self) -> None:
        self._timer = self._poller.timers.at(next_tick(INTERVAL), self._tick)

    def _tick(self) -> None:
        self._schedule()
        intervals = self._intervals
        current = _Interval(trio.current_time(), self._cpu_time(), Counter())
        if len(intervals) == INTERVALS and _is_busy(intervals[0], current):
            self._report(sum((interval.usage for interval in intervals), Counter()))
        else:
            self._is_busy = False
        if intervals and _is_busy(intervals[-1], current):
            self._measure(current.usage)
        intervals.append(current)

    def _measure(self, usage: Counter[str]) -> None:
        if self._poller.after_event is not None:
            # A stall has delayed the end of the last measurement.
            return
        meter = _Meter(self._cpu_time, usage)
        trio.lowlevel.add_instrument(meter)
        self._poller.after_event = meter.charge

        def stop() -> None:
            self._poller.after_event = None
            trio.lowlevel.remove_instrument(meter)

        self._poller.timers.after(MEASURED_TIME, stop)

    def _report(self, usage: Counter[str]) -> None:
        """Only the busiest sidecar reports it, so that the process has one finding."""
        busiest = max(self._sidecars, key=lambda sidecar: usage[sidecar.name])
        if self._reporter is not None and usage[busiest.name] <= LEAD_FACTOR * usage[self._reporter.name]:
            busiest = self._reporter
        problem = (
            f"not enough CPU: several sidecars share a process that uses over {BUSY_SHARE * 100:.0f} % of one CPU, "
            f"and {busiest.name} is the busiest"
        )
        if self._relief:
            problem += f"; {self._relief}"
        if busiest is not self._reporter or not self._is_busy:
            self._withdraw()
            busiest.context.run(logger.warning, "%s", problem)
        self._reporter = busiest
        self._is_busy = True
        busiest.context.run(_set_problem, problem)

    def _withdraw(self) -> None:
        if self._reporter is not None:
            self._reporter.context.run(_set_problem, "")
            self._reporter = None


def _is_busy(earlier: _Interval, later: _Interval) -> bool:
    return later.cpu_time - earlier.cpu_time > BUSY_SHARE * (later.began - earlier.began)


def _set_problem(problem: str) -> None:
    process_problems().set(ProblemKind.OVERLOAD, _RESOURCE, problem, ttl=OVERLOAD_TTL)
