"""What `meshd backup` may replace, and which access `meshd restore` gives back."""

import inspect
import io
import os
import shutil
import time
from contextlib import suppress
from unittest.mock import Mock

import pytest
import typer

from meshd.app.control.backup.archive import Backup, lost_root, pack, root_ids
from meshd.app.control.backup.create import Installation
from meshd.app.control.backup.rollback import prepare_state, warnings
from meshd.cli import backup as commands
from meshd.control.api.operator.credentials import OperatorStore, Role
from meshd.control.ca.authority import open_authority
from meshd.control.ca.bans import NODE, Ban, Bans
from meshd.control.ca.signing.rotation import rotation_steps
from meshd.control.ca.tokens import TokenStore
from meshd.errors import ConfigError, IdentityError, StartError

NOW = time.time()


def clock():
    return NOW


class Machine:
    def __init__(self, home):
        self.state, self.file = home / "state", home / "backup.tar.gz"
        self.place = {"store": home / "mesh", "state": self.state, "state_key": None, "state_secret": None}
        self.place["store"].mkdir()
        self.root = self.start()

    def start(self, abandoned=""):
        return open_authority(self.state, "cluster.local", clock, abandoned=abandoned).root

    def rotate(self):
        steps = rotation_steps(self.state, "cluster.local", clock)
        steps.prepare()
        steps.activate(force=True)
        steps.forget(force=True)

    def backup(self, abandon_root=""):
        default = inspect.signature(commands.backup).parameters["verify"].default
        commands.backup(file=str(self.file), **self.place, verify=default, abandon_root=abandon_root)

    def restore(self, **flags):
        flags = (
            dict.fromkeys(("no_proxies", "keep_tokens", "keep_configuration", "dry_run"), False)
            | {"replace": None}
            | flags
        )
        commands.restore(file=str(self.file), **self.place, **flags)


@pytest.fixture
def machine(tmp_path):
    return Machine(tmp_path)


@pytest.mark.parametrize("lost", ["", "ca"])
def test_the_backup_of_a_lost_ca_stays_until_its_root_is_named(machine, lost):
    machine.backup()
    saved = machine.file.read_bytes()
    shutil.rmtree(machine.state / lost)
    new_root = machine.start(abandoned=machine.root)
    for named in ("", new_root):
        with pytest.raises(StartError, match=f"another CA .root {machine.root}"):
            machine.backup(abandon_root=named)
    assert machine.file.read_bytes() == saved
    machine.backup(abandon_root=machine.root)
    assert machine.file.read_bytes() != saved
    # A script may keep the flag.
    machine.backup(abandon_root=machine.root)


@pytest.mark.parametrize("damaged", ["ca/key.pem", "ca/root.pem", "services.json"])
def test_an_incomplete_backup_is_written_but_replaces_no_complete_one(machine, damaged):
    (machine.state / "services.json").write_text("[]")
    machine.backup()
    saved = machine.file.read_bytes()
    (machine.state / damaged).write_text("damaged")
    with pytest.raises(StartError, match="was not overwritten, because it has what the new one lacks"):
        machine.backup(abandon_root=machine.root)
    assert machine.file.read_bytes() == saved
    machine.file.unlink()
    for _ in range(2):
        with pytest.raises(StartError, match="the backup is incomplete"):
            machine.backup()
    with pytest.raises(StartError, match=r"is incomplete|the CA is damaged"):
        commands.backup(file=str(machine.file), **machine.place, verify=True, abandon_root="")


def test_a_backup_replaces_that_of_the_same_ca_and_of_its_predecessor(machine):
    machine.backup()
    machine.backup()
    old = commands.read_backup(str(machine.file)).state
    machine.rotate()
    machine.backup()
    new = commands.read_backup(str(machine.file)).state
    assert lost_root(new, old) == lost_root(new, {}) == machine.start() != machine.root
    assert root_ids({"ca/root.pem": old["ca/root.pem"]}) == {lost_root(old, {"ca/root.pem": b"damaged"})}


def test_the_roots_decide_for_an_external_ca():
    assert lost_root({"in-use/a": b""}, {"in-use/b": b""}) == "a"
    assert lost_root({"in-use/a": b""}, {"in-use/a": b"", "in-use/b": b""}) == lost_root({}, {"in-use/b": b""}) == ""


@pytest.mark.parametrize("keep", [False, True])
def test_a_token_works_after_a_restore_only_on_request(machine, capsys, keep):
    tokens = TokenStore(machine.state / "tokens", clock)
    token, text = tokens.create("default", "web", ttl=86400)
    machine.backup()
    tokens.redeem(text, "first key")
    shutil.rmtree(machine.state)
    machine.restore(keep_tokens=keep)
    printed = capsys.readouterr().err
    assert token.id in printed
    assert "repeat each `meshd cert ban`" in printed
    assert ("tokens are valid again" in printed) == keep
    if keep:
        assert tokens.redeem(text, "second key").used
    else:
        with pytest.raises(IdentityError, match="used already"):
            tokens.redeem(text, "second key")


