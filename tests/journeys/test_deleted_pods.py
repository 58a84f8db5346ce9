"""Pods and Services that are deleted from a real Kubernetes API server leave nothing behind."""

from __future__ import annotations

import json
import socket
from pathlib import Path

import pytest

from tests.support.servers.kubernetes import PODS, SERVICES, Cluster, control_account, needs_kubernetes
from tests.support.system.http import ready_console
from tests.support.system.programs import QUIET, running, running_control, until

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.timeout(300), needs_kubernetes]

LABELS = {"app": "hello", "security.istio.io/tlsMode": "istio"}
INJECTED = ("--label", "kubernetes.io/hostname=worker", "--label", "service.istio.io/workload-name=hello")


@pytest.mark.undisturbed(reason="it is a restart itself")
def test_a_workload_is_deleted_while_the_control_plane_is_down(cluster: Cluster, tmp_path: Path) -> None:
    cluster.define_kinds("istio.io", "meshd.dev")
    store = ("--store", f"kubernetes://{control_account(cluster)}")
    spec = {
        "hostNetwork": True,
        "nodeName": socket.gethostname().lower(),
        "containers": [{"name": "a", "image": "a"}],
    }
    cluster.ask("POST", PODS, {"metadata": {"name": "hello", "labels": LABELS}, "spec": spec})
    cluster.set_running("hello", "10.1.0.5")
    cluster.create(SERVICES, "hello", spec={"selector": {"app": "hello"}, "ports": [{"name": "http", "port": 80}]})
    cluster.list_endpoints("hello", 80, hello="10.1.0.5")
    slices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"

    def stored(name: str) -> list[object]:
        file = tmp_path / "state" / name
        return list(json.loads(file.read_text())) if file.exists() else []

    with running_control(tmp_path, *store) as control:
        ready_console(control)
        with running(tmp_path, "gateway", "--port", "80=127.0.0.1:0", *INJECTED, *QUIET) as gateway:
            until(lambda: stored("nodes.json") and stored("services.json") and stored("service-clusters.json"))
            gateway.process.kill()
    assert stored("nodes.json")
    for path in (f"{PODS}/hello?gracePeriodSeconds=0", f"{SERVICES}/hello", f"{slices}/hello"):
        cluster.ask("DELETE", path)
    with running_control(tmp_path, *store) as control:
        control.wait_for("the pod of a proxy is gone")
        until(lambda: not stored("nodes.json") and not stored("services.json"))
