"""What a control plane says before it starts: unusable directories, and other control planes."""

from __future__ import annotations

import errno
import os
import time
from pathlib import Path
from unittest.mock import Mock

import pytest

from meshd.app.control import preflight
from meshd.app.control.preflight import LOCK_FILE, address_of, check_state_directory, mark_as_used, usable_directories
from meshd.app.control.settings import ControlSettings
from meshd.control import discovery
from meshd.control.ca.authority import open_authority
from meshd.errors import StartError
from tests.support.system.programs import needs_linux


@pytest.fixture
def settings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ControlSettings:
    monkeypatch.setenv("MESHD_RUNTIME_DIR", str(tmp_path / "run"))
    (tmp_path / "store").mkdir()
    return ControlSettings(store=tmp_path / "store")


@needs_linux
def test_a_second_control_plane_names_the_first_one(
    settings: ControlSettings, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with usable_directories(settings, tmp_path / "a"):
        assert not caplog.records
        with usable_directories(settings, tmp_path / "b"):
            (warning,) = caplog.messages
            assert f"another control plane already uses {settings.store}: process {os.getpid()}" in warning
            assert f"kill {os.getpid()}" in warning
    caplog.clear()
    with usable_directories(settings, tmp_path / "a"):
        assert not caplog.records, "the first one has ended"


@needs_linux
def test_the_same_state_directory(tmp_path: Path) -> None:
    (tmp_path / "state").mkdir()
    locked = {tmp_path / "state": tmp_path / "state" / LOCK_FILE}
    with mark_as_used(locked) as first, mark_as_used(locked) as second:
        assert first == {}
        assert second == {tmp_path / "state": os.getpid()}


def test_the_address_of_the_first_one(tmp_path: Path) -> None:
    descriptor = discovery.make_descriptor("https://127.0.0.1:15012", "cluster.local", "", "secret")
    assert discovery.write(tmp_path / "run", descriptor)
    assert address_of(os.getpid(), tmp_path / "run") == "https://127.0.0.1:15012"
    assert address_of(0, tmp_path / "run") == ""


@pytest.mark.parametrize("kind", ["missing", "file"])
def test_a_store_that_is_no_directory(kind: str, tmp_path: Path) -> None:
    store = tmp_path / "mesh.yaml"
    if kind == "file":
        store.touch()
    expected = "create it" if kind == "missing" else f"--store {tmp_path}"
    with pytest.raises(StartError, match=expected), usable_directories(ControlSettings(store=store), tmp_path / "a"):
        pass


def test_a_state_directory_that_is_a_file(settings: ControlSettings, tmp_path: Path) -> None:
    (tmp_path / "a").touch()
    with (
        pytest.raises(StartError, match="--state DIR selects another one"),
        usable_directories(settings, tmp_path / "a"),
    ):
        pass


def test_a_file_of_another_user(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """As after `sudo meshd control`."""
    state = tmp_path / "state"
    check_state_directory(state)
    (state / "ca-key.pem").touch()
    monkeypatch.setattr(os, "access", lambda path, _mode: Path(path).name != "ca-key.pem")
    with pytest.raises(StartError, match=f"ca-key.pem: the user .* run `sudo chown -R .* {state}`"):
        check_state_directory(state)


@pytest.mark.parametrize(("number", "hint"), [(errno.ENOSPC, "free some space"), (errno.EROFS, "--state DIR")])
def test_a_disk_that_accepts_no_data(number: int, hint: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(**_: object) -> None:
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(preflight.tempfile, "TemporaryFile", refuse)
    with pytest.raises(StartError, match=f"{os.strerror(number).lower()}; .*{hint}"):
        check_state_directory(tmp_path)


def test_a_restart_needs_no_space(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog) -> None:
    def start():
        check_state_directory(tmp_path)
        return open_authority(tmp_path, "cluster.local", time.time).pin, discovery.ensure_secret(tmp_path)

    before, refuse = start(), Mock(side_effect=OSError(errno.ENOSPC, "full"))
    monkeypatch.setattr(os, "fsync", refuse)
    assert start() == before
    assert "cannot save changes or issue certificates" in caplog.text
    refuse.side_effect = OSError(errno.EROFS, "read-only")
    with pytest.raises(StartError):
        start()


def test_files_of_another_control_plane_can_disappear_during_the_check(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    state = tmp_path / "state"
    (state / ".ca.new").mkdir(parents=True)
    state.chmod(0o700)
    (state / ".tokens.new").write_text("")
    access = os.access

    def renamed_meanwhile(path, mode, **options):
        if Path(path).name == ".tokens.new":
            Path(path).unlink()
            (state / ".ca.new").rmdir()
        return access(path, mode, **options)

    monkeypatch.setattr(os, "access", renamed_meanwhile)
    check_state_directory(state)
    assert list(state.iterdir()) == []
