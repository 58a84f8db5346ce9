"""Creates check requests for an authorization service with Envoy's gRPC API, and reads its responses.

One thing differs from Envoy 1.40: for request headers, every explicit ``append_action`` has an effect; Envoy does
this only for responses.

Source: ``envoy/service/auth/v3/{external_auth,attribute_context}.proto`` and their imports, and tests with Envoy
1.40.
"""

from __future__ import annotations

import codecs
import io
import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

import attrs

from meshd.net.address import Address
from meshd.net.grpc.messages import declare, decode, to_json
from meshd.net.grpc.wire import CallFailed, Code, frame, frame_header
from meshd.net.http.headers import Headers, RequestHead
from meshd.net.protobuf import BYTES, tag, varint
from meshd.policy.ext_authz.http import PARTIAL_BODY_HEADER
from meshd.policy.ext_authz.result import AuthorizerHeaderEdit, HeaderAppendMode, Verdict, edit_headers
from meshd.policy.grpc import framed_grpc_request, response_message
from meshd.policy.metadata import metadata_value
from meshd.protocol.snapshot.filters import ExternalAuthorization
from meshd.protocol.snapshot.matching import compile_any
from meshd.request.exchange import ConnectionInfo, Exchange, Reply, Subrequest, SubrequestResult
from meshd.request.marks import without_marks
from meshd.units import KIB

METHOD: Final = "/envoy.service.auth.v3.Authorization/Check"

MESSAGES: Final = declare(
    "envoy.service.auth.v3",
    {
        "CheckRequest": {"attributes": (1, "AttributeContext")},
        "AttributeContext": {
            "source": (1, "Peer"),
            "destination": (2, "Peer"),
            "request": (4, "Request"),
            "context_extensions": (10, "map<string, string>"),
            "metadata_context": (11, "Metadata"),
        },
        "Metadata": {"filter_metadata": (1, "map<string, google.protobuf.Struct>")},
        "Peer": {"address": (1, "Address"), "service": (2, "string"), "principal": (4, "string")},
        "Address": {"socket_address": (1, "SocketAddress")},
        "SocketAddress": {"address": (2, "string"), "port_value": (3, "optional uint32")},
        "Request": {"time": (1, "google.protobuf.Timestamp"), "http": (2, "HttpRequest")},
        "HttpRequest": {
            "id": (1, "string"),
            "method": (2, "string"),
            "headers": (3, "map<string, string>"),
            "path": (4, "string"),
            "host": (5, "string"),
            "scheme": (6, "string"),
            "size": (9, "int64"),
            "protocol": (10, "string"),
            "body": (11, "string"),
            "raw_body": (12, "bytes"),
        },
        "CheckResponse": {
            "status": (1, "Status"),
            "denied_response": (2, "DeniedHttpResponse"),
            "ok_response": (3, "OkHttpResponse"),
            "dynamic_metadata": (4, "google.protobuf.Struct"),
            "error_response": (5, "DeniedHttpResponse"),
        },
        "Status": {"code": (1, "int32"), "message": (2, "string")},
        "DeniedHttpResponse": {
            "status": (1, "HttpStatus"),
            "headers": (2, "repeated HeaderValueOption"),
            "body": (3, "string"),
        },
        "HttpStatus": {"code": (1, "int32")},
        "OkHttpResponse": {
            "headers": (2, "repeated HeaderValueOption"),
            "headers_to_remove": (5, "repeated string"),
            "response_headers_to_add": (6, "repeated HeaderValueOption"),
            "query_parameters_to_set": (7, "repeated QueryParameter"),
            "query_parameters_to_remove": (8, "repeated string"),
        },
        "HeaderValueOption": {
            "header": (1, "HeaderValue"),
            "append": (2, "google.protobuf.BoolValue"),
            "append_action": (3, "int32"),
        },
        "HeaderValue": {"key": (1, "string"), "value": (2, "string"), "raw_value": (3, "bytes")},
        "QueryParameter": {"key": (1, "string"), "value": (2, "string")},
    },
)
"""The classes of the messages."""


# The client for external authorizers with Envoy's gRPC interface.

_APPEND_MODES: Final[Mapping[int, HeaderAppendMode]] = {
    1: HeaderAppendMode.ADD_IF_ABSENT,
    2: HeaderAppendMode.SET,
    3: HeaderAppendMode.SET_IF_PRESENT,
}
"""The values of ``HeaderAppendAction`` except 0, which also stands for a missing value."""
_NOT_UTF8: Final = re.compile("[\udc80-\udcff]")
_TEXT_PIECE_SIZE: Final = 64 * KIB


