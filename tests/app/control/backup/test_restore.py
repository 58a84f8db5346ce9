"""Backups of directories and settings: damage, concurrent changes, and what a restore may replace."""

from __future__ import annotations

import errno
import gzip
import io
import os
import tarfile
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import attrs
import pytest
import trio

from meshd.app.control.backup import archive
from meshd.app.control.backup.archive import Backup, Permissions, check_ca, pack, unpack
from meshd.app.control.backup.configuration import DirectoryConfiguration
from meshd.app.control.backup.create import Installation, create_backup
from meshd.app.control.backup.directory import read_directory, read_stable
from meshd.app.control.backup.location import LOCATION_FILE, Location, read_location
from meshd.app.control.backup.restore import REPLACEABLE_PARTS, Restore, RestoreOptions
from meshd.app.control.backup.state import DirectoryState, _is_compared
from meshd.app.control.preflight import LOCK_FILE, mark_as_used
from meshd.app.control.replication import run_command
from meshd.config.documents.directory import DirectoryStore
from meshd.config.yaml.loader import Loader
from meshd.errors import ConfigError, MeshdError, StartError
from tests.support.builders.installations import ca_files, install
from tests.support.fakes.disk import disk_full, record_flushes
from tests.support.fakes.etcd import FakeEtcd
from tests.support.fakes.process import memory_dependencies
from tests.support.system.programs import needs_linux

CONTROL_ENV = "etc/meshd/control.env"


def backup_of(installation):
    return unpack(pack(run_command(partial(create_backup, installation))))


def restore(backup, installation, **options):
    """Return the backups of replaced data."""
    kept = []
    options = RestoreOptions(lambda _text: None, kept.append, "old", **options)
    run_command(lambda deps: Restore(backup, installation, options, deps).run())
    return kept


def files_of(installation):
    return read_directory(installation.root, lambda _path: True)


@pytest.fixture
def backup(tmp_path):
    files = {
        "etc/meshd/store/policy.yaml": b"closed",
        CONTROL_ENV: b"A=1\n",
        "etc/meshd/sidecar-shop.env": b"B=1\n",
        "etc/meshd/certs/shop.key": b"key",
        "etc/systemd/system/meshd-control.service.d/own.conf": b"unit",
        "etc/systemd/system/other.service": b"other",
        "var/control/audit.log": b"one\ntwo\nincompl",
        "var/control/history/store.json": b"{}",
        **{f"var/control/{name}": b"{}" for name in ("replica.json", "control-planes/a", "handing/a", "in-use.lock")},
    }
    installation = install(tmp_path / "old", "own", files)
    (installation.root / "etc/meshd/certs").chmod(0o750)
    (installation.root / "etc/meshd/certs/shop.key").chmod(0o640)
    return backup_of(installation)


def test_a_new_installation_gets_everything_without_a_flag(tmp_path, backup):
    new = install(tmp_path / "new", files={CONTROL_ENV: b"# A=2\n", "var/control/audit.log": b"no CA\n"})
    before = files_of(new)
    restore(backup, new, dry_run=True)
    assert files_of(new) == before
    assert restore(backup, new) == []
    assert attrs.evolve(backup_of(new), time=backup.time, location=backup.location) == backup
    assert backup.permissions["etc/meshd/certs/shop.key"].mode == 0o640
    assert backup.state == {**ca_files("own"), "audit.log": b"one\ntwo\n", "history/store.json": b"{}"}
    assert len(backup.settings) == 4
    assert read_location(new.state) == new.location
    assert not any(path.stat().st_mode & 0o077 for path in (new.state, *new.state.rglob("*")))


def test_settings_with_secrets_are_closed_to_other_users(tmp_path):
    files = {
        CONTROL_ENV: b"VAULT_TOKEN=hvs.abcdefgh\n",
        "etc/meshd/gateway/site.yaml": b"{kind: Secret, stringData: {a: b}}",
        "etc/meshd/gateway.env": b"# VAULT_TOKEN=example\nMESHD_GATEWAY_ACME=you@example.com\n",
    }
    old, new = install(tmp_path / "old", "own", files), install(tmp_path / "new", files={})
    for name in files:
        (old.root / name).chmod(0o644)
    restore(backup_of(old), new)
    assert [(new.root / name).stat().st_mode & 0o777 for name in files] == [0o600, 0o600, 0o644]


