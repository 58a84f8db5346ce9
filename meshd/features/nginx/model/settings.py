"""Converts the annotations of one Ingress to the settings of its paths, with the defaults of its controller. Pure.

Source: ``docs/user-guide/nginx-configuration/annotations.md`` and ``internal/ingress/annotations`` of ingress-nginx.
"""

from __future__ import annotations

import re
from typing import Final

import attrs

from meshd.config.kinds.fields import Duration
from meshd.config.kinds.networking.virtual_service import HTTPRetry
from meshd.config.model.secrets import PASSWORD_FILE, PASSWORD_MAP
from meshd.config.model.unsupported.ingress import RefusalScope
from meshd.config.model.unsupported.parts import accepts_unenforced
from meshd.config.validation.fields import check_regex
from meshd.config.yaml.document import Document
from meshd.errors import ConfigError
from meshd.features.nginx.model.annotations import CIPHERS, FIREWALL, NAME_FORM, URL, Annotations
from meshd.features.nginx.model.clusters import Backend
from meshd.features.nginx.model.controller import MAX_HEAD_SIZE, Controller, headers_of_map
from meshd.features.nginx.model.lookups import known_variables
from meshd.features.nginx.model.snippets import (
    Level,
    Snippet,
    declared_variables,
    join_snippets,
    read_snippet,
    translate,
)
from meshd.features.nginx.model.support import ANNOTATIONS
from meshd.features.nginx.model.syntax import Directive, is_pattern, library_hint, parse_directives
from meshd.protocol.snapshot.cluster import Balancing, TlsMode, UpstreamTls
from meshd.protocol.snapshot.filters import BodyLimit
from meshd.protocol.snapshot.nginx import AuthRequest, ClientCertificate, NginxLocation

DEFAULT_BODY_SIZE: Final = 1024 * 1024
DEFAULT_TIMEOUT: Final = 60
DEFAULT_TRIES: Final = 3
DEFAULT_BURST_MULTIPLIER: Final = 5
MAX_BUFFERED_BODY_SIZE: Final = 8 * 1024 * 1024
"""Bytes. With ``proxy-request-buffering: "on"``, bodies up to this limit are complete before the request continues."""
MAX_ORIGINS_LENGTH: Final = 32 * 1024
"""Characters of the expression for all origins. A proxy could not compile a much longer one."""
DEFAULT_CORS_METHODS: Final = "GET, PUT, POST, DELETE, PATCH, OPTIONS"
DEFAULT_CORS_HEADERS: Final = (
    "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization"
)

_AUTH_URL: Final = re.compile(
    r"(https?)://(\$host|\$http_host|\$best_http_host|[A-Za-z0-9][A-Za-z0-9.-]*)(?::([1-9][0-9]{0,4}))?([/?][!-\"$-~]*|\$request_uri)?"
)
_HEADER: Final = rf"(?i)(?!(?:host|content-length|transfer-encoding|connection|upgrade|te|expect|trailer)$){NAME_FORM}"
_SNIPPETS: Final = ("configuration-snippet", "server-snippet", "auth-snippet", "stream-snippet", "modsecurity-snippet")
_HIGH_RISK: Final = (
    *("auth-signin", "auth-tls-error-page", "auth-tls-match-cn", "auth-url", "mirror-host", "mirror-target"),
    *("modsecurity-transaction-id", "proxy-ssl-name", "server-alias", "upstream-hash-by"),
)
_REFUSED_BY_RISK_LEVEL: Final = {"critical": (), "high": _SNIPPETS, "medium": (*_SNIPPETS, *_HIGH_RISK)}
"""The annotations that the controller refuses, by its ``annotations-risk-level``."""
_DIRECTIVE_ANNOTATIONS: Final = (
    "connect-timeout",
    "read-timeout",
    "send-timeout",
    "next-upstream",
    "next-upstream-tries",
)
"""The annotation ``proxy-NAME`` stands for the directives ``proxy_NAME`` and ``grpc_NAME``."""
_BALANCING: Final = {"round_robin": Balancing.ROUND_ROBIN, "ewma": Balancing.LEAST_REQUEST}


@attrs.frozen
class AuthUrl:
    """The address in ``auth-url``. ``host`` is "" for the host of the request."""

    tls: bool
    host: str
    port: int


@attrs.frozen
class BackendTls:
    """The annotations ``proxy-ssl-*``. ``secret`` is "" if the annotation is missing or unsupported."""

    has_annotation: bool = False
    secret: str = ""
    verifies: bool = False
    name: str = ""
    sends_name: bool = False


