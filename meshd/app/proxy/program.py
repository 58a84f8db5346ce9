"""The common part of sidecars and gateways: the engine, the snapshot source, and the admin and health servers."""

from __future__ import annotations

import logging
import os
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

import attrs
import trio

from meshd import __version__
from meshd.app.limits import Limits, with_settings
from meshd.app.process import logs
from meshd.app.process.reload import ReloadCheck
from meshd.app.process.resources import AUTO, default_limit, processors, worker_count_mismatch
from meshd.app.process.runtime import ProcessDependencies, listen
from meshd.app.proxy.calls import OnDemandCallCounter
from meshd.app.proxy.engine import make_engine
from meshd.app.proxy.idle_ports import IdlePorts
from meshd.app.proxy.sources.abc import Feed
from meshd.app.proxy.unused import unused_settings
from meshd.app.settings import DRAIN_TIMEOUT, ListenAddress, ProxySettings
from meshd.errors import ConfigError, DirectoryError, ProblemKind, RuntimeProblem, StartError
from meshd.net import open_files
from meshd.net.abc import Listener, Network
from meshd.net.address import Address, is_loopback, is_wildcard_host
from meshd.net.linux import require_linux
from meshd.net.owners import process_problems, run_job
from meshd.net.virtual_time import is_virtual
from meshd.protocol.messages.admin import RELAY
from meshd.protocol.snapshot.differences import Difference
from meshd.protocol.snapshot.instances import MESH_NAME_PREFIX
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.addresses import Bindings, ReservedNetwork
from meshd.proxy.admin.server import (
    STATS,
    Action,
    Admin,
    Page,
    PageServer,
    allowed_hosts,
    health_server,
    json_page,
    metrics_page,
    metrics_server,
    ready_page,
)
from meshd.proxy.dependencies import ignore_ejection, ignore_problem
from meshd.proxy.engine import Engine
from meshd.telemetry.logs.writer import FLUSH_INTERVAL, LogWriter, open_sink
from meshd.telemetry.metrics.expiry import SWEEP_INTERVAL, SeriesExpiry
from meshd.telemetry.metrics.process import ProcessMetrics
from meshd.telemetry.metrics.prometheus import Registry
from meshd.telemetry.observers import Observer
from meshd.text import first_names

if TYPE_CHECKING:
    from meshd.agent.settings import AgentStatus
    from meshd.app.proxy.certs.metrics import ServedCertificateMetrics
    from meshd.app.proxy.certs.report import CertificateReporter
    from meshd.app.proxy.data_plane import DataPlane
    from meshd.protocol.messages.calls import ComparedNames, RecordedCalls
    from meshd.proxy.upstream.endpoint import Ejection

logger = logging.getLogger(__name__)

OFF = "off"
READY_POLL_INTERVAL = 0.1
"""Seconds between checks whether the proxy is ready."""
BIND_INTERVAL = 2.0
"""Seconds between attempts to bind an address that is not available."""
FEW_CONNECTIONS = 4096
"""If the limit of open files lowers the default limit of connections below this number, the log has a warning."""
REGISTRATION_TIME = 5.0
"""Seconds in which a successor with a new name registers itself. Until then, callers need the old registration."""
PORT_CLOSE_TIME = 0.25
"""Seconds in which workers, an Envoy or a predecessor stop accepting connections."""


class Role(Protocol):
    """The specific part of a sidecar or a gateway."""

    kind: str
    limits: Limits
    """The default limits."""

    def reserve(self, deps: ProcessDependencies) -> tuple[Bindings, Mapping[Address, Listener]]:
        """Bind the addresses that are needed before the first configuration.

        Raises:
            StartError: a requested address is not available.
        """
        ...

    def make_feed(self, deps: ProcessDependencies, proxy: Proxy) -> Feed:
        """The source of snapshots.

        Raises:
            StartError: there is none.
        """
        ...

    def state(self, deps: ProcessDependencies) -> Path:
        """The state directory. It may not exist yet."""
        ...

    def adapt(self, snapshot: Snapshot) -> Snapshot:
        """Add the settings of this process to a snapshot."""
        ...

    def describe(self, addresses: Mapping[str, Address]) -> dict[str, str]:
        """The addresses of the proxy, for the log line about readiness."""
        ...


