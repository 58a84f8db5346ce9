"""Load balancing by a hash of the request, with the ring hash and Maglev tables of Envoy. Pure.

The tables are identical to those of Envoy. So proxies of meshd and Envoy send a request with the same hash to the
same host, and a change of the hosts moves as few requests as possible. The hash also selects the priority.

Building a table for many hosts takes half a second. Therefore the functions that build tables are generators, which
``yield`` about every millisecond to let other tasks run. They return the table. ``work`` builds the tables in these
small steps. The previous balancer is used until then. It skips hosts that were removed in the meantime and uses the
next point of the ring, which is the same host that the new table will select.

Sources: Envoy's ring hash (after ketama) and Maglev load balancers, and its ``thread_aware_lb_impl.cc``; "Maglev: A
Fast and Reliable Software Network Load Balancer", section 3.4.
"""

from __future__ import annotations

import math
from array import array
from bisect import bisect_left
from collections.abc import Callable, Collection, Generator, Iterator, Sequence
from typing import Generic, Protocol, TypeVar

from meshd.protocol.snapshot.cluster import Hashing, HashTable
from meshd.proxy.upstream.affinity import key_of, xxhash64
from meshd.proxy.upstream.balancer import Candidate, RequestSource

MAX_RING_SIZE = 256 * 1024
"""Building such a ring takes 16 MB. With Envoy's limit of 8 million points, one cluster could exhaust the memory."""

_HASHES_PER_STEP = 50
"""Number of points that are created in one step, which takes half a millisecond."""
_PLACES_PER_STEP = 2000
"""Number of places in Maglev's table that are checked in one step of the same length."""
_HOST_BITS = 32
_HOST_MASK = 2**_HOST_BITS - 1


class Table(Protocol):
    """A table for the addresses and weights of some hosts."""

    def find(self, key: int, again: int = 0) -> int:
        """The index of the host for a hash. With ``again`` > 0 another host, as Envoy selects it for retries."""
        ...


TableBuilder = Generator[None, None, Table]


class Ring:
    """A ring of points. Each host has points by its weight; a hash belongs to the next point."""

    def __init__(self, points: array[int], hosts: array[int]) -> None:
        """``points`` in order, and the host of each."""
        self._points = points
        self._hosts = hosts

    def find(self, key: int, again: int = 0) -> int:
        count = len(self._points)
        index = bisect_left(self._points, key)
        return self._hosts[((index if index < count else 0) + again) % count]


