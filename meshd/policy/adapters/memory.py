"""Measures the memory that an adapter uses, on a sample of its calls. Pure.

The growth of the process during one of 64 calls is multiplied by 64. This is correct on average, but can be wrong for
a single call. Therefore the estimate counts only if the process has really grown: a busy proxy must not blame its
adapter.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

MIB: Final = 1024 * 1024
MOST: Final = 256 * MIB
"""The limit for the growth of the process in bytes since the adapter was loaded, if more than half of it belongs to the
adapter."""
EVERY: Final = 64
"""The number of calls for each measurement; a power of two."""


class MemoryUsage:
    """The estimate for one adapter. The caller uses ``begin`` and ``end`` around each call.

    Args:
        used: Returns the memory of the process in bytes; 0 if it is unknown.
        too_much: Called when the adapter exceeds the limit.
    """

    __slots__ = ("_before", "_calls", "_code", "_first", "_taken", "_too_much", "_used")

    def __init__(self, used: Callable[[], int], too_much: Callable[[], None]) -> None:
        self._used = used
        self._too_much = too_much
        # The whole mutable state: the code that is measured, the memory of the process when it was loaded, the
        # estimated memory of the adapter, the number of calls, and the memory before the measured call.
        self._code: object = None
        self._first = 0
        self._taken = 0
        self._calls = 0
        self._before = 0

    def begin(self, code: object) -> None:
        """A call starts."""
        self._calls += 1
        if not self._calls & (EVERY - 1) or code is not self._code:
            self._before = self._used()
            if code is not self._code:
                self._code, self._first, self._taken = code, self._before, 0

    def end(self) -> None:
        """The call has ended."""
        if not self._before:
            return
        now = self._used()
        self._taken += max(0, now - self._before) * EVERY
        self._before = 0
        grown = now - self._first
        if grown > MOST and self._taken > grown // 2:
            self._code = None
            self._too_much()
