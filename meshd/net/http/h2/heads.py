"""Validates HTTP/2 header lists and converts them to and from request and response heads. Pure.

Each received field is checked once, when it is decompressed (``Field``). Compression tables keep these objects. So
the properties of a repeated field are computed only once per connection: whether it is valid, its kind, and its line
in ``Headers``. Names and values follow the grammar of HTTP/1.1 (``net/http/validation.py``), so that a
field cannot become two lines there, or be confused with another header.

The functions that read heads check the list as a whole. The resulting head has the same guarantees as one from
HTTP/1.1: no part of it can be read as two lines, two requests, or another host. Heads to send are converted to
``Headers`` that begin with the pseudo-headers.

Source: RFC 9113 section 8.2.
"""

from __future__ import annotations

from typing import Final

from meshd.errors import ProtocolError
from meshd.net.http.headers import (
    ACCEPT,
    KEY,
    WEBSOCKET,
    Headers,
    RequestHead,
    ResponseHead,
    is_grpc_or_web,
    websocket_accept,
)
from meshd.net.http.limits import HttpLimits
from meshd.net.http.signatures import needs_expect
from meshd.net.http.validation import (
    HOP_BY_HOP,
    MAX_STATUS,
    alphabet,
    check_method,
    consists_of,
    expects_continue,
    head_too_large,
    keeps_trailer,
    keeps_underscored,
    read_authority,
    read_length,
    split_target,
)

OVERHEAD: Final = 32
"""Bytes that each field counts in a table or a list, in addition to its content (RFC 7541 section 4.1)."""

# The kinds of fields. The first ones are the pseudo-headers.
METHOD: Final = 0
SCHEME: Final = 1
AUTHORITY: Final = 2
PATH: Final = 3
PROTOCOL: Final = 4
STATUS: Final = 5
# Heads store these headers in another form, like the pseudo-headers.
HOST: Final = 6
LENGTH: Final = 7
EXPECT: Final = 8
# These headers have a line in ``Headers``.
PLAIN: Final = 9
COOKIE: Final = 10
"""A part of the cookie."""
UNDERSCORED: Final = 11
"""A header that needs another check, because it has ``_`` in its name."""

INVALID: Final = 12
"""An invalid field."""

_NAME: Final = alphabet(rb"[-!#$%&'*+.^_`|~0-9a-z]")
_USUAL_NAME: Final = alphabet(rb"[-0-9a-z]")
_VISIBLE: Final = alphabet(rb"[!-~]")
_TARGET: Final = alphabet(rb"[!-~\x80-\xff]")
_VALUE: Final = alphabet(rb"[\t -~\x80-\xff]")
SECRETS: Final = frozenset((b"authorization", b"proxy-authorization"))
"""Headers whose values never enter compression tables."""
MIN_INDEXED_COOKIE_SIZE: Final = 20
"""Cookies with fewer bytes could be guessed, and do not enter the tables either (nghttp2 and Firefox use the same
limit)."""
_KINDS: Final = {
    b":method": METHOD,
    b":scheme": SCHEME,
    b":authority": AUTHORITY,
    b":path": PATH,
    b":status": STATUS,
    b":protocol": PROTOCOL,
    b"host": HOST,
    b"content-length": LENGTH,
    b"expect": EXPECT,
    b"cookie": COOKIE,
    # These headers concern a connection. HTTP/2 uses frames instead.
    b"connection": INVALID,
    b"proxy-connection": INVALID,
    b"keep-alive": INVALID,
    b"transfer-encoding": INVALID,
    b"upgrade": INVALID,
}


class Field:
    """A name and a value with their properties.

    Args:
        name: As received.
        value: As received. Spaces around it do not belong to it (RFC 9110 section 5.5), although some HTTP/2 peers
            send them.
        secret: Whether the sender forbids compression tables, here and on later connections (RFC 7541 section 6.2.3).
    """

    __slots__ = ("accepted", "kind", "line", "name", "secret", "size", "value")

    def __init__(self, name: bytes, value: bytes, *, secret: bool = False) -> None:
        self.name = name
        self.size = len(name) + len(value) + OVERHEAD
        kind = _KINDS.get(name, PLAIN)
        if value and (value[0] <= 0x20 or value[-1] <= 0x20) and kind > STATUS:
            value = value.strip(b" \t")
        if value and not consists_of(value, _VALUE):
            kind = INVALID
        elif kind == PLAIN and (len(name) <= len(b"te") or not consists_of(name, _USUAL_NAME)):
            kind = _unusual_kind(name, value)
        self.value = value
        self.kind = kind
        self.secret = secret and name not in SECRETS and not (kind == COOKIE and len(value) < MIN_INDEXED_COOKIE_SIZE)
        self.line = b"%b: %b" % (name, value) if PLAIN <= kind < INVALID else b""
        """The line in ``Headers``; b"" for fields without one."""
        self.accepted = False
        """Whether the field has passed the further check of a method, an authority, a path or a trailer before."""

    def __repr__(self) -> str:
        return f"<Field {self.name!r}>"


