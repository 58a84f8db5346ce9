"""Patches that insert an HTTP filter beside a missing or an unknown one."""

from __future__ import annotations

from typing import Any

import pytest

from meshd.analysis.analyzers.registry import analyze
from meshd.config.model.unsupported.parts import ACCEPT_UNENFORCED
from tests.support.builders.documents import documents
from tests.support.builders.envoy import http_filter
from tests.support.builders.envoy_filters import (
    ON,
    RBAC_NAME,
    TWO_SITES,
    at_gateway,
    envoy_filter,
    filter_settings,
    guard,
    host_patch,
    mark,
    script,
    security,
    within,
)

JWT, EXT_AUTHZ = "envoy.filters.http.jwt_authn", "envoy.filters.http.ext_authz"
LOGIN = script("login", 'function envoy_on_request(h) h:respond({[":status"] = "401"}, "") end')
ADDS = http_filter(mark("other"))
HARMLESS = 'function envoy_on_response(h) h:headers():add("x-a", "b") end'
TOKENS = {"jwtRules": [{"issuer": "a", "jwksUri": "https://a.test/keys"}]}
DENY = {"action": "DENY", "rules": [{}]}
CUSTOM = {"action": "CUSTOM", "provider": {"name": "login"}, "rules": [{}]}
POD = guard("v1", "Pod", {}, labels={"app": "web"})
MISSING, CLOSED = ["MD0167"], ["MD0160"]


def beside(name: str, value: Any = LOGIN, **more: Any) -> str:
    return envoy_filter(http_filter(value, beside=name), app="web", name="m", **more)


def tokens(**labels: str) -> str:
    return security("RequestAuthentication", {**TOKENS, "selector": {"matchLabels": labels}})


CASES = {
    "router": (beside("envoy.router"), []),
    "no RequestAuthentication": (beside(JWT), MISSING),
    "RequestAuthentication": (beside(JWT) + tokens(app="web") + POD, []),
    "of the mesh": (beside(JWT) + security("RequestAuthentication", TOKENS, namespace="istio-system"), []),
    "of another namespace": (beside(JWT) + security("RequestAuthentication", TOKENS, namespace="other"), MISSING),
    "of another workload": (beside(JWT) + tokens(app="shop"), MISSING),
    "unknown pods": (beside(JWT) + tokens(version="v1"), []),
    "known pods": (beside(JWT) + tokens(version="v1") + POD, MISSING),
    "outbound": (envoy_filter(within("SIDECAR_OUTBOUND", http_filter(LOGIN, beside=JWT))) + tokens(app="web"), MISSING),
    "no AuthorizationPolicy": (beside(RBAC_NAME), MISSING),
    "AuthorizationPolicy": (beside(RBAC_NAME) + security("AuthorizationPolicy", DENY), []),
    "no CUSTOM policy": (beside(EXT_AUTHZ) + security("AuthorizationPolicy", DENY), MISSING),
    "CUSTOM policy": (beside(EXT_AUTHZ) + security("AuthorizationPolicy", CUSTOM), []),
    "unknown and harmless": (beside("other", script("a", HARMLESS)), MISSING),
    "unknown": (beside("other"), CLOSED),
    "its own name": (beside("login"), CLOSED),
    "accepted": (beside("other", annotations={ACCEPT_UNENFORCED: "true"}), ["MD0161"]),
    "an earlier patch": (beside("other") + envoy_filter(ADDS, name="a"), []),
    "a later patch": (beside("other") + envoy_filter(ADDS, name="z"), MISSING),
    "a patch for another workload": (beside("other") + envoy_filter(ADDS, app="shop"), CLOSED),
    "a patch of a tenant": (beside("other", namespace="istio-system") + envoy_filter(ADDS), CLOSED),
    "a patch without a position": (beside("other") + envoy_filter(http_filter(script("other", HARMLESS), beside="x")), CLOSED + MISSING),
}  # fmt: skip


@pytest.mark.fast_sample(8)
@pytest.mark.parametrize("case", CASES)
def test_findings(case: str) -> None:
    text, expected = CASES[case]
    assert [each.code for each in analyze(documents(text)) if each.code.startswith("MD016")] == expected


@pytest.mark.slow
@pytest.mark.parametrize(("value", "statuses"), [(LOGIN, [403, 403]), ({**LOGIN, "disabled": True}, [403, 200])])
async def test_a_protection_beside_an_unknown_filter_closes_its_traffic(mesh, value, statuses) -> None:
    enabling = envoy_filter(host_patch("a.test:80", filter_settings("login", ON)), name="on", namespace="istio-system")
    mesh.put(TWO_SITES + at_gateway(within("GATEWAY", http_filter(value, beside="other"))) + enabling)
    mesh.service("web")
    gateway = mesh.gateway()
    assert [(await gateway.call(f"GET http://{each}.test/")).status for each in "ab"] == statuses
