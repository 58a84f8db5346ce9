"""Spans, and how batches of them are encoded for OpenTelemetry and Zipkin collectors. Pure.

Sources: ``opentelemetry/proto/trace/v1`` and ``collector/trace/v1``; ``zipkin-api``'s ``zipkin2-api.yaml``.
"""

from __future__ import annotations

import json
from binascii import unhexlify
from collections.abc import Mapping, Sequence
from functools import lru_cache
from struct import Struct
from typing import Final

import attrs

from meshd.net.http.headers import Headers, RequestHead
from meshd.net.protobuf import BYTES, FIXED64, field, integer_field, tag, varint
from meshd.protocol.snapshot.tracing import Collector, Form
from meshd.request.exchange import Subrequest
from meshd.telemetry.collectors.otlp import (
    TIMEOUT,
    UNTRACED_HEADERS,
    attribute,
    encode_batch,
    encode_resource,
    export_request,
)


@attrs.frozen
class Span:
    """Ids are hexadecimal; times are in seconds since the epoch."""

    trace: bytes
    id: bytes
    parent: bytes
    """b"" for the first span of a trace."""
    name: str
    client: bool
    """Whether it is the span of a client. Otherwise it is that of a server."""
    started: float
    ended: float
    tags: Mapping[str, str]
    failed: bool = False
    state: str = ""
    """``tracestate``."""


# Spans in OpenTelemetry's protocol.

OTLP_PATH: Final = "/v1/traces"
OTLP_METHOD: Final = "/opentelemetry.proto.collector.trace.v1.TraceService/Export"

_KIND: Final = {client: integer_field(6, 3 if client else 2) for client in (True, False)}
_TRACE, _ID, _PARENT = [tag(number, BYTES) + varint(size) for number, size in ((1, 16), (2, 8), (4, 8))]
"""The encoded prefixes of ids, whose lengths are constant."""
_TIMES: Final = Struct("<cQcQ")
_STARTED, _ENDED = tag(7, FIXED64), tag(8, FIXED64)
_MAX_CACHED_LENGTH: Final = 64
_cached_attribute = lru_cache(maxsize=1024)(attribute)
"""A cache of encoded attributes, because most values are the same for many requests."""
_ERROR: Final = field(15, integer_field(3, 2))


def encode_otlp_span(span: Span) -> bytes:
    """One encoded span for a batch."""
    parts = [_TRACE, unhexlify(span.trace).rjust(16, b"\0"), _ID, unhexlify(span.id)]
    if span.state:
        parts.append(field(3, span.state.encode("utf-8", "replace")))
    if span.parent:
        parts += (_PARENT, unhexlify(span.parent))
    parts += (
        field(5, span.name.encode("utf-8", "replace")),
        _KIND[span.client],
        _TIMES.pack(_STARTED, int(span.started * 1e9), _ENDED, int(span.ended * 1e9)),
    )
    parts += [
        (_cached_attribute if len(value) <= _MAX_CACHED_LENGTH else attribute)(9, name, value)
        for name, value in span.tags.items()
    ]
    if span.failed:
        parts.append(_ERROR)
    return field(2, b"".join(parts))


# Spans in Zipkin's JSON format, version 2.

ZIPKIN_PATH: Final = "/api/v2/spans"


def encode_zipkin_span(span: Span, service: str) -> bytes:
    """One span of a service."""
    fields: dict[str, object] = {
        "traceId": span.trace.decode(),
        "id": span.id.decode(),
        "name": span.name,
        "kind": "CLIENT" if span.client else "SERVER",
        "timestamp": int(span.started * 1e6),
        # Zipkin treats 0 as "unknown".
        "duration": max(1, int((span.ended - span.started) * 1e6)),
        "localEndpoint": {"serviceName": service},
        "tags": span.tags,
    }
    if span.parent:
        fields["parentId"] = span.parent.decode()
    # A byte that is not valid UTF-8 is a surrogate here. Many JSON parsers refuse these.
    return json.dumps(fields, separators=(",", ":"), ensure_ascii=False).encode("utf-8", "replace")


# Batches of spans as requests to a collector.

_TYPES: Final = {Form.OTLP_HTTP: b"application/x-protobuf", Form.ZIPKIN: b"application/json"}
_PATHS: Final = {Form.OTLP_HTTP: OTLP_PATH, Form.ZIPKIN: ZIPKIN_PATH}


class Batches:
    """The protocol of one collector.

    Args:
        collector: The settings of the collector.
        resource: The attributes of the proxy with OpenTelemetry's names, including ``service.name``.
        environment: The environment variables of the process.
    """

    def __init__(self, collector: Collector, resource: Mapping[str, str], environment: Mapping[str, str]) -> None:
        self._collector = collector
        self._service = resource["service.name"]
        self._resource = encode_resource(resource)
        secret = ((name, environment.get(variable, "")) for name, variable in collector.headers_from_environment)
        self._headers = {
            name.lower().encode(): value.encode() for name, value in (*collector.headers, *secret) if value
        }

    def encode(self, span: Span) -> bytes:
        """One encoded span for a batch."""
        if self._collector.form is Form.ZIPKIN:
            return encode_zipkin_span(span, self._service)
        return encode_otlp_span(span)

    def make_request(self, items: Sequence[bytes]) -> Subrequest:
        collector = self._collector
        timeout = collector.timeout or TIMEOUT
        if collector.form is Form.OTLP_GRPC:
            message = encode_batch(self._resource, items)
            method, configured_headers = collector.path or OTLP_METHOD, self._headers.items()
            return export_request(
                collector.cluster, collector.host, method, message, metadata=configured_headers, timeout=timeout
            )
        body = b"[%b]" % b",".join(items) if collector.form is Form.ZIPKIN else encode_batch(self._resource, items)
        head = RequestHead(
            b"POST",
            (collector.path or _PATHS[collector.form]).encode(),
            collector.host.encode(),
            Headers.of({**self._headers, b"content-type": _TYPES[collector.form], **dict(UNTRACED_HEADERS)}.items()),
            length=len(body),
        )
        return Subrequest(collector.cluster, head, body, timeout)
