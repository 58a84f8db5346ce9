"""Limits for all workers of a proxy together: counts in shared memory, and a share of the limit for each worker.

Most limits apply to all workers together. Memory and the connections of one client are divided: the sum of the shares
is the limit, and the first workers get the remainder. Every share is at least 1. Otherwise a worker would reject all
clients that the kernel sends to it.

Counts. Each worker has a row of numbers in the shared memory. Only this worker writes the row, and the others add the
rows up. Envoy's threads share counters in the same way. The supervisor assigns a *slot* of the row to each counter,
because the names change with the configuration. A row has clients' connections, and the active requests of clusters
with circuit breakers. A worker writes its row once in each cycle of the event loop. If two workers accept something
in the same millisecond, they can exceed a limit by this amount, like Envoy's threads.

Rate limits. The levels of rate limits are notes in tables behind the rows, and are written with each request. Each
worker has a table that only it writes, and the others read. The number of an item determines a few possible places
for its note, so that reading takes the same time for any number of notes. When all places are in use, the note that
expires first is overwritten. The successor of a worker continues with its notes.

A worker may read a note while another one writes it. Writing takes less than a microsecond, and the value is the
level of a limit, which the next request corrects.
"""

from __future__ import annotations

import fcntl
import hashlib
import mmap
import os
import tempfile
import weakref
from collections.abc import Mapping, Sequence
from struct import Struct
from typing import Final

import attrs
import trio

from meshd.protocol.snapshot.cluster import THRESHOLDS
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.downstream.listeners import Acceptor
from meshd.proxy.engine import Engine
from meshd.proxy.flags import Limits
from meshd.proxy.upstream.breakers import Usage
from meshd.proxy.upstream.cluster import Upstream
from meshd.request.filter_state import EMPTY_NOTE, Note

MIN_WORKER_MEMORY: Final = 64 * 1024 * 1024
"""Minimum bytes for each worker. It needs about 40 MB at the start."""

NOTES_PER_WORKER: Final = 16_384
"""Notes per worker. Only written pages use memory."""
PROBE_LENGTH: Final = 4
"""Possible places of an item."""

_ENTRY: Final = Struct("6d")
"""The number of the item, and the note."""
NOTE_TABLE_SIZE: Final = (NOTES_PER_WORKER + PROBE_LENGTH) * _ENTRY.size
"""Bytes per worker."""

SLOTS: Final = 65536
"""Numbers per worker: 512 KB, of which only the used pages need memory. Counters without a slot have a separate limit in each worker."""
ASSIGNED_SLOTS: Final = SLOTS // 2
"""The supervisor assigns the slots below this one. The workers take the others for the clusters that they load from packs."""
TOTAL_SLOT: Final = 0
"""The slot for all connections of clients."""
COUNTER_SIZE: Final = 8
"""Bytes of a number."""
MAX_PACK_CLUSTERS: Final = (SLOTS - ASSIGNED_SLOTS) // len(THRESHOLDS)
"""The clusters from packs that can have a slot for each threshold. The end of the memory has a hash of each one's name."""


@attrs.frozen
class WorkerPosition:
    """The position of a worker, from 0, and the number of workers."""

    index: int
    count: int

    def share(self, limit: int) -> int:
        """The share of a limit; 0 (no limit, or nothing) stays 0."""
        if not limit:
            return 0
        return max(1, self.part_of(limit))

    def part_of(self, total: int) -> int:
        """An equal part, which may be 0."""
        return total // self.count + (self.index < total % self.count)


def worker_limits(limits: Limits, position: WorkerPosition, *, supervisor: int) -> Limits:
    """A worker's limits.

    Args:
        limits: The proxy's limits.
        position: The worker.
        supervisor: Bytes of memory that the supervisor itself uses.
    """
    proxy = limits.proxy
    memory = max(MIN_WORKER_MEMORY, position.share(max(1, proxy.memory - supervisor))) if proxy.memory else 0
    shares = attrs.evolve(
        proxy,
        connections_per_source=position.share(proxy.connections_per_source),
        memory=memory,
    )
    return Limits(limits.http, shares)


