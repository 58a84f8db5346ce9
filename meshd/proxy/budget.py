"""Decides whose work is refused or ended when memory or connections run out (``net/shares.py``). Pure.

CPython keeps most of the memory that it frees, so resident memory does not say how busy a process is. Instead, the running
work is counted (``downstream/usage.py``), and has one budget: what the limit leaves above the size of the idle process.
Low resident memory shows that there is room, which saves the count. High resident memory alone shows nothing.

The sidecars of a process share that budget and the sockets. Each applies these rules to its ``fair_share``.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from enum import IntEnum
from typing import NamedTuple, TypeVar

from meshd.net.shares import count_evictions, largest_users

T = TypeVar("T")

REFUSE_THRESHOLD, EVICT_THRESHOLD = 0.9, 0.95
"""Resident shares of the limit below which no work is refused, and none is ended, because sizes are only estimates."""
WATCH_THRESHOLD, END_PAUSED_THRESHOLD = 0.7, 0.8
"""The same for HTTP/2 windows and the search for paused exchanges, and for ending these exchanges."""
WINDOW_SHARE, END_PAUSED_SHARE = 0.5, 0.75
"""Shares of the budget above which no HTTP/2 window grows, and paused exchanges end."""
MIN_BUDGET = 0.05
"""Share of the limit that work may always use. The cgroup's limit is 11 % higher."""
RESERVE_DIVISOR = 128
"""One in so many connections is kept free of the largest users' long requests."""
MIN_AGE = 2.0
"""Seconds after which a request counts as long, and an exchange without progress as paused."""
NO_DESTINATION = "connections without a request"
MIN_UNASSIGNED = 32
"""The newest of those are probably just sending their first request."""


class State(IntEnum):
    """How full a pool is. Each state includes the measures of those before it."""

    NORMAL = 0
    LOW = 1
    """No request is mirrored, and large uploads are not kept for a retry."""
    REFUSING = 2
    """The largest users get no new work."""
    EVICTING = 3
    """They also lose running work."""


class Work(NamedTuple):
    """A request or a connection, with the bytes and connections that it holds now."""

    user: str
    size: int
    connections: int
    server_connections: int
    started: float
    end: Callable[[], None]
    acceptor: object = None
    listener: str = ""
    """For a captured connection, this is not the listener of its acceptor."""


class Decision(NamedTuple):
    """The state of one pool, the users that get no new work, and the work to end."""

    state: State = State.NORMAL
    refused: frozenset[str] = frozenset()
    evicted: tuple[Work, ...] = ()


def work_budget(limit: int, idle: int, resident: int) -> float:
    """The bytes for work. Above the limit they fall to the minimum, because free memory does not suit every allocation."""
    minimum = MIN_BUDGET * limit
    return max(minimum, max(0, EVICT_THRESHOLD * limit - idle) * min(1, 1 - (resident - limit) / minimum))


def can_allocate(size: int, limit: int, resident: int) -> bool:
    """Whether one block fits now. A large one needs new pages, and cannot wait until evicted work has returned its own."""
    return size <= MIN_BUDGET * limit or resident + size <= limit


def decide_memory(work: Sequence[Work], budget: float, resident_share: float, mirrored: int = 0) -> Decision:
    """``work`` is in the order of eviction. ``mirrored``: the bytes of mirrored requests."""
    size = sum(each.size for each in work)
    if resident_share <= REFUSE_THRESHOLD:
        return Decision()
    # Without this distance from the budget, the proxy would keep starting and ending the same work.
    if size <= REFUSE_THRESHOLD * budget:
        requested = mirrored + sum(each.size for each in work if each.user != NO_DESTINATION)
        return Decision(State.LOW if requested > budget / 2 else State.NORMAL)
    # Nobody can be refused for connections without a request, so they get only a quarter.
    unassigned = [each for each in work if each.user == NO_DESTINATION]
    surplus = sum(each.size for each in unassigned) - budget / 4
    closed = _share(unassigned[:-MIN_UNASSIGNED], lambda each: each.size, surplus)
    work = [*(each for each in work if each.user != NO_DESTINATION), *unassigned[len(closed.evicted) :]]
    size = sum(each.size for each in work)
    if size <= REFUSE_THRESHOLD * budget:
        return closed
    excess = size - budget if resident_share > EVICT_THRESHOLD else 0
    state, refused, evicted = _share(work, lambda each: each.size, excess, budget)
    return Decision(max(state, closed.state), refused, closed.evicted + evicted)


def longest_paused(since: Mapping[T, float], now: float, count: float) -> list[T]:
    """Up to ``count`` exchanges, by the time of their last progress."""
    paused = sorted((each for each in since if now - since[each] >= MIN_AGE), key=since.__getitem__)
    return paused[: max(0, math.ceil(count))]


def is_crowded(free: int, capacity: int) -> bool:
    """Whether a pool of connections is nearly full."""
    return max(0, free) < 2 * (capacity // RESERVE_DIVISOR)


def decide_connections(
    work: Sequence[Work], count: Callable[[Work], int], available: int, capacity: int, now: float
) -> Decision:
    """``available``: the part of ``capacity`` that this work can have. Short requests make room by themselves."""
    free = available - sum(map(count, work))
    is_long = [now - each.started >= MIN_AGE for each in work if each.connections or each.server_connections]
    if not is_crowded(free, capacity) or 2 * sum(is_long) <= len(is_long):
        return Decision()
    return _share(work, count, capacity // RESERVE_DIVISOR - free)


def count_sockets(work: Work) -> int:
    """The file descriptors of work. An idle connection also has one."""
    return 1 if work.user == NO_DESTINATION else work.connections + work.server_connections


def _share(work: Sequence[Work], size_of: Callable[[Work], int], excess: float, budget: float = 0) -> Decision:
    by_user = defaultdict[str, list[Work]](list)
    for each in filter(size_of, work):
        by_user[each.user].append(each)
    sizes = {user: list(map(size_of, items)) for user, items in by_user.items()}
    evicted = tuple(each for user, count in count_evictions(sizes, excess).items() for each in by_user[user][:count])
    refused = largest_users({user: sum(items) for user, items in sizes.items()}, budget)
    return Decision(State.EVICTING if evicted else State.REFUSING, refused, evicted)
