"""Envoy's own errors, pages and compressed responses tell a client the same as those of meshd's own proxy."""

from __future__ import annotations

import json
from contextlib import ExitStack, closing
from http.client import HTTPConnection

import pytest

from tests.app.envoy.modes import ADMIN, LOGIN, SIGNER, begin, paths, policy, proxy
from tests.support.builders.envoy import http_filter, manager
from tests.support.builders.envoy_filters import TYPES, at_gateway
from tests.support.builders.resources import resource, static_service
from tests.support.system.http import Handler, ThreadedServer
from tests.support.system.ports import free_port
from tests.support.system.programs import needs_linux, outbound_address, until

pytestmark = [needs_linux, pytest.mark.slow, pytest.mark.timeout(300)]

REASON = "x-meshd-reason"
SITE = {"host": "site.example"}
BROWSER = SITE | {"accept": "text/html"}


class Behind(Handler):
    """A sidecar that refuses a request, or a document with a strong tag."""

    protocol_version = "HTTP/1.1"

    def do_GET(self):
        if self.path == "/limited":
            headers = {REASON: "RL; the limit a/b", "retry-after": "7", "content-type": "text/plain"}
            self.reply(429, b"limited", headers.items())
        elif self.path == "/denied":
            self.reply(403, b"denied", {REASON: "-; the policy a/b", "content-type": "text/plain"}.items())
        elif self.path == "/own":
            self.reply(429, b"own", [("content-type", "text/plain")])
        else:
            tag = 'W/"7"' if self.path == "/weak" else '"7"'
            self.reply(200, b"a" * 3000, {"etag": tag, "content-type": "text/css"}.items())

    def do_PUT(self):
        self.read_body()
        self.reply(200 if self.headers["if-match"] == '"7"' else 412)


def site(port):
    def to(host, prefix, more=""):
        return f"{{match: [{{uri: {{prefix: {prefix}}}}}], route: [{{destination: {{host: {host}}}}}], {more}}}"

    rules = [
        to("down.example", "/down"),
        to("missing.example", "/missing"),
        to("site.example", "/fault", "fault: {abort: {httpStatus: 500, percentage: {value: 100}}}"),
        "{match: [{uri: {prefix: /fixed}}], directResponse: {status: 410}}",
        *(to("site.example", path) for path in ("/limited", "/denied", "/own", "/weak", "/strong", "/closed", "/once")),
    ]
    spec = f"{{hosts: [site.example], gateways: [door, mesh], http: [{', '.join(rules)}]}}"
    services = static_service("site.example", target=port) + static_service("down.example", target=free_port())
    return services + resource("VirtualService", "site", spec)


POLICIES = "".join(
    (
        policy("AuthorizationPolicy", "closed", f"action: DENY, rules: [{{{paths('/closed')}}}]"),
        policy("RequestAuthentication", "tokens", f"jwtRules: [{{issuer: me, jwks: {json.dumps(SIGNER.jwks)}}}]"),
        policy("Password", "login", paths("/account"), f'users: ["{ADMIN}"]'),
        policy("RateLimit", "once", f"limits: [{{requests: 1, per: hour, {paths('/once')}}}]"),
        policy(
            "HeaderPolicy",
            "site",
            "rules: [{errorPage: {statuses: [403, 404, 429, 503], html: sorry}}, {compression: {}},"
            " {headers: {response: {set: {x-frame-options: DENY}}}},"
            " {match: [{uri: {prefix: /limited}}], headers: {response: {add: {x-only-here: '1'}}}}]",
        ),
    )
)


@pytest.fixture(scope="module")
def modes(tmp_path_factory):
    """For each role, the default mode and Envoy."""
    folder = tmp_path_factory.mktemp("responses")
    with ThreadedServer(Behind) as server, ExitStack() as stack:
        text = site(server.server_port) + POLICIES
        yield {
            role: [
                stack.enter_context(proxy(folder / f"{role}-{envoy}", role, text, envoy=envoy))
                for envoy in (False, True)
            ]
            for role in ("gateway", "sidecar")
        }


def flags(value):
    """The flags of a reason, and whether it has a text. None without the header."""
    return value and (value.partition(";")[0], ";" in value)


@pytest.mark.parametrize(
    ("target", "headers"),
    [
        *((path, {}) for path in ("/down", "/missing", "/fault", "/fixed", "/unknown", "/limited", "/denied", "/own")),
        ("/closed", {}),
        ("/once", {}),
        ("/account", {}),
        ("/account", LOGIN),
        ("/strong", {}),
        ("/strong", {"authorization": "Bearer a.b.c"}),
    ],
)
def test_the_reason_at_a_gateway(modes, target, headers):
    default, with_envoy = ([each.request(target, SITE | headers) for _ in range(2)][1] for each in modes["gateway"])
    assert (with_envoy.status, dict(with_envoy.headers).get(REASON)) == (
        default.status,
        dict(default.headers).get(REASON),
    )


