"""The share of a version follows its step, as far as the capacities allow."""

from __future__ import annotations

import attrs
import pytest

from meshd.control.guards.verdict import Sample
from meshd.features.rollouts.kinds import Rollout
from meshd.features.rollouts.releases.facts import SETTLE_TIME, Facts
from meshd.features.rollouts.releases.shares import canary_percent, replacing_percent
from meshd.features.rollouts.releases.states import Comparing, Replacing, Stable
from tests.features.rollouts.releases.examples import RELEASE, STABLE, deployed, evidence_of


@pytest.mark.parametrize(
    ("progress", "step", "stable", "capacity", "expected"),
    [
        (RELEASE, 50, 4, 4, 50),
        (RELEASE, 50, 3, 4, 25),
        (deployed(RELEASE, replicas=8), 10, 4, 4, 20),
        (deployed(RELEASE, replicas=0), 50, 4, 4, 25),
        (deployed(RELEASE, replicas=8, can_hold=False), 10, 4, 4, 10),
        (deployed(RELEASE, replicas=8, can_hold=False), 50, 4, 4, 20),
    ],
)
def test_the_share_of_one_new_instance(progress, step, stable, capacity, expected):
    state, facts = Comparing("v2", 0, capacity=capacity), Facts({"v1": stable, "v2": 1})
    assert canary_percent(Rollout(steps=(step,)), progress, state, facts) == expected


def test_a_repair_or_an_overloaded_version_gets_the_share_of_its_capacity():
    state, facts = Comparing("v2", 0, capacity=3), Facts({"v1": 3, "v2": 1})
    assert canary_percent(Rollout(), RELEASE, attrs.evolve(state, overloaded_at=1), facts) == 25
    repair = attrs.evolve(facts, evidence=evidence_of((Sample(100, 90), Sample(100))))
    assert canary_percent(Rollout(), RELEASE, state, repair) == 25


@pytest.mark.parametrize(
    ("progress", "old", "new", "now", "expected"),
    [
        (STABLE, 4, 1, 0, 25),
        (STABLE, 4, 0, 0, 1),
        (STABLE, 4, 4, 0, 100),
        (STABLE, 0, 1, 0, 100),
        (STABLE, 4, 1, SETTLE_TIME, 100),
        (deployed(STABLE, replicas=2), 4, 1, SETTLE_TIME, 50),
    ],
)
def test_the_share_of_a_version_whose_instances_are_starting(progress, old, new, now, expected):
    state = Replacing("v1", "v2", 0, Stable(), capacity=4)
    assert replacing_percent(progress, state, Facts({"v1": old, "v2": new}, now=now)) == expected
