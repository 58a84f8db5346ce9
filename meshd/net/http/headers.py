"""The heads of requests and responses with their header lists, and the header fields of gRPC and WebSocket that need decoding. Pure.

``Headers`` keeps the header list as bytes. A search scans the bytes. A change removes or appends a line and creates
new bytes, so copies do not change. Headers that arrive and leave with HTTP/1.1 are never converted to objects.

``RequestHead`` and ``ResponseHead`` have the same meaning for all HTTP versions. The codecs guarantee:

- names are compared in lower case; ``name`` arguments here are lower-case bytes;
- ``headers`` never contains ``host``, ``content-length``, ``transfer-encoding``, nor any hop-by-hop header
  (``connection`` and the headers that it names, ``keep-alive``, ``proxy-connection``, ``te`` other than ``trailers``,
  ``upgrade``, ``expect``). The fields ``authority``, ``length``, ``upgrade`` and ``expect_continue`` contain this
  information, and the codec that writes the head adds the headers for its protocol;
- names are tokens, and values contain no CR, LF or NUL (RFC 9110 section 5.5).

A timeout of gRPC has at most eight digits and a unit. Source: gRPC over HTTP/2.

To open a WebSocket with HTTP/1.1, a client sends a random key, and the server's response contains a value computed
from it (RFC 6455 section 4). HTTP/2 has neither (RFC 8441 section 5). Heads always have the HTTP/1.1 form: GET with
``upgrade``, and 101 to accept. So a proxy between the two versions adds the missing headers.
"""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any, Final
from urllib.parse import unquote_to_bytes

# The headers of a message, stored as the received bytes.

_LINE: Final = re.compile(rb"([^:\r\n]++):[ \t]*+([^\r\n]*+)\r\n")


def _line(name: bytes, value: bytes) -> bytes:
    """One header line.

    Raises:
        ValueError: the name or value would create more than one line. Received values are already checked; this
            protects
            against values from the configuration or a filter.
    """
    if b"\n" in value or b"\r" in value or b"\0" in value or b"\n" in name or b":" in name or not name:
        raise ValueError(f"the header {name!r} has an invalid name or value")
    return b"%b: %b\r\n" % (name, value)


