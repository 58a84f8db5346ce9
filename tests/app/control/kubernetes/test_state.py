"""A control plane starts from the state in Secrets, which `meshd state mirror` can copy from a directory."""

from __future__ import annotations

import time
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from meshd.app.control.kubernetes.mirror import StateMirror
from meshd.app.control.kubernetes.state import REPAIR_INTERVAL, ClusterState, state_store_of
from meshd.app.control.preflight import LOCK_FILE, mark_as_used
from meshd.app.control.settings import ControlSettings
from meshd.control.ca.authority import open_authority
from meshd.control.kubernetes.admission.service_name import ServiceAddress
from meshd.control.peers.table import Peer, Peers
from meshd.control.replicas.mirror import Mirror
from meshd.control.replicas.sync import INITIAL_MARK, SyncMark
from meshd.disk import files
from tests.support.fakes.objects import FakeCluster
from tests.support.fakes.process import memory_dependencies

SECRET = ServiceAddress("mesh", "state")


@pytest.fixture
def cluster():
    return FakeCluster()


@pytest.fixture
def store(cluster, monkeypatch, tmp_path):
    return cluster.install(monkeypatch, tmp_path)


@pytest.fixture
def state(store, tmp_path):
    settings = ControlSettings(store=store)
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


async def start_mirror(nursery, volume, store):
    mirror = StateMirror(volume, store, SECRET)
    nursery.start_soon(mirror.run, memory_dependencies())
    await trio.sleep(0.5)
    return mirror


async def test_a_control_plane_starts_with_the_state_of_a_mirror(autojump_clock, nursery, state, store, volume):
    INITIAL_MARK.write(state.checkpoint.state)
    mirror = await start_mirror(nursery, volume, store)
    assert await starts(state)
    assert (state.checkpoint.state / "nodes.json").read_text() == "first"
    files.write(files.ensure_directory(volume / "bans") / "last.json", b"{}")
    await mirror.drain()
    shared = state_store_of(state.client)
    assert "bans/last.json" in await shared.read_all((await shared.read_change_log())[0])


@pytest.mark.parametrize(("is_running", "expected"), [(True, "second"), (False, "first")])
async def test_a_second_mirror_waits_and_replaces_the_checkpoint_only_from_a_directory_in_use(
    autojump_clock, nursery, state, store, volume, is_running, expected
):
    first = await start_mirror(nursery, volume, store)
    with mark_as_used({volume: volume / LOCK_FILE} if is_running else {}):
        await start_mirror(nursery, volume, store)
        (volume / "nodes.json").write_text("second")
        await first.drain()
        await trio.sleep(2)
    assert await starts(state)
    assert (state.checkpoint.state / "nodes.json").read_text() == expected


async def test_only_a_restarted_container_starts_without_the_api_server(autojump_clock, cluster, state):
    assert await starts(state)
    cluster.on_request = lambda *_: 503
    assert not await starts(state)
    SyncMark("mesh", 1, "a").write(state.checkpoint.state)
    assert await starts(state)


async def test_the_tasks_keep_the_secrets_complete(autojump_clock, nursery, cluster, state):
    state.follow(Peers(None, local=lambda: Peer("new")))
    assert await state.client.grant(1) == "new"
    (state.checkpoint.state / "nodes.json").write_text("{}")
    for task in state.tasks():
        nursery.start_soon(task)
    await trio.sleep(100)
    (part,) = (path for path in cluster.objects if "checkpoint" in path)
    del cluster.objects[part]
    await trio.sleep(REPAIR_INTERVAL)
    assert part in cluster.objects


async def test_only_the_first_control_plane_saves(autojump_clock, nursery, store, volume):
    state = ClusterState.open(ControlSettings(store=store), SECRET, volume, memory_dependencies())
    assert await starts(state)
    state.follow(Mock(running=[Peer("a")], local=lambda: Peer("b")))
    for task in state.tasks():
        nursery.start_soon(task)
    await trio.sleep(100)
    assert not await state.client.get_all("")


async def test_the_mirror_reports_only_a_complete_copy(autojump_clock, nursery, store, volume, monkeypatch, caplog):
    caplog.set_level("INFO")
    monkeypatch.setattr(Mirror, "synchronize", AsyncMock(side_effect=[False, False, OSError, True, True, True]))
    mirror = await start_mirror(nursery, volume / "new", store)
    assert "have the same state" not in caplog.text
    await trio.sleep(1)
    with trio.fail_after(1):
        await mirror.drain()
    assert caplog.text.count("have the same state") == 1
