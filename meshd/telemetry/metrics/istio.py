"""Istio's standard metrics for requests, TCP connections and gRPC messages. Pure.

The names, the order of the labels and the value ``unknown`` are those of Istio, so that its dashboards work. Each
snapshot has its own objects. They find the metrics of a request by a key of the values that differ, and render labels
only once.

Metrics last longer than a configuration, so that counters continue. When the last configuration with a metric is
released, the old series are removed. So a metric that was disabled, or has other labels now, does not show old
series.

To count gRPC messages, the proxy reads only the five bytes before each message, so the memory does not depend on the
length of a call. Bodies are forwarded unchanged.

Sources: Istio's standard metrics; buckets as Envoy's; gRPC over HTTP/2, "Length-Prefixed-Message".
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from operator import attrgetter
from struct import Struct
from typing import TYPE_CHECKING, Final

import attrs

from meshd.caches import put_or_reset
from meshd.protocol.messages.graph import DURATION_BUCKETS
from meshd.protocol.snapshot.cluster import Cluster, EndpointGroup
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import BothMeasures, Telemetry
from meshd.request.exchange import PROBE_HEADER, Exchange, is_probe
from meshd.request.filter_state import FilterStateClaim
from meshd.telemetry.metrics.labels import (
    REQUEST_LABELS,
    TCP_LABELS,
    Callers,
    OnDemandPeers,
    PeerLabels,
    intended_cluster,
)
from meshd.telemetry.metrics.prometheus import Counter, Family, Gauge, Histogram, Labels, Registry, SeriesCaches
from meshd.telemetry.metrics.replies import Increment, ReplyMetrics
from meshd.telemetry.metrics.transport import transport_counters, transport_family, transports_of
from meshd.telemetry.metrics.waits import WaitMetrics, WaitSeries
from meshd.telemetry.observers import ObserverContext, Reader

if TYPE_CHECKING:
    from meshd.telemetry.metrics.overrides import Side


REPORTERS: Final = ("source", "destination")
"""The values of the first label, ``reporter``, for a client and a server."""

AnyFamily = Family[Counter] | Family[Gauge] | Family[Histogram]


def keep_series(
    claim: FilterStateClaim,
    family: AnyFamily,
    reporter: str,
    names: tuple[str, ...] | None = None,
) -> None:
    """Keep the series of a metric for one configuration.

    Args:
        claim: The claim of the configuration.
        family: The metric.
        reporter: The side of the series; "" when their labels do not contain it.
        names: The names of the labels; None for the usual ones.
    """
    # After the end of a proxy, its metrics are reported once more.
    key = ("series", family.name, reporter, names)
    claim.find(key, lambda: family, partial(_forget, reporter, names), stays=True)


def _forget(reporter: str, names: tuple[str, ...] | None, family: AnyFamily) -> None:
    def matches(labels: Labels) -> bool:
        named = dict(each for each in labels if isinstance(each, tuple))
        if names is None:
            return bool(labels) and labels[0] == reporter
        return tuple(named) == names and len(labels) == len(named) and reporter in {"", named.get("reporter")}

    family.forget(matches)


# Counts the messages in a gRPC call.

_MESSAGE_PREFIX_SIZE: Final = 5
"""Bytes before each message: one for flags, and four for the length."""
_read_length: Final[Callable[[bytes, int], tuple[int]]] = Struct(">xI").unpack_from


class MessageCounter:
    """Counts the messages of one direction by their prefixes."""

    __slots__ = ("_partial_prefix", "_series", "_unread_size", "count")

    def __init__(self) -> None:
        self.count = 0
        self._series: Counter | None = None
        self._unread_size = 0
        self._partial_prefix = b""

    def pass_on(self, data: bytes) -> bytes:
        """Count the messages in a piece of the body. Returns the piece unchanged."""
        buffer = self._partial_prefix + data if self._partial_prefix else data
        offset, end, count = self._unread_size, len(buffer), 0
        while offset + _MESSAGE_PREFIX_SIZE <= end:
            offset += _MESSAGE_PREFIX_SIZE + _read_length(buffer, offset)[0]
            count += 1
        self._partial_prefix = buffer[offset:] if offset < end else b""
        self._unread_size = max(0, offset - end)
        self.count += count
        if count and self._series is not None:
            self._series.value += count
        return data

    def count_with(self, series: Counter) -> None:
        """Use a metric from now on, and add the number so far."""
        if self.count:
            series.value += self.count
        self._series = series


# Istio's standard metrics with their names, labels and meaning.


@attrs.define
class RequestSeries:
    """The metrics of one combination of labels for requests."""

    total: Counter
    duration: Histogram
    request_bytes: Histogram
    response_bytes: Histogram
    transports: tuple[Counter, ...]
    replies: tuple[Increment, ...]


@attrs.define
class TcpSeries:
    """The four metrics of one combination of labels for TCP connections."""

    opened: Counter
    closed: Counter
    received: Counter
    sent: Counter


def count_requests(context: ObserverContext) -> Reader | None:
    """The observer that counts requests in Istio's metrics; None if they are disabled."""
    telemetry = context.telemetry
    if not telemetry.metrics:
        return None
    requests = RequestMetrics(context.registry, telemetry, context.clusters, context.packed)
    for family in _own_families(context.registry):
        for reporter in REPORTERS:
            keep_series(context.kept, family, reporter)
    if telemetry.measures is not None:
        return _count_with_overrides(context, telemetry.measures, requests)
    for family in (*requests.families, *tcp_families(context.registry), *message_families(context.registry)):
        for reporter in REPORTERS:
            keep_series(context.kept, family, reporter)
    return Reader(requests.read)


