"""A Redis in memory: it greets, and a test says what else it answers."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio

from meshd.net.abc import Connection
from tests.support.fakes.backends import RawUpstream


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
