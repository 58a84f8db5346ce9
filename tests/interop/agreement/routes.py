"""Scenarios for mirrors, weights, faults and the other settings of routes."""

from __future__ import annotations

from functools import partial
from typing import Any

from tests.interop.agreement.scenario import (
    FIVE,
    NEVER,
    NOTHING,
    ROUND_ROBIN,
    Ask,
    Scenario,
    detection,
    grpc,
    host,
    retry_on,
)
from tests.support.fakes.backends import answer, reset

COPY = {"copy": {"copy": host()}}
TO_COPY = {"mirrors": [{"destination": {"host": "copy"}}]}
COPIED = ("host", "x-envoy-internal", "x-envoy-expected-rq-timeout-ms")
AGAIN = retry_on("5xx", 1)
ALL = {"percentage": {"value": 100}}


def share(first: int, second: int) -> dict[str, Any]:
    """A route to two services."""
    return {
        "route": [{"destination": {"host": ""}, "weight": first}, {"destination": {"host": "new"}, "weight": second}]
    }


def fault(**what: Any) -> dict[str, Any]:
    """A route that harms."""
    return {"fault": {kind: {**how, **ALL} for kind, how in what.items()}}


EJECTING = detection(2)
NEW = {"new": {"new": host()}}


def mirrored(name: str, *fields: Any, server=host(), copy=host(), http=NOTHING, **more: Any) -> Scenario:
    """A route with a mirror, whose host is ``copy``."""
    return Scenario(name, {"a": server}, *fields, http=TO_COPY | http, others={"copy": {"copy": copy}}, **more)


sticky = partial(Scenario, session="stay", answered=("set-cookie",))

ROUTES = (
    mirrored("a copy", (Ask(3),), received=COPIED),
    mirrored("a copy of a body", (Ask(2, method="POST", body=b"order"),), received=("content-length",)),
    mirrored("a copy, and a timeout", http={"timeout": "3s"}, received=COPIED),
    mirrored(
        "a copy of no call",
        (Ask(5),),
        http={"mirrors": [{"destination": {"host": "copy"}, "percentage": {"value": 0}}]},
    ),
    mirrored(
        "a copy of half the calls",
        (Ask(400),),
        http={"mirrors": [{"destination": {"host": "copy"}, "percentage": {"value": 50}}]},
        anonymous=True,
        shares=True,
    ),
    mirrored("a copy that fails", (Ask(3),), copy=host(503)),
    mirrored("a copy that is reset", (Ask(3),), copy=host(reset())),
    mirrored("a copy for nobody", (Ask(3),), copy=host(refuses=True)),
    mirrored("a copy of a call that is tried again", http=AGAIN, server=host(503, 200)),
    Scenario(
        "two copies",
        {"a": host()},
        http={"mirrors": [{"destination": {"host": "copy"}}, {"destination": {"host": "new"}}]},
        others=COPY | NEW,
    ),
    mirrored(
        "a copy of a rewritten call",
        (Ask(target="/old/x"),),
        http={"rewrite": {"uri": "/new", "authority": "shop"}},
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
    mirrored("an abort is not copied", http=fault(abort={"httpStatus": 503})),
    mirrored("a copy by HTTP/2", (Ask(2, protocol="h2", method="POST", body=b"x"),), received=COPIED, protocol="HTTP2"),
    mirrored(
        "a copy of a gRPC call",
        (Ask(2, protocol="grpc"),),
        received=COPIED,
        protocol="GRPC",
        server=host(grpc(0)),
        copy=host(grpc(14)),
    ),
    mirrored("a slow copy", (Ask(3),), http={"timeout": "1s"}, copy=host(answer(delay=0.5))),
    sticky("nobody stays by a cookie yet", {"a": host()}),
    sticky("staying by a cookie", FIVE, tuple(Ask(4, session=name) for name in "abcde")),
    Scenario(
        "staying by a header",
        FIVE,
        tuple(Ask(4, session=name) for name in "abcde"),
        session="header x-stay",
        answered=("x-stay",),
    ),
    sticky(
        "staying with a host that has gone", {"a": host(refuses=True), "b": host()}, (Ask(2, session="a"),), ROUND_ROBIN
    ),
    sticky("staying with a host that fails", {"a": host(503), "b": host()}, (Ask(2, session="a"),), http=AGAIN),
    sticky(
        "staying with a host that is ejected",
        {"a": host(503), "b": host()},
        (Ask(2, session="a"), Ask(3, session="a")),
        EJECTING,
        NEVER,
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
    mirrored("a copy is not sent again", http=AGAIN, copy=host(503)),
    mirrored("a copy of a call to nobody", server=host(refuses=True)),
    mirrored(
        "a copy of a call that has no room",
        (Ask(2, together=True),),
        {"connectionPool": {"http": {"http2MaxRequests": 1}}},
        server=host(answer(delay=0.3)),
    ),
    mirrored(
        "a copy of a call for which all are ejected",
        (Ask(2), Ask()),
        EJECTING,
        http=NEVER,
        instead={1: "1 x 503 'no healthy upstream' [UH] no_healthy_upstream tries=1 copy#1"},
        because="a copy is for its own destination, which is there",
        server=host(500),
    ),
    sticky(
        "staying, and a host that nobody knows",
        {"a": host()},
        (Ask(headers={"cookie": 'stay="CgsxMC4wLjAuMTo4MA=="'}), Ask(headers={"cookie": "stay=x"})),
    ),
    sticky("staying by HTTP/2", FIVE, tuple(Ask(2, session=name, protocol="h2") for name in "abc"), protocol="HTTP2"),
)
