"""Istio's metrics, calculated from Envoy's statistics, and the admin pages of a proxy with Envoy.

Envoy counts by cluster, endpoint and result (``meshd/envoy/stats.py``). This module adds the
difference since the last read to the proxy's own metrics, with all labels of Istio's metrics. They then appear on the
proxy's page, and in the control plane's service graph.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from itertools import pairwise
from typing import Final

import attrs

from meshd.app.envoy.denials import DeniedConnections
from meshd.envoy import stats
from meshd.envoy.filters.forward_proxy import CLUSTER_SUFFIX
from meshd.envoy.resources import EndpointIdentity
from meshd.envoy.routes.tunnels import OWN_PORT_PREFIX
from meshd.envoy.runtime.admin import EnvoyAdmin
from meshd.errors import MeshdError, ResponseFlag
from meshd.masking import mask_data
from meshd.net.address import Address
from meshd.net.http.headers import RequestHead
from meshd.protocol.messages.graph import DURATION_BUCKETS
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import HTTP1_SUFFIX
from meshd.protocol.snapshot.root import BothMeasures, Snapshot
from meshd.proxy.admin.dump import dump_snapshot
from meshd.proxy.admin.server import STATS, Action, Page, Query, json_page, metrics_page
from meshd.proxy.engine import Engine
from meshd.request.exchange import ConnectionInfo, Exchange, namespace_of
from meshd.telemetry.attributes import FinishedExchange
from meshd.telemetry.metrics.istio import RequestMetrics, TcpMetrics, tcp_families
from meshd.telemetry.metrics.labels import REQUEST_LABELS, TCP_LABELS, UNKNOWN, Callers
from meshd.telemetry.metrics.overrides import Side
from meshd.telemetry.metrics.prometheus import MILLISECOND_BUCKETS, Registry
from meshd.telemetry.metrics.replies import OTHER_REPLY, ReplyMetrics
from meshd.telemetry.metrics.transport import transport_family, transports_by

DEFAULT_BUCKETS: Final = tuple(map(float, MILLISECOND_BUCKETS))
BOUNDS: Final = {
    stats.REQUEST_DURATION: tuple(sorted({*DEFAULT_BUCKETS, *DURATION_BUCKETS})),
    stats.REQUEST_BYTES: DEFAULT_BUCKETS,
    stats.RESPONSE_BYTES: DEFAULT_BUCKETS,
}
"""The bounds of the buckets of Envoy's histograms."""
FILTER: Final = f"^{stats.PREFIX}[.]"
_TAGS: Final = ",".join(f'{tag}="([^"]*)"' for tag in ("side", *stats.TAGS))
_FLAGS_INDEX: Final = ["side", *stats.TAGS].index("flags")
_VALUE: Final = r'(?:[^"\\]|\\.)*'
_EXPRESSION_TAG: Final = re.compile(rf',(\w+)="({_VALUE})"')
_LINE: Final = re.compile(
    rf'envoy_{stats.PREFIX}_([a-z_]+?)(_bucket|_sum|_count)?\{{{_TAGS}((?:,cel_\w+="{_VALUE}")*)(?:,le="([^"]*)")?\}} (\S+)'
)
_NO_ADDRESS: Final = Address("", 0)

Series = tuple[str, ...]
"""The values of Envoy's tags. The last item is the text of all ``stats.expression_tags``."""
ENVOY_STATS_FILTER = "^([^m]|m[^e]|me[^s])"
"""Envoy's statistics that do not begin with ``stats.PREFIX``."""
CHUNK_SIZE = 256 * 1024
"""Bytes that are sent in one call."""


@attrs.define
class SeriesCounts:
    """Envoy's counts for one series, by the names in ``stats``."""

    numbers: dict[str, float] = attrs.field(factory=dict)
    """The values of counters, and the sums of histograms."""
    buckets: dict[str, list[int]] = attrs.field(factory=dict)
    """The counts up to each bound, as in Prometheus."""


def read(page: str) -> dict[Series, SeriesCounts]:
    """Parse Envoy's page of metrics, but only the metrics for this module."""
    by_series: dict[Series, SeriesCounts] = {}
    for match in _LINE.finditer(page):
        name, kind, *tags, _, number = match.groups()
        counted = by_series.setdefault(tuple(tags), SeriesCounts())
        if kind == "_bucket":
            counted.buckets.setdefault(name, []).append(int(number))
        elif kind != "_count":
            counted.numbers[name] = float(number)
    return by_series


def counts_since(latest: SeriesCounts, before: SeriesCounts) -> SeriesCounts:
    """The difference to an earlier read. A series begins at zero again after Envoy has dropped it."""
    if any(latest.numbers.get(name, 0) < before.numbers.get(name, 0) for name in (stats.REQUESTS, stats.CONNECTIONS)):
        before = SeriesCounts()
    numbers = {name: value - before.numbers.get(name, 0.0) for name, value in latest.numbers.items()}
    buckets: dict[str, list[int]] = {}
    for name, counts in latest.buckets.items():
        previous = before.buckets.get(name, [0] * len(counts))
        fresh = [count - old for count, old in zip(counts, previous, strict=True)]
        buckets[name] = [fresh[0], *(upper - lower for lower, upper in pairwise(fresh))]
    return SeriesCounts(numbers, buckets)


