"""A protection of ingress-nginx closes the requests that it could refuse, and no others."""

from __future__ import annotations

import pytest

from meshd.config.model.mesh import Mesh
from tests.support.builders.documents import documents
from tests.support.mesh.nginx import SETTING, config_map, ingress, secret, seen, serve

LUA = "access_by_lua_block { ngx.exit(403) }"
ALLOWED = {"allow-snippet-annotations": "true"}
COSTLY = "/" + "a" * 40 + "!"


def server(text: str) -> str:
    return ingress({"server-snippet": text})


def location(text: str, **settings: str) -> str:
    keys = {f"{name}-snippet": value for name, value in settings.items()}
    return ingress({"configuration-snippet": text}) + config_map(ALLOWED | keys)


CASES = {
    "location": (server(f"location /a {{ return 200; {LUA} }}"), {"/a": 403, "/x/../%61": 403, "/b": 200}),
    "location of the controller": (location("", server="location /a { auth_ldap on; }"), {"/a": 403, "/b": 200}),
    "whole server": (server(LUA), {"/b": 403}),
    "condition": (location(f"if ($arg_a) {{ break; {LUA} }}"), {"/?a=1": 403, "/": 200}),
    "unknown condition": (location("if ($geoip2_city) { return 403; }"), {"/": 403}),
    "unknown condition for a header": (location("if ($geoip2_city) { add_header a b; }"), {"/": 200}),
    "inner location": (location("location /a { if ($arg_a) { return 204; } }"), {"/a": 403, "/b": 200}),
    "methods": (location("limit_except GET { auth_basic a; }"), {"POST /": 403, "/": 200}),
    "methods after break": (
        location("break;", location="limit_except GET { allow ::1; deny all; }"),
        {"PUT /": 403, "/": 200},
    ),
    "no page for a closed block": (server(f"error_page 403 = /b; location /a {{ {LUA} }}"), {"/a": 403}),
    "no custom error for a closed block": (
        ingress({"custom-http-errors": "403", "configuration-snippet": f"location /a {{ {LUA} }}"}),
        {"/a": 403},
    ),
    "page behind the server's check": (server("error_page 403 = /b; if ($http_key != a) { return 403; }"), {"/a": 403}),
    "page behind the location's check": (location("error_page 403 = /b; deny all;"), {"/a": 403}),
    "unsupported page": (
        server(f"error_page 410 = @a; location /a {{ return 410; }} location @a {{ {LUA} rewrite ^ /b last; }}"),
        {"/a": 410, "/b": 200},
    ),
    "internal": (server("location /a { return 200; internal; }"), {"/a": 404}),
    "map": (location("if ($a) { return 410; }", http="map $uri $a { default 1; /b 0; }"), {"/a": 410, "/b": 200}),
    "unsupported map": (
        location("if ($arg_a) { set $a 0; } if ($a) { return 410; }", http="map $geoip2_city $a { default 1; }"),
        {"/": 403},
    ),
    "map for a variable of nginx": (location("", http="map $uri $http_key { default 1; }"), {"/": 403}),
    "server on another port": (location("", http="server { listen 2443; return 308 https://$host; }"), {"/": 200}),
    "server on the same port": (location("", http="server { listen 80; server_name a.test; return 403; }"), {"/": 403}),
    "firewall": (
        config_map({"enable-modsecurity": "true"})
        + ingress()
        + ingress({"enable-modsecurity": "false"}, "/b", name="b"),
        {"/a": 403, "/b": 200},
    ),
    "firewall with an invalid value": (
        config_map({"enable-modsecurity": "true"}) + ingress({"enable-modsecurity": "off"}),
        {"/": 403},
    ),
    "look-ahead": (
        ingress({"use-regex": "true"}, "~/api/((?!internal).*)"),
        {"/api/a": 200, "/api/internal": 404, "/api//%49nternal/a": 404},
    ),
    "limit of a path": (ingress({"use-regex": "true"}, "~/(?!b)(a+)+$", "/"), {COSTLY: 500, "/aa": 200}),
    "limit of a condition": (location("if ($uri ~ (?!b)(a+)+$) { return 410; }"), {COSTLY: 500, "/aa": 410, "/b": 200}),
}


