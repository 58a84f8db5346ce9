"""The responses that the proxy itself sends: status, response flag and text for each error. Pure.

This module converts every exception that ends an exchange to a ``Reply``, and every ``Reply`` to bytes. Texts, flags
and details are those of Envoy, so that existing knowledge about them applies.

Source: ``%RESPONSE_FLAGS%`` and local replies as measured with Envoy 1.40.
"""

from __future__ import annotations

import re
from http import HTTPStatus

from meshd.errors import (
    ConfigError,
    ConnectionLost,
    DeadlineExceeded,
    Denied,
    IdentityError,
    MeshdError,
    ProtocolError,
    ResponseFlag,
    StreamReset,
    UpstreamError,
)
from meshd.net.http.body import whole_body
from meshd.net.http.headers import Headers, ResponseHead, write_grpc_message
from meshd.protocol.snapshot.matches import Direction
from meshd.request.exchange import REASON_HEADER, Exchange, Reply, Response

RESET_TEXT = "upstream connect error or disconnect/reset before headers. "
"""The beginning of Envoy's response text when the server failed."""

_HOST_FAILURE_FLAGS = frozenset(
    (
        ResponseFlag.UPSTREAM_CONNECTION_FAILURE,
        ResponseFlag.UPSTREAM_TERMINATION,
        ResponseFlag.UPSTREAM_REMOTE_RESET,
        ResponseFlag.UPSTREAM_TIMEOUT,
        ResponseFlag.UPSTREAM_PROTOCOL_ERROR,
    )
)
"""Flags of failures that a single host caused."""

_GRPC_OF_STATUS = {400: 13, 401: 16, 403: 7, 404: 12, 429: 14, 502: 14, 503: 14, 504: 14}
_GRPC_UNKNOWN = 2
_GRPC_DEADLINE_EXCEEDED = 4
_GRPC_UNAVAILABLE = 14
_TLS_RECORD = b"\x16\x03"
"""The first bytes of a TLS handshake."""
_UNPRINTABLE = re.compile(r"[^\x20-\x7e]+")
_MAX_REASON_LENGTH = 300
BODY_TIMEOUT = "request_body_timeout"
REQUEST_TIMEOUT = "request_overall_timeout"
_HINTS = {
    400: "correct the client",
    408: "the client must send the request head faster, or raise --limit header-timeout",
    414: "shorten the URL, or raise --limit max-uri",
    431: "send fewer or shorter headers, often cookies, or raise --limit max-head and max-headers",
}
"""Hints for invalid requests by status, for reasons that contain none."""
_SERVER_HINTS = {
    ResponseFlag.DNS_FAILURE: "correct the name, or add a ServiceEntry",
    ResponseFlag.UPSTREAM_PROTOCOL_ERROR: "check the server's log and the port's protocol",
    ResponseFlag.UPSTREAM_TERMINATION: "check the server's log",
    ResponseFlag.UPSTREAM_REMOTE_RESET: "check the server's log",
}
"""The usual hints for failures of servers."""


class RouteTimeout(DeadlineExceeded):
    """The route's ``timeout`` has passed. It includes all retries."""

    def __init__(self) -> None:
        super().__init__("route timeout")


class CallTimeout(DeadlineExceeded):
    """The ``grpc-timeout`` of the client has passed."""

    def __init__(self) -> None:
        super().__init__("the client's grpc-timeout")


class TryTimeout(DeadlineExceeded):
    """One attempt took longer than ``per_try_timeout`` of the retry policy."""

    def __init__(self) -> None:
        super().__init__("per-try timeout")


class StreamIdle(DeadlineExceeded):
    """The exchange transferred no data for ``stream_idle_timeout``."""

    def __init__(self) -> None:
        super().__init__("stream idle timeout")


OVERLOAD_REASON = (
    "the proxy is low on memory or connections, and refuses requests to the destinations that use the most:"
    " make this one faster, or raise --limit memory or connections"
)


class Overloaded(MeshdError):
    """The proxy refuses or ends a request, see ``proxy/overload.py``."""

    def __init__(self) -> None:
        super().__init__("the proxy is overloaded")


class ClientGone(ConnectionLost):
    """The client has disconnected or reset its stream, so nobody can receive a response."""


def missing_cluster(status: int, reason: str) -> Reply:
    """The route names a cluster that the snapshot does not have. ``reason``: see ``proxy/reasons.py``."""
    return Reply(status, flags=(ResponseFlag.NO_CLUSTER,), detail="cluster_not_found", reason=reason)


