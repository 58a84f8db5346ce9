"""Finds the inbound listener of another sidecar of this process, and connects to it in memory.

``SidecarGroup`` gives each sidecar a ``LocalPorts`` (``ProcessDependencies.local_ports``). Its engine adds its listeners
there. A connection is made in one of two ways:

- In the network namespace of the process, ``LocalNetwork`` does it for each address that the kernel would deliver to such
  a listener.
- Between other namespaces, only the caller's ``Network`` knows what it may reach. It calls ``LocalPorts.connect``::

      connection = deps.local_ports.connect(callee_namespace, Address("", 15006), source=own_host, destination=route)
      if connection is None:
          connection = await network.connect(route)

The result is a ``SocketConnection``, which goes directly to the callee's acceptor, past any wrapper of its listener. The
caller must return it to the engine without a checkpoint, or mutual TLS encrypts it (``tls.py``).

There is no connection while the callee starts, drains or is at its limit. The kernel then decides whether the caller waits
or is refused.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import Context, copy_context
from functools import partial
from typing import Final, Protocol

import attrs
import trio

from meshd.net.abc import Connection, Listener, Network
from meshd.net.address import Address, is_ip_literal, is_wildcard_host
from meshd.net.handover import TransferableResources
from meshd.net.local.connection import LocalConnection, LocalPoller, LocalSocket, make_socket_pair
from meshd.net.namespace import PROCESS_NAMESPACE, Namespace, open_socket
from meshd.net.poller import Poller

SOURCE_PORTS: Final = range(1024, 32768)
"""Kernels choose higher ports, so the address of a caller stays unique."""


class LocalAcceptor(Protocol):
    """The code that serves a listener."""

    address: Address

    def takes_local(self) -> bool:
        """Whether this is an inbound listener that would accept a connection now."""
        ...

    def accept_local(self, connection: Connection) -> None:
        """Serve a connection, directly after ``takes_local``."""
        ...


@attrs.frozen(eq=False)
class _Callee:
    acceptor: LocalAcceptor
    sock: socket.socket
    resources: TransferableResources
    context: Context

    def is_accepting(self) -> bool:
        opening = self.resources.opening
        return self.sock.fileno() >= 0 and (opening is None or opening.is_set()) and self.acceptor.takes_local()

    def gets_host(self, host: str) -> bool:
        """Whether this socket for all addresses gets the connections to an address of the machine."""
        bound_host = self.sock.getsockname()[0]
        if bound_host != "::" and (":" in host or not is_wildcard_host(bound_host)):
            return False
        exact = Address(host, self.acceptor.address.port)
        return all(each.address != exact for each in self.resources.sockets)


@attrs.define(eq=False)
class LocalListeners:
    """The listeners of all sidecars of a process."""

    callees: dict[tuple[Namespace, str, int], _Callee] = attrs.field(factory=dict, init=False)
    """By namespace, host and port. The host "" stands for all addresses."""
    _used_ports: set[int] = attrs.field(factory=set, init=False)
    _last_port: int = attrs.field(default=SOURCE_PORTS.start, init=False)

    def connect(self, callee: _Callee, poller: Poller, source: str, destination: Address) -> LocalConnection | None:
        """The caller's end of a new connection."""
        if len(self._used_ports) == len(SOURCE_PORTS) or not callee.context.run(callee.is_accepting):
            return None
        local_poller = LocalPoller(poller)
        caller = Address(source, self._take_port())
        own_end, other_end = make_socket_pair(poller)
        other_end.on_closed = partial(self._used_ports.discard, caller.port)
        connection = LocalConnection(own_end, local_poller, caller, destination)
        callee.context.run(_accept, callee.acceptor, other_end, local_poller, caller, destination)
        return connection

    def _take_port(self) -> int:
        port = self._last_port
        while True:
            port = port + 1 if port + 1 in SOURCE_PORTS else SOURCE_PORTS.start
            if port not in self._used_ports:
                break
        self._last_port = port
        self._used_ports.add(port)
        return port


