"""Counts what metrics cannot tell about the calls that a proxy sends: routes, retried attempts, and open calls. Pure.

While a service has a release, its calls are counted by version, route and outcome. Of all other calls, only the
hanging ones are counted, so each costs one search in a dictionary.

meshd's own probes count only in a release, and on routes of their own.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from functools import partial
from typing import Final, NamedTuple

import attrs

from meshd.caches import put_or_reset
from meshd.errors import ResponseFlag
from meshd.protocol.messages.calls import ANY_PATH, CallKind, RecordedCalls
from meshd.protocol.messages.graph import MAX_NAME_LENGTH, upper_bound
from meshd.protocol.messages.outcomes import (
    FAILED,
    GOOD,
    HANG_TIME,
    HANGING,
    NO_GRPC_STATUS,
    ONE_VISITOR,
    PROBED,
    REDIRECTED,
    REFUSED,
    REJECTED,
    STILL_HANGING,
    connection_outcome,
    request_outcome,
)
from meshd.protocol.snapshot.cluster import Peer
from meshd.protocol.snapshot.names import EITHER_VERSION, without_rollout
from meshd.protocol.snapshot.route import Forward
from meshd.request.exchange import REASON_HEADER, Exchange, is_probe
from meshd.request.tries import DroppedWebSocket, FirstFailure, MovedSession
from meshd.telemetry.calls.paths import fold_path
from meshd.telemetry.calls.service import called_service
from meshd.telemetry.calls.visitors import Visit, Visitors
from meshd.telemetry.observers import ObserverContext, Reader

MAX_ROWS: Final = 500
"""The rows between two reports from which further routes count as one."""
MAX_CACHED: Final = 2_000
"""The remembered routes of paths, and as many clusters."""
MAX_IDLE_REPORTS: Final = 60
"""The reports without a call of a release after which its visitors are forgotten: five minutes."""
_BROWSER_HEADERS: Final = frozenset(("cookie", "referer"))
_SWITCHING_PROTOCOLS: Final = 101
_CLIENT_CLOSED: Final = 499
_NO_DURATION: Final = 0.0


class Destination(NamedTuple):
    """What the name of a cluster says about its calls."""

    service: str = ""
    port: int = 0
    is_released: bool = False
    """Whether a Rollout divides these calls between two versions."""
    version: str = ""
    """The version of a Rollout's subset."""
    is_hashed: bool = False


class Destinations(dict[str, Destination]):
    """The destinations of one configuration by cluster."""

    def __init__(self, context: ObserverContext) -> None:
        self._clusters = {each.name: each for each in context.clusters if each.version}
        self._packed = context.packed

    def __missing__(self, cluster: str) -> Destination:
        return put_or_reset(self, cluster, self._describe(cluster), MAX_CACHED)

    def _describe(self, cluster: str) -> Destination:
        called = called_service(cluster)
        if called is None:
            return Destination()
        service, port = called
        found = self._clusters.get(cluster)
        if found is None and self._packed is not None:
            found = self._packed.cluster(cluster)
        if found is not None and found.version == EITHER_VERSION:
            return Destination(found.service, port, is_released=True, is_hashed=found.hashing is not None)
        if without_rollout(cluster) != cluster:
            return Destination(service, port, is_released=True, version=found.version if found else "")
        return Destination(service, port)


class _Row(NamedTuple):
    service: str
    version: str
    route: str
    outcome: str


@attrs.define
class _Silence:
    """The calls to a route that were given up since its last response."""

    since: float
    calls: int = 0
    """Those that have not yet counted as hanging."""


