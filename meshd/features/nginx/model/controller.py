"""Reads the ConfigMap of one controller of ingress-nginx. Pure.

Like the controller, meshd ignores unknown keys. ``support.py`` lists all others.

Source: ``docs/user-guide/nginx-configuration/configmap.md`` and ``internal/ingress/controller/config`` of ingress-nginx.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Final

import attrs

from meshd.config.kinds.kubernetes import ConfigMap
from meshd.config.kinds.mesh.config import IngressNginxController
from meshd.config.model.resource import ServerAdditions
from meshd.config.model.unsupported.ingress import RefusalScope
from meshd.config.model.unsupported.parts import UnsupportedPart, accepts_unenforced
from meshd.config.validation.fields import MAX_REGEX_SIZE
from meshd.config.yaml.document import Document
from meshd.features.nginx.model.annotations import CIPHERS, NAME_FORM, SIZE, Annotations, parse_size
from meshd.features.nginx.model.classes import ControllerMaps
from meshd.features.nginx.model.config_maps import REPLACEMENT
from meshd.features.nginx.model.lookups import Lookups, known_variables, read_lookups
from meshd.features.nginx.model.snippets import (
    Level,
    Snippet,
    declared_variables,
    join_snippets,
    read_snippet,
    translate,
)
from meshd.features.nginx.model.support import KEYS
from meshd.features.nginx.model.syntax import Directive, is_pattern, library_hint, to_re2
from meshd.net.http.limits import HttpLimits
from meshd.protocol.snapshot.listener import HttpOverrides
from meshd.protocol.snapshot.nginx import CONSTANTS, DENY, Branch, Coding, Forwarding, NginxLocation, Statement
from meshd.protocol.snapshot.pcre import needs_pcre

ACME_CHALLENGE_PATH: Final = "/.well-known/acme-challenge"
"""By default, paths that begin with this have no redirect to HTTPS and no login, so that certificates can be issued."""
MAX_HEAD_SIZE: Final = 1024 * 1024
"""Bytes. ``large-client-header-buffers`` and ``proxy-buffer-size`` cannot raise the limit for a head further."""
COMPRESSED_TYPES: Final = (
    "application/atom+xml application/javascript application/x-javascript application/json application/rss+xml "
    "application/vnd.ms-fontobject application/x-font-ttf application/x-web-app-manifest+json application/xhtml+xml "
    "application/xml font/opentype image/svg+xml image/x-icon text/css text/javascript text/plain text/x-component"
)

_CURVES: Final = {"prime256v1": "P-256", "secp384r1": "P-384", "secp521r1": "P-521", "x25519": "X25519"}
_STRICT_DEFAULTS: Final = (1, 12)
"""From this version on, the controller by default refuses snippets and the Secrets of other namespaces, and has no plugins."""
_RISKS: Final = ("medium", "high", "critical")
_SNIPPETS: Final = ("http-snippet", "server-snippet", "location-snippet", "global-auth-snippet")


@attrs.frozen
class Controller:
    """The settings for all Ingresses of one class."""

    spec: IngressNginxController
    settings: Annotations
    """The ConfigMap. It is empty if the controller has none."""
    maps: Mapping[str, Document]
    """All ConfigMaps, by ``NAMESPACE/NAME``."""
    location: NginxLocation
    """The values that all locations begin with."""
    server: ServerAdditions
    http_snippet: Snippet
    lookups: Lookups
    blocked_clients: tuple[Branch, ...]
    server_snippet: Snippet
    request_headers: Snippet
    location_snippet: Snippet
    codings: tuple[Coding, ...]
    without_auth: tuple[str, ...]
    without_redirect: tuple[str, ...]
    rejects_handshakes: bool
    shares_backend_tls: bool
    """The annotations ``proxy-ssl-*`` of one Ingress apply to all paths of its hosts."""
    allows_snippets: bool
    allows_other_namespaces: bool
    risk_level: str
    """The highest risk of accepted annotations."""
    problem: str = ""
    """Why the ConfigMap is unknown. All Ingresses are then closed."""

    @property
    def default_backend(self) -> str:
        """The Service for unknown paths and error pages as ``NAMESPACE/NAME``. By default it has the chart's name."""
        document = self.settings.document
        of_chart = f"{document.namespace}/{document.name.removesuffix('-controller')}-defaultbackend"
        return self.spec.defaultBackend or of_chart

    def refusing_part(self) -> UnsupportedPart | None:
        """The unsupported part because of which all Ingresses of the class refuse requests."""
        document = self.settings.document
        if self.problem:
            return UnsupportedPart(
                ("spec",), self.problem, alternative="the name of an existing ConfigMap in ingressNginx.configMap"
            )
        keys = dict.fromkeys(
            str(part.path[-1])
            for part, scope in self.settings.unsupported()
            if part.protects and scope is not RefusalScope.BLOCK
        )
        if document.stands_in:
            return UnsupportedPart(("spec",), f"the invalid {document.key}", alternative="a valid one")
        if not keys or accepts_unenforced(document):
            return None
        return UnsupportedPart(("spec",), f"{', '.join(keys)} in {document.key}", alternative=REPLACEMENT)


