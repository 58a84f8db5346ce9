"""The supervisor's handle of one worker: starts its process, sends it configuration, and reads its messages.

A ``WorkerHandle`` exists longer than its process. When the process ends, ``run_once`` can be called again. It starts a
successor and sends it all data again.

The handle alone decides which sockets, secrets and parts a process has (``_SentState``). A worker keeps each until it is
told to remove it. For packs, both sides follow the manifest, and a worker asks for those that it cannot read.
"""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING, Protocol

import attrs
import trio

from meshd.app.workers import messages
from meshd.app.workers.limits import WorkerPosition
from meshd.app.workers.messages import Credentials, Order, Report, Start
from meshd.app.workers.sockets import SharedListener
from meshd.certs.spiffe.svid import Identity, SecretMaterial
from meshd.certs.x509.keygen import child_environment
from meshd.children import describe_exit
from meshd.errors import ConfigError, ConnectionLost
from meshd.net.batches import split_by_size
from meshd.net.handover import Channel
from meshd.units import MIB, SECONDS

if TYPE_CHECKING:
    from meshd.protocol.snapshot.catalog import Catalog


COMMAND = (sys.executable, "-m", "meshd.app.process.launcher", "meshd.app.workers.program")
SILENCE_TIMEOUT = 60 * SECONDS
"""A worker reports every second. One that is silent for this time hangs, and is replaced, as by Envoy's watchdog."""
EXIT_TIMEOUT = 2 * SECONDS
"""Seconds for a process to end when it is no longer needed. Then it is killed."""
PAGE_TIMEOUT = 2 * SECONDS
"""Seconds for the response to a request, so that a busy worker does not delay an admin page."""
MAX_MESSAGE_SIZE = 16 * MIB
"""Maximum bytes of one message from a worker: an admin page with some ten thousand endpoints."""
MAX_BATCH_SIZE = 1 * MIB
"""Maximum bytes of configuration in one message."""


@attrs.frozen
class DesiredConfiguration:
    """The desired configuration of every worker. ``serial`` grows with each change."""

    serial: int = 0
    version: str = ""
    manifest: bytes = b""
    parts: Mapping[str, bytes] = attrs.field(factory=dict)
    slots: tuple[tuple[str, int], ...] = ()
    catalog: Catalog | None = None
    """The packs that the manifest lists."""
    identity: Identity | None = None
    secrets: Mapping[str, SecretMaterial] = attrs.field(factory=dict)


class SupervisorServices(Protocol):
    """The functions of the supervisor that handles use."""

    @property
    def wanted(self) -> DesiredConfiguration:
        """The current configuration and certificates."""
        ...

    @property
    def listeners(self) -> tuple[SharedListener, ...]:
        """The listeners of the proxy."""
        ...

    @property
    def shared_memory(self) -> int:
        """The descriptor of the workers' shared memory."""
        ...

    def start(self, position: WorkerPosition) -> Start:
        """The first message for a worker."""
        ...

    def handle(self, position: WorkerPosition, report: Report, payload: bytes) -> None:
        """Handle a worker's counts and log lines.

        Raises:
            ConfigError: the message is not valid.
        """
        ...


@attrs.define(eq=False)
class _PendingResponse:
    received: trio.Event = attrs.field(factory=trio.Event)
    body: bytes | None = None


@attrs.define
class _SentState:
    """The data that a process has received."""

    sockets: set[SharedListener] = attrs.field(factory=set)
    identity: Identity | None = None
    secrets: Mapping[str, SecretMaterial] = attrs.field(factory=dict)
    parts: frozenset[str] = frozenset()
    packs: frozenset[str] = frozenset()
    serial: int = -1


