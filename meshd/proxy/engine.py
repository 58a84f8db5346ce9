"""The engine serves requests with a snapshot, and replaces the snapshot without interrupting them.

``prepare`` compiles the snapshot and binds addresses. It may fail, and then nothing that runs has changed. ``commit``
switches in one function that does not wait. Equal parts of both snapshots are kept: a listener with the same address
keeps its socket (``proxy/downstream/listeners.py``), a cluster keeps its connections, and a host keeps its state
(``proxy/upstream/clusters.py``). Parts that the new snapshot does not have drain.

A request takes the active configuration once, when it begins. Connections stay open; their next request uses the new
configuration.

A request uses two values: that configuration (``proxy/config.py``), and the ``Runtime``, which has the clock, the timers
and the other parts that stay the same (``proxy/runtime.py``).

In a large mesh, a sidecar has *on-demand services*: it compiles each one at its first call (``proxy/services.py``).
"""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable, Iterator, Mapping
from functools import partial
from typing import TYPE_CHECKING

import attrs
import trio

from meshd.errors import ConfigError
from meshd.net.address import Address
from meshd.net.http.handler import IDLE_GRACE
from meshd.net.owners import run_job
from meshd.policy.outages import Outages
from meshd.protocol.snapshot.cluster import Cluster, Endpoint, TlsMode, UpstreamTls
from meshd.protocol.snapshot.listener import FilterChain, Listener
from meshd.protocol.snapshot.matches import WORKLOAD
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.compiler import compile_config, compile_snapshot_observers
from meshd.proxy.config import CompiledSnapshot
from meshd.proxy.dependencies import EngineDependencies
from meshd.proxy.downstream.context import DownstreamContext
from meshd.proxy.downstream.listeners import Acceptor, Acceptors, Sockets
from meshd.proxy.downstream.monitor import EngineLoad, OverloadMonitor
from meshd.proxy.downstream.review import ConnectionReview
from meshd.proxy.flags import Limits
from meshd.proxy.http.headers import RequestIds
from meshd.proxy.http.logins import Logins
from meshd.proxy.http.reading import hold_body
from meshd.proxy.http.spool import measure_body
from meshd.proxy.isolation import FailedParts, without_sockets
from meshd.proxy.limits import Readiness
from meshd.proxy.metrics import ProxyCounters
from meshd.proxy.overload import OverloadState
from meshd.proxy.runtime import DateLine, ListenAddresses, Runtime
from meshd.proxy.tls.provider import CertificateCheck
from meshd.proxy.upstream.cluster import Upstream
from meshd.proxy.upstream.clusters import ClusterEndpoints, Upstreams, endpoints_of
from meshd.request.exchange import ConnectionInfo, Subrequest, SubrequestResult
from meshd.request.filter_state import FilterStateClaim, FilterStateStore

if TYPE_CHECKING:
    from meshd.net.timers import Timer
    from meshd.protocol.snapshot.catalog import TrackedCatalog
    from meshd.proxy.services import LoadedRoutes, LoadedServices

_log = logging.getLogger(__name__)

FLUSH_TIMEOUT = 1.0
"""Seconds for sending the data of the last exchanges to collectors. The access log has the same time
(``app/proxy/lifecycle.py``)."""
SWEEP_INTERVAL = 300.0
"""Seconds. An on-demand service leaves the memory when it had no call and no connection for a whole interval."""
_MESH_CLUSTER = Cluster("the services of the mesh", tls=UpstreamTls(TlsMode.AUTO))
"""Stands for all on-demand clusters that use the mesh's certificate. Its check also prepares their first handshake."""
_NO_SOCKETS = Sockets({}, {}, {})


@attrs.frozen(eq=False)
class PreparedSnapshot:
    """A snapshot that is ready for ``commit``. Created by ``Engine.prepare``; passed to ``commit``."""

    config: CompiledSnapshot
    sockets: Sockets
    endpoints: Mapping[str, tuple[Endpoint, ...]]
    """The endpoints by cluster name."""
    services: LoadedServices | None = None
    catalog: TrackedCatalog | None = None
    """The on-demand services in use, and their next catalog."""
    loaded: tuple[ClusterEndpoints, ...] | None = ()
    """The clusters of those services, with their endpoints; None if they have not changed."""
    equivalent: Snapshot | None = None
    """The snapshot, if only secrets, or services that are not in use, have changed. ``config`` is then the current one."""


