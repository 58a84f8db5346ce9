"""Action CUSTOM as Istio's task page has it: a sample authorizer in the mesh, asked by HTTP and by gRPC."""

from __future__ import annotations

from pathlib import Path

import pytest

from meshd.testing import Mesh, Received, authorizer, hang, respond
from tests.support.builders.resources import ingress_policy, ingress_routes, mesh_config, resource
from tests.support.system.pages import (
    GATEWAY_FILE,
    example,
    needs_curl,
    play,
    read_strictly,
    saved_files,
    steps,
    with_gateway,
)
from tests.support.system.paths import DOCS

pytestmark = pytest.mark.slow


PAGE = "security/external-authorization.md"

PROVIDERS = mesh_config("""
extensionProviders:
- name: "sample-ext-authz-grpc"
  envoyExtAuthzGrpc:
    service: "ext-authz-grpc.default.svc.cluster.local"
    port: "9000"
- name: "sample-ext-authz-http"
  envoyExtAuthzHttp:
    service: "ext-authz.default.svc.cluster.local"
    port: "8000"
    timeout: 3s
    includeRequestHeadersInCheck: ["x-ext-authz"]
    headersToUpstreamOnAllow: ["x-ext-authz-check-result"]
    headersToDownstreamOnDeny: ["x-ext-authz-check-result"]
""")
POLICY = """
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: ext-authz}
spec:
  selector: {matchLabels: {app: httpbin}}
  action: CUSTOM
  provider: {name: PROVIDER}
  rules:
  - to: [{operation: {paths: ["/headers"]}}]
"""


def sample(request: Received) -> object:
    """What Istio's sample decides, and says."""
    allowed = request.headers.get("x-ext-authz") == "allow"
    said = {"x-ext-authz-check-result": "allowed" if allowed else "denied"}
    return respond(200 if allowed else 403, "denied by ext_authz for not found header `x-ext-authz: allow`", said)


async def test_by_http(mesh: Mesh) -> None:
    httpbin = mesh.service("httpbin")
    checks = mesh.service("ext-authz", sample, port=8000)
    mesh.service("curl")
    await mesh.apply(PROVIDERS, POLICY.replace("PROVIDER", "sample-ext-authz-http"))
    denied = await mesh.call("curl", "GET http://httpbin/headers", headers={"x-ext-authz": "deny"})
    denied.expect(status=403, headers={"x-ext-authz-check-result": "denied"})
    assert denied.body.startswith(b"denied by ext_authz for not found header")
    assert denied.reason.startswith(
        "UAEX; external authorizer sample-ext-authz-http (called because of ns[default]-policy[ext"
    )
    record = httpbin.sidecar.log[-1]
    assert (record.status, record.flags, record.detail) == (403, ("UAEX",), "ext_authz_denied")
    allowed = await mesh.call("curl", "GET http://httpbin/headers", headers={"x-ext-authz": "allow"})
    allowed.expect(status=200)
    assert httpbin.requests[-1].headers["x-ext-authz-check-result"] == "allowed"
    (await mesh.call("curl", "GET http://httpbin/ip")).expect(status=200)
    assert [each.path for each in checks.requests] == ["/headers", "/headers"]
    # The authorizer is a service like any other: with mutual TLS, and with policies of its own.
    assert {each.principal for each in checks.sidecar.log} == {"cluster.local/ns/default/sa/httpbin"}


async def test_by_grpc(mesh: Mesh) -> None:
    httpbin = mesh.service("httpbin")
    decide = authorizer(lambda request: request.headers.get("x-ext-authz") == "allow" or 401)
    mesh.service("ext-authz-grpc", decide, port=9000, protocol="grpc")
    mesh.service("curl")
    await mesh.apply(PROVIDERS, POLICY.replace("PROVIDER", "sample-ext-authz-grpc"))
    assert (await mesh.call("curl", "GET http://httpbin/headers")).status == 401
    allowed = await mesh.call("curl", "GET http://httpbin/headers", headers={"x-ext-authz": "allow"})
    allowed.expect(status=200)
    assert len(httpbin.requests) == 1


