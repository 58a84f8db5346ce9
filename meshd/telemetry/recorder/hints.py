"""Explains error responses that the application sent, and not meshd, when someone reads the request recorder. Pure.

`meshd why` follows a request by its ``x-request-id``. If an application does not add this header to its own requests,
they have other IDs, and the cause of an error may be in one of them.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final

from meshd.protocol.snapshot.matches import Direction
from meshd.telemetry.recorder.entry import Entry

VIA_UPSTREAM: Final = "via_upstream"
"""The detail of responses that the proxy forwarded."""
MOST_NAMED: Final = 2
"""The most requests that one reason names."""
SHORT_ID: Final = 8


def sent_error(entry: Entry) -> bool:
    """Whether the application beside this proxy responded with an error."""
    return entry.status >= 400 and entry.detail == VIA_UPSTREAM and entry.connection.direction is Direction.INBOUND


def application_reason(entry: Entry, others: Iterable[Entry]) -> str:
    """The application that sent an error, and whether its own requests have other IDs.

    Args:
        entry: The request.
        others: All records of this proxy, newest first.
    """
    said = f"the application at {entry.upstream_host} sent this response, not meshd"
    received, sent = _meanwhile(entry, others)
    # With IDs of other requests that the application received, it has passed on the header.
    own = [each for each in sent if received.get(each.request_id, math.inf) > each.started]
    if not own or any(each.request_id == entry.request_id for each in sent):
        return f"{said}: read its log"
    named = ", ".join(f"{_text(each.request_id)[:SHORT_ID]} ({_text(each.authority)})" for each in own[:MOST_NAMED])
    more = ", ..." if len(own) > MOST_NAMED else ""
    return (
        f"{said}. It did not pass on the header x-request-id: its requests in this time have other IDs ({named}{more})."
        " Pass on this header, so that `meshd why` finds them"
    )


def _meanwhile(entry: Entry, others: Iterable[Entry]) -> tuple[dict[bytes, float], list[Entry]]:
    """The times of received requests by ID, and the requests that the application sent while it worked on this one."""
    received: dict[bytes, float] = {}
    sent: list[Entry] = []
    for each in others:
        if each.connection.direction is Direction.INBOUND:
            received[each.request_id] = min(each.started, received.get(each.request_id, math.inf))
        elif each.method and entry.started <= each.started <= entry.ended:
            sent.append(each)
    return received, sent


def _text(value: bytes) -> str:
    return value.decode("utf-8", "backslashreplace")
