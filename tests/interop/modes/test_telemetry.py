"""The guides in ``docs/observe``. The path or the status of a request identifies it in logs, spans and metrics."""

import json
import re
from functools import partial

import pytest
import trio
from prometheus_client.parser import text_string_to_metric_families

from tests.interop.modes.calls import Containing, Eventually, Outbound, Request
from tests.interop.modes.cases import SITE, TO_SHOP, Case, each_case, outside, site
from tests.interop.modes.servers import CLIENT
from tests.support.builders.resources import resource
from tests.support.fakes.telemetry import read_entries, read_otlp, read_records, read_zipkin

NAMED_ROUTE = site("name: main, " + TO_SHOP)
COLLECTOR = "service: collector.example.com, port: 443"


def telemetry(fields):
    return resource("Telemetry", "mesh", f"{{{fields}}}", namespace="istio-system")


def provider(fields, purpose="accessLogging"):
    return f"extensionProviders: [{{name: own, {fields}}}]\ndefaultProviders: {{{purpose}: [own]}}\n"


def logged(file, marker, mesh):
    """The first line with this text, and the fields of JSON."""
    path = mesh.home / file
    lines = re.findall(f".*{marker}.*\n", path.read_text()) if path.exists() else []
    if not lines:
        return None
    if lines[0].startswith("{"):
        return json.loads(lines[0])
    return {"line": lines[0].strip()}


def collected(read, marker, mesh):
    """The first item with this text, and the properties of its request to the collector."""
    for request, tls in mesh.servers.requests:
        if request.server != b"collector":
            continue
        for message in messages_of(request):
            for item in read(message) if marker.encode() in message else ():
                if marker in str(item):
                    key = request.headers.get(b"authorization")
                    return {"host": request.authority, "path": request.target, "authorization": key, **tls, **item}
    return None


def messages_of(request):
    if request.headers.get(b"content-type") != b"application/grpc":
        return [request.body] if request.whole else []
    messages, rest = [], request.body
    while len(rest) >= (end := 5 + int.from_bytes(rest[1:5])):
        messages.append(rest[5:end])
        rest = rest[end:]
    return messages


def records(message):
    return [{"body": record.body, **record.attributes, **record.resource} for record in read_records(message)]


def entries(message):
    content = read_entries(message)
    identifier = content["identifier"]
    sender = {"log": identifier["log_name"], **{name: identifier["node"].get(name) for name in ("cluster", "metadata")}}
    return [
        {
            **sender,
            "request": entry["request"]["path"],
            "headers": entry["request"].get("request_headers"),
            "upstream": entry["common_properties"]["upstream_cluster"],
        }
        for entry in content["http_logs"]["log_entry"]
    ]


def client_spans(message):
    spans = read_zipkin(message) if message.startswith(b"[") else read_otlp(message)
    return [{"name": span.name, "service": span.service, **span.tags} for span in spans if span.kind == "CLIENT"]


def counted(proxy, status, mesh):
    """The labels of the series with this status, and the names of their metrics. Envoy's histograms come last."""
    lines = re.findall(
        f'istio_\\w+(?:total|count){{.*response_code="{status}".*\n', mesh.admin(proxy, "/stats/prometheus")
    )
    families = text_string_to_metric_families("".join(lines))
    samples = {sample.name: sample for family in families for sample in family.samples if sample.value}
    if "istio_request_duration_milliseconds_count" not in samples:
        return None
    return samples["istio_requests_total"].labels | {name: sample.value for name, sample in samples.items()}


OPERATORS = """
    REQ(:METHOD) REQ_WITHOUT_QUERY(:PATH) PATH QUERY_PARAM(a) REQ(x-tenant) REQUEST_HEADER(x-missing) RESP(server) TRAILER(a)
    RESPONSE_CODE RESPONSE_FLAGS RESPONSE_FLAGS_LONG RESPONSE_CODE_DETAILS GRPC_STATUS GRPC_STATUS_NUMBER BYTES_RECEIVED BYTES_SENT
    DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT DOWNSTREAM_PEER_URI_SAN DOWNSTREAM_LOCAL_ADDRESS DOWNSTREAM_LOCAL_PORT HOSTNAME
    ENVIRONMENT(API_KEY) UPSTREAM_CLUSTER UPSTREAM_HOST UPSTREAM_HOST_NAME UPSTREAM_PROTOCOL UPSTREAM_REQUEST_ATTEMPT_COUNT
    ROUTE_NAME VIRTUAL_HOST_NAME FILTER_CHAIN_NAME PROTOCOL REQUESTED_SERVER_NAME DOWNSTREAM_TLS_VERSION UPSTREAM_PEER_URI_SAN
    TRACE_ID CEL(request.host) CEL(xds.cluster_name) CEL(xds.route_name)
"""
LABELS = json.dumps({operator: f"%{operator}%" for operator in OPERATORS.split()})
CLIENT_LOG = telemetry(
    "accessLogging: [{providers: [{name: own}]}, {match: {mode: SERVER}, providers: [{name: own}], disabled: true}]"
)


