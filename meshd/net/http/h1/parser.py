"""Parses HTTP/1.1 heads: ordinary heads line by line, all others with h11. Pure.

A head is ordinary if it has HTTP/1.1, a path or an ``http`` URL as its target, a plain host, and at most one header
about framing. ``None`` means "not ordinary", not "invalid": then ``net/http/validation.py`` and h11 decide. This parser
may accept less than h11 does, but never more, and never with another meaning. A property test with generated heads
checks this. h11 is imported with the first head that is not ordinary, because most processes never receive one.

The parser splits a head into lines, and checks that CR LF ends each one and that there are no other control characters.
So every value is valid. It then looks up the name of each line, which tells whether the line concerns the framing or the connection.
Clients use few different names, so each name is checked only once.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final, TypeVar

from meshd.caches import put_or_reset
from meshd.errors import ProtocolError
from meshd.net.http.body import CHUNKED, LENGTH, NO_BODY, UNTIL_CLOSE
from meshd.net.http.h1.repair import repair_response
from meshd.net.http.headers import (
    MAX_CACHED_NAME_LENGTH,
    MAX_CACHED_NAMES,
    WEBSOCKET,
    Headers,
    RequestHead,
    ResponseHead,
    value_of,
)
from meshd.net.http.signatures import needs_expect
from meshd.net.http.validation import (
    HOP_BY_HOP,
    MAX_LENGTH_DIGITS,
    TOKEN,
    alphabet,
    consists_of,
    encode_beyond_ascii,
    expects_continue,
    is_protected,
    keeps_underscored,
    list_members,
    may_upgrade,
    read_authority,
    refuse_request,
    refuse_response,
    split_target,
)

if TYPE_CHECKING:
    import h11

Cached = TypeVar("Cached")
# Compiled code passes plain tuples without creating an object.
ParsedRequest = tuple[RequestHead, bool]
"""The head, and whether the client wants to keep the connection open. The body is chunked when ``length`` is None."""
ParsedResponse = tuple[ResponseHead, int, bool]
"""The head, its framing (``NO_BODY``, ``LENGTH``, ``CHUNKED``, ``UNTIL_CLOSE``), and whether the connection may stay open."""

MAX_HEADERS: Final = 100
"""Maximum number of header lines in an ordinary head."""

_TEXT: Final = alphabet(rb"[\t\r\n\x20-\x7e\x80-\xff]")
_COLON: Final = 0x3A
_ZERO: Final = 0x30
_MAX_METHOD_LENGTH: Final = 32
_METHOD: Final = alphabet(rb"[A-Z]")
_TARGET: Final = alphabet(rb"[!-\"$-~]")
_NAME: Final = alphabet(TOKEN)
# Ports up to 65535, because ports that the system selects can be above 60000.
_PORT: Final = rb"(?:[0-5]?[0-9]{1,4}|6(?:[0-4][0-9]{3}|5(?:[0-4][0-9]{2}|5(?:[0-2][0-9]|3[0-5]))))"
# Service names of Docker Compose may contain "_".
_HOST_PORT: Final = re.compile(rb"(?:[0-9A-Za-z._~-]{1,200}+|\[[0-9A-Fa-f:.]{1,45}+\])(?::" + _PORT + rb")?")
# Python's own server and many small ones respond with HTTP/1.0.
_STATUS_LINE: Final = re.compile(rb"HTTP/1\.([01]) ([2-9][0-9][0-9])(?> ([\x20-\x7e]*+))?+")
_IDLE_TIMEOUT: Final = re.compile(rb'(?i)(?:\A|[,; \t])timeout *= *"?([0-9]{1,9})(?![0-9])')
_PROCESSING: Final = b"HTTP/1.1 102 Processing\r\n\r\n"
"""The heartbeat of a control plane, which every idle sidecar receives."""

_PLAIN: Final = 0
_HOST: Final = 1
_LENGTH: Final = 2
_CODING: Final = 3
_CONNECTION: Final = 4
_DROPPED: Final = 5
_UPGRADE: Final = 6
_SETTINGS: Final = 7
_EXPECT: Final = 8
_TE: Final = 9
_KEEP_ALIVE: Final = 10
_UNUSUAL: Final = 11
_KINDS: Final = {
    b"host": _HOST,
    b"content-length": _LENGTH,
    b"transfer-encoding": _CODING,
    b"connection": _CONNECTION,
    b"keep-alive": _KEEP_ALIVE,
    b"proxy-connection": _DROPPED,
    b"upgrade": _UPGRADE,
    b"http2-settings": _SETTINGS,
    b"expect": _EXPECT,
    b"te": _TE,
    # ``Connection: close`` names this header.
    b"close": _UNUSUAL,
}
# Names with "_" that servers could read as a protected name with "-". ``validation.py`` refuses or removes them.
_UNDERSCORED: Final = re.compile(
    rb"(?=.*_)(?:content[-_]length|transfer[-_]encoding|script_name|x[-_](?:forwarded|envoy|meshd)[-_].*)"
)


class _Name:
    """The meaning of a header name."""

    __slots__ = ("kind", "lower")

    def __init__(self, written: bytes) -> None:
        self.lower = lower = written.lower()
        is_usual = consists_of(written, _NAME) and _UNDERSCORED.fullmatch(lower) is None
        self.kind = _KINDS.get(lower, _PLAIN) if is_usual else _UNUSUAL


class _Status:
    """The meaning of a status line."""

    __slots__ = ("code", "is_http10", "reason")

    def __init__(self, match: re.Match[bytes]) -> None:
        self.is_http10 = match[1] == b"0"
        self.code = int(match[2])
        self.reason: bytes = match[3] or b""


# Each cached value depends on its key alone.
_NAMES: Final[dict[bytes, _Name]] = {}
_STATUSES: Final[dict[bytes, _Status]] = {}
_AUTHORITIES: Final[dict[bytes, bytes]] = {}
_IDLE_TIMEOUTS: Final[dict[bytes, int]] = {}


def _add_to_cache(cache: dict[bytes, Cached], text: bytes, value: Cached) -> None:
    if len(text) <= MAX_CACHED_NAME_LENGTH:
        put_or_reset(cache, text, value, MAX_CACHED_NAMES)


def _name_of(line: bytes) -> _Name:
    end = 0
    try:
        while line[end] != _COLON:
            end += 1
    except IndexError:
        end = 0
    written = line[:end]
    name = _NAMES.get(written)
    if name is None:
        name = _Name(written)
        _add_to_cache(_NAMES, written, name)
    return name


def _status_of(line: bytes) -> _Status | None:
    status = _STATUSES.get(line)
    if status is None and (match := _STATUS_LINE.fullmatch(line)) is not None:
        status = _Status(match)
        _add_to_cache(_STATUSES, line, status)
    return status


def _authority_of(text: bytes) -> bytes:
    """The text itself; b"" if it is not an ordinary host."""
    authority = _AUTHORITIES.get(text)
    if authority is None:
        authority = b"" if _HOST_PORT.fullmatch(text) is None else text
        _add_to_cache(_AUTHORITIES, text, authority)
    return authority


def _idle_timeout_of(keep_alive: bytes) -> int:
    """The seconds in the value of Keep-Alive; -1 if it has none."""
    seconds = _IDLE_TIMEOUTS.get(keep_alive)
    if seconds is None:
        match = _IDLE_TIMEOUT.search(keep_alive)
        seconds = -1 if match is None else int(match[1])
        _add_to_cache(_IDLE_TIMEOUTS, keep_alive, seconds)
    return seconds


def _length_of(digits: bytes) -> int:
    """The value of Content-Length; -1 if it is not a plain number."""
    if not 0 < len(digits) <= MAX_LENGTH_DIGITS:
        return -1
    length = 0
    for index in range(len(digits)):
        digit = digits[index] - _ZERO
        if not 0 <= digit <= 9:
            return -1
        length = length * 10 + digit
    return length


class _Fields:
    """The lines of a head: the first one, the headers to forward, and the meaning of the others."""

    __slots__ = (
        "authority",
        "chunked",
        "closes",
        "expects_continue",
        "has_settings",
        "headers",
        "idle_timeout",
        "keeps_alive",
        "length",
        "offer",
        "offers_h2c",
        "request_only",
        "start_line",
    )

    def __init__(self) -> None:
        self.start_line = b""
        self.headers = Headers()
        self.authority = b""
        self.length = -1
        self.chunked = False
        self.closes = False
        self.keeps_alive = False
        self.idle_timeout = -1
        self.expects_continue = False
        self.offer = b""
        """The value of Upgrade."""
        self.offers_h2c = False
        """Whether Connection offers to continue with HTTP/2, as Java's client does in every request."""
        self.has_settings = False
        self.request_only = False
        """Whether a line is ordinary only in a request."""

    def read(self, raw: bytes) -> bool:
        """Read a head that ends with its first blank line. Returns whether all header lines are ordinary."""
        lines = raw.splitlines()
        count = len(lines) - 1
        if not 0 < count <= MAX_HEADERS + 1 or not consists_of(raw, _TEXT):
            return False
        # ``splitlines`` also splits at a single CR or LF. Then the head is shorter than this sum.
        size = 0
        for line in lines:
            size += len(line) + 2
        if size != len(raw) or lines[count]:
            return False
        self.start_line, headers = lines[0], self.headers
        for index in range(1, count):
            line = lines[index]
            name = _name_of(line)
            if name.kind == _PLAIN:
                headers.put(name.lower, line)
            elif not self._read_special(name.kind, value_of(line, name.lower)):
                return False
        # The settings are dropped, because Connection names them.
        return self.offers_h2c or not self.has_settings

    def _read_special(self, kind: int, value: bytes) -> bool:
        if kind == _HOST and not self.authority:
            self.authority, self.request_only = _authority_of(value), True
            return bool(self.authority)
        if kind == _LENGTH and self.length < 0 and not self.chunked:
            self.length = _length_of(value)
            return self.length >= 0
        if kind == _KEEP_ALIVE and self.idle_timeout < 0:
            self.idle_timeout = _idle_timeout_of(value)
        if kind in (_DROPPED, _KEEP_ALIVE):
            return True
        word = value if value == b"keep-alive" else value.lower()
        if kind == _CODING and self.length < 0 and not self.chunked and word == b"chunked":
            self.chunked = True
        elif kind == _CONNECTION and word == b"keep-alive":
            self.keeps_alive = True
        elif kind == _CONNECTION and word == b"close":
            self.closes = True
        else:
            self.request_only = True
            return self._read_request_only(kind, word)
        return True

    def _read_request_only(self, kind: int, word: bytes) -> bool:
        if kind == _CONNECTION and word in (b"upgrade, http2-settings", b"upgrade,http2-settings"):
            self.offers_h2c = True
        elif kind == _SETTINGS:
            self.has_settings = True
        elif kind == _EXPECT and word == b"100-continue":
            self.expects_continue = True
        elif kind == _TE and word == b"trailers":
            self.headers.put(b"te", b"te: trailers")
        elif kind == _UPGRADE and word == b"h2c":
            self.offer = word
        else:
            return False
        return True


