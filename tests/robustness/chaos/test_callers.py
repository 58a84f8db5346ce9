"""With two servers of three well, callers get their answers, whatever befalls the third.

Calls go through two sidecars with mutual TLS. A gRPC call is a POST: one that
a server had taken when it died may have been executed, so its caller is told.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import pytest
import trio

from meshd.protocol.snapshot.route import RetryPolicy
from meshd.testing.machines import unplugged
from tests.robustness.chaos.fleet import (
    AS_PEOPLE_WRITE,
    NO_CALLER_NOTICES,
    PROTOCOLS,
    WITH_A_RULE,
    Fault,
    Fleet,
    application_killed,
)

RULE = RetryPolicy(attempts=3, on=("5xx",), per_try_timeout=0.5)
MAYBE_EXECUTED = ("200 UC; ", "200 UR; ", "200 UT; ")
"""How the reasons begin that a gRPC client may be given."""


def each_once(faults: Iterable[str]) -> list[Any]:
    """Every fault with one of the protocols, which take turns. The other combinations are only in `make test-long`."""
    return [
        pytest.param(fault, protocol, marks=() if at == number % len(PROTOCOLS) else pytest.mark.long)
        for number, fault in enumerate(faults)
        for at, protocol in enumerate(PROTOCOLS)
    ]


async def survived(fleet: Fleet, fault: Fault, *, rounds: int = 1, rest: float = 3.0) -> None:
    """Every server has the fault, one after the other; nobody may lose a request that could be saved."""

    async def happening() -> None:
        for _ in range(rounds):
            for server in fleet.servers:
                await fault(fleet, server)
                await trio.sleep(rest)

    tally = await fleet.under_load(happening)
    assert tally.answered > 20 * rounds
    lost = {
        why: times for why, times in tally.lost.items() if fleet.protocol != "gRPC" or why[:8] not in MAYBE_EXECUTED
    }
    assert lost == {}
    assert tally.lost.total() <= 4 * len(fleet.servers) * rounds, "more than were under way when it happened"


@pytest.mark.slow
@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.sample(1)
async def test_an_application_starts_anew(nursery, autojump_clock, protocol) -> None:
    fleet = Fleet(nursery, protocol)
    await fleet.start()
    fleet.servers = fleet.servers[:1]
    await survived(fleet, application_killed, rest=0.1)


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["HTTP/1.1", "HTTP/2"])
async def test_a_machine_that_vanishes_keeps_nobody_waiting_for_ever(nursery, autojump_clock, protocol) -> None:
    """No connection ends: what went into the one that leads there is asked elsewhere."""
    fleet = Fleet(nursery, protocol)
    await fleet.start()
    for _ in range(12):
        await fleet.call()
    began, took = trio.current_time(), []

    async def ask() -> None:
        assert (await fleet.call()).status == 200
        took.append(trio.current_time() - began)

    with unplugged(fleet.network, (fleet.servers[1].ip,)):
        async with trio.open_nursery() as asking:
            for _ in range(12):
                asking.start_soon(ask)
    assert took[3] < 1
    assert 12 < took[-1] < 20, "longer than it takes to find that nobody can connect"


@pytest.mark.slow
@pytest.mark.parametrize(("fault", "protocol"), each_once(NO_CALLER_NOTICES))
@pytest.mark.sample(2)
async def test_no_caller_notices(nursery, autojump_clock, fault, protocol) -> None:
    fleet = Fleet(nursery, protocol, seed=len(fault))
    fleet.outliers = AS_PEOPLE_WRITE
    await fleet.start()
    await survived(fleet, NO_CALLER_NOTICES[fault], rest=0.5)


@pytest.mark.slow
@pytest.mark.parametrize(("fault", "protocol"), each_once(WITH_A_RULE))
@pytest.mark.sample(1)
async def test_no_caller_notices_where_a_rule_says_when_to_try_again(nursery, autojump_clock, fault, protocol) -> None:
    fleet = Fleet(nursery, protocol, seed=len(fault))
    fleet.outliers, fleet.retry = AS_PEOPLE_WRITE, RULE
    # Ejected servers rest for seconds, in which each call takes the same way.
    fleet.pause *= 3
    await fleet.start()
    await survived(fleet, WITH_A_RULE[fault])
