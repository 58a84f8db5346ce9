"""Decides how many TLS handshakes a pool runs at the same time. Pure.

A handshake needs the CPU time of about ten requests. One for each waiting request would slow the proxy down, so that
even more requests wait, although a few connections can serve them all. But a fixed limit would hurt whenever the CPU is
not the bottleneck. So after each ``PACING_INTERVAL``, the limit follows what has happened:

- No handshake has ended: the endpoint is distant or dead, so twice as many may run.
- At least as many connections have become free as were opened: waiting works, so the limit is halved.
- Otherwise, as with slow servers and long polls, each new connection raises the limit, as in TCP's slow start.

If the check comes late, the proxy itself is the bottleneck, and the limit grows by at most one, until ``MAX_STALL``.
"""

from __future__ import annotations

from typing import Final

MIN_HANDSHAKES: Final = 2
"""With two, client and server can compute at the same time."""
INITIAL_HANDSHAKES: Final = 4
PACING_INTERVAL: Final = 0.01
"""Seconds. A handshake with a nearby endpoint takes less than half as long."""
MAX_TIMER_LAG: Final = 0.002
"""Seconds by which a timer can be late in an idle process: epoll rounds up to milliseconds."""
MAX_STALL: Final = 0.1
"""Seconds without a finished handshake that a busy proxy does not explain."""


class HandshakeLimit:
    """The limit of one pool, for as long as it holds back handshakes."""

    __slots__ = ("_last_progress", "finished", "next_check", "reused", "size")

    def __init__(self, now: float, running: int) -> None:
        self.size = max(INITIAL_HANDSHAKES, running)
        self.next_check = now + PACING_INTERVAL
        self.finished = 0
        """The number of successful handshakes since the last check."""
        self.reused = 0
        """How often a connection has become free for a waiting request since then."""
        self._last_progress = now

    def check(self, now: float, running: int) -> None:
        """Called at ``next_check``, with the number of running handshakes."""
        is_busy = now - self.next_check > MAX_TIMER_LAG and now - self._last_progress <= MAX_STALL
        if not self.finished:
            self.size = max(self.size, running + 1 if is_busy else 2 * running)
        elif self.reused >= self.finished:
            self.size = max(MIN_HANDSHAKES, self.size // 2)
        else:
            self.size += 1 if is_busy else self.finished
        if self.finished:
            self._last_progress = now
        self.finished, self.reused, self.next_check = 0, 0, now + PACING_INTERVAL
