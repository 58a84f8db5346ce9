"""No resource is missing while other programs change the files, and every intended change arrives."""

import errno
import json
import logging
import os
import shutil
import time
from pathlib import Path

import pytest

from meshd.config.documents.directory import DirectoryStore
from meshd.config.documents.removals import is_policy
from meshd.config.documents.source import SourceLost
from meshd.config.yaml.document import Key
from meshd.config.yaml.loader import Loader
from meshd.control.sources.last_valid import RECORD, LastValidResourceStore
from meshd.control.sources.merger import SourceMerger
from meshd.control.sources.reader import FileReader
from meshd.control.store.plan import digest_of
from tests.support.system.programs import needs_linux


def policy(name="p", *paths):
    rules = "".join(f"  - to: [{{operation: {{paths: [{each}], ports: ['80']}}}}]\n" for each in paths or ["/admin"])
    metadata = f"metadata:\n  name: {name}\n  namespace: shop\n"
    return f"---\napiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\n{metadata}spec:\n  action: DENY\n  rules:\n{rules}"


def instance(name, host=1):
    head = f"---\napiVersion: networking.istio.io/v1\nkind: WorkloadEntry\nmetadata: {{name: {name}}}\n"
    return f"{head}spec:\n  address: 10.0.0.{host}\n  labels: {{app: web}}\n"


class Process:
    """A reader with its state directory, on a manual clock. ``seen`` has the denied paths of each published set."""

    def __init__(self, home):
        self.home, self.root, self.now, self.seen = home, home / "store", 0.0, []

    def start(self):
        self.memory = LastValidResourceStore(self.home / "state")
        self.store = DirectoryStore([self.root], Loader(), wall_clock=lambda: time.time() + self.now)
        self.reader = FileReader(self.store, lambda: self.now, memory=self.memory)
        self.merger = SourceMerger(self._note)
        self.read()

    def restart(self):
        self.memory.save()
        self.start()

    def _note(self, merged, _change):
        self.names = "".join(sorted(each.name for each in merged.documents))
        self.messages = " ".join(map(str, merged.findings))
        self.resources = {document.name: document.resource for document in merged.documents}
        rules = (rule for resource in self.resources.values() for rule in getattr(resource, "rules", ()))
        self.seen.append({rule.to[0].operation.paths[0] for rule in rules})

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


def test_an_addition_arrives_despite_busy_instances(process):
    process.write("r.yaml", policy("r"))
    for number in range(8):
        process.write("w.yaml", instance("w", number + 1))
        process.after(0.1)
    assert process.names == "pqrw"


def test_an_edit_waits_for_git(process):
    process.write(".git/index.lock")
    process.write("r.yaml", policy("r"))
    assert process.after(2) == "pq"
    process.delete(".git/index.lock")
    assert process.after(1) == "pqr"


@pytest.mark.parametrize("is_one_file", [False, True])
@pytest.mark.parametrize("removes_policy", [False, True])
def test_a_rolling_update_of_instances(process, is_one_file, removes_policy):
    names = "abcdef"
    if removes_policy:
        process.delete("p.yaml")
    for index, name in enumerate(names):
        process.write("all.yaml" if is_one_file else f"{name}.yaml", instance(name))
        if index and not is_one_file:
            process.delete(f"{names[index - 1]}.yaml")
        assert name in process.after(0.4)
        assert process.after(1.6) == names[max(index - 1, 0) : index + 1] + "pq"
    assert process.after(3) == ("fq" if removes_policy else "fpq")
    assert (process.messages, process.sources.pending) == ("", None)


def test_only_the_instances_of_a_file_overtake_a_removal(process):
    process.write("p.yaml", policy("p") + instance("a") + instance("c"))
    process.after(4)
    process.write(".git/index.lock")
    process.write("p.yaml", instance("a", 2) + instance("b") + policy("r"))
    assert process.after(5) == "abcpq"
    assert process.resources["a"].address == "10.0.0.2"
    process.delete(".git/index.lock")
    assert process.after(4) == "abqr"


def test_a_half_written_instance_keeps_its_labels(process):
    process.write("a.yaml", instance("a"))
    assert process.after(0) == "apq"
    process.write("a.yaml", instance("a").partition("  labels")[0])
    process.after(2.9)
    assert process.resources["a"].labels
    process.after(0.2)
    assert not process.resources["a"].labels


