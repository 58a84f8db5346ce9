"""The guides in ``docs/security``, those for protecting a gateway, and those for rate limits and quotas."""

import json
import time

import attrs
import pytest
import trio

from meshd.net.address import Address
from meshd.policy.ext_authz.grpc import MESSAGES as AUTH
from meshd.policy.limits.service import MESSAGES as LIMITS
from meshd.policy.limits.service import OVER_LIMIT
from tests.interop.modes.calls import Call, Containing, Outbound, Request, Tcp
from tests.interop.modes.cases import (
    SITE,
    SITE_CERTIFICATE,
    TO_SHOP,
    Case,
    both,
    each_case,
    outside,
    public_gateway,
    routes,
    site,
    to,
)
from tests.interop.modes.mesh import PROXIES
from tests.interop.modes.servers import CLIENT, GATEWAY, REMOTE
from tests.support.builders.resources import app_policy, gateway, ingress_policy, resource
from tests.support.builders.tokens import Signer, basic
from tests.support.fakes.backends import answer, grpc_answer, read_body
from tests.support.system.programs import PATIENCE

ALLOWED, DENIED = {"status": 200, "body": "shop"}, {"status": 403, "shop.calls": None}
UNAUTHORIZED, LIMITED = {"status": 401, "shop.calls": None}, {"status": 429, "shop.calls": None}
CALLER = "cluster.local/ns/default/sa/client"
ADMIN = "to: [{operation: {paths: [/admin, /admin/*]}}]"
GRPC = {"method": "POST", "http2": True, "body": bytes(5), "headers": {"content-type": "application/grpc"}}
DRY_RUN = {"istio.io/dry-run": "true"}
API = outside("api", 80, tls="")


def at_gateway(kind, *fields, name="edge"):
    return ingress_policy(kind, name, *fields)


def at_shop(kind, *fields, **metadata):
    return app_policy(kind, "shop", *fields, **metadata)


def get(path, expect, **fields):
    return Request(SITE + path, expect, **fields)


def call(path, expect, **fields):
    return Outbound(f"http://shop{path}", expect, **fields)


@attrs.frozen
class Repeated(Call):
    """Repeats a request until it has the expected status."""

    async def observe(self, mesh):
        while (await self.target.observe(mesh))["status"] != self.expect["status"]:  # noqa: ASYNC110 - no event
            await trio.sleep(0.5)
        return dict(self.expect)


@attrs.frozen
class NewIssuer(Call):
    """Changes the behaviour of the issuer."""

    async def observe(self, mesh):
        mesh.servers.behaviours = {"issuer": self.target}
        return {}


AUTHORIZATION = [
    Case("callers and operations", site() + at_shop("PeerAuthentication", "mtls: {mode: STRICT}") + at_shop(
        "AuthorizationPolicy",
        f"rules: [{{from: [{{source: {{principals: [{CALLER}]}}}}]}}, {{to: [{{operation: {{methods: [GET], paths: [/health]}}}}]}}]"), [
        call("/", ALLOWED), get("/", DENIED), get("/health", ALLOWED), get("/health", DENIED, method="POST"),
        get("/", {"header.grpc-status": "7"}, **GRPC),
    ]),
    Case("all spellings", site() + at_shop(
        "AuthorizationPolicy", f"action: DENY, rules: [{{{ADMIN}}}]"), [
        *both("/", ALLOWED), *(get(path, DENIED) for path in ("/admin", "/ADMIN/", "//admin", "/admin;a", "/%61dmin")),
    ]),
    Case("client addresses", site() + at_gateway(
        "AuthorizationPolicy", f"action: DENY, rules: [{{from: [{{source: {{notRemoteIpBlocks: [{REMOTE}]}}}}], {ADMIN}}}]"), [
        get("/admin", DENIED, headers={"x-forwarded-for": REMOTE}), get("/admin", ALLOWED, source=REMOTE),
    ]),
    Case("dry run and audit", site() + at_shop("AuthorizationPolicy", annotations=DRY_RUN)
         + at_gateway("AuthorizationPolicy", "action: AUDIT, rules: [{}]"), both("/", ALLOWED)),
    Case("no mutual TLS", site() + at_shop("PeerAuthentication", "mtls: {mode: DISABLE}") + at_shop(
        "AuthorizationPolicy", f"action: DENY, rules: [{{from: [{{source: {{notPrincipals: ['*']}}}}], {ADMIN}}}]"),
         [call("/", ALLOWED), call("/admin", DENIED)]),
]  # fmt: skip

