"""Istio's metrics carry Istio's labels."""

from __future__ import annotations

import pytest

from meshd.errors import ResponseFlag
from meshd.net.address import Address
from meshd.net.grpc.wire import frame
from meshd.protocol.snapshot.cluster import Cluster
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import BothMeasures, Measures, MetricChange, ServedPort, Telemetry
from meshd.protocol.snapshot.route import DirectResponse, Forward, Route, RouteMatch, WeightedCluster
from meshd.request.exchange import ConnectionInfo
from meshd.telemetry.metrics.istio import MessageCounter, MessageMetrics, RequestMetrics, TcpMetrics, count_requests
from meshd.telemetry.metrics.labels import REQUEST_LABELS
from meshd.telemetry.metrics.prometheus import Counter, Registry
from meshd.telemetry.observers import ObserverContext, Reader
from tests.support.builders.exchanges import PAGE_PEER, REVIEWS_CLUSTER, REVIEWS_PEER, reviews_exchange, tell
from tests.support.fakes.telemetry import samples


def reader_of(registry: Registry, telemetry: Telemetry, clusters: list[Cluster]) -> Reader:
    return Reader(RequestMetrics(registry, telemetry, clusters).read)


def test_a_client_reports_the_source(registry) -> None:
    reader = reader_of(registry, Telemetry(node=PAGE_PEER), [REVIEWS_CLUSTER])
    for _ in range(3):
        tell(reader, reviews_exchange(Direction.OUTBOUND, upstream_peer=REVIEWS_PEER, upstream_mtls=True), 0.012)
    [(labels, value)] = samples(registry, "istio_requests_total")
    assert value == 3
    assert tuple(labels) == REQUEST_LABELS
    assert labels == {
        "reporter": "source",
        "source_workload": "productpage-v1",
        "source_canonical_service": "productpage",
        "source_canonical_revision": "v1",
        "source_workload_namespace": "default",
        "source_principal": "spiffe://cluster.local/ns/default/sa/bookinfo-productpage",
        "source_app": "productpage",
        "source_version": "v1",
        "source_cluster": "Kubernetes",
        "destination_workload": "reviews-v2",
        "destination_workload_namespace": "default",
        "destination_principal": "spiffe://cluster.local/ns/default/sa/bookinfo-reviews",
        "destination_app": "reviews",
        "destination_version": "v2",
        "destination_service": "reviews.default.svc.cluster.local",
        "destination_canonical_service": "reviews",
        "destination_canonical_revision": "v2",
        "destination_service_name": "reviews",
        "destination_service_namespace": "default",
        "destination_cluster": "Kubernetes",
        "request_protocol": "http",
        "response_code": "200",
        "grpc_response_status": "",
        "response_flags": "-",
        "connection_security_policy": "unknown",
    }
    [(_, took)] = samples(registry, "istio_request_duration_milliseconds_sum")
    assert took == 36
    [(_, sent)] = samples(registry, "istio_response_bytes_sum")
    assert sent == 126


def test_a_server_reports_the_destination(registry) -> None:
    reader = reader_of(registry, Telemetry(node=REVIEWS_PEER), [REVIEWS_CLUSTER])
    address = Address("127.0.0.1", 1)
    secure = ConnectionInfo(
        Direction.INBOUND, address, address, 9080, principal=PAGE_PEER.principal, mtls=True, tls=True
    )
    tell(reader, reviews_exchange(Direction.INBOUND, connection=secure, downstream_peer=PAGE_PEER), 0.001)
    tell(reader, reviews_exchange(Direction.INBOUND, status=403), 0.001)
    rows = {labels["response_code"]: labels for labels, _ in samples(registry, "istio_requests_total")}
    assert rows["200"]["reporter"] == "destination"
    assert rows["200"]["source_principal"] == f"spiffe://{PAGE_PEER.principal}"
    assert rows["200"]["destination_principal"] == f"spiffe://{REVIEWS_PEER.principal}"
    assert rows["200"]["connection_security_policy"] == "mutual_tls"
    assert rows["403"]["connection_security_policy"] == "none"
    assert rows["403"]["source_workload"] == rows["403"]["source_principal"] == "unknown"


def test_a_server_says_by_which_service_it_was_called(registry) -> None:
    served = ServedPort(
        "inbound|9080||", REVIEWS_CLUSTER.service, REVIEWS_CLUSTER.service_name, REVIEWS_CLUSTER.service_namespace
    )
    reader = reader_of(registry, Telemetry(node=REVIEWS_PEER, served=(served,)), [Cluster("inbound|9080||")])
    tell(reader, reviews_exchange(Direction.INBOUND, cluster="inbound|9080||"), 0.001)
    tell(reader, reviews_exchange(Direction.INBOUND, cluster="InboundPassthroughCluster", status=201), 0.001)
    names = {
        labels["response_code"]: (labels["destination_service"], labels["destination_service_name"])
        for labels, _ in samples(registry, "istio_requests_total")
    }
    assert names == {"200": ("reviews.default.svc.cluster.local", "reviews"), "201": ("unknown", "reviews")}


def test_what_is_answered_on_its_way_counts_for_the_service_that_was_meant(registry) -> None:
    """Boards ask by service: a refusal that had none would be missing among its errors."""
    metrics = RequestMetrics(registry, Telemetry(node=PAGE_PEER), [REVIEWS_CLUSTER])
    for answer in (Forward((WeightedCluster(REVIEWS_CLUSTER.name),)), DirectResponse(503)):
        refused = reviews_exchange(Direction.OUTBOUND, cluster="", status=503, route=Route("", RouteMatch(), answer))
        tell(Reader(metrics.read), refused, 0.001)
        assert metrics.labels(refused)[14] == samples(registry, "istio_requests_total")[-1][0]["destination_service"]
    services = [labels["destination_service"] for labels, _ in samples(registry, "istio_requests_total")]
    assert services == ["reviews.default.svc.cluster.local", "unknown"]


