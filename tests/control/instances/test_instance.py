"""An instance keeps the facts that its owner no longer has."""

import pytest

from meshd.control.instances.instance import Crash, Platform, State, follow_instance
from tests.support.builders.instances import instance


def follow(*sightings, platform=Platform.KUBERNETES):
    followed = None
    for now, fields in sightings:
        followed = follow_instance(followed, instance(platform=platform, **fields), now)
    return followed


def crashed(at, restarts=1, **fields):
    return {"crashes": (Crash(at),), "restarts": restarts, **fields}


def test_each_crash_is_recorded_once_with_the_run_that_it_ends():
    followed = follow(
        (50, {}),
        (101, crashed(100, state=State.FAILED)),
        (111, crashed(100, started=110, state=State.STARTING)),
        (131, crashed(130, 2, state=State.FAILED)),
        (151, crashed(130, 2, started=150)),
        # The kubelet forgets the last end of a container when it removes that container.
        (160, {"started": 150}),
    )
    assert followed.crashes == (Crash(100, ready_since=50), Crash(130))
    assert (followed.ready_since, followed.since) == (151, 151)


def test_a_crash_before_the_first_look_has_an_unknown_run():
    assert follow((200, crashed(100, started=110))).crashes == (Crash(100),)


@pytest.mark.parametrize(
    ("platform", "successor"), [(Platform.KUBERNETES, {"created": 400, "restarts": 1}), (Platform.DOCKER, {})]
)
def test_a_successor_with_the_same_name_has_not_crashed(platform, successor):
    assert not follow((200, crashed(100, created=10)), (500, successor), platform=platform).crashes
