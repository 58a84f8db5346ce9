"""Streams that can send and receive at the same time. They use the libraries h11, h2 and wsproto, and no codec of meshd.

All have the same methods. ``receive`` returns b"" at the regular end of a body, and raises one of ``FAILURES`` otherwise.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from random import Random

import h2.config
import h2.connection
import h2.errors
import h2.events
import h2.exceptions
import h2.settings
import h11
import trio
import wsproto.connection
import wsproto.events
from hyperframe.frame import RstStreamFrame

from meshd.errors import ConnectionLost, MeshdError
from meshd.net.abc import Connection
from tests.interop.chains.scripts import DELAYS
from tests.interop.legal_messages.messages import Message
from tests.interop.legal_messages.peers import WINDOW, Http1Peer
from tests.support.fakes.http2 import GoAwayFilter

FAILURES = (MeshdError, trio.ClosedResourceError, h11.RemoteProtocolError, h2.exceptions.ProtocolError)
CLOSE = (b"connection", b"close")
UPGRADE = ((b"connection", b"upgrade"), (b"upgrade", b"websocket"))


class Http1Stream(Http1Peer):
    """The exchanges of one connection, one after the other."""

    _is_chunked = _is_tunnel = False
    _unread = b""

    async def send_head(self, message: Message) -> None:
        self._is_chunked = message.is_streamed
        await super().send_head(message)
        if self._is_client and message.values(b"upgrade"):
            self._begin()
            self._parser.send(h11.Request(method="GET", target="/", headers=[("host", "a"), *UPGRADE]))
            self._parser.send(h11.EndOfMessage())

    @staticmethod
    def _lines(_rng: Random, fields) -> bytes:
        """Node.js does not accept all legal forms."""
        return b"".join(b"%b: %b\r\n" % field for field in fields) + b"\r\n"

    async def _send(self, rng: Random, wire: bytes) -> None:
        at = rng.choice((0, 0, rng.randint(0, len(wire))))
        if at:
            await self.connection.send(wire[:at])
            await trio.sleep(rng.choice(DELAYS))
        await self.connection.send(wire[at:])

    def begin_tunnel(self) -> None:
        self._is_tunnel, self.is_open, self._unread = True, False, self._parser.trailing_data[0]

    async def send(self, data: bytes) -> None:
        await self._send(Random(len(data)), b"%x\r\n%b\r\n" % (len(data), data) if self._is_chunked else data)

    async def end(self) -> None:
        if self._is_tunnel:
            await self.connection.send_eof()
        elif self._is_chunked:
            await self.connection.send(b"0\r\n\r\n")

    async def receive(self) -> bytes:
        if self._is_tunnel:
            data, self._unread = self._unread, b""
            return data or await self.connection.receive()
        event = await self._event()
        return bytes(event.data) if isinstance(event, h11.Data) else b""

    async def wait_closed(self) -> None:
        while await self.connection.receive():
            pass
        raise ConnectionLost("closed")

    def quit(self, *, resets: bool = False, is_done: bool = False) -> None:
        self.is_open = False
        if resets:
            self.connection.abort(ConnectionLost("given up"))
        else:
            self.connection.close()


class Http2Connection:
    """One side of a connection with any number of streams. A server passes new ones to ``on_request``."""

    def __init__(self, connection: Connection, on_request: Callable[[Http2Stream], None] | None = None) -> None:
        self.connection, self._on_request, self.is_client = connection, on_request, on_request is None
        self.h2 = h2.connection.H2Connection(h2.config.H2Configuration(self.is_client))
        if not self.is_client:
            codes = h2.settings.SettingCodes
            self.h2.local_settings = h2.settings.Settings(
                client=False, initial_values={codes.ENABLE_CONNECT_PROTOCOL: 1, codes.MAX_CONCURRENT_STREAMS: 1000}
            )
        self.h2.initiate_connection()
        self.h2.increment_flow_control_window(WINDOW)
        self.streams: dict[int, Http2Stream] = {}
        self.is_open = True
        self._output = b""
        self.changed = trio.lowlevel.ParkingLot()

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._write)
            goaways, reason = GoAwayFilter(preface=not self.is_client), "closed"
            try:
                while data := await self.connection.receive():
                    for event in self.h2.receive_data(goaways.feed(data)):
                        self._handle(event)
                    self.changed.unpark_all()
            except FAILURES as error:
                reason = repr(error)
            self.is_open = False
            self.connection.close()
            for stream in self.streams.values():
                stream.fail(f"{reason} {goaways.goaways}")
            nursery.cancel_scope.cancel()

    async def _write(self) -> None:
        with suppress(*FAILURES):
            while True:
                data, self._output = self._output + self.h2.data_to_send(), b""
                await (self.connection.send(data) if data else self.changed.park())

    def reset(self, stream_id: int, code: int) -> None:
        """The library does not learn of it, because it would fail at an interim response that is on its way."""
        self._output += self.h2.data_to_send() + RstStreamFrame(stream_id, code).serialize()

    def _handle(self, event: h2.events.Event) -> None:
        if isinstance(event, h2.events.RequestReceived):
            self._on_request(Http2Stream(self, event.stream_id))
        stream = self.streams.get(getattr(event, "stream_id", 0))
        if stream is not None and isinstance(event, h2.events.StreamReset):
            stream.fail(f"reset with {event.error_code!r}")
        elif stream is not None and not isinstance(event, (h2.events.WindowUpdated, h2.events.PriorityUpdated)):
            stream.events.append(event)


class Http2Stream:
    def __init__(self, shared: Http2Connection, stream_id: int = 0) -> None:
        self._shared, self._h2, self._id, self._error = shared, shared.h2, stream_id, ""
        self._is_tunnel = self._has_ended = False
        self.events: list[h2.events.Event] = []
        if stream_id:
            shared.streams[stream_id] = self

    def fail(self, error: str) -> None:
        self._error = self._error or error
        self._shared.changed.unpark_all()

    async def _wait(self, condition: Callable[[], object]) -> None:
        self._shared.changed.unpark_all()
        while not condition():
            if self._error:
                raise ConnectionLost(self._error)
            await self._shared.changed.park()

    async def send_head(self, message: Message) -> None:
        """An upgrade becomes a CONNECT with ``:protocol`` and without a key, and its 101 a 200 (RFC 8441)."""
        headers = [
            each for each in message.headers if each not in (*UPGRADE, CLOSE) and each[0] != b"sec-websocket-key"
        ]
        if self._shared.is_client:
            self._is_tunnel = bool(message.values(b"upgrade"))
            method = [(b":method", b"CONNECT"), (b":protocol", b"websocket")]
            pseudo = method if self._is_tunnel else [(b":method", message.method)]
            pseudo += [(b":scheme", b"http"), (b":authority", message.host), (b":path", message.target)]
            await self._wait(lambda: not self._is_tunnel or self._h2.remote_settings.enable_connect_protocol)
            self._id = self._h2.get_next_available_stream_id()
            self._shared.streams[self._id] = self
        else:
            pseudo = [(b":status", b"%d" % (200 if message.status == 101 else message.status))]
        self._has_ended = message.method == b"GET" and not self._is_tunnel
        self._h2.send_headers(self._id, pseudo + headers, end_stream=self._has_ended)
        self._shared.changed.unpark_all()

    async def receive_head(self) -> Message:
        await self._wait(lambda: self.events)
        headers = tuple(self.events.pop(0).headers)
        fields = dict(headers)
        status = int(fields.get(b":status", 0))
        return Message(
            target=fields.get(b":path", b""),
            status=101 if self._is_tunnel and status == 200 else status,
            headers=headers,
        )

    def begin_tunnel(self) -> None:
        """The frames stay the same."""

    async def send(self, data: bytes) -> None:
        while data:
            await self._wait(lambda: not self._error and self._h2.local_flow_control_window(self._id) > 0)
            size = min(self._h2.local_flow_control_window(self._id), self._h2.max_outbound_frame_size)
            self._h2.send_data(self._id, data[:size])
            data = data[size:]
        self._shared.changed.unpark_all()

    async def end(self) -> None:
        if not self._has_ended:
            await self._wait(lambda: not self._error)
            self._h2.end_stream(self._id)
            self._shared.changed.unpark_all()

    async def receive(self) -> bytes:
        while True:
            await self._wait(lambda: self.events)
            event = self.events.pop(0)
            if isinstance(event, h2.events.StreamEnded):
                return b""
            if event.data:
                # The library raises KeyError for a stream that it has forgotten.
                with suppress(h2.exceptions.ProtocolError, KeyError):
                    self._h2.increment_flow_control_window(event.flow_controlled_length, self._id)
                self._shared.changed.unpark_all()
                return event.data

    async def wait_closed(self) -> None:
        await self._wait(lambda: False)

    def quit(self, *, resets: bool = False, is_done: bool = False) -> None:
        """``is_done``: this side has sent its whole message."""
        codes = h2.errors.ErrorCodes
        if resets:
            self._shared.connection.abort(ConnectionLost("given up"))
        elif self._id and not self._error and self._id in self._h2.streams and not self._h2.streams[self._id].closed:
            code = codes.CANCEL if self._shared.is_client else codes.NO_ERROR if is_done else codes.INTERNAL_ERROR
            self._shared.reset(self._id, code)
        self.fail("given up")


class WebSocket:
    """The messages in a tunnel as one body. A close frame is its regular end."""

    def __init__(self, stream: Http1Stream | Http2Stream, *, is_client: bool) -> None:
        stream.begin_tunnel()
        self._stream = stream
        self._codec = wsproto.connection.Connection(
            wsproto.connection.CLIENT if is_client else wsproto.connection.SERVER
        )

    async def send(self, data: bytes) -> None:
        await self._stream.send(self._codec.send(wsproto.events.BytesMessage(data)))

    async def end(self) -> None:
        await self._stream.send(self._codec.send(wsproto.events.CloseConnection(1000)))

    async def receive(self) -> bytes:
        while True:
            for event in self._codec.events():
                if isinstance(event, wsproto.events.CloseConnection):
                    return b""
                if isinstance(event, wsproto.events.BytesMessage) and event.data:
                    return bytes(event.data)
            data = await self._stream.receive()
            if not data:
                raise ConnectionLost("the tunnel ended without a close frame")
            self._codec.receive_data(data)
