"""The single rules for versions that come and go. ``test_rollout.py`` and ``test_updates.py`` have whole releases."""

from __future__ import annotations

import attrs
import pytest

from meshd.control.guards.verdict import Sample
from meshd.features.rollouts.kinds import Rollout
from meshd.features.rollouts.releases.facts import Facts
from meshd.features.rollouts.releases.progress import NO_INSTANCE
from meshd.features.rollouts.releases.rollout import decide
from meshd.features.rollouts.releases.states import Held, Replacing, Returning, Stable
from meshd.features.rollouts.releases.updates import follow_intents, pending_updates, split_with_holds
from tests.features.rollouts.releases.examples import RELEASE, STABLE, comparing, deployed
from tests.support.builders.instances import instance

NOW = 100
RETURNING = STABLE.with_state(Returning("v0"))
WITH_STANDBY = STABLE.without_traffic("v0", "")
ABSENT = RELEASE.fail(NO_INSTANCE, "", 0)
REPLACING = WITH_STANDBY.with_state(Replacing("v0", "v1", 5, Stable(), 25, 4))


def decided(progress, ready, **facts):
    """``ready`` has the version of each instance."""
    capacities = {version: ready.count(version) for version in ready.split()}
    return decide(Rollout(), progress, Facts(capacities, now=NOW, **facts), NOW).progress


UNCHANGED_CASES = {
    "a replacement without instances": (REPLACING, "", {}),
    "a version that is still absent": (ABSENT, "v1", {}),
    "an absent version that is no longer wanted": (deployed(ABSENT, "v1"), "v1 v2", {}),
    "a return that a Deployment wants": (deployed(RETURNING, "v0"), "v1", {}),
    "a return with an unready instance": (RETURNING, "v1", {"existing": {"v0"}}),
    "a return that has just begun": (attrs.evolve(RETURNING, since=NOW), "v1", {}),
    "only an unwanted version": (deployed(WITH_STANDBY, "v1"), "v0", {}),
    "a failed version that grows": (RELEASE.fail("errors", "", 0), "v1 v2", {"peak": 2}),
    "a suspicion": (attrs.evolve(WITH_STANDBY, usual=Sample(20)), "v0 v1", {"recent": Sample(20, 6)}),
}


@pytest.mark.parametrize(("progress", "ready", "facts"), UNCHANGED_CASES.values(), ids=UNCHANGED_CASES)
def test_what_changes_nothing(progress, ready, facts):
    assert decided(progress, ready, **facts) == progress


STABLE_CASES = {
    "a late return": (RETURNING, "v0 v1", "v0"),
    "the candidate before a failed version": (
        RELEASE.without_traffic("v0", "", failed=True, standby=False),
        "v0 v2",
        "v2",
    ),
    "a withdrawn version before a failed one": (
        RELEASE.withdraw(0).begin("v3", 0).fail("errors", "", 0),
        "v2 v3 v4",
        "v2",
    ),
    "the larger version of a replacement": (REPLACING, "v0 v0 v1 v2", "v0"),
    "the new version of a finished replacement": (
        WITH_STANDBY.with_state(Replacing("v0", "v1", 5, Stable(), 100)),
        "v0 v0 v1 v2",
        "v1",
    ),
}


@pytest.mark.parametrize(("progress", "ready", "stable"), STABLE_CASES.values(), ids=STABLE_CASES)
def test_which_version_is_stable(progress, ready, stable):
    assert decided(progress, ready).stable == stable


def test_a_removed_step_continues_as_the_last_one():
    decision = decide(Rollout(), comparing(step=7), Facts({"v1": 1, "v2": 1}), 0)
    assert decision.waiting.startswith("step 3 of 3")


@pytest.mark.parametrize("state", [Held("v2"), Returning("v2")])
def test_a_version_still_waits_after_another_has_taken_over(state):
    progress = decided(WITH_STANDBY.enter(state, NOW), "v0")
    assert (progress.stable, progress.state) == ("v0", state)


@pytest.mark.parametrize(("usual", "expected"), [(Sample(), Sample(50, 10)), (Sample(9), Sample(9))])
def test_many_errors_become_usual_only_if_nothing_better_is_known(usual, expected):
    assert decided(attrs.evolve(STABLE, usual=usual), "v1 v2", recent=Sample(50, 10)).usual == expected


def test_a_rolling_return_follows_the_instances_and_keeps_its_start():
    assert decided(WITH_STANDBY, "v0 v1", peak=2).state == Replacing("v1", "v0", NOW, Stable(), 50)
    begun = WITH_STANDBY.with_state(Replacing("v1", "v0", 5, Stable(), 25))
    assert decided(begun, "v0 v1", peak=2).state == Replacing("v1", "v0", 5, Stable(), 50)


@pytest.mark.parametrize(
    ("standby", "can_hold", "stable"), [("v0", True, "v1"), ("v0", False, "v0"), ("other", True, "other")]
)
def test_pods_that_are_about_to_be_removed_are_no_standby(standby, can_hold, stable):
    progress = deployed(STABLE.without_traffic(standby, ""), "v1", can_hold=can_hold)
    assert decided(attrs.evolve(progress, usual=Sample(50)), f"v1 {standby}", unsuccessful=100).stable == stable


def test_intents_need_builds_and_are_sorted_with_the_time_of_their_change():
    (shop,) = deployed(STABLE).intents
    intents = [shop, attrs.evolve(shop, owner="admin")]
    assert follow_intents(STABLE, intents, NOW) == STABLE
    followed = follow_intents(deployed(STABLE, "v1"), intents, NOW).intents
    assert [(intent.owner, intent.since) for intent in followed] == [("admin", NOW), ("shop", NOW)]


def test_one_of_two_clusters_can_ask_for_a_return():
    progress = deployed(WITH_STANDBY, "v0")
    others = [attrs.evolve(build, place="east", gone_at=1) for build in progress.builds]
    unknown = attrs.evolve(progress, builds=(*progress.builds, *others), intents=())
    progress = follow_intents(unknown, progress.intents, NOW)
    assert (progress.state, pending_updates(progress, ["v0"])) == (Returning("v0"), ("shop",))


@pytest.mark.parametrize("ready", [1, 2])
def test_either_version_of_a_replacement_holds_only_the_others(ready):
    progress = deployed(STABLE.with_state(Replacing("v2", "v1", 0, Stable())))
    split = split_with_holds(progress, [instance(build=progress.builds[ready])])
    assert (split.withheld, split.withholds_unnamed) == ((), True)


def test_only_the_pods_of_deployments_are_held():
    progress = deployed(ABSENT)
    builds = tuple(attrs.evolve(build, is_of_deployment=False) for build in progress.builds)
    assert split_with_holds(progress, None).withheld == ("v2",)
    assert not split_with_holds(attrs.evolve(progress, builds=builds), None).withheld


def test_a_failed_version_is_held_only_beside_ready_pods():
    assert not split_with_holds(deployed(ABSENT), []).withheld


def test_an_earlier_version_is_held_while_it_is_judged():
    assert "v0" in split_with_holds(deployed(STABLE.begin("v0", 0), "v0"), None).withheld
