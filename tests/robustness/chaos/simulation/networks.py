"""The two networks of the simulation: in memory, and on loopback sockets. Both have the addresses of the configuration."""

from __future__ import annotations

import socket
import struct
from contextlib import suppress
from random import Random

import trio

from meshd.errors import ConnectionLost, ConnectionRefused
from meshd.net.address import Address, is_loopback
from meshd.net.handover import TransferableResources
from meshd.net.local.listeners import LocalListeners, LocalPorts
from meshd.net.memory import CHUNK, LOOPBACK, MemoryNetwork, Wire
from meshd.net.namespace import PROCESS_NAMESPACE
from meshd.net.network import SocketNetwork
from meshd.net.poller import Poller
from meshd.units import KIB
from tests.robustness.chaos.simulation.configuration import ENTRIES, INBOUND_PORT, PORT
from tests.robustness.chaos.simulation.scenario import Scenario

MIN_HANDSHAKE_WINDOW = 4 * KIB
"""Both sides of TLS and HTTP/2 send their first bytes without reading. Every kernel has room for them."""
MIN_TLS_READ_SIZE = 50
"""Smaller reads would only make handshakes slow."""


class InMemory:
    def __init__(self, scenario: Scenario) -> None:
        self._scenario = scenario
        self._rng = Random(f"network {scenario.seed}")
        self._network = MemoryNetwork()
        self._network.on_wire = self._shape
        self.for_proxy = self.for_peer = self._network.machine

    @property
    def wires(self) -> tuple[Wire, ...]:
        return self._network.wires

    def is_closed(self, connection) -> bool:
        return connection.closed

    def close_as_kernel(self, connection) -> None:
        """Close a connection of a killed proxy. With mutual TLS, the other side must not need a reset to notice this."""
        if len(self._scenario.setup.chain) > 1 and INBOUND_PORT in {connection.local.port, connection.peer.port}:
            connection.close()
        else:
            # Only real sockets have the option with which a proxy asks for this reset.
            connection.abort(ConnectionLost("this process has ended"))

    def _shape(self, wire: Wire) -> None:
        rng, buffers, setup = self._rng, self._scenario.buffers, self._scenario.setup
        wire.window, wire.chunk = rng.choice(buffers.windows), min(CHUNK, rng.choice(buffers.read_sizes))
        wire.latency, wire.sends_directly = rng.choice(buffers.latencies), rng.random() < 0.7
        is_plain_client = wire.client.peer == ENTRIES[setup.chain[0]] and "client_tls" not in setup.features
        is_plain_server = wire.client.peer.port == PORT and "server_tls" not in setup.features
        if not is_plain_client and not is_plain_server:
            wire.window, wire.chunk = max(wire.window, MIN_HANDSHAKE_WINDOW), max(wire.chunk, MIN_TLS_READ_SIZE)


class OnSockets:
    """Each listener gets a free port of the loopback interface. Only these ports can be reached."""

    wires = ()

    def __init__(self, socket_network) -> None:
        self._socket_network = socket_network
        self._listeners: dict[Address, Address] = {}

    def for_proxy(self, host: str) -> _Machine:
        return _Machine(self._socket_network, host, self._listeners)

    def for_peer(self, host: str) -> _Machine:
        return _Machine(_PeerNetwork(), host, self._listeners)

    def is_closed(self, connection) -> bool:
        return connection.is_closed

    def close_as_kernel(self, connection) -> None:
        connection.close()


class InOneProcess(OnSockets):
    """The same, but the proxies call each other's inbound listeners in memory."""

    def __init__(self, poller: Poller) -> None:
        super().__init__(None)
        self._poller, self._local_listeners = poller, LocalListeners()

    def for_proxy(self, host: str) -> _Machine:
        resources = TransferableResources()
        ports = LocalPorts(self._local_listeners, self._poller, PROCESS_NAMESPACE, resources)
        machine = _Machine(ports.wrap(SocketNetwork(self._poller, resources)), host, self._listeners)
        machine.local_ports = ports
        return machine


class _Machine:
    local_ports: LocalPorts | None = None

    def __init__(self, network, host: str, listeners: dict[Address, Address]) -> None:
        self._network, self._host, self._listeners = network, host, listeners

    async def connect(self, address: Address, *, source: str = ""):
        real = self._listeners.get(Address(self._host, address.port) if is_loopback(address.host) else address)
        if real is None:
            await trio.lowlevel.checkpoint()
            raise ConnectionRefused("connection refused")
        return await self._network.connect(real)

    def listen(self, address: Address, *, backlog: int = 1024) -> _Listener:
        listener = self._network.listen(Address(LOOPBACK, 0), backlog=backlog)
        return _Listener(listener, Address(self._host, address.port), self._listeners)


class _Listener:
    def __init__(self, listener, simulated: Address, listeners: dict[Address, Address]) -> None:
        self._listener, self._simulated, self._listeners = listener, simulated, listeners
        self.accept = listener.accept
        self.address = listeners[simulated] = listener.address

    def close(self) -> None:
        if self._listeners.get(self._simulated) is self.address:
            del self._listeners[self._simulated]
        self._listener.close()


class _PeerNetwork:
    """The peers use Trio's sockets, so that they share no fault with the proxies."""

    async def connect(self, address: Address) -> PeerSocket:
        # On the loopback interface, this does not wait.
        return PeerSocket(socket.create_connection((address.host, address.port)))

    def listen(self, address: Address, *, backlog: int) -> _PeerListener:
        return _PeerListener(socket.create_server((address.host, address.port), backlog=backlog))


class _PeerListener:
    def __init__(self, sock: socket.socket) -> None:
        self._socket = trio.socket.from_stdlib_socket(sock)
        self.address, self.close = Address(*sock.getsockname()), self._socket.close

    async def accept(self) -> PeerSocket:
        accepted, _ = await self._socket.accept()
        return PeerSocket(socket.socket(fileno=accepted.detach()))


class PeerSocket:
    def __init__(self, sock: socket.socket) -> None:
        self._socket = trio.socket.from_stdlib_socket(sock)
        # Trio's ``send`` would let the receiver run before it raises its error.
        self._send_nowait, self.close = sock.send, self._socket.close
        self._is_reset = False
        with suppress(OSError):
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    async def receive(self) -> bytes:
        data = await self._socket.recv(256 * KIB)
        if not data and self._is_reset:
            raise ConnectionLost("connection reset by peer")
        return data

    async def send(self, data: bytes, flags: int = 0) -> None:
        unsent = memoryview(data)
        while unsent:
            try:
                unsent = unsent[self._send_nowait(unsent, flags) :]
            except BlockingIOError:
                await trio.lowlevel.wait_writable(self._socket)
            except ConnectionResetError:
                # The kernel reports a reset only once. After that, it looks like a clean end.
                self._is_reset = True
                raise

    async def send_eof(self) -> None:
        self._socket.shutdown(socket.SHUT_WR)

    def abort(self, error: Exception) -> None:
        with suppress(OSError):
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.close()
