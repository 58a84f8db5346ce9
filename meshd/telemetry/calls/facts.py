"""The words for one recorded request, which ``meshd tap``, ``meshd why`` and the console share. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from meshd.durations import describe_milliseconds
from meshd.errors import ResponseFlag
from meshd.protocol.messages.recorder import RecordedRequest, Try
from meshd.protocol.snapshot.names import SPECIAL, cluster_text

_LOCAL_PORT: Final = re.compile(r"(?:127\.[0-9.]+|\[::1\]|localhost):[0-9]+")
_BIND_LISTENER: Final = re.compile(r"bind_(.+)_([0-9]+)")
FLAG_MEANINGS: Final[dict[str, str]] = {
    ResponseFlag.NO_HEALTHY_UPSTREAM: "the destination had no healthy endpoint",
    ResponseFlag.UPSTREAM_CONNECTION_FAILURE: "the connection to the server or its TLS handshake failed",
    ResponseFlag.UPSTREAM_OVERFLOW: "a limit of a connection pool was reached",
    ResponseFlag.NO_ROUTE: "no route matched",
    ResponseFlag.RETRY_LIMIT_EXCEEDED: "all attempts failed",
    ResponseFlag.NO_CLUSTER: "the destination of the route does not exist",
    ResponseFlag.DURATION_TIMEOUT: "the connection reached its maximum duration",
    ResponseFlag.DOWNSTREAM_TERMINATION: "the client disconnected, often after its own timeout",
    ResponseFlag.UPSTREAM_TIMEOUT: "the server did not respond within the timeout",
    ResponseFlag.LOCAL_RESET: "the proxy reset the connection or the stream",
    ResponseFlag.UPSTREAM_REMOTE_RESET: "the server reset the connection or the stream",
    ResponseFlag.UPSTREAM_TERMINATION: "the server closed the connection without a complete response",
    ResponseFlag.DELAY_INJECTED: "fault injection delayed the request",
    ResponseFlag.FAULT_INJECTED: "fault injection aborted the request",
    ResponseFlag.RATE_LIMITED: "a rate limit or quota refused the request",
    ResponseFlag.RATE_LIMIT_SERVICE_ERROR: "the rate limit service failed",
    ResponseFlag.UNAUTHORIZED_EXTERNAL: "the external authorizer denied the request, or failed",
    ResponseFlag.STREAM_IDLE_TIMEOUT: "no data arrived within the idle timeout",
    ResponseFlag.DOWNSTREAM_PROTOCOL_ERROR: "the request was not valid HTTP",
    ResponseFlag.UPSTREAM_PROTOCOL_ERROR: "the response was not valid HTTP",
    ResponseFlag.OVERLOAD_MANAGER: "the proxy was overloaded",
    ResponseFlag.DNS_FAILURE: "the name of the server could not be resolved",
}


def flag_meaning(flag: str) -> str:
    """What a response flag says about a request."""
    return FLAG_MEANINGS.get(flag, "a flag of a newer release")


def request_line(proxy: str, record: RecordedRequest) -> str:
    """``GET reviews:9080/reviews/0``, or the destination of a connection."""
    if record.method:
        return f"{record.method} {_called_host(proxy, record)}{record.path}"
    cluster = "" if record.cluster in SPECIAL else record.cluster
    return f"TCP {cluster_text(record.authority or cluster) or record.local}"


def _called_host(proxy: str, record: RecordedRequest) -> str:
    """The Host header. If that is only a local port of the caller's sidecar, the service behind it."""
    authority = record.authority
    if not _LOCAL_PORT.fullmatch(authority):
        return authority
    if bind := _BIND_LISTENER.fullmatch(record.listener):
        return f"{bind[1]}:{bind[2]}".removesuffix(":80")
    is_from_mesh = record.is_inbound and (record.principal or record.caller)
    return proxy.rpartition("/")[2] if is_from_mesh else authority


def status_text(record: RecordedRequest) -> str:
    """``503``, or the words for a record without a status."""
    if not record.method:
        return "connection"
    return str(record.status) if record.status else "no response"


def grpc_failure_text(record: RecordedRequest) -> str:
    """``gRPC 14`` for a failed gRPC call, whose HTTP status is usually 200; else ""."""
    return f"gRPC {record.grpc_status}" if record.grpc_status > 0 else ""


def result_text(record: RecordedRequest) -> str:
    """``status_text``, with the status of a failed gRPC call."""
    return f"{status_text(record)} {grpc_failure_text(record)}".rstrip()


def hop_facts(proxy: str, record: RecordedRequest) -> list[tuple[str, str]]:
    """The named facts of a hop, in their order in time."""
    return [(name, text) for name, text in _facts(proxy, record) if text]


def _facts(proxy: str, record: RecordedRequest) -> Iterator[tuple[str, str]]:
    caller = record.principal or record.caller
    yield "from", f"{record.client}{f' ({caller})' if caller else ''}{', mutual TLS' if record.mtls else ''}"
    yield from _request_facts(proxy, record)
    yield "policy", record.allowed_by
    yield "filter", f"{record.answered_by} responded instead of the service" if record.answered_by else ""
    rule = f" rule {record.rule}" if record.rule >= 0 else ""
    source = f" ({record.document}{rule})" if record.document else ""
    yield "route", f"{record.route or 'unnamed'}{source}" if record.virtual_host else ""
    yield "cluster", cluster_text(record.cluster)
    # The record has only the last attempts.
    for number, attempt in enumerate(record.tries, max(1, record.attempts - len(record.tries))):
        yield f"attempt {number}", _attempt_text(attempt)
    if record.host:
        service_time = record.service_time_ms
        duration = f"; it responded in {describe_milliseconds(service_time)}" if service_time >= 0 else ""
        mtls = ", mutual TLS" if record.upstream_mtls else ""
        last = f"attempt {record.attempts}" if record.tries else "endpoint"
        yield last, f"{record.host}{mtls}{duration}"
    yield "failure", record.failure if record.failure not in record.reason else ""
    detail = "" if record.detail == "via_upstream" else record.detail
    flags = " ".join(filter(None, [",".join(record.flags), detail]))
    grpc = f", gRPC status {record.grpc_status}" if record.grpc_status >= 0 else ""
    yield "response", f"{status_text(record)}{grpc}{f' ({flags})' if flags else ''}"
    yield "flags", "; ".join(f"{flag}: {flag_meaning(flag)}" for flag in record.flags)
    yield "reason", record.reason
    yield "version", f"configuration {record.version[:12]}" if record.version else ""


def _request_facts(proxy: str, record: RecordedRequest) -> Iterator[tuple[str, str]]:
    changed = record.sent_path != record.path
    yield "request", request_line(proxy, record) + (f", forwarded as {record.sent_path}" if changed else "")
    yield "host", record.authority if _called_host(proxy, record) != record.authority else ""


def _attempt_text(attempt: Try) -> str:
    outcome = f"status {attempt.outcome}" if attempt.outcome.isdigit() else attempt.outcome
    return (
        f"{attempt.host or 'no endpoint'}: {outcome}, after {describe_milliseconds(attempt.duration_ms)}; then a retry"
    )
