"""A second route to the service of a protected site, and the ways to say that it is public."""

from __future__ import annotations

import pytest

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.protections.coverage import Coverage
from meshd.analysis.protections.findings import running_findings, with_bypass_errors
from meshd.config.kinds.problems import Level
from tests.support.builders.documents import documents
from tests.support.builders.resources import app_service, http_gateway, ingress_policy, resource
from tests.support.builders.scopes import USERS, to
from tests.support.builders.sites import Store
from tests.support.mesh.proxies import GATEWAY


def rule(match="", more="", destination="host: web, port: {number: 80}"):
    fields = [f"match: [{{{match}}}]" if match else "", more, f"route: [{{destination: {{{destination}}}}}]"]
    return f"{{{', '.join(filter(None, fields))}}}"


def site(name, *rules, host="", gateway="a", **metadata):
    spec = f"{{hosts: ['{host or f'{name}.test'}'], gateways: [{gateway}], http: [{', '.join(rules or [rule()])}]}}"
    return resource("VirtualService", name, spec, **metadata)


def password(scope="", name="staff", host="shop.test"):
    return ingress_policy("Password", name, USERS, to(f"hosts: [{host}], {scope}"))


def public(sites):
    return {"annotations": f"{{meshd.dev/own-password: '{sites}'}}"}


def version(name):
    return rule(destination=f"host: web, subset: {name}, port: {{number: 80}}")


def bypasses(text):
    subsets = "[{name: a, labels: {version: a}}, {name: b, labels: {version: b}}]"
    context = (
        app_service("web", "{name: http, port: 80}") + app_service("blog", "{name: http, port: 80}") + http_gateway("a")
    )
    context += resource("DestinationRule", "web", f"{{host: web, subsets: {subsets}}}")
    config = MeshConfiguration.of(documents(context + text), complete=True)
    config.proxies = (GATEWAY,)
    return [finding for finding in with_bypass_errors(running_findings(Coverage(config))) if finding.opened_by]


SHOP, ALL, ADMIN = site("shop"), password(), password("paths: [/admin/*]")
OFFICE = "action: ALLOW, entries: [192.0.2.1]"
API, STRIP = "uri: {prefix: /api/}", "rewrite: {uri: /}"
REGEX = "rewrite: {uriRegexRewrite: {match: '^/api(/.*)', rewrite: '\\1'}}"
REFUSAL = "{match: [{uri: {prefix: /admin}}], directResponse: {status: 404}}"
HTTP_ROUTE = resource(
    "Gateway",
    "b",
    "{gatewayClassName: istio, listeners: [{name: a, port: 81, protocol: HTTP}]}",
    api="gateway.networking.k8s.io/v1",
) + resource(
    "HTTPRoute",
    "old",
    "{parentRefs: [{name: b}], hostnames: [old.test], rules: [{backendRefs: [{name: web, port: 80}]}]}",
)
OPEN = {
    "another host": (SHOP + ALL + site("old"), "old.test/"),
    "a wildcard": (SHOP + ALL + site("old", host="*.test"), "*.test/"),
    "a path of the site": (SHOP + ALL + site("old", rule(API)), "old.test/api/"),
    "the protected path": (SHOP + ADMIN + site("old"), "old.test/admin"),
    "a stripped prefix": (SHOP + ADMIN + site("old", rule(API, STRIP)), "old.test/api/admin"),
    "an expression": (SHOP + ADMIN + site("old", rule(API, REGEX)), "old.test/api/admin"),
    "an added prefix": (SHOP + ADMIN + site("old", rule("uri: {prefix: /}", "rewrite: {uri: /admin/}")), "old.test/"),
    "a rewrite at the site": (site("shop", rule(API, STRIP)) + password("paths: [/api/a]") + site("old"), "old.test/a"),
    "a header": (SHOP + ALL + site("old", rule("headers: {a: {exact: b}}")), "old.test/"),
    "a host in a condition": (SHOP + ALL + site("old", rule("authority: {exact: b.org}"), host="*"), "b.org/"),
    "a subset": (SHOP + ALL + site("old", version("a")), "old.test/"),
    "an HTTPRoute": (SHOP + ALL + HTTP_ROUTE, "old.test/"),
    "an allow list": (SHOP + site("old") + ingress_policy("AccessList", "a", OFFICE, to("hosts: [shop.test]")), "old.test/"),
    "another page has a password": (SHOP + ADMIN + site("old") + password("paths: [/a]", "b", "old.test"), "old.test/admin"),
    "another path is public": (SHOP + ADMIN + site("old", **public("old.test/api")), "old.test/admin"),
}  # fmt: skip
CLOSED = {
    "another service": SHOP + ALL + site("old", rule(destination="host: blog")),
    "another version": site("shop", version("a")) + ALL + site("old", version("b")),
    "another bucket": site("shop", rule("", "rewrite: {authority: a}")) + ALL + site("old", rule("", "rewrite: {authority: b}")),
    "another path": SHOP + ADMIN + site("old", rule(API)),
    "an excepted path": SHOP + password("notPaths: [/api/*]") + site("old", rule(API)),
    "a path that the site lacks": site("shop", rule("uri: {prefix: /admin}")) + ALL + site("old", rule(API)),
    "an earlier refusal": SHOP + ADMIN + site("old", REFUSAL, rule()),
    "both in the scope": SHOP + password(host="shop.test, old.test") + site("old"),
    "its own password": SHOP + ALL + site("old") + password(name="b", host="old.test"),
    "its own allow list": SHOP + ALL + site("old") + ingress_policy("AccessList", "a", OFFICE, to("hosts: [old.test]")),
    "an excepted host": SHOP + password("notHosts: [old.test]") + site("old"),
    "a public host": SHOP + ALL + site("old", **public("old.test")),
    "a public path": SHOP + ALL + site("old", rule(API), **public("old.test/api")),
    "only this machine": SHOP + ALL + site("old", host="old.localhost"),
}  # fmt: skip


@pytest.mark.parametrize("case", OPEN)
def test_a_second_route_to_a_protected_page_is_an_error(case):
    text, url = OPEN[case]
    (finding,) = (found for found in bypasses(text) if found.opened_by[0].endswith("/old"))
    assert (finding.code, finding.level) == ("MD0262", Level.ERROR)
    assert f"default/old leads {url}" in finding.message


@pytest.mark.parametrize("case", CLOSED)
def test_another_route_is_no_bypass(case):
    assert not bypasses(CLOSED[case])


def test_the_hint_for_a_published_site_ends_the_error():
    store = Store()
    store.publish("web", "http://shop.test", "")
    store.publish("web", "http://second.test")
    assert not bypasses(store.text() + site("all", host="*")), "the Password covers these routes"
    (finding,) = bypasses(store.text() + site("old"))
    assert 'annotate it with meshd.dev/own-password: "old.test"' in finding.message
    assert not bypasses(store.text() + site("old", **public("old.test")))


@pytest.mark.parametrize("is_declared", [True, False])
def test_a_site_that_is_published_without_a_password(is_declared):
    store = Store()
    store.publish("web", "http://old.test", drops_password=is_declared)
    assert bool(bypasses(store.text() + SHOP + ALL)) != is_declared