def test_the_settings_of_proxies_can_stay_out(tmp_path, backup):
    new = install(tmp_path / "new", files={"etc/meshd/sidecar-shop.env": b"B=2\n"})
    restore(backup, new, proxies=False)
    assert files_of(new)["etc/meshd/sidecar-shop.env"] == b"B=2\n"
    assert CONTROL_ENV in files_of(new)


@pytest.mark.parametrize(
    ("part", "ca", "files"),
    [
        ("state", "other", {}),
        ("state", "", {"var/control/bans/stolen.json": b"{}"}),
        ("state", "", {"var/control/signing-root.pem": b"of an external CA"}),
        ("configuration", "", {"etc/meshd/store/policy.yaml": b"open"}),
        ("configuration", "", {"etc/meshd/store/later.yaml": b"later"}),
        ("settings", "", {"etc/meshd/certs/shop.key": b"other"}),
        ("settings", "", {CONTROL_ENV: b"A=2\n"}),
    ],
)
def test_other_data_is_replaced_only_on_request_and_after_a_backup(tmp_path, backup, part, ca, files):
    used = install(tmp_path / "used", ca, files)
    before = files_of(used)
    with pytest.raises(StartError, match=f"With --replace {part},"):
        restore(backup, used, replace={"state", "configuration", "settings"} - {part})
    assert restore(backup, used, replace={part}, dry_run=True) == []
    assert files_of(used) == before
    (kept,) = restore(backup, used, replace={part})
    after = backup_of(used)
    assert (after.state, after.store, after.settings) == (backup.state, backup.store, backup.settings)
    assert sorted([*kept.state.values(), *kept.store.values(), *kept.settings.values()]) == sorted(before.values())
    assert kept.settings.keys() <= kept.permissions.keys()


def test_a_later_state_of_the_same_mesh_keeps_its_bans(tmp_path, backup):
    used = install(tmp_path / "used", "own", {"var/control/bans/later.json": b"{}"})
    restore(backup, used)
    assert (used.state / "bans/later.json").exists()
    restore(backup, used, replace={"state"})
    assert not (used.state / "bans").exists()
    assert (used.root / "var/control.old/bans/later.json").exists()


@pytest.mark.parametrize("lock", ["etc/meshd/store", f"var/control/{LOCK_FILE}"])
@pytest.mark.parametrize("replace", [(), ("state", "configuration")])
def test_nothing_changes_below_a_running_control_plane(tmp_path, backup, lock, replace):
    files = {"etc/meshd/store/later.yaml" if replace else "var/control/audit.log": b""}
    used = install(tmp_path / "used", "other" if replace else "", files)
    with mark_as_used({used.root: used.root / lock}):
        before = files_of(used)
        with pytest.raises(StartError, match="stop it first"):
            restore(backup, used, replace=replace)
    assert files_of(used) == before


def test_a_backup_writes_only_files_of_meshd(tmp_path, backup):
    name = "etc/cron.d/job"
    with pytest.raises(StartError, match="not a file of meshd"):
        restore(
            attrs.evolve(backup, settings={name: b""}, permissions={name: Permissions("root", "root", 0o644)}),
            install(tmp_path / "new"),
        )
    with pytest.raises(StartError, match="not a file of meshd"):
        restore(attrs.evolve(backup, permissions={}), install(tmp_path / "other"))
    for path in ("../outside.yaml", "/outside.yaml"):
        with pytest.raises(ConfigError, match="not a relative path"):
            unpack(pack(attrs.evolve(backup, store={path: b""})))