@pytest.mark.parametrize(
    ("target", "headers"),
    [("/closed", {}), ("/account", {}), ("/", {}), ("/", {"authorization": "Bearer a.b.c"}), ("/once", {})],
)
def test_the_reason_at_an_inbound_port(modes, target, headers):
    default, with_envoy = ([each.request(target, headers) for _ in range(2)][1] for each in modes["sidecar"])
    assert with_envoy.status == default.status
    assert [name for name, _ in with_envoy.headers].count(REASON) <= 1
    assert flags(dict(with_envoy.headers).get(REASON)) == flags(dict(default.headers).get(REASON))


@pytest.mark.parametrize("path", ["/down", "/missing", "/fault", "/fixed", "/unknown", "/limited", "/own"])
def test_the_reason_at_an_outbound_port(modes, path):
    results = []
    for sidecar in modes["sidecar"]:
        with closing(HTTPConnection(outbound_address(sidecar.program), timeout=30)) as connection:
            response = begin(connection, f"http://site.example{path}", SITE)
            results.append((response.status, flags(response.getheader(REASON))))
    assert results[1] == results[0]


@pytest.mark.parametrize("target", ["/limited", "/own", "/down", "/unknown", "/closed"])
def test_a_page_replaces_only_the_body(modes, target):
    default, with_envoy = (each.request(target, BROWSER) for each in modes["gateway"])
    assert default.body == (b"own" if target == "/own" else b"sorry")
    assert (with_envoy.status, with_envoy.body) == (default.status, default.body)
    assert {name: value for name, value in with_envoy.headers if name not in {"vary", "server"}} == {
        name: value for name, value in default.headers if name not in {"vary", "server"}
    }


@pytest.mark.parametrize("target", ["/limited", "/once"])
def test_only_a_browser_gets_a_page(modes, target):
    default, with_envoy = ([each.request(target, SITE) for _ in range(2)][1] for each in modes["gateway"])
    assert (with_envoy.status, with_envoy.body) == (429, default.body)


@pytest.mark.parametrize("headers", [{}, {"sec-fetch-dest": "empty"}], ids=["a program", "a script"])
def test_a_tag_fits_a_conditional_update(modes, headers):
    headers = SITE | headers | {"accept-encoding": "gzip"}
    for gateway in modes["gateway"]:
        tag = dict(gateway.request("/strong", headers).headers)["etag"]
        assert gateway.request("/strong", headers | {"if-match": tag}, b"new", method="PUT").status == 200


@pytest.mark.parametrize(("target", "headers"), [("/strong", {"sec-fetch-dest": "style"}), ("/weak", {})])
def test_a_response_whose_tag_may_be_weak_is_compressed(modes, target, headers):
    gateway = modes["gateway"][1]
    seen = dict(gateway.request(target, SITE | headers | {"accept-encoding": "gzip"}).headers)
    assert (seen["content-encoding"], seen["etag"]) == ("gzip", 'W/"7"')
    gateway.program.wait_for("WARNING Envoy cannot compress a response and keep its strong ETag")


def test_the_replies_that_a_patch_changes_have_a_reason_too(tmp_path):
    is_404 = {"status_code_filter": {"comparison": {"op": "EQ", "value": {"default_value": 404, "runtime_key": "a"}}}}
    mapper = {"filter": is_404, "statusCode": 400, "headersToAdd": [{"header": {"key": "x-a", "value": "1"}}]}
    text = site(free_port()) + at_gateway(manager({"localReplyConfig": {"mappers": [mapper]}}))
    with proxy(tmp_path, "gateway", text) as gateway:
        seen = gateway.request("/unknown", SITE)
        assert (seen.status, dict(seen.headers)[REASON], dict(seen.headers)["x-a"]) == (400, "NR", "1")


def test_the_reasons_of_services_that_decide(tmp_path):
    def authorizer(host):
        server = {"uri": f"http://{host}", "cluster": f"outbound|80||{host}", "timeout": "5s"}
        return "ext_authz.v3.ExtAuthz", {"http_service": {"server_uri": server}}

    service = {"grpc_service": {"envoy_grpc": {"cluster_name": "outbound|80||down.example"}}}
    limits = [{"actions": [{"generic_key": {"descriptor_value": "a"}}]}]
    limiter = {"domain": "a", "failure_mode_deny": True, "rate_limit_service": service, "rate_limits": limits}
    cases = [
        (*authorizer("site.example"), (429, "UAEX")),
        (*authorizer("down.example"), (403, "UAEX")),
        ("ratelimit.v3.RateLimit", limiter, (500, "RLSE")),
    ]
    with ThreadedServer(Behind) as server, proxy(tmp_path, "gateway", "") as gateway:
        for kind, settings, (status, reason) in cases:
            value = {"name": "service", "typed_config": {"@type": f"{TYPES}.http.{kind}", **settings}}
            gateway.configure(site(server.server_port) + at_gateway(http_filter(value)))
            until(lambda status=status: gateway.request("/own").status == status, gateway.program.text)
            assert dict(gateway.request("/own").headers).get(REASON) == reason
