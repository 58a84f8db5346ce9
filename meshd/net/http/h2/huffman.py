"""Reads the Huffman code of HPACK (RFC 7541 section 5.2 and appendix B). Pure.

meshd never sends this code. Plain strings save time on both sides and need only a few more bytes.

The code is canonical, so it is defined by the lengths of its words: the words are numbered in the order of their
length, and then of their symbol. DEFLATE defines its codes in the same way (RFC 1951 section 3.2.2), so zlib can read
the text as the content of a block. DEFLATE allows words of up to 15 bits. These include all printable ASCII letters
except the backslash. All longer words begin with 15 one bits, and this word gets the meaning "end of block".

An automaton reads the other texts, half a byte at a time. Its state is the bits of an incomplete word. All words have
at least five bits, so a step gives at most one letter.
"""

from __future__ import annotations

import zlib
from functools import cache
from typing import Final

_BY_LENGTH: Final = {
    5: b"012aceiost",
    6: b" %-./3456789=A_bdfghlmnpru",
    7: b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz",
    8: b"&*,;XZ",
    10: b'!"()?',
    11: b"'+|",
    12: b"#>",
    13: b"\x00$@[]~",
    14: b"^}",
    15: b"<`{",
    19: b"\\\xc3\xd0",
    20: b"\x80\x82\x83\xa2\xb8\xc2\xe0\xe2",
    21: b"\x99\xa1\xa7\xac\xb0\xb1\xb3\xd1\xd8\xd9\xe3\xe5\xe6",
    22: b"\x81\x84\x85\x86\x88\x92\x9a\x9c\xa0\xa3\xa4\xa9\xaa\xad\xb2\xb5\xb9\xba\xbb\xbd\xbe\xc4\xc6\xe4\xe8\xe9",
    23: b"\x01\x87\x89\x8a\x8b\x8c\x8d\x8f\x93\x95\x96\x97\x98\x9b\x9d\x9e\xa5\xa6\xa8\xae\xaf\xb4\xb6\xb7\xbc\xbf"
    b"\xc5\xe7\xef",
    24: b"\t\x8e\x90\x91\x94\x9f\xab\xce\xd7\xe1\xec\xed",
    25: b"\xc7\xcf\xea\xeb",
    26: b"\xc0\xc1\xc8\xc9\xca\xcd\xd2\xd5\xda\xdb\xee\xf0\xf2\xf3\xff",
    27: b"\xcb\xcc\xd3\xd4\xd6\xdd\xde\xdf\xf1\xf4\xf5\xf6\xf7\xf8\xfa\xfb\xfc\xfd\xfe",
    28: b"\x02\x03\x04\x05\x06\x07\x08\x0b\x0c\x0e\x0f\x10\x11\x12\x13\x14\x15\x17\x18\x19\x1a\x1b\x1c\x1d\x1e\x1f"
    b"\x7f\xdc\xf9",
    30: b"\n\r\x16",
}
"""The symbols by the length of their words. The last word of 30 bits, all ones, is EOS, which is not allowed in a text."""
_MAX_PADDING_BITS: Final = 7
_MAX_DEFLATE_BITS: Final = 15
_LENGTHS: Final = bytes(
    [length for _, length in sorted((symbol, length) for length, symbols in _BY_LENGTH.items() for symbol in symbols)]
)
"""The bits of the word, by symbol."""
_REVERSED_BITS: Final = bytes([int(f"{byte:08b}"[::-1], 2) for byte in range(256)])
"""DEFLATE fills a byte from its lowest bit, and HPACK from its highest."""
_BLOCK_END: Final = b"\xff\x7f"
"""15 one bits and a zero. They end the block only if the bits after the last letter of the text are all ones."""


def _block_start() -> bytes:
    """The header of a DEFLATE block with the words of up to 15 bits (RFC 1951 section 3.2.7)."""

    def number(value: int, size: int) -> str:
        return f"{value:0{size}b}"[::-1]

    # The last block has its own codes: 257 words for letters and the end, and one for distances.
    bits = number(1, 1) + number(2, 2) + number(0, 5) + number(0, 5) + number(19 - 4, 4)
    # Each of the lengths 0 to 15 is written as a word of four bits, and the three symbols for repetition are not used.
    bits += number(0, 3) * 3 + number(4, 3) * 16
    lengths = [length if length <= _MAX_DEFLATE_BITS else 0 for length in _LENGTHS]
    bits += "".join([f"{length:04b}" for length in (*lengths, _MAX_DEFLATE_BITS, 0)])
    # The text must begin at a whole byte. An empty block with the fixed code adds ten bits.
    while len(bits) % 8:
        bits = number(0, 1) + number(1, 2) + number(0, 7) + bits
    return int(bits[::-1], 2).to_bytes(len(bits) // 8, "little")


_INFLATER: Final = zlib.decompressobj(-9)
"""Has read the header of the block. Only its copies read texts."""
_INFLATER.decompress(_block_start())


def decode(data: bytes) -> bytes:
    """Decode a text.

    Raises:
        ValueError: it contains EOS, or ends with anything except up to seven one bits.
    """
    inflater = _INFLATER.copy()
    text = inflater.decompress(data.translate(_REVERSED_BITS) + _BLOCK_END)
    # With up to six bits of padding, the end of the block is in the last byte. With seven it is in the byte before, but
    # also with a padding that is too long.
    if inflater.eof and (
        not inflater.unused_data or sum(text.translate(_LENGTHS)) + _MAX_PADDING_BITS == 8 * len(data)
    ):
        return text
    return _decode_any(data)


def _decode_any(data: bytes) -> bytes:
    state = _automaton()
    letters: list[bytes] = []
    try:
        for digit in data.hex():
            state, letter = state[digit]
            letters.append(letter)
        state[_END]
    except KeyError:
        raise ValueError("the Huffman code is invalid") from None
    return b"".join(letters)


_END: Final = ""
"""Marks the end of the input."""

_State = dict[str, tuple["_State", bytes]]
"""For each hexadecimal digit: the next state, and the completed letter, or b"". Invalid digits are missing."""


def _code_words() -> dict[tuple[int, int], bytes]:
    """The letters by (bits, word)."""
    words: dict[tuple[int, int], bytes] = {}
    word = before = 0
    for length, symbols in _BY_LENGTH.items():
        word <<= length - before
        before = length
        for symbol in symbols:
            words[length, word] = bytes((symbol,))
            word += 1
    return words


@cache
def _automaton() -> _State:
    words = _code_words()
    starts = {(length - cut, word >> cut) for length, word in words for cut in range(1, length + 1)}
    states: dict[tuple[int, int], _State] = {start: {} for start in starts}
    for (length, bits), state in states.items():
        for digit in range(16):
            prefix, letter = (length, bits), b""
            for shift in (3, 2, 1, 0):
                prefix = (prefix[0] + 1, prefix[1] << 1 | digit >> shift & 1)
                if prefix in words:
                    letter, prefix = words[prefix], (0, 0)
            if prefix in states:
                state[f"{digit:x}"] = states[prefix], letter
        if length <= _MAX_PADDING_BITS and bits == (1 << length) - 1:
            state[_END] = state, b""
    return states[0, 0]
