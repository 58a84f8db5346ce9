"""Waits with epoll until sockets are ready, wakes the tasks that wait for them, and sends buffered data.

*Waiting tasks.* ``wait_task_rescheduled`` creates a new message for Trio's loop each time, and passes it through two
more frames. A connection always uses the same abort function, so it can reuse one message (``parking``).

``reschedule(task)`` creates an ``outcome.Value(None)`` for every wake-up. Such an object may be unwrapped only once,
and checks this. A single object that can be unwrapped any number of times has the same effect at a lower cost
(measured: a wake-up takes 1.5 instead of 2 us).

*Delayed sends* (``DelayedSends``). A send wakes the receiver. If the receiver sleeps on another processor, this costs
the sender more than the rest of the system call; if it is awake, it costs almost nothing. Tasks that run one after
the other and send in between would wake the same peers repeatedly. Therefore small messages wait until Trio is about
to wait for I/O. This saves 17 to 20 % of the time for a proxied request (measured), and does not delay single
messages. ``DelayedSends`` is a Trio instrument, because Trio calls instruments when a round of tasks is over. Its
functions neither wait nor raise exceptions.

*Pollers.* ``trio.lowlevel.wait_readable`` registers a socket with the kernel for every wait. ``EdgePoller`` registers
a socket once for all events, edge-triggered, and one task owns this epoll. The task waits in Trio until the epoll has
events, and then all connections with events are woken together (measured: 1.4 times as many requests as with
``trio.socket``). They are woken directly after Trio has checked for I/O, before the owning task runs. So they run in
the same round and not in the next one, which saves two rounds for a single request.

A socket is registered with a function ``wake(flags, error)``. The poller calls the function outside of any task, so
it must be quick and must not raise. ``flags`` are those of epoll. ``error`` is set when the poller had to read the
socket's pending error.

Without epoll, ``LevelPoller`` does the same with ``wait_readable`` and ``wait_writable``; then ``rearm`` must be
called each time a socket has no more data.

*Sending* (``SendBuffer``). A connection tries to send immediately, and waits only when the kernel's buffer is full
(``writable`` is then false until the poller reports a change). A small message from ``send_nowait`` may be *held*
(``_held``) until the current round of tasks is over, so that several messages become one write. Any other operation
that sends, ends or closes the stream first sends the held data. If the kernel does not accept all of it, the rest
(``_rest``) is sent when the socket is writable; until then, ``send_nowait`` accepts nothing, and ``send`` waits.
"""

from __future__ import annotations

import contextlib
import errno
import os
import select
import socket
from collections.abc import AsyncGenerator, Callable, Generator
from typing import TYPE_CHECKING, Any, Final, Protocol, cast

import trio
from trio.lowlevel import Abort, Task, current_task, reschedule, wait_task_rescheduled

from meshd.net.timers import Timers

if TYPE_CHECKING:
    import outcome

# Faster ways to suspend a task in Trio and to wake it without a value.


class _GoOn:
    """The result None, which can be unwrapped any number of times.

    It has the methods of ``outcome.Outcome``, but does not inherit from it, because a compiled class cannot.
    """

    def unwrap(self) -> None:
        """Return None."""

    def send(self, gen: Generator[Any, None, Any]) -> Any:
        """The same as ``outcome.Value.send``."""
        return gen.send(None)

    async def asend(self, agen: AsyncGenerator[Any, None]) -> Any:
        """The same as ``outcome.Value.asend``."""
        return await agen.asend(None)


GO_ON: Final = cast("outcome.Outcome[None]", _GoOn())


class Parking:
    """``await parking`` suspends a task until another one reschedules it, and always uses the same abort function."""

    __slots__ = ("_message",)

    def __init__(self, abort: Callable[[Any], Abort]) -> None:
        waiting = wait_task_rescheduled(abort)  # noqa: ASYNC105 - only begun, to get its message to Trio
        self._message: object = waiting.send(None)
        waiting.close()

    def __await__(self) -> Generator[Any, Any, None]:
        (yield self._message).unwrap()


# Delays small messages until all runnable tasks have run, and then sends them together.

MOST_HELD: Final = 16
"""Maximum number of waiting connections. Then all are sent immediately, so that none waits for many others: a control
plane needs milliseconds for so many responses."""


