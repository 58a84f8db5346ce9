"""The starts of instances become events."""

import attrs
import pytest

from meshd.control.graph.events import instance_events
from meshd.control.instances.instance import Crash, follow_instance
from tests.support.builders.instances import instance


def web(number, version, **fields):
    return instance(f"web-{number}", host=f"10.0.0.{number}", version=version, **fields)


def test_only_the_first_instance_of_a_later_version_is_a_release():
    instances = [
        web(1, "v1", started=100),
        web(2, "v2", started=110),
        web(3, "v3", started=500),
        web(4, "v3", started=510),
        web(5, "v1", started=600, restarts=1, crashes=(Crash(600),)),
    ]
    kinds = [event.kind for event in instance_events(instances[:4])]
    assert kinds == ["start", "start", "release", "start"]
    assert [event.text for event in instance_events(instances)][-1] == "instance 10.0.0.5 restarted"


@pytest.mark.parametrize("restarted", range(4))
def test_a_restart_changes_no_earlier_event(restarted):
    starts = (("v1", 100), ("v2", 110), ("v3", 500), ("v3", 510))
    instances = [web(number, version, started=at, first_started=at) for number, (version, at) in enumerate(starts)]
    before = list(instance_events(instances))
    instances[restarted] = attrs.evolve(instances[restarted], started=600, restarts=1, crashes=(Crash(600),))
    assert [event for event in instance_events(instances) if event.kind != "restart"] == before


def test_a_restart_before_the_start_of_the_control_plane_invents_no_release():
    instances = [web(1, "v1", started=100), web(2, "v2", started=600, restarts=1, crashes=(Crash(600),))]
    assert [event.kind for event in instance_events(instances)] == ["start", "restart"]


def test_the_release_of_a_replaced_instance_has_the_time_of_the_replacement():
    old = web(2, "v1", started=200, first_started=200)
    instances = [web(1, "v1", started=100), follow_instance(old, web(2, "v2", started=600), 600)]
    assert [event.at for event in instance_events(instances) if event.kind == "release"] == [600]
