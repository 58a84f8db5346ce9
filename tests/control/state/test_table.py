"""Damages the file of each row of the table, and checks that all its users do what the row says."""

from __future__ import annotations

import errno
import os
import re
from contextlib import contextmanager, suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from meshd.app.control.acme import GatewayCertificates
from meshd.app.control.backup.state import DirectoryState
from meshd.certs.acme import storage
from meshd.certs.acme.records import CertificateRecord
from meshd.certs.x509.ca_keys import CaMaterial
from meshd.control.ca.bans import IDENTITY, Ban, Bans
from meshd.control.ca.signing.upstream import UpstreamCa
from meshd.control.health.notifications.state import NotificationState
from meshd.control.health.notifications.store import STATE_FILE, NotificationStore
from meshd.control.replicas.agreement import SingleControlPlane
from meshd.control.replicas.checkpoint import NAMES, Checkpoint
from meshd.control.replicas.mirror import Mirror
from meshd.control.replicas.state import NoEncryption, StateFiles, StateStore
from meshd.control.replicas.sync import read_mark
from meshd.control.sources.files import inline
from meshd.control.sources.sidecars.claim_files import ClaimFiles
from meshd.control.staleness.version_file import VersionFile
from meshd.control.state.check import StateCheck
from meshd.control.state.files import UnreadableState
from meshd.control.state.table import KEPT_FILES, STATE_FILES, InBackup, Sharing, Unreadable, find_state_file
from meshd.disk import files
from meshd.errors import ConfigError
from meshd.protocol.messages.rollouts import RolloutRequest
from tests.support.builders.resources import resource
from tests.support.disturbances.plan import listed_files
from tests.support.fakes.etcd import FakeClient, FakeEtcd
from tests.support.features import needs_features
from tests.support.mesh.control_client import root_rotation
from tests.support.mesh.rollouts import RolloutControl

CONTENTS = {"empty": b"", "cut": b'[{"a', "zeros": bytes(50)}
DAMAGES = ("read error", "link", "too large", *CONTENTS)
STOLEN = "spiffe://cluster.local/ns/default/sa/stolen"


def damages_of(row):
    return DAMAGES if row.parse else DAMAGES[:2]


def example_path(state, row):
    """An existing file of a row, or else a name for one."""
    for path in sorted(state.glob(row.pattern)):
        if find_state_file(str(path.relative_to(state))) is row:
            return path
    path = state / re.sub(r"\[(.)[^]]*\]", r"\1", row.pattern).replace("*", "a")
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    return path


@contextmanager
def damaged(path, damage, limit=files.MAX_FILE_SIZE):
    """Yield a function that returns the present name of the damaged file; None if it was overwritten or removed."""
    intact = path.read_bytes() if path.exists() else None
    path.unlink(missing_ok=True)
    if damage == "link":
        path.symlink_to("unmounted/file")
    else:
        files.write(path, CONTENTS.get(damage, intact or b""), flush=False)
    if damage == "too large":
        os.truncate(path, limit + 1)
    # The second name keeps a new file from getting the same inode.
    pin = path.with_name(".pin")
    os.link(path, pin, follow_symlinks=False)
    inode, real_open = pin.lstat().st_ino, Path.open

    def failing_open(self, *args, **options):
        if self == path and self.lstat().st_ino == inode:
            raise OSError(errno.EIO, "Input/output error", str(path))
        return real_open(self, *args, **options)

    def present_name():
        return next((each.name for each in path.parent.iterdir() if each != pin and each.lstat().st_ino == inode), None)

    with pytest.MonkeyPatch.context() as patch:
        if damage == "read error":
            patch.setattr(Path, "open", failing_open)
        yield present_name
    if damage != "read error" or intact is None or present_name() != path.name:
        path.unlink(missing_ok=True)
        if intact is not None:
            files.write(path, intact, flush=False)
    for each in (pin, *path.parent.glob(files.SET_ASIDE_PATTERN)):
        each.unlink()


def rows(state_files):
    return pytest.mark.parametrize("row", state_files, ids=lambda row: row.pattern[:24])


def test_the_table_is_consistent(tmp_path):
    for row in STATE_FILES:
        assert find_state_file(str(example_path(tmp_path, row).relative_to(tmp_path))) is row
        assert {(each.sharing, each.backup) for each in STATE_FILES if each.name == row.name} == {
            (row.sharing, row.backup)
        }
        assert bool(row.loss) == (row in KEPT_FILES), row.pattern
        assert row.name in listed_files(), "add it to docs/reference/state.md"


