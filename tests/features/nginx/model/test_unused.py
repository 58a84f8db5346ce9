"""The rules for annotations without effect agree with the translation."""

from __future__ import annotations

import re

import pytest

from meshd.config.kinds.mesh.config import IngressNginxController
from meshd.config.model.mesh import Mesh
from meshd.features.nginx.model.support import ANNOTATIONS
from meshd.features.nginx.model.unused import unused_annotations
from tests.support.builders.documents import documents
from tests.support.builders.resources import app_service
from tests.support.mesh.nginx import SETTING, config_map, ingress

VALUES = {
    r".*source-range|limit-(allow|white)list": "192.0.2.0/24",
    r"auth-url|auth-signin|(permanent|temporal)-redirect|.*error-page|proxy-redirect-.*": "http://b.test/a",
    r"auth-type": "basic",
    r"auth-secret-type": "auth-map",
    r".*-secret": "default/users",
    r"server-snippet": "deny all;",
    r".*snippet": "proxy_set_header a b;",
    r".*-code": "308",
    r"custom-http-errors": "404",
    r"rewrite-target|app-root|session-cookie-path": "/b",
    r"proxy-cookie-.*": "/a /b",
    r"affinity": "cookie",
    r"satisfy": "any",
    r"backend-protocol": "GRPC",
    r"load-balance": "ewma",
    r"proxy-ssl-verify|auth-tls-verify-client": "on",
    r"affinity-canary-behavior": "sticky",
    r"cors-allow-origin": "https://b.test",
    r"session-cookie-samesite": "Lax",
    r"canary-weight-total": "1000",
    r".*-(credentials|secure|to-upstream|set-cookie)": "true",
    r"proxy-request-buffering|proxy-next-upstream": "off",
    r"ssl-redirect|enable-global-auth": "false",
    r"enable-.*|disable-.*|use-.*|canary|force-.*|preserve-.*|relative-.*|from-to-.*|ssl-passthrough": "true",
    r".*": "7",
}
"""A value that differs from the default, by the first pattern that matches."""
DEPENDS_ON_OTHERS = re.compile(
    r"enable-global-auth|default-backend|proxy-redirect-from|proxy-ssl-(name|server-name|secret)|canary|ssl-redirect"
    r"|disable-proxy-intercept-errors|auth-realm|limit-(allow|white)list"
)
"""Their effect depends on the controller's settings or on other resources, or shows only at the proxy."""
SURROUNDINGS = SETTING + config_map({"allow-snippet-annotations": "true", "annotations-risk-level": "Critical"})
SURROUNDINGS += app_service("web", "{name: http, port: 80}")


def translation(text: str) -> object:
    mesh = Mesh.of(documents(SURROUNDINGS + text))
    unsupported = {key: parts for key, parts in mesh.nginx.unsupported.items() if parts}
    rules = [(each.resource, each.http_additions) for each in mesh.virtual_services]
    return rules, [(each.resource, each.server_additions) for each in mesh.gateways], mesh.nginx.backends, unsupported


@pytest.mark.fast_sample(3)
@pytest.mark.parametrize("others", [{}, {"canary": "true", "canary-weight": "10"}], ids=["alone", "canary"])
@pytest.mark.parametrize("name", [name for name in ANNOTATIONS if not DEPENDS_ON_OTHERS.fullmatch(name)])
def test_an_annotation_is_reported_if_it_changes_nothing(name: str, others: dict[str, str]) -> None:
    value = next(value for pattern, value in VALUES.items() if re.fullmatch(pattern, name))
    main, declared = ingress(name="main") if others else "", {**others, name: value}
    changes_nothing = translation(main + ingress(declared)) == translation(main + ingress(others))
    assert (name in unused_annotations(declared, IngressNginxController(), has_rules=True)) == changes_nothing