def test_blocked_requests_have_the_service_name_that_istio_gives_them(registry) -> None:
    """Source: istio/proxy, ``istio_stats.cc``: the route ``block_all``."""
    reader = reader_of(registry, Telemetry(node=PAGE_PEER), [REVIEWS_CLUSTER, Cluster("BlackHoleCluster")])
    for virtual_host in ("block_all", "reviews"):
        blocked = reviews_exchange(Direction.OUTBOUND, cluster="", status=502, virtual_host=virtual_host)
        tell(reader, blocked, 0.001)
    names = [labels["destination_service_name"] for labels, _ in samples(registry, "istio_requests_total")]
    assert names == ["BlackHoleCluster", "unknown"]


def test_what_distinguishes_requests_makes_series(registry) -> None:
    reader = reader_of(registry, Telemetry(node=PAGE_PEER), [REVIEWS_CLUSTER])
    tell(reader, reviews_exchange(Direction.OUTBOUND, flags=[ResponseFlag.UPSTREAM_TIMEOUT], status=504), 15)
    tell(reader, reviews_exchange(Direction.OUTBOUND, grpc=True, grpc_status=14), 1)
    rows = [labels for labels, _ in samples(registry, "istio_requests_total")]
    assert [(r["response_flags"], r["request_protocol"], r["grpc_response_status"]) for r in rows] == [
        ("UT", "http", ""),
        ("-", "grpc", "14"),
    ]


def test_metrics_can_be_switched_off(registry) -> None:
    context = ObserverContext(Telemetry(metrics=False), (), registry, None, lambda: 0.0)
    assert count_requests(context) is None
    TcpMetrics(registry, context.telemetry, ()).series(reviews_exchange(Direction.OUTBOUND)).opened.inc()
    assert b"istio_" not in b"".join(registry.render())


def test_messages_heed_telemetries(registry) -> None:
    off = Measures(changes=(MetricChange("istio_request_messages_total", disabled=True),))
    metrics = MessageMetrics(registry, Telemetry(node=PAGE_PEER, measures=BothMeasures(client=off)), [REVIEWS_CLUSTER])
    for direction in (Direction.OUTBOUND, Direction.INBOUND):
        for child in metrics.series(reviews_exchange(direction, grpc=True)):
            child.inc()
    found = {
        name: [labels["reporter"] for labels, _ in samples(registry, f"istio_{name}_messages_total")]
        for name in ("request", "response")
    }
    assert found == {"request": ["destination"], "response": ["source", "destination"]}


def test_connections_have_their_own(registry) -> None:
    series = TcpMetrics(registry, Telemetry(node=PAGE_PEER), [REVIEWS_CLUSTER]).series(
        reviews_exchange(Direction.OUTBOUND)
    )
    series.opened.inc()
    series.sent.inc(1000)
    [(labels, value)] = samples(registry, "istio_tcp_sent_bytes_total")
    assert value == 1000
    assert labels["request_protocol"] == "tcp"
    assert "response_code" not in labels


def test_cached_series_of_connections_are_those_of_their_labels() -> None:
    changes = (
        {},
        {"cluster": "other"},
        {"flags": [ResponseFlag.NO_CLUSTER]},
        {"upstream_peer": REVIEWS_PEER},
        {"upstream_peer": REVIEWS_PEER, "upstream_mtls": True},
        {"downstream_peer": PAGE_PEER},
        {"upstream_host": "10.0.0.1:80", "upstream_local": "10.0.0.2:1"},
    )
    exchanges = [reviews_exchange(direction, **each) for direction in Direction for each in changes]
    address = Address("127.0.0.1", 1)
    for more in ({"tls": True}, {"mtls": True}, {"mtls": True, "principal": "cluster.local/ns/a/sa/b"}):
        info = ConnectionInfo(Direction.INBOUND, address, address, 9080, **more)
        exchanges.append(reviews_exchange(Direction.INBOUND, connection=info))
    pages = []
    for is_cached in (True, False):
        registry = Registry()
        metrics = TcpMetrics(registry, Telemetry(node=PAGE_PEER), [REVIEWS_CLUSTER])
        for exchange in exchanges * 2:
            metrics.count_opened(exchange)
            if not is_cached:
                registry.clear_caches()
        pages.append(b"".join(registry.render()))
    assert pages[0] == pages[1]


BODY = frame(b"one") + frame(b"") + frame(b"x" * 300) + frame(b"last")


@pytest.mark.parametrize("size", [1, 2, 3, 4, 5, 6, 7, 13, 300, len(BODY)])
def test_pieces_of_any_size(size: int) -> None:
    messages = MessageCounter()
    for at in range(0, len(BODY), size):
        piece = BODY[at : at + size]
        assert messages.pass_on(piece) == piece
    assert messages.count == 4


def test_a_message_counts_when_it_begins() -> None:
    messages = MessageCounter()
    messages.pass_on(frame(b"x" * 100)[:5])
    assert messages.count == 1


def test_what_came_before_the_series_is_added_to_it() -> None:
    messages, series = MessageCounter(), Counter()
    series.inc(10)
    messages.pass_on(BODY)
    messages.count_with(series)
    messages.pass_on(BODY)
    assert series.value == 18
