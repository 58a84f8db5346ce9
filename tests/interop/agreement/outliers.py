"""Scenarios for outlier detection and the panic mode."""

from __future__ import annotations

from typing import Any

from tests.interop.agreement.scenario import NEVER, Ask, Scenario, grpc, host
from tests.support.fakes.backends import GRPC, answer, hang, pieces, reset


def ejecting(errors: int | None = 3, **more: Any) -> dict[str, Any]:
    """A policy that ejects soon and looks often."""
    given = {"interval": "0.1s", "baseEjectionTime": "60s", "maxEjectionPercent": 100, **more}
    if errors is not None:
        given["consecutive5xxErrors"] = errors
    return {"loadBalancer": {"simple": "ROUND_ROBIN"}, "outlierDetection": given}


def only(**more: Any) -> dict[str, Any]:
    """As ``ejecting``, but for errors from 500 on."""
    return ejecting(0, **more)


MANY = (Ask(20),)
RPCS = (Ask(12, protocol="grpc"),)
BRIEF = {"baseEjectionTime": "0.8s"}

OUTLIERS = (
    Scenario("three errors in a row", {"a": host(500), "b": host()}, MANY, ejecting(), NEVER),
    Scenario("five errors by default", {"a": host(500), "b": host()}, MANY, ejecting(None), NEVER),
    Scenario(
        "three errors, but never in a row", {"a": host(*[500, 500, 200] * 4), "b": host()}, MANY, ejecting(), NEVER
    ),
    Scenario("a 404 ends a row", {"a": host(*[500, 500, 404] * 4), "b": host()}, MANY, ejecting(), NEVER),
    Scenario("nobody else is there", {"a": host(500)}, MANY, ejecting(), NEVER),
    Scenario("errors do not count", {"a": host(500)}, MANY, ejecting(0), NEVER),
    Scenario(
        "all that fail may go, but not more than half",
        {"a": host(500), "b": host(*[200] * 5, 500)},
        MANY,
        ejecting(maxEjectionPercent=50),
        NEVER,
    ),
    Scenario(
        "ten percent of two hosts is nobody",
        {"a": host(500), "b": host()},
        MANY,
        ejecting(maxEjectionPercent=10),
        NEVER,
    ),
    Scenario("ten percent by default", {"a": host(500), "b": host()}, MANY, ejecting(maxEjectionPercent=0), NEVER),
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
    Scenario("resets are errors", {"a": host(reset()), "b": host()}, MANY, ejecting(), NEVER),
    Scenario("refused connections are errors", {"a": host(refuses=True), "b": host()}, MANY, ejecting(), NEVER),
    Scenario(
        "answers that break off are errors",
        {"a": host(pieces([b"x"], gap=0.02, cut=True)), "b": host()},
        MANY,
        ejecting(),
        NEVER,
    ),
    Scenario(
        "timeouts are errors", {"a": host(hang()), "b": host()}, (Ask(8),), ejecting(), {**NEVER, "timeout": "0.1s"}
    ),
    Scenario(
        "tries that take too long are errors",
        {"a": host(hang()), "b": host()},
        (Ask(8),),
        ejecting(2),
        {"retries": {"attempts": 1, "retryOn": "5xx", "perTryTimeout": "0.1s", "backoff": "0.001s"}},
        anonymous=True,
    ),
    Scenario(
        "gateway errors: 500 is none", {"a": host(500), "b": host()}, MANY, only(consecutiveGatewayErrors=2), NEVER
    ),
    Scenario("gateway errors: 503", {"a": host(503), "b": host()}, MANY, only(consecutiveGatewayErrors=2), NEVER),
    Scenario(
        "gateway errors: 500 ends a row",
        {"a": host(*[502, 500] * 6), "b": host()},
        MANY,
        only(consecutiveGatewayErrors=2),
        NEVER,
    ),
    Scenario(
        "gateway errors: refused connections",
        {"a": host(refuses=True), "b": host()},
        MANY,
        only(consecutiveGatewayErrors=2),
        NEVER,
    ),
    Scenario(
        "gateway errors: timeouts",
        {"a": host(hang()), "b": host()},
        (Ask(8),),
        only(consecutiveGatewayErrors=2),
        {**NEVER, "timeout": "0.1s"},
    ),
    Scenario(
        "both kinds: the shorter row counts",
        {"a": host(503), "b": host(500)},
        MANY,
        ejecting(4, consecutiveGatewayErrors=2),
        NEVER,
    ),
    Scenario(
        "other codes are errors",
        {"a": host(429), "b": host()},
        MANY,
        ejecting(outlierDetectionHttpErrorCodes=[429, 418]),
        NEVER,
    ),
    Scenario(
        "with other codes a 500 is none",
        {"a": host(500), "b": host()},
        MANY,
        ejecting(outlierDetectionHttpErrorCodes=[429]),
        NEVER,
    ),
    Scenario(
        "with other codes resets are errors still",
        {"a": host(reset()), "b": host()},
        MANY,
        ejecting(outlierDetectionHttpErrorCodes=[429]),
        NEVER,
    ),
    Scenario(
        "other codes as gateway errors",
        {"a": host(429), "b": host(502)},
        MANY,
        only(consecutiveGatewayErrors=2, outlierDetectionHttpErrorCodes=[429, 502]),
        NEVER,
    ),
    Scenario(
        "split: refused connections by themselves",
        {"a": host(refuses=True), "b": host()},
        MANY,
        ejecting(3, splitExternalLocalOriginErrors=True, consecutiveLocalOriginFailures=2),
        NEVER,
    ),
    Scenario(
        "split: five refused connections by default",
        {"a": host(refuses=True), "b": host()},
        MANY,
        ejecting(2, splitExternalLocalOriginErrors=True),
        NEVER,
    ),
    Scenario(
        "split: answers are answers",
        {"a": host(503), "b": host()},
        MANY,
        ejecting(3, splitExternalLocalOriginErrors=True, consecutiveLocalOriginFailures=2),
        NEVER,
    ),
    Scenario(
        "split: resets",
        {"a": host(reset()), "b": host()},
        MANY,
        ejecting(3, splitExternalLocalOriginErrors=True, consecutiveLocalOriginFailures=2),
        NEVER,
    ),
    Scenario(
        "split: timeouts",
        {"a": host(hang()), "b": host()},
        (Ask(10),),
        ejecting(3, splitExternalLocalOriginErrors=True, consecutiveLocalOriginFailures=2),
        {**NEVER, "timeout": "0.1s"},
    ),
    Scenario(
        "few are healthy, and all are asked",
        {"a": host(500), "b": host(500), "c": host()},
        (Ask(15, prelude=True), Ask(15)),
        ejecting(minHealthPercent=50),
        NEVER,
    ),
    Scenario(
        "half are healthy, which is enough",
        {"a": host(500), "b": host()},
        (Ask(10), Ask(10)),
        ejecting(minHealthPercent=50),
        NEVER,
    ),
    Scenario(
        "nobody is healthy, and all are asked",
        {"a": host(500), "b": host(500)},
        (Ask(8), Ask(10)),
        ejecting(minHealthPercent=10),
        NEVER,
    ),
    Scenario(
        "nobody is healthy, and nobody is asked", {"a": host(500), "b": host(500)}, (Ask(8), Ask(10)), ejecting(), NEVER
    ),
    Scenario(
        "gRPC statuses count", {"a": host(grpc(14)), "b": host(grpc(0))}, RPCS, ejecting(), NEVER, protocol="GRPC"
    ),
    Scenario(
        "gRPC statuses at the end do not",
        {"a": host(grpc(14, last=True)), "b": host(grpc(0))},
        RPCS,
        ejecting(),
        NEVER,
        protocol="GRPC",
    ),
    Scenario(
        "gRPC: UNAVAILABLE is a gateway error",
        {"a": host(grpc(14)), "b": host(grpc(13))},
        RPCS,
        only(consecutiveGatewayErrors=2),
        NEVER,
        protocol="GRPC",
    ),
    Scenario(
        "gRPC: NOT_FOUND and RESOURCE_EXHAUSTED are none",
        {"a": host(grpc(5)), "b": host(grpc(8))},
        RPCS,
        ejecting(),
        NEVER,
        protocol="GRPC",
    ),
    Scenario(
        "retries hide an ejection",
        {"a": host(500), "b": host()},
        MANY,
        ejecting(),
        {"retries": {"attempts": 2, "retryOn": "5xx", "backoff": "0.001s"}},
        anonymous=True,
    ),
    Scenario(
        "a host comes back",
        {"a": host(500, 500, 500, 200), "b": host()},
        (Ask(10), Ask(10, at=0.3), Ask(10, at=1.8)),
        ejecting(**BRIEF),
        NEVER,
    ),
    Scenario(
        "a host fails again when it has come back",
        {"a": host(500), "b": host()},
        (Ask(10), Ask(10, at=1.8), Ask(10, at=3.6)),
        ejecting(**BRIEF),
        NEVER,
    ),
    Scenario(
        "a host that is well for a while begins anew",
        {"a": host(500, 500, 500, *[200] * 5, 500), "b": host()},
        (Ask(10), Ask(10, at=1.8), Ask(10, at=3.6)),
        ejecting(**BRIEF),
        NEVER,
    ),
    Scenario(
        "a row begins anew after an ejection",
        {"a": host(500), "b": host()},
        (Ask(8), Ask(4, at=1.8), Ask(8, at=1.9)),
        ejecting(**BRIEF),
        NEVER,
    ),
    Scenario(
        "errors of calls that were under way",
        {"a": host(answer(500, delay=0.2)), "b": host()},
        (Ask(12, together=True), Ask(6, at=0.8)),
        ejecting(),
        NEVER,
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
    Scenario(
        "local errors mean nothing if they are not split",
        {"a": host(refuses=True), "b": host()},
        MANY,
        ejecting(4, consecutiveLocalOriginFailures=2),
        NEVER,
    ),
    Scenario(
        "split: nobody says how many",
        {"a": host(refuses=True), "b": host()},
        MANY,
        ejecting(0, splitExternalLocalOriginErrors=True, consecutiveLocalOriginFailures=0),
        NEVER,
    ),
    Scenario(
        "split: gRPC statuses are answers",
        {"a": host(grpc(14)), "b": host(grpc(0))},
        RPCS,
        ejecting(3, splitExternalLocalOriginErrors=True, consecutiveLocalOriginFailures=1),
        NEVER,
        protocol="GRPC",
    ),
    Scenario(
        "split: a connection that is made ends a row",
        {"a": host(*[reset()] * 3, 200), "b": host()},
        MANY,
        ejecting(5, splitExternalLocalOriginErrors=True, consecutiveLocalOriginFailures=2),
        NEVER,
    ),
    Scenario("HTTP/2: resets are errors", {"a": host(reset()), "b": host()}, MANY, ejecting(), NEVER, protocol="HTTP2"),
    Scenario(
        "HTTP/2: resets are gateway errors",
        {"a": host(reset()), "b": host()},
        MANY,
        only(consecutiveGatewayErrors=2),
        NEVER,
        protocol="HTTP2",
    ),
    Scenario(
        "501 is an error, but none of a gateway",
        {"a": host(501), "b": host()},
        MANY,
        ejecting(4, consecutiveGatewayErrors=2),
        NEVER,
    ),
    Scenario(
        "a gateway error counts as both",
        {"a": host(*[502, 500] * 2), "b": host()},
        MANY,
        ejecting(4, consecutiveGatewayErrors=3),
        NEVER,
    ),
    Scenario(
        "other codes: gRPC",
        {"a": host(grpc(14)), "b": host(grpc(0))},
        RPCS,
        ejecting(outlierDetectionHttpErrorCodes=[503]),
        NEVER,
        protocol="GRPC",
    ),
    Scenario(
        "other codes: an answer that is none of them ends a row",
        {"a": host(*[429, 429, 500] * 4), "b": host()},
        MANY,
        ejecting(outlierDetectionHttpErrorCodes=[429]),
        NEVER,
    ),
    Scenario(
        "other codes: a reset counts among them",
        {"a": host(429, reset(), 429, 200), "b": host()},
        (Ask(20, method="POST"),),
        ejecting(outlierDetectionHttpErrorCodes=[429]),
        NEVER,
    ),
    Scenario(
        "a gRPC call that breaks off after its head",
        {"a": host(pieces([b"x"], gap=0.02, cut=True)), "b": host(grpc(0))},
        RPCS,
        ejecting(),
        NEVER,
        protocol="GRPC",
    ),
    Scenario(
        "ten hosts, of which ten percent may go",
        {name: host(500) if name in "ab" else host() for name in "abcdefghij"},
        (Ask(60, prelude=True), Ask(18)),
        ejecting(2, maxEjectionPercent=10),
        NEVER,
        anonymous=True,
    ),
    Scenario(
        "when a place is free, the next may go",
        {"a": host(500, 500, 200), "b": host(*[200] * 4, 500)},
        (Ask(12), Ask(12, at=1.8)),
        ejecting(2, maxEjectionPercent=50, **BRIEF),
        NEVER,
    ),
    Scenario(
        "a least that is never reached",
        {"a": host(500), "b": host(), "c": host()},
        (Ask(20, prelude=True), Ask(9)),
        ejecting(minHealthPercent=100),
        NEVER,
    ),
    Scenario(
        "other codes: gRPC has its own",
        {"a": host(grpc(14)), "b": host(grpc(0))},
        RPCS,
        ejecting(outlierDetectionHttpErrorCodes=[429]),
        NEVER,
        protocol="GRPC",
    ),
    Scenario(
        "other codes: gRPC's RESOURCE_EXHAUSTED",
        {"a": host(grpc(8)), "b": host(grpc(0))},
        RPCS,
        ejecting(outlierDetectionHttpErrorCodes=[429]),
        NEVER,
        protocol="GRPC",
    ),
    Scenario(
        "other codes: gRPC without a status",
        {"a": host(answer(200, b"", [GRPC])), "b": host(grpc(0))},
        RPCS,
        ejecting(outlierDetectionHttpErrorCodes=[200]),
        NEVER,
        protocol="GRPC",
    ),
    Scenario(
        "other codes: a gRPC call that HTTP answers",
        {"a": host(429), "b": host(grpc(0))},
        RPCS,
        ejecting(outlierDetectionHttpErrorCodes=[429]),
        NEVER,
        protocol="GRPC",
    ),
    Scenario(
        "other codes: a gRPC call that HTTP answers with another error",
        {"a": host(503), "b": host(grpc(0))},
        RPCS,
        ejecting(outlierDetectionHttpErrorCodes=[429]),
        NEVER,
        protocol="GRPC",
    ),
    Scenario(
        "other codes: a gRPC call that HTTP answers with 200, in head and end",
        {"a": host(grpc(14, last=True)), "b": host(grpc(0))},
        RPCS,
        ejecting(outlierDetectionHttpErrorCodes=[200]),
        NEVER,
        protocol="GRPC",
    ),
    Scenario(
        "an ejection between two tries",
        {"a": host(500), "b": host()},
        (Ask(10),),
        ejecting(1),
        {"retries": {"attempts": 1, "retryOn": "5xx", "backoff": "0.001s"}},
        anonymous=True,
    ),
    Scenario(
        "all are ejected between two tries",
        {"a": host(500)},
        (Ask(), Ask()),
        ejecting(1),
        {"retries": {"attempts": 2, "retryOn": "5xx", "backoff": "0.1s"}},
    ),
    Scenario(
        "refused, and ejected between two tries",
        {"a": host(refuses=True)},
        (Ask(), Ask()),
        ejecting(1),
        {"retries": {"attempts": 2, "retryOn": "connect-failure", "backoff": "0.1s"}},
    ),
)
