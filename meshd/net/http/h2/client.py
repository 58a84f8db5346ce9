"""HTTP/2 as a client: the connection, and its concurrent requests."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Literal

import trio

from meshd.errors import ConnectionLost, MeshdError, ProtocolError, upstream_protocol_error
from meshd.net.abc import Connection
from meshd.net.http.abc import InformationalReceiver
from meshd.net.http.body import EMPTY_BODY, LengthEncoder, NoBody, PlainEncoder
from meshd.net.http.h2.connection import H2Engine, KeepAlive, Side, Waiter
from meshd.net.http.h2.frames import (
    CANCEL,
    NO_ERROR,
    connection_ended_error,
    stream_reset_error,
    truncated_body_error,
    unprocessed_stream_error,
)
from meshd.net.http.h2.heads import read_response, read_trailers, write_request
from meshd.net.http.h2.state import (
    DataReceived,
    Event,
    GoAway,
    HeadReceived,
    InformationalReceived,
    ResetReceived,
    SettingsReceived,
    TrailersReceived,
    WindowOpened,
)
from meshd.net.http.h2.streams import H2Body, H2StreamBase
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.net.http.limits import HttpLimits, InformationalLimit, WindowBudget
from meshd.net.owners import Contained, Owner, run_owned
from meshd.net.timers import Timers


class H2ClientStream(H2StreamBase):
    """One exchange (``ClientStream``). Created by ``H2ClientConnection.open``; ended by ``finish``."""

    __slots__ = (
        "_client",
        "_finished",
        "_head",
        "_informational",
        "_pending_informational",
        "_request",
        "_waiter",
        "body",
        "connection",
        "request_bytes_sent",
        "reserved",
    )

    def __init__(self, client: H2ClientConnection) -> None:
        super().__init__(client.engine, 0)
        self._client = client
        self._request: RequestHead | None = None
        self._head: ResponseHead | None = None
        self._informational: InformationalLimit | None = None
        self._pending_informational: list[ResponseHead] | None = None
        self._waiter = Waiter()
        self._finished = False
        self.connection = client.connection
        self.body: H2Body | NoBody = EMPTY_BODY
        self.request_bytes_sent = False
        self.reserved = 0
        """The part of the connection's window that the request body can use up."""

    # Called by the user of the stream

    async def send_head(self, head: RequestHead, data: bytes = b"", *, end: bool) -> None:
        self.check()
        if head.upgrade and not self.engine.codec.peer_extended_connect:
            raise upstream_protocol_error(
                "the server does not support upgrades over HTTP/2 (RFC 8441); HTTP/1.1 may work",
                sent=False,
            )
        headers = write_request(head)
        self._client.assign_id(self)
        self._request = head
        if not end or head.length != len(data):
            plain = head.length is None or head.method == b"CONNECT" or bool(head.upgrade)
            self._encoder = PlainEncoder() if plain else LengthEncoder(head.length or 0)
            data = self._encoder.encode(data, end=end)
        self.request_bytes_sent = True
        if not self.begin_nowait(headers, data, end=end):
            try:
                await self.begin(headers, data, end=end)
            except MeshdError:
                # A server may respond after the head and need no more of the request (RFC 9113 section 8.1).
                if self._head is None or self.aborted:
                    raise
        if end and self.reserved:
            self._client.reduce_reservation(self, self.bytes_sent)

    async def send(self, data: bytes, *, end: bool = False) -> None:
        assert self._encoder is not None, "send after send_head(end=False)"
        await self.write(self._encoder.encode(data, end=end), end=end)
        if end:
            self._client.reduce_reservation(self, self.bytes_sent)

    async def send_trailers(self, trailers: Headers) -> None:
        assert self._encoder is not None, "send_trailers after send_head(end=False)"
        self._encoder.encode_trailers(trailers)
        self.write_trailers(trailers)
        self._client.reduce_reservation(self, self.bytes_sent)

    async def receive_head(self, informed: InformationalReceiver | None = None) -> ResponseHead:
        while self._head is None or self._pending_informational:
            if self._pending_informational:
                pending, self._pending_informational = self._pending_informational, None
                if informed is not None:
                    for head in pending:
                        await informed.send_informational(head)
                continue
            self.check()
            await self._waiter.wait()
        return self._head

    def abort(self, error: Exception) -> None:
        if not self.aborted:
            self.aborted = True
            if self.stream_id:
                self.engine.reset(self.stream_id, CANCEL)
            self.end_with(error, error, at_once=True)

    def finish(self) -> None:
        if self._finished:
            return
        self._finished = True
        is_complete = self.send_ended and self._head is not None and self.body.ended
        if self.stream_id and not is_complete:
            self.engine.reset(self.stream_id, CANCEL)
        if isinstance(self.body, H2Body):
            self.body.discard()
        self._client.release(self)

    # Called by the connection

    @property
    def answered(self) -> bool:
        """Whether the server has sent any response to this request."""
        return self._head is not None or self._informational is not None

    def begin_response(self, event: HeadReceived) -> None:
        """The final head has arrived.

        Raises:
            ProtocolError: it is invalid.
        """
        assert self._request is not None
        head = read_response(event.fields, self._request, ended=event.ended, limits=self.engine.limits)
        bodiless = self._request.method == b"HEAD" or head.status in (204, 304)
        self._head = head
        self.body = H2Body(self, expected=0 if bodiless else head.length, complete=event.ended)
        self._waiter.wake()

    def informational(self, event: InformationalReceived) -> None:
        """A 1xx response has arrived. It is passed to the task that waits for the head.

        Raises:
            ProtocolError: it is invalid, or there are too many.
        """
        self._informational = self._informational or InformationalLimit(self.engine.limits, "http2.codec_error")
        self._informational.count(trio.current_time(), len(self._pending_informational or ()))
        assert self._request is not None
        head = read_response(event.fields, self._request, ended=False, limits=self.engine.limits)
        self._pending_informational = [*(self._pending_informational or ()), head]
        self._waiter.wake()

    def end_with(self, error: Exception, body_error: Exception, *, at_once: bool) -> None:
        """The stream is over. A complete response stays valid."""
        self.fail_sending(error)
        if isinstance(self.body, H2Body):
            self.body.fail(body_error, at_once=at_once)
        self._waiter.wake()