def test_each_damage_is_found():
    data = pack(Backup(0, "1", store={"policy.yaml": b"closed"}))
    for size in range(len(data)):
        with pytest.raises(ConfigError):
            unpack(data[:size])
    with pytest.raises(ConfigError, match="was changed"):
        unpack(gzip.compress(gzip.decompress(data).replace(b"closed", b"opened")))
    with pytest.raises(ConfigError, match="newer format"):
        unpack(gzip.compress(gzip.decompress(data).replace(b'"format": 1', b'"format": 3')))
    with pytest.raises(ConfigError, match="not the key"):
        check_ca(Backup(0, "1", state=ca_files("own") | {"ca/key.pem": ca_files("other")["ca/key.pem"]}))
    for name in ("ca/key.pem", "ca/root.pem"):
        with pytest.raises(ConfigError, match="the CA is damaged"):
            check_ca(Backup(0, "1", state={name: ca_files("own")[name]}))
    output = io.BytesIO()
    tarfile.open(fileobj=output, mode="w:gz").close()
    with pytest.raises(ConfigError, match="unpack it with tar"):
        unpack(output.getvalue())


async def test_a_change_during_the_backup_is_in_it_completely(autojump_clock):
    reads = iter(
        [{"a": b"1", "b": b"2"}, None, {"a": b"1", "b": b"2"}, {"a": b"2"}, {"a": b"3"}, {"a": b"3", "b": b""}]
    )

    async def read():
        return next(reads, None)

    assert await read_stable(read, "the store", lambda name: name == "a") == {"a": b"3", "b": b""}
    with pytest.raises(ConfigError, match="unfinished change"):
        await read_stable(read, "the store")


def test_the_store_has_the_files_that_a_control_plane_reads(tmp_path):
    names = ("team/policy.yaml", "notes.txt", ".git/a.yaml", "state/bans/a.json")
    installation = install(tmp_path, files={f"etc/meshd/store/{name}": b"" for name in names})
    store = installation.location.store
    (store / "loop").symlink_to(store)
    assert set(backup_of(attrs.evolve(installation, state=store / "state")).store) == {"team/policy.yaml"}


def put_each_kind(directory, outside):
    """Create each kind of file. Return the contents that a control plane reads."""
    (outside / "team").mkdir(parents=True)
    for name in ("soft", "hard", "team/inner.yaml"):
        (outside / name).write_text(name)
    (outside / "chain").symlink_to("soft")
    (outside / "team/link.yaml").symlink_to("../soft")
    # Kubernetes mounts a ConfigMap in this way.
    (directory / "..2026").mkdir(parents=True)
    (directory / "..2026/mounted.yaml").write_text("mounted")
    (directory / "..data").symlink_to("..2026")
    (directory / "mounted.yaml").symlink_to("..data/mounted.yaml")
    (directory / "empty.yaml").touch()
    (directory / "ü b.JSON").write_text("1")
    (directory / "soft.yaml").symlink_to(outside / "soft")
    (directory / "chain.yml").symlink_to(os.path.relpath(outside / "chain", directory))
    (directory / "hard.yaml").hardlink_to(outside / "hard")
    (directory / "linked").symlink_to(outside / "team")
    (directory / "dangling.yaml").symlink_to("missing")
    (directory / "parent").symlink_to(".")
    os.mkfifo(directory / "pipe.yaml")
    return {
        **dict.fromkeys(("soft.yaml", "chain.yml", "linked/link.yaml"), b"soft"),
        "mounted.yaml": b"mounted",
        "empty.yaml": b"",
        "ü b.JSON": b"1",
        "hard.yaml": b"hard",
        "linked/inner.yaml": b"team/inner.yaml",
    }


@pytest.mark.parametrize("below", ["", "team/deep/"])
@pytest.mark.parametrize(
    ("part", "place"), [("store", "etc/meshd/store"), ("state", "var/control"), ("settings", "etc/meshd/certs")]
)
def test_each_kind_of_file_is_restored(tmp_path, part, place, below):
    old, new = install(tmp_path / "old", "own"), install(tmp_path / "new")
    expected = put_each_kind(old.root / place / below, tmp_path / "outside")
    if part == "store":
        read = DirectoryStore([old.location.store], Loader(), wall_clock=lambda: 2e9).read()
        with_text = {str(old.root / place / below / name) for name, data in expected.items() if data}
        assert {each.file for each in read.entries} == with_text
    restore(backup_of(old), new)
    restored = read_directory(new.root / place / below, lambda _path: True)
    assert {name: data for name, data in restored.items() if name not in {*ca_files("own"), LOCATION_FILE}} == expected


