"""Computes the wait before a retry (exponential backoff with jitter), and limits the rate of requests for each key (token buckets). Pure.

The time is an argument. The number of keys is limited: the least recently used one is removed, and in the worst case
gets a full bucket again.
"""

from __future__ import annotations

from collections import OrderedDict

import attrs

# Computes the time before the next attempt.

SECONDS = 1.0


@attrs.frozen
class Backoff:
    """Increasing waiting times: they double from ``first`` to ``most``.

    Each is random between half of that and the whole.

    Because of the random part, clients that lost a server at the same time do not return at the same time. The
    defaults are for a proxy that connects to its control plane.
    """

    first: float = 0.2 * SECONDS
    """A control plane needs less than a second to restart."""
    most: float = 5 * SECONDS
    """A failed attempt costs microseconds. When a thousand proxies return within five seconds, the control plane uses a
    third of a processor core (measured: 1.7 ms for each handshake)."""

    def after(self, failures: int, draw: float, *, at_least: float = 0.0) -> float:
        """The seconds to wait.

        Args:
            failures: The number of consecutive failures, at least 1.
            draw: A random number in [0, 1].
            at_least: The time that the server requested (Retry-After). A random part is added, so that not all
                clients return
                at once.
        """
        whole = min(self.most, self.first * 2.0 ** min(failures - 1, 30))
        return max(whole * (0.5 + 0.5 * draw), at_least * (1 + 0.2 * draw))


# Rate limits with a token bucket for each key.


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
        # The whole mutable state: for each key its permits, and the time when they were counted.
        self._buckets: OrderedDict[str, tuple[float, float]] = OrderedDict()

    def wait_for(self, key: str, now: float) -> float:
        """Seconds until a permit is available; 0 when there is one. Uses no permit."""
        permits = self._permits(key, now)
        return 0.0 if permits >= 1 else (1 - permits) / self._rate.per_second

    def take(self, key: str, now: float) -> float:
        """Use a permit. Returns 0.0, or the seconds to wait when there is none."""
        wait = self.wait_for(key, now)
        if wait == 0:
            self._buckets[key] = (self._permits(key, now) - 1, now)
            self._buckets.move_to_end(key)
            if len(self._buckets) > self._max_keys:
                self._buckets.popitem(last=False)
        return wait

    def _permits(self, key: str, now: float) -> float:
        permits, since = self._buckets.get(key, (self._rate.burst, now))
        return min(self._rate.burst, permits + (now - since) * self._rate.per_second)