class EnvoyMetrics:
    """Adds Envoy's counts to the proxy's metrics. ``get_identities`` has the workloads of the endpoints."""

    def __init__(
        self,
        registry: Registry,
        admin: EnvoyAdmin,
        get_identities: Callable[[], Mapping[str, EndpointIdentity]],
        denials: DeniedConnections,
    ) -> None:
        self._registry = registry
        self._admin = admin
        self._get_identities = get_identities
        self._denials = denials
        self._before: dict[Series, SeriesCounts] = {}
        self._requests: RequestMetrics | None = None
        self._connections: TcpMetrics | None = None
        self._callers = Callers(())
        self._sides: dict[bool, tuple[Side, Side]] = {}
        """The metrics for requests and for connections, by whether they are inbound."""

    def adopt(self, snapshot: Snapshot) -> None:
        """Use this configuration from now on."""
        self._requests = RequestMetrics(self._registry, snapshot.telemetry, snapshot.clusters)
        self._connections = TcpMetrics(self._registry, snapshot.telemetry, snapshot.clusters, snapshot.endpoints)
        self._callers = Callers(snapshot.endpoints)
        self._denials.adopt(snapshot)
        node, measures = snapshot.telemetry.node, snapshot.telemetry.measures or BothMeasures()
        requests = [(family, REQUEST_LABELS) for family in self._requests.families]
        connections = [(family, TCP_LABELS) for family in tcp_families(self._registry)]
        for is_inbound, side in ((False, measures.client), (True, measures.server)):
            self._sides[is_inbound] = Side(side, requests, node), Side(side, connections, node)

    def begin(self) -> None:
        """A new Envoy has started, with all counts at zero."""
        self._before = {}

    async def poll(self) -> None:
        """Add the difference since the last read."""
        try:
            response = await self._admin.get(STATS, {"filter": FILTER, "usedonly": ""})
        except MeshdError:
            return
        before, identities = self._before, self._get_identities()
        page = response.body.decode("utf-8", "replace")
        self._denials.read(page)
        self._before = latest = read(page)
        for series, counted in latest.items():
            last = before.get(series, SeriesCounts())
            if counted != last:
                self._add(series, _exchange(series, identities, self._callers), counts_since(counted, last))

    def _add(self, tags: Series, exchange: Exchange, counted: SeriesCounts) -> None:
        assert self._requests is not None
        assert self._connections is not None
        if exchange.cluster.startswith(OWN_PORT_PREFIX):
            # The requests inside of this tunnel are counted.
            return
        numbers = counted.numbers
        requests, connections = self._sides[exchange.connection.direction is Direction.INBOUND]
        if stats.CONNECTIONS in numbers:
            counters = connections.children(
                self._connections.labels(exchange), _label_values(connections, tags, exchange)
            )
            names = (stats.CONNECTIONS, stats.CONNECTIONS, stats.BYTES_RECEIVED, stats.BYTES_SENT)
            for counter, name in zip(counters, names, strict=True):
                if counter is not None:
                    counter.value += numbers.get(name, 0.0)
            return
        labels = self._requests.labels(exchange)
        total, *histograms = requests.children(labels, _label_values(requests, tags, exchange))
        if total is not None:
            total.value += numbers.get(stats.REQUESTS, 0.0)
            upstream_tls, upstream_protocol = map(_has_value, tags[-3:-1])
            for each in transports_by(exchange, is_sent=upstream_protocol, has_upstream_tls=upstream_tls):
                transport_family(self._registry).labels(*labels, each).value += numbers.get(stats.REQUESTS, 0.0)
            # For a response of the supervisor's filters without a flag, this tag has the reason after a slash.
            reason = tags[_FLAGS_INDEX].partition("/")[2]
            if reason or not (upstream_protocol or exchange.flags):
                replies = ReplyMetrics(self._registry).replies
                replies.labels(*labels, reason or OTHER_REPLY).value += numbers.get(stats.REQUESTS, 0.0)
        for histogram, name in zip(histograms, BOUNDS, strict=True):
            if histogram is not None and name in counted.buckets:
                histogram.add(counted.buckets[name], numbers.get(name, 0.0))


def _label_values(side: Side, series: Series, exchange: Exchange) -> list[str]:
    """The values of the expressions of a Telemetry."""
    from_envoy = dict(_EXPRESSION_TAG.findall(series[-1]))
    values = list(side.values(FinishedExchange(exchange, 0.0, 0.0)))
    for index, expression in enumerate(side.texts):
        if not stats.follows_from_tags(expression):
            escaped = from_envoy.get(stats.expression_tag(expression), "-")
            values[index] = re.sub(r"\\(.)", r"\1", escaped) if _has_value(escaped) else UNKNOWN
    return values


