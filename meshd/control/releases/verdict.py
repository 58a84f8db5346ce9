"""Decides whether a new version or configuration serves calls worse than the old one. Pure.

Each check compares the share of bad calls in two samples: failed calls, rejected calls, and slow calls. A check can
be repeated after every report, so its thresholds are much stricter than those of a single statistical test.
``tests/control/releases/test_simulation.py`` measures the rates of wrong verdicts.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Iterator, Mapping
from typing import Final

import attrs

from meshd.control.graph.builder import ERRORS, FIRST_BUCKET, REFUSED, REJECTED, REQUESTS
from meshd.protocol.messages.graph import BOUNDS

WORSE_THRESHOLD: Final = 14.0
"""The G statistic from which a difference is no chance. Five failed calls beside five successful ones come close."""
SUSPECT_THRESHOLD: Final = 4.0
"""The G statistic from which a difference deserves more calls."""
GOOD_THRESHOLD: Final = 3.5
"""The standard deviations by which a good sample must be better than one that exceeds the limit by its margin."""
ERROR_MARGIN: Final = 0.08
LATENCY_MARGIN: Final = 0.1
REJECTION_MARGIN: Final = 0.2
"""How far above the limit the true share of a good sample can be. A smaller margin needs more calls. Many rejected
calls are normal, so their share varies most."""
MIN_OTHER_INCREASE: Final = 0.02
"""The increase of rejected or slow calls that is always allowed."""
OTHER_INCREASE: Final = 0.2
"""The same, as a fraction of their old share."""
QUANTILES: Final = (0.5, 0.9, 0.99)
MIN_LATENCY_INCREASE: Final = 5.0
"""Milliseconds that are always allowed. Another machine can be that much farther away."""
BOUND_TOLERANCE: Final = 0.98
"""The bounds of durations are rounded: twice 6.3 ms is the bound 12.5 ms."""


class Verdict(enum.IntEnum):
    """The result of a comparison. Of several results, the highest counts."""

    GOOD = 0
    TOO_FEW = 1
    """Nothing is above a limit by more than chance, but there are too few calls to prove it."""
    SUSPECT = 2
    """Something is above a limit, but that can still be chance."""
    WORSE = 3


@attrs.frozen
class Limits:
    """How much worse the new calls may be."""

    error_increase: float = 0.01
    """The share of all calls that may fail in addition."""
    latency_factor: float = 2.0


@attrs.frozen
class Sample:
    """Calls as their callers saw them. The numbers of a scaled sample are fractions."""

    requests: float = 0.0
    failed: float = 0.0
    rejected: float = 0.0
    """The calls with a status from 400 to 499, or its gRPC equivalent."""
    durations: tuple[float, ...] = (0.0,) * len(BOUNDS)
    """The number of calls for each of ``BOUNDS``."""

    @classmethod
    def of(cls, counters: Mapping[int, int]) -> Sample:
        """Return the sample for counters of the service graph."""
        get = counters.get
        durations = tuple(get(FIRST_BUCKET + index, 0) for index in range(len(BOUNDS)))
        return cls(get(REQUESTS, 0), get(ERRORS, 0), get(REFUSED, 0) + get(REJECTED, 0), durations)

    def __add__(self, other: Sample) -> Sample:
        if not (self.requests and other.requests):
            return self if self.requests else other
        durations = tuple(map(sum, zip(self.durations, other.durations, strict=True)))
        return Sample(
            self.requests + other.requests, self.failed + other.failed, self.rejected + other.rejected, durations
        )

    def scaled(self, requests: float) -> Sample:
        """Return the same shares for another number of calls."""
        if requests == self.requests or not self.requests:
            return self
        factor = requests / self.requests
        durations = tuple(count * factor for count in self.durations)
        return Sample(requests, self.failed * factor, self.rejected * factor, durations)

    @property
    def error_rate(self) -> float:
        return self.failed / self.requests if self.requests else 0.0

    def quantile(self, share: float) -> float:
        """Return the bound in milliseconds within which this share of the calls ended."""
        wanted = share * sum(self.durations)
        for bound, count in zip(BOUNDS, self.durations, strict=True):
            wanted -= count
            if wanted <= 0:
                return bound
        return BOUNDS[-1]

    def slower_share(self, milliseconds: float) -> float:
        """Return the share of the calls that certainly took longer."""
        lower_bounds = (0.0, *BOUNDS[:-1])
        limit = milliseconds * BOUND_TOLERANCE
        slower = sum(count for bound, count in zip(lower_bounds, self.durations, strict=True) if bound >= limit)
        return slower / sum(self.durations) if slower else 0.0


@attrs.frozen(order=True)
class Comparison:
    """A verdict with its figures."""

    verdict: Verdict
    reason: str = attrs.field(default="", order=False)
    """For example "12% of the requests failed, against 0.5%"; "" unless something is above a limit."""


def compare_failures(old: Sample, new: Sample, limits: Limits = Limits()) -> Comparison:
    """Compare the shares of failed and of rejected calls."""
    requests = min(old.requests, new.requests)
    if not requests:
        return Comparison(Verdict.TOO_FEW)
    old_rejected, new_rejected = old.rejected / old.requests, new.rejected / new.requests
    failed = _compare_shares(old.error_rate, new.error_rate, requests, limits.error_increase, ERROR_MARGIN)
    allowed = max(limits.error_increase, _allowed_increase(old_rejected))
    rejected = _compare_shares(old_rejected, new_rejected, requests, allowed, REJECTION_MARGIN)
    if failed >= rejected:
        return _comparison(
            failed, f"{percent(new.error_rate)} of the requests failed, against {percent(old.error_rate)}"
        )
    return _comparison(
        rejected, f"{percent(new_rejected)} of the requests got a 4xx status, against {percent(old_rejected)}"
    )


def compare_latency(old: Sample, new: Sample, limits: Limits = Limits()) -> Comparison:
    """Compare the durations at each of ``QUANTILES``."""
    requests = min(sum(old.durations), sum(new.durations))
    return max(_latency_comparisons(old, new, requests, limits)) if requests else Comparison(Verdict.TOO_FEW)


def _latency_comparisons(old: Sample, new: Sample, requests: float, limits: Limits) -> Iterator[Comparison]:
    for share in QUANTILES:
        usual = old.quantile(share)
        old_share = old.slower_share(usual)
        new_share = new.slower_share(max(usual * limits.latency_factor, usual + MIN_LATENCY_INCREASE))
        verdict = _compare_shares(old_share, new_share, requests, _allowed_increase(old_share), LATENCY_MARGIN)
        yield _comparison(verdict, f"p{share * 100:g} latency was {new.quantile(share):g} ms, against {usual:g} ms")


def _allowed_increase(old_share: float) -> float:
    return max(MIN_OTHER_INCREASE, old_share * OTHER_INCREASE)


def _comparison(verdict: Verdict, reason: str) -> Comparison:
    return Comparison(verdict, reason if verdict >= Verdict.SUSPECT else "")


def _compare_shares(old: float, new: float, requests: float, allowed: float, margin: float) -> Verdict:
    """Compare two shares of bad calls, each from at least ``requests`` calls."""
    if new - old > allowed:
        statistic = 2 * requests * (2 * _entropy((old + new) / 2) - _entropy(old) - _entropy(new))
        if statistic >= WORSE_THRESHOLD:
            return Verdict.WORSE
        return Verdict.SUSPECT if statistic >= SUSPECT_THRESHOLD else Verdict.TOO_FEW
    too_high = old + allowed + margin
    bounded = min(too_high, 0.5)
    deviation = math.sqrt((old * (1 - old) + bounded * (1 - bounded)) / requests)
    return Verdict.GOOD if too_high - new >= GOOD_THRESHOLD * deviation else Verdict.TOO_FEW


def _entropy(share: float) -> float:
    return -sum(each * math.log(each) for each in (share, 1 - share) if each > 0)


def percent(share: float) -> str:
    """Return a share as text, with a decimal place only if it is small."""
    return f"{round(share * 100, 1 if share < 0.1 else None):g}%"
