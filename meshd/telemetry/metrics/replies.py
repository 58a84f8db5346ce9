"""The metrics for the retries of a request, and for responses that the proxy sends without a response flag. Pure.

In Istio's metrics, a policy's status 403 looks like that of the application, and a retry does not show at all.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from meshd.protocol.messages import reasons
from meshd.request.exchange import Exchange
from meshd.telemetry.metrics.labels import REQUEST_LABELS
from meshd.telemetry.metrics.prometheus import Counter, Family, Registry

RETRIES_METRIC: Final = "meshd_retries_total"
REPLIES_METRIC: Final = "meshd_local_replies_total"
REPLY_LABELS: Final = (*REQUEST_LABELS, "reason")

OTHER_REPLY: Final = "other"

_FROM_SERVER: Final = ("", "via_upstream")
_REASONS: Final = (
    ("rbac_access_denied", reasons.AUTHORIZATION),
    ("jwt_authn_access_denied", reasons.TOKEN),
    ("basic_auth_denied", reasons.PASSWORD),
    ("direct_response", "direct_response"),
)
"""By the beginning of Envoy's ``%RESPONSE_CODE_DETAILS%``."""

Increment = tuple[Counter, int]
"""A series, and what each request adds to it."""


class ReplyMetrics:
    """Both metrics in one registry."""

    def __init__(self, registry: Registry) -> None:
        self.retries: Family[Counter] = registry.counter(
            RETRIES_METRIC, "Attempts after the first one of a request.", REQUEST_LABELS
        )
        self.replies: Family[Counter] = registry.counter(
            REPLIES_METRIC, "Responses of the proxy itself that have no response flag.", REPLY_LABELS
        )

    def increments(self, labels: tuple[str, ...], exchange: Exchange) -> Iterator[Increment]:
        """The series in which a request counts. ``labels``: its values of ``REQUEST_LABELS``."""
        if exchange.attempts > 1:
            yield self.retries.labels(*labels), exchange.attempts - 1
        if not exchange.flags and exchange.detail not in _FROM_SERVER:
            yield self.replies.labels(*labels, reply_reason(exchange.detail)), 1


def reply_reason(detail: str) -> str:
    """The label ``reason`` for a response with these details."""
    for prefix, reason in _REASONS:
        if detail.startswith(prefix):
            return reason
    return OTHER_REPLY
