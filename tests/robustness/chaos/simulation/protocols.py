"""One interface for the streams of TCP, HTTP/1 and HTTP/2. The libraries h11 and h2 decide what is valid and complete.

A head is a dictionary with the pseudo-headers of HTTP/2. ``receive`` returns b"" only at a clean end.
"""

from __future__ import annotations

import socket
from collections import deque
from collections.abc import Callable
from contextlib import suppress

import h2.config
import h2.connection
import h2.events
import h2.exceptions
import h11
import trio
from h2.errors import ErrorCodes
from h2.settings import SettingCodes
from hyperframe.frame import DataFrame, GoAwayFrame, PingFrame

from meshd.errors import ConnectionLost
from meshd.net.memory import MemoryConnection
from tests.robustness.chaos.simulation.networks import PeerSocket
from tests.robustness.chaos.simulation.scenario import Action
from tests.robustness.chaos.simulation.tls import PeerTls

Head = dict[str, str]
ERRORS = (ConnectionLost, OSError, trio.ClosedResourceError, h11.ProtocolError, h2.exceptions.ProtocolError)
"""The ways in which a peer sees a failure."""
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
FRAME_HEADER_SIZE = 9
EMPTY_LAST_DATA = b"\0\0\0\0\1"
GARBAGE = b"\0garbage\r\n\r\n"


async def break_connection(connection, action: Action) -> None:
    if action is Action.HALF_CLOSE:
        await connection.send_eof()
    elif action is Action.CLOSE:
        connection.close()
    elif action is Action.TLS_ALERT and isinstance(connection, PeerTls):
        await connection.send_alert()
        connection.close()
    else:
        connection.abort(ConnectionLost("injected reset"))


class TcpStream:
    """Also the tunnel after an upgrade of HTTP/1.1."""

    ends_by_close = True
    trailers = None

    def __init__(self, connection, received: bytes = b"") -> None:
        self.connection, self._received = connection, received

    async def send(self, data: bytes, *, end: bool = False, trailers: Head | None = None) -> None:
        await self.connection.send(data)
        if end:
            await self.connection.send_eof()

    async def receive(self) -> bytes:
        data, self._received = self._received, b""
        return data or await self.connection.receive()

    async def inject(self, action: Action) -> None:
        if action is Action.URGENT:
            if isinstance(self.connection, PeerSocket):
                await self.connection.send(b"!", socket.MSG_OOB)
        elif action is not Action.GOAWAY:
            await break_connection(self.connection, action)


class Http1Stream:
    """The current exchange of a connection."""

    def __init__(self, connection, role, received: bytes = b"", version: str = "HTTP/1.1") -> None:
        self.connection, self._version = connection, version
        self._h11 = h11.Connection(role)
        self._is_chunked = self.ends_by_close = False
        self.trailers: Head | None = None
        if received:
            self._h11.receive_data(received)

    def reuse(self) -> bool:
        """Prepare the next exchange, if the connection allows one."""
        if self._h11.our_state is not h11.DONE or self._h11.their_state is not h11.DONE:
            return False
        self._h11.start_next_cycle()
        self._is_chunked, self.trailers = False, None
        return True

    def tunnel(self) -> TcpStream:
        return TcpStream(self.connection, self._h11.trailing_data[0])

    async def send_head(self, head: Head, framing: str = "") -> None:
        fields = [(name, value) for name, value in head.items() if not name.startswith(":")]
        self._is_chunked, self.ends_by_close = framing in {"chunks", "trailers"}, framing == "close"
        if self._is_chunked:
            fields.append(("transfer-encoding", "chunked"))
        if self.ends_by_close:
            # h11 uses this framing only for old clients.
            self._h11.their_http_version = b"1.0"
        if status := int(head.get(":status", 0)):
            event = (h11.Response if status >= 200 else h11.InformationalResponse)(status_code=status, headers=fields)
        else:
            fields.append(("host", head[":authority"]))
            event = h11.Request(method=head[":method"], target=head[":path"], headers=fields)
        data = self._h11.send(event).replace(b"HTTP/1.1", self._version.encode(), 1)
        await self.connection.send(data + (self._h11.send(h11.EndOfMessage()) if framing == "none" else b""))

    async def send(self, data: bytes, *, end: bool = False, trailers: Head | None = None) -> None:
        output = self._h11.send(h11.Data(data)) if data else b""
        if end:
            output += self._h11.send(h11.EndOfMessage(headers=list((trailers or {}).items())))
        await self.connection.send(output)
        if end and self.ends_by_close:
            await self.connection.send_eof()

    async def receive_head(self) -> Head:
        event = await self._next_event()
        if isinstance(event, h11.Request):
            return {":method": event.method.decode(), ":path": event.target.decode(), **_decode(event.headers)}
        if event.status_code == 100:
            return await self.receive_head()
        return {":status": str(event.status_code), **_decode(event.headers)}

    async def receive(self) -> bytes:
        event = await self._next_event()
        if isinstance(event, h11.Data):
            return bytes(event.data)
        self.trailers = _decode(event.headers)
        return b""

    async def _next_event(self):
        while (event := self._h11.next_event()) is h11.NEED_DATA:
            self._h11.receive_data(await self.connection.receive())
        if isinstance(event, h11.ConnectionClosed):
            raise ConnectionLost("closed before a head")
        return event

    async def inject(self, action: Action) -> None:
        if action is Action.GOAWAY:
            return
        # In any other body, these bytes would be data.
        is_framed = self._is_chunked or self._h11.our_state is h11.SEND_RESPONSE
        has_ended = self._h11.our_state is h11.DONE
        self._h11.send_failed()
        if action in {Action.GARBAGE, Action.WRONG_LENGTH} and is_framed:
            if has_ended and isinstance(self.connection, MemoryConnection):
                # The proxy may be sending its next request, which nobody reads. An empty socket buffer takes these bytes.
                self.connection.wire.window = max(self.connection.wire.window, len(GARBAGE))
            await self.connection.send(GARBAGE)
        else:
            await break_connection(self.connection, action)


