"""Waits with epoll until sockets are ready, and reports their events to the connections.

``trio.lowlevel.wait_readable`` registers a socket with the kernel for every wait. ``EdgePoller`` registers a socket
once, edge-triggered, in an epoll of its own (measured: 1.4 times as many requests as with
``trio.socket``). A socket is registered with an ``EventCallback``, which runs outside of any task, with
the context variables of its program if the process has several.

*Waiting.* When events arrive one by one, the processor's caches are cold at each wake-up, and a round of Trio's loop
costs as much as the system calls. So a process whose tasks all wait sleeps in ``EdgePoller.wait``, which
``PollingClock`` calls. It returns to Trio only when a task may have to run, a deadline is reached, or Trio has events of
its own. While tasks are busy, the poller checks for events between two rounds. With another clock, a task waits for
the epoll, which costs one more round for each wake-up.

*Delayed sends* (``DelayedSends``). A send wakes the receiver. If the receiver sleeps on another processor, this costs
the sender more than the rest of the system call; if it is awake, it costs almost nothing. Tasks that run one after
the other and send in between would wake the same peers repeatedly. Therefore small messages wait until the round of
tasks or events is over. This saves 17 to 20 % of the time for a proxied request (measured), and does not delay single
messages.

*Brief waits* (``after_brief_wait``). A timer of a few milliseconds changes Trio's next deadline, and wakes the task of
the timers even if it was cancelled. So the sleeping poller keeps such timers itself.

*Posted events* (``post``) are those of connections in memory (``net/local/``). They are reported with those of the kernel.

Without epoll, ``LevelPoller`` uses ``wait_readable`` and ``wait_writable``; then ``rearm`` must be called each time a
socket has no more data.
"""

from __future__ import annotations

import math
import select
import socket
from collections import deque
from collections.abc import Callable
from contextvars import Context, copy_context
from typing import Final, Protocol

import trio

from meshd.internals.clock import PollingClock
from meshd.net.owners import Abortable, abort_owner, name_of, program_context
from meshd.net.timers import Timer, Timers
from meshd.units import SECONDS

MAX_DELAYED_SENDS: Final = 16
"""Maximum number of waiting connections. Then all are sent immediately, so that none waits for many others: a control
plane needs milliseconds for so many responses."""


class DelayedSends:
    """The connections with waiting data. With ``max_waiting`` of them, all data is sent immediately."""

    def __init__(self, max_waiting: int = MAX_DELAYED_SENDS) -> None:
        self._max_waiting = max_waiting
        self.open = False
        """Whether the data is sent at the end of every round. Otherwise nothing may be added."""
        self._waiting: list[Callable[[], None]] = []

    def add(self, release: Callable[[], None]) -> None:
        """Call ``release`` at the end of the round. It is a method of an ``Abortable``, and sends its data."""
        self._waiting.append(release)
        if len(self._waiting) >= self._max_waiting:
            self.flush()

    def flush(self) -> None:
        """Send all waiting data."""
        while self._waiting:
            waiting, self._waiting = self._waiting, []
            for release in waiting:
                try:
                    release()
                except Exception as error:  # noqa: BLE001
                    _abort_connection(release, error)


READABLE: Final = 0x001
URGENT: Final = 0x002
WRITABLE: Final = 0x004
FAILED: Final = 0x008
HUNG_UP: Final = 0x010
PEER_ENDED: Final = 0x2000
"""EPOLLIN, EPOLLPRI, EPOLLOUT, EPOLLERR, EPOLLHUP, EPOLLRDHUP: the numbers of Linux, which all pollers here use."""
EDGE_TRIGGERED: Final = 1 << 31
READ_EVENTS: Final = READABLE | URGENT | PEER_ENDED | EDGE_TRIGGERED

EVENTS_PER_POLL: Final = 256
"""Maximum number of connections that are woken before other tasks run. The rest follows in the next round."""
MAX_POSTED_PASSES: Final = 4
"""An event in memory may cause the next one. After this many in a row, the sockets and the tasks have their turn."""

MAX_SLEEP: Final = 3600 * SECONDS
"""epoll does not accept an infinite time."""
BRIEF_WAIT: Final = 0.005 * SECONDS
"""The time within which the second of two consecutive writes of a peer usually arrives."""
END_CHECK_INTERVAL: Final = 0.1 * SECONDS
"""The time between two searches of ``LevelPoller`` for ended streams with unread data."""
_POLL_ENDED: Final[int] = select.POLLHUP | select.POLLERR | getattr(select, "POLLRDHUP", 0)
"""macOS reports the end of the peer's stream as POLLHUP."""


