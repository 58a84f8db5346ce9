"""The chart's alert rules and the manual's job, with a real Prometheus on a real node."""

from __future__ import annotations

import json

import pytest
import yaml

from tests.support.servers.alerts import SITE, VISITOR_ALERTS, expiring_certificate, query, wait_firing, without_delays
from tests.support.servers.node import IMAGE, REASON, blocks, started
from tests.support.servers.prometheus import needs_prometheus
from tests.support.system.paths import DOCS

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(900),
    needs_prometheus,
    pytest.mark.skipif(bool(REASON), reason=REASON),
]

EXAMPLES = DOCS.parent / "examples"


def start_prometheus(node):
    """It runs on the node, which reaches all pods."""
    manifest = node.run(
        "helm template meshd meshd-chart-*.tgz -f meshd-values.yaml --set monitoring.alertRules=true -s templates/monitoring.yaml"
    )
    (rules,) = filter(None, yaml.safe_load_all(manifest))
    (node.directory / "rules.yaml").write_text(without_delays(yaml.safe_dump(rules["spec"])))
    config = yaml.safe_load((EXAMPLES / "monitoring/prometheus-pods.yaml").read_text())
    config |= {"global": {"scrape_interval": "5s", "evaluation_interval": "2s"}, "rule_files": ["rules.yaml"]}
    # Debian builds Prometheus without the discovery for Kubernetes, so a file has the labels that this would give.
    (job,) = config["scrape_configs"]
    del job["kubernetes_sd_configs"]
    job["static_configs"] = [discovered(pod) for pod in node.get("pods -A")["items"] if "podIP" in pod["status"]]
    (node.directory / "prometheus.yml").write_text(json.dumps(config))
    node.run(
        "setsid --fork prometheus --config.file prometheus.yml --storage.tsdb.path series --web.listen-address 127.0.0.1:9090 >prometheus.log 2>&1"
    )


def discovered(pod):
    metadata, address = pod["metadata"], pod["status"]["podIP"]
    labels = {"namespace": metadata["namespace"], "pod_name": metadata["name"], "pod_ip": address}
    for name in ("scrape", "path", "port"):
        labels[f"pod_annotation_prometheus_io_{name}"] = metadata.get("annotations", {}).get(
            f"prometheus.io/{name}", ""
        )
    return {"targets": [address], "labels": {f"__meta_kubernetes_{name}": value for name, value in labels.items()}}


def test_the_alerts_about_visitors_fire(tmp_path):
    with started(tmp_path) as node:
        values = {"image": IMAGE, "control": {"replicas": 1}, "gateway": {"replicas": 1}}
        (tmp_path / "meshd-values.yaml").write_text(json.dumps(values))
        for step in blocks("install", "2. Install the mesh"):
            node.run(step)
        hello = list(yaml.safe_load_all((EXAMPLES / "kubernetes/hello.yaml").read_text()))
        (container,) = hello[1]["spec"]["template"]["spec"]["containers"]
        container |= {"command": ["python3", "-c", SITE, "", "8080"], "readinessProbe": None}
        (tmp_path / "site.yaml").write_text(yaml.safe_dump_all(hello))
        node.run("kubectl label namespace default istio-injection=enabled")
        node.until("kubectl apply -f site.yaml; kubectl rollout status deployment/hello")
        node.apply(expiring_certificate("meshd-system"), "meshd-system")
        start_prometheus(node)

        address = node.get("service meshd-gateway -n meshd-system")["spec"]["clusterIP"]
        wait_firing(node, VISITOR_ALERTS, f"curl -s http://{address}/slow")
        wait_firing(
            node, {"ManyErrors", "SlowRequests"}, labels='destination_service="hello.default.svc.cluster.local"'
        )
        node.until(query("count(up == 1) == 3 unless count(up == 0)"), '"value"')
        node.until(query('absent(ALERTS{alertname=~"ControlPlaneDown|ProxyDown"})'), '"value"')
