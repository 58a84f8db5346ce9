"""A real Consul agent on loopback, for tests that ask one: a server by itself, which keeps what it knows in a file.

It is found on PATH, or where ``MESHD_CONSUL`` says; tests skip without it.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.error import URLError
from urllib.request import ProxyHandler, Request, build_opener

import attrs
import pytest

from tests.support.system.ports import free_port

PROGRAM = os.environ.get("MESHD_CONSUL") or shutil.which("consul") or ""
needs_consul = pytest.mark.skipif(not PROGRAM, reason="needs consul")
PATIENCE = 60.0


@attrs.define
class ConsulAgent:
    """One that can be killed and begun again at the same port."""

    folder: Path
    settings: dict[str, Any]
    port: int = attrs.field(factory=free_port)
    token: str = ""
    process: subprocess.Popen[bytes] | None = None

    @property
    def url(self) -> str:
        """As ``--registry`` takes it."""
        return f"consul://127.0.0.1:{self.port}"

    def start(self) -> None:
        """Begin, and wait until it leads itself."""
        ports = {"http": self.port, "dns": -1} | {name: free_port() for name in ("server", "serf_lan", "serf_wan")}
        config = {
            "server": True,
            "bootstrap": True,
            "node_name": "here",
            "data_dir": str(self.folder / "data"),
            "bind_addr": "127.0.0.1",
            "client_addr": "127.0.0.1",
            # It would ask its makers whether there is a newer one.
            "disable_update_check": True,
            "performance": {"raft_multiplier": 1},
            "leave_on_terminate": False,
            **self.settings,
            "ports": ports | self.settings.get("ports", {}),
        }
        path = self.folder / "consul.json"
        path.write_text(json.dumps(config))
        with (self.folder / "log").open("ab") as log:
            self.process = subprocess.Popen(
                [PROGRAM, "agent", "-config-file", str(path)],
                stdout=log,
                stderr=log,
                env={**os.environ, "CHECKPOINT_DISABLE": "1"},
            )
        deadline = time.monotonic() + PATIENCE
        while not self._leads():
            assert self.process.poll() is None, (self.folder / "log").read_text()
            assert time.monotonic() < deadline, (self.folder / "log").read_text()
            time.sleep(0.1)

    def _leads(self) -> bool:
        try:
            return bool(self.ask("GET", "status/leader")) and "consul" in self.ask("GET", "catalog/services")
        except (URLError, OSError):
            return False

    def kill(self) -> None:
        """End it at once."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            self.process = None

    def ask(self, method: str, path: str, body: object = None) -> Any:
        """What it answers; its errors are raised."""
        request = Request(
            f"http://127.0.0.1:{self.port}/v1/{path}",
            None if body is None else json.dumps(body).encode(),
            {"x-consul-token": self.token} if self.token else {},
            method=method,
        )
        with build_opener(ProxyHandler({})).open(request, timeout=60) as answer:
            return json.loads(answer.read() or b"null")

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


@contextmanager
def consul(folder: Path, token: str = "", **settings: Any) -> Iterator[ConsulAgent]:
    """An agent, gone when the block ends."""
    agent = ConsulAgent(folder, settings, token=token)
    try:
        agent.start()
        yield agent
    finally:
        agent.kill()
