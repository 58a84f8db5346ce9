"""Decides whether a proxy is ready, from the state of its source, its data plane and its sockets."""

from __future__ import annotations

import logging
from collections.abc import Callable

import attrs
import trio

from meshd.app.proxy.data_plane import DataPlane
from meshd.app.proxy.sources.abc import SnapshotSource
from meshd.app.proxy.status import ProxyStatus
from meshd.errors import ConfigError, StartError
from meshd.proxy.engine import Engine
from meshd.text import first_names

logger = logging.getLogger(__name__)

CHECK_INTERVAL = 0.1
"""Seconds between two checks during the start. Some reasons end without an event, such as a clock that is behind."""


@attrs.define(eq=False)
class ProxyReadiness:
    """Read by the health and admin pages."""

    _source: SnapshotSource
    _engine: Engine
    _data_plane: DataPlane
    _status: ProxyStatus
    _is_handed_over: bool = attrs.field(default=False, init=False)

    def unready_reason(self) -> str:
        """Why the proxy is not ready, or ""."""
        if self._is_handed_over:
            # Clients that still use this process mean the proxy, which is now another process.
            return ""
        reason = self._no_traffic_reason() or listener_problem(self._engine)
        if reason or self._status.instance.was_ready:
            # Only the first filters must have loaded. Later ones do not affect the readiness.
            return reason
        return self._data_plane.loading_filter()

    def withheld_reason(self) -> str:
        """Why the control plane keeps this pod from being ready, although the proxy works; or ""."""
        config = self._engine.config
        if config is None or config.snapshot.process is None:
            return ""
        return config.snapshot.process.unready_reason

    def note_hand_over(self) -> None:
        """Another process serves in our place."""
        self._is_handed_over = True

    async def wait_ready(self, *, replaces_process: bool) -> None:
        """Wait until the proxy has finished its start, and record that in its status.

        Raises:
            StartError: a filter cannot be loaded, so the running process must not be replaced.
        """
        await _wait_without(self._no_traffic_reason)
        if replaces_process and (problem := await self._data_plane.wait_filters()):
            raise StartError(problem, exit_code=ConfigError.exit_code)
        self._status.accepts_traffic.set()
        await _wait_without(self._data_plane.loading_filter)
        self._status.instance.note_ready()

    def _no_traffic_reason(self) -> str:
        reason = self._source.waiting_for() or self._data_plane.ready.reason or self._unbound_reason()
        return reason or self._status.instance.tunnel_problem

    def _unbound_reason(self) -> str:
        """A proxy without any of its sockets serves nobody."""
        if self._engine.acceptors:
            return ""
        return str(next(iter(self._engine.unbound.values()), ""))


def listener_problem(engine: Engine) -> str:
    """Why this process accepts no connections at some addresses of its configuration, "" if it does."""
    closed = [str(acceptor.address) for acceptor in engine.acceptors if engine.draining or not acceptor.listening]
    if not closed:
        return ""
    reason = ", because it was drained" if engine.draining else ""
    return f"it does not listen at {first_names(closed)}{reason}"


async def _wait_without(unready_reason: Callable[[], str]) -> None:
    logged = ""
    while reason := unready_reason():
        if reason != logged:
            logger.info("not ready yet: %s", reason)
            logged = reason
        await trio.sleep(CHECK_INTERVAL)
