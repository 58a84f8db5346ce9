"""A real nginx judges usual snippets of Ingresses for ingress-nginx, and the differences that users have reported."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.features.nginx.interop.comparison import Report, compare
from tests.features.nginx.interop.sites import LOGIN, Cluster, Ingress, Request, Site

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
    "enable-underscores-in-headers": "true",
}

LONG = "0" * 8000

# Each case has a server-snippet, the snippets of the paths, an auth-snippet, and requests as "METHOD TARGET NAME=VALUE".
# In a value, ~ stands for a space.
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
        "expires 1h; sub_filter HELLO $arg_a; sub_filter world y-; proxy_cookie_flags ~ secure samesite=lax;",
        {
            "/": "",
            "/all": "sub_filter world ''; sub_filter_once off; expires -1;",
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
    "methods with a login": (
        "",
        {"/": "satisfy any; allow 130.0.0.0/8; deny all; limit_except GET { deny all; }"},
        "",
        "/|POST /|POST / x-key=good|/ x-forwarded-for=131.0.0.1",
    ),
    "variables": (
        "",
        {
            "/": """if ($arg_debug) { return 403; } if ($http_x_admin) { return 403; } if ($cookie_role = root) { return 403; }
            if ($http_transfer_encoding) { return 403; } if ($http_content_length = 5) { return 403; }
            if ($http_connection ~* upgrade) { return 403; } if ($http_expect) { return 403; }
            set $stop 0; if ($http_x_stop) { set $Stop 1; } if ($stop) { return 403; } add_header X-C $http_api_key;"""
        },
        None,
        """
        /|/?DEBUG=1|/?debug&debug=1|/ X_Admin=1|/ x-admin=1 connection=x-admin|/ transfer-encoding=chunked|/ content-length=5
        |/ connection=Upgrade upgrade=websocket|/ cookie=role~=~root|/ cookie=a=1,role=root|/ x-stop=1|/ api_key=a
        |/ expect=100-continue
        """,
    ),
    "long lines": (
        r"location ~* .*/\.(?!well-known).* { deny all; }",
        {
            "/": """if ($request_uri ~* "(.*)/admin(?!/public)") { return 403; }
            if ($http_cookie ~ "(?=.*beta)(?=.*staff)") { return 302 /beta; }"""
        },
        None,
        f"/{LONG}.js|/{LONG}/.env|/a?state={LONG}|/a?{LONG}/admin|/ cookie=a={LONG}|/ cookie=staff={LONG};beta",
    ),
}


def requests(text: str) -> Iterator[Request]:
    for words in map(str.split, text.split("|")):
        method = "GET" if words[0].startswith("/") else words.pop(0)
        headers = {"x-forwarded-for": "130.0.0.1", **dict(each.replace("~", " ").split("=", 1) for each in words[1:])}
        body = b"0\r\n\r\n" if "transfer-encoding" in headers else b"b" * int(headers.get("content-length", 0))
        yield Request(method, words[0], tuple(map(": ".join, headers.items())), body)


def site(name: str, server: str, paths: dict[str, str], auth: str | None, text: str) -> Site:
    login = {} if auth is None else {"auth-url": f"{LOGIN}/check", "auth-snippet": auth}
    ingresses = (
        Ingress({"server-snippet": "" if at else server, "configuration-snippet": own, **login}, (path,))
        for at, (path, own) in enumerate(paths.items())
    )
    return Site(name.replace(" ", "-"), tuple(ingresses), tuple(requests(text)))


async def test_the_client_and_the_backend_get_the_same(tmp_path) -> None:
    report = Report()
    await compare(Cluster(SETTINGS, tuple(site(name, *case) for name, case in CASES.items())), tmp_path, report)
    assert not report.differences, "\n".join(report.differences)
    assert (report.compared, report.malformed) == (len(CASES), 0)