def _unusual_kind(name: bytes, value: bytes) -> int:
    if not consists_of(name, _NAME) or (name == b"te" and value.lower() != b"trailers"):
        return INVALID
    return UNDERSCORED if b"_" in name else PLAIN


def _is_leftover(field: Field) -> bool:
    """Whether a field describes an HTTP/1.1 connection. Applications add such headers whatever the version is."""
    return field.value.lower() == b"chunked" if field.name == b"transfer-encoding" else field.name in HOP_BY_HOP


def invalid_field_reason(field: Field) -> ProtocolError:
    """Why a field is ``INVALID``. The message contains no arbitrary bytes of the field."""
    name = field.name
    if not consists_of(name, _NAME):
        if name.startswith(b":"):
            return ProtocolError("the message has an unknown pseudo-header", detail="http2.invalid_header")
        return ProtocolError("the message has an invalid header name", detail="http2.invalid_header")
    if _KINDS.get(name) == INVALID or name == b"te":
        return ProtocolError(
            f"the message has the header {name.decode()}, which HTTP/2 does not allow", detail="http2.connection_header"
        )
    return ProtocolError("a header value has characters that are not allowed", detail="http2.invalid_header")


_STATUS_LINES: Final = {status: b":status: %d" % status for status in range(100, MAX_STATUS + 1)}
_STATUSES: Final = {b"%d" % status: status for status in range(100, MAX_STATUS + 1) if status != 101}
_REQUEST_NAMES: Final = [b":method", b":authority", b":scheme", b":path", b":protocol"]
_RESPONSE_NAMES: Final = [b":status"]
_REQUEST_PSEUDO_BITS: Final = (1 << STATUS) - 1
"""The bits of the pseudo-headers that only requests have."""


class _HeadParts:
    """A header list, checked as a whole and split into the parts of a head.

    Args:
        fields: From the codec; None for a list that was too large.
        limits: The maximum number of headers.
        is_request: Whether it is the head of a request.
        is_response: Whether it is the head of a response, in which Host and Expect have no meaning.

    Raises:
        ProtocolError: with status 400 or 431.
    """

    __slots__ = ("headers", "kinds", "secrets", "separate")

    def __init__(
        self, fields: list[Field] | None, limits: HttpLimits, *, is_request: bool = False, is_response: bool = False
    ) -> None:
        if fields is None:
            raise head_too_large()
        self.separate: list[Field | None] = [None, None, None, None, None, None, None, None, None]
        """The fields that a head stores in another form, by kind."""
        self.kinds = 0
        """A bit for each of their kinds."""
        self.secrets: tuple[bytes, ...] = ()
        lines: list[bytes] = []
        names: list[bytes] = []
        has_normal_header = has_secrets = False
        cookies = cookie_at = 0
        for field in fields:
            kind = field.kind
            if kind > STATUS:
                has_normal_header = True
            elif has_normal_header:
                raise ProtocolError("a pseudo-header follows a normal header", detail="http2.invalid_header")
            if kind < PLAIN:
                if is_response and kind in (HOST, EXPECT):
                    lines.append(b"%b: %b" % (field.name, field.value))
                    names.append(field.name)
                elif not (is_response and kind == LENGTH and self.value(LENGTH) == field.value != b""):
                    self._store_separately(field)
                continue
            if kind == INVALID:
                if is_response and _is_leftover(field):
                    continue
                raise invalid_field_reason(field)
            if kind == UNDERSCORED and is_request and not keeps_underscored(field.name, allowed=limits.underscores):
                continue
            has_secrets |= field.secret
            if kind == COOKIE and is_request:
                cookies += 1
                if cookies > 1:
                    continue
                cookie_at = len(lines)
            lines.append(field.line)
            names.append(field.name)
        if len(lines) > limits.max_headers:
            raise head_too_large()
        if cookies > 1:
            # Clients may split a cookie into several fields. Other protocols need a single header (RFC 9113 section 8.2.3).
            lines[cookie_at] = b"cookie: " + b"; ".join([field.value for field in fields if field.kind == COOKIE])
        if has_secrets:
            self.secrets = tuple({field.name: None for field in fields if field.secret and field.name in names})
        self.headers = Headers(lines=lines, names=names)

    def _store_separately(self, field: Field) -> None:
        if self.separate[field.kind] is not None:
            raise ProtocolError("a header that is allowed only once occurs twice", detail="http2.duplicate_header")
        self.separate[field.kind] = field
        self.kinds |= 1 << field.kind

    def value(self, kind: int) -> bytes:
        """The value of a separate field; b"" without one."""
        field = self.separate[kind]
        return b"" if field is None else field.value

    def length(self, *, ended: bool) -> int | None:
        """The length of the body, if it is known."""
        field = self.separate[LENGTH]
        declared = None if field is None else read_length(field.value)
        if not ended:
            return declared
        if declared:
            raise ProtocolError("the body is shorter than declared", detail="http2.content_length_mismatch")
        return 0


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
    parts = _HeadParts(fields, limits, is_request=True)
    separate = parts.separate
    method = _read_method(separate[METHOD])
    authority = _read_authority(separate[AUTHORITY], separate[HOST], limits)
    target = b""
    if separate[STATUS] is not None:
        raise ProtocolError("the request has a :status", detail="http2.invalid_header")
    upgrade = parts.value(PROTOCOL)
    if upgrade:
        if method != b"CONNECT":
            raise ProtocolError(
                "the request has a :protocol, but its method is not CONNECT", detail="http2.invalid_header"
            )
        # Stored in the form of HTTP/1.1, so that all other code knows only one form (RFC 8441 section 5).
        method, upgrade = b"GET", upgrade.lower()
    if method != b"CONNECT":
        target = _read_target(method, separate[PATH], limits)
        if parts.value(SCHEME) not in (b"http", b"https"):
            raise ProtocolError("the scheme of the request is not supported", detail="http2.invalid_url")
    elif separate[PATH] is not None or separate[SCHEME] is not None:
        raise ProtocolError("the CONNECT request has a path or a scheme", detail="http2.invalid_url")
    # The data after it belongs to the tunnel, not to a body.
    length = 0 if upgrade or method == b"CONNECT" else parts.length(ended=ended)
    expect = parts.value(EXPECT)
    head = RequestHead(
        method,
        target,
        authority,
        parts.headers,
        length=length,
        has_length=separate[LENGTH] is not None and not upgrade and method != b"CONNECT",
        scheme=b"https" if secure else b"http",
        version="HTTP/2",
        upgrade=upgrade,
        secrets=parts.secrets,
    )
    head.expect_continue = len(expect) > 0 and expects_continue(expect) and needs_expect(head)
    return head


