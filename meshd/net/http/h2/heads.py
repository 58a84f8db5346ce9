"""Validates HTTP/2 header lists and converts them to and from request and response heads. Pure.

Each received field is checked once, when it is decompressed (``Field``). Compression tables keep these objects. So
the properties of a repeated field are computed only once per connection: whether it is valid, its kind, and its line
in ``Headers``. Names and values follow the grammar of HTTP/1.1 (``net/http/validation.py``), so that a
field cannot become two lines there, or be confused with another header.

The functions that read heads check the list as a whole. The resulting head has the same guarantees as one from
HTTP/1.1: no part of it can be read as two lines, two requests, or another host. Heads to send are converted to lines,
pseudo-headers first.

Most headers of a client are the same in every request, such as its name and credentials. The decoder returns the same
object for a repeated field (``net/http/h2/hpack.py``), so ``RequestHeadReader`` can compare two lists quickly. The result
depends only on the fields, on whether a body follows, and on constants of the connection. When two lists differ only
in ``:path``, their results differ only in the target. A property test compares this with reading each list. As in
``net/http/h1/parser.py``, one head is kept, only when it arrived twice, and only if it is small.

Source: RFC 9113 section 8.2.
"""

from __future__ import annotations

import re
from typing import Final

from meshd.errors import ProtocolError
from meshd.net.http import headers as websocket
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.net.http.limits import MOST_KEPT, HttpLimits
from meshd.net.http.validation import (
    check_authority,
    check_method,
    head_too_large,
    keeps_underscored,
    read_length,
    refuse_trailers,
    split_target,
)

# One HTTP/2 header field and its properties, which are computed once.

OVERHEAD: Final = 32
"""Bytes that each field counts in a table or a list, in addition to its content (RFC 7541 section 4.1)."""

# The kinds of fields.
PSEUDO: Final = ord(":")
"""A pseudo-header such as ``:path``."""
PLAIN: Final = ord(".")
COOKIE: Final = ord(";")
"""A part of the cookie."""
SAID: Final = ord("=")
"""A header that heads store in another form."""
ODD: Final = ord("?")
"""A header that needs another check, because it has ``_`` in its name or its sender marked it as secret."""
WRONG: Final = ord("!")
"""An invalid field."""

_NAME: Final = re.compile(rb"[-!#$%&'*+.^_`|~0-9a-z]++")
_VALUE: Final = re.compile(rb"[\t\x20-\x7e\x80-\xff]*+")
SECRETS: Final = frozenset((b"authorization", b"proxy-authorization"))
"""Headers whose values never enter compression tables."""
SHORT_COOKIE: Final = 20
"""Cookies with fewer bytes could be guessed, and do not enter the tables either (nghttp2 and Firefox use the same
limit)."""
_KINDS: Final = {
    b":method": PSEUDO,
    b":scheme": PSEUDO,
    b":authority": PSEUDO,
    b":path": PSEUDO,
    b":status": PSEUDO,
    b":protocol": PSEUDO,
    b"host": SAID,
    b"content-length": SAID,
    b"expect": SAID,
    b"cookie": COOKIE,
    # These headers concern a connection. HTTP/2 uses frames instead.
    b"connection": WRONG,
    b"proxy-connection": WRONG,
    b"keep-alive": WRONG,
    b"transfer-encoding": WRONG,
    b"upgrade": WRONG,
}


