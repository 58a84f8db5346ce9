"""The supervisor's handle of one worker: starts its process, sends it configuration, and reads its messages.

A ``WorkerHandle`` exists longer than its process. When the process ends, ``live`` can be called again. It starts a
successor and sends it all data again.
"""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from collections.abc import Mapping
from typing import Protocol

import attrs
import trio

from meshd.app.process.children import how_ended
from meshd.app.workers import messages
from meshd.app.workers.limits import Place
from meshd.app.workers.messages import Credentials, Order, Start, Word
from meshd.app.workers.sockets import SharedListener
from meshd.certs.x509.keygen import child_environment
from meshd.errors import ConfigError, ConnectionLost
from meshd.net.handover import Channel

SECONDS = 1.0
KIB = 1024
MIB = 1024 * KIB

COMMAND = (sys.executable, "-m", "meshd.app.process.launcher", "meshd.app.workers.program")
SILENCE = 60 * SECONDS
"""Seconds.

A worker reports every second. One that is silent for this time hangs, and is replaced (Envoy's watchdog would kill
it).
"""
FAREWELL = 2 * SECONDS
"""Seconds for a process to end when it is no longer needed. Then it is killed."""
PATIENCE = 2 * SECONDS
"""Seconds for the response to a request, so that a busy worker does not delay an admin page."""
MOST_MESSAGE = 16 * MIB
"""Maximum bytes of one message from a worker: an admin page with some ten thousand endpoints."""
BATCH = 1 * MIB
"""Maximum bytes of configuration in one message."""


@attrs.frozen
class DesiredConfiguration:
    """The desired configuration of every worker. ``serial`` grows with each change."""

    serial: int = 0
    version: str = ""
    manifest: bytes = b""
    parts: Mapping[str, bytes] = attrs.field(factory=dict)
    slots: tuple[tuple[str, int], ...] = ()
    credentials: Credentials = Credentials(None, ())


class SupervisorServices(Protocol):
    """The functions of the supervisor that members use."""

    @property
    def wanted(self) -> DesiredConfiguration:
        """The current configuration and certificates."""
        ...

    @property
    def listeners(self) -> tuple[SharedListener, ...]:
        """The listeners of the proxy."""
        ...

    @property
    def ledger(self) -> int:
        """The descriptor of the workers' shared memory."""
        ...

    def start(self, place: Place) -> Start:
        """The first message for a worker."""
        ...

    def hear(self, place: Place, word: Word, behind: bytes) -> None:
        """Handle a worker's counts and log lines.

        Raises:
            ConfigError: the message is not valid.
        """
        ...


@attrs.define(eq=False)
class _Answer:
    came: trio.Event = attrs.field(factory=trio.Event)
    body: bytes | None = None


@attrs.define
class _Told:
    """The data that a process has received."""

    sockets: set[SharedListener] = attrs.field(factory=set)
    credentials: Credentials | None = None
    parts: frozenset[str] = frozenset()
    serial: int = -1


