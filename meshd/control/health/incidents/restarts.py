"""Finds the crash loop of an instance that is neither a pod nor a container, from the times of its restarts. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

MIN_RESTARTS: Final = 3
MAX_PAUSE: Final = 60.0
"""Seconds between the first restarts of a loop."""
BACKOFF_FACTOR: Final = 2.5
"""A supervisor may double its pause before each restart."""


class CrashLoop(NamedTuple):
    """Restarts in a row. Times are seconds since the epoch."""

    restarts: int
    began: float
    last: float
    longest_pause: float = 0.0

    def is_continued_at(self, moment: float) -> bool:
        """Whether a restart at this time would belong to it."""
        if self.restarts < MIN_RESTARTS:
            return moment - self.last <= MAX_PAUSE
        return moment - self.last <= max(MAX_PAUSE, BACKOFF_FACTOR * self.longest_pause)


def current_crash_loop(restart_times: Sequence[float], now: float) -> CrashLoop | None:
    """Return the loop in the restarts of one instance, unless it has ended."""
    loop = None
    for moment in restart_times:
        if loop is not None and loop.is_continued_at(moment):
            loop = CrashLoop(loop.restarts + 1, loop.began, moment, max(loop.longest_pause, moment - loop.last))
        else:
            loop = CrashLoop(1, moment, moment)
    if loop is None or loop.restarts < MIN_RESTARTS or not loop.is_continued_at(now):
        return None
    return loop
