"""Rejects HTTP/1 heads that are invalid or that two parsers could read differently (request smuggling). Pure.

Request smuggling is possible when two parsers read the same message differently. Therefore everything that could be
read in two ways is refused here, even if some parser accepts it. Targets and authorities with only one meaning get
their regular form, and ``net/http/h1/repair.py`` does the same for responses. Then ``net/http/h1/parser.py`` reads the
head with h11. HTTP/2 uses the same rules for targets and authorities.

Source: RFC 9112 sections 2 to 6, RFC 9110 sections 5.5, 7.2 and 7.6.
"""

from __future__ import annotations

import re
from typing import Final

from meshd.errors import ProtocolError

TOKEN: Final = rb"[-!#$%&'*+.^_`|~0-9A-Za-z]"
HOP_BY_HOP: Final = frozenset(
    (b"connection", b"keep-alive", b"proxy-connection", b"te", b"upgrade", b"transfer-encoding")
)
"""Headers for one connection only, in addition to those that ``Connection`` names."""
MAX_LENGTH_DIGITS: Final = 18
"""Maximum digits of a Content-Length. Numbers below 10^18 fit into every 64-bit integer."""

MAX_STATUS: Final = 999
"""RFC 9110 section 15 defines statuses up to 599, but applications use all numbers with three digits."""

MAX_AUTHORITY_LENGTH: Final = 255 + len(":65535")
"""Host names have at most 255 octets (RFC 1035 section 2.3.4)."""

_STRAY: Final = re.compile(rb"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f]|\r(?!\n)|(?<!\r)\n")
_STRAY_START: Final = re.compile(rb"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f]|\r(?!\n|\Z)|(?<!\r)\n")
_STRAY_RESPONSE_START: Final = re.compile(rb"\x00|\r(?!\n|\Z)")
_BEYOND_ASCII: Final = re.compile(rb"[\x80-\xff]++")
_REQUEST_LINE: Final = re.compile(rb"(" + TOKEN + rb"++) ([!-~\x80-\xff]++) HTTP/([0-9]\.[0-9])")
_STATUS_LINE: Final = re.compile(rb"HTTP/([0-9]\.[0-9]) ([0-9]{3})(?: [\t\x20-\x7e\x80-\xff]*)?")
_FIELD_NAME: Final = re.compile(TOKEN + rb"++")
_AUTHORITY: Final = re.compile(rb"(?:[0-9A-Za-z._~-]++|\[[0-9A-Fa-f:.]++\])(?::([0-9]{1,5}))?")
_METHOD: Final = re.compile(rb"[-!#$%&'*+.^_`|~0-9A-Z]{1,32}+")
_PATH: Final = re.compile(rb"/[!-\"$-~]*+")
_ABSOLUTE: Final = re.compile(rb"(?i:(https?)://)([^/?#]*)([!-\"$-~]*)")
_PROTOCOL: Final = re.compile(rb"(?!(?i:h2c?|http|tls)(?![A-Za-z]))[A-Za-z0-9._+-]{1,64}(?:/[A-Za-z0-9._+-]{1,64})?")
_DIGITS: Final = re.compile(rb"[0-9]{1,%d}" % MAX_LENGTH_DIGITS)

_FRAMING: Final = frozenset((b"host", b"content-length", b"transfer-encoding"))
_MESH_PREFIXES: Final = (b"x-forwarded-", b"x-envoy-", b"x-meshd-")
_SENSITIVE: Final = re.compile(
    rb"host|content-length|transfer-encoding|te|trailer|expect|forwarded|via|x-forwarded-.*|x-envoy-.*|x-meshd-.*|x-real-ip"
    rb"|x-request-id|authorization|proxy-authorization|cookie|content-encoding|content-type|content-range|:.*"
)
"""Headers that ``Connection`` must not name, because a client could thereby make a proxy remove them."""
_ALLOWED_IN_CONNECTION: Final = frozenset((b"te", b"trailer", b"transfer-encoding"))
"""The exceptions. They concern one connection anyway, and large content networks name the last one in every response."""
_FRAMING_TRAILER: Final = re.compile(
    rb"(?:\A|\n)(?i:host|content-length|transfer-encoding|te|trailer|connection|keep-alive|proxy-connection|upgrade"
    rb"|expect|:[^:]*):"
)
"""Headers that meshd never sends as trailers, because they control framing, routing or the connection."""
_REMOVED_REQUEST_TRAILER: Final = re.compile(
    rb"(?:proxy-)?authorization|cookie|content-(?:length|encoding|type|range)|transfer-encoding|forwarded|x-real-ip"
    rb"|x-(?:forwarded|envoy|meshd)-.*"
)
"""Trailers that no policy has checked. Some servers merge trailers into the headers, and read ``_`` as ``-``."""


