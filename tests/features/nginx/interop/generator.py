"""Generates Ingresses, snippets and requests from a seed. nginx accepts each configuration.

The names and values come from short lists, so that the directives of a site meet each other and its requests.
In a text of the grammar, ``<name>`` stands for one of the alternatives of that name.
"""

from __future__ import annotations

import random
import re
from collections.abc import Iterator
from itertools import pairwise

from tests.features.nginx.interop.sites import CLIENT, LOGIN, Cluster, Ingress, Request, Site

SITES = 25
"""The sites of one cluster."""
REQUESTS = 12


def _split(text: str) -> list[str]:
    return re.split(r"\s+\|\s+", text.strip())


GRAMMAR = {
    name: _split(text)
    for name, text in {
        "switch": "on | off",
        "flag": "true | false",
        "word": "a | b | admin | Admin | 0 | 1 | 5",
        "block": "127.1.0.0/16 | 127.1.0.1 | 127.2.0.0/16 | 127.2.0.1 | 10.0.0.0/8 | 10.1.0.1 | 2001:db8::/32",
        # Variables.
        "own": "$a | $b | $A",
        "usual": """$uri | $uri | $request_uri | $args | $arg_a | $arg_B | $ARG_a | $cookie_a | $cookie_Role | $http_x_a
            | $http_X_B | $http_x_c_d | $http_user_agent | $http_origin | $request_method | $remote_addr | $host | $zone
            | <own> | <own> | <own>""",
        "rare": """$document_uri | $query_string | $is_args | $scheme | $https | $http_host | $server_name | $server_port
            | $server_protocol | $content_type | $realip_remote_addr | $proxy_protocol_addr | $proxy_add_x_forwarded_for
            | $full_x_forwarded_for | $connection_upgrade | $best_http_host | $pass_access_scheme | $pass_port
            | $pass_server_port | $namespace | $ingress_name | $service_name | $service_port | $location_path
            | $literal_dollar | $ssl_protocol | $ssl_cipher | $ssl_server_name | $ssl_client_verify | $ssl_client_s_dn
            | $ssl_client_i_dn | $ssl_client_escaped_cert | $http_cookie | $http_referer | $http_connection
            | $http_upgrade | $http_content_length | $http_transfer_encoding | $http_te | $http_expect | $http_proxy
            | $http_keep_alive | $http_authorization | $http_x_forwarded_for | $http_x_forwarded_proto | $http_x_real_ip
            | $http_x_forwarded_client_cert | $http_x_envoy_a | $http_x_user | $named | $upstream_status""",
        "variable": "<usual> | <usual> | <rare>",
        # The results of these differ between two requests, so no decision may depend on them.
        "volatile": "$request_id | $req_id | $msec | $time_iso8601 | $remote_port",
        "upstream": "$upstream_status | $upstream_http_x_a | $upstream_http_X_User | $upstream_cookie_s",
        "text": "<word> | <variable> | <variable> | <variable>-<word> | <variable> <variable> | <special> | ${a}<word>",
        "request text": "<text> | <text> | <text> | <volatile> | <empty>",
        "response text": "<request text> | <request text> | <upstream>",
        "empty": "",
        # Rewrites.
        "path pattern": r"""^/a | ^/a/(.*) | ^/a(.*)$ | ^/(\w+)/(.*)$ | ^/api/?(.*) | (?i)^/admin | \.(js|css)$ | /b$ | ^/$
            | ^(/[^/]+)/b | /\.(?!well-known) | .*/\.(?!git).* | ^/(?!api)(\w+) | (?<!/a)/(b) | ^/(\w)/\1 | ^/s(/.*)?$
            | ^/static/(?<file>.+) | (.*)/admin(?!/b)""",
        "pattern": r"""<path pattern> | <path pattern> | <word> | ^<word>$ | (a|b) | ^(\w)(\w*) | . | ^$ | bot | GET|HEAD
            | upgrade | ^127\.1\. | (?=.*a=)(?=.*role) | (\d+)""",
        "condition": """<variable> | <own> | $blocked | $binary_remote_addr | <variable> = "<text>" | <usual> != <word>
            | <usual> = <word> | <variable> = "" | $request_method = <method> | $uri = <path> | $kind = bot
            | $uri <match> "<path pattern>" | $request_uri <match> "<path pattern>" | <variable> <match> "<pattern>"
            | <usual> <match> '<pattern>'""",
        "match": "~ | ~ | ~* | ~* | !~ | !~*",
        "path": "/ | /a | /a/b | /b | /api | /api/ | /api/a | /s | /s/a | /x | /static/x.js | /admin | /status/404",
        "new path": "<path> | <path> | /<special> | /b/<special> | /api<special> | /x$uri | /b/$arg_a | /b$request_uri",
        "new query": "<empty> | <empty> | <empty> | ? | ?a=<word> | ?b=<special> | ?$args? | ?$arg_a",
        "url": """https://other.test<new path><new query> | $scheme://$host$request_uri | http://$http_host/b$is_args$args
            | $pass_access_scheme://other.test/""",
        "rewrite": """rewrite "<path pattern>" <new path><new query> <rewrite flag>;
            | rewrite "<path pattern>" <new path><new query> <rewrite flag>;
            | rewrite "<path pattern>" https://other.test<new path><new query> <rewrite flag>;
            | rewrite "^/a(.*)" $1 break;""",
        "rewrite flag": "<empty> | last | last | break | break | redirect | permanent",
        "error": "401 | 403 | 403 | 404 | 404 | 405 | 410 | 500 | 502 | 503",
        "return": """return <error>; | return 403; | return <error> "<text>"; | return 200 "Hello <text>, <filler>";
            | return 200; | return 204; | return <redirect> <url>; | return <redirect> <new path><new query>;
            | return https://other.test$request_uri; | return <closing>;""",
        "closing": "444 | 408 | 201 | 418 | 304",
        "filler": "world | " + "world " * 60,
        "redirect": "301 | 302 | 303 | 307 | 308",
        "set": 'set <own> "<text>"; | set <own> <word>; | set $a "${a}<word>";',
        "statement": "<set> | <set> | <rewrite> | <rewrite> | <return> | <return> | break;",
        # Headers.
        "request header": "X-A | X-B | x-c | X-User | X-Forwarded-For | X-Real-IP | Authorization | Cookie | Accept-Encoding",
        "response header": """X-A | X-A | x-b | X-C | X-C | Set-Cookie | Server | Strict-Transport-Security
            | Access-Control-Allow-Origin | Content-Disposition""",
        # Debian's older module headers-more damages nginx's own records of these three.
        "any header": "<response header> | <response header> | <response header> | Cache-Control | ETag | Last-Modified",
        "type": "text/html | text/plain | text/css | application/json | image/png",
        "always": "<empty> | always",
        "response": """add_header <any header> "<response text>" <always>; | add_header X-D <word> <always>;
            | add_header Content-Type <type>; | more_set_headers "<response header>: <response text>";
            | more_set_headers "X-A: <word>" "X-D: <text>"; | more_set_headers -s "<error> 200" "X-C: <word>";
            | more_set_headers "Content-Type: <type>"; | more_clear_headers <response header>; | more_clear_headers X-*;
            | more_set_headers "Cache-Control: no-store"; | expires <expiry>;""",
        "expiry": "1h | 30d | 0 | -1 | off | epoch | max",
        "access": "allow <block>; | deny <block>; | allow <block>; deny all; | deny <block>; allow all; | deny all;",
        "inner access": "deny all; | allow <block>; deny all; | allow all; | <empty>",
        "page": "<path> | <path> | /b?a=$uri | /x?a=<word> | @one | @one | @two | https://other.test/$arg_a",
        "page status": "<empty> | <empty> | = | = | =200 | =301 | =204",
        "error_page": "error_page <error> <page status> <page>; | error_page 403 404 502 <page status> <page>;",
        "module": "proxy | proxy | proxy | grpc",
        "list": """<response> | <response> | <response> | <response> | <access> | <error_page> | <error_page>
            | <module>_hide_header <any header>; | more_set_input_headers "<request header>: <text>";
            | more_clear_input_headers <request header>; | sub_filter <old text> "<text>";
            | proxy_cookie_flags <cookie> <cookie flags>;""",
        "old text": "hello | WORLD | $arg_a | lo | 'o w'",
        "cookie": "~ | s | T",
        "cookie flags": "secure | httponly samesite=strict | samesite=lax secure | nosecure nohttponly | nosamesite",
        "option": """gzip on; | gzip <switch>; | gzip_types <type> <type>; | gzip_types *; | gzip_min_length <size>;
            | sub_filter_once <switch>; | sub_filter_types <type>; | sub_filter_types *;
            | sub_filter_last_modified <switch>; | default_type <type>; | absolute_redirect <switch>;
            | proxy_intercept_errors on; | <module>_intercept_errors <switch>; | satisfy any; | satisfy all;
            | client_max_body_size <size>; | real_ip_header <address header>; | real_ip_recursive <switch>;
            | <connection>""",
        "connection": """<module>_connect_timeout 50s; | <module>_read_timeout 2m; | <module>_send_timeout 90;
            | <module>_next_upstream off; | <module>_next_upstream_tries 2; | <module>_ssl_name other.test;
            | <module>_ssl_server_name on;""",
        "size": "0 | 10 | 100 | 1k",
        "address header": "X-Real-IP | X-Forwarded-For | X-Client",
        "setting": "<list> | <list> | <option>",
        "outer": """set_real_ip_from <block>; | set_real_ip_from 127.0.0.0/8; | underscores_in_headers <switch>;
            | ignore_invalid_headers <switch>; | large_client_header_buffers 4 <buffer>; | ssl_ciphers HIGH:!aNULL;""",
        "buffer": "4k | 16k",
        "proxy": """<module>_set_header <request header> "<request text>"; | proxy_set_header X-D "<text>";
            | proxy_set_header X-D "<text>"; | proxy_set_header X-A <own>; | proxy_set_header Upgrade $http_upgrade;
            | proxy_redirect <redirection>; | proxy_cookie_path <cookie path>; | proxy_cookie_domain <cookie domain>;
            | auth_request_set <own> <upstream>;""",
        "redirection": r"http://inner/ https://$host/ | http://inner /b | / /a/ | ~*^HTTP://(\w+)/(.*) /$1/$2",
        "cookie path": "/app / | / /b/ | /app/x /<special>",
        "cookie domain": "inner $host | .INNER .other.test | other inner",
        "method": "GET | GET | POST | PUT | OPTIONS | HEAD | DELETE",
        "limit_except": "limit_except <method> { <inner access> } | limit_except GET POST { <inner access> }",
        "server location": r"""/s | /s/a | /b/s | /ap | = /x | = / | = /api/a | ^~ /static | ^~ /a/s | /static/x | ~ \.(js|css)$
            | ~* ^/admin(/.*)? | ~ /\.(?!well-known) | ~ ^/s/(\w+) | ~* .*/\.(?!well-known).*""",
        "inner pattern": r"~ /admin | ~* \.(js|css)$ | ~ /b/(.*)",
        "inner prefix": "/admin | = /x | ^~ /static | /static/x",
        "inner body": "deny all; | <return> | <return> <response> | <inner access> <response> | <option> <return>",
        "auth snippet": """proxy_set_header X-Key "<text>"; | proxy_set_header X-Key $http_x_a;
            | if ($http_user_agent ~ Friend) { return 200; } | if ($cookie_a) { return <error>; } | set <own> <word>;""",
        # Requests.
        "segment": """a | a | b | b | api | s | admin | ADMIN | x.js | x.css | x.json | x.png | .git | a%20b | a+b | %61 | a%3Fb
            | a%25 | %C3%BC | a%2Fb | a;b=c | . | .. | <empty> | 1""",
        "action": """status/<error> | status/<error> | status/204 | status/302 | accel<path> | short | coded | fail
            | large/5000""",
        "tail": "<empty> | <empty> | /<segment> | /<segment> | /<segment>/<segment> | /<action> | /<action> | <segment> | /",
        "argument": "a=<word> | a=<word> | A=<word> | b=<word> | a | a= | ba=1 | a=x%20y | b=/admin | a=../b",
        "query": "<empty> | <empty> | ?<argument> | ?<argument>&<argument> | ?",
        "pair": "a=<word> | A=<word> | role=<word> | role = <word> | a | ba=1 | session=good | session=bad | session=odd",
        "address": "10.1.0.1 | 10.2.0.1 | 127.2.0.1 | 192.0.2.1 | 2001:db8::1 | 10.1.0.1:81 | junk",
        "header": """X-A: <word> | X-A: good | X-B: <word> | X-B: aBot | X-B: v12 | X-B: <address> | X_C_D: <word> | X-C-D: <word>
            | X.E: 1 | X-User: forged | Cookie: <pair> | Cookie: <pair>; <pair> | Cookie: <pair>,<pair>;<pair>
            | Cookie: session=good; <pair> | Cookie: session=good | User-Agent: <agent> | User_Agent: <agent>
            | Referer: https://spam.test/ | Origin: <origin> | Origin: <origin> | Accept-Encoding: <codings>
            | Accept-Encoding: gzip | Accept: text/html | X-Forwarded-For: <address> | X-Real-IP: <address>
            | X-Forwarded-For: <address>, <address> | X-Client: <address> | X-Forwarded-Proto: https
            | X-Forwarded-Host: outer.test | X-Forwarded-Port: 8443 | X-Request-ID: order-1 | Content-Type: <type>
            | Authorization: Basic YW5uOnNlY3JldA== | Authorization: Basic YW5uOnNlY3JldA== | Authorization: Basic YTpi
            | Cache-Control: no-transform | <unusual header>""",
        "unusual header": """Connection: keep-alive | Connection: X-A | Upgrade: websocket | Connection: Upgrade | TE: gzip
            | Keep-Alive: 5 | Proxy: a | X-Envoy-A: 1 | X-Forwarded-Client-Cert: a | Forwarded: for=a""",
        "agent": "aBot | Friend | curl/8 | exact",
        "origin": "https://one.test | https://a.two.test | https://evil.test",
        "codings": "gzip, br | GZIP;q=0.5 | gzip;q=0 | * | identity | deflate, gzip",
    }.items()
}
LOOKUPS = r"""
geo $zone { default outside; 127.1.0.0/16 a; 127.0.0.0/8 b; 10.0.0.0/8 1; }
geo $http_x_b $named { default none; 10.0.0.0/8 private; 2001:db8::/32 six; }
map $http_x_b $Kind { default $arg_a; ~*bot bot; ADMIN text; "" empty; ~^v(\d+) version$1; }
map $zone:$cookie_a $blocked { a:1 1; b:admin 1; }
"""
DECLARATIONS = "location = /declarations { set $a 1; set $b 1; }"
"""All sites can read these variables before they set them."""

