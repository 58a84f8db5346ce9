"""HTTP/1.1 as a client: the connection, and one request with its response.

A connection is closed after any irregularity: data after a response, data while idle, an unexpected 101, or an
incomplete request or response body. Otherwise unexpected data of a server could become the response to another
request.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable
from typing import Final

import trio

from meshd.errors import (
    ConnectionLost,
    MeshdError,
    NoResponseError,
    ProtocolError,
    ResponseFlag,
    UpstreamError,
    upstream_protocol_error,
    with_cause,
)
from meshd.net.abc import Connection
from meshd.net.http.abc import InformationalReceiver
from meshd.net.http.body import (
    CHUNKED,
    EMPTY_BODY,
    LENGTH,
    NO_BODY,
    ChunkedDecoder,
    ChunkedEncoder,
    Encoder,
    LengthEncoder,
    NoBody,
    PlainEncoder,
    UntilCloseDecoder,
    WholeBody,
)
from meshd.net.http.h1 import parser
from meshd.net.http.h1.connection import MAX_SMALL_BODY_SIZE, H1Body, H1Transport, IncompleteHead, LengthBody
from meshd.net.http.h1.ending import UNPROCESSED
from meshd.net.http.h1.states import BEGUN, CLOSED, CUT, IDLE, SWITCHED
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.net.http.limits import HttpLimits, InformationalLimit
from meshd.net.http.validation import TOKEN, alphabet, consists_of, head_too_large, refuse_response_start
from meshd.net.tcp import SocketConnection, mark_complete, mark_incomplete, receive_briefly

CLOSE_MARGIN: Final = 1.0
"""Seconds before the end of a server's Keep-Alive timeout in which no request begins (Node.js), or half of a shorter one."""
_METHOD: Final = alphabet(TOKEN)
_TARGET: Final = alphabet(rb"[!-~]")
_AUTHORITY: Final = alphabet(rb"[!-+\--~]")


def render_request(head: RequestHead, data: bytes = b"") -> bytes:
    """The bytes of a request: its head, and the first bytes of its body.

    Raises:
        ProtocolError: the head would not have a single request line and a single Host header. Rewrites and the
            configuration may change targets and authorities after the first check.
    """
    method, authority, length = head.method, head.authority, head.length
    target = authority if method == b"CONNECT" else head.target
    is_valid = consists_of(method, _METHOD) and consists_of(target, _TARGET)
    if not is_valid or (authority and not consists_of(authority, _AUTHORITY)):
        raise ProtocolError("the target or the host of the request cannot be sent", detail="http1.invalid_url")
    framing = b""
    if length is None:
        framing = b"transfer-encoding: chunked\r\n"
    elif length or head.has_length or (method in (b"POST", b"PUT", b"PATCH") and _is_new_in_http1(head)):
        # These methods have a length also for an empty body (RFC 9110 section 8.6). Some servers respond 411 without it.
        framing = b"content-length: %d\r\n" % length
    if head.upgrade and length == 0:
        framing += b"connection: upgrade\r\nupgrade: %b\r\n" % head.upgrade
    return head.headers.message(b"%b %b HTTP/1.1\r\nhost: %b" % (method, target, authority), framing, data)


def _is_new_in_http1(head: RequestHead) -> bool:
    """Whether this process selects the framing, because no HTTP/1 client has sent the request."""
    return head.has_length is None or head.version == "HTTP/2"


def _too_large_error() -> ProtocolError:
    error = head_too_large()
    error.status = 502
    return error


def termination_error(cause: str, *, sent: bool) -> UpstreamError:
    """The connection ended before the exchange was complete."""
    return UpstreamError("connection termination", ResponseFlag.UPSTREAM_TERMINATION, cause=cause, sent=sent)


def no_response_error(cause: str, *, sent: bool) -> NoResponseError:
    """The same as ``termination_error``, and the server has sent nothing."""
    return NoResponseError("connection termination", ResponseFlag.UPSTREAM_TERMINATION, cause=cause, sent=sent)


async def send_rest(transport: H1Transport, rest: bytes) -> None:
    """Send the part of a request head and body that the connection did not accept immediately.

    A server may respond after it has read the head, and then close the connection. Its response is valid, although
    the request was not sent completely. No other exchange follows on this connection.

    Raises:
        UpstreamError: the connection ended, and the server has sent nothing.
    """
    try:
        await transport.connection.send(rest)
    except ConnectionLost as error:
        if not await _has_responded(transport):
            raise with_cause(no_response_error(str(error), sent=True), error) from error
        transport.state = transport.state.closing


