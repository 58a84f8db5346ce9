"""An upgrade moves the state from the volume of a single control plane into Secrets."""

from __future__ import annotations

import time
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from meshd.app.control.kubernetes.mirror import StateMirror
from meshd.app.control.kubernetes.state import REPAIR_INTERVAL, ClusterState, state_store_of
from meshd.app.control.preflight import LOCK_FILE, DirectoryUse
from meshd.app.control.settings import ControlSettings
from meshd.control.ca.authority import open_authority
from meshd.control.kubernetes.admission.service_name import ServiceAddress
from meshd.control.peers.table import Peer, Peers
from meshd.control.replicas.kubernetes.volume import CHECK_INTERVAL
from meshd.control.replicas.mirror import Mirror
from meshd.control.replicas.sync import INITIAL_MARK, SyncMark
from meshd.disk import files
from tests.support.fakes.objects import FakeCluster
from tests.support.fakes.process import memory_dependencies

SECRET, CORE = ServiceAddress("mesh", "state"), "api/v1/namespaces/mesh"
CLAIM, OLD_POD = f"{CORE}/persistentvolumeclaims/claim", f"{CORE}/pods/old"
DEPLOYMENT = "apis/apps/v1/namespaces/mesh/deployments/mirror"
VOLUMES = [{"name": "tmp"}, {"name": "state", "persistentVolumeClaim": {"claimName": "claim"}}]
POD = {"spec": {"containers": [{}], "volumes": VOLUMES}, "status": {"phase": "Running"}}


@pytest.fixture
def cluster():
    cluster = FakeCluster()
    cluster.put(f"{CORE}/podtemplates/mirror", {"template": {"spec": POD["spec"]}})
    cluster.put(CLAIM)
    cluster.put(f"{CORE}/pods/mirror", POD, labels={"app": "mirror"})
    cluster.put(f"{CORE}/pods/ended", POD | {"status": {"phase": "Failed"}})
    cluster.put(f"{CORE}/pods/new", POD | {"spec": {}})
    return cluster


@pytest.fixture
def store(cluster, monkeypatch, tmp_path):
    return cluster.install(monkeypatch, tmp_path)


@pytest.fixture
def state(store, tmp_path):
    settings = ControlSettings(store=store, state_volume="mirror")
    return ClusterState.open(settings, SECRET, files.ensure_directory(tmp_path / "new"), memory_dependencies())


@pytest.fixture
def volume(tmp_path):
    open_authority(tmp_path / "volume", "cluster.local", time.time)
    (tmp_path / "volume/nodes.json").write_text("first")
    return tmp_path / "volume"


async def starts(state):
    with trio.move_on_after(2.5) as scope:
        await state.prepare()
    return not scope.cancelled_caught


async def start_mirror(nursery, volume, store, pod):
    mirror = StateMirror(volume, store, SECRET)
    nursery.start_soon(mirror.run, memory_dependencies(hostname=pod))
    await trio.sleep(0.5)
    return mirror


async def test_a_control_plane_waits_for_the_state_of_the_volume(
    autojump_clock, nursery, cluster, state, store, volume
):
    INITIAL_MARK.write(state.checkpoint.state)
    assert not await starts(state)
    assert (cluster.writes.count(DEPLOYMENT), cluster.writes.count(CLAIM)) == (1, 2)
    kept = cluster.objects[CLAIM]["metadata"]["annotations"]
    assert kept["helm.sh/resource-policy"] == "keep"
    assert kept["argocd.argoproj.io/sync-options"] == "Prune=false"
    assert kept["kustomize.toolkit.fluxcd.io/prune"] == "disabled"
    mirror = await start_mirror(nursery, volume, store, "mirror")
    assert await starts(state)
    assert (state.checkpoint.state / "nodes.json").read_text() == "first"
    files.write(files.ensure_directory(volume / "bans") / "last.json", b"{}")
    await mirror.drain()
    shared = state_store_of(state.client)
    assert "bans/last.json" in await shared.read_all((await shared.read_change_log())[0])


@pytest.mark.parametrize(("is_running", "expected"), [(True, "second"), (False, "first")])
async def test_after_a_rollback_it_waits_for_the_old_pod(
    autojump_clock, nursery, cluster, state, store, volume, is_running, expected
):
    cluster.put(OLD_POD, POD)
    assert not await starts(state)
    first = await start_mirror(nursery, volume, store, "mirror")
    await start_mirror(nursery, volume, store, "old")
    assert not await starts(state), "the second mirror waits for the first"
    assert cluster.objects.keys() & {DEPLOYMENT, f"{OLD_POD}/ephemeralcontainers"} == {f"{OLD_POD}/ephemeralcontainers"}
    (volume / "nodes.json").write_text("second")
    use = DirectoryUse.begin({volume: volume / LOCK_FILE} if is_running else {})
    await first.drain()
    assert await starts(state)
    use.end()
    assert (state.checkpoint.state / "nodes.json").read_text() == expected


async def test_only_a_restarted_container_starts_without_the_api_server(autojump_clock, cluster, state):
    del cluster.objects[CLAIM]
    assert await starts(state)
    cluster.on_request = lambda *_: 503
    assert not await starts(state)
    SyncMark("mesh", 1, "a").write(state.checkpoint.state)
    assert await starts(state)


@pytest.mark.parametrize("claim", [None, {"metadata": {"name": "claim", "deletionTimestamp": "now"}}])
async def test_the_tasks_free_a_deleted_claim_and_keep_the_secrets_complete(
    autojump_clock, nursery, cluster, state, claim
):
    state.follow(Peers(local=lambda: Peer("new")))
    assert await state.client.grant(1) == "new"
    (state.checkpoint.state / "nodes.json").write_text("{}")
    for task in state.tasks():
        nursery.start_soon(task)
    await trio.sleep(1)
    assert DEPLOYMENT in cluster.objects
    del cluster.objects[CLAIM]
    cluster.objects |= {CLAIM: claim} if claim else {}
    await trio.sleep(10 * CHECK_INTERVAL)
    assert (cluster.objects.get(DEPLOYMENT), cluster.objects.pop(CLAIM, None)) == (None, claim)
    (part,) = (path for path in cluster.objects if "checkpoint" in path)
    del cluster.objects[part]
    await trio.sleep(REPAIR_INTERVAL)
    assert part in cluster.objects


@pytest.mark.parametrize("template", ["", "missing"])
async def test_without_a_volume_it_starts_and_only_the_first_one_saves(
    autojump_clock, nursery, cluster, store, volume, template
):
    cluster.on_request = lambda _, path, __: path.endswith("/") and 403
    state = ClusterState.open(
        ControlSettings(store=store, state_volume=template), SECRET, volume, memory_dependencies()
    )
    assert await starts(state)
    state.follow(Mock(running=[Peer("a")], local=lambda: Peer("b")))
    for task in state.tasks():
        nursery.start_soon(task)
    await trio.sleep(100)
    assert not await state.client.get_all("")


async def test_the_mirror_reports_only_a_complete_copy(autojump_clock, nursery, state, store, volume, monkeypatch):
    monkeypatch.setattr(Mirror, "synchronize", AsyncMock(side_effect=[False, False, OSError, True, True, True]))
    mirror = await start_mirror(nursery, volume / "new", store, "old")
    assert not await state.client.get_all("")
    await trio.sleep(1)
    with trio.fail_after(1):
        await mirror.drain()
    assert (await state.client.get("mirrored"))[1] == 1