@rows(KEPT_FILES)
async def test_the_check_names_the_file_as_a_backup_does_and_no_copy_accepts_it(tmp_path, row):
    path, check, etcd = example_path(tmp_path, row), StateCheck(tmp_path), FakeEtcd()
    for damage in damages_of(row):
        if damage == "too large" and row.limit > files.MAX_FILE_SIZE:
            continue
        with damaged(path, damage):
            (line,) = check.lines()
            assert (line.state, str(path) in line.details[0], row.loss in line.hint) == ("error", True, True), damage
            if row.backup is InBackup.RESTORED:
                assert str(path) in str((await DirectoryState(tmp_path, None).read()).problems), damage
            if row.name in NAMES:
                with pytest.raises(UnreadableState):
                    await Checkpoint(tmp_path, FakeClient(etcd), inline, (row.name,)).save()
                assert not etcd.items
    assert check.lines() == []


@rows([row for row in STATE_FILES if row.sharing is Sharing.SHARED and row.unreadable is not Unreadable.UNUSED])
def test_a_replica_spreads_no_damage_and_gets_the_stored_file(tmp_path, row):
    path = example_path(tmp_path, row)
    stored = {str(path.relative_to(tmp_path)): b"stored"}
    for damage in damages_of(row):
        folder = StateFiles(tmp_path)
        folder.take(stored)
        with damaged(path, damage) as present_name:
            assert folder.differences() == {}, damage
            StateFiles(tmp_path).take_all(stored, lambda *_: False)
            assert path.read_bytes() == b"stored", damage
            assert present_name().endswith(".unreadable"), damage


@pytest.mark.parametrize("name", sorted({row.name for row in KEPT_FILES if "/" in row.pattern}))
@pytest.mark.parametrize("replace", [Path.touch, lambda path: path.symlink_to("unmounted")], ids=["file", "link"])
def test_a_directory_that_cannot_be_listed_is_not_empty(tmp_path, name, replace):
    replace(tmp_path / name)
    (line,) = StateCheck(tmp_path).lines()
    assert f"{tmp_path / name} is unreadable" in line.details[0]
    if any(row.name == name and row.sharing is Sharing.SHARED for row in KEPT_FILES):
        with pytest.raises(UnreadableState):
            StateFiles(tmp_path).differences()


@pytest.mark.parametrize("damage", ["read error", "empty"])
async def test_a_mirror_neither_leaves_out_nor_removes_an_unreadable_ban(tmp_path, damage):
    Bans(tmp_path / "bans", lambda: 0.0).add(Ban(IDENTITY, STOLEN, 1.0))
    (path,) = tmp_path.glob("bans/*")
    (tmp_path / "signing-root.pem").touch()
    (files.ensure_directory(tmp_path / "roots") / "a.pem").touch()
    store = StateStore(FakeClient(FakeEtcd()), "", NoEncryption())
    with damaged(path, damage), pytest.raises(ConfigError, match="is unreadable"):
        await Mirror(tmp_path, store, lambda: 0.0).synchronize()
    for _ in range(2):
        await Mirror(tmp_path, store, lambda: 0.0).synchronize()
    before = await store.read_all(store.change_log)
    with damaged(path, damage) as present_name:
        assert await Mirror(tmp_path, store, lambda: 0.0).synchronize()
        assert (await store.read_all(store.change_log), present_name()) == (before, path.name)


# The readers that a mesh in memory does not use.


def load_owners(state):
    GatewayCertificates(SimpleNamespace(stored=tuple), state, None, None, None, None, None).load()


def renew_certificate(state):
    stored = storage.StateFiles(state, "https://ca")
    stored.prepare()
    with suppress(ConfigError):
        stored.read("a.test")
    stored.write(CertificateRecord("a.test"))


def write_notifications(state):
    store = NotificationStore(state / STATE_FILE, SingleControlPlane(), lambda: 0.0)
    trio.run(store.change, lambda _state, _now: NotificationState(rollout_failures=("a",)))


