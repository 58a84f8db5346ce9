"""A new control plane begins with the files of an earlier one."""

from __future__ import annotations

import io
import tarfile
from random import Random

import pytest
import trio

from meshd.control.ca.signing import upstream
from meshd.control.quotas.counters import QUOTAS_FILE
from meshd.control.replicas.checkpoint import SAVE_INTERVAL, Checkpoint
from meshd.control.replicas.state import Encryption, StateStore
from meshd.control.sources.files import inline
from tests.support.fakes.etcd import FakeClient, FakeEtcd


def checkpoint_of(etcd, state, files=None):
    state.mkdir(mode=0o700)
    for name, data in (files or {}).items():
        (state / name).parent.mkdir(parents=True, exist_ok=True)
        (state / name).write_bytes(data)
    return Checkpoint(state, FakeClient(etcd), inline)


async def restored(etcd, state, files=None):
    await checkpoint_of(etcd, state, files).restore()
    return {str(path.relative_to(state)): path.read_bytes() for path in state.rglob("*") if path.is_file()}


async def test_only_missing_files_are_restored(tmp_path):
    etcd, files = FakeEtcd(), {"history/index.json": b"{}", "history/texts/a": b"2", "services.json": b"[]"}
    names = (
        "last-good/a",
        "domains/a",
        "clusters/a",
        "published-bundle.json",
        "calls.jsonl",
        "nodes.json",
        "nodes.restored",
        "silent.json",
        "service-clusters.json",
    )
    files |= dict.fromkeys((*names, QUOTAS_FILE, upstream.FILE), b"[]") | {"sidecars.json": b"{}"}
    checkpoint = checkpoint_of(etcd, tmp_path / "old", {**files, "history/.half": b"", "audit.log": b"line"})
    assert await checkpoint.save()
    assert not await checkpoint.save(), "nothing has changed"
    assert await restored(etcd, tmp_path / "new") == files
    assert await restored(etcd, tmp_path / "used", {"services.json": b"4"}) == files | {"services.json": b"4"}


async def test_a_file_above_the_limit_leaves_no_outdated_copy(tmp_path, caplog, monkeypatch):
    monkeypatch.setattr("meshd.control.replicas.checkpoint.CHUNK_SIZE", 1000)
    monkeypatch.setattr("meshd.control.replicas.checkpoint.MAX_ARCHIVE_SIZE", 6000)
    etcd, data = FakeEtcd(), Random(1).randbytes(6000)
    checkpoint = checkpoint_of(etcd, tmp_path / "old", {"last-good/a": data[:1001]})
    await checkpoint.save()
    assert await restored(etcd, tmp_path / "new") == {"last-good/a": data[:1001]}
    (tmp_path / "old/last-good/a").write_bytes(data)
    await checkpoint.save()
    assert await restored(etcd, tmp_path / "newer") == {}
    assert "too large" in caplog.text


@pytest.mark.parametrize("is_writer", [True, False])
@pytest.mark.parametrize("intervals", [0.5, 1.5])
async def test_the_writer_saves_at_intervals_and_at_its_end(tmp_path, autojump_clock, is_writer, intervals):
    etcd = FakeEtcd()
    with trio.move_on_after(SAVE_INTERVAL * intervals):
        await checkpoint_of(etcd, tmp_path / "old", {"services.json": b"[]"}).run(
            lambda: is_writer and 0 < trio.current_time() <= SAVE_INTERVAL
        )
    assert bool(etcd.items) == is_writer


async def test_an_archive_writes_only_its_own_files(tmp_path):
    etcd, output = FakeEtcd(), io.BytesIO()
    with tarfile.open(fileobj=output, mode="w:gz") as archive:
        for name in ("history/link", "history/a", "operators/a", "history/../a"):
            member = tarfile.TarInfo(name)
            member.type = tarfile.SYMTYPE if "link" in name else tarfile.REGTYPE
            archive.addfile(member)
    etcd.put("checkpoint/history/0", output.getvalue())
    assert await restored(etcd, tmp_path / "new") == {"history/a": b""}


async def test_etcd_gets_only_the_knowledge_about_services_and_encrypted(tmp_path):
    etcd = FakeEtcd()

    def in_etcd(name, key=b"k" * 32, files=None):
        state = checkpoint_of(etcd, tmp_path / name, files).state
        return Checkpoint.of(state, StateStore(FakeClient(etcd), "shop/state/", Encryption((key,))), inline)

    await in_etcd("old", files={"services.json": b"[]", "calls.jsonl": b"2"}).save()
    ((key, item),) = etcd.items.items()
    assert key == "shop/state/checkpoint/services.json/0"
    assert not item.value.startswith(b"\x1f\x8b")
    await in_etcd("new").restore()
    assert [(path.name, path.read_bytes()) for path in (tmp_path / "new").iterdir()] == [("services.json", b"[]")]
    await in_etcd("other", b"o" * 32).restore()
    assert not list((tmp_path / "other").iterdir())


async def test_the_first_checkpoint_can_be_saved_at_once(autojump_clock, tmp_path):
    etcd, files = FakeEtcd(), {"services.json": b"[]"}
    with trio.move_on_after(1):
        await checkpoint_of(etcd, tmp_path / "old", files).run(lambda: False, at_once=True)
    assert await restored(etcd, tmp_path / "new") == files


@pytest.mark.parametrize("damaged", ["services.json", "sidecars.json"])
async def test_a_damaged_file_does_not_keep_the_others_from_being_saved(tmp_path, damaged):
    etcd, files = FakeEtcd(), {"services.json": b"[]", "sidecars.json": b"{}"}
    with pytest.raises(OSError, match=damaged):
        await checkpoint_of(etcd, tmp_path / "old", files | {damaged: b"{"}).save()
    assert (await restored(etcd, tmp_path / "new")).keys() == files.keys() - {damaged}


async def test_an_archive_that_is_given_up_early_is_not_saved(tmp_path, monkeypatch):
    monkeypatch.setattr("meshd.control.replicas.checkpoint.MAX_ARCHIVE_SIZE", 1)
    await checkpoint_of(etcd := FakeEtcd(), tmp_path / "old", {"services.json": b"[]"}).save()
    assert await restored(etcd, tmp_path / "new") == {}
