"""A connection between two sidecars of one process.

It is a ``SocketConnection`` whose socket is in memory. So relays and HTTP use it with the same code as a kernel's socket,
and it has the same back-pressure, half-close and resets.

A side posts an event, and the poller reports this between two rounds of tasks, with the context variables of the
receiving side. So each side keeps its own log, and its own bugs.

*Handover.* While the other side's TCP relay waits for data, the sender writes to that relay's socket itself, and lets it
count the bytes (``LocalConnection.forward``). So one relay remains, with one read and one write for each piece. Whatever needs a wait
or has failed goes the usual way, and the other side's task then handles it.

Large transfers are never copied. If that socket is full, the sender lends its pipe (``net/tcp.py``), and the receiver
moves the pages into its own.
"""

from __future__ import annotations

import errno
import os
import socket
from collections import deque
from collections.abc import Callable, Coroutine
from contextvars import Context, copy_context
from functools import partial
from typing import TYPE_CHECKING, Any, Final, cast

import trio

from meshd.errors import MeshdError, strip_traceback
from meshd.net.address import Address
from meshd.net.owners import Abortable, abort_owner, call_soon
from meshd.net.poller import (
    FAILED,
    HUNG_UP,
    PEER_ENDED,
    READABLE,
    URGENT,
    WRITABLE,
    DelayedSends,
    EventCallback,
    Poller,
)
from meshd.net.tcp import CHUNK, SocketConnection
from meshd.net.timers import Timer, Timers
from meshd.units import KIB

if TYPE_CHECKING:
    import ssl

    from meshd.net.sniffing import SniffResult
    from meshd.net.tls.context import LocalHandshakes

WINDOW: Final = 64 * KIB
"""Unread bytes at which a sender waits. The last piece may add another ``CHUNK``."""


def _error(code: int) -> OSError:
    return OSError(code, os.strerror(code))


class TlsOffer:
    """A caller's request for a handshake (``tls.py``). ``sniffed``: the content of the ClientHello that it would send."""

    def __init__(self, context: ssl.SSLContext, handshakes: LocalHandshakes, sniffed: SniffResult) -> None:
        self.context: Final = context
        self.handshakes: Final = handshakes
        self.sniffed: Final = sniffed
        self.answered: Final = trio.Event()
        self.result: ssl.SSLObject | None = None
        """The caller's side of the handshake. None if the offer was declined."""

    def decline(self) -> bool:
        """For ``Poller.post``."""
        self.answered.set()
        return False