class Field:
    """A name and a value with their properties. Never changes.

    Args:
        name: As received.
        value: As received. Spaces around it do not belong to it (RFC 9110 section 5.5), although some HTTP/2 peers
            send them.
        secret: Whether the sender forbids compression tables, here and on later connections (RFC 7541 section 6.2.3).
    """

    __slots__ = ("kind", "line", "name", "secret", "size", "value")

    def __init__(self, name: bytes, value: bytes, *, secret: bool = False) -> None:
        self.name = name
        self.size = len(name) + len(value) + OVERHEAD
        self.value = value = value if name[:1] == b":" else value.strip(b" \t")
        self.secret = secret and name not in SECRETS and not (name == b"cookie" and len(value) < SHORT_COOKIE)
        kind = _kind(name, value)
        if (kind == PLAIN and name.find(b"_") >= 0) or (self.secret and kind in (PLAIN, COOKIE)):
            kind = ODD
        self.kind = kind
        self.line = b"%b: %b\r\n" % (name, value) if kind in (PLAIN, COOKIE, ODD) else b""
        """The line in ``Headers``; b"" for fields without one."""

    def __repr__(self) -> str:
        return f"<Field {self.name!r}>"


def _kind(name: bytes, value: bytes) -> int:
    kind = _KINDS.get(name)
    if kind is None:
        kind = PLAIN
        if _NAME.fullmatch(name) is None or (name == b"te" and value.lower() != b"trailers"):
            return WRONG
    return kind if _VALUE.fullmatch(value) is not None else WRONG


def explain(field: Field) -> ProtocolError:
    """Why a field is ``WRONG``. The message contains no arbitrary bytes of the field."""
    name = field.name
    if _NAME.fullmatch(name) is None:
        if name.startswith(b":"):
            return ProtocolError("the message has an unknown pseudo-header", detail="http2.invalid_header")
        return ProtocolError("the message has an invalid header name", detail="http2.invalid_header")
    if _KINDS.get(name) == WRONG or name == b"te":
        return ProtocolError(
            f"the message has the header {name.decode()}, which HTTP/2 does not allow", detail="http2.connection_header"
        )
    return ProtocolError("a header value has characters that are not allowed", detail="http2.invalid_header")


# Converts HTTP/2 header lists to request and response heads, and back.

_ORDERLY: Final = re.compile(rb":*+[^:!]*+")
"""The valid order of the kinds of fields: pseudo-headers first (RFC 9113 section 8.3), and no invalid fields."""
_START: Final = re.compile(
    rb":method: [\x21-\x7e]++\r\n:authority: [\x21-\x7e]*+\r\n"
    rb"(?>:scheme: https?\r\n:path: [\x21-\x7e\x80-\xff]++\r\n)?+"
    rb"(?>:protocol: [-!#$%&'*+.^_`|~0-9a-z]++\r\n)?+"
)
_STATUS_LINES: Final = {status: b":status: %d\r\n" % status for status in range(100, 600)}


def read_request(fields: list[Field] | None, *, ended: bool, secure: bool, limits: HttpLimits) -> RequestHead:
    """Convert a request's header list to a head.

    Args:
        fields: From the codec; None for a list that was too large.
        ended: Whether there is no body.
        secure: Whether the connection has TLS.
        limits: The number of headers and the length of the URL.

    Raises:
        ProtocolError: with the status for the response.
    """
    block, said, secrets = _collect(fields, limits, asks=True)
    method = said.get(b":method", b"")
    check_method(method)
    authority = _read_authority(said, limits)
    target = b""
    if b":status" in said:
        raise ProtocolError("the request has a :status", detail="http2.invalid_header")
    upgrade = said.get(b":protocol", b"").lower()
    if upgrade:
        if method != b"CONNECT":
            raise ProtocolError(
                "the request has a :protocol, but its method is not CONNECT", detail="http2.invalid_header"
            )
        # Stored in the form of HTTP/1.1, so that all other code knows only one form (RFC 8441 section 5).
        method = b"GET"
    if method != b"CONNECT":
        target = read_target(method, said.get(b":path", b""), limits)
        if said.get(b":scheme") not in (b"http", b"https"):
            raise ProtocolError("the scheme of the request is not supported", detail="http2.invalid_url")
    elif b":path" in said or b":scheme" in said:
        raise ProtocolError("the CONNECT request has a path or a scheme", detail="http2.invalid_url")
    # The data after it belongs to the tunnel, not to a body.
    length = 0 if upgrade or method == b"CONNECT" else _length(said, ended=ended)
    expect = said.get(b"expect", b"").lower()
    if expect not in (b"", b"100-continue"):
        raise ProtocolError(
            "the request has an Expect header that is not supported", status=417, detail="http2.expectation_failed"
        )
    return RequestHead(
        method,
        target,
        authority,
        Headers(block, b"\r\n" + block.lower()),
        length=length,
        scheme=b"https" if secure else b"http",
        version="HTTP/2",
        upgrade=upgrade,
        expect_continue=bool(expect) and length != 0,
        secrets=secrets,
    )


