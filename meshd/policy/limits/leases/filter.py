"""A filter that delays a request until its proxy has a lease for the shared rate limits."""

from __future__ import annotations

from meshd.policy.context import FilterContext
from meshd.policy.limits.index import compile_limit_selector
from meshd.policy.limits.leases.client import open_shared_counter, wait_for_leases
from meshd.policy.limits.rules import CompiledLimit
from meshd.protocol.snapshot.filters import RateLimits
from meshd.request.exchange import Exchange, Next, Response


class SharedLimits:
    """Comes directly before the ``RateLimiter``, which never waits."""

    __slots__ = ("_select",)

    def __init__(self, specification: RateLimits, context: FilterContext) -> None:
        """Find the existing leases of this process, or start without any.

        Raises:
            ConfigError: as ``CompiledLimit``.
        """
        counters = ((limit, open_shared_counter(limit, context)) for limit in specification.limits if limit.shared)
        limits = ((CompiledLimit(limit, counter), counter) for limit, counter in counters)
        self._select = compile_limit_selector(
            ((each.key, counter), each.limit.only, each.rule) for each, counter in limits
        )

    async def __call__(self, exchange: Exchange, next: Next) -> Response:
        demands = (counter.demand(key_of(exchange), exchange) for key_of, counter in self._select(exchange))
        await wait_for_leases(demands, exchange)
        return await next(exchange)
