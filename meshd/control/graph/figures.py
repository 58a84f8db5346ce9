"""Computes the figures that commands and the console show: those of edges, workloads, services and minutes. Pure.

A figure about several edges comes from the sum of their counters, because percentiles cannot be combined.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

import attrs

from meshd.control.graph.builder import (
    ARRIVED,
    BYTES,
    CLIENT_PLAINTEXT,
    CLIENT_TLS,
    ERRORS,
    HOUR,
    MINUTE,
    MINUTES,
    OPEN,
    REFUSED,
    REQUESTS,
    SECURE,
    TLS,
    UNKNOWN_CALLERS,
    UNKNOWN_HOSTS,
    WAITING,
    Counters,
    ReportedGraphEdge,
    Window,
    add_counters,
    duration_quantile,
    mean_duration,
    service_of,
)
from meshd.grouping import grouped
from meshd.protocol.messages.graph import SERVER
from meshd.protocol.messages.operator import GraphEdge, GraphNode, Load, Minute

_TCP: Final = "tcp"


class Measured(NamedTuple):
    """An edge with its traffic in some time."""

    edge: ReportedGraphEdge
    counters: Counters

    @property
    def has_traffic(self) -> bool:
        return any(counter in self.counters for counter in (REQUESTS, BYTES, OPEN))


def measure(edge: ReportedGraphEdge, window: Window) -> Measured:
    """Return an edge with its traffic within a window."""
    return Measured(edge, edge.within(window))


class _Total(NamedTuple):
    """The traffic of several edges."""

    protocol: str
    calls: Counters
    """The requests and the failed connections. Without requests, all connections."""
    requests: Counters
    connections: Counters

    @classmethod
    def of(cls, parts: Sequence[Measured]) -> _Total:
        requests = _sum(part.counters for part in parts if part.edge.protocol != _TCP)
        connections = _sum(part.counters for part in parts if part.edge.protocol == _TCP)
        protocols = {part.edge.protocol for part in parts if part.has_traffic} or {part.edge.protocol for part in parts}
        if connections and REQUESTS not in requests:
            return cls(_TCP, connections, requests, connections)
        failed = dict.fromkeys((REQUESTS, ERRORS), connections[ERRORS]) if ERRORS in connections else None
        calls = _sum((requests, failed)) if failed else requests
        return cls(", ".join(sorted(protocols - {_TCP} or protocols)), calls, requests, connections)

    @property
    def size(self) -> int:
        """The number of calls."""
        return self.calls.get(REQUESTS, 0)

    @property
    def bytes(self) -> int:
        return self.requests.get(BYTES, 0) + self.connections.get(BYTES, 0)

    def share(self, counter: int) -> float:
        return min(1.0, self.calls.get(counter, 0) / self.size) if self.size else 0.0

    def average(self, counter: int, seconds: float) -> float:
        return round((self.requests.get(counter, 0) + self.connections.get(counter, 0)) / seconds, 1)

    @property
    def busy_ms(self) -> float:
        """The sum of the durations of all requests."""
        return self.requests.get(REQUESTS, 0) * mean_duration(self.requests)


def _sum(parts: Iterable[Counters]) -> Counters:
    """The result may be one of the parts, so it must not be changed."""
    first, *others = list(parts) or [{}]
    total = dict(first) if others else first
    for counters in others:
        add_counters(total, counters)
    return total


def _quantile(counters: Counters, share: float) -> float:
    return round(duration_quantile(counters, share), 3) if counters else 0.0


def _protection(parts: Sequence[Measured]) -> tuple[float, float] | None:
    """Return the shares of the calls with mutual TLS and with other TLS, None if there is no data."""
    sent = mutual = other = 0
    for edge, counters in parts:
        if edge.source is UNKNOWN_CALLERS and all(account.key.way != SERVER for account in edge.accounts):
            # The accounts are about the calls that a gateway made for its clients.
            sent += counters.get(CLIENT_TLS, 0) + counters.get(CLIENT_PLAINTEXT, 0)
            other += counters.get(CLIENT_TLS, 0)
        else:
            arrived = counters.get(ARRIVED, 0)
            secure = min(arrived, counters.get(SECURE, 0))
            sent += arrived
            mutual += secure
            other += min(arrived - secure, counters.get(TLS, 0))
    return (mutual / sent, other / sent) if sent else None


def _last_protection(parts: Sequence[Measured]) -> tuple[float, float] | None:
    """Return the same for the last calls: of a long-lived connection, or of a caller that reaches no server now."""
    return _protection([Measured(edge, _sum(each.protection for each in edge.accounts)) for edge, _ in parts])


def traffic(source: str, target: str, parts: Sequence[Measured], seconds: float) -> GraphEdge:
    """Return the figures of one or several edges."""
    total = _Total.of(parts)
    protection = _protection(parts) or _last_protection(parts)
    mutual_tls, tls = protection or (0.0, 0.0)
    return GraphEdge(
        source=source,
        target=target,
        protocol=total.protocol,
        rate=total.size / seconds,
        errors=total.share(ERRORS),
        p50_ms=_quantile(total.requests, 0.5),
        p90_ms=_quantile(total.requests, 0.9),
        p99_ms=_quantile(total.requests, 0.99),
        bytes_rate=total.bytes / seconds,
        mutual_tls=mutual_tls,
        mean_ms=round(mean_duration(total.requests), 3),
        refused=total.share(REFUSED),
        tls=tls,
        tls_unknown=protection is None,
        open_connections=total.average(OPEN, seconds),
        waiting_connections=total.average(WAITING, seconds),
        wait_p50_ms=_quantile(total.connections, 0.5),
        wait_p99_ms=_quantile(total.connections, 0.99),
    )


def edge_traffic(part: Measured, seconds: float) -> GraphEdge:
    """Return the figures of an edge between two workloads."""
    return traffic(part.edge.source.id, part.edge.target.id, (part,), seconds)


def service_calls(parts: Iterable[Measured], seconds: float) -> Iterator[GraphEdge]:
    """Yield the figures of the calls between each two services."""
    by_ends = grouped(((service_of(part.edge.source), service_of(part.edge.target)), part) for part in parts)
    return (traffic(*ends, own, seconds) for ends, own in by_ends.items())


def loads(parts: Sequence[Measured], seconds: float, *, by_service: bool = False) -> Iterator[Load]:
    """Yield the figures of each workload or service at the ends of these edges."""

    def name_of(node: GraphNode) -> str:
        return service_of(node) if by_service else node.id

    incoming = grouped((name_of(part.edge.target), part) for part in parts)
    outgoing = grouped((name_of(part.edge.source), part) for part in parts)
    for name in {**incoming, **outgoing}:
        received, sent = _Total.of(incoming.get(name, ())), _Total.of(outgoing.get(name, ()))
        requests = received.requests.get(REQUESTS, 0)
        yield Load(
            id=name,
            protocol=received.protocol,
            rate=received.size / seconds,
            errors=received.share(ERRORS),
            p50_ms=_quantile(received.requests, 0.5),
            p99_ms=_quantile(received.requests, 0.99),
            own_ms=round(max(0.0, received.busy_ms - sent.busy_ms) / requests, 3) if requests else 0.0,
            refused=received.share(REFUSED),
            has_tcp_calls=bool(requests and sent.connections),
            bytes_rate=received.bytes / seconds,
            open_connections=received.average(OPEN, seconds),
            waiting_connections=received.average(WAITING, seconds),
            wait_p50_ms=_quantile(received.connections, 0.5),
            wait_p99_ms=_quantile(received.connections, 0.99),
            sent_rate=sent.size / seconds,
        )


def request_counters(parts: Sequence[Measured]) -> Counters:
    """Return the sum of the requests of some edges, without their TCP connections."""
    return _Total.of(parts).requests


def had_traffic(edge: ReportedGraphEdge, hour: Window) -> bool:
    """Whether an edge had calls within the last hour. Most edges exist only then."""
    if edge.anonymous is not None and (edge.source is UNKNOWN_CALLERS or not edge.accounts):
        return measure(edge, hour).has_traffic
    # The waits for several unknown hosts have an edge without any calls.
    return edge.target != UNKNOWN_HOSTS or _last_protection((Measured(edge, {}),)) is not None


def minutes_of(edges: Sequence[ReportedGraphEdge], now: float, hour: Window) -> Iterator[Minute]:
    """Yield the traffic of one or several edges for each minute of the last hour with traffic."""
    present = int(now // MINUTE)
    accounts = [account for edge in edges for account in edge.accounts]
    accounts += [account for edge in edges if edge.anonymous for account in edge.anonymous.received]
    numbers = {number for account in accounts for number in account.history.minutes if number > present - MINUTES}
    for number in sorted(numbers):
        window = Window(range(number, number + 1), range(0), MINUTE, whole=hour)
        total = _Total.of([measure(edge, window) for edge in edges])
        if total.calls:
            yield Minute(
                at=number * MINUTE,
                requests=total.size,
                errors=total.calls.get(ERRORS, 0),
                p50_ms=_quantile(total.requests, 0.5),
                p99_ms=_quantile(total.requests, 0.99),
                bytes=total.bytes,
                refused=total.calls.get(REFUSED, 0),
            )


@attrs.frozen
class LastHour:
    """``hour`` in the response to ``GET /v1/graph?services=1&routes=HOST``: the minutes, and their sums."""

    minutes: tuple[Minute, ...]
    requests: int
    errors: int
    refused: int
    error_share: float
    seconds: int
    """The time that they cover. It is less than an hour after a start of the control plane."""

    @classmethod
    def of(cls, minutes: Sequence[Minute], seconds: float = HOUR) -> LastHour:
        """Add up minutes."""
        requests, errors = sum(each.requests for each in minutes), sum(each.errors for each in minutes)
        refused = sum(each.refused for each in minutes)
        return cls(tuple(minutes), requests, errors, refused, errors / requests if requests else 0.0, round(seconds))
