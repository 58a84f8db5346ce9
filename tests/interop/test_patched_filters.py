"""HTTP filters of EnvoyFilters: a real Envoy and a meshd gateway get the same settings and the same requests.

The test writes Envoy's configuration itself, so no code of meshd takes part in the expected result. Each case has its
own port in both proxies.
"""

from __future__ import annotations

import base64
import gzip
import http.client
import json
import re
import ssl
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from typing import Any

import attrs
import grpc
import pytest
import trustme
import yaml

from meshd.policy.ext_authz import grpc as authorization
from meshd.policy.limits import service as limits
from tests.interop.gateway_pair import for_port
from tests.interop.runs import real_gateway
from tests.support.builders.envoy import (
    ADDED,
    AUTHZ_ROUTE,
    CORS,
    GRPC_PORT,
    GZIP,
    JWT_ROUTE,
    LOCAL,
    MUTATION,
    OTHER_SIGNER,
    PREFLIGHT,
    SHOP_POLICY,
    SIGNER,
    Json,
    actions,
    bearer,
    bucket,
    by_header,
    global_limit,
    http_filter,
    http_listener,
    local_limit,
    manager,
    named,
    names,
    option,
    patch,
    per_filter,
    route_patch,
    static_cluster,
    status_is,
    typed,
)
from tests.support.builders.resources import manifest
from tests.support.servers.envoy import real_envoy
from tests.support.servers.web import grpc_server
from tests.support.system import programs
from tests.support.system.http import Handler, ThreadedServer

pytestmark = pytest.mark.slow

ROUTES = ("app", "open", "special")
SERVICE = "outbound|80||backend.example"


def is_compared(name: str) -> bool:
    """Whether a header belongs to the filters, and not to the other functions of the proxies."""
    others = r"date|server|vary|connection|transfer-encoding|content-length|accept-ranges|x-ratelimit-reset|traceparent"
    own = r"x-(?:meshd|forwarded|request|b3)-.*|x-envoy-(?!auth|ratelimited).*"
    return not re.fullmatch(f"{others}|{own}", name.lower())


def compared(headers: Any) -> list[tuple[str, str]]:
    return sorted(((name.lower(), value) for name, value in headers if is_compared(name)), key=lambda each: each[0])


class Backend(Handler):
    """The application, the HTTP authorizer and the server of the keys. Each response describes its request."""

    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        body = self.read_body()
        seen = json.dumps([self.command, self.path, compared(self.headers.items()), body.decode()])
        status, headers = 200, [("content-type", self.headers["x-type"] or "text/plain"), ("x-app", "1")]
        if self.path == "/keys":
            seen = SIGNER.jwks
        elif self.path.startswith("/check"):
            status = int(self.headers["x-say"] or 401)
            headers = [
                ("x-seen", seen),
                ("x-user", "anna"),
                ("x-role", "a"),
                ("set-cookie", "a=1"),
                ("location", "/in"),
            ]
        elif self.headers["x-tag"]:
            headers.append(("etag", self.headers["x-tag"]))
        body = seen.encode()
        if self.headers["x-zip"]:
            body = gzip.compress(body)
            headers += [("content-encoding", "gzip"), ("cache-control", self.headers["x-zip"])]
        lines = "".join(f"{name}: {value}\r\n" for name, value in (*headers, ("content-length", len(body))))
        self.wfile.write(f"HTTP/1.1 {status} Status\r\n{lines}\r\n".encode() + body)

    do_POST = do_OPTIONS = do_GET


