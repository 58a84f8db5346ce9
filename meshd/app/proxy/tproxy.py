"""Follows how the kernel redirects connections to a sidecar: with REDIRECT or with TPROXY."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from typing import NoReturn

import trio

from meshd.errors import ConfigError
from meshd.protocol.snapshot.root import Snapshot

logger = logging.getLogger(__name__)

CHECK_INTERVAL = 1.0
"""Seconds until a running sidecar notices that ``meshd capture install`` has changed the mode."""


class InterceptionMode:
    """The mode comes from the kernel, so that the sidecar and the rules always agree."""

    def __init__(self, read_is_tproxy: Callable[[], bool]) -> None:
        self._read_is_tproxy = read_is_tproxy
        self.is_tproxy = read_is_tproxy()
        self._snapshot: Snapshot | None = None

    def note_applied(self, received: Snapshot) -> None:
        """Keep a snapshot, because another mode needs another adaptation of it."""
        self._snapshot = received

    async def follow(self, apply: Callable[[Snapshot], None]) -> NoReturn:
        """Apply the snapshot again whenever the mode changes."""
        while True:
            await trio.sleep(CHECK_INTERVAL)
            before = self.is_tproxy
            with suppress(OSError):
                self.is_tproxy = self._read_is_tproxy()
            if self.is_tproxy == before or self._snapshot is None:
                continue
            try:
                apply(self._snapshot)
                logger.info("the interception mode is now %s", "TPROXY" if self.is_tproxy else "REDIRECT")
            except ConfigError as error:
                logger.warning("the new interception mode needs a valid configuration: %s", error)
