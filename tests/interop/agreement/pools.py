"""Scenarios for the limits of connection pools."""

from __future__ import annotations

from functools import partial
from typing import Any

from tests.interop.agreement.scenario import (
    NEVER,
    ROUND_ROBIN,
    Ask,
    Json,
    Scenario,
    host,
    retry_on,
)
from tests.support.fakes.backends import answer, reset

SLOW, SLOW_ERROR = answer(delay=0.3), answer(503, delay=0.2)
TWO, FOUR = (Ask(2, together=True),), (Ask(4, together=True),)
ALWAYS = retry_on("5xx")
TOLD = ("x-envoy-overloaded", "content-type")


def pool(tcp: dict[str, Any] | None = None, **http: Any) -> dict[str, Any]:
    """A policy with these limits."""
    return {"connectionPool": {"tcp": tcp or {}, "http": http}}


def concurrent(name: str, count: int, *settings: Json, server=host(SLOW), **more: Any) -> Scenario:
    """This number of calls at once, to one host."""
    return Scenario(name, {"a": server}, (Ask(count, together=True),), *settings, **more)


def reuse(name: str, asks: tuple[Ask, ...], *settings: Json, server=host(), **more: Any) -> Scenario:
    """Compares the number of connections to one host."""
    return Scenario(name, {"a": server}, asks, *settings, connections=True, **more)


streams = partial(concurrent, protocol="HTTP2", connections=True)
ONE = {"maxConnections": 1}

