"""Collects from Istio's metrics the calls since the last report, for the service graph of the control plane. Pure.

Reading the calls from existing metrics costs requests no additional time, and includes all workers. Metrics and
labels that a Telemetry resource disables are missing in the report.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from operator import itemgetter, sub
from typing import Any, Final
from weakref import WeakKeyDictionary

import attrs

from meshd.protocol.messages.graph import (
    BOUNDS,
    CLIENT,
    DURATION_BUCKETS,
    HELD,
    LOST,
    MAX_NAME_LENGTH,
    MAX_REASONS,
    NOT_SENT,
    SERVER,
    TrafficRow,
)
from meshd.protocol.messages.outcomes import (
    FAILED,
    GOOD,
    NO_GRPC_STATUS,
    REDIRECTED,
    REFUSED,
    REJECTED,
    request_outcome,
)
from meshd.protocol.messages.reasons import DENIALS, PROXY_PREFIX, reason_of
from meshd.request.exchange import namespace_of
from meshd.telemetry.metrics.labels import REQUEST_LABELS, TCP_LABELS, UNKNOWN
from meshd.telemetry.metrics.prometheus import OVERFLOW, Counter, Histogram, Labels, Registry
from meshd.telemetry.metrics.replies import REPLIES_METRIC, REPLY_LABELS, RETRIES_METRIC
from meshd.telemetry.metrics.transport import (
    DOWNSTREAM_PLAINTEXT,
    DOWNSTREAM_TLS,
    TRANSPORT_LABELS,
    TRANSPORT_METRIC,
    UNSENT,
    UPSTREAM_TLS,
)
from meshd.telemetry.metrics.waits import END_LABELS, ENDS_METRIC, WAIT_METRIC, WAITING_METRIC

SERIES_PER_STEP: Final = 100
"""Number of series that are checked in one step."""
_DELAYED: Final = "DI"

_OPENED: Final = "istio_tcp_connections_opened_total"
_CLOSED: Final = "istio_tcp_connections_closed_total"
_METRICS: Final = (
    ("istio_requests_total", REQUEST_LABELS, "requests"),
    ("istio_request_duration_milliseconds", REQUEST_LABELS, "times"),
    ("istio_request_bytes", REQUEST_LABELS, "bytes"),
    ("istio_response_bytes", REQUEST_LABELS, "bytes"),
    (_OPENED, TCP_LABELS, "requests"),
    ("istio_tcp_received_bytes_total", TCP_LABELS, "bytes"),
    ("istio_tcp_sent_bytes_total", TCP_LABELS, "bytes"),
    (TRANSPORT_METRIC, TRANSPORT_LABELS, "transports"),
    (RETRIES_METRIC, REQUEST_LABELS, "retries"),
    (REPLIES_METRIC, REPLY_LABELS, "replies"),
    (WAIT_METRIC, TCP_LABELS, "times"),
    (ENDS_METRIC, END_LABELS, "ends"),
)
"""The metrics with their usual labels, and the field of ``TrafficRow`` for each. With Telemetry resources, series have their
own labels."""
_OWN_METRICS: Final = frozenset((TRANSPORT_METRIC, RETRIES_METRIC, REPLIES_METRIC, WAIT_METRIC))
"""They only add to the rows of Istio's metrics."""

Reported = dict[Counter | Histogram, tuple[int, ...]]
"""The values of series at the time of a report."""
CallKey = tuple[str, str, str, str, str, str, bool]
"""The first fields of ``TrafficRow``."""
PendingReport = tuple[TrafficRow, Callable[[], None]]
"""A report, and the function to call when the control plane has received it."""


