"""A stream leaves its connection to the next one only after both ends, and then has no more access to it."""

from __future__ import annotations

from contextlib import closing

import pytest
import trio
import trio.testing

from meshd.errors import ConnectionLost, ProtocolError
from meshd.net import linger
from meshd.net.backoff import Backoff
from meshd.net.memory import CHUNK, WINDOW, MemoryNetwork
from meshd.net.reuse.connection import ReusableConnection, Stream
from tests.support.fakes.connections import Pairs, both, open_sockets, receive_all
from tests.support.system.programs import needs_linux


@pytest.fixture
async def sides():
    client, server = await Pairs("tls", MemoryNetwork())()
    client.transport.wire.sends_directly = True
    return reusable(client, server)


def reusable(client, server):
    return [ReusableConnection(side, is_client=side is client) for side in (client, server)]


async def finish(*streams):
    for stream in streams:
        await stream.send_eof()
    for stream in streams:
        assert await stream.receive() == b""
        stream.close()


async def test_an_old_stream_cannot_touch_the_next_one(sides):
    old = [Stream(each) for each in sides]
    await finish(*old)

    async def greet():
        await sides[1].wait_open()
        stream = await sides[1].accept_stream()
        await stream.send(b"greeting")
        return stream

    client, server = await both(sides[0].open_stream, greet)
    await client.send(b"new")
    for stream in old:
        assert stream.send_nowait(b"old") == 0
        for operation in (stream.send(b"old"), stream.send_eof(), stream.receive()):
            with pytest.raises(trio.ClosedResourceError):
                await operation
        stream.abort(ConnectionLost("too late"))
        stream.close()
        await stream.aclose()
    assert (await client.receive(), await server.receive()) == (b"greeting", b"new")
    await finish(client, server)
    assert all(each.is_idle for each in sides)


async def test_a_cancelled_send_is_never_followed_by_an_end(sides, autojump_clock):
    client, server = map(Stream, sides)
    await server.send_eof()
    assert await client.receive() == b""
    with trio.move_on_after(1):
        await client.send(bytes(3 * WINDOW))
    with pytest.raises(ConnectionLost):
        await client.send_eof()
    client.close()
    await receive_all(server)
    assert server.truncated
    assert not sides[0].is_idle


@needs_linux
async def test_the_next_stream_ends_the_wait_for_a_paused_download(nursery, monkeypatch):
    monkeypatch.setattr(linger, "POLL_BACKOFF", Backoff(1000, 1000))
    sides = reusable(*await Pairs("tls", await open_sockets(nursery))())
    client, server = map(Stream, sides)
    while server.undelivered() < 4000:
        await server.send(bytes(4000))
    await server.send_eof()

    async def serve():
        await both(server.wait_delivered, server.receive)
        server.close()
        await sides[1].wait_open()
        await sides[1].accept_stream()

    async def resume():
        await trio.testing.wait_all_tasks_blocked()
        await receive_all(client)
        await finish(client)
        await sides[0].open_stream()

    with closing(sides[0]), closing(sides[1]), trio.fail_after(30):
        await both(serve, resume)


async def test_headers_do_not_split_large_pieces(sides):
    client, server = map(Stream, sides)
    wire = client.transport.wire
    wire.window = wire.chunk = 10 * CHUNK
    await client.send(bytes(3 * CHUNK))
    assert [len(await server.receive()) for _ in range(3)] == [CHUNK] * 3


async def test_a_graceful_close_is_a_clean_end(sides):
    client, server = map(Stream, sides)
    await client.send(b"last")
    await client.aclose()
    assert (await receive_all(server), server.truncated) == (b"last", False)
    assert not sides[0].is_idle


async def test_an_invalid_frame_resets_the_connection(sides):
    client, server = map(Stream, sides)
    await sides[0].secured.send(b"GET / HTTP/1.1\r\n")
    with pytest.raises(ProtocolError):
        await server.receive()
    with pytest.raises(ConnectionLost):
        await client.receive()


async def test_the_server_accepts_no_stream_that_the_client_has_given_up(sides, autojump_clock):
    await finish(*map(Stream, sides))
    with trio.move_on_after(1):
        await sides[0].open_stream()
    sides[0].close()
    with pytest.raises(ConnectionLost):
        await sides[1].wait_open()
