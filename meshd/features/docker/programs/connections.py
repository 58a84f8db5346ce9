"""The connections of a proxy to one container, which end with it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

import attrs
import trio

from meshd.errors import ConnectionLost
from meshd.net.address import Address
from meshd.net.tcp import SocketConnection
from meshd.units import SECONDS

LAST_RESPONSE_TIMEOUT: Final = 1 * SECONDS
"""How long the sidecar of a replaced container can still send the last responses of its application."""
ENDED: Final = "its container has ended"


@attrs.define(eq=False)
class PeerConnections:
    """The connections to one container. Its network disappears without a reset, so requests would wait without end."""

    _open: list[SocketConnection] = attrs.field(factory=list)
    _connecting: set[trio.CancelScope] = attrs.field(factory=set)
    _prune_at: int = 0

    @property
    def is_used(self) -> bool:
        """Whether a connection is open."""
        return not all(each.is_closed for each in self._open)

    async def connect(
        self, dial: Callable[[Address], Awaitable[SocketConnection]], address: Address
    ) -> SocketConnection:
        """Connect, and remember the connection."""
        with trio.CancelScope() as scope:
            self._connecting.add(scope)
            try:
                connection = await dial(address)
            finally:
                self._connecting.remove(scope)
            self.add(connection)
            return connection
        raise ConnectionLost(ENDED)

    def add(self, connection: SocketConnection) -> None:
        """Remember a connection."""
        if len(self._open) >= self._prune_at:
            self._open = [each for each in self._open if not each.is_closed]
            self._prune_at = 2 * len(self._open)
        self._open.append(connection)

    async def abort_later(self) -> None:
        """End all connections after ``LAST_RESPONSE_TIMEOUT``."""
        for scope in self._connecting:
            scope.cancel()
        await trio.sleep(LAST_RESPONSE_TIMEOUT)
        self.abort()

    def abort(self, reason: str = ENDED) -> None:
        """End all connections."""
        for scope in self._connecting:
            scope.cancel()
        for connection in self._open:
            connection.abort(ConnectionLost(reason))
