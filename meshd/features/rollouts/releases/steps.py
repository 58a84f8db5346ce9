"""Judges the new version of a release, step by step. Pure.

With all requests, the new version can be compared only with earlier calls, which an outage of both versions would also
fail. So a worse result there first leads back to the comparison.
"""

from __future__ import annotations

from typing import Final

import attrs

from meshd.control.guards.verdict import (
    Comparison,
    Limits,
    Sample,
    Verdict,
    compare_latency,
    compare_outcomes,
    describe_rise,
    percent,
    possible_increase,
)
from meshd.features.rollouts.kinds import Rollout
from meshd.features.rollouts.releases.evidence import Evidence, Samples
from meshd.features.rollouts.releases.facts import SETTLE_TIME, Facts
from meshd.features.rollouts.releases.progress import DELIVERY_TIME, MAX_DOUBT, NO_INSTANCE, Progress
from meshd.features.rollouts.releases.repairs import compare_versions, is_repair
from meshd.features.rollouts.releases.states import Comparing, Confirming, Doubt, Promoted, Unjudged
from meshd.features.rollouts.releases.visitors import (
    STICKY_HINT,
    both_reject_more,
    exceeds_bound,
    has_unconfirmed_failures,
    lacks_visitors,
)
from meshd.features.rollouts.releases.waiting import (
    MIN_STEP_REQUESTS,
    MIN_UNVISITED_TIME,
    MIN_WATCH_TIME,
    is_busy,
    is_out_of_time,
    lacks_callers,
    missing_requests,
    unreachable_reason,
)
from meshd.protocol.messages.rollouts import ERRORS, NO_REQUESTS, version_name

LATENCY: Final = "latency"
CRASHES: Final = "crashes"
MAX_CANARY_ABSENCE: Final = 10.0
"""Seconds without a ready instance after which a new version has failed. It gets no requests in the meantime."""
MAX_START_TIME: Final = 600.0
"""Seconds in which a new version must become ready. Source: ``progressDeadlineSeconds`` of Kubernetes."""
MAX_CRASHES: Final = 3
"""Those at the start are tolerated, because an application may wait for its database."""
SHARED_CRASH_TIME: Final = 15.0
"""Seconds in which a fault of a service that both versions need may also crash the stable one."""
MAX_SLOW_TIME: Final = 60.0
"""Seconds for which the step to 100 % may be slow, as with cold caches. Taking it back ends the sessions of visitors."""
MIN_LOST_SESSIONS: Final = 2
"""The additional 4xx responses of each version from which a rollback for them names sticky sessions."""


@attrs.frozen
class Decision:
    """The next state."""

    progress: Progress
    waiting: str = ""
    """What a release that continues is waiting for."""
    needs_probes: bool = False
    unjudgeable: str = ""
    """Both as in ``RolloutRow``."""


def judge(rollout: Rollout, progress: Progress, state: Comparing | Confirming, facts: Facts, now: float) -> Decision:
    """Return the next state of a release. ``now``: seconds since the epoch."""
    progress = attrs.evolve(progress, doubt=_doubt(progress, facts, _limits(rollout)))
    if isinstance(state, Comparing):
        if progress.stable not in facts.ready:
            return Decision(progress, f"waiting for an instance of {version_name(progress.stable)} to compare with")
        if facts.evidence.is_dead:
            return Decision(progress.fail(ERRORS, facts.evidence.death, now))
    if facts.crashes.setbacks >= MAX_CRASHES:
        cause = facts.crashes.last_crash or "see the log of its application"
        reason = f"it has crashed or lost its readiness {facts.crashes.setbacks} times: {cause}"
        return Decision(progress.fail(CRASHES, reason, now))
    if fault := facts.crashes.fault:
        if facts.now - facts.crashes.last < SHARED_CRASH_TIME:
            return Decision(progress, "it has crashed; waiting to see whether the stable version crashes too")
        return Decision(progress.fail(CRASHES, f"it has crashed after serving requests: {fault}", now))
    if state.version not in facts.ready:
        if is_gone(progress, state.version, facts):
            return Decision(progress.fail(NO_INSTANCE, "it has no ready instance", now))
        return Decision(progress, f"waiting for a ready instance of {version_name(state.version)}")
    if isinstance(state, Confirming):
        decision = _confirm(rollout, progress, state, facts, now)
    else:
        decision = _compare(rollout, progress, state, facts, now)
    has_passed = decision.progress.stable == state.version or isinstance(decision.progress.state, Confirming)
    is_recovering = facts.crashes.setbacks > 0 and facts.now - facts.crashes.last < SETTLE_TIME
    if is_recovering and (has_passed or decision.unjudgeable):
        return Decision(progress, "waiting to see whether it crashes or loses its readiness again")
    if decision.unjudgeable and isinstance(state, Comparing) and progress.held_updates(state.version):
        return Decision(accept_unjudged(progress, decision.unjudgeable, now))
    return decision


