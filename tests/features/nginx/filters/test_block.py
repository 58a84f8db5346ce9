"""The checks of a block that decide who gets in. ``tests/interop`` compares many more cases with the real nginx."""

from __future__ import annotations

import ssl

import attrs
import pytest

from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.gateway_api.annotations import CREDENTIAL
from meshd.config.model.mesh import Mesh
from meshd.features.nginx.filters.client import MAX_ADDRESSES
from meshd.net.tls.connection import wrap_client
from meshd.protocol.snapshot.filters import BodyLimit, Compression, ResponseCompression
from meshd.protocol.snapshot.nginx import Branch, Statement
from tests.support.builders.documents import documents
from tests.support.builders.pki import make_ca
from tests.support.builders.resources import authorization_policy
from tests.support.builders.tls import FakeSecret
from tests.support.fakes.backends import answer
from tests.support.fakes.connections import receive_until_closed
from tests.support.mesh.nginx import SETTING, config_map, ingress, secret
from tests.support.mesh.proxies import CLIENT, GATEWAY, SERVICES, start_proxy

LOGIN = {"auth-url": "http://login.default.svc/"}


def location(text: str, **more: str) -> str:
    return ingress({"configuration-snippet": text, **more})


async def send(proxy, target: str, lines: str = "", body: str = "") -> int:
    """The status for a request with exactly these header lines."""
    connection = await proxy.running.network.network.machine(CLIENT).connect(proxy.address(80))
    await connection.send(f"GET {target} HTTP/1.1\r\nHost: a.test\r\n{lines}Connection: close\r\n\r\n{body}".encode())
    return int((await receive_until_closed(connection, 5)).split()[1])


@pytest.mark.parametrize(
    ("condition", "target", "lines", "body"),
    [
        ("$arg_debug", "/?DEBUG=1", "", ""),
        ("$ARG_debug", "/?debug&debug=1", "", ""),
        ("$http_x_admin", "/", "X_Admin: 1\r\n", ""),
        ("$http_x_admin", "/", "X-Admin: 1\r\nConnection: x-admin\r\n", ""),
        ("$http_transfer_encoding", "/", "Transfer-Encoding: chunked\r\n", "0\r\n\r\n"),
        ("$http_content_length = 5", "/", "Content-Length: 5\r\n", "12345"),
        ("$http_upgrade", "/", "Upgrade: websocket\r\n", ""),
        ("$http_proxy", "/", "Proxy: a\r\n", ""),
        ("$http_x_envoy_a", "/", "X-Envoy-A: a\r\n", ""),
        ("$cookie_role = root", "/", "Cookie: a=1, role = root\r\n", ""),
    ],
)
async def test_a_condition_sees_what_nginx_sees(nursery, autojump_clock, condition, target, lines, body) -> None:
    settings = config_map({"allow-snippet-annotations": "true", "enable-underscores-in-headers": "true"})
    proxy = await start_proxy(nursery, SETTING + settings + location(f"if ({condition}) {{ return 410; }}"), GATEWAY)
    assert (await send(proxy, "/"), await send(proxy, target, lines, body)) == (200, 410)


async def test_no_header_passes_a_policy_behind_connection(nursery, autojump_clock) -> None:
    rule = '{action: DENY, rules: [{when: [{key: "request.headers[x-admin]", values: ["1"]}]}]}'
    text = location("proxy_set_header X-Copy $http_x_admin;") + authorization_policy(rule, "admin", "istio-system")
    proxy = await start_proxy(nursery, SETTING + text, GATEWAY)
    assert await send(proxy, "/", "X-Admin: 1\r\nConnection: x-admin\r\n") == 200
    assert (proxy.received("x-admin"), proxy.received("x-copy")) == (None, None)