@attrs.define
class _Sum:
    """The sum of all series about the same calls."""

    requests: int = 0
    errors: int = 0
    refused: int = 0
    bytes: int = 0
    times: list[int] = attrs.field(factory=lambda: [0] * (len(DURATION_BUCKETS) + 1))
    transports: dict[tuple[str, str], int] = attrs.field(factory=dict)
    """The requests by the label ``transport`` and the outcome."""
    values: Reported = attrs.field(factory=dict)
    rejected: int = 0
    redirected: int = 0
    reasons: dict[str, int] = attrs.field(factory=dict)
    retries: int = 0
    open: int = 0
    waiting: int = 0

    def add(self, field: str, increase: Sequence[int], outcome: str, labels: Mapping[str, str]) -> None:
        if field == "transports":
            transport = labels.get("transport", "")
            self.transports[transport, outcome] = self.transports.get((transport, outcome), 0) + increase[0]
        elif field == "times":
            self.times = [sum(both) for both in zip(self.times, increase, strict=True)]
        elif field == "bytes":
            self.bytes += increase[0]
        elif field == "retries":
            self.retries += increase[0]
        elif field == "ends":
            self._add_reason(labels.get("reason", ""), increase[0])
        elif field == "requests":
            self._add_requests(increase[0], outcome, labels)
        elif outcome != GOOD:
            self._add_replies(increase[0], labels)

    def _add_requests(self, count: int, outcome: str, labels: Mapping[str, str]) -> None:
        self.requests += count
        if outcome == GOOD:
            return
        self._add_reason(_reason(labels), count)
        if outcome == FAILED:
            self.errors += count
        elif outcome == REFUSED:
            self.refused += count
        elif outcome == REJECTED:
            self.rejected += count
        elif outcome == REDIRECTED:
            self.redirected += count

    def _add_replies(self, count: int, labels: Mapping[str, str]) -> None:
        """These requests are already counted with their status, as if the server had sent it."""
        self._add_reason(_reason(labels), -count)
        reason = labels.get("reason", "")
        if reason not in DENIALS:
            reason = PROXY_PREFIX + labels.get("response_code", "")
        self._add_reason(reason, count)

    def _add_reason(self, reason: str, count: int) -> None:
        self.reasons[reason] = self.reasons.get(reason, 0) + count

    def to_rows(self, key: CallKey) -> Iterator[TrafficRow]:
        """Yield the row of these calls, and a row ``LOST`` for those that the proxy did not send."""
        way, unsent = key[0], min(self._count(UNSENT), self.requests)
        if way == SERVER:
            transports = (self._count(DOWNSTREAM_TLS), 0, 0)
        else:
            transports = (self._count(UPSTREAM_TLS), self._count(DOWNSTREAM_TLS), self._count(DOWNSTREAM_PLAINTEXT))
        if way == LOST or not unsent:
            yield self._row(key, transports)
            return
        lost_key = (LOST, *key[1:])
        # Without this, a client that leaves during an injected delay looks like one whose server hangs.
        delayed = {_DELAYED: unsent} if way == HELD else {}
        if unsent == self.requests:
            self.reasons |= delayed
            yield self._row(lost_key, transports)
            return
        # Histograms do not show which requests were sent.
        times = [round(count * unsent / self.requests) for count in self.times]
        errors, refused = (self.transports.get((UNSENT, outcome), 0) for outcome in (FAILED, REFUSED))
        lost = _Sum(unsent, min(errors, self.errors), min(refused, self.refused), 0, times)
        sent = _Sum(self.requests - unsent, self.errors - lost.errors, self.refused - lost.refused, self.bytes)
        sent.times, sent.rejected = list(map(sub, self.times, times)), self.rejected
        lost.redirected = min(self.transports.get((UNSENT, REDIRECTED), 0), self.redirected)
        sent.redirected = self.redirected - lost.redirected
        sent.retries, sent.open, sent.waiting = self.retries, self.open, self.waiting
        for reason, count in self.reasons.items():
            is_own_reply = reason in DENIALS or reason.startswith(PROXY_PREFIX)
            (lost if is_own_reply else sent).reasons[reason] = count
        lost.reasons |= delayed
        yield sent._row(key, transports)
        yield lost._row(lost_key)

    def _count(self, transport: str) -> int:
        return sum(count for (each, _), count in self.transports.items() if each == transport)

    def _row(self, key: CallKey, transports: tuple[int, int, int] = (0, 0, 0)) -> TrafficRow:
        """``transports``: the fields of the row about TLS."""
        times = tuple(bound for bound, count in zip(BOUNDS, self.times, strict=True) if count)
        counts = tuple(filter(None, self.times))
        numbers = (self.refused, *transports, self.rejected, self.redirected)
        frequent = sorted(self.reasons.items(), key=itemgetter(1), reverse=True)[:MAX_REASONS]
        return TrafficRow(
            *key,
            self.requests,
            self.errors,
            self.bytes,
            times,
            counts,
            *numbers,
            reasons=tuple((reason, count) for reason, count in frequent if count > 0),
            retries=self.retries,
            open=self.open,
            waiting=self.waiting,
        )


