"""Lets ``:PORT`` also reach a server that listens only at ``::1``, as Node.js does for ``localhost``."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import Final

import attrs

from meshd.app.process.runtime import ProcessDependencies
from meshd.app.settings import ProxySettings
from meshd.errors import ConnectionLost, ConnectionRefused
from meshd.net.abc import Connection, Listener, Network
from meshd.net.address import Address

_IPV4: Final = "127.0.0.1"
_IPV6: Final = "::1"


@attrs.frozen
class BothLoopbacks:
    """A network that tries ``::1`` when ``127.0.0.1`` refuses a connection at one of these ports."""

    network: Network
    ports: Collection[int]

    def addresses(self, address: Address) -> tuple[Address, ...]:
        """Those that a connection to this one may reach."""
        has_second = address.host == _IPV4 and address.port in self.ports
        return (address, Address(_IPV6, address.port)) if has_second else (address,)

    async def connect(self, address: Address, *, source: str = "") -> Connection:
        try:
            return await self.network.connect(address, source=source)
        except ConnectionRefused:
            for other in self.addresses(address)[1:]:
                # The first error is the useful one, also on a machine without IPv6.
                with suppress(ConnectionLost, OSError):
                    return await self.network.connect(other, source=source)
            raise

    def listen(self, address: Address, *, backlog: int = 1024) -> Listener:
        return self.network.listen(address, backlog=backlog)


def loopback_ports(settings: ProxySettings, own: Iterable[Address]) -> frozenset[int]:
    """The ports with both addresses. Envoy tries only one, and the proxy's ``own`` listeners must get no request."""
    return frozenset() if settings.envoy else settings.loopback_ports - {address.port for address in own}


def with_both_loopbacks(deps: ProcessDependencies, ports: Collection[int]) -> ProcessDependencies:
    """The dependencies for the checks of an application, which must find what its requests find."""
    network = BothLoopbacks(deps.network, ports)
    return attrs.evolve(
        deps,
        network=network,
        listens=lambda address: any(map(deps.listens, network.addresses(address))),
        listening_sockets=lambda address: frozenset().union(*map(deps.listening_sockets, network.addresses(address))),
    )
