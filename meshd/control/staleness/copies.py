"""Confirms that a copy is current, by reading its source again.

A watch cannot prove this, because a lost connection looks like a quiet store for many seconds. So a confirmation is a
read that begins after the request for it. All requests that arrive in the meantime share the next read.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import Final

import attrs
import trio

from meshd.control.staleness.stamps import SeenVersions, Stamp
from meshd.errors import MeshdError
from meshd.units import SECONDS

log = logging.getLogger(__name__)

RETRY_DELAY: Final = 1 * SECONDS
MIN_PAUSE: Final = 0.1 * SECONDS
"""The shortest time between two reads. Any proxy can ask for one."""


@attrs.define(eq=False)
class Copy:
    """The control plane's copy of the store or of the shared state. The creator must start ``run``."""

    version: Callable[[], str]
    """Returns the version that is in force; "" before the first one."""
    catch_up: Callable[[], Awaitable[None]]
    """Returns when all that the source has now is in force. Raises MeshdError or OSError."""
    problem: Callable[[], str]
    """Returns why the copy does not follow its source; "" if no reason is known."""
    wall_clock: Callable[[], float]
    _seen: SeenVersions = attrs.field(factory=SeenVersions)
    on_version: Callable[[], None] = lambda: None
    _stamp: Stamp | None = attrs.field(default=None, init=False)
    # Reads are numbered from 1.
    _started: int = attrs.field(default=0, init=False)
    _wanted: int = attrs.field(default=0, init=False)
    _confirmed: int = attrs.field(default=0, init=False)
    _changed: trio.Event = attrs.field(factory=trio.Event, init=False)

    def record_version(self) -> Stamp | None:
        """Remember the version that is in force, and return its stamp; None before the first one."""
        if version := self.version():
            self._seen.add(version, self.wall_clock())
            if self._seen.current is not self._stamp:
                self._stamp = self._seen.current
                self.on_version()
                self._wake()
        return self._stamp

    @property
    def next_read(self) -> int:
        """The number of the first read that begins from now on."""
        return self._started + 1

    def covers(self, stamp: Stamp | None, read: int) -> bool:
        """Whether the copy is at least as new as what a proxy had before this read."""
        if self.record_version() is None:
            return False
        return self._confirmed >= read or (stamp is not None and self._seen.covers(stamp))

    async def confirm(self, stamp: Stamp | None, read: int) -> None:
        """Wait until ``covers`` holds, unless the source is known to fail. The caller sets a deadline."""
        while not self.covers(stamp, read):
            # The first version is often that of the stamp, so a start needs no second read.
            if self._stamp is not None and read > self._wanted:
                self._wanted = read
                self._wake()
            if self.problem():
                return
            await self._changed.wait()

    async def run(self) -> None:
        """Read the source on request, until cancelled."""
        while True:
            while self._wanted <= self._confirmed:
                await self._changed.wait()
            self._started += 1
            started_at = trio.current_time()
            if await self._try_read():
                self._confirmed = self._started
                self._wake()
                await trio.sleep(MIN_PAUSE)
            else:
                await trio.sleep_until(started_at + RETRY_DELAY)

    async def _try_read(self) -> bool:
        if self.problem():
            return False
        try:
            await self.catch_up()
        except (MeshdError, OSError) as error:
            # The source reports its own failures.
            log.debug("a copy cannot be confirmed", extra={"error": str(error)})
            return False
        return not self.problem()

    def _wake(self) -> None:
        self._changed.set()
        self._changed = trio.Event()
