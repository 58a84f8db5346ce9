"""Decides when the proxy has too little memory and refuses requests, and when it accepts them again.

A timer reads the memory use, more often when it is high; requests have no additional cost. The proxy accepts requests
again when the memory is 10 % below the limit, or when no connection is open, because then no connection can be the
cause. ``downstream/context.py`` refuses the requests.

Each exchange whose receiver does not read holds some hundred KiB. So that they cannot cause an overload for all other
clients, the proxy ends those that have paused for the longest time before it reaches the limit (as Envoy's overload
action ``reset_high_memory_stream``).
"""

from __future__ import annotations

import logging
import math
import sys
from collections.abc import Callable

import trio

from meshd.errors import ConnectionLost
from meshd.net.http.handler import BlockedExchange
from meshd.net.timers import Timer, Timers, next_tick
from meshd.proxy.limits import Memory
from meshd.units import KIB

_log = logging.getLogger(__name__)


SLOW_INTERVAL = 1.0
FAST_INTERVAL = 0.1
"""Seconds between two readings of the memory use."""
LOG_INTERVAL = 10.0
"""Minimum seconds between two log messages."""
FAST_CHECK_THRESHOLD = 0.5
"""Share of the limit above which the memory is read often."""
RECOVERY_THRESHOLD = 0.9
"""Share of the limit below which requests are accepted again."""
WATCH_PAUSED_THRESHOLD = 0.7
END_PAUSED_THRESHOLD = 0.8
"""Shares of the limit above which paused exchanges are searched, and above which they are ended."""
MIN_PAUSE = 2.0
"""Seconds without progress after which an exchange may be ended."""
EXCHANGE_SIZE = 256 * KIB
"""Bytes that the end of a paused exchange frees (measured: 200 to 550 KiB)."""


def spare_memory(limit: int, memory: Memory) -> int:
    """The bytes that buffers may take before paused exchanges are in danger. ``limit`` is 0 if there is none."""
    return int(WATCH_PAUSED_THRESHOLD * limit) - memory.used() if limit else sys.maxsize


class PausedExchanges:
    """Ends paused exchanges when memory is nearly used up. ``list_blocked`` returns those that wait for a receiver."""

    def __init__(self, list_blocked: Callable[[], list[BlockedExchange]]) -> None:
        self._list_blocked = list_blocked
        self._since: dict[BlockedExchange, float] = {}
        self._next_search = -math.inf

    def end_oldest(self, used: int, limit: int) -> int:
        """End as many as the memory requires, and return their number."""
        now = trio.current_time()
        if used < WATCH_PAUSED_THRESHOLD * limit:
            self._since.clear()
            return 0
        if now < self._next_search:
            return 0
        self._next_search = now + SLOW_INTERVAL
        since = self._since = {exchange: self._since.get(exchange, now) for exchange in self._list_blocked()}
        paused = sorted((exchange for exchange in since if now - since[exchange] >= MIN_PAUSE), key=since.__getitem__)
        del paused[max(0, math.ceil((used - END_PAUSED_THRESHOLD * limit) / EXCHANGE_SIZE)) :]
        for exchange in paused:
            del since[exchange]
            exchange.abort(ConnectionLost("the receiver does not read, and the proxy has not enough memory"))
        return len(paused)


class Overload:
    """Monitors the memory of the process for an engine, which creates it and calls ``start`` for its first connection.

    Args:
        limit: Bytes; with 0 nothing is monitored.
        memory: The source of the numbers.
        timers: Runs the checks.
        connections: Returns the number of open downstream connections.
        on_change: Called when ``active`` changes.
        paused: Frees memory before requests are refused.
    """

    def __init__(
        self,
        limit: int,
        memory: Memory,
        timers: Timers,
        connections: Callable[[], int],
        on_change: Callable[[], None],
        *,
        paused: PausedExchanges,
    ) -> None:
        self._paused = paused
        self._limit = limit
        self._memory = memory
        self._timers = timers
        self._connections = connections
        self._on_change = on_change
        self.active = False
        """Whether requests are refused."""
        self._timer: Timer | None = None
        self._logged_at = -LOG_INTERVAL
        self._logs_this_overload = True
        self._has_freed = False

    def start(self) -> None:
        """Monitor the memory until no connection is open and the memory is low. Idempotent."""
        if self._limit and self._timer is None:
            self._timer = self._timers.at(next_tick(SLOW_INTERVAL), self._check)

    def stop(self) -> None:
        """Stop monitoring. Idempotent."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _check(self) -> None:
        if self._has_freed:
            self._memory.shrink()
        used = self._memory.used()
        ended = self._paused.end_oldest(used, self._limit)
        self._has_freed = ended > 0
        if ended:
            _log.warning(
                "not enough memory: the proxy ends requests whose receivers do not read",
                extra={"requests": ended, "memory": used, "limit": self._limit},
            )
        if not self.active and used >= self._limit and self._connections():
            self._memory.shrink()
            used = self._memory.used()
            if used >= self._limit:
                self._set_active(active=True, used=used)
        elif self.active:
            if used >= RECOVERY_THRESHOLD * self._limit:
                self._memory.shrink()
                used = self._memory.used()
            if used < RECOVERY_THRESHOLD * self._limit or not self._connections():
                self._set_active(active=False, used=used)
        is_high = self.active or used >= FAST_CHECK_THRESHOLD * self._limit
        if not is_high and not self._connections():
            self._timer = None
            return
        self._timer = self._timers.at(next_tick(FAST_INTERVAL if is_high else SLOW_INTERVAL), self._check)

    def _set_active(self, *, active: bool, used: int) -> None:
        self.active = active
        now = trio.current_time()
        # Log both the start and the end of an overload, or neither, so that frequent changes do not fill the log.
        if active:
            self._logs_this_overload = now - self._logged_at >= LOG_INTERVAL
        if self._logs_this_overload:
            self._logged_at = now
            message = "not enough memory: the proxy refuses requests" if active else "the proxy accepts requests again"
            _log.warning(message, extra={"memory": used, "limit": self._limit, "connections": self._connections()})
        self._on_change()
