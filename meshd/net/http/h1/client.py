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
    LENGTH,
    NO_BODY,
    NO_BODY_HERE,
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
from meshd.net.http.h1.connection import H1Body, H1Transport, IncompleteHead, LengthBody
from meshd.net.http.h1.parser import LastHead
from meshd.net.http.h1.states import BEGUN, CLOSED, CUT, IDLE, SWITCHED
from meshd.net.http.h1.template import ResponseTemplate
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.net.http.limits import HttpLimits, InformationalLimit
from meshd.net.http.validation import head_too_large
from meshd.net.tcp import SocketConnection

# One exchange of an HTTP/1.1 client connection: writes the request, reads the response.

# Rewrites and the configuration may change targets and authorities after the first check. The result must still be a
# single request line and a single Host header.
_START: Final = re.compile(rb"[-!#$%&'*+.^_`|~0-9A-Za-z]++ [!-~]++ HTTP/1\.1\r\nhost: [!-+\--~]*+\r\n")
_TARGET: Final = re.compile(rb"[!-~]++")
_HAS_BODY: Final = frozenset((b"POST", b"PUT", b"PATCH"))
"""Methods for which an empty body needs no Content-Length (RFC 9110 section 8.6)."""


def render_start(head: RequestHead) -> bytes:
    """The request line and the Host header of a head, for ``check_start``."""
    target = head.authority if head.method == b"CONNECT" else head.target
    return b"".join((head.method, b" ", target, b" HTTP/1.1\r\nhost: ", head.authority, b"\r\n"))


def check_start(start: bytes) -> None:
    """Refuse a start that is not that of a single valid request.

    Raises:
        ProtocolError: it is not one request line and one Host header.
    """
    if _START.fullmatch(start) is None:
        raise ProtocolError("the target or the host of the request cannot be sent", detail="http1.invalid_url")


def render_request(head: RequestHead, start: bytes, data: bytes = b"") -> bytes:
    """The bytes of a request: its ``start``, headers, framing, and the first bytes of its body."""
    length = head.length
    framing = b"\r\n"
    if length is None:
        framing = b"transfer-encoding: chunked\r\n\r\n"
    elif length or head.method in _HAS_BODY:
        framing = b"content-length: %d\r\n\r\n" % length
    elif head.upgrade:
        framing = b"connection: upgrade\r\nupgrade: %b\r\n\r\n" % head.upgrade
    return b"".join((start, head.headers.block, framing, data))


def _too_large() -> ProtocolError:
    error = head_too_large()
    error.status = 502
    return error


def terminated(cause: str, *, sent: bool) -> UpstreamError:
    """The connection ended before the exchange was complete."""
    return UpstreamError("connection termination", ResponseFlag.UPSTREAM_TERMINATION, cause=cause, sent=sent)


def unanswered(cause: str, *, sent: bool) -> NoResponseError:
    """The same as ``terminated``, and the server has sent nothing."""
    return NoResponseError("connection termination", ResponseFlag.UPSTREAM_TERMINATION, cause=cause, sent=sent)


async def send_rest(line: H1Transport, rest: bytes) -> None:
    """Send the part of a request head and body that the connection did not accept immediately.

    A server may respond after it has read the head, and then close the connection. Its response is valid, although
    the request was not sent completely. No other exchange follows on this connection.

    Raises:
        UpstreamError: the connection ended, and the server has sent nothing.
    """
    try:
        await line.connection.send(rest)
    except ConnectionLost as error:
        if not _has_answered(line):
            raise with_cause(unanswered(str(error), sent=True), error) from error
        line.state = line.state.say_close


def _has_answered(line: H1Transport) -> bool:
    if not line.buffer:
        with contextlib.suppress(MeshdError):
            line.buffer = line.connection.receive_nowait() or b""
    return bool(line.buffer)


