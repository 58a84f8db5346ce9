"""Counters for edges of which a test states only the figures."""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter

from meshd.control.graph import builder
from meshd.control.graph.figures import Measured
from meshd.protocol.messages.graph import DURATION_BUCKETS, SERVER
from meshd.protocol.messages.operator import GraphEdge, GraphResponse

SECONDS = 1e6
"""The time of the counters. It is so long that rounding changes no figure."""


def measured(graph: GraphResponse) -> list[Measured]:
    nodes = {node.id: node for node in graph.nodes}
    account = builder.Account(builder.CallReportKey(SERVER, "", "", "", ""))
    return [
        Measured(
            builder.ReportedGraphEdge(nodes[edge.source], nodes[edge.target], edge.protocol, (account,)),
            _counters(edge),
        )
        for edge in graph.edges
    ]


def _counters(edge: GraphEdge) -> builder.Counters:
    requests = edge.rate * SECONDS
    arrived = 0 if edge.tls_unknown else requests or SECONDS
    counters = {
        builder.REQUESTS: requests,
        builder.ERRORS: requests * edge.errors,
        builder.REFUSED: requests * edge.refused,
        builder.ARRIVED: arrived,
        builder.SECURE: arrived * edge.mutual_tls,
        builder.TLS: arrived * edge.tls,
        builder.BYTES: edge.bytes_rate * SECONDS,
        builder.OPEN: edge.open_connections * SECONDS,
        builder.WAITING: edge.waiting_connections * SECONDS,
    }
    p50, p99 = (edge.wait_p50_ms, edge.wait_p99_ms) if edge.protocol == "tcp" else (edge.p50_ms, edge.p99_ms)
    if p50:
        counters |= {
            builder.FIRST_BUCKET + at: share * (requests or SECONDS) for at, share in _shares(p50, p99).items()
        }
    return {counter: round(count) for counter, count in counters.items() if round(count)}


def _shares(p50: float, p99: float) -> dict[int, float]:
    """The buckets of a histogram with these percentiles. If they are close, all durations are in one bucket."""
    (low, low_position), (high, high_position) = _bucket(p50), _bucket(p99)
    if not 0 < low < high - 2:
        return {low: 1.0}
    shares: dict[int, float] = Counter()  # type: ignore[assignment]
    shares[low - 1], shares[low] = 0.5 - 0.4 * low_position, 0.4
    shares[high], shares[high + 1] = 0.01, 0.01 * high_position
    shares[low + 1] = 1 - sum(shares.values())
    return shares


def _bucket(milliseconds: float) -> tuple[int, float]:
    """The bucket of a duration, and its position in it from 0 to 1."""
    at = bisect_left(DURATION_BUCKETS, milliseconds)
    begin = DURATION_BUCKETS[at - 1] if at else 0.0
    return at, (milliseconds - begin) / (DURATION_BUCKETS[at] - begin)
