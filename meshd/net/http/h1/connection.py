"""The receive buffer and the deadlines of one HTTP/1.1 connection, and the bodies that arrive on it.

``H1Transport.buffer`` contains all data that was received but not processed. Code that reads from it takes everything
and returns what belongs to later messages. So no data after a message is lost or used twice.

A server connection waits for the next request, for data of a body, and for space to send. Each wait sets a deadline
and removes it afterwards, which is a single assignment each. One timer for each connection checks the deadlines when
the earliest could have passed. It never moves, so busy connections cost no timer operations. The deadlines are exact,
because no wait is shorter than the time between two checks.
"""

from __future__ import annotations

import math
import re
from collections.abc import Awaitable, Callable
from typing import Final

import trio

from meshd.errors import ConnectionLost
from meshd.net.abc import Connection
from meshd.net.http.abc import PieceSink
from meshd.net.http.body import Decoder, Encoder, UntilCloseDecoder, truncation_error
from meshd.net.http.h1.states import CUT, IDLE, State
from meshd.net.http.headers import Headers
from meshd.net.http.validation import head_too_large
from meshd.net.owners import Abortable
from meshd.net.tcp import SocketConnection, receive_briefly, receive_while
from meshd.net.timers import Timer, Timers
from meshd.units import KIB

SEND_SLICE_SIZE: Final = 256 * KIB
"""Bytes that a client must read within one idle timeout. By default this is less than a kilobyte a second."""
MAX_SMALL_BODY_SIZE: Final = 16 * KIB
"""Maximum bytes of a body for which its head waits briefly. A whole message needs no task for its upload, and is
forwarded with one write."""
MAX_FRAMING_SIZE: Final = 20
"""Bytes that a chunk adds to its data: 16 digits and two line ends."""


class ConnectionDeadlines:
    """The deadlines of one connection. Created and ended by the code that serves the connection.

    Args:
        timers: Runs the checks.
        shortest: Seconds of the shortest possible wait.
        on_expiry: Called once when a deadline has passed.
        owner: The connection.
    """

    __slots__ = (
        "_on_expiry",
        "_owner",
        "_shortest_wait",
        "_timer",
        "_timers",
        "now",
        "read_deadline",
        "write_deadline",
    )

    def __init__(
        self, timers: Timers, shortest: float, on_expiry: Callable[[], None], owner: Abortable | None = None
    ) -> None:
        # Both deadlines are times of trio's clock, and infinite without a wait.
        self.now = trio.lowlevel.current_clock().current_time
        """The method of trio's clock, which saves several calls."""
        self.read_deadline = math.inf
        self.write_deadline = math.inf
        self._timers = timers
        self._shortest_wait = shortest
        self._owner = owner
        self._on_expiry: Callable[[], None] | None = on_expiry
        self._timer: Timer | None = timers.after(shortest, self._check, self._owner)

    def _check(self) -> None:
        now = self.now()
        deadline = min(self.read_deadline, self.write_deadline)
        if deadline <= now:
            assert self._on_expiry is not None
            self._timer = None
            self._on_expiry()
            return
        self._timer = self._timers.at(min(deadline, now + self._shortest_wait), self._check, self._owner)

    def resume(self) -> None:
        """Check again after an expiry that has not ended the connection."""
        self.read_deadline = math.inf
        self._timer = self._timers.after(self._shortest_wait, self._check, self._owner)

    def after(self, seconds: float, callback: Callable[[], None]) -> None:
        """Call ``callback`` after this number of seconds, even when the connection has ended by then."""
        self._timers.after(seconds, callback, self._owner)

    def end(self) -> None:
        """Stop the timer. Idempotent."""
        # Without this reference, the connection needs no garbage collection.
        self._on_expiry = None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None


_BLANK_LINE: Final = re.compile(rb"\n\r?\n")
"""Also ends a head whose lines end with a bare LF, which the parser then repairs or refuses."""


class IncompleteHead(ConnectionLost):
    """The connection ended in the middle of a head."""


