"""A TCP connection on a non-blocking socket, and the relay of bytes between two such connections inside the kernel with splice(2).

Theory of operation. A connection is a non-blocking socket that is registered once with a ``Poller``.

- *Sending* is in the other half: ``net/send_buffer.py``.
- *Receiving* reads only when the socket was reported as readable (``_readable``), and otherwise waits first. A read
  directly after sending a request would find no data yet.
- The poller sets this flag whether or not a task waits, so an early event is not lost. A read that empties the socket
  clears it: one that fails with EAGAIN, or returns less than requested. The second case is no proof after the peer
  has ended its stream or sent urgent data (there will be no further event). From then on (``_reads_until_eagain``), only EAGAIN
  counts.
- A *waiting* task is in ``_reader``. Only the code that removes it from there (the poller or a cancellation)
  reschedules it, so this never happens twice.
- With ``receive_while``, the waiting task leaves a function (``_consumer``), and the poller passes the data to it. The
  task sleeps until the function needs it, which saves a step of the task and often a round of Trio's loop.
- With ``relay_small_pieces``, one task waits like this at two connections. The one that wakes it also removes it from
  the other (``_partner``).
- *Closing* closes the descriptor and sets all flags. Tasks that wake up or arrive later try an operation, fail with
  the closed descriptor, and raise ``_error``. The common path needs no check.

The kernel reports a reset only once, to a read or a write. Afterwards it looks like a normal end of the stream.
Therefore ``_lost`` stores it, because an incomplete stream must never look complete.

``splice`` moves received data into a pipe, and from there to another socket, without a copy. This needs 40 % of the
processor time of receiving and sending (measured). It works only on Linux, and only between two sockets without TLS.
Other data is received and sent normally.

Small pieces are also received and sent normally, because a copy costs almost nothing. A transfer takes a pipe when a
piece has the maximum size of ``receive``, and returns it when the source has no more data. So connections without
data use no pipe. A transfer to a slow receiver keeps its pipe, so the number of pipes is limited. When none is left,
data is copied.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import socket
import struct
from collections.abc import Callable, Coroutine
from typing import Any, Final, Protocol

import attrs
import trio
from trio.lowlevel import Abort, Task, current_task, reschedule, wait_task_rescheduled

from meshd.errors import ConnectionLost, MeshdError, describe_os_error
from meshd.net.abc import Connection, ReceiveInterrupted, TlsInfo
from meshd.net.address import Address
from meshd.net.keepalive import TCP_KEEPIDLE, has_timed_out, shorten_keepalive, time_until_probe
from meshd.net.linger import MIN_POLL_INTERVAL, call_when_delivered, wait_delivered
from meshd.net.linux import is_unacknowledged, original_destination, unacknowledged_size
from meshd.net.owners import call_soon
from meshd.net.poller import FAILED, HUNG_UP, PEER_ENDED, READABLE, URGENT, WRITABLE, Poller
from meshd.net.send_buffer import SendBuffer
from meshd.net.timers import Timer
from meshd.net.wakeup import NO_VALUE
from meshd.units import KIB, MIB, SECONDS

CHUNK: Final = 64 * KIB
"""Maximum bytes that one ``receive`` returns (``Connection.receive``)."""
READS_PER_TURN: Final = 16
"""Number of consecutive reads after which other tasks run: 1 MiB, or about 0.3 ms of forwarding."""
DRAIN_BYTES: int = 256 * KIB
DRAIN_TIMEOUT: float = 1 * SECONDS
"""Maximum bytes and seconds for which ``aclose`` still reads, so that a reset does not destroy the last response.
Envoy's ``delayed_close_timeout`` is 1 s. It waits longer while sent data is on its way: see ``net/linger.py``."""