CASES = {
    "login below limit_except": (
        location(f"satisfy any; allow {CLIENT}; deny all; limit_except GET {{ deny all; }}", **LOGIN),
        {"GET /": 200, "POST /": 401},
    ),
    "script below limit_except": (location("limit_except GET { allow all; } return 410;"), {"PUT /": 410}),
    "two limit_except": (
        location("limit_except GET PUT { allow all; } limit_except GET { deny all; }"),
        {"PUT /": 403},
    ),
    "the server's script for the login": (
        ingress({"server-snippet": "if ($args = '') { return 200; }", **LOGIN}),
        {"GET /?a": 401},
    ),
    "path without a slash": (location("rewrite ^/a(.*) $1 break;"), {"GET /ab": 400, "GET /a": 500, "GET /a/b": 200}),
    "named location for an empty path": (
        ingress({"server-snippet": "rewrite ^/a(.*) $1; error_page 500 = @a; location @a { return 204; }"}),
        {"GET /a": 500},
    ),
    "HTTPS after a rewrite to an inner location": (
        location("rewrite ^/a /b last; location /b { allow all; }", **{"force-ssl-redirect": "true"}),
        {"GET /a": 308, "GET /b": 404},
    ),
    "slashes are joined before dots": (
        ingress() + ingress({"whitelist-source-range": "192.0.2.1"}, "/b", name="b"),
        {"GET /a//../b": 403},
    ),
    "break": (location("break; return 410;"), {"GET /": 200}),
    "no script after a refusal": (location("limit_except GET { deny all; } set $a b;"), {"PUT /": 403}),
    "invalid codes": (ingress(), {"GET /%00": 400, "GET /%z": 400, "GET /?%z": 200}),
    "inside an internal location": (
        ingress({"server-snippet": "location /a { internal; location /a/b { return 204; } }"}),
        {"GET /a/b": 404},
    ),
}
ORDER_OF_CHECKS = {
    "internal location": (
        ingress({"server-snippet": "location /a { internal; return 204; } location /b { rewrite ^ /a last; }"}),
        {"GET /a": 404, "GET /b": 204},
    ),
    "internal before the size": (
        ingress({"server-snippet": "location /a { internal; client_max_body_size 1; }"}),
        {"POST /a": 404},
    ),
    "size before the script": (location("return 204;", **{"proxy-body-size": "1"}), {"POST /": 413}),
    "limit_except without addresses": (location("deny all; limit_except GET { }"), {"PUT /": 403}),
    "rate before the login": (
        ingress({"limit-rpm": "1", "limit-burst-multiplier": "1", **LOGIN}),
        {"GET /1": 401, "GET /2": 401, "GET /3": 503},
    ),
    "address before the login": (location("deny all;", **LOGIN), {"GET /": 403}),
    "rewrite before the addresses": (
        ingress({"server-snippet": "location /a { deny all; rewrite ^ /b last; }"}),
        {"GET /a": 200},
    ),
    "one run of the script": (location("if ($uri = /b) { return 410; } rewrite ^ /b break;"), {"GET /a": 200}),
    "page for an invalid request": (
        ingress({"server-snippet": "error_page 400 = /b; location /b { return 204; }"}),
        {"GET /%z": 204},
    ),
}
SIMPLE_CASES = {
    "limit_except": (location("limit_except GET { deny all; }"), {"GET /": 200, "PUT /": 403}),
    "allowed client": (location(f"limit_except GET {{ allow {CLIENT}; deny all; }}"), {"PUT /": 200}),
    "all allowed": (location("limit_except GET { allow all; }"), {"PUT /": 200}),
    "two levels": (
        ingress({"server-snippet": "location /a { location /a/b { return 403; } return 204; }"}),
        {"GET /a/b": 403, "GET /a": 204},
    ),
    "inner location": (location("location /a { deny all; }"), {"GET /a": 403, "GET /b": 200}),
    "login": (ingress({"auth-signin": "https://b.test/", **LOGIN}), {"GET /": 302}),
    "body": (ingress({"proxy-body-size": "1"}), {"POST /": 413}),
    "server": (
        ingress({"server-snippet": "error_page 410 = @a; if ($arg_a) { return 410; } location @a { return 204; }"}),
        {"GET /?a=1": 204, "GET /": 200},
    ),
}


