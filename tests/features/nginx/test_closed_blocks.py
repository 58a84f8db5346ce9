"""A protection of ingress-nginx closes the requests that it could refuse, and no others."""

from __future__ import annotations

import re

import attrs
import pytest

from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from tests.support.builders.documents import documents
from tests.support.fakes.backends import answer
from tests.support.mesh.nginx import SETTING, TLS, config_map, ingress, secret, serve
from tests.support.mesh.proxies import CLIENT, GATEWAY, start_proxy

LUA = "access_by_lua_block { ngx.exit(403) }"
ALLOWED = {"allow-snippet-annotations": "true"}
ACCEPTED = {"meshd.dev/accept-unenforced": "true"}
LOGIN = "http://login.default.svc/"
OUTSIDE = {"whitelist-source-range": "10.0.0.0/8"}
BASIC = {"auth-type": "basic", "auth-secret": "users"}
BACKEND_TLS = {"backend-protocol": "HTTPS", "proxy-ssl-secret": "site"}
FIREWALL = {"enable-modsecurity": "true", "modsecurity-snippet": "SecRuleEngine On"}
COSTLY = "/" + "a" * 40 + "!"


def server(text: str) -> str:
    return ingress({"server-snippet": text})


def location(text: str, **settings: str) -> str:
    keys = {f"{name}-snippet": value for name, value in settings.items()}
    return ingress({"configuration-snippet": text}) + config_map(ALLOWED | keys)


