"""Recorded calls and lines of access logs, with the configurations that they belong to."""

from __future__ import annotations

from collections.abc import Iterable

import attrs

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.traffic.narrowing import Narrowing
from meshd.analysis.traffic.simulation import Callers
from meshd.analysis.traffic.variants import plain_request
from meshd.protocol.messages.calls import CallKind, RecordedCalls
from tests.support.builders.documents import documents
from tests.support.builders.resources import app_service, deployment, http_gateway, joined, resource

HOST = "reviews.default.svc.cluster.local"
PAGE = "cluster.local/ns/default/sa/page"
GATEWAY = "cluster.local/ns/istio-system/sa/istio-ingressgateway-service-account"
GET = CallKind(HOST, 9080, PAGE, "GET", "/reviews/*", status=200)
SERVICE = app_service("reviews", "{name: http, port: 9080}, {name: tcp-db, port: 5432}")
SERVICES = joined(
    SERVICE,
    deployment("reviews-v1", "app: reviews, version: v1", "serviceAccountName: reviews"),
    deployment("page", "app: page", "serviceAccountName: page"),
)


def policy(rules: str, action: str = "ALLOW") -> str:
    return f"""
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {{name: reviews}}
spec: {{selector: {{matchLabels: {{app: reviews}}}}, action: {action}, rules: {rules}}}
"""


def routes(rules: str) -> str:
    return f"""
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {{name: reviews}}
spec: {{hosts: [reviews], http: {rules}}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {{name: reviews}}
spec: {{host: reviews, subsets: [{{name: v1, labels: {{version: v1}}}}, {{name: v2, labels: {{app: reviews}}}}]}}
"""


INGRESS = """
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: door}
spec:
  selector: {istio: ingressgateway}
  servers:
  - port: {number: 443, name: https, protocol: HTTPS}
    hosts: [shop.example.com]
    tls: {mode: SIMPLE, credentialName: shop}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec:
  hosts: [shop.example.com]
  gateways: [door]
  http:
  - match: [{uri: {prefix: /api/}}]
    rewrite: {uri: /}
    route: [{destination: {host: reviews, subset: v1, port: {number: 9080}}}]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: reviews}
spec: {host: reviews, subsets: [{name: v1, labels: {version: v1}}]}
"""

THROUGH_INGRESS = attrs.evolve(GET, caller=GATEWAY, path="/api/reviews/*", host="shop.example.com")


def service(name: str, ports: Iterable[str] = ("http",)) -> str:
    listed = ", ".join(f"{{name: {port}, port: {80 + at}, targetPort: {8080 + at}}}" for at, port in enumerate(ports))
    return app_service(name, listed) + deployment(name, f"app: {name}", f"serviceAccountName: {name}")


def configuration(*texts: str) -> MeshConfiguration:
    return MeshConfiguration.of(documents("\n---\n".join(texts)))


def recorded(*kinds: CallKind, count: int = 1000) -> list[RecordedCalls]:
    return [RecordedCalls(kind, count, 1.0, 2.0) for kind in kinds]


def allowed(config: MeshConfiguration, kinds: Iterable[CallKind]) -> set[CallKind]:
    """The kinds whose requests are served."""
    found = Narrowing(config, Callers(config)).to(list(kinds))
    requests = {kind: plain_request(kind) for kind in kinds}
    return {kind for kind, request in requests.items() if found.outcome(kind, request).served}


LOGGED_HOST = "reviews.shop.svc.cluster.local"
LOGGED_PAGE = "cluster.local/ns/shop/sa/page"


def pod(name: str, address: str, labels: str = "", namespace: str = "shop") -> str:
    spec = f"{{serviceAccountName: {name}, containers: [{{name: app}}]}}"
    status = f"{{podIP: {address}, phase: Running}}"
    return resource("Pod", f"{name}-1", spec, namespace=namespace, labels=f"{{app: {name}{labels}}}", status=status)


LOGGED_MESH = joined(
    pod("page", "10.0.0.1"),
    pod("reviews", "10.0.0.2"),
    pod("door", "10.0.0.9", ", istio: ingressgateway", "istio-system"),
    app_service("reviews", "{name: http, port: 80, targetPort: 9080}", namespace="shop"),
    http_gateway("door", namespace="shop"),
)

INBOUND = {
    "start_time": "2026-12-21T09:00:00.123Z",
    "method": "GET",
    "path": "/reviews/17?secret=1",
    "protocol": "HTTP/1.1",
    "response_code": 200,
    "response_flags": "-",
    "response_code_details": "via_upstream",
    "duration": 12,
    "user_agent": "page/1",
    "request_id": "id-1",
    "authority": "reviews",
    "upstream_host": "10.0.0.2:9080",
    "upstream_cluster": "inbound|9080||",
    "upstream_local_address": "127.0.0.6:4711",
    "downstream_local_address": "10.0.0.2:9080",
    "downstream_remote_address": "10.0.0.1:4712",
    "requested_server_name": f"outbound_.80_._.{LOGGED_HOST}",
}
OUTBOUND = INBOUND | {
    "upstream_cluster": f"outbound|80||{LOGGED_HOST}",
    "upstream_local_address": "10.0.0.1:4712",
    "downstream_local_address": "10.96.0.7:80",
    "downstream_remote_address": "10.0.0.1:4713",
    "requested_server_name": None,
}
TEXT_LINE = (
    '[2026-12-21T09:00:00.123Z] "GET /reviews/17 HTTP/1.1" 200 - via_upstream - "-" 0 5 12 11 "-" "page/1" "id-1" '
    f'"reviews" "10.0.0.2:9080" inbound|9080|| 127.0.0.6:4711 10.0.0.2:9080 10.0.0.1:4712 outbound_.80_._.{LOGGED_HOST} default'
)
