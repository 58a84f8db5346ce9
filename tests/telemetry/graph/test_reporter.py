"""The control plane is told who called whom, from what Istio's metrics have counted."""

from __future__ import annotations

from typing import Any

import attrs
import pytest

from meshd.errors import ResponseFlag
from meshd.protocol.messages.graph import CLIENT, HELD, LOST, SERVER, TrafficRow
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import BothMeasures, Measures, MetricChange, ServedPort, Tag, Telemetry
from meshd.request.exchange import Exchange
from meshd.telemetry.graph.reporter import SERIES_PER_STEP, PendingReport, ServiceGraphReporter
from meshd.telemetry.metrics.istio import RequestMetrics, TcpMetrics, count_requests
from meshd.telemetry.metrics.prometheus import Registry
from meshd.telemetry.observers import ObserverContext, Reader
from tests.support.builders.exchanges import PAGE_PEER, REVIEWS_CLUSTER, REVIEWS_PEER, reviews_exchange, tell

SERVICE = "reviews.default.svc.cluster.local"
SENT = {"upstream_host": "10.0.0.3:9080", "upstream_local": "10.0.0.2:40000"}


class MetricsReporter:
    def __init__(self) -> None:
        self.registry = Registry()
        telemetry = Telemetry(
            node=PAGE_PEER, served=(ServedPort("inbound|9080||", "page.default.svc", "page", "default"),)
        )
        self.metrics = RequestMetrics(self.registry, telemetry, [REVIEWS_CLUSTER])
        self.tcp = TcpMetrics(self.registry, telemetry, [REVIEWS_CLUSTER])
        self.signals = ServiceGraphReporter(self.registry)

    def count(self, direction: Direction, *flags: ResponseFlag, took: float = 0.012, **changes: Any) -> None:
        found = reviews_exchange(direction, **{**(SENT if "upstream_peer" in changes else {}), **changes})
        found.flags.extend(flags)
        tell(Reader(self.metrics.read), found, took)

    def collect(self) -> list[PendingReport]:
        return [report for some in self.signals.collect() for report in some]

    def tell(self) -> set[TrafficRow]:
        found = self.collect()
        for _, done in found:
            done()
        return {seen for seen, _ in found}


@pytest.fixture
def reporter():
    return MetricsReporter()


def test_a_caller_tells_whom_it_called_and_how_that_went(reporter) -> None:
    reasons = {"reasons": (("503", 1),)}
    for status in (200, 200, 503):
        reporter.count(
            Direction.OUTBOUND, upstream_peer=REVIEWS_PEER, upstream_mtls=True, status=status, bytes_received=8
        )
    assert reporter.tell() == {
        TrafficRow(CLIENT, "http", "reviews-v2", "default", "v2", SERVICE, True, 3, 1, 150, (12.5,), (3,), **reasons),
    }
    assert reporter.tell() == set(), "it was told"
    reporter.count(Direction.OUTBOUND, upstream_peer=REVIEWS_PEER, upstream_mtls=True, took=4000)
    (seen,) = reporter.tell()
    assert (seen.requests, seen.errors, seen.times) == (1, 0, (3_600_000.0 * 2,))


def test_what_could_not_be_told_is_told_later(reporter) -> None:
    reporter.count(Direction.OUTBOUND, upstream_peer=REVIEWS_PEER)
    assert len(reporter.collect()) == 1
    reporter.count(Direction.OUTBOUND, upstream_peer=REVIEWS_PEER)
    (seen,) = reporter.tell()
    assert seen.requests == 2


def test_a_server_tells_who_called(reporter) -> None:
    inbound = {"cluster": "inbound|9080||"}
    reporter.count(Direction.INBOUND, **inbound)
    connection = attrs.evolve(
        reviews_exchange(Direction.INBOUND).connection, mtls=True, principal="cluster.local/ns/jobs/sa/nightly"
    )
    reporter.count(Direction.INBOUND, **inbound, connection=connection)
    reporter.count(Direction.INBOUND, **inbound, connection=connection, downstream_peer=REVIEWS_PEER, status=0)
    failed = {"secure": True, "errors": 1, "reasons": (("0", 1),)}
    common = {
        "service": "page.default.svc",
        "requests": 1,
        "bytes": 42,
        "times": (12.5,),
        "counts": (1,),
    }
    assert reporter.tell() == {
        TrafficRow(SERVER, "http", **common),
        TrafficRow(SERVER, "http", "nightly", "jobs", secure=True, **common),
        TrafficRow(SERVER, "http", "reviews-v2", "default", "v2", **failed, **common),
    }