_ENDED: Final = PEER_ENDED | HUNG_UP | FAILED
_CAN_READ: Final = READABLE | URGENT | _ENDED
_CAN_WRITE: Final = WRITABLE | HUNG_UP | FAILED
_UNUSUAL: Final = ~(READABLE | WRITABLE)
_LINGER_RESET: Final = struct.pack("ii", 1, 0)
_LINGER_OFF: Final = struct.pack("ii", 0, 0)
_MAX_KEEPALIVE_TIME: Final = 32767
_MAX_KEEPALIVE_PROBES: Final = 127
"""The limits of Linux (``MAX_TCP_KEEPIDLE``, ``MAX_TCP_KEEPCNT``)."""


class _Consumer:
    """One call of ``receive_while``."""

    __slots__ = ("_connection", "_consume", "error", "is_finished", "wakes_tasks")

    def __init__(self, connection: Connection, consume: Callable[[bytes], bool], *, wakes_tasks: bool) -> None:
        self._connection = connection
        self._consume = consume
        self.wakes_tasks = wakes_tasks
        self.is_finished = False
        self.error: Exception | None = None

    def read(self) -> bool:
        """Pass on the data that has arrived. Returns True if there is no more, and the function wants more."""
        for _ in range(READS_PER_TURN):
            if self.is_finished:
                break
            try:
                data = self._connection.receive_nowait()
                if data is None:
                    return True
                self.is_finished = not self._consume(data)
            except Exception as error:  # noqa: BLE001 - the task raises it
                self.is_finished, self.error = True, error
        return False


