"""The parts of an HTTP/2 stream that client and server share: the received body and the sending of a body."""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from typing import Final

import trio

from meshd.errors import ConnectionLost, ProtocolError
from meshd.net.http.body import Encoder
from meshd.net.http.h2.connection import H2Engine, Waiter
from meshd.net.http.h2.state import DEFAULT_WINDOW
from meshd.net.http.h2.windows import GrowingWindow
from meshd.net.http.headers import Headers
from meshd.units import KIB

MAX_BODY_PIECES: Final = 1024
"""Number of frames of a body that are stored separately. With a few bytes each, they would need ten times the memory
that the window allows."""
MAX_PIECE_SIZE: Final = 256 * KIB
"""Bytes that a reader gets at once. The window opens for them, so a paused stream holds a window and one piece."""


class H2Body:
    """A received body (``Body``). The window opens only for bytes that were read.

    ``ended`` becomes true only when the reader has seen the end. Otherwise a reader that checks it, sends its data
    and checks again could miss the end, and never forward it.
    """

    __slots__ = (
        "_arrived",
        "_complete",
        "_declared_length",
        "_error",
        "_on_first_read",
        "_pieces",
        "_stream",
        "_trailers",
        "_waiter",
        "_window",
        "ended",
        "received",
        "trailers",
    )

    def __init__(self, stream: H2StreamBase, *, expected: int | None, complete: bool) -> None:
        # The stream refers to its body. Without this reference after the end, both need no garbage collection.
        self._stream = None if complete else stream
        self._pieces: list[bytes] = []
        self._arrived = 0
        self._declared_length = expected
        self._complete = complete
        self._error: Exception | None = None
        self._waiter: Waiter | None = None
        self._window: GrowingWindow | None = None
        self._trailers: Headers | None = None
        self._on_first_read: Callable[[], Awaitable[None]] | None = None
        self.ended = complete
        self.received = 0
        """Number of bytes that were read so far."""
        self.trailers: Headers | None = None

    # Called by the engine

    def feed(self, data: bytes, *, ended: bool) -> None:
        """Data has arrived.

        Raises:
            ProtocolError: the body is longer or shorter than declared.
        """
        if self._error is not None:
            return
        self._arrived += len(data)
        if self._declared_length is not None and self._arrived > self._declared_length:
            # The reader must never get more than the declared length, which it may have forwarded.
            raise _wrong_length_error()
        if data:
            self._pieces.append(data)
            if len(self._pieces) >= MAX_BODY_PIECES:
                self._pieces = _join_pieces(self._pieces)
        if ended:
            self.complete(None)
        if self._waiter is not None:
            self._waiter.wake()

    def complete(self, trailers: Headers | None) -> None:
        """No more data will arrive.

        Raises:
            ProtocolError: the body is longer or shorter than declared.
        """
        if self._error is not None:
            return
        if self._declared_length not in (None, self._arrived):
            raise _wrong_length_error()
        self._complete = True
        self._trailers = trailers
        if self._waiter is not None:
            self._waiter.wake()

    def fail(self, error: Exception, *, at_once: bool) -> None:
        """No more data can be received; ``at_once`` also discards data that has arrived."""
        if self.ended or (self._complete and not at_once):
            return
        if self._error is None:
            self._error = error
        if at_once and self._pieces:
            self.discard()
        if self._waiter is not None:
            self._waiter.wake()

    def discard(self) -> None:
        """Return the window of bytes that will never be read."""
        if self._window is not None:
            self._close_window()
        if self._pieces:
            # A reader must not take the rest for the whole body.
            self._complete = False
            if self._error is None:
                self._error = ConnectionLost("the stream was closed before its body was read")
            size = sum(map(len, self._pieces))
            self._pieces.clear()
            assert self._stream is not None, "no data arrives after the end"
            self._stream.acknowledge(size)

    @property
    def has_unread_data(self) -> bool:
        """Whether data waits for the reader."""
        return bool(self._pieces)

    def hold(self) -> None:
        """Behave like an empty body. The data that arrives belongs to a tunnel, if one is accepted."""
        self._declared_length = None
        self.ended = True

    def release(self) -> None:
        """The tunnel begins, or was refused."""
        self.ended = self._complete and not self._pieces

    def before_first_read(self, callback: Callable[[], Awaitable[None]]) -> None:
        """Call ``callback`` when the body is first read."""
        self._on_first_read = callback

    # Called by the user of the stream

    async def receive(self) -> bytes:
        while True:
            piece = self.receive_nowait()
            if piece or self.ended:
                return piece
            if self._error is not None:
                raise self._error
            if self._on_first_read is not None:
                callback, self._on_first_read = self._on_first_read, None
                await callback()
                continue
            if self._waiter is None:
                self._waiter = Waiter()
            stream = self._stream
            assert stream is not None
            if self._window is not None:
                stream.acknowledge(self._window.grow())
            stream.read_deadline = trio.current_time() + stream.engine.stream_idle
            try:
                await self._waiter.wait()
            finally:
                stream.read_deadline = math.inf

    def receive_nowait(self) -> bytes:
        pieces = self._pieces
        if not pieces:
            if self._complete:
                self._finish()
            return b""
        if len(pieces) == 1:
            piece = pieces.pop()
        elif self._arrived - self.received <= MAX_PIECE_SIZE:
            piece = b"".join(pieces)
            pieces.clear()
        else:
            pieces = self._pieces = _join_pieces(pieces)
            piece = pieces.pop(0)
        self.received += len(piece)
        if self._complete and not pieces:
            self._finish()
        else:
            self._acknowledge(len(piece))
        return piece

    def _acknowledge(self, size: int) -> None:
        stream = self._stream
        assert stream is not None, "no data arrives after the end"
        if self._window is None and self.received > DEFAULT_WINDOW and self._error is None:
            self._window = stream.engine.codec.growing_window()
        stream.acknowledge(size if self._window is None else self._window.read(size))

    def _close_window(self) -> None:
        window, self._window = self._window, None
        assert window is not None
        window.close()

    def _finish(self) -> None:
        if self._window is not None:
            self._close_window()
        self._stream = None
        self.ended = True
        self.trailers = self._trailers


