"""The heads of requests and responses with their header lists, and the header fields of gRPC and WebSocket that need decoding. Pure.

``Headers`` keeps each line as it arrived, and its name in lower case. A search compares only names, so a long cookie
costs nothing until the head is written.

``RequestHead`` and ``ResponseHead`` have the same meaning for all HTTP versions. The codecs guarantee:

- names are compared in lower case; ``name`` arguments here are lower-case bytes;
- ``headers`` never contains ``host``, ``content-length``, ``transfer-encoding``, nor any hop-by-hop header
  (``connection`` and the headers that it names, ``keep-alive``, ``proxy-connection``, ``te`` other than ``trailers``,
  ``upgrade``, ``expect``). The fields ``authority``, ``length``, ``upgrade`` and ``expect_continue`` contain this
  information, and the codec that writes the head adds the headers for its protocol. In a response, ``host`` and
  ``expect`` are ordinary headers;
- names are tokens, and values contain no CR, LF or NUL (RFC 9110 section 5.5).

A timeout of gRPC has at most eight digits and a unit. Source: gRPC over HTTP/2.

To open a WebSocket with HTTP/1.1, a client sends a random key, and the server's response contains a value computed
from it (RFC 6455 section 4). HTTP/2 has neither (RFC 8441 section 5). Heads always have the HTTP/1.1 form: GET with
``upgrade``, and 101 to accept. So a proxy between the two versions adds the missing headers. Envoy does not add
them, and forwards them in HTTP/2. Therefore a key stays in HTTP/2, and a request with a key gets the computed value.
"""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final
from urllib.parse import unquote_to_bytes

from meshd.caches import put_or_reset

MAX_CACHED_NAMES: Final = 512
MAX_CACHED_NAME_LENGTH: Final = 64
"""The limits of each cache of header names. Clients choose the names."""

_LF: Final = 10
_CR: Final = 13
_SPACE: Final = 32
_COLON: Final = 58


def _line(name: bytes, value: bytes) -> bytes:
    """One header line.

    Raises:
        ValueError: the name or value would create more than one line. Received values are already checked; this
            protects against values from the configuration or a filter.
    """
    if _LF in value or _CR in value or 0 in value or _LF in name or _COLON in name or not name:
        raise ValueError(f"the header {name!r} has an invalid name or value")
    return b"%b: %b" % (name, value)


def value_of(line: bytes, name: bytes) -> bytes:
    """The value in a header line with this name, without the spaces around it."""
    start = len(name) + 2
    if start < len(line) and line[start - 1] == _SPACE and line[start] > _SPACE and line[-1] > _SPACE:
        return line[start:]
    return line[start - 1 :].strip(b" \t")


class NameGroups:
    """Selects headers by their names. It remembers the result for each name.

    Args:
        pattern: A regular expression for whole names in lower case. It may have a group around each alternative.
    """

    __slots__ = ("_pattern", "known")

    def __init__(self, pattern: bytes) -> None:
        self._pattern = re.compile(pattern)
        self.known: dict[bytes, int] = {}
        """The results of ``group``. Loops that run for each request look here first, which saves a call."""

    def group(self, name: bytes) -> int:
        """The number of the group that matches, or 1 for a pattern without groups. 0 if the name does not match."""
        group = self.known.get(name)
        if group is None:
            match = self._pattern.fullmatch(name)
            group = 0 if match is None else match.lastindex or 1
            if len(name) <= MAX_CACHED_NAME_LENGTH:
                put_or_reset(self.known, name, group, MAX_CACHED_NAMES)
        return group


UNDERSCORED: Final = NameGroups(rb".*_.*")
"""Many servers (CGI, WSGI) read ``x_user`` as ``x-user``."""


