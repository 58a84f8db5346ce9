"""Remembers whether proxies send a service any requests that a Rollout can give to a new version. Pure.

Callers without a sidecar reach only ready pods. The clients of a headless service, and routes with a subset, choose the
instance themselves. If there are no other callers, a new version gets no calls, however long it waits.
"""

from __future__ import annotations

import math
from typing import Final

import attrs

from meshd.control.graph.builder import MIN_REPORT_INTERVAL
from meshd.control.releases.periods import CALLER_MEMORY, MAX_SILENT_INTERVALS

MIN_WATCH_TIME: Final = 30.0
"""Seconds until a service counts as quiet. The control plane or the new pod may only just have come back."""


@attrs.frozen
class Reach:
    """Times are seconds on a monotonic clock."""

    watched_since: float = 0.0
    """Since when requests would have been reported."""
    shiftable_at: float = -math.inf
    other_at: float = -math.inf
    """The last reports with calls that a Rollout can shift, and with any others."""
    report_interval: float = MIN_REPORT_INTERVAL

    def with_calls(self, now: float, *, are_shiftable: bool) -> Reach:
        if are_shiftable:
            return attrs.evolve(self, shiftable_at=now)
        return attrs.evolve(self, other_at=now)

    def problem(self, now: float) -> str:
        """Return why a new version would get no requests; "" if it may get some."""
        watch_time = max(MIN_WATCH_TIME, MAX_SILENT_INTERVALS * self.report_interval)
        silence = now - self.shiftable_at
        if min(silence, now - self.watched_since) < watch_time:
            return ""
        if now - self.other_at < watch_time:
            return (
                "no proxy sends requests to it, because its callers have no sidecar or choose the instance themselves"
            )
        return "no proxy sends requests to it" if silence >= CALLER_MEMORY else ""
