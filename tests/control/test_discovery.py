"""Finding one's own control plane."""

from __future__ import annotations

import json
import os
import stat
import subprocess
import sys
from pathlib import Path
from typing import Any

import attrs
import pytest

from meshd.control import discovery
from meshd.disk import files
from meshd.errors import ConfigError
from tests.support.system.programs import needs_linux


def make(**changes: Any) -> discovery.LocalDescriptor:
    described = discovery.make_descriptor("https://127.0.0.1:15012", "cluster.local", "PEM", discovery.make_secret())
    return attrs.evolve(described, **changes)


def test_written_and_found(tmp_path: Path) -> None:
    mine = make()
    assert discovery.find(tmp_path / "run") is None
    assert discovery.write(tmp_path / "run", mine)
    assert discovery.find(tmp_path / "run") == mine
    assert stat.S_IMODE((tmp_path / "run").stat().st_mode) == 0o700
    assert stat.S_IMODE((tmp_path / "run" / discovery.FILE).stat().st_mode) == 0o600
    discovery.remove(tmp_path / "run", mine)
    assert discovery.find(tmp_path / "run") is None


def test_one_of_a_newer_release_is_understood_and_ours_by_the_first(tmp_path: Path) -> None:
    mine = make()
    discovery.write(tmp_path, mine)
    content = json.loads((tmp_path / discovery.FILE).read_text())
    assert set(content) == {"url", "trust_domain", "bundle", "secret", "pid", "started", "console", "state"}
    (tmp_path / discovery.FILE).write_text(json.dumps({**content, "later": 1}))
    assert discovery.find(tmp_path) == mine


def test_secrets_differ_and_are_not_shown() -> None:
    assert discovery.make_secret() != discovery.make_secret()
    mine = make()
    assert mine.secret not in repr(mine)


def test_one_that_was_left_behind_is_not_found(tmp_path: Path) -> None:
    child = subprocess.Popen([sys.executable, "-c", "pass"])
    child.wait()
    discovery.write(tmp_path, make(pid=child.pid, started="1"))
    assert discovery.find(tmp_path) is None
    assert discovery.write(tmp_path, make()), "and is replaced"
    assert discovery.find(tmp_path) is not None


@needs_linux
def test_a_process_id_that_was_used_again(tmp_path: Path) -> None:
    discovery.write(tmp_path, make(started="1"))
    assert discovery.find(tmp_path) is None


def test_another_live_one_stays(tmp_path: Path) -> None:
    child = subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE)
    try:
        theirs = discovery.LocalDescriptor("https://127.0.0.1:1", "d", "PEM", "s", child.pid)
        assert discovery.write(tmp_path, theirs)
        mine = make()
        assert not discovery.write(tmp_path, mine)
        discovery.remove(tmp_path, mine)
        assert discovery.find(tmp_path) == theirs
    finally:
        child.communicate()


@pytest.mark.parametrize("garbage", [b"", b"{", b"[]", b"{}", b"null", b'{"url": 1}', b"[" * 100_000, b"x" * 600_000])
def test_garbage_is_nobody(tmp_path: Path, garbage: bytes) -> None:
    discovery.write(tmp_path, make())
    (tmp_path / discovery.FILE).write_bytes(garbage)
    assert discovery.find(tmp_path) is None
    assert discovery.write(tmp_path, make())


def test_one_that_others_can_read_or_write_is_not_believed(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    discovery.write(tmp_path, make())
    (tmp_path / discovery.FILE).chmod(0o644)
    # A sidecar looks every second, but one line in its log is enough.
    assert [discovery.find(tmp_path) for _ in range(3)] == [None] * 3
    assert [record.getMessage() for record in caplog.records] == [
        "the file of your control plane on this machine is ignored: other users can read or write it"
    ]


def test_a_file_that_cannot_be_read_is_reported(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(path: Path, limit: int) -> bytes:
        raise PermissionError(13, "Permission denied")

    discovery.write(tmp_path, make())
    monkeypatch.setattr(files, "read", refuse)
    assert discovery.find(tmp_path) is None
    assert "is ignored: permission denied" in caplog.text


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
def test_one_of_another_user_is_not_believed(tmp_path: Path) -> None:
    discovery.write(tmp_path, make())
    os.chown(tmp_path / discovery.FILE, 1, 1)
    assert discovery.find(tmp_path) is None


def test_a_link_is_judged_itself(tmp_path: Path) -> None:
    discovery.write(tmp_path / "a", make())
    (tmp_path / "b").mkdir()
    (tmp_path / "b" / discovery.FILE).symlink_to(tmp_path / "a" / discovery.FILE)
    assert discovery.find(tmp_path / "b") is None


def test_where_it_is() -> None:
    where = discovery.runtime_directory
    assert where({"MESHD_RUNTIME_DIR": "/x", "XDG_RUNTIME_DIR": "/run/user/1"}) == Path("/x")
    assert where({"XDG_RUNTIME_DIR": "/run/user/1", "HOME": "/home/a"}) == Path("/run/user/1/meshd")
    assert where({"HOME": "/home/a"}) == Path("/home/a/.local/state/meshd")
    assert where({"HOME": "/home/a", "XDG_STATE_HOME": "/s"}) == Path("/s/meshd")


@pytest.mark.slow
@needs_linux
def test_looking_loads_nothing_heavy() -> None:
    code = (
        "import sys, meshd.control.discovery;"
        "sys.exit(any(name in sys.modules for name in ('cryptography', 'yaml', 'trio')))"
    )
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0


def test_the_join_secret_outlives_its_control_plane(tmp_path: Path) -> None:
    secret = discovery.ensure_secret(tmp_path)
    assert discovery.ensure_secret(tmp_path) == secret
    (path,) = tmp_path.iterdir()
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    path.write_text("local.")
    with pytest.raises(ConfigError, match="contains no join secret: remove it"):
        discovery.ensure_secret(tmp_path)