POOLS = (
    concurrent("calls wait for the only connection", 4, pool(ONE), connections=True),
    concurrent("one call may wait", 4, pool(ONE, http1MaxPendingRequests=1), answered=TOLD),
    concurrent("one call may wait, and others are tried again", 4, pool(ONE, http1MaxPendingRequests=1), ALWAYS),
    concurrent("two calls at a time", 4, pool(http2MaxRequests=2)),
    streams("two calls at a time by HTTP/2", 4, pool(http2MaxRequests=2)),
    concurrent("pending calls by HTTP/2", 4, pool(http1MaxPendingRequests=1), protocol="HTTP2"),
    Scenario(
        "two hosts have one limit",
        {"a": host(SLOW), "b": host(SLOW)},
        FOUR,
        pool(http2MaxRequests=2) | ROUND_ROBIN,
        anonymous=True,
    ),
    Scenario(
        "each host has a connection beyond the limit",
        {"a": host(SLOW), "b": host(SLOW)},
        FOUR,
        pool(ONE) | ROUND_ROBIN,
        connections=True,
    ),
    reuse("one connection serves one call after the other", (Ask(6),)),
    reuse("a connection for each call", (Ask(4),), pool(maxRequestsPerConnection=1)),
    reuse("a connection for two calls", (Ask(4),), pool(maxRequestsPerConnection=2)),
    reuse("a connection for two calls by HTTP/2", (Ask(4),), pool(maxRequestsPerConnection=2), protocol="HTTP2"),
    streams("one connection for many calls by HTTP/2", 4),
    streams("two streams a connection", 4, pool(maxConcurrentStreams=2)),
    reuse("a connection after a reset", (Ask(3),), http=NEVER, server=host(reset(), 200)),
    concurrent("one retry at a time", 4, pool(maxRetries=1), ALWAYS, server=host(SLOW_ERROR)),
    concurrent(
        "a budget of one retry",
        4,
        {"retryBudget": {"percent": 1, "minRetryConcurrency": 1}},
        ALWAYS,
        server=host(SLOW_ERROR),
    ),
    concurrent(
        "a budget of half the calls",
        4,
        {"retryBudget": {"percent": 50, "minRetryConcurrency": 1}},
        ALWAYS,
        server=host(SLOW_ERROR),
    ),
    Scenario(
        "nobody is there to connect to", {"a": host(silent=True)}, policy=pool({"connectTimeout": "0.2s"}), http=NEVER
    ),
    Scenario(
        "nobody is there to connect to, twice",
        {"a": host(silent=True)},
        policy=pool({"connectTimeout": "0.2s"}),
        http=ALWAYS,
    ),
    Scenario(
        "overflow of a gRPC call",
        {"a": host(SLOW)},
        (Ask(2, together=True, protocol="grpc"),),
        pool(http2MaxRequests=1),
        protocol="GRPC",
    ),
    Scenario("a limit lets the next one in", {"a": host(SLOW)}, (*TWO, *TWO), pool(http2MaxRequests=1)),
    reuse("connections that idle are closed", (Ask(), Ask(at=0.8)), pool(idleTimeout="0.3s")),
    reuse("connections that idle are closed, as for bytes", (Ask(), Ask(at=0.8)), pool({"idleTimeout": "0.3s"})),
    reuse("old connections are closed", (Ask(), Ask(at=0.3), Ask(at=1.0)), pool({"maxConnectionDuration": "0.6s"})),
    reuse(
        "an old connection ends its call",
        (Ask(2),),
        pool({"maxConnectionDuration": "0.2s"}),
        server=host(answer(delay=0.5)),
    ),
    reuse(
        "old connections by HTTP/2",
        (Ask(3),),
        pool({"maxConnectionDuration": "0.2s"}),
        protocol="HTTP2",
        server=host(answer(delay=0.3)),
    ),
    reuse("the client's protocol", (Ask(2), Ask(2, protocol="h2")), pool(useClientProtocol=True)),
    concurrent("an upgrade to HTTP/2", 4, pool(h2UpgradePolicy="UPGRADE"), connections=True),
    concurrent("limits and one connection", 5, pool(ONE, http1MaxPendingRequests=2, http2MaxRequests=4)),
    concurrent("more pending than requests", 5, pool(ONE, http1MaxPendingRequests=10, http2MaxRequests=2)),
    concurrent(
        "two connections, two waiting", 6, pool({"maxConnections": 2}, http1MaxPendingRequests=2), connections=True
    ),
    Scenario(
        "a caller that leaves the line makes room",
        {"a": host(answer(delay=0.6))},
        (Ask(2, together=True, patience=0.2), Ask(2, at=0.3, together=True)),
        pool(ONE, http1MaxPendingRequests=1),
    ),
    Scenario("retries count among requests", {"a": host(503, 200)}, (Ask(),), pool(http2MaxRequests=1), ALWAYS),
    concurrent(
        "a retry finds no room",
        3,
        pool(http2MaxRequests=2),
        retry_on("5xx", 1),
        server=host(answer(503, delay=0.1), SLOW),
    ),
    concurrent("a budget without a minimum", 4, {"retryBudget": {"percent": 100}}, ALWAYS, server=host(SLOW_ERROR)),
    concurrent("a budget by default", 6, {"retryBudget": {}}, ALWAYS, server=host(SLOW_ERROR)),
    streams("streams and requests of a connection", 6, pool(maxConcurrentStreams=2, maxRequestsPerConnection=3)),
    streams("one connection by HTTP/2", 4, pool(ONE, maxConcurrentStreams=2)),
    Scenario(
        "a budget of half of the latest calls",
        {"a": host(*[200] * 6, SLOW_ERROR)},
        (Ask(6), Ask(6, together=True)),
        {"retryBudget": {"percent": 50, "budgetInterval": "10s", "minRetryConcurrency": 1}},
        retry_on("5xx", 1),
    ),
    Scenario(
        "a tenth of the latest calls",
        {"a": host(*[200] * 20, SLOW_ERROR)},
        (Ask(20), Ask(6, together=True)),
        {"retryBudget": {"percent": 10, "budgetInterval": "10s", "minRetryConcurrency": 1}},
        retry_on("5xx", 1),
    ),
    concurrent("nobody is there to connect to, for several", 4, pool(ONE), NEVER, server=host(refuses=True)),
    Scenario(
        "one host is full, and the other is not asked",
        {"a": host(SLOW), "b": host(SLOW)},
        (Ask(6, together=True),),
        pool(http2MaxRequests=3) | ROUND_ROBIN,
        ALWAYS,
        anonymous=True,
    ),
    streams("a connection for each of several calls by HTTP/2", 4, pool(maxRequestsPerConnection=1)),
    streams("a connection for two of several calls by HTTP/2", 5, pool(maxRequestsPerConnection=2)),
)