def parse_ordinary_request(raw: bytes, *, secure: bool = False, urls: bool = True) -> ParsedRequest | None:
    """Like ``parse_request_with_h11``; None when the head is not ordinary. ``urls``: whether a whole URL is ordinary."""
    fields = _Fields()
    if not fields.read(raw):
        return None
    words, authority = fields.start_line.split(b" "), fields.authority
    if len(words) != 3 or words[2] != b"HTTP/1.1" or not authority:
        return None
    method, target = words[0], words[1]
    if not consists_of(method, _METHOD) or len(method) > _MAX_METHOD_LENGTH or method == b"CONNECT":
        return None
    if target.startswith(b"http://") and urls:
        named, slash, rest = target[7:].partition(b"/")
        authority, target = _authority_of(named), slash + rest
    if not (authority and target.startswith(b"/") and consists_of(target, _TARGET)):
        return None
    head = RequestHead(
        method,
        target,
        authority,
        fields.headers,
        length=None if fields.chunked else max(0, fields.length),
        has_length=fields.length >= 0,
        scheme=b"https" if secure else b"http",
    )
    head.expect_continue = fields.expects_continue and needs_expect(head)
    if fields.offer:
        head.dropped_upgrade = fields.offer
    return head, not fields.closes


def parse_ordinary_response(raw: bytes, request: RequestHead) -> ParsedResponse | None:
    """Like ``parse_response_with_h11``; None when the head is not ordinary."""
    if raw == _PROCESSING:
        return ResponseHead(102, Headers(), length=0, has_length=False, reason=b"Processing"), NO_BODY, True
    fields = _Fields()
    if request.method == b"CONNECT" or not fields.read(raw) or fields.request_only:
        return None
    status = _status_of(fields.start_line)
    if status is None or (status.is_http10 and fields.chunked):
        return None
    version = "HTTP/1.0" if status.is_http10 else "HTTP/1.1"
    head = ResponseHead(status.code, fields.headers, reason=status.reason, version=version)
    head.idle_timeout = fields.idle_timeout
    keep_alive = not fields.closes and (fields.keeps_alive or not status.is_http10)
    declared = None if fields.length < 0 else fields.length
    return _with_framing(head, request, declared, chunked=fields.chunked, keep_alive=keep_alive)


