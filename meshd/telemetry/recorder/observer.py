"""The request recorder: the last requests and connections of a proxy, each with the decisions about it. Pure.

The recorder stores the values of an exchange unchanged. ``json.py`` converts them to readable data
only when a person requests it, which is rare. The recorder keeps no reference to the exchange itself, because that
would keep old configurations in memory. All texts of a record are stored as one, because many small objects would
slow down the next requests more than writing the record.

With very many requests, most records would be replaced before anybody could read them. Then only the first requests
of each second are recorded. The wall clock decides, so that all proxies record the same ones. Failures have their own
space, which successful requests cannot use.
"""

from __future__ import annotations

import heapq
import math
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from operator import itemgetter, length_hint
from typing import Any, Final

from meshd.request.exchange import Exchange
from meshd.telemetry.observers import BATCH, Reader

RECORD_OVERHEAD: Final = 900
"""Bytes that count for each record in addition to its texts: measured (tracemalloc) with one connection for each."""
MAX_TEXT_SIZE: Final = 4096
"""Maximum bytes of a head, a URL or a sentence, when the record has more than ``TRUNCATION_THRESHOLD`` bytes."""
MAX_FIELD_SIZE: Final = 256
"""The same for a method, an id and a client's address."""
TRUNCATION_THRESHOLD: Final = 8192
"""Bytes above which the texts of a record are shortened, so that long heads of one client do not replace all other
records."""
SUCCESS_RETENTION: Final = 1.0
"""Seconds for which successful requests are kept at a high rate, after a first burst that may use the whole space."""
FAILURE_RETENTION: Final = 60.0
"""The same for failures. This is enough time to notice and read them."""
FAILURE_SHARE: Final = 0.5
"""The share of the space that failures may use."""
_DIVIDER: Final = b"\0"
_TEXT_COUNT: Final = 7
_Record = tuple[Any, ...]
"""The size, the number, the texts, the end, and the other fields in the order of ``_record``. A plain tuple, for speed."""


class _Ring:
    """Records of one kind, oldest first."""

    __slots__ = ("_per_second", "budget", "dropped_until", "max_size", "records", "size")

    def __init__(self) -> None:
        self.max_size = 0.0
        self._per_second = 0.0
        self.records: deque[_Record] = deque()
        self.size = 0
        self.budget = 0.0
        self.dropped_until = -math.inf

    def resize(self, max_size: float, per_second: float) -> None:
        """Set the maximum bytes of new records in a burst, and in every later second."""
        self.max_size = self.budget = max_size
        self._per_second = per_second
        while self.size > max_size:
            self.drop()

    def refill(self, seconds: int) -> None:
        """This number of seconds has passed."""
        self.budget = min(self.max_size, max(0.0, self.budget) + seconds * self._per_second)

    def add(self, record: _Record) -> None:
        self.records.append(record)
        self.size += record[0]
        self.budget -= record[0]

    def drop(self) -> None:
        """Remove the oldest record."""
        record = self.records.popleft()
        self.size -= record[0]
        self.dropped_until = record[3]


class Recorder:
    """The records of one process. It lasts longer than a configuration.

    Args:
        max_size: Maximum bytes of all records; with 0, nothing is recorded.
        wall_clock: Seconds since the epoch.
    """

    __slots__ = (
        "_count",
        "_failures",
        "_overflowed_at",
        "_second",
        "_skipped_until",
        "_successes",
        "_wall_clock",
        "catch_up",
        "max_size",
        "searched_version",
        "secret_names",
        "started",
    )

    def __init__(self, max_size: int, wall_clock: Callable[[], float]) -> None:
        self.max_size = max_size
        self._wall_clock = wall_clock
        self.catch_up: Callable[[], None] = lambda: None
        """Called before the records are read."""
        self.secret_names: frozenset[str] = frozenset()
        """The headers and parameters that policies have made secret. None is removed, because old records remain."""
        self.searched_version: str | None = None
        """The last configuration whose names were added."""
        self._successes = _Ring()
        self._failures = _Ring()
        self._count = 0
        self._second = 0
        self.started = 0.0
        """The wall clock at the first configuration."""
        # The ends of the last exchange without a record, and of the last failure without space among the failures.
        self._skipped_until = -math.inf
        self._overflowed_at = -math.inf
        self.resize(max_size)

    def resize(self, max_size: int) -> None:
        """Change the maximum size. The oldest records that no longer fit are removed."""
        self.max_size = max_size
        self._successes.resize(max_size, max_size * (1.0 - FAILURE_SHARE) / SUCCESS_RETENTION)
        self._failures.resize(max_size * FAILURE_SHARE, max_size * FAILURE_SHARE / FAILURE_RETENTION)

    def dropped_until(self, *, only_failures: bool) -> float:
        """The time on trio's clock after which all exchanges have a record, or all failures."""
        self.catch_up()
        until = max(self._successes.dropped_until, self._skipped_until)
        if only_failures:
            until = min(until, self._overflowed_at)
        return max(until, self._failures.dropped_until)

    @property
    def count(self) -> int:
        """The number of all exchanges so far, including those without a record."""
        self.catch_up()
        return self._count

    def reader(self, version: str) -> Reader | None:
        """The observer that records the exchanges of one configuration; None when nothing is recorded."""
        self.started = self.started or self._wall_clock()
        return Reader(partial(self._read, version)) if self.max_size else None

    def _read(self, version: str, exchanges: Iterator[Exchange], _now: float) -> None:
        second = int(self._wall_clock())
        if second != self._second:
            # When the clock was set back, no record is removed.
            passed, self._second = max(1, second - self._second), second
            self._successes.refill(passed)
            self._failures.refill(passed)
        # These are the newest exchanges. They are processed in smaller batches, when the records are read or there is a
        # pause.
        newest = length_hint(exchanges) < BATCH
        successes, failures, count = self._successes, self._failures, self._count
        exchange = skipped = None
        try:
            for exchange in exchanges:
                count += 1
                failed = exchange.status >= 400 or exchange.flags or exchange.attempts > 1 or exchange.grpc_status > 0
                if not exchange.status and exchange.request.method:
                    failed = True
                ring = successes
                if failed and failures.budget > 0.0:
                    ring = failures
                elif failed:
                    self._overflowed_at = exchange.ended
                if newest or ring.budget > 0.0:
                    self._add(ring, _record(count, version, exchange))
                else:
                    skipped = exchange
        finally:
            self._count = count
        if skipped is None:
            return
        self._skipped_until = skipped.ended
        if skipped is exchange:
            # The latest exchange is always recorded.
            self._add(successes, _record(count, version, skipped))

    def _add(self, ring: _Ring, record: _Record) -> None:
        ring.add(record)
        successes, failures = self._successes, self._failures
        while failures.size > failures.max_size:
            failures.drop()
        while successes.size + failures.size > self.max_size:
            (successes if successes.records else failures).drop()

    def newest_first(self) -> Iterator[_Record]:
        """All current records as the fields of ``Entry``. New ones may be added during the iteration."""
        self.catch_up()
        rings = [tuple(reversed(ring.records)) for ring in (self._successes, self._failures)]
        return (_entry_fields(*record) for record in heapq.merge(*rings, key=itemgetter(1), reverse=True))


