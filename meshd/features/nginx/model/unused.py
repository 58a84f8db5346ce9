"""Finds the annotations of one Ingress that the translation ignores, as ingress-nginx does. Pure.

Annotations that ingress-nginx applies and meshd does not are unsupported instead (``annotations.py``). A test compares
these rules with the translation.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from meshd.config.kinds.fields import FALSE, TRUE
from meshd.config.kinds.mesh.config import IngressNginxController
from meshd.config.model.unsupported.ingress import names_protection
from meshd.features.nginx.model.support import ANNOTATIONS, Support

HOST_WIDE_ANNOTATIONS: Final = frozenset({"auth-tls-secret", "proxy-ssl-secret", "server-snippet", "ssl-ciphers"})
"""A host gets the value of its oldest Ingress that has one."""

_NEEDS: Final = {
    r"auth-(?:secret|secret-type|realm)": ("auth-type",),
    r"auth-(?:method|signin|response-headers|request-redirect|proxy-set-headers|snippet|always-set-cookie)": (
        "auth-url",
    ),
    r"auth-signin-redirect-param": ("auth-signin",),
    r"auth-tls-(?:verify-client|verify-depth|error-page|pass-certificate-to-upstream)": ("auth-tls-secret",),
    r"proxy-ssl-verify": ("proxy-ssl-secret",),
    r"enable-owasp-core-rules|modsecurity-.*": ("enable-modsecurity",),
    r"cors-.*": ("enable-cors",),
    r"session-cookie-.*|affinity-.*": ("affinity",),
    r"canary-(?:by-header|by-cookie|weight|weight-total)": ("canary",),
    r"canary-by-header-.*": ("canary-by-header",),
    r"limit-burst-multiplier": ("limit-rps", "limit-rpm"),
    r"limit-(?:allow|white)list": ("limit-rps", "limit-rpm", "limit-connections"),
    r"permanent-redirect-code": ("permanent-redirect",),
    r"temporal-redirect-code": ("temporal-redirect",),
    r"x-forwarded-prefix": ("rewrite-target",),
    r"proxy-redirect-to": ("proxy-redirect-from",),
}
"""Names that have an effect only together with one of the others."""
_REPLACED_BY: Final = {
    "whitelist-source-range": "allowlist-source-range",
    "limit-whitelist": "limit-allowlist",
    "permanent-redirect": "temporal-redirect",
    "canary-by-header-pattern": "canary-by-header-value",
    "session-cookie-expires": "session-cookie-max-age",
}
_READ_FROM_CANARY: Final = re.compile(r"canary.*|auth-tls-.*|proxy-ssl-(?:secret|verify|name|server-name)")
_BALANCING: Final = re.compile(r"load-balance|upstream-hash-by.*|affinity.*|session-cookie-.*")
_NEEDS_RULES: Final = re.compile(
    r"(?:permanent|temporal|force-ssl|from-to-www)-redirect|rewrite-target|use-regex|app-root"
)
_OTHER_PROTECTION: Final = re.compile(
    r".*rate-?limit.*|limit-(?:rps|rpm|connections)|force-ssl-redirect|ssl-(?:ciphers|passthrough)|proxy-ssl-verify"
)
"""Protections that do not decide who may send requests."""
_ONLY_ADMITS: Final = re.compile(r"cors-.*|limit-(?:allow|white)list|auth-(?:cache|keepalive).*")
"""Names with the words of a protection, without which no more requests pass."""


def unused_annotations(
    declared: Mapping[str, str], controller: IngressNginxController, *, has_rules: bool
) -> dict[str, str]:
    """The reason for each annotation without effect. Names have no prefix."""
    reasons = {name: _unused_reason(name, declared, controller, has_rules=has_rules) for name in declared}
    return {name: reason for name, reason in reasons.items() if reason}


def _unused_reason(
    name: str, declared: Mapping[str, str], controller: IngressNginxController, *, has_rules: bool
) -> str:
    if name not in ANNOTATIONS:
        return "ingress-nginx does not know this name"
    if not declared[name]:
        return "its value is empty"
    if ignored_by_canary(name, declared):
        if _BALANCING.fullmatch(name):
            return "unlike ingress-nginx, meshd gives a canary the load balancing and the sessions of the main Ingress"
        return "a canary gets this setting from the main Ingress, so set it there"
    if ANNOTATIONS[name].support is Support.IGNORED:
        return ""  # It is reported as unsupported.
    if needed := _missing_annotations(name, declared):
        return f"it needs the annotation {' or '.join(needed)}"
    if declared.get(_REPLACED_BY.get(name, "")):
        return f"{_REPLACED_BY[name]} replaces it"
    if name == "ssl-passthrough" and declared[name] in TRUE and not controller.enableSslPassthrough:
        return "it needs ingressNginx.enableSslPassthrough in MeshConfig"
    if not has_rules and _NEEDS_RULES.fullmatch(name):
        return "it does not apply to an Ingress that has only a defaultBackend"
    if _only_tunes(name):
        return "it only tunes nginx"
    return ""


def _only_tunes(name: str) -> bool:
    """The finding about an unsupported firewall also covers its rules."""
    return ANNOTATIONS[name].support is Support.TUNING and not re.search("modsecurity|owasp", name)


def ignored_by_canary(name: str, declared: Mapping[str, str]) -> bool:
    """Whether these are the annotations of a canary, which does not read this one."""
    return declared.get("canary") in TRUE and not _READ_FROM_CANARY.fullmatch(name)


def _missing_annotations(name: str, declared: Mapping[str, str]) -> tuple[str, ...]:
    for pattern, needed in _NEEDS.items():
        if re.fullmatch(pattern, name):
            is_enabled = any(declared.get(other, "") not in {"", *FALSE} for other in needed)
            return () if is_enabled else needed
    return ()


def protects(name: str, value: str) -> bool:
    """Whether an annotation is or resembles a protection."""
    if _ONLY_ADMITS.fullmatch(name):
        return False
    if _OTHER_PROTECTION.fullmatch(name):
        return value not in {"off", *FALSE}
    return names_protection(name.lower(), value)
