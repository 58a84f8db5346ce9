"""A service that is not there, as its operator sees it: processes, real sockets, the command."""

from __future__ import annotations

import json
import socket
from pathlib import Path
from typing import Any

import pytest

from tests.support.system.ports import free_port
from tests.support.system.programs import Waiting, finished, running

pytestmark = pytest.mark.slow

SERVERS = ("--health", "off", "--stats", "off")
GROUP = """
apiVersion: networking.istio.io/v1
kind: WorkloadGroup
metadata: {name: vms}
spec:
  template: {}
  probe: {periodSeconds: 1, failureThreshold: 1, exec: {command: [test, -e, FILE]}}
"""


def wait_for_row(home: Path, healthy: bool, problem: str) -> dict[str, Any]:
    waiting = Waiting()
    while True:
        code, text = finished(home, "proxy-status", "-o", "json")
        rows = json.loads(text) if code == 0 and text.startswith("[") else []
        if rows and rows[0]["healthy"] is healthy and problem in rows[0]["trouble"]:
            return rows[0]
        waiting.pause(f"{healthy} {problem!r} did not come: {rows}")


def test_a_service_comes_and_its_command_says_whether_it_is_well(tmp_path: Path) -> None:
    store, file = tmp_path / "store", tmp_path / "well"
    store.mkdir()
    (store / "group.yaml").write_text(GROUP.replace("FILE", str(file)))
    port = free_port()
    control = ("control", "--store", str(store), "--listen", "127.0.0.1:0", "--console", "127.0.0.1:0")
    places = ("--inbound", "127.0.0.1:0", "--outbound", "127.0.0.1:0", "--admin", "127.0.0.1:0", *SERVERS)
    sidecar = ("sidecar", "--upstream", f":{port}", "--service", "reviews", "--group", "vms", "--exec-probes")
    with running(tmp_path, *control) as program:
        program.wait_for("INFO serving")
        with running(tmp_path, *sidecar, *places, "--workers", "2") as proxy:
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
