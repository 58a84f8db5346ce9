"""The worker process: an engine that gets its sockets, certificates and configuration from the supervisor.

The supervisor (``handle.py``) starts the worker with one end of a socket pair. All data comes over this
socket: limits, listening sockets, certificates, configuration. The worker opens only files that a configuration
names, and sends DNS queries only for DNS clusters.

The worker ignores SIGTERM, SIGINT and SIGHUP, because a terminal and systemd send them to every process, and the
supervisor handles them. When its supervisor has ended, the worker drains and ends by itself.
"""

from __future__ import annotations

import errno
import json
import logging
import math
import os
import socket
import sys
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from time import perf_counter
from typing import TYPE_CHECKING
from urllib.parse import parse_qsl

import attrs
import trio

from meshd.app.process import logs
from meshd.app.process.output import unblock_output
from meshd.app.process.runtime import ProcessDependencies, freeze_loaded_objects, open_dependencies
from meshd.app.process.signals import leave_signals_to_parent
from meshd.app.proxy.calls import OnDemandCallCounter
from meshd.app.proxy.engine import make_engine
from meshd.app.proxy.users import create_outbound_users
from meshd.app.settings import Logging
from meshd.app.workers import messages
from meshd.app.workers.limits import SharedCounts, WorkerPosition
from meshd.app.workers.messages import Configuration, Order, Report, Start
from meshd.app.workers.relay import SupervisorPool
from meshd.certs.credentials import Credentials, IdentityHolder, SecretHolder
from meshd.certs.spiffe.svid import SecretMaterial
from meshd.errors import ConfigError, ConnectionLost, RuntimeProblem
from meshd.internals.clock import make_clock
from meshd.net.abc import Connection, Listener, Network
from meshd.net.address import Address
from meshd.net.handover import BoundSocket, Channel
from meshd.net.owners import process_problems, run_job
from meshd.net.writes import limit_writes
from meshd.protocol.messages.proxy import read
from meshd.protocol.snapshot import decoder, merkle
from meshd.protocol.snapshot.listener import DownstreamTls
from meshd.protocol.snapshot.root import FILE_CERTIFICATE, FILE_LISTS, FILE_ROOT
from meshd.proxy.addresses import OwnConnections, ReservedNetwork
from meshd.proxy.admin.server import Admin
from meshd.proxy.flags import Limits
from meshd.proxy.upstream.endpoint import Ejection
from meshd.telemetry.logs.writer import LogWriter
from meshd.telemetry.metrics.expiry import SWEEP_INTERVAL
from meshd.telemetry.metrics.merge import WorkerMetrics
from meshd.telemetry.metrics.prometheus import Registry

if TYPE_CHECKING:
    from meshd.agent.spool import Spool

logger = logging.getLogger(__name__)

REPORT_INTERVAL = 1.0
"""Seconds between two reports of counts. A killed worker loses the counts of this time."""
FILTER_POLL_INTERVAL = 0.1
MAX_MESSAGE_SIZE = 64 * 1024 * 1024
"""Maximum bytes of one message from the supervisor: four times the largest part of a configuration."""

MAX_QUEUED_EJECTIONS = 100
"""Maximum number of ejections that wait to be sent to the other workers."""


@attrs.frozen(eq=False)
class InheritedNetwork:
    """A network that listens only with sockets from the supervisor (``Network``)."""

    network: Network
    unused_addresses: set[Address]
    """Addresses whose sockets were received, but not used yet."""

    async def connect(self, address: Address, *, source: str = "") -> Connection:
        return await self.network.connect(address, source=source)

    def listen(self, address: Address, *, backlog: int = 1024) -> Listener:
        if address not in self.unused_addresses:
            raise OSError(errno.EADDRNOTAVAIL, "the supervisor has sent no socket for it")
        self.unused_addresses.discard(address)
        return self.network.listen(address, backlog=backlog)


@attrs.frozen
class LineSink:
    """Sends access log lines to the supervisor, which writes the file (a ``Sink``)."""

    send: Callable[[Report, bytes], Awaitable[None]]

    async def write(self, data: bytes) -> None:
        try:
            await self.send(messages.Lines(), data)
        except ConnectionLost as error:
            raise BrokenPipeError(errno.EPIPE, str(error)) from error

    def reopen(self) -> None:
        """The supervisor does this."""

    def close(self) -> None:
        """There is nothing to close."""


