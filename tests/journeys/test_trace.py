"""One trace through a whole mesh: a gateway, sidecars on both sides of every call, and a collector that is a service."""

from __future__ import annotations

import pytest

from meshd.testing import Mesh, Received, respond
from tests.support.builders.resources import ingress_routes, mesh_config
from tests.support.fakes.telemetry import ReceivedSpan, read_otlp, read_zipkin

pytestmark = pytest.mark.slow


PASSED_ON = ("x-request-id", "traceparent", "tracestate", "x-b3-traceid", "x-b3-spanid", "x-b3-sampled")

PAGE, REVIEWS = "page.default.svc.cluster.local", "reviews.default.svc.cluster.local"

SETTINGS = mesh_config("""
defaultProviders: {tracing: [%s]}
defaultConfig: {tracing: {sampling: 100}}
extensionProviders:
- {name: otel, opentelemetry: {service: collector.default.svc.cluster.local, port: 80, http: {path: /v1/traces}}}
- {name: zipkin, zipkin: {service: collector.default.svc.cluster.local, port: 80}}
""")


async def page(request: Received) -> object:
    """Passes on what it was told of the trace, as applications must."""
    headers = {name: value for name in PASSED_ON if (value := request.headers.get(name))}
    answer = await request.call("GET http://reviews/reviews/0", headers=headers)
    return respond(200, b"page with " + answer.body)


@pytest.mark.parametrize("provider", ["otel", "zipkin"])
async def test_a_request_is_one_trace(mesh: Mesh, provider: str) -> None:
    told: list[ReceivedSpan] = []

    def collect(request: Received) -> int:
        told.extend(read_otlp(request.body) if provider == "otel" else read_zipkin(request.body))
        return 200

    mesh.apply(SETTINGS % provider, ingress_routes("*", "{route: [{destination: {host: page}}]}"))
    mesh.service("collector", collect)
    mesh.service("reviews", b"stars")
    mesh.service("page", page)
    mesh.gateway("istio-ingressgateway")
    answer = await mesh.call("istio-ingressgateway", "GET http://shop.example.com/")
    assert answer.body == b"page with stars"
    await mesh.sleep(30)

    (root,) = (span for span in told if not span.parent)
    chain = [root]
    while below := [span for span in told if span.parent == chain[-1].id]:
        chain += below
    assert [(span.service, span.kind, span.name) for span in chain] == [
        ("istio-ingressgateway.istio-system", "SERVER", f"{PAGE}:80/*"),
        ("istio-ingressgateway.istio-system", "CLIENT", f"router outbound|80||{PAGE} egress"),
        ("page.default", "SERVER", f"{PAGE}:9080/*"),
        ("page.default", "CLIENT", f"{REVIEWS}:80/*"),
        ("reviews.default", "SERVER", f"{REVIEWS}:9080/*"),
    ]
    assert len(told) == len(chain), "nothing is told of the collector's own requests"
    assert {span.trace for span in told} == {root.trace}
