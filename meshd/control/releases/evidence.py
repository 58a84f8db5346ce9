"""Adds up the calls of the stable and the new version during one release. Pure.

The new version gets a rising share of the calls. In plain sums, an outage of both versions would therefore count more
for the one than for the other. So the calls of each short period are scaled to the same number for both versions.
"""

from __future__ import annotations

from typing import Final

import attrs

from meshd.control.releases.verdict import Sample

MIN_PERIOD_REQUESTS: Final = 10
"""The calls of each version after which a period ends. Scaling loses more of a shorter one."""
OUTAGE_ERROR_RATE: Final = 0.5
"""If both versions fail more often, the period says nothing about their difference."""
DEAD_ERROR_INCREASE: Final = 0.4
"""A version that fails this much more often than the stable one is dead, whatever it has served before."""
DEAD_THRESHOLD: Final = 4.5
"""The failed calls above that rate after which this is no chance: eight failures in a row."""


@attrs.frozen
class Samples:
    """The calls of both versions within the same time."""

    stable: Sample = Sample()
    canary: Sample = Sample()

    def __add__(self, other: Samples) -> Samples:
        return Samples(self.stable + other.stable, self.canary + other.canary)

    @property
    def requests(self) -> float:
        """The calls of the version that has fewer."""
        return min(self.stable.requests, self.canary.requests)

    @property
    def is_outage(self) -> bool:
        return min(self.stable.error_rate, self.canary.error_rate) > OUTAGE_ERROR_RATE

    def matched(self) -> Samples:
        """Return the same number of calls for both versions."""
        if not self.requests or self.is_outage:
            return Samples()
        return Samples(self.stable.scaled(self.requests), self.canary.scaled(self.requests))


@attrs.frozen
class MatchedSamples:
    """The matched calls of all periods."""

    ended: Samples = Samples()
    present: Samples = Samples()

    def add(self, report: Samples) -> MatchedSamples:
        present = self.present + report
        if present.requests < MIN_PERIOD_REQUESTS:
            return MatchedSamples(self.ended, present)
        return MatchedSamples(self.ended + present.matched())

    def end_period(self) -> MatchedSamples:
        return MatchedSamples(self.total)

    @property
    def total(self) -> Samples:
        return self.ended + self.present.matched()


@attrs.frozen
class Evidence:
    """What is known about a new version."""

    all_calls: MatchedSamples = MatchedSamples()
    warm_calls: MatchedSamples = MatchedSamples()
    """Those after the warm-up."""
    earlier_requests: float = 0.0
    """The matched calls of the earlier steps."""
    stable_error_rate: float = 0.0
    canary_error_rate: float = 0.0
    """Each from the last report with calls of that version."""
    excess_failures: float = 0.0
    """The sum that ``DEAD_THRESHOLD`` limits. Successful calls reduce it."""
    recent: Sample = Sample()
    """The calls of the new version since that sum was last zero."""

    def add(self, report: Samples, *, is_warm: bool) -> Evidence:
        """Add the calls in the report of one caller."""
        stable, canary = report.stable, report.canary
        # With sticky sessions, all users of the moment may be at the new version.
        error_rate = stable.error_rate if stable.requests else self.stable_error_rate
        excess = max(0.0, self.excess_failures + canary.failed - canary.requests * (error_rate + DEAD_ERROR_INCREASE))
        return Evidence(
            self.all_calls.add(report),
            self.warm_calls.add(report) if is_warm else self.warm_calls,
            self.earlier_requests,
            error_rate,
            canary.error_rate if canary.requests else self.canary_error_rate,
            excess,
            self.recent + canary if excess else Sample(),
        )

    def next_step(self) -> Evidence:
        """Return the same evidence for another share of the calls."""
        all_calls, warm_calls = self.all_calls.end_period(), self.warm_calls.end_period()
        return attrs.evolve(self, all_calls=all_calls, warm_calls=warm_calls, earlier_requests=all_calls.ended.requests)

    @property
    def is_failing(self) -> bool:
        """Whether most of the last calls of the new version failed. The cause may be an outage of both versions."""
        return self.canary_error_rate > OUTAGE_ERROR_RATE

    @property
    def is_dead(self) -> bool:
        return self.excess_failures >= DEAD_THRESHOLD
