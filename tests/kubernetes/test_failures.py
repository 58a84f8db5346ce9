"""A mesh on two nodes serves a load through its gateway during an upgrade, a drain and the loss of pods and of a node.

The tests are the stages of one mesh, so they run in their order, in one process: ``make test-nodes``.
"""

from __future__ import annotations

import json
import re
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from meshd import __version__
from tests.kubernetes.workloads import (
    APPLICATION,
    CONTROL,
    container,
    images,
    root_hash,
    template,
    wait_replaced,
    workload,
)
from tests.support.servers.node import ARCHIVE, IMAGE, REASON, Node, blocks, started
from tests.support.system.releases import unpack, with_package

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900), pytest.mark.skipif(bool(REASON), reason=REASON)]

OLD_COMMIT = "7f30aa0e"
"""The last release with one control plane and a volume."""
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
PUBLIC = """
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: public}
spec: {gatewayClassName: meshd, listeners: [{name: http, port: 80, protocol: HTTP}]}
"""


def reviews():
    """An application with the settings that the manual requires for a replacement without failed requests."""
    probe = {"httpGet": {"path": "/", "port": 8080}, "periodSeconds": 2, "timeoutSeconds": 10}
    web = container("web", "serve", readinessProbe=probe, lifecycle={"preStop": {"sleep": {"seconds": 5}}})
    spread = {"maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "DoNotSchedule"}
    spread |= {"labelSelector": {"matchLabels": {"app": "reviews"}}, "matchLabelKeys": ["pod-template-hash"]}
    pod = template({"app": "reviews"}, web, topologySpreadConstraints=[spread | {"nodeTaintsPolicy": "Honor"}])
    return workload("Deployment", "reviews", pod, replicas=2)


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


def nodes_of(node, app):
    return sorted(pod["spec"]["nodeName"] for pod in ready_pods(node, app))


def wait_mesh(node):
    for namespace in ("meshd-system", "shop"):
        wait_replaced(node, namespace)


def edit_selectors(node):
    """Do what the admissions enforcer of AKS does."""
    wanted = {"key": "control-plane", "operator": "NotIn", "values": ["true"]}
    for kind in ("mutatingwebhookconfiguration", "validatingwebhookconfiguration"):
        configuration = node.get(f"{kind} meshd")
        if configuration["metadata"].get("annotations", {}).get("admissions.enforcer/disabled") != "true":
            for webhook in configuration["webhooks"]:
                webhook["namespaceSelector"].setdefault("matchExpressions", []).append(wanted)
            node.run("kubectl replace --field-manager=admissionsenforcer -f -", json.dumps(configuration))


def upgrade(node):
    """The steps of the manual until the control planes and the gateways are new."""
    check, control, _sidecars, _versions = blocks("operate", "Upgrade")
    node.until(check)
    steps, _, check = control.strip().rpartition("\n")
    node.run(steps)
    node.until(check)
    wait_replaced(node, "meshd-system")


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    directory = tmp_path_factory.mktemp("nodes")
    unpack(OLD_COMMIT, directory, "meshd", "deploy/chart")
    with started(directory) as first, started(directory, 2) as second:
        image = directory / ARCHIVE
        (directory / "old.tar").write_bytes(with_package(image, directory / "unpacked" / "meshd", OLD_IMAGE))
        for each in (first, second):
            each.run("ctr -n k8s.io images import old.tar")
        (directory / "meshd-values.yaml").write_text(f"image: {IMAGE}")
        yield first


def test_an_upgrade_keeps_the_changes_that_the_old_manual_advised(node):
    """No pod runs here, because the image does not exist."""
    release = "--namespace trial --set image=absent"
    node.run(f"""
        helm install trial unpacked/deploy/chart {release} --create-namespace
        kubectl -n trial scale deployment meshd-gateway --replicas=3
        kubectl -n trial create poddisruptionbudget meshd-gateway --selector=app=meshd-gateway --min-available=1
        kubectl -n trial patch deployment meshd-gateway -p '{{"spec": {{"template": {{"spec": {{"nodeSelector": {{"a": "b"}}}}}}}}}}'
        kubectl -n trial delete daemonset meshd-node
        kubectl label namespace trial pod-security.kubernetes.io/enforce=baseline
    """)
    upgrade = f"helm upgrade trial meshd-chart-{__version__}.tgz {release}"
    assert "set the value capture to init" in node.attempt(upgrade).stderr
    node.run("kubectl label namespace trial pod-security.kubernetes.io/enforce-")
    for _ in range(2):
        node.run(upgrade)
        spec = node.get("deployment meshd-gateway -n trial")["spec"]
        assert (spec["replicas"], spec["template"]["spec"]["nodeSelector"]) == (3, {"a": "b"})
    assert node.get("poddisruptionbudget meshd-gateway -n trial")["spec"]["minAvailable"] == 1
    assert node.get("daemonset meshd-node -n trial")
    node.run("helm uninstall trial --namespace trial; kubectl delete namespace trial")


def test_the_old_release_serves_the_application(node):
    node.run(blocks("install", "2. Install the mesh")[0])
    node.run(f"helm install meshd unpacked/deploy/chart --namespace meshd-system --set image={OLD_IMAGE}")
    node.run("kubectl create namespace shop; kubectl label namespace shop istio-injection=enabled")
    node.run(f"kubectl -n shop create configmap application --from-file={APPLICATION}")
    node.run(f"{SYSTEM} rollout status deployment/meshd-control")
    # The old release does not replace a gateway that has missed the new webhook by a moment. Such a pod never starts.
    node.run(f"{SYSTEM} delete pods -l app=meshd-gateway --field-selector status.phase=Pending")
    node.apply(f"{SHOP}---\n{reviews()}")
    wait_mesh(node)
    node.until(f"curl -sf {gateway_url(node)}", "sa/meshd-gateway")


def test_an_upgrade_and_a_rollback_keep_the_state_and_lose_no_request(node):
    root, pods = root_hash(node), {pod["metadata"]["uid"] for pod in ready_pods(node, "reviews")}
    node.run(f"{CONTROL} meshd operator add before --role viewer")
    edit_selectors(node)
    with load(node):
        upgrade(node)
        assert images(node, "meshd-system") == {IMAGE}
        assert nodes_of(node, "meshd-control") == nodes_of(node, "meshd-gateway") == ["node1", "node2"]
        assert {pod["metadata"]["uid"] for pod in ready_pods(node, "reviews")} == pods
        assert root_hash(node) == root
        node.run(blocks("operate", "Upgrade")[2])
        wait_mesh(node)
        assert images(node, "shop") == {IMAGE}

        _analysis, history, rollback, _proxies = blocks("operate", "Rollback")
        node.run(history + rollback)
        wait_replaced(node, "meshd-system")
        assert images(node, "meshd-system") >= {OLD_IMAGE}
        assert root_hash(node) == root
        assert "before" in node.run(f"{CONTROL} meshd operator list")

        upgrade(node)
        assert root_hash(node) == root
        assert "before" in node.run(f"{CONTROL} meshd operator list")
    edit_selectors(node)
    node.run(f"helm upgrade meshd meshd-chart-{__version__}.tgz --namespace meshd-system --reuse-values")
    node.run(f"{SYSTEM} delete pvc meshd-control")
    node.until(f"{SYSTEM} get deployment meshd-volume --ignore-not-found", r"\A\Z")


@pytest.mark.parametrize(("name", "other"), [("node2", "node1"), ("node1", "node2")])
def test_a_drain_loses_no_request(node, name, other):
    with load(node):
        node.run(f"kubectl drain {name} --ignore-daemonsets --delete-emptydir-data")
        wait_mesh(node)
    for app in ("meshd-control", "meshd-gateway", "reviews"):
        assert nodes_of(node, app) == [other, other]
    node.run(f"kubectl uncordon {name}")


def test_gateways_start_while_all_control_planes_are_deleted(node):
    root = root_hash(node)
    node.apply(PUBLIC)
    node.until("kubectl -n shop get deployment public-meshd")
    with load(node):
        node.run(f"{SYSTEM} scale deployment meshd-control --replicas=0")
        node.until(f"{SYSTEM} get pods -l app=meshd-control -o name", r"\A\Z")
        old = ready_pods(node, "meshd-gateway")[0]["metadata"]["name"]
        node.run(f"{SYSTEM} delete pod {old}; kubectl -n shop rollout restart deployment/public-meshd")
        running = "get pods --field-selector status.phase=Running -o name -l"
        node.until(f"{SYSTEM} {running} app=meshd-gateway | wc -l", "^2$")
        node.until(f"kubectl -n shop {running} meshd.dev/proxy=gateway | wc -l", "^2$")
        node.run(f"kubectl -n shop delete gtw public; {SYSTEM} scale deployment meshd-control --replicas=2")
        node.run("kubectl -n shop rollout restart deployment/reviews")
        node.until("kubectl -n shop get deployment public-meshd --ignore-not-found", r"\A\Z")
        wait_mesh(node)
    assert root_hash(node) == root


def test_the_mesh_recovers_from_the_loss_of_a_node(node):
    apps = ("meshd-control", "meshd-gateway", "reviews")
    assert [nodes_of(node, app) for app in apps] == [["node1", "node2"]] * 3
    with load(node, may_fail=True):
        Node(node.directory, 2).control("down")
        ready = """-o jsonpath='{range .items[?(@.spec.nodeName=="node1")]}{.status.conditions[?(@.type=="Ready")].status} {end}'"""
        for app in apps:
            node.until(f"kubectl get pods -A -l app={app} {ready}", r"\ATrue True \Z")
        # The gateways reach the new pod, and a change of the configuration reaches the gateways.
        for pod in ready_pods(node, "reviews"):
            node.until(f"curl -sf -m 5 {gateway_url(node)}", pod["metadata"]["name"])
        node.apply(SHOP.replace("http: [{route:", "http: [{headers: {response: {set: {after: kill}}}, route:"))
        for pod in ready_pods(node, "meshd-gateway"):
            node.until(f"curl -sfi -m 5 http://{pod['status']['podIP']}/", "after: kill")
    # The kernel remembers unanswered connections for 2 minutes, and sends one with the same port to the lost node again.
    node.attempt("conntrack --delete --proto tcp --orig-port-dst 80")
    with load(node):
        node.run("sleep 10")
