"""The API of the service graph: proxies send reports of their calls, and operators read the graph."""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Final
from urllib.parse import parse_qsl

import attrs
import trio

from meshd.control.api.proxy.handlers import ProxyApi
from meshd.control.api.requests import Request, Response, Routes, uncached_response
from meshd.control.graph.activity import ServiceActivity
from meshd.control.graph.builder import (
    MINUTE,
    UNKNOWN_HOSTS,
    CallReports,
    ReportedGraphEdge,
    Window,
    build_graph_edges,
    edge_history,
    edge_traffic,
)
from meshd.control.graph.calls import RecordedCallsApi
from meshd.control.graph.routes import RouteTable, route_table, undelivered_requests
from meshd.control.peers.messages import GraphReport
from meshd.control.registry.proxies import Nodes
from meshd.control.registry.status import Node, workload_of
from meshd.errors import ConfigError
from meshd.protocol.messages.graph import Signals
from meshd.protocol.messages.operator import GraphEdge, GraphNode, GraphResponse
from meshd.protocol.messages.proxy import read, write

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
    """The host of a service, or the ID of a gateway, whose routes, instances and events are wanted."""

    @classmethod
    def read(cls, query: str) -> GraphQuery:
        """Parse a query such as ``seconds=60&history=1``.

        Raises:
            ConfigError: the query is invalid.
        """
        parameters = dict(parse_qsl(query, keep_blank_values=True))
        if unknown := set(parameters) - {"seconds", "history", "routes"}:
            raise ConfigError(f"unknown parameter {min(unknown)[:80]!r}: expected seconds, history or routes")
        seconds, history = parameters.get("seconds", "60"), parameters.get("history", "0")
        if re.fullmatch(r"[0-9]{1,4}(\.[0-9]{1,6})?", seconds) is None or not 1 <= float(seconds) <= MAX_WINDOW:
            raise ConfigError(f"seconds: expected a number from 1 to {MAX_WINDOW}, found {seconds[:80]!r}")
        if history not in ("0", "1"):
            raise ConfigError(f"history: expected 0 or 1, found {history[:80]!r}")
        routes = parameters.get("routes", "")
        if routes and float(seconds) > MINUTE:
            raise ConfigError(f"routes: only the last minute is kept; set seconds to at most {MINUTE}")
        return cls(float(seconds), history == "1", routes)


async def _checkpoint(number: int, edge: GraphEdge) -> None:
    if edge.minutes or number % EDGES_PER_CHECKPOINT == EDGES_PER_CHECKPOINT - 1:
        await trio.lowlevel.checkpoint()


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
    _warned_at: float = attrs.field(default=0.0, init=False)

    @property
    def routes(self) -> Routes:
        return {(b"POST", "/v1/signals"): self.receive}

    async def receive(self, request: Request) -> Response:
        """``POST /v1/signals``."""
        node = self._proxy_api.node_of(request, left=True)
        reporter, signals, now = workload_of(node), read(Signals, request.body), self._wall_clock()
        self._reports.add(node.key, reporter, signals, now)
        if self._relay is not None:
            self._relay(GraphReport(node.key.spiffe_id, node.key.name, reporter, signals, now))
        left_out = self._reports.left_out(now)
        if left_out and now >= self._warned_at + WARNING_INTERVAL:
            self._warned_at = now
            log.warning("the service graph is full, so it omits some calls", extra={"left_out": left_out})
        return Response(204, headers=())

    async def show(self, query: str) -> Response:
        """``GET /v1/graph`` and ``GET /debug/graph``.

        Raises:
            ConfigError: the query is invalid.
        """
        graph_query, now = GraphQuery.read(query), self._wall_clock()
        keys = [node.key for node in self._members()]
        window = self._activity.window(graph_query.seconds)
        nodes = self._registered()
        connected = self._connected()
        absent = sorted(set(nodes) - connected)
        pieces = []
        edges = await self._edges(nodes, window, graph_query)
        for each, edge in edges:
            nodes |= {each.source.id: each.source, each.target.id: each.target}
            # Write each edge separately, so that a large graph does not block the event loop.
            pieces.append(write(edge))
            await _checkpoint(len(pieces), edge)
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
        )
        body = write(graph)[:-1] + b',"edges":[%b]' % b",".join(pieces)
        if graph_query.routes:
            body += b',"routes":%b' % write(self._route_table(graph_query.routes, [each for each, _ in edges], window))
            body += b',"instances":[%b]' % b",".join(map(write, self._activity.rows_of(graph_query.routes)))
            body += b',"events":[%b]' % b",".join(map(write, self._activity.events(graph_query.routes)))
        return uncached_response(body + b"}")

    def _route_table(self, target: str, edges: Sequence[ReportedGraphEdge], window: Window) -> RouteTable:
        undelivered = undelivered_requests(edges, target, window, callers_report=self._calls.callers_report(target))
        return route_table(self._calls.route_reports.within(target, window), undelivered, window.seconds)

    async def _edges(
        self, nodes: Mapping[str, GraphNode], window: Window, graph_query: GraphQuery
    ) -> Sequence[tuple[ReportedGraphEdge, GraphEdge]]:
        """Return the edges with traffic in the window, or within the last hour if the history is requested."""
        edges = []
        for number, each in enumerate(build_graph_edges(self._reports.accounts, {**self._reports.nodes, **nodes})):
            edge = edge_traffic(each, window)
            # The waits for several unknown hosts have an edge without any calls.
            has_history = graph_query.history and not (each.target == UNKNOWN_HOSTS and edge.tls_unknown)
            if edge.rate or edge.bytes_rate or edge.open_connections or has_history:
                edges.append((each, edge))
            await _checkpoint(number, edge)
        if graph_query.history:
            busiest = sorted(range(len(edges)), key=lambda index: edges[index][1].rate, reverse=True)
            for number, index in enumerate(busiest[:MAX_EDGE_HISTORIES]):
                each, edge = edges[index]
                edges[index] = each, attrs.evolve(edge, minutes=tuple(edge_history(each)))
                await _checkpoint(number, edges[index][1])
        return edges

    def _members(self) -> list[Node]:
        """An intercept is on the map only while it makes calls."""
        return [node for node in self._nodes.local_and_remote if not node.workload.is_intercept]

    def _connected(self) -> set[str]:
        """Return the IDs of the workloads that have a connected proxy."""
        connected_elsewhere = (self._nodes.remote[key] for key in self._nodes.remote_connected)
        return {workload_of(node).id for node in (*self._nodes.connected(), *connected_elsewhere)}

    def _registered(self) -> dict[str, GraphNode]:
        """Return the workloads of all proxies by ID, including those without calls and those of silent proxies."""
        nodes = {node.id: node for node in (*self._nodes.silent.workloads, *map(workload_of, self._members()))}
        for name, node in nodes.items():
            reported = self._reports.nodes.get(name)
            if reported is not None and reported.service:
                # After the first call, the graph knows better by which service the workload is called.
                nodes[name] = attrs.evolve(node, service=reported.service)
        return nodes