class LocalSocket:
    """One end, with the methods of ``socket.socket`` that a connection uses. Events follow those of Linux."""

    def __init__(self, poller: Poller) -> None:
        self._poller: Final = poller
        self.other: LocalSocket | None = None
        """None when one of the two is closed."""
        self._receiver: tuple[Context, EventCallback] | None = None
        self.connection: LocalConnection | None = None
        """The user of this end, until it is closed."""
        self._events = 0
        """Those that are posted, and not reported yet."""
        self._pieces: Final[deque[bytes]] = deque()
        self.size = 0
        """The bytes that this end has not read."""
        self.is_sender_waiting = False
        self._pipe = -1
        self._pipe_size = 0
        """The bytes in the pipe that the other end has lent. They follow ``_pieces``."""
        self._taken_from_pipe = 0
        self.has_end = False
        self.has_clean_end = False
        """Whether the other end has announced its end, and has not only closed."""
        self._has_sent_end = False
        self._is_closed = False
        self.error_code = 0
        self.resets_at_close = False
        self.is_secured = False
        self.offer: TlsOffer | None = None
        """Set while the other end waits for the response to it."""
        self.on_closed: Callable[[], None] | None = None

    def watch(self, wake: EventCallback | None) -> None:
        """Report the events to this function, with the present context variables."""
        self._receiver = None if wake is None else (copy_context(), wake)

    def post(self, flags: int) -> None:
        """Report events soon."""
        if self._receiver is not None:
            if not self._events:
                self._poller.post(self._receiver[0], self._report)
            self._events |= flags

    def _report(self) -> bool:
        flags, self._events = self._events, 0
        return self._receiver is None or self._receiver[1](flags)

    def abort(self, error: Exception) -> None:
        """The connection's code has failed at an event."""
        if self.connection is not None:
            self.connection.abort(error)

    def hand_over(self, data: bytes, pipe: int, size: int) -> int:
        """Give ``size`` bytes of the data, or of a pipe without data, to the relay of this end. Returns how many it took."""
        connection, receiver = self.connection, self._receiver
        if connection is None or connection.flow is None or receiver is None or self.size or self.has_end:
            return 0
        return receiver[0].run(connection.forward, data, pipe, size)

    def recv(self, max_size: int) -> bytes:
        pieces = self._pieces
        if pieces:
            data = pieces.popleft()
            if pieces:
                data = self._join(data, max_size)
            self.size -= len(data)
            self._make_room()
            return data
        if self._pipe_size:
            data = os.read(self._pipe, min(max_size, self._pipe_size))
            self._took_from_pipe(len(data))
            return data
        if self._is_closed:
            raise _error(errno.EBADF)
        if self.has_end:
            return b""
        if self.error_code:
            raise _error(self.error_code)
        # This reader expects bytes, such as a ClientHello that it passes on.
        self.decline_offer()
        raise BlockingIOError

    def _join(self, first: bytes, max_size: int) -> bytes:
        """Add further pieces. A result below ``max_size`` tells the reader that there are no more."""
        pieces, joined, room = self._pieces, [first], max_size - len(first)
        while pieces and room:
            piece = pieces.popleft()
            if len(piece) > room:
                pieces.appendleft(piece[room:])
                piece = piece[:room]
            joined.append(piece)
            room -= len(piece)
        return b"".join(joined)

    def _make_room(self) -> None:
        if self.is_sender_waiting and self.size < WINDOW:
            self._wake_sender()
        if self._pipe_size or self.offer is not None:
            self.post(READABLE)

    def _wake_sender(self) -> None:
        self.is_sender_waiting = False
        if self.other is not None:
            self.other.post(WRITABLE)

    def decline_offer(self) -> None:
        """Let the other end make an ordinary TLS handshake, if it waits for that decision."""
        offer, self.offer = self.offer, None
        if offer is not None:
            # A reader may have promised the poller that it wakes no task.
            self._poller.post(copy_context(), offer.decline)

    def _find_receiver(self) -> LocalSocket | None:
        """None if the other end is closed. As with TCP, only the reset after the first lost data shows this."""
        if self._is_closed:
            raise _error(errno.EBADF)
        if self.error_code or self._has_sent_end:
            raise _error(self.error_code or errno.EPIPE)
        if self.other is None:
            self._receive_reset()
        return self.other

    def send(self, data: bytes | memoryview) -> int:
        other = self._find_receiver()
        if other is None or not data:
            return len(data)
        if other.size >= WINDOW:
            other.is_sender_waiting = True
            raise BlockingIOError
        piece = data if isinstance(data, bytes) and len(data) <= CHUNK else bytes(data[:CHUNK])
        taken = other.hand_over(piece, -1, len(piece))
        if taken < len(piece):
            other._pieces.append(piece[taken:] if taken else piece)
            other.size += len(piece) - taken
            other.is_sender_waiting |= len(piece) < len(data)
            other.post(READABLE)
        elif len(piece) < len(data):
            self.post(WRITABLE)
        return len(piece)

    def send_from_pipe(self, pipe: int, size: int) -> int:
        """Lend a pipe, and raise ``BlockingIOError``. The next call returns how much the other end has taken."""
        taken, self._taken_from_pipe = self._taken_from_pipe, 0
        if taken:
            return taken
        other = self._find_receiver()
        if other is None:
            raise _error(self.error_code)
        taken = 0 if other._pipe_size else other.hand_over(b"", pipe, size)
        if taken:
            return taken
        other._pipe, other._pipe_size = pipe, size
        other.post(READABLE)
        raise BlockingIOError

    def take_pipe_back(self) -> None:
        """The other end must not use the pipe any longer."""
        self._taken_from_pipe = 0
        if self.other is not None:
            self.other._pipe_size = 0

    def receive_into_pipe(self, pipe: int, max_size: int) -> int:
        """Move the data of a lent pipe. 0 if there is none, or other data precedes it."""
        if self._pieces or not self._pipe_size:
            return 0
        size: int = os.splice(self._pipe, pipe, min(max_size, self._pipe_size), flags=os.SPLICE_F_NONBLOCK)  # type: ignore[attr-defined, unused-ignore]
        self._took_from_pipe(size)
        return size

    def _took_from_pipe(self, size: int) -> None:
        self._pipe_size -= size
        if self.other is not None:
            self.other._taken_from_pipe += size
        self._wake_sender()

    def unread_size(self) -> int:
        """The bytes for this end, including those of a lent pipe."""
        return self.size + self._pipe_size

    def shutdown(self, _how: int) -> None:
        if self._is_closed or self.error_code:
            raise _error(errno.ENOTCONN)
        self._has_sent_end = True
        other = self.other
        if other is not None:
            other.has_end = other.has_clean_end = True
            # TLS ends a stream with a message, which is no hang-up. Both flags let the reader continue until the end.
            other.post(READABLE | (URGENT if self.is_secured else PEER_ENDED))

    def close(self) -> None:
        self._is_closed = True
        self.connection = None
        self.decline_offer()
        self.take_pipe_back()
        other, self.other = self.other, None
        if other is not None:
            other.other = None
            other.decline_offer()
            if self.resets_at_close or self.unread_size():
                other._receive_reset()
            else:
                other.has_end = True
                other.post(READABLE | WRITABLE | PEER_ENDED)
        self._pieces.clear()
        self.size = self._pipe_size = 0
        if self.on_closed is not None:
            self.on_closed()

    def _receive_reset(self) -> None:
        self.error_code = errno.EPIPE if self.has_end else errno.ECONNRESET
        self.post(READABLE | WRITABLE | PEER_ENDED | HUNG_UP | FAILED)

    def setsockopt(self, level: int, option: int, value: int | bytes) -> None:
        """Keep-alive probes have no use here, so only ``SO_LINGER`` has an effect."""
        if level == socket.SOL_SOCKET and option == socket.SO_LINGER and isinstance(value, bytes):
            self.resets_at_close = any(value)

    def getsockopt(self, _level: int, _option: int) -> int:
        """``SO_ERROR``."""
        return self.error_code


