"""A mutual TLS connection that carries one stream after another, and each stream as a ``Connection``.

A stream behaves like a TLS connection of its own, with END in the place of close_notify. After ``close``, ``reset`` or
``abort``, it never touches the connection again, which may then belong to the next stream.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from functools import partial
from typing import Final

import trio

from meshd.errors import ConnectionLost, MeshdError, strip_traceback
from meshd.net.abc import Connection, TlsInfo
from meshd.net.address import Address
from meshd.net.linger import wait_delivered
from meshd.net.reuse.framing import HEADER_SIZE, Framing
from meshd.net.tcp import LAST_DATA_TIMEOUT, socket_of
from meshd.net.timers import Timers
from meshd.net.tls.connection import CLOSE_NOTIFY_TIMEOUT, MAX_RECORD_SIZE, RECEIVE_CHUNK, SEND_CHUNK, TlsConnection
from meshd.units import KIB

CONNECTION_ERRORS: Final = (MeshdError, trio.ClosedResourceError)
MAX_END_RECORD_SIZE: Final = HEADER_SIZE + 29
"""Bytes of an encrypted END with AES-GCM in TLS 1.2. TLS 1.3 needs fewer."""
MAX_SIZE_BEFORE_RESET: Final = 4 * KIB
"""Maximum undelivered bytes for ``Stream.reset``. With more, the receiver may have paused, and would not see RESET."""
MAX_DISCARDED_SIZE: Final = 64 * KIB
"""Maximum bytes that ``Stream.reset`` reads before it resets the whole connection."""


class ReusableConnection:
    """One side of the connection. Its creator wraps it in the first ``Stream``, and closes it between two streams."""

    __slots__ = ("framing", "is_idle", "secured")

    def __init__(self, secured: Connection, *, is_client: bool) -> None:
        assert isinstance(secured, TlsConnection)
        secured.joins_records = False
        self.secured: TlsConnection = secured
        self.framing: Final = Framing(is_client=is_client)
        self.is_idle = False
        """Whether the last stream was closed after the end of both directions."""

    async def open_stream(self) -> Stream:
        """As the client, begin the next stream. After an error or a cancellation, the caller must call ``close``."""
        self.is_idle = False
        await self.secured.send(self.framing.send_open())
        greeting = b""
        while self.framing.is_opening:
            greeting = await self._receive()
        stream = Stream(self)
        stream.unread(greeting)
        return stream

    async def wait_open(self) -> None:
        """As the server, wait until the client asks for the next stream."""
        while not self.framing.is_opening:
            await self._receive()
        if self.secured.receive_nowait() is not None:
            raise ConnectionLost("the other proxy has not waited for its stream")

    async def accept_stream(self) -> Stream:
        """As the server, begin the stream after ``wait_open``."""
        self.is_idle = False
        await self.secured.send(self.framing.send_accepted())
        return Stream(self)

    async def _receive(self) -> bytes:
        data = await self.secured.receive()
        if not data:
            raise ConnectionLost("the other proxy closed the idle connection")
        return self.framing.receive(data)

    def close(self) -> None:
        """Close without a reset, because the peer may still be reading the last stream."""
        self.secured.close()


class Stream:
    """One TCP connection of a client (``Connection``). Its user closes it."""

    __slots__ = (
        "_error",
        "_framing",
        "_has_partial_frame",
        "_peer_ended",
        "_put_back",
        "_reusable",
        "_secured",
        "_truncated",
        "local",
        "on_idle",
        "peer",
        "tls",
        "transport",
    )

    def __init__(self, reusable: ReusableConnection) -> None:
        secured = reusable.secured
        self.local: Address = secured.local
        self.peer: Address = secured.peer
        self.tls: TlsInfo | None = secured.tls
        self.transport: Connection | None = secured.transport
        """For ``socket_of``. None after the stream has left the connection to the next one."""
        self.on_idle: Callable[[], None] | None = None
        """Called by ``close`` if the connection stays open."""
        self._reusable = reusable
        self._secured = secured
        self._framing = reusable.framing
        self._put_back = b""
        self._truncated = False
        self._has_partial_frame = False
        """True during a send, and for ever after one that has failed or was cancelled."""
        self._error: Exception | None = None
        self._peer_ended: trio.Event | None = None
        """Only for ``wait_delivered``."""

    @property
    def on_hangup(self) -> Callable[[], None] | None:
        """See ``Connection.on_hangup``. As with close_notify, only ``receive`` shows a clean end."""
        if self.transport is None:
            return None
        return self.transport.on_hangup

    @on_hangup.setter
    def on_hangup(self, callback: Callable[[], None] | None) -> None:
        if self.transport is not None:
            self.transport.on_hangup = callback

    @property
    def truncated(self) -> bool:
        return self._truncated

    @property
    def is_reset_by_peer(self) -> bool:
        return self._error is None and self._framing.has_received_reset

    async def receive(self) -> bytes:
        while True:
            data = self._take()
            if data is not None:
                return data
            self._feed(await self._secured.receive())

    def receive_nowait(self) -> bytes | None:
        while True:
            data = self._take()
            if data is not None:
                return data
            frames = self._secured.receive_nowait()
            if frames is None:
                return None
            self._feed(frames)

    def _take(self) -> bytes | None:
        """The next bytes; b"" at the end, None when more frames are needed."""
        if self._error is not None:
            raise self._error
        if self._put_back:
            data, self._put_back = self._put_back, b""
            return data
        if self._framing.has_received_reset:
            raise ConnectionLost("connection reset by peer")
        if self._framing.has_received_end or self._truncated:
            return b""
        return None

    def _feed(self, frames: bytes) -> None:
        if not frames:
            self._truncated = True
            return
        try:
            self._put_back = self._read_payloads(frames)
        except MeshdError as error:
            self.abort(error)
            raise
        if self._peer_ended is not None and self._framing.has_received_end:
            self._peer_ended.set()

    def _read_payloads(self, first: bytes) -> bytes:
        """The payload of a record, and of further ones that have arrived, because one large piece needs fewer sends."""
        payload = self._framing.receive(first)
        record = self._secured.read_record_or_none()
        if not record:
            return payload
        pieces, size = [payload], len(payload)
        while record:
            payload = self._framing.receive(record)
            pieces.append(payload)
            size += len(payload)
            if size > RECEIVE_CHUNK - MAX_RECORD_SIZE:
                break
            record = self._secured.read_record_or_none()
        return b"".join(pieces)

    def unread(self, data: bytes) -> None:
        self._put_back = data + self._put_back

    def holds(self, size: int) -> bool:
        if self._error is not None or self._has_partial_frame or self._framing.has_sent_end:
            return False
        return size <= SEND_CHUNK and self._secured.holds(HEADER_SIZE + size)

    def send_nowait(self, data: bytes) -> int:
        """See ``Connection.send_nowait``. It sends a whole frame or nothing."""
        if not data or not self.holds(len(data)):
            return 0
        self._secured.transport.send_nowait(self._encrypt_frame(data))
        return len(data)

    async def send(self, data: bytes) -> None:
        for start in range(0, len(data), SEND_CHUNK):
            self._check_sendable()
            self._has_partial_frame = True
            piece = data
            if len(data) > SEND_CHUNK:
                piece = data[start : start + SEND_CHUNK]
            await self._secured.transport.send(self._encrypt_frame(piece))
            self._has_partial_frame = False

    def _encrypt_frame(self, data: bytes) -> bytes:
        header = self._framing.send_data_header(len(data))
        if HEADER_SIZE + len(data) <= MAX_RECORD_SIZE:
            return self._secured.encrypt(header + data)
        # With a record of its own, the header costs neither side a copy of the payload.
        self._secured.write(header)
        return self._secured.encrypt(data)

    async def send_eof(self) -> None:
        if self._error is None and self._framing.has_sent_end:
            return
        self._check_sendable()
        self._has_partial_frame = True
        await self._secured.transport.send(self._secured.encrypt(self._framing.send_end()))
        self._has_partial_frame = False

    def _check_sendable(self) -> None:
        if self._error is not None:
            raise self._error
        if self._framing.has_sent_end:
            raise trio.ClosedResourceError("the sending direction of this connection has already ended")
        if self._has_partial_frame:
            raise ConnectionLost("an earlier send on this connection has not finished")

    def unresponsive(self) -> bool:
        return self._error is None and self._secured.unresponsive()

    def peer_closed(self) -> bool:
        return self._error is not None or self._secured.peer_closed()

    def undelivered(self) -> int:
        """See ``BufferedConnection``. END counts as little as a FIN, or the next stream would wait for a delayed ACK."""
        if self._error is not None:
            return 0
        sock = socket_of(self)
        size = self._secured.undelivered() if sock is None else sock.undelivered()
        if self._framing.has_sent_end and size <= MAX_END_RECORD_SIZE:
            return 0
        return size

    async def wait_delivered(self) -> None:
        """As ``linger.wait_delivered``, whose pauses would delay the next stream. Call it after ``send_eof``."""
        if not self.undelivered():
            return
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._cancel_at_next_stream, nursery.cancel_scope)
            await wait_delivered(self)
            nursery.cancel_scope.cancel()

    async def _cancel_at_next_stream(self, scope: trio.CancelScope) -> None:
        """After its own end, the peer sends OPEN or closes the connection only when it needs no more of this stream."""
        if not self._framing.has_received_end:
            self._peer_ended = trio.Event()
            await self._peer_ended.wait()
        if self._error is None and not self._framing.is_opening:
            with contextlib.suppress(*CONNECTION_ERRORS):
                self._secured.unread(await self._secured.receive())
        scope.cancel()

    def can_reset(self) -> bool:
        """Whether ``reset`` is possible."""
        return self._can_end_in_order() and self.undelivered() <= MAX_SIZE_BEFORE_RESET

    def _can_end_in_order(self) -> bool:
        if self._error is not None or self._has_partial_frame or self._truncated:
            return False
        # A peer that still sends reads no frame after END, so only ``abort`` can stop it.
        return self._framing.has_received_end or not self._framing.has_sent_end

    async def reset(self, error: Exception, timers: Timers) -> None:
        """The same as ``abort`` for the peer's application, but the connection stays open if the peer responds in time.

        It needs ``can_reset``, and no other task may use the stream.
        """
        if not self._can_end_in_order():
            # Another task has used the stream since ``can_reset``.
            self.abort(error)
            return
        timer = timers.after(LAST_DATA_TIMEOUT, partial(self.abort, error), self)
        try:
            if not self._framing.has_sent_end:
                await self._secured.transport.send(self._secured.encrypt(self._framing.send_reset()))
            await self._discard_until_end()
            self.close()
        except CONNECTION_ERRORS as failure:
            strip_traceback(failure)
        finally:
            timer.cancel()
            # This has no effect after ``close``.
            self.abort(error)

    async def _discard_until_end(self) -> None:
        size = 0
        while not self._framing.has_received_end:
            frames = await self._secured.receive()
            size += len(frames)
            if not frames or size > MAX_DISCARDED_SIZE:
                raise ConnectionLost("the other proxy has not ended its stream")
            self._framing.receive(frames)
        self._put_back = b""

    def abort(self, error: Exception) -> None:
        if self._error is None:
            self._error = error
            self._secured.abort(error)

    def close(self) -> None:
        """See ``Connection.close``. The connection stays open only if both directions have ended."""
        if self._error is not None:
            return
        self._error = trio.ClosedResourceError("this connection was closed")
        if self._has_partial_frame or self._put_back or not self._framing.is_between_streams():
            self._secured.close()
            return
        self.on_hangup = None
        self.transport = None
        self._reusable.is_idle = True
        if self.on_idle is not None:
            self.on_idle()

    async def aclose(self) -> None:
        """See ``Connection.aclose``. It does not wait for the peer's END, so it also closes the connection."""
        if self._error is not None:
            return
        try:
            with trio.move_on_after(CLOSE_NOTIFY_TIMEOUT):
                await self.send_eof()
        except CONNECTION_ERRORS:
            # The peer has disconnected and cannot receive it.
            pass
        finally:
            self._error = trio.ClosedResourceError("this connection was closed")
            await self._secured.aclose()