class Headers:
    """An ordered list of headers.

    It belongs to one exchange and must not be shared by several tasks. Only its methods may change the two lists.

    Args:
        block: Valid lines ``name: value``, each with CR LF at the end.
        lines: Valid lines without their ends, which the object owns from now on.
        names: The name of each of these lines, in lower case.
    """

    __slots__ = ("lines", "names")

    def __init__(
        self,
        block: bytes = b"",
        *,
        lines: list[bytes] | None = None,
        names: list[bytes] | None = None,
    ) -> None:
        self.lines: list[bytes] = [] if lines is None else lines
        self.names: list[bytes] = [] if names is None else names
        if block:
            self.append(block)

    @classmethod
    def of(cls, items: Iterable[tuple[bytes, bytes]]) -> Headers:
        """Create headers from (name, value) pairs."""
        headers = cls()
        for name, value in items:
            headers.add(name, value)
        return headers

    def copy(self) -> Headers:
        """An independent copy."""
        return Headers(lines=self.lines.copy(), names=self.names.copy())

    def get(self, name: bytes) -> bytes | None:
        """The value of a header. Several values are joined with ``,``, as in Envoy. None when absent."""
        position = -1
        for index, other in enumerate(self.names):
            if other == name:
                if position >= 0:
                    return b",".join(self.get_all(name))
                position = index
        return None if position < 0 else value_of(self.lines[position], name)

    def get_all(self, name: bytes) -> list[bytes]:
        """All values of a header, in order."""
        return [value_of(self.lines[index], name) for index, other in enumerate(self.names) if other == name]

    def has(self, name: bytes) -> bool:
        """The same as ``in``, which takes longer in compiled modules."""
        for other in self.names:  # A loop is faster than a generator.
            if other == name:
                return True
        return False

    def __contains__(self, name: bytes) -> bool:
        return name in self.names

    def has_any(self, groups: NameGroups) -> bool:
        """Whether any name matches."""
        for name in self.names:  # A loop is faster than a generator.
            if groups.group(name):
                return True
        return False

    def add(self, name: bytes, value: bytes) -> None:
        """Append a line.

        Raises:
            ValueError: the value contains CR, LF or NUL.
        """
        self.put(name.lower(), _line(name, value))

    def put(self, name: bytes, line: bytes) -> None:
        """Append a valid line without its end. ``name`` is its name in lower case."""
        self.lines.append(line)
        self.names.append(name)

    def append(self, block: bytes) -> None:
        """Append valid lines, each with CR LF at the end."""
        lines = block.split(b"\r\n")
        lines.pop()
        for line in lines:
            self.put(line.partition(b":")[0].lower(), line)

    def extend(self, headers: Headers) -> None:
        """Append all lines of other headers."""
        self.lines.extend(headers.lines)
        self.names.extend(headers.names)

    def set(self, name: bytes, value: bytes) -> None:
        """Replace all lines with this name by one at the end.

        Raises:
            ValueError: the value contains CR, LF or NUL.
        """
        self.remove(name)
        self.add(name, value)

    def remove(self, name: bytes) -> None:
        """Remove all lines with this name."""
        if self.has(name):
            names = self.names
            for index in range(len(names) - 1, -1, -1):
                if names[index] == name:
                    names.pop(index)
                    self.lines.pop(index)

    def cut(self, groups: NameGroups) -> None:
        """Remove all lines whose names match."""
        names = self.names
        for index in range(len(names) - 1, -1, -1):
            if groups.group(names[index]):
                names.pop(index)
                self.lines.pop(index)

    def take(self, groups: NameGroups) -> dict[int, bytes]:
        """Remove all lines whose names match, and return their values as ``sort`` does."""
        values: dict[int, bytes] = {}
        names, cache = self.names, groups.known
        for index in range(len(names) - 1, -1, -1):
            if cache.get(names[index]) != 0 and (group := groups.group(names[index])):
                value, after = value_of(self.lines.pop(index), names.pop(index)), values.get(group)
                values[group] = b"%b,%b" % (value, after) if value and after else after or value
        return values

    def sort(self, groups: NameGroups) -> dict[int, bytes]:
        """The values of several headers by their groups.

        Several values of one group are joined with ``,``, without empty ones, as in Envoy.
        """
        values: dict[int, bytes] = {}
        cache = groups.known
        for index, name in enumerate(self.names):
            if cache.get(name) != 0 and (group := groups.group(name)):
                value, before = value_of(self.lines[index], name), values.get(group)
                if not before:
                    values[group] = value
                elif value:
                    values[group] = b"%b,%b" % (before, value)
        return values

    def items(self) -> Iterator[tuple[bytes, bytes]]:
        """Pairs (lower-case name, value) in order. Later changes do not affect them."""
        return iter([(name, value_of(self.lines[index], name)) for index, name in enumerate(self.names)])

    def render(self) -> bytes:
        """The HTTP/1.1 lines, without the blank line at the end."""
        return b"\r\n".join([*self.lines, b""])

    def message(self, start: bytes, framing: bytes, data: bytes) -> bytes:
        """An HTTP/1.1 message with these headers.

        Args:
            start: The lines before the headers, without the last CR LF.
            framing: The lines after them, each with CR LF at the end.
            data: The bytes after the head.
        """
        return b"\r\n".join([start, *self.lines, framing, data])

    def __len__(self) -> int:
        return len(self.lines)

    def __bool__(self) -> bool:
        return True

    def __repr__(self) -> str:
        return f"<Headers {list(self.items())!r}>"