KEY_LIST = "action: ALLOW, by: 'request.headers[x-api-key]'"
PASSWORD = "users: ['admin:$2b$10$W.0i1IYfTTkww05VOSN82uucof/DfMEaVaOU5xG/whB2kDsO2Ljxm']"
LISTS = [
    Case("block list", site() + at_gateway("AccessList", "action: DENY, entries: [203.0.113.7, 198.51.100.0/24]"),
         [get("/", DENIED), get("/", ALLOWED, source=REMOTE)]),
    Case("allow list with a scope", site() + at_gateway("AccessList", f"action: ALLOW, entries: [{REMOTE}]", ADMIN),
         [get("/", ALLOWED), get("/Admin/a", DENIED), get("/admin", ALLOWED, source=REMOTE)]),
    Case("list of callers", site() + at_shop("AccessList", f"action: ALLOW, by: source.principal, entries: [{CALLER}]"),
         [call("/", ALLOWED), get("/", DENIED)]),
    Case("API keys", site() + at_gateway("AccessList", KEY_LIST, "entries: [one, two-*]"), [
        get("/", DENIED),
        *(get("/", ALLOWED, headers={"x-api-key": key}) for key in ("one", "two-a")),
        *(get("/", DENIED, headers={"x-api-key": key, "X-Api-Key": "other"}) for key in ("one", "two-a")),
    ]),
    Case("API keys behind a CDN", site() + at_gateway("AccessList", KEY_LIST, "entries: [one]")
         + at_gateway("AccessList", f"action: ALLOW, by: source.ip, entries: [{REMOTE}]", name="cdn"), [
        get("/", DENIED, source=REMOTE), get("/", DENIED, headers={"x-api-key": "one"}),
        get("/", ALLOWED, source=REMOTE, headers={"x-api-key": "one"}),
    ]),
    Case("list at a URL", site() + at_gateway("AccessList", "action: DENY, url: 'https://issuer.example.com/list'", ADMIN),
         [get("/", ALLOWED), get("/admin", {"status": 403}), get("/admin", ALLOWED, source=REMOTE)],
         servers={"issuer": answer(200, f"{CLIENT}\n".encode())}),
    Case("password", site() + at_gateway("Password", PASSWORD, ADMIN), [
        get("/", ALLOWED), get("/admin", UNAUTHORIZED),
        get("/admin", ALLOWED, headers=basic("admin:a-long-random-password")),
    ]),
]  # fmt: skip

GZIP = {"accept-encoding": "gzip", "x-repeat": "500"}
HEADERS = [
    Case("header rules with a match", site() + at_gateway("HeaderPolicy", """rules: [
        {headers: {request: {set: {x-a: all}}, response: {set: {x-b: all}}}},
        {match: [{uri: {regex: '.*[.]js'}, method: {exact: GET}}, {queryParams: {v: {regex: '[0-9]'}}, withoutHeaders: {x-old: {}}}],
         headers: {request: {set: {x-a: some}}, response: {set: {x-b: some}}}, compression: {}},
        {match: [{headers: {x-a: {exact: some}}, authority: {exact: shop.example.com}}], headers: {response: {add: {x-b: more}}}}]"""), [
        *(get(path, {"shop.header.x-a": "some", "header.x-b": "some,more"}) for path in ("/a.js?b", "/?a&v=1")),
        *(get(path, {"shop.header.x-a": "all", "header.x-b": "all"}) for path in ("/", "/a?b.js", "/?v=12")),
        get("/?v=1", {"header.x-b": "all"}, headers={"x-old": "1"}),
        get("/a.js", {"header.content-encoding": "gzip"}, headers=GZIP, ignore=("header.vary",)),
        get("/", {"header.content-encoding": None}, headers=GZIP),
    ], differences=("strong ETag",)),
    Case("routes see changed headers",
         API + site("match: [{headers: {x-internal: {exact: '1'}}}], " + to("api.example.com"), TO_SHOP)
         + at_gateway("HeaderPolicy", "rules: [{headers: {request: {remove: [x-internal]}}}]"),
         [get("/", ALLOWED, headers={"x-internal": "1"})]),
    Case("header rule with a rewrite", site() + at_gateway("HeaderPolicy", "rules: [{match: [{uri: {prefix: /old}}], rewrite: {uri: /new}}]"),
         [get("/", ALLOWED), get("/old", {"shop.path": "/new"}, envoy=DENIED)],
         differences=("HeaderPolicy istio-system/edge: Envoy cannot rewrite",)),
    Case("error page with a match", site(to("missing")) + at_gateway(
        "HeaderPolicy", "rules: [{match: [{uri: {prefix: /app}}], errorPage: {html: sorry}}]"), [
        get("/app", {"body": "sorry"}, headers={"accept": "text/html"}, ignore=("header",)),
        get("/", {"status": 503}, headers={"accept": "text/html"}),
    ], differences=("errorPage",)),
]  # fmt: skip

