"""What became of a call. The service graph, Rollouts, guards and ``meshd check`` share this definition. Pure.

Only ``GOOD`` is evidence that a server works. A call that has not failed may still have served nothing.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

GOOD: Final = "good"
"""HTTP: a complete response with a 2xx status, 304 or 101. gRPC: the status OK. TCP: the server has sent data."""
REDIRECTED: Final = "redirected"
REFUSED: Final = "refused"
"""A status of ``REFUSALS``, or its gRPC equivalent."""
REJECTED: Final = "rejected"
"""Another 4xx status, its gRPC equivalent, or a TCP connection that has ended without data from the server."""
FAILED: Final = "failed"
HANGING: Final = "hanging"
"""The request has had no response for ``HANG_TIME``. If it ends later, it has a second outcome."""
OUTCOMES: Final = (GOOD, REDIRECTED, REFUSED, REJECTED, FAILED, HANGING)

STILL_HANGING: Final = "still hanging"
"""Used only inside a proxy, for each report in which such a request has no response yet (``TrafficRow.waiting``)."""

ONE_VISITOR: Final = "one visitor"
"""Replaces the route of outcomes that a single visitor may have caused (``telemetry/calls/visitors.py``)."""

PROBED: Final = " (probe)"
"""Follows the route of meshd's own probes. They can judge a new version, but count for nothing else."""

HANG_TIME: Final = 10.0
"""Seconds. Few users wait longer for a page."""

REFUSALS: Final = frozenset((401, 403, 429))
"""Statuses for a missing token, a missing permission, or too many requests, from a policy or the application."""
NO_GRPC_STATUS: Final = -1

_NOT_MODIFIED: Final = 304
_CLIENT_LEFT: Final = "DC"
_BROKEN: Final = frozenset(("UC", "UR", "UPE", "UT", "LR", "OM"))
"""The response flags of a response that the server or the proxy ended early. Its status has already been sent."""
_GRPC_UNKNOWN: Final = 2
_GRPC_FAILURES: Final = frozenset((2, 4, 12, 13, 14, 15))
"""gRPC statuses for failures of the server. Source: OpenTelemetry's conventions for RPC."""
_GRPC_REFUSALS: Final = frozenset((7, 8, 16))
"""``REFUSALS`` for gRPC: PERMISSION_DENIED, RESOURCE_EXHAUSTED, UNAUTHENTICATED."""


def request_outcome(status: int, grpc_status: int = NO_GRPC_STATUS, flags: Collection[str] = ()) -> str:
    """Return the outcome of an HTTP or gRPC request that has ended. Without a response, ``status`` is 0."""
    if grpc_status in _GRPC_REFUSALS or status in REFUSALS:
        return REFUSED
    if status >= 500 or not status or not _BROKEN.isdisjoint(flags):
        return FAILED
    if grpc_status == _GRPC_UNKNOWN and _CLIENT_LEFT in flags:
        # A stream that its client cancels has no status, so Istio reports UNKNOWN. It is a usual end of a stream.
        grpc_status = NO_GRPC_STATUS
    if grpc_status in _GRPC_FAILURES:
        return FAILED
    if grpc_status > 0 or status >= 400:
        return REJECTED
    if status >= 300 and status != _NOT_MODIFIED:
        return REDIRECTED
    return GOOD


def connection_outcome(flags: Collection[str], *, has_response: bool) -> str:
    """Return the outcome of a TCP connection. ``has_response``: whether the server has sent data."""
    if has_response:
        return GOOD
    return FAILED if flags else REJECTED
