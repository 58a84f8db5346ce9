"""Scenarios for the limits of connection pools."""

from __future__ import annotations

from typing import Any

from tests.interop.agreement.scenario import NEVER, Ask, Scenario, host
from tests.support.fakes.backends import answer, reset

SLOW = answer(delay=0.3)
TWO, FOUR = (Ask(2, together=True),), (Ask(4, together=True),)
ALWAYS = {"retries": {"attempts": 2, "retryOn": "5xx", "backoff": "0.001s"}}
TOLD = ("x-envoy-overloaded", "content-type")


def pool(tcp: dict[str, Any] | None = None, **http: Any) -> dict[str, Any]:
    """A policy with these limits."""
    return {"connectionPool": {"tcp": tcp or {}, "http": http}}


ONE = {"maxConnections": 1}

POOLS = (
    Scenario("calls wait for the only connection", {"a": host(SLOW)}, FOUR, pool(ONE), connections=True),
    Scenario("one call may wait", {"a": host(SLOW)}, FOUR, pool(ONE, http1MaxPendingRequests=1), answered=TOLD),
    Scenario(
        "one call may wait, and others are tried again",
        {"a": host(SLOW)},
        FOUR,
        pool(ONE, http1MaxPendingRequests=1),
        ALWAYS,
    ),
    Scenario("two calls at a time", {"a": host(SLOW)}, FOUR, pool(http2MaxRequests=2)),
    Scenario(
        "two calls at a time by HTTP/2",
        {"a": host(SLOW)},
        FOUR,
        pool(http2MaxRequests=2),
        protocol="HTTP2",
        connections=True,
    ),
    Scenario("pending calls by HTTP/2", {"a": host(SLOW)}, FOUR, pool(http1MaxPendingRequests=1), protocol="HTTP2"),
    Scenario(
        "two hosts have one limit",
        {"a": host(SLOW), "b": host(SLOW)},
        FOUR,
        pool(http2MaxRequests=2) | {"loadBalancer": {"simple": "ROUND_ROBIN"}},
        anonymous=True,
    ),
    Scenario(
        "each host has a connection beyond the limit",
        {"a": host(SLOW), "b": host(SLOW)},
        FOUR,
        pool(ONE) | {"loadBalancer": {"simple": "ROUND_ROBIN"}},
        connections=True,
    ),
    Scenario("one connection serves one call after the other", {"a": host()}, (Ask(6),), connections=True),
    Scenario(
        "a connection for each call", {"a": host()}, (Ask(4),), pool(maxRequestsPerConnection=1), connections=True
    ),
    Scenario(
        "a connection for two calls", {"a": host()}, (Ask(4),), pool(maxRequestsPerConnection=2), connections=True
    ),
    Scenario(
        "a connection for two calls by HTTP/2",
        {"a": host()},
        (Ask(4),),
        pool(maxRequestsPerConnection=2),
        protocol="HTTP2",
        connections=True,
    ),
    Scenario("one connection for many calls by HTTP/2", {"a": host(SLOW)}, FOUR, protocol="HTTP2", connections=True),
    Scenario(
        "two streams a connection",
        {"a": host(SLOW)},
        FOUR,
        pool(maxConcurrentStreams=2),
        protocol="HTTP2",
        connections=True,
    ),
    Scenario("a connection after a reset", {"a": host(reset(), 200)}, (Ask(3),), http=NEVER, connections=True),
    Scenario("one retry at a time", {"a": host(answer(503, delay=0.2))}, FOUR, pool(maxRetries=1), ALWAYS),
    Scenario(
        "a budget of one retry",
        {"a": host(answer(503, delay=0.2))},
        FOUR,
        {"retryBudget": {"percent": 1, "minRetryConcurrency": 1}},
        ALWAYS,
    ),
    Scenario(
        "a budget of half the calls",
        {"a": host(answer(503, delay=0.2))},
        FOUR,
        {"retryBudget": {"percent": 50, "minRetryConcurrency": 1}},
        ALWAYS,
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
    Scenario(
        "connections that idle are closed",
        {"a": host()},
        (Ask(), Ask(at=0.8)),
        pool(idleTimeout="0.3s"),
        connections=True,
    ),
    Scenario(
        "connections that idle are closed, as for bytes",
        {"a": host()},
        (Ask(), Ask(at=0.8)),
        pool({"idleTimeout": "0.3s"}),
        connections=True,
    ),
    Scenario(
        "old connections are closed",
        {"a": host()},
        (Ask(), Ask(at=0.3), Ask(at=1.0)),
        pool({"maxConnectionDuration": "0.6s"}),
        connections=True,
    ),
    Scenario(
        "an old connection ends its call",
        {"a": host(answer(delay=0.5))},
        (Ask(2),),
        pool({"maxConnectionDuration": "0.2s"}),
        connections=True,
    ),
    Scenario(
        "old connections by HTTP/2",
        {"a": host(answer(delay=0.3))},
        (Ask(3),),
        pool({"maxConnectionDuration": "0.2s"}),
        protocol="HTTP2",
        connections=True,
    ),
    Scenario(
        "the client's protocol",
        {"a": host()},
        (Ask(2), Ask(2, protocol="h2")),
        pool(useClientProtocol=True),
        connections=True,
    ),
    Scenario("an upgrade to HTTP/2", {"a": host(SLOW)}, FOUR, pool(h2UpgradePolicy="UPGRADE"), connections=True),
    Scenario(
        "limits and one connection",
        {"a": host(SLOW)},
        (Ask(5, together=True),),
        pool(ONE, http1MaxPendingRequests=2, http2MaxRequests=4),
    ),
    Scenario(
        "more pending than requests",
        {"a": host(SLOW)},
        (Ask(5, together=True),),
        pool(ONE, http1MaxPendingRequests=10, http2MaxRequests=2),
    ),
    Scenario(
        "two connections, two waiting",
        {"a": host(SLOW)},
        (Ask(6, together=True),),
        pool({"maxConnections": 2}, http1MaxPendingRequests=2),
        connections=True,
    ),
    Scenario(
        "a caller that leaves the line makes room",
        {"a": host(answer(delay=0.6))},
        (Ask(2, together=True, patience=0.2), Ask(2, at=0.3, together=True)),
        pool(ONE, http1MaxPendingRequests=1),
    ),
    Scenario("retries count among requests", {"a": host(503, 200)}, (Ask(),), pool(http2MaxRequests=1), ALWAYS),
    Scenario(
        "a retry finds no room",
        {"a": host(answer(503, delay=0.1), SLOW)},
        (Ask(3, together=True),),
        pool(http2MaxRequests=2),
        {"retries": {"attempts": 1, "retryOn": "5xx", "backoff": "0.001s"}},
    ),
    Scenario(
        "a budget without a minimum",
        {"a": host(answer(503, delay=0.2))},
        FOUR,
        {"retryBudget": {"percent": 100}},
        ALWAYS,
    ),
    Scenario(
        "a budget by default",
        {"a": host(answer(503, delay=0.2))},
        (Ask(6, together=True),),
        {"retryBudget": {}},
        ALWAYS,
    ),
    Scenario(
        "streams and requests of a connection",
        {"a": host(SLOW)},
        (Ask(6, together=True),),
        pool(maxConcurrentStreams=2, maxRequestsPerConnection=3),
        protocol="HTTP2",
        connections=True,
    ),
    Scenario(
        "one connection by HTTP/2",
        {"a": host(SLOW)},
        FOUR,
        pool(ONE, maxConcurrentStreams=2),
        protocol="HTTP2",
        connections=True,
    ),
    Scenario(
        "a budget of half of the latest calls",
        {"a": host(*[200] * 6, answer(503, delay=0.2))},
        (Ask(6), Ask(6, together=True)),
        {"retryBudget": {"percent": 50, "budgetInterval": "10s", "minRetryConcurrency": 1}},
        {"retries": {"attempts": 1, "retryOn": "5xx", "backoff": "0.001s"}},
    ),
    Scenario(
        "a tenth of the latest calls",
        {"a": host(*[200] * 20, answer(503, delay=0.2))},
        (Ask(20), Ask(6, together=True)),
        {"retryBudget": {"percent": 10, "budgetInterval": "10s", "minRetryConcurrency": 1}},
        {"retries": {"attempts": 1, "retryOn": "5xx", "backoff": "0.001s"}},
    ),
    Scenario(
        "nobody is there to connect to, for several",
        {"a": host(refuses=True)},
        (Ask(4, together=True),),
        pool(ONE),
        NEVER,
    ),
    Scenario(
        "one host is full, and the other is not asked",
        {"a": host(SLOW), "b": host(SLOW)},
        (Ask(6, together=True),),
        pool(http2MaxRequests=3) | {"loadBalancer": {"simple": "ROUND_ROBIN"}},
        ALWAYS,
        anonymous=True,
    ),
    Scenario(
        "a connection for each of several calls by HTTP/2",
        {"a": host(SLOW)},
        FOUR,
        pool(maxRequestsPerConnection=1),
        protocol="HTTP2",
        connections=True,
    ),
    Scenario(
        "a connection for two of several calls by HTTP/2",
        {"a": host(SLOW)},
        (Ask(5, together=True),),
        pool(maxRequestsPerConnection=2),
        protocol="HTTP2",
        connections=True,
    ),
)
