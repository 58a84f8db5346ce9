"""Encodes and decodes the protocol buffer messages that proxies exchange with external Mixer adapters. Pure.

The control plane plans each message as a list of steps (``MixerPart``), because the ``protobuf`` library would cost a
proxy 7 MB. The decoder ignores unknown fields.

Source: protocol buffers' encoding; ``istio/policy/v1beta1/type.proto``.
"""

from __future__ import annotations

import datetime
import ipaddress
import struct
from base64 import b64decode
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from meshd.features.mixer.language.values import EvaluationError, ValueType
from meshd.net.protobuf import (
    BYTES,
    FIXED32,
    FIXED64,
    UINT64_MASK,
    VARINT,
    InvalidMessage,
    bytes_field,
    field,
    fields_of,
    integer_field,
    read,
    read_seconds,
    tag,
    varint,
)
from meshd.protocol.snapshot.mixer_reports import MixerOutput, MixerPart

EPOCH: Final = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
NANOSECONDS: Final = 1_000_000_000


def _text(value: str) -> bytes:
    # Headers can contain bytes that are not valid UTF-8; a message cannot.
    return value.encode("utf-8", "replace")


def _length_prefixed_text(value: str) -> bytes:
    data = _text(value)
    return varint(len(data)) + data


def _zigzag(value: int) -> bytes:
    return varint(value << 1 ^ value >> 63)


def _duration(value: float) -> bytes:
    seconds, nanoseconds = divmod(abs(round(value * NANOSECONDS)), NANOSECONDS)
    sign = -1 if value < 0 else 1
    return field(1, integer_field(1, sign * seconds) + integer_field(2, sign * nanoseconds))


