"""Remembers what was read from texts, so that a repeated question parses nothing. Pure.

Each key has the whole text, or its digest. So no entry is ever out of date, and a change removes none.
"""

from __future__ import annotations

import threading
from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Callable, Hashable, Sequence
from operator import itemgetter
from typing import Final, Generic, TypeVar

import attrs

from meshd.config.documents.source import Entry
from meshd.config.documents.text import WrittenResource, read_written
from meshd.config.yaml.loader import Loader
from meshd.config.yaml.parser import split_documents
from meshd.text import NotText, read_text
from meshd.units import MIB

V = TypeVar("V")

Parsed = tuple[tuple[WrittenResource, ...], tuple[Entry, ...]]
"""The resources of a text, and its other parts."""
Part = tuple[int, str]
"""A document of a text, after the number of lines before it."""

MAX_PARSED_SIZE: Final = 1 * MIB
"""Bytes of text. Its resources need about 15 times as much memory."""
MAX_SPLIT_SIZE: Final = 16 * MIB
"""Enough for 5,000 services in one file."""
MAX_RENDERED_SIZE: Final = 32 * MIB
"""The limit of a response."""
ENTRY_SIZE: Final = 512
"""What an entry needs beside its text."""


class SizedCache(Generic[V]):
    """The most recently used values, up to a total size. Several threads may use it."""

    def __init__(self, max_size: int) -> None:
        self._max_size = max_size
        self._size = 0
        self._entries: OrderedDict[Hashable, tuple[V, int]] = OrderedDict()
        self._lock = threading.Lock()

    def get(self, key: Hashable, compute: Callable[[], V], size_of: Callable[[V], int]) -> V:
        """Return the value of a key, and compute it if it is missing."""
        with self._lock:
            if key in self._entries:
                self._entries.move_to_end(key)
                return self._entries[key][0]
        value = compute()
        size = size_of(value) + ENTRY_SIZE
        with self._lock:
            if size <= self._max_size and key not in self._entries:
                self._entries[key] = (value, size)
                self._size += size
            while self._size > self._max_size:
                _, (_, oldest_size) = self._entries.popitem(last=False)
                self._size -= oldest_size
        return value


@attrs.frozen(eq=False)
class ParsedTexts:
    """The caches of one store."""

    rendered: SizedCache[tuple[str, str]] = attrs.field(factory=lambda: SizedCache(MAX_RENDERED_SIZE))
    """The YAML and the JSON of resources."""
    _parsed: SizedCache[Parsed] = attrs.field(factory=lambda: SizedCache(MAX_PARSED_SIZE))
    _parts: SizedCache[Sequence[Part]] = attrs.field(factory=lambda: SizedCache(MAX_SPLIT_SIZE))

    def read(self, loader: Loader, text: bytes | str, name: str, lines_before: int = 0) -> Parsed:
        """Return the result of ``read_written``."""
        settings = (loader.namespace, loader.without_certificate, loader.limits, loader.applied)
        key = (settings, name, lines_before, type(text), text)
        return self._parsed.get(key, lambda: read_written(loader, text, name, lines_before), lambda _: len(text))

    def parts(self, text: bytes, digest: str) -> Sequence[Part]:
        """Return the documents of a text with this digest."""
        return self._parts.get(digest, lambda: _split(text), lambda parts: len(text) + len(parts) * ENTRY_SIZE // 4)


def _split(text: bytes) -> Sequence[Part]:
    try:
        return tuple(split_documents(read_text(text)))
    except NotText:
        return ()


def part_at(parts: Sequence[Part], line: int) -> Part | None:
    """Return the document that has a line."""
    index = bisect_left(parts, line, key=itemgetter(0))
    return parts[index - 1] if index else None
