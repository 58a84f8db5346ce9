"""Our reading of the Huffman code against the hpack library's writing of it."""

from __future__ import annotations

import pytest
from hpack.exceptions import HPACKDecodingError
from hpack.huffman import HuffmanEncoder
from hpack.huffman_constants import REQUEST_CODES, REQUEST_CODES_LENGTH
from hpack.huffman_table import decode_huffman
from hypothesis import given
from hypothesis import strategies as st

from meshd.net.http.h2 import huffman
from tests.support.builders.strategies import MODERATE

ENCODER = HuffmanEncoder(REQUEST_CODES, REQUEST_CODES_LENGTH)


@MODERATE
@given(st.binary(max_size=60))
def test_what_was_encoded_comes_back(text: bytes) -> None:
    assert huffman.decode(ENCODER.encode(text)) == text


@MODERATE
@given(st.text(st.characters(min_codepoint=0x20, max_codepoint=0x7E), max_size=900).map(str.encode))
def test_printable_texts_come_back(text: bytes) -> None:
    assert huffman.decode(ENCODER.encode(text)) == text


@pytest.mark.parametrize("length", range(8))
def test_every_ending_means_the_same_as_for_the_library(length: int) -> None:
    """A letter has five bits here, so the last byte begins at every position of a word."""
    start = ENCODER.encode(b"a" * 8)[:length]
    for data in (start + middle + bytes((last,)) for middle in (b"", b"\xff") for last in range(256)):
        try:
            expected = decode_huffman(data)
        except HPACKDecodingError:
            with pytest.raises(ValueError, match="Huffman code"):
                huffman.decode(data)
        else:
            assert huffman.decode(data) == expected


def test_every_letter() -> None:
    text = bytes(range(256))
    assert huffman.decode(ENCODER.encode(text)) == text
    for letter in text:
        assert huffman.decode(ENCODER.encode(bytes((letter,)))) == bytes((letter,))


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
        huffman.decode(data)
