"""The parts and packs that the proxies of a simulated mesh have in common. Real sidecars use ``neighbours.py``.

A digest names exactly one content. So a proxy that takes it from here runs what it would have downloaded and stored.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Final

import attrs
import trio

from meshd.protocol.snapshot.codec import Codecs
from meshd.units import SECONDS

if TYPE_CHECKING:
    from meshd.agent.spool import SpooledPack

MAX_WAIT: Final = 0.001 * SECONDS
"""A download takes no simulated time, unless its machine has a network fault, which must not delay other machines."""


@attrs.frozen(eq=False)
class SharedParts:
    """Everything stays until the mesh closes."""

    stored: dict[str, bytes] = attrs.field(factory=dict)
    """It takes the place of the directory ``parts`` of each proxy."""
    packs: dict[str, SpooledPack] = attrs.field(factory=dict)
    """Those that have arrived and are checked."""
    codecs: Codecs = attrs.field(factory=Codecs)
    _downloads: trio.Lock = attrs.field(factory=trio.Lock)

    @asynccontextmanager
    async def turn(self) -> AsyncIterator[None]:
        """Wait for the download of another proxy, which usually needs the same packs."""
        with trio.move_on_after(MAX_WAIT) as wait:
            await self._downloads.acquire()
        try:
            yield
        finally:
            if not wait.cancelled_caught:
                self._downloads.release()
