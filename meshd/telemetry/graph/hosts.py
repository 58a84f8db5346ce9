"""Finds the hosts of calls that belong to no service of the mesh, for the service graph. Pure.

Metrics have no label for such hosts, because an application may call any number of them. The request recorder has the
hosts of the last requests. If it does not have all requests of a report, the calls are divided in the same proportion.
Each outcome, reason and duration is divided by its own records, so that one bad host does not make the others look bad.

Only proxies with such calls load this module.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

import attrs

from meshd.protocol.messages import outcomes
from meshd.protocol.messages.graph import (
    BLOCKED_PREFIX,
    LOST,
    MAX_NAME_LENGTH,
    NO_ROUTE_PREFIX,
    NOT_SENT,
    SERVER,
    TrafficRow,
    upper_bound,
)
from meshd.protocol.messages.reasons import reason_of
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import BLACK_HOLE, BLOCK_ALL, EGRESS_POLICY_PREFIX, PASSTHROUGH
from meshd.protocol.snapshot.route import first_cluster
from meshd.request.exchange import ConnectionInfo, Exchange
from meshd.telemetry.graph.reporter import PendingReport
from meshd.telemetry.recorder.entry import Entry
from meshd.telemetry.recorder.observer import Recorder
from meshd.telemetry.tunnels import is_failed_tunnel, is_opened_tunnel
from meshd.text import mask_unprintable

NO_SERVICE: Final = frozenset({"", PASSTHROUGH, BLACK_HOLE})
MAX_HOSTS: Final = 20
"""Maximum number of hosts for one row of a report. The calls to all others stay together."""
_OUTCOME_FIELDS: Final = {
    outcomes.FAILED: "errors",
    outcomes.REFUSED: "refused",
    outcomes.REJECTED: "rejected",
    outcomes.REDIRECTED: "redirected",
}


def is_nameless(row: TrafficRow) -> bool:
    """Whether a row is about calls to an unknown service."""
    return row.way != SERVER and not row.workload and row.service in NO_SERVICE


class _Calls(NamedTuple):
    """Identifies the calls that one row of a report is about."""

    service: str
    """As in metrics."""
    is_tcp: bool
    is_lost: bool


@attrs.define(eq=False)
class RecordedHosts:
    """How often each host occurs among the calls of one row."""

    new: Counter[str] = attrs.Factory(Counter)
    earlier: Counter[str] = attrs.Factory(Counter)
    """The connections that an earlier report has counted."""
    open: Counter[str] = attrs.Factory(Counter)
    by_result: defaultdict[str | float, Counter[str]] = attrs.Factory(lambda: defaultdict(Counter))
    """By outcome, by reason, and by the bound of the duration."""

    def add(self, host: str, results: Iterable[str | float], *, is_new: bool) -> None:
        (self.new if is_new else self.earlier)[host] += 1
        for result in results:
            self.by_result[result][host] += 1


_Hosts = dict[_Calls, RecordedHosts]
_SENT_CONNECTIONS: Final = _Calls(PASSTHROUGH, is_tcp=True, is_lost=False)


@attrs.define(eq=False)
class UnknownHosts:
    """Adds hosts to the reports of one proxy."""

    _recorder: Recorder
    _running: Iterable[Exchange] = ()
    """The exchanges that have not ended. Metrics count a connection when it opens, and the recorder when it ends."""
    _last_entry_number: int = attrs.field(default=0, init=False)
    _open: dict[int, ConnectionInfo] = attrs.field(factory=dict, init=False)
    """The connections that were open at the last report, by ``id``. The values keep these numbers in use."""

    def name(self, reports: Sequence[PendingReport]) -> tuple[PendingReport, ...]:
        """Return the rows of a report, those about unknown services divided by host."""
        called: _Hosts = defaultdict(RecordedHosts)
        for entry in self._take_ended():
            service, host = destination_of(entry)
            is_tcp = not entry.method or is_failed_tunnel(entry.method, entry)
            is_lost = not entry.upstream_host or not NOT_SENT.isdisjoint(flag.value for flag in entry.flags)
            if host:
                results = (entry.ending,) if is_tcp and not is_lost else _results_of(entry)
                called[_Calls(service, is_tcp, is_lost)].add(
                    host, results, is_new=id(entry.connection) not in self._open
                )
        opened = [exchange.connection for exchange in self._running if _is_open_connection(exchange)]
        for connection in opened:
            if host := _connection_host(connection):
                called[_SENT_CONNECTIONS].add(host, (), is_new=id(connection) not in self._open)
                called[_SENT_CONNECTIONS].open[host] += 1
        self._open = {id(connection): connection for connection in opened}
        return tuple(part for each in reports for part in _divide_reports(each, called))

    def _take_ended(self) -> Iterator[Entry]:
        """The outbound calls that were recorded since the last report, if the metrics have counted them."""
        last_number = self._last_entry_number
        for record in self._recorder.newest_first():
            entry = Entry(*record)
            if entry.number <= last_number:
                break
            self._last_entry_number = max(self._last_entry_number, entry.number)
            is_counted = not (entry.is_marked or is_opened_tunnel(entry.method, entry))
            if entry.connection.direction is Direction.OUTBOUND and is_counted:
                yield entry


def _results_of(entry: Entry) -> tuple[str | float, ...]:
    flags = [flag.value for flag in entry.flags]
    outcome = outcomes.request_outcome(entry.status, entry.grpc_status, flags)
    reason = reason_of(entry.status, entry.grpc_status, flags)
    return outcome, reason, upper_bound((entry.ended - entry.started) * 1000.0)


def _is_open_connection(exchange: Exchange) -> bool:
    is_outbound = exchange.connection.direction is Direction.OUTBOUND
    return is_outbound and exchange.cluster == PASSTHROUGH and not exchange.request.method


def _divide_reports(reports: PendingReport, called: _Hosts) -> Iterator[PendingReport]:
    row, confirm = reports
    calls = _Calls(row.service, row.protocol == "tcp", row.way == LOST)
    hosts = called.get(calls)
    if hosts is None and not calls.is_tcp:
        # The record of a request does not always show whether the proxy has sent it.
        hosts = called.get(calls._replace(is_lost=not calls.is_lost))
    if hosts is None or not is_nameless(row):
        yield reports
        return
    for host, part in divide(row, hosts):
        yield attrs.evolve(part, service=host), confirm


def divide(row: TrafficRow, hosts: RecordedHosts) -> Iterator[tuple[str, TrafficRow]]:
    """Divide the calls of a row between hosts. The parts add up to the row."""
    everywhere = hosts.new + hosts.earlier
    named = {host for host, _ in everywhere.most_common(MAX_HOSTS)}

    def spread(count: int, weights: Counter[str] | None) -> Counter[str]:
        shares = Counter[str]()
        for host, part in _apportion(count, weights or hosts.new or everywhere):
            shares[host if host in named else row.service] += part
        return shares

    bad = {outcome: getattr(row, field) for outcome, field in _OUTCOME_FIELDS.items()}
    requests = spread(max(0, row.requests - sum(bad.values())), hosts.by_result.get(outcomes.GOOD))
    fields = {"bytes": spread(row.bytes, everywhere), "open": spread(row.open, hosts.open)}
    for outcome, field in _OUTCOME_FIELDS.items():
        fields[field] = spread(bad[outcome], hosts.by_result.get(outcome))
        requests += fields[field]
    fields |= {
        field: spread(getattr(row, field), requests) for field in ("tls", "client_tls", "client_plaintext", "retries")
    }
    fields["requests"] = requests
    reasons = {reason: spread(count, hosts.by_result.get(reason)) for reason, count in row.reasons}
    durations = [spread(count, hosts.by_result.get(bound)) for bound, count in zip(row.times, row.counts, strict=True)]
    fields["waiting"] = spread(row.waiting, hosts.open)
    if row.protocol == "tcp" and len(everywhere) > 1:
        # No record says which connection has waited, so the waits stay without a host.
        durations = [Counter({row.service: count}) for count in row.counts]
        fields["waiting"] = Counter({row.service: row.waiting})
    shares = (*fields.values(), *reasons.values(), *durations)
    for host in dict.fromkeys(host for share in shares for host, count in share.items() if count):
        numbers: dict[str, Any] = {field: share[host] for field, share in fields.items()}
        own_reasons = tuple((reason, share[host]) for reason, share in reasons.items() if share[host])
        yield host, attrs.evolve(row, reasons=own_reasons, counts=tuple(share[host] for share in durations), **numbers)


def _apportion(count: int, weights: Counter[str]) -> Iterator[tuple[str, int]]:
    """Divide a number into whole parts that add up to it."""
    total, weight_so_far, given = weights.total(), 0, 0
    for host, weight in weights.most_common():
        weight_so_far += weight
        part = int(count * weight_so_far / total + 0.5) - given
        given += part
        yield host, part


def destination_of(entry: Entry) -> tuple[str, str]:
    """Return the service name of a recorded call in metrics, and a name for the graph ("" if it has a service)."""
    cluster = entry.cluster or (BLACK_HOLE if entry.virtual_host == BLOCK_ALL else first_cluster(entry.route))
    if cluster.startswith("outbound|"):
        # Metrics know only clusters that exist. This one does not, or the service has its own name.
        return "", cluster.rpartition("|")[2] if not entry.upstream_host else ""
    host = _host(entry)
    if not host or cluster not in NO_SERVICE:
        return "", ""
    if cluster == BLACK_HOLE or (entry.route is not None and entry.route.name.startswith(EGRESS_POLICY_PREFIX)):
        return cluster, f"{BLOCKED_PREFIX}{host}"
    # A redirect succeeds without a cluster, and a tunnel needs no route.
    known = cluster == PASSTHROUGH or 0 < entry.status < 400 or is_failed_tunnel(entry.method, entry)
    return cluster, host if known else f"{NO_ROUTE_PREFIX}{host}"


def _host(entry: Entry) -> str:
    """The host of a call without its port."""
    text = entry.authority.decode("ascii", "replace").lower()
    if not text:
        return _connection_host(entry.connection)
    if not text.endswith("]"):
        text = text.rpartition(":")[0] or text
    return _printable(text)


def _connection_host(connection: ConnectionInfo) -> str:
    """The name that the client of a connection has used, or else its destination."""
    name = connection.tunnel_host or connection.server_name
    if not name and connection.captured:
        name = str(connection.local)
    return _printable(name)


def _printable(host: str) -> str:
    return mask_unprintable(host)[: MAX_NAME_LENGTH - len(NO_ROUTE_PREFIX)]