def read_controller(spec: IngressNginxController, maps: ControllerMaps) -> Controller:
    """The settings of a controller. ``Controller.settings`` has the unsupported parts of its ConfigMap."""
    candidates, problem = maps.candidates(spec), ""
    if len(candidates) > 1 and any(each.resource.data != candidates[0].resource.data for each in candidates):
        listed = ", ".join(f"{each.namespace}/{each.name}" for each in candidates)
        problem = f"the settings of its controller, which could be in any of the ConfigMaps {listed}"
    elif spec.configMap and not candidates:
        problem = f"the settings of its controller in the missing ConfigMap {spec.configMap}"
    is_known = bool(candidates) and not problem
    document = (
        candidates[0] if is_known else Document.of(ConfigMap(), "ingress-nginx-controller", namespace="ingress-nginx")
    )
    settings = Annotations.of_controller(document)
    declared = declared_variables(map(settings.peek, _SNIPPETS))
    lookups = read_lookups(settings.peek("http-snippet"), (*CONSTANTS, "server_name", *declared))
    settings.variables = known_variables(declared, lookups)
    version = _version(spec, document)
    if version >= _STRICT_DEFAULTS:
        settings.declared.pop("plugins", None)
    settings.report_if_enabled(KEYS)
    settings.report_firewall(RefusalScope.BLOCK)
    return Controller(
        spec,
        settings,
        maps.by_name,
        _location(settings),
        _server(settings, spec.className),
        http_snippet=_http_snippet(settings, maps.by_name),
        lookups=lookups,
        blocked_clients=(
            *_blocked_clients(settings, "block-user-agents", "$http_user_agent"),
            *_blocked_clients(settings, "block-referers", "$http_referer"),
        ),
        server_snippet=read_snippet(settings, "server-snippet", Level.SERVER),
        request_headers=headers_of_map(settings, "proxy-set-headers", maps.by_name),
        location_snippet=read_snippet(settings, "location-snippet", Level.LOCATION),
        codings=_codings(settings),
        without_auth=_paths(settings, "no-auth-locations"),
        without_redirect=_paths(settings, "no-tls-redirect-locations"),
        rejects_handshakes=settings.flag("ssl-reject-handshake"),
        shares_backend_tls=not settings.flag("proxy-ssl-location-only"),
        # Without the ConfigMap, the Ingresses are all that is known, and their authors expect the snippets to work.
        allows_snippets=settings.flag("allow-snippet-annotations", default=not is_known or () < version < (1, 9)),
        risk_level=_risk_level(settings, version),
        allows_other_namespaces=settings.flag(
            "allow-cross-namespace-resources", default=() < version < _STRICT_DEFAULTS
        ),
        problem=problem,
    )


def _paths(settings: Annotations, name: str) -> tuple[str, ...]:
    return settings.items(name, r"[!-~]+") if name in settings.document.resource.data else (ACME_CHALLENGE_PATH,)


def _version(spec: IngressNginxController, document: Document) -> tuple[int, ...]:
    """The version of the controller; empty if it is unknown."""
    text = spec.version or document.labels.get("app.kubernetes.io/version", "")
    found = re.match(r"v?([01])\.([0-9]{1,3})(?:\.([0-9]{1,3}))?", text)
    return tuple(map(int, found.groups("0"))) if found else ()


