"""A network inside one process, without sockets. Tests can cut, stall or slow down its connections.

The memory network behaves like TCP where other code depends on this:

- each direction has a limited window, so a sender waits for its reader;
- closing with unread data is a reset for the peer; closing without is an end of the stream;
- data that arrived before a reset can still be read, followed by ``ConnectionLost``.

The implementation is simple and not optimised.

As with a kernel, ``connect`` succeeds when the connection is in the listener's backlog, before ``accept``. Every
connection is a ``Wire``, which a test can interrupt, stop, slow down or limit to single bytes.
``MemoryNetwork.machine`` returns a view with its own address, loopback and ports. So one network can contain a whole
mesh of "machines" that all listen on port 15006.
"""

from __future__ import annotations

import errno
import os
from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence

import trio

from meshd.errors import ConnectionLost, ConnectionRefused
from meshd.net.abc import Connection, ReceiveInterrupted, TlsInfo
from meshd.net.address import Address, is_ip_literal, is_loopback
from meshd.net.dns.failures import FailedAddresses
from meshd.units import KIB

WINDOW = 64 * KIB
"""Bytes between a sender and its reader. This is less than a kernel allows, so that tests reach back-pressure."""
CHUNK = 64 * KIB
"""Maximum bytes that one ``receive`` returns (``Connection.receive``)."""
LOOPBACK = "127.0.0.1"
RESET = "connection reset by peer"
PIPE_ERROR = "broken pipe"
UNRESPONSIVE_AFTER = 12.0
"""Seconds after which a kernel has repeated data often enough."""


class _Pipe:
    """One direction of a wire."""

    __slots__ = ("chunks", "eof_at", "error", "reader", "reader_gone", "size", "writer")

    def __init__(self) -> None:
        self.chunks: deque[tuple[float, bytes]] = deque()
        self.size = 0
        self.eof_at: float | None = None
        self.error: str = ""
        self.reader_gone = False
        self.reader = trio.lowlevel.ParkingLot()
        self.writer = trio.lowlevel.ParkingLot()

    def take(self, max_size: int, now: float) -> bytes | None:
        """Data that has arrived; b"" at the end of the stream, None when there is none yet."""
        if not self.chunks:
            if self.error:
                raise ConnectionLost(self.error)
            return b"" if self.eof_at is not None and self.eof_at <= now else None
        pieces: list[bytes] = []
        room = max_size
        while self.chunks and room and self.chunks[0][0] <= now:
            arrival, piece = self.chunks.popleft()
            if len(piece) > room:
                self.chunks.appendleft((arrival, piece[room:]))
                piece = piece[:room]
            pieces.append(piece)
            room -= len(piece)
        if not pieces:
            return None
        self.size -= max_size - room
        self.writer.unpark_all()
        return b"".join(pieces)

    def next_arrival(self) -> float | None:
        """When the next data arrives; None when there is none in transit."""
        return self.chunks[0][0] if self.chunks else self.eof_at


class Wire:
    """The wire between two ends, with which a test can disturb the connection.

    Attributes:
        client: The end that connected.
        server: The end that is accepted.
        latency: Seconds of delay for data that is sent from now on, in each direction.
        chunk: Maximum bytes of one ``receive``; 1 delivers single bytes.
        window: Maximum bytes in transit in each direction.
        sends_directly: Whether ``send_nowait`` accepts data, as with a socket.
        captured_from: The original destination of the client, when the connection was captured.
    """

    def __init__(self, addresses: tuple[Address, Address], *, window: int = WINDOW) -> None:
        self.latency = 0.0
        self.chunk = CHUNK
        self.window = window
        self.sends_directly = False
        self.captured_from: Address | None = None
        self._stalled = False
        to_server, to_client = _Pipe(), _Pipe()
        self.client = MemoryConnection(self, addresses, to_client, to_server)
        self.server = MemoryConnection(self, addresses[::-1], to_server, to_client)

    def cut(self) -> None:
        """Reset both ends, as when a machine between them fails."""
        for end in (self.client, self.server):
            end._receive_reset()

    def stall(self) -> None:
        """Deliver no more data until ``resume``, until the window is full."""
        self._stalled = True

    def resume(self) -> None:
        """Deliver data again."""
        self._stalled = False
        for end in (self.client, self.server):
            end._incoming.reader.unpark_all()

    @property
    def stalled(self) -> bool:
        """True between ``stall`` and ``resume``."""
        return self._stalled

    @property
    def closed(self) -> bool:
        """True when both ends are closed."""
        return self.client.closed and self.server.closed


