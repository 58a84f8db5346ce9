"""Selects the services in which the rules search for new symptoms. Pure.

The search takes milliseconds for each service, which is too much for a thousand services after each report. So each
report is only compared with a moving average, and a service is searched once it has a few more bad calls than that.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Mapping
from typing import Final

import attrs

from meshd.control.graph.builder import (
    ERRORS,
    FIRST_BUCKET,
    GIVEN_UP,
    HANGING,
    HOUR,
    MINUTE,
    REDIRECTED,
    REFUSED,
    REJECTED,
    REQUESTS,
    WAITING,
    Counters,
    Report,
    add_counters,
)
from meshd.protocol.messages.graph import BOUNDS, SERVER

THRESHOLD: Final = 3.0
"""The additional bad calls. A symptom needs more."""
TOLERANCE: Final = 1.5
MIN_TOLERATED_SHARE: Final = 0.001
MAX_TOLERATED_FAILURES: Final = 0.1
"""A service that has failed from its start has no better average."""
AVERAGE_PERIOD: Final = 10.0 * MINUTE
MAX_AVERAGES: Final = 20_000
"""Beyond this number, only those with recent calls are kept."""
_LEVELS: Final = (100.0, 200.0, 400.0, 800.0, 1_600.0, 3_150.0, 6_300.0, 16_000.0, 60_000.0)
"""Milliseconds. The calls above each of them are a kind of bad calls."""

_FAILURES: Final = 0
_KINDS: Final = {
    ERRORS: (_FAILURES,),
    HANGING: (1,),
    WAITING: (1,),
    GIVEN_UP: (1,),
    REFUSED: (2,),
    REJECTED: (2,),
    REDIRECTED: (3,),
} | {
    FIRST_BUCKET + index: tuple(range(4, 4 + bisect_left(_LEVELS, bound)))
    for index, bound in enumerate(BOUNDS)
    if bound > _LEVELS[0]
}
"""The kinds of bad calls in each counter."""


@attrs.define(eq=False)
class _Average:
    """The calls to one workload, as one end reports them."""

    updated_at: float
    calls: float = 0.0
    bad: dict[int, float] = attrs.Factory(dict)
    scores: dict[int, float] = attrs.Factory(dict)
    """By kind: the recent bad calls above the average."""

    def add(self, counters: Counters, now: float) -> bool:
        """Add the calls of a report. Return whether they are worse than the average."""
        bad: dict[int, int] = {}
        for counter in _KINDS.keys() & counters.keys():
            for kind in _KINDS[counter]:
                bad[kind] = bad.get(kind, 0) + counters[counter]
        calls = counters.get(REQUESTS, 0) + counters.get(HANGING, 0) + counters.get(WAITING, 0)
        is_worse = False
        for kind in bad.keys() | self.scores.keys():
            is_worse |= self._add_score(kind, bad.get(kind, 0) - calls * self._tolerated_share(kind))
        self._decay(now)
        self.calls += calls
        for kind, count in bad.items():
            self.bad[kind] = self.bad.get(kind, 0.0) + count
        return is_worse

    def _tolerated_share(self, kind: int) -> float:
        usual = self.bad.get(kind, 0.0) / self.calls if self.calls else 0.0
        tolerated = min(TOLERANCE * usual, (1 + 2 * usual) / 3) + MIN_TOLERATED_SHARE
        return min(tolerated, MAX_TOLERATED_FAILURES) if kind == _FAILURES else tolerated

    def _add_score(self, kind: int, excess: float) -> bool:
        score = self.scores.pop(kind, 0.0) + excess
        if score > 0:
            self.scores[kind] = min(score, 2 * THRESHOLD)
        return excess > 0 and score >= THRESHOLD

    def _decay(self, now: float) -> None:
        if now - self.updated_at < MINUTE:
            return
        factor = math.exp((self.updated_at - now) / AVERAGE_PERIOD)
        self.updated_at = now
        self.calls *= factor
        self.bad = {kind: count * factor for kind, count in self.bad.items()}


class Screening:
    """Reads all reports, and remembers which workloads have got worse."""

    def __init__(self) -> None:
        self._averages: dict[tuple[str, bool, bool], _Average] = {}
        self._worse: dict[str, float] = {}
        self._due = 0.0

    def add(self, report: Report) -> None:
        """Read a report."""
        if report.now >= self._due:
            self._expire(report.now)
        reporter = report.reporter
        if reporter.kind == "gateway":
            # The calls to a site without a route have a new target, whose average knows nothing better.
            total: Counters = {}
            for row, counters in report.rows:
                add_counters(total, counters if row.protocol != "tcp" else {})
            self._add((reporter.id, True, False), total, report.now)
        for row, counters in report.rows:
            is_tcp, is_server = row.protocol == "tcp", row.way == SERVER
            if is_tcp:
                counters = {counter: counters.get(counter, 0) for counter in (REQUESTS, ERRORS)}  # noqa: PLW2901
            target = reporter.id if is_server else row.service or f"{row.namespace}/{row.workload}"
            if self._add((target, is_server, is_tcp), counters, report.now) and reporter.kind == "gateway":
                self._worse[reporter.id] = report.now

    def _add(self, key: tuple[str, bool, bool], counters: Counters, now: float) -> bool:
        """``key``: the target, whether it has reported the calls itself, and whether they are TCP."""
        average = self._averages.get(key)
        if average is None:
            average = self._averages[key] = _Average(now)
        is_worse = average.add(counters, now)
        if is_worse:
            self._worse[key[0]] = now
        return is_worse

    def worse_since(self, moment: float) -> Mapping[str, float]:
        """Return the hosts of services and the IDs of workloads with a worse report since then, and forget the others."""
        self._worse = {target: at for target, at in self._worse.items() if at >= moment}
        return self._worse

    def _expire(self, now: float) -> None:
        # An application may call any number of hosts.
        self._due = now + MINUTE
        keep_since = now - (HOUR if len(self._averages) < MAX_AVERAGES else 2 * MINUTE)
        self._averages = {key: each for key, each in self._averages.items() if each.updated_at >= keep_since}
