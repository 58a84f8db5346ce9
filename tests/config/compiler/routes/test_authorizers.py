"""The filter ExternalAuth. ``tests/interop/test_external_auth.py`` compares its fields with Envoy and grpcio."""

from __future__ import annotations

import pytest

from meshd.config.model.gateway_api.backends import Grants
from meshd.config.model.gateway_api.status.evaluation import References
from meshd.config.model.mesh import Mesh
from meshd.protocol.snapshot.route import DirectResponse
from tests.support.builders import gateway_api
from tests.support.builders.compiled import GATEWAY, compiled
from tests.support.builders.documents import documents
from tests.support.builders.resources import resource
from tests.support.fakes.backends import answer
from tests.support.mesh import proxies

API = "gateway.networking.k8s.io/v1"
EDGE = gateway_api.gateway("{name: http, port: 80, protocol: HTTP}")
HOSTNAME = "group: networking.istio.io, kind: Hostname"
LOGIN = f"{HOSTNAME}, name: login.test, port: 80"
WEB = f"{{{HOSTNAME}, name: web.default.svc.cluster.local, port: 9080}}"
UNRESOLVED = resource("ServiceEntry", "any", "{hosts: [any.test], ports: [{number: 80, name: http}]}", namespace="shop")


def check(backend=LOGIN, more="http: {}"):
    return f"{{type: ExternalAuth, externalAuth: {{protocol: HTTP, backendRef: {{{backend}}}, {more}}}}}"


def http_route(*rules, parent="name: edge"):
    spec = f"{{parentRefs: [{{{parent}}}], rules: [{', '.join(rules)}]}}"
    return resource("HTTPRoute", "r", spec, api=API, namespace="shop")


def rule(*filters, to=WEB):
    return f"{{filters: [{', '.join(filters)}], backendRefs: [{to}]}}"


def only_route(text):
    [table] = compiled(gateway_api.SERVICES + EDGE + text, GATEWAY).route_tables
    [route] = table.virtual_hosts[0].routes
    return route


async def test_the_authorizer_decides_about_the_requests_of_its_rule(nursery, autojump_clock):
    public = f"{{matches: [{{path: {{value: /public}}}}], backendRefs: [{WEB}]}}"
    text = EDGE + http_route(public, rule(check(more="http: {path: /check, allowedResponseHeaders: [X-User]}")))
    proxy = await proxies.start_proxy(nursery, text, proxies.GATEWAY)
    proxy.login.script(answer(401), answer(204), answer(503), answer(200, headers=[(b"x-user", b"ann")]))
    assert [await proxy.status("/a?b", {"x-user": "root"}) for _ in range(4)] == [401, 204, 403, 200]
    assert proxy.received("x-user") == "ann"
    assert await proxy.status("/", {"x-user": "root"}) == 200
    assert proxy.received("x-user") is None
    assert await proxy.status("/public") == 200
    assert len(proxy.login.requests) == 5


async def test_the_client_cannot_choose_the_authorizer(nursery, autojump_clock):
    policy = "{host: login.test, trafficPolicy: {loadBalancer: {simple: PASSTHROUGH}}}"
    text = EDGE + http_route(rule(check())) + resource("DestinationRule", "login", policy, namespace="istio-system")
    proxy = await proxies.start_proxy(nursery, text, proxies.GATEWAY)
    assert await proxy.status(host=proxies.APP) == 403


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("backend", "reason", "condition"),
    [
        ("name: nobody, port: 80", "there is no service nobody.shop", "BackendNotFound"),
        ("name: gold, namespace: vault, port: 80", "no ReferenceGrant", "RefNotPermitted"),
        ("name: pay, kind: Pod, port: 80", "cannot be a backend", "InvalidKind"),
        ("name: pay, port: 81", "only the port 80", None),
        (f"{HOSTNAME}, name: any.test, port: 80", "the client would choose the address", None),
    ],
)
def test_an_unusable_authorizer_closes_its_rule(backend, reason, condition):
    text = UNRESOLVED + http_route(rule(check(backend), to="{name: cart, port: 80}"))
    action = only_route(text).action
    assert (action.status, reason in action.reason) == (500, True), action
    *others, route = documents(gateway_api.SERVICES + text)
    fault = References(Mesh.of(others).by_host, Grants()).fault(route, enforced=True)
    assert (fault and fault.reason) == condition


def test_a_grant_allows_an_authorizer_of_another_namespace():
    text = http_route(rule(check("name: gold, namespace: vault, port: 80"), to="{name: cart, port: 80}"))
    [spec] = only_route(text + gateway_api.grant("HTTPRoute", "kind: Service")).filters
    assert spec.authorization.cluster == "outbound|80||gold.vault.svc.cluster.local"


def test_the_filter_of_a_backend_closes_its_requests():
    checked = f"{{name: cart, port: 80, filters: [{check('name: pay, port: 80')}]}}"
    action = only_route(http_route(rule(to=checked))).action
    assert isinstance(action, DirectResponse)
    assert (action.status, "ExternalAuth of a backendRef" in action.reason) == (500, True)
    shared = only_route(http_route(rule(to=f"{checked}, {{name: pay, port: 80}}"))).action
    assert [name for name, _ in shared.missing] == [shared.clusters[0].cluster]


@pytest.mark.parametrize("listed", ["", "x-user, x-hop, Proxy-Authorization, http2-settings"])
async def test_control_headers_of_the_authorizer_are_never_copied(nursery, autojump_clock, listed):
    text = EDGE + http_route(rule(check(more=f"http: {{allowedResponseHeaders: [{listed}]}}")))
    proxy = await proxies.start_proxy(nursery, text, proxies.GATEWAY)
    names = ("x-user", "x-hop", "proxy-authorization", "http2-settings")
    headers = [(b"connection", b"x-hop"), *((name.encode(), b"a") for name in names)]
    proxy.login.script(answer(200, headers=headers))
    assert await proxy.status() == 200
    assert [name for name in names if proxy.received(name)] == ["x-user"]
