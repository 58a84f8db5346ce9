"""What a control plane is given to share its state by an etcd."""

from __future__ import annotations

import time
from contextlib import closing
from pathlib import Path

import pytest

from meshd.app.control.peers import open_etcd_roster
from meshd.app.control.replication import initialize_shared_state, load_state, read_key, save_state
from meshd.app.control.settings import ControlSettings
from meshd.app.control.store_url import etcd_of
from meshd.control.ca.authority import open_authority
from meshd.control.peers.table import Peer
from meshd.errors import ConfigError, StartError
from tests.support.fakes.etcd import FakeEtcd
from tests.support.fakes.process import memory_dependencies

KEY = "PlkjQ1tXoB6uXgKF8mXn0m2hQ8b3n3Y8o8e0uJ1m3bE="


@pytest.mark.parametrize("saved", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_key_however_it_was_saved(tmp_path: Path, saved: str) -> None:
    file = tmp_path / "state.key"
    file.write_bytes(f"{KEY}\r\n".encode(saved))
    assert len(read_key(file).keys) == 1


@pytest.mark.parametrize("content", [b"", b"secret\n", b"\xff" * 32])
def test_what_is_no_key(tmp_path: Path, content: bytes) -> None:
    file = tmp_path / "state.key"
    file.write_bytes(content)
    with pytest.raises(ConfigError, match=r"--state-key .*state\.key: .*create a key with: head -c 32"):
        read_key(file)


def test_a_state_moves_only_to_an_empty_place(tmp_path, monkeypatch):
    place = FakeEtcd().install(monkeypatch), tmp_path / "key"
    place[1].write_text(KEY)
    with pytest.raises(StartError, match="is not the state directory"):
        load_state(tmp_path / "one", *place)
    root, _ = (open_authority(tmp_path / name, "cluster.local", time.time).root for name in ("one", "other"))
    load_state(tmp_path / "one", *place)
    for command, error in ((load_state, "already has a state"), (save_state, "is not empty")):
        with pytest.raises(StartError, match=error):
            command(tmp_path / "other", *place)
    save_state(tmp_path / "new", *place)
    assert open_authority(tmp_path / "new", "cluster.local", time.time).root == root


async def test_a_copy_has_one_process_and_a_lost_state_gets_no_new_ca(tmp_path, monkeypatch, autojump_clock):
    etcd, deps = FakeEtcd(), memory_dependencies()
    settings = ControlSettings(store=etcd.install(monkeypatch), state_key=tmp_path / "key")
    settings.state_key.write_text(KEY)
    with (
        closing(await initialize_shared_state(settings, tmp_path / "one", deps, None)),
        pytest.raises(ConfigError, match="another running"),
    ):
        await initialize_shared_state(settings, tmp_path / "one", deps, None)
    assert [b"PRIVATE" in item.value for key, item in etcd.items.items() if key.endswith("ca/key.pem")] == [False]
    etcd.items.clear()
    await open_etcd_roster(etcd_of(settings.store), deps).renew(Peer("a", roots=("0123",)))
    with pytest.raises(ConfigError, match="CA of the mesh is missing"):
        await initialize_shared_state(settings, tmp_path / "new", deps, None)
