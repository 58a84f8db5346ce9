"""When a step ends without the usual requests. ``test_rollout.py`` has whole releases."""

from __future__ import annotations

import attrs
import pytest

from meshd.control.guards.verdict import Sample
from meshd.features.rollouts.kinds import Rollout
from meshd.features.rollouts.releases.evidence import Evidence, Samples
from meshd.features.rollouts.releases.facts import Facts
from meshd.features.rollouts.releases.states import Comparing, Confirming, Promoted, Unjudged
from meshd.features.rollouts.releases.steps import MAX_CANARY_ABSENCE, is_gone, judge
from meshd.features.rollouts.releases.waiting import MIN_WATCH_TIME
from tests.features.rollouts.releases.examples import BOTH, RELEASE, comparing, deployed, evidence_of

STEP_TIME, DEADLINE = 100, 600
ROLLOUT = Rollout(steps=(10, 50), stepDuration=STEP_TIME)
FIRST, LAST = comparing(percent=10), comparing(step=1, percent=50)
GOOD = evidence_of((Sample(5000), Sample(5000)))
ONE_FAILING_VISITOR = attrs.evolve(GOOD, personal=Samples(canary=Sample(100, 100)))


def judged(progress, evidence, elapsed=STEP_TIME, now=DEADLINE):
    return judge(ROLLOUT, progress, progress.state, attrs.evolve(BOTH, evidence=evidence, now=elapsed), now)


@pytest.mark.parametrize(
    ("progress", "restarts", "expected"),
    [
        (RELEASE, {"v2": 0}, True),
        (deployed(RELEASE), {}, False),
        (deployed(RELEASE, replicas=0), {}, True),
        (deployed(RELEASE, replicas=0), {"v2": 0}, False),
    ],
)
def test_only_a_deployment_gets_time_to_start_a_version_again(progress, restarts, expected):
    assert is_gone(progress, "v2", Facts(existing=frozenset(restarts), now=MAX_CANARY_ABSENCE)) == expected


DEADLINE_CASES = {
    "no requests": (FIRST, Evidence(), MIN_WATCH_TIME, Unjudged),
    "few requests in an unfinished step": (FIRST, evidence_of((Sample(10), Sample(10))), STEP_TIME - 1, Unjudged),
    "many requests in an unfinished step": (FIRST, GOOD, MIN_WATCH_TIME, None),
    "a suspicion": (FIRST, evidence_of((Sample(20), Sample(20, 6))), STEP_TIME, None),
    "a failing visitor": (LAST, ONE_FAILING_VISITOR, STEP_TIME, None),
    "a verdict": (LAST, GOOD, STEP_TIME, Promoted),
}


@pytest.mark.parametrize(("progress", "evidence", "elapsed", "expected"), DEADLINE_CASES.values(), ids=DEADLINE_CASES)
def test_the_result_at_the_first_deadline_of_two_deployments(progress, evidence, elapsed, expected):
    progress = deployed(progress, deadline=DEADLINE)
    later = attrs.evolve(progress.intents[0], since=DEADLINE)
    result = judged(attrs.evolve(progress, intents=(*progress.intents, later)), evidence, elapsed).progress.result
    assert (result and type(result)) is expected


def test_a_quiet_step_is_not_judged_before_its_end():
    assert judged(FIRST, evidence_of((Sample(1), Sample(1, 1))), MIN_WATCH_TIME, 30).waiting.startswith("step 1 of 2")


@pytest.mark.parametrize(("stable", "canary", "unvisited"), [(500, 0, "v2"), (0, 500, "v1")])
def test_only_the_last_step_waits_for_a_visitor(stable, canary, unvisited):
    evidence = evidence_of((Sample(stable), Sample(canary)))
    assert judged(FIRST, evidence).progress.state.step == 1
    assert f"a new visitor at {unvisited}" in judged(LAST, evidence).waiting


def test_the_proof_names_the_omitted_errors():
    evidence = attrs.evolve(GOOD, personal=Samples(canary=Sample(3, 3)))
    assert "without 3 errors of a single visitor" in judged(LAST, evidence).progress.state.proof


@pytest.mark.parametrize(("replicas", "state"), [(1, Confirming), (2, Comparing)])
def test_all_requests_need_all_wanted_instances(replicas, state):
    assert isinstance(judged(deployed(LAST, replicas=replicas, can_hold=False), GOOD).progress.state, state)