def test_a_restore_names_what_it_undoes(machine, capsys):
    operators = OperatorStore(machine.state / "operators", clock)
    for name in ("left", "renewed", "same"):
        operators.add(name, max(Role))
    machine.backup()
    operators.remove("left")
    operators.add("renewed", min(Role))
    Bans(machine.state / "bans", clock).add(Ban(NODE, "stolen", NOW))
    machine.rotate()
    (machine.state / "ca/ca-crl.pem").write_text("later")
    machine.restore(replace=["state"], dry_run=True)
    printed = capsys.readouterr().err
    for text in ("again: left, renewed\n", "bans end: stolen", f"trusted again: {machine.root}", "were revoked"):
        assert text in printed


def test_only_valid_tokens_and_the_records_of_processes_change():
    valid, lost = b'{"expires": 2.0}', {"silent.json": b"", "agents.json": b"", "peers/a": b"", "guards/a.json": b""}
    tokens = {"a.json": valid, "b.json": valid, "b.used": valid, "c.json": b'{"expires": 0.5}', "d.json": b"damaged"}
    state = {f"tokens/{name}": data for name, data in tokens.items()} | {"nodes.json": b"", "bans/a.json": b"{}"}
    changed = prepare_state(state | lost, 1, keep_tokens=False).items() ^ state.items()
    assert sorted(name for name, _ in changed) == ["nodes.restored", "tokens/a.used"]
    same = {"in-use/a": b"", "bans/a.json": b"{}"}
    older = same | {"roots/a.b.PEM": b"", "roots/c.vouched": b"", "jwt/key.pem": b""}
    assert list(warnings(older, same, 1, keep_tokens=False)) == ["these roots are trusted again: a.b"]


def test_no_other_file_is_replaced_and_all_backups_are_private(machine, monkeypatch):
    machine.file.write_text("notes")
    with pytest.raises(StartError, match="so it was not overwritten"):
        machine.backup()
    machine.file.write_text("")
    machine.backup()
    (machine.state / "later").write_text("data")
    monkeypatch.setattr(commands, "wall_clock", clock)
    machine.restore(replace=["state"])
    with pytest.raises(StartError, match="already exists"):
        machine.restore(replace=["state"])
    (kept,) = machine.file.parent.glob("meshd-before-restore-*")
    assert commands.read_backup(str(kept)).state["later"] == b"data"
    assert {path.stat().st_mode & 0o777 for path in (kept, machine.file)} == {0o600}


def test_a_command_guesses_no_store_and_accepts_no_damaged_ca(machine):
    machine.backup()
    machine.place["store"] = None
    with pytest.raises(StartError, match="store of the control plane is unknown"):
        machine.backup()
    with pytest.raises(typer.BadParameter, match="give the store"):
        machine.restore()
    machine.file.write_bytes(pack(Backup(0, "1", state={"ca/key.pem": b"damaged"})))
    with pytest.raises(StartError, match="the CA is damaged"):
        commands.backup(file=str(machine.file), **machine.place, verify=True, abandon_root="")


def test_a_backup_goes_through_a_pipe_but_not_to_a_terminal_or_a_directory(machine, monkeypatch):
    monkeypatch.chdir(machine.file.parent)
    pipe = Mock(buffer=io.BytesIO())
    monkeypatch.setattr(commands, "sys", Mock(stdin=pipe, stdout=pipe))
    for machine.file in (".", "-"):
        with pytest.raises(typer.BadParameter):
            machine.backup()
    pipe.isatty.return_value = False
    machine.backup()
    pipe.buffer.seek(0)
    assert machine.root in root_ids(commands.read_backup("-").state)
    monkeypatch.setattr(commands, "pack", lambda _: b"damaged")
    with pytest.raises(ConfigError):
        machine.backup()


@pytest.mark.parametrize(
    ("state", "is_enabled", "has_systemd"),
    [("none", False, True), ("none", True, True), ("state", False, True), ("none", False, False)],
)
def test_only_a_machine_without_a_control_plane_saves_only_settings(
    machine, tmp_path, monkeypatch, state, is_enabled, has_systemd
):
    installation = Installation(tmp_path / state, None, tmp_path if has_systemd else None)
    monkeypatch.setattr(commands.LocationFlags, "find_installation", lambda _: installation)
    monkeypatch.setattr(commands, "ENABLED_UNIT", Mock(is_symlink=lambda: is_enabled))
    monkeypatch.setattr(os, "environ", {})
    (tmp_path / "etc/meshd").mkdir(parents=True)
    (tmp_path / "etc/meshd/control.env").write_text("KUBECONFIG=a")
    with suppress(StartError):
        machine.backup()
    assert machine.file.exists() == ("KUBECONFIG" in os.environ) == (has_systemd and state == "none" and not is_enabled)


def test_a_machine_without_its_settings_does_not_replace_their_backup():
    previous, empty = Backup(0, "1", settings={"etc/meshd/gateway.env": b"A=1"}), Backup(1, "1")
    with pytest.raises(StartError, match="this machine has none"):
        commands._check_replaceable("file", previous, empty, "", has_units=True)
    commands._check_replaceable("file", empty, empty, "", has_units=True)
    commands._check_replaceable("file", previous, previous, "", has_units=True)
