"""HTTP/1.1 as a server: the connection, and one request with its response.

``net/http/h1/states.py`` defines the state of the connection and the allowed next steps. An idle connection is
closed immediately by a drain or the idle timeout. When a head is incomplete for too long, the response is 408.
Pipelined requests wait in ``H1Transport.buffer`` and are served in order. Before the server closes a connection, it
reads the rest of an unneeded body, so that the client receives the response.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from http import HTTPStatus
from typing import Final

import trio

from meshd.errors import ConnectionLost, DeadlineExceeded, ProtocolError
from meshd.net.abc import Connection
from meshd.net.http.body import (
    NO_BODY_HERE,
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
from meshd.net.http.h1.connection import SLICE, ConnectionDeadlines, H1Body, H1Transport, LengthBody
from meshd.net.http.h1.parser import LastHead
from meshd.net.http.h1.states import ANSWERED, CLOSED, CUT, DONE, IDLE, SWITCHED
from meshd.net.http.h1.template import RequestTemplate
from meshd.net.http.handler import Service
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.net.http.validation import head_too_large

# One exchange of an HTTP/1.1 server connection: the response with its framing, informational responses, tunnels.

_STATUS_LINES: Final = {status.value: b"HTTP/1.1 %d %b\r\n" % (status, status.phrase.encode()) for status in HTTPStatus}
_WHOLE_STATUS_LINES: Final = {
    (status.value, reason): _STATUS_LINES[status.value]
    for status in HTTPStatus
    if status.value >= 200 and status.value not in (204, 304)
    for reason in (b"", status.phrase.encode())
}
"""Status lines by status and reason, for statuses whose responses have bodies."""
_ODD_METHODS: Final = frozenset((b"HEAD", b"CONNECT"))
"""Methods whose responses have other framing rules."""
_CONTINUE: Final = b"HTTP/1.1 100 Continue\r\n\r\n"


def status_line(head: ResponseHead, *, old: bool = False) -> bytes:
    """The status line of a response; ``old`` for HTTP/1.0 clients."""
    if head.reason or old or head.status not in _STATUS_LINES:
        reason = head.reason or (HTTPStatus(head.status).phrase.encode() if head.status in _STATUS_LINES else b"")
        return b"HTTP/1.%d %d %b\r\n" % (0 if old else 1, head.status, reason)
    return _STATUS_LINES[head.status]


class H1ServerStream:
    """One exchange (``ServerStream``). Created by the connection for each request; over when its handler returns.

    Args:
        line: The connection, which also has the state of the exchange.
        request: The request head.
    """

    __slots__ = (
        "_encoder",
        "_line",
        "_on_abort",
        "body",
        "bytes_sent",
        "connection",
        "expectation_forwarded",
        "request",
    )

    def __init__(self, line: H1Transport, request: RequestHead) -> None:
        self._line = line
        self._encoder: Encoder | None = None
        self._on_abort: Callable[[Exception], None] | None = None
        self.connection = line.connection
        self.request = request
        self.body: H1Body | LengthBody | NoBody = NO_BODY_HERE
        self.bytes_sent = 0
        self.expectation_forwarded = False

    @property
    def response_started(self) -> bool:
        """See ``ServerStream``."""
        return not self._line.state.answerable or self._line.state is CUT

    @property
    def ended(self) -> bool:
        """See ``ServerStream``."""
        return not (self._line.state.answerable or self._line.state.responding)

    @property
    def aborted(self) -> bool:
        """See ``ServerStream``."""
        return self._line.state is CUT

    @property
    def bytes_received(self) -> int:
        """See ``ServerStream``."""
        return self.body.received

    @property
    def on_abort(self) -> Callable[[Exception], None] | None:
        """See ``ServerStream``."""
        return self._on_abort

    @on_abort.setter
    def on_abort(self, callback: Callable[[Exception], None] | None) -> None:
        self._on_abort = callback
        if callback is None:
            # The connection removes its reference to this exchange when the handler has returned.
            return
        self.connection.on_hangup = self._hung_up
        line = self._line
        if not line.buffer:
            # The end may have arrived before the callback was set.
            data = self.connection.receive_nowait()
            if data:
                line.buffer = data
            elif data is not None:
                self._hung_up()

    def _hung_up(self) -> None:
        """The client has ended its stream: either it waits for the response, or it has disconnected."""
        if self._on_abort is not None:
            # Loaded here because few clients do this during a request.
            from meshd.net.http.h1.half_close import HalfClosedProbe

            HalfClosedProbe(self, self._line, self._gone)

    def _gone(self) -> None:
        callback, self._on_abort = self._on_abort, None
        if callback is not None:
            callback(ConnectionLost("the client disconnected"))

    async def send_informational(self, head: ResponseHead) -> None:
        """See ``ServerStream``."""
        assert 100 <= head.status < 200
        assert head.status != 101
        assert self._line.state.answerable, "an informational response was sent after the final one"
        if self.request.version != "HTTP/1.0":
            await self._inform(b"%b%b\r\n" % (status_line(head), head.headers.render()))

    async def send_continue(self) -> None:
        """Send 100 Continue to a client that waits with its body. Called when the body is first read."""
        if self._line.state.answerable and not self.expectation_forwarded:
            await self._inform(_CONTINUE)

    async def _inform(self, wire: bytes) -> None:
        """Send an informational response. Sends nothing while another task sends, for a client that does not read."""
        patience = self._line.patience
        if patience is None or patience.writing == math.inf:
            await self._line.send(wire)

    def _begin_response(self) -> bool:
        """Record that the final head is about to be sent. Returns whether another request may follow."""
        line = self._line
        if line.state.requesting:
            if self.body.ended:
                line.state = line.state.end_request
            elif not self.body.all_here():
                # Nobody may read the rest of the request. Then the start of the next one would be unknown.
                line.state = line.state.say_close
        line.state = state = line.state.respond
        return not state.last

    async def respond(self, head: ResponseHead, data: bytes = b"", *, end: bool) -> None:
        """See ``ServerStream``."""
        assert self._line.state.answerable, "a request can have only one response"
        start = _WHOLE_STATUS_LINES.get((head.status, head.reason))
        request = self.request
        if (
            start is None
            or not end
            or head.length != len(data)
            or request.version != "HTTP/1.1"
            or request.method in _ODD_METHODS
        ):
            await self._respond_piecemeal(head, data, end=end)
            return
        # The most frequent case: the response is one complete message.
        end_of_head = b"\r\n" if self._begin_response() else b"connection: close\r\n\r\n"
        line = self._line
        wire = b"".join((start, head.headers.block, b"content-length: %d\r\n" % len(data), end_of_head, data))
        if len(wire) > SLICE:
            await line.send(wire)
        else:
            # Nearly always the connection accepts all data immediately, and no deadline is needed.
            sent = self.connection.send_nowait(wire)
            if sent < len(wire):
                await line.send(wire[sent:])
        self.bytes_sent = len(data)
        line.state = line.state.end_response

    async def _respond_piecemeal(self, head: ResponseHead, data: bytes, *, end: bool) -> None:
        """Send a response of any other form."""
        if head.status == 101 or (self.request.method == b"CONNECT" and 200 <= head.status < 300):
            await self._begin_tunnel(head)
            return
        line, request, length = self._line, self.request, head.length
        old = request.version == "HTTP/1.0"
        keep_alive = self._begin_response()
        framing = b""
        if request.method == b"HEAD" or head.status in (204, 304):
            encoder: Encoder = NoBodyEncoder()
            if head.status != 204 and length is not None and (length or head.status != 304):
                framing = b"content-length: %d\r\n" % length
            elif length is None and head.status not in (204, 304) and not old:
                framing = b"transfer-encoding: chunked\r\n"
        elif length is not None:
            encoder = LengthEncoder(length)
            framing = b"content-length: %d\r\n" % length
        elif old:
            encoder, keep_alive = PlainEncoder(), False
            line.state = line.state.say_close
        else:
            encoder = ChunkedEncoder()
            framing = b"transfer-encoding: chunked\r\n"
        if not keep_alive:
            framing += b"connection: close\r\n"
        elif old:
            framing += b"connection: keep-alive\r\n"
        self._encoder = encoder
        wire = encoder.encode(data, end=end)
        await line.send(b"%b%b%b\r\n%b" % (status_line(head, old=old), head.headers.render(), framing, wire))
        self.bytes_sent = len(data) if wire else 0
        if end:
            line.state = line.state.end_response

    async def _begin_tunnel(self, head: ResponseHead) -> None:
        line = self._line
        if head.status == 101:
            if not self.request.upgrade:
                raise ValueError("the server sent a 101, but the request asked for no upgrade")
            switch = b"connection: upgrade\r\nupgrade: %b\r\n" % (head.upgrade or self.request.upgrade)
        else:
            switch = b""
        line.state = line.state.switch
        # In a tunnel, the end of the client's stream ends only one direction.
        self.on_abort = None
        self._encoder = PlainEncoder()
        self.body = H1Body(line, UntilCloseDecoder())
        await line.send(b"%b%b%b\r\n" % (status_line(head), head.headers.render(), switch))

    async def send(self, data: bytes, *, end: bool = False) -> None:
        """See ``ServerStream``."""
        line, encoder = self._line, self._encoder
        assert encoder is not None, "send after respond(end=False)"
        assert line.state.responding, "send after the end"
        wire = encoder.encode(data, end=end)
        if wire:
            await line.send(wire)
            self.bytes_sent += len(data)
        if end:
            if line.state is SWITCHED:
                await self.connection.send_eof()
            line.state = line.state.end_response

    @property
    def encoder(self) -> Encoder | None:
        """Adds the framing to the rest of the response."""
        return self._encoder

    async def splice_from(self, pipe: int, most: int) -> int:
        """See ``Sink`` in ``net/tcp.py``: a part of the body that does not include its end."""
        assert isinstance(self._encoder, LengthEncoder), "see net/http/relay.py"
        size = min(most, SLICE)
        self._encoder.pass_by(size)
        await self._line.splice(pipe, size)
        self.bytes_sent += size
        return size

    async def send_trailers(self, trailers: Headers) -> None:
        """See ``ServerStream``."""
        line, encoder = self._line, self._encoder
        assert encoder is not None, "send_trailers after respond(end=False)"
        assert line.state.responding, "send_trailers after the end"
        wire = encoder.encode_trailers(trailers)
        if wire:
            await line.send(wire)
        line.state = line.state.end_response

    def abort(self, error: Exception) -> None:
        """See ``ServerStream``."""
        self._line.abort(error)

    def close_after(self) -> None:
        """See ``ServerStream``."""
        self._line.state = self._line.state.say_close


# HTTP/1.1 as a server: one task reads a head, runs the handler, and reads the next head.

_CR: Final = 0x0D
UNWANTED_QUIET: Final = 5.0
UNWANTED_TIME: float = 30.0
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
        "_detect",
        "_idle_timeout",
        "_is_h2",
        "_is_strict",
        "_last",
        "_limits",
        "_line",
        "_patience",
        "_requests",
        "_secure",
        "_service",
        "_template",
    )

    def __init__(self, connection: Connection, service: Service, *, detect: bool) -> None:
        limits = service.limits
        self._secure = connection.tls is not None
        self._service = service
        self._limits = limits
        # The strict grammar has its own limits; larger ones need the general parser.
        self._is_strict = limits.max_headers < parser.MAX_HEADERS or not limits.underscores
        self._idle_timeout = limits.idle_timeout or math.inf
        stream_idle = limits.stream_idle_timeout or math.inf
        send_timeout = limits.send_timeout or stream_idle
        shortest = min(self._idle_timeout, stream_idle, send_timeout, 60.0)
        self._patience = ConnectionDeadlines(service.timers, shortest, self._expired)
        self._line = H1Transport(connection, self._patience, stream_idle=stream_idle, send_timeout=send_timeout)
        self._last: LastHead[RequestHead] = LastHead()
        self._template = RequestTemplate()
        self._detect = detect
        self._is_h2 = False
        self._requests = 0

    async def run(self) -> bool:
        """Serve until no further exchange is possible. Then the connection must be closed gracefully.

        Returns:
            True when the client uses HTTP/2 (its data is unread).

        Raises:
            ConnectionLost: the connection failed.
            Exception: the error with which an exchange was aborted.
        """
        service, line, patience = self._service, self._line, self._patience
        connection = line.connection
        service.drain.watch(self, self._drain)
        try:
            while True:
                data = line.buffer
                if not data:
                    if service.drain.ending and self._requests:
                        return False
                    patience.reading = patience.now() + self._idle_timeout
                    data = await connection.receive()
                    patience.reading = math.inf
                    if not data:
                        return False
                try:
                    stream = self._read_ordinary(data) or await self._read_slowly(data)
                except ProtocolError as refused:
                    refused.begun = data
                    await self._refuse(refused)
                    return False
                if stream is None:
                    return self._is_h2
                try:
                    await service.handler(stream)
                except Exception as error:  # noqa: BLE001 - whatever it is, it ends this exchange and nothing else
                    await service.fail(stream, error)
                except BaseException:
                    if line.state.responding:
                        # Cancelled: a body that ends with the connection must not look complete.
                        stream.abort(ConnectionLost("the exchange was aborted"))
                    raise
                connection.on_hangup = None
                if line.state is not DONE:
                    await self._settle(stream)
                    if line.state.let_go is not IDLE:
                        return False
                if not self._requests % self._limits.requests_per_turn:
                    await trio.lowlevel.checkpoint()
                line.state = line.state.let_go
        except (ConnectionLost, trio.ClosedResourceError):
            if line.state not in (IDLE, CLOSED):
                raise
            # The client reset an idle connection, or ``_expired`` or ``_drain`` closed it. This is no error.
            return False
        finally:
            patience.end()
            service.drain.forget(self)

    async def _refuse(self, error: ProtocolError) -> None:
        """Respond to an invalid head."""
        head, data = self._service.on_protocol_error(self._line.connection, error)
        block = head.headers.render() + b"content-length: %d\r\nconnection: close\r\n" % len(data)
        await self._line.send(b"%b%b\r\n%b" % (status_line(head), block, data))

    def _read_ordinary(self, data: bytes) -> H1ServerStream | None:
        """The request at the beginning of ``data``, if its head is complete and ordinary.

        Otherwise ``_read_slowly`` must parse it.
        """
        last, limits = self._last, self._limits
        head = last.head
        if head is not None and data.startswith(last.raw):
            request, keep_alive, size = head.copy(), last.keep_alive, len(last.raw)
        else:
            size = data.find(b"\r\n\r\n", 0, limits.max_head) + 4
            raw = data if size == len(data) else data[:size]
            if size < 4 or (self._is_strict and not self._may_be_ordinary(raw)):
                return None
            similar = self._template.read(raw)
            if similar is not None:
                request, keep_alive = similar, self._template.keep_alive
            else:
                read = parser.parse_ordinary_request(raw, secure=self._secure)
                if read is None:
                    return None
                request, keep_alive = read
                self._template.note(raw, request, keep_alive=keep_alive)
            if len(request.target) > limits.max_uri:
                return None
            last.note(raw, request, keep_alive=keep_alive)
        self._line.buffer = data[size:]
        return self._begin(request, keep_alive=keep_alive)

    def _begin(self, request: RequestHead, *, keep_alive: bool) -> H1ServerStream:
        self._requests += 1
        line, limits = self._line, self._limits
        stream = H1ServerStream(line, request)
        if request.length != 0:
            line.state = line.state.request
            before = stream.send_continue if request.expect_continue else None
            if request.length:
                stream.body = LengthBody(line, request.length, before)
            else:
                stream.body = H1Body(line, ChunkedDecoder(limits), before)
        elif request.upgrade or request.method == b"CONNECT":
            line.state = line.state.offer
        else:
            line.state = line.state.whole_request
        if not keep_alive or self._service.drain.active or 0 < limits.max_requests <= self._requests:
            line.state = line.state.say_close
        return stream

    async def _read_slowly(self, data: bytes) -> H1ServerStream | None:
        """The request at the beginning of ``data``, whatever its form is; None for an HTTP/2 client."""
        limits, line = self._limits, self._line
        line.state = line.state.begin
        raw = await self._receive_head(data)
        read = parser.parse_ordinary_request(raw, secure=self._secure) if self._may_be_ordinary(raw) else None
        if read is None or len(read[0].target) > limits.max_uri:
            if raw == H2_PREFACE and self._detect and not self._requests:
                line.connection.unread(raw + line.buffer)
                self._is_h2 = True
                return None
            read = self._read_unusual(raw)
        request, keep_alive = read
        return self._begin(request, keep_alive=keep_alive)

    async def _receive_head(self, data: bytes) -> bytes:
        """A head that arrived in several pieces, or after a blank line (which RFC 9112 section 2.2 allows)."""
        timeout = self._limits.header_timeout or math.inf
        with trio.move_on_after(timeout):
            while len(data) < 3 and data[0] == _CR:
                more = await self._line.connection.receive()
                if not more:
                    raise ConnectionLost("the connection ended in the middle of a head")
                data += more
            data = data.removeprefix(b"\r\n")
            return await self._line.receive_head(data, limit=self._limits.max_head, check=self._check_line)
        raise ProtocolError(
            "the client took too long to send the request head", status=408, detail="request_header_timeout"
        )

    def _check_line(self, data: bytes) -> None:
        """Refuse a target that is too long before the rest of its head has arrived."""
        if len(data) > self._limits.max_uri and data.find(b"\r\n", 0, self._limits.max_uri + 64) < 0:
            raise _uri_too_long()

    def _may_be_ordinary(self, raw: bytes) -> bool:
        """Whether a head is within the limits that the strict grammar does not check."""
        limits = self._limits
        return raw.count(b"\n") <= limits.max_headers + 2 and (limits.underscores or b"_" not in raw)

    def _read_unusual(self, raw: bytes) -> tuple[RequestHead, bool]:
        limits = self._limits
        if len(raw.partition(b"\r\n")[0]) > limits.max_uri + 64:
            raise _uri_too_long()
        if raw.count(b"\n") > limits.max_headers + 2:
            raise head_too_large()
        request, keep_alive = parser.parse_request_with_h11(
            raw,
            secure=self._secure,
            accept_http_10=self._service.accept_http_10,
            underscores=limits.underscores,
        )
        if len(request.target) > limits.max_uri:
            raise _uri_too_long()
        return request, keep_alive

    async def _settle(self, stream: H1ServerStream) -> None:
        """The handler has returned, but the exchange is not complete: end it if possible."""
        line = self._line
        if not stream.ended:
            await self._service.fail(stream, None)
        if line.state is ANSWERED:
            # The rest of the request may already have arrived.
            stream.body.receive_nowait()
            if stream.body.ended:
                line.state = line.state.end_request
        elif line.state is ANSWERED.say_close and not stream.body.all_here():
            await self._hear_out()

    async def _hear_out(self) -> None:
        """Read and discard the rest of a request after its response.

        Many clients read the response only after they have sent everything. If the connection were closed earlier,
        further data would cause a reset, and the client would lose the response (RFC 9112 section 9.6).
        """
        connection, now = self._line.connection, self._patience.now
        with trio.move_on_after(UNWANTED_QUIET) as scope:
            await connection.send_eof()
            end = now() + UNWANTED_TIME
            while await connection.receive():
                scope.deadline = min(now() + UNWANTED_QUIET, end)

    def _expired(self) -> None:
        """A deadline of the client has passed."""
        line = self._line
        line.state = line.state.close
        if line.state is CLOSED:
            line.connection.close()
        else:
            line.connection.abort(DeadlineExceeded("stream idle timeout"))

    def _drain(self) -> None:
        line = self._line
        if line.state.answerable:
            line.state = line.state.say_close
        if self._service.drain.ending:
            self.end_idle()

    def idle_until(self) -> float | None:
        """See ``IdleConnection``."""
        return self._patience.reading if self._line.state is IDLE else None

    def end_idle(self) -> None:
        """See ``IdleConnection``."""
        line = self._line
        if line.state is IDLE:
            line.state = line.state.close
            line.connection.close()


def _uri_too_long() -> ProtocolError:
    return ProtocolError("the URL of the request is too long", status=414, detail="http1.uri_too_long")
