"""The API of the service graph: proxies send reports of their calls, and operators read the graph."""

from __future__ import annotations

import heapq
import json
import logging
import re
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Final
from urllib.parse import parse_qsl

import attrs
import trio

from meshd.control.api.proxy.handlers import ProxyApi
from meshd.control.api.requests import Request, Response, Routes, uncached_response
from meshd.control.graph.activity import ServiceActivity
from meshd.control.graph.builder import (
    HOUR,
    MINUTE,
    REPORT_DELAY,
    REQUESTS,
    CallReports,
    ReportedGraphEdge,
    Window,
    build_graph_edges,
    report_interval,
    service_of,
)
from meshd.control.graph.calls import RecordedCallsApi
from meshd.control.graph.figures import (
    LastHour,
    Measured,
    edge_traffic,
    had_traffic,
    loads,
    measure,
    minutes_of,
    request_counters,
    service_calls,
)
from meshd.control.graph.routes import RouteTable, route_table, undelivered_requests
from meshd.control.peers.messages import GraphReport
from meshd.control.registry.proxies import Nodes
from meshd.control.registry.status import Node, workload_of
from meshd.errors import ConfigError
from meshd.protocol.messages.graph import SERVER, WITHOUT_RESPONSE, Signals, TrafficRow
from meshd.protocol.messages.operator import GraphEdge, GraphNode, GraphResponse
from meshd.protocol.messages.proxy import read, write
from meshd.text import format_count

log = logging.getLogger(__name__)


MAX_WINDOW: Final = 3600
EDGES_PER_CHECKPOINT: Final = 50
"""The number of edges after which other tasks run. One edge with its history takes as long as fifty."""
MAX_EDGE_HISTORIES: Final = 200
"""The number of edges with a history. For thousands of edges, it would cost seconds of work and megabytes."""
WARNING_INTERVAL: Final = 600.0
"""Seconds between two warnings that the graph is full."""


@attrs.frozen
class GraphQuery:
    """The parameters of a request for the graph."""

    seconds: float = 60.0
    history: bool = False
    routes: str = ""
    """The name of a service, or the ID of a gateway, whose routes, instances and events are wanted."""
    services: bool = False
    """Whether the figures of services are wanted. With ``routes``, the response has only those of that service."""
    caller: str = ""
    """With both: the service whose calls the last hour has; "" for all callers."""
    exact: bool = False
    """Whether ``routes`` may be an outside host, although it is also the short name of a service."""

    @classmethod
    def read(cls, query: str) -> GraphQuery:
        """Parse a query such as ``seconds=60&history=1``.

        Raises:
            ConfigError: the query is invalid.
        """
        parameters = dict(parse_qsl(query, keep_blank_values=True))
        if unknown := set(parameters) - set(attrs.fields_dict(cls)):
            raise ConfigError(f"unknown parameter {min(unknown)[:80]!r}: expected {', '.join(attrs.fields_dict(cls))}")
        seconds = parameters.get("seconds", "60")
        if re.fullmatch(r"[0-9]{1,4}(\.[0-9]{1,6})?", seconds) is None or not 1 <= float(seconds) <= MAX_WINDOW:
            raise ConfigError(f"seconds: expected a number from 1 to {MAX_WINDOW}, found {seconds[:80]!r}")
        for name in ("history", "services", "exact"):
            if (value := parameters.get(name, "0")) not in ("0", "1"):
                raise ConfigError(f"{name}: expected 0 or 1, found {value[:80]!r}")
        return cls(
            float(seconds),
            history=parameters.get("history") == "1",
            routes=parameters.get("routes", ""),
            services=parameters.get("services") == "1",
            caller=parameters.get("caller", ""),
            exact=parameters.get("exact") == "1" or bool(parameters.get("caller")),
        )


def matching_services(name: str, nodes: Collection[GraphNode]) -> list[str]:
    """Return the services and gateways that a name means. A host may be shortened, and a workload means its service.

    A host outside the mesh matches only if nothing in the mesh does. A service is such a host until it registers.
    """
    return _matches(name, [node for node in nodes if node.kind != "outside"]) or _matches(name, nodes)


def _matches(name: str, nodes: Collection[GraphNode]) -> list[str]:
    if any(service_of(node) == name for node in nodes):
        return [name]
    by_host = {node.service for node in nodes if node.service.startswith(f"{name}.")}
    named = (node for node in nodes if name in (node.id, node.name, f"{node.name}.{node.namespace}"))
    return sorted(by_host or set(map(service_of, named)))


def _without_unanswered_calls(signals: Signals) -> Signals:
    """The caller's own network may have failed these. The services report the calls that have reached them."""

    def is_unanswered(row: TrafficRow) -> bool:
        return row.way != SERVER and any(reason in WITHOUT_RESPONSE for reason, _ in row.reasons)

    return attrs.evolve(signals, seen=tuple(row for row in signals.seen if not is_unanswered(row)), outcomes=())