def read_target(method: bytes, path: bytes, limits: HttpLimits) -> bytes:
    """The target in a request's ``:path``.

    Raises:
        ProtocolError: with status 400 or 414.
    """
    if len(path) > limits.max_uri:
        raise ProtocolError("the URL of the request is too long", status=414, detail="http2.uri_too_long")
    target, other = split_target(method, path)
    if other is not None:
        raise ProtocolError("the target of the request is invalid or not supported", detail="http2.invalid_url")
    return target


def _read_authority(said: dict[bytes, bytes], limits: HttpLimits) -> bytes:
    authority, host = said.get(b":authority"), said.get(b"host")
    if authority is None:
        authority = host or b""
    elif host is not None and host.lower() != authority.lower():
        raise ProtocolError("the request has different values in :authority and Host", detail="http2.invalid_authority")
    try:
        check_authority(authority)
    except ProtocolError:
        if not limits.hostless:
            raise
        return b"localhost"
    return authority


def read_response(fields: list[Field] | None, request: RequestHead, *, ended: bool, limits: HttpLimits) -> ResponseHead:
    """Convert a response's header list to a head.

    Raises:
        ProtocolError: with status 502.
    """
    try:
        return _read_response(fields, request, ended=ended, limits=limits)
    except ProtocolError as error:
        error.status = 502
        raise


def _read_response(
    fields: list[Field] | None, request: RequestHead, *, ended: bool, limits: HttpLimits
) -> ResponseHead:
    block, said, secrets = _collect(fields, limits)
    digits = said.pop(b":status", b"")
    if said and any(name.startswith(b":") for name in said):
        raise ProtocolError("the response has pseudo-headers of a request", detail="http2.invalid_header")
    status = int(digits) if len(digits) == 3 and digits.isdigit() else 0
    if not 100 <= status <= 599 or status == 101:
        raise ProtocolError("the status of the response is out of range", detail="http2.invalid_status")
    if 200 <= status < 300 and (request.upgrade or request.method == b"CONNECT"):
        return _read_switch(status, Headers(block), request)
    bodiless = request.method == b"HEAD" or status == 304
    length = _length(said, ended=ended and not bodiless)
    if status == 204 and length:
        raise ProtocolError("the response has a body, but none is allowed", detail="http2.body_disallowed")
    length = 0 if status == 204 else length
    return ResponseHead(status, Headers(block), length=length, version="HTTP/2", secrets=secrets)


def _read_switch(status: int, headers: Headers, request: RequestHead) -> ResponseHead:
    """The server accepts a tunnel. For an upgrade, the head becomes a 101 with the header that HTTP/2 omits."""
    if not request.upgrade:
        return ResponseHead(status, headers, length=None, version="HTTP/2")
    if request.upgrade == websocket.WEBSOCKET:
        headers.set(websocket.ACCEPT, websocket.websocket_accept(request.headers.get(websocket.KEY) or b""))
    return ResponseHead(101, headers, length=None, version="HTTP/2", upgrade=request.upgrade)


def read_trailers(fields: list[Field] | None, limits: HttpLimits) -> Headers:
    """Convert trailers.

    Raises:
        ProtocolError: with status 400 or 431.
    """
    block, said, _ = _collect(fields, limits)
    if len(block) > limits.max_trailers:
        raise head_too_large()
    if said:
        raise ProtocolError("a trailer is only allowed as a header", detail="http2.invalid_trailer")
    refuse_trailers(block)
    return Headers(block)


