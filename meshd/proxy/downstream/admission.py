"""Counts the connections of clients, and applies their limits.

When the limit of the proxy or of a listener is reached, ``proxy/downstream/eviction.py`` makes room. At the
limit of a client, its new connections are refused immediately. A client is an address. For IPv6 it is the /64
network, because one client usually owns such a network and may use all of its addresses.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

from meshd.net.address import client_address_key
from meshd.net.http.handler import Drain, IdleConnection
from meshd.proxy.downstream.eviction import ConnectionCapacity, end_idle
from meshd.proxy.limits import OtherWorkers, ProxyLimits


class ConnectionsByClient:
    """The connections by source."""

    __slots__ = ("_open", "max_connections")

    def __init__(self, max_connections: int) -> None:
        """``max_connections``: maximum number of connections of one source. With 0 there is no limit, and nothing is counted."""
        self.max_connections = max_connections
        self._open: dict[str, int] = {}

    def enter(self, host: str) -> str | None:
        """Count a connection.

        Returns:
            The value for ``leave``. None when the source has reached its limit.
        """
        if not self.max_connections:
            return ""
        source = client_address_key(host)
        count = self._open.get(source, 0)
        if count >= self.max_connections:
            return None
        self._open[source] = count + 1
        return source

    def leave(self, source: str) -> None:
        """A counted connection has ended."""
        if not source:
            return
        count = self._open[source] - 1
        if count:
            self._open[source] = count
        else:
            del self._open[source]


class ConnectionAcceptor(Protocol):
    """The acceptor of a connection, as far as the limits need it."""

    name: str
    open: int
    """The number of its connections."""
    drain_signal: Drain


class ConnectionLimits:
    """Counts connections. Created by the engine, used by its acceptors."""

    def __init__(
        self,
        limits: ProxyLimits,
        others: OtherWorkers,
        *,
        on_refused: Callable[[str, str], None],
        on_evicted: Callable[[int], None],
    ) -> None:
        """``on_refused`` counts a refused connection by listener and reason, ``on_evicted`` the ended idle ones."""
        self._limits = limits
        self._others = others
        self._count_refusal = on_refused
        self._count_evictions = on_evicted
        self.open = 0
        self.max_open = limits.connections
        """Below the limit while other sidecars of the process need their share of its file descriptors."""
        self.sources = ConnectionsByClient(limits.connections_per_source)
        self.acceptors: Sequence[ConnectionAcceptor] = ()
        self.idle_sessions: dict[IdleConnection, ConnectionAcceptor] = {}
        """The idle connections of ``tcpConnectionReuse``, the oldest first. Closing one fails no client."""
        self.waiting_acceptors = 0
        """The number of acceptors that wait for room."""
        self._capacity: ConnectionCapacity | None = None

    def set_limits(self, limits: ProxyLimits) -> None:
        """Open connections stay, even if they exceed the new limits."""
        self._limits = limits
        self.max_open = limits.connections
        self.sources.max_connections = limits.connections_per_source
        self._capacity = None

    def full(self, acceptor: ConnectionAcceptor) -> str:
        """The limit that a new connection would exceed, or ""."""
        limits = self._limits
        others = self._others
        if acceptor.open + others.connections(acceptor.name) >= limits.connections_per_listener:
            return "listener_limit"
        return "limit" if self.open + others.connections("") >= self.max_open else ""

    def rooms(self) -> dict[ConnectionAcceptor | None, tuple[int, int]]:
        """The connections that still fit, and their limit: for each acceptor in use, and under None for the proxy."""
        total = self.max_open
        per_listener = self._limits.connections_per_listener
        others = self._others
        rooms: dict[ConnectionAcceptor | None, tuple[int, int]] = {
            each: (per_listener - each.open - others.connections(each.name), per_listener)
            for each in self.acceptors
            if each.open
        }
        rooms[None] = total - self.open - others.connections(""), total
        return rooms

    async def make_room(self, acceptor: ConnectionAcceptor) -> bool:
        """Wait for room for one more connection, see ``ConnectionCapacity``.

        Later connections wait in the kernel's queue during this time.
        """
        limits = self._limits
        reason = self.full(acceptor)
        is_listener_limit = reason == "listener_limit"
        acceptors = (acceptor,) if is_listener_limit else self.acceptors
        max_connections = limits.connections_per_listener if is_listener_limit else self.max_open
        if self._capacity is None:
            self._capacity = ConnectionCapacity(limits.connection_wait, self._count_evictions)
        drains = [each.drain_signal for each in acceptors]
        self.waiting_acceptors += 1
        try:
            has_room = await self._capacity.wait(
                lambda: self.full(acceptor), max_connections, drains, lambda: self._end_idle_session(acceptors)
            )
        finally:
            self.waiting_acceptors -= 1
        if not has_room:
            self._count_refusal(acceptor.name, reason)
        return has_room

    def end_surplus(self) -> None:
        """End idle connections above ``max_open``, without waiting for a new client."""
        surplus = self.open - self.max_open
        while surplus > 0 and self._end_idle_session(self.acceptors):
            self._count_evictions(1)
            surplus -= 1
        if surplus > 0:
            self._count_evictions(end_idle(surplus, [each.drain_signal for each in self.acceptors]))

    def _end_idle_session(self, acceptors: Sequence[ConnectionAcceptor]) -> bool:
        for connection, acceptor in self.idle_sessions.items():
            if acceptor in acceptors:
                del self.idle_sessions[connection]
                connection.end_idle()
                return True
        return False

    def enter(self, acceptor: ConnectionAcceptor, client: str | None) -> str | None:
        """Count a new connection, unless its client has too many.

        Args:
            acceptor: The acceptor of the connection.
            client: The client address. None when a PROXY protocol header will contain it.

        Returns:
            The source of the connection, for ``leave``. None when the connection is refused.
        """
        source = self.sources.enter(client) if client is not None else ""
        if source is None:
            self._count_refusal(acceptor.name, "source_limit")
            return None
        acceptor.open += 1
        self.open += 1
        return source

    def leave(self, acceptor: ConnectionAcceptor, source: str) -> None:
        """A connection has ended."""
        acceptor.open -= 1
        self.open -= 1
        self.sources.leave(source)
        if self._capacity is not None:
            self._capacity.connection_ended()
