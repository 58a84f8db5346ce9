"""Connections to whichever address answers first."""

from __future__ import annotations

import errno

import pytest
import trio

from meshd.errors import ConnectionLost
from meshd.net.address import Address
from meshd.net.happy_eyeballs import ATTEMPT_DELAY, connect_first, interleave_families
from meshd.net.memory import MemoryNetwork

SILENT, REFUSED, GOOD, ALSO = (Address(host, 80) for host in ("2001:db8::1", "10.0.0.1", "10.0.0.2", "10.0.0.3"))


@pytest.fixture
def network() -> MemoryNetwork:
    network = MemoryNetwork()
    network.silent.add(SILENT.host)
    network.listen(GOOD)
    network.listen(ALSO)
    return network


@pytest.mark.parametrize(
    ("addresses", "whose", "after"),
    [
        ((GOOD, ALSO), GOOD, 0),
        ((REFUSED, GOOD), GOOD, 0),
        ((SILENT, GOOD, ALSO), GOOD, ATTEMPT_DELAY),
        ((SILENT, REFUSED, ALSO), ALSO, ATTEMPT_DELAY),
    ],
)
async def test_the_next_is_tried_after_a_moment_and_at_once_after_a_failure(
    network, autojump_clock, addresses, whose, after
) -> None:
    began = trio.current_time()
    connection = await connect_first(network, addresses)
    assert (connection.peer, round(trio.current_time() - began, 3)) == (whose, after)
    assert len(network.wires) == 1


async def test_when_none_answers_each_says_why(network) -> None:
    with pytest.raises(ConnectionLost, match=r"10\.0\.0\.1:80: connection refused; 10\.0\.0\.9:80: connection refused"):
        await connect_first(network, (REFUSED, Address("10.0.0.9", 80)))


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize("numbers", [(errno.ENETUNREACH, errno.EADDRNOTAVAIL), (errno.EMFILE, errno.ENETUNREACH)])
async def test_the_error_keeps_the_cause_that_selects_a_hint(numbers, order) -> None:
    causes = (OSError(each, "failed") for each in numbers[::order])

    class Unreachable:
        async def connect(self, address, **_options):
            raise ConnectionLost("failed") from next(causes)

    with pytest.raises(ConnectionLost) as raised:
        await connect_first(Unreachable(), (REFUSED, Address("10.0.0.9", 80)))
    assert raised.value.__cause__.errno == numbers[0]


async def test_who_gives_up_leaves_nothing_behind(network, autojump_clock) -> None:
    network.on_wire = lambda wire: setattr(wire, "latency", 1.0)
    with trio.move_on_after(1.5):
        await connect_first(network, (GOOD, ALSO))
    assert network.wires == ()


def test_families_take_turns() -> None:
    assert interleave_families(("::1", "::2", "::3", "1.1.1.1", "2.2.2.2")) == (
        "::1",
        "1.1.1.1",
        "::2",
        "2.2.2.2",
        "::3",
    )
    assert interleave_families(("1.1.1.1", "2.2.2.2")) == ("1.1.1.1", "2.2.2.2")