def from_error(error: BaseException, *, attempts: int = 1) -> Reply:
    """The reply for an error.

    Args:
        error: The error that ended the exchange before a response head was sent.
        attempts: The number of attempts. With several, the response text says so, as Envoy's does.
    """
    match error:
        case UpstreamError():
            return _from_upstream(error, attempts)
        case DeadlineExceeded():
            return _from_deadline(error)
        case Overloaded():
            flags = (ResponseFlag.OVERLOAD_MANAGER,)
            return Reply(
                503, b"overloaded", ((b"retry-after", b"1"),), flags=flags, detail="overload", reason=OVERLOAD_REASON
            )
        case Denied():
            body = b"RBAC: access denied" if error.status == 403 else phrase(error.status)
            return Reply(error.status, body, detail=error.detail, reason=error.detail)
        case ProtocolError():
            return Reply(
                error.status,
                phrase(error.status),
                flags=(ResponseFlag.DOWNSTREAM_PROTOCOL_ERROR,),
                detail=error.detail,
                reason=_protocol_error_reason(error),
            )
        case ConnectionLost():
            return Reply(
                499,
                flags=(ResponseFlag.DOWNSTREAM_TERMINATION,),
                detail="downstream_remote_disconnect",
                reason="the client disconnected",
            )
        case IdentityError() | ConfigError():
            return Reply(503, b"", detail="configuration_error", reason=str(error))
        case _:
            return Reply(
                500,
                phrase(500),
                detail="internal_error",
                reason="a bug in meshd; this proxy's log has the traceback: please report it (`meshd bug-report`)",
            )


def _protocol_error_reason(error: ProtocolError) -> str:
    if error.begun.startswith(_TLS_RECORD):
        return "the client sent TLS, but this port expects plain HTTP: use http://"
    hint = _HINTS.get(error.status)
    if error.detail == BODY_TIMEOUT:
        hint = "the client must send the body faster, or raise --limit body-timeout"
    elif error.detail == REQUEST_TIMEOUT:
        hint = "the client must send the body faster, or raise request_timeout in the EnvoyFilter"
    return f"{error}: {hint}" if hint else str(error)


def _from_deadline(error: DeadlineExceeded) -> Reply:
    match error:
        case TryTimeout():
            return Reply(
                504,
                b"upstream request timeout",
                flags=(ResponseFlag.UPSTREAM_TIMEOUT,),
                detail="upstream_per_try_timeout",
                reason="the server did not respond within the route's per-try timeout",
            )
        case StreamIdle():
            return Reply(
                504,
                b"stream timeout",
                flags=(ResponseFlag.STREAM_IDLE_TIMEOUT,),
                detail="stream_idle_timeout",
                reason="neither the client nor the server sent data within the stream idle timeout: send data more often,"
                " or raise --limit stream-idle-timeout",
            )
        case _:
            return Reply(
                504,
                b"upstream request timeout",
                flags=(ResponseFlag.UPSTREAM_TIMEOUT,),
                detail="response_timeout",
                reason=f"the server did not respond in time ({error.what})",
                # Envoy uses UNAVAILABLE here too, but a client whose own deadline has passed expects DEADLINE_EXCEEDED.
                grpc_status=_GRPC_DEADLINE_EXCEEDED if isinstance(error, CallTimeout) else -1,
            )


def add_host(reply: Reply, host: str, *, is_application: bool) -> None:
    """Add the address where the error happened. ``is_application``: it is the application of this proxy."""
    if host and host not in reply.reason and not _HOST_FAILURE_FLAGS.isdisjoint(reply.flags):
        reply.reason += f"; at {'the application, ' if is_application else ''}{host}"


def add_hint(reply: Reply, error: BaseException) -> None:
    """Add how to correct a failure of the server."""
    if hint := _server_hint(error):
        reply.reason += f": {hint}"


def _server_hint(error: BaseException) -> str:
    match error:
        case UpstreamError(hint=str(hint)):
            return hint
        case UpstreamError(is_refused_stream=False):
            return _SERVER_HINTS.get(error.flag, "")
        case TryTimeout():
            return "make the server faster, or raise perTryTimeout"
        case CallTimeout():
            return "make the server faster, or raise the client's deadline"
        case DeadlineExceeded() if not isinstance(error, StreamIdle):
            return "make the server faster, or raise the route's timeout"
        case _:
            return ""


def _from_upstream(error: UpstreamError, attempts: int) -> Reply:
    if error.flag is ResponseFlag.NO_HEALTHY_UPSTREAM:
        return Reply(
            503,
            b"no healthy upstream",
            flags=(error.flag,),
            detail="no_healthy_upstream",
            reason=error.cause or "the destination has no endpoint",
        )
    reason = error.reason
    if error.flag is ResponseFlag.UPSTREAM_CONNECTION_FAILURE and error.cause:
        # As in Envoy, the message of the system is for the log and not for the client.
        reason += f"|{error.cause}"
    token = _UNPRINTABLE.sub(" ", reason).replace(" ", "_")
    retried = "retried and the latest " if attempts > 1 else ""
    overloaded = error.flag is ResponseFlag.UPSTREAM_OVERFLOW
    return Reply(
        502 if error.flag is ResponseFlag.UPSTREAM_PROTOCOL_ERROR else 503,
        f"{RESET_TEXT}{retried}reset reason: {error.reason}".encode(),
        headers=((b"x-envoy-overloaded", b"true"),) if overloaded else (),
        flags=(error.flag,),
        detail=f"upstream_reset_before_response_started{{{token}}}",
        reason=str(error),
    )


