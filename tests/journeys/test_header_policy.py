"""HeaderPolicies as traffic meets them: before policies and routes, at a workload and at a gateway."""

from __future__ import annotations

import pytest

from meshd.testing import Mesh
from tests.journeys.bookinfo import add_reviews
from tests.support.builders.resources import app_policy, ingress_policy, ingress_routes, mesh_config
from tests.support.system.pages import example

pytestmark = pytest.mark.slow


OLD_PATHS = """
apiVersion: meshd.dev/v1
kind: HeaderPolicy
metadata: {name: reviews}
spec:
  selector: {matchLabels: {app: reviews}}
  rules:
  - match: [{uri: {prefix: /v1/}}]
    rewrite: {uri: /}
  - headers:
      request: {set: {x-client: "%DOWNSTREAM_PEER_URI_SAN%"}, remove: [x-debug]}
      response: {set: {x-frame-options: DENY}}
  - match: [{headers: {user: {exact: ann}}, method: {exact: GET}}]
    headers: {response: {add: {x-hello: "%REQ(user)%"}}}
"""
NO_ADMIN = app_policy(
    "AuthorizationPolicy", "reviews", "action: DENY, rules: [{to: [{operation: {paths: [/admin*]}}]}]"
)


async def test_what_the_application_gets_is_what_policies_judge(mesh: Mesh) -> None:
    reviews = add_reviews(mesh, OLD_PATHS, NO_ADMIN)
    found = await mesh.call("productpage", "GET http://reviews/v1/0?a=1", headers={"x-debug": "1", "user": "ann"})
    found.expect(status=200, headers={"x-frame-options": "DENY", "x-hello": "ann"})
    got = reviews.requests[-1]
    assert (got.path, got.headers["x-client"]) == ("/0?a=1", "spiffe://cluster.local/ns/default/sa/productpage")
    assert got.headers["x-envoy-original-path"] == "/v1/0?a=1"
    assert "x-debug" not in got.headers
    for path in ("admin", "v1/admin", "v1/x/../admin", "v1/%2e/admin"):
        denied = await mesh.call("productpage", f"GET http://reviews/{path}")
        # Answers of the proxy are answers of the workload.
        denied.expect(status=403, headers={"x-frame-options": "DENY"})
    assert len(reviews.requests) == 1


DOOR = ingress_routes(
    "shop.example.com",
    "{match: [{headers: {x-group: {exact: admin}}}], route: [{destination: {host: admin, port: {number: 9080}}}]}",
    "{match: [{uri: {prefix: /reviews}}], route: [{destination: {host: reviews, port: {number: 9080}}}]}",
)
AT_THE_DOOR = """
apiVersion: meshd.dev/v1
kind: HeaderPolicy
metadata: {name: door, namespace: istio-system}
spec:
  selector: {matchLabels: {istio: ingressgateway}}
  rules:
  - headers: {request: {remove: [x-group]}}
  - match: [{headers: {user: {exact: jason}}}]
    headers: {request: {set: {x-group: admin}}}
  - match: [{uri: {prefix: /opinions}}]
    rewrite: {uri: /reviews}
  - match: [{authority: {exact: old.example.com}}]
    rewrite: {authority: shop.example.com}
  - match: [{uri: {prefix: /account}}]
    rewrite: {uriRegexRewrite: {match: '^/account/(\\w+)', rewrite: '/u/\\1'}}
    redirect: {scheme: https, authority: id.example.com, redirectCode: 308}
"""


async def test_a_gateway_chooses_routes_by_what_its_policies_have_made(mesh: Mesh) -> None:
    mesh.service("reviews")
    mesh.service("admin")
    gateway = mesh.gateway()
    await mesh.apply(DOOR, AT_THE_DOOR)
    (await gateway.call("GET", "http://shop.example.com/opinions/1")).expect(status=200, served_by="reviews")
    (await gateway.call("GET", "http://old.example.com/reviews")).expect(status=200, served_by="reviews")
    (await gateway.call("GET", "http://shop.example.com/other")).expect(status=404)
    # Only the gateway says who is of which group.
    forged = await gateway.call("GET", "http://shop.example.com/other", headers={"x-group": "admin"})
    forged.expect(status=404)
    jason = await gateway.call("GET", "http://shop.example.com/other", headers={"user": "jason"})
    jason.expect(status=200, served_by="admin")
    away = await gateway.call("GET", "http://shop.example.com/account/ann?x=1")
    away.expect(status=308, headers={"location": "https://id.example.com/u/ann?x=1"})


JUDGE = "{name: judge, envoyExtAuthzHttp: {service: judge.default.svc.cluster.local, port: 8000}}"
CUSTOM = 'action: CUSTOM, provider: {name: judge}, rules: [{to: [{operation: {paths: ["/reviews*"]}}]}]'
ASKED = mesh_config(f"extensionProviders: [{JUDGE}]") + ingress_policy("AuthorizationPolicy", "ask", CUSTOM)


async def test_an_authorizer_is_asked_about_requests_that_only_a_policy_gives_a_route(mesh: Mesh) -> None:
    mesh.service("reviews")
    mesh.service("judge", 403, port=8000)
    gateway = mesh.gateway()
    await mesh.apply(DOOR, AT_THE_DOOR, ASKED)
    for path in ("reviews/1", "opinions/1"):
        (await gateway.call("GET", f"http://shop.example.com/{path}")).expect(status=403)


FOR_BROWSERS = """
apiVersion: meshd.dev/v1
kind: HeaderPolicy
metadata: {name: browsers, namespace: istio-system}
spec:
  selector: {matchLabels: {istio: ingressgateway}}
  rules:
  - compression: {algorithms: [gzip], minLength: 1}
    headers: {response: {set: {content-type: text/plain}}}
  - match: [{headers: {x-group: {exact: admin}}}]
    errorPage: {html: <h1>Sorry</h1>}
"""


async def test_a_gateway_compresses_responses_and_has_its_own_error_page(mesh: Mesh) -> None:
    mesh.service("reviews")
    gateway = mesh.gateway()
    await mesh.apply(DOOR, FOR_BROWSERS)
    found = await gateway.call("GET", "http://shop.example.com/reviews", headers={"accept-encoding": "gzip"})
    found.expect(status=200, headers={"content-encoding": "gzip", "vary": "Accept-Encoding"})
    # No workload has registered the service admin.
    headers = {"x-group": "admin", "accept": "text/html"}
    failed = await gateway.call("GET", "http://shop.example.com/", headers=headers)
    failed.expect(status=503, headers={"content-type": "text/html; charset=utf-8"})
    assert failed.body == b"<h1>Sorry</h1>"


async def test_the_how_to(mesh: Mesh) -> None:
    reviews = mesh.service("reviews")
    mesh.service("productpage")
    text = example("traffic/headers-and-urls.md", "name: reviews")
    assert mesh.put(text) == ()
    await mesh.settled()
    answer = await mesh.call("productpage", "GET http://reviews/v1/0", headers={"x-debug": "1"})
    answer.expect(status=200, headers={"x-frame-options": "DENY"})
    got = reviews.requests[-1]
    assert (got.path, got.headers["x-caller"]) == ("/0", "spiffe://cluster.local/ns/default/sa/productpage")
    away = await mesh.call("productpage", "GET http://reviews/old?a=1")
    away.expect(status=302, headers={"location": "http://reviews/search?q=%2Fold%3Fa%3D1"})