class MemoryConnection:
    """One end of a wire (``Connection``). Created by ``MemoryNetwork`` and ``memory_pair``; its user closes it."""

    __slots__ = (
        "_error",
        "_incoming",
        "_is_interrupted",
        "_outgoing",
        "_put_back",
        "_receiving",
        "_sending",
        "closed",
        "local",
        "on_hangup",
        "peer",
        "tls",
        "wire",
    )

    def __init__(self, wire: Wire, addresses: tuple[Address, Address], incoming: _Pipe, outgoing: _Pipe) -> None:
        self.wire = wire
        self.local, self.peer = addresses
        self.tls: TlsInfo | None = None
        self.on_hangup: Callable[[], None] | None = None
        self.closed = False
        self._incoming = incoming
        self._outgoing = outgoing
        self._put_back = b""
        self._error: Exception | None = None
        self._receiving = False
        self._sending = False
        self._is_interrupted = False

    @property
    def truncated(self) -> bool:
        return False

    def original_destination(self) -> Address | None:
        return self.wire.captured_from

    async def receive(self) -> bytes:
        if self._receiving:
            raise trio.BusyResourceError("another task is receiving from this connection")
        while (data := self.receive_nowait()) is None:
            self._receiving = True
            try:
                arrival = None if self.wire.stalled else self._incoming.next_arrival()
                if arrival is None:
                    await self._incoming.reader.park()
                else:
                    with trio.move_on_at(arrival):
                        await self._incoming.reader.park()
            finally:
                self._receiving = False
                is_interrupted, self._is_interrupted = self._is_interrupted, False
            if is_interrupted:
                raise ReceiveInterrupted
        return data

    def interrupt(self) -> bool:
        """See ``InterruptibleConnection``."""
        self._is_interrupted = self._receiving
        self._incoming.reader.unpark_all()
        return True

    def receive_nowait(self) -> bytes | None:
        if self._error is not None:
            raise self._error
        if self._put_back:
            data, self._put_back = self._put_back, b""
            return data
        if self.wire.stalled and not self._incoming.error:
            return None
        return self._incoming.take(self.wire.chunk, trio.current_time())

    def send_nowait(self, data: bytes) -> int:
        return self._fill_window(memoryview(data)) if self.wire.sends_directly and not self._sending else 0

    def holds(self, size: int) -> bool:
        pipe = self._outgoing
        if not self.wire.sends_directly or self._sending or self.peer_closed() or pipe.eof_at is not None:
            return False
        return pipe.size + size <= self.wire.window

    async def send(self, data: bytes) -> None:
        if self._sending:
            raise trio.BusyResourceError("another task is sending on this connection")
        unsent = memoryview(data)
        while unsent := unsent[self._fill_window(unsent) :]:
            self._sending = True
            try:
                await self._outgoing.writer.park()
            finally:
                self._sending = False

    def _fill_window(self, data: memoryview) -> int:
        """Send the bytes that fit. Returns their number."""
        self._check_sendable()
        pipe = self._outgoing
        piece = bytes(data[: max(0, self.wire.window - pipe.size)])
        if piece:
            pipe.chunks.append((trio.current_time() + self.wire.latency, piece))
            pipe.size += len(piece)
            pipe.reader.unpark_all()
        return len(piece)

    def _check_sendable(self) -> None:
        if self._error is not None:
            raise self._error
        if self._incoming.error:
            raise ConnectionLost(self._incoming.error)
        if self._outgoing.eof_at is not None:
            raise trio.ClosedResourceError("the end of this stream was already sent")
        if self._outgoing.reader_gone:
            raise ConnectionLost(PIPE_ERROR)

    async def send_eof(self) -> None:
        if self._sending:
            raise trio.BusyResourceError("another task is sending on this connection")
        if self._error is not None:
            raise self._error
        self._end_stream()

    def unread(self, data: bytes) -> None:
        self._put_back = data + self._put_back

    def unresponsive(self) -> bool:
        """See ``AcknowledgedConnection``: True while the wire is stalled."""
        arrival = self._outgoing.next_arrival()
        return self.wire.stalled and arrival is not None and trio.current_time() - arrival >= UNRESPONSIVE_AFTER

    def peer_closed(self) -> bool:
        """See ``AcknowledgedConnection``: always known here."""
        return self.closed or self._outgoing.reader_gone or bool(self._incoming.error)

    def abort(self, error: Exception) -> None:
        """See ``Connection.abort``. The peer sees a reset."""
        self._close_with(error, reset=True)

    def close(self) -> None:
        """See ``Connection.close``. The peer sees the end of the stream, or a reset when data was left unread."""
        self._close_with(trio.ClosedResourceError("this connection was closed"), reset=self._incoming.size > 0)

    async def aclose(self) -> None:
        """See ``Connection.aclose``. Received data is discarded immediately."""
        if not self.closed:
            self._incoming.chunks.clear()
            self._incoming.size = 0
            self.close()
        await trio.lowlevel.checkpoint()

    def _end_stream(self) -> None:
        pipe = self._outgoing
        if pipe.eof_at is not None:
            return
        pipe.eof_at = trio.current_time() + self.wire.latency
        pipe.reader.unpark_all()
        self._other_end()._hang_up_soon()

    def _close_with(self, error: Exception, *, reset: bool) -> None:
        if self._error is not None:
            return
        self._error = error
        self.closed = True
        self._incoming.reader_gone = True
        self._outgoing.writer.unpark_all()
        self._incoming.reader.unpark_all()
        self._incoming.writer.unpark_all()
        if reset:
            self._other_end()._receive_reset()
        else:
            self._end_stream()

    def _receive_reset(self) -> None:
        if self.closed or self._incoming.error:
            return
        self._incoming.error = RESET
        self._incoming.reader.unpark_all()
        self._outgoing.writer.unpark_all()
        self._hang_up_soon()

    def _other_end(self) -> MemoryConnection:
        return self.wire.server if self is self.wire.client else self.wire.client

    def _hang_up_soon(self) -> None:
        # A waiting reader finds the new state itself. With a latency, it may have stopped reading by then.
        if self.closed or (self._receiving and not self.wire.latency):
            return
        if self.wire.latency:
            trio.lowlevel.spawn_system_task(self._hang_up_later, self.wire.latency)
        else:
            trio.lowlevel.current_trio_token().run_sync_soon(self._hang_up)

    async def _hang_up_later(self, latency: float) -> None:
        await trio.sleep(latency)
        self._hang_up()

    def _hang_up(self) -> None:
        callback = self.on_hangup
        if callback is not None and not self._receiving and not self.closed:
            self.on_hangup = None
            callback()

    def __repr__(self) -> str:
        return f"<MemoryConnection {self.local} with {self.peer}{' closed' if self.closed else ''}>"