class SocketConnection:
    """A TCP connection (``Connection``). Created by ``SocketNetwork``; its user closes it.

    Args:
        sock: A connected, non-blocking socket, which the connection owns from now on.
        poller: Reports the events of the socket.
        local, peer: The two addresses.
    """

    __slots__ = (
        "_consumer",
        "_error",
        "_full_reads",
        "_has_hung_up",
        "_has_read_end",
        "_is_incomplete",
        "_lost",
        "_outgoing",
        "_partner",
        "_put_back",
        "_readable",
        "_reader",
        "_reads_until_eagain",
        "_rearm",
        "_recv",
        "_sock",
        "destination",
        "flow",
        "has_copied_keepalive",
        "is_local",
        "local",
        "on_hangup",
        "peer",
        "poller",
        "tls",
    )

    def __init__(self, sock: socket.socket, poller: Poller, local: Address, peer: Address) -> None:
        self.local = local
        self.peer = peer
        self.destination: Address | None = None
        """The original destination, if the kernel does not know it."""
        self.tls: TlsInfo | None = None
        self.on_hangup: Callable[[], None] | None = None
        self.has_copied_keepalive = False
        self.flow: Flow | None = None
        """The relay that reads this connection. A sidecar of this process can hand its data to it."""
        self.is_local = False
        """Whether it is a ``LocalConnection``, whose module most processes do not load."""
        self._sock = sock
        self._recv: Callable[[int], bytes] = sock.recv
        self.poller = poller
        self._rearm = None if poller.edge_triggered else poller.rearm
        self._outgoing = SendBuffer(sock, poller, self)
        self._put_back = b""
        self._readable = False
        self._reads_until_eagain = False
        self._has_hung_up = False
        self._has_read_end = False
        self._is_incomplete = False
        self._full_reads = 0
        self._reader: Task | None = None
        self._consumer: _Consumer | None = None
        self._partner: SocketConnection | None = None
        self._error: Exception | None = None
        self._lost: ConnectionLost | None = None
        poller.register(sock, self._wake)

    @property
    def truncated(self) -> bool:
        return False

    async def receive(self) -> bytes:
        while True:
            if self._readable or self._put_back:
                if self._full_reads >= READS_PER_TURN:
                    self._full_reads = 0
                    await trio.lowlevel.checkpoint()
                data = self.receive_nowait()
                if data is not None:
                    return data
            if self._reader is not None:
                raise trio.BusyResourceError("another task is receiving from this connection")
            self._reader = current_task()
            await wait_task_rescheduled(self._abort_receive)

    async def feed(self, consumer: _Consumer) -> None:
        """See ``receive_while``."""
        if self._reader is not None or self._consumer is not None:
            raise trio.BusyResourceError("another task is receiving from this connection")
        self._consumer = consumer
        try:
            while True:
                has_all = consumer.read()
                if consumer.is_finished:
                    return
                if has_all:
                    self._reader = current_task()
                    await wait_task_rescheduled(self._abort_receive)
                else:
                    await trio.lowlevel.checkpoint()
        finally:
            self._consumer = None

    async def feed_both(self, consumer: _Consumer, other: SocketConnection, other_consumer: _Consumer) -> None:
        """The same as ``feed`` at two connections, until one of the consumers has finished."""
        for each in (self, other):
            if each._reader is not None or each._consumer is not None:
                raise trio.BusyResourceError("another task is receiving from this connection")
        self._consumer, self._partner, other._consumer, other._partner = consumer, other, other_consumer, self
        try:
            while True:
                has_all = consumer.read()
                if consumer.is_finished:
                    return
                other_has_all = other_consumer.read()
                if other_consumer.is_finished:
                    return
                if has_all and other_has_all:
                    self._reader = other._reader = current_task()
                    await wait_task_rescheduled(self._abort_receive)
                else:
                    await trio.lowlevel.checkpoint()
        finally:
            self._consumer, self._partner, other._consumer, other._partner = None, None, None, None

    def stop_feeding(self) -> None:
        """End the running ``feed``."""
        if self._consumer is not None:
            self._consumer.is_finished = True
            self._wake_reader()

    def receive_nowait(self) -> bytes | None:
        if self._put_back:
            pushed, self._put_back = self._put_back, b""
            return pushed
        if not self._readable:
            return None
        data: bytes | None
        try:
            data = self._recv(CHUNK)
        except BlockingIOError:
            data = None
        except OSError as error:
            raise self.explain(error) from error
        if data is None or (len(data) < CHUNK and not self._reads_until_eagain):
            self._readable = False
            if self._rearm is not None:
                self._rearm(self._sock, READABLE)
        elif data:
            self._full_reads += 1
        elif self._lost is not None:
            raise self._lost
        else:
            self._has_read_end = True
        return data

    def expect_data(self) -> None:
        """Try the next read without an event, because the poller has not seen this new socket yet."""
        self._readable = True

    def interrupt(self) -> bool:
        """See ``InterruptibleConnection``. It replaces the next read, so that other reads need no check."""
        if self._error is None:
            self._recv, self._readable = self._raise_interrupted, True
            self._wake_reader()
        return True

    def _raise_interrupted(self, _size: int) -> bytes:
        self._recv = self._sock.recv
        raise ReceiveInterrupted

    def splice_into(self, pipe: int, max_size: int) -> int | None:
        """The same as ``receive_nowait``, but into an empty pipe.

        Returns the number of bytes, or None when ``receive`` must continue. Only ``receive`` can tell that the socket
        is empty or has ended, because splice(2) reports the same at an urgent byte. Linux only.
        """
        assert not self._put_back, "data that was put back must be received first"
        if not self._readable:
            return None
        try:
            size: int = os.splice(self._sock.fileno(), pipe, max_size, flags=os.SPLICE_F_NONBLOCK)  # type: ignore[attr-defined, unused-ignore]
        except BlockingIOError:
            return None
        except OSError as error:
            raise self.explain(error) from error
        return size or None

    def splice_from(self, pipe: int, max_size: int) -> Coroutine[Any, Any, int]:
        return self._outgoing.splice_from(pipe, max_size)

    def splice_nowait(self, pipe: int, max_size: int) -> int:
        return self._outgoing.splice_nowait(pipe, max_size)

    def send_nowait(self, data: bytes) -> int:
        return self._outgoing.send_nowait(data)

    def holds(self, size: int) -> bool:
        # After a reset, the caller must use ``send``, which raises the error.
        return not self._has_hung_up and self._outgoing.holds(size)

    def send(self, data: bytes) -> Coroutine[Any, Any, None]:
        return self._outgoing.send(data)

    def send_eof(self) -> Coroutine[Any, Any, None]:
        return self._outgoing.send_eof()

    def unread(self, data: bytes) -> None:
        self._put_back = data + self._put_back

    @property
    def is_closed(self) -> bool:
        """Whether ``close`` or ``abort`` was called."""
        return self._error is not None

    def original_destination(self) -> Address | None:
        if self.destination is not None:
            return self.destination
        return None if self._error is not None else original_destination(self._sock, self.local)

    def keep_alive(self, after: int, interval: int, probes: int) -> None:
        """Let the kernel send keep-alive probes to a silent peer, to detect one that has disappeared.

        Args:
            after: Seconds of silence before the first probe.
            interval: Seconds between two probes.
            probes: Number of unanswered probes until the connection is lost. A value of 0 keeps the default of the
                network.
        """
        if self._error is not None:
            return
        for option, value, max_value in (
            (TCP_KEEPIDLE, after, _MAX_KEEPALIVE_TIME),
            (socket.TCP_KEEPINTVL, interval, _MAX_KEEPALIVE_TIME),
            (socket.TCP_KEEPCNT, probes, _MAX_KEEPALIVE_PROBES),
        ):
            if value:
                self._set_option(socket.IPPROTO_TCP, option, min(value, max_value))

    def _set_option(self, level: int, option: int, value: int | bytes) -> None:
        # macOS refuses all options after a reset. The next read or write reports the reset.
        try:  # noqa: SIM105 - ``suppress`` takes longer than the system call
            self._sock.setsockopt(level, option, value)
        except OSError:
            pass

    def copy_keepalive(self, client: SocketConnection, age: float) -> None:
        """Use the keep-alive time of the local program that opened ``client`` ``age`` seconds ago."""
        with contextlib.suppress(OSError):
            # ``local`` may be the address of a service by now.
            name = client._sock.getsockname()
            bound = Address(name[0].removeprefix("::ffff:"), name[1])
            remaining = time_until_probe(client.peer, original_destination(client._sock, bound) or bound)
            if remaining is not None and shorten_keepalive(self._sock, max(1, round(remaining + age))):
                self.has_copied_keepalive = True

    def has_timed_out(self) -> bool:
        """Whether sent data has had no answer for the time of the keep-alive settings."""
        return has_timed_out(self._sock)

    def has_unacknowledged_data(self) -> bool:
        return self._error is None and unacknowledged_size(self._sock) > 0

    def unresponsive(self) -> bool:
        return self._error is None and is_unacknowledged(self._sock)

    def undelivered(self) -> int:
        """See ``BufferedConnection``."""
        if self._error is not None:
            return 0
        self._outgoing.flush()
        size = unacknowledged_size(self._sock)
        # One byte may be the FIN. A Unix socket counts data that has arrived, and a reset does not empty the queue.
        return 0 if size <= 1 or self._sock.family == socket.AF_UNIX or self.peer_closed() else size

    def peer_closed(self) -> bool:
        """See ``AcknowledgedConnection``: after an end of the stream, reading does not report a reset."""
        if self._error is None and self._lost is None:
            code = self._sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            if not code:
                return False
            self.explain(OSError(code, os.strerror(code)))
        return True

    def abort(self, error: Exception) -> None:
        """See ``Connection.abort``. The peer gets a reset."""
        if self._error is None:
            # The last data before a failure often has the reason.
            self._outgoing.flush()
            self._reset()
            self._close_with(error)

    def _reset(self) -> None:
        """Send a reset to the peer when this connection is closed."""
        self._set_option(socket.SOL_SOCKET, socket.SO_LINGER, _LINGER_RESET)

    def set_incomplete(self, *, incomplete: bool) -> None:
        """See ``mark_incomplete``."""
        self._is_incomplete = incomplete
        if incomplete:
            self._reset()
        else:
            self._outgoing.flush()
            self._set_option(socket.SOL_SOCKET, socket.SO_LINGER, _LINGER_OFF)

    def close(self) -> None:
        """See ``Connection.close``. The kernel still delivers sent data, unless there is unread data."""
        if self._error is not None:
            return
        if not self._outgoing.flush():
            # An incomplete stream must not look complete.
            self._reset()
        self._close_with(trio.ClosedResourceError("this connection was closed"))

    async def aclose(self) -> None:
        """See ``Connection.aclose``. Limited by ``DRAIN_BYTES`` and ``DRAIN_TIMEOUT``, once the sent data has arrived.

        Cancellation: closed immediately.
        """
        is_over = self._has_read_end and not self._is_incomplete and self._outgoing.flush() and not self.undelivered()
        if is_over:
            self.close()
        else:
            await self._linger()
        # A whole checkpoint would cost each connection another round of Trio's loop.
        await trio.lowlevel.checkpoint_if_cancelled()

    async def _linger(self) -> None:
        # A cancel scope would need a tenth of the processor time of a short connection.
        timer = self.poller.timers.after(DRAIN_TIMEOUT, self._close_when_delivered, self)
        try:
            if self._error is None and self._reader is None and not self._outgoing.busy:
                await self.send_eof()
                await self._drain()
                if self.undelivered():
                    await wait_delivered(self)
        except ConnectionLost:
            # The peer has disconnected and cannot read the last data.
            pass
        except Exception as error:
            # The timer or another task has closed the connection in the meantime.
            if error is not self._error:
                raise
        finally:
            timer.cancel()
            self.close()

    def _close_when_delivered(self) -> None:
        call_when_delivered(self, self.poller.timers, self.close)

    async def _drain(self) -> None:
        left = DRAIN_BYTES
        while left > 0 and (data := await self.receive()):
            left -= len(data)

    def _close_with(self, error: Exception) -> None:
        self._error = error
        self.poller.unregister(self._sock)
        self._sock.close()
        self._put_back = b""
        # Without this reference, the connection needs no garbage collection.
        self._lost = None
        self._readable = True
        self._wake_reader()
        self._outgoing.end(error)

    def _wake_reader(self) -> None:
        reader = self._reader
        if reader is not None:
            self._remove_reader()
            reschedule(reader, NO_VALUE)

    def _remove_reader(self) -> None:
        self._reader = None
        if self._partner is not None:
            self._partner._reader = None

    def _wake(self, flags: int, error: OSError | None = None, /) -> bool:
        """See ``EventCallback``."""
        is_handled = True
        if flags & _CAN_READ:
            self._readable = True
            unusual = flags & _UNUSUAL
            if unusual:
                self._reads_until_eagain = True
                if error is not None and self._lost is None:
                    self._lost = ConnectionLost(describe_os_error(error))
                if unusual & (HUNG_UP | FAILED):
                    self._has_hung_up = True
            if self._reader is not None:
                consumer = self._consumer
                if consumer is not None and not unusual and consumer.read():
                    is_handled = not consumer.wakes_tasks
                else:
                    is_handled = False
                    self._wake_reader()
            elif unusual & _ENDED and self.on_hangup is not None:
                is_handled = False
                callback, self.on_hangup = self.on_hangup, None
                callback()
        # While the socket is writable, no task waits for it.
        if not self._outgoing.writable and flags & _CAN_WRITE:
            self._outgoing.on_writable()
            return False
        return is_handled

    def _abort_receive(self, _: object) -> Abort:
        self._remove_reader()
        return Abort.SUCCEEDED

    def lose(self, error: OSError) -> None:
        """See ``SendingConnection``: wake tasks that wait for other events."""
        if self._error is None:
            self.explain(error)
            # Not called directly, because Trio may be about to wait.
            call_soon(self._wake_parked, self)

    def _wake_parked(self) -> None:
        self._wake_reader()
        self._outgoing.wake()

    def explain(self, error: OSError) -> Exception:
        """The exception for a failed operation."""
        if self._error is not None:
            return self._error
        if self._lost is None:
            self._lost = ConnectionLost(describe_os_error(error))
        self._readable = self._reads_until_eagain = True
        return self._lost

    def __repr__(self) -> str:
        return f"<SocketConnection {self.local} with {self.peer}{' closed' if self._error else ''}>"


