"""Registered nodes: they come, renew, poll, fall silent and leave."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from meshd.config.documents.source import SourceSet
from meshd.config.model.discovery.workloads import LAST_CHOICE
from meshd.config.model.proxy import ProxyAttributes
from meshd.control.health.proxies import check_nodes
from meshd.control.registry.proxies import NodeFile, NodeLimits, Nodes, ProxySource, TooManyNodes
from meshd.control.registry.silent import SilentNodes
from meshd.control.registry.status import (
    MAX_OVERLAP_TIME,
    Node,
    NodeKey,
    absent_agents,
    duplicate_name_findings,
    named_nodes,
    starting_proxies,
)
from meshd.control.sources.sidecars.sites import PublishedSites
from meshd.control.sources.sidecars.workloads import Workload
from meshd.protocol.messages.proxy import ContainerPort, NodesResponse, NodeStatus, PollStatus, Registration
from tests.support.builders.control_parts import make_nodes
from tests.support.builders.workloads import DOMAIN, V1, V2, node_key, register

ABSENT = ("silent", "not connected")


def wall() -> float:
    return 1_800_000_000.0


@pytest.fixture
async def nodes(autojump_clock: MockClock) -> Nodes:
    return make_nodes(wall)


async def test_a_container_has_the_names_of_compose(nodes: Nodes) -> None:
    settings = {"service": "web-app", "app_port": 0, "ports": (ContainerPort(80),)}
    container = register(nodes, "web-app.store-web-app-1.vm7.15006", **settings)
    names = ("web_app", "store-web_app-1", "store-web_app-10", "store", "vm7")
    assert list(filter(container.is_named, names)) == ["web_app", "store-web_app-1"]
    assert not register(nodes, "reviews.vm7.15006").is_named("vm7")
    assert len(named_nodes("vm7", nodes)) == 2
    namesake = register(nodes, "vm7.other.15006")
    assert named_nodes("vm7", nodes) == [namesake]


async def test_a_public_host_without_https_is_logged_once(nursery, autojump_clock, caplog) -> None:
    nodes = make_nodes(wall, sites=PublishedSites(lambda *_: True))
    nursery.start_soon(ProxySource(nodes).run, lambda _: None)
    for name in ("a", "b"):
        register(nodes, name, app_port=0, ports=(ContainerPort(80),), sites=("shop.example.com",))
        await trio.sleep(1)
    (message,) = (each for each in caplog.messages if "HTTPS" in each)
    assert "(shop.example.com): add MESHD_ACME=you@example.com to .env" in message


async def test_the_silent_are_forgotten_exactly_when_their_time_is_up(
    nodes: Nodes, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    nursery.start_soon(nodes.run)
    register(nodes, "a")
    await trio.sleep(20)
    register(nodes, "b")
    await trio.sleep(9.9)
    assert len(nodes) == 2
    await trio.sleep(0.2)
    assert [node.key.name for node in nodes] == ["b"]
    assert nodes.statistics() == {"registered": 1, "expired": 1}


async def test_the_start_period(nodes: Nodes, autojump_clock: MockClock) -> None:
    def is_starting() -> bool:
        return bool(starting_proxies(nodes, trio.current_time()))

    node = register(nodes, problem="nothing listens")
    nodes.report(node, PollStatus(applied=V1))
    await trio.sleep(29)
    register(nodes, problem="the probe fails")
    assert is_starting()
    await trio.sleep(2)
    assert not is_starting()
    nodes.report(node, PollStatus())
    assert is_starting(), "another process has the same name"
    nodes.report(node, PollStatus(applied=V1))
    register(nodes)
    register(nodes, problem="nothing listens")
    assert not is_starting(), "the application has served, and has failed"


async def test_polling_is_living(nodes: Nodes, nursery: trio.Nursery, autojump_clock: MockClock) -> None:
    nursery.start_soon(nodes.run)
    node = register(nodes)
    for _ in range(5):
        await trio.sleep(20)
        nodes.report(node, PollStatus(applied=V1))
    assert len(nodes) == 1


async def test_one_that_broke_off_has_a_grace(nodes: Nodes, nursery: trio.Nursery, autojump_clock: MockClock) -> None:
    nursery.start_soon(nodes.run)
    node = register(nodes)
    nodes.poll_interrupted(node)
    await trio.sleep(9)
    nodes.report(node, PollStatus())
    await trio.sleep(20)
    assert len(nodes) == 1, "it came back"
    nodes.poll_interrupted(node)
    await trio.sleep(10.1)
    assert len(nodes) == 0


async def test_limits(nodes: Nodes) -> None:
    small = make_nodes(wall, limits=NodeLimits(max_nodes=3, max_per_identity=2))
    register(small, "a")
    register(small, "b")
    with pytest.raises(
        TooManyNodes, match=r"the limit of 2 registered proxies for one identity is reached: spiffe://.*/reviews"
    ):
        register(small, "c")
    register(small, "b")
    register(small, "c", account="ratings")
    with pytest.raises(TooManyNodes, match="the limit of 3 registered proxies is reached"):
        register(small, "d", account="details")
    small.remove(node_key("a"))
    register(small, "c")


async def test_the_last_of_a_scope_is_told(nodes: Nodes) -> None:
    gone: list[ProxyAttributes] = []
    some = make_nodes(wall, on_scope_gone=gone.append)
    one = register(some, "n1")
    register(some, "n2")
    some.remove(node_key("n1"))
    assert gone == [], "n2 is equal in everything that is compiled"
    register(some, "n2", healthy=False)
    assert gone == [], "health is not compiled"
    register(some, "n2", app_port=9999)
    assert gone == [one.scope]
    some.remove(node_key("n2"))
    assert len(gone) == 2


async def test_status_for_people(nodes: Nodes) -> None:
    node = register(nodes)

    def status() -> tuple[str, str]:
        (row,) = nodes.rows(lambda _: V2)
        return row.status, row.reason

    assert status() == ("NEVER", "")
    nodes.report(node, PollStatus(applied=V1))
    assert status() == ("STALE", "")
    nodes.report(node, PollStatus(applied=V1, refused=V2, reason="no"))
    assert status() == ("REFUSED", "no")
    nodes.report(node, PollStatus(applied=V2))
    assert status() == ("SYNCED", "")
    (row,) = nodes.rows(lambda _: V2)
    assert (row.last_seen, row.certificate_expiry, row.address) == (wall(), 7.0, "10.0.0.5:15006")


async def test_a_refusal_is_logged_once(nodes: Nodes, caplog: pytest.LogCaptureFixture) -> None:
    node = register(nodes)
    for _ in range(3):
        nodes.report(node, PollStatus(refused=V2, reason="port taken"))
    assert [record.message for record in caplog.records if record.levelname == "WARNING"] == [
        "a proxy rejected its configuration"
    ]


async def test_rows_are_in_order(nodes: Nodes) -> None:
    for name, account in (("b", "x"), ("a", "y"), ("a", "x")):
        register(nodes, name, account)
    assert [(row.name, row.service_account) for row in nodes.rows(lambda _: "")] == [
        ("a", "x"),
        ("a", "y"),
        ("b", "x"),
    ]


async def test_what_is_beside_the_control_plane_is_found_by_other_machines(nodes: Nodes) -> None:
    """It has registered from loopback, where they would find themselves."""

    def come(name: str, via: str = "", **content: object) -> Node:
        settings = {"service": name, "address": "127.0.0.1", "inbound_port": 15006, "app_port": 9080, **content}
        workload = Workload("default", name, name, Registration(**settings))  # type: ignore[arg-type]
        return nodes.register(node_key(name, name), workload, DOMAIN, 7.0, via=via)

    beside = come("beside", anywhere=True)
    on_loopback = come("loopback")
    assert beside.workload.address == "127.0.0.1", "as long as nobody else is there, whatever becomes of the network"
    far = come("far", via="10.77.0.1", address="10.77.0.2", anywhere=True)
    assert (beside.workload.address, beside.scope.address) == ("10.77.0.1", "10.77.0.1")
    assert (on_loopback.workload.address, far.workload.address) == ("127.0.0.1", "10.77.0.2")
    # It renews as it came, and others call by other addresses: nothing moves.
    changed = nodes.changed
    come("beside", anywhere=True)
    come("further", via="10.99.0.1", address="10.99.0.2", anywhere=True)
    assert beside.workload.address == "10.77.0.1"
    # The network is another one now.
    nodes.remove(far.key)
    come("further", via="10.99.0.1", address="10.99.0.2", anywhere=True)
    assert beside.workload.address == "10.99.0.1"
    assert changed.is_set()


async def test_two_machines_of_one_hostname_are_no_proxy_that_moves(
    nodes: Nodes, autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    def come(*places: str) -> list[str]:
        for place in places:
            register(nodes, address=place)
        return [finding.message for finding in duplicate_name_findings(nodes.duplicates)]

    assert come("10.0.0.5", "10.0.0.6", "10.0.0.6") == [], "its machine has another address by now"
    assert come("10.0.0.5", "10.0.0.6") == [], "both processes of a hot restart register for a moment"
    await trio.sleep(MAX_OVERLAP_TIME)
    (content,) = come("10.0.0.5")
    assert "two proxies have the name n1, at 10.0.0.5 and 10.0.0.6" in content
    assert come("10.0.0.6") == [content]
    assert [record.message for record in caplog.records].count("two machines have the same hostname") == 1
    await trio.sleep(nodes.limits.ttl)
    assert come("10.0.0.5") == []


async def test_new_processes_may_return_to_an_earlier_address(nodes: Nodes, autojump_clock: MockClock) -> None:
    for port, address in enumerate(("10.0.0.5", "10.0.0.6") * 3):
        workload = Workload("default", "frontend", "n1", Registration(address=address))
        nodes.register(NodeKey("spiffe://a", "n1"), workload, "a", 0.0, connection=f"10.0.0.5:{port}")
        assert nodes.duplicates == ()
        await trio.sleep(5)


async def test_a_refusal_is_told_once(nodes: Nodes, caplog: pytest.LogCaptureFixture) -> None:
    registration = Registration(service="payments", address="10.0.0.5", inbound_port=15006, app_port=9080)
    workload = Workload("default", "frontend", "n1", registration, refused="payments says who serves it")
    for _ in range(3):
        node = nodes.register(node_key("n1", "frontend"), workload, DOMAIN, 7.0)
    assert node.workload.refused == workload.refused
    assert [record.message for record in caplog.records].count("a proxy is not allowed to provide its service") == 1


async def test_a_proxy_that_is_not_connected_is_not_called_healthy(
    nodes: Nodes, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    def state(name: str) -> tuple[bool, str]:
        healthy = {row.name: row.healthy for row in nodes.rows(lambda _: V1)}
        return healthy[name], {each.name: each.reason for each in nodes.absent()}.get(name, "")

    node = register(nodes, "a")
    nodes.restore(node_key("b"), node.workload, DOMAIN)
    assert state("a") == (True, "")
    assert state("b") == (False, "it has not connected since the control plane started")
    nodes.report(node, PollStatus(applied=V1))
    nodes.poll_interrupted(node)
    assert state("a") == (False, "its connection to the control plane ended at 2027-01-15T08:00:00Z")
    nodes.report(node, PollStatus(applied=V1))
    assert state("a") == (True, "")
    await trio.sleep(15)
    assert state("a") == (True, ""), "one renewal is late"
    await trio.sleep(10)
    assert state("a")[1] == "it has not sent a request since 2027-01-15T08:00:00Z"
    register(nodes, "b")
    assert state("b") == (True, "")


async def test_a_proxy_that_ends_between_two_polls_is_not_connected(
    nodes: Nodes, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    """It has no open poll whose end would show this."""

    async def absent_after(seconds: float) -> tuple[str, ...]:
        await trio.sleep(seconds)
        return tuple(each.reason for each in nodes.absent())

    reason = "it has not sent a request since 2027-01-15T08:00:00Z"
    node = register(nodes, "a")
    assert (await absent_after(9), nodes.may_return("a")) == ((), False)
    assert (await absent_after(2), nodes.may_return("a"), nodes.may_return("b")) == ((reason,), True, False)
    nodes.report(node, PollStatus(applied=V1))
    assert await absent_after(11) == ()
    nodes.expect_poll(node)
    assert await absent_after(9) == ()
    # It is still busy with its new configuration, and renews its registration.
    register(nodes, "a")
    assert await absent_after(9) == ()
    assert await absent_after(2) == (reason,)


@pytest.mark.parametrize("seconds", [20, 600])
@pytest.mark.parametrize("is_check_first", [True, False])
async def test_a_pause_of_the_control_plane_does_not_count_against_proxies(
    nodes: Nodes, nursery: trio.Nursery, autojump_clock: MockClock, seconds: int, *, is_check_first: bool
) -> None:
    def problems() -> list[tuple[str, bool]]:
        response = NodesResponse(nodes.rows(lambda _: ""), silent=nodes.silent.rows, absent=nodes.absent())
        lines = check_nodes(response, wall())
        return [(line.text, bool(line.unknown)) for line in lines if line.unknown or line.text.endswith(ABSENT)]

    for job in (nodes.run, nodes.watch_pauses):
        nursery.start_soon(job)
    running, stopped = register(nodes, "running"), register(nodes, "stopped")
    await trio.sleep(5)
    autojump_clock.jump(seconds)
    if not is_check_first:
        await trio.sleep(0.1)
    for node in (running, stopped):
        nodes.poll_interrupted(node)
    waiting = "the control plane has just started or resumed, and is waiting for 2 proxies"
    assert problems() == [(waiting, True)]
    await trio.sleep(7)
    assert problems() == [(waiting, True)]
    nodes.report(running, PollStatus(applied=V1))
    await trio.sleep(10)
    assert problems() == [("1 of 2 proxies is silent", False)]
    nodes.poll_interrupted(running)
    assert ("1 of 2 proxies is not connected", False) in problems()


def test_node_agents_without_requests_are_not_connected() -> None:
    row = NodeStatus("web-1", "", "", "agent", "", "", "SYNCED", V1, V1, "", wall() - 10, 0.0, True, "")
    assert list(absent_agents([row], wall())) == []
    (found,) = absent_agents([row], wall() + 20)
    assert found.reason == "it has not sent a request since 2027-01-15T07:59:50Z"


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
    first = make_nodes(wall)
    keeper = NodeFile(path, first)
    assert keeper.load() == 0
    async with trio.open_nursery() as life:
        life.start_soon(keeper.run)
        await trio.testing.wait_all_tasks_blocked()
        register(first, labels=(("version", "v1"),))
        await trio.testing.wait_all_tasks_blocked()
        life.cancel_scope.cancel()
    assert json.loads(path.read_bytes()) == SAVED, "what waits to be written is written at the end"
    second = make_nodes(wall)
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
    nodes = make_nodes(wall)
    nursery.start_soon(NodeFile(path, nodes).run)
    await trio.sleep(10)
    assert not path.exists()
    for name in ("a", "b"):
        register(nodes, name)
    await trio.sleep(1)
    assert [each["name"] for each in json.loads(path.read_bytes())] == ["a", "b"]
    path.unlink()
    register(nodes, "a")
    await trio.sleep(1)
    assert not path.exists(), "a renewal is no change"
    nodes.remove(node_key("a"))
    await trio.sleep(1)
    assert [each["name"] for each in json.loads(path.read_bytes())] == ["b"]


async def test_a_disk_that_has_room_again_gets_what_it_missed(
    tmp_path: Path, nursery: trio.Nursery, autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "meshd")
    nodes = make_nodes(wall)
    nursery.start_soon(NodeFile(tmp_path / "later" / "nodes.json", nodes).run)
    await trio.testing.wait_all_tasks_blocked()
    register(nodes, "a")
    await trio.sleep(60)
    (tmp_path / "later").mkdir()
    await trio.sleep(10)
    assert [each["name"] for each in json.loads((tmp_path / "later" / "nodes.json").read_bytes())] == ["a"]
    content = [record.getMessage() for record in caplog.records if "disk" in record.getMessage()]
    assert content == [
        "the registrations cannot be written to disk; the control plane retries",
        "the registrations can be written to disk again",
    ]


@pytest.mark.parametrize(
    "garbage", [b"", b"{", b"{}", b"[1]", b'[{"spiffe_id": "x"}]', b"[" * 100_000, b'[{"registration": {"kind": "x"}}]']
)
async def test_a_broken_file_is_left_aside(tmp_path: Path, garbage: bytes, caplog: pytest.LogCaptureFixture) -> None:
    (tmp_path / "r.json").write_bytes(garbage)
    nodes = make_nodes(wall)
    assert NodeFile(tmp_path / "r.json", nodes).load() == 0
    assert len(caplog.records) == 1
    assert len(nodes) == 0


async def test_changes_are_published_and_renewals_are_not(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    seen: list[SourceSet] = []
    nodes = make_nodes(wall)
    nursery.start_soon(nodes.run)
    nursery.start_soon(ProxySource(nodes).run, seen.append)
    await trio.sleep(1)
    assert seen == [SourceSet("registrations")], "at once, even if empty"
    for index in range(50):
        register(nodes, f"n{index}", address=f"10.0.0.{index}")
    await trio.sleep(1)
    assert [len(each.entries) for each in seen] == [0, 51], "fifty that come together are one publication"
    for _ in range(5):
        await trio.sleep(5)
        for index in range(50):
            register(nodes, f"n{index}", address=f"10.0.0.{index}")
    assert len(seen) == 2
    nodes.remove(node_key("n7"))
    await trio.sleep(1)
    assert [len(each.entries) for each in seen] == [0, 51, 50]
    await trio.sleep(60)
    assert {each.document.annotations[LAST_CHOICE] for each in seen[-1].entries if each.document} == {"true"}


@pytest.mark.parametrize(("via", "is_local"), [("", True), ("10.0.0.1", False)])
async def test_a_restart_keeps_whether_a_sidecar_is_on_this_machine(tmp_path: Path, via: str, is_local: bool) -> None:
    before, after, path = make_nodes(lambda: 1.0), make_nodes(lambda: 1.0), tmp_path / "nodes.json"
    register(before, address="127.0.0.1")
    (node,) = before
    before.register(node.key, node.workload, node.scope.trust_domain, 0.0, via=via)
    NodeFile(path, before)._prepare_save()()
    NodeFile(path, after).load()
    assert [bool(each.local_place) for each in after] == [is_local]


async def test_a_silent_sidecar_from_format_13_gets_its_labels_and_its_place(tmp_path: Path) -> None:
    nodes = make_nodes(lambda: 1.0, silent=SilentNodes(tmp_path / "silent.json", lambda: 1.0))
    register(nodes, address="127.0.0.1")
    (node,) = nodes
    nodes.silent.note(node, 1.0)
    nodes.silent._prepare_save()()
    (saved,) = json.loads((tmp_path / "silent.json").read_text())
    del saved["labels"], saved["local_place"]
    (tmp_path / "silent.json").write_text(json.dumps([saved]))
    nodes.silent.load()
    assert [(each.labels, each.local_place) for each in nodes.silent] == [(node.scope.labels, (node.local_place,))]


async def test_the_address_of_the_metrics_is_stored(tmp_path: Path) -> None:
    before, after, path = make_nodes(lambda: 0.0), make_nodes(lambda: 0.0), tmp_path / "nodes.json"
    register(before, metrics="10.0.0.5:15090")
    NodeFile(path, before)._prepare_save()()
    NodeFile(path, after).load()
    assert after.workloads == before.workloads
