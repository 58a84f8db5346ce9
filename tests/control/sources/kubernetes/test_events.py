"""The events of a pod are read only while somebody asks for them."""

import json

import pytest
import trio

from meshd.control.sources.kubernetes.details import ClusterDetails
from meshd.control.sources.kubernetes.events import REFRESH_INTERVAL, read_events
from tests.support.fakes.kubernetes import make_source

PATH = "api/v1/namespaces/shop/events"
NO_SECRET = 'MountVolume.SetUp failed for volume "v" : secret "absent" not found'


def event(reason, message="", second=0, level="Warning"):
    return {"reason": reason, "message": message, "type": level, "lastTimestamp": f"2027-01-05T16:51:{second:02}Z"}


async def start(nursery):
    details = ClusterDetails()
    source = await make_source(nursery, details=details)
    answer, listed = source.server._answer, {"items": [event("FailedMount", NO_SECRET)]}
    source.server._answer = lambda path, query: listed if path == PATH else answer(path, query)
    await source.start()
    await trio.sleep(5)
    return details.events, source


async def test_only_a_question_causes_requests_and_no_event_changes_the_mesh(nursery, autojump_clock):
    events, source = await start(nursery)
    published = len(source.sets)
    assert not source.server.asked("events")
    assert events.of("", "shop", "1234") is None
    await trio.sleep(1)
    assert [each.text for each in events.of("", "shop", "1234")] == [f"FailedMount ({NO_SECRET})"]
    await trio.sleep(3 * REFRESH_INTERVAL)
    assert set(source.server.asked("events")) == {f"/{PATH}?limit=100&fieldSelector=involvedObject.uid%3D1234"}
    assert len(source.server.asked("events")) <= 2
    assert (len(source.sets), events.of("west", "shop", "1234")) == (published, None)


@pytest.mark.parametrize(("status", "requests"), [(None, 10), (403, 1)])
async def test_many_failed_pods_cause_few_requests(nursery, autojump_clock, status, requests):
    events, source = await start(nursery)
    source.server.refuse["events"] = status
    for number in range(500):
        events.of("", "shop", str(number))
    await trio.sleep(4.9)
    assert len(source.server.asked("events")) == requests
    assert (events.of("", "shop", "0") is None, source.sets[-1].findings) == (bool(status), ())


@pytest.mark.parametrize(
    ("items", "reasons"),
    [
        ([event("Pulling", second=2, level="Normal"), event("FailedMount", second=1)], ["FailedMount", "Pulling"]),
        ([event("Scheduled", level="Normal"), event("DNSConfigForming"), event("BackOff")], []),
        (
            [event("FailedAttachVolume"), event("FailedMount", "Unable to attach or mount volumes", 9)],
            ["FailedAttachVolume"],
        ),
        (json.loads('[null, 1, {"type": "Warning", "reason": "X", "involvedObject": [], "series": 5}]'), ["X"]),
    ],
)
def test_which_events_can_explain_a_pod(items, reasons):
    assert [each.reason for each in read_events(items)] == reasons
