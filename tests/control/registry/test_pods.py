"""A proxy has the labels of its pod."""

from __future__ import annotations

import json
from typing import Any

import attrs
import pytest

from meshd.app.state import node_name
from meshd.config.documents.source import read_entries
from meshd.config.model.discovery.localities import CLUSTER, NODE
from meshd.config.yaml.document import Document
from meshd.config.yaml.loader import ObjectLoader
from meshd.control.registry.proxies import Nodes
from meshd.control.registry.status import Node, NodeKey
from meshd.control.sources.kubernetes.conversion import trimmed
from meshd.control.sources.sidecars.workloads import Workload
from meshd.protocol.messages.proxy import Registration

ADDRESS = "10.0.0.5"
LONG = "x" * 62 + "-abcde"


def pod(
    labels: dict[str, str], name: str = "db-0", address: str = ADDRESS, *, injected: bool = True, **spec: Any
) -> Document:
    annotations = {"sidecar.istio.io/status": "{}"} if injected else {}
    value = {
        "metadata": {"name": name, "namespace": "default", "labels": labels, "annotations": annotations},
        "spec": {"serviceAccountName": "db", **spec},
        "status": {"podIP": address} if address else {},
    }
    text = json.dumps({"apiVersion": "v1", "kind": "Pod", **trimmed("Pod", value)})
    (entry,) = read_entries(ObjectLoader(), text, "")
    assert entry.document is not None
    return entry.document


def register(nodes: Nodes, labels: dict[str, str], hostname: str = "db-0", **fields: Any) -> Node:
    said = Registration(**{"labels": tuple(labels.items()), "address": ADDRESS, **fields})
    name = node_name(hostname, said.service, labels.get("version", "") if said.kind == "sidecar" else "", 15006)
    key = NodeKey("spiffe://cluster.local/ns/default/sa/db", name)
    return nodes.register(key, Workload("default", "db", name, said), "cluster.local", 0.0)


def role_of(node: Node) -> str | None:
    return dict(node.scope.labels).get("role")


async def test_a_proxy_follows_its_pod() -> None:
    gone: list[object] = []
    nodes = Nodes(float, on_scope_gone=gone.append)
    started = {"app": "db", "role": "replica", NODE: "worker"}
    node = register(nodes, started)
    first = node.scope
    assert role_of(node) == "replica"
    nodes.follow_pods([pod({"app": "db", "role": "primary"})])
    assert role_of(node) == "primary"
    assert first in gone
    assert role_of(register(nodes, started, healthy=False)) == "primary"
    nodes.follow_pods([pod({"app": "db", "new": "1"})])
    wanted = {"app": "db", "new": "1", NODE: "worker", "security.istio.io/tlsMode": "istio"}
    assert dict(node.scope.labels) == wanted
    nodes.follow_pods([])
    assert dict(node.scope.labels) == wanted
    assert role_of(register(nodes, started, address="10.0.0.6")) == "replica"


async def test_a_label_was_lost_before_the_control_plane_started() -> None:
    nodes = Nodes(float)
    nodes.follow_pods([pod({})])
    assert role_of(register(nodes, {"role": "replica"})) is None


async def test_a_proxy_that_was_not_injected_keeps_labels_of_its_own() -> None:
    nodes = Nodes(float)
    nodes.follow_pods([pod({"role": "replica"}, injected=False)])
    node = register(nodes, {"role": "replica", "own": "1"}, service="db")
    for labels in ({}, {"new": "1"}):
        nodes.follow_pods([pod(labels, injected=False)])
        assert role_of(node) is None
        assert {("own", "1"), ("app", "db")} <= set(node.scope.labels)
        assert nodes.workloads[0].registration.labels == (("own", "1"),)


GATEWAY = {"kind": "gateway", "service": "istio-ingressgateway", "address": ""}


@pytest.mark.parametrize(
    ("of_pod", "of_proxy", "found"),
    [
        ({}, {"hostname": "other"}, True),
        ({"address": ""}, {}, True),
        ({"address": "10.0.0.6"}, {}, False),
        ({"serviceAccountName": "other"}, {}, False),
        ({}, GATEWAY, True),
        ({}, GATEWAY | {"hostname": "db-1"}, False),
        ({}, GATEWAY | {"hostname": "db-0.db.default.svc.cluster.local"}, True),
        ({"name": "a.b-1"}, GATEWAY | {"hostname": "a.b-1"}, True),
        ({"name": LONG}, GATEWAY | {"hostname": "x" * 62}, True),
        ({"hostname": "door"}, GATEWAY | {"hostname": "door"}, True),
        ({"hostNetwork": True, "nodeName": "worker.internal"}, GATEWAY | {"hostname": "worker"}, True),
    ],
)
async def test_which_pod_a_proxy_runs_in(of_pod: dict[str, Any], of_proxy: dict[str, Any], found: bool) -> None:
    nodes = Nodes(float)
    nodes.follow_pods([pod({"role": "primary"}, **of_pod)])
    assert (role_of(register(nodes, {"version": "1.2"}, **of_proxy)) == "primary") is found


async def test_two_pods_have_one_address() -> None:
    nodes = Nodes(float)
    nodes.follow_pods([pod({"role": name}, name) for name in ("db-0", "db-1")])
    assert [role_of(register(nodes, {}, name)) for name in ("db-0", "db-1")] == ["db-0", "db-1"]


@pytest.mark.parametrize(("cluster", "role"), [("", "here"), ("east", "here"), ("west", "there"), ("north", None)])
async def test_two_clusters_have_the_same_pod(cluster: str, role: str | None) -> None:
    nodes = Nodes(float)
    remote = attrs.evolve(pod({"role": "there"}, "db-0.west"), cluster="west")
    nodes.follow_pods([pod({"role": "here"}), remote], "east")
    for fields in ({}, GATEWAY):
        assert role_of(register(nodes, {CLUSTER: cluster} if cluster else {}, **fields)) == role