class Heads:
    """Writes and reads the heads of one client connection. Repeated heads are not checked again.

    Args:
        line: The connection.
        limits: The limits for responses.
    """

    __slots__ = ("_authority", "_counts_lines", "_last", "_limits", "_line", "_method", "_start", "_template")

    def __init__(self, line: H1Transport, limits: HttpLimits) -> None:
        self._line = line
        self._limits = limits
        # The strict grammar has its own limits; larger ones need the general parser.
        self._counts_lines = limits.max_headers < parser.MAX_HEADERS
        # The start of the last valid request with its method and host, and earlier responses.
        self._start = b""
        self._method: bytes | None = None
        self._authority = b""
        self._last: LastHead[ResponseHead] = LastHead()
        self._template = ResponseTemplate()

    def start_of(self, head: RequestHead) -> bytes:
        """The request line and the Host header.

        Raises:
            ProtocolError: they are invalid.
        """
        start = render_start(head)
        if start != self._start:
            # Mostly only the target is new.
            if head.method != self._method or head.authority != self._authority or not _TARGET.fullmatch(head.target):
                check_start(start)
            self._start, self._method, self._authority = start, head.method, head.authority
        return start

    def read_ordinary(self, data: bytes, request: RequestHead) -> tuple[ResponseHead, int, bool] | None:
        """The response head at the beginning of ``data``, if it is complete and ordinary.

        Otherwise ``read`` must parse it.
        """
        last, limits = self._last, self._limits
        kept = last.head
        if kept is not None and data.startswith(last.raw) and request.method == last.method:
            self._line.buffer = data[len(last.raw) :]
            return kept.copy(), last.framing, last.keep_alive
        end = data.find(b"\r\n\r\n", 0, limits.max_response_head) + 4
        if end < 4:
            return None
        raw = data[:end]
        if self._counts_lines and raw.count(b"\n") > limits.max_headers + 2:
            return None
        template, method = self._template, request.method
        head = template.read(raw, method)
        if head is not None:
            framing, keep_alive = template.framing, template.keep_alive
        else:
            read = parser.parse_ordinary_response(raw, request)
            if read is None:
                return None
            head, framing, keep_alive = read
            template.note(raw, method, head, framing, keep_alive=keep_alive)
        self._line.buffer = data[end:]
        last.note(raw, head, framing=framing, keep_alive=keep_alive, method=method)
        return head, framing, keep_alive

    async def read(self, data: bytes, request: RequestHead) -> tuple[ResponseHead, int, bool]:
        """The response head at the beginning of ``data``, whatever its form is."""
        limits = self._limits
        try:
            raw = await self._line.receive_head(data, limit=limits.max_response_head)
        except ProtocolError as refused:
            refused.status = 502
            raise
        except IncompleteHead as error:
            raise upstream_protocol_error(str(error)) from error
        if raw.count(b"\n") > limits.max_headers + 2:
            raise _too_large()
        return parser.parse_ordinary_response(raw, request) or parser.parse_response_with_h11(raw, request)


