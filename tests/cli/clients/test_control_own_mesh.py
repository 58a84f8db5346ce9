"""Whose mesh a command asks when it names none."""

from __future__ import annotations

from pathlib import Path

import pytest

from meshd.app.hot_restart.protocol import create_handover_socket
from meshd.cli.clients.control import advertise_demo, hot_restart_directory, runtime_directory
from meshd.control import discovery


def leave_word(directory: Path) -> None:
    """As a control plane that runs does."""
    discovery.write(directory, discovery.describe("https://127.0.0.1:15012", "cluster.local", "roots", "secret"))


def test_who_has_nothing_but_the_demo_means_it(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    own, demo = tmp_path / "own", tmp_path / "demo"
    environ = {"MESHD_RUNTIME_DIR": str(own)}
    assert runtime_directory(environ) == own
    leave_word(demo)
    with advertise_demo(demo, environ):
        assert runtime_directory(environ) == demo
        assert not caplog.text
        assert hot_restart_directory(environ, tell=True).parent == demo
        assert "`meshd demo`" in caplog.text
        with advertise_demo(tmp_path / "later", environ):
            assert runtime_directory(environ) == own, "nobody is there"
    assert list(own.iterdir()) == []


def test_a_mesh_of_ones_own_goes_before_the_demo(tmp_path: Path) -> None:
    own, demo = tmp_path / "own", tmp_path / "demo"
    environ = {"MESHD_RUNTIME_DIR": str(own)}
    leave_word(demo)
    with advertise_demo(demo, environ):
        _, sock = create_handover_socket(own / "takeover")
        with sock:
            assert runtime_directory(environ) == own, "a proxy without a control plane runs"
        assert runtime_directory(environ) == demo
        leave_word(own)
        assert runtime_directory(environ) == own
