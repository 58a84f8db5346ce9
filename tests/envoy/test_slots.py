"""A model of Envoy loads tables and filters in any order. A request gets those of one configuration, or the lock."""

from __future__ import annotations

import itertools
import json
import random

import pytest

from meshd.envoy.resources import FILTERS
from meshd.envoy.slots import SeparatedChain, Table, place
from tests.support.seeds import more_ranges, range_id

TABLE = ("routes", "web")


def chain(routes, *policies):
    groups = {f"web-{index}": [{"name": policy}] for index, policy in enumerate(policies)}
    return SeparatedChain("web", Table(json.dumps({"routes": routes}).encode(), {}), "listener", groups)


class Envoy:
    def __init__(self):
        self.shown, self.in_transit, self.loaded = {}, {}, {}

    def acknowledged(self, key):
        return "" if key in self.in_transit or key not in self.loaded else self.loaded[key].version

    def load_all(self, placement):
        self.shown |= {TABLE: placement.table, **placement.filters, **placement.free_slots}
        self.loaded = dict(self.shown)

    def step(self, rng):
        """Send one resource, or load or reject one that was sent."""
        key = rng.choice(sorted(self.shown))
        if key in self.in_transit:
            if rng.random() < 0.9:
                self.loaded[key] = self.in_transit.pop(key)
            elif self.shown[key] != self.in_transit[key]:
                self.in_transit[key] = self.shown[key]
        elif self.shown[key] != self.loaded[key]:
            self.in_transit[key] = self.shown[key]

    def request(self):
        """The routes and the policies that a request gets; None for the 503 of a lock."""
        (table,) = json.loads(self.loaded[TABLE].body)["resources"]
        policies = []
        for name, settings in table["typed_per_filter_config"].items():
            if "filter_chain" in settings:
                (resource,) = json.loads(self.loaded[FILTERS, name].body)["resources"]
                lock, *filters = resource["typed_config"]["default_filter_chain"]["filters"]
                if lock["name"] != settings["filter_chain"]["filters"][0]["name"]:
                    return None
                policies += [each["name"] for each in filters]
        return table["routes"], *policies


@pytest.mark.parametrize("seeds", [range(12), *more_ranges(500)], ids=range_id)
def test_no_order_mixes_two_configurations(seeds):
    outcomes = set()
    for seed in seeds:
        rng, envoy = random.Random(seed), Envoy()
        parts = [0] * rng.choice([2, 3])
        placement = place(chain(*parts), None, envoy.acknowledged, 0)
        envoy.load_all(placement)
        configurations = {tuple(parts)}
        for serial in range(1, 15):
            parts = [rng.choice([part, part, serial, serial - 1]) for part in parts]
            configurations.add(tuple(parts))
            placement = place(chain(*parts), placement, envoy.acknowledged, serial)
            envoy.shown |= {TABLE: placement.table, **placement.filters}
            for _ in range(rng.choice([0, 3, 25])):
                envoy.step(rng)
                seen = envoy.request()
                assert seen is None or seen in configurations, seed
                outcomes.add(seen is None)
    assert outcomes == {False, True}


def subsets(items):
    return [subset for size in range(len(items) + 1) for subset in itertools.combinations(items, size)]


def try_all_orders(envoy, placement, history, changes):
    """Change each subset of the parts, let Envoy load each subset of the resources, and continue from there."""
    serial, parts = len(history), history[-1]
    for changed in subsets(range(len(parts)))[1:]:
        new_parts = tuple(serial if index in changed else part for index, part in enumerate(parts))
        new_placement = place(chain(*new_parts), placement, envoy.acknowledged, serial)
        shown = envoy.shown | {TABLE: new_placement.table, **new_placement.filters}
        for loaded in subsets([key for key, resource in shown.items() if resource != envoy.loaded[key]]):
            after = Envoy()
            after.shown = shown
            after.loaded = envoy.loaded | {key: shown[key] for key in loaded}
            after.in_transit = {key: resource for key, resource in shown.items() if resource != after.loaded[key]}
            assert after.request() in (None, *history, new_parts), (*history, new_parts)
            if changes > 1:
                try_all_orders(after, new_placement, (*history, new_parts), changes - 1)


@pytest.mark.parametrize(("groups", "changes"), [(1, 3), (2, 2), pytest.param(1, 4, marks=pytest.mark.slow)])
def test_no_change_relies_on_a_resource_that_envoy_has_not_acknowledged(groups, changes):
    envoy, parts = Envoy(), (0,) * (1 + groups)
    placement = place(chain(*parts), None, envoy.acknowledged, 0)
    envoy.load_all(placement)
    try_all_orders(envoy, placement, (parts,), changes)


def changed_resources(*changes):
    """What Envoy must load for the last change, if it has loaded the others."""
    envoy, placement = Envoy(), None
    for serial, parts in enumerate(changes):
        before = envoy.loaded
        placement = place(chain(*parts), placement, envoy.acknowledged, serial)
        envoy.load_all(placement)
    return sorted(key[1] for key, resource in envoy.loaded.items() if before[key] != resource)


def test_a_change_of_one_resource_leaves_the_other_alone():
    assert changed_resources((0, 0), (0, 1)) == ["web-0a;"]
    assert changed_resources((0, 0), (0, 1), (1, 1)) == ["web"]
    assert changed_resources((0, 0), (0, 0)) == []
    assert changed_resources((0, 0), (1, 1)) == ["web", "web-0a;", "web-0b;"]


def test_the_filters_in_use_stay_while_envoy_rejects_new_tables():
    envoy = Envoy()
    placement = place(chain(0, 0), None, envoy.acknowledged, 0)
    envoy.load_all(placement)
    for serial in (1, 2, 3):
        placement = place(chain(serial, serial), placement, envoy.acknowledged, serial)
        envoy.in_transit[TABLE] = placement.table
        envoy.loaded |= placement.filters
        assert envoy.request() == (0, 0)
