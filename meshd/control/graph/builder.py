"""Adds up the calls that proxies reported within the last hour, and builds the service graph from the reports of both ends of each call. Pure.

Both ends of a call report it. The reports of each end are kept separately, as an ``Account``. The graph combines the
two accounts of a connection into one edge.

Each call counts once. The server's report is preferred for calls that reached it: their duration, and whether they
failed. The caller's report is used for calls that did not reach the server, for injected delays, and for servers
without reports: those outside the mesh. Its counts are also used if it has more errors, because a
server that hangs or crashes reports none. Its durations then count only if the timing of reports cannot explain the
excess. The accounts of the callers alone show each version as they saw it.

Without mutual TLS, a server cannot identify its callers. Their own reports then count, and ``AnonymousCalls`` subtracts
them from the server's.

The reports of proxies are stored by minute for an hour, and by slots of some seconds for the last two minutes, so
that present rates are exact. Times are seconds since the epoch. A minute or slot is identified by its number since
then.

Most calls within a minute have similar durations, so only few buckets have a value. Therefore the counters are a
mapping from the counter's number to its value.
"""

from __future__ import annotations

import math
import re
from array import array
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import chain
from typing import Final, NamedTuple

import attrs

from meshd.control.graph.reasons import REASON_COUNTERS
from meshd.errors import ResponseFlag
from meshd.grouping import grouped
from meshd.protocol.messages import outcomes
from meshd.protocol.messages.graph import (
    CLIENT,
    DURATION_BUCKETS,
    HELD,
    LOST,
    SERVER,
    OutcomeRow,
    Signals,
    Starts,
    TrafficRow,
)
from meshd.protocol.messages.operator import GraphNode
from meshd.protocol.snapshot.names import BLACK_HOLE, PASSTHROUGH

REQUESTS: Final = 0
ERRORS: Final = 1
SECURE: Final = 2
"""Requests with mutual TLS."""
ARRIVED: Final = 3
"""Requests that reached the server."""
BYTES: Final = 4
REFUSED: Final = 5
TLS: Final = 6
"""Requests with TLS other than the mesh's."""
CLIENT_TLS: Final = 7
CLIENT_PLAINTEXT: Final = 8
"""Requests of a gateway by how its clients sent them."""
REJECTED: Final = 9
"""Requests with another 4xx status than those of ``REFUSED``, such as 404."""
REDIRECTED: Final = 10
HANGING: Final = 11
"""Open requests without a response, which are not yet part of ``REQUESTS``."""
RETRIES: Final = 12
OPEN: Final = 13
"""The open TCP connections, multiplied by their seconds."""
WAITING: Final = 14
"""The same for those whose client has waited for some seconds, and for hanging requests."""
FIRST_BUCKET: Final = 15
"""The first bucket of durations, or of waits for TCP. The others follow in the order of ``DURATION_BUCKETS``, and one
for longer durations. Negative counters are reasons (``reasons.py``)."""
DELAYED: Final = REASON_COUNTERS[ResponseFlag.DELAY_INJECTED]
GIVEN_UP: Final = REASON_COUNTERS[ResponseFlag.DOWNSTREAM_TERMINATION]
"""Requests whose client left before the response. They are part of ``REQUESTS``, but neither good nor errors."""
_PROTECTION: Final = (ARRIVED, SECURE, TLS, CLIENT_TLS, CLIENT_PLAINTEXT)
OUTCOME_COUNTERS: Final = {
    outcomes.GOOD: (REQUESTS,),
    outcomes.REDIRECTED: (REQUESTS, REDIRECTED),
    outcomes.REFUSED: (REQUESTS, REFUSED),
    outcomes.REJECTED: (REQUESTS, REJECTED),
    outcomes.FAILED: (REQUESTS, ERRORS),
    outcomes.HANGING: (HANGING,),
}
"""The counters in which a call with an outcome counts."""

Counters = dict[int, int]

SLOT: Final = 5
MINUTE: Final = 60
SLOTS: Final = 28
"""The number of stored slots: one minute, and the time of late reports."""
MINUTES: Final = 60
_STORED_MINUTES: Final = MINUTES + 3
"""An hour, the present minute, and the time of late reports."""
COMPARED_MINUTES: Final = 10
"""The shortest time in which the plaintext calls of both ends are compared. A longer one finds rarer strangers."""
MIN_REPORT_INTERVAL: Final = 5.0
MAX_REPORT_INTERVAL: Final = 60.0
MAX_REPORTS_PER_SECOND: Final = 100
"""The highest number of reports a second that a control plane should receive, unless they would become too rare."""
REPORT_DELAY: Final = 2.0
"""The longest delay of a report in seconds, for a busy proxy."""
RELAY_DELAY: Final = 1.0
"""The additional delay of a report that comes through another control plane."""

