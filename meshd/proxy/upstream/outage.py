"""The time in which a cluster has no reachable instance, and the calls that wait for its end.

One waiting call at a time is the probe, because a server would see and count a separate connection or request.
"""

from __future__ import annotations

from typing import Final

import trio

from meshd.net.timers import Timer, Timers

PROBE_INTERVAL: Final = 0.25
"""Seconds (the default of Caddy's ``lb_try_interval``)."""
SLOW_PROBE_INTERVAL: Final = 1.0
"""For Envoy, whose filters count each probe."""


class Outage:
    """Owned by an upstream. Calls wait only until ``deadline``, so a service that stays away fails fast."""

    def __init__(self, timers: Timers, now: float, wait: float) -> None:
        self.deadline, self.last_failure = now + wait, now
        self.calls = trio.lowlevel.ParkingLot()
        self._timers, self._wait = timers, wait
        self._timer: Timer | None = None
        self._interval, self._is_probing = PROBE_INTERVAL, False

    def is_outdated(self, now: float) -> bool:
        """Whether no call has failed for so long that the service may have been back."""
        max_gap = self._wait if self.last_failure >= self.deadline else 2 * SLOW_PROBE_INTERVAL
        return not self.calls and now > self.last_failure + max_gap

    async def wait_turn(self, interval: float) -> None:
        """Wait until the outage ends, or this call is the probe."""
        self._interval, self._is_probing = interval, False
        self._timer = self._timer or self._timers.after(interval, self._probe)
        await self.calls.park()

    def _probe(self) -> None:
        # A probe that has not come back has reached an instance, whose response may take long.
        self.calls.unpark(count=len(self.calls) if self._is_probing else 1)
        self._is_probing = True
        self._timer = self._timers.after(self._interval, self._probe) if self.calls else None