def accepted(text: str) -> str:
    return text.replace('"annotations": {', '"annotations": {"meshd.dev/accept-unenforced": "true", ')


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
        config_map(FIREWALL) + ingress() + ingress({"enable-modsecurity": "false"}, "/b", name="b"),
        {"/a": 403, "/b": 200},
    ),
    "firewall with an invalid value": (
        config_map(FIREWALL) + ingress({"enable-modsecurity": "off"}),
        {"/": 403},
    ),
    "firewall that only logs": (config_map({"enable-modsecurity": "true"}) + ingress(), {"/": 200}),
    "firewall of one Ingress": (
        config_map(ALLOWED | {"enable-modsecurity": "true"})
        + ingress({"modsecurity-snippet": "SecRuleEngine On"})
        + ingress({}, "/b", name="b"),
        {"/a": 403, "/b": 200},
    ),
    "ciphers": (location("", server="ssl_ciphers HIGH; ssl_protocols TLSv1.1 TLSv1.2;"), {"/": 200}),
    "plugins of a version without them": (
        config_map({"plugins": "a", "bind-address": "0.0.0.0"}, labels={"app.kubernetes.io/version": "1.12.0"})
        + ingress(),
        {"/": 200},
    ),
    "look-ahead": (
        ingress({"use-regex": "true"}, "~/api/((?!internal).*)"),
        {"/api/a": 200, "/api/internal": 404, "/api//%49nternal/a": 404},
    ),
    "limit of a path": (ingress({"use-regex": "true"}, "~/(?!b)(a+)+$", "/"), {COSTLY: 500, "/aa": 200}),
    "limit of a condition": (location("if ($uri ~ (?!b)(a+)+$) { return 410; }"), {COSTLY: 500, "/aa": 410, "/b": 200}),
    "unsupported path": (
        ingress({"use-regex": "true"}, "~/a/(*COMMIT)x") + ingress(name="open"),
        {"/a/x": 403, "/b": 200},
    ),
    "accepted loss": (accepted(location("auth_jwt on; if ($arg_a) { return 410; }")), {"/": 200, "/?a=1": 410}),
    "accepted loss in a block": (accepted(location(f"if ($uri) {{ {LUA} }}")), {"/": 200}),
    "invalid requests": (
        ingress(),
        {"TRACE /": 405, "/a/../../b": 400, "/%2e%2e/b": 400, "/" + "a" * 9000: 414, "/ a:" + "a" * 9000: 400},
    ),
    "address rules": (location("deny 10.0.0.1; allow 203.0.113.0/24; deny all;"), {"/": 200}),
    "address rules of the server": (server("allow 10.0.0.1; deny all;"), {"/": 403}),
    "address rules of the controller": (location("", http=f"deny {CLIENT};"), {"/": 403}),
    "address rules beside a list": (
        ingress({"denylist-source-range": "10.0.0.1", "configuration-snippet": "deny all;"}),
        {"/": 403},
    ),
    "exception for methods": (location(f"limit_except get {{ allow {CLIENT}; deny all; }}"), {"PUT /": 200}),
    "all addresses for methods": (location("limit_except GET { allow all; }"), {"PUT /": 200}),
    "whole methods": (location("limit_except PUT GET { deny all; }"), {"PUTS /": 403, "PUT /": 200, "HEAD /": 200}),
    "inner denials": (
        location("location = /a { deny all; } location ~* B$ { deny all; } location /c { set $a b; } location /d {}"),
        {"/a": 403, "/a/x": 200, "/x/b": 403, "/c/x": 403, "/x/c": 200, "/d": 404},
    ),
    "longest location": (server("location /a { return 204; } location /a/b { deny all; }"), {"/a/b": 403, "/a": 204}),
    "patterns": (
        location("if ($arg_a !~ ^a) { return 410; } if ($uri ~* B) { return 403; } if ($arg_b = c) { return 404; }"),
        {"/?a=A": 410, "/b?a=a": 403, "/?a=a&b=c": 404, "/?a=a": 200},
    ),
    "rewrite into a protection": (
        location("rewrite ^/a /b last; rewrite ^/c /c/c last;") + ingress(OUTSIDE, "/b", name="b"),
        {"/a": 403, "/c": 500},
    ),
    "rewrite of the server": (server("rewrite ^/a /b;") + ingress(OUTSIDE, "/b", name="b"), {"/a": 403, "/c": 200}),
    "list of the controller": (
        config_map(OUTSIDE) + ingress() + ingress({"allowlist-source-range": CLIENT}, "/b", name="b"),
        {"/": 403, "/b": 200},
    ),
    "denials of the controller": (config_map({"denylist-source-range": CLIENT}) + ingress(), {"/": 403}),
    "HTTPS of the controller": (config_map({"force-ssl-redirect": "true"}) + ingress(), {"/": 308}),
    "HTTPS of the host": (
        ingress({}, "/", "/.well-known/acme-challenge", tls=TLS),
        {"/": 308, "/.well-known/acme-challenge": 200},
    ),
    "blocked addresses": (
        config_map({"enable-real-ip": "true", "block-cidrs": "10.0.0.0/24"}) + ingress(),
        {"/ x-forwarded-for:10.0.0.1": 403, "/ x-forwarded-for:10.0.1.1": 200},
    ),
    "blocked clients": (
        config_map({"block-user-agents": "Exact,~*bot", "block-referers": "~spam"}) + ingress(),
        {"/ user-agent:exactly": 200, "/ user-agent:exact": 403, "/ user-agent:aBOT": 403, "/ referer:a.spam": 403},
    ),
    "login of the controller": (
        config_map({"global-auth-url": LOGIN, "no-auth-locations": "/public"})
        + ingress({}, "/", "/public")
        + ingress({"enable-global-auth": "false"}, "/b", name="b"),
        {"/": 401, "/public": 200, "/b": 200},
    ),
    "snippet for a login": (
        ingress({"auth-url": LOGIN, "auth-snippet": "if ($http_a) { return 200; }", "auth-signin": "https://b.test/"}),
        {"/": 302, "/ a:1": 200},
    ),
    "forbidden snippet": (
        config_map({})
        + ingress({"a": "b", "server-snippet": "return 204;"}, "/a")
        + ingress({"auth-snippet": ""}, name="b"),
        {"/a": 403, "/b": 200},
    ),
    "accepted setting": (config_map({"plugins": "a"}, annotations=ACCEPTED) + ingress(), {"/": 200}),
    "accepted word": (config_map({"annotation-value-word-blocklist": "10"}) + accepted(ingress(OUTSIDE)), {"/": 403}),
    "named page": (server("error_page 410 = @a; return 410; location @a { internal; return 204; }"), {"/": 204}),
    "page of a location": (
        ingress({"server-snippet": "return 410;", "configuration-snippet": "error_page 405 410 https://b.test/;"}),
        {"/": 410, "TRACE /": 405},
    ),
    "first result": (
        location(
            "set $a b; if ($arg_a) { break; } if ($uri ~ (b)) { set $a $1; } if ($a = b) { return 410; } return 204;"
        ),
        {"/?a=1": 200, "/b": 410},
    ),
    "one run of the server": (server("if ($uri = /b) { return 410; } rewrite ^/a /b;"), {"/a": 200, "/b": 410}),
    "groups of a path": (
        ingress({"use-regex": "true", "configuration-snippet": "if ($1 = a) { return 410; }"}, "~/(.)"),
        {"/a": 410, "/b": 200, "/%0A": 404},
    ),
    "denial before HTTPS": (
        ingress({"force-ssl-redirect": "true", "configuration-snippet": "return 410;"}),
        {"/": 410},
    ),
    "CORS": (ingress(OUTSIDE | {"enable-cors": "true"}), {"/ origin:a": 403, "OPTIONS / origin:a": 204}),
    "no users": (ingress(BASIC | {"satisfy": "any", "auth-url": LOGIN}), {"/": 503}),
    "certificate off": (ingress({"auth-tls-secret": "ca", "auth-tls-verify-client": "off"}), {"/": 200}),
    "page for a certificate": (
        ingress({"auth-tls-secret": "ca", "auth-tls-error-page": "https://b.test/"}),
        {"/": 302},
    ),
    "redirect before a certificate": (ingress({"auth-tls-secret": "ca", "force-ssl-redirect": "true"}), {"/": 308}),
    "optional certificate": (
        ingress(OUTSIDE | {"auth-tls-secret": "ca", "auth-tls-verify-client": "optional"})
        + config_map({"location-snippet": "error_page 403 https://b.test/;"}),
        {"/": 302},
    ),
    "list or login": (ingress(OUTSIDE | {"satisfy": "any", "auth-url": LOGIN}), {"/": 401}),
    "any of one login": (ingress({"satisfy": "any", "auth-url": LOGIN, "auth-snippet": "return 403;"}), {"/": 403}),
    "any of one list": (ingress({"satisfy": "any", "configuration-snippet": "deny all;"}), {"/": 403}),
    "denial after a script of the server": (location("return 410;", server="set $a b;"), {"/": 410}),
    "equality": (location("if ($arg_a != key) { return 410; }"), {"/?a=key": 200, "/?a=keys": 410}),
    "groups of a failed condition": (location("if ($uri ~ (b)) { set $a b; } if ($1) { return 410; }"), {"/": 200}),
    "replaced header": (
        ingress(
            {"configuration-snippet": "more_set_input_headers 'x-request-id: a';", "auth-url": LOGIN}
            | {"auth-snippet": "if ($http_x_request_id = a) { return 200; }"}
        ),
        {"/": 200},
    ),
    "accepted digest": (accepted(ingress(BASIC | {"auth-type": "digest"})), {"/": 200}),
    "accepted lack of users": (accepted(ingress({"auth-type": "basic"})), {"/": 200}),
    "back reference": (config_map({"block-user-agents": r"~(a),~(b)\1"}) + ingress(), {"/ user-agent:bb": 403}),
    "forbidden login": (config_map({}) + ingress({"auth-url": LOGIN, "auth-snippet": "return 200;"}), {"/": 403}),
    "IPv6": (location("deny all;", http="set_real_ip_from 0.0.0.0/0;"), {"/ x-real-ip:fd00::1": 403}),
    "limit of a body": (ingress({"proxy-body-size": "1"}), {"POST /": 413}),
}
# What meshd cannot enforce, with the statuses of its own path and of another Ingress for the host.
LOSSES = {
    (200, 200): (
        {"configuration-snippet": "sub_filter a b; more_set_headers 'a: b'; expires modified 1d;"},
        {"proxy-body-size": "large"},
        {"lua-resty-waf": "active", "proxy-ssl-secret": "site", "proxy-ssl-verify": "yes", "proxy-ssl-name": "a b"},
        {"configuration-snippet": "modsecurity on; modsecurity_rules 'SecRuleRemoveById 1'; opentracing_tag a b;"},
        {"configuration-snippet": "proxy_ignore_headers Expires; set_md5 $a $uri; valid_referers none;"},
        {"server-snippet": "listen 8443; server_name b.test; ssl_conf_command Options KTLS; ssl_verify_depth 2;"},
    ),
    (403, 200): (
        {"configuration-snippet": "satisfy any; auth_jwt on;"},
        {"configuration-snippet": "proxy_set_header x-user $unknown;"},
        {"configuration-snippet": "if ($host) { deny all; }"},
        {"configuration-snippet": "deny all"},
        {"server-snippet": "location /a/x { proxy_pass http://b.test; }"},
        {"auth-type": "basic"},
        BASIC | {"auth-type": "digest"},
        BASIC | {"auth-secret": "other/users"},
        BASIC | {"auth-secret-type": "other"},
        *({"auth-url": each} for each in ("http://$http_x_server/", "http://$host/a/auth", "http://a:65536/", "a b")),
        {"auth-url": LOGIN, "auth-snippet": "proxy_method POST;"},
        {"auth-url": LOGIN, "auth-method": "OTHER"},
        {"auth-url": LOGIN, "auth-response-headers": "a, b c"},
        {"auth-url": LOGIN, "auth-proxy-set-headers": "missing"},
        *({"whitelist-source-range": each} for each in ("10.0.0.0/33", ",")),
        {"denylist-source-range": "10.0.0.1, other"},
        {"rewrite-target": "/$unknown"},
        BACKEND_TLS | {"proxy-ssl-verify": "on"},
        BACKEND_TLS | {"proxy-ssl-secret": "other/site"},
        BACKEND_TLS | {"proxy-ssl-verify": "on", "proxy-ssl-name": "a b"},
        *(
            {"configuration-snippet": each}
            for each in (
                "proxy_ignore_headers Expires x-accel-Redirect;",
                "modsecurity_rules 'SecRuleEngine On';",
                "modsecurity_rules 'SecRule ARGS a deny';",
                "modsecurity_rules_file /rules;",
                "set $a $arg_a; set_unescape_uri $a;",
                "set_md5 $a $arg_a; if ($a) { return 410; }",
                "valid_referers none; if ($invalid_referer) { return 410; }",
            )
        ),
    ),
    (403, 403): (
        {"server-snippet": "auth_jwt on;", "auth-type": "digest"},
        {"server-snippet": "deny all"},
        {"auth-tls-secret": "other/ca"},
        {"auth-tls-match-cn": "a"},
        *({"auth-tls-secret": "ca", "auth-tls-match-cn": each} for each in ("(", "ä")),
        {"auth-tls-secret": "ca", "auth-tls-match-cn": "a", "auth-tls-verify-client": "optional_no_ca"},
        {"ssl-ciphers": "a;b"},
        *({"server-snippet": each} for each in ("listen 10.0.0.1:80;", "listen 80 proxy_protocol;", "ssl_crl a;")),
        *({"ssl-passthrough": "true"} | each for each in (OUTSIDE, BASIC, {"auth-url": LOGIN})),
        *({"ssl-passthrough": "true", each: "a"} for each in ("auth-tls-secret", "auth-type")),
    ),
}
CASES |= {
    str(each): (ingress(each, "/a") + ingress(name="open"), {"/a/x": status, "//a%2Fx": status, "/b": neighbour})
    for (status, neighbour), losses in LOSSES.items()
    for each in losses
}


