"""How bodies are delimited: complete bodies, a declared length, chunked encoding, and bodies that end with the connection. Pure.

Chunked bodies exist only in HTTP/1.1.

A decoder receives the data of the connection and returns the bytes of the body. When it has ``ended``, ``rest``
contains the data after the body. No objects are created for single chunks, and the data of small chunks that arrive
together is returned together.

Source: RFC 9112 sections 6 and 7. The decoders refuse everything that the RFC only tolerates.
"""

from __future__ import annotations

import re
from string import hexdigits
from typing import Final, Protocol

from meshd.errors import ConnectionLost, ProtocolError
from meshd.net.http.h1.repair import repair_lines
from meshd.net.http.headers import Headers
from meshd.net.http.limits import HttpLimits
from meshd.net.http.validation import TOKEN, keeps_trailer, refuse_trailers


class WholeBody:
    """A body that arrived completely with its head (``Body``)."""

    __slots__ = ("_data", "ended", "received")
    trailers: Headers | None = None

    def __init__(self, data: bytes) -> None:
        self._data = data
        self.ended = False
        self.received = 0

    async def receive(self) -> bytes:
        return self.receive_nowait()

    def receive_nowait(self) -> bytes:
        if self.ended:
            return b""
        self.ended = True
        data = self._data
        self.received = len(data)
        return data

    def is_complete(self) -> bool:
        """Always True."""
        return True


class NoBody:
    """The body of a message without one, or of a message whose head has not arrived yet."""

    __slots__ = ()
    ended = True
    received = 0
    trailers: Headers | None = None

    async def receive(self) -> bytes:
        """Returns nothing."""
        return b""

    def receive_nowait(self) -> bytes:
        """Returns nothing."""
        return b""

    def is_complete(self) -> bool:
        """Always True."""
        return True


EMPTY_BODY: Final = NoBody()


def whole_body(data: bytes) -> WholeBody | NoBody:
    """A complete body with these bytes and no trailers."""
    return WholeBody(data) if data else EMPTY_BODY


class Encoder:
    """Adds the framing to one body. This base class adds none."""

    __slots__ = ()

    def encode(self, data: bytes, *, end: bool) -> bytes:
        """The data to send for these bytes of the body; b"" for nothing.

        Raises:
            ValueError: the body does not have the declared length.
        """
        del end
        return data

    def encode_trailers(self, trailers: Headers) -> bytes:
        """The data that ends the body with trailers (dropped where the protocol does not allow them)."""
        del trailers
        return self.encode(b"", end=True)


class LengthEncoder(Encoder):
    """A body with a declared length.

    With another length, the connection ends, so that the body never looks complete.
    """

    __slots__ = ("remaining",)

    def __init__(self, length: int) -> None:
        self.remaining = length

    def encode(self, data: bytes, *, end: bool) -> bytes:
        self.remaining -= len(data)
        if self.remaining < 0 or (end and self.remaining):
            raise ValueError(f"the body does not have the declared length ({self.remaining:+d} bytes left)")
        return data

    def count_spliced(self, size: int) -> None:
        """The kernel sends this number of bytes of the body. They never include its last byte.

        Raises:
            ValueError: the body has fewer bytes left.
        """
        if size >= self.remaining:
            raise ValueError(f"the body is longer than declared ({size - self.remaining:+d} bytes)")
        self.remaining -= size


class PlainEncoder(Encoder):
    """A body that ends with the stream, and the data of a tunnel."""

    __slots__ = ()


class NoBodyEncoder(Encoder):
    """A response without a body, whatever the caller sends: for HEAD, 204 and 304."""

    __slots__ = ()

    def encode(self, data: bytes, *, end: bool) -> bytes:
        del data, end
        return b""


NO_BODY: Final = 0
LENGTH: Final = 1
CHUNKED: Final = 2
UNTIL_CLOSE: Final = 3

LAST_CHUNK: Final = b"0\r\n\r\n"

