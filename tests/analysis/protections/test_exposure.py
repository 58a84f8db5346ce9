"""``meshd check`` names the ways around a gateway's protection."""

from __future__ import annotations

import pytest

from meshd.analysis.protections.exposure import admits_anybody, protected_endpoints
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.control.registry.status import scope_of
from meshd.control.sources.sidecars import workloads
from meshd.protocol.messages.proxy import Registration
from tests.support.builders.documents import documents
from tests.support.builders.resources import resource
from tests.support.builders.scopes import HASH
from tests.support.mesh.proxies import GATEWAY

SERVER = "{port: {number: 80, name: http, protocol: HTTP}, hosts: ['*']}"
SITE = resource("Gateway", "public", f"{{selector: {{istio: ingressgateway}}, servers: [{SERVER}]}}") + resource(
    "VirtualService",
    "site",
    "{hosts: [a.test], gateways: [public], http: ["
    "{match: [{uri: {prefix: /api}}], route: [{destination: {host: api, port: {number: 80}}}]},"
    "{route: [{destination: {host: shop, port: {number: 80}}}]}]}",
)
MESHD = "meshd.dev/v1"
USERS = f"users: ['ann:{HASH}']"
NAMED = "{from: [{source: {namespaces: [monitoring]}}]}"
STRICT = resource("PeerAuthentication", "default", "{mtls: {mode: STRICT}}")
SHOP, API = (
    workloads.Workload("default", name, name, Registration(service=name, address=host, inbound_port=15006, app_port=81))
    for name, host in (("shop", "10.0.0.1"), ("api", "10.0.0.2"))
)


def at_gateway(kind, fields, **more):
    return resource(
        kind,
        "a",
        f"{{selector: {{matchLabels: {{istio: ingressgateway}}}}, {fields}}}",
        namespace="istio-system",
        **more,
    )


def password(operation):
    return at_gateway("Password", f"{USERS}, to: [{{operation: {{{operation}}}}}]", api=MESHD)


PERMISSIVE = STRICT.replace("STRICT", "PERMISSIVE")


def halves(text, scope):
    return [compile_snapshot(Mesh.of((*documents(SITE + text), *workloads.documents([SHOP, API]))), scope)]


PROTECTIONS = {
    "none": ("", []),
    "all": (at_gateway("Password", USERS, api=MESHD), [SHOP, API]),
    "path": (password("hosts: [a.test], paths: [/admin/*]"), [SHOP]),
    "longer path": (password("hosts: ['*.test'], paths: [/api/admin/*]"), [API]),
    "exempt path": (password("notPaths: [/api/*]"), [SHOP]),
    "other host": (password("hosts: [b.test]"), []),
    "exempt host": (password("notHosts: [a.test]"), []),
    "token": (
        at_gateway("RequestAuthentication", "jwtRules: [{issuer: a, jwksUri: 'https://a.test/keys'}]")
        + at_gateway("AuthorizationPolicy", "rules: [{from: [{source: {requestPrincipals: ['*']}}]}]"),
        [SHOP, API],
    ),
    "blocked address": (
        at_gateway("AuthorizationPolicy", "action: DENY, rules: [{from: [{source: {ipBlocks: [192.0.2.1]}}]}]"),
        [],
    ),
}


@pytest.mark.parametrize("name", PROTECTIONS)
def test_the_endpoints_behind_a_protection(name):
    text, expected = PROTECTIONS[name]
    assert set(protected_endpoints(halves(text, GATEWAY))) == {each.place for each in expected}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", True),
        (resource("AuthorizationPolicy", "a", "{rules: [{}]}"), True),
        (resource("AuthorizationPolicy", "a", "{rules: [{from: [{source: {namespaces: [istio-system]}}]}]}"), False),
        (resource("Password", "a", f"{{{USERS}}}", api=MESHD), False),
        (STRICT, False),
        (resource("Password", "a", f"{{{USERS}, to: [{{operation: {{paths: [/admin/*]}}}}]}}", api=MESHD), False),
        (resource("Password", "a", f"{{{USERS}, to: [{{operation: {{paths: [/metrics]}}}}]}}", api=MESHD), True),
        (
            resource("AuthorizationPolicy", "a", f"{{rules: [{NAMED}, {{to: [{{operation: {{methods: [GET]}}}}]}}]}}"),
            True,
        ),
        (
            resource("AuthorizationPolicy", "a", f"{{rules: [{NAMED}, {{to: [{{operation: {{paths: [/up]}}}}]}}]}}"),
            False,
        ),
    ],
    ids=[
        "nothing",
        "allow all",
        "only the gateway",
        "own password",
        "strict",
        "same path",
        "other path",
        "open method",
        "open path",
    ],
)
def test_whether_a_sidecar_admits_anybody(text, expected):
    permissive = "" if text == STRICT else PERMISSIVE
    assert admits_anybody(halves(text + permissive, scope_of(SHOP, "cluster.local")), 81, "/admin/") == expected


