"""Detects the protocol of a new connection from its first bytes: TLS with its ClientHello, HTTP/1, HTTP/2 or unknown.

Rules of this file: no input raises an exception; every input has a result; ``NeedMore`` is returned only while more
bytes could change the result; ambiguous data is ``Opaque``.

The results are those of Envoy 1.40 (``tls_inspector``, ``http_inspector``): server names are converted to lower case.
Any valid request line is HTTP/1, with any method, and with or without a version, so that the HTTP side can respond.
First messages of other protocols are not HTTP.

The detection reads the ClientHello itself, because the filter chain and the TLS context must be known before the
handshake. OpenSSL's own callback for server names can change the certificate, but not whether a client certificate is
required.
"""

from __future__ import annotations

import re
import struct

import attrs

from meshd.net.abc import Connection

# Detects the protocol of a connection by its first bytes: TLS, HTTP/1, HTTP/2 or unknown.

KIB = 1024

MAX_HELLO = 16 * KIB
"""A longer ClientHello is treated as unknown. Envoy's tls_inspector reads 16 KiB."""
MAX_RECORD = 16 * KIB + 256
"""RFC 8446, section 5.2: the maximum size of a record."""
MAX_FRAGMENTS = 16
"""Maximum number of records in a ClientHello. Each check costs time for every record, and a client could put a single
byte into each."""
MAX_LINE = 8 * KIB
"""Length after which an incomplete request line is treated as HTTP/1. The limit of the HTTP codec then refuses it."""

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
"""RFC 9113, section 3.4."""

_HANDSHAKE = 22
_CLIENT_HELLO = 1
_SERVER_NAME, _SUPPORTED_GROUPS, _ALPN, _SUPPORTED_VERSIONS = 0, 10, 16, 43
_EXTENSION = struct.Struct(">HH")
"""The type and the length of an extension."""
_HOST_NAME = re.compile(rb"[A-Za-z0-9._*-]{1,255}")
_TOKEN = rb"[!#$%&'*+.^_`|~0-9A-Za-z-]+"
_REQUEST_LINE = re.compile(
    rb"(?:\r?\n)*"
    + _TOKEN
    + rb" (?:[/*]|[A-Za-z][A-Za-z0-9+.-]*://|(?<=CONNECT )[^ ])[^ \x00-\x1f\x7f]*(?: HTTP/[0-9]\.[0-9])?\r?\n"
)
_OLD = (b" HTTP/1.0\r\n", b" HTTP/1.0\n")
_LINE_SO_FAR = re.compile(rb"(?:\r?\n)*\r?(?:" + _TOKEN + rb"(?: [^\x00-\x1f\x7f]*\r?)?)?")


@attrs.frozen
class ClientHello:
    """The values in a TLS ClientHello.

    ``server_name`` is in lower case, "" when there is none. ``versions`` are the numbers in the message (0x0304 is
    TLS 1.3), in the client's order.
    """

    server_name: str = ""
    alpn: tuple[str, ...] = ()
    versions: tuple[int, ...] = ()
    curves: bytes = attrs.field(default=b"", eq=False)
    """The elliptic curves as in the message, two bytes for each. Only ``certs/tls/curves.py`` needs them, so they are
    neither checked nor compared."""


@attrs.frozen
class Tls:
    """A ClientHello."""

    hello: ClientHello


@attrs.frozen
class Http1:
    """A request line. ``old`` for HTTP/1.0."""

    old: bool = False


@attrs.frozen
class Http2Preface:
    """HTTP/2 without TLS, with prior knowledge."""


@attrs.frozen
class Opaque:
    """An unknown protocol."""


@attrs.frozen
class NeedMore:
    """There are too few bytes to decide."""


Verdict = Tls | Http1 | Http2Preface | Opaque | NeedMore


def classify(data: bytes, *, tls: bool, http: bool) -> Verdict:
    """Detect the protocol of ``data``.

    Args:
        data: All received data.
        tls: Whether to detect TLS.
        http: Whether to detect HTTP.
    """
    if not (tls or http):
        return Opaque()
    if not data:
        return NeedMore()
    if data[0] == _HANDSHAKE:
        return _classify_tls(data) if tls else Opaque()
    return _classify_http(data) if http else Opaque()


