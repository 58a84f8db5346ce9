"""Sockets that go from one process to another."""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from meshd.errors import ConnectionLost
from meshd.net.address import Address
from meshd.net.handover import (
    MAX_FDS_PER_SEND,
    BoundSocket,
    Channel,
    TransferableResources,
    receive_sockets,
    send_sockets,
)
from meshd.net.network import open_socket_network
from tests.support.fakes.connections import LOOPBACK


@pytest.fixture
async def ends() -> AsyncIterator[tuple[Channel, Channel]]:
    one, other = (Channel(sock) for sock in socket.socketpair())
    yield one, other
    one.close()
    other.close()


async def test_messages_keep_their_bounds(ends: tuple[Channel, Channel]) -> None:
    one, other = ends
    sent = [b"", b"a", b"b" * 500_000, b"c"]
    got = []

    async def send() -> None:
        for data in sent:
            await one.send(data)
        one.close()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(send)
        while (message := await other.receive()) is not None:
            got.append(message.data)
    assert got == sent


@pytest.mark.parametrize("count", [1, MAX_FDS_PER_SEND, MAX_FDS_PER_SEND + 1, 3 * MAX_FDS_PER_SEND])
async def test_descriptors_come_with_their_message(ends: tuple[Channel, Channel], count: int) -> None:
    one, other = ends
    reader, writer = os.pipe()
    try:
        await one.send(b"before")
        await one.send(b"with", [writer] * count)
        await one.send(b"after", [reader])
        assert (await other.receive()).descriptors == ()
        message = await other.receive()
        assert message.data == b"with"
        assert len(set(message.descriptors)) == count
        assert not any(os.get_inheritable(each) for each in message.descriptors)
        os.write(message.descriptors[-1], b"x")
        after = await other.receive()
        assert os.read(after.descriptors[0], 1) == b"x"
        for each in (*message.descriptors, *after.descriptors):
            os.close(each)
    finally:
        os.close(reader)
        os.close(writer)


async def test_what_nobody_took_is_closed(ends: tuple[Channel, Channel]) -> None:
    one, other = ends
    reader, writer = os.pipe()
    await one.send(b"x" * 100, [writer])
    os.close(writer)
    with trio.move_on_after(0), pytest.raises(trio.Cancelled):
        await other.receive()
    other.close()
    one.close()
    assert os.read(reader, 1) == b"", "nobody holds the other end"
    os.close(reader)


async def test_a_message_that_is_cut_or_too_long() -> None:
    one, other = socket.socketpair()
    channel = Channel(other, max_size=10)
    one.sendall((11).to_bytes(4, "big") + bytes(4))
    with pytest.raises(ConnectionLost, match="11 bytes"):
        await channel.receive()
    channel.close()
    one.close()

    for cut in (b"\0", (3).to_bytes(4, "big") + bytes(4) + b"ab"):
        one, other = socket.socketpair()
        channel = Channel(other)
        one.sendall(cut)
        one.close()
        with pytest.raises(ConnectionLost, match="inside a message"):
            await channel.receive()
        channel.close()


async def test_nobody_at_the_other_end(ends: tuple[Channel, Channel]) -> None:
    one, other = ends
    other.close()
    assert await one.receive() is None
    with pytest.raises(ConnectionLost, match="broken pipe"):
        await one.send(b"x")


async def test_who_is_at_the_other_end(ends: tuple[Channel, Channel]) -> None:
    assert ends[0].peer_user == os.geteuid()


async def test_other_things_than_sockets_are_refused(ends: tuple[Channel, Channel]) -> None:
    one, other = ends
    with open(os.devnull) as file, open_listening().sock as sock:  # noqa: ASYNC230, PTH123 - it never blocks
        for data, descriptors in (
            (b"[]", [sock.fileno()]),
            (b'[["", 1, false]]', []),
            (b'[["", 1, false]]', [file.fileno()]),
            (b'[["", 1, false], ["", 2, false]]', [sock.fileno()]),
            (b"{", [sock.fileno()]),
            (b"[1]", [sock.fileno()]),
        ):
            await one.send(data, descriptors)
            with pytest.raises(ConnectionLost, match="without valid sockets and addresses"):
                await receive_sockets(other)
    one.close()
    with pytest.raises(ConnectionLost, match="the other process sent no sockets"):
        await receive_sockets(other)


