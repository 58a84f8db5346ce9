"""The gRPC-Web filter: it converts requests of browsers to gRPC, and the responses back.

Browsers cannot read trailers, so the filter sends them as the last message of the body, marked by its first bit. Some
browser interfaces support only text, so the whole body may be in base64. Other requests remain unchanged.

Source: gRPC's PROTOCOL-WEB.md; Envoy's grpc_web filter.
"""

from __future__ import annotations

import binascii
import re

import attrs

from meshd.errors import ProtocolError
from meshd.net.http.abc import Body
from meshd.net.http.headers import Headers, RequestHead
from meshd.protocol.snapshot.filters import GrpcWeb
from meshd.protocol.snapshot.matches import Recorder
from meshd.request.exchange import TOO_LARGE, Exchange, Next, Reply, Response

_CONTENT_TYPE = b"content-type"
_WEB = re.compile(rb"application/grpc-web(-text)?(\+[-!#$&^_.+0-9A-Za-z]+)?[ \t]*(?:;.*)?", re.IGNORECASE)
_GRPC = re.compile(rb"application/grpc(\+[-!#$&^_.+0-9A-Za-z]+)?[ \t]*(?:;.*)?", re.IGNORECASE)
_SEGMENT = re.compile(rb"[0-9A-Za-z+/]+={0,2}")
_TRAILERS_FLAG = 0x80


class GrpcWebCalls:
    """The filter."""

    __slots__ = ("_max_text_size",)

    def __init__(self, specification: GrpcWeb) -> None:
        self._max_text_size = specification.max_text_size

    async def __call__(self, exchange: Exchange, next: Next) -> Response | Reply:
        match = _match_call(exchange.request)
        if match is None:
            return await next(exchange)
        text, suffix = match[1] is not None, match[2] or b""
        if text:
            body = await exchange.hold_body(self._max_text_size)
            if body is None:
                return attrs.evolve(
                    TOO_LARGE,
                    reason=f"the request body in base64 is larger than {self._max_text_size} bytes: send less, or use the content"
                    " type application/grpc-web+proto",
                )
            # Decoding copies the segments, converts each, and joins the results.
            size = 3 * len(body)
            exchange.reserve_memory(size)
            exchange.replace_body(decode_base64(body))
            del body
            exchange.release_memory(size)
        _translate_request(exchange, suffix)
        return _translate_response(exchange, await next(exchange), suffix, text=text)

    def explain(self, exchange: Exchange, _record: Recorder) -> None:
        """Change the head as for a real call."""
        if (match := _match_call(exchange.request)) is not None:
            _translate_request(exchange, match[2] or b"")


def _match_call(request: RequestHead) -> re.Match[bytes] | None:
    return _WEB.fullmatch(request.headers.get(_CONTENT_TYPE) or b"") if request.method == b"POST" else None


def _translate_request(exchange: Exchange, suffix: bytes) -> None:
    exchange.keep_head()
    request = exchange.request
    request.headers.set(_CONTENT_TYPE, b"application/grpc" + suffix)
    request.headers.set(b"te", b"trailers")
    request.length = None
    exchange.grpc = True


def _translate_response(exchange: Exchange, response: Response, suffix: bytes, *, text: bool) -> Response:
    """Convert a gRPC response for a browser; other responses remain unchanged."""
    head, body = response.head, response.body
    match = _GRPC.fullmatch(head.headers.get(_CONTENT_TYPE) or b"")
    if match is None:
        return response
    head.headers.set(_CONTENT_TYPE, b"application/grpc-web%b%b" % (b"-text" if text else b"", match[1] or suffix))
    if not body.ended or body.trailers is not None:
        head.length = None
        response.body = WebBody(exchange, body, text=text)
    return response


class WebBody:
    """The messages of a response, followed by its trailers as the last message (``Body``)."""

    __slots__ = ("_body", "_exchange", "_text", "ended")
    trailers: Headers | None = None

    def __init__(self, exchange: Exchange, body: Body, *, text: bool) -> None:
        self._exchange = exchange
        self._body = body
        self._text = text
        self.ended = False

    async def receive(self) -> bytes:
        return b"" if self.ended else self._convert(b"" if self._body.ended else await self._body.receive())

    def receive_nowait(self) -> bytes:
        return b"" if self.ended else self._convert(self._body.receive_nowait())

    def _convert(self, data: bytes) -> bytes:
        if self._body.ended:
            self.ended = True
            data += self._last_message()
        # Each piece has its own padding. Clients expect this for responses that arrive in pieces.
        return binascii.b2a_base64(data, newline=False) if self._text else data

    def _last_message(self) -> bytes:
        trailers = self._body.trailers
        if trailers is None:
            return b""
        status = trailers.get(b"grpc-status")
        if status is not None and status.isdigit():
            self._exchange.grpc_status = int(status)
        block = b"".join([b"%b: %b\r\n" % item for item in trailers.items()])
        return b"%c%b%b" % (_TRAILERS_FLAG, len(block).to_bytes(4, "big"), block)


def decode_base64(data: bytes) -> bytes:
    """Decode base64 with one or several padded segments.

    Raises:
        ProtocolError: with status 400: the data is not valid base64.
    """
    segments = _SEGMENT.findall(data)
    try:
        if sum(map(len, segments)) == len(data):
            return b"".join([binascii.a2b_base64(each) for each in segments])
    except binascii.Error:
        pass
    raise ProtocolError("a gRPC-Web text call that is not valid base64", detail="grpc_web.invalid_text")
