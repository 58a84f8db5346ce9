"""The pages about metrics, with a real Prometheus."""

from __future__ import annotations

import json
import re
import shlex

import pytest

from tests.tutorials.cluster import STATUS, eventually, filled, inside

pytestmark = [pytest.mark.corpus, pytest.mark.timeout(900)]

REQUESTS = "istio_requests_total"
PRODUCTPAGE = 'destination_service="productpage.default.svc.cluster.local"'


def jobs(pods):
    """The targets of Istio's two jobs. Debian's Prometheus cannot find them itself: it lacks the client for Kubernetes."""
    found = {"annotations": [], "ports": []}

    def add(job, pod, port, path):
        labels = {"app": pod["metadata"]["labels"].get("app", ""), "__metrics_path__": path}
        found[job].append({"targets": [f"{pod['status']['podIP']}:{port}"], "labels": labels})

    for pod in pods:
        annotations = pod["metadata"].get("annotations", {})
        if annotations.get("prometheus.io/scrape") == "true":
            add(
                "annotations", pod, annotations["prometheus.io/port"], annotations.get("prometheus.io/path", "/metrics")
            )
        for container in pod["spec"]["containers"] + pod["spec"].get("initContainers", []):
            for port in container.get("ports", ()):
                if port.get("name", "").endswith("-envoy-prom"):
                    add("ports", pod, port["containerPort"], "/stats/prometheus")
    return [{"job_name": name, "scrape_interval": "4s", "static_configs": targets} for name, targets in found.items()]


@pytest.fixture
def page(cluster):
    return f"curl -s -o /dev/null {cluster.publish('bookinfo')}/productpage"


def has_data(cluster, command, *queries):
    """Repeats a command until all queries have a result above zero."""
    pods = cluster.get("pods -A --field-selector status.phase=Running")["items"]
    (cluster.directory / "prometheus.yml").write_text(json.dumps({"scrape_configs": jobs(pods)}))
    with cluster.background("rm -rf data; prometheus --config.file=prometheus.yml --web.listen-address=127.0.0.1:9090"):
        for query in ("up", *queries):
            ask = f"curl -s 127.0.0.1:9090/api/v1/query --data-urlencode {shlex.quote(f'query=({query}) > 0')}"
            cluster.expect(f"{command}; echo {shlex.quote(query)}; {ask}", '"value"')


def admin(name, path):
    return f"kubectl exec {name} -c istio-proxy -- pilot-agent request GET '{path}'"


def override(cluster, name, overrides):
    spec = "metrics: [{providers: [{name: prometheus}], overrides: $overrides}]"
    cluster.put("Telemetry", name, spec, overrides=filled(overrides, {}))


def test_prometheus_integration(cluster, page):
    apps = ("productpage", "istio-ingressgateway")
    queries = (f'{REQUESTS}{{job="{job}", app="{app}"}}' for job in ("annotations", "ports") for app in apps)
    has_data(cluster, page, *queries, 'books{job="annotations"}', 'up{app="meshd-control"}')


def test_queries(cluster, page):
    has_data(
        cluster,
        page,
        f"{REQUESTS}{{{PRODUCTPAGE}}}",
        f'{REQUESTS}{{destination_service="reviews.default.svc.cluster.local", destination_version="v3"}}',
        f'rate({REQUESTS}{{destination_service=~"productpage.*", response_code="200"}}[5m])',
    )


def test_tcp_metrics(cluster):
    cluster.deploy("foo/curl", "foo/tcp-echo")
    address = cluster.get("service tcp-echo -n foo")["spec"]["clusterIP"]
    names = ("connections_opened", "connections_closed", "sent_bytes", "received_bytes")
    labels = '{reporter="destination", source_workload="curl", destination_app="tcp-echo"}'
    has_data(
        cluster,
        f"{inside('foo')} sh -c 'echo hi | nc {address} 9000'",
        *(f"istio_tcp_{name}_total{labels}" for name in names),
    )


def test_dashboards(cluster, page):
    """Queries like those of the page's dashboards for the mesh, a service and a workload. Grafana does not run."""
    histograms = ("request_duration_milliseconds", "request_bytes", "response_bytes")
    has_data(
        cluster,
        page,
        f'sum(rate({REQUESTS}{{reporter=~"source|waypoint", response_code!~"5.."}}[1m]))',
        f'rate({REQUESTS}{{{PRODUCTPAGE}, connection_security_policy="mutual_tls", source_workload="istio-ingressgateway"}}[1m])',
        f'rate({REQUESTS}{{reporter="source", source_workload="productpage-v1", destination_workload="details-v1"}}[1m])',
        *(
            f"histogram_quantile(0.9, sum by (le) (rate(istio_{name}_bucket{{{PRODUCTPAGE}}}[1m])))"
            for name in histograms
        ),
    )


def test_customized_metrics(cluster, page):
    """The page uses curl in the sidecar."""
    overrides = """
    - match: {metric: REQUEST_COUNT}
      tagOverrides: {port: {value: string(destination.port)}, host: {value: request.host}}"""
    override(cluster, "tags", overrides)
    command = f"{page}; {admin('deploy/productpage-v1', 'stats/prometheus')} | grep {REQUESTS}"
    cluster.expect(command, r'total\{(?=.*\bport="9080").*host="details:9080"')


