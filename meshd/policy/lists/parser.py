"""Parses the text of a list of callers to an index of addresses, principals and other values. Pure.

People write lists in editors and spreadsheets, and copy them from other files. Therefore comments, quotes, further
columns, and the dashes and commas of YAML and JSON are not part of an entry. If a line has two possible meanings, it
is an error that explains the correct form.

*Addresses* (``BlocksBuilder``). Two blocks never overlap partly: one contains the other, or they are separate. Blocks within
others are removed. Then only the last block that starts before an address can contain it, and a binary search in
arrays of integers finds it.

*Principals and other values* (``ValuesBuilder``). The entries have the forms of an AuthorizationPolicy: ``value``,
``begin*``, ``*end``, and ``*`` for any text. Two prefixes never overlap partly: one contains the other, or they are
separate. If the longer ones are removed, a text can match only one of them.

If one entry is invalid, the whole list is rejected. Otherwise, the proxy would admit or refuse the wrong callers. The
reader is a generator, because a hundred thousand entries take a tenth of a second: other tasks can run whenever it
yields.
"""

from __future__ import annotations

import re
from array import array
from bisect import bisect_right
from collections.abc import Callable, Generator, Iterable, Iterator, MutableSequence, Sequence
from enum import Enum
from functools import lru_cache
from heapq import merge
from ipaddress import IPv6Network, ip_network
from typing import Any, Final, TypeVar

import attrs

from meshd.errors import ConfigError
from meshd.text import NotText, read_text
from meshd.units import MIB

T = TypeVar("T")
Steps = Generator[None, None, T]
"""Work that yields regularly and returns its result."""
Find = Callable[[Any], int]
"""Returns the line that contains a caller (an IP literal, or bytes); 0 if none does."""


class InvalidListEntry(ConfigError):
    """A text is not a valid entry.

    ``problem`` does not repeat the text, because it may come from the server of somebody else.
    """

    def __init__(self, text: str, problem: str) -> None:
        super().__init__(f"{text!r:.80} {problem}")
        self.problem = problem


class EntryType(Enum):
    """The type of the entries in a list."""

    ADDRESSES = "addresses"
    PRINCIPALS = "principals"
    VALUES = "values"
    """Any text, so only few entries can be recognized as invalid."""


_QUOTED: Final = re.compile(r'"((?:[^"]|"")*)"\s*,?\s*(?:#.*)?')
"""A value in quotes (RFC 4180), possibly followed by a comment."""
_MARKS: Final = re.compile("[#,;\t\"'\\- ]")
"""The characters that occur only in lines with more than an entry."""
_SEPARATOR: Final = re.compile(r"\"?sep=.\"?")
"""The line in a CSV file that defines the separator for Excel."""
_COMMENT: Final = re.compile(r"(?:^|\s)#.*")
_ADDRESS: Final = re.compile(r"\d+\.\d+\.\d+\.\d+(?:/\d+)?|[\da-fA-F]*:[\da-fA-F:.]*:[\da-fA-F:.]*(?:/\d+)?")
_HEADING: Final = re.compile(
    r"(?i)[a-z _-]*(?:\b|_)(?:ips?|ipv?[46]|addr|address(?:es)?|cidrs?|networks?|range|prefix(?:es)?|subnets?|"
    r"whitelist|principals?|identity)(?:\b|_)[a-z _-]*:?"
)
"""The heading of a column with addresses or principals."""
_PREFIX_HEADING: Final = re.compile(
    r"(?i)(?:(?:sub)?net(?:work)?[ _-]?)?(?:(?:prefix|mask|cidr)[ _-]?(?:len|length|bits|size)?|len|length|bits)"
)
_MASK: Final = re.compile(r"/\d{1,3}|255\.\d+\.\d+\.\d+")
_SPACED_MASK: Final = re.compile(rf"(\S+) +({_MASK.pattern})")
_PRINCIPAL: Final = re.compile(r"\*?[A-Za-z0-9._/-]*\*?")