@attrs.frozen
class Canary:
    """The requests that go to the backends of a canary Ingress."""

    header: str
    value: str
    pattern: str
    cookie: str
    weight: int
    total: int


@attrs.frozen
class Settings:
    """The settings of one Ingress. ``location`` lacks what depends on the host or the path."""

    annotations: Annotations
    location: NginxLocation
    backend: Backend = Backend()
    body_limit: BodyLimit | None = None
    auth_url: AuthUrl | None = None
    retries: HTTPRetry | None = None
    canary: Canary | None = None
    use_regex: bool = False
    ssl_redirect: bool = True
    cookie_path: str = ""
    snippet: Snippet = Snippet()
    error_statuses: tuple[int, ...] = ()
    intercepts_errors: bool = True
    default_backend: str = ""
    """The Service for error pages, and for the time without endpoints, as ``NAMESPACE/NAME``."""
    # These apply to the whole host.
    server_snippet: Snippet | None = None
    backend_tls: BackendTls = BackendTls()
    ciphers: str = ""
    authorities: str = ""
    """The Secret for client certificates."""
    trust_anyone: bool = False
    passthrough: bool = False
    app_root: str = ""
    aliases: tuple[str, ...] = ()
    www_redirect: bool = False


def read_settings(document: Document, controller: Controller) -> Settings:
    """The settings of an Ingress. Their ``annotations`` have its unsupported parts."""
    prefix, data = f"{controller.spec.annotationsPrefix}/", controller.settings.document.resource.data
    annotations = Annotations(document, document.annotations, prefix, data)
    annotations.allows_other_namespaces = controller.allows_other_namespaces
    _check_admission(annotations, controller)
    if annotations.flag("canary"):
        return _with_certificates(
            Settings(annotations, NginxLocation(annotations.resource), canary=_canary(annotations))
        )
    annotations.uses_global_auth = not annotations.peek("auth-url") and annotations.flag(
        "enable-global-auth", default=True
    )
    declared = (*controller.settings.variables, *declared_variables(map(annotations.peek, _SNIPPETS)))
    annotations.variables = known_variables(declared, controller.lookups)
    annotations.report_if_enabled(ANNOTATIONS)
    is_inherited = not (annotations.declared.get(FIREWALL) or annotations.declared.get("modsecurity-snippet"))
    if not (is_inherited and accepts_unenforced(controller.settings.document)):
        annotations.report_firewall(RefusalScope.PATHS)
    # These two calls only report other values as unsupported.
    annotations.text("proxy-http-version", r"1\.1")
    annotations.text("connection-proxy-header", "(?i)keep-alive|upgrade")
    backend = _backend(annotations)
    auth_url, auth = _auth(annotations, controller)
    location = attrs.evolve(_location(annotations, controller), auth=auth)
    service = annotations.text("default-backend", NAME_FORM)
    settings = Settings(
        annotations,
        attrs.evolve(location, buffers_body=location.buffers_body and not backend.http2),
        attrs.evolve(backend, hashed=bool(location.hash_key)),
        _body_limit(annotations, grpc=backend.http2),
        auth_url,
        retries=_retries(annotations, location.read_timeout),
        use_regex=annotations.flag("use-regex"),
        ssl_redirect=annotations.flag("ssl-redirect", default=True),
        cookie_path=annotations.text("session-cookie-path", r"/[!-:<-~]*"),
        snippet=_location_snippet(annotations, controller),
        error_statuses=error_statuses(annotations),
        intercepts_errors=not annotations.flag("disable-proxy-intercept-errors"),
        default_backend=service and f"{document.namespace}/{service}",
        server_snippet=read_snippet(annotations, "server-snippet", Level.SERVER)
        if annotations.peek("server-snippet")
        else None,
        ciphers=annotations.text("ssl-ciphers", CIPHERS, scope=RefusalScope.HOSTS),
        passthrough=annotations.flag("ssl-passthrough") and controller.spec.enableSslPassthrough,
        app_root=annotations.template("app-root", r"/[!-~]*"),
        aliases=tuple(
            each.lower() for each in annotations.items("server-alias", r"(?:\*\.)?[A-Za-z0-9][A-Za-z0-9.-]*")
        ),
        www_redirect=annotations.flag("from-to-www-redirect"),
    )
    return _with_certificates(settings if document.resource.get("spec", "rules") else _without_redirects(settings))


