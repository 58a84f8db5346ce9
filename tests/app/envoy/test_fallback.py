"""A route table selects the policies also for a request that has no route at first."""

from __future__ import annotations

import json

import pytest

from tests.app.envoy.modes import ADMIN, LOGIN, SIGNER, paths, policy, proxy
from tests.support.builders.envoy import http_filter, manager, patch
from tests.support.builders.envoy_filters import TYPES, at_gateway
from tests.support.builders.resources import resource
from tests.support.system.programs import needs_linux, until

pytestmark = [needs_linux, pytest.mark.slow, pytest.mark.timeout(300)]

TO_SHOP = "route: [{destination: {host: shop.example}}]"
SITE = {"host": "site.example"}
GOLD = SITE | {"authorization": f"Bearer {SIGNER.token(plan='gold')}"}
IS_GOLD = "headers: {'@request.auth.claims.plan': {exact: gold}}"
EXEMPT = {"x-exempt": "1"}
UNLESS_EXEMPT = "when: [{key: 'request.headers[x-exempt]', notValues: ['1']}]"
LONG_PATH = "/old/" + "a" * 9000
RULES = [
    f"{{match: [{{uri: {{prefix: /plan}}, {IS_GOLD}}}], {TO_SHOP}}}",
    f"{{match: [{{uri: {{prefix: /gold/}}, {IS_GOLD}}}], rewrite: {{uri: /account/}}, {TO_SHOP}}}",
    f"{{match: [{{uri: {{prefix: /old/}}}}], rewrite: {{uri: /account/}}, {TO_SHOP}}}",
    f"{{match: [{{uri: {{prefix: /inner}}}}], rewrite: {{authority: inner.example}}, {TO_SHOP}}}",
]
CONFIGURATION = "".join(
    (
        resource("VirtualService", "site", f"{{hosts: [site.example], gateways: [door], http: [{', '.join(RULES)}]}}"),
        policy("RequestAuthentication", "tokens", f"jwtRules: [{{issuer: me, jwks: {json.dumps(SIGNER.jwks)}}}]"),
        policy("AuthorizationPolicy", "closed", f"action: DENY, rules: [{{{paths('/closed')}, {UNLESS_EXEMPT}}}]"),
        policy("Password", "path", paths("/account/*"), f'users: ["{ADMIN}"]'),
        policy("Password", "host", "to: [{operation: {hosts: [inner.example]}}]", f'users: ["{ADMIN}"]'),
    )
)


@pytest.fixture(scope="module")
def gateways(tmp_path_factory):
    folder = tmp_path_factory.mktemp("fallback")
    with (
        proxy(folder / "default", "gateway", CONFIGURATION, envoy=False) as default,
        proxy(folder / "envoy", "gateway", CONFIGURATION) as with_envoy,
    ):
        yield default, with_envoy


@pytest.mark.parametrize(
    ("target", "headers", "status"),
    [
        ("/unknown", SITE, 404),
        ("/closed", SITE, 403),
        ("/account/a", SITE, 401),
        ("/account/a", SITE | LOGIN, 404),
        ("/plan", SITE, 404),
        ("/plan", GOLD, 200),
        ("/gold/a", GOLD, 401),
        ("/old/a", SITE, 401),
        (LONG_PATH, SITE | EXEMPT, 401),
        (LONG_PATH, SITE | EXEMPT | LOGIN, 200),
        ("/inner", SITE, 401),
    ],
    ids=lambda value: value[:12] if isinstance(value, str) else "",
)
def test_policies_decide_as_without_envoy(gateways, target, headers, status):
    assert [gateway.request(target, headers).status for gateway in gateways] == [status, status]


def test_for_envoy_a_rewritten_path_of_8_kib_matches_every_denied_path(gateways):
    """Envoy cannot store the new path, so it cannot tell whether that is denied."""
    assert [gateway.request(LONG_PATH, SITE | LOGIN).status for gateway in gateways] == [200, 403]
    assert [gateway.request(LONG_PATH[:8000], SITE | LOGIN).status for gateway in gateways] == [200, 200]
    assert [gateway.request(f"/old/a?{'b' * 9000}", SITE | LOGIN).status for gateway in gateways] == [200, 200]


def test_connect_is_refused(gateways):
    assert [gateway.request("site.example:80", SITE, method="CONNECT").status for gateway in gateways] == [403, 403]


def lua(script, **more):
    source = f"function envoy_on_request(h) {script} end"
    return {"name": "script", "typed_config": {"@type": f"{TYPES}.http.lua.v3.Lua", "inline_code": source}, **more}


def test_what_patches_do_to_routes_bypasses_no_policy(tmp_path):
    denial = policy("AuthorizationPolicy", "closed", f"action: DENY, rules: [{{{paths('/closed')}}}]")
    script = "h:headers():replace('x-forwarded-proto', 'https') h:clearRouteCache()"
    behind_tls = http_filter(lua(script, is_optional=True), "INSERT_FIRST")
    requires_tls = patch("VIRTUAL_HOST", "MERGE", {"require_tls": "ALL"}, "GATEWAY")
    route = {"match": {"prefix": "/"}, "direct_response": {"status": 202}}
    inline = manager({"route_config": {"virtual_hosts": [{"name": "own", "domains": ["*"], "routes": [route]}]}})
    with proxy(tmp_path, "gateway", "") as gateway:
        for patches, status in (([requires_tls], 301), ([requires_tls, behind_tls], 200), ([inline], 202)):
            gateway.configure(denial + at_gateway(*patches))
            until(lambda status=status: gateway.request("/open").status == status, gateway.program.text)
            assert gateway.request("/closed").status == 403
