"""Groups and indexes values. Unlike ``itertools.groupby``, it needs no sorted input. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeVar

K = TypeVar("K")
V = TypeVar("V")


def grouped(pairs: Iterable[tuple[K, V]]) -> dict[K, list[V]]:
    """The values by their keys, both in their order."""
    groups: dict[K, list[V]] = {}
    for key, value in pairs:
        groups.setdefault(key, []).append(value)
    return groups


def first_positions(values: Iterable[K]) -> dict[K, int]:
    """The position at which each value first appears. ``list.index`` in a loop would need quadratic time."""
    positions: dict[K, int] = {}
    for position, value in enumerate(values):
        positions.setdefault(value, position)
    return positions
