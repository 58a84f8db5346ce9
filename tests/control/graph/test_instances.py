"""The starts of instances become restarts and events."""

import pytest

from meshd.control.graph.events import instance_events
from meshd.control.graph.instances import Instance, Location
from meshd.protocol.messages.graph import Starts


def instance(number=1, version="v1", **fields):
    location = Location(f"web-{number}", f"10.0.0.{number}", 80)
    return Instance(number, f"default/web-{version}", "web", version, location, **fields)


@pytest.mark.parametrize(
    ("reports", "restarts", "times"),
    [
        ([Starts(7, 1, 50), Starts(7, 1, 150)], 0, ()),
        ([Starts(7, 1, 50), Starts(7, 3, 10)], 2, (1090, 1090)),
        # The proxy itself has restarted.
        ([Starts(7, 1, 50), Starts(8, 1, 10)], 1, (1090,)),
        # A development server has reloaded twice.
        ([Starts(7, 1, 50), Starts(7, 3, 10, runs_application=True)], 0, ()),
        # A new control plane does not know when the earlier restarts were.
        ([Starts(7, 9, 50)], 8, (950,)),
    ],
)
def test_restarts_in_reports(reports, restarts, times):
    found = instance()
    for number, starts in enumerate(reports):
        found.note_starts(starts, 1000 + 100 * number)
    assert (found.restarts, found.restart_times) == (restarts, times)


def test_each_restart_of_a_pod_counts_once():
    found = instance()
    for count, moment in ((1, 100), (1, 100), (2, 130), (2, 130)):
        found.note_platform(count, moment)
    assert (found.restarts, found.restart_times) == (2, (100, 130))
    found.note_platform(1, 500)
    assert (found.restarts, found.restart_times) == (1, (500,)), "a successor has the same name"


def test_only_the_first_instance_of_a_later_version_is_a_release():
    instances = [
        instance(1, "v1", started=100),
        instance(2, "v2", started=110),
        instance(3, "v3", started=500),
        instance(4, "v3", started=510),
        instance(5, "v1", started=600, restarts=1, restart_times=(600,)),
    ]
    kinds = [event.kind for event in instance_events(instances[:4])]
    assert kinds == ["start", "start", "release", "start"]
    assert [event.text for event in instance_events(instances)][-1] == "instance 10.0.0.5 restarted"
