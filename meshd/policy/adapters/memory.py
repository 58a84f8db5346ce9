"""Measures the memory that an adapter uses, on a sample of its calls. Pure.

The growth of the process during one of 64 calls is multiplied by 64. This is correct on average, but can be wrong for
a single call. Therefore the estimate counts only if the process has really grown: a busy proxy must not blame its
adapter.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from meshd.units import MIB

MAX_MEMORY_GROWTH: Final = 256 * MIB
"""The limit for the growth of the process in bytes since the adapter was loaded, if more than half of it belongs to the
adapter."""
CALLS_PER_SAMPLE: Final = 64
"""The number of calls for each measurement; a power of two."""


class MemoryUsage:
    """The estimate for one adapter. The caller uses ``begin`` and ``end`` around each call.

    Args:
        read_memory: Returns the memory of the process in bytes; 0 if it is unknown.
        on_exceeded: Called when the adapter exceeds the limit.
    """

    __slots__ = (
        "_calls",
        "_code",
        "_estimate",
        "_memory_at_load",
        "_memory_before_call",
        "_on_exceeded",
        "_read_memory",
    )

    def __init__(self, read_memory: Callable[[], int], on_exceeded: Callable[[], None]) -> None:
        self._read_memory = read_memory
        self._on_exceeded = on_exceeded
        self._code: object = None
        self._memory_at_load = 0
        self._estimate = 0
        self._calls = 0
        self._memory_before_call = 0

    def begin(self, code: object) -> None:
        """A call starts."""
        self._calls += 1
        if not self._calls & (CALLS_PER_SAMPLE - 1) or code is not self._code:
            self._memory_before_call = self._read_memory()
            if code is not self._code:
                self._code, self._memory_at_load, self._estimate = code, self._memory_before_call, 0

    def end(self) -> None:
        """The call has ended."""
        if not self._memory_before_call:
            return
        memory = self._read_memory()
        self._estimate += max(0, memory - self._memory_before_call) * CALLS_PER_SAMPLE
        self._memory_before_call = 0
        growth = memory - self._memory_at_load
        if growth > MAX_MEMORY_GROWTH and self._estimate > growth // 2:
            self._code = None
            self._on_exceeded()