READERS = {
    "notifications/state.json": write_notifications,
    "acme/owners.json": load_owners,
    "acme/*.json": renew_certificate,
    "sites/machine-*": lambda state: ClaimFiles(state / "sites", lambda: 0.0, len, len).load(),
    "upstream-ca.json": lambda state: UpstreamCa(state, "vault", "").keep(CaMaterial("", "")),
    "replica.json": read_mark,
    "store-versions.json": lambda state: VersionFile(state / "store-versions.json").load(),
    "state-versions.json": lambda state: VersionFile(state / "state-versions.json").load(),
}
WITH_A_SOURCE = {"domains/*.json", "clusters/*", "registries/*.json"}
"""``test_saved_copies.py`` and ``test_registry_memory.py`` damage these."""


@rows([row for row in STATE_FILES if row.pattern in READERS])
@pytest.mark.parametrize("damage", ["read error", "cut"])
def test_a_single_reader(tmp_path, row, damage):
    read = READERS[row.pattern]
    if not row.is_required:
        read(tmp_path)
    with damaged(example_path(tmp_path, row), damage) as present_name:
        if row.is_required:
            with pytest.raises((UnreadableState, ConfigError)):
                read(tmp_path)
        else:
            read(tmp_path)
        assert present_name().endswith(".unreadable") != row.is_required


# A whole mesh.


async def protect(mesh):
    """Roll a version back, ban an identity and add a root. Return the check that all this is in force."""
    mesh.service("front")
    await mesh.service("shop", v1="v1", v2="v2")
    await mesh.apply(resource("Rollout", "shop", "{stable: v1}"))
    await mesh.sleep(2)
    await RolloutControl(mesh.control.components).command(RolloutRequest("abort", "shop"), "anna")
    mesh.control.components.authority.bans.add(Ban(IDENTITY, STOLEN, mesh.wall_clock()))
    root_rotation(mesh).prepare()
    await mesh.sleep(6)

    def in_force():
        return [(each.version, each.identity.bundle_pem, each.identity.banned) for each in mesh.proxies]

    expected = in_force()
    assert STOLEN in expected[0][2]

    async def stays_protected(seconds):
        for _ in range(seconds):
            await trio.sleep(1)
            assert in_force() == expected
        assert (await mesh.call("front", "GET http://shop/")).text == "v1"

    return stays_protected


async def reported(mesh):
    response = await mesh.control.components.api_context.health.answer("")
    return " ".join(each for line in response.lines if "state file" in line.text for each in line.details)


def mesh_cases():
    for row in STATE_FILES:
        if row.unreadable is Unreadable.UNUSED or row.pattern in {*READERS, *WITH_A_SOURCE}:
            continue
        for damage in damages_of(row):
            marks = [pytest.mark.slow, pytest.mark.long]
            if damage == "read error" and row.name in ("bans", "rollouts", "services.json"):
                marks = []
            elif damage == ("cut" if row.parse else "read error") and row.unreadable is not Unreadable.SKIP:
                marks = [pytest.mark.slow]
            yield pytest.param(row, damage, marks=marks, id=f"{row.pattern[:24]}-{damage}")


@needs_features("rollouts")
@pytest.mark.fast_sample(1)
@pytest.mark.parametrize(("row", "damage"), list(mesh_cases()))
async def test_a_mesh_stays_protected_and_recovers(mesh, row, damage):
    stays_protected, control = await protect(mesh), mesh.control
    if row not in KEPT_FILES:
        await control.stop()
    path = example_path(control.state, row)
    if row.name == "control-planes":
        # A control plane writes its own report again.
        path = path.with_name("other.json")
    with damaged(path, damage, row.limit) as present_name:
        # A report counts by the time of its file.
        os.utime(path, (mesh.wall_clock(),) * 2, follow_symlinks=False)
        if control.running:
            control.program.reload()
            await stays_protected(3)
            assert str(path) in await reported(mesh)
            await control.kill()
        control.start()
        await stays_protected(9)
        if row.unreadable is Unreadable.STOP:
            assert row.name in str(control.failure)
        else:
            assert (control.components.publisher.mesh is None) == (row.unreadable is Unreadable.WAIT)
            await control.components.ca.published.answer(None)
        # The report of a stopped control plane expires.
        if row.name != "control-planes":
            assert present_name()
            assert (present_name() == path.name) == (row in KEPT_FILES)
            assert not control.running or present_name() in await reported(mesh)
    if not control.running:
        await control.restart()
    await stays_protected(9)
    assert control.components.publisher.mesh is not None
    assert await reported(mesh) == ""
    assert {path.name for path in control.state.glob("[!.]*")} <= {each.name for each in STATE_FILES}
