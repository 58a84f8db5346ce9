"""Waits for a date end when the wall clock jumps, and a process without such a wait does not look at the clock."""

import pytest
import trio

from meshd.net import clock_jumps


@pytest.mark.parametrize(("jump", "ends"), [(86400, 104), (-86400, 104), (1, 1000)])
async def test_a_jump_ends_a_sleep(autojump_clock, nursery, jump, ends):
    nursery.start_soon(clock_jumps.watch, lambda: trio.current_time() + (jump if trio.current_time() > 101 else 0))
    await trio.sleep(1)
    await clock_jumps.sleep(999)
    assert (trio.current_time(), clock_jumps.count()) == (ends, ends == 104)
    await clock_jumps.sleep(1000)
    assert trio.current_time() == ends + 1000


async def test_nothing_wakes_without_a_wait(autojump_clock, nursery):
    readings = []
    nursery.start_soon(clock_jumps.watch, lambda: readings.append(trio.current_time()) or readings[-1])
    await clock_jumps.sleep(1)
    await trio.sleep(1000)
    assert readings == [0, clock_jumps.CHECK_INTERVAL]
