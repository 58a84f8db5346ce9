"""Decides about the next state of a Rollout (``states.py``). Pure.

The versions come first: which one serves, and whether a new one is ready. Then a release compares the two, step by
step. With all requests, the new version can be compared only with earlier calls, which an outage of both versions
would also fail. So a worse result there first leads back to the comparison.
"""

from __future__ import annotations

import re
from typing import Final

import attrs

from meshd.config.extensions.rollout import Rollout
from meshd.control.releases.evidence import OUTAGE_ERROR_RATE, Evidence, Samples
from meshd.control.releases.facts import Facts
from meshd.control.releases.progress import NO_INSTANCE, Progress
from meshd.control.releases.shares import bounded_percent, canary_percent, missing_percent
from meshd.control.releases.states import CONFIRMING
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
from meshd.protocol.messages.rollouts import ERRORS, HELD, PROGRESSING, SERVING, UNJUDGED, version_name

MIN_STEP_REQUESTS: Final = 10
"""The calls of each version that a step needs. The promotion needs many more (``verdict.py``)."""
MAX_CANARY_ABSENCE: Final = 10.0
"""Seconds without a ready instance after which a new version has failed. It gets no requests in the meantime."""
MAX_STABLE_ABSENCE: Final = 20.0
"""Seconds without a ready instance after which the version that serves instead is stable. A restart takes less."""
MAX_CRASHES: Final = 3
MAX_UNSUCCESSFUL: Final = 50
"""The calls in a row without a success after which a stable version is compared with an earlier one."""
ALONE_ERROR_INCREASE: Final = 0.1
"""The rise of the error rate that counts outside a release. Smaller ones happen to every service."""


@attrs.frozen
class Decision:
    """The next state. ``waiting``: what a release that continues is waiting for."""

    progress: Progress
    waiting: str = ""


def decide(rollout: Rollout, progress: Progress, facts: Facts, now: float) -> Decision:
    """Return the next state of a Rollout. ``now``: seconds since the epoch."""
    if progress.stable is None:
        stable = rollout.stable or _first_stable(progress, facts)
        return Decision(progress if stable is None else progress.with_stable(stable, now))
    # The steps may have been edited.
    progress = attrs.evolve(progress, step=min(progress.step, len(rollout.percentages) - 1))
    if (changed := _follow_versions(rollout, progress, facts, now)) is not None:
        decision = Decision(changed)
    elif progress.state == HELD:
        decision = Decision(_hold(rollout, progress, facts, now))
    elif progress.phase == PROGRESSING:
        decision = _judge(rollout, progress, facts, now)
    else:
        decision = Decision(_watch_stable(rollout, progress, facts, now))
    return Decision(with_shares(rollout, decision.progress, facts), decision.waiting)


def with_shares(rollout: Rollout, progress: Progress, facts: Facts) -> Progress:
    """Return the state with the shares that fit the instances."""
    if progress.state != PROGRESSING:
        return progress
    progress = attrs.evolve(progress, capacity=max(progress.capacity, facts.lasting_capacity(progress.stable)))
    return attrs.evolve(progress, percent=canary_percent(rollout, progress, facts))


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
    if progress.previous in facts.ready:
        return _follow_return(rollout, progress, facts, now)
    new = sorted(progress.new_versions(facts.ready), key=_version_order)
    # Tags and hashes have no order, so the latest build counts as the highest.
    positions = {each.version: index for index, each in enumerate(progress.builds) if each.version != each.label}
    new.sort(key=lambda each: positions.get(each, -1))
    if progress.stable not in facts.ready and (serving := _successor(progress, facts, has_new=bool(new))) is not None:
        is_confirmed_soon = progress.is_confirming and serving == progress.canary and not new
        if is_confirmed_soon or facts.now - facts.stable_seen < MAX_STABLE_ABSENCE:
            return None
        if _has_candidate(progress, facts) and serving != progress.canary:
            assert progress.canary is not None
            unjudged = progress.with_unjudged(serving, now)
            return (
                unjudged.hold(progress.canary, now) if progress.phase == HELD else unjudged.begin(progress.canary, now)
            )
        return progress.with_unjudged(serving, now)
    if not new:
        return None
    *others, version = new
    if progress.canary in facts.ready and facts.evidence.serves_more:
        progress = progress.with_repair_as_stable()
    for each in others:
        progress = progress.without_traffic(
            each, f"{version_name(version)} has replaced it", standby=not rollout.manualStart
        )
    return _begin(rollout, progress, facts, version, now)


