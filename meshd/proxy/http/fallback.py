"""Sends the requests of a route to another destination while its last one has no endpoints (``Forward.fallback``)."""

from __future__ import annotations

from collections.abc import Awaitable
from functools import lru_cache

import attrs

from meshd.protocol.snapshot.route import Forward, Route, VirtualHost
from meshd.proxy.http.request import ProxyExchange
from meshd.proxy.http.router import RouteEntry
from meshd.request.exchange import Exchange, Next, Response


def with_fallback(route: Route, action: Forward, forward: Next) -> Next:
    """The last step of such a route."""
    assert action.fallback is not None
    cluster = action.clusters[-1].cluster
    fallback_route = attrs.evolve(route, action=attrs.evolve(action, clusters=(action.fallback,), fallback=None))

    @lru_cache(maxsize=1)
    def instead_of(entry: RouteEntry) -> RouteEntry:
        return RouteEntry(VirtualHost(entry.virtual_host, (), (), service=entry.service), fallback_route)

    def send(exchange: Exchange) -> Awaitable[Response]:
        assert isinstance(exchange, ProxyExchange)
        entry, upstream = exchange.entry, exchange.config.upstream(cluster)
        if entry is not None and (upstream is None or (upstream.known and not upstream.hosts)):
            exchange.entry = instead_of(entry)
            exchange.entry.plan = entry.plan
        return forward(exchange)

    return send
