"""A mesh whose ratings are slow."""

from __future__ import annotations

from typing import Any

import attrs

from meshd.control.graph.figures import loads
from meshd.protocol.messages.operator import GraphEdge, GraphNode, GraphResponse
from tests.support.builders.graphs import SECONDS, measured

OUTSIDE = GraphNode("unknown", "unknown", "", "unknown")
GATEWAY = GraphNode("istio-system/istio-ingressgateway", "istio-ingressgateway", "istio-system", "gateway")


def workload(name: str, namespace: str = "default") -> GraphNode:
    service = f"{name.rpartition('-')[0]}.{namespace}.svc.cluster.local"
    return GraphNode(f"{namespace}/{name}", name, namespace, "sidecar", service, name.rpartition("-")[2])


PAGE, REVIEWS, RATINGS = map(workload, ("productpage-v1", "reviews-v1", "ratings-v1"))


def edge(source: GraphNode, target: GraphNode, took: float, rate: float = 5.0, **more: Any) -> GraphEdge:
    usual = {"protocol": "http", "errors": 0.0, "bytes_rate": 100.0, "mutual_tls": 1.0}
    times = {"p50_ms": took, "p90_ms": took, "p99_ms": took, "mean_ms": took}
    return GraphEdge(source.id, target.id, rate=rate, **{**usual, **times, **more})


def graph(*edges: GraphEdge, nodes: tuple[GraphNode, ...] = ()) -> GraphResponse:
    response = GraphResponse(1.7e9, 60.0, (OUTSIDE, GATEWAY, PAGE, REVIEWS, RATINGS, *nodes), edges)
    return attrs.evolve(response, loads=tuple(loads(measured(response), SECONDS)))


SLOW = graph(
    edge(REVIEWS, RATINGS, 2000.0),
    edge(PAGE, REVIEWS, 2010.0),
    edge(GATEWAY, PAGE, 2040.0, errors=0.05),
    edge(OUTSIDE, GATEWAY, 2045.0, errors=0.05, mutual_tls=0.0),
)