class Engine:
    """Serves the requests of one process. Created by ``app``; its ``DataPlane`` or a worker calls ``run``.

    Its main parts are ``Acceptors``, which has the listening sockets and the clients' connections, and ``Upstreams``, which
    has the clusters and the connections to servers.
    """

    def __init__(self, deps: EngineDependencies, monitor: OverloadMonitor | None = None) -> None:
        """``monitor`` shares memory and sockets with the other engines of the process; None if there are none."""
        self.deps = deps
        self._upstreams = Upstreams(deps)
        self._monitor = monitor or OverloadMonitor(deps.timers, deps.memory, deps.max_sockets)
        self.runtime = self._create_runtime()
        self._context = DownstreamContext(deps, self.runtime, self._upstreams)
        self._load = EngineLoad(self._context, self._monitor)
        self._review = ConnectionReview(self._context)
        deps.list_watchers.append(self._review.follow_lists)
        deps.background_client.send = self._send_in_background
        self._acceptors = Acceptors(self._context, self._monitor, self._review)
        self.certificate_check = CertificateCheck(deps.tls, deps.wall_clock, deps.registry, deps.report_problem)
        """Runs in ``run`` and ``run_filters``. The supervisor of workers must run it itself."""
        self.checks_certificates = True
        """False in workers, because their supervisor checks the same certificates."""
        self._filter_state = FilterStateStore()
        self._services: LoadedServices | None = None
        self._sweep_timer: Timer | None = None
        self.unbound: Mapping[str, ConfigError] = {}
        """The listeners of the configuration that have no socket."""
        self._failed_parts = FailedParts(deps.report_problem)
        self.draining = False
        self._ended = trio.Event()

    def _create_runtime(self) -> Runtime:
        deps = self.deps
        counters = ProxyCounters(deps.registry)
        counters.follow_pipes(deps.pipes)
        # New work calls the load, and the load reads all running work. So the load is created later.
        overload = OverloadState(
            credit=self._monitor.credit,
            can_allocate=lambda size, destination: self._load.can_allocate(size, destination),  # noqa: PLW0108
            on_refused=lambda listener: counters.overloaded.labels(listener).inc(),
        )
        return Runtime(
            now=_fastest_clock(),
            timers=deps.timers,
            rng=deps.rng,
            limits=deps.limits,
            pipes=deps.pipes,
            resolver=deps.resolver,
            read_secret=deps.secret,
            counters=counters,
            request_ids=RequestIds(deps.rng.getrandbits),
            date=DateLine(deps.wall_clock),
            overload=overload,
            logins=Logins(),
            listen_addresses=ListenAddresses(),
            start_task=self._upstreams.start_task,
            hold_body=hold_body,
            measure_body=measure_body,
            run_subrequest=partial(_run_subrequest, deps.outages),
        )

    async def _send_in_background(self, connection: ConnectionInfo, subrequest: Subrequest) -> SubrequestResult:
        if self.config is None:
            return SubrequestResult(failure="the proxy has no configuration yet")
        return await self.runtime.send_subrequest(self.config, connection, subrequest)

    def set_limits(self, limits: Limits) -> None:
        """Use these limits from now on. The next ``commit`` lets HTTP connections with the old ones end."""
        deps = self.deps
        if limits == Limits(deps.http_limits, deps.limits, deps.dns_limits):
            return
        deps.http_limits = limits.http
        deps.limits = limits.proxy
        deps.dns_limits = limits.dns
        self.runtime.limits = limits.proxy
        deps.window_budget.size = limits.proxy.h2_window_budget
        deps.pipes.limit = limits.proxy.relay_pipes
        deps.pipes.close()
        deps.recorder.resize(limits.proxy.recorded)
        self._context.admission.set_limits(limits.proxy)
        self._upstreams.set_limits()
        self._monitor.adopt_limits()
        for watcher in deps.limit_watchers:
            watcher()

    # Applying snapshots.

    def prepare(self, snapshot: Snapshot, *, isolate: bool = False, sweep: bool = False) -> PreparedSnapshot:
        """Compile a snapshot and open the sockets that it needs. Nothing that runs changes.

        No other task may run before ``commit``, because a call may load an on-demand service. ``sweep`` unloads the
        idle ones. With ``isolate``, a route or listener that cannot run fails alone (``proxy/isolation.py``).

        Raises:
            ConfigError: the proxy cannot run the snapshot; the message says what is wrong and where.
        """
        if snapshot.on_demand:
            return self._prepare_with_services(snapshot, isolate=isolate, sweep=sweep)
        config = self.config
        if config is not None and _differ_only_in_secrets(snapshot, config.snapshot):
            return PreparedSnapshot(config, _NO_SOCKETS, {}, equivalent=snapshot)
        return self._compile_and_bind(snapshot, None, isolate=isolate)

    def _compile_and_bind(
        self, snapshot: Snapshot, services: LoadedServices | None, *, isolate: bool
    ) -> PreparedSnapshot:
        endpoints = endpoints_of(snapshot)
        claim = self._filter_state.claim()
        try:
            config = compile_config(snapshot, self.deps, claim, self.config, services=services, isolate=isolate)
            sockets = self._acceptors.prepare(snapshot.listeners, isolate=isolate)
        except BaseException:
            claim.release()
            raise
        return PreparedSnapshot(config, sockets, endpoints)

    def commit(self, prepared: PreparedSnapshot) -> None:
        """Switch to the prepared snapshot immediately. Removed parts drain in the background."""
        old_secrets = () if self.config is None else self.config.snapshot.secrets
        if prepared.equivalent is None:
            self._switch(prepared)
            self._monitor.free_old_configurations()
        else:
            self._change_version(prepared, prepared.equivalent)
        snapshot = self._context.config.snapshot
        if old_secrets != snapshot.secrets:
            changed = set(old_secrets).symmetric_difference(snapshot.secrets)
            self._review.follow_lists(*(secret.name for secret in changed))
        _log.info(
            "configuration applied",
            extra={
                "version": snapshot.version,
                "listeners": len(self._acceptors.by_name),
                "clusters": len(self._upstreams.by_name),
            },
        )

    def _switch(self, prepared: PreparedSnapshot) -> None:
        """Make a new configuration the active one."""
        old_config = self.config
        old_services = self._services
        # Finished exchanges that are not logged yet would keep the old configuration in memory.
        self.deps.backlog.catch_up()
        self._upstreams.adopt(prepared.config.snapshot, prepared.endpoints, prepared.loaded)
        # Removed listeners drain with the old configuration, so this comes before ``activate``.
        self._acceptors.commit(prepared.sockets)
        self._use_services(prepared)
        if prepared.services is not None and self._sweep_timer is None:
            self._sweep_timer = self.deps.timers.after(SWEEP_INTERVAL, self._sweep)
        config = prepared.config.with_upstreams(self._upstreams.by_name, self.upstream)
        config.copy_upstream = self._upstreams.developer_copy
        self._context.activate(config)
        self._acceptors.end_outdated_connections()
        self._check_certificates(config)
        self._report_failures(config, prepared.sockets)
        if old_config is not None:
            self._retire_filter_state(old_config.filter_state)
        if old_services is not None and old_services is not prepared.services:
            old_services.routes.end(prepared.services)
            self._retire_filter_state(old_services.filter_state)

    def _change_version(self, prepared: PreparedSnapshot, snapshot: Snapshot) -> None:
        """Keep the active configuration for a snapshot that needs no compilation."""
        config = self._context.config
        # Finished exchanges are recorded with the old version.
        self.deps.backlog.catch_up()
        self._use_services(prepared)
        has_other_secrets = snapshot.secrets != config.snapshot.secrets
        config.change_version(snapshot)
        if has_other_secrets:
            self._check_certificates(config)

    def _retire_filter_state(self, claim: FilterStateClaim) -> None:
        claim.release(draining=True)
        if not claim.empty:
            # Running requests of the old configuration may still use the state of its filters.
            self.deps.timers.after(self.drain_timeout(stopping=False), partial(self._release_filter_state, claim))

    def _release_filter_state(self, claim: FilterStateClaim) -> None:
        # Logging the last exchanges needs the configuration with which they began.
        self.deps.backlog.catch_up()
        claim.release()

    def _report_failures(self, config: CompiledSnapshot, sockets: Sockets) -> None:
        self.unbound = sockets.failures
        self._failed_parts.update((*sockets.failures.values(), *config.isolation.errors))

    def bind_again(self) -> bool:
        """Try to open the sockets of ``unbound``. Returns whether there is a new one."""
        config = self.config
        if config is None or self.draining:
            return False
        sockets = self._acceptors.prepare(config.snapshot.listeners, isolate=True)
        if sockets.opened:
            self._acceptors.commit(sockets)
            _log.info("listening now", extra={"listeners": ",".join(sockets.opened)})
        self._report_failures(config, sockets)
        return bool(sockets.opened)

    def running_part(self, snapshot: Snapshot) -> Snapshot:
        """The committed snapshot for another data plane, without the failed parts. Usually it is the same object."""
        return without_sockets(self._context.config.isolation.apply(snapshot), self.unbound)

    def _check_certificates(self, config: CompiledSnapshot) -> None:
        snapshot = config.snapshot
        if config.services is not None:
            clusters = (upstream.cluster for upstream in config.upstreams.values())
            snapshot = attrs.evolve(snapshot, clusters=(_MESH_CLUSTER, *filter(_uses_operator_certificates, clusters)))
        if snapshot.secrets:
            self.deps.tls.reserve(len(snapshot.secrets))
        self.certificate_check.submit(snapshot)

    # On-demand services.

    def _prepare_with_services(self, snapshot: Snapshot, *, isolate: bool, sweep: bool) -> PreparedSnapshot:
        # Only sidecars in large meshes have them.
        from meshd.proxy.services import prepare_services, without_on_demand

        snapshot = without_on_demand(snapshot)
        services, catalog = prepare_services(
            snapshot,
            self._services,
            self._open_chains(),
            self.deps,
            self._filter_state,
            sweep=sweep,
            on_counted_route=self._count_routes,
        )
        if services is self._services:
            # No service in use has changed.
            config = self._context.config
            if _differ_only_in_on_demand(snapshot, config.snapshot):
                return PreparedSnapshot(config, _NO_SOCKETS, {}, services, catalog, equivalent=snapshot)
            prepared = self._compile_and_bind(snapshot, services, isolate=isolate)
            return attrs.evolve(prepared, services=services, catalog=catalog, loaded=None)
        try:
            loaded = services.load_clusters(self._upstreams.in_use(sweep=sweep), sweep=sweep)
            prepared = self._compile_and_bind(snapshot, services, isolate=isolate)
        except BaseException:
            services.filter_state.release()
            raise
        return attrs.evolve(prepared, services=services, catalog=catalog, loaded=loaded)

    def _use_services(self, prepared: PreparedSnapshot) -> None:
        self._services = prepared.services
        if prepared.services is not None and prepared.catalog is not None:
            prepared.services.routes.catalog = prepared.catalog

    def upstream(self, cluster: str) -> Upstream | None:
        """The current upstream of a cluster, which may be loaded now. None if it does not exist, or cannot be loaded."""
        upstream = self._upstreams.by_name.get(cluster)
        config = self.config
        if upstream is not None or config is None or self._services is None:
            return upstream
        try:
            members = self._services.members(cluster)
        except ConfigError as error:
            self._services.report(error)
            return None
        if members is None:
            return None
        upstream = self._upstreams.add(*members)
        if _uses_operator_certificates(upstream.cluster):
            self._check_certificates(config)
        return upstream

    def _count_routes(self, routes: LoadedRoutes) -> None:
        """A route with metrics of its own was loaded, and needs their observer."""
        if self._services is None or routes is not self._services.routes:
            # A configuration that is being prepared gets its observers when it is compiled.
            return
        config = self._context.config
        config.observers = compile_snapshot_observers(
            config.snapshot, config.router, config.services, config.filter_state, self.deps, recorded=config.recorded
        )

    def _open_chains(self) -> Iterator[tuple[Listener, FilterChain]]:
        """The filter chains that have captured connections. They would drain if the next configuration lacked them."""
        listeners = {} if self.config is None else self.config.listeners
        for acceptor in self._acceptors.by_name.values():
            for name, chain in acceptor.captured_chains():
                if name in listeners:
                    yield listeners[name].listener, chain

    def _sweep(self) -> None:
        """Apply the current snapshot again, without the idle services."""
        config = self.config
        self._sweep_timer = None
        if config is None or config.services is None or self.draining or not self._acceptors.running:
            return
        try:
            self._switch(self.prepare(config.snapshot, isolate=True, sweep=True))
        except ConfigError as error:
            # Everything stays loaded.
            config.services.report(error)
            self._sweep_timer = self.deps.timers.after(SWEEP_INTERVAL, self._sweep)

    def every_upstream(self) -> Iterator[Upstream]:
        """The current upstreams, and then those of the other on-demand clusters, for display."""
        in_use = dict(self._upstreams.by_name)
        services = self._services
        yield from in_use.values()
        if services is not None:
            clusters = services.catalog.every_cluster()
            unused = ((cluster, endpoints) for cluster, endpoints in clusters if cluster.name not in in_use)
            yield from self._upstreams.unused(unused)

    # Running.

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until drained or cancelled. Calls ``task_status.started()`` when it can apply snapshots."""
        await self._run(partial(self._acceptors.run, task_status), carries_traffic=True)

    async def run_filters(self, ended: trio.Event) -> None:
        """Run only the background work of filters, until the event is set. Another program carries the traffic."""
        self.certificate_check.uses_envoy = True
        await self._run(ended.wait, carries_traffic=False)

    def claim_filter_state(self) -> FilterStateClaim:
        """A claim for further filters, which then share their state with those of the configuration."""
        return self._filter_state.claim()

    async def _run(self, serve: Callable[[], Awaitable[None]], *, carries_traffic: bool) -> None:
        # Upstream connections last longer than exchanges and acceptors, so they use the outer nursery. A failure there
        # concerns one connection and is reported to the exchange that waits for it.
        async with trio.open_nursery() as upstream_nursery:
            if carries_traffic:
                self._upstreams.start(upstream_nursery)
            if self.checks_certificates:
                upstream_nursery.start_soon(run_job, self.certificate_check.run)
            upstream_nursery.start_soon(self.deps.tasks.run)
            upstream_nursery.start_soon(run_job, self.deps.backlog.run)
            self._monitor.add(self._load)
            try:
                await serve()
                self.deps.backlog.catch_up()
                # The last exchanges have ended, but collectors have not received their data yet.
                with trio.move_on_after(FLUSH_TIMEOUT):
                    await self._filter_state.finish()
            finally:
                self._monitor.remove(self._load)
                self.deps.backlog.catch_up()
                self._upstreams.stop()
                self._filter_state.end()
                self.deps.pipes.close()
                upstream_nursery.cancel_scope.cancel()
                self._ended.set()

    def loading_filter(self) -> str:
        """Describes a filter of the current configuration that has neither loaded nor failed; "" if there is none."""
        return self._filter_state.pending_setup() if self.deps.adapters else ""

    def loading_data(self) -> str:
        """The same for the lists and keys of filters. They do not delay the readiness."""
        return self._filter_state.pending_load()

    async def wait_filters(self) -> str:
        """Wait for the filters that load in the background. Returns why this proxy must not replace another, or ""."""
        return await self._filter_state.wait_setup()

    def drain_timeout(self, *, stopping: bool) -> float:
        """Seconds for running exchanges, when the proxy stops or when a listener or the process is replaced."""
        default = self.deps.limits.drain_timeout
        return default if self.config is None else self.config.snapshot.drain_timeout(default, stopping=stopping)

    async def drain(self, grace: float | None = None) -> None:
        """Drain: report "not ready", accept no more connections, and abort exchanges at the deadline.

        Args:
            grace: Seconds for running exchanges; None uses the configured limit.

        Cancellation: running exchanges are aborted.
        """
        limits = self.deps.limits
        self.draining = True
        if limits.drain_grace:
            self._acceptors.announce_drain()
            await trio.sleep(limits.drain_grace)
        await self._end(trio.current_time() + (self.drain_timeout(stopping=True) if grace is None else grace))

    def stop_inbound(self) -> None:
        """Send the callers to other instances, because the application is about to stop. ``drain`` must follow."""
        self._acceptors.drain_inbound(math.inf)

    async def hand_over(self) -> None:
        """Stop while another process accepts connections in place of this one (hot restart).

        The next response to each client asks it to open a new connection. Clients that send no request within
        ``drain_timeout`` are disconnected then, and exchanges that still run are aborted.
        """
        self.draining = True
        self._acceptors.stop_listening()
        self._acceptors.announce_drain()
        deadline = trio.current_time() + self.drain_timeout(stopping=False)
        with trio.move_on_at(deadline - IDLE_GRACE):
            await self._acceptors.wait_done()
        await self._end(deadline)

    async def _end(self, deadline: float) -> None:
        was_running = self._acceptors.running
        await self._acceptors.end(deadline)
        if was_running:
            await self._ended.wait()

    # Reading the state.

    @property
    def config(self) -> CompiledSnapshot | None:
        """The active configuration; None before the first ``commit``."""
        return self._context.config if self._context.has_config else None

    @property
    def ready(self) -> Readiness:
        """Whether the proxy can accept traffic, and if not, the reason."""
        config = self.config
        if self.draining:
            return Readiness("draining")
        if config is None:
            return Readiness("no configuration yet")
        if not self._acceptors.running:
            return Readiness("the proxy is still starting")
        return Readiness(self.missing_certificate)

    @property
    def missing_certificate(self) -> str:
        """Why listeners of the mesh cannot accept TLS handshakes now, or ""."""
        listeners = self.config.snapshot.listeners if self.config is not None else ()
        for listener in listeners:
            for chain in listener.every_chain:
                if chain.tls is not None and chain.tls.certificate == WORKLOAD:
                    missing = self.deps.tls.missing(chain.tls)
                    if missing:
                        return missing
        return ""

    @property
    def addresses(self) -> Mapping[str, Address]:
        """The real address of each listener in the current configuration."""
        return self._acceptors.addresses

    @property
    def acceptors(self) -> tuple[Acceptor, ...]:
        """The current acceptors."""
        return tuple(self._acceptors.by_name.values())

    @property
    def upstreams(self) -> Mapping[str, Upstream]:
        """The current upstreams by cluster name."""
        return self._upstreams.by_name

    def open_connections(self) -> int:
        """The number of downstream connections, including those of draining listeners."""
        return self._context.admission.open


def _fastest_clock() -> Callable[[], float]:
    """The method of Trio's clock saves three calls each time. Outside ``trio.run``, that clock is not known yet."""
    if trio.lowlevel.in_trio_run():
        return trio.lowlevel.current_clock().current_time
    return trio.current_time


def _run_subrequest(
    outages: Outages, runtime: Runtime, config: CompiledSnapshot, connection: ConnectionInfo, subrequest: Subrequest
) -> Awaitable[SubrequestResult]:
    # Few proxies send such requests.
    from meshd.proxy.http.subrequests import run_subrequest

    return run_subrequest(outages, runtime, config, connection, subrequest)


def _differ_only_in_on_demand(snapshot: Snapshot, before: Snapshot) -> bool:
    return attrs.evolve(snapshot, version=before.version, on_demand=before.on_demand, secrets=before.secrets) == before


def _differ_only_in_secrets(snapshot: Snapshot, before: Snapshot) -> bool:
    """Handshakes and filters find secrets by name, so a renewed one needs no compilation."""
    return (
        snapshot.secrets != before.secrets
        and attrs.evolve(snapshot, version=before.version, secrets=before.secrets) == before
    )


def _uses_operator_certificates(cluster: Cluster) -> bool:
    return cluster.tls is not None and cluster.tls.mode in {TlsMode.SIMPLE, TlsMode.MUTUAL}
