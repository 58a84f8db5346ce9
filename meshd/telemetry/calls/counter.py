"""Counts the kinds of calls of one proxy, for the record of the control plane. Pure.

The sidecar of a service counts the calls to it. A gateway also counts the requests from outside the mesh. The sidecar
of a caller counts only the calls that no sidecar of a service sees: to other hosts, and those that it could not send.

Requests must not become slower. Therefore a request that looks like an earlier one costs one search in a dictionary,
and its duration is only stored. For others, the kind must be computed. There is a limit for each second, above which
requests with new paths are not counted. New callers, methods and results are always counted.

The connections of a pool and streams may never end. Each counts once, in the first report that finds it open. Later
reports repeat its kind with the count 0, so that it stays in the record.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import islice
from operator import length_hint
from typing import Any, Final

import attrs

from meshd.errors import ConfigError
from meshd.protocol.messages.calls import MAX_TEXT_LENGTH, CallKind, ComparedNames, Pairs, RecordedCalls
from meshd.protocol.messages.graph import NOT_SENT, upper_bound
from meshd.protocol.messages.outcomes import REFUSALS
from meshd.protocol.snapshot.cluster import Peer
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.matching import host_of
from meshd.request.exchange import PROBE_HEADER, ConnectionInfo, Exchange, is_probe
from meshd.telemetry.calls.outcomes import is_stream
from meshd.telemetry.calls.paths import fold_path, fold_value
from meshd.telemetry.calls.service import called_service, other_host, routed_service
from meshd.telemetry.metrics.labels import intended_cluster
from meshd.telemetry.observers import ObserverContext, Reader
from meshd.telemetry.tunnels import is_opened_tunnel

MAX_COMPUTED_PER_SECOND: Final = 300
"""New requests in one second whose kinds are computed. This takes about 0.5 % of the time of a processor."""
MAX_CACHED_REQUESTS: Final = 4_000
"""The maximum number of different requests whose kinds are remembered."""
MAX_PENDING_KINDS: Final = 2_000
"""The maximum number of kinds between two reports."""

MIN_OPEN_TIME: Final = 1.0
"""Seconds after which a call is counted before its end."""
MAX_NEW_OPEN_CALLS: Final = 2_000
"""Open calls whose kinds are computed for one report. Further ones wait for the next report."""

MAX_PENDING_DURATIONS: int = 50_000
"""The maximum number of durations that are stored until they are counted. They need 2 MB."""

DENIALS: Final = (
    "rbac_access_denied", "ext_authz_", "jwt_authn_access_denied", "access_list_denied", "mixer_denied",
    "filter_chain_not_found",
)  # fmt: skip
"""The details of refusals. The status is not enough: it is 200 for gRPC, 302 for a login, and 0 for TCP."""

_BUCKETS: Final = 24
"""Durations are counted by their number of bits in milliseconds; the last bucket also has all longer ones."""
_ORIGINAL_PATH: Final = b"x-envoy-original-path"


@attrs.define(eq=False)
class _Calls:
    """The calls of one kind since the last report."""

    request_id: bytes = b""
    """That of the latest request, because proxies keep only their last ones."""
    new: list[float] = attrs.Factory(list)
    """Durations in seconds that are not counted yet."""
    buckets: dict[int, int] = attrs.Factory(dict)

    def count(self) -> None:
        """Count the stored durations. This is faster for many together."""
        for bits, number in Counter(map(int.bit_length, map(int, map((1000.0).__mul__, self.new)))).items():
            bucket = min(bits, _BUCKETS - 1)
            self.buckets[bucket] = self.buckets.get(bucket, 0) + number
        self.new.clear()

    def example(self) -> str:
        """The ID for the record."""
        text = self.request_id.decode("ascii", "replace")[:MAX_TEXT_LENGTH]
        return text if text.isprintable() else ""


_IGNORED: Final = _Calls()
"""For calls that another proxy counts."""


@attrs.frozen(eq=False)
class _Reporter:
    """The proxy in one configuration."""

    node: Peer
    served: Mapping[str, str]
    """The called services by the clusters of the application's ports."""

    @classmethod
    def of(cls, context: ObserverContext) -> _Reporter:
        return cls(context.telemetry.node, {port.cluster: port.service for port in context.telemetry.served})