def check(message: bytes, context: grpc.ServicerContext) -> bytes:
    """The gRPC authorizer."""
    attributes = authorization.MESSAGES.CheckRequest.FromString(message).attributes
    request = attributes.request.http
    call_headers = compared(each for each in context.invocation_metadata() if each[0].startswith("x-"))
    seen: list[object] = [
        sorted(compared(request.headers.items())),
        sorted(attributes.context_extensions.items()),
        request.body,
    ]
    metadata = attributes.metadata_context.filter_metadata
    seen.append({name: dict(each.items()).get("x-user") for name, each in metadata.items()})
    response = authorization.MESSAGES.CheckResponse()
    if request.path.endswith("no"):
        response.status.code, response.denied_response.status.code = 7, 402
        response.denied_response.body = "pay first"
    else:
        header = response.ok_response.headers.add().header
        header.key, header.value = "x-seen", json.dumps([*seen, call_headers])
    return bytes(response.SerializeToString())


def should_limit(message: bytes, context: grpc.ServicerContext) -> bytes:
    """The rate limit service."""
    request = limits.MESSAGES.RateLimitRequest.FromString(message)
    seen = json.dumps(
        [request.domain, [[(one.key, one.value) for one in each.entries] for each in request.descriptors]]
    )
    if "broken" in seen:
        context.abort(grpc.StatusCode.INTERNAL, "broken")
    response = limits.MESSAGES.RateLimitResponse(overall_code=2 if "over" in seen else 1)
    status = response.statuses.add(code=response.overall_code, limit_remaining=3)
    status.current_limit.requests_per_unit, status.current_limit.unit, status.duration_until_reset.seconds = 9, 2, 5
    response.response_headers_to_add.add(key="x-seen", value=seen)
    return bytes(response.SerializeToString())


@attrs.frozen
class Request:
    status: int
    """The expected status, so that a case cannot pass because both proxies have the same mistake in their settings."""
    target: str = "/app"
    headers: Mapping[str, str] = {}
    method: str = "GET"
    body: bytes | list[bytes] | None = None


@attrs.frozen
class Case:
    filters: Mapping[str, Json]
    requests: Sequence[Request]
    routes: Mapping[str, Json] = {}
    host: Json = attrs.Factory(dict)
    manager: Json = attrs.Factory(dict)


def http_authorizer(*, service: Json | None = None, **more: object) -> Json:
    server = {"uri": "http://unused.example/unused", "cluster": SERVICE, "timeout": "60s"}
    return typed("ext_authz.v3.ExtAuthz", http_service={"server_uri": server, **(service or {})}, **more)


def token_filter(**more: object) -> Json:
    return typed("jwt_authn.v3.JwtAuthentication", providers=PROVIDERS, **more)


def rule(prefix: str, **requires: object) -> Json:
    return {"match": {"prefix": prefix}, "requires": requires}


def by_metadata(name: str, namespace: str, key: str, **more: object) -> Json:
    return {"metadata": {"descriptor_key": name, "metadata_key": {"key": namespace, "path": [{"key": key}]}, **more}}


def by_match(value: str, header: Json, **more: object) -> Json:
    return {"header_value_match": {"descriptor_value": value, "headers": [header], **more}}


def appends_level(level: str) -> Json:
    mutations = {"response_mutations": [{"append": option("x-level", level)}]}
    return per_filter("headers", f"{MUTATION}PerRoute", mutations=mutations)


YES, ZIP = {"x-say": "200"}, {"accept-encoding": "gzip"}
PROVIDERS = {
    "remote": {
        "issuer": "me",
        "audiences": ["shop"],
        "remote_jwks": {"http_uri": {"uri": "http://keys.example/keys", "cluster": SERVICE, "timeout": "60s"}},
        "forward_payload_header": "x-payload",
        "claim_to_headers": [{"header_name": "x-subject", "claim_name": "sub"}],
        "payload_in_metadata": "claims",
    },
    "local": {"issuer": "other", "local_jwks": {"inline_string": OTHER_SIGNER.jwks}, "forward": True},
    "second": {"issuer": "second", "local_jwks": {"inline_string": OTHER_SIGNER.jwks}, "from_params": ["second"]},
}
REMOTE, LOCAL_KEYS = {"provider_name": "remote"}, {"provider_name": "local"}
GOOD, OTHER = bearer(aud="shop"), bearer(OTHER_SIGNER, iss="other")

