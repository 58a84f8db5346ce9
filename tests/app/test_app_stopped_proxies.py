"""Commands tell the truth about proxies that were killed, stopped or not started again: processes and real sockets."""

from __future__ import annotations

import json
import socket
from pathlib import Path
from typing import Any

import pytest

from tests.support.system.ports import free_port
from tests.support.system.programs import (
    FREE_PORTS,
    NO_SERVERS,
    Program,
    Waiting,
    control_arguments,
    finished,
    running,
    until,
)

pytestmark = pytest.mark.slow


def states(home: Path) -> dict[str, tuple[str, bool]]:
    code, text = finished(home, "proxy-status", "-o", "json")
    rows: list[dict[str, Any]] = json.loads(text) if code == 0 and text.startswith("[") else []
    return {row["service"]: (row["status"], row["healthy"]) for row in rows}


def sidecar(name: str, application: int) -> tuple[str, ...]:
    return ("sidecar", "--upstream", f":{application}", "--service", name, *FREE_PORTS, *NO_SERVERS)


def test_nobody_is_well_who_does_not_run(tmp_path: Path) -> None:
    code, text = finished(tmp_path, "check")
    assert (code, "you have no running control plane on this machine" in text) == (1, True)
    plane = (*control_arguments(tmp_path), "--listen", f"127.0.0.1:{free_port()}")
    with socket.create_server(("127.0.0.1", 0)) as application:
        port = application.getsockname()[1]
        with (
            running(tmp_path, *plane) as first,
            running(tmp_path, *sidecar("one", port)) as one,
            running(tmp_path, *sidecar("two", port)) as two,
        ):
            first.wait_for("INFO serving")
            until(lambda: states(tmp_path) == {"one": ("SYNCED", True), "two": ("SYNCED", True)})
            assert finished(tmp_path, "check")[0] == 0

            two.kill()
            # The control plane notices that the connection has ended. After some seconds, the proxy is silent.
            until(lambda: states(tmp_path)["two"] in {("UNKNOWN", False), ("SILENT", False)})
            code, text = finished(tmp_path, "check")
            assert (code, "the others run their configuration" in text) == (1, True)

            assert first.stop() == 0
            one.kill()
        with running(tmp_path, *plane) as second:
            _check_after_restart(tmp_path, second)


def _check_after_restart(home: Path, plane: Program) -> None:
    plane.wait_for("INFO serving")
    until(lambda: states(home).get("one") == ("UNKNOWN", False))
    waiting = Waiting()
    # Running proxies need some seconds to connect again.
    while "the control plane has just started" in (result := finished(home, "check"))[1]:
        assert "run their configuration" not in result[1]
        waiting.pause()
    code, text = result
    assert (code, "not connected" in text or " silent" in text) == (1, True)
    assert "run their configuration" not in text
    assert "services respond" not in text
    for command in ("top", "graph"):
        assert "no proxy is connected to the control plane" in finished(home, command)[1]
