"""Both ends of a call tell of it, and it counts once."""

from __future__ import annotations

from typing import Any

import attrs
from hypothesis import given
from hypothesis import strategies as st

from meshd.control.graph.builder import (
    ARRIVED,
    BYTES,
    ERRORS,
    FIRST_BUCKET,
    MINUTE,
    REQUESTS,
    SECURE,
    SLOT,
    CallReports,
    GraphLimits,
    add_counters,
    build_graph_edges,
    complete_window,
    counters_of,
    duration_quantile,
    mean_duration,
    overlapping_intervals,
    pack_counters,
    report_interval,
    slice_counters,
    unpack_counters,
)
from meshd.control.graph.figures import edge_traffic, measure, minutes_of
from meshd.protocol.messages.graph import CLIENT, DURATION_BUCKETS, HELD, LOST, SERVER, OutcomeRow, Signals, TrafficRow
from meshd.protocol.messages.operator import GraphEdge, GraphNode

NOW = 1_700_000_010.0
PAGE, REVIEWS = (
    GraphNode(f"default/{name}-v1", f"{name}-v1", "default", "sidecar", f"{name}.default.svc.cluster.local", "v1")
    for name in ("productpage", "reviews")
)
OTHER = attrs.evolve(REVIEWS, id="default/reviews-v2", name="reviews-v2", version="v2")
GATEWAY = GraphNode("default/ingress", "ingress", "default", "gateway")


def seen(way: str, other: GraphNode | None, requests: int = 60, *, took: float = 10.0, **more: Any) -> TrafficRow:
    content = {"workload": other.name, "namespace": other.namespace} if other is not None else {}
    usual = {"protocol": "http", "times": (took,), "counts": (requests,), "secure": True}
    return TrafficRow(way, **{**usual, **content, "requests": requests, **more})


def picture(*reported: tuple[GraphNode, TrafficRow]) -> dict[str, GraphEdge]:
    """What each has seen in the minute before."""
    memory = CallReports()
    for teller, each in reported:
        memory.add(teller.id, teller, Signals(60.0, (each,)), NOW)
    found = (
        edge_traffic(measure(each, complete_window(NOW, 60, 0, 0)), 60)
        for each in build_graph_edges(memory.accounts, memory.nodes)
    )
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


def test_calls_that_reached_nobody_belong_to_their_version() -> None:
    lost = (PAGE, seen(LOST, None, service=REVIEWS.service, version="v2", errors=60, secure=False))
    stable = (REVIEWS, seen(SERVER, PAGE, service=REVIEWS.service))
    found = picture(lost, stable, (OTHER, seen(SERVER, PAGE, 0)))
    assert {edge.target: edge.errors for edge in found.values()} == {REVIEWS.id: 0, OTHER.id: 1}
    found = picture(lost, stable)
    assert {edge.target: (edge.errors, edge.tls_unknown) for edge in found.values()} == {
        REVIEWS.id: (0, False),
        f"{REVIEWS.service} (v2)": (1, True),
    }


def test_a_service_without_instances_is_not_outside_the_mesh() -> None:
    reports = CallReports()
    reports.add(1, PAGE, Signals(5.0, (seen(LOST, None, service=REVIEWS.service),)), NOW)
    (edge,) = build_graph_edges(reports.accounts, reports.nodes)
    assert (edge.target.kind, edge.target.namespace, edge.target.service) == ("service", "default", REVIEWS.service)


def test_errors_that_only_the_caller_saw_count() -> None:
    """One of two replicas hangs, and reports nothing."""
    (edge,) = picture((PAGE, seen(CLIENT, REVIEWS, 60, errors=30)), (REVIEWS, seen(SERVER, PAGE, 30))).values()
    assert (edge.rate, edge.errors) == (1.0, 0.5)


