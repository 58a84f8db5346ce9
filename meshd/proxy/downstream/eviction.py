"""Makes room for new connections when a limit of connections is reached.

Idle connections are ended first, beginning with those that would time out next (nginx also reuses them). When no
connection is idle, new clients wait in the kernel's queue until one ends; so a short burst delays clients but fails no
request. When no connection has ended for some time, new ones are refused immediately, which costs the least, until one
ends.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterable

import trio

from meshd.net.http.handler import Drain

EVICTION_DIVISOR = 16
"""The share of connections that is ended at a time: one in 16 (nginx starts when as many are left)."""
SEARCH_INTERVAL = 0.25
"""Seconds between two searches for idle connections. A search takes milliseconds with thousands of connections."""


def end_idle(count: int, drains: Iterable[Drain]) -> int:
    """End up to so many idle connections, and return their number."""
    idle = heapq.nsmallest(count, (each for drain in drains for each in drain.idle()), key=lambda each: each[0])
    for _, end in idle:
        end()
    return len(idle)


class ConnectionCapacity:
    """Waits for room below a limit. Created by the engine, used by its acceptors.

    Args:
        timeout: Seconds that clients wait for a connection to end.
        on_evicted: Called with the number of idle connections that were ended.
    """

    def __init__(self, timeout: float, on_evicted: Callable[[int], None]) -> None:
        self._timeout = timeout
        self._on_evicted = on_evicted
        self._room = trio.Event()
        self._full_since: float | None = None
        self._next_search = 0.0

    async def wait(
        self,
        is_full: Callable[[], object],
        max_connections: int,
        drains: Iterable[Drain],
        end_spare: Callable[[], bool],
    ) -> bool:
        """Wait until ``is_full`` returns a false value. Returns False when this takes too long.

        Args:
            is_full: Whether the limit is reached.
            max_connections: The limit.
            drains: The drains of the connections of which some may end.
            end_spare: Ends a connection that no client needs, without a search. Returns whether there was one.
        """
        drains = tuple(drains)
        if self._full_since is None:
            self._full_since = trio.current_time()
        deadline = self._full_since + self._timeout
        while is_full():
            if end_spare():
                self._on_evicted(1)
                with trio.move_on_after(SEARCH_INTERVAL):
                    await self._room.wait()
                continue
            now = trio.current_time()
            if now >= self._next_search:
                ended = end_idle(max(1, max_connections // EVICTION_DIVISOR), drains)
                if ended:
                    self._on_evicted(ended)
                # The ended connections close in a moment. Until then no new connection is refused.
                self._next_search = now + SEARCH_INTERVAL
                deadline = max(deadline, now + SEARCH_INTERVAL) if ended else deadline
            if now >= deadline:
                return False
            with trio.move_on_at(min(deadline, self._next_search)):
                await self._room.wait()
        return True

    def connection_ended(self) -> None:
        """Wake the tasks that wait for room."""
        if self._full_since is not None or self._room.statistics().tasks_waiting:
            self._full_since = None
            self._room.set()
            self._room = trio.Event()
