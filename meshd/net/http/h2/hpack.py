r"""HPACK, the header compression of HTTP/2 (RFC 7541): decoder, encoder and static table. Pure.

*Decoder.* The peer controls the content of the table, up to ``TABLE_SIZE``. A field object is created and checked
when it arrives as a literal. Later references return the same object.

*Encoder.* Header lists are given as ``Headers``, with the pseudo-headers first. A line enters the table when it is
sent for the second time. So repeated lines need only a byte or two, and unique ones (ids, dates, most paths) do not
push useful lines out.

Secrets never enter the encoder's table, and are marked so that later proxies do not add them to their tables either
(RFC 7541 section 7.1.3). Otherwise another user of the same compressed connection could guess them. Secrets are
recognised by their names, or by a tab instead of the space: ``name:\tvalue``.
"""

from __future__ import annotations

from typing import Final

from meshd.caches import put_or_reset
from meshd.net.http.h2 import huffman
from meshd.net.http.h2.frames import COMPRESSION_ERROR, H2Error
from meshd.net.http.h2.heads import MIN_INDEXED_COOKIE_SIZE, OVERHEAD, SECRETS, Field
from meshd.net.http.headers import Headers, value_of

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

FIELDS: Final = [Field(name, value) for name, value in _STATIC_TABLE]
"""The static table. The first entry has the number 1."""
NAMES: Final = {name: number for number, (name, _) in reversed(list(enumerate(_STATIC_TABLE, 1)))}
"""The lowest number for each name."""
FIRST_DYNAMIC: Final = 62

NEVER_INDEXED: Final = 0x10
"""The first byte of a literal that must not enter any table, here or on later connections (RFC 7541 section 6.2.3)."""

TABLE_SIZE: Final = 4096
"""Bytes of the dynamic table in both directions: the default for all peers (RFC 9113 section 6.5.2). meshd never offers
more."""

_BYTES: Final = [bytes((byte,)) for byte in range(256)]


def encode_integer(number: int, first: int, prefix_mask: int) -> bytes:
    """Encode a number (RFC 7541 section 5.1).

    Args:
        number: Not negative.
        first: The bits of the first byte that show the kind of the number.
        prefix_mask: The bits of the first byte that belong to the number, all set to one.
    """
    if number < prefix_mask:
        return _BYTES[first | number]
    if number - prefix_mask <= 0x7F:
        return _BYTES[first | prefix_mask] + _BYTES[number - prefix_mask]
    rest = number - prefix_mask
    out = [first | prefix_mask]
    while rest > 0x7F:
        out.append(rest & 0x7F | 0x80)
        rest >>= 7
    out.append(rest)
    return bytes(out)


_MAX_INTEGER_BYTES: Final = 4
"""Maximum bytes of a number after the first one: 28 bits, which is more than any length or table here."""