def test_a_gateway_reports_all_its_clients() -> None:
    def clients(**counts: int) -> tuple[float, float, bool]:
        edge = picture(
            (GATEWAY, seen(CLIENT, PAGE, **counts)),
            (GATEWAY, seen(CLIENT, None, service="example.com", secure=False)),
            (PAGE, seen(SERVER, GATEWAY)),
        )["unknown default/ingress http"]
        return edge.rate, edge.tls, edge.tls_unknown

    assert clients(client_tls=45, client_plaintext=15) == (2.0, 0.75, False)
    assert clients() == (2.0, 0.0, True), "the gateway has not reported how its clients connect"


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
        memory.add(1, REVIEWS, Signals(60.0, (seen(SERVER, PAGE, minute + 1),)), NOW + 60 * minute)
    (edge,) = build_graph_edges(memory.accounts, memory.nodes)
    minutes = tuple(minutes_of((edge,), NOW + 60 * 69, complete_window(NOW + 60 * 69, 3600, 0, 0)))
    assert len(minutes) == 60
    assert minutes[-1].at == (NOW + 60 * 69) // 60 * 60
    assert sum(each.requests for each in minutes) == sum(range(12, 71)) + 5, "and half of the one before"


def test_there_is_a_limit_and_it_is_told() -> None:
    memory = CallReports(GraphLimits(accounts=3, accounts_of_one=2))
    rows = tuple(seen(CLIENT, None, service=f"host-{number}") for number in range(4))
    memory.add(1, PAGE, Signals(5.0, rows), NOW)
    assert (len(memory), memory.left_out(NOW)) == (2, 2)
    memory.add(2, REVIEWS, Signals(5.0, rows), NOW)
    assert (len(memory), memory.left_out(NOW)) == (3, 3)
    memory.add(2, REVIEWS, Signals(5.0, ()), NOW + 3700)
    assert (len(memory), memory.left_out(NOW + 3700)) == (0, 0)
    memory.add(1, PAGE, Signals(5.0, rows), NOW + 3700)
    assert len(memory) == 2


def test_names_of_clusters_are_plain_words() -> None:
    rows = [
        TrafficRow(LOST, "http", service=name, requests=1) for name in ("", "PassthroughCluster", "BlackHoleCluster")
    ]
    rows.append(TrafficRow(LOST, "http", service="blocked: shop.example", requests=1))
    reports = CallReports()
    reports.add("one", PAGE, Signals(1.0, tuple(rows)), 1e9)
    edges = build_graph_edges(reports.accounts, reports.nodes)
    assert [(each.target.id, each.target.name) for each in edges] == [
        ("blocked", "blocked calls"),
        ("blocked: shop.example", "blocked: shop.example"),
        ("nowhere", "no route"),
        ("unknown-hosts", "unknown hosts"),
    ]


FIGURES = st.dictionaries(st.integers(0, 50), st.integers(1, 2**53), max_size=10)


def test_what_a_proxy_tells_is_counted() -> None:
    reported = TrafficRow(
        SERVER, "http", secure=True, requests=3, errors=5, bytes=10, times=(10.0, 9.0, 1e9), counts=(1, 1, 1)
    )
    at = DURATION_BUCKETS.index(10.0)
    expected = {
        REQUESTS: 3,
        ERRORS: 3,
        SECURE: 3,
        ARRIVED: 3,
        BYTES: 10,
        FIRST_BUCKET + at: 2,
        FIRST_BUCKET + len(DURATION_BUCKETS): 1,
    }
    assert counters_of(reported) == expected


@given(FIGURES)
def test_what_is_packed_comes_out_again(figures: dict[int, int]) -> None:
    assert unpack_counters(pack_counters(figures)) == figures


@given(
    st.dictionaries(st.integers(0, 50), st.integers(1, 10**9), max_size=10),
    st.floats(0, 10_000),
    st.integers(0, 4_000_000).map(lambda milliseconds: milliseconds / 1000),
    st.sampled_from((5, 60)),
)
def test_nothing_is_lost_among_pieces_of_time(
    figures: dict[int, int], begin: float, lasted: float, length: int
) -> None:
    whole: dict[int, int] = {}
    for _, done, upto in overlapping_intervals(begin, begin + lasted, length):
        part = slice_counters(figures, done, upto)
        assert all(count > 0 for count in part.values())
        add_counters(whole, part)
    assert whole == figures