async def _has_responded(transport: H1Transport) -> bool:
    if not transport.buffer:
        with contextlib.suppress(MeshdError):
            transport.buffer = await transport.connection.receive()
    return bool(transport.buffer)


_BODY_FRAMING: Final = re.compile(rb"\ncontent-length: *+(\d{1,9})\r|\ntransfer-encoding:")


def _lacks_small_body(data: bytes) -> bool:
    """Whether this is only the head of a response whose body should follow at once. It decides nothing but a wait."""
    if data.find(b"\r\n\r\n") + 4 != len(data) or not data.startswith(b"HTTP/1.1 2"):
        return False
    head = data.lower()
    framing = _BODY_FRAMING.search(head)
    if framing is None:
        return False
    length = framing[1]
    return head.find(b"text/event-stream") < 0 if length is None else 0 < int(length) <= MAX_SMALL_BODY_SIZE


class ResponseHeadReader:
    """Reads the response heads of one client connection.

    Args:
        transport: The connection.
        limits: The limits for responses.
    """

    __slots__ = ("_counts_lines", "_limits", "_max_head", "_transport", "arrive_alone", "idle_timeout", "usable_until")

    def __init__(self, transport: H1Transport, limits: HttpLimits) -> None:
        self._transport = transport
        self._limits = limits
        self._max_head = limits.max_response_head
        # Ordinary heads have their own limit, which may be too high.
        self._counts_lines = limits.max_headers < parser.MAX_HEADERS
        self.arrive_alone = False
        """Whether the server has written a head and its body separately. Then later heads wait briefly for their bodies."""
        self.idle_timeout = -1
        """The last Keep-Alive timeout that the server has announced; -1 without one."""
        self.usable_until = 0.0
        """With such a timeout, the time after which a request could meet the server's close."""

    def start_idle_timeout(self, head: ResponseHead) -> None:
        """Count from the head: the server's time begins when it has written the body, which may be read much later."""
        if head.idle_timeout >= 0:
            self.idle_timeout = head.idle_timeout
        self.usable_until = trio.current_time() + self.idle_timeout - min(CLOSE_MARGIN, self.idle_timeout / 2)

    def read_ordinary(self, data: bytes, request: RequestHead) -> parser.ParsedResponse | None:
        """The response head at the beginning of ``data``, if it is complete and ordinary.

        Otherwise ``parsed`` must parse it.
        """
        end = data.find(b"\r\n\r\n", 0, self._max_head) + 4
        raw = data[:end]
        if end < 4 or (self._counts_lines and raw.count(b"\n") > self._limits.max_headers + 2):
            return None
        parsed = parser.parse_ordinary_response(raw, request)
        if parsed is not None:
            self._transport.buffer = data[end:]
        return parsed

    async def read(self, data: bytes, request: RequestHead) -> parser.ParsedResponse:
        """The response head at the beginning of ``data``, whatever its form is."""
        limits = self._limits
        try:
            raw = await self._transport.receive_head(data, limit=limits.max_response_head, check=refuse_response_start)
        except ProtocolError as invalid:
            invalid.status = 502
            raise
        except IncompleteHead as error:
            raise upstream_protocol_error(str(error)) from error
        if raw == UNPROCESSED:
            raise no_response_error(
                "the server's proxy closed the connection, and has not read the request", sent=False
            )
        if raw.count(b"\n") > limits.max_headers + 2:
            raise _too_large_error()
        return parser.parse_ordinary_response(raw, request) or parser.parse_response_with_h11(raw, request)


