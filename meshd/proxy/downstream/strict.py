"""Reports the callers that are refused again and again for lack of mutual TLS. They send no request that could fail."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from meshd.errors import ProblemKind, RuntimeProblem
from meshd.net.timers import Timer, Timers
from meshd.units import SECONDS

MIN_REFUSALS: Final = 3
"""Fewer come from a port scan, or from an operator who tests the policy."""
REFUSAL_TTL: Final = 75 * SECONDS
"""A caller is forgotten this long after its last attempt. Prometheus calls once a minute by default."""
MAX_REFUSED_CALLERS: Final = 64


class RefusedCallers:
    """The recently refused callers of one process. ``report_problem`` is that of ``EngineDependencies``."""

    def __init__(self, timers: Timers, report_problem: Callable[[RuntimeProblem], None]) -> None:
        self._timers = timers
        self._report_problem = report_problem
        self._callers: dict[str, tuple[int, Timer]] = {}

    def add(self, address: str, port: int) -> None:
        """Count a refused connection from an address to a port of the application."""
        count = 0
        if address in self._callers:
            count, timer = self._callers[address]
            timer.cancel()
        elif len(self._callers) >= MAX_REFUSED_CALLERS:
            self._forget(min(self._callers, key=lambda each: self._callers[each][0]))
        self._callers[address] = (count + 1, self._timers.after(REFUSAL_TTL, partial(self._forget, address)))
        if count + 1 == MIN_REFUSALS:
            self._report_problem(RuntimeProblem(ProblemKind.REFUSED_CALLER, address, f"{address} calls port {port}"))

    def _forget(self, address: str) -> None:
        count, timer = self._callers.pop(address)
        timer.cancel()
        if count >= MIN_REFUSALS:
            self._report_problem(RuntimeProblem(ProblemKind.REFUSED_CALLER, address, ""))