class Headers:
    r"""An ordered list of headers, stored as bytes.

    It belongs to one exchange and must not be shared by several tasks. ``copy`` is cheap, because the bytes are
    shared; each retry starts with a copy.

    Args:
        block: Valid lines ``name: value``, each with CR LF at the end.
        lower: ``b"\r\n" + block.lower()``, if the caller already has it.
    """

    __slots__ = ("block", "searchable")

    block: bytes
    """The result of ``render``, for code that reads every head, because an attribute is twice as fast as a call. Only
    methods of this class may change it."""

    searchable: bytes | None
    """Lower-case copy for searches, created when first needed. It begins with CR LF, so that each name can be found as
    the start of a line. It may be deleted to save memory, and is then created again when needed."""

    def __init__(self, block: bytes = b"", lower: bytes | None = None) -> None:
        # The whole mutable state.
        self.block = block
        self.searchable = lower

    @classmethod
    def of(cls, items: Iterable[tuple[bytes, bytes]]) -> Headers:
        """Create headers from (name, value) pairs."""
        return cls(b"".join([_line(name, value) for name, value in items]))

    def copy(self) -> Headers:
        """An independent copy."""
        return Headers(self.block, self.searchable)

    def get(self, name: bytes) -> bytes | None:
        """The value of a header. Several values are joined with ``,``, as in Envoy. None when absent."""
        return self.find(b"\r\n" + name + b":")

    def find(self, line: bytes) -> bytes | None:
        r"""A faster ``get``: ``line`` is the start of the line, ``\r\nname:``."""
        lower = self.searchable
        if lower is None:
            lower = self.searchable = b"\r\n" + self.block.lower()
        # One search distinguishes no value, one and several. Two calls of ``find`` would take a quarter longer.
        parts = lower.split(line)
        if len(parts) != 2:
            return b",".join(self.get_all(line[2:-1])) if len(parts) > 2 else None
        # An index into the block is smaller by two than one into its lower-case copy.
        start = len(parts[0]) + len(line) - 2
        block = self.block
        return block[start : block.find(b"\r", start)].strip(b" \t")

    def opening(self, line: bytes) -> bytes:
        r"""All lines before the last one with this start (``\r\nname:``), or b"" without such lines."""
        lower = self.searchable
        if lower is None:
            lower = self.searchable = b"\r\n" + self.block.lower()
        at = lower.rfind(line)
        return self.block[:at] if at > 0 else b""

    def get_all(self, name: bytes) -> list[bytes]:
        """All values of a header, in order."""
        lower = self.searchable
        if lower is None:
            lower = self.searchable = b"\r\n" + self.block.lower()
        values: list[bytes] = []
        needle = b"\r\n" + name + b":"
        at = lower.find(needle)
        while at >= 0:
            start = at + len(needle) - 2
            values.append(self.block[start : lower.index(b"\r\n", start + 2) - 2].strip(b" \t"))
            at = lower.find(needle, start)
        return values

    def __contains__(self, name: bytes) -> bool:
        lower = self.searchable
        if lower is None:
            lower = self.searchable = b"\r\n" + self.block.lower()
        return lower.find(b"\r\n" + name + b":") >= 0

    def add(self, name: bytes, value: bytes) -> None:
        """Append a line.

        Raises:
            ValueError: the value contains CR, LF or NUL.
        """
        line = _line(name, value)
        self.block += line
        if self.searchable is not None:
            self.searchable += line.lower()

    def append(self, lines: bytes) -> None:
        """Append complete, valid lines: each with CR LF at the end, names in lower case."""
        self.block += lines
        if self.searchable is not None:
            self.searchable += lines

    def extend(self, lines: Headers) -> None:
        """Append all lines of other headers."""
        self.block += lines.block
        if self.searchable is not None:
            if lines.searchable is None:
                lines.searchable = b"\r\n" + lines.block.lower()
            self.searchable += lines.searchable[2:]

    def set(self, name: bytes, value: bytes) -> None:
        """Replace all lines with this name by one at the end.

        Raises:
            ValueError: the value contains CR, LF or NUL.
        """
        self.remove(name)
        self.add(name, value)

    def remove(self, name: bytes) -> None:
        """Remove all lines with this name."""
        lower = self.searchable
        if lower is None:
            lower = self.searchable = b"\r\n" + self.block.lower()
        needle = b"\r\n" + name + b":"
        at = lower.find(needle)
        while at >= 0:
            # The range begins at the CR LF before the line. The block does not have the first CR LF, so there the same
            # indices cover the line and its end.
            end = lower.index(b"\r\n", at + 2)
            self.block = self.block[:at] + self.block[end:]
            self.searchable = lower = lower[:at] + lower[end:]
            at = lower.find(needle, at)

    def has_prefix(self, prefix: bytes) -> bool:
        """Whether any name begins with this text (in lower case)."""
        lower = self.searchable
        if lower is None:
            lower = self.searchable = b"\r\n" + self.block.lower()
        # The operator ``in`` is slower here, because it first tries to convert the argument to a number.
        return lower.find(b"\r\n" + prefix) >= 0

    def mentions(self, text: bytes) -> bool:
        """Whether this text (in lower case) occurs anywhere, in a name or a value. A fast test for absent headers."""
        lower = self.searchable
        if lower is None:
            lower = self.searchable = b"\r\n" + self.block.lower()
        return lower.find(text) >= 0

    def mentions_any(self, texts: Iterable[bytes]) -> bool:
        """``mentions`` for several texts."""
        lower = self.searchable
        if lower is None:
            lower = self.searchable = b"\r\n" + self.block.lower()
        # ``partition`` is faster here than ``find``.
        return any(lower.partition(text)[1] for text in texts)

    def cut(self, lines: re.Pattern[bytes]) -> list[bytes]:
        r"""Remove all lines that match a pattern, in one search.

        Args:
            lines: Matches ``\r\nname: value`` in lower case, up to the CR LF at the end of the line.

        Returns:
            The removed lines without their ends.
        """
        lower = self.searchable
        if lower is None:
            lower = self.searchable = b"\r\n" + self.block.lower()
        block = self.block
        taken: list[bytes] = []
        cut = 0
        for match in lines.finditer(lower):
            # As in ``remove``, the same indices cover the line and its end in the block. Each removal moves the rest.
            start, end = match.span()
            start -= cut
            end -= cut
            taken.append(block[start : end - 2])
            block = block[:start] + block[end:]
            lower = lower[:start] + lower[end:]
            cut += end - start
        self.block, self.searchable = block, lower
        return taken

    def sort(self, lines: re.Pattern[bytes], taken: Collection[int]) -> dict[int, bytes]:
        """The values of several headers, in one search.

        Args:
            lines: As for ``cut``, with a group around each name.
            taken: The groups whose lines are removed.

        Returns:
            The values by group. Several values of one name are joined with ``,``, without empty ones, as in Envoy.
        """
        lower = self.searchable
        if lower is None:
            lower = self.searchable = b"\r\n" + self.block.lower()
        block = self.block
        values: dict[int, bytes] = {}
        cuts: list[tuple[int, int]] = []
        for match in lines.finditer(lower):
            group = match.lastindex or 0
            span = match.span()
            value = block[match.end(group) - 1 : span[1] - 2].strip(b" \t")
            if group not in values:
                values[group] = value
            elif value:
                values[group] = values[group] + b"," + value if values[group] else value
            if group in taken:
                cuts.append(span)
        # From the last to the first, so that earlier indices stay valid. As in ``remove``, the same indices cover the
        # line and its end in the block.
        for start, end in reversed(cuts):
            block = block[:start] + block[end:]
            lower = lower[:start] + lower[end:]
        self.block, self.searchable = block, lower
        return values

    def items(self) -> Iterator[tuple[bytes, bytes]]:
        """Pairs (lower-case name, value) in order."""
        for name, value in _LINE.findall(self.block):
            yield name.lower(), value.rstrip(b" \t")

    def render(self) -> bytes:
        """The HTTP/1.1 lines, without the blank line at the end."""
        return self.block

    def __len__(self) -> int:
        return self.block.count(b"\n")

    def __bool__(self) -> bool:
        return True

    def __repr__(self) -> str:
        return f"<Headers {list(self.items())!r}>"