class H1ClientStream:
    """One exchange (``ClientStream``). Created by ``H1ClientConnection.open``; ended by ``finish``.

    Args:
        transport: The connection, which also has the state of the exchange.
        heads: Reads the response heads.
        limits: The limits for responses.
        release: Called once, when the exchange no longer uses the connection.
    """

    __slots__ = (
        "_encoder",
        "_heads",
        "_limits",
        "_release",
        "_request",
        "_transport",
        "body",
        "connection",
        "request_bytes_sent",
    )

    def __init__(
        self, transport: H1Transport, heads: ResponseHeadReader, limits: HttpLimits, release: Callable[[], None]
    ) -> None:
        self._transport = transport
        self._heads = heads
        self._limits = limits
        self._release: Callable[[], None] | None = release
        self._request: RequestHead | None = None
        self._encoder: Encoder | None = None
        self.connection = transport.connection
        self.body: H1Body | LengthBody | WholeBody | NoBody = EMPTY_BODY
        self.request_bytes_sent = False

    async def send_head(self, head: RequestHead, data: bytes = b"", *, end: bool) -> None:
        self._request = head
        transport = self._transport
        if end and not data and head.length == 0:
            message = render_request(head)
        else:
            encoder = self._encoder = self._encoder_for(head)
            message = render_request(head, encoder.encode(data, end=end))
        if head.upgrade or head.method == b"CONNECT":
            transport.state = transport.state.offer
            # For the server, the tunnel begins before its response has arrived here.
            mark_incomplete(transport.connection)
        else:
            transport.state = transport.state.request
        try:
            sent = transport.connection.send_nowait(message)
        except ConnectionLost as error:
            # The connection had already ended, so nothing was sent.
            raise with_cause(no_response_error(str(error), sent=False), error) from error
        self.request_bytes_sent = True
        if sent < len(message):
            await send_rest(transport, message[sent:])
        if end:
            transport.state = transport.state.end_request

    def _encoder_for(self, head: RequestHead) -> Encoder:
        if head.upgrade or head.method == b"CONNECT":
            # After such a head, nothing may be sent until the server has accepted. Then the connection is a tunnel.
            return LengthEncoder(0)
        return ChunkedEncoder() if head.length is None else LengthEncoder(head.length)

    def send_nowait(self, data: bytes) -> bool:
        transport = self._transport
        return transport.state.requesting and transport.send_piece(self._encoder, data)

    async def send(self, data: bytes, *, end: bool = False) -> None:
        transport, encoder = self._transport, self._encoder
        assert encoder is not None, "send after send_head(end=False)"
        assert transport.state.requesting, "send after the end"
        wire = encoder.encode(data, end=end)
        if wire:
            await self._send(wire)
        if end:
            if transport.state is SWITCHED:
                await self.connection.send_eof()
            transport.state = transport.state.end_request

    async def send_trailers(self, trailers: Headers) -> None:
        transport, encoder = self._transport, self._encoder
        assert encoder is not None, "send_trailers after send_head(end=False)"
        assert transport.state.requesting, "send_trailers after the end"
        wire = encoder.encode_trailers(trailers)
        if wire:
            await self._send(wire)
        transport.state = transport.state.end_request

    async def _send(self, wire: bytes) -> None:
        try:
            await self.connection.send(wire)
        except ConnectionLost as error:
            raise with_cause(termination_error(str(error), sent=True), error) from error

    @property
    def encoder(self) -> Encoder | None:
        """Adds the framing to the rest of the request."""
        return self._encoder

    async def splice_from(self, pipe: int, max_size: int) -> int:
        """See ``Sink`` in ``net/tcp.py``: a part of the body that does not include its end."""
        connection, encoder = self.connection, self._encoder
        assert isinstance(connection, SocketConnection), "see net/http/relay.py"
        assert isinstance(encoder, LengthEncoder), "see net/http/relay.py"
        try:
            size = await connection.splice_from(pipe, min(max_size, encoder.remaining - 1))
        except ConnectionLost as error:
            raise with_cause(termination_error(str(error), sent=True), error) from error
        encoder.count_spliced(size)
        return size

    async def receive_head(self, informed: InformationalReceiver | None = None) -> ResponseHead:
        request = self._request
        assert request is not None, "receive_head after send_head"
        transport, heads = self._transport, self._heads
        informational: InformationalLimit | None = None
        while True:
            responded = informational is not None
            data = b""
            try:
                data = transport.buffer or await (
                    receive_briefly(transport.connection, _lacks_small_body)
                    if heads.arrive_alone and request.method != b"HEAD"
                    else transport.connection.receive()
                )
                parsed = (heads.read_ordinary(data, request) or await heads.read(data, request)) if data else None
            except ConnectionLost as error:
                raise with_cause(self._ended_error(str(error), responded=bool(data) or responded), error) from error
            if parsed is None:
                raise self._ended_error("the server closed the connection without a response", responded=responded)
            head, framing, keep_alive = parsed
            status = head.status
            if status == 101 or (request.method == b"CONNECT" and 200 <= status < 300):
                return self._begin_tunnel(request, head)
            if status >= 200:
                if request.upgrade or request.method == b"CONNECT":
                    mark_complete(transport.connection)
                return self._begin(head, framing, keep_alive=keep_alive)
            if not keep_alive:
                transport.state = transport.state.closing
            informational = informational or InformationalLimit(self._limits, "http1.codec_error")
            informational.count(trio.current_time())
            if informed is not None:
                await informed.send_informational(head)

    def _ended_error(self, cause: str, *, responded: bool) -> UpstreamError:
        return (termination_error if responded else no_response_error)(cause, sent=self.request_bytes_sent)

    def _begin(self, head: ResponseHead, framing: int, *, keep_alive: bool) -> ResponseHead:
        """The final response head has arrived, and its body follows."""
        transport = self._transport
        transport.state = transport.state.respond
        if not keep_alive:
            transport.state = transport.state.closing
        elif head.idle_timeout >= 0 or self._heads.idle_timeout >= 0:
            self._heads.start_idle_timeout(head)
        if framing != NO_BODY:
            if not transport.buffer:
                self._heads.arrive_alone = True
            self.body = self._body(head, framing)
        return head

    def _body(self, head: ResponseHead, framing: int) -> H1Body | LengthBody | WholeBody:
        if framing == LENGTH:
            transport, length = self._transport, head.length or 0
            data = transport.buffer
            if len(data) == length:
                transport.buffer = b""
                return WholeBody(data)
            return LengthBody(transport, length)
        if framing == CHUNKED:
            return H1Body(self._transport, ChunkedDecoder(self._limits, is_request=False))
        return H1Body(self._transport, UntilCloseDecoder())

    def _begin_tunnel(self, request: RequestHead, head: ResponseHead) -> ResponseHead:
        if request.method != b"CONNECT" and (not request.upgrade or head.upgrade != request.upgrade.lower()):
            raise ProtocolError(
                "the server switched protocols without an upgrade request", status=502, detail="http1.codec_error"
            )
        transport = self._transport
        transport.state = transport.state.switch
        self._encoder = PlainEncoder()
        self.body = H1Body(transport, UntilCloseDecoder())
        return head

    def abort(self, error: Exception) -> None:
        if self._release is not None:
            # Otherwise the connection may already belong to another exchange.
            self._transport.abort(error)

    def finish(self) -> None:
        release, self._release = self._release, None
        if release is None:
            return
        transport, body = self._transport, self.body
        if not body.ended and body.is_complete():
            body.receive_nowait()
        if body.ended and transport.state.responding:
            transport.state = transport.state.end_response
        release()