class LocalPoller:
    """The ``Poller`` for the sockets in memory. The poller of the process does its work."""

    def __init__(self, poller: Poller) -> None:
        self._poller: Final = poller
        self.edge_triggered = True
        self.timers: Timers = poller.timers
        self.after_event: Callable[[Context], None] | None = None
        self.sleeps_in_clock: bool = poller.sleeps_in_clock
        self.delayed_sends: DelayedSends | None = poller.delayed_sends

    def register(self, sock: socket.socket, wake: EventCallback) -> None:
        cast("LocalSocket", sock).watch(wake)

    def unregister(self, sock: socket.socket) -> None:
        cast("LocalSocket", sock).watch(None)

    def rearm(self, sock: socket.socket, flags: int) -> None:
        """A socket in memory always reports room to a sender that has found none."""

    def after_brief_wait(self, callback: Callable[[], None], owner: Abortable) -> Timer:
        return self._poller.after_brief_wait(callback, owner)

    def post(self, context: Context, report: Callable[[], bool]) -> None:
        self._poller.post(context, report)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        task_status.started()


class LocalConnection(SocketConnection):
    """One end (``Connection``). It gets its events with the context variables of the code that creates it."""

    def __init__(self, end: LocalSocket, poller: LocalPoller, local: Address, peer: Address) -> None:
        super().__init__(cast("socket.socket", end), poller, local, peer)
        self.end: Final = end
        end.connection = self
        self.is_local = True
        self.ssl_object: ssl.SSLObject | None = None
        """This side of the handshake, which all connections between the same two certificates share."""
        self.on_closed: Callable[[Any], None] | None = None
        """As for a ``TlsConnection``."""

    @property
    def truncated(self) -> bool:
        return self.tls is not None and self._has_read_end and not self.end.has_clean_end

    def find_offer(self) -> TlsOffer | None:
        """The caller's offer, unless bytes precede it. Those would otherwise count as a part of the secured stream."""
        return None if self._put_back or self.end.size else self.end.offer

    def send_nowait(self, data: bytes) -> int:
        other = self.end.other
        if other is not None and other.connection is not None and self._outgoing.is_empty:
            flow = other.connection.flow
            # After ``holds``, the caller relies on a send of all bytes.
            if flow is not None and flow.sink.holds(len(data)) and other.hand_over(data, -1, len(data)):
                return len(data)
        return self._outgoing.send_nowait(data)

    def forward(self, data: bytes, pipe: int, size: int) -> int:
        """Do what the waiting relay would do with this data. No exception leaves this side."""
        flow = self.flow
        if flow is None or self._reader is None or self._put_back or not flow.is_ready():
            return 0
        sink = flow.sink
        if flow.source is not self or not isinstance(sink, SocketConnection) or sink.is_local:
            # With TLS on this connection, these bytes are not the relay's data.
            return 0
        try:
            sent = sink.send_nowait(data) if pipe < 0 else sink.splice_nowait(pipe, size)
            if sent:
                flow.count_bytes(sent)
        except (MeshdError, trio.ClosedResourceError) as error:
            # The relay's own send fails in the same way.
            strip_traceback(error)
            return 0
        except Exception as error:  # noqa: BLE001
            # The data may have been sent, so it must not be sent again. Without a socket, later data cannot follow a gap.
            self.poller.unregister(self._sock)
            call_soon(partial(abort_owner, self, error, "a relay"), self)
            return size
        return sent

    def splice_into(self, pipe: int, max_size: int) -> int | None:
        assert not self._put_back, "data that was put back must be received first"
        return self.end.receive_into_pipe(pipe, max_size) or None

    def splice_from(self, pipe: int, max_size: int) -> Coroutine[Any, Any, int]:
        return self._lend_pipe(pipe, max_size)

    async def _lend_pipe(self, pipe: int, size: int) -> int:
        try:
            return await self._outgoing.splice_from(pipe, size, self.end.send_from_pipe)
        finally:
            self.end.take_pipe_back()

    def original_destination(self) -> Address | None:
        return self.destination

    def copy_keepalive(self, client: SocketConnection, age: float) -> None:
        """The peer cannot disappear without a trace."""

    def has_unacknowledged_data(self) -> bool:
        return False

    def unresponsive(self) -> bool:
        return False

    def undelivered(self) -> int:
        """The other end keeps its data after a close, so it only counts while there is no room for more."""
        other = self.end.other
        if other is None or (self._outgoing.flush() and self._outgoing.writable):
            return 0
        return other.unread_size() + 1

    async def aclose(self) -> None:
        if self.tls is not None and self.end.other is not None and self._has_read_end and self._outgoing.flush():
            # TLS would send close_notify, also after the end of the peer.
            self.end.shutdown(socket.SHUT_WR)
        await super().aclose()

    def _close_with(self, error: Exception) -> None:
        super()._close_with(error)
        callback, self.on_closed = self.on_closed, None
        if callback is not None:
            callback(self)

    def __repr__(self) -> str:
        return f"<LocalConnection {self.local} with {self.peer}{' closed' if self._error else ''}>"


def make_socket_pair(poller: Poller) -> tuple[LocalSocket, LocalSocket]:
    """Two connected ends."""
    first, second = LocalSocket(poller), LocalSocket(poller)
    first.other, second.other = second, first
    return first, second