CASES = {
    "ext_authz over HTTP": Case(
        {
            "login": http_authorizer(
                service={
                    "path_prefix": "/check",
                    "authorization_request": {
                        "allowed_headers": names({"exact": "X-Say", "ignore_case": True}, {"contains": "ooki"}),
                        "headers_to_add": [{"key": "x-host", "value": "%REQ(:authority)%"}],
                    },
                    "authorization_response": {
                        "allowed_upstream_headers": names("x-seen", "x-user"),
                        "allowed_upstream_headers_to_append": names("x-role"),
                        "allowed_client_headers": names({"prefix": "set-"}),
                        "allowed_client_headers_on_success": names("set-cookie"),
                    },
                },
                status_on_error={"code": "ServiceUnavailable"},
            )
        },
        [
            Request(401, "/app?a=b", {"cookie": "c=1", "x-private": "1", "authorization": "Basic x"}),
            Request(302, headers={"x-say": "302"}),
            Request(503, headers={"x-say": "500"}),
            Request(200, headers={**YES, "x-user": "forged", "x-role": "own"}),
            Request(200, headers=YES, method="POST", body=b"text"),
            Request(200, "/open"),
        ],
        routes={"open": per_filter("login", AUTHZ_ROUTE, disabled=True)},
    ),
    "ext_authz with bodies and failures": Case(
        {
            "login": http_authorizer(
                service={"path_override": "/check"},
                allowed_headers=names({"prefix": "x-"}),
                disallowed_headers=names("x-private", "authorization"),
                with_request_body={"max_request_bytes": 8},
                failure_mode_allow=True,
                failure_mode_allow_header_add=True,
            )
        },
        [
            Request(
                401, headers={"x-private": "1", "x-public": "1", "authorization": "a"}, method="POST", body=b"text"
            ),
            Request(413, method="POST", body=b"a long text"),
            Request(401, "/special", method="POST", body=b"a long text"),
            Request(200, headers={"x-say": "503"}),
        ],
        routes={"special": per_filter("login", AUTHZ_ROUTE, check_settings={"disable_request_body_buffering": True})},
    ),
    "ext_authz over gRPC": Case(
        {
            "login": typed(
                "ext_authz.v3.ExtAuthz",
                grpc_service={
                    "envoy_grpc": {"cluster_name": "added"},
                    "timeout": "60s",
                    "initial_metadata": [{"key": "x-key", "value": "1"}],
                },
                allowed_headers=names("x-a", ":path"),
            )
        },
        [Request(200, headers={"x-a": "1", "x-b": "2"}), Request(200, "/special"), Request(402, "/app/no")],
        host=per_filter("login", AUTHZ_ROUTE, check_settings={"context_extensions": {"a_b": "host", "b": "host"}}),
        routes={"special": per_filter("login", AUTHZ_ROUTE, check_settings={"context_extensions": {"b": "route"}})},
    ),
    "ext_authz with Google's client": Case(
        {
            "login": typed(
                "ext_authz.v3.ExtAuthz",
                grpc_service={
                    "google_grpc": {"target_uri": f"127.0.0.1:{GRPC_PORT}", "stat_prefix": "a"},
                    "timeout": "60s",
                },
                with_request_body={"max_request_bytes": 4, "allow_partial_message": True},
            )
        },
        [Request(200, method="POST", body=b"a long text"), Request(402, "/app/no")],
    ),
    "ext_authz selected by metadata": Case(
        {
            "tokens": token_filter(rules=[rule("/", allow_missing_or_failed={})]),
            "login": http_authorizer(
                service={"path_prefix": "/check"},
                filter_enabled_metadata={
                    "filter": "envoy.filters.http.jwt_authn",
                    "path": [{"key": "claims"}, {"key": "trusted"}],
                    "value": {"bool_match": True},
                    "invert": True,
                },
            ),
        },
        [
            Request(401),
            Request(200, headers=bearer(aud="shop", trusted=True)),
            Request(401, headers=bearer(aud="shop", trusted="true")),
            Request(401, headers=bearer(OTHER_SIGNER, aud="shop", trusted=True)),
        ],
    ),
    "metadata of an authorizer with TLS": Case(
        {
            "login": http_authorizer(
                service={
                    "server_uri": {"uri": "https://login.example", "cluster": "secure", "timeout": "60s"},
                    "path_prefix": "/check",
                    "authorization_request": {"allowed_headers": names("x-say")},
                    "authorization_response": {"dynamic_metadata_from_headers": names("x-user")},
                }
            ),
            "second": typed(
                "ext_authz.v3.ExtAuthz",
                grpc_service={"envoy_grpc": {"cluster_name": "added"}, "timeout": "60s"},
                metadata_context_namespaces=["envoy.filters.http.ext_authz"],
            ),
            "limit": global_limit(),
        },
        [Request(401), Request(200, headers=YES)],
        host=actions(
            [by_metadata("user", "envoy.filters.http.ext_authz", "x-user")],
            [by_metadata("plan", "a", "b", default_value="free")],
        ),
    ),
    "jwt_authn with rules": Case(
        {
            "tokens": token_filter(
                bypass_cors_preflight=True,
                rules=[
                    {"match": {"path": "/app/health"}},
                    rule("/app/any", requires_any={"requirements": [REMOTE, LOCAL_KEYS]}),
                    {
                        "match": {"safe_regex": {"regex": "/app/al+"}},
                        "requires": {"requires_all": {"requirements": [REMOTE, {"provider_name": "second"}]}},
                    },
                    rule("/open", requires_any={"requirements": [REMOTE, {"allow_missing": {}}]}),
                    rule("/special", allow_missing={}),
                    {
                        "match": {
                            "prefix": "/app",
                            "headers": [{"name": "x-a", "exact_match": "1", "invert_match": True}],
                        },
                        "requires": LOCAL_KEYS,
                    },
                    {"match": {"prefix": "/APP", "case_sensitive": False}, "requires": REMOTE},
                ],
            )
        },
        [
            Request(401),
            Request(200, "/app/health"),
            Request(200, headers={**GOOD, "x-subject": "forged", "x-payload": "forged"}),
            Request(200, headers=PREFLIGHT, method="OPTIONS"),
            Request(403, headers=bearer(aud="bank")),
            Request(401, headers=bearer(aud="shop", exp=1)),
            Request(401, headers=OTHER),
            Request(200, headers={**OTHER, "x-a": "2"}),
            Request(200, "/app/any", OTHER),
            Request(200, "/app/any", GOOD),
            Request(403, "/app/any", bearer(aud="bank")),
            Request(401, "/app/any", bearer(iss="nobody")),
            Request(401, "/app/all", GOOD),
            Request(200, f"/app/all?a=1&second={OTHER_SIGNER.token(iss='second')}", GOOD),
            Request(200, "/open", {"x-subject": "forged"}),
            Request(401, "/open", bearer(aud="shop", exp=1)),
            Request(401, "/open", {"authorization": "Bearer nonsense"}),
            Request(200, "/special"),
            Request(200, "/special", OTHER),
            Request(401, "/special", bearer(aud="shop", exp=1)),
        ],
    ),
    "jwt_authn with routes": Case(
        {
            "tokens": token_filter(
                requirement_map={"shop": REMOTE, "bank": {"provider_and_audiences": {**REMOTE, "audiences": ["bank"]}}},
            )
        },
        [
            Request(401),
            Request(401, headers=PREFLIGHT, method="OPTIONS"),
            Request(200, headers=GOOD),
            Request(200, "/open"),
            Request(403, "/special", GOOD),
            Request(200, "/special", bearer(aud="bank")),
        ],
        host=per_filter("tokens", JWT_ROUTE, requirement_name="shop"),
        routes={
            "open": per_filter("tokens", JWT_ROUTE, disabled=True),
            "special": per_filter("tokens", JWT_ROUTE, requirement_name="bank"),
        },
    ),
    "local limit": Case(
        {
            "limit": typed(
                LOCAL,
                **local_limit(
                    2,
                    status={"code": 503},
                    enable_x_ratelimit_headers="DRAFT_VERSION_03",
                    response_headers_to_add=[option("x-limited", "true", append=False)],
                ),
            )
        },
        [Request(200), Request(200, "/open"), Request(503), Request(200, "/special"), Request(200, "/special")],
        routes={
            "special": per_filter(
                "limit",
                LOCAL,
                **local_limit(
                    1, filter_enforced=None, request_headers_to_add_when_not_enforced=[option("x-over", "1")]
                ),
            )
        },
    ),
    "local limit with descriptors": Case(
        {"limit": typed(LOCAL, stat_prefix="limit")},
        [
            *(Request(status, headers={"x-user": "anna"}) for status in (200, 429)),
            *(Request(status, headers={"x-user": "vip"}) for status in (200, 200, 429)),
            Request(200, headers={"x-user": "ben"}),
            *(Request(status, "/special/slow", {"x-user": "anna"}) for status in (200, 429)),
            *(Request(status, "/open") for status in (200, 429)),
            Request(429, "/special"),
        ],
        host={
            **actions([by_header("x-user")]),
            **per_filter(
                "limit",
                LOCAL,
                **local_limit(
                    6,
                    enable_x_ratelimit_headers="DRAFT_VERSION_03",
                    descriptors=[
                        {"entries": [{"key": "x-user", "value": "vip"}], **bucket(2)},
                        {"entries": [{"key": "x-user"}], **bucket(1)},
                        {"entries": [{"key": "header_match", "value": "slow"}], **bucket(1)},
                    ],
                ),
            ),
        },
        routes={
            "special": {"route": actions([by_match("slow", {"name": ":path", "string_match": {"suffix": "/slow"}})])}
        },
    ),
    "global limit": Case(
        {"limit": global_limit(failure_mode_deny=True, enable_x_ratelimit_headers="DRAFT_VERSION_03")},
        [
            Request(200, "/app?a=b"),
            Request(429, "/app/over"),
            Request(500, "/app/broken"),
            Request(200, "/special?q=a%20b", {"x-a": "1"}),
            Request(200, "/special", {"x-b": "2"}),
            Request(200, "/open/over"),
            Request(404, "/unrouted/over"),
        ],
        host=actions([by_header(":path")], [{"remote_address": {}}, {"generic_key": {"descriptor_value": "all"}}]),
        routes={
            "special": {
                "route": actions(
                    [by_header("x-a"), by_header("x-b", skip_if_absent=True)],
                    [{"query_parameters": {"query_parameter_name": "q", "descriptor_key": "q"}}],
                    [{"masked_remote_address": {"v4_prefix_mask_len": 16}}],
                    [by_match("v", {"name": "x-a"}, expect_match=False)],
                ),
                **per_filter("limit", "ratelimit.v3.RateLimitPerRoute", vh_rate_limits="INCLUDE", domain="other"),
            },
            "open": per_filter("limit", "ratelimit.v3.RateLimitPerRoute", vh_rate_limits="IGNORE"),
        },
    ),
    "global limit with stages": Case(
        {
            "limit": global_limit(
                stage=1,
                rate_limited_status={"code": 503},
                disable_x_envoy_ratelimited_header=True,
                response_headers_to_add=[option("x-limited", "1")],
            )
        },
        [Request(200), Request(503, headers={"x-a": "over"}), Request(200, headers={"x-a": "broken"})],
        host={"rate_limits": [{"actions": [by_header(":path")]}, {"stage": 1, "actions": [by_header("x-a")]}]},
    ),
    "compressor": Case(
        {
            "gzip": typed(
                "compressor.v3.Compressor",
                compressor_library={"name": "gzip", "typed_config": GZIP},
                request_direction_config={"common_config": {"enabled": {"default_value": False, "runtime_key": "k"}}},
                response_direction_config={
                    "common_config": {"min_content_length": 60},
                    "disable_on_etag_header": True,
                    "remove_accept_encoding_header": True,
                },
            )
        },
        [
            Request(200, headers={**ZIP, "x-type": "application/json; charset=utf-8"}),
            Request(200, headers={"x-type": "application/json; charset=utf-8"}),
            Request(200, headers={**ZIP, "x-type": "text/csv; charset=utf-8"}),
            Request(200, headers={**ZIP, "x-tag": '"a long tag of the application"'}),
            Request(200, headers=ZIP),
            Request(200, "/open", {**ZIP, "x-type": "application/json"}),
        ],
        routes={"open": per_filter("gzip", "compressor.v3.CompressorPerRoute", disabled=True)},
    ),
    "decompressor": Case(
        {
            "gunzip": typed(
                "decompressor.v3.Decompressor",
                decompressor_library={
                    "name": "gzip",
                    "typed_config": {"@type": GZIP["@type"].replace(".compressor", ".decompressor")},
                },
                request_direction_config={"common_config": {"enabled": {"default_value": False, "runtime_key": "k"}}},
            )
        },
        [
            Request(200),
            Request(200, headers={"x-zip": "public", "accept-encoding": "gzip;q=0.5, br"}),
            Request(200, headers={"x-zip": "no-transform"}),
        ],
    ),
    "cors": Case(
        {},
        [
            Request(200, headers=PREFLIGHT, method="OPTIONS"),
            Request(200, "/special", PREFLIGHT, "OPTIONS"),
            Request(200, "/special", {"origin": "https://shop.example"}),
            Request(200, headers={**PREFLIGHT, "origin": "https://other.example"}, method="OPTIONS"),
        ],
        host=per_filter(CORS, "cors.v3.CorsPolicy", **SHOP_POLICY),
        routes={
            "special": per_filter(
                CORS, "cors.v3.CorsPolicy", allow_methods="GET", expose_headers="x-app", allow_credentials=True
            )
        },
    ),
    "cors before an authorizer": Case(
        {CORS: typed("cors.v3.Cors"), "login": http_authorizer(service={"path_prefix": "/check"})},
        [Request(200, headers=PREFLIGHT, method="OPTIONS"), Request(401, headers={"origin": "https://shop.example"})],
        host={"cors": SHOP_POLICY},
    ),
    "header_mutation": Case(
        {
            "headers": typed(
                MUTATION,
                mutations={
                    "request_mutations": [
                        {"append": option("x-copy", "%REQ(x-a)%")},
                        {"remove": "X-A"},
                        {"append": option("x-b", "new", append_action="ADD_IF_ABSENT")},
                        {"append": option("x-c", "new", append_action="OVERWRITE_IF_EXISTS")},
                    ],
                    "response_mutations": [{"remove": "x-app"}, {"append": option("x-level", "filter")}],
                },
            )
        },
        [Request(200), Request(200, "/special", {"x-a": "1", "x-b": "2", "x-c": "3", "x-copy": "4"})],
        host=appends_level("host"),
        routes={"special": appends_level("route")},
    ),
    "buffer": Case(
        {"buffer": typed("buffer.v3.Buffer", max_request_bytes=8)},
        [
            Request(200, method="POST", body=b"8 bytes."),
            Request(200, method="POST", body=[b"a", b"b"]),
            Request(413, method="POST", body=[b"a long", b" text"]),
            Request(200, "/open", method="POST", body=b"a long text"),
            Request(413, "/special", method="POST", body=[b"te", b"xt"]),
        ],
        routes={
            "open": per_filter("buffer", "buffer.v3.BufferPerRoute", disabled=True),
            "special": per_filter("buffer", "buffer.v3.BufferPerRoute", buffer={"max_request_bytes": 2}),
        },
    ),
    "local replies": Case(
        {"limit": typed(LOCAL, stat_prefix="limit")},
        [Request(410, "/unrouted"), Request(404, "/unrouted", {"x-a": "1"}), Request(429, "/special"), Request(200)],
        routes={
            "special": per_filter("limit", LOCAL, **local_limit(0) | {"token_bucket": {"fill_interval": "86400s"}})
        },
        manager={
            "local_reply_config": {
                "mappers": [
                    {
                        "filter": {
                            "and_filter": {
                                "filters": [status_is("GE", 400), {"header_filter": {"header": {"name": "x-a"}}}]
                            }
                        },
                        "body_format_override": {
                            "text_format_source": {
                                "inline_string": "<p>%RESPONSE_CODE% %LOCAL_REPLY_BODY% %REQ(x-b)%</p>"
                            },
                            "content_type": "text/html",
                        },
                    },
                    {
                        "filter": {
                            "or_filter": {
                                "filters": [status_is("EQ", 418), {"response_flag_filter": {"flags": ["NR"]}}]
                            }
                        },
                        "status_code": 410,
                        "body": {"inline_string": 'the page is "gone"'},
                        "headers_to_add": [option("x-mapped", "%REQ(:path)%")],
                    },
                ],
                "body_format": {
                    "json_format": {
                        "error": {"text": "%LOCAL_REPLY_BODY%", "code": "%RESPONSE_CODE%"},
                        "a": "%REQ(x-b)%",
                    }
                },
            }
        },
    ),
    "grpc_web": Case(
        {"web": typed("grpc_web.v3.GrpcWeb")},
        [
            Request(200, limits.METHOD, {"content-type": "application/grpc-web+proto"}, "POST", b"\0\0\0\0\0"),
            Request(
                200,
                limits.METHOD,
                {"content-type": "application/grpc-web-text+proto", "accept": "application/grpc-web-text+proto"},
                "POST",
                b"AAAAAAA=",
            ),
        ],
    ),
}


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Json]:
    """A cluster for a backend with TLS."""
    home = tmp_path_factory.mktemp("tls")
    authority, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("login.example").configure_cert(context)
    authority.cert_pem.write_to_path(home / "root.pem")
    settings = {
        "@type": "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext",
        "sni": "login.example",
        "common_tls_context": {"validation_context": {"trusted_ca": {"filename": str(home / "root.pem")}}},
    }
    with ThreadedServer(Backend, tls=context) as backend:
        yield static_cluster("secure", backend.server_port, transport_socket={"name": "tls", "typed_config": settings})