class H1ClientStream:
    """One exchange (``ClientStream``). Created by ``H1ClientConnection.open``; ended by ``finish``.

    Args:
        line: The connection, which also has the state of the exchange.
        heads: Writes and reads the heads.
        limits: The limits for responses.
        release: Called once, when the exchange no longer uses the connection.
    """

    __slots__ = (
        "_encoder",
        "_heads",
        "_limits",
        "_line",
        "_release",
        "_request",
        "body",
        "connection",
        "request_bytes_sent",
    )

    def __init__(self, line: H1Transport, heads: Heads, limits: HttpLimits, release: Callable[[], None]) -> None:
        self._line = line
        self._heads = heads
        self._limits = limits
        self._release: Callable[[], None] | None = release
        self._request: RequestHead | None = None
        self._encoder: Encoder | None = None
        self.connection = line.connection
        self.body: H1Body | LengthBody | WholeBody | NoBody = NO_BODY_HERE
        self.request_bytes_sent = False

    async def send_head(self, head: RequestHead, data: bytes = b"", *, end: bool) -> None:
        """See ``ClientStream``."""
        self._request = head
        line = self._line
        start = self._heads.start_of(head)
        if end and not data and head.length == 0:
            message = render_request(head, start)
        else:
            encoder = self._encoder = self._encoder_for(head)
            message = render_request(head, start, encoder.encode(data, end=end))
        line.state = line.state.offer if head.upgrade or head.method == b"CONNECT" else line.state.request
        try:
            sent = line.connection.send_nowait(message)
        except ConnectionLost as error:
            # The connection had already ended, so nothing was sent.
            raise with_cause(unanswered(str(error), sent=False), error) from error
        self.request_bytes_sent = True
        if sent < len(message):
            await send_rest(line, message[sent:])
        if end:
            line.state = line.state.end_request

    def _encoder_for(self, head: RequestHead) -> Encoder:
        if head.upgrade or head.method == b"CONNECT":
            # After such a head, nothing may be sent until the server has accepted. Then the connection is a tunnel.
            return LengthEncoder(0)
        return ChunkedEncoder() if head.length is None else LengthEncoder(head.length)

    async def send(self, data: bytes, *, end: bool = False) -> None:
        """See ``ClientStream``."""
        line, encoder = self._line, self._encoder
        assert encoder is not None, "send after send_head(end=False)"
        assert line.state.requesting, "send after the end"
        wire = encoder.encode(data, end=end)
        if wire:
            await self._send(wire)
        if end:
            if line.state is SWITCHED:
                await self.connection.send_eof()
            line.state = line.state.end_request

    async def send_trailers(self, trailers: Headers) -> None:
        """See ``ClientStream``."""
        line, encoder = self._line, self._encoder
        assert encoder is not None, "send_trailers after send_head(end=False)"
        assert line.state.requesting, "send_trailers after the end"
        wire = encoder.encode_trailers(trailers)
        if wire:
            await self._send(wire)
        line.state = line.state.end_request

    async def _send(self, wire: bytes) -> None:
        try:
            await self.connection.send(wire)
        except ConnectionLost as error:
            raise with_cause(terminated(str(error), sent=True), error) from error

    @property
    def encoder(self) -> Encoder | None:
        """Adds the framing to the rest of the request."""
        return self._encoder

    async def splice_from(self, pipe: int, most: int) -> int:
        """See ``Sink`` in ``net/tcp.py``: a part of the body that does not include its end."""
        connection, encoder = self.connection, self._encoder
        assert isinstance(connection, SocketConnection), "see net/http/relay.py"
        assert isinstance(encoder, LengthEncoder), "see net/http/relay.py"
        try:
            size = await connection.splice_from(pipe, min(most, encoder.remaining - 1))
        except ConnectionLost as error:
            raise with_cause(terminated(str(error), sent=True), error) from error
        encoder.pass_by(size)
        return size

    async def receive_head(self, informed: InformationalReceiver | None = None) -> ResponseHead:
        """See ``ClientStream``."""
        request = self._request
        assert request is not None, "receive_head after send_head"
        line, heads = self._line, self._heads
        informational: InformationalLimit | None = None
        while True:
            heard = informational is not None
            data = b""
            try:
                data = line.buffer or await line.connection.receive()
                read = (heads.read_ordinary(data, request) or await heads.read(data, request)) if data else None
            except ConnectionLost as error:
                raise with_cause(self._over(str(error), heard=bool(data) or heard), error) from error
            if read is None:
                raise self._over("the server closed the connection without a response", heard=heard)
            head = read[0]
            status = head.status
            if status == 101 or (request.method == b"CONNECT" and 200 <= status < 300):
                return self._begin_tunnel(request, head)
            if status >= 200:
                return self.begin(head, read[1], keep_alive=read[2])
            informational = informational or InformationalLimit(self._limits, "http1.codec_error")
            informational.count(trio.current_time())
            if informed is not None:
                await informed.send_informational(head)

    def _over(self, cause: str, *, heard: bool) -> UpstreamError:
        return (terminated if heard else unanswered)(cause, sent=self.request_bytes_sent)

    def begin(self, head: ResponseHead, framing: int, *, keep_alive: bool) -> ResponseHead:
        """The final response head has arrived, and its body follows."""
        line = self._line
        line.state = line.state.respond
        if not keep_alive:
            line.state = line.state.say_close
        if framing != NO_BODY:
            self.body = self._body(head, framing)
        return head

    def follow(self, head: RequestHead, answer: bytes) -> None:
        """Continue after ``fetch`` has sent a request; ``answer`` is the body of its response."""
        self._request = head
        self.request_bytes_sent = self._line.state is not BEGUN
        if answer:
            self.body = WholeBody(answer)

    def _body(self, head: ResponseHead, framing: int) -> H1Body | LengthBody | WholeBody:
        if framing == LENGTH:
            line, length = self._line, head.length or 0
            data = line.buffer
            if len(data) == length:
                line.buffer = b""
                return WholeBody(data)
            return LengthBody(line, length)
        return H1Body(self._line, ChunkedDecoder(self._limits) if framing == CHUNKED else UntilCloseDecoder())

    def _begin_tunnel(self, request: RequestHead, head: ResponseHead) -> ResponseHead:
        if request.method != b"CONNECT" and (not request.upgrade or head.upgrade != request.upgrade):
            raise ProtocolError(
                "the server changed the protocol without a request for it", status=502, detail="http1.codec_error"
            )
        line = self._line
        line.state = line.state.switch
        self._encoder = PlainEncoder()
        self.body = H1Body(line, UntilCloseDecoder())
        return head

    def abort(self, error: Exception) -> None:
        """See ``ClientStream``."""
        if self._release is not None:
            # Otherwise the connection may already belong to another exchange.
            self._line.abort(error)

    def finish(self) -> None:
        """See ``ClientStream``."""
        release, self._release = self._release, None
        if release is None:
            return
        line, body = self._line, self.body
        if not body.ended and body.all_here():
            body.receive_nowait()
        if body.ended and line.state.responding:
            line.state = line.state.end_response
        release()


# HTTP/1.1 as a client: one exchange at a time, on a connection that is reused only after a clean end.


