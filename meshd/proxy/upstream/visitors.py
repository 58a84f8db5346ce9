"""Keeps a visitor who returns no cookie with one host. Pure.

A new visitor gets its host by rendezvous hashing, so that all proxies and workers choose the same one. That choice is
then remembered, because each step of a release changes the weights, and would move visitors in the middle of a session.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from hashlib import blake2b
from typing import Final, Protocol, TypeVar

from meshd.caches import put_newest

MAX_VISITORS: Final = 20_000
"""Of one service. Any client can invent more, and the oldest then depend on the hash alone."""
MAX_IDLE_TIME: Final = 600.0
"""Seconds without a request after which a visitor counts as new."""


class _Weighted(Protocol):
    name: str
    weight: int


H = TypeVar("H", bound=_Weighted)


def _digest(data: bytes) -> int:
    return int.from_bytes(blake2b(data, digest_size=6).digest())


def first_host(visitor: bytes, hosts: Sequence[H]) -> H | None:
    """The host of a new visitor. Each gets its share of all visitors, by its weight."""

    def distance(host: H) -> float:
        uniform = (_digest(b"%b %b" % (host.name.encode(), visitor)) + 1) / 2**48
        return -math.log(uniform) / host.weight

    return min(hosts, key=distance, default=None)


class VisitorHosts:
    """The hosts of the recent visitors of one service."""

    def __init__(self) -> None:
        self._hosts: dict[int, tuple[str, float]] = {}

    def host_of(self, visitor: bytes, now: float) -> str:
        """The name of a visitor's host; "" for a new visitor."""
        host, seen_at = self._hosts.get(hash(visitor), ("", now))
        return host if now - seen_at < MAX_IDLE_TIME else ""

    def remember(self, visitor: bytes, host: str, now: float) -> None:
        put_newest(self._hosts, hash(visitor), (host, now), MAX_VISITORS)
