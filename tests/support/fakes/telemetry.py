"""Receivers of spans, access logs and metrics. They decode with libraries that meshd does not use."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

import attrs
import trio
import trio.testing
from google.protobuf.json_format import MessageToDict
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest
from prometheus_client.parser import text_string_to_metric_families

from meshd.net.grpc.messages import declare
from meshd.telemetry.metrics.merge import Totals, WorkerMetrics
from meshd.telemetry.metrics.prometheus import Registry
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
ADDRESS, MOMENT = "Address", "google.protobuf.Timestamp"
CERTIFICATE = "Certificate"
ENVOY = declare(
    "envoy.test",
    {
        "Message": {
            "identifier": (1, "Identifier"),
            "http_logs": (2, "HttpLogs"),
            "tcp_logs": (3, "TcpLogs"),
        },
        "Identifier": {"node": (1, "Node"), "log_name": (2, "string")},
        "Node": {
            "id": (1, "string"),
            "cluster": (2, "string"),
            "metadata": (3, "google.protobuf.Struct"),
            "user_agent_name": (6, "string"),
        },
        "HttpLogs": {"log_entry": (1, "repeated HttpEntry")},
        "TcpLogs": {"log_entry": (1, "repeated TcpEntry")},
        "HttpEntry": {
            "common_properties": (1, "Common"),
            "protocol_version": (2, "int32"),
            "request": (3, "Request"),
            "response": (4, "Response"),
        },
        "TcpEntry": {"common_properties": (1, "Common"), "connection_properties": (2, "Moved")},
        "Moved": {"received_bytes": (1, "uint64"), "sent_bytes": (2, "uint64")},
        "Common": {
            "downstream_remote_address": (2, ADDRESS),
            "downstream_local_address": (3, ADDRESS),
            "tls_properties": (4, "Tls"),
            "start_time": (5, MOMENT),
            "upstream_remote_address": (13, ADDRESS),
            "upstream_local_address": (14, ADDRESS),
            "upstream_cluster": (15, "string"),
            "response_flags": (16, "Flags"),
            "metadata": (17, "Metadata"),
            "upstream_transport_failure_reason": (18, "string"),
            "route_name": (19, "string"),
            "downstream_direct_remote_address": (20, ADDRESS),
            "filter_state_objects": (21, "map<string, google.protobuf.Any>"),
            "duration": (23, "google.protobuf.Duration"),
            "upstream_request_attempt_count": (24, "uint32"),
            "connection_termination_details": (25, "string"),
            "stream_id": (26, "string"),
            "access_log_type": (33, "int32"),
        },
        "Address": {"socket_address": (1, "Socket")},
        "Socket": {"address": (2, "string"), "port_value": (3, "uint32")},
        "Tls": {
            "tls_sni_hostname": (3, "string"),
            "local_certificate_properties": (4, CERTIFICATE),
            "peer_certificate_properties": (5, CERTIFICATE),
        },
        "Certificate": {"subject_alt_name": (1, "repeated Name")},
        "Name": {"uri": (1, "string")},
        "Metadata": {"filter_metadata": (1, "map<string, google.protobuf.Struct>")},
        "Flags": {
            "upstream_connection_failure": (6, "bool"),
            "no_route_found": (9, "bool"),
            "delay_injected": (10, "bool"),
            "fault_injected": (11, "bool"),
            "unauthorized_details": (13, "Unauthorized"),
            "downstream_connection_termination": (15, "bool"),
        },
        "Unauthorized": {"reason": (1, "int32")},
        "Request": {
            "request_method": (1, "int32"),
            "scheme": (2, "string"),
            "authority": (3, "string"),
            "path": (5, "string"),
            "user_agent": (6, "string"),
            "referer": (7, "string"),
            "forwarded_for": (8, "string"),
            "request_id": (9, "string"),
            "original_path": (10, "string"),
            "request_headers_bytes": (11, "uint64"),
            "request_body_bytes": (12, "uint64"),
            "request_headers": (13, "map<string, string>"),
        },
        "Response": {
            "response_code": (1, "google.protobuf.UInt32Value"),
            "response_headers_bytes": (2, "uint64"),
            "response_body_bytes": (3, "uint64"),
            "response_headers": (4, "map<string, string>"),
            "response_trailers": (5, "map<string, string>"),
            "response_code_details": (6, "string"),
        },
    },
)
"""``envoy/service/accesslog/v3/als.proto`` and ``envoy/data/accesslog/v3/accesslog.proto``, as far as it matters here;
``tests/interop/test_access_log_services.py`` reads what a real Envoy sends by it."""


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
            assert scope.scope.name in {"meshd", "envoy"}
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


@attrs.frozen
class Record:
    """An access log as OTLP tells it."""

    body: str
    attributes: Mapping[str, str]
    resource: Mapping[str, str]
    at: float
    trace: str = ""
    span: str = ""


def _texts(pairs: Any) -> dict[str, str]:
    found = {each.key: each.value.string_value for each in pairs}
    assert len(found) == len(pairs), "each once"
    return found


def read_records(message: bytes) -> list[Record]:
    """The logs of one batch."""
    return [
        Record(
            each.body.string_value,
            _texts(each.attributes),
            _texts(group.resource.attributes),
            each.time_unix_nano / 1e9,
            each.trace_id.hex(),
            each.span_id.hex(),
        )
        for group in ExportLogsServiceRequest.FromString(message).resource_logs
        for scope in group.scope_logs
        for each in scope.log_records
    ]


def read_entries(message: bytes) -> dict[str, Any]:
    """One message of Envoy's protocol, as JSON has it; no field is unknown."""
    found = ENVOY.Message.FromString(message)
    return MessageToDict(found, preserving_proto_field_name=True)


class FakeSink:
    """Keeps what it is given; can be made to block or to fail."""

    def __init__(self) -> None:
        self.data: list[tuple[float, bytes]] = []
        self.errors: list[OSError] = []
        self.gate: trio.Event | None = None
        self.reopened = 0
        self.closed = False

    async def write(self, data: bytes) -> None:
        if self.gate is not None:
            await self.gate.wait()
        if self.errors:
            raise self.errors.pop(0)
        self.data.append((trio.current_time(), data))

    def reopen(self) -> None:
        self.reopened += 1

    def close(self) -> None:
        self.closed = True


def samples(registry: Registry, name: str) -> list[tuple[dict[str, str], float]]:
    families = text_string_to_metric_families(b"".join(registry.render()).decode())
    return [(s.labels, s.value) for family in families for s in family.samples if s.name == name]


def page(registry: Registry) -> str:
    return b"".join(registry.render()).decode()


def send_reports(worker: WorkerMetrics, totals: Totals, process: int = 1) -> None:
    for report in filter(None, worker.reports()):
        totals.add(process, report)