class CallCounter:
    """The calls since the last report.

    Args:
        wall_clock: Seconds since the epoch.
    """

    def __init__(self, wall_clock: Callable[[], float]) -> None:
        self._wall_clock = wall_clock
        self.names: ComparedNames | None = None
        """What to record of requests; None: nothing is counted."""
        self._kinds: dict[CallKind, _Calls] = {}
        self._by_request: dict[tuple[object, ...], _Calls] = {}
        self._keys_without_path: set[tuple[object, ...]] = set()
        self._stored = 0
        self._open: dict[Exchange, CallKind | None] = {}
        """The open calls that are counted."""
        self._open_counts: Counter[CallKind] = Counter()
        """For the next report: the newly counted open calls, less those that were counted before and have ended."""
        self._since = wall_clock()
        self._second, self._computed = 0, 0

    def observe(self, context: ObserverContext) -> Reader:
        """The observer for one configuration, see ``telemetry/observers.py``."""
        return Reader(partial(self._read, _Reporter.of(context)))

    def want(self, names: ComparedNames | None) -> None:
        """Begin or end to count. Kinds with other names are not compared with earlier ones."""
        if names != self.names:
            self.names = names
            self._forget()
            self._open.clear()
            if names is None:
                self._kinds.clear()

    def count_open(self, context: ObserverContext, now: float) -> None:
        """Add the open connections and streams to the next ``take``. ``now`` is trio's time."""
        names = self.names
        backlog = context.backlog
        proxy = _Reporter.of(context)
        if names is None or backlog is None:
            return
        backlog.catch_up()
        for exchange in self._open.keys() - backlog.running.keys():
            if (kind := self._open.pop(exchange)) is not None:
                self._open_counts[kind] -= 1
        new = (each for each in backlog.judged() if each not in self._open and _is_established(each, now))
        for exchange in islice(new, MAX_NEW_OPEN_CALLS):
            kind = kind_of(proxy.node, proxy.served, exchange, names)
            if kind is not None:
                # A gRPC server sends its head, which always has this status, only with its first message.
                kind = attrs.evolve(kind, status=kind.status or 200) if exchange.grpc else kind
                self._open_counts[kind] += 1
            self._open[exchange] = kind

    def take(self) -> tuple[RecordedCalls, ...]:
        """The calls since the last report, which are then forgotten."""
        now, since = self._wall_clock(), self._since
        self._count()
        counts, self._open_counts = self._open_counts, Counter()
        kinds = {kind: calls for kind, calls in self._kinds.items() if calls.buckets}
        # An open call has no duration yet, and `meshd why` does not know it.
        kinds |= {
            kind: _Calls() for kind in dict.fromkeys(self._open.values()) if kind is not None and kind not in kinds
        }
        streams = {kind for exchange, kind in self._open.items() if exchange.request.method and _streams(exchange)}
        recorded = tuple(
            RecordedCalls(
                kind,
                max(0, sum(calls.buckets.values()) + counts[kind]),
                since,
                now,
                *_times(calls.buckets),
                calls.example(),
                has_streams=kind in streams,
            )
            for kind, calls in kinds.items()
        )
        self._since = now
        if len(self._kinds) > MAX_PENDING_KINDS // 2:
            self._kinds.clear()
            self._forget()
        for calls in self._kinds.values():
            # Earlier requests still lead to these objects, so that their kinds need not be computed again.
            calls.buckets.clear()
        return recorded

    def _count(self) -> None:
        for calls in self._kinds.values():
            if calls.new:
                calls.count()
        self._stored = 0

    def _forget(self) -> None:
        self._by_request.clear()
        self._keys_without_path.clear()

    def _read(self, proxy: _Reporter, exchanges: Iterator[Exchange], now: float) -> None:
        names = self.names
        if names is None:
            return
        if int(now) != self._second:
            self._second, self._computed = int(now), 0
        self._stored += length_hint(exchanges)
        if self._stored > MAX_PENDING_DURATIONS:
            self._count()
        headers = [name.encode() for name in names.headers]
        by_request, claims = self._by_request, names.claims
        for exchange in exchanges:
            request, connection = exchange.request, exchange.connection
            if PROBE_HEADER in request.headers.names and is_probe(exchange):
                continue
            key: tuple[object, ...] = (
                request.target, connection.principal, exchange.status, request.method, exchange.cluster,
                connection.server_name, request.authority, exchange.answered_by or exchange.detail,
            )  # fmt: skip
            if headers:
                key = (*key, *map(request.headers.get, headers))
            if claims:
                key = (*key, _claims(request, claims))
            calls = by_request.get(key) or self._compute(proxy, exchange, names, key)
            if calls is not _IGNORED:
                calls.new.append(exchange.ended - exchange.started)
                calls.request_id = exchange.request_id

    def _compute(self, proxy: _Reporter, exchange: Exchange, names: ComparedNames, key: tuple[object, ...]) -> _Calls:
        """Where to store a call. It is ignored if there is no time or no space for the kind."""
        key_without_path = key[1:]
        if self._computed >= MAX_COMPUTED_PER_SECOND and key_without_path in self._keys_without_path:
            return _IGNORED
        self._computed += 1
        if len(self._by_request) >= MAX_CACHED_REQUESTS:
            self._forget()
        self._keys_without_path.add(key_without_path)
        kind = kind_of(proxy.node, proxy.served, exchange, names)
        if kind is None:
            self._by_request[key] = _IGNORED
            return _IGNORED
        calls = self._kinds.get(kind)
        if calls is None:
            if len(self._kinds) >= MAX_PENDING_KINDS:
                return _IGNORED
            calls = self._kinds[kind] = _Calls()
        self._by_request[key] = calls
        return calls