@pytest.mark.slow
async def test_between_processes() -> None:
    """A child binds, hands over and ends; what had connected to it is answered here."""
    child = """
import socket, sys, trio
from meshd.net.address import Address
from meshd.net.handover import BoundSocket, Channel, send_sockets
server = socket.create_server(("127.0.0.1", 0))
channel = Channel(socket.socket(fileno=int(sys.argv[1])))
trio.run(send_sockets, channel, [BoundSocket(Address("127.0.0.1", server.getsockname()[1]), server)])
"""
    ours, theirs = socket.socketpair()
    with theirs:
        await trio.run_process([sys.executable, "-c", child, str(theirs.fileno())], pass_fds=[theirs.fileno()])
    channel = Channel(ours)
    (bound,) = await receive_sockets(channel)
    channel.close()
    with bound.sock, socket.create_connection(("127.0.0.1", bound.address.port), timeout=60) as client:
        server, _ = bound.sock.accept()
        with server:
            server.sendall(b"still here")
            assert client.recv(100) == b"still here"


# What goes on in the next process.


def open_listening(host: str = "127.0.0.1", *, lasting: bool = False) -> BoundSocket:
    sock = socket.create_server((host, 0))
    return BoundSocket(Address(host, sock.getsockname()[1]), sock, lasting)


async def test_a_connection_waits_for_the_successor() -> None:
    """Who connected before the first owner has gone is served by the next one."""
    one, other = (Channel(sock) for sock in socket.socketpair())
    mine, next_one = TransferableResources(), TransferableResources()
    async with open_socket_network(resources=mine) as before, open_socket_network(resources=next_one) as after:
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
    resources = TransferableResources()
    resources.opening = trio.Event()
    given = open_listening()
    resources.receive([given])
    async with open_socket_network(resources=resources) as network, trio.open_nursery() as nursery:
        listener = network.listen(given.address)
        client = await network.connect(given.address)
        accepted = []

        async def accept() -> None:
            accepted.append(await listener.accept())

        nursery.start_soon(accept)
        await wait_all_tasks_blocked()
        assert accepted == []
        resources.opening.set()
        await wait_all_tasks_blocked(0.01)
        assert len(accepted) == 1
        for each in (accepted[0], client, listener):
            each.close()


async def test_a_listener_may_close_before_its_time() -> None:
    resources = TransferableResources()
    resources.opening = trio.Event()
    given = open_listening()
    resources.receive([given])
    async with open_socket_network(resources=resources) as network, trio.open_nursery() as nursery:
        listener = network.listen(given.address)

        async def accept() -> None:
            with pytest.raises(trio.ClosedResourceError):
                await listener.accept()

        nursery.start_soon(accept)
        await wait_all_tasks_blocked()
        listener.close()


def test_every_interface_has_several_names() -> None:
    everywhere, here = open_listening("0.0.0.0"), open_listening()
    resources = TransferableResources()
    resources.receive([everywhere, here])
    assert resources.take(Address("", here.address.port)) is None
    assert resources.take(Address("10.0.0.1", everywhere.address.port)) is None
    assert resources.take(everywhere.address, socket.SOCK_DGRAM) is None
    assert resources.take(Address("", everywhere.address.port)) is everywhere.sock
    assert resources.take(Address("", everywhere.address.port)) is None, "it is taken"
    resources.close()
    assert here.sock.fileno() < 0
    everywhere.sock.close()


def test_a_lasting_socket_is_there_again() -> None:
    """What systemd keeps bound cannot be bound anew, so it is kept here too."""
    given = open_listening(lasting=True)
    resources = TransferableResources()
    resources.receive([given])
    for host in ("127.0.0.1", "127.0.0.1", ""):
        sock = resources.take(Address(host, given.address.port))
        assert sock is not None
        sock.close()
    resources.forget()
    assert resources.sockets == (given,)
    resources.close()
    assert given.sock.fileno() < 0


def test_locks_go_on(tmp_path: Path) -> None:
    resources = TransferableResources()
    first, second = (os.open(tmp_path / name, os.O_CREAT | os.O_RDWR) for name in ("a", "b"))
    resources.receive([], {"a": first, "b": second})
    assert resources.take_lock("c") is None
    assert resources.take_lock("a") == first
    resources.hold_lock("a", first)
    assert resources.locks == {"a": first}
    resources.forget()
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(second)
    resources.drop_lock("a")
    assert resources.locks == {}
    os.close(first)