def _with_certificates(settings: Settings) -> Settings:
    """The controller also gives a host these annotations of a canary, which has no other settings of its own."""
    annotations = settings.annotations
    if not any(name.startswith(("auth-tls-", "proxy-ssl-")) for name in annotations.declared):
        return settings
    authorities, certificate = _client_certificate(annotations)
    return attrs.evolve(
        settings,
        location=attrs.evolve(settings.location, client_certificate=certificate),
        backend_tls=_backend_tls(annotations),
        authorities=authorities,
        trust_anyone=bool(authorities) and annotations.peek("auth-tls-verify-client") == "optional_no_ca",
    )


def _without_redirects(settings: Settings) -> Settings:
    """The controller ignores the redirects and rewrites of an Ingress that has only a ``defaultBackend``."""
    location = attrs.evolve(settings.location, redirect=None, rewrite="", https_only=False)
    return attrs.evolve(settings, location=location, use_regex=False, app_root="", www_redirect=False)


def error_statuses(annotations: Annotations) -> tuple[int, ...]:
    """The statuses in ``custom-http-errors`` of an Ingress or of the controller."""
    return tuple(map(int, annotations.items("custom-http-errors", "[3-5][0-9][0-9]")))


def with_directives(settings: Settings, outer: Snippet) -> Settings:
    """The settings after the directives for the protocol of the backend. ``outer`` has those of the host."""
    snippet, is_grpc = settings.snippet, settings.backend.http2
    if is_grpc and snippet.grpc_headers:
        others = (each for each in snippet.request_headers if each[0] not in dict(snippet.grpc_headers))
        settings = attrs.evolve(
            settings, snippet=attrs.evolve(snippet, request_headers=(*others, *snippet.grpc_headers))
        )
    values = {"proxy-body-size": snippet.option("client_max_body_size")}
    for name in _DIRECTIVE_ANNOTATIONS:
        directive = f"{'grpc' if is_grpc else 'proxy'}_{name.replace('-', '_')}"
        inherited = "" if settings.annotations.declared.get(f"proxy-{name}") else outer.option(directive)
        values[f"proxy-{name}"] = snippet.option(directive, inherited)
    if not any(values.values()):
        return settings
    annotations, location = settings.annotations.copy(), settings.location
    annotations.declared = annotations.declared | {name: value for name, value in values.items() if value}
    read_timeout = float(values["proxy-read-timeout"] or 0) or location.read_timeout
    send_timeout = float(values["proxy-send-timeout"] or 0) or location.send_timeout
    return attrs.evolve(
        settings,
        location=attrs.evolve(location, read_timeout=read_timeout, send_timeout=send_timeout),
        backend=attrs.evolve(settings.backend, connect_timeout=float(annotations.number("proxy-connect-timeout"))),
        body_limit=_body_limit(annotations, grpc=is_grpc),
        retries=_retries(annotations, read_timeout),
    )


def _check_admission(annotations: Annotations, controller: Controller) -> None:
    """The controller does not serve an Ingress with an annotation that its operator has forbidden."""
    words = controller.settings.items("annotation-value-word-blocklist", r"(?s).+")
    for name, value in list(annotations.declared.items()):
        if name in _SNIPPETS and value and not controller.allows_snippets:
            key = "allow-snippet-annotations"
        elif name in _REFUSED_BY_RISK_LEVEL[controller.risk_level] and value:
            key = "annotations-risk-level"
        elif any(word in value for word in words):
            key = "annotation-value-word-blocklist"
        else:
            continue
        annotations.report_unsupported(name, f"(the setting {key} of ingress-nginx forbids it)", RefusalScope.PATHS)
        if name in _SNIPPETS:
            # Its author must not get the snippet by accepting the unsupported part.
            del annotations.declared[name]


