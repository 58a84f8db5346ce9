"""A mesh on two nodes serves a load through its gateway during an upgrade, a drain and the loss of pods and of a node.

The tests are the stages of one mesh, so they run in their order, in one process: ``make test-nodes``.
"""

from __future__ import annotations

import json

import pytest

from meshd import __version__
from tests.kubernetes.shop import (
    OLD_IMAGE,
    SHOP,
    SYSTEM,
    gateway_url,
    import_old_image,
    install_old_release,
    load,
    ready_pods,
    upgrade,
    wait_mesh,
)
from tests.kubernetes.workloads import (
    CONTROL,
    images,
    root_hash,
    wait_replaced,
)
from tests.support.servers.node import IMAGE, REASON, Node, blocks, started
from tests.support.system.releases import LAST_COMMIT, unpack

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900), pytest.mark.skipif(bool(REASON), reason=REASON)]

PUBLIC = """
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: public}
spec: {gatewayClassName: meshd, listeners: [{name: http, port: 80, protocol: HTTP}]}
"""


def nodes_of(node, app):
    return sorted(pod["spec"]["nodeName"] for pod in ready_pods(node, app))


def edit_selectors(node):
    """Do what the admissions enforcer of AKS does."""
    wanted = {"key": "control-plane", "operator": "NotIn", "values": ["true"]}
    for kind in ("mutatingwebhookconfiguration", "validatingwebhookconfiguration"):
        configuration = node.get(f"{kind} meshd")
        if configuration["metadata"].get("annotations", {}).get("admissions.enforcer/disabled") != "true":
            for webhook in configuration["webhooks"]:
                webhook["namespaceSelector"].setdefault("matchExpressions", []).append(wanted)
            node.run("kubectl replace --field-manager=admissionsenforcer -f -", json.dumps(configuration))


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    directory = tmp_path_factory.mktemp("nodes")
    unpack(LAST_COMMIT, directory, "meshd", "deploy/chart")
    with started(directory) as first, started(directory, 2) as second:
        import_old_image(first, second)
        yield first


def test_an_upgrade_keeps_the_changes_of_an_operator(node):
    """No pod runs here, because the image does not exist."""
    release = "--namespace trial --set image=absent"
    node.run(f"""
        helm install trial unpacked/deploy/chart {release} --create-namespace --set gateway.podDisruptionBudget.enabled=false
        kubectl -n trial scale deployment meshd-gateway --replicas=3
        kubectl -n trial create poddisruptionbudget meshd-gateway --selector=app=meshd-gateway --min-available=1
        kubectl -n trial patch deployment meshd-gateway -p '{{"spec": {{"template": {{"spec": {{"nodeSelector": {{"a": "b"}}}}}}}}}}'
        kubectl -n trial delete daemonset meshd-node
        kubectl label namespace trial pod-security.kubernetes.io/enforce=baseline
    """)
    upgrade = f"helm upgrade trial meshd-chart-{__version__}.tgz {release}"
    assert "set capture=init" in node.attempt(upgrade).stderr
    node.run("kubectl label namespace trial pod-security.kubernetes.io/enforce-")
    for _ in range(2):
        node.run(upgrade)
        spec = node.get("deployment meshd-gateway -n trial")["spec"]
        assert (spec["replicas"], spec["template"]["spec"]["nodeSelector"]) == (3, {"a": "b"})
    assert node.get("poddisruptionbudget meshd-gateway -n trial")["spec"]["minAvailable"] == 1
    assert node.get("daemonset meshd-node -n trial")
    node.run("helm uninstall trial --namespace trial; kubectl delete namespace trial")


def test_the_old_release_serves_the_application(node):
    install_old_release(node)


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
