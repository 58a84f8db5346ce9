"""Scenarios for mirrors, weights, faults and the other settings of routes."""

from __future__ import annotations

from typing import Any

from tests.interop.agreement.scenario import Ask, Scenario, grpc, host
from tests.support.fakes.backends import answer, reset

COPY = {"copy": {"copy": host()}}
TO_COPY = {"mirrors": [{"destination": {"host": "copy"}}]}
COPIED = ("host", "x-envoy-internal", "x-envoy-expected-rq-timeout-ms")
AGAIN = {"retries": {"attempts": 1, "retryOn": "5xx", "backoff": "0.001s"}}
ALL = {"percentage": {"value": 100}}


def share(first: int, second: int) -> dict[str, Any]:
    """A route to two services."""
    return {
        "route": [{"destination": {"host": ""}, "weight": first}, {"destination": {"host": "new"}, "weight": second}]
    }


def fault(**what: Any) -> dict[str, Any]:
    """A route that harms."""
    return {"fault": {kind: {**how, **ALL} for kind, how in what.items()}}


FIVE = {name: host() for name in "abcde"}
EJECTING = {
    "outlierDetection": {
        "consecutive5xxErrors": 2,
        "interval": "0.1s",
        "baseEjectionTime": "60s",
        "maxEjectionPercent": 100,
    }
}
NEW = {"new": {"new": host()}}