def filtered_log(name, expression):
    """Of two requests, only the one with the status 500 is logged."""
    settings = provider(
        f"envoyFileAccessLog: {{path: $HOME/{name}.log, logFormat: {{text: 'status %RESPONSE_CODE%'}}}}"
    )
    rule = telemetry(f'accessLogging: [{{providers: [{{name: own}}], filter: {{expression: "{expression}"}}}}]')
    calls = [Outbound("http://shop/", {"status": status}, headers={"x-status": str(status)}) for status in (200, 500)]
    line = Eventually(partial(logged, f"{name}.log", "status"), {"line": "status 500"})
    return Case(f"log filter by {name}", NAMED_ROUTE + rule, [*calls, line], settings)


LOGS = [
    Case("operators", NAMED_ROUTE, [
        Request(f"{SITE}/operators?a=1", {"body": "shop"}, headers={"x-tenant": "anna"}),
        *(Eventually(partial(logged, f"{proxy}.log", "/operators"), {"REQ(x-tenant)": "anna"}) for proxy in ("gateway", "shop")),
    ], provider(f"envoyFileAccessLog: {{logFormat: {{labels: {LABELS}}}}}")),
    Case("log without personal data", NAMED_ROUTE, [
        Request(f"{SITE}/private?a=1", {"body": "shop"}),
        Eventually(partial(logged, "gateway.log", "/private"), {"line": f"/private {CLIENT[:6]}"}),
    ], "accessLogFormat: '%REQ_WITHOUT_QUERY(:PATH)% %DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT:6%'"),
    Case("log with an unknown operator", NAMED_ROUTE, [
        Request(f"{SITE}/unknown", {"body": "shop"}),
        Eventually(partial(logged, "gateway.log", "/unknown"), {"line": Containing("/unknown")}),
    ], "accessLogFormat: '%REQ(:PATH)% %FILTER_STATE(a)% %UPSTREAM_METADATA(a:b)%'"),
    Case("JSON log", NAMED_ROUTE, [
        Request(f"{SITE}/json", {"body": "shop"}),
        Eventually(partial(logged, "gateway.log", "/json"), {"response_code": 200},
                   ignore=("start_time", "duration", "request_id", "upstream_service_time", "upstream_local", "downstream_remote")),
    ], "accessLogEncoding: JSON"),
    filtered_log("status", "!has(response.code) || response.code >= 500"),
    filtered_log("duration", "request.duration > duration('100s') || string(response.code).startsWith('5') && request.method in ['GET']"),
    filtered_log("workload", "xds.node.metadata['WORKLOAD_NAME'] == 'client' && response.code == 500"),
    Case("OTLP logs", NAMED_ROUTE + CLIENT_LOG + outside("collector", protocol="GRPC"), [
        Outbound("http://shop/otlp", {"body": "shop"}),
        Eventually(partial(collected, records, "/otlp"), {"status": "200", "service.name": "client", "sni": "collector.example.com"}),
    ], provider(f"envoyOtelAls: {{{COLLECTOR}, logFormat: {{text: '%REQ(:PATH)%', labels: {{status: '%RESPONSE_CODE%'}}}}}}")),
    Case("OTLP logs without a format or a service", NAMED_ROUTE + CLIENT_LOG, [
        Outbound("http://shop/plain", {"body": "shop"}),
        Eventually(partial(collected, records, "/plain"), {"body": Containing('"GET /plain HTTP/1.1" 200')}, ignore=("body",)),
    ], provider("envoyOtelAls: {service: collector.example.com, port: 80}")),
    Case("access log service", NAMED_ROUTE + CLIENT_LOG + outside("collector"), [
        Outbound("http://shop/als", {"body": "shop"}, headers={"x-tenant": "anna"}),
        Eventually(partial(collected, entries, "/als"), {"headers": {"x-tenant": "anna"}}),
    ], provider(f"envoyHttpAls: {{{COLLECTOR}, additionalRequestHeadersToLog: [x-tenant]}}"), differences=("lack the workloads", "cannot mask secrets")),
]  # fmt: skip