async def test_custom_comes_first_and_the_rest_still_holds(mesh: Mesh) -> None:
    mesh.service("httpbin")
    checks = mesh.service("ext-authz", authorizer(lambda request: "no" not in request.path), port=8000)
    mesh.service("curl")
    deny = POLICY.replace("CUSTOM", "DENY").replace("  provider: {name: PROVIDER}\n", "").replace("ext-authz", "deny")
    everything = POLICY.replace("PROVIDER", "sample-ext-authz-http").replace('"/headers"', '"/*"')
    await mesh.apply(PROVIDERS, everything, deny)
    refused = await mesh.call("curl", "GET http://httpbin/headers")
    assert (refused.status, refused.body) == (403, b"RBAC: access denied")
    assert (await mesh.call("curl", "GET http://httpbin/no")).reason.startswith("UAEX")
    assert (await mesh.call("curl", "GET http://httpbin/other")).status == 200
    assert len(checks.requests) == 3


async def test_a_policy_for_everybody_leaves_the_authorizer_itself_alone(mesh: Mesh) -> None:
    mesh.service("httpbin")
    checks = mesh.service("ext-authz", authorizer(lambda request: request.path == "/yes"), port=8000)
    mesh.service("curl")
    everywhere = POLICY.replace("  selector: {matchLabels: {app: httpbin}}\n", "").replace('"/headers"', '"*"')
    await mesh.apply(PROVIDERS, everywhere.replace("PROVIDER", "sample-ext-authz-http"))
    assert (await mesh.call("curl", "GET http://httpbin/yes")).status == 200
    assert (await mesh.call("curl", "GET http://httpbin/no")).status == 403
    assert len(checks.requests) == 2


async def test_an_authorizer_that_is_silent_or_unknown(mesh: Mesh) -> None:
    mesh.service("httpbin")
    mesh.service("ext-authz", hang(), port=8000)
    mesh.service("curl")
    policy = POLICY.replace("PROVIDER", "sample-ext-authz-http")
    await mesh.apply(PROVIDERS, policy)
    began = mesh.now()
    refused = await mesh.call("curl", "GET http://httpbin/headers")
    assert (refused.status, refused.body, round(mesh.now() - began, 1)) == (403, b"", 3.0)
    assert "the service did not respond within 3 s" in refused.reason
    await mesh.apply(POLICY.replace("PROVIDER", "nobody"))
    assert "because its provider cannot be called" in (await mesh.call("curl", "GET http://httpbin/headers")).reason


LEADING = mesh_config("""
extensionProviders:
- name: groups
  envoyExtAuthzHttp:
    service: ext-authz.default.svc.cluster.local
    port: 8000
    includeRequestHeadersInCheck: [x-user]
    headersToUpstreamOnAllow: [x-group]
    clearRouteCache: true
""")
LEADING += ingress_policy("AuthorizationPolicy", "groups", "action: CUSTOM, provider: {name: groups}, rules: [{}]")
LEADING += ingress_routes(
    "*",
    "{match: [{headers: {x-group: {exact: testers}}}], route: [{destination: {host: new}}]}",
    "{route: [{destination: {host: old}}]}",
)


async def test_an_authorizer_leads_the_way(mesh: Mesh) -> None:
    def group(request: Received) -> object:
        return respond(200, "", {"x-group": "testers" if request.headers.get("x-user") == "ann" else "others"})

    for name in ("new", "old"):
        mesh.service(name)
    mesh.service("ext-authz", group, port=8000)
    gateway = mesh.gateway()
    await mesh.apply(LEADING)
    for user, served_by in (("ann", "new"), ("bob", "old")):
        # What the client says of its group counts for nothing.
        told = {"x-user": user, "x-group": "testers"}
        (await gateway.call("GET", "http://shop.example/", headers=told)).expect(status=200, served_by=served_by)