def test_metrics_with_telemetry(cluster, page):
    command = f"{page}; meshd x es {cluster.pod_name('app=productpage')} -oprom"
    overrides = """
    - {match: {metric: REQUEST_COUNT, mode: CLIENT_AND_SERVER}, tagOverrides: {response_flags: {operation: REMOVE}}}
    - {match: {metric: REQUEST_COUNT, mode: CLIENT}, tagOverrides: {to: {value: "upstream_peer.labels['app'].value"}}}
    - {match: {metric: REQUEST_COUNT, mode: SERVER}, tagOverrides: {by: {value: filter_state.downstream_peer.app}}}"""
    override(cluster, "istio-system/metrics", overrides)
    for tag in ('to="details"', 'by="istio-ingressgateway"'):
        cluster.expect(f"{command} | grep {REQUESTS}", rf"total\{{(?!.*response_flags).*{tag}")

    def counting():
        before, after = (set(cluster.run(command).splitlines()) for _ in range(2))
        return set(re.findall(rf'{REQUESTS}.*reporter="(\w+)"', "\n".join(after - before)))

    for match, reporters in (("metric: REQUEST_COUNT, mode: CLIENT", {"destination"}), ("metric: ALL_METRICS", set())):
        override(cluster, "istio-system/metrics", f"[{{disabled: true, match: {{{match}}}}}]")
        eventually(counting, reporters.__eq__)


def test_classified_metrics(cluster, page):
    """The page needs Wasm. Its plugin must not close the service, and an expression gives the same label."""
    spec = """
    selector: {matchLabels: {app: details}}
    url: https://www.example.org/istio-build/proxy/attributegen-359dcd3a19f109c50e97517fe6b1e2676e870c4d.wasm
    phase: AUTHN
    pluginConfig:
      attributes: [{output_attribute: istio_operationId, match: [{value: Read, condition: "request.method == 'GET'"}]}]"""
    cluster.put("WasmPlugin", "istio-attributegen-filter", spec)
    overrides = """
    - match: {metric: REQUEST_COUNT}
      tagOverrides: {request_operation: {value: "request.url_path.matches('^/details/[0-9]+') ? 'Read' : 'Other'"}}"""
    override(cluster, "operations", overrides)
    command = f"{page}; {admin('deploy/details-v1', 'stats/prometheus')} | grep {REQUESTS}"
    cluster.expect(command, r'total\{(?=.*response_code="200").*request_operation="Read"')


def test_envoy_statistics(cluster):
    cluster.deploy("httpbin")
    matcher = {"inclusionRegexps": [".*circuit_breakers.*", ".*upstream_rq_retry.*", ".*upstream_cx_.*"]}
    cluster.pod("client", annotations={"proxy.istio.io/config": json.dumps({"proxyStatsMatcher": matcher})})
    cluster.ready("client")
    cluster.run("kubectl exec client -c app -- curl -sSf httpbin:8000")
    text = cluster.expect(admin("client", "stats"), r"httpbin.default.*\.upstream_cx_total: 1")
    assert [name for name in ("server.", ".upstream_rq_retry", ".circuit_breakers.") if name not in text] == []
    assert "cluster." not in cluster.run(admin("client", "stats?filter=^server"))


def test_secure_metrics(cluster):
    """The page uses curl in the sidecar."""

    def settings(**variables):
        return {"proxy.istio.io/config": json.dumps({"proxyMetadata": variables})}

    ports = {"ENVOY_SECURE_METRICS_PORT": "15091", "ENVOY_SECURE_MERGED_METRICS_PORT": "15092"}
    mounts = [{"name": "istio-certs", "mountPath": "/certs"}]
    annotations = settings(OUTPUT_CERTS="/certs", INBOUND_CAPTURE_PORTS="")
    annotations["sidecar.istio.io/userVolumeMount"] = json.dumps(mounts)
    volumes = [{"name": "istio-certs", "emptyDir": {"medium": "Memory"}}]
    user = {"runAsUser": 65534}
    cluster.pod("scraper", annotations=annotations, volumes=volumes, volumeMounts=mounts, securityContext=user)
    cluster.pod("target", "httpbin", annotations=settings(METRICS_LOCALHOST_ACCESS_ONLY="true", **ports))
    variables = [{"name": name, "value": value} for name, value in ports.items()]
    cluster.patch_gateway({"spec": {"containers": [{"name": "istio-proxy", "env": variables}]}})
    cluster.ready("scraper", "target")
    scrape = f"kubectl exec scraper -c app -- curl -sSk -m 9 {STATUS} --cert /certs/cert-chain.pem --key /certs/key.pem"
    pods = (f"{cluster.pod_name('app=istio-ingressgateway', 'istio-system')} -n istio-system", "target")
    for pod in pods:
        address = cluster.get(f"pod {pod}")["status"]["podIP"]
        cluster.expect(f"{scrape} 'https://{address}:{{15091,15092}}/stats/prometheus'", "^200200")
        assert "# TYPE" not in cluster.output(
            f"curl -sk -m 5 '{{http,https}}://{address}:{{15091,15092}}/stats/prometheus'"
        )
    assert "# TYPE" not in cluster.output(f"curl -s -m 5 '{address}:{{15000,15020,15021,15090}}/stats/prometheus'")
    for pod in pods:
        cluster.expect(f"meshd proxy-config listeners {pod}", "(?s)15091.*15092")
