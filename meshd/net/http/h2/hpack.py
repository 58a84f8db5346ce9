r"""HPACK, the header compression of HTTP/2 (RFC 7541): decoder, encoder, static table and Huffman code. Pure.

*Huffman code.* meshd reads this code, but never sends it. Plain strings save time on both sides and need only a few
more bytes, once, because repeated fields are sent as a number. The code is canonical, so it is defined by the lengths
of its words: the words are numbered in the order of their length, and then of their symbol. This module creates an
automaton that reads half a byte at a time. The state of the automaton is the bits of an incomplete word. All words
have at least five bits, so a step gives at most one letter.

*Decoder.* The peer controls the content of the table, up to ``TABLE_SIZE``. A field object is created and checked
when it arrives as a literal. Later references return the same object. Some peers repeat literals without adding them
to the table (mostly credentials), and whole blocks repeat while the table does not change. The decoder caches both.
The caches are limited and only affect speed.

*Encoder.* Header lists are given as lines as in ``Headers``, pseudo-headers first. A line enters the table when it is
sent for the second time. So repeated lines need only a byte or two, and unique ones (ids, dates, most paths) do not
push useful lines out.

Secrets never enter the encoder's table, and are marked so that later proxies do not add them to their tables either
(RFC 7541 section 7.1.3). Otherwise another user of the same compressed connection could guess them. Secrets are
recognised by their names, or by a tab instead of the space: ``name:\tvalue``.
"""

from __future__ import annotations

from typing import Final

from meshd.net.http.h2.frames import COMPRESSION_ERROR, H2Error
from meshd.net.http.h2.heads import OVERHEAD, SECRETS, SHORT_COOKIE, Field

# The static table of HPACK (RFC 7541 appendix A), and the encoding of numbers.

_STATIC_TABLE: Final = (
    (b":authority", b""),
    (b":method", b"GET"),
    (b":method", b"POST"),
    (b":path", b"/"),
    (b":path", b"/index.html"),
    (b":scheme", b"http"),
    (b":scheme", b"https"),
    (b":status", b"200"),
    (b":status", b"204"),
    (b":status", b"206"),
    (b":status", b"304"),
    (b":status", b"400"),
    (b":status", b"404"),
    (b":status", b"500"),
    (b"accept-charset", b""),
    (b"accept-encoding", b"gzip, deflate"),
    *(
        (name, b"")
        for name in (
            b"accept-language accept-ranges accept access-control-allow-origin age allow authorization cache-control "
            b"content-disposition content-encoding content-language content-length content-location content-range "
            b"content-type cookie date etag expect expires from host if-match if-modified-since if-none-match if-range "
            b"if-unmodified-since last-modified link location max-forwards proxy-authenticate proxy-authorization range "
            b"referer refresh retry-after server set-cookie strict-transport-security transfer-encoding user-agent vary "
            b"via www-authenticate"
        ).split()
    ),
)

FIELDS: Final = tuple(Field(name, value) for name, value in _STATIC_TABLE)
"""The static table. The first entry has the number 1."""
NUMBERS: Final = {field: number for number, field in enumerate(_STATIC_TABLE, 1)}
NAMES: Final = {name: number for number, (name, _) in reversed(list(enumerate(_STATIC_TABLE, 1)))}
"""The lowest number for each name."""
FIRST_DYNAMIC: Final = len(_STATIC_TABLE) + 1

NEVER_KEPT: Final = 0x10
"""The first byte of a literal that must not enter any table, here or on later connections (RFC 7541 section 6.2.3)."""

TABLE_SIZE: Final = 4096
"""Bytes of the dynamic table in both directions: the default for all peers (RFC 9113 section 6.5.2). meshd never offers
more."""


def integer(number: int, first: int, most: int) -> bytes:
    """Encode a number (RFC 7541 section 5.1).

    Args:
        number: Not negative.
        first: The bits of the first byte that show the kind of the number.
        most: The bits of the first byte that belong to the number, all set to one.
    """
    if number < most:
        return bytes((first | number,))
    rest = number - most
    out = [first | most]
    while rest > 0x7F:
        out.append(rest & 0x7F | 0x80)
        rest >>= 7
    out.append(rest)
    return bytes(out)


# Decodes the Huffman code of HPACK (RFC 7541 section 5.2 and appendix B).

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
_LONGEST_PADDING: Final = 7
_END: Final = ""
"""Marks the end of the input."""


_State = dict[str, tuple["_State", bytes]]
"""For each hexadecimal digit: the next state, and the completed letter, or b"". Invalid digits are missing."""


