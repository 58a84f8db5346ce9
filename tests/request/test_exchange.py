"""An exchange without a proxy, and the state that filters keep in it."""

from __future__ import annotations

from meshd.net.address import Address
from meshd.net.http.headers import Headers, RequestHead
from meshd.protocol.snapshot.matches import Direction
from meshd.request.exchange import ConnectionInfo, Exchange, SpoolSpace, Subrequest

CONNECTION = ConnectionInfo(Direction.INBOUND, Address("10.0.0.1", 1), Address("10.0.0.2", 80), 80)


def test_each_request_has_one_state_of_each_class() -> None:
    first, second = (Exchange(CONNECTION, RequestHead(b"GET", b"/", b"a", Headers.of([])), 0.0) for _ in range(2))
    assert first.get_state(int) is None
    for state in (1, "text", 2):
        first.set_state(state)
    assert (first.get_state(int), first.get_state(str), first.get_state(float)) == (2, "text", None)
    assert second.get_state(int) is None


def test_each_field_of_a_new_exchange_has_a_value() -> None:
    exchange = Exchange(CONNECTION, RequestHead(b"GET", b"/"), 1.0)
    assert [name for name in dir(Exchange) if not name.startswith("__") and not hasattr(exchange, name)] == []
    assert (exchange.uploaded, exchange.responded, exchange.metadata) == (1.0, None, {})


async def test_a_filter_can_read_and_replace_the_body_without_a_proxy() -> None:
    exchange = Exchange(CONNECTION, RequestHead(b"POST", b"/", length=None), 0.0, body=b"12345")
    assert [await exchange.hold_body(size) for size in (4, 5)] == [None, b"12345"]
    assert await exchange.hold_body(4, part=True) == b"12345"
    exchange.replace_body(b"abc")
    await exchange.measure_body(SpoolSpace())
    seen: list[bytes] = []
    exchange.watch_body(seen.append)
    assert (seen, exchange.request.length) == ([b"abc"], 3)


async def test_an_exchange_without_a_proxy_reaches_no_service_and_no_route() -> None:
    exchange = Exchange(CONNECTION, RequestHead(b"GET", b"/"), 0.0)
    result = await exchange.send_subrequest(Subrequest("auth", RequestHead(b"GET", b"/check")))
    assert (result.head, result.failure) == (None, "auth is not reachable: no proxy handles this request")
    assert ((await exchange.enter_new_route()).head.status, exchange.detail) == (404, "route_not_found")