def socket_of(connection: Connection) -> SocketConnection | None:
    """The connection itself, or the one below its TLS; None if it is in memory."""
    found = connection if isinstance(connection, SocketConnection) else getattr(connection, "transport", None)
    return found if isinstance(found, SocketConnection) else None


def is_local(connection: Connection) -> bool:
    """Whether the peer is a sidecar of this process (``net/local/``), and nothing is encrypted."""
    return isinstance(connection, SocketConnection) and connection.is_local


def mark_incomplete(connection: Connection) -> None:
    """Make each close a reset until ``mark_complete``, also the close by the kernel when this process is killed.

    This is for data without framing, whose receiver takes the end of the connection for the end of the data.
    """
    sock = socket_of(connection)
    if sock is not None:
        sock.set_incomplete(incomplete=True)


def mark_complete(connection: Connection) -> None:
    """All data was sent, so the connection may end cleanly."""
    sock = socket_of(connection)
    if sock is not None:
        sock.set_incomplete(incomplete=False)


async def receive_while(connection: Connection, consume: Callable[[bytes], bool], *, wakes_tasks: bool) -> None:
    """Call a function with each result of ``receive``, until it returns False. It must return False at the end.

    While the task waits, the poller calls the function outside of any task. The task raises its exceptions.

    Args:
        connection: No other code may read it.
        consume: A quick function.
        wakes_tasks: False promises that a call that returns True wakes no task and changes no deadline of Trio.

    Raises:
        MeshdError: as ``receive`` does.

    Cancellation: the function is not called again.
    """
    sock = socket_of(connection)
    if sock is None:
        reads = 0
        while consume(await connection.receive()):
            reads += 1
            if not reads % READS_PER_TURN:
                await trio.lowlevel.checkpoint()
        return
    consumer = _Consumer(connection, consume, wakes_tasks=wakes_tasks)
    await sock.feed(consumer)
    if consumer.error is not None:
        try:
            raise consumer.error
        finally:
            # The traceback refers to the consumer. Without this reference, both need no garbage collection.
            consumer.error = None


