"""The separate metrics of routes that set statPrefix, with the names that Envoy's metrics have in Prometheus.

These metrics count requests that were sent to a server. They exist only when a route configures them.

Source: Envoy's "Virtual cluster/Route statistics" (``vhost.<virtual host>.route.<prefix>``).
"""

from __future__ import annotations

from typing import Final

from meshd.errors import ResponseFlag
from meshd.request.exchange import Exchange
from meshd.telemetry.observers import Observe, ObserverContext

_ROUTE: Final = ("envoy_virtual_host", "envoy_route")
_PREFIX: Final = "envoy_vhost_route_upstream_rq"


def count_routes(context: ObserverContext) -> Observe:
    """The observer that counts the requests of routes with a ``stat_prefix``."""
    registry = context.registry
    classes = registry.counter(f"{_PREFIX}_xx", "Responses by class.", (*_ROUTE, "envoy_response_code_class"))
    codes = registry.counter(_PREFIX, "Responses by status.", (*_ROUTE, "envoy_response_code"))
    total = registry.counter(f"{_PREFIX}_total", "Attempts, including retries.", _ROUTE)
    retries = registry.counter(f"{_PREFIX}_retry", "Retries.", _ROUTE)
    timeouts = registry.counter(f"{_PREFIX}_timeout", "Requests that reached a timeout.", _ROUTE)
    times = registry.histogram(f"{_PREFIX}_time", "Milliseconds from the request to the end of the response.", _ROUTE)

    def observe(exchange: Exchange, now: float) -> None:
        route = exchange.route
        if route is None or not route.stat_prefix or not exchange.attempts:
            return
        labels = (exchange.virtual_host, route.stat_prefix)
        total.labels(*labels).inc(exchange.attempts)
        if exchange.attempts > 1:
            retries.labels(*labels).inc(exchange.attempts - 1)
        if ResponseFlag.UPSTREAM_TIMEOUT in exchange.flags:
            timeouts.labels(*labels).inc()
        if exchange.status:
            classes.labels(*labels, str(exchange.status // 100)).inc()
            codes.labels(*labels, str(exchange.status)).inc()
            times.labels(*labels).observe((now - exchange.started) * 1000.0)

    return observe
