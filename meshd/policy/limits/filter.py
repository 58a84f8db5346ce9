"""The rate limit filter: it refuses requests that exceed a limit. Pure.

A limit of N requests per unit with a burst of B allows at most N * t + B requests in any t units. The time of a
request is the arrival of its head. ``rules.py`` finds the limits for a request and the remaining
number. This module allows or refuses the request.
"""

from __future__ import annotations

import math
from typing import Final

from meshd.errors import ResponseFlag
from meshd.exchange import Exchange, Reply
from meshd.net.http.headers import ResponseHead
from meshd.policy.context import FilterContext
from meshd.policy.limits.attributes import reader_of
from meshd.policy.limits.rules import CompiledLimit, Limits, compile_limits, policy_name, rate_limited_requests_counter
from meshd.protocol.snapshot.filters import RateLimits
from meshd.protocol.snapshot.matches import Recorder

__all__ = ["RESOURCE_EXHAUSTED", "RateLimiter", "reader_of"]

RESOURCE_EXHAUSTED: Final = 8
"""The gRPC status. The usual status for 429 is UNAVAILABLE, and clients would retry it."""


class RateLimiter:
    """The head filter with all rate limits of a proxy."""

    __slots__ = ("_limits", "_meters", "_refused", "_told", "_trial", "decides_only")

    def __init__(self, specification: RateLimits, context: FilterContext) -> None:
        """Find the existing counters, or start with empty ones.

        Raises:
            ConfigError: requests do not have one of the attributes.
        """
        meters = self._meters = compile_limits(specification.limits, context)
        self._limits = Limits(each for each in meters if not each.limit.dry_run)
        self._told = any(each.limit.told for each in meters)
        self.decides_only = not self._told
        self._trial = None
        if any(each.limit.dry_run for each in meters):
            # Only few proxies have limits in dry run.
            from meshd.policy.limits.dry_run import DryRunLimits

            self._trial = DryRunLimits((each for each in meters if each.limit.dry_run), context.registry)
        self._refused = rate_limited_requests_counter(context.registry)

    def request(self, exchange: Exchange) -> Reply | None:
        """Refuse the request with 429 if a limit is reached."""
        full = self._limits.admit(exchange)
        if self._told:
            from meshd.policy.limits.headers import record_lowest_remaining

            record_lowest_remaining(exchange, self._limits.concerning(exchange))
        if full is not None:
            return self._refuse(*full)
        if self._trial is not None:
            self._trial.judge(exchange)
        return None

    def _refuse(self, meter: CompiledLimit, left: float) -> Reply:
        resource = meter.limit.resource
        self._refused.labels(policy_name(resource)).inc()
        after = max(1, math.ceil(round(meter.room.wait(left), 3)))
        return Reply(
            429,
            b"local_rate_limited",
            # The second header prevents a retry by the caller's proxy.
            headers=((b"retry-after", b"%d" % after), (b"x-envoy-ratelimited", b"true")),
            flags=(ResponseFlag.RATE_LIMITED,),
            detail="local_rate_limited",
            reason=f"{resource} allows {meter}; the next request is possible in {after} s",
            grpc_status=RESOURCE_EXHAUSTED,
        )

    def response(self, exchange: Exchange, response: ResponseHead) -> None:
        """Add the remaining number to the response, if configured."""
        if self._told:
            from meshd.policy.limits.headers import add_headers

            add_headers(exchange, response)

    def explain(self, exchange: Exchange, record: Recorder) -> Reply | None:
        """Report every limit that applies to the request. It is unknown whether a limit is reached."""
        for meter in self._meters:
            meter.explain(exchange, record)
        return None
