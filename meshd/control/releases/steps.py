"""Judges the new version of a release, step by step. Pure.

With all requests, the new version can be compared only with earlier calls, which an outage of both versions would also
fail. So a worse result there first leads back to the comparison.
"""

from __future__ import annotations

import math
from typing import Final

import attrs

from meshd.config.extensions.rollout import Rollout
from meshd.control.releases.evidence import Evidence, Samples
from meshd.control.releases.facts import Facts
from meshd.control.releases.progress import DELIVERY_TIME, NO_INSTANCE, Progress
from meshd.control.releases.states import (
    Comparing,
    Confirming,
    Promoted,
    Unjudged,
)
from meshd.control.releases.verdict import (
    Comparison,
    Limits,
    Sample,
    Verdict,
    compare_latency,
    compare_outcomes,
    percent,
    possible_increase,
)
from meshd.control.releases.visitors import compare_same_routes, has_unconfirmed_failures, lacks_visitors
from meshd.protocol.messages.rollouts import ERRORS, version_name

MIN_STEP_REQUESTS: Final = 10
"""The calls of each version that a step needs. The promotion needs many more (``verdict.py``)."""
MAX_CANARY_ABSENCE: Final = 10.0
"""Seconds without a ready instance after which a new version has failed. It gets no requests in the meantime."""
MAX_START_TIME: Final = 600.0
"""Seconds in which a new version must become ready. Source: ``progressDeadlineSeconds`` of Kubernetes."""
MAX_CRASHES: Final = 3
DEADLINE_MARGIN: Final = 60.0
"""Seconds before the deadline of a Deployment at which a quiet release ends. The kubelet must still probe its pods."""
MIN_WATCH_TIME: Final = 30.0
"""Seconds until a service counts as quiet. The control plane or the new pod may only just have come back."""
STEP_MARGIN: Final = 5.0
"""Seconds by which a step with enough requests can be late."""
MAX_SLOW_TIME: Final = 60.0
"""Seconds for which the step to 100 % may be slow, as with cold caches. Taking it back ends the sessions of visitors."""


@attrs.frozen
class Decision:
    """The next state. ``waiting``: what a release that continues is waiting for."""

    progress: Progress
    waiting: str = ""


def judge(rollout: Rollout, progress: Progress, state: Comparing | Confirming, facts: Facts, now: float) -> Decision:
    """Return the next state of a release. ``now``: seconds since the epoch."""
    if isinstance(state, Comparing):
        if progress.stable not in facts.ready:
            return Decision(progress, f"waiting for an instance of {version_name(progress.stable)} to compare with")
        if facts.evidence.is_dead:
            return Decision(progress.fail(ERRORS, facts.evidence.death, now))
    if facts.crashes >= MAX_CRASHES:
        return Decision(progress.fail("crashes", f"it has crashed {facts.crashes} times", now))
    if state.version not in facts.ready:
        if is_gone(progress, state.version, facts):
            return Decision(progress.fail(NO_INSTANCE, "it has no ready instance", now))
        return Decision(progress, f"waiting for a ready instance of {version_name(state.version)}")
    if isinstance(state, Confirming):
        return _confirm(rollout, progress, state, facts, now)
    return _compare(rollout, progress, state, facts, now)


def is_gone(progress: Progress, version: str, facts: Facts) -> bool:
    """Whether the new version has had no ready instance for too long. An evicted pod needs time to start again."""
    has_pods = version in facts.restarts and any(build.is_of_deployment for build in progress.builds_of(version))
    limit = MAX_START_TIME if has_pods or progress.is_wanted(version) else MAX_CANARY_ABSENCE
    return facts.now - facts.canary_seen >= limit


def compare_again(version: str, reason: str, facts: Facts, now: float) -> Comparing:
    """Return the comparison for a version that has become worse with all requests."""
    return Comparing(
        version, now, counts_from=now + DELIVERY_TIME, overloaded_at=facts.capacity(version), overload=reason
    )


def _limits(rollout: Rollout) -> Limits:
    return Limits(rollout.maxErrorIncrease / 100, rollout.maxLatencyFactor)


def _compare(rollout: Rollout, progress: Progress, state: Comparing, facts: Facts, now: float) -> Decision:
    evidence, limits = facts.evidence, _limits(rollout)
    calls = evidence.all_calls.total
    outcomes = max(compare_same_routes(evidence, limits), evidence.compare_routes())
    is_only_server = _serves_much_more(calls.canary, calls.stable) and evidence.is_repair(limits)
    if outcomes.verdict is Verdict.WORSE and not is_only_server:
        return Decision(progress.fail(ERRORS, _connection_figures(evidence) or outcomes.reason, now))
    serves_nothing = evidence.is_stable_dead or calls.stable.successes(progress.usual or calls.stable) < 1
    replaces_dead_version = is_only_server and serves_nothing and calls.canary.good >= MIN_STEP_REQUESTS
    if replaces_dead_version and outcomes.verdict < Verdict.SUSPECT and not state.overloaded_at:
        # Each further step would only send requests to a version that fails them.
        return Decision(_pass(progress, state, _proof(calls), calls.stable, now))
    return _continue_step(rollout, progress, facts, outcomes, now)


