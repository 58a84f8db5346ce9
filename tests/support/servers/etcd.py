"""A real etcd on loopback, for tests that ask one; Debian's package etcd-server has it."""

from __future__ import annotations

import json
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.error import URLError
from urllib.request import ProxyHandler, Request, build_opener

import pytest

from tests.support.system.ports import free_port

ETCD = shutil.which("etcd") or ""
needs_etcd = pytest.mark.skipif(not ETCD, reason="needs etcd (Debian package etcd-server)")
PATIENCE = 120.0


class Etcd:
    """A server that can be stopped and started again with what it knows."""

    def __init__(self, directory: Path, *flags: str, scheme: str = "http") -> None:
        self.directory = directory
        self.port = free_port()
        self.flags = flags
        self.url = f"{scheme}://127.0.0.1:{self.port}"
        self.peer = f"http://127.0.0.1:{free_port()}"
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        self.launch()
        self.wait()

    def launch(self) -> None:
        command = [
            *(ETCD, "--data-dir", str(self.directory / "data"), "--log-level", "error"),
            *("--listen-client-urls", self.url, "--advertise-client-urls", self.url),
            *("--listen-peer-urls", self.peer, "--initial-advertise-peer-urls", self.peer),
            *("--initial-cluster", f"default={self.peer}", *self.flags),
        ]
        with (self.directory / "etcd.log").open("ab") as log:
            self._process = subprocess.Popen(command, stdout=log, stderr=log, cwd=self.directory)

    def wait(self) -> None:
        deadline = time.monotonic() + PATIENCE
        while self.url.startswith("http:"):
            try:
                self.ask("kv/range", {"key": "YQ=="})
            except (URLError, OSError):
                assert time.monotonic() < deadline, (self.directory / "etcd.log").read_text()
                time.sleep(0.05)
            else:
                return

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None

    def ask(self, path: str, asked: object, token: str = "") -> Any:
        request = Request(
            f"{self.url}/v3/{path}", json.dumps(asked).encode(), {"authorization": token} if token else {}
        )
        with build_opener(ProxyHandler({})).open(request, timeout=60) as answer:
            return json.loads(answer.read())


@contextmanager
def etcd(directory: Path, *flags: str, scheme: str = "http") -> Iterator[Etcd]:
    """A server that is gone when the block ends."""
    directory.mkdir(parents=True, exist_ok=True)
    server = Etcd(directory, *flags, scheme=scheme)
    try:
        server.start()
        yield server
    finally:
        server.kill()


@contextmanager
def cluster(directory: Path, size: int = 3) -> Iterator[list[Etcd]]:
    """Servers that are one etcd; all are gone when the block ends."""
    servers = [Etcd(directory / str(number)) for number in range(size)]
    members = ",".join(f"{server.directory.name}={server.peer}" for server in servers)
    try:
        for server in servers:
            server.directory.mkdir(parents=True)
            server.flags = ("--name", server.directory.name, "--initial-cluster", members)
            server.launch()
        for server in servers:
            server.wait()
        yield servers
    finally:
        for server in servers:
            server.kill()
