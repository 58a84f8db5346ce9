"""HTTP/2 as a server: the connection, and one request with its response.

A stream may be reset with NO_ERROR as soon as its response is complete (RFC 9113 section 8.1). But some clients lose
the response when both arrive in one packet while they are sending (curl), and some read the response only after they
have sent everything. So the reset is delayed until the client has sent nothing for a moment, because a client that
has read the response soon stops.

A client sends window updates while it reads, and most clients give up when this fails. So a connection that has sent
much data ends only when the client has answered a PING, which shows that it has read everything before.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial
from typing import Final

import trio

from meshd.errors import ConnectionLost, DeadlineExceeded, ProtocolError, StreamReset
from meshd.net.abc import Connection
from meshd.net.http.abc import ClientStream, Expectation
from meshd.net.http.body import EMPTY_BODY, Encoder, LengthEncoder, NoBody, NoBodyEncoder, PlainEncoder
from meshd.net.http.h2.connection import REUSE_AFTER, H2Engine, Side, TaskPool
from meshd.net.http.h2.frames import (
    CANCEL,
    ENHANCE_YOUR_CALM,
    INTERNAL_ERROR,
    MAX_STREAM_ID,
    NO_ERROR,
    PROTOCOL_ERROR,
    REFUSED_STREAM,
    H2Error,
)
from meshd.net.http.h2.heads import read_request, read_trailers, write_response
from meshd.net.http.h2.pings import PingRelay
from meshd.net.http.h2.state import (
    DataReceived,
    Event,
    HeadReceived,
    PingAcknowledged,
    PingReceived,
    ResetReceived,
    SettingsReceived,
    TrailersReceived,
    WindowOpened,
)
from meshd.net.http.h2.streams import H2Body, H2StreamBase
from meshd.net.http.handler import BlockedExchange, Service
from meshd.net.http.headers import ACCEPT, KEY, Headers, RequestHead, ResponseHead
from meshd.net.linger import LINGER_TIMEOUT
from meshd.net.timers import Timers


class H2ServerStream(H2StreamBase):
    """One exchange (``ServerStream``). Created by the connection for each request.

    Args:
        engine: The engine of the connection.
        stream_id: The number of the stream.
        request: The request head.
        go_away: Tells the client that the connection ends.
        ended: Whether no body follows.
    """

    __slots__ = (
        "_go_away",
        "_has_key",
        "_on_abort",
        "body",
        "connection",
        "ended",
        "expectation",
        "forwarded_to",
        "head_size",
        "request",
        "response_started",
        "started",
    )

    def __init__(
        self, engine: H2Engine, stream_id: int, request: RequestHead, go_away: Callable[[], None], *, ended: bool
    ) -> None:
        super().__init__(engine, stream_id)
        self._go_away = go_away
        self.connection = engine.connection
        self.request = request
        self.started = engine.received_at
        self.head_size = len(request.target)
        for line in request.headers.lines:
            self.head_size += len(line) + len(b"\r\n")
        self.body: H2Body | NoBody = EMPTY_BODY
        self._has_key = False
        """Whether the client itself has sent the key of a WebSocket."""
        if not ended:
            self.body = H2Body(self, expected=request.length, complete=False)
            if request.expect_continue:
                self.body.before_first_read(self._send_continue)
            elif request.upgrade or request.method == b"CONNECT":
                self.body.hold()
                self._has_key = request.headers.has(KEY)
        self.response_started = False
        self.expectation: Expectation = "open"
        self.forwarded_to: H2Engine | None = None
        self.ended = False
        self._on_abort: Callable[[Exception], None] | None = None

    @property
    def on_abort(self) -> Callable[[Exception], None] | None:
        return self._on_abort

    @on_abort.setter
    def on_abort(self, callback: Callable[[Exception], None] | None) -> None:
        if callback is not None and self._error is not None:
            callback(self._error)
        else:
            self._on_abort = callback

    @property
    def bytes_received(self) -> int:
        return self.body.received

    async def _send_continue(self) -> None:
        if not self.response_started and self.expectation == "open":
            await self.send_informational(ResponseHead(100))

    async def send_informational(self, head: ResponseHead) -> None:
        assert 100 <= head.status < 200
        assert head.status != 101
        assert not self.response_started
        self.check()
        if head.status == 100:
            if self.expectation == "answered":
                return
            self.expectation = "answered"
        self.engine.codec.send_head(self.stream_id, write_response(head), end=False)
        self.engine.flush()

    def _switch(self, head: ResponseHead) -> tuple[ResponseHead, bool]:
        """The response to a request for a tunnel, and whether it accepts the tunnel."""
        upgrade, agreed = self.request.upgrade, 200 <= head.status < 300
        if head.status == 101 and not upgrade:
            raise ValueError("the server sent a 101, but the client did not request an upgrade")
        if isinstance(self.body, H2Body):
            self.body.release()
        if upgrade and agreed:
            # Any 2xx would accept the tunnel here. But the server does not know the protocol (RFC 9220 section 3).
            head = head.copy()
            head.status = 501
        elif head.status == 101 and not self._has_key:
            head = head.copy()
            head.headers.remove(ACCEPT)
        return head, head.status == 101 if upgrade else agreed

    async def respond(self, head: ResponseHead, data: bytes = b"", *, end: bool) -> None:
        assert not self.response_started, "a request can have only one response"
        request = self.request
        tunnel = False
        if request.upgrade or request.method == b"CONNECT" or head.status == 101:
            head, tunnel = self._switch(head)
        self.response_started = True
        self.check()
        bodiless = request.method == b"HEAD" or head.status in (204, 304)
        if not end or bodiless or head.length != len(data):
            encoder: Encoder = NoBodyEncoder()
            if not bodiless:
                encoder = PlainEncoder() if head.length is None or tunnel else LengthEncoder(head.length)
            self._encoder = encoder
            data = encoder.encode(data, end=end)
        headers = write_response(head, bodiless=bodiless or tunnel)
        if not self.begin_nowait(headers, data, end=end or bodiless):
            await self.begin(headers, data, end=end or bodiless)
        self.ended = end

    async def send(self, data: bytes, *, end: bool = False) -> None:
        assert self._encoder is not None, "send after respond"
        data = self._encoder.encode(data, end=end)
        if not self.send_ended:
            await self.write(data, end=end)
        self.ended = end

    async def send_trailers(self, trailers: Headers) -> None:
        assert self._encoder is not None, "send_trailers after respond"
        self._encoder.encode_trailers(trailers)
        if not self.send_ended:
            self.write_trailers(trailers)
        self.ended = True

    def abort(self, error: Exception) -> None:
        if self.aborted:
            return
        self.aborted = True
        code = INTERNAL_ERROR
        if self.send_ended:
            # With any other code, the client would discard the whole response (RFC 9113 section 8.1).
            code = NO_ERROR
        elif isinstance(error, StreamReset):
            code = error.code
        elif isinstance(error, ProtocolError):
            code = PROTOCOL_ERROR
        elif isinstance(error, DeadlineExceeded):
            code = CANCEL
        self.engine.reset(self.stream_id, code)
        self.end_with(error, at_once=True)

    def disconnect(self, error: Exception) -> None:
        """Reset the stream, and also end a handler that waits for something else."""
        self.engine.reset(self.stream_id, ENHANCE_YOUR_CALM)
        self.end_with(error, at_once=True)

    def relay_pings(self, server: ClientStream) -> None:
        self.forwarded_to = server.engine if isinstance(server, H2StreamBase) else None

    def close_after(self) -> None:
        self._go_away()

    def end_with(self, error: Exception, *, at_once: bool) -> None:
        """The stream is over. Inform the waiting task, or otherwise the handler's callback."""
        waiting = min(self.read_deadline, self.write_deadline) != math.inf
        self.fail_sending(error)
        if isinstance(self.body, H2Body):
            self.body.fail(error, at_once=at_once)
        if not waiting:
            self.check_client()

    def check_client(self) -> None:
        if self._error is not None:
            callback, self._on_abort = self._on_abort, None
            if callback is not None and not self.aborted:
                callback(self._error)


