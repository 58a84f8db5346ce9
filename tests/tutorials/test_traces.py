"""The pages about traces. One stand-in receives the spans for Zipkin, Jaeger and the OpenTelemetry Collector."""

from __future__ import annotations

import time

import pytest

from tests.tutorials.cluster import eventually, filled
from tests.tutorials.outside import GRPC_PORT, HTTP_PORT

pytestmark = [pytest.mark.corpus, pytest.mark.timeout(900)]

SERVICES = {"istio-ingressgateway.istio-system", *(f"{name}.default" for name in ("productpage", "details", "reviews"))}


def provide(cluster, kind, protocol, tracing=None, **fields):
    cluster.outside_service(f"outside/{protocol}", protocol, 4000, GRPC_PORT if protocol == "grpc" else HTTP_PORT)
    provider = {"name": "collector", kind: {"service": f"{protocol}.outside.svc.cluster.local", "port": 4000, **fields}}
    settings = "{enableTracing: true, defaultConfig: {tracing: $tracing}, extensionProviders: [$provider]}"
    cluster.configure(settings, provider=provider, tracing=tracing or {})


def enable(cluster, **fields):
    cluster.put("Telemetry", "istio-system/traces", {"tracing": [{"providers": [{"name": "collector"}], **fields}]})


def trace(cluster, protocol, **fields):
    """The spans of one view of Bookinfo's page, which form one tree from the gateway to all services."""
    enable(cluster, randomSamplingPercentage=100, **fields)
    address = cluster.publish("bookinfo")
    cluster.run("meshd wait")
    start = time.time()

    def read():
        cluster.status(f"-H x-shop:north {address}/productpage", 200)
        traces = {}
        for span in cluster.received(f"{protocol}-spans"):
            if span["began"] > start:
                traces.setdefault(span["trace"], []).append(span)
        return list(traces.values())

    def is_whole(spans):
        roots = [span["parent"] for span in spans if span["parent"] not in {each["id"] for each in spans}]
        return roots == [""] and {span["service"] for span in spans} >= SERVICES

    spans = next(filter(is_whole, eventually(read, lambda traces: any(map(is_whole, traces)))))
    # The spans for the attempts of a gateway lack tags such as http.url.
    return [span for span in spans if not span["name"].startswith("router ")]


def test_zipkin(cluster):
    provide(cluster, "zipkin", "http")
    assert "details.default.svc.cluster.local:9080/*" in {span["name"] for span in trace(cluster, "http")}


def test_jaeger(cluster):
    provide(cluster, "opentelemetry", "grpc")
    assert {span["kind"] for span in trace(cluster, "grpc")} == {"CLIENT", "SERVER"}


def test_traces_with_opentelemetry(cluster):
    http = {"path": "/v1/traces", "timeout": "5s", "headers": [{"name": "x-tenant", "value": "books"}]}
    provide(cluster, "opentelemetry", "http", http=http, resource_detectors={"environment": {}})
    spans = trace(cluster, "http", customTags={"team": {"literal": {"value": "blue"}}})
    assert {span["tags"]["team"] for span in spans} == {"blue"}


def test_traces_with_telemetry(cluster):
    provide(cluster, "zipkin", "http", maxTagLength=8)
    tags = """
    team: {literal: {value: blue}}
    place: {environment: {name: ISTIO_META_CLUSTER_ID, defaultValue: Kubernetes}}
    shop: {header: {name: x-shop, defaultValue: none}}"""
    found = [span["tags"] for span in trace(cluster, "http", customTags=filled(tags, {}))]
    assert {(each["team"], each["place"]) for each in found} == {("blue", "Kubernetes")}
    assert {each["shop"] for each in found} == {"north", "none"}
    assert not any("/productpage" in each["http.url"].partition("//")[2] for each in found)


def test_trace_sampling(cluster):
    address = cluster.publish("httpbin")

    def sampled():
        """The application sees the decision in the last digit of traceparent."""
        return cluster.run(f"curl -s '{address}/[1-100]'").count('-01"')

    provide(cluster, "opentelemetry", "grpc", {"sampling": 60})
    enable(cluster)
    eventually(sampled, range(45, 75).__contains__)
    enable(cluster, randomSamplingPercentage=10)
    eventually(sampled, range(4, 20).__contains__)
    eventually(lambda: cluster.received("grpc-spans"))
