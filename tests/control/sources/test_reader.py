"""No resource is missing while other programs change the files, and every intended change arrives."""

import errno
import logging
import os
import shutil
import time
from pathlib import Path

import pytest

from meshd.config.documents.directory import DirectoryStore
from meshd.config.documents.source import SourceLost
from meshd.config.yaml.loader import Loader
from meshd.control.sources.last_valid import RECORD, LastValidResourceStore
from meshd.control.sources.merger import SourceMerger
from meshd.control.sources.reader import FileReader
from meshd.control.store.plan import digest_of


def policy(name="p", *paths):
    rules = "".join(f"  - to: [{{operation: {{paths: [{each}], ports: ['80']}}}}]\n" for each in paths or ["/admin"])
    metadata = f"metadata:\n  name: {name}\n  namespace: shop\n"
    return f"---\napiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\n{metadata}spec:\n  action: DENY\n  rules:\n{rules}"


class Process:
    """A reader with its state directory, on a manual clock. ``seen`` has the denied paths of each published set."""

    def __init__(self, home):
        self.home, self.root, self.now, self.seen = home, home / "store", 0.0, []

    def start(self):
        self.memory = LastValidResourceStore(self.home / "state")
        store = DirectoryStore([self.root], Loader(), wall_clock=lambda: time.time() + self.now)
        self.reader = FileReader(store, lambda: self.now, memory=self.memory)
        self.merger = SourceMerger(self._note)
        self.read()

    def restart(self):
        self.memory.save()
        self.start()

    def _note(self, merged, _change):
        self.names = "".join(sorted(each.name for each in merged.documents))
        self.messages = " ".join(map(str, merged.findings))
        self.seen.append({rule.to[0].operation.paths[0] for each in merged.documents for rule in each.resource.rules})

    def read(self):
        self.sources = self.reader.read()
        if not (self.sources.pending and self.sources.pending.is_first):
            self.merger.accept(self.sources)
            self.merger.flush()

    def after(self, seconds):
        end = self.now + seconds
        self.read()
        while self.sources.pending and self.now + self.sources.pending.delay <= end:
            self.now += self.sources.pending.delay
            self.read()
        self.now = end
        return self.names

    def write(self, name, text=""):
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(text)

    def delete(self, name):
        (self.root / name).unlink()

    @property
    def always_denied(self):
        return set.intersection(*self.seen)


@pytest.fixture
def process(tmp_path):
    process = Process(tmp_path)
    process.write("p.yaml", policy("p", "/p", "/admin"))
    process.write("q.yaml", policy("q", "/q"))
    process.start()
    return process


with_restart = pytest.mark.parametrize("step", [Process.read, Process.restart])


@with_restart
def test_a_removal_waits_and_is_logged(process, step, caplog):
    caplog.set_level(logging.INFO)
    process.delete("p.yaml")
    process.delete("q.yaml")
    step(process)
    assert process.after(2.9) == "pq"
    assert process.after(0.2) == ""
    removed = [each.policy for each in caplog.records if each.message == "a policy was removed"]
    assert removed == ["AuthorizationPolicy shop/p", "AuthorizationPolicy shop/q"]


def test_additions_and_edits_arrive_despite_a_lock_and_a_busy_file(process):
    process.write(".git/index.lock")
    process.write("r.yaml", policy("r"))
    for number in range(8):
        process.write("q.yaml", policy("q", f"/{number}"))
        process.after(0.1)
    assert process.names == "pqr"


def test_a_rule_moves_between_files(process):
    process.write("p.yaml", policy("p", "/admin"))
    process.after(0.2)
    process.write("q.yaml", policy("q", "/p", "/q"))
    process.after(1)
    assert (len(process.seen), process.always_denied) == (2, {"/p", "/q", "/admin"})


def test_a_slow_writer_may_pause_after_the_missing_file_has_returned(process):
    process.write(".git/index.lock")
    process.delete("p.yaml")
    process.after(12)
    process.write("p.yaml", policy("p", "/admin"))
    process.after(5)
    process.write("q.yaml", policy("q", "/p", "/q"))
    process.delete(".git/index.lock")
    process.after(4)
    assert (process.always_denied, process.sources.pending) == ({"/p", "/q", "/admin"}, None)


