"""Decides whether an attempt provably was not executed. Pure.

Only such an attempt of a POST may be repeated without a retry policy that asks for it. So each proof is a fact that an
application cannot produce by forwarding what it has received. A closed connection or a timeout proves nothing.
"""

from __future__ import annotations

import re
from typing import Final

import attrs

from meshd.errors import REFUSED_STREAM_REASON, NoResponseError, ResponseFlag, TlsAlert, UpstreamError
from meshd.net.http.headers import ResponseHead
from meshd.proxy.http.replies import reason_flags
from meshd.request.exchange import REASON_HEADER

UNREACHABLE_STATUS: Final = 503
"""The status that a proxy sends when it cannot reach the server."""

_HANDSHAKE_ALERTS: Final = frozenset(
    (
        "access denied",
        "bad certificate",
        "certificate expired",
        "certificate required",
        "certificate revoked",
        "certificate unknown",
        "decrypt error",
        "handshake failure",
        "unknown ca",
        "unsupported certificate",
    )
)
"""The alerts with which a server refuses a client's certificate (RFC 8446 section 6.2). Others can come at any time."""


@attrs.frozen
class AttemptFacts:
    """What this proxy knows about a finished attempt."""

    outcome: ResponseHead | Exception
    is_sent: bool
    """Whether any byte of the request was passed to the network."""
    is_handshake_open: bool = False
    """Whether it is the first request over TLS 1.3, which a client sends before the server has checked its certificate."""
    is_proxy_response: bool = False
    """Whether the endpoint is a proxy of the mesh that reads HTTP, and has created the response itself."""


def reports_refused_stream(head: ResponseHead) -> bool:
    """Whether a proxy says that its server has refused the stream of the request."""
    return re.match(REFUSED_STREAM_REASON.encode(), head.headers.get(REASON_HEADER) or b"") is not None


def is_unexecuted(facts: AttemptFacts) -> bool:
    """Whether no application can have begun to execute the request."""
    outcome = facts.outcome
    if not facts.is_sent:
        return True
    if isinstance(outcome, ResponseHead):
        return (
            facts.is_proxy_response
            and (outcome.status == UNREACHABLE_STATUS or outcome.headers.has(b"grpc-status"))
            and (ResponseFlag.UPSTREAM_CONNECTION_FAILURE in reason_flags(outcome) or reports_refused_stream(outcome))
        )
    if isinstance(outcome, TlsAlert):
        return facts.is_handshake_open and outcome.name in _HANDSHAKE_ALERTS
    # The server has said so: with GOAWAY or REFUSED_STREAM (RFC 9113 section 8.7), or as ``net/http/h1/ending.py`` does.
    if isinstance(outcome, NoResponseError):
        return not outcome.sent
    return isinstance(outcome, UpstreamError) and outcome.is_refused_stream
