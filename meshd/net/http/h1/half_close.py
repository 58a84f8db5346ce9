"""Finds out whether a client that closed its sending side still waits for the response.

A client that waits and a client that has disconnected look the same to TCP: no more data will arrive. But a machine
without an open connection answers new data with a reset. All responses begin with the same bytes. So the proxy sends
these first, one at a time, and a waiting client only sees a slow response. During a chunked response, it sends a zero
before the next chunk size instead.

The first byte is delayed, because some programs process the result of each read separately. Nearly all responses have
begun by then.

Source: Linux, ``tcp_rcv_state_process`` and ``tcp_timewait_state_process``: new data after a close is reset.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Protocol

import trio

from meshd.errors import MeshdError
from meshd.net.abc import AcknowledgedConnection, Connection, TlsInfo
from meshd.net.address import Address
from meshd.net.backoff import Backoff
from meshd.net.http.abc import ServerStream
from meshd.net.http.body import ChunkedEncoder, Encoder
from meshd.net.http.h1.connection import H1Transport
from meshd.net.tcp import socket_of

RESPONSE_PREFIX = b"HTTP/1."
"""The beginning of every response, for both HTTP versions."""
PROBE_BACKOFF = Backoff(first=0.25, maximum=16.0)
"""Seconds before each byte. The last one is sent after half a minute."""


class PartiallySentConnection:
    """A connection on which the first bytes of the next message were already sent (``Connection``).

    Created by ``HalfClosedProbe``.
    """

    def __init__(self, inner: Connection) -> None:
        self.inner = inner
        self.sent_ahead = 0
        """Number of bytes of the next message that were already sent."""
        self.local: Address = inner.local
        self.peer: Address = inner.peer
        self.tls: TlsInfo | None = inner.tls
        self.transport = socket_of(inner)
        """For ``socket_of``."""

    @property
    def on_hangup(self) -> Callable[[], None] | None:
        return self.inner.on_hangup

    @on_hangup.setter
    def on_hangup(self, callback: Callable[[], None] | None) -> None:
        self.inner.on_hangup = callback

    @property
    def truncated(self) -> bool:
        return self.inner.truncated

    async def receive(self) -> bytes:
        return await self.inner.receive()

    def receive_nowait(self) -> bytes | None:
        return self.inner.receive_nowait()

    async def send(self, data: bytes) -> None:
        sent_ahead, self.sent_ahead = self.sent_ahead, 0
        await self.inner.send(data[sent_ahead:])

    def send_nowait(self, data: bytes) -> int:
        """See ``Connection``. Uses ``send`` when some bytes were already sent."""
        return 0 if self.sent_ahead else self.inner.send_nowait(data)

    def holds(self, size: int) -> bool:
        return not self.sent_ahead and self.inner.holds(size)

    async def send_eof(self) -> None:
        await self.inner.send_eof()

    def unread(self, data: bytes) -> None:
        self.inner.unread(data)

    def abort(self, error: Exception) -> None:
        self.inner.abort(error)

    def close(self) -> None:
        self.inner.close()

    async def aclose(self) -> None:
        await self.inner.aclose()


class _H1Stream(ServerStream, Protocol):
    """The part of ``H1ServerStream`` that this module needs."""

    @property
    def encoder(self) -> Encoder | None:
        """Adds the framing to the rest of the response."""
        ...


class HalfClosedProbe:
    """Checks during one exchange whether the client is still connected.

    Created when the client has ended its stream.

    Args:
        stream: The exchange. It is over when it has no ``on_abort`` any more.
        transport: The connection.
        on_disconnect: Called once, when the client has disconnected.
    """

    def __init__(self, stream: _H1Stream, transport: H1Transport, on_disconnect: Callable[[], None]) -> None:
        self._stream = stream
        self._transport = transport
        self._on_disconnect = on_disconnect
        self._probes = 0
        self._check()
        self._schedule_probe()

    def _is_over(self) -> bool:
        return self._stream.on_abort is None or self._stream.ended

    def _check(self) -> None:
        """Report a client that has disconnected. Otherwise wait for the event."""
        if self._is_over():
            return
        connection = self._transport.connection
        inner = connection.inner if isinstance(connection, PartiallySentConnection) else connection
        if isinstance(inner, AcknowledgedConnection) and inner.peer_closed():
            self._on_disconnect()
        else:
            # The end of the stream was already reported, so the next event is a reset.
            connection.on_hangup = self._check

    def _schedule_probe(self) -> None:
        deadlines = self._transport.deadlines
        if deadlines is not None and self._probes < len(RESPONSE_PREFIX) and not self._is_over():
            deadlines.after(PROBE_BACKOFF.bound(self._probes + 1), self._probe)

    def _probe(self) -> None:
        self._check()
        if self._is_over():
            return
        try:
            self._send_ahead()
        except (MeshdError, trio.ClosedResourceError):
            self._on_disconnect()
            return
        self._probes += 1
        self._schedule_probe()

    def _send_ahead(self) -> None:
        transport, stream = self._transport, self._stream
        if transport.deadlines is None or transport.deadlines.write_deadline != math.inf:
            # Data that is being sent has the same effect.
            return
        if not transport.state.answerable:
            if isinstance(stream.encoder, ChunkedEncoder):
                transport.connection.send_nowait(b"0")
        elif stream.body.ended:
            # Otherwise the code that reads the request will notice the end, and may still use the original connection.
            connection = (
                transport.connection
                if isinstance(transport.connection, PartiallySentConnection)
                else PartiallySentConnection(transport.connection)
            )
            if connection.inner.send_nowait(RESPONSE_PREFIX[connection.sent_ahead : connection.sent_ahead + 1]):
                connection.sent_ahead += 1
                transport.connection = stream.connection = connection