ISSUER, KEY, NEW_KEY = "https://issuer.example.com", Signer("RS256"), Signer(kid="new")
NEEDS_TOKEN = "action: DENY, rules: [{from: [{source: {notRequestPrincipals: ['*']}}]}]"


def issuer(rotating_key=KEY):
    async def respond(stream, request):
        signer = rotating_key if request.target == b"/rotating" else KEY
        realm, is_discovery, _ = request.target.decode().partition("/.well-known/")
        behaviour = answer(200, json.dumps({"keys": [signer.jwk]}).encode())
        if is_discovery:
            behaviour = answer(200, json.dumps({"issuer": ISSUER + realm, "jwks_uri": f"{ISSUER}/keys"}).encode())
        elif request.target == b"/moved":
            behaviour = answer(302, b"", [(b"location", b"/keys")])
        await behaviour(stream, request)

    return respond


def token(signer=KEY, **claims):
    return signer.token(**{"iss": ISSUER, "sub": "ann", "exp": int(time.time()) + 86400, **claims})


def bearer(signer=KEY, **claims):
    return {"authorization": f"Bearer {token(signer, **claims)}"}


def tokens(fields="", path="/keys", at=at_gateway):
    return at("RequestAuthentication", f"jwtRules: [{{issuer: '{ISSUER}', jwksUri: '{ISSUER}{path}', {fields}}}]")


