"""An application with one Deployment and a Rollout, whose chart has only the image tag as a value."""

from __future__ import annotations

import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from tests.kubernetes.workloads import PROGRAM, server, template, workload
from tests.support.builders.resources import app_service, joined, resource
from tests.support.servers.node import IMAGE

ROLLOUT = "rollouts.meshd.dev/till -n shop"


def write_chart(node):
    web = server("{{ .Values.tag }}") | {"image": "registry.example.com/till:{{ .Values.tag }}"}
    web["lifecycle"] = {"preStop": {"sleep": {"seconds": 5}}}
    deployment = workload("Deployment", "till", template({"app": "till"}, web), replicas=2)
    # A busy machine delays one pod more than another.
    spec = "{steps: [50], stepDuration: 2s, maxErrorIncrease: 30, maxLatencyFactor: 1000}"
    service = app_service("till", "{name: http, port: 80, targetPort: 8080}", namespace="shop")
    templates = node.directory / "till/templates"
    templates.mkdir(parents=True, exist_ok=True)
    (templates.parent / "Chart.yaml").write_text("{apiVersion: v2, name: till, version: 1.0.0}")
    (templates / "deployment.yaml").write_text(deployment)
    (templates / "mesh.yaml").write_text(joined(service, resource("Rollout", "till", spec, namespace="shop")))


def upgrade(node, tag, timeout=300):
    """Return whether Helm reports a success."""
    node.run(f"ctr -n k8s.io images tag --force {IMAGE} registry.example.com/till:{tag}")
    command = f"helm upgrade --install till ./till -n shop --set tag={tag} --rollback-on-failure --timeout {timeout}s"
    done = node.attempt(command, timeout=3 * timeout)
    assert not done.returncode or "has been rolled back" in done.stderr, done.stderr + node.state()
    return not done.returncode


def upgrade_to_broken(node):
    """The new pod stays unready, although its application passes its probe."""
    with ThreadPoolExecutor(1) as pool:
        helm = pool.submit(upgrade, node, "broken", 90)
        node.until(f"kubectl describe {ROLLOUT}", "Warning +Failed .* broken was rolled back .* requests failed")
        columns = ":.spec.containers[0].image,:.metadata.deletionTimestamp,:.status.containerStatuses[0].ready"
        columns += ',:.status.conditions[?(@.type=="Ready")].status'
        node.until(f"kubectl -n shop get pods -o 'custom-columns={columns}'", ":broken +<none> +true +False")
        assert not helm.result()


def wait_only(node, tag):
    """Wait until the pods of all other tags have ended."""
    images = "kubectl -n shop get pods -l app=till -o jsonpath='{.items[*].spec.containers[0].image}'"
    node.until(images, rf"\A\S+:{tag} \S+:{tag}\Z")


@contextmanager
def load(node, max_failed=0):
    requests = f"STOP=/tmp/till.stop {' '.join(PROGRAM)} load http://till/"
    node.run(f"kubectl -n shop exec client -- sh -c 'rm -f /tmp/till.stop; {requests} >/tmp/till 2>&1 &'")
    try:
        yield
    finally:
        node.run("kubectl -n shop exec client -- touch /tmp/till.stop")
    report = node.until("kubectl -n shop exec client -- cat /tmp/till", r"sent [1-9]")
    failed = len(re.findall("^failed", report, re.MULTILINE))
    print(f"{report.splitlines()[-1]}, failed {failed}")  # noqa: T201 - for `pytest -s`
    assert failed <= max_failed, report
