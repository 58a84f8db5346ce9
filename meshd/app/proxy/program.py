"""The common part of sidecars and gateways: the engine, the snapshot source, and the admin and health servers."""

from __future__ import annotations

import json
import logging
import os
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

import attrs
import trio

from meshd import __version__
from meshd.app.limits import Limits, with_settings
from meshd.app.process import logs
from meshd.app.process.resources import AUTO, default_limit, processors, worker_count_mismatch
from meshd.app.process.runtime import ProcessDependencies, listen
from meshd.app.proxy.calls import OnDemandCallCounter
from meshd.app.proxy.engine import EngineDependencies, make_engine
from meshd.app.proxy.idle_ports import IdlePorts
from meshd.app.proxy.sources.abc import Feed
from meshd.app.settings import Listening, ProxySettings
from meshd.errors import ConfigError, StartError
from meshd.net.abc import Listener, Network
from meshd.net.address import Address
from meshd.net.timers import Timers
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.addresses import Bindings, ReservedNetwork
from meshd.proxy.admin.server import (
    Action,
    Admin,
    Page,
    SmallServer,
    health_server,
    metrics_server,
    names_of,
    ready_page,
)
from meshd.proxy.dependencies import ignore_ejection, ignore_problem
from meshd.proxy.engine import Engine
from meshd.telemetry.logs.writer import FLUSH_INTERVAL, LogWriter, open_sink
from meshd.telemetry.metrics.process import ProcessMetrics
from meshd.telemetry.metrics.prometheus import Registry
from meshd.telemetry.observers import Observer

if TYPE_CHECKING:
    # Only a proxy whose engine does not handle its traffic needs this.
    from meshd.app.proxy.certs.metrics import ServedCertificateMetrics
    from meshd.app.proxy.data_plane import DataPlane
    from meshd.protocol.messages.calls import ComparedNames, RecordedCalls
    from meshd.proxy.agent.settings import AgentStatus
    from meshd.proxy.upstream.endpoint import Ejection

logger = logging.getLogger(__name__)

OFF = "off"
WATCH_READY = 0.1
"""Seconds between checks whether the proxy is ready. Only the log line depends on it."""
REGISTRATION_TIME = 5.0
"""Seconds in which a successor with a new name registers itself. Until then, callers need the old registration."""


