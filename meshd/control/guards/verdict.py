"""Decides whether a new version or configuration serves calls worse than the old one. Pure.

Each check compares the share of bad calls in two samples: calls without a good outcome
(``protocol/messages/outcomes.py``), and slow calls. A check can be repeated after every report, so its thresholds are
much stricter than those of a single statistical test.
``tests/features/rollouts/releases/test_simulation.py`` measures the rates of wrong verdicts.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Iterator, Mapping
from operator import add
from typing import Final

import attrs

from meshd.control.graph.builder import ERRORS, FIRST_BUCKET, GIVEN_UP, HANGING, REDIRECTED, REFUSED, REJECTED, REQUESTS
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
MAX_REDIRECTED: Final = 0.25
"""The share of the good outcomes that may become redirects, because pages move."""
USUAL_HANGING: Final = 0.01
"""If this share of the calls hangs, long calls are normal, as with long polling."""
WORSE_CHANCE: Final = 1e-5
SUSPECT_CHANCE: Final = 0.01
"""The same two thresholds for ``chance_of_streak``. Ten failed calls beside ten successful ones reach the first."""
CONFIDENCE: Final = 2.33
"""The standard deviations of a bound that holds in 99 of 100 cases."""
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
    durations: tuple[float, ...] = ()
    """The number of calls for each of ``BOUNDS``; empty if none has a duration."""
    redirected: float = 0.0
    hanging: float = 0.0
    """These are not part of ``requests``. ``beside`` decides whether they have failed."""

    @classmethod
    def of(cls, counters: Mapping[int, int]) -> Sample:
        """Return the sample for counters of the service graph."""
        get = counters.get
        durations: tuple[float, ...] = ()
        if max(counters, default=0) >= FIRST_BUCKET:
            durations = tuple([get(each, 0) for each in range(FIRST_BUCKET, FIRST_BUCKET + len(BOUNDS))])
        rejected = get(REFUSED, 0) + get(REJECTED, 0)
        # Totals do not show whether a request that was given up has hung, so only a rise of them counts.
        failed = get(ERRORS, 0) + get(GIVEN_UP, 0)
        return cls(get(REQUESTS, 0), failed, rejected, durations, get(REDIRECTED, 0), get(HANGING, 0))

    def __bool__(self) -> bool:
        return bool(self.requests or self.hanging)

    def __add__(self, other: Sample) -> Sample:
        if not (self and other):
            return self or other
        durations = self.durations or other.durations
        if self.durations and other.durations:
            durations = tuple(map(add, self.durations, other.durations))
        return Sample(
            self.requests + other.requests,
            self.failed + other.failed,
            self.rejected + other.rejected,
            durations,
            self.redirected + other.redirected,
            self.hanging + other.hanging,
        )

    def scaled(self, requests: float) -> Sample:
        """Return the same shares for another number of calls."""
        if requests == self.requests or not self.requests:
            return self
        factor = requests / self.requests
        durations = tuple([count * factor for count in self.durations])
        failed, rejected = self.failed * factor, self.rejected * factor
        return Sample(requests, failed, rejected, durations, self.redirected * factor, self.hanging * factor)

    def with_requests(self, requests: float) -> Sample:
        """As ``scaled``, but the calls of an empty sample become good ones."""
        return self.scaled(requests) if self.requests else Sample(requests)

    def without_durations(self) -> Sample:
        return Sample(self.requests, self.failed, self.rejected, (), self.redirected, self.hanging)

    def only_durations(self) -> Sample:
        return Sample(sum(self.durations), durations=self.durations)

    def failures(self) -> Sample:
        """Return the sample in which only failed calls are bad."""
        return Sample(self.requests, self.failed)

    def beside(self, usual: Sample) -> Sample:
        """Return the sample in which hanging calls have failed, unless they are usual."""
        if not self.hanging:
            return self
        failed = 0.0 if usual.hanging > USUAL_HANGING * usual.requests else self.hanging
        return attrs.evolve(self, requests=self.requests + failed, failed=self.failed + failed, hanging=0.0)

    @property
    def bad(self) -> float:
        return self.failed + self.rejected

    @property
    def good(self) -> float:
        return max(0.0, self.requests - self.bad - self.redirected)

    def successes(self, usual: Sample) -> float:
        """Return the good calls. Redirects are among them if that is what the service usually does."""
        is_redirector = usual.good < usual.redirected / 10
        return self.good + self.redirected if is_redirector else self.good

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


def compare_outcomes(old: Sample, new: Sample, limits: Limits = Limits()) -> Comparison:
    """Compare how often calls have no good outcome.

    Each check includes the calls of the one before it, so a 500 that becomes a 404 or a redirect is no rise.
    """
    requests = min(old.requests, new.requests)
    if not requests:
        return Comparison(Verdict.TOO_FEW)
    old, new = old.without_durations().scaled(1.0), new.without_durations().scaled(1.0)
    failed = _compare_shares(old.failed, new.failed, requests, limits.error_increase, ERROR_MARGIN)
    allowed = max(limits.error_increase, _allowed_increase(old.bad))
    rejected = _compare_shares(old.bad, new.bad, requests, allowed, REJECTION_MARGIN)
    redirected = Verdict.GOOD
    if new.redirected > old.redirected:
        tolerated = 1 - old.good * (1 - MAX_REDIRECTED)
        redirected = _compare_shares(tolerated, 1 - new.good, requests, MIN_OTHER_INCREASE, REJECTION_MARGIN)
    verdict = max(failed, rejected, redirected)
    if verdict < Verdict.SUSPECT:
        return Comparison(verdict)
    return Comparison(verdict, describe_rise(old, new))


def describe_rise(old: Sample, new: Sample) -> str:
    """Return the figures of the outcome that has risen most."""
    old, new = old.scaled(1.0), new.scaled(1.0)
    shares = (
        ("failed", old.failed, new.failed),
        ("got a 4xx status", old.rejected, new.rejected),
        ("were redirected", old.redirected, new.redirected),
    )
    outcome, before, after = max(shares, key=lambda each: each[2] - each[1])
    return f"{percent(after)} of the requests {outcome}, against {percent(before)}"


def chance_of_streak(length: float, other_calls: float, other_bad: float) -> float:
    """Return the probability that all calls of one sample are bad, if it is as good as another (Fisher's exact test)."""
    bad_orders = math.lgamma(other_bad + length + 1) - math.lgamma(other_bad + 1)
    all_orders = math.lgamma(other_calls + length + 1) - math.lgamma(other_calls + 1)
    return math.exp(min(0.0, bad_orders - all_orders))


def possible_increase(old: Sample, new: Sample) -> float:
    """Return how much higher the true error rate of the new calls can be (Newcombe's interval for a difference)."""
    above = _wilson_bound(new, CONFIDENCE) - new.error_rate
    below = old.error_rate - _wilson_bound(old, -CONFIDENCE)
    return new.error_rate - old.error_rate + math.hypot(above, below)


def _wilson_bound(sample: Sample, deviations: float) -> float:
    square = deviations**2
    spread = deviations * math.sqrt(sample.failed * (1 - sample.error_rate) + square / 4)
    return (sample.failed + square / 2 + spread) / (sample.requests + square)


def compare_latency(old: Sample, new: Sample, limits: Limits = Limits()) -> Comparison:
    """Compare the durations at each of ``QUANTILES``."""
    requests = min(sum(old.durations), sum(new.durations))
    if not requests:
        return Comparison(Verdict.TOO_FEW)
    return max(_latency_comparisons(old, new, requests, limits))


def _latency_comparisons(old: Sample, new: Sample, requests: float, limits: Limits) -> Iterator[Comparison]:
    # Of equal verdicts, the first gives the reason. A few slow calls can fail the check of a quantile that is unchanged.
    for share in sorted(QUANTILES, key=lambda each: new.quantile(each) <= old.quantile(each)):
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
    deviation = math.sqrt((max(0.0, old * (1 - old)) + bounded * (1 - bounded)) / requests)
    return Verdict.GOOD if too_high - new >= GOOD_THRESHOLD * deviation else Verdict.TOO_FEW


def _entropy(share: float) -> float:
    return -sum(each * math.log(each) for each in (share, 1 - share) if each > 0)


def percent(share: float) -> str:
    """Return a share as text, with a decimal place only if it is small."""
    return f"{round(share * 100, 1 if share < 0.1 else None):g}%"
