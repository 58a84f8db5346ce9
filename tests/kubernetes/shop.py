"""An application with a load on an earlier release, and the steps of its upgrade."""

from __future__ import annotations

import re
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from tests.kubernetes.workloads import (
    APPLICATION,
    container,
    template,
    wait_replaced,
    workload,
)
from tests.support.servers.node import ARCHIVE, IMAGE, blocks
from tests.support.system.releases import with_package

OLD_IMAGE = "registry.example.com/meshd:old"
SYSTEM = "kubectl -n meshd-system"
SHOP = """
apiVersion: v1
kind: Service
metadata: {name: reviews}
spec: {selector: {app: reviews}, ports: [{name: http, port: 80, targetPort: 8080}]}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: reviews}
spec: {maxUnavailable: 1, selector: {matchLabels: {app: reviews}}}
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: default}
spec: {mtls: {mode: STRICT}}
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: shop}
spec: {selector: {istio: ingressgateway}, servers: [{port: {number: 80, name: http, protocol: HTTP}, hosts: ["*"]}]}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec: {hosts: ["*"], gateways: [shop], http: [{route: [{destination: {host: reviews}}]}]}
"""


def reviews(version="", replicas=2):
    """An application with the settings that the manual requires for a replacement without failed requests."""
    probe = {"httpGet": {"path": "/", "port": 8080}, "periodSeconds": 2, "timeoutSeconds": 10}
    web = container("web", "serve", readinessProbe=probe, lifecycle={"preStop": {"sleep": {"seconds": 5}}})
    name, labels = "reviews", {"app": "reviews"}
    if version:
        name, labels = f"reviews-{version}", labels | {"version": version}
        web["env"] = [{"name": "VERSION", "value": version}]
    spread = {"maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "DoNotSchedule"}
    spread |= {"labelSelector": {"matchLabels": {"app": "reviews"}}, "matchLabelKeys": ["pod-template-hash"]}
    pod = template(labels, web, topologySpreadConstraints=[spread | {"nodeTaintsPolicy": "Honor"}])
    return workload("Deployment", name, pod, replicas=replicas)


def gateway_url(node):
    return f"http://{node.get('service meshd-gateway -n meshd-system')['spec']['clusterIP']}/"


@contextmanager
def load(node, *, may_fail=False):
    """At most ten requests per second from outside of the mesh. Each has a new connection, and no proxy repeats it."""
    stop = node.directory / "stop"
    stop.unlink(missing_ok=True)
    command = f"STOP={stop} {sys.executable} {APPLICATION} load {gateway_url(node)}"
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(node.attempt, command, timeout=900)
        try:
            yield
        finally:
            stop.touch()
    report = running.result().stdout
    print(report)  # noqa: T201 - for `pytest -s`
    assert re.search(r"^sent [1-9][0-9]+\n" if may_fail else r"\Asent [1-9][0-9]+\n", report, re.MULTILINE), report


def ready_pods(node, app):
    found = node.get(f"pods -A -l app={app}")["items"]
    ready = {"type": "Ready", "status": "True"}.items()
    return [
        pod
        for pod in found
        if "deletionTimestamp" not in pod["metadata"]
        and any(ready <= each.items() for each in pod["status"].get("conditions", ()))
    ]


def wait_mesh(node):
    for namespace in ("meshd-system", "shop"):
        wait_replaced(node, namespace)


def upgrade(node):
    """The steps of the manual until the control planes and the gateways are new."""
    check, control, _sidecars, _versions = blocks("operate", "Upgrade")
    node.until(check)
    steps, _, check = control.strip().rpartition("\n")
    node.run(steps)
    node.until(check)
    wait_replaced(node, "meshd-system")


def import_old_image(*nodes):
    """Give the nodes an image with the unpacked release, and write the values for the new one."""
    directory = nodes[0].directory
    (directory / "old.tar").write_bytes(with_package(directory / ARCHIVE, directory / "unpacked" / "meshd", OLD_IMAGE))
    for each in nodes:
        each.run("ctr -n k8s.io images import old.tar")
    (directory / "meshd-values.yaml").write_text(f"image: {IMAGE}")


def install_old_release(node, *deployments):
    """Install the unpacked chart and the application, and wait until the gateway serves it."""
    node.run(blocks("install", "2. Install the mesh")[0])
    node.run(f"helm install meshd unpacked/deploy/chart --namespace meshd-system --set image={OLD_IMAGE}")
    node.run("kubectl create namespace shop; kubectl label namespace shop istio-injection=enabled")
    node.run(f"kubectl -n shop create configmap application --from-file={APPLICATION}")
    node.run(f"{SYSTEM} rollout status deployment/meshd-control")
    node.apply("\n---\n".join([SHOP, *(deployments or [reviews()])]))
    wait_mesh(node)
    node.until(f"curl -sf {gateway_url(node)}", "sa/meshd-gateway")