SIGNS = {"issuer": issuer()}
TOKENS = [
    Case("discovery", site() + at_gateway("RequestAuthentication", f"jwtRules: [{{issuer: '{ISSUER}', audiences: [shop], presence: REQUIRED}}]"), [
        get("/", ALLOWED, headers=bearer(aud="shop")), get("/", UNAUTHORIZED), get("/", DENIED, headers=bearer(aud="other")),
        get("/", UNAUTHORIZED, headers=bearer(aud="shop", exp=1)), get("/", UNAUTHORIZED, headers=bearer(iss="other")),
        get("/", UNAUTHORIZED, headers={"authorization": "Bearer a"}),
        get("/", ALLOWED, method="OPTIONS", headers={"origin": SITE, "access-control-request-method": "PUT"}),
    ], servers=SIGNS),
    Case("claims at a sidecar", site() + tokens(
        """outputPayloadToHeader: x-payload, outputClaimToHeaders: [{header: x-user, claim: sub}, {header: x-org, claim: org.id}, {header: user, claim: sub},
           {header: x-groups, claim: groups}, {header: x-plan, claim: 'https://example.com/plan'}]""", at=at_shop) + at_shop(
        "AuthorizationPolicy", f"action: DENY, rules: [{{{ADMIN}, when: [{{key: 'request.auth.claims[groups]', notValues: [admin]}}]}}]"), [
        *both("/admin", {"shop.header.x-user": "ann"}, headers=bearer(groups=["admin"], org={"id": 12345678901})),
        *(call("/", {"shop.header.x-groups": value}, headers=bearer(groups=[group]))
          for group, value in {"dev": "WyJkZXYiXQ==", "???": "WyI/Pz8iXQ==", "größe": "WyJncsO2w59lIl0="}.items()),
        call("/", {"shop.header.x-org": "eyJhIjoxfQ=="}, headers=bearer(org={"id": {"a": 1}})),
        *(call("/", ALLOWED, headers=bearer(org={"id": value})) for value in (True, 2**40, [1, 2.5, None], [], "")),
        call("/", ALLOWED, headers=bearer(**{"https://example.com/plan": "gold"})),
        call("/admin", DENIED, headers=bearer()), call("/", {"shop.header.x-user": None}, headers={"x-user": "forged"}),
        *(call("/", {"shop.header.user": None, "shop.header.x-payload": None}, method="OPTIONS", headers={"user": "forged", "x-payload": "forged", **more})
          for more in ({}, {"origin": SITE, "access-control-request-method": "PUT"})),
        call(f"/?a=b&access_token={token()}", {"shop.header.x-user": "ann"}),
        call("/", ALLOWED, headers={"authorization": f"bearer {token()}"}), call("/", ALLOWED, headers=basic("a:b")),
    ], servers=SIGNS),
    Case("token in a cookie", site() + tokens("fromCookies: [session]") + at_gateway("AuthorizationPolicy", NEEDS_TOKEN),
         [get("/", ALLOWED, headers={"cookie": f"a=b; session={token()}"}), get("/", DENIED, headers=bearer())], servers=SIGNS),
    Case("challenge", site() + tokens("forwardOriginalToken: true") + tokens(at=at_shop) + at_shop(
        "AuthorizationPolicy", NEEDS_TOKEN, annotations={"meshd.dev/www-authenticate": "Bearer realm=shop"}),
         [get("/", ALLOWED, headers=bearer()), get("/", {"header.www-authenticate": "Bearer realm=shop"})], servers=SIGNS),
    Case("paths with other tokens", site() + tokens("fromHeaders: [{name: x-user-token, prefix: 'Bearer '}]") + at_gateway(
        "HeaderPolicy", """rules: [{headers: {request: {set: {x-user-token: '%REQ(authorization)%'}}}},
                           {match: [{uri: {prefix: /hooks/}}], headers: {request: {remove: [x-user-token]}}}]"""), [
        get("/", ALLOWED, headers=bearer()), get("/", UNAUTHORIZED, headers={"authorization": "Bearer a"}),
        get("/hooks/a", ALLOWED, headers={"authorization": "Bearer a"}),
    ], servers=SIGNS),
    Case("routes by claims", API + tokens() + public_gateway() + routes(
        "match: [{headers: {'@request.auth.claims.groups': {exact: admin}}}], " + to("api.example.com"), TO_SHOP, gateways="public"),
         [get("/", {"body": "api"}, headers=bearer(groups=["admin"])), get("/", ALLOWED, headers=bearer())], servers=SIGNS),
    Case("issuer with a redirect", site() + tokens(path="/moved"), [get("/", ALLOWED, headers=bearer())], servers=SIGNS),
    Case("issuer is down at first", site() + tokens(path="/late"), [
        get("/", ALLOWED), get("/", UNAUTHORIZED, headers=bearer()), NewIssuer(issuer(), {}),
        Repeated(get("/", {}, headers=bearer()), {"status": 200}),
    ], servers={"issuer": answer(503)}),
    Case("key rotation", site() + tokens(path="/rotating"), [
        get("/", ALLOWED, headers=bearer()), NewIssuer(issuer(NEW_KEY), {}),
        Repeated(get("/", {}, headers=bearer(NEW_KEY)), {"status": 200}),
    ], servers=SIGNS),
]  # fmt: skip


async def login_proxy(stream, request):
    if request.headers.get(b"cookie") == b"session=good":
        behaviour = answer(200, b"", [(b"x-user", b"ann"), (b"set-cookie", b"session=new"), (b"x-other", b"a")])
    else:
        headers = [(b"location", b"https://login.example.com/"), (b"set-cookie", b"a=1"), (b"set-cookie", b"b=2")]
        behaviour = answer(302, b"log in", [*headers, (b"content-type", b"text/html")])
    await behaviour(stream, request)


async def grpc_authorizer(stream, request):
    """Shows the application what it has received."""
    await read_body(stream, request)
    attributes = AUTH.CheckRequest.FromString(request.body[5:]).attributes
    http = attributes.request.http
    # Outside of the mesh, only Envoy sends a name of its own certificate.
    identity = attributes.destination.principal.partition("spiffe:")[2]
    seen = {
        "x-request": f"{http.method} {http.scheme} {http.host} {http.path} {http.protocol} {http.size} {http.body}.",
        "x-peers": f"{attributes.source.address.socket_address.address} {attributes.source.principal} {identity}.",
        "x-names": " ".join(sorted(set(http.headers) - {"x-envoy-attempt-count"})),
    }
    response = AUTH.CheckResponse(
        ok_response={"headers": [{"header": {"key": key, "value": value}} for key, value in seen.items()]}
    )
    if http.path == "/admin":
        response = AUTH.CheckResponse(status={"code": 7}, denied_response={"status": {"code": 401}, "body": "no"})
    await grpc_answer(response.SerializeToString())(stream, request)


