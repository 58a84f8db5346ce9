"""Every response that the proxy itself creates, by the reason for it.

Each case has the expected response once. ``Case.expected`` gives the same response for every listener and protocol:
routes add their headers, and gRPC has its own status. If Envoy intentionally differs, the case says how and why.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import partial
from types import MappingProxyType

import attrs

from tests.interop.local_replies.calls import FULL, Answered, Request
from tests.interop.local_replies.proxies import Call

RESET = "upstream connect error or disconnect/reset before headers. reset reason: "
NAMESPACES = {"gateway": "istio-system", "inbound": "default", "outbound": ""}
WEBSOCKET = (
    ("connection", "upgrade"),
    ("upgrade", "websocket"),
    ("sec-websocket-version", "13"),
    ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
)
GRPC = (("content-type", "application/grpc"), ("te", "trailers"))


@attrs.frozen
class Case:
    """One reason, and the response over HTTP."""

    name: str
    request: Request
    answer: Answered
    ways: tuple[str, ...] = ("gateway", "outbound")
    """The listeners at which this can happen."""
    to: str = ""
    """The destination of the route; "" if the request has no route to a destination."""
    routed: bool = True
    """Whether the response has the headers of the route."""
    grpc: int = -1
    """The gRPC status; -1: the case is only for HTTP/1.1."""
    http1: bool = True
    """Whether the case is for HTTP/1.1, too."""
    envoy: Mapping[str, object] = MappingProxyType({})
    """The fields that differ in Envoy."""
    because: str = ""
    """The reason for the difference."""

    def calls(self) -> Iterator[Call]:
        """The requests of this case: at every listener, over every protocol."""
        for way in self.ways:
            name = f"{self.name}, {way}"
            if self.http1:
                yield Call(f"{name}, HTTP/1.1", way, self.request)
            if self.grpc >= 0:
                yield Call(f"{name}, HTTP/2", way, self.request, http2=True)
                headers = (*self.request.headers, *GRPC)
                yield Call(f"{name}, gRPC", way, attrs.evolve(self.request, method="POST", headers=headers), http2=True)

    def expected(self, call: Call, *, envoy: bool = False) -> Answered:
        """The response to one of the calls."""
        found = attrs.evolve(self.answer, **self.envoy) if envoy else self.answer
        if envoy and self.envoy.get("body") == "ok" and not self.routed:
            # Envoy has forwarded the request after all.
            of_route = ("strict-transport-security: max-age=9", "x-to: app.example")
            return attrs.evolve(found, headers=() if call.way == "inbound" else of_route)
        headers = list(found.headers)
        if found.body:
            headers.append("content-type: text/plain")
        if call.name.endswith("gRPC"):
            message = [f"grpc-message: {found.body}"] if found.body else []
            headers = [each for each in headers if not each.startswith("content-type")]
            headers += ["content-type: application/grpc", f"grpc-status: {self.grpc}", *message]
            found = attrs.evolve(found, status=200, body="")
        if self.routed and call.way != "inbound":
            headers.append("strict-transport-security: max-age=9")
            headers += [f"x-to: {self.to}.example"] if self.to else []
        cluster = found.cluster
        if self.to and not (envoy and "cluster" in self.envoy):
            cluster = "inbound|PORT||" if call.way == "inbound" else f"outbound|80||{self.to}.example"
        return attrs.evolve(
            found,
            headers=tuple(sorted(headers)),
            closes=found.closes and not call.http2,
            detail=found.detail.replace("NAMESPACE", NAMESPACES[call.way]),
            cluster=cluster,
        )


def _reset(status: int, reason: str, flags: str, *, cause: str = "") -> Answered:
    """The response after a failure of the server."""
    detail = f"upstream_reset_before_response_started{{{(reason + cause).replace(' ', '_')}}}"
    return Answered(status, f"{RESET}{reason}", flags=flags, detail=detail)


POLICIES = ("gateway", "inbound")
EVERYWHERE = ("gateway", "inbound", "outbound")
DENIED = Answered(
    403, "RBAC: access denied", detail="rbac_access_denied_matched_policy[ns[NAMESPACE]-policy[deny]-rule[0]]"
)
NO_TOKEN = "rbac_access_denied_matched_policy[ns[NAMESPACE]-policy[tokens]-rule[0]]"
INVALID_TOKEN = ('www-authenticate: Bearer realm="http://shop.test/token", error="invalid_token"',)
NO_ROUTE = Answered(404, flags="NR", detail="route_not_found")
REFUSED = _reset(503, "remote connection failure", "UF", cause="|connection_refused")
IN_ENVOY_REFUSED = REFUSED.detail.replace("connection_refused", "delayed_connect_error:_Connection_refused")
LIMITS = ("x-envoy-ratelimited: true", "x-ratelimit-limit: 1", "x-ratelimit-remaining: 0", "x-ratelimit-reset: 3600")
PERMISSION = ("access-control-allow-methods: GET", "access-control-allow-origin: http://a.test")
REUSED = "the request has ended, so the client can use the connection again"
BAD = Answered(400, "Bad Request", closes=True)


def _post(path: str) -> Request:
    """A request that no proxy repeats."""
    return Request(path, method="POST")


def _raw(text: str) -> Request:
    return Request(raw=f"{text}\n\n")


def _invalid(name: str, head: str, answer: Answered = BAD, ways=EVERYWHERE, **more) -> Case:
    """A request that is refused before it gets a route."""
    return Case(name, _raw(head), answer, ways, routed=False, **more)


def _failed(name: str, path: str, answer: Answered, to: str = "app", **more) -> Case:
    """A destination that fails. gRPC clients get UNAVAILABLE."""
    return Case(name, _post(path), answer, to=to, grpc=14, **more)


_by_policy = partial(Case, ways=POLICIES, to="app")


def cases(tokens: Mapping[str, str]) -> tuple[Case, ...]:
    """All cases. ``tokens``: invalid tokens, by what is wrong."""

    def with_token(token: str) -> Request:
        return Request("/token", headers=(("authorization", f"Bearer {token}"),))

    return (
        # Policies.
        _by_policy("AuthorizationPolicy", Request("/deny"), DENIED, grpc=7),
        Case(
            "AuthorizationPolicy before a redirect",
            Request("/redirect/deny"),
            DENIED,
            ("gateway",),
            routed=False,
            grpc=7,
        ),
        _by_policy("no token", Request("/token"), attrs.evolve(DENIED, detail=NO_TOKEN), grpc=7),
        *(
            _by_policy(
                # The name is in a logged header, where "token:" would mark a secret.
                f"invalid token ({text})",
                with_token(token),
                Answered(401, text, INVALID_TOKEN, detail=f"jwt_authn_access_denied{{{text.replace(' ', '_')}}}"),
                grpc=16,
            )
            for text, token in {
                "Jwt is expired": tokens["expired"],
                "Jwt issuer is not configured": tokens["issuer"],
                "Jwt verification fails": tokens["signature"],
                "Jwks remote fetch is failed": tokens["keys"],
            }.items()
        ),
        _by_policy(
            "token for another audience",
            with_token(tokens["audience"]),
            Answered(
                403,
                "Audiences in Jwt are not allowed",
                INVALID_TOKEN,
                detail="jwt_authn_access_denied{Audiences_in_Jwt_are_not_allowed}",
            ),
            grpc=7,
        ),
        Case(
            "external authorizer refuses",
            Request("/authorize"),
            Answered(401, "no", ("www-authenticate: Basic",), flags="UAEX", detail="ext_authz_denied"),
            ("gateway",),
            "app",
            grpc=16,
        ),
        Case(
            "body that is too large for the external authorizer",
            Request("/authorize", method="POST", body=b"123456789"),
            Answered(413, "Payload Too Large", detail="request_payload_too_large"),
            ("gateway",),
            "app",
            envoy={"closes": True},
            because=REUSED,
        ),
        Case(
            "external authorizer does not answer",
            Request("/authorize"),
            Answered(403, flags="UAEX", detail="ext_authz_error"),
            ("inbound",),
            "app",
            grpc=7,
        ),
        _by_policy(
            "rate limit",
            Request("/limited"),
            Answered(
                429,
                "local_rate_limited",
                ("retry-after: 3600", *LIMITS),
                flags="RL",
                detail="local_rate_limited",
            ),
            grpc=8,
        ),
        # Routes.
        Case("no host", Request(host="unknown.test"), NO_ROUTE, ("gateway",), routed=False, grpc=12),
        Case("no route", Request(host="only.test"), NO_ROUTE, routed=False, grpc=12),
        Case(
            "host outside the registry",
            Request(host="unknown.test"),
            Answered(502, detail="direct_response"),
            ("outbound",),
            routed=False,
            grpc=14,
        ),
        Case(
            "redirect to https",
            Request(host="secure.test"),
            Answered(301, headers=("location: https://secure.test/",), detail="direct_response"),
            ("gateway",),
            routed=False,
            grpc=2,
        ),
        Case(
            "redirect",
            Request("/redirect"),
            Answered(308, headers=("location: http://shop.test/new",), detail="direct_response"),
            grpc=2,
        ),
        Case("direct response", Request("/direct"), Answered(422, "no", detail="direct_response"), grpc=2),
        Case("direct response without a body", Request("/empty"), Answered(503, detail="direct_response"), grpc=14),
        Case(
            "fault",
            Request("/abort"),
            Answered(555, "fault filter abort", flags="FI", detail="fault_filter_abort"),
            to="app",
            grpc=2,
        ),
        Case(
            "gRPC fault",
            Request("/grpc-abort"),
            Answered(503, "fault filter abort", flags="FI", detail="fault_filter_abort"),
            to="app",
            grpc=14,
        ),
        Case(
            "preflight request",
            Request(
                "/cors",
                method="OPTIONS",
                headers=(("origin", "http://a.test"), ("access-control-request-method", "GET")),
            ),
            Answered(200, headers=(*PERMISSION, "vary: origin"), detail="cors_response"),
            to="app",
            routed=False,
        ),
        # Destinations.
        _failed(
            "unknown service",
            "/nowhere",
            Answered(503, flags="NC", detail="cluster_not_found"),
            "nowhere",
            envoy={"cluster": ""},
            because="the log names the missing service",
        ),
        _failed(
            "no endpoint",
            "/none",
            Answered(503, "no healthy upstream", flags="UH", detail="no_healthy_upstream"),
            "none",
        ),
        _failed(
            "circuit breaker",
            FULL,
            attrs.evolve(_reset(503, "overflow", "UO"), headers=("x-envoy-overloaded: true",)),
            "full",
        ),
        _failed(
            "refused connection",
            "/closed",
            REFUSED,
            "closed",
            envoy={"detail": IN_ENVOY_REFUSED},
            because="the text of the operating system is enough",
        ),
        _failed(
            "refused connection after a retry",
            "/again",
            attrs.evolve(
                REFUSED,
                body=REFUSED.body.replace("reset reason", "retried and the latest reset reason"),
                flags="URX,UF",
            ),
            "closed",
            envoy={"detail": IN_ENVOY_REFUSED},
            because="the text of the operating system is enough",
        ),
        _failed("timeout", "/silent", Answered(504, "upstream request timeout", flags="UT", detail="response_timeout")),
        _failed(
            "timeout of each attempt",
            "/try",
            Answered(504, "upstream request timeout", flags="UT", detail="upstream_per_try_timeout"),
        ),
        _failed("no response", "/closes", _reset(503, "connection termination", "UC")),
        *(
            _failed(name, path, _reset(502, "protocol error", "UPE"))
            for name, path in {
                "response that is not HTTP": "/garbage",
                "half of a response head": "/half",
                "response head that is too large": "/large",
                "response with an invalid length": "/length",
            }.items()
        ),
        Case(
            "no response of the application",
            _post("/closes"),
            _reset(503, "connection termination", "UC"),
            ("inbound",),
            "app",
        ),
        Case(
            "half a head of the application", _post("/half"), _reset(502, "protocol error", "UPE"), ("inbound",), "app"
        ),
        Case(
            "application without HTTP/2",
            _post("/"),
            _reset(502, "protocol error", "UPE"),
            ("inbound",),
            "app",
            grpc=14,
            http1=False,
        ),
        # Requests that the proxy refuses because of their form.
        _invalid(
            "unknown version of HTTP",
            "GET / HTTP/3.0\nhost: shop.test",
            Answered(505, "HTTP Version Not Supported", closes=True),
            POLICIES,
            envoy={"status": 200, "body": "ok"},
            because="Envoy reads each other version as HTTP/1.0",
        ),
        _invalid("method in lower case", "get / HTTP/1.1\nhost: shop.test"),
        _invalid(
            "CONNECT",
            "CONNECT shop.test:80 HTTP/1.1\nhost: shop.test:80\nx-call: CALL",
            Answered(403, detail="upgrade_failed", closes=True),
            POLICIES,
            envoy={"status": 404, "flags": "NR", "detail": "route_not_found"},
            because="the URL is not the problem",
        ),
        _invalid(
            "unsupported transfer encoding",
            "POST / HTTP/1.1\nhost: shop.test\ntransfer-encoding: gzip",
            Answered(501, "Not Implemented", closes=True),
        ),
        _invalid("two lengths", "POST / HTTP/1.1\nhost: shop.test\ncontent-length: 1\ncontent-length: 2"),
        _invalid("header without a name", "GET / HTTP/1.1\nhost: shop.test\n: x"),
        _invalid(
            "headers that are too large",
            "GET / HTTP/1.1\nhost: shop.test\nx: " + "x" * 70_000,
            Answered(431, "Request Header Fields Too Large", closes=True),
        ),
        _invalid(
            "request without a host",
            "GET / HTTP/1.1\nx: 1",
            envoy={"body": ""},
            because="all invalid requests get the same response",
        ),
        _invalid(
            "path with a NUL",
            "GET /%00 HTTP/1.1\nhost: shop.test\nx-call: CALL",
            Answered(400, "Bad Request", flags="DPE", detail="path_normalization_failed"),
            envoy={"body": "", "flags": "-", "closes": True},
            because="all invalid requests get the same response",
        ),
        Case(
            "invalid chunk",
            _raw("POST /silent HTTP/1.1\nhost: shop.test\nx-call: CALL\ntransfer-encoding: chunked\n\nzz"),
            attrs.evolve(BAD, flags="DPE", detail="http1.codec_error"),
            EVERYWHERE,
            "app",
        ),
        # The connection after a refusal.
        _by_policy(
            "refused request with a body",
            Request("/deny", method="POST", body=b"hello"),
            DENIED,
            envoy={"closes": True},
            because=REUSED,
        ),
        _by_policy(
            "refused request whose client waits with the body",
            _raw("POST /deny HTTP/1.1\nhost: shop.test\nx-call: CALL\ncontent-length: 5\nexpect: 100-continue"),
            attrs.evolve(DENIED, closes=True),
        ),
        _by_policy("refused WebSocket", Request("/deny", headers=WEBSOCKET), attrs.evolve(DENIED, closes=True)),
        _by_policy(
            "refused gRPC call over HTTP/1.1",
            Request("/deny", method="POST", headers=GRPC[:1]),
            Answered(
                200,
                "",
                ("content-type: application/grpc", f"grpc-message: {DENIED.body}", "grpc-status: 7"),
                detail=DENIED.detail,
            ),
        ),
    )