def _read_method(field: Field | None) -> bytes:
    field = field or Field(b":method", b"")
    if not field.accepted:
        check_method(field.value)
        field.accepted = True
    return field.value


def _read_target(method: bytes, field: Field | None, limits: HttpLimits) -> bytes:
    field = field or Field(b":path", b"")
    path = field.value
    if len(path) > limits.max_uri:
        raise ProtocolError("the URL of the request is too long", status=414, detail="http2.uri_too_long")
    if not field.accepted:
        path, authority = split_target(method, path)
        if authority is not None:
            raise ProtocolError("the target of the request is invalid or not supported", detail="http2.invalid_url")
        # Only OPTIONS may have the target ``*``.
        field.accepted = path == field.value != b"*"
    return path


def _read_authority(field: Field | None, host: Field | None, limits: HttpLimits) -> bytes:
    field = field or host or Field(b":authority", b"")
    if host is not None and host.value.lower() != field.value.lower():
        raise ProtocolError("the request has different values in :authority and Host", detail="http2.invalid_authority")
    if not field.accepted:
        try:
            authority = read_authority(field.value)
        except ProtocolError:
            if not limits.hostless:
                raise
            return b"localhost"
        field.accepted = authority == field.value
        return authority
    return field.value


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
    parts = _HeadParts(fields, limits, is_response=True)
    if parts.kinds & _REQUEST_PSEUDO_BITS:
        raise ProtocolError("the response has pseudo-headers of a request", detail="http2.invalid_header")
    status = _STATUSES.get(parts.value(STATUS), 0)
    if not status:
        raise ProtocolError("the status of the response is out of range", detail="http2.invalid_status")
    if 200 <= status < 300 and (request.upgrade or request.method == b"CONNECT"):
        return _read_switch(status, parts.headers, request)
    bodiless = request.method == b"HEAD" or status == 304
    length = 0 if status == 204 else parts.length(ended=ended and not bodiless)
    has_length = parts.separate[LENGTH] is not None and status != 204
    return ResponseHead(
        status, parts.headers, length=length, has_length=has_length, version="HTTP/2", secrets=parts.secrets
    )