def provider(kind, fields=""):
    return (
        f"extensionProviders: [{{name: auth, envoyExtAuthz{kind}: {{service: auth.example.com, port: 443, {fields}}}}}]"
    )


CUSTOM = "action: CUSTOM, provider: {name: auth}, rules: [{to: [{operation: {notPaths: [/public*]}}]}]"
SESSION = {"cookie": "session=good", "x-user": "forged"}
LOGIN = provider("Http", "pathPrefix: /check, includeRequestHeadersInCheck: [cookie, accept], headersToUpstreamOnAllow: [x-user], "
                 "includeAdditionalHeadersInCheck: {x-real-ip: '%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%'}, headersToDownstreamOnAllow: [set-cookie]")  # fmt: skip
RETURNED = (
    "includeRequestHeadersInCheck: [x-key], headersToUpstreamOnAllow: [user, x-key, 'x-auth-*', '*-role', 'cook*']"
)
FORGED = dict.fromkeys(("user", "x-key", "x_key", "x-auth-email", "x_auth_email", "a-role", "cookie"), "forged")
NOT_FORGED = ALLOWED | {f"shop.header.{name}": None for name in FORGED} | {"shop.header.cookie": "forged"}
CHECKED_SITE = site() + outside("auth") + at_gateway("AuthorizationPolicy", CUSTOM)
GRPC_SERVICE = outside("auth", protocol="GRPC")
AUTHORIZERS = [
    Case("login proxy", CHECKED_SITE, [
        get("/a?b", {"shop.header.x-user": "ann", "auth.path": "/check/a?b"}, headers=SESSION),
        get("/", {"status": 302, "header.set-cookie": "a=1,b=2"}), get("/public", {"auth.calls": None, **ALLOWED}),
    ], LOGIN, servers={"auth": login_proxy}),
    *(Case(f"forged headers {name}", CHECKED_SITE, [
        get("/public", NOT_FORGED, headers=FORGED), get("/", NOT_FORGED | {"auth.header.x-key": "forged"} | more, headers=FORGED),
    ], provider("Http", f"{RETURNED}, {fields}"), servers={"auth": server}) for name, fields, server, more in (
        ("that the authorizer omits", "", answer(200), {}),
        ("that it replaces", "clearRouteCache: true", answer(200, b"", [(b"x-key", b"a")]), {"shop.header.x-key": "a"}),
        ("if it fails", "failOpen: true", answer(500), {}),
    )),
    Case("HTTP authorizer at a sidecar", site() + outside("auth") + at_shop("AuthorizationPolicy", CUSTOM),
         both("/", {"auth.calls": 1, "shop.body": "order"}, method="POST", body=b"order", headers=basic("a:b")), provider("Http")),
    Case("authorizer with the body", CHECKED_SITE, [
        get("/", {"auth.body": "order"}, method="POST", body=b"order"), get("/", {"status": 413}, method="POST", body=bytes(20)),
    ], provider("Http", "includeRequestBodyInCheck: {maxRequestBytes: 10}")),
    Case("authorizer fails", CHECKED_SITE, [get("/", DENIED)], provider("Http"), servers={"auth": answer(500)}),
    Case("authorizer fails open", CHECKED_SITE, [get("/", ALLOWED)], provider("Http", "failOpen: true"), servers={"auth": answer(500)}),
    Case("unknown authorizer", CHECKED_SITE, [get("/", DENIED), get("/public", ALLOWED)]),
    *(Case(f"gRPC authorizer {at.__name__}", site() + GRPC_SERVICE + at("AuthorizationPolicy", CUSTOM), [
        get("/a?b", {"shop.header.x-request": Containing("/a?b")}, ignore=("auth.body",)),
        get("/admin", UNAUTHORIZED, ignore=("auth.body",)),
    ], provider("Grpc"), servers={"auth": grpc_authorizer}) for at in (at_gateway, at_shop)),
]  # fmt: skip


