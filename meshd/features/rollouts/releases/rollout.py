"""Decides about the next state of a Rollout (``states.py``). Pure.

The versions come first: which one is wanted, and which one serves. A platform may say what is wanted (``updates.py``),
and otherwise it is the newest version that runs. Then ``steps.py`` judges a release, and ``shares.py`` sets the share.
"""

from __future__ import annotations

import re
from typing import Final

import attrs

from meshd.control.guards.verdict import Limits, Sample, Verdict, compare_outcomes, percent
from meshd.features.rollouts.kinds import Rollout
from meshd.features.rollouts.releases.evidence import OUTAGE_ERROR_RATE
from meshd.features.rollouts.releases.facts import Facts
from meshd.features.rollouts.releases.progress import NO_INSTANCE, Progress
from meshd.features.rollouts.releases.repairs import is_repair
from meshd.features.rollouts.releases.shares import bounded_percent, canary_percent, highest_percent, replacing_percent
from meshd.features.rollouts.releases.states import (
    Comparing,
    Confirming,
    Failed,
    Held,
    Release,
    Replacing,
    Result,
    Returning,
    Stable,
    Unjudged,
)
from meshd.features.rollouts.releases.steps import MAX_CANARY_ABSENCE, Decision, compare_again, is_gone, judge
from meshd.features.rollouts.releases.waiting import MIN_STEP_REQUESTS, with_fitting_steps
from meshd.protocol.messages.rollouts import (
    BY_OPERATOR,
    ERRORS,
    NO_REQUESTS,
    PROGRESSING,
    SERVING,
    InactiveVersion,
    version_name,
)

MAX_STABLE_ABSENCE: Final = 20.0
"""Seconds without a ready instance after which the version that serves instead is stable. A restart takes less."""
PAGE_LOAD_TIME: Final = 5.0
"""Seconds for which a split stays at 100 %, so that pages of the old version still get their scripts."""
OPEN_PAGE_TIME: Final = 60.0
"""The same while the old version is still ready. The platform usually stops it earlier."""
MAX_UNSUCCESSFUL: Final = 50
"""The calls in a row without a success after which a stable version is compared with an earlier one."""
ALONE_ERROR_INCREASE: Final = 0.1
"""The rise of the error rate that counts outside a release. Smaller ones happen to every service."""
FAILED_BEFORE: Final = "failed_before"
"""The cause when a version that was rolled back earlier is deployed again."""


def decide(rollout: Rollout, progress: Progress, facts: Facts, now: float) -> Decision:
    """Return the next state of a Rollout. ``now``: seconds since the epoch."""
    if progress.stable is None:
        stable = rollout.stable or _first_stable(progress, facts)
        return Decision(progress if stable is None else progress.with_stable(stable, now))
    fitting = rollout if progress.candidate is None else with_fitting_steps(rollout, progress, progress.candidate)
    state = progress.state
    if (changed := _follow_versions(rollout, progress, facts, now)) is not None:
        decision = Decision(changed)
    elif isinstance(state, Held):
        decision = Decision(_hold(fitting, progress, state.version, facts, now))
    elif isinstance(state, Comparing | Confirming):
        decision = judge(fitting, progress, state, facts, now)
    else:
        decision = Decision(_watch_stable(rollout, progress, facts, now))
    return attrs.evolve(decision, progress=with_shares(rollout, decision.progress, facts, now))


def with_shares(rollout: Rollout, progress: Progress, facts: Facts, now: float) -> Progress:
    """Return the state with the shares that fit the instances."""
    capacity = max(facts.peak, facts.lasting_capacity(progress.stable), 1)
    if isinstance(progress.state, Returning) and progress.state.version in facts.ready:
        progress = progress.complete_return(progress.state.version, capacity, now)
    state = progress.state
    if isinstance(state, Comparing):
        rollout = with_fitting_steps(rollout, progress, state.version)
        # The steps may have been edited.
        step = min(state.step, len(rollout.percentages) - 1)
        state = attrs.evolve(state, step=step, capacity=max(state.capacity, capacity))
        return progress.with_state(attrs.evolve(state, percent=canary_percent(rollout, progress, state, facts)))
    if isinstance(state, Replacing) and state.new == progress.stable and facts.ready:
        return progress.with_state(_continue_replacing(progress, state, facts, now))
    return progress


