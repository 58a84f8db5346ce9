"""Every feature that changes a request or a response has the same result with Envoy as without it."""

from __future__ import annotations

import json
import re
import zlib
from contextlib import ExitStack, closing

import pytest

from tests.app.envoy.modes import ADMIN, LOGIN, MIXER, SIGNER, Application, begin, paths, policy, proxy
from tests.support.builders.tokens import basic
from tests.support.system.programs import needs_linux

pytestmark = [needs_linux, pytest.mark.slow, pytest.mark.timeout(300)]

TOKEN = SIGNER.token(plan="gold", customer=1234567890123)
FILTER = """
from meshd.policy import Answer

class adapter:
    def __init__(self, settings):
        pass

    def request(self, request):
        if status := request.query.get("answer"):
            return Answer(int(status), "from the filter", {"set-cookie": ["a=1", "b=2"], "content-type": "text/html"})
        if "fail" in request.query:
            raise KeyError("no plan")
        request.headers["x-seen"] = f"{request.address} {request.caller!r} {request.host} {request.path} {request.method}"
        request.headers.add("x-many", "added")
        request.headers["x-empty"] = ""
        request.headers.pop("x-debug", None)

    def response(self, response):
        response.headers["x-status"] = str(response.status)
        response.headers.add("set-cookie", "c=3")
        response.headers.add("set-cookie", "d=4")
        response.headers.pop("server", None)
        if "late" in response.request.query:
            raise KeyError("too late")
"""
FILES = {"edit.py": FILTER, "keys.txt": "key-1\nkey-2\n", "blocked.txt": "127.0.0.0/8\n"}
POLICIES = "".join(
    (
        policy("RequestAuthentication", "tokens", f"jwtRules: [{{issuer: me, jwks: {json.dumps(SIGNER.jwks)}}}]"),
        policy("AuthorizationPolicy", "closed", f"action: DENY, rules: [{{{paths('/account/closed')}}}]"),
        policy("Password", "login", paths("/account/*", "/keys/account"), f'users: ["{ADMIN}"]'),
        policy(
            "AccessList", "keys", paths("/keys/*"), 'action: ALLOW, by: "request.headers[x-api-key]", file: keys.txt'
        ),
        policy("AccessList", "blocked", paths("/blocked"), "action: DENY, file: blocked.txt"),
        policy(
            "RateLimit",
            "shared",
            f"limits: [{{requests: 2, per: hour, {paths('/shared')},"
            ' by: ["request.auth.claims[customer]"]}], rateLimitHeaders: true, shared: true',
        ),
        policy("Adapter", "inline", paths("/inline/*"), "file: edit.py, timeout: 10s"),
        policy("Adapter", "threaded", paths("/threaded/*"), "file: edit.py, timeout: 10s, threaded: true"),
        policy(
            "HeaderPolicy",
            "edits",
            "rules: [{match: [{uri: {prefix: /edited}}], headers: {request: {set: {x-a: '1'}, remove: [x-debug]},"
            " response: {add: {x-b: '2'}}}}, {match: [{uri: {prefix: /compressed}}], compression: {}}]",
        ),
    )
)
QUOTA = policy(
    "Quota",
    "plans",
    'amount: 5, per: month, by: ["request.headers[x-api-key]"], costHeader: x-cost, quotaHeaders: true',
)
TO_SHOP = "route: [{destination: {host: shop.example}}]"
ROUTES = (
    f"{{match: [{{uri: {{prefix: /old/}}}}], rewrite: {{uri: /account/}}, {TO_SHOP}}}",
    f"{{match: [{{uri: {{prefix: /account/tagged}}}}], headers: {{response: {{add: {{x-route: a}}}}}}, {TO_SHOP}}}",
    f"{{match: [{{uri: {{prefix: /account/cors}}}}], corsPolicy: {{allowOrigins: [{{exact: 'https://a'}}]}}, {TO_SHOP}}}",
)
QUERY = "z=R%26D&q=red%20shoes&flag&z=a+b&empty=&p=100%25"
BEARER = {"authorization": f"Bearer {TOKEN}"}
EDITED = [("x-many", "1"), ("x-many", "2"), ("x-debug", "1")]
PREFLIGHT = {"origin": "https://a", "access-control-request-method": "PUT"}