def alphabet(characters: bytes) -> bytes:
    """The table for ``consists_of`` with the bytes that match a regular expression."""
    allowed = b"".join(re.findall(characters, bytes(range(256))))
    return bytes([byte if byte in allowed else byte ^ 1 for byte in range(256)])


def consists_of(text: bytes, table: bytes) -> bool:
    """Whether a text is not empty and has only bytes of an ``alphabet``. A regular expression takes longer."""
    return len(text) > 0 and text.translate(table) == text


def refuse_request(raw: bytes, *, accept_http_10: bool = False, underscores: bool = True) -> None:
    """Refuse a request head that is ambiguous, invalid or unsupported.

    Args:
        raw: The head, including the blank line at its end.
        accept_http_10: Whether HTTP/1.0 clients are accepted.
        underscores: See ``keeps_underscored``.

    Raises:
        ProtocolError: with status 400, 417, 426, 501 or 505.
    """
    _refuse_stray_bytes(raw, _STRAY)
    lines = raw[:-4].split(b"\r\n")
    method, target, version = _request_line(lines[0], accept_http_10=accept_http_10)
    fields = _fields(lines[1:])
    for name in fields:
        if b"_" in name:
            keeps_underscored(name, allowed=underscores)
    _refuse_ambiguous_length(fields, version)
    hosts = fields.get(b"host", [])
    if len(hosts) > 1:
        raise ProtocolError("the request has more than one Host header", detail="http1.multiple_hosts")
    if not hosts and version == b"1.1":
        raise ProtocolError("the request has no Host header", detail="missing_host_header")
    if hosts:
        read_authority(hosts[0])
    split_target(method, target)
    _refuse_connection(fields)
    for value in fields.get(b"expect", ()) if version == b"1.1" else ():
        expects_continue(value)
    if method == b"CONNECT" and _declares_body(fields):
        raise ProtocolError("the CONNECT request has a body", detail="http1.codec_error")


def refuse_response(raw: bytes) -> None:
    """Refuse a response head that is ambiguous or invalid.

    Raises:
        ProtocolError: with status 502.
    """
    try:
        _refuse_response(raw)
    except ProtocolError as error:
        error.status = 502
        raise


def _refuse_response(raw: bytes) -> None:
    _refuse_stray_bytes(raw, _STRAY)
    lines = raw[:-4].split(b"\r\n")
    match = _STATUS_LINE.fullmatch(lines[0])
    if match is None:
        raise ProtocolError("the response has no valid status line", detail="http1.codec_error")
    version, digits = match.groups()
    status = int(digits)
    if version not in (b"1.0", b"1.1"):
        raise ProtocolError("the response has an HTTP version that was not requested", detail="http1.codec_error")
    if status < 100:
        raise ProtocolError("the status of the response is out of range", detail="http1.codec_error")
    _refuse_ambiguous_length(_fields(lines[1:]), version)


def refuse_start(data: bytes, seen: int = 0) -> None:
    """Refuse data that cannot become a valid head, as early as possible.

    Args:
        data: All received data. It does not contain the end of the head yet.
        seen: The number of bytes that were checked before.

    Raises:
        ProtocolError: the data contains a byte that is not allowed in a head.
    """
    _refuse_stray_bytes(data, _STRAY_START, max(0, seen - 1))


def refuse_response_start(data: bytes, seen: int = 0) -> None:
    """The same as ``refuse_start``, for a response, which may be repaired."""
    if not b"HTTP/".startswith(data[:5]):
        raise ProtocolError("the response has no valid status line", detail="http1.codec_error")
    _refuse_stray_bytes(data, _STRAY_RESPONSE_START, max(0, seen - 1))


def expects_continue(value: bytes) -> bool:
    """Whether an Expect header asks for the status 100. HTTP defines no other expectation, so others are ignored.

    Raises:
        ProtocolError: with status 417: the value only contains this word, which some programs also take for it.
    """
    value = value.lower()
    if value != b"100-continue" and b"100-continue" in value:
        raise ProtocolError(
            "the request has an Expect header with more than 100-continue",
            status=417,
            detail="http1.expectation_failed",
        )
    return value == b"100-continue"


