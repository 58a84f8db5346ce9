"""Tells the calls that fail on a sidecar's own tunnel from those that a service fails. Pure."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

import attrs

from meshd.protocol.messages.graph import WITHOUT_RESPONSE
from meshd.protocol.snapshot.matches import Direction
from meshd.request.exchange import Exchange
from meshd.telemetry.metrics.prometheus import Counter, Registry
from meshd.telemetry.observers import Observe, Observers

NOTICE_TIME: Final = 1.5
"""Seconds after which a sidecar notices an outage: the time between two pings, and half of it for the response."""
_REASON: Final = "the tunnel of this sidecar is down"


@attrs.frozen(eq=False)
class OwnPath:
    """The way from a sidecar to its gateways. Calls to hosts outside the mesh usually take the same line."""

    is_down: Callable[[], bool]
    """Whether it fails now, or has failed a moment ago."""
    _failed_calls: Counter

    @classmethod
    def of(cls, is_down: Callable[[], bool], registry: Registry) -> OwnPath:
        """A path with its metric."""
        text = "Calls that have failed while the sidecar's tunnel was down. Istio's metrics leave them out."
        return cls(is_down, registry.counter("meshd_tunnel_failed_calls_total", text).labels())

    def has_failed(self, exchange: Exchange) -> bool:
        """Whether a call that has just ended counts against this path, and not against its service."""
        is_outbound = exchange.connection.direction is Direction.OUTBOUND
        return is_outbound and not WITHOUT_RESPONSE.isdisjoint(exchange.flags) and self.is_down()

    def divert(self, observers: Observers) -> Observers:
        """Observers of which only the logs get such calls, as they do with those of developers."""
        logs = observers.for_developers
        assert logs is not None
        return attrs.evolve(
            observers,
            request=partial(self._observe, observers.request, logs.request),
            connection=partial(self._observe, observers.connection, logs.connection),
        )

    def _observe(self, observe: Observe, log: Observe, exchange: Exchange, now: float) -> None:
        if not self.has_failed(exchange):
            observe(exchange, now)
            return
        self._failed_calls.inc()
        exchange.reason = f"{_REASON}: {exchange.reason}" if exchange.reason else _REASON
        log(exchange, now)