class H1Transport:
    """The state of one connection. Created by its codec.

    Args:
        connection: Connected, after the TLS handshake.
        deadlines: The deadlines of a server. For a client, the code that sends the request sets the deadline.
        stream_idle: Maximum seconds to wait for data of a body.
        send_timeout: Seconds in which the peer must accept ``SEND_SLICE_SIZE`` bytes.
    """

    __slots__ = ("_send_timeout", "_stream_idle", "buffer", "connection", "deadlines", "state")

    def __init__(
        self,
        connection: Connection,
        deadlines: ConnectionDeadlines | None = None,
        *,
        stream_idle: float = math.inf,
        send_timeout: float = math.inf,
    ) -> None:
        self.connection = connection
        self.state: State = IDLE
        """See ``net/http/h1/states.py``."""
        self.buffer = b""
        self.deadlines = deadlines
        self._stream_idle = stream_idle
        self._send_timeout = send_timeout

    async def receive(self) -> bytes:
        """The stored data, or the next data from the connection; b"" at the end."""
        data = self.buffer
        if data:
            self.buffer = b""
            return data
        deadlines = self.deadlines
        if deadlines is None:
            return await self.connection.receive()
        deadlines.read_deadline = deadlines.now() + self._stream_idle
        try:
            return await self.connection.receive()
        finally:
            deadlines.read_deadline = math.inf

    def set_reading(self, *, waits: bool) -> None:
        """A wait for data of a body begins or ends."""
        deadlines = self.deadlines
        if deadlines is not None:
            deadlines.read_deadline = deadlines.now() + self._stream_idle if waits else math.inf

    async def receive_head(self, data: bytes, *, limit: int, check: Callable[[bytes, int], None]) -> bytes:
        """The head at the beginning of ``data``. The data after it is stored; after an error, all data.

        Args:
            data: The received part of the head.
            limit: Maximum bytes of the head.
            check: Called with each incomplete head and the number of bytes that it has seen before; may refuse it.

        Raises:
            ProtocolError: 431 when the head is too large, 400 when it cannot become valid.
            IncompleteHead: the connection ended in the middle of the head.
        """
        seen = 0
        while True:
            self.buffer = data
            blank = _BLANK_LINE.search(data, max(0, seen - 2))
            if blank is not None:
                break
            if len(data) > limit:
                raise head_too_large()
            check(data, seen)
            seen = len(data)
            more = await self.connection.receive()
            if not more:
                raise IncompleteHead("the connection ended in the middle of a head")
            data += more
        end = blank.end()
        if end > limit:
            raise head_too_large()
        self.buffer = data[end:]
        return data[:end]

    async def send(self, wire: bytes) -> None:
        """Send all data, within the deadlines for a client that does not read."""
        deadlines = self.deadlines
        if deadlines is None:
            await self.connection.send(wire)
            return
        try:
            # A large response to a slow client is sent in slices, because the deadline applies to each slice.
            for offset in range(0, len(wire), SEND_SLICE_SIZE):
                deadlines.write_deadline = deadlines.now() + self._send_timeout
                await self.connection.send(wire[offset : offset + SEND_SLICE_SIZE])
        finally:
            self._end_send(deadlines)

    def send_piece(self, encoder: Encoder | None, data: bytes) -> bool:
        """See ``PieceSink``."""
        if encoder is None or not self.connection.holds(len(data) + MAX_FRAMING_SIZE):
            return False
        self.connection.send_nowait(encoder.encode(data, end=False))
        if self.deadlines is not None:
            self._end_send(self.deadlines)
        return True

    async def splice(self, pipe: int, size: int) -> None:
        """Send this number of bytes from a pipe. At most one slice."""
        connection, deadlines = self.connection, self.deadlines
        assert isinstance(connection, SocketConnection), "see net/http/relay.py"
        assert deadlines is not None, "a client's stream does it by itself"
        deadlines.write_deadline = deadlines.now() + self._send_timeout
        try:
            while size:
                size -= await connection.splice_from(pipe, size)
        finally:
            self._end_send(deadlines)

    def _end_send(self, deadlines: ConnectionDeadlines) -> None:
        deadlines.write_deadline = math.inf
        if deadlines.read_deadline < math.inf:
            # A body or tunnel is idle only if neither side sends data.
            deadlines.read_deadline = deadlines.now() + self._stream_idle

    def abort(self, error: Exception) -> None:
        """Abort the running exchange and its connection."""
        self.state = CUT
        self.buffer = b""
        self.connection.abort(error)


PIECES_PER_TURN: Final = 64
"""Number of pieces that are read without waiting before other tasks run."""