def _location_snippet(annotations: Annotations, controller: Controller) -> Snippet:
    """The snippets of a location, and the annotations that stand for directives, in the order of the template."""
    of_ingress = read_snippet(annotations, "configuration-snippet", Level.LOCATION)
    parts = [controller.request_headers, of_ingress, controller.location_snippet]
    headers = headers_of_map(annotations, "custom-headers", controller.maps)
    allowed = {each.lower() for each in controller.settings.items("global-allowed-response-headers", NAME_FORM)}
    if any(each.name not in allowed for each in headers.response_headers):
        annotations.report_unsupported(
            "custom-headers", "with a header that global-allowed-response-headers lacks", RefusalScope.PATHS
        )
    old, new = annotations.peek("proxy-redirect-from"), annotations.peek("proxy-redirect-to")
    if old not in ("", "off", "default") and new not in ("", "off"):
        directives: tuple[Directive, ...] = (Directive("proxy_redirect", (old, new)),)
        parts.append(translate(annotations, "proxy-redirect-from", directives, Level.LOCATION, RefusalScope.NOTHING))
    for name in ("proxy-cookie-domain", "proxy-cookie-path"):
        try:
            if annotations.peek(name) not in ("", "off"):
                directives = parse_directives(f"{name.replace('-', '_')} {annotations.peek(name)};")[:1]
                parts.insert(0, translate(annotations, name, directives, Level.LOCATION, RefusalScope.NOTHING))
        except ConfigError:
            annotations.report_unsupported(name, "with this value")
    return join_snippets(*parts, headers)


def _location(annotations: Annotations, controller: Controller) -> NginxLocation:
    origins, cors_headers = _cors(annotations)
    return attrs.evolve(
        controller.location,
        resource=annotations.resource,
        cors_origins=origins,
        cors_headers=cors_headers,
        redirect=_redirect(annotations),
        https_only=annotations.flag("force-ssl-redirect"),
        keep_slash=annotations.flag("preserve-trailing-slash"),
        rates=_rate_limits(annotations),
        max_running=annotations.number("limit-connections"),
        unlimited=annotations.blocks("limit-allowlist", "limit-whitelist", scope=RefusalScope.NOTHING),
        denied=annotations.blocks("denylist-source-range", scope=RefusalScope.PATHS),
        allowed=annotations.blocks("allowlist-source-range", "whitelist-source-range", scope=RefusalScope.PATHS),
        passwords=_passwords(annotations),
        realm=annotations.text("auth-realm", r"[^\x00-\x1f\x7f\"\\]+"),
        satisfy_any=annotations.text("satisfy", "any|all") == "any",
        # Without its rewrite, an Ingress would publish other paths of the application.
        rewrite=annotations.template("rewrite-target", scope=RefusalScope.PATHS),
        request_headers=_request_headers(annotations),
        hash_key=annotations.template("upstream-hash-by"),
        cookie=_cookie(annotations),
        send_timeout=max(
            float(annotations.number("proxy-send-timeout") or DEFAULT_TIMEOUT), controller.server.body_timeout
        ),
        read_timeout=float(annotations.number("proxy-read-timeout") or DEFAULT_TIMEOUT),
        relative_redirects=annotations.flag("relative-redirects"),
        buffers_body=annotations.text("proxy-request-buffering", "on|off") != "off",
    )


def _body_limit(annotations: Annotations, *, grpc: bool) -> BodyLimit | None:
    max_size = annotations.size("proxy-body-size", DEFAULT_BODY_SIZE)
    hold = annotations.declared.get("proxy-request-buffering") == "on" and not grpc
    return BodyLimit(annotations.resource, max_size, hold and max_size <= MAX_BUFFERED_BODY_SIZE) if max_size else None


def _retries(annotations: Annotations, read_timeout: float) -> HTTPRetry:
    """As in nginx, a request that a server has received is repeated only if its method is idempotent."""
    conditions = annotations.text("proxy-next-upstream", "off|error|error timeout", "error timeout")
    tries = 1 if conditions == "off" else annotations.number("proxy-next-upstream-tries") or DEFAULT_TRIES
    return HTTPRetry(
        attempts=min(tries, 100) - 1,
        perTryTimeout=Duration(read_timeout) if "timeout" in conditions else None,
        retryOn="connect-failure,refused-stream,reset",
    )


def _backend(annotations: Annotations) -> Backend:
    # The controller uses HTTP for a protocol that it does not know.
    protocol = annotations.text("backend-protocol", "(?i)(?!(?:AUTO_HTTP|FCGI|AJP)$).+").upper()
    return Backend(
        connect_timeout=float(annotations.number("proxy-connect-timeout")),
        http2=protocol in ("GRPC", "GRPCS"),
        tls=UpstreamTls(TlsMode.SIMPLE, insecure_skip_verify=True) if protocol in ("HTTPS", "GRPCS") else None,
        balancing=_BALANCING.get(annotations.text("load-balance", "|".join(_BALANCING))),
        max_response_head=min(annotations.size("proxy-buffer-size", Backend().max_response_head), MAX_HEAD_SIZE),
    )