class SharedNotes:
    """A worker's view of all notes (``Notes``)."""

    def __init__(self, memory: mmap.mmap, start: int, position: WorkerPosition, *, ahead: float = 0.0) -> None:
        """``start``: the beginning of the first worker's table. ``ahead``: see ``Notes``."""
        self.ahead = ahead
        self._memory = memory
        tables = [start + index * NOTE_TABLE_SIZE for index in range(position.count)]
        self._local_table = tables.pop(position.index)
        self._tables = (self._local_table, *tables)

    def read(self, item: int) -> Sequence[Note]:
        memory, first = self._memory, item % NOTES_PER_WORKER * _ENTRY.size
        notes: list[Note] = []
        for table in self._tables:
            entry = _ENTRY.unpack_from(memory, table + first)
            # Few items share their first place with others.
            notes.append(entry[1:] if entry[0] == item else self._search(item, table + first))
        return notes

    def _search(self, item: int, start: int) -> Note:
        for offset in range(start, start + PROBE_LENGTH * _ENTRY.size, _ENTRY.size):
            entry = _ENTRY.unpack_from(self._memory, offset)
            if entry[0] == item:
                return entry[1:]
            if not entry[0]:
                # A note would be in the first free one of its places.
                break
        return EMPTY_NOTE

    def write(self, item: int, note: Note) -> float:
        offset, expiry = self._local_table + item % NOTES_PER_WORKER * _ENTRY.size, 0.0
        if _ENTRY.unpack_from(self._memory, offset)[0] != item:
            offset = self._place_for(item, offset)
            entry = _ENTRY.unpack_from(self._memory, offset)
            expiry = 0.0 if entry[0] == item else entry[-1]
        # ``pack_into`` clears the bytes first, so another worker could find no note.
        self._memory[offset : offset + _ENTRY.size] = _ENTRY.pack(item, *note)
        return expiry

    def _place_for(self, item: int, start: int) -> int:
        """The place of the item's own note, else a free one, else that of the note that expires first."""
        places = range(start, start + PROBE_LENGTH * _ENTRY.size, _ENTRY.size)
        taken = {offset: _ENTRY.unpack_from(self._memory, offset) for offset in places}
        return min(taken, key=lambda offset: (taken[offset][0] != item, taken[offset][0] != 0, taken[offset][-1]))


class Slots:
    """The assignment of slots, in the supervisor."""

    def __init__(self) -> None:
        self._taken: dict[str, int] = {}

    def assign(self, snapshot: Snapshot) -> tuple[tuple[str, int], ...]:
        """The slots of a snapshot's listeners and limited clusters (the first one of each).

        Existing names keep their slots.
        """
        wanted = [f"listener {each.name}" for each in snapshot.listeners if not each.service]
        wanted += [f"cluster {each.name}" for each in snapshot.clusters if each.limits.breakers()]
        assigned = {name: self._taken[name] for name in wanted if name in self._taken}
        used = set(assigned.values())
        free = (slot for slot in range(len(THRESHOLDS), ASSIGNED_SLOTS, len(THRESHOLDS)) if slot not in used)
        for name in wanted:
            if name not in assigned:
                slot = next(free, None)
                if slot is None:
                    break
                assigned[name] = slot
        self._taken = assigned
        return tuple(assigned.items())


def make_memory(count: int) -> int:
    """Create the memory for this number of workers. Returns its descriptor."""
    if hasattr(os, "memfd_create"):
        descriptor: int = os.memfd_create("meshd-ledger")
    else:
        # Builds of Python for old versions of glibc, such as those of conda, do not have this function.
        with tempfile.TemporaryFile(prefix="meshd-ledger-") as file:
            descriptor = os.dup(file.fileno())
    os.ftruncate(descriptor, count * (SLOTS * COUNTER_SIZE + NOTE_TABLE_SIZE) + MAX_PACK_CLUSTERS * COUNTER_SIZE)
    return descriptor


def clear(descriptor: int, position: WorkerPosition) -> None:
    """Clear the open connections and requests of an ended worker. Its rate limits stay."""
    os.pwrite(descriptor, bytes(SLOTS * COUNTER_SIZE), position.index * SLOTS * COUNTER_SIZE)


