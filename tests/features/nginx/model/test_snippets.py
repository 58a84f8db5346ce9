"""The directives that Debian's nginx lacks, and the losses of snippets. ``tests/interop`` compares all others with nginx."""

from __future__ import annotations

import json
from types import SimpleNamespace

import pytest

from meshd.config.model.mesh import Mesh
from meshd.errors import MeshdError
from meshd.features.nginx.model.snippets import Level, read_snippet
from meshd.features.nginx.model.support import UNKNOWN
from meshd.protocol.snapshot.nginx import NginxLocation
from meshd.testing import respond
from tests.support.builders.compiled import GATEWAY, compiled
from tests.support.builders.documents import documents
from tests.support.mesh.nginx import SETTING, config_map, ingress, seen, serve

ALLOWED = {"allow-snippet-annotations": "true"}
COOKIE_PARTS = """
auth_request_set $name_upstream_1 $upstream_cookie_name_1;
access_by_lua_block {
  if ngx.var.name_upstream_1 ~= "" then
    ngx.header["Set-Cookie"] = "name_1=" .. ngx.var.name_upstream_1 .. ngx.var.auth_cookie:match("(; .*)")
  end
}
"""


def protects(*texts: str) -> list[bool]:
    return [part.protects for part in Mesh.of(documents(SETTING + "".join(texts))).nginx.unsupported["default", "web"]]


@pytest.mark.parametrize(
    ("name", "snippet", "expected"),
    [
        ("configuration", COOKIE_PARTS, []),
        ("configuration", "if ($arg_a) { default_type text/plain; return 200 a; }", []),
        ("server", "location /a { limit_except GET { deny all; } return 200; }", []),
        ("server", "proxy_cookie_path ~a $unknown;", []),
        ("server", "location /a { proxy_cookie_path ~a $unknown; return 200; }", []),
        ("configuration", "access_by_lua_block { ngx.exit(403) }", [True]),
        ("configuration", "limit_except GET { deny 10.0.0.1; }", [True]),
        ("configuration", "set $proxy_upstream_name other;", [True]),
        ("configuration", "if (-f $uri) { return 403; }", [True]),
        ("configuration", "if () { return 403; }", [True]),
        ("configuration", "if ( { return 403; }", [True]),
        ("configuration", "if ($uri ~ (?!a)**) { return 403; }", [True]),
        ("configuration", "location /a { deny 10.0.0.1; }", [True]),
        ("configuration", "location /a { set $a b; return 403; }", [True]),
        ("configuration", "location /a { if ($arg_a) { return 403; } return 404; }", [True]),
        ("configuration", "proxy_set_header Transfer-Encoding chunked;", [True]),
        ("configuration", "proxy_set_header X-Forwarded-Client-Cert a;", [True]),
        ("configuration", "deny 10.0.0.0/33;", [True]),
        ("configuration", "expires modified 1d;", [False]),
        ("server", "client_max_body_size 0; proxy_read_timeout 1h;", []),
        ("server", "gzip on; gzip_vary on; gzip_types text/css; gzip_min_length 1k;", []),
        ("server", "location / { return 403; }", [True]),
        ("server", "location /a { location /a/b { return 403; } return 204; }", []),
        ("server", "error_page 404 @a; location @a { internal; return 200; }", []),
    ],
    ids=lambda value: str(value)[:30],
)
def test_losses(name: str, snippet: str, expected: list[bool]) -> None:
    assert protects(ingress({f"{name}-snippet": snippet})) == expected


def test_an_unsupported_protection_in_a_block_refuses_only_that_block() -> None:
    text = ingress({"server-snippet": "location /a { access_by_lua_block { ngx.exit(403) } return 200; }"})
    (part,) = Mesh.of(documents(SETTING + text)).nginx.unsupported["default", "web"]
    assert "in one block" in part.what


def test_a_condition_that_nginx_never_fulfils_does_not_skip_the_login() -> None:
    assert protects(ingress({"auth-url": "http://login.test/", "auth-snippet": "if ($uri = /a) { return 200; }"})) == [
        True
    ]


@pytest.mark.parametrize(
    ("settings", "version", "expected"),
    [
        (ALLOWED, "1.11.3", []),
        (ALLOWED, "1.12.0", [True]),
        ({**ALLOWED, "annotations-risk-level": "Critical"}, "1.12.0", []),
        ({**ALLOWED, "annotation-value-word-blocklist": "lua, return"}, "", [True]),
        ({}, "", [True]),
    ],
)
def test_the_controller_can_forbid_snippets(settings, version: str, expected: list[bool]) -> None:
    controller = config_map(settings, labels={"app.kubernetes.io/version": version})
    assert protects(controller, ingress({"configuration-snippet": "return 204;"})) == expected


