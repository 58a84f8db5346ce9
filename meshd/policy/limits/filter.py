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
from meshd.policy.limits.rules import CompiledLimit, Limits, compile_limits, policy_name, rate_limited_requests_counter
from meshd.protocol.snapshot.filters import RateLimits
from meshd.protocol.snapshot.matches import Recorder

RESOURCE_EXHAUSTED: Final = 8
"""The gRPC status. The usual status for 429 is UNAVAILABLE, and clients would retry it."""


class RateLimiter:
    """The head filter with all rate limits of a proxy."""

    __slots__ = ("_adds_headers", "_compiled_limits", "_dry_run", "_limits", "_refused", "decides_only")

    def __init__(self, specification: RateLimits, context: FilterContext) -> None:
        """Find the existing counters, or start with empty ones.

        Raises:
            ConfigError: requests do not have one of the attributes.
        """
        compiled_limits = self._compiled_limits = compile_limits(specification.limits, context)
        self._limits = Limits(each for each in compiled_limits if not each.limit.dry_run)
        self._adds_headers = any(each.limit.adds_headers for each in compiled_limits)
        self.decides_only = not self._adds_headers
        self._dry_run = None
        if any(each.limit.dry_run for each in compiled_limits):
            # Only few proxies have limits in dry run.
            from meshd.policy.limits.dry_run import DryRunLimits

            self._dry_run = DryRunLimits((each for each in compiled_limits if each.limit.dry_run), context.registry)
        self._refused = rate_limited_requests_counter(context.registry)

    def request(self, exchange: Exchange) -> Reply | None:
        """Refuse the request with 429 if a limit is reached."""
        full = self._limits.admit(exchange)
        if self._adds_headers:
            from meshd.policy.limits.headers import record_lowest_remaining

            record_lowest_remaining(exchange, self._limits.matching(exchange))
        if full is not None:
            return self._refuse(*full)
        if self._dry_run is not None:
            self._dry_run.evaluate(exchange)
        return None

    def _refuse(self, compiled: CompiledLimit, left: float) -> Reply:
        resource = compiled.limit.resource
        self._refused.labels(policy_name(resource)).inc()
        after = max(1, math.ceil(round(compiled.counter.wait(left), 3)))
        return Reply(
            429,
            b"local_rate_limited",
            # The second header prevents a retry by the caller's proxy.
            headers=((b"retry-after", b"%d" % after), (b"x-envoy-ratelimited", b"true")),
            flags=(ResponseFlag.RATE_LIMITED,),
            detail="local_rate_limited",
            reason=f"{resource} allows {compiled}; the next request is possible in {after} s",
            grpc_status=RESOURCE_EXHAUSTED,
        )

    def response(self, exchange: Exchange, response: ResponseHead) -> None:
        """Add the remaining number to the response, if configured."""
        if self._adds_headers:
            from meshd.policy.limits.headers import add_headers

            add_headers(exchange, response)

    def explain(self, exchange: Exchange, record: Recorder) -> Reply | None:
        """Report every limit that applies to the request. It is unknown whether a limit is reached."""
        for compiled in self._compiled_limits:
            compiled.explain(exchange, record)
        return None
