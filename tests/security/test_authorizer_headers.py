"""An application gets the headers of an authorizer only from that authorizer."""

from __future__ import annotations

import pytest

from meshd.policy.ext_authz.headers import MAX_SEPARATORS, reserved_spellings
from tests.support.builders.resources import http_gateway, mesh_config, resource
from tests.support.fakes.backends import answer
from tests.support.features import needs_features
from tests.support.mesh.nginx import SETTING, config_map, ingress
from tests.support.mesh.proxies import GATEWAY, logged_reasons, start_proxy

FORGED = dict.fromkeys(
    ("x-user", "x_user", "x.user", "x-key", "x_key", "x-auth-email", "x_auth_email", "a-role"), "forged"
)
KEPT = dict.fromkeys(("authorization", "cookie", "x-users", "x-authentic", "content-type"), "kept")
RETURNED = "[X-User, x-key, 'x-auth-*', '*-role', 'auth*', '*-type', cookie]"


def checked(fields="", service="login.test"):
    provider = f"service: {service}, port: 80, includeRequestHeadersInCheck: [x-key, cookie], {fields}"
    provider += f" headersToUpstreamOnAllow: {RETURNED}"
    policy = "{action: CUSTOM, provider: {name: a}, rules: [{to: [{operation: {notPaths: [/public]}}]}]}"
    settings = mesh_config(f"extensionProviders: [{{name: a, envoyExtAuthzHttp: {{{provider}}}}}]")
    return settings + resource("AuthorizationPolicy", "a", policy, namespace="istio-system")


def received(proxy):
    return {name: value for name in FORGED | KEPT if (value := proxy.received(name))}


@pytest.mark.parametrize(
    ("configuration", "path", "status"),
    [
        (checked(), "/public", 403),
        (checked(), "/", 200),
        (checked("failOpen: true,"), "/", 500),
        (checked(service="missing.test"), "/public", 403),
    ],
    ids=["unchecked", "not returned", "fail open", "no authorizer"],
)
async def test_a_client_cannot_set_them(nursery, autojump_clock, configuration, path, status):
    proxy = await start_proxy(nursery, configuration)
    proxy.login.default = answer(status)
    assert await proxy.status(path, FORGED | KEPT) == 200
    assert received(proxy) == KEPT


async def test_the_log_says_why_they_are_removed(nursery, autojump_clock, caplog):
    caplog.set_level("INFO")
    proxy = await start_proxy(nursery, checked())
    assert await proxy.status("/public", KEPT) == 200
    assert logged_reasons(caplog) == []
    assert await proxy.status("/public", FORGED) == 200
    (reason,) = logged_reasons(caplog)
    assert "headersToUpstreamOnAllow" in reason


async def test_the_authorizer_gets_a_header_that_it_also_returns(nursery, autojump_clock):
    proxy = await start_proxy(nursery, checked())
    proxy.login.default = answer(200, b"", [(b"x-key", b"valid"), (b"x-user", b"ann")])
    assert await proxy.status("/", FORGED | KEPT) == 200
    assert proxy.login.requests[0].headers.get(b"x-key") == b"forged"
    assert received(proxy) == KEPT | {"x-key": "valid", "x-user": "ann"}


async def test_a_forged_header_selects_no_route(nursery, autojump_clock):
    for_users = "{match: [{headers: {x-user: {exact: forged}}}], route: [{destination: {host: web}}]}"
    spec = f"{{hosts: ['*'], gateways: [a], http: [{for_users}, {{directResponse: {{status: 401}}}}]}}"
    routes = http_gateway("a") + resource("VirtualService", "a", spec)
    proxy = await start_proxy(nursery, routes + checked("clearRouteCache: true,"), GATEWAY)
    assert [await proxy.status(path, FORGED) for path in ("/", "/public")] == [401, 401]


async def test_the_other_rules_of_an_http_route(nursery, autojump_clock):
    def backend(host, port):
        return {"group": "networking.istio.io", "kind": "Hostname", "name": host, "port": port}

    http = {"allowedResponseHeaders": ["X-Auth-Email", "authorization"]}
    check = {"protocol": "HTTP", "backendRef": backend("login.test", 80), "http": http}
    web = [backend("web.default.svc.cluster.local", 9080)]
    rules = [
        {"filters": [{"type": "ExternalAuth", "externalAuth": check}], "backendRefs": web},
        {"matches": [{"path": {"value": "/public"}}], "backendRefs": web},
    ]
    api = {"api": "gateway.networking.k8s.io/v1"}
    gateway = "{gatewayClassName: meshd, listeners: [{name: http, port: 80, protocol: HTTP}]}"
    route = resource("HTTPRoute", "a", {"parentRefs": [{"name": "a"}], "rules": rules}, **api)
    proxy = await start_proxy(nursery, resource("Gateway", "a", gateway, **api) + route, GATEWAY)
    assert await proxy.status("/public", {"x-auth-email": "a", "x_auth-email": "a", "authorization": "kept"}) == 200
    assert [*map(proxy.received, ("x-auth-email", "x_auth-email", "authorization"))] == [None, None, "kept"]


def test_a_long_name_has_few_spellings():
    names = ("a" + "-a" * count for count in (MAX_SEPARATORS, MAX_SEPARATORS + 1))
    assert [len(reserved_spellings([name])) for name in names] == [128, 2]


@needs_features("nginx")
@pytest.mark.parametrize("path", ["/", "/public"])
async def test_auth_response_headers_of_ingress_nginx(nursery, autojump_clock, path):
    annotations = {"auth-url": "http://login.default.svc.cluster.local/", "auth-response-headers": "X-User"}
    configuration = SETTING + config_map({"no-auth-locations": "/public"}) + ingress(annotations, "/", "/public")
    proxy = await start_proxy(nursery, configuration, GATEWAY)
    assert await proxy.status(path, {"x-user": "forged", "x_user": "forged"}) == 200
    assert (len(proxy.login.requests), received(proxy)) == (int(path == "/"), {})
