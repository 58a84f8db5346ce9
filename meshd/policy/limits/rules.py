"""Compiled rate limits: which requests each limit applies to, the key it counts by, and how many requests may still pass. Pure.

A limit uses only the interface ``LimitCounter``; ``counter_for`` chooses the implementation.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Mapping
from hashlib import blake2b
from typing import Final, Protocol

from meshd.policy.authz.rules import Rule, compile_scope
from meshd.policy.context import FilterContext
from meshd.policy.limits.attributes import Reader, reader_of
from meshd.policy.limits.buckets import Buckets
from meshd.policy.limits.index import compile_limit_selector
from meshd.policy.limits.metrics import eviction_counter
from meshd.protocol.snapshot.filters import AuthorizationRule, RateLimit
from meshd.protocol.snapshot.matches import Recorder, Step
from meshd.request.exchange import Exchange
from meshd.text import format_count

RESULT: Final = "dry_run_result"
POLICY: Final = "dry_run_policy"
"""The name for results of a dry run in the access log, below Envoy's name for the filter."""


def dry_run_log_metadata(refusing: Collection[str]) -> Mapping[str, str]:
    """The data for the access log if these policies would have refused the request."""
    return {RESULT: "denied", POLICY: ",".join(refusing)} if refusing else {RESULT: "allowed"}


class LimitCounter(Protocol):
    """Counts the requests of one limit. A request calls it, so it must return at once and never wait.

    ``key`` is the value that selects the counter, b"" if there is only one; its length is limited.
    ``exchange.started`` is the current time. An implementation that needs other services calls them in the background
    with ``exchange.start_task``, and decides with the known values.
    """

    rate: float
    """The allowed requests per second."""

    def left(self, key: bytes, exchange: Exchange) -> float:
        """The number of further requests that are possible now; less than 1.0 means none. This changes nothing."""
        ...

    def take(self, key: bytes, exchange: Exchange) -> None:
        """Count a request.

        The caller does this directly after ``left`` for the same key, and only if a request was possible.
        """
        ...


class LocalCounter(LimitCounter, Protocol):
    """The counter of a limit for one proxy, with all of its workers."""

    def refund(self, key: bytes, exchange: Exchange) -> None:
        """Undo an earlier ``take``."""
        ...


def seconds_to_wait(counter: LimitCounter, left: float) -> int:
    """The whole seconds until the next request is possible, for this remaining number."""
    return math.ceil(round(max(0.0, 1.0 - left) / counter.rate, 3))


def counter_for(limit: RateLimit, owner: tuple[object, ...], context: FilterContext) -> LimitCounter:
    """Choose the counters for a limit. ``owner`` identifies them in every configuration."""
    if limit.shared:
        # Most proxies have no shared limits.
        from meshd.policy.limits.leases.client import open_shared_counter

        return open_shared_counter(limit, context)
    return local_counter(limit, owner, context)


def local_counter(limit: RateLimit, owner: tuple[object, ...], context: FilterContext) -> LocalCounter:
    """``counter_for`` for a limit that no other proxy shares."""
    notes, on_eviction = context.processes.notes, eviction_counter(limit.resource, context.registry)
    if notes is not None:
        # Most proxies have one process.
        from meshd.policy.limits.shared_buckets import WorkerBuckets

        return WorkerBuckets(limit, owner, notes, on_eviction)
    return Buckets(limit, context.kept.find(owner, dict), on_eviction)


MAX_KEY_SIZE: Final = 64
"""The maximum length in bytes of a value in a key, because clients can choose it. A longer one is replaced by its hash."""
UNITS: Final[Mapping[float, str]] = {1.0: "second", 60.0: "minute", 3600.0: "hour"}


KeyAndCounters = tuple[Reader, tuple[LimitCounter, ...]]
"""The function that reads the value of a request, and the counters for this value."""


