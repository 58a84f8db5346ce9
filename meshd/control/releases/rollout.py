"""Decides about the next step of a Rollout. Pure."""

from __future__ import annotations

import re
from typing import Final

import attrs

from meshd.config.extensions.rollout import Rollout
from meshd.control.releases.evidence import Evidence, Samples
from meshd.control.releases.progress import Progress
from meshd.control.releases.verdict import Comparison, Limits, Verdict, compare_failures, compare_latency, percent
from meshd.protocol.messages.rollouts import PROGRESSING, version_name

MIN_STEP_REQUESTS: Final = 10
"""The calls of each version that a step needs. The promotion needs many more (``verdict.py``)."""
MAX_CANARY_ABSENCE: Final = 10.0
"""Seconds without a ready instance after which a new version has failed. It gets no requests in the meantime."""
MAX_STABLE_ABSENCE: Final = 60.0
"""Seconds without a ready instance after which the next release starts from the version that serves instead."""


@attrs.frozen
class Facts:
    """What one control plane has seen of a service. Times are seconds on a monotonic clock."""

    ready: frozenset[str] = frozenset()
    """The versions with a ready instance."""
    evidence: Evidence = Evidence()
    now: float = 0.0
    step_start: float = 0.0
    """Since when both versions have been ready in this step."""
    stable_seen: float = 0.0
    canary_seen: float = 0.0
    """When each version last had a ready instance."""

    def at(self, now: float, ready: frozenset[str], progress: Progress) -> Facts:
        """Return the facts at a later time."""
        has_stable, has_canary = progress.stable in ready, progress.canary in ready
        return Facts(
            ready,
            self.evidence,
            now,
            self.step_start if has_stable and has_canary else now,
            now if has_stable else self.stable_seen,
            # Without any instance, the cause may be anything.
            now if has_canary or not has_stable else self.canary_seen,
        )

    def after(self, before: Progress, progress: Progress) -> Facts:
        """Return the facts that still hold after a change of the state."""
        if (progress.phase, progress.canary, progress.started) != (before.phase, before.canary, before.started):
            stable_seen = self.stable_seen if progress.stable == before.stable else self.now
            return Facts(self.ready, Evidence(), self.now, self.now, stable_seen, self.now)
        if (progress.step, progress.percent) != (before.step, before.percent):
            return attrs.evolve(self, evidence=self.evidence.next_step(), step_start=self.now)
        return self

    def with_report(self, report: Samples, rollout: Rollout, progress: Progress) -> Facts:
        """Return the facts after the report of one caller."""
        if progress.stable not in self.ready:
            return self
        is_only_step = len(rollout.percentages) == 1
        is_warm = progress.step > 0 or (is_only_step and self.now - self.step_start >= rollout.stepDuration)
        return attrs.evolve(self, evidence=self.evidence.add(report, is_warm=is_warm))


@attrs.frozen
class Decision:
    """The next state. ``waiting``: what a release that continues is waiting for."""

    progress: Progress
    waiting: str = ""


def decide(rollout: Rollout, progress: Progress, facts: Facts, now: float) -> Decision:
    """Return the next state of a Rollout. ``now``: seconds since the epoch."""
    if progress.stable is None:
        candidates = {rollout.stable} if rollout.stable else facts.ready
        return Decision(progress.with_stable(min(candidates), now) if len(candidates) == 1 else progress)
    if new := sorted(progress.new_versions(facts.ready), key=_version_order):
        return Decision(_begin(rollout, progress, facts, new, now))
    if progress.phase != PROGRESSING:
        return Decision(progress)
    step = min(progress.step, len(rollout.percentages) - 1)
    if (step, rollout.percentages[step]) != (progress.step, progress.percent):
        # The steps were edited.
        return Decision(attrs.evolve(progress, step=step, percent=rollout.percentages[step], since=now))
    return _judge(rollout, progress, facts, now)


def _version_order(version: str) -> list[tuple[int, str]]:
    """Numbers count by their value, so v10 comes after v9."""
    parts = re.split(r"([0-9]+)", version)
    return [(len(part.lstrip("0")), part.lstrip("0")) if index % 2 else (0, part) for index, part in enumerate(parts)]


def _begin(rollout: Rollout, progress: Progress, facts: Facts, new: list[str], now: float) -> Progress:
    """Release the last of these versions."""
    *others, version = new
    serving = progress.canary if progress.phase == PROGRESSING and progress.canary in facts.ready else None
    if serving is not None and facts.now - facts.stable_seen >= MAX_STABLE_ABSENCE:
        # Otherwise the untested version would get all requests.
        progress = progress.promote(serving, "", "", now)
    for each in others:
        progress = progress.without_traffic(each, f"{version_name(version)} has replaced it")
    return progress.begin(version, rollout.percentages[0], now)


def _judge(rollout: Rollout, progress: Progress, facts: Facts, now: float) -> Decision:
    evidence, canary = facts.evidence, version_name(progress.canary)
    if progress.stable not in facts.ready:
        return Decision(progress, f"waiting for an instance of {version_name(progress.stable)} to compare with")
    if evidence.is_dead:
        reason = f"{evidence.recent.failed:g} of its last {evidence.recent.requests:g} requests failed"
        return Decision(progress.fail("errors", reason, now))
    if progress.canary not in facts.ready:
        if facts.now - facts.canary_seen >= MAX_CANARY_ABSENCE:
            return Decision(progress.fail("no_instance", "it has no ready instance", now))
        return Decision(progress, f"waiting for a ready instance of {canary}")
    limits = Limits(rollout.maxErrorIncrease / 100, rollout.maxLatencyFactor)
    calls = evidence.all_calls.total
    failures = compare_failures(calls.stable, calls.canary, limits)
    if failures.verdict is Verdict.WORSE:
        return Decision(progress.fail("errors", failures.reason, now))
    if facts.now - facts.step_start < rollout.stepDuration:
        return Decision(progress, f"step {progress.step + 1} of {len(rollout.percentages)}, {_figures(calls)}")
    warm = evidence.warm_calls.total
    latency = compare_latency(warm.stable, warm.canary, limits)
    if latency.verdict is Verdict.WORSE:
        return Decision(progress.fail("latency", latency.reason, now))
    return _end_step(rollout, progress, evidence, max(failures, latency), now)


def _end_step(rollout: Rollout, progress: Progress, evidence: Evidence, comparison: Comparison, now: float) -> Decision:
    assert progress.canary is not None
    calls, step = evidence.all_calls.total, progress.step + 1
    if evidence.is_failing:
        return Decision(progress, "waiting, because its last requests failed")
    if calls.requests - evidence.earlier_requests >= MIN_STEP_REQUESTS:
        if step < len(rollout.percentages) and comparison.verdict < Verdict.SUSPECT:
            return Decision(attrs.evolve(progress, step=step, percent=rollout.percentages[step], since=now))
        if comparison.verdict is Verdict.GOOD:
            if calls.canary.requests - calls.canary.failed - calls.canary.rejected < MIN_STEP_REQUESTS:
                # A policy may have kept all requests from the application.
                return Decision(progress, "waiting for successful requests, because nearly all got an error status")
            return Decision(progress.promote(progress.canary, "passed", _figures(calls), now))
    return Decision(progress, f"waiting for more requests: {comparison.reason or _figures(calls)}")


def _figures(calls: Samples) -> str:
    if calls.requests < 1:
        return "callers have not reported requests to both versions yet"
    canary, stable = percent(calls.canary.error_rate), percent(calls.stable.error_rate)
    return f"{canary} of {calls.requests:.0f} requests failed, against {stable}"