class Role(Protocol):
    """The specific part of a sidecar or a gateway."""

    kind: str
    limits: Limits
    """The default limits."""

    def reserve(self, world: ProcessDependencies) -> tuple[Bindings, Mapping[Address, Listener]]:
        """Bind the addresses that are needed before the first configuration.

        Raises:
            StartError: a requested address is not available.
        """
        ...

    def make_feed(self, world: ProcessDependencies, proxy: Proxy) -> Feed:
        """The source of snapshots.

        Raises:
            StartError: there is none.
        """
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
    """See ``ProxyDependencies``."""
    beside: Callable[[ProcessDependencies, Engine], tuple[Callable[[], Awaitable[None]], ...]] | None = None
    """Binds additional servers, and returns their tasks.

    They run as long as the proxy. It may raise StartError.
    """
    pages: Mapping[str, Action] = attrs.field(factory=dict)
    """The role's pages of the admin interface."""
    health_pages: Callable[[ProcessDependencies], Mapping[str, Action]] = lambda _world: {}
    """The role's pages of the health port."""
    istio_agent: Listening = Listening(None)
    """See ``SidecarSettings``."""
    application_not_ready: Callable[[], str] = lambda: ""
    """Why the application beside the proxy cannot handle requests."""
    on_ejection: Callable[[str, str, Ejection | None], None] = attrs.field(default=ignore_ejection, init=False)
    """See ``ProxyDependencies``. A proxy with a control plane replaces it."""
    on_trouble: Callable[[str, str, str], None] = attrs.field(default=ignore_problem, init=False)
    """See ``ProxyDependencies``."""
    on_end: Callable[[], Awaitable[None]] = attrs.field(default=trio.lowlevel.checkpoint, init=False)
    """Called when the last request has ended. The time is limited."""
    agent_status: Callable[[], AgentStatus | None] = attrs.field(default=lambda: None, init=False)
    """The link to the control plane. A proxy with a control plane replaces it."""
    accepts_traffic: trio.Event = attrs.field(factory=trio.Event, init=False)
    """Set when the proxy, with all of its workers, has become ready for the first time."""
    # The rest of the mutable state: the parts that are created at the start, and the requested actions.
    _engine: Engine | None = attrs.field(default=None, init=False)
    _shared: Network | None = attrs.field(default=None, init=False)
    _crew: DataPlane | None = attrs.field(default=None, init=False)
    """The workers or the Envoy that handle the traffic instead of the engine, and the network on which they listen."""
    _feed: Feed | None = attrs.field(default=None, init=False)
    _log_writer: LogWriter | None = attrs.field(default=None, init=False)
    _beside: dict[str, str] = attrs.field(factory=dict, init=False)
    """The addresses of the small servers, by flag."""
    _counter: OnDemandCallCounter | None = attrs.field(default=None, init=False)
    _metrics: ProcessMetrics | None = attrs.field(default=None, init=False)
    _served: ServedCertificateMetrics | None = attrs.field(default=None, init=False)
    _quit: trio.Event = attrs.field(factory=trio.Event, init=False)
    _feeding: trio.CancelScope = attrs.field(factory=trio.CancelScope, init=False)
    """Cancels the feed."""
    _idle_ports: IdlePorts | None = attrs.field(default=None, init=False)
    _most_workers: int = attrs.field(default=1, init=False)
    _unheeded: str = attrs.field(default="", init=False)
    """The last log message about the number of workers."""
    _left: bool = attrs.field(default=False, init=False)
    """Whether the proxy has signed off from the mesh."""
    _succeeded: bool = attrs.field(default=False, init=False)
    """Whether another process serves in our place."""
    _on_ready: Callable[[], None] = attrs.field(default=lambda: None, init=False)

    @property
    def engine(self) -> Engine | None:
        """The engine that runs the snapshots, once it exists."""
        return self._engine

    def registry(self) -> Registry:
        """The metrics of the proxy. They exist as soon as the engine does."""
        assert self._engine is not None
        return self._engine.world.registry

    @property
    def feed(self) -> Feed | None:
        """The source of snapshots, once it exists."""
        return self._feed

    async def run(self, world: ProcessDependencies) -> None:
        """Start, and serve until cancelled or until a request of the admin interface stops it."""
        self._on_ready = world.on_ready
        self._most_workers = self.settings.workers or processors()
        if self._most_workers > 1 or self.settings.envoy:
            from meshd.app.proxy.data_plane import network_of

            self._shared = network_of(self.settings, world)
        bindings, bound = self.role.reserve(attrs.evolve(world, network=self._shared or world.network))
        reserved = dict(bound)
        try:
            await self._run(world, bindings, reserved)
        finally:
            # The predecessor's sockets that no configuration has used.
            for listener in reserved.values():
                listener.close()

    async def _run(self, world: ProcessDependencies, bindings: Bindings, reserved: dict[Address, Listener]) -> None:
        try:
            feed = self._feed = self.role.make_feed(world, self)
        except ConfigError as error:
            raise StartError(str(error)) from error
        engine = self._engine = self._make_engine(world, bindings, reserved, feed)
        if self._shared is not None:
            from meshd.app.proxy.data_plane import create_data_plane

            self._crew = create_data_plane(
                self.settings, engine, world, feed, network=self._shared, most=self._most_workers
            )
        self._idle_ports = self._make_idle_ports(world, reserved, feed)
        small = self._small_servers(world, engine, feed)
        beside = self.beside(world, engine) if self.beside is not None else ()
        try:
            feed.begin()
        except ConfigError as error:
            # A port is not available, or the configuration is not valid.
            raise StartError(str(error), exit_code=78 if isinstance(error.__cause__, OSError) else 65) from error
        try:
            await self._serve(engine, feed, small, beside)
        finally:
            feed.close()

    async def _serve(
        self,
        engine: Engine,
        feed: Feed,
        small: list[tuple[SmallServer, Listener]],
        beside: tuple[Callable[[], Awaitable[None]], ...],
    ) -> None:
        # If one of traffic, configuration and log fails, all of them end. The same is true for the small servers.
        async with trio.open_nursery() as proxy_nursery:
            if self._log_writer is not None:
                proxy_nursery.start_soon(self._log_writer.run)
            await proxy_nursery.start((self._crew or engine).run)
            for server, listener in small:
                await proxy_nursery.start(server.serve, listener)
            for task in beside:
                proxy_nursery.start_soon(task)
            proxy_nursery.start_soon(self._feed_on, feed)
            assert self._idle_ports is not None
            proxy_nursery.start_soon(self._idle_ports.run)
            proxy_nursery.start_soon(self._tell_ready, engine, feed)
            await self._quit.wait()
            await self.drain()
            proxy_nursery.cancel_scope.cancel()

    def _make_idle_ports(
        self, world: ProcessDependencies, reserved: Mapping[Address, Listener], feed: Feed
    ) -> IdlePorts:
        def reason() -> str:
            if self.role.kind == "gateway":
                # Its clients are outside of the mesh.
                return ""
            return f"the sidecar is not ready: {feed.waiting_for() or 'its configuration does not use this port'}"

        if self._shared is None or self.settings.envoy:
            return IdlePorts(reserved, reason, world.timers)
        from meshd.app.workers.sockets import listeners_of_supervisor

        return IdlePorts(reserved, reason, world.timers, partial(listeners_of_supervisor, world.network, world.estate))

    def _stop_feeding(self) -> None:
        self._feeding.cancel()
        if self._idle_ports is not None:
            self._idle_ports.stop()

    async def _feed_on(self, feed: Feed) -> None:
        with self._feeding:
            await feed.run()

    def apply(self, snapshot: Snapshot) -> None:
        """Run a snapshot from now on.

        Raises:
            ConfigError: it cannot run; the old one continues.
        """
        assert self._engine is not None
        assert self._metrics is not None
        assert self._idle_ports is not None
        self._idle_ports.interrupt()
        adapted = self._adapt(snapshot)
        try:
            encoded = self._crew.pack(adapted) if self._crew is not None else None
            prepared = self._engine.prepare(adapted)
        except ConfigError:
            self._metrics.rejected()
            raise
        logs.tell_configuration(snapshot.version)
        self._engine.commit(prepared)
        if self._crew is not None and encoded is not None:
            self._crew.adopt(adapted, encoded)
        self._metrics.config(snapshot.version)
        self._follow_certificates(adapted.served_certificates)
        self._tell_workers(snapshot.concurrency)

    def _follow_certificates(self, names: Sequence[str]) -> None:
        """Show in the metrics when the certificates for clients outside the mesh expire."""
        if names and self._served is None:
            from meshd.app.proxy.certs.metrics import ServedCertificateMetrics

            assert self._engine is not None
            self._served = ServedCertificateMetrics(self.registry(), self._engine.world.tls.chain)
        if self._served is not None:
            self._served.adopt(names)

    def _tell_workers(self, concurrency: int) -> None:
        """Log once when the configuration needs another number of workers than the running one."""
        running = self._crew.count if self._crew is not None else 1
        found = worker_count_mismatch(concurrency, running, AUTO if self.settings.workers else self._most_workers)
        if found and found != self._unheeded:
            logger.info("%s", found)
        self._unheeded = found

    def open_port(self, address: Address) -> None:
        """Listen at an address that the next configuration will use, unless the current one already uses it."""
        assert self._engine is not None
        network = self._engine.world.network
        assert isinstance(network, ReservedNetwork)
        if address in self._engine.addresses.values():
            return
        assert self._idle_ports is not None
        self._idle_ports.interrupt()
        try:
            network.open(address)
        except OSError as error:
            # The next configuration needs the address, too, and reports the error with its solution.
            logger.info("the port is not open yet", extra={"address": str(address), "error": error.strerror})

    def judge_again(self) -> None:
        """Close the connections of banned clients. Workers do this themselves when they get the bans."""
        if self._engine is not None and self._crew is None:
            self._engine.world.tls.judge_again()

    async def wait_settled(self) -> None:
        """Wait until every worker runs the last applied snapshot, but not longer than a limit."""
        if self._crew is not None:
            await self._crew.wait_done()

    def count_calls(self, names: ComparedNames | None) -> None:
        """Begin to count the kinds of calls. ``names``: what to record of them; None to end."""
        assert self._counter is not None
        (self._crew.count_calls if self._crew is not None else self._counter.want)(names)

    async def kinds_of_calls(self) -> Sequence[RecordedCalls]:
        """The kinds of the calls since the last time."""
        if self._crew is not None:
            return await self._crew.kinds_of_calls()
        await trio.lowlevel.checkpoint()
        assert self._counter is not None
        return self._counter.take()

    async def recall(self, query: Mapping[str, str]) -> Sequence[Mapping[str, Any]]:
        """The recorded requests of this proxy; see ``Agent.recall``."""
        from meshd.app.proxy.reports import recall

        assert self._engine is not None
        return await recall(self._crew, self._engine, query)

    def _adapt(self, snapshot: Snapshot) -> Snapshot:
        """Add the settings of this process to a snapshot: the role's ports, and JSON for the access log."""
        snapshot = self.role.adapt(snapshot)
        if self.settings.logging.format != "json" or snapshot.telemetry.access_log.encoding == "JSON":
            return snapshot
        access_log = attrs.evolve(snapshot.telemetry.access_log, encoding="JSON", layout="")
        return attrs.evolve(snapshot, telemetry=attrs.evolve(snapshot.telemetry, access_log=access_log))

    async def drain(self) -> None:
        """See ``Program``: sign off from the mesh, let requests finish, write the last log lines."""
        if self._crew is not None:
            self._crew.expect_end()
        await self.leave()
        if self._carrier is not None:
            await self._carrier.drain()
        await self._say_last()

    async def leave(self) -> None:
        """Sign off, so that callers avoid this proxy. Its own outgoing requests continue. Idempotent."""
        # The next request for news would register the proxy again.
        self._stop_feeding()
        if self._feed is not None and not self._left:
            self._left = True
            await self._feed.leave()

    async def hand_over(self, *, renamed: bool = False) -> None:
        """See ``DrainableProgram``: the successor has our registration, configuration and certificates."""
        self._succeeded = True
        self._stop_feeding()
        if self._carrier is not None:
            await self._carrier.hand_over()
        if renamed:
            await trio.sleep(REGISTRATION_TIME)
            await self.leave()
        await self._say_last()

    @property
    def _carrier(self) -> Engine | DataPlane | None:
        """The part that handles the traffic."""
        return self._crew or self._engine

    async def _say_last(self) -> None:
        if self._log_writer is not None:
            with trio.move_on_after(1):
                await self._log_writer.flush()
        await self.on_end()

    def reload(self) -> None:
        """See ``Program``. It also opens the access log again, because programs that rotate logs send SIGHUP."""
        if self._feed is not None:
            self._feed.reload()
        if self._log_writer is not None:
            self._log_writer.reopen()
        if self._crew is not None:
            self._crew.reopen_logs()

    def _make_engine(
        self, world: ProcessDependencies, bindings: Bindings, reserved: dict[Address, Listener], feed: Feed
    ) -> Engine:
        self._log_writer = self._open_access_log()
        registry = Registry()
        self._metrics = _process_metrics(registry, feed)
        self._counter = OnDemandCallCounter(world.wall_clock)
        fittings = EngineDependencies(
            identity=feed.identity,
            secrets=feed.secrets,
            registry=registry,
            bindings=bindings,
            limits=self._limits(),
            log_writer=self._log_writer,
            reserved=reserved,
            redis_logins=str(self.settings.redis_logins.absolute()) if self.settings.redis_logins is not None else "",
            observers=(*self.observers, self._counter.observer),
            on_ejection=self._hear_ejection,
            on_trouble=self._hear_trouble,
            pool=feed,
            adapters=str(self.settings.adapters.absolute()) if self.settings.adapters is not None else "",
            lists=str(self.settings.lists.absolute()) if self.settings.lists is not None else "",
        )
        return make_engine(world, self._shared or world.network, fittings)

    def _hear_ejection(self, cluster: str, host: str, ejection: Ejection | None) -> None:
        # The engine is created before the receivers of its reports are known.
        self.on_ejection(cluster, host, ejection)

    def _hear_trouble(self, resource: str, part: str, problem: str) -> None:
        self.on_trouble(resource, part, problem)

    def _limits(self) -> Limits:
        settings = self.settings
        limits = with_settings(self.role.limits, settings.limits)
        memory = limits.proxy.memory
        if not any(setting.name == "memory" for setting in settings.limits):
            memory = default_limit()
        return attrs.evolve(
            limits, proxy=attrs.evolve(limits.proxy, drain_timeout=settings.drain_timeout, memory=memory)
        )

    def _open_access_log(self) -> LogWriter | None:
        target = self.settings.logging.access_log
        if target == OFF:
            return None
        # The workers have already delayed these reports.
        interval = FLUSH_INTERVAL if self._shared is None else 0.0
        return LogWriter(open_sink(target), flush_interval=interval)

    def _small_servers(
        self, world: ProcessDependencies, engine: Engine, feed: Feed
    ) -> list[tuple[SmallServer, Listener]]:
        crew, started = self._crew, trio.current_time()

        def not_ready() -> str:
            # Clients that still use this process mean the proxy, which is now another process.
            return "" if self._succeeded else feed.waiting_for() or (crew or engine).ready.reason

        def set_level(level: str) -> None:
            logs.set_level(level)
            if crew is not None:
                crew.set_level(level)

        admin = Admin(engine, feed.identity, world.wall_clock, self._quit.set, set_level, not_ready)
        instead = crew.pages() if crew is not None else {}
        with_application = Action(lambda _query: ready_page(not_ready() or self.application_not_ready()))
        health_pages = {**self.health_pages(world), "/healthz/application": with_application}
        timers: Timers = world.timers
        servers: list[tuple[str, Listening, SmallServer]] = [
            (
                "admin",
                self.settings.admin,
                admin.server(
                    timers,
                    names=names_of(self.settings.admin.address, world.hostname),
                    instead={**instead, **self.pages, "/status": Action(lambda _query: self._status(started))},
                ),
            ),
            ("health", self.settings.health, health_server(not_ready, timers, more=health_pages)),
            ("stats", self.settings.stats, metrics_server(engine.world.registry, timers, instead=instead)),
        ]
        if self.istio_agent.address is not None:
            pages = {
                "/healthz/ready": Action(lambda _query: ready_page(not_ready())),
                "/quitquitquit": Action(admin.quitquitquit, changes=True),
            }
            names = names_of(self.istio_agent.address, world.hostname)
            servers.append(("istio-agent", self.istio_agent, SmallServer(pages, timers, names=names)))
        found: list[tuple[SmallServer, Listener]] = []
        for what, where, server in servers:
            listener = listen(world, where, what)
            if listener is not None:
                found.append((server, listener))
                self._beside[what] = str(listener.address)
        return found

    def _status(self, started: float) -> Page:
        """The admin interface's page for `meshd check`."""
        agent = self.agent_status()
        shown = {
            "uptime": trio.current_time() - started,
            "was_ready": self.accepts_traffic.is_set(),
            "agent": attrs.asdict(agent) if agent is not None else None,
        }
        return Page(json.dumps(shown, indent=1).encode() + b"\n", content_type="application/json")

    async def _tell_ready(self, engine: Engine, feed: Feed) -> None:
        told = ""
        while reason := feed.waiting_for() or (self._crew or engine).ready.reason:
            if reason != told:
                logger.info("not ready yet: %s", reason)
                told = reason
            await trio.sleep(WATCH_READY)
        self.accepts_traffic.set()
        self._on_ready()
        logger.info("ready", extra={"pid": os.getpid(), **self.role.describe(engine.addresses), **self._beside})


def _process_metrics(registry: Registry, feed: Feed) -> ProcessMetrics:
    metrics = ProcessMetrics(registry, version=__version__)
    if feed.identity.current is not None or feed.waiting_for():
        # Only a proxy that has a certificate, or waits for its first one, has these metrics.
        metrics.follow_certificate(lambda: feed.identity.current.not_after if feed.identity.current else 0.0)
    return metrics
