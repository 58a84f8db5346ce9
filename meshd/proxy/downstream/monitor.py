"""Measures the memory and the sockets of a process, and carries out the decisions of ``proxy/budget.py``.

The process has one ``OverloadMonitor``. It gives each engine a share, within which its ``EngineLoad`` refuses work.

A timer checks them. A burst can be faster than any timer, so new work also causes a check each time it may have used a
part of the free memory.
"""

from __future__ import annotations

import logging
import math
import sys
from collections.abc import Callable, Iterable
from contextvars import Context, copy_context
from functools import partial

import trio

from meshd.errors import ConnectionLost, ProblemKind
from meshd.net.http.handler import BlockedExchange
from meshd.net.owners import Contained, Owner, process_problems
from meshd.net.shares import OVERLOAD_TTL, fair_share
from meshd.net.timers import Timer, Timers, next_tick
from meshd.proxy import budget
from meshd.proxy.budget import Decision, State, Work
from meshd.proxy.downstream.context import DownstreamContext
from meshd.proxy.downstream.eviction import SEARCH_INTERVAL
from meshd.proxy.downstream.usage import list_work
from meshd.proxy.limits import Memory
from meshd.proxy.overload import (
    ENGINE_FILES,
    ENGINE_SIZE,
    EXCHANGE_SIZE,
    MAX_CREDIT,
    MIN_CREDIT,
    NEW_WORK_SIZE,
    PAUSED_SIZE,
    SOCKET_SIZE,
    Credit,
)
from meshd.text import first_names

_log = logging.getLogger(__name__)

SLOW_INTERVAL = 1.0
FAST_INTERVAL = 0.1
LOG_INTERVAL = 10.0
PAUSE_FACTOR = 10
"""After a count or a garbage collection, the next one waits this many times as long as it took."""
SWITCHES_PER_COLLECTION = 64
"""A garbage collection pauses all requests, so it waits until replaced configurations hold a few megabytes."""
SWITCHES_PER_FURTHER_ENGINE = 8
"""Each engine makes that pause longer, and most changes reach them all."""


def _next_count_time(began: float) -> float:
    duration = trio.current_time() - began
    return began + min(PAUSE_FACTOR * duration, budget.MIN_AGE)


