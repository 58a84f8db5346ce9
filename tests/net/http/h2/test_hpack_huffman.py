"""Our reading of the Huffman code against the hpack library's writing of it."""

from __future__ import annotations

import pytest
from hpack.huffman import HuffmanEncoder
from hpack.huffman_constants import REQUEST_CODES, REQUEST_CODES_LENGTH
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from meshd.net.http.h2 import hpack

MODERATE = settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.too_slow])
ENCODER = HuffmanEncoder(REQUEST_CODES, REQUEST_CODES_LENGTH)


@MODERATE
@given(st.binary(max_size=60))
def test_what_was_encoded_comes_back(text: bytes) -> None:
    assert hpack.decode(ENCODER.encode(text)) == text


def test_every_letter() -> None:
    text = bytes(range(256))
    assert hpack.decode(ENCODER.encode(text)) == text


@pytest.mark.parametrize(
    "data",
    [
        b"\xff",  # eight bits of padding
        b"\x1f\xff",  # "a", then more than a byte of padding
        b"\x18",  # "a", then zeros
        b"\xff\xff\xff\xff",  # EOS
        b"\xff\xff\xff\xfc",  # EOS, then zeros
        b"\xff\xff\xff\xfc\x1f",  # EOS, then "a"
    ],
)
def test_refused(data: bytes) -> None:
    with pytest.raises(ValueError, match="Huffman code"):
        hpack.decode(data)
