"""Policies that require a token, and browsers that ask for permission first."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.meshd.preflight import refused_preflights
from tests.support.builders.analyzers import findings, policy, service, virtual_service
from tests.support.builders.resources import http_gateway

TOKEN = 'from: [{source: {requestPrincipals: ["*"]}}]'
API = service("api", "{name: http, port: 80}", selector="app: api")
CORS = "corsPolicy: {allowOrigins: [{exact: 'https://shop.example.com'}]}"
TO = "route: [{destination: {host: api}}]"
GATEWAY = http_gateway("door")


def allow(*rules: str, selector: str = "app: api", name: str = "p") -> str:
    listed = ", ".join(f"{{{rule}}}" for rule in rules)
    return policy("AuthorizationPolicy", f"{{selector: {{matchLabels: {{{selector}}}}}, rules: [{listed}]}}", name=name)


def levels(*sources: str) -> list[str]:
    found = findings(refused_preflights, *sources)
    assert {each.code for each in found} <= {"MD0146"}
    return [each.level.value for each in found]


@pytest.mark.parametrize(
    ("rules", "expected"),
    [
        ([TOKEN], ["Info"]),
        (["when: [{key: 'request.auth.claims[iss]', values: [me]}]"], ["Info"]),
        ([f"{TOKEN}, to: [{{operation: {{methods: [GET]}}}}]"], ["Info"]),
        ([TOKEN, "to: [{operation: {methods: [OPTIONS]}}]"], []),
        ([TOKEN, "to: [{operation: {methods: [GET]}}]"], ["Info"]),
        (["from: [{source: {namespaces: [a]}}]"], []),
        ([TOKEN, "to: [{operation: {notMethods: [OPTIONS]}}]"], ["Info"]),
    ],
)
def test_rules(rules: list[str], expected: list[str]) -> None:
    assert levels(allow(*rules), API) == expected


def test_another_policy_may_allow_them() -> None:
    options = "to: [{operation: {methods: [OPTIONS]}}]"
    assert levels(allow(TOKEN), allow(options, name="q"), API) == []
    assert levels(allow(TOKEN), allow(options, name="q", selector="app: other"), API) == ["Info"]


def test_a_cors_policy_shows_that_browsers_call() -> None:
    assert levels(allow(TOKEN), API, virtual_service(f"{TO}, {CORS}", hosts="api")) == ["Warning"]


def test_a_gateway_answers_for_the_service() -> None:
    routes = virtual_service(f"{TO}, {CORS}", hosts="api.example.com", more="gateways: [door]")
    assert levels(allow(TOKEN), API, GATEWAY, routes) == []
    assert levels(allow(TOKEN, selector="istio: ingressgateway"), API, GATEWAY, routes) == ["Warning"]
    plain = virtual_service(TO, hosts="api.example.com", more="gateways: [door]")
    assert levels(allow(TOKEN), API, GATEWAY, plain) == ["Info"]
    assert levels(allow(TOKEN), API, GATEWAY) == []
