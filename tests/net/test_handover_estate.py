"""What goes on in the next process."""

from __future__ import annotations

import os
import socket
from pathlib import Path

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from meshd.net.address import Address
from meshd.net.handover import BoundSocket, Channel, TransferableResources, receive_sockets, send_sockets
from meshd.net.network import open_socket_network
from tests.net.pairs import LOOPBACK


def listening(host: str = "127.0.0.1", *, lasting: bool = False) -> BoundSocket:
    sock = socket.create_server((host, 0))
    return BoundSocket(Address(host, sock.getsockname()[1]), sock, lasting)


async def test_a_connection_waits_for_the_successor() -> None:
    """Who connected before the first owner has gone is served by the next one."""
    one, other = (Channel(sock) for sock in socket.socketpair())
    mine, next_one = TransferableResources(), TransferableResources()
    async with open_socket_network(estate=mine) as before, open_socket_network(estate=next_one) as after:
        listener = before.listen(LOOPBACK)
        client = await before.connect(listener.address)
        await client.send(b"hello")
        await send_sockets(one, mine.sockets)
        next_one.receive(await receive_sockets(other))
        mine.release()
        assert mine.sockets == ()
        with pytest.raises(trio.ClosedResourceError):
            await listener.accept()
        taken = after.listen(listener.address)
        assert taken.address == listener.address
        server = await taken.accept()
        assert await server.receive() == b"hello"
        for each in (server, taken, client, one, other):
            each.close()


async def test_nothing_is_accepted_before_its_time() -> None:
    estate = TransferableResources()
    estate.opening = trio.Event()
    given = listening()
    estate.receive([given])
    async with open_socket_network(estate=estate) as network, trio.open_nursery() as nursery:
        listener = network.listen(given.address)
        client = await network.connect(given.address)
        accepted = []

        async def accept() -> None:
            accepted.append(await listener.accept())

        nursery.start_soon(accept)
        await wait_all_tasks_blocked()
        assert accepted == []
        estate.opening.set()
        await wait_all_tasks_blocked(0.01)
        assert len(accepted) == 1
        for each in (accepted[0], client, listener):
            each.close()


async def test_a_listener_may_close_before_its_time() -> None:
    estate = TransferableResources()
    estate.opening = trio.Event()
    given = listening()
    estate.receive([given])
    async with open_socket_network(estate=estate) as network, trio.open_nursery() as nursery:
        listener = network.listen(given.address)

        async def accept() -> None:
            with pytest.raises(trio.ClosedResourceError):
                await listener.accept()

        nursery.start_soon(accept)
        await wait_all_tasks_blocked()
        listener.close()


def test_every_interface_has_several_names() -> None:
    everywhere, here = listening("0.0.0.0"), listening()
    estate = TransferableResources()
    estate.receive([everywhere, here])
    assert estate.take(Address("", here.address.port)) is None
    assert estate.take(Address("10.0.0.1", everywhere.address.port)) is None
    assert estate.take(everywhere.address, socket.SOCK_DGRAM) is None
    assert estate.take(Address("", everywhere.address.port)) is everywhere.sock
    assert estate.take(Address("", everywhere.address.port)) is None, "it is taken"
    estate.close()
    assert here.sock.fileno() < 0
    everywhere.sock.close()


def test_a_lasting_socket_is_there_again() -> None:
    """What systemd keeps bound cannot be bound anew, so it is kept here too."""
    given = listening(lasting=True)
    estate = TransferableResources()
    estate.receive([given])
    for host in ("127.0.0.1", "127.0.0.1", ""):
        sock = estate.take(Address(host, given.address.port))
        assert sock is not None
        sock.close()
    estate.forget()
    assert estate.sockets == (given,)
    estate.close()
    assert given.sock.fileno() < 0


def test_locks_go_on(tmp_path: Path) -> None:
    estate = TransferableResources()
    first, second = (os.open(tmp_path / name, os.O_CREAT | os.O_RDWR) for name in ("a", "b"))
    estate.receive([], {"a": first, "b": second})
    assert estate.take_lock("c") is None
    assert estate.take_lock("a") == first
    estate.hold_lock("a", first)
    assert estate.locks == {"a": first}
    estate.forget()
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(second)
    estate.drop_lock("a")
    assert estate.locks == {}
    os.close(first)