class WorkerHandle:
    """The supervisor's side of one worker. Each ``run_once`` runs a new process."""

    def __init__(self, position: WorkerPosition, supervisor: SupervisorServices) -> None:
        self.position = position
        self._supervisor = supervisor
        self.served = False
        """Whether any process of this worker has served."""
        self._page_requests = 0
        self._reset()

    def _reset(self) -> None:
        self.pid = 0
        self.last_seen = 0.0
        """trio's clock: the time of its start or of its last message."""
        self.waiting = f"worker {self.position.index + 1} is starting"
        """Why it does not serve, "" when it does."""
        self.loading = ""
        self.applied_serial = -1
        """The serial number of its configuration."""
        self._orders: list[Order] = []
        self._missing_packs: frozenset[str] = frozenset()
        self._wakeup = trio.Event()
        self._responses: dict[int, _PendingResponse] = {}
        self._drained = trio.Event()
        self._progress = trio.Event()

    async def run_once(self) -> str:
        """Start a process and supervise it until it ends.

        Returns:
            How it ended.

        Raises:
            OSError: it cannot be started, or has no socket at an address where the others have one.

        Cancellation: the process ends, too.
        """
        self._reset()
        for listener in self._supervisor.listeners:
            # Bind the closed sockets again. If this fails, the process is not started.
            listener.socket_of(self.position.index)
        process, channel = await self._spawn()
        self.pid, self.last_seen = process.pid, trio.current_time()
        problem = ""
        try:
            # A bug in this nursery ends the worker, and the supervisor starts another one.
            async with trio.open_nursery() as channel_nursery:
                channel_nursery.start_soon(self._send_loop, channel)
                problem = await self._receive_loop(channel)
                channel_nursery.cancel_scope.cancel()
        finally:
            if problem:
                process.kill()
            channel.close()
            with trio.CancelScope(shield=True, deadline=trio.current_time() + 2 * EXIT_TIMEOUT):
                await _wait_or_kill(process)
            self.pid, self.applied_serial, self.waiting = 0, -1, f"worker {self.position.index + 1} has ended"
            self._drained.set()
            self._progress.set()
            for response in self._responses.values():
                response.received.set()
        return problem or describe_exit(process.returncode)

    async def _spawn(self) -> tuple[trio.Process, Channel]:
        supervisor_end, worker_end = socket.socketpair()
        try:
            with worker_end:
                descriptor = worker_end.fileno()
                process = await trio.lowlevel.open_process(
                    [*COMMAND, str(descriptor)],
                    stdin=subprocess.DEVNULL,
                    pass_fds=(descriptor,),
                    # Workers do not need the supervisor's flags, which may contain a token.
                    env=child_environment(),
                )
        except BaseException:
            supervisor_end.close()
            raise
        return process, Channel(supervisor_end, max_size=MAX_MESSAGE_SIZE)

    # Sending: only one task sends, so that a cancellation never cuts a message.

    def send(self, order: Order) -> None:
        """Send a message to the process, if there is one."""
        self._orders.append(order)
        self._wakeup.set()

    def reply(self, pid: int, order: Order) -> None:
        """Send a message to a certain process. Its successor does not expect it."""
        if pid == self.pid:
            self.send(order)

    def wake(self) -> None:
        """The desired configuration has changed."""
        self._wakeup.set()

    async def _send_loop(self, channel: Channel) -> None:
        sent = _SentState()
        try:
            start = self._supervisor.start(self.position)
            await channel.send(messages.encode(start), (self._supervisor.shared_memory,))
            while True:
                self._wakeup = trio.Event()
                if self._orders:
                    await channel.send(messages.encode(self._orders.pop(0)))
                    continue
                await self._bring_up_to_date(channel, sent)
                await self._send_missing_packs(channel)
                if not self._orders:
                    await self._wakeup.wait()
        except ConnectionLost:
            # The task that receives reports how the process ended.
            return

    async def _bring_up_to_date(self, channel: Channel, sent: _SentState) -> None:
        wanted = self._supervisor.wanted
        if wanted.serial == sent.serial:
            return
        await self._send_sockets(channel, sent)
        for credentials in _changed_credentials(sent, wanted):
            await channel.send(messages.encode(credentials))
        if wanted.manifest:
            await _send_parts(channel, [part for name, part in wanted.parts.items() if name not in sent.parts])
            sent.packs = await _send_packs(channel, wanted.catalog, sent.packs)
            await channel.send(messages.encode(messages.Configuration(wanted.version, wanted.slots), wanted.manifest))
        # The worker serves between two messages, so the old configuration needs its secrets until here.
        for removal in _removals(sent, wanted):
            await channel.send(messages.encode(removal))
        await channel.send(messages.encode(messages.Confirm(wanted.serial)))
        sent.identity, sent.secrets = wanted.identity, wanted.secrets
        sent.parts = frozenset(wanted.parts)
        sent.serial = wanted.serial

    async def _send_sockets(self, channel: Channel, sent: _SentState) -> None:
        listeners = self._supervisor.listeners
        closed = tuple(listener.address for listener in sent.sockets.difference(listeners))
        with ExitStack() as copies:
            # A newer configuration may close a listener while this task waits, so all sockets are copied first.
            added = []
            for listener in listeners:
                if listener not in sent.sockets:
                    descriptor = os.dup(listener.socket_of(self.position.index).sock.fileno())
                    copies.callback(os.close, descriptor)
                    added.append((listener.address, descriptor))
            if closed:
                await channel.send(messages.encode(messages.ClosedSockets(closed)))
            for address, descriptor in added:
                await channel.send(messages.encode(messages.Sockets((address,))), (descriptor,))
        sent.sockets = set(listeners)

    async def _send_missing_packs(self, channel: Channel) -> None:
        missing, self._missing_packs = self._missing_packs, frozenset()
        catalog = self._supervisor.wanted.catalog
        if catalog is None or not missing:
            return
        for pack in catalog.places:
            if pack is not None and pack.digest in missing:
                # If this copy is damaged too, reading it makes the poller fetch it. The worker keeps asking.
                with suppress(ConfigError):
                    pack.read()
                    await channel.send(messages.encode(messages.Pack(catalog.directory), pack.compressed()))

    # Receiving.

    async def _receive_loop(self, channel: Channel) -> str:
        """Receive until the process closes the connection. Returns the problem, "" when it ended normally."""
        while True:
            message = None
            try:
                with trio.move_on_after(SILENCE_TIMEOUT) as silence:
                    message = await channel.receive()
                if silence.cancelled_caught:
                    return f"it has been silent for {SILENCE_TIMEOUT:g} s"
                if message is None:
                    return ""
                self.last_seen = trio.current_time()
                report, payload = messages.read_report(message.data)
                self._dispatch(report, payload)
            except ConnectionLost:
                return ""
            except ConfigError as error:
                return f"it sent a message that is not valid: {error}"

    def _dispatch(self, report: Report, payload: bytes) -> None:
        match report:
            case messages.Done(serial, waiting, refused, loading):
                if refused:
                    raise ConfigError(f"it rejects a configuration that the supervisor has accepted: {refused}")
                self.applied_serial, self.waiting, self.loading = serial, waiting, loading
                self.served = self.served or not waiting
                self._progress.set()
                self._progress = trio.Event()
            case messages.Page(number):
                response = self._responses.get(number)
                if response is not None:
                    response.body = payload
                    response.received.set()
            case messages.MissingPacks(digests):
                self._missing_packs = frozenset(digests)
                self.wake()
            case messages.Drained():
                self._drained.set()
            case _:
                self._supervisor.handle(self.position, report, payload)

    async def fetch_page(self, path: str, *, as_json: bool = False) -> bytes | None:
        """An admin page of the process; None when it has not started yet, or does not respond soon."""
        if self.applied_serial < 0:
            return None
        self._page_requests += 1
        number = self._page_requests
        response = self._responses[number] = _PendingResponse()
        self.send(messages.AdminRequest(number, path, as_json))
        with trio.move_on_after(PAGE_TIMEOUT):
            await response.received.wait()
        del self._responses[number]
        return response.body

    async def drain(self, *, succeeded: bool = False) -> None:
        """Drain the process. Returns when it has finished or ended. The process itself watches the deadline."""
        if self.pid:
            self.send(messages.DrainNow(succeeded))
            await self._drained.wait()

    async def wait_done(self, serial: int) -> None:
        """Wait until the process runs the configuration with this number, or has ended."""
        while self.applied_serial < serial and not self._drained.is_set():
            await self._progress.wait()