class OutcomeCounter:
    """The outcomes since the last report."""

    def __init__(self) -> None:
        self._rows: dict[_Row, Counter[float]] = {}
        """The calls by the bound of their duration."""
        self._given_up: Counter[_Row] = Counter()
        """Those of them that have only a duration."""
        self._unanswered: dict[_Row, _Silence] = {}
        """The routes of versions whose last calls were given up."""
        self._routes: dict[tuple[bytes, bytes], str] = {}
        self._open: dict[Exchange, str] = {}
        """The outcomes with which open calls are already counted."""
        self._visitors: dict[str, Visitors] = {}
        """Only for services with visitors who stay with a version."""
        self._idle_reports: dict[str, int] = {}
        self._probed: dict[tuple[str, str], str] = {}
        """For a service and a route of probes, the version that has last served one."""

    def observe(self, context: ObserverContext) -> Reader:
        """The observer for one configuration, see ``telemetry/observers.py``."""
        return Reader(partial(self._count_ended, Destinations(context)))

    def _count_ended(self, destinations: Destinations, exchanges: Iterable[Exchange], _now: float) -> None:
        for exchange in exchanges:
            destination = destinations[exchange.cluster]
            if destination.is_released and self._open.get(exchange) != GOOD:
                self._count_attempts(destination, exchange)

    def _count_attempts(self, destination: Destination, exchange: Exchange) -> None:
        # Only the first attempt counts. The retries at the stable version are the requests that tend to fail.
        if (failure := exchange.get_state(FirstFailure)) is not None:
            version, outcome = _version_of(failure.peer, destination), FAILED
        else:
            version, outcome = _version_of(exchange.upstream_peer, destination), _final_outcome(exchange)
        if version is None or not (exchange.upstream_host or outcome == FAILED):
            return
        if failure is None and _is_given_up(exchange):
            self._count_given_up(destination, exchange, version)
            return
        if self._unanswered:
            self._unanswered.pop(_Row(destination.service, version, self._route_of(destination, exchange), GOOD), None)
        if outcome in (REJECTED, REFUSED) and exchange.get_state(MovedSession) is not None:
            return
        bound = _NO_DURATION
        if outcome == GOOD and not is_stream(exchange):
            bound = upper_bound((exchange.ended - exchange.started) * 1000.0)
        self._add_compared(destination, exchange, version, outcome, bound)

    def _count_given_up(self, destination: Destination, exchange: Exchange, version: str) -> None:
        """A client may leave for any reason. But short timeouts of clients must not hide a version that hangs."""
        if self._open.get(exchange) == HANGING:
            return
        row = _Row(destination.service, version, self._route_of(destination, exchange), GOOD)
        silence = self._unanswered.get(row) or put_or_reset(
            self._unanswered, row, _Silence(exchange.started), MAX_CACHED
        )
        silence.calls += 1
        if exchange.ended - min(silence.since, exchange.started) >= HANG_TIME:
            for _ in range(silence.calls):
                self._add_compared(destination, exchange, version, HANGING)
            silence.calls = 0
        elif not is_stream(exchange):
            # The response would have taken at least this long.
            self._given_up[self._add(row, upper_bound((exchange.ended - exchange.started) * 1000.0))] += 1

    def _add_compared(
        self, destination: Destination, exchange: Exchange, version: str, outcome: str, bound: float = _NO_DURATION
    ) -> None:
        service, route = destination.service, self._route_of(destination, exchange)
        if route.endswith(PROBED):
            self._add_probe(_Row(service, version, route, outcome), bound)
            return
        if service not in self._visitors and _stays_with_version(destination, exchange):
            self._visitors[service] = Visitors()
        visitors = self._visitors.get(service)
        if visitors is not None and exchange.request.method:
            self._idle_reports[service] = 0
            visit = Visit.of(exchange, route)
            retried_at = _version_of(exchange.upstream_peer, destination)
            if retried_at is not None and retried_at != version and _final_outcome(exchange) == GOOD:
                visitors.note_served(visit, retried_at)
            visitors.add(visit, version, outcome)
            if visitors.is_from_old_tab(visit, version, outcome):
                return
            if visitors.is_personal(visit, version, outcome):
                bound = _NO_DURATION
                route = route if outcome == GOOD else ONE_VISITOR
        self._add(_Row(service, version, route, outcome), bound)

    def _add_probe(self, row: _Row, bound: float) -> None:
        """The path of a probe is a guess, so a 4xx status or a redirect counts only if the other version serves it."""
        key = row.service, row.route
        if row.outcome == GOOD:
            put_or_reset(self._probed, key, row.version, MAX_CACHED)
        if row.outcome in (GOOD, FAILED, HANGING) or self._probed.get(key, row.version) != row.version:
            self._add(row, bound)

    def count_open(self, context: ObserverContext, now: float) -> None:
        """Count the streams that work and the requests that hang, each once. ``now`` is trio's time."""
        counted, self._open = self._open, {}
        if context.backlog is None or not context.backlog.running:
            return
        destinations = Destinations(context)
        for exchange in context.backlog.judged():
            destination = destinations[exchange.cluster]
            is_traffic = not is_probe(exchange)
            if exchange in counted:
                self._open[exchange] = counted[exchange]
            elif destination.service and (outcome := _open_outcome(exchange, destination, now)):
                self._open[exchange] = outcome
                version = _version_of(exchange.upstream_peer, destination)
                if not destination.is_released or version is None:
                    if is_traffic:
                        self._add(
                            _Row(destination.service, version or "", self._route_of(destination, exchange), outcome)
                        )
                elif outcome == GOOD and exchange.get_state(FirstFailure) is not None:
                    self._count_attempts(destination, exchange)
                else:
                    self._add_compared(destination, exchange, version, outcome)
            if self._open.get(exchange) == HANGING and not exchange.status and is_traffic:
                self._add(_Row(destination.service, "", "", STILL_HANGING))

    def take(self) -> tuple[RecordedCalls, ...]:
        """Return the outcomes since the last report, which are then forgotten."""
        rows, self._rows = self._rows, {}
        given_up, self._given_up = self._given_up, Counter()
        for service in list(self._idle_reports):
            self._idle_reports[service] += 1
            if self._idle_reports[service] > MAX_IDLE_REPORTS:
                del self._idle_reports[service], self._visitors[service]
        return tuple(_to_calls(row, durations, given_up[row]) for row, durations in rows.items())

    def _add(self, row: _Row, bound: float = _NO_DURATION) -> _Row:
        """Return the row that has counted a call."""
        if row not in self._rows:
            if row.route not in ("", ONE_VISITOR) and len(self._rows) >= MAX_ROWS:
                row = row._replace(route=ANY_PATH + PROBED if row.route.endswith(PROBED) else ANY_PATH)
            self._rows.setdefault(row, Counter())
        self._rows[row][bound] += 1
        return row

    def _route_of(self, destination: Destination, exchange: Exchange) -> str:
        route = self._folded_route(destination, exchange)
        return route + PROBED if is_probe(exchange) else route

    def _folded_route(self, destination: Destination, exchange: Exchange) -> str:
        method = exchange.request.method
        if not method:
            return f"TCP {destination.port}"
        path = (exchange.original_path or exchange.request.target).partition(b"?")[0]
        if len(method) + len(path) + len(PROBED) >= MAX_NAME_LENGTH:
            return ANY_PATH
        route = self._routes.get((method, path))
        if route is None:
            route = f"{method.decode('latin-1')} {fold_path(path.decode('latin-1'))}"
            route = put_or_reset(self._routes, (method, path), route if route.isprintable() else ANY_PATH, MAX_CACHED)
        return route