@pytest.mark.undisturbed(reason="no mesh runs")
def test_the_page_is_what_is_explained() -> None:
    _, _, gateway = (DOCS.parent / GATEWAY_FILE).read_text(encoding="utf-8").partition("\n")
    told = (DOCS.parent / "tests" / "golden" / "explain" / "external-authorizer.txt").read_text(encoding="utf-8")
    assert told.endswith(example(PAGE, "name: keys") + "---\n" + gateway)


@needs_curl
def test_the_page_works(environ: dict[str, str], tmp_path: Path) -> None:
    told = steps(with_gateway(read_strictly(PAGE)), ("8097", "8098", "8099"))
    assert saved_files(told) == ["gateway.yaml", "authorizer.py", "authorizer.yaml"]
    assert "ext_authz_denied" in play(told, environ, tmp_path)


def checked_route(parent: str, authorizer_reference: str, protocol: str) -> str:
    check = f"{{type: ExternalAuth, externalAuth: {{protocol: {protocol}, backendRef: {{{authorizer_reference}}}}}}}"
    rule = f"{{filters: [{check}], backendRefs: [{{name: httpbin, port: 8000}}]}}"
    return resource("HTTPRoute", "httpbin", f"{{parentRefs: [{{{parent}}}], rules: [{rule}]}}", api=GATEWAY_API)


GATEWAY_API = "gateway.networking.k8s.io/v1"
KEY = {"authorization": "sesame"}


def with_key(request: Received) -> int:
    return 200 if request.headers.get("authorization") == "sesame" else 401


async def test_the_filter_of_a_route_follows_its_authorizer_and_its_grant(mesh: Mesh) -> None:
    mesh.service("httpbin", port=8000)
    gateway = mesh.gateway()
    listeners = "{gatewayClassName: istio, listeners: [{name: http, port: 80, protocol: HTTP}]}"
    source = "{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: default}"
    grant = resource(
        "ReferenceGrant",
        "login",
        f"{{from: [{source}], to: [{{group: '', kind: Service}}]}}",
        api=GATEWAY_API,
        namespace="login",
    )

    async def statuses() -> list[int]:
        return [(await gateway.call("GET", "http://shop.example/", headers=each)).status for each in ({}, KEY)]

    route = checked_route("name: public", "name: keys, namespace: login, port: 9000", "GRPC")
    await mesh.apply(resource("Gateway", "public", listeners, api=GATEWAY_API), route, grant)
    assert await statuses() == [500, 500]
    mesh.service("keys", authorizer(with_key), port=9000, protocol="grpc", namespace="login")
    assert await statuses() == [401, 200]
    await mesh.apply(grant.replace("namespace: default", "namespace: other"))
    assert await statuses() == [500, 500]
    await mesh.apply(grant)
    assert await statuses() == [401, 200]


async def test_the_filter_of_a_route_in_the_sidecar_of_a_caller(mesh: Mesh) -> None:
    mesh.service("httpbin", port=8000)
    mesh.service("curl")
    only_httpbin = resource("Sidecar", "default", "{egress: [{hosts: [./httpbin.default.svc.cluster.local]}]}")
    await mesh.apply(
        only_httpbin, checked_route("group: '', kind: Service, name: httpbin", "name: keys, port: 9000", "HTTP")
    )
    assert "there is no service keys.default" in (await mesh.call("curl", "GET http://httpbin:8000/")).reason
    mesh.service("keys", authorizer(with_key), port=9000)
    denied = await mesh.call("curl", "GET http://httpbin:8000/")
    assert (denied.status, "because of HTTPRoute default/httpbin" in denied.reason) == (401, True)
    (await mesh.call("curl", "GET http://httpbin:8000/", headers=KEY)).expect(status=200)
