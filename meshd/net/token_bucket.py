"""Limits the rate of requests with a token bucket for each key. Pure.

The time is an argument. The number of keys is limited: the least recently used one is removed, and in the worst case
gets a full bucket again.
"""

from __future__ import annotations

from collections import OrderedDict

import attrs


@attrs.frozen
class Rate:
    """``per_second`` permits; up to ``burst`` unused ones are kept."""

    per_second: float
    burst: float


class Buckets:
    """Token buckets by key. The caller passes the time of trio's clock."""

    def __init__(self, rate: Rate, *, max_keys: int = 65536) -> None:
        self._rate = rate
        self._max_keys = max_keys
        self._buckets: OrderedDict[str, tuple[float, float]] = OrderedDict()

    def wait_for(self, key: str, now: float) -> float:
        """Seconds until a permit is available; 0 when there is one. Uses no permit."""
        permits = self._permits(key, now)
        return 0.0 if permits >= 1 else (1 - permits) / self._rate.per_second

    def take(self, key: str, now: float, cost: float = 1.0) -> float:
        """Use a permit, or the part ``cost`` of one. Returns 0.0, or the seconds to wait when there is none."""
        wait = self.wait_for(key, now)
        if wait == 0:
            self._buckets[key] = (self._permits(key, now) - cost, now)
            self._buckets.move_to_end(key)
            if len(self._buckets) > self._max_keys:
                self._buckets.popitem(last=False)
        return wait

    def _permits(self, key: str, now: float) -> float:
        permits, since = self._buckets.get(key, (self._rate.burst, now))
        return min(self._rate.burst, permits + (now - since) * self._rate.per_second)
