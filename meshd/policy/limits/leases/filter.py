"""A filter that delays a request until its proxy has a lease for the shared rate limits."""

from __future__ import annotations

from meshd.exchange import Exchange, Next, Response
from meshd.policy.context import FilterContext
from meshd.policy.limits.leases.client import SharedCounter, open_shared_counter
from meshd.policy.limits.rules import CompiledLimit
from meshd.protocol.snapshot.filters import RateLimits


class SharedLimits:
    """Comes directly before the ``RateLimiter``, which never waits."""

    __slots__ = ("_meters",)

    def __init__(self, specification: RateLimits, context: FilterContext) -> None:
        """Find the existing leases of this process, or start without any.

        Raises:
            ConfigError: as ``CompiledLimit``.
        """
        rooms = ((limit, open_shared_counter(limit, context)) for limit in specification.limits if limit.shared)
        self._meters: tuple[tuple[CompiledLimit, SharedCounter], ...] = tuple(
            (CompiledLimit(limit, room), room) for limit, room in rooms
        )

    async def __call__(self, exchange: Exchange, next: Next) -> Response:
        for meter, room in self._meters:
            if meter.rule is None or meter.rule.test(exchange):
                await room.know(meter.key(exchange), exchange)
        return await next(exchange)
