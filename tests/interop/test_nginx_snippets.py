"""A real nginx judges the snippets of Ingresses for ingress-nginx.

Its configuration has the directives of the controller's template that concern these cases.
"""

from __future__ import annotations

import http.client
import json
import re
from collections.abc import Iterator
from contextlib import closing, contextmanager

import pytest

from meshd.testing import respond
from tests.support.mesh.nginx import SETTING, config_map, ingress, without_sidecar
from tests.support.servers.web import LOOPBACK, nginx
from tests.support.system.http import Handler, ThreadedServer

pytestmark = pytest.mark.slow

HTTP = r"""
map $zone:$kind $blocked { outside:bot 1; }
geo $zone { default outside; 131.0.0.0/8 wide; 131.1.0.0/16 narrow; }
geo $http_x_b $named { default none; 0.0.0.0/0 any; 10.0.0.0/8 private; }
map $http_x_b $kind { default $host; ~*bot|exact bot; exact text; "" empty; ~^v(\d+) version$1; }
"""
SETTINGS = {
    "allow-snippet-annotations": "true",
    "http-snippet": HTTP,
    "enable-real-ip": "true",
    "proxy-real-ip-cidr": "0.0.0.0/1,192.0.0.0/2",
}
SERVER = """
port_in_redirect off; root {home}/empty;
real_ip_header x-forwarded-for; real_ip_recursive on; set_real_ip_from 0.0.0.0/1; set_real_ip_from 192.0.0.0/2;
"""
LOCATION = """
proxy_set_header Host $http_host; proxy_set_header X-Real-IP $remote_addr; proxy_set_header X-Forwarded-For $remote_addr;
proxy_set_header X-Forwarded-Host $http_host; proxy_set_header X-Forwarded-Proto $scheme;
proxy_set_header X-Original-Forwarded-For $http_x_forwarded_for; proxy_set_header Proxy "";
"""
AUTH = "auth_request /_auth; auth_request_set $cookie $upstream_http_set_cookie; add_header Set-Cookie $cookie;"
COMPARED = (
    "x-real-ip",
    "x-forwarded-for",
    "x-forwarded-proto",
    "x-original-forwarded-for",
    "forwarded",
    "authorization",
)
RESPONSE = {"x-a": "app", "x-b": "app", "location": "http://inner/x", "set-cookie": "s=1; Path=/app/x; Domain=.inner"}
CLIENT = {"x-forwarded-for": "130.0.0.1"}

