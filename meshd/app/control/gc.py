"""Runs Python's garbage collector when the control plane has little work, so that proxies that wait for a change do not wait for the collector.

Python would start the collector after a number of new objects, and each change creates many. A collection takes 10
ms, and delays all responses. Reference counting frees nearly all objects, so only a little garbage waits.
"""

from __future__ import annotations

import gc
import time
from collections.abc import Callable
from typing import Final

import attrs
import trio

CHECK_INTERVAL: Final = 0.5
"""Seconds between two checks."""
IDLE_SHARE: Final = 0.1
"""The share of a processor below which the control plane counts as idle."""
MIN_YOUNG_OBJECTS: Final = 20_000
"""The number of young objects that is worth a collection, the same as for proxies (``runtime.GC_THRESHOLD``)."""
MAX_YOUNG_OBJECTS: Final = 100_000
"""The number of young objects that starts a collection even under load: at most some 30 MB, and 50 ms."""
OLD_GENERATION_THRESHOLD: Final = 20
"""The number of collections after which older objects are included (Python's default is 10; proxies use the same)."""


@attrs.define
class GarbageCollection:
    """Created for a process whose only program is a control plane, because a process has only one collector.

    ``cpu_time``: seconds of processor time of the event loop.
    """

    cpu_time: Callable[[], float] = time.thread_time
    _last_cpu_time: float = attrs.field(default=0.0, init=False)
    _collections: int = attrs.field(default=0, init=False)

    async def run(self) -> None:
        """Collect until cancelled. Then Python's own collection continues."""
        gc.disable()
        try:
            while True:
                self._last_cpu_time = self.cpu_time()
                await trio.sleep(CHECK_INTERVAL)
                generation = self.due(gc.get_count()[0])
                if generation is not None:
                    gc.collect(generation)
        finally:
            gc.enable()

    def due(self, young: int) -> int | None:
        """The oldest generation to collect now, or None. ``young``: objects created since the last collection."""
        quiet = self.cpu_time() - self._last_cpu_time < IDLE_SHARE * CHECK_INTERVAL
        if young < (MIN_YOUNG_OBJECTS if quiet else MAX_YOUNG_OBJECTS):
            return None
        self._collections += 1
        if self._collections % OLD_GENERATION_THRESHOLD:
            return 0
        return 1 if self._collections % OLD_GENERATION_THRESHOLD**2 else 2
