"""Both ends of a call tell of it, and it counts once."""

from __future__ import annotations

from typing import Any

import attrs

from meshd.control.graph.builder import CallReports, GraphLimits, build_graph_edges, edge_of, minutes_of, window
from meshd.protocol.messages.graph import CLIENT, HELD, LOST, SERVER, Seen, Signals
from meshd.protocol.messages.operator import GraphEdge, GraphNode

NOW = 1_700_000_010.0
PAGE, REVIEWS = (
    GraphNode(f"default/{name}-v1", f"{name}-v1", "default", "sidecar", f"{name}.default.svc.cluster.local", "v1")
    for name in ("productpage", "reviews")
)
OTHER = attrs.evolve(REVIEWS, id="default/reviews-v2", name="reviews-v2", version="v2")
GATEWAY = GraphNode("default/ingress", "ingress", "default", "gateway")


def seen(way: str, other: GraphNode | None, requests: int = 60, *, took: float = 10.0, **more: Any) -> Seen:
    said = {"workload": other.name, "namespace": other.namespace} if other is not None else {}
    usual = {"protocol": "http", "times": (took,), "counts": (requests,), "secure": True}
    return Seen(way, **{**usual, **said, "requests": requests, **more})


def picture(*told: tuple[GraphNode, Seen]) -> dict[str, GraphEdge]:
    """What each has seen in the minute before."""
    memory = CallReports()
    for teller, each in told:
        memory.hear(teller.id, teller, Signals(60.0, (each,)), NOW)
    found = (edge_of(each, window(NOW, 60, 0, 0)) for each in build_graph_edges(memory.accounts, memory.nodes))
    return {f"{edge.source} {edge.target} {edge.protocol}": edge for edge in found}


def test_a_call_counts_once_and_its_server_knows_best() -> None:
    ((name, edge),) = picture(
        (PAGE, seen(CLIENT, REVIEWS, took=1000.0)), (REVIEWS, seen(SERVER, PAGE, errors=6))
    ).items()
    assert name == "default/productpage-v1 default/reviews-v1 http"
    assert (edge.rate, edge.errors, edge.mutual_tls, edge.p50_ms) == (1.0, 0.1, 1.0, 9.0)


def test_what_never_came_there_the_caller_tells() -> None:
    (edge,) = picture(
        (PAGE, seen(LOST, REVIEWS, 20, errors=20, secure=False, took=1.0)), (REVIEWS, seen(SERVER, PAGE, 60))
    ).values()
    assert (round(edge.rate, 3), edge.errors, edge.mutual_tls) == (1.333, 0.25, 1.0)


def test_an_injected_delay_is_seen() -> None:
    (edge,) = picture((PAGE, seen(HELD, REVIEWS, 30, took=3000.0)), (REVIEWS, seen(SERVER, PAGE, 60))).values()
    assert edge.rate == 1.0, "the server has counted them, too"
    assert (edge.p50_ms, edge.p99_ms) == (10.0, 3137.0)


def test_calls_that_reached_nobody_belong_to_the_service() -> None:
    lost = seen(LOST, None, service=REVIEWS.service, errors=60)
    assert "default/productpage-v1 default/reviews-v1 http" in picture((PAGE, lost), (REVIEWS, seen(SERVER, PAGE)))
    several = picture((PAGE, lost), (REVIEWS, seen(SERVER, PAGE)), (OTHER, seen(SERVER, PAGE)))
    assert several[f"default/productpage-v1 {REVIEWS.service} http"].errors == 1
    assert "default/productpage-v1 nowhere http" in picture((PAGE, seen(LOST, None, errors=60)))


def test_strangers_and_hosts_outside_are_shown() -> None:
    found = picture(
        (GATEWAY, seen(CLIENT, PAGE)),
        (PAGE, seen(SERVER, GATEWAY)),
        (PAGE, seen(CLIENT, None, service="example.com", secure=False)),
        (REVIEWS, seen(SERVER, None, secure=False)),
    )
    assert {name: edge.mutual_tls for name, edge in found.items()} == {
        "unknown default/ingress http": 0.0,
        "default/ingress default/productpage-v1 http": 1.0,
        "default/productpage-v1 example.com http": 0.0,
        "unknown default/reviews-v1 http": 0.0,
    }


def test_a_server_of_bytes_tells_callers_of_one_identity_apart_no_further_than_by_name() -> None:
    common = attrs.evolve(REVIEWS, id="default/reviews", name="reviews")
    tcp = {"protocol": "tcp", "times": (), "counts": ()}
    found = picture(
        (REVIEWS, seen(CLIENT, PAGE, **tcp)), (OTHER, seen(CLIENT, PAGE, **tcp)), (PAGE, seen(SERVER, common, **tcp))
    )
    assert list(found) == [
        "default/reviews-v1 default/productpage-v1 tcp",
        "default/reviews-v2 default/productpage-v1 tcp",
    ]


def test_each_minute_of_the_last_hour_is_told() -> None:
    memory = CallReports()
    for minute in range(70):
        memory.hear(1, REVIEWS, Signals(60.0, (seen(SERVER, PAGE, minute + 1),)), NOW + 60 * minute)
    (edge,) = build_graph_edges(memory.accounts, memory.nodes)
    minutes = tuple(minutes_of(edge))
    assert len(minutes) == 60
    assert minutes[-1].at == (NOW + 60 * 69) // 60 * 60
    assert sum(each.requests for each in minutes) == sum(range(12, 71)) + 5, "and half of the one before"


def test_there_is_a_limit_and_it_is_told() -> None:
    memory = CallReports(GraphLimits(accounts=3, accounts_of_one=2))
    rows = tuple(seen(CLIENT, None, service=f"host-{number}") for number in range(4))
    memory.hear(1, PAGE, Signals(5.0, rows), NOW)
    assert (len(memory), memory.left_out(NOW)) == (2, 2)
    memory.hear(2, REVIEWS, Signals(5.0, rows), NOW)
    assert (len(memory), memory.left_out(NOW)) == (3, 3)
    memory.hear(2, REVIEWS, Signals(5.0, ()), NOW + 3700)
    assert (len(memory), memory.left_out(NOW + 3700)) == (0, 0)
    memory.hear(1, PAGE, Signals(5.0, rows), NOW + 3700)
    assert len(memory) == 2


def test_names_of_clusters_are_plain_words() -> None:
    rows = [Seen(LOST, "http", service=name, requests=1) for name in ("", "PassthroughCluster", "BlackHoleCluster")]
    rows.append(Seen(LOST, "http", service="blocked: shop.example", requests=1))
    reports = CallReports()
    reports.hear("one", PAGE, Signals(1.0, tuple(rows)), 1e9)
    edges = build_graph_edges(reports.accounts, reports.nodes)
    assert [(each.target.id, each.target.name) for each in edges] == [
        ("blocked", "blocked calls"),
        ("blocked: shop.example", "blocked: shop.example"),
        ("nowhere", "no route"),
        ("unknown-hosts", "unknown hosts"),
    ]