def _continue_replacing(progress: Progress, state: Replacing, facts: Facts, now: float) -> Replacing | Result:
    share = replacing_percent(progress, state, facts)
    if share < 100:
        return attrs.evolve(state, percent=share, completed=0.0)
    if state.percent < 100:
        return attrs.evolve(state, percent=100, completed=now)
    duration = OPEN_PAGE_TIME if state.old in facts.ready else PAGE_LOAD_TIME
    return state if now - state.completed < duration else state.result


# Which versions take part.


def _first_stable(progress: Progress, facts: Facts) -> str | None:
    """Return the only ready version, or the one that the others are replacing."""
    if len(facts.ready) == 1:
        return next(iter(facts.ready))
    builds = [each for each in progress.builds if each.version in facts.ready]
    if not builds or {each.version for each in builds} != set(facts.ready):
        return None
    oldest, *others = builds
    return oldest.version if all(each.id and each.has_same_owner(oldest) for each in others) else None


def _follow_versions(rollout: Rollout, progress: Progress, facts: Facts, now: float) -> Progress | None:
    """Return the state after a version has come or gone; None if there is no such change."""
    state = progress.state
    if _is_abandoned(progress, facts, now):
        return progress.withdraw(now)
    if isinstance(state, Returning) and state.version in facts.ready:
        # `with_shares` completes the return.
        return progress
    new = _new_versions(progress, facts)
    if isinstance(state, Unjudged) and state.absent is not None and state.absent in facts.ready:
        assert progress.stable is not None
        return _begin(rollout, progress.with_stable(state.absent, now), progress.stable, now)
    if progress.stable not in facts.ready and (serving := _successor(progress, facts, has_new=bool(new))) is not None:
        is_confirmed_soon = isinstance(state, Confirming) and serving == state.version and not new
        if is_confirmed_soon or facts.stable_absence < MAX_STABLE_ABSENCE:
            return None
        return _take_over(progress, serving, now)
    if new:
        return _release_newest(rollout, progress, new, facts, now)
    if isinstance(state, Failed) and state.cause == NO_INSTANCE:
        is_back = state.version in facts.ready and not progress.is_unwanted(state.version)
        if is_back:
            return progress.begin(state.version, now)
    return _repeat_failure(progress, now) if isinstance(state, Result) else None


def _repeat_failure(progress: Progress, now: float) -> Progress | None:
    """Return the state that says why an update gets no release, if its version has failed in an earlier one."""
    updates = {intent.version for intent in progress.intents_for(progress.stable) if intent.replicas}
    rejected = [inactive for inactive in progress.rejected if inactive.version in updates]
    if not rejected or progress.canary in updates - {None}:
        return None
    latest = rejected[-1]
    return progress.enter(Failed(latest.version, BY_OPERATOR if latest.aborted else FAILED_BEFORE, latest.reason), now)


def _is_abandoned(progress: Progress, facts: Facts, now: float) -> bool:
    """Whether the version that was about to become stable is no longer wanted."""
    state = progress.state
    if not isinstance(state, Release | Returning):
        return False
    if isinstance(state, Returning) and not progress.is_wanted(state.version):
        has_instances = state.version in facts.ready or state.version in facts.existing
        if not has_instances and now - progress.since >= MAX_CANARY_ABSENCE:
            return True
    return progress.is_unwanted(state.version)