def test_what_went_nowhere_or_was_delayed_is_told_apart(reporter) -> None:
    reporter.count(Direction.OUTBOUND, ResponseFlag.NO_HEALTHY_UPSTREAM, status=503)
    reporter.count(Direction.OUTBOUND, ResponseFlag.DELAY_INJECTED, ResponseFlag.FAULT_INJECTED, status=500)
    reporter.count(Direction.OUTBOUND, ResponseFlag.DELAY_INJECTED, upstream_peer=REVIEWS_PEER)
    reporter.count(Direction.GATEWAY, ResponseFlag.NO_ROUTE, status=404, cluster="")
    found = {(seen.way, seen.workload, seen.service): (seen.requests, seen.errors) for seen in reporter.tell()}
    assert found == {(LOST, "", SERVICE): (2, 2), (HELD, "reviews-v2", SERVICE): (1, 0), (LOST, "", ""): (1, 0)}


def test_grpc_fails_by_its_own_status(reporter) -> None:
    for status in (0, 5, 14):
        reporter.count(Direction.OUTBOUND, upstream_peer=REVIEWS_PEER, grpc=True, grpc_status=status)
    (seen,) = reporter.tell()
    assert (seen.protocol, seen.requests, seen.errors) == ("grpc", 3, 1)


@pytest.mark.parametrize(
    ("flag", "grpc_status", "errors"),
    [("UC", -1, 1), ("UPE", -1, 1), ("UT", -1, 1), ("DC", -1, 0), ("UR", 2, 1), ("SI", 2, 1), ("DC", 2, 0)],
)
def test_a_response_that_breaks_fails_unless_its_client_left(reporter, flag, grpc_status, errors) -> None:
    grpc = {"grpc": grpc_status >= 0, "grpc_status": grpc_status}
    reporter.count(Direction.OUTBOUND, ResponseFlag(flag), upstream_peer=REVIEWS_PEER, **grpc)
    assert [(seen.way, seen.errors) for seen in reporter.tell()] == [(CLIENT, errors)]


def test_own_refusals_are_separated_from_those_of_an_external_server(reporter) -> None:
    for changes in ({}, SENT, SENT, SENT):
        reporter.count(Direction.OUTBOUND, status=403, **changes)
    found = {(seen.way, seen.requests, seen.refused, seen.counts) for seen in reporter.tell()}
    assert found == {(LOST, 1, 1, (1,)), (CLIENT, 3, 3, (3,))}
    assert reporter.tell() == set()


def test_a_request_between_the_steps_of_a_report_counts_once(reporter) -> None:
    for number in range(SERIES_PER_STEP):
        reporter.count(Direction.OUTBOUND, status=400 + number)
    steps = reporter.signals.collect()
    next(steps)
    reporter.count(Direction.OUTBOUND, status=400)
    ((first, confirm),) = [report for some in steps for report in some]
    confirm()
    (second,) = reporter.tell()
    assert [(seen.way, seen.requests) for seen in (first, second)] == [(LOST, SERIES_PER_STEP), (LOST, 1)]


def test_tls_of_the_application_is_reported(reporter) -> None:
    for direction in Direction:
        made = reviews_exchange(direction, **SENT)
        made.connection = attrs.evolve(made.connection, server_name="api.example")
        reporter.tcp.count_opened(made)
        assert [(seen.requests, seen.tls) for seen in reporter.tell() if seen.requests] == [(1, 1)], direction


def test_refusals_are_no_errors(reporter) -> None:
    for status in (200, 401, 403, 404, 429, 500):
        reporter.count(Direction.INBOUND, status=status)
    for status in (0, 5, 7, 8, 13, 16):
        reporter.count(Direction.INBOUND, grpc=True, grpc_status=status)
    assert {(seen.protocol, seen.requests, seen.errors, seen.refused) for seen in reporter.tell()} == {
        ("http", 6, 1, 3),
        ("grpc", 6, 1, 3),
    }


