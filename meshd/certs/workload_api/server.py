"""The Unix socket of the node agent: accepts connections, limits them and serves the gRPC services.

``open_socket`` creates the listener, and ``WorkloadApiServer.serve`` serves its connections.
"""

from __future__ import annotations

import logging
import socket
from collections import Counter
from collections.abc import Callable
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

import attrs
import trio

from meshd.certs.workload_api.attestation import (
    AttestationThreads,
    AttestedCaller,
    Attestor,
    Peer,
    Process,
    ProgramHashes,
    UnknownCaller,
)
from meshd.certs.workload_api.identities import Keyring
from meshd.errors import IdentityError
from meshd.net.abc import Connection, Work
from meshd.net.address import Address
from meshd.net.grpc.calls import GrpcServer, ServerCall
from meshd.net.grpc.wire import Code
from meshd.net.http.abc import ServerStream
from meshd.net.http.limits import HttpLimits
from meshd.net.http.server import serve_connection
from meshd.net.log_limit import LogLimit
from meshd.net.network import SocketListener, SocketNetwork
from meshd.net.open_files import max_sockets
from meshd.net.owners import Contained, Owner, accept_next, report_bug, run_owned
from meshd.net.timers import Timers
from meshd.net.unix import listen_unix
from meshd.units import KIB, SECONDS

if TYPE_CHECKING:
    from meshd.certs.workload_api.services import SecretDiscovery, WorkloadApi

log = logging.getLogger(__name__)

SOCKET_MODE = 0o666
"""Every user may connect. The process determines the identities that it gets."""


@attrs.frozen
class ServerLimits:
    """Limits for callers."""

    max_connections: int = 4_000
    """Each connection needs two descriptors. Further connections are closed immediately."""
    max_connections_per_user: int = 1_000
    """Connections of one user, so that no user can block the others."""
    max_calls_per_user: int = 4_000
    """Open streams of one user. A library has about three, an Envoy one for each secret."""
    max_message_size: int = 64 * KIB
    """Bytes of a request. A token to verify has at most 16 KiB."""
    http: HttpLimits = attrs.field(
        factory=lambda: HttpLimits(
            header_timeout=10 * SECONDS,
            # Streams wait for the next renewal, and the caller sends nothing until then.
            stream_idle_timeout=0.0,
            send_timeout=60 * SECONDS,
            hostless=True,
            h2_max_streams=32,
        )
    )

    def within(self, max_open_files: int) -> ServerLimits:
        """Lower the limits to what a limit of open files allows."""
        connections = min(self.max_connections, max_sockets(max_open_files) // 2)
        return attrs.evolve(
            self,
            max_connections=connections,
            max_connections_per_user=min(self.max_connections_per_user, connections // 2),
        )


@attrs.frozen(eq=False)
class AcceptedConnection:
    """A connection with its process. If the process cannot be identified, ``peer`` is None and ``reason`` says why."""

    connection: Connection
    peer: Peer | None
    uid: int = -1
    reason: str = ""

    def close(self) -> None:
        """Close the connection, and the descriptor of the process."""
        self.connection.close()
        if self.peer is not None:
            self.peer.close()


def open_socket(network: SocketNetwork, path: Path) -> SocketListener[AcceptedConnection]:
    """Listen at a path, whose directory must exist.

    Raises:
        ConfigError: this is not possible.
    """
    address = Address(str(path), 0)

    def adopt(sock: socket.socket, _: object) -> AcceptedConnection:
        sock.settimeout(0)
        try:
            peer = Peer.of(sock)
        except IdentityError as error:
            return AcceptedConnection(network.hold(sock, address), None, reason=str(error))
        return AcceptedConnection(network.hold(sock, address), peer, peer.uid)

    return SocketListener(listen_unix(path, mode=SOCKET_MODE), address, adopt)


class WorkloadApiServer:
    """Serves the Workload API and SDS. Created by the node agent."""

    def __init__(
        self,
        keyring: Keyring,
        timers: Timers,
        wall_clock: Callable[[], float],
        *,
        limits: ServerLimits | None = None,
        work: Work | None = None,
    ) -> None:
        """Connect the parts.

        Args:
            keyring: The keys and certificates.
            timers: For idle timeouts.
            wall_clock: Seconds since the epoch.
            limits: Limits.
            work: Identifies callers; None uses threads.
        """
        self._timers = timers
        self._limits = limits or ServerLimits()
        self._attestor = Attestor(ProgramHashes(wall_clock))
        self._work = work
        self._threads = AttestationThreads()
        self._log_limit = LogLimit(timers)
        self._keyring = keyring
        self._wall_clock = wall_clock
        self._connections_by_user: Counter[int] = Counter()
        self._calls_by_user: Counter[int] = Counter()

    @cached_property
    def _services(self) -> tuple[WorkloadApi, SecretDiscovery]:
        # Many agents never get a call, and then need no protobuf.
        from meshd.certs.workload_api.services import SecretDiscovery, WorkloadApi

        return WorkloadApi(self._keyring, self._wall_clock), SecretDiscovery(self._keyring, self._log_limit)

    @property
    def connections(self) -> int:
        """The number of open connections."""
        return self._connections_by_user.total()

    async def serve(self, listener: SocketListener[AcceptedConnection]) -> NoReturn:
        """Accept connections until cancelled. An error in one connection does not affect others.

        Cancellation: closes the listener and every connection.
        """
        limits = self._limits
        try:
            async with trio.open_nursery() as connections:
                while True:
                    accepted = await accept_next(listener.accept)
                    if (
                        self.connections >= limits.max_connections
                        or self._connections_by_user[accepted.uid] >= limits.max_connections_per_user
                    ):
                        accepted.close()
                        self._log_limit.log(
                            log,
                            logging.WARNING,
                            "there are too many connections to the agent's socket",
                            extra={"uid": accepted.uid},
                        )
                        continue
                    # Count here, because several connections may be accepted before the first task runs.
                    self._connections_by_user[accepted.uid] += 1
                    connections.start_soon(
                        run_owned, Contained(Owner.CONNECTION, "Workload API"), self._serve_one, accepted
                    )
        finally:
            listener.close()

    async def _serve_one(self, accepted: AcceptedConnection) -> None:
        try:
            peer = accepted.peer
            caller: AttestedCaller = (
                UnknownCaller(accepted.reason)
                if peer is None
                else Process(peer, self._attestor, self._work or self._threads.for_user(peer.uid), self._log_limit)
            )
            await self.serve_caller(accepted.connection, caller, accepted.uid)
        finally:
            self._connections_by_user[accepted.uid] -= 1
            accepted.close()

    async def serve_caller(self, connection: Connection, caller: AttestedCaller, uid: int = -1) -> None:
        """Serve one connection to its end."""
        methods = {path: method for service in self._services for path, method in service.methods(caller).items()}
        server = GrpcServer(methods, max_size=self._limits.max_message_size, on_bug=report_bug)

        async def handle(stream: ServerStream) -> None:
            if self._calls_by_user[uid] >= self._limits.max_calls_per_user:
                await ServerCall(stream, 0).end(Code.RESOURCE_EXHAUSTED, f"the user {uid} has too many open calls")
                return
            self._calls_by_user[uid] += 1
            try:
                await server.handle(stream)
            finally:
                self._calls_by_user[uid] -= 1

        await serve_connection(connection, handle, timers=self._timers, limits=self._limits.http, on_bug=report_bug)
