"""Creates protobuf message classes from tables of fields.

Loading this module loads the ``protobuf`` library.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from types import SimpleNamespace
from typing import Any

from google.protobuf import any_pb2, descriptor_pb2, duration_pb2, struct_pb2, timestamp_pb2, wrappers_pb2
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.json_format import MessageToDict
from google.protobuf.message import DecodeError
from google.protobuf.message_factory import GetMessageClass

from meshd.net.grpc.wire import CallFailed, Code

Fields = Mapping[str, tuple[int, str]]
"""The fields by name: their numbers and types.

A type is ``string``, ``repeated bytes``, ``optional int32``, ``map<string, bytes>``, another message of the table, or
one of ``google.protobuf``. For an enumeration, use ``int32``.
"""

_FIELD = descriptor_pb2.FieldDescriptorProto
_WELL_KNOWN = (any_pb2, duration_pb2, struct_pb2, timestamp_pb2, wrappers_pb2)
_MAP = re.compile(r"map<(\w+), ?([\w.]+)>")


def declare(package: str, messages: Mapping[str, Fields]) -> Any:
    """The classes for the messages of a package, as attributes with the names in the table.

    The table needs only the used fields. Others are kept and ignored.
    """
    file = descriptor_pb2.FileDescriptorProto(name=f"{package}.proto", package=package, syntax="proto3")
    pool = DescriptorPool()
    for known in _WELL_KNOWN:
        pool.AddSerializedFile(known.DESCRIPTOR.serialized_pb)
        file.dependency.append(known.DESCRIPTOR.name)
    for name, fields in messages.items():
        message = file.message_type.add(name=name)
        for field, (number, kind) in fields.items():
            _add_field(message, field, number, kind, f".{package}.{name}")
    pool.AddSerializedFile(file.SerializeToString())
    classes = {name: GetMessageClass(pool.FindMessageTypeByName(f"{package}.{name}")) for name in messages}
    return SimpleNamespace(**classes)


def decode(kind: Any, data: bytes) -> Any:
    """Parse a message of a class from ``declare``.

    Raises:
        CallFailed: the bytes are invalid.
    """
    try:
        return kind.FromString(data)
    except DecodeError:
        raise CallFailed(Code.INTERNAL, f"the received data is not a valid {kind.DESCRIPTOR.name} message") from None


def to_json(message: Any) -> dict[str, Any]:
    """A message in its JSON form; a ``Struct`` as its content."""
    fields: dict[str, Any] = MessageToDict(message)
    return fields


def _add_field(message: Any, name: str, number: int, kind: str, full_name: str) -> None:
    """Add a field to the description of a message."""
    label = _FIELD.LABEL_OPTIONAL
    if match := _MAP.fullmatch(kind):
        # A map is a repeated field of pairs with their own message type (protocol buffers' language guide).
        entry = message.nested_type.add(name=f"{name.title().replace('_', '')}Entry")
        entry.options.map_entry = True
        _add_field(entry, "key", 1, match[1], full_name)
        _add_field(entry, "value", 2, match[2], full_name)
        label, kind = _FIELD.LABEL_REPEATED, f"{full_name}.{entry.name}"
    elif kind.startswith("repeated "):
        label, kind = _FIELD.LABEL_REPEATED, kind.removeprefix("repeated ")
    field = message.field.add(name=name, number=number, label=label)
    if kind.startswith("optional "):
        kind = kind.removeprefix("optional ")
        # In proto3, an optional field is a ``oneof`` with a single member.
        field.proto3_optional = True
        field.oneof_index = len(message.oneof_decl)
        message.oneof_decl.add(name=f"_{name}")
    scalar = f"TYPE_{kind.upper()}"
    if scalar in _FIELD.Type.keys():  # noqa: SIM118 - an enumeration's wrapper is no mapping
        field.type = _FIELD.Type.Value(scalar)
    else:
        field.type = _FIELD.TYPE_MESSAGE
        package = full_name.split(".")[:-1]
        field.type_name = kind if kind.startswith(".") else (f".{kind}" if "." in kind else ".".join((*package, kind)))
