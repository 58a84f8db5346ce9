"""Collects from Istio's metrics the calls since the last report, for the service graph of the control plane. Pure.

Reading the calls from existing metrics costs requests no additional time, and includes all workers. Metrics and
labels that a Telemetry resource disables are missing in the report.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from operator import sub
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
from meshd.request.exchange import namespace_of
from meshd.telemetry.metrics.labels import REQUEST_LABELS, TCP_LABELS, UNKNOWN
from meshd.telemetry.metrics.prometheus import OVERFLOW, Counter, Histogram, Labels, Registry
from meshd.telemetry.metrics.transport import (
    DOWNSTREAM_PLAINTEXT,
    DOWNSTREAM_TLS,
    TRANSPORT_LABELS,
    TRANSPORT_METRIC,
    UNSENT,
    UPSTREAM_TLS,
)

SERIES_PER_STEP: Final = 100
"""Number of series that are checked in one step."""
_DELAYED: Final = "DI"

_METRICS: Final = (
    ("istio_requests_total", REQUEST_LABELS, "requests"),
    ("istio_request_duration_milliseconds", REQUEST_LABELS, "times"),
    ("istio_request_bytes", REQUEST_LABELS, "bytes"),
    ("istio_response_bytes", REQUEST_LABELS, "bytes"),
    ("istio_tcp_connections_opened_total", TCP_LABELS, "requests"),
    ("istio_tcp_received_bytes_total", TCP_LABELS, "bytes"),
    ("istio_tcp_sent_bytes_total", TCP_LABELS, "bytes"),
    (TRANSPORT_METRIC, TRANSPORT_LABELS, "transports"),
)
"""The metrics with their usual labels, and the field of ``TrafficRow`` for each. With Telemetry resources, series have their
own labels."""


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

    def add(self, field: str, increase: Sequence[int], outcome: str, transport: str) -> None:
        if field == "transports":
            self.transports[transport, outcome] = self.transports.get((transport, outcome), 0) + increase[0]
        elif field == "times":
            self.times = [sum(both) for both in zip(self.times, increase, strict=True)]
        elif field == "bytes":
            self.bytes += increase[0]
        else:
            self.requests += increase[0]
            if outcome == FAILED:
                self.errors += increase[0]
            elif outcome == REFUSED:
                self.refused += increase[0]
            elif outcome == REJECTED:
                self.rejected += increase[0]
            elif outcome == REDIRECTED:
                self.redirected += increase[0]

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
        if unsent == self.requests:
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
        yield sent._row(key, transports)
        yield lost._row(lost_key)

    def _count(self, transport: str) -> int:
        return sum(count for (each, _), count in self.transports.items() if each == transport)

    def _row(self, key: CallKey, transports: tuple[int, int, int] = (0, 0, 0)) -> TrafficRow:
        """``transports``: the fields of the row about TLS."""
        times = tuple(bound for bound, count in zip(BOUNDS, self.times, strict=True) if count)
        counts = tuple(filter(None, self.times))
        numbers = (self.refused, *transports, self.rejected, self.redirected)
        return TrafficRow(*key, self.requests, self.errors, self.bytes, times, counts, *numbers)


class ServiceGraphReporter:
    """Creates the reports of a proxy for its control plane."""

    def __init__(self, registry: Callable[[], Registry]) -> None:
        """``registry``: returns the registry with all metrics."""
        self._registry = registry
        # A strong reference would keep a series from expiring.
        self._reported: WeakKeyDictionary[Counter | Histogram, tuple[int, ...]] = WeakKeyDictionary()

    def collect(self) -> Iterator[tuple[PendingReport, ...]]:
        """The new data: empty steps, between which other tasks can run, and then the whole report."""
        sums: dict[CallKey, _Sum] = {}
        families = {family.name: family for family in self._registry().families}
        children: dict[str, Mapping[Labels, Any]] = {
            name: dict(families[name].children) if name in families else {} for name, _, _ in _METRICS
        }
        # These are read in one step, because the unsent requests are subtracted from all requests.
        counted = {
            child: child.value
            for name, _, field in _METRICS
            if field in ("requests", "transports")
            for child in children[name].values()
        }
        for name, names, field in _METRICS:
            for number, (labels, child) in enumerate(children[name].items()):
                current = child.counts if field == "times" else (int(counted.get(child, _total(child))),)
                if current != self._reported.get(child, (0,) * len(current)):
                    self._add(sums, _known_labels(labels, names), field, child, current)
                if number % SERIES_PER_STEP == SERIES_PER_STEP - 1:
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
    ) -> None:
        key, outcome = _classify(labels)
        if field == "transports" and key not in sums:
            # A Telemetry resource has changed or disabled Istio's series about these calls.
            self._reported[child] = current
            return
        increase = tuple(map(sub, current, self._reported.get(child, (0,) * len(current))))
        total = sums.setdefault(key, _Sum())
        total.add(field, increase, outcome, labels.get("transport", ""))
        total.values[child] = current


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


def _number(label: str, default: int) -> int:
    """A Telemetry resource can remove a status, or replace it with its class, such as ``5xx``."""
    digits = label.lower().replace("x", "0")
    return int(digits) if digits.isdecimal() else default