def envoy_listener(name: str, case: Case) -> Json:
    routes = []
    for route in ROUTES:
        more = case.routes.get(route, {})
        routes.append(
            {"match": {"prefix": f"/{route}"}, **more, "route": {"cluster": SERVICE, **more.get("route", {})}}
        )
    routes.append({"match": {"path": limits.METHOD}, "route": {"cluster": "added"}})
    filters = [*case.filters.items(), (CORS, typed("cors.v3.Cors")), ("router", typed("router.v3.Router"))]
    return http_listener(
        name,
        [],
        route_config={"virtual_hosts": [{"name": "all", "domains": ["*"], "routes": routes, **case.host}]},
        http_filters=[{"name": each, "typed_config": config} for each, config in filters],
        use_remote_address=True,
        **case.manager,
    )


def resource(kind: str, name: str, **spec: object) -> Json:
    return manifest(kind, name, spec, namespace="istio-system")


def meshd_resources(port: int, case: Case) -> Iterator[Json]:
    name, destination = f"case-{port}", [{"destination": {"host": "backend.example", "port": {"number": 80}}}]
    yield resource(
        "Gateway", name, servers=[{"port": {"number": port, "name": "http", "protocol": "HTTP"}, "hosts": ["*"]}]
    )
    rules = [{"name": each, "match": [{"uri": {"prefix": f"/{each}"}}], "route": destination} for each in ROUTES]
    rules.append(
        {
            "match": [{"uri": {"exact": limits.METHOD}}],
            "route": [{"destination": {"host": "backend.example", "port": {"number": 81}}}],
        }
    )
    yield resource("VirtualService", name, hosts=["*"], gateways=[name], http=rules)
    patches = [http_filter(named(*each)) for each in case.filters.items()]
    patches += [route_patch(*each) for each in case.routes.items()]
    if case.host:
        patches.append(patch("VIRTUAL_HOST", "MERGE", case.host))
    if case.manager:
        patches.append(manager(case.manager))
    yield resource("EnvoyFilter", name, configPatches=[for_port(each, port) for each in patches])