def _risk_level(settings: Annotations, version: tuple[int, ...]) -> str:
    default = "high" if version >= _STRICT_DEFAULTS else "critical"
    return settings.text("annotations-risk-level", f"(?i){'|'.join(_RISKS)}", default, RefusalScope.PATHS).lower()


def _location(settings: Annotations) -> NginxLocation:
    # Helm writes large numbers as 3.1536e+07, and the controller copies this text.
    hsts = "max-age=" + settings.text("hsts-max-age", r"[0-9][0-9.e+]{0,20}", "31536000")
    hsts += "; includeSubDomains" if settings.flag("hsts-include-subdomains", default=True) else ""
    hsts += "; preload" if settings.flag("hsts-preload") else ""
    passes_server = settings.flag("allow-backend-server-header") and settings.flag("server-tokens")
    return NginxLocation(
        "",
        forwarding=_forwarding(settings),
        added_headers=(("x-original-uri", "$request_uri"),) if settings.flag("proxy-add-original-uri-header") else (),
        hidden_headers=() if passes_server else ("server",),
        hsts=hsts if settings.flag("hsts", default=True) else "",
        https_status=int(settings.text("http-redirect-code", "30[1278]", "308")),
        relative_redirects=settings.flag("relative-redirects"),
        limit_statuses=(_status(settings, "limit-req-status-code"), _status(settings, "limit-conn-status-code")),
        max_line=_header_buffers(settings)[1],
        keeps_underscores=settings.flag("enable-underscores-in-headers"),
        keeps_invalid_names=not settings.flag("ignore-invalid-headers", default=True),
        creates_request_id=settings.flag("generate-request-id", default=True),
    )


def _status(settings: Annotations, name: str) -> int:
    return int(settings.text(name, "[45][0-9][0-9]", "503"))


def _header_buffers(settings: Annotations) -> tuple[int, int]:
    """The number of buffers, and the bytes of the longest line."""
    count, size = settings.text("large-client-header-buffers", rf"[0-9]{{1,4}} +{SIZE}", "4 8k").split()
    return int(count), max(parse_size(size), settings.size("client-header-buffer-size", 0))


def _forwarding(settings: Annotations) -> Forwarding:
    trusts_headers, has_proxy_header = settings.flag("use-forwarded-headers"), settings.flag("use-proxy-protocol")
    header = settings.text("forwarded-for-header", NAME_FORM, "x-forwarded-for", RefusalScope.PATHS).lower()
    if not (trusts_headers or has_proxy_header or settings.flag("enable-real-ip")):
        return Forwarding(original=header)
    blocks = settings.blocks("proxy-real-ip-cidr", scope=RefusalScope.PATHS)
    # Behind the PROXY protocol, older controllers never read the header. Newer ones read it from trusted addresses,
    # which by default are all.
    reads_header = not has_proxy_header or (trusts_headers and bool(blocks))
    return Forwarding(
        trusted=blocks or ("0.0.0.0/0",),
        address_headers=(header,) if reads_header else (),
        trusts_headers=trusts_headers,
        appends=trusts_headers and settings.flag("compute-full-forwarded-for"),
        original=header,
    )


def _server(settings: Annotations, class_name: str) -> ServerAdditions:
    versions = set(
        settings.text("ssl-protocols", r"(?:(?:TLSv1(?:\.[123])?|SSLv[23])\s*)+", scope=RefusalScope.PATHS).split()
    )
    supported = sorted(each.replace(".", "_") for each in versions & {"TLSv1.2", "TLSv1.3"})
    if len(supported) < len(versions):
        settings.report_unsupported("ssl-protocols", "with versions below TLS 1.2")
    curves = settings.text("ssl-ecdh-curve", default="auto").lower().split(":")
    if curves != ["auto"] and not _CURVES.keys() >= set(curves):
        settings.report_unsupported("ssl-ecdh-curve", f"with curves other than {', '.join(_CURVES)}")
    count, size = _header_buffers(settings)
    keep_alive = settings.number("keep-alive", -1)
    limits = HttpOverrides(
        max_head=min(count * size, MAX_HEAD_SIZE) if count * size > HttpLimits().max_head else None,
        max_requests=1 if keep_alive == 0 else settings.number("keep-alive-requests") or None,
        header_timeout=float(settings.number("client-header-timeout")) or None,
        idle_timeout=float(keep_alive) if keep_alive > 0 else None,
        h2_max_streams=settings.number("http2-max-concurrent-streams") or None,
    )
    return ServerAdditions(
        class_name,
        proxy_protocol=settings.flag("use-proxy-protocol"),
        limits=limits if limits.given() else None,
        body_timeout=float(settings.number("client-body-timeout")),
        http2=settings.flag("use-http2", default=True),
        tls_versions=(supported[0], supported[-1]) if supported else None,
        ciphers=settings.text("ssl-ciphers", CIPHERS, scope=RefusalScope.PATHS),
        ecdh_curves=tuple(_CURVES[each] for each in curves if each in _CURVES),
    )


