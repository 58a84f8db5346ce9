"""Token buckets that all worker processes of a proxy share. Pure.

Each process writes a note for each value: the total number of requests that it has allowed. With each allowed
request, it also notes the level of the bucket and the total of all processes at that time. The latest note has the
current level, except for requests that other processes allowed at the same moment. Their number is the current total
of all processes minus the total in that note.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from hashlib import blake2b
from typing import Final

from meshd.caches import put_or_reset
from meshd.policy.limits.buckets import ROUNDING_TOLERANCE
from meshd.protocol.snapshot.filters import RateLimit
from meshd.request.exchange import Exchange
from meshd.request.filter_state import EMPTY_NOTE, Notes

MAX_CACHED_KEYS: Final = 10_000
"""The maximum number of keys whose hash is cached."""


class WorkerBuckets:
    """Implements ``LocalCounter`` for several processes."""

    __slots__ = ("_burst", "_name", "_notes", "_on_eviction", "_pending_note", "_subjects", "rate")

    def __init__(
        self, limit: RateLimit, owner: tuple[object, ...], notes: Notes, on_eviction: Callable[[], None]
    ) -> None:
        """``owner`` identifies the counters in every process and configuration."""
        self.rate = limit.requests / limit.seconds
        self._burst = float(limit.burst)
        self._name = repr(owner).encode()
        self._notes = notes
        self._on_eviction = on_eviction
        # The note for the current request is written only if the request is allowed.
        self._pending_note = (0, EMPTY_NOTE)
        self._subjects: dict[bytes, int] = {}

    def left(self, key: bytes, exchange: Exchange) -> float:
        subject = self._subjects.get(key) or self._hash(key)
        notes = self._notes.read(subject)
        now = exchange.started + self._notes.ahead
        total = level = counted = since = 0.0
        for passed, noted_level, noted_count, moment, _ in notes:
            total += passed
            if moment > since:
                level, counted, since = noted_level, noted_count, moment
        if total > counted:
            # Each process can exceed the burst by one request. More would come from a note that was read wrongly.
            level = min(level + total - counted, self._burst + len(notes))
        if now > since:
            level -= self.rate * (now - since)
        else:
            now = since
        if level < 0.0:
            level = 0.0
        elif level > self._burst:
            level = self._burst
        empty_at = now + (level + 1.0) / self.rate
        self._pending_note = (subject, (notes[0][0] + 1.0, level + 1.0, total + 1.0, now, empty_at))
        return self._burst - level + ROUNDING_TOLERANCE

    def _hash(self, key: bytes) -> int:
        """The number of a value in the notes. It is a hash, so equal numbers for two values are very unlikely."""
        digest = blake2b(key, digest_size=6, key=blake2b(self._name, digest_size=32).digest()).digest()
        return put_or_reset(self._subjects, key, int.from_bytes(digest) + 1, MAX_CACHED_KEYS)

    def take(self, key: bytes, exchange: Exchange) -> None:  # noqa: ARG002 - required by LimitCounter
        if self._notes.write(*self._pending_note) > exchange.started + self._notes.ahead:
            self._on_eviction()

    def refund(self, key: bytes, exchange: Exchange) -> None:
        self.left(key, exchange)
        # The pending note already counts one more request, which does not happen.
        subject, (passed, level, total, now, empty_at) = self._pending_note
        level = max(0.0, level - 2.0)
        # Only the latest note gives the level, so this one must be later than all others.
        now = math.nextafter(now, math.inf)
        self._notes.write(subject, (passed - 1.0, level, total - 1.0, now, empty_at))
