"""Tasks are used again, and let go."""

from __future__ import annotations

import trio
import trio.testing

from meshd.net.http.h2.connection import MOST_RESTING, TaskPool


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
        crew.rest()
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
        for number in range(2 * MOST_RESTING):
            crew.begin(number)
        await trio.testing.wait_all_tasks_blocked()
        assert len(nursery.child_tasks) == 2 * MOST_RESTING
        go.set()
        await trio.testing.wait_all_tasks_blocked()
        assert len(nursery.child_tasks) == MOST_RESTING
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