HOUR: Final = MINUTE * MINUTES
SLOTS_OF_HOUR: Final = HOUR // SLOT
_ALL_SLOTS: Final = (1 << SLOTS_OF_HOUR) - 1

UNKNOWN_CALLERS: Final = GraphNode("unknown", "unknown", "", "unknown")
"""All callers that prove no identity."""
NO_ROUTE: Final = GraphNode("nowhere", "no route", "", "outside")
"""The target of calls that match no route."""
UNKNOWN_HOSTS: Final = GraphNode("unknown-hosts", "unknown hosts", "", "outside")
"""The target of calls to hosts that the mesh does not know, if the proxy does not report the hosts."""
BLOCKED: Final = GraphNode("blocked", "blocked calls", "", "outside")
"""The same for calls that the proxy does not forward."""
PLAIN_NAMES: Final = {"": NO_ROUTE, PASSTHROUGH: UNKNOWN_HOSTS, BLACK_HOLE: BLOCKED}
"""Istio's cluster names for these calls, which proxies report as the service, with a node that operators understand."""
_SERVICE_HOST: Final = re.compile(r"[a-z0-9-]+\.(?P<namespace>[a-z0-9-]+)\.svc\.cluster\.local")


def counters_of(row: TrafficRow, seconds: float = 0.0) -> Counters:
    """Return the counters in a proxy's report about this number of seconds."""
    counters = {
        REQUESTS: row.requests,
        ERRORS: min(row.errors, row.requests),
        SECURE: row.requests if row.secure and row.way != LOST else 0,
        ARRIVED: 0 if row.way == LOST else row.requests,
        BYTES: row.bytes,
        REFUSED: min(row.refused, row.requests),
        TLS: min(row.tls, row.requests),
        CLIENT_TLS: row.client_tls,
        CLIENT_PLAINTEXT: row.client_plaintext,
        REJECTED: min(row.rejected, row.requests),
        REDIRECTED: min(row.redirected, row.requests),
    }
    if row.retries:
        counters[RETRIES] = row.retries
    if row.open or row.waiting:
        counters[OPEN] = round(row.open * seconds)
        counters[WAITING] = round(row.waiting * seconds)
    if row.way == HELD:
        counters[DELAYED] = row.requests
    for reason, count in row.reasons:
        # A newer proxy may have further reasons.
        if reason in REASON_COUNTERS:
            counters[REASON_COUNTERS[reason]] = count
    if GIVEN_UP in counters:
        # A proxy reports each request without a response as an error.
        counters[GIVEN_UP] = min(counters[GIVEN_UP], counters[ERRORS])
        counters[ERRORS] -= counters[GIVEN_UP]
    return _with_durations(counters, row)


def outcome_counters(row: OutcomeRow) -> Counters:
    """Return the counters of calls with one outcome."""
    return _with_durations(dict.fromkeys(OUTCOME_COUNTERS[row.outcome], row.count), row)


def good_calls(counters: Mapping[int, int]) -> int:
    """Return the number of calls with a good outcome."""
    others = sum(counters.get(each, 0) for each in (ERRORS, REFUSED, REJECTED, REDIRECTED, GIVEN_UP))
    return max(0, counters.get(REQUESTS, 0) - others)


def _with_durations(counters: Counters, row: TrafficRow | OutcomeRow) -> Counters:
    for bucket_bound, count in zip(row.times, row.counts, strict=True):
        bucket = FIRST_BUCKET + bisect_left(DURATION_BUCKETS, bucket_bound)
        counters[bucket] = counters.get(bucket, 0) + count
    return {counter: count for counter, count in counters.items() if count}


def add_counters(to: Counters, more: Mapping[int, int]) -> None:
    """Add counters to others."""
    for counter, count in more.items():
        to[counter] = to.get(counter, 0) + count


def slice_counters(counters: Mapping[int, int], begin: float, end: float) -> Counters:
    """Return the part of counters between two fractions of their time.

    The parts of the whole time add up to the whole.
    """
    if end - begin == 1:
        return dict(counters)
    return {
        counter: part
        for counter, count in counters.items()
        if (part := int(count * end + 0.5) - int(count * begin + 0.5))
    }


def pack_counters(counters: Mapping[int, int]) -> bytes:
    """Return the counters as bytes, which need a tenth of the memory of a mapping."""
    numbers = tuple(chain.from_iterable(counters.items()))
    try:
        return array("i", numbers).tobytes()
    except OverflowError:
        # Large numbers, such as gigabytes. An odd length marks this format.
        return array("q", (min(each, 2**63 - 1) for each in numbers)).tobytes() + b"\0"