@with_restart
@pytest.mark.parametrize("first_path", ["/p", "/new"])
def test_a_policy_that_has_lost_its_end_waits_like_a_removal(process, step, first_path):
    process.write("p.yaml", policy("p", first_path))
    step(process)
    process.after(2.9)
    assert "/admin" in process.always_denied
    process.after(0.2)
    assert process.seen[-1] == {first_path, "/q"}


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
    assert f"because Git's {process.root}/.git/index.lock exists" in process.messages
    process.now += 55
    assert process.after(2) == "q"
    process.delete("q.yaml")
    assert process.after(3.1) == ""


def test_a_repository_above_the_own_one_does_not_count(process):
    process.write(".git/HEAD")
    process.write("../.git/rebase-apply/a")
    process.delete("p.yaml")
    assert process.after(3.1) == "q"


@pytest.mark.parametrize("name", ["meshd.log", "status.json"])
def test_a_busy_file_of_another_program_does_not_hold_a_removal(process, name):
    process.delete("p.yaml")
    for number in range(4):
        process.write(name, f'{{"count": {number}}}')
        process.after(1)
    assert process.names == "q"


def test_endless_changes_remove_only_what_has_been_missing_for_long(process):
    process.delete("p.yaml")
    for number in range(30):
        process.write("r.yaml", policy("r", *(f"/{each}" for each in range(number + 1))))
        assert process.after(0.5) == "pqr"
        assert f"/{number}" in process.seen[-1]
        assert process.after(1.49) == "pqr"
    assert "error MD0275 AuthorizationPolicy shop/p" in process.messages
    process.delete("q.yaml")
    assert process.after(1) == "qr"
    assert (process.after(3), process.messages) == ("r", "")


@pytest.mark.parametrize("cause", ["own file", "other file", "loss", "git"])
def test_a_kept_resource_is_reported_and_can_be_dropped(process, cause):
    process.delete("p.yaml")
    if cause == "loss":
        shutil.rmtree(process.root)
    else:
        process.write({"own file": "p.yaml", "other file": "x.yaml", "git": ".git/index.lock"}[cause], "name: [p")
    assert process.after(5) == "pq"
    assert "error MD0275 AuthorizationPolicy shop/p" in process.messages
    process.reader.drop([key for key, _ in process.reader.kept() if key.name == "p"])
    assert process.after(0) == "q"
    process.now += 60
    process.restart()
    assert process.after(5) == "q"
    assert "shop/p" not in process.messages


def test_no_error_keeps_what_a_command_deletes(process):
    process.write("x.yaml", "name: [p")
    process.after(1)
    process.delete("p.yaml")
    process.reader.note_written({f"{process.root}/p.yaml": ""})
    assert process.after(0) == "q"


@pytest.mark.parametrize("is_relative", [False, True])
@pytest.mark.parametrize("notified", [[], [".p.yaml.tmp"]])
def test_a_reading_of_other_paths_publishes_what_a_command_has_written(process, notified, is_relative, monkeypatch):
    """Such a reading begins during the write: after a timer, or after the notification about a staged file."""
    if is_relative:
        monkeypatch.chdir(process.home)
        process.root = Path("store")
        process.start()
    process.store.expect([str(process.root.absolute() / name) for name in notified])
    process.delete("p.yaml")
    process.write("r.yaml", policy("r"))
    process.reader.note_written(
        {f"{process.root}/p.yaml": "", f"{process.root}/r.yaml": digest_of(policy("r").encode())}
    )
    process.read()
    process.store.expect([str(process.root.absolute() / name) for name in ("p.yaml", "r.yaml")])
    assert process.after(0) == "qr"
    assert process.sources.pending is None


def test_a_file_that_cannot_be_read_could_hold_any_resource(process, monkeypatch):
    real_open = Path.open

    def open_or_refuse(path, *arguments, **options):
        if path.name == "renamed.yaml":
            raise PermissionError(errno.EACCES, "permission denied")
        return real_open(path, *arguments, **options)

    (process.root / "p.yaml").rename(process.root / "renamed.yaml")
    monkeypatch.setattr(Path, "open", open_or_refuse)
    assert process.after(10) == "pq"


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
        ("DENY", "!not DENY"),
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
    process.write("new.yaml", "name: p\nkind: [")
    process.after(100)
    process.delete("p.yaml")
    assert process.after(10) == "pq"
    assert f"repair {process.root}/new.yaml" in process.messages
    process.write("new.yaml", policy().replace("action", "acton"))
    assert process.after(10) == "pq"
    assert "/p" in process.always_denied
    process.write("new.yaml", policy("p", "/new"))
    process.after(1)
    assert (process.seen[-1], process.messages) == ({"/new", "/q"}, "")