class CompiledLimit:
    """One limit with its conditions and its counter."""

    __slots__ = ("counter", "key", "limit", "rule")

    def __init__(self, limit: RateLimit, counter: LimitCounter) -> None:
        """Compile the limit.

        Raises:
            ConfigError: requests do not have one of the attributes.
        """
        self.limit = limit
        self.counter = counter
        self.key = _bounded_key_reader(tuple(map(reader_of, limit.by)))
        """Reads the value that selects the counter of a request."""
        self.rule: Rule | None = None
        """The requests to which the limit applies; None for all."""
        if limit.only is not None:
            self.rule = compile_scope(limit.only, limit.resource, limit.rule)

    def explain(self, exchange: Exchange, record: Recorder) -> None:
        """Report the limit to a recorder. It is unknown whether it is reached."""
        limit, rule = self.limit, self.rule
        mismatch = rule.explain_mismatch(exchange) if rule is not None else ""
        value = self.key(exchange).decode("utf-8", "replace").replace("\n", ", ") if limit.by else ""
        reason = f"{'in dry run, ' if limit.dry_run else ''}at most {self}{f' (here {value!r})' if value else ''}"
        record(Step("filter", limit.rule, not mismatch, mismatch or reason, limit.resource, name="rate-limit"))

    def __str__(self) -> str:
        limit = self.limit
        each = f" for each {' and '.join(limit.by)}" if limit.by else ""
        burst = f", {limit.burst} at once" if limit.burst != limit.requests else ""
        where = " for all proxies together" if limit.shared else ""
        period = UNITS.get(limit.seconds, f"{limit.seconds:g} s")
        return f"{format_count(limit.requests, 'request')} per {period}{each}{burst}{where}"


def _bounded_key_reader(readers: tuple[Reader, ...]) -> Reader:
    """Combine all values of a request into one with a limited length."""
    if not readers:
        return lambda _exchange: b""
    first = readers[0]

    def read_one(exchange: Exchange) -> bytes:
        key = first(exchange)
        return key if len(key) <= MAX_KEY_SIZE else blake2b(key, digest_size=16).digest()

    def read_several(exchange: Exchange) -> bytes:
        key = b"\n".join([read(exchange) for read in readers])
        return key if len(key) <= MAX_KEY_SIZE else blake2b(key, digest_size=16).digest()

    return read_one if len(readers) == 1 else read_several


class Limits:
    """Limits that apply together: a request that one of them refuses does not count for the others."""

    __slots__ = ("_always", "_choose", "_select")

    def __init__(self, compiled_limits: Iterable[CompiledLimit]) -> None:
        limits = tuple(compiled_limits)
        self._select = compile_limit_selector((each, each.limit.only, each.rule) for each in limits)
        self._always = _group_by_key(each for each in limits if each.rule is None)
        conditional: list[tuple[KeyAndCounters, AuthorizationRule | None, Rule]] = [
            ((each.key, (each.counter,)), each.limit.only, each.rule) for each in limits if each.rule is not None
        ]
        self._choose = compile_limit_selector(conditional) if conditional else None

    def admit(self, exchange: Exchange) -> tuple[CompiledLimit, float] | None:
        """Count a request.

        Returns:
            None if the request is allowed; else the reached limit with the longest wait, and its remaining number.
        """
        charges: list[tuple[bytes, tuple[LimitCounter, ...]]] = []
        for key_of, counters in self._always if self._choose is None else (*self._always, *self._choose(exchange)):
            key = key_of(exchange)
            for counter in counters:
                if counter.left(key, exchange) < 1.0:
                    return max(self.matching(exchange), key=lambda each: (1.0 - each[1]) / each[0].counter.rate)
            charges.append((key, counters))
        for key, counters in charges:
            for counter in counters:
                counter.take(key, exchange)
        return None

    def matching(self, exchange: Exchange) -> list[tuple[CompiledLimit, float]]:
        """The limits that apply to a request, each with its remaining number."""
        return [(each, each.counter.left(each.key(exchange), exchange)) for each in self._select(exchange)]


def _group_by_key(compiled_limits: Iterable[CompiledLimit]) -> tuple[KeyAndCounters, ...]:
    """Combine limits with the same attributes."""
    group: dict[tuple[str, ...], list[CompiledLimit]] = {}
    for compiled in compiled_limits:
        group.setdefault(compiled.limit.by, []).append(compiled)
    return tuple((found[0].key, tuple(each.counter for each in found)) for found in group.values())


def compile_limits(limits: Iterable[RateLimit], context: FilterContext) -> list[CompiledLimit]:
    """Compile limits with their existing counters from any earlier configuration.

    Raises:
        ConfigError: as ``CompiledLimit``.
    """
    counts: dict[tuple[object, ...], int] = {}
    compiled_limits: list[CompiledLimit] = []
    for limit in limits:
        # The index in the list is not part of the key. Otherwise, a new limit would get the counter of the next one.
        group = ("rate limit", limit.resource, limit.by)
        counts[group] = counts.get(group, 0) + 1
        compiled_limits.append(CompiledLimit(limit, counter_for(limit, (*group, counts[group]), context)))
    return compiled_limits