def test_by_default_a_sidecar_admits_no_other_machine():
    compiled = halves("", scope_of(SHOP, "cluster.local"))
    assert not admits_anybody(compiled, 81, "/admin/")


@pytest.mark.slow
async def test_the_error_ends_with_strict(mesh):
    async def details():
        await mesh.sleep(15)
        findings = await mesh.control.program.pipeline.current_findings()
        errors = (finding for finding in findings if finding.level == "Error")
        return [(error.resource, error.message.partition(" of ")[0]) for error in errors]

    await mesh.service("shop")
    await mesh.service("api")
    mesh.gateway()
    await mesh.apply(SITE + password("paths: [/admin/*]"))
    assert await details() == []
    await mesh.apply(PERMISSIVE)
    assert await details() == [("Password istio-system/a", "requests can bypass this policy at port 15006")]
    (opened_by,) = (each.opened_by for each in await mesh.control.program.pipeline.current_findings() if each.opened_by)
    assert [name.partition(" ")[0] for name in opened_by] == ["PeerAuthentication", "deleted", "deleted"]
    await mesh.apply(STRICT)
    assert await details() == []


def test_the_sidecar_is_asked_about_the_rewritten_path():
    rewriting = SITE.replace("prefix: /api}}],", "prefix: /api/}}], rewrite: {uri: /v1/},")
    mesh = Mesh.of((*documents(rewriting + password("paths: [/api/*]")), *workloads.documents([SHOP, API])))
    assert list(protected_endpoints([compile_snapshot(mesh, GATEWAY)])[API.place]) == ["/v1/any-name"]


def test_an_open_path_below_a_protected_prefix():
    text = resource("AuthorizationPolicy", "a", f"{{rules: [{NAMED}, {{to: [{{operation: {{paths: [/admin/a]}}}}]}}]}}")
    assert admits_anybody(halves(text + PERMISSIVE, scope_of(SHOP, "cluster.local")), 81, "/admin/any-name")


def test_the_sidecar_is_asked_about_the_path_after_a_header_policy():
    rules = "rules: [{match: [{uri: {prefix: /old/}}], rewrite: {uri: /api/}}]"
    text = at_gateway("HeaderPolicy", rules, api=MESHD) + password("paths: [/old/*]")
    assert protected_endpoints(halves(text, GATEWAY)) == {API.place: {"/api/any-name": "Password istio-system/a"}}


def test_a_route_for_some_clients_counts_too():
    conditional = SITE.replace("uri: {prefix: /api}", "queryParams: {beta: {exact: 'yes'}}")
    mesh = Mesh.of((*documents(conditional + password("paths: [/admin]")), *workloads.documents([SHOP, API])))
    assert set(protected_endpoints([compile_snapshot(mesh, GATEWAY)])) == {SHOP.place, API.place}


@pytest.mark.parametrize(
    ("spec", "expected"),
    [
        ("action: DENY, rules: [{to: [{operation: {paths: [/admin/*]}}]}]", False),
        ("action: DENY, rules: [{when: [{key: 'request.headers[x-key]', notValues: [a]}]}]", True),
        ("action: DENY, rules: [{from: [{source: {ipBlocks: [0.0.0.0/1]}}]}]", True),
        ("rules: [{when: [{key: 'request.headers[x-key]', values: [a]}]}]", True),
        ("rules: [{when: [{key: source.namespace, values: [a]}]}]", False),
    ],
    ids=["denied path", "denied header", "denied addresses", "allowed header", "allowed namespace"],
)
def test_a_stranger_chooses_headers_and_addresses_but_no_identity(spec, expected):
    text = resource("AuthorizationPolicy", "a", f"{{{spec}}}") + PERMISSIVE
    assert admits_anybody(halves(text, scope_of(SHOP, "cluster.local")), 81, "/admin/") == expected
