"""The figures of the graph agree with the calls that were made, whenever the proxies report them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from random import Random
from typing import Any

import pytest

from meshd.control.graph.api import matching_services
from meshd.control.graph.builder import HOUR, CallReports, build_graph_edges, complete_window
from meshd.control.graph.figures import Measured, edge_traffic, loads, measure, minutes_of, service_calls
from meshd.protocol.messages.graph import CLIENT, SERVER, Signals, TrafficRow
from meshd.protocol.messages.operator import GraphNode

START = 1_700_000_040.0
LATE = 7.0
WEB, OTHER, V1, V2 = (
    GraphNode(f"default/{name}", name, "default", "sidecar", f"{name.partition('-')[0]}.default.svc.cluster.local")
    for name in ("web", "other", "shop-v1", "shop-v2")
)
Reported = tuple[GraphNode, TrafficRow]


def row(way: str, other: GraphNode | None, requests: int, took: float = 2.0, **more: Any) -> TrafficRow:
    names = {"workload": other.name, "namespace": other.namespace} if other else {}
    return TrafficRow(
        way, **{"protocol": "http", "times": (took,), "counts": (requests,), **names, **more}, requests=requests
    )


def parts_at(reports: CallReports, now: float, seconds: float = 60) -> list[Measured]:
    window = complete_window(now, seconds, LATE, START)
    parts = (measure(edge, window) for edge in build_graph_edges(reports.accounts, reports.nodes))
    return [part for part in parts if part.has_traffic]


def parts_of(*reported: Reported) -> list[Measured]:
    reports = CallReports()
    for reporter, each in reported:
        reports.add(reporter.id, reporter, Signals(1.0, (each,)), START + 2)
    return parts_at(reports, START + 30)


def counts(parts: Iterable[Measured]) -> dict[str, tuple[int, int]]:
    """The requests and errors of each edge."""
    edges = {f"{part.edge.source.name}>{part.edge.target.name}": edge_traffic(part, 1) for part in parts}
    return {name: (round(edge.rate), round(edge.rate * edge.errors)) for name, edge in edges.items()}


def test_percentiles_of_a_service_come_from_all_its_requests() -> None:
    parts = parts_of(
        (V1, row(SERVER, WEB, 80)), (V2, row(SERVER, WEB, 20, 2000.0)), (WEB, row(SERVER, None, 100, 500.0))
    )
    by_name = {load.id: load for load in loads(parts, 10, by_service=True)}
    (call,) = (each for each in service_calls(parts, 10) if each.source == WEB.service)
    for figures in (by_name[V1.service], call):
        assert (figures.rate, figures.p50_ms, figures.p99_ms) == (10, 1.85, 1980)
    assert by_name[WEB.service].own_ms == pytest.approx(450 - 0.2 * 1800 - 0.8 * 1.8)
    assert (by_name["unknown"].rate, by_name["unknown"].sent_rate) == (0, 10)


def test_beside_requests_only_failed_connections_count() -> None:
    connections = row(SERVER, OTHER, 50, 800.0, protocol="tcp", errors=10)
    load, *_ = loads(parts_of((V1, row(SERVER, WEB, 90)), (V1, connections)), 1)
    assert (load.protocol, load.rate, load.errors, load.p99_ms < 2, load.wait_p50_ms) == ("http", 100, 0.1, True, 715)


@pytest.mark.parametrize("protocol", ["http", "grpc", "tcp"])
@pytest.mark.parametrize("strangers", [0, 3])
def test_plaintext_calls_count_once(protocol: str, strangers: int) -> None:
    found = parts_of(
        (WEB, row(CLIENT, V1, 10, errors=2, protocol=protocol)),
        (OTHER, row(CLIENT, V1, 5, protocol=protocol)),
        (V1, row(SERVER, None, 15 + strangers, errors=2, protocol=protocol)),
    )
    unknown = {"unknown>shop-v1": (strangers, 0)} if strangers else {}
    assert counts(found) == {"web>shop-v1": (10, 2), "other>shop-v1": (5, 0), **unknown}


def test_calls_before_and_after_a_change_of_the_mode_count() -> None:
    secure = ((WEB, row(CLIENT, V1, 30, secure=True)), (V1, row(SERVER, WEB, 30, secure=True)))
    (part,) = parts_of(*secure, (WEB, row(CLIENT, V1, 10)), (V1, row(SERVER, None, 10)))
    assert (edge_traffic(part, 1).rate, edge_traffic(part, 1).mutual_tls) == (40, 0.75)


@pytest.mark.parametrize("secure", [True, False])
def test_a_failed_attempt_counts_where_it_failed(secure: bool) -> None:
    caller = WEB if secure else None
    found = parts_of(
        (WEB, row(CLIENT, V1, 10, retries=4, secure=secure)),
        (V1, row(SERVER, caller, 10, secure=secure)),
        (V2, row(SERVER, caller, 4, errors=4, secure=secure)),
    )
    assert counts(found) == {"web>shop-v1": (10, 0), "web>shop-v2": (4, 4)}


@pytest.mark.slow
@pytest.mark.parametrize("has_strangers", [False, True])
def test_the_moments_of_reports_invent_no_caller_and_hide_none(has_strangers: bool) -> None:
    chance, reports = Random(1), CallReports()
    unreported: Counter[GraphNode] = Counter()
    last = {WEB: START, V1: START}
    for node in last:
        reports.add(node.id, node, Signals(1.0, (row(CLIENT, V1, 1) if node is WEB else row(SERVER, None, 1),)), START)
    seen = []
    for second in range(1, 900):
        now, burst = START + second, chance.choice([0, 0, 0, 1, 40])
        unreported.update({WEB: burst, V1: burst + 2 * has_strangers})
        for node in (WEB, V1):
            if now - last[node] >= chance.choice([4, 5]):
                each = row(CLIENT, V1, unreported[node]) if node is WEB else row(SERVER, None, unreported[node])
                reports.add(node.id, node, Signals(now - last[node], (each,)), now)
                last[node], unreported[node] = now, 0
        if second % 3 == 0 and (second > 300 or not has_strangers):
            seen.append("unknown>shop-v1" in counts(parts_at(reports, now)))
    assert set(seen) == {has_strangers}


@pytest.mark.parametrize("started", [0.0, 0.5, 31.0, 59.5])
@pytest.mark.parametrize("age", [15, 70, 200, HOUR - 60])
def test_the_calls_of_the_first_second_stay_for_an_hour(started: float, age: float) -> None:
    reports, start = CallReports(), START + started
    reports.add(1, V1, Signals(0.4, (row(SERVER, WEB, 20),)), start + 0.4)
    reports.add(1, V1, Signals(1.0, (row(SERVER, WEB, 1),)), start + age)
    window = complete_window(start + age, HOUR, LATE, start, reports.first_call)
    assert counts(measure(edge, window) for edge in build_graph_edges(reports.accounts, reports.nodes)) == {
        "web>shop-v1": (20, 0)
    }
    assert age - LATE - 6 < window.seconds <= age - LATE + 1


def test_a_steady_rate_is_the_same_for_a_whole_hour() -> None:
    reports = CallReports()
    for minute in range(1, 65):
        reports.add(1, V1, Signals(60.0, (row(SERVER, WEB, 600),)), START + 60 * minute + 5)
    window = complete_window(START + 60 * 64 + 5, HOUR, LATE, START)
    (edge,) = build_graph_edges(reports.accounts, reports.nodes)
    assert edge_traffic(measure(edge, window), window.seconds).rate == 10


def test_a_short_name_means_the_services_that_have_it() -> None:
    elsewhere = GraphNode("prod/web", "web", "prod", "sidecar", "web.prod.svc.cluster.local")
    found = [
        matching_services(name, (WEB, V1, V2, elsewhere)) for name in ("shop", "shop-v2", "web", "web.prod", "sho")
    ]
    assert found == [[V1.service], [V1.service], [WEB.service, elsewhere.service], [elsewhere.service], []]


def test_a_service_of_the_mesh_is_preferred_to_an_outside_host() -> None:
    outside = [GraphNode(host, host, "", "outside", host) for host in ("shop", "shop.example.com")]
    found = [matching_services(name, (V1, *outside)) for name in ("shop", "shop.example.com")]
    assert found == [[V1.service], ["shop.example.com"]]


@pytest.mark.parametrize(("lost", "p50_ms"), [(0, 1.8), (5, 90.0)])
def test_the_moments_of_reports_do_not_decide_whose_latency_counts(lost: int, p50_ms: float) -> None:
    chance, reports = Random(1), CallReports()
    errors = [chance.choice([0, 0, 1, 3]) for _ in range(200)]
    seen = set()
    for second in range(5, 200):
        failed = sum(errors[second - 5 : second])
        if second % 5 == 0:
            sent = row(CLIENT, V1, 20 + lost, 100.0, errors=failed + lost * 3, secure=True)
            reports.add(1, WEB, Signals(5.0, (sent,)), START + second)
        elif second % 5 == 3:
            reports.add(2, V1, Signals(5.0, (row(SERVER, WEB, 20, errors=failed, secure=True),)), START + second)
        elif second % 5 == 4 and second > 70:
            (part,) = parts_at(reports, START + second)
            seen.add(edge_traffic(part, 60).p50_ms)
    hour = complete_window(START + 200, HOUR, LATE, START)
    seen.update(minute.p50_ms for minute in minutes_of([part.edge], START + 200, hour) if not lost)
    assert seen == {p50_ms}
