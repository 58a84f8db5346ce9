"""The supervisor of ``--workers N``: checks each configuration, and runs several worker processes as one proxy.

``WorkerSupervisor`` takes the place of an engine: it runs, drains and reports its readiness. The supervisor also has
an engine that never serves. This engine *checks* configurations: it compiles each one and binds its addresses, as in
any proxy. If it rejects a configuration, no worker gets it. If it accepts one, every worker must accept it, too,
because they run the same code with the same data. A worker that still rejects it is broken, and is replaced.

The supervisor runs these tasks:

::

    WorkerSupervisor
    ├ _watch      sends certificates that change without a new configuration
    ├ _open       lets the workers accept connections when the predecessor has ended
    └ _keep       one per worker: starts it, reads its messages, restarts it
"""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING

import attrs
import trio

from meshd.app.limits import Limits
from meshd.app.process.children import RestartBackoff
from meshd.app.process.resources import AUTO, resident, workers_for
from meshd.app.proxy.sources.abc import Feed
from meshd.app.settings import ProxySettings
from meshd.app.workers import limits as workers_limits
from meshd.app.workers import messages
from meshd.app.workers.handle import COMMAND, DesiredConfiguration, WorkerHandle
from meshd.app.workers.limits import Place, Slots, clear, make_memory
from meshd.app.workers.messages import Credentials, Start, Word
from meshd.app.workers.pages import WorkerAdminPages
from meshd.app.workers.relay import RateLimitRelay
from meshd.app.workers.sockets import SharedListener, SharedNetwork
from meshd.certs.spiffe.svid import Identity, IdentitySource, Secret
from meshd.certs.storage import SecretMaterial
from meshd.errors import ConfigError, StartError
from meshd.net.handover import TransferableResources
from meshd.policy.limits.leases.ledger import NoLeaseStore
from meshd.protocol.snapshot import decoder, encoder
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.admin.server import Action, Page, Query
from meshd.proxy.engine import Engine
from meshd.proxy.limits import Readiness
from meshd.proxy.upstream.endpoint import Ejection
from meshd.telemetry.metrics.merge import Totals

if TYPE_CHECKING:
    from meshd.protocol.messages.calls import ComparedNames, RecordedCalls

# The supervisor of ``--workers N``: one proxy with several processes.

logger = logging.getLogger(__name__)

SECONDS = 1.0

WATCH_INTERVAL = 1 * SECONDS
"""Seconds between two checks for a new certificate. It is renewed hours before the old one expires."""
HELD = 1 * SECONDS
"""Seconds for which new connections may wait for the successor of a worker.

Afterwards the other workers get them.
"""
SETTLING = 10 * SECONDS
"""Seconds for a worker to compile a configuration. With ten thousand services it takes some seconds."""
NO_MEMORY = -1


@attrs.frozen(eq=False)
class WorkerSupervisorSettings:
    """The fixed settings of a ``WorkerSupervisor``. ``identity`` and ``secrets`` are read again and again.

    ``count``: the number of workers. ``AUTO``: the first configuration sets it, at most ``most``.
    """

    count: int
    identity: IdentitySource
    secrets: Mapping[str, Secret]
    log_format: str
    log_level: str
    most: int = AUTO
    command: tuple[str, ...] = COMMAND
    """The command line of a worker process."""