class GrpcAuthorizer:
    """The gRPC protocol of external authorizers."""

    __slots__ = ("_clock", "_hidden", "_sent", "_specification")

    def __init__(self, specification: ExternalAuthorization, clock: Callable[[], float]) -> None:
        self._specification = specification
        self._clock = clock
        self._sent = compile_any(specification.request_headers) if specification.request_headers else None
        self._hidden = compile_any(specification.hidden_headers) if specification.hidden_headers else None

    def make_request(self, exchange: Exchange, body: bytes, *, partial: bool | None) -> Subrequest:
        """Create the request to the authorizer, which by default gets all headers."""
        # The authorizer may be outside the mesh, and the forwarder removes no marks from a body.
        request = without_marks(exchange.request)
        attributes = self._attributes(exchange.connection)
        http = attributes.request.http
        http.id = exchange.request_id.decode("ascii", "replace")
        http.method = _text(request.method)
        http.path = _text(request.target)
        http.host = _text(request.authority)
        http.scheme = _text(request.scheme)
        http.size = -1 if request.length is None else request.length
        http.protocol = request.version
        headers = _all_headers(request)
        if self._sent is not None or self._hidden is not None:
            headers = {name: value for name, value in headers.items() if self._is_sent(name.encode())}
        if partial is not None:
            headers[PARTIAL_BODY_HEADER.decode()] = "true" if partial else "false"
        http.headers.update(headers)
        attributes.context_extensions.update(self._specification.context)
        for name in self._specification.metadata_namespaces:
            if (found := metadata_value(exchange, (name,))) is not None:
                attributes.metadata_context.filter_metadata[name].update(found)
        return self._call(attributes, body)

    def _is_sent(self, name: bytes) -> bool:
        return bool(self._sent is None or self._sent(name)) and not (self._hidden is not None and self._hidden(name))

    def make_connection_request(self, connection: ConnectionInfo) -> Subrequest:
        """Create the request to the authorizer for a TCP connection."""
        attributes = self._attributes(connection)
        attributes.destination.service = connection.server_name
        return self._call(attributes)

    def _attributes(self, connection: ConnectionInfo) -> Any:
        attributes = MESSAGES.AttributeContext()
        now = self._clock()
        attributes.request.time.seconds = int(now)
        attributes.request.time.nanos = int(now % 1 * 1_000_000_000)
        _set_address(attributes.source, connection.peer)
        _set_address(attributes.destination, connection.local)
        if connection.principal:
            attributes.source.principal = f"spiffe://{connection.principal}"
        if connection.mtls:
            attributes.destination.principal = self._specification.identity
        return attributes

    def _call(self, attributes: Any, body: bytes = b"") -> Subrequest:
        specification = self._specification
        check_request = MESSAGES.CheckRequest(attributes=attributes)
        if body:
            data = _frame_with_body(check_request, body, is_raw=specification.raw_body)
        else:
            data = frame(check_request.SerializeToString())
        subrequest = framed_grpc_request(
            specification.cluster, specification.host, METHOD, data, specification.timeout, idempotent=True
        )
        for name, value in specification.added_headers:
            subrequest.head.headers.add(name.encode(), value.encode())
        return subrequest

    def verdict(self, exchange: Exchange | None, result: SubrequestResult) -> Verdict:  # noqa: ARG002 - required by AuthorizerProtocol
        if result.head is None:
            return Verdict(failure=result.failure)
        try:
            message = decode(MESSAGES.CheckResponse, response_message(result))
        except CallFailed as error:
            return Verdict(failure=str(error))
        verdict = _read_verdict(message)
        # Most responses have no metadata, and the library needs much time to convert them.
        metadata = to_json(message.dynamic_metadata) if message.HasField("dynamic_metadata") else {}
        return attrs.evolve(verdict, metadata=metadata) if metadata else verdict


def _read_verdict(message: Any) -> Verdict:
    if message.status.code == Code.OK:
        return _read_ok_response(message)
    if message.HasField("error_response"):
        return Verdict(_reply(message.error_response, 0), failure=f"it reported an error: {_error_text(message)}")
    return Verdict(_reply(message.denied_response, 403))