def _continue_step(rollout: Rollout, progress: Progress, facts: Facts, outcomes: Comparison, now: float) -> Decision:
    """Wait for the end of the step, or for the deadline of a quiet release."""
    evidence, limits, state = facts.evidence, _limits(rollout), progress.state
    assert isinstance(state, Comparing)
    calls = evidence.all_calls.total
    is_step_over = facts.now - facts.step_start >= rollout.stepDuration
    is_out_of_time = now >= _deadline(rollout, progress, state) and facts.now - facts.step_start >= MIN_WATCH_TIME
    decision = Decision(progress, f"step {state.step + 1} of {len(rollout.percentages)}, {_figures(calls)}")
    if not is_step_over and (not is_out_of_time or _is_busy(facts)):
        return decision
    latency = evidence.compare_latency(limits)
    if latency.verdict is Verdict.WORSE:
        return Decision(progress.fail("latency", latency.reason, now))
    if evidence.is_failing:
        return Decision(progress, "waiting, because its last requests failed")
    comparison = max(outcomes, latency)
    if is_step_over:
        decision = _end_step(rollout, progress, facts, comparison, now)
    is_suspect = comparison.verdict >= Verdict.SUSPECT or has_unconfirmed_failures(evidence, limits)
    if decision.waiting and is_out_of_time and not is_suspect:
        reason = "there were too few requests before the Deployment's deadline; only callers with a proxy count"
        return Decision(progress.accept(state.version, Unjudged(reason=reason), now))
    return decision


def _is_busy(facts: Facts) -> bool:
    """Whether a step lacks only time. It starts again after a restart of the control plane, or an eviction."""
    requests = facts.evidence.all_calls.total.requests - facts.evidence.earlier_requests
    return requests >= MIN_STEP_REQUESTS * (facts.now - facts.step_start) / MIN_WATCH_TIME


def _deadline(rollout: Rollout, progress: Progress, state: Comparing) -> float:
    """Return when a release stops waiting for requests, because its Deployment would fail. The steps always get their time."""
    deadlines = [intent.since + intent.deadline for intent in progress.held_updates(state.version)]
    planned_end = state.started + len(rollout.percentages) * (rollout.stepDuration + STEP_MARGIN)
    return max(min(deadlines, default=math.inf) - DEADLINE_MARGIN, planned_end)


def _serves_much_more(new: Sample, old: Sample) -> bool:
    """Whether a rollback would lose most good outcomes, whatever else is wrong with the new version."""
    return new.scaled(1.0).good > 2 * old.scaled(1.0).good


def _end_step(rollout: Rollout, progress: Progress, facts: Facts, comparison: Comparison, now: float) -> Decision:
    evidence, state = facts.evidence, progress.state
    assert isinstance(state, Comparing)
    calls = evidence.all_calls.total
    is_last = state.step + 1 == len(rollout.percentages)
    needed = Verdict.GOOD if is_last else Verdict.TOO_FEW
    # Visitors move only when the share rises, so a step without any would never end.
    unvisited = _unvisited_version(progress, evidence.step_calls)
    if unvisited and is_last:
        return Decision(
            progress, f"waiting for a new visitor at {unvisited}, because the others stay with their version"
        )
    has_too_few = calls.requests - evidence.earlier_requests < MIN_STEP_REQUESTS and not unvisited
    if has_too_few or comparison.verdict > needed:
        return Decision(progress, f"waiting for more requests: {comparison.reason or _figures(calls)}")
    if not is_last:
        return Decision(progress.enter(attrs.evolve(state, step=state.step + 1), now))
    if calls.canary.successes(progress.usual or calls.stable) < MIN_STEP_REQUESTS:
        # A policy may have kept all requests from the application.
        return Decision(progress, "waiting for successful requests, because nearly all got an error status")
    if has_unconfirmed_failures(evidence, _limits(rollout)):
        figures = f"{evidence.personal.canary.failed:g} requests of a single one failed"
        return Decision(progress, f"waiting for more visitors, because {figures}")
    if reason := _missing_capacity(progress, state, facts):
        return Decision(progress, f"waiting for more instances of {version_name(state.version)}, because {reason}")
    proof = _proof(calls)
    if errors := evidence.personal.canary.bad:
        proof += f" (without {errors:g} errors of a single visitor)"
    return Decision(_pass(progress, state, proof, evidence.usual_calls, now))


