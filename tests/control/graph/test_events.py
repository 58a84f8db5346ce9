"""The starts of instances become events."""

from meshd.control.graph.events import instance_events
from meshd.control.instances.instance import Crash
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
