"""The recent requests of each route of a service or gateway, from the kinds of calls that proxies report. Pure.

A route is a method with a folded path (``telemetry/calls/paths.py``). The record of calls has these kinds, too, but it
counts by hour and keeps the durations of a whole week. So the same reports are also counted here, in the slots and
minutes of the service graph.

Only one proxy's report of a request is accepted (``is_credible`` in ``calls.py``). For a service with sidecars, this is
the server's, as in the graph. Its reports lack the requests that callers did not send, so these come from the graph,
which does not know their routes.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Mapping
from heapq import nlargest
from typing import Final

import attrs

from meshd.control.graph.builder import (
    ERRORS,
    FIRST_BUCKET,
    GIVEN_UP,
    HANGING,
    HOUR,
    OUTCOME_COUNTERS,
    REFUSED,
    REQUESTS,
    SLOT,
    SLOTS,
    Counters,
    GraphLimits,
    Report,
    ReportedGraphEdge,
    TrafficHistory,
    Window,
    add_counters,
)
from meshd.protocol.messages import outcomes
from meshd.protocol.messages.calls import ANY_PATH, CallKind, RecordedCalls
from meshd.protocol.messages.graph import DURATION_BUCKETS, LOST, upper_bound

MAX_ROWS: Final = 25
"""The number of the busiest routes, which have their own rows."""
MAX_WORST_ROWS: Final = 5
"""The same for the slowest routes, and for those with most errors. All others share one row."""
RETENTION: Final = SLOT * SLOTS
"""Seconds after the last call of a route. One that has worked or failed stays for an hour while there is room."""
_MIN_ROUTES_TO_MERGE: Final = 3
"""With fewer routes for each service, merging them frees too little."""
_MIN_COVERAGE: Final = 0.9
_MAX_MISSING: Final = 3

_SWITCHING_PROTOCOLS: Final = 101
_CLIENT_CLOSED: Final = 499

_BITS: Final = {upper_bound(1 << bits): bits for bits in reversed(range(24))}
"""Proxies count these durations by their number of bits in milliseconds, and report the next of the graph's bounds. From
two minutes on, a bound stands for several numbers, of which this has the lowest."""

Route = tuple[str, str, str]
"""The method, the host (only at a gateway) and the folded path."""
OTHER: Final[Route] = ("", "", "")
"""All routes beyond a limit."""
CONNECTIONS: Final[Route] = ("TCP", "", "")
"""The TCP connections. Guards need them, because only the server knows that it has denied one."""


@attrs.frozen
class RouteTraffic:
    """The requests of a route. The numbers mean the same as in ``GraphEdge``."""

    method: str
    host: str
    path: str
    rate: float
    errors: float
    refused: float
    p50_range_ms: tuple[int, ...]
    """The two bounds of the median, which are powers of two. Empty if there is no data."""
    p99_range_ms: tuple[int, ...]


@attrs.frozen
class RouteTable:
    """``routes`` in the response to ``GET /v1/graph?routes=HOST``."""

    rows: tuple[RouteTraffic, ...]
    """The busiest, the slowest and the most failing routes."""
    other: RouteTraffic | None = None
    """All other routes together."""
    undelivered: RouteTraffic | None = None
    """The requests that the proxy of a caller refused or could not send."""
    coverage: float = 1.0
    """The share of all requests that the rows have, if they clearly lack some."""
    lacks_errors: bool = False
    """Whether the rows clearly lack errors, although they have all requests."""


@attrs.define(eq=False)
class _RouteCounters:
    first: float
    last: float = 0.0
    requests: int = 0
    """The number since ``first``."""
    history: TrafficHistory = attrs.Factory(TrafficHistory)
    has_streams: bool = False
    has_failed: bool = False

    def rate(self, now: float) -> float:
        return self.requests / (max(0.0, now - self.first) + SLOT)

    def absorb(self, other: _RouteCounters) -> None:
        self.last = max(self.last, other.last)
        for own, added in ((self.history.slots, other.history.slots), (self.history.minutes, other.history.minutes)):
            for number in added:
                own.add(added.of(number), number * own.length, number * own.length)


class RouteReports:
    """The recent requests, by service or gateway, and by route."""

    def __init__(self, limits: GraphLimits = GraphLimits()) -> None:
        self._limits = limits
        self._targets: dict[str, dict[Route, _RouteCounters]] = {}
        self._size = 0
        self._due = 0.0

    def __len__(self) -> int:
        return self._size

    @property
    def targets(self) -> tuple[str, ...]:
        """The hosts of the services, and the IDs of the gateways."""
        return tuple(self._targets)

    def add(self, calls: RecordedCalls, now: float) -> None:
        """Add calls of one kind. They count for their own time, because proxies keep reports during an outage."""
        if now >= self._due:
            self._expire(now)
        kind, end = calls.kind, min(calls.last, now)
        if end <= now - HOUR:
            return
        counters = _counters_of(calls)
        found = self._find(kind.gateway or kind.service, _route_of(kind), now) if counters else None
        if found is not None:
            found.requests += calls.count
            found.last = max(found.last, end)
            found.has_streams |= calls.has_streams or kind.status == _SWITCHING_PROTOCOLS
            found.has_failed |= ERRORS in counters or GIVEN_UP in counters
            found.history.add(counters, end - min(max(0.0, calls.last - calls.first), HOUR), end)

    def add_hanging(self, report: Report) -> None:
        """Add the requests of known routes that a caller still waits for. No server reports them."""
        for row in report.hanging:
            method, _, path = row.route.partition(" ")
            found = [self._targets.get(row.service, {}).get((method, "", path))]
            if report.reporter.kind == "gateway":
                found.append(self._only_route(report.reporter.id, method, path))
            for counters in filter(None, found):
                counters.history.add({HANGING: row.count}, report.begin, report.now)

    def _only_route(self, gateway: str, method: str, path: str) -> _RouteCounters | None:
        """A gateway does not report the host of a hanging request, so only one host may have that route."""
        routes = self._targets.get(gateway, {})
        found = [counters for route, counters in routes.items() if (route[0], route[2]) == (method, path)]
        return found[0] if len(found) == 1 else None

    def streams(self, target: str) -> set[Route]:
        """Return the routes with WebSockets, event streams or gRPC streams. Their clients decide how long they last."""
        return {route for route, counters in self._targets.get(target, {}).items() if counters.has_streams}

    def within(self, target: str, window: Window) -> dict[Route, Counters]:
        """Return the traffic of each route of a service's host or a gateway's ID, within a window."""
        return {route: counters.history.within(window) for route, counters in self._targets.get(target, {}).items()}

    def histories(self, target: str) -> dict[Route, TrafficHistory]:
        """Return the named routes of a service's host or a gateway's ID, the busiest first."""
        routes = self._targets.get(target, {})
        named = sorted(routes.keys() - {OTHER, CONNECTIONS}, key=lambda route: (-routes[route].requests, route))
        return {route: routes[route].history for route in named}

    def _find(self, target: str, route: Route, now: float) -> _RouteCounters | None:
        routes = self._targets.get(target, {})
        if route in routes:
            return routes[route]
        # Any client can send random paths. They must not hide busy routes, or those of other services.
        if len(routes) >= self._limits.routes_of_one:
            self._merge_quieter_half(routes, now)
        elif self._size >= self._limits.routes >= _MIN_ROUTES_TO_MERGE * len(self._targets):
            self._merge_quieter_half(max(self._targets.values(), key=len), now)
        if route not in routes:
            if self._size >= self._limits.routes:
                return routes.get(OTHER)
            self._targets[target] = routes
            routes[route] = _RouteCounters(now)
            self._size += 1
        return routes[route]

    def _merge_quieter_half(self, routes: dict[Route, _RouteCounters], now: float) -> None:
        self._size -= len(routes)
        other = routes.pop(OTHER, None) or _RouteCounters(now)
        ordered = sorted(routes, key=lambda route: routes[route].rate(now), reverse=True)
        for route in ordered[(len(ordered) - 1) // 2 :]:
            other.absorb(routes.pop(route))
        routes[OTHER] = other
        self._size += len(routes)

    def _expire(self, now: float) -> None:
        self._due = now + RETENTION / 4
        has_room = self._size < self._limits.routes // 2
        oldest = now - (HOUR if has_room else RETENTION)
        recent = ((target, _recent_routes(routes, oldest, now)) for target, routes in self._targets.items())
        self._targets = {target: routes for target, routes in recent if routes}
        self._size = sum(map(len, self._targets.values()))


def _recent_routes(routes: Mapping[Route, _RouteCounters], oldest: float, now: float) -> dict[Route, _RouteCounters]:
    """Return the routes with calls after ``oldest``. The paths of a scanner are merged, so that they displace none."""
    kept = {route: counters for route, counters in routes.items() if counters.last > oldest}
    for route in kept.keys() - {OTHER}:
        counters = kept[route]
        if counters.last <= now - RETENTION and not (counters.history.has_good_calls or counters.has_failed):
            del kept[route]
            if route != CONNECTIONS:
                kept.setdefault(OTHER, _RouteCounters(now)).absorb(counters)
    return kept


def _route_of(kind: CallKind) -> Route:
    if not kind.method:
        return CONNECTIONS
    return OTHER if kind.path == ANY_PATH else (kind.method, kind.service if kind.gateway else "", kind.path)


def _counters_of(calls: RecordedCalls) -> Counters:
    """Return the counters of calls, with buckets by bits."""
    kind = calls.kind
    outcome = outcomes.request_outcome(kind.status) if kind.method else outcomes.GOOD
    if kind.refused and outcome == outcomes.GOOD:
        # A denied gRPC call has the status 200, and a denied connection has none.
        outcome = outcomes.REFUSED
    is_given_up = bool(kind.method) and kind.status in (0, _CLIENT_CLOSED) and not kind.refused
    counters = dict.fromkeys((REQUESTS, GIVEN_UP) if is_given_up else OUTCOME_COUNTERS[outcome], calls.count)
    for bucket_bound, count in zip(calls.times, calls.counts, strict=True):
        if bucket_bound in _BITS:
            add_counters(counters, {FIRST_BUCKET + _BITS[bucket_bound]: count})
    return {counter: count for counter, count in counters.items() if count}


def with_graph_buckets(counters: Counters) -> Counters:
    """Return the counters of a route with the buckets of the service graph, each at the middle of its range."""
    converted: Counters = {}
    for counter, count in counters.items():
        if counter >= FIRST_BUCKET:
            middle = 0.75 * (1 << (counter - FIRST_BUCKET))
            add_counters(converted, {FIRST_BUCKET + bisect_left(DURATION_BUCKETS, middle): count})
        else:
            converted[counter] = count
    return converted


def undelivered_requests(
    edges: Iterable[ReportedGraphEdge], service: str, window: Window, *, callers_report: bool
) -> Counters:
    """Return the requests to a service that callers did not send, and that no route has.

    Args:
        edges: The service graph.
        service: The host of the service.
        window: The time.
        callers_report: Whether the service has no sidecars, so that its routes come from those of its callers.
    """
    total: Counters = {}
    for edge in edges:
        has_routes = edge.source.kind == "sidecar" and (callers_report or edge.source.service == service)
        if edge.target.service == service and edge.protocol != "tcp" and not has_routes:
            for account in edge.accounts:
                if account.key.way == LOST:
                    add_counters(total, account.within(window))
    return {counter: total.get(counter, 0) for counter in (REQUESTS, ERRORS, REFUSED)}


def route_table(
    routes: Mapping[Route, Counters], undelivered: Counters, seconds: float, total: Counters | None = None
) -> RouteTable:
    """Return the rows for the traffic of some seconds, the busiest first. ``total``: the same requests in the graph."""
    used = (route for route, counters in routes.items() if route not in (OTHER, CONNECTIONS) and counters.get(REQUESTS))
    ordered = sorted(used, key=lambda route: (-routes[route][REQUESTS], route))
    # Among equal routes the busiest are chosen, which have a row anyway.
    slowest = nlargest(MAX_WORST_ROWS, ordered, key=lambda route: _quantile_range(routes[route], 0.99))
    failing = nlargest(MAX_WORST_ROWS, ordered, key=lambda route: routes[route].get(ERRORS, 0))
    named = {*ordered[:MAX_ROWS], *slowest, *failing}
    other: Counters = {}
    for route in {OTHER, *ordered} - named:
        add_counters(other, routes.get(route, {}))
    shown = dict(undelivered)
    for route in routes.keys() - {CONNECTIONS}:
        add_counters(shown, routes[route])
    coverage = _coverage(shown, total or {}, REQUESTS)
    return RouteTable(
        tuple(_traffic(route, routes[route], seconds) for route in ordered if route in named),
        _traffic(OTHER, other, seconds) if other.get(REQUESTS) else None,
        _traffic(OTHER, undelivered, seconds) if undelivered.get(REQUESTS) else None,
        coverage,
        lacks_errors=coverage == 1 and _coverage(shown, total or {}, ERRORS) < 1,
    )


def _coverage(shown: Counters, total: Counters, counter: int) -> float:
    """At the edges of the period, the routes and the graph may differ by a few requests."""
    part, whole = shown.get(counter, 0), total.get(counter, 0)
    is_lacking = part < _MIN_COVERAGE * whole and (whole - part > _MAX_MISSING or not shown.get(REQUESTS))
    return part / whole if is_lacking else 1.0


def _traffic(route: Route, counters: Counters, seconds: float) -> RouteTraffic:
    requests = counters[REQUESTS]
    errors, refused = (min(1.0, counters.get(counter, 0) / requests) for counter in (ERRORS, REFUSED))
    p50, p99 = (_quantile_range(counters, share) for share in (0.5, 0.99))
    return RouteTraffic(*route, requests / seconds, errors, refused, p50, p99)


def _quantile_range(counters: Counters, share: float) -> tuple[int, ...]:
    """Return the bounds of a quantile in milliseconds. A single number would claim a precision that it does not have."""
    buckets = sorted(counter for counter in counters if counter >= FIRST_BUCKET)
    wanted = share * sum(counters[bucket] for bucket in buckets)
    for bucket in buckets:
        wanted -= counters[bucket]
        if wanted <= 0:
            bits = bucket - FIRST_BUCKET
            highest = max(each for each in range(24) if upper_bound(1 << each) == upper_bound(1 << bits))
            return (1 << bits) // 2, 1 << highest
    return ()