class DelayedSends(trio.abc.Instrument):
    """The connections with waiting data. The whole mutable state is these two fields."""

    def __init__(self) -> None:
        self.open = False
        """Whether the data is sent at the end of every round. Otherwise nothing may be added."""
        self._waiting: list[Callable[[], None]] = []

    def start(self) -> None:
        """Start. Call it inside ``trio.run``."""
        trio.lowlevel.add_instrument(self)
        self.open = True

    def stop(self) -> None:
        """Send all waiting data, and accept no more."""
        self.open = False
        self.empty()
        trio.lowlevel.remove_instrument(self)

    def add(self, release: Callable[[], None]) -> None:
        """Call ``release`` at the end of the round. It sends the data, and must neither wait nor raise."""
        self._waiting.append(release)
        if len(self._waiting) >= MOST_HELD:
            self.empty()

    def empty(self) -> None:
        """Send all waiting data."""
        waiting, self._waiting = self._waiting, []
        for release in waiting:
            release()

    def before_io_wait(self, timeout: float) -> None:  # noqa: ARG002 - how Trio calls it
        """Called by Trio when a round of tasks is over."""
        if self._waiting:
            self.empty()


# Reports to connections when their sockets are ready. One task serves all sockets.

READABLE: Final = 0x001
URGENT: Final = 0x002
WRITABLE: Final = 0x004
FAILED: Final = 0x008
HUNG_UP: Final = 0x010
PEER_ENDED: Final = 0x2000
"""EPOLLIN, EPOLLPRI, EPOLLOUT, EPOLLERR, EPOLLHUP, EPOLLRDHUP: the numbers of Linux, which all pollers here use."""
EDGE_TRIGGERED: Final = 1 << 31
EVERYTHING: Final = READABLE | URGENT | WRITABLE | PEER_ENDED | EDGE_TRIGGERED

EVENTS_PER_POLL: Final = 256
"""Maximum number of connections that are woken before other tasks run. The rest follows in the next round."""


class Wake(Protocol):
    """Called with the events of a socket."""

    def __call__(self, flags: int, error: OSError | None = None, /) -> None: ...


