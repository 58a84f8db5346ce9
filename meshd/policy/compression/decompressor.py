"""The filter that decompresses gzip responses, so that earlier filters can read them (Envoy's ``decompressor``).

The body is decompressed in parts as the client reads it, so a small body with a large content needs little memory.
"""

from __future__ import annotations

import zlib
from typing import Final

import trio

from meshd.errors import ConnectionLost
from meshd.net.http.abc import Body
from meshd.net.http.headers import Headers
from meshd.net.http.signatures import signed_headers
from meshd.policy.compression.rules import forbids_changes
from meshd.protocol.snapshot.filters import ResponseDecompression
from meshd.request.exchange import Exchange, Next, Response

CHUNK_SIZE: Final = 64 * 1024
"""Maximum number of bytes that are decompressed at once."""
_GZIP_FORMAT: Final = 16 + zlib.MAX_WBITS
_MEMBER_START: Final = b"\x1f"
_GZIP: Final = b"gzip"


class DecompressedBody:
    """The content of a body with gzip (``Body``). Its methods raise ``ConnectionLost`` if the data is invalid."""

    __slots__ = ("_body", "_decompressor", "_has_more", "_rest", "ended")

    def __init__(self, body: Body) -> None:
        self._body = body
        self._decompressor = zlib.decompressobj(_GZIP_FORMAT)
        self._rest = b""
        """The first data after the end of a member."""
        self._has_more = False
        """Whether the received data may have more content."""
        self.ended = False

    @property
    def trailers(self) -> Headers | None:
        return self._body.trailers if self.ended else None

    async def receive(self) -> bytes:
        part = b""
        while not part and not self.ended:
            # Other requests must not wait for a long body.
            await trio.lowlevel.checkpoint()
            part = self._next_part(b"" if self._has_more or self._body.ended else await self._body.receive())
        return part

    def receive_nowait(self) -> bytes:
        return self._next_part(b"" if self._has_more or self._body.ended else self._body.receive_nowait())

    def _next_part(self, data: bytes) -> bytes:
        decompressor = self._decompressor
        if decompressor.eof:
            # Another member may follow (RFC 1952 section 2.2). Other data is ignored, as by gzip itself.
            self._rest = self._rest or data
            if self._rest.startswith(_MEMBER_START):
                data, self._rest = self._rest, b""
                decompressor = self._decompressor = zlib.decompressobj(_GZIP_FORMAT)
        try:
            part = b"" if decompressor.eof else decompressor.decompress(decompressor.unconsumed_tail + data, CHUNK_SIZE)
        except zlib.error as error:
            raise ConnectionLost(f"the response is not valid gzip: {error}") from error
        self._rest = self._rest or decompressor.unused_data
        self._has_more = self._rest.startswith(_MEMBER_START) if decompressor.eof else len(part) == CHUNK_SIZE
        self.ended = self._body.ended and not self._has_more
        if self.ended and not decompressor.eof:
            raise ConnectionLost("the response ends before the end of its gzip data")
        return part


class Decompressor:
    """The filter."""

    __slots__ = ("_advertise",)

    def __init__(self, specification: ResponseDecompression) -> None:
        self._advertise = specification.advertise

    async def __call__(self, exchange: Exchange, next: Next) -> Response:
        if self._advertise and b"accept-encoding" not in signed_headers(exchange.request):
            accepted = _codings(exchange.request.headers, b"accept-encoding")
            others = (each for each in accepted if each.partition(b";")[0].rstrip().lower() != _GZIP)
            exchange.request.headers.set(b"accept-encoding", b",".join((*others, _GZIP)))
        response = await next(exchange)
        head = response.head
        codings = [each.lower() for each in _codings(head.headers, b"content-encoding")]
        # A part of a body (206) cannot be decompressed.
        if codings == [_GZIP] and not (response.body.ended or head.status == 206 or forbids_changes(head.headers)):
            head.headers.remove(b"content-encoding")
            head.length = None
            response.body = DecompressedBody(response.body)
        return response


def _codings(headers: Headers, name: bytes) -> list[bytes]:
    return [coding for each in (headers.get(name) or b"").split(b",") if (coding := each.strip())]
