"""Encodes values as MessagePack, for records that are sent to Fluentd. Pure.

Source: the MessagePack specification; Fluentd's forward protocol, "Message Modes".
"""

from __future__ import annotations

import struct
from collections.abc import Mapping
from typing import Any

_FIXINT_LIMIT = 128
"""Integers from -32 up to this number, exclusive, need one byte."""


def pack(value: Any) -> bytes:
    """Encode a value that has only JSON types. Integers that do not fit into 64 bits become strings."""
    if value is None:
        return b"\xc0"
    if isinstance(value, bool):
        return b"\xc3" if value else b"\xc2"
    if isinstance(value, int):
        return _integer(value)
    if isinstance(value, float):
        return struct.pack(">Bd", 0xCB, value)
    if isinstance(value, str):
        data = value.encode("utf-8", "replace")
        return _head(len(data), 0xA0, 32, (0xD9, 0xDA, 0xDB)) + data
    if isinstance(value, Mapping):
        pairs = b"".join(pack(str(key)) + pack(each) for key, each in value.items())
        return _head(len(value), 0x80, 16, (0, 0xDE, 0xDF)) + pairs
    return _head(len(value), 0x90, 16, (0, 0xDC, 0xDD)) + b"".join(map(pack, value))


def _integer(value: int) -> bytes:
    if -32 <= value < _FIXINT_LIMIT:
        return struct.pack("b", value)
    if -(2**63) <= value < 2**63:
        return struct.pack(">Bq", 0xD3, value)
    return pack(str(value))


def _head(length: int, fixed_type: int, fixed_limit: int, type_bytes: tuple[int, int, int]) -> bytes:
    """The prefix of a value with this length.

    ``type_bytes``: the type bytes for lengths of one, two and four bytes; 0 if there is no such type.
    """
    if length < fixed_limit:
        return bytes([fixed_type | length])
    if type_bytes[0] and length < 2**8:
        return struct.pack(">BB", type_bytes[0], length)
    return struct.pack(">BH", type_bytes[1], length) if length < 2**16 else struct.pack(">BI", type_bytes[2], length)
