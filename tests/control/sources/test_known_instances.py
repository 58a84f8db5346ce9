"""Which instances of a registry were deregistered, and which ones it has lost."""

import pytest

from meshd.control.sources.consul_catalog import Instance
from meshd.control.sources.known_instances import KnownInstances, LostService, RegistryVersion, removes_instances

A, B = (Instance("web", each, "node", "10.0.0.1", 80) for each in "ab")


def test_ids_that_were_hidden_so_far_are_no_new_cluster():
    assert RegistryVersion(2, ("a",)).follows(RegistryVersion(1))


@pytest.mark.parametrize(("after", "removes"), [((A, B), False), ((B,), True)])
def test_only_a_missing_instance_is_a_removal(after, removes):
    assert removes_instances({"web": (A,)}, {"web": after}) == removes


def test_the_end_of_one_grace_period_keeps_the_other_lost_services():
    known = KnownInstances(RegistryVersion(), {}, {"web": LostService((A,), 0), "db": LostService((B,))})
    assert known.with_services({}, 10, 5).in_force == {"db": (B,)}