def _accept(
    acceptor: LocalAcceptor, end: LocalSocket, poller: LocalPoller, caller: Address, destination: Address
) -> None:
    port = acceptor.address.port
    connection = LocalConnection(end, poller, Address(destination.host, port), caller)
    if destination.port != port:
        # The caller's address may be of a subclass with a meaning for its own proxy.
        connection.destination = Address(destination.host, destination.port)
    acceptor.accept_local(connection)


@attrs.frozen(eq=False)
class LocalPorts:
    """One sidecar's access to the listeners of its process."""

    _listeners: LocalListeners
    _poller: Poller
    _namespace: Namespace
    _resources: TransferableResources

    @contextmanager
    def listening(self, acceptor: LocalAcceptor) -> Iterator[None]:
        """Let other sidecars call an acceptor. It runs with the present context variables."""
        address, callees = acceptor.address, self._listeners.callees
        key = self._namespace, "" if is_wildcard_host(address.host) else address.host, address.port
        callee = None
        for bound in self._resources.sockets:
            if bound.address == address and bound.sock.type == socket.SOCK_STREAM:
                callee = callees[key] = _Callee(acceptor, bound.sock, self._resources, copy_context())
        try:
            yield
        finally:
            # A draining acceptor may already have a successor.
            if callee is not None and callees.get(key) is callee:
                del callees[key]

    def connect(
        self, namespace: Namespace, listener: Address, *, source: str, destination: Address
    ) -> LocalConnection | None:
        """Connect to an inbound listener. None if the caller must use the kernel.

        Args:
            namespace: That of the callee. It must be hashable.
            listener: An address of its socket. A socket for all addresses has any host.
            source: The host that the callee sees. The connection gets an unused port.
            destination: The address that the caller would connect to. With another port than the listener's, the
                connection counts as captured.
        """
        callees = self._listeners.callees
        callee = callees.get((namespace, listener.host, listener.port)) or callees.get((namespace, "", listener.port))
        return None if callee is None else self._listeners.connect(callee, self._poller, source, destination)

    def connect_on_machine(self, address: Address) -> LocalConnection | None:
        """Connect if the kernel would deliver a connection to an inbound listener of this namespace."""
        callees = self._listeners.callees
        callee = callees.get((self._namespace, address.host, address.port))
        if callee is None:
            callee = callees.get((self._namespace, "", address.port))
            if callee is None or callee.sock.fileno() < 0 or not callee.gets_host(address.host):
                return None
        source = _find_source(address)
        return self._listeners.connect(callee, self._poller, source, address) if source else None

    def wrap(self, network: Network) -> Network:
        """The network of the sidecar's engine."""
        return LocalNetwork(network, self.connect_on_machine) if self._namespace is PROCESS_NAMESPACE else network


def _find_source(address: Address) -> str:
    """The host from which the kernel connects to an address of this machine; "" for another address."""
    host = address.host
    if not is_ip_literal(host):
        return ""
    if host.startswith("127."):
        return "127.0.0.1"
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with suppress(OSError), open_socket(family, socket.SOCK_DGRAM) as probe:
        # This sends nothing. Only for its own addresses does the kernel choose the destination as the source.
        probe.connect((host, address.port))
        if probe.getsockname()[0] == host:
            return host
    return ""


@attrs.frozen
class LocalNetwork:
    """A ``Network`` that connects in memory where it can."""

    _network: Network
    _connect_locally: Callable[[Address], Connection | None]

    async def connect(self, address: Address, *, source: str = "") -> Connection:
        await trio.lowlevel.checkpoint_if_cancelled()
        # The kernel decides whether a given source is allowed.
        connection = None if source else self._connect_locally(address)
        return connection or await self._network.connect(address, source=source)

    def listen(self, address: Address, *, backlog: int = 1024) -> Listener:
        return self._network.listen(address, backlog=backlog)