async def limit_service(stream, request):
    """Shows the client what it has received."""
    await read_body(stream, request)
    descriptors = LIMITS.RateLimitRequest.FromString(request.body[5:]).descriptors
    seen = ";".join(
        ",".join(f"{entry.key}={entry.value}" for entry in descriptor.entries) for descriptor in descriptors
    )
    code = OVER_LIMIT if "over" in seen else 1
    status = {
        "code": code,
        "current_limit": {"requests_per_unit": 5, "unit": 2},
        "duration_until_reset": {"seconds": 9},
    }
    response = LIMITS.RateLimitResponse(
        overall_code=code,
        statuses=[status] * len(descriptors),
        response_headers_to_add=[{"key": "x-seen", "value": seen}],
    )
    await grpc_answer(response.SerializeToString())(stream, request)


def one_per_hour(by="", more=""):
    return f"limits: [{{requests: 1, per: hour, by: [{by}], {more}}}]"


WAIT = ("header.retry-after", "header.x-ratelimit-reset")
SERVICE = """service: {host: auth.example.com, port: 443, domain: shop, timeout: 10s, failureModeDeny: true, descriptors: [
    {entries: [{key: customer, by: 'request.headers[x-api-key]'}]},
    {entries: [{key: address, by: remote.ip}, {key: host, by: request.host}], to: [{operation: {paths: [/reports/*]}}]}]}"""
RATE_LIMITS = [
    Case("limit for each address", site() + at_gateway("RateLimit", one_per_hour("remote.ip", ADMIN), "rateLimitHeaders: true"), [
        get("/admin", {"header.x-ratelimit-limit": "1"}, headers={"x-set-x-ratelimit-limit": "9"}, ignore=WAIT),
        Request("http://shop.example.com/admin", {"header.retry-after": Containing("3"), **LIMITED}, ignore=WAIT),
        get("/admin", {"header.grpc-status": "8"}, ignore=WAIT, **GRPC),
        get("/admin", ALLOWED, source=REMOTE, ignore=WAIT), get("/", ALLOWED, headers={"x-set-x-ratelimit-limit": "9"}),
    ]),
    Case("limit for each caller", site() + at_shop("RateLimit", one_per_hour("source.principal")),
         [*both("/", ALLOWED, method="POST", body=b"order"), *both("/", LIMITED, ignore=WAIT)]),
    Case("limit for each namespace", site() + at_shop("RateLimit", one_per_hour("source.namespace")),
         [*both("/", ALLOWED), *both("/", LIMITED, ignore=WAIT)]),
    Case("price plans", site() + tokens() + at_gateway("RateLimit", one_per_hour(
        "'request.auth.claims[customer]'", "when: [{key: 'request.auth.claims[plan]', notValues: [gold]}]")), [
        get("/", LIMITED | {"shop.calls": 1}, headers=bearer(customer=1), times=2, ignore=WAIT), get("/", ALLOWED, headers=bearer(customer=2)),
        get("/", ALLOWED, headers=bearer(customer=1, plan="gold")),
    ], servers=SIGNS),
    Case("limit in dry run", site() + at_shop("RateLimit", one_per_hour(), "rateLimitHeaders: true", annotations=DRY_RUN), [call("/", ALLOWED, times=3)]),
    Case("rate limit service", site() + GRPC_SERVICE + at_gateway("RateLimit", SERVICE, "rateLimitHeaders: true"), [
        get("/", {"auth.calls": None, **ALLOWED}),
        get("/reports/a", {"header.x-seen": f"address={CLIENT},host=shop.example.com"}, ignore=("auth.body",)),
        get("/", LIMITED, headers={"x-api-key": "over"}, ignore=("auth.body",)),
    ], servers={"auth": limit_service}),
    Case("shared limit", site() + at_gateway("RateLimit", one_per_hour(more=ADMIN), "shared: true"),
         [get("/", ALLOWED), get("/admin", ALLOWED)]),
    Case("quotas", site() + at_gateway("Quota", "amount: 100, per: day") + at_shop("Quota", "amount: 1, per: day", annotations=DRY_RUN),
         [get("/", ALLOWED), call("/", ALLOWED, times=2)]),
]  # fmt: skip


def tcp_server(protocol="TCP", tls=""):
    """Port 443 of the gateway leads to a server that sends first."""
    server = gateway(f"{{port: {{number: 443, name: mail, protocol: {protocol}}}, hosts: ['*'], {tls}}}")
    route = resource("VirtualService", "mail", f"{{hosts: ['*'], gateways: [gw], tcp: [{{{to('api.example.com')}}}]}}")
    return server + route + outside("api", 7001, "TCP", tls="")