class H2ClientConnection(Side):
    """An HTTP/2 connection to a server (``ClientConnection``).

    Created by ``connect_h2``; closed by its owner.
    """

    def __init__(self, connection: Connection, *, timers: Timers, limits: HttpLimits) -> None:
        self.connection = connection
        self.engine = H2Engine(connection, self, client=True, limits=limits, timers=timers)
        self.protocol: Literal["h2"] = "h2"
        self.requests = 0
        self.idle_since = trio.current_time()
        self._active = 0
        self._reserved = 0
        self._closing = False
        self._error: Exception | None = None
        self._ready = trio.Event()
        self.max_streams = limits.h2_max_streams
        """Maximum number of concurrent streams, unless the server allows fewer."""
        self.keep_alive: KeepAlive | None = None
        """Checks regularly whether the server still responds. Optional."""
        self.on_closed: Callable[[], None] | None = None
        """Called when the connection has ended, for any reason."""

    async def run(self, window_budget: WindowBudget | None = None) -> None:
        """Run until the connection ends. Actions of the server never raise an exception here."""
        self.engine.start(window_budget)
        try:
            async with trio.open_nursery() as writer_nursery:
                await self.engine.run(writer_nursery)
        finally:
            self._closing = True
            self._ready.set()
            self.failed(ConnectionLost("this side closed the connection"))
            self.connection.close()
            if self.keep_alive is not None:
                self.keep_alive.stop()
            if self.on_closed is not None:
                self.on_closed()

    async def wait_ready(self) -> None:
        """Wait for the server's settings, which prove that it speaks HTTP/2.

        Raises:
            ProtocolError: it does not.
            ConnectionLost: the connection ended.
        """
        await self._ready.wait()
        if self._error is not None:
            raise self._error

    # ClientConnection

    def is_available(self) -> bool:
        engine = self.engine
        limit = min(engine.codec.peer_max_streams, self.max_streams)
        return not (self._closing or engine.closed) and self._error is None and self._active < limit

    def is_idle(self) -> bool:
        return not self._active

    def is_closed(self) -> bool:
        return self.engine.closed or self._error is not None or (self._closing and not self._active)

    def open(self) -> H2ClientStream:
        self._active += 1
        self.requests += 1
        return H2ClientStream(self)

    def has_upgrades(self) -> bool:
        """Whether the server accepts upgrades, such as WebSockets (RFC 8441)."""
        return self.engine.codec.peer_extended_connect

    def open_for(self, size: int) -> H2ClientStream:
        """The same as ``open``, and reserve the part of the window that a body of this size can use up."""
        stream = self.open()
        stream.reserved = self.engine.codec.max_unread(size)
        self._reserved += stream.reserved
        return stream

    def has_room_for(self, size: int) -> bool:
        """Whether a request with a body of this size can neither stop another stream, nor be stopped by one."""
        if self._reserved:
            codec = self.engine.codec
            if self._reserved + codec.max_unread(size) > codec.unread_limit:
                return False
        return self.is_available()

    def connections_for(self, sizes: Iterable[int]) -> int:
        """The number of connections like this one that have room for bodies of these sizes."""
        codec = self.engine.codec
        limit = codec.unread_limit
        return -(-sum([min(codec.max_unread(size), limit) for size in sizes]) // limit)

    def is_stalled(self) -> bool:
        """Whether request bodies that the server has not read use up the window."""
        return self._reserved > 0 and self.engine.codec.is_stalled

    def reduce_reservation(self, stream: H2ClientStream, size: int) -> None:
        """At most this number of bytes of a request body can still be unread. Called by its stream."""
        if size < stream.reserved:
            self._reserved -= stream.reserved - size
            stream.reserved = size

    def close(self) -> None:
        self._closing = True
        if self._active:
            self.engine.fail(ConnectionLost("this side closed the connection"))
        elif not self.engine.closed:
            self.engine.codec.go_away(0, NO_ERROR)
            self.engine.finish()

    def assign_id(self, stream: H2ClientStream) -> None:
        """Assign the next id to a stream, just before its head is sent (ids must increase).

        Raises:
            UpstreamError: the connection has ended in the meantime; nothing was sent.
        """
        if self._closing or self._error is not None:
            raise unprocessed_stream_error("the connection is closing")
        stream.stream_id = self.engine.codec.next_stream_id()
        if not stream.stream_id:
            self._closing = True
            raise unprocessed_stream_error("the connection has no stream ids left")
        self.engine.streams[stream.stream_id] = stream

    def release(self, stream: H2ClientStream) -> None:
        """An exchange is over. Called by its stream."""
        self.engine.streams.pop(stream.stream_id, None)
        if stream.reserved:
            self.reduce_reservation(stream, 0)
        self._active -= 1
        if not self._active:
            self.idle_since = trio.current_time()
            if self._closing and not self.engine.closed:
                self.close()

    # Side

    def handle(self, event: Event) -> None:
        if isinstance(event, (DataReceived, HeadReceived, TrailersReceived, InformationalReceived, ResetReceived)):
            stream = self.engine.streams.get(event.stream_id)
            if stream is not None:
                assert isinstance(stream, H2ClientStream)
                self._stream_event(stream, event)
        elif isinstance(event, WindowOpened):
            self.engine.window_opened(event.stream_id)
        elif isinstance(event, SettingsReceived):
            self._ready.set()
            self.engine.settings_changed()
        elif isinstance(event, GoAway):
            self._go_away(event)
        elif self.keep_alive is not None:
            # The server acknowledged a PING.
            self.keep_alive.answered()

    def _stream_event(
        self,
        stream: H2ClientStream,
        event: DataReceived | HeadReceived | InformationalReceived | TrailersReceived | ResetReceived,
    ) -> None:
        body = stream.body
        try:
            if isinstance(event, HeadReceived):
                stream.begin_response(event)
            elif isinstance(event, InformationalReceived):
                stream.informational(event)
            elif isinstance(event, ResetReceived):
                self._reset(stream, event)
            elif isinstance(body, H2Body):
                if isinstance(event, DataReceived):
                    body.feed(event.data, ended=event.ended)
                else:
                    body.complete(read_trailers(event.fields, self.engine.limits, is_request=False))
        except ProtocolError as error:
            error.status = 502
            stream.abort(error)

    def _reset(self, stream: H2ClientStream, event: ResetReceived) -> None:
        error = stream_reset_error(event.code)
        stream.end_with(error, truncated_body_error("the server reset the stream", error), at_once=False)

    def _go_away(self, event: GoAway) -> None:
        self._closing = True
        for stream_id, stream in list(self.engine.streams.items()):
            if stream_id > event.last_stream_id:
                assert isinstance(stream, H2ClientStream)
                stream.end_with(
                    unprocessed_stream_error("the server is closing the connection"),
                    ConnectionLost("refused"),
                    at_once=True,
                )
        if not self._active:
            self.engine.finish()

    def failed(self, error: Exception) -> None:
        if self._error is None:
            self._error = error if isinstance(error, MeshdError) else ConnectionLost("this side closed the connection")
        self._ready.set()
        for stream in list(self.engine.streams.values()):
            assert isinstance(stream, H2ClientStream)
            mapped = connection_ended_error(error, answered=stream.answered)
            stream.end_with(mapped, truncated_body_error(str(error), mapped), at_once=False)

    def __repr__(self) -> str:
        return f"<H2ClientConnection {self.connection.peer} {self._active} active {self.requests} requests>"


async def connect_h2(
    connection: Connection,
    nursery: trio.Nursery,
    *,
    timers: Timers,
    limits: HttpLimits | None = None,
    window_budget: WindowBudget | None = None,
) -> H2ClientConnection:
    """Start HTTP/2 on a connection and wait for the server's settings.

    Args:
        connection: Connected, after the TLS handshake. The result owns it from now on.
        nursery: Runs the tasks of the connection, which end with it and never fail.
        timers: Enforces timeouts.
        limits: The limits for the server.
        window_budget: Lets the windows for the responses of a distant server grow.

    Raises:
        ProtocolError: the server does not speak HTTP/2.
        ConnectionLost: the connection ended.

    Cancellation: the connection is closed.
    """
    client = H2ClientConnection(connection, timers=timers, limits=limits or HttpLimits())
    nursery.start_soon(run_owned, Contained(Owner.CONNECTION, "HTTP/2", client.engine.abort), client.run, window_budget)
    try:
        await client.wait_ready()
    except BaseException:
        client.engine.fail(ConnectionLost("this side closed the connection"))
        raise
    return client
