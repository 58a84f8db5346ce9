"""Parking with one message for ever does what ``wait_task_rescheduled`` does."""

from __future__ import annotations

import trio
from trio.lowlevel import Abort, current_task, reschedule

from meshd.net.poller import GO_ON, Parking


async def test_parked_task_goes_on_when_it_is_woken_as_often_as_it_parks():
    passed = []
    parking = Parking(lambda _: Abort.SUCCEEDED)

    async def park():
        for turn in range(3):
            await parking
            passed.append(turn)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(park)
        await trio.testing.wait_all_tasks_blocked()
        (task,) = nursery.child_tasks
        for turns in range(3):
            assert passed == list(range(turns))
            reschedule(task, GO_ON)
            await trio.testing.wait_all_tasks_blocked()
    assert passed == [0, 1, 2]


async def test_cancelled_park_asks_its_abort_function_and_the_next_one_may_park():
    aborted = []

    def abort(_: object) -> Abort:
        aborted.append(current_task())
        return Abort.SUCCEEDED

    parking = Parking(abort)
    for times in (1, 2):
        with trio.move_on_after(0) as scope:
            await parking
        assert scope.cancelled_caught
        assert len(aborted) == times
