"""Scenarios for retries and timeouts."""

from __future__ import annotations

from functools import partial
from typing import Any

from tests.interop.agreement.scenario import (
    NEVER,
    NOTHING,
    ROUND_ROBIN,
    Ask,
    Host,
    Json,
    Scenario,
    grpc,
    host,
    retry_on,
)
from tests.support.fakes.backends import answer, early, echo, hang, pieces, reset

ENDED = (
    "'upstream connect error or disconnect/reset before headers. reset reason: connection termination' [UC] "
    "upstream_reset_before_response_started{connection_termination"
)


def grpc_call(name: str, server: Host, headers: Json = NOTHING, **more: Any) -> Scenario:
    return Scenario(name, {"a": server}, (Ask(protocol="grpc", headers=headers),), protocol="GRPC", **more)


def override(name: str, server: Host, settings: Json, **more: Any) -> Scenario:
    """The caller sends each setting in a header ``x-envoy-NAME``."""
    headers = {f"x-envoy-{key}": value for key, value in settings.items()}
    return Scenario(name, {"a": server}, (Ask(headers=headers),), heard=True, **more)


in_turn = partial(Scenario, policy=ROUND_ROBIN, anonymous=True)
POST = (Ask(method="POST", body=b"order"),)
LIMITED = answer(503, headers=[(b"x-envoy-ratelimited", b"true")])

