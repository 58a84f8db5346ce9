"""OTLP's bytes, read by the library that meshd does without."""

from __future__ import annotations

import pytest

from meshd.net.protobuf import InvalidMessage
from meshd.telemetry.collectors.otlp import encode_batch, encode_resource, read_rejection
from meshd.telemetry.tracing.encoding import Span, encode_otlp_span
from tests.support.fakes.telemetry import read_otlp

TRACE, ID = b"0af7651916cd43dd8448eb211c80319c", b"b7ad6b7169203331"


@pytest.mark.parametrize("length", [0, 1, 100, 115, 116, 117, 118, 119, 120, 127, 128, 200, 16384])
def test_values_of_every_length(length: int) -> None:
    tags = {"name": "x" * length, "n" * (length % 300 + 1): "é\udcff"}
    span = Span(TRACE, ID, b"", "n", client=False, started=1.0, ended=2.0, tags=tags)
    (decoded,) = read_otlp(encode_batch(encode_resource({"service.name": "s" * length}), [encode_otlp_span(span)]))
    assert decoded.tags == {"name": "x" * length, "n" * (length % 300 + 1): "é?"}
    assert (decoded.trace, decoded.id, decoded.service) == (TRACE.decode(), ID.decode(), "s" * length)


@pytest.mark.parametrize("data", [b"\x0a", b"\x0a\x05ab", b"\x0b", b"\x08", b"\xff" * 12, b"\x09abc"])
def test_what_is_no_message(data: bytes) -> None:
    with pytest.raises(InvalidMessage):
        read_rejection(data)
