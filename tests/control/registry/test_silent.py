"""Proxies that have gone without a word are remembered for people."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from meshd.control.registry.proxies import Nodes
from meshd.control.registry.silent import MAX_SILENT_PROXIES, RETENTION_PERIOD, SilentNodes
from meshd.control.registry.targets import Target
from meshd.protocol.messages.proxy import PollStatus
from tests.support.builders.control_parts import make_nodes
from tests.support.builders.workloads import V1, node_key, register
from tests.support.mesh.control import WallClock

EPOCH = 1_800_000_000.0


def wall() -> float:
    return EPOCH + trio.current_time()


def names(silent: SilentNodes) -> list[str]:
    return [each.node.name for each in silent.rows]


@pytest.fixture
async def nodes(autojump_clock: MockClock, nursery: trio.Nursery) -> Nodes:
    nodes = make_nodes(wall)
    nursery.start_soon(nodes.run)
    return nodes


async def test_who_falls_silent_is_remembered_with_what_it_ran(nodes: Nodes, autojump_clock: MockClock) -> None:
    began = wall()
    nodes.report(register(nodes, "a"), PollStatus(applied=V1))
    assert names(nodes.silent) == []
    await trio.sleep(31)
    (found,) = nodes.silent.rows
    assert found.since == pytest.approx(began, abs=0.1)
    assert (found.node.name, found.node.status, found.node.applied) == ("a", "SYNCED", V1)
    assert (found.node.healthy, found.node.published) == (False, "")


async def test_it_is_forgotten_when_it_is_back_when_it_has_left_and_after_a_day(
    nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    clock = WallClock()
    nodes = make_nodes(clock)
    nursery.start_soon(nodes.run)
    for name in ("back", "left", "gone"):
        register(nodes, name)
    await trio.sleep(31)
    assert names(nodes.silent) == ["back", "left", "gone"]
    register(nodes, "back")
    nodes.remove(node_key("left"))
    assert names(nodes.silent) == ["gone"]
    nodes.remove(node_key("back"))
    clock.skew = RETENTION_PERIOD
    assert names(nodes.silent) == []


@pytest.mark.parametrize(
    ("name", "left"),
    [
        ("a.default", ["b"]),
        ("default/a", ["b"]),
        ("default/a.reviews", ["b"]),
        ("a", ["b"]),
        ("reviews", []),
        ("reviews.default.svc.cluster.local", []),
        ("ratings", ["a", "b"]),
    ],
)
async def test_it_is_given_up_by_its_name_or_its_services(
    nodes: Nodes, autojump_clock: MockClock, name: str, left: list[str]
) -> None:
    register(nodes, "a")
    register(nodes, "b")
    await trio.sleep(31)
    assert len(nodes.silent.forget(name, "default")) == 2 - len(left)
    assert names(nodes.silent) == left


async def test_the_name_of_a_machine_counts_only_on_request(nodes, autojump_clock):
    register(nodes, "db.first.15006")
    register(nodes, "backup.db.15006")
    await trio.sleep(31)
    assert nodes.silent.forget("db", "default") == ("db.first.15006.default",)
    assert nodes.silent.forget("db", "default", by_pod=True) == ("backup.db.15006.default",)


async def test_names_without_a_namespace_are_those_of_the_callers(nodes: Nodes, autojump_clock: MockClock) -> None:
    register(nodes, "a")
    await trio.sleep(31)
    assert nodes.silent.forget("a", "other") == nodes.silent.forget("reviews", "other") == ()
    assert nodes.silent.forget("a.default", "other") == ("a.default",)


@pytest.mark.slow
async def test_there_is_a_limit(nodes: Nodes, autojump_clock: MockClock) -> None:
    for number in range(MAX_SILENT_PROXIES + 2):
        register(nodes, f"n{number}")
    await trio.sleep(31)
    assert (len(names(nodes.silent)), names(nodes.silent)[0]) == (MAX_SILENT_PROXIES, "n2")


async def test_a_restart_of_the_control_plane_forgets_nobody(
    tmp_path: Path, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    path = tmp_path / "silent.json"
    first = make_nodes(wall, silent=SilentNodes(path, wall))
    async with trio.open_nursery() as life:
        life.start_soon(first.run)
        life.start_soon(first.silent.run)
        node = register(first, "a")
        await trio.sleep(32)
        life.cancel_scope.cancel()
    second = make_nodes(wall, silent=SilentNodes(path, wall))
    second.silent.load()
    assert second.silent.rows == first.silent.rows
    # One that was there before, and does not show up any more.
    began = wall()
    second.restore(node_key("b"), node.workload, "cluster.local")
    nursery.start_soon(second.run)
    await trio.sleep(31)
    since = {each.node.name: each.since for each in second.silent.rows}
    assert since["b"] == pytest.approx(began, abs=2)


@pytest.mark.parametrize("garbage", [b"", b"{", b"[1]", b'[{"since": "x"}]', b"[" * 100_000])
async def test_a_broken_file_is_left_aside(tmp_path: Path, garbage: bytes, caplog: pytest.LogCaptureFixture) -> None:
    (tmp_path / "silent.json").write_bytes(garbage)
    silent = SilentNodes(tmp_path / "silent.json", wall)
    silent.load()
    assert silent.rows == ()
    assert len(caplog.records) == 1


async def test_its_workload_stays_on_the_map_after_a_restart(
    nodes: Nodes, autojump_clock: MockClock, tmp_path: Path
) -> None:
    kept = SilentNodes(tmp_path / "silent.json", wall)
    kept.note(register(nodes, "a", labels=(("version", "v1"),)), wall())
    kept._prepare_save()()
    again = SilentNodes(tmp_path / "silent.json", wall)
    again.load()
    assert [(each.id, each.kind) for each in again.workloads] == [("default/reviews-v1", "sidecar")]
    again.drop(node_key("a"))
    assert again.workloads == ()


async def test_prometheus_keeps_its_target_after_a_restart(nodes, autojump_clock, tmp_path):
    kept, again = (SilentNodes(tmp_path / "silent.json", wall) for _ in range(2))
    kept.note(register(nodes, "a", labels=(("version", "v1"),), metrics="10.0.0.5:15091"), wall())
    kept._prepare_save()()
    again.load()
    assert again.targets == (Target("10.0.0.5:15091", "a", "sidecar", "reviews", "default", "v1"),)
    again.drop(node_key("a"))
    assert again.targets == ()


async def test_a_docker_machine_removes_only_the_proxies_of_its_ended_containers(nodes, autojump_clock):
    kept = ["reviews.my-db.web-1.15006", "reviews.gone.web-2.15006", "reviews.web-1.9080"]
    for name in (*kept, "reviews.gone.web-1.15006"):
        register(nodes, name)
    await trio.sleep(31)
    nodes.silent.keep_containers("web-1", ["my_db"])
    assert names(nodes.silent) == kept
