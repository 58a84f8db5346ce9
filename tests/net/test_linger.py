"""A connection stays open while its peer still receives data."""

from types import SimpleNamespace

import pytest
import trio

from meshd.net.linger import call_when_delivered, wait_delivered
from meshd.net.timers import Timers


@pytest.mark.parametrize(("sizes", "seconds"), [((0,), 0), ((2, 1, 0), 100), ((2, 1, 1), 110)])
async def test_only_a_minute_without_progress_ends_the_wait(autojump_clock, nursery, sizes, seconds):
    connection, timers, ends = SimpleNamespace(undelivered=lambda: sizes[int(trio.current_time() / 50)]), Timers(), []
    nursery.start_soon(timers.run)
    call_when_delivered(connection, timers, lambda: ends.append(trio.current_time()))
    await wait_delivered(connection)
    ends.append(trio.current_time())
    await trio.sleep(3)
    assert ends == pytest.approx([seconds + 1] * 2, abs=1)