def _own_families(registry: Registry) -> tuple[AnyFamily, ...]:
    """Meshd's metrics with Istio's labels. A Telemetry resource does not change them."""
    replies, waits = ReplyMetrics(registry), WaitMetrics(registry)
    return transport_family(registry), replies.retries, replies.replies, waits.waits, waits.waiting, waits.ends


def _count_with_overrides(context: ObserverContext, measures: BothMeasures, requests: RequestMetrics) -> Reader | None:
    # Loaded here because few meshes change Istio's metrics.
    from meshd.telemetry.metrics.overrides import OverriddenRequests, Side, dispatch_by_side

    node, sides = context.telemetry.node, []
    families = (*tcp_families(context.registry), *message_families(context.registry))
    connections = [(family, TCP_LABELS) for family in families]
    for reporter, each in zip(REPORTERS, (measures.client, measures.server), strict=True):
        side = Side(each, [(family, REQUEST_LABELS) for family in requests.families], node)
        for shape in (*side.shapes, *Side(each, connections, node).shapes):
            if shape is not None:
                keep_series(context.kept, shape.family, reporter if shape.has_reporter else "", shape.names)
        chosen = requests.read if side.is_default else OverriddenRequests(side, requests.labels, context).read
        sides.append(None if each.disabled else chosen)
    return dispatch_by_side(*sides)


_Group = tuple[RequestSeries, list[float], list[int], list[int]]
"""Requests that are counted together: the metrics, the durations in milliseconds, and the bytes of both bodies."""