class H1ClientConnection:
    """An HTTP/1.1 connection to a server (``ClientConnection``).

    Created and closed by the owner of the connection.

    Args:
        connection: Connected, after the TLS handshake.
        limits: The limits for responses.
    """

    __slots__ = (
        "_heads",
        "_limits",
        "_now",
        "_transport",
        "connection",
        "idle_since",
        "protocol",
        "requests",
    )

    def __init__(self, connection: Connection, *, limits: HttpLimits | None = None) -> None:
        self.connection = connection
        self.protocol = "http/1.1"
        self.requests = 0
        self._now = trio.lowlevel.current_clock().current_time
        self.idle_since = self._now()
        self._limits = limits = limits or HttpLimits()
        self._transport = transport = H1Transport(connection)
        self._heads = ResponseHeadReader(transport, limits)

    def is_available(self) -> bool:
        """See ``ClientConnection``. A free connection is closed if it has unexpected data, or its server soon closes it."""
        if self._transport.state is not IDLE:
            return False
        if self._heads.idle_timeout >= 0 and self._now() >= self._heads.usable_until:
            self.close()
            return False
        try:
            unexpected = self.connection.receive_nowait()
        except Exception:  # noqa: BLE001 - whatever it is, this connection cannot be used
            unexpected = b""
        if unexpected is None:
            return True
        self.close()
        return False

    def is_idle(self) -> bool:
        return self._transport.state in (IDLE, CLOSED)

    def is_closed(self) -> bool:
        return self._transport.state in (CUT, CLOSED) or (self._transport.state is IDLE and not self.is_available())

    def open(self) -> H1ClientStream:
        self._transport.state = self._transport.state.begin
        self.requests += 1
        return H1ClientStream(self._transport, self._heads, self._limits, self.release)

    def close(self) -> None:
        transport = self._transport
        before, transport.state = transport.state, transport.state.close
        if transport.state is CLOSED:
            self.connection.close()
        else:
            self.connection.abort(termination_error("this side closed the connection", sent=before is not BEGUN))

    def release(self) -> None:
        """The exchange is over. Called by its stream."""
        transport = self._transport
        transport.state = transport.state.release
        if transport.state is IDLE and not transport.buffer:
            self.idle_since = self._now()
        else:
            self.close()

    def __repr__(self) -> str:
        return f"<H1ClientConnection {self.connection.peer} {self._transport.state} {self.requests} requests>"
