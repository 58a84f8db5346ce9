"""An agent joins as a node of Kubernetes, by the token of its pod and a real API server."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest

from tests.support.servers.kubernetes import Cluster, needs_kubernetes
from tests.support.system.programs import ca_hash, finished, running, running_control

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300), needs_kubernetes]

SYSTEM = "/api/v1/namespaces/meshd-system"
BINDINGS = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings"


def pod_of(cluster: Cluster, name: str, node: str, account: str = "agent") -> dict[str, Any]:
    """A reference to a pod that runs on a node."""
    spec = {"nodeName": node, "serviceAccountName": account, "containers": [{"name": "agent", "image": "meshd"}]}
    made = cluster.create(f"{SYSTEM}/pods", name, spec=spec)
    return {"kind": "Pod", "apiVersion": "v1", "name": name, "uid": made["metadata"]["uid"]}


@pytest.mark.undisturbed(reason="it changes its cluster until the end; test_restarts_real.py has such restarts")
def test_an_agent_is_the_node_that_its_pod_runs_on(cluster: Cluster, tmp_path: Path) -> None:
    cluster.create("/api/v1/namespaces", "meshd-system")
    for account in ("agent", "control", "other"):
        cluster.create(f"{SYSTEM}/serviceaccounts", account)
    cluster.create(
        BINDINGS,
        "meshd-control",
        roleRef={"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "system:auth-delegator"},
        subjects=[{"kind": "ServiceAccount", "name": "control", "namespace": "meshd-system"}],
    )
    access = cluster.kubeconfig(cluster.token("control"))
    files = {
        "good": cluster.token("agent", audiences=["meshd"], boundObjectRef=pod_of(cluster, "agent-x", "worker-7")),
        "audience": cluster.token("agent", boundObjectRef=pod_of(cluster, "agent-y", "worker-8")),
        "no pod": cluster.token("agent", audiences=["meshd"]),
        "account": cluster.token(
            "other", audiences=["meshd"], boundObjectRef=pod_of(cluster, "other-z", "worker-9", "other")
        ),
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    kubernetes_options = ("--node-kubernetes", str(access), "--node-account", "meshd-system/agent")
    with running_control(tmp_path, *kubernetes_options) as plane:
        api = plane.wait_for(r"api=(https://\S+)")[1]
        agent = ("agent", "--control", api, "--ca-hash", ca_hash(plane), "--socket", "agent.sock")
        for refused, words in (
            ("audience", "rejects this token for the audience"),
            ("no pod", "does not belong to a pod"),
            ("account", "not the agents' service account"),
        ):
            code, said = finished(tmp_path, *agent, "--state", f"state of {refused}", "--kubernetes-token", refused)
            assert code != 0, said
            assert words in said
        with running(tmp_path, *agent, "--state", "state of good", "--kubernetes-token", "good") as joined:
            joined.wait_for("worker-7")
            _, table = finished(tmp_path, "proxy-status")
            assert re.search(r"worker-7", table), table