def _changed_credentials(sent: _SentState, wanted: DesiredConfiguration) -> Iterator[Credentials]:
    """The messages that bring a process up to date. They have a limited size, as those with parts."""
    before = sent.secrets
    changed = [each for name, each in wanted.secrets.items() if (old := before.get(name)) is not each and old != each]
    for batch in split_by_size(changed, _size_of, MAX_BATCH_SIZE):
        yield Credentials(wanted.identity, tuple(batch))
    if wanted.identity != sent.identity:
        yield Credentials(wanted.identity, ())


def _removals(sent: _SentState, wanted: DesiredConfiguration) -> Iterator[Order]:
    """The messages that remove what only the previous configuration needed."""
    if secrets := sent.secrets.keys() - wanted.secrets.keys():
        yield Credentials(wanted.identity, (), tuple(secrets))
    for digests in split_by_size(list(sent.parts.difference(wanted.parts)), len, MAX_BATCH_SIZE):
        yield messages.RemovedParts(tuple(digests))


def _size_of(secret: SecretMaterial) -> int:
    return len(secret.certificate_pem) + len(secret.key_pem) + len(secret.ca_pem) + len(secret.crl_pem)


async def _send_parts(channel: Channel, parts: list[bytes]) -> None:
    """Send in messages of a limited size, because a large one would delay the traffic of the worker."""
    for batch in split_by_size(parts, len, MAX_BATCH_SIZE):
        await channel.send(messages.encode(messages.Parts(), b"\n".join(batch)))


async def _send_packs(channel: Channel, catalog: Catalog | None, sent: frozenset[str]) -> frozenset[str]:
    """Send the new packs of a configuration. Returns those that the worker then has."""
    if catalog is None:
        return frozenset()
    digests = set()
    for pack in filter(None, catalog.places):
        # The worker refuses the calls that need a pack which cannot be read, and reports them.
        with suppress(ConfigError):
            if pack.digest not in sent:
                await channel.send(messages.encode(messages.Pack(catalog.directory), pack.compressed()))
            digests.add(pack.digest)
    return frozenset(digests)


async def _wait_or_kill(process: trio.Process) -> None:
    """Wait for the end of a process whose connection is closed. Kill it when this takes too long."""
    with trio.move_on_after(EXIT_TIMEOUT):
        await process.wait()
    if process.returncode is None:
        process.kill()
        await process.wait()
