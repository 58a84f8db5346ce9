"""Tables fit a terminal, whatever names are in them."""

from __future__ import annotations

import attrs
import pytest

from meshd.cli.graph.client import filter_graph, no_calls_message, node_ids_by_name, unknown_names
from meshd.cli.graph.text import (
    displayed_names,
    dot_lines,
    edge_table,
    format_rate,
    format_share,
    load_table,
    mermaid_lines,
    sort_edges_by_call_order,
)
from meshd.cli.top.screen import Ranking, header_lines, page_lines, ranking_json
from meshd.protocol.messages.operator import GraphNode, InstanceSummary
from tests.cli.graphs import GATEWAY, OUTSIDE, PAGE, RATINGS, REVIEWS, SLOW, edge, graph, workload


def test_the_mesh_is_a_table_in_the_order_of_a_request() -> None:
    assert edge_table(SLOW, sort_edges_by_call_order(SLOW.edges), 80) == [
        "FROM                  TO                    REQ/S  ERRORS  P50  P99  MTLS",
        "(outside)             istio-ingressgateway    5.0    5.0%  2 s  2 s    no",
        "istio-ingressgateway  productpage-v1          5.0    5.0%  2 s  2 s   yes",
        "productpage-v1        reviews-v1              5.0       -  2 s  2 s   yes",
        "reviews-v1            ratings-v1              5.0       -  2 s  2 s   yes",
    ]


def test_refusals_have_a_column_when_there_are_any() -> None:
    found = graph(edge(PAGE, REVIEWS, 4.0, refused=0.25), edge(REVIEWS, RATINGS, 2.0))
    assert edge_table(found, found.edges, 80) == [
        "FROM            TO          REQ/S  ERRORS  REFUSED   P50   P99  MTLS",
        "productpage-v1  reviews-v1    5.0       -      25%  4 ms  4 ms   yes",
        "reviews-v1      ratings-v1    5.0       -        -  2 ms  2 ms   yes",
    ]
    assert 'label="5.0/s, 4 ms, 25% refused", color=orange' in "".join(dot_lines(found))
    assert "12% refused" in header_lines(found, "rate", "now", "")[0]


def test_no_data_is_not_zero_and_tls_is_not_plaintext() -> None:
    gone = GraphNode("gone", f"{REVIEWS.service} (v2)", "default", "service", REVIEWS.service, "v2")
    found = graph(
        edge(OUTSIDE, GATEWAY, 4.0, mutual_tls=0.0, tls=1.0),
        edge(OUTSIDE, PAGE, 4.0, mutual_tls=0.0, tls=0.999),
        edge(PAGE, gone, 0.0, errors=1.0, mutual_tls=0.0, tls_unknown=True),
        edge(PAGE, RATINGS, 0.0, 0.0, protocol="tcp"),
        nodes=(gone,),
    )
    assert edge_table(found, found.edges, 100) == [
        "FROM            TO                    REQ/S  ERRORS   P50   P99     MTLS",
        "(outside)       istio-ingressgateway    5.0       -  4 ms  4 ms      tls",
        "(outside)       productpage-v1          5.0       -  4 ms  4 ms  99% tls",
        "productpage-v1  reviews.default (v2)    5.0    100%   n/a   n/a      n/a",
        "productpage-v1  ratings-v1              0.0     n/a   tcp   tcp      yes",
    ]
    assert "0 s" not in "".join((*dot_lines(found), *load_table(found, Ranking.of(found, (), "rate").loads[2:], 80)))
    assert header_lines(graph(), "rate", "now", "")[0] == "now  no requests in the last 60 s"


def test_who_call_each_other_are_in_it_too() -> None:
    circle = [edge(PAGE, REVIEWS, 1.0), edge(REVIEWS, PAGE, 1.0), edge(RATINGS, RATINGS, 1.0)]
    assert sorted(each.source for each in sort_edges_by_call_order(circle)) == sorted(each.source for each in circle)


def test_long_and_strange_names_do_no_harm() -> None:
    long = workload("a-service-with-a-name-that-nobody-can-remember-v2")
    strange = GraphNode("x", "evil\x1b[2J", "", "outside")
    found = graph(edge(long, strange, 1.0, 12345.0, mutual_tls=0.5), nodes=(long, strange))
    lines = edge_table(found, found.edges, 80)
    assert max(map(len, lines)) <= 80
    assert lines[1].startswith("a-service-with")
    assert "…" in lines[1]
    assert "\x1b" not in "".join((*lines, *dot_lines(found), *mermaid_lines(found)))
    assert max(map(len, edge_table(found, found.edges, 120))) > 80
    assert long.name in edge_table(found, found.edges, 0)[1], "other programs get whole names"


def test_names_of_two_namespaces_are_told_apart() -> None:
    twin = workload("reviews-v1", "prod")
    host = GraphNode("b.default.svc.cluster.local", "b.default.svc.cluster.local", "", "service")
    found = displayed_names((OUTSIDE, REVIEWS, twin, RATINGS, host))
    assert list(found.values()) == ["(outside)", "reviews-v1.default", "reviews-v1.prod", "ratings-v1", "b.default"]


@pytest.mark.parametrize(
    ("name", "left"),
    [("reviews", 2), ("reviews-v1", 2), ("default/ratings", 1), ("ratings.default", 1), ("re", 0), ("default", 0)],
)
def test_a_name_narrows_it_down(name: str, left: int) -> None:
    found = filter_graph(SLOW, (name,))
    assert len(found.edges) == left
    assert len(found.nodes) == (left + 1 if left else 0)