def _new_versions(progress: Progress, facts: Facts) -> list[str]:
    """Return the ready versions that have had no release, the newest last."""
    new = sorted(progress.new_versions(facts.ready), key=_version_order)
    # Tags and hashes have no order, so the latest build counts as the highest.
    positions = {build.version: index for index, build in enumerate(progress.builds) if build.version != build.label}
    return sorted(new, key=lambda version: positions.get(version, -1))


def _version_order(version: str) -> list[tuple[int, str]]:
    """Numbers count by their value, so v10 comes after v9."""
    parts = re.split(r"([0-9]+)", version)
    return [(len(part.lstrip("0")), part.lstrip("0")) if index % 2 else (0, part) for index, part in enumerate(parts)]


def _successor(progress: Progress, facts: Facts, *, has_new: bool) -> str | None:
    """Return the known version that takes the place of a stable one without instances."""
    # A held version waits for an operator, or has failed its first try.
    has_candidate = progress.candidate in facts.ready and not isinstance(progress.state, Held)
    if has_candidate and isinstance(progress.state, Confirming):
        return progress.candidate
    running = _running_reserves(progress, facts)
    for inactive in reversed(running):
        is_acceptable = inactive.standby and not progress.is_unwanted(inactive.version)
        if is_acceptable or (has_candidate and not inactive.failed):
            return inactive.version
    if has_candidate:
        return progress.candidate
    # A decision against a version stands while it serves, but the next one must be compared with something.
    running.sort(key=lambda inactive: not inactive.failed)
    return running[-1].version if running and has_new else None


def _running_reserves(progress: Progress, facts: Facts) -> list[InactiveVersion]:
    """Return the inactive versions that could serve."""
    return [inactive for inactive in progress.inactive if inactive.version in facts.ready and not inactive.is_blocked]


def _take_over(progress: Progress, serving: str, now: float) -> Progress:
    if serving == progress.candidate:
        return progress.replace_stable(serving, Unjudged(absent=progress.stable), now)
    # The absent version may have been stopped for a fault, so it counts as new when it starts again.
    changed = progress.with_stable(serving, now)
    match progress.state:
        case Held() | Returning():
            return changed.with_state(progress.state)
        case Comparing(version) | Confirming(version):
            return changed.begin(version, now)
    return changed.with_state(Unjudged())


def _release_newest(rollout: Rollout, progress: Progress, new: list[str], facts: Facts, now: float) -> Progress:
    *others, version = new
    state, recent = progress.state, facts.recent
    max_error_rate = ALONE_ERROR_INCREASE if progress.usual else OUTAGE_ERROR_RATE
    has_worked = recent.successes(progress.usual or recent) >= 1 and recent.error_rate < max_error_rate
    if progress.phase != PROGRESSING and has_worked:
        # If the new version replaces this one at once, there is nothing else to compare it with.
        progress = attrs.evolve(progress, usual=recent.without_durations())
    # Only one other version keeps requests, so it must be the one that can serve most of them.
    serves_more = facts.evidence.all_calls.total.canary.good > 0 and is_repair(facts.evidence, Limits())
    if isinstance(state, Release) and state.version in facts.ready and serves_more:
        progress = progress.replace_stable(state.version, Stable(), now)
    elif isinstance(state, Replacing) and state.percent < 100:
        larger = max(state.new, state.old, key=facts.capacity)
        progress = progress.replace_stable(larger, Stable(), now)
    for other in others:
        reason = f"{version_name(version)} has replaced it"
        progress = progress.without_traffic(other, reason, held=rollout.manualStart)
    return _begin(rollout, progress, version, now)


def _begin(rollout: Rollout, progress: Progress, version: str, now: float) -> Progress:
    is_manual = with_fitting_steps(rollout, progress, version).manualStart
    return progress.hold(version, now) if is_manual else progress.begin(version, now)


def _hold(rollout: Rollout, progress: Progress, version: str, facts: Facts, now: float) -> Progress:
    if is_gone(progress, version, facts):
        # It is held again when it is back.
        return progress.enter(Stable(), now)
    if rollout.manualStart or progress.postponement:
        return progress
    return progress.begin(version, now)