RETRIES = (
    Scenario("by default a 503 is an answer", {"a": host(503, 200)}),
    Scenario("by default a 500 is an answer", {"a": host(500, 200)}),
    Scenario("by default a reset is a failure", {"a": host(reset(), 200)}, POST),
    Scenario("by default a refused connection is tried again", {"a": host(refuses=True)}),
    in_turn(
        "by default a refused connection leads elsewhere",
        {"a": host(refuses=True), "b": host(), "c": host()},
        (Ask(20),),
    ),
    Scenario("no retries: a refused connection", {"a": host(refuses=True)}, http=NEVER),
    Scenario("5xx: a 503", {"a": host(503, 200)}, http=retry_on("5xx")),
    Scenario("5xx: a 500 of a POST", {"a": host(500, 200)}, POST, http=retry_on("5xx")),
    Scenario("5xx: a 404", {"a": host(404, 200)}, http=retry_on("5xx")),
    Scenario("5xx: never better", {"a": host(503)}, http=retry_on("5xx")),
    Scenario("5xx: better in the end", {"a": host(500, 502, 504, 200)}, http=retry_on("5xx", 3)),
    Scenario("5xx: a reset of a GET", {"a": host(reset(), 200)}, http=retry_on("5xx")),
    Scenario("5xx: resets without end", {"a": host(reset())}, http=retry_on("5xx")),
    in_turn(
        "5xx: another host each time", {"a": host(503), "b": host(503), "c": host(503)}, (Ask(6),), http=retry_on("5xx")
    ),
    Scenario("gateway-error: a 500", {"a": host(500, 200)}, http=retry_on("gateway-error")),
    Scenario("gateway-error: 502 and 504", {"a": host(502, 504, 200)}, http=retry_on("gateway-error")),
    Scenario("gateway-error: a reset", {"a": host(reset(), 200)}, http=retry_on("gateway-error")),
    Scenario("reset: a 503", {"a": host(503, 200)}, http=retry_on("reset")),
    Scenario("reset: a reset", {"a": host(reset(), 200)}, http=retry_on("reset")),
    Scenario("reset: a refused connection", {"a": host(refuses=True)}, http=retry_on("reset", 1)),
    Scenario(
        "reset: after the answer has begun",
        {"a": host(pieces([b"half"], gap=0.05, cut=True), 200)},
        http=retry_on("reset,5xx"),
    ),
    Scenario("connect-failure: a reset", {"a": host(reset(), 200)}, POST, http=retry_on("connect-failure")),
    Scenario("retriable-4xx: a 409", {"a": host(409, 200)}, http=retry_on("retriable-4xx")),
    Scenario("retriable-4xx: a 404", {"a": host(404, 200)}, http=retry_on("retriable-4xx")),
    Scenario("a status code by itself", {"a": host(418, 404, 200)}, http=retry_on("404,418")),
    Scenario("a status code among words", {"a": host(503, 429, 200)}, http=retry_on("gateway-error,429")),
    Scenario("a rate limit's answer stays", {"a": host(LIMITED, 200)}, http=retry_on("5xx")),
    Scenario("a rate limit's answer, when asked for", {"a": host(LIMITED, 200)}, http=retry_on("envoy-ratelimited")),
    *(
        grpc_call(
            f"by default a gRPC call that is {name}",
            host(grpc(code), grpc(0)),
            instead={0: f"1 x 200/{code} [-] via_upstream tries=1 a#1"},
            because="what the application has answered is repeated only if a policy asks for it",
        )
        for name, code in (("UNAVAILABLE", 14), ("CANCELLED", 1))
    ),
    grpc_call("unavailable and cancelled", host(grpc(14), grpc(1), grpc(0)), http=retry_on("unavailable,cancelled")),
    grpc_call("by default a gRPC call that is INTERNAL", host(grpc(13), grpc(0))),
    grpc_call("by default a gRPC call that is UNAVAILABLE at its end", host(grpc(14, last=True), grpc(0))),
    grpc_call(
        "resource-exhausted and deadline-exceeded",
        host(grpc(8), grpc(4), grpc(0)),
        http=retry_on("resource-exhausted,deadline-exceeded"),
    ),
    grpc_call("internal", host(grpc(13), grpc(0)), http=retry_on("internal")),
    grpc_call("internal: never better", host(grpc(13)), http=retry_on("internal")),
    grpc_call("a gRPC call to nobody", host(refuses=True)),
    grpc_call("gRPC: 5xx heeds no gRPC status", host(grpc(14), grpc(0)), http=retry_on("5xx")),
    Scenario(
        "refused-stream: a reset stream", {"a": host(reset(), 200)}, http=retry_on("refused-stream"), protocol="HTTP2"
    ),
    Scenario("a try without an answer in time", {"a": host(hang(), 200)}, http=retry_on("5xx", perTryTimeout="0.2s")),
    Scenario("tries without an answer in time", {"a": host(hang())}, http=retry_on("5xx", 1, perTryTimeout="0.2s")),
    Scenario(
        "a try that nobody makes again", {"a": host(hang())}, http=retry_on("connect-failure", 1, perTryTimeout="0.2s")
    ),
    Scenario(
        "a timeout of all tries together",
        {"a": host(hang())},
        http=retry_on("5xx", 5, perTryTimeout="0.25s") | {"timeout": "0.6s"},
    ),
    Scenario("a timeout", {"a": host(hang())}, http={"timeout": "0.2s"}),
    grpc_call("a timeout of a gRPC call", host(hang()), http={"timeout": "0.2s"}),
    Scenario(
        "a timeout after the answer has begun",
        {"a": host(pieces([b"a", b"b", b"c"], gap=0.2))},
        http={"timeout": "0.3s"},
    ),
    Scenario(
        "what a backend is told of the timeout",
        {"a": host()},
        http={"timeout": "3s"},
        received=("x-envoy-expected-rq-timeout-ms", "x-forwarded-proto", "host"),
    ),
    Scenario(
        "what a backend is told of the time for a try",
        {"a": host()},
        http=retry_on("5xx", perTryTimeout="2s") | {"timeout": "3s"},
        received=("x-envoy-expected-rq-timeout-ms",),
    ),
    override(
        "a caller's own retries",
        host(503, 503, 503, 200),
        {"retry-on": "5xx", "max-retries": "3"},
        received=("x-envoy-retry-on", "x-envoy-max-retries"),
    ),
    override("a caller's own retries without a policy", host(503, 200), {"retry-on": "5xx"}, http=NEVER),
    override(
        "a caller's own status codes",
        host(418, 200),
        {"retry-on": "retriable-status-codes", "retriable-status-codes": "418"},
    ),
    override(
        "a caller's own headers to try again for",
        host(answer(200, headers=[(b"x-again", b"1")]), 200),
        {"retry-on": "retriable-headers", "retriable-header-names": "x-again"},
    ),
    grpc_call(
        "a caller's own gRPC retries", host(grpc(13), grpc(0)), {"x-envoy-retry-grpc-on": "internal"}, heard=True
    ),
    override("a caller's own timeout", host(hang()), {"upstream-rq-timeout-ms": "200"}, http={"timeout": "5s"}),
    override(
        "a caller's own time for a try", host(hang(), 200), {"upstream-rq-per-try-timeout-ms": "200", "retry-on": "5xx"}
    ),
    override(
        "a caller that wants 204 for a timeout",
        host(hang()),
        {"upstream-rq-timeout-alt-response": "1"},
        http={"timeout": "0.2s"},
    ),
    Scenario(
        "a caller that Istio does not let speak",
        {"a": host(503, 200)},
        (Ask(headers={"x-envoy-retry-on": "5xx"}),),
        instead={0: "1 x 200 [-] via_upstream tries=2 a#1 a#2"},
        because="a sidecar's own application may say how its requests are to be treated, as Istio's task pages have it",
    ),
    Scenario(
        "a body that is sent again",
        {"a": host(503, echo())},
        (Ask(method="POST", body=b"x" * 200_000),),
        http=retry_on("5xx"),
        received=("content-length",),
    ),
    Scenario(
        "a body that is too large to be kept",
        {"a": host(503, 200)},
        (Ask(method="POST", body=b"x" * 3_000_000),),
        http=retry_on("5xx"),
    ),
    Scenario(
        "an answer before the end of a body",
        {"a": host(early(413), 200)},
        (Ask(method="POST", body=b"x" * 1000),),
        http=retry_on("5xx"),
    ),
    Scenario(
        "reset-before-request: a refused connection",
        {"a": host(refuses=True)},
        http=retry_on("reset-before-request", 1),
    ),
    Scenario(
        "reset-before-request: a reset after it",
        {"a": host(reset(), 200)},
        POST,
        http=retry_on("reset-before-request", 1),
    ),
    Scenario("HEAD", {"a": host(503, answer(200, b""))}, (Ask(method="HEAD"),), http=retry_on("5xx")),
    Scenario("PUT", {"a": host(reset(), 200)}, (Ask(method="PUT", body=b"x"),), http=retry_on("5xx")),
    override("a caller that wants no retries", host(503, 200), {"max-retries": "0"}, http=retry_on("5xx")),
    override("a caller that wants more tries", host(503), {"max-retries": "4"}, http=retry_on("5xx", 1)),
    override("a caller that wants fewer tries", host(503), {"max-retries": "1"}, http=retry_on("5xx", 4)),
    override(
        "a caller without a timeout", host(answer(delay=0.4)), {"upstream-rq-timeout-ms": "0"}, http={"timeout": "0.2s"}
    ),
    override(
        "a caller whose timeout is no number",
        host(answer(delay=0.4)),
        {"upstream-rq-timeout-ms": "soon"},
        http={"timeout": "0.2s"},
    ),
    override(
        "a caller's time for a try that is longer than the timeout",
        host(hang()),
        {"upstream-rq-per-try-timeout-ms": "900"},
        http={"timeout": "0.2s"},
        received=("x-envoy-expected-rq-timeout-ms",),
    ),
    override("a caller's unknown words", host(503, 200), {"retry-on": "often,gateway-error"}),
    override(
        "a caller's codes among the route's",
        host(418, 404, 200),
        {"retriable-status-codes": "418"},
        http=retry_on("404"),
    ),
    grpc_call(
        "gRPC: tries without an answer in time",
        host(hang()),
        http=retry_on("unavailable,5xx", 1, perTryTimeout="0.2s"),
        instead={0: "1 x 200/14 '' [UT] upstream_per_try_timeout tries=1 a#1"},
        because="what may have been done is not done again",
    ),
    grpc_call("gRPC: a reset", host(reset(), grpc(0)), http=retry_on("cancelled", 1)),
    grpc_call("gRPC: an HTTP status", host(503, grpc(0))),
    grpc_call(
        "gRPC: what a backend is told of the timeout",
        host(grpc(0)),
        http={"timeout": "3s"},
        received=("grpc-timeout", "x-envoy-expected-rq-timeout-ms"),
    ),
    Scenario("HTTP/2: a reset", {"a": host(reset(), 200)}, http=retry_on("reset"), protocol="HTTP2"),
    Scenario("HTTP/2: a reset that stays", {"a": host(reset(), 200)}, http=NEVER, protocol="HTTP2"),
    Scenario(
        "HTTP/2: a reset after the answer has begun",
        {"a": host(pieces([b"half"], gap=0.05, cut=True))},
        (Ask(protocol="h2"),),
        http=retry_on("reset,5xx"),
        protocol="HTTP2",
    ),
    Scenario(
        "a try that is as long as the timeout",
        {"a": host(hang())},
        http=retry_on("5xx", 2, perTryTimeout="3s") | {"timeout": "0.2s"},
    ),
    Scenario(
        "a timeout while waiting to try again",
        {"a": host(503)},
        http={"retries": {"attempts": 5, "retryOn": "5xx", "backoff": "20s"}, "timeout": "0.3s"},
        received=("x-envoy-expected-rq-timeout-ms",),
    ),
    Scenario("a slow answer in time", {"a": host(answer(delay=0.2))}, http={"timeout": "1s"}),
    Scenario(
        "a redirect is an answer",
        {"a": host(answer(302, headers=[(b"location", b"/x")]), 200)},
        http=retry_on("5xx"),
        answered=("location",),
    ),
    Scenario("504 of a backend", {"a": host(504)}, http=NEVER),
    Scenario(
        "all words of Envoy",
        {"a": host(409, reset(), 503, 200)},
        http=retry_on("5xx,gateway-error,reset,connect-failure,refused-stream,retriable-4xx", 5),
    ),
    Scenario(
        "5xx: a reset of a POST",
        {"a": host(reset(), 200)},
        POST,
        http=retry_on("5xx"),
        instead={0: f"1 x 503 {ENDED} tries=1 a#1"},
        because="what may have been done is not done again",
    ),
    Scenario(
        "5xx: a POST without an answer in time",
        {"a": host(hang(), 200)},
        POST,
        http=retry_on("5xx", perTryTimeout="0.2s"),
        instead={0: "1 x 504 'upstream request timeout' [UT] upstream_per_try_timeout tries=1 a#1"},
        because="what may have been done is not done again",
    ),
    Scenario(
        "a connection that its server was closing",
        {"a": host(200, reset(), 200)},
        (Ask(), Ask(), Ask()),
        http=NEVER,
        instead={1: "1 x 200 [-] via_upstream tries=2 a#1 a#2"},
        because="a request must not be lost with a connection that was ending anyway",
    ),
    grpc_call(
        "a gRPC call's own time",
        host(hang()),
        {"grpc-timeout": "200m"},
        instead={0: "1 x 200/4 '' [UT] response_timeout tries=1 a#1"},
        because="gRPC has a status for it, which clients expect",
    ),
    grpc_call(
        "a gRPC call's own time, and a longer timeout",
        host(hang()),
        {"grpc-timeout": "200m"},
        http={"timeout": "3s"},
        received=("grpc-timeout",),
        instead={0: "1 x 200/4 '' [UT] response_timeout tries=1 a#1 grpc-timeout=200m"},
        because="gRPC has a status for it, which clients expect",
    ),
    grpc_call(
        "a gRPC call's own time, and a shorter timeout",
        host(hang()),
        {"grpc-timeout": "3S"},
        http={"timeout": "0.2s"},
        received=("grpc-timeout",),
    ),
    grpc_call(
        "a gRPC call's own time, heard in time",
        host(grpc(0)),
        {"grpc-timeout": "2S"},
        received=("grpc-timeout", "x-envoy-expected-rq-timeout-ms"),
    ),
    in_turn("both hosts have failed already", {"a": host(503), "b": host(503)}, (Ask(4),), http=retry_on("5xx", 4)),
    in_turn(
        "hosts that have failed may be asked again",
        {"a": host(503), "b": host(503)},
        (Ask(4),),
        http=retry_on("5xx", 3, retryIgnorePreviousHosts=False),
    ),
    in_turn(
        "weights, and other hosts",
        {"a": host(503, weight=5), "b": host(503, weight=1)},
        (Ask(6),),
        http=retry_on("5xx", 1),
    ),
    Scenario(
        "the host that has failed is named again and again",
        {"a": host(503, weight=120), "b": host(weight=1)},
        policy=ROUND_ROBIN,
        http=retry_on("5xx", 1),
        instead={0: "1 x 200 [-] via_upstream tries=2 a#1 b#2"},
        because="another host is what retryIgnorePreviousHosts asks for",
    ),
)
