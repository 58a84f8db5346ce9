"""Ends waits for a date when the wall clock jumps: after the machine has slept, or when its clock was set.

Trio's clock stands still during a sleep of the machine, and ignores changes of the wall clock. One task of the process
compares the two clocks, and only while another task waits for a date.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, NoReturn

import attrs
import trio

from meshd.net.timers import next_tick
from meshd.units import SECONDS

CHECK_INTERVAL: Final = 4 * SECONDS
"""A multiple of the intervals of a sidecar's other checks, so that this one shares their wake-ups."""
MIN_CLOCK_JUMP: Final = 5 * SECONDS


@attrs.define
class _Waits:
    scopes: set[trio.CancelScope] = attrs.field(factory=set)
    watcher: trio.lowlevel.ParkingLot = attrs.field(factory=trio.lowlevel.ParkingLot)
    jumps: int = 0


_WAITS: Final = trio.lowlevel.RunVar[_Waits]("waits for dates")


def _waits() -> _Waits:
    try:
        return _WAITS.get()
    except LookupError:
        _WAITS.set(_Waits())
        return _WAITS.get()


def count() -> int:
    """The number of jumps so far."""
    return _waits().jumps


@contextmanager
def move_on_after(seconds: float) -> Iterator[None]:
    """Like ``trio.move_on_after``, but a jump of the wall clock also ends the block."""
    waits = _waits()
    with trio.move_on_after(seconds) as scope:
        waits.scopes.add(scope)
        waits.watcher.unpark_all()
        try:
            yield
        finally:
            waits.scopes.discard(scope)


async def sleep(seconds: float) -> None:
    """Like ``trio.sleep``, but a jump of the wall clock also ends it."""
    with move_on_after(seconds):
        await trio.sleep_forever()


async def watch(wall_clock: Callable[[], float]) -> NoReturn:
    """Detect jumps until cancelled."""
    waits, offset = _waits(), wall_clock() - trio.current_time()
    while True:
        if not waits.scopes:
            await waits.watcher.park()
        await trio.sleep_until(next_tick(CHECK_INTERVAL))
        jump = wall_clock() - trio.current_time() - offset
        if abs(jump) >= MIN_CLOCK_JUMP:
            offset += jump
            waits.jumps += 1
            for scope in waits.scopes:
                scope.cancel()
