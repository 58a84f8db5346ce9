"""Finds the hosts of calls that belong to no service of the mesh, for the service graph. Pure.

Metrics have no label for such hosts, because an application may call any number of them. The request recorder has the
hosts of the last requests. If it does not have all requests of a report, the calls are divided in the same proportion.

Only proxies with such calls load this module.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

import attrs

from meshd.protocol.messages.graph import MAX_NAME_LENGTH, SERVER, TrafficRow
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import BLACK_HOLE, BLOCK_ALL, PASSTHROUGH
from meshd.protocol.snapshot.route import first_cluster
from meshd.telemetry.graph.reporter import PendingReport
from meshd.telemetry.recorder.entry import Entry
from meshd.telemetry.recorder.observer import Recorder
from meshd.text import mask_unprintable

NO_SERVICE: Final = frozenset({"", PASSTHROUGH, BLACK_HOLE})
BLOCKED: Final = "blocked: "
NO_ROUTE: Final = "no route: "
MAX_HOSTS: Final = 20
"""Maximum number of hosts for one row of a report. The calls to all others stay together."""


def is_nameless(row: TrafficRow) -> bool:
    """Whether a row is about calls to an unknown service."""
    return row.way != SERVER and not row.workload and row.service in NO_SERVICE


@attrs.define(eq=False)
class UnknownHosts:
    """Adds hosts to the reports of one proxy."""

    _recorder: Recorder
    _last_entry_number: int = attrs.field(default=0, init=False)

    def name(self, reports: Sequence[PendingReport]) -> tuple[PendingReport, ...]:
        """Return the rows of a report, those about unknown services divided by host."""
        called: dict[tuple[str, bool], Counter[str]] = {}
        newest = self._last_entry_number
        for record in self._recorder.newest_first():
            entry = Entry(*record)
            if entry.number <= self._last_entry_number:
                break
            newest = max(newest, entry.number)
            if entry.connection.direction is Direction.OUTBOUND:
                label, host = destination_of(entry)
                if host:
                    called.setdefault((label, not entry.method), Counter())[host] += 1
        self._last_entry_number = newest
        return tuple(part for each in reports for part in _divide_reports(each, called))


def _divide_reports(reports: PendingReport, called: dict[tuple[str, bool], Counter[str]]) -> Iterator[PendingReport]:
    row, confirm = reports
    hosts = called.get((row.service, row.protocol == "tcp")) if is_nameless(row) else None
    if not hosts:
        yield reports
        return
    for host, part in divide(row, hosts):
        yield attrs.evolve(part, service=host), confirm


def divide(row: TrafficRow, hosts: Counter[str]) -> Iterator[tuple[str, TrafficRow]]:
    """Divide the calls of a row between hosts. The parts add up to the row."""
    busiest = hosts.most_common(MAX_HOSTS)
    total, before, begin = hosts.total(), 0, 0.0
    others = total - sum(count for _, count in busiest)
    for host, count in (*busiest, *(((row.service, others),) if others else ())):
        before += count
        # Only whole requests can be divided. The other numbers follow them. A connection may send bytes for days.
        end = int(row.requests * before / total + 0.5) / row.requests if row.requests else before / total
        if end > begin:
            yield (
                host,
                attrs.evolve(
                    row,
                    requests=_part(row.requests, begin, end),
                    errors=_part(row.errors, begin, end),
                    refused=_part(row.refused, begin, end),
                    rejected=_part(row.rejected, begin, end),
                    redirected=_part(row.redirected, begin, end),
                    bytes=_part(row.bytes, begin, end),
                    tls=_part(row.tls, begin, end),
                    client_tls=_part(row.client_tls, begin, end),
                    client_plaintext=_part(row.client_plaintext, begin, end),
                    counts=tuple(_part(each, begin, end) for each in row.counts),
                ),
            )
        begin = end


def _part(count: int, begin: float, end: float) -> int:
    return int(count * end + 0.5) - int(count * begin + 0.5)


def destination_of(entry: Entry) -> tuple[str, str]:
    """Return the service name of a recorded call in metrics, and a name for the graph ("" if it has a service)."""
    cluster = entry.cluster or (BLACK_HOLE if entry.virtual_host == BLOCK_ALL else first_cluster(entry.route))
    if cluster.startswith("outbound|"):
        # Metrics know only clusters that exist. This one does not, or the service has its own name.
        return "", cluster.rpartition("|")[2] if not entry.upstream_host else ""
    host = _host(entry)
    if not host or cluster not in NO_SERVICE:
        return "", ""
    if cluster == BLACK_HOLE:
        return cluster, f"{BLOCKED}{host}"
    # The tunnel of a CONNECT request succeeds without a cluster, and so does a redirect.
    known = cluster == PASSTHROUGH or 0 < entry.status < 400
    return cluster, host if known else f"{NO_ROUTE}{host}"


def _host(entry: Entry) -> str:
    """The host of a call without its port; for a connection, its server name or its destination."""
    connection = entry.connection
    text = entry.authority.decode("ascii", "replace").lower()
    if not text:
        text = connection.server_name or (str(connection.local) if connection.captured else "")
    elif not text.endswith("]"):
        text = text.rpartition(":")[0] or text
    return mask_unprintable(text)[: MAX_NAME_LENGTH - len(NO_ROUTE)]
