"""The objects that all client connections share: the active configuration, and the way to refuse a connection.

The active configuration is the last committed one. During an overload it is a variant of it: every HTTP chain responds
with 503 (flag OM) and closes the connection, and TCP connections are refused.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping

import attrs

from meshd.errors import Denied, ResponseFlag
from meshd.net.abc import Connection
from meshd.proxy.config import CompiledFilterChain, CompiledListener, CompiledSnapshot
from meshd.proxy.dependencies import ProxyDependencies
from meshd.proxy.downstream.strict import RefusedCallers
from meshd.proxy.http.logins import Logins
from meshd.proxy.http.replies import local_response
from meshd.proxy.http.request import ProxyExchange
from meshd.proxy.limits import ConnectionLimits
from meshd.proxy.metrics import ProxyCounters
from meshd.request.exchange import ConnectionInfo, Denial, Exchange, Reply, Response

_log = logging.getLogger(__name__)


OVERLOADED = Reply(
    503,
    b"overloaded",
    headers=((b"retry-after", b"1"),),
    flags=(ResponseFlag.OVERLOAD_MANAGER,),
    detail="overload",
    reason="the proxy has not enough memory and refuses requests until some is free again: give it more memory, or raise"
    " --limit memory",
)


class ActiveConfiguration:
    """Created and changed by the engine; read by its connections.

    Code that starts an exchange or a connection reads ``current`` once, and uses this value until the end.
    """

    __slots__ = ("_counters", "committed", "current", "logins", "refusing")

    current: CompiledSnapshot
    """The current configuration. It is not used before the first configuration is committed."""

    def __init__(self, counters: ProxyCounters) -> None:
        self._counters = counters
        self.committed: CompiledSnapshot | None = None
        self.refusing = False
        self.logins = Logins()
        """All configurations share them, because a login lasts as long as its connection."""

    def adopt(self, config: CompiledSnapshot) -> None:
        """Make this the current configuration."""
        self.committed = config
        config.logins = self.logins
        if self.refusing:
            config = attrs.evolve(config, listeners=_RefusingListeners(config.listeners, self._counters))
        self.current = config

    def refuse(self, *, active: bool) -> None:
        """Start or stop refusing requests."""
        self.refusing = active
        self._counters.overload.set(1 if active else 0)
        if self.committed is not None:
            self.adopt(self.committed)


class _RefusingListeners(Mapping[str, CompiledListener]):
    """The variants of listeners, also of those that are loaded from packs later."""

    def __init__(self, listeners: Mapping[str, CompiledListener], counters: ProxyCounters) -> None:
        self._listeners = listeners
        self._counters = counters
        self._variants = {name: (each, _refusing_listener(each, counters)) for name, each in listeners.items()}

    def __getitem__(self, name: str) -> CompiledListener:
        listener = self._listeners[name]
        if name not in self._variants or self._variants[name][0] is not listener:
            self._variants[name] = (listener, _refusing_listener(listener, self._counters))
        return self._variants[name][1]

    def __iter__(self) -> Iterator[str]:
        return iter(self._listeners)

    def __len__(self) -> int:
        return len(self._listeners)


def _refusing_listener(listener: CompiledListener, counters: ProxyCounters) -> CompiledListener:
    count = counters.overloaded.labels(listener.listener.name).inc

    async def refuse(exchange: Exchange) -> Response:
        assert isinstance(exchange, ProxyExchange)
        count()
        exchange.stream.close_after()
        response = local_response(exchange, OVERLOADED)
        if exchange.manager.error_pages is not None:
            exchange.manager.error_pages.show(exchange, response)
        return response

    def variant(chain: CompiledFilterChain) -> CompiledFilterChain:
        if chain.manager is None:
            return chain
        return attrs.evolve(chain, manager=attrs.evolve(chain.manager, select=lambda _: OVERLOADED, run=refuse))

    chains_by_id = {key: variant(chain) for key, chain in listener.chains_by_id.items()}
    chains = {key: chains_by_id[id(chain.chain)] for key, chain in listener.chains.items()}
    return attrs.evolve(listener, chains=chains, chains_by_id=chains_by_id)


_RECORDED_REASONS = frozenset(("denied", "no_filter_chain"))
"""Reasons that always create a record, as in Envoy. Scanners cause the other reasons thousands of times; these create a
record only when the log reports them."""


@attrs.define(eq=False)
class AdmittedConnection:
    """An open connection, and the specifications of the connection filters that have last accepted it."""

    connection: Connection
    info: ConnectionInfo
    filters: tuple[object, ...]


@attrs.frozen(eq=False)
class DownstreamContext:
    """Created by the engine for its acceptors."""

    deps: ProxyDependencies
    counters: ProxyCounters
    active_config: ActiveConfiguration
    admission: ConnectionLimits
    admitted: dict[Connection, AdmittedConnection] = attrs.Factory(dict)
    """The task of each connection adds and removes its entry. ``review.py`` reads them."""
    refused_callers: RefusedCallers = attrs.field(init=False)

    @refused_callers.default
    def _make_refused_callers(self) -> RefusedCallers:
        return RefusedCallers(self.deps.timers, self.deps.on_problem)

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
        logged = self.deps.log_limit.log(
            _log,
            logging.INFO,
            "connection refused",
            kind={"listener": listener, "reason": reason},
            extra={"peer": str(connection.peer), "detail": str(detail)},
        )
        if logged or reason in _RECORDED_REASONS:
            # Loaded here because most proxies refuse no connection.
            from meshd.proxy.downstream.refusals import record_connection, unmatched_connection_info

            config = self.active_config.current
            record_connection(info or unmatched_connection_info(connection, listener, config), config, reason, detail)