def test_bytes_of_open_connections_are_told(reporter) -> None:
    made: Exchange = reviews_exchange(Direction.OUTBOUND, upstream_peer=REVIEWS_PEER, upstream_mtls=True)
    series = reporter.tcp.series(made)
    series.opened.inc()
    series.received.inc(5)
    assert [(seen.protocol, seen.requests, seen.bytes) for seen in reporter.tell()] == [("tcp", 1, 5)]
    series.sent.inc(7)
    assert [(seen.protocol, seen.requests, seen.bytes) for seen in reporter.tell()] == [("tcp", 0, 7)]
    made.flags.append(ResponseFlag.UPSTREAM_CONNECTION_FAILURE)
    reporter.tcp.count_failed(made)
    found = {(seen.way, seen.requests, seen.errors, seen.reasons, seen.open) for seen in reporter.tell()}
    assert found == {(LOST, 1, 1, (("UF", 1),), 0), (CLIENT, 0, 0, (), 1)}
    series.closed.inc()
    assert not reporter.tell()


@pytest.mark.parametrize(
    ("flags", "changes", "reason"),
    [
        ((), {"status": 404}, "404"),
        ((), {"grpc": True, "grpc_status": 14}, "grpc-14"),
        (("URX", "UF"), {"status": 503}, "UF"),
        (("URX",), {"status": 503}, "503"),
        ((), {"status": 403, "detail": "rbac_access_denied_matched_policy[none]"}, "authorization"),
        ((), {"status": 401, "detail": "jwt_authn_access_denied{Jwt_is_expired}"}, "token"),
        ((), {"status": 503, "detail": "direct_response"}, "proxy-503"),
    ],
)
def test_a_bad_call_has_one_reason(reporter, flags, changes, reason) -> None:
    reporter.count(Direction.INBOUND)
    reporter.count(Direction.INBOUND, detail="direct_response")
    for _ in range(2):
        reporter.count(Direction.INBOUND, *map(ResponseFlag, flags), **changes)
    assert [each for seen in reporter.tell() for each in seen.reasons] == [(reason, 2)]


def test_retries_count_even_if_they_succeed(reporter) -> None:
    for attempts in (1, 3, 3, 2):
        reporter.count(Direction.OUTBOUND, upstream_peer=REVIEWS_PEER, attempts=attempts)
    assert [(seen.requests, seen.errors, seen.retries) for seen in reporter.tell()] == [(4, 0, 5)]


def test_metrics_with_other_labels_tell_what_they_know(registry) -> None:
    changes = (
        MetricChange("istio_requests_total", tags=(Tag("source_version", ""), Tag("path", "request.url_path"))),
        MetricChange("istio_request_bytes", disabled=True),
    )
    measures = BothMeasures(Measures(changes=changes), Measures())
    telemetry = Telemetry(node=PAGE_PEER, measures=measures)
    observe = count_requests(ObserverContext(telemetry, (REVIEWS_CLUSTER,), registry, None, lambda: 0.0))
    tell(observe, reviews_exchange(Direction.OUTBOUND, upstream_peer=REVIEWS_PEER, **SENT), 1.0)
    tell(observe, reviews_exchange(Direction.OUTBOUND, status=401), 1.0)
    (seen, _), (refused, _) = [report for some in ServiceGraphReporter(registry).collect() for report in some]
    assert (seen.way, refused.way) == (CLIENT, LOST)
    assert (seen.workload, seen.requests, seen.bytes, seen.times) == ("reviews-v2", 1, 42, (1000.0,))


def test_many_series_are_looked_at_in_slices(reporter) -> None:
    for number in range(2 * SERIES_PER_STEP + 1):
        reporter.count(
            Direction.OUTBOUND,
            upstream_host=str(number),
            upstream_peer=attrs.evolve(REVIEWS_PEER, workload=f"w{number}"),
        )
    assert [len(some) for some in reporter.signals.collect()] == [0] * 8 + [2 * SERIES_PER_STEP + 1]
