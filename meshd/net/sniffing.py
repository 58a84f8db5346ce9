"""Detects the protocol of a new connection from its first bytes: TLS with its ClientHello, HTTP/1, HTTP/2 or unknown.

Rules of this file: no input raises an exception; every input has a result; None is returned only while more
bytes could change the result; ambiguous data is ``OPAQUE``.

The results are those of Envoy 1.40 (``tls_inspector``, ``http_inspector``): server names are converted to lower case.
But Envoy takes some commands of other protocols for HTTP, such as ``CONNECT {}`` of NATS. Here a line without a version
is HTTP only with a usual method and a path. A malformed line that a lenient server would accept is HTTP, too, so that it
does not get past the filters.

The detection reads the ClientHello itself, because the filter chain and the TLS context must be known before the
handshake. OpenSSL's own callback for server names can change the certificate, but not whether a client certificate is
required.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

from meshd.errors import ConnectionLost
from meshd.net.abc import Connection
from meshd.units import KIB

MAX_HELLO_SIZE: Final = 16 * KIB
"""A longer ClientHello is treated as unknown. Envoy's tls_inspector reads 16 KiB."""
MAX_RECORD_SIZE: Final = 16 * KIB + 256
"""RFC 8446, section 5.2: the maximum size of a record."""
MAX_FRAGMENTS: Final = 16
"""Maximum number of records in a ClientHello. Each check costs time for every record, and a client could put a single
byte into each."""
MAX_LINE_SIZE: Final = 8 * KIB
"""Length after which an incomplete request line is treated as HTTP/1. The limit of the HTTP codec then refuses it."""

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
"""RFC 9113, section 3.4."""

_HANDSHAKE: Final = 22
_CLIENT_HELLO: Final = 1
_SERVER_NAME: Final = 0
_SUPPORTED_GROUPS: Final = 10
_ALPN: Final = 16
_SUPPORTED_VERSIONS: Final = 43
_HOST_NAME: Final = re.compile(rb"[A-Za-z0-9._*-]{1,255}")
_TOKEN: Final = rb"[!#$%&'*+.^_`|~0-9A-Za-z-]+"
_SPACE: Final = rb"[ \t\v\f\r\x1c-\x1f\x85\xa0]"
"""RFC 9112, section 3: a server may accept the first five between the words of a request line, and around it. Python's
``http.server`` also accepts the others."""
_BLANK: Final = rb"[\s\x1c-\x1f\x85\xa0]"
_TARGET: Final = rb"(?:\S++|[^\s\x1c-\x1f\x85\xa0]++)"
_USUAL_METHODS: Final = (b"GET", b"HEAD", b"POST", b"PUT", b"DELETE", b"PATCH", b"OPTIONS", b"TRACE")
_METHOD: Final = rb"(?:" + b"|".join(_USUAL_METHODS) + rb")" + _SPACE + rb"++"
_PATH: Final = rb"(?:/|[A-Za-z][A-Za-z0-9+.-]*+://)"
"""nginx and Node.js ignore the scheme of a URL."""
_VERSION: Final = rb"(?i:HTTP)/[0-9+-]"
_REQUEST_LINE: Final = re.compile(
    rb"%b*+(?:%b)\n"
    % (
        _BLANK,
        b"|".join(
            (
                _TOKEN + _SPACE + rb"++" + _TARGET + _SPACE + rb"++" + _VERSION + rb"[^\n]*+",
                _METHOD + rb"(?>[^\n]*?" + _SPACE + _VERSION + rb")[^\n]*+",
                _METHOD + _PATH + rb"\S*+" + _SPACE + rb"*+",
                # Node.js serves these as HTTP. RTSP's own methods have no plain path.
                rb"(?:(?:GET|POST) ++|" + _TOKEN + rb" ++/)\S*+ ++(?:RTSP|ICE)/[^\n]*+",
            )
        ),
    )
)
_HTTP10_ENDINGS: Final = (b" HTTP/1.0\r\n", b" HTTP/1.0\n")
_PARTIAL_REQUEST_LINE: Final = re.compile(
    _BLANK + rb"*+(?:" + _METHOD + rb"[^\n]*+|" + _TOKEN + rb"(?:" + _SPACE + rb"[^\x00-\x08\n\x0e-\x1b\x7f]*+)?)?"
)
_LONG_REQUEST_LINE: Final = re.compile(
    rb"%b{64}|%b*+(?:%b|%b(?:%b{64}|%b++%b))" % (_BLANK, _BLANK, _METHOD, _TOKEN, _SPACE, _SPACE, _PATH)
)
"""Padding can move the rest of a request beyond ``MAX_LINE_SIZE``."""
_REQUEST_START: Final = re.compile(rb"\s*+[A-Z-]++\s++(?:/|(?i:https?)://)")


class ClientHello(NamedTuple):
    """The values in a TLS ClientHello. ``server_name`` is in lower case, "" when there is none."""

    server_name: str = ""
    alpn: tuple[str, ...] = ()
    curves: bytes = b""
    """The elliptic curves as in the message, two bytes for each. Only ``certs/tls/curves.py`` needs them, so they are
    not checked."""