@pytest.mark.parametrize("name", ["p.yaml", "renamed.yaml"])
def test_a_slow_upload(process, name):
    lines = ["# release 2\n", *policy("p", "/p", "/admin").splitlines(keepends=True)]
    process.delete("p.yaml")
    for count in range(len(lines) + 1):
        process.write(name, "".join(lines[:count]))
        process.after(2)
    process.after(2)
    assert process.sources.pending is None
    assert (process.always_denied, process.messages) == ({"/p", "/q", "/admin"}, "")


@with_restart
@pytest.mark.parametrize(
    "marker", [".git/index.lock", "../.git/index.lock", ".git/rebase-merge/a", "../main/index.lock"]
)
def test_a_removal_waits_for_git(process, marker, step):
    process.write(marker)
    if "main" in marker:
        process.write(".git", "gitdir: ../main\n")
    process.delete("p.yaml")
    step(process)
    assert process.after(6) == "pq"
    shutil.rmtree((process.root / marker).parent)
    assert process.after(3.1) == "q"


def test_a_stale_lock_is_reported_and_then_ignored(process):
    process.write(".git/index.lock")
    process.delete("p.yaml")
    process.after(4)
    assert "index.lock" in process.messages
    process.now += 55
    assert process.after(2) == "q"
    process.delete("q.yaml")
    assert process.after(3.1) == ""


def test_a_busy_file_does_not_hold_a_removal(process):
    process.delete("p.yaml")
    for number in range(6):
        process.write("q.yaml", policy("q", f"/{number}"))
        process.after(2)
    assert process.names == "q"


def test_endless_changes_remove_only_what_has_been_missing_for_long(process):
    process.delete("p.yaml")
    for number in range(15):
        process.write(f"{number}.txt")
        assert process.after(1.99) == "pq"
    process.delete("q.yaml")
    assert process.after(1) == "q"
    assert process.after(3) == ""


def test_a_command_neither_waits_nor_releases_a_held_removal(process):
    process.delete("p.yaml")
    process.after(1)
    process.delete("q.yaml")
    process.write("r.yaml", policy("r"))
    process.reader.note_written(
        {f"{process.root}/q.yaml": "", f"{process.root}/r.yaml": digest_of(policy("r").encode())}
    )
    assert process.after(0) == "pr"
    assert process.after(4) == "r"


def test_a_link_is_swapped_during_every_scan(tmp_path, monkeypatch):
    process = Process(tmp_path)
    for version, paths in (("..0", ("/a", "/b")), ("..1", ("/b", "/a"))):
        for name, path in zip("pq", paths, strict=True):
            process.write(f"{version}/{name}.yaml", policy(name, path))
    data, real_open = process.root / "..data", Path.open
    data.symlink_to("..0")
    for name in "pq":
        (process.root / f"{name}.yaml").symlink_to(f"..data/{name}.yaml")
    process.start()

    def swap_and_open(path, *arguments, **options):
        if path.name == "q.yaml":
            other = "..1" if data.readlink().name == "..0" else "..0"
            data.unlink()
            data.symlink_to(other)
        return real_open(path, *arguments, **options)

    monkeypatch.setattr(Path, "open", swap_and_open)
    process.after(1)
    assert process.always_denied == {"/a", "/b"}


@with_restart
@pytest.mark.parametrize("file", ["p.yaml", "renamed.yaml"])
@pytest.mark.parametrize(
    "typo",
    [
        ("  namespace", "namespace"),
        ("name:", "nme:"),
        ("]\n", "\n"),
        ("action", "acton"),
        ("Policy", "Polcy"),
        ("apiVersion", "apiversion"),
        ("security.", "securty."),
        ("istio.io", "isto.io"),
    ],
    ids=lambda typo: typo[1].strip(),
)
def test_what_vanishes_with_a_mistake_stays_until_that_is_gone(process, file, typo, step):
    process.delete("p.yaml")
    process.write(file, policy().replace(*typo))
    step(process)
    assert process.after(10) == "pq"
    # An old error blocks no other deletion, also if its file is renamed.
    process.delete("q.yaml")
    (process.root / file).rename(process.root / "moved.yaml")
    step(process)
    assert process.after(10) == "p"
    assert process.always_denied == {"/p", "/admin"}
    process.delete("moved.yaml")
    assert process.after(4) == ""


