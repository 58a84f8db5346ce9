"""Templates as ``mixgen`` makes them, and programs that are adapters for them."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable, Mapping
from typing import Any

import attrs
from google.protobuf import any_pb2, descriptor_pb2, duration_pb2, timestamp_pb2
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass

from meshd.features.mixer.language.protobuf import write
from meshd.features.mixer.model.adapters import NAME_FIELD_NUMBER
from meshd.features.mixer.model.descriptors import TEMPLATE_NAME, VARIETY, Variety
from meshd.net.grpc.messages import _add_field
from meshd.net.grpc.wire import FrameDecoder, frame
from meshd.net.http.abc import ServerStream
from meshd.testing import respond
from meshd.testing.apps import Action, Received
from tests.support.builders.resources import HTTP_GATEWAY, static_service

Fields = Mapping[str, tuple[int, str]]
POLICY, MODEL = "istio.policy.v1beta1", "istio.mixer.adapter.model.v1beta1"
STRING, DURATION = {"value": (1, "string")}, "google.protobuf.Duration"
SHARED: Mapping[str, Mapping[str, Fields]] = {
    "google.rpc": {
        "Status": {"code": (1, "int32"), "message": (2, "string"), "details": (3, "repeated google.protobuf.Any")}
    },
    POLICY: {
        "IPAddress": {"value": (1, "bytes")},
        "Duration": {"value": (1, DURATION)},
        "TimeStamp": {"value": (1, "google.protobuf.Timestamp")},
        "DNSName": STRING,
        "EmailAddress": STRING,
        "Uri": STRING,
        "StringMap": {"value": (1, "map<string, string>")},
        "Value": {
            "string_value": (1, "string"),
            "int64_value": (2, "int64"),
            "double_value": (3, "double"),
            "bool_value": (4, "bool"),
            "ip_address_value": (5, "IPAddress"),
            "timestamp_value": (6, "TimeStamp"),
            "duration_value": (7, "Duration"),
            "email_address_value": (8, "EmailAddress"),
            "dns_name_value": (9, "DNSName"),
            "uri_value": (10, "Uri"),
            "string_map_value": (11, "StringMap"),
        },
        "DirectHttpResponse": {"code": (1, "int32"), "body": (2, "string"), "headers": (3, "map<string, string>")},
    },
    MODEL: {
        "CheckResult": {
            "status": (1, "google.rpc.Status"),
            "valid_duration": (2, DURATION),
            "valid_use_count": (3, "int32"),
        },
        "QuotaParams": {"amount": (1, "int64"), "best_effort": (2, "bool")},
        "QuotaRequest": {"quotas": (1, "map<string, QuotaParams>")},
        "Granted": {"valid_duration": (2, DURATION), "granted_amount": (3, "int64")},
        "QuotaResult": {"quotas": (1, "map<string, Granted>")},
        "ReportResult": {},
    },
}
HTTPBIN_ROUTES = """
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: httpbin}
spec:
  hosts: ["*"]
  gateways: [door]
  http:
  - match: [{uri: {prefix: /headers}}]
    route: [{destination: {host: httpbin}}]
  - match: [{uri: {prefix: /status}}]
    directResponse: {status: 418}
"""
HTTPBIN_GATEWAY = f"{HTTP_GATEWAY}---{HTTPBIN_ROUTES}"
HTTPBIN_ENTRY = static_service("httpbin.default.svc.cluster.local", "10.0.0.1")


def _file(package: str, messages: Mapping[str, Fields], imports: tuple[str, ...] = ()) -> Any:
    known = (any_pb2.DESCRIPTOR.name, duration_pb2.DESCRIPTOR.name, timestamp_pb2.DESCRIPTOR.name)
    file = descriptor_pb2.FileDescriptorProto(
        name=f"{package}.proto", package=package, syntax="proto3", dependency=(*known, *imports)
    )
    for name, fields in messages.items():
        message = file.message_type.add(name=name)
        for each, (number, kind) in fields.items():
            _add_field(message, each, number, kind, f".{package}.{name}")
    return file


@attrs.frozen
class Template:
    """A template: its descriptor for a document, and its messages' classes."""

    descriptor: str
    method: str
    find: Callable[[str], Any]


def template(name: str, variety: Variety, fields: Fields, output: Fields | None = None, **others: Fields) -> Template:
    """A template as ``mixgen`` makes one of its file; ``others`` are messages of its own."""
    known = [
        descriptor_pb2.FileDescriptorProto.FromString(each.DESCRIPTOR.serialized_pb)
        for each in (any_pb2, duration_pb2, timestamp_pb2)
    ]
    shared = []
    for package, messages in SHARED.items():
        shared.append(_file(package, messages, tuple(each.name for each in shared)))
    plural = "s" if variety is Variety.REPORT else ""
    result = {Variety.REPORT: "ReportResult", Variety.QUOTA: "QuotaResult"}.get(variety, "CheckResult")
    asked = {
        f"instance{plural}": (1, f"{'repeated ' if plural else ''}InstanceMsg"),
        "adapter_config": (2, "google.protobuf.Any"),
        "dedup_id": (3, "string"),
        **({"quota_request": (4, f"{MODEL}.QuotaRequest")} if variety is Variety.QUOTA else {}),
    }
    messages = {"InstanceMsg": {**fields, "name": (NAME_FIELD_NUMBER, "string")}, "Request": asked, **others}
    answer = f".{MODEL}.{result}"
    if output is not None:
        messages |= {"OutputMsg": output, "Response": {"result": (1, f"{MODEL}.{result}"), "output": (2, "OutputMsg")}}
        answer = f".{name}.Response"
    own = _file(name, messages, tuple(each.name for each in shared))
    service = own.service.add(name=f"Handle{name.title()}Service")
    service.method.add(name=f"Handle{name.title()}", input_type=f".{name}.Request", output_type=answer)
    own.options.MergeFromString(write("int32", VARIETY, variety) + write("string", TEMPLATE_NAME, name))
    pool = DescriptorPool()
    files = (*known, *shared, own)
    for each in files:
        pool.AddSerializedFile(each.SerializeToString())

    def find(message: str) -> Any:
        return GetMessageClass(pool.FindMessageTypeByName(message if "." in message else f"{name}.{message}"))

    text = b64encode(descriptor_pb2.FileDescriptorSet(file=files).SerializeToString()).decode()
    return Template(text, f"/{name}.{service.name}/{service.method[0].name}", find)


def settings(package: str, fields: Fields, **others: Fields) -> str:
    """An adapter's ``config``: what its handlers' ``params`` may be."""
    files = descriptor_pb2.FileDescriptorSet(file=[_file(package, {"Params": fields, **others})])
    del files.file[0].dependency[:]
    return b64encode(files.SerializeToString()).decode()


def program(request: Any, decide: Callable[[Any], Any]) -> Action:
    """A program that is an adapter: is given requests of this class, and returns what it answers; None is no answer."""

    async def act(stream: ServerStream, received: Received) -> None:
        unframer = FrameDecoder()
        unframer.feed(received.body)
        response = decide(request.FromString(unframer.next() or b""))
        data, status = (b"", "13") if response is None else (frame(response.SerializeToString()), "0")
        answer = respond(200, data, {"content-type": "application/grpc"}, trailers={"grpc-status": status})
        await answer.act(stream, received)

    return Action(act)
