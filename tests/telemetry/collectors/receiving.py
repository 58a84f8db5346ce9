"""What collectors of access logs have received, read by OpenTelemetry's own definitions and by Envoy's field numbers."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import attrs
from google.protobuf.json_format import MessageToDict
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest

from meshd.net.grpc.messages import declare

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