class EventCallback(Protocol):
    """Called with the events of a socket. It must be quick and must not raise.

    ``flags`` are those of epoll. ``error`` is set when the poller had to read the socket's pending error. It returns
    True only if it has certainly woken no task and has changed no deadline of Trio.
    """

    def __call__(self, flags: int, error: OSError | None = None, /) -> bool: ...


class Poller(Protocol):
    """Reports when sockets are ready. ``run`` must be running whenever a connection waits."""

    edge_triggered: bool
    """When False, call ``rearm`` after a read that found no more data, and before waiting to write. When True, call
    it only before the first wait to write."""
    timers: Timers
    """Ends connections that wait too long while they close. ``run`` also runs these timers."""
    sleeps_in_clock: bool
    """Whether the process sleeps in this poller. Then ``after_brief_wait`` changes no deadline of Trio."""
    after_event: Callable[[Context], None] | None
    """Called after each ``EventCallback`` with its context, to measure who uses the CPU."""

    @property
    def delayed_sends(self) -> DelayedSends | None:
        """Delays small messages until the end of a round of tasks; None when this is not possible."""
        ...

    def register(self, sock: socket.socket, wake: EventCallback) -> None:
        """Call ``wake``, a method of an ``Abortable``, for the events of a connected socket, until ``unregister``."""
        ...

    def unregister(self, sock: socket.socket) -> None:
        """Stop. Must be called before the socket is closed."""
        ...

    def rearm(self, sock: socket.socket, flags: int) -> None:
        """Report again when the socket is ``READABLE`` or ``WRITABLE``."""
        ...

    def after_brief_wait(self, callback: Callable[[], None], owner: Abortable) -> Timer:
        """Call ``callback`` after ``BRIEF_WAIT``. It may wake tasks."""
        ...

    def post(self, context: Context, report: Callable[[], bool]) -> None:
        """Call a method of an ``Abortable`` soon, outside of any task. Its result is that of an ``EventCallback``."""
        ...

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Report events until cancelled."""
        ...


class _BetweenRounds(trio.abc.Instrument):
    """Calls a function when a round of tasks is over, with the seconds for which Trio is going to sleep."""

    def __init__(self, callback: Callable[[float], None]) -> None:
        self._callback = callback

    def before_io_wait(self, timeout: float) -> None:
        """Called by Trio."""
        self._callback(timeout)


class EdgePoller:
    """The shared edge-triggered epoll (``Poller``)."""

    edge_triggered = True

    def __init__(self) -> None:
        self._delayed_sends = DelayedSends()
        self.delayed_sends: DelayedSends | None = self._delayed_sends
        self.timers = Timers(is_shared=True)
        self.after_event: Callable[[Context], None] | None = None
        self.sleeps_in_clock = False
        self._brief_waits: deque[Timer] = deque()
        self._posted: list[tuple[Context, Callable[[], bool]]] = []
        self._turns_without_poll = 0
        self._has_waited = False
        self._epoll = select.epoll()  # type: ignore[attr-defined, unused-ignore]
        self._poll = self._epoll.poll
        self._now: Callable[[], float] = trio.current_time
        self._callbacks: dict[int, tuple[Context | None, EventCallback]] = {}

    def register(self, sock: socket.socket, wake: EventCallback) -> None:
        fd = sock.fileno()
        self._epoll.register(fd, READ_EVENTS)
        self._callbacks[fd] = (program_context(), wake)

    def unregister(self, sock: socket.socket) -> None:
        fd = sock.fileno()
        if self._callbacks.pop(fd, None) is not None and not self._epoll.closed:
            # Closing the socket is not enough: a child process between fork and exec may still have the file, and it
            # would stay registered.
            self._epoll.unregister(fd)

    def rearm(self, sock: socket.socket, flags: int) -> None:
        """Most sockets are never full. They do not ask for ``WRITABLE``, which each new one would report at once."""
        fd = sock.fileno()
        if fd in self._callbacks and not self._epoll.closed:
            self._epoll.modify(fd, READ_EVENTS | WRITABLE | flags)

    def after_brief_wait(self, callback: Callable[[], None], owner: Abortable) -> Timer:
        if not self.sleeps_in_clock:
            return self.timers.after(BRIEF_WAIT, callback, owner)
        timer = Timer(self._now() + BRIEF_WAIT, callback, owner, program_context())
        self._brief_waits.append(timer)
        return timer

    def post(self, context: Context, report: Callable[[], bool]) -> None:
        if self.sleeps_in_clock:
            self._posted.append((context, report))
        else:
            _post_to_trio(context, report)

    def _report_posted(self) -> bool:
        """Returns True if Trio certainly has no new work."""
        is_handled = True
        for _ in range(MAX_POSTED_PASSES):
            posted, self._posted = self._posted, []
            for context, report in posted:
                if not _report(context, report):
                    is_handled = False
                if self.after_event is not None:
                    self.after_event(context)
            self._delayed_sends.flush()
            if not self._posted:
                return is_handled
        return False

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        clock, instrument = trio.lowlevel.current_clock(), _BetweenRounds(self._end_round)
        trio.lowlevel.add_instrument(instrument)
        self._delayed_sends.open = True
        try:
            task_status.started()
            if isinstance(clock, PollingClock) and clock.trio_epoll is not None and clock.wait is None:
                await self._run_in_clock(clock, clock.trio_epoll)
            else:
                await self._run_in_task()
        finally:
            self._delayed_sends.open = False
            self._delayed_sends.flush()
            trio.lowlevel.remove_instrument(instrument)
            self._epoll.close()

    async def _run_in_clock(self, clock: PollingClock, trio_epoll: int) -> None:
        # This descriptor has no callback, so its events end ``wait``.
        self._epoll.register(trio_epoll, READABLE)
        self._now = clock.current_time
        clock.wait, self.sleeps_in_clock = self.wait, True
        try:
            await self.timers.run()
        finally:
            clock.wait, self.sleeps_in_clock = None, False

    async def _run_in_task(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.timers.run)
            while True:
                await trio.lowlevel.wait_readable(self._epoll.fileno())
                self._dispatch(0.0)

    def wait(self, deadline: float) -> None:
        """Report events until Trio has work, at most until the deadline. No task may be ready to run."""
        self._has_waited = True
        self._delayed_sends.flush()
        if self._posted and not self._report_posted():
            # Two sidecars that keep each other busy must not starve the sockets.
            self._turns_without_poll += 1
            if self._turns_without_poll >= MAX_POSTED_PASSES:
                self._dispatch(0.0)
            return
        left = deadline - self._now()
        while self._dispatch(min(max(left, 0.0), MAX_SLEEP)) and (left := deadline - self._now()) > 0:
            pass

    def _end_round(self, timeout: float) -> None:
        if self._has_waited:
            self._has_waited = False
            return
        self._delayed_sends.flush()
        # Trio has already decided how long it sleeps. It would not notice a task that is woken now.
        if not timeout:
            self._dispatch(0.0)

    def _dispatch(self, timeout: float) -> bool:
        """Report the next events. Returns True if Trio certainly has no new work."""
        callbacks, is_handled = self._callbacks, True
        self._turns_without_poll = 0
        if timeout and self._brief_waits:
            timeout = max(0.0, min(timeout, self._next_brief_deadline() - self._now()))
        events: list[tuple[int, int]] = self._poll(timeout, EVENTS_PER_POLL)
        for fd, flags in events:
            entry = callbacks.get(fd)
            if entry is None:
                is_handled = False
                continue
            context, wake = entry
            try:
                if not (wake(flags) if context is None else context.run(wake, flags)):
                    is_handled = False
            except Exception as error:  # noqa: BLE001
                (context or copy_context()).run(_abort_connection, wake, error)
                is_handled = False
            if context is not None and self.after_event is not None:
                self.after_event(context)
        while self._brief_waits and self._next_brief_deadline() <= self._now():
            self._brief_waits.popleft().fire()
            is_handled = False
        self._delayed_sends.flush()
        if self._posted and not self._report_posted():
            return False
        return is_handled

    def _next_brief_deadline(self) -> float:
        """The end of the oldest brief wait that was not cancelled."""
        timers = self._brief_waits
        while timers:
            deadline = timers[0].deadline
            if deadline < math.inf:
                return deadline
            timers.popleft()
        return math.inf


class LevelPoller:
    """The same with ``wait_readable`` and ``wait_writable``, for platforms without epoll (``Poller``).

    Each wait is a small task in the nursery of ``run``. It can only fail because the socket is closed, which ends
    this wait. No wait can detect an end of the stream after unread data, such as the last alert of TLS. So a timer
    checks these sockets.
    """

    edge_triggered = False
    sleeps_in_clock = False

    def __init__(self) -> None:
        # Nothing is delayed. But only with this object does a connection keep what the kernel does not accept, and TLS
        # needs that for ``send_nowait``.
        immediate_sends = DelayedSends(max_waiting=1)
        immediate_sends.open = True
        self.delayed_sends: DelayedSends | None = immediate_sends
        self.timers = Timers(is_shared=True)
        self.after_event: Callable[[Context], None] | None = None
        # A socket has at most one running wait of each kind.
        self._callbacks: dict[socket.socket, tuple[Context, EventCallback]] = {}
        self._watched: set[tuple[socket.socket, int]] = set()
        self._nursery: trio.Nursery | None = None
        self._pending: list[tuple[socket.socket, int]] = []
        self._unread: set[socket.socket] = set()
        self._end_check: Timer | None = None

    def register(self, sock: socket.socket, wake: EventCallback) -> None:
        self._callbacks[sock] = (copy_context(), wake)
        self.rearm(sock, READABLE)

    def unregister(self, sock: socket.socket) -> None:
        self._unread.discard(sock)
        if self._callbacks.pop(sock, None) is not None and self._nursery is not None:
            trio.lowlevel.notify_closing(sock)

    def rearm(self, sock: socket.socket, flags: int) -> None:
        if flags == READABLE:
            self._unread.discard(sock)
        if self._nursery is None:
            self._pending.append((sock, flags))
        elif (sock, flags) not in self._watched:
            self._watched.add((sock, flags))
            self._nursery.start_soon(self._watch, sock, flags)

    def after_brief_wait(self, callback: Callable[[], None], owner: Abortable) -> Timer:
        return self.timers.after(BRIEF_WAIT, callback, owner)

    def post(self, context: Context, report: Callable[[], bool]) -> None:
        _post_to_trio(context, report)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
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
            elif sock in self._callbacks:
                await trio.lowlevel.wait_writable(sock)
        except trio.ClosedResourceError:
            return
        except OSError as failure:
            flags, error = flags | HUNG_UP, failure
        finally:
            self._watched.discard((sock, flags & (READABLE | WRITABLE)))
        if flags == READABLE and sock in self._callbacks:
            self._unread.add(sock)
        self._dispatch(sock, flags, error)
        self._schedule_end_check()

    def _schedule_end_check(self) -> None:
        if self._unread and self._end_check is None:
            self._end_check = self.timers.after(END_CHECK_INTERVAL, self._check_ends)

    def _check_ends(self) -> None:
        poll, sockets = select.poll(), {sock.fileno(): sock for sock in self._unread}
        for fd in sockets:
            poll.register(fd, select.POLLIN | _POLL_ENDED)
        for fd, events in poll.poll(0):
            if events & _POLL_ENDED:
                self._unread.discard(sockets[fd])
                self._dispatch(sockets[fd], READABLE | PEER_ENDED)
        self._end_check = None
        self._schedule_end_check()

    async def _wait_readable(self, sock: socket.socket) -> int:
        """The state of a readable socket. Checks for data or the end without reading."""
        while sock in self._callbacks:
            await trio.lowlevel.wait_readable(sock)
            try:
                ended = sock.recv(1, socket.MSG_PEEK) == b""
            except BlockingIOError:
                continue
            return READABLE | PEER_ENDED if ended else READABLE
        return READABLE

    def _dispatch(self, sock: socket.socket, flags: int, error: OSError | None = None) -> None:
        entry = self._callbacks.get(sock)
        if entry is not None:
            context, wake = entry
            try:
                context.run(wake, flags, error)
            except Exception as bug:  # noqa: BLE001
                context.run(_abort_connection, wake, bug)
            if self.after_event is not None:
                self.after_event(context)


def _post_to_trio(context: Context, report: Callable[[], bool]) -> None:
    trio.lowlevel.current_trio_token().run_sync_soon(_report, context, report)


def _report(context: Context, report: Callable[[], bool]) -> bool:
    try:
        return context.run(report)
    except Exception as error:  # noqa: BLE001
        context.run(_abort_connection, report, error)
        return False


def _abort_connection(method: object, error: Exception) -> None:
    """Abort the object of a method that has failed. Not at once, because Trio may be about to wait."""
    owner = getattr(method, "__self__", None)
    context = copy_context()
    trio.lowlevel.current_trio_token().run_sync_soon(context.run, abort_owner, owner, error, name_of(method))


def make_poller() -> Poller:
    """The best poller for this platform."""
    return EdgePoller() if hasattr(select, "epoll") else LevelPoller()