def _exchange(series: Series, identities: Mapping[str, EndpointIdentity], callers: Callers) -> Exchange:
    """The labels that all requests of a series share."""
    side, cluster, endpoint, code, flags, grpc, identity, downstream_tls, *_ = series
    principal = identity.removeprefix("spiffe://") if identity.startswith("spiffe://") else ""
    direction = next(each for each, name in stats.SIDES.items() if name == side)
    info = ConnectionInfo(
        direction,
        _NO_ADDRESS,
        _NO_ADDRESS,
        0,
        principal,
        namespace_of(principal),
        tls=bool(principal) or _has_value(downstream_tls),
        mtls=bool(principal),
    )
    peer = identities.get(endpoint)
    return Exchange(
        info,
        RequestHead(b"GET", b"/"),
        0.0,
        cluster=cluster.removesuffix(HTTP1_SUFFIX).removesuffix(CLUSTER_SUFFIX),
        status=int(code) if code.isdigit() else 0,
        flags=[*_parse_flags(flags)],
        grpc=grpc.isdigit(),
        grpc_status=int(grpc) if grpc.isdigit() else -1,
        upstream_peer=peer.peer if peer is not None else None,
        upstream_mtls=peer is not None and peer.mutual,
        downstream_peer=callers.find(principal, "") if principal else None,
    )


def _has_value(tag: str) -> bool:
    return tag not in ("", "-")


def _parse_flags(text: str) -> Iterator[ResponseFlag]:
    for each in text.split(","):
        if each == "DR":
            # The client has reset its stream. meshd has one flag for that and for a closed connection.
            yield ResponseFlag.DOWNSTREAM_TERMINATION
        # Envoy has some values that meshd does not use.
        with suppress(ValueError):
            yield ResponseFlag(each)


@attrs.frozen(eq=False)
class EnvoyAdminPages:
    """The admin pages whose content comes from Envoy."""

    _engine: Engine
    _admin: EnvoyAdmin
    _metrics: EnvoyMetrics

    def pages(self) -> dict[str, Action]:
        """Admin pages that Envoy serves, not the supervisor."""
        return {
            STATS: Action(self.metrics),
            "/stats": Action(lambda query: self._page("/stats", query)),
            "/drain_listeners": Action(self._drain_listeners, changes=True),
            "/clusters": Action(lambda query: self._page("/clusters", query)),
            "/listeners": Action(lambda query: self._page("/listeners", query)),
            "/config_dump": Action(self.config_dump),
        }

    async def metrics(self, _query: Query) -> Page:
        """The metrics of both on one page. If Envoy does not respond, its part is missing."""
        await self._metrics.poll()
        meshd_page = metrics_page(self._engine.deps.registry)
        try:
            # Metrics that only serve as input for Istio's metrics are removed.
            envoy_page = (await self._admin.get(STATS, {"filter": ENVOY_STATS_FILTER})).body
        except MeshdError:
            return meshd_page
        assert not isinstance(meshd_page.body, bytes)
        return Page(_page_chunks(iter(meshd_page.body), envoy_page), content_type=meshd_page.content_type)

    async def config_dump(self, query: Query) -> Page:
        """Envoy's configuration, with the snapshot that it was translated from."""
        if "mask" in query:
            # Some values are known to be secret only by the fields next to them.
            return Page(b"?mask= is not supported: filter the page with jq\n", 400)
        page = await self._page("/config_dump", query)
        live = self._engine.config
        if page.status != 200:
            return page
        assert isinstance(page.body, bytes)
        dump = mask_data(json.loads(page.body))
        if live is not None:
            dump = {"version": live.snapshot.version, "snapshot": dump_snapshot(live.snapshot), **dump}
        return json_page(dump)

    async def _drain_listeners(self, query: Query) -> Page:
        # As in meshd's own proxy, a graceful drain closes no port.
        is_done = await self._admin.post(
            "/drain_listeners", {**query, "skip_exit": ""} if "graceful" in query else query
        )
        return Page(b"OK\n") if is_done else Page(b"Envoy has not begun to drain\n", 503)

    async def _page(self, path: str, query: Query) -> Page:
        try:
            response = await self._admin.get(path, query)
        except MeshdError as error:
            return Page(f"Envoy does not respond: {error}\n".encode(), 503)
        kind = response.headers.get(b"content-type") or b"text/plain"
        return Page(response.body, response.status, content_type=kind.decode("ascii", "replace"))


def _page_chunks(meshd_page: Iterator[bytes], envoy_page: bytes) -> Iterator[bytes]:
    yield from meshd_page
    for start in range(0, len(envoy_page), CHUNK_SIZE):
        yield envoy_page[start : start + CHUNK_SIZE]
