"""Which side wins when a state directory and the shared state differ."""

from __future__ import annotations

import errno
import os
from contextlib import nullcontext
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from meshd.certs.x509.ca_keys import make_root
from meshd.control.autosave import encode_json
from meshd.control.ca.tokens import Token
from meshd.control.replicas.changes import MAX_NAMES_PER_STEP
from meshd.control.replicas.lock import is_copy_locked, lock_copy
from meshd.control.replicas.state import NoEncryption, StateFiles, StateStore
from meshd.control.replicas.sync import INITIAL_MARK, StateCopy, initialize_copy, read_mark
from meshd.control.state.names import SIGNING_ROOT
from meshd.disk import files
from meshd.errors import ConfigError
from meshd.net.clients.etcd import Event
from meshd.net.clients.service import ServiceError
from tests.support.fakes.disk import record_descriptors
from tests.support.fakes.etcd import FakeClient, FakeEtcd

TOKEN = encode_json(Token, Token("a", "default", "web", "", 0.0, 1.0, ""))
PROTECTIVE = {"ca/a", "roots/a", "in-use/a", "jwt/a", "bans/a", "tokens/a.used"}
OTHERS = {"next-ca/a", "operators/a", "tokens/a.json", "acme/a", "sites/a"}


def put(copy, *names, data=b"1"):
    for name in names:
        files.ensure_directory((copy.folder.state / name).parent)
        files.write(copy.folder.state / name, TOKEN if name == "tokens/a.json" else data)


def files_of(copy):
    return {str(path.relative_to(copy.folder.state)): path.read_bytes() for path in copy.folder.state.glob("*/*")}


async def publish(copy, changes):
    assert await copy.store.write(changes, b"", 0.0)
    copy.folder.take(changes)
    copy.remember()


@pytest.fixture
def etcd():
    return FakeEtcd()


@pytest.fixture
def start(tmp_path, etcd):
    async def start(name, *names, **steps):
        state, store = files.ensure_directory(tmp_path / name), StateStore(FakeClient(etcd), "", NoEncryption())
        copy = StateCopy(StateFiles(state), store, state / "audit.log", lambda: 0.0, read_mark(state))
        copy.on_change = Mock()
        put(copy, *names)
        await initialize_copy(copy, **{"prepare": Mock(), **steps})
        return copy

    return start


async def test_a_directory_moves_into_the_store_and_out_again(start, tmp_path):
    line, root = (
        b'{"event":"certificate_issued","identity":"a","serial":"1","node":"","not_after":9.0}\n',
        make_root("a", 1_700_000_000).certificate_pem,
    )
    (files.ensure_directory(tmp_path / "one") / "audit.log").write_bytes(line)
    one = await start(
        "one", SIGNING_ROOT, *PROTECTIVE, *OTHERS, "control-planes/a", "history/a", "ca/.a", prepare=None, guard=None
    )
    assert (one.mark.heard, one.folder.differences()) == (one.store.written, {})
    other = await start("other", prepare=None, guard=None)
    assert set(files_of(other)) == PROTECTIVE | OTHERS
    await publish(one, {"ca/root.pem": root.encode(), "control-planes/a": b""})
    assert one.mark.heard
    assert await other.save() == len(PROTECTIVE | OTHERS) + 1
    assert (other.log_path.read_bytes(), (other.folder.state / SIGNING_ROOT).read_text().strip()) == (
        line,
        root.strip(),
    )


async def test_two_meshes_are_never_mixed_and_a_lost_one_is_not_replaced(start, etcd, tmp_path):
    one = await start("one", "ca/a")
    with pytest.raises(ConfigError, match="both have the state"):
        await start("second", SIGNING_ROOT)
    etcd.set_back((1, {}))
    with pytest.raises(ConfigError, match="no state"):
        await one.save()
    with pytest.raises(ConfigError, match="lost"):
        await start("third", guard=AsyncMock(side_effect=ConfigError("lost")))
    assert read_mark(tmp_path / "third") == INITIAL_MARK
    await start("third")
    with pytest.raises(ConfigError, match="another mesh"):
        await start("one")


@pytest.mark.parametrize("is_empty", [False, True])
async def test_an_older_store_takes_no_protection_away(start, etcd, is_empty):
    one, other = await start("one", "bans/old"), await start("other")
    backup = (1, {}) if is_empty else etcd.backup()
    await publish(one, dict.fromkeys(PROTECTIVE | OTHERS, b"1") | {"bans/old": None, "tokens/a.json": TOKEN})
    etcd.set_back(backup)
    if is_empty:
        # The other control plane is faster, with the older state.
        initialize = one.store.client.change
        one.store.client = Mock(wraps=one.store.client)

        async def change(*args):
            await other.catch_up()
            return await initialize(*args)

        one.store.client.change = change
    await one.catch_up()
    assert (set(files_of(one)), set(one.folder.differences())) == (PROTECTIVE | {"bans/old"}, PROTECTIVE)


async def test_an_empty_store_gets_everything_back(start, etcd):
    one = await start("one", *OTHERS)
    before = one.mark
    etcd.set_back((1, {}))
    await one.catch_up()
    assert (set(files_of(await start("other"))), one.mark.mesh, one.mark.number) == (OTHERS, before.mesh, 2)
    await publish(await start("other"), {f"bans/{each}": b"1" for each in range(MAX_NAMES_PER_STEP + 1)})
    await one.catch_up()
    assert "bans/0" in files_of(one)


