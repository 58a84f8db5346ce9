"""Decides when the process of a threaded adapter must be replaced. Pure."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from meshd.policy.adapters.memory import MAX_MEMORY_GROWTH
from meshd.units import MIB, SECONDS

MAX_LATENESS: Final = 10 * SECONDS
"""A call that is still running this long after its timeout will probably never return."""
MAX_STANDSTILL: Final = 3 * SECONDS
"""The same if such calls hold all threads, so that every request fails."""


def find_stuck_calls(deadlines: Collection[float], max_threads: int, last_result: float, now: float) -> str:
    """The problem of a process whose running calls have these deadlines, or ""."""
    if min(deadlines, default=now) + MAX_LATENESS <= now:
        return f"is stuck: a call is still running {MAX_LATENESS:g} s after its timeout"
    late = sum(deadline + MAX_STANDSTILL <= now for deadline in deadlines)
    if late >= max_threads and last_result + MAX_STANDSTILL <= now:
        return f"is stuck: no call has returned for {MAX_STANDSTILL:g} s"
    return ""


def find_excess_memory(size: int, size_after_setup: int, proxy_limit: int) -> str:
    """The problem of a process of this size, or "". The other two values are 0 if there is none."""
    # During a reload, the limit must have room for two processes.
    if proxy_limit and size > proxy_limit / 2:
        return f"used more than half of the proxy's memory limit of {proxy_limit // MIB} MiB"
    if size_after_setup and size > size_after_setup + MAX_MEMORY_GROWTH:
        return f"grew by more than {MAX_MEMORY_GROWTH // MIB} MiB of memory"
    return ""