def case(target, status, headers=(), **options):
    return target, status, headers, options


CASES = {
    "no policy": [case(f"/open?{QUERY}", 200)],
    "a token in the query": [
        case(f"/open?{QUERY}&access_token={TOKEN}", 200),
        case(f"/open?access_token={TOKEN}&{QUERY}", 200),
        case(f"/open?access_token={TOKEN}", 200),
        case(f"/open?my_access_token=1&{QUERY}", 200, BEARER),
    ],
    "a HeaderPolicy": [case(f"/edited?{QUERY}", 200, {"x-debug": "1"})],
    "a password": [
        case("/account/a", 401),
        case("/account", 401, basic("admin:wrong")),
        case("//Account;x/a", 401),
        case(f"/account/a?{QUERY}", 200, LOGIN),
        case("/account/upload", 200, LOGIN, body=bytes(3_000_000)),
        case("/account/call", 200, {"content-type": "application/grpc"}, body=b""),
    ],
    "a list in a file": [
        case("/keys/a", 403),
        case("/keys/a", 403, [("x-api-key", "key-1"), ("x-api-key", "other")]),
        case("/keys/a", 200, {"x-api-key": "key-2"}),
        case("/keys/account", 403, LOGIN),
        case("/keys/account", 401, {"x-api-key": "key-2"}),
    ],
    "a forged address": [
        case("/blocked", 403),
        case("/blocked", 403, {"x-meshd-addresses": "HTTP/1.1 192.0.2.1:1 192.0.2.1:1 192.0.2.1:1 -"}),
    ],
    "a shared limit by a claim": [
        *(case("/shared", status, BEARER) for status in (200, 200, 429)),
        case("/shared", 200),
    ],
    **{
        f"an {kind} filter": [
            case(f"/{kind}/a?{QUERY}", 200, EDITED),
            *(case(f"/{kind}/a?answer={status}", status) for status in (200, 299, 302, 429, 503)),
            case(f"/{kind}/a?fail", 500),
            case(f"/{kind}/a?late", 500),
        ]
        for kind in ("inline", "threaded")
    },
}
GATEWAY_CASES = {
    "routes": [
        case("/old/a", 401),
        case(f"/old/a?{QUERY}", 200, LOGIN),
        case("/account/tagged", 401),
        case("/account/cors", 200, PREFLIGHT, method="OPTIONS"),
        case("/blocked", 403, {"x-forwarded-for": "192.0.2.1"}),
    ]
}
CASES_FOR_ALL_REQUESTS = {
    "a quota": [
        case("/a", 200, {"x-api-key": "1"}),
        case("/a", 200, {"x-api-key": "1", "x-report-cost": "4"}),
        case("/a", 429, {"x-api-key": "1"}),
        case("/a", 200, {"x-api-key": "2"}),
    ],
    "Mixer": [
        case("/mixer/denied", 403, {"x-api-key": "3"}),
        case("/mixer/denied", 200, {"x-api-key": "3", **BEARER}),
        case("/mixer/edited", 200, {"x-api-key": "3"}),
    ],
}
TIMES = re.compile(r"\b\d+(?= s\b)|(?<=retry-after', ')\d+|(?<=-reset', ')\d+")


def both_modes(folder, role, text):
    with ExitStack() as stack:
        yield [
            stack.enter_context(proxy(folder / str(envoy), role, text, envoy=envoy, routes=ROUTES, files=FILES))
            for envoy in (False, True)
        ]


@pytest.fixture(scope="module", params=["gateway", "sidecar"])
def role(request):
    return request.param


@pytest.fixture(scope="module")
def with_scopes(tmp_path_factory, role):
    yield from both_modes(tmp_path_factory.mktemp("modes"), role, POLICIES)


@pytest.fixture(scope="module")
def without_scopes(tmp_path_factory, role):
    tokens = POLICIES[: POLICIES.index("---", 5)]
    yield from both_modes(tmp_path_factory.mktemp("modes"), role, tokens + QUOTA + MIXER)


