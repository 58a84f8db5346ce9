"""Collects the reports about a service until all of its callers have sent one. Pure.

A single report shows only one caller, which may fail at every version. Even a whole period has a varying part of
such a caller's requests, because proxies report at different times. So its failures are left out.
"""

from __future__ import annotations

import math
from typing import Final, TypeVar

import attrs

from meshd.control.guards.verdict import Limits, Sample, Verdict, compare_outcomes
from meshd.features.rollouts.releases.reports import Report

K = TypeVar("K")

MAX_SILENT_INTERVALS: Final = 3
"""The report intervals without a call after which a period no longer waits for a proxy."""
CALLER_MEMORY: Final = 600.0
"""Seconds for which the outcomes of a silent caller are kept. A job may call only every few minutes."""
REMEMBERED_CALLS: Final = 200.0
"""The weight of a caller's earlier calls beside those of a new report."""
OWN_PROBLEM: Final = Limits(error_increase=0.1)
"""How much worse than the others a caller must fare to have a problem of its own."""


@attrs.frozen
class Period:
    """The calls of all callers. ``begin``: the start of the earliest report, in seconds since the epoch."""

    calls: Report
    begin: float


@attrs.define
class _Caller:
    called_at: float = 0.0
    pending: Report = attrs.field(factory=dict)
    """Its calls in the open period."""
    outcomes: dict[str, Sample] = attrs.field(factory=dict)
    """Its recent calls to the last two versions."""

    def add(self, report: Report, now: float) -> None:
        self.called_at = now
        _add_calls(self.pending, report)
        outcomes = {
            version: calls.scaled(min(calls.requests, REMEMBERED_CALLS)) for version, calls in self.outcomes.items()
        }
        for (version, _), calls in report.items():
            outcomes[version] = outcomes.pop(version, Sample()) + Sample(calls.requests, calls.failed, calls.rejected)
        self.outcomes = dict(list(outcomes.items())[-2:])

    def has_own_problem(self, totals: dict[str, Sample]) -> bool:
        """Whether its calls fail alike at two versions, and more often than those of the other callers."""
        if len(self.outcomes) < 2:
            return False
        first, second = self.outcomes.values()
        if not (first.bad and second.bad):
            return False
        if max(compare_outcomes(first, second), compare_outcomes(second, first)).verdict >= Verdict.SUSPECT:
            return False
        for version, own in self.outcomes.items():
            total = totals.get(version, own)
            others = Sample(total.requests - own.requests, total.bad - own.bad)
            if compare_outcomes(others, Sample(own.requests, own.bad), OWN_PROBLEM).verdict is Verdict.WORSE:
                return True
        return False


@attrs.define
class Periods:
    """The open period of one service. ``now`` is in seconds on a monotonic clock."""

    _callers: dict[object, _Caller] = attrs.field(factory=dict)
    _missing: set[object] = attrs.field(factory=set)
    _begin: float = math.inf
    _opened: float = math.inf

    def add(self, proxy: object, report: Report, begin: float, now: float) -> None:
        """Add the report of a proxy, which is empty if it has not called the service."""
        self._missing.discard(proxy)
        if report:
            self._callers.setdefault(proxy, _Caller()).add(report, now)
            self._begin, self._opened = min(self._begin, begin), min(self._opened, now)

    def close(self, now: float, interval: float) -> Period | None:
        """Return the period if it is complete, and open the next one. ``interval``: the seconds between two reports."""
        if math.isinf(self._opened) or (self._missing and now - self._opened < interval):
            return None
        period = Period(self._take_calls(), self._begin)
        self._begin = self._opened = math.inf
        silences = {proxy: now - caller.called_at for proxy, caller in self._callers.items()}
        self._callers = {proxy: caller for proxy, caller in self._callers.items() if silences[proxy] <= CALLER_MEMORY}
        self._missing = {proxy for proxy, silence in silences.items() if silence <= MAX_SILENT_INTERVALS * interval}
        return period

    def _take_calls(self) -> Report:
        totals: dict[str, Sample] = {}
        for caller in self._callers.values():
            _add_calls(totals, caller.outcomes)
        calls: Report = {}
        for caller in self._callers.values():
            report, caller.pending = caller.pending, {}
            if report and caller.has_own_problem(totals):
                report = {key: _without_failures(sample) for key, sample in report.items()}
            _add_calls(calls, report)
        return calls


def _add_calls(total: dict[K, Sample], more: dict[K, Sample]) -> None:
    for key, calls in more.items():
        if calls:
            total[key] = total.get(key, Sample()) + calls


def _without_failures(calls: Sample) -> Sample:
    return attrs.evolve(calls, requests=max(0.0, calls.requests - calls.bad), failed=0.0, rejected=0.0)
