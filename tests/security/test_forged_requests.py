"""The checks behind the manual's recipes, without the real servers of ``recipes/``."""

from __future__ import annotations

import pytest

from meshd.config.compiler.policies.authz import path_match
from meshd.protocol.snapshot.filters import AuthorizationRule, Operation
from meshd.protocol.snapshot.spellings import describe_expression, with_all_spellings
from tests.support.builders.resources import resource
from tests.support.mesh.proxies import CLIENT, start_proxy
from tests.support.system.pages import example

OTHERS = ("//admin/a", "/ADMIN/a", "/admin;x/a", "/admin%2fa", "/public/..%2fadmin/a", "/public/..;/admin/a")


def policy(action, rule, value="true"):
    annotations = {"meshd.dev/all-spellings": value}
    return resource("AuthorizationPolicy", "a", {"action": action, "rules": [rule]}, annotations=annotations)


@pytest.mark.parametrize(
    ("action", "operation"),
    [
        ("DENY", {"paths": ["/admin/*"]}),
        ("DENY", {"notPaths": ["/public/*"]}),
        ("ALLOW", {"paths": ["/public/*"]}),
        ("ALLOW", {"notPaths": ["/admin/*"]}),
    ],
)
async def test_the_annotation_covers_other_spellings(nursery, autojump_clock, action, operation):
    rule = {"to": [{"operation": operation}]}
    proxy = await start_proxy(nursery, policy(action, rule))
    assert {await proxy.status(each) for each in OTHERS} == {403}
    assert await proxy.status("/public/.a%20b.css?c=//;") == 200
    proxy.load(policy(action, rule, "false"))
    assert await proxy.status("/public/..%2fadmin/a") == 200


@pytest.mark.parametrize("headers", [{"x-http_method-override": "DELETE"}, {"x-http-method": "delete, GET"}])
async def test_a_denied_method_cannot_be_named_in_a_header(nursery, autojump_clock, headers):
    proxy = await start_proxy(nursery, policy("DENY", {"to": [{"operation": {"methods": ["DELETE"]}}]}, "false"))
    assert await proxy.status("/", headers) == 403


async def test_a_client_cannot_change_the_path_for_gunicorn(nursery, autojump_clock):
    proxy = await start_proxy(nursery, "")
    assert await proxy.status("/public/admin", {"SCRIPT_NAME": "/public"}) == 200
    assert proxy.received("script_name") is None


@pytest.mark.parametrize("path", ["/", "/admin*", "/a-1/*", "*.php", "/users/{*}/keys", "/é"])
def test_an_explanation_shows_the_path_and_not_its_expression(path):
    rule = with_all_spellings(AuthorizationRule(operations=(Operation(paths=(path_match(path, lax=True),)),)))
    assert [*map(describe_expression, rule.operations[0].paths)] == [f"any URL equivalent to '{path}'", "with '..'"]


async def test_a_mapped_block_contains_the_ipv4_client(nursery, autojump_clock):
    proxy = await start_proxy(nursery, policy("DENY", {"from": [{"source": {"ipBlocks": [f"::ffff:{CLIENT}/120"]}}]}))
    assert await proxy.status() == 403


@pytest.mark.parametrize("kind", ["HeaderPolicy", "AuthorizationPolicy"])
async def test_a_trusted_header_cannot_have_underscores(nursery, autojump_clock, kind):
    settings, _, _ = example("security/external-authorization.md", "extensionProviders").partition("---")
    specs = {
        "HeaderPolicy": {"rules": [{"headers": {"request": {"remove": ["X-User"]}}}]},
        "AuthorizationPolicy": {"action": "CUSTOM", "provider": {"name": "keys"}, "rules": [{}]},
    }
    proxy = await start_proxy(
        nursery, settings.replace("authorizer.example", "login.test") + resource(kind, "a", specs[kind])
    )
    assert await proxy.status("/", {"x_user": "forged", "x_users": "kept"}) == 200
    assert (proxy.received("x_user"), proxy.received("x_users")) == (None, "kept")


@pytest.mark.parametrize("extra", [{}, {"rewrite": {"authority": "other.test"}}])
@pytest.mark.parametrize(
    ("value", "expected"), [("ann", "ann"), ("", None), ("%REQ(x-missing)%", None), ("of %REQ(x-user)%", "of forged")]
)
async def test_a_header_that_a_policy_sets_has_no_value_of_the_client(nursery, autojump_clock, value, expected, extra):
    rule = {"headers": {"request": {"set": {"X-User": value}}}, **extra}
    proxy = await start_proxy(nursery, resource("HeaderPolicy", "a", {"rules": [rule]}))
    assert await proxy.status("/", {"x-user": "forged", "x_user": "forged", "x_users": "kept"}) == 200
    assert [*map(proxy.received, ("x-user", "x_user", "x_users"))] == [expected, None, "kept"]
