"""The traffic of each workload, computed from the edges to it, and the orders of ``meshd top``. Pure."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final

import attrs

from meshd.grouping import grouped
from meshd.protocol.messages.operator import GraphEdge, GraphResponse


@attrs.frozen
class Load:
    """The traffic of a workload. Durations are milliseconds."""

    id: str
    protocol: str
    rate: float
    """Requests per second; new connections if its protocol is ``tcp``."""
    errors: float
    """The share of failed requests."""
    p50_ms: float
    p99_ms: float
    own_ms: float
    """The approximate average time that the workload itself needs, without the services that it calls by HTTP or gRPC."""
    refused: float = 0.0
    """The share of requests that were refused."""
    has_tcp_calls: bool = False
    """Whether ``own_ms`` includes a wait for TCP connections, such as those to a database."""


def workload_loads(graph: GraphResponse) -> tuple[Load, ...]:
    """One row for each workload with incoming requests."""
    incoming = grouped((edge.target, edge) for edge in graph.edges)
    outgoing = grouped((edge.source, edge) for edge in graph.edges)
    return tuple(_load(name, edges, outgoing.get(name, ())) for name, edges in incoming.items())


def _load(name: str, edges: Sequence[GraphEdge], outgoing: Sequence[GraphEdge]) -> Load:
    requests = [edge for edge in edges if edge.protocol != "tcp"]
    counted = requests or edges
    rate = sum(edge.rate for edge in counted)
    failed = sum(edge.rate * edge.errors for edge in counted)
    waited = sum(edge.rate * edge.mean_ms for edge in outgoing if edge.protocol != "tcp")
    own_ms = (sum(edge.rate * edge.mean_ms for edge in requests) - waited) / rate if rate else 0.0
    return Load(
        id=name,
        protocol=counted[0].protocol,
        rate=rate,
        errors=failed / rate if rate else 0.0,
        p50_ms=quantile(requests, 0.5),
        p99_ms=quantile(requests, 0.99),
        own_ms=max(own_ms, 0.0),
        refused=sum(edge.rate * edge.refused for edge in counted) / rate if rate else 0.0,
        has_tcp_calls=bool(requests) and any(edge.protocol == "tcp" for edge in outgoing),
    )


def quantile(edges: Sequence[GraphEdge], share: float) -> float:
    """The approximate time in milliseconds within which this share of the requests of several edges ends."""
    busy = [edge for edge in edges if edge.rate and edge.p50_ms]
    if len(busy) < 2:
        return {0.5: busy[0].p50_ms, 0.99: busy[0].p99_ms}[share] if busy else 0.0
    total = sum(edge.rate for edge in busy)
    previous_ms, previous_share = 0.0, 0.0
    for duration_ms in sorted({each for edge in busy for each in (edge.p50_ms, edge.p90_ms, edge.p99_ms)}):
        reached = sum(edge.rate * _share_within(edge, duration_ms) for edge in busy) / total
        if reached >= share:
            return previous_ms + (duration_ms - previous_ms) * (share - previous_share) / (reached - previous_share)
        previous_ms, previous_share = duration_ms, reached
    return previous_ms


def _share_within(edge: GraphEdge, duration_ms: float) -> float:
    """The share of an edge's requests that end within this number of milliseconds."""
    low, share = 0.0, 0.0
    for duration, quantile in ((edge.p50_ms, 0.5), (edge.p90_ms, 0.9), (edge.p99_ms, 0.99)):
        if duration_ms < duration:
            return share + (quantile - share) * (duration_ms - low) / (duration - low)
        low, share = duration, quantile
    return share


SortKey = Callable[[Load | GraphEdge], tuple[float, ...]]
ORDERS: Final[Mapping[str, SortKey]] = {
    "rate": lambda each: (each.rate,),
    "errors": lambda each: (each.rate * each.errors, each.rate),
    "time": lambda each: (each.own_ms if isinstance(each, Load) else each.p99_ms, each.rate),
}
"""The sort keys: most requests, most failures, or highest latency."""
