"""Runs an HTTP/2 connection: the tasks that read and write it, the task pool for its streams, and keep-alive PINGs.

Theory of operation. The *reader* passes received data to the codec, and the events of the codec to the streams. Code
that created output calls ``flush``. If the connection accepts data without waiting, ``flush`` sends it itself, and
the data of several streams becomes one write at the end of the round (``net/poller.py``). With TLS, the output waits
for this moment before it is encrypted, because every record costs time.
Otherwise ``flush`` wakes the *writer*, which sends everything that is in the output by then. Most connections never
need it, so its task starts then. Only one of them sends at a time, so the frames keep the order of the codec.

A stream that sends waits while the windows of the peer or the output are full. If only its own window is full, its
own WINDOW_UPDATE wakes it. For the shared limits, streams wait in a queue, and a stream that leaves room wakes the
next one. The reader also waits while the output is full, so a peer that causes responses but does not read them
cannot fill the memory.

A stream ends alone (RST_STREAM, or an invalid message) or with all others, when the connection fails.
``H2Engine.fail`` reports this to each stream once.

Without keep-alive PINGs, requests to a machine that has failed would wait for minutes until the TCP timeout. When a
PING is not answered in time, the connection ends, and its exchanges fail as after a closed connection.

Source of the PINGs: Envoy's ``connection_keepalive``.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final, Generic, Protocol, TypeVar, cast

import trio
from trio.lowlevel import Abort, current_task, reschedule, wait_task_rescheduled

from meshd.errors import ConnectionLost, DeadlineExceeded, MeshdError
from meshd.net.abc import Connection
from meshd.net.http.h2.codec import H2Codec
from meshd.net.http.h2.frames import NO_ERROR, H2Error
from meshd.net.http.h2.state import Event
from meshd.net.http.h2.windows import Distance
from meshd.net.http.limits import HttpLimits, WindowBudget
from meshd.net.owners import call_soon
from meshd.net.tcp import CHUNK, receive_while, socket_of
from meshd.net.timers import Timer, Timers
from meshd.net.wakeup import NO_VALUE

if TYPE_CHECKING:
    from meshd.net.tls.connection import TlsConnection


def _allow_cancellation(_: object) -> Abort:
    return Abort.SUCCEEDED


class Waiter:
    """At most one task waits. A wake-up before the wait is remembered.

    After each wake-up, the task must check its condition, because the wake-up may be old.
    """

    __slots__ = ("_task", "_woken")

    def __init__(self) -> None:
        self._task: trio.lowlevel.Task | None = None
        self._woken = False

    async def wait(self) -> None:
        """Wait for a wake-up. Not a checkpoint when the wake-up has already happened.

        Cancellation: only the wait is lost.
        """
        if self._woken:
            self._woken = False
            return
        assert self._task is None, "only one task may wait at a time"
        task = self._task = current_task()
        # Trio removes this mark when it cancels the wait, before the task runs again.
        task.custom_sleep_data = self
        try:
            await wait_task_rescheduled(_allow_cancellation)
        finally:
            self._task = None

    def wake(self) -> None:
        """Wake the waiting task, or the next one that waits."""
        task = self._task
        if task is not None and task.custom_sleep_data is self:
            reschedule(task, NO_VALUE)
        else:
            self._woken = True


Work = TypeVar("Work")

MAX_IDLE_TASKS: Final = 64
"""Maximum number of tasks that wait for work."""
REUSE_AFTER: Final = 100
"""Number of streams of a connection after which its tasks wait for more. An unused waiting task costs another step,
and a browser needs fewer streams for most pages."""


class _PooledTask(Generic[Work]):
    """A task that executes work and then waits for more."""

    __slots__ = ("task", "work")

    def __init__(self, work: Work) -> None:
        self.task: trio.lowlevel.Task | None = None
        self.work: Work | None = work

    def take_work(self) -> Work | None:
        """The next work, which this object then no longer keeps. None when there is none."""
        work, self.work = self.work, None
        return work

    def wake(self) -> None:
        """Continue the task."""
        assert self.task is not None
        reschedule(self.task, NO_VALUE)


class TaskPool(Generic[Work]):
    """Runs as many tasks as there is concurrent work.

    Tasks are reused, because waking a task costs a third of starting one (measured).
    Created by the owner of the nursery, who must call ``dismiss``.

    Args:
        nursery: Runs the tasks. It may only be cancelled as a whole.
        execute: Executes one piece of work. Its exceptions go to the nursery.
        reuse_after: Number of pieces of work before tasks are reused.
    """

    __slots__ = ("_execute", "_idle", "_is_dismissed", "_nursery", "_until_reuse")

    def __init__(self, nursery: trio.Nursery, execute: Callable[[Work], Awaitable[None]], reuse_after: int = 0) -> None:
        self._until_reuse = reuse_after
        self._nursery = nursery
        self._execute = execute
        self._idle: list[_PooledTask[Work]] = []
        self._is_dismissed = False

    def begin(self, work: Work) -> None:
        """Execute a piece of work soon."""
        if self._idle:
            pooled = self._idle.pop()
            pooled.work = work
            pooled.wake()
        else:
            self._nursery.start_soon(self._run_task, _PooledTask(work), name="HTTP/2 stream")

    async def _run_task(self, pooled: _PooledTask[Work]) -> None:
        pooled.task = current_task()
        work = pooled.take_work()
        while work is not None:
            await self._execute(work)
            # A waiting task must not keep references to old work.
            work = None
            if self._until_reuse:
                self._until_reuse -= 1
            elif not self._is_dismissed and len(self._idle) < MAX_IDLE_TASKS:
                self._idle.append(pooled)
                await wait_task_rescheduled(self._abort_wait)
                work = pooled.take_work()

    def _abort_wait(self, _: object) -> Abort:
        """The nursery was cancelled: no task may wait any longer."""
        self._is_dismissed = True
        self._idle.clear()
        return Abort.SUCCEEDED

    def release_idle(self) -> None:
        """End the waiting tasks, because there was no work for some time."""
        idle, self._idle = self._idle, []
        for pooled in idle:
            pooled.wake()

    def dismiss(self) -> None:
        """There will be no more work. Running work is finished."""
        self._is_dismissed = True
        self.release_idle()


CHECK_INTERVAL: Final = 60.0
"""Seconds between two checks of the deadlines of a connection, unless a limit is shorter."""
MIN_DEFERRED_SIZE: Final = 512
"""Bytes of input that can start dozens of streams."""
CLOSE_TIMEOUT: Final = 1.0
"""Seconds for sending the last output, usually a GOAWAY (Envoy ``delayed_close_timeout``)."""


class Side:
    """The part of a connection that differs between client and server. Called by the engine.

    This class itself ignores all calls. It is the side of an engine that has ended.
    """

    def handle(self, event: Event) -> None:
        """Process an event from the peer."""

    def is_busy(self) -> bool:
        """Whether large input should wait for a later round of tasks."""
        return False

    def release_idle(self) -> None:
        """Called regularly: release memory that is only kept for speed."""

    def failed(self, error: Exception) -> None:
        """The connection has ended. Called once."""


class Stream(Protocol):
    """The common part of all streams. The sides create them."""

    stream_id: int
    room: Waiter | None
    """Waits for the window of the peer or the socket. Created when first needed."""
    read_deadline: float
    write_deadline: float
    """The deadline of the current wait for the peer (trio's clock)."""

    def abort(self, error: Exception) -> None:
        """End all waits."""
        ...


def _wake(stream: Stream) -> None:
    """Wake a waiting sender, so that it checks for room. Senders that do not wait check it themselves."""
    if stream.room is not None:
        stream.room.wake()


class H2Engine:
    """The common part of one connection. Created and run by the client side or the server side.

    Args:
        connection: Connected.
        side: Receives the events.
        client: Whether this is the client's side.
        limits: The limits for the peer.
        timers: Enforces timeouts.
        extended_connect: Whether a server offers CONNECT with ``:protocol``.
    """

    def __init__(
        self,
        connection: Connection,
        side: Side,
        *,
        client: bool,
        limits: HttpLimits,
        timers: Timers,
        extended_connect: bool = False,
    ) -> None:
        self.connection = connection
        self.codec = H2Codec(client=client, limits=limits, extended_connect=extended_connect)
        self.limits = limits
        self._send_buffer = limits.h2_send_buffer
        self._now = trio.lowlevel.current_clock().current_time
        self.received_at = 0.0
        """When the latest data arrived (trio's clock)."""
        # For a client, the code that sends the request sets the deadlines, because it knows the purpose.
        self.stream_idle = math.inf if client else limits.stream_idle_timeout or math.inf
        self.send_timeout = math.inf if client else limits.send_timeout or self.stream_idle
        self.streams: dict[int, Stream] = {}
        self.closed = False
        """Nothing more can be sent or received."""
        self.deadline = math.inf
        """The deadline of the connection itself (trio's clock)."""
        self.on_deadline: Callable[[], None] = self.finish
        self._side = side
        self._is_client = client
        self._failed = False
        self._finishing = False
        self._output = Waiter()
        # Output that the connection did not accept immediately, which the writer will send; and the error of a failed
        # send.
        self._rest = b""
        self._error: Exception | None = None
        self._writing = False
        self._nursery: trio.Nursery | None = None
        self._writer: trio.CancelScope | None = None
        """The scope of the writer, while its task exists."""
        sock = socket_of(connection)
        self._tls = None if sock is None or sock is connection else cast("TlsConnection", connection)
        self._delayed_sends = None if sock is None or self._tls is None else sock.poller.delayed_sends
        self._is_delayed = False
        self._encrypted_rest = b""
        """Records that the socket did not accept immediately. They precede ``_rest``."""
        self._deferred_input = b""
        self._drained = Waiter()
        self._reading = trio.CancelScope()
        self._queue: dict[int, Stream] = {}
        self._timers = timers
        self._timer: Timer | None = None
        self._check_interval = min(
            CHECK_INTERVAL,
            limits.idle_timeout or math.inf,
            self.stream_idle,
            self.send_timeout,
            limits.header_timeout or math.inf,
        )
        self._unfinished_head = 0
        self._head_since = math.inf
        self._send_deadline = math.inf

    # Running

    def start(self, window_budget: WindowBudget | None) -> None:
        """Send the settings. Without a budget, the receive windows keep their sizes."""
        self.codec.start(None if window_budget is None else Distance(self.limits, window_budget, self._now))
        self.flush()

    async def run(self, nursery: trio.Nursery) -> None:
        """Read and write until the connection ends. Actions of the peer never raise an exception here.

        ``nursery`` runs the writer, which handles all errors that the peer can cause. It must surround this call, so
        that a bug in the writer ends the connection.
        """
        self._timer = self._timers.after(self._check_interval, self._check_deadlines, self)
        self._nursery = nursery
        try:
            if self._writing:
                self._wake_writer()
            with self._reading:
                await self._read()
            self.finish()
            if self._failed and self._writer is not None:
                self._writer.deadline = trio.current_time() + CLOSE_TIMEOUT
            while self._writer is not None:
                await self._drained.wait()
        finally:
            self._stop_writer()
            self.closed = True
            self._stop_timer()
            # Without these references, the side needs no garbage collection.
            self._side = Side()
            self.on_deadline = self._side.release_idle

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _stop_writer(self) -> None:
        # Inside ``run``, compiled code would expect the None that ends the loop, also after a cancellation.
        self._nursery = None
        if self._writer is not None:
            self._writer.cancel()

    def _wake_writer(self) -> None:
        if self._writer is not None:
            self._output.wake()
        elif self._nursery is not None:
            self._writer = trio.CancelScope()
            self._nursery.start_soon(self._run_writer, self._writer, name="HTTP/2 writer")

    async def _run_writer(self, scope: trio.CancelScope) -> None:
        with scope:
            await self._write()
        # No other writer may follow.
        self._writer = self._nursery = None
        self._drained.wake()

    async def _write(self) -> None:
        try:
            while not self.closed:
                if self._error is not None:
                    raise self._error
                self._writing = True
                records, self._encrypted_rest = self._encrypted_rest, b""
                data, self._rest = self._rest + self.codec.take_output(), b""
                if data or records:
                    self._send_deadline = self._now() + self.send_timeout
                    if records and self._tls is not None:
                        await self._tls.transport.send(records)
                    if data:
                        await self.connection.send(data)
                    self._send_deadline = math.inf
                    self._drained.wake()
                    self.pass_room_on()
                elif self._finishing:
                    return
                else:
                    self._writing = False
                    await self._output.wait()
        except (MeshdError, trio.ClosedResourceError) as error:
            if self._is_client and isinstance(error, ConnectionLost):
                # The reader gets the end, too. Before it, a GOAWAY may tell which requests can be sent again.
                with trio.move_on_after(CLOSE_TIMEOUT):
                    while not (self.closed or self._finishing):
                        await self._output.wait()
            self.fail(error)

    async def _read(self) -> None:
        try:
            while not self.closed:
                if self._is_output_full():
                    await self._drained.wait()
                elif self._deferred_input:
                    await trio.lowlevel.checkpoint()
                    self._receive_deferred()
                else:
                    await receive_while(self.connection, self._receive, wakes_tasks=True)
        except H2Error as violation:
            # The writer still sends the GOAWAY with the reason.
            self._report_failure(violation)
        except (MeshdError, trio.ClosedResourceError) as error:
            self.fail(error)

    def _receive_deferred(self) -> None:
        data, self._deferred_input = self._deferred_input, b""
        if not self.closed:
            self._receive(data)

    def _is_output_full(self) -> bool:
        # Streams stop long before this limit. Only responses to a peer that does not read can reach it. (With equal
        # limits, two busy peers could wait for each other for ever.)
        return self.codec.pending >= 4 * self._send_buffer

    def _receive(self, data: bytes) -> bool:
        """Process data of the peer. Returns whether more may follow now."""
        if not data:
            # The connection keeps this error. If it were raised, its traceback would keep the connection.
            self.fail(ConnectionLost("the peer closed the connection"))
            return False
        if len(data) >= MIN_DEFERRED_SIZE and self._side.is_busy():
            self._deferred_input = data
            return False
        codec = self.codec
        self.received_at = self._now()
        for event in codec.receive(data):
            self._side.handle(event)
        if codec.unfinished_head != self._unfinished_head:
            self._unfinished_head = codec.unfinished_head
            self._head_since = self.received_at if self._unfinished_head else math.inf
        self.flush()
        return not (self.closed or self._is_output_full())

    def flush(self) -> None:
        """Send the output, if there is any. Never waits, and never raises an exception because of the peer."""
        pending, delayed_sends = self.codec.pending, self._delayed_sends
        if not pending or self._writing or self.closed:
            return
        is_small = pending < min(CHUNK, self._send_buffer)
        if is_small and delayed_sends is not None and delayed_sends.open and not self._finishing:
            if not self._is_delayed:
                self._is_delayed = True
                delayed_sends.add(self._send_delayed)
        elif not self._send_nowait():
            self._wake_writer()

    def _send_delayed(self) -> None:
        self._is_delayed = False
        if self.codec.pending and not (self._writing or self.closed or self._send_nowait()):
            # Not called directly, because Trio may be about to wait.
            call_soon(self._wake_writer, self)

    def _send_nowait(self) -> bool:
        """Send the output. Returns False if the writer must continue."""
        data, tls = self.codec.take_output(), self._tls
        try:
            sent = self.connection.send_nowait(data) if tls is None else self._send_records(tls, data)
        except (MeshdError, trio.ClosedResourceError) as error:
            # The writer reports the failure, because the caller may be in the middle of an operation.
            self._error = error
        else:
            if sent == len(data) and not self._encrypted_rest:
                return True
            self._rest = data[sent:]
        self._writing = True
        return False

    def _send_records(self, tls: TlsConnection, data: bytes) -> int:
        """Encrypt and send until the socket is full. Returns the number of encrypted bytes."""
        view, size = memoryview(data), 0
        while size < len(data) and not self._encrypted_rest:
            # A small rest is not worth a write of its own.
            end = len(data) if len(data) - size < CHUNK + CHUNK // 4 else size + CHUNK
            records, size = tls.encrypt(view[size:end]), end
            sent = tls.transport.send_nowait(records)
            self._encrypted_rest = records[sent:]
        return size

    def finish(self) -> None:
        """End when all output was sent. Idempotent."""
        self._finishing = True
        self._reading.cancel()
        self.flush()
        if self._writing or self._writer is not None:
            self._wake_writer()

    def abort(self, error: Exception) -> None:
        """As ``fail``, also for a connection that is already ending."""
        self.connection.abort(error)
        self.fail(error)

    def fail(self, error: Exception) -> None:
        """End immediately. Idempotent."""
        if self.closed:
            return
        self.closed = True
        self._output.wake()
        self._drained.wake()
        self.connection.abort(error)
        self._report_failure(error)

    def _report_failure(self, error: Exception) -> None:
        if not self._failed:
            self._failed = True
            self._side.failed(error)

    # Room to send

    def has_room_for(self, size: int) -> bool:
        """Whether the output has room for this number of bytes."""
        return not self.closed and self.codec.pending + size <= self._send_buffer

    def room(self, stream_id: int) -> int:
        """Number of bytes that a stream may send now."""
        codec = self.codec
        return 0 if self.closed else min(codec.room(stream_id), self._send_buffer - codec.pending)

    async def wait_room(self, stream: Stream) -> None:
        """Wait until there may be room for this stream."""
        if self.codec.stream_room(stream.stream_id) > 0:
            self._queue[stream.stream_id] = stream
        else:
            self.pass_room_on()
        if stream.room is None:
            stream.room = Waiter()
        try:
            await stream.room.wait()
        finally:
            self._queue.pop(stream.stream_id, None)

    def pass_room_on(self) -> None:
        """Wake the next stream in the queue, so that it checks for room."""
        for stream_id in self._queue:
            _wake(self._queue.pop(stream_id))
            return

    def window_opened(self, stream_id: int) -> None:
        """The peer accepts more data: for one stream, or for all (0)."""
        if not stream_id:
            self.pass_room_on()
        elif stream_id in self.streams:
            _wake(self.streams[stream_id])

    def settings_changed(self) -> None:
        """The settings of the peer may have opened the windows of all streams."""
        for stream in self.streams.values():
            _wake(stream)

    def reset(self, stream_id: int, code: int = NO_ERROR) -> None:
        """Send RST_STREAM."""
        if not self.closed:
            self.codec.reset(stream_id, code)
            self.flush()

    # Deadlines

    def _check_deadlines(self) -> None:
        now = trio.current_time()
        self.codec.reset_idle_count()
        self._side.release_idle()
        header_deadline = self._head_since + (self.limits.header_timeout or math.inf)
        if min(header_deadline, self._send_deadline) <= now:
            self._timer = None
            self.fail(DeadlineExceeded("request head" if header_deadline <= now else "stream idle timeout"))
            return
        next_check = min(now + self._check_interval, header_deadline, self._send_deadline)
        for stream in list(self.streams.values()):
            deadline = min(stream.read_deadline, stream.write_deadline)
            if deadline <= now:
                stream.abort(DeadlineExceeded("stream idle timeout"))
            else:
                next_check = min(next_check, deadline)
        if self.deadline <= now:
            self.deadline = math.inf
            self.on_deadline()
        self._timer = self._timers.at(min(next_check, self.deadline), self._check_deadlines, self)


class KeepAlive:
    """The PINGs of one client connection."""

    __slots__ = ("_engine", "_interval", "_timeout", "_timer", "_timers")

    def __init__(self, engine: H2Engine, timers: Timers, interval: float, timeout: float) -> None:
        """Send a PING every ``interval`` seconds. Each response must arrive within ``timeout`` seconds."""
        self._engine = engine
        self._timers = timers
        self._interval = interval
        self._timeout = timeout
        self._timer: Timer = timers.after(interval, self._ping, self._engine)

    def answered(self) -> None:
        """The server has answered a PING."""
        self._timer.cancel()
        if not self._engine.closed:
            self._timer = self._timers.after(self._interval, self._ping, self._engine)

    def stop(self) -> None:
        """The connection has ended."""
        self._timer.cancel()

    def _ping(self) -> None:
        self._engine.codec.ping()
        self._engine.flush()
        self._timer = self._timers.after(self._timeout, self._give_up, self._engine)

    def _give_up(self) -> None:
        self._engine.fail(ConnectionLost(f"the server did not acknowledge a PING within {self._timeout:g} s"))