class Worker:
    """An engine, and the handling of messages. Created by ``_main``; the process ends with ``run``."""

    def __init__(self, channel: Channel, deps: ProcessDependencies, counts: SharedCounts, start: Start) -> None:
        self._channel = channel
        self._send_lock = trio.Lock()
        self._counts = counts
        self._cleanup = ExitStack()
        self._resources = deps.resources
        if start.held:
            self._resources.opening = trio.Event()
        self._unused_addresses: set[Address] = set()
        registry = Registry()
        self._metrics = WorkerMetrics(registry)
        self._log = LogWriter(LineSink(self._send)) if start.access_log else None
        self._identity = IdentityHolder()
        self._secrets: dict[str, SecretMaterial] = {}
        self._parts: dict[str, bytes] = {}
        self._spool: Spool | None = None
        self._memo = decoder.DecodeMemo()
        self._config_error = ""
        self._confirmation_scope = trio.CancelScope()
        self._ending = False
        self._events, self._queued_events = trio.open_memory_channel[
            messages.Ejected | messages.EjectionEnded | messages.ResourceProblem
        ](math.inf)
        self._pool = SupervisorPool(self._send)
        self._call_counter = OnDemandCallCounter(deps.wall_clock)
        self._engine = make_engine(
            deps,
            ReservedNetwork(InheritedNetwork(deps.network, self._unused_addresses), {}, OwnConnections()),
            Credentials(self._identity, SecretHolder(self._secrets)),
            Limits(start.http_limits, start.proxy_limits),
            registry=registry,
            bindings=start.bindings,
            log_writer=self._log,
            redis_logins=start.redis_logins,
            on_ejection=self._on_ejection,
            report_problem=self._report_problem,
            observers=(self._call_counter.observer,),
            others=counts,
            pool=self._pool,
            adapters=start.adapters,
            lists=start.lists,
            copies=start.copies,
            outbound_users=create_outbound_users(start.users, deps.port_access, self._cleanup),
        )
        self._count_calls(start.counted)
        self._admin = Admin(
            engine=self._engine,
            identity=None,
            wall_clock=deps.wall_clock,
            quit=lambda: None,
            set_level=lambda _level: None,
            ready=lambda: self._engine.ready.reason,
        )

    async def run(self) -> None:
        """Serve until the supervisor has ended."""
        # A bug in an order ends this worker, which may have missed a policy. The supervisor starts another one.
        async with trio.open_nursery() as worker_nursery:
            self._engine.checks_certificates = False
            await worker_nursery.start(self._engine.run)
            if self._log is not None:
                worker_nursery.start_soon(self._log.run)
            worker_nursery.start_soon(run_job, self._report_regularly)
            worker_nursery.start_soon(run_job, self._send_events)
            worker_nursery.start_soon(run_job, process_problems().publish, self._report_problem)
            await self._receive_loop(worker_nursery)
            if not self._ending:
                logger.warning("the supervisor has ended: draining")
                await self._engine.drain()
            worker_nursery.cancel_scope.cancel()
        self._cleanup.close()

    async def _send(self, report: Report, payload: bytes = b"") -> None:
        """Send a message, from any task. Raises ConnectionLost if the supervisor has ended."""
        async with self._send_lock:
            await self._channel.send(messages.encode(report, payload))

    async def _receive_loop(self, worker_nursery: trio.Nursery) -> None:
        """Process messages in their order until the connection ends."""
        with suppress(ConnectionLost):
            while (message := await self._channel.receive()) is not None:
                order, payload = messages.read_order(message.data)
                await self._execute(order, payload, message.descriptors, worker_nursery)

    async def _execute(
        self, order: Order, payload: bytes, descriptors: Sequence[int], worker_nursery: trio.Nursery
    ) -> None:
        match order:
            case messages.Configuration():
                self._configure(order, payload)
            case messages.Confirm(serial):
                await self._confirm(serial, worker_nursery)
            case messages.AdminRequest(number, path, as_json):
                await self._send(messages.Page(number), await self._page(path, as_json=as_json))
            case messages.Eject(cluster, host, row):
                upstream = self._engine.upstream(cluster)
                if upstream is not None and upstream.outliers is not None:
                    upstream.outliers.eject(host, row)
            case messages.LeaseResponse():
                self._pool.handle(order)
            case messages.Level(level):
                logs.set_level(level)
            case messages.Settings(http_limits, proxy_limits, log_format):
                self._engine.set_limits(Limits(http_limits, proxy_limits))
                logs.set_format(log_format)
            case messages.CountCalls(names):
                self._count_calls(names)
            case messages.Open():
                if self._resources.opening is not None:
                    self._resources.opening.set()
            case messages.StopInbound():
                self._engine.stop_inbound()
            case messages.Ending():
                self._ending = True
            case messages.DrainNow(succeeded):
                worker_nursery.start_soon(self._drain, self._engine.hand_over if succeeded else self._engine.drain)
            case _:
                self._update_data(order, payload, descriptors)

    def _update_data(self, order: Order, payload: bytes, descriptors: Sequence[int]) -> None:
        """Add or remove what configurations refer to."""
        match order:
            case messages.Sockets(addresses):
                for address, descriptor in zip(addresses, descriptors, strict=True):
                    self._resources.receive([BoundSocket(address, socket.socket(fileno=descriptor))])
                    self._unused_addresses.add(address)
            case messages.Credentials(identity, secrets, removed):
                self._identity.current = identity
                for name in removed:
                    del self._secrets[name]
                self._secrets.update((secret.name, secret) for secret in secrets)
                self._engine.deps.tls.close_revoked()
            case messages.Parts():
                self._parts.update((merkle.digest(part), part) for part in payload.split(b"\n"))
            case messages.Pack(directory):
                # ``_configure`` accepts a missing pack, and the calls that need it are refused and reported.
                with suppress(ConfigError):
                    self._open_spool(directory).add(payload)
            case messages.ClosedSockets(addresses):
                self._close_unused_sockets(addresses)
            case messages.RemovedParts(digests):
                for digest in digests:
                    del self._parts[digest]
            case Start():
                raise ConfigError("a worker is started once")

    async def _confirm(self, serial: int, worker_nursery: trio.Nursery) -> None:
        self._confirmation_scope.cancel()
        opening = self._resources.opening
        has_predecessor = opening is not None and not opening.is_set()
        if has_predecessor and (problem := await self._engine.wait_filters()):
            await self._send(messages.TakeoverFailed(problem))
        loading = self._loading()
        done = messages.Done(serial, self._engine.ready.reason, self._config_error, loading)
        await self._send(done)
        if loading:
            self._confirmation_scope = trio.CancelScope()
            worker_nursery.start_soon(run_job, self._confirm_filters, done, self._confirmation_scope)

    def _loading(self) -> str:
        return self._engine.loading_filter() or self._engine.loading_data()

    async def _confirm_filters(self, done: messages.Done, scope: trio.CancelScope) -> None:
        """Further orders do not wait for a filter. The next confirmation cancels ``scope``."""
        with scope:
            while self._loading():  # noqa: ASYNC110 - the set of filters can change
                await trio.sleep(FILTER_POLL_INTERVAL)
        if not scope.cancel_called:
            with suppress(ConnectionLost):
                await self._send(attrs.evolve(done, loading=""))

    def _count_calls(self, names: str) -> None:
        if not names:
            self._call_counter.want(None)
            return
        # Only proxies with a control plane need this module.
        from meshd.protocol.messages.calls import ComparedNames

        compared = read(ComparedNames, names.encode())
        self._call_counter.want(compared)
        self._engine.deps.recorder.secret_names |= frozenset(compared.secrets)

    def _open_spool(self, directory: str = "") -> Spool:
        if self._spool is None:
            # Only sidecars in large meshes have on-demand services.
            from meshd.agent.spool import Spool

            self._spool = Spool(Path(directory) if directory else None)
        return self._spool

    def _configure(self, message: Configuration, manifest: bytes) -> None:
        try:
            snapshot = decoder.decode(manifest, self._parts.__getitem__, self._memo)
            snapshot = self._open_spool().attach(snapshot) if snapshot.on_demand else snapshot
            snapshot = attrs.evolve(snapshot, version=message.version)
            # The supervisor has already replaced the parts that fail.
            prepared = self._engine.prepare(snapshot)
            logs.set_config_version(message.version)
            self._engine.commit(prepared)
            self._counts.watch(self._engine, dict(message.slots))
        except ConfigError as error:
            self._config_error = str(error)
            return
        self._config_error = ""
        for each in snapshot.secrets:
            if each.name.startswith((FILE_CERTIFICATE, FILE_ROOT, FILE_LISTS)):
                # A worker can continue with the last valid files only if it has read them.
                self._engine.deps.tls.secrets.get(each.name)
        if self._spool is not None:
            self._spool.keep(digest for _, listed in snapshot.on_demand for digest in listed)

    def _close_unused_sockets(self, addresses: Sequence[Address]) -> None:
        """Their clients would wait without end, and the supervisor could not bind the address again."""
        for address in self._unused_addresses.intersection(addresses):
            self._unused_addresses.discard(address)
            if (sock := self._resources.take(address)) is not None:
                sock.close()

    def _on_ejection(self, cluster: str, host: str, ejection: Ejection | None) -> None:
        """Tell the other workers, unless so many endpoints fail at once that they notice it themselves."""
        report: messages.Ejected | messages.EjectionEnded = messages.EjectionEnded(cluster, host)
        if ejection is not None:
            seconds = ejection.until - trio.current_time()
            report = messages.Ejected(cluster, host, ejection.row, ejection.length, seconds)
        if self._events.statistics().current_buffer_used < MAX_QUEUED_EJECTIONS:
            self._events.send_nowait(report)

    def _report_problem(self, problem: RuntimeProblem) -> None:
        # A problem is reported only when it changes, so none may be lost.
        self._events.send_nowait(messages.ResourceProblem(*problem))

    async def _send_events(self) -> None:
        with suppress(ConnectionLost):
            async for report in self._queued_events:
                await self._send(report)

    async def _page(self, path: str, *, as_json: bool) -> bytes:
        query = {"format": "json"} if as_json else {}
        if path == "/clusters":
            body = self._admin.clusters(query).body
        elif path == "/listeners":
            body = self._admin.listeners(query).body
        elif path == "/statistics":
            from meshd.proxy.admin.stats import engine_statistics

            body = json.dumps(dict(engine_statistics(self._engine))).encode()
        elif path.startswith("/drain_listeners?"):
            switches = dict(parse_qsl(path.partition("?")[2], keep_blank_values=True))
            body = (await self._admin.drain_listeners(switches)).body
        elif path == messages.CALLS_PATH:
            from meshd.telemetry.calls.file import write_calls

            body = b"".join(write_calls(self._call_counter.take()))
        elif path == messages.FILES_PATH:
            body = json.dumps(await self._file_problems()).encode()
        elif path.startswith(messages.REQUESTS_PATH):
            body = self._admin.requests(dict(parse_qsl(path.partition("?")[2]))).body
        else:
            await self._report()
            body = b""
        return body if isinstance(body, bytes) else b"".join(body)

    async def _file_problems(self) -> dict[str, str]:
        """A new worker lacks the last valid files, with which the supervisor may continue."""
        config, tls = self._engine.config, self._engine.deps.tls
        problems = {}
        for name in () if config is None else config.snapshot.served_certificates:
            if name.startswith(FILE_CERTIFICATE) and not tls.pending(name):
                problems[name] = tls.examine(DownstreamTls(name, validation=""))
                await trio.lowlevel.checkpoint()
        return {name: problem for name, problem in problems.items() if problem}

    async def _report_regularly(self) -> None:
        """Report the counts. The supervisor also uses the reports to find workers that hang."""
        swept_at = trio.current_time()
        with suppress(ConnectionLost):
            while True:
                await trio.sleep(REPORT_INTERVAL)
                await self._report()
                if self._spool is not None and (missing := self._spool.missing(self._spool.packs)):
                    await self._send(messages.MissingPacks(tuple(missing)))
                if trio.current_time() >= swept_at + SWEEP_INTERVAL:
                    swept_at = trio.current_time()
                    await self._send_counts(self._metrics.sweep())

    async def _report(self) -> None:
        await self._send_counts(self._metrics.reports())

    async def _send_counts(self, reports: Iterator[bytes]) -> None:
        sent = False
        for report in reports:
            if report:
                await self._send(messages.Counts(), report)
                sent = True
            else:
                await trio.lowlevel.checkpoint()
        if not sent:
            await self._send(messages.Counts())

    async def _drain(self, drain: Callable[[], Awaitable[None]]) -> None:
        await drain()
        self._ending = True
        with suppress(ConnectionLost):
            if self._log is not None:
                await self._log.flush()
            await self._report()
            await self._send(messages.Drained())


async def _main(sock: socket.socket) -> None:
    channel = Channel(sock, max_size=MAX_MESSAGE_SIZE)
    first = await channel.receive()
    if first is None:
        return
    start, _ = messages.read_order(first.data)
    assert isinstance(start, Start)
    logs.set_up(Logging(start.log_format, start.log_level), always={"worker": start.index + 1})
    freeze_loaded_objects()
    ahead = perf_counter() - trio.current_time()
    counts = SharedCounts(first.descriptors[0], WorkerPosition(start.index, start.count), ahead=ahead)
    os.close(first.descriptors[0])
    trio.lowlevel.add_instrument(counts)
    limit_writes()
    async with open_dependencies(forwards=True) as deps:
        await Worker(channel, deps, counts, start).run()


def main() -> None:
    """Run a worker. The only argument is the descriptor of the socket to the supervisor."""
    unblock_output()
    leave_signals_to_parent()
    trio.run(_main, socket.socket(fileno=int(sys.argv[1])), clock=make_clock())