def _words() -> dict[tuple[int, int], bytes]:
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


def _automaton() -> _State:
    words = _words()
    starts = {(length - cut, word >> cut) for length, word in words for cut in range(1, length + 1)}
    states: dict[tuple[int, int], _State] = {start: {} for start in starts}
    for (length, bits), state in states.items():
        for digit in range(16):
            at, letter = (length, bits), b""
            for shift in (3, 2, 1, 0):
                at = (at[0] + 1, at[1] << 1 | digit >> shift & 1)
                if at in words:
                    letter, at = words[at], (0, 0)
            if at in states:
                state[f"{digit:x}"] = states[at], letter
        if length <= _LONGEST_PADDING and bits == (1 << length) - 1:
            state[_END] = state, b""
    return states[0, 0]


_START: Final = _automaton()


def decode(data: bytes) -> bytes:
    """Decode a text.

    Raises:
        ValueError: it contains EOS, or ends with anything except up to seven one bits.
    """
    state = _START
    letters: list[bytes] = []
    append = letters.append
    try:
        for digit in data.hex():
            state, letter = state[digit]
            append(letter)
        state[_END]
    except KeyError:
        raise ValueError("the Huffman code is invalid") from None
    return b"".join(letters)


# Decodes header blocks (RFC 7541). Each connection has one decoder.

MOST_REMEMBERED: Final = 32
"""Maximum number of cached literals, and of cached blocks. Then the cache is cleared."""
LONGEST_REMEMBERED: Final = 512
"""Maximum bytes of a cached literal or block. With the number above, a malicious peer can fill 16 KiB with literals and
the same with their fields, and 128 KiB with blocks that contain a reference in every byte. Normal peers need a
hundredth of that."""
_MOST_DIGITS: Final = 4
"""Maximum bytes of a number after the first one: 28 bits, which is more than any length or table here."""


class HpackDecoder:
    """The table of the peer.

    Args:
        max_list: Maximum bytes of a header list, including the overhead of each field
            (SETTINGS_MAX_HEADER_LIST_SIZE).
    """

    __slots__ = ("_blocks", "_fields", "_literals", "_max_size", "_news", "_size", "max_list")

    def __init__(self, max_list: int) -> None:
        self.max_list = max_list
        # The whole mutable state: the table with the newest field last, its size and limit; the cached literals; and
        # the cached blocks, which are valid while the table does not change.
        self._fields: list[Field] = []
        self._size = 0
        self._max_size = TABLE_SIZE
        self._literals: dict[bytes, Field] = {}
        self._blocks: dict[bytes, list[Field]] = {}
        self._news = False
        """Whether the current block has changed the table, or has a literal that is not cached."""

    def decode(self, block: bytes) -> list[Field] | None:
        """Decode a whole block.

        Returns:
            The fields, in a list that must not be changed, because an equal block returns it again. None when they
            exceed
            ``max_list``. The table is up to date in this case too, so the connection can continue.

        Raises:
            H2Error: the block cannot be decoded, and neither can any later one.
        """
        known = self._blocks.get(block)
        if known is not None:
            return known
        self._news = False
        fields: list[Field] = []
        append = fields.append
        left = self.max_list
        at, size = 0, len(block)
        try:
            while at < size:
                first = block[at]
                if first > 0x80:
                    at += 1
                    number = first - 0x80
                    if number == 0x7F:
                        number, at = _more(block, at, number)
                    # The newest field has the lowest number.
                    field = FIELDS[number - 1] if number < FIRST_DYNAMIC else self._fields[FIRST_DYNAMIC - 1 - number]
                elif first & 0x40 or first < 0x20:
                    field, at = self._literal(block, at)
                elif first == 0x80 or fields:
                    raise _broken("a header block has an invalid field, or changes the table size after its beginning")
                else:
                    at = self._resize(block, at)
                    continue
                left -= field.size
                if left >= 0:
                    append(field)
        except IndexError:
            raise _broken("a header block is incomplete, or refers to a missing table entry") from None
        if left < 0:
            return None
        if not self._news and size <= LONGEST_REMEMBERED:
            if len(self._blocks) >= MOST_REMEMBERED:
                self._blocks.clear()
            self._blocks[block] = fields
        return fields

    def _literal(self, block: bytes, start: int) -> tuple[Field, int]:
        first = block[start]
        most = 0x3F if first & 0x40 else 0x0F
        number = first & most
        name_at = start + 1
        if number == most:
            number, name_at = _more(block, name_at, number)
        value_at = name_at if number else _skip(block, name_at)
        end = _skip(block, value_at)
        # References to the dynamic table have another meaning after each change.
        raw = block[start:end] if number < FIRST_DYNAMIC and end - start <= LONGEST_REMEMBERED else b""
        field = self._literals.get(raw)
        if field is None:
            self._news = True
            if not number:
                name = _string(block, name_at)
            else:
                name = (FIELDS[number - 1] if number < FIRST_DYNAMIC else self._fields[FIRST_DYNAMIC - 1 - number]).name
            field = Field(name, _string(block, value_at), secret=first & 0xF0 == NEVER_KEPT)
            if raw:
                if len(self._literals) >= MOST_REMEMBERED:
                    self._literals.clear()
                self._literals[raw] = field
        if first & 0x40:
            self._add(field)
        return field, end

    def _add(self, field: Field) -> None:
        self._fields.append(field)
        self._size += field.size
        self._evict()
        self._news = True

    def _evict(self) -> None:
        self._blocks.clear()
        fields, gone = self._fields, 0
        while self._size > self._max_size:
            self._size -= fields[gone].size
            gone += 1
        del fields[:gone]

    def _resize(self, block: bytes, at: int) -> int:
        size = block[at] & 0x1F
        at += 1
        if size == 0x1F:
            size, at = _more(block, at, size)
        if size > TABLE_SIZE:
            raise _broken("the peer wants a larger header table than was offered")
        self._max_size = size
        self._evict()
        self._news = True
        return at


