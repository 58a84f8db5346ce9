"""Relaying what nobody needs to see: the same bytes, whatever carries them."""

from __future__ import annotations

import contextlib
import errno
import random
import socket
from pathlib import Path

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from meshd.errors import ConnectionLost
from meshd.net import tcp
from meshd.net.tcp import PIPE_SIZE, Pipes, relay_until_end
from tests.support.fakes.connections import receive_all, until
from tests.support.system.programs import needs_linux

MIB = 1024 * 1024


@pytest.fixture
def pipes():
    made = Pipes(4)
    yield made
    made.close()
    assert made.open == 0


def nothing(size: int) -> None:
    """What is not counted."""


async def skip(connection, count: int) -> None:
    """Read at least so many bytes."""
    while count > 0:
        piece = await connection.receive()
        assert piece
        count -= len(piece)


async def relay(source, sink, pipes, moved=nothing) -> None:
    await relay_until_end(source, sink, pipes, moved)
    await sink.send_eof()


@pytest.mark.fast_sample(1)
async def test_every_byte_arrives_once_and_in_order_whatever_their_pieces(pair, pipes, nursery):
    client, source = await pair()
    sink, server = await pair()
    rng = random.Random(7)
    data = rng.randbytes(5 * MIB)
    sizes: list[int] = []

    async def send() -> None:
        at = 0
        while at < len(data):
            size = rng.choice((1, 100, 5_000, 65_536, 300_000, 2 * MIB))
            await client.send(data[at : at + size])
            at += size
        await client.send_eof()

    nursery.start_soon(send)
    nursery.start_soon(relay, source, sink, pipes, sizes.append)
    assert await receive_all(server) == data
    assert sum(sizes) == len(data)


async def test_what_was_put_back_goes_first(pair, pipes, nursery):
    client, source = await pair()
    sink, server = await pair()
    head = bytes(100_000)
    await client.send(b"behind")
    await client.send_eof()
    source.unread(head)
    nursery.start_soon(relay, source, sink, pipes)
    assert await receive_all(server) == head + b"behind"


class Carried:
    """A ``carry`` in a task, and what became of it."""

    def __init__(self, nursery, *given) -> None:
        self.error: Exception | None = None
        self.over = trio.Event()
        nursery.start_soon(self._run, *given)

    async def _run(self, *given) -> None:
        try:
            await relay_until_end(*given)
        except (ConnectionLost, trio.ClosedResourceError) as error:
            self.error = error
        self.over.set()


async def send_until_lost(connection, data: bytes) -> None:
    with contextlib.suppress(ConnectionLost, trio.ClosedResourceError):
        await connection.send(data)


@pytest.mark.parametrize("whose", ["source", "sink"])
async def test_what_is_cut_never_looks_whole(pair, pipes, nursery, whose):
    client, source = await pair()
    sink, server = await pair()
    nursery.start_soon(send_until_lost, client, bytes(32 * MIB))
    carried = Carried(nursery, source, sink, pipes, nothing)
    await skip(server, 2 * MIB)
    if whose == "sink":
        server.abort(ConnectionLost("cut"))
    else:
        client.abort(ConnectionLost("cut"))
        nursery.start_soon(receive_all, server)
    with trio.fail_after(30):
        await carried.over.wait()
    assert isinstance(carried.error, ConnectionLost)
    sink.close()


@needs_linux
async def test_a_slow_reader_holds_a_pipe_and_is_seen_to_read(socket_pair, pipes, nursery):
    client, source = await socket_pair()
    sink, server = await socket_pair()
    sink._sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 100_000)
    reported: list[int] = []
    nursery.start_soon(client.send, bytes(32 * MIB))
    nursery.start_soon(relay_until_end, source, sink, pipes, reported.append)
    await wait_all_tasks_blocked(0.01)
    assert (pipes.open, len(pipes._free)) == (1, 0)
    reported.clear()
    await skip(server, 8 * MIB)
    assert 0 in reported
    nursery.start_soon(receive_all, server)
    await until(lambda: len(pipes._free) == 1)
    assert pipes.open == 1


@needs_linux
async def test_without_a_pipe_bytes_are_copied(socket_pair, nursery):
    client, source = await socket_pair()
    sink, server = await socket_pair()
    none = Pipes(0)
    nursery.start_soon(client.send, bytes(4 * MIB))
    nursery.start_soon(relay_until_end, source, sink, none, nothing)
    await skip(server, 4 * MIB)
    assert none.open == 0
    assert none.refused > 0


@needs_linux
def test_a_user_who_may_fill_no_more_pipes_copies(monkeypatch):
    descriptors = len(list(Path("/proc/self/fd").iterdir()))

    def refuse(*_: object) -> None:
        raise PermissionError(errno.EPERM, "no")

    monkeypatch.setattr(tcp.fcntl, "fcntl", refuse)
    pipes = Pipes(4)
    assert pipes.take() is None
    assert (pipes.open, pipes.refused) == (0, 1)
    assert len(list(Path("/proc/self/fd").iterdir())) == descriptors


@needs_linux
async def test_a_pipe_with_something_in_it_is_never_used_again(socket_pair, pipes):
    client, source = await socket_pair()
    sink, _ = await socket_pair()
    with trio.CancelScope() as scope:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(client.send, bytes(32 * MIB))
            nursery.start_soon(relay_until_end, source, sink, pipes, nothing)
            await wait_all_tasks_blocked(0.01)
            assert pipes.open == 1
            scope.cancel()
    assert pipes.open == 0


@pytest.mark.slow
@needs_linux
async def test_a_fast_transfer_lets_others_run(socket_pair, pipes, nursery):
    client, source = await socket_pair()
    sink, server = await socket_pair()
    # Of each turn of the other task; the relay may have the first.
    sizes = [0]

    async def other() -> None:
        while True:
            sizes.append(0)
            await trio.lowlevel.checkpoint()

    def moved(size: int) -> None:
        sizes[-1] += size

    nursery.start_soon(other)
    nursery.start_soon(client.send, bytes(64 * MIB))
    nursery.start_soon(relay, source, sink, pipes, moved)
    await skip(server, 64 * MIB)
    assert max(sizes) <= 3 * PIPE_SIZE


@needs_linux
async def test_a_connection_closed_meanwhile_ends_it(socket_pair, pipes, nursery):
    client, source = await socket_pair()
    sink, _ = await socket_pair()
    nursery.start_soon(send_until_lost, client, bytes(32 * MIB))
    carried = Carried(nursery, source, sink, pipes, nothing)
    await wait_all_tasks_blocked(0.01)
    sink.close()
    with trio.fail_after(30):
        await carried.over.wait()
    assert isinstance(carried.error, trio.ClosedResourceError)
    assert pipes.open == 0
    source.close()
