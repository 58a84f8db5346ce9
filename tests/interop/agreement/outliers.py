"""Scenarios for outlier detection and the panic mode."""

from __future__ import annotations

from functools import partial
from typing import Any

from tests.interop.agreement.scenario import (
    NEVER,
    ROUND_ROBIN,
    Ask,
    Host,
    Scenario,
    detection,
    grpc,
    host,
    retry_on,
)
from tests.support.fakes.backends import GRPC, answer, hang, pieces, reset


def ejecting(errors: int | None = 3, **more: Any) -> dict[str, Any]:
    return ROUND_ROBIN | detection(errors, **more)


MANY = (Ask(20),)
BRIEF = {"baseEjectionTime": "0.8s"}
SPLIT = ejecting(3, splitExternalLocalOriginErrors=True, consecutiveLocalOriginFailures=2)
ONLY_429 = ejecting(outlierDetectionHttpErrorCodes=[429])
GATEWAY_ERRORS = ejecting(0, consecutiveGatewayErrors=2)
TIMEOUT = {**NEVER, "timeout": "0.1s"}


def pair(name: str, a: Host, policy=ejecting(), asks=MANY, *, b=host(), http=NEVER, **more: Any) -> Scenario:
    """Two hosts. By default, the second one never fails, and no call is retried."""
    return Scenario(name, {"a": a, "b": b}, asks, policy, http, **more)


grpc_pair = partial(pair, asks=(Ask(12, protocol="grpc"),), b=host(grpc(0)), protocol="GRPC")