def _read_switch(status: int, headers: Headers, request: RequestHead) -> ResponseHead:
    """The server accepts a tunnel. For an upgrade, the head becomes a 101 with the header that HTTP/2 omits."""
    if not request.upgrade:
        return ResponseHead(status, headers, length=None, version="HTTP/2")
    if request.upgrade == WEBSOCKET:
        headers.set(ACCEPT, websocket_accept(request.headers.get(KEY) or b""))
    return ResponseHead(101, headers, length=None, version="HTTP/2", upgrade=request.upgrade)


def read_trailers(fields: list[Field] | None, limits: HttpLimits, *, is_request: bool = True) -> Headers:
    """Convert trailers, without those that are not forwarded.

    Raises:
        ProtocolError: with status 400 or 431.
    """
    if fields is not None:
        fields = [field for field in fields if field.accepted or _keeps_trailer(field, is_request=is_request)]
    parts = _HeadParts(fields, limits)
    size = 0
    for line in parts.headers.lines:
        size += len(line) + len(b"\r\n")
    if size > limits.max_trailers:
        raise head_too_large()
    if parts.kinds:
        raise ProtocolError("a trailer is only allowed as a header", detail="http2.invalid_trailer")
    return parts.headers


def _keeps_trailer(field: Field, *, is_request: bool) -> bool:
    """Whether a field stays in the list. Invalid fields stay, so that the list is refused."""
    if field.kind == INVALID:
        # The libraries of gRPC send and accept metadata with these names.
        return is_request or field.name not in HOP_BY_HOP
    if field.kind <= STATUS:
        return True
    is_kept = keeps_trailer(field.name, is_request=is_request)
    # Requests and responses share the static table, which has names such as ``cookie`` with an empty value.
    field.accepted = is_kept and (is_request or len(field.value) > 0)
    return is_kept


def write_request(head: RequestHead) -> Headers:
    """Convert a request head to a header list.

    Raises:
        ProtocolError: HTTP/2 cannot express the request.
    """
    headers, method, authority = head.headers, head.method, head.authority
    valid = consists_of(method, _VISIBLE) and (not authority or consists_of(authority, _VISIBLE))
    lines = [b":method: " + (b"CONNECT" if head.upgrade else method), b":authority: " + authority]
    if method != b"CONNECT":
        valid = valid and head.scheme in (b"http", b"https") and consists_of(head.target, _TARGET)
        lines += [b":scheme: http" if head.scheme == b"http" else b":scheme: https", b":path: " + head.target]
    if head.upgrade:
        valid = valid and method != b"CONNECT" and consists_of(head.upgrade, _VISIBLE)
        lines.append(b":protocol: " + head.upgrade.lower())
    if not valid:
        raise ProtocolError("the target or the host of the request cannot be sent", detail="http2.invalid_url")
    header_list = _header_list(lines, _REQUEST_NAMES[: len(lines)], headers, head.secrets)
    length, has_length = head.length, head.has_length
    if has_length is None:
        has_length = method in (b"POST", b"PUT", b"PATCH")
    if length or (length == 0 and has_length and not head.upgrade and not _omits_zero_length(headers)):
        header_list.put(b"content-length", b"content-length: %d" % length)
    return header_list


def write_response(head: ResponseHead, *, bodiless: bool = False) -> Headers:
    """Convert a response head to a header list; ``bodiless`` for HEAD, 204 and 304."""
    status, length = head.status, head.length
    header_list = _header_list(
        [_STATUS_LINES[200 if status == 101 else status]], _RESPONSE_NAMES, head.headers, head.secrets
    )
    if length is not None and status >= 200 and (length or _declares_empty_body(head, bodiless=bodiless)):
        header_list.put(b"content-length", b"content-length: %d" % length)
    return header_list


def _declares_empty_body(head: ResponseHead, *, bodiless: bool) -> bool:
    has_length = not bodiless if head.has_length is None else head.has_length
    return has_length and head.status != 204 and not _omits_zero_length(head.headers)


def _omits_zero_length(headers: Headers) -> bool:
    """Whether a message without a body must not get a length, because gRPC would pass it on as the sender's metadata."""
    return headers.has(b"grpc-status") or is_grpc_or_web(headers.get(b"content-type"))


def _header_list(lines: list[bytes], names: list[bytes], headers: Headers, secrets: tuple[bytes, ...]) -> Headers:
    """Pseudo-headers and then the headers, with secrets marked for the encoder (``net/http/h2/hpack.py``)."""
    regular = headers.lines
    if secrets:
        regular = [b"%b:%b%b" % (name, b"\t" if name in secrets else b" ", value) for name, value in headers.items()]
    return Headers(lines=lines + regular, names=names + headers.names)
