"""Lets a call that no server has executed wait while the instances of its service are replaced (``--limit endpoint-wait``).

A cluster is unavailable from the moment at which its last endpoint leaves, or a call has reached none of its endpoints.
This ends with a new endpoint or a successful call. Calls wait only at the beginning of this time, so a service that stays
away fails fast. They poll, because no event tells that an application listens again.

Source: Caddy's ``lb_try_duration`` and ``lb_try_interval``.
"""

from __future__ import annotations

from typing import Final

import trio

from meshd.errors import ResponseFlag, UpstreamError
from meshd.protocol.snapshot.names import BLACK_HOLE
from meshd.proxy.upstream.cluster import PassthroughUpstream, Upstream
from meshd.proxy.upstream.pool import INBOUND

POLL_INTERVAL: Final = 0.25
"""Seconds between two attempts of a call (Caddy's default)."""
MAX_POLLS_PER_SECOND: Final = 500
"""For all calls together. A proxy must have time left for the other services."""


def can_be_replaced(upstream: Upstream) -> bool:
    """Whether the proxy selects the endpoints, so that a new one can serve a call."""
    cluster = upstream.cluster
    is_fixed = isinstance(upstream, PassthroughUpstream) or cluster.headless or cluster.name.startswith(INBOUND)
    return not is_fixed and cluster.name != BLACK_HOLE


def is_missing_endpoint(error: Exception, upstream: Upstream) -> bool:
    """Whether a call has failed because its cluster is empty. Ejected endpoints are meant to fail fast."""
    if not isinstance(error, UpstreamError) or error.flag is not ResponseFlag.NO_HEALTHY_UPSTREAM:
        return False
    return can_be_replaced(upstream) and all(each.ejection is None for each in upstream.hosts.values())


def is_unreachable(error: Exception, upstream: Upstream) -> bool:
    """Whether a call has found no endpoint, or could not connect."""
    is_refused = isinstance(error, UpstreamError) and error.flag is ResponseFlag.UPSTREAM_CONNECTION_FAILURE
    return is_refused or is_missing_endpoint(error, upstream)


class EndpointWait:
    """The wait of one request or TCP connection. Its creator calls ``leave``."""

    def __init__(self, upstream: Upstream) -> None:
        self._connector = upstream.connector
        self._cluster = upstream.cluster.name
        self._deadline = trio.current_time() + upstream.connector.limits.endpoint_wait
        self._is_counted = False

    def enter(self, upstream: Upstream) -> bool:
        """Whether the call may ``pause`` and try again."""
        connector, upstream, now = self._connector, upstream.current(), trio.current_time()
        if upstream.retired or not can_be_replaced(upstream):
            return False
        upstream.unavailable_since = min(upstream.unavailable_since, now)
        if now >= min(self._deadline, upstream.unavailable_since + connector.limits.endpoint_wait):
            return False
        self._is_counted = self._is_counted or connector.waiting_calls.take(self._cluster)
        return self._is_counted

    async def pause(self) -> None:
        """Wait until the next attempt."""
        interval = max(POLL_INTERVAL, self._connector.waiting_calls.used / MAX_POLLS_PER_SECOND)
        await trio.sleep_until(min(self._deadline, trio.current_time() + interval))

    def leave(self) -> None:
        """Make room for another call. Idempotent."""
        if self._is_counted:
            self._is_counted = False
            self._connector.waiting_calls.release(self._cluster)
