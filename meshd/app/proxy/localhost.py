"""Adds the addresses of a gateway's machine to the filter for sites at ``localhost``. The control plane cannot know them.

In a container, Docker forwards the host's connections to a published port from the address of the default route. It keeps
the addresses of other machines. In a pod, the node may give its own address to every client, so only loopback counts there.
"""

from __future__ import annotations

import socket
import sys
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final, NamedTuple, NoReturn

import attrs
import trio

from meshd.net.linux import default_route_interface, open_address_monitor, own_addresses
from meshd.protocol.snapshot.filters import FilterSpec, LocalSites
from meshd.protocol.snapshot.listener import FilterChain
from meshd.protocol.snapshot.root import Snapshot

REFRESH_INTERVAL: Final = 2.0
"""Seconds. Docker before 28 can change the default route when the gateway joins a network."""
MAX_MESSAGES: Final = 1000
"""The changes of the network that one check reads."""
_CONTAINER_MARKS: Final = (".dockerenv", "run/.containerenv")
_HOST_BRIDGES: Final = ("docker", "br-", "podman", "cni")
"""A container that sees one of these has the network of its host, whose default route leads to a router."""


class MachineAddresses(NamedTuple):
    """The addresses from which the clients of a machine call its gateway, besides loopback."""

    own: tuple[str, ...] = ()
    container_host: tuple[str, ...] = ()


def find_addresses(environment: Mapping[str, str]) -> MachineAddresses:
    """Those of this machine."""
    interfaces = [name for _, name in socket.if_nameindex()]
    return MachineAddresses(own_addresses(), container_host(Path("/"), interfaces, environment))


def container_host(root: Path, interfaces: Iterable[str], environment: Mapping[str, str]) -> tuple[str, ...]:
    """The address of the host in a container with its own network; () elsewhere."""
    if "KUBERNETES_SERVICE_HOST" in environment or not any((root / mark).exists() for mark in _CONTAINER_MARKS):
        return ()
    if any(name.startswith(_HOST_BRIDGES) for name in interfaces):
        return ()
    with suppress(OSError):
        routes = (root / "proc/net/route").read_text()
        default = [default_route_interface(routes), "00000000"]
        for row in map(str.split, routes.splitlines()):
            if row[:2] == default:
                return (socket.inet_ntoa(int(row[2], 16).to_bytes(4, sys.byteorder)),)
    return ()


@attrs.define(eq=False)
class LocalClients:
    """Created by ``GatewayRole``."""

    _find: Callable[[], MachineAddresses]
    _open_monitor: Callable[[], socket.socket] = open_address_monitor
    _addresses: MachineAddresses = attrs.field(default=MachineAddresses(), init=False)
    _applied: Snapshot | None = attrs.field(default=None, init=False)
    """The running snapshot as it was received, if it has such sites."""

    def adapt(self, snapshot: Snapshot) -> Snapshot:
        """The snapshot with the present addresses."""
        if not _has_local_sites(snapshot):
            return snapshot
        self._addresses = self._find()
        listeners = (attrs.evolve(each, chains=tuple(map(self._chain, each.chains))) for each in snapshot.listeners)
        return attrs.evolve(snapshot, listeners=tuple(listeners))

    def _chain(self, chain: FilterChain) -> FilterChain:
        if chain.http is None:
            return attrs.evolve(chain, filters=tuple(map(self._filter, chain.filters)))
        return attrs.evolve(chain, http=attrs.evolve(chain.http, filters=tuple(map(self._filter, chain.http.filters))))

    def _filter(self, spec: FilterSpec) -> FilterSpec:
        if not isinstance(spec, LocalSites):
            return spec
        return LocalSites(spec.hosts, (*spec.clients, *self._addresses.container_host), self._addresses.own)

    def note_applied(self, received: Snapshot) -> None:
        """Remember the snapshot for ``follow``."""
        self._applied = received if _has_local_sites(received) else None

    async def follow(self, apply: Callable[[Snapshot], None]) -> NoReturn:
        """Apply the snapshot again after the addresses have changed, until cancelled."""
        monitor: socket.socket | None = None
        with ExitStack() as stack:
            while True:
                await trio.sleep(REFRESH_INTERVAL)
                # A search reads the interface of each container of the machine.
                if self._applied is None or (monitor is not None and not _take_messages(monitor)):
                    continue
                with suppress(OSError):
                    monitor = monitor or stack.enter_context(self._open_monitor())
                if self._find() != self._addresses:
                    apply(self._applied)


def _take_messages(monitor: socket.socket) -> bool:
    """Whether there was one. The kernel reports lost messages as an error."""
    for count in range(MAX_MESSAGES):
        try:
            monitor.recv(1)
        except BlockingIOError:
            return count > 0
        except OSError:
            break
    return True


def _has_local_sites(snapshot: Snapshot) -> bool:
    for listener in snapshot.listeners:
        for chain in listener.chains:
            if any(isinstance(spec, LocalSites) for spec in (chain.http or chain).filters):
                return True
    return False