def _backend_tls(annotations: Annotations) -> BackendTls:
    """Nginx verifies the server only with ``proxy-ssl-secret``, and the exact value ``on``."""
    secret = annotations.secret("proxy-ssl-secret", RefusalScope.PATHS)
    return BackendTls(
        has_annotation=bool(annotations.peek("proxy-ssl-secret")),
        secret=secret,
        verifies=bool(secret) and annotations.text("proxy-ssl-verify", "on|off") == "on",
        name=annotations.text("proxy-ssl-name", NAME_FORM),
        sends_name=annotations.text("proxy-ssl-server-name", "on|off") == "on",
    )


def _passwords(annotations: Annotations) -> str:
    basic = annotations.text("auth-type", "basic", scope=RefusalScope.PATHS)
    is_map = annotations.text("auth-secret-type", "auth-file|auth-map", scope=RefusalScope.PATHS) == "auth-map"
    if not annotations.peek("auth-type"):
        return ""
    if not annotations.peek("auth-secret"):
        annotations.report_unsupported("auth-type", "without auth-secret", RefusalScope.PATHS)
    secret = annotations.secret("auth-secret", RefusalScope.PATHS)
    return f"{PASSWORD_MAP if is_map else PASSWORD_FILE}{secret}" if basic and secret else ""


def _auth(annotations: Annotations, controller: Controller) -> tuple[AuthUrl | None, AuthRequest | None]:
    url = annotations.template("auth-url", scope=RefusalScope.PATHS)
    found = _AUTH_URL.fullmatch(url)
    if found is None or int(found[3] or 0) > 65535:
        if url:
            annotations.report_unsupported("auth-url", "with this URL", RefusalScope.PATHS)
        return None, None
    snippet = join_snippets(
        headers_of_map(annotations, "auth-proxy-set-headers", controller.maps),
        read_snippet(annotations, "auth-snippet", Level.AUTH),
    )
    scheme, host, port, target = found.groups("")
    signin = annotations.template("auth-signin")
    parameter = annotations.text("auth-signin-redirect-param", NAME_FORM, "rd")
    if signin and not re.search(rf"[?&]{re.escape(parameter)}=[^&]", signin):
        signin += f"{'&' if '?' in signin else '?'}{parameter}=$pass_access_scheme://$http_host$escaped_request_uri"
    auth = AuthRequest(
        cluster="",
        host=dict(snippet.request_headers).get("host", "$host" if host.startswith("$") else host),
        target=target if target.startswith(("/", "$")) else f"/{target}",
        method=annotations.text("auth-method", "GET|HEAD|POST|PUT|PATCH|DELETE|OPTIONS", "GET", RefusalScope.PATHS),
        signin=signin,
        back=annotations.template("auth-request-redirect") or "$request_uri",
        response_headers=tuple(
            each.lower() for each in annotations.items("auth-response-headers", _HEADER, RefusalScope.PATHS)
        ),
        always_set_cookie=annotations.flag("auth-always-set-cookie"),
        script=snippet.script,
        request_headers=tuple(each for each in snippet.request_headers if each[0] != "host"),
    )
    tls = scheme == "https"
    name = "" if host.startswith("$") else host.lower().removesuffix(".")
    return AuthUrl(tls, name, int(port or (443 if tls else 80))), auth


def _client_certificate(annotations: Annotations) -> tuple[str, ClientCertificate | None]:
    """The Secret with the authorities of clients, and the requirements for their certificates."""
    mode = annotations.text("auth-tls-verify-client", "on|off|optional|optional_no_ca", "on")
    secret = annotations.secret("auth-tls-secret", RefusalScope.HOSTS)
    subject = annotations.text("auth-tls-match-cn", scope=RefusalScope.HOSTS)
    if subject and not (secret and mode in ("on", "optional") and is_pattern(subject)):
        annotations.report_unsupported(
            "auth-tls-match-cn",
            f"without a verified certificate and a valid expression{library_hint(subject)}",
            RefusalScope.HOSTS,
        )
        subject = ""
    certificate = ClientCertificate(
        required=mode == "on",
        subject=subject,
        error_page=annotations.template("auth-tls-error-page"),
        forwarded=annotations.flag("auth-tls-pass-certificate-to-upstream"),
        # The controller also uses 1 in place of 0.
        max_intermediates=None if mode == "optional_no_ca" else annotations.number("auth-tls-verify-depth") or 1,
    )
    return (secret, certificate) if secret and mode != "off" else ("", None)