@pytest.mark.parametrize("case", CASES)
async def test_statuses(nursery, autojump_clock, caplog, case: str) -> None:
    text, expected = CASES[case]
    proxy = await start_proxy(nursery, SETTING + text, GATEWAY)
    proxy.login.default = answer(401)
    for request, status in expected.items():
        method, target, *lines = (f"GET {request}" if request[0] == "/" else request).split()
        headers, body = dict(each.split(":", 1) for each in lines), b"body" * (method == "POST")
        assert await proxy.status(target, headers, method=method, body=body) == status, request
    assert not any(record.exc_info for record in caplog.records)


@pytest.mark.parametrize(
    "settings",
    [
        "",
        config_map(FIREWALL | {"enable-opentelemetry": "true", "gzip-level": "a"}),
        config_map({"plugins": "a"}),
        config_map({"plugins": "a"}, annotations=ACCEPTED),
        config_map({})
        + config_map(
            {"a": "b"},
            name="ingress-nginx-b-controller",
            labels={"app.kubernetes.io/name": "ingress-nginx", "app.kubernetes.io/component": "controller"},
        ),
    ],
    ids=range(5),
)
async def test_the_default_backend_needs_all_protections(nursery, autojump_clock, settings) -> None:
    service = "---\n{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 9080}]}}"
    text = SETTING.replace("{}", "{defaultBackend: default/web}") + ingress() + settings + service
    assert (await (await start_proxy(nursery, text, GATEWAY)).status(host="other.test") == 404) == (
        bool(settings) and "accept" not in settings
    )


