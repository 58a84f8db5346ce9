"""Connects a sidecar in memory to another one of its process, but only where Docker would deliver the connection.

A common network is not enough: its containers may be kept apart, and a firewall may have rules for single ports. So a
sidecar first sends the SYN of such a connection through the kernel. That also shows the address that the callee would
see. It repeats this while it has connections in memory, and ends them when the path is gone.
"""

from __future__ import annotations

import errno
import socket
import struct
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final, NamedTuple

import attrs
import trio

from meshd.features.docker.capture.messages import INBOUND_PORT, PROXY_PORTS, TUNNEL_PORT, Peer
from meshd.features.docker.programs.connections import PeerConnections
from meshd.net.address import Address
from meshd.net.linux import has_connection
from meshd.net.local.listeners import LocalPorts
from meshd.net.namespace import Namespace, open_socket, using_namespace
from meshd.net.network import SocketNetwork, to_address
from meshd.net.owners import run_job_in
from meshd.net.tcp import SocketConnection
from meshd.units import SECONDS

CHECK_INTERVAL: Final = 20 * SECONDS
CHECK_TIMEOUT: Final = 10 * SECONDS
"""The kernel repeats a lost SYN three times within this time."""
MAX_PATHS: Final = 1024
"""For one sidecar. Further ports are reached through the kernel."""
NO_PATH: Final = "its container can no longer be reached"
_OVERLOADED: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS})
"""These errors say nothing about a path."""
_INBOUND: Final = Address("", INBOUND_PORT)
_TCP_QUICKACK: Final = 12
"""Source: linux/tcp.h."""
_RESET_AT_CLOSE: Final = struct.pack("ii", 1, 0)


def find_destination(peer: Peer, route: Address) -> Address | None:
    """The original destination that a peer's sidecar would find for a connection; None if it would not get it."""
    if route.port == TUNNEL_PORT and len(peer.service_ports) == 1 and peer.inbound.accepts_mtls(peer.service_ports[0]):
        # With several ports, only the server name in a real ClientHello selects one.
        return Address(peer.own_address, peer.service_ports[0])
    return None if route.port in PROXY_PORTS or route.port in peer.excluded_ports else route


class Probe(NamedTuple):
    """The result of a handshake that the caller has reset before its last packet."""

    source: str
    has_arrived: bool
    """Whether it has certainly reached the callee. Root in a container can pose as the agent, and name any address."""


async def send_probe(route: Address, callee: Namespace) -> Probe:
    """Where packets are dropped, this waits as a connection would.

    Raises:
        OSError: as ``connect`` does.
    """
    family = socket.AF_INET6 if ":" in route.host else socket.AF_INET
    with trio.socket.from_stdlib_socket(open_socket(family, socket.SOCK_STREAM)) as sock:
        # The kernel then delays the last ACK, and the reset comes first. So the callee accepts and logs nothing.
        sock.setsockopt(socket.IPPROTO_TCP, _TCP_QUICKACK, 0)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_AT_CLOSE)
        await sock.connect((route.host, route.port))
        client = to_address(sock.getsockname())
        server = Address(route.host, TUNNEL_PORT if route.port == TUNNEL_PORT else INBOUND_PORT)
        with using_namespace(callee):
            return Probe(client.host, has_connection(server, client))


class _Route(NamedTuple):
    run: str
    host: str
    port: int


@attrs.frozen(eq=False)
class _Path:
    """The way to one port of a peer."""

    callee: Namespace
    source: str
    connections: PeerConnections = attrs.field(factory=PeerConnections)
    checks: trio.CancelScope = attrs.field(factory=trio.CancelScope)


@attrs.define(eq=False)
class LocalCalls:
    """The calls of one sidecar. Its checks run in ``nursery``."""

    _network: SocketNetwork
    _ports: LocalPorts
    _namespaces: Mapping[str, Namespace]
    """Those of all sidecars of the process, by ``Peer.run``."""
    _nursery: trio.Nursery
    _send_probe: Callable[[Address, Namespace], Awaitable[Probe]] = send_probe
    _paths: dict[_Route, _Path] = attrs.field(factory=dict, init=False)

    def adopt(self, peers: Sequence[Peer]) -> None:
        """End the connections to a container that has left the common network. Those to an ended one end separately."""
        present = {each.run: each.addresses for each in peers}
        for route in list(self._paths):
            if route.run in present and route.host not in present[route.run]:
                self._close(route)

    async def connect(self, peer: Peer, address: Address) -> SocketConnection:
        """As ``Network.connect``, for an address of a peer."""
        callee, destination = self._namespaces.get(peer.run), find_destination(peer, address)
        if callee is not None and destination is not None:
            await trio.lowlevel.checkpoint_if_cancelled()
            route = _Route(peer.run, address.host, address.port)
            if (path := self._paths.get(route) or await self._find_path(route, callee)) is not None:
                connection = self._ports.connect(callee, _INBOUND, source=path.source, destination=destination)
                if connection is not None:
                    path.connections.add(connection)
                    return connection
        return await self._network.connect(address)

    async def _find_path(self, route: _Route, callee: Namespace) -> _Path | None:
        if len(self._paths) >= MAX_PATHS:
            return None
        try:
            probe = await self._send_probe(Address(route.host, route.port), callee)
        except OSError:
            return None
        if probe.has_arrived and route not in self._paths:
            path = self._paths[route] = _Path(callee, probe.source)
            self._nursery.start_soon(run_job_in, path.checks, self._keep_checking, route, path)
        return self._paths.get(route)

    async def _keep_checking(self, route: _Route, path: _Path) -> None:
        while True:
            await trio.sleep(CHECK_INTERVAL)
            if not (path.connections.is_used and await self._still_works(route, path)):
                break
        if not path.checks.cancel_called:
            self._close(route)

    async def _still_works(self, route: _Route, path: _Path) -> bool:
        """A busy kernel may be unable to confirm the arrival, which is no reason to end connections."""
        with trio.move_on_after(CHECK_TIMEOUT):
            try:
                return (await self._send_probe(Address(route.host, route.port), path.callee)).source == path.source
            except OSError as error:
                return error.errno in _OVERLOADED
        return False

    def _close(self, route: _Route) -> None:
        path = self._paths.pop(route)
        path.checks.cancel()
        path.connections.abort(NO_PATH)
