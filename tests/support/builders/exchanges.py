"""Requests and exchanges, as routers, filters and telemetry get them."""

from __future__ import annotations

import json
from typing import Any

import attrs

from meshd.errors import ResponseFlag
from meshd.net.address import Address
from meshd.net.http.headers import Headers, RequestHead
from meshd.protocol.messages.calls import CallKind, RecordedCalls
from meshd.protocol.messages.recorder import RequestWithHeaders
from meshd.protocol.snapshot.cluster import Cluster, Peer
from meshd.protocol.snapshot.codec import read_json
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.route import Forward, Route, RouteMatch, WeightedCluster
from meshd.request.exchange import ConnectionInfo, Exchange
from meshd.telemetry.calls.history import HOUR
from meshd.telemetry.observers import Observe, Reader
from meshd.telemetry.recorder.json import RecordFilter, render_records
from meshd.telemetry.recorder.observer import Recorder

PAGE_PEER = Peer(
    workload="productpage-v1",
    namespace="default",
    app="productpage",
    version="v1",
    canonical_service="productpage",
    canonical_revision="v1",
    cluster="Kubernetes",
    principal="cluster.local/ns/default/sa/bookinfo-productpage",
)
REVIEWS_PEER = attrs.evolve(
    PAGE_PEER,
    workload="reviews-v2",
    app="reviews",
    version="v2",
    canonical_service="reviews",
    canonical_revision="v2",
    principal="cluster.local/ns/default/sa/bookinfo-reviews",
)
REVIEWS_CLUSTER = Cluster(
    name="outbound|9080|v2|reviews.default.svc.cluster.local",
    service="reviews.default.svc.cluster.local",
    service_name="reviews",
    service_namespace="default",
)
GET_REVIEWS = CallKind(
    "reviews.default.svc.cluster.local", 9080, "cluster.local/ns/default/sa/page", "GET", "/reviews/*"
)
CALL_TIME = 500_000 * HOUR


def connection(**changes: object) -> ConnectionInfo:
    given: dict[str, object] = {
        "direction": Direction.INBOUND,
        "peer": Address("10.1.2.3", 4567),
        "local": Address("10.0.0.1", 15006),
        "destination_port": 9080,
        "principal": "cluster.local/ns/default/sa/productpage",
        "namespace": "default",
        "mtls": True,
        "tls": True,
    }
    return ConnectionInfo(**{**given, **changes})  # type: ignore[arg-type]


def exchange(
    method: str = "GET",
    target: str = "/reviews/0?x=1",
    host: str = "reviews:9080",
    headers: tuple[tuple[str, str], ...] = (),
    **changes: object,
) -> Exchange:
    lines = Headers.of((name.encode(), value.encode()) for name, value in headers)
    head = RequestHead(method.encode(), target.encode(), host.encode(), lines)
    remote_host = str(changes.pop("remote_host", ""))
    return Exchange(connection(**changes), head, started=0.0, remote_host=remote_host)


def finished() -> Exchange:
    """A request of Bookinfo that was answered."""
    headers = Headers.of([(b"user-agent", b"curl/8"), (b"x-forwarded-for", b"10.0.0.9"), (b"x-request-id", b"id-1")])
    connection = ConnectionInfo(
        Direction.OUTBOUND, Address("10.0.0.7", 43210), Address("10.0.0.1", 15001), 9080, server_name="", chain="c"
    )
    exchange = Exchange(connection, RequestHead(b"GET", b"/reviews/0?x=1", b"reviews:9080", headers), started=100.0)
    exchange.route = Route("default", RouteMatch(), Forward((WeightedCluster("c"),)))
    exchange.cluster = "outbound|9080|v1|reviews.default.svc.cluster.local"
    exchange.upstream_host = "10.0.0.3:9080"
    exchange.upstream_local = "10.0.0.1:5555"
    exchange.upstream_service_time_ms = 3
    exchange.status = 200
    exchange.bytes_received, exchange.bytes_sent = 12, 295
    exchange.response_headers = Headers.of([(b"server", b"x"), (b"x-up", b"1")])
    exchange.attempts = 1
    return exchange


