"""An index that finds the first matching rule without a test of every rule. Pure.

A rule with a few exact values (a path, a principal, a port) can match only a request with one of them. Therefore the
rules are sorted by the value that distinguishes them best, and only the rules for the request's value are tested.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from typing import Any, Final, TypeVar

FEW: Final = 8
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
    if len(entries) <= FEW:
        return _one_by_one(entries)
    tables, rest = _sorted_in(entries)
    if not tables:
        return _one_by_one(entries)
    every = [(place, item, test) for place, (item, test, _) in enumerate(entries)]

    def search(subject: Any) -> T | None:
        best, found = len(entries), None
        for key, table in tables:
            value = key(subject)
            for place, item, test in table.get(value, ()) if value is not None else every:
                if place >= best:
                    break
                if test(subject):
                    best, found = place, item
                    break
        for place, item, test in rest:
            if place >= best:
                break
            if test(subject):
                return item
        return found

    return search


def _one_by_one(entries: Iterable[Entry[T]]) -> Callable[[Any], T | None]:
    pairs = tuple((test, item) for item, test, _ in entries)

    def scan(subject: Any) -> T | None:
        for test, item in pairs:
            if test(subject):
                return item
        return None

    return scan


Placed = tuple[int, T, Callable[[Any], object]]
"""An entry without its keys, with its index."""
Table = Mapping[Hashable, list[Placed[T]]]


def _sorted_in(entries: Sequence[Entry[T]]) -> tuple[tuple[tuple[Key, Table[T]], ...], list[Placed[T]]]:
    """The entries by the key that has most different values, and the entries without keys."""
    values: dict[Key, set[Hashable]] = {}
    for _, _, keys in entries:
        for key, wanted in keys.items():
            values.setdefault(key, set()).update(wanted)
    tables: dict[Key, dict[Hashable, list[Placed[T]]]] = {}
    rest: list[Placed[T]] = []
    for place, (item, test, keys) in enumerate(entries):
        if not keys:
            rest.append((place, item, test))
            continue
        best = max(keys, key=lambda each: len(values[each]))
        table = tables.setdefault(best, {})
        for value in keys[best]:
            table.setdefault(value, []).append((place, item, test))
    return tuple(tables.items()), rest