def _with_framing(
    head: ResponseHead, request: RequestHead, declared: int | None, *, chunked: bool, keep_alive: bool
) -> ParsedResponse | None:
    """The head with the framing of its body (RFC 9112 section 6.3)."""
    status = head.status
    head.length = declared
    head.has_length = declared is not None and status != 204
    if status in (204, 304):
        if status == 204:
            if declared or chunked:
                return None
            head.length = 0
        framing = NO_BODY
    elif request.method == b"HEAD":
        framing = NO_BODY
    elif chunked:
        framing = CHUNKED
    elif declared is None:
        framing, keep_alive = UNTIL_CLOSE, False
    else:
        framing = LENGTH if declared else NO_BODY
    return head, framing, keep_alive


_NEVER_FORWARDED: Final = HOP_BY_HOP | {b"content-length"}


def parse_request_with_h11(
    raw: bytes,
    *,
    secure: bool = False,
    accept_http_10: bool = False,
    underscores: bool = True,
    any_upgrade: bool = False,
) -> ParsedRequest:
    """Parse a request head.

    Args:
        raw: The head, including the blank line at its end.
        secure: Whether the connection has TLS.
        accept_http_10: Whether HTTP/1.0 clients are accepted.
        underscores: Whether header names may contain underscores.
        any_upgrade: Whether a client can change to other protocols than WebSocket.

    Raises:
        ProtocolError: with the status for the response.
    """
    import h11

    refuse_request(raw, accept_http_10=accept_http_10, underscores=underscores)
    line, end, rest = raw.partition(b"\r\n")
    raw = encode_beyond_ascii(line) + end + rest
    connection = h11.Connection(h11.SERVER, max_incomplete_event_size=len(raw) + 1)
    event = _next_event(connection, raw, 400)
    if not isinstance(event, h11.Request):
        raise ProtocolError("the request is incomplete", detail="http1.codec_error")
    items = [
        (name, value)
        for name, value in event.headers.raw_items()
        if b"_" not in name or keeps_underscored(name.lower(), allowed=underscores)
    ]
    fields = _fields(items)
    options = _connection_options(fields)
    target, authority = split_target(event.method, event.target, secure=secure)
    if authority is None:
        authority = read_authority(fields[b"host"][0]) if b"host" in fields else b""
    length = None if b"transfer-encoding" in fields else int(fields.get(b"content-length", [b"0"])[0])
    is_http10 = event.http_version == b"1.0"
    head = RequestHead(
        event.method,
        target,
        authority,
        _forwarded_headers(items, options | {b"host", b"expect"}),
        length=length,
        has_length=b"content-length" in fields and event.method != b"CONNECT",
        scheme=b"https" if secure else b"http",
        version="HTTP/1.0" if is_http10 else "HTTP/1.1",
        upgrade=_requested_upgrade(fields, options, any_upgrade=any_upgrade) if length == 0 and not is_http10 else b"",
    )
    is_expecting = not is_http10 and any(map(expects_continue, fields.get(b"expect", ())))
    head.expect_continue = is_expecting and needs_expect(head)
    if not head.upgrade:
        head.dropped_upgrade = b", ".join(fields.get(b"upgrade", ()))
    keep_alive = b"close" not in options and (not is_http10 or b"keep-alive" in options)
    return head, keep_alive


