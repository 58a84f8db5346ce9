"""Writes the configuration of nginx for a cluster, in the order of the controller's template.

It shares no code with meshd. Where the controller would refuse an Ingress because a snippet repeats a directive of the
template, the snippet has priority. Upstreams replace the Lua balancer. The lines with the comment "Unlike" are the
differences that docs/reference/ingress-nginx.md lists.

Source: ``nginx.tmpl``, ``template.go``, ``location.go`` and ``lua_ingress.lua`` of ingress-nginx 1.15.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator, Mapping
from pathlib import Path

import attrs

from tests.features.nginx.interop.sites import HEADER_MAPS, LOGIN, Cluster, Ingress, Site
from tests.support.servers.web import LOOPBACK

MODULES = ("ndk_http_module", "ngx_http_headers_more_filter_module", "ngx_http_lua_module")
_ACME = "/.well-known/acme-challenge"
_TYPES = "application/javascript application/json text/css text/plain"
_LUA = """
init_by_lua_block {
  function rewrite()
    local var = ngx.var
    local trusted = function(name) return %(trusts)s and var["http_x_forwarded_" .. name] end
    var.pass_access_scheme = trusted("proto") or var.scheme
    var.best_http_host = trusted("host") or var.http_host
    var.pass_server_port = trusted("port") or var.usual_port
    var.pass_port = var.pass_server_port
    if var.https_only == "true" and var.pass_access_scheme == "http" then
      local target = var.keeps_slash == "true" and var.request_uri or var.request_uri:gsub("/$", "")
      return ngx.redirect("https://" .. var.best_http_host .. target, %(status)s)
    end
  end
  function hsts()
    if %(has_hsts)s and ngx.var.scheme == "https" then ngx.header["Strict-Transport-Security"] = "%(hsts)s" end
  end
}
"""
_HTTP = """
include /etc/nginx/mime.types; port_in_redirect off; server_tokens off; more_clear_headers Server; root %(home)s/missing;
uninitialized_variable_warn off; log_not_found off; keepalive_requests 100000; proxy_http_version 1.1;
proxy_headers_hash_bucket_size 128; variables_hash_bucket_size 256; server_names_hash_bucket_size 128;
map $scheme $usual_port { http 80; https 443; } geo $literal_dollar { default "$"; }
map $http_upgrade $connection_upgrade { default upgrade; "" ""; }
map $http_x_request_id $req_id { default $http_x_request_id; "" %(new_id)s; }
map $http_x_forwarded_for $full_x_forwarded_for {
  default "$http_x_forwarded_for, $realip_remote_addr"; "" $realip_remote_addr;
}
map $best_http_host $page_host { default $best_http_host; "" $http_host; }
server { %(listen)s location / { set $escaped_request_uri ""; set $auth_cookie ""; return 404; } }
"""


@attrs.frozen
class _Location:
    ingress: Ingress
    path: str
    """The path of the Ingress."""
    text: str
    kind: str
    service: str

    @property
    def rewrites(self) -> bool:
        return self.ingress.annotations.get("rewrite-target", self.path) != self.path

    @property
    def is_regex(self) -> bool:
        return self.rewrites or self.ingress.annotations.get("use-regex") == "true"


def _items(text: str) -> list[str]:
    return [each.strip() for each in text.split(",") if each.strip()]


def _defaults(snippet: str, **directives: object) -> Iterator[str]:
    """The directives with one value that a snippet does not have in its outermost block."""
    while (outer := re.sub(r"\{[^{}]*\}", ";", snippet)) != snippet:
        snippet = outer
    return (f"{name} {value};" for name, value in directives.items() if not re.search(rf"\b{name} ", snippet))


def _header_map(reference: str) -> list[tuple[str, str]]:
    return sorted(HEADER_MAPS[reference.partition("/")[2]].items()) if reference else []


class Template:
    """``ports`` has the port of each service, and those of the listeners ``http`` and ``https``."""

    def __init__(self, cluster: Cluster, home: Path, ports: Mapping[str, int]) -> None:
        self._cluster = cluster
        self._settings = cluster.settings
        self._home = home
        self._ports = ports
        self._default_backend = "errors" if cluster.has_default_backend else "nothing"
        self._listen = f"listen {LOOPBACK}:{ports['http']};"
        certificate = f"ssl_certificate {home}/site.pem; ssl_certificate_key {home}/site.pem;"
        self._listen_with_tls = f"{self._listen} listen {LOOPBACK}:{ports['https']} ssl; {certificate}"
        appends = self._is_on("use-forwarded-headers") and self._is_on("compute-full-forwarded-for")
        self._forwarded_for = "$full_x_forwarded_for" if appends else "$remote_addr"

    def _is_on(self, key: str, default: str = "false") -> bool:
        return self._settings.get(key, default) == "true"

    def render(self) -> str:
        """The content of the block ``http``."""
        lines = (*self._http(), *(line for site in self._cluster.sites for line in self._server(site)))
        # The listeners of the test have other ports.
        return "\n".join(lines).replace("$server_port", "$usual_port")

    def _http(self) -> Iterator[str]:
        get, is_on, snippet = self._settings.get, self._is_on, self._settings.get("http-snippet", "")
        hsts = f"max-age={get('hsts-max-age', 31536000)}"
        hsts += "; includeSubDomains" * is_on("hsts-include-subdomains", "true") + "; preload" * is_on("hsts-preload")
        yield _LUA % {
            "trusts": get("use-forwarded-headers", "false"),
            "status": get("http-redirect-code", 308),
            "has_hsts": get("hsts", "true"),
            "hsts": hsts,
        }
        new_id = "$request_id" if is_on("generate-request-id", "true") else '""'
        yield _HTTP % {"home": self._home, "listen": self._listen_with_tls, "new_id": new_id}
        for name in self._ports.keys() - {"http", "https"}:
            yield f"upstream {name} {{ server {LOOPBACK}:{self._ports[name]} max_fails=0; keepalive 4; }}"
        yield from _defaults(
            snippet,
            default_type="text/html",
            large_client_header_buffers=get("large-client-header-buffers", "4 8k"),
            underscores_in_headers="on" if is_on("enable-underscores-in-headers") else "off",
            ignore_invalid_headers="on" if is_on("ignore-invalid-headers", "true") else "off",
            absolute_redirect="off" if is_on("relative-redirects") else "on",
            limit_req_status=get("limit-req-status-code", 503),
        )
        if is_on("use-forwarded-headers") or is_on("enable-real-ip"):
            header = get("forwarded-for-header", "X-Forwarded-For")
            yield from _defaults(snippet, real_ip_header=header, real_ip_recursive="on")
            yield from (f"set_real_ip_from {each};" for each in _items(get("proxy-real-ip-cidr", "0.0.0.0/0")))
        if is_on("use-gzip"):
            yield from _defaults(snippet, gzip="on", gzip_min_length=get("gzip-min-length", 256), gzip_vary="on")
            yield f"gzip_types {get('gzip-types', _TYPES)};"
        yield from (f'more_set_headers "{name}: {value}";' for name, value in _header_map(get("add-headers")))
        if get("custom-http-errors") and not is_on("disable-proxy-intercept-errors"):
            yield from _defaults(snippet, proxy_intercept_errors="on")
        for status in _items(get("custom-http-errors", "")):
            yield f"error_page {status} = @custom_{self._default_backend}_{status};"
        yield from (f"proxy_hide_header {each};" for each in _items(get("hide-headers", "")))
        yield snippet
        yield from (f"deny {each};" for each in _items(get("block-cidrs", "")))
        for key, name in (("block-user-agents", "user_agent"), ("block-referers", "referer")):
            yield f"map $http_{name} $block_{name} {{ {''.join(f'{each} 1;' for each in _items(get(key, '')))} }}"

    def _server(self, site: Site) -> Iterator[str]:
        def first(name: str) -> Mapping[str, str]:
            return next((each.annotations for each in site.ingresses if each.annotations.get(name)), {})

        for ingress in site.ingresses:
            yield from self._zones(site.name_of(ingress).replace("-", "_"), ingress.annotations)
        yield f"server {{ server_name {site.host}; {self._listen_with_tls if site.tls else self._listen}"
        for key, name in (("block-user-agents", "user_agent"), ("block-referers", "referer")):
            yield f"if ($block_{name}) {{ return 403; }}" if key in self._settings else ""
        if clients := first("auth-tls-secret"):
            if subject := clients.get("auth-tls-match-cn"):
                yield f'if ($ssl_client_s_dn !~ "{subject}") {{ return 403 "client certificate unauthorized"; }}'
            mode = clients.get("auth-tls-verify-client", "on")
            yield f"ssl_client_certificate {self._home}/ca.pem; ssl_verify_client {mode};"
            yield f"error_page 495 496 = {page};" if (page := clients.get("auth-tls-error-page")) else ""
        yield first("server-snippet").get("server-snippet", "")
        locations = self._locations(site)
        is_regex = any(each.is_regex for each in locations)
        pages = {(self._default_backend, each) for each in _items(self._settings.get("custom-http-errors", ""))}
        for location in locations:
            annotations = location.ingress.annotations
            service = annotations.get("default-backend", self._default_backend)
            pages |= {(service, each) for each in _items(annotations.get("custom-http-errors", ""))}
            if root := annotations.get("app-root"):
                yield f"if ($uri = /) {{ return 302 $scheme://$http_host{root}; }}"
            yield from self._location(site, location, clients, is_regex=is_regex)
        yield self._settings.get("server-snippet", "")
        yield from (self._error_location(*each) for each in sorted(pages))
        yield "}"

    def _locations(self, site: Site) -> list[_Location]:
        given = [
            _Location(each, path.lstrip("=~"), path.lstrip("=~"), "Exact" if path[0] == "=" else "Prefix", each.service)
            for each in site.ingresses
            for path in each.paths
        ]
        if not any(each.path == "/" and each.kind == "Prefix" for each in given):
            given.append(_Location(site.ingresses[0], "/", "/", "Prefix", ""))
        exact, found = {each.path for each in given if each.kind == "Exact"}, []
        for each in sorted(given, key=lambda each: (len(each.path), each.path), reverse=True):
            if each.path == "/" or each.kind == "Exact" or each.is_regex:
                found.append(each)
                continue
            found.append(attrs.evolve(each, text=each.path.removesuffix("/") + "/"))
            found += [] if each.path in exact else [attrs.evolve(each, kind="Exact")]
        return found

    def _zones(self, name: str, annotations: Mapping[str, str]) -> Iterator[str]:
        if "limit-rpm" in annotations or "limit-rps" in annotations:
            exempt = annotations.get("limit-allowlist", annotations.get("limit-whitelist", ""))
            yield f"geo $remote_addr $exempt_{name} {{ default 0; {''.join(f'{each} 1;' for each in _items(exempt))} }}"
            yield f'map $exempt_{name} $limit_{name} {{ 0 $binary_remote_addr; 1 ""; }}'
        for unit in "sm":
            if rate := annotations.get(f"limit-rp{unit}"):
                yield f"limit_req_zone $limit_{name} zone={name}_{unit}:64k rate={rate}r/{unit};"

    def _error_location(self, service: str, status: str) -> str:
        # Unlike the controller, meshd always sends a Host header, and never the header Proxy.
        return f"""location @custom_{service}_{status} {{
            internal; proxy_intercept_errors off; proxy_set_header X-Code {status}; proxy_set_header X-Format $http_accept;
            proxy_set_header X-Original-URI $request_uri; proxy_set_header X-Namespace $namespace;
            proxy_set_header X-Ingress-Name $ingress_name; proxy_set_header X-Service-Name $service_name;
            proxy_set_header X-Service-Port $service_port; proxy_set_header X-Request-ID $req_id;
            proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header Host $page_host; proxy_set_header Proxy "";
            proxy_set_header Connection ""; rewrite (.*) / break; proxy_pass http://{service};
        }}"""

    def _location(
        self, site: Site, location: _Location, clients: Mapping[str, str], *, is_regex: bool
    ) -> Iterator[str]:
        own, settings = location.ingress.annotations, self._settings
        get = (settings | own).get
        login = {name: value for name, value in own.items() if name.startswith("auth-")}
        if "auth-url" not in own and own.get("enable-global-auth") != "false":
            login |= {key.removeprefix("global-"): value for key, value in settings.items() if "global-auth" in key}
        name = base64.urlsafe_b64encode(location.text.encode()).decode().rstrip("=") + f"-{location.kind}"
        if "auth-url" in login:
            yield from self._login_locations(name, login, own, clients)
        text = location.text.replace("\\", "\\\\")
        yield f'location ~* "^{text}" {{' if is_regex else f'location {"=" * (location.kind == "Exact")} "{text}" {{'
        https_only = get("force-ssl-redirect") == "true" or (site.tls and get("ssl-redirect") != "false")
        https_only &= not location.text.startswith(tuple(_items(get("no-tls-redirect-locations", _ACME))))
        yield f"""
            set $namespace default; set $ingress_name {site.name_of(location.ingress)};
            set $service_name "{location.service}"; set $service_port "{9080 if location.service else ""}";
            set $location_path "{location.path.replace("$", "${literal_dollar}")}";
            set $https_only {str(https_only).lower()}; set $keeps_slash {get("preserve-trailing-slash", "false")};
            rewrite_by_lua_block {{ rewrite() }} header_filter_by_lua_block {{ hsts() }}
            set $pass_access_scheme $scheme; set $pass_server_port $server_port; set $best_http_host $http_host;
            set $pass_port $pass_server_port;"""
        yield from (f"deny {each};" for each in _items(get("denylist-source-range", "")))
        if allowed := get("allowlist-source-range", get("whitelist-source-range")):
            yield from (*(f"allow {each};" for each in _items(allowed)), "deny all;")
        yield from _cors(own)
        module = "grpc" if own.get("backend-protocol") == "GRPC" and location.service else "proxy"
        if not location.text.startswith(tuple(_items(get("no-auth-locations", _ACME)))):
            yield from self._login(name, login, module)
        elif "auth-url" in login:
            # Unlike the controller, meshd removes the authorizer's headers from the requests that it does not check.
            yield from (f'{module}_set_header {each} "";' for each in _items(login.get("auth-response-headers", "")))
        for unit in "sm":
            if rate := own.get(f"limit-rp{unit}"):
                zone, burst = site.name_of(location.ingress).replace("-", "_"), get("limit-burst-multiplier", 5)
                yield f"limit_req zone={zone}_{unit} burst={int(rate) * int(burst)} nodelay;"
        yield from (f'{module}_set_header {key} "{value}";' for key, value in self._headers(own, clients))
        yield from self._snippets(location, module)
        yield "}"

    def _snippets(self, location: _Location, module: str) -> Iterator[str]:
        """The second half of a location."""
        own = location.ingress.annotations
        get = (self._settings | own).get
        snippet = own.get("configuration-snippet", "") + "\n" + self._settings.get("location-snippet", "")
        size = get("proxy-buffer-size", "4k")
        yield f"proxy_buffering off; proxy_buffer_size {size}; proxy_buffers 4 {size}; grpc_buffer_size 80k;"
        yield from _defaults(snippet, client_max_body_size=get("proxy-body-size", "1m"))
        for name in ("domain", "path"):
            value = get(f"proxy-cookie-{name}")
            yield from (
                [f"proxy_cookie_{name} {value};"] if value else _defaults(snippet, **{f"proxy_cookie_{name}": "off"})
            )
        yield snippet
        for name, value in _header_map(own.get("custom-headers")):
            yield f'more_set_headers "{name}: {value.replace("$", "${literal_dollar}")}";'
        yield f"satisfy {own['satisfy']};" if "satisfy" in own else ""
        yield "absolute_redirect off;" if own.get("relative-redirects") == "true" else ""
        if own.get("custom-http-errors") and own.get("disable-proxy-intercept-errors") != "true":
            yield from _defaults(snippet, proxy_intercept_errors="on")
        for status in _items(own.get("custom-http-errors", "")):
            yield f"error_page {status} = @custom_{own.get('default-backend', self._default_backend)}_{status};"
        for kind, status in (("temporal", 302), ("permanent", 301)):
            if url := own.get(f"{kind}-redirect"):
                yield f"return {own.get(f'{kind}-redirect-code', status)} {url};"
        if location.rewrites:
            yield f'rewrite "(?i){location.path}" {own["rewrite-target"]} break;'
            yield f'{module}_set_header X-Forwarded-Prefix "{own.get("x-forwarded-prefix", "")}";'
        yield (
            f"grpc_pass {LOOPBACK}:{self._ports.get(location.service)};"
            if module == "grpc"
            else f"proxy_pass http://{location.service or self._default_backend};"
        )
        old, new = get("proxy-redirect-from"), get("proxy-redirect-to")
        yield from [f"proxy_redirect {old} {new};"] if old else _defaults(snippet, proxy_redirect="off")

    def _headers(self, own: Mapping[str, str], clients: Mapping[str, str]) -> Iterator[tuple[str, str]]:
        original = self._settings.get("forwarded-for-header", "X-Forwarded-For").lower().replace("-", "_")
        yield from {
            "Host": own.get("upstream-vhost", "$best_http_host"),
            **_certificate_headers(clients),
            "Upgrade": "$http_upgrade",
            "Connection": "$connection_upgrade",
            "X-Request-ID": "$req_id",
            "X-Real-IP": "$remote_addr",
            "X-Forwarded-For": self._forwarded_for,
            "X-Forwarded-Host": "$best_http_host",
            "X-Forwarded-Port": "$pass_port",
            **dict.fromkeys(("X-Forwarded-Proto", "X-Forwarded-Scheme", "X-Scheme"), "$pass_access_scheme"),
            **({"X-Original-URI": "$request_uri"} if self._is_on("proxy-add-original-uri-header") else {}),
            "X-Original-Forwarded-For": f"$http_{original}",
            "X-Original-Forwarded-Host": "$http_x_forwarded_host",
            "Proxy": "",
        }.items()
        yield from _header_map(self._settings.get("proxy-set-headers"))

    def _login_locations(
        self, name: str, login: Mapping[str, str], own: Mapping[str, str], clients: Mapping[str, str]
    ) -> Iterator[str]:
        headers = {
            **dict.fromkeys(("Content-Length", "X-Forwarded-Proto", "Connection"), ""),
            "X-Request-ID": "$req_id",
            "Host": LOGIN.split("/")[2].partition(":")[0],
            "X-Original-URL": "$scheme://$http_host$request_uri",
            "X-Original-Method": "$request_method",
            "X-Sent-From": "nginx-ingress-controller",
            "X-Real-IP": "$remote_addr",
            "X-Forwarded-For": self._forwarded_for,
            "X-Auth-Request-Redirect": login.get("auth-request-redirect", "$request_uri"),
            **_certificate_headers(clients),
            # Unlike the controller, meshd never passes the client's values of these.
            "X-Original-URI": "$request_uri",
            "X-Scheme": "$pass_access_scheme",
            "Proxy": "",
        }
        yield f"location = /_external-auth-{name} {{ internal; proxy_intercept_errors off; proxy_pass_request_body off;"
        yield f"client_max_body_size 0; proxy_method {login.get('auth-method', 'GET')};"
        for key, value in (*headers.items(), *_header_map(login.get("auth-proxy-set-headers"))):
            yield f'proxy_set_header {key} "{value}";'
        yield login.get("auth-snippet", "")
        yield f'set $target "{login["auth-url"].replace(LOGIN, "http://login")}"; proxy_pass $target; }}'
        if url := login.get("auth-signin"):
            parameter = login.get("auth-signin-redirect-param", "rd")
            if f"{parameter}=" not in url:
                url += f"{'&' if '?' in url else '?'}{parameter}=$pass_access_scheme://$http_host$escaped_request_uri"
            yield from (
                f"location @{name} {{ add_header Set-Cookie $auth_cookie;",
                *_cors(own),
                f"return 302 {url}; }}",
            )

    def _login(self, name: str, login: Mapping[str, str], module: str) -> Iterator[str]:
        if "auth-url" in login:
            yield f"auth_request /_external-auth-{name}; auth_request_set $auth_cookie $upstream_http_set_cookie;"
            yield f"add_header Set-Cookie $auth_cookie {'always' * (login.get('auth-always-set-cookie') == 'true')};"
            for index, header in enumerate(_items(login.get("auth-response-headers", ""))):
                yield f"auth_request_set $authHeader{index} $upstream_http_{header.lower().replace('-', '_')};"
                yield f"{module}_set_header {header} $authHeader{index};"
        if "auth-signin" in login:
            yield "set_by_lua_block $escaped_request_uri { return ngx.escape_uri(ngx.var.request_uri) }"
            yield f"error_page 401 = @{name};"
        if "auth-type" in login:
            yield f'auth_basic "{login["auth-realm"]}"; auth_basic_user_file {self._home}/users;'
            yield f'{module}_set_header Authorization "";'


def _certificate_headers(clients: Mapping[str, str]) -> dict[str, str]:
    is_passed = clients.get("auth-tls-pass-certificate-to-upstream") == "true"
    names = {
        "verify": "verify",
        "subject-dn": "s_dn",
        "issuer-dn": "i_dn",
        **({"cert": "escaped_cert"} if is_passed else {}),
    }
    return {f"ssl-client-{header}": f"$ssl_client_{name}" for header, name in names.items()} if clients else {}


def _cors(own: Mapping[str, str]) -> Iterator[str]:
    if own.get("enable-cors") != "true":
        return
    if origins := _items(own.get("cors-allow-origin", "")):
        pattern = "|".join("(" + each.replace(".", r"\.").replace("*", r"[A-Za-z0-9\-]+") + ")" for each in origins)
        yield f"if ($http_origin ~* ({pattern})$ ) {{ set $cors true; }}"
    else:
        yield "set $http_origin *; set $cors true;"
    usual = (
        "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization"
    )
    values = {
        "Allow-Origin": "$http_origin",
        "Allow-Credentials": own.get("cors-allow-credentials", "true").replace("false", ""),
        "Allow-Methods": own.get("cors-allow-methods", "GET, PUT, POST, DELETE, PATCH, OPTIONS"),
        "Allow-Headers": own.get("cors-allow-headers", usual),
        "Expose-Headers": own.get("cors-expose-headers"),
        "Max-Age": own.get("cors-max-age", 1728000),
    }
    headers = "".join(f"more_set_headers 'Access-Control-{name}: {value}';" for name, value in values.items() if value)
    yield 'if ($request_method = OPTIONS) { set $cors "${cors}options"; }'
    yield f"if ($cors = true) {{ {headers} }} if ($cors = trueoptions) {{ {headers} return 204; }}"