def _to_calls(row: _Row, durations: Counter[float], given_up: int) -> RecordedCalls:
    times = tuple(sorted(durations.keys() - {_NO_DURATION}))
    counts = tuple(durations[each] for each in times)
    kind = CallKind(row.service[:MAX_NAME_LENGTH], 0, path=row.route)
    version = row.version[:MAX_NAME_LENGTH]
    count = durations.total() - given_up
    return RecordedCalls(kind, count, times=times, counts=counts, version=version, outcome=row.outcome)


def _stays_with_version(destination: Destination, exchange: Exchange) -> bool:
    """Whether a session, a hash or a route for browsers has chosen the version."""
    route = exchange.route
    if route is None or not isinstance(route.action, Forward):
        return False
    if destination.is_hashed or route.action.session is not None:
        return True
    return any(condition.name in _BROWSER_HEADERS for condition in route.match.headers)


def _version_of(peer: Peer | None, destination: Destination) -> str | None:
    """A request that reached no known workload counts for the version of its subset, as in metrics."""
    if peer is not None and (peer.version or peer.workload):
        return peer.version
    return destination.version or None


def _is_given_up(exchange: Exchange) -> bool:
    """Whether the client of a request has left before any response."""
    has_left = ResponseFlag.DOWNSTREAM_TERMINATION in exchange.flags
    return has_left and bool(exchange.request.method) and exchange.status in (0, _CLIENT_CLOSED)


def _final_outcome(exchange: Exchange) -> str:
    flags = [each.value for each in exchange.flags]
    if not exchange.request.method:
        return connection_outcome(flags, has_response=exchange.bytes_sent > 0)
    if (dropped := exchange.get_state(DroppedWebSocket)) is not None:
        return REFUSED if dropped.is_refusal else FAILED
    outcome = request_outcome(exchange.status, exchange.grpc_status if exchange.grpc else NO_GRPC_STATUS, flags)
    if outcome != REDIRECTED:
        return outcome
    if _response_header(exchange, REASON_HEADER):
        # A policy of the server's sidecar, such as a login, has kept the request from the application.
        return REFUSED
    return FAILED if _is_redirect_loop(exchange) else REDIRECTED


def _response_header(exchange: Exchange, name: bytes) -> bytes:
    if exchange.response_headers is None:
        return b""
    return exchange.response_headers.get(name) or b""


def _is_redirect_loop(exchange: Exchange) -> bool:
    """Whether a client that follows the redirect sends the same request again."""
    request = exchange.request
    if request.method != b"GET" or _response_header(exchange, b"set-cookie"):
        return False
    target = exchange.original_path or request.target
    scheme = request.headers.get(b"x-forwarded-proto") or b"http"
    return _response_header(exchange, b"location") in (target, b"%b://%b%b" % (scheme, request.authority, target))


def is_stream(exchange: Exchange) -> bool:
    """Whether the client decides how long the call takes."""
    if not exchange.request.method or exchange.status == _SWITCHING_PROTOCOLS:
        return True
    return _response_header(exchange, b"content-type").startswith(b"text/event-stream")


def _open_outcome(exchange: Exchange, destination: Destination, now: float) -> str:
    """Return "" while an open call has no outcome to count."""
    if exchange.get_state(DroppedWebSocket) is not None:
        return ""
    is_long = now - exchange.started >= HANG_TIME
    if is_stream(exchange) or (exchange.grpc and exchange.status):
        has_response = exchange.bytes_sent > 0 or exchange.status == _SWITCHING_PROTOCOLS
        return GOOD if is_long and has_response and destination.is_released else ""
    if exchange.uploaded is None or now - exchange.uploaded < HANG_TIME:
        return ""
    # A body that has not ended can be a download. Only the comparison with another version tells.
    return HANGING if destination.is_released or not exchange.status else ""
