"""The unsupported parts of an Ingress: the annotations of other controllers, and fields that Istio does not read. Pure.

An annotation of a controller protects unless its name or its value shows that it is harmless. Annotations of other
programs, such as cert-manager, do not concern a gateway. Source: ingress-nginx's
``docs/user-guide/nginx-configuration/annotations.md``; other controllers use the same words.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from enum import Enum
from functools import lru_cache
from typing import Final

from meshd.config.kinds.fields import StringMatch, look_up, look_up_list
from meshd.config.kinds.networking.virtual_service import HTTPBody, HTTPDirectResponse, HTTPRoute
from meshd.config.model.unsupported.parts import (
    REFUSAL_BODY,
    REFUSAL_STATUS,
    UnsupportedPart,
    accepts_unenforced,
    refusal_name,
    refusal_reason,
)
from meshd.config.validation.fields import check_regex
from meshd.config.yaml.document import Document
from meshd.features import FEATURES, load_part

REPLACEMENT: Final = "an AuthorizationPolicy, an AccessList or a Gateway with client certificates"

_CONTROLLER_ANNOTATION: Final = re.compile(
    r"kubernetes\.io/ingress\.(?!class$)|zalando\.org/|(?:[^/]*\.)?(?:ingress\.[^/]+|[^/.]*-ingress\.[^/]+|nginx\.(?:org|com)"
    r"|haproxy\.[^/]+|konghq\.com|projectcontour\.io|contour\.heptio\.com|apisix\.apache\.org|f5\.com|traefik\.io"
    r"|higress\.io|getambassador\.io|ngrok\.com|gke\.io|bfe\.[^/]+|tyk\.io|voyager\.appscode\.com)/"
)
_PROTECTING_NAME: Final = re.compile(
    r"auth|jwt|oidc|oauth|saml|api-?key|(?:white|black|allow|deny|block)-?list|source-range|cidr|security|waf|owasp"
    r"|protect|client-(?:ca|cr[lt]|cert)|verify-client|polic(?:y|ies)$|plugin|middleware|tls\.options|filter|csrf"
    r"|(?:allow|block)-methods$|config-|allowed|actions\.|conditions\."
)
_HARMLESS_NAME: Final = re.compile(
    r"cors|limit|timeout|buffer|body-size|redirect|rewrite|regex|affinity|cookie|session|sticky|canary|hash|balanc|lb-"
    r"|protocol|scheme|upstream|backend|proxy-|keep-?alive|retr(?:y|ies)|health|check|log|trac(?:e|ing)|telemetry|mirror"
    r"|hsts|header|forwarded|alias|app-root|error|slash|path|host|ssl|tls|https|http2|grpc|websocket|compress|gzip"
    r"|cache|priority|entrypoints|listen-ports|target-|certificate|group\.|tags|subnets|address-type|static-ip|satisfy"
    r"|fails|conn|status|forwarding-rule|url-map|influxdb"
)
_DETAIL_NAME: Final = re.compile(
    r"cors-.*|.*(?:ssl|tls)-policy|(?:global-)?rate-?limit.*|limit-(?:white|allow)list|modsecurity-transaction-id"
    r"|auth-(?:realm|secret-type|signin.*|method|response-headers|request-redirect|cache-.*|keepalive.*|snippet"
    r"|proxy-set-headers|always-set-cookie|tls-(?:verify-depth|error-page|pass-certificate-to-upstream))"
)
"""Harmless names with a protecting word. Most only adjust what another annotation enables."""
_HOST_WIDE_NAME: Final = re.compile(
    r"auth-tls-.*|server-snippets?|mutual-authentication|.*client-(?:ca|cr[lt]|cert).*|.*tls\.options"
)
"""Names that apply to all paths of a host, also to those of other Ingresses."""
_REGEX_OPERATOR: Final = re.compile(r"[\\^$*+?()\[\]{}|]")
MAX_PREFIX_LENGTH: Final = 256
"""Characters. With escapes, the expression stays below the limit for regular expressions."""
_OFF_VALUES: Final = frozenset({"", "false", "off", "none"})
_ANY_ADDRESS: Final = re.compile(r"(?:^|,)\s*+0\.0\.0\.0/0\s*+(?:,|$)")
_ALLOW_LIST: Final = re.compile(r"(?:white|allow)-?list.*|inbound-cidrs")
_HEADER_DIRECTIVES: Final = ("proxy_set_header", "grpc_set_header")
_SNIPPET_WORD: Final = re.compile(r"""#[^\n]*+|"(?>[^"\\]|\\.)*+"|'(?>[^'\\]|\\.)*+'|[;{}]|[^\s;{}]++""", re.DOTALL)


class RefusalScope(Enum):
    """The requests that an annotation could refuse, from the fewest to the most."""

    NOTHING = "nothing"
    BLOCK = "block"
    """Those that enter some blocks of nginx, such as an ``if`` or a ``location``. The translation of each refuses them."""
    PLAINTEXT = "plaintext"
    PATHS = "paths"
    HOSTS = "hosts"