@pytest.mark.parametrize("case", [*ORDER_OF_CHECKS, *CASES, *SIMPLE_CASES])
async def test_statuses(nursery, autojump_clock, case: str) -> None:
    text, expected = (CASES | ORDER_OF_CHECKS | SIMPLE_CASES)[case]
    proxy = await start_proxy(nursery, SETTING + text, GATEWAY)
    proxy.login.default = answer(401)
    for request, status in expected.items():
        method, target = request.split()
        assert await proxy.status(target, method=method, body=b"body" * (method == "POST")) == status, request


@pytest.mark.parametrize(("protocol", "tag"), [("HTTP", None), ("GRPC", '"1"')])
@pytest.mark.parametrize(("method", "status"), [("HEAD", 200), ("GET", 204)])
async def test_the_filters_of_a_missing_body(nursery, autojump_clock, protocol, tag, method, status) -> None:
    text = location("sub_filter a b; gzip on;", **{"backend-protocol": protocol})
    proxy = await start_proxy(nursery, SETTING + text, GATEWAY)
    proxy.app.default = answer(
        status, b"a" * 30 * (status == 200), [(b"content-type", b"text/html"), (b"etag", b'"1"')]
    )
    accepts = [(b"accept-encoding", b"gzip")]
    response = await proxy.client.request(proxy.address(80), method, "/", headers=accepts, host="a.test")
    assert (response.status, response.header("etag")) == (status, tag)


async def test_only_tls_selects_the_server_before_the_request_line(nursery, autojump_clock) -> None:
    authority = make_ca()
    site, target = authority.issue(dns=["a.test"]), "/" + "a" * 5000
    secrets = {f"{CREDENTIAL}default/site": FakeSecret(site.chain_pem, site.key_pem, authority.root_pem)}
    annotations = {"server-snippet": "large_client_header_buffers 4 4k;", "ssl-redirect": "false"}
    text = ingress(annotations, tls=[{"hosts": ["a.test"], "secretName": "site"}])
    proxy = await start_proxy(nursery, SETTING + text, GATEWAY, secrets)
    connection = await proxy.running.network.network.machine(CLIENT).connect(proxy.address(443))
    context = ssl.create_default_context(cadata=authority.root_pem)
    connection = await wrap_client(connection, context, server_hostname="a.test")
    await connection.send(f"GET {target} HTTP/1.1\r\nHost: a.test\r\n\r\n".encode())
    assert ((await connection.receive()).split()[1], await send(proxy, target)) == (b"414", 200)


async def test_the_login_of_an_inner_location_has_cors(nursery, autojump_clock) -> None:
    more = {"auth-signin": "https://b.test/", "enable-cors": "true", **LOGIN}
    proxy = await start_proxy(nursery, SETTING + location("location /a { allow all; }", **more), GATEWAY)
    proxy.login.default = answer(401)
    response = await proxy.client.request(proxy.address(80), "GET", "/a", host="a.test")
    assert (response.status, response.header("access-control-allow-origin")) == (302, "*")


@pytest.mark.parametrize(("value", "expected"), [("off", None), ("1h", b"max-age=3600")])
async def test_a_condition_replaces_the_expiry_of_its_location(nursery, autojump_clock, value, expected) -> None:
    proxy = await start_proxy(nursery, SETTING + location(f"expires 1m; if ($arg_a) {{ expires {value}; }}"), GATEWAY)
    response = await proxy.client.request(proxy.address(80), "GET", "/?a=1", host="a.test")
    assert response.headers.get(b"cache-control") == expected


@pytest.mark.parametrize(("returned", "status"), [(403, 403), (200, 401)])
async def test_the_server_s_script_can_refuse_a_login_but_not_grant_it(
    nursery, autojump_clock, returned, status
) -> None:
    snippet = f"if ($uri ~ external-auth) {{ return {returned}; }}"
    proxy = await start_proxy(nursery, SETTING + ingress({"server-snippet": snippet, **LOGIN}), GATEWAY)
    proxy.login.default = answer(401)
    assert await proxy.status() == status


async def test_the_client_gets_the_cookie_of_the_login(nursery, autojump_clock) -> None:
    proxy = await start_proxy(nursery, SETTING + ingress(LOGIN), GATEWAY)
    proxy.login.default = answer(200, headers=[(b"set-cookie", b"a=b")])
    response = await proxy.client.request(proxy.address(80), "GET", "/", host="a.test")
    assert response.headers.get(b"set-cookie") == b"a=b"