@pytest.mark.parametrize(
    ("files", "name", "problem"),
    [
        ({"var/control/change.json": b"[]"}, "store", "no saved copy"),
        ({"var/control/ca/key.pem": b""}, "state/ca", "the CA is damaged"),
    ],
)
async def test_a_backup_of_incomplete_data_says_so(autojump_clock, tmp_path, files, name, problem):
    data = pack(await create_backup(install(tmp_path, "own", files), memory_dependencies()))
    assert problem in unpack(data).missing[name]
    assert b'"format": 2' in gzip.decompress(data), "an earlier release must not restore it"


def test_a_directory_that_has_never_existed_is_a_wrong_flag(tmp_path):
    with pytest.raises(StartError, match="no such directory"):
        backup_of(attrs.evolve(install(tmp_path, "own"), location=Location(tmp_path / "missing")))


def test_no_ca_is_restored_without_its_policies_by_accident(tmp_path):
    backup = attrs.evolve(backup_of(install(tmp_path / "old", "own")), missing={"store": "etcd is down"})
    new = install(tmp_path / "new")
    with pytest.raises(StartError, match=r"etcd is down.*--keep-configuration"):
        restore(backup, new)
    assert not new.state.exists()
    restore(backup, new, keep_configuration=True)
    assert (new.state / "ca/key.pem").exists()


@pytest.mark.parametrize(("name", "placeholder"), [(f"bans/{'a' * 32}.json", True), ("bans", True), ("notes", False)])
def test_a_ban_that_could_not_be_read_does_not_end_with_a_restore(tmp_path, name, placeholder):
    old, new = install(tmp_path / "old", "own"), install(tmp_path / "new")
    (old.state / name).parent.mkdir(exist_ok=True)
    (old.state / name).symlink_to(Path(name).name)
    backup = backup_of(old)
    assert list(backup.missing) == [f"state/{name}"]
    restore(backup, new)
    assert (f"state/{name}" in backup_of(new).missing) == placeholder


def test_a_restore_removes_no_file_that_the_backup_could_not_read(tmp_path):
    installation = install(tmp_path, "own", {"etc/meshd/store/private/a.yaml": b"#", "etc/meshd/store/b.yaml": b"#"})
    backup = attrs.evolve(backup_of(installation), store={}, unapplied={"c.yaml": b"["}, unreadable={"private": "no"})
    restore(backup, installation, replace=["configuration"])
    assert backup_of(installation).store == {"private/a.yaml": b"#"}


@pytest.mark.parametrize("module", ["archive", "create", "directory"])
def test_the_size_has_a_limit(tmp_path, monkeypatch, module):
    monkeypatch.setattr(f"meshd.app.control.backup.{module}.MAX_BACKUP_SIZE", 1000)
    with pytest.raises((ConfigError, StartError), match="larger than"):
        backup_of(install(tmp_path, "own"))


@pytest.mark.parametrize("has_etcd", [False, True])
def test_a_backup_with_only_settings(tmp_path, monkeypatch, has_etcd):
    monkeypatch.setattr(os, "environ", {})
    files = {CONTROL_ENV: b"KUBECONFIG=a\nPATH=b", "etc/meshd/agent.env": b"# A=1", "etc/meshd/gateway.env": b""}
    backup = backup_of(attrs.evolve(install(tmp_path / "old", files=files), location=None))
    used = install(tmp_path / "used", "other", {CONTROL_ENV: b"A=2", "etc/meshd/agent.env": b"A=2"})
    used = attrs.evolve(used, location=Location(FakeEtcd().install(monkeypatch)) if has_etcd else None)
    with pytest.raises(StartError, match=r"control.env\. With --replace settings,"):
        restore(backup, used)
    assert files_of(used)[CONTROL_ENV] == b"A=2"
    (used.root / CONTROL_ENV).unlink()
    before = files_of(used)
    restore(backup, used)
    assert (files_of(used), os.environ) == (files | before, {"KUBECONFIG": "a"})


