"""A Redis in memory: it greets, and a test says what else it answers."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

from meshd.net.abc import Connection
from meshd.net.address import Address
from meshd.testing import Mesh
from tests.support.fakes.backends import RawUpstream
from tests.support.servers.redis import RealRedis

REDIS_HOST = "redis-release-master"
"""What the samples call it."""


class Commands:
    """What a fake is told, command by command."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._data = b""

    async def next(self) -> list[bytes]:
        words: list[bytes] = []
        count = int((await self._until(b"\r\n"))[1:])
        while len(words) < count:
            size = int((await self._until(b"\r\n"))[1:])
            while len(self._data) < size + 2:
                self._data += await self._more()
            words.append(self._data[:size])
            self._data = self._data[size + 2 :]
        return words

    async def _until(self, end: bytes) -> bytes:
        while end not in self._data:
            self._data += await self._more()
        found, _, self._data = self._data.partition(end)
        return found

    async def _more(self) -> bytes:
        data = await self._connection.receive()
        if not data:
            raise trio.ClosedResourceError
        return data


Behave = Callable[[Connection, list[bytes]], Awaitable[None]]


def fake_redis(behave: Behave) -> RawUpstream:
    """A Redis that greets, and leaves the rest to ``behave``."""

    async def serve(connection: Connection, _: RawUpstream) -> None:
        commands = Commands(connection)
        while True:
            command = await commands.next()
            if command == [b"PING"]:
                await connection.send(b"+PONG\r\n")
            else:
                await behave(connection, command)

    return RawUpstream(serve)


@asynccontextmanager
async def redis_at(mesh: Mesh, upstream: RawUpstream) -> AsyncIterator[None]:
    """Have a Redis on a machine of its own while this lasts."""
    ip = "10.9.9.9"
    mesh.names[REDIS_HOST] = (ip,)
    async with trio.open_nursery() as nursery:
        await nursery.start(upstream.run, mesh.network.machine(ip), Address(ip, 6379))
        yield
        nursery.cancel_scope.cancel()


@pytest.fixture
def bridge(tmp_path: Path) -> Iterator[RawUpstream]:
    """A real redis-server inside the mesh. Whoever asks it is answered before virtual time goes on."""
    with RealRedis(tmp_path) as redis:

        async def serve(connection: Connection, _: RawUpstream) -> None:
            with socket.create_connection(("127.0.0.1", redis.port)) as real:
                while data := await connection.receive():
                    real.sendall(data)
                    await connection.send(real.recv(65536))

        yield RawUpstream(serve)