def _classify_http(data: bytes) -> Verdict:
    if data.startswith(PREFACE):
        return Http2Preface()
    if PREFACE.startswith(data):
        return NeedMore()
    if data.startswith(b"PRI * HTTP/2"):
        return Opaque()
    if line := _REQUEST_LINE.match(data):
        return Http1(old=line[0].endswith(_OLD))
    if _LINE_SO_FAR.fullmatch(data) is None:
        return Opaque()
    if len(data) < MAX_LINE:
        return NeedMore()
    return Http1() if _REQUEST_LINE.match(data.rstrip(b"\r") + b"\n") else Opaque()


def _classify_tls(data: bytes) -> Verdict:
    """Combine the records of the handshake message, and then parse it."""
    message = b""
    at = 0
    for _ in range(MAX_FRAGMENTS):
        header = data[at : at + 5]
        # Clients send 0x0300 to 0x0304. RFC 8446 says that the value must be ignored.
        if (header[0:1] or b"\x16") != b"\x16" or (header[1:2] or b"\x03") != b"\x03":
            return Opaque()
        if len(header) < 5:
            return NeedMore()
        length = int.from_bytes(header[3:5])
        if not 0 < length <= MAX_RECORD:
            return Opaque()
        message += data[at + 5 : at + 5 + length]
        verdict = _read_message(message)
        if not isinstance(verdict, NeedMore):
            return verdict
        at += 5 + length
        if at > len(data):
            return verdict
    return Opaque()


def _read_message(message: bytes) -> Verdict:
    if message[:1] not in (b"", bytes([_CLIENT_HELLO])):
        return Opaque()
    if len(message) < 4:
        return NeedMore()
    length = int.from_bytes(message[1:4])
    if length > MAX_HELLO:
        return Opaque()
    if len(message) < 4 + length:
        return NeedMore()
    try:
        return Tls(_read_hello(_Reader(message[4 : 4 + length])))
    except _Malformed:
        return Opaque()


def _read_hello(reader: _Reader) -> ClientHello:
    """RFC 8446, section 4.1.2."""
    legacy_version = reader.number(2)
    reader.take(32)  # random
    reader.vector(1)  # session id
    reader.vector(2)  # cipher suites
    reader.vector(1)  # compression methods
    extensions = _read_extensions(reader.vector(2) if reader.left else b"")
    if reader.left:
        raise _Malformed
    name, alpn, versions = extensions.get(_SERVER_NAME), extensions.get(_ALPN), extensions.get(_SUPPORTED_VERSIONS)
    return ClientHello(
        "" if name is None else _read_server_name(_Reader(_Reader(name).vector(2))),
        () if alpn is None else _read_alpn(_Reader(_Reader(alpn).vector(2))),
        (legacy_version,) if versions is None else _read_versions(_Reader(_Reader(versions).vector(1))),
        extensions.get(_SUPPORTED_GROUPS, b"")[2:],
    )


def _read_extensions(data: bytes) -> dict[int, bytes]:
    """The body of each extension, by its type. RFC 8446, section 4.2, allows each type only once."""
    found: dict[int, bytes] = {}
    end, size = 0, len(data)
    while end + _EXTENSION.size <= size:
        kind, length = _EXTENSION.unpack_from(data, end)
        if kind in found:
            raise _Malformed
        start = end + _EXTENSION.size
        end = start + length
        found[kind] = data[start:end]
    if end != size:
        raise _Malformed
    return found


def _read_server_name(names: _Reader) -> str:
    """RFC 6066, section 3: at most one name of each type, and only one type exists."""
    found = ""
    while names.left:
        kind, value = names.number(1), names.vector(2)
        if kind == 0:
            if found or not _HOST_NAME.fullmatch(value):
                raise _Malformed
            # Some clients send the dot at the end of the name, although the RFC forbids it.
            found = value.decode("ascii").lower().removesuffix(".")
    return found


