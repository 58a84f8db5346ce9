"""Notices that a service which the proxy calls itself does not work, for ``meshd check`` and for a metric.

Such services are authorizers, rate limit services, Redis, the servers of key sets, and collectors. One success ends an
outage, so the restart of a service, or the loss of one of its instances, causes no report.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

import trio

from meshd.errors import ProblemKind, RuntimeProblem
from meshd.units import SECONDS

if TYPE_CHECKING:
    from meshd.telemetry.metrics.prometheus import Registry

OUTAGE_DELAY: Final = 10 * SECONDS
"""An outage is reported after this time without a success. The report needs up to 10 more seconds to arrive."""
FAILURE_TTL: Final = 75 * SECONDS
"""A report ends this long after the last failure, because the service may no longer be needed. Key sets are requested
again after a minute."""
MIN_WAIT: Final = 2 * SECONDS
"""A request that its client cancels after this time counts as a failure."""
CHECK_INTERVAL: Final = 1 * SECONDS

StartTask = Callable[[Callable[[], Awaitable[None]]], Callable[[], None]]
"""The method ``BackgroundTasks.start``."""


class Dependency:
    """The recent requests to one service. Each ``begin`` needs one ``end`` or ``cancel``."""

    __slots__ = ("failed_at", "is_reported", "kind", "problem", "running", "waiting_since")

    def __init__(self) -> None:
        self.kind = ProblemKind.NEEDED_SERVICE
        self.is_reported = True
        """False if the caller reports the problem itself, so that only the metric shows the outage."""
        self.running = 0
        self.waiting_since = math.inf
        """When the first request after the last success began."""
        self.failed_at = -math.inf
        self.problem = ""

    def begin(self, now: float) -> None:
        """A request begins."""
        self.running += 1
        self.waiting_since = min(self.waiting_since, now)

    def end(self, now: float, problem: str = "") -> None:
        """A request has succeeded, or has failed with this problem."""
        self.running -= 1
        self.problem = problem
        if problem:
            self.failed_at = now
            self.waiting_since = min(self.waiting_since, now)
        else:
            self.failed_at, self.waiting_since = -math.inf, now if self.running else math.inf

    def cancel(self, now: float, started: float) -> None:
        """The result of a request is no longer needed."""
        if now - self.waiting_since >= MIN_WAIT and now - started >= MIN_WAIT:
            self.end(now, "it does not respond")
            return
        self.running -= 1
        if not (self.running or self.problem):
            self.waiting_since = math.inf


class Outages:
    """The services that one process calls. ``report_problem`` is that of ``EngineDependencies``."""

    def __init__(self, start: StartTask, registry: Registry, report_problem: Callable[[RuntimeProblem], None]) -> None:
        self._start = start
        self._registry = registry
        self._report_problem = report_problem
        self._dependencies: dict[str, Dependency] = {}
        self._reported: dict[str, tuple[ProblemKind, str]] = {}
        self._stop: Callable[[], None] = lambda: None

    def begin(self, name: str, now: float, *, optional: bool = False) -> Dependency:
        """Count a new request to a service. ``optional``: whether clients get their responses without this service."""
        dependency = self._dependencies.get(name)
        if dependency is None:
            if not self._dependencies:
                self._stop = self._start(self._watch)
            dependency = self._dependencies[name] = Dependency()
        dependency.kind = ProblemKind.OPTIONAL_SERVICE if optional else ProblemKind.NEEDED_SERVICE
        dependency.begin(now)
        return dependency

    async def _watch(self) -> None:
        """Report until there are no recent requests, so that an idle proxy has no timer."""
        gauge = self._registry.gauge(
            "meshd_dependency_down", "Above 0 while a service that the proxy calls does not work.", ("dependency",)
        )
        while self._dependencies:
            await trio.sleep(CHECK_INTERVAL)
            now = trio.current_time()
            self._dependencies = {
                name: each
                for name, each in self._dependencies.items()
                if each.running or now - each.failed_at < FAILURE_TTL
            }
            outages = {
                name: (each.kind, f"{name}: {each.problem or 'it does not respond'}" if each.is_reported else "")
                for name, each in self._dependencies.items()
                if now - each.waiting_since >= OUTAGE_DELAY
            }
            for name, (kind, _) in self._reported.items():
                if name not in outages or outages[name][0] != kind:
                    self._report_problem(RuntimeProblem(kind, name, ""))
                    gauge.labels(name).set(0)
            for name, (kind, problem) in outages.items():
                if self._reported.get(name) != (kind, problem):
                    self._report_problem(RuntimeProblem(kind, name, problem))
                    gauge.labels(name).set(1)
            self._reported = outages
        self._stop()
