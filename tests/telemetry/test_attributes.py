"""What expressions can ask of an exchange."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

import attrs
import pytest

from meshd.net.address import Address
from meshd.protocol.snapshot.cluster import Peer
from meshd.request.exchange import Exchange
from meshd.telemetry.attributes import FinishedExchange, vocabulary
from meshd.telemetry.cel.compiler import NoValue, compile_cel
from tests.support.builders.exchanges import finished, opaque, refused

NODE = Peer(
    "web-v1",
    "default",
    "web",
    "v1",
    canonical_service="web",
    cluster="east",
    principal="cluster.local/ns/default/sa/web",
    labels=(("team", "a"),),
)


def value(text: str, exchange: Exchange) -> Any:
    return compile_cel(text, vocabulary(NODE))(FinishedExchange(exchange, 100.25, 1_700_000_000.25))


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("request.path", "/reviews/0?x=1"),
        ("request.url_path", "/reviews/0"),
        ("request.query", "x=1"),
        ("request.host", "reviews:9080"),
        ("request.method + ' ' + request.scheme + ' ' + request.protocol", "GET http HTTP/1.1"),
        ("request.useragent", "curl/8"),
        (
            "request.headers['User-Agent'] + request.headers[':path'] + request.headers.host",
            "curl/8/reviews/0?x=1reviews:9080",
        ),
        ("request.size", 12),
        ("request.total_size > request.size", True),
        ("request.time", datetime.fromtimestamp(1_700_000_000, UTC)),
        ("request.duration", timedelta(seconds=0.25)),
        ("response.code", 200),
        ("response.code_details", "via_upstream"),
        ("response.headers['x-up']", "1"),
        ("response.size", 295),
        ("source.address", "10.0.0.7:43210"),
        ("destination.port", 15001),
        ("connection.mtls", False),
        ("upstream.address", "10.0.0.3:9080"),
        ("upstream.port", 9080),
        ("upstream.request_attempt_count", 1),
        ("xds.cluster_name == cluster_name && cluster_name.startsWith('outbound|')", True),
        ("xds.route_name", "default"),
        ("xds.listener_direction", 2),
        ("node.metadata['WORKLOAD_NAME'] + '/' + xds.node.metadata['LABELS'].team", "web-v1/a"),
        ("node.metadata.SERVICE_ACCOUNT", "web"),
        ("upstream_peer.labels['app'].value", "reviews"),
        ("filter_state.upstream_peer.app + filter_state['upstream_peer'].workload", "reviewsreviews-v1"),
        ("filter_state.upstream_peer.labels['app'] == 'reviews'", True),
        ("has(request.referer) ? request.referer : 'unknown'", "unknown"),
        ("has(filter_state.downstream_peer)", False),
    ],
)
def test_attributes(text: str, expected: object) -> None:
    exchange = finished()
    exchange.upstream_peer = Peer("reviews-v1", app="reviews")
    assert value(text, exchange) == expected


def test_a_connection_of_opaque_bytes_has_no_request() -> None:
    exchange = opaque()
    assert value("!has(request.useragent) && !has(response.code) && !has(request.duration)", exchange) is True
    assert value("connection.termination_details", exchange) == "rbac_access_denied_matched_policy[none]"
    with pytest.raises(NoValue):
        value("request.method", exchange)


def test_who_is_behind_a_trusted_hop_and_who_is_no_server() -> None:
    exchange = refused()
    exchange.remote_host = "2001:db8::1"
    exchange.connection = attrs.evolve(exchange.connection, principal="td/ns/a/sa/b", local=Address("::1", 80))
    assert value("source.address", exchange) == "[2001:db8::1]:0"
    assert value("connection.uri_san_peer_certificate", exchange) == "spiffe://td/ns/a/sa/b"
    assert value("has(upstream.port) || has(upstream.address)", exchange) is False
    assert value("response.code_details", exchange) == "fault filter abort"
