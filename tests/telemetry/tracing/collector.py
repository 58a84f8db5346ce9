"""A collector of spans, which reads what it is sent with the library that meshd does without."""

from __future__ import annotations

import json

import attrs

from meshd.net.grpc.messages import declare
from tests.support.fakes.backends import FakeUpstream

ANY = {"string_value": (1, "string")}
MESSAGES = declare(
    "opentelemetry.test",
    {
        "Request": {"resource_spans": (1, "repeated ResourceSpans")},
        "ResourceSpans": {"resource": (1, "Resource"), "scope_spans": (2, "repeated ScopeSpans")},
        "Resource": {"attributes": (1, "repeated KeyValue")},
        "ScopeSpans": {"scope": (1, "Scope"), "spans": (2, "repeated Span")},
        "Scope": {"name": (1, "string")},
        "KeyValue": {"key": (1, "string"), "value": (2, "AnyValue")},
        "AnyValue": ANY,
        "Span": {
            "trace_id": (1, "bytes"),
            "span_id": (2, "bytes"),
            "trace_state": (3, "string"),
            "parent_span_id": (4, "bytes"),
            "name": (5, "string"),
            "kind": (6, "int32"),
            "start_time_unix_nano": (7, "fixed64"),
            "end_time_unix_nano": (8, "fixed64"),
            "attributes": (9, "repeated KeyValue"),
            "status": (15, "Status"),
        },
        "Status": {"message": (2, "string"), "code": (3, "int32")},
        "Response": {"partial_success": (1, "Partial")},
        "Partial": {"rejected_spans": (1, "int64"), "error_message": (2, "string")},
    },
)


@attrs.frozen
class ReceivedSpan:
    """A span as its collector reads it."""

    trace: str
    id: str
    parent: str
    name: str
    kind: str
    began: float
    ended: float
    tags: dict[str, str]
    service: str
    failed: bool = False
    state: str = ""


def read_otlp(body: bytes) -> list[ReceivedSpan]:
    """The spans of an ``ExportTraceServiceRequest``."""
    found = []
    for group in MESSAGES.Request.FromString(body).resource_spans:
        service = {each.key: each.value.string_value for each in group.resource.attributes}["service.name"]
        for scope in group.scope_spans:
            assert scope.scope.name == "meshd"
            for span in scope.spans:
                tags = {each.key: each.value.string_value for each in span.attributes}
                assert len(tags) == len(span.attributes), "each once"
                found.append(
                    ReceivedSpan(
                        span.trace_id.hex(),
                        span.span_id.hex(),
                        span.parent_span_id.hex(),
                        span.name,
                        {2: "SERVER", 3: "CLIENT"}[span.kind],
                        span.start_time_unix_nano / 1e9,
                        span.end_time_unix_nano / 1e9,
                        tags,
                        service,
                        span.status.code == 2,
                        span.trace_state,
                    )
                )
    return found


def read_zipkin(body: bytes) -> list[ReceivedSpan]:
    """The spans of a report in JSON."""
    return [
        ReceivedSpan(
            each["traceId"],
            each["id"],
            each.get("parentId", ""),
            each["name"],
            each["kind"],
            each["timestamp"] / 1e6,
            (each["timestamp"] + each["duration"]) / 1e6,
            each["tags"],
            each["localEndpoint"]["serviceName"],
            "error" in each["tags"],
        )
        for each in json.loads(body)
    ]


def received(collector: FakeUpstream) -> list[ReceivedSpan]:
    """All spans that a collector was sent so far, whatever their form."""
    found = []
    for request in collector.requests:
        kind = request.headers.get(b"content-type")
        body = request.body[5:] if kind == b"application/grpc" else request.body
        found += read_zipkin(body) if kind == b"application/json" else read_otlp(body)
    return found
