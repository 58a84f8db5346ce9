"""Reads a file again after an edit, and parses only the documents that the edit has touched. Pure.

The documents of a file are independent of each other. So those before the first difference and after the last one
keep their entries. The later ones may now be in other lines. If there are many and only endpoints have changed,
their line numbers are corrected later (``with_present_lines``), because each corrected entry is a change for all later
steps.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable
from typing import Final

import attrs

from meshd.config.documents.source import Entry, entry_of
from meshd.config.documents.version import changes_only_endpoints
from meshd.config.kinds.problems import SYNTAX_ERROR
from meshd.config.yaml.document import Document, Origin
from meshd.config.yaml.loader import Loader
from meshd.text import NotText, read_text

MAX_SHIFTED_ENTRIES: Final = 64
"""The number of entries whose line numbers are always corrected at once."""
_MARKER: Final = "\n---\n"
_OTHER_LINE_ENDS: Final = "\x85\u2028\u2029"
"""libyaml counts these as line ends, and the search for documents does not."""


@attrs.frozen(eq=False)
class ParsedText:
    """The content of a file."""

    text: bytes = attrs.field(default=b"", repr=False)
    entries: tuple[Entry, ...] = ()
    lines: tuple[int, ...] = ()
    """The present line of each entry."""
    reported: tuple[int, ...] = ()
    """The line of each entry according to its origin; the same object as ``lines`` if they are all correct."""
    is_divisible: bool = False
    """Whether a part can be parsed by itself. A syntax error may depend on the other documents."""

    @property
    def has_old_lines(self) -> bool:
        """Whether ``with_present_lines`` may change it."""
        return self.reported is not self.lines

    def text_of(self, entry: Entry) -> bytes:
        """The text from the first line of an entry to the end of its document; empty if it is from another text."""
        line = self.lines[list(map(id, self.entries)).index(id(entry))]
        if not line:
            return b""
        return self.text.split(b"\n", line - 1)[-1].partition(b"\n---")[0]

    def with_present_lines(self) -> ParsedText:
        """The same with correct line numbers in all entries."""
        if not self.has_old_lines:
            return self
        rows = zip(self.entries, self.lines, self.reported, strict=True)
        entries = tuple(entry if line == old else _shift_entry(entry, line - old) for entry, line, old in rows)
        return attrs.evolve(self, entries=entries, reported=self.lines)


def parse_edited(
    before: ParsedText, text: bytes, loader: Loader, file: str, adjust: Callable[[Entry], Entry]
) -> ParsedText:
    """The content of a file whose last content was ``before``. ``adjust`` is applied to each new entry."""

    def parse(part: bytes | str, lines_before: int) -> ParsedText:
        loaded = loader.load(part, file, lines_before)
        lines = tuple(each.origin.line for each in loaded)
        is_divisible = not any(problem.code == SYNTAX_ERROR for each in loaded for problem in each.problems)
        return ParsedText(text, tuple(adjust(entry_of(loader, each)) for each in loaded), lines, lines, is_divisible)

    texts = _decode_texts(before.text, text) if before.is_divisible and len(text) <= loader.limits.max_bytes else None
    if texts is None:
        return parse(text, 0)
    old, new = texts
    start, suffix = _unchanged_lengths(old, new)
    lines_before = old.count("\n", 0, start)
    middle = parse(new[start : len(new) - suffix], lines_before)
    if not middle.is_divisible:
        return parse(text, 0)
    old_lines, new_lines = (each.count("\n", start, len(each) - suffix) for each in texts)
    first = bisect_right(before.lines, lines_before)
    last = bisect_right(before.lines, lines_before + old_lines) if suffix else len(before.lines)
    shift = new_lines - old_lines
    lines = (*before.lines[:first], *middle.lines, *map(shift.__add__, before.lines[last:]))
    reported = lines
    if shift or before.has_old_lines:
        reported = (*before.reported[:first], *middle.lines, *before.reported[last:])
    entries = (*before.entries[:first], *middle.entries, *before.entries[last:])
    if len(entries) > loader.limits.objects_of(len(text)):
        return parse(text, 0)
    parsed = ParsedText(text, entries, lines, reported, is_divisible=True)
    removed, added = ([each.document for each in side] for side in (before.entries[first:last], middle.entries))
    is_costly = before.has_old_lines or len(before.lines) - last > MAX_SHIFTED_ENTRIES
    can_wait = is_costly and changes_only_endpoints(removed, added)
    return parsed if can_wait else parsed.with_present_lines()


def _decode_texts(old: bytes, new: bytes) -> tuple[str, str] | None:
    try:
        texts = read_text(old), read_text(new)
    except NotText:
        return None
    return None if any(end in text for text in texts for end in _OTHER_LINE_ENDS) else texts


def _unchanged_lengths(old: str, new: str) -> tuple[int, int]:
    """The number of characters of the whole documents that both texts begin with, and of those that they end with."""
    max_length = min(len(old), len(new))
    prefix = _common_length(max_length, lambda low, high: old[low:high] == new[low:high])
    suffix = _common_length(
        max_length - prefix,
        lambda low, high: old[len(old) - high : len(old) - low] == new[len(new) - high : len(new) - low],
    )
    end = old.find(_MARKER, len(old) - suffix)
    return old.rfind(_MARKER, 0, prefix) + 1, 0 if end < 0 else len(old) - end - 1


def _common_length(max_length: int, is_equal: Callable[[int, int], bool]) -> int:
    """The length of the equal part, by a binary search."""
    low, high = 0, max_length
    while low < high:
        middle = (low + high + 1) // 2
        low, high = (middle, high) if is_equal(low, middle) else (low, middle - 1)
    return low


def _shift_entry(entry: Entry, lines: int) -> Entry:
    def origin(old: Origin) -> Origin:
        return Origin(old.file, old.line + lines, old.column) if old.line else old

    def document(old: Document | None) -> Document | None:
        if old is None:
            return None
        marks = None if old.marks is None else attrs.evolve(old.marks, shift=old.marks.shift + lines)
        return attrs.evolve(old, origin=origin(old.origin), marks=marks)

    return attrs.evolve(
        entry,
        document=document(entry.document),
        findings=tuple(attrs.evolve(each, origin=origin(each.origin)) for each in entry.findings),
        invalid=document(entry.invalid),
        readable=document(entry.readable),
        stand_in=document(entry.stand_in),
    )
