"""A running sidecar or gateway: its tasks, and the order in which it stops. ``start.py`` builds it.

::

    Proxy.run
    ├ log writer    writes the access log
    ├ data plane    accepts connections, and serves their requests
    ├ servers       the admin, health and metrics ports
    ├ source        gets snapshots and applies them, until the proxy leaves the mesh
    ├ readiness     announces the end of the start
    └ jobs          background work, such as checks of the application

A bug in one of the first four ends the process, unless a request, a connection or a job inside it owns the bug
(``net/owners.py``). The others restart.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Sequence
from functools import partial
from typing import Generic, TypeVar

import attrs
import trio

from meshd.app.proxy.parts import ProxyParts
from meshd.app.proxy.readiness import ProxyReadiness
from meshd.app.proxy.role import Job, Role
from meshd.app.proxy.servers import AdminServers
from meshd.app.proxy.sources.abc import SnapshotSource
from meshd.net.owners import run_job
from meshd.protocol.snapshot.instances import MESH_NAME_PREFIX
from meshd.proxy.engine import FLUSH_TIMEOUT, Engine

logger = logging.getLogger(__name__)

REGISTRATION_TIME = 5.0
"""Seconds in which a successor with a new name registers itself. Until then, callers need the old registration."""
PORT_CLOSE_TIME = 0.25
"""Seconds in which workers, an Envoy or a predecessor stop accepting connections."""

RoleT = TypeVar("RoleT", bound=Role)


@attrs.frozen(eq=False)
class Proxy(Generic[RoleT]):
    """A sidecar or a gateway, with all of its parts."""

    role: RoleT
    parts: ProxyParts
    source: SnapshotSource
    readiness: ProxyReadiness
    servers: AdminServers
    jobs: Sequence[Job]
    _source_scope: trio.CancelScope = attrs.field(factory=trio.CancelScope, init=False)

    @property
    def node(self) -> str:
        """The name of this proxy in `meshd proxy-status`. A later `meshd join` can give a sidecar another one."""
        agent = self.source.agent_status()
        return self.role.node if agent is None else agent.node

    # Running.

    async def run(self) -> None:
        """Serve until cancelled, or until the page ``/quitquitquit`` stops the proxy.

        Raises:
            StartError: it cannot start, or cannot continue.
        """
        log_writer = self.parts.engine.deps.log_writer
        async with trio.open_nursery() as proxy_nursery:
            if log_writer is not None:
                proxy_nursery.start_soon(log_writer.run)
            await proxy_nursery.start(self.parts.data_plane.run)
            await proxy_nursery.start(self.servers.run)
            proxy_nursery.start_soon(self._run_source)
            proxy_nursery.start_soon(run_job, self._announce_ready)
            for job in self.jobs:
                proxy_nursery.start_soon(run_job, job)
            await self.servers.quit_requested.wait()
            await self.drain()
            proxy_nursery.cancel_scope.cancel()

    async def _run_source(self) -> None:
        with self._source_scope:
            async with trio.open_nursery() as source_nursery:
                source_nursery.start_soon(run_job, self.parts.applier.bind_missing)
                await self.source.run(self.servers.fetch_page)

    async def _announce_ready(self) -> None:
        has_predecessor = self.parts.deps.resources.has_predecessor
        await self.readiness.wait_ready(replaces_process=has_predecessor)
        self.parts.deps.on_ready()
        listeners = self.role.describe(self.parts.engine.addresses)
        logger.info("ready", extra={"pid": os.getpid(), **listeners, **self.servers.addresses})
        if has_predecessor and _is_east_west_gateway(self.parts.engine):
            # Callers reconnect when they learn of the new process, so the old one must have closed its port by then.
            await trio.sleep(PORT_CLOSE_TIME)
            self.parts.status.instance.note_takeover()

    def reload(self) -> None:
        """Read the configuration files again. Programs that rotate logs send the same signal, so reopen the logs too."""
        self.source.reload()
        log_writer = self.parts.engine.deps.log_writer
        if log_writer is not None:
            log_writer.reopen()
        self.parts.data_plane.reopen_logs()

    # Stopping.

    async def drain(self) -> None:
        """Leave the mesh, let running requests finish, and send the last log lines and reports."""
        self.parts.data_plane.expect_end()
        if _is_east_west_gateway(self.parts.engine):
            await self._drain_east_west()
        else:
            await self.leave()
            await self._drain_tunnels(stopping=True)
            await self.parts.data_plane.drain()
        await self._finish()

    async def _drain_east_west(self) -> None:
        """Callers reconnect when this gateway leaves, so its port must be closed by then."""
        # A failure ends the process, which is stopping anyway.
        async with trio.open_nursery() as drain_nursery:
            drain_nursery.start_soon(self.parts.data_plane.drain)
            await trio.sleep(self.parts.engine.deps.limits.drain_grace)
            drain_nursery.start_soon(run_job, partial(self._drain_tunnels, stopping=True))
            self._stop_source()
            await trio.sleep(PORT_CLOSE_TIME)
            await self.leave()

    async def _drain_tunnels(self, *, stopping: bool) -> None:
        if self.role.tunnels is not None:
            await self.role.tunnels.drain(self.parts.engine.drain_timeout(stopping=stopping))

    async def hand_over(self, *, renamed: bool = False) -> None:
        """Stop after a hot restart. The successor keeps our registration, unless it has another name."""
        self.readiness.note_hand_over()
        self._stop_source()
        async with trio.open_nursery() as drain_nursery:
            drain_nursery.start_soon(run_job, partial(self._drain_tunnels, stopping=False))
            await self.parts.data_plane.hand_over()
        if renamed:
            await trio.sleep(REGISTRATION_TIME)
            await self.leave()
        await self._finish()

    async def leave(self) -> None:
        """Unregister, so that callers avoid this proxy. Its own outgoing requests continue. Idempotent."""
        # The next poll would register the proxy again.
        self._stop_source()
        await self.source.leave()

    def _stop_source(self) -> None:
        self._source_scope.cancel()
        self.parts.idle_ports.stop()

    async def flush_access_log(self) -> None:
        """Write the last lines. The time is limited."""
        log_writer = self.parts.engine.deps.log_writer
        if log_writer is not None:
            with trio.move_on_after(FLUSH_TIMEOUT):
                await log_writer.flush()

    async def _finish(self) -> None:
        await self.flush_access_log()
        await self.source.send_last_reports()


def _is_east_west_gateway(engine: Engine) -> bool:
    """Whether the proxy forwards the calls from other networks of the mesh, or those of tunnels."""
    if engine.config is None:
        return False
    tunnels = engine.config.snapshot.tunnels
    if tunnels is not None and tunnels.permits:
        return True
    # The clusters cannot show this: in a large mesh, a process loads each one at its first use.
    listeners = engine.config.snapshot.listeners
    return any(chain.name.startswith(MESH_NAME_PREFIX) for listener in listeners for chain in listener.chains)