class HpackDecoder:
    """The table of the peer.

    Args:
        max_list: Maximum bytes of a header list, including the overhead of each field
            (SETTINGS_MAX_HEADER_LIST_SIZE).
    """

    __slots__ = ("_fields", "_max_size", "_offset", "_oldest", "_size", "max_list")

    def __init__(self, max_list: int) -> None:
        self.max_list = max_list
        # The newest field of the table is last.
        self._fields: list[Field] = []
        self._oldest = 0
        self._size = 0
        self._max_size = TABLE_SIZE
        self._offset = 0

    def decode(self, block: bytes) -> list[Field] | None:
        """Decode a whole block.

        Returns:
            The fields. None when they exceed ``max_list``. The table is up to date in this case too, so the connection
            can continue.

        Raises:
            H2Error: the block cannot be decoded, and neither can any later one.
        """
        fields: list[Field] = []
        left = self.max_list
        offset, size = 0, len(block)
        try:
            while offset < size:
                first = block[offset]
                offset += 1
                if 0x80 < first < 0xFF:
                    field = self._entry(first - 0x80)
                else:
                    self._offset = offset
                    if first == 0xFF:
                        field = self._entry(self._read_integer(block, 0x7F))
                    elif 0x40 <= first < 0x80 or first < 0x20:
                        field = self._literal(block, first)
                    elif first == 0x80 or fields:
                        raise _compression_error(
                            "a header block has an invalid field, or changes the table size after its beginning"
                        )
                    else:
                        self._resize(self._read_integer(block, 0x1F) if first == 0x3F else first & 0x1F)
                        offset = self._offset
                        continue
                    offset = self._offset
                left -= field.size
                if left >= 0:
                    fields.append(field)
        except IndexError:
            raise _compression_error("a header block is incomplete") from None
        return fields if left >= 0 else None

    def _entry(self, number: int) -> Field:
        if number < FIRST_DYNAMIC:
            return FIELDS[number - 1]
        # The newest field has the lowest number.
        index = len(self._fields) - 1 + FIRST_DYNAMIC - number
        if index < self._oldest:
            raise _compression_error("a header block refers to a missing table entry")
        return self._fields[index]

    def _literal(self, block: bytes, first: int) -> Field:
        prefix_mask = 0x3F if first & 0x40 else 0x0F
        number = first & prefix_mask
        if number == prefix_mask:
            number = self._read_integer(block, number)
        name = self._entry(number).name if number else self._string(block)
        field = Field(name, self._string(block), secret=first & 0xF0 == NEVER_INDEXED)
        if first & 0x40:
            self._fields.append(field)
            self._size += field.size
            self._evict()
        return field

    def _string(self, block: bytes) -> bytes:
        """Read a string (RFC 7541 section 5.2)."""
        first = block[self._offset]
        self._offset += 1
        length = first & 0x7F
        if length == 0x7F:
            length = self._read_integer(block, length)
        start = self._offset
        self._offset = end = start + length
        if end > len(block):
            raise _compression_error("a header block ends inside a string")
        if first < 0x80:
            return block[start:end]
        try:
            return huffman.decode(block[start:end])
        except ValueError:
            raise _compression_error("a string has an invalid Huffman code") from None

    def _read_integer(self, block: bytes, number: int) -> int:
        """Read the rest of a number that did not fit into its first byte (RFC 7541 section 5.1)."""
        for shift in range(0, 7 * _MAX_INTEGER_BYTES, 7):
            digit = block[self._offset]
            self._offset += 1
            number += (digit & 0x7F) << shift
            if digit < 0x80:
                return number
        raise _compression_error("a number in a header block is too long")

    def _evict(self) -> None:
        fields = self._fields
        while self._size > self._max_size:
            self._size -= fields[self._oldest].size
            # The list is shortened only sometimes, but the field must be released now.
            fields[self._oldest] = FIELDS[0]
            self._oldest += 1
        if self._oldest > TABLE_SIZE // OVERHEAD:
            self._fields = fields[self._oldest :]
            self._oldest = 0

    def _resize(self, size: int) -> None:
        if size > TABLE_SIZE:
            raise _compression_error("the peer wants a larger header table than was offered")
        self._max_size = size
        self._evict()


def _compression_error(problem: str) -> H2Error:
    return H2Error(f"header compression: {problem}", code=COMPRESSION_ERROR)


MAX_SEEN_LINES: Final = 64
"""Maximum number of remembered lines that were sent once, and of names. Then all are forgotten."""
MAX_SEEN_LINE_SIZE: Final = 1024
"""Maximum bytes of a remembered line: a quarter of the table."""