def _doubt(progress: Progress, facts: Facts, limits: Limits) -> Doubt:
    """A bad sign counts until a control plane has seen as many good real requests, and no sign."""
    calls, requests = _real_calls(facts), progress.doubt.requests
    if _bad_sign(facts.evidence, limits):
        requests = max(requests, min(round(calls.requests + calls.hanging), MAX_DOUBT))
    elif _missing_good_requests(progress.doubt, facts) <= 0:
        requests = 0
    return Doubt(requests, facts.crashes.setbacks, facts.crashes.fault, facts.crashes.stored_runs(progress.canary))


def _real_calls(facts: Facts) -> Sample:
    return facts.evidence.real.reported_calls.canary + facts.evidence.personal.canary


def _missing_good_requests(doubt: Doubt, facts: Facts) -> int:
    calls = _real_calls(facts)
    return doubt.requests - round(calls.requests + calls.hanging - calls.bad)


def _bad_sign(evidence: Evidence, limits: Limits) -> str:
    """Return what the calls say against the new version; "" if nothing."""
    real = evidence.real
    if has_unconfirmed_failures(evidence, limits):
        return f"waiting for more visitors, because {evidence.personal.canary.failed:g} requests of a single one failed"
    if evidence.is_failing or evidence.has_never_worked:
        return "waiting, because its last requests failed"
    if real.reported_calls.canary.failed > 1 and exceeds_bound(real, limits, lambda each: each.failed):
        return f"waiting for more requests: {_figures(real.all_calls.total)}"
    comparison = max(compare_versions(evidence, limits), evidence.compare_latency(limits))
    return f"waiting for more requests: {comparison.reason}" if comparison.verdict >= Verdict.SUSPECT else ""


def _objection(progress: Progress, facts: Facts, limits: Limits, *, is_late: bool) -> str:
    """Return why the calls do not let a comparison end in favour of the new version yet; "" if they do."""
    if sign := _bad_sign(facts.evidence, limits):
        return sign
    if progress.doubt.requests:
        missing = _missing_good_requests(progress.doubt, facts)
        return f"waiting for {missing} more successful requests, because it was worse earlier, or before its restart"
    # A single failure can be chance, and everybody can cause a 4xx status, so these delay only until the time limit.
    if not is_late and exceeds_bound(facts.evidence.real, limits, lambda each: each.bad):
        calls = facts.evidence.real.all_calls.total
        return f"waiting for more requests: {describe_rise(calls.stable, calls.canary)}"
    return ""


def accept_unjudged(progress: Progress, reason: str, now: float) -> Progress:
    """Return the end of a release that cannot be judged."""
    assert progress.candidate is not None
    return progress.accept(progress.candidate, Unjudged(NO_REQUESTS, reason), now)


def is_gone(progress: Progress, version: str, facts: Facts) -> bool:
    """Whether the new version has had no ready instance for too long. An evicted pod needs time to start again."""
    has_pods = version in facts.existing and any(build.is_of_deployment for build in progress.builds_of(version))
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
    outcomes = compare_versions(evidence, limits)
    # A rollback to a dead version would lose the last good outcomes.
    if outcomes.verdict is Verdict.WORSE and not evidence.is_stable_dead:
        return Decision(progress.fail(ERRORS, _failure_reason(progress, evidence, outcomes), now))
    if _is_proven_repair(progress, state, facts, limits):
        # Each further step would only send requests to a version that fails more of them.
        figures = compare_versions(evidence.swapped(), limits).reason or _figures(calls)
        return Decision(_pass(progress, state, f"the old version was worse: {figures}", calls.stable, now))
    decision = _continue_step(rollout, progress, facts, outcomes, now)
    if decision.waiting and progress.usual and both_reject_more(evidence, progress.usual, MIN_STEP_REQUESTS):
        return attrs.evolve(decision, waiting=f"{decision.waiting}; {STICKY_HINT}")
    return decision


