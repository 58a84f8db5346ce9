"""Tasks are used again, and let go."""

from __future__ import annotations

import math

import pytest
import trio
import trio.testing
from trio.testing import MockClock

from meshd.net.http.h1.connection import ConnectionDeadlines
from meshd.net.http.h2.connection import MAX_IDLE_TASKS, TaskPool, Waiter
from meshd.net.timers import Timers


async def test_work_is_done_by_tasks_that_are_used_again() -> None:
    done: list[tuple[int, trio.lowlevel.Task]] = []

    async def do(number: int) -> None:
        done.append((number, trio.lowlevel.current_task()))
        await trio.lowlevel.checkpoint()

    async with trio.open_nursery() as nursery:
        crew = TaskPool(nursery, do)
        for first in (0, 3):
            for number in range(first, first + 3):
                crew.begin(number)
            await trio.testing.wait_all_tasks_blocked()
        assert sorted(number for number, _ in done) == list(range(6))
        assert len({task for _, task in done}) == 3
        assert len(nursery.child_tasks) == 3
        crew.release_idle()
        await trio.testing.wait_all_tasks_blocked()
        assert not nursery.child_tasks
        crew.begin(6)
        crew.dismiss()
    assert done[-1][0] == 6


async def test_few_rest() -> None:
    go = trio.Event()

    async def wait(_: int) -> None:
        await go.wait()

    async with trio.open_nursery() as nursery:
        crew = TaskPool(nursery, wait)
        for number in range(2 * MAX_IDLE_TASKS):
            crew.begin(number)
        await trio.testing.wait_all_tasks_blocked()
        assert len(nursery.child_tasks) == 2 * MAX_IDLE_TASKS
        go.set()
        await trio.testing.wait_all_tasks_blocked()
        assert len(nursery.child_tasks) == MAX_IDLE_TASKS
        crew.dismiss()


async def test_a_cancelled_nursery_takes_those_who_rest_along() -> None:
    done: list[int] = []

    async def do(number: int) -> None:
        done.append(number)

    async with trio.open_nursery() as nursery:
        crew = TaskPool(nursery, do)
        for number in range(3):
            crew.begin(number)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
        with trio.CancelScope(shield=True):
            await trio.testing.wait_all_tasks_blocked()
        crew.begin(3)
        crew.dismiss()
    assert sorted(done) == [0, 1, 2, 3]


# A waiter loses no wake-up and keeps no cancelled task; patience ends waits exactly when it says.


async def test_a_wake_up_before_the_wait_is_kept() -> None:
    waiter = Waiter()
    waiter.wake()
    waiter.wake()
    with trio.fail_after(30):
        await waiter.wait()
    with trio.move_on_after(0) as scope:
        await waiter.wait()
    assert scope.cancelled_caught


async def test_a_parked_task_goes_on_once(nursery: trio.Nursery) -> None:
    waiter = Waiter()
    turns: list[int] = []

    async def wait() -> None:
        while True:
            await waiter.wait()
            turns.append(1)

    nursery.start_soon(wait)
    await trio.testing.wait_all_tasks_blocked()
    waiter.wake()
    await trio.testing.wait_all_tasks_blocked()
    assert turns == [1]


async def test_a_cancelled_wait_leaves_nothing_behind() -> None:
    waiter = Waiter()
    with trio.move_on_after(0):
        await waiter.wait()
    waiter.wake()
    with trio.fail_after(30):
        await waiter.wait()


async def test_patience_is_exact(timers: Timers, autojump_clock: MockClock) -> None:
    expired: list[float] = []
    patience = ConnectionDeadlines(timers, 10, lambda: expired.append(trio.current_time()))
    await trio.sleep(7)
    patience.read_deadline = trio.current_time() + 10
    await trio.sleep(9)
    patience.read_deadline = math.inf
    await trio.sleep(100)
    assert not expired
    patience.write_deadline = trio.current_time() + 35
    await trio.sleep(100)
    assert expired == [pytest.approx(151)]
    patience.end()
    patience.end()


async def test_ended_patience_does_nothing(timers: Timers, autojump_clock: MockClock) -> None:
    expired: list[float] = []
    patience = ConnectionDeadlines(timers, 10, lambda: expired.append(1))
    patience.read_deadline = 5
    patience.end()
    await trio.sleep(100)
    assert not expired
