"""A disk that is full for a while: requests and changes go on, and what was missed is saved when there is room."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.support.system.http import get
from tests.support.system.load import disk, fill, under_load
from tests.support.system.ports import free_port
from tests.support.system.programs import (
    NO_SERVERS,
    answering,
    gateway_port,
    run_until,
    running,
    running_control,
    until,
)

__all__ = ["disk"]

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(300),
    pytest.mark.skipif(os.geteuid() != 0, reason="only root may mount a small disk"),
]


@pytest.mark.long
def test_full_and_free_again(tmp_path: Path, disk: Path) -> None:
    config = tmp_path / "store/mesh.yaml"
    log, manifest = disk / "access.log", disk / "gateway" / "manifest.json"
    files = ("--state", str(disk / "gateway"), "--access-log", str(log))
    door = ("gateway", "--port", "8080=127.0.0.1:0", *files, *NO_SERVERS)
    kept = disk / "control" / "last-good" / "index.json"
    with (
        running_control(tmp_path, "--state", str(disk / "control"), config=answering(8080, "before")) as control,
        running(tmp_path, *door) as gateway,
    ):
        port = gateway_port(gateway)
        with under_load(port) as tally:
            until(lambda: log.exists() and log.stat().st_size)
            old, index = manifest.read_bytes(), kept.read_bytes()
            fill(disk / "filler")
            config.write_text(answering(8080, "after"))
            gateway.wait_for("(?s)configuration applied.*configuration applied")
            gateway.wait_for("the state directory cannot be written")
            gateway.wait_for("the access log cannot be written")
            control.wait_for("the current configuration cannot be stored for a restart")
            assert (manifest.read_bytes(), kept.read_bytes()) == (old, index)
            (disk / "filler").unlink()
            size = log.stat().st_size
            until(lambda: log.stat().st_size > size)
            until(lambda: manifest.read_bytes() != old and kept.read_bytes() != index)
        assert tally.failures == []
        assert tally.statuses == {200}
        assert "Traceback" not in gateway.text
    run_until(tmp_path, door, "started with the stored configuration", "INFO ready")


def test_a_control_plane_restarts_on_a_full_disk(tmp_path: Path, disk: Path) -> None:
    flags = ("--state", str(disk / "control"), "--listen", f"127.0.0.1:{free_port()}")
    kept = disk / "control" / "last-good" / "index.json"
    with (
        running_control(tmp_path, *flags, config=answering(8080, "before")) as first,
        running(tmp_path, "gateway", "--port", "8080=127.0.0.1:0", *NO_SERVERS, forked=True) as gateway,
    ):
        page = f"http://127.0.0.1:{gateway_port(gateway)}/"
        assert first.stop() == 0
        index = kept.read_bytes()
        fill(disk / "filler")
        with running_control(tmp_path, *flags, config=answering(8080, "after")) as control:
            until(lambda: get(page) == "after")
            control.wait_for("the current configuration cannot be stored for a restart")
            code, text = control.run_meshd("check")
            assert (code, "the state directory cannot be written" in text) == (1, True), text
            (disk / "filler").unlink()
            until(lambda: kept.read_bytes() != index)