def _failure_reason(progress: Progress, evidence: Evidence, outcomes: Comparison) -> str:
    canary = evidence.reported_calls.canary
    if figures := _connection_figures(evidence):
        return figures
    if canary.rejected > canary.failed and both_reject_more(evidence, progress.usual, MIN_LOST_SESSIONS):
        return f"{outcomes.reason}; {STICKY_HINT}"
    return outcomes.reason


def _is_proven_repair(progress: Progress, state: Comparing, facts: Facts, limits: Limits) -> bool:
    """Whether the stable version fails more, and nothing speaks against giving all requests to the new one."""
    evidence = facts.evidence
    if state.overloaded_at or evidence.all_calls.total.canary.good < MIN_STEP_REQUESTS:
        return False
    if not is_repair(evidence, limits) or _objection(progress, facts, limits, is_late=True):
        return False
    # Even too few instances serve more than a dead version.
    return evidence.is_stable_dead or not _missing_capacity(progress, state, facts)


def _continue_step(rollout: Rollout, progress: Progress, facts: Facts, outcomes: Comparison, now: float) -> Decision:
    """Wait for the end of the step, and say whether that wait can still bring a verdict."""
    evidence, limits, state = facts.evidence, _limits(rollout), progress.state
    assert isinstance(state, Comparing)
    is_step_over = facts.now - facts.step_start >= rollout.stepDuration
    is_late = is_out_of_time(rollout, progress, state, facts, now) and (is_step_over or not is_busy(facts))
    needs_callers = lacks_callers(rollout, state, facts, now)
    steps = len(rollout.percentages)
    decision = Decision(progress, f"step {min(state.step + 1, steps)} of {steps}, {_figures(evidence.all_calls.total)}")
    comparison = outcomes
    if is_step_over or is_late:
        latency = evidence.compare_latency(limits)
        if latency.verdict is Verdict.WORSE:
            return Decision(progress.fail(LATENCY, latency.reason, now))
        if evidence.is_failing:
            return Decision(progress, "waiting, because its last requests failed", needs_callers)
        comparison = max(outcomes, latency)
    objection = _objection(progress, facts, limits, is_late=is_late)
    if is_step_over:
        decision = _end_step(rollout, progress, facts, comparison, now, objection=objection)
    if not decision.waiting or _waits_for_instances(rollout, progress, state, facts):
        return decision
    if objection:
        return Decision(progress, objection if is_step_over or is_late else decision.waiting, needs_callers)
    if progress.is_restart(state.version):
        return _end_restart(progress, state, evidence, now) if is_step_over else decision
    unjudgeable = _unjudgeable_reason(state, facts, limits, is_late=is_late)
    needs_probes = needs_callers or bool(unjudgeable or unreachable_reason(state, facts))
    return attrs.evolve(decision, needs_probes=needs_probes, unjudgeable=unjudgeable)


def _unjudgeable_reason(state: Comparing, facts: Facts, limits: Limits, *, is_late: bool) -> str:
    # A crash needs no requests, so even a version without callers is watched.
    if facts.now - facts.step_start >= MIN_WATCH_TIME and (reason := unreachable_reason(state, facts)):
        return reason
    if not is_late:
        return ""
    missing = _missing_text(facts.evidence, limits)
    return f"it had too few requests in time{missing}; only callers with a proxy count{_failures(facts.evidence)}"


def _end_restart(progress: Progress, state: Comparing, evidence: Evidence, now: float) -> Decision:
    calls = evidence.all_calls.total
    if calls.canary.good < MIN_STEP_REQUESTS:
        reason = f"it is a restart, and had too few requests in its only step{_failures(evidence)}"
        return Decision(accept_unjudged(progress, reason, now))
    proof = f"it is a restart, and {_proof(evidence)}; its latency was not compared"
    return Decision(_pass(progress, state, proof, calls.stable, now))


def _failures(evidence: Evidence) -> str:
    calls = evidence.real.all_calls.total
    return f"; {_figures(calls)}" if calls.canary.failed else ""


def _waits_for_instances(rollout: Rollout, progress: Progress, state: Comparing, facts: Facts) -> bool:
    return state.step + 1 >= len(rollout.percentages) and bool(_missing_capacity(progress, state, facts))