# Each case has a server-snippet, the snippets of the paths, an auth-snippet, and requests as "METHOD TARGET NAME=VALUE".
CASES = {
    "locations": (
        r"""
        server_tokens off; proxy_hide_header X-A; add_header X-C server;
        rewrite ^/.well-known/finger /index.php/finger last;
        rewrite ^/.well-known/meta /public.php?service=meta;
        rewrite ^/old/(.*)$ /api/$1 permanent;
        location = /.well-known/caldav { return 301 $scheme://$host/dav; }
        location = /robots.txt { allow all; log_not_found off; access_log off; }
        location = /hello { default_type text/plain; add_header X-D own; return 200 "hello $arg_name\n"; }
        location ~ ^/(?:config|data)/ { deny all; }
        location ~* \.(bak|sql)$ { return 403; }
        location ~ ^/u/(\w+) { return 302 /users/$1; }
        location ^~ /static/ { return 204; }
        location /static/own { return 410; }
        location /api/internal { allow 130.0.0.0/8; deny all; }
        location /go { rewrite ^/go(.*) /api$1 last; }
        location /loop { rewrite ^ /loop last; }
        """,
        {"/": "", "/api": "proxy_hide_header X-B; add_header X-E 'a b' always;"},
        None,
        """
        /|/.well-known/finger?a=b|/.well-known/meta?a=b|/old/a%20b?c|/.well-known/caldav|/robots.txt|/hello?name=x|/config/x
        |//data//x|/%63onfig/x|/x.SQL|/x.sql%0A|/static/x.sql|/static/ow.sql|/static/ow|/static/own|/static/own.sql
        |/u/ann/x|/api|/api/x|/api/x.bak|/api/internal/x|/go/a%3Fb?c
        |/api/internal x-forwarded-for=131.0.0.1|/go/internal x-forwarded-for=131.0.0.1|/loop|/a%7Eb%2fc|TRACE /
        """,
    ),
    "conditions": (
        """if ($http_user_agent ~* "(bot|spider)") { return 403; } set $flag s;""",
        {
            "/": r"""
            # A comment; with a semicolon.
            add_header X-C outer;
            if ($request_method = 'OPTIONS') { add_header X-D $http_x_a; return 204; }
            if ($request_uri = "/") { return 302 /start?a=b; }
            if ($arg_a) { set $flag "${flag}a"; }
            if ($cookie_b != "") { set $flag "${flag}b"; add_header X-E $flag; }
            if ( $flag = sab ) { return 418 "both"; }
            if ($uri ~ ^/v(\d)/(.*)) { set $version $1; rewrite ^/v\d(.*) $1 break; }
            if ($uri !~ ^/[a-z]) { return https://b.test$request_uri; }
            rewrite ^/again/(.*) /$1 last;
            rewrite ^/plain/(.*) /other/$1?;
            rewrite ^/raw /x$request_uri break;
            proxy_set_header X-A "$flag $version";
            location ~ /metrics$ { deny all; }
            """,
            "/other": "rewrite ^/other/(.*) /$1 break; proxy_set_header X-A other;",
        },
        None,
        """
        /|/x user-agent=MyBot|OPTIONS /x x-a=1|/x|/x?a=1|/x?a=0|/x cookie=b=1|/x?a=1 cookie=b=1|/v2/y?z|/X?y|/again/again/z
        |/plain/p?q|/raw?a=b|/a/metrics|/other/metrics
        """,
    ),
    "headers": (
        "proxy_set_header X-B ignored; deny 131.0.0.0/8;",
        {
            "/": """proxy_set_header X-A ""; proxy_set_header X-Forwarded-Proto https; proxy_set_header X-C $http_x_a;
            proxy_set_header Upgrade $http_upgrade; proxy_redirect http://inner/ https://$host/;""",
            "/own": "allow 131.0.0.1; deny 132.0.0.0/8; proxy_cookie_path /app /; proxy_cookie_domain inner $host;",
        },
        None,
        """
        / x-a=forged x-b=b forwarded=for=x x_d=1 x-d.e=1|/ x-forwarded-for=131.0.0.1|/own/ x-forwarded-for=131.0.0.2
        |/own/ x-forwarded-for=132.0.0.1|/ x-forwarded-for=131.0.0.1,130.0.0.2,10.0.0.1|/ x-forwarded-for=10.0.0.2,10.0.0.1
        |/ x-forwarded-for=131.0.0.1,junk,10.0.0.1|/ x-forwarded-for=130.0.0.3:80|/ x-forwarded-for=[2001:db8::1]:80
        """,
    ),
    "defaults": (
        "proxy_buffer_size 4k; location /hidden { return 410; }",
        {"/": "", "/files": "proxy_set_header X-C files;", "/closed": "deny all;"},
        None,
        """
        /a/../b|/a/./b?c|/x/../closed/a|/closed/../x|/a/%2e%2e/closed|/../x|/a/..%2f..%2fx|/large/3500|/large/4500
        |/accel/files/a?b x-a=1|/accel/closed|/accel/hidden|/accel/accel/files|POST /accel/files/a
        """,
    ),
    "error pages": (
        """
        error_page 403 = @refused; error_page 404 /page?from=$uri; error_page 410 =200 @text; error_page 418 @text;
        error_page 409 =301 https://b.test/$arg_a; error_page 402 = @again; error_page 406 = /own; error_page 411 @empty;
        error_page 412 /closed/page; error_page 415 @refused; error_page 416 = /status/416; add_header X-C server always;
        if ($http_x_a = stop) { return 404; } if ($http_x_a = deny) { return 403; } proxy_intercept_errors on;
        location @refused { return 302 https://help.test$request_uri; }
        location @text { internal; add_header X-D named always; return 200 "text $uri"; }
        location @again { rewrite ^ /again last; } location @empty { }
        location = /own { internal; return 200 own; } location /text { return 403 "text"; } location /pay { return 402; }
        """,
        {
            "/": "",
            "/closed": "deny all;",
            "/inner": "error_page 403 = /page; deny all;",
            "/plain": "proxy_intercept_errors off;",
        },
        None,
        """
        /|/closed/a|/inner/a|POST /inner/a|/inner/a x-a=deny|/ x-a=stop|/own|/text|POST /pay?a|/plain/status/404|/status/403
        |/status/404?a|POST /status/404|/status/410|/status/418|/status/409?a=b|/status/402|/status/406|/status/411
        |/status/412|/status/415|/status/416|/status/500
        """,
    ),
    "look-around": (
        r"location ~ /\.(?!well-known) { deny all; } rewrite ^/(?!api)(\w+)/\1$ /twice/$1 last;",
        {"/": r'if ($uri ~* "(?<!\.min)\.js$") { return 410; }'},
        None,
        "/.git|/a/.env|/.well-known/a|/b/b|/api/api|/b/c|/a.JS|/a.min.js|/a.js%0A|/a.js%0A%0A",
    ),
    "responses": (
        "expires 1h; sub_filter PATH $arg_a; sub_filter x- y-; proxy_cookie_flags ~ secure samesite=lax;",
        {
            "/": "",
            "/all": "sub_filter x- ''; sub_filter_once off; expires -1;",
            "/off": "expires off; proxy_cookie_flags t httponly;",
        },
        None,
        "/?a=b|/all/|/off/|/status/404",
    ),
    "inner blocks": (
        "",
        {
            "/": "limit_except GET { allow 131.0.0.0/8; deny all; }",
            "/a": "break; limit_except POST { deny all; }",
        },
        None,
        "/|POST /|POST / x-forwarded-for=131.0.0.1|/a/|POST /a/",
    ),
    "lookups": (
        "if ($blocked) { return 403; }",
        {"/": 'proxy_set_header X-A "$zone $kind $named";'},
        None,
        """
        /|/ x-b=EXACT|/ x-b=v12|/ x-b=V12|/ x-b=aBot|/ x-b=bot x-forwarded-for=131.1.0.1|/ x-forwarded-for=131.2.0.1
        |/ x-b=10.0.0.1|/ x-b=::1
        """,
    ),
    "login": (
        "add_header X-C server;",
        {
            "/": """auth_request_set $user $upstream_http_x_user; auth_request_set $part $upstream_cookie_part;
            auth_request_set $result $upstream_status; add_header X-E "$result $upstream_status" always;
            proxy_set_header X-A $user; proxy_set_header Authorization "Bearer $part"; add_header X-D $user;""",
        },
        'proxy_set_header X-Key $http_x_b; if ($http_user_agent ~ "Friend") { return 200; }',
        "/ x-a=admin|/ x-b=good x-a=admin|/ x-key=good|/ user-agent=Friend x-a=admin",
    ),
}