def unpack_counters(packed: bytes) -> Counters:
    """Return the counters in a result of ``pack_counters``."""
    numbers = array("q", packed[:-1]) if len(packed) % 2 else array("i", packed)
    return dict(zip(numbers[::2], numbers[1::2], strict=True))


def mean_duration(counters: Mapping[int, int]) -> float:
    """Return the mean duration of requests in milliseconds, 0 if there was no request."""
    counts = {counter - FIRST_BUCKET: count for counter, count in counters.items() if counter >= FIRST_BUCKET}
    bounds = (0.0, *DURATION_BUCKETS, DURATION_BUCKETS[-1])
    total_ms = sum(count * (bounds[at] + bounds[at + 1]) / 2 for at, count in counts.items())
    return total_ms / sum(counts.values()) if counts else 0.0


def duration_quantile(counters: Mapping[int, int], share: float) -> float:
    """Return the milliseconds within which this fraction of the requests ended, 0 if there was no request."""
    buckets = sorted(counter for counter in counters if counter >= FIRST_BUCKET)
    wanted = share * sum(counters[bucket] for bucket in buckets)
    for bucket in buckets:
        count = counters[bucket]
        if count >= wanted:
            index = bucket - FIRST_BUCKET
            if index == len(DURATION_BUCKETS):
                return DURATION_BUCKETS[-1]
            low = DURATION_BUCKETS[index - 1] if index else 0.0
            # Assume an even distribution within the bucket.
            return low + (DURATION_BUCKETS[index] - low) * wanted / count
        wanted -= count
    return 0.0


def report_interval(nodes: int) -> int:
    """Return the seconds between two reports of a proxy, for this number of proxies."""
    return math.ceil(min(max(nodes / MAX_REPORTS_PER_SECOND, MIN_REPORT_INTERVAL), MAX_REPORT_INTERVAL))


def report_lateness(nodes: int, *, is_relayed: bool) -> float:
    """Return the seconds after which all proxies have reported a moment."""
    return report_interval(nodes) + REPORT_DELAY + (RELAY_DELAY if is_relayed else 0.0)


@attrs.frozen
class Window:
    """The time for which rates are shown."""

    minutes: range
    slots: range
    """The slots after these minutes."""
    seconds: float
    late: float = 0.0
    """The longest delay of a report."""
    whole: Window | None = None
    """For a minute that may be incomplete: the longer time of which it is a part."""

    def widened(self) -> Window:
        """Return the time in which another proxy may have counted the calls of this window."""
        if self.minutes:
            return Window(range(self.minutes.start - 1, self.minutes.stop + 1 + bool(self.slots)), range(0), 0.0)
        margin = math.ceil(self.late / SLOT)
        return Window(range(0), range(self.slots.start - margin, self.slots.stop + margin), 0.0)