_BEFORE_SIZE: Final = 0
_AFTER_DATA: Final = -1
_IN_TRAILERS: Final = -2

_MAX_SIZE_DIGITS: Final = 16
"""Enough for 64-bit numbers."""
_HEX_VALUES: Final = bytes([int(chr(byte), 16) if chr(byte) in hexdigits else 16 for byte in range(256)])
# The extension must not contain control characters. Spaces before an extension are part of the grammar (RFC 9112 section
# 7.1.1). Some servers add spaces at the end of the line.
_EXTENSION: Final = re.compile(rb"[\t ]*+(?>;[\t\x20-\x7e\x80-\xff]*+)?+")
_CHUNK_LINE_START: Final = re.compile(rb"[0-9A-Fa-f]{0,16}|[0-9A-Fa-f]{1,16}[\t ]*+(?:;[\t\x20-\x7e\x80-\xff]*+)?\r?")
_TRAILERS: Final = re.compile(rb"(?>" + TOKEN + rb"++:[\t\x20-\x7e\x80-\xff]*+\r\n)*+\r\n")
_TRAILERS_START: Final = re.compile(rb"[\t\x20-\x7e\x80-\xff\r\n]*+")


class Decoder(Protocol):
    """Removes the framing of one body."""

    ended: bool
    rest: bytes
    """The data after the body. Only valid when the body has ended."""
    trailers: Headers | None

    def feed(self, data: bytes) -> bytes:
        """The bytes of the body in ``data`` (which is not empty); b"" when it contains only framing.

        Raises:
            ProtocolError: with status 400: the framing is invalid.
        """
        ...

    def feed_end(self) -> None:
        """The connection has ended.

        Raises:
            ConnectionLost: the body is incomplete.
        """
        ...


def truncation_error() -> ConnectionLost:
    """The connection has ended before the end of the body."""
    return ConnectionLost("the connection ended in the middle of a body")


class UntilCloseDecoder:
    """A body that ends with the connection (only responses); also the data of a tunnel."""

    __slots__ = ("ended", "rest", "trailers")

    def __init__(self) -> None:
        self.ended = False
        self.rest = b""
        self.trailers: Headers | None = None

    def feed(self, data: bytes) -> bytes:
        return data

    def feed_end(self) -> None:
        self.ended = True


