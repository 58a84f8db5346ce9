"""Files that appear whole, and for nobody else."""

from __future__ import annotations

import errno
import os
import stat
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import Mock

import pytest

from meshd.disk import files
from meshd.disk import files as disk_files
from meshd.errors import ConfigError
from tests.support.fakes.disk import disk_full, record_descriptors, record_flushes
from tests.support.system.programs import needs_linux


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def test_modes(tmp_path: Path) -> None:
    directory = disk_files.ensure_directory(tmp_path / "a" / "b")
    disk_files.write(directory / "key", b"secret")
    assert mode(directory) == 0o700
    assert mode(directory / "key") == 0o600
    assert disk_files.read(directory / "key") == b"secret"


def test_missing_parents_are_private_too(tmp_path: Path) -> None:
    old = os.umask(0o022)
    try:
        disk_files.ensure_directory(tmp_path / "a" / "b" / "c")
        # What was a parent then is somebody's private directory now.
        disk_files.ensure_directory(tmp_path / "a")
    finally:
        os.umask(old)
    assert [stat.S_IMODE(path.stat().st_mode) for path in (tmp_path / "a", tmp_path / "a" / "b")] == [0o700, 0o700]


def test_an_open_directory_is_closed_to_others(tmp_path: Path) -> None:
    (tmp_path / "open").mkdir(mode=0o755)
    disk_files.ensure_directory(tmp_path / "open")
    assert mode(tmp_path / "open") == 0o700


def test_an_open_directory_with_something_in_it_is_left_alone(tmp_path: Path) -> None:
    (tmp_path / "shared").mkdir(mode=0o755)
    (tmp_path / "shared" / "of others").write_text("")
    with pytest.raises(
        ConfigError,
        match=r"shared: other users can access the directory \(mode 755\), and it is not empty: .*chmod 700",
    ):
        disk_files.ensure_directory(tmp_path / "shared")
    assert mode(tmp_path / "shared") == 0o755


