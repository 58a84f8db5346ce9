"""Scenarios with external authorizers."""

from __future__ import annotations

from typing import Any

from meshd.net.grpc.wire import frame
from meshd.policy.ext_authz.grpc import MESSAGES as M
from tests.interop.agreement.scenario import AUTHORIZER, Ask, Host, Scenario, host
from tests.support.fakes.backends import GRPC, Behaviour, answer, hang, reset

TOLD = {"includeRequestHeadersInCheck": ["x-call", "x-a*", "*-z"]}


def asking(name: str, *script: Behaviour | int, asks: tuple[Ask, ...] = (Ask(),), **more: Any) -> Scenario:
    """A provider that speaks HTTP, and its answers. ``provider``: what else is said of it."""
    provider = {"envoyExtAuthzHttp": {"timeout": "0.3s", **TOLD, **more.pop("provider", {})}}
    others = {AUTHORIZER: {AUTHORIZER: more.pop("at", host(*script))}}
    return Scenario(name, {"a": host()}, asks, others=others, authorizer=provider, **more)


def calling(name: str, *script: Behaviour | int, asks: tuple[Ask, ...] = (Ask(),), **more: Any) -> Scenario:
    """The same by gRPC."""
    provider = {"envoyExtAuthzGrpc": {"timeout": "0.3s", **more.pop("provider", {})}}
    others = {AUTHORIZER: {AUTHORIZER: host(*script)}}
    return Scenario(name, {"a": host()}, asks, others=others, authorizer=provider, **more)


def say(status: int = 0, **more: Any) -> Behaviour:
    """A ``CheckResponse``."""
    message = M.CheckResponse(status=M.Status(code=status), **more)
    return answer(200, frame(message.SerializeToString()), [GRPC], trailers=[(b"grpc-status", b"0")])


def header(name: str, value: str, action: int = 0, *, append: bool = False) -> Any:
    """A ``HeaderValueOption``."""
    made = M.HeaderValueOption(header=M.HeaderValue(key=name, value=value), append_action=action)
    if append:
        made.append.value = True
    return made


SENT = {"x-a": "1", "b-z": "2", "x-other": "3", "authorization": "Bearer t", "x-up": "client"}
UP = [(b"x-up", b"first"), (b"x-up", b"last"), (b"x-down", b"d"), (b"x-no", b"n"), (b"location", b"/login")]
OVER = Ask(method="POST", body=b"12345678901")
JUST = Ask(method="POST", body=b"1234567890")
PART = {"includeRequestBodyInCheck": {"maxRequestBytes": 10, "allowPartialMessage": True}}
WHOLE = {"includeRequestBodyInCheck": {"maxRequestBytes": 10}}
PARTIAL = ("x-envoy-auth-partial-body",)
DENIED = M.DeniedHttpResponse(status=M.HttpStatus(code=401), headers=[header("x-no", "n")], body="who?")

AUTHORIZERS = (
    asking(
        "a yes", 200, asks=(Ask(2, headers=SENT),), asked=("x-a", "b-z", "x-other", "authorization"), received=("x-up",)
    ),
    asking("a no", answer(401, b"who?", UP), answered=("x-no", "location", "x-down")),
    asking("a no without words", 403),
    asking("a redirect", answer(302, b"", UP), answered=("location",)),
    asking("a yes that is none", 201),
    asking(
        "a no to a gRPC call",
        answer(403, b"no way", UP),
        asks=(Ask(protocol="grpc"),),
        answered=("grpc-message", "x-no"),
    ),
    asking(
        "headers of a yes",
        answer(200, b"", [*UP, (b"x-envoy-auth-headers-to-remove", b"x-other, x-a")]),
        asks=(Ask(headers=SENT),),
        provider={"headersToUpstreamOnAllow": ["x-up"], "headersToDownstreamOnAllow": ["x-d*"]},
        received=("x-up", "x-no", "x-other", "x-a"),
        answered=("x-down", "x-no"),
    ),
    asking(
        "headers of a no",
        answer(403, b"no", UP),
        provider={"headersToDownstreamOnDeny": ["X-No"]},
        answered=("x-no", "x-down", "location"),
    ),
    asking(
        "more headers, and another path",
        200,
        asks=(Ask(headers=SENT, target="/x?y=z"),),
        provider={
            "pathPrefix": "/check",
            "includeAdditionalHeadersInCheck": {"x-a": "over", "x-new": "%REQ(x-other)% %REQ(:path)%"},
        },
        asked=("x-a", "x-new"),
    ),
    asking("an authorizer that is broken", 503, 500),
    asking("a broken one, and an open door", 503, provider={"failOpen": True}),
    asking("a broken one, and another status", 500, provider={"statusOnError": "502"}),
    asking("an authorizer that is silent", hang()),
    asking("a silent one, and an open door", hang(), provider={"failOpen": True}),
    asking("an authorizer that hangs up", reset()),
    asking("nobody is there to be asked", at=Host(refuses=True)),
    asking("a body", 200, asks=(JUST, Ask()), provider=WHOLE, asked=PARTIAL),
    asking("a body that is too long", 200, asks=(OVER,), provider=WHOLE),
    asking("the beginning of a body", 200, asks=(OVER, JUST), provider=PART, asked=PARTIAL),
    asking("a body that it may not see", 200, asks=(OVER,), asked=PARTIAL),
    calling("a yes by gRPC", say(), asks=(Ask(2),)),
    calling("a no by gRPC", say(7, denied_response=DENIED), say(7), asks=(Ask(), Ask()), answered=("x-no",)),
    calling("a failure by gRPC", say(14, error_response=DENIED), 503, asks=(Ask(), Ask()), answered=("x-no",)),
    calling("a failure by gRPC, and an open door", say(14, error_response=DENIED), provider={"failOpen": True}),
    calling(
        "a yes by gRPC that changes things",
        say(
            ok_response=M.OkHttpResponse(
                headers=[header("x-up", "new"), header("x-a", "2", append=True), header("x-b", "2", append=True)],
                headers_to_remove=["X-Other", "host"],
                response_headers_to_add=[header("x-1", "1"), header("x-1", "2"), header("x-2", "1", 3)],
                query_parameters_to_set=[M.QueryParameter(key="b", value="2")],
                query_parameters_to_remove=["c"],
            )
        ),
        asks=(Ask(headers=SENT, target="/?a=1&b=1&c=1"),),
        received=("x-up", "x-a", "x-b", "x-other", "host"),
        answered=("x-1", "x-2"),
    ),
    calling(
        "a yes by gRPC that adds only what is not there",
        say(ok_response=M.OkHttpResponse(headers=[header("x-up", "new", 1)])),
        asks=(Ask(headers=SENT),),
        received=("x-up",),
        instead={0: "1 x 200 [-] via_upstream tries=1 a#1 x-up=client"},
        because="an authorizer that says what to do with a header is heeded, as newer Envoys do",
    ),
)
