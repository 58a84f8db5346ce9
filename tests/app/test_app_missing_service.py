"""A service that is not there, as its operator sees it: processes, real sockets, the command."""

from __future__ import annotations

import json
import socket
from pathlib import Path
from typing import Any

import pytest

from tests.support.builders.resources import resource
from tests.support.system.ports import free_port
from tests.support.system.programs import FREE_PORTS, ONLY_ADMIN, Waiting, finished, running, running_control

pytestmark = pytest.mark.slow

GROUP = "{template: {}, probe: {periodSeconds: 1, failureThreshold: 1, exec: {command: [test, -e, %s]}}}"


def wait_for_row(home: Path, healthy: bool, problem: str) -> dict[str, Any]:
    waiting = Waiting()
    while True:
        code, text = finished(home, "proxy-status", "-o", "json")
        rows = json.loads(text) if code == 0 and text.startswith("[") else []
        if rows and rows[0]["healthy"] is healthy and problem in rows[0]["trouble"]:
            return rows[0]
        waiting.pause(f"{healthy} {problem!r} did not come: {rows}")


def test_a_service_comes_and_its_command_says_whether_it_is_well(tmp_path: Path) -> None:
    file, port = tmp_path / "well", free_port()
    sidecar = ("sidecar", "--upstream", f":{port}", "--service", "reviews", "--group", "vms", "--exec-probes")
    with (
        running_control(tmp_path, config=resource("WorkloadGroup", "vms", GROUP % file)),
        running(tmp_path, *sidecar, *FREE_PORTS, *ONLY_ADMIN, "--workers", "2") as proxy,
    ):
        file.touch()
        proxy.wait_for("INFO ready")
        row = wait_for_row(tmp_path, healthy=False, problem=f"no application listens at 127.0.0.1:{port}")
        assert row["health"] == "UNHEALTHY"
        with socket.create_server(("127.0.0.1", port)):
            assert wait_for_row(tmp_path, healthy=True, problem="")["health"] == "HEALTHY"
            file.unlink()
            wait_for_row(tmp_path, healthy=False, problem="exec test: the exit code was 1")
        assert proxy.stop() == 0
        assert "Traceback" not in proxy.text
