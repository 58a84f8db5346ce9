"""What limits cost a request: by themselves, and in a gateway beside an Envoy with the same limit.

By themselves they are timed as policies are (``policies.py``): processor time of the filter alone, the quickest of many
turns of equal requests. In a gateway the cost is what a second of processor time does with the limit, over what it does
without, both measured in every round.
"""

from __future__ import annotations

import mmap
import time
from collections.abc import Callable, Mapping
from functools import partial
from random import Random

import attrs

from benchmarks.figures import Figure, Goal, ratio, table
from benchmarks.lab import Lab
from benchmarks.load import Door, wrk
from benchmarks.policies import HERE
from benchmarks.targets import backend, program, variant
from meshd.app.workers.limits import NOTE_TABLE_SIZE, SharedNotes, WorkerPosition
from meshd.net.http.headers import Headers, RequestHead
from meshd.policy.context import FilterContext
from meshd.policy.limits.filter import RateLimiter
from meshd.protocol.snapshot.filters import AuthorizationRule, Condition, RateLimit, RateLimits
from meshd.protocol.snapshot.matches import Direction, MatchKind, StringMatch
from meshd.request.exchange import ConnectionInfo, Exchange, Reply

REQUESTS = 200
"""Of a turn: as many as a processor's nearest memory holds."""
PLENTY = RateLimit("RateLimit shop/plenty", 0, requests=2**31, seconds=1.0, burst=2**31)
"""Never reached: what is measured is counting."""
LINES = (
    b"user-agent: curl/8.5.0\r\naccept: */*\r\nx-api-key: customer-1\r\nx-plan: plan-9\r\n"
    b"x-forwarded-proto: http\r\nx-request-id: 1e8f94c1-3b0c-4b0a-9d0e-3f0f6e2c7a11\r\n"
)

LIMIT = """
---
apiVersion: meshd.dev/v1
kind: RateLimit
metadata: {name: plenty}
spec: {limits: [{requests: 1000000, per: second}]}
"""
ENVOYS = """          - name: envoy.filters.http.local_ratelimit
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.local_ratelimit.v3.LocalRateLimit
              stat_prefix: plenty
              token_bucket: {max_tokens: 1000000, tokens_per_fill: 1000000, fill_interval: 1s}
              filter_enabled: {default_value: {numerator: 100, denominator: HUNDRED}}
              filter_enforced: {default_value: {numerator: 100, denominator: HUNDRED}}
"""
ROUTER = "          - name: envoy.filters.http.router\n"


def cost(lab: Lab) -> list[Figure]:
    """Microseconds of a request, and what is left of a gateway's speed."""
    own = [
        Figure(what, quickest(lab, ask), "µs/request", Goal(2 * target, target, least=True))
        for what, ask, target in (
            ("a local limit", _limiter(PLENTY), 3),
            ("a limit that two workers count together", _of_two_workers(), 3),
            ("a limit for each value of a header", _limiter(_by_key(0)), 3),
            ("ten limits by a header", _limiter(*map(_by_key, range(10))), 5),
            ("ten limits, each for another value of a header", _limiter(*map(_for_plan, range(10))), 5),
        )
    ]
    return [*own, *_in_gateways(lab)]


def _limiter(*limits: RateLimit) -> Callable[[Exchange], Reply | None]:
    return RateLimiter(RateLimits(limits), FilterContext(Random(1))).request


def _of_two_workers() -> Callable[[Exchange], Reply | None]:
    book = SharedNotes(mmap.mmap(-1, 2 * NOTE_TABLE_SIZE), 0, WorkerPosition(0, 2))
    return RateLimiter(RateLimits((PLENTY,)), FilterContext(Random(1), processes=_Shared(book))).request


@attrs.frozen
class _Shared:
    """One of several workers (``Processes``)."""

    notes: SharedNotes


def _by_key(number: int) -> RateLimit:
    return attrs.evolve(PLENTY, rule=number, by=("request.headers[x-api-key]",))


def _for_plan(number: int) -> RateLimit:
    plan = StringMatch(MatchKind.EXACT, f"plan-{number}")
    return attrs.evolve(
        PLENTY, rule=number, only=AuthorizationRule(conditions=(Condition("request.headers[x-plan]", (plan,)),))
    )


def quickest(lab: Lab, ask: Callable[[Exchange], Reply | None]) -> float:
    """Microseconds for one of many equal requests, each of which must pass."""
    client = ConnectionInfo(Direction.INBOUND, HERE, HERE, 9080, "cluster.local/ns/shop/sa/client", "shop")
    best = float("inf")
    until = time.monotonic() + lab.terms.rounds * lab.terms.seconds / 4
    while time.monotonic() < until:
        exchanges = [Exchange(client, _request(), number * 1e-5) for number in range(REQUESTS)]
        began = time.process_time()
        refused = [ask(exchange) for exchange in exchanges]
        best = min(best, time.process_time() - began)
        assert not any(refused)
    return best / REQUESTS * 1e6


def _request() -> RequestHead:
    headers = Headers(LINES)
    return RequestHead(b"GET", b"/", b"reviews:9080", headers)


def _in_gateways(lab: Lab) -> list[Figure]:
    """What a limit leaves of a gateway's speed, and of Envoy's."""
    port = backend(lab)
    doors: dict[str, Door] = {}
    limits: Mapping[str, Callable[[str], str]] = {
        "meshd": lambda text: text + LIMIT,
        "envoy": lambda text: text.replace(ROUTER, ENVOYS + ROUTER, 1),
    }
    for name, limited in limits.items():
        if lab.terms.wants(name) and (name == "meshd" or program(name)):
            doors[name] = variant(lab, name, name, port).door
            doors[f"{name} limited"] = variant(lab, name, f"{name} limited", port, change=limited).door
    samples = lab.interleaved(doors, partial(wrk, connections=16, seconds=lab.terms.seconds, script="varied.lua"))
    lab.say(table("HTTP/1.1, 16 connections, changing headers, with a limit and without", samples))
    found = ((name, ratio(samples, f"{name} limited", name)) for name in ("meshd", "envoy"))
    return [
        Figure(f"{name} with a limit, HTTP/1.1, 16 connections", share, "of it without", Goal(0.9, 0.97))
        for name, share in found
        if share is not None
    ]
