"""The rewrites that one proxy cannot see, and those that end an exemption."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.context import AnalyzerContext
from meshd.analysis.protections.analyzer import check_protections
from tests.support.builders.documents import documents
from tests.support.builders.resources import app_policy, app_service, http_gateway, ingress_policy, resource
from tests.support.builders.scopes import USERS, to
from tests.support.features import needs_features
from tests.support.mesh.nginx import SETTING, ingress

STRIP = "match: [{uri: {prefix: /v1/}}], rewrite: {uri: /}"
WEB, API = (f"route: [{{destination: {{host: {each}}}}}]" for each in ("web", "api"))
SERVICES = app_service("api", "{port: 80, name: http}") + http_gateway("a")
"""The sidecar of ``web`` registers itself."""


def analyze(resources):
    return check_protections(AnalyzerContext.of(resources))


def routes(*rules):
    http = ", ".join(f"{{{each}}}" for each in (*rules, WEB))
    return resource("VirtualService", "a", f"{{hosts: [a.test], gateways: [a], http: [{http}]}}")


def policy(kind, place, *fields):
    return ingress_policy(kind, "a", *fields) if place == "gateway" else app_policy(kind, place, *fields)


REWRITES = {
    **{each: routes() + policy("HeaderPolicy", each, f"rules: [{{{STRIP}}}]") for each in ("gateway", "web", "api")},
    "regex": routes()
    + policy("HeaderPolicy", "web", "rules: [{rewrite: {uriRegexRewrite: {match: '^/v[0-9]+/', rewrite: /}}}]"),
    "range": routes()
    + policy("HeaderPolicy", "web", "rules: [{rewrite: {uriRegexRewrite: {match: '^/v[1-3]/', rewrite: /}}}]"),
    "header": routes()
    + policy(
        "HeaderPolicy",
        "web",
        "rules: [{match: [{uri: {prefix: /v1/}, headers: {x-old: {exact: a}}}], rewrite: {uri: /}}]",
    ),
    "route": routes(f"{STRIP}, {WEB}"),
    "no slash": routes(f"{STRIP.replace('/v1/', '/v1')}, {API}"),
    "host": routes(f"rewrite: {{authority: b.test}}, {WEB}"),
    "delegate": routes("delegate: {name: b}") + resource("VirtualService", "b", f"{{http: [{{{STRIP}, {WEB}}}]}}"),
    "route to api": routes(f"{STRIP}, {API}"),
    "smaller share": routes("route: [{destination: {host: api}, weight: 9}, {destination: {host: web}, weight: 1}]")
    + policy("HeaderPolicy", "web", f"rules: [{{{STRIP}}}]"),
}


@pytest.mark.parametrize(
    ("place", "scope", "rewrite", "ending"),
    [
        ("gateway", "paths: [/admin]", "gateway", ""),
        ("gateway", "paths: [/admin]", "route", ""),
        ("gateway", "paths: [/admin]", "api", ""),
        ("gateway", "paths: [/admin]", "web", "also protect /v1/admin"),
        ("gateway", "paths: [/admin]", "smaller share", "also protect /v1/admin"),
        ("gateway", "paths: [/admin]", "regex", "also protect /v1/admin"),
        ("gateway", "paths: [/admin, /v1/admin]", "range", "also protect /v2/admin"),
        ("gateway", "paths: [/admin, /v1/admin, /v2/admin, /v3/admin]", "range", ""),
        ("gateway", "paths: [/admin]", "header", "also protect /v1/admin"),
        ("gateway", "paths: [/admin], hosts: [b.test]", "web", ""),
        ("gateway", "paths: [/admin/*, /v1/admin/*]", "web", ""),
        ("gateway", "paths: [/admin/*, /v1/admin/*]", "gateway", ""),
        ("gateway", "paths: [/v1/admin]", "gateway", "also protect /admin"),
        ("gateway", "paths: [/v1/admin]", "route", "also protect /admin"),
        ("gateway", "paths: [/v1/admin]", "route to api", ""),
        ("gateway", "notPaths: [/v1/*]", "web", "also protect /v1/"),
        ("gateway", "notPaths: [/v1/*]", "route to api", "is not exempt"),
        ("gateway", "notPaths: [/health, /v1/health]", "route", ""),
        ("web", "paths: [/v1/admin]", "route", "also protect /admin"),
        ("gateway", "paths: [/v1/admin]", "no slash", "also protect /v1admin"),
        ("gateway", "paths: [/v1/admin]", "delegate", "also protect /admin"),
        ("gateway", "notHosts: [a.test]", "host", "is not exempt"),
        ("gateway", "notHosts: [a.test, b.test]", "host", ""),
        ("gateway", "notPaths: [/v1/*]", "route", "is not exempt"),
        ("api", "paths: [/v1/admin]", "api", "also protect /admin"),
        ("web", "paths: [/admin]", "route", ""),
        ("web", "paths: [/v1/admin]", "route to api", ""),
    ],
)
def test_findings(place, scope, rewrite, ending):
    text = SERVICES + REWRITES[rewrite] + policy("Password", place, USERS, to(scope))
    messages = [each.message for each in analyze(documents(text)) if each.code in ("MD0215", "MD0216")]
    assert [each[-len(ending) :] for each in messages] == ([ending] if ending else [])


@pytest.mark.parametrize(
    ("kind", "spec", "code"),
    [
        ("AuthorizationPolicy", f"action: DENY, rules: [{{{to('paths: [/v1/admin]')}}}]", "MD0215"),
        ("AuthorizationPolicy", f"rules: [{{{to('notPaths: [/v1/admin]')}}}]", "MD0215"),
        ("AuthorizationPolicy", f"action: DENY, rules: [{{{to('notPaths: [/v1/*]')}}}]", "MD0216"),
        ("RateLimit", f"limits: [{{requests: 1, per: hour, {to('notPaths: [/v1/*]')}}}]", "MD0216"),
    ],
)
def test_other_kinds(kind, spec, code):
    assert code in [
        each.code for each in analyze(documents(SERVICES + REWRITES["route"] + policy(kind, "gateway", spec)))
    ]


def test_the_gateway_api():
    gateway = "{gatewayClassName: istio, listeners: [{name: http, port: 81, protocol: HTTP}]}"
    backend = "backendRefs: [{name: api, port: 80}]"
    strip = "{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}}"
    rules = f"{{{backend}}}, {{matches: [{{path: {{value: /v1}}}}], filters: [{strip}], {backend}}}"
    target = "targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: b}]"
    text = SERVICES + resource("Gateway", "b", gateway, api="gateway.networking.k8s.io/v1")
    text += resource("HTTPRoute", "b", f"{{parentRefs: [{{name: b}}], rules: [{rules}]}}")
    text += resource("Password", "b", f"{{{target}, {USERS}, {to('paths: [/v1/admin]')}}}")
    assert "MD0215" in [each.code for each in analyze(documents(text))]


@needs_features("nginx")
@pytest.mark.parametrize(
    ("kind", "place", "paths", "missing"),
    [
        ("AuthorizationPolicy", "gateway", "/admin", "/v1/admin"),
        ("RateLimit", "gateway", "/admin", "/v1/admin"),
        ("RateLimit", "gateway", "/v1/admin", ""),
        ("RateLimit", "api", "/admin", ""),
        ("Password", "gateway", "/admin", ""),
        ("Password", "api", "/v1/admin", "/admin"),
    ],
)
def test_rewrite_target_of_ingress_nginx(kind, place, paths, missing):
    scope = to(f"paths: [{paths}]")
    spec = {
        "AuthorizationPolicy": f"action: DENY, rules: [{{{scope}}}]",
        "RateLimit": f"limits: [{{requests: 1, per: hour, {scope}}}]",
        "Password": f"{USERS}, {scope}",
    }[kind]
    text = SETTING + app_service("api", "{port: 9080, name: http}") + policy(kind, place, spec)
    text += ingress({"rewrite-target": "/$1"}, "/without-groups", name="first") + ingress(
        {"rewrite-target": "/$2"}, "~/v1(/|$)(.*)", name="second", to="api"
    )
    messages = [each.message for each in analyze(documents(text)) if each.code in ("MD0215", "MD0216")]
    expected = [("Ingress default/second", missing)] if missing else []
    assert [(each.partition(" rewrites")[0], each.split()[-1]) for each in messages] == expected


@pytest.mark.parametrize("condition", ["':method': {exact: POST}", "':authority': {exact: a.test}"])
def test_a_rewrite_with_a_condition_on_a_pseudo_header_is_found(condition):
    rule = f"match: [{{uri: {{prefix: /v1/}}, headers: {{{condition}}}}}], rewrite: {{uri: /}}"
    protection = policy("Password", "gateway", USERS, to("paths: [/admin]"))
    text = SERVICES + routes() + policy("HeaderPolicy", "web", f"rules: [{{{rule}}}]") + protection
    assert any("also protect /v1/admin" in finding.message for finding in analyze(documents(text)))
