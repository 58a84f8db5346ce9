"""Calls for the tests of guards and verdicts."""

from __future__ import annotations

from meshd.control.guards.verdict import Sample
from meshd.protocol.messages.graph import BOUNDS, CLIENT, LOST, TrafficRow
from meshd.protocol.messages.operator import GraphNode

GATEWAY = GraphNode("mesh/door", "door", "mesh", "gateway")
NO_ROUTE = "no route: shop.example.com"


def row(service: str, status: int, count: int) -> TrafficRow:
    is_routed = service != NO_ROUTE
    return TrafficRow(
        CLIENT if is_routed else LOST,
        "http",
        workload=service if is_routed else "",
        namespace="default",
        service=service,
        requests=count,
        errors=count * (status >= 500),
        refused=count * (status == 403),
        rejected=count * (status == 404),
        redirected=count * (status == 301),
    )


def timed(counts):
    """Good calls, from their number by milliseconds."""
    assert set(counts) <= set(BOUNDS)
    return Sample(sum(counts.values()), durations=tuple(counts.get(each, 0) for each in BOUNDS))
