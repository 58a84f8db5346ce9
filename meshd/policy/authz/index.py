"""An index that finds the first matching rule without a test of every rule. Pure.

A rule with a few exact values (a path, a principal, a port) can match only a request with one of them. Therefore the
rules are sorted by the value that distinguishes them best, and only the rules for the request's value are tested.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from typing import Any, Final, TypeVar

MAX_LINEAR_SCAN: Final = 8
"""Up to this number, conditions are tested one by one, because a lookup takes as long."""

Key = Callable[[Any], Hashable]
"""Reads the value of a subject by which entries are found; None if any entry could match."""
Keys = Mapping[Key, frozenset[Hashable]]
"""The values that a condition needs: for each key, the subject must have one of them."""
NO_KEYS: Final[Keys] = {}

T = TypeVar("T")


Entry = tuple[T, Callable[[Any], object], Keys]
"""An item, its test, and its keys. The keys may need less than the test, but never more."""


def common_required_values(alternatives: Iterable[Keys]) -> Keys:
    """The values that are necessary for every one of the alternatives."""
    first, *rest = alternatives
    shared = [key for key in first if all(key in each for each in rest)]
    return {key: frozenset[Hashable]().union(first[key], *(each[key] for each in rest)) for key in shared}


def find_first(entries: Sequence[Entry[T]]) -> Callable[[Any], T | None]:
    """A function that returns the item of the first entry that matches a subject; None if none does."""
    if len(entries) <= MAX_LINEAR_SCAN:
        return _linear_search(entries)
    tables, unindexed = _build_tables(entries)
    if not tables:
        return _linear_search(entries)
    all_entries = [(position, item, test) for position, (item, test, _) in enumerate(entries)]

    def search(subject: Any) -> T | None:
        first_position, found = len(entries), None
        for key, table in tables:
            value = key(subject)
            for position, item, test in table.get(value, ()) if value is not None else all_entries:
                if position >= first_position:
                    break
                if test(subject):
                    first_position, found = position, item
                    break
        for position, item, test in unindexed:
            if position >= first_position:
                break
            if test(subject):
                return item
        return found

    return search


def _linear_search(entries: Iterable[Entry[T]]) -> Callable[[Any], T | None]:
    pairs = tuple((test, item) for item, test, _ in entries)

    def scan(subject: Any) -> T | None:
        for test, item in pairs:
            if test(subject):
                return item
        return None

    return scan


IndexedEntry = tuple[int, T, Callable[[Any], object]]
"""An entry without its keys, with its index."""
Table = Mapping[Hashable, list[IndexedEntry[T]]]


def _build_tables(entries: Sequence[Entry[T]]) -> tuple[tuple[tuple[Key, Table[T]], ...], list[IndexedEntry[T]]]:
    """The entries by the key that has most different values, and the entries without keys."""
    values: dict[Key, set[Hashable]] = {}
    for _, _, keys in entries:
        for key, expected in keys.items():
            values.setdefault(key, set()).update(expected)
    tables: dict[Key, dict[Hashable, list[IndexedEntry[T]]]] = {}
    unindexed: list[IndexedEntry[T]] = []
    for position, (item, test, keys) in enumerate(entries):
        if not keys:
            unindexed.append((position, item, test))
            continue
        best = max(keys, key=lambda each: len(values[each]))
        table = tables.setdefault(best, {})
        for value in keys[best]:
            table.setdefault(value, []).append((position, item, test))
    return tuple(tables.items()), unindexed