def memory_pair(*, window: int = WINDOW) -> tuple[MemoryConnection, MemoryConnection]:
    """Two connected ends without a network, the client's first."""
    wire = Wire((Address(LOOPBACK, 32767), Address(LOOPBACK, 80)), window=window)
    return wire.client, wire.server


class MemoryListener:
    """A listening address (``Listener``). Created by ``listen``; the caller closes it."""

    def __init__(self, address: Address, backlog: int, forget: Callable[[], None]) -> None:
        self.address = address
        self._capacity = backlog
        self._forget = forget
        self._backlog: deque[Wire] = deque()
        self._closed = False
        self._acceptors = trio.lowlevel.ParkingLot()
        self._connectors = trio.lowlevel.ParkingLot()

    async def accept(self) -> MemoryConnection:
        await trio.lowlevel.checkpoint()
        while not self._closed and not self._backlog:
            await self._acceptors.park()
        if self._closed:
            # A killed process is cancelled and loses its listeners at once, perhaps just after a client has woken it.
            await trio.lowlevel.checkpoint_if_cancelled()
            raise trio.ClosedResourceError("this listener was closed")
        self._connectors.unpark()
        return self._backlog.popleft().server

    async def offer(self, wire: Wire) -> None:
        """Add a new connection to the backlog. Waits while the backlog is full, as with a kernel."""
        while not self._closed and len(self._backlog) >= self._capacity:
            await self._connectors.park()
        if self._closed:
            raise ConnectionRefused("connection refused")
        self._backlog.append(wire)
        self._acceptors.unpark()

    def refuse_new_clients(self) -> None:
        """See ``QueueingListener``. A handshake has no steps here, so ``close`` is enough."""

    def has_handshakes(self) -> bool:
        return False

    def take_queue(self) -> list[Connection]:
        wires, self._backlog = self._backlog, deque()
        self._connectors.unpark_all()
        return [wire.server for wire in wires]

    def close(self) -> None:
        """See ``Listener.close``. Connections that were not accepted are reset."""
        if self._closed:
            return
        self._closed = True
        self._forget()
        for wire in self._backlog:
            wire.server.abort(ConnectionLost("listener closed"))
        self._backlog.clear()
        self._acceptors.unpark_all()
        self._connectors.unpark_all()


