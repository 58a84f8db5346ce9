"""The token buckets of a proxy with one process. Pure.

Each value that a limit counts by has one bucket. Each request adds one, and the bucket empties at the rate of the
limit. The buckets continue to exist when the configuration changes, so used requests remain counted.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from meshd.protocol.snapshot.filters import RateLimit
from meshd.request.exchange import Exchange

MAX_BUCKETS: Final = 10_000
"""The maximum number of buckets for one limit with ``by``: 3 MB of memory. Beyond it, those that have used
the smallest part of the limit are forgotten. A refusal of new values would let one client lock out all others."""
EVICTION_FRACTION: Final = 0.02
"""The share of buckets that is forgotten at once, because the search for them takes some milliseconds."""
ROUNDING_TOLERANCE: Final = 1e-6
"""The allowed rounding error in requests."""


class Buckets:
    """Implements ``LocalCounter`` for one process."""

    __slots__ = ("_burst", "_levels", "_on_eviction", "rate")

    def __init__(self, limit: RateLimit, levels: dict[bytes, list[float]], on_eviction: Callable[[], None]) -> None:
        """``levels``: the level of each bucket with its time.

        It continues to exist when the configuration changes.
        """
        self.rate = limit.requests / limit.seconds
        self._burst = float(limit.burst)
        self._levels = levels
        self._on_eviction = on_eviction

    def left(self, key: bytes, exchange: Exchange) -> float:
        now = exchange.started
        bucket = self._levels.get(key)
        if bucket is None:
            bucket = self._add_bucket(key, now)
        level, since = bucket
        if now > since:
            level -= self.rate * (now - since)
            bucket[1] = now
        if level < 0.0:
            level = 0.0
        elif level > self._burst:
            # The new burst is smaller than the old one, so the bucket has more than its maximum.
            level = self._burst
        bucket[0] = level
        return self._burst - level + ROUNDING_TOLERANCE

    def _add_bucket(self, key: bytes, now: float) -> list[float]:
        levels = self._levels
        if len(levels) >= MAX_BUCKETS:
            # All levels fall at the same rate, so this is the order of the present levels.
            emptiest = sorted(levels, key=lambda each: levels[each][0] + self.rate * levels[each][1])
            for each in emptiest[: max(1, int(MAX_BUCKETS * EVICTION_FRACTION))]:
                level, since = levels.pop(each)
                if level > self.rate * (now - since):
                    self._on_eviction()
        bucket = levels[key] = [0.0, now]
        return bucket

    def take(self, key: bytes, exchange: Exchange) -> None:
        # The bucket for another key of the same request may have displaced this one.
        bucket = self._levels.get(key) or self._add_bucket(key, exchange.started)
        bucket[0] += 1.0

    def refund(self, key: bytes, exchange: Exchange) -> None:  # noqa: ARG002 - required by LocalCounter
        bucket = self._levels.get(key)
        if bucket is not None:
            bucket[0] = max(0.0, bucket[0] - 1.0)
