"""The volume of a single control plane and the shared state stay equal, through an upgrade and a rollback."""

from __future__ import annotations

import errno
import hashlib
import os
import shutil
from unittest.mock import AsyncMock

import pytest
import trio

from meshd.certs.x509.ca_keys import make_root
from meshd.control.audit import AuditLog, unexpired_certificates
from meshd.control.ca.authority import open_authority
from meshd.control.ca.bans import IDENTITY, Ban, Bans
from meshd.control.ca.signing.rotation import rotation_steps
from meshd.control.ca.tokens import TokenStore
from meshd.control.replicas.mirror import Mirror, merge
from meshd.control.replicas.state import StateFiles, StateStore
from meshd.control.state.names import SIGNING_ROOT
from meshd.disk import files
from meshd.errors import ConfigError, IdentityError
from tests.control.replicas.nodes import SEAL, WEB, ReplicaNode
from tests.support.fakes.disk import record_flushes
from tests.support.fakes.etcd import FakeClient, FakeEtcd
from tests.support.mesh.control import WallClock
from tests.support.system.programs import needs_linux

SHOP = "spiffe://cluster.local/ns/default/sa/shop"


@pytest.fixture
def volume(tmp_path):
    return tmp_path / "volume"


def mirror_of(volume, etcd):
    return Mirror(volume, StateStore(FakeClient(etcd), "state/", SEAL), WallClock())


async def synchronize(mirror):
    assert any([await mirror.synchronize() for _ in range(2)])


async def upgraded(volume, etcd, nursery):
    open_authority(volume, "cluster.local", WallClock())
    mirror = mirror_of(volume, etcd)
    await synchronize(mirror)
    return mirror, await ReplicaNode(etcd, volume.parent / "pod").start(nursery)


def issue(audit, serial):
    audit.write("certificate_issued", identity=WEB, serial=serial, node="n", not_after=WallClock()() + 600)


def rotate(state):
    steps = rotation_steps(state, "cluster.local", WallClock())
    steps.prepare()
    steps.activate(force=True)


def key_of(state):
    return (state / "ca/key.pem").read_bytes()


async def test_changes_go_in_both_directions(autojump_clock, volume, nursery):
    mirror, pod = await upgraded(volume, FakeEtcd(), nursery)
    assert pod.key == key_of(volume)
    Bans(volume / "bans", WallClock()).add(Ban(IDENTITY, WEB, WallClock()()))
    audit = AuditLog(volume / "audit.log", WallClock())
    issue(audit, "old")
    audit.close()
    text = await pod.create_token()
    await pod.replica.settle(lambda: (issue(pod.audit, "new"), rotate(pod.state)))
    await synchronize(mirror)
    await pod.assert_banned(WEB)
    await trio.sleep(1)
    await synchronize(mirror)
    assert TokenStore(volume / "tokens", WallClock()).check(text)
    assert pod.key == key_of(volume)
    for state in (volume, pod.state):
        assert sorted(each.serial for each in unexpired_certificates(state / "audit.log", 0)) == ["new", "old"]
    assert not (volume / "replica.json").exists(), "the old release would refuse the directory"


async def test_a_second_upgrade_takes_the_changes_since_the_rollback(autojump_clock, volume, nursery):
    etcd = FakeEtcd()
    mirror, pod = await upgraded(volume, etcd, nursery)
    await pod.ban(WEB)
    await synchronize(mirror)
    rotate(volume)
    shutil.rmtree(volume / "bans")
    Bans(volume / "bans", WallClock()).add(Ban(IDENTITY, SHOP, WallClock()()))
    key = key_of(volume)
    await synchronize(mirror_of(volume, etcd))
    await pod.assert_banned(SHOP)
    pod.bans.check(WEB)
    assert pod.key == key


async def test_no_key_is_lost_when_both_sides_have_a_new_one(autojump_clock, volume, nursery):
    mirror, pod = await upgraded(volume, FakeEtcd(), nursery)
    await pod.replica.settle(lambda: rotate(pod.state))
    rotate(volume)
    key = key_of(volume)
    await synchronize(mirror)
    assert key_of(volume) == pod.key != key
    assert key in [path.read_bytes() for path in (volume / "replaced").iterdir()]


@pytest.mark.parametrize("lost", [("ca",), ("ca", "roots", "bans")])
async def test_a_damaged_volume_takes_nothing_from_the_mesh(autojump_clock, volume, nursery, lost):
    etcd = FakeEtcd()
    mirror, pod = await upgraded(volume, etcd, nursery)
    await pod.ban(WEB)
    await synchronize(mirror)
    key = pod.key
    for name in lost:
        shutil.rmtree(volume / name)
    await synchronize(mirror)
    await pod.assert_banned(WEB)
    assert key_of(volume) == pod.key == key
    with pytest.raises(IdentityError):
        Bans(volume / "bans", WallClock()).check(WEB)


async def test_another_mesh_and_an_empty_volume_are_refused(autojump_clock, volume, nursery):
    etcd = FakeEtcd()
    with pytest.raises(ConfigError, match="has no state"):
        await mirror_of(volume, etcd).synchronize()
    await ReplicaNode(etcd, volume.parent / "pod").start(nursery)
    open_authority(volume, "cluster.local", WallClock())
    key = key_of(volume)
    with pytest.raises(ConfigError, match="different meshes"):
        await mirror_of(volume, etcd).synchronize()
    assert key_of(volume) == key