class _Collector:
    """One call of ``receive_briefly``."""

    __slots__ = ("_is_incomplete", "_sock", "data", "timer")

    def __init__(self, sock: SocketConnection, data: bytes, is_incomplete: Callable[[bytes], bool]) -> None:
        self._sock = sock
        self._is_incomplete = is_incomplete
        self.data = data
        self.timer: Timer | None = None

    def add(self, piece: bytes) -> bool:
        self.data += piece
        if not piece or not self._is_incomplete(self.data):
            return False
        self.start_timer()
        return True

    def start_timer(self) -> None:
        if self.timer is None:
            self.timer = self._sock.poller.after_brief_wait(self._sock.stop_feeding, self._sock)


async def receive_briefly(
    connection: Connection, is_incomplete: Callable[[bytes], bool], begun: bytes | None = None
) -> bytes:
    """Receive the parts of a message that a peer writes one after the other, with one step of the task.

    The wait ends ``BRIEF_WAIT`` after the first part. A connection in memory does not wait for further parts.

    Args:
        connection: No other code may read it.
        is_incomplete: A quick function. It tells whether more should follow the data so far.
        begun: The data that has arrived, if the caller has already seen a first part.

    Returns:
        All data, including ``begun``. The next ``receive`` reports an end or a failure after the first part.

    Cancellation: the data is lost.
    """
    sock = socket_of(connection)
    if sock is None:
        return await connection.receive() if begun is None else begun
    collector = _Collector(sock, begun or b"", is_incomplete)
    if begun is not None:
        collector.start_timer()
    try:
        await receive_while(connection, collector.add, wakes_tasks=not sock.poller.sleeps_in_clock)
    except MeshdError:
        if collector.timer is None:
            raise
    finally:
        if collector.timer is not None:
            collector.timer.cancel()
    # After ``abort`` or ``close``, the caller gets their error instead of the data.
    return await connection.receive() if sock.is_closed else collector.data


