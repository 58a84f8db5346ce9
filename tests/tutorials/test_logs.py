"""The pages about access logs."""

from __future__ import annotations

import re
import secrets

import pytest

from tests.tutorials.cluster import eventually, inside
from tests.tutorials.outside import GRPC_PORT

pytestmark = [pytest.mark.corpus, pytest.mark.timeout(900)]


@pytest.fixture(autouse=True)
def _workloads(cluster):
    cluster.deploy("curl", "httpbin")


def logged(cluster, *expected):
    """Of a good and a failed request, the two sidecars log only these."""

    def read():
        mark = secrets.token_hex(4)
        text = cluster.run(f"""{inside()} curl -s -o /dev/null 'httpbin:8000/status/{{200,500}}?{mark}'; sleep 1.5
            kubectl logs -l 'app in (curl, httpbin)' -c istio-proxy""")
        return {" ".join(each) for each in re.findall(rf"(\d+)\?{mark}.* (in|out)bound\|", text)}

    eventually(read, set(expected).__eq__)


def test_access_logs(cluster):
    """At its end, the page turns the logs off with an empty accessLogFile."""
    cluster.status("httpbin:8000/status/418", 418, "default")
    line = r'\[\S+Z\] "GET /status/418 HTTP/1.1" 418 - via_upstream - "-" 0 \d+ \d+ \d+ "-" "curl/\S+" "\S+" "httpbin:8000" '
    cluster.logs("app=curl", line + r'"\S+" outbound\|8000\|\|httpbin.default.svc.cluster.local')
    cluster.logs("app=httpbin", line + r'"\S+" inbound\|8080\|\|')
    cluster.put("Telemetry", "istio-system/logs", "accessLogging: [{providers: [{name: envoy}], disabled: true}]")
    logged(cluster)


def test_logs_with_telemetry(cluster):
    def telemetry(name, **settings):
        selector = {} if "/" in name else {"selector": {"matchLabels": {"app": name}}}
        cluster.put("Telemetry", name, {"accessLogging": [{"providers": [{"name": "envoy"}], **settings}], **selector})

    cluster.configure("accessLogFile: ''")
    telemetry("istio-system/logs")
    telemetry("curl", disabled=True)
    logged(cluster, "200 in", "500 in")
    telemetry("httpbin", disabled=True, match={"mode": "SERVER"})
    telemetry("curl", filter={"expression": "response.code >= 500"})
    logged(cluster, "500 out")
    cluster.run("kubectl delete telemetry --all")
    telemetry(
        "istio-system/logs", filter={"expression": "response.code >= 400 || xds.cluster_name == 'BlackHoleCluster'"}
    )
    logged(cluster, "500 in", "500 out")


def test_logs_with_opentelemetry(cluster):
    cluster.outside_service("outside/otel", "grpc", 4317, GRPC_PORT)
    cluster.configure(
        "extensionProviders: [{name: otel, envoyOtelAls: {service: otel.outside.svc.cluster.local, port: 4317}}]"
    )
    cluster.put(
        "Telemetry", "curl", "{selector: {matchLabels: {app: curl}}, accessLogging: [{providers: [{name: otel}]}]}"
    )

    def read():
        cluster.status("httpbin:8000/status/418", 418, "default")
        return cluster.received("logs")

    for record in eventually(read):
        assert re.search(r'"GET /status/418 HTTP/1.1" 418 - via_upstream .* outbound\|8000\|', record["body"])
