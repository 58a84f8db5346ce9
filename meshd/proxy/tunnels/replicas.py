"""Gateways that share one public address. Their load balancer can give each connection to any of them.

A link names its gateway in the ClientHello, and a ticket in the first bytes of its session. A replica that gets the
connection of another one passes it on, unread. So a sidecar has a link to each, however the load balancer chooses.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from functools import partial
from typing import Final

import trio

from meshd.errors import ConnectionLost
from meshd.net.abc import Connection
from meshd.net.address import Address
from meshd.net.clients.liveness import run_first
from meshd.protocol.snapshot.instances import is_machine_local
from meshd.protocol.snapshot.tunnels import TunnelGateway
from meshd.proxy.tunnels.wire import gateway_tag

REMOVAL_GRACE: Final = 30.0
"""Seconds in which a replica that has left the mesh still gets its connections. Sidecars may learn of it later."""


class Replicas:
    """What one gateway knows about the others behind its public address."""

    def __init__(self, node: str, public_address: Address) -> None:
        self.own_tag = gateway_tag(node)
        self._public_address = public_address
        self._addresses: dict[bytes, tuple[Address, float]] = {}
        """By tag, each with the time until which it is valid."""

    def adopt(self, gateways: Sequence[TunnelGateway]) -> None:
        """Use the gateways of a snapshot."""
        now = trio.current_time()
        self._addresses = {
            tag: (address, min(end, now + REMOVAL_GRACE))
            for tag, (address, end) in self._addresses.items()
            if end > now
        }
        # Once a second machine has joined, the control plane gives its own machine's gateways another address.
        is_one_machine = all(is_machine_local(each.host) for each in gateways)
        for gateway in gateways:
            tag = gateway_tag(gateway.node)
            is_replica = Address(gateway.public_host, gateway.public_port) == self._public_address
            if tag != self.own_tag and is_replica and (is_one_machine or not is_machine_local(gateway.host)):
                self._addresses[tag] = (Address(gateway.host, gateway.port), math.inf)

    @property
    def has_others(self) -> bool:
        """Whether this gateway shares its public address."""
        return any(map(self.find, self._addresses))

    def find(self, tag: bytes) -> Address | None:
        """The address of another replica."""
        address, end = self._addresses.get(tag, (None, math.inf))
        return address if trio.current_time() < end else None


async def wait_caller(spare: Connection, replica: Connection, is_leaving: trio.Event) -> None:
    """Wait until a spare connection that was passed on gets a caller, or one of its sides ends.

    Raises:
        ConnectionLost: this gateway is stopping. The replica must give its callers a connection that lasts.
    """
    await run_first(partial(_wait_readable, spare), partial(_wait_readable, replica), partial(_fail_on, is_leaving))


async def _wait_readable(connection: Connection) -> None:
    data = await connection.receive()
    if not data:
        raise ConnectionLost("the spare connection was not used")
    connection.unread(data)


async def _fail_on(is_leaving: trio.Event) -> None:
    await is_leaving.wait()
    raise ConnectionLost("the gateway is stopping")