def test_what_matters_comes_first() -> None:
    assert Ranking.of(SLOW, (), "time").loads[0].id == RATINGS.id
    assert Ranking.of(SLOW, (), "errors").edges[0].target in (GATEWAY.id, PAGE.id)
    only = Ranking.of(SLOW, ("productpage",), "rate")
    assert [load.id for load in only.loads] == [PAGE.id]
    assert set(ranking_json(SLOW, only)) == {"at", "seconds", "workloads", "edges", "gaps"}


def test_a_page_has_as_much_as_fits() -> None:
    found = Ranking.of(SLOW, (), "rate")
    assert len(page_lines(SLOW, found, 80)) == 11
    for height in range(5, 15):
        lines = page_lines(SLOW, found, 80, height)
        assert len(lines) <= height
        assert any(line.startswith("WORKLOAD") for line in lines)
        assert any(line.startswith("FROM") for line in lines)
    assert "5.0 requests/s" in header_lines(graph(edge(PAGE, RATINGS, 1.0)), "rate", "12:00:00", "")[0]
    empty = attrs.evolve(SLOW, edges=())
    assert page_lines(empty, Ranking.of(empty, (), "rate"), 80) == [
        "there were no requests in the last 60 s; new ones appear within a few seconds"
    ]


def test_who_is_misspelt_is_not_taken_for_idle() -> None:
    idle = attrs.evolve(SLOW, edges=())
    assert no_calls_message(idle, ("reviews",)).startswith("there were no requests from or to reviews in the last 60 s")
    assert no_calls_message(SLOW, ("reviwes", "ratings")).endswith(
        "named reviwes had requests in the last 60 s; did you mean reviews?"
    )
    assert page_lines(SLOW, Ranking.of(SLOW, ("zebra",), "rate"), 80)[0].startswith(
        "no workload or service named zebra"
    )


def test_without_proxies_an_empty_graph_means_nothing() -> None:
    nothing = attrs.evolve(graph(), connected=0)
    assert no_calls_message(nothing, ()).startswith("no proxy is connected")
    some = attrs.evolve(
        graph(), connected=2, summaries=(InstanceSummary(REVIEWS.id, "error", "no instance works", ""),)
    )
    assert no_calls_message(some, ()).endswith("reviews-v1: no instance works; `meshd proxy-status` shows why")
    assert "no instance" not in no_calls_message(some, ("ratings-v1",))


@pytest.mark.parametrize("sources", [0, 1, 3])
@pytest.mark.parametrize("width", [0, 80])
def test_tables_have_any_number_of_rows(sources: int, width: int) -> None:
    callers = [workload(f"caller-v{number}") for number in range(sources)]
    made = graph(*(edge(each, RATINGS, 1.0) for each in callers), nodes=tuple(callers))
    for name in ("caller-v0", "ratings-v1", "unknown"):
        lines = page_lines(made, Ranking.of(made, (name,), "rate"), width)
        assert lines, name
    if sources:
        (first, *rest) = page_lines(made, Ranking.of(made, ("caller-v0",), "rate"), width, 10)
        assert (first.split()[:2], len(rest)) == (["FROM", "TO"], 1), "it only calls others"
    assert len(edge_table(made, made.edges, width)) == sources + 1
    assert len(load_table(made, [], width)) == 1


def test_pictures_are_what_graphviz_and_mermaid_read() -> None:
    quoted = attrs.evolve(PAGE, name='a"b\\')
    found = graph(edge(quoted, RATINGS, 3.0, errors=0.5), edge(REVIEWS, RATINGS, 0.0, protocol="tcp"))
    found = attrs.evolve(found, nodes=(quoted, RATINGS, REVIEWS))
    lines = list(dot_lines(found))
    assert '  "default/productpage-v1" [label="a\\"b\\\\", shape=box];' in lines
    assert '  "default/productpage-v1" -> "default/ratings-v1" [label="5.0/s, 3 ms, 50% fail", color=red];' in lines
    assert list(mermaid_lines(found)) == [
        "flowchart LR",
        '  n0["a#34;b#92;"]',
        '  n1["ratings-v1"]',
        '  n2["reviews-v1"]',
        '  n0 -->|"5.0/s, 3 ms, 50% fail"| n1',
        '  n2 -->|"5.0 connections/s"| n1',
        "  linkStyle 0 stroke:red",
    ]


def test_numbers_are_short_and_never_hide_anything() -> None:
    assert [format_rate(each) for each in (0, 0.017, 0.5, 12.34, 123.4, 12_345)] == [
        "0.0",
        "0.02",
        "0.5",
        "12.3",
        "123",
        "12k",
    ]
    assert [format_share(each) for each in (0, 0.00001, 0.0123, 0.0996, 1)] == ["-", "0.1%", "1.2%", "10%", "100%"]


def test_a_proxy_of_proxy_status_is_its_workload() -> None:
    page = {PAGE.id}
    for name in ("productpage-v1.vm.15006", "productpage-v1.vm.15006.default", "default/productpage-v1.vm.15006"):
        assert node_ids_by_name(SLOW, (name,)) == page
    for name in ("productpage-v11", "productpage-v1.example.com", "other/productpage-v1.vm.15006", "nothing"):
        assert unknown_names(SLOW, (name, "reviews")) == [name]
    shorter = graph(nodes=(workload("productpage"),))
    assert node_ids_by_name(shorter, ("productpage-v1.vm.15006",)) == page
