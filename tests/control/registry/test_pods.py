"""A proxy has the labels of its pod."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import attrs
import pytest
import trio
from trio.testing import MockClock

from meshd.app.state import node_name
from meshd.config.documents.source import ListedClusters, read_entries
from meshd.config.model.discovery.localities import CLUSTER, NODE
from meshd.config.yaml.document import Document
from meshd.config.yaml.loader import ObjectLoader
from meshd.control.registry.proxies import NodeFile, Nodes
from meshd.control.registry.silent import SilentNodes
from meshd.control.registry.status import Node, NodeKey
from meshd.control.sources.kubernetes.conversion import trim_object
from meshd.control.sources.sidecars.workloads import Workload, documents
from meshd.protocol.messages.proxy import WORKLOAD_NAME, Registration
from tests.support.builders.control_parts import make_nodes
from tests.support.fakes.kubernetes import make_source

ADDRESS = "10.0.0.5"
LONG = "x" * 62 + "-abcde"


def pod(
    labels: dict[str, str],
    name: str = "db-0",
    address: str = ADDRESS,
    *,
    injected: bool = True,
    containers_ended: tuple[dict[str, Any], ...] = (),
    **spec: Any,
) -> Document:
    annotations = {"sidecar.istio.io/status": "{}"} if injected else {}
    value = {
        "metadata": {"name": name, "namespace": "default", "labels": labels, "annotations": annotations},
        "spec": {"serviceAccountName": "db", **spec},
        "status": {"podIP": address, "containerStatuses": containers_ended} if address else {},
    }
    text = json.dumps({"apiVersion": "v1", "kind": "Pod", **trim_object("Pod", value)})
    (entry,) = read_entries(ObjectLoader(), text, "")
    assert entry.document is not None
    return entry.document


def register(nodes: Nodes, labels: dict[str, str], hostname: str = "db-0", **fields: Any) -> Node:
    content = Registration(**{"labels": tuple(labels.items()), "address": ADDRESS, **fields})
    name = node_name(hostname, content.service, labels.get("version", "") if content.kind == "sidecar" else "", 15006)
    key = NodeKey("spiffe://cluster.local/ns/default/sa/db", name)
    return nodes.register(key, Workload("default", "db", name, content), "cluster.local", 0.0)


def role_of(node: Node) -> str | None:
    return dict(node.scope.labels).get("role")


async def test_a_proxy_follows_its_pod() -> None:
    gone: list[object] = []
    nodes = make_nodes(float, on_scope_gone=gone.append)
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
    nodes = make_nodes(float)
    nodes.follow_pods([pod({})])
    assert role_of(register(nodes, {"role": "replica"})) is None


async def test_a_proxy_that_was_not_injected_keeps_labels_of_its_own() -> None:
    nodes = make_nodes(float)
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
    nodes = make_nodes(float)
    nodes.follow_pods([pod({"role": "primary"}, **of_pod)])
    assert (role_of(register(nodes, {"version": "1.2"}, **of_proxy)) == "primary") is found


async def test_two_pods_have_one_address() -> None:
    nodes = make_nodes(float)
    nodes.follow_pods([pod({"role": name}, name) for name in ("db-0", "db-1")])
    assert [role_of(register(nodes, {}, name)) for name in ("db-0", "db-1")] == ["db-0", "db-1"]


@pytest.mark.parametrize(("cluster", "role"), [("", "here"), ("east", "here"), ("west", "there"), ("north", None)])
async def test_two_clusters_have_the_same_pod(cluster: str, role: str | None) -> None:
    nodes = make_nodes(float)
    remote = attrs.evolve(pod({"role": "there"}, "db-0.west"), cluster="west")
    nodes.follow_pods([pod({"role": "here"}), remote], "east")
    for fields in ({}, GATEWAY):
        assert role_of(register(nodes, {CLUSTER: cluster} if cluster else {}, **fields)) == role


INJECTED = {NODE: "worker", WORKLOAD_NAME: "db"}


def listed() -> ListedClusters:
    return ListedClusters(frozenset({""}), complete=True)


@pytest.mark.parametrize("fields", [{}, {"kind": "gateway", "address": ""}])
async def test_a_proxy_is_removed_with_its_pod(fields: dict[str, Any]) -> None:
    nodes = make_nodes(lambda: 1.0)
    register(nodes, INJECTED, **fields)
    nodes.follow_pods([pod({})], "east", listed)
    assert len(nodes) == 1
    assert documents(nodes.endpoints) == ()
    # Another pod has got its address.
    nodes.follow_pods([pod({}, "db-1")], "east", listed)
    assert (len(nodes), nodes.silent.rows) == (0, ())


async def test_a_running_proxy_registers_again_with_its_labels(
    nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    nodes = make_nodes(lambda: 1.0)
    nursery.start_soon(nodes.run)
    nodes.follow_pods([pod({"role": "primary"})], "east", listed)
    register(nodes, INJECTED)
    nodes.follow_pods([], "east", listed)
    assert len(nodes) == 0
    assert role_of(register(nodes, INJECTED)) == "primary"
    # A proxy whose pod is not in the list yet is in the same state.
    nodes.follow_pods([pod({}, "other", "10.0.0.9")], "east", listed)
    assert len(nodes) == 1
    await trio.sleep(60)
    assert (len(nodes), nodes.silent.rows) == (0, ())


@pytest.mark.parametrize(
    ("labels", "clusters", "kept"),
    [
        (INJECTED, listed(), False),
        (INJECTED | {CLUSTER: "east"}, ListedClusters(frozenset({""})), False),
        (INJECTED | {CLUSTER: "west"}, listed(), True),
        (INJECTED, ListedClusters(frozenset({""})), True),
        (INJECTED, ListedClusters(complete=True), True),
        ({NODE: "virtual-machine"}, listed(), True),
    ],
)
async def test_a_pod_is_deleted_while_the_control_plane_is_down(
    tmp_path: Path, autojump_clock: MockClock, labels: dict[str, str], clusters: ListedClusters, kept: bool
) -> None:
    def start() -> tuple[Nodes, NodeFile]:
        nodes = make_nodes(lambda: 1.0, silent=SilentNodes(tmp_path / "silent.json", lambda: 1.0))
        file = NodeFile(tmp_path / "nodes.json", nodes)
        file.load()
        nodes.silent.load()
        return nodes, file

    nodes, file = start()
    async with trio.open_nursery() as nursery:
        for loop in (nodes.run, nodes.silent.run, file.run):
            nursery.start_soon(loop)
        await trio.sleep(1)
        register(nodes, labels, "silent")
        await trio.sleep(40)
        register(nodes, labels, "registered")
        await trio.sleep(10)
        nursery.cancel_scope.cancel()
    nodes, _ = start()
    assert (len(nodes), len(nodes.silent.rows)) == (1, 1)
    nodes.follow_pods([], "east", lambda: clusters)
    assert (len(nodes), len(nodes.silent.rows)) == (kept, kept)


async def test_a_silent_proxy_stays_as_long_as_its_pod(nursery: trio.Nursery, autojump_clock: MockClock) -> None:
    nodes = make_nodes(lambda: 1.0)
    nursery.start_soon(nodes.run)
    nodes.follow_pods([pod({})], "east", listed)
    register(nodes, INJECTED)
    await trio.sleep(60)
    assert len(nodes.silent.rows) == 1
    ended = pod({})
    nodes.follow_pods([attrs.evolve(ended, status=type(ended.status)({"phase": "Succeeded"}))], "east", listed)
    assert not nodes.silent.rows


@pytest.mark.parametrize("forbidden", [False, True])
async def test_forbidden_pods_are_not_listed(nursery: trio.Nursery, autojump_clock: MockClock, forbidden: bool) -> None:
    source = await make_source(nursery)
    if forbidden:
        source.server.refuse["pods"] = 403
    await source.start()
    await trio.sleep(60)
    assert (source.sets[-1].cluster, source.sets[-1].listed) == ("", not forbidden)