OUTLIERS = (
    pair("three errors in a row", host(500)),
    pair("five errors by default", host(500), ejecting(None)),
    pair("three errors, but never in a row", host(*[500, 500, 200] * 4)),
    pair("a 404 ends a row", host(*[500, 500, 404] * 4)),
    Scenario("nobody else is there", {"a": host(500)}, MANY, ejecting(), NEVER),
    Scenario("errors do not count", {"a": host(500)}, MANY, ejecting(0), NEVER),
    pair(
        "all that fail may go, but not more than half",
        host(500),
        ejecting(maxEjectionPercent=50),
        b=host(*[200] * 5, 500),
    ),
    pair("ten percent of two hosts is nobody", host(500), ejecting(maxEjectionPercent=10)),
    pair("ten percent by default", host(500), ejecting(maxEjectionPercent=0)),
    Scenario(
        "a third of three hosts",
        {"a": host(500), "b": host(500), "c": host()},
        (Ask(30),),
        ejecting(maxEjectionPercent=34),
        NEVER,
        anonymous=True,
    ),
    Scenario(
        "a third, rounded down, of three hosts",
        {"a": host(500), "b": host(), "c": host()},
        (Ask(30),),
        ejecting(maxEjectionPercent=33),
        NEVER,
    ),
    pair("resets are errors", host(reset())),
    pair("refused connections are errors", host(refuses=True)),
    pair("answers that break off are errors", host(pieces([b"x"], gap=0.02, cut=True))),
    pair("timeouts are errors", host(hang()), asks=(Ask(8),), http=TIMEOUT),
    pair(
        "tries that take too long are errors",
        host(hang()),
        ejecting(2),
        (Ask(8),),
        http=retry_on("5xx", 1, perTryTimeout="0.1s"),
        anonymous=True,
    ),
    pair("gateway errors: 500 is none", host(500), GATEWAY_ERRORS),
    pair("gateway errors: 503", host(503), GATEWAY_ERRORS),
    pair("gateway errors: 500 ends a row", host(*[502, 500] * 6), GATEWAY_ERRORS),
    pair("gateway errors: refused connections", host(refuses=True), GATEWAY_ERRORS),
    pair("gateway errors: timeouts", host(hang()), GATEWAY_ERRORS, (Ask(8),), http=TIMEOUT),
    pair("both kinds: the shorter row counts", host(503), ejecting(4, consecutiveGatewayErrors=2), b=host(500)),
    pair("other codes are errors", host(429), ejecting(outlierDetectionHttpErrorCodes=[429, 418])),
    pair("with other codes a 500 is none", host(500), ONLY_429),
    pair("with other codes resets are errors still", host(reset()), ONLY_429),
    pair(
        "other codes as gateway errors",
        host(429),
        ejecting(0, consecutiveGatewayErrors=2, outlierDetectionHttpErrorCodes=[429, 502]),
        b=host(502),
    ),
    pair("split: refused connections by themselves", host(refuses=True), SPLIT),
    pair(
        "split: five refused connections by default",
        host(refuses=True),
        ejecting(2, splitExternalLocalOriginErrors=True),
    ),
    pair("split: answers are answers", host(503), SPLIT),
    pair("split: resets", host(reset()), SPLIT),
    pair("split: timeouts", host(hang()), SPLIT, (Ask(10),), http=TIMEOUT),
    Scenario(
        "few are healthy, and all are asked",
        {"a": host(500), "b": host(500), "c": host()},
        (Ask(15, prelude=True), Ask(15)),
        ejecting(minHealthPercent=50),
        NEVER,
    ),
    pair("half are healthy, which is enough", host(500), ejecting(minHealthPercent=50), (Ask(10), Ask(10))),
    pair(
        "nobody is healthy, and all are asked", host(500), ejecting(minHealthPercent=10), (Ask(8), Ask(10)), b=host(500)
    ),
    pair("nobody is healthy, and nobody is asked", host(500), asks=(Ask(8), Ask(10)), b=host(500)),
    grpc_pair("gRPC statuses count", host(grpc(14))),
    grpc_pair("gRPC statuses at the end do not", host(grpc(14, last=True))),
    grpc_pair("gRPC: UNAVAILABLE is a gateway error", host(grpc(14)), GATEWAY_ERRORS, b=host(grpc(13))),
    grpc_pair("gRPC: NOT_FOUND and RESOURCE_EXHAUSTED are none", host(grpc(5)), b=host(grpc(8))),
    pair("retries hide an ejection", host(500), http=retry_on("5xx"), anonymous=True),
    pair("a host comes back", host(500, 500, 500, 200), ejecting(**BRIEF), (Ask(10), Ask(10, at=0.3), Ask(10, at=1.8))),
    pair(
        "a host fails again when it has come back",
        host(500),
        ejecting(**BRIEF),
        (Ask(10), Ask(10, at=1.8), Ask(10, at=3.6)),
    ),
    pair(
        "a host that is well for a while begins anew",
        host(500, 500, 500, *[200] * 5, 500),
        ejecting(**BRIEF),
        (Ask(10), Ask(10, at=1.8), Ask(10, at=3.6)),
    ),
    pair("a row begins anew after an ejection", host(500), ejecting(**BRIEF), (Ask(8), Ask(4, at=1.8), Ask(8, at=1.9))),
    pair(
        "errors of calls that were under way",
        host(answer(500, delay=0.2)),
        asks=(Ask(12, together=True), Ask(6, at=0.8)),
    ),
    Scenario(
        "calls that found no room say nothing of a host",
        {"a": host(answer(delay=0.3))},
        (Ask(6, together=True), Ask(2)),
        ejecting(1) | {"connectionPool": {"http": {"http2MaxRequests": 1}}},
        NEVER,
    ),
    Scenario(
        "callers that leave say nothing of a host",
        {"a": host(hang(), hang(), hang(), 200)},
        (Ask(3, patience=0.1), Ask(2)),
        ejecting(1),
        NEVER,
    ),
    pair(
        "local errors mean nothing if they are not split",
        host(refuses=True),
        ejecting(4, consecutiveLocalOriginFailures=2),
    ),
    pair(
        "split: nobody says how many",
        host(refuses=True),
        ejecting(0, splitExternalLocalOriginErrors=True, consecutiveLocalOriginFailures=0),
    ),
    grpc_pair(
        "split: gRPC statuses are answers",
        host(grpc(14)),
        ejecting(3, splitExternalLocalOriginErrors=True, consecutiveLocalOriginFailures=1),
    ),
    pair(
        "split: a connection that is made ends a row",
        host(*[reset()] * 3, 200),
        ejecting(5, splitExternalLocalOriginErrors=True, consecutiveLocalOriginFailures=2),
    ),
    pair("HTTP/2: resets are errors", host(reset()), protocol="HTTP2"),
    pair("HTTP/2: resets are gateway errors", host(reset()), GATEWAY_ERRORS, protocol="HTTP2"),
    pair("501 is an error, but none of a gateway", host(501), ejecting(4, consecutiveGatewayErrors=2)),
    pair("a gateway error counts as both", host(*[502, 500] * 2), ejecting(4, consecutiveGatewayErrors=3)),
    grpc_pair("other codes: gRPC", host(grpc(14)), ejecting(outlierDetectionHttpErrorCodes=[503])),
    pair("other codes: an answer that is none of them ends a row", host(*[429, 429, 500] * 4), ONLY_429),
    pair("other codes: a reset counts among them", host(429, reset(), 429, 200), ONLY_429, (Ask(20, method="POST"),)),
    grpc_pair("a gRPC call that breaks off after its head", host(pieces([b"x"], gap=0.02, cut=True))),
    Scenario(
        "ten hosts, of which ten percent may go",
        {name: host(500) if name in "ab" else host() for name in "abcdefghij"},
        (Ask(60, prelude=True), Ask(18)),
        ejecting(2, maxEjectionPercent=10),
        NEVER,
        anonymous=True,
    ),
    pair(
        "when a place is free, the next may go",
        host(500, 500, 200),
        ejecting(2, maxEjectionPercent=50, **BRIEF),
        (Ask(12), Ask(12, at=1.8)),
        b=host(*[200] * 4, 500),
    ),
    Scenario(
        "a least that is never reached",
        {"a": host(500), "b": host(), "c": host()},
        (Ask(20, prelude=True), Ask(9)),
        ejecting(minHealthPercent=100),
        NEVER,
    ),
    grpc_pair("other codes: gRPC has its own", host(grpc(14)), ONLY_429),
    grpc_pair("other codes: gRPC's RESOURCE_EXHAUSTED", host(grpc(8)), ONLY_429),
    grpc_pair(
        "other codes: gRPC without a status",
        host(answer(200, b"", [GRPC])),
        ejecting(outlierDetectionHttpErrorCodes=[200]),
    ),
    grpc_pair("other codes: a gRPC call that HTTP answers", host(429), ONLY_429),
    grpc_pair("other codes: a gRPC call that HTTP answers with another error", host(503), ONLY_429),
    grpc_pair(
        "other codes: a gRPC call that HTTP answers with 200, in head and end",
        host(grpc(14, last=True)),
        ejecting(outlierDetectionHttpErrorCodes=[200]),
    ),
    pair("an ejection between two tries", host(500), ejecting(1), (Ask(10),), http=retry_on("5xx", 1), anonymous=True),
    Scenario(
        "all are ejected between two tries",
        {"a": host(500)},
        (Ask(), Ask()),
        ejecting(1),
        retry_on("5xx", backoff="0.1s"),
    ),
    Scenario(
        "refused, and ejected between two tries",
        {"a": host(refuses=True)},
        (Ask(), Ask()),
        ejecting(1),
        retry_on("connect-failure", backoff="0.1s"),
    ),
)