def test_the_invalid_file_may_come_first_and_a_repair_may_fail(process):
    process.write("new.yaml", "kind: [")
    process.after(1)
    process.delete("p.yaml")
    assert process.after(10) == "pq"
    assert "new.yaml invalid" in process.messages
    process.write("new.yaml", policy().replace("action", "acton"))
    assert process.after(10) == "pq"
    assert "/p" in process.always_denied
    process.write("new.yaml", policy("p", "/new"))
    process.after(1)
    assert (process.seen[-1], process.messages) == ({"/new", "/q"}, "")


def test_a_new_file_of_another_tool_keeps_nothing(process):
    process.write("values.yaml", "replicas: 1\n")
    process.delete("p.yaml")
    assert process.after(4) == "q"


@with_restart
@pytest.mark.parametrize("is_linked", [False, True])
@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_lost_directory_stays_until_the_loss_is_accepted(process, step, is_linked, is_replaced):
    volume = process.root
    if is_linked:
        volume = process.root.rename(process.home / "volume")
        process.root.mkdir()
        (process.root / "team").symlink_to(volume)
    process.after(1)
    assert not process.reader.accept_loss()
    volume.rename(process.home / "away")
    if is_replaced:
        volume.mkdir()
    for _ in range(2):
        step(process)
        assert process.after(100) == "pq"
        assert "meshd accept-loss files" in process.messages
        assert process.sources.stale
    assert process.reader.accept_loss()
    assert process.after(1) == ""
    step(process)
    assert (process.names, process.sources.stale) == ("", "")


def test_removing_a_link_is_a_deletion(process):
    process.write("../volume/r.yaml", policy("r"))
    (process.root / "team").symlink_to("../volume")
    assert process.after(1) == "pqr"
    process.delete("team")
    assert process.after(4) == "pq"


def test_an_old_copy_under_a_mount_point_is_ignored(process, monkeypatch):
    mounts = process.home / "mounts"
    mounts.write_text(f"disk {process.root.resolve()} ext4\n")
    monkeypatch.setattr(volumes, "MOUNTS", mounts)
    process.read()
    mounts.write_text("")
    process.root.rename(process.home / "away")
    process.write("p.yaml", policy("p", "/old"))
    process.restart()
    process.after(10)
    assert "no longer mounted" in process.messages
    assert process.always_denied == {"/p", "/q", "/admin"}
    # A restored state directory expects no mount point.
    state = process.home / "state"
    shutil.copytree(state.rename(process.home / "backup"), state)
    process.start()
    assert (process.after(4), process.messages) == ("p", "")


def test_an_empty_store_is_lost_with_the_state_of_an_older_release(process):
    process.memory.save()
    (process.home / "state" / RECORD).unlink()
    shutil.rmtree(process.root)
    process.root.mkdir()
    process.start()
    assert process.after(10) == "pq"


def test_an_empty_store_is_lost_under_another_spelling(process, monkeypatch):
    shutil.rmtree(process.root)
    process.root.mkdir()
    monkeypatch.chdir(process.home)
    process.root = Path("store")
    with pytest.raises(SourceLost):
        process.restart()


def test_an_error_of_the_file_system_makes_the_set_stale(process, monkeypatch):
    def fail(_path):
        raise OSError(errno.EIO, "input/output error")

    with monkeypatch.context() as patch:
        patch.setattr(os, "scandir", fail)
        assert process.after(10) == "pq"
        assert process.sources.stale
    assert (process.after(1), process.sources.stale) == ("pq", "")


@with_restart
def test_a_stopped_rebase_removes_nothing(process, step):
    process.write(".git/rebase-merge/a")
    process.delete("p.yaml")
    process.read()
    process.now += 100
    step(process)
    assert process.after(10) == "pq"
    assert "continue or abort" in process.messages
    shutil.rmtree(process.root / ".git")
    assert (process.after(4), process.messages) == ("q", "")


@pytest.mark.parametrize("moved", ["link", "store"])
def test_a_move_breaks_a_relative_link(process, moved):
    process.write("../volume/r.yaml", policy("r"))
    (process.root / "team").symlink_to("../volume")
    process.after(1)
    if moved == "store":
        os.renames(process.root, process.home / "srv/store")
        process.root = process.home / "srv/store"
        with pytest.raises(SourceLost):
            process.restart()
    else:
        os.renames(process.root / "team", process.root / "teams/team")
        assert process.after(10) == "pqr"
        assert "teams/team: error" in process.messages
        process.delete("teams/team")
        assert process.after(4) == "pq"
