"""The sending half of a TCP connection: sends immediately, after a short delay, or when there is room.

A connection tries to send immediately, and waits only when the kernel's buffer is full (``writable`` is then false
until the poller reports a change). A small message from ``send_nowait`` may be *held* (``_held``) until the current
round of tasks is over, so that several messages become one write. Any other operation that sends, ends or closes the
stream first sends the held data. If the kernel does not accept all of it, the rest (``_rest``) is sent when the socket
is writable; until then, ``send_nowait`` accepts nothing, and ``send`` waits.
"""

from __future__ import annotations

import errno
import os
import socket
from collections.abc import Callable
from typing import Final, Protocol

import trio
from trio.lowlevel import Abort, Task, current_task, reschedule, wait_task_rescheduled

from meshd.net.poller import WRITABLE, Poller
from meshd.net.wakeup import NO_VALUE
from meshd.units import KIB

MAX_HELD_SIZE: Final = 16 * KIB
"""Maximum bytes that are held for one connection. A larger message is sent immediately."""


class SendingConnection(Protocol):
    """The connection to which this half belongs."""

    def explain(self, error: OSError) -> Exception:
        """The exception for a failed operation."""
        ...

    def abort(self, error: Exception) -> None:
        """Reset the connection."""
        ...

    def lose(self, error: OSError) -> None:
        """Sending failed while no task waited for it."""
        ...


