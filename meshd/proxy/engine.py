"""The data plane of one process: runs a snapshot, replaces it without interrupting requests, and refuses requests when memory is short.

A timer reads the memory use, more often when it is high; requests have no additional cost.
``proxy/downstream/context.py`` describes how requests are refused. The proxy accepts
requests again when the memory is 10 % below the limit, or when no connection is open, because then no connection can
be the cause.

``prepare`` compiles the snapshot and binds addresses. It may fail, and then nothing that runs has changed. ``commit``
switches in one function that does not wait. Equal parts of both snapshots are kept: a listener with the same address
keeps its socket (``proxy/downstream/listeners.py``), a cluster keeps its connections, and a host keeps its state
(``proxy/upstream/clusters.py``). Parts that the new snapshot does not have drain.

A request takes the current configuration once, when it begins. Connections stay open; their next request uses the new
configuration.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from functools import partial

import attrs
import trio

from meshd.errors import ConfigError
from meshd.filter_state import FilterStateClaim, FilterStateStore
from meshd.net.address import Address
from meshd.net.timers import Timer, Timers
from meshd.protocol.snapshot.cluster import Endpoint
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.compiler import compile_live
from meshd.proxy.config import CompiledSnapshot, with_shared_tcp_ports
from meshd.proxy.dependencies import ProxyDependencies
from meshd.proxy.downstream.context import ActiveConfiguration, DownstreamContext
from meshd.proxy.downstream.listeners import Acceptor, Acceptors, Sockets
from meshd.proxy.http.headers import RequestIds
from meshd.proxy.limits import ConnectionLimits, EngineStatistics, Memory, Readiness
from meshd.proxy.metrics import ProxyCounters
from meshd.proxy.tls.abc import CertificateCheck
from meshd.proxy.upstream.cluster import Upstream
from meshd.proxy.upstream.clusters import Upstreams, endpoints_of

# Decides when the proxy has not enough memory and refuses requests, and when it accepts them again.

_log = logging.getLogger(__name__)

SECONDS = 1.0
LOOK_SELDOM = 1 * SECONDS
LOOK_OFTEN = 0.1 * SECONDS
QUIET = 10 * SECONDS
"""Minimum seconds between two log messages."""
BUSY = 0.5
"""Share of the limit above which the memory is read often."""
RECOVERED = 0.9
"""Share of the limit below which requests are accepted again."""


class Overload:
    """Monitors the memory of the process for an engine, which creates it and calls ``start``.

    Args:
        limit: Bytes; with 0 nothing is monitored.
        memory: The source of the numbers.
        timers: Runs the checks.
        connections: Returns the number of open downstream connections.
        changed: Called when ``active`` changes.
    """

    def __init__(
        self, limit: int, memory: Memory, timers: Timers, connections: Callable[[], int], changed: Callable[[], None]
    ) -> None:
        self._limit = limit
        self._memory = memory
        self._timers = timers
        self._connections = connections
        self._changed = changed
        # The whole mutable state.
        self.active = False
        """Whether requests are refused."""
        self._timer: Timer | None = None
        self._told = -QUIET
        self._telling = True

    def start(self) -> None:
        """Start monitoring. Idempotent."""
        if self._limit and self._timer is None:
            self._timer = self._timers.after(LOOK_SELDOM, self._look)

    def stop(self) -> None:
        """Stop monitoring. Idempotent."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _look(self) -> None:
        used = self._memory.used()
        if not self.active and used >= self._limit and self._connections():
            self._memory.shrink()
            used = self._memory.used()
            if used >= self._limit:
                self._turn(active=True, used=used)
        elif self.active:
            if used >= RECOVERED * self._limit:
                self._memory.shrink()
                used = self._memory.used()
            if used < RECOVERED * self._limit or not self._connections():
                self._turn(active=False, used=used)
        often = self.active or used >= BUSY * self._limit
        self._timer = self._timers.after(LOOK_OFTEN if often else LOOK_SELDOM, self._look)

    def _turn(self, *, active: bool, used: int) -> None:
        self.active = active
        now = trio.current_time()
        # Log both the start and the end of an overload, or neither, so that frequent changes do not fill the log.
        if active:
            self._telling = now - self._told >= QUIET
        if self._telling:
            self._told = now
            said = "not enough memory: the proxy refuses requests" if active else "the proxy accepts requests again"
            _log.warning(said, extra={"memory": used, "limit": self._limit, "connections": self._connections()})
        self._changed()