class SniffResult:
    """The result of the detection.

    Args:
        hello: The ClientHello; None without TLS.
        protocols: With TLS, the ALPN protocols of the client; otherwise ``http/1.1``, ``h2c`` or nothing.
        is_http10: Whether it is HTTP/1.0.
    """

    __slots__ = ("application_protocols", "hello", "is_http10", "server_name", "transport_protocol")

    def __init__(
        self, hello: ClientHello | None = None, protocols: tuple[str, ...] = (), *, is_http10: bool = False
    ) -> None:
        self.hello: Final = hello
        self.application_protocols: Final = protocols
        self.is_http10: Final = is_http10
        self.transport_protocol: Final = "raw_buffer" if hello is None else "tls"
        """As in ``FilterChainMatch``."""
        self.server_name: Final = "" if hello is None else hello.server_name
        """The server name (SNI) in lower case, or ""."""


OPAQUE: Final = SniffResult()
"""An unknown protocol."""
UNFINISHED: Final = SniffResult()
"""A message without a line end, such as ``ruok`` of ZooKeeper. It continues as TCP, with ``relay_first_line``."""
HTTP10: Final = SniffResult(None, ("http/1.1",), is_http10=True)
HTTP11: Final = SniffResult(None, ("http/1.1",))
HTTP2: Final = SniffResult(None, ("h2c",))
"""HTTP/2 without TLS, with prior knowledge."""


def classify(data: bytes, *, tls: bool, http: bool) -> SniffResult | None:
    """Detect the protocol of ``data``. None if there are too few bytes to decide.

    Args:
        data: All received data.
        tls: Whether to detect TLS.
        http: Whether to detect HTTP.
    """
    if not (tls or http):
        return OPAQUE
    if not data:
        return None
    if data[0] == _HANDSHAKE:
        return _classify_tls(data) if tls else OPAQUE
    return _classify_http(data) if http else OPAQUE


def _classify_http(data: bytes) -> SniffResult | None:
    if data.startswith(PREFACE):
        return HTTP2
    if PREFACE.startswith(data):
        return None
    if data.startswith(b"PRI * HTTP/2"):
        return OPAQUE
    if line := _REQUEST_LINE.match(data):
        return HTTP10 if line[0].endswith(_HTTP10_ENDINGS) else HTTP11
    if _PARTIAL_REQUEST_LINE.fullmatch(data) is None:
        return OPAQUE
    if len(data) < MAX_LINE_SIZE:
        return None
    return HTTP11 if _LONG_REQUEST_LINE.match(data) else OPAQUE


def guess_protocol(data: bytes) -> SniffResult:
    """The result for a client that pauses after bytes that are too few for ``classify``."""
    if data[0] == _HANDSHAKE:
        return OPAQUE
    word = data.strip()
    begins_method = bool(word) and any(each.startswith(word) for each in (*_USUAL_METHODS, b"CONNECT", PREFACE))
    return HTTP11 if begins_method or _REQUEST_START.match(data) or _is_request(data) else UNFINISHED


def _is_request(data: bytes) -> bool:
    # Some servers take the end of the connection for a line end.
    return _REQUEST_LINE.match(data + b"\n") is not None


def _classify_tls(data: bytes) -> SniffResult | None:
    """Combine the records of the handshake message, and then parse it."""
    message = b""
    offset, size = 0, len(data)
    for _ in range(MAX_FRAGMENTS):
        # Clients send the versions 0x0300 to 0x0304. RFC 8446 says that the value must be ignored.
        if (offset < size and data[offset] != _HANDSHAKE) or (offset + 1 < size and data[offset + 1] != 3):
            return OPAQUE
        if offset + 5 > size:
            return None
        length = data[offset + 3] << 8 | data[offset + 4]
        if not 0 < length <= MAX_RECORD_SIZE:
            return OPAQUE
        message += data[offset + 5 : offset + 5 + length]
        found = _read_message(message)
        offset += 5 + length
        if found is not None or offset > size:
            return found
    return OPAQUE


def _read_message(message: bytes) -> SniffResult | None:
    if message and message[0] != _CLIENT_HELLO:
        return OPAQUE
    if len(message) < 4:
        return None
    length = message[1] << 16 | message[2] << 8 | message[3]
    if length > MAX_HELLO_SIZE:
        return OPAQUE
    if len(message) < 4 + length:
        return None
    try:
        hello = _read_hello(message, 4 + length)
    except _MalformedHello:
        return OPAQUE
    return SniffResult(hello, hello.alpn)