class RequestMetrics:
    """``istio_requests_total`` and the related metrics for one snapshot."""

    def __init__(
        self, registry: Registry, telemetry: Telemetry, clusters: Iterable[Cluster], packed: OnDemandPeers | None = None
    ) -> None:
        self._peer_labels = PeerLabels(telemetry, clusters, packed)
        self._total = registry.counter("istio_requests_total", "Requests that the proxy processed.", REQUEST_LABELS)
        self._duration = registry.histogram(
            "istio_request_duration_milliseconds",
            "Milliseconds from the request head to the last byte of the response.",
            REQUEST_LABELS,
            finer=DURATION_BUCKETS,
        )
        self._request_bytes = registry.histogram("istio_request_bytes", "Bytes of request bodies.", REQUEST_LABELS)
        self._response_bytes = registry.histogram("istio_response_bytes", "Bytes of response bodies.", REQUEST_LABELS)
        self._transport = transport_family(registry)
        self._replies = ReplyMetrics(registry)
        self._series: dict[tuple[object, ...], RequestSeries] = {}
        self._labels: dict[tuple[object, ...], tuple[str, ...]] = {}
        self._caches = SeriesCaches(registry, self._series, self._labels)

    @property
    def families(self) -> tuple[Family[Counter] | Family[Histogram], ...]:
        """The families for requests, durations, and the bytes of both bodies."""
        return self._total, self._duration, self._request_bytes, self._response_bytes

    def read(self, exchanges: Iterator[Exchange], _now: float) -> None:
        """Count finished requests. Requests with the same labels are counted together."""
        groups: dict[tuple[object, ...], _Group] = {}
        last: tuple[object, ...] = ()
        times, received, sent = list[float](), list[int](), list[int]()
        try:
            for exchange in exchanges:
                if PROBE_HEADER in exchange.request.headers.names and is_probe(exchange):
                    continue
                connection, flags = exchange.connection, exchange.flags
                key = (
                    exchange.cluster or intended_cluster(exchange),
                    exchange.upstream_host,
                    exchange.status,
                    exchange.upstream_mtls,
                    exchange.grpc_status if exchange.grpc else None,
                    connection.direction,
                    connection.principal or connection.tls,
                    exchange.downstream_peer,
                    tuple(flags) if flags else exchange.detail,
                    exchange.attempts,
                )
                # Most requests have the same labels as the previous one, and comparing identical objects is faster than
                # hashing.
                if key != last:
                    group = groups.get(key)
                    if group is None:
                        group = groups[key] = (self._series.get(key) or self._resolve(key, exchange), [], [], [])
                    _, times, received, sent = group
                    last = key
                times.append((exchange.ended - exchange.started) * 1000.0)
                received.append(exchange.bytes_received)
                sent.append(exchange.bytes_sent)
        finally:
            for series, times, received, sent in groups.values():
                series.total.value += len(times)
                series.duration.observe_all(times)
                series.request_bytes.observe_all(received)
                series.response_bytes.observe_all(sent)
                for counter in series.transports:
                    counter.value += len(times)
                for counter, increment in series.replies:
                    counter.value += increment * len(times)

    def _resolve(self, key: tuple[object, ...], exchange: Exchange) -> RequestSeries:
        labels = self._compute_labels(exchange)
        series = RequestSeries(
            total=self._total.labels(*labels),
            duration=self._duration.labels(*labels),
            request_bytes=self._request_bytes.labels(*labels),
            response_bytes=self._response_bytes.labels(*labels),
            transports=transport_counters(self._transport, labels, exchange),
            replies=tuple(self._replies.increments(labels, exchange)),
        )
        return put_or_reset(self._series, key, series, MAX_CACHED_SERIES)

    def labels(self, exchange: Exchange) -> tuple[str, ...]:
        """The values of ``REQUEST_LABELS``."""
        key = (exchange.cluster or intended_cluster(exchange), _LABEL_INPUTS(exchange), tuple(exchange.flags))
        return self._labels.get(key) or put_or_reset(
            self._labels, key, self._compute_labels(exchange), MAX_CACHED_SERIES
        )

    def _compute_labels(self, exchange: Exchange) -> tuple[str, ...]:
        return (
            *self._peer_labels.labels(exchange),
            "grpc" if exchange.grpc else "http",
            str(exchange.status),
            str(exchange.grpc_status) if exchange.grpc and exchange.grpc_status >= 0 else "",
            _flags(exchange),
            self._peer_labels.security(exchange),
        )


_LABEL_INPUTS: Final = attrgetter(
    "upstream_host",
    "status",
    "upstream_mtls",
    "grpc",
    "grpc_status",
    "connection.direction",
    "connection.principal",
    "connection.mtls",
    "downstream_peer",
    "upstream_peer",
)
"""The values on which the labels depend, besides the cluster."""

