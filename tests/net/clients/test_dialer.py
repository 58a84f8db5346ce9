"""Connections over a memory network: which address is dialled, and which is not."""

from __future__ import annotations

import pytest
import trio
from trio.testing import MockClock

from meshd.errors import ConnectionLost
from meshd.net.abc import Connection
from meshd.net.address import Address
from meshd.net.clients.dialer import AddressBlocked, Dialer, NotConnected
from tests.support.fakes.backends import RawUpstream
from tests.support.fakes.services import ServiceNetwork


@pytest.fixture
def dialler(remote: ServiceNetwork) -> Dialer:
    return Dialer(remote.context.network, remote.context.resolver, 5)


async def test_any_protocol_can_be_spoken(remote: ServiceNetwork, dialler: Dialer) -> None:
    async def pong(connection: Connection, _: RawUpstream) -> None:
        assert await connection.receive() == b"PING\r\n"
        await connection.send(b"+PONG\r\n")

    await remote.serve(RawUpstream(pong), 6379)
    connection = await dialler.connect("service", 6379)
    await connection.send(b"PING\r\n")
    assert await connection.receive() == b"+PONG\r\n"
    assert connection.peer == Address("10.0.0.1", 6379)
    connection.close()


async def test_an_address_that_hangs_costs_its_time_only(
    remote: ServiceNetwork, dialler: Dialer, autojump_clock: MockClock
) -> None:
    remote.network.silent.add("10.0.0.9")
    (await dialler.connect("service", 80)).close()
    assert autojump_clock.current_time() == pytest.approx(5)
    remote.names["service"] = ("10.0.0.9",)
    with pytest.raises(NotConnected, match=r"10.0.0.9:80 did not respond within 5 s"):
        await dialler.connect("service", 80)


@pytest.mark.parametrize("literal", ["169.254.169.254", "::ffff:169.254.169.254", "fe80::1%eth0"])
async def test_nobody_is_dialled_where_meshd_does_not_go(remote: ServiceNetwork, dialler: Dialer, literal: str) -> None:
    dialled: list[object] = []
    remote.network.on_wire = dialled.append
    for host in (literal, "elsewhere"):
        remote.names["elsewhere"] = (literal,)
        with pytest.raises(AddressBlocked, match="link-local"):
            await dialler.connect(host, 80)
    assert dialled == []
    remote.names["elsewhere"] = (literal, "10.0.0.1")
    connection = await dialler.connect("elsewhere", 80)
    assert connection.peer.host == "10.0.0.1"
    connection.close()


async def test_the_judged_address_is_the_dialled_one(remote: ServiceNetwork) -> None:
    """A name that is harmless when it is judged and another later (DNS rebinding) is looked up once."""

    class Changing:
        asked = 0

        async def resolve(self, host: str) -> tuple[str, ...]:
            self.asked += 1
            return ("10.0.0.1",) if self.asked == 1 else ("169.254.169.254",)

    changing = Changing()
    connection = await Dialer(remote.network, changing).connect("service", 80)
    assert (connection.peer.host, changing.asked) == ("10.0.0.1", 1)
    connection.close()


async def test_names_that_lead_nowhere(remote: ServiceNetwork, dialler: Dialer, autojump_clock: MockClock) -> None:
    with pytest.raises(NotConnected, match="no address known for 'nobody'"):
        await dialler.connect("nobody", 80)

    class Slow:
        async def resolve(self, host: str) -> tuple[str, ...]:
            await trio.sleep_forever()
            raise ConnectionLost("never")

    with pytest.raises(NotConnected, match="DNS did not resolve slow within 5 s"):
        await Dialer(remote.network, Slow()).connect("slow", 80)
    assert autojump_clock.current_time() == pytest.approx(5)