@pytest.mark.slow
async def test_headers_more_and_the_limits_of_scripts(mesh) -> None:
    snippet = """
    more_set_headers "X-A: $ingress_name $uri" "X-B:"; more_clear_headers X-Debug-*; more_set_headers -s 404 "X-C: 1";
    more_clear_input_headers X-Forwarded-User; more_set_input_headers "X-D: 1";
    """
    gateway = await serve(
        mesh,
        ingress({"configuration-snippet": snippet}, to="app"),
        ingress({"configuration-snippet": snippet}, "/in", name="in"),
        ingress({"configuration-snippet": "set $a $uri;" + "set $a $a$a;" * 100}, "/long", name="long"),
        ingress({"configuration-snippet": "return 444;"}, "/close", name="close"),
        app=respond(200, "", {"x-a": "0", "x-b": "0", "x-debug-id": "0", "server": "app"}),
    )
    headers = (await gateway.call("GET http://a.test/%0D%0Ax")).headers
    assert {name: value for name, value in headers.items() if name[0] in "xs"} == {"x-a": "web /%0D%0Ax"}
    got = seen(await gateway.call("GET http://a.test/in", headers={"x-forwarded-user": "admin", "x-d": "0"}))
    assert (got.get("x-forwarded-user"), got["x-d"]) == (None, "1")
    assert (await gateway.call("GET http://a.test/long")).status == 500
    with pytest.raises(MeshdError):
        await gateway.call("GET http://a.test/close")


@pytest.mark.slow
async def test_a_header_with_a_missing_variable_cannot_be_forged(mesh) -> None:
    snippet = "proxy_set_header X-A $geoip2_city; proxy_set_header X-B t=${msec}; grpc_set_header X-B other;"
    gateway = await serve(mesh, ingress({"configuration-snippet": snippet}))
    got = seen(await gateway.call("GET http://a.test/", headers={"x-a": "forged"}))
    assert "x-a" not in got
    assert float(got["x-b"].removeprefix("t=")) > 0


def locations(*texts: str) -> list[NginxLocation]:
    rules = Mesh.of(documents(SETTING + "".join(texts))).virtual_services
    filters = (one for each in rules for additions in each.http_additions for one in additions.filters)
    return [each for each in filters if isinstance(each, NginxLocation)]


@pytest.mark.parametrize(("block", "count"), [("deny all;", 1), ("set $a b;", 0)])
def test_an_inner_location_is_omitted_only_if_its_loss_is_accepted(block: str, count: int) -> None:
    document = json.loads(ingress({"configuration-snippet": f"location /a {{ {block} }}"}).removeprefix("\n---"))
    document["metadata"]["annotations"]["meshd.dev/accept-unenforced"] = "true"
    found = locations(f"\n---\n{json.dumps(document)}")[0]
    assert len(found.inner) == count
    assert found.script == ()


@pytest.mark.parametrize(("protocol", "expected"), [("GRPC", (3600, 90, "grpc")), ("HTTP", (60, 60, "proxy"))])
def test_grpc_directives_apply_to_grpc_backends(protocol: str, expected) -> None:
    own = "grpc_send_timeout 1m30s; proxy_set_header A proxy; grpc_set_header A grpc;"
    annotations = {
        "backend-protocol": protocol,
        "server-snippet": "grpc_read_timeout 1h;",
        "configuration-snippet": own,
    }
    found = locations(ingress(annotations))[0]
    assert (found.read_timeout, found.send_timeout, *(value for _, value in found.added_headers)) == expected


LAST_FILTER = """
---
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata: {name: deny, namespace: istio-system}
spec:
  configPatches:
  - applyTo: HTTP_FILTER
    match:
      context: GATEWAY
      listener: {filterChain: {filter: {name: envoy.filters.network.http_connection_manager, subFilter: {name: envoy.filters.http.router}}}}
    patch:
      operation: INSERT_BEFORE
      value:
        name: envoy.filters.http.rbac
        typed_config: {"@type": type.googleapis.com/envoy.extensions.filters.http.rbac.v3.RBAC, rules: {action: ALLOW}}
"""


async def test_a_new_route_does_not_skip_the_filters_before_the_router(mesh) -> None:
    gateway = await serve(mesh, ingress({"server-snippet": "rewrite ^/old /new last;"}), LAST_FILTER)
    for path in ("/old", "/new"):
        answer = await gateway.call(f"GET http://a.test{path}")
        assert (answer.status, "cannot enforce" in repr(answer)) == (403, False)


@pytest.mark.parametrize(
    ("source", "headers"), [("X-Client", ("x-client",)), ("proxy_protocol", ()), ("", ("x-real-ip",))]
)
def test_only_the_named_header_has_the_address_of_the_client(source, headers):
    snippet = "set_real_ip_from 10.0.0.0/8;" + (source and f"real_ip_header {source};")
    snapshot = compiled(SETTING + config_map(ALLOWED) + ingress({"server-snippet": snippet}), GATEWAY)
    routes = [route for table in snapshot.route_tables for host in table.virtual_hosts for route in host.routes]
    found = [each.forwarding for route in routes for each in route.filters if isinstance(each, NginxLocation)]
    assert {each.address_headers for each in found if each.trusted} == {headers}


@pytest.mark.parametrize("level", [Level.HTTP, Level.SERVER, Level.LOCATION])
def test_an_unreadable_snippet_above_a_location_closes_whole_hosts(level):
    scopes = []
    read_snippet(
        SimpleNamespace(peek=lambda _: "{", report_unsupported=lambda *each: scopes.append(each[-1])), "a", level
    )
    assert [each.name for each in scopes] == ["PATHS" if level is Level.LOCATION else "HOSTS"]


def test_zero_disables_an_unsupported_setting():
    assert [UNKNOWN.is_enabled(each) for each in "01"] == [False, True]
