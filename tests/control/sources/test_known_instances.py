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


@pytest.mark.parametrize(
    ("version", "present", "at_first", "later"),
    [
        (RegistryVersion(9, ("a",)), {"web": (A,)}, "old web", "old web"),
        (RegistryVersion(2, ("a",)), {"web": (A,)}, "db old web", "old web"),
        (RegistryVersion(2, ("b",)), {"web": (A,)}, "db old web", "db old web"),
        (RegistryVersion(2, ("a",)), {}, "db old web", "db old web"),
    ],
    ids=["no fall", "fall alone", "other servers", "empty catalog"],
)
def test_a_lower_index_keeps_services_for_ever_only_with_another_sign(version, present, at_first, later):
    known = KnownInstances(RegistryVersion(9, ("a",)), {"web": (A,), "db": (B,)}, {"old": LostService((B,))})
    known = known.after_index_fall(version, present).at_version(version).with_services(present, 0, 5)
    assert sorted(known.in_force) == at_first.split()
    assert sorted(known.with_services(present, 5, 5).in_force) == later.split()


def test_the_lower_index_of_other_servers_is_not_adopted():
    known = KnownInstances(RegistryVersion(9, ("a",)), {"web": (A,)}, {})
    assert known.after_index_fall(RegistryVersion(2, ("b",)), ["web"]) == known
