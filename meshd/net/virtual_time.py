"""Lets a task wait for another thread or process when a test runs the proxy on virtual time."""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

import trio

_WAITING: Final = trio.lowlevel.RunVar[list[tuple[float, float]]]("clock settings before each wait for a thread")


def is_virtual() -> bool:
    """Whether the clock is a ``MockClock``."""
    # A real proxy does not import ``trio.testing``.
    return hasattr(trio.lowlevel.current_clock(), "autojump_threshold")


@contextmanager
def real_time() -> Iterator[None]:
    """Run a ``MockClock`` at real speed. It would skip to the next timeout, because it does not see other threads."""
    clock: Any = trio.lowlevel.current_clock()
    if not is_virtual():
        yield
        return
    settings = _WAITING.get([])
    _WAITING.set(settings)
    settings.append((clock.rate, clock.autojump_threshold))
    clock.rate, clock.autojump_threshold = 1.0, math.inf
    try:
        yield
    finally:
        # In whichever order the waits end, the last one restores the first settings.
        clock.rate, clock.autojump_threshold = settings.pop()
