"""The ways in which calls can get worse. Each is a share of bad calls, compared as for a release. Pure."""

from __future__ import annotations

import enum
from bisect import bisect_left
from collections.abc import Iterator
from functools import cached_property
from typing import Final, NamedTuple

import attrs

from meshd.control.graph import builder
from meshd.control.graph.builder import FIRST_BUCKET, REQUESTS, WAITING, duration_quantile
from meshd.control.graph.reasons import REASON_COUNTERS
from meshd.control.guards.verdict import MAX_REDIRECTED, Limits, Sample, Verdict, compare_outcomes
from meshd.control.health.incidents.history import Calls
from meshd.protocol.messages import reasons
from meshd.protocol.messages.graph import DURATION_BUCKETS

MIN_USUAL_CALLS: Final = 10
"""With fewer earlier calls, it is unknown what is usual. A route with this many good calls usually works."""
MIN_EXCESS: Final = 3
"""The additional bad calls that a service, or a part of it, needs to be named."""
LATENCY_FACTOR: Final = 3.0
MIN_LATENCY_INCREASE: Final = 100.0
"""Milliseconds. A busy machine adds less, and users hardly notice it."""


class Kind(enum.IntEnum):
    """Of several kinds, the first describes an incident."""

    FAILED = enum.auto()
    HANGING = enum.auto()
    STALLED = enum.auto()
    """Requests hang, and none ends."""
    GIVEN_UP = enum.auto()
    """Clients leave before the response."""
    MISSING = enum.auto()
    """The usual calls are not sent, as to a name that Docker has removed."""
    REJECTED = enum.auto()
    REDIRECTED = enum.auto()
    SLOW = enum.auto()
    """For TCP: the waits for the server are long."""
    EARLY_END = enum.auto()
    SERVER_END = enum.auto()


WAITS: Final = (Kind.HANGING, Kind.STALLED, Kind.SLOW)
"""The kinds that long polls can look like."""
_COUNTERS: Final = {
    Kind.FAILED: (builder.ERRORS,),
    Kind.HANGING: (builder.HANGING,),
    Kind.GIVEN_UP: (builder.GIVEN_UP,),
    Kind.REJECTED: (builder.REFUSED, builder.REJECTED),
    Kind.REDIRECTED: (builder.REDIRECTED,),
    Kind.EARLY_END: (REASON_COUNTERS[reasons.EARLY_END],),
    Kind.SERVER_END: (REASON_COUNTERS[reasons.SERVER_END],),
}
MIN_INCREASES: Final = {
    Kind.FAILED: 0.02,
    Kind.HANGING: 0.05,
    Kind.STALLED: 0.05,
    Kind.GIVEN_UP: 0.05,
    Kind.MISSING: 0.25,
    Kind.REJECTED: 0.05,
    Kind.REDIRECTED: MAX_REDIRECTED,
    Kind.SLOW: 0.05,
    Kind.EARLY_END: 0.25,
    Kind.SERVER_END: 0.25,
}
"""The share of all calls that may always get bad in addition."""


class Share(NamedTuple):
    """The bad calls among all calls."""

    bad: float = 0.0
    total: float = 0.0

    @property
    def value(self) -> float:
        return self.bad / self.total if self.total else 0.0

    @property
    def good(self) -> float:
        return self.total - self.bad

    @property
    def is_known(self) -> bool:
        return self.total >= MIN_USUAL_CALLS

    def excess(self, usual: float) -> float:
        """Return the number of bad calls above a usual share."""
        return self.bad - usual * self.total