def application(path: str, headers) -> tuple[int, str, dict[str, str]]:
    """The backend and the login service. ``headers`` has lists of values."""
    if path == "/check":
        allowed = headers.get("x-key") == ["good"]
        return (200, "", {"x-user": "ann", "set-cookie": "part=p; Path=/"}) if allowed else (401, "", {})
    if path.startswith("/accel/"):
        return 200, "", {"x-accel-redirect": path[6:], "x-a": "first", "set-cookie": "first=1"}
    if found := re.match(r"(?:/plain)?/status/([0-9]+)", path):
        return int(found[1]), "", {"x-a": "error"}
    if path.startswith("/large/"):
        return 200, "", {"large": "a" * int(path[7:])}
    names = (name for name in headers if name in COMPARED or (name[0] == "x" and len(name) <= 5))
    return (
        200,
        json.dumps({"path": path, **{name: headers[name] for name in names}}, sort_keys=True),
        RESPONSE | {"content-type": "text/html"},
    )


def by_name(pairs) -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}
    for name, value in pairs:
        found.setdefault(name.lower(), []).append(value.strip())
    return found


def result(status: int, pairs, body: str):
    """Only successful responses have comparable bodies."""
    headers = {
        name: values
        for name, values in by_name(pairs).items()
        if name in (*RESPONSE, "cache-control") or len(name) == 3
    }
    return status, headers, body if status in (200, 418) else ""


