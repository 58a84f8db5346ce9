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
from trio._core import _run as scheduler

from meshd.app.process.runtime import ProcessDependencies, Program, expected_error
from meshd.certs.x509.crypto import LocalKeyMaker
from meshd.errors import ConnectionLost, MeshdError
from meshd.net.abc import Connection, Listener, Network, Resolver
from meshd.net.address import Address
from meshd.net.memory import MemoryNetwork, Wire
from meshd.net.timers import Timers

# A meshd process inside a test: the real program of a mode, with a simulated network.

T = TypeVar("T")
P = TypeVar("P", bound=Program)


async def inline(function: Callable[[], T], /) -> T:
    """Run the function directly, because there are no threads in simulated time."""
    await trio.lowlevel.checkpoint()
    return function()


class ProcessNetwork:
    """The sockets of one process on its machine (``Network``). They close when the process ends."""

    def __init__(self, machine: Network) -> None:
        self._machine = machine
        # The whole mutable state: the open sockets, and whether the process has ended.
        self._connections: list[Connection] = []
        self._listeners: list[Listener] = []
        self._most = 64
        self._dead = False

    async def connect(self, address: Address, *, source: str = "") -> Connection:
        """See ``Network``."""
        if self._dead:
            raise ConnectionLost("this process has ended")
        return self.hold(await self._machine.connect(address, source=source))

    def listen(self, address: Address, *, backlog: int = 1024) -> Listener:
        """See ``Network``."""
        listener = _ProcessListener(self._machine.listen(address, backlog=backlog), self)
        self._listeners.append(listener)
        return listener

    def hold(self, connection: Connection) -> Connection:
        """Add a connection that must close when the process ends."""
        self._connections.append(connection)
        if len(self._connections) > self._most:
            self._connections = [each for each in self._connections if not getattr(each, "closed", False)]
            self._most = 2 * len(self._connections) + 64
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

    def close(self) -> None:
        self._listener.close()


@attrs.frozen(eq=False)
class SimulatedMachine:
    """The environment of a process."""

    machine: Network
    resolver: Resolver
    hostname: str
    wall_clock: Callable[[], float]
    chance: Callable[[str], random.Random]
    """Returns a new random number generator for a name."""
    nursery: trio.Nursery
    listens: Callable[[Address], bool] = lambda _address: False
    """See ``World``."""


@attrs.frozen(eq=False)
class _Life(Generic[P]):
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

    def __init__(self, name: str, make: Callable[[], P], ground: SimulatedMachine) -> None:
        self.name = name
        self.failure: MeshdError | None = None
        self._make = make
        self._ground = ground
        # The rest of the mutable state: the current run, and the number of starts.
        self._life: _Life[P] | None = None
        self._starts = 0

    @property
    def running(self) -> bool:
        """Whether it is running."""
        return self._life is not None

    @property
    def program(self) -> P:
        """The running program.

        Raises:
            RuntimeError: it is not running.
        """
        if self._life is None:
            why = f": {self.failure}" if self.failure is not None else ""
            raise RuntimeError(f"{self.name} is not running{why}")
        return self._life.program

    def start(self) -> None:
        """Start it, without waiting until it is ready.

        Raises:
            RuntimeError: it is already running.
        """
        if self._life is not None:
            raise RuntimeError(f"{self.name} is already running")
        self._starts += 1
        self.failure = None
        life = _Life(self._make(), ProcessNetwork(self._ground.machine), trio.CancelScope(), trio.Event())
        self._life = life
        self._ground.nursery.start_soon(self._run, life)

    async def kill(self) -> None:
        """End it immediately, as ``kill -9`` does: its connections are reset, and it sends no more data."""
        life = self._life
        if life is not None:
            # The tasks are cancelled first, so that none of them reacts to the closed sockets.
            life.scope.cancel()
            life.network.die()
            await life.ended.wait()

    async def stop(self) -> None:
        """End it as SIGTERM does: it drains first."""
        life = self._life
        if life is not None:
            await life.program.drain()
            life.scope.cancel()
            await life.ended.wait()

    async def _run(self, life: _Life[P]) -> None:
        ground = self._ground
        timers = Timers()
        world = ProcessDependencies(
            network=life.network,
            timers=timers,
            rng=ground.chance(f"{self.name}/{self._starts}"),
            wall_clock=ground.wall_clock,
            resolver=ground.resolver,
            listens=ground.listens,
            key_maker=LocalKeyMaker(),
            hostname=ground.hostname,
            work=inline,
        )
        try:
            # As in a real process, an error in any task ends all tasks, including the timers. An expected error is
            # stored in `failure`. Any other error is a bug, and fails the test.
            with life.scope:
                async with trio.open_nursery() as process_nursery:
                    process_nursery.start_soon(timers.run)
                    await life.program.run(world)
                    process_nursery.cancel_scope.cancel()
        except BaseExceptionGroup as group:
            self.failure = expected_error(group)
            if self.failure is None:
                raise
        finally:
            life.network.die()
            self._life = None
            life.ended.set()


# One seed for all random decisions, including the order of tasks.


@contextmanager
def seeded_scheduler(seed: object) -> Iterator[None]:
    """Within the block, trio orders tasks with a seed."""
    ordered, state = scheduler._ALLOW_DETERMINISTIC_SCHEDULING, scheduler._r.getstate()
    _set_ordered(ordered=True)
    scheduler._r.seed(f"{seed}/scheduler")
    try:
        yield
    finally:
        scheduler._r.setstate(state)
        _set_ordered(ordered=ordered)


def _set_ordered(*, ordered: bool) -> None:
    # Trio declares the variable as final. Its own Hypothesis plugin sets it in the same way.
    setattr(scheduler, "_ALLOW_DETERMINISTIC_SCHEDULING", ordered)  # noqa: B010


def make_seeded_random(seed: object, *names: object) -> random.Random:
    """A separate random number generator for each part of a mesh, so that the parts do not influence each other."""
    return random.Random("/".join(map(str, (seed, *names))))


# The system clocks of a mesh's machines. They are equal, unless a test changes them.

START = 1_767_225_600.0
"""The system time when a mesh is opened: 2026-01-01T00:00:00Z."""


@attrs.define(eq=False)
class Clocks:
    """Created by the mesh. Simulated time is steady; a system clock can be wrong, and can be changed.

    Attributes:
        off: By how many seconds the clocks of single machines are ahead, by IP address; negative for behind.
    """

    off: dict[str, float] = attrs.field(factory=dict)
    # The rest of the mutable state: the total of all jumps.
    _leapt: float = 0.0
    _opened: float = attrs.field(factory=trio.current_time, init=False)

    def __call__(self) -> float:
        """Seconds since 1970 on the control plane's machine."""
        return START + trio.current_time() - self._opened + self._leapt

    def leap(self, seconds: float) -> None:
        """Advance all clocks without running any task, as after a suspend of all machines."""
        self._leapt += seconds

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
