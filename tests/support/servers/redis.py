"""A redis-server of a test's own: on a free port of loopback, in a directory of its own, ended by its process."""

from __future__ import annotations

import contextlib
import random
import shutil
import subprocess
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import attrs
import pytest
import trio

from meshd.certs.tls.clients import client_tls
from meshd.net.clients.http import ClientContext
from meshd.net.clients.redis import RedisClient
from meshd.net.clients.resp import read_server
from meshd.net.memory import StaticResolver
from meshd.net.network import open_socket_network
from meshd.net.timers import Timers
from tests.support.system.ports import free_port
from tests.support.system.programs import PATIENCE

PROGRAM = shutil.which("redis-server")
needs_redis = pytest.mark.skipif(PROGRAM is None, reason="there is no redis-server on PATH")


@attrs.define
class RealRedis:
    """One that can be ended and begun again at the same port, which forgets everything."""

    folder: Path
    options: tuple[str, ...] = ()
    port: int = 0
    process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Begin, and wait until it listens."""
        if not self.port:
            self.port = free_port()
        common = ("--bind", "127.0.0.1", "--save", "", "--appendonly", "no", "--dir", str(self.folder))
        port = () if "--port" in self.options else ("--port", str(self.port))
        log = self.folder / "log"
        self.process = subprocess.Popen([str(PROGRAM), *common, *port, "--logfile", str(log), *self.options])
        until = time.monotonic() + PATIENCE
        while not (log.exists() and "Ready to accept connections" in log.read_text()):
            assert self.process.poll() is None, log.read_text() if log.exists() else "it does not start"
            assert time.monotonic() < until, "it does not start"
            time.sleep(0.01)
        log.unlink()

    def stop(self) -> None:
        """End it."""
        if self.process is not None:
            self.process.terminate()
            self.process.wait(PATIENCE)
            self.process = None


@contextlib.contextmanager
def real_redis(folder: Path, *options: str) -> Iterator[RealRedis]:
    """Run one."""
    server = RealRedis(folder, options)
    try:
        server.start()
        yield server
    finally:
        server.stop()


@asynccontextmanager
async def redis_client(url: str, logins: Path | None = None) -> AsyncIterator[RedisClient]:
    resolver = StaticResolver({"localhost": ("127.0.0.1",)})
    async with open_socket_network() as network, trio.open_nursery() as nursery:
        context = ClientContext(network, resolver, Timers(), random.Random(), time.time, client_tls)
        client = RedisClient(read_server(url), context, logins=str(logins or ""))
        client.keep(nursery.start_soon)
        yield client
        client.close()
