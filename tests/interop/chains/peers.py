"""A client and a server that follow scripts."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress

import attrs
import trio
from wsproto.utilities import generate_accept_token

from meshd.errors import ConnectionLost
from meshd.net.abc import Connection
from tests.interop.chains.scripts import CLIENT, PATTERN, SERVER, UNSENT_SIZE, Piece, Script, Seen, size_of
from tests.interop.chains.streams import CLOSE, FAILURES, UPGRADE, Http1Stream, Http2Connection, Http2Stream, WebSocket
from tests.interop.legal_messages.messages import Message

HOST = "localhost"
KEY = b"YSBrZXkgb2YgYSB0ZXN0IQ=="
WEBSOCKET_OFFER = (*UPGRADE, (b"sec-websocket-version", b"13"), (b"sec-websocket-key", KEY))
IGNORED_FOR = 1.0
"""Seconds in which a server reads nothing after an early response."""

Stream = Http1Stream | Http2Stream


def _framed(message: Message, length: int | None) -> Message:
    if length is None:
        return attrs.evolve(message, is_streamed=True)
    return attrs.evolve(message, headers=(*message.headers, (b"content-length", b"%d" % length)))


async def _pause(seconds: float) -> None:
    """Without a delay, two parts leave in the same step."""
    if seconds:
        await trio.sleep(seconds)


async def _send_pieces(stream: Stream | WebSocket, pieces: Sequence[Piece], offset: int = 0) -> None:
    for delay, size in pieces:
        await _pause(delay)
        await stream.send(PATTERN[offset : offset + size])
        offset += size


async def _receive(stream: Stream | WebSocket, seen: Seen, size: float = math.inf) -> None:
    """Receive until the body has this size, or has ended."""
    while len(seen.body) < size and not seen.is_complete:
        data = await stream.receive()
        seen.body += data
        seen.is_complete = not data


@attrs.define
class Client:
    """It uses its connections again."""

    nursery: trio.Nursery
    connect: Callable[[], Awaitable[Connection]]
    http2: bool
    _idle: list[Http1Stream] = attrs.Factory(list)
    _shared: Http2Connection | None = None
    _lock: trio.Lock = attrs.Factory(trio.Lock)

    async def call_all(self, scripts: Sequence[Script], seconds: float) -> dict[int, Seen]:
        """Run scripts at the same time."""
        seen = {script.number: Seen() for script in scripts}
        with trio.move_on_after(seconds):
            async with trio.open_nursery() as calls:
                for script in scripts:
                    calls.start_soon(self._call, script, seen[script.number])
        return seen

    async def _open(self) -> Stream:
        if not self.http2:
            return self._idle.pop() if self._idle else Http1Stream(await self.connect(), is_client=True)
        async with self._lock:
            if self._shared is None or not self._shared.is_open:
                self._shared = Http2Connection(await self.connect())
                self.nursery.start_soon(self._shared.run)
        return Http2Stream(self._shared)

    async def _call(self, script: Script, seen: Seen) -> None:
        await _pause(script.delay("request"))
        stream = await self._open()
        call = Call(stream, script, seen)
        try:
            await call.run()
        except* FAILURES as errors:
            seen.error = repr(errors.exceptions[0])
        seen.is_over = True
        if not (seen.is_complete and call.has_sent_all):
            stream.quit(resets=script.resets and script.quitter == CLIENT)
        elif isinstance(stream, Http1Stream) and stream.is_open and script.reuses_connection:
            self._idle.append(stream)
        elif isinstance(stream, Http1Stream):
            stream.quit()

    async def close_at_end(self) -> None:
        try:
            await trio.sleep_forever()
        finally:
            for each in filter(None, (*self._idle, self._shared)):
                each.connection.close()


@attrs.define
class Call:
    """The client's part of one script."""

    stream: Stream
    script: Script
    seen: Seen
    has_sent_all: bool = False
    _continued: trio.Event = attrs.Factory(trio.Event)

    async def run(self) -> None:
        script = self.script
        expect = ((b"expect", b"100-continue"),) * script.expects
        head = Message(script.method.encode(), script.path.encode(), HOST.encode(), headers=expect, seed=script.number)
        if script.kind == "websocket":
            await self.stream.send_head(attrs.evolve(head, headers=WEBSOCKET_OFFER))
            await self._use_websocket()
            return
        await self.stream.send_head(head if script.method == "GET" else _framed(head, script.request_length))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._upload, nursery.cancel_scope)
            await self._receive_head()
            if await self._receive_body(self.stream):
                await _receive(self.stream, self.seen)
            if script.kind != "accepted":
                nursery.cancel_scope.cancel()

    async def _upload(self, call: trio.CancelScope) -> None:
        script = self.script
        # After a failure of the upload, a response may still be unread.
        with suppress(*FAILURES):
            if script.expects:
                with trio.move_on_after(math.inf if script.is_patient else script.delay("patience")):
                    await self._continued.wait()
            await _send_pieces(self.stream, script.upload)
            if script.ends_upload:
                await _pause(0 if script.has_request_length else script.delay("end of request"))
                await self.stream.end()
                self.has_sent_all = True
        if script.quitter == CLIENT and script.phase != "response":
            await _pause(script.delay("quit"))
            call.cancel()

    async def _receive_head(self) -> Message:
        while (head := await self.stream.receive_head()).status < 200 and head.status != 101:
            self.seen.interim.append(head.status)
            if head.status == 100:
                self._continued.set()
        self.seen.status = head.status
        return head

    async def _receive_body(self, stream: Stream | WebSocket) -> bool:
        """Receive all pieces. Returns False if the client gives up."""
        script = self.script
        await _pause(script.delay("client reads"))
        await _receive(stream, self.seen, script.quits_after if script.quitter == CLIENT else size_of(script.download))
        if script.quitter == CLIENT:
            await _pause(script.delay("quit"))
        return script.quitter != CLIENT

    async def _use_websocket(self) -> None:
        head = await self._receive_head()
        if head.status != 101:
            return
        if isinstance(self.stream, Http1Stream) and head.values(b"sec-websocket-accept") != [
            generate_accept_token(KEY)
        ]:
            raise ConnectionLost("the response does not belong to the key")
        websocket = WebSocket(self.stream, is_client=True)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_send_pieces, websocket, self.script.upload)
            if not await self._receive_body(websocket):
                nursery.cancel_scope.cancel()
                return
        if self.script.ends_upload:
            await websocket.end()
        await _receive(websocket, self.seen)
        await self.stream.receive()
        await self.stream.end()
        self.has_sent_all = True