@pytest.mark.parametrize(
    ("directives", "expected"),
    [
        ("set_real_ip_from 192.0.2.99;", CLIENT),
        ("set_real_ip_from 0.0.0.0/0;", "192.0.2.2"),
        ("set_real_ip_from 0.0.0.0/0; real_ip_recursive on;", "192.0.2.1"),
    ],
)
async def test_trusted_addresses_of_a_snippet(nursery, autojump_clock, directives: str, expected) -> None:
    proxy = await start_proxy(nursery, SETTING + server(f"real_ip_header x-client; {directives}"), GATEWAY)
    await proxy.status("/", {"x-client": "192.0.2.0 a, 192.0.2.1, 192.0.2.2"})
    assert proxy.received("x-real-ip") == expected


def protects(text: str, fields: str = "") -> list[bool] | None:
    parts = Mesh.of(documents(SETTING.replace("{}", f"{{{fields}}}") + text)).nginx.unsupported.get(("default", "web"))
    return None if parts is None else [each.protects for each in parts]


@pytest.mark.parametrize(
    ("rules", "expected"),
    [
        ("SecRuleEngine DetectionOnly", False),
        ("", False),
        ("# SecRuleEngine On\nSecRuleRemoveById 1", False),
        ("SecRuleEngine On\nSecRuleEngine Off", False),
        ("Include /etc/nginx/owasp-modsecurity-crs/nginx-modsecurity.conf", False),
        ('SecAction "id:1,ctl:ruleEngine=Off"', False),
        ("SecRuleEngine On\n# SecRuleEngine Off", True),
        ("SecAuditEngine Off secruleengine on", True),
        ("SecRuleEngine On\nSecAction \"msg:'SecRuleEngine Off'\"", True),
        ("Include /etc/nginx/owasp-modsecurity-crs/own.conf", True),
        ("SecRemoteRules key https://b.test/", True),
        ("'; deny all; modsecurity_rules '", True),
        ("SecRuleEngine Off\nSecRuleEngine On", True),
        ("SecRuleEngine Off\nInclude /rules", True),
        ('SecRuleEngine DetectionOnly\nSecAction "id:1,ctl:ruleEngine=On"', True),
    ],
)
def test_a_firewall_closes_unless_it_only_logs(rules: str, expected) -> None:
    assert protects(ingress({"enable-modsecurity": "true", "modsecurity-snippet": rules})) == [expected]
    for is_on in (True, False):
        controller = config_map({"enable-modsecurity": str(is_on), "modsecurity-snippet": rules})
        assert protects(controller + ingress({"enable-modsecurity": "yes"})) == [expected and is_on]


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


