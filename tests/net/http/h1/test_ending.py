"""The end of an idle connection between two proxies, over every kind of transport."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from meshd.errors import NoResponseError
from meshd.net.http.h1.client import H1ClientConnection
from meshd.net.http.h1.ending import UNPROCESSED
from meshd.net.http.handler import Drain
from meshd.net.http.headers import RequestHead, ResponseHead
from meshd.net.http.server import serve_connection
from meshd.net.timers import Timers
from tests.support.fakes.backends import get_on
from tests.support.fakes.connections import receive_all, receive_exactly, receive_until_closed, until


class Server:
    """Has answered one request, and then drains."""

    async def start(self, nursery, pair, *, is_proxy=True, grace=0.01):
        self.connection, server = await pair()
        self.client, self.requests, self.ended = H1ClientConnection(self.connection), 0, trio.Event()
        timers, drain = Timers(), Drain()

        async def serve():
            options = {"drain": drain, "idle_grace": grace, "is_proxy": lambda: is_proxy}
            await serve_connection(server, self._handle, timers=timers, **options)
            self.ended.set()

        nursery.start_soon(timers.run)
        nursery.start_soon(serve)
        await get_on(self.client)
        await trio.testing.wait_all_tasks_blocked()
        drain.begin()
        return self

    async def _handle(self, stream):
        self.requests += 1
        await stream.respond(ResponseHead(200, length=0), end=True)


async def test_a_proxy_begins_no_request_after_the_first_byte(nursery, pair):
    server = await Server().start(nursery, pair)
    await until(lambda: not server.client.is_available())


async def test_a_request_on_its_way_gets_the_rest_of_its_response(nursery, pair, monkeypatch):
    monkeypatch.setattr("meshd.net.http.h1.ending.PROXY_GRACE", 60)
    server = await Server().start(nursery, pair)
    assert await receive_exactly(server.connection, 1) == b"H"
    await server.connection.send(b"POST / HTTP/1.1\r\nhost: a\r\n\r\n")
    assert await receive_all(server.connection) == b"TTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"


@pytest.mark.parametrize("size", [1, 8_000_000])
async def test_a_late_request_is_known_to_be_unread(nursery, pair, monkeypatch, size):
    monkeypatch.setattr("meshd.net.http.h1.ending.PROXY_GRACE", 0)
    server = await Server().start(nursery, pair)
    received = await receive_exactly(server.connection, len(UNPROCESSED))
    server.connection.unread(received)
    stream = server.client.open()
    await stream.send_head(RequestHead(b"POST", b"/", b"a", length=size), bytes(size), end=True)
    with pytest.raises(NoResponseError) as raised:
        await stream.receive_head()
    assert not raised.value.sent
    stream.finish()
    await server.ended.wait()
    assert server.requests == 1


async def test_other_clients_get_no_unexpected_bytes(nursery, pair):
    server = await Server().start(nursery, pair, is_proxy=False)
    assert await receive_until_closed(server.connection) == b""