def _is_established(exchange: Exchange, now: float) -> bool:
    """Whether an open call has passed all policies, and its kind is known."""
    has_status = bool(exchange.status) or exchange.grpc or not exchange.request.method
    return now - exchange.started >= MIN_OPEN_TIME and bool(exchange.upstream_local) and has_status


def _streams(exchange: Exchange) -> bool:
    """A gRPC call that is open after its first message is a stream."""
    return is_stream(exchange) or (exchange.grpc and exchange.bytes_sent > 0)


def _times(buckets: Mapping[int, int]) -> tuple[tuple[float, ...], tuple[int, ...]]:
    """The upper bounds and the counts of ``RecordedCalls``."""
    counts: dict[float, int] = {}
    for bits in sorted(buckets):
        bucket_bound = upper_bound(1 << bits)
        counts[bucket_bound] = counts.get(bucket_bound, 0) + buckets[bits]
    return tuple(counts), tuple(counts.values())


def kind_of(node: Peer, served: Mapping[str, str], exchange: Exchange, names: ComparedNames) -> CallKind | None:
    """The kind of a call; None for a probe, and if another proxy or the connection in its tunnel counts it.

    Args:
        node: The workload of this proxy.
        served: The called services by the clusters of the application's ports.
        exchange: The call.
        names: What to record of requests.
    """
    request, connection = exchange.request, exchange.connection
    if is_opened_tunnel(request.method, exchange) or is_probe(exchange):
        return None
    cluster = exchange.cluster or intended_cluster(exchange)
    host = host_of(request.authority).decode("latin-1")
    caller, gateway = connection.principal, ""
    if connection.direction is Direction.INBOUND:
        service, port = called_service(connection.server_name) or (
            served.get(cluster, host),
            connection.destination_port,
        )
    elif connection.direction is Direction.GATEWAY:
        service, port, caller, gateway = host, _server_port(connection), "", f"{node.namespace}/{node.workload}"
    elif exchange.upstream_mtls and NOT_SENT.isdisjoint(flag.value for flag in exchange.flags):
        return None
    else:
        # A redirect has no cluster, and the caller may have used only a local port of its sidecar.
        called = called_service(cluster) if cluster else routed_service(exchange.virtual_host)
        service, port = called or (host or connection.tunnel_host, connection.local.port)
        caller = node.principal.removeprefix("spiffe://")
    path = request.headers.get(_ORIGINAL_PATH) or exchange.original_path or request.target
    try:
        return CallKind(
            service,
            port,
            caller,
            request.method.decode("latin-1"),
            fold_path(path.decode("latin-1")) if request.method else "",
            other_host(host, service),
            gateway,
            _headers(exchange, names.headers),
            _claims(request, names.claims),
            exchange.status,
            _is_refused(exchange),
        )
    except ConfigError:
        # The client used a host or a method that is too long.
        return None


def _is_refused(exchange: Exchange) -> bool:
    if exchange.detail.startswith(DENIALS) or (exchange.status in REFUSALS and exchange.answered_by):
        return True
    # A connection without a destination ended in the proxy, for example in the TLS handshake.
    return not (exchange.request.method or exchange.cluster)


def _server_port(connection: ConnectionInfo) -> int:
    """The port of a gateway's listener in the configuration. The process may listen on another one (``--port 80=:8080``)."""
    named = connection.listener.rpartition("_")[2]
    return int(named) if named.isascii() and named.isdigit() else connection.local.port


def _headers(exchange: Exchange, names: Sequence[str]) -> Pairs:
    values = ((name, exchange.request.headers.get(name.encode()) or b"") for name in names)
    return tuple((name, _fold_printable(value.decode("latin-1"))) for name, value in values)


def _claims(request: object, names: Sequence[str]) -> Pairs:
    if not names:
        return ()
    # Only few proxies verify tokens.
    from meshd.protocol.snapshot.claims import claims_of

    claims: Mapping[str, Any] = claims_of(request) or {}
    pairs = ((name, claims.get(name)) for name in names)
    return tuple((name, _fold_printable(value) if isinstance(value, str) else "") for name, value in pairs)


def _fold_printable(value: str) -> str:
    folded = fold_value(value)
    return folded if folded.isprintable() else "*"
