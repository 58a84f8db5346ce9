"""Protocol buffers' bytes. What others read of them: ``tests/features/mixer/language/test_protobuf.py``, ``tests/telemetry/tracing``."""

from __future__ import annotations

import pytest

from meshd.net.protobuf import BYTES, FIXED64, VARINT, InvalidMessage, field, fixed64, integer_field, read, varint


def test_numbers() -> None:
    assert [varint(each) for each in (0, 127, 128, 300)] == [b"\0", b"\x7f", b"\x80\x01", b"\xac\x02"]
    assert varint(-1) == b"\xff" * 9 + b"\x01"


def test_what_is_written_is_read() -> None:
    written = integer_field(1, 300) + integer_field(4, 0) + field(2, b"ab") + fixed64(3, 1)
    assert list(read(written)) == [(1, VARINT, 300), (2, BYTES, b"ab"), (3, FIXED64, b"\x01" + b"\0" * 7)]


@pytest.mark.parametrize("data", [b"\x0a", b"\x0a\x05ab", b"\x0b", b"\x08", b"\xff" * 12, b"\x09abc"])
def test_what_is_no_message(data: bytes) -> None:
    with pytest.raises(InvalidMessage):
        list(read(data))