def write_request(head: RequestHead) -> bytes:
    """Convert a request head to the lines of a header list.

    Raises:
        ProtocolError: HTTP/2 cannot express the request.
    """
    headers = head.headers
    start = b":method: %b\r\n:authority: %b\r\n" % (b"CONNECT" if head.upgrade else head.method, head.authority)
    if head.method != b"CONNECT":
        start += b":scheme: %b\r\n:path: %b\r\n" % (head.scheme, head.target)
    if head.upgrade:
        start += b":protocol: %b\r\n" % head.upgrade
        headers = headers.copy()
        headers.remove(websocket.KEY)
    if _START.fullmatch(start) is None:
        raise ProtocolError("the target or the host of the request cannot be sent", detail="http2.invalid_url")
    length = b""
    if head.length or (head.length == 0 and head.method in (b"POST", b"PUT", b"PATCH") and not _is_grpc(headers)):
        length = b"content-length: %d\r\n" % head.length
    lines = _marked(headers, head.secrets) if head.secrets else headers.render()
    return b"%b%b%b" % (start, lines, length)


def write_response(head: ResponseHead, *, bodiless: bool = False) -> bytes:
    """Convert a response head to the lines of a header list; ``bodiless`` for HEAD, 204 and 304."""
    if head.status == 101:
        headers = head.headers.copy()
        headers.remove(websocket.ACCEPT)
        return _STATUS_LINES[200] + headers.render()
    length = b""
    if head.length is not None and head.status >= 200 and (head.length or not (bodiless or _is_grpc(head.headers))):
        length = b"content-length: %d\r\n" % head.length
    lines = _marked(head.headers, head.secrets) if head.secrets else head.headers.render()
    return b"%b%b%b" % (_STATUS_LINES[head.status], lines, length)


def _is_grpc(headers: Headers) -> bool:
    """Whether a message without a body must not get a length, because gRPC would pass it on as the sender's metadata."""
    return b"grpc-status" in headers or (headers.get(b"content-type") or b"").startswith(b"application/grpc")


def _marked(headers: Headers, secrets: tuple[bytes, ...]) -> bytes:
    """The lines, with secrets marked for the encoder (``net/http/h2/hpack.py``)."""
    return b"".join(
        [b"%b:%b%b\r\n" % (name, b"\t" if name in secrets else b" ", value) for name, value in headers.items()]
    )


def _collect(
    fields: list[Field] | None, limits: HttpLimits, *, asks: bool = False
) -> tuple[bytes, dict[bytes, bytes], tuple[bytes, ...]]:
    """Split the fields: lines for ``Headers``, values that a head stores separately, and names of secrets.

    Args:
        fields: The fields of the head; None for too many.
        limits: The maximum number of headers.
        asks: Whether it is a request.
    """
    if fields is None:
        raise head_too_large()
    lines: list[bytes] = []
    said: dict[bytes, bytes] = {}
    has_cookie, pseudo = False, 0
    for field in fields:
        kind = field.kind
        if kind == PLAIN:
            lines.append(field.line)
        elif kind == PSEUDO and not lines and pseudo == len(said):
            said[field.name] = field.value
            pseudo += 1
        elif kind == SAID:
            said[field.name] = field.value
        elif kind == COOKIE and not has_cookie:
            lines.append(field.line)
            has_cookie = True
        else:
            break
    if len(lines) + len(said) == len(fields) and len(lines) <= limits.max_headers:
        return b"".join(lines), said, ()
    return _collect_unusual(fields, limits, asks=asks)


