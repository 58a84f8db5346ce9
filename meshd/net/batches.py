"""Divides items among requests or messages of a limited size. Pure."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator
from typing import TypeVar

T = TypeVar("T")


def split_by_size(
    items: Iterable[T], size_of: Callable[[T], int], max_size: int, max_count: float = math.inf
) -> Iterator[list[T]]:
    """Divide items into groups within the limits, in their order. A larger item is alone in its group."""
    group: list[T] = []
    size = 0
    for item in items:
        if group and (len(group) == max_count or size + size_of(item) > max_size):
            yield group
            group, size = [], 0
        group.append(item)
        size += size_of(item)
    if group:
        yield group
