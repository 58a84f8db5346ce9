"""The shortcuts apply to the supported versions of Trio, and do not change what Trio does."""

from __future__ import annotations

import trio

from meshd.net.loop import speed_up_instruments, trio_epoll


class Steps(trio.abc.Instrument):
    count = 0

    def before_task_step(self, task):
        self.count += 1


async def test_the_epoll_of_trio_is_found():
    assert trio_epoll() is not None


async def test_instruments_can_still_be_added_and_removed():
    speed_up_instruments()
    steps = Steps()
    trio.lowlevel.add_instrument(steps)
    await trio.lowlevel.checkpoint()
    trio.lowlevel.remove_instrument(steps)
    counted = steps.count
    await trio.lowlevel.checkpoint()
    assert steps.count == counted > 0
