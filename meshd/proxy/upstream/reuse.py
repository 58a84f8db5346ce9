"""Keeps mutual TLS connections to other sidecars for further TCP connections of clients (``tcpConnectionReuse``).

The balancer and the circuit breaker come first, and see each stream as a new connection. Idle connections count for
neither. ``proxy/downstream/reuse.py`` is the server's side.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import trio

from meshd.errors import strip_traceback
from meshd.net.abc import Connection
from meshd.net.reuse.connection import CONNECTION_ERRORS, ReusableConnection, Stream
from meshd.net.tcp import socket_of
from meshd.net.timers import Timer, Timers
from meshd.protocol.snapshot.cluster import Cluster
from meshd.protocol.snapshot.names import REUSE_ALPN
from meshd.proxy.overload import TLS_CONNECTION_SIZE
from meshd.proxy.tls.provider import TlsProvider
from meshd.proxy.upstream.endpoint import Host
from meshd.units import KIB, SECONDS

MAX_IDLE_PER_HOST: Final = 16
MAX_IDLE: Final = 64
"""For the whole process. One more closes the connection that has been idle longest."""
IDLE_TIMEOUT: Final = 10 * SECONDS
MAX_AGE: Final = 60 * SECONDS
"""An older connection gets no further stream, because firewalls and load balancers decide only about new connections."""
MAX_SENT_SIZE: Final = 64 * KIB
"""After a larger upload, the connection is not kept. The server's application may not have read it yet, and the next
stream would wait for that. A smaller one fits into the application's socket."""
ACCEPT_TIMEOUT: Final = 1 * SECONDS
"""Without a response in this time, a new connection replaces the idle one (the first timeout of TCP)."""

Connect = Callable[[Cluster, Host, tuple[str, ...]], Awaitable[Connection]]
"""Opens a new connection with this ALPN offer."""


def _allows_reuse(cluster: Cluster, host: Host) -> bool:
    """Whether every new connection to this host would be the same, and would lead directly to a sidecar."""
    if cluster.tunnel is not None or host.base is not None or host.dial is not None:
        # A view belongs to one client, as with the PROXY protocol. With ``dial``, each connection selects an address.
        return False
    if host.endpoint.via is not None or host.endpoint.members:
        # An east-west gateway cannot see streams, so its policies and its drain would miss them.
        return False
    return cluster.uses_mesh_mtls(host.endpoint)


class _KeptConnection:
    __slots__ = ("cluster", "generation", "host", "offer", "opened_at", "reusable")

    def __init__(
        self, reusable: ReusableConnection, cluster: Cluster, host: Host, generation: int, offer: tuple[str, ...]
    ) -> None:
        self.reusable: Final = reusable
        self.cluster: Final = cluster
        self.host: Final = host
        self.generation: Final = generation
        self.offer: Final = offer
        """The server applies what it says to each stream."""
        self.opened_at: Final = trio.current_time()


class TcpPool:
    """The idle connections of an engine. Created for the first connection that may be reused."""

    def __init__(self, connect: Connect, tls: TlsProvider, timers: Timers) -> None:
        self._connect = connect
        self._tls = tls
        self._timers = timers
        self._idle: dict[_KeptConnection, Timer] = {}
        """With their idle timers, the most recently used one last."""
        self._generation = 0

    async def open(self, cluster: Cluster, host: Host, offer: tuple[str, ...]) -> Connection:
        """As ``Connector.open_tcp``, but without a handshake if there is an idle connection."""
        if not _allows_reuse(cluster, host):
            return await self._connect(cluster, host, tuple(name for name in offer if name != REUSE_ALPN))
        kept = self._take(cluster, host, offer)
        if kept is not None:
            stream = await self._open_stream(kept)
            if stream is not None:
                return self._lend(kept, stream)
            # The others have most likely failed for the same reason.
            self.close_host(host)
        generation = self._generation
        connection = await self._connect(cluster, host, offer)
        if connection.tls is None or connection.tls.alpn != REUSE_ALPN:
            return connection
        reusable = ReusableConnection(connection, is_client=True)
        return self._lend(_KeptConnection(reusable, cluster, host, generation, offer), Stream(reusable))

    def close_host(self, host: Host) -> None:
        """Close the idle connections to a host."""
        for kept in self._idle_of(host):
            self._close(kept)

    def limit_idle(self, max_idle: int, max_size: float) -> None:
        """Close the oldest idle connections above this number or these bytes."""
        while self._idle and (len(self._idle) > max_idle or len(self._idle) * TLS_CONNECTION_SIZE > max_size):
            self._close(next(iter(self._idle)))

    def renew(self) -> None:
        """Use none of the present connections for another stream. Running streams continue."""
        self._generation += 1
        self.limit_idle(0, 0.0)

    def _idle_of(self, host: Host) -> list[_KeptConnection]:
        return [each for each in self._idle if each.host is host]

    def _take(self, cluster: Cluster, host: Host, offer: tuple[str, ...]) -> _KeptConnection | None:
        for kept in reversed(self._idle_of(host)):
            if kept.offer != offer:
                continue
            is_young = trio.current_time() < kept.opened_at + MAX_AGE
            has_same_settings = kept.cluster is cluster or kept.cluster == cluster
            if is_young and has_same_settings and self._tls.is_still_valid(kept.reusable.secured):
                self._remove(kept)
                return kept
            self._close(kept)
        return None

    async def _open_stream(self, kept: _KeptConnection) -> Stream | None:
        """None if the connection is stale. The server has then got no byte of the client."""
        reusable = kept.reusable
        timeout = min(ACCEPT_TIMEOUT, kept.cluster.limits.connect_timeout)
        # A timer costs much less than a cancel scope.
        timer = self._timers.after(timeout, reusable.close, reusable.secured)
        try:
            return await reusable.open_stream()
        except CONNECTION_ERRORS as error:
            reusable.close()
            strip_traceback(error)
            return None
        except BaseException:
            reusable.close()
            raise
        finally:
            timer.cancel()

    def _lend(self, kept: _KeptConnection, stream: Stream) -> Stream:
        stream.on_idle = partial(self._keep, kept)
        return stream

    def _keep(self, kept: _KeptConnection) -> None:
        if not self._should_keep(kept):
            kept.reusable.close()
            return
        if len(self._idle) >= MAX_IDLE:
            self._close(next(iter(self._idle)))
        close = partial(self._close, kept)
        self._idle[kept] = self._timers.after(IDLE_TIMEOUT, close, kept.reusable.secured)
        kept.reusable.secured.on_hangup = close

    def _should_keep(self, kept: _KeptConnection) -> bool:
        if kept.host.retired or kept.generation != self._generation:
            return False
        if kept.reusable.framing.sent_size > MAX_SENT_SIZE:
            return False
        sock = socket_of(kept.reusable.secured)
        if sock is not None and sock.has_copied_keepalive:
            # The next client must not get the short keep-alive time of this one.
            return False
        return len(self._idle_of(kept.host)) < MAX_IDLE_PER_HOST

    def _remove(self, kept: _KeptConnection) -> None:
        self._idle.pop(kept).cancel()
        kept.reusable.secured.on_hangup = None

    def _close(self, kept: _KeptConnection) -> None:
        self._remove(kept)
        kept.reusable.close()