def test_a_file_where_the_directory_should_be(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(ConfigError, match="cannot be used as a private directory"):
        disk_files.ensure_directory(tmp_path / "file")


def test_a_write_that_fails_leaves_the_old_content_and_no_litter(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk_files.write(tmp_path / "f", b"old")

    monkeypatch.setattr(os, "fsync", disk_full)
    with pytest.raises(OSError, match="No space left"):
        disk_files.write(tmp_path / "f", b"new")
    assert disk_files.read(tmp_path / "f") == b"old"
    assert [path.name for path in tmp_path.iterdir()] == ["f"]


def test_create_has_one_winner(tmp_path: Path) -> None:
    assert disk_files.create(tmp_path / "f", b"first")
    assert not disk_files.create(tmp_path / "f", b"second")
    assert disk_files.read(tmp_path / "f") == b"first"
    assert [path.name for path in tmp_path.iterdir()] == ["f"]


def test_reading_is_bounded(tmp_path: Path) -> None:
    (tmp_path / "f").write_bytes(b"x" * 11)
    assert disk_files.read(tmp_path / "f", limit=11) == b"x" * 11
    with pytest.raises(OSError, match="larger than 10 bytes"):
        disk_files.read(tmp_path / "f", limit=10)
    assert disk_files.read(tmp_path / "none") is None
    assert disk_files.read(tmp_path / "f" / "none") is None


def test_remove(tmp_path: Path) -> None:
    (tmp_path / "f").write_bytes(b"")
    assert disk_files.remove(tmp_path / "f")
    assert not disk_files.remove(tmp_path / "f")


def test_what_a_killed_process_had_begun_goes_with_the_next_start(tmp_path: Path) -> None:
    dead = subprocess.Popen([sys.executable, "-c", ""])
    dead.wait()
    begun = tmp_path / f".nodes.json.{dead.pid}.0123abcd"
    others = [
        tmp_path / f".nodes.json.{os.getppid()}.0123abcd",
        tmp_path / ".profile",
        tmp_path / "nodes.json",
    ]
    for path in (begun, *others):
        path.write_bytes(b"half")
    tmp_path.chmod(0o700)
    disk_files.ensure_directory(tmp_path)
    assert not begun.exists()
    assert all(path.exists() for path in others)


@pytest.mark.parametrize("number", [1, disk_files.MAX_SEPARATE_WRITES + 1])
@needs_linux
def test_many_at_once(tmp_path: Path, number: int, monkeypatch) -> None:
    flushed = record_flushes(monkeypatch)
    files = {f"f{each}": str(each).encode() for each in range(number)}
    (tmp_path / "f0").write_text("old")
    disk_files.write_all(tmp_path, files)
    assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == files
    assert {mode(path) for path in tmp_path.iterdir()} == {0o600}
    assert flushed == [b"0" if number == 1 else "all", set(files)]


def test_many_of_which_one_cannot_be_written(tmp_path: Path) -> None:
    (tmp_path / "taken" / "by").mkdir(parents=True)
    files = {**{f"f{each}": b"x" for each in range(disk_files.MAX_SEPARATE_WRITES)}, "taken": b"x"}
    with pytest.raises(OSError, match="directory"):
        disk_files.write_all(tmp_path, files)
    assert not any(path.name.startswith(".") for path in tmp_path.iterdir())


@pytest.mark.skipif(os.geteuid() != 0, reason="needs another user")
def test_a_directory_of_another_user_is_named_with_the_solution() -> None:
    # Other users cannot open the directories of pytest.
    with TemporaryDirectory() as place:
        closed = Path(place) / "closed"
        closed.mkdir(mode=0o700)
        Path(place).chmod(0o755)
        os.seteuid(65534)
        try:
            with pytest.raises(ConfigError, match=f"permission denied .*{closed} belongs to root .* run meshd as root"):
                disk_files.ensure_directory(closed / "state" / "meshd")
        finally:
            os.seteuid(0)


def test_a_closed_directory_of_this_user_can_be_opened(tmp_path: Path) -> None:
    tmp_path.chmod(0o500)
    assert f"run `chmod u+rwX {tmp_path}`" in disk_files.permission_problem(tmp_path / "none" / "file")


def test_a_directory_that_the_kubelet_opened_for_its_group_is_private_again(tmp_path: Path) -> None:
    state = tmp_path / "state"
    (state / "ca").mkdir(parents=True)
    (state / "ca" / "key.pem").write_text("key")
    outside = tmp_path / "outside"
    outside.write_text("")
    (state / "link").symlink_to(outside)
    modes = {state: 0o2770, state / "ca": 0o2770, state / "ca" / "key.pem": 0o660, outside: 0o664}
    for path, mode in modes.items():
        path.chmod(mode)
    disk_files.ensure_directory(state)
    assert [path.stat().st_mode & 0o7777 for path in modes] == [0o700, 0o700, 0o600, 0o664]


@pytest.mark.parametrize("write", [disk_files.write, disk_files.create])
@needs_linux
def test_the_content_and_then_the_name_reach_the_disk(tmp_path, monkeypatch, write):
    flushed = record_flushes(monkeypatch)
    write(tmp_path / "key", b"secret")
    assert (flushed, mode(tmp_path / "key")) == ([b"secret", {"key"}], 0o600)


@pytest.mark.parametrize(
    ("bits", "other"), [(0o750, ""), (0o701, ""), (0o2777, ""), (0o2770, "getegid"), (0o700, "geteuid")]
)
def test_a_directory_that_others_can_use_is_refused(tmp_path, monkeypatch, bits, other):
    (tmp_path / "file").touch()
    tmp_path.chmod(bits)
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    if other:
        monkeypatch.setattr(os, other, lambda: 54321)
    with pytest.raises(ConfigError, match="choose another"):
        disk_files.ensure_directory(tmp_path)


def test_a_file_that_cannot_get_its_name_is_an_error(tmp_path):
    (tmp_path / "taken").mkdir()
    with pytest.raises(IsADirectoryError):
        disk_files.write(tmp_path / "taken", b"secret")
    assert [path.name for path in tmp_path.iterdir()] == ["taken"]


def test_a_pod_makes_only_its_own_files_private(tmp_path, monkeypatch):
    (tmp_path / "file").touch()
    tmp_path.chmod(0o2770)
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "a")
    monkeypatch.setattr(os, "getegid", lambda: 54321)
    with monkeypatch.context() as other_user:
        other_user.setattr(os, "geteuid", lambda: 54321)
        disk_files._make_private(tmp_path)
    assert (mode(tmp_path), mode(disk_files.ensure_directory(tmp_path))) == (0o2770, 0o700)


def test_another_process_may_create_a_parent_first(tmp_path, monkeypatch):
    monkeypatch.setattr(Path, "exists", lambda path, **_: path != tmp_path)
    assert disk_files.ensure_directory(tmp_path / "a").is_dir()


def test_touch_sets_the_time(tmp_path):
    files.touch(tmp_path, 5)
    assert tmp_path.stat().st_mtime == 5


def test_another_process_may_create_the_same_directory(tmp_path: Path, monkeypatch) -> None:
    with monkeypatch.context() as patches:
        patches.setattr(Path, "is_dir", Mock(side_effect=[False, True]))
        disk_files.make_directory(tmp_path)
    assert tmp_path.is_dir()


def test_a_flush_leaves_no_descriptor_open(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    descriptors = record_descriptors(monkeypatch)
    files._flush_directory(tmp_path)
    assert not descriptors


def test_an_existing_file_needs_no_space(tmp_path, monkeypatch):
    files.write(tmp_path / "a", b"same")
    monkeypatch.setattr(files, "write_temporary", Mock(side_effect=OSError(errno.ENOSPC, "full")))
    files.write_if_changed(tmp_path / "a", b"same")
    assert not files.create(tmp_path / "a", b"other")


def test_a_file_that_appears_after_the_check_is_not_created(tmp_path, monkeypatch):
    files.write(tmp_path / "a", b"first")
    monkeypatch.setattr(os.path, "lexists", lambda _: False)
    assert not files.create(tmp_path / "a", b"second")
    assert (tmp_path / "a").read_bytes() == b"first"


@pytest.mark.parametrize(("code", "is_full"), [(errno.ENOSPC, True), (errno.EDQUOT, True), (errno.EIO, False)])
def test_a_quota_counts_as_a_full_disk(code, is_full):
    assert files.is_disk_full(OSError(code, "failed")) == is_full