def parse_line_entry(line: str, kind: EntryType) -> str:
    """The entry of a line; "" if it has none.

    Raises:
        InvalidListEntry: the line has two possible meanings.
    """
    line = line.strip()
    if not line or line[0] in "#;" or _SEPARATOR.fullmatch(line):
        return ""
    return _value(line) if kind is EntryType.VALUES else _first_column(line, kind)


def is_heading(entry: str, kind: EntryType) -> bool:
    """Tell whether the first entry of a list is a heading."""
    return kind in (EntryType.ADDRESSES, EntryType.PRINCIPALS) and _HEADING.fullmatch(entry) is not None


def read_principal(entry: str) -> str:
    """The form of a principal for comparisons.

    Raises:
        InvalidListEntry: the text is not a principal.
    """
    name = entry.removeprefix("spiffe://")
    if not name or not _PRINCIPAL.fullmatch(name):
        raise InvalidListEntry(entry, "is not a principal; expected cluster.local/ns/default/sa/frontend")
    return name


def _first_column(line: str, kind: EntryType) -> str:
    """The first column of a line whose entry cannot contain a comma."""
    if not _MARKS.search(line):
        return line
    first, second = _columns(line)
    if kind is not EntryType.ADDRESSES:
        return first
    if not second and (spaced := _SPACED_MASK.fullmatch(first)):
        first, second = spaced.groups()
    if _MASK.fullmatch(second) and "/" not in first:
        return f"{first}/{second.removeprefix('/')}"
    if _ADDRESS.fullmatch(second):
        raise InvalidListEntry(line, "has several addresses; write each on its own line, and a range as blocks")
    return first


def _columns(line: str) -> tuple[str, str]:
    """The first two columns."""
    first, second, *_ = *re.split("[,;\t]", line.strip().removeprefix("- ").partition("#")[0], maxsplit=2), ""
    return _strip_quotes(first), _strip_quotes(second)


class _NumberColumn:
    """Numbers after the addresses of a list, which can be prefix lengths, or ports or counts.

    A heading decides. Without one, a guess could admit or block whole networks, so the list is rejected if the numbers
    look like prefix lengths.
    """

    def __init__(self) -> None:
        self._heading = ""
        self._numbers = 0
        self._possible_prefixes = 0
        self._first_line = 0

    def read_heading(self, line: str) -> None:
        self._heading = _columns(line)[1]

    def complete(self, entry: str, line: str, line_number: int) -> str:
        """The entry of a line, with its prefix length if the heading announces one."""
        if entry == line or "/" in entry:
            return entry
        # Data tools write 24.0 in a column that has empty cells.
        number = _columns(line)[1].removesuffix(".0")
        if self._heading:
            return f"{entry}/{number}" if number and _PREFIX_HEADING.fullmatch(self._heading) else entry
        if not (number.isascii() and number.isdigit()):
            return entry
        is_ipv6, address, _ = read_block(entry)
        host_bits = (128 if is_ipv6 else 32) - int(number[:4])
        if host_bits:
            self._numbers += 1
        if host_bits > 0 and not address % (1 << host_bits):
            self._possible_prefixes += 1
            self._first_line = self._first_line or line_number
        return entry

    def errors(self) -> Iterator[str]:
        if self._first_line and 2 * self._possible_prefixes >= self._numbers:
            yield (
                f"line {self._first_line} has a number that may be a prefix length; write a block as 192.0.2.0/24, "
                "or begin the list with a heading such as address,prefix or address,count"
            )


def _strip_quotes(text: str) -> str:
    text = text.strip()
    return text[1:-1].strip() if len(text) > 1 and text[0] == text[-1] and text[0] in "\"'" else text


def _value(line: str) -> str:
    quoted = _QUOTED.fullmatch(line)
    if quoted is not None:
        return quoted[1].replace('""', '"')
    line = _COMMENT.sub("", line).rstrip(" \t,")
    if "," in line or "\t" in line or re.search(r";\S", line):
        # Taking the first column would be dangerous: the heading would become an entry, and a caller could use it as
        # its name.
        raise InvalidListEntry(
            line, 'may have several columns; keep only one, or write a value with commas in quotes, such as "a, b"'
        )
    return _strip_quotes(line)


