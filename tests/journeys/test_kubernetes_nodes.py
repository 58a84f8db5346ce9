"""An agent joins as a node of Kubernetes, by the token of its pod and a real API server."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest

from tests.support.servers.kubernetes import Cluster, kubernetes, needs_kubernetes
from tests.support.system.ports import free_port
from tests.support.system.programs import finished, running

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300), needs_kubernetes]

SYSTEM = "/api/v1/namespaces/meshd-system"
BINDINGS = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings"


def token(cluster: Cluster, account: str, **spec: object) -> str:
    """What the kubelet would project into a pod."""
    answer = cluster.ask("POST", f"{SYSTEM}/serviceaccounts/{account}/token", {"spec": spec})
    return str(answer["status"]["token"])


def pod_of(cluster: Cluster, name: str, node: str, account: str = "agent") -> dict[str, Any]:
    """A reference to a pod that runs on a node."""
    spec = {"nodeName": node, "serviceAccountName": account, "containers": [{"name": "agent", "image": "meshd"}]}
    made = cluster.create(f"{SYSTEM}/pods", name, spec=spec)
    return {"kind": "Pod", "apiVersion": "v1", "name": name, "uid": made["metadata"]["uid"]}


def test_an_agent_is_the_node_that_its_pod_runs_on(tmp_path: Path) -> None:
    (tmp_path / "kubernetes").mkdir()
    (tmp_path / "store").mkdir()
    with kubernetes(tmp_path / "kubernetes") as cluster:
        cluster.create("/api/v1/namespaces", "meshd-system")
        for account in ("agent", "control", "other"):
            cluster.create(f"{SYSTEM}/serviceaccounts", account)
        cluster.create(
            BINDINGS,
            "meshd-control",
            roleRef={"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "system:auth-delegator"},
            subjects=[{"kind": "ServiceAccount", "name": "control", "namespace": "meshd-system"}],
        )
        access = cluster.kubeconfig(token(cluster, "control"))
        files = {
            "good": token(cluster, "agent", audiences=["meshd"], boundObjectRef=pod_of(cluster, "agent-x", "worker-7")),
            "audience": token(cluster, "agent", boundObjectRef=pod_of(cluster, "agent-y", "worker-8")),
            "no pod": token(cluster, "agent", audiences=["meshd"]),
            "account": token(
                cluster, "other", audiences=["meshd"], boundObjectRef=pod_of(cluster, "other-z", "worker-9", "other")
            ),
        }
        for name, text in files.items():
            (tmp_path / name).write_text(text)
        port = free_port()
        control = ("control", "--store", "store", "--state", "state", "--listen", f"127.0.0.1:{port}")
        kubernetes_options = ("--node-kubernetes", str(access), "--node-account", "meshd-system/agent")
        with running(tmp_path, *control, *kubernetes_options) as plane:
            known = plane.wait_for(r"sha256:[0-9a-f]{64}")[0]
            agent = ("agent", "--control", f"https://127.0.0.1:{port}", "--ca-hash", known, "--socket", "agent.sock")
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
