"""Lets the receive windows of a distant peer grow while the receiver keeps up. Pure.

A sender can send one window in each round trip, so 256 KiB allow 2.6 MB/s at 100 ms. But the proxy must store a whole
window when the receiver pauses. Therefore a window grows only if it limits the speed: the receiver has read nearly a
whole window in two round trips, and waits for more. It shrinks again when less is read. All growth comes from one
``WindowBudget``.

The round trip needs no frames of its own. It is the time until the peer acknowledges the settings, or a shorter time in
which more than a window has arrived.

Source: the receive buffers of Linux (``tcp_rcv_space_adjust``) and the flow control of quic-go.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from meshd.net.http.limits import HttpLimits, WindowBudget
from meshd.units import MIB, SECONDS

MAX_STREAM_WINDOW: Final = 16 * MIB
"""Bytes to which the window of a stream can grow (Envoy's window)."""
MAX_CONNECTION_WINDOW: Final = 2 * MAX_STREAM_WINDOW
"""The same for a connection. It opens only after half of it was used."""
MIN_ROUND_TRIP: Final = 0.005 * SECONDS
"""The windows of a nearer peer do not grow. They allow 50 MB/s, and a busy machine causes such delays too."""
GROWTH_FACTOR: Final = 8
"""With this factor, the default window reaches its maximum in two round trips."""
_DEFAULTS: Final = HttpLimits()


class Distance:
    """The round trip of one connection. Belongs to its codec, and is created when the settings are sent.

    Windows below the default never grow, because a user has chosen them to save memory.
    """

    __slots__ = ("_began", "_limits", "budget", "now", "round_trip")

    def __init__(self, limits: HttpLimits, budget: WindowBudget, now: Callable[[], float]) -> None:
        self._limits = limits
        self._began = now()
        self.budget = budget
        self.now = now
        self.round_trip = 0.0
        """0 while it is unknown."""

    def settings_acknowledged(self) -> None:
        """The peer has acknowledged settings. Only the first ones count."""
        self.round_trip = self.round_trip or self.now() - self._began

    @property
    def is_far(self) -> bool:
        """Whether windows may grow."""
        return self.round_trip >= MIN_ROUND_TRIP and self.budget.size > 0

    def connection_window(self) -> int:
        """The size that the window of the connection needs. It costs no memory, because it ignores stored bytes."""
        size = self._limits.h2_connection_window
        return max(size, MAX_CONNECTION_WINDOW) if self.is_far and size >= _DEFAULTS.h2_connection_window else size

    def stream_window(self) -> GrowingWindow | None:
        """The window for a stream; None if it keeps its size."""
        size = self._limits.h2_stream_window
        return GrowingWindow(self, size) if self.is_far and size >= _DEFAULTS.h2_stream_window else None


class GrowingWindow:
    """The receive window of one stream. Its body creates and closes it.

    A round ends after two round trips, or when the window grows.
    """

    __slots__ = ("_allowed", "_began", "_distance", "_initial", "_read", "_target", "size")

    def __init__(self, distance: Distance, size: int) -> None:
        self._distance = distance
        self._initial = self._target = self.size = size
        self._begin_round(distance.now())

    def _begin_round(self, now: float) -> None:
        self._began = now
        self._read = 0
        self._allowed = self.size

    def read(self, size: int) -> int:
        """The receiver has read this number of bytes. Returns how many more the peer may send."""
        distance = self._distance
        now = distance.now()
        elapsed = now - self._began
        if elapsed > 2 * distance.round_trip:
            needed = int(4 * self._read * distance.round_trip / elapsed) if distance.is_far else 0
            self._target = max(self._initial, min(self.size, needed))
            self._begin_round(now)
        elif self._read > self._allowed and elapsed > 0:
            # The peer could send these bytes only after an update of this round had reached it.
            distance.round_trip = min(distance.round_trip, elapsed)
        self._read += size
        withheld = min(size, self.size - self._target)
        self._shrink(withheld)
        return size - withheld

    def grow(self) -> int:
        """The receiver has read everything, and waits. Returns by how many bytes the window grows."""
        distance = self._distance
        if self._read < self.size * 7 // 8 or not distance.is_far:
            return 0
        now = distance.now()
        if now - self._began > 2 * distance.round_trip:
            return 0
        more = distance.budget.take(min(self.size * GROWTH_FACTOR, MAX_STREAM_WINDOW) - self.size)
        if more:
            self._begin_round(now)
            self._target = self.size = self.size + more
        return more

    def close(self) -> None:
        """No more data will be stored."""
        self._shrink(self.size - self._initial)

    def _shrink(self, size: int) -> None:
        self.size -= size
        self._distance.budget.give_back(size)