@pytest.mark.parametrize(
    "obstacle",
    [(os, "access", lambda *_, effective_ids=False: not effective_ids), (trio.Path, "is_mount", AsyncMock())],
)
def test_a_place_that_cannot_be_written_is_found_before_the_first_change(tmp_path, monkeypatch, backup, obstacle):
    new = install(tmp_path / "new")
    monkeypatch.setattr(*obstacle)
    with pytest.raises(StartError, match=r"cannot be written|mount point"):
        restore(backup, new)
    assert not files_of(new)


@needs_linux
def test_the_state_appears_at_once_and_on_disk(tmp_path, monkeypatch, backup):
    new, flushed = Installation(tmp_path / "a/b/state", Location(tmp_path / "c/store")), record_flushes(monkeypatch)
    with pytest.raises(StartError):
        restore(attrs.evolve(backup, state=backup.state | {"ca/key.pem/a": b""}), new)
    assert not any(new.state.parent.iterdir())
    new.state.mkdir()
    restore(backup, new)
    assert (backup.state["ca/key.pem"] in flushed, flushed[-1]) == (True, {"state"})


def test_root_uses_the_state_and_the_store_only_as_their_owner(tmp_path, backup):
    seen = []

    @contextmanager
    def as_service():
        seen.append(set(files_of(new)))
        yield
        seen.append(set(files_of(new)))

    new = attrs.evolve(install(tmp_path / "new"), as_service=as_service)
    restore(backup, new)
    backup_of(new)
    assert seen == [set(), set(), set(backup.settings), *[set(files_of(new))] * 3]


def test_the_settings_get_their_owners_before_etcd_needs_them(tmp_path, monkeypatch, backup):
    etcd, chown = FakeEtcd(away=True), Mock()
    monkeypatch.setattr("meshd.app.control.backup.settings.chown", chown)
    new = attrs.evolve(install(tmp_path / "new"), location=Location(etcd.install(monkeypatch)))
    with pytest.raises(StartError, match="etcd"):
        restore(backup, new)
    assert files_of(new) == {}, "the failed restore is reverted"
    assert [each.kwargs for each in chown.call_args_list[-2:]] == [{"user": os.geteuid()}, {"group": os.getegid()}]


def test_a_manifest_may_have_fields_of_a_later_release(backup):
    with tarfile.open(fileobj=io.BytesIO(pack(backup))) as members:
        manifest = members.extractfile(archive.MANIFEST).read()
    assert archive._read_manifest(b'{"later": 1,' + manifest[1:]) == archive._read_manifest(manifest)
    with pytest.raises(ConfigError, match="is damaged"):
        archive._read_manifest(b"[]")


def test_a_state_that_cannot_be_written_leaves_the_configuration_as_it_was(backup, tmp_path, monkeypatch):
    installation = install(tmp_path / "new", "other", {"etc/meshd/store/mine.yaml": b"mine"})
    before, rename = files_of(installation), os.rename
    monkeypatch.setattr(os, "rename", lambda old, new: disk_full() if ".restore-" in str(old) else rename(old, new))
    with pytest.raises((StartError, OSError, ExceptionGroup)):
        restore(attrs.evolve(backup, settings={}), installation, replace=("state", "configuration"))
    assert files_of(installation) == before


