"""The rule for everything that destinations or teams share: the largest user is refused first. Pure.

``Slots`` applies it to a pool whose users cannot be interrupted. The functions apply it to a pool that is measured from
time to time. ``docs/reference/limits.md`` lists the pools.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

OVERLOAD_TTL: Final = 60.0
"""Seconds for which ``meshd check`` still shows an overload that has ended."""
MAX_HELD_PER_FREE: Final = 8
"""So one user gets eight ninths of a pool, and the next one eight ninths of the rest (dynamic queue length thresholds,
as in the shared buffer of a switch)."""


def is_share_used(held: int, free: int) -> bool:
    """Whether a user that holds so many slots gets no further one."""
    return held >= MAX_HELD_PER_FREE * free


def with_reserve(limit: int) -> int:
    """The capacity of which one user gets ``limit``. Nobody is refused while less than ``limit`` is in use."""
    return limit + max(0, limit - 1) // MAX_HELD_PER_FREE


class Slots:
    """Counts the slots of a pool. The fewer are free, the fewer one user may hold."""

    def __init__(self, capacity: int) -> None:
        self.capacity = capacity
        self._held: dict[str, int] = {}
        self.used = 0

    def take(self, user: str, reserved: int = 0) -> bool:
        """Take a slot. False if the user is refused. ``reserved``: so many free slots are only for other users."""
        held = self._held.get(user, 0)
        if is_share_used(held, self.capacity - self.used - reserved):
            return False
        self._held[user] = held + 1
        self.used += 1
        return True

    def held(self, user: str) -> int:
        """The slots of a user."""
        return self._held.get(user, 0)

    def is_refusing(self) -> bool:
        """Whether the largest user would be refused."""
        return is_share_used(max(self._held.values(), default=0), self.capacity - self.used)

    def release(self, user: str) -> None:
        """Return a slot."""
        self.used -= 1
        self._held[user] -= 1
        if not self._held[user]:
            del self._held[user]


def fair_share(capacity: float, others: Iterable[float]) -> float:
    """The most that one user gets: what the others leave, but at least as much as any of them keeps (max-min fairness)."""
    sizes = sorted(others)
    users = len(sizes) + 1
    for size in sizes:
        if size * users >= capacity:
            break
        capacity -= size
        users -= 1
    return capacity / users


def largest_users(sizes: Mapping[str, int], budget: float = 0) -> frozenset[str]:
    """The largest user, and those with more than half as much, unless they are within their equal share of ``budget``."""
    largest = max(sizes.values(), default=0)
    large = {user: size for user, size in sizes.items() if 2 * size > largest}
    left = budget - sum(sizes.values()) + sum(large.values())
    return frozenset(user for user, size in large.items() if size == largest or size * len(large) > left)


def count_evictions(sizes: Mapping[str, Sequence[int]], excess: float) -> dict[str, int]:
    """How many of its first items each user loses to free ``excess``. Each item is from the user that is then largest."""
    heap = [(-sum(items), user) for user, items in sizes.items() if items]
    heapq.heapify(heap)
    counts: dict[str, int] = {}
    while excess > 0 and heap:
        rank, user = heapq.heappop(heap)
        count = counts[user] = counts.get(user, 0) + 1
        size = sizes[user][count - 1]
        excess -= size
        if count < len(sizes[user]):
            heapq.heappush(heap, (rank + size, user))
    return counts