class SendBuffer:
    """The sending half of a connection, which creates and ends it.

    Args:
        sock: A connected, non-blocking socket.
        poller: The poller of the connection; it calls ``on_writable``.
        connection: The connection.
    """

    __slots__ = (
        "_connection",
        "_delayed_sends",
        "_ended",
        "_error",
        "_has_waited",
        "_held",
        "_held_size",
        "_poller",
        "_rest",
        "_send",
        "_sock",
        "_writer",
        "writable",
    )

    def __init__(self, sock: socket.socket, poller: Poller, connection: SendingConnection) -> None:
        self._sock = sock
        self._send = sock.send
        self._poller = poller
        self._delayed_sends = poller.delayed_sends
        self._connection: SendingConnection | None = connection
        self._held: list[bytes] = []
        self._held_size = 0
        self._rest: memoryview | None = None
        self._writer: Task | None = None
        self._ended = False
        self._has_waited = False
        self._error: Exception | None = None
        self.writable = True
        """Whether the socket was writable at the last report."""

    @property
    def busy(self) -> bool:
        """Whether a task waits here."""
        return self._writer is not None

    @property
    def is_empty(self) -> bool:
        """Whether the socket has got all data, and can take more."""
        return self.writable and not self._held_size and self._rest is None

    def send_nowait(self, data: bytes) -> int:
        """See ``Connection.send_nowait``. Accepted data may be held until the current round of tasks is over."""
        # When it is writable, no other task is sending, and there is no rest of held data.
        if self.writable:
            delayed_sends, held_size = self._delayed_sends, self._held_size
            if delayed_sends is not None and delayed_sends.open and held_size + len(data) <= MAX_HELD_SIZE:
                if data:
                    self._held.append(data)
                    self._held_size = held_size + len(data)
                    if not held_size:
                        delayed_sends.add(self._release)
                return len(data)
        self._check_no_writer()
        return self._send_now(data)

    def abort(self, error: Exception) -> None:
        """Reset the connection, because held data may be lost."""
        if self._connection is not None:
            self._connection.abort(error)

    def holds(self, size: int) -> bool:
        delayed_sends = self._delayed_sends
        return (
            self.writable
            and delayed_sends is not None
            and delayed_sends.open
            and self._held_size + size <= MAX_HELD_SIZE
        )

    async def send(self, data: bytes) -> None:
        self._check_no_writer()
        sent = self._send_now(data)
        if sent < len(data):
            await self._send_rest(memoryview(data)[sent:])

    async def splice_from(self, pipe: int, max_size: int, move: Callable[[int, int], int] | None = None) -> int:
        """Send some data from a pipe. Waits while there is no room. Returns the number of sent bytes. Linux only.

        ``move`` takes the place of the system call for a socket in memory.
        """
        await self._send_held()
        while True:
            try:
                if move is not None:
                    return move(pipe, max_size)
                return os.splice(pipe, self._sock.fileno(), max_size, flags=os.SPLICE_F_NONBLOCK)  # type: ignore[attr-defined, no-any-return, unused-ignore]
            except BlockingIOError:
                await self._wait_writable()
            except OSError as error:
                raise self._explain(error) from error

    def splice_nowait(self, pipe: int, max_size: int) -> int:
        """As ``splice_from``, but returns 0 when there is no room."""
        if not (self.flush() and self.writable):
            return 0
        try:
            return os.splice(pipe, self._sock.fileno(), max_size, flags=os.SPLICE_F_NONBLOCK)  # type: ignore[attr-defined, no-any-return, unused-ignore]
        except BlockingIOError:
            return 0
        except OSError as error:
            raise self._explain(error) from error

    async def send_eof(self) -> None:
        if self._ended and self._error is None:
            return
        await self._send_held()
        try:
            self._sock.shutdown(socket.SHUT_WR)
        except OSError as error:
            raise self._explain(error) from error
        self._ended = True
        self._delayed_sends = None

    def _check_no_writer(self) -> None:
        if self._writer is not None:
            raise trio.BusyResourceError("another task is sending on this connection")

    def _send_now(self, data: bytes) -> int:
        if self._held_size:
            self._release()
        if self._rest is not None:
            return 0
        try:
            return self._send(data)
        except BlockingIOError:
            return 0
        except OSError as error:
            raise self._explain(error) from error

    async def _send_held(self) -> None:
        self._check_no_writer()
        if self._held_size:
            self._release()
        if self._rest is not None:
            await self._send_rest(memoryview(b""))

    async def _send_rest(self, rest: memoryview) -> None:
        if self._rest is not None:
            # The held data must be sent first, and this task now waits for it.
            rest = memoryview(bytes(self._rest) + bytes(rest))
            self._rest = None
        while rest:
            await self._wait_writable()
            try:
                sent = self._send(rest)
                rest = rest[sent:]
            except BlockingIOError:
                continue
            except OSError as error:
                raise self._explain(error) from error

    async def _wait_writable(self) -> None:
        """Wait for room, after the kernel has reported that there is none."""
        self._request_writable()
        while not self.writable:
            self._writer = current_task()
            await wait_task_rescheduled(self._abort_wait)

    def _request_writable(self) -> None:
        self.writable = False
        if not (self._has_waited and self._poller.edge_triggered):
            self._has_waited = True
            self._poller.rearm(self._sock, WRITABLE)

    def _abort_wait(self, _: object) -> Abort:
        self._writer = None
        return Abort.SUCCEEDED

    def _release(self) -> None:
        """Send held data, or the rest of it, as far as there is room. No task waits for this data."""
        # There is never both, because nothing is held while there is a rest.
        held = self._held
        data = self._rest or (held[0] if len(held) == 1 else b"".join(held))
        self._rest = None
        held.clear()
        self._held_size = 0
        if not data:
            return
        try:
            sent = self._send(data)
        except BlockingIOError:
            sent = 0
        except OSError as error:
            # The next operation raises this error, so its data must not be held.
            self._delayed_sends = None
            if self._connection is not None:
                self._connection.lose(error)
            return
        if sent < len(data):
            self._rest = memoryview(data)[sent:]
            self._request_writable()

    def on_writable(self) -> None:
        """There is room again, or the connection has ended."""
        self.writable = True
        if self._rest is not None:
            self._release()
        self.wake()

    def wake(self) -> None:
        """Wake the waiting task."""
        writer, self._writer = self._writer, None
        if writer is not None:
            reschedule(writer, NO_VALUE)

    def flush(self) -> bool:
        """Send the held data. Returns whether the kernel accepted all of it."""
        if self._held_size:
            self._release()
        return self._rest is None

    def end(self, error: Exception) -> None:
        """The socket is closed. Later operations fail and raise this error."""
        self._error = error
        # No more data may be held. Without these references, the connection needs no garbage collection.
        self._delayed_sends = self._connection = self._rest = None
        self._held.clear()
        self._held_size = 0
        self.writable = True
        self.wake()

    def _explain(self, error: OSError) -> Exception:
        if self._connection is None:
            return self._error or error
        if self._ended and error.errno == errno.EPIPE:
            return trio.ClosedResourceError("the sending direction of this connection has already ended")
        return self._connection.explain(error)