def requests(text: str) -> Iterator[tuple[str, str, dict[str, str]]]:
    for words in map(str.split, text.split("|")):
        method = "GET" if words[0].startswith("/") else words.pop(0)
        yield method, words[0], {"host": "a.test", **CLIENT, **dict(each.split("=", 1) for each in words[1:])}


async def from_meshd(mesh, server: str, paths: dict[str, str], auth: str | None, text: str) -> dict:
    def act(request):
        status, body, headers = application(request.path, by_name(request.headers.all))
        return respond(status, body, headers)

    login = {} if auth is None else {"auth-url": "http://web.default.svc:9080/check", "auth-snippet": auth}
    documents = (
        ingress({"server-snippet": "" if at else server, "configuration-snippet": own, **login}, path, name=f"n{at}")
        for at, (path, own) in enumerate(paths.items())
    )
    gateway = mesh.gateway()
    await mesh.apply(SETTING, without_sidecar(mesh, act), config_map(SETTINGS), *documents)
    found = {}
    for method, target, headers in requests(text):
        del headers["host"]
        answer = await gateway.call(f"{method} http://a.test{target}", headers=headers)
        found[method, target, str(headers)] = result(answer.status, answer.headers.all, answer.text)
    return found


@contextmanager
def backend() -> Iterator[int]:
    class Page(Handler):
        def do_GET(self) -> None:
            status, body, headers = application(self.requestline.split()[1], by_name(self.headers.items()))
            self.send_response_only(status)
            for pair in headers.items():
                self.send_header(*pair)
            self.end_headers()
            self.wfile.write(body.encode())

        do_POST = do_GET

    with ThreadedServer(Page) as server:
        yield server.server_port


def from_nginx(home, server: str, paths: dict[str, str], auth: str | None, text: str) -> dict:
    with backend() as port:
        config, to = SERVER.format(home=home) + server, f"proxy_pass http://{LOOPBACK}:{port}"
        if auth is not None:
            config += f"location = /_auth {{ internal; {auth} set $target /check; {to}$target; }}"
        for path, own in paths.items():
            for location in (path,) if path == "/" else (f"{path}/", f"= {path}"):
                config += f"location {location} {{ {'' if auth is None else AUTH} {LOCATION} {own}\n {to}; }}"
        found = {}
        with nginx(home, config, http=HTTP) as front:
            for method, target, headers in requests(text):
                with closing(http.client.HTTPConnection(LOOPBACK, front)) as connection:
                    connection.request(method, target, headers=headers)
                    response = connection.getresponse()
                    del headers["host"]
                    found[method, target, str(headers)] = result(
                        response.status, response.getheaders(), response.read().decode()
                    )
        return found


@pytest.mark.parametrize("case", CASES)
async def test_the_client_and_the_backend_get_the_same(mesh, tmp_path, case: str) -> None:
    expected = from_nginx(tmp_path, *CASES[case])
    found = await from_meshd(mesh, *CASES[case])
    differences = [
        f"{key}\nmeshd {found[key]}\nnginx {value}" for key, value in expected.items() if found[key] != value
    ]
    assert not differences, "\n".join(differences)