@pytest.mark.parametrize(
    ("name", "directory", "store", "expected"),
    [
        ("bans/a", b"new", None, b"new"),
        ("bans/a", b"old", None, None),
        ("bans/a", b"new", b"other", b"other"),
        ("operators/a", b"new", None, None),
        ("operators/a", None, b"old", None),
        ("next-ca/key.pem", b"new", b"old", b"old"),
        ("roots/a", b"new", b"new", b"new"),
    ],
)
def test_which_side_wins(name, directory, store, expected):
    local, stored = ({name: each} if each else {} for each in (directory, store))
    changes = merge({name: hashlib.sha256(b"old").hexdigest()}, local, stored | {"next-ca/root.pem": b"new"})
    assert (local | changes.to_directory).get(name) == (stored | changes.to_store).get(name) == expected
    assert changes.replaced == (local if directory == b"new" != expected else {})


@pytest.fixture
async def mirror(volume):
    for name in ("ca/key.pem", "roots/a.pem", "control-planes/a"):
        files.write(files.ensure_directory((volume / name).parent) / name.partition("/")[2], b"1")
    files.write(volume / "ca/key.pem", make_root("a", 1_700_000_000).key_pem.encode())
    found = mirror_of(volume, FakeEtcd())
    assert [await found.synchronize() for _ in range(2)] == [False, True]
    return found


async def test_a_quiet_mirror_exchanges_each_certificate_once(mirror, volume, monkeypatch):
    monkeypatch.setattr(StateFiles, "may_have_changed", lambda _: False)
    lines = [
        b'{"event":"certificate_issued","identity":"a","serial":"1","node":"","not_after":%d.0}\n' % end
        for end in (10**10, 10**11, 10**12, 1)
    ]
    for line, is_local in zip(lines, (True, False, True, False), strict=True):
        await synchronize(mirror)
        if is_local:
            with (volume / "audit.log").open("ab") as log:
                log.write(line)
        else:
            await mirror.store.write_lines([(line, 10**11)])
        await synchronize(mirror)
        assert line in b"".join(text for _, text in await mirror.store.read_log(0))
        assert (line in (volume / "audit.log").read_bytes()) == (line != lines[-1])
    await synchronize(mirror_of(volume, mirror.store.client.etcd))
    assert (volume / "audit.log").read_bytes() == b"".join(lines[:-1])
    assert [text for _, text in await mirror.store.read_log(0)] == lines


@pytest.mark.parametrize("name", ["roots/b.pem", "audit.log"])
async def test_a_round_with_a_conflict_is_not_complete(mirror, volume, monkeypatch, name):
    monkeypatch.setattr(FakeClient, "change", AsyncMock(return_value=None))
    (volume / name).write_bytes(
        b'{"event":"certificate_issued","identity":"a","serial":"1","node":"","not_after":99999999999.0}\n'
    )
    assert not await mirror_of(volume, mirror.store.client.etcd).synchronize()


@needs_linux
async def test_the_volume_remembers_its_mesh_and_is_flushed(mirror, volume, monkeypatch):
    again, other = mirror_of(volume, FakeEtcd()), mirror_of(volume, FakeEtcd())
    await synchronize(again)
    assert again.store.change_log.mesh == mirror.store.change_log.mesh != "None"
    assert set(await again.store.read_all(again.store.change_log)) == {"ca/key.pem", "roots/a.pem"}
    flushed = record_flushes(monkeypatch)
    await again.store.write({"roots/common.txt": b"new"}, b"", 0.0)
    await synchronize(again)
    assert b"new" in flushed
    await other.store.initialize({"roots/b.pem": b"", "roots/common.txt": b"new"}, "other", 1)
    with pytest.raises(ConfigError, match="different meshes"):
        await other.synchronize()


async def test_a_quiet_mirror_notices_an_older_or_empty_store(mirror, volume):
    etcd = mirror.store.client.etcd
    line = b'{"event":"certificate_issued","identity":"a","serial":"1","node":"","not_after":99999999999.0}\n'
    etcd.revision += 100
    await synchronize(mirror)
    etcd.revision -= 100
    await mirror.store.write_lines([(line, 10**11)])
    await synchronize(mirror)
    assert (volume / "audit.log").read_bytes() == line
    etcd.items.clear()
    assert not await mirror.synchronize()
    # The directory of an external CA has no key.
    (volume / "ca/key.pem").rename(volume / SIGNING_ROOT)
    await synchronize(mirror_of(volume, FakeEtcd()))


async def test_unreadable_files_are_compared_when_they_are_readable_again(mirror, volume, monkeypatch):
    read = files.read

    def fail_for_two(path, **options):
        if path.name in ("b.pem", "c.pem"):
            raise OSError(errno.EIO, "input/output error")
        return read(path, **options)

    files.write(volume / "roots/b.pem", b"1")
    mirror = Mirror(volume, mirror.store, WallClock())
    await synchronize(mirror)
    for name in ("b", "c"):
        files.write(volume / f"roots/{name}.pem", b"2")
    for path in (volume, *volume.iterdir()):
        os.utime(path, (1, 1))
    with monkeypatch.context() as patch:
        patch.setattr(files, "read", fail_for_two)
        await synchronize(mirror)
    await synchronize(mirror)
    change_log, _ = await mirror.store.read_change_log()
    stored = await mirror.store.read_all(change_log)
    assert stored["roots/c.pem"] == stored["roots/b.pem"] == b"2"
    assert "control-planes/a" not in stored