def _more(block: bytes, at: int, number: int) -> tuple[int, int]:
    """The rest of a number that did not fit into its first byte (RFC 7541 section 5.1), and the index after it."""
    for shift in range(0, 7 * _MOST_DIGITS, 7):
        digit = block[at]
        at += 1
        number += (digit & 0x7F) << shift
        if digit < 0x80:
            return number, at
    raise _broken("a number in a header block is too long")


def _measure(block: bytes, at: int) -> tuple[int, int]:
    """The start and the length of a string (RFC 7541 section 5.2)."""
    length = block[at] & 0x7F
    at += 1
    if length == 0x7F:
        length, at = _more(block, at, length)
    return at, length


def _skip(block: bytes, at: int) -> int:
    """The index after the string that begins here."""
    length = block[at] & 0x7F
    return at + 1 + length if length < 0x7F else sum(_measure(block, at))


def _string(block: bytes, at: int) -> bytes:
    """The string that begins here."""
    start, length = _measure(block, at)
    text = block[start : start + length]
    if len(text) < length:
        raise _broken("a header block ends inside a string")
    if block[at] & 0x80:
        try:
            return decode(text)
        except ValueError:
            raise _broken("a string has an invalid Huffman code") from None
    return text


def _broken(what: str) -> H2Error:
    return H2Error(f"header compression: {what}", code=COMPRESSION_ERROR)


# Encodes header blocks (RFC 7541). Each connection has one encoder.

MOST_SEEN: Final = 64
"""Maximum number of remembered lines that were sent once, and of names. Then all are forgotten."""
LONGEST_SEEN: Final = 1024
"""Maximum bytes of a remembered line: a quarter of the table."""
MOST_BLOCKS: Final = 16
LONGEST_BLOCK: Final = 2048
"""Maximum number and size of remembered header lists: 32 KiB for each connection."""