STREAMS_PER_MEMORY_CHECK: Final = 32
MAX_STARTING_STREAMS: Final = 512
"""Streams that bursts on all connections may start before other tasks run. They take about 50 ms."""
DISCARD_IDLE_TIMEOUT: Final = 0.1
"""Seconds without data. This is longer than a client needs to read the response."""
DISCARD_TIMEOUT: Final = 30.0
"""Maximum total seconds (nginx ``lingering_time``)."""


class DiscardedBodies:
    """The unneeded requests of one connection. Created by its server side.

    Args:
        engine: The engine of the connection.
        timers: Runs the checks.
    """

    __slots__ = ("_engine", "_last_data", "_timers")

    def __init__(self, engine: H2Engine, timers: Timers) -> None:
        self._engine = engine
        self._timers = timers
        self._last_data: dict[int, float] = {}

    def __len__(self) -> int:
        return len(self._last_data)

    def add(self, stream_id: int) -> None:
        """A stream has its complete response."""
        if self._engine.codec.is_open(stream_id):
            now = trio.current_time()
            self._last_data[stream_id] = now
            self._timers.at(
                now + DISCARD_IDLE_TIMEOUT, partial(self._check, stream_id, now + DISCARD_TIMEOUT), self._engine
            )

    def on_data(self, stream_id: int, *, ended: bool) -> None:
        """More data, or the end, has arrived on a stream that is no longer read."""
        if stream_id in self._last_data:
            self._last_data[stream_id] = trio.current_time()
            if ended:
                # A client that stops its upload may read its response only when something else arrives (curl).
                self._engine.codec.open_window()

    def _check(self, stream_id: int, end: float) -> None:
        quiet_at = min(self._last_data[stream_id] + DISCARD_IDLE_TIMEOUT, end)
        if quiet_at > trio.current_time() and not self._engine.closed and self._engine.codec.is_open(stream_id):
            self._timers.at(quiet_at, partial(self._check, stream_id, end), self._engine)
            return
        del self._last_data[stream_id]
        # If the client has ended the stream itself, this sends nothing.
        self._engine.reset(stream_id, NO_ERROR)