def _read_alpn(names: _Reader) -> tuple[str, ...]:
    """RFC 7301, section 3.1. Names that are not ASCII are GREASE (RFC 8701)."""
    found: list[str] = []
    while names.left:
        value = names.vector(1)
        if not value:
            raise _Malformed
        if value.isascii():
            found.append(value.decode("ascii"))
    return tuple(found)


def _read_versions(versions: _Reader) -> tuple[int, ...]:
    found: list[int] = []
    while versions.left:
        version = versions.number(2)
        if version >> 8 in (0x02, 0x03):  # the others are GREASE
            found.append(version)
    return tuple(found)


class _Malformed(Exception):  # used only in this file
    """The bytes are not a valid ClientHello."""


class _Reader:
    """Reads numbers and vectors of TLS from bytes."""

    __slots__ = ("_at", "_data")

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = 0

    @property
    def left(self) -> int:
        """The number of unread bytes."""
        return len(self._data) - self._at

    def take(self, count: int) -> bytes:
        """The next ``count`` bytes."""
        taken = self._data[self._at : self._at + count]
        if len(taken) < count:
            raise _Malformed
        self._at += count
        return taken

    def number(self, size: int) -> int:
        """An unsigned integer of ``size`` bytes."""
        return int.from_bytes(self.take(size))

    def vector(self, size: int) -> bytes:
        """The bytes of a vector, after its length of ``size`` bytes."""
        return self.take(self.number(size))


# Reads the first bytes of a connection to detect its protocol, and then puts them back.

MAX_BYTES = 64 * KIB
"""Maximum bytes, as for Envoy's ``http_inspector`` and ``tls_inspector``."""


@attrs.frozen
class Sniffed:
    """The result of the detection. ``Sniffed()`` is a connection of an unknown protocol.

    Attributes:
        hello: The ClientHello; None without TLS.
        protocol: Without TLS: ``http/1.1``, ``h2c`` or "".
        old: Whether it is HTTP/1.0.
        ended: Whether the peer ended its stream before the protocol was clear.
    """

    hello: ClientHello | None = None
    protocol: str = ""
    old: bool = False
    ended: bool = False

    @property
    def transport_protocol(self) -> str:
        """``tls`` or ``raw_buffer``, as in ``FilterChainMatch``."""
        return "raw_buffer" if self.hello is None else "tls"

    @property
    def application_protocols(self) -> tuple[str, ...]:
        """With TLS, the ALPN protocols of the client; otherwise the detected protocol."""
        if self.hello is not None:
            return self.hello.alpn
        return (self.protocol,) if self.protocol else ()

    @property
    def server_name(self) -> str:
        """The server name (SNI) in lower case, or ""."""
        return self.hello.server_name if self.hello is not None else ""


async def inspect(connection: Connection, *, tls: bool, http: bool, max_bytes: int = MAX_BYTES) -> Sniffed:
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
    ended = False
    try:
        while isinstance(verdict := classify(data, tls=tls, http=http), NeedMore):
            if len(data) >= max_bytes:
                verdict = Opaque()
                break
            piece = await connection.receive()
            if not piece:
                ended = True
                break
            data += piece
    finally:
        if data:
            connection.unread(data)
    return _sniffed(verdict, ended=ended)


def inspect_nowait(connection: Connection, *, tls: bool, http: bool) -> Sniffed | None:
    """The same as ``inspect``, for the data that has already arrived. None if more data is needed."""
    data = connection.receive_nowait()
    if not data:
        return None
    connection.unread(data)
    verdict = classify(data, tls=tls, http=http)
    return None if isinstance(verdict, NeedMore) else _sniffed(verdict, ended=False)


def _sniffed(verdict: Verdict, *, ended: bool) -> Sniffed:
    match verdict:
        case Tls(hello):
            return Sniffed(hello)
        case Http1(old):
            return Sniffed(protocol="http/1.1", old=old)
        case Http2Preface():
            return Sniffed(protocol="h2c")
        case _:
            return Sniffed(ended=ended)
