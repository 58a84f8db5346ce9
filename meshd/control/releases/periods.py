"""Collects the reports about a service until all of its callers have sent one. Pure.

A single report shows only one caller, which may fail at every version.
"""

from __future__ import annotations

import math
from typing import Final

import attrs

from meshd.control.releases.reports import Report
from meshd.control.releases.verdict import Sample

CALLER_MEMORY: Final = 3
"""The report intervals without a call after which a period no longer waits for a proxy."""


@attrs.frozen
class Period:
    """The calls of all callers. ``begin``: the start of the earliest report, in seconds since the epoch."""

    calls: Report
    begin: float


@attrs.define
class Periods:
    """The open period of one service. ``now`` is in seconds on a monotonic clock."""

    _called_at: dict[object, float] = attrs.field(factory=dict)
    _missing: set[object] = attrs.field(factory=set)
    _calls: Report = attrs.field(factory=dict)
    _begin: float = math.inf
    _opened: float = math.inf

    def add(self, proxy: object, report: Report, begin: float, now: float) -> None:
        """Add the report of a proxy, which is empty if it has not called the service."""
        self._missing.discard(proxy)
        if not report:
            return
        self._called_at[proxy] = now
        self._begin, self._opened = min(self._begin, begin), min(self._opened, now)
        for key, sample in report.items():
            self._calls[key] = self._calls.get(key, Sample()) + sample

    def close(self, now: float, interval: float) -> Period | None:
        """Return the period if it is complete, and open the next one. ``interval``: the seconds between two reports."""
        if not self._calls or (self._missing and now - self._opened < interval):
            return None
        period = Period(self._calls, self._begin)
        self._called_at = {proxy: at for proxy, at in self._called_at.items() if now - at <= CALLER_MEMORY * interval}
        self._missing, self._calls = set(self._called_at), {}
        self._begin = self._opened = math.inf
        return period
