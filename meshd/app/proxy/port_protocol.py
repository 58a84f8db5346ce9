"""Finds out whether a port of the application speaks HTTP, and disturbs its server as little as possible.

1. A database is known by its port or its program, and gets no connection.
2. A server that sends first, as for SMTP, gets no data.
3. Any other one gets an ``OPTIONS`` request. The headers follow only if it does not answer the first line, because
   Redis logs ``Host:`` as an attack. Node.js and Go refuse its ``Expect`` header before the application sees it.
4. If it closes the connection or refuses plaintext, a second connection offers TLS.
"""

from __future__ import annotations

import ssl
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from typing import Final

import attrs
import trio

from meshd.app.proxy.port_choice import PortProtocol
from meshd.errors import ConnectionLost
from meshd.net.abc import Connection, Network
from meshd.net.address import Address
from meshd.units import SECONDS

DATABASE_PORTS: Final = frozenset({25, 1433, 1521, 3306, 5432, 5672, 6379, 6432, 9042, 11211, 26257, 27017})
"""The default ports of databases, brokers and mail servers. Their protocol is TCP, also when nobody declares it."""
DATABASE_PROGRAMS: Final = frozenset(
    {
        "mariadbd",
        "memcached",
        "mongod",
        "mysqld",
        "pgbouncer",
        "postgres",
        "postmaster",
        "redis-server",
        "valkey-server",
    }
)
"""Most of them log each connection that does not speak their protocol."""
PAUSE: Final = 0.1 * SECONDS
"""How long a server has for its greeting, and to refuse the first line."""
ANSWER_TIMEOUT: Final = 30 * SECONDS
"""From the accepted connection to the verdict for a silent server. Development servers listen while they compile."""
_REQUEST: Final = (
    b"OPTIONS /meshd-probe HTTP/1.1\r\n",
    b"Host: localhost\r\nExpect: meshd-probe\r\nConnection: close\r\n\r\n",
)
"""The target ``*`` would be the usual one, but Next.js logs an exception for it."""
_TLS_RECORDS: Final = (b"\x15\x03", b"\x16\x03")
"""An alert and a handshake (RFC 8446, 5.1)."""
_SETTINGS_FRAME: Final = b"\x04\x00\x00\x00\x00\x00"
"""The first frame of an HTTP/2 server, after its three bytes of length (RFC 9113, 3.4)."""


def protocol_of(answer: bytes) -> PortProtocol | None:
    """The protocol of a server with these first bytes; None if it may also be TLS."""
    if answer.startswith(_TLS_RECORDS):
        return PortProtocol.TLS
    if answer[3:].startswith(_SETTINGS_FRAME):
        return PortProtocol.HTTP2
    if answer.startswith(b"HTTP/"):
        # Go and nginx explain in plaintext that they need TLS.
        return None if b" 400 " in answer[:13] and b"HTTPS" in answer else PortProtocol.HTTP
    return PortProtocol.TCP if answer else None


@attrs.frozen
class ProtocolProbe:
    """Asks the servers of one application."""

    network: Network
    awaits_accept: Callable[[Address, Address], bool]
    find_program: Callable[[Address], Awaitable[str]]

    async def find(self, address: Address) -> PortProtocol | None:
        """The protocol at an address; None if the port has closed."""
        if address.port in DATABASE_PORTS or await self.find_program(address) in DATABASE_PROGRAMS:
            return PortProtocol.TCP
        try:
            answer = await self._ask(address, b"", *_REQUEST)
            if answer is None:
                return PortProtocol.TCP
            if protocol := protocol_of(answer):
                return protocol
            second = await self._ask(address, _client_hello())
        except ConnectionLost:
            return None
        # A server that has restarted may only now answer, and refuses these bytes in HTTP.
        return protocol_of(second or b"") or PortProtocol.TCP

    async def _ask(self, address: Address, *parts: bytes) -> bytes | None:
        """Send parts until the server answers. Returns b"" if it closes the connection, and None if it stays silent."""
        with closing(await self.network.connect(address)) as connection, suppress(OSError, ConnectionLost):
            while self.awaits_accept(connection.local, connection.peer):  # noqa: ASYNC110 - it is another process
                await trio.sleep(PAUSE / 2)
            for part in parts:
                if part:
                    await connection.send(part)
                with trio.move_on_after(ANSWER_TIMEOUT if part is parts[-1] else PAUSE):
                    return await _receive_answer(connection)
            return None
        return b""


async def _receive_answer(connection: Connection) -> bytes:
    answer = bytes(await connection.receive())
    if answer.startswith(b"HTTP/"):
        # A server that cannot send the rest of its response would log an error.
        with trio.move_on_after(PAUSE, shield=True), suppress(OSError, ConnectionLost):
            while await connection.receive():
                pass
    return answer


def _client_hello() -> bytes:
    outgoing = ssl.MemoryBIO()
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="localhost")
    with suppress(ssl.SSLWantReadError):
        client.do_handshake()
    return outgoing.read()
