"""The traffic of each route, and that it adds up to the totals of the graph."""

from __future__ import annotations

import json
from typing import Any

import attrs
import pytest

from meshd.control.graph.builder import GraphLimits, Window, complete_window
from meshd.control.graph.routes import MAX_ROWS, RETENTION, RouteReports, RouteTable, route_table
from meshd.protocol.messages.calls import CallKind, RecordedCalls
from meshd.protocol.messages.graph import upper_bound
from meshd.testing import Mesh
from meshd.testing.apps import respond
from tests.support.builders.resources import resource

HOST = "reviews.default.svc.cluster.local"
GET = CallKind(HOST, 9080, "cluster.local/ns/default/sa/page", "GET", "/reviews/*", status=200)
NOW = 1_800_000_000.0
LAST_MINUTE = Window(range(0), range(int(NOW) // 5 - 12, int(NOW) // 5), 60.0)


def calls(count: int = 60, ago: float = 0.0, bits: int = 3, **kind: Any) -> RecordedCalls:
    end = NOW - ago
    return RecordedCalls(attrs.evolve(GET, **kind), count, end - 5, end, (upper_bound(1 << bits),), (count,))


def table_of(*reported: RecordedCalls, limits: GraphLimits = GraphLimits(), target: str = HOST) -> RouteTable:
    reports = RouteReports(limits)
    for each in reported:
        reports.add(each, NOW)
    return route_table(reports.within(target, LAST_MINUTE), {}, LAST_MINUTE.seconds)


@pytest.mark.parametrize(
    ("status", "by_policy", "errors", "refused"),
    [
        (404, False, 0, 0),
        (503, False, 0.5, 0),
        (0, False, 0, 0),
        (499, False, 0, 0),
        (429, True, 0, 0.5),
        (403, False, 0, 0.5),
        (200, True, 0, 0.5),
        (302, True, 0, 0),
        (503, True, 0.5, 0),
    ],
)
def test_outcomes_are_those_of_the_graph(status: int, by_policy: bool, errors: float, refused: float) -> None:
    (row,) = table_of(calls(), calls(status=status, refused=by_policy, caller="")).rows
    assert (row.method, row.path, row.rate, row.errors, row.refused) == ("GET", "/reviews/*", 2.0, errors, refused)


@pytest.mark.parametrize("milliseconds", [0, 1, 20, 130, 1500, 20_000, 200_000, 3_000_000])
def test_the_range_of_a_quantile_contains_the_duration(milliseconds: int) -> None:
    (row,) = table_of(calls(bits=milliseconds.bit_length())).rows
    low, high = row.p50_range_ms
    assert low <= milliseconds < high
    assert milliseconds > 60_000 or high <= max(1, 2 * low)


def test_a_few_slow_requests_are_the_p99() -> None:
    (row,) = table_of(calls(98), calls(2, bits=10)).rows
    assert (row.p50_range_ms, row.p99_range_ms) == ((4, 8), (512, 1024))


def test_an_open_stream_has_no_duration() -> None:
    (row,) = table_of(RecordedCalls(GET, 1, NOW - 5, NOW)).rows
    assert row.p50_range_ms == ()


def test_only_http_requests_of_the_window_count() -> None:
    late = [calls(ago=ago) for ago in (60, 3600)]
    (row,) = table_of(*late, calls(6), calls(method="", path="", status=0)).rows
    assert row.rate == 0.1


def test_the_clock_of_a_proxy_may_be_ahead() -> None:
    assert table_of(calls(ago=-600)).rows[0].rate == 1.0


def test_a_gateway_has_its_own_routes_with_hosts() -> None:
    forwarded = calls(gateway="edge/door")
    assert table_of(forwarded).rows == ()
    assert table_of(forwarded, target="edge/door").rows[0].host == HOST


def test_further_routes_share_a_row() -> None:
    table = table_of(calls(600), *(calls(path=f"/users/name{number}") for number in range(300)), calls(path="*"))
    assert (len(table.rows), table.rows[0].path) == (MAX_ROWS, "/reviews/*")
    assert table.other is not None
    assert sum(row.rate for row in (*table.rows, table.other)) == 311


def test_the_slowest_and_the_failing_routes_have_rows() -> None:
    busy = (calls(path=f"/users/name{number}") for number in range(2 * MAX_ROWS))
    table = table_of(*busy, calls(1, bits=12, path="/slow"), calls(1, status=500, path="/failing"))
    assert [row.path for row in table.rows[MAX_ROWS:]] == ["/failing", "/slow"]


def test_the_routes_of_a_past_incident_stay_for_an_hour() -> None:
    reports, later = RouteReports(), 1800
    for each in (calls(bits=12, path="/slow"), calls(status=500, path="/failing"), calls(status=404, path="/scan")):
        reports.add(each, NOW)
    reports.add(calls(600, ago=-later), NOW + later)
    hour = complete_window(NOW + later + 10, 3600, 7, 0)
    table = route_table(reports.within(HOST, hour), {}, 60)
    assert {row.path: row.p99_range_ms[1] for row in table.rows} == {"/reviews/*": 8, "/slow": 4096, "/failing": 8}
    assert table.other is not None
    assert table.other.rate == 1, "the paths of a scanner share a row"
    reports.add(calls(ago=-3700), NOW + 3700)
    assert len(reports) == 1


def test_random_paths_do_not_hide_a_busy_route() -> None:
    scan = [calls(1, path=f"/scan{number}") for number in range(30)]
    table = table_of(*scan, calls(600), *scan, limits=GraphLimits(routes_of_one=10))
    assert (table.rows[0].path, table.rows[0].rate) == ("/reviews/*", 10)
    assert table.other is not None
    assert sum(row.rate for row in (*table.rows, table.other)) == pytest.approx(11)


def test_random_paths_do_not_hide_the_routes_of_other_services() -> None:
    scan = [calls(service=f"host{number // 20}", path=f"/scan{number}") for number in range(100)]
    (row,) = table_of(*scan, calls(6), *scan, limits=GraphLimits(routes=30, routes_of_one=10)).rows
    assert row.rate == 0.1


def test_huge_counts_do_not_fail_the_report_of_another_service() -> None:
    reported: list[RecordedCalls] = []
    for path in ("/a", "/b", "/c"):
        reported += [calls(2**53 - 1, ago=10, service="huge", path=path)] * 1025
        reported.append(calls(service="huge", path=path))
    (row,) = table_of(*reported, calls(6), limits=GraphLimits(routes=3)).rows
    assert row.rate == 0.1


def test_a_report_of_an_hour_counts_in_part() -> None:
    (row,) = table_of(RecordedCalls(GET, 7200, NOW - 3600, NOW)).rows
    assert row.rate == 2


def test_memory_is_bounded_and_freed() -> None:
    reports = RouteReports(GraphLimits(routes=10, routes_of_one=3))
    for number in range(100):
        reports.add(calls(service=f"host{number // 10}", path=f"/name{number}"), NOW)
        assert len(reports) <= 10
    assert 0 < len(reports.within("host0", LAST_MINUTE)) <= 3
    reports.add(calls(ago=-RETENTION), NOW + RETENTION)
    assert len(reports) == 1


RULES = (
    resource(
        "VirtualService",
        "reviews",
        "{hosts: [reviews], http: ["
        "{match: [{uri: {exact: /aborted}}], fault: {abort: {httpStatus: 500, percentage: {value: 100}}},"
        " route: [{destination: {host: reviews}}]},"
        "{retries: {attempts: 2, retryOn: 5xx}, route: [{destination: {host: reviews}}]}]}",
    ),
    (
        "{apiVersion: meshd.dev/v1, kind: RateLimit, metadata: {name: reviews}, spec: {selector: {matchLabels: "
        "{app: reviews}}, limits: [{requests: 2, per: hour, to: [{operation: {methods: [POST]}}]}]}}"
    ),
    resource(
        "AuthorizationPolicy",
        "reviews",
        "{selector: {matchLabels: {app: reviews}}, action: DENY, rules: [{to: [{operation: {paths: [/admin]}}]}]}",
    ),
)


def counted(*rows: dict[str, Any]) -> tuple[int, ...]:
    """The requests, errors and refused requests in a minute."""
    return tuple(round(60 * sum(row["rate"] * row.get(key, 1) for row in rows)) for key in ("", "errors", "refused"))


async def graph_with_routes(mesh: Mesh, target: str) -> Any:
    await mesh.sleep(20)
    return json.loads((await mesh.control.components.api.graph.show(f"routes={target}")).body)


@pytest.mark.slow
async def test_routes_add_up_to_the_totals_with_retries_limits_and_faults(mesh: Mesh) -> None:
    await mesh.service("reviews", lambda request: respond(503 if request.path == "/broken" else 200))
    await mesh.service("page")
    await mesh.apply(*RULES)
    await mesh.sleep(70)
    for number in range(5):
        await mesh.call("page", "GET", f"http://reviews:9080/reviews/{number}?token=secret")
        await mesh.call("page", "POST", "http://reviews:9080/reviews")
    for path in ("broken", "admin", "aborted"):
        await mesh.call("page", "GET", f"http://reviews:9080/{path}")
    graph = await graph_with_routes(mesh, HOST)
    rows, undelivered = graph["routes"]["rows"], graph["routes"]["undelivered"]
    assert {f"{row['method']} {row['path']}": counted(row) for row in rows} == {
        "GET /reviews/*": (5, 0, 0),
        "POST /reviews": (5, 0, 3),
        "GET /broken": (3, 3, 0),
        "GET /admin": (1, 0, 1),
    }
    assert counted(undelivered) == (1, 1, 0)
    assert counted(*rows, undelivered) == counted(*({"refused": 0, **edge} for edge in graph["edges"]))


@pytest.mark.slow
async def test_routes_follow_the_period(mesh: Mesh) -> None:
    await mesh.service("reviews")
    await mesh.service("page")
    await mesh.call("page", "GET", "http://reviews:9080/earlier")
    await mesh.sleep(300)
    await mesh.call("page", "GET", "http://reviews:9080/later")
    for seconds, paths in ((60, ["/later"]), (600, ["/earlier", "/later"])):
        routes = (await graph_with_routes(mesh, f"{HOST}&seconds={seconds}"))["routes"]
        assert [row["path"] for row in routes["rows"]] == paths


@pytest.mark.slow
async def test_a_name_means_what_its_link_names(mesh: Mesh) -> None:
    await mesh.service("reviews", b"rows", port=5432, protocol="tcp")
    await mesh.service("page")
    await mesh.gateway()
    await mesh.call("page", "GET", "http://reviews/")
    for name, meant in (
        ("reviews", HOST),
        ("reviews&exact=1", "reviews"),
        ("istio-ingressgateway.istio-system", "istio-system/istio-ingressgateway"),
    ):
        assert (await graph_with_routes(mesh, f"{name}&seconds=600"))["matches"] == [meant]


@pytest.mark.slow
async def test_the_routes_of_an_external_service_include_undelivered_requests(mesh: Mesh) -> None:
    await mesh.service("page")
    spec = "{hosts: [api.example], ports: [{name: http, number: 80, protocol: HTTP}], resolution: STATIC}"
    await mesh.apply(resource("ServiceEntry", "api", spec))
    await mesh.sleep(70)
    assert (await mesh.call("page", "GET", "http://api.example/orders/17")).status == 503
    routes = (await graph_with_routes(mesh, "api.example"))["routes"]
    assert [(row["path"], counted(row)) for row in routes["rows"]] == [("/orders/*", (1, 1, 0))]
    assert not routes.get("undelivered")
