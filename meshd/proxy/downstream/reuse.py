"""Keeps the mutual TLS connection of another proxy open until its next stream (``tcpConnectionReuse``).

The server may close an idle connection at any moment, because the client then opens a new one. ``dispatch.py`` admits
each stream like a new connection. ``proxy/upstream/reuse.py`` is the client's side.
"""

from __future__ import annotations

from typing import Final

import trio

from meshd.errors import strip_traceback
from meshd.net.abc import Connection
from meshd.net.http.handler import BlockedExchange, Drain
from meshd.net.reuse.connection import CONNECTION_ERRORS, ReusableConnection, Stream
from meshd.net.sniffing import SniffResult
from meshd.net.timers import Timers
from meshd.protocol.snapshot.listener import DownstreamTls
from meshd.units import SECONDS

IDLE_TIMEOUT: Final = 15 * SECONDS
"""Longer than that of the client, which therefore usually closes first."""


class ReuseSession:
    """A reusable connection, with the ClientHello and the settings of its handshake (``IdleConnection``)."""

    def __init__(self, secured: Connection, sniffed: SniffResult, tls: DownstreamTls) -> None:
        self.reusable: Final = ReusableConnection(secured, is_client=False)
        self.sniffed: Final = sniffed
        self.tls: Final = tls
        self._idle_until: float | None = None

    def has_settings(self, tls: DownstreamTls | None) -> bool:
        """Whether the handshake had these settings."""
        return tls is self.tls or tls == self.tls

    def first_stream(self) -> Connection:
        """The stream that the handshake has opened."""
        return Stream(self.reusable)

    async def wait_open(self, drain: Drain, timers: Timers) -> bool:
        """Wait until the client asks for another stream. Returns False if the connection must end instead."""
        if not self.reusable.is_idle or drain.active:
            return False
        self._idle_until = trio.current_time() + IDLE_TIMEOUT
        timer = timers.at(self._idle_until, self.end_idle, self.reusable.secured)
        drain.watch(self, self.end_idle)
        try:
            await self.reusable.wait_open()
        except CONNECTION_ERRORS as error:
            strip_traceback(error)
            return False
        finally:
            self._idle_until = None
            drain.forget(self)
            timer.cancel()
        return True

    def idle_until(self) -> float | None:
        return self._idle_until

    def end_idle(self) -> None:
        if self._idle_until is not None:
            self.reusable.close()

    def blocked(self) -> list[BlockedExchange]:
        return []

    def buffered(self) -> dict[Connection, int]:
        return {}
