"""Decides whose requests the proxy refuses or ends when memory or connections run out (``net/shares.py``).

Resident memory says whether the process is in danger, but not whether it is busy, because CPython keeps most of what it
frees. So resident memory only sets a budget, and the running work (``downstream/usage.py``) is compared with it. When
the work has gone, the proxy serves again, whatever its resident memory is.

A timer checks this. A burst can be faster than any timer, so new work also causes a check each time it may have used a
part of the free memory.

Each exchange whose receiver does not read holds some hundred KiB. So that they cannot cause an overload for all other
clients, the proxy ends those that have paused for the longest time before it reaches the limit (as Envoy's overload
action ``reset_high_memory_stream``).
"""

from __future__ import annotations

import logging
import math
import sys
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Sized
from itertools import starmap
from typing import NamedTuple

import trio

from meshd.errors import OVERLOAD, ConnectionLost
from meshd.net.abc import Connection
from meshd.net.http.handler import BlockedExchange
from meshd.net.owners import Contained, Owner, process_problems
from meshd.net.shares import OVERLOAD_TTL, count_evictions, largest_users
from meshd.net.timers import Timer, Timers, next_tick
from meshd.proxy.limits import ConnectionAcceptor, ConnectionLimits, Memory
from meshd.text import first_names
from meshd.units import KIB, MIB

_log = logging.getLogger(__name__)


SLOW_INTERVAL = 1.0
FAST_INTERVAL = 0.1
"""Seconds between two readings of the memory use."""
LOG_INTERVAL = 10.0
"""Minimum seconds between two log messages."""
FAST_CHECK_THRESHOLD = 0.5
"""Share of the limit above which the memory is read often."""
REFUSE_THRESHOLD = 0.9
EVICT_THRESHOLD = 0.95
"""Shares of the limit above which the largest users get no new work, and above which they lose running work."""
MIN_BUDGET = 0.05
"""Share of the limit that running work may always use. The cgroup's limit is 11 % higher."""
GROWTH_STEP = 0.01
"""Share of the limit by which resident memory must grow to count as growing."""
MIN_IDLE_SHARE = 0.125
"""Share of the budget that idle connections to servers keep. Otherwise all destinations would need new handshakes."""
CONNECTION_SIZE = 10 * KIB
TLS_CONNECTION_SIZE = 40 * KIB
REQUEST_SIZE = 12 * KIB
"""Estimates without buffered data. A request includes its connection to the server."""
NEW_WORK_SIZE = 32 * KIB
"""The expected bytes of a new connection or request."""
LATE_WORK_SIZE = 8 * KIB
"""The bytes that a request takes only some rounds after its admission, for its connection to the server."""
MIN_CREDIT, MAX_CREDIT = 256 * KIB, 4 * MIB
"""Bytes of new work between two checks."""
PAUSE_FACTOR = 10
"""After a search or a garbage collection, the next one waits this many times as long as it took."""
RESERVE_DIVISOR = 128
"""One in so many connections is kept free of the largest users' long requests."""
NO_DESTINATION = "connections without a request"
MIN_REFUSAL_TIME = 0.5
"""Seconds after an eviction. Otherwise the proxy would spend its CPU time on starting and ending the same work."""
MAX_LINGERING = 8
MIN_UNASSIGNED = 32
"""The newest of those are probably just sending their first request."""
WATCH_PAUSED_THRESHOLD = 0.7
END_PAUSED_THRESHOLD = 0.8
"""Shares of the limit above which paused exchanges are searched, and above which they are ended."""
MIN_PAUSE = 2.0
"""Seconds without progress after which an exchange may be ended."""
EXCHANGE_SIZE = 256 * KIB
"""Bytes that the end of a paused exchange frees (measured: 200 to 550 KiB)."""


def spare_memory(limit: int, memory: Memory) -> int:
    """The bytes that buffers may take before paused exchanges are in danger. ``limit`` is 0 if there is none."""
    return int(WATCH_PAUSED_THRESHOLD * limit) - memory.used() if limit else sys.maxsize


def is_memory_full(limit: int, memory: Memory) -> bool:
    """Whether running work is in danger."""
    return limit > 0 and memory.used() > EVICT_THRESHOLD * limit


def work_budget(resident: int, limit: int) -> float:
    """The bytes that running work may use: any amount at ``REFUSE_THRESHOLD``, falling to ``MIN_BUDGET`` at the limit."""
    excess = min(1.0, resident / limit) - REFUSE_THRESHOLD if limit else 0.0
    return MIN_BUDGET * limit * (1 - REFUSE_THRESHOLD) / excess if excess > 0 else math.inf