@attrs.frozen
class Measure:
    """Tells bad calls from the others."""

    kind: Kind
    limit_ms: float = 0.0
    """For ``SLOW``: one of the bounds of durations."""
    usual_rate: float = 0.0
    """For ``MISSING``: the result of ``count_responses`` per second."""
    with_given_up: bool = False
    """For ``FAILED``: whether requests that were given up count too. A server sees the timeouts of callers that way."""

    def share(self, calls: Calls) -> Share:
        if self.kind is Kind.SLOW:
            first_slow = FIRST_BUCKET + bisect_left(DURATION_BUCKETS, self.limit_ms) + 1
            buckets = [(counter, count) for counter, count in calls.counters.items() if counter >= FIRST_BUCKET]
            slow = sum(count for counter, count in buckets if counter >= first_slow)
            return Share(slow, sum(count for _, count in buckets))
        if self.kind is Kind.STALLED:
            return Share(0.0, calls[REQUESTS]) if calls[REQUESTS] else Share(calls[WAITING], calls[WAITING])
        if self.kind is Kind.MISSING:
            expected, count = self.usual_rate * calls.seconds, count_responses(calls)
            return Share(max(0.0, expected - count), max(expected, count))
        bad = sum(calls[counter] for counter in _COUNTERS[self.kind])
        if self.with_given_up:
            bad += calls[builder.GIVEN_UP]
        if self.kind is Kind.HANGING:
            return Share(bad, calls[REQUESTS] + bad)
        # Each counter is rounded separately when a report is divided between slots.
        return Share(bad, max(calls[REQUESTS], bad))

    def allowed_increase(self, usual: float) -> float:
        """A share must double, or rise halfway to all calls. Smaller changes are common within a day."""
        return max(MIN_INCREASES[self.kind], min(usual, (1 - usual) / 2))

    def compare(self, usual: Share, recent: Share) -> Verdict:
        old, new = Sample(usual.total, usual.bad), Sample(recent.total, recent.bad)
        return compare_outcomes(old, new, Limits(error_increase=self.allowed_increase(usual.value))).verdict


FAILED: Final = Measure(Kind.FAILED)
HANGING: Final = Measure(Kind.HANGING)
STALLED: Final = Measure(Kind.STALLED)
GIVEN_UP: Final = Measure(Kind.GIVEN_UP)
REJECTED: Final = Measure(Kind.REJECTED)
REDIRECTED: Final = Measure(Kind.REDIRECTED)
ENDS: Final = (Measure(Kind.EARLY_END), Measure(Kind.SERVER_END))


def count_responses(calls: Calls) -> int:
    """Return the number of requests that have ended, or of waits for TCP."""
    return sum(count for counter, count in calls.counters.items() if counter >= FIRST_BUCKET)


def slower_than(milliseconds: float) -> Measure:
    """Return the measure for calls that take longer than the next bound of durations."""
    index = min(bisect_left(DURATION_BUCKETS, milliseconds), len(DURATION_BUCKETS) - 1)
    return Measure(Kind.SLOW, DURATION_BUCKETS[index])


def latency_measures(usual: Calls) -> Iterator[Measure]:
    """Yield the measures for calls that are much slower than the usual median, and than the usual p90."""
    for share in (0.5, 0.9):
        milliseconds = duration_quantile(usual.counters, share)
        if milliseconds:
            yield slower_than(max(LATENCY_FACTOR * milliseconds, milliseconds + MIN_LATENCY_INCREASE))


@attrs.frozen(eq=False)
class Comparison:
    """Calls beside those before them."""

    measure: Measure
    usual_calls: Calls
    calls: Calls

    @cached_property
    def usual(self) -> Share:
        return self.measure.share(self.usual_calls)

    @cached_property
    def recent(self) -> Share:
        return self.measure.share(self.calls)

    @property
    def excess(self) -> float:
        """The number of bad calls above the usual share."""
        usual = self.usual
        return self.recent.excess(usual.value if usual.is_known else 0.0)

    @property
    def increase(self) -> float:
        """The same as a share of the calls."""
        return self.excess / self.recent.total if self.recent.total else 0.0

    @property
    def is_suspect(self) -> bool:
        """Whether the share is probably too high. Without usual calls, none of them count as bad."""
        usual, recent = self.usual, self.recent
        if not usual.is_known:
            usual = Share(0.0, recent.total)
        return self.measure.compare(usual, recent) >= Verdict.SUSPECT