@pytest.mark.parametrize(("is_away", "local"), [(False, {}), (True, {"bans/local": b"1"})])
async def test_a_restarted_copy_gets_the_later_changes(autojump_clock, start, etcd, is_away, local):
    one = await start("one", "bans/lifted", "operators/a", "tokens/a.json")
    put(await start("other"), "tokens/a.used", "tokens/b.used", "tokens/a", "operators/unknown")
    await publish(one, {"bans/lifted": None, "operators/a": b"2"})
    etcd.away = is_away
    with trio.fail_after(1):
        other = await start("other")
    if is_away:
        other.remember()
        await other.refresh()
        put(other, *local)
        put(other, "operators/a", data=b"3")
        with pytest.raises(trio.TooSlowError), trio.fail_after(3):
            await start("first")
    etcd.away = False
    await other.catch_up()
    assert files_of(other) == files_of(one) | local | {"tokens/a.used": b"1"}
    await publish(one, {"bans/new": b"1"})
    await other.catch_up()
    assert [each.args[0] for each in other.on_change.call_args_list] == [{"operators/a", "tokens/a.json"}, {"bans/new"}]
    assert read_mark(other.folder.state).step == one.mark.step


async def test_a_change_beside_the_control_planes_gives_no_access(start, etcd):
    one = await start("one", "bans/a", "operators/a", "tokens/a.used", "in-use/local")
    folder = f"files/{one.store.change_log.folder}/"
    put(one, "in-use/local", data=b"2")
    before = files_of(one)
    forged = {"bans/a": None, "tokens/a.used": None, "operators/a": b"2", "operators/b": b"2"}
    for name, data in (
        forged | dict.fromkeys(("in-use/../ca/b", "in-use/b/c", "in-use/\0", "in-use/", "in-use/.a", "a/b.used"), b"")
    ).items():
        etcd.put(folder + name, data)
        assert one.store.take(Event(folder + name, 99, data)) is None
    etcd.put(f"{folder}tokens/b.used", b"1")
    await one.refresh()
    assert files_of(one) == before | {"tokens/b.used": b"1"}


def test_one_process_uses_a_copy(tmp_path, monkeypatch):
    descriptors = record_descriptors(monkeypatch)
    assert not is_copy_locked(tmp_path)
    descriptor = lock_copy(tmp_path)
    assert is_copy_locked(tmp_path)
    assert descriptors == {descriptor}, "a process that waits for the lock tries again without end"
    os.close(descriptor)


async def test_the_slower_of_two_keeps_its_protections_in_an_empty_store(start, etcd, monkeypatch):
    async def change(*arguments):
        monkeypatch.undo()
        await other.catch_up()
        return await FakeClient.change(*arguments)

    one, other = await start("one"), await start("other")
    await publish(one, {"in-use/a": b"1"})
    etcd.set_back((1, {}))
    monkeypatch.setattr(FakeClient, "change", change)
    await one.catch_up()
    assert set(files_of(one)) == {"in-use/a"}


@pytest.mark.parametrize("is_foreign", [False, True])
async def test_a_store_that_is_replaced_during_its_repair_changes_no_file(start, etcd, monkeypatch, is_foreign):
    async def replace(*_):
        etcd.set_back(foreign if is_foreign else (1, {}))

    await start("foreign")
    foreign = etcd.backup()
    etcd.set_back((1, {}))
    one = await start("one", "ca/a")
    etcd.set_back((1, {}))
    monkeypatch.setattr(FakeClient, "remove", replace)
    with pytest.raises(ConfigError, match="another mesh") if is_foreign else nullcontext():
        await one.catch_up()
    assert set(files_of(one)) == {"ca/a"}


async def test_a_copy_without_a_mark_reads_a_state_but_writes_none(start, etcd):
    one = await start("one")
    one.mark = one.store.change_log = None
    await one.catch_up()
    one.mark = None
    etcd.set_back((1, {}))
    with pytest.raises(ConfigError, match="no state"):
        await one.catch_up()


@pytest.mark.parametrize("result", ["lost response", "conflict"])
async def test_only_the_files_of_the_first_complete_state_stay(etcd, monkeypatch, result):
    async def change(client, compares, puts, original=FakeClient.change):
        if not compares or result == "lost response":
            await original(client, compares, puts)

    for folder in ("0", "z"):
        etcd.put(f"files/{folder}/ca/a", b"old")
    monkeypatch.setattr(FakeClient, "change", change)
    is_first = await StateStore(FakeClient(etcd), "", NoEncryption()).initialize({"ca/a": b"new"}, "mesh", 1)
    stored = {item.value for key, item in etcd.items.items() if key.startswith("files/")}
    assert (is_first, stored) == ((False, {b"old"}) if result == "conflict" else (True, {b"new"}))


async def test_a_copy_that_was_never_filled_waits_for_the_store(start, autojump_clock):
    prepare = Mock(side_effect=[ServiceError("etcd", "does not respond"), None])
    copy = await start("new", prepare=prepare)
    assert (prepare.call_count, copy.mark == INITIAL_MARK) == (2, False)


@pytest.mark.parametrize(("code", "mark"), [(errno.EIO, "mesh"), (errno.ENOSPC, None), (errno.ENOSPC, INITIAL_MARK)])
async def test_a_disk_error_ends_the_start_unless_a_complete_copy_only_lacks_space(monkeypatch, code, mark):
    monkeypatch.setattr("meshd.control.replicas.sync._try_initialize", Mock(side_effect=OSError(code, "failed")))
    with pytest.raises(OSError, match="failed"):
        await initialize_copy(Mock(mark=mark), Mock())


async def test_the_first_copy_reports_that_its_state_is_now_shared(start, caplog):
    caplog.set_level("INFO", "meshd")
    await start("first")
    await start("second")
    assert caplog.text.count("is now the shared state") == 1
