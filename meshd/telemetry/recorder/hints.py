"""Explains error responses that the application sent, and not meshd, when someone reads the request recorder. Pure.

`meshd why` follows a request by its ``x-request-id``. If an application does not add this header to its own requests,
they have other IDs, and the cause of an error may be in one of them.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final

from meshd.protocol.snapshot.matches import Direction
from meshd.telemetry.recorder.entry import Entry, decode_text

VIA_UPSTREAM: Final = "via_upstream"
"""The detail of responses that the proxy forwarded."""
MAX_REQUESTS_SHOWN: Final = 2
"""Maximum number of requests that one reason names."""
SHORT_ID: Final = 8


def is_application_error(entry: Entry) -> bool:
    """Whether the application beside this proxy responded with an error."""
    return entry.status >= 400 and entry.detail == VIA_UPSTREAM and entry.connection.direction is Direction.INBOUND


def application_reason(entry: Entry, others: Iterable[Entry]) -> str:
    """The application that sent an error, and whether its own requests have other IDs.

    Args:
        entry: The request.
        others: All records of this proxy, newest first.
    """
    reason = f"the application at {entry.upstream_host} sent this response, not meshd"
    received, sent = _concurrent_requests(entry, others)
    # With IDs of other requests that the application received, it has passed on the header.
    originated = [each for each in sent if received.get(each.request_id, math.inf) > each.started]
    if not originated or any(each.request_id == entry.request_id for each in sent):
        return f"{reason}: read its log"
    named = ", ".join(
        f"{decode_text(each.request_id)[:SHORT_ID]} ({decode_text(each.authority)})"
        for each in originated[:MAX_REQUESTS_SHOWN]
    )
    more = ", ..." if len(originated) > MAX_REQUESTS_SHOWN else ""
    return (
        f"{reason}. It did not forward the x-request-id header: its outbound requests at that time have other IDs ({named}{more})."
        " Forward this header so that `meshd why` can find them"
    )


def _concurrent_requests(entry: Entry, others: Iterable[Entry]) -> tuple[dict[bytes, float], list[Entry]]:
    """The times of received requests by ID, and the requests that the application sent while it worked on this one."""
    received: dict[bytes, float] = {}
    sent: list[Entry] = []
    for each in others:
        if each.connection.direction is Direction.INBOUND:
            received[each.request_id] = min(each.started, received.get(each.request_id, math.inf))
        elif each.method and entry.started <= each.started <= entry.ended:
            sent.append(each)
    return received, sent