class MemoryNetwork:
    """Listeners and connections in one process (``Network``).

    Args:
        window: Maximum bytes in transit in each direction of a connection.

    Attributes:
        wires: All connections that are not yet closed at both ends, oldest first.
        on_wire: Called with each new wire before it is used, to set its latency, chunk size or window.
        silent: Hosts that never respond to ``connect`` (as if packets were dropped).
    """

    def __init__(self, *, window: int = WINDOW) -> None:
        self.on_wire: Callable[[Wire], None] | None = None
        self.silent: set[str] = set()
        self._window = window
        self._wires: list[Wire] = []
        self._machines: set[str] = set()
        self._listeners: dict[tuple[str, str, int], MemoryListener] = {}
        self._taken_ports: Counter[tuple[str, int]] = Counter()
        self._prune_at = 0
        self._next_port = 32768

    @property
    def wires(self) -> tuple[Wire, ...]:
        self._wires = [wire for wire in self._wires if not wire.closed]
        return tuple(self._wires)

    def machine(self, host: str) -> MemoryMachine:
        """A view from the machine with this address. Addresses without a machine belong to the network itself."""
        self._machines.add(host)
        return MemoryMachine(self, host)

    async def connect(self, address: Address, *, source: str = "") -> MemoryConnection:
        return await self._connect("", address, source)

    def listen(self, address: Address, *, backlog: int = 1024) -> MemoryListener:
        """See ``Network.listen``. "" accepts connections to all hosts without a ``machine``."""
        return self._listen("", address, backlog)

    async def _connect(self, machine: str, address: Address, source: str) -> MemoryConnection:
        await trio.lowlevel.checkpoint()
        if address.host in self.silent:
            await trio.sleep_forever()
        host, port = address.host, address.port
        target = machine if is_loopback(host) else host if host in self._machines else ""
        listener = self._listeners.get((target, host, port)) or self._listeners.get((target, "", port))
        if listener is None:
            raise ConnectionRefused("connection refused")
        local_host = source or (LOOPBACK if is_loopback(host) or not machine else machine)
        wire = Wire((Address(local_host, self._free_port(machine)), address), window=self._window)
        if self.on_wire is not None:
            self.on_wire(wire)
        if wire.latency:
            await trio.sleep(2 * wire.latency)
        await listener.offer(wire)
        if len(self._wires) >= self._prune_at:
            self._prune_at = len(self.wires) * 9 // 8
        self._wires.append(wire)
        return wire.client

    def _listen(self, machine: str, address: Address, backlog: int) -> MemoryListener:
        host = LOOPBACK if is_loopback(address.host) else address.host
        port = address.port or self._free_port(machine)
        key = (machine, host, port)
        if key in self._listeners:
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))

        def forget() -> None:
            del self._listeners[key]
            self._taken_ports[machine, port] -= 1

        listener = MemoryListener(Address(address.host, port), backlog, forget)
        self._listeners[key] = listener
        self._taken_ports[machine, port] += 1
        return listener

    def _free_port(self, machine: str) -> int:
        while True:
            self._next_port = self._next_port + 1 if self._next_port < 60999 else 32768
            if not self._taken_ports[machine, self._next_port]:
                return self._next_port


class MemoryMachine:
    """The view of one machine in a ``MemoryNetwork`` (``Network``): its own address, loopback and ports."""

    def __init__(self, network: MemoryNetwork, host: str) -> None:
        self.network = network
        self.host = host

    async def connect(self, address: Address, *, source: str = "") -> MemoryConnection:
        """See ``Network.connect``. The peer sees this machine's address."""
        return await self.network._connect(self.host, address, source)

    def listen(self, address: Address, *, backlog: int = 1024) -> MemoryListener:
        """See ``Network.listen``. Only this machine can reach its loopback."""
        if address.host not in ("", self.host) and not is_loopback(address.host):
            raise OSError(errno.EADDRNOTAVAIL, os.strerror(errno.EADDRNOTAVAIL))
        return self.network._listen(self.host, address, backlog)

    def listens(self, address: Address) -> bool:
        """Whether any listener has this address of the machine, as its kernel would report."""
        listeners = self.network._listeners
        return any((self.host, host, address.port) in listeners for host in (address.host, ""))


class StaticResolver:
    """Resolves names from a dictionary (``Resolver``). A test may change the dictionary at any time."""

    def __init__(self, names: Mapping[str, Sequence[str]] | None = None) -> None:
        self.names: dict[str, Sequence[str]] = dict(names or {})
        self._failed = FailedAddresses()

    async def resolve(self, host: str) -> tuple[str, ...]:
        if is_ip_literal(host):
            return (host,)
        await trio.lowlevel.checkpoint()
        addresses = tuple(self.names.get(host.lower().rstrip("."), ()))
        if not addresses:
            raise ConnectionLost(f"no address known for {host!r}")
        return self._failed.sort(addresses, trio.current_time())

    def report_failure(self, host: str, address: str) -> None:
        if not is_ip_literal(host):
            self._failed.add(address, trio.current_time())
