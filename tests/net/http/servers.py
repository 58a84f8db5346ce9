"""Handlers for tests of the HTTP stack, an echo and a minimal relay, and the client end of a served connection."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import attrs
import trio

from meshd.errors import ConnectionLost
from meshd.net.abc import Network
from meshd.net.address import Address
from meshd.net.http.abc import Body, ClientConnection, ClientStream, ServerStream
from meshd.net.http.handler import Drain
from meshd.net.http.headers import ResponseHead
from meshd.net.http.relay import relay
from meshd.net.http.server import serve_connection
from meshd.net.memory import Wire
from meshd.net.timers import Timers
from tests.support.fakes.backends import RawUpstream
from tests.support.fakes.connections import LOOPBACK, receive_all, receive_body, receive_exactly

Handler = Callable[[ServerStream], Awaitable[None]]
GET = b"GET /x HTTP/1.1\r\nHost: h\r\n\r\n"


async def _send_request(server: ServerStream, client: ClientStream) -> None:
    head = server.request
    body = server.body
    first = body.receive_nowait()
    await client.send_head(head, first, end=_over(body))
    await _pump(body, client)


def _over(body: Body) -> bool:
    """Whether nothing follows but the end."""
    return body.ended and body.trailers is None


async def _pump(body: Body, sink: ClientStream | ServerStream) -> None:
    if _over(body):
        return
    while not body.ended:
        data = await body.receive()
        if data or _over(body):
            await sink.send(data, end=_over(body))
    if body.trailers is not None:
        await sink.send_trailers(body.trailers)


def relaying(connection: ClientConnection) -> Handler:
    """A handler that asks the server behind ``connection``."""

    async def handler(server: ServerStream) -> None:
        client = connection.open()
        try:
            if server.request.upgrade:
                await client.send_head(server.request, end=False)
            else:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(_send_request, server, client)
            head = await client.receive_head()
            body = client.body
            if head.status == 101:
                await server.respond(head, end=False)
                await relay(server, client)
                return
            first = body.receive_nowait()
            await server.respond(head, first, end=_over(body))
            await _pump(body, server)
        finally:
            client.finish()

    return handler


@attrs.define
class Served:
    """A connection that is being served, seen from its client's end."""

    client: Any
    wire: Wire
    drain: Drain
    bugs: list[BaseException]
    done: trio.Event
    scope: trio.CancelScope = attrs.Factory(trio.CancelScope)

    async def send(self, data: bytes) -> None:
        await self.client.send(data)

    async def read(self, size: int) -> bytes:
        return await receive_exactly(self.client, size)

    async def read_until(self, end: bytes) -> bytes:
        """Up to and including ``end``, or what came before the end of the stream."""
        data = b""
        while end not in data:
            more = await self.client.receive()
            if not more:
                return data
            data += more
        at = data.index(end) + len(end)
        if data[at:]:
            self.client.unread(data[at:])
        return data[:at]

    async def read_all(self) -> bytes:
        return await receive_all(self.client)

    async def read_all_or_reset(self) -> bytes:
        try:
            return await self.read_all()
        except ConnectionLost:
            return b""


Serve = Callable[..., Served]


async def echo(stream: ServerStream) -> None:
    """Answers with what was asked, and the body."""
    body = await receive_body(stream)
    request = stream.request
    start = b"%b %b %b|%b|" % (request.method, request.authority, request.target, repr(request.length).encode())
    fields = b";".join(b"%b=%b" % item for item in request.headers.items())
    content = start + fields + b"|" + body
    await stream.respond(ResponseHead(200, length=len(content)), content, end=True)


async def receive_response(stream: ClientStream) -> bytes:
    await stream.receive_head()
    return await receive_body(stream)


async def ok(stream: ServerStream) -> None:
    await stream.respond(ResponseHead(200, length=2), b"ok", end=True)


async def ok_after_body(stream: ServerStream) -> None:
    await receive_body(stream)
    await ok(stream)


async def listen(network: Network, nursery: trio.Nursery, timers: Timers, handler: Handler) -> Address:
    """Serve on a free port of loopback."""
    server = RawUpstream(lambda connection, _: serve_connection(connection, handler, timers=timers))
    return await nursery.start(server.run, network, LOOPBACK)


def recording(streams: list[ServerStream], handler: Handler = ok) -> Handler:
    return lambda stream: streams.append(stream) or handler(stream)


async def send_back(stream: ServerStream, convert: Callable[[bytes], bytes] = bytes.upper, last: bytes = b"") -> None:
    """Send each piece of the body back as it arrives, and end the response."""
    while not stream.body.ended:
        if data := await stream.body.receive():
            await stream.send(convert(data))
    await stream.send(last, end=True)


def responding(head: ResponseHead, body: bytes = b"", *, end: bool = True) -> Handler:
    return lambda stream: stream.respond(head, body, end=end)


def ok_after(event: trio.Event, target: bytes = b"/x") -> Handler:
    """Requests for this target wait for the event."""

    async def handler(stream: ServerStream) -> None:
        if stream.request.target == target:
            await event.wait()
        await ok(stream)

    return handler


async def wait_abort(stream: ServerStream) -> list[Exception]:
    """Wait until the client has gone, and end the stream. Returns the errors that ``on_abort`` got."""
    errors, gone = [], trio.Event()

    def on_abort(error: Exception) -> None:
        errors.append(error)
        gone.set()

    stream.on_abort = on_abort
    await gone.wait()
    stream.abort(ConnectionLost("gone"))
    return errors