def refused() -> Exchange:
    """A request that a fault has ended."""
    exchange = finished()
    exchange.upstream_host = exchange.upstream_local = ""
    exchange.upstream_service_time_ms = -1
    exchange.status = 503
    exchange.flags = [ResponseFlag.DELAY_INJECTED, ResponseFlag.FAULT_INJECTED]
    exchange.detail = "fault filter abort"
    exchange.upstream_failure = "delayed connect error: Connection refused"
    return exchange


def opaque() -> Exchange:
    """A TCP connection, recorded as an exchange without a method."""
    exchange = finished()
    exchange.request = RequestHead(b"", b"")
    exchange.route = None
    exchange.status = 0
    exchange.upstream_service_time_ms = -1
    exchange.response_headers = None
    exchange.detail = "rbac_access_denied_matched_policy[none]"
    return exchange


def tell(observe: Observe | Reader | None, exchange: Exchange, now: float) -> None:
    """Show an exchange that has ended to an observer of whichever kind."""
    assert observe is not None
    exchange.ended = now
    if isinstance(observe, Reader):
        observe.read(iter((exchange,)), now)
    else:
        observe(exchange, now)


def recorded(exchange: Exchange, now: float = 100.012, **changes: Any) -> RequestWithHeaders:
    """The record that ``meshd tap`` gets for an exchange."""
    recorder = Recorder(100_000, lambda: 0.0)
    tell(recorder.reader("v1"), exchange, now)
    (fields,) = json.loads(b"".join(render_records(recorder, RecordFilter(), now=now, wall=now)))["requests"]
    return read_json(json.dumps(fields | changes).encode(), RequestWithHeaders)


def request(
    target: str = "/", host: str = "reviews", method: str = "GET", scheme: str = "http", **headers: str
) -> RequestHead:
    lines = [(name.replace("_", "-").encode(), value.encode()) for name, value in headers.items()]
    return RequestHead(method.encode(), target.encode(), host.encode(), Headers.of(lines), scheme=scheme.encode())


def gateway_exchange(head: RequestHead | None = None, **connection: object) -> Exchange:
    given = {
        "direction": Direction.GATEWAY,
        "peer": Address("10.1.2.3", 4567),
        "local": Address("10.0.0.1", 8080),
        "destination_port": 80,
    }
    return Exchange(ConnectionInfo(**{**given, **connection}), head or request(), started=0.0)  # type: ignore[arg-type]


def reviews_exchange(direction: Direction, **changes: Any) -> Exchange:
    address = Address("127.0.0.1", 1)
    info = ConnectionInfo(direction, address, address, 9080)
    made = Exchange(
        info, RequestHead(b"GET", b"/reviews/0"), 0.0, cluster=REVIEWS_CLUSTER.name, status=200, bytes_sent=42
    )
    for name, value in changes.items():
        setattr(made, name, value)
    return made


def recorded_calls(kind: CallKind = GET_REVIEWS, count: int = 1, when: float = CALL_TIME) -> RecordedCalls:
    return RecordedCalls(kind, count, when, when, (1.0, 5.0), (count, 0), f"id-{int(when)}")


def exchange_at(at: float, path: str = "/", peer: str = "10.0.0.1", **of: str) -> Exchange:
    """A request; ``of`` are parts of its connection, its method and host, else headers."""
    known = {name: of.pop(name) for name in ("principal", "namespace") if name in of}
    info = ConnectionInfo(Direction.INBOUND, Address(peer, 1), Address("10.0.0.9", 80), 80, **known)
    return Exchange(info, request(path, **of), at)


def received(exchange: Exchange) -> Exchange:
    """The same exchange at the sidecar of the server."""
    exchange.connection = attrs.evolve(exchange.connection, direction=Direction.INBOUND)
    return exchange