def _missing_text(evidence: Evidence, limits: Limits) -> str:
    missing = missing_requests(evidence, limits)
    return f" (a promotion needs about {missing} more to each version)" if missing else ""


def _end_step(
    rollout: Rollout, progress: Progress, facts: Facts, comparison: Comparison, now: float, *, objection: str
) -> Decision:
    evidence, state = facts.evidence, progress.state
    assert isinstance(state, Comparing)
    calls = evidence.all_calls.total
    is_last = state.step + 1 >= len(rollout.percentages)
    needed = Verdict.GOOD if is_last else Verdict.TOO_FEW
    # Visitors move only when the share rises, so a step without any would never end.
    unvisited = _unvisited_version(progress, evidence.step_calls)
    if unvisited and is_last:
        reason = f"the others stay with their version{_missing_text(evidence, _limits(rollout))}"
        return Decision(progress, f"waiting for a new visitor at {unvisited}, because {reason}")
    has_too_few = evidence.step_requests < MIN_STEP_REQUESTS and not unvisited
    # An update of a Deployment ends in time even without a verdict, and only a higher share can still bring one.
    is_timed = not is_last and progress.held_updates(state.version) and not evidence.has_never_worked
    if (has_too_few and (not is_timed or unreachable_reason(state, facts))) or comparison.verdict > needed:
        reason = comparison.reason or _figures(calls) + _missing_text(evidence, _limits(rollout))
        return Decision(progress, f"waiting for more requests: {reason}")
    if not is_last:
        return Decision(progress.enter(attrs.evolve(state, step=state.step + 1), now))
    if calls.canary.successes(progress.usual or calls.stable) < MIN_STEP_REQUESTS:
        # A policy may have kept all requests from the application.
        return Decision(progress, "waiting for successful requests, because nearly all got an error status")
    if reason := _missing_capacity(progress, state, facts):
        return Decision(progress, f"waiting for more instances of {version_name(state.version)}, because {reason}")
    if objection:
        return Decision(progress, objection)
    proof = _proof(evidence)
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
    if comparison.verdict is Verdict.WORSE and not evidence.is_stable_dead:
        if cause != ERRORS and facts.now - facts.step_start < MAX_SLOW_TIME:
            return Decision(progress, f"waiting, because {comparison.reason}")
        has_failed_before = facts.capacity(state.version) <= state.overloaded_at and not is_repair(evidence, limits)
        if has_failed_before or progress.stable not in facts.ready:
            return Decision(progress.fail(cause, f"with all requests, {comparison.reason}", now))
        again = compare_again(state.version, comparison.reason, facts, now)
        # A repair has skipped its warm-up, and only the first step allows for one.
        is_cold = now - state.started < rollout.stepDuration
        step = 0 if is_cold else len(rollout.percentages) - 1
        return Decision(progress.enter(attrs.evolve(again, step=step), now))
    duration = rollout.confirmation_time
    if facts.now - facts.step_start < duration:
        return Decision(progress, f"the last step, which is watched for {duration:g} s")
    if evidence.is_failing or facts.recent.successes(progress.usual or state.expected) < MIN_STEP_REQUESTS:
        is_quiet = not evidence.is_failing and comparison.verdict < Verdict.SUSPECT
        unjudgeable = ""
        if is_quiet and not progress.doubt.requests and is_out_of_time(rollout, progress, state, facts, now):
            unjudgeable = "it has passed the comparison, but had too few requests in the last step"
        needs_probes = is_quiet and facts.now - facts.step_start >= duration + MIN_UNVISITED_TIME
        return Decision(progress, "waiting for more successful requests", needs_probes, unjudgeable)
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
    return (LATENCY, latency) if latency > outcomes else (ERRORS, outcomes)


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


def _proof(evidence: Evidence) -> str:
    """Return the figures of a promotion, and what they prove about real requests."""
    calls = evidence.all_calls.total
    if evidence.unprobed:
        real = _proof(evidence.unprobed) if evidence.unprobed.all_calls.total.requests else "nothing was compared"
        return f"{_figures(calls)}; without the probes, {real}"
    points = 100 * possible_increase(calls.stable, calls.canary)
    if points <= 0:
        return f"{_figures(calls)}, so its error rate is lower"
    return f"{_figures(calls)}, so its error rate is at most {max(points, 0.1):.1f} points higher"