class Poller(Protocol):
    """Reports when sockets are ready. ``run`` must be running whenever a connection waits."""

    edge_triggered: bool
    """When False, call ``rearm`` after a read that found no more data, and before waiting to write."""
    timers: Timers
    """Ends connections that wait too long while they close. ``run`` also runs these timers."""

    @property
    def outbox(self) -> DelayedSends | None:
        """Delays small messages until the end of a round of tasks; None when this is not possible."""
        ...

    def register(self, sock: socket.socket, wake: Wake) -> None:
        """Call ``wake`` for the events of a connected socket, until ``unregister``."""
        ...

    def unregister(self, sock: socket.socket) -> None:
        """Stop. Must be called before the socket is closed."""
        ...

    def rearm(self, sock: socket.socket, flags: int) -> None:
        """Report again when the socket is ``READABLE`` or ``WRITABLE``."""
        ...

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Report events until cancelled."""
        ...


class _AfterLooking(trio.abc.Instrument):
    """Calls a function each time Trio has checked for I/O."""

    def __init__(self, tell: Callable[[], None]) -> None:
        self._tell = tell

    def after_io_wait(self, timeout: float) -> None:  # noqa: ARG002 - how Trio calls it
        """Called by Trio."""
        self._tell()


class EdgePoller:
    """The shared edge-triggered epoll (``Poller``)."""

    edge_triggered = True

    def __init__(self) -> None:
        self.outbox: DelayedSends | None = DelayedSends()
        self.timers = Timers()
        # The whole mutable state: the epoll, the functions by file descriptor, and whether events were reported since
        # ``run`` began to wait.
        self._told = False
        self._epoll = select.epoll()
        self._wakes: dict[int, Wake] = {}

    def register(self, sock: socket.socket, wake: Wake) -> None:
        """See ``Poller.register``."""
        fd = sock.fileno()
        self._epoll.register(fd, EVERYTHING)
        self._wakes[fd] = wake

    def unregister(self, sock: socket.socket) -> None:
        """See ``Poller.unregister``."""
        fd = sock.fileno()
        if self._wakes.pop(fd, None) is not None and not self._epoll.closed:
            # Closing the socket is not enough: a child process between fork and exec may still have the file, and it
            # would stay registered.
            self._epoll.unregister(fd)

    def rearm(self, sock: socket.socket, flags: int) -> None:
        """Does nothing, because edge-triggered events need no new registration."""

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """See ``Poller.run``."""
        task_status.started()
        assert self.outbox is not None
        self.outbox.start()
        instrument = _AfterLooking(self._tell)
        trio.lowlevel.add_instrument(instrument)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.timers.run)
                await self._watch()
        finally:
            with contextlib.suppress(KeyError):
                trio.lowlevel.remove_instrument(instrument)
            self.outbox.stop()
            self._epoll.close()

    async def _watch(self) -> None:
        while True:
            await trio.lowlevel.wait_readable(self._epoll.fileno())
            if not self._told:
                # Trio has removed the instrument after an error.
                self._tell()
            self._told = False

    def _tell(self) -> None:
        """Wake all connections with events."""
        self._told = True
        wakes = self._wakes
        for ready, flags in self._epoll.poll(0, EVENTS_PER_POLL):
            wake = wakes.get(ready)
            if wake is not None:
                wake(flags)


class LevelPoller:
    """The same with ``wait_readable`` and ``wait_writable``, for platforms without epoll (``Poller``).

    Each wait is a small task in the nursery of ``run``. It can only fail because the socket is closed, which ends
    this wait. An end of the stream after unread data is reported only when the data was read.
    """

    edge_triggered = False
    outbox: DelayedSends | None = None
    """Always None. Held messages need an event when the socket becomes writable, and here each wait is requested
    separately."""

    def __init__(self) -> None:
        self.timers = Timers()
        # The whole mutable state: the functions by socket, the running waits (at most one of each kind for a socket),
        # and those to start when ``run`` begins.
        self._wakes: dict[socket.socket, Wake] = {}
        self._watched: set[tuple[socket.socket, int]] = set()
        self._nursery: trio.Nursery | None = None
        self._pending: list[tuple[socket.socket, int]] = []

    def register(self, sock: socket.socket, wake: Wake) -> None:
        """See ``Poller.register``."""
        self._wakes[sock] = wake
        self.rearm(sock, READABLE)

    def unregister(self, sock: socket.socket) -> None:
        """See ``Poller.unregister``."""
        if self._wakes.pop(sock, None) is not None:
            trio.lowlevel.notify_closing(sock)

    def rearm(self, sock: socket.socket, flags: int) -> None:
        """See ``Poller.rearm``."""
        if self._nursery is None:
            self._pending.append((sock, flags))
        elif (sock, flags) not in self._watched:
            self._watched.add((sock, flags))
            self._nursery.start_soon(self._watch, sock, flags)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """See ``Poller.run``."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            for sock, flags in self._pending:
                self.rearm(sock, flags)
            self._pending.clear()
            task_status.started()
            try:
                await self.timers.run()
            finally:
                self._nursery = None

    async def _watch(self, sock: socket.socket, flags: int) -> None:
        error: OSError | None = None
        try:
            if flags == READABLE:
                flags = await self._wait_readable(sock)
            elif sock in self._wakes:
                await trio.lowlevel.wait_writable(sock)
        except trio.ClosedResourceError:
            return
        except OSError as failed:
            flags, error = flags | HUNG_UP, failed
        finally:
            self._watched.discard((sock, flags & (READABLE | WRITABLE)))
        self._tell(sock, flags, error)

    async def _wait_readable(self, sock: socket.socket) -> int:
        """The state of a readable socket. Checks for data or the end without reading."""
        while sock in self._wakes:
            await trio.lowlevel.wait_readable(sock)
            try:
                ended = sock.recv(1, socket.MSG_PEEK) == b""
            except BlockingIOError:
                continue
            return READABLE | PEER_ENDED if ended else READABLE
        return READABLE

    def _tell(self, sock: socket.socket, flags: int, error: OSError | None = None) -> None:
        wake = self._wakes.get(sock)
        if wake is not None:
            wake(flags, error)


def make_poller() -> Poller:
    """The best poller for this platform."""
    return EdgePoller() if hasattr(select, "epoll") else LevelPoller()


# The sending half of a TCP connection: sends immediately, after a short delay, or when there is room.

KIB: Final = 1024

HELD: Final = 16 * KIB
"""Maximum bytes that are held for one connection. A larger message is sent immediately."""


class SendingConnection(Protocol):
    """The connection to which this half belongs."""

    def explain(self, error: OSError) -> Exception:
        """The exception for a failed operation."""
        ...

    def lose(self, error: OSError) -> None:
        """Sending failed while no task waited for it."""
        ...