def test_the_deleted_state_of_a_running_control_plane_is_not_restored(backup, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
    installation = install(tmp_path / "new", files={"etc/meshd/store/policy.yaml": b"closed"})
    with mark_as_used({tmp_path: installation.location.store}), pytest.raises(StartError, match="stop it first"):
        restore(backup, installation)


@pytest.mark.parametrize("printed_lines", range(4))
def test_a_closed_output_does_not_interrupt_a_restore(backup, tmp_path, printed_lines):
    new = install(tmp_path / "new")
    report = Mock(side_effect=[None] * printed_lines + [BrokenPipeError] * 9)
    run_command(lambda deps: Restore(backup, new, RestoreOptions(report, Mock(), "old"), deps).run())
    assert attrs.evolve(backup_of(new), time=backup.time, location=backup.location) == backup


SAVED = {"store/a.yaml": b"saved", "store/same.yaml": b"same", "store/team/b.yaml": b"b", "key.pem": b"key"}
# Bytes are the content of a file, and a text is the target of a link. The second value is part of the output.
ACCEPTED_LINKS = {
    "file": ({"store/a.yaml": "../../v2", "../v2": b"new"}, "etc/v2"),
    "chain": ({"store/a.yaml": "../../now", "../now": "v2", "../v2": b"new"}, "etc/v2"),
    "dangling": ({"store/a.yaml": "../../v2"}, "etc/v2"),
    "directory": ({"store/team": "../../team", "../team/notes": b""}, "etc/team/b.yaml"),
    "dangling directory": ({"store/team": "../../team"}, "etc/team/b.yaml"),
    "extra": ({"store/c.yaml": "../../v2", "../v2": b"new", "store/d.yaml": b"private"}, "5 changed files"),
    "setting": ({"key.pem": "../v2", "../v2": b"new"}, "link to ../v2"),
    "dangling setting": ({"key.pem": "../v2"}, "link to ../v2"),
}
REFUSED_LINKS = {
    "link to a changed file": ({"store/same.yaml": "a.yaml", "store/a.yaml": b"same"}, "same.yaml"),
    "link to an unchanged file": ({"store/a.yaml": "same.yaml", "store/same.yaml": b"same"}, "same.yaml"),
    "link to a deleted file": ({"store/same.yaml": "c.yaml", "store/c.yaml": b"same"}, "same.yaml"),
    "link to a new file": ({"store/c.yaml": "a.yaml"}, "c.yaml"),
    "link to a new directory": ({"store/other": "team"}, "remove the link other"),
    "link to itself": ({"store/a.yaml": "a.yaml"}, "a.yaml.* remove the link"),
    "links to each other": ({"store/c.yaml": "d.yaml", "store/d.yaml": "c.yaml"}, "c.yaml.* remove the link"),
    "deletion outside": ({"store/team": "../../team", "../team/c.yaml": b""}, "outside the store"),
}


@pytest.fixture(scope="module")
def saved(tmp_path_factory):
    files = {f"etc/meshd/{name}": data for name, data in SAVED.items()}
    return backup_of(install(tmp_path_factory.mktemp("old"), "own", files))


def install_layout(root, layout):
    installation = install(root)
    for name, content in layout.items():
        path = root / "etc/meshd" / name
        path.parent.mkdir(exist_ok=True)
        if isinstance(content, str):
            path.symlink_to(content)
        else:
            path.write_bytes(content)
            path.chmod(0o640)
    return installation


def tree(root):
    paths = (each for each in root.rglob("*") if each.is_symlink() or each.is_file())
    return {each: each.readlink() if each.is_symlink() else (each.read_bytes(), each.stat().st_mode) for each in paths}


@pytest.mark.parametrize("dry_run", [False, True])
@pytest.mark.parametrize(("layout", "text"), ACCEPTED_LINKS.values(), ids=ACCEPTED_LINKS)
def test_the_output_names_the_targets_of_links(tmp_path, saved, layout, text, dry_run):
    installation, lines = install_layout(tmp_path, layout), []
    before = tree(tmp_path)
    options = RestoreOptions(lines.append, lambda _: None, "old", REPLACEABLE_PARTS, dry_run=dry_run)
    run_command(lambda deps: Restore(saved, installation, options, deps).run())
    assert text in "\n".join(lines)
    assert tree(tmp_path) == before if dry_run else backup_of(installation).store == saved.store
    assert not list(tmp_path.rglob(".*"))


@pytest.mark.parametrize("name", [*ACCEPTED_LINKS, *REFUSED_LINKS])
def test_a_failure_or_refusal_keeps_links_and_their_targets(tmp_path, monkeypatch, saved, name):
    layout, text = REFUSED_LINKS.get(name) or (ACCEPTED_LINKS[name][0], "no space")
    installation = install_layout(tmp_path, layout)
    before = tree(tmp_path)
    monkeypatch.setattr(DirectoryState, "write", AsyncMock(side_effect=ConfigError("no space")))
    with pytest.raises(MeshdError, match=text):
        restore(saved, installation, replace=REPLACEABLE_PARTS)
    assert tree(tmp_path) == before


@pytest.mark.parametrize("name", ["policy.yaml", "renamed.yaml"])
@pytest.mark.parametrize("is_read_only", [False, True])
def test_a_newer_configuration_can_stay(tmp_path, backup, monkeypatch, name, is_read_only):
    monkeypatch.setattr(DirectoryConfiguration, "is_read_only", is_read_only)
    new = install(tmp_path / "new", files={f"etc/meshd/store/{name}": b"newer"})
    restore(backup, new, keep_configuration=not is_read_only)
    after = backup_of(new)
    assert (after.state, after.store) == (backup.state, {name: b"newer"})


def test_an_empty_read_only_store_gets_no_ca(tmp_path, backup, monkeypatch):
    monkeypatch.setattr(DirectoryConfiguration, "is_read_only", True)
    new = install(tmp_path / "new")
    with pytest.raises(StartError, match="none of the backup's policies"):
        restore(backup, new)
    assert not files_of(new)


def test_a_failure_puts_a_replaced_setting_back(tmp_path, monkeypatch, saved):
    installation = install_layout(tmp_path, {"key.pem": b"present"})
    before = tree(tmp_path)
    monkeypatch.setattr(DirectoryState, "write", AsyncMock(side_effect=ConfigError("no space")))
    with pytest.raises(MeshdError, match="no space"):
        restore(saved, installation, replace=REPLACEABLE_PARTS)
    assert tree(tmp_path) == before


def test_only_the_top_level_of_the_state_has_files_that_are_left_out(tmp_path):
    installation = install(tmp_path, "own", {"var/control/history/replica.json": b"{}"})
    assert "history/replica.json" in backup_of(installation).state


def test_a_corrupt_file_of_the_state_is_saved_and_named(tmp_path):
    name = f"bans/{'a' * 32}.json"
    backup = backup_of(install(tmp_path, "own", {f"var/control/{name}": b"{"}))
    assert (backup.state[name], list(backup.missing)) == (b"{", [f"state/{name}"])


def test_the_last_recorded_call_needs_no_line_break(tmp_path):
    files = {"var/control/calls.jsonl": b"{}\n{}", "var/control/quotas.jsonl": b"{}\n{"}
    state = backup_of(install(tmp_path, "own", files)).state
    assert (state["calls.jsonl"], state["quotas.jsonl"]) == (b"{}\n{}", b"{}\n")


def test_which_files_must_not_change_during_a_backup():
    names = ["signing-root.pem", "ca/key.pem", "in-use/a", "audit.log"]
    assert list(filter(_is_compared, names)) == names[:2]


@pytest.mark.parametrize(("state", "is_used"), [("var/control", True), ("other", False), ("", True)])
def test_a_control_plane_without_a_lock_file_is_known_by_its_state_or_its_store(tmp_path, monkeypatch, state, is_used):
    installation = install(tmp_path, "own")
    running = SimpleNamespace(state=state and str(tmp_path / state))
    monkeypatch.setattr("meshd.control.discovery.find_running", lambda _: running)
    found = SimpleNamespace(directory=installation.state, location=installation.location)
    with mark_as_used({tmp_path: installation.location.store}):
        assert DirectoryState._is_used_without_lock(found) == is_used
        (installation.state / LOCK_FILE).touch()
        assert DirectoryState._is_used_without_lock(found) == (state == "var/control")


def test_a_read_only_store_cannot_be_replaced(tmp_path, monkeypatch, saved):
    monkeypatch.setattr(DirectoryConfiguration, "is_read_only", True)
    with pytest.raises(MeshdError, match="read-only"):
        restore(saved, install_layout(tmp_path, {"store/a.yaml": b"new"}), replace=REPLACEABLE_PARTS)


def test_a_store_that_another_control_plane_uses_is_not_restored(tmp_path, saved):
    installation = install(tmp_path, "own", {f"var/control/{LOCK_FILE}": b""})
    with mark_as_used({tmp_path: installation.location.store}), pytest.raises(StartError, match="stop it first"):
        restore(saved, installation)


def test_an_equal_setting_is_no_conflict_and_needs_no_backup(tmp_path, saved):
    installation = install_layout(tmp_path, {"key.pem": SAVED["key.pem"]})
    installation.location.store.rmdir()
    assert restore(saved, installation) == []


@pytest.mark.parametrize(("in_etcd", "layout"), [(False, {"store/a.yaml": b"other"}), (True, {"key.pem": b"other"})])
def test_no_setting_is_written_before_a_conflict_is_known(tmp_path, monkeypatch, saved, in_etcd, layout):
    installation = install_layout(tmp_path, layout)
    if in_etcd:
        installation = attrs.evolve(installation, location=Location(FakeEtcd().install(monkeypatch)))
    monkeypatch.setattr("meshd.app.control.backup.restore.write_settings", write := Mock())
    with pytest.raises(StartError, match="nothing was restored"):
        restore(saved, installation)
    write.assert_not_called()


def test_an_unreadable_directory_is_not_reported_as_a_loop(tmp_path, monkeypatch):
    monkeypatch.setattr(Path, "iterdir", Mock(side_effect=OSError(errno.EIO, "input/output error")))
    with pytest.raises((OSError, MeshdError), match="input/output"):
        read_directory(tmp_path, lambda _path: True)


APPLIED = "applied/default/policy.yaml"


def install_with_applied(root, ca="", files=()):
    installation = install(root, ca, files)
    if (root / "var/applied").exists():
        (root / "var/applied").chmod(0o700)
    return attrs.evolve(installation, location=attrs.evolve(installation.location, applied=root / "var/applied"))


@pytest.fixture
def backup_of_both(tmp_path):
    files = {"etc/meshd/store/a.yaml": b"a", f"etc/meshd/store/{APPLIED}": b"copied", f"var/{APPLIED}": b"closed"}
    return backup_of(install_with_applied(tmp_path / "old", "own", files))


@pytest.mark.parametrize("has_applied", [False, True])
def test_a_backup_of_both_directories_fits_any_store(tmp_path, backup_of_both, has_applied):
    assert backup_of_both.store == {"a.yaml": b"a", f"mesh/{APPLIED}": b"copied", APPLIED: b"closed"}
    new = (install_with_applied if has_applied else install)(tmp_path / "new")
    restore(backup_of_both, new)
    assert backup_of(new).store == backup_of_both.store
    assert (new.root / ("var" if has_applied else "etc/meshd/store") / APPLIED).read_bytes() == b"closed"


@pytest.mark.parametrize("keeps", [False, True])
def test_what_commands_wrote_returns_beside_newer_files(tmp_path, backup_of_both, monkeypatch, keeps):
    monkeypatch.setattr(DirectoryConfiguration, "is_read_only", True)
    new = install_with_applied(tmp_path / "new", files={"etc/meshd/store/a.yaml": b"newer"})
    restore(backup_of_both, new, keep_configuration=keeps)
    assert backup_of(new).store == {"a.yaml": b"newer", APPLIED: b"closed"}

    (new.root / "var" / APPLIED).write_bytes(b"later")
    restore(backup_of_both, new, keep_configuration=True)
    with pytest.raises(StartError, match="var/applied has different content"):
        restore(backup_of_both, new)
    (kept,) = restore(backup_of_both, new, replace=["configuration"])
    assert (kept.store[APPLIED], backup_of(new).store) == (b"later", {"a.yaml": b"newer", APPLIED: b"closed"})


def test_what_commands_wrote_does_not_replace_the_files(tmp_path, backup_of_both, monkeypatch):
    monkeypatch.setattr(DirectoryConfiguration, "is_read_only", True)
    with pytest.raises(StartError, match=r"none of the backup's policies.*--exclude=store/applied"):
        restore(backup_of_both, install_with_applied(tmp_path / "new", files={f"var/{APPLIED}": b"closed"}))