_GRACEFUL: Final = 1
_FINAL: Final = 2
GOAWAY_TIMEOUT: Final = 5.0
"""Seconds for an idle client to acknowledge that the connection ends."""
LINGER_SIZE: Final = 32 * 1024
"""Bytes of responses from which the end of a connection waits for the client. This is half of HTTP/2's initial window,
after which most clients send their first window update."""
PREMATURE_RESET_AGE: Final = 0.5
"""Seconds. A client that cancels an older stream has waited for the response (Envoy's value)."""
REFUSED_STREAM_WEIGHT: Final = 0.2
"""The weight of a refused stream among premature resets. It starts no work, and a client that does not know the limit
yet can cause many at once."""


class H2ServerConnection(Side):
    """The connection of the streams. Created and run by ``serve_h2``."""

    def __init__(self, connection: Connection, service: Service) -> None:
        self.connection = connection
        self.engine = H2Engine(
            connection,
            self,
            client=False,
            limits=service.limits,
            timers=service.timers,
            extended_connect=service.upgrades,
        )
        self.engine.on_deadline = self._close_idle
        self._service = service
        self._header_watch = service.header_watch
        self._secure = connection.tls is not None
        self._discarded = DiscardedBodies(self.engine, service.timers)
        self._pool: TaskPool[H2ServerStream] | None = None
        self._running_streams = 0
        self._burst_at, self._burst_size = 0.0, 0
        self._starting_streams = 0
        """This connection's part of ``WindowBudget.starting_streams``."""
        self._head_bytes = 0
        """Bytes of the heads of running streams. Because of the compression, a thousand large heads may arrive in a few
        packets."""
        self._max_head_bytes = service.limits.h2_connection_window * 7 // 8
        self._is_limited = False
        """Whether the client was told to open no more streams, because their heads would be refused."""
        self._served = 0
        self._premature = 0.0
        """Premature resets minus streams with a response, at the time ``_premature_at``."""
        self._premature_at = 0.0
        self._goaway_stage = 0
        self._bytes_sent = 0
        self._idle_since = 0.0
        self._unanswered_pings = 0
        self._ping_relay: PingRelay | None = None
        self._is_lingering = False
        """Whether the connection only waits for the answer to its last PING."""

    async def run(self) -> None:
        """Serve until the connection ends. Then all its handlers have ended."""
        engine, service = self.engine, self._service
        engine.codec.report_pings()
        engine.start(service.window_budget)
        self._set_idle()
        service.drain.watch(self, self._drain)
        try:
            # The nursery of the handlers. ``_serve`` catches all their failures. When the connection ends, the handlers
            # are informed and end too.
            async with trio.open_nursery() as handler_nursery:
                self._pool = TaskPool(handler_nursery, self._serve, REUSE_AFTER)
                if service.drain.ending:
                    self._end_after_grace()
                try:
                    await engine.run(handler_nursery)
                finally:
                    self._pool.dismiss()
                    self._pool = None
        finally:
            self._count_starting(-self._starting_streams)
            service.drain.forget(self)
            self._ping_relay = None

    # Side

    def handle(self, event: Event) -> None:
        if isinstance(event, HeadReceived):
            self._head(event)
        elif isinstance(event, DataReceived):
            self._data(event)
        elif isinstance(event, WindowOpened):
            self.engine.window_opened(event.stream_id)
        elif isinstance(event, ResetReceived):
            self._reset(event)
        elif isinstance(event, TrailersReceived):
            self._trailers(event)
        elif isinstance(event, SettingsReceived):
            self.engine.settings_changed()
        elif isinstance(event, PingAcknowledged):
            self._ping_acknowledged()
        elif isinstance(event, PingReceived):
            if self._ping_relay is None:
                self._ping_relay = PingRelay(self.engine, self._service.timers, self._find_servers)
            self._ping_relay.receive(event.payload)

    def _find_servers(self) -> set[H2Engine]:
        servers = [each.forwarded_to for each in self.engine.streams.values() if isinstance(each, H2ServerStream)]
        return {each for each in servers if each is not None and not each.closed}

    def _ping_acknowledged(self) -> None:
        self._unanswered_pings -= 1
        if self._is_lingering:
            if self._unanswered_pings <= 0:
                self.engine.finish()
        elif self._goaway_stage == _GRACEFUL:
            if self._running_streams:
                self._final_go_away()
            else:
                self._close_idle()

    def is_busy(self) -> bool:
        budget = self._service.window_budget
        return budget is not None and budget.starting_streams >= MAX_STARTING_STREAMS

    def _count_starting(self, streams: int) -> None:
        budget = self._service.window_budget
        if budget is not None:
            budget.starting_streams += streams
            self._starting_streams += streams

    def release_idle(self) -> None:
        if self._pool is not None and not self._running_streams:
            self._pool.release_idle()

    def failed(self, error: Exception) -> None:
        for stream in list(self.engine.streams.values()):
            assert isinstance(stream, H2ServerStream)
            stream.end_with(ConnectionLost(f"the client disconnected: {error}"), at_once=False)

    def _head(self, event: HeadReceived) -> None:
        engine, limits = self.engine, self.engine.limits
        watch, fields = self._header_watch, event.fields
        if watch is not None and fields is not None:
            name, receive = watch
            for field in fields:
                if field.name == name:
                    receive(field.value)
        full = (
            self._running_streams + len(self._discarded) >= limits.h2_max_streams
            or self._head_bytes >= limits.h2_connection_window
            or self._is_burst_too_large()
        )
        if self._goaway_stage == _FINAL or full:
            engine.reset(event.stream_id, REFUSED_STREAM)
            if self._goaway_stage != _FINAL:
                self._count_premature(REFUSED_STREAM_WEIGHT)
            return
        try:
            request = read_request(event.fields, ended=event.ended, secure=self._secure, limits=limits)
        except ProtocolError as error:
            self._refuse(event, error)
            return
        if request.upgrade and not self._service.upgrades:
            self._refuse(
                event,
                ProtocolError(
                    "the client requested an upgrade that was not offered", status=501, detail="http2.upgrade"
                ),
            )
            return
        stream = H2ServerStream(self.engine, event.stream_id, request, self.go_away, ended=event.ended)
        engine.streams[event.stream_id] = stream
        engine.deadline = math.inf
        self._running_streams += 1
        self._head_bytes += stream.head_size
        if self._head_bytes > self._max_head_bytes and not self._is_limited:
            # A proxy that shares this connection among its clients then opens another one.
            self._is_limited = True
            engine.codec.limit_streams(self._running_streams)
        self._served += 1
        assert self._pool is not None
        self._pool.begin(stream)
        if self._burst_size == STREAMS_PER_MEMORY_CHECK:
            self._count_starting(self._burst_size)
        if 0 < limits.max_requests <= self._served or self._service.drain.active:
            self.go_away()

    def _is_burst_too_large(self) -> bool:
        """All streams of one read get their memory before the handler can refuse the first."""
        budget = self._service.window_budget
        if self._burst_at != self.engine.received_at:
            self._burst_at, self._burst_size = self.engine.received_at, 0
        if self._burst_size == STREAMS_PER_MEMORY_CHECK:
            if budget is not None and budget.is_memory_full():
                return True
            self._burst_size = 0
        self._burst_size += 1
        return False

    def _refuse(self, event: HeadReceived, error: ProtocolError) -> None:
        """Respond to an invalid request, as far as the windows allow this without waiting."""
        error.begun = _as_http1_head(event)
        head, data = self._service.on_protocol_error(self.connection, error)
        self._count_premature()
        codec = self.engine.codec
        if not codec.is_open(event.stream_id):
            # The client reset the stream in the same packet.
            return
        fits = len(data) <= codec.room(event.stream_id)
        codec.send_head(event.stream_id, write_response(head), end=not data)
        if data and fits:
            codec.send_data(event.stream_id, data, end=True)
        if not fits:
            codec.reset(event.stream_id, PROTOCOL_ERROR)
        elif not event.ended:
            self._discarded.add(event.stream_id)

    async def _serve(self, stream: H2ServerStream) -> None:
        service = self._service
        if self._starting_streams:
            self._count_starting(-self._starting_streams)
        is_cancelled = False
        try:
            # A request that the client has reset in the same packet is not started.
            if not stream.has_failed:
                await service.handler(stream)
                if not stream.ended:
                    await service.fail(stream, None)
        except Exception as error:  # noqa: BLE001 - whatever it is, it ends this exchange and nothing else
            await service.fail(stream, error)
        except trio.Cancelled:
            is_cancelled = True
            raise
        finally:
            self._finish(stream, is_cancelled=is_cancelled)

    def _finish(self, stream: H2ServerStream, *, is_cancelled: bool) -> None:
        engine = self.engine
        engine.streams.pop(stream.stream_id, None)
        if not stream.send_ended:
            # After a cancellation, the end of the connection tells a gRPC client to continue its stream elsewhere.
            if not (is_cancelled and stream.response_started):
                engine.reset(stream.stream_id, INTERNAL_ERROR)
        else:
            self._premature -= 1
            if not stream.body.ended:
                self._discarded.add(stream.stream_id)
        if isinstance(stream.body, H2Body):
            stream.body.discard()
        self._running_streams -= 1
        self._bytes_sent += stream.bytes_sent
        self._head_bytes -= stream.head_size
        if self._is_limited and self._head_bytes < self._max_head_bytes * 3 // 4:
            self._is_limited = False
            engine.codec.limit_streams(engine.limits.h2_max_streams)
            engine.flush()
        if not self._running_streams:
            self._set_idle()
            if self._goaway_stage == _FINAL:
                self._close_idle()

    def _data(self, event: DataReceived) -> None:
        stream = self.engine.streams.get(event.stream_id)
        if stream is None:
            self.engine.codec.acknowledge(event.stream_id, len(event.data))
            self._discarded.on_data(event.stream_id, ended=event.ended)
            return
        assert isinstance(stream, H2ServerStream)
        assert isinstance(stream.body, H2Body)
        try:
            stream.body.feed(event.data, ended=event.ended)
        except ProtocolError as error:
            if event.ended and stream.response_started:
                # A client may end its upload early when it sees an error (curl does), and still wants the rest of the
                # response.
                stream.body.fail(error, at_once=False)
                return
            stream.abort(error)
            self._count_premature()

    def _trailers(self, event: TrailersReceived) -> None:
        stream = self.engine.streams.get(event.stream_id)
        if stream is None:
            return
        assert isinstance(stream, H2ServerStream)
        assert isinstance(stream.body, H2Body)
        try:
            stream.body.complete(read_trailers(event.fields, self.engine.limits))
        except ProtocolError as error:
            stream.abort(error)
            self._count_premature()

    def _reset(self, event: ResetReceived) -> None:
        stream = self.engine.streams.get(event.stream_id)
        if stream is None:
            # The stream has its response, and the client stops the rest of its upload.
            return
        assert isinstance(stream, H2ServerStream)
        if not stream.response_started:
            if trio.current_time() - stream.started < PREMATURE_RESET_AGE:
                self._count_premature()
        elif not stream.send_ended:
            self._premature -= 1
        stream.end_with(ConnectionLost("the client reset the stream"), at_once=True)

    def _count_premature(self, weight: float = 1.0) -> None:
        """Raises H2Error when the client sends requests and cancels them at a high rate."""
        max_resets, now = self.engine.limits.h2_premature_resets, trio.current_time()
        if self._premature > 0:
            # A proxy sends the requests of many clients over one connection for days, so old resets must not count.
            self._premature = max(0.0, self._premature - (now - self._premature_at) * max_resets)
        self._premature += weight
        self._premature_at = now
        if self._premature > max_resets:
            self.engine.codec.go_away(self.engine.codec.highest_peer_stream, ENHANCE_YOUR_CALM)
            raise H2Error("the client reset too many streams", code=ENHANCE_YOUR_CALM)

    # Ending the connection

    def _set_idle(self) -> None:
        # A client quickly acknowledges that the connection ends, see ``go_away``.
        timeout = GOAWAY_TIMEOUT if self._goaway_stage else self.engine.limits.idle_timeout or math.inf
        self._idle_since = trio.current_time()
        self.engine.deadline = self._idle_since + timeout

    def _drain(self) -> None:
        service = self._service
        if service.drain.ending and not (self._running_streams or service.idle_grace):
            self.end_idle()
        elif service.drain.ending:
            self._end_after_grace()
        elif self._served:
            # A client that has not sent any request yet may send one.
            self.go_away()

    def _end_after_grace(self) -> None:
        """Go away. A client may never acknowledge this, so the wait has a time limit."""
        self.go_away()
        self._service.timers.after(self._service.idle_grace or GOAWAY_TIMEOUT, self._stop_accepting, self.engine)

    def _stop_accepting(self) -> None:
        if self._running_streams and self._goaway_stage != _FINAL and not self.engine.closed:
            self._final_go_away()
        self.end_idle()

    def blocked(self) -> list[BlockedExchange]:
        exchanges = []
        for stream in self.engine.streams.values():
            assert isinstance(stream, H2ServerStream)
            if stream.write_deadline < math.inf or (isinstance(stream.body, H2Body) and stream.body.has_unread_data):
                exchanges.append(BlockedExchange(stream, stream.bytes_sent + stream.bytes_received, stream.disconnect))
        return exchanges

    def buffered(self) -> dict[Connection, int]:
        """An estimate for the header tables and an unfinished frame."""
        return {self.engine.connection: 32 * 1024}

    def idle_until(self) -> float | None:
        return None if self._running_streams or self._is_lingering else self.engine.deadline

    def end_idle(self) -> None:
        if not (self._running_streams or self.engine.closed):
            self._close_idle()

    def go_away(self) -> None:
        """Finish running requests, accept no new ones, and end. Idempotent."""
        if self._goaway_stage:
            return
        self._goaway_stage = _GRACEFUL
        if not self._running_streams:
            self._set_idle()
        # Requests on their way are still accepted. The final limit is sent when the client has read this GOAWAY (RFC
        # 9113 section 6.8).
        self.engine.codec.go_away(MAX_STREAM_ID)
        self._ping()

    def _ping(self) -> None:
        self._unanswered_pings += 1
        self.engine.codec.ping()
        self.engine.flush()

    def _final_go_away(self) -> None:
        self._goaway_stage = _FINAL
        self.engine.codec.go_away(self.engine.codec.highest_peer_stream)
        self.engine.flush()

    def _close_idle(self) -> None:
        engine = self.engine
        if self._goaway_stage != _FINAL:
            self._final_go_away()
        deadline = max(self._idle_since, engine.received_at) + LINGER_TIMEOUT
        if self._bytes_sent < LINGER_SIZE or deadline <= trio.current_time():
            engine.finish()
            return
        engine.deadline = deadline
        if not self._is_lingering:
            self._is_lingering = True
            self._ping()


async def serve_h2(connection: Connection, service: Service) -> None:
    """Serve an HTTP/2 connection until it ends. The caller closes it.

    Cancellation: the handlers are cancelled, and nothing more is sent.
    """
    await H2ServerConnection(connection, service).run()


def _as_http1_head(event: HeadReceived) -> bytes:
    """The beginning of the request in the form of HTTP/1.1, as far as it is known."""
    values = {field.name: field.value for field in event.fields or ()}
    start = b"%b %b HTTP/2\r\nhost: %b\r\n" % tuple(
        values.get(name, b"") for name in (b":method", b":path", b":authority")
    )
    # This header decides about error pages.
    return b"%baccept: %b\r\n" % (start, values[b"accept"]) if b"accept" in values else start