MAX_CACHED_SERIES: Final = 20_000
"""Maximum number of remembered combinations for each snapshot, because upstream addresses and peers change."""


def _flags(exchange: Exchange) -> str:
    return ",".join(flag.value for flag in exchange.flags) or "-"


def tcp_families(registry: Registry) -> tuple[Family[Counter], ...]:
    """The families for opened and closed connections, and for received and sent bytes."""
    return (
        registry.counter("istio_tcp_connections_opened_total", "TCP connections that were opened.", TCP_LABELS),
        registry.counter("istio_tcp_connections_closed_total", "TCP connections that were closed.", TCP_LABELS),
        registry.counter(
            "istio_tcp_received_bytes_total", "Bytes that were received from clients over TCP.", TCP_LABELS
        ),
        registry.counter("istio_tcp_sent_bytes_total", "Bytes that were sent to clients over TCP.", TCP_LABELS),
    )


def message_families(registry: Registry) -> tuple[Family[Counter], ...]:
    """The families for the messages of gRPC calls, from clients and to them."""
    return (
        registry.counter("istio_request_messages_total", "gRPC messages from clients.", TCP_LABELS),
        registry.counter("istio_response_messages_total", "gRPC messages to clients.", TCP_LABELS),
    )


class _LiveCounters:
    """Counters of one snapshot that grow during a connection or call. Observers only see exchanges at their end."""

    def __init__(
        self,
        families: Callable[[Registry], tuple[Family[Counter], ...]],
        registry: Registry,
        telemetry: Telemetry,
        clusters: Iterable[Cluster],
        packed: OnDemandPeers | None,
    ) -> None:
        self._peer_labels = PeerLabels(telemetry, clusters, packed)
        # Without metrics in the configuration, the counters are not part of the registry.
        self._families = families(registry if telemetry.metrics else Registry())
        self._sides: dict[bool, Side] = {}
        if telemetry.measures is not None:
            from meshd.telemetry.metrics.overrides import Side

            defaults = [(family, TCP_LABELS) for family in self._families]
            for inbound, measures in ((False, telemetry.measures.client), (True, telemetry.measures.server)):
                self._sides[inbound] = Side(measures, defaults, telemetry.node)

    def labels(self, exchange: Exchange, protocol: str) -> tuple[str, ...]:
        return (*self._peer_labels.labels(exchange), protocol, _flags(exchange), self._peer_labels.security(exchange))

    def series(self, exchange: Exchange, protocol: str) -> tuple[Counter, ...]:
        labels = self.labels(exchange, protocol)
        side = self._sides.get(exchange.connection.direction is Direction.INBOUND)
        if side is None:
            return tuple([family.labels(*labels) for family in self._families])
        return side.counters(exchange, labels)


@attrs.define
class _OpenedSeries:
    """The metrics of a new connection."""

    standard: TcpSeries
    transports: list[Counter]
    labels: tuple[str, ...]
    waits: WaitSeries | None = None
    """Created by the first connection that reaches a server."""