def _time(value: datetime.datetime) -> bytes:
    seconds, microseconds = divmod((value - EPOCH) // datetime.timedelta(microseconds=1), 1_000_000)
    return field(1, integer_field(1, seconds) + integer_field(2, microseconds * 1000))


def _name(value: str) -> bytes:
    return field(1, _text(value))


def _map(value: Mapping[str, str]) -> bytes:
    return b"".join(field(1, field(1, _text(key)) + field(2, _text(each))) for key, each in sorted(value.items()))


_MESSAGES: Final[Mapping[str, Callable[[Any], bytes]]] = {
    "IPAddress": lambda value: field(1, value.packed),
    "TimeStamp": _time,
    "Duration": _duration,
    "DNSName": _name,
    "EmailAddress": _name,
    "Uri": _name,
    "StringMap": _map,
}
"""The types of ``istio.policy.v1beta1`` that contain a single value."""

_SCALARS: Final[Mapping[str, tuple[int, Callable[[Any], bytes]]]] = {
    "string": (BYTES, _length_prefixed_text),
    "bool": (VARINT, varint),
    **dict.fromkeys(("int32", "int64", "uint32", "uint64", "enum"), (VARINT, varint)),
    **dict.fromkeys(("sint32", "sint64"), (VARINT, _zigzag)),
    **dict.fromkeys(("fixed64", "sfixed64"), (FIXED64, lambda value: struct.pack("<Q", value & UINT64_MASK))),
    **dict.fromkeys(("fixed32", "sfixed32"), (FIXED32, lambda value: struct.pack("<I", value & 0xFFFFFFFF))),
    "double": (FIXED64, lambda value: struct.pack("<d", value)),
    "float": (FIXED32, lambda value: struct.pack("<f", value)),
}

VALUE: Final[Mapping[ValueType, tuple[int, str]]] = {
    ValueType.STRING: (1, "string"),
    ValueType.INT64: (2, "int64"),
    ValueType.DOUBLE: (3, "double"),
    ValueType.BOOL: (4, "bool"),
    ValueType.IP_ADDRESS: (5, "IPAddress"),
    ValueType.TIMESTAMP: (6, "TimeStamp"),
    ValueType.DURATION: (7, "Duration"),
    ValueType.EMAIL_ADDRESS: (8, "EmailAddress"),
    ValueType.DNS_NAME: (9, "DNSName"),
    ValueType.URI: (10, "Uri"),
    ValueType.STRING_MAP: (11, "StringMap"),
}
"""The field number and the message type in ``Value`` for each type."""


def write(kind: str, number: int, value: Any) -> bytes:
    """Encode a field with this value; without a tag if ``number`` is 0."""
    if kind in _MESSAGES:
        return field(number, _MESSAGES[kind](value))
    wire_type, encode = _SCALARS[kind]
    return (tag(number, wire_type) if number else b"") + encode(value)


def write_value(number: int, kind: ValueType, value: Any) -> bytes:
    """Encode a field of type ``istio.policy.v1beta1.Value``."""
    field_number, name = VALUE[kind]
    return field(number, write(name, field_number, value))


def write_message(parts: Iterable[MixerPart], values: Mapping[str, Any]) -> bytes:
    """Encode an instance as a message.

    Args:
        parts: The steps.
        values: The values of the instance, by the names in the steps.

    Raises:
        EvaluationError: a value does not fit its field.
    """
    enclosing: list[tuple[int, bytearray]] = []
    written = bytearray()
    for part in parts:
        if part.kind == "raw":
            written += b64decode(part.text)
        elif part.kind == "open":
            enclosing.append((part.number, written))
            written = bytearray()
        elif part.kind == "close":
            number, outer = enclosing.pop()
            outer += field(number, bytes(written))
            written = outer
        else:
            written += _write_part(part, values[part.text])
    return bytes(written)


def _write_part(part: MixerPart, value: Any) -> bytes:
    if part.kind == "Value":
        return write_value(part.number, ValueType(part.type), value)
    if part.kind == "enum":
        numbers = dict(part.names)
        number = numbers.get(value) if isinstance(value, str) else value
        if number not in numbers.values():
            raise EvaluationError(f"{value!r:.80} is not one of {', '.join(numbers)}")
        value = number
    return write(part.kind, part.number, value)


# A decoder for protocol buffer messages from external programs.


def read_map(entries: Iterable[bytes]) -> dict[str, str]:
    """Decode a ``map<string, string>`` from its entries.

    Raises:
        InvalidMessage: an entry is invalid.
    """
    messages = (fields_of(entry) for entry in entries)
    return {_read_text(bytes_field(each, 1)): _read_text(bytes_field(each, 2)) for each in messages}


def _read_text(data: bytes) -> str:
    return data.decode("utf-8", "replace")


def read_outputs(data: bytes, outputs: Iterable[MixerOutput]) -> dict[str, Any]:
    """The fields of an adapter's response by name. A field that the adapter leaves out has no value, as in Mixer.

    Raises:
        InvalidMessage: the data is not such a message.
    """
    fields: dict[int, list[int | bytes]] = {}
    for number, _, value in read(data):
        fields.setdefault(number, []).append(value)
    return {each.name: _read_output(each, fields[each.number]) for each in outputs if each.number in fields}


def _read_output(output: MixerOutput, values: list[int | bytes]) -> Any:
    entries = [value for value in values if isinstance(value, bytes)]
    if output.kind == "map":
        return read_map(entries)
    value = values[-1]
    reader = _READERS.get(output.kind, _read_message)
    try:
        return reader(output.kind, value)
    except (TypeError, AttributeError, struct.error, ValueError, OverflowError) as error:
        raise InvalidMessage(f"{output.name} is not of type {output.kind}") from error


def _read_message(kind: str, value: Any) -> Any:
    content = bytes_field(fields_of(value), 1)
    if kind == "IPAddress":
        return ipaddress.ip_address(content)
    if kind == "Duration":
        return read_seconds(content)
    if kind == "TimeStamp":
        return _read_timestamp(content)
    return _read_text(content)


def _read_timestamp(data: bytes) -> datetime.datetime:
    return EPOCH + datetime.timedelta(seconds=read_seconds(data))


def _read_integer(kind: str, value: Any) -> int:
    if kind.startswith("sint"):
        return int(value >> 1 ^ -(value & 1))
    return int(value - 2**64 if value >= 2**63 else value)


_READERS: Final[Mapping[str, Callable[[str, Any], Any]]] = {
    "string": lambda _, value: _read_text(value),
    "bool": lambda _, value: bool(value + 0),
    **dict.fromkeys(("int32", "int64", "uint32", "uint64", "enum", "sint32", "sint64"), _read_integer),
    "fixed64": lambda _, value: struct.unpack("<Q", value)[0],
    "sfixed64": lambda _, value: struct.unpack("<q", value)[0],
    "fixed32": lambda _, value: struct.unpack("<I", value)[0],
    "sfixed32": lambda _, value: struct.unpack("<i", value)[0],
    "double": lambda _, value: struct.unpack("<d", value)[0],
    "float": lambda _, value: struct.unpack("<f", value)[0],
    "google.protobuf.Duration": lambda _, value: read_seconds(value),
    "google.protobuf.Timestamp": lambda _, value: _read_timestamp(value),
}