def check_method(method: bytes) -> None:
    """Refuse invalid methods.

    Lower case is also refused: for a policy, ``post`` is not ``POST``, but some servers treat them alike.

    Raises:
        ProtocolError: with status 400.
    """
    if _METHOD.fullmatch(method) is None:
        raise ProtocolError("the method of the request is invalid", detail="http1.invalid_method")


def check_authority(authority: bytes) -> None:
    """Accept only ``name``, ``address`` or ``[v6]``, with or without a port.

    Raises:
        ProtocolError: with status 400.
    """
    match = _AUTHORITY.fullmatch(authority)
    if match is None or len(authority) > MAX_AUTHORITY_LENGTH or (match[1] and int(match[1]) > 65535):
        raise ProtocolError("the host of the request is invalid", detail="invalid_authority")


def read_authority(authority: bytes) -> bytes:
    """The authority of a request, without an empty port (RFC 3986 section 6.2.3). Raises as ``check_authority``."""
    if authority.endswith(b":") and not authority[:-1].rpartition(b"]")[2].count(b":"):
        authority = authority[:-1]
    check_authority(authority)
    return authority


def encode_beyond_ascii(text: bytes) -> bytes:
    """Percent-encode the bytes beyond ASCII, as browsers do it in a URL. curl sends them as they were typed."""
    return _BEYOND_ASCII.sub(lambda match: b"%" + match[0].hex("%").upper().encode(), text)


def split_target(method: bytes, target: bytes, *, secure: bool = True) -> tuple[bytes, bytes | None]:
    """Split a request target (RFC 9112 section 3.2).

    Args:
        method: The allowed forms depend on it.
        target: The target in the request line.
        secure: Whether the connection has TLS; without it ``https://`` targets are refused.

    Returns:
        The target in origin-form, ``*``, or b"" for CONNECT; and the authority if the target contains one (it overrides
        Host), else None. Bytes beyond ASCII are percent-encoded.

    Raises:
        ProtocolError: with status 400.
    """
    if method == b"CONNECT":
        check_authority(target)
        if not target.rpartition(b":")[2].isdigit() or b":" not in target:
            raise ProtocolError("the CONNECT request has no port", detail="invalid_authority")
        return b"", target
    if _PATH.fullmatch(target):
        return target, None
    if target == b"*" and method == b"OPTIONS":
        return target, None
    if not target.isascii():
        return split_target(method, encode_beyond_ascii(target), secure=secure)
    match = _ABSOLUTE.fullmatch(target)
    if match is None or (match[1].lower() == b"https" and not secure):
        detail = "path_normalization_failed" if b"#" in target else "http1.invalid_url"
        raise ProtocolError("the target of the request is invalid or not supported", detail=detail)
    authority, path = read_authority(match[2]), match[3]
    if not path:
        return (b"*" if method == b"OPTIONS" else b"/"), authority
    return (path if path.startswith(b"/") else b"/" + path), authority


def may_upgrade(protocol: bytes) -> bool:
    """Whether a value of Upgrade names one protocol that a configuration can allow.

    A tunnel for HTTP or TLS would carry requests that no route and no policy has checked.
    """
    return _PROTOCOL.fullmatch(protocol) is not None


def keeps_underscored(name: bytes, *, allowed: bool) -> bool:
    """Whether a request keeps a header with ``_`` in its name. Many servers read ``_`` as ``-``.

    Therefore ``content_length`` could change the framing and is refused. ``x_forwarded_client_cert`` could fake an
    identity and is removed. So is ``script_name``, which Gunicorn cuts from the path after the policies have checked it.

    Args:
        name: In lower case.
        allowed: Whether names with ``_`` are allowed.

    Raises:
        ProtocolError: with status 400.
    """
    dashed = name.replace(b"_", b"-")
    if dashed in _FRAMING or not allowed:
        raise ProtocolError(
            f"the request has the header {name.decode()}, which some servers read as {dashed.decode()}",
            detail="unexpected_underscore",
        )
    return name != b"script_name" and not dashed.startswith(_MESH_PREFIXES)


def refuse_trailers(block: bytes) -> None:
    """Refuse to send trailers that would change the framing or the destination of a message.

    Raises:
        ProtocolError: with status 400.
    """
    if _FRAMING_TRAILER.search(block):
        raise misplaced_trailer()


def keeps_trailer(name: bytes, *, is_request: bool) -> bool:
    """Whether a received trailer is forwarded. A gRPC server may give its trailing metadata any name.

    Args:
        name: In lower case.
        is_request: Whether the trailer ends a request.

    Raises:
        ProtocolError: with status 400: the trailer would change the end or the destination of a request.
    """
    if is_request and name in _FRAMING:
        raise misplaced_trailer()
    if is_request and _REMOVED_REQUEST_TRAILER.fullmatch(name.replace(b"_", b"-")):
        return False
    return _FRAMING_TRAILER.match(name + b":") is None