@pytest.mark.parametrize("case", CASES)
async def test_statuses(mesh, case: str) -> None:
    text, expected = CASES[case]
    gateway = await serve(mesh, text)
    for request, status in expected.items():
        method, _, target = request.rpartition(" ")
        assert (await gateway.call(f"{method or 'GET'} http://a.test{target}")).status == status, request


@pytest.mark.parametrize(("firewall", "status"), [("true", 404), ("false", 200)])
async def test_the_default_backend_needs_the_firewall(mesh, firewall: str, status: int) -> None:
    mesh.service("web")
    gateway = mesh.gateway()
    await mesh.apply(
        SETTING.replace("{}", "{defaultBackend: default/web}"), ingress(), config_map({"enable-modsecurity": firewall})
    )
    assert (await gateway.call("GET http://other.test/")).status == status


@pytest.mark.parametrize(
    ("directives", "expected"),
    [
        ("set_real_ip_from 192.0.2.99;", None),
        ("set_real_ip_from 0.0.0.0/0;", "192.0.2.2"),
        ("set_real_ip_from 0.0.0.0/0; real_ip_recursive on;", "192.0.2.1"),
    ],
)
async def test_trusted_addresses_of_a_snippet(mesh, directives: str, expected) -> None:
    gateway = await serve(mesh, server(f"real_ip_header x-client; {directives}"))
    own = seen(await gateway.call("GET http://a.test/"))["x-real-ip"]
    got = seen(await gateway.call("GET http://a.test/", headers={"x-client": "192.0.2.1, 192.0.2.2"}))
    assert got["x-real-ip"] == (expected or own)


def protects(text: str, fields: str = "") -> list[bool] | None:
    parts = Mesh.of(documents(SETTING.replace("{}", f"{{{fields}}}") + text)).nginx.unsupported.get(("default", "web"))
    return None if parts is None else [each.protects for each in parts]


@pytest.mark.parametrize(
    ("rules", "expected"),
    [
        ("SecRuleEngine DetectionOnly", False),
        ("# SecRuleEngine Off", True),
        ("SecRuleEngine Off\nSecRuleEngine On", True),
        ("SecRuleEngine Off\nInclude /rules", True),
        ('SecRuleEngine DetectionOnly\nSecAction "id:1,ctl:ruleEngine=On"', True),
    ],
)
def test_a_firewall_closes_unless_it_only_logs(rules: str, expected) -> None:
    assert protects(ingress({"enable-modsecurity": "true", "modsecurity-snippet": rules})) == [expected]


@pytest.mark.parametrize(
    ("key", "label", "fields", "expected"),
    [
        ("", "", "", [True]),
        ("", "1.12.0", "", [True]),
        ("false", "1.11.5", "", [True]),
        ("", "1.11.5", "", []),
        ("", "", "version: v1.9.6", []),
        ("true", "1.12.0", "", []),
    ],
)
def test_secrets_of_other_namespaces(key: str, label: str, fields: str, expected) -> None:
    controller = config_map({"allow-cross-namespace-resources": key}, labels={"app.kubernetes.io/version": label})
    assert protects(controller + ingress({"auth-tls-secret": "other/ca"}), fields) == expected


async def test_passwords_of_another_namespace(mesh) -> None:
    users = secret("users", {"auth": "a:{PLAIN}b"}).replace('"users"', '"users", "namespace": "other"')
    login = ingress({"auth-type": "basic", "auth-secret": "other/users"})
    gateway = await serve(mesh, users, login, config_map({"allow-cross-namespace-resources": "true"}))
    assert (await gateway.call("GET http://a.test/")).status == 401
    assert (await gateway.call("GET http://a.test/", headers={"authorization": "Basic YTpi"})).status == 200


def test_flags_that_hide_an_ingress() -> None:
    assert protects(ingress(), "watchNamespace: other") is None
    assert protects(ingress(), "watchNamespace: default, disableCatchAll: true") == []
    assert (
        protects(ingress(defaultBackend={"service": {"name": "web", "port": {"number": 1}}}), "disableCatchAll: true")
        is None
    )
