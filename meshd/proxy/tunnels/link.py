"""The link of a tunnel, and the reading of first bytes, as both ends need them."""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import trio

from meshd.errors import ConnectionLost, MeshdError, ProtocolError
from meshd.net.abc import Connection
from meshd.net.sniffing import ClientHello, inspect
from meshd.protocol.snapshot.names import MESH_ALPN
from meshd.proxy.own_path import NOTICE_TIME
from meshd.proxy.tunnels.wire import DEAD_AFTER, MAX_LINE_SIZE, REDIAL_AFTER, Message, Signal, decode_message

CONNECTION_ERRORS: Final = (MeshdError, OSError, trio.ClosedResourceError, trio.BrokenResourceError)
MAX_UNSENT_SIGNALS: Final = 16 * 1024
"""A peer that reads nothing loses further signals."""
RETRANSMISSION_MARGIN: Final = 1.0
"""Seconds for TCP's first pause, and for the round trip of the retransmitted signal."""


class Link:
    """The signals between a sidecar and a gateway."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self._last_heard = trio.current_time()
        self._silence = trio.CancelScope(deadline=self._last_heard + DEAD_AFTER)
        self._recovered_at = -math.inf
        self._unsent = bytearray()
        self._has_unsent = trio.Event()

    def is_silent(self, seconds: float = REDIAL_AFTER) -> bool:
        """Whether nothing has arrived for this time."""
        return trio.current_time() >= self._last_heard + seconds

    def is_interrupted(self) -> bool:
        """Whether a ping is overdue, or was a moment ago."""
        return self.is_silent(NOTICE_TIME) or trio.current_time() < self._recovered_at + NOTICE_TIME

    def expect_recovery(self) -> None:
        """A new link shows that an outage has ended. This one must still show that the old connections work.

        TCP doubles its pause before each retransmission, so that can take as long again as the outage.
        """
        now = trio.current_time()
        pause = min(now - self._last_heard + RETRANSMISSION_MARGIN, DEAD_AFTER)
        self._silence.deadline = max(self._silence.deadline, now + pause)

    def send(self, signal: Signal) -> None:
        """Send a signal soon."""
        if len(self._unsent) < MAX_UNSENT_SIGNALS:
            self._unsent.append(signal)
            self._has_unsent.set()

    async def run(self, on_signals: Callable[[bytes], None]) -> str:
        """Exchange signals until the link ends or is silent for too long. Returns the reason, and closes it."""
        try:
            # A failure to send ends the reading too.
            async with trio.open_nursery() as link_nursery:
                link_nursery.start_soon(self._send_signals)
                reason = await self._receive_signals(on_signals)
                link_nursery.cancel_scope.cancel()
        finally:
            self.connection.close()
        return reason

    async def _receive_signals(self, on_signals: Callable[[bytes], None]) -> str:
        with self._silence:
            try:
                while signals := await self.connection.receive():
                    if self.is_silent(NOTICE_TIME):
                        self._recovered_at = trio.current_time()
                    self._last_heard = trio.current_time()
                    self._silence.deadline = self._last_heard + DEAD_AFTER
                    on_signals(signals)
                    await trio.lowlevel.checkpoint()
            except CONNECTION_ERRORS as error:
                return str(error)
            return "the other end has closed the tunnel"
        return f"no heartbeat for {trio.current_time() - self._last_heard:.0f} s"

    async def _send_signals(self) -> None:
        with suppress(*CONNECTION_ERRORS):
            while True:
                await self._has_unsent.wait()
                signals = bytes(self._unsent)
                self._unsent.clear()
                self._has_unsent = trio.Event()
                await self.connection.send(signals)


async def receive_exactly(connection: Connection, size: int) -> bytes:
    """The next bytes.

    Raises:
        ConnectionLost: the connection ends before.
    """
    data = b""
    while len(data) < size:
        data += await _receive_more(connection)
    connection.unread(data[size:])
    return data[:size]


async def receive_message(connection: Connection, kind: type[Message]) -> Message:
    """The first line of a link.

    Raises:
        ConnectionLost, ProtocolError: there is no valid one.
    """
    data = b""
    while b"\n" not in data[:MAX_LINE_SIZE]:
        if len(data) >= MAX_LINE_SIZE:
            raise ProtocolError("the first message of the tunnel is too long")
        data += await _receive_more(connection)
    line, _, rest = data.partition(b"\n")
    if rest:
        connection.unread(rest)
    return decode_message(kind, line)


async def _receive_more(connection: Connection) -> bytes:
    data = await connection.receive()
    if not data:
        raise ConnectionLost("the other end has closed the connection")
    return data


async def peek_hello(connection: Connection) -> ClientHello:
    """The ClientHello of a connection, which stays unread. It is empty without TLS."""
    return (await inspect(connection, tls=True, http=False)).hello or ClientHello()


def is_mesh_client(hello: ClientHello) -> bool:
    """Whether a sidecar would require a certificate of the mesh. Other TLS may reach its application."""
    return not set(hello.alpn).isdisjoint(MESH_ALPN)
