"""An index that finds the matching rules without a test of every rule. Pure.

A rule with a few values (a host, a path, a principal, a port) can match only a request with one of them. Therefore the
rules are sorted by the value that distinguishes them best, and only the rules for the request's value are tested.
Every filter that has a rule for each site uses it; ``tests/robustness/test_many_sites.py`` counts their work.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from typing import Any, Final, TypeVar

MAX_LINEAR_SCAN: Final = 8
"""Up to this number, conditions are tested one by one, because a lookup takes as long."""

Key = Callable[[Any], Hashable]
"""Reads the value of a subject by which entries are found: a frozenset if it has several, None if any entry could match."""
Keys = Mapping[Key, frozenset[Hashable]]
"""The values that a condition needs: for each key, the subject must have one of them."""
NO_KEYS: Final[Keys] = {}

T = TypeVar("T")

Entry = tuple[T, Callable[[Any], object], Keys]
"""An item, its test, and its keys. The keys may need less than the test, but never more."""
Candidates = Callable[[Any], Sequence[int]]
"""Returns the positions of the conditions that a subject may satisfy, in ascending order."""


def always(_subject: Any) -> bool:
    """The test of an entry without conditions."""
    return True


def common_required_values(alternatives: Iterable[Keys]) -> Keys:
    """The values that are necessary for every one of the alternatives."""
    first, *rest = alternatives
    shared = [key for key in first if all(key in each for each in rest)]
    return {key: frozenset[Hashable]().union(first[key], *(each[key] for each in rest)) for key in shared}


def key_of_several(key: Key, subjects: Iterable[Any]) -> Hashable:
    """The result of a key that finds the entries of all these subjects."""
    values: set[Hashable] = set()
    for subject in subjects:
        value = key(subject)
        if value is None:
            return None
        values.update(value if isinstance(value, frozenset) else (value,))
    return frozenset(values)


def find_first(entries: Sequence[Entry[T]]) -> Callable[[Any], T | None]:
    """A function that returns the item of the first entry that matches a subject; None if none does."""
    pairs = [(test, item) for item, test, _ in entries]

    def scan(subject: Any) -> T | None:
        for test, item in pairs:
            if test(subject):
                return item
        return None

    if len(entries) <= MAX_LINEAR_SCAN:
        return scan
    candidates = find_candidates([keys for _, _, keys in entries])

    def search(subject: Any) -> T | None:
        for position in candidates(subject):
            test, item = pairs[position]
            if test(subject):
                return item
        return None

    return search


def find_all(entries: Sequence[Entry[T]]) -> Callable[[Any], list[T]]:
    """A function that returns the items of all entries that match a subject, in their order."""
    items = [item for item, _, _ in entries]
    tests = [test for _, test, _ in entries]
    candidates = find_candidates([keys for _, _, keys in entries])
    return lambda subject: [items[position] for position in candidates(subject) if tests[position](subject)]


def find_candidates(conditions: Sequence[Keys]) -> Candidates:
    """Create the index of some conditions."""
    everything = list(range(len(conditions)))
    if len(conditions) <= MAX_LINEAR_SCAN:
        return lambda _subject: everything
    tables = _build_tables(conditions)
    unindexed = [position for position, keys in enumerate(conditions) if not keys]

    def candidates(subject: Any) -> Sequence[int]:
        found = unindexed
        for key, table in tables:
            value = key(subject)
            if value is None:
                return everything
            for each in value if isinstance(value, frozenset) else (value,):
                positions = table.get(each)
                if positions is not None:
                    found = sorted({*found, *positions}) if found else positions
        return found

    return candidates


def next_candidate(positions: Sequence[int], start: int) -> int | None:
    """The first of these positions from ``start`` on."""
    index = bisect_left(positions, start)
    return positions[index] if index < len(positions) else None


def _build_tables(conditions: Sequence[Keys]) -> list[tuple[Key, dict[Hashable, list[int]]]]:
    """The positions by their values. Each condition is listed under the key that has most different values."""
    values: dict[Key, set[Hashable]] = {}
    for keys in conditions:
        for key, expected in keys.items():
            values.setdefault(key, set()).update(expected)
    tables: dict[Key, dict[Hashable, list[int]]] = {}
    for position, keys in enumerate(conditions):
        if keys:
            best = max(keys, key=lambda each: len(values[each]))
            table = tables.setdefault(best, {})
            for value in keys[best]:
                table.setdefault(value, []).append(position)
    return list(tables.items())