def _read_ok_response(message: Any) -> Verdict:
    ok_response = message.ok_response
    response = tuple(_edits(ok_response.response_headers_to_add, HeaderAppendMode.ADD, HeaderAppendMode.ADD))
    # Check the changes of the response now, while the proxy can still refuse the request.
    edit_headers(Headers(), response)
    return Verdict(
        request=tuple(_edits(ok_response.headers, HeaderAppendMode.SET, HeaderAppendMode.JOIN)),
        removed=tuple(name.lower().encode() for name in ok_response.headers_to_remove),
        parameters=tuple((each.key.encode(), each.value.encode()) for each in ok_response.query_parameters_to_set),
        dropped=tuple(name.encode() for name in ok_response.query_parameters_to_remove),
        response=response,
    )


def _reply(message: Any, status: int) -> Reply:
    """The reply for the client; ``status`` applies if the authorizer names none."""
    headers = Headers()
    edit_headers(
        headers,
        (
            AuthorizerHeaderEdit(each.name, each.value, HeaderAppendMode.ADD)
            for each in _edits(message.headers, HeaderAppendMode.ADD, HeaderAppendMode.ADD)
        ),
    )
    code = message.status.code
    return Reply(code if 200 <= code <= 599 else status, message.body.encode(), tuple(headers.items()))


def _edits(
    options: Iterable[Any], default: HeaderAppendMode, appended: HeaderAppendMode
) -> Iterable[AuthorizerHeaderEdit]:
    """Convert ``HeaderValueOption`` messages to changes.

    Args:
        options: The list.
        default: The treatment if an option does not define it.
        appended: The meaning of the older field ``append``.
    """
    for option in options:
        mode = _APPEND_MODES.get(option.append_action, default)
        if option.HasField("append"):
            mode = appended if option.append.value else HeaderAppendMode.SET
        yield AuthorizerHeaderEdit(option.header.key.lower().encode(), option.header.value.encode(), mode)


def _frame_with_body(check_request: Any, body: bytes, *, is_raw: bool) -> bytes:
    """The framed message, with a single copy of the body. The protobuf library would make four."""
    path = ("attributes", "request", "http", "raw_body" if is_raw else "body")
    beginning = _serialize_before(check_request, path, len(body))
    buffer = io.BytesIO()
    buffer.write(frame_header(len(beginning) + len(body)))
    buffer.write(beginning)
    if is_raw or body.isascii():
        buffer.write(body)
    else:
        # As in ``_text``, one byte replaces each invalid one, so the size stays the same.
        pieces = (body[start : start + _TEXT_PIECE_SIZE] for start in range(0, len(body), _TEXT_PIECE_SIZE))
        for text in codecs.iterdecode(pieces, "utf-8", "surrogateescape"):
            buffer.write(_NOT_UTF8.sub("!", text).encode())
    return buffer.getvalue()


def _serialize_before(message: Any, path: tuple[str, ...], size: int) -> bytes:
    """Serialize a message so that the ``size`` bytes of a nested field can follow. This removes ``path`` from it."""
    name, inner = path[0], b""
    if len(path) > 1:
        inner = _serialize_before(getattr(message, name), path[1:], size)
    message.ClearField(name)
    other_fields: bytes = message.SerializeToString()
    number = message.DESCRIPTOR.fields_by_name[name].number
    return other_fields + tag(number, BYTES) + varint(len(inner) + size) + inner


def _error_text(message: Any) -> str:
    return message.status.message or f"status {message.status.code}"


def _set_address(peer: Any, address: Address) -> None:
    peer.address.socket_address.address = address.host
    peer.address.socket_address.port_value = address.port


def _all_headers(request: RequestHead) -> dict[str, str]:
    """All headers with each name once, including the pseudo-headers of HTTP/2."""
    headers = {
        ":method": _text(request.method),
        ":path": _text(request.target),
        ":authority": _text(request.authority),
        ":scheme": _text(request.scheme),
    }
    if request.length:
        headers["content-length"] = str(request.length)
    for name, value in request.headers.items():
        key = _text(name)
        headers[key] = f"{headers[key]},{_text(value)}" if key in headers else _text(value)
    headers.pop(PARTIAL_BODY_HEADER.decode(), None)
    return headers


def _text(data: bytes) -> str:
    """Convert bytes to text as Envoy does, even if they are not valid UTF-8."""
    text = data.decode("utf-8", "surrogateescape")
    return text if text.isascii() else _NOT_UTF8.sub("!", text)
