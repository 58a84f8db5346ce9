"""Connects a sidecar in memory to another one of its process, but only where Docker would deliver the connection.

A common network is not enough: its containers may be kept apart, and a firewall may have further rules. So a sidecar first
connects through the kernel to a port of the other sidecar. That also shows the address that the callee would see. It
repeats this while it has connections in memory, and ends them when the path is gone.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from typing import Final

import attrs
import trio

from meshd.errors import ConnectionLost
from meshd.features.docker.capture.messages import INBOUND_PORT, PROXY_PORTS, STATS_PORT, TUNNEL_PORT, Peer
from meshd.features.docker.programs.connections import PeerConnections
from meshd.net.address import Address
from meshd.net.linux import has_connection
from meshd.net.local.listeners import LocalPorts
from meshd.net.namespace import Namespace, using_namespace
from meshd.net.network import SocketNetwork
from meshd.net.owners import run_job_in
from meshd.net.tcp import SocketConnection
from meshd.units import SECONDS

CHECK_INTERVAL: Final = 20 * SECONDS
CHECK_TIMEOUT: Final = 10 * SECONDS
"""The kernel repeats a lost SYN three times within this time."""
NO_PATH: Final = "its container can no longer be reached"
_OVERLOADED: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS})
"""These errors say nothing about a path."""
_INBOUND: Final = Address("", INBOUND_PORT)


def find_destination(peer: Peer, route: Address) -> Address | None:
    """The original destination that a peer's sidecar would find for a connection; None if it would not get it."""
    if route.port == TUNNEL_PORT and len(peer.service_ports) == 1 and peer.inbound.accepts_mtls(peer.service_ports[0]):
        # With several ports, only the server name in a real ClientHello selects one.
        return Address(peer.own_address, peer.service_ports[0])
    return None if route.port in PROXY_PORTS or route.port in peer.excluded_ports else route


@attrs.frozen(eq=False)
class _Path:
    """The way to one address of a peer."""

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
    _has_connection: Callable[[Address, Address], bool] = has_connection
    _paths: dict[tuple[str, str], _Path] = attrs.field(factory=dict, init=False)
    """By the run and the address of a peer."""

    def adopt(self, peers: Sequence[Peer]) -> None:
        """End the connections to a container that has left the common network. Those to an ended one end separately."""
        present = {each.run: each.addresses for each in peers}
        for run, host in list(self._paths):
            if run in present and host not in present[run]:
                self._close((run, host))

    async def connect(self, peer: Peer, route: Address) -> SocketConnection:
        """As ``Network.connect``, for an address of a peer."""
        namespace, destination = self._namespaces.get(peer.run), find_destination(peer, route)
        if namespace is not None and destination is not None:
            await trio.lowlevel.checkpoint_if_cancelled()
            key = peer.run, route.host
            if (path := self._paths.get(key) or await self._find_path(key, namespace)) is not None:
                connection = self._ports.connect(namespace, _INBOUND, source=path.source, destination=destination)
                if connection is not None:
                    path.connections.add(connection)
                    return connection
        return await self._network.connect(route)

    async def _find_path(self, key: tuple[str, str], namespace: Namespace) -> _Path | None:
        """Where packets are dropped, this waits as the connection itself would."""
        try:
            probe = await self._probe(key[1])
        except ConnectionLost:
            return None
        # Root in a container can pose as the agent, and name any address for a peer.
        with closing(probe), using_namespace(namespace):
            if not self._has_connection(probe.peer, probe.local):
                return None
        if key not in self._paths:
            path = self._paths[key] = _Path(probe.local.host)
            self._nursery.start_soon(run_job_in, path.checks, self._keep_checking, key, path)
        return self._paths[key]

    async def _probe(self, host: str) -> SocketConnection:
        """The agent has bound this port, and no application sees it."""
        return await self._network.connect(Address(host, STATS_PORT))

    async def _keep_checking(self, key: tuple[str, str], path: _Path) -> None:
        while True:
            await trio.sleep(CHECK_INTERVAL)
            if not (path.connections.is_used and await self._still_works(key[1], path)):
                break
        if not path.checks.cancel_called:
            self._close(key)

    async def _still_works(self, host: str, path: _Path) -> bool:
        with trio.move_on_after(CHECK_TIMEOUT):
            try:
                with closing(await self._probe(host)) as probe:
                    return probe.local.host == path.source
            except ConnectionLost as error:
                return getattr(error.__cause__, "errno", None) in _OVERLOADED
        return False

    def _close(self, key: tuple[str, str]) -> None:
        path = self._paths.pop(key)
        path.checks.cancel()
        path.connections.abort(NO_PATH)
