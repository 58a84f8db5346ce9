from __future__ import annotations

import trio
from trio.testing import MockClock

from meshd.errors import ConnectionLost
from meshd.features.up.demo.launcher import generate_traffic


class Visitor:
    """Finds the door shut every other time."""

    def __init__(self) -> None:
        self.pages = 0

    async def page(self) -> None:
        self.pages += 1
        if self.pages % 2:
            raise ConnectionLost("nobody is there")


async def test_somebody_loads_the_page_every_second_whatever_comes_of_it(autojump_clock: MockClock) -> None:
    visitor = Visitor()
    with trio.move_on_after(3.5):
        await generate_traffic(visitor)  # type: ignore[arg-type]
    assert visitor.pages == 4
