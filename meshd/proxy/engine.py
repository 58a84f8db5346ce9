"""The data plane of one process: runs a snapshot, and replaces it without interrupting requests.

``prepare`` compiles the snapshot and binds addresses. It may fail, and then nothing that runs has changed. ``commit``
switches in one function that does not wait. Equal parts of both snapshots are kept: a listener with the same address
keeps its socket (``proxy/downstream/listeners.py``), a cluster keeps its connections, and a host keeps its state
(``proxy/upstream/clusters.py``). Parts that the new snapshot does not have drain.

A request takes the current configuration once, when it begins. Connections stay open; their next request uses the new
configuration.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from functools import partial

import attrs
import trio

from meshd.errors import ConfigError
from meshd.filter_state import FilterStateClaim, FilterStateStore
from meshd.net.address import Address
from meshd.protocol.snapshot.cluster import Endpoint
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.compiler import compile_config
from meshd.proxy.config import CompiledSnapshot, with_shared_tcp_ports
from meshd.proxy.dependencies import ProxyDependencies
from meshd.proxy.downstream.context import ActiveConfiguration, DownstreamContext
from meshd.proxy.downstream.listeners import Acceptor, Acceptors, Sockets
from meshd.proxy.http.headers import RequestIds
from meshd.proxy.limits import ConnectionLimits, EngineStatistics, Readiness
from meshd.proxy.metrics import ProxyCounters
from meshd.proxy.overload import Overload
from meshd.proxy.tls.provider import CertificateCheck
from meshd.proxy.upstream.cluster import Upstream
from meshd.proxy.upstream.clusters import Upstreams, endpoints_of

_log = logging.getLogger(__name__)


FLUSH_TIMEOUT = 1.0
"""Seconds for sending the data of the last exchanges to collectors. The access log has the same time
(``app/proxy/program.py``)."""


@attrs.frozen(eq=False)
class PreparedSnapshot:
    """A snapshot that is ready for ``commit``. Created by ``Engine.prepare``; passed to ``commit`` or ``discard``."""

    config: CompiledSnapshot
    sockets: Sockets
    endpoints: Mapping[str, tuple[Endpoint, ...]]
    """The endpoints by cluster name."""


class Engine:
    """The data plane. Created by ``app``; ``run`` belongs in the nursery of the process."""

    def __init__(self, deps: ProxyDependencies) -> None:
        self.deps = deps
        counters = ProxyCounters(deps.registry)
        counters.follow_pipes(deps.pipes)
        self._request_ids = RequestIds(deps.rng)
        # These parts contain the state. The engine itself only stores whether it drains.
        self._active = ActiveConfiguration(counters)
        self._admission = ConnectionLimits(
            deps.limits,
            deps.others,
            refused=lambda listener, reason: counters.refused.labels(listener, reason).inc(),
            ended=counters.evicted.inc,
        )
        self._acceptors = Acceptors(DownstreamContext(deps, counters, self._active, self._admission))
        self._upstreams = Upstreams(deps)
        self._overload = Overload(
            deps.limits.memory,
            deps.memory,
            deps.timers,
            self.open_connections,
            lambda: self._active.refuse(active=self._overload.active),
        )
        self.certificate_check = CertificateCheck(deps.tls)
        """Runs in ``run``. With another data plane, that one must run it."""
        self._filter_state = FilterStateStore()
        """The state of filters."""
        self._draining = False
        self._ended = trio.Event()

    # Applying snapshots.

    def prepare(self, snapshot: Snapshot) -> PreparedSnapshot:
        """Compile a snapshot and open the sockets that it needs. Nothing that runs changes.

        Raises:
            ConfigError: the proxy cannot run the snapshot; the message says what is wrong and where.
        """
        if self.deps.limits.connect:
            snapshot = with_shared_tcp_ports(snapshot)
        endpoints = endpoints_of(snapshot)
        config = compile_config(snapshot, self.deps, self._request_ids, self._filter_state, self.config)
        try:
            sockets = self._acceptors.prepare(snapshot.listeners)
        except ConfigError:
            config.kept.release()
            raise
        return PreparedSnapshot(config, sockets, endpoints)

    def discard(self, prepared: PreparedSnapshot) -> None:
        """Release a prepared snapshot that will not be committed."""
        prepared.config.kept.release()
        prepared.sockets.close()

    def commit(self, prepared: PreparedSnapshot) -> None:
        """Switch to the prepared snapshot immediately. Removed parts drain in the background."""
        config = prepared.config
        previous = self.config
        # Finished exchanges that are not logged yet would keep the old configuration in memory.
        self.deps.backlog.catch_up()
        self._upstreams.adopt(config.snapshot, prepared.endpoints)
        self._acceptors.adopt(prepared.sockets)
        config.now = trio.lowlevel.current_clock().current_time
        config.upstreams = self._upstreams.present
        config.beside = self._upstreams.beside
        config.own = frozenset(self._acceptors.addresses.values())
        self._active.adopt(config)
        self._acceptors.settle()
        self.certificate_check.look_at(config.snapshot)
        if previous is not None and not previous.kept.empty:
            # Running requests of the old configuration may still use the state of its filters.
            self.deps.timers.after(self.drain_timeout(stopping=False), partial(self._release_state, previous.kept))
        _log.info(
            "configuration applied",
            extra={
                "version": config.snapshot.version,
                "listeners": len(self._acceptors.present),
                "clusters": len(self._upstreams.present),
            },
        )

    def drain_timeout(self, *, stopping: bool) -> float:
        """Seconds for running exchanges, when the proxy stops or when a listener or the process is replaced."""
        default = self.deps.limits.drain_timeout
        return default if self.config is None else self.config.snapshot.drain_timeout(default, stopping=stopping)

    def _release_state(self, kept: FilterStateClaim) -> None:
        # Logging the last exchanges needs the configuration with which they began.
        self.deps.backlog.catch_up()
        kept.release()

    # Running.

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until drained or cancelled. Calls ``task_status.started()`` when it can apply snapshots."""
        # Upstream connections last longer than exchanges and acceptors, so they use the outer nursery. A failure there
        # concerns one connection and is reported to the exchange that waits for it.
        async with trio.open_nursery() as upstream_nursery:
            self._upstreams.start(upstream_nursery)
            upstream_nursery.start_soon(self.certificate_check.run)
            upstream_nursery.start_soon(self.deps.tasks.run)
            upstream_nursery.start_soon(self.deps.backlog.run)
            self._overload.start()
            try:
                await self._acceptors.run(task_status)
                self.deps.backlog.catch_up()
                # The last exchanges have ended, but collectors have not received their data yet.
                with trio.move_on_after(FLUSH_TIMEOUT):
                    await self._filter_state.finish()
            finally:
                self.deps.backlog.catch_up()
                self._overload.stop()
                self._upstreams.stop()
                self._filter_state.end()
                self.deps.pipes.close()
                upstream_nursery.cancel_scope.cancel()
                self._ended.set()

    async def drain(self, grace: float | None = None) -> None:
        """Drain: report "not ready", accept no more connections, and abort exchanges at the deadline.

        Args:
            grace: Seconds for running exchanges; None uses the configured limit.

        Cancellation: running exchanges are aborted.
        """
        limits = self.deps.limits
        self._draining = True
        if limits.drain_grace:
            self._acceptors.announce()
            await trio.sleep(limits.drain_grace)
        await self._end(trio.current_time() + (self.drain_timeout(stopping=True) if grace is None else grace))

    async def hand_over(self) -> None:
        """Stop while another process accepts connections in place of this one (hot restart).

        The next response to each client asks it to open a new connection. Clients that send no request within
        ``drain_timeout`` are disconnected then, and exchanges that still run are aborted.
        """
        self._draining = True
        self._acceptors.stop_listening()
        self._acceptors.announce()
        with trio.move_on_after(self.drain_timeout(stopping=False)):
            await self._acceptors.wait_done()
        await self._end(trio.current_time())

    async def _end(self, deadline: float) -> None:
        runs = self._acceptors.running
        await self._acceptors.end(deadline)
        if runs:
            await self._ended.wait()

    # Reading the state.

    @property
    def config(self) -> CompiledSnapshot | None:
        """The configuration that was committed last."""
        return self._active.committed

    @property
    def ready(self) -> Readiness:
        """Whether the proxy can accept traffic, and if not, the reason."""
        config = self.config
        if self._draining:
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
                if chain.tls is not None and chain.tls.certificate == "default":
                    missing = self.deps.tls.missing(chain.tls)
                    if missing:
                        return missing
        return ""

    @property
    def draining(self) -> bool:
        """Whether the engine drains."""
        return self._draining

    @property
    def addresses(self) -> Mapping[str, Address]:
        """The real address of each listener in the current configuration."""
        return self._acceptors.addresses

    @property
    def acceptors(self) -> tuple[Acceptor, ...]:
        """The current acceptors."""
        return tuple(self._acceptors.present.values())

    @property
    def upstreams(self) -> Mapping[str, Upstream]:
        """The current upstreams by cluster name."""
        return self._upstreams.present

    def open_connections(self) -> int:
        """The number of downstream connections, including those of draining listeners."""
        return self._admission.open

    def statistics(self) -> EngineStatistics:
        """The current numbers."""
        upstreams = self._upstreams.present.values()
        return EngineStatistics(
            version=self.config.snapshot.version if self.config is not None else "",
            listeners=len(self._acceptors.present),
            connections=self.open_connections(),
            clusters=len(self._upstreams.present),
            upstream_connections=sum(upstream.usage.connections for upstream in upstreams),
            requests_active=sum(upstream.usage.active for upstream in upstreams),
            draining=self._draining,
        )