PIPE_SIZE: Final = 1 * MIB
"""Bytes of a pipe, which Linux allows to every user (``/proc/sys/fs/pipe-max-size``). With the default of 64 KiB, a fast
transfer needs a quarter more time."""
BYTES_PER_TURN: Final = 1 * MIB
"""Bytes that are moved before other tasks run, which takes about 0.3 ms."""


@attrs.frozen
class Pipe:
    """The two descriptors of a pipe."""

    out: int
    into: int

    def close(self) -> None:
        """Close both. Data in the pipe is lost."""
        os.close(self.out)
        os.close(self.into)


class Pipes:
    """A pool of empty pipes. Created with the environment of the proxy; exists as long as the process.

    Args:
        limit: Maximum number of pipes, with two descriptors each; with 0, all data is copied.
    """

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self._free: list[Pipe] = []
        self.open = 0
        """The number of existing pipes."""
        self.refused = 0
        """How often a pipe was needed and none was free."""

    def take(self) -> Pipe | None:
        """Take an empty pipe, which must be returned with ``give`` or ``drop``. None when there is none."""
        if self._free:
            return self._free.pop()
        pipe = _make_pipe() if self.open < self.limit and hasattr(os, "splice") else None
        if pipe is None:
            self.refused += 1
        else:
            self.open += 1
        return pipe

    def give(self, pipe: Pipe) -> None:
        """Return an empty pipe."""
        if self.open > self.limit:
            self.drop(pipe)
        else:
            self._free.append(pipe)

    def drop(self, pipe: Pipe) -> None:
        """Return a pipe that may contain data."""
        self.open -= 1
        pipe.close()

    def close(self) -> None:
        """Close the unused pipes."""
        while self._free:
            self.drop(self._free.pop())


