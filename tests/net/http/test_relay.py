"""After a 101 bytes go both ways until both ends have ended, and a lost end takes the other with it."""

from __future__ import annotations

from unittest.mock import AsyncMock

import pytest
import trio

from meshd.errors import ConnectionLost, UpstreamError
from meshd.net.http.abc import ServerStream
from meshd.net.http.h1.client import H1ClientConnection, H1ClientStream
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.net.http.relay import relay, splice_body
from meshd.net.memory import MemoryNetwork, memory_pair
from meshd.net.tcp import Pipes
from tests.net.http.servers import Serve, recording, relaying, responding, send_back
from tests.support.fakes.connections import connected_pair, open_sockets

REFUSE = responding(ResponseHead(403, length=2), b"no")
UPGRADE = b"GET /chat HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Key: k\r\n\r\n"
SWITCHED = (
    b"HTTP/1.1 101 Switching Protocols\r\nsec-websocket-accept: a\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n"
)


async def shout(stream: ServerStream) -> None:
    """A server that switches, says hello at once, and answers in capitals."""
    assert stream.request.headers.get(b"sec-websocket-key") == b"k"
    await stream.respond(
        ResponseHead(101, Headers.of([(b"sec-websocket-accept", b"a")]), upgrade=b"websocket"), end=False
    )
    await stream.send(b"hello")
    await send_back(stream, last=b"bye")


@pytest.mark.parametrize("chunk", [1, 10, 1000])
async def test_a_tunnel_through_a_relay(serve: Serve, chunk: int) -> None:
    behind = serve(shout)
    behind.wire.chunk = chunk
    served = serve(relaying(H1ClientConnection(behind.client)))
    served.wire.chunk = chunk
    await served.send(UPGRADE + b"early ")
    assert await served.read_until(b"\r\n\r\n") == SWITCHED
    await served.send(b"and late")
    assert await served.read(5) == b"hello"
    assert await served.read(14) == b"EARLY AND LATE"
    await served.client.send_eof()
    assert await served.read_all() == b"bye"
    await served.done.wait()
    await behind.done.wait()
    assert not served.bugs
    assert not behind.bugs


async def test_a_half_closed_tunnel_goes_on(send_to) -> None:
    """The end of one direction is no hang-up, even when it comes while nobody reads."""
    aborted: list[Exception] = []

    async def handler(stream: ServerStream) -> None:
        stream.on_abort = aborted.append
        await stream.respond(ResponseHead(101, upgrade=b"websocket"), end=False)
        await trio.testing.wait_all_tasks_blocked()
        await stream.send(b"still here", end=True)

    served = await send_to(handler, UPGRADE)
    await served.read_until(b"\r\n\r\n")
    await served.client.send_eof()
    assert await served.read_all() == b"still here"
    assert not aborted


async def test_a_lost_end_takes_the_other_with_it(serve: Serve, send_to) -> None:
    behind = serve(shout)
    served = await send_to(relaying(H1ClientConnection(behind.client)), UPGRADE)
    await served.read_until(b"hello")
    behind.wire.cut()
    with pytest.raises(ConnectionLost):
        await served.read_all()
    await served.done.wait()
    assert not served.bugs


async def test_nothing_is_read_ahead_of_what_was_sent(autojump_clock: object, send_to) -> None:
    progress: list[int] = []

    async def handler(stream: ServerStream) -> None:
        near, _ = memory_pair()
        client = H1ClientConnection(near).open()
        await client.send_head(stream.request, end=False)
        near.unread(SWITCHED)
        head = await client.receive_head()
        await stream.respond(head, end=False)
        await relay(stream, client, on_progress=lambda: progress.append(1))

    served = await send_to(handler, UPGRADE)
    sent = 0
    with trio.move_on_after(0.05):
        while True:
            await served.send(bytes(16_384))
            sent += 16_384
    assert sent <= 5 * 64 * 1024
    assert progress


async def test_an_upgrade_that_is_not_made_is_an_ordinary_answer(serve: Serve) -> None:

    # What is sent for the other protocol must not be read as HTTP, be it here or yet to come: the connection ends.
    for wire in (UPGRADE, UPGRADE + UPGRADE):
        served = serve(REFUSE)
        await served.send(wire)
        answer = b"HTTP/1.1 403 Forbidden\r\ncontent-length: 2\r\nconnection: close\r\n\r\nno"
        assert await served.read_all() == answer


async def test_a_switch_nobody_asked_for_is_a_bug(serve: Serve) -> None:
    served = serve(responding(ResponseHead(101, upgrade=b"x"), end=False))
    await served.send(b"GET / HTTP/1.1\r\nHost: h\r\n\r\n")
    assert (await served.read_all()).startswith(b"HTTP/1.1 500 ")
    assert isinstance(served.bugs[0], ValueError)