def _decode(fields) -> Head:
    return {name.decode(): value.decode("latin-1") for name, value in fields}


class Http2Connection:
    """A server if it has ``on_stream``. Its owner runs ``run``."""

    def __init__(
        self, connection, window: int, *, on_stream: Callable | None = None, ignores_goaway: bool = False
    ) -> None:
        self.connection, self._on_stream, self._ignores_goaway = connection, on_stream, ignores_goaway
        self.h2 = h2.connection.H2Connection(h2.config.H2Configuration(client_side=on_stream is None))
        if on_stream is not None:
            self.h2.local_settings.enable_connect_protocol = 1
            self.h2.local_settings.acknowledge()
        self.h2.initiate_connection()
        self.h2.increment_flow_control_window(2**30)
        self._window: int | None = window
        self.streams: dict[int, Http2Stream] = {}
        self.error = ""
        self.has_goaway = False
        self._last_stream_id = 2**31
        self._output = b""
        self._is_writing = False
        self._writer, self._waiters = trio.lowlevel.ParkingLot(), trio.lowlevel.ParkingLot()

    async def run(self, received: bytes = b"") -> None:
        async with trio.open_nursery() as nursery:
            self.write()
            nursery.start_soon(self._write_output)
            try:
                await self._read_frames(received)
            except ERRORS as error:
                self.error = repr(error)
            self.connection.close()
            self._waiters.unpark_all()
            nursery.cancel_scope.cancel()

    def write(self, frame: bytes = b"") -> None:
        self._output += self.h2.data_to_send() + frame
        if self._output:
            self._writer.unpark_all()

    async def wait_for(self, condition: Callable[[], object]) -> None:
        while not condition():
            if self.error:
                raise ConnectionLost(self.error)
            await self._waiters.park()

    def notify(self) -> None:
        self._waiters.unpark_all()

    async def flush(self) -> None:
        await self.wait_for(lambda: not self._output and not self._is_writing)

    async def break_connection(self, action: Action) -> None:
        await self.flush()
        # Nothing may follow the fault.
        self._is_writing = self.has_goaway = True
        await break_connection(self.connection, action)

    def send_goaway(self) -> None:
        self._last_stream_id = min(self._last_stream_id, self.h2.highest_inbound_stream_id)
        self.write(GoAwayFrame(last_stream_id=self._last_stream_id).serialize())

    async def _write_output(self) -> None:
        # The reader finds the error, too, but first gets the data that has already arrived.
        with suppress(*ERRORS):
            while True:
                while not self._output or self._is_writing:
                    await self._writer.park()
                data, self._output, self._is_writing = self._output, b"", True
                await self.connection.send(data)
                self._is_writing = False
                self.notify()

    async def _read_frames(self, data: bytes) -> None:
        if self._on_stream is not None:
            self.h2.receive_data(PREFACE)
        while True:
            while len(data) >= (size := FRAME_HEADER_SIZE + int.from_bytes(data[:3])):
                self._handle_frame(data[:size])
                data = data[size:]
                self.write()
                self.notify()
            if not (more := await self.connection.receive()):
                raise ConnectionLost("closed")
            data += more

    def _handle_frame(self, frame: bytes) -> None:
        if self._ignores_goaway and frame[3] in {GoAwayFrame.type, PingFrame.type}:
            return
        if frame[3] == GoAwayFrame.type:
            # h2 would not let the running streams finish.
            self.has_goaway = True
            for number, stream in self.streams.items():
                if self._on_stream is None and number > int.from_bytes(frame[9:13]):
                    stream.error = "GOAWAY"
            return
        if frame.startswith(EMPTY_LAST_DATA) and (ended := self.h2.streams.get(int.from_bytes(frame[5:9]))):
            # h2 rejects this frame in a negative window, although RFC 9113, section 6.9.1, allows it.
            ended._inbound_window_manager.current_window_size = 0
        for event in self.h2.receive_data(frame):
            if isinstance(event, h2.events.SettingsAcknowledged) and self._window is not None:
                # h2 would apply an earlier change with this acknowledgement, which is too early.
                self.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: self._window})
                self._window = None
            if isinstance(event, h2.events.RequestReceived) and event.stream_id <= self._last_stream_id:
                self.streams[event.stream_id] = Http2Stream(self, event.stream_id)
                self._on_stream(self.streams[event.stream_id])
            if stream := self.streams.get(getattr(event, "stream_id", 0)):
                stream.handle(event)