# The stable version between two releases.


def _watch_stable(rollout: Rollout, progress: Progress, facts: Facts, now: float) -> Progress:
    state, result, stable = progress.state, progress.result, progress.stable
    if result is None or stable is None or stable not in facts.ready:
        return progress
    problem = _compare_with_usual(rollout, progress, facts)
    if isinstance(result, Unjudged):
        result = _observe(result, progress.usual, facts.recent)
        problem = result.reason if result.cause == ERRORS else ""
    if isinstance(state, Replacing) and state.new == stable:
        return progress.with_state(attrs.evolve(state, result=result))
    running = _running_reserves(progress, facts)
    if progress.held_updates(stable):
        # Kubernetes is about to remove these pods.
        running = [inactive for inactive in running if not progress.is_unwanted(inactive.version)]
    standby = [inactive.version for inactive in running if inactive.standby]
    if problem and standby:
        return progress.with_stable(standby[-1], now).with_state(compare_again(stable, problem, facts, now))
    spare = [inactive.version for inactive in running if not inactive.failed]
    return progress.with_state(_follow_rolling_return(progress, spare, facts, now, result))


def _follow_rolling_return(
    progress: Progress, spare: list[str], facts: Facts, now: float, result: Result
) -> Replacing | Result:
    """While an earlier version replaces the stable instances one by one, it gets the share of those that have left."""
    stable = progress.stable
    assert stable is not None
    grown = [version for version in spare if facts.lasting_capacity(version) > facts.settled.get(version, 0)]
    if not grown or facts.capacity(stable) >= facts.peak:
        return result
    share = 100 - highest_percent(facts.capacity(stable), facts.capacity(grown[-1]), facts.peak)
    return Replacing(stable, grown[-1], progress.started or now, result, bounded_percent(share))


def _compare_with_usual(rollout: Rollout, progress: Progress, facts: Facts) -> str:
    """Return how the stable version has become worse; "" if it has not."""
    usual = progress.usual
    if facts.unsuccessful >= MAX_UNSUCCESSFUL and usual:
        return f"none of its last {facts.unsuccessful:g} requests succeeded"
    # Everybody can send requests that get a 4xx status, so beside successful ones only failures count.
    limits = Limits(max(rollout.maxErrorIncrease / 100, ALONE_ERROR_INCREASE))
    comparison = compare_outcomes(usual.beside(usual).failures(), facts.recent.beside(usual).failures(), limits)
    return comparison.reason if comparison.verdict is Verdict.WORSE else ""


def _observe(state: Unjudged, usual: Sample, recent: Sample) -> Unjudged:
    """Return the state that says whether a version without a verdict serves its calls."""
    calls, usual = recent.beside(usual), usual.beside(usual)
    if calls.requests < MIN_STEP_REQUESTS:
        return state
    is_failing = calls.error_rate > OUTAGE_ERROR_RATE
    if state.cause != SERVING:
        # Once it has served, only an outage changes the state, so that the state does not change with each period.
        is_failing |= calls.error_rate > usual.error_rate + ALONE_ERROR_INCREASE
    if state.cause == NO_REQUESTS:
        # The only calls of a quiet service may be those of scanners and probes.
        if not is_failing and calls.successes(usual) < 1:
            return state
    elif state.cause != SERVING:
        is_failing |= calls.successes(usual) < 1
        is_failing |= compare_outcomes(usual, calls, Limits(ALONE_ERROR_INCREASE)).verdict is Verdict.WORSE
    cause = ERRORS if is_failing else SERVING
    if cause == state.cause:
        return state
    reason = f"{percent(calls.successes(usual) / calls.requests)} of {calls.requests:.0f} requests succeeded"
    return attrs.evolve(state, cause=cause, reason=reason)