# Finds the address block that contains an address, among hundreds of thousands.

ENTRIES_PER_STEP: Final = 200
"""The number of entries for one step of work: less than a millisecond, also for IPv6."""
MAX_CACHED_ADDRESSES: Final = 1024
"""The number of addresses whose result is cached, because every request of a connection needs it again."""
MAX_ADDRESS_LENGTH: Final = 64
"""The maximum number of characters in a key of the cache. No address is so long."""

_SIMPLE_IPV4: Final = re.compile(
    r"(0|[1-9]\d{0,2})\.(0|[1-9]\d{0,2})\.(0|[1-9]\d{0,2})\.(0|[1-9]\d{0,2})(?:/(\d\d?))?", re.ASCII
)
"""The form of almost all entries. The library for the others takes ten times as long."""
_PREFIX_BITS, _LINE_BITS = 8, 32
"""The number of bits after the address in a packed entry: the prefix length and the line."""

Block = tuple[bool, int, int]
"""Whether the block is IPv6, its first address, and its prefix length."""


def read_block(text: str) -> Block:
    """Read a block of addresses or a single address; bits after the prefix are ignored.

    Raises:
        InvalidListEntry: the text is not an address or a block.
    """
    match = _SIMPLE_IPV4.fullmatch(text)
    if match is not None:
        a, b, c, d, prefix = match.groups("32")
        one, two, three, four, bits = int(a), int(b), int(c), int(d), int(prefix)
        if one < 256 and two < 256 and three < 256 and four < 256 and bits <= 32:
            host_bits = 32 - bits
            return False, (one << 24 | two << 16 | three << 8 | four) >> host_bits << host_bits, bits
    try:
        network = ip_network(text.partition("%")[0] if "/" not in text else text, strict=False)
    except ValueError:
        raise InvalidListEntry(text, f"is not an IP address{_address_hint(text)}") from None
    first, bits = int(network.network_address), network.prefixlen
    if isinstance(network, IPv6Network):
        mapped = network.network_address.ipv4_mapped
        return (True, first, bits) if mapped is None or bits < 96 else (False, int(mapped), bits - 96)
    return False, first, bits


def _address_hint(text: str) -> str:
    if re.fullmatch(r"[\d.]+/\d+", text):
        return "; an IPv4 prefix has at most 32 bits, and each part of an address is at most 255"
    if re.fullmatch(r"\s*[\da-fA-F.:]+\s*-\s*[\da-fA-F.:]+\s*", text):
        return "; write a range as blocks, such as 192.0.2.0/25"
    if re.fullmatch(r"[\d.]+", text):
        return "; expected four numbers from 0 to 255 without leading zeros"
    return "; expected 192.0.2.7, 192.0.2.0/24 or 2001:db8::/32, and # before a comment"


class _Family:
    """The sorted blocks of IPv4 or of IPv6."""

    __slots__ = ("_first_addresses", "_lines", "_prefixes", "_width")

    def __init__(self, width: int) -> None:
        self._width = width
        # An IPv4 entry takes 9 bytes, an IPv6 entry about 60, because arrays cannot contain such long numbers.
        self._first_addresses: MutableSequence[int] = array("I") if width == 32 else []
        self._prefixes = array("B")
        self._lines = array("I")

    def fill(self, packed: Sequence[list[int]]) -> Iterator[None]:
        """Merge sorted lists step by step."""
        end = -1
        for done, entry in enumerate(merge(*packed)):
            if not done % ENTRIES_PER_STEP:
                yield
            first, prefix = entry >> _PREFIX_BITS + _LINE_BITS, entry >> _LINE_BITS & 0xFF
            if first > end:
                end = first + (1 << self._width - prefix) - 1
                self._first_addresses.append(first)
                self._prefixes.append(prefix)
                self._lines.append(entry & 0xFFFFFFFF)

    def find(self, number: int) -> int:
        index = bisect_right(self._first_addresses, number) - 1
        if index < 0 or number - self._first_addresses[index] >> self._width - self._prefixes[index]:
            return 0
        return self._lines[index]


