"""What a control plane concludes from the instances and reports of a service."""

from __future__ import annotations

import attrs
import pytest

from meshd.control.guards.verdict import Sample
from meshd.control.instances.builds import Build
from meshd.control.instances.instance import Crash
from meshd.features.rollouts.kinds import Rollout
from meshd.features.rollouts.releases.crashes import Crashes
from meshd.features.rollouts.releases.facts import SETTLE_TIME, Facts
from meshd.features.rollouts.releases.periods import Period
from meshd.features.rollouts.releases.progress import NO_INSTANCE, Progress
from meshd.features.rollouts.releases.states import (
    Doubt,
    Replacing,
    Stable,
    Unjudged,
)
from meshd.protocol.messages.outcomes import ONE_VISITOR
from tests.features.rollouts.releases.examples import BOTH, CONFIRMING, RELEASE, STABLE, comparing, deployed
from tests.support.builders.instances import instance

REPORT = {("v1", "GET /"): Sample(7), ("v2", "GET /"): Sample(5), ("v3", "GET /"): Sample(3)}


@pytest.mark.parametrize(
    ("ready", "stable_seen", "canary_seen", "crashes"), [({"v1": 1}, 9, 0, 1), ({"v2": 1}, 0, 9, 0), ({}, 9, 9, 0)]
)
def test_a_version_is_absent_only_beside_another(ready, stable_seen, canary_seen, crashes):
    facts = BOTH.at(9, ready, RELEASE)
    assert (facts.stable_seen, facts.canary_seen, facts.crashes.lapses) == (stable_seen, canary_seen, crashes)
    assert facts.step_start == 9


def test_the_capacity_from_before_a_rolling_update_is_remembered():
    facts = Facts().at(0, {"v1": 4}, STABLE)
    assert facts.settled == {"v1": 4}
    facts = facts.at(10, {"v1": 3}, STABLE).at(20, {"v1": 3}, STABLE)
    assert facts.peak == 4


def test_only_the_two_versions_of_a_release_are_compared():
    report = REPORT | {("v2", "GET /lost"): Sample(1, rejected=1)}
    facts = BOTH.with_period(Period(report, 60), Rollout(), RELEASE)
    assert attrs.astuple(facts.evidence.step_calls, recurse=False) == (Sample(7), Sample(6, rejected=1))
    assert not facts.recent


def test_recent_calls_stay_only_with_a_version_that_serves_unjudged():
    facts = BOTH.at(9, {"v2": 1}, RELEASE).with_period(Period(REPORT, 0), Rollout(), RELEASE)
    assert facts.after(RELEASE, RELEASE.replace_stable("v2", Unjudged(), 9)).recent == Sample(5)
    assert not facts.after(RELEASE, RELEASE.replace_stable("v0", Unjudged(), 9)).recent
    assert not facts.after(RELEASE, RELEASE.promote("v2", "anna", 9)).recent


def test_a_report_about_other_versions_changes_nothing():
    facts = attrs.evolve(BOTH, recent=Sample(500))
    assert facts.with_period(Period({("v3", ""): Sample(3)}, 0), Rollout(), STABLE) == facts


@pytest.mark.parametrize(("percent", "matched"), [(0, 5), (50, 0)])
def test_calls_are_not_matched_across_a_change_of_the_share(percent, matched):
    facts = BOTH.with_period(Period({("v1", ""): Sample(5)}, 0), Rollout(), RELEASE)
    facts = facts.after(RELEASE, comparing(percent=percent))
    facts = facts.with_period(Period({("v2", ""): Sample(5)}, 0), Rollout(), RELEASE)
    assert facts.evidence.all_calls.total.requests == matched


@pytest.mark.parametrize(("steps", "now", "warm"), [((10, 50), 20, 0), ((10,), 5, 0), ((10,), 20, 5)])
def test_the_warm_up_is_the_first_step_or_the_duration_of_the_only_one(steps, now, warm):
    facts = BOTH.at(now, BOTH.ready, RELEASE).with_period(
        Period(REPORT, 0), Rollout(steps=steps, stepDuration=10), RELEASE
    )
    assert facts.evidence.warm_calls.total.requests == warm


def test_the_settled_capacities_are_the_lowest_until_the_stable_version_changes():
    progress, facts = Progress("web", "shop", stable="a"), Facts()
    for now, capacity, lowest in [(1, 2, 2), (2, 1, 2), (3, 1, 1), (4, 3, 1), (5, 3, 1)]:
        facts = facts.at(now, {"a": capacity, "b": 5}, progress)
        assert (facts.settled["a"], facts.lasting_capacity("a")) == (lowest, capacity)
    facts = facts.after(progress, Progress("web", "shop", stable="b"))
    assert (facts.settled, facts.peak) == (facts.ready, 5)


def test_the_additional_pods_of_a_restart_are_no_capacity():
    facts = Facts({"v1": 5}, peak=4, restarting=frozenset({"v1"}), now=SETTLE_TIME)
    assert (facts.lasting_capacity("v1"), facts.at(SETTLE_TIME, facts.ready, STABLE).peak) == (0, 4)


def test_ready_versions_are_seen():
    facts = BOTH.at(9, BOTH.ready, RELEASE)
    assert (facts.stable_seen, facts.canary_seen) == (9, 9)


def test_the_last_step_needs_no_stable_instance_and_omits_a_single_visitor():
    period = Period(REPORT | {("v2", ONE_VISITOR): Sample(9, 9)}, 1000)
    facts = BOTH.at(9, {"v2": 1}, CONFIRMING).with_period(period, Rollout(), CONFIRMING)
    assert (facts.step_start, facts.evidence.step_calls.canary, facts.recent) == (0, Sample(5), Sample(5))


def test_neither_an_eviction_nor_an_outage_of_both_versions_is_a_crash():
    assert not BOTH.at(9, {"v1": 1}, deployed(RELEASE)).crashes.lapses
    crashed = [instance(build=Build("v2", ""), crashes=(Crash(5000),))]
    assert [facts.with_instances(crashed, STABLE.begin("v2", 1), 5000).crashes.count for facts in (Facts(), BOTH)] == [
        0,
        1,
    ]


@pytest.mark.parametrize(
    ("cause", "version", "crashes"), [(NO_INSTANCE, "v2", 2), (NO_INSTANCE, "v3", 0), ("errors", "v2", 0)]
)
def test_crashes_still_count_only_for_a_version_that_was_absent(cause, version, crashes):
    failed = RELEASE.fail(cause, "", 1)
    assert Facts(crashes=Crashes(2)).after(failed, failed.begin(version, 2)).crashes.count == crashes


def test_the_end_of_a_replacement_keeps_the_recent_calls():
    replacing = STABLE.with_state(Replacing("v0", "v1", 5, Stable()))
    assert Facts(recent=Sample(5)).after(replacing, STABLE).recent == Sample(5)


@pytest.mark.parametrize(("stable_crash", "is_excused"), [(4500, True), (4300, False)])
def test_after_a_restart_a_crash_of_the_stable_version_keeps_its_age(stable_crash, is_excused):
    stable = instance(build=Build("v1", ""), crashes=(Crash(stable_crash),))
    crashes = Crashes.restore(Doubt(fault="OOMKilled"), 0)
    crashes = crashes.follow([stable], STABLE.begin("v2", 1), 0, 5000, has_served=False)
    assert crashes.fault == ("" if is_excused else "OOMKilled")
