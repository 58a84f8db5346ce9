"""Adds up the calls of the stable and the new version during one release. Pure.

The new version gets a rising share of the calls. In plain sums, an outage of both versions would therefore count more
for the one than for the other. So the calls of each short period are scaled to the same number for both versions.

Durations are scaled in the same way for each route, so a route that only one version serves has no weight.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import attrs

from meshd.control.guards.verdict import (
    SUSPECT_CHANCE,
    WORSE_CHANCE,
    Comparison,
    Limits,
    Sample,
    Verdict,
    chance_of_streak,
    compare_latency,
    compare_outcomes,
)
from meshd.features.rollouts.releases.reports import ALL_ROUTES
from meshd.protocol.messages.outcomes import ONE_VISITOR, PROBED

MIN_PERIOD_REQUESTS: Final = 10
"""The calls of each version after which a period ends. Scaling loses more of a shorter one."""
MIN_LAST_PERIODS: Final = 6
MIN_LAST_CALLS: Final = 100
"""These are enough to prove that a version is as fast as the stable one now."""
OUTAGE_ERROR_RATE: Final = 0.5
"""If both versions fail more often, the period says nothing about their difference."""
DEAD_ERROR_INCREASE: Final = 0.4
"""A version that fails this much more often than the stable one is dead, whatever it has served before."""
DEAD_THRESHOLD: Final = 4.5
"""The failed calls above that rate after which this is no chance: eight failures in a row."""
MAX_ROUTES: Final = 500
"""At this number, the half with the fewest good outcomes is forgotten. Any client can send random paths."""
MIN_ROUTE_CALLS: Final = 4
"""The first calls of a route count for its folder, too. Paths with names in them may never repeat."""
FOLDER: Final = "/..."
SUSPECT_STREAK: Final = 3
WORSE_STREAK: Final = 5
"""The fewest bad calls in a row with which a route delays a release, and ends it."""
BROKEN_ROUTE_CALLS: Final = 10
"""A route that has had only bad calls ends a release at this number, even if the stable version has had few."""
MIN_COMPARABLE: Final = 0.25
"""If a smaller share of the calls succeeds at both versions, a promotion does not wait for their durations."""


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

    def swapped(self) -> Samples:
        return Samples(self.canary, self.stable)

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
class LastCalls:
    """The matched calls of the last periods."""

    periods: tuple[Samples, ...] = ()
    present: Samples = Samples()

    def add(self, report: Samples) -> LastCalls:
        present = self.present + report
        if present.requests < MIN_PERIOD_REQUESTS:
            return LastCalls(self.periods, present)
        periods = (*self.periods, present.matched())
        while len(periods) > MIN_LAST_PERIODS and sum(each.requests for each in periods[1:]) >= MIN_LAST_CALLS:
            periods = periods[1:]
        # The periods of an outage have no calls.
        return LastCalls(tuple(each for each in periods if each.requests))

    @property
    def total(self) -> Samples:
        return sum(self.periods, Samples())


def _extend_streak(streak: Samples, report: Samples) -> Samples:
    """Return the calls of both versions since the last one of the new version that was not bad."""
    return Samples() if report.canary.requests > report.canary.bad else streak + report


def _chance_of(streak: Samples) -> float:
    return chance_of_streak(streak.canary.requests, streak.stable.requests, streak.stable.bad)


@attrs.frozen
class RouteEvidence:
    """The calls of one route."""

    calls: Samples = Samples()
    streak: Samples = Samples()
    """See ``_extend_streak``."""
    durations: MatchedSamples = MatchedSamples()
    stable_streak: Samples = Samples()
    """The same with the versions swapped."""

    @property
    def is_rare(self) -> bool:
        return self.calls.stable.requests + self.calls.canary.requests < MIN_ROUTE_CALLS

    def add(self, report: Samples, *, is_timed: bool) -> tuple[RouteEvidence, Samples]:
        """Add a report. Return its outcomes too, in which hanging calls have failed or are left out."""
        stable, canary = report.stable.without_durations(), report.canary.without_durations()
        calls = self.calls + Samples(stable, canary)
        outcomes = Samples(_judge_hanging(stable, calls.canary), _judge_hanging(canary, calls.stable))
        durations = self.durations
        if is_timed:
            durations = durations.add(Samples(report.stable.only_durations(), report.canary.only_durations()))
        stable_streak = _extend_streak(self.stable_streak, outcomes.swapped())
        return RouteEvidence(calls, _extend_streak(self.streak, outcomes), durations, stable_streak), outcomes

    @property
    def verdict(self) -> Verdict:
        """Whether the route works at the stable version, and always fails at the new one."""
        length, stable = self.streak.canary.requests, self.streak.stable
        if length < SUSPECT_STREAK or stable.bad >= stable.requests:
            return Verdict.GOOD
        chance = _chance_of(self.streak)
        if length >= WORSE_STREAK and chance < WORSE_CHANCE:
            return Verdict.WORSE
        has_never_worked = self.calls.canary.bad == self.calls.canary.requests
        if has_never_worked and stable.bad <= stable.requests / 2:
            is_broken = length >= BROKEN_ROUTE_CALLS and chance < SUSPECT_CHANCE
            return Verdict.WORSE if is_broken else Verdict.SUSPECT
        return Verdict.SUSPECT if chance < SUSPECT_CHANCE else Verdict.GOOD


def _judge_hanging(sample: Sample, other: Sample) -> Sample:
    """A hanging call has failed only on a route that the other version serves in time."""
    if sample.hanging and other.bad == other.requests:
        return attrs.evolve(sample, hanging=0.0)
    return sample.beside(other)


def _folder_of(route: str) -> str:
    """Return ``GET /blog/...`` for ``GET /blog/2/title``, and ``GET /...`` for ``GET /about``."""
    method, _, path = route.partition("/")
    folder, has_more, _ = path.partition("/")
    return f"{method}/{folder}{FOLDER}" if has_more else f"{method}{FOLDER}"


def _add_route(routes: dict[str, RouteEvidence], name: str, report: Samples, *, is_warm: bool) -> Samples:
    """Add the report of one route to ``routes``, and return its outcomes."""
    before = routes.get(name, RouteEvidence())
    routes[name], outcomes = before.add(report, is_timed=is_warm)
    if routes[name].is_rare and "/" in name:
        routes[name] = attrs.evolve(routes[name], durations=before.durations)
        folder = _folder_of(name)
        routes[folder], outcomes = routes.get(folder, RouteEvidence()).add(report, is_timed=is_warm)
    return outcomes


@attrs.frozen
class Evidence:
    """What is known about a new version."""

    all_calls: MatchedSamples = MatchedSamples()
    warm_calls: MatchedSamples = MatchedSamples()
    """Those after the warm-up."""
    step_calls: Samples = Samples()
    """Those of the present step, as they were reported."""
    routes: Mapping[str, RouteEvidence] = attrs.field(factory=dict)
    earlier_requests: float = 0.0
    """The matched calls of the earlier steps."""
    stable_error_rate: float = 0.0
    canary_error_rate: float = 0.0
    """Each from the last report with calls of that version."""
    excess_failures: float = 0.0
    """The sum that ``DEAD_THRESHOLD`` limits. Successful calls reduce it."""
    recent: Sample = Sample()
    """The calls of the new version since that sum was last zero."""
    stable_streak: Samples = Samples()
    """As in ``RouteEvidence``, but for all routes."""
    personal: Samples = Samples()
    """The outcomes that a single visitor may have caused. They are part of no other field."""
    last_calls: LastCalls = LastCalls()
    unprobed: Evidence | None = None
    """The same without probes, which dilute the faults of real calls; None until there is a probe."""

    @property
    def real(self) -> Evidence:
        return self.unprobed or self

    def add(self, reports: Mapping[str, Samples], *, is_warm: bool) -> Evidence:
        """Add the calls in the report of one caller, by route."""
        real = {name: each for name, each in reports.items() if not name.endswith(PROBED)}
        has_probes = self.unprobed is not None or len(real) < len(reports)
        unprobed = self.real.add(real, is_warm=is_warm) if has_probes else None
        reports = dict(reports)
        personal = self.personal + reports.pop(ONE_VISITOR, Samples())
        routes, report, telling = dict(self.routes), Samples(), Sample()
        for name, each in reports.items():
            outcomes = _add_route(routes, name, each, is_warm=is_warm)
            report += outcomes
            if not (outcomes.canary.failed and self._was_broken_before(routes[name])):
                telling += outcomes.canary
        if len(routes) > MAX_ROUTES:
            ordered = sorted(routes.items(), key=lambda each: each[1].calls.stable.good, reverse=True)
            routes = dict(ordered[: MAX_ROUTES // 2])
        stable, canary = report.stable, report.canary
        # With sticky sessions, all users of the moment may be at the new version.
        error_rate = stable.error_rate if stable.requests else self.stable_error_rate
        excess = max(0.0, self.excess_failures + canary.failed - canary.requests * (error_rate + DEAD_ERROR_INCREASE))
        return Evidence(
            all_calls=self.all_calls.add(report),
            warm_calls=self.warm_calls.add(report) if is_warm else self.warm_calls,
            step_calls=sum(reports.values(), self.step_calls),
            routes=routes,
            earlier_requests=self.earlier_requests,
            stable_error_rate=error_rate,
            canary_error_rate=telling.error_rate if telling.requests else self.canary_error_rate,
            excess_failures=excess,
            recent=self.recent + canary if excess else Sample(),
            stable_streak=_extend_streak(self.stable_streak, report.swapped()),
            personal=personal,
            last_calls=self.last_calls.add(sum(reports.values(), Samples())) if is_warm else self.last_calls,
            unprobed=unprobed,
        )

    def _was_broken_before(self, route: RouteEvidence) -> bool:
        """Whether the stable version has failed each call of a route, although it serves others."""
        stable = route.calls.stable
        return 0 < stable.requests == stable.failed and any(each.calls.stable.good for each in self.routes.values())

    def without_scans(self, reports: dict[str, Samples]) -> dict[str, Samples]:
        """Leave out the routes that have only had 4xx statuses, while others succeed. Everybody can send such calls."""
        if not any(each.canary.good for each in reports.values()):
            return reports
        kept = {}
        for name, report in reports.items():
            calls = self.routes.get(name, RouteEvidence()).calls + report
            both = calls.stable + calls.canary
            if both.hanging or both.rejected < both.requests:
                kept[name] = report
        return kept

    def next_share(self) -> Evidence:
        """Return the same evidence for another share of the calls."""
        routes = {name: attrs.evolve(each, durations=each.durations.end_period()) for name, each in self.routes.items()}
        all_calls, warm_calls = self.all_calls.end_period(), self.warm_calls.end_period()
        unprobed = self.unprobed and self.unprobed.next_share()
        return attrs.evolve(self, all_calls=all_calls, warm_calls=warm_calls, routes=routes, unprobed=unprobed)

    def next_step(self) -> Evidence:
        return attrs.evolve(self.next_share(), earlier_requests=self.all_calls.total.requests, step_calls=Samples())

    @property
    def is_failing(self) -> bool:
        """Whether most of the last calls of the new version failed. The cause may be an outage of both versions."""
        return max(self.canary_error_rate, self.real.canary_error_rate) > OUTAGE_ERROR_RATE

    @property
    def is_dead(self) -> bool:
        return self.excess_failures >= DEAD_THRESHOLD

    @property
    def death(self) -> str:
        """The figures of ``is_dead``."""
        return f"{self.recent.failed:g} of its last {self.recent.requests:g} requests failed"

    @property
    def is_stable_dead(self) -> bool:
        return _chance_of(self.stable_streak) < WORSE_CHANCE

    def swapped(self) -> Evidence:
        """Return the outcomes as evidence about the stable version."""
        routes = {
            name: RouteEvidence(route.calls.swapped(), route.stable_streak) for name, route in self.routes.items()
        }
        return Evidence(MatchedSamples(self.all_calls.total.swapped()), routes=routes)

    @property
    def has_canary_calls(self) -> bool:
        return any(route.calls.canary for route in self.routes.values()) or bool(self.personal.canary)

    @property
    def has_never_worked(self) -> bool:
        """Whether the new version has had only bad calls, also on a route that always works at the stable one."""
        evidence = self.real if self.real.has_canary_calls else self
        calls = [route.calls for route in evidence.routes.values() if route.calls.canary]
        if any(each.canary.bad < each.canary.requests for each in calls):
            return False
        return any(each.stable.requests and not each.stable.bad for each in calls)

    @property
    def step_requests(self) -> float:
        """The matched calls of the present step."""
        return self.all_calls.total.requests - self.earlier_requests

    @property
    def reported_calls(self) -> Samples:
        """The calls of all steps, as they were reported."""
        return sum((route.calls for name, route in self.routes.items() if not name.endswith(FOLDER)), Samples())

    @property
    def usual_calls(self) -> Sample:
        """What to expect of the new version with all requests: its own durations, and the worse outcomes of the two."""
        stable, canary = self.step_calls.stable, self.step_calls.canary
        worse = min(canary, stable, key=lambda each: each.scaled(1.0).good)
        return attrs.evolve(worse, durations=canary.durations, hanging=max(stable.hanging, canary.hanging))

    def compare_routes(self) -> Comparison:
        """Return the verdict of the worst route."""
        worst = Comparison(Verdict.GOOD)
        for name, route in self.routes.items():
            if (verdict := route.verdict) > worst.verdict:
                stable, canary = route.streak.stable, route.streak.canary
                outcome = "failed" if canary.failed >= canary.rejected else "got a 4xx status"
                figures = (
                    f"its last {canary.requests:g} requests {outcome}, against {stable.bad:g} of {stable.requests:g}"
                )
                worst = Comparison(verdict, f"{name}: {figures}" if name else figures)
        return worst

    def compare_latency(self, limits: Limits) -> Comparison:
        """Compare the durations of the successful calls of the routes that both versions serve."""
        if self.unprobed and (real := self.unprobed.compare_latency(limits)).verdict >= Verdict.SUSPECT:
            return real
        timed = Samples()
        for name, route in self.routes.items():
            # Totals include the durations of errors, which are often faster than their repair.
            if name != ALL_ROUTES or not _succeeds_more_often(route.calls):
                timed += route.durations.total
        comparison = compare_latency(timed.stable, timed.canary, limits)
        warm_requests = self.warm_calls.total.requests
        is_incomparable = warm_requests >= MIN_PERIOD_REQUESTS and timed.requests < MIN_COMPARABLE * warm_requests
        if comparison.verdict is Verdict.TOO_FEW and is_incomparable:
            return Comparison(Verdict.GOOD)
        if comparison.verdict >= Verdict.SUSPECT:
            # Its warm-up may have taken longer than the first step.
            last = self.last_calls.total
            if compare_latency(last.stable, last.canary, limits).verdict is Verdict.GOOD:
                return Comparison(Verdict.GOOD)
        return comparison


def _succeeds_more_often(calls: Samples) -> bool:
    return compare_outcomes(calls.canary, calls.stable).verdict is Verdict.WORSE