def _unvisited_version(progress: Progress, step_calls: Samples) -> str:
    if lacks_visitors(step_calls.canary, step_calls.stable, progress.percent):
        return version_name(progress.canary)
    if lacks_visitors(step_calls.stable, step_calls.canary, 100 - progress.percent):
        return version_name(progress.stable)
    return ""


def _missing_capacity(progress: Progress, state: Comparing, facts: Facts) -> str:
    """Return why the instances of the new version should not get all requests yet; "" if they can."""
    if progress.held_updates(state.version):
        return ""
    stable, canary = facts.capacity(progress.stable), facts.capacity(state.version)
    if canary <= state.overloaded_at and canary < stable:
        return f"with all requests, {state.overload}"
    if facts.is_settled:
        return ""
    if replicas := progress.wanted_replicas(progress.stable, state.version):
        return f"only {canary} of {replicas} are ready" if canary < replicas else ""
    return "the old ones are being replaced" if max(stable, canary) < state.capacity else ""


def _pass(progress: Progress, state: Comparing, proof: str, expected: Sample, now: float) -> Progress:
    """Return the state after the last step. Held pods are too few for the step to 100 %."""
    if progress.held_updates(state.version):
        return progress.accept(state.version, Promoted("passed", proof), now)
    return progress.enter(Confirming(state.version, state.started, proof, expected, state.overloaded_at), now)


def _confirm(rollout: Rollout, progress: Progress, state: Confirming, facts: Facts, now: float) -> Decision:
    evidence, limits = facts.evidence, _limits(rollout)
    calls = evidence.step_calls.canary
    cause, comparison = _compare_alone(facts, state.expected, limits)
    is_repair = evidence.is_repair(limits)
    is_only_server = is_repair and _serves_much_more(calls, state.expected)
    if comparison.verdict is Verdict.WORSE and not is_only_server:
        if cause != ERRORS and facts.now - facts.step_start < MAX_SLOW_TIME:
            return Decision(progress, f"waiting, because {comparison.reason}")
        has_failed_before = facts.capacity(state.version) <= state.overloaded_at and not is_repair
        if has_failed_before or progress.stable not in facts.ready:
            return Decision(progress.fail(cause, f"with all requests, {comparison.reason}", now))
        again = compare_again(state.version, comparison.reason, facts, now)
        return Decision(progress.enter(attrs.evolve(again, step=len(rollout.percentages) - 1), now))
    duration = rollout.confirmation_time
    if facts.now - facts.step_start < duration:
        return Decision(progress, f"the last step, which is watched for {duration:g} s")
    if evidence.is_failing or facts.recent.successes(progress.usual or state.expected) < MIN_STEP_REQUESTS:
        return Decision(progress, "waiting for more successful requests")
    if comparison.verdict is Verdict.SUSPECT and calls.requests < state.expected.requests:
        return Decision(progress, f"waiting for more requests: {comparison.reason}")
    progress = attrs.evolve(progress, usual=calls.without_durations())
    return Decision(progress.accept(state.version, Promoted("passed", state.proof), now))


def _compare_alone(facts: Facts, usual: Sample, limits: Limits) -> tuple[str, Comparison]:
    """Compare the calls of the step to 100 % with those before it. Return the cause of the worst result, too."""
    evidence = facts.evidence
    if evidence.is_dead:
        return ERRORS, Comparison(Verdict.WORSE, evidence.death)
    calls = evidence.step_calls.canary
    outcomes = compare_outcomes(usual.beside(usual), calls.beside(usual), limits)
    outcomes = max(outcomes, evidence.compare_routes())
    latency = compare_latency(usual, facts.recent, limits)
    return ("latency", latency) if latency > outcomes else (ERRORS, outcomes)


def _figures(calls: Samples) -> str:
    if calls.requests < 1:
        return "callers have not reported requests to both versions yet"
    canary, stable = percent(calls.canary.error_rate), percent(calls.stable.error_rate)
    return f"{canary} of {calls.requests:.0f} requests failed, against {stable}"


def _connection_figures(evidence: Evidence) -> str:
    """Return the figures of a service with only TCP calls, which have no status; "" for another one."""
    calls = evidence.all_calls.total
    if not calls.requests or not all(name.startswith("TCP ") for name in evidence.routes):
        return ""
    canary, stable = percent(calls.canary.bad / calls.requests), percent(calls.stable.bad / calls.requests)
    return f"{canary} of the connections got no data, against {stable}"


def _proof(calls: Samples) -> str:
    """Return the figures of a promotion, and what they prove."""
    points = 100 * possible_increase(calls.stable, calls.canary)
    if points <= 0:
        return f"{_figures(calls)}, so its error rate is lower"
    return f"{_figures(calls)}, so its error rate is at most {max(points, 0.1):.1f} points higher"