async def _checkpoint(number: int) -> None:
    if number % EDGES_PER_CHECKPOINT == 0:
        await trio.lowlevel.checkpoint()


async def _write_list(items: Iterable[object]) -> bytes:
    """Write each item separately, so that a large graph does not block the event loop."""
    pieces = []
    for item in items:
        pieces.append(write(item))
        await _checkpoint(len(pieces))
    return b"[%b]" % b",".join(pieces)


@attrs.define(eq=False, repr=False)
class ServiceGraphApi:
    """The handlers of the service graph."""

    _reports: CallReports
    _nodes: Nodes
    _proxy_api: ProxyApi
    _wall_clock: Callable[[], float]
    _relay: Callable[[GraphReport], None] | None
    """Sends the report of a proxy to the other control planes."""
    _calls: RecordedCallsApi
    _activity: ServiceActivity
    _unreachable_peers: Callable[[], Iterable[str]]
    """Returns the names of the other control planes that do not respond."""
    _warned_at: float = attrs.field(default=0.0, init=False)

    @property
    def routes(self) -> Routes:
        return {(b"POST", "/v1/signals"): self.receive}

    async def receive(self, request: Request) -> Response:
        """``POST /v1/signals``."""
        node = self._proxy_api.node_of(request, left=True)
        reporter, signals, now = workload_of(node), read(Signals, request.body), self._wall_clock()
        if self._was_cut_off(node, signals.seconds, now):
            signals = _without_unanswered_calls(signals)
        self._reports.add(node.key, reporter, signals, now)
        if self._relay is not None:
            self._relay(GraphReport(node.key.spiffe_id, node.key.name, reporter, signals, now))
        left_out = self._reports.left_out(now)
        if left_out and now >= self._warned_at + WARNING_INTERVAL:
            self._warned_at = now
            log.warning("the service graph is full, so it omits some calls", extra={"left_out": left_out})
        return Response(204, headers=())

    def _was_cut_off(self, node: Node, seconds: float, now: float) -> bool:
        """Whether a proxy on another machine has missed its last reports, although this control plane was running."""
        nodes = self._nodes
        is_late = seconds > 2 * report_interval(len(nodes)) + REPORT_DELAY
        return is_late and not node.is_local and now - seconds > nodes.started and not nodes.has_just_resumed()

    async def show(self, query: str) -> Response:
        """``GET /v1/graph`` and ``GET /debug/graph``.

        Raises:
            ConfigError: the query is invalid.
        """
        graph_query, now = GraphQuery.read(query), self._wall_clock()
        keys = [node.key for node in self._nodes.local_and_remote]
        window = self._activity.window(graph_query.seconds)
        nodes = self._registered()
        connected = self._connected()
        absent = sorted(set(nodes) - connected)
        parts = await self._measure(
            build_graph_edges(self._reports.accounts, self._reports.nodes | nodes), window, graph_query
        )
        nodes |= {node.id: node for edge, _ in parts for node in (edge.source, edge.target)}
        nodes |= {node.id: node for node in self._activity.without_proxies(nodes.values())}
        reporting = self._reports.count_reporting(keys, now - max(graph_query.seconds, MINUTE))
        graph = GraphResponse(
            now,
            window.seconds,
            tuple(sorted(nodes.values(), key=lambda node: node.id)),
            silent=len(keys) - reporting,
            left_out=self._reports.left_out(now),
            connected=len(connected),
            absent=tuple(absent),
            summaries=tuple(self._activity.summaries(nodes.values())),
            gaps=self._gaps(graph_query.seconds, window, now),
        )
        members = {}
        if graph_query.routes:
            is_exact = graph_query.exact and graph_query.routes in map(service_of, nodes.values())
            matches = [graph_query.routes] if is_exact else matching_services(graph_query.routes, nodes.values())
            members["matches"] = json.dumps(matches).encode()
            graph_query = attrs.evolve(graph_query, routes=matches[0] if len(matches) == 1 else graph_query.routes)
            members |= await self._details(graph_query, [edge for edge, _ in parts])
        if graph_query.services:
            members |= await self._service_figures(parts, window, graph_query)
        else:
            members["edges"] = await self._write_edges(parts, window, history=graph_query.history)
            members["loads"] = await _write_list(loads(parts, window.seconds))
        more = b"".join(b',"%b":%b' % (name.encode(), value) for name, value in members.items())
        return uncached_response(write(graph)[:-1] + more + b"}")

    def _gaps(self, seconds: float, window: Window, now: float) -> tuple[str, ...]:
        gaps = []
        if self._activity.is_partial(seconds):
            gaps.append(f"the control plane has data for the last {window.seconds:.0f} s only")
        for name in self._unreachable_peers():
            gaps.append(f"the control plane {name} does not respond: the calls of its proxies may be missing")
        if left_out := self._reports.left_out(now):
            gaps.append(f"the graph is too large: {format_count(left_out, 'edge is', 'edges are')} not shown")
        return tuple(gaps)

    async def _measure(
        self, edges: Iterable[ReportedGraphEdge], window: Window, graph_query: GraphQuery
    ) -> list[Measured]:
        """Return the edges with traffic in the window, or within the last hour if the history is requested."""
        parts, hour = [], self._activity.window(HOUR)
        for number, edge in enumerate(edges, 1):
            part = measure(edge, window)
            if part.has_traffic or (graph_query.history and had_traffic(edge, hour)):
                parts.append(part)
            await _checkpoint(number)
        return parts

    async def _write_edges(self, parts: Sequence[Measured], window: Window, *, history: bool) -> bytes:
        minutes = {}
        if history:
            now, hour = self._wall_clock(), self._activity.window(HOUR)
            for edge, _ in heapq.nlargest(MAX_EDGE_HISTORIES, parts, key=lambda part: part.counters.get(REQUESTS, 0)):
                minutes[edge] = tuple(minutes_of((edge,), now, hour))
                await trio.lowlevel.checkpoint()

        def figures(part: Measured) -> GraphEdge:
            edge = edge_traffic(part, window.seconds)
            return attrs.evolve(edge, minutes=minutes.get(part.edge, ())) if minutes else edge

        return await _write_list(map(figures, parts))

    async def _service_figures(
        self, parts: Sequence[Measured], window: Window, graph_query: GraphQuery
    ) -> dict[str, bytes]:
        """Return the members of the response about all services, or about that of ``routes``."""
        members, target, seconds = {}, graph_query.routes, window.seconds
        if target:
            parts = [part for part in parts if target in (service_of(part.edge.source), service_of(part.edge.target))]
            incoming = [part for part in parts if service_of(part.edge.target) == target]
            charted = [edge for edge, _ in incoming if graph_query.caller in ("", service_of(edge.source))]
            minutes = []
            for minute in minutes_of(charted, self._wall_clock(), self._activity.window(HOUR)):
                minutes.append(minute)
                await trio.lowlevel.checkpoint()
            members["hour"] = write(LastHour.of(minutes, self._activity.known_seconds))
            members["edges"] = await self._write_edges(incoming, window, history=False)
        # The other ends of one service's calls have further calls.
        ends = (node for edge, _ in parts for node in (edge.source, edge.target))
        complete = {node.id for node in ends if target in ("", service_of(node))}
        services = (load for load in loads(parts, seconds, by_service=True) if target in ("", load.id))
        members["services"] = await _write_list(services)
        members["loads"] = await _write_list(load for load in loads(parts, seconds) if load.id in complete)
        members["calls"] = await _write_list(service_calls(parts, seconds))
        return members

    async def _details(self, graph_query: GraphQuery, edges: Sequence[ReportedGraphEdge]) -> dict[str, bytes]:
        """Return the members of the response for ``routes``."""
        target = graph_query.routes
        return {
            "routes": write(self._route_table(target, edges, self._activity.window(graph_query.seconds))),
            "instances": await _write_list(self._activity.rows_of(target, graph_query.seconds)),
            "events": await _write_list(self._activity.events(target)),
        }

    def _route_table(self, target: str, edges: Sequence[ReportedGraphEdge], window: Window) -> RouteTable:
        undelivered = undelivered_requests(edges, target, window, callers_report=self._calls.callers_report(target))
        total = request_counters([measure(edge, window) for edge in edges if service_of(edge.target) == target])
        return route_table(self._calls.route_reports.within(target, window), undelivered, window.seconds, total)

    def _connected(self) -> set[str]:
        """Return the IDs of the workloads that have a connected proxy."""
        connected_elsewhere = (self._nodes.remote[key] for key in self._nodes.remote_connected)
        return {workload_of(node).id for node in (*self._nodes.connected(), *connected_elsewhere)}

    def _registered(self) -> dict[str, GraphNode]:
        """Return the workloads of all proxies by ID, including those without calls and those of silent proxies."""
        running = map(workload_of, self._nodes.local_and_remote)
        nodes = {node.id: node for node in (*self._nodes.silent.workloads, *running)}
        for name, node in nodes.items():
            reported = self._reports.nodes.get(name)
            if reported is not None and reported.service:
                # After the first call, the graph knows better by which service the workload is called.
                nodes[name] = attrs.evolve(node, service=reported.service)
        return nodes
