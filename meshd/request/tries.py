"""What the status of a request does not tell about its server. Rollouts need it for their verdict. Pure."""

from __future__ import annotations

from typing import Final

import attrs

from meshd.protocol.snapshot.cluster import Peer
from meshd.request.exchange import Exchange

_CLOSE_FRAME: Final = b"\x88"
_NORMAL_CODES: Final = (0, 1000, 1001)
_POLICY_VIOLATION: Final = 1008
_FIRST_APPLICATION_CODE: Final = 3000
"""Source of these: RFC 6455 sections 5.5.1 and 7.4."""


@attrs.frozen
class FirstFailure:
    """The state of a request that was retried. A retry must not hide the failures of a new version."""

    peer: Peer


@attrs.frozen
class DroppedWebSocket:
    """The state of a WebSocket that its server has ended without a message."""

    is_refusal: bool


@attrs.frozen
class MovedSession:
    """The state of a request whose sticky session has lost its instance. The next one cannot know that session."""


def note_failed_peer(exchange: Exchange) -> None:
    """Remember the workload of the first attempt, because another attempt begins."""
    if exchange.upstream_peer is not None and exchange.get_state(FirstFailure) is None:
        exchange.set_state(FirstFailure(exchange.upstream_peer))


def dropped_websocket(first_data: bytes, *, has_client_sent: bool) -> DroppedWebSocket | None:
    """The state for the first data of a server, which is empty at the end of the connection."""
    if not first_data:
        return DroppedWebSocket(is_refusal=False)
    if not first_data.startswith(_CLOSE_FRAME):
        return None
    code = int.from_bytes(first_data[2:4], "big")
    if code in _NORMAL_CODES and has_client_sent:
        # The server may only confirm the client's own close frame.
        return None
    return DroppedWebSocket(is_refusal=code == _POLICY_VIOLATION or code >= _FIRST_APPLICATION_CODE)
