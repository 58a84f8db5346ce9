"""A real Consul agent on loopback. It is on PATH or at ``MESHD_CONSUL``; tests are skipped without it."""

from __future__ import annotations

import json
import os
import shutil
from pathlib import Path
from typing import Any

import pytest

from tests.support.system.http import get
from tests.support.system.ports import free_port
from tests.support.system.programs import ServerProcess

PROGRAM = os.environ.get("MESHD_CONSUL") or shutil.which("consul") or ""
needs_consul = pytest.mark.skipif(not PROGRAM, reason="needs consul")


class ConsulAgent(ServerProcess):
    """An agent that is ready when it has elected itself. ``url`` is for ``--registry``."""

    def __init__(self, folder: Path, token: str = "", **settings: Any) -> None:
        self.folder, self.token, self.port = folder, token, free_port()
        self.url = f"consul://127.0.0.1:{self.port}"
        ports = {"http": self.port, "dns": -1} | {name: free_port() for name in ("server", "serf_lan", "serf_wan")}
        config = {
            "server": True,
            "bootstrap": True,
            "node_name": "here",
            "data_dir": str(folder / "data"),
            "bind_addr": "127.0.0.1",
            "client_addr": "127.0.0.1",
            # It would ask its makers whether there is a newer one.
            "disable_update_check": True,
            "performance": {"raft_multiplier": 1},
            "leave_on_terminate": False,
            **settings,
            "ports": ports | settings.get("ports", {}),
        }
        path = folder / "consul.json"
        path.write_text(json.dumps(config))
        command = [PROGRAM, "agent", "-config-file", str(path)]
        super().__init__(command, folder / "log", self._leads, env={**os.environ, "CHECKPOINT_DISABLE": "1"})

    def _leads(self) -> bool:
        return bool(self.ask("GET", "status/leader")) and "consul" in self.ask("GET", "catalog/services")

    def ask(self, method: str, path: str, body: object = None) -> Any:
        url = f"http://127.0.0.1:{self.port}/v1/{path}"
        return json.loads(get(url, method, body, x_consul_token=self.token) or "null")

    def register(self, service: str, port: int, **fields: object) -> None:
        """An instance beside this agent, whose check passes until told otherwise."""
        check = {"CheckID": f"{service}-{port}", "TTL": "1h"}
        about = {"ID": f"{service}-{port}", "Name": service, "Port": port, "Check": check}
        self.ask("PUT", "agent/service/register", about | fields)
        # Only what a check was told is remembered by an agent that is killed.
        self.set_check(service, port, "pass")

    def deregister(self, service: str, port: int) -> None:
        """It is gone."""
        self.ask("PUT", f"agent/service/deregister/{service}-{port}")

    def set_check(self, service: str, port: int, state: str) -> None:
        """``pass``, ``warn`` or ``fail``."""
        self.ask("PUT", f"agent/check/{state}/{service}-{port}")
