"""A small reader and writer of protocol buffer messages, for processes that cannot afford the 7 MB of the protobuf library. Pure.

Source: "Encoding" of the protocol buffers documentation.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from struct import pack, unpack
from typing import Any, Final

from meshd.errors import MeshdError

VARINT: Final = 0
FIXED64: Final = 1
BYTES: Final = 2
FIXED32: Final = 5
"""The wire types of a field."""
UINT64_MASK: Final = 2**64 - 1
_MAX_VARINT_SIZE: Final = 10


class InvalidMessage(MeshdError):
    """The bytes are not a valid message."""


Field = tuple[int, int, int | bytes]
"""Number, wire type and value of a field."""


def varint(number: int) -> bytes:
    """A whole number with seven bits per byte. A negative number is encoded as its 64 bits."""
    if 0 <= number < 0x80:
        return bytes((number,))
    number &= UINT64_MASK
    encoded = bytearray()
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    encoded.append(number)
    return bytes(encoded)


def tag(number: int, wire_type: int) -> bytes:
    """The tag before a field's value."""
    return varint(number << 3 | wire_type)


def field(number: int, data: bytes) -> bytes:
    """A field with a text, bytes or a message."""
    return b"%b%b%b" % (tag(number, BYTES), varint(len(data)), data)


def integer_field(number: int, value: int) -> bytes:
    """A field with a whole number. 0 is omitted, as in protocol buffers."""
    return tag(number, VARINT) + varint(value) if value else b""


def fixed64(number: int, value: int) -> bytes:
    """A field with a number of eight bytes."""
    return tag(number, FIXED64) + value.to_bytes(8, "little")


def struct(members: Mapping[str, Any]) -> bytes:
    """A ``google.protobuf.Struct``: texts, numbers, booleans, None, and lists and mappings of them."""
    return b"".join(
        [
            field(1, field(1, name.encode("utf-8", "replace")) + field(2, _encode_value(each)))
            for name, each in members.items()
        ]
    )


def _encode_value(value: Any) -> bytes:
    if value is None or isinstance(value, bool):
        return tag(1 if value is None else 4, VARINT) + varint(bool(value))
    if isinstance(value, int | float):
        return tag(2, FIXED64) + pack("<d", value)
    if isinstance(value, Mapping):
        return field(5, struct(value))
    if isinstance(value, list | tuple):
        return field(6, b"".join([field(1, _encode_value(each)) for each in value]))
    return field(3, str(value).encode("utf-8", "replace"))


def read_struct(data: bytes) -> dict[str, Any]:
    """The members of a ``google.protobuf.Struct``. A whole number becomes an ``int``, as in JSON. Raises as ``read``."""
    entries = map(fields_of, repeated_field(data, 1))
    return {bytes_field(entry, 1).decode("utf-8", "replace"): _read_value(bytes_field(entry, 2)) for entry in entries}


def _read_value(data: bytes) -> Any:
    fields = fields_of(data)
    if 3 in fields:
        return bytes_field(fields, 3).decode("utf-8", "replace")
    if 2 in fields:
        (number,) = unpack("<d", bytes_field(fields, 2))
        return int(number) if number.is_integer() else number
    if 4 in fields:
        return bool(fields[4])
    if 5 in fields:
        return read_struct(bytes_field(fields, 5))
    if 6 in fields:
        return [_read_value(each) for each in repeated_field(bytes_field(fields, 6), 1)]
    return None


def read(data: bytes) -> Iterator[Field]:
    """The fields of a message, in their order.

    Raises:
        InvalidMessage: the message is not valid.
    """
    offset = 0
    while offset < len(data):
        key, offset = _read_varint(data, offset)
        wire_type = key & 7
        value: int | bytes
        if wire_type == VARINT:
            value, offset = _read_varint(data, offset)
        else:
            size = {FIXED64: 8, FIXED32: 4}.get(wire_type, 0)
            if wire_type == BYTES:
                size, offset = _read_varint(data, offset)
            elif not size:
                raise InvalidMessage(f"field {key >> 3} has the unknown wire type {wire_type}")
            value = data[offset : offset + size]
            offset += size
        if offset > len(data):
            raise InvalidMessage(f"it ends in the middle of field {key >> 3}")
        yield key >> 3, wire_type, value


def _read_varint(data: bytes, offset: int) -> tuple[int, int]:
    number = 0
    for index, byte in enumerate(data[offset : offset + _MAX_VARINT_SIZE]):
        number |= (byte & 0x7F) << 7 * index
        if byte < 0x80:
            return number & UINT64_MASK, offset + index + 1
    raise InvalidMessage("it ends in the middle of a number, or a number has no end")


def repeated_field(data: bytes, field_number: int) -> list[bytes]:
    """All strings or messages with this field number. Raises as ``read``."""
    return [value for number, _, value in read(data) if number == field_number and isinstance(value, bytes)]


def fields_of(data: bytes) -> dict[int, int | bytes]:
    """The last value of each field. Raises as ``read``."""
    return {number: value for number, _, value in read(data)}


def bytes_field(fields: Mapping[int, int | bytes], number: int) -> bytes:
    """The bytes of a string or message field; b"" if the field is missing or has another type."""
    value = fields.get(number, b"")
    return value if isinstance(value, bytes) else b""


def signed_field(fields: Mapping[int, int | bytes], number: int) -> int:
    """The value of an integer field; 0 if the field is missing or has another type."""
    value = fields.get(number, 0)
    if not isinstance(value, int):
        return 0
    return value - 2**64 if value >= 2**63 else value


def read_seconds(data: bytes) -> float:
    """The seconds of a ``google.protobuf.Duration``, or of a ``Timestamp`` since the epoch. Raises as ``read``."""
    fields = fields_of(data)
    return signed_field(fields, 1) + signed_field(fields, 2) / 1e9


def status_detail(status: bytes, type_name: bytes) -> bytes | None:
    """The first message of this type in the details of a ``google.rpc.Status``. Raises as ``read``."""
    for detail in map(fields_of, repeated_field(status, 3)):
        if bytes_field(detail, 1).rpartition(b"/")[2] == type_name:
            return bytes_field(detail, 2)
    return None
