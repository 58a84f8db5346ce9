"""The control plane's listeners: accept connections, do the TLS handshake and serve HTTP.

The Envoy mode uses this module too, so it must not load the API.

Port 15012 uses TLS with the control plane's present certificate. The client certificate is optional, because a proxy
needs this port to get its first certificate. Port 15014 uses plain HTTP.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress

import attrs
import trio

from meshd.certs.tls.contexts import TlsContexts
from meshd.certs.tls.peers import verified_chain, verify_spiffe
from meshd.errors import ConnectionLost, DeadlineExceeded, IdentityError, MeshdError, ProtocolError
from meshd.net.abc import Connection, Listener
from meshd.net.http.handler import Drain, Handler
from meshd.net.http.limits import HttpLimits
from meshd.net.http.server import serve_connection
from meshd.net.log_limit import LogLimit
from meshd.net.open_files import max_sockets
from meshd.net.owners import Contained, Owner, accept_next, report_bug, run_owned
from meshd.net.shares import Slots
from meshd.net.timers import Timers
from meshd.net.tls.connection import wrap_server
from meshd.units import SECONDS

log = logging.getLogger(__name__)


ALPN = ("http/1.1",)
"""A waiting poll occupies its connection for half a minute. One connection for each poll is simple and cheap enough (29
KiB)."""


@attrs.frozen
class ServingLimits:
    """Limits of the listeners."""

    handshake_timeout: float = 10 * SECONDS
    max_connections: int = 25_000
    max_anonymous: int = 1_000
    """Connections without a finished handshake or without a client certificate. The limit keeps room for the proxies of
    the mesh."""
    http: HttpLimits = attrs.field(
        factory=lambda: HttpLimits(header_timeout=10 * SECONDS, idle_timeout=120 * SECONDS, h2_max_streams=64)
    )

    def within(self, max_open_files: int) -> ServingLimits:
        """Lower the limits so that the API, and the anonymous clients of the console and the webhooks, fit together."""
        sockets = max_sockets(max_open_files)
        anonymous = min(self.max_anonymous, sockets // 8)
        connections = min(self.max_connections, sockets - 2 * anonymous)
        return attrs.evolve(self, max_connections=connections, max_anonymous=anonymous)


TlsHandshaker = Callable[[Connection], Awaitable[Connection]]
"""Performs the server's TLS handshake on an accepted connection. Raises as ``wrap_server``."""


def make_tls_handshaker(contexts: TlsContexts, trust_domain: str) -> TlsHandshaker:
    """Return TLS with the present certificate. It accepts clients of the mesh, and clients without a certificate."""
    verify = verify_spiffe(trust_domains=(trust_domain,), optional=True, machines=True)

    async def secure(connection: Connection) -> Connection:
        context = contexts.mesh_server(alpn=ALPN, require_client_certificate=False)
        secured = await wrap_server(connection, context, verify=verify)
        if secured.tls is not None and secured.tls.peer_uri:
            # If Python reports no chain, only ``end_connections`` removes the clients of a removed root.
            with suppress(IdentityError):
                secured.tls = attrs.evolve(secured.tls, peer_authorities=tuple(verified_chain(secured.ssl_object)[1:]))
        return secured

    return secure


@attrs.define(eq=False)
class ApiListener:
    """Serves one listener until it is drained."""

    _handler: Handler
    _timers: Timers
    _secure: TlsHandshaker | None = None
    """None serves plain HTTP."""
    _limits: ServingLimits = attrs.field(factory=ServingLimits)
    _on_handshake_error: Callable[[str, MeshdError, float], None] = lambda _host, _error, _now: None
    """Called with the client's host, the error and trio's time."""
    _for_connection: Callable[[Connection], Handler] | None = attrs.field(default=None, kw_only=True)
    """Returns another handler, if it needs to remember something about each connection."""
    _log_limit: LogLimit = attrs.field(init=False)
    _drain: Drain = attrs.field(factory=Drain, init=False)
    _all_closed: trio.lowlevel.ParkingLot = attrs.field(factory=trio.lowlevel.ParkingLot, init=False)
    _open: int = attrs.field(default=0, init=False)
    _anonymous: Slots = attrs.field(init=False)
    """By client address."""
    _authenticated: Slots = attrs.field(init=False)
    """By identity."""

    def __attrs_post_init__(self) -> None:
        self._log_limit = LogLimit(self._timers)
        self._anonymous, self._authenticated = Slots(self._limits.max_anonymous), Slots(self._limits.max_connections)

    def statistics(self) -> dict[str, int]:
        """Return the number of connections, and of those without a client certificate."""
        return {"connections": self._open, "anonymous": self._anonymous.used}

    def drain(self) -> None:
        """Close idle connections now, and busy ones after their present request."""
        self._drain.begin()

    async def wait_closed(self) -> None:
        """Wait until no connection is open."""
        if self._open:
            await self._all_closed.park()

    def end_connections(self) -> None:
        """Close the present connections as ``drain`` does, so that every client needs a new handshake."""
        if not self._drain.active:
            present, self._drain = self._drain, Drain()
            present.begin()

    async def serve(self, listener: Listener) -> None:
        """Accept connections until cancelled. An error in one connection does not affect others.

        Cancellation: closes the listener and every connection.
        """
        try:
            async with trio.open_nursery() as connections:
                while True:
                    connection = await accept_next(listener.accept)
                    is_full = self._open >= self._limits.max_connections
                    if is_full or self._drain.ending or not self._anonymous.take(connection.peer.host):
                        connection.close()
                        continue
                    self._open += 1
                    connections.start_soon(
                        run_owned, Contained(Owner.CONNECTION, "API", connection.abort), self._serve_one, connection
                    )
        finally:
            listener.close()

    async def _serve_one(self, connection: Connection) -> None:
        # The accepting task counts the connections, because it may accept several before their tasks run.
        slots, user = self._anonymous, connection.peer.host
        try:
            secured = await self._handshake(connection)
            if secured is None:
                return
            if secured.tls is not None and secured.tls.peer_uri:
                if not self._authenticated.take(secured.tls.peer_uri):
                    return
                slots.release(user)
                slots, user = self._authenticated, secured.tls.peer_uri
            await serve_connection(
                secured,
                self._for_connection(secured) if self._for_connection else self._handler,
                timers=self._timers,
                limits=self._limits.http,
                protocol="http/1.1" if self._secure else "auto",
                drain=self._drain,
                on_bug=report_bug,
            )
        finally:
            self._open -= 1
            slots.release(user)
            connection.close()
            if not self._open:
                self._all_closed.unpark_all()

    async def _handshake(self, connection: Connection) -> Connection | None:
        if self._secure is None:
            return connection
        try:
            with trio.fail_after(self._limits.handshake_timeout):
                return await self._secure(connection)
        except (IdentityError, ProtocolError, ConnectionLost, DeadlineExceeded) as error:
            reason = str(error)
            self._on_handshake_error(connection.peer.host, error, trio.current_time())
        except trio.TooSlowError:
            reason = "the handshake took too long"
        peer = str(connection.peer)
        self._log_limit.log(
            log, logging.INFO, "a connection to the API was rejected", extra={"peer": peer, "why": reason}
        )
        return None
