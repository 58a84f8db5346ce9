"""What one control plane has seen of the instances and calls of a service. Pure.

Each control plane collects its own facts, and a restart begins with only the stored ``Doubt``.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Final

import attrs

from meshd.control.graph.builder import MIN_REPORT_INTERVAL
from meshd.control.guards.verdict import Sample
from meshd.control.instances.instance import Instance
from meshd.features.rollouts.kinds import Rollout
from meshd.features.rollouts.releases.crashes import Crashes
from meshd.features.rollouts.releases.evidence import Evidence, Samples
from meshd.features.rollouts.releases.periods import Period
from meshd.features.rollouts.releases.progress import NO_INSTANCE, Progress
from meshd.features.rollouts.releases.reports import Report
from meshd.features.rollouts.releases.states import Comparing, Confirming, Doubt
from meshd.protocol.messages.outcomes import ONE_VISITOR
from meshd.protocol.messages.rollouts import UNJUDGED

SETTLE_TIME: Final = 120.0
"""Seconds without a change of the instances after which a rolling update counts as over."""
MAX_OVERLAP: Final = 5.0
"""Seconds for which an instance and its replacement may both be ready. That is no capacity that the service needs."""
RECENT_CALLS: Final = 50.0
"""The weight of all earlier calls beside those of a new period."""


@attrs.frozen
class Facts:
    """Times are seconds on a monotonic clock."""

    ready: Mapping[str, int] = attrs.field(factory=dict)
    """The capacity of each version with a ready instance: the sum of their weights."""
    settled: Mapping[str, int] = attrs.field(factory=dict)
    """The lowest capacities since the instances were last settled."""
    peak: int = 0
    """The highest capacity of the stable version since then."""
    restarting: frozenset[str] = frozenset()
    """The versions with ready pods from before and after a restart. Their capacity is higher than they need."""
    evidence: Evidence = Evidence()
    recent: Sample = Sample()
    """The last calls of the version that has all requests."""
    unsuccessful: float = 0.0
    """How many of them came after the last period with a success."""
    crashes: Crashes = Crashes()
    existing: frozenset[str | None] = frozenset()
    """The versions with an instance, ready or not."""
    now: float = 0.0
    step_start: float = 0.0
    """Since when both versions have been ready in this step."""
    stable_seen: float = 0.0
    canary_seen: float = 0.0
    """When each version last had a ready instance."""
    scaled_at: float = 0.0
    """When ``ready`` last changed."""
    watched_since: float = 0.0
    """Since when requests would have been reported."""
    called_at: float = -math.inf
    """When a proxy has last reported a request to the service."""
    report_interval: float = MIN_REPORT_INTERVAL

    @classmethod
    def starting_at(cls, now: float, doubt: Doubt = Doubt()) -> Facts:
        crashes = Crashes.restore(doubt, now)
        return cls(crashes=crashes, now=now, step_start=now, stable_seen=now, canary_seen=now, watched_since=now)

    @property
    def is_settled(self) -> bool:
        return self.now - self.scaled_at >= SETTLE_TIME

    @property
    def stable_absence(self) -> float:
        """The seconds for which only other versions have been ready."""
        return self.now - self.stable_seen

    def capacity(self, version: str | None) -> int:
        return 0 if version is None else self.ready.get(version, 0)

    def lasting_capacity(self, version: str | None) -> int:
        """Return the capacity that a version will keep; 0 while a restart makes it unknown."""
        return 0 if version in self.restarting else self.capacity(version)

    def at(self, now: float, ready: Mapping[str, int], progress: Progress) -> Facts:
        """Return the facts at a later time."""
        has_stable, has_canary = progress.stable in ready, progress.canary in ready
        step_start, stable_seen, canary_seen = self.step_start, self.stable_seen, self.canary_seen
        if not (has_canary and (has_stable or isinstance(progress.state, Confirming))):
            # A step counts only the time in which it can be judged.
            step_start = now
        # Without any instance, the cause may be anything.
        if has_stable or not ready:
            stable_seen = now
        if has_canary or not has_stable:
            canary_seen = now
        crashes, has_pods = self.crashes, any(build.is_of_deployment for build in progress.builds_of(progress.canary))
        if has_stable and not has_canary and progress.canary in self.ready and not has_pods:
            crashes = attrs.evolve(crashes, lapses=crashes.lapses + 1, last=now)
        return attrs.evolve(
            self._with_capacities(now, ready, progress),
            now=now,
            step_start=step_start,
            stable_seen=stable_seen,
            canary_seen=canary_seen,
            crashes=crashes,
            # Calls that find no instance are not reported.
            watched_since=self.watched_since if ready else now,
        )

    def with_instances(self, instances: Sequence[Instance], progress: Progress, wall_time: float) -> Facts:
        """Return the facts that know which versions have instances, and which of those have crashed."""
        has_served = self.evidence.reported_calls.canary.good > 0
        crashes = self.crashes.follow(instances, progress, self.now, wall_time, has_served=has_served)
        crashes = crashes.follow_readiness(instances, progress, self.ready, self.now)
        if progress.stable not in self.ready:
            crashes = attrs.evolve(crashes, count=min(crashes.count, self.crashes.count))
        existing = frozenset(
            map(progress.version_of, {instance.build.key for instance in instances if instance.exists})
        )
        return attrs.evolve(self, crashes=crashes, existing=existing)

    def _with_capacities(self, now: float, ready: Mapping[str, int], progress: Progress) -> Facts:
        if ready != self.ready:
            peak = self.peak
            if now - self.scaled_at >= MAX_OVERLAP:
                peak = max(peak, self.lasting_capacity(progress.stable))
            return attrs.evolve(self, ready=ready, settled=self.settled or ready, peak=peak, scaled_at=now)
        if self.is_settled and progress.stable not in self.restarting:
            return attrs.evolve(self, settled=ready, peak=self.capacity(progress.stable))
        # A version that leaves and starts again has grown.
        lowest = {version: min(capacity, ready.get(version, 0)) for version, capacity in self.settled.items()}
        return attrs.evolve(self, settled=lowest)

    def after(self, before: Progress, progress: Progress) -> Facts:
        """Return the facts that still hold after a change of the state."""
        facts, now = self, self.now
        if progress.stable != before.stable:
            facts = attrs.evolve(facts, stable_seen=now, settled=self.ready, peak=self.capacity(progress.stable))
            facts = attrs.evolve(facts, crashes=attrs.evolve(self.crashes, stable_last=-math.inf))
        if _release_of(progress) != _release_of(before):
            keeps_serving = progress.phase == UNJUDGED and progress.stable == before.canary
            recent = self.recent if keeps_serving else Sample()
            if progress.canary != before.canary or NO_INSTANCE not in (progress.cause, before.cause):
                crashes = Crashes(stable_last=facts.crashes.stable_last, runs=self.crashes.runs)
                facts = attrs.evolve(facts, crashes=crashes)
            return attrs.evolve(
                facts, evidence=Evidence(), recent=recent, unsuccessful=0.0, step_start=now, canary_seen=now
            )
        if _step_of(progress) != _step_of(before):
            return attrs.evolve(facts, evidence=self.evidence.next_step(), recent=Sample(), step_start=now)
        if progress.percent != before.percent:
            return attrs.evolve(facts, evidence=self.evidence.next_share())
        return facts

    def with_period(self, period: Period, rollout: Rollout, progress: Progress) -> Facts:
        """Return the facts after a report of each caller."""
        report, state = period.calls, progress.state
        if isinstance(state, Comparing) and period.begin < state.counts_from:
            return self
        is_confirming = isinstance(state, Confirming)
        if progress.stable not in self.ready and not is_confirming:
            return self._with_recent(report, progress.canary, progress.usual)
        if not isinstance(state, Comparing | Confirming):
            return self._with_recent(report, progress.stable, progress.usual)
        routes: dict[str, Samples] = {}
        for (version, route), sample in report.items():
            if version == progress.stable:
                routes[route] = Samples(sample, routes.get(route, Samples()).canary)
            elif version == progress.canary:
                routes[route] = Samples(routes.get(route, Samples()).stable, sample)
        if is_confirming:
            routes = self.evidence.without_scans(routes)
        is_only_step = len(rollout.percentages) == 1
        is_warm = _step_of(progress) != 0 or (is_only_step and self.now - self.step_start >= rollout.stepDuration)
        if _step_of(progress) == 1 and period.begin < progress.since:
            # Some of these calls are from the first step.
            is_warm = False
        facts = attrs.evolve(self, evidence=self.evidence.add(routes, is_warm=is_warm))
        if is_confirming and period.begin >= progress.since + rollout.confirmation_time / 2:
            # Earlier calls may be from the step before, and an overload takes a moment to begin.
            report = {(version, route): calls for (version, route), calls in report.items() if route != ONE_VISITOR}
            return facts._with_recent(report, progress.canary, progress.usual)
        return facts

    def _with_recent(self, report: Report, serving: str | None, usual: Sample) -> Facts:
        calls = sum((sample for (version, _), sample in report.items() if version == serving), Sample())
        if not calls:
            return self
        earlier = self.recent.scaled(min(self.recent.requests, RECENT_CALLS))
        unsuccessful = 0.0 if calls.successes(usual) else self.unsuccessful + calls.requests
        return attrs.evolve(self, recent=earlier + calls, unsuccessful=unsuccessful)


def _release_of(progress: Progress) -> tuple[object, ...]:
    """Return what stays the same during a release, and between two releases."""
    started = None if progress.result else progress.started
    return progress.phase, progress.stable, progress.canary, started


def _step_of(progress: Progress) -> int | None:
    return progress.state.step if isinstance(progress.state, Comparing) else None