ROUTES = (
    Scenario("a copy", {"a": host()}, (Ask(3),), http=TO_COPY, others=COPY, received=COPIED),
    Scenario(
        "a copy of a body",
        {"a": host()},
        (Ask(2, method="POST", body=b"order"),),
        http=TO_COPY,
        others=COPY,
        received=("content-length",),
    ),
    Scenario("a copy, and a timeout", {"a": host()}, http=TO_COPY | {"timeout": "3s"}, others=COPY, received=COPIED),
    Scenario(
        "a copy of no call",
        {"a": host()},
        (Ask(5),),
        http={"mirrors": [{"destination": {"host": "copy"}, "percentage": {"value": 0}}]},
        others=COPY,
    ),
    Scenario(
        "a copy of half the calls",
        {"a": host()},
        (Ask(400),),
        http={"mirrors": [{"destination": {"host": "copy"}, "percentage": {"value": 50}}]},
        others=COPY,
        anonymous=True,
        shares=True,
    ),
    Scenario("a copy that fails", {"a": host()}, (Ask(3),), http=TO_COPY, others={"copy": {"copy": host(503)}}),
    Scenario("a copy that is reset", {"a": host()}, (Ask(3),), http=TO_COPY, others={"copy": {"copy": host(reset())}}),
    Scenario(
        "a copy for nobody", {"a": host()}, (Ask(3),), http=TO_COPY, others={"copy": {"copy": host(refuses=True)}}
    ),
    Scenario("a copy of a call that is tried again", {"a": host(503, 200)}, http=TO_COPY | AGAIN, others=COPY),
    Scenario(
        "two copies",
        {"a": host()},
        http={"mirrors": [{"destination": {"host": "copy"}}, {"destination": {"host": "new"}}]},
        others=COPY | NEW,
    ),
    Scenario(
        "a copy of a rewritten call",
        {"a": host()},
        (Ask(target="/old/x"),),
        http=TO_COPY | {"rewrite": {"uri": "/new", "authority": "shop"}},
        others=COPY,
        received=("host", "x-envoy-original-path"),
    ),
    Scenario("nine to one", {"a": host()}, (Ask(400),), http=share(90, 10), others=NEW, shares=True),
    Scenario("all to none", {"a": host()}, (Ask(40),), http=share(100, 0), others=NEW),
    Scenario(
        "tries stay with the service that was chosen",
        {"a": host(503)},
        (Ask(40),),
        http=share(50, 50) | AGAIN,
        others={"new": {"new": host(503)}},
        anonymous=True,
    ),
    Scenario("an abort", {"a": host()}, http=fault(abort={"httpStatus": 418})),
    Scenario("an abort is not tried again", {"a": host()}, http=fault(abort={"httpStatus": 503}) | AGAIN),
    Scenario(
        "an abort of a gRPC call",
        {"a": host()},
        (Ask(protocol="grpc"),),
        http=fault(abort={"httpStatus": 503}),
        protocol="GRPC",
    ),
    Scenario(
        "a delay, and a timeout that is shorter",
        {"a": host()},
        http=fault(delay={"fixedDelay": "0.3s"}) | {"timeout": "0.1s"},
    ),
    Scenario(
        "a delay before an abort", {"a": host()}, http=fault(delay={"fixedDelay": "0.1s"}, abort={"httpStatus": 500})
    ),
    Scenario("an abort is not copied", {"a": host()}, http=fault(abort={"httpStatus": 503}) | TO_COPY, others=COPY),
    Scenario(
        "a copy by HTTP/2",
        {"a": host()},
        (Ask(2, protocol="h2", method="POST", body=b"x"),),
        http=TO_COPY,
        others=COPY,
        received=COPIED,
        protocol="HTTP2",
    ),
    Scenario(
        "a copy of a gRPC call",
        {"a": host(grpc(0))},
        (Ask(2, protocol="grpc"),),
        http=TO_COPY,
        others={"copy": {"copy": host(grpc(14))}},
        received=COPIED,
        protocol="GRPC",
    ),
    Scenario(
        "a slow copy",
        {"a": host()},
        (Ask(3),),
        http=TO_COPY | {"timeout": "1s"},
        others={"copy": {"copy": host(answer(delay=0.5))}},
    ),
    Scenario("nobody stays by a cookie yet", {"a": host()}, session="stay", answered=("set-cookie",)),
    Scenario(
        "staying by a cookie",
        FIVE,
        tuple(Ask(4, session=name) for name in "abcde"),
        session="stay",
        answered=("set-cookie",),
    ),
    Scenario(
        "staying by a header",
        FIVE,
        tuple(Ask(4, session=name) for name in "abcde"),
        session="header x-stay",
        answered=("x-stay",),
    ),
    Scenario(
        "staying with a host that has gone",
        {"a": host(refuses=True), "b": host()},
        (Ask(2, session="a"),),
        policy={"loadBalancer": {"simple": "ROUND_ROBIN"}},
        session="stay",
        answered=("set-cookie",),
    ),
    Scenario(
        "staying with a host that fails",
        {"a": host(503), "b": host()},
        (Ask(2, session="a"),),
        http=AGAIN,
        session="stay",
        answered=("set-cookie",),
    ),
    Scenario(
        "staying with a host that is ejected",
        {"a": host(503), "b": host()},
        (Ask(2, session="a"), Ask(3, session="a")),
        EJECTING,
        {"retries": {"attempts": 0}},
        session="stay",
        answered=("set-cookie",),
    ),
    Scenario(
        "staying goes before hashing",
        FIVE,
        (Ask(3, session="a", headers={"x-user": "1"}), Ask(3, session="b", headers={"x-user": "1"})),
        {"loadBalancer": {"consistentHash": {"httpHeaderName": "x-user"}}},
        session="stay",
    ),
    Scenario(
        "who answers",
        {"a": host(answer(headers=[(b"server", b"shop")]))},
        answered=("server",),
        instead={0: "1 x 200 server=shop [-] via_upstream tries=1 a#1"},
        because="a server's name is its own to say",
    ),
    Scenario("a copy is not sent again", {"a": host()}, http=TO_COPY | AGAIN, others={"copy": {"copy": host(503)}}),
    Scenario("a copy of a call to nobody", {"a": host(refuses=True)}, http=TO_COPY, others=COPY),
    Scenario(
        "a copy of a call that has no room",
        {"a": host(answer(delay=0.3))},
        (Ask(2, together=True),),
        {"connectionPool": {"http": {"http2MaxRequests": 1}}},
        TO_COPY,
        others=COPY,
    ),
    Scenario(
        "a copy of a call for which all are ejected",
        {"a": host(500)},
        (Ask(2), Ask()),
        EJECTING,
        TO_COPY | {"retries": {"attempts": 0}},
        others=COPY,
        instead={1: "1 x 503 'no healthy upstream' [UH] no_healthy_upstream tries=1 copy#1"},
        because="a copy is for its own destination, which is there",
    ),
    Scenario(
        "staying, and a host that nobody knows",
        {"a": host()},
        (Ask(headers={"cookie": 'stay="CgsxMC4wLjAuMTo4MA=="'}), Ask(headers={"cookie": "stay=x"})),
        session="stay",
        answered=("set-cookie",),
    ),
    Scenario(
        "staying by HTTP/2",
        FIVE,
        tuple(Ask(2, session=name, protocol="h2") for name in "abc"),
        session="stay",
        protocol="HTTP2",
        answered=("set-cookie",),
    ),
)
