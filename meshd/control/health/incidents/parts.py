"""Finds the instances, versions, routes or callers to which the bad calls of a service are limited. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from typing import Final

import attrs

from meshd.control.graph.builder import SLOT
from meshd.control.guards.verdict import Verdict
from meshd.control.health.incidents.history import ALL, SERVED, History, Interval, Part, Subject, View
from meshd.control.health.incidents.measures import MIN_EXCESS, Comparison, Kind, Measure, Share

MAX_NAMED_PARTS: Final = 3
MIN_LEAD: Final = 4.0
"""The factor by which the share of the named parts exceeds that of all others."""
MIN_COVERED: Final = 0.4
"""The share of the service's additional bad calls that the named parts must have."""


@attrs.frozen(eq=False)
class Breakdown:
    """The calls of a subject during an incident."""

    history: History
    subject: Subject
    measure: Measure
    began: float
    last_bad: float
    excluded: Sequence[Interval] = ()

    def compare(self, part: Part) -> Comparison:
        timeline = self.history.timeline(self.subject, part)
        usual = timeline.before(self.began - SLOT, self.excluded)
        return Comparison(self.measure, usual, timeline.between(*self._interval))

    @cached_property
    def _interval(self) -> Interval:
        """The time for which the figures are."""
        begin, end = self.began, self.last_bad
        # The first and the last slot also have calls just before and after the incident.
        if end - begin > 3 * SLOT:
            begin += SLOT
        if end - begin > 3 * SLOT and end < self.history.end:
            end -= SLOT
        # With short bursts, as in a crash loop, these two slots can have most of the bad calls.
        return max((begin, end), (self.began, self.last_bad), key=self._bad_share)

    def _bad_share(self, interval: Interval) -> float:
        """Retries can hide the failures of instances from the callers."""
        timelines = (self.history.timeline(self.subject, part) for part in (ALL, SERVED))
        return max(self.measure.share(timeline.between(*interval)).value for timeline in timelines)

    def compare_each(self, view: View) -> dict[Part, Comparison]:
        if self.measure.kind is Kind.MISSING:
            # Its usual rate is that of all calls.
            return {}
        return {part: self.compare(part) for part in self.history.parts(self.subject, view)}

    def limited_to(self, view: View, excess: float) -> list[Part]:
        """Return the few parts that have the bad calls, while the others have good ones.

        Args:
            view: The kind of the parts.
            excess: The additional bad calls of the whole subject.
        """
        shares = {}
        for part, comparison in self.compare_each(view).items():
            shares[part] = Share(max(0.0, comparison.excess), comparison.recent.total)
        worse = {part: share for part, share in shares.items() if share.bad >= MIN_EXCESS}
        highest = max((share.value for share in worse.values()), default=0.0)
        named = [part for part, share in worse.items() if share.value * MIN_LEAD > highest]
        inside = _sum([shares[part] for part in named])
        others = _sum([share for part, share in shares.items() if part not in named])
        if not 0 < len(named) <= MAX_NAMED_PARTS or inside.bad < MIN_COVERED * excess:
            return []
        is_ahead = others.value * MIN_LEAD <= inside.value and others.bad * MIN_LEAD <= inside.bad
        return named if is_ahead and self.measure.compare(others, inside) >= Verdict.SUSPECT else []


def _sum(shares: Sequence[Share]) -> Share:
    return Share(sum(share.bad for share in shares), sum(share.total for share in shares))