_INDEXED: Final = 0x80
_KEPT: Final = 0x40
_RESIZE: Final = 0x20
_NUMBERED: Final = tuple(integer(number, _INDEXED, 0x7F) for number in range(FIRST_DYNAMIC + TABLE_SIZE // OVERHEAD))
_SIZES: Final = tuple(bytes((size,)) for size in range(0x7F))
_STATIC_LINES: Final = {b"%b: %b" % field: _NUMBERED[number] for field, number in NUMBERS.items() if field[1]}
"""The lines of the static table."""


class HpackEncoder:
    """The table for sent headers, of which the peer has a copy."""

    __slots__ = ("_blocks", "_codes", "_lines", "_max_size", "_names", "_resized", "_seen", "_settled", "_size")

    def __init__(self) -> None:
        # The whole mutable state: the lines of the table with their sizes, the newest last, with the total size and its
        # limit; the encoded form of every line in a table; new table sizes that the peer does not know yet; and what
        # was sent before: single lines, the beginning of literals by name, and whole lists that can be sent again.
        self._lines: list[tuple[bytes, int]] = []
        self._size = 0
        self._max_size = TABLE_SIZE
        self._codes = dict(_STATIC_LINES)
        self._resized: list[int] = []
        self._seen: set[bytes] = set()
        self._names: dict[bytes, bytes] = {}
        self._blocks: dict[bytes, bytes] = {}
        self._settled = True
        """Whether all lines since this was last set will be encoded in the same way again."""

    def resize(self, size: int) -> None:
        """The peer's SETTINGS_HEADER_TABLE_SIZE has arrived. Larger values than the default are not used."""
        size = min(size, TABLE_SIZE)
        if size != self._max_size:
            self._max_size = size
            self._renumber()
            # After several changes, the smallest and the last size must be sent (RFC 7541 section 4.2).
            self._resized = list(dict.fromkeys((min([size, *self._resized]), size)))

    def encode(self, lines: bytes) -> bytes:
        """Encode a header list.

        Args:
            lines: ``name: value``, each with CR LF at the end, valid as in ``Headers``; pseudo-headers first.
        """
        known = self._blocks.get(lines)
        if known is not None:
            return known
        self._settled = True
        # In this order, because a literal may change the table, and thereby the encoding of later lines.
        codes, literal = self._codes.get, self._literal
        block = b"".join([codes(line) or literal(line) for line in lines[:-2].split(b"\r\n")])
        if self._resized:
            block = b"".join([integer(size, _RESIZE, 0x1F) for size in self._resized]) + block
            self._resized.clear()
        elif self._settled and len(lines) <= LONGEST_BLOCK:
            if len(self._blocks) >= MOST_BLOCKS:
                self._blocks.clear()
            self._blocks[lines] = block
        return block

    def _literal(self, line: bytes) -> bytes:
        """Encode a line that is not in the table. It is added if it was sent before and is not a secret."""
        name, found, value = line.partition(b": ")
        if not found or name.find(b":", 1) > 0:
            # Names from HTTP/1.1 may have upper-case letters; pseudo-headers never do.
            name, _, value = line.partition(b":")
        secret = value[:1] == b"\t"
        value = value.strip(b" \t")
        start = self._names.get(name) or self._learn(name)
        size = len(value)
        if secret or start[0] & NEVER_KEPT or (start == _COOKIE and size < SHORT_COOKIE):
            return b"%b%b%b" % (_never_kept(start), integer(size, 0, 0x7F), value)
        self._settled = False
        if line in self._seen:
            self._seen.discard(line)
            self._add(line, len(name) + size + OVERHEAD)
            return _begin(name.lower(), _KEPT, 0x3F) + integer(size, 0, 0x7F) + value
        if len(line) <= LONGEST_SEEN:
            if len(self._seen) >= MOST_SEEN:
                self._seen.clear()
            self._seen.add(line)
        return b"%b%b%b" % (start, _SIZES[size] if size < 0x7F else integer(size, 0, 0x7F), value)

    def _learn(self, name: bytes) -> bytes:
        """The beginning of a literal with this name, in any case."""
        lower = name.lower()
        start = _begin(lower, NEVER_KEPT if lower in SECRETS else 0, 0x0F)
        if len(self._names) >= MOST_SEEN:
            self._names.clear()
        if len(name) <= LONGEST_SEEN:
            self._names[name] = start
        return start

    def _add(self, line: bytes, size: int) -> None:
        self._lines.append((line, size))
        self._size += size
        self._renumber()

    def _renumber(self) -> None:
        """Remove old lines to stay within the limit, and renumber the rest: the newest line has the lowest number.

        This takes some microseconds, but the table changes rarely, and all lines in it are then sent faster.
        """
        lines, codes, gone = self._lines, self._codes, 0
        while self._size > self._max_size:
            line, size = lines[gone]
            codes.pop(line, None)
            self._size -= size
            gone += 1
        del lines[:gone]
        codes.update(zip([line for line, _ in reversed(lines)], _NUMBERED[FIRST_DYNAMIC:], strict=False))
        self._blocks.clear()


def _begin(name: bytes, first: int, most: int) -> bytes:
    """A literal up to its value."""
    number = NAMES.get(name, 0)
    start = integer(number, first, most)
    return start if number else start + integer(len(name), 0, 0x7F) + name


def _never_kept(start: bytes) -> bytes:
    """The same beginning for a secret."""
    return bytes((start[0] | NEVER_KEPT,)) + start[1:]


_COOKIE: Final = _begin(b"cookie", 0, 0x0F)