class RequestHead:
    """The head of a request.

    ``target`` is in origin-form (``/path?query``), ``*`` or, for CONNECT, empty. ``authority`` is Host or
    ``:authority`` as sent (with port, case unchanged), b"" when there was none (HTTP/1.0). ``length`` is the size of
    the body in bytes: 0 for no body, None when the size is unknown. ``version`` is ``HTTP/1.0``, ``HTTP/1.1`` or
    ``HTTP/2``. ``secrets`` names headers that HTTP/2 must not put into compression tables, because their sender
    requested this. ``has_length`` is whether the sender wrote Content-Length, which matters for an empty body: a
    signature may cover the header. It is None for a head that was not received.
    """

    __slots__ = (
        "authority",
        "claims",
        "dropped_upgrade",
        "expect_continue",
        "has_length",
        "headers",
        "length",
        "method",
        "raw",
        "scheme",
        "secrets",
        "target",
        "upgrade",
        "version",
    )

    claims: Mapping[str, Any]
    """The content of a verified token of the request. Set by the filter that verified it. Most requests have none."""

    def __init__(
        self,
        method: bytes,
        target: bytes,
        authority: bytes = b"",
        headers: Headers | None = None,
        *,
        length: int | None = 0,
        has_length: bool | None = None,
        scheme: bytes = b"http",
        version: str = "HTTP/1.1",
        upgrade: bytes = b"",
        expect_continue: bool = False,
        secrets: tuple[bytes, ...] = (),
    ) -> None:
        self.method = method
        self.target = target
        self.authority = authority
        self.headers = headers if headers is not None else Headers()
        self.length = length
        self.has_length = has_length
        self.scheme = scheme
        self.version = version
        self.upgrade = upgrade
        self.dropped_upgrade = b""
        """The value of an Upgrade header that is not forwarded."""
        self.raw = b""
        """The received head of HTTP/1, with the headers of the connection. A proxy drops it before its filters."""
        self.expect_continue = expect_continue
        self.secrets = secrets

    @property
    def path(self) -> bytes:
        """The target without its query."""
        return self.target.partition(b"?")[0]

    @property
    def query(self) -> bytes:
        """The part after the first ``?``; b"" without one."""
        return self.target.partition(b"?")[2]

    def copy(self) -> RequestHead:
        """An independent copy, which one attempt can change and send."""
        return RequestHead(
            self.method,
            self.target,
            self.authority,
            self.headers.copy(),
            length=self.length,
            has_length=self.has_length,
            scheme=self.scheme,
            version=self.version,
            upgrade=self.upgrade,
            expect_continue=self.expect_continue,
            secrets=self.secrets,
        )

    def __repr__(self) -> str:
        return f"<RequestHead {self.method!r} {self.authority!r} {self.target!r}>"


class ResponseHead:
    """The head of a response.

    ``length``, ``has_length`` and ``secrets`` are as in ``RequestHead``. For a response to HEAD, or a 304, ``length``
    is the declared Content-Length (None without one), although no body follows. ``reason`` is the reason phrase of
    HTTP/1.1. ``idle_timeout`` is the ``timeout`` of its Keep-Alive header, in seconds; -1 without one.
    """

    __slots__ = ("has_length", "headers", "idle_timeout", "length", "reason", "secrets", "status", "upgrade", "version")

    def __init__(
        self,
        status: int,
        headers: Headers | None = None,
        *,
        length: int | None = 0,
        has_length: bool | None = None,
        reason: bytes = b"",
        version: str = "HTTP/1.1",
        upgrade: bytes = b"",
        secrets: tuple[bytes, ...] = (),
    ) -> None:
        self.status = status
        self.headers = headers if headers is not None else Headers()
        self.length = length
        self.has_length = has_length
        self.reason = reason
        self.idle_timeout = -1
        self.version = version
        self.upgrade = upgrade
        self.secrets = secrets

    def copy(self) -> ResponseHead:
        """An independent copy."""
        return ResponseHead(
            self.status,
            self.headers.copy(),
            length=self.length,
            has_length=self.has_length,
            reason=self.reason,
            version=self.version,
            upgrade=self.upgrade,
            secrets=self.secrets,
        )

    def __repr__(self) -> str:
        return f"<ResponseHead {self.status}>"


