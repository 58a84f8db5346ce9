"""The gRPC requests that export a batch to a collector, the meaning of the responses, and the common parts of OTLP messages. Pure.

Source: ``opentelemetry/proto/{common,resource}/v1``. The requests and responses of the services for spans and for
logs use the same field numbers. OpenTelemetry's protocol specification ("Failures", "Throttling") defines which
failed requests are repeated.
"""

from __future__ import annotations

import binascii
from base64 import b64decode
from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Final

from meshd.net.grpc.wire import CallFailed, Code, FrameDecoder, frame, raise_for_grpc_status
from meshd.net.http.headers import Headers, RequestHead
from meshd.net.http.retry_after import retry_after
from meshd.net.protobuf import (
    InvalidMessage,
    bytes_field,
    field,
    fields_of,
    read_seconds,
    repeated_field,
    signed_field,
    status_detail,
)
from meshd.request.exchange import Subrequest, SubrequestResult

TIMEOUT: Final = 10.0
"""Seconds, when a provider has no timeout (the default of OpenTelemetry's exporters)."""
UNTRACED_HEADERS: Final = (
    (b"traceparent", b"00-00000000000000000000000000000001-0000000000000001-00"),
    (b"b3", b"0"),
)
"""Disables tracing for these calls. Otherwise a collector in the mesh would receive spans about each batch."""


def export_request(
    cluster: str,
    host: str,
    method: str,
    message: bytes,
    *,
    metadata: Iterable[tuple[bytes, bytes]] = (),
    timeout: float = TIMEOUT,
) -> Subrequest:
    """A call with one message.

    Args:
        cluster: The cluster of the collector.
        host: The host name of the collector.
        method: ``/package.Service/Method``.
        message: The bytes of the message.
        metadata: Additional headers.
        timeout: Seconds until the response.
    """
    fixed = {b"content-type": b"application/grpc", b"te": b"trailers", **dict(UNTRACED_HEADERS)}
    body = frame(message)
    head = RequestHead(
        b"POST",
        method.encode(),
        host.encode(),
        Headers.of({**dict(metadata), **fixed}.items()),
        length=len(body),
        version="HTTP/2",
    )
    return Subrequest(cluster, head, body, timeout, grpc=True)


# Whether to repeat a failed request.

RETRYABLE_STATUSES: Final = frozenset({429, 502, 503, 504})
"""The HTTP status codes of temporary errors."""
RETRYABLE_GRPC_CODES: Final = frozenset(
    {Code.CANCELLED, Code.DEADLINE_EXCEEDED, Code.ABORTED, Code.OUT_OF_RANGE, Code.UNAVAILABLE, Code.DATA_LOSS}
)
"""The same for gRPC. ``RESOURCE_EXHAUSTED`` is temporary only if the response contains a pause."""
RETRY_INFO: Final = b"google.rpc.RetryInfo"


def pause_before_retry(result: SubrequestResult, *, grpc: bool) -> float | None:
    """The seconds before the batch is sent again: 0.0 if the collector demands none.

    None if the collector has accepted the batch, or would reject it again.
    """
    if result.head is None:
        return 0.0
    requested = retry_after(result.head.headers)
    if not grpc:
        return requested if result.head.status in RETRYABLE_STATUSES else None
    try:
        raise_for_grpc_status(result.head.status, result.trailers, result.head.headers)
    except CallFailed as error:
        pause = next(filter(None, map(_retry_info, (result.trailers, result.head.headers))), 0.0)
        if error.code in RETRYABLE_GRPC_CODES or (error.code is Code.RESOURCE_EXHAUSTED and pause):
            return max(pause, requested)
    return None


def _retry_info(fields: Headers | None) -> float:
    """The pause in the details of a gRPC status; 0.0 if there is none."""
    value = fields.get(b"grpc-status-details-bin") if fields is not None else None
    if value is None:
        return 0.0
    try:
        info = status_detail(b64decode(value + b"=" * (-len(value) % 4)), RETRY_INFO) or b""
        return max(0.0, read_seconds(bytes_field(fields_of(info), 1)))
    except (binascii.Error, InvalidMessage):
        return 0.0


# The common part of spans and logs in OpenTelemetry's protocol.

_SCOPE: Final = field(1, field(1, b"meshd"))


@lru_cache(maxsize=256)
def _name(name: str) -> bytes:
    return field(1, name.encode("utf-8", "replace"))


def attribute(number: int, name: str, value: str) -> bytes:
    """An attribute with a text value, in the field ``number``."""
    # A byte that is not valid UTF-8 is a surrogate here, but the protocol requires valid text.
    text, key = value.encode("utf-8", "replace"), _name(name)
    size = len(text)
    if len(key) + size < 0x7C:
        # A faster version of the code below for the most frequent case, where each length fits into one byte.
        return b"%c%c%b\x12%c\n%c%b" % (number << 3 | 2, len(key) + size + 4, key, size + 2, size, text)
    return field(number, key + field(2, field(1, text)))


def encode_resource(attributes: Mapping[str, str]) -> bytes:
    """The resource of a batch: the proxy that created the data."""
    return field(1, b"".join([attribute(1, name, value) for name, value in attributes.items()]))


def encode_batch(resource: bytes, items: Iterable[bytes]) -> bytes:
    """An ``ExportTraceServiceRequest`` or ``ExportLogsServiceRequest``."""
    return field(1, resource + field(2, _SCOPE + b"".join(items)))


def count_rejected(result: SubrequestResult, sent: int, *, grpc: bool, otlp: bool) -> tuple[int, str]:
    """How many of the sent items the collector did not accept, and why. Only OTLP can reject a part of a batch."""
    head, message = result.head, result.body
    if head is None:
        return sent, result.failure
    try:
        if grpc:
            raise_for_grpc_status(head.status, result.trailers, head.headers)
            decoder = FrameDecoder()
            decoder.feed(result.body)
            # The service may end the call without a message.
            message = decoder.next() or b""
        elif not 200 <= head.status < 300:
            return sent, f"it responded with status {head.status}"
        count, reason = read_rejection(message) if otlp else (0, "")
    except CallFailed as error:
        return sent, str(error)
    except InvalidMessage:
        # The rest of the response is not needed.
        return 0, ""
    return count if 0 <= count <= sent else sent, reason


def read_rejection(response: bytes) -> tuple[int, str]:
    """How many spans or logs the collector rejected by its response, and why.

    Raises:
        InvalidMessage: the response is invalid.
    """
    partial = fields_of(b"".join(repeated_field(response, 1)))
    return signed_field(partial, 1), bytes_field(partial, 2).decode("utf-8", "replace")