def _follow_return(rollout: Rollout, progress: Progress, facts: Facts, now: float) -> Progress:
    """Return the state after the old version has returned beside one that was not judged."""
    assert progress.stable is not None
    assert progress.previous is not None
    if progress.stand_in is None:
        facts = attrs.evolve(facts, recent=Sample())
        return _begin(rollout, progress.returned_to(progress.previous), facts, progress.stable, now)
    if not progress.stand_in.standby:
        return progress.without_stand_in(now)
    # It may have been stopped because it was bad. It has served before, so it is not held.
    return progress.begin(progress.previous, now)


def _has_candidate(progress: Progress, facts: Facts) -> bool:
    """Whether a version that waits for its verdict is ready."""
    return progress.phase in (HELD, PROGRESSING) and progress.canary in facts.ready


def _successor(progress: Progress, facts: Facts, *, has_new: bool) -> str | None:
    """Return the known version that takes the place of a stable one without instances."""
    has_canary = _has_candidate(progress, facts)
    if has_canary and progress.is_confirming:
        return progress.canary
    if spare := progress.spare_versions(facts.ready):
        return spare[-1]
    if has_canary:
        return progress.canary
    # A failed version remains failed while it serves, but the next one must be compared with something.
    failed = [each.version for each in progress.inactive if each.version in facts.ready]
    return failed[-1] if failed and has_new else None


def _version_order(version: str) -> list[tuple[int, str]]:
    """Numbers count by their value, so v10 comes after v9."""
    parts = re.split(r"([0-9]+)", version)
    return [(len(part.lstrip("0")), part.lstrip("0")) if index % 2 else (0, part) for index, part in enumerate(parts)]


def _begin(rollout: Rollout, progress: Progress, facts: Facts, version: str, now: float) -> Progress:
    if progress.phase not in (HELD, PROGRESSING):
        progress = attrs.evolve(progress, capacity=facts.peak)
    recent = facts.recent
    has_worked = recent.successes(progress.usual or recent) >= 1 and recent.error_rate < ALONE_ERROR_INCREASE
    if progress.phase != PROGRESSING and has_worked:
        # If the new version replaces this one at once, there is nothing else to compare it with.
        progress = attrs.evolve(progress, usual=facts.recent)
    return progress.hold(version, now) if rollout.manualStart else progress.begin(version, now)


def _hold(rollout: Rollout, progress: Progress, facts: Facts, now: float) -> Progress:
    assert progress.canary is not None
    if facts.now - facts.canary_seen >= MAX_CANARY_ABSENCE:
        return progress.withdraw(now)
    return progress if rollout.manualStart else progress.begin(progress.canary, now)


# The stable version between two releases.


def _watch_stable(rollout: Rollout, progress: Progress, facts: Facts, now: float) -> Progress:
    if progress.stable not in facts.ready:
        return progress
    calls = facts.recent.beside(progress.usual)
    standby = progress.standby_version(facts.ready)
    if progress.phase == UNJUDGED:
        progress = _observe(progress, calls)
        if progress.cause == ERRORS and standby is not None:
            return progress.begin(standby, now)
    elif standby is not None:
        if facts.unsuccessful >= MAX_UNSUCCESSFUL and progress.usual:
            return progress.take_back(f"none of its last {facts.unsuccessful:g} requests succeeded", facts.ready, now)
        # Everybody can send requests that get a 4xx status, so beside successful ones only failures count.
        limits = Limits(max(rollout.maxErrorIncrease / 100, ALONE_ERROR_INCREASE))
        comparison = compare_outcomes(progress.usual.beside(progress.usual).failures(), calls.failures(), limits)
        if comparison.verdict is Verdict.WORSE:
            return progress.take_back(comparison.reason, facts.ready, now)
    return _with_substitute(progress, facts)


