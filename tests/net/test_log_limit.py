"""What strangers cause is told first, then counted; nothing else is held back for it."""

from __future__ import annotations

import logging

import pytest
import trio

from meshd.net.log_limit import LogLimit

logger = logging.getLogger("meshd.tests.log_limit")
REFUSED = "connection refused"
REST = f"{REFUSED}: there were more messages of this kind, which are only counted"


@pytest.fixture
async def limit(caplog, timers) -> LogLimit:
    caplog.set_level(logging.INFO, "meshd")
    return LogLimit(timers, first=3, period=60)


def refuse(limit: LogLimit, times: int, reason: str = "tls") -> None:
    for number in range(times):
        limit.log(logger, logging.INFO, REFUSED, kind={"reason": reason}, extra={"peer": number})


def seen(caplog: pytest.LogCaptureFixture) -> list[tuple[str, object, object]]:
    """(message, peer, how many were left out), and forget them."""
    found = [(r.getMessage(), getattr(r, "peer", None), getattr(r, "left_out", None)) for r in caplog.records]
    caplog.clear()
    return found


async def test_the_first_are_told_and_the_rest_counted(limit, caplog, autojump_clock) -> None:
    refuse(limit, 1000)
    assert seen(caplog) == [(REFUSED, 0, None), (REFUSED, 1, None), (REFUSED, 2, None)]
    await trio.sleep(61)
    (record,) = caplog.records
    assert record.reason == "tls"
    assert record.seconds == 60
    assert seen(caplog) == [(REST, None, 997)]


async def test_few_are_all_told_and_nothing_is_said_afterwards(limit, caplog, autojump_clock) -> None:
    for _ in range(5):
        refuse(limit, 3)
        assert len(seen(caplog)) == 3
        await trio.sleep(61)
        assert seen(caplog) == []


async def test_a_flood_without_end_has_a_bounded_rate_and_every_event_is_accounted_for(
    limit, caplog, autojump_clock
) -> None:
    for _ in range(600):
        refuse(limit, 10)
        await trio.sleep(1)
    await trio.sleep(61)
    lines = seen(caplog)
    assert len(lines) <= 4 * 11
    assert sum(left or 1 for _, _, left in lines) == 6000


async def test_another_kind_is_not_drowned(limit, caplog, autojump_clock) -> None:
    refuse(limit, 1000)
    caplog.clear()
    refuse(limit, 1, "denied")
    limit.log(logger, logging.INFO, "broken request")
    assert [message for message, *_ in seen(caplog)] == [REFUSED, "broken request"]


async def test_debug_has_all_of_them(limit, caplog, autojump_clock) -> None:
    caplog.set_level(logging.DEBUG, "meshd")
    refuse(limit, 100)
    assert len(seen(caplog)) == 100


async def test_a_level_that_is_off_costs_nothing_and_counts_nothing(limit, caplog, autojump_clock) -> None:
    caplog.set_level(logging.WARNING, "meshd")
    refuse(limit, 100)
    caplog.set_level(logging.INFO, "meshd")
    await trio.sleep(61)
    assert seen(caplog) == []