def grpc_status_of(status: int) -> int:
    """The gRPC status of a response without one, by its HTTP status (gRPC, "HTTP to gRPC Status Code Mapping")."""
    return _GRPC_OF_STATUS.get(status, _GRPC_UNKNOWN)


def unavailable_trailers() -> Headers:
    """The end of a gRPC response whose server has disconnected after sending the head."""
    message = b"upstream disconnect after headers"
    return Headers.of([(b"grpc-status", b"%d" % _GRPC_UNAVAILABLE), (b"grpc-message", message)])


def phrase(status: int) -> bytes:
    """The text of a status, which Envoy's codec also uses as the response text."""
    try:
        return HTTPStatus(status).phrase.encode()
    except ValueError:
        return b"Error"


def render(reply: Reply, *, grpc: bool, untrusted: bool) -> tuple[ResponseHead, bytes]:
    """The response head and body for a reply.

    Args:
        reply: The reply to send.
        grpc: The request was gRPC: the response is a gRPC status in headers.
        untrusted: The client is outside the mesh and gets only the flag.
    """
    reason = reason_header(reply, untrusted=untrusted)
    if grpc:
        return _render_grpc(reply, reason), b""
    items = list(reply.headers)
    if reply.body and not any(name == b"content-type" for name, _ in items):
        items.append((b"content-type", b"text/plain"))
    if reason:
        items.append((REASON_HEADER, reason))
    return ResponseHead(reply.status, Headers.of(items), length=len(reply.body)), reply.body


def _render_grpc(reply: Reply, reason: bytes) -> ResponseHead:
    status = reply.grpc_status
    if status < 0:
        status = grpc_status_of(reply.status)
    items = [(b"content-type", b"application/grpc"), (b"grpc-status", b"%d" % status)]
    if reply.body:
        items.append((b"grpc-message", write_grpc_message(reply.body)))
    # These two would describe the body of the HTTP response, which a gRPC response does not have.
    items.extend(each for each in reply.headers if each[0].lower() not in (b"content-type", b"content-length"))
    if reason:
        items.append((REASON_HEADER, reason))
    # A response with only a head has no content-length (gRPC over HTTP/2, "Responses").
    return ResponseHead(200, Headers.of(items), length=None)


def reason_header(reply: Reply, *, untrusted: bool) -> bytes:
    """The value ``<flag>; <reason>``.

    Clients outside the mesh get only the flag. b"" when there is no reason.
    """
    flags = ",".join(reply.flags)
    if not flags and (untrusted or not reply.reason):
        return b""
    text = flags or "-"
    if reply.reason and not untrusted:
        text += "; " + _UNPRINTABLE.sub(" ", reply.reason)[:_MAX_REASON_LENGTH].strip()
    return text.encode("ascii", "replace")


def reason_flags(head: ResponseHead) -> list[str]:
    """The flags that ``reason_header`` has written, in this proxy or another one."""
    flags = (head.headers.get(REASON_HEADER) or b"-").partition(b";")[0]
    return [] if flags == b"-" else flags.decode("latin-1").split(",")


def add_reason_flags(head: ResponseHead, flags: tuple[ResponseFlag, ...]) -> None:
    """Add flags to the reason of another proxy, if the response has one."""
    if earlier := reason_flags(head):
        _, separator, text = (head.headers.get(REASON_HEADER) or b"").partition(b";")
        head.headers.set(
            REASON_HEADER, ",".join(dict.fromkeys((*earlier, *flags))).encode("latin-1") + separator + text
        )


def local_response(exchange: Exchange, reply: Reply) -> Response:
    """Create the response for a reply, and record the reply in the exchange.

    Raises:
        StreamReset: the reply is to reset the stream.
    """
    exchange.flags.extend(reply.flags)
    exchange.detail = reply.detail
    exchange.reason = reply.reason
    if reply.reset >= 0:
        raise StreamReset(reply.reset)
    reply = exchange.rewrite_reply(reply)
    head, body = render(reply, grpc=exchange.grpc, untrusted=exchange.connection.direction is Direction.GATEWAY)
    if exchange.grpc and exchange.request.version != "HTTP/2":
        # Over HTTP/1.1, a response without a length would be chunked.
        head.length = 0
    return Response(head, whole_body(body), local=True)