def _make_pipe() -> Pipe | None:
    """Create a pipe.

    None when the process has no descriptors left, or the user's limit for pipes is reached (pipe(7)).
    """
    try:
        pipe = Pipe(*os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC))  # type: ignore[attr-defined, unused-ignore]
    except OSError:
        return None
    try:
        fcntl.fcntl(pipe.into, fcntl.F_SETPIPE_SZ, PIPE_SIZE)  # type: ignore[attr-defined, unused-ignore]
    except OSError:
        pipe.close()
        return None
    return pipe


class Source(Protocol):
    """The source of a transfer."""

    def splice_into(self, pipe: int, max_size: int) -> int | None: ...


class Sink(Protocol):
    """The destination of a transfer."""

    async def splice_from(self, pipe: int, max_size: int) -> int: ...


class Flow:
    """One direction of a relay, whose small pieces need no task. See ``relay_until_end`` for the arguments."""

    __slots__ = ("_starts_timer", "count_bytes", "error", "has_ended", "sink", "source")

    def __init__(
        self,
        source: Connection,
        sink: Connection,
        count_bytes: Callable[[int], None],
        starts_timer: Callable[[], bool] | None,
    ) -> None:
        self.source: Final = source
        self.sink: Final = sink
        self.count_bytes: Final = count_bytes
        self._starts_timer: Final = starts_timer
        self.has_ended = False
        """Whether ``forward`` has seen the end of the source."""
        self.error: Exception | None = None
        """A failure that ``raise_error`` has not raised yet."""

    def raise_error(self) -> None:
        """Raise the failure, if there was one."""
        if self.error is not None:
            try:
                raise self.error
            finally:
                # The traceback refers to this object.
                self.error = None

    def forward(self, piece: bytes) -> bool:
        """Send a piece of the source. If that needs a task, put it back and return False."""
        if not piece:
            self.has_ended = True
            return False
        if not self.sink.holds(len(piece)) or not self.is_ready():
            self.source.unread(piece)
            return False
        self.count_bytes(len(piece))
        self.sink.send_nowait(piece)
        return True

    def is_ready(self) -> bool:
        """Whether ``count_bytes`` may be called outside of a task."""
        return self._starts_timer is None or not self._starts_timer()