@with_restart
@pytest.mark.parametrize(
    "text",
    [
        "pod: {metadata: {name: p}}",
        "{apiVersion: argoproj.io/v1alpha1, kind: Rollout, metadata: {name: p}}",
        "services: {p: {ports: !reset []}}",
        "- {hosts: p, vars: {password: !vault secret}}",
        "apiVersion: 1\ndatasources: [{name: p}]",
        "{apiVersion: v1, kind: Config, clusters: [{name: p}]}",
        "{kind: pipeline, name: p, steps: []}",
        "name: p-2\nkind: [",
    ],
)
def test_another_tools_file_and_an_error_without_its_name_keep_nothing(process, step, text):
    process.write("values.yaml", text)
    process.delete("p.yaml")
    step(process)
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
    process.read()
    assert process.reader.lost_directories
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


@with_restart
def test_another_directory_with_resources_is_simply_read(process, step):
    process.root.rename(process.home / "away")
    process.write("r.yaml", policy("r"))
    step(process)
    assert (process.after(4), process.messages) == ("r", "")


@pytest.mark.parametrize(("file", "names"), [("", "pqr"), (".gitkeep", "pq")])
def test_a_subdirectory_is_lost_if_an_empty_one_takes_its_place(process, file, names):
    process.write("team/r.yaml", policy("r"))
    process.after(1)
    (process.root / "team").rename(process.home / "away")
    (process.root / "team").mkdir()
    (process.root / "team" / file).touch()
    assert process.after(10) == names


@with_restart
def test_a_new_directory_with_only_the_output_of_a_failed_script_is_empty(process, step):
    process.root.rename(process.home / "away")
    process.write("release-43.yaml", "Error: template: bad")
    step(process)
    assert process.after(100) == "pq"
    assert "release-43.yaml" in process.messages
    assert "meshd accept-loss files" in process.messages
    process.write("release-43.yaml", policy("p"))
    assert (process.after(4), process.sources.stale) == ("p", "")


@needs_linux
def test_a_deleted_directory_that_is_still_visible_is_lost(process, monkeypatch):
    """The working directory stays visible in the same way as the source of a bind mount."""
    real = process.root
    monkeypatch.chdir(real)
    process.root = Path("/proc/self/cwd")
    process.start()
    shutil.rmtree(real)
    assert process.after(10) == "pq"
    assert "restart the container" in process.messages
    process.reader.accept_loss()
    assert process.after(1) == ""
    assert "restart the container" in process.messages


def test_the_record_of_release_0_5_opens(process):
    process.memory.save()
    file = str(process.root / "p.yaml")
    defect = {"file": file, "resource": "", "number": 0, "digest": digest_of(b"kind: [")}
    key = {"group": "security.istio.io", "kind": "AuthorizationPolicy", "namespace": "shop", "name": "p"}
    record = {
        "roots": [str(process.root)],
        "volumes": [[str(process.root), {"identity": "1:2:", "real_path": str(process.root), "mount_point": "/srv"}]],
        "defects": [defect],
        "kept": [{"key": key, "file": file, "defects": [defect]}],
        "inode": "7",
    }
    (process.home / "state" / RECORD).write_text(json.dumps(record))
    process.write("p.yaml", "kind: [")
    process.start()
    assert process.after(10) == "pq"
    assert "MD0275" in process.messages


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


def test_a_move_breaks_a_relative_link(process):
    process.write("../volume/r.yaml", policy("r"))
    (process.root / "team").symlink_to("../volume")
    process.after(1)
    os.renames(process.root / "team", process.root / "teams/team")
    assert process.after(10) == "pqr"
    assert "teams/team: error" in process.messages
    process.delete("teams/team")
    assert process.after(4) == "pq"


def test_an_error_in_another_directory_is_not_compared_with_the_previous_one(process):
    process.root = process.home / "other"
    process.write("p.yaml", "kind: [")
    process.write("r.yaml", policy("r"))
    process.restart()
    assert process.after(10) == "r"


@pytest.mark.parametrize(
    ("group", "kind", "expected"),
    [
        ("meshd.dev", "Password", True),
        ("networking.istio.io", "Sidecar", True),
        ("meshd.dev", "Rollout", False),
        ("", "Service", False),
    ],
)
def test_which_kinds_can_restrict_traffic(group, kind, expected):
    assert is_policy(Key(group, kind, "default", "a")) == expected