# The engine runs a snapshot, and switches to the next one without interrupting exchanges.

LAST_WORDS = 1.0
"""Seconds for sending the data of the last exchanges to collectors. The access log has the same time
(``app/proxy/program.py``)."""


@attrs.frozen(eq=False)
class PreparedSnapshot:
    """A snapshot that is ready for ``commit``. Created by ``Engine.prepare``; passed to ``commit`` or ``discard``."""

    live: CompiledSnapshot
    sockets: Sockets
    endpoints: Mapping[str, tuple[Endpoint, ...]]
    """The endpoints by cluster name."""


class Engine:
    """The data plane. Created by ``modes``; ``run`` belongs in the nursery of the process."""

    def __init__(self, world: ProxyDependencies) -> None:
        self.world = world
        counters = ProxyCounters(world.registry)
        counters.follow_pipes(world.pipes)
        self._request_ids = RequestIds(world.rng)
        # These parts contain the state. The engine itself only stores whether it drains.
        self._in_force = ActiveConfiguration(counters)
        self._admission = ConnectionLimits(
            world.limits,
            world.others,
            refused=lambda listener, reason: counters.refused.labels(listener, reason).inc(),
            ended=counters.made_room.inc,
        )
        self._acceptors = Acceptors(DownstreamContext(world, counters, self._in_force, self._admission))
        self._upstreams = Upstreams(world)
        self._overload = Overload(
            world.limits.memory,
            world.memory,
            world.timers,
            self.open_connections,
            lambda: self._in_force.refuse(active=self._overload.active),
        )
        self.certificate_check = CertificateCheck(world.tls)
        """Runs in ``run``. With another data plane, that one must run it."""
        self._kept = FilterStateStore()
        """The state of filters."""
        self._draining = False
        self._ended = trio.Event()

    # Applying snapshots.

    def prepare(self, snapshot: Snapshot) -> PreparedSnapshot:
        """Compile a snapshot and open the sockets that it needs. Nothing that runs changes.

        Raises:
            ConfigError: the proxy cannot run the snapshot; the message says what is wrong and where.
        """
        if self.world.limits.connect:
            snapshot = with_shared_tcp_ports(snapshot)
        endpoints = endpoints_of(snapshot)
        live = compile_live(snapshot, self.world, self._request_ids, self._kept, self.live)
        try:
            sockets = self._acceptors.prepare(snapshot.listeners)
        except ConfigError:
            live.kept.release()
            raise
        return PreparedSnapshot(live, sockets, endpoints)

    def discard(self, prepared: PreparedSnapshot) -> None:
        """Release a prepared snapshot that will not be committed."""
        prepared.live.kept.release()
        prepared.sockets.close()

    def commit(self, prepared: PreparedSnapshot) -> None:
        """Switch to the prepared snapshot immediately. Removed parts drain in the background."""
        live = prepared.live
        before = self.live
        # Finished exchanges that are not logged yet would keep the old configuration in memory.
        self.world.backlog.catch_up()
        self._upstreams.adopt(live.snapshot, prepared.endpoints)
        self._acceptors.adopt(prepared.sockets)
        live.now = trio.lowlevel.current_clock().current_time
        live.upstreams = self._upstreams.present
        live.beside = self._upstreams.beside
        live.own = frozenset(self._acceptors.addresses.values())
        self._in_force.adopt(live)
        self._acceptors.settle()
        self.certificate_check.look_at(live.snapshot)
        if before is not None and not before.kept.empty:
            # Running requests of the old configuration may still use the state of its filters.
            self.world.timers.after(self.world.limits.drain_timeout, partial(self._let_go, before.kept))
        _log.info(
            "configuration applied",
            extra={
                "version": live.snapshot.version,
                "listeners": len(self._acceptors.present),
                "clusters": len(self._upstreams.present),
            },
        )

    def _let_go(self, kept: FilterStateClaim) -> None:
        # Logging the last exchanges needs the configuration with which they began.
        self.world.backlog.catch_up()
        kept.release()

    # Running.

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until drained or cancelled. Calls ``task_status.started()`` when it can apply snapshots."""
        # Upstream connections last longer than exchanges and acceptors, so they use the outer nursery. A failure there
        # concerns one connection and is reported to the exchange that waits for it.
        async with trio.open_nursery() as upstream_nursery:
            self._upstreams.start(upstream_nursery)
            upstream_nursery.start_soon(self.certificate_check.run)
            upstream_nursery.start_soon(self.world.errands.run)
            upstream_nursery.start_soon(self.world.backlog.run)
            self._overload.start()
            try:
                await self._acceptors.run(task_status)
                self.world.backlog.catch_up()
                # The last exchanges have ended, but collectors have not received their data yet.
                with trio.move_on_after(LAST_WORDS):
                    await self._kept.finish()
            finally:
                self.world.backlog.catch_up()
                self._overload.stop()
                self._upstreams.stop()
                self._kept.end()
                self.world.pipes.close()
                upstream_nursery.cancel_scope.cancel()
                self._ended.set()

    async def drain(self, grace: float | None = None) -> None:
        """Drain: report "not ready", accept no more connections, and abort exchanges at the deadline.

        Args:
            grace: Seconds for running exchanges; None uses the configured limit.

        Cancellation: running exchanges are aborted.
        """
        limits = self.world.limits
        self._draining = True
        if limits.drain_grace:
            self._acceptors.announce()
            await trio.sleep(limits.drain_grace)
        await self._end(trio.current_time() + (limits.drain_timeout if grace is None else grace))

    async def hand_over(self) -> None:
        """Stop while another process accepts connections in place of this one (hot restart).

        The next response to each client asks it to open a new connection. Clients that send no request within
        ``drain_timeout`` are disconnected then, and exchanges that still run are aborted.
        """
        self._draining = True
        self._acceptors.stop_listening()
        self._acceptors.announce()
        with trio.move_on_after(self.world.limits.drain_timeout):
            await self._acceptors.wait_done()
        await self._end(trio.current_time())

    async def _end(self, deadline: float) -> None:
        runs = self._acceptors.running
        await self._acceptors.end(deadline)
        if runs:
            await self._ended.wait()

    # Reading the state.

    @property
    def live(self) -> CompiledSnapshot | None:
        """The configuration that was committed last."""
        return self._in_force.live

    @property
    def ready(self) -> Readiness:
        """Whether the proxy can accept traffic, and if not, the reason."""
        live = self.live
        if self._draining:
            return Readiness("draining")
        if live is None:
            return Readiness("no configuration yet")
        if not self._acceptors.running:
            return Readiness("the proxy is still starting")
        return Readiness(self.missing_certificate)

    @property
    def missing_certificate(self) -> str:
        """Why listeners of the mesh cannot accept TLS handshakes now, or ""."""
        listeners = self.live.snapshot.listeners if self.live is not None else ()
        for listener in listeners:
            for chain in listener.every_chain:
                if chain.tls is not None and chain.tls.certificate == "default":
                    missing = self.world.tls.missing(chain.tls)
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
            version=self.live.snapshot.version if self.live is not None else "",
            listeners=len(self._acceptors.present),
            connections=self.open_connections(),
            clusters=len(self._upstreams.present),
            upstream_connections=sum(upstream.usage.connections for upstream in upstreams),
            requests_active=sum(upstream.usage.active for upstream in upstreams),
            draining=self._draining,
        )
