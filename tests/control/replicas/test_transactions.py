"""Control planes with a directory each decide as if they had one, whatever becomes of the etcd between them."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
import trio
import trio.lowlevel
from trio.testing import MockClock

from meshd.control.api.operator.roles import Role
from meshd.control.audit import AuditLog
from meshd.control.ca.authority import open_authority
from meshd.control.ca.bans import IDENTITY, Ban
from meshd.control.ca.signing.rotation import RootRotation, rotation_steps
from meshd.control.ca.tokens import TokenStore
from meshd.control.replicas import receipts
from meshd.control.replicas.agreement import SharedStateUnavailable
from meshd.control.replicas.state import Encryption
from meshd.control.replicas.sync import read_mark
from meshd.disk import files
from meshd.disk.deadlines import DISKS, DiskStalled
from meshd.errors import ConfigError
from meshd.net.clients.etcd import WatchBatch
from tests.control.replicas.nodes import SEAL, WEB, ReplicaNode
from tests.support.fakes.etcd import FakeClient, FakeEtcd


@pytest.fixture
def etcd() -> FakeEtcd:
    return FakeEtcd()


Pair = tuple[ReplicaNode, ReplicaNode]


@pytest.fixture
async def two(etcd: FakeEtcd, tmp_path: Path, nursery: trio.Nursery) -> Pair:
    one, other = ReplicaNode(etcd, tmp_path / "one"), ReplicaNode(etcd, tmp_path / "other")
    async with trio.open_nursery() as starting:
        starting.start_soon(one.start, nursery)
        starting.start_soon(other.start, nursery)
    return one, other


async def test_two_that_begin_together_have_one_authority(two: Pair, autojump_clock: MockClock, etcd: FakeEtcd) -> None:
    one, other = two
    assert one.key == other.key
    assert not any(b"PRIVATE KEY" in item.value for item in etcd.items.values()), "who reads the etcd has no key"
    assert len({key.split("/")[2] for key in etcd.items if key.startswith("state/files/")}) == 1


async def test_a_token_is_taken_once_whatever_two_do_at_the_same_moment(two: Pair, autojump_clock: MockClock) -> None:
    one, other = two
    for _ in range(2):
        text = await one.create_token()
        found: list[str] = []

        async def redeem(node: ReplicaNode, text: str = text, found: list[str] = found) -> None:
            found.append(await node.redeem(text, f"key of {node.state.name}"))

        async with trio.open_nursery() as both:
            both.start_soon(redeem, one)
            both.start_soon(redeem, other)
        assert sorted(found) == [
            "issued",
            "the join token has been used already: create a new one with `meshd token create`",
        ]
    await trio.sleep(1)
    assert one.log == other.log == 2 * ["certificate_issued"], "both logs tell the same, in one order"
    assert [token.state(0) for token in other.tokens.list()] == 2 * ["used"]


async def test_bans_reach_a_control_plane_that_cannot_write(two: Pair, autojump_clock: MockClock, monkeypatch) -> None:
    one, other = two
    other.bans.unwritten = other.replica.copy.folder.unwritten_bans

    def change(directory, function, **_):
        if directory.is_relative_to(other.state):
            raise DiskStalled(directory)
        return function()

    with monkeypatch.context() as patch:
        patch.setattr(DISKS, "change", change)
        assert not other.bans.all
        for identity in (WEB, f"{WEB}2"):
            await one.ban(identity)
            await trio.sleep(2)
            assert other.bans.changed()
            assert identity in other.bans.identities()
            assert identity in other.bans.text()
        await one.replica.settle(lambda: one.bans.remove(IDENTITY, f"{WEB}2"))
    assert await other.replica.settle(other.bans.identities) == {WEB: ""}


async def test_a_change_is_settling_until_etcd_has_responded(two: Pair, autojump_clock: MockClock, monkeypatch) -> None:
    replica, seen = two[0].replica, []
    write = type(replica.copy.store).write

    async def slow_write(store, changes, *arguments):
        if "rollouts/a.json" in changes:
            seen.append((replica.is_settling("rollouts"), replica.is_settling("bans")))
        return await write(store, changes, *arguments)

    monkeypatch.setattr(type(replica.copy.store), "write", slow_write)
    directory = replica.copy.folder.state / "rollouts"
    files.make_directory(directory)
    await replica.settle(lambda: files.write(directory / "a.json", b'{"host": "shop", "namespace": "default"}'))
    assert (seen, replica.is_settling("rollouts")) == ([(True, False)], False)


async def test_a_ban_holds_everywhere_before_the_next_certificate(two: Pair, autojump_clock: MockClock) -> None:
    one, other = two
    taken: list[frozenset[str]] = []
    other.replica.copy.on_change = taken.append
    await one.ban(WEB)
    await other.assert_banned(WEB)
    assert [[name.partition("/")[0] for name in names] for names in taken] == [["bans"]]
    assert await other.replica.settle(lambda: other.bans.remove(IDENTITY, WEB))
    await one.replica.settle(lambda: one.bans.check(WEB))


async def test_what_many_do_at_once_is_done_together(two: Pair, autojump_clock: MockClock, etcd: FakeEtcd) -> None:
    one, other = two
    texts = await one.replica.settle(lambda: [one.tokens.create("default", "web", prune=False)[1] for _ in range(16)])
    await trio.sleep(1)
    etcd.requests = 0
    async with trio.open_nursery() as crowd:
        for number, text in enumerate(texts):
            crowd.start_soon((one, other)[number % 2].redeem, text, "key")
    assert etcd.requests < 14
    await trio.sleep(1)
    assert one.log == other.log == 16 * ["certificate_issued"]


async def test_without_an_etcd_nothing_is_decided(
    two: Pair, autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    one, other = two
    text = await one.create_token()
    other.client.cut = True
    with pytest.raises(SharedStateUnavailable, match="cannot be read or written: etcd does not answer"):
        await other.redeem(text, "key")
    assert other.replica.problem
    assert "the control plane cannot issue certificates or tokens at the moment" in caplog.text
    assert await one.redeem(text, "key") == "issued", "who has an etcd goes on"
    other.client.cut = False
    assert "used already" in await other.redeem(text, "another")
    assert not other.replica.problem


async def test_a_lost_answer_does_nothing_twice(two: Pair, autojump_clock: MockClock) -> None:
    one, _ = two
    one.client.loses_answer = True
    text = await one.create_token()
    assert len(one.tokens.list()) == 1
    one.client.loses_answer = True
    assert await one.redeem(text, "key") == "issued"


@pytest.mark.parametrize("role", [None, Role.VIEWER])
async def test_a_command_survives_an_unrelated_write_of_another_node(two, autojump_clock, monkeypatch, role):
    one, other = two
    await one.replica.settle(lambda: one.operators.add("anna", Role.ADMIN))
    change = FakeClient.change

    async def change_too_late(*arguments):
        monkeypatch.undo()
        await other.create_token()
        return await change(*arguments)

    monkeypatch.setattr(FakeClient, "change", change_too_late)
    one.operators.remove("anna")
    expected = () if role is None else (one.operators.add("anna", role)[0],)
    await trio.sleep(10)
    assert len(one.tokens.list()) == 1
    assert one.operators.list() == other.operators.list() == expected


async def test_a_write_conflict_does_not_lift_a_ban(two, autojump_clock, etcd):
    one, _ = two
    await one.ban(WEB)
    await trio.sleep(1)
    (path,) = (one.state / "bans").iterdir()
    del etcd.items[next(key for key in etcd.items if key.endswith(path.name))]
    files.write(path, path.read_bytes() + b" ")
    await trio.sleep(6)
    assert path.exists()


async def test_commands_tell_everybody(two: Pair, autojump_clock: MockClock) -> None:
    one, other = two
    one.operators.add("anna", Role.ADMIN)
    one.bans.add(Ban(IDENTITY, WEB, 1.0))
    asked = receipts.request_replication(one.state, b'{"event":"banned"}\n' * 2)
    await trio.sleep(1)
    assert not asked.exists()
    assert one.log == other.log == 2 * ["banned"]
    assert [each.name for each in other.operators.list()] == ["anna"]
    assert '"admin"' in (other.state / "operators/anna.json").read_text()
    assert one.operators.remove("anna")
    asked = receipts.request_replication(one.state, b'{"event":"removed"}\n')
    await trio.sleep(2)
    assert (asked.exists(), other.log[2:]) == (False, ["removed"])
    assert other.operators.list() == ()
    # A command can end and remove its request while the control plane reads it.
    asked.symlink_to("removed")
    await trio.sleep(1)
    assert not asked.is_symlink()


async def test_who_removes_a_directory_lets_nobody_in(
    two: Pair, autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    one, other = two
    await one.ban(WEB)
    shutil.rmtree(one.state / "bans")
    await one.replica.settle(lambda: None)
    for path in one.state.iterdir():
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    await trio.sleep(6)
    assert "the control plane restores the shared files" in caplog.text
    for node in (one, other):
        await node.assert_banned(WEB)
    assert one.key == other.key
    one.bans.remove(IDENTITY, WEB)
    await trio.sleep(6)
    other.bans.check(WEB)


async def test_an_older_backup_lets_nobody_in_again(
    two: Pair, autojump_clock: MockClock, etcd: FakeEtcd, caplog: pytest.LogCaptureFixture
) -> None:
    one, other = two
    text = await one.create_token(ttl=3600)
    await one.replica.settle(lambda: one.operators.add("mallory", Role.ADMIN))
    backup = etcd.backup()
    assert await one.redeem(text, "key") == "issued"
    await other.ban(WEB)
    await one.replica.settle(lambda: one.operators.remove("mallory"))
    await trio.sleep(1)
    etcd.set_back(backup)
    await trio.sleep(10)
    for node in (one, other):
        await node.assert_banned(WEB)
        assert "used already" in await node.redeem(text, "another")
    (content,) = {record.banned_again for record in caplog.records if hasattr(record, "banned_again")} - {"nobody"}
    assert content == WEB
    assert {record.valid_again for record in caplog.records if hasattr(record, "valid_again")} >= {
        "operators/mallory.json"
    }
    # A new etcd under the old address has nothing at all.
    etcd.set_back((1, {}))
    await trio.sleep(10)
    for node in (one, other):
        await node.assert_banned(WEB)
    assert "the control plane writes it back from the state directory" in caplog.text


async def test_a_single_control_plane_writes_everything_to_an_empty_etcd(
    tmp_path: Path, autojump_clock: MockClock, nursery: trio.Nursery, etcd: FakeEtcd
) -> None:
    one = await ReplicaNode(etcd, tmp_path / "one").start(nursery)
    key = one.key
    text = await one.create_token(ttl=3600)
    await one.replica.settle(lambda: one.operators.add("anna", Role.ADMIN))
    await trio.sleep(10)
    etcd.set_back((1, {}))
    await trio.sleep(10)
    assert one.key == key
    assert [each.name for each in one.operators.list()] == ["anna"]
    assert await one.redeem(text, "key") == "issued"
    other = await ReplicaNode(etcd, tmp_path / "other").start(nursery)
    assert other.key == key


async def test_who_starts_on_an_older_backup_knows_which_tokens_were_used(
    two: Pair, autojump_clock: MockClock, nursery: trio.Nursery, etcd: FakeEtcd
) -> None:
    one, _ = two
    text = await one.create_token()
    backup = etcd.backup()
    assert await one.redeem(text, "key") == "issued"
    one.scope.cancel()
    await trio.sleep(0.1)
    etcd.set_back(backup)
    again = await ReplicaNode(etcd, one.state).start(nursery)
    assert "used already" in await again.redeem(text, "another")


@pytest.mark.slow
async def test_a_directory_moves_into_an_etcd_with_all_that_it_has(
    tmp_path: Path, autojump_clock: MockClock, nursery: trio.Nursery, etcd: FakeEtcd
) -> None:
    one, other = ReplicaNode(etcd, tmp_path / "one"), ReplicaNode(etcd, tmp_path / "other")
    open_authority(one.state, "cluster.local", one.clock)
    tokens = TokenStore(one.state / "tokens", one.clock)
    text = tokens.create("default", "web")[1]
    (record,) = (one.state / "tokens").iterdir()
    for number in range(300):
        (one.state / "tokens" / f"{number:016x}.json").write_bytes(record.read_bytes())
    before, log = one.key, AuditLog(one.state / "audit.log", one.clock)
    log.write("certificate_issued", identity=WEB, serial="ab", node="vm1", not_after=one.clock() + 60)
    log.close()
    await one.start(nursery)
    await other.start(nursery)
    await trio.sleep(1)
    assert one.key == other.key == before
    assert await other.redeem(text, "key") == "issued"
    assert len(list((other.state / "tokens").iterdir())) == 302
    assert other.log[0] == "certificate_issued", "whose certificates live is known to all"
    # Another mesh's directory is not mixed into it.
    third = ReplicaNode(etcd, tmp_path / "third")
    open_authority(third.state, "cluster.local", third.clock)
    with pytest.raises(ConfigError, match="this directory and etcd both have the state of a mesh"):
        await third.start(nursery)


@pytest.mark.slow
async def test_a_copy_begins_without_an_etcd_and_a_first_one_waits(
    two: Pair, tmp_path: Path, autojump_clock: MockClock, nursery: trio.Nursery, etcd: FakeEtcd
) -> None:
    one, other = two
    other.scope.cancel()
    await one.ban(WEB)
    etcd.away = True
    again = await ReplicaNode(etcd, other.state).start(nursery)
    assert again.key == one.key
    again.bans.add(Ban(IDENTITY, f"{WEB}2", 1.0))
    third = ReplicaNode(etcd, tmp_path / "third")
    nursery.start_soon(third.start, nursery)
    await trio.sleep(10)
    assert not (third.state / "ca").exists()
    etcd.away = False
    await trio.sleep(10)
    assert third.key == one.key
    await again.assert_banned(WEB)
    await one.assert_banned(f"{WEB}2")


async def test_who_meddles_with_the_etcd_lets_nobody_in(
    two: Pair, tmp_path: Path, autojump_clock: MockClock, nursery: trio.Nursery, etcd: FakeEtcd
) -> None:
    one, other = two
    text = await one.create_token(ttl=3600)
    assert await one.redeem(text, "key") == "issued"
    await one.ban(WEB)
    await trio.sleep(1)
    etcd.revision += 1
    for key in [key for key in etcd.items if "/bans/" in key or key.endswith(".used")]:
        etcd.put(key, None)
    etcd.tell()
    await trio.sleep(1)
    for node in (one, other):
        await node.assert_banned(WEB)
        assert "used already" in await node.redeem(text, "another")
    # Whoever looks at everything puts it back: after each connection that was lost, and now and then.
    one.client.cut = True
    etcd.tell()
    await trio.sleep(0.1)
    one.client.cut = False
    await trio.sleep(6)
    third = await ReplicaNode(etcd, tmp_path / "third").start(nursery)
    await third.assert_banned(WEB)
    assert "used already" in await third.redeem(text, "another")


async def test_a_new_key_seals_all_that_is_there(
    two: Pair, tmp_path: Path, autojump_clock: MockClock, nursery: trio.Nursery, etcd: FakeEtcd
) -> None:
    one, other = two
    await one.ban(WEB)
    for node in (one, other):
        node.scope.cancel()
    again = ReplicaNode(etcd, one.state)
    again.replica.copy.store.encryption = Encryption((b"n" * 32, *SEAL.keys))
    await again.start(nursery)
    await trio.sleep(10)
    third = ReplicaNode(etcd, tmp_path / "third")
    third.replica.copy.store.encryption = Encryption((b"n" * 32,))
    await third.start(nursery)
    await third.assert_banned(WEB)


async def test_a_control_plane_that_dies_is_not_waited_for(
    two: Pair, tmp_path: Path, autojump_clock: MockClock, nursery: trio.Nursery, etcd: FakeEtcd
) -> None:
    one, other = two
    await trio.sleep(1)
    (one.state / "control-planes").mkdir()
    (one.state / "control-planes" / "one").write_text("{}")
    await trio.sleep(1)
    there = other.state / "control-planes" / "one"
    assert there.exists()
    third = await ReplicaNode(etcd, tmp_path / "third").start(nursery)
    assert (third.state / "control-planes" / "one").exists(), "a change of roots waits for the proxies of all"
    etcd.end_lease(f"lease-{id(one.client)}")
    await trio.sleep(1)
    assert not there.exists()


@pytest.mark.slow
async def test_all_follow_to_another_root_that_one_has_made(
    two: Pair, autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    planes = two
    before, authorities = planes[0].key, []
    for node in planes:
        authority = open_authority(node.state, "cluster.local", node.clock)
        authority.agreement = node.replica
        steps = rotation_steps(node.state, "cluster.local", node.clock, node.state.name)
        rotation = RootRotation(authority, steps, (), 3600, lambda: None, str, lambda: None)
        node.replica.copy.on_change = lambda _, rotation=rotation: rotation.refresh(steps=False)  # type: ignore[misc]
        nursery.start_soon(rotation.run)
        authorities.append(authority)
    await trio.sleep(6)
    for node in planes:
        node.clock.skew = 9 * 365 * 86400.0
    # Both find at the same moment that it is time for another root.
    await trio.sleep(15)
    assert len(set(map(tuple, (sorted(authority.bundle.roots) for authority in authorities)))) == 1
    assert [len(authority.bundle.roots) for authority in authorities] == [2, 2]
    for node in planes:
        node.clock.skew += 1800
    await trio.sleep(15)
    assert planes[0].key == planes[1].key != before
    assert authorities[0].root == authorities[1].root


@pytest.mark.parametrize("has_conflict", [False, True])
async def test_a_failed_change_leaves_only_its_bans(two: Pair, autojump_clock, monkeypatch, has_conflict) -> None:
    async def conflict(*_):
        return None

    async def fail(*_):
        raise OSError

    def act():
        one.tokens.create("default", "web")
        one.bans.remove(IDENTITY, WEB)
        one.bans.add(Ban(IDENTITY, f"{WEB}2", 1.0))
        one.audit.write("token_created")
        monkeypatch.setattr(FakeClient, "change", conflict if has_conflict else fail)
        monkeypatch.setattr(FakeClient, "get_some", fail)

    one, _ = two
    await one.ban(WEB)
    with pytest.raises(SharedStateUnavailable):
        await one.replica.settle(act)
    assert (len(one.tokens.list()), len(one.bans.all), one.log) == (0, 2, [])


async def test_the_ban_of_a_command_outlasts_a_conflict(two: Pair, autojump_clock, etcd, monkeypatch) -> None:
    async def write_first(*_):
        monkeypatch.undo()
        await other.replica.settle(lambda: files.write(other.state / "tokens/a.used", b"first"))

    one, other = two
    await one.create_token()
    await trio.sleep(1)
    one.bans.add(Ban(IDENTITY, WEB, 1.0))
    files.write(one.state / "tokens/a.used", b"second")
    monkeypatch.setattr(FakeClient, "change", write_first)
    assert await one.replica.settle(lambda: any("/bans/" in key for key in etcd.items))
    assert (one.state / "tokens/a.used").read_bytes() == b"first"


async def test_a_command_waits_until_its_removal_is_shared(two: Pair, autojump_clock, etcd) -> None:
    one, _ = two
    await one.replica.settle(lambda: one.operators.add("anna", Role.ADMIN))
    await trio.sleep(0.1)
    # A change in the middle of an interval delays the next check, so the command's request finds the removal first.
    await one.create_token()
    one.operators.remove("anna")
    one.operators.add("bob", Role.VIEWER)
    receipt = receipts.request_replication(one.state, b'{"event":"removed"}\n')
    while receipt.exists():  # noqa: ASYNC110 - The command also polls.
        await trio.sleep(0.01)
    assert (any("anna" in key for key in etcd.items), one.log) == (False, ["removed"])


async def test_cancelled_and_refused_changes_are_not_shared(two: Pair, autojump_clock) -> None:
    one, other = two
    with pytest.raises(ZeroDivisionError):
        await one.replica.settle(lambda: one.audit.write("refused") or 1 / 0)
    await trio.sleep(1)
    async with one.replica._lock:
        await trio.sleep(6)
        with trio.move_on_after(1):
            await one.create_token()
    await trio.sleep(1)
    assert (one.log, other.log, len(one.tokens.list())) == (["refused"], [], 0)


async def test_log_lines_outlast_a_compaction_and_their_certificates(two: Pair, autojump_clock, etcd, monkeypatch):
    async def compacted(*arguments, wait=FakeClient.wait_events):
        return WatchBatch(None, (await wait(*arguments)).revision)

    def act():
        one.audit.write("certificate_issued", identity=WEB, not_after=one.clock() + days * 86400)
        one.audit.write(f"other {days}")

    one, other = two
    monkeypatch.setattr(FakeClient, "wait_events", compacted)
    for days in (1, 8, 30):
        await one.replica.settle(act)
        await one.replica.wait_log()
        assert one.log[-1] == f"other {days}"
    await trio.sleep(1)
    assert len(one.log) == len(other.log) == 6
    await one.replica.copy.store.sweep(one.clock() + 6 * 86400)
    assert sum("/log/" in key for key in etcd.items) == 3
    await one.replica.copy.store.sweep(one.clock() + 29 * 86400)
    assert sum("/log/" in key for key in etcd.items) == 1
    other.replica.audit = None
    await one.replica.settle(act)
    await trio.sleep(1)


async def test_a_replica_without_its_watch(two: Pair, autojump_clock, etcd, monkeypatch) -> None:
    one, other = two
    await trio.sleep(1)
    monkeypatch.setattr(FakeClient, "wait_events", lambda *_: trio.Event().wait())
    other.scope.cancel()
    text, store = await one.create_token(), one.replica.copy.store
    for number, act in enumerate((lambda: None, lambda: one.bans.add(Ban(IDENTITY, WEB, 1.0)))):
        one.operators.add(f"user{number}", Role.ADMIN)
        await one.replica.settle(act)
        assert (read_mark(one.state).number, one.replica.copy.folder.differences()) == (
            store.change_log.newest.number,
            {},
        )
    receipt = receipts.request_replication(one.state, b'{"event":"banned"}\n')
    await trio.sleep(1)
    assert receipt.exists(), "the line is not in the local log yet"
    # A used token is no step in the history, so only the revision shows that etcd has lost it.
    backup = etcd.backup()
    await one.redeem(text, "key")
    await one.replica._read_all()
    etcd.set_back(backup)
    await one.replica.settle(lambda: None)
    assert any(key.endswith(".used") for key in etcd.items)


async def test_a_report_needs_a_lease_and_a_change_is_shared_at_once(two: Pair, autojump_clock, etcd) -> None:
    one, other = two
    await one.ban(WEB)
    await trio.sleep(1)
    one.replica.copy.store.lease = ""
    await one.replica.settle(lambda: files.write(files.ensure_directory(one.state / "control-planes") / "a", b""))
    one.bans.remove(IDENTITY, WEB)
    await one.replica.settle(lambda: one.bans.add(Ban(IDENTITY, WEB, 1.0, "again")))
    assert await other.replica.settle(other.bans.identities) == {WEB: "again"}
    assert not any("control-planes" in key for key in etcd.items)
    (one.state / "replica.json").unlink()
    one.bans.add(Ban(IDENTITY, f"{WEB}2", 1.0))
    assert await one.replica.settle(lambda: sum("/bans/" in key for key in etcd.items)) == 2
