"""A new control plane begins with the files of an earlier one."""

from __future__ import annotations

from random import Random

import pytest
import trio

from meshd.control.replicas.checkpoint import CHUNK_SIZE, MAX_ARCHIVE_SIZE, SAVE_INTERVAL, Checkpoint
from tests.control.replicas.fake_etcd import FakeClient, FakeEtcd
from tests.support.mesh.control_client import run_now


def checkpoint_of(etcd, state, files=None):
    state.mkdir(mode=0o700)
    for name, data in (files or {}).items():
        (state / name).parent.mkdir(parents=True, exist_ok=True)
        (state / name).write_bytes(data)
    return Checkpoint(state, FakeClient(etcd), run_now)


async def restored(etcd, state, files=None):
    await checkpoint_of(etcd, state, files).restore()
    return {str(path.relative_to(state)): path.read_bytes() for path in state.rglob("*") if path.is_file()}


async def test_only_missing_files_are_restored(tmp_path):
    etcd, files = FakeEtcd(), {"history/index.json": b"1", "history/texts/a": b"2", "services.json": b"3"}
    checkpoint = checkpoint_of(etcd, tmp_path / "old", {**files, "audit.log": b"line"})
    assert await checkpoint.save()
    assert not await checkpoint.save(), "nothing has changed"
    assert await restored(etcd, tmp_path / "new") == files
    assert await restored(etcd, tmp_path / "used", {"services.json": b"4"}) == files | {"services.json": b"4"}


@pytest.mark.slow
async def test_a_file_above_the_limit_leaves_no_outdated_copy(tmp_path, caplog):
    etcd, data = FakeEtcd(), Random(1).randbytes(MAX_ARCHIVE_SIZE)
    checkpoint = checkpoint_of(etcd, tmp_path / "old", {"last-good/a": data[: CHUNK_SIZE + 1]})
    await checkpoint.save()
    assert await restored(etcd, tmp_path / "new") == {"last-good/a": data[: CHUNK_SIZE + 1]}
    (tmp_path / "old/last-good/a").write_bytes(data)
    await checkpoint.save()
    assert await restored(etcd, tmp_path / "newer") == {}
    assert "too large" in caplog.text


@pytest.mark.parametrize("is_writer", [True, False])
async def test_the_writer_also_saves_at_its_end(tmp_path, autojump_clock, is_writer):
    etcd = FakeEtcd()
    with trio.move_on_after(SAVE_INTERVAL / 2):
        await checkpoint_of(etcd, tmp_path / "old", {"services.json": b"1"}).run(lambda: is_writer)
    assert bool(etcd.items) == is_writer