class TcpMetrics:
    """``istio_tcp_*`` for one snapshot. They grow during a connection, which may last for days."""

    def __init__(
        self,
        registry: Registry,
        telemetry: Telemetry,
        clusters: Iterable[Cluster],
        endpoints: Iterable[EndpointGroup] = (),
        packed: OnDemandPeers | None = None,
        *,
        is_path_failure: Callable[[Exchange], bool] | None = None,
    ) -> None:
        """``endpoints`` are used to identify callers. ``is_path_failure``: see ``proxy/own_path.py``."""
        self._is_path_failure = is_path_failure
        self._counters = _LiveCounters(tcp_families, registry, telemetry, clusters, packed)
        self._callers = Callers(endpoints, packed)
        shown = registry if telemetry.metrics else Registry()
        self._transport = transport_family(shown)
        self._waits = WaitMetrics(shown)
        self._has_default_labels = telemetry.measures is None
        self._opened: dict[tuple[object, ...], _OpenedSeries] = {}
        self._caches = SeriesCaches(registry, self._opened)

    def series(self, exchange: Exchange) -> TcpSeries:
        """The metrics for a TCP connection."""
        self._identify_caller(exchange)
        return TcpSeries(*self._counters.series(exchange, "tcp"))

    def labels(self, exchange: Exchange) -> tuple[str, ...]:
        """The values of ``TCP_LABELS``."""
        self._identify_caller(exchange)
        return self._counters.labels(exchange, "tcp")

    def _identify_caller(self, exchange: Exchange) -> None:
        connection = exchange.connection
        if connection.direction is Direction.INBOUND and exchange.downstream_peer is None:
            exchange.downstream_peer = self._callers.find(connection.principal, connection.peer.host)

    def count_opened(self, exchange: Exchange) -> tuple[TcpSeries, WaitSeries]:
        """Count a new connection, and return its metrics."""
        found = self._count_new(exchange)
        if found.waits is None:
            found.waits = self._waits.series(found.labels)
        return found.standard, found.waits

    def _count_new(self, exchange: Exchange) -> _OpenedSeries:
        self._identify_caller(exchange)
        connection, transports = exchange.connection, tuple(transports_of(exchange))
        key: tuple[object, ...] = (
            exchange.cluster or intended_cluster(exchange), tuple(exchange.flags), exchange.upstream_mtls,
            connection.direction, connection.principal, connection.mtls, exchange.downstream_peer,
            exchange.upstream_peer, transports,
        )  # fmt: skip
        found = self._opened.get(key)
        if found is None:
            labels = self._counters.labels(exchange, "tcp")
            # A connection has no status.
            counters = [self._transport.labels(*labels[:-2], "", "", *labels[-2:], each) for each in transports]
            found = _OpenedSeries(self.series(exchange), counters, labels)
            if self._has_default_labels:
                put_or_reset(self._opened, key, found, MAX_CACHED_SERIES)
        found.standard.opened.inc()
        for counter in found.transports:
            counter.inc()
        return found

    def count_failed(self, exchange: Exchange) -> None:
        """Count a connection that reached no server, with its response flags.

        Otherwise the metrics would not show these attempts.
        """
        if self._is_path_failure is None or not self._is_path_failure(exchange):
            self._count_new(exchange).standard.closed.inc()


class MessageMetrics:
    """``istio_request_messages_total`` and ``istio_response_messages_total`` for one snapshot.

    They have no label for the status of a call, because it is unknown during the call (as in Istio).
    """

    def __init__(
        self, registry: Registry, telemetry: Telemetry, clusters: Iterable[Cluster], packed: OnDemandPeers | None = None
    ) -> None:
        self._counters = _LiveCounters(message_families, registry, telemetry, clusters, packed)
        self._has_default_labels = telemetry.measures is None
        self._series: dict[tuple[object, ...], tuple[Counter, ...]] = {}
        self._last_key: tuple[object, ...] = ()
        self._last: list[tuple[Counter, ...]] = []
        self._caches = SeriesCaches(registry, self._series, self._last)

    def series(self, exchange: Exchange) -> tuple[Counter, ...]:
        """The metrics for a call whose server is known: for request and response messages."""
        if not self._has_default_labels:
            return self._counters.series(exchange, "grpc")
        connection = exchange.connection
        key: tuple[object, ...] = (
            exchange.cluster, tuple(exchange.flags), exchange.upstream_host, exchange.upstream_mtls,
            connection.direction, connection.principal, connection.mtls, exchange.downstream_peer,
            exchange.upstream_peer,
        )  # fmt: skip
        # As in ``RequestMetrics.read``, comparing identical objects is faster than hashing.
        if key != self._last_key or not self._last:
            series = self._series.get(key)
            if series is None:
                series = put_or_reset(self._series, key, self._counters.series(exchange, "grpc"), MAX_CACHED_SERIES)
            self._last_key = key
            self._last.clear()
            self._last.append(series)
        return self._last[0]
