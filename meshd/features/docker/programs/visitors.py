"""The gateway's ports for IPv6 visitors.

Docker forwards IPv6 to a container through a process of its own, so each visitor would have the private address of the
bridge. Therefore Docker publishes only IPv4, and the gateway gets IPv6 sockets of the machine from the agent.
"""

from __future__ import annotations

import logging
import socket
from collections.abc import Sequence
from contextlib import suppress

import attrs

from meshd.features.docker.programs.network import ContainerNetwork, PreparingListener, accept_unchanged
from meshd.net.abc import Connection, Listener
from meshd.net.address import Address, is_wildcard_host
from meshd.net.handover import BoundSocket, TransferableResources

logger = logging.getLogger(__name__)


@attrs.define(eq=False)
class _DualListener:
    """The ``Listener`` for a port of the container and the same one of the machine."""

    address: Address
    listener: Listener
    sock: socket.socket | None

    async def accept(self) -> Connection:
        return await self.listener.accept()

    def close(self) -> None:
        self.listener.close()
        if self.sock is not None:
            # The socket stays bound for a later configuration, but visitors must not wait at it.
            with suppress(OSError):
                self.sock.shutdown(socket.SHUT_RD)
            self.sock = None


@attrs.frozen
class GatewayNetwork:
    """A ``Network`` whose listeners also accept at the ``sockets`` of the agent."""

    container: ContainerNetwork
    resources: TransferableResources
    sockets: Sequence[BoundSocket]

    async def connect(self, address: Address, *, source: str = "") -> Connection:
        return await self.container.connect(address, source=source)

    def listen(self, address: Address, *, backlog: int = 1024) -> Listener:
        network = self.container.network
        listener = network.listen(address, backlog=backlog)
        bound = next((each for each in self.sockets if each.address.port == address.port), None)
        if bound is None or not is_wildcard_host(address.host):
            return listener
        try:
            bound.sock.listen(backlog)
            self.resources.receive([BoundSocket(bound.address, bound.sock.dup())])
        except OSError as error:
            logger.warning("IPv6 clients cannot connect: %s", error.strerror, extra={"listener": str(address)})
            return listener
        sources = dict.fromkeys((listener, network.listen(bound.address, backlog=backlog)), accept_unchanged)
        return _DualListener(listener.address, PreparingListener(sources, self.container.nursery), bound.sock)
