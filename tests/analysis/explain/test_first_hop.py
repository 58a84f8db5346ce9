"""Who serves a Gateway of the Gateway API, when documents do not say it."""

from __future__ import annotations

import pytest

from tests.analysis.explain.documents import told

NAMED = "gateway.networking.k8s.io/gateway-name"
URL = "http://shop.example.com/"


def edge(more: str = "", annotations: str = "", namespace: str = "shop") -> str:
    return f"""
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {{name: edge, namespace: {namespace}, annotations: {{{annotations}}}}}
spec: {{gatewayClassName: istio, listeners: [{{name: http, port: 80, protocol: HTTP}}]{more}}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {{name: all, namespace: {namespace}}}
spec: {{parentRefs: [{{name: edge}}], rules: [{{filters: [{{type: RequestRedirect, requestRedirect: {{port: 81}}}}]}}]}}
"""


@pytest.mark.parametrize(
    ("annotations", "account"), [("", "edge-istio"), ("gateway.istio.io/service-account: porter", "porter")]
)
def test_it_runs_beside_its_gateway_as_a_controller_starts_it(annotations: str, account: str) -> None:
    view = told(edge(annotations=annotations), URL, through="edge").hops[0].view
    assert (view.scope.namespace, view.scope.service_account) == ("shop", account)
    assert dict(view.scope.labels)[NAMED] == "edge"
    assert view.notes == (
        f"no workload of this gateway is known, so the explanation assumes that it runs as shop/{account}",
    )


def test_policies_for_the_gateway_are_asked() -> None:
    policy = """
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: few, namespace: shop}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: edge}]
  rules: [{from: [{source: {ipBlocks: [10.1.0.0/16]}}]}]
"""
    assert told(edge() + policy, URL, through="edge", client="10.2.0.1").verdict == "deny"
    assert told(edge() + policy, URL, through="edge", client="10.1.0.1").verdict == "redirect"


def test_policies_ask_for_the_older_label_too() -> None:
    policy = """
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: nobody, namespace: shop}
spec: {selector: {matchLabels: {istio.io/gateway-name: edge, tier: front}}}
"""
    labelled = edge(", infrastructure: {labels: {tier: front}}")
    assert told(labelled + policy, URL, through="edge").verdict == "deny"
    assert told(edge() + policy, URL, through="edge").verdict == "redirect"


OUTSIDE = """
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: news}
spec: {hosts: [news.example], ports: [{number: 80, name: http, protocol: HTTP}], resolution: DNS}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: exit, annotations: {%s}}
spec: {gatewayClassName: istio, listeners: [{name: http, port: 80, protocol: HTTP}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: to-exit}
spec:
  parentRefs: [{group: networking.istio.io, kind: ServiceEntry, name: news}]
  rules: [{backendRefs: [{name: %s, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: from-exit}
spec:
  parentRefs: [{name: exit}]
  rules: [{backendRefs: [{group: networking.istio.io, kind: Hostname, name: news.example, port: 80}]}]
"""


@pytest.mark.parametrize(
    ("annotations", "service"), [("", "exit-istio"), ("gateway.istio.io/name-override: way-out", "way-out")]
)
def test_routes_know_the_service_that_a_controller_makes(annotations: str, service: str) -> None:
    found = told(OUTSIDE % (annotations, service), "http://news.example/", from_="default/web")
    assert [hop.decision.cluster for hop in found.hops] == [
        f"outbound|80||{service}.default.svc.cluster.local",
        "outbound|80||news.example",
    ]
    assert found.hops[1].view.scope.service_account == "exit-istio"


def test_one_with_a_service_of_its_own_is_that_service_s_workload() -> None:
    service = """
---
apiVersion: v1
kind: Service
metadata: {name: door, namespace: shop}
spec: {selector: {app: door}, ports: [{name: http, port: 80, targetPort: 8080}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: door, namespace: shop}
spec: {template: {metadata: {labels: {app: door}}, spec: {serviceAccountName: porter}}}
"""
    address = ", addresses: [{type: Hostname, value: door.shop.svc.cluster.local}]"
    found = told(edge(address) + service, URL, through="edge").hops[0]
    assert (found.view.scope.service_account, found.decision.listener) == ("porter", "0.0.0.0_8080")


def test_namesakes_are_told_apart_by_their_namespace() -> None:
    text = edge() + "---" + edge(namespace="vault")
    for namespace in ("shop", "vault"):
        assert told(text, URL, through=f"{namespace}/edge").hops[0].view.scope.namespace == namespace


CORS = """
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: reviews}
spec:
  hosts: [reviews]
  http:
  - corsPolicy: {allowOrigins: [{exact: "https://a.example"}], allowMethods: [GET], maxAge: 1h}
    route: [{destination: {host: reviews}}]
"""


def test_what_browsers_are_told() -> None:
    origin = ("access-control-allow-origin", "https://a.example")
    found = told(CORS, headers=["origin: https://a.example"]).hops[0].decision
    assert found.response_headers.set == (("vary", "origin"), origin)
    asked = ["origin: https://a.example", "access-control-request-method: GET"]
    found = told(CORS, method="OPTIONS", headers=asked).hops[0].decision
    assert found.response_headers.set == (
        ("access-control-allow-methods", "GET"),
        ("access-control-max-age", "3600"),
        ("vary", "origin"),
        origin,
    )
    found = told(CORS, headers=["origin: https://b.example"]).hops[0].decision
    assert found.response_headers.set == (("vary", "origin"),)
    assert any("'https://b.example' is not allowed" in step.because for step in found.steps)