@pytest.fixture(scope="module")
def servers() -> Iterator[tuple[int, int]]:
    """The ports of the HTTP server and the gRPC server."""
    methods = {authorization.METHOD: check, limits.METHOD: should_limit}
    with ThreadedServer(Backend) as backend, grpc_server(methods) as port:
        yield backend.server_port, port


@pytest.fixture(scope="module")
def ports(
    servers: tuple[int, int], secure: Json, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[dict[str, tuple[int, int]]]:
    """The ports of Envoy and of meshd for each case."""
    home, (http_port, grpc_port) = tmp_path_factory.mktemp("filters"), servers

    def with_port(value: object) -> Any:
        return json.loads(re.sub(rf"(?<=[: ]){GRPC_PORT}\b", str(grpc_port), json.dumps(value)))

    numbers = {name: 8000 + index for index, name in enumerate(CASES)}
    entry = resource(
        "ServiceEntry",
        "backend",
        hosts=["backend.example"],
        ports=[{"number": 80, "name": "http", "protocol": "HTTP"}, {"number": 81, "name": "grpc", "protocol": "GRPC"}],
        resolution="STATIC",
        endpoints=[{"address": "127.0.0.1", "ports": {"http": http_port, "grpc": grpc_port}}],
    )
    documents = [
        entry,
        resource(
            "EnvoyFilter",
            "added",
            configPatches=[patch("CLUSTER", "ADD", each, context="GATEWAY") for each in (ADDED, secure)],
        ),
    ]
    documents += [each for name, case in CASES.items() for each in meshd_resources(numbers[name], case)]
    listeners = [envoy_listener(name, case) for name, case in CASES.items()]
    with (
        real_envoy(
            home, with_port({"listeners": listeners, "clusters": [static_cluster(SERVICE, http_port), ADDED, secure]})
        ) as envoy,
        real_gateway(home, yaml.safe_dump_all(with_port(documents)), numbers) as ours,
    ):
        yield {name: (envoy[name], ours[name]) for name in CASES}


def grpc_web_content(body: bytes, *, is_text: bool) -> bytes:
    """The message and the trailers. The length of the trailers depends on optional spaces."""
    if is_text:
        body = b"".join(map(base64.b64decode, re.findall(rb"[^=]+=*", body)))
    end = 5 + int.from_bytes(body[1:5])
    return body[: end + 1] + body[end + 5 :].replace(b": ", b":")


def send(port: int, request: Request) -> tuple[int, list[tuple[str, str]], bytes]:
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=programs.PATIENCE)) as client:
        client.request(request.method, request.target, request.body, {"host": "shop.example", **request.headers})
        with client.getresponse() as response:
            body = response.read()
            if response.headers["content-encoding"] == "gzip":
                body = gzip.decompress(body)
            elif "grpc-web" in response.headers.get("content-type", ""):
                body = grpc_web_content(body, is_text="text" in response.headers["content-type"])
            return response.status, compared(response.getheaders()), body


@pytest.mark.parametrize("name", CASES)
def test_meshd_responds_as_envoy_does(name: str, ports: Mapping[str, tuple[int, int]]) -> None:
    for request in CASES[name].requests:
        expected, found = (send(port, request) for port in ports[name])
        assert expected[0] == request.status, (request, expected)
        assert found == expected, request