class ServiceGraphReporter:
    """Creates the reports of a proxy for its control plane."""

    def __init__(self, registry: Registry) -> None:
        self._registry = registry
        # A strong reference would keep a series from expiring.
        self._reported: WeakKeyDictionary[Counter | Histogram, tuple[int, ...]] = WeakKeyDictionary()

    def collect(self) -> Iterator[tuple[PendingReport, ...]]:
        """The new data: empty steps, between which other tasks can run, and then the whole report."""
        sums: dict[CallKey, _Sum] = {}
        families = {family.name: family for family in self._registry.families}
        children: dict[str, Mapping[Labels, Any]] = {
            name: dict(families[name].children) if name in families else {} for name, _, _ in _METRICS
        }
        levels = list(_connection_levels(families))
        # These are read in one step, because the unsent requests are subtracted from all requests.
        counted = {
            child: child.value
            for name, _, field in _METRICS
            if field in ("requests", "transports", "replies")
            for child in children[name].values()
        }
        for name, names, field in _METRICS:
            for number, (labels, child) in enumerate(children[name].items()):
                current = child.counts if field == "times" else (int(counted.get(child, _total(child))),)
                if current != self._reported.get(child, (0,) * len(current)):
                    known = _known_labels(labels, names)
                    self._add(sums, known, field, child, current, adds_row=name not in _OWN_METRICS)
                if number % SERIES_PER_STEP == SERIES_PER_STEP - 1:
                    yield ()
        for number, (labels, open_count, waiting) in enumerate(levels, 1):
            key, _ = _classify(_known_labels(labels, TCP_LABELS))
            total = sums.setdefault(key, _Sum())
            total.open += open_count
            total.waiting += waiting
            if number % SERIES_PER_STEP == 0:
                yield ()
        yield tuple(
            (row, partial(self._reported.update, total.values))
            for key, total in sums.items()
            for row in total.to_rows(key)
        )

    def _add(
        self,
        sums: dict[CallKey, _Sum],
        labels: Mapping[str, str],
        field: str,
        child: Counter | Histogram,
        current: tuple[int, ...],
        *,
        adds_row: bool,
    ) -> None:
        key, outcome = _classify(labels)
        if not adds_row and key not in sums:
            # A Telemetry resource has changed or disabled Istio's series about these calls.
            self._reported[child] = current
            return
        increase = tuple(map(sub, current, self._reported.get(child, (0,) * len(current))))
        total = sums.setdefault(key, _Sum())
        total.add(field, increase, outcome, labels)
        total.values[child] = current


def _connection_levels(families: Mapping[str, Any]) -> Iterator[tuple[Labels, int, int]]:
    """Yield the labels of the open TCP connections, their number, and how many of them wait."""
    if _OPENED not in families or _CLOSED not in families:
        return
    closed = families[_CLOSED].children
    waiting = families[WAITING_METRIC].children if WAITING_METRIC in families else {}
    for labels, opened in families[_OPENED].children.items():
        # A Telemetry resource can disable or change one of the two.
        if labels in closed and opened.value > closed[labels].value:
            waiting_count = waiting[labels].value if labels in waiting else 0
            yield labels, int(opened.value - closed[labels].value), int(waiting_count)


def _total(child: Counter | Histogram) -> float:
    return child.total if isinstance(child, Histogram) else child.value


def _known_labels(labels: Labels, names: tuple[str, ...]) -> Mapping[str, str]:
    # Series with labels of a Telemetry resource contain their names.
    pairs: Iterable[Any] = zip(names, labels, strict=True) if labels and isinstance(labels[0], str) else labels
    return {name: value[:MAX_NAME_LENGTH] for name, value in pairs if value not in (UNKNOWN, OVERFLOW)}


def _classify(labels: Mapping[str, str]) -> tuple[CallKey, str]:
    """The calls of a series, and their outcome."""
    get = labels.get
    protocol, flags = get("request_protocol", "http"), get("response_flags", "-").split(",")
    inbound = get("reporter") == "destination"
    end = "source" if inbound else "destination"
    workload, namespace = get(f"{end}_workload", ""), get(f"{end}_workload_namespace", "")
    principal = get(f"{end}_principal", "")
    if inbound and not workload and principal:
        # The caller has an identity, but no proxy that sends metadata.
        workload, namespace = principal.rpartition("/")[2], namespace_of(principal.removeprefix("spiffe://"))
    service = get("destination_service") or get("destination_service_name", "")
    secure = get("connection_security_policy") == "mutual_tls" if inbound else bool(principal)
    way = SERVER if inbound else CLIENT
    if not inbound and not NOT_SENT.isdisjoint(flags):
        way = LOST
    elif not inbound and _DELAYED in flags:
        way = HELD
    return (way, protocol, workload, namespace, get(f"{end}_version", ""), service, secure), _outcome(labels, flags)


def _outcome(labels: Mapping[str, str], flags: list[str]) -> str:
    if labels.get("request_protocol") == "tcp":
        # Metrics count a connection when it opens, so they do not know whether the server responds.
        return FAILED if flags != ["-"] else GOOD
    status = _number(labels.get("response_code", ""), 200)
    return request_outcome(status, _number(labels.get("grpc_response_status", ""), NO_GRPC_STATUS), flags)


def _reason(labels: Mapping[str, str]) -> str:
    status = _number(labels.get("response_code", ""), 0)
    grpc_status = _number(labels.get("grpc_response_status", ""), NO_GRPC_STATUS)
    return reason_of(status, grpc_status, labels.get("response_flags", "-").split(","))


def _number(label: str, default: int) -> int:
    """A Telemetry resource can remove a status, or replace it with its class, such as ``5xx``."""
    digits = label.lower().replace("x", "0")
    return int(digits) if digits.isdecimal() else default
