"""A connection's certificate tells which workload calls, as far as it can be known."""

from __future__ import annotations

import attrs

from meshd.protocol.snapshot.cluster import Cluster, Endpoint, EndpointGroup
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import Telemetry
from meshd.telemetry.metrics.istio import TcpMetrics
from meshd.telemetry.metrics.labels import Callers
from tests.support.builders.exchanges import PAGE_PEER, REVIEWS_PEER, reviews_exchange
from tests.support.fakes.telemetry import samples

V3 = attrs.evolve(REVIEWS_PEER, workload="reviews-v3", version="v3", canonical_revision="v3")
GROUPS = (
    EndpointGroup("productpage", (Endpoint("10.0.0.1", 9080, peer=PAGE_PEER),)),
    EndpointGroup("reviews", (Endpoint("10.0.0.2", 9080, peer=REVIEWS_PEER), Endpoint("10.0.0.3", 9080, peer=V3))),
    EndpointGroup("reviews again", (Endpoint("10.0.0.2", 9081, peer=REVIEWS_PEER),)),
    EndpointGroup("outside", (Endpoint("10.0.0.9", 80),)),
)


def test_a_workload_is_known_by_its_identity() -> None:
    callers = Callers(GROUPS)
    assert callers.find(PAGE_PEER.principal, "10.9.9.9") == PAGE_PEER
    assert callers.find("cluster.local/ns/default/sa/program", "10.0.0.1") is None
    assert callers.find("", "10.0.0.9") is None


def test_several_of_one_identity_are_told_apart_by_their_address() -> None:
    assert Callers(GROUPS).find(REVIEWS_PEER.principal, "10.0.0.3") == V3


def test_what_several_have_in_common_is_certain() -> None:
    found = Callers(GROUPS).find(REVIEWS_PEER.principal, "10.9.9.9")
    assert found is not None
    assert (found.workload, found.app, found.version, found.namespace) == ("reviews", "reviews", "", "default")


def test_a_server_tells_who_sent_it_bytes(registry) -> None:
    metrics = TcpMetrics(registry, Telemetry(node=REVIEWS_PEER), [Cluster("inbound|1||")], GROUPS)
    plain = reviews_exchange(Direction.INBOUND)
    known = attrs.evolve(plain.connection, principal=PAGE_PEER.principal, mtls=True, tls=True)
    for connection in (plain.connection, known):
        metrics.series(reviews_exchange(Direction.INBOUND, connection=connection)).opened.inc()
    sources = [labels["source_workload"] for labels, _ in samples(registry, "istio_tcp_connections_opened_total")]
    assert sources == ["unknown", "productpage-v1"]
