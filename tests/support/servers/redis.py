"""A real redis-server on a free port of loopback."""

from __future__ import annotations

import random
import shutil
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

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
from tests.support.system.programs import PATIENCE, ServerProcess

PROGRAM = shutil.which("redis-server")
needs_redis = pytest.mark.skipif(PROGRAM is None, reason="there is no redis-server on PATH")


class RealRedis(ServerProcess):
    """A server that has lost its data when it is started again."""

    def __init__(self, folder: Path, *options: str) -> None:
        self.port = free_port()
        command = [
            PROGRAM,
            "--bind",
            "127.0.0.1",
            "--save",
            "",
            "--appendonly",
            "no",
            "--port",
            str(self.port),
            *options,
        ]
        super().__init__(command, folder / "log", lambda: "Ready to accept connections" in self.log.read_text())

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait(PATIENCE)


@asynccontextmanager
async def redis_client(url: str, logins: Path | None = None) -> AsyncIterator[RedisClient]:
    resolver = StaticResolver({"localhost": ("127.0.0.1",)})
    async with open_socket_network() as network, trio.open_nursery() as nursery:
        context = ClientContext(network, resolver, Timers(), random.Random(), time.time, client_tls)
        client = RedisClient(read_server(url), context, logins=str(logins or ""))
        client.ensure_running(nursery.start_soon)
        yield client
        client.close()
