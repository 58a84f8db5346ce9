"""Keeps the connections of each filter chain, and drains those of removed chains.

A chain is identified by its name and its kind (its TLS settings, and TCP or HTTP), because several chains of a port
share a name. For example, when mutual TLS becomes mandatory, the plaintext chain disappears, and its connections must
end.

When a removed chain drains, an HTTP connection may send one more request, as in Envoy; the response announces the end
of the connection. So no connection closes while a request is on its way. At the end of the drain time, idle HTTP
connections are closed and TCP connections are reset. A request whose head is still incomplete is not served.
"""

from __future__ import annotations

import math
from collections.abc import Callable

import attrs
import trio

from meshd.net.http.handler import IDLE_GRACE, Drain
from meshd.net.http.limits import HttpLimits
from meshd.net.timers import Timers
from meshd.protocol.snapshot.listener import DownstreamTls, FilterChain, HttpManager
from meshd.protocol.snapshot.names import (
    PASSTHROUGH,
    PASSTHROUGH_CHAIN,
    VIRTUAL_OUTBOUND,
)
from meshd.proxy.config import CompiledListener, CompiledSnapshot


class FilterChainConnections:
    """The state that the connections of one chain share. Created by the acceptor for the first one.

    Args:
        listener: The name of the listener.
        chain: The filter chain.
        captured: The connections were captured, and this listener is not the one of the acceptor.
    """

    def __init__(self, listener: str, chain: FilterChain, *, captured: bool = False) -> None:
        self.listener = listener
        self.chain = chain
        self.captured = captured
        self.drain = Drain()
        """The drain of its HTTP connections."""
        self.tcp_scopes: set[trio.CancelScope] = set()
        self.deadline = math.inf
        """When its TCP connections end."""
        self.config: CompiledSnapshot | None = None
        """The last configuration that has this chain, if there was a change since the first connection."""
        self.on_change: set[Callable[[], None]] = set()
        """Called with each new configuration."""
        self._limits: tuple[HttpManager, HttpLimits] | None = None

    def limits(self, settings: HttpManager, limits: HttpLimits) -> HttpLimits:
        """The limits of the process, combined with the present settings of this chain."""
        if self._limits is None or self._limits[0] is not settings:
            self._limits = (settings, _combine_limits(settings, limits))
        return self._limits[1]

    def last_config(self) -> CompiledSnapshot | None:
        return self.config

    def is_configured(self, listener: CompiledListener | None) -> bool:
        """Whether a configuration still has this chain."""
        if listener is None or listener.listener.name != self.listener:
            return False
        present = listener.chains.get(self.chain.kind)
        return present is not None and _comparable(present.chain.tls) == _comparable(self.chain.tls)

    def outlives_listener(self, config: CompiledSnapshot) -> bool:
        """Whether this chain of a port has connections to unknown hosts, which a configuration still allows.

        The chain goes with the last service of its port, and these connections have nothing to do with that service.
        """
        outbound = config.listeners.get(VIRTUAL_OUTBOUND)
        fallback = outbound.listener.default_chain if outbound is not None else None
        if not (self.captured and self.listener.startswith("0.0.0.0_")) or fallback is None or fallback.tcp is None:
            return False
        if self.chain.http is not None:
            return fallback.tcp.clusters == ((PASSTHROUGH, 1),)
        return self.chain.name == PASSTHROUGH_CHAIN and self.chain.tcp == fallback.tcp

    def end_by(self, timers: Timers, deadline: float) -> None:
        """End the connections by ``deadline`` (trio's clock). Running HTTP exchanges may finish."""
        timers.at(deadline - IDLE_GRACE, self.drain.begin)
        timers.at(deadline + IDLE_GRACE, self.drain.expire)
        self.deadline = deadline
        for scope in self.tcp_scopes:
            scope.deadline = min(scope.deadline, deadline)


