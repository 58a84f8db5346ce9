"""Pods and Services that are deleted from a real Kubernetes API server leave nothing behind."""

from __future__ import annotations

import json
import socket
from pathlib import Path

import pytest

from tests.support.servers.kubernetes import SERVICES, control_account, kubernetes, needs_kubernetes
from tests.support.system.http import text_or_status
from tests.support.system.ports import free_port
from tests.support.system.programs import QUIET, running, until

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.timeout(300), needs_kubernetes]

PODS = "/api/v1/namespaces/default/pods"
LABELS = {"app": "hello", "security.istio.io/tlsMode": "istio"}
INJECTED = ("--label", "kubernetes.io/hostname=worker", "--label", "service.istio.io/workload-name=hello")


def test_a_workload_is_deleted_while_the_control_plane_is_down(tmp_path: Path) -> None:
    (tmp_path / "kubernetes").mkdir()
    with kubernetes(tmp_path / "kubernetes") as cluster:
        cluster.define_kinds("istio.io", "meshd.dev")
        port = free_port()
        command = ("control", "--store", f"kubernetes://{control_account(cluster)}", "--state", "state")
        where = ("--listen", "127.0.0.1:0", "--console", f"127.0.0.1:{port}")
        spec = {
            "hostNetwork": True,
            "nodeName": socket.gethostname().lower(),
            "containers": [{"name": "a", "image": "a"}],
        }
        cluster.ask("POST", PODS, {"metadata": {"name": "hello", "labels": LABELS}, "spec": spec})
        status = {"phase": "Running", "podIP": "10.1.0.5", "conditions": [{"type": "Ready", "status": "True"}]}
        cluster.ask("PUT", f"{PODS}/hello/status", cluster.ask("GET", f"{PODS}/hello") | {"status": status})
        service = {"selector": {"app": "hello"}, "ports": [{"port": 80}]}
        cluster.ask("POST", SERVICES, {"metadata": {"name": "hello"}, "spec": service})
        endpoints = {
            "metadata": {"name": "hello", "labels": {"kubernetes.io/service-name": "hello"}},
            "addressType": "IPv4",
            "ports": [{"name": "", "port": 80}],
            "endpoints": [
                {"addresses": ["10.1.0.5"], "targetRef": {"kind": "Pod", "name": "hello", "namespace": "default"}}
            ],
        }
        slices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"
        cluster.ask("POST", slices, endpoints)

        def stored(name: str) -> list[object]:
            file = tmp_path / "state" / name
            return list(json.loads(file.read_text())) if file.exists() else []

        with running(tmp_path, *command, *where) as control:
            control.wait_for("INFO serving")
            until(lambda: text_or_status(f"http://127.0.0.1:{port}/ready").startswith("ready"))
            with running(tmp_path, "gateway", "--port", "80=127.0.0.1:0", *INJECTED, *QUIET) as gateway:
                until(lambda: stored("nodes.json") and stored("services.json") and stored("service-clusters.json"))
                gateway.process.kill()
        assert stored("nodes.json")
        for path in (f"{PODS}/hello?gracePeriodSeconds=0", f"{SERVICES}/hello", f"{slices}/hello"):
            cluster.ask("DELETE", path)
        with running(tmp_path, *command, *where) as control:
            control.wait_for("the pod of a proxy is gone")
            until(lambda: not stored("nodes.json") and not stored("services.json"))
