"""Who has ended its stream and still listens, over the kernel's TCP: only it knows closes that are not whole."""

from __future__ import annotations

import pytest
import trio

from meshd.certs.tls.contexts import TlsSettings
from meshd.errors import ConnectionLost
from meshd.net.abc import Connection
from meshd.net.address import Address
from meshd.net.backoff import Backoff
from meshd.net.http.abc import ServerStream
from meshd.net.http.h1 import half_close
from meshd.net.http.headers import ResponseHead
from meshd.net.http.server import serve_connection
from meshd.net.tls.connection import wrap_client, wrap_server
from tests.support.fakes.connections import receive_all, tls_contexts

GET = b"GET / HTTP/1.1\r\nHost: h\r\n\r\n"
MESH = TlsSettings(alpn=("http/1.1",))
WAIT = 0.002


class Server:
    """Answers when it is told to, and notes who has gone before."""

    def __init__(self, begin: bool) -> None:
        self.begin = begin
        self.answer = trio.Event()
        self.gone: list[Exception] = []

    async def handle(self, stream: ServerStream) -> None:
        left = trio.Event()

        def leave(error: Exception) -> None:
            self.gone.append(error)
            left.set()
            self.answer.set()

        stream.on_abort = leave
        if self.begin:
            await stream.respond(ResponseHead(200, length=None), b"one", end=False)
        await self.answer.wait()
        stream.on_abort = None
        if left.is_set():
            stream.abort(ConnectionLost("gone"))
        elif self.begin:
            await stream.send(b"two", end=True)
        else:
            await stream.respond(ResponseHead(200, length=2), b"ok", end=True)


@pytest.fixture(params=["plain", "tls"])
async def served(request, network, nursery, timers, monkeypatch, begun) -> tuple[Server, Connection]:
    """A server, and its client, who has asked."""
    monkeypatch.setattr(half_close, "PROBE_BACKOFF", Backoff(WAIT, 64 * WAIT))
    server, listener = Server(begun), network.listen(Address("127.0.0.1", 0))

    async def serve() -> None:
        connection: Connection = await listener.accept()
        listener.close()
        if request.param == "tls":
            connection = await wrap_server(connection, tls_contexts(MESH)[1])
        await serve_connection(connection, server.handle, timers=timers)

    nursery.start_soon(serve)
    client: Connection = await network.connect(listener.address)
    if request.param == "tls":
        client = await wrap_client(client, tls_contexts(MESH)[0])
    await client.send(GET)
    if begun:
        await client.receive()
    return server, client


@pytest.mark.parametrize("begun", [False, True], ids=["waiting", "reading"])
async def test_who_still_listens_gets_a_whole_answer(served: tuple[Server, Connection], begun: bool) -> None:
    server, client = served
    await client.send_eof()
    await trio.sleep(10 * WAIT)
    server.answer.set()
    answer = await receive_all(client)
    assert not server.gone
    if begun:
        assert answer.lstrip(b"0") == b"3\r\ntwo\r\n0\r\n\r\n"
    else:
        assert answer == b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok"
    client.close()


@pytest.mark.parametrize("first", ["said all", "said nothing"])
@pytest.mark.parametrize("begun", [False, True], ids=["waiting", "reading"])
async def test_who_has_gone_is_noticed(served: tuple[Server, Connection], begun: bool, first: str) -> None:
    server, client = served
    if first == "said all":
        await client.send_eof()
        await trio.sleep(2 * WAIT)
    client.close()
    with trio.fail_after(60):
        await server.answer.wait()
    assert len(server.gone) == 1
