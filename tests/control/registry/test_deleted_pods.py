"""An injected proxy is removed when its pod is gone."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import attrs
import pytest
import trio
from trio.testing import MockClock

from meshd.config.documents.source import ListedClusters
from meshd.config.model.discovery.kubernetes import WORKLOAD_NAME
from meshd.config.model.discovery.localities import CLUSTER, NODE
from meshd.control.registry.proxies import NodeFile, Nodes
from meshd.control.registry.silent import SilentNodes
from meshd.control.sources.sidecars.workloads import documents
from tests.control.registry.test_pods import pod, register, role_of
from tests.control.sources.cluster import make_rig, serve

INJECTED = {NODE: "worker", WORKLOAD_NAME: "db"}


def listed() -> ListedClusters:
    return ListedClusters(frozenset({""}), complete=True)


@pytest.mark.parametrize("fields", [{}, {"kind": "gateway", "address": ""}])
async def test_a_proxy_is_removed_with_its_pod(fields: dict[str, Any]) -> None:
    nodes = Nodes(lambda: 1.0)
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
    nodes = Nodes(lambda: 1.0)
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
        nodes = Nodes(lambda: 1.0, silent=SilentNodes(tmp_path / "silent.json", lambda: 1.0))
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
    nodes = Nodes(lambda: 1.0)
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
    server, world = await serve(nursery)
    if forbidden:
        server.refuse["pods"] = 403
    rig = make_rig(server, world, nursery)
    await rig.start()
    await trio.sleep(60)
    assert (rig.sets[-1].cluster, rig.sets[-1].listed) == ("", not forbidden)
