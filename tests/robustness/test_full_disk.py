"""A disk that is full for a while: requests and changes go on, and what was missed is saved when there is room."""

from __future__ import annotations

import os
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.system.load import disk, fill, under_load
from tests.support.system.programs import NO_SERVERS, answering, running, until

__all__ = ["disk"]

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(300),
    pytest.mark.skipif(os.geteuid() != 0, reason="only root may mount a small disk"),
]


@pytest.mark.long
def test_full_and_free_again(tmp_path: Path, disk: Path) -> None:
    store = tmp_path / "store"
    store.mkdir()
    config = store / "ingress.yaml"
    config.write_text(answering(8080).replace("TEXT", "before"))
    control = ("control", "--store", str(store), "--state", str(disk / "control"), "--listen", "127.0.0.1:0")
    log, manifest = disk / "access.log", disk / "gateway" / "manifest.json"
    door = (
        "gateway",
        "--port",
        "8080=127.0.0.1:0",
        "--state",
        str(disk / "gateway"),
        "--access-log",
        str(log),
        *NO_SERVERS,
    )
    kept = disk / "control" / "last-good" / "index.json"
    with ExitStack() as programs:
        components = programs.enter_context(running(tmp_path, *control, "--console", "off"))
        components.wait_for("INFO serving")
        gateway = programs.enter_context(running(tmp_path, *door))
        port = int(gateway.wait_for(r"ready .*0\.0\.0\.0_8080=127\.0\.0\.1:(\d+)")[1])
        with under_load(port) as tally:
            until(lambda: log.exists() and log.stat().st_size)
            old, index = manifest.read_bytes(), kept.read_bytes()
            fill(disk / "filler")
            config.write_text(answering(8080).replace("TEXT", "after"))
            gateway.wait_for("(?s)configuration applied.*configuration applied")
            gateway.wait_for("the state directory cannot be written")
            gateway.wait_for("the access log cannot be written")
            components.wait_for("the present configuration cannot be stored for a restart")
            assert (manifest.read_bytes(), kept.read_bytes()) == (old, index)
            (disk / "filler").unlink()
            size = log.stat().st_size
            until(lambda: log.stat().st_size > size)
            until(lambda: manifest.read_bytes() != old and kept.read_bytes() != index)
        assert tally.failures == []
        assert tally.statuses == {200}
        for each in components, gateway:
            assert "Traceback" not in each.text
            each.process.kill()
            each.process.wait()
    with running(tmp_path, *door) as gateway:
        gateway.wait_for("started with the stored configuration")
        gateway.wait_for("INFO ready")
        assert gateway.stop() == 0