@pytest.mark.parametrize(
    "key",
    "annotations-risk-level block-cidrs block-referers forwarded-for-header proxy-real-ip-cidr ssl-ciphers ssl-protocols".split(),  # noqa: SIM905
)
def test_an_invalid_protection_of_the_controller_closes_all_ingresses(key: str) -> None:
    assert protects(config_map({key: "~(;", "enable-real-ip": "true"}) + ingress()) == [True]


@pytest.mark.parametrize("kind", ["Ingress", "ConfigMap"])
def test_an_invalid_resource_closes_the_ingress(kind: str) -> None:
    found = (attrs.evolve(each, stands_in=each.kind == kind) for each in documents(config_map({}) + ingress()))
    snapshot = compile_snapshot(Mesh.of((*documents(SETTING), *found)), GATEWAY)
    assert "status=403" in repr(snapshot)


def test_only_a_lost_protection_closes_tls() -> None:
    assert protects(ingress({"ssl-passthrough": "true"})) == protects(ingress(OUTSIDE)) == []
    assert protects(ingress(OUTSIDE | {"ssl-passthrough": "true"}, "/a")) == [], "only the path / passes TLS through"
    assert protects(ingress(tls=[{"hosts": ["a.test"]}])) == [False]
    assert protects(ingress({"auth-url": "http://$host/"})) == [True]
    assert protects(ingress(BACKEND_TLS)) == []
    assert protects(ingress(OUTSIDE, "/a") + ingress({"ssl-passthrough": "true"}, name="b")) == []
    assert protects(config_map({"annotations-risk-level": "High"}) + ingress({"auth-snippet": ""})) == []