@pytest.mark.parametrize(("mode", "status", "challenges"), [("all", 401, 1), ("any", 200, 0)])
async def test_a_missing_password_beside_a_login(nursery, autojump_clock, mode, status, challenges) -> None:
    annotations = {"auth-type": "basic", "auth-secret": "users", "satisfy": mode, **LOGIN}
    text = SETTING + secret("users", {"auth": "ann:x"}) + ingress(annotations)
    proxy = await start_proxy(nursery, text, GATEWAY, secret=lambda _: "ann:x")
    response = await proxy.client.request(proxy.address(80), "GET", "/", host="a.test")
    assert (response.status, len(response.headers.get_all(b"www-authenticate"))) == (status, challenges)
    assert len(proxy.login.requests) == (mode == "any")


async def test_an_inner_location_has_its_own_groups(nursery, autojump_clock) -> None:
    proxy = await start_proxy(nursery, SETTING + location("location ~ ^/a/(.) { return 202 $1; }"), GATEWAY)
    assert (await proxy.client.request(proxy.address(80), "GET", "/a/x", host="a.test")).body == b"x"


@pytest.mark.parametrize(("rule", "challenges"), [("allow", []), ("deny", [b"Bearer"])])
async def test_an_allowed_address_needs_no_login(nursery, autojump_clock, rule, challenges) -> None:
    proxy = await start_proxy(nursery, SETTING + location(f"satisfy any; {rule} all;", **LOGIN), GATEWAY)
    proxy.login.default = answer(401, headers=[(b"www-authenticate", b"Bearer")])
    response = await proxy.client.request(proxy.address(80), "GET", "/", host="a.test")
    assert list(response.headers.get_all(b"www-authenticate")) == challenges
    assert len(proxy.login.requests) == len(challenges)


async def test_a_location_refuses_a_client_behind_too_many_of_its_proxies(nursery, autojump_clock) -> None:
    server = {"server-snippet": f"set_real_ip_from {CLIENT}; real_ip_recursive on;"}
    proxy = await start_proxy(nursery, SETTING + location("real_ip_header x-forwarded-for;", **server), GATEWAY)
    assert await proxy.status() == 200
    assert await proxy.status("/", {"x-forwarded-for": "192.0.2.66" + f",{CLIENT}" * MAX_ADDRESSES}) == 403


async def test_the_copies_in_a_snapshot_of_format_13_do_not_run(nursery, autojump_clock) -> None:
    def with_copies(route):
        denial = Branch((Statement("return", "403"),), superseded=True)
        locations = (attrs.evolve(each, script=(denial,)) for each in route.filters)
        limit = BodyLimit("Ingress default/a", 1, superseded=True)
        compression = ResponseCompression("Ingress default/a", Compression(min_length=1), superseded=True)
        return attrs.evolve(route, filters=(limit, *locations, compression))

    snapshot = compile_snapshot(Mesh.of((*SERVICES, *documents(SETTING + ingress()))), GATEWAY)
    tables = []
    for table in snapshot.route_tables:
        hosts = (attrs.evolve(host, routes=tuple(map(with_copies, host.routes))) for host in table.virtual_hosts)
        tables.append(attrs.evolve(table, virtual_hosts=tuple(hosts)))
    proxy = await start_proxy(nursery, "", GATEWAY)
    proxy.running.apply(attrs.evolve(snapshot, route_tables=tuple(tables)))
    proxy.app.default = answer(200, b"a" * 300, [(b"content-type", b"text/css")])
    connection = await proxy.running.network.network.machine(CLIENT).connect(proxy.address(80))
    head = b"POST / HTTP/1.1\r\nHost: a.test\r\nAccept-Encoding: gzip\r\nContent-Length: 4\r\nConnection: close"
    await connection.send(head + b"\r\n\r\nbody")
    response = await receive_until_closed(connection, 5)
    assert response.startswith(b"HTTP/1.1 200 ")
    assert response.endswith(b"a" * 300)