class BlocksBuilder:
    """Collects blocks of addresses, and then makes them searchable."""

    def __init__(self) -> None:
        self._runs: tuple[list[list[int]], list[list[int]]] = ([[]], [[]])

    def add(self, text: str, line: int) -> None:
        """Add one entry.

        Raises:
            InvalidListEntry: the text is not a block.
        """
        is_ipv6, first, prefix = read_block(text)
        runs = self._runs[is_ipv6]
        runs[-1].append(first << _PREFIX_BITS + _LINE_BITS | prefix << _LINE_BITS | line)
        if len(runs[-1]) >= ENTRIES_PER_STEP:
            runs[-1].sort()
            runs.append([])

    def build(self) -> Steps[Find]:
        families = _Family(32), _Family(128)
        for family, runs in zip(families, self._runs, strict=True):
            runs[-1].sort()
            yield from family.fill(runs)

        @lru_cache(maxsize=MAX_CACHED_ADDRESSES)
        def find(address: str) -> int:
            try:
                is_ipv6, number, _ = read_block(address)
            except InvalidListEntry:
                return 0
            return 0 if "/" in address else families[is_ipv6].find(number)

        return lambda host: find(host.partition("%")[0][:MAX_ADDRESS_LENGTH])


# Finds the list entry that matches a text, among hundreds of thousands.

MAX_VALUE_SIZE = 4096
"""The maximum size of an entry in bytes. Only few servers accept longer headers."""


class _Prefixes:
    """A sorted list of prefixes."""

    __slots__ = ("_lines", "_texts")

    def __init__(self, lines: dict[bytes, int]) -> None:
        self._texts: list[bytes] = []
        self._lines: list[int] = []
        for text, line in sorted(lines.items()):
            if not self._texts or not text.startswith(self._texts[-1]):
                self._texts.append(text)
                self._lines.append(line)

    def find(self, text: bytes) -> int:
        index = bisect_right(self._texts, text) - 1
        return self._lines[index] if index >= 0 and text.startswith(self._texts[index]) else 0


class ValuesBuilder:
    """Collects values, and then makes them searchable."""

    def __init__(self) -> None:
        self._exact: dict[bytes, int] = {}
        self._by_prefix: dict[bytes, int] = {}
        self._by_reversed_suffix: dict[bytes, int] = {}

    def add(self, text: str, line: int) -> None:
        """Add one entry.

        Raises:
            InvalidListEntry: no value can match the text.
        """
        value = text.encode("utf-8", "surrogateescape")
        if len(value) > MAX_VALUE_SIZE:
            raise InvalidListEntry(text, f"has {len(value)} bytes, more than {MAX_VALUE_SIZE}")
        if not text.isprintable():
            raise InvalidListEntry(text, "has characters that are not printable")
        if value.endswith(b"*"):
            self._by_prefix.setdefault(value[:-1], line)
        elif value.startswith(b"*"):
            self._by_reversed_suffix.setdefault(value[:0:-1], line)
        else:
            self._exact.setdefault(value, line)

    def build(self) -> Steps[Find]:
        yield
        exact, prefixes, suffixes = self._exact, _Prefixes(self._by_prefix), _Prefixes(self._by_reversed_suffix)
        if not (self._by_prefix or self._by_reversed_suffix):
            return lambda value: exact.get(value, 0)
        return lambda value: exact.get(value) or prefixes.find(value) or suffixes.find(value[::-1])


# Reads a whole list and makes it searchable.

MAX_LIST_SIZE: Final = 16 * MIB
"""The maximum size of a list in bytes. It is enough for half a million entries with comments."""
MAX_ENTRIES: Final = 500_000
"""The maximum number of entries. The longest published lists of addresses have about 200,000."""
MAX_REPORTED_LINES: Final = 3
"""The maximum number of invalid lines in an error."""


@attrs.frozen(eq=False)
class SearchableList:
    """A searchable list. ``entries``: the number of its entries."""

    find: Find
    entries: int
    skipped: str = attrs.field(default="", kw_only=True)
    """The lines of a password file that cannot be used. Other lists are rejected instead."""


