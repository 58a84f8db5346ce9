"""A proxy that was in a mesh does not turn into a plain one because its control plane is away."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

from meshd.app.proxy import discovery
from meshd.app.settings import ControlAccess
from meshd.app.state import remember_control
from meshd.errors import StartError
from tests.support.system.programs import NO_SERVERS, finished, run_until, running_control
from tests.support.system.programs import running_forked as running

SIDECAR = ("sidecar", "--upstream", ":1", "--inbound", "127.0.0.1:0", "--outbound", "127.0.0.1:0")


def test_what_is_remembered_is_no_secret(tmp_path: Path) -> None:
    remember_control(tmp_path, ControlAccess("https://10.0.0.1:15012", "TOKEN", "BUNDLE"))
    assert discovery.last_control(tmp_path) == ControlAccess("https://10.0.0.1:15012", "", "BUNDLE")
    (path,) = tmp_path.iterdir()
    assert "TOKEN" not in path.read_text()
    assert path.stat().st_mode & 0o777 == 0o600


def test_who_never_was_in_a_mesh_belongs_to_none(tmp_path: Path) -> None:
    assert discovery.last_control(tmp_path) is None
    assert discovery.last_control(tmp_path / "none") is None


def test_a_state_directory_that_is_a_file_is_refused(tmp_path: Path) -> None:
    (tmp_path / "state").write_text("")
    with pytest.raises(StartError, match=r"state is a file, not a directory: .* --state DIR"):
        discovery.last_control(tmp_path / "state")


@pytest.mark.parametrize(
    "content",
    [b"", b"\xff", b"[]", b"{}", b"[" * 100_000, json.dumps({"url": "https://x", "bundle": ""}).encode(), b"5"],
)
def test_garbage_opens_nothing(tmp_path: Path, content: bytes) -> None:
    (tmp_path / discovery.CONTROL_FILE).write_bytes(content)
    with pytest.raises(StartError, match=r"the control plane of this proxy is unreadable; .* --control URL, or remove"):
        discovery.last_control(tmp_path)


def test_another_port_is_no_other_proxy(tmp_path: Path) -> None:
    """The ports of two sidecars may be the other way round after a restart."""
    before = tmp_path / "default.hello-v1.host.15006"
    before.mkdir()
    now = tmp_path / "default.hello-v1.host.15007"
    assert discovery.find_sibling_state(now) is None
    remember_control(before, ControlAccess("https://10.0.0.1:15012", "TOKEN", "BUNDLE"))
    assert discovery.find_sibling_state(now) == before
    for other in ("default.hello-v2.host.15007", "other.hello-v1.host.15007", "mine"):
        assert discovery.find_sibling_state(tmp_path / other) is None
    assert discovery.find_sibling_state(tmp_path / "none" / "default.hello.host.1") is None


@pytest.mark.slow
def test_a_restart_without_its_control_plane(tmp_path: Path) -> None:
    sidecar = (*SIDECAR, *NO_SERVERS, "--service", "s", "--state", "sidecar")
    with running_control(tmp_path) as control:
        run_until(tmp_path, sidecar, "found a control plane on this machine", "INFO ready")
        assert control.stop() == 0
    with running(tmp_path, *sidecar) as program:
        program.wait_for("this proxy belongs to one and waits for it")
        program.wait_for("started with the stored configuration")
        program.wait_for("INFO ready")
        assert "a plain proxy" not in program.text
        assert program.stop() == 0
    (tmp_path / "sidecar" / discovery.CONTROL_FILE).write_text("junk")
    code, text = finished(tmp_path, *sidecar)
    assert code == 78
    assert "Traceback" not in text
    shutil.rmtree(tmp_path / "sidecar")
    run_until(tmp_path, sidecar, "a plain proxy")