async def test_connect_is_a_tunnel(send_to) -> None:
    async def handler(stream: ServerStream) -> None:
        assert stream.request.target == b""
        await stream.respond(ResponseHead(200), end=False)
        data = await stream.body.receive()
        await stream.send(data, end=True)

    served = await send_to(handler, b"CONNECT a:443 HTTP/1.1\r\nHost: a:443\r\n\r\n")
    assert await served.read_until(b"\r\n\r\n") == b"HTTP/1.1 200 OK\r\n\r\n"
    await served.send(b"\x16\x03\x01")
    assert await served.read_all() == b"\x16\x03\x01"


async def test_what_follows_a_refused_connect_is_no_request(serve: Serve) -> None:
    streams: list[ServerStream] = []
    served = serve(recording(streams, REFUSE))
    await served.send(b"CONNECT a:443 HTTP/1.1\r\nHost: a:443\r\n\r\nGET /inside HTTP/1.1\r\nHost: a\r\n\r\n")
    assert await served.read_all() == b"HTTP/1.1 403 Forbidden\r\ncontent-length: 2\r\nconnection: close\r\n\r\nno"
    assert [each.request.method for each in streams] == [b"CONNECT"]


async def test_requests_that_only_look_like_upgrades(serve: Serve) -> None:
    streams: list[ServerStream] = []
    served = serve(recording(streams, responding(ResponseHead(204))))
    await served.send(
        b"GET / HTTP/1.1\r\nHost: h\r\nUpgrade: websocket\r\n\r\n"
        b"GET / HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n"
    )
    for _ in range(2):
        await served.read_until(b"\r\n\r\n")
    assert [each.request.upgrade for each in streams] == [b"", b""]


@pytest.mark.parametrize(
    "case", ["", "source in memory", "sink in memory", "chunked source", "chunked sink", "other sink"]
)
async def test_the_kernel_moves_only_bodies_that_need_no_encoding(nursery, case: str) -> None:
    sockets, pipes = await open_sockets(nursery), Pipes(0)
    first, second = [
        await connected_pair(MemoryNetwork() if case == f"{each} in memory" else sockets) for each in ("source", "sink")
    ]
    source, sink = H1ClientConnection(first[0]).open(), H1ClientConnection(second[0]).open()
    await source.send_head(RequestHead(b"GET", b"/", b"h"), end=True)
    await sink.send_head(RequestHead(b"POST", b"/", b"h", length=None if case == "chunked sink" else 9), end=False)
    framing = b"transfer-encoding: chunked" if case == "chunked source" else b"content-length: 9"
    await first[1].send(b"HTTP/1.1 200 OK\r\n%b\r\n\r\n" % framing)
    await source.receive_head()
    await splice_body(source.body, object() if case == "other sink" else sink, pipes, lambda: None)
    for connection in (*first, *second):
        connection.close()
    assert pipes.refused == (not case)


class TunnelEnd:
    """It is its own body, and has one piece."""

    def __init__(self):
        self.body, self.ended, self.errors = self, False, {}

    async def receive(self):
        if error := self.errors.get("receive"):
            raise error
        self.ended = True
        return b"piece"

    async def send(self, data, *, end=False):
        if error := self.errors.get("send"):
            raise error


@pytest.mark.parametrize(("operation", "has_ended"), [("receive", False), ("send", False), ("send", True)])
@pytest.mark.parametrize(("side", "expected"), [(0, ConnectionLost), (1, UpstreamError)])
async def test_the_error_of_a_tunnel_names_the_side_that_has_failed(operation, has_ended, side, expected):
    ends = TunnelEnd(), TunnelEnd()
    ends[side].errors[operation], ends[1 - side].ended = ConnectionLost("reset"), has_ended
    with pytest.raises(expected) as raised:
        await relay(*ends)
    assert expected is ConnectionLost or raised.value.sent


async def test_a_failed_send_waits_for_the_last_data_of_that_side(monkeypatch, serve: Serve):
    async def lose(*_, **__):
        raise ConnectionLost("reset")

    served = serve(relaying(H1ClientConnection(serve(shout).client)))
    await served.send(UPGRADE)
    await served.read_until(b"hello")
    monkeypatch.setattr(H1ClientStream, "send", lose)
    monkeypatch.setattr("meshd.net.http.relay.wait_last_data", wait := AsyncMock())
    await served.send(b"late")
    await served.done.wait()
    wait.assert_awaited_once()


@pytest.mark.parametrize(("has_ended", "expected"), [(False, b"piece"), (True, b"")])
async def test_the_first_download_is_reported_once(has_ended, expected):
    client, pieces = TunnelEnd(), []
    client.ended = has_ended
    await relay(TunnelEnd(), client, on_first_download=pieces.append)
    assert pieces == [expected]