def complete_window(now: float, seconds: float, late: float, started: float, first_call: float = math.inf) -> Window:
    """Return the last ``seconds`` for which all reports have arrived.

    Args:
        now: The time.
        seconds: The requested length. If it is more than a minute, the result may differ by half a minute.
        late: The longest delay of a report.
        started: When the control plane started. The slot or minute of this moment is the first one.
        first_call: See ``CallReports``. The first slot or minute then has calls from before the start.
    """
    end = int((now - late) // SLOT)
    last = end * SLOT // MINUTE
    wanted = round((seconds - end * SLOT % MINUTE) / MINUTE) if seconds > MINUTE else 0
    minutes = range(max(last - wanted, int(started // MINUTE)), last)
    if minutes:
        begin, slots = minutes.start * MINUTE, range(last * MINUTE // SLOT, end)
    else:
        slots = range(max(end - math.ceil(min(seconds, MINUTE) / SLOT), int(started // SLOT)), end)
        begin = slots.start * SLOT
    covered = end * SLOT - max(begin, min(started, first_call))
    return Window(minutes or range(0), slots, max(1.0, float(round(covered))), late)


def overlapping_intervals(begin: float, end: float, length: int) -> Iterator[tuple[int, float, float]]:
    """Yield the slots or minutes within a time: the number, and the fractions at which the time begins and ends."""
    whole = end - begin
    if whole <= 0:
        yield int(end // length), 0.0, 1.0
        return
    done = 0.0
    for number in range(int(begin // length), math.ceil(end / length)):
        end_fraction = min(1.0, ((number + 1) * length - begin) / whole)
        yield number, done, end_fraction
        done = end_fraction


@attrs.frozen
class GraphLimits:
    """Memory limits of the graph."""

    accounts: int = 10_000
    """The number of accounts. Most edges have two, so this allows about 5,000 edges. A constantly busy account needs 17
    KB. Accounts beyond the limit are left out; the log and ``/v1/graph`` show their number."""
    accounts_of_one: int = 2_000
    """The number of accounts from the proxies of one workload."""
    routes: int = 5_000
    """The number of routes with recent requests. A busy route needs 7 KB."""
    routes_of_one: int = 200
    """The number of such routes of one service or gateway. At this limit, its quieter routes are merged into one row,
    so their own rates may be too low. At the limit above, this happens to the service with the most routes."""


@attrs.frozen
class CallReportKey:
    """The key of an account. Workloads are IDs (``GraphNode.id``), "" for an unknown one."""

    way: str
    """``SERVER`` if the server reported the calls, else ``CLIENT``, ``HELD`` or ``LOST`` (``protocol/messages/graph.py``)."""
    source: str
    target: str
    service: str
    protocol: str
    version: str = ""
    """With ``service``, what the caller meant if the target is unknown."""

    @property
    def reporter(self) -> str:
        """The workload whose proxy reports the calls."""
        return self.target if self.way == SERVER else self.source


@attrs.define(eq=False)
class CounterSeries:
    """Counters by time interval, for the latest intervals."""

    length: int
    """The length of an interval in seconds."""
    max_intervals: int
    _packed: list[bytes] = attrs.field(factory=list, init=False)
    """A ring of the earlier intervals; empty until there is one."""
    _newest: int = attrs.field(default=-1, init=False)
    _present: Counters = attrs.field(factory=dict, init=False)
    """The counters of the latest interval, to which most new values are added."""

    def add(self, counters: Counters, begin: float, end: float) -> None:
        """Distribute counters over the intervals of their time."""
        oldest = int(end // self.length) - self.max_intervals
        for number, done, end_fraction in overlapping_intervals(begin, end, self.length):
            # A report may cover an hour, of which most slots would be removed again.
            if number < oldest:
                continue
            part = slice_counters(counters, done, end_fraction)
            if not part:
                continue
            if number > self._newest:
                self._begin_interval(number)
            if number == self._newest:
                add_counters(self._present, part)
            elif number > self._newest - self.max_intervals:
                add_counters(part, self.of(number))
                self._store(number, pack_counters(part))

    def _begin_interval(self, number: int) -> None:
        if self._present:
            self._store(self._newest, pack_counters(self._present))
            # These places of the ring still have older intervals.
            for reused in range(max(self._newest, number - self.max_intervals) + 1, number + 1):
                self._store(reused, b"")
        self._newest, self._present = number, {}

    def _store(self, number: int, packed: bytes) -> None:
        if not self._packed:
            self._packed = [b""] * self.max_intervals
        self._packed[number % self.max_intervals] = packed

    def _stored(self, number: int) -> bytes:
        if self._packed and self._newest - self.max_intervals < number < self._newest:
            return self._packed[number % self.max_intervals]
        return b""

    def of(self, number: int) -> Counters:
        """Return the counters of an interval."""
        if number == self._newest:
            return self._present
        packed = self._stored(number)
        return unpack_counters(packed) if packed else {}

    def __iter__(self) -> Iterator[int]:
        """Yield the intervals with traffic."""
        yield from filter(self._stored, range(self._newest - self.max_intervals + 1, self._newest))
        if self._present:
            yield self._newest


@attrs.define(eq=False)
class TrafficHistory:
    """Counters by minute for an hour, and by slot for the last two minutes."""

    minutes: CounterSeries = attrs.field(factory=lambda: CounterSeries(MINUTE, _STORED_MINUTES), init=False)
    slots: CounterSeries = attrs.field(factory=lambda: CounterSeries(SLOT, SLOTS), init=False)
    is_empty: bool = attrs.field(default=True, init=False)
    has_good_calls: bool = attrs.field(default=False, init=False)
    _good_slots: int = attrs.field(default=0, init=False)
    """One bit for each slot of the hour, set if it had good calls. The lowest bit is for ``_last_good_slot``."""
    _last_good_slot: int = attrs.field(default=0, init=False)

    def add(self, counters: Counters, begin: float, end: float) -> None:
        """Add the traffic between two moments."""
        self.is_empty = False
        if good_calls(counters):
            self.has_good_calls = True
            self._note_good_slots(int(begin // SLOT), int(end // SLOT))
        self.minutes.add(counters, begin, end)
        self.slots.add(counters, begin, end)

    def _note_good_slots(self, first: int, end: int) -> None:
        # The slot in which a report ends belongs to the next report.
        last = max(first, end - 1)
        newest = max(last, self._last_good_slot)
        added = ((1 << min(last - first + 1, SLOTS_OF_HOUR)) - 1) << min(newest - last, SLOTS_OF_HOUR)
        self._good_slots = (self.good_slots(newest) | added) & _ALL_SLOTS
        self._last_good_slot = newest

    @property
    def last_good(self) -> float:
        """The beginning of the last slot with good calls; 0 if there is none."""
        return float(self._last_good_slot * SLOT)

    def good_slots(self, last: int) -> int:
        """Return one bit for each slot with good calls. The lowest is for the slot ``last``, and for all later ones."""
        age = last - self._last_good_slot
        if age < 0:
            return self._good_slots >> -age | 1
        return self._good_slots << age if age < SLOTS_OF_HOUR else 0

    def within(self, window: Window) -> Counters:
        """Return the traffic within a window."""
        counters: Counters = {}
        for series, numbers in ((self.minutes, window.minutes), (self.slots, window.slots)):
            for number in numbers:
                add_counters(counters, series.of(number))
        return counters


@attrs.define(eq=False)
class Account:
    """The reports of one end of an edge."""

    key: CallReportKey
    protection: Counters = attrs.field(factory=dict)
    """The counters about TLS in the last report with calls."""
    last: float = 0.0
    """The time of the last report."""
    history: TrafficHistory = attrs.field(factory=TrafficHistory, init=False)
    has_plaintext: bool = attrs.field(default=False, init=False)
    """Whether any call was sent without mutual TLS."""
    has_retries: bool = attrs.field(default=False, init=False)

    def add(self, counters: Counters, begin: float, end: float) -> None:
        """Add the traffic between two moments."""
        self.last = end
        self.has_plaintext |= self._plaintext_share(counters) > 0
        self.has_retries |= RETRIES in counters
        self.history.add(counters, begin, end)

    def within(self, window: Window) -> Counters:
        """Return the traffic within a window."""
        return self.history.within(window)

    def split(self, window: Window) -> tuple[Counters, Counters]:
        """Return the traffic within a window with mutual TLS, and without it."""
        counters = self.within(window)
        share = self._plaintext_share(counters)
        secure, plaintext = slice_counters(counters, share, 1.0), slice_counters(counters, 0.0, share)
        if plaintext.pop(SECURE, 0):
            secure[SECURE] = counters[SECURE]
        return secure, plaintext

    def _plaintext_share(self, counters: Counters) -> float:
        # An open connection counts as a request only once.
        known = counters if ARRIVED in counters else self.protection
        return 1 - min(1.0, known.get(SECURE, 0) / known.get(ARRIVED, 1))


class Report(NamedTuple):
    """The report of a proxy, with the counters of its rows."""

    key: object
    reporter: GraphNode
    rows: list[tuple[TrafficRow, Counters]]
    begin: float
    now: float
    starts: Starts | None = None
    hanging: Sequence[OutcomeRow] = ()
    """Its hanging requests by route. ``rows`` has their sum."""


class CallReports:
    """The reports of all proxies within the last hour."""

    def __init__(self, limits: GraphLimits = GraphLimits()) -> None:
        self._limits = limits
        self._accounts: dict[CallReportKey, Account] = {}
        self._account_counts: Counter[str] = Counter()
        self.nodes: dict[str, GraphNode] = {}
        """The known workloads by ID."""
        self._reported_at: dict[object, float] = {}
        self._left_out: dict[CallReportKey, float] = {}
        self._due = 0.0
        self.first_call = math.inf
        """The earliest time with calls. It is before the start of the control plane if proxies have kept reports."""
        self.listeners: list[Callable[[Signals, float, object], None]] = []
        """They get each report with its time and its proxy."""
        self.readers: list[Callable[[Report], None]] = []
        """They get each report with its counters, which they must not change."""
        self.generation = 0
        """Changes when the graph gets other accounts or nodes."""

    def __len__(self) -> int:
        return len(self._accounts)

    @property
    def accounts(self) -> tuple[Account, ...]:
        return tuple(self._accounts.values())

    def add(self, key: object, reporter: GraphNode, signals: Signals, now: float) -> None:
        """Add a proxy's report.

        Args:
            key: The proxy.
            reporter: Its workload.
            signals: The report.
            now: Seconds since the epoch.
        """
        if now >= self._due:
            self._expire(now)
        if signals.seen or signals.starts is None:
            self._reported_at[key] = now
        self._add_reporter(reporter, signals)
        begin = now - min(signals.seconds, HOUR)
        if signals.seen:
            self.first_call = min(self.first_call, begin)
        rows = [(row, counters_of(row, now - begin)) for row in signals.seen]
        # The calls with other outcomes have ended, so ``seen`` has them. No server reports a hanging one.
        hanging = [each for each in signals.outcomes if _is_hanging_traffic(each)]
        for each in hanging:
            row = TrafficRow(LOST, "http", version=self._label_of(each.service, each.version), service=each.service)
            rows.append((row, {HANGING: each.count}))
        for row, counters in rows:
            self._add_calls(reporter.id, row, counters, begin, now)
        for reader in self.readers:
            reader(Report(key, reporter, rows, begin, now, signals.starts, hanging))
        for listener in self.listeners:
            listener(signals, now, key)

    def _add_reporter(self, reporter: GraphNode, signals: Signals) -> None:
        known = self.nodes.get(reporter.id)
        service = reporter.service if known is None else known.service
        # The callers' reports contain the service by which they call it.
        called = [row for row in signals.seen if row.way == SERVER and row.service]
        called_service = service
        if called and all(row.service != service for row in called):
            # A workload with several services keeps one of them for as long as that has calls.
            called_service = max(called, key=lambda row: row.requests).service
        if called_service and called_service != reporter.service:
            reporter = attrs.evolve(reporter, service=called_service)
        if reporter != known:
            self.nodes[reporter.id] = reporter
            self.generation += 1

    def _label_of(self, service: str, version: str) -> str:
        """A Rollout may name a version after its build. The graph knows only labels, so the service must do."""
        if not version:
            return ""
        labels = {node.version for node in self.nodes.values() if node.service == service}
        return version if version in labels or not labels else ""

    def count_reporting(self, keys: Iterable[object], moment: float) -> int:
        """Return how many of these proxies have reported since then."""
        return sum(1 for key in keys if self._reported_at.get(key, 0.0) >= moment)

    def left_out(self, now: float) -> int:
        """Return how many accounts did not fit within the last minute. Very large numbers are counted only in part."""
        return sum(1 for when in self._left_out.values() if when > now - MINUTE)

    def _add_calls(self, reporter: str, row: TrafficRow, counters: Counters, begin: float, now: float) -> None:
        other = f"{row.namespace}/{row.workload}" if row.workload else ""
        source, target = (other, reporter) if row.way == SERVER else (reporter, other)
        service, version = ("", "") if target else (row.service, row.version)
        call_key = CallReportKey(row.way, source, target, service, row.protocol, version)
        account = self._accounts.get(call_key)
        if account is None:
            if (
                len(self._accounts) >= self._limits.accounts
                or self._account_counts[reporter] >= self._limits.accounts_of_one
            ):
                if len(self._left_out) < self._limits.accounts:
                    self._left_out[call_key] = now
                return
            account = self._accounts[call_key] = Account(call_key)
            self._account_counts[reporter] += 1
            self.generation += 1
            self._add_peer(other, row)
        if row.requests:
            account.protection = {each: counters[each] for each in _PROTECTION if each in counters}
        elif row.secure and not account.last:
            # The connection is older than the control plane.
            account.protection = {ARRIVED: 1, SECURE: 1}
        account.add(counters, begin, now)

    def _add_peer(self, other: str, row: TrafficRow) -> None:
        """Store the facts about the other end. It may have no proxy that reports them itself."""
        if other and other not in self.nodes:
            other_is_server = row.way != SERVER
            kind, service = ("outside", row.service) if other_is_server else ("unknown", "")
            self.nodes[other] = GraphNode(other, row.workload, row.namespace, kind, service, row.version)

    def _expire(self, now: float) -> None:
        """Remove everything that is older than an hour."""
        self._due = now + MINUTE
        old = now - HOUR
        for call_key in [call_key for call_key, account in self._accounts.items() if account.last < old]:
            del self._accounts[call_key]
            self._account_counts[call_key.reporter] -= 1
            self.generation += 1
        self._account_counts = +self._account_counts
        self._reported_at = {key: when for key, when in self._reported_at.items() if when >= old}
        self._left_out = {call_key: when for call_key, when in self._left_out.items() if when > now - MINUTE}
        named = {name for call_key in self._accounts for name in (call_key.source, call_key.target)}
        self.nodes = {name: node for name, node in self.nodes.items() if name in named}


def _is_hanging_traffic(row: OutcomeRow) -> bool:
    return row.outcome == outcomes.HANGING and not row.route.endswith(outcomes.PROBED)


_EdgeKey = tuple[GraphNode, GraphNode, str]
"""The source, the target and the protocol."""
EdgeReports = Iterable[tuple[str, Counters]]
"""The reports about an edge, each with its direction."""


_UNMATCHED: Final = "unmatched"
"""The direction of calls that are not in the server's account of their edge."""


@attrs.define(eq=False)
class AnonymousCalls:
    """The calls whose callers a workload could not identify, and the plaintext calls that proxies have sent to it.

    A caller reports only the last attempt of a request, and the server each one. So what the callers have not reported
    are their retries, or calls of strangers.
    """

    received: Sequence[Account]
    sent: Sequence[Account]
    retrying: Sequence[Account]
    """The accounts with retries to any workload of its service, because a retry prefers another instance."""
    _strangers: dict[Window, bool] = attrs.field(factory=dict, init=False)
    _split: dict[Window, dict[str, Counters]] = attrs.field(factory=dict, init=False)

    def of(self, caller: str, window: Window) -> Counters:
        """Return the calls that a caller has not reported. ``caller``: its ID, or that of ``UNKNOWN_CALLERS``."""
        if window not in self._split:
            self._split[window] = self._by_caller(window)
        return self._split[window].get(caller, {})

    def _by_caller(self, window: Window) -> dict[str, Counters]:
        rest = self._unreported(window, window)
        retries = self._retries(window)
        whole = max(rest.get(REQUESTS, 0), retries.total(), 1)
        parts, done = {}, 0
        for caller, count in retries.items():
            parts[caller] = slice_counters(rest, done / whole, (done + count) / whole)
            done += count
        if rest and done < whole and self._has_strangers(window.whole or window):
            parts[UNKNOWN_CALLERS.id] = slice_counters(rest, done / whole, 1.0)
        return parts

    def _retries(self, window: Window) -> Counter[str]:
        retries: Counter[str] = Counter()
        for account in self.retrying:
            retries[account.key.source] += account.split(window)[1].get(RETRIES, 0)
        return +retries

    def _unreported(self, received_in: Window, sent_in: Window) -> Counters:
        rest: Counters = {}
        for account in self.received:
            add_counters(rest, account.within(received_in))
        for account in self.sent:
            add_counters(rest, {counter: -count for counter, count in account.split(sent_in)[1].items()})
        rest = {counter: count for counter, count in rest.items() if count > 0}
        # The two ends measure different durations and sizes, so these can remain without any call.
        return rest if REQUESTS in rest or OPEN in rest else {}

    def _has_strangers(self, window: Window) -> bool:
        if window not in self._strangers:
            self._strangers[window] = self._has_excess(window)
        return self._strangers[window]

    def _has_excess(self, window: Window) -> bool:
        """The two ends report at different moments, so only an excess over a longer time of the callers is proof."""
        end = window.slots.stop * SLOT if window.slots else window.minutes.stop * MINUTE
        seconds = max(window.seconds, COMPARED_MINUTES * MINUTE)
        received_in = complete_window(end, seconds, window.late, 0.0)
        sent_in = Window(range(received_in.minutes.start - 1, int((end + window.late) // MINUTE) + 2), range(0), 0.0)
        rest = self._unreported(received_in, sent_in)
        return rest.get(REQUESTS, 0) > self._retries(sent_in).total() or rest.get(OPEN, 0) > seconds / 2


@attrs.frozen(eq=False)
class ReportedGraphEdge:
    """An edge with its accounts."""

    source: GraphNode
    target: GraphNode
    protocol: str
    accounts: tuple[Account, ...]
    anonymous: AnonymousCalls | None = None
    """Those of the target, if proxies have called it without mutual TLS."""

    def within(self, window: Window) -> Counters:
        """Return the traffic within a window, with each call counted once."""
        return merge_edge_counters(self._reports(window), lambda: self._server_errors(window.widened()))

    def _server_errors(self, window: Window) -> int:
        return sum(each.within(window).get(ERRORS, 0) for each in self.accounts if each.key.way == SERVER)

    def _reports(self, window: Window) -> EdgeReports:
        if self.anonymous is not None:
            yield _UNMATCHED, self.anonymous.of(self.source.id, window)
        for account in self.accounts:
            if self.anonymous is not None and _is_sent_in_plaintext(account):
                yield from zip((account.key.way, _UNMATCHED), account.split(window), strict=True)
            elif self.anonymous is None or self.source is not UNKNOWN_CALLERS:
                yield account.key.way, account.within(window)


def _is_sent_in_plaintext(account: Account) -> bool:
    return account.has_plaintext and account.key.way in (CLIENT, HELD)


def merge_edge_counters(reports: EdgeReports, nearby_errors: Callable[[], int]) -> Counters:
    """Return the counters of an edge. ``nearby_errors`` counts the server's errors in and around their time."""
    ways: dict[str, Counters] = {}
    for way, counters in reports:
        add_counters(ways.setdefault(way, {}), counters)
    served = ways.pop(SERVER, {})
    caller_errors = sum(ways.get(way, {}).get(ERRORS, 0) for way in (CLIENT, HELD))
    if caller_errors <= served.get(ERRORS, 0):
        return _count_once(served, ways)
    by_caller = _count_once({}, ways)
    if caller_errors > nearby_errors():
        return by_caller
    counts = {counter: count for counter, count in by_caller.items() if counter < FIRST_BUCKET}
    return counts | {counter: count for counter, count in _count_once(served, ways).items() if counter >= FIRST_BUCKET}


def _count_once(served: Counters, ways: Mapping[str, Counters]) -> Counters:
    """Add the caller's reports of the calls that ``served`` lacks."""
    total = dict(served)
    if served and (held := ways.get(HELD)):
        # The server has counted these calls, too, but without the delay.
        total = slice_counters(served, 0.0, 1 - min(1.0, held.get(REQUESTS, 0) / max(served.get(REQUESTS, 0), 1)))
    for way, counters in ways.items():
        if way != CLIENT or not served:
            add_counters(total, counters)
    return total


def build_graph_edges(accounts: Iterable[Account], nodes: Mapping[str, GraphNode]) -> tuple[ReportedGraphEdge, ...]:
    """Return the edges of a graph.

    Args:
        accounts: The reports.
        nodes: All known workloads by ID.
    """
    accounts = tuple(accounts)
    find = _workload_finder(nodes)
    edges: dict[_EdgeKey, list[Account]] = {}
    called = {account.key.target for account in accounts if account.key.way != SERVER}
    clients = _tcp_callers(accounts)
    for account in accounts:
        key = account.key
        if key.way == SERVER and _is_reported_by_callers(key.source, clients.get((key.target, key.protocol), ())):
            continue
        source = nodes.get(key.source, UNKNOWN_CALLERS)
        target = nodes.get(key.target) or find(key.service, key.version)
        edges.setdefault((source, target, key.protocol), []).append(account)
        if source.kind == "gateway" and source.id not in called and key.way != SERVER:
            # Only the gateway itself reports its callers.
            edges.setdefault((UNKNOWN_CALLERS, source, key.protocol), []).append(account)
    anonymous = _anonymous_calls(edges)
    for (target, protocol), calls in anonymous.items():
        for account in calls.retrying:
            # All requests to a failing workload may have ended at another one.
            edges.setdefault((nodes[account.key.source], target, protocol), [])
    ordered = sorted(edges.items(), key=lambda each: (each[0][0].id, each[0][1].id, each[0][2]))
    return tuple(ReportedGraphEdge(*edge, tuple(members), anonymous.get(edge[1:])) for edge, members in ordered)


def _anonymous_calls(edges: Mapping[_EdgeKey, Sequence[Account]]) -> dict[tuple[GraphNode, str], AnonymousCalls]:
    """Return them by workload and protocol, if proxies may have sent some of them."""
    plaintext = [
        (target, protocol, account)
        for (source, target, protocol), accounts in edges.items()
        for account in accounts
        if _is_sent_in_plaintext(account) and source is not UNKNOWN_CALLERS
    ]
    sent = grouped(((target, protocol), account) for target, protocol, account in plaintext)
    retrying = grouped(
        ((service_of(target), protocol), account) for target, protocol, account in plaintext if account.has_retries
    )
    found = {}
    for (source, target, protocol), accounts in edges.items():
        if source is UNKNOWN_CALLERS and target.kind != "gateway":
            callers = (sent.get((target, protocol), ()), retrying.get((service_of(target), protocol), ()))
            if any(callers):
                found[target, protocol] = AnonymousCalls(accounts, *callers)
    return found


def service_of(node: GraphNode) -> str:
    """Return the name under which the calls of a workload count."""
    return node.service or node.id


def _tcp_callers(accounts: Iterable[Account]) -> Mapping[tuple[str, str], set[str]]:
    """Return the callers that report TCP connections to each workload."""
    callers: dict[tuple[str, str], set[str]] = {}
    for account in accounts:
        key = account.key
        if key.protocol == "tcp" and key.way != SERVER:
            callers.setdefault((key.target, key.protocol), set()).add(key.source)
    return callers


def _is_reported_by_callers(source: str, clients: Iterable[str]) -> bool:
    """Whether the callers themselves report these connections.

    A TCP server identifies its caller by the certificate. Workloads with the same identity therefore appear under the
    name of their service.
    """
    return bool(source) and source not in clients and any(each.startswith(f"{source}-") for each in clients)


def _workload_finder(nodes: Mapping[str, GraphNode]) -> Callable[[str, str], GraphNode]:
    """Return a function that finds the called workload if only the service is known, and perhaps the version."""
    serving = grouped((node.service, node) for node in nodes.values() if node.service)

    def find(service: str, version: str) -> GraphNode:
        workloads = serving.get(service, ())
        candidates = [node for node in workloads if version in ("", node.version)]
        if len(candidates) == 1:
            return candidates[0]
        if service in PLAIN_NAMES:
            return PLAIN_NAMES[service]
        # A service of the mesh remains one if all its instances are gone.
        host = _SERVICE_HOST.fullmatch(service)
        namespace = host["namespace"] if host else next((node.namespace for node in workloads), "")
        name = f"{service} ({version})" if version else service
        return GraphNode(name, name, namespace, "service" if workloads or host else "outside", service, version)

    return find