@pytest.mark.parametrize(("mode", "limits"), [("on", {"3"}), ("optional_no_ca", {"None"}), ("off", set())])
def test_the_limit_for_the_chain_of_a_client(mode: str, limits: set[str]) -> None:
    text = ingress({"auth-tls-secret": "ca", "auth-tls-verify-client": mode, "auth-tls-verify-depth": "3"})
    snapshot = compile_snapshot(Mesh.of(documents(SETTING + text)), GATEWAY)
    assert set(re.findall(r"max_intermediates=(\w+)", repr(snapshot))) == limits


@pytest.mark.parametrize("name", ["auth-snippet", "stream-snippet", "modsecurity-snippet"])
def test_a_forbidden_snippet_closes_its_paths(name: str) -> None:
    assert protects(config_map({}) + ingress({name: "# a"})) == [True]


async def test_a_request_that_leaves_a_location_gets_only_the_checks_of_the_next(nursery, autojump_clock) -> None:
    old = ingress(OUTSIDE | {"configuration-snippet": "rewrite ^/old/moved /new last;"}, "/old", name="old")
    proxy = await start_proxy(nursery, SETTING + old + ingress({}, "/new"), GATEWAY)
    assert [await proxy.status(each) for each in ("/old/moved", "/old/other")] == [200, 403]


async def test_the_script_of_a_location_runs_once(nursery, autojump_clock) -> None:
    text = location('set $runs "${runs}x"; proxy_set_header x-runs $runs;')
    proxy = await start_proxy(nursery, SETTING + text, GATEWAY)
    assert (await proxy.status("/"), proxy.received("x-runs")) == (200, "x")
