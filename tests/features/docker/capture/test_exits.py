"""A container has failed only if nobody wanted its exit."""

from __future__ import annotations

import pytest

from meshd.features.docker.capture.containers import COMPOSE_ONE_OFF, SERVICE
from meshd.features.docker.capture.exits import ExitHistory, record_event
from meshd.features.docker.capture.plan import make_plan
from meshd.features.docker.capture.statuses import Observation, find_statuses
from tests.support.builders.containers import LABELLED, container, state_of

CREATED, FINISHED, LATER = (f"2026-01-01T00:0{minute}:00.5Z" for minute in range(3))
TERM, KILL, START, STOP, OOM = "kill 15", "kill 9", "start", "stop", "oom"


def db(name="db", labels=None, **fields):
    ended = {"pid": 0, "created_at": CREATED, "started_at": CREATED, "finished_at": FINISHED}
    return container(name, LABELLED | {SERVICE: "db"} | (labels or {}), **ended | fields)


def statuses(first, *steps, others=()):
    """A step is an event with its signal or exit code, or a number of seconds that pass."""
    history, now = ExitHistory(), 0.0
    for step in steps:
        if isinstance(step, int):
            now += step
            continue
        action, _, value = step.partition(" ")
        event = {"Action": action, "Actor": {"Attributes": {"signal": value, "exitCode": value}}}
        history = record_event(history, first, event, now)
    state = state_of(first, *others)
    found = find_statuses(state, make_plan(state), {first.id: Observation(history)}, "", now)
    return [status for status in found if status.name == first.name]


@pytest.mark.parametrize(
    ("fields", "steps", "condition"),
    [
        ({"exit_code": 1}, ["die 1"], "failed"),
        ({"exit_code": 137}, [KILL, "die 137"], "failed"),
        ({"exit_code": 0}, ["die 0"], "exited"),
        ({"exit_code": 1}, [TERM, "die 1"], "stopped"),
        ({"exit_code": 137}, [TERM, 10, KILL, "die 137"], "stopped"),
        ({"exit_code": 131, "stop_signal": "QUIT"}, ["kill 3", "die 131"], "stopped"),
        ({"exit_code": 130}, ["kill 2", "die 130", STOP], "stopped"),
        ({"exit_code": 130}, ["kill 2", STOP, "die 130"], "stopped"),
        ({"exit_code": 1}, [TERM, 3600, "die 1"], "failed"),
        ({"exit_code": 1}, [TERM, "die 0", STOP, START, "die 1"], "failed"),
        ({"exit_code": 137}, [], "exited"),
        ({"exit_code": 137, "is_out_of_memory": True}, [], "failed"),
    ],
)
def test_an_exit(fields, steps, condition):
    (status,) = statuses(db(**fields), *steps)
    assert (status.host, status.condition) == ("db.shop.svc.cluster.local", condition)
    assert (status.exit_code, status.is_out_of_memory) == (fields["exit_code"], "is_out_of_memory" in fields)


def test_containers_that_need_no_attention():
    assert not statuses(db(labels={COMPOSE_ONE_OFF: "True"}, exit_code=1), "die 1")
    assert not statuses(db(exit_code=1), "die 1", others=[db("next", pid=1, created_at=LATER)])
    assert statuses(db(exit_code=1), "die 1", others=[db("second", pid=1)])


@pytest.mark.parametrize(
    ("steps", "is_restarting"),
    [
        (["die 1", START, 5], False),
        (["die 1", START, 5, "die 3", START, 59], True),
        (["die 1", START, 5, "die 3", START, 61], False),
        (["die 1", START, 200, "die 3", START, 300], True),
        (["die 1", START, 3600, "die 3", START], False),
        (["die 0", START, 5, "die 0", START], False),
        (["die 1", START, TERM, "die 143", STOP, START], False),
    ],
)
def test_a_container_that_runs_between_its_failures(steps, is_restarting):
    found = statuses(db(pid=1, restarts=7), *steps)
    expected = ("restarting", 7, 3) if is_restarting else ("restarted", 7, 0)
    assert [(each.condition, each.restarts, each.exit_code) for each in found] == [expected]
    assert found[0].is_running


def test_a_new_start_does_not_hide_the_lack_of_memory():
    (status,) = statuses(db(pid=1, restarts=2), "die 1", START, OOM, "die 137", START)
    assert status.is_out_of_memory
    (status,) = statuses(db(pid=1, restarts=2), OOM, "die 137", START, "die 137", START)
    assert not status.is_out_of_memory


@pytest.mark.parametrize(
    ("fields", "steps", "crashes"),
    [
        ({"pid": 1}, ["die 1", START, 5, OOM, "die 137", START, 5], [(0, 1, False), (5, 137, True)]),
        ({"pid": 1}, [TERM, "die 143", STOP, START], []),
        ({"pid": 1}, ["die 0", START], []),
        ({"exit_code": 255}, [2**31], []),
        ({"pid": 1, "restarts": 1}, ["die 0", START], [(0, 0, False)]),
        ({"exit_code": 1, "is_restarting": True, "restarts": 1}, [2**31], [(db().finished, 1, False)]),
        ({"exit_code": 1, "is_restarting": True, "restarts": 1}, [db().finished + 1], []),
    ],
    ids=[
        "two crashes",
        "docker restart",
        "success",
        "reboot",
        "restart policy",
        "before the agent",
        "before its event",
    ],
)
def test_each_crash_is_reported_with_one_time(fields, steps, crashes):
    (status,) = statuses(db(**fields), *steps)
    assert [(each.at, each.exit_code, each.is_out_of_memory) for each in status.crashes] == crashes


def test_a_container_that_waits_for_its_restart_needs_no_events():
    assert statuses(db(is_restarting=True, restarts=5, exit_code=1))[0].condition == "restarting"
    assert statuses(db(is_restarting=True, restarts=1, exit_code=1))[0].condition == "restarted"
    assert statuses(db(is_restarting=True, restarts=5, exit_code=0))[0].condition == "restarted"
