"""Which first data of a server mean that it has dropped a WebSocket."""

from __future__ import annotations

import pytest

from meshd.request.tries import DroppedWebSocket, dropped_websocket

FAILURE, REFUSAL = DroppedWebSocket(is_refusal=False), DroppedWebSocket(is_refusal=True)


def close_frame(code):
    return b"\x88\x02" + code.to_bytes(2, "big")


@pytest.mark.parametrize(
    ("data", "has_client_sent", "expected"),
    [
        (b"\x81\x02hi", False, None),
        (b"", True, FAILURE),
        (close_frame(1011), True, FAILURE),
        (close_frame(1000), False, FAILURE),
        (close_frame(1000), True, None),
        (b"\x88\x00", True, None),
        (close_frame(1008), True, REFUSAL),
        (close_frame(4401), False, REFUSAL),
    ],
)
def test_a_websocket_is_dropped_if_its_server_ends_it_before_a_message(data, has_client_sent, expected):
    assert dropped_websocket(data, has_client_sent=has_client_sent) == expected