class SendBuffer:
    """The sending half of a connection, which creates and ends it.

    Args:
        sock: A connected, non-blocking socket.
        poller: The poller of the connection; it calls ``go_on``.
        whole: The connection.
    """

    __slots__ = (
        "_ended",
        "_error",
        "_held",
        "_outbox",
        "_poller",
        "_rest",
        "_send",
        "_sock",
        "_whole",
        "_writer",
        "writable",
    )

    def __init__(self, sock: socket.socket, poller: Poller, whole: SendingConnection) -> None:
        self._sock = sock
        self._send = sock.send
        self._poller = poller
        self._outbox = poller.outbox
        self._whole: SendingConnection | None = whole
        self._held = b""
        self._rest: memoryview | None = None
        self._writer: Task | None = None
        self._ended = False
        self._error: Exception | None = None
        self.writable = True
        """Whether the socket was writable at the last report."""

    @property
    def busy(self) -> bool:
        """Whether a task waits here."""
        return self._writer is not None

    def send_nowait(self, data: bytes) -> int:
        """See ``Connection.send_nowait``. Accepted data may be held until the current round of tasks is over."""
        # When it is writable, no other task is sending, and there is no rest of held data.
        if self.writable:
            outbox, held = self._outbox, self._held
            if outbox is not None and outbox.open and len(held) + len(data) <= HELD:
                if held:
                    self._held = held + data
                elif data:
                    self._held = data
                    outbox.add(self._release)
                return len(data)
        self._refuse_second()
        return self._send_now(data)

    def holds(self, size: int) -> bool:
        """See ``Connection.holds``."""
        outbox = self._outbox
        return self.writable and outbox is not None and outbox.open and len(self._held) + size <= HELD

    async def send(self, data: bytes) -> None:
        """See ``Connection.send``."""
        self._refuse_second()
        sent = self._send_now(data)
        if sent < len(data):
            await self._send_rest(memoryview(data)[sent:])

    async def splice_from(self, pipe: int, most: int) -> int:
        """Send some data from a pipe. Waits while there is no room. Returns the number of sent bytes. Linux only."""
        await self._send_held()
        while True:
            try:
                return os.splice(pipe, self._sock.fileno(), most, flags=os.SPLICE_F_NONBLOCK)
            except BlockingIOError:
                await self._wait_writable()
            except OSError as error:
                raise self._explain(error) from error

    async def send_eof(self) -> None:
        """See ``Connection.send_eof``."""
        if self._ended and self._error is None:
            return
        await self._send_held()
        try:
            self._sock.shutdown(socket.SHUT_WR)
        except OSError as error:
            raise self._explain(error) from error
        self._ended = True
        self._outbox = None

    def _refuse_second(self) -> None:
        if self._writer is not None:
            raise trio.BusyResourceError("another task is sending on this connection")

    def _send_now(self, data: bytes) -> int:
        if self._held:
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
        self._refuse_second()
        if self._held:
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
        self.writable = False
        if not self._poller.edge_triggered:
            self._poller.rearm(self._sock, WRITABLE)
        while not self.writable:
            self._writer = current_task()
            await wait_task_rescheduled(self._abort_wait)

    def _abort_wait(self, _: object) -> Abort:
        self._writer = None
        return Abort.SUCCEEDED

    def _release(self) -> None:
        """Send held data, or the rest of it, as far as there is room. No task waits for this data."""
        # There is never both, because nothing is held while there is a rest.
        data = self._rest or self._held
        self._rest = None
        self._held = b""
        if not data:
            return
        try:
            sent = self._send(data)
        except BlockingIOError:
            sent = 0
        except OSError as error:
            # The next operation raises this error.
            if self._whole is not None:
                self._whole.lose(error)
            return
        if sent < len(data):
            self._rest = memoryview(data)[sent:]
            self.writable = False

    def go_on(self) -> None:
        """There is room again, or the connection has ended."""
        self.writable = True
        if self._rest is not None:
            self._release()
        self.wake()

    def wake(self) -> None:
        """Wake the waiting task."""
        writer, self._writer = self._writer, None
        if writer is not None:
            reschedule(writer, GO_ON)

    def flush(self) -> bool:
        """Send the held data. Returns whether the kernel accepted all of it."""
        if self._held:
            self._release()
        return self._rest is None

    def end(self, error: Exception) -> None:
        """The socket is closed. Later operations fail and raise this error."""
        self._error = error
        # No more data may be held. Without these references, the connection needs no garbage collection.
        self._outbox = self._whole = self._rest = None
        self._held = b""
        self.writable = True
        self.wake()

    def _explain(self, error: OSError) -> Exception:
        if self._whole is None:
            return self._error or error
        if self._ended and error.errno == errno.EPIPE:
            return trio.ClosedResourceError("the sending direction of this connection has already ended")
        return self._whole.explain(error)
