"""A service with a Rollout on a simulated clock. Its split, its reports and its decisions are the real ones."""

from __future__ import annotations

import math
from collections import Counter
from functools import lru_cache
from itertools import accumulate, pairwise
from statistics import NormalDist
from typing import NamedTuple

import attrs

from meshd.features.rollouts.kinds import Rollout
from meshd.features.rollouts.releases.commands import apply_request
from meshd.features.rollouts.releases.facts import Facts
from meshd.features.rollouts.releases.periods import Periods
from meshd.features.rollouts.releases.progress import Progress
from meshd.features.rollouts.releases.record import from_record, to_record
from meshd.features.rollouts.releases.reports import reports_by_service
from meshd.features.rollouts.releases.rollout import decide, with_shares
from meshd.features.rollouts.releases.states import (
    Confirming,
)
from meshd.protocol.messages.graph import BOUNDS, CLIENT, OutcomeRow, Signals, TrafficRow
from meshd.protocol.messages.outcomes import FAILED, GOOD, HANGING, REDIRECTED, REJECTED
from meshd.protocol.messages.rollouts import PROGRESSING, RolloutRequest
from meshd.protocol.snapshot.names import CANARY_SUBSET, STABLE_SUBSET

HOST = "shop"


class Calls(NamedTuple):
    """A part of the calls to a version. ``latency``: their median in milliseconds."""

    share: float = 1.0
    outcome: str = GOOD
    route: str = "GET /"
    latency: float = 20.0
    spread: float = 0.0


QUICK = Rollout(steps=(10, 50), stepDuration=10)
WORKS = (Calls(),)


def with_errors(behaviour, share):
    if not share:
        return behaviour
    kept = (each._replace(share=each.share * (1 - share)) for each in behaviour)
    failed = (Calls(each.share * share, FAILED, each.route, 1.0) for each in behaviour)
    return (*kept, *failed)


@lru_cache(maxsize=64)
def distribution(behaviour):
    """The combinations of route, outcome and duration, with their cumulative weights."""
    weights = Counter()
    for calls in behaviour:
        normal = NormalDist(math.log(calls.latency), calls.spread or 1e-9)
        below = (0.0, *(normal.cdf(math.log(each)) for each in BOUNDS))
        for bound, (low, high) in zip(BOUNDS, pairwise(below), strict=True):
            if high - low > 1e-6:
                weights[calls.route, calls.outcome, bound] += calls.share * (high - low)
    return list(weights), list(accumulate(weights.values()))


def poisson(rng, mean):
    if mean > 50:
        return round(rng.gauss(mean, mean**0.5))
    count = 0
    while mean > 0 and (mean := mean - rng.expovariate(1.0)) > 0:
        count += 1
    return count


def draw(rng, behaviour, count):
    kinds, weights = distribution(behaviour)
    return Counter(rng.choices(kinds, cum_weights=weights, k=count))


def outcome_rows(version, calls):
    durations = {}
    for (route, outcome, bound), count in calls.items():
        durations.setdefault((route, outcome), {})[bound] = count
    for (route, outcome), counts in durations.items():
        timed = counts if outcome == GOOD else {}
        yield OutcomeRow(HOST, version, route, outcome, sum(counts.values()), tuple(timed), tuple(timed.values()))


def traffic_row(version, calls):
    outcomes, durations = Counter(), Counter()
    for (_, outcome, bound), count in calls.items():
        if outcome != HANGING:
            outcomes[outcome] += count
            durations[bound] += count
    return TrafficRow(
        CLIENT,
        "http",
        version=version,
        service=HOST,
        requests=outcomes.total(),
        errors=outcomes[FAILED],
        rejected=outcomes[REJECTED],
        redirected=outcomes[REDIRECTED],
        times=tuple(durations),
        counts=tuple(durations.values()),
    )


def balanced(instances):
    """The share of each version without a Rollout."""
    return {version: count / sum(instances.values()) for version, count in instances.items()}


class Service:
    """``instances``: their number by version. ``has_routes``: false for Envoy as the caller."""

    def __init__(self, rollout=Rollout(), instances=1, *, has_routes=True):
        self.rollout, self.has_routes = rollout, has_routes
        self.progress, self.facts = Progress(HOST, "default"), Facts()
        self.now, self.instances, self.waiting = 0.0, {}, ""
        self.periods = Periods()
        self.scale(v1=instances)

    def scale(self, **instances):
        self.instances = {version: count for version, count in (self.instances | instances).items() if count}
        self.decide()

    def restart_control_plane(self):
        self.progress = from_record(to_record(self.progress))
        self.facts, self.periods = Facts.starting_at(self.now, self.progress.doubt), Periods()
        self.decide()

    def command(self, action, version=None, **fields):
        request = RolloutRequest(action, HOST, version=version, **fields)
        progress = apply_request(
            self.progress, request, "anna", ready=self.instances, now=self.now, unjudgeable=self.decision.unjudgeable
        )
        self._follow(with_shares(self.rollout, progress, self.facts, self.now))

    def decide(self):
        if period := self.periods.close(self.now, 5):
            self.facts = self.facts.with_period(period, self.rollout, self.progress)
        self.facts = self.facts.at(self.now, self.instances, self.progress)
        decision = decide(self.rollout, self.progress, self.facts, self.now)
        self.waiting, self.decision = decision.waiting, decision
        self._follow(decision.progress)

    def _follow(self, progress):
        assert progress == self.progress or from_record(to_record(progress)) == progress
        self.progress, self.facts = progress, self.facts.after(self.progress, progress)

    @property
    def shares(self):
        split, shares = self.progress.split, Counter()
        if self.rollout.manualStart:
            split = attrs.evolve(split, started=self.progress.started_versions)
        allowed = [version for version in self.instances if not split.is_blocked({"version": version})]
        for subset, percent in ((STABLE_SUBSET, 100 - split.percent), (CANARY_SUBSET, split.percent)):
            chosen = {each: self.instances[each] for each in split.select(allowed, str, subset)}
            for version, share in balanced(chosen).items():
                shares[version] += share * percent / 100
        return +shares

    def report(self, calls, seconds, caller=0):
        """Receive the calls of one caller, by version."""
        is_released = self.progress.phase == PROGRESSING
        rows = tuple(row for each in calls.items() for row in outcome_rows(*each)) if self.has_routes else ()
        if is_released and self.has_routes:
            signals = Signals(seconds, (), rows)
        else:
            hanging = (OutcomeRow(HOST, row.version, "", HANGING, row.count) for row in rows if row.outcome == HANGING)
            signals = Signals(seconds, tuple(traffic_row(*each) for each in calls.items()), tuple(hanging))
        report = reports_by_service(signals, {HOST}, {HOST} if is_released else ()).get(HOST)
        self.periods.add(caller, report or {}, self.now - seconds, self.now)
        if report and any(report.values()):
            self.facts = attrs.evolve(self.facts, called_at=self.now)
        self.decide()


def serve(service, seconds, requests=1000, **behaviours):
    """Report this number of requests every 5 s. Return the state, the stable version and the shares."""
    for _ in range(seconds // 5):
        calls = {}
        for version, share in service.shares.items():
            parts = behaviours.get(version, WORKS)
            calls[version] = +Counter(
                {(e.route, e.outcome, e.latency): round(requests * share * e.share) for e in parts}
            )
        service.now += 5
        service.report(calls, 5)
    state = "confirming" if isinstance(service.progress.state, Confirming) else service.progress.phase
    return state, service.progress.stable, percents(service)


def percents(service):
    return {version: round(100 * share) for version, share in service.shares.items()}