_TAB: Final = 0x09
_INDEXED: Final = 0x80
_INCREMENTAL_INDEXING: Final = 0x40
_RESIZE: Final = 0x20
_INDEXED_FIELDS: Final = [
    encode_integer(number, _INDEXED, 0x7F) for number in range(FIRST_DYNAMIC + TABLE_SIZE // OVERHEAD)
]
_STATIC_LINES: Final = {b"%b: %b" % field: -number for number, field in enumerate(_STATIC_TABLE, 1) if field[1]}
"""The lines of the static table, with their numbers as negative values."""


class HpackEncoder:
    """The table for sent headers, of which the peer has a copy."""

    __slots__ = ("_added", "_lines", "_max_size", "_names", "_positions", "_resized", "_seen", "_size")

    def __init__(self) -> None:
        # The newest line of the table is last.
        self._lines: list[tuple[bytes, int]] = []
        self._size = 0
        self._max_size = TABLE_SIZE
        self._added = 0
        self._positions = dict(_STATIC_LINES)
        self._resized: list[int] = []
        self._seen: set[bytes] = set()
        self._names: dict[bytes, bytes] = {}

    def resize(self, size: int) -> None:
        """The peer's SETTINGS_HEADER_TABLE_SIZE has arrived. Larger values than the default are not used."""
        size = min(size, TABLE_SIZE)
        if size != self._max_size:
            self._max_size = size
            self._evict()
            # After several changes, the smallest and the last size must be sent (RFC 7541 section 4.2).
            self._resized = list(dict.fromkeys((min([size, *self._resized]), size)))

    def encode(self, headers: Headers) -> bytes:
        """Encode a header list."""
        pieces: list[bytes] = []
        if self._resized:
            pieces = [encode_integer(size, _RESIZE, 0x1F) for size in self._resized]
            self._resized.clear()
        positions = self._positions
        for index, line in enumerate(headers.lines):
            position = positions.get(line)
            if position is None:
                pieces.append(self._literal(headers.names[index], line))
            else:
                # The newest line has the lowest number.
                pieces.append(_INDEXED_FIELDS[-position if position < 0 else FIRST_DYNAMIC + self._added - position])
        return b"".join(pieces)

    def _literal(self, name: bytes, line: bytes) -> bytes:
        """Encode a line that is not in the table. It is added if it was sent before and is not a secret."""
        value = value_of(line, name)
        secret = len(value) > 0 and line[len(name) + 1] == _TAB
        start = self._names.get(name) or self._cache_name(name)
        size = len(value)
        if secret or start[0] & NEVER_INDEXED or (size < MIN_INDEXED_COOKIE_SIZE and start == _COOKIE):
            start = _BYTES[start[0] | NEVER_INDEXED] + start[1:]
        elif line in self._seen:
            self._seen.discard(line)
            self._add(line, len(name) + size + OVERHEAD)
            start = _literal_prefix(name, _INCREMENTAL_INDEXING, 0x3F)
        elif len(line) <= MAX_SEEN_LINE_SIZE:
            if len(self._seen) >= MAX_SEEN_LINES:
                self._seen.clear()
            self._seen.add(line)
        return b"%b%b%b" % (start, encode_integer(size, 0, 0x7F), value)

    def _cache_name(self, name: bytes) -> bytes:
        """The beginning of a literal with this name."""
        start = _literal_prefix(name, NEVER_INDEXED if name in SECRETS else 0, 0x0F)
        if len(name) <= MAX_SEEN_LINE_SIZE:
            put_or_reset(self._names, name, start, MAX_SEEN_LINES)
        return start

    def _add(self, line: bytes, size: int) -> None:
        self._added += 1
        self._positions[line] = self._added
        self._lines.append((line, size))
        self._size += size
        self._evict()

    def _evict(self) -> None:
        while self._size > self._max_size:
            line, size = self._lines.pop(0)
            del self._positions[line]
            self._size -= size


def _literal_prefix(name: bytes, first: int, prefix_mask: int) -> bytes:
    """A literal up to its value."""
    number = NAMES.get(name, 0)
    start = encode_integer(number, first, prefix_mask)
    return start if number else start + encode_integer(len(name), 0, 0x7F) + name


_COOKIE: Final = _literal_prefix(b"cookie", 0, 0x0F)