def _read_hello(data: bytes, end: int) -> ClientHello:
    """RFC 8446, section 4.1.2. Section 4.2 allows each type of extension only once."""
    offset = 4 + 2 + 32  # the header, the version and the random bytes
    offset = _skip_short_vector(data, offset, end)  # session id
    offset = _skip_vector(data, offset, end)  # cipher suites
    offset = _skip_short_vector(data, offset, end)  # compression methods
    if offset == end:
        return ClientHello()
    if _skip_vector(data, offset, end) != end:
        raise _MalformedHello
    offset += 2
    name, curves = "", b""
    alpn: tuple[str, ...] = ()
    seen: set[int] = set()
    while offset < end:
        start, stop = offset + 4, _skip_vector(data, offset + 2, end)
        kind = data[offset] << 8 | data[offset + 1]
        if kind in seen:
            raise _MalformedHello
        seen.add(kind)
        if kind == _SERVER_NAME:
            name = _read_server_name(data, start + 2, _skip_vector(data, start, stop))
        elif kind == _ALPN:
            alpn = _read_alpn(data, start + 2, _skip_vector(data, start, stop))
        elif kind == _SUPPORTED_GROUPS:
            # Two steps, because compiled code raises an error when a slice of bytes ends before its start.
            curves = data[start:stop][2:]
        elif kind == _SUPPORTED_VERSIONS and (_skip_short_vector(data, start, stop) - start - 1) % 2:
            raise _MalformedHello
        offset = stop
    return ClientHello(name, alpn, curves)


def _read_server_name(data: bytes, offset: int, end: int) -> str:
    """RFC 6066, section 3: at most one name of each type, and only one type exists."""
    found = ""
    while offset < end:
        stop = _skip_vector(data, offset + 1, end)
        if data[offset] == 0:
            value = data[offset + 3 : stop]
            if found or not _HOST_NAME.fullmatch(value):
                raise _MalformedHello
            # Some clients send the dot at the end of the name, although the RFC forbids it.
            found = value.decode("ascii").lower().removesuffix(".")
        offset = stop
    return found


def _read_alpn(data: bytes, offset: int, end: int) -> tuple[str, ...]:
    """RFC 7301, section 3.1. Names that are not ASCII are GREASE (RFC 8701)."""
    found: list[str] = []
    while offset < end:
        stop = _skip_short_vector(data, offset, end)
        value = data[offset + 1 : stop]
        if not value:
            raise _MalformedHello
        if value.isascii():
            found.append(value.decode("ascii"))
        offset = stop
    return tuple(found)


class _MalformedHello(Exception):
    """The bytes are not a valid ClientHello."""


def _skip_vector(data: bytes, offset: int, end: int) -> int:
    """The position after the vector at ``offset``, whose length has two bytes. The vector must not reach beyond ``end``."""
    if offset + 2 > end or (stop := offset + 2 + (data[offset] << 8 | data[offset + 1])) > end:
        raise _MalformedHello
    return stop


def _skip_short_vector(data: bytes, offset: int, end: int) -> int:
    """The same for a vector whose length has one byte."""
    if offset >= end or (stop := offset + 1 + data[offset]) > end:
        raise _MalformedHello
    return stop


MAX_SNIFFED_SIZE: Final = 64 * KIB
"""Maximum bytes, as for Envoy's ``http_inspector`` and ``tls_inspector``."""


async def inspect(connection: Connection, *, tls: bool, http: bool, max_bytes: int = MAX_SNIFFED_SIZE) -> SniffResult:
    """Read until the protocol is clear, and then put all data back.

    The caller sets the deadline, because in some protocols the server sends first, and then the client sends nothing.

    Args:
        connection: Its next ``receive`` returns the same data again.
        tls: Whether to detect TLS.
        http: Whether to detect HTTP.
        max_bytes: After this number of bytes without a result, the protocol is unknown.

    Raises:
        ConnectionLost: the peer reset the connection.

    Cancellation: the data is put back.
    """
    data = b""
    try:
        found = classify(data, tls=tls, http=http)
        while found is None and len(data) < max_bytes and (piece := await connection.receive()):
            data += piece
            found = classify(data, tls=tls, http=http)
    finally:
        if data:
            connection.unread(data)
    return found or (HTTP11 if http and _is_request(data) else OPAQUE)


def inspect_nowait(connection: Connection, *, tls: bool, http: bool) -> SniffResult | None:
    """The same as ``inspect``, for the data that has already arrived. None if more data is needed."""
    data = connection.receive_nowait()
    if not data:
        return None
    connection.unread(data)
    return classify(data, tls=tls, http=http)


async def relay_first_line(source: Connection, send: Callable[[bytes], Awaitable[None]]) -> None:
    """Forward an ``UNFINISHED`` message and the next bytes, until they can no longer become HTTP.

    Raises:
        ConnectionLost: they are a request, which must not get past the filters for HTTP. Its end has not been sent.
    """
    data = b""
    found: SniffResult | None = None
    while found is None and (piece := await source.receive()):
        data += piece
        found = _classify_http(data)
        if (found is not None and found is not OPAQUE) or _is_request(data):
            raise ConnectionLost(
                "the client paused in the middle of an unusual HTTP request line: declare the port as http"
            )
        await send(piece)