Reader = Callable[[bytes], Steps[SearchableList]]
"""Converts the content of a list to a searchable one. May raise ``ConfigError`` if the content is invalid."""


def decode_list(data: bytes) -> str:
    """The text of a list. Raises ``ConfigError`` if it is too large or is not text."""
    if len(data) > MAX_LIST_SIZE:
        raise ConfigError(f"has more than {MAX_LIST_SIZE // MIB} MiB")
    try:
        return read_text(data)
    except NotText as error:
        raise ConfigError(f"line {error.position[0]}: {error}") from error


def read_list(data: bytes, kind: EntryType, *, quote_entries: bool = True) -> Steps[SearchableList]:
    """Read the content of a list.

    Args:
        data: The whole content.
        kind: The type of the entries.
        quote_entries: Whether errors may repeat invalid text. This must be False for lists from a URL: a person who can
            write a URL must not be able to read its content. Values can be keys, so errors never repeat them.

    Raises:
        ConfigError: the list is invalid. The error names the first invalid lines.
    """
    text = decode_list(data)
    if not text.strip():
        # A failed export can create an empty file. It must not change who is admitted.
        raise ConfigError("is empty; a list without entries must contain a comment")
    if text[:1024].lstrip().startswith("<"):
        raise ConfigError("is a web page or XML, not a list")
    if text[:1024].lstrip().startswith(("{", "[")) and kind is EntryType.VALUES:
        raise ConfigError("is JSON; write one entry on each line instead")
    return (yield from _read(numbered_lines(text), kind, quote_entries=quote_entries))


def read_entries(entries: Iterable[str], kind: EntryType) -> SearchableList:
    """Read the entries of a resource; their numbers from 1 are their lines.

    Raises:
        ConfigError: an entry is invalid.
    """
    return run_all_steps(_read(enumerate(entries, 1), kind, is_inline=True))


def run_all_steps(steps: Steps[T]) -> T:
    """Run all steps without a pause and return the result."""
    while True:
        try:
            next(steps)
        except StopIteration as done:
            result: T = done.value
            return result


def numbered_lines(text: str) -> Iterator[tuple[int, str]]:
    """The lines with their numbers, one at a time, because a complete list would block the proxy too long."""
    number, start = 0, 0
    while start < len(text):
        end = text.find("\n", start)
        end = len(text) if end < 0 else end
        number += 1
        yield number, text[start:end]
        start = end + 1


def _read(
    lines: Iterable[tuple[int, str]], kind: EntryType, *, is_inline: bool = False, quote_entries: bool = True
) -> Steps[SearchableList]:
    builder = BlocksBuilder() if kind is EntryType.ADDRESSES else ValuesBuilder()
    errors: list[str] = []
    quote_entries = quote_entries and kind is not EntryType.VALUES
    entries = 0
    numbers = _NumberColumn()
    for number, line in lines:
        if not number % ENTRIES_PER_STEP:
            yield
        try:
            entry = line.strip() if is_inline else parse_line_entry(line, kind)
            if not entry:
                continue
            if not entries and not is_inline and is_heading(entry, kind):
                numbers.read_heading(line)
                continue
            if kind is EntryType.ADDRESSES:
                entry = numbers.complete(entry, line, number)
            builder.add(read_principal(entry) if kind is EntryType.PRINCIPALS else entry, number)
        except InvalidListEntry as error:
            errors.append(f"line {number}: {error.message}" if quote_entries else f"line {number} {error.problem}")
            if len(errors) > MAX_REPORTED_LINES:
                break
        entries += 1
        if entries > MAX_ENTRIES:
            raise ConfigError(f"has more than {MAX_ENTRIES} entries")
    errors += numbers.errors()
    if errors:
        more = "; and more" if len(errors) > MAX_REPORTED_LINES else ""
        raise ConfigError(f"{'; '.join(errors[:MAX_REPORTED_LINES])}{more}")
    return SearchableList((yield from builder.build()), entries)