@attrs.define(eq=False)
class Proxy:
    """The proxy of one role, as a ``Program``."""

    settings: ProxySettings
    role: Role
    observers: tuple[Observer, ...] = ()
    extra_tasks: Callable[[ProcessDependencies, Engine], tuple[Callable[[], Awaitable[None]], ...]] | None = None
    """Binds additional servers, and returns their tasks.

    They run as long as the proxy. It may raise StartError.
    """
    pages: Mapping[str, Action] = attrs.field(factory=dict)
    """The role's pages of the admin interface."""
    health_pages: Callable[[ProcessDependencies, Action], Mapping[str, Action]] = lambda _deps, _metrics: {}
    """The role's pages of the health port. It gets the proxy's own page with metrics."""
    relays_metrics: bool = False
    """Whether Prometheus reads the metrics through the control plane, because it cannot reach the proxy's network."""
    istio_agent: ListenAddress = ListenAddress(None)
    """The address for the pages that scripts request from Istio's agent."""
    istio_metrics: ListenAddress = ListenAddress(None)
    """The address for those of them that change nothing. Other machines can reach it."""
    application_unready_reason: Callable[[], str] = lambda: ""
    """Why the application beside the proxy cannot handle requests."""
    on_ejection: Callable[[str, str, Ejection | None], None] = attrs.field(default=ignore_ejection, init=False)
    """Gets ejected endpoints. A proxy with a control plane replaces it."""
    report_problem: Callable[[RuntimeProblem], None] = attrs.field(default=ignore_problem, init=False)
    differences: frozenset[Difference] = attrs.field(default=frozenset(), init=False)
    """The resources that have another effect, because Envoy is the data plane."""
    on_differences: Callable[[], None] = attrs.field(default=lambda: None, init=False)
    reload_check: ReloadCheck | None = attrs.field(default=None, init=False)
    """Set by a feed that reads files."""
    on_end: Callable[[], Awaitable[None]] = attrs.field(default=trio.lowlevel.checkpoint, init=False)
    """Called when the last request has ended. The time is limited."""
    announce_takeover: Callable[[], None] = attrs.field(default=lambda: None, init=False)
    agent_status: Callable[[], AgentStatus | None] = attrs.field(default=lambda: None, init=False)
    """The link to the control plane. A proxy with a control plane replaces it."""
    accepts_traffic: trio.Event = attrs.field(factory=trio.Event, init=False)
    """Set when the proxy, with all of its workers, runs its first configuration. Its filters may still be loading."""
    _was_ready: bool = attrs.field(default=False, init=False)
    """Whether they have loaded or failed, too. Later changes of filters do not affect the readiness."""
    on_filters_loaded: Callable[[], None] = attrs.field(default=lambda: None, init=False)
    engine: Engine | None = attrs.field(default=None, init=False)
    """The engine that runs the snapshots, once it exists."""
    _data_plane_network: Network | None = attrs.field(default=None, init=False)
    _data_plane: DataPlane | None = attrs.field(default=None, init=False)
    """The workers or the Envoy that handle the traffic instead of the engine."""
    feed: Feed | None = attrs.field(default=None, init=False)
    """The source of snapshots, once it exists."""
    _log_writer: LogWriter | None = attrs.field(default=None, init=False)
    _server_addresses: dict[str, str] = attrs.field(factory=dict, init=False)
    """The addresses of the small servers, by flag."""
    metrics_address: str = attrs.field(default="", init=False)
    """The address for Prometheus, once it is bound, or ``RELAY``; "" if there is none."""
    _admin_server: PageServer | None = attrs.field(default=None, init=False)
    _counter: OnDemandCallCounter | None = attrs.field(default=None, init=False)
    _metrics: ProcessMetrics | None = attrs.field(default=None, init=False)
    _certificate_metrics: ServedCertificateMetrics | None = attrs.field(default=None, init=False)
    certificate_reporter: CertificateReporter | None = attrs.field(default=None, init=False)
    """Exists as soon as the proxy has certificates for clients outside the mesh."""
    _has_certificates: trio.Event = attrs.field(factory=trio.Event, init=False)
    _quit: trio.Event = attrs.field(factory=trio.Event, init=False)
    _feed_scope: trio.CancelScope = attrs.field(factory=trio.CancelScope, init=False)
    _idle_ports: IdlePorts | None = attrs.field(default=None, init=False)
    _incomplete: Snapshot | None = attrs.field(default=None, init=False)
    """The current snapshot, while a timer tries to bind its remaining listeners."""
    _max_workers: int = attrs.field(default=1, init=False)
    _worker_warning: str = attrs.field(default="", init=False)
    """The last log message about the number of workers."""
    _withheld: str = attrs.field(default="", init=False)
    """Why its pod must not be ready, although the proxy works."""
    _unregistered: bool = attrs.field(default=False, init=False)
    _handed_over: bool = attrs.field(default=False, init=False)
    """Whether another process serves in our place."""
    _has_predecessor: bool = attrs.field(default=False, init=False)
    _on_ready: Callable[[], None] = attrs.field(default=lambda: None, init=False)

    def registry(self) -> Registry:
        """The metrics of the proxy. They exist as soon as the engine does."""
        assert self.engine is not None
        return self.engine.deps.registry

    def server_ports(self) -> set[int]:
        """The ports of the small servers."""
        return {Address.parse(each).port for each in self._server_addresses.values()}

    async def run(self, deps: ProcessDependencies) -> None:
        """Start, and serve until cancelled or until a request of the admin interface stops it."""
        self._on_ready = deps.on_ready
        self._has_predecessor = self.settings.takeover and deps.resources.opening is not None
        for name, problem in unused_settings(self.settings, os.environ).items():
            logger.warning("%s", problem)
            process_problems().set(ProblemKind.UNUSED_SETTING, name, problem)
        self._max_workers = self.settings.workers or processors()
        if self._max_workers > 1 or self.settings.envoy:
            from meshd.app.proxy.data_plane import network_of

            self._data_plane_network = network_of(self.settings, deps)
        bindings, bound = self.role.reserve(attrs.evolve(deps, network=self._data_plane_network or deps.network))
        reserved = dict(bound)
        try:
            await self._run(deps, bindings, reserved)
        finally:
            # The predecessor's sockets that no configuration has used.
            for listener in reserved.values():
                listener.close()

    async def _run(self, deps: ProcessDependencies, bindings: Bindings, reserved: dict[Address, Listener]) -> None:
        try:
            feed = self.feed = self.role.make_feed(deps, self)
        except ConfigError as error:
            raise StartError(str(error)) from error
        engine = self.engine = self._make_engine(deps, bindings, reserved, feed)
        if self._data_plane_network is not None:
            from meshd.app.proxy.data_plane import create_data_plane

            self._data_plane = create_data_plane(
                self.settings,
                engine,
                deps,
                feed,
                network=self._data_plane_network,
                max_workers=self._max_workers,
                on_differences=self._set_differences,
            )
        self._idle_ports = self._make_idle_ports(deps, reserved, feed)
        servers = self._bind_servers(deps, engine, feed)
        deps.reload_checks.append(self._check_reload)
        extra_tasks = self.extra_tasks(deps, engine) if self.extra_tasks is not None else ()
        try:
            feed.begin()
        except ConfigError as error:
            # A port is not available, or the configuration is not valid.
            exit_code = DirectoryError.exit_code if isinstance(error.__cause__, OSError) else ConfigError.exit_code
            raise StartError(str(error), exit_code=exit_code) from error
        try:
            await self._serve(engine, feed, servers, extra_tasks)
        finally:
            feed.close()

    async def _serve(
        self,
        engine: Engine,
        feed: Feed,
        servers: list[tuple[PageServer, Listener]],
        extra_tasks: tuple[Callable[[], Awaitable[None]], ...],
    ) -> None:
        async with trio.open_nursery() as proxy_nursery:
            if self._log_writer is not None:
                proxy_nursery.start_soon(self._log_writer.run)
            await proxy_nursery.start((self._data_plane or engine).run)
            for server, listener in servers:
                await proxy_nursery.start(server.serve, listener)
            for task in extra_tasks:
                proxy_nursery.start_soon(run_job, task)
            proxy_nursery.start_soon(self._run_feed, feed)
            assert self._idle_ports is not None
            proxy_nursery.start_soon(run_job, self._idle_ports.run)
            proxy_nursery.start_soon(run_job, self._report_ready, engine, feed)
            proxy_nursery.start_soon(run_job, self._expire_series)
            proxy_nursery.start_soon(run_job, process_problems().publish, engine.deps.report_problem)
            proxy_nursery.start_soon(run_job, self._report_certificates)
            if self.settings.scraping.certificate_directory:
                from meshd.app.proxy.scraping import output_certificates

                proxy_nursery.start_soon(run_job, output_certificates, self.settings.scraping, feed.identity)
            await self._quit.wait()
            await self.drain()
            proxy_nursery.cancel_scope.cancel()

    async def _expire_series(self) -> None:
        expiry = SeriesExpiry(self.registry())
        while True:
            await trio.sleep(SWEEP_INTERVAL)
            for _ in expiry.sweep():
                await trio.lowlevel.checkpoint()

    def _make_idle_ports(
        self, deps: ProcessDependencies, reserved: Mapping[Address, Listener], feed: Feed
    ) -> IdlePorts:
        def reason() -> str:
            if self.role.kind == "gateway":
                # Its clients are outside of the mesh.
                return ""
            return f"the sidecar is not ready: {feed.waiting_for() or 'its configuration does not use this port'}"

        if self._data_plane_network is None or self.settings.envoy:
            return IdlePorts(reserved, reason, deps.timers)
        from meshd.app.workers.sockets import listeners_of_supervisor

        return IdlePorts(reserved, reason, deps.timers, partial(listeners_of_supervisor, deps.network, deps.resources))

    def _stop_feed(self) -> None:
        self._feed_scope.cancel()
        if self._idle_ports is not None:
            self._idle_ports.stop()

    async def _run_feed(self, feed: Feed) -> None:
        with self._feed_scope:
            await feed.run()

    def apply(self, snapshot: Snapshot) -> None:
        """Run a snapshot from now on.

        Raises:
            ConfigError: it cannot run; the old one continues.
        """
        assert self.engine is not None
        assert self._metrics is not None
        assert self._idle_ports is not None
        self._idle_ports.interrupt()
        if snapshot.packs and self.settings.envoy:
            # An earlier run without --envoy may have stored it.
            raise ConfigError("the configuration has its services in packs, but this proxy runs with --envoy")
        adapted = self._adapt(snapshot)
        if snapshot.envoy is not None and not self.settings.envoy:
            # The stored configuration of an earlier run may depend on the patches for its protection.
            raise ConfigError("the configuration has patches for Envoy, but this proxy runs without --envoy")
        try:
            encoded = self._data_plane.pack(adapted) if self._data_plane is not None else None
            # A proxy with static files does not start with an error.
            prepared = self.engine.prepare(
                adapted, isolate=self.engine.config is not None or not self.settings.is_standalone
            )
        except ConfigError:
            self._metrics.rejected()
            raise
        logs.set_config_version(snapshot.version)
        self.engine.commit(prepared)
        self._pass_on(adapted, encoded)
        if prepared.sockets.failures or prepared.config.isolation.errors:
            self._metrics.rejected()
        self._metrics.config(snapshot.version)
        self._log_worker_count(snapshot.concurrency)

    def _set_differences(self, differences: frozenset[Difference]) -> None:
        if differences == self.differences:
            return
        for difference in sorted(differences - self.differences):
            logger.warning("%s", difference, extra={"resource": difference.resource} if difference.resource else {})
        self.differences = differences
        self.on_differences()

    @property
    def recording_problem(self) -> str:
        """The flag because of which `meshd tap` and `meshd why` find nothing here; "" if the proxy records its requests."""
        if self.settings.envoy:
            return "--envoy"
        if self.engine is not None and not self.engine.deps.limits.recorded:
            return "--limit recorded=0"
        return ""

    def _pass_on(self, snapshot: Snapshot, encoded: object) -> None:
        """Give the parts that the engine has accepted to the data plane. ``encoded``: all parts, or None."""
        assert self.engine is not None
        running = self.engine.running_part(snapshot)
        if self._data_plane is not None:
            is_packed = running is snapshot and encoded is not None
            self._data_plane.adopt(running, encoded if is_packed else self._data_plane.pack(running))
        self._follow_certificates(running)
        if self.engine.unbound and self._incomplete is None:
            self.engine.deps.timers.after(BIND_INTERVAL, self._bind_again)
        if self.engine.unbound or self._incomplete is not None:
            self._incomplete = snapshot

    def _bind_again(self) -> None:
        assert self.engine is not None
        if self._incomplete is None or self._feed_scope.cancel_called:
            return
        if self.engine.bind_again():
            self._pass_on(self._incomplete, None)
        if self.engine.unbound:
            self.engine.deps.timers.after(BIND_INTERVAL, self._bind_again)
        else:
            self._incomplete = None

    def _unbound_reason(self) -> str:
        """A proxy without any of its sockets serves nobody."""
        assert self.engine is not None
        return "" if self.engine.acceptors else str(next(iter(self.engine.unbound.values()), ""))

    def _follow_certificates(self, snapshot: Snapshot) -> None:
        """Show the state of the certificates for clients outside the mesh in the metrics and in the reports."""
        names = snapshot.served_certificates
        if names and self._certificate_metrics is None:
            from meshd.app.proxy.certs.metrics import ServedCertificateMetrics
            from meshd.app.proxy.certs.report import CertificateReporter

            assert self.engine is not None
            deps = self.engine.deps
            self._certificate_metrics = ServedCertificateMetrics(self.registry(), deps.tls.chain, deps.wall_clock)
            find_problems = None if self._data_plane is None else self._data_plane.certificate_problems
            self.certificate_reporter = CertificateReporter(deps.tls, deps.wall_clock, find_problems)
            self._has_certificates.set()
        if self._certificate_metrics is not None and self.certificate_reporter is not None:
            self._certificate_metrics.adopt(names)
            self.certificate_reporter.adopt(snapshot)

    async def _report_certificates(self) -> None:
        await self._has_certificates.wait()
        assert self.certificate_reporter is not None
        await self.certificate_reporter.run()

    @property
    def listener_problem(self) -> str:
        """Why this process accepts no connections at some addresses of its configuration, "" if it does."""
        if self.engine is None:
            return ""
        closed = [str(each.address) for each in self.engine.acceptors if self.engine.draining or not each.listening]
        reason = ", because it was drained" if self.engine.draining else ""
        return f"it does not listen at {first_names(closed)}{reason}" if closed else ""

    def _log_worker_count(self, concurrency: int) -> None:
        """Log once when the configuration needs another number of workers than the running one."""
        running = self._data_plane.count if self._data_plane is not None else 1
        mismatch = worker_count_mismatch(concurrency, running, AUTO if self.settings.workers else self._max_workers)
        if mismatch and mismatch != self._worker_warning:
            logger.info("%s", mismatch)
        self._worker_warning = mismatch

    def open_port(self, address: Address) -> None:
        """Listen at an address that the next configuration will use, unless the current one already uses it."""
        assert self.engine is not None
        network = self.engine.deps.network
        assert isinstance(network, ReservedNetwork)
        if address in self.engine.addresses.values():
            return
        assert self._idle_ports is not None
        self._idle_ports.interrupt()
        try:
            network.open(address)
        except OSError as error:
            # The next configuration needs the address, too, and reports the error with its solution.
            logger.info("the port is not open yet", extra={"address": str(address), "error": error.strerror})

    def expect_configuration(self) -> None:
        """Let new connections wait, because the first configuration is on its way."""
        if self._idle_ports is not None:
            self._idle_ports.hold()

    def close_revoked(self) -> None:
        """Close the connections of banned clients. Workers do this themselves when they get the bans."""
        if self.engine is not None and self._data_plane is None:
            self.engine.deps.tls.close_revoked()

    async def wait_settled(self) -> None:
        """Wait until every worker runs the last applied snapshot, and the reports describe it. The time is limited."""
        if self._data_plane is not None:
            await self._data_plane.wait_done()
        if self.certificate_reporter is not None:
            await self.certificate_reporter.refresh()

    def loading_filter(self) -> str:
        """See ``Engine.loading_filter``."""
        handler = self._data_plane or self.engine
        return "" if handler is None else handler.loading_filter()

    def unconfirmed_reason(self) -> str:
        """Why the control plane must not count the last snapshot as applied yet, or ""."""
        pending = "" if self._data_plane is None else self._data_plane.pending_change()
        return pending or self.loading_filter()

    @property
    def may_load_filters(self) -> bool:
        """Whether callers might have to wait for filters. The proxy registers before it knows whether it has any."""
        # Each proxy of a simulated mesh has a directory, and calls begin only when all are ready.
        if self.settings.adapters is None or is_virtual():
            return False
        return not (self._was_ready or self._has_predecessor)

    def count_calls(self, names: ComparedNames | None) -> None:
        """Begin to count the kinds of calls. ``names``: what to record of them; None to end."""
        assert self._counter is not None
        (self._data_plane.count_calls if self._data_plane is not None else self._counter.want)(names)

    async def kinds_of_calls(self) -> Sequence[RecordedCalls]:
        """The kinds of the calls since the last time."""
        if self._data_plane is not None:
            return await self._data_plane.kinds_of_calls()
        await trio.lowlevel.checkpoint()
        assert self._counter is not None
        return self._counter.take()

    async def recall(self, query: Mapping[str, str]) -> Sequence[Mapping[str, Any]]:
        """The recorded requests of this proxy; see ``Agent.recorded_requests``."""
        from meshd.app.proxy.reports import recorded_requests

        assert self.engine is not None
        return await recorded_requests(self._data_plane, self.engine, query)

    async def fetch_page(self, path: str, query: str) -> Iterable[bytes]:
        """An admin page for the control plane; see ``Agent.fetch_page``."""
        assert self._admin_server is not None
        page = await self._admin_server.page(path, query)
        if page.status != 200:
            raise ConfigError(b"".join(page.pieces).decode(errors="replace").strip())
        return page.pieces

    def _adapt(self, snapshot: Snapshot) -> Snapshot:
        """Add the settings of this process to a snapshot: the role's ports, and JSON for the access log."""
        self._withheld = snapshot.process.unready_reason if snapshot.process is not None else ""
        snapshot = self.role.adapt(snapshot)
        if snapshot.process is not None:
            from meshd.app.proxy.flag_overrides import with_flags

            snapshot = with_flags(snapshot, self.settings)
        if self.settings.logging.format != "json" or snapshot.telemetry.access_log.encoding == "JSON":
            return snapshot
        access_log = attrs.evolve(snapshot.telemetry.access_log, encoding="JSON", layout="")
        return attrs.evolve(snapshot, telemetry=attrs.evolve(snapshot.telemetry, access_log=access_log))

    async def drain(self) -> None:
        """Sign off from the mesh, let requests finish, write the last log lines."""
        if self._data_plane is not None:
            self._data_plane.expect_end()
        if self._is_east_west_gateway():
            await self._drain_east_west()
        else:
            await self.leave()
            if (handler := self._data_plane or self.engine) is not None:
                await handler.drain()
        await self._finish()

    def _is_east_west_gateway(self) -> bool:
        if self.engine is None or self.engine.config is None:
            return False
        # The clusters cannot show this: in a large mesh, a process loads each one at its first use.
        listeners = self.engine.config.snapshot.listeners
        return any(chain.name.startswith(MESH_NAME_PREFIX) for listener in listeners for chain in listener.chains)

    async def _drain_east_west(self) -> None:
        """Callers reconnect when this gateway signs off, so its port must be closed by then."""
        assert self.engine is not None
        # A failure ends the process, which is stopping anyway.
        async with trio.open_nursery() as drain_nursery:
            drain_nursery.start_soon((self._data_plane or self.engine).drain)
            await trio.sleep(self.engine.deps.limits.drain_grace)
            self._stop_feed()
            await trio.sleep(PORT_CLOSE_TIME)
            await self.leave()

    async def leave(self) -> None:
        """Sign off, so that callers avoid this proxy. Its own outgoing requests continue. Idempotent."""
        # The next poll would register the proxy again.
        self._stop_feed()
        if self.feed is not None and not self._unregistered:
            self._unregistered = True
            await self.feed.leave()

    def stop_inbound(self) -> None:
        """See ``Engine.stop_inbound``."""
        if (handler := self._data_plane or self.engine) is not None:
            handler.stop_inbound()

    async def hand_over(self, *, renamed: bool = False) -> None:
        """The successor has our registration, configuration and certificates."""
        self._handed_over = True
        self._stop_feed()
        if (handler := self._data_plane or self.engine) is not None:
            await handler.hand_over()
        if renamed:
            await trio.sleep(REGISTRATION_TIME)
            await self.leave()
        await self._finish()

    async def flush_access_log(self) -> None:
        """Write the last lines. The time is limited."""
        if self._log_writer is not None:
            with trio.move_on_after(1):
                await self._log_writer.flush()

    async def _finish(self) -> None:
        await self.flush_access_log()
        await self.on_end()

    def reload(self) -> None:
        """It also opens the access log again, because programs that rotate logs send SIGHUP."""
        if self.feed is not None:
            self.feed.reload()
        if self._log_writer is not None:
            self._log_writer.reopen()
        if self._data_plane is not None:
            self._data_plane.reopen_logs()

    async def _check_reload(self) -> Sequence[str]:
        return () if self.reload_check is None else await self.reload_check()

    def _make_engine(
        self, deps: ProcessDependencies, bindings: Bindings, reserved: dict[Address, Listener], feed: Feed
    ) -> Engine:
        self._log_writer = self._open_access_log()
        registry = Registry()
        self._metrics = _process_metrics(registry, feed)
        self._counter = OnDemandCallCounter(deps.wall_clock)
        network = self._data_plane_network or deps.network
        return make_engine(
            deps,
            network,
            feed.identity,
            feed.secrets,
            self._limits(deps.max_open_files),
            registry=registry,
            bindings=bindings,
            log_writer=self._log_writer,
            reserved=reserved,
            redis_logins=str(self.settings.redis_logins.absolute()) if self.settings.redis_logins is not None else "",
            observers=(*self.observers, self._counter.observer),
            # The engine is created before the receivers of its reports are known.
            on_ejection=lambda *report: self.on_ejection(*report),  # noqa: PLW0108
            report_problem=lambda problem: self.report_problem(problem),  # noqa: PLW0108
            pool=feed,
            adapters=str(self.settings.adapters.absolute()) if self.settings.adapters is not None else "",
            lists=str(self.settings.lists.absolute()) if self.settings.lists is not None else "",
            copies=str(self.role.state(deps).absolute() / "copies"),
        )

    def _limits(self, max_open_files: int) -> Limits:
        settings = self.settings
        limits = with_settings(self.role.limits, settings.limits)
        memory = limits.proxy.memory
        if not any(setting.name == "memory" for setting in settings.limits):
            memory = default_limit()
        elif memory:
            require_linux("--limit memory", "which tells a process its memory use; omit the limit")
        drain_timeout = DRAIN_TIMEOUT if settings.drain_timeout is None else settings.drain_timeout
        connections = self._max_connections(limits.proxy.connections, max_open_files)
        proxy_limits = attrs.evolve(limits.proxy, drain_timeout=drain_timeout, memory=memory, connections=connections)
        return attrs.evolve(limits, proxy=proxy_limits)

    def _max_connections(self, wanted: int, max_open_files: int) -> int:
        """A busy client also needs a socket to its server. An operator who sets the limit may expect idle clients."""
        settings = self.settings
        is_explicit = any(setting.name == "connections" for setting in settings.limits)
        sockets = open_files.max_sockets(max_open_files) * (1 if settings.envoy else self._max_workers)
        possible = sockets if is_explicit else sockets // 2
        if possible < (wanted if is_explicit else FEW_CONNECTIONS):
            logger.warning(
                "the hard limit of %d open files allows only %d connections: %s",
                max_open_files,
                possible,
                open_files.HINT,
            )
        return min(wanted, possible)

    def _open_access_log(self) -> LogWriter | None:
        target = self.settings.logging.access_log
        if target == OFF:
            return None
        # The workers have already delayed these reports.
        interval = FLUSH_INTERVAL if self._data_plane_network is None else 0.0
        return LogWriter(open_sink(target), flush_interval=interval)

    def _bind_servers(self, deps: ProcessDependencies, engine: Engine, feed: Feed) -> list[tuple[PageServer, Listener]]:
        data_plane, started = self._data_plane, trio.current_time()

        def unready_reason() -> str:
            # Clients that still use this process mean the proxy, which is now another process.
            if self._handed_over:
                return ""
            return (
                feed.waiting_for()
                or (data_plane or engine).ready.reason
                or self.listener_problem
                or self._unbound_reason()
                or ("" if self._was_ready else self.loading_filter())
            )

        def set_level(level: str) -> None:
            if self.settings.envoy and "," in level:
                raise ConfigError("with --envoy, only one level for all loggers can be set")
            logs.set_level(level)
            if data_plane is not None:
                data_plane.set_level(level)

        level = self.settings.logging.level
        admin = Admin(engine, feed.identity, deps.wall_clock, self._quit.set, set_level, unready_reason, level)
        overrides = self._admin_pages(admin, feed, started)
        with_application = Action(lambda _query: ready_page(unready_reason() or self.application_unready_reason()))
        metrics = overrides.get(STATS) or Action(lambda _query: metrics_page(engine.deps.registry))
        health_pages = {**self.health_pages(deps, metrics), "/healthz/application": with_application}
        timers = deps.timers
        servers: list[tuple[str, ListenAddress, PageServer]] = [
            (
                "admin",
                self.settings.admin,
                admin.server(
                    timers,
                    names=allowed_hosts(self.settings.admin.address, deps.hostname),
                    overrides={**overrides, **self.pages, "/status": Action(lambda _query: self._status(started))},
                ),
            ),
            (
                "health",
                self.settings.health,
                health_server(unready_reason, timers, more=health_pages, withheld=lambda: self._withheld),
            ),
            ("stats", self.settings.stats, metrics_server(engine.deps.registry, timers, overrides=overrides)),
        ]
        self._admin_server = servers[0][2]
        servers += self._agent_servers(deps, admin, health_pages.get(STATS, metrics))
        scraping = self.settings.scraping
        for _, _, server in servers if scraping.localhost_only else ():
            server.restrict_metrics()
        if scraping.secure_port or scraping.secure_merged_port:
            from meshd.app.proxy.scraping import secure_servers

            servers += secure_servers(scraping, engine, feed.identity, overrides, health_pages)
        bound = self._listen(deps, servers)
        self.metrics_address = self._find_metrics_address(is_merged=STATS in health_pages)
        return bound

    def _find_metrics_address(self, *, is_merged: bool) -> str:
        """The page of the health port also has the metrics of the application."""
        if self.relays_metrics:
            return RELAY
        addresses = self._server_addresses
        address = (addresses.get("health") if is_merged else "") or addresses.get("stats")
        if not address:
            return ""
        bound = Address.parse(address)
        if self.settings.scraping.localhost_only and not is_loopback(bound.host):
            return f"127.0.0.1:{bound.port}" if is_wildcard_host(bound.host) else ""
        return address

    def _listen(
        self, deps: ProcessDependencies, servers: Sequence[tuple[str, ListenAddress, PageServer]]
    ) -> list[tuple[PageServer, Listener]]:
        bound: list[tuple[PageServer, Listener]] = []
        for flag, listening, server in servers:
            listener = listen(deps, listening, flag)
            if listener is not None:
                bound.append((server, listener))
                self._server_addresses[flag] = str(listener.address)
        return bound

    def _admin_pages(self, admin: Admin, feed: Feed, started: float) -> dict[str, Action]:
        """The pages that the engine alone cannot serve."""
        data_plane = self._data_plane
        own = {} if data_plane is None else data_plane.pages()

        async def envoy_page(path: str, query: Mapping[str, str]) -> Page:
            from meshd.app.proxy.envoy_pages import EnvoyPages

            uptime, workers = int(trio.current_time() - started), 1 if data_plane is None else data_plane.count
            pages = EnvoyPages(admin.engine, feed, own, uptime, workers, not admin.ready(), self._server_addresses)
            return await pages.page(path, query)

        pages = {path: Action(partial(envoy_page, path)) for path in ("/stats", "/server_info", "/secrets")}
        if problem := self.recording_problem:
            pages["/requests"] = Action(lambda _query: json_page({"recorded": 0, "requests": [], "problem": problem}))
        if data_plane is None:
            return pages

        async def drain_listeners(query: Mapping[str, str]) -> Page:
            if query.keys().isdisjoint({"graceful", "inboundonly"}):
                return await _drain_page(data_plane, query)
            if "graceful" not in query:
                data_plane.stop_inbound()
            return await own["/drain_listeners"].page(query)

        return {
            **(pages | own if self.settings.envoy else own | pages),
            "/drain": Action(partial(_drain_page, data_plane), changes=True),
            "/drain_listeners": Action(drain_listeners, changes=True),
        }

    def _agent_servers(
        self, deps: ProcessDependencies, admin: Admin, metrics: Action
    ) -> Iterator[tuple[str, ListenAddress, PageServer]]:
        """The servers at the port of Istio's agent. The one for other machines has no page that changes something."""
        pages = {} if self.settings.stats.address is None else {STATS: metrics, "/metrics": metrics}
        if self.istio_agent.address is not None:
            more = {**pages, "/quitquitquit": Action(admin.quitquitquit, changes=True)}
            names = allowed_hosts(self.istio_agent.address, deps.hostname)
            yield "istio-agent", self.istio_agent, health_server(admin.ready, deps.timers, more=more, names=names)
        if self.istio_metrics.address is not None:
            yield "istio-metrics", self.istio_metrics, health_server(admin.ready, deps.timers, more=pages)

    async def _status(self, started: float) -> Page:
        """The admin interface's page for `meshd check`."""
        if (reporter := self.certificate_reporter) is not None:
            await reporter.refresh()
        assert self.feed is not None
        agent, identity = self.agent_status(), self.feed.identity.current
        fields = {
            "uptime": trio.current_time() - started,
            "was_ready": self._was_ready,
            "agent": attrs.asdict(agent) if agent is not None else None,
            "certificates": attrs.asdict(reporter.report) if reporter is not None else {},
            "identity": identity.spiffe_id if identity is not None else "",
            "roots": identity.bundle_pem if identity is not None else "",
        }
        return json_page(fields)

    async def _report_ready(self, engine: Engine, feed: Feed) -> None:
        handler = self._data_plane or engine
        await _wait_ready(lambda: feed.waiting_for() or handler.ready.reason or self._unbound_reason())
        # Workers do this themselves.
        runs_filters = self._data_plane is None or bool(self.settings.envoy)
        if self._has_predecessor and runs_filters and (problem := await engine.wait_filters()):
            raise StartError(problem, exit_code=ConfigError.exit_code)
        self.accepts_traffic.set()
        await _wait_ready(self.loading_filter)
        self._was_ready = True
        self.on_filters_loaded()
        self._on_ready()
        logger.info(
            "ready", extra={"pid": os.getpid(), **self.role.describe(engine.addresses), **self._server_addresses}
        )
        if self._has_predecessor and self._is_east_west_gateway():
            await trio.sleep(PORT_CLOSE_TIME)
            self.announce_takeover()


async def _wait_ready(unready_reason: Callable[[], str]) -> None:
    logged = ""
    while reason := unready_reason():
        if reason != logged:
            logger.info("not ready yet: %s", reason)
            logged = reason
        await trio.sleep(READY_POLL_INTERVAL)


async def _drain_page(data_plane: DataPlane, _query: Mapping[str, str]) -> Page:
    """Drain, and respond when it has finished."""
    await data_plane.drain()
    return Page(b"OK\n")


def _process_metrics(registry: Registry, feed: Feed) -> ProcessMetrics:
    metrics = ProcessMetrics(registry, version=__version__)
    if feed.identity.current is not None or feed.waiting_for():
        # Only a proxy that has a certificate, or waits for its first one, has these metrics.
        metrics.follow_certificate(lambda: feed.identity.current.not_after if feed.identity.current else 0.0)
    return metrics