# Each entry is some values that belong together. The number is its weight.
ANNOTATIONS = (
    (5, {"auth-url": f"{LOGIN}/check<login query>"}),
    (3, {"auth-type": "basic", "auth-secret": "users", "auth-secret-type": "auth-file", "auth-realm": "The <word>"}),
    (2, {"allowlist-source-range": "<block>,<block>"}),
    (1, {"whitelist-source-range": "<block>, 127.1.0.0/16"}),
    (2, {"denylist-source-range": "<block>"}),
    (3, {"satisfy": "any"}),
    (1, {"satisfy": "all"}),
    (2, {"enable-cors": "true"}),
    (2, {"enable-cors": "true", "cors-allow-origin": "https://one.test, https://*.two.test", "cors-max-age": "5"}),
    (1, {"enable-cors": "true", "cors-allow-credentials": "<flag>", "cors-allow-methods": "GET, PUT"}),
    (1, {"enable-cors": "<flag>", "cors-allow-headers": "X-A,X-B", "cors-expose-headers": "X-C"}),
    (1, {"permanent-redirect": "https://other.test<new path>", "permanent-redirect-code": "<redirect>"}),
    (1, {"temporal-redirect": "https://other.test$request_uri", "temporal-redirect-code": "<redirect>"}),
    (1, {"force-ssl-redirect": "true", "preserve-trailing-slash": "<flag>"}),
    (1, {"ssl-redirect": "false"}),
    (1, {"relative-redirects": "true"}),
    (2, {"app-root": "/a"}),
    (2, {"upstream-vhost": "<vhost>"}),
    (3, {"custom-http-errors": "404,<error>"}),
    (1, {"custom-http-errors": "403,<error>", "default-backend": "pages", "disable-proxy-intercept-errors": "<flag>"}),
    (1, {"custom-headers": "default/response-headers"}),
    (2, {"proxy-body-size": "<size>", "proxy-request-buffering": "on"}),
    (1, {"proxy-buffer-size": "16k"}),
    (1, {"proxy-redirect-from": "http://inner/", "proxy-redirect-to": "/<word>/"}),
    (1, {"proxy-cookie-path": "<cookie path>", "proxy-cookie-domain": "<cookie domain>"}),
    (1, {"limit-rpm": "1", "limit-burst-multiplier": "3", "limit-allowlist": "<block>"}),
    (1, {"limit-rps": "1000", "limit-connections": "100", "limit-whitelist": "<block>"}),
    (1, {"enable-global-auth": "false"}),
    (2, {"backend-protocol": "GRPC"}),
    (1, {"proxy-connect-timeout": "50", "proxy-read-timeout": "90", "proxy-send-timeout": "90"}),
    (1, {"proxy-next-upstream": "off", "proxy-next-upstream-tries": "2", "proxy-http-version": "1.1"}),
    (1, {"load-balance": "ewma", "upstream-hash-by": "$binary_remote_addr"}),
)
LOGIN_ANNOTATIONS = (
    (3, {"auth-response-headers": "X-User,X-A"}),
    (2, {"auth-signin": "https://$host/start"}),
    (1, {"auth-signin": "https://login.test/?a=b", "auth-signin-redirect-param": "next"}),
    (1, {"auth-signin": "https://login.test/?rd=$escaped_request_uri"}),
    (2, {"auth-snippet": "<auth snippet> <auth snippet>"}),
    (1, {"auth-method": "POST", "auth-request-redirect": "https://$host/back"}),
    (1, {"auth-always-set-cookie": "true"}),
    (1, {"auth-proxy-set-headers": "default/request-headers"}),
)
CERTIFICATE_ANNOTATIONS = (
    (2, {"auth-tls-verify-client": "optional"}),
    (1, {"auth-tls-pass-certificate-to-upstream": "true", "auth-tls-verify-depth": "2"}),
    (1, {"auth-tls-match-cn": "CN=(ann|<word>)"}),
    (1, {"auth-tls-match-cn": "CN=bob"}),
    (1, {"auth-tls-error-page": "https://other.test/help"}),
)
SETTINGS = (
    (4, {"use-gzip": "true"}),
    (1, {"use-gzip": "true", "gzip-types": "<type> <type>", "gzip-min-length": "10"}),
    (2, {"use-forwarded-headers": "true", "compute-full-forwarded-for": "<flag>"}),
    (2, {"enable-real-ip": "true", "proxy-real-ip-cidr": "127.1.0.0/16,<block>"}),
    (1, {"enable-real-ip": "true", "forwarded-for-header": "<address header>"}),
    (3, {"enable-underscores-in-headers": "true"}),
    (1, {"ignore-invalid-headers": "false"}),
    (1, {"large-client-header-buffers": "4 <buffer>"}),
    (2, {"add-headers": "default/response-headers"}),
    (2, {"proxy-set-headers": "default/request-headers"}),
    (2, {"hide-headers": "X-A,ETag"}),
    (1, {"block-cidrs": "127.2.0.1,10.2.0.0/16"}),
    (1, {"block-user-agents": "~*bot,Exact", "block-referers": "~spam"}),
    (1, {"whitelist-source-range": "127.1.0.0/16,10.0.0.0/8"}),
    (1, {"denylist-source-range": "127.2.0.1"}),
    (2, {"custom-http-errors": "<error>,503"}),
    (1, {"custom-http-errors": "404", "disable-proxy-intercept-errors": "true"}),
    (1, {"global-auth-url": f"{LOGIN}/check", "global-auth-response-headers": "X-User", "no-auth-locations": "/a"}),
    (1, {"hsts-max-age": "5", "hsts-preload": "<flag>", "hsts-include-subdomains": "<flag>", "hsts": "<flag>"}),
    (1, {"http-redirect-code": "301", "no-tls-redirect-locations": "/api"}),
    (1, {"relative-redirects": "true"}),
    (1, {"proxy-body-size": "100"}),
    (1, {"generate-request-id": "false", "proxy-add-original-uri-header": "true"}),
    (1, {"limit-req-status-code": "429"}),
)
GRAMMAR |= {
    "login query": _split("<empty> | <empty> | ?a=$ingress_name | ?a=$arg_a&b=$request_uri | ?a=$uri"),
    "vhost": _split("inner | $service_name.$namespace | $host"),
}
_PATHS = _split("/a | /a/b | /api | /b/ | =/b | =/a | =/api/ | ~/static | /admin | /.well-known/acme-challenge")
_REGEX_PATHS = _split(r"~/api(/|$)(.*) | ~/a/(.*) | ~/b/((?!admin).*) | ~/(a|b)/b | ~/ap.* | ~/.*\.(js|css)$ | /s")
_REPEATABLE = re.compile(
    r"add_header|more_.*|allow|deny|error_page|\w+_(?:set|hide)_header|proxy_(?:cookie_.*|redirect)|set.*|\w+_types"
    r"|if|rewrite|return|break|location|auth_request_set|sub_filter"
)