class WorkerHandle:
    """Created by ``WorkerSupervisor``, which calls ``live``."""

    def __init__(
        self, place: Place, office: SupervisorServices, command: tuple[str, ...] = COMMAND, *, silence: float = SILENCE
    ) -> None:
        self.place = place
        self._office = office
        self._command = command
        self._silence = silence
        # The whole mutable state. All but the first two are reset for each process.
        self.served = False
        """Whether any process of this member has served."""
        self._questions = 0
        self._begin()

    def _begin(self) -> None:
        self.pid = 0
        self.waiting = f"worker {self.place.index + 1} is starting"
        """Why it does not serve, "" when it does."""
        self.done = -1
        """The serial number of its configuration."""
        self._orders: list[Order] = []
        self._bell = trio.Event()
        self._answers: dict[int, _Answer] = {}
        self._drained = trio.Event()
        self._progress = trio.Event()

    async def live(self) -> str:
        """Start a process and supervise it until it ends.

        Returns:
            How it ended.

        Raises:
            OSError: it cannot be started, or has no socket at an address where the others have one.

        Cancellation: the process ends, too.
        """
        self._begin()
        for listener in self._office.listeners:
            # Bind the closed sockets again. If this fails, the process is not started.
            listener.socket_of(self.place.index)
        process, channel = await self._spawn()
        self.pid = process.pid
        trouble = ""
        try:
            # Every failure in this nursery is a bug and ends the supervisor. The loss of a worker is not a failure.
            async with trio.open_nursery() as talk_nursery:
                talk_nursery.start_soon(self._speak, channel)
                trouble = await self._hear(channel)
                talk_nursery.cancel_scope.cancel()
        finally:
            if trouble:
                process.kill()
            channel.close()
            with trio.CancelScope(shield=True, deadline=trio.current_time() + 2 * FAREWELL):
                await _end(process)
            self.pid, self.done, self.waiting = 0, -1, f"worker {self.place.index + 1} has ended"
            self._drained.set()
            self._progress.set()
            for answer in self._answers.values():
                answer.came.set()
        return trouble or how_ended(process.returncode)

    async def _spawn(self) -> tuple[trio.Process, Channel]:
        ours, theirs = socket.socketpair()
        try:
            with theirs:
                descriptor = theirs.fileno()
                process = await trio.lowlevel.open_process(
                    [*self._command, str(descriptor)],
                    stdin=subprocess.DEVNULL,
                    pass_fds=(descriptor,),
                    # Workers do not need the supervisor's flags, which may contain a token.
                    env={name: value for name, value in child_environment().items() if not name.startswith("MESHD_")},
                )
        except BaseException:
            ours.close()
            raise
        return process, Channel(ours, most=MOST_MESSAGE)

    # Sending: only one task sends, so that a cancellation never cuts a message.

    def tell(self, order: Order) -> None:
        """Send a message to the process, if there is one."""
        self._orders.append(order)
        self._bell.set()

    def reply(self, pid: int, order: Order) -> None:
        """Send a message to a certain process. Its successor does not expect it."""
        if pid == self.pid:
            self.tell(order)

    def look(self) -> None:
        """The desired configuration has changed."""
        self._bell.set()

    async def _speak(self, channel: Channel) -> None:
        told = _Told()
        try:
            await channel.send(messages.encode(self._office.start(self.place)), (self._office.ledger,))
            while True:
                self._bell = trio.Event()
                if self._orders:
                    await channel.send(messages.encode(self._orders.pop(0)))
                    continue
                await self._bring_up_to_date(channel, told)
                if not self._orders:
                    await self._bell.wait()
        except ConnectionLost:
            # The task that receives reports how the process ended.
            return

    async def _bring_up_to_date(self, channel: Channel, told: _Told) -> None:
        wanted = self._office.wanted
        if wanted.serial == told.serial:
            return
        await self._send_sockets(channel, told)
        if wanted.credentials != told.credentials:
            await channel.send(messages.encode(wanted.credentials))
            told.credentials = wanted.credentials
        if wanted.manifest:
            await _send_parts(channel, [part for name, part in wanted.parts.items() if name not in told.parts])
            await channel.send(messages.encode(messages.Configuration(wanted.version, wanted.slots), wanted.manifest))
            told.parts = frozenset(wanted.parts)
        await channel.send(messages.encode(messages.Confirm(wanted.serial)))
        told.serial = wanted.serial

    async def _send_sockets(self, channel: Channel, told: _Told) -> None:
        listeners = self._office.listeners
        told.sockets &= set(listeners)
        for listener in listeners:
            if listener in told.sockets:
                continue
            bound = listener.socket_of(self.place.index)
            # The listener may close while this task waits.
            descriptor = os.dup(bound.sock.fileno())
            try:
                await channel.send(messages.encode(messages.Sockets((bound.address,))), (descriptor,))
            finally:
                os.close(descriptor)
            told.sockets.add(listener)

    # Hearing.

    async def _hear(self, channel: Channel) -> str:
        """Receive until the process closes the connection. Returns the problem, "" when it ended normally."""
        while True:
            message = None
            try:
                with trio.move_on_after(self._silence) as silence:
                    message = await channel.receive()
                if silence.cancelled_caught:
                    return f"it has been silent for {self._silence:g} s"
                if message is None:
                    return ""
                word, behind = messages.read_word(message.data)
                self._take(word, behind)
            except ConnectionLost:
                return ""
            except ConfigError as error:
                return f"it sent a message that is not valid: {error}"

    def _take(self, word: Word, behind: bytes) -> None:
        match word:
            case messages.Done(serial, waiting, refused):
                if refused:
                    raise ConfigError(f"it rejects a configuration that the supervisor has accepted: {refused}")
                self.done, self.waiting = serial, waiting
                self.served = self.served or not waiting
                self._progress.set()
                self._progress = trio.Event()
            case messages.Page(number):
                answer = self._answers.get(number)
                if answer is not None:
                    answer.body = behind
                    answer.came.set()
            case messages.Drained():
                self._drained.set()
            case _:
                self._office.hear(self.place, word, behind)

    async def ask(self, path: str, *, as_json: bool = False) -> bytes | None:
        """An admin page of the process; None when it has not started yet, or does not respond soon."""
        if self.done < 0:
            return None
        self._questions += 1
        number = self._questions
        answer = self._answers[number] = _Answer()
        self.tell(messages.AdminRequest(number, path, as_json))
        with trio.move_on_after(PATIENCE):
            await answer.came.wait()
        del self._answers[number]
        return answer.body

    async def drain(self, *, succeeded: bool = False) -> None:
        """Drain the process. Returns when it has finished or ended. The process itself watches the deadline."""
        if self.pid:
            self.tell(messages.DrainNow(succeeded))
            await self._drained.wait()

    async def wait_done(self, serial: int) -> None:
        """Wait until the process runs the configuration with this number, or has ended."""
        while self.done < serial and not self._drained.is_set():
            await self._progress.wait()


async def _send_parts(channel: Channel, parts: list[bytes]) -> None:
    """Send in messages of a limited size, because a large one would delay the traffic of the worker."""
    batch: list[bytes] = []
    size = 0
    for part in parts:
        if batch and size + len(part) > BATCH:
            await channel.send(messages.encode(messages.Parts(), b"\n".join(batch)))
            batch, size = [], 0
        batch.append(part)
        size += len(part)
    if batch:
        await channel.send(messages.encode(messages.Parts(), b"\n".join(batch)))


async def _end(process: trio.Process) -> None:
    """Wait for the end of a process whose connection is closed. Kill it when this takes too long."""
    with trio.move_on_after(FAREWELL):
        await process.wait()
    if process.returncode is None:
        process.kill()
        await process.wait()
