"""Parses HTTP/1.1 heads: ordinary heads with regular expressions, all others with h11. Pure.

The regular expressions accept only completely ordinary heads: HTTP/1.1, a target in origin-form, a plain host, and at
most one header about framing. ``None`` means "not ordinary", not "invalid": then ``net/http/validation.py``
and h11 decide. The regular expressions may accept less than h11 does, but never more, and never with another meaning.
A property test with generated heads checks this. h11 is imported with the first head that is not ordinary, because
most processes never receive one.

One regular expression checks every byte and finds the method, the target and the headers. A second one finds the
headers about framing and the connection in a lower-case copy. These lines are then removed from both. All quantifiers
are possessive, so the time is linear for every input.

Nearly all heads have one Host header and at most two more lines about framing or the connection. For these heads, a
single regular expression does everything in half the time (``_USUAL_REQUEST``, ``_USUAL_RESPONSE``). Requests with no
such line except Host need two thirds of that (``_BARE_REQUEST``). A test checks that all ways give the same result.

Health checks, polling clients and most servers send the same head repeatedly. A repeated head is not parsed again.
The result of parsing depends only on the bytes of the head, on constants of the connection, and on the method of the
request. So ``LastHead`` compares the bytes and returns a copy of the previous result. A property test compares this
with parsing each head.

``LastHead`` keeps one head for each connection, only when it arrived twice in a row (others would cost an unnecessary
copy), and only if it is small (so that idle connections need little memory).
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final, Generic, TypeVar, cast

from meshd.errors import ProtocolError
from meshd.net.http.body import CHUNKED, LENGTH, NO_BODY, UNTIL_CLOSE
from meshd.net.http.headers import WEBSOCKET, Headers, RequestHead, ResponseHead
from meshd.net.http.limits import MOST_KEPT
from meshd.net.http.validation import (
    HOP_BY_HOP,
    keeps_underscored,
    list_members,
    mend_response,
    refuse_request,
    refuse_response,
    split_target,
)

if TYPE_CHECKING:
    import h11


# A fast parser for ordinary HTTP/1.1 heads: one pass with regular expressions.

MAX_HEADERS: Final = 100
"""Maximum number of header lines in an ordinary head."""

_FIELDS: Final = rb"(?>[-!#$%&'*+.^_`|~0-9A-Za-z]++:[\t\x20-\x7e\x80-\xff]*+\r\n){0,100}+"
# Ports up to 65535, because ports that the system selects can be above 60000.
_PORT: Final = rb"(?:[0-5]?[0-9]{1,4}|6(?:[0-4][0-9]{3}|5(?:[0-4][0-9]{2}|5(?:[0-2][0-9]|3[0-5]))))"
# Service names of Docker Compose may contain "_".
_HOST_PORT: Final = rb"[0-9A-Za-z._~-]{1,200}+(?::" + _PORT + rb")?"
_IPV6_PORT: Final = rb"\[[0-9A-Fa-f:.]{1,45}+\](?::" + _PORT + rb")?"
_REQUEST: Final = re.compile(
    rb"([A-Z]{1,32}+) (?:http://(" + _HOST_PORT + rb"))?(/[!-\"$-~]*+) HTTP/1\.1\r\n(" + _FIELDS + rb")\r\n"
)
# Python's own server and many small ones respond with HTTP/1.0.
_RESPONSE: Final = re.compile(rb"HTTP/1\.([01]) ([2-5][0-9][0-9])(?> ([\x20-\x7e]*+))?+\r\n(" + _FIELDS + rb")\r\n")
# Groups: 1 the value of Host, 2 a length, 3 chunked, 4 close or keep-alive, 5 a line that is dropped, 6 to 8 an offer
# to continue with HTTP/2, which Java's client sends in every request, 9 a client that waits before it sends its body. A
# match without a group is any other line about framing or connection, which is not ordinary.
_SPECIAL: Final = re.compile(
    rb"\r\n(?:"
    rb"host:[ \t]*+(" + _HOST_PORT + rb"|" + _IPV6_PORT + rb")[ \t]*+(?=\r)"
    rb"|content-length:[ \t]*+([0-9]{1,18}+)[ \t]*+(?=\r)"
    rb"|transfer-encoding:[ \t]*+(chunked)[ \t]*+(?=\r)"
    rb"|connection:[ \t]*+(close|keep-alive)[ \t]*+(?=\r)"
    rb"|(keep-alive|proxy-connection):[^\r]*+"
    rb"|connection:[ \t]*+(upgrade,[ ]?http2-settings)[ \t]*+(?=\r)"
    rb"|upgrade:[ \t]*+(h2c)[ \t]*+(?=\r)"
    rb"|(http2-settings):[^\r]*+"
    rb"|expect:[ \t]*+(100-continue)[ \t]*+(?=\r)"
    rb"|(?:host|content-length|transfer-encoding|connection|te|upgrade|expect):"
    rb")"
)
# Names with "_" that servers could read as a protected name with "-". The guard refuses or removes them.
_TWIN: Final = re.compile(
    rb"\r\n(?=[^:]*_)(?:content[-_]length:|transfer[-_]encoding:|x[-_](?:forwarded|envoy|meshd)[-_])"
)
_WITHOUT_BODY: Final = (204, 304)
_STATUSES: Final = {b"%d" % status: status for status in range(200, 600)}
_HOST: Final = 1
_LENGTH: Final = 2
_CHUNKED: Final = 3
_CONNECTION: Final = 4
_DROPPED: Final = 5
_OFFER: Final = 6
_OFFERED: Final = 7
_SETTINGS: Final = 8
_EXPECT: Final = 9

# All other lines. Where possible, the first letter is enough to distinguish them.
_PLAIN: Final = (
    rb"(?>(?:[-!#$%&'*+.^`|~0-9ABDFGIJLMNOQRSV-Zabdfgijlmnoqrsv-z]|(?!(?i:host|content-length|transfer-encoding"
    rb"|connection|keep-alive|proxy-connection|te|upgrade|expect):)[CEHKPTUcehkptu])"
    rb"[-!#$%&'*+.^`|~0-9A-Za-z]*+:[\t\x20-\x7e\x80-\xff]*+\r\n)"
)
# Groups: a length, chunked, close.
_ONE_SPECIAL: Final = (
    rb"(?>(?i:content-length):[ \t]*+([0-9]{1,18}+)[ \t]*+\r\n"
    rb"|(?i:transfer-encoding):[ \t]*+((?i:chunked))[ \t]*+\r\n"
    rb"|(?i:connection):[ \t]*+(?:(?i:keep-alive)|((?i:close)))[ \t]*+\r\n)?+"
)
# The most frequent requests: only a target, with Host first and at most a keep-alive without effect.
_KEEP_ALIVE: Final = rb"(?>(?i:connection: keep-alive)\r\n)?+"
_BARE_REQUEST: Final = re.compile(
    rb"(GET|HEAD) (/[!-\"$-~]*+) HTTP/1\.1\r\n(?i:host): ("
    + _HOST_PORT + rb")\r\n" + _KEEP_ALIVE + rb"(" + _PLAIN + rb"{0,96}+)" + _KEEP_ALIVE + rb"\r\n"
)  # fmt: skip
# The number of lines in one match, chosen so that all together stay within MAX_HEADERS.
_USUAL_REQUEST: Final = re.compile(
    rb"([A-Z]{1,32}+) (/[!-\"$-~]*+) HTTP/1\.1\r\n("
    + _PLAIN + rb"{0,24}+)(?i:host):[ \t]*+(" + _HOST_PORT + rb")[ \t]*+\r\n("
    + _PLAIN + rb"{0,24}+)" + _ONE_SPECIAL + rb"("
    + _PLAIN + rb"{0,24}+)" + _ONE_SPECIAL + rb"("
    + _PLAIN + rb"{0,24}+)\r\n"
)  # fmt: skip
# Groups: status, reason, lines, lines, a length (else it is chunked), lines, lines.
_KEPT_ALIVE: Final = rb"(?>(?i:connection: keep-alive|keep-alive:[ -~]*+)\r\n){0,2}+"
_USUAL_RESPONSE: Final = re.compile(
    rb"HTTP/1\.1 ([2-5][0-9][0-9])(?> ([\x20-\x7e]*+))?+\r\n("
    + _PLAIN + rb"{0,24}+)" + _KEPT_ALIVE + rb"("
    + _PLAIN + rb"{0,24}+)(?:(?i:content-length: )([0-9]{1,18}+)|(?i:transfer-encoding: chunked))\r\n("
    + _PLAIN + rb"{0,24}+)" + _KEPT_ALIVE + rb"("
    + _PLAIN + rb"{0,23}+)\r\n"
)  # fmt: skip


def parse_ordinary_request(raw: bytes, *, secure: bool = False) -> tuple[RequestHead, bool] | None:
    """Parse an ordinary request head.

    Args:
        raw: The head, including the blank line at its end.
        secure: Whether the connection has TLS.

    Returns:
        As ``parse_request_with_h11``; None when the head is not ordinary.
    """
    bare = _BARE_REQUEST.fullmatch(raw)
    if bare is not None:
        method, target, authority, block = bare.groups()
        scheme = b"https" if secure else b"http"
        return RequestHead(method, target, authority, Headers(block, b"\r\n" + block.lower()), scheme=scheme), True
    usual = _USUAL_REQUEST.fullmatch(raw)
    if usual is None:
        return _read_request(raw, secure=secure)
    method, target, before, authority, b1, length1, chunked1, close1, b2, length2, chunked2, close2, b3 = usual.groups()
    length: int | None = 0
    if length1 or length2 or chunked1 or chunked2:
        if (length1 or chunked1) and (length2 or chunked2):
            return None
        length = None if chunked1 or chunked2 else int(length1 or length2)
    if method == b"CONNECT":
        return None
    block = b"%b%b%b%b" % (before, b1, b2, b3)
    head = RequestHead(
        method,
        target,
        authority,
        Headers(block, b"\r\n" + block.lower()),
        length=length,
        scheme=b"https" if secure else b"http",
    )
    return head, not (close1 or close2)


def _read_request(raw: bytes, *, secure: bool) -> tuple[RequestHead, bool] | None:
    """Parse any ordinary request head."""
    match = _REQUEST.fullmatch(raw)
    if match is None:
        return None
    start = match.start(4) - 2
    lower = raw[start:-2].lower()
    block = raw[start + 2 : -2]
    authority = b""
    length: int | None = -1
    keep_alive = True
    seen: set[int] = set()
    cuts: list[tuple[int, int]] = []
    for special in _SPECIAL.finditer(lower):
        kind = special.lastindex
        if kind == _HOST:
            if authority:
                return None
            authority = raw[start + special.start(1) : start + special.end(1)]
        elif kind == _LENGTH and length == -1:
            length = int(special[2])
        elif kind == _CHUNKED and length == -1:
            length = None
        elif kind == _CONNECTION and keep_alive:
            keep_alive = special[4] != b"close"
        elif kind is not None and kind >= _DROPPED:
            seen.add(kind)
        else:
            return None
        cuts.append(special.span())
    if b"_" in lower and _TWIN.search(lower):
        return None
    # The headers that belong to the offer are dropped, because Connection names them.
    if not authority or (_SETTINGS in seen and _OFFER not in seen):
        return None
    # From the last to the first, so that earlier indices stay valid. The headers do not have the CR LF at the beginning
    # of ``lower``, so the same indices cover a line and its end.
    for begin, end in reversed(cuts):
        block = block[:begin] + block[end:]
        lower = lower[:begin] + lower[end:]
    method, named, target = match.group(1, 2, 3)
    if method == b"CONNECT":
        return None
    head = RequestHead(
        method,
        target,
        named or authority,
        Headers(block, lower),
        length=0 if length == -1 else length,
        scheme=b"https" if secure else b"http",
        expect_continue=_EXPECT in seen and length not in (-1, 0),
    )
    return head, keep_alive


def parse_ordinary_response(raw: bytes, request: RequestHead) -> tuple[ResponseHead, int, bool] | None:
    """Parse an ordinary response head.

    Args:
        raw: The head, including the blank line at its end.
        request: The head of the request.

    Returns:
        As ``parse_response_with_h11``; None when the head is not ordinary.
    """
    if request.method == b"CONNECT":
        return None
    usual = _USUAL_RESPONSE.fullmatch(raw)
    if usual is None:
        return _read_response(raw, request)
    digits, reason, b1, b2, length, b3, b4 = usual.groups()
    declared = None if length is None else int(length)
    block = b1 + b2 + b3 + b4
    head = ResponseHead(
        _STATUSES[digits], Headers(block, b"\r\n" + block.lower()), length=declared, reason=reason or b""
    )
    if declared and request.method != b"HEAD" and head.status not in _WITHOUT_BODY:
        return head, LENGTH, True
    return _framed(head, request, declared, chunked=length is None, keep_alive=True)


def _read_response(raw: bytes, request: RequestHead) -> tuple[ResponseHead, int, bool] | None:
    """Parse any ordinary response head."""
    match = _RESPONSE.fullmatch(raw)
    if match is None:
        return None
    minor, status, reason, _ = match.groups()
    start = match.start(4) - 2
    lower = raw[start:-2].lower()
    block = raw[start + 2 : -2]
    declared: int | None = None
    chunked = False
    keep_alive, kept = True, minor == b"1"
    cuts: list[tuple[int, int]] = []
    for special in _SPECIAL.finditer(lower):
        kind = special.lastindex
        if kind == _LENGTH and declared is None and not chunked:
            declared = int(special[2])
        elif kind == _CHUNKED and declared is None and not chunked:
            chunked = True
        elif kind == _CONNECTION and keep_alive:
            keep_alive = kept = special[4] != b"close"
        elif kind != _DROPPED:
            return None
        cuts.append(special.span())
    if chunked and minor == b"0":
        return None
    for begin, end in reversed(cuts):
        block = block[:begin] + block[end:]
        lower = lower[:begin] + lower[end:]
    version = "HTTP/1.1" if minor == b"1" else "HTTP/1.0"
    head = ResponseHead(int(status), Headers(block, lower), reason=reason or b"", version=version)
    return _framed(head, request, declared, chunked=chunked, keep_alive=keep_alive and kept)


def _framed(
    head: ResponseHead, request: RequestHead, declared: int | None, *, chunked: bool, keep_alive: bool
) -> tuple[ResponseHead, int, bool] | None:
    """The head with the framing of its body (RFC 9112 section 6.3)."""
    status = head.status
    head.length = declared
    if status in _WITHOUT_BODY:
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


# Remembers the last ordinary head of a connection, so that an equal one need not be parsed again.

Head = TypeVar("Head", bound=RequestHead | ResponseHead)


class LastHead(Generic[Head]):
    """The last head and its result. ``__init__`` sets the whole mutable state.

    ``head`` is None until ``raw`` has arrived twice. Users must copy ``head`` before they change it.
    """

    __slots__ = ("framing", "head", "keep_alive", "method", "raw")

    def __init__(self) -> None:
        self.raw = b""
        self.head: Head | None = None
        self.framing = 0
        self.keep_alive = False
        self.method = b""
        """The method of the request, for a response."""

    def note(self, raw: bytes, head: Head, *, keep_alive: bool, framing: int = 0, method: bytes = b"") -> None:
        """Remember an ordinary head that was parsed."""
        if raw == self.raw and method == self.method:
            self.head = cast("Head", head.copy())
            self.keep_alive = keep_alive
            self.framing = framing
        elif len(raw) <= MOST_KEPT:
            self.raw = raw
            self.head = None
            self.method = method


# Parses heads with h11 after the guard has checked them. Its result defines the meaning of HTTP/1 heads.

_NEVER_KEPT: Final = HOP_BY_HOP | {b"host", b"content-length", b"expect"}


def parse_request_with_h11(
    raw: bytes, *, secure: bool = False, accept_http_10: bool = False, underscores: bool = True
) -> tuple[RequestHead, bool]:
    """Parse a request head.

    Args:
        raw: The head, including the blank line at its end.
        secure: Whether the connection has TLS.
        accept_http_10: Whether HTTP/1.0 clients are accepted.
        underscores: Whether header names may contain underscores.

    Returns:
        The head, and whether the client wants to keep the connection open. The body is chunked when ``length`` is
        None.

    Raises:
        ProtocolError: with the status for the response.
    """
    import h11

    refuse_request(raw, accept_http_10=accept_http_10, underscores=underscores)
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
    options = _options(fields)
    target, authority = split_target(event.method, event.target, secure=secure)
    if authority is None:
        authority = fields.get(b"host", [b""])[0]
    length = None if b"transfer-encoding" in fields else int(fields.get(b"content-length", [b"0"])[0])
    old = event.http_version == b"1.0"
    head = RequestHead(
        event.method,
        target,
        authority,
        _kept(items, options),
        length=length,
        scheme=b"https" if secure else b"http",
        version="HTTP/1.0" if old else "HTTP/1.1",
        upgrade=_wish(fields, options) if length == 0 and not old else b"",
        expect_continue=b"expect" in fields and length != 0 and not old,
    )
    keep_alive = b"close" not in options and (not old or b"keep-alive" in options)
    return head, keep_alive


def parse_response_with_h11(raw: bytes, request: RequestHead) -> tuple[ResponseHead, int, bool]:
    """Parse a response head.

    Args:
        raw: The head, including the blank line at its end.
        request: The head of the request. HEAD, CONNECT and upgrades change the meaning of a response.

    Returns:
        The head, the framing of its body (``NO_BODY``, ``LENGTH``, ``CHUNKED``, ``UNTIL_CLOSE``), and whether the
        connection may stay open.

    Raises:
        ProtocolError: with status 502.
    """
    import h11

    raw = mend_response(raw)
    refuse_response(raw)
    connection = h11.Connection(h11.CLIENT, max_incomplete_event_size=len(raw) + 1)
    asked = [(b"host", b"h")]
    if request.upgrade:
        asked += [(b"connection", b"upgrade"), (b"upgrade", request.upgrade)]
    connection.send(h11.Request(method=request.method, target=b"/", headers=asked))
    connection.send(h11.EndOfMessage())
    event = _next_event(connection, raw, 502)
    if not isinstance(event, h11.Response | h11.InformationalResponse):
        raise ProtocolError("the response is incomplete", status=502, detail="http1.codec_error")
    fields = _fields(event.headers.raw_items())
    options = _options(fields)
    old = event.http_version == b"1.0"
    declared = int(fields[b"content-length"][0]) if b"content-length" in fields else None
    framing = frame_response(
        event.status_code, request.method, declared=declared, chunked=b"transfer-encoding" in fields
    )
    no_content = event.status_code < 200 or event.status_code == 204
    head = ResponseHead(
        event.status_code,
        _kept(event.headers.raw_items(), options),
        length=0 if no_content else declared,
        reason=event.reason,
        version="HTTP/1.0" if old else "HTTP/1.1",
        upgrade=b",".join(_protocols(fields, options)) if event.status_code == 101 else b"",
    )
    keep_alive = b"close" not in options and (not old or b"keep-alive" in options) and framing != UNTIL_CLOSE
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


def _options(fields: dict[bytes, list[bytes]]) -> set[bytes]:
    return {option for value in fields.get(b"connection", ()) for option in list_members(value)}


def _protocols(fields: dict[bytes, list[bytes]], options: set[bytes]) -> list[bytes]:
    """The protocols in ``Upgrade``, in lower case. Empty unless ``Connection`` names this header."""
    return list_members(b",".join(fields.get(b"upgrade", ()))) if b"upgrade" in options else []


def _wish(fields: dict[bytes, list[bytes]], options: set[bytes]) -> bytes:
    """The protocol to which a client wants to change, if it is supported.

    Offers to continue with TLS, h2c or other unsupported protocols are ignored, and the request is served normally
    (RFC 9110 section 7.8). Some clients send an offer in every request.
    """
    return WEBSOCKET if WEBSOCKET in _protocols(fields, options) else b""


def _kept(items: list[tuple[bytes, bytes]], options: set[bytes]) -> Headers:
    """The headers that concern neither framing nor this connection; ``te`` only with the value ``trailers``."""
    kept: list[bytes] = []
    for name, value in items:
        lower = name.lower()
        if lower == b"te":
            if b"trailers" in [part.strip() for part in value.lower().split(b",")]:
                kept.append(b"te: trailers\r\n")
        elif lower not in _NEVER_KEPT and lower not in options:
            kept.append(b"%b: %b\r\n" % (name, value))
    return Headers(b"".join(kept))