def greeted(address, greeting="HELLO", **fields):
    return Tcp(address, {"greeting": greeting}, greeting_timeout=PATIENCE, **fields)


CLIENT_CA = "caCertificates: $HOME/private-ca.pem"
BLOCKED = at_gateway("AccessList", f"action: DENY, entries: [{REMOTE}]")
MAIL, DATABASE = Address(GATEWAY, 443), Address("127.0.0.1", 3306)
WITH_DATABASE = {
    "client": f"{PROXIES['client']} --bind db:7001={DATABASE}",
    "db": f"sidecar --service db --protocol tcp --upstream :7001 --advertise {REMOTE}",
}
CONNECTIONS = [
    Case("client certificates", public_gateway(f"mode: MUTUAL, {CLIENT_CA}") + routes(),
         [get("/", ALLOWED, certificate=True), get("/", {"status": 0})]),
    Case("optional client certificates", public_gateway(f"mode: OPTIONAL_MUTUAL, {CLIENT_CA}") + routes() + at_gateway(
        "AuthorizationPolicy", f"action: DENY, rules: [{{{ADMIN}, when: [{{key: 'request.headers[x-forwarded-client-cert]', notValues: ['*']}}]}}]"),
         [get("/", ALLOWED), get("/admin", ALLOWED, certificate=True), get("/admin", DENIED, headers={"x-forwarded-client-cert": "a"})]),
    Case("passthrough", BLOCKED + outside("api", protocol="TLS", tls="")
         + gateway("{port: {number: 443, name: tls, protocol: TLS}, hosts: [api.example.com], tls: {mode: PASSTHROUGH}}")
         + resource("VirtualService", "api", f"{{hosts: [api.example.com], gateways: [gw], tls: [{{match: [{{sniHosts: [api.example.com]}}], {to('api.example.com')}}}]}}"),
         [Request("https://api.example.com/", {"body": "api"}), Request("https://api.example.com/", {"status": 0}, source=REMOTE)]),
    Case("mail server", tcp_server() + BLOCKED, [greeted(MAIL, source=CLIENT), greeted(MAIL, "", source=REMOTE)]),
    Case("mail server with TLS", tcp_server("TLS", f"tls: {{mode: SIMPLE, {SITE_CERTIFICATE}}}") + BLOCKED, [
        greeted(MAIL, source=CLIENT, server_name="mail.example.com"), greeted(MAIL, "", source=REMOTE, server_name="mail.example.com"),
    ]),
    Case("authorizer for connections", tcp_server() + GRPC_SERVICE + at_gateway("AuthorizationPolicy", "action: CUSTOM, provider: {name: auth}, rules: [{}]"),
         [Tcp(MAIL, {"reply": "HELLOPINGBYE"})], provider("Grpc"), servers={"auth": grpc_authorizer},
         differences=("AuthorizationPolicy istio-system/edge: Envoy waits",)),
    *(Case(f"database for {namespace}", app_policy("AuthorizationPolicy", "db", f"rules: [{{from: [{{source: {{namespaces: [{namespace}]}}}}]}}]"),
           [greeted(DATABASE, greeting)], proxies=WITH_DATABASE) for namespace, greeting in (("default", "HELLO"), ("other", ""))),
    Case("port without a protocol", tokens(at=at_shop), [call("/", ALLOWED, headers=bearer())], servers=SIGNS, proxies=PROXIES,
         differences=(f"issuer {ISSUER}: to enforce it",)),
]  # fmt: skip


@pytest.mark.slow
@pytest.mark.sample(6)
@each_case([*AUTHORIZATION, *LISTS, *HEADERS, *TOKENS, *AUTHORIZERS, *RATE_LIMITS, *CONNECTIONS])
def test_all_modes_agree(compare, case):
    # Envoy's client for authorizers and rate limit services has its own headers, and names the service in TLS.
    added = (
        "auth.header.x-envoy-internal",
        "auth.header.x-forwarded-for",
        "auth.header.x-envoy-attempt-count",
        "auth.sni",
    )
    calls = [attrs.evolve(call, ignore=call.ignore + added) for call in case.calls]
    compare(attrs.evolve(case, calls=calls, proxies={"shop": f"{PROXIES['shop']} --protocol http", **case.proxies}))
