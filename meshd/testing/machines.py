"""Simulates the machines of a mesh inside a test: processes in memory, clocks, randomness and network faults.

A test can stop a process as with SIGTERM, kill it as with SIGKILL, and start it again with the same files.

Trio shuffles the tasks that can run at the same moment, so that no program depends on their order. Trio can use a
seed for this, but has no public interface for it. Trio's Hypothesis plugin sets two module variables, and this module
sets the same ones.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Generic, TypeVar

import attrs
import trio

from meshd.agent.shared_parts import SharedParts
from meshd.app.process.runtime import ProcessDependencies, Program, expected_error
from meshd.certs.x509.crypto import LocalKeyMaker
from meshd.control.sources.files import inline
from meshd.errors import ConnectionLost, MeshdError
from meshd.net.abc import Connection, Listener, Network, QueueingListener, Resolver
from meshd.net.address import Address
from meshd.net.memory import MemoryNetwork, Wire
from meshd.net.owners import OWN_PROBLEMS, Problems
from meshd.net.timers import Timers

P = TypeVar("P", bound=Program)


class ProcessNetwork:
    """The sockets of one process on its machine (``Network``). They close when the process ends."""

    def __init__(self, network: Network) -> None:
        self._machine = network
        self._connections: list[Connection] = []
        self._listeners: list[Listener] = []
        self._prune_at = 64
        self._dead = False

    async def connect(self, address: Address, *, source: str = "") -> Connection:
        if self._dead:
            raise ConnectionLost("this process has ended")
        return self.hold(await self._machine.connect(address, source=source))

    def listen(self, address: Address, *, backlog: int = 1024) -> Listener:
        listener = _ProcessListener(self._machine.listen(address, backlog=backlog), self)
        self._listeners.append(listener)
        return listener

    def hold(self, connection: Connection) -> Connection:
        """Add a connection that must close when the process ends."""
        self._connections.append(connection)
        if len(self._connections) > self._prune_at:
            self._connections = [each for each in self._connections if not getattr(each, "closed", False)]
            self._prune_at = 2 * len(self._connections) + 64
        return connection

    def die(self) -> None:
        """Close all listeners, and reset all connections."""
        self._dead = True
        for listener in self._listeners:
            listener.close()
        for connection in self._connections:
            connection.abort(ConnectionLost("this process has ended"))


class _ProcessListener:
    def __init__(self, listener: Listener, network: ProcessNetwork) -> None:
        self.address = listener.address
        self._listener = listener
        self._network = network

    async def accept(self) -> Connection:
        return self._network.hold(await self._listener.accept())

    def refuse_new_clients(self) -> None:
        """As in ``MemoryListener``, there is nothing to do."""

    def has_handshakes(self) -> bool:
        return False

    def take_queue(self) -> list[Connection]:
        queue = self._listener.take_queue() if isinstance(self._listener, QueueingListener) else []
        return [self._network.hold(each) for each in queue]

    def close(self) -> None:
        self._listener.close()


@attrs.frozen(eq=False)
class SimulatedMachine:
    """The environment of a process."""

    machine: Network
    resolver: Resolver
    hostname: str
    wall_clock: Callable[[], float]
    make_rng: Callable[[str], random.Random]
    """Returns a new random number generator for a name."""
    nursery: trio.Nursery
    listens: Callable[[Address], bool] = lambda _address: False
    """Whether a program listens at an address of the machine."""
    shared_parts: SharedParts | None = None


@attrs.frozen(eq=False)
class _Run(Generic[P]):
    program: P
    network: ProcessNetwork
    scope: trio.CancelScope
    ended: trio.Event


class Process(Generic[P]):
    """A program that a test can start, stop and kill. Created by the mesh.

    Attributes:
        name: Its name in messages.
        failure: The error that ended it, None without an error.
    """

    def __init__(self, name: str, make: Callable[[], P], host: SimulatedMachine) -> None:
        self.name = name
        self.failure: MeshdError | None = None
        self._make = make
        self._host = host
        self._current: _Run[P] | None = None
        self._starts = 0

    @property
    def running(self) -> bool:
        """Whether it is running."""
        return self._current is not None

    @property
    def program(self) -> P:
        """The running program.

        Raises:
            RuntimeError: it is not running.
        """
        if self._current is None:
            reason = f": {self.failure}" if self.failure is not None else ""
            raise RuntimeError(f"{self.name} is not running{reason}")
        return self._current.program

    def start(self) -> None:
        """Start it, without waiting until it is ready.

        Raises:
            RuntimeError: it is already running.
        """
        if self._current is not None:
            raise RuntimeError(f"{self.name} is already running")
        self._starts += 1
        self.failure = None
        run = _Run(self._make(), ProcessNetwork(self._host.machine), trio.CancelScope(), trio.Event())
        self._current = run
        self._host.nursery.start_soon(self._run, run)

    async def kill(self) -> None:
        """End it immediately, as ``kill -9`` does: its connections are reset, and it sends no more data."""
        run = self._current
        if run is not None:
            # The tasks are cancelled first, so that none of them reacts to the closed sockets.
            run.scope.cancel()
            run.network.die()
            await run.ended.wait()

    async def stop(self) -> None:
        """End it as SIGTERM does: it drains first."""
        run = self._current
        if run is not None:
            await run.program.drain()
            run.scope.cancel()
            await run.ended.wait()

    async def _run(self, run: _Run[P]) -> None:
        host = self._host
        timers, problems = Timers(), Problems()
        OWN_PROBLEMS.set(problems)
        bugs: list[BaseException] = []
        problems.on_bug.append(bugs.append)
        deps = ProcessDependencies(
            network=run.network,
            timers=timers,
            rng=host.make_rng(f"{self.name}/{self._starts}"),
            wall_clock=host.wall_clock,
            resolver=host.resolver,
            listens=host.listens,
            key_maker=LocalKeyMaker(),
            hostname=host.hostname,
            work=inline,
            shared_parts=host.shared_parts,
        )
        try:
            with run.scope:
                async with trio.open_nursery() as process_nursery:
                    process_nursery.start_soon(timers.run)
                    await run.program.run(deps)
                    process_nursery.cancel_scope.cancel()
        except BaseExceptionGroup as group:
            self.failure = expected_error(group)
            if self.failure is None:
                raise
        finally:
            run.network.die()
            self._current = None
            run.ended.set()
            if bugs:
                # The process has survived them, but the test must not.
                raise BaseExceptionGroup(f"bugs in {self.name}", bugs)


def make_seeded_random(seed: object, *names: object) -> random.Random:
    """A separate random number generator for each part of a mesh, so that the parts do not influence each other."""
    return random.Random("/".join(map(str, (seed, *names))))


# The system clocks of a mesh's machines. They are equal, unless a test changes them.

START_TIME = 1_767_225_600.0
"""The system time when a mesh is opened: 2026-01-01T00:00:00Z."""


@attrs.define(eq=False)
class Clocks:
    """Created by the mesh. Simulated time is steady; a system clock can be wrong, and can be changed.

    Attributes:
        off: By how many seconds the clocks of single machines are ahead, by IP address; negative for behind.
    """

    off: dict[str, float] = attrs.field(factory=dict)
    _jumps: float = 0.0
    _opened: float = attrs.field(factory=trio.current_time, init=False)

    def __call__(self) -> float:
        """Seconds since 1970 on the control plane's machine."""
        return START_TIME + trio.current_time() - self._opened + self._jumps

    def leap(self, seconds: float) -> None:
        """Advance all clocks without running any task, as after a suspend of all machines."""
        self._jumps += seconds

    def of(self, ip: str) -> Callable[[], float]:
        """The clock of a machine."""
        return lambda: self() + self.off.get(ip, 0.0)


# Network failures in a test mesh.


def wires_of(network: MemoryNetwork, host: str = "") -> tuple[Wire, ...]:
    """The open connections, of all machines or of one."""
    return tuple(wire for wire in network.wires if not host or host in (wire.client.local.host, wire.server.local.host))


@contextmanager
def unplugged(network: MemoryNetwork, hosts: Sequence[str]) -> Iterator[None]:
    """Disconnect machines from the network within the block: no packet arrives, and no connection is refused."""
    before = network.on_wire
    stalled = [wire for host in hosts for wire in wires_of(network, host)]

    def plug(wire: Wire) -> None:
        if before is not None:
            before(wire)
        # A disconnected machine can only reach itself.
        if wire.client.local.host in hosts:
            wire.stall()
            stalled.append(wire)

    for wire in stalled:
        wire.stall()
    network.silent.update(hosts)
    network.on_wire = plug
    try:
        yield
    finally:
        network.silent.difference_update(hosts)
        network.on_wire = before
        for wire in stalled:
            wire.resume()