class ChunkedDecoder:
    """A chunked body, read strictly.

    ``_left`` is the number of missing bytes inside a chunk, and otherwise ``_BEFORE_SIZE``, ``_AFTER_DATA`` or
    ``_IN_TRAILERS``. ``_held`` contains an incomplete line until the rest arrives.
    """

    __slots__ = ("_extension_bytes", "_held", "_is_request", "_left", "_limits", "ended", "rest", "trailers")

    def __init__(self, limits: HttpLimits, *, is_request: bool = True) -> None:
        self._limits = limits
        self._is_request = is_request
        self._left = _BEFORE_SIZE
        self._held = b""
        self._extension_bytes = 0
        self.ended = False
        self.rest = b""
        self.trailers: Headers | None = None

    def feed(self, data: bytes) -> bytes:
        if self._held:
            data, self._held = self._held + data, b""
        pieces: list[bytes] = []
        offset, size = 0, len(data)
        while offset < size and not self.ended:
            left = self._left
            if left > 0:
                piece = data[offset : offset + left]
                pieces.append(piece)
                offset += len(piece)
                self._left = left - len(piece) or _AFTER_DATA
            elif left == _AFTER_DATA:
                if data[offset : offset + 2] == b"\r\n":
                    offset += 2
                    self._left = _BEFORE_SIZE
                elif data[offset:] == b"\r":
                    break
                else:
                    raise _framing_error("a chunk is longer than its size")
            else:
                end = self._read_trailers(data, offset) if left == _IN_TRAILERS else self._read_size_line(data, offset)
                if end < 0:
                    break
                offset = end
        if self.ended:
            self.rest = data[offset:]
        else:
            self._held = data[offset:]
        return pieces[0] if len(pieces) == 1 else b"".join(pieces)

    def _read_size_line(self, data: bytes, start: int) -> int:
        """The index after the size line of a chunk; -1 while it is incomplete."""
        size, offset, last = 0, start, min(len(data), start + _MAX_SIZE_DIGITS)
        while offset < last and (digit := _HEX_VALUES[data[offset]]) < 16:
            size = size * 16 + digit
            offset += 1
        extension = 0
        if data[offset : offset + 2] != b"\r\n" and (found := _EXTENSION.match(data, offset)) is not None:
            extension = found.end() - offset
        end = offset + extension + 2
        if offset == start or data[end - 2 : end] != b"\r\n":
            self._check_start_of_line(data, start)
            return -1
        self._begin_chunk(size, extension)
        return end

    def _begin_chunk(self, size: int, extension: int) -> None:
        if extension:
            self._extension_bytes += extension
            if extension > self._limits.max_chunk_line or self._extension_bytes > self._limits.max_chunk_extensions:
                raise _framing_error("the body has too many chunk extensions")
        if self._extension_bytes:
            # Uploads to S3 have a signature in each chunk. Only extensions without data are an attack.
            self._extension_bytes = max(0, self._extension_bytes - 2 * (size + 1))
        self._left = size or _IN_TRAILERS

    def _check_start_of_line(self, data: bytes, offset: int) -> None:
        if len(data) - offset > self._limits.max_chunk_line:
            raise _framing_error("a chunk-size line is too long")
        if _CHUNK_LINE_START.fullmatch(data, offset) is None:
            raise _framing_error("a chunk size is invalid")

    def _read_trailers(self, data: bytes, offset: int) -> int:
        """The index after the trailers; -1 while they are incomplete."""
        if data[offset : offset + 2] == b"\r\n":
            self.ended = True
            return offset + 2
        blank = data.find(b"\r\n\r\n", offset)
        end = blank + 4 if blank >= 0 else len(data)
        lines = data.count(b"\n", offset, end) - (blank >= 0)
        if end - offset > self._limits.max_trailers or lines > self._limits.max_headers:
            raise ProtocolError("the body has too many trailers", status=431, detail="http1.trailers_too_large")
        if blank < 0:
            if self._is_request and _TRAILERS_START.fullmatch(data, offset) is None:
                raise _framing_error("a trailer has a control character")
            return -1
        block = data[offset : blank + 4]
        if not self._is_request and _TRAILERS.fullmatch(block) is None:
            block = b"\r\n".join([*repair_lines(block[:-2]), b"", b""])
        if _TRAILERS.fullmatch(block) is None:
            raise _framing_error("a trailer is invalid")
        self.trailers = self._forwarded_trailers(Headers(block[:-2]))
        self.ended = True
        return blank + 4

    def _forwarded_trailers(self, received: Headers) -> Headers:
        trailers = Headers()
        for index, name in enumerate(received.names):
            if keeps_trailer(name, is_request=self._is_request):
                trailers.put(name, received.lines[index])
        return trailers

    def feed_end(self) -> None:
        if not self.ended:
            raise truncation_error()


def _framing_error(problem: str) -> ProtocolError:
    return ProtocolError(problem, detail="http1.codec_error")


class ChunkedEncoder(Encoder):
    """A chunked body. Each piece becomes a chunk."""

    __slots__ = ()

    def encode(self, data: bytes, *, end: bool) -> bytes:
        if not data:
            return LAST_CHUNK if end else b""
        return b"%x\r\n%b\r\n0\r\n\r\n" % (len(data), data) if end else b"%x\r\n%b\r\n" % (len(data), data)

    def encode_trailers(self, trailers: Headers) -> bytes:
        block = trailers.render()
        refuse_trailers(block)
        return b"0\r\n" + block + b"\r\n"
