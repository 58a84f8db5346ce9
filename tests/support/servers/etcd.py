"""A real etcd on loopback, for tests that ask one; Debian's package etcd-server has it."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.support.system.http import get
from tests.support.system.ports import free_port
from tests.support.system.programs import ServerProcess

ETCD = shutil.which("etcd") or ""
needs_etcd = pytest.mark.skipif(not ETCD, reason="needs etcd (Debian package etcd-server)")


class Etcd(ServerProcess):
    """A server that keeps its data when it is started again."""

    def __init__(self, directory: Path, *flags: str, scheme: str = "http") -> None:
        self.directory, self.port = directory, free_port()
        self.url = f"{scheme}://127.0.0.1:{self.port}"
        self.peer = f"http://127.0.0.1:{free_port()}"
        command = [
            *(ETCD, "--data-dir", str(directory / "data"), "--log-level", "error"),
            *("--listen-client-urls", self.url, "--advertise-client-urls", self.url),
            *("--listen-peer-urls", self.peer, "--initial-advertise-peer-urls", self.peer),
            *("--initial-cluster", f"default={self.peer}", *flags),
        ]
        super().__init__(
            command, directory / "etcd.log", lambda: scheme != "http" or self.ask("kv/range", {"key": "YQ=="})
        )

    def ask(self, path: str, body: object, token: str = "") -> Any:
        return json.loads(get(f"{self.url}/v3/{path}", "POST", body, authorization=token))

    def add_user(self, name: str, password: str) -> None:
        """A user with a role of the same name."""
        self.ask("auth/user/add", {"name": name, "password": password})
        self.ask("auth/role/add", {"name": name})
        self.ask("auth/user/grant", {"user": name, "role": name})


@contextmanager
def cluster(directory: Path, size: int = 3) -> Iterator[list[Etcd]]:
    """Servers that are one etcd; all are gone when the block ends."""
    servers = [Etcd(directory / str(number)) for number in range(size)]
    members = ",".join(f"{server.directory.name}={server.peer}" for server in servers)
    try:
        for server in servers:
            server.command += ("--name", server.directory.name, "--initial-cluster", members)
            server.launch()
        for server in servers:
            server.wait()
        yield servers
    finally:
        for server in servers:
            server.kill()