def _join_pieces(pieces: list[bytes]) -> list[bytes]:
    """The same bytes in few pieces of at most ``MAX_PIECE_SIZE``."""
    joined: list[bytes] = []
    start = size = 0
    for index, piece in enumerate(pieces):
        size += len(piece)
        if size > MAX_PIECE_SIZE:
            joined.append(b"".join(pieces[start:index]))
            start, size = index, len(piece)
    joined.append(b"".join(pieces[start:]))
    return joined


def _wrong_length_error() -> ProtocolError:
    return ProtocolError("the body does not have the declared length", detail="http2.content_length_mismatch")


class H2StreamBase(ABC):
    """The common part of both kinds of streams (``Stream``). Only the two sides may have subclasses."""

    __slots__ = (
        "_encoder",
        "_error",
        "aborted",
        "bytes_sent",
        "engine",
        "read_deadline",
        "room",
        "send_ended",
        "stream_id",
        "write_deadline",
    )

    def __init__(self, engine: H2Engine, stream_id: int) -> None:
        self.engine = engine
        self.stream_id = stream_id
        self.room: Waiter | None = None
        self.read_deadline = math.inf
        self.write_deadline = math.inf
        self.send_ended = False
        self.aborted = False
        self.bytes_sent = 0
        self._encoder: Encoder | None = None
        self._error: Exception | None = None

    def acknowledge(self, size: int) -> None:
        """The user of the stream has read data."""
        engine = self.engine
        if size and not engine.closed:
            engine.codec.acknowledge(self.stream_id, size)
            engine.flush()

    @property
    def has_failed(self) -> bool:
        """Whether the stream was aborted or reset, or the connection failed."""
        return self._error is not None

    def check(self) -> None:
        """Raise the error that ended the stream."""
        if self._error is not None:
            raise self._error

    def begin_nowait(self, headers: Headers, data: bytes, *, end: bool) -> bool:
        """Send a head with the first bytes of its body, if this is possible immediately, as for most messages.

        Returns:
            False when it is not possible. Then nothing was sent, and ``begin`` must be called.
        """
        engine = self.engine
        if not (engine.has_room_for(len(data)) and engine.codec.send_message(self.stream_id, headers, data, end=end)):
            return False
        self.send_ended = end
        self.bytes_sent = len(data)
        engine.flush()
        return True

    async def begin(self, headers: Headers, data: bytes, *, end: bool) -> None:
        """Send a head and the first bytes of its body, as fast as the windows and the socket allow."""
        self.send_ended = end and not data
        self.engine.codec.send_head(self.stream_id, headers, end=self.send_ended)
        self.engine.flush()
        if data:
            await self.write(data, end=end)

    async def write(self, data: bytes, *, end: bool) -> None:
        """Send bytes of the body, as fast as the windows and the socket allow."""
        engine, codec = self.engine, self.engine.codec
        offset, size = 0, len(data)
        deadline = math.inf
        try:
            self.check()
            while offset < size:
                room = engine.room(self.stream_id)
                if room <= 0:
                    if deadline == math.inf:
                        # One deadline for the whole piece, so that a peer gains no time by opening its window byte by
                        # byte.
                        deadline = trio.current_time() + engine.send_timeout
                    self.write_deadline = deadline
                    await engine.wait_room(self)
                    self.write_deadline = math.inf
                    self.check()
                    continue
                # Compiled code would also copy a slice of everything.
                piece = data if size <= room and not offset else data[offset : offset + room]
                offset += len(piece)
                self.send_ended = end and offset == size
                codec.send_data(self.stream_id, piece, end=self.send_ended)
                self._count_sent(len(piece))
            if end and not self.send_ended:
                codec.send_data(self.stream_id, b"", end=True)
                self.send_ended = True
                engine.flush()
        finally:
            self.write_deadline = math.inf
            # A stream that stops sending wakes the next one, so that all room is used.
            engine.pass_room_on()

    def send_nowait(self, data: bytes) -> bool:
        """See ``PieceSink``."""
        engine, encoder = self.engine, self._encoder
        if encoder is None or self.send_ended or self._error is not None or len(data) > engine.room(self.stream_id):
            return False
        engine.codec.send_data(self.stream_id, encoder.encode(data, end=False), end=False)
        self._count_sent(len(data))
        return True

    def _count_sent(self, size: int) -> None:
        self.bytes_sent += size
        if self.read_deadline < math.inf:
            # A stream is idle only if neither side sends data.
            self.read_deadline = trio.current_time() + self.engine.stream_idle
        self.engine.flush()

    def write_trailers(self, trailers: Headers) -> None:
        """End the message with trailers."""
        self.check()
        if trailers.lines:
            self.engine.codec.send_head(self.stream_id, trailers, end=True)
        else:
            self.engine.codec.send_data(self.stream_id, b"", end=True)
        self.send_ended = True
        self.engine.flush()

    def fail_sending(self, error: Exception) -> None:
        """Nothing can be sent any more."""
        if self._error is None:
            self._error = error
        if self.room is not None:
            self.room.wake()

    @abstractmethod
    def abort(self, error: Exception) -> None:
        """See ``ServerStream`` and ``ClientStream``."""
