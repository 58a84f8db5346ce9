"""HTTP/1.1 as a server: the connection, and one request with its response.

``net/http/h1/states.py`` defines the state of the connection and the allowed next steps. A drain or the idle
timeout ends an idle connection: see ``ending.py``. When a head is incomplete for too long, the response is 408.
Pipelined requests wait in ``H1Transport.buffer`` and are served in order. Before the server closes a connection, it
reads the rest of an unneeded body, so that the client receives the response.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import suppress
from http import HTTPStatus
from typing import Final

import trio

from meshd.errors import ConnectionLost, DeadlineExceeded, MeshdError, ProtocolError
from meshd.net.abc import Connection, ReceiveInterrupted, interrupt
from meshd.net.http.abc import ClientStream, Expectation
from meshd.net.http.body import (
    EMPTY_BODY,
    ChunkedDecoder,
    ChunkedEncoder,
    Encoder,
    LengthEncoder,
    NoBody,
    NoBodyEncoder,
    PlainEncoder,
    UntilCloseDecoder,
)
from meshd.net.http.h1 import parser
from meshd.net.http.h1.connection import SEND_SLICE_SIZE, ConnectionDeadlines, H1Body, H1Transport, LengthBody
from meshd.net.http.h1.ending import UNPROCESSED, receive_last
from meshd.net.http.h1.half_close import HalfClosedProbe, PartiallySentConnection
from meshd.net.http.h1.states import CLOSED, CUT, DONE, IDLE, RESPONDED, SWITCHED
from meshd.net.http.handler import BlockedExchange, Service
from meshd.net.http.headers import WEBSOCKET, Headers, RequestHead, ResponseHead
from meshd.net.http.validation import head_too_large, list_members, may_upgrade, read_authority, refuse_start
from meshd.net.linger import call_when_delivered
from meshd.net.tcp import mark_complete, mark_incomplete

_PHRASES: Final = {status.value: status.phrase.encode() for status in HTTPStatus}
_CHUNKED: Final = b"transfer-encoding: chunked\r\n"


def status_line(head: ResponseHead, *, is_http10: bool = False) -> bytes:
    """The status line of a response without its end; ``is_http10`` for HTTP/1.0 clients."""
    return b"HTTP/1.%d %d %b" % (0 if is_http10 else 1, head.status, head.reason or _PHRASES.get(head.status, b""))


def _announces_trailers(head: ResponseHead) -> bool:
    """Whether trailers follow a body with a length. HTTP/2 allows this, but HTTP/1.1 needs chunks for trailers."""
    return head.version == "HTTP/2" and head.headers.has(b"trailer")


class H1ServerStream:
    """One exchange (``ServerStream``). Created by the connection for each request; over when its handler returns.

    Args:
        transport: The connection, which also has the state of the exchange.
        request: The request head.
    """

    __slots__ = (
        "_encoder",
        "_informed",
        "_on_abort",
        "_transport",
        "body",
        "bytes_sent",
        "connection",
        "expectation",
        "request",
    )

    def __init__(self, transport: H1Transport, request: RequestHead) -> None:
        self._transport = transport
        self._encoder: Encoder | None = None
        self._informed: trio.Event | None = None
        """The end of the informational response that is being sent."""
        self._on_abort: Callable[[Exception], None] | None = None
        self.connection = transport.connection
        self.request = request
        self.body: H1Body | LengthBody | NoBody = EMPTY_BODY
        self.bytes_sent = 0
        self.expectation: Expectation = "open"

    @property
    def response_started(self) -> bool:
        return not self._transport.state.answerable or self._transport.state is CUT

    @property
    def ended(self) -> bool:
        return not (self._transport.state.answerable or self._transport.state.responding)

    @property
    def aborted(self) -> bool:
        return self._transport.state is CUT

    @property
    def bytes_received(self) -> int:
        return self.body.received

    @property
    def on_abort(self) -> Callable[[Exception], None] | None:
        return self._on_abort

    @on_abort.setter
    def on_abort(self, callback: Callable[[Exception], None] | None) -> None:
        self._on_abort = callback
        if callback is None:
            # The connection removes its reference to this exchange when the handler has returned.
            return
        self.connection.on_hangup = self._hung_up
        self._notice_end()

    def check_client(self) -> None:
        # With another callback, the end was already noticed.
        if self._on_abort is not None and self.connection.on_hangup == self._hung_up:
            self._notice_end()

    def _notice_end(self) -> None:
        """The connection does not report an end that arrived before the callback was set, or while a task was reading."""
        transport = self._transport
        if transport.buffer:
            return
        try:
            data = self.connection.receive_nowait()
        except (MeshdError, trio.ClosedResourceError):
            self._disconnected()
            return
        if data:
            transport.buffer = data
        elif data is not None:
            self._hung_up()

    def _hung_up(self) -> None:
        """The client has ended its stream: either it waits for the response, or it has disconnected."""
        if self._on_abort is not None:
            HalfClosedProbe(self, self._transport, self._disconnected)

    def disconnect(self, error: Exception) -> None:
        """End the connection, and also a handler that waits for something else."""
        self._transport.abort(error)
        self._disconnected()

    def _disconnected(self) -> None:
        callback, self._on_abort = self._on_abort, None
        if callback is not None:
            callback(ConnectionLost("the client disconnected"))

    async def send_informational(self, head: ResponseHead) -> None:
        assert 100 <= head.status < 200
        assert head.status != 101
        assert self._transport.state.answerable, "an informational response was sent after the final one"
        if head.status == 100:
            if self.expectation == "answered":
                return
            self.expectation = "answered"
        if self.request.version != "HTTP/1.0":
            await self._inform(head.headers.message(status_line(head), b"", b""))

    async def send_continue(self) -> None:
        """Send 100 Continue to a client that waits with its body. Called when the body is first read."""
        if self._transport.state.answerable and self.expectation == "open":
            await self.send_informational(ResponseHead(100))

    async def _inform(self, wire: bytes) -> None:
        """Send an informational response. Sends nothing while another task sends, for a client that does not read."""
        deadlines = self._transport.deadlines
        if deadlines is None or deadlines.write_deadline == math.inf:
            self._informed = informed = trio.Event()
            try:
                await self._transport.send(wire)
            finally:
                self._informed = None
                informed.set()

    def _begin_response(self) -> bool:
        """Record that the final head is about to be sent. Returns whether another request may follow."""
        transport = self._transport
        if transport.state.requesting:
            if self.body.ended:
                transport.state = transport.state.end_request
            elif not self.body.is_complete():
                # Nobody may read the rest of the request. Then the start of the next one would be unknown.
                transport.state = transport.state.closing
        transport.state = state = transport.state.respond
        return not state.last

    async def respond(self, head: ResponseHead, data: bytes = b"", *, end: bool) -> None:
        while self._informed is not None:
            # The task that reads the body still sends 100 Continue to a slow client.
            await self._informed.wait()
        assert self._transport.state.answerable, "a request can have only one response"
        transport, request = self._transport, self.request
        if head.status == 101 or (request.method == b"CONNECT" and 200 <= head.status < 300):
            await self._begin_tunnel(head)
            return
        is_http10 = request.version == "HTTP/1.0"
        keep_alive = self._begin_response()
        framing, length = b"", head.length
        if request.method == b"HEAD" or head.status in (204, 304):
            encoder: Encoder = NoBodyEncoder()
            if head.status != 204 and length is not None and (length or head.has_length or head.status != 304):
                framing = b"content-length: %d\r\n" % length
            elif length is None and head.status not in (204, 304) and not is_http10:
                framing = _CHUNKED
        elif length is not None and (end or is_http10 or not _announces_trailers(head)):
            encoder, framing = LengthEncoder(length), b"content-length: %d\r\n" % length
        elif is_http10:
            encoder, keep_alive = PlainEncoder(), False
            mark_incomplete(self.connection)
            transport.state = transport.state.closing
        else:
            encoder, framing = ChunkedEncoder(), _CHUNKED
        if not keep_alive:
            framing += b"connection: close\r\n"
        elif is_http10:
            framing += b"connection: keep-alive\r\n"
        self._encoder = encoder
        body = encoder.encode(data, end=end)
        wire = head.headers.message(status_line(head, is_http10=is_http10), framing, body)
        # Nearly always the connection accepts all data immediately, and no deadline is needed.
        sent = self.connection.send_nowait(wire) if len(wire) <= SEND_SLICE_SIZE else 0
        if sent < len(wire):
            await transport.send(wire[sent:])
        self.bytes_sent = len(data) if body else 0
        if end:
            transport.state = transport.state.end_response

    async def _begin_tunnel(self, head: ResponseHead) -> None:
        transport = self._transport
        if head.status == 101:
            if not self.request.upgrade:
                raise ValueError("the server sent a 101, but the client did not request an upgrade")
            switch = b"connection: upgrade\r\nupgrade: %b\r\n" % self.request.upgrade
        else:
            switch = b""
        transport.state = transport.state.switch
        # In a tunnel, the end of the client's stream ends only one direction.
        self.on_abort = None
        self._encoder = PlainEncoder()
        self.body = H1Body(transport, UntilCloseDecoder())
        await transport.send(head.headers.message(status_line(head), switch, b""))

    def send_nowait(self, data: bytes) -> bool:
        transport = self._transport
        if not transport.state.responding or not transport.send_piece(self._encoder, data):
            return False
        self.bytes_sent += len(data)
        return True

    async def send(self, data: bytes, *, end: bool = False) -> None:
        transport, encoder = self._transport, self._encoder
        assert encoder is not None, "send after respond(end=False)"
        assert transport.state.responding, "send after the end"
        wire = encoder.encode(data, end=end)
        if wire:
            await transport.send(wire)
            self.bytes_sent += len(data)
        if end:
            if transport.state is SWITCHED:
                await self.connection.send_eof()
            transport.state = transport.state.end_response

    @property
    def encoder(self) -> Encoder | None:
        """Adds the framing to the rest of the response."""
        return self._encoder

    async def splice_from(self, pipe: int, max_size: int) -> int:
        """See ``Sink`` in ``net/tcp.py``: a part of the body that does not include its end."""
        assert isinstance(self._encoder, LengthEncoder), "see net/http/relay.py"
        size = min(max_size, SEND_SLICE_SIZE)
        self._encoder.count_spliced(size)
        await self._transport.splice(pipe, size)
        self.bytes_sent += size
        return size

    async def send_trailers(self, trailers: Headers) -> None:
        transport, encoder = self._transport, self._encoder
        assert encoder is not None, "send_trailers after respond(end=False)"
        assert transport.state.responding, "send_trailers after the end"
        wire = encoder.encode_trailers(trailers)
        if wire:
            await transport.send(wire)
        transport.state = transport.state.end_response

    def abort(self, error: Exception) -> None:
        self._transport.abort(error)

    def relay_pings(self, server: ClientStream) -> None:
        """HTTP/1 has no pings."""

    def close_after(self) -> None:
        self._transport.state = self._transport.state.closing


_CR: Final = 0x0D
_MAX_METHOD_AND_VERSION_SIZE: Final = 64
MAX_BLANK_LINES: Final = 8
"""Blank lines before a request. Some clients send one or two after a body."""
DISCARD_IDLE_TIMEOUT: Final = 5.0
DISCARD_TIMEOUT: float = 30.0
"""Seconds in which a client may still send an unneeded body: without any data, and in total (nginx ``lingering_timeout``
and ``lingering_time``)."""
H2_PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\n"
"""An HTTP/2 connection begins with data that looks like this request to HTTP/1 (RFC 9113 section 3.4)."""


class H1ServerConnection:
    """The connection of the exchanges.

    Created and run by ``server.serve_connection``, which also closes the connection.

    Args:
        connection: A new connection after the TLS handshake.
        service: The handler, limits and callbacks.
        detect: Whether the client may use HTTP/2.
    """

    __slots__ = (
        "_deadlines",
        "_detects_h2",
        "_has_stricter_limits",
        "_idle_timeout",
        "_is_ending",
        "_is_h2",
        "_limits",
        "_max_head",
        "_max_requests",
        "_max_uri",
        "_requests",
        "_secure",
        "_service",
        "_stream",
        "_transport",
        "_urls",
    )

    def __init__(self, connection: Connection, service: Service, *, detect: bool) -> None:
        limits = service.limits
        self._secure = connection.tls is not None
        self._service = service
        self._limits = limits
        # The parser of ordinary heads does not check these two limits.
        self._has_stricter_limits = limits.max_headers < parser.MAX_HEADERS or not limits.underscores
        self._idle_timeout = limits.idle_timeout or math.inf
        stream_idle = limits.stream_idle_timeout or math.inf
        send_timeout = limits.send_timeout or stream_idle
        shortest = min(self._idle_timeout, stream_idle, send_timeout, 60.0)
        self._deadlines = ConnectionDeadlines(service.timers, shortest, self._expired, connection)
        self._transport = H1Transport(connection, self._deadlines, stream_idle=stream_idle, send_timeout=send_timeout)
        self._max_head, self._max_uri, self._max_requests = limits.max_head, limits.max_uri, limits.max_requests
        self._detects_h2 = detect
        self._urls = service.takeover is None
        self._is_h2 = False
        self._is_ending = False
        """Whether the idle connection waits for a last request."""
        self._requests = 0
        self._stream: H1ServerStream | None = None

    async def run(self) -> bool:
        """Serve until no further exchange is possible. Then the connection must be closed gracefully.

        Returns True when the client uses HTTP/2 (its data is unread).

        Raises:
            ConnectionLost: the connection failed.
            Exception: the error with which an exchange was aborted.
        """
        service, transport, deadlines = self._service, self._transport, self._deadlines
        connection, handler, drain = transport.connection, service.handler, service.drain
        per_turn = self._limits.requests_per_turn
        drain.watch(self, self._drain)
        try:
            while True:
                data = transport.buffer
                if not data:
                    deadlines.read_deadline = deadlines.now() + self._idle_timeout
                    try:
                        data = await self._receive_last() if drain.ending else await connection.receive()
                    except ReceiveInterrupted:
                        data = await self._receive_last()
                    deadlines.read_deadline = math.inf
                    if not data:
                        return False
                try:
                    stream = self._read_ordinary(data) or await self._read_any(data)
                except ProtocolError as invalid:
                    invalid.begun = data
                    await self._refuse(invalid)
                    return False
                # A long exchange or an idle connection must not hold this read.
                data = b""
                if stream is None:
                    return self._is_h2 and not drain.expired
                if drain.expired:
                    if self._is_proxy():
                        await transport.send(UNPROCESSED)
                    return False
                if isinstance(stream.body, LengthBody) and stream.body.follows_soon():
                    await stream.body.wait_briefly()
                try:
                    await handler(stream)
                except Exception as error:  # noqa: BLE001 - whatever it is, it ends this exchange and nothing else
                    await service.fail(stream, error)
                except BaseException:
                    if transport.state.responding:
                        # Cancelled: a body that ends with the connection must not look complete.
                        stream.abort(ConnectionLost("the exchange was aborted"))
                    raise
                connection.on_hangup = None
                if transport.state is not DONE:
                    await self._finish_exchange(stream)
                    if transport.state.release is not IDLE:
                        return False
                if not self._requests % per_turn:
                    await trio.lowlevel.checkpoint()
                transport.state = transport.state.release
        except (ConnectionLost, trio.ClosedResourceError):
            if transport.state not in (IDLE, CLOSED):
                raise
            # The client reset an idle connection, or ``_expired`` or ``_drain`` closed it. This is no error.
            return False
        finally:
            deadlines.end()
            drain.forget(self)

    async def _receive_last(self) -> bytes:
        """Wait for a request that is on its way, although the connection must end."""
        service, is_proxy, is_used = self._service, self._is_proxy(), self._requests > 0
        if not (service.idle_grace or is_proxy):
            return b"" if is_used else await self._transport.connection.receive()
        self._is_ending, self._deadlines.read_deadline = True, math.inf
        data = await receive_last(
            self._transport, service.timers, service.idle_grace, is_proxy=is_proxy, is_used=is_used
        )
        if data:
            self._is_ending, self._max_requests = False, self._requests + 1
        elif not is_proxy:
            # A graceful close would wait for a client that does not watch its idle connections.
            self._close_idle()
        return data

    def _is_proxy(self) -> bool:
        return self._service.is_proxy is not None and self._service.is_proxy()

    def _begin_ending(self) -> bool:
        """Let the task of an idle connection call ``_receive_last``. Returns False if this is not possible."""
        self._is_ending = self._is_ending or interrupt(self._transport.connection)
        return self._is_ending

    async def _refuse(self, error: ProtocolError) -> None:
        """Respond to an invalid head."""
        head, data = self._service.on_protocol_error(self._transport.connection, error)
        framing = b"content-length: %d\r\nconnection: close\r\n" % len(data)
        await self._transport.send(head.headers.message(status_line(head), framing, data))

    def _read_ordinary(self, data: bytes) -> H1ServerStream | None:
        """The request at the beginning of ``data``, if its head is complete and ordinary.

        Otherwise ``_read_any`` must parse it.
        """
        size = data.find(b"\r\n\r\n", 0, self._max_head) + 4
        raw = data[:size]
        if size < 4 or (self._has_stricter_limits and not self._may_be_ordinary(raw)):
            return None
        parsed = parser.parse_ordinary_request(raw, secure=self._secure, urls=self._urls)
        if parsed is None or len(parsed[0].target) > self._max_uri:
            return None
        self._transport.buffer = data[size:]
        return self._begin(parsed[0], raw, keep_alive=parsed[1])

    def _begin(self, request: RequestHead, raw: bytes, *, keep_alive: bool) -> H1ServerStream:
        request.raw = raw
        self._requests += 1
        transport = self._transport
        stream = self._stream = H1ServerStream(transport, request)
        if request.length != 0:
            transport.state = transport.state.request
            before = stream.send_continue if request.expect_continue else None
            if request.length:
                stream.body = LengthBody(transport, request.length, before)
            else:
                stream.body = H1Body(transport, ChunkedDecoder(self._limits), before)
        elif request.upgrade or request.method == b"CONNECT":
            transport.state = transport.state.offer
        else:
            transport.state = transport.state.whole_request
        if not keep_alive or self._service.drain.active or 0 < self._max_requests <= self._requests:
            transport.state = transport.state.closing
        return stream

    async def _read_any(self, data: bytes) -> H1ServerStream | None:
        """The request at the beginning of ``data``, whatever its form is.

        None for an HTTP/2 client, and after ``Service.takeover`` has served the connection.
        """
        transport, takeover, raw = self._transport, self._service.takeover, b""
        if isinstance(transport.connection, PartiallySentConnection):
            # The client already has the first byte of a response from this server.
            takeover = None
        transport.state = transport.state.begin
        try:
            raw = await self._receive_head(data)
            if raw == H2_PREFACE and self._detects_h2 and not self._requests:
                transport.connection.unread(raw + transport.buffer)
                self._is_h2 = True
                return None
            request, keep_alive = self._parse(raw)
        except ProtocolError as error:
            invalid = error
        else:
            if takeover is not None and _would_change(raw, request) and await takeover(raw + transport.buffer, request):
                return None
            return self._begin(request, raw, keep_alive=keep_alive)
        if takeover is None or invalid.status == 408 or not await takeover(raw + transport.buffer, None):
            raise invalid
        return None

    def _parse(self, raw: bytes) -> parser.ParsedRequest:
        parsed = parser.parse_ordinary_request(raw, secure=self._secure) if self._may_be_ordinary(raw) else None
        return self._read_unusual(raw) if parsed is None or len(parsed[0].target) > self._max_uri else parsed

    async def _receive_head(self, data: bytes) -> bytes:
        """A head that arrived in several pieces, or after blank lines (which RFC 9112 section 2.2 allows)."""
        timeout = self._limits.header_timeout or math.inf
        with trio.move_on_after(timeout):
            for _ in range(MAX_BLANK_LINES):
                while len(data) < 3 and data[0] == _CR:
                    more = await self._transport.connection.receive()
                    if not more:
                        raise ConnectionLost("the connection ended in the middle of a head")
                    data += more
                data = data.removeprefix(b"\r\n")
            return await self._transport.receive_head(data, limit=self._limits.max_head, check=self._check_line)
        raise ProtocolError(
            "the client took too long to send the request head", status=408, detail="request_header_timeout"
        )

    def _check_line(self, data: bytes, seen: int) -> None:
        """Refuse invalid bytes, and a target that is too long, before the rest of the head has arrived."""
        refuse_start(data, seen)
        if (
            len(data) > self._limits.max_uri
            and data.find(b"\r\n", 0, self._limits.max_uri + _MAX_METHOD_AND_VERSION_SIZE) < 0
        ):
            raise _uri_too_long()

    def _may_be_ordinary(self, raw: bytes) -> bool:
        """Whether a head is within the limits that the parser of ordinary heads does not check."""
        limits = self._limits
        return raw.count(b"\n") <= limits.max_headers + 2 and (limits.underscores or b"_" not in raw)

    def _read_unusual(self, raw: bytes) -> parser.ParsedRequest:
        limits = self._limits
        if len(raw.partition(b"\r\n")[0]) > limits.max_uri + _MAX_METHOD_AND_VERSION_SIZE:
            raise _uri_too_long()
        if raw.count(b"\n") > limits.max_headers + 2:
            raise head_too_large()
        request, keep_alive = parser.parse_request_with_h11(
            raw,
            secure=self._secure,
            accept_http_10=self._service.accept_http_10,
            underscores=limits.underscores,
            any_upgrade=self._service.any_upgrade,
        )
        if len(request.target) > limits.max_uri:
            raise _uri_too_long()
        if not request.authority:
            # HTTP/1.0 needs no host, but the next hop does (RFC 9112 section 3.3).
            with suppress(ProtocolError):
                request.authority = read_authority(str(self._transport.connection.local).encode())
        return request, keep_alive

    async def _finish_exchange(self, stream: H1ServerStream) -> None:
        """The handler has returned, but the exchange is not complete: end it if possible."""
        transport = self._transport
        if not stream.ended:
            await self._service.fail(stream, None)
        if isinstance(stream.encoder, PlainEncoder) and not stream.aborted:
            mark_complete(stream.connection)
        if transport.state is RESPONDED:
            # The rest of the request may already have arrived.
            stream.body.receive_nowait()
            if stream.body.ended:
                transport.state = transport.state.end_request
        elif transport.state is RESPONDED.closing and not stream.body.is_complete():
            await self._discard_request()

    async def _discard_request(self) -> None:
        """Read and discard the rest of a request after its response.

        Many clients read the response only after they have sent everything. If the connection were closed earlier,
        further data would cause a reset, and the client would lose the response (RFC 9112 section 9.6).
        """
        connection, now = self._transport.connection, self._deadlines.now
        with trio.move_on_after(DISCARD_IDLE_TIMEOUT) as scope:
            await connection.send_eof()
            end = now() + DISCARD_TIMEOUT
            while await connection.receive():
                scope.deadline = min(now() + DISCARD_IDLE_TIMEOUT, end)

    def _expired(self) -> None:
        """A deadline of the client has passed."""
        transport = self._transport
        if transport.state is IDLE and not self._is_ending and self._is_proxy() and self._begin_ending():
            self._deadlines.resume()
            return
        transport.state = transport.state.close
        if transport.state is CLOSED:
            transport.connection.close()
        else:
            transport.connection.abort(DeadlineExceeded("stream idle timeout"))

    def _drain(self) -> None:
        transport = self._transport
        if transport.state.answerable:
            transport.state = transport.state.closing
        service = self._service
        if service.drain.ending and transport.state is IDLE and not (service.idle_grace and self._begin_ending()):
            # A slow client may still be receiving the last response.
            call_when_delivered(transport.connection, service.timers, self.end_idle)

    def blocked(self) -> list[BlockedExchange]:
        stream, deadlines = self._stream, self._deadlines
        if stream is None:
            return []
        if deadlines.write_deadline < math.inf:
            return [BlockedExchange(stream, deadlines.write_deadline, stream.disconnect)]
        if stream.bytes_received and not (stream.body.ended or stream.ended) and deadlines.read_deadline == math.inf:
            return [BlockedExchange(stream, stream.bytes_received, stream.disconnect)]
        return []

    def buffered(self) -> dict[Connection, int]:
        last_head = () if self._stream is None else (self._stream.request.target, *self._stream.request.headers.lines)
        return {self._transport.connection: len(self._transport.buffer) + sum(map(len, last_head))}

    def idle_until(self) -> float | None:
        return self._deadlines.read_deadline if self._transport.state is IDLE and not self._is_ending else None

    def end_idle(self) -> None:
        if self._transport.state is IDLE and not (self._is_proxy() and self._begin_ending()):
            self._close_idle()

    def _close_idle(self) -> None:
        transport = self._transport
        if transport.state is IDLE:
            transport.state = transport.state.close
            transport.connection.close()


def _would_change(raw: bytes, request: RequestHead) -> bool:
    """Whether a server may need a part of this request that a reverse proxy does not forward.

    A client that offers HTTP/2 or TLS also works without them.
    """
    if raw[len(request.method) + 1] not in b"/*":
        return True
    offers = request.upgrade or request.dropped_upgrade
    return request.upgrade != WEBSOCKET and any(may_upgrade(each) for each in list_members(offers))


def _uri_too_long() -> ProtocolError:
    return ProtocolError("the URL of the request is too long", status=414, detail="http1.uri_too_long")