class H1ClientConnection:
    """An HTTP/1.1 connection to a server (``ClientConnection``).

    Created and closed by the owner of the connection.

    Args:
        connection: Connected, after the TLS handshake.
        limits: The limits for responses.
    """

    __slots__ = ("_heads", "_limits", "_line", "_now", "_stream", "connection", "idle_since", "protocol", "requests")

    def __init__(self, connection: Connection, *, limits: HttpLimits | None = None) -> None:
        self.connection = connection
        self.protocol = "http/1.1"
        self.requests = 0
        self._now = trio.lowlevel.current_clock().current_time
        self.idle_since = self._now()
        self._limits = limits = limits or HttpLimits()
        self._line = line = H1Transport(connection)
        self._heads = Heads(line, limits)
        self._stream: H1ClientStream | None = None
        """The running exchange, unless ``fetch`` runs it alone."""

    def is_available(self) -> bool:
        """See ``ClientConnection``. A free connection with unexpected data is closed."""
        if self._line.state is not IDLE:
            return False
        try:
            unasked = self.connection.receive_nowait()
        except Exception:  # noqa: BLE001 - whatever it is, this connection cannot be used
            unasked = b""
        if unasked is None:
            return True
        self.close()
        return False

    def is_idle(self) -> bool:
        """See ``ClientConnection``."""
        return self._line.state in (IDLE, CLOSED)

    def is_closed(self) -> bool:
        """See ``ClientConnection``."""
        return self._line.state in (CUT, CLOSED) or (self._line.state is IDLE and not self.is_available())

    def open(self) -> H1ClientStream:
        """See ``ClientConnection``."""
        self._line.state = self._line.state.begin
        self.requests += 1
        return self._make_stream()

    def _make_stream(self) -> H1ClientStream:
        stream = self._stream = H1ClientStream(self._line, self._heads, self._limits, self.release)
        return stream

    async def fetch(
        self, head: RequestHead, data: bytes = b"", informed: InformationalReceiver | None = None
    ) -> tuple[ResponseHead, bytes, H1ClientStream | None]:
        """A whole exchange in one call, which is the most frequent case and faster than a stream.

        It has the same effect as ``open``, ``send_head``, ``receive_head`` and ``finish`` together, and continues
        with a stream in less simple cases (a test compares both).

        Args:
            head: The head of a request that does not ask for another protocol.
            data: The whole request body with ``head.length`` bytes.
            informed: See ``ClientStream.receive_head``.

        Returns:
            The response head, and the whole body or the stream with the rest of it. Without a stream, the caller must
            call
            ``release()`` or continue with ``adopt``.

        Raises:
            MeshdError: as ``ClientStream`` does; ``adopt(head).finish()`` then ends the exchange.
        """
        connection, line, heads = self.connection, self._line, self._heads
        line.state = line.state.begin
        self.requests += 1
        message = render_request(head, heads.start_of(head), data)
        line.state = line.state.whole_request
        try:
            sent = connection.send_nowait(message)
        except ConnectionLost as error:
            # The connection had already ended, so nothing was sent.
            raise with_cause(unanswered(str(error), sent=False), error) from error
        try:
            if sent < len(message):
                await send_rest(line, message[sent:])
            received = line.buffer or await connection.receive()
        except ConnectionLost as error:
            raise with_cause(unanswered(str(error), sent=True), error) from error
        read = heads.read_ordinary(received, head) if received else None
        if read is not None:
            response, framing, keep_alive = read
            rest = line.buffer
            if keep_alive and (len(rest) == response.length if framing == LENGTH else framing == NO_BODY and not rest):
                line.buffer = b""
                line.state = line.state.whole_response
                return response, rest if framing == LENGTH else b"", None
        elif received:
            line.buffer = received
        stream = self.adopt(head)
        return (
            (
                stream.begin(read[0], read[1], keep_alive=read[2])
                if read is not None
                else await stream.receive_head(informed)
            ),
            b"",
            stream,
        )

    def adopt(self, head: RequestHead, answer: bytes = b"") -> H1ClientStream:
        """The exchange that ``fetch`` has begun, as a stream; ``answer`` is the body from ``fetch``."""
        stream = self._stream
        if stream is None:
            stream = self._make_stream()
            stream.follow(head, answer)
        return stream

    def abort(self, error: Exception) -> None:
        """End the exchange that runs in ``fetch``, which then raises ``error``."""
        self._line.abort(error)

    def close(self) -> None:
        """See ``ClientConnection``."""
        line = self._line
        before, line.state = line.state, line.state.close
        if line.state is CLOSED:
            self.connection.close()
        else:
            self.connection.abort(terminated("this side closed the connection", sent=before is not BEGUN))

    def release(self) -> None:
        """The exchange is over. Called by its stream, or by the caller of ``fetch``."""
        self._stream = None
        line = self._line
        line.state = line.state.let_go
        if line.state is IDLE and not line.buffer:
            self.idle_since = self._now()
        else:
            self.close()

    def __repr__(self) -> str:
        return f"<H1ClientConnection {self.connection.peer} {self._line.state} {self.requests} requests>"
