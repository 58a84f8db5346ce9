"""The messages in which Envoy asks about a request (``envoy.service.ext_proc.v3``) or a connection. Pure.

Only Envoy can reach the socket, and it has validated the headers.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.net.protobuf import bytes_field, field, fields_of, integer_field, read_struct, repeated_field, struct
from meshd.policy.metadata import TOKENS_NAME

PROCESS_METHOD: Final = "/envoy.service.ext_proc.v3.ExternalProcessor/Process"
CHECK_METHOD: Final = "/envoy.service.auth.v3.Authorization/Check"

_REQUEST_HEADERS: Final = 2
_RESPONSE_HEADERS: Final = 3
_METADATA_CONTEXT: Final = 8
"""Fields of a ``ProcessingRequest``."""
_FOR_REQUEST: Final = 1
_FOR_RESPONSE: Final = 2
_IMMEDIATE_RESPONSE: Final = 7
_DYNAMIC_METADATA: Final = 8
_MODE_OVERRIDE: Final = 9
"""Fields of a ``ProcessingResponse``."""
_SEND_RESPONSE_HEADERS: Final = field(_MODE_OVERRIDE, integer_field(2, 1))
_CLEAR_ROUTE_CACHE: Final = integer_field(5, 1)
_APPEND: Final = field(2, integer_field(1, 1))
_KEEP_EMPTY_VALUE: Final = integer_field(4, 1)
_UNCHANGED_REQUEST: Final = field(_FOR_REQUEST, b"")
_PERMISSION_DENIED: Final = 7
RESET_CONNECTION: Final = integer_field(4, 2)
"""The other response to ``read_client_data``."""
_NOT_FOR_FILTERS: Final = frozenset((b"content-length", b"transfer-encoding", b"connection", b"upgrade"))
"""meshd's own proxy also keeps these out of the headers."""

Metadata = Mapping[str, Mapping[str, Any]]


def read_request(message: bytes, version: str) -> RequestHead:
    """The head in the first message of a call, with the claims of its verified token."""
    fields = fields_of(message)
    headers, others, has_ended = _read_headers(bytes_field(fields, _REQUEST_HEADERS))
    head = RequestHead(
        others.get(b":method", b""),
        others.get(b":path", b""),
        others.get(b":authority", b""),
        headers,
        length=_length(others, has_ended),
        # Envoy replaces this header unless a trusted proxy has sent it, but a client can choose ``:scheme``.
        scheme=b"https" if headers.get(b"x-forwarded-proto") == b"https" else b"http",
        version=version,
        upgrade=others.get(b"upgrade", b""),
    )
    if head.upgrade and head.length is None:
        head.length = 0
    for entry in repeated_field(bytes_field(fields, _METADATA_CONTEXT), 1):
        namespace = fields_of(entry)
        if bytes_field(namespace, 1) == TOKENS_NAME.encode():
            claims = read_struct(bytes_field(namespace, 2)).get("payload")
            if claims is not None:
                head.claims = claims
    return head


def read_response(message: bytes) -> ResponseHead:
    """The head in the second message."""
    headers, others, has_ended = _read_headers(bytes_field(fields_of(message), _RESPONSE_HEADERS))
    head = ResponseHead(int(others[b":status"]), headers, length=_length(others, has_ended))
    head.upgrade = others.get(b"upgrade", b"")
    return head


def _length(others: Mapping[bytes, bytes], has_ended: bool) -> int | None:  # noqa: FBT001
    if has_ended:
        return 0
    text = others.get(b"content-length", b"")
    return int(text) if text.isdigit() else None


def _read_headers(message: bytes) -> tuple[Headers, dict[bytes, bytes], bool]:
    """An ``HttpHeaders``: the headers for filters, the others, and whether no body follows."""
    fields = fields_of(message)
    data = bytes_field(fields, 1)
    names: list[bytes] = []
    lines: list[bytes] = []
    others: dict[bytes, bytes] = {}
    offset = 0
    # This loop runs for every header. Each entry has its name, and then its value unless that is empty.
    while offset < len(data):
        entry_start, offset = _content_range(data, offset)
        name_start, name_end = _content_range(data, entry_start)
        name, value = data[name_start:name_end], b""
        if name_end < offset:
            value_start, _ = _content_range(data, name_end)
            value = data[value_start:offset]
        if name.startswith(b":") or name in _NOT_FOR_FILTERS:
            others[name] = value
        else:
            names.append(name)
            lines.append(name + b": " + value)
    return Headers(lines=lines, names=names), others, bool(fields.get(3))


def _content_range(data: bytes, offset: int) -> tuple[int, int]:
    """The start and end of the content of the field at this offset. The field has a length, and a tag of one byte."""
    size = shift = 0
    while True:
        offset += 1
        byte = data[offset]
        size |= (byte & 0x7F) << shift
        if byte < 0x80:
            return offset + 1, offset + 1 + size
        shift += 7


def write_continue(
    before: RequestHead, after: RequestHead, metadata: Metadata, *, reroute: bool, wants_response: bool
) -> bytes:
    """Let a request pass with the changes of the filters."""
    changes = _changes(before.headers, after.headers)
    if before.method != after.method:
        changes += _set(b":method", after.method)
    if before.target != after.target:
        changes += _set(b":path", after.target)
    if before.authority != after.authority:
        changes += _set(b":authority", after.authority)
    message = _UNCHANGED_REQUEST
    if changes:
        message = field(_FOR_REQUEST, field(1, field(2, changes) + (_CLEAR_ROUTE_CACHE if reroute else b"")))
    if metadata:
        message += field(_DYNAMIC_METADATA, struct(metadata))
    return message + _SEND_RESPONSE_HEADERS if wants_response else message


def write_response_changes(before: Headers, after: Headers) -> bytes:
    """Let a response pass with the changes of the filters."""
    return field(_FOR_RESPONSE, field(1, field(2, _changes(before, after))))


def write_reply(head: ResponseHead, body: bytes, detail: str, metadata: Metadata) -> bytes:
    """Send the client this response instead of the server's."""
    reply = [
        field(1, integer_field(1, head.status)),
        field(2, _changes(Headers(), head.headers)),
        field(3, body),
        field(5, detail.encode("ascii", "replace")),
    ]
    return field(_IMMEDIATE_RESPONSE, b"".join(reply)) + field(_DYNAMIC_METADATA, struct(metadata))


def write_check_result(*, is_allowed: bool) -> bytes:
    """The ``CheckResponse`` for a connection."""
    return field(1, integer_field(1, 0 if is_allowed else _PERMISSION_DENIED))


def read_client_data(message: bytes) -> tuple[bytes, bytes]:
    """A client's bytes in a message of ``envoy.service.network_ext_proc.v3``, and the response that forwards them."""
    read_data = bytes_field(fields_of(message), 1)
    return bytes_field(fields_of(read_data), 1), field(1, read_data)


def _changes(before: Headers, after: Headers) -> bytes:
    """A ``HeaderMutation``."""
    if before.lines == after.lines:
        return b""
    changes: list[bytes] = []
    for name in dict.fromkeys([*before.names, *after.names]):
        values = after.get_all(name)
        if values == before.get_all(name):
            continue
        if not values:
            changes.append(field(2, name))
        for index, value in enumerate(values):
            changes.append(_set(name, value, _APPEND if index else b""))
    return b"".join(changes)


def _set(name: bytes, value: bytes, options: bytes = b"") -> bytes:
    """An entry of ``set_headers``. Without ``_APPEND``, it replaces all values."""
    return field(1, field(1, field(1, name) + field(3, value)) + options + _KEEP_EMPTY_VALUE)
