"""The supervisor of ``--workers N``: checks each configuration, and runs several worker processes as one proxy.

``WorkerSupervisor`` is a ``DataPlane`` (``app/proxy/data_plane.py``). Each worker has an engine, and the supervisor has
one that never serves. This engine *checks* configurations: it compiles each one and binds its addresses, as in
any proxy. If it rejects a configuration, no worker gets it. If it accepts one, every worker must accept it, too,
because they run the same code with the same data. A worker that still rejects it has a fault, and is replaced.

The supervisor runs these tasks:

::

    WorkerSupervisor
    ├ _watch      sends certificates that change without a new configuration
    ├ _open       lets the workers accept connections when the predecessor has ended
    └ _supervise  one per worker: starts it, reads its messages, restarts it
"""

from __future__ import annotations

import logging
import os
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING

import attrs
import trio

from meshd.app.process.resources import AUTO, resident_bytes, workers_for
from meshd.app.proxy.data_plane import recording_problem_of, with_drain_pages
from meshd.app.settings import ProxySettings
from meshd.app.workers import messages
from meshd.app.workers.handle import DesiredConfiguration, WorkerHandle
from meshd.app.workers.limits import Slots, WorkerPosition, clear, make_memory, worker_limits
from meshd.app.workers.messages import Report, Start
from meshd.app.workers.pages import WorkerAdminPages
from meshd.app.workers.relay import RateLimitRelay
from meshd.app.workers.sockets import SharedListener, SharedNetwork
from meshd.certs.credentials import Credentials
from meshd.certs.spiffe.svid import Identity
from meshd.children import MIN_UPTIME, RestartBackoff
from meshd.errors import ConfigError, ProblemKind, RuntimeProblem, StartError, describe_os_error
from meshd.net.handover import TransferableResources
from meshd.net.linux import require_linux
from meshd.net.owners import Contained, Owner, record_restart, run_job
from meshd.policy.limits.leases.ledger import NoLeaseStore
from meshd.protocol.messages.proxy import write
from meshd.protocol.snapshot import decoder, encoder
from meshd.protocol.snapshot.root import FILE_CERTIFICATE, Snapshot
from meshd.proxy.admin.server import Action, Page, Query
from meshd.proxy.engine import Engine
from meshd.proxy.flags import Limits
from meshd.proxy.limits import Readiness
from meshd.proxy.upstream.endpoint import Ejection
from meshd.telemetry.metrics.merge import Totals
from meshd.units import SECONDS

if TYPE_CHECKING:
    from meshd.protocol.messages.calls import ComparedNames, RecordedCalls


logger = logging.getLogger(__name__)


WATCH_INTERVAL = 1 * SECONDS
"""Seconds between two checks for a new certificate. It is renewed hours before the old one expires."""
MAX_BACKLOG_WAIT = 1 * SECONDS
"""Seconds for which new connections may wait for the successor of a worker.

Afterwards the other workers get them.
"""
APPLY_TIMEOUT = 10 * SECONDS
"""Seconds for a worker to compile a configuration. With ten thousand services it takes some seconds."""
HANG_TIMEOUT = 15 * SECONDS
"""A worker without a message for this time is reported. It is replaced only later, because it may be compiling."""
CRASH_LOOP_THRESHOLD = 3
"""A worker is reported after this number of early ends in a row."""
NO_MEMORY = -1