def misplaced_trailer() -> ProtocolError:
    """The error for a trailer that is refused because of its name."""
    return ProtocolError("a trailer is only allowed as a header", detail="http1.codec_error")


def read_length(value: bytes) -> int:
    """The number in a Content-Length header.

    Raises:
        ProtocolError: with status 400: the value is not a plain number.
    """
    if _DIGITS.fullmatch(value) is None:
        raise ProtocolError("the value of Content-Length is not a number", detail="http1.invalid_content_length")
    return int(value)


def _refuse_stray_bytes(data: bytes, stray: re.Pattern[bytes], start: int = 0) -> None:
    match = stray.search(data, start)
    if match is not None:
        name = {b"\r": "a bare CR", b"\n": "a bare LF"}.get(match[0], "a control character")
        raise ProtocolError(f"the head has {name}", detail="http1.codec_error")


def _request_line(line: bytes, *, accept_http_10: bool) -> tuple[bytes, bytes, bytes]:
    match = _REQUEST_LINE.fullmatch(line)
    if match is None:
        has_space = line.count(b" ") > 2
        problem = (
            "the URL has a space that must be percent-encoded as %20" if has_space else "the request line is invalid"
        )
        raise ProtocolError(problem, detail="http1.codec_error")
    method, target, version = match.groups()
    if version == b"1.0" and not accept_http_10:
        raise ProtocolError("this server needs HTTP/1.1", status=426, detail="low_version")
    if version not in (b"1.0", b"1.1"):
        raise ProtocolError(
            "the HTTP version of the request is not supported", status=505, detail="unsupported_version"
        )
    check_method(method)
    return method, target, version


def _fields(lines: list[bytes]) -> dict[bytes, list[bytes]]:
    """Check the header names. Returns the values by name in lower case."""
    fields: dict[bytes, list[bytes]] = {}
    for line in lines:
        name, colon, value = line.partition(b":")
        if line[:1] in (b" ", b"\t"):
            raise ProtocolError("a header line is folded", detail="http1.codec_error")
        if not colon or _FIELD_NAME.fullmatch(name) is None:
            raise ProtocolError("a header line has no valid name", detail="http1.codec_error")
        fields.setdefault(name.lower(), []).append(value.strip(b" \t"))
    return fields


def _declares_body(fields: dict[bytes, list[bytes]]) -> bool:
    return b"transfer-encoding" in fields or fields.get(b"content-length", [b"0"]) != [b"0"]


def _refuse_ambiguous_length(fields: dict[bytes, list[bytes]], version: bytes) -> None:
    codings = fields.get(b"transfer-encoding")
    lengths = fields.get(b"content-length")
    if codings is not None:
        if lengths is not None:
            raise ProtocolError(
                "the message has both Content-Length and Transfer-Encoding", detail="http1.content_length_not_allowed"
            )
        if version == b"1.0":
            raise ProtocolError(
                "the message has Transfer-Encoding, which HTTP/1.0 does not allow",
                detail="http1.transfer_encoding_not_allowed",
            )
        if len(codings) > 1 or codings[0].lower() != b"chunked":
            raise ProtocolError(
                "the message has a transfer coding other than chunked, or several",
                status=501,
                detail="http1.invalid_transfer_encoding",
            )
    if lengths is not None:
        if len(lengths) > 1:
            raise ProtocolError("the message has more than one Content-Length", detail="http1.invalid_content_length")
        read_length(lengths[0])


def _refuse_connection(fields: dict[bytes, list[bytes]]) -> None:
    for value in fields.get(b"connection", ()):
        for option in list_members(value):
            if is_protected(option):
                raise ProtocolError(
                    "the Connection header names a protected header", detail="http1.connection_header_rejected"
                )


def is_protected(name: bytes) -> bool:
    """Whether ``Connection`` cannot remove the header with this name in lower case."""
    return _SENSITIVE.fullmatch(name) is not None and name not in _ALLOWED_IN_CONNECTION


def list_members(value: bytes) -> list[bytes]:
    """The members of a header with a comma-separated list, such as Connection, in lower case."""
    return [member for item in value.lower().split(b",") if (member := item.strip(b" \t"))]


def head_too_large() -> ProtocolError:
    """The error for a head that exceeds its limit."""
    return ProtocolError("the head is too large, or has too many headers", status=431, detail="http1.headers_too_large")
