"""A replica that restarts on a full disk."""

import errno

import trio

from meshd.disk import files
from tests.control.replicas.nodes import WEB, ReplicaNode
from tests.support.fakes.etcd import FakeEtcd


async def test_it_starts_and_gets_all_bans(nursery, tmp_path, monkeypatch, autojump_clock):
    etcd, write_new = FakeEtcd(), files._write_new

    def write_unless_full(path, *arguments, **options):
        if path.is_relative_to(tmp_path / "full"):
            raise OSError(errno.ENOSPC, "full")
        write_new(path, *arguments, **options)

    other = await ReplicaNode(etcd, tmp_path / "other").start(nursery)
    async with trio.open_nursery() as first_run:
        (await ReplicaNode(etcd, tmp_path / "full").start(first_run)).scope.cancel()
    await other.ban(WEB)
    with monkeypatch.context() as patches:
        patches.setattr(files, "_write_new", write_unless_full)
        restarted = await ReplicaNode(etcd, tmp_path / "full").start(nursery)
        await other.ban(f"{WEB}2")
        await trio.sleep(5)
        assert len(restarted.replica.copy.folder.unwritten_bans()) == 2
    await trio.sleep(5)
    assert len(restarted.bans.all) == len(other.bans.all) == 2
