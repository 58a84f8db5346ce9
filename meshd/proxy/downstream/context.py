"""The objects that all client connections share: the active configuration, and the way to refuse a connection."""

from __future__ import annotations

import logging

import attrs

from meshd.errors import Denied
from meshd.net.abc import Connection
from meshd.net.address import Address
from meshd.protocol.snapshot.listener import Listener
from meshd.proxy.config import CompiledSnapshot
from meshd.proxy.dependencies import EngineDependencies
from meshd.proxy.downstream.admission import ConnectionAcceptor, ConnectionLimits
from meshd.proxy.downstream.callers import RefusedCallers
from meshd.proxy.downstream.refusals import record_connection, unmatched_connection_info
from meshd.proxy.downstream.tcp import TcpConnection
from meshd.proxy.runtime import Runtime
from meshd.proxy.upstream.clusters import Upstreams
from meshd.request.exchange import ConnectionInfo, Denial

_log = logging.getLogger(__name__)


_RECORDED_REASONS = frozenset(("denied", "no_filter_chain"))
"""Reasons that always create a record, as in Envoy. Scanners cause the other reasons thousands of times; these create a
record only when the log reports them."""


def log_refused(
    deps: EngineDependencies, listener: str, reason: str, peer: Address, detail: str, *, caller: str = ""
) -> bool:
    """Log a refused connection. Returns False if the rate limit has dropped the message."""
    kind = {"listener": listener, "reason": reason}
    extra = {"peer": str(peer), "detail": detail}
    if caller:
        extra["caller"] = caller
    return deps.log_limit.log(_log, logging.INFO, "connection refused", kind=kind, extra=extra)


@attrs.define(eq=False)
class AdmittedConnection:
    """An open connection, and the specifications of the connection filters that have last accepted it."""

    connection: Connection
    info: ConnectionInfo
    filters: tuple[object, ...]
    tcp: TcpConnection | None = None


class DownstreamContext:
    """Created by the engine for its acceptors and their connections."""

    __slots__ = (
        "_config",
        "_denying",
        "admission",
        "admitted",
        "connections",
        "counters",
        "deps",
        "refused_callers",
        "runtime",
        "upstreams",
    )

    def __init__(self, deps: EngineDependencies, runtime: Runtime, upstreams: Upstreams) -> None:
        counters = runtime.counters
        self.deps = deps
        self.runtime = runtime
        self.upstreams = upstreams
        self.counters = counters
        self.admission = ConnectionLimits(
            deps.limits,
            deps.others,
            on_refused=lambda listener, reason: counters.refused.labels(listener, reason).inc(),
            on_evicted=counters.evicted.inc,
        )
        self.admitted: dict[Connection, AdmittedConnection] = {}
        """The task of each connection adds and removes its entry. ``review.py`` reads them."""
        self.connections: dict[Connection, tuple[ConnectionAcceptor, float]] = {}
        """All connections, also before their handshake, the oldest first, each with its acceptor and start time."""
        self.refused_callers = RefusedCallers(deps.timers, deps.report_problem)
        self._denying: dict[str, Listener] = {}
        """The listeners at which ``refused_callers`` has counted denials, by name."""
        self._config: CompiledSnapshot | None = None

    @property
    def has_config(self) -> bool:
        """False until the first commit. There is no listener before it, so connections need not ask."""
        return self._config is not None

    @property
    def config(self) -> CompiledSnapshot:
        """The active configuration. A request or a new connection reads it once, and uses that value until its end."""
        assert self._config is not None
        return self._config

    def activate(self, config: CompiledSnapshot) -> None:
        """Make this the active configuration. Only the engine calls it."""
        self._config = config
        listeners = config.listeners
        if any(name not in listeners or listeners[name].listener != old for name, old in self._denying.items()):
            self._denying.clear()
            self.refused_callers.forget_denied()

    def drain_timeout(self) -> float:
        """Seconds until the connections end that the active configuration no longer accepts."""
        return self.config.snapshot.drain_timeout(self.deps.limits.drain_timeout, stopping=False)

    def count_denial(self, listener: str, info: ConnectionInfo, denial: Denial) -> None:
        """Count a new connection that a filter has refused, until the filters of its listener change."""
        if not info.is_intercept and (compiled := self.config.listeners.get(listener)) is not None:
            self._denying[listener] = compiled.listener
            self.refused_callers.add_denied(info, denial)

    def refuse(
        self,
        connection: Connection,
        listener: str,
        reason: str,
        detail: str | Denial,
        info: ConnectionInfo | None = None,
    ) -> None:
        """Reset a connection that must not be served.

        Args:
            connection: The connection.
            listener: The name of the listener that accepted it.
            reason: A short category for the metric.
            detail: The explanation for the log, or the refusal of a filter.
            info: The description of the connection, if a filter chain was found.
        """
        self.counters.refused.labels(listener, reason).inc()
        self.log_refusal(connection, listener, reason, detail, info)
        connection.abort(Denied(str(detail)))

    def log_refusal(
        self,
        connection: Connection,
        listener: str,
        reason: str,
        detail: str | Denial,
        info: ConnectionInfo | None = None,
    ) -> None:
        """Log and record a refusal, without counting it. The arguments are those of ``refuse``."""
        caller = info.principal if info else ""
        logged = log_refused(self.deps, listener, reason, connection.peer, str(detail), caller=caller)
        if logged or reason in _RECORDED_REASONS:
            info = info or unmatched_connection_info(connection, listener, self.config)
            record_connection(self.runtime, self.config, info, reason, detail)
