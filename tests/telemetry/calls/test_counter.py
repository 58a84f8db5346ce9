"""What proxies count for the record of calls."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import attrs
import pytest

from meshd.errors import ResponseFlag
from meshd.net.http.headers import Headers, RequestHead
from meshd.protocol.messages.calls import CallKind, ComparedNames, RecordedCalls
from meshd.protocol.snapshot.cluster import Peer
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import ServedPort, Telemetry
from meshd.request.exchange import Exchange
from meshd.telemetry.calls import counter as calls_counter
from meshd.telemetry.calls.counter import MAX_COMPUTED_PER_SECOND, CallCounter
from meshd.telemetry.metrics.prometheus import Registry
from meshd.telemetry.observers import ObserverContext
from tests.support.builders.exchanges import finished

HOST = "reviews.default.svc.cluster.local"
PAGE = "cluster.local/ns/default/sa/page"
NODE = Peer(workload="reviews-v1", namespace="default", principal="spiffe://cluster.local/ns/default/sa/reviews")


def exchange(direction: Direction = Direction.INBOUND, path: str = "/reviews/7", **known: Any) -> Exchange:
    found = finished()
    inbound = direction is Direction.INBOUND
    found.connection = attrs.evolve(
        found.connection,
        direction=direction,
        principal=PAGE if inbound else "",
        mtls=inbound,
        server_name=f"outbound_.80_._.{HOST}" if inbound else "",
    )
    headers = Headers.of([(b"end-user", b"anna"), (b"x-id", b"123456")])
    found.request = RequestHead(b"GET", path.encode(), b"reviews", headers)
    found.cluster = "inbound|9080||" if inbound else "outbound|9080||reviews.default.svc.cluster.local"
    found.request_id = b"id-1"
    for name, value in known.items():
        setattr(found, name, value)
    return found


def counted(*exchanges: Exchange, names: ComparedNames | None = ComparedNames()) -> tuple[RecordedCalls, ...]:
    counter = CallCounter(lambda: 1000.0)
    counter.want(names)
    observe(counter, exchanges)
    return counter.take()


def observe(counter: CallCounter, exchanges: Iterable[Exchange], now: float = 101.0) -> None:
    served = (ServedPort("inbound|9080||", HOST, "reviews", "default"),)
    context = ObserverContext(Telemetry(NODE, served=served), (), Registry(), None, lambda: 0.0)
    reader = counter.observe(context)
    for each in exchanges:
        each.ended = each.started + 0.012
    reader.read(iter(exchanges), now)


EXPECTED = CallKind(HOST, 80, PAGE, "GET", "/reviews/*", status=200)


def test_the_calls_to_a_service() -> None:
    (found,) = counted(exchange(), exchange(path="/reviews/8?x=1"), exchange(path="/reviews/8?x=1"))
    assert found == RecordedCalls(EXPECTED, 3, 1000.0, 1000.0, (16.0,), (3,), "id-1")


def test_the_example_is_the_latest_request() -> None:
    counter = CallCounter(lambda: 1000.0)
    counter.want(ComparedNames())
    for request_ids in ([b"id-1", b"id-2"], [b"id-3"]):
        observe(counter, [exchange(request_id=request_id) for request_id in request_ids])
        assert [calls.example.encode() for calls in counter.take()] == request_ids[-1:]


def test_nothing_is_counted_unless_the_control_plane_wants_it() -> None:
    assert counted(exchange(), names=None) == ()


@pytest.mark.parametrize(
    ("call", "kind"),
    [
        # A client without a sidecar: the service of the port.
        ({"connection": attrs.evolve(exchange().connection, principal="", server_name="", mtls=False)},
         CallKind(HOST, 9080, "", "GET", "/reviews/*", status=200)),
        ({"status": 403, "answered_by": "authorization"}, attrs.evolve(EXPECTED, status=403, refused=True)),
        ({"detail": "rbac_access_denied_matched_policy[none]"}, attrs.evolve(EXPECTED, refused=True)),
        ({"request": RequestHead(b"", b""), "cluster": "", "status": 0}, CallKind(HOST, 80, PAGE, refused=True)),
        ({"status": 403}, attrs.evolve(EXPECTED, status=403)),
        ({"request": RequestHead(b"", b"")}, CallKind(HOST, 80, PAGE, status=200)),
        ({"request": RequestHead(b"GET", b"/new", b"shop", Headers.of([(b"x-envoy-original-path", b"/old?x")]))},
         attrs.evolve(EXPECTED, path="/old", host="shop")),
    ],
)  # fmt: skip
def test_other_calls_to_a_service(call: dict[str, Any], kind: CallKind) -> None:
    (found,) = counted(exchange(**call))
    assert found.kind == kind


def test_a_caller_counts_only_what_no_service_sees() -> None:
    assert counted(exchange(Direction.OUTBOUND, upstream_mtls=True)) == ()
    lost = exchange(
        Direction.OUTBOUND, upstream_mtls=True, flags=[ResponseFlag.UPSTREAM_CONNECTION_FAILURE], status=503
    )
    outside = exchange(Direction.OUTBOUND, cluster="outbound|443||www.example.com")
    kinds = [each.kind for each in counted(lost, outside)]
    assert [(each.service, each.port, each.caller) for each in kinds] == [
        (HOST, 9080, "cluster.local/ns/default/sa/reviews"),
        ("www.example.com", 443, "cluster.local/ns/default/sa/reviews"),
    ]


@pytest.mark.parametrize(
    ("virtual_host", "called"), [(f"{HOST}:80", (HOST, 80, "127.0.0.1")), ("allow_any", ("127.0.0.1", 15001, ""))]
)
def test_a_redirect_counts_for_the_service_of_its_route(virtual_host: str, called: tuple[str, int, str]) -> None:
    redirected = exchange(Direction.OUTBOUND, cluster="", route=None, virtual_host=virtual_host, status=301)
    redirected.request.authority = b"127.0.0.1:37241"
    (found,) = counted(redirected)
    assert (found.kind.service, found.kind.port, found.kind.host) == called


def test_a_gateway_counts_requests_from_outside() -> None:
    door = exchange(Direction.GATEWAY)
    door.connection = attrs.evolve(door.connection, listener="0.0.0.0_8080")
    (found,) = counted(door)
    assert found.kind.port == 8080, "the port in the configuration, not that of the process"
    assert (found.kind.gateway, found.kind.service, found.kind.caller) == ("default/reviews-v1", "reviews", "")


def test_headers_that_rules_compare() -> None:
    (found,) = counted(exchange(), names=ComparedNames(("end-user", "x-id", "other"), ("sub",)))
    assert found.kind.headers == (("end-user", "anna"), ("x-id", "*"), ("other", ""))
    assert found.kind.claims == (("sub", ""),)


@pytest.mark.slow
def test_ever_new_urls_cost_little() -> None:
    """Above a limit for each second, new requests are not computed. Known ones still count."""
    counter = CallCounter(lambda: 1000.0)
    counter.want(ComparedNames())
    observe(counter, [exchange(path=f"/reviews/{number}") for number in range(3 * MAX_COMPUTED_PER_SECOND)])
    observe(counter, [exchange(path="/reviews/1")])
    assert [each.count for each in counter.take()] == [MAX_COMPUTED_PER_SECOND + 1]
    observe(counter, [exchange()], 102.0)
    assert [each.count for each in counter.take()] == [1]


def test_new_callers_are_counted_even_if_there_are_ever_new_urls() -> None:
    counter = CallCounter(lambda: 1000.0)
    counter.want(ComparedNames())
    observe(counter, [exchange(path=f"/reviews/{number}") for number in range(2 * MAX_COMPUTED_PER_SECOND)])
    other = exchange(path="/reviews/1", status=404)
    observe(counter, [other])
    assert [(each.kind.status, each.count) for each in counter.take()] == [(200, MAX_COMPUTED_PER_SECOND), (404, 1)]


def test_durations_do_not_need_more_and_more_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(calls_counter, "MAX_PENDING_DURATIONS", 5)
    counter = CallCounter(lambda: 1000.0)
    counter.want(ComparedNames())
    for _ in range(4):
        observe(counter, [exchange(), exchange()])
    (calls,) = counter._kinds.values()
    assert len(calls.new) < 5
    assert [(each.count, each.times, each.counts) for each in counter.take()] == [(8, (16.0,), (8,))]
    assert counter.take() == ()