def _record(number: int, version: str, exchange: Exchange) -> _Record:
    request, response = exchange.request, exchange.response_headers
    reason, remote, secrets = exchange.reason, exchange.remote_host, request.secrets
    texts = _DIVIDER.join((
        request.method, request.target, request.authority, exchange.request_id, exchange.original_path,
        request.headers.render(), response.render() if response is not None else b"",
    ))  # fmt: skip
    size = RECORD_OVERHEAD + len(texts) + len(reason)
    if size > TRUNCATION_THRESHOLD or remote:
        texts, reason, remote = _truncate_texts(texts), reason[:MAX_TEXT_SIZE], remote[:MAX_FIELD_SIZE]
        size = RECORD_OVERHEAD + len(texts) + len(reason) + len(remote) + sum(map(len, secrets))
    # fmt: off
    return (
        size, number, texts, exchange.ended, version, request.version, secrets, reason,
        request.dropped_upgrade and request.dropped_upgrade[:MAX_FIELD_SIZE],
        exchange.connection, exchange.started, exchange.route, exchange.virtual_host, exchange.cluster,
        exchange.upstream_host, exchange.upstream_mtls, exchange.upstream_service_time_ms,
        exchange.downstream_peer, remote, exchange.attempts, exchange.tries,
        exchange.status, exchange.grpc_status, exchange.flags or None, exchange.detail,
        exchange.answered_by, exchange.upstream_failure, exchange.bytes_received, exchange.bytes_sent,
        exchange.allowed_by, exchange.ending, exchange.is_marked,
    )
    # fmt: on


def _entry_fields(size: int, number: int, texts: bytes, ended: float, version: str, *rest: Any) -> _Record:
    protocol, secrets, reason, upgrade, connection, started, *others = rest  # others[12] is ``exchange.flags``.
    method, target, authority, request_id, original, head, response = _split(texts)
    return (
        number, size, ended, version, method, target, authority, protocol, secrets, head, response, reason,
        upgrade, connection, started, request_id, original, *others[:12], others[12] or [], *others[13:],
    )  # fmt: skip


def _split(texts: bytes) -> list[bytes]:
    parts = texts.split(_DIVIDER)
    # No codec accepts such a line. If there were one, its name could not be distinguished from a secret value.
    return parts if len(parts) == _TEXT_COUNT else [b""] * _TEXT_COUNT


def _truncate_texts(texts: bytes) -> bytes:
    """The shortened texts of a long record. The id may be as long as its header."""
    method, target, authority, request_id, original, head, response = _split(texts)
    return _DIVIDER.join((
        method[:MAX_FIELD_SIZE], target[:MAX_TEXT_SIZE], authority[:MAX_TEXT_SIZE], request_id[:MAX_FIELD_SIZE], original[:MAX_TEXT_SIZE],
        _truncate_head(head), _truncate_head(response),
    ))  # fmt: skip


def _truncate_head(lines: bytes) -> bytes:
    """As many complete header lines as fit."""
    return lines if len(lines) <= MAX_TEXT_SIZE else lines[: lines.rfind(b"\n", 0, MAX_TEXT_SIZE) + 1]