class ActiveFilterChains:
    """The chains of one acceptor that have had connections."""

    def __init__(self, drain: Drain) -> None:
        """``drain``: the drain of the acceptor. When it begins, all chains drain."""
        self._drain = drain
        # The chains are also kept by the identity of the snapshot's chain, because the hash of TLS settings is slow. An
        # entry there contains this chain, so that no other object gets its identity.
        self._chains: dict[tuple[str, str, DownstreamTls | None, int], FilterChainConnections] = {}
        self._by_identity: dict[tuple[str, int], tuple[FilterChain, FilterChainConnections]] = {}
        self._outliving: list[FilterChainConnections] = []
        self._limit_changes = 0
        """Part of the keys, so that new connections do not drain with those that have older limits."""

    def of(self, listener: str, chain: FilterChain, *, captured: bool = False) -> FilterChainConnections:
        """The shared state for a new connection of this chain."""
        captured_listener = listener if captured else ""
        entry = self._by_identity.get((captured_listener, id(chain)))
        if entry is not None:
            return entry[1]
        key = (captured_listener, chain.kind, chain.tls, self._limit_changes)
        connections = self._chains.get(key)
        if connections is None:
            connections = FilterChainConnections(listener, chain, captured=captured)
            self._chains[key] = connections
            connections.drain.follow(self._drain)
        self._by_identity[captured_listener, id(chain)] = (chain, connections)
        return connections

    def captured(self) -> list[tuple[str, FilterChain]]:
        """The chains that have captured connections now, each with the name of its listener."""
        used = (each for each in self._chains.values() if each.tcp_scopes or each.drain.connections)
        return [(each.listener, each.chain) for each in used if each.captured]

    def renew_http(self, timers: Timers, deadline: float) -> None:
        """An HTTP connection keeps the limits of its start, so let each end after its running exchanges."""
        self._limit_changes += 1
        self._by_identity.clear()
        for connections in self._chains.values():
            connections.drain.announce()
            timers.at(deadline - IDLE_GRACE, connections.drain.begin)

    def adopt(self, config: CompiledSnapshot, listener_name: str, timers: Timers, deadline: float) -> None:
        """Apply a new configuration: end the connections of chains that it no longer has.

        Args:
            config: The new configuration.
            listener_name: The name of the acceptor's listener.
            timers: Runs functions later.
            deadline: The end of the drain on trio's clock.
        """
        self._by_identity.clear()
        removed = self._outliving
        self._outliving = []
        for key, connections in list(self._chains.items()):
            for callback in connections.on_change:
                callback()
            listener = config.listeners.get(connections.listener if connections.captured else listener_name)
            if connections.is_configured(listener):
                connections.config = config
            else:
                removed.append(self._chains.pop(key))
        for connections in removed:
            if (connections.tcp_scopes or connections.drain.connections) and connections.outlives_listener(config):
                # Further requests would get old routes, so an HTTP connection ends after its running ones.
                timers.at(deadline - IDLE_GRACE, connections.drain.begin)
                self._outliving.append(connections)
            else:
                self._drain.forget(connections.drain)
                connections.end_by(timers, deadline)


def _comparable(tls: DownstreamTls | None) -> DownstreamTls | None:
    """The first revocation list in a CA's Secret must end only the revoked clients (``certificates.py``)."""
    if tls is not None and tls.revocations and tls.revocations == tls.validation:
        return attrs.evolve(tls, revocations="")
    return tls


def _combine_limits(http: HttpManager, limits: HttpLimits) -> HttpLimits:
    combined = attrs.evolve(
        limits,
        idle_timeout=min(http.idle_timeout or math.inf, limits.idle_timeout or math.inf),
        header_timeout=http.request_headers_timeout or limits.header_timeout,
        # In Istio, 0 means "off". The limit of the process then still ends inactive streams.
        stream_idle_timeout=http.stream_idle_timeout or limits.stream_idle_timeout,
    )
    configured = {} if http.limits is None else attrs.asdict(http.limits)
    overrides = {name: value for name, value in configured.items() if value is not None}
    overrides.pop("connection_age", None)
    if "max_head" in overrides:
        # Envoy limits only the whole head.
        overrides["max_uri"] = overrides["max_head"]
    for name in ("idle_timeout", "header_timeout"):
        if overrides.get(name) == 0:
            overrides[name] = math.inf
    if http.request_timeout:
        overrides["header_timeout"] = min(
            overrides.get("header_timeout", combined.header_timeout), http.request_timeout
        )
    return attrs.evolve(combined, **overrides)
