"""Decides when the proxy has not enough memory and refuses requests, and when it accepts them again.

A timer reads the memory use, more often when it is high; requests have no additional cost. The proxy accepts requests
again when the memory is 10 % below the limit, or when no connection is open, because then no connection can be the
cause. ``downstream/context.py`` refuses the requests.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

import trio

from meshd.net.timers import Timer, Timers
from meshd.proxy.limits import Memory

_log = logging.getLogger(__name__)


SLOW_INTERVAL = 1.0
FAST_INTERVAL = 0.1
"""Seconds between two readings of the memory use."""
LOG_INTERVAL = 10.0
"""Minimum seconds between two log messages."""
BUSY = 0.5
"""Share of the limit above which the memory is read often."""
RECOVERED = 0.9
"""Share of the limit below which requests are accepted again."""


class Overload:
    """Monitors the memory of the process for an engine, which creates it and calls ``start``.

    Args:
        limit: Bytes; with 0 nothing is monitored.
        memory: The source of the numbers.
        timers: Runs the checks.
        connections: Returns the number of open downstream connections.
        changed: Called when ``active`` changes.
    """

    def __init__(
        self, limit: int, memory: Memory, timers: Timers, connections: Callable[[], int], changed: Callable[[], None]
    ) -> None:
        self._limit = limit
        self._memory = memory
        self._timers = timers
        self._connections = connections
        self._changed = changed
        # The whole mutable state.
        self.active = False
        """Whether requests are refused."""
        self._timer: Timer | None = None
        self._logged_at = -LOG_INTERVAL
        self._logging = True

    def start(self) -> None:
        """Start monitoring. Idempotent."""
        if self._limit and self._timer is None:
            self._timer = self._timers.after(SLOW_INTERVAL, self._check)

    def stop(self) -> None:
        """Stop monitoring. Idempotent."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _check(self) -> None:
        used = self._memory.used()
        if not self.active and used >= self._limit and self._connections():
            self._memory.shrink()
            used = self._memory.used()
            if used >= self._limit:
                self._set_active(active=True, used=used)
        elif self.active:
            if used >= RECOVERED * self._limit:
                self._memory.shrink()
                used = self._memory.used()
            if used < RECOVERED * self._limit or not self._connections():
                self._set_active(active=False, used=used)
        often = self.active or used >= BUSY * self._limit
        self._timer = self._timers.after(FAST_INTERVAL if often else SLOW_INTERVAL, self._check)

    def _set_active(self, *, active: bool, used: int) -> None:
        self.active = active
        now = trio.current_time()
        # Log both the start and the end of an overload, or neither, so that frequent changes do not fill the log.
        if active:
            self._logging = now - self._logged_at >= LOG_INTERVAL
        if self._logging:
            self._logged_at = now
            message = "not enough memory: the proxy refuses requests" if active else "the proxy accepts requests again"
            _log.warning(message, extra={"memory": used, "limit": self._limit, "connections": self._connections()})
        self._changed()