def _is_crowded(room: int, capacity: int) -> bool:
    return max(0, room) < 2 * (capacity // RESERVE_DIVISOR)


class Work(NamedTuple):
    """A request or a connection. ``size`` is an estimate, and the other numbers are the connections that it keeps busy."""

    user: str
    size: int
    connections: int
    server_connections: int
    started: float
    end: Callable[[], None]
    acceptor: ConnectionAcceptor | None = None
    listener: str = ""
    """For a captured connection, this is not the listener of its acceptor."""


Refused = frozenset[str | tuple[str, str]]
"""Destinations, and pairs of a destination and the listener at which it is refused."""


def _is_lasting(work: list[Work]) -> bool:
    now = trio.current_time()
    return 2 * sum(now - each.started >= MIN_PAUSE for each in work) > len(work)


def _count_sockets(work: Work) -> int:
    return 1 if work.user == NO_DESTINATION else work.connections + work.server_connections


class OverloadState:
    """What new work must know. ``Overload`` sets it."""

    __slots__ = ("active", "check", "credit", "is_memory_low", "lingering", "mirrors", "on_refused", "refused")

    def __init__(self) -> None:
        self.active = False
        self.refused: Refused | None = frozenset()
        """The destinations that get no new work; None for all."""
        self.is_memory_low = False
        """Whether mirrors and the retries of large uploads must leave the memory to requests."""
        self.mirrors: set[Callable[[], int]] = set()
        """For each mirror with running copies, the function that returns their bytes."""
        self.lingering: deque[Connection] = deque()
        self.credit = MIN_CREDIT
        self.check: Callable[[], None] = lambda: None
        self.on_refused: Callable[[str], None] = lambda _listener: None

    def spend(self, size: int) -> None:
        """New work may need these bytes. The check may end running work, including that of the caller."""
        self.credit -= size
        if self.credit < 0:
            self.credit = MAX_CREDIT
            with Contained(Owner.JOB, "the overload check"):
                self.check()

    def limit_lingering(self, connection: Connection) -> None:
        """An HTTP/1 connection has sent its refusal. It keeps the request in memory until its client closes it."""
        self.lingering.append(connection)
        if len(self.lingering) > MAX_LINGERING:
            self.lingering.popleft().close()

    def refuses(self, destination: str, listener: str) -> bool:
        return self.refused is None or destination in self.refused or (destination, listener) in self.refused


class PausedExchanges:
    """Ends paused exchanges when memory is nearly used up. ``list_blocked`` returns those that wait for a receiver."""

    def __init__(self, list_blocked: Callable[[], list[BlockedExchange]]) -> None:
        self._list_blocked = list_blocked
        self._since: dict[BlockedExchange, float] = {}
        self._next_search = -math.inf

    def end_oldest(self, used: int, limit: int) -> int:
        """End as many as the memory requires, and return their number."""
        now = trio.current_time()
        if used < WATCH_PAUSED_THRESHOLD * limit:
            self._since.clear()
            return 0
        if now < self._next_search:
            return 0
        self._next_search = now + SLOW_INTERVAL
        since = self._since = {exchange: self._since.get(exchange, now) for exchange in self._list_blocked()}
        paused = sorted((exchange for exchange in since if now - since[exchange] >= MIN_PAUSE), key=since.__getitem__)
        del paused[max(0, math.ceil((used - END_PAUSED_THRESHOLD * limit) / EXCHANGE_SIZE)) :]
        for exchange in paused:
            del since[exchange]
            exchange.abort(ConnectionLost("the receiver does not read, and the proxy has not enough memory"))
        return len(paused)


class Overload:
    """Monitors the memory and the connections of an engine, which creates it and calls ``start`` for its first connection.

    Args:
        limit: Bytes; with 0 the memory is not monitored.
        memory: The source of the numbers.
        timers: Runs the checks.
        connections: Counts the downstream connections.
        state: Gets the results.
        paused: Frees memory before requests are refused.
        list_work: Returns the running work, for each user in the order of eviction.
        running: The running requests and TCP connections.
        max_sockets: The file descriptors for connections to clients and servers.
        limit_idle: Closes idle connections to servers above a number, or above a number of bytes.
        set_gauge: Gets 1 while work is refused, otherwise 0.
    """

    def __init__(
        self,
        limit: int,
        memory: Memory,
        timers: Timers,
        connections: ConnectionLimits,
        *,
        state: OverloadState,
        paused: PausedExchanges,
        list_work: Callable[[], Iterable[Work]],
        running: Sized,
        max_sockets: int,
        limit_idle: Callable[[int, float], None],
        set_gauge: Callable[[int], None],
    ) -> None:
        self._limit = limit
        self._memory = memory
        self._timers = timers
        self._connections = connections
        self._state = state
        self._paused = paused
        self._list_work = list_work
        self._running = running
        self._max_sockets = max_sockets
        self._limit_idle = limit_idle
        self._set_gauge = set_gauge
        self._timer: Timer | None = None
        self._next_report = self._next_search = self._next_shrink = self._refuse_all_until = -math.inf
        self._full_at = self._ended_at = self._low_at = -math.inf
        self._recent_counts = deque((0,), maxlen=4)
        """The size of ``running`` at the last ticks."""
        self._level = 0
        """The resident bytes from which growth is measured."""
        self._peak_size = 0
        """The most bytes of work since memory was last returned to the system."""
        self._has_freed = self._has_reported = False
        state.check = self._check

    def start(self) -> None:
        """Monitor the memory until no connection is open and the memory is low. Idempotent."""
        if self._limit:
            self._schedule(SLOW_INTERVAL)

    def stop(self) -> None:
        """Stop monitoring. Idempotent."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _schedule(self, interval: float) -> None:
        deadline = next_tick(interval)
        if self._timer is None or deadline < self._timer.deadline:
            self.stop()
            self._timer = self._timers.at(deadline, self._tick)

    def _tick(self) -> None:
        self._timer = None
        self._recent_counts.append(len(self._running))
        self._check()

    def _check(self) -> None:
        now, limit, state = trio.current_time(), self._limit, self._state
        used, growth = self._read_memory(now) if limit else (0, 0)
        expected = used + max(0, len(self._running) - min(self._recent_counts)) * LATE_WORK_SIZE
        budget, rooms = work_budget(expected, limit), self._connections.rooms().values()
        room, max_connections = min(rooms)
        free_sockets = self._max_sockets - self._connections.open - len(self._running)
        # The other half is for new work until the next check.
        self._limit_idle(max(0, free_sockets // 2), math.inf)
        is_crowded = any(starmap(_is_crowded, rooms)) or _is_crowded(free_sockets, self._max_sockets)
        spare = (limit - used) // 16 if limit else MAX_CREDIT
        state.credit = max(MIN_CREDIT, min(MAX_CREDIT, spare, min(room, free_sockets) // 2 * NEW_WORK_SIZE))
        if budget == math.inf and not is_crowded:
            state.is_memory_low = False
            self._refuse(frozenset())
            state.lingering.clear()
        elif growth or now >= self._next_search:
            began, work = trio.current_time(), list(self._list_work())
            self._limit_optional(work, budget, growth)
            largest = self._share_memory(work, budget, used, growth)
            refused: Refused = largest
            if (
                growth
                and used >= limit
                and not refused
                and now > self._full_at + MIN_PAUSE
                and sum(each.size for each in work) < growth
            ):
                # The running work does not explain the growth, so the largest user is unknown.
                self._refuse_all_until = now + SLOW_INTERVAL
            if is_crowded and not refused:
                refused = self._share_connections(work)
            if now < self._ended_at + MIN_REFUSAL_TIME:
                refused = refused or state.refused or frozenset()
            if now < self._refuse_all_until:
                self._report("memory", largest or ("all destinations",))
            self._refuse(None if now < self._refuse_all_until else refused)
            self._next_search = began + min(PAUSE_FACTOR * (trio.current_time() - began), MIN_PAUSE)
        if is_crowded or used > FAST_CHECK_THRESHOLD * limit:
            self._schedule(FAST_INTERVAL)
        elif self._connections.open and (limit or 2 * room < max_connections or 2 * free_sockets < self._max_sockets):
            self._schedule(SLOW_INTERVAL)

    def _read_memory(self, now: float) -> tuple[int, int]:
        """The resident bytes without garbage, and their growth if it has reached ``GROWTH_STEP``."""
        used, limit = self._memory.used(), self._limit
        next_level = self._level + GROWTH_STEP * limit
        if now >= self._next_shrink and (self._has_freed or used > max(next_level, REFUSE_THRESHOLD * limit)):
            self._memory.shrink()
            self._next_shrink = now + (PAUSE_FACTOR if used < limit else PAUSE_FACTOR / 2) * (trio.current_time() - now)
            used, self._has_freed, self._peak_size = self._memory.used(), False, 0
        if ended := self._paused.end_oldest(used, limit):
            self._has_freed = True
            _log.warning(
                "not enough memory: the proxy ends requests whose receivers do not read",
                extra={"requests": ended, "memory": used, "limit": limit},
            )
        growth = used - self._level if used > next_level else 0
        self._level = used if growth else min(self._level, used)
        return used, growth

    def _limit_optional(self, work: list[Work], budget: float, growth: int) -> None:
        """Idle connections to servers, mirrors and retries get only memory that requests do not need."""
        now, state = trio.current_time(), self._state
        mirrored = sum(size_of() for size_of in state.mirrors)
        self._limit_idle(sys.maxsize, max(MIN_IDLE_SHARE * budget, budget - mirrored - sum(each.size for each in work)))
        # The present budget may fall to its minimum while they still hold their memory.
        size = mirrored + sum(each.size for each in work if each.user != NO_DESTINATION)
        if growth or size > MIN_BUDGET * self._limit / 2:
            self._low_at = now
        state.is_memory_low = budget < math.inf and now < self._low_at + SLOW_INTERVAL

    def _share_memory(self, work: list[Work], budget: float, used: int, growth: int) -> frozenset[str]:
        size, limit = sum(each.size for each in work), self._limit
        self._peak_size = max(self._peak_size, size)
        self._has_freed |= self._peak_size - size > MIN_BUDGET * limit
        if growth and used >= (1 + MIN_BUDGET) * limit:
            # The estimates may be too low.
            budget = max(budget / 2, min(budget, size - growth))
        excess = size - budget
        if excess <= 0:
            return frozenset()
        # Nobody can be refused for these connections, so their share has a limit of its own.
        unassigned = deque(each for each in work if each.user == NO_DESTINATION)
        surplus = sum(each.size for each in unassigned) - budget / 4
        while surplus > 0 and len(unassigned) > MIN_UNASSIGNED:
            oldest = unassigned.popleft()
            oldest.end()
            surplus, excess = surplus - oldest.size, excess - oldest.size
        work = [*(each for each in work if each.user != NO_DESTINATION), *unassigned]
        if excess <= 0:
            self._report("memory", (NO_DESTINATION,))
            return frozenset()
        if used < limit:
            # Twice the growth, because only a part of the freed memory suits the next allocations.
            excess = min(excess, 2 * growth, 2 * (used - EVICT_THRESHOLD * limit))
        self._has_freed |= excess > 0
        return self._evict("memory", work, lambda each: each.size, excess, budget)

    def _share_connections(self, work: list[Work]) -> Refused:
        """Idle connections and short requests make room by themselves (``downstream/eviction.py``)."""
        busy = [each for each in work if each.connections or each.server_connections]
        refused: Refused = frozenset()
        for acceptor, (free, capacity) in self._connections.rooms().items():
            if not _is_crowded(free, capacity):
                continue
            own = [each for each in busy if acceptor in (None, each.acceptor)]
            room = free + (acceptor or self._connections).open - sum(each.connections for each in own)
            if _is_crowded(room, capacity) and _is_lasting(own):
                users = self._evict(
                    "connections", own, lambda each: each.connections, capacity // RESERVE_DIVISOR - room
                )
                refused |= {(each.user, each.listener) for each in own if each.user in users} if acceptor else users
        room = self._max_sockets - self._connections.open - sum(each.server_connections for each in busy)
        if _is_crowded(room, self._max_sockets) and _is_lasting(busy):
            excess = self._max_sockets // RESERVE_DIVISOR - room
            refused |= self._evict("file descriptors", work, _count_sockets, excess)
        return refused

    def _evict(
        self, pool: str, work: list[Work], size_of: Callable[[Work], int], excess: float, budget: float = 0
    ) -> frozenset[str]:
        """End work of the largest users until ``excess`` is free, and return these users."""
        self._full_at = trio.current_time()
        by_user = defaultdict[str, list[Work]](list)
        for each in filter(size_of, work):
            by_user[each.user].append(each)
        sizes = {user: list(map(size_of, items)) for user, items in by_user.items()}
        for user, count in count_evictions(sizes, excess).items():
            self._ended_at = trio.current_time()
            for each in by_user[user][:count]:
                each.end()
        largest = largest_users({user: sum(items) for user, items in sizes.items()}, budget)
        self._report(pool, largest)
        return largest

    def _report(self, pool: str, users: Iterable[str]) -> None:
        if trio.current_time() >= self._next_report:
            self._next_report, self._has_reported = trio.current_time() + LOG_INTERVAL, True
            problem = f"not enough {pool}: the proxy refuses requests; most is used for {first_names(sorted(users), 3)}"
            _log.warning(
                problem, extra={"memory": self._level, "limit": self._limit, "connections": self._connections.open}
            )
            process_problems().set(OVERLOAD, pool, problem, ttl=OVERLOAD_TTL)

    def _refuse(self, users: Refused | None) -> None:
        state = self._state
        state.refused, state.active = users, users is None or bool(users)
        self._set_gauge(int(state.active))
        if self._has_reported and not state.active:
            self._has_reported = False
            _log.warning("the proxy accepts requests again")
