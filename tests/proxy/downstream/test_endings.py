"""Orders of events at the end of an exchange that the scripts of ``tests/interop/chains`` reach rarely or never."""

from __future__ import annotations

import h2.events
import pytest
import trio

from meshd.net.http.headers import RequestHead
from meshd.proxy.downstream.http import WEBSOCKET_CLOSE_TIMEOUT
from meshd.proxy.http.upload import LATE_UPLOAD_TIMEOUT
from tests.support.builders.snapshots import A, gateway_to
from tests.support.fakes.connections import receive_until_closed
from tests.support.fakes.http2 import POST, Peer
from tests.support.mesh.engine import RunningProxy

UPLOAD = b"POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 5\r\n"
UPGRADE = b"connection: upgrade\r\nupgrade: websocket\r\n\r\n"


async def start(nursery, response: bytes = b"") -> RunningProxy:
    """The server sends this after the head of a request. Then it neither reads nor closes."""

    async def behave(connection, upstream) -> None:
        await upstream.read_head(connection)
        await connection.send(response)
        await trio.sleep_forever()

    proxy = await RunningProxy.start(nursery, gateway_to(A))
    await proxy.raw_upstream(A, behave)
    return proxy


async def logged_after(proxy: RunningProxy, seconds: float) -> list[tuple[int, str]]:
    await trio.sleep(seconds)
    return [(entry["response_code"], entry["response_flags"]) for entry in await proxy.logs()]


async def test_a_client_gets_only_one_continue(nursery, autojump_clock):
    proxy = await start(nursery, b"HTTP/1.1 100 Continue\r\n\r\n" * 2)
    connection = await proxy.connect(UPLOAD + b"expect: 100-continue\r\n\r\n")
    assert (await receive_until_closed(connection, 1)).count(b"HTTP/1.1 100") == 1


@pytest.mark.parametrize("pause", [0, 1])
async def test_a_client_that_leaves_with_the_end_of_its_upload_is_noticed(nursery, autojump_clock, pause):
    proxy = await start(nursery)
    connection = await proxy.connect(UPLOAD + b"\r\n")
    if pause:
        await trio.sleep(pause)
    await connection.send(b"hello")
    connection.close()
    assert await logged_after(proxy, 1) == [(0, "DC")]


async def test_a_reset_that_arrives_with_the_end_of_an_upload_is_noticed(nursery, autojump_clock):
    proxy = await start(nursery)
    peer = Peer(await proxy.connect(), client=True)
    await peer.start()
    stream_id = await peer.request(POST, end=False)
    await trio.sleep(1)
    peer.h2.end_stream(stream_id)
    await peer.reset(stream_id)
    assert await logged_after(proxy, 1) == [(0, "DC")]


@pytest.mark.parametrize("is_complete", [True, False])
async def test_a_server_may_respond_without_reading_a_large_first_piece(nursery, autojump_clock, is_complete):
    async def refuse(connection, _upstream) -> None:
        peer = Peer(connection, client=False)
        peer.acknowledge = False
        await peer.start()
        nursery.start_soon(peer.run)
        request = await peer.wait_for(h2.events.RequestReceived)
        peer.h2.send_headers(request.stream_id, [(b":status", b"413")], end_stream=True)
        await peer.flush()
        await peer.wait_closed()

    proxy = await RunningProxy.start(nursery, gateway_to(A, http2=True))
    await proxy.raw_upstream(A, refuse)
    client = await proxy.client.connection(proxy.address(), http2=True)
    await trio.sleep(1)
    (wire,) = proxy.network.wires
    wire.window = wire.chunk = 200_000
    stream = client.open()
    await stream.send_head(RequestHead(b"POST", b"/", b"a", length=None), bytes(100_000), end=is_complete)
    assert await logged_after(proxy, 1) == [(413, "-")]


async def test_an_accepted_upload_continues_only_while_it_makes_progress(nursery, autojump_clock):
    proxy = await start(nursery, b"HTTP/1.1 202 Accepted\r\ncontent-length: 0\r\n\r\n")
    connection = await proxy.connect(UPLOAD + b"\r\n")
    assert (await connection.receive()).startswith(b"HTTP/1.1 202")
    for _ in range(4):
        await connection.send(b"a")
        assert not await logged_after(proxy, LATE_UPLOAD_TIMEOUT - 1)
    assert await logged_after(proxy, 2 * LATE_UPLOAD_TIMEOUT) == [(202, "-")]


async def test_a_websocket_ends_if_its_server_ignores_the_close_of_the_client(nursery, autojump_clock):
    proxy = await start(nursery, b"HTTP/1.1 101 Switching Protocols\r\n" + UPGRADE)
    connection = await proxy.connect(b"GET / HTTP/1.1\r\nhost: a\r\n" + UPGRADE)
    await connection.receive()
    assert not await logged_after(proxy, 60)
    connection.close()
    assert await logged_after(proxy, WEBSOCKET_CLOSE_TIMEOUT + 1) == [(101, "-")]
