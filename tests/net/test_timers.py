from __future__ import annotations

import math

import pytest
import trio

from meshd.net.timers import next_tick


async def test_timers_fire_in_order_and_on_time(timers, autojump_clock):
    fired: list[tuple[str, float]] = []

    def note(name: str):
        return lambda: fired.append((name, trio.current_time()))

    timers.after(3, note("c"))
    timers.after(1, note("a"))
    await trio.sleep(0.5)
    timers.at(2, note("b"))
    await trio.sleep(10)
    assert fired == [("a", 1), ("b", 2), ("c", 3)]


async def test_a_cancelled_timer_stays_silent(timers, autojump_clock):
    fired: list[int] = []
    timer = timers.after(1, lambda: fired.append(1))
    timer.cancel()
    timer.cancel()
    await trio.sleep(5)
    assert fired == []


async def test_a_timer_can_be_pushed_back(timers, autojump_clock):
    fired: list[float] = []
    timer = timers.after(1, lambda: fired.append(trio.current_time()))
    await trio.sleep(0.9)
    timer.deadline = 4
    await trio.sleep(10)
    assert fired == [4]


async def test_a_callback_may_set_a_timer(timers, autojump_clock):
    fired: list[float] = []

    def again() -> None:
        fired.append(trio.current_time())
        if len(fired) < 3:
            timers.after(2, again)

    timers.after(1, again)
    await trio.sleep(20)
    assert fired == [1, 3, 5]


async def test_nothing_to_do_wakes_nobody(timers, autojump_clock):
    timers.after(1, lambda: None)
    await trio.sleep(2)
    assert trio.lowlevel.current_statistics().seconds_to_next_deadline == math.inf


async def test_cancelled_timers_do_not_pile_up(timers, autojump_clock):
    fired: list[float] = []
    for number in range(20_000):
        timers.after(3600, lambda: fired.append(0.0)).cancel()
        if not number % 100:
            timers.after(number / 100, lambda: fired.append(trio.current_time()))
    assert len(timers._heap) + len(timers._recent) < 3_000
    assert timers.pending() == 200
    await trio.sleep(4000)
    assert fired == sorted(fired)
    assert len(fired) == 200


@pytest.mark.slow
async def test_timers_that_were_cancelled_late_do_not_pile_up(timers):
    for timer in [timers.after(3600, print) for _ in range(20_000)]:
        timer.cancel()
    assert len(timers._heap) < 3_000
    assert timers.pending() == 0


@pytest.mark.parametrize("interval", [0.1, 1.0, 5.0])
async def test_ticks_are_multiples_of_their_interval_and_never_repeat(autojump_clock, interval):
    await trio.sleep(interval / 3)
    for count in range(1, 100):
        await trio.sleep_until(next_tick(interval))
        assert trio.current_time() == pytest.approx(count * interval)