def make_ring(names: Sequence[str], shares: Sequence[float], min_size: int) -> TableBuilder:
    """Build a ring with at least ``min_size`` points."""
    smallest = min(shares)
    # The size gives the host with the lowest weight a whole number of points.
    scale = min(math.ceil(smallest * min_size) / smallest, float(MAX_RING_SIZE))
    # Sorted in parts by the first bits, so that each step is short.
    bits = (int(scale) // _HASHES_PER_STEP).bit_length()
    # One integer for the point and its host, because the garbage collector would scan tuples repeatedly.
    parts: list[list[int]] = [[] for _ in range(1 << bits)]
    due, count = 0.0, 0
    for index, (name, share) in enumerate(zip(names, shares, strict=True)):
        due += scale * share
        stem, number = f"{name}_".encode(), 0
        while count < due:
            point = xxhash64(b"%b%d" % (stem, number))
            parts[point >> 64 - bits].append(point << _HOST_BITS | index)
            number += 1
            count += 1
            if not count % _HASHES_PER_STEP:
                yield
    points, hosts = array("Q"), array("I")
    for number, part in enumerate(parts):
        part.sort()
        points.extend([each >> _HOST_BITS for each in part])
        hosts.extend([each & _HOST_MASK for each in part])
        if not number % 16:
            yield
    return Ring(points, hosts)


class Maglev:
    """Maglev's table. Each host has its own order of the places, and the hosts take the next free one in turn."""

    def __init__(self, table: array[int]) -> None:
        self._table = table

    def find(self, key: int, again: int = 0) -> int:
        if again:
            key ^= 2**64 - again
        return self._table[key % len(self._table)]


def make_maglev(names: Sequence[str], shares: Sequence[float], size: int) -> TableBuilder:
    """Build a table with ``size`` places. The size is a prime number."""
    max_share = max(shares)
    turns = sorted(range(len(names)), key=lambda index: names[index].encode())
    nexts: list[int] = []
    skips: list[int] = []
    for name in names:
        nexts.append(xxhash64(name.encode()) % size)
        # (Envoy and Istio also accept the size 1.)
        skips.append(xxhash64(name.encode(), 1) % max(1, size - 1) + 1)
        if not len(nexts) % _HASHES_PER_STEP:
            yield
    due = [0.0] * len(names)
    free = len(names)
    table = array("I", [free]) * size
    left, turn, steps = size, 0, 0
    while left:
        turn += 1
        for index in turns:
            steps += 1
            if steps > _PLACES_PER_STEP:
                steps = 0
                yield
            if turn * shares[index] < due[index]:
                continue
            due[index] += max_share
            slot, skip = nexts[index], skips[index]
            while table[slot] != free:
                slot = (slot + skip) % size
                steps += 1
                if steps > _PLACES_PER_STEP:
                    steps = 0
                    yield
            table[slot] = index
            nexts[index] = (slot + skip) % size
            left -= 1
            if not left:
                break
    return Maglev(table)


def make_table(kind: HashTable, names: Sequence[str], shares: Sequence[float], size: int) -> TableBuilder:
    """Build the table for these hosts with their shares, which add up to 1."""
    return make_maglev(names, shares, size) if kind is HashTable.MAGLEV else make_ring(names, shares, size)


H = TypeVar("H", bound=Candidate)

WeightedGroups = Sequence[tuple[float, Sequence[H]]]
"""Groups of hosts with their shares. Only the proportions matter."""

_MAX_SKIPS = 32
"""Maximum number of next places that are tried when the host of a key was removed."""


class ConsistentHashBalancer(Generic[H]):
    """Selects a host by a hash of the request. Requests without a hash get a random host."""

    def __init__(
        self,
        levels: Sequence[tuple[int, WeightedGroups[H]]],
        hashing: Hashing,
        uniform: Callable[[], float],
        before: ConsistentHashBalancer[H] | None = None,
    ) -> None:
        """Create a balancer.

        Args:
            levels: The priorities with their shares in percent, which add up to 100.
            hashing: The hashed values and the kind of table.
            uniform: Random numbers in [0, 1).
            before: The previous balancer, whose unchanged tables are reused.
        """
        self._hashing = hashing
        self._uniform = uniform
        known = {} if before is None else {level.key: level.table for level in before.levels if level.table is not None}
        self.levels: list[_Level[H]] = [_Level(share, groups, hashing) for share, groups in levels]
        for level in self.levels:
            level.table = level.table or known.get(level.key)
        self.hosts = tuple(host for level in self.levels for host in level.hosts)
        self._removed: Collection[H] = ()
        """Hosts that must not be picked any more."""
        self._remaining: Sequence[H] = self.hosts
        self.work: Iterator[None] = self._make()
        """Build the tables, one millisecond at a time."""

    @property
    def ready(self) -> bool:
        """Whether all tables are ready."""
        return all(level.table is not None for level in self.levels)

    def _make(self) -> Iterator[None]:
        for level in self.levels:
            if level.table is None:
                names, shares = level.key[2:]
                level.table = yield from make_table(self._hashing.table, names, shares, self._hashing.size)

    def skip(self, removed: Collection[H]) -> bool:
        """Skip removed hosts. Returns False when no host remains, so that this balancer cannot be used."""
        self._removed = removed
        self._remaining = [host for host in self.hosts if host not in removed]
        return bool(self._remaining)

    def pick(self, source: RequestSource | None = None, again: int = 0, /) -> H:
        key = key_of(source.hashed or (self._hashing,), source.exchange) if source is not None else None
        if key is None:
            key = int(self._uniform() * 2**64)
        level = self._level(key)
        if level.table is None:
            # The tables were not built in the background, so they are built now.
            for _ in self.work:
                pass
        table = level.table
        assert table is not None
        host = level.hosts[table.find(key, again)]
        if self._removed:
            last = again + _MAX_SKIPS
            while host in self._removed:
                again += 1
                if again > last:
                    # All hosts of a priority may have been removed.
                    return self._remaining[key % len(self._remaining)]
                host = level.hosts[table.find(key, again)]
        return host

    def _level(self, key: int) -> _Level[H]:
        """The priority for a hash."""
        levels = self.levels
        if len(levels) > 1:
            point = key % 100 + 1
            for level in levels:
                point -= level.share
                if point <= 0:
                    return level
        return levels[-1]


class _Level(Generic[H]):
    """One priority with its hosts, and with their table when it is ready."""

    def __init__(self, share: int, groups: WeightedGroups[H], hashing: Hashing) -> None:
        self.share = share
        self.hosts = tuple(host for _, hosts in groups for host in hosts)
        total = sum(part for part, _ in groups)
        shares: list[float] = []
        for part, hosts in groups:
            weight = sum(host.weight for host in hosts)
            shares += [host.weight * (part / total) / weight for host in hosts]
        self.key = (hashing.table, hashing.size, tuple(host.name for host in self.hosts), tuple(shares))
        """All values on which the table depends."""
        self.table: Table | None = _SINGLE_HOST if len(self.hosts) == 1 else None


class _SingleHost:
    """The table for a single host."""

    def find(self, _key: int, _again: int = 0) -> int:
        return 0


_SINGLE_HOST = _SingleHost()