def parse_response_with_h11(raw: bytes, request: RequestHead) -> ParsedResponse:
    """Parse a response head.

    Args:
        raw: The head, including the blank line at its end.
        request: The head of the request. HEAD, CONNECT and upgrades change the meaning of a response.

    Raises:
        ProtocolError: with status 502.
    """
    import h11

    raw = repair_response(raw, request.method)
    refuse_response(raw)
    connection = h11.Connection(h11.CLIENT, max_incomplete_event_size=len(raw) + 1)
    request_headers = [(b"host", b"h")]
    if request.upgrade:
        request_headers += [(b"connection", b"upgrade"), (b"upgrade", request.upgrade)]
    connection.send(h11.Request(method=request.method, target=b"/", headers=request_headers))
    connection.send(h11.EndOfMessage())
    event = _next_event(connection, raw, 502)
    if not isinstance(event, h11.Response | h11.InformationalResponse):
        raise ProtocolError("the response is incomplete", status=502, detail="http1.codec_error")
    fields = _fields(event.headers.raw_items())
    options = _connection_options(fields)
    is_http10 = event.http_version == b"1.0"
    declared = int(fields[b"content-length"][0]) if b"content-length" in fields else None
    framing = frame_response(
        event.status_code, request.method, declared=declared, chunked=b"transfer-encoding" in fields
    )
    no_content = event.status_code < 200 or event.status_code == 204
    head = ResponseHead(
        event.status_code,
        _forwarded_headers(event.headers.raw_items(), {each for each in options if not is_protected(each)}),
        length=0 if no_content else declared,
        has_length=declared is not None and not no_content and request.method != b"CONNECT",
        reason=event.reason,
        version="HTTP/1.0" if is_http10 else "HTTP/1.1",
        upgrade=b",".join(_upgrade_protocols(fields)) if event.status_code == 101 else b"",
    )
    head.idle_timeout = _idle_timeout_of(b",".join(fields.get(b"keep-alive", ())))
    keep_alive = b"close" not in options and (not is_http10 or b"keep-alive" in options) and framing != UNTIL_CLOSE
    return head, framing, keep_alive