def _observe(progress: Progress, calls: Sample) -> Progress:
    """Return the state that says whether a version without a comparison serves its calls."""
    if calls.requests < MIN_STEP_REQUESTS:
        return progress
    usual = progress.usual.beside(progress.usual)
    is_failing = calls.error_rate > OUTAGE_ERROR_RATE
    if progress.cause != SERVING:
        # Once it has served, only an outage changes the state, so that the state does not change with each report.
        is_failing |= calls.error_rate > usual.error_rate + ALONE_ERROR_INCREASE
        is_failing |= calls.successes(usual) < 1
        is_failing |= compare_outcomes(usual, calls, Limits(ALONE_ERROR_INCREASE)).verdict is Verdict.WORSE
    cause = ERRORS if is_failing else SERVING
    if cause == progress.cause:
        return progress
    reason = f"{percent(calls.successes(usual) / calls.requests)} of {calls.requests:.0f} requests succeeded"
    return attrs.evolve(progress, cause=cause, reason=reason)


def _with_substitute(progress: Progress, facts: Facts) -> Progress:
    """While an earlier version replaces the stable instances one by one, it gets the share of those that have left."""
    stable = facts.capacity(progress.stable)
    spare = progress.spare_versions(facts.ready)
    for build in progress.builds:
        if build.is_restored and build.version in spare:
            # The stable pods leave only after `minReadySeconds`, and a rollback must not wait that long.
            restored = facts.capacity(build.version)
            share = 100 * restored / (stable + restored)
            return attrs.evolve(progress, substitute=build.version, percent=bounded_percent(share))
    grown = [each for each in spare if facts.lasting_capacity(each) > facts.settled.get(each, 0)]
    if not grown or stable >= facts.peak:
        return attrs.evolve(progress, substitute=None, percent=0)
    share = missing_percent(stable, facts.capacity(grown[-1]), facts.peak)
    return attrs.evolve(progress, substitute=grown[-1], percent=bounded_percent(share))


# A release.


def _judge(rollout: Rollout, progress: Progress, facts: Facts, now: float) -> Decision:
    if progress.stable not in facts.ready and not progress.is_confirming:
        return Decision(progress, f"waiting for an instance of {version_name(progress.stable)} to compare with")
    if facts.evidence.is_dead and not progress.is_confirming:
        return Decision(progress.fail(ERRORS, facts.evidence.death, now))
    if facts.crashes >= MAX_CRASHES:
        return Decision(progress.fail("crashes", f"it has lost its last ready instance {facts.crashes} times", now))
    if progress.canary not in facts.ready:
        if facts.now - facts.canary_seen >= MAX_CANARY_ABSENCE:
            return Decision(progress.fail(NO_INSTANCE, "it has no ready instance", now))
        return Decision(progress, f"waiting for a ready instance of {version_name(progress.canary)}")
    if progress.state == CONFIRMING:
        return _confirm(rollout, progress, facts, now)
    return _compare(rollout, progress, facts, now)


def _limits(rollout: Rollout) -> Limits:
    return Limits(rollout.maxErrorIncrease / 100, rollout.maxLatencyFactor)


def _compare(rollout: Rollout, progress: Progress, facts: Facts, now: float) -> Decision:
    evidence, limits = facts.evidence, _limits(rollout)
    calls = evidence.all_calls.total
    outcomes = max(compare_outcomes(calls.stable, calls.canary, limits), evidence.compare_routes())
    if evidence.is_repair(limits):
        progress = attrs.evolve(progress, is_repair=True)
    is_only_server = progress.is_repair and _serves_much_more(calls.canary, calls.stable)
    if outcomes.verdict is Verdict.WORSE and not is_only_server:
        return Decision(progress.fail(ERRORS, _connection_figures(evidence) or outcomes.reason, now))
    serves_nothing = evidence.is_stable_dead or calls.stable.successes(progress.usual or calls.stable) < 1
    replaces_dead_version = is_only_server and serves_nothing and calls.canary.good >= MIN_STEP_REQUESTS
    if replaces_dead_version and outcomes.verdict < Verdict.SUSPECT and not progress.overloaded_at:
        # Each further step would only send requests to a version that fails them.
        return Decision(progress.confirm(_proof(calls), calls.stable, now))
    if facts.now - facts.step_start < rollout.stepDuration:
        return Decision(progress, f"step {progress.step + 1} of {len(rollout.percentages)}, {_figures(calls)}")
    latency = evidence.compare_latency(limits)
    if latency.verdict is Verdict.WORSE:
        return Decision(progress.fail("latency", latency.reason, now))
    return _end_step(rollout, progress, facts, max(outcomes, latency), now)