def _collect_unusual(
    fields: list[Field], limits: HttpLimits, *, asks: bool
) -> tuple[bytes, dict[bytes, bytes], tuple[bytes, ...]]:
    """``_collect`` for any list, also one with several cookies, with secrets, or with an error."""
    kinds = bytes([field.kind for field in fields])
    if _ORDERLY.fullmatch(kinds) is None:
        wrong = next((field for field in fields if field.kind == WRONG), None)
        raise (
            explain(wrong)
            if wrong
            else ProtocolError("a pseudo-header follows a normal header", detail="http2.invalid_header")
        )
    said = {field.name: field.value for field in fields if not field.line}
    cookies = kinds.count(COOKIE)
    headers = kinds.count(PLAIN) + cookies
    secrets: tuple[bytes, ...] = ()
    if headers + len(said) != len(fields) and ODD in kinds:
        fields, secrets = _look_again(fields, limits, asks=asks)
        cookies = sum([field.name == b"cookie" for field in fields])
        headers = sum([bool(field.line) for field in fields])
    if headers + len(said) != len(fields):
        raise ProtocolError("a header that is allowed only once occurs twice", detail="http2.duplicate_header")
    if headers - max(0, cookies - 1) > limits.max_headers:
        raise head_too_large()
    if cookies > 1:
        # Clients may split a cookie into several fields. Other protocols need a single header (RFC 9113 section 8.2.3).
        cookie = b"; ".join([field.value for field in fields if field.name == b"cookie"])
        fields = [*(field for field in fields if field.name != b"cookie"), Field(b"cookie", cookie)]
    return b"".join([field.line for field in fields]), said, secrets


def _look_again(fields: list[Field], limits: HttpLimits, *, asks: bool) -> tuple[list[Field], tuple[bytes, ...]]:
    """The fields that a head keeps, and the names of its secrets."""
    kept = [
        field
        for field in fields
        if not asks or b"_" not in field.name or keeps_underscored(field.name, allowed=limits.underscores)
    ]
    return kept, tuple({field.name: None for field in kept if field.secret})


def _length(said: dict[bytes, bytes], *, ended: bool) -> int | None:
    declared = read_length(said[b"content-length"]) if b"content-length" in said else None
    if not ended:
        return declared
    if declared:
        raise ProtocolError("the body is shorter than declared", detail="http2.content_length_mismatch")
    return 0


# Remembers the last header list of a connection, to reuse its result when only the path is new.


class RequestHeadReader:
    """Reads the requests of one connection.

    Args:
        secure: Whether the connection has TLS.
        limits: The number of headers and the length of the URL.
    """

    __slots__ = ("_at", "_ended", "_fields", "_head", "_limits", "_secure")

    def __init__(self, *, secure: bool, limits: HttpLimits) -> None:
        self._secure = secure
        self._limits = limits
        # The whole mutable state: the last list with the index of its path, whether it had no body, and its result
        # after it arrived twice.
        self._fields: list[Field] = []
        self._at = 0
        self._ended = False
        self._head: RequestHead | None = None

    def read(self, fields: list[Field] | None, *, ended: bool) -> RequestHead:
        """The same as ``read_request``.

        Raises:
            ProtocolError: with the status for the response.
        """
        kept, at = self._fields, self._at
        if (
            not kept
            or fields is None
            or len(fields) != len(kept)
            or fields[at].name != b":path"
            or (fields is not kept and (fields[:at] != kept[:at] or fields[at + 1 :] != kept[at + 1 :]))
            or ended != self._ended
        ):
            head = read_request(fields, ended=ended, secure=self._secure, limits=self._limits)
            self._note(fields or [], ended=ended)
            return head
        if self._head is None:
            head = read_request(fields, ended=ended, secure=self._secure, limits=self._limits)
            self._head = head.copy()
            return head
        head = self._head.copy()
        head.target = read_target(head.method, fields[at].value, self._limits)
        return head

    def _note(self, fields: list[Field], *, ended: bool) -> None:
        self._head = None
        self._ended = ended
        self._fields = fields if sum([field.size for field in fields]) <= MOST_KEPT else []
        self._at = next((at for at, field in enumerate(fields) if field.name == b":path"), 0)