def frame_response(status: int, method: bytes, *, declared: int | None, chunked: bool) -> int:
    """How the body of a response ends (RFC 9112 section 6.3)."""
    if status < 200 or status in (204, 304) or method == b"HEAD" or (method == b"CONNECT" and status < 300):
        return NO_BODY
    if chunked:
        return CHUNKED
    if declared is None:
        return UNTIL_CLOSE
    return LENGTH if declared else NO_BODY


def _next_event(connection: h11.Connection, raw: bytes, status: int) -> object:
    from h11 import RemoteProtocolError

    try:
        connection.receive_data(raw)
        return connection.next_event()
    except RemoteProtocolError as error:
        status = error.error_status_hint if status == 400 else status
        raise ProtocolError("the head is malformed", status=status, detail="http1.codec_error") from error


def _fields(items: list[tuple[bytes, bytes]]) -> dict[bytes, list[bytes]]:
    fields: dict[bytes, list[bytes]] = {}
    for name, value in items:
        fields.setdefault(name.lower(), []).append(value)
    return fields


def _connection_options(fields: dict[bytes, list[bytes]]) -> set[bytes]:
    return {option for value in fields.get(b"connection", ()) for option in list_members(value)}


def _upgrade_protocols(fields: dict[bytes, list[bytes]]) -> list[bytes]:
    """The protocols in ``Upgrade``, in lower case."""
    return list_members(b",".join(fields.get(b"upgrade", ())))


def _requested_upgrade(fields: dict[bytes, list[bytes]], options: set[bytes], *, any_upgrade: bool) -> bytes:
    """The protocol to which a client wants to change, if it is supported.

    Offers to continue with TLS, h2c or other unsupported protocols are ignored, and the request is served normally
    (RFC 9110 section 7.8). Some clients send an offer in every request.
    """
    protocols = _upgrade_protocols(fields) if b"upgrade" in options else []
    if WEBSOCKET in protocols:
        return WEBSOCKET
    return fields[b"upgrade"][0] if protocols and any_upgrade and may_upgrade(b",".join(fields[b"upgrade"])) else b""


def _forwarded_headers(items: list[tuple[bytes, bytes]], removed: set[bytes]) -> Headers:
    """The headers that concern neither framing nor this connection; ``te`` only with the value ``trailers``."""
    lines: list[bytes] = []
    for name, value in items:
        lower = name.lower()
        if lower == b"te":
            if b"trailers" in list_members(value):
                lines.append(b"te: trailers\r\n")
        elif lower not in _NEVER_FORWARDED and lower not in removed:
            lines.append(b"%b: %b\r\n" % (name, value))
    return Headers(b"".join(lines))
