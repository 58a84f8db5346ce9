"""What every connection promises (``net/abc.py``), over every transport."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import pytest
import trio
from trio.testing import check_half_closeable_stream, wait_all_tasks_blocked

from meshd.errors import ConnectionLost, DeadlineExceeded
from meshd.net import tcp
from meshd.net.abc import Connection
from tests.support.fakes.connections import receive_all, receive_exactly, until

KIB = 1024
MANY = 8 * KIB * KIB  # more than any buffer between two ends


async def send_for_ever(connection, size: int = 100) -> None:
    while True:
        await connection.send(bytes(size))


async def expect(error: type[Exception], operation, *args) -> None:
    with pytest.raises(error):
        await operation(*args)


async def receive_into(connection, got: bytearray) -> None:
    while piece := await connection.receive():
        got += piece


@pytest.fixture
async def ends(pair):
    return await pair()


@pytest.fixture
def client(ends):
    return ends[0]


@pytest.fixture
def server(ends):
    return ends[1]


async def test_bytes_go_both_ways(client, server):
    await client.send(b"ping")
    assert await server.receive() == b"ping"
    await server.send(b"pong")
    assert await client.receive() == b"pong"
    assert client.peer == server.local
    assert client.local == server.peer


async def test_a_sender_waits_for_its_reader_and_nothing_is_lost(client, server):
    data = bytes(range(256)) * (MANY // 256)
    done = trio.Event()

    async def send() -> None:
        await client.send(data)
        done.set()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(send)
        await wait_all_tasks_blocked(0.01)
        assert not done.is_set()
        got = bytearray()
        while len(got) < len(data):
            piece = await server.receive()
            assert 0 < len(piece) <= 64 * KIB
            got += piece
        assert got == data
    assert done.is_set()


async def test_receive_nowait_tells_what_is_here(client, server):
    assert server.receive_nowait() is None
    await client.send(b"x")
    got: list[bytes] = []
    await until(lambda: (data := server.receive_nowait()) is not None and not got.append(data))
    assert got == [b"x"]
    assert server.receive_nowait() is None
    await client.send_eof()
    await until(lambda: server.receive_nowait() == b"")
    assert server.receive_nowait() == b""


async def test_unread_bytes_come_first(client, server):
    await client.send(b"abcdef")
    assert await receive_exactly(server, 2) == b"ab"
    server.unread(b"AB")
    assert await receive_exactly(server, 6) == b"ABcdef"
    server.unread(b"")
    server.unread(b"x")
    assert server.receive_nowait() == b"x"


async def test_half_close(client, server):
    await client.send(b"request")
    await client.send_eof()
    await client.send_eof()
    assert await receive_all(server) == b"request"
    assert await server.receive() == b""
    assert not server.truncated
    await server.send(b"response")
    assert await client.receive() == b"response"
    with pytest.raises(trio.ClosedResourceError):
        await client.send(b"more")


async def test_bytes_and_end_that_come_together_are_both_told(client, server, pair):
    """An edge-triggered reader that takes a short read for an empty socket would wait for ever here."""
    for _ in range(3):
        await client.send(b"last words")
    await client.aclose() if pair.kind == "tls" else client.close()
    await wait_all_tasks_blocked(0.01)
    with trio.fail_after(30):
        assert await receive_all(server) == b"last words" * 3
        assert await server.receive() == b""


@pytest.mark.fast_sample(4)
@pytest.mark.parametrize("size", [64 * KIB - 1, 64 * KIB, 64 * KIB + 1, 128 * KIB])
async def test_reads_that_fill_the_buffer_exactly(client, server, size):
    for _ in range(3):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(client.send, bytes(size))
            assert await receive_exactly(server, size) == bytes(size)
        assert server.receive_nowait() is None


async def test_after_close_everything_raises_closed(client, server):
    server.close()
    server.close()
    for operation in (server.receive, server.send_eof, lambda: server.send(b"x")):
        await expect(trio.ClosedResourceError, operation)
    with pytest.raises(trio.ClosedResourceError):
        server.receive_nowait()
    await server.aclose()
    assert await client.receive() == b""


async def test_closing_wakes_who_waits(client, server):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(expect, trio.ClosedResourceError, client.receive)
        nursery.start_soon(expect, trio.ClosedResourceError, client.send, bytes(MANY))
        await wait_all_tasks_blocked(0.01)
        client.close()
    server.close()


async def test_abort_raises_its_error_now_and_later(client):
    outcomes: list[str] = []

    async def expect_deadline(operation, *args) -> None:
        with pytest.raises(DeadlineExceeded, match="idle exceeded"):
            await operation(*args)
        outcomes.append(operation.__name__)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(expect_deadline, client.receive)
        nursery.start_soon(expect_deadline, client.send, bytes(MANY))
        await wait_all_tasks_blocked(0.01)
        client.abort(DeadlineExceeded("idle"))
        client.abort(DeadlineExceeded("second"))
        client.close()
    await expect_deadline(client.receive)
    await expect_deadline(client.send, b"x")
    await expect_deadline(client.send_eof)
    assert len(outcomes) == 5
    await client.aclose()


async def test_abort_looks_like_a_reset_to_the_peer(client, server):
    """A body without a length must not look whole."""
    await client.send(b"half")
    assert await server.receive() == b"half"
    client.abort(ConnectionLost("gave up"))
    for _ in range(2):
        with pytest.raises(ConnectionLost, match="connection reset by peer"):
            await server.receive()


async def test_what_came_before_a_reset_can_be_read(client, server):
    await client.send(b"answer")
    client.abort(ConnectionLost("gave up"))
    await wait_all_tasks_blocked(0.01)
    assert await server.receive() == b"answer"
    for _ in range(2):
        with pytest.raises(ConnectionLost):
            await server.receive()


async def test_a_send_that_learns_of_the_reset_does_not_hide_it_from_the_reader(client, server):
    client.abort(ConnectionLost("gave up"))
    await wait_all_tasks_blocked(0.01)
    with pytest.raises(ConnectionLost):
        await send_for_ever(server)
    with pytest.raises(ConnectionLost):
        await server.receive()


async def test_closing_with_unread_bytes_resets(client, server):
    await client.send(b"never read")
    await wait_all_tasks_blocked(0.01)
    server.close()
    with pytest.raises(ConnectionLost):
        await client.receive()


async def test_sending_to_a_peer_that_is_gone(client, server):
    server.close()
    with pytest.raises(ConnectionLost, match=r"broken pipe|connection reset by peer"):
        await send_for_ever(client)


async def test_a_sender_learns_that_its_peer_has_gone(client, server):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(expect, ConnectionLost, client.send, bytes(MANY))
        await wait_all_tasks_blocked(0.01)
        server.close()


async def test_two_readers_or_two_writers_are_a_mistake(client):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(expect, trio.ClosedResourceError, client.receive)
        nursery.start_soon(expect, trio.ClosedResourceError, client.send, bytes(MANY))
        await wait_all_tasks_blocked(0.01)
        for operation in (client.receive, lambda: client.send(b"y"), client.send_eof):
            await expect(trio.BusyResourceError, operation)
        client.close()


async def test_a_cancelled_receive_loses_nothing(client, server):
    for number in range(5):
        with trio.CancelScope() as scope:
            scope.cancel()
            await server.receive()
        assert scope.cancelled_caught
        await client.send(b"%d" % number)
        assert await server.receive() == b"%d" % number


@pytest.mark.fast_sample(1)
async def test_cancelling_after_any_number_of_steps_leaves_the_reader_sound(pair):
    """Cancel the reader at the first, second, ... scheduling step while bytes arrive; they are all there afterwards."""
    for steps in range(12):
        client, server = await pair()
        got = bytearray()

        async def read(scope: trio.CancelScope, got: bytearray = got, server=server) -> None:
            with scope:
                await receive_into(server, got)

        async with trio.open_nursery() as nursery:
            scope = trio.CancelScope()
            nursery.start_soon(read, scope)
            nursery.start_soon(cancel_after, steps, scope)
            for number in range(8):
                await client.send(b"%d" % number)
                await trio.lowlevel.checkpoint()
        await client.send_eof()
        got += await receive_all(server)
        assert got == b"01234567"
        server.close()


async def cancel_after(steps: int, scope: trio.CancelScope) -> None:
    for _ in range(steps):
        await trio.lowlevel.checkpoint()
    scope.cancel()


async def test_a_hang_up_is_told_once_to_who_does_not_read(client, server, pair):
    calls: list[str] = []
    server.on_hangup = lambda: calls.append("gone")
    await client.send(b"bytes are no hang-up")
    await wait_all_tasks_blocked(0.01)
    assert calls == []
    await server.receive()
    await client.aclose() if pair.kind == "tls" else client.close()
    await until(lambda: bool(calls))
    assert server.on_hangup is None
    assert await server.receive() == b""
    await wait_all_tasks_blocked(0.01)
    assert calls == ["gone"]


async def test_a_reset_is_a_hang_up(client, server):
    calls: list[str] = []
    server.on_hangup = lambda: calls.append("gone")
    await wait_all_tasks_blocked(0.01)
    client.abort(ConnectionLost("gave up"))
    await until(lambda: bool(calls))
    with pytest.raises(ConnectionLost):
        await server.receive()


async def test_a_reader_learns_by_itself(client, server, pair):
    calls: list[str] = []
    server.on_hangup = lambda: calls.append("gone")

    async def read() -> None:
        assert await server.receive() == b""

    async with trio.open_nursery() as nursery:
        nursery.start_soon(read)
        await wait_all_tasks_blocked(0.01)
        await client.aclose() if pair.kind == "tls" else client.close()
    assert calls == []


async def test_a_hang_up_may_abort_the_connection(client, server):
    server.on_hangup = lambda: server.abort(ConnectionLost("client gone"))
    client.close()
    await wait_all_tasks_blocked(0.01)
    with pytest.raises(ConnectionLost, match="client gone"):
        await server.send(b"too late")


async def test_last_words_are_heard_though_we_did_not_listen(client, server):
    """A server that answers before it has read the whole request, and closes."""
    await client.send(bytes(30 * KIB))
    await wait_all_tasks_blocked(0.01)

    async def answer() -> None:
        await server.send(b"413")
        await server.aclose()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(answer)
        await wait_all_tasks_blocked(0.01)
        assert await receive_all(client) == b"413"
        await client.aclose()


async def test_aclose_ends_for_a_peer_that_stays(client, server, monkeypatch):
    monkeypatch.setattr(tcp, "DRAIN_TIMEOUT", 0.02)
    with trio.fail_after(30):
        await server.aclose()
    with pytest.raises(trio.ClosedResourceError):
        await server.receive()
    assert await client.receive() == b""


async def test_aclose_ends_for_a_peer_that_goes_on_sending(client, server, monkeypatch):
    monkeypatch.setattr(tcp, "DRAIN_BYTES", 100 * KIB)
    with trio.fail_after(30):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(expect, ConnectionLost, send_for_ever, client, 64 * KIB)
            await wait_all_tasks_blocked(0.01)
            await server.aclose()


async def test_aclose_cancelled_closes(client, server):
    with trio.CancelScope() as scope:
        scope.cancel()
        await server.aclose()
    with pytest.raises(trio.ClosedResourceError):
        await server.receive()
    client.close()


async def test_aborting_ends_an_aclose_under_way(client, server):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(server.aclose)
        await wait_all_tasks_blocked(0.01)
        server.abort(DeadlineExceeded("drain"))
    client.close()


@pytest.mark.fast_sample(1)
async def test_cut_at_every_byte(pair):
    """However much arrived before the cut, the reader gets exactly that, and then a loss, never an end."""
    message = b"HTTP/1.1 200 OK\r\n\r\nbody"
    for at in range(len(message) + 1):
        client, server = await pair()
        await client.send(message[:at]) if at else None
        client.abort(ConnectionLost("cut"))
        got = bytearray()
        with pytest.raises(ConnectionLost):
            await receive_into(server, got)
        assert got == message[:at]
        server.close()


@pytest.mark.slow
async def test_trio_s_own_conformance_tests(pair):
    async def make() -> tuple[StreamAdapter, StreamAdapter]:
        client, server = await pair()
        return StreamAdapter(client), StreamAdapter(server)

    await check_half_closeable_stream(make, None)


class StreamAdapter(trio.abc.HalfCloseableStream):
    """A ``Connection`` as one of Trio's streams, so that Trio's own conformance tests can judge it."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection

    async def send_all(self, data: bytes) -> None:
        with _as_trio():
            await self.connection.send(bytes(data))
        await trio.lowlevel.checkpoint()

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.checkpoint()
        with _as_trio():
            await self.connection.send(b"")

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        if not isinstance(max_bytes, int | None):
            raise TypeError
        if max_bytes is not None and max_bytes < 1:
            raise ValueError
        with _as_trio():
            data = await self.connection.receive()
        if max_bytes is not None and len(data) > max_bytes:
            self.connection.unread(data[max_bytes:])
            data = data[:max_bytes]
        try:
            await trio.lowlevel.checkpoint()
        except BaseException:
            self.connection.unread(data)
            raise
        return data

    async def send_eof(self) -> None:
        with _as_trio():
            await self.connection.send_eof()
        await trio.lowlevel.checkpoint()

    async def aclose(self) -> None:
        await self.connection.aclose()
        await trio.lowlevel.checkpoint()


@contextmanager
def _as_trio() -> Iterator[None]:
    try:
        yield
    except ConnectionLost as error:
        raise trio.BrokenResourceError from error
