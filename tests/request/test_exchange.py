"""The state that filters keep in an exchange."""

from __future__ import annotations

from meshd.net.address import Address
from meshd.net.http.headers import Headers, RequestHead
from meshd.protocol.snapshot.matches import Direction
from meshd.request.exchange import ConnectionInfo, Exchange


def test_each_request_has_one_state_of_each_class() -> None:
    connection = ConnectionInfo(Direction.INBOUND, Address("10.0.0.1", 1), Address("10.0.0.2", 80), 80)
    first, second = (Exchange(connection, RequestHead(b"GET", b"/", b"a", Headers.of([])), 0.0) for _ in range(2))
    assert first.get_state(int) is None
    for state in (1, "text", 2):
        first.set_state(state)
    assert (first.get_state(int), first.get_state(str), first.get_state(float)) == (2, "text", None)
    assert second.get_state(int) is None