def _http_snippet(settings: Annotations, maps: Mapping[str, Document]) -> Snippet:
    block_rules = Snippet(
        address_rules=tuple((DENY, each) for each in settings.blocks("block-cidrs", scope=RefusalScope.PATHS)),
        hidden_headers=tuple(each.lower() for each in settings.items("hide-headers", NAME_FORM)),
    )
    added = headers_of_map(settings, "add-headers", maps)
    return join_snippets(added, read_snippet(settings, "http-snippet", Level.HTTP), block_rules)


def headers_of_map(annotations: Annotations, name: str, maps: Mapping[str, Document]) -> Snippet:
    """The headers in the ConfigMap that an annotation or a setting names."""
    is_request, reference = name.endswith("set-headers"), annotations.peek(name)
    if not reference:
        return Snippet()
    scope = RefusalScope.NOTHING if name == "add-headers" else RefusalScope.PATHS
    namespace = annotations.document.namespace
    reference = reference if "/" in reference else f"{namespace}/{reference}"
    if name == "auth-proxy-set-headers" and not annotations.may_read(name, reference.partition("/")[0], scope):
        return Snippet()
    if reference not in maps:
        detail = "without its ConfigMap, whose name must end with headers or which needs the label app.kubernetes.io/name: ingress-nginx"
        annotations.report_unsupported(name, detail, scope)
        return Snippet()
    pairs = sorted(maps[reference].resource.data.items())
    if name == "custom-headers":
        pairs = [(key, value.replace("$", "${literal_dollar}")) for key, value in pairs]
    directives = [
        Directive("proxy_set_header", (key, value))
        if is_request
        else Directive("more_set_headers", (f"{key}: {value}",))
        for key, value in pairs
    ]
    snippet = translate(annotations, name, directives, Level.LOCATION, scope)
    return attrs.evolve(snippet, grpc_headers=snippet.request_headers)


def _blocked_clients(settings: Annotations, name: str, variable: str) -> Iterator[Branch]:
    """The entries are those of nginx's ``map``: a text that ignores case, or a pattern after ``~`` or ``~*``."""
    patterns: list[str] = []
    for entry in (each.strip("\"'") for each in settings.items(name, r"[^\n]+", RefusalScope.PATHS)):
        if not entry.startswith("~"):
            pattern = rf"(?i:^{re.escape(entry)}\z)"
        else:
            pattern = f"(?i:{to_re2(entry[2:])})" if entry.startswith("~*") else f"(?:{to_re2(entry[1:])})"
        if not is_pattern(pattern):
            settings.report_unsupported(
                name, f"with an unsupported regular expression{library_hint(pattern)}", RefusalScope.PATHS
            )
        elif patterns and len(joined := f"{patterns[-1]}|{pattern}") <= MAX_REGEX_SIZE and not needs_pcre(joined):
            patterns[-1] = joined
        else:
            patterns.append(pattern)
    return (Branch((Statement("return", "403"),), variable, "~", each) for each in patterns)


def _codings(settings: Annotations) -> tuple[Coding, ...]:
    return tuple(
        Coding(
            coding,
            ("text/html", *settings.text(f"{name}-types", r"[\s!-~]+", COMPRESSED_TYPES).lower().split()),
            settings.number(f"{name}-min-length", size),
        )
        for coding, name, key, size in (("br", "brotli", "enable-brotli", 20), ("gzip", "gzip", "use-gzip", 256))
        if settings.flag(key)
    )
