"""Reserves the inbound port of a sidecar. Until the sidecar has joined a mesh, only this machine can use the port."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import attrs
import trio

from meshd.app.process.runtime import ProcessDependencies, listen
from meshd.app.settings import SidecarSettings
from meshd.net.abc import Connection, Listener
from meshd.net.address import Address, is_wildcard_host

LOOPBACK: Final = "127.0.0.1"
FLAG: Final = "inbound"


@attrs.define(eq=False)
class PortPlaceholder:
    """An address at which Envoy listens (``Listener``). ``on_close`` ends the supervisor's reservation, if it has one."""

    address: Address
    on_close: Callable[[], None] = lambda: None

    async def accept(self) -> Connection:
        """Envoy accepts the connections."""
        await trio.sleep_forever()

    def close(self) -> None:
        self.on_close()


@attrs.frozen
class InboundPort:
    """The reserved port.

    ``address``: where the sidecar listens in a mesh. ``reserved``: the sockets until then. ``taken_over``: the
    previous process was already open on all addresses.
    """

    address: Address
    reserved: tuple[Listener, ...]
    taken_over: bool = False


def is_open(settings: SidecarSettings) -> bool:
    """Whether the flags open the port before the sidecar has joined a mesh."""
    return settings.inbound.explicit or settings.plain or bool(settings.config)


def reserve_inbound_port(settings: SidecarSettings, deps: ProcessDependencies) -> InboundPort:
    """Bind the inbound port: on loopback, or at its final address if the flags open it.

    A socket from systemd or from the previous process keeps its address.

    Raises:
        StartError: a requested address is not available.
    """
    resources = deps.resources
    before = resources.addresses.get(FLAG)
    taken_over = before is not None and resources.has_received(Address("", before.port))
    if is_open(settings) or settings.envoy or FLAG in resources.assigned or taken_over:
        listener = listen(deps, settings.inbound, FLAG)
        assert listener is not None
        address = listener.address
        # An Envoy opens the port itself, at the address of its configuration. The supervisor holds it on all addresses.
        closed = settings.envoy and is_wildcard_host(address.host)
        placeholders = (PortPlaceholder(Address(LOOPBACK, address.port)),) if closed else ()
        return InboundPort(address, (listener, *placeholders), taken_over)
    assert settings.inbound.address is not None
    port = settings.inbound.address.port if before is None or settings.inbound.fixed else before.port
    listener = listen(deps, attrs.evolve(settings.inbound, address=Address(LOOPBACK, port)), FLAG)
    assert listener is not None
    if settings.tunnel and not settings.captured:
        # Callers come through the tunnel.
        return InboundPort(listener.address, (listener,))
    # A successor finds the port by this address.
    address = resources.named[FLAG] = Address("", listener.address.port)
    return InboundPort(address, (listener,))
