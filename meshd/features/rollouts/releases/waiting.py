"""Decides how long a release waits for requests, and says how many are missing. Pure."""

from __future__ import annotations

from bisect import bisect_left
from typing import Final

import attrs

from meshd.config.kinds.fields import Duration
from meshd.control.guards.verdict import Limits, Verdict, compare_outcomes
from meshd.features.rollouts.kinds import Rollout
from meshd.features.rollouts.releases.evidence import Evidence
from meshd.features.rollouts.releases.facts import Facts
from meshd.features.rollouts.releases.intent import DEFAULT_DEADLINE, Intent
from meshd.features.rollouts.releases.periods import CALLER_MEMORY, MAX_SILENT_INTERVALS
from meshd.features.rollouts.releases.progress import Progress
from meshd.features.rollouts.releases.states import Comparing, Confirming

MIN_STEP_REQUESTS: Final = 10
"""The calls of each version that a step needs. The promotion needs many more (``verdict.py``)."""
DEFAULT_PATIENCE: Final = 210.0
"""Seconds for which a release waits for requests: a little longer than the default steps."""
RESTART_TIME: Final = 30.0
"""Seconds of the only step of a restart. People expect it to be quick (argoproj/argo-rollouts#144)."""
MIN_WATCH_TIME: Final = 30.0
"""Seconds until a service counts as quiet. The control plane or the new pod may only just have come back."""
DEADLINE_MARGIN: Final = 60.0
"""Seconds before a Deployment's own deadline at which a quiet release ends. The kubelet must still probe its pods."""
NO_DEADLINE: Final = 86400.0
"""Seconds from which a deadline is meant to be off, such as the highest number that Kubernetes accepts."""
STEP_MARGIN: Final = 5.0
"""Seconds by which a step with enough requests can be late."""
MIN_UNVISITED_TIME: Final = 15.0
"""Seconds in which the callers get a new share, use it, and report their calls."""
MIN_BUSY_RATE: Final = 0.7
"""The requests a second to each version with which three steps of a minute are enough for a promotion."""
MIN_TIMED_REQUESTS: Final = 90
"""The requests after the warm-up with which equal latencies pass their check."""
_ESTIMATES: Final = range(10, 2000, 10)
"""The numbers of requests that the status can name."""


def unreachable_reason(state: Comparing, facts: Facts) -> str:
    """Return why the new version will get no requests; "" if it has had some, or still may."""
    if state.step or facts.evidence.has_canary_calls or facts.now - facts.called_at < CALLER_MEMORY:
        return ""
    watch_time = max(MIN_WATCH_TIME, MAX_SILENT_INTERVALS * facts.report_interval)
    return "no proxy sends requests to it" if facts.now - facts.watched_since >= watch_time else ""


def with_fitting_steps(rollout: Rollout, progress: Progress, version: str) -> Rollout:
    """Shorten the steps for a restart, or the default ones if a Deployment would report a failure before their end."""
    if progress.is_restart(version):
        return attrs.evolve(rollout, steps=(50,), stepDuration=Duration(RESTART_TIME), manualStart=False)
    deadline = min((intent.deadline for intent in progress.held_updates(version)), default=DEFAULT_DEADLINE)
    if deadline >= DEFAULT_DEADLINE or rollout.stepDuration != Rollout().stepDuration:
        return rollout
    available = max(deadline - DEADLINE_MARGIN, deadline / 2)
    fitting = max(available / len(rollout.percentages) - STEP_MARGIN, STEP_MARGIN)
    return attrs.evolve(rollout, stepDuration=Duration(min(rollout.stepDuration, fitting)))


def is_out_of_time(
    rollout: Rollout, progress: Progress, state: Comparing | Confirming, facts: Facts, now: float
) -> bool:
    """Whether a release stops waiting for requests. The steps always get their time."""
    held = (intent.since + _patience(intent) for intent in progress.held_updates(state.version))
    deadline = max(min(held, default=state.started + DEFAULT_PATIENCE), _planned_end(rollout, state))
    return now >= deadline and facts.now - facts.step_start >= MIN_WATCH_TIME


def _patience(intent: Intent) -> float:
    """Helm's timeout is unknown, so a Deployment's own deadline stands for it."""
    if intent.deadline == DEFAULT_DEADLINE or intent.deadline >= NO_DEADLINE:
        return DEFAULT_PATIENCE
    return intent.deadline - DEADLINE_MARGIN


def _planned_end(rollout: Rollout, state: Comparing | Confirming) -> float:
    return state.started + len(rollout.percentages) * (rollout.stepDuration + STEP_MARGIN)


def is_busy(facts: Facts) -> bool:
    """Whether a step lacks only time. It starts again after a restart of the control plane, or an eviction."""
    return facts.evidence.step_requests >= MIN_BUSY_RATE * (facts.now - facts.step_start)


def lacks_callers(rollout: Rollout, state: Comparing, facts: Facts, now: float) -> bool:
    """Whether only further callers can bring a verdict. Probes dilute the errors of real calls, so they come late."""
    if not facts.evidence.has_canary_calls:
        return now - state.started >= max(rollout.stepDuration, MIN_UNVISITED_TIME)
    is_step_over = facts.now - facts.step_start >= rollout.stepDuration
    return is_step_over and now >= _planned_end(rollout, state) and not is_busy(facts)


def missing_requests(evidence: Evidence, limits: Limits) -> int:
    """Return the further requests of each version for a promotion, if they go like the earlier ones; 0 if unknown."""
    calls = evidence.all_calls.total
    lacks_durations = evidence.compare_latency(limits).verdict is not Verdict.GOOD

    def is_enough(more: int) -> bool:
        if lacks_durations and evidence.warm_calls.total.requests + more < MIN_TIMED_REQUESTS:
            return False
        stable, canary = (sample.with_requests(calls.requests + more) for sample in (calls.stable, calls.canary))
        return compare_outcomes(stable, canary, limits).verdict is Verdict.GOOD

    index = bisect_left(_ESTIMATES, True, key=is_enough)  # noqa: FBT003 - the first number for which it is true
    return _ESTIMATES[index] if index < len(_ESTIMATES) else 0
