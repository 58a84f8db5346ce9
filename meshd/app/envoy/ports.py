"""Listener addresses that the supervisor binds for Envoy.

The supervisor binds the addresses itself, so that a port that is in use is reported before Envoy gets the
configuration, and no other program takes the port between two Envoys. The supervisor does not listen. With
``SO_REUSEPORT`` the kernel gives every connection to Envoy.
"""

from __future__ import annotations

import errno
import socket

from meshd.app.proxy.inbound import PortPlaceholder
from meshd.net.abc import Connection, Listener, Network
from meshd.net.address import Address
from meshd.net.handover import BoundSocket, TransferableResources
from meshd.net.network import open_listener


class HeldNetwork:
    """A ``Network`` that reserves addresses instead of listening. ``resources``: the sockets for a successor."""

    def __init__(self, network: Network, resources: TransferableResources) -> None:
        self._network = network
        self._resources = resources

    async def connect(self, address: Address, *, source: str = "") -> Connection:
        """Only filters connect from this process."""
        return await self._network.connect(address, source=source)

    def listen(self, address: Address, *, backlog: int = 1024) -> Listener:  # noqa: ARG002
        taken = self._resources.take(address)
        if taken is not None and self._is_systemds(address):
            taken.close()
            raise OSError(
                errno.EOPNOTSUPP,
                "systemd listens there, and Envoy cannot use its sockets; "
                "turn the socket unit off (docs/install/systemd.md#a-gateway-with-envoy)",
            )
        # First bind without SO_REUSEPORT. Otherwise the kernel would not report that another program uses the address.
        sock = taken or open_listener(address, None)
        try:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            if sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
                # A predecessor without an Envoy listens with this socket until it ends. Our socket must not listen.
                listening, sock = sock, open_listener(address, None, reuse_port=True)
                listening.close()
            # Linux would let another program bind it, too, as long as nothing listens there.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
        except BaseException:
            sock.close()
            raise
        bound = BoundSocket(Address(address.host, sock.getsockname()[1]), sock)
        self._resources.use(bound, sock.close)
        return PortPlaceholder(bound.address, sock.close)

    def _is_systemds(self, address: Address) -> bool:
        return any(each.lasting and each.address.port == address.port for each in self._resources.sockets)