class _Generator:
    def __init__(self, seed: str, special: str) -> None:
        self.random = random.Random(seed)
        self._grammar = GRAMMAR | {"special": _split(special)}

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def expand(self, text: str) -> str:
        def choose(symbol: re.Match[str]) -> str:
            return self.expand(self.random.choice(self._grammar[symbol[1]]))

        return re.sub(r"(?<!\(\?)<([a-z_ ]+)>", choose, text)

    def values(self, table, most: int) -> dict[str, str]:
        weights, entries = zip(*table, strict=True)
        chosen = self.random.choices(entries, weights, k=self.random.randint(0, most))
        return {name: self.expand(value) for each in chosen for name, value in each.items()}

    def block(self, kinds: str, most: int, *more: str) -> str:
        """Directives of these kinds. nginx refuses a second directive with one value."""
        texts = [self.directive(each) for each in self.random.choices(kinds.split(), k=self.random.randint(0, most))]
        texts += more
        self.random.shuffle(texts)
        unique = {}
        for index, text in enumerate(filter(None, texts)):
            name = re.split(r"[ ;]", text)[0]
            unique[index if _REPEATABLE.fullmatch(name) else name] = text
        return "\n".join(unique.values())

    def directive(self, kind: str) -> str:
        if kind == "server-if":
            return f"if ({self.expand('<condition>')}) {{ {self.block('set', 1, self.expand('<statement>'))} }}"
        if kind == "if":
            return f"if ({self.expand('<condition>')}) {{ {self.block('statement response', 3)} }}"
        return self.expand(f"<{kind}>")

    def inner_locations(self, *kinds: str) -> Iterator[str]:
        for head in dict.fromkeys(self.expand(self.random.choice(kinds)) for _ in range(self.random.randint(1, 2))):
            yield f"location {head} {{ {self.expand('<inner body>')} }}"

    def server_snippet(self) -> str:
        heads = dict.fromkeys(self.expand("<server location>") for _ in range(self.random.randint(0, 3)))
        locations = []
        for head in heads:
            more = [self.expand(self.random.choice(("<return>", "<return>", "<rewrite>", "<access>")))]
            more += ["internal;"] if self.chance(0.15) else []
            more += [self.expand("<limit_except>")] if self.chance(0.03) else []
            more += self.inner_locations("<inner pattern>") if head[0] != "=" and self.chance(0.03) else ()
            locations.append(f"location {head} {{ {self.block('if set setting setting', 3, *more)} }}")
        return self.block("server-if server-if set rewrite setting setting setting outer", 5, *locations)

    def named_locations(self, text: str) -> str:
        """The locations to which the error pages in a text refer."""
        bodies = ("<return>", "<return>", "rewrite ^ <new path> last;", "<empty>")
        return "".join(
            f"\nlocation {name} {{ {self.block('if response option', 2, self.expand(self.random.choice(bodies)))} }}"
            for name in sorted(set(re.findall(r"@\w+", text)))
        )

    def ingress(self, paths: tuple[str, ...], *, is_regex_host: bool) -> Ingress:
        annotations = self.values(ANNOTATIONS, 3)
        if "auth-url" in annotations:
            annotations |= self.values(LOGIN_ANNOTATIONS, 3)
        if set(paths) & set(_REGEX_PATHS):
            target = {"rewrite-target": self.expand("<new path><new query>"), "x-forwarded-prefix": "/p/$1"}
            annotations |= (
                target if target["rewrite-target"] not in paths and self.chance(0.5) else {"use-regex": "true"}
            )
        more = [self.expand("<limit_except>")] if self.chance(0.06) else []
        if (paths == ("/",) or is_regex_host) and self.chance(0.12):
            more += self.inner_locations("<inner pattern>", "<inner pattern>" if is_regex_host else "<inner prefix>")
        snippet = self.block("if if set rewrite setting setting setting proxy proxy", 7, *more)
        if "satisfy" in annotations or "relative-redirects" in annotations:
            snippet = re.sub(r"(?:satisfy|absolute_redirect) \w+;", "", snippet)
        annotations["configuration-snippet"] = snippet
        return Ingress(annotations, paths, self.random.choice(("web", "api")))

    def site(self, name: str, settings: dict[str, str]) -> Site:
        paths = self.random.sample(_PATHS, self.random.randint(0, 2))
        if is_regex_host := self.chance(0.3):
            paths += self.random.sample(_REGEX_PATHS, self.random.randint(1, 2))
        paths += ["/"] if not paths or self.chance(0.85) else []
        self.random.shuffle(paths)
        cuts = sorted({0, len(paths), *self.random.choices(range(len(paths)), k=3)})
        ingresses = [
            self.ingress(tuple(paths[start:end]), is_regex_host=is_regex_host) for start, end in pairwise(cuts)
        ]
        server = self.server_snippet() if self.chance(0.7) else ""
        owner = self.random.choice(ingresses).annotations
        owner["server-snippet"] = server + self.named_locations(server + repr(ingresses) + repr(settings))
        tls = self.chance(0.08)
        if has_clients := tls and self.chance(0.4):
            owner |= {"auth-tls-secret": "default/site", **self.values(CERTIFICATE_ANNOTATIONS, 2)}
        starts = [*(re.match(r"[=~]?([/\w.-]*)", each)[1] for each in paths), "<path>", "<path>"]
        # In nginx, a line break in a header or in the path for the backend breaks the message.
        has_text = re.search(r"\$(?:\d|\w*uri\b)(?! (?:!?~|=))", repr((ingresses, settings)))
        requests = (
            self.request(starts, tls=has_clients or (tls and self.chance(0.7)), line_breaks=not has_text)
            for _ in range(REQUESTS)
        )
        return Site(name, tuple(ingresses), tuple(requests), tls)

    def request(self, starts: list[str], *, tls: bool, line_breaks: bool) -> Request:
        path = self.expand(self.random.choice(starts).removesuffix("/") + "<tail>")
        path = (path if path.startswith("/") else f"/{path}") + "%0A" * (line_breaks and self.chance(0.1))
        path += self.random.choice(("%00", "%z", "%4")) if self.chance(0.005) else ""
        query = self.expand("<query>")
        # nginx 1.23 began to join the lines of one name, and the tests may have an older version.
        lines = (self.expand("<header>") for _ in range(self.random.randint(0, 6)))
        headers = {line.partition(":")[0].replace("_", "-"): line for line in lines}
        if self.chance(0.06):
            long = "l" * self.random.choice((700, 1000, 3000, 4090, 7000, 9000))
            place = self.random.randrange(3)
            path += f"/{long}" * (place == 0)
            query = f"?state={long}&a=1" if place == 1 else query
            headers |= {"Cookie": f"Cookie: long={long}; session=good"} if place == 2 else {}
        method = "TRACE" if self.chance(0.005) else self.expand(self.random.choice(("GET", "<method>")))
        body = b"b" * self.random.choice((0, 5, 50, 500)) if method in ("POST", "PUT") else b""
        if body and self.chance(0.2):
            headers["length"], body = "Transfer-Encoding: chunked", b"5\r\nbbbbb\r\n0\r\n\r\n"
        elif body:
            headers["length"] = f"Content-Length: {len(body)}"
        source = CLIENT if self.chance(0.75) else self.random.choice(("127.1.0.2", "127.2.0.1"))
        return Request(method, path + query, tuple(headers.values()), body, source, tls, tls and self.chance(0.7))


def generate(seed: int) -> Cluster:
    """The cluster for a seed."""
    generator = _Generator(str(seed), "<word>")
    settings = generator.values(SETTINGS, 4) | {
        "allow-snippet-annotations": "true",
        "global-allowed-response-headers": "X-B,X-Scheme",
        "http-snippet": LOOKUPS,
        "server-snippet": DECLARATIONS,
    }
    # The blocks of the other two snippets also have the directives of an Ingress, so only lists are possible there.
    for name, kinds in {"http": "setting setting outer", "server": "set list", "location": "set if proxy list"}.items():
        text = generator.block(kinds, 3) if generator.chance(0.3) else ""
        text = text if name == "http" else re.sub(r"expires \S+;", "", text)
        settings[f"{name}-snippet"] = settings.get(f"{name}-snippet", "") + text.replace("deny all;", "")
    sites = []
    for index in range(SITES):
        # nginx computes the length of a text first. If a map then changes the groups, it writes wrong bytes.
        special = "$1 | $1 | $2" if index % 5 else "$kind"
        sites.append(_Generator(f"{seed}/{index}", special).site(f"s{index}", settings))
    return Cluster(settings, tuple(sites), has_default_backend=generator.chance(0.7))
