"""No form of a request bypasses the external authorizer of a real proxy, and its permission bypasses no policy."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from tests.support.builders.configurations import CUSTOM, PROVIDER, SITE, authorization
from tests.support.builders.envoy import RBAC, access, path, policy, stored, typed
from tests.support.builders.envoy_filters import authorizer, envoy_filter, inserted, security
from tests.support.builders.tokens import Signer
from tests.support.fakes.backends import answer, reset
from tests.support.mesh.proxies import GATEWAY, LOGIN_CLUSTER, SIDECAR, start_proxy

CHECKED = [
    *({"host": each} for each in ("secret.test", "secret.test:80", "SECRET.test", "secret.test.")),
    *({"target": each} for each in ("/admin", "/admin?a", "/x/../admin", "/%61dmin", "/x\\..\\admin")),
    {"method": "DELETE"},
    {"method": "POST", "headers": {"x-http-method-override": "DELETE"}},
]


@pytest.mark.parametrize("attributes", [SIDECAR, GATEWAY], ids=["sidecar", "gateway"])
async def test_selected_requests(nursery: trio.Nursery, autojump_clock, attributes: Any) -> None:
    proxy = await start_proxy(nursery, PROVIDER + SITE + CUSTOM + authorization("DENY", {"paths": ["/no"]}), attributes)
    proxy.login.default = answer(401)
    assert await proxy.status() == 200
    for request in CHECKED:
        assert await proxy.status(**request) == 401, request
    proxy.login.script(answer(200), answer(200), answer(204), answer(503))
    assert [await proxy.status(each, host="secret.test") for each in ("/", "/no", "/", "/")] == [200, 403, 204, 403]
    proxy.login.default = reset()
    assert await proxy.status("/admin") == 403


async def test_without_the_provider_selected_requests_are_refused(nursery: trio.Nursery, autojump_clock) -> None:
    proxy = await start_proxy(nursery, CUSTOM)
    assert [await proxy.status(each) for each in ("/", "/admin")] == [200, 403]


async def test_the_authorizer_of_an_envoy_filter(nursery: trio.Nursery, autojump_clock) -> None:
    proxy = await start_proxy(nursery, envoy_filter(inserted(authorizer(LOGIN_CLUSTER))))
    proxy.login.script(answer(200), answer(401), answer(500))
    assert [await proxy.status() for _ in range(3)] == [200, 401, 403]
    proxy.load(envoy_filter(inserted(authorizer("missing"))))
    assert await proxy.status() == 403

    shadow = inserted(typed("rbac.v3.RBAC", shadow_rules=access("DENY", a=policy(path(exact="/admin")))), "select")
    selected = stored(RBAC, "shadow_effective_policy_id", present_match=True)
    proxy.load(envoy_filter(shadow, inserted(authorizer(LOGIN_CLUSTER, filter_enabled_metadata=selected))))
    proxy.login.default = answer(401)
    assert [await proxy.status(each) for each in ("/", "/admin")] == [200, 401]


async def test_a_filter_before_the_authorizer_does_not_change_the_selection(
    nursery: trio.Nursery, autojump_clock
) -> None:
    code = "function envoy_on_request(h) h:headers():replace(':path', '/') end"
    script = inserted(typed("lua.v3.Lua", inline_code=code))
    script["match"]["listener"]["filterChain"]["filter"]["subFilter"]["name"] = "envoy.filters.http.ext_authz"
    proxy = await start_proxy(nursery, PROVIDER + CUSTOM + envoy_filter(script))
    proxy.login.default = answer(401)
    assert [await proxy.status(each) for each in ("/", "/admin")] == [200, 401]
    proxy.load(PROVIDER + CUSTOM + envoy_filter(script, inserted(authorizer(LOGIN_CLUSTER), "second")))
    assert await proxy.status() == 401


async def test_a_route_that_a_claim_selects_does_not_bypass_the_authorizer(
    nursery: trio.Nursery, autojump_clock
) -> None:
    signer, match = Signer(), "match: [{headers: {'@request.auth.claims.sub': {exact: anna}}}]"
    tokens = security(
        "RequestAuthentication", {"jwtRules": [{"issuer": "me", "jwks": signer.jwks}]}, namespace="istio-system"
    )
    proxy = await start_proxy(
        nursery, PROVIDER + SITE.replace("{route:", f"{{{match}, route:") + CUSTOM + tokens, GATEWAY
    )
    proxy.login.default = answer(401)
    headers = {"authorization": f"Bearer {signer.token()}"}
    assert [await proxy.status(each, headers) for each in ("/", "/admin")] == [200, 401]


async def test_an_authorizer_without_changes_keeps_the_route(nursery: trio.Nursery, autojump_clock) -> None:
    mutations = {"request_mutations": [{"append": {"header": {"key": "x-a", "value": "b"}}}]}
    change = inserted(typed("header_mutation.v3.HeaderMutation", mutations=mutations), context="GATEWAY")
    change["patch"]["operation"] = "INSERT_FIRST"
    site = SITE.replace("http: [", "http: [{match: [{headers: {x-a: {exact: b}}}], directResponse: {status: 404}}, ")
    text = PROVIDER.replace("port: 80", "port: 80, clearRouteCache: true") + site + CUSTOM
    proxy = await start_proxy(nursery, text + envoy_filter(change, namespace="istio-system"), GATEWAY)
    assert (await proxy.status("/admin"), proxy.received("x-a")) == (200, "b")


async def test_a_websocket_has_no_body_for_the_authorizer(nursery: trio.Nursery, autojump_clock) -> None:
    provider = PROVIDER.replace("port: 80", "port: 80, includeRequestBodyInCheck: {maxRequestBytes: 10}")
    proxy = await start_proxy(nursery, provider + CUSTOM)
    assert await proxy.forwards(b"GET /admin HTTP/1.1\r\nhost: a\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n")
    assert len(proxy.login.requests) == 1