class WorkerSupervisor:
    """A ``DataPlane`` with worker processes."""

    def __init__(
        self,
        engine: Engine,
        network: SharedNetwork,
        settings: ProxySettings,
        credentials: Credentials,
        max_workers: int,
    ) -> None:
        """``engine`` checks configurations and never runs. ``network`` is the one on which it listens.

        With ``--workers auto``, the first configuration sets the number of workers, at most ``max_workers``.
        """
        self._engine = engine
        self._network = network
        self._log_format = settings.logging.format
        self._credentials = credentials
        self._max_workers = max_workers
        registry = engine.deps.registry
        self._totals = Totals(registry)
        self._relay = RateLimitRelay(engine.deps.pool or NoLeaseStore())
        self._restarted = registry.counter(
            "meshd_workers_restarted_total", "Workers that exited unexpectedly and were replaced."
        ).labels()
        registry.gauge("meshd_workers", "Number of workers that serve now.").labels().follow(self._serving)
        self._workers: tuple[WorkerHandle, ...] = ()
        self._pages = WorkerAdminPages(engine, lambda: self._workers)
        self._workers_created = trio.Event()
        self.shared_memory = NO_MEMORY
        self._slots = Slots()
        self._memo = encoder.EncodeMemo()
        self._identity: Identity | None = None
        self.wanted = DesiredConfiguration()
        self._level = settings.logging.level
        self._compared_names = ""
        self._all_have_served = False
        self._ending = False
        self._problems: dict[tuple[ProblemKind, str, str], dict[int, str]] = {}
        """The problems of each part of a resource, by worker."""
        self._crash_loops: dict[int, float] = {}
        """The workers that end again and again, each with the time at which its new process has run long enough."""
        if settings.workers != AUTO:
            self._reserve(settings.workers)
            self._create_workers()

    def _reserve(self, count: int) -> None:
        """Create the sockets and the shared memory for workers. This can fail, so it belongs to ``prepare``.

        If the engine then rejects the snapshot, another number can follow. Clients in the queue of a surplus socket
        get a reset, instead of the 503 of a proxy without a configuration.
        """
        self._network.resize(count)
        memory = make_memory(count)
        if self.shared_memory != NO_MEMORY:
            os.close(self.shared_memory)
        self.shared_memory = memory

    def _create_workers(self) -> None:
        count = self._network.count
        self._workers = tuple(WorkerHandle(WorkerPosition(index, count), self) for index in range(count))
        self._workers_created.set()

    @property
    def count(self) -> int:
        return len(self._workers)

    @property
    def listeners(self) -> tuple[SharedListener, ...]:
        return self._network.listeners

    def start(self, position: WorkerPosition) -> Start:
        deps = self._engine.deps
        limits = worker_limits(Limits(deps.http_limits, deps.limits), position, supervisor=resident_bytes())
        return Start(
            index=position.index,
            count=position.count,
            http_limits=limits.http,
            proxy_limits=limits.proxy,
            bindings=deps.bindings,
            log_format=self._log_format,
            log_level=self._level,
            access_log=deps.log_writer is not None,
            redis_logins=deps.redis_logins,
            adapters=deps.adapters,
            lists=deps.lists,
            copies=deps.copies,
            users=None if deps.outbound_users is None else deps.outbound_users.settings,
            counted=self._compared_names,
            held=self._network.opening is not None and not self._network.opening.is_set(),
        )

    def handle(self, position: WorkerPosition, report: Report, payload: bytes) -> None:
        match report:
            case messages.Counts():
                if payload:
                    self._totals.add(position.index, payload)
            case messages.Lines():
                if self._engine.deps.log_writer is not None:
                    self._engine.deps.log_writer.append(payload)
            case messages.Ejected(cluster, host, row, length, seconds):
                ejection = Ejection(row, length, trio.current_time() + seconds)
                self._engine.deps.on_ejection(cluster, host, ejection)
                for worker in self._workers:
                    if worker.position != position:
                        worker.send(messages.Eject(cluster, host, row))
            case messages.EjectionEnded(cluster, host):
                self._engine.deps.on_ejection(cluster, host, None)
            case messages.ResourceProblem(kind, resource, text, part):
                self._note_problem(position.index, RuntimeProblem(kind, resource, text, part))
            case messages.TakeoverFailed(problem):
                raise StartError(problem, exit_code=ConfigError.exit_code)
            case messages.LeaseRequest():
                worker = self._workers[position.index]
                self._relay.handle(report, partial(worker.reply, worker.pid))
            case _:
                raise ConfigError(f"unexpected message {type(report).__name__}")

    def _note_problem(self, index: int, problem: RuntimeProblem) -> None:
        """Report a problem for as long as one worker has it."""
        texts = self._problems.pop(problem.key, {})
        before = texts.pop(index, "")
        if problem.text:
            texts[index] = problem.text
        if texts:
            self._problems[problem.key] = texts
        if problem.text != before:
            text = problem.text or next(iter(texts.values()), "")
            self._engine.deps.report_problem(problem._replace(text=text))

    def prepare(self, snapshot: Snapshot) -> decoder.Encoded:
        """Encode a snapshot. If this is not possible, nothing changes.

        The first accepted snapshot may set the number of workers. Later ones cannot change it, because all shared limits would
        have to be divided again during operation.

        Raises:
            ConfigError: two of its values have the same name, or the system does not support this number of workers.
        """
        encoded = encoder.encode(snapshot, self._memo)
        self._memo.turn()
        if not self._workers:
            try:
                self._reserve(workers_for(snapshot.concurrency, self._max_workers))
            except OSError as error:
                raise ConfigError(f"cannot listen for several workers: {error.strerror or error}") from error
        return encoded

    def commit(self, snapshot: Snapshot, encoded: decoder.Encoded) -> None:
        if not self._workers:
            self._create_workers()
        slots = self._slots.assign(snapshot)
        catalog = None
        if snapshot.on_demand:
            # Only sidecars in large meshes have on-demand services.
            from meshd.protocol.snapshot.catalog import catalog_of

            catalog = catalog_of(snapshot)
        self._publish(
            DesiredConfiguration(self.wanted.serial, snapshot.version, encoded.manifest, encoded.parts, slots, catalog)
        )

    def _publish(self, wanted: DesiredConfiguration) -> None:
        self._identity = self._credentials.identity.current
        secrets = self._credentials.secrets
        present = {name: each for name in secrets if (each := secrets.get(name)) is not None}
        self.wanted = attrs.evolve(wanted, serial=wanted.serial + 1, identity=self._identity, secrets=present)
        for worker in self._workers:
            worker.wake()

    def _broadcast(self, order: messages.Order) -> None:
        for worker in self._workers:
            worker.send(order)

    async def wait_applied(self) -> None:
        serial = self.wanted.serial
        with trio.move_on_after(APPLY_TIMEOUT):
            for worker in self._workers:
                await worker.wait_done(serial)

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the workers until cancelled; then they end, too.

        Raises:
            StartError: a worker cannot be started at all.
        """
        try:
            async with trio.open_nursery() as workers_nursery:
                workers_nursery.start_soon(run_job, self._watch)
                workers_nursery.start_soon(run_job, self._open)
                workers_nursery.start_soon(run_job, self._relay.run)
                workers_nursery.start_soon(run_job, self._engine.certificate_check.run)
                task_status.started()
                await self._workers_created.wait()
                for worker in self._workers:
                    workers_nursery.start_soon(run_job, self._supervise, worker)
        finally:
            if self.shared_memory != NO_MEMORY:
                os.close(self.shared_memory)

    async def _open(self) -> None:
        if self._network.opening is not None:
            await self._network.opening.wait()
            self._broadcast(messages.Open())

    async def _watch(self) -> None:
        while True:
            await trio.sleep(WATCH_INTERVAL)
            if self._credentials.identity.current is not self._identity:
                self._publish(self.wanted)
            for worker in self._workers:
                index = worker.position.index
                text = self._problem_of(worker, trio.current_time())
                self._note_problem(index, RuntimeProblem(ProblemKind.OWN_PROCESS, f"worker {index}", text))

    def _problem_of(self, worker: WorkerHandle, now: float) -> str:
        name = f"worker {worker.position.index + 1}"
        if now < self._crash_loops.get(worker.position.index, 0.0):
            return f"{name} keeps crashing"
        return f"{name} hangs" if worker.pid and now - worker.last_seen > HANG_TIMEOUT else ""

    async def _supervise(self, worker: WorkerHandle) -> None:
        backoff = RestartBackoff()
        while True:
            started = trio.current_time()
            exit_reason = "a bug in meshd"
            with Contained(Owner.JOB, "worker"):
                try:
                    exit_reason = await worker.run_once()
                except OSError as error:
                    exit_reason = f"it cannot be started: {describe_os_error(error)}"
            if self._ending:
                return
            self._totals.forget(worker.position.index)
            clear(self.shared_memory, worker.position)
            self._restarted.inc()
            record_restart(f"worker {worker.position.index + 1}", exit_reason)
            delay = backoff.record_exit(trio.current_time() - started)
            if backoff.early_exits >= CRASH_LOOP_THRESHOLD:
                self._crash_loops[worker.position.index] = trio.current_time() + delay + MIN_UPTIME
            for kind, resource, part in tuple(self._problems):
                self._note_problem(worker.position.index, RuntimeProblem(kind, resource, "", part))
            if backoff.exhausted and not worker.served:
                raise StartError(
                    f"worker {worker.position.index + 1} failed to start ({exit_reason}); see its own log lines"
                )
            logger.warning(
                "a worker has exited; a new process replaces it",
                extra={"worker": worker.position.index + 1, "reason": exit_reason, "delay": delay},
            )
            if delay > MAX_BACKLOG_WAIT:
                for listener in self.listeners:
                    listener.give_up(worker.position.index)
            await trio.sleep(delay)

    def expect_end(self) -> None:
        """The proxy is about to stop: if this process ends now, the workers end at once, too."""
        self._ending = True
        self._broadcast(messages.Ending())

    def stop_inbound(self) -> None:
        self._engine.stop_inbound()
        self._broadcast(messages.StopInbound())

    async def drain(self) -> None:
        """Drain all workers; see ``Engine.drain``."""
        if not self._engine.deps.limits.drain_grace:
            # The ports must refuse clients before a worker empties its queue, or later clients would get a reset.
            self._engine.stop_inbound()
        await self._end(self._engine.drain, succeeded=False)

    async def hand_over(self) -> None:
        """Drain all workers while another process accepts in our place; see ``Engine.hand_over``."""
        await self._end(self._engine.hand_over, succeeded=True)

    async def _end(self, stop_engine: Callable[[], Awaitable[None]], *, succeeded: bool) -> None:
        self._ending = True
        # The engines limit the time themselves. The supervisor's engine has no requests and only closes its sockets.
        async with trio.open_nursery() as drain_nursery:
            drain_nursery.start_soon(stop_engine)
            for worker in self._workers:
                drain_nursery.start_soon(partial(worker.drain, succeeded=succeeded))

    def _serving(self) -> int:
        return sum(1 for worker in self._workers if not worker.waiting)

    @property
    def ready(self) -> Readiness:
        """At the start all workers must serve. Later one is enough while another one is replaced."""
        if self._engine.draining:
            return Readiness("draining")
        if self._engine.config is None:
            return Readiness("no configuration yet")
        waiting = [worker.waiting for worker in self._workers if worker.waiting]
        if not waiting:
            self._all_have_served = True
        elif not self._all_have_served or len(waiting) == len(self._workers):
            return Readiness(waiting[0])
        return Readiness()

    def loading_filter(self) -> str:
        return self.pending_change() if self._engine.deps.adapters else ""

    async def wait_filters(self) -> str:
        """Each worker waits for its own filters, and reports a failure with ``TakeoverFailed``."""
        await trio.lowlevel.checkpoint()
        return ""

    def pending_change(self) -> str:
        for worker in self._workers:
            if not worker.pid and worker.served:
                # It has crashed, and its successor starts with the newest configuration.
                continue
            if worker.applied_serial < self.wanted.serial:
                return f"worker {worker.position.index + 1} is loading the configuration"
        return next((worker.loading for worker in self._workers if worker.pid and worker.loading), "")

    def close_revoked(self) -> None:
        """Workers do this themselves when they get the bans. This process has only the links of tunnels."""
        self._engine.deps.tls.close_revoked()

    def set_level(self, level: str) -> None:
        self._level = level
        self._broadcast(messages.Level(level))

    def adopt_settings(self, log_format: str) -> None:
        self._log_format = log_format
        for worker in self._workers:
            start = self.start(worker.position)
            worker.send(messages.Settings(start.http_limits, start.proxy_limits, log_format))

    def reopen_logs(self) -> None:
        """The supervisor writes the access log."""

    async def certificate_problems(self, chains: Mapping[str, str]) -> Mapping[str, str]:
        """Workers get all certificates from the supervisor, except files. They differ only if the files are invalid."""
        tls = self._engine.deps.tls
        has_invalid_files = any(name.startswith(FILE_CERTIFICATE) and tls.pending(name) for name in chains)
        return await self._pages.file_problems() if has_invalid_files else {}

    def count_calls(self, names: ComparedNames | None) -> None:
        self._compared_names = write(names).decode() if names is not None else ""
        self._broadcast(messages.CountCalls(self._compared_names))

    async def kinds_of_calls(self) -> list[RecordedCalls]:
        return await self._pages.kinds_of_calls()

    @property
    def recording_problem(self) -> str:
        return recording_problem_of(self._engine)

    async def requests(self, query: Query) -> Page:
        return await self._pages.requests(query)

    def pages(self) -> dict[str, Action]:
        return with_drain_pages(self, self._pages.pages())


def create_shared_network(resources: TransferableResources, workers: int) -> SharedNetwork:
    """A network that listens for this number of workers. With ``AUTO``, it grows when the number is known.

    Raises:
        StartError: this system cannot distribute connections to several processes.
    """
    require_linux(f"--workers {workers or 'auto'}", "which distributes connections to several processes; omit the flag")
    return SharedNetwork(resources, workers or 1)