def compare(proxies, name, cases):
    for number, (target, status, headers, options) in enumerate(cases):
        label = f"{name.replace(' ', '-')}-{number}"
        fields = [*(headers.items() if isinstance(headers, dict) else headers), ("x-case", label)]
        default, with_envoy = (each.request(target, fields, **options) for each in proxies)
        assert default.status == status, target
        assert TIMES.sub("N", repr(with_envoy)) == TIMES.sub("N", repr(default)), target
    for number in range(len(cases)):
        default, with_envoy = (each.logged(f"{name.replace(' ', '-')}-{number}") for each in proxies)
        if "via_upstream" not in default:
            assert TIMES.sub("N", with_envoy) == TIMES.sub("N", default)


@pytest.mark.parametrize("name", CASES)
def test_policies_with_a_scope(with_scopes, name):
    compare(with_scopes, name, CASES[name])


@pytest.mark.parametrize("name", GATEWAY_CASES)
@pytest.mark.parametrize("role", ["gateway"], indirect=True)
def test_policies_that_only_a_gateway_has(with_scopes, name):
    compare(with_scopes, name, GATEWAY_CASES[name])


@pytest.mark.parametrize("name", CASES_FOR_ALL_REQUESTS)
def test_policies_for_all_requests(without_scopes, name):
    compare(without_scopes, name, CASES_FOR_ALL_REQUESTS[name])


def counts(page):
    """The series of requests and of filters, with the labels that describe a decision."""
    found = {}
    names = "istio_requests_total|meshd_(?:local_replies|quota_\\w+|access_list_\\w+|adapter_requests|rate_limited\\w*)_total"
    for name, labels, value in re.findall(rf"^({names})\{{(.*)\}} (\S+)", page, re.MULTILINE):
        key = (name, *re.findall(r'\b(?:response_code|response_flags|reason|policy|adapter|outcome)="[^"]*"', labels))
        found[key] = found.get(key, 0) + float(value)
    return found


def test_the_metrics_are_equal(with_scopes):
    for each in with_scopes:
        for target in ("/account/a", "/blocked", "/inline/a?answer=402", *["/shared"] * 3):
            each.request(target)
    default = counts(with_scopes[0].metrics())
    assert ("istio_requests_total", 'response_code="429"', 'response_flags="RL"') in default
    assert ("meshd_local_replies_total", 'response_code="401"', 'response_flags="-"', 'reason="password"') in default
    assert counts(with_scopes[1].metrics()) == default


def test_an_earlier_policy_of_envoy_decides_first(with_scopes):
    assert [each.request("/account/closed").status for each in with_scopes] == [403, 403]


@pytest.mark.parametrize("kind", ["text/event-stream", "application/x-ndjson", "text/plain", "text/html"])
@pytest.mark.parametrize("accepted", ["gzip, deflate, br, zstd", "zstd", "gzip", "identity"])
@pytest.mark.parametrize("target", ["/compressed/stream", "/inline/stream", "/account/stream"])
def test_streamed_data_arrives_at_once(with_scopes, target, accepted, kind):
    with closing(with_scopes[1].connect()) as connection:
        connection.timeout = 10
        response = begin(connection, target, {"accept-encoding": accepted, "x-type": kind, **LOGIN})
        try:
            decoder = zlib.decompressobj(31) if response.getheader("content-encoding") == "gzip" else None
            received = b""
            while received != b"data: first\n\n":
                piece = response.read1()
                assert piece
                received += piece if decoder is None else decoder.decompress(piece)
        finally:
            Application.may_continue.release()
        response.read()


def test_a_response_with_a_length_is_compressed(with_scopes):
    padding = {"x-padding": "a" * 600}
    default, with_envoy = (each.request("/compressed", {"accept-encoding": "gzip"} | padding) for each in with_scopes)
    assert ("content-encoding", "gzip") in with_envoy.headers
    assert [(name, value.lower()) for name, value in with_envoy.headers] == [
        (name, value.lower()) for name, value in default.headers if name != "content-length"
    ]
    with_zstd = with_scopes[1].request("/compressed", {"accept-encoding": "zstd"} | padding)
    assert ("content-encoding", "zstd") in with_zstd.headers