async def relay_small_pieces(first: Flow, second: Flow) -> None:
    """Forward both directions between two sockets, until one of them ends, fails or needs ``relay_until_end``."""
    first_socket, second_socket = socket_of(first.source), socket_of(second.source)
    assert first_socket is not None
    assert second_socket is not None
    first_consumer = _Consumer(first.source, first.forward, wakes_tasks=False)
    second_consumer = _Consumer(second.source, second.forward, wakes_tasks=False)
    first_socket.flow, second_socket.flow = first, second
    try:
        await first_socket.feed_both(first_consumer, second_socket, second_consumer)
    finally:
        first_socket.flow = second_socket.flow = None
    # A traceback refers to its consumer. Without these references, both need no garbage collection.
    first.error, first_consumer.error = first_consumer.error, None
    second.error, second_consumer.error = second_consumer.error, None


async def relay_until_end(
    source: Connection,
    sink: Connection,
    pipes: Pipes,
    count_bytes: Callable[[int], None],
    starts_timer: Callable[[], bool] | None = None,
) -> None:
    """Forward data from ``source`` until its end. The caller must end ``sink``.

    Args:
        source: No other code may read it.
        sink: No other code may write to it.
        pipes: The pipes for the transfer.
        count_bytes: Called with the number of received bytes before they are sent; then with 0 each time a slow ``sink`` has
            accepted more.
        starts_timer: Whether ``count_bytes`` would now start a timer. Trio notices that only within a task.

    Raises:
        ConnectionLost: one of the connections failed. Data in transit is lost.
    """
    flow = Flow(source, sink, count_bytes, starts_timer)
    if isinstance(source, SocketConnection):
        source.flow = flow
    try:
        await _relay_flow(flow, pipes)
    finally:
        if isinstance(source, SocketConnection):
            source.flow = None
    if source.truncated:
        raise ConnectionLost(f"{source.peer} ended the connection without a TLS close_notify, so data may be missing")


async def _relay_flow(flow: Flow, pipes: Pipes) -> None:
    source, sink, count_bytes = flow.source, flow.sink, flow.count_bytes
    if socket_of(source) is not None and socket_of(sink) is not None:
        await receive_while(source, flow.forward, wakes_tasks=False)
    while not flow.has_ended and (data := await source.receive()):
        count_bytes(len(data))
        await sink.send(data)
        # An idle connection must not hold its last piece.
        size, data = len(data), b""
        if size >= CHUNK and isinstance(source, SocketConnection) and isinstance(sink, SocketConnection):
            await transfer_available_data(source, sink, pipes, count_bytes)
        if sink.holds(size):
            # After a small piece, more small ones are likely.
            await receive_while(source, flow.forward, wakes_tasks=socket_of(sink) is None)


LAST_DATA_TIMEOUT: Final = 5.0
"""Seconds for forwarding the last data of a lost peer. Its receiver may not read before its own send has failed."""


async def wait_last_data(source: Connection, sink: Connection, is_forwarded: Callable[[], bool]) -> None:
    """After a failed send to ``sink``, let the other direction forward what it has sent, which often has the reason."""
    receiver, lost = socket_of(source), socket_of(sink)
    if lost is None or is_forwarded() or not lost.peer_closed():
        return
    with trio.move_on_after(LAST_DATA_TIMEOUT):
        while not (lost.is_closed or is_forwarded() or (receiver is not None and receiver.peer_closed())):  # noqa: ASYNC110 - the kernel has no event for this
            await trio.sleep(MIN_POLL_INTERVAL)


async def transfer_available_data(source: Source, sink: Sink, pipes: Pipes, count_bytes: Callable[[int], None]) -> None:
    """Transfer the available data, as long as there is more. Does nothing when there is no pipe."""
    pipe = pipes.take()
    if pipe is None:
        return
    left_in_turn = BYTES_PER_TURN
    try:
        while size := source.splice_into(pipe.into, PIPE_SIZE):
            count_bytes(size)
            left_in_turn -= size
            while size := size - await sink.splice_from(pipe.out, size):
                count_bytes(0)
            if left_in_turn <= 0:
                left_in_turn = BYTES_PER_TURN
                await trio.lowlevel.checkpoint()
    except BaseException:
        pipes.drop(pipe)
        raise
    pipes.give(pipe)