class H1Body:
    """An arriving body (``Body``). A decoder removes its framing. Created by the codecs for each message."""

    __slots__ = ("_before_first_wait", "_decoder", "_pieces", "_transport", "ended", "received", "trailers")

    def __init__(
        self, transport: H1Transport, decoder: Decoder, before_wait: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        self._transport = transport
        self._decoder = decoder
        self._before_first_wait = before_wait
        self._pieces = 0
        self.ended = decoder.ended
        self.received = 0
        """Number of bytes of the body that were returned so far."""
        self.trailers: Headers | None = None

    async def receive(self) -> bytes:
        transport = self._transport
        while not self.ended:
            if self._before_first_wait is not None:
                before, self._before_first_wait = self._before_first_wait, None
                if not transport.buffer:
                    await before()
            self._pieces += 1
            if not self._pieces % PIECES_PER_TURN:
                await trio.lowlevel.checkpoint()
            data = await transport.receive()
            if not data:
                self._feed_end()
                break
            piece = self._feed(data)
            if piece:
                return piece
        return b""

    def receive_nowait(self) -> bytes:
        """See ``Body``. Only returns data that was already received."""
        transport = self._transport
        if self.ended or not transport.buffer:
            return b""
        data, transport.buffer = transport.buffer, b""
        return self._feed(data)

    def _feed(self, data: bytes) -> bytes:
        decoder = self._decoder
        piece = decoder.feed(data)
        self.received += len(piece)
        if decoder.ended:
            self.ended = True
            self.trailers = decoder.trailers
            self._transport.buffer = decoder.rest
        return piece

    def _feed_end(self) -> None:
        decoder = self._decoder
        if isinstance(decoder, UntilCloseDecoder) and self._transport.connection.truncated:
            raise ConnectionLost("the connection ended without a TLS close_notify, so the body may be incomplete")
        decoder.feed_end()
        self.ended = True

    def is_complete(self) -> bool:
        """Whether the rest of the body has already arrived, as far as this is known without reading it."""
        return self.ended


class LengthBody:
    """A body with a declared length (``Body``). Most bodies are of this kind, so it needs no separate decoder.

    Args:
        transport: The connection.
        length: The length in bytes, at least one.
        before_wait: Called once before the first wait for data.
    """

    __slots__ = ("_before_first_wait", "_pieces", "_transport", "ended", "received", "remaining")
    trailers: Headers | None = None

    def __init__(
        self, transport: H1Transport, length: int, before_wait: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        self._transport = transport
        self._before_first_wait = before_wait
        self._pieces = 0
        self.ended = False
        self.received = 0
        self.remaining = length

    @property
    def connection(self) -> Connection:
        """The connection of the body."""
        return self._transport.connection

    async def receive(self) -> bytes:
        if self.ended:
            return b""
        transport = self._transport
        if self._before_first_wait is not None:
            before, self._before_first_wait = self._before_first_wait, None
            if not transport.buffer:
                await before()
        self._pieces += 1
        if not self._pieces % PIECES_PER_TURN:
            await trio.lowlevel.checkpoint()
        data = await transport.receive()
        if not data:
            raise truncation_error()
        return self._feed(data)

    def receive_nowait(self) -> bytes:
        """See ``Body``. Only returns data that was already received."""
        transport = self._transport
        data = transport.buffer
        if self.ended or not data:
            return b""
        transport.buffer = b""
        return self._feed(data)

    def splice_into(self, pipe: int, max_size: int) -> int | None:
        """See ``Source`` in ``net/tcp.py``.

        ``receive`` handles the last byte and all failures, because it knows their meaning.
        """
        transport = self._transport
        max_size = min(max_size, self.remaining - 1)
        if transport.buffer or max_size <= 0:
            return None
        assert isinstance(transport.connection, SocketConnection), "see net/http/relay.py"
        try:
            size = transport.connection.splice_into(pipe, max_size)
        except Exception:  # noqa: BLE001 - it is raised again by ``receive``
            return None
        if not size:
            return None
        self.remaining -= size
        self.received += size
        return size

    def _feed(self, data: bytes) -> bytes:
        remaining = self.remaining - len(data)
        if remaining <= 0:
            self.ended = True
            if remaining < 0:
                self._transport.buffer = data[remaining:]
                data = data[:remaining]
                remaining = 0
        self.remaining = remaining
        self.received += len(data)
        return data

    def is_complete(self) -> bool:
        """Whether the rest of the body has already arrived."""
        return self.ended or self.remaining <= len(self._transport.buffer)

    def follows_soon(self) -> bool:
        """Whether the body is small and incomplete, and its sender waits for nothing."""
        return self.remaining <= MAX_SMALL_BODY_SIZE and self._before_first_wait is None and not self.is_complete()

    async def wait_briefly(self) -> None:
        """Give the rest of the body a few milliseconds to arrive."""
        transport = self._transport
        transport.buffer = await receive_briefly(transport.connection, self._is_short, transport.buffer)

    def _is_short(self, data: bytes) -> bool:
        return len(data) < self.remaining


class PieceForwarder:
    """Forwards the pieces of a body while its task sleeps, as long as the sink accepts them immediately.

    Args:
        body: No other code may read it.
        sink: The stream that sends the body. It must have sent all earlier data.
        on_activity: Called for each forwarded piece.
        wakes_tasks: See ``receive_while``; it concerns ``sink`` and ``on_activity``.
    """

    __slots__ = ("_body", "_on_activity", "_piece", "_sink", "_transport", "_wakes_tasks")

    def __init__(
        self, body: H1Body | LengthBody, sink: PieceSink, on_activity: Callable[[], None], *, wakes_tasks: bool
    ) -> None:
        self._body = body
        self._transport = body._transport
        self._sink = sink
        self._on_activity = on_activity
        self._wakes_tasks = wakes_tasks
        self._piece = b""

    async def receive(self) -> bytes:
        """The same as ``Body.receive``, but returns only a piece that was not forwarded."""
        transport = self._transport
        if not (transport.buffer or self._body.ended):
            transport.set_reading(waits=True)
            try:
                await receive_while(transport.connection, self._forward, wakes_tasks=self._wakes_tasks)
            finally:
                transport.set_reading(waits=False)
        piece, self._piece = self._piece, b""
        return piece or await self._body.receive()

    def _forward(self, data: bytes) -> bool:
        if not data:
            # The body decides what the end of the connection means.
            return False
        body = self._body
        piece = body._feed(data)
        if body.ended or (piece and not self._sink.send_nowait(piece)):
            self._piece = piece
            return False
        self._transport.set_reading(waits=True)
        if piece:
            self._on_activity()
        return True
