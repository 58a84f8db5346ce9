"""Sockets that go from one process to another."""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import AsyncIterator

import pytest
import trio

from meshd.errors import ConnectionLost
from meshd.net.address import Address
from meshd.net.handover import MOST_AT_ONCE, BoundSocket, Channel, receive_sockets


@pytest.fixture
async def ends() -> AsyncIterator[tuple[Channel, Channel]]:
    one, other = (Channel(sock) for sock in socket.socketpair())
    yield one, other
    one.close()
    other.close()


def listening(host: str = "127.0.0.1") -> BoundSocket:
    sock = socket.create_server((host, 0))
    return BoundSocket(Address(host, sock.getsockname()[1]), sock)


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


@pytest.mark.parametrize("count", [1, MOST_AT_ONCE, MOST_AT_ONCE + 1, 3 * MOST_AT_ONCE])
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
    channel = Channel(other, most=10)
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


@pytest.mark.skipif(not hasattr(socket, "SO_PEERCRED"), reason="the system does not tell")
async def test_who_is_at_the_other_end(ends: tuple[Channel, Channel]) -> None:
    assert ends[0].peer_user == os.geteuid()


async def test_other_things_than_sockets_are_refused(ends: tuple[Channel, Channel]) -> None:
    one, other = ends
    with open(os.devnull) as file, listening().sock as sock:  # noqa: ASYNC230, PTH123 - it never blocks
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