def test_means_are_those_of_the_middle() -> None:
    at = FIRST_BUCKET + DURATION_BUCKETS.index(10.0)
    assert mean_duration({REQUESTS: 5}) == 0
    assert mean_duration({at: 3, FIRST_BUCKET: 1}) == (3 * 9 + 0.25) / 4
    assert mean_duration({FIRST_BUCKET + len(DURATION_BUCKETS): 1}) == DURATION_BUCKETS[-1]


def test_quantiles_are_read_between_two_bounds() -> None:
    at = FIRST_BUCKET + DURATION_BUCKETS.index(10.0)
    assert duration_quantile({}, 0.5) == 0
    assert duration_quantile({at: 100}, 0.5) == 9.0
    assert duration_quantile({at: 98, FIRST_BUCKET + DURATION_BUCKETS.index(1000.0): 2}, 0.99) == 900.0
    assert duration_quantile({FIRST_BUCKET + len(DURATION_BUCKETS): 1}, 0.99) == DURATION_BUCKETS[-1]
    assert duration_quantile({FIRST_BUCKET: 1}, 0.5) == 0.25


WINDOW_END = 1_000_000_000.0


def test_the_last_minute_ends_when_the_last_report_is_here() -> None:
    found = complete_window(WINDOW_END + 3, 60, 7, 0)
    assert (found.slots.start * SLOT, found.slots.stop * SLOT) == (WINDOW_END - 65, WINDOW_END - 5)
    assert found.seconds == 60
    assert not found.minutes


def test_a_longer_time_has_whole_minutes_and_what_follows() -> None:
    found = complete_window(WINDOW_END, 600, 7, 0)
    assert found.minutes.stop * MINUTE == found.slots.start * SLOT
    assert abs(found.seconds - 600) <= 30


def test_a_control_plane_that_has_just_begun_knows_less() -> None:
    found = complete_window(WINDOW_END, 600, 7, WINDOW_END - 32)
    assert found.seconds == 22
    assert complete_window(WINDOW_END, 60, 7, WINDOW_END - 1).seconds == 1


@given(st.floats(WINDOW_END, WINDOW_END + 3600), st.integers(1, 3600), st.integers(7, 62), st.floats(0, 5000))
def test_no_window_has_gaps_or_reaches_beyond_what_is_known(now: float, seconds: int, late: int, age: float) -> None:
    found = complete_window(now, seconds, late, now - age)
    if found.minutes:
        assert found.minutes.stop * MINUTE == found.slots.start * SLOT
        assert found.minutes.start >= (now - age) // MINUTE
        assert len(found.minutes) <= 60
    if found.slots:
        assert found.slots.stop * SLOT <= now - late
        assert found.slots.start >= (now - age) // SLOT
    assert len(found.slots) * SLOT <= 60
    assert 0 < found.seconds <= max(seconds + 31, SLOT)


def test_proxies_of_large_meshes_tell_less_often() -> None:
    assert [report_interval(nodes) for nodes in (0, 500, 1000, 2001, 50_000)] == [5, 5, 10, 21, 60]


def test_hanging_calls_to_the_build_of_a_rollout_count_for_its_workload() -> None:
    memory = CallReports()
    memory.add(REVIEWS.id, REVIEWS, Signals(60.0, ()), NOW)
    memory.add(PAGE.id, PAGE, Signals(60.0, (), (OutcomeRow(REVIEWS.service, "1.1.0", "", "hanging", 3),)), NOW)
    assert [each.target for each in build_graph_edges(memory.accounts, memory.nodes)] == [REVIEWS]


def test_a_workload_with_two_services_keeps_one_of_them() -> None:
    reports, reporter = CallReports(), GraphNode("default/web", "web", "default", "sidecar")
    rows = [TrafficRow(SERVER, "http", service="web", requests=9), TrafficRow(SERVER, "http", service="m", requests=1)]
    for now, seen in enumerate((rows[::-1], rows, rows[::-1])):
        reports.add("proxy", reporter, Signals(1.0, tuple(seen)), now)
        assert reports.nodes[reporter.id].service == "web"
