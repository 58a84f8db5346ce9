"""What `meshd backup` may replace, and which access `meshd restore` gives back."""

import shutil
import time

import pytest

from meshd.app.control.backup.archive import lost_root
from meshd.app.control.ca import rotation_steps
from meshd.cli import backup as commands
from meshd.control.api.operator.credentials import OperatorStore, Role
from meshd.control.ca.authority import open_authority
from meshd.control.ca.bans import NODE, Ban, Bans
from meshd.control.ca.tokens import TokenStore
from meshd.errors import IdentityError, StartError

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
        commands.backup(file=str(self.file), **self.place, verify=False, abandon_root=abandon_root)

    def restore(self, **flags):
        flags = {"replace": None, "no_proxies": False, "keep_tokens": False, "dry_run": False} | flags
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


def test_a_backup_replaces_that_of_the_same_ca_and_of_its_predecessor(machine):
    machine.backup()
    machine.backup()
    old = commands.read_backup(str(machine.file)).state
    machine.rotate()
    machine.backup()
    new = commands.read_backup(str(machine.file)).state
    assert lost_root(new, old) == lost_root(new, {}) == machine.start() != machine.root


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