def unsupported_ingress_parts(document: Document) -> Iterator[UnsupportedPart]:
    """The unsupported parts of an Ingress that meshd serves. ``routing/ingress.py`` refuses its requests."""
    for name, scope in annotation_scopes(document.annotations):
        protects = scope is not RefusalScope.NOTHING
        yield UnsupportedPart(
            ("metadata", "annotations", name), f"the annotation {name}", protects, alternative=REPLACEMENT
        )
    if document.resource.get("spec", "defaultBackend") is not None:
        yield UnsupportedPart(("spec", "defaultBackend"), "the default backend", protects=False)
    for index, rule in enumerate(look_up_list(document.resource.get("spec", "rules"))):
        for path_index, path in enumerate(look_up_list(rule, "http", "paths")):
            if look_up(path, "backend", "service") is None:
                field_path = ("spec", "rules", index, "http", "paths", path_index, "backend")
                yield UnsupportedPart(field_path, "a path without backend.service", protects=False)


def refusal_of(document: Document) -> tuple[RefusalScope, HTTPRoute | None]:
    """The widest scope of the annotations of an Ingress, and the rule that refuses these requests."""
    order = list(RefusalScope)
    found = () if accepts_unenforced(document) else annotation_scopes(document.annotations)
    name, scope = max(found, key=lambda each: order.index(each[1]), default=("", RefusalScope.NOTHING))
    if scope is RefusalScope.NOTHING:
        return scope, None
    return scope, refusing_rule(document, f"the annotation {name}")


def refusing_rule(document: Document, what: str) -> HTTPRoute:
    """The rule that refuses the requests of an Ingress, because meshd cannot carry out ``what``."""
    response = HTTPDirectResponse(REFUSAL_STATUS, HTTPBody(REFUSAL_BODY), refusal_reason(document, what))
    return HTTPRoute(name=refusal_name(document), directResponse=response)


def uses_patterns(document: Document) -> bool:
    """Whether ingress-nginx reads all paths of the hosts of an Ingress as regular expressions."""
    names = (name.partition("/")[2] for name, value in document.annotations.items() if value.lower() not in _OFF_VALUES)
    return any(name in ("use-regex", "rewrite-target", "path-regex") for name in names)


def protected_path(path: str, kind: object, *, patterns: bool) -> StringMatch:
    """All paths that another controller would protect. Istio's reading of the same path may cover fewer."""
    if patterns or (kind not in ("Exact", "Prefix") and _REGEX_OPERATOR.search(path)):
        pattern = f"(?i)(?:{path}).*"
        if any(check_regex(pattern, ())):
            # RE2 lacks some constructs of PCRE. The text before the first operator is part of every match.
            start = "" if "|" in path else _REGEX_OPERATOR.split(path.removeprefix("^"))[0][:-1]
            pattern = f"(?i){re.escape(start[:MAX_PREFIX_LENGTH])}.*"
        return StringMatch(regex=pattern)
    if kind == "Exact":
        return StringMatch(exact=path)
    return StringMatch(prefix=path or "/", segments=kind == "Prefix")


def annotation_scopes(annotations: Mapping[str, str]) -> Iterator[tuple[str, RefusalScope]]:
    """The annotations of ingress controllers, each with the requests that it could refuse."""
    for name, value in sorted(annotations.items()):
        if not _CONTROLLER_ANNOTATION.match(name):
            continue
        prefix, _, short = name.partition("/")
        if short.startswith("auth-tls-"):
            verification = annotations.get(f"{prefix}/auth-tls-verify-client", "on")
            value = "" if verification in ("off", "optional_no_ca") else value  # noqa: PLW2901
        yield name, _annotation_scope(prefix, short.lower(), value.strip())


@lru_cache(maxsize=1024)
def _annotation_scope(prefix: str, name: str, value: str) -> RefusalScope:
    if name.endswith("allow-http"):
        return RefusalScope.PLAINTEXT if value.lower() == "false" else RefusalScope.NOTHING
    if (
        value.lower() in _OFF_VALUES
        or _DETAIL_NAME.fullmatch(name)
        or (_ALLOW_LIST.fullmatch(name) and _ANY_ADDRESS.search(value))
    ):
        return RefusalScope.NOTHING
    if name == "scheme":
        # An internal load balancer of AWS is not reachable from the internet.
        protects = value == "internal"
    elif "snippet" in name:
        protects = _snippet_protects(value)
    else:
        protects = bool(_PROTECTING_NAME.search(f"{prefix}/{name}")) or not _HARMLESS_NAME.search(name)
    if not protects:
        return RefusalScope.NOTHING
    return RefusalScope.HOSTS if _HOST_WIDE_NAME.fullmatch(name) else RefusalScope.PATHS


def names_protection(name: str, value: str) -> bool:
    """Whether an annotation without its prefix has the words of a protection, and a value that does not turn it off."""
    if value.lower() in _OFF_VALUES - {""} or (_ALLOW_LIST.fullmatch(name) and _ANY_ADDRESS.search(value)):
        return False
    if "snippet" in name:
        return _snippet_protects(value)
    return bool(_PROTECTING_NAME.search(name))


def _snippet_protects(snippet: str) -> bool:
    """Whether a piece of nginx's configuration has a block, or a directive that is not known to be harmless."""
    is_name = True
    for word in _SNIPPET_WORD.findall(snippet):
        if word.startswith("#"):
            continue
        if word == "{" or (is_name and word != ";" and not _is_harmless_directive(word)):
            return True
        is_name = word == ";"
    return False


def _is_harmless_directive(name: str) -> bool:
    if name in _HEADER_DIRECTIVES:
        return True
    return "nginx" in FEATURES and not load_part("nginx", "directive_protects")(name)