TAGS = "customTags: {tenant: {header: {name: x-tenant, defaultValue: none}}, key: {environment: {name: API_KEY}}, team: {literal: {value: a}}}"
KEY = "[{name: authorization, envName: API_KEY}]"
VARIABLE_TAGS = ("guid:", "node_id", "upstream_address", "upstream_cluster", "component", "zone")
EMPTY_STATE = ("shop.header.tracestate",)
CALLER_LABELS = ("source_workload", "source_canonical", "source_app")
"""Envoy knows only the identity of a caller that is no endpoint of a service."""


def traces(name, fields, expect):
    path = "/" + name.replace(" ", "-")
    rule = telemetry(f"tracing: [{{providers: [{{name: own}}], randomSamplingPercentage: 100, {TAGS}}}]")
    span = partial(collected, client_spans, path)
    calls = [
        Outbound(f"http://shop{path}", {"body": "shop"}, ignore=EMPTY_STATE),
        Request(f"{SITE}/", {"body": "shop"}, ignore=EMPTY_STATE),
        Eventually(span, {"tenant": "none", "key": "***", **expect}, ignore=VARIABLE_TAGS),
    ]
    return Case(name, NAMED_ROUTE + rule + outside("collector"), calls, provider(fields, "tracing"))


TRACES = [
    traces("OTLP over HTTPS", f"opentelemetry: {{{COLLECTOR}, http: {{headers: {KEY}}}}}", {"authorization": b"secret", "path": b"/v1/traces"}),
    traces("OTLP over gRPC", f"opentelemetry: {{{COLLECTOR}, grpc: {{initialMetadata: {KEY}}}}}", {"authorization": b"secret"}),
    traces("OTLP with an encoded key", f"opentelemetry: {{{COLLECTOR}, http: {{headers: [{{name: authorization, value: a%20b}}]}}}}", {"authorization": b"a%20b"}),
    traces("OTLP without a service", "opentelemetry: {service: jaeger.collector.example.com, port: 80}", {"service": "client.default"}),
    traces("Zipkin", f"zipkin: {{{COLLECTOR}}}", {"service": "client.default", "path": b"/api/v2/spans"}),
]  # fmt: skip


def metrics(name, status, overrides, client, server):
    calls = [
        Outbound("http://shop/cart", {"status": status}, headers={"x-status": str(status), "x-tenant": 'a"b.c'}),
        Eventually(partial(counted, "client", status), client),
        Eventually(partial(counted, "shop", status), server, ignore=CALLER_LABELS),
    ]
    rule = telemetry(f"metrics: [{{providers: [{{name: prometheus}}], overrides: [{overrides}]}}]") if overrides else ""
    return Case(name, NAMED_ROUTE + rule, calls)


class GivenUp(Outbound):
    async def observe(self, mesh):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(super().observe, mesh)
            await Eventually(lambda _: {"arrived": True} if mesh.servers.requests else None, {}).observe(mesh)
            nursery.cancel_scope.cancel()
        return {}


HANGING_CALL = {"content-type": "application/grpc", "te": "trailers", "x-status": "hang"}
METRICS = [
    Case("cancelled gRPC call", NAMED_ROUTE, [
        GivenUp("http://shop:80/a.B/C", {}, method="POST", http2=True, tunnel=True, body=bytes(5), headers=HANGING_CALL),
        Eventually(partial(counted, "client", 0), {"grpc_response_status": "2", "response_flags": "DC"}),
    ]),
    metrics("standard metrics", 290, "", {"destination_version": "v1", "istio_requests_total": 1}, {"source_principal": Containing("/sa/client")}),
    metrics("customized metrics", 291, """{match: {metric: RESPONSE_SIZE}, disabled: true},
            {match: {metric: REQUEST_COUNT, mode: CLIENT}, tagOverrides: {request_host: {value: request.host}, route: {value: xds.route_name},
             tenant: {value: "request.headers['x-tenant']"}, missing: {value: "request.headers['x-missing']"}, team: {value: "'a'"},
             class: {value: "string(response.code / 100) + 'xx'"}, read: {value: "request.method == 'GET'"},
             peer: {value: filter_state.upstream_peer.app}, source_version: {operation: REMOVE}}}""",
            {"request_host": "shop", "route": "main", "missing": "unknown", "peer": "shop", "class": "2xx", "source_version": None},
            {"request_host": None, "istio_response_bytes_count": None}),
]  # fmt: skip


@pytest.mark.slow
@pytest.mark.sample(3)
@each_case([*LOGS, *TRACES, *METRICS])
def test_all_modes_agree(compare, case):
    compare(case)