@attrs.define
class Server:
    """The path of a request selects its script."""

    scripts: Mapping[int, Script]
    http2: bool
    seen: dict[int, Seen] = attrs.Factory(dict)

    async def serve(self, connection: Connection, _upstream: object = None) -> None:
        if self.http2:
            async with trio.open_nursery() as nursery:
                await Http2Connection(connection, lambda stream: nursery.start_soon(self._answer, stream)).run()
            return
        stream = Http1Stream(connection, is_client=False)
        with suppress(*FAILURES):
            while stream.is_open:
                await self._answer(stream)

    async def _answer(self, stream: Stream) -> None:
        head = await stream.receive_head()
        number = head.target[1:]
        if not number.isdigit():
            # Browsers need a page, and tests wait until a chain works.
            await _receive(stream, Seen())
            await stream.send_head(_framed(Message(status=200, headers=((b"content-type", b"text/html"),)), 0))
            await stream.end()
            return
        seen = self.seen.setdefault(int(number), Seen())
        seen.requests += 1
        seen.body, seen.is_complete = b"", False
        try:
            await Answer(stream, self.scripts[int(number)], seen).run(head)
        except* FAILURES as errors:
            seen.error = repr(errors.exceptions[0])
            stream.quit()
        seen.is_over = True


@attrs.define
class Answer:
    """The server's part of one script."""

    stream: Stream
    script: Script
    seen: Seen

    async def run(self, request: Message) -> None:
        script = self.script
        for at, status in enumerate(script.interim):
            if status != 100 or (request.values(b"expect") and not script.is_refused):
                await _pause(script.delay(f"interim {at}"))
                await self.stream.send_head(Message(status=status, seed=script.number + at))
        if script.is_two_way:
            await self._exchange_both_ways(request)
        else:
            await _pause(script.delay("server reads"))
            needs_little = script.kind in ("early", "accepted") or (script.quitter, script.phase) == (SERVER, "upload")
            await _receive(self.stream, self.seen, int(not script.is_refused) if needs_little else math.inf)
            if script.phase in ("", "response"):
                close = (CLOSE,) * (script.kind == "early" and script.rest != "read")
                await self._send_head(_framed(Message(status=script.status, headers=close), script.response_length))
                await _send_pieces(self.stream, script.download)
            await self._end(self.stream)
        if script.kind in ("early", "accepted"):
            await self._leave_upload()

    async def _send_head(self, head: Message) -> None:
        await _pause(self.script.delay("response"))
        await self.stream.send_head(attrs.evolve(head, seed=self.script.number))

    async def _exchange_both_ways(self, request: Message) -> None:
        script, stream = self.script, self.stream
        if script.kind == "websocket":
            keys = request.values(b"sec-websocket-key")
            if isinstance(stream, Http1Stream) and len(keys) != 1:
                raise ConnectionLost(f"the request has {len(keys)} keys")
            accept = [(b"sec-websocket-accept", generate_accept_token(key)) for key in keys]
            await self._send_head(Message(status=101, headers=(*UPGRADE, *accept)))
            stream = WebSocket(stream, is_client=False)
            await _receive(stream, self.seen, int(script.client_begins))
        else:
            await self._send_head(_framed(Message(status=200), None))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_receive, stream, self.seen)
            await _send_pieces(stream, script.download)
            if script.quitter == SERVER:
                nursery.cancel_scope.cancel()
        await self._end(stream)
        if script.kind == "websocket" and not script.quitter:
            await self.stream.end()
            await self.stream.receive()

    async def _end(self, stream: Stream | WebSocket) -> None:
        script = self.script
        if script.quitter == CLIENT:
            async with trio.open_nursery() as nursery:
                if script.has_response_length and script.phase == "response":
                    # A proxy needs more bytes to tell a client that has left from one that has only stopped sending.
                    nursery.start_soon(_send_pieces, stream, [(0.25, 1)] * (UNSENT_SIZE - 1), size_of(script.download))
                await self.stream.wait_closed()
        elif script.quitter == SERVER:
            await _pause(script.delay("quit"))
            self.stream.quit(resets=script.resets)
        else:
            await _pause(0 if script.has_response_length else script.delay("end of response"))
            await stream.end()

    async def _leave_upload(self) -> None:
        if self.script.rest == "read" or self.script.kind == "accepted":
            await _receive(self.stream, self.seen)
            return
        await _pause(IGNORED_FOR if self.script.rest == "ignore" else self.script.delay("quit"))
        self.stream.quit(is_done=True)