GRPC_TIMEOUT: Final = b"grpc-timeout"
_MAX_TIMEOUT_DIGITS: Final = 8
_MAX_STATUS_DIGITS: Final = 8
_SECONDS_BY_UNIT: Final = {
    ord("H"): 3600.0,
    ord("M"): 60.0,
    ord("S"): 1.0,
    ord("m"): 1e-3,
    ord("u"): 1e-6,
    ord("n"): 1e-9,
}
_MAX_TIMEOUT_VALUE: Final = 99_999_999
_ZERO: Final = 48


def read_grpc_timeout(headers: Headers) -> float | None:
    """The timeout of a client in seconds. None when it is missing or invalid (as in Envoy)."""
    value = headers.get(GRPC_TIMEOUT)
    if value is None or not 1 < len(value) <= _MAX_TIMEOUT_DIGITS + 1:
        return None
    number = 0
    for index in range(len(value) - 1):
        digit = value[index] - _ZERO
        if not 0 <= digit <= 9:
            return None
        number = 10 * number + digit
    unit = _SECONDS_BY_UNIT.get(value[-1])
    return None if unit is None else number * unit


def write_grpc_timeout(headers: Headers, milliseconds: int) -> None:
    """Set the timeout for the server."""
    headers.remove(GRPC_TIMEOUT)
    if milliseconds <= _MAX_TIMEOUT_VALUE:
        headers.put(GRPC_TIMEOUT, b"grpc-timeout: %dm" % milliseconds)
    else:
        headers.put(GRPC_TIMEOUT, b"grpc-timeout: %dS" % min(milliseconds // 1000, _MAX_TIMEOUT_VALUE))


GRPC_CONTENT_TYPE: Final = b"application/grpc"
GRPC_PATTERN: Final = "application/grpc([+;].*)?"
"""``is_grpc`` as a regular expression, for Envoy."""


def is_grpc(content_type: bytes | None) -> bool:
    """Whether a message is gRPC, whose status is in trailers or in a head without a body.

    As in Envoy, gRPC-Web is ordinary HTTP until its filter has converted it. As in grpc-go, parameters may follow.
    """
    if content_type is None or not content_type.startswith(GRPC_CONTENT_TYPE):
        return False
    return content_type[16:17] in (b"", b"+", b";")


def is_grpc_or_web(content_type: bytes | None) -> bool:
    """Whether a body consists of gRPC's messages, which have their own lengths and compression. gRPC-Web's does."""
    return content_type is not None and content_type.startswith(GRPC_CONTENT_TYPE)


def read_grpc_status(headers: Headers | None) -> int | None:
    """The status of a call. None when it is missing or not a number."""
    value = None if headers is None else headers.get(b"grpc-status")
    if value is None:
        return None
    return 0 if value == b"0" else int(value) if value.isdigit() and len(value) <= _MAX_STATUS_DIGITS else None


def write_grpc_message(text: bytes) -> bytes:
    """Encode a message for gRPC over HTTP/2: all bytes except printable ASCII, and ``%``, are percent-encoded."""
    return b"".join([bytes((byte,)) if 0x20 <= byte <= 0x7E and byte != 0x25 else b"%%%02X" % byte for byte in text])


def read_grpc_message(value: bytes) -> str:
    """Decode a message from ``write_grpc_message``. Other text stays readable."""
    return unquote_to_bytes(value).decode("utf-8", "replace")


WEBSOCKET: Final = b"websocket"
KEY: Final = b"sec-websocket-key"
ACCEPT: Final = b"sec-websocket-accept"
KEY_SIZE: Final = 16
"""Number of random bytes in a key."""
_GUID: Final = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"


def add_websocket_key(headers: Headers, nonce: bytes) -> None:
    """Add the key of an HTTP/1.1 client, unless another proxy has forwarded one; ``nonce``: ``KEY_SIZE`` random bytes."""
    if not headers.has(KEY):
        headers.add(KEY, base64.b64encode(nonce))


def websocket_accept(key: bytes) -> bytes:
    """The value that a WebSocket server computes from a key."""
    return base64.b64encode(hashlib.sha1(key + _GUID, usedforsecurity=False).digest())


def is_websocket_accept(request: Headers, response: Headers) -> bool:
    """Whether a server with the status 101 has sent the right value."""
    return response.get(ACCEPT) == websocket_accept(request.get(KEY) or b"")
