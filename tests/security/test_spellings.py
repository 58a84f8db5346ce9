"""Without an annotation, a policy denies all spellings of a path and of a method, and nothing else."""

from __future__ import annotations

import pytest

from meshd.net.http.headers import RequestHead
from meshd.policy.authz.rules import compile_scope
from meshd.protocol.snapshot.rules import AuthorizationRule, Operation
from meshd.request.exchange import Exchange
from tests.support.builders.ambient import to
from tests.support.builders.denials import ADMIN, BY_PATH
from tests.support.builders.exchanges import connection
from tests.support.builders.resources import http_gateway, mesh_config, resource
from tests.support.builders.snapshots import exact
from tests.support.fakes.backends import answer
from tests.support.mesh.proxies import GATEWAY, logged_reasons, start_proxy

PROVIDER = mesh_config("extensionProviders: [{name: a, envoyExtAuthzHttp: {service: login.test, port: 80}}]")
LITERAL = {"meshd.dev/all-spellings": "false"}


def policy(action, operation, **metadata):
    spec = {"action": action, "rules": [to(**operation)]}
    if action == "CUSTOM":
        spec["provider"] = {"name": "a"}
    return PROVIDER + resource("AuthorizationPolicy", "a", spec, namespace="istio-system", **metadata)


@pytest.mark.parametrize(
    ("action", "operation", "denied", "forwarded"),
    [*BY_PATH.values(), ("CUSTOM", *BY_PATH["denied paths"][1:]), ("CUSTOM", *BY_PATH["exempt paths"][1:])],
    ids=[*BY_PATH, "checked paths", "unchecked paths"],
)
async def test_paths(nursery, autojump_clock, action, operation, denied, forwarded):
    proxy = await start_proxy(nursery, policy(action, operation))
    proxy.login.default = answer(403)
    assert [path for path in denied.split() if await proxy.status(path) != 403] == []
    assert [path for path in forwarded.split() if await proxy.status(f"{path}?next=/../admin") != 200] == []


@pytest.mark.parametrize(
    ("action", "values"),
    [("DENY", {"values": ["/admin/*"]}), ("ALLOW", {"notValues": ["/admin/*"]}), ("DENY", {"notValues": ["/p/*"]})],
)
async def test_a_condition_on_the_path_with_its_query(nursery, autojump_clock, action, values):
    rule = {"when": [{"key": "request.headers[:path]", **values}]}
    proxy = await start_proxy(nursery, resource("AuthorizationPolicy", "a", {"action": action, "rules": [rule]}))
    assert [path for path in ADMIN.split() if await proxy.status(f"{path}?a") != 403] == []
    assert await proxy.status("/p/a%20b.css?next=/../admin/") == 200


@pytest.mark.parametrize(("action", "field"), [("DENY", "paths"), ("CUSTOM", "paths"), ("ALLOW", "notPaths")])
async def test_the_reason_names_the_annotation_that_compares_literally(nursery, autojump_clock, caplog, action, field):
    caplog.set_level("INFO")
    proxy = await start_proxy(nursery, policy(action, {field: ["/admin"]}))
    proxy.login.default = answer(403)
    for path, names_it in (("/admin", False), ("/ADMIN", True)):
        response = await proxy.client.request(proxy.address(80), "GET", path, host="a.test")
        assert (b"meshd.dev/all-spellings" in response.headers.get(b"x-meshd-reason")) == names_it
        assert any("meshd.dev/all-spellings" in reason for reason in logged_reasons(caplog)) == names_it
    proxy.load(policy(action, {field: ["/admin"]}, annotations=LITERAL))
    assert [await proxy.status(path) for path in ("/admin", "/ADMIN", "//admin")] == [403, 200, 200]


async def test_the_hosts_of_a_policy_ignore_the_route(nursery, autojump_clock):
    route = "{rewrite: {authority: b.test}, route: [{destination: {host: web}}]}"
    routes = http_gateway("a") + resource("VirtualService", "a", f"{{hosts: ['*'], gateways: [a], http: [{route}]}}")
    proxy = await start_proxy(nursery, routes + policy("DENY", {"notHosts": ["a.test"], "paths": ["/a"]}), GATEWAY)
    assert [await proxy.status("/a", host=host) for host in ("a.test", "c.test")] == [200, 403]


@pytest.mark.parametrize(("action", "field"), [("DENY", "methods"), ("ALLOW", "notMethods")])
async def test_a_denied_method_in_lower_case(nursery, autojump_clock, action, field):
    proxy = await start_proxy(nursery, policy(action, {field: ["delete"]}))
    assert [await proxy.status(method=method) for method in ("DELETE", "GET")] == [403, 200]


def test_a_scope_covers_the_method_that_envoy_passes_to_its_supervisor():
    def covers(method, **fields):
        scope = compile_scope(AuthorizationRule(operations=(Operation(**fields),)), "", 0)
        return scope.test(Exchange(connection(), RequestHead(method, b"/", b"a.test"), 0.0))

    assert covers(b"post", methods=exact("POST"))
    assert covers(b"get", not_methods=exact("GET"))
    assert not covers(b"get", methods=exact("POST"))
