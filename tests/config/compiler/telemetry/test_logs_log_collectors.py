"""Services that are told access logs: what of Istio's fields comes to proxies, and how they reach them."""

from __future__ import annotations

from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.snapshot.root import LogCollector, LogForm, LogTarget, Snapshot
from tests.config.compiler.rendering import GATEWAY, compiled

MESH = """
apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system}
data:
  mesh: |
    extensionProviders:
    - name: otel
      envoyOtelAls:
        service: tools/logs.tools.svc.cluster.local
        port: 4317
        logName: mine
        logFormat: {text: "%REQ(:PATH)%", labels: {b: "%PROTOCOL%", a: 5, c: {d: 50%}, wrong: "%NOPE%"}}
    - name: http
      envoyHttpAls:
        service: logs.example.com
        port: 9000
        additionalRequestHeadersToLog: [x-a]
        additionalResponseHeadersToLog: [x-b]
        additionalResponseTrailersToLog: [x-c]
    - {name: tcp, envoyTcpAls: {service: 10.1.1.1, port: 9001, filterStateObjectsToLog: [upstream_peer]}}
---
apiVersion: v1
kind: Service
metadata: {name: logs, namespace: tools}
spec: {selector: {app: logs}, ports: [{name: grpc, port: 4317, targetPort: 4000}]}
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: logs, namespace: istio-system}
spec:
  accessLogging:
  - {match: {mode: CLIENT}, providers: [{name: otel}], filter: {expression: response.code >= 500}}
  - {match: {mode: SERVER}, providers: [{name: http}, {name: tcp}]}
"""
HOST = "logs.tools.svc.cluster.local"
WEB = ProxyAttributes(labels=(("app", "web"),), app_ports=(8080,), name="web-1", address="10.0.0.7")


def targets(snapshot: Snapshot) -> tuple[tuple[LogTarget, ...], tuple[LogTarget, ...]]:
    """A client's and a server's."""
    logs = snapshot.telemetry.access_logs
    assert logs is not None
    return logs.client, logs.server


def test_each_kind_of_provider() -> None:
    snapshot = compiled(MESH, WEB)
    node = "sidecar~10.0.0.7~web-1.default~default.svc.cluster.local"
    (otel,), (http, tcp) = targets(snapshot)
    labels = (("a", "5"), ("b", "%PROTOCOL%"), ("c", '{"d": "50%%"}'))
    collector = LogCollector("otel", LogForm.OTLP, "mine", f"outbound|4317||{HOST}", HOST, node, labels)
    assert otel == LogTarget(layout="%REQ(:PATH)%", condition="response.code >= 500", collector=collector)
    assert http.collector == LogCollector(
        "http",
        LogForm.ENVOY_HTTP,
        "http_envoy_accesslog",
        "outbound|9000||logs.example.com",
        "logs.example.com:9000",
        node,
        request_headers=("x-a",),
        response_headers=("x-b",),
        response_trailers=("x-c",),
        states=("upstream_peer", "downstream_peer"),
    )
    assert tcp.collector is not None
    assert (tcp.collector.log_name, tcp.collector.states) == ("tcp_envoy_accesslog", ("upstream_peer",))
    reached = {each.name: each.http2 for each in snapshot.clusters if each.name.split("|")[1:2] != ["8080"]}
    assert reached.items() >= {"outbound|9000||logs.example.com": True, "outbound|9001||10.1.1.1": True}.items()
    assert {each.cluster for each in snapshot.endpoints} >= {
        "outbound|9000||logs.example.com",
        f"outbound|4317||{HOST}",
    }


def test_the_collector_is_not_told_of_itself() -> None:
    own = ProxyAttributes(namespace="tools", labels=(("app", "logs"),), app_ports=(4000,), name="logs-1")
    (otel,), _ = targets(compiled(MESH, own))
    assert otel.collector is not None
    assert otel.collector.own_ports == (4000,)


def test_a_gateway_is_a_router() -> None:
    (otel,), _ = targets(compiled(MESH, GATEWAY))
    assert otel.collector is not None
    assert otel.collector.node.startswith("router~")
