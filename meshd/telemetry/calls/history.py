"""The bounded record of the calls in a mesh: one entry for each kind of call, for one week. Pure.

The number of calls is kept by hour for the last day, and by day before. If the record is full, the kind whose last call
is the oldest is removed. One caller cannot remove all others by using ever new paths: beyond a limit, the paths of a
caller and service are counted together (``ANY_PATH``).
"""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from typing import Final

import attrs

from meshd.protocol.messages.calls import ANY_PATH, CallKind, RecordedCalls
from meshd.protocol.messages.graph import BOUNDS, DURATION_BUCKETS

HOUR: Final = 3600
HOURS_PER_DAY: Final = 24
MAX_KINDS: Final = 20_000
RETENTION: Final = 7 * HOURS_PER_DAY * HOUR
"""Seconds after its last call for which a kind is kept."""
MAX_PATHS: Final = 500
"""The maximum number of paths with the same caller, service, method and kind of result."""
EVICTION_DIVISOR: Final = 50
"""When the record is full, this fraction of it is removed at once, because the search for the oldest takes long."""

_Group = tuple[object, ...]


@attrs.define(eq=False)
class _Entry:
    """The calls of one kind."""

    first: float
    last: float = 0.0
    example: str = ""
    hours: array[int] = attrs.field(factory=lambda: array("Q"))
    """Pairs: an hour since the epoch, and the number of calls since then; the latest pair is the last one."""
    times: array[int] = attrs.field(factory=lambda: array("Q", bytes(8 * len(BOUNDS))))

    def add(self, calls: RecordedCalls) -> None:
        self.first = min(self.first, calls.first)
        if calls.last >= self.last:
            self.last, self.example = calls.last, calls.example or self.example
        for bucket_bound, count in zip(calls.times, calls.counts, strict=True):
            self.times[bisect_left(DURATION_BUCKETS, bucket_bound)] += count
        hour, hours = int(calls.last // HOUR), self.hours
        if hours and hour <= hours[-2]:
            # A late report counts for the hour of the previous ones.
            hours[-1] += calls.count
        else:
            self.hours = _merge_by_day(hours, hour)
            self.hours.extend((hour, calls.count))

    def calls(self, kind: CallKind, since: float) -> RecordedCalls:
        hours = zip(self.hours[::2], self.hours[1::2], strict=True)
        # A connection may have been open since an earlier hour.
        count = sum(count for hour, count in hours if (hour + 1) * HOUR > since) or 1
        buckets = [index for index, number in enumerate(self.times) if number]
        times, counts = tuple(BOUNDS[index] for index in buckets), tuple(self.times[index] for index in buckets)
        return RecordedCalls(kind, count, max(self.first, since), self.last, times, counts, self.example)


def _merge_by_day(hours: array[int], now: int) -> array[int]:
    """The same numbers, with one pair for each day before the last 24 hours. Pairs that are too old are removed."""
    merged = array("Q")
    for hour, count in zip(hours[::2], hours[1::2], strict=True):
        if hour * HOUR < now * HOUR - RETENTION:
            continue
        if merged and hour < now - HOURS_PER_DAY and merged[-2] // HOURS_PER_DAY == hour // HOURS_PER_DAY:
            merged[-2], merged[-1] = hour, merged[-1] + count
        else:
            merged.extend((hour, count))
    return merged


@attrs.frozen
class SavedCalls:
    """The entry of one kind in a file."""

    kind: CallKind
    first: float
    last: float
    hours: tuple[int, ...]
    """Pairs: an hour since the epoch, and the number of calls since then."""
    times: tuple[float, ...] = ()
    counts: tuple[int, ...] = ()
    example: str = ""
    left_out: int = 0
    """As in ``CallRecord``, like the next field. Only the first entry of a file has them."""
    left_out_until: float = 0.0


@attrs.define(eq=False)
class CallRecord:
    """All recorded kinds of calls."""

    max_kinds: int = MAX_KINDS
    left_out: int = 0
    """The number of kinds that were removed because the record was full."""
    left_out_until: float = 0.0
    """The time of their last call."""
    _entries: dict[CallKind, _Entry] = attrs.field(factory=dict, init=False)
    _paths: dict[_Group, int] = attrs.field(factory=dict, init=False)

    def __len__(self) -> int:
        return len(self._entries)

    def add(self, calls: RecordedCalls) -> None:
        """Add calls of one kind."""
        entry = self._entries.get(calls.kind)
        if entry is None:
            kind = self._kind_to_count(calls.kind)
            entry = self._entries.get(kind)
            if entry is None:
                if len(self._entries) >= self.max_kinds:
                    self._remove_oldest()
                entry = self._entries[kind] = _Entry(calls.first)
                group = _group(kind)
                self._paths[group] = self._paths.get(group, 0) + 1
        entry.add(calls)

    def _kind_to_count(self, kind: CallKind) -> CallKind:
        """The kind under which calls of a new kind are counted."""
        full = self._paths.get(_group(kind), 0) >= min(MAX_PATHS, max(1, self.max_kinds // 2))
        return attrs.evolve(kind, path=ANY_PATH) if full and kind.path else kind

    def _remove_oldest(self) -> None:
        oldest = sorted(self._entries, key=lambda kind: self._entries[kind].last)
        removed = oldest[: max(1, self.max_kinds // EVICTION_DIVISOR)]
        self.left_out_until = max(self.left_out_until, self._entries[removed[-1]].last)
        self._remove(removed)
        self.left_out += len(removed)

    def _remove(self, kinds: Iterable[CallKind]) -> None:
        for kind in kinds:
            del self._entries[kind]
            group = _group(kind)
            self._paths[group] -= 1
            if not self._paths[group]:
                del self._paths[group]

    def forget(self, now: float) -> None:
        """Remove the kinds without a call in the last week."""
        self._remove([kind for kind, entry in self._entries.items() if entry.last < now - RETENTION])
        if self.left_out_until < now - RETENTION:
            self.left_out = 0

    def since(self, moment: float = 0.0) -> Iterator[RecordedCalls]:
        """The calls since a moment. The hour of the moment counts completely; durations are those of the whole time.

        The record may change between two of them.
        """
        for kind, entry in tuple(self._entries.items()):
            if entry.last >= moment:
                yield entry.calls(kind, moment)


def dump_entries(record: CallRecord) -> Iterator[SavedCalls]:
    """The entries of a record for a file. The record may change between two of them."""
    for number, (kind, entry) in enumerate(tuple(record._entries.items())):
        calls = entry.calls(kind, 0.0)
        saved = SavedCalls(kind, calls.first, calls.last, tuple(entry.hours), calls.times, calls.counts, calls.example)
        yield saved if number else attrs.evolve(saved, left_out=record.left_out, left_out_until=record.left_out_until)


def restore(record: CallRecord, entries: Iterable[SavedCalls]) -> None:
    """Add the entries of a file to a record."""
    for each in entries:
        record.left_out += each.left_out
        record.left_out_until = max(record.left_out_until, each.left_out_until)
        pairs = list(zip(each.hours[::2], each.hours[1::2], strict=True))
        for number, (hour, count) in enumerate(pairs, 1):
            newest = number == len(pairs)
            last = each.last if newest else float(hour * HOUR)
            times, counts = (each.times, each.counts) if newest else ((), ())
            record.add(RecordedCalls(each.kind, count, each.first, last, times, counts, each.example))


def _group(kind: CallKind) -> _Group:
    """The calls that share a limit for their paths. Failed calls do not use the space of successful ones."""
    return (kind.caller, kind.gateway, kind.service, kind.method, kind.status // 100, kind.refused)