class OverloadMonitor:
    """Monitors the work of all engines of a process. Each one adds its load while it runs."""

    def __init__(self, timers: Timers, memory: Memory, max_sockets: int) -> None:
        self._timers = timers
        self._memory = memory
        self._all_sockets = max_sockets
        self._context = copy_context()
        """The timer belongs to the process, and not to the sidecar whose connection has started it."""
        self._loads: dict[EngineLoad, Context] = {}
        """Each with the log and the problems of its sidecar."""
        self.credit = Credit(self.check)
        self.limit = 0
        """The lowest ``ProxyLimits.memory`` of the engines; 0 if none has one."""
        self.max_sockets = max_sockets
        self.counted_at = sys.maxsize
        """The fewest resident bytes since the work was last counted."""
        self.has_garbage = False
        self._timer: Timer | None = None
        self._next_count = -math.inf
        self._next_shrink = -math.inf
        self._next_search = -math.inf
        self._idle = sys.maxsize
        """The fewest resident bytes since the first connection, without children and further engines."""
        self._size_expiry = -math.inf
        """Until then, the sizes of the last count replace a new one."""
        self._max_reserved = 0.0
        """Reservations above this may exceed the budget, so they cannot wait for the next count."""
        self._switches = 0
        """The new configurations since the last collection for them."""
        self._peak_size = 0
        """The most bytes of work since memory was last returned to the system."""

    def add(self, load: EngineLoad) -> None:
        """An engine begins to run, in the current task."""
        self._loads[load] = copy_context()
        self.adopt_limits()

    def remove(self, load: EngineLoad) -> None:
        """An engine has ended."""
        del self._loads[load]
        self.adopt_limits()
        if not self._loads:
            self._stop()

    def adopt_limits(self) -> None:
        """The engines or their limits have changed."""
        self.limit = min((load.memory_limit for load in self._loads if load.memory_limit), default=0)
        idle_files = ENGINE_FILES * self._further_engines()
        self.max_sockets = max(self._all_sockets // 2, self._all_sockets - idle_files)

    def free_old_configurations(self) -> None:
        """An engine has a new one. Filter chains have reference cycles, and other garbage rarely starts a collection."""
        self._switches += 1
        if self._switches >= SWITCHES_PER_COLLECTION + SWITCHES_PER_FURTHER_ENGINE * self._further_engines():
            self._switches = 0
            self._memory.shrink()

    def _further_engines(self) -> int:
        return max(0, len(self._loads) - 1)

    # Checking.

    def start(self) -> None:
        """Monitor the memory until no connection is open and the memory is low. Idempotent."""
        if self.limit and self._timer is None:
            self._read_memory()
            self._schedule(SLOW_INTERVAL)

    def _stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _schedule(self, interval: float) -> None:
        deadline = next_tick(interval)
        if self._timer is None or deadline < self._timer.deadline:
            self._stop()
            self._timer = self._context.run(self._timers.at, deadline, self._tick)

    def _tick(self) -> None:
        self._timer = None
        self.check()

    def check(self) -> None:
        """Measure now, and refuse or end work if necessary."""
        limit = self.limit
        resident = self._read_memory() if limit else 0
        self._end_paused(resident)
        # Reserved bytes may not be resident yet.
        expected = resident + self._kernel_size() + self._reserved() if limit else 0
        rooms = self._share_sockets()
        is_crowded = any(budget.is_crowded(*room) for room in rooms)
        (free, capacity) = min(rooms)
        spare = (limit - expected) // 16 if limit else MAX_CREDIT
        self.credit.left = max(MIN_CREDIT, min(MAX_CREDIT, spare, free // 2 * NEW_WORK_SIZE))
        if expected <= budget.REFUSE_THRESHOLD * limit and not is_crowded:
            for load in self._loads:
                if load.is_limited:
                    self._call(load, load.accept_all)
        elif self._is_count_due(resident):
            self._shed(resident, expected, is_crowded=is_crowded)
        if is_crowded or 2 * expected > limit:
            self._schedule(FAST_INTERVAL)
        elif (limit or 2 * free < capacity) and any(load.connections for load in self._loads):
            self._schedule(SLOW_INTERVAL)

    def _call(self, load: EngineLoad, function: Callable[[], object]) -> None:
        # Work that ends can cause another check, and a context cannot be entered twice.
        self._loads[load].copy().run(_call_contained, function)

    def _share_sockets(self) -> list[tuple[int, int]]:
        """Limit the connections of each engine. Returns the free places and the capacity of every pool."""
        free = self.max_sockets - self._count_sockets()
        rooms = [(free, self.max_sockets)]
        # The other half is for new work until the next check.
        max_idle = max(0, free // 2) // max(1, len(self._loads))
        # A busy client also needs a socket to its server.
        max_clients = self.max_sockets // 2
        clients = sum(load.connections for load in self._loads)
        for load in self._loads:
            if len(self._loads) == 1 or 2 * clients < max_clients:
                load.limit_clients(sys.maxsize)
            else:
                share = self._share(load, max_clients, lambda other: other.connections)
                self._call(load, partial(load.limit_clients, share))
            load.limit_idle(max_idle, math.inf)
            if load.connections:
                rooms += load.rooms()
        return rooms

    def _share(self, load: EngineLoad, capacity: int, usage: Callable[[EngineLoad], int]) -> int:
        return int(fair_share(capacity, (usage(other) for other in self._loads if other is not load)))

    def _shed(self, resident: int, expected: int, *, is_crowded: bool) -> None:
        began = trio.current_time()
        limit = self.limit
        work: dict[EngineLoad, list[Work]] = {load: [] for load in self._loads}
        for load, own in work.items():
            self._call(load, partial(load.count, own))
        self.counted_at = resident
        size = sum(load.size for load in work)
        self._peak_size = max(self._peak_size, size)
        self.has_garbage |= self._peak_size - size > budget.MIN_BUDGET * limit / 2
        max_size = self._budget(resident) if limit else 0.0
        resident_share = expected / limit if limit else 0.0
        for load, own in work.items():
            memory = self._share(load, int(max_size), lambda other: other.size)
            sockets = self._share(load, self.max_sockets, lambda other: other.counted_sockets) if is_crowded else None
            self._call(load, partial(load.shed, own, memory, resident_share, sockets))
        self._next_count = _next_count_time(began)
        self._size_expiry = self._next_count
        self._max_reserved = self._reserved() + max(max_size - size, limit / 100)

    def _end_paused(self, resident: int) -> None:
        now = trio.current_time()
        if resident <= budget.WATCH_THRESHOLD * self.limit:
            for load in self._loads:
                load.paused.clear()
        elif now >= self._next_search:
            self._next_search = now + SLOW_INTERVAL
            for load in self._loads:
                self._call(load, partial(load.end_paused, resident))

    def _is_count_due(self, resident: int) -> bool:
        if self.limit and self._reserved() > self._max_reserved:
            return True
        return self._has_grown(resident) or trio.current_time() >= self._next_count

    # Measuring.

    def _count_sockets(self) -> int:
        return sum(load.sockets for load in self._loads)

    def _reserved(self) -> int:
        return sum(load.reserved for load in self._loads)

    def _kernel_size(self) -> int:
        # The cgroup has a tenth more than the limit, which is enough for some sockets.
        return max(0, self._count_sockets() * SOCKET_SIZE - self.limit // 10)

    def _children_size(self) -> int:
        return sum(size_of() for load in self._loads for size_of in load.child_memory)

    def _further_engines_size(self) -> int:
        return ENGINE_SIZE * self._further_engines()

    def resident_size(self) -> int:
        """The resident bytes of the process and its children."""
        return self._memory.used() + self._children_size()

    def _budget(self, resident: int) -> float:
        kernel = self._kernel_size()
        idle = self._idle + self._further_engines_size() + self._children_size()
        return budget.work_budget(self.limit, idle + kernel, resident + kernel)

    def room(self, load: EngineLoad, part: float, resident: int) -> float:
        """The bytes that an engine's work leaves of its share of this part of the budget. Negative if it uses more."""
        began = trio.current_time()
        if began >= self._size_expiry:
            for each in self._loads:
                self._call(each, partial(each.count, []))
            self._size_expiry = _next_count_time(began)
        return self._share(load, int(part * self._budget(resident)), lambda other: other.size) - load.size

    def windows_of_others(self, load: EngineLoad) -> int:
        """The bytes by which the other engines have enlarged HTTP/2 windows."""
        return sum(other.windows for other in self._loads if other is not load)

    def can_allocate(self, size: int) -> bool:
        """Whether a request may take so many bytes at once."""
        if not self.limit or budget.can_allocate(size, self.limit, self.resident_size()):
            return True
        self.has_garbage = True
        return budget.can_allocate(size, self.limit, self._read_memory())

    def _has_grown(self, resident: int) -> bool:
        return resident > self.counted_at + self.limit / 100

    def _read_memory(self) -> int:
        """The resident bytes of the process and its children, if possible without garbage."""
        memory = self._memory
        now = trio.current_time()
        children = self._children_size()
        resident = memory.used() + children
        self.has_garbage |= self._has_grown(resident) and resident > budget.REFUSE_THRESHOLD * self.limit
        if self.has_garbage and now >= self._next_shrink:
            memory.shrink()
            self._next_shrink = now + PAUSE_FACTOR * (trio.current_time() - now)
            resident = memory.used() + children
            self.has_garbage = False
            self._peak_size = 0
        self._idle = min(self._idle, resident - children - self._further_engines_size())
        self.counted_at = min(self.counted_at, resident)
        return resident


def _call_contained(function: Callable[[], object]) -> None:
    with Contained(Owner.JOB, "the overload check"):
        function()


class EngineLoad:
    """The work of one engine, which creates it."""

    def __init__(self, context: DownstreamContext, monitor: OverloadMonitor) -> None:
        deps = context.deps
        self._context = context
        self._deps = deps
        self._monitor = monitor
        self._admission = context.admission
        self._gauge = context.counters.overload
        self._state = context.runtime.overload
        self.limit_idle = context.upstreams.limit_idle
        self.child_memory = deps.child_memory
        # The dependencies, which contain this budget, exist before the engine.
        deps.window_budget.spare_memory = self._room_for_windows
        deps.window_budget.is_memory_full = self._is_full_for_burst
        self.size = 0
        """The bytes of work at the last count."""
        self.counted_sockets = 0
        self.paused: dict[BlockedExchange, float] = {}
        self._next_report = -math.inf
        self._next_idle_search = -math.inf
        self._has_reported = False

    @property
    def memory_limit(self) -> int:
        """As ``ProxyLimits.memory``."""
        return self._deps.limits.memory

    # What it uses.

    @property
    def connections(self) -> int:
        """The connections of clients."""
        return self._admission.open

    @property
    def sockets(self) -> int:
        """An estimate of its sockets without the idle ones to servers. It needs no count."""
        return self._admission.open + len(self._deps.backlog.running)

    @property
    def reserved(self) -> int:
        """See ``OverloadState``."""
        return self._state.reserved

    @property
    def windows(self) -> int:
        """The bytes by which its HTTP/2 windows have grown."""
        return self._deps.window_budget.taken

    @property
    def is_limited(self) -> bool:
        """Whether ``accept_all`` would change something."""
        return self._state.active or self._state.is_memory_low or self._has_reported

    def rooms(self) -> Iterable[tuple[int, int]]:
        """See ``ConnectionLimits.rooms``."""
        return self._admission.rooms().values()

    def count(self, work: list[Work]) -> None:
        """Put the running work into an empty list, and remember its size."""
        work += list_work(self._context)
        self.size = sum(each.size for each in work)
        self.counted_sockets = sum(map(budget.count_sockets, work))

    # What new work asks.

    def _room_for_windows(self) -> int:
        monitor = self._monitor
        if not monitor.limit:
            return sys.maxsize
        resident = monitor.resident_size()
        room = budget.WATCH_THRESHOLD * monitor.limit - resident - monitor.windows_of_others(self)
        if room < self._deps.window_budget.size:
            room = max(room, monitor.room(self, budget.WINDOW_SHARE, resident))
        return int(room)

    def _is_full_for_burst(self) -> bool:
        monitor = self._monitor
        resident = monitor.resident_size() if monitor.limit else 0
        if resident <= budget.EVICT_THRESHOLD * monitor.limit:
            return False
        starting = self._deps.window_budget.starting_streams * NEW_WORK_SIZE
        return starting > monitor.room(self, budget.REFUSE_THRESHOLD, resident)

    def can_allocate(self, size: int, destination: str) -> bool:
        """Whether a request to this destination may take so many bytes at once."""
        if self._monitor.can_allocate(size):
            return True
        self._report("memory", (destination,))
        return False

    # Refusing and ending work.

    def limit_clients(self, share: int) -> None:
        """Admit at most so many connections, and end the idle ones above them."""
        admission = self._admission
        admission.max_open = min(self._deps.limits.connections, max(1, share))
        if admission.open > admission.max_open and trio.current_time() >= self._next_idle_search:
            self._next_idle_search = trio.current_time() + SEARCH_INTERVAL
            admission.end_surplus()

    def end_paused(self, resident: int) -> None:
        """End the exchanges that have paused longest, before others are refused (Envoy: ``reset_high_memory_stream``)."""
        now = trio.current_time()
        monitor = self._monitor
        blocked = (each for acceptor in self._admission.acceptors for each in acceptor.drain_signal.blocked())
        since = {each: self.paused.get(each, now) for each in blocked}
        self.paused = since
        excess = resident - budget.END_PAUSED_THRESHOLD * monitor.limit
        if since and excess > 0:
            # The count assumes the usual size of a blocked exchange, but a pause fills all its buffers and windows.
            uncounted = len(since) * (PAUSED_SIZE - EXCHANGE_SIZE) + self.windows
            excess = min(excess, uncounted - monitor.room(self, budget.END_PAUSED_SHARE, resident))
        if ended := budget.longest_paused(since, now, excess / PAUSED_SIZE):
            monitor.has_garbage = True
            extra = {"requests": len(ended), "memory": resident, "limit": monitor.limit}
            _log.warning("not enough memory: the proxy ends requests whose receivers do not read", extra=extra)
        for exchange in ended:
            del since[exchange]
            exchange.abort(ConnectionLost("the receiver does not read, and the proxy is low on memory"))

    def shed(self, work: list[Work], max_size: int, resident_share: float, max_sockets: int | None) -> None:
        """Refuse and end the work that exceeds the engine's shares.

        Args:
            work: The result of ``count``.
            max_size: Its share of the memory budget.
            resident_share: How much of its memory limit the process uses; 0 without a limit.
            max_sockets: Its share of the file descriptors; None if no pool of connections is nearly full.
        """
        memory = Decision()
        if self._monitor.limit:
            mirrored = sum(size_of() for size_of in self._state.mirrors)
            # Without some idle connections, all destinations would need new handshakes.
            self.limit_idle(sys.maxsize, max(max_size / 8, max_size - self.size - mirrored))
            memory = budget.decide_memory(work, max_size, resident_share, mirrored)
        refused = self._enforce("memory", memory)
        if max_sockets is not None:
            refused |= self._share_connections(work, max_sockets)
        self._publish(memory.state, refused)

    def accept_all(self) -> None:
        """The process has room again."""
        self._publish(State.NORMAL, frozenset())

    def _share_connections(self, work: list[Work], sockets: int) -> frozenset[tuple[str, str]]:
        now = trio.current_time()
        decision = budget.decide_connections(work, budget.count_sockets, sockets, self._monitor.max_sockets, now)
        refused = self._enforce("file descriptors", decision)
        for acceptor, (free, capacity) in self._admission.rooms().items():
            if budget.is_crowded(free, capacity):
                own = [each for each in work if acceptor in (None, each.acceptor)]
                available = free + (acceptor or self._admission).open
                decision = budget.decide_connections(own, lambda each: each.connections, available, capacity, now)
                refused |= self._enforce(
                    "connections", decision, {each.listener for each in own} - {""} if acceptor else {""}
                )
        return refused

    def _enforce(self, pool: str, decision: Decision, listeners: Iterable[str] = ("",)) -> frozenset[tuple[str, str]]:
        for work in decision.evicted:
            work.end()
        if decision.refused:
            self._report(pool, decision.refused)
        return frozenset((user, listener) for listener in listeners for user in decision.refused)

    def _report(self, pool: str, refused: Iterable[str]) -> None:
        if trio.current_time() < self._next_report:
            return
        self._next_report = trio.current_time() + LOG_INTERVAL
        self._has_reported = True
        users = first_names(sorted(refused), 3)
        problem = f"not enough {pool}: the proxy refuses requests; most is used for {users}"
        extra = {"memory": self._monitor.counted_at, "limit": self._monitor.limit, "connections": self.connections}
        _log.warning(problem, extra=extra)
        process_problems().set(ProblemKind.OVERLOAD, pool, problem, ttl=OVERLOAD_TTL)

    def _publish(self, memory: State, refused: frozenset[tuple[str, str]]) -> None:
        self._state.refused = refused
        self._state.active = bool(refused)
        self._state.is_memory_low = memory >= State.LOW
        self._gauge.set(1 if refused else 0)
        if self._has_reported and not refused:
            self._has_reported = False
            _log.warning("the proxy accepts requests again")
