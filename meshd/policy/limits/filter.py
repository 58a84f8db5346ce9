"""The rate limit filter: it refuses requests that exceed a limit. Pure.

A limit of N requests per unit with a burst of B allows at most N * t + B requests in any t units. The time of a
request is the arrival of its head. ``rules.py`` finds the limits for a request and the remaining
number. This module allows or refuses the request.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from meshd.errors import ResponseFlag
from meshd.net.http.headers import ResponseHead
from meshd.policy.context import FilterContext
from meshd.policy.limits.index import compile_limit_selector
from meshd.policy.limits.metrics import (
    dry_run_requests_counter,
    local_limit_counters,
    policy_name,
    rate_limited_requests_counter,
)
from meshd.policy.limits.rules import CompiledLimit, Limits, compile_limits, dry_run_log_metadata, seconds_to_wait
from meshd.protocol.snapshot.filters import RateLimits
from meshd.protocol.snapshot.matches import Recorder
from meshd.request.exchange import Exchange, ReadsResponse, Reply
from meshd.telemetry.metrics.prometheus import Registry

RESOURCE_EXHAUSTED: Final = 8
"""The gRPC status. The usual status for 429 is UNAVAILABLE, and clients would retry it."""
NO_RETRY_HEADER: Final = (b"x-envoy-ratelimited", b"true")
"""Prevents a retry by the caller's proxy."""
ENVOY_NAME: Final = "envoy.filters.http.local_ratelimit"
"""The key in the exchange's metadata between request and response. The access log can show it, too."""


class RateLimiter:
    """The head filter with all rate limits of a proxy."""

    __slots__ = ("_adds_headers", "_compiled_limits", "_counters", "_dry_run", "_limits", "_refused", "decides_only")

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
            self._dry_run = DryRunLimits((each for each in compiled_limits if each.limit.dry_run), context.registry)
        self._refused = rate_limited_requests_counter(context.registry)
        self._counters = local_limit_counters(context.registry)

    def request(self, exchange: Exchange) -> Reply | None:
        """Refuse the request with 429 if a limit is reached."""
        reached = self._limits.admit(exchange)
        if self._adds_headers:
            exchange.set_state(ReadsResponse())
            _record_lowest_remaining(exchange, self._limits.matching(exchange))
        is_limited = reached is not None or (self._dry_run is not None and self._dry_run.evaluate(exchange))
        self._counters["enabled"].labels().value += 1
        self._counters["rate_limited" if is_limited else "ok"].labels().value += 1
        return None if reached is None else self._refuse(*reached)

    def _refuse(self, compiled: CompiledLimit, left: float) -> Reply:
        resource = compiled.limit.resource
        self._refused.labels(policy_name(resource)).inc()
        self._counters["enforced"].labels().inc()
        retry_after = max(1, seconds_to_wait(compiled.counter, left))
        return Reply(
            429,
            b"local_rate_limited",
            headers=((b"retry-after", b"%d" % retry_after), NO_RETRY_HEADER),
            flags=(ResponseFlag.RATE_LIMITED,),
            detail="local_rate_limited",
            reason=f"{resource} allows {compiled}; the next request is possible in {retry_after} s",
            grpc_status=RESOURCE_EXHAUSTED,
        )

    def response(self, exchange: Exchange, response: ResponseHead) -> None:
        """Add the headers ``x-ratelimit-*``, if configured. They replace those of another proxy or the application."""
        if self._adds_headers:
            values = exchange.metadata.get(ENVOY_NAME, {})
            for name in ("limit", "remaining", "reset"):
                if name in values:
                    response.headers.set(b"x-ratelimit-%b" % name.encode(), b"%d" % values[name])

    def explain(self, exchange: Exchange, record: Recorder) -> Reply | None:
        """Report every limit that applies to the request. It is unknown whether a limit is reached."""
        for compiled in self._compiled_limits:
            compiled.explain(exchange, record)
        return None


def _record_lowest_remaining(exchange: Exchange, matching: Iterable[tuple[CompiledLimit, float]]) -> None:
    """Remember the limit with the smallest remaining number, among those with the headers ``x-ratelimit-*``.

    The values are the burst, the remaining number, and the seconds until the next request is possible (0 if it is
    possible now). Source: Envoy's ``source/extensions/filters/{http/local_ratelimit,common/local_ratelimit}`` with
    ``enable_x_ratelimit_headers: DRAFT_VERSION_03``.
    """
    candidates = [(left, compiled) for compiled, left in matching if compiled.limit.adds_headers]
    if candidates:
        left, compiled = min(candidates, key=lambda each: each[0])
        reset = seconds_to_wait(compiled.counter, left)
        exchange.note({ENVOY_NAME: {"limit": compiled.limit.burst, "remaining": int(left), "reset": reset}})


class DryRunLimits:
    """All limits of a proxy in dry run (istio.io/dry-run): they count requests and refuse none."""

    def __init__(self, compiled_limits: Iterable[CompiledLimit], registry: Registry) -> None:
        # Each resource is evaluated alone, because the dry run of one can end before that of the others.
        by_policy: dict[str, list[CompiledLimit]] = {}
        for compiled in compiled_limits:
            by_policy.setdefault(policy_name(compiled.limit.resource), []).append(compiled)
        self._by_policy = {name: Limits(limits) for name, limits in by_policy.items()}
        self._select = compile_limit_selector(
            (name, each.limit.only, each.rule) for name, limits in by_policy.items() for each in limits
        )
        self._counted = dry_run_requests_counter(registry)

    def evaluate(self, exchange: Exchange) -> bool:
        """Count and log a request that no active limit refuses. Returns whether one in dry run would refuse it."""
        refusing = []
        for name in dict.fromkeys(self._select(exchange)):
            reached = self._by_policy[name].admit(exchange) is not None
            self._counted.labels(name, "denied" if reached else "allowed").inc()
            if reached:
                refusing.append(name)
        exchange.note({ENVOY_NAME: dry_run_log_metadata(refusing)})
        return bool(refusing)
