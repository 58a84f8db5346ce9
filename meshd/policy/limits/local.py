"""The filter for Envoy's ``local_ratelimit``: token buckets that the descriptors of a request select. Pure.

It differs from the limits of a ``RateLimit``: a request takes its tokens one after the other, beginning with the
slowest bucket, and does not return them if a later bucket is empty.

Source: Envoy's ``source/extensions/filters/{http,common}/local_ratelimit``.
"""

from __future__ import annotations

from hashlib import blake2b

import attrs

from meshd.errors import ResponseFlag
from meshd.net.http.headers import ResponseHead
from meshd.policy.context import FilterContext, filter_step
from meshd.policy.faults import sampler
from meshd.policy.headers.edits import compile_request, compile_response
from meshd.policy.headers.mutations import compile_mutations, mutated_headers
from meshd.policy.limits.actions import ActionDescriptor, Entries, describe_entries
from meshd.policy.limits.filter import RESOURCE_EXHAUSTED
from meshd.policy.limits.metrics import local_limit_counters, policy_name, rate_limited_requests_counter
from meshd.policy.limits.rules import LimitCounter, counter_for, seconds_to_wait
from meshd.protocol.snapshot.filters import LocalRateLimit, RateLimit, TokenBucket
from meshd.protocol.snapshot.matches import Recorder
from meshd.request.exchange import Exchange, Reply
from meshd.text import format_count


@attrs.frozen(eq=False)
class _Bucket:
    settings: TokenBucket
    counter: LimitCounter

    def matches(self, entries: Entries) -> bool:
        expected = self.settings.entries
        return len(expected) == len(entries) and all(
            key == found[0] and value in ("", found[1]) for (key, value), found in zip(expected, entries, strict=True)
        )

    def __str__(self) -> str:
        settings = self.settings
        suffix = f" for {describe_entries(list(settings.entries))}" if settings.entries else ""
        requests = format_count(settings.tokens_per_fill, "request")
        return f"{requests} per {settings.seconds:g} s, {settings.max_tokens} at once{suffix}"


class _RateLimitHeaders(dict["LocalLimiter", tuple[int, int, int]]):
    """The state of a request: the values of the headers ``x-ratelimit-*`` of each filter."""

    __slots__ = ()


class LocalLimiter:
    """The head filter.

    Raises (when created):
        ConfigError: a header or a regular expression is invalid.
    """

    def __init__(self, specification: LocalRateLimit, context: FilterContext) -> None:
        self._specification = specification
        self.decides_only = not specification.adds_headers
        buckets = [_open_bucket(specification, each, context) for each in specification.buckets]
        self._default = next((each for each in buckets if not each.settings.entries), None)
        with_entries = [each for each in buckets if each.settings.entries]
        self._wildcards = [each for each in with_entries if not all(value for _, value in each.settings.entries)]
        self._exact = {each.settings.entries: each for each in with_entries}
        self._descriptors = tuple(map(ActionDescriptor, specification.actions)) if with_entries else ()
        self._enabled = sampler(specification.enabled, context.rng)
        self._enforced = sampler(specification.enforced, context.rng)
        self._mark_request = compile_mutations(specification.unenforced_headers, compile_request)
        self._mark_refusal = compile_mutations(specification.refusal_headers, compile_response)
        self._refused = rate_limited_requests_counter(context.registry)
        self._counters = local_limit_counters(context.registry)

    def request(self, exchange: Exchange) -> Reply | None:
        """Take the tokens for a request, and refuse it if a bucket is empty."""
        if not self._enabled():
            return None
        self._counters["enabled"].labels().inc()
        for position, (bucket, key) in enumerate(self._buckets_for(exchange)):
            left = bucket.counter.left(key, exchange)
            if left < 1.0:
                self._remember(exchange, bucket, left)
                return self._refuse(exchange, bucket)
            bucket.counter.take(key, exchange)
            if position == 0:
                self._remember(exchange, bucket, left - 1.0)
        self._counters["ok"].labels().inc()
        return None

    def _buckets_for(self, exchange: Exchange) -> list[tuple[_Bucket, bytes]]:
        """The buckets of a request in their order, each with the key of its counter."""
        buckets = []
        for descriptor in self._descriptors:
            entries = descriptor.read(exchange)
            bucket = self._exact.get(tuple(entries)) or next(
                (each for each in self._wildcards if each.matches(entries)), None
            )
            if bucket is not None:
                # Clients can choose the values, so the key is a hash.
                buckets.append((bucket, blake2b(describe_entries(entries).encode(), digest_size=16).digest()))
        buckets.sort(key=lambda each: each[0].settings.tokens_per_fill / each[0].settings.seconds)
        if self._default is not None and (self._specification.always_default or not buckets):
            buckets.append((self._default, b""))
        return buckets

    def _remember(self, exchange: Exchange, bucket: _Bucket, left: float) -> None:
        if self._specification.adds_headers:
            remaining = exchange.get_state(_RateLimitHeaders) or _RateLimitHeaders()
            remaining[self] = (bucket.settings.max_tokens, int(left), seconds_to_wait(bucket.counter, left))
            exchange.set_state(remaining)

    def _refuse(self, exchange: Exchange, bucket: _Bucket) -> Reply | None:
        specification = self._specification
        self._counters["rate_limited"].labels().inc()
        if not self._enforced():
            self._mark_request(exchange, exchange.request)
            return None
        self._refused.labels(policy_name(specification.resource)).inc()
        self._counters["enforced"].labels().inc()
        reply = Reply(
            specification.status,
            b"local_rate_limited",
            flags=(ResponseFlag.RATE_LIMITED,),
            detail="local_rate_limited",
            reason=f"{specification.resource} allows {bucket}",
            grpc_status=RESOURCE_EXHAUSTED if specification.resource_exhausted else -1,
        )
        reply.headers = mutated_headers(exchange, reply, self._mark_refusal)
        return reply

    def response(self, exchange: Exchange, response: ResponseHead) -> None:
        """Add the remaining number to the response, if configured."""
        values = (exchange.get_state(_RateLimitHeaders) or _RateLimitHeaders()).get(self)
        if values is not None:
            for name, value in zip((b"limit", b"remaining", b"reset"), values, strict=True):
                response.headers.add(b"x-ratelimit-" + name, b"%d" % value)

    def explain(self, exchange: Exchange, record: Recorder) -> Reply | None:
        """Report the buckets of the request. It is unknown whether one is empty."""
        specification = self._specification
        prefix = "" if specification.enforced.per_million else "without enforcement, "
        for bucket, _ in self._buckets_for(exchange):
            record(filter_step("rate-limit", f"{prefix}at most {bucket}", specification.resource))
        return None


def _open_bucket(specification: LocalRateLimit, bucket: TokenBucket, context: FilterContext) -> _Bucket:
    limit = RateLimit(specification.resource, 0, bucket.tokens_per_fill, bucket.seconds, bucket.max_tokens)
    owner = ("local rate limit", specification.resource, specification.scope, bucket.entries)
    return _Bucket(bucket, counter_for(limit, owner, context))
