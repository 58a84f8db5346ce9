"""Registrations outlive a restart."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from meshd.control.registry.proxies import NodeFile, Nodes
from tests.control.registry.test_proxies import enter, key, wall

SAVED = [
    {
        "spiffe_id": "spiffe://cluster.local/ns/default/sa/reviews",
        "name": "n1",
        "namespace": "default",
        "service_account": "reviews",
        "trust_domain": "cluster.local",
        "registration": {
            "service": "reviews",
            "labels": [["version", "v1"]],
            "address": "10.0.0.5",
            "inbound_port": 15006,
            "app_port": 9080,
        },
    }
]
"""As an earlier release writes it."""


async def test_a_restart_keeps_registrations_for_one_life(
    tmp_path: Path, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    path = tmp_path / "nodes.json"
    first = Nodes(wall)
    keeper = NodeFile(path, first)
    assert keeper.load() == 0
    async with trio.open_nursery() as life:
        life.start_soon(keeper.run)
        await trio.testing.wait_all_tasks_blocked()
        enter(first, labels=(("version", "v1"),))
        await trio.testing.wait_all_tasks_blocked()
        life.cancel_scope.cancel()
    assert json.loads(path.read_bytes()) == SAVED, "what waits to be written is written at the end"
    second = Nodes(wall)
    after = NodeFile(path, second)
    assert after.load() == 1
    assert second.workloads == first.workloads
    assert [node.scope for node in second] == [node.scope for node in first]
    nursery.start_soon(second.run)
    nursery.start_soon(after.run)
    await trio.sleep(29)
    assert len(second) == 1
    await trio.sleep(3)
    assert len(second) == 0
    assert json.loads(path.read_bytes()) == []


async def test_written_soon_after_a_change_and_not_without_one(
    tmp_path: Path, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    path = tmp_path / "nodes.json"
    nodes = Nodes(wall)
    nursery.start_soon(NodeFile(path, nodes).run)
    await trio.sleep(10)
    assert not path.exists()
    for name in ("a", "b"):
        enter(nodes, name)
    await trio.sleep(1)
    assert [each["name"] for each in json.loads(path.read_bytes())] == ["a", "b"]
    path.unlink()
    enter(nodes, "a")
    await trio.sleep(1)
    assert not path.exists(), "a renewal is no change"
    nodes.remove(key("a"))
    await trio.sleep(1)
    assert [each["name"] for each in json.loads(path.read_bytes())] == ["b"]


async def test_a_disk_that_has_room_again_gets_what_it_missed(
    tmp_path: Path, nursery: trio.Nursery, autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "meshd")
    nodes = Nodes(wall)
    nursery.start_soon(NodeFile(tmp_path / "later" / "nodes.json", nodes).run)
    await trio.testing.wait_all_tasks_blocked()
    enter(nodes, "a")
    await trio.sleep(60)
    (tmp_path / "later").mkdir()
    await trio.sleep(10)
    assert [each["name"] for each in json.loads((tmp_path / "later" / "nodes.json").read_bytes())] == ["a"]
    said = [record.getMessage() for record in caplog.records if "disk" in record.getMessage()]
    assert said == [
        "the registrations cannot be written to disk; the control plane retries",
        "the registrations can be written to disk again",
    ]


@pytest.mark.parametrize(
    "garbage", [b"", b"{", b"{}", b"[1]", b'[{"spiffe_id": "x"}]', b"[" * 100_000, b'[{"registration": {"kind": "x"}}]']
)
async def test_a_broken_file_is_left_aside(tmp_path: Path, garbage: bytes, caplog: pytest.LogCaptureFixture) -> None:
    (tmp_path / "r.json").write_bytes(garbage)
    nodes = Nodes(wall)
    assert NodeFile(tmp_path / "r.json", nodes).load() == 0
    assert len(caplog.records) == 1
    assert len(nodes) == 0
