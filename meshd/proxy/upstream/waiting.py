"""Lets a call that no server has executed wait for the end of an outage (``--limit endpoint-wait``)."""

from __future__ import annotations

import trio

from meshd.errors import IdentityError, ResponseFlag, UpstreamError
from meshd.protocol.snapshot.cluster import TlsMode
from meshd.proxy.upstream.cluster import Upstream
from meshd.proxy.upstream.outage import PROBE_INTERVAL, SLOW_PROBE_INTERVAL


def is_missing_endpoint(error: Exception, upstream: Upstream) -> bool:
    """Whether a call has failed because its cluster is empty. Ejected endpoints are meant to fail fast."""
    if not isinstance(error, UpstreamError) or error.flag is not ResponseFlag.NO_HEALTHY_UPSTREAM:
        return False
    return upstream.can_be_replaced() and all(each.ejection is None for each in upstream.hosts.values())


def is_unreachable(error: Exception, upstream: Upstream) -> bool:
    """Whether a call has found no endpoint, or could not connect."""
    is_refused = isinstance(error, UpstreamError) and error.flag is ResponseFlag.UPSTREAM_CONNECTION_FAILURE
    return is_refused or is_missing_endpoint(error, upstream)


def is_untrusted_server(error: BaseException, upstream: Upstream) -> bool:
    """Whether a server outside the mesh is running, but has a refused certificate. Waiting would only hide that.

    In the mesh, this can be another workload that has got the address of the replaced instance.
    """
    tls = upstream.cluster.tls
    return (
        isinstance(error.__cause__, IdentityError) and tls is not None and tls.mode in (TlsMode.SIMPLE, TlsMode.MUTUAL)
    )


class EndpointWait:
    """The wait of one request or TCP connection. Its creator calls ``leave``."""

    def __init__(self, upstream: Upstream) -> None:
        self._upstream = upstream
        # The cluster that has the slot. A call can move between a service and the subsets of its Rollout.
        self._slot_owner: str | None = None
        self.deadline = trio.current_time() + upstream.connector.limits.endpoint_wait

    def enter(self, upstream: Upstream) -> bool:
        """Record that the call has reached no instance, and return whether it may ``pause`` and try again."""
        self._upstream = upstream = upstream.current()
        upstream.note_outage()
        if trio.current_time() >= self.deadline or not upstream.allows_waiting():
            return False
        if self._slot_owner is None and upstream.connector.waiting_calls.take(upstream.cluster.name):
            self._slot_owner = upstream.cluster.name
        return self._slot_owner is not None

    async def pause(self, *, is_slow: bool = False) -> None:
        """Wait until the next attempt."""
        if (outage := self._upstream.outage) is not None:
            with trio.move_on_at(min(self.deadline, outage.deadline)):
                await outage.wait_turn(SLOW_PROBE_INTERVAL if is_slow else PROBE_INTERVAL)

    def leave(self) -> None:
        """Make room for another call. Idempotent."""
        if self._slot_owner is not None:
            self._upstream.connector.waiting_calls.release(self._slot_owner)
            self._slot_owner = None