def _cors(annotations: Annotations) -> tuple[str, tuple[tuple[str, str], ...]]:
    origins = annotations.items("cors-allow-origin", r"\*|null|[a-z-]+://(?:\*\.)?[A-Za-z0-9.-]+(?::[0-9]+)?")
    headers = {
        "allow-credentials": "true" if annotations.flag("cors-allow-credentials", default=True) else "",
        "allow-methods": annotations.text("cors-allow-methods", default=DEFAULT_CORS_METHODS),
        "allow-headers": ",".join(annotations.items("cors-allow-headers", rf"\*|{NAME_FORM}")) or DEFAULT_CORS_HEADERS,
        "expose-headers": ",".join(annotations.items("cors-expose-headers", rf"\*|{NAME_FORM}")),
        "max-age": str(annotations.number("cors-max-age", 1728000)),
    }
    pattern = "(?i)" + "|".join(re.escape(each).replace(r"\*", "[a-z0-9-]+") for each in origins)
    if "*" in origins or not annotations.peek("cors-allow-origin"):
        pattern = "*"
    elif len(pattern) > MAX_ORIGINS_LENGTH:
        annotations.report_unsupported("cors-allow-origin", "with so many origins")
        pattern = ""
    elif not origins:
        pattern = ""
    if not annotations.flag("enable-cors"):
        return "", ()
    return pattern, tuple((f"access-control-{name}", value) for name, value in headers.items() if value)


def _redirect(annotations: Annotations) -> tuple[int, str] | None:
    found = [
        (
            int(annotations.text(f"{kind}-redirect-code", "30[12378]", status)),
            annotations.template(f"{kind}-redirect", URL, RefusalScope.PATHS),
        )
        for kind, status in (("temporal", "302"), ("permanent", "301"))
    ]
    return next((each for each in found if each[1]), None)


def _rate_limits(annotations: Annotations) -> tuple[tuple[int, float, int], ...]:
    """The requests, seconds and burst of each limit. Nginx's burst does not include the first request."""
    multiplier = annotations.number("limit-burst-multiplier") or DEFAULT_BURST_MULTIPLIER
    rates = ((annotations.number("limit-rps"), 1.0), (annotations.number("limit-rpm"), 60.0))
    return tuple((requests, seconds, requests * multiplier + 1) for requests, seconds in rates if requests)


def _request_headers(annotations: Annotations) -> tuple[tuple[str, str], ...]:
    headers = {
        "host": annotations.template("upstream-vhost", r"[A-Za-z0-9$_{}.:-]+", service=True),
        "x-forwarded-prefix": annotations.template("x-forwarded-prefix"),
    }
    return tuple((name, value) for name, value in headers.items() if value)


def _cookie(annotations: Annotations) -> tuple[str, str] | None:
    """The name of the session cookie, and its attributes except the path."""
    name = annotations.text("session-cookie-name", NAME_FORM, "INGRESSCOOKIE")
    # Browsers prefer Max-Age to Expires, and both annotations are seconds from now.
    seconds = [annotations.number(f"session-cookie-{each}") for each in ("max-age", "expires")]
    attributes = {
        "Max-Age": str(seconds[0] or seconds[1] or ""),
        "Domain": annotations.text("session-cookie-domain", NAME_FORM),
        "SameSite": annotations.text("session-cookie-samesite", "(?i)None|Lax|Strict"),
    }
    text = "".join(f"; {key}={value}" for key, value in attributes.items() if value) + "; HttpOnly"
    secure = "; Secure" if annotations.flag("session-cookie-secure") else ""
    # A session stays with its endpoint until that fails, also with a canary.
    annotations.text("affinity-canary-behavior", "sticky")
    return (name, text + secure) if annotations.text("affinity", "cookie") else None


def _canary(annotations: Annotations) -> Canary:
    header, pattern = annotations.text("canary-by-header", NAME_FORM), annotations.text("canary-by-header-pattern")
    value = annotations.text("canary-by-header-value")
    if pattern and not value and any((*check_regex(pattern, ()), *check_regex(f".*(?:{pattern}).*", ()))):
        annotations.report_unsupported("canary-by-header-pattern", "with an expression that RE2 does not support")
        header = ""
    total = max(100, min(annotations.number("canary-weight-total"), 2**31 - 1))
    weight = min(annotations.number("canary-weight"), total)
    return Canary(header.lower(), value, pattern, annotations.text("canary-by-cookie", NAME_FORM), weight, total)