class SharedCounts(trio.abc.Instrument):
    """A worker's view of the memory (``OtherWorkers``). Created by the worker, and used until it ends."""

    def __init__(self, descriptor: int, position: WorkerPosition, *, ahead: float = 0.0) -> None:
        """Map the memory.

        Args:
            descriptor: See ``make_memory``. It is not needed afterwards.
            position: The worker's position.
            ahead: See ``Notes``.
        """
        size = position.count * (SLOTS * COUNTER_SIZE + NOTE_TABLE_SIZE)
        memory = mmap.mmap(descriptor, size + MAX_PACK_CLUSTERS * COUNTER_SIZE)
        self._owners = memoryview(memory)[size:].cast("q")
        self._lock = os.dup(descriptor)
        weakref.finalize(self, os.close, self._lock)
        self.part_of = position.part_of
        self.notes = SharedNotes(memory, position.count * SLOTS * COUNTER_SIZE, position, ahead=ahead)
        numbers = memoryview(memory)[: position.count * SLOTS * COUNTER_SIZE].cast("q")
        rows = [numbers[index * SLOTS : (index + 1) * SLOTS] for index in range(position.count)]
        self._local_row = rows.pop(position.index)
        self._others = rows
        self._slots: Mapping[str, int] = {}
        self._cluster_slots: dict[str, int | None] = {}
        """The first slot of each cluster, assigned or taken. A cache, because each request needs it."""
        self._watched: Mapping[str, Upstream] = {}
        self._watched_count = 0
        self._engine: Engine | None = None
        self._acceptors: tuple[tuple[int, Acceptor], ...] = ()
        self._usages: tuple[tuple[int, Usage], ...] = ()

    def _sum_of_others(self, slot: int) -> int:
        return sum([row[slot] for row in self._others])

    def connections(self, listener: str) -> int:
        slot = self._slots.get(f"listener {listener}") if listener else TOTAL_SLOT
        return self._sum_of_others(slot) if slot is not None else 0

    def usage(self, cluster: str, threshold: str) -> int:
        slot = self._cluster_slot(cluster)
        return self._sum_of_others(slot + THRESHOLDS.index(threshold)) if slot is not None else 0

    def _cluster_slot(self, cluster: str) -> int | None:
        if cluster not in self._cluster_slots:
            self._cluster_slots[cluster] = self._slots.get(f"cluster {cluster}") or self._take(cluster)
        return self._cluster_slots[cluster]

    def _take(self, cluster: str) -> int | None:
        """The slot that the first worker with this cluster has taken. It is never freed, because others may use it."""
        owner = int.from_bytes(hashlib.sha256(cluster.encode("utf-8", "surrogatepass")).digest()[:7]) + 1
        # The system releases this lock if the worker ends.
        fcntl.lockf(self._lock, fcntl.LOCK_EX)
        try:
            for step in range(MAX_PACK_CLUSTERS):
                slot = (owner + step) % MAX_PACK_CLUSTERS
                if self._owners[slot] in (0, owner):
                    self._owners[slot] = owner
                    return ASSIGNED_SLOTS + slot * len(THRESHOLDS)
        finally:
            fcntl.lockf(self._lock, fcntl.LOCK_UN)
        return None

    def watch(self, engine: Engine, slots: Mapping[str, int]) -> None:
        """Write the counters of the engine's current listeners and clusters from now on."""
        if slots != self._slots:
            self._cluster_slots.clear()
        self._engine, self._slots = engine, slots
        self._acceptors = tuple(
            (slots[name], each) for each in engine.acceptors if (name := f"listener {each.name}") in slots
        )
        before = {slot for slot, _ in self._usages}
        self._watched, self._watched_count = engine.upstreams, len(engine.upstreams)
        self._usages = tuple(
            (slot, each.usage)
            for name, each in engine.upstreams.items()
            if each.usage.limits.breakers() and (slot := self._cluster_slot(name))
        )
        for slot in before.difference(slot for slot, _ in self._usages):
            # Other workers may still have this cluster.
            for index in range(slot, slot + len(THRESHOLDS)):
                self._local_row[index] = 0
        # A cluster may have another slot now, which the others read as soon as the configuration is confirmed.
        self._write_row()

    def before_io_wait(self, timeout: float) -> None:  # noqa: ARG002 - trio's form
        """Write this worker's row. Trio calls this at the end of each cycle."""
        engine = self._engine
        if engine is not None and (engine.upstreams is not self._watched or len(self._watched) != self._watched_count):
            # The engine has loaded or removed clusters of packs.
            self.watch(engine, self._slots)
        self._write_row()

    def _write_row(self) -> None:
        row = self._local_row
        if self._engine is not None:
            row[TOTAL_SLOT] = self._engine.open_connections()
        for slot, acceptor in self._acceptors:
            row[slot] = acceptor.open
        for slot, usage in self._usages:
            row[slot] = usage.connections
            row[slot + 1] = usage.pending
            row[slot + 2] = usage.active
            row[slot + 3] = usage.retries