# Request and response heads as values, which filters and routers read and change.

__all__ = ["Headers", "RequestHead", "ResponseHead"]


class RequestHead:
    """The head of a request.

    ``target`` is in origin-form (``/path?query``), ``*`` or, for CONNECT, empty. ``authority`` is Host or
    ``:authority`` as sent (with port, case unchanged), b"" when there was none (HTTP/1.0). ``length`` is the size of
    the body in bytes: 0 for no body, None when the size is unknown. ``version`` is ``HTTP/1.0``, ``HTTP/1.1`` or
    ``HTTP/2``. ``secrets`` names headers that HTTP/2 must not put into compression tables, because their sender
    requested this.
    """

    __slots__ = (
        "authority",
        "claims",
        "expect_continue",
        "headers",
        "length",
        "method",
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
        self.scheme = scheme
        self.version = version
        self.upgrade = upgrade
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

    def copy(self, headers: Headers | None = None) -> RequestHead:
        """An independent copy, which one attempt can change and send. Without ``headers``, they are copied, too."""
        return RequestHead(
            self.method,
            self.target,
            self.authority,
            self.headers.copy() if headers is None else headers,
            length=self.length,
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

    ``length`` and ``secrets`` are as in ``RequestHead``. For a response to HEAD, or a 304, ``length`` is the declared
    Content-Length (None without one), although no body follows. ``reason`` is the reason phrase of HTTP/1.1.
    """

    __slots__ = ("headers", "length", "reason", "secrets", "status", "upgrade", "version")

    def __init__(
        self,
        status: int,
        headers: Headers | None = None,
        *,
        length: int | None = 0,
        reason: bytes = b"",
        version: str = "HTTP/1.1",
        upgrade: bytes = b"",
        secrets: tuple[bytes, ...] = (),
    ) -> None:
        self.status = status
        self.headers = headers if headers is not None else Headers()
        self.length = length
        self.reason = reason
        self.version = version
        self.upgrade = upgrade
        self.secrets = secrets

    def copy(self, headers: Headers | None = None) -> ResponseHead:
        """An independent copy. Without ``headers``, they are copied, too."""
        return ResponseHead(
            self.status,
            self.headers.copy() if headers is None else headers,
            length=self.length,
            reason=self.reason,
            version=self.version,
            upgrade=self.upgrade,
            secrets=self.secrets,
        )

    def __repr__(self) -> str:
        return f"<ResponseHead {self.status}>"


# Reads and writes the gRPC headers ``grpc-timeout`` and ``grpc-message``.

GRPC_TIMEOUT: Final = b"grpc-timeout"
_FORM: Final = re.compile(rb"([0-9]{1,8})([HMSmun])")
_SECONDS: Final = {b"H": 3600.0, b"M": 60.0, b"S": 1.0, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}
_MOST: Final = 99_999_999


def read_grpc_timeout(headers: Headers) -> float | None:
    """The timeout of a client in seconds. None when it is missing or invalid (as in Envoy)."""
    value = headers.get(GRPC_TIMEOUT)
    found = _FORM.fullmatch(value) if value is not None else None
    return int(found[1]) * _SECONDS[found[2]] if found is not None else None


def write_grpc_timeout(headers: Headers, milliseconds: int) -> None:
    """Set the timeout for the server."""
    short = milliseconds <= _MOST
    headers.set(GRPC_TIMEOUT, b"%dm" % milliseconds if short else b"%dS" % min(milliseconds // 1000, _MOST))


def write_grpc_message(text: bytes) -> bytes:
    """Encode a message for gRPC over HTTP/2: all bytes except printable ASCII, and ``%``, are percent-encoded."""
    return b"".join([bytes((byte,)) if 0x20 <= byte <= 0x7E and byte != 0x25 else b"%%%02X" % byte for byte in text])


def read_grpc_message(value: bytes) -> str:
    """Decode a message from ``write_message``. Other text stays readable."""
    return unquote_to_bytes(value).decode("utf-8", "replace")


# Adds the WebSocket key and its check, which HTTP/1.1 has and HTTP/2 does not.

WEBSOCKET: Final = b"websocket"
KEY: Final = b"sec-websocket-key"
ACCEPT: Final = b"sec-websocket-accept"
KEY_SIZE: Final = 16
"""Number of random bytes in a key."""
_GUID: Final = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"


def add_websocket_key(headers: Headers, nonce: bytes) -> None:
    """Add the headers that an HTTP/1.1 client sends; ``nonce``: ``KEY_SIZE`` random bytes."""
    headers.add(KEY, base64.b64encode(nonce))


def websocket_accept(key: bytes) -> bytes:
    """The value that a WebSocket server computes from a key."""
    return base64.b64encode(hashlib.sha1(key + _GUID, usedforsecurity=False).digest())


def is_websocket_accept(request: Headers, response: Headers) -> bool:
    """Whether a server with the status 101 has sent the right value."""
    return response.get(ACCEPT) == websocket_accept(request.get(KEY) or b"")