def _serves_much_more(new: Sample, old: Sample) -> bool:
    """Whether a rollback would lose most good outcomes, whatever else is wrong with the new version."""
    return new.scaled(1.0).good > 2 * old.scaled(1.0).good


def _end_step(rollout: Rollout, progress: Progress, facts: Facts, comparison: Comparison, now: float) -> Decision:
    evidence = facts.evidence
    calls = evidence.all_calls.total
    if evidence.is_failing:
        return Decision(progress, "waiting, because its last requests failed")
    is_last = progress.step + 1 == len(rollout.percentages)
    needed = Verdict.GOOD if is_last else Verdict.TOO_FEW
    if calls.requests - evidence.earlier_requests < MIN_STEP_REQUESTS or comparison.verdict > needed:
        return Decision(progress, f"waiting for more requests: {comparison.reason or _figures(calls)}")
    if not is_last:
        return Decision(progress.next_step(now))
    if calls.canary.successes(progress.usual or calls.stable) < MIN_STEP_REQUESTS:
        # A policy may have kept all requests from the application.
        return Decision(progress, "waiting for successful requests, because nearly all got an error status")
    if reason := _missing_capacity(progress, facts):
        return Decision(progress, f"waiting for more instances of {version_name(progress.canary)}, because {reason}")
    return Decision(progress.confirm(_proof(calls), evidence.usual_calls, now))


def _missing_capacity(progress: Progress, facts: Facts) -> str:
    """Return why the instances of the new version should not get all requests yet; "" if they can."""
    stable, canary = facts.capacity(progress.stable), facts.capacity(progress.canary)
    if canary <= progress.overloaded_at and canary < stable:
        return f"with all requests, {progress.reason}"
    if max(stable, canary) < progress.capacity and not facts.is_settled:
        return "the old ones are being replaced"
    return ""


def _confirm(rollout: Rollout, progress: Progress, facts: Facts, now: float) -> Decision:
    assert progress.canary is not None
    evidence = facts.evidence
    cause, comparison = _compare_alone(evidence, progress.expected, _limits(rollout))
    is_only_server = progress.is_repair and _serves_much_more(evidence.step_calls.canary, progress.expected)
    if comparison.verdict is Verdict.WORSE and not is_only_server:
        has_failed_before = facts.capacity(progress.canary) <= progress.overloaded_at and not progress.is_repair
        if has_failed_before or progress.stable not in facts.ready:
            return Decision(progress.fail(cause, f"with all requests, {comparison.reason}", now))
        return Decision(progress.take_back(comparison.reason, facts.ready, now))
    duration = rollout.confirmation_time
    if facts.now - facts.step_start < duration:
        return Decision(progress, f"the last step, which is watched for {duration:g} s")
    if evidence.is_failing or facts.recent.successes(progress.usual or progress.expected) < MIN_STEP_REQUESTS:
        return Decision(progress, "waiting for more successful requests")
    if comparison.verdict is Verdict.SUSPECT and evidence.step_calls.canary.requests < progress.expected.requests:
        return Decision(progress, f"waiting for more requests: {comparison.reason}")
    return Decision(progress.confirmed(evidence.step_calls.canary, now))


def _compare_alone(evidence: Evidence, usual: Sample, limits: Limits) -> tuple[str, Comparison]:
    """Compare the calls of the step to 100 % with those before it. Return the cause of the worst result, too."""
    if evidence.is_dead:
        return ERRORS, Comparison(Verdict.WORSE, evidence.death)
    calls = evidence.step_calls.canary
    outcomes = compare_outcomes(usual.beside(usual), calls.beside(usual), limits)
    outcomes = max(outcomes, evidence.compare_routes())
    latency = compare_latency(usual, calls, limits)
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