class Http2Stream:
    ends_by_close = False

    def __init__(self, owner: Http2Connection, number: int = 0) -> None:
        self._owner, self._h2, self._number = owner, owner.h2, number
        self._head: Head | None = None
        self._pieces: deque[bytes] = deque()
        self._unsent: int | None = None
        """The rest of the declared length, until the end."""
        self.trailers: Head = {}
        self.error = ""

    def tunnel(self) -> Http2Stream:
        return self

    def handle(self, event: h2.events.Event) -> None:
        match event:
            case h2.events.RequestReceived() | h2.events.ResponseReceived():
                self._head = _decode(event.headers)
            case h2.events.DataReceived() if event.data:
                self._pieces.append(event.data)
            case h2.events.TrailersReceived():
                self.trailers = _decode(event.headers)
            case h2.events.StreamEnded():
                self._pieces.append(b"")
            case h2.events.StreamReset():
                self.error = f"RST_STREAM {event.error_code!r}"

    async def _wait_for(self, condition: Callable[[], object]) -> None:
        await self._owner.wait_for(lambda: self.error or condition())
        if not condition():
            raise ConnectionLost(self.error)

    async def send_head(self, head: Head, framing: str = "") -> None:
        number = self._number or self._h2.get_next_available_stream_id()
        self._h2.send_headers(number, list(head.items()), end_stream=framing == "none")
        self._number, self._owner.streams[number] = number, self
        self._unsent = int(head["content-length"]) if framing == "length" else None
        self._owner.write()

    def _room(self) -> int:
        if self.error:
            raise ConnectionLost(self.error)
        return max(0, min(self._h2.local_flow_control_window(self._number), self._h2.max_outbound_frame_size))

    async def send(self, data: bytes, *, end: bool = False, trailers: Head | None = None) -> None:
        if self._unsent is not None:
            self._unsent = None if end else self._unsent - len(data)
        if end and not data and not trailers:
            self._h2.end_stream(self._number)
        while data:
            await self._wait_for(self._room)
            piece, data = data[: self._room()], data[self._room() :]
            self._h2.send_data(self._number, piece, end_stream=end and not data and not trailers)
            self._owner.write()
        if trailers:
            self._h2.send_headers(self._number, list(trailers.items()), end_stream=True)
        self._owner.write()

    async def receive_head(self) -> Head:
        await self._wait_for(lambda: self._head)
        return self._head

    async def receive(self) -> bytes:
        await self._wait_for(lambda: self._pieces)
        data = self._pieces.popleft()
        if data and (stream := self._h2.streams.get(self._number)) and stream.open and not self._owner.error:
            self._h2.increment_flow_control_window(len(data), self._number)
            self._owner.write()
        return data

    def reset(self, code: ErrorCodes) -> None:
        self.error = "cancelled"
        self._owner.notify()
        self._h2.reset_stream(self._number, code)
        self._owner.write()

    async def inject(self, action: Action) -> None:
        match action:
            case Action.GOAWAY:
                self._owner.send_goaway()
            case Action.GARBAGE:
                # DATA is not allowed on stream 0.
                self._owner.write(bytes((0, 0, 0, DataFrame.type, 0, 0, 0, 0, 0)))
            case Action.WRONG_LENGTH if self._unsent is not None:
                await self.send(b"" if self._unsent else b"!", end=True)
            case Action.CANCEL | Action.WRONG_LENGTH:
                self.reset(ErrorCodes.CANCEL)
            case Action.CANCEL_NO_ERROR:
                self.reset(ErrorCodes.NO_ERROR)
            case _:
                await self._owner.break_connection(action)