class WorkerSupervisor:
    """Created by a proxy with workers. ``run`` belongs in its nursery."""

    def __init__(self, engine: Engine, network: SharedNetwork, staffing: WorkerSupervisorSettings) -> None:
        """``engine`` checks configurations and never runs. ``network`` is the one on which it listens."""
        self._engine = engine
        self._network = network
        self._staffing = staffing
        registry = engine.world.registry
        self._totals = Totals(registry)
        self._lending = RateLimitRelay(engine.world.pool or NoLeaseStore())
        self._restarted = registry.counter(
            "meshd_workers_restarted_total", "Workers that ended unexpectedly and were replaced."
        ).labels()
        registry.gauge("meshd_workers", "Number of workers that serve now.").labels().follow(self._serving)
        # The rest of the mutable state: the workers and their shared memory, once their number is known; their desired
        # configuration and log level; what they record of calls; whether all of them have served once; and whether the
        # proxy is stopping.
        self._members: tuple[WorkerHandle, ...] = ()
        self.looking = WorkerAdminPages(engine, lambda: self._members)
        self._hired = trio.Event()
        self.ledger = NO_MEMORY
        self._slots = Slots()
        self._memo = encoder.EncodeMemo()
        self._identity: Identity | None = None
        self.wanted = DesiredConfiguration()
        self._level = staffing.log_level
        self._counted = ""
        self._complete = False
        self._ending = False
        if staffing.count != AUTO:
            self._hire(staffing.count)

    def _hire(self, count: int) -> None:
        self._network.grow(count)
        self.ledger = make_memory(count)
        self._members = tuple(WorkerHandle(Place(index, count), self, self._staffing.command) for index in range(count))
        self._hired.set()

    @property
    def count(self) -> int:
        """The number of workers; 0 while it is not known."""
        return len(self._members)

    # The functions for members (``SupervisorServices``).

    @property
    def listeners(self) -> tuple[SharedListener, ...]:
        """See ``SupervisorServices``."""
        return self._network.listeners

    def start(self, place: Place) -> Start:
        """See ``SupervisorServices``."""
        world = self._engine.world
        limits = workers_limits.limits_of(Limits(world.http_limits, world.limits), place, supervisor=resident())
        return Start(
            index=place.index,
            count=place.count,
            http_limits=limits.http,
            proxy_limits=limits.proxy,
            bindings=world.bindings,
            log_format=self._staffing.log_format,
            log_level=self._level,
            access_log=world.log_writer is not None,
            redis_logins=world.redis_logins,
            adapters=world.adapters,
            lists=world.lists,
            counted=self._counted,
            held=self._network.opening is not None and not self._network.opening.is_set(),
        )

    def hear(self, place: Place, word: Word, behind: bytes) -> None:
        """See ``SupervisorServices``."""
        match word:
            case messages.Counts():
                if behind:
                    self._totals.add(place.index, behind)
            case messages.Lines():
                if self._engine.world.log_writer is not None:
                    self._engine.world.log_writer.append(behind)
            case messages.Ejected(cluster, host, row, length, seconds):
                ejection = Ejection(row, length, trio.current_time() + seconds)
                self._engine.world.on_ejection(cluster, host, ejection)
                for member in self._members:
                    if member.place != place:
                        member.tell(messages.Eject(cluster, host, row))
            case messages.EjectionEnded(cluster, host):
                self._engine.world.on_ejection(cluster, host, None)
            case messages.ResourceProblem(resource, part, problem):
                self._engine.world.on_trouble(resource, part, problem)
            case messages.LeaseRequest():
                member = self._members[place.index]
                self._lending.hear(word, partial(member.reply, member.pid))
            case _:
                raise ConfigError(f"unexpected message {type(word).__name__}")

    # Configuration.

    def pack(self, snapshot: Snapshot) -> decoder.Encoded:
        """Encode a snapshot. If this is not possible, nothing changes.

        The first snapshot may set the number of workers. Later ones cannot change it, because all shared limits would
        have to be divided again during operation.

        Raises:
            ConfigError: two of its values have the same name, or the system does not support this number of workers.
        """
        encoded = encoder.encode(snapshot, self._memo)
        self._memo.turn()
        if not self._members:
            try:
                self._hire(workers_for(snapshot.concurrency, self._staffing.most))
            except OSError as error:
                raise ConfigError(f"cannot listen for several workers: {error.strerror or error}") from error
        return encoded

    def adopt(self, snapshot: Snapshot, encoded: decoder.Encoded) -> None:
        """Let all workers run a snapshot that the engine has accepted."""
        slots = self._slots.assign(snapshot)
        wanted = self.wanted
        self._want(
            DesiredConfiguration(
                wanted.serial, snapshot.version, encoded.manifest, encoded.parts, slots, wanted.credentials
            )
        )

    def _want(self, wanted: DesiredConfiguration) -> None:
        self._identity = self._staffing.identity.current
        credentials = Credentials(self._identity, _materials(self._staffing.secrets))
        self.wanted = attrs.evolve(wanted, serial=wanted.serial + 1, credentials=credentials)
        for member in self._members:
            member.look()

    async def wait_done(self) -> None:
        """Wait until every running worker has the current snapshot, but not longer than a limit."""
        serial = self.wanted.serial
        with trio.move_on_after(SETTLING):
            for member in self._members:
                await member.wait_done(serial)

    # Running.

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the workers until cancelled; then they end, too.

        Raises:
            StartError: a worker cannot be started at all.
        """
        try:
            # The end of a worker is handled. Every other failure in this nursery ends the proxy.
            async with trio.open_nursery() as crew_nursery:
                crew_nursery.start_soon(self._watch)
                crew_nursery.start_soon(self._open)
                crew_nursery.start_soon(self._lending.run)
                task_status.started()
                await self._hired.wait()
                for member in self._members:
                    crew_nursery.start_soon(self._keep, member)
        finally:
            if self.ledger != NO_MEMORY:
                os.close(self.ledger)

    async def _open(self) -> None:
        if self._network.opening is not None:
            await self._network.opening.wait()
            for member in self._members:
                member.tell(messages.Open())

    async def _watch(self) -> None:
        while True:
            await trio.sleep(WATCH_INTERVAL)
            if self._staffing.identity.current is not self._identity:
                self._want(self.wanted)

    async def _keep(self, member: WorkerHandle) -> None:
        ends = RestartBackoff()
        while True:
            began = trio.current_time()
            try:
                how = await member.live()
            except OSError as error:
                how = f"it cannot be started: {(error.strerror or str(error)).lower()}"
            if self._ending:
                return
            self._totals.forget(member.place.index)
            clear(self.ledger, member.place)
            self._restarted.inc()
            delay = ends.note(trio.current_time() - began)
            if ends.hopeless and not member.served:
                raise StartError(f"worker {member.place.index + 1} does not start ({how}); see its own log lines")
            logger.warning(
                "a worker has ended; a new process replaces it",
                extra={"worker": member.place.index + 1, "reason": how, "delay": delay},
            )
            if delay > HELD:
                for listener in self.listeners:
                    listener.give_up(member.place.index)
            await trio.sleep(delay)

    def expect_end(self) -> None:
        """The proxy is about to stop: if this process ends now, the workers end at once, too."""
        self._ending = True
        for member in self._members:
            member.tell(messages.Ending())

    async def drain(self) -> None:
        """Drain all workers; see ``Engine.drain``."""
        await self._end(self._engine.drain, succeeded=False)

    async def hand_over(self) -> None:
        """Drain all workers while another process accepts in our place; see ``Engine.hand_over``."""
        await self._end(self._engine.hand_over, succeeded=True)

    async def _end(self, let_go: Callable[[], Awaitable[None]], *, succeeded: bool) -> None:
        self._ending = True
        # The engines limit the time themselves. The supervisor's engine has no requests and only closes its sockets.
        async with trio.open_nursery() as drain_nursery:
            drain_nursery.start_soon(let_go)
            for member in self._members:
                drain_nursery.start_soon(partial(member.drain, succeeded=succeeded))

    def _serving(self) -> int:
        return sum(1 for member in self._members if not member.waiting)

    @property
    def ready(self) -> Readiness:
        """See ``Engine``. At the start all workers must serve. Later one is enough while another one is replaced."""
        if self._engine.draining:
            return Readiness("draining")
        if self._engine.live is None:
            return Readiness("no configuration yet")
        waiting = [member.waiting for member in self._members if member.waiting]
        if not waiting:
            self._complete = True
        elif not self._complete or len(waiting) == len(self._members):
            return Readiness(waiting[0])
        return Readiness()

    # Looking at it.

    def set_level(self, level: str) -> None:
        """Set the log level of the workers."""
        self._level = level
        for member in self._members:
            member.tell(messages.Level(level))

    def reopen_logs(self) -> None:
        """See ``DataPlane``: the supervisor writes the access log."""

    def count_calls(self, names: ComparedNames | None) -> None:
        """See ``DataPlane``."""
        from meshd.protocol.messages.proxy import write

        self._counted = write(names).decode() if names is not None else ""
        for member in self._members:
            member.tell(messages.CountCalls(self._counted))

    async def kinds_of_calls(self) -> list[RecordedCalls]:
        """See ``DataPlane``."""
        return await self.looking.kinds_of_calls()

    async def requests(self, query: Query) -> Page:
        """See ``DataPlane``."""
        return await self.looking.requests(query)

    def pages(self) -> dict[str, Action]:
        """Admin pages that the workers serve, not the supervisor."""
        return {**self.looking.pages(), "/drain": Action(self.drain_page, changes=True)}

    async def drain_page(self, _query: Query) -> Page:
        """Drain, and respond when it has finished."""
        await self.drain()
        return Page(b"OK\n")


def _materials(secrets: Mapping[str, Secret]) -> tuple[SecretMaterial, ...]:
    found = ((name, secrets.get(name)) for name in secrets)
    return tuple(
        SecretMaterial(name, "", secret.certificate_pem, secret.key_pem, secret.ca_pem, secret.crl_pem)
        for name, secret in found
        if secret is not None
    )


# Creates the workers of a proxy.


def share(estate: TransferableResources, workers: int) -> SharedNetwork:
    """A network that listens for this number of workers. With ``AUTO``, it grows when the number is known.

    Raises:
        StartError: this system cannot distribute connections to several processes.
    """
    if not sys.platform.startswith("linux"):
        said = workers or "auto"
        raise StartError(
            f"--workers {said} needs Linux, which distributes connections to several processes; omit the flag"
        )
    return SharedNetwork(estate, workers or 1)


def create_workers(
    settings: ProxySettings, most: int, engine: Engine, network: SharedNetwork, feed: Feed
) -> WorkerSupervisor:
    """The workers. They have not started yet."""
    said = settings.logging
    return WorkerSupervisor(
        engine,
        network,
        WorkerSupervisorSettings(settings.workers, feed.identity, feed.secrets, said.format, said.level, most),
    )
