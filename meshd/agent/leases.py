"""Requests leases of shared quotas and rate limits from the control plane.

Requests of several tasks at the same time are combined, and there is only one request at a time.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import attrs
import trio

from meshd.agent.client import Channel, ControlPlaneRequest, Unreachable
from meshd.protocol.messages.proxy import MAX_MESSAGE_SIZE, read, write
from meshd.protocol.messages.quota import AllowanceRequest, AllowanceResponse, LeaseRequest, LeaseResponse
from meshd.protocol.snapshot.limits import Allowance, Lease, LeaseReport

REQUEST_INTERVAL: Final = 0.025
"""Seconds between two requests: the control plane accepts fifty a second from each proxy."""
TIMEOUT: Final = 1.5
"""Seconds. Less than the caller's ``RESPONSE_TIMEOUT``, because a cancelled request does not cause a failover."""
MAX_BATCH_SIZE: Final = MAX_MESSAGE_SIZE // 2
"""Bytes of combined requests. A lease can be four times as long as its report."""
MISMATCH: Final = "the control plane's response does not match the request"


@attrs.define(eq=False)
class _PendingRequest:
    request: AllowanceRequest
    size: int
    reply: AllowanceResponse | None = None
    woken: trio.Event = attrs.field(factory=trio.Event)
    """Set when the request has its reply, or is the first one that waits. The task of the first one sends."""


class ControlPool:
    """A ``LeaseStore`` (``policy/limits/leases/ledger.py``). Created and closed by the agent."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._waiting: dict[_PendingRequest, None] = {}
        self._next_request_at = 0.0

    def close(self) -> None:
        """Close the connection, if there is one."""
        self._channel.close()

    async def request_leases(self, allowance: Allowance, reports: Sequence[LeaseReport]) -> Sequence[Lease]:
        """Request leases from the control plane.

        Raises:
            Unreachable, ControlError, IdentityError, ConfigError: there is no valid response.

        Cancellation: other tasks in the same request repeat their requests.
        """
        request = AllowanceRequest(allowance.name, tuple(reports))
        pending = _PendingRequest(request, len(write(request)))
        self._waiting[pending] = None
        self._wake_first()
        try:
            await pending.woken.wait()
            if pending.reply is None:
                await trio.sleep_until(self._next_request_at)
                await self._send_batch()
        finally:
            self._waiting.pop(pending, None)
            self._wake_first()
        assert pending.reply is not None
        if pending.reply.refused or len(pending.reply.leases) != len(reports):
            raise Unreachable(pending.reply.refused or MISMATCH)
        return pending.reply.leases

    def _wake_first(self) -> None:
        if self._waiting:
            next(iter(self._waiting)).woken.set()

    async def _send_batch(self) -> None:
        """Send the first request, together with as many of the next ones as fit."""
        batch: list[_PendingRequest] = []
        size = 0
        for each in self._waiting:
            size += each.size
            if batch and size > MAX_BATCH_SIZE:
                break
            batch.append(each)
        try:
            replies = await self._send([each.request for each in batch])
        finally:
            self._next_request_at = trio.current_time() + REQUEST_INTERVAL
        if len(replies) != len(batch):
            raise Unreachable(MISMATCH)
        for each, reply in zip(batch, replies, strict=True):
            each.reply = reply
            self._waiting.pop(each, None)
            each.woken.set()

    async def _send(self, requests: Sequence[AllowanceRequest]) -> tuple[AllowanceResponse, ...]:
        body = write(LeaseRequest(tuple(requests)))
        request = ControlPlaneRequest(b"POST", "/v1/leases", body, limit=4 * MAX_MESSAGE_SIZE, timeout=TIMEOUT)
        response = await self._channel.request(request)
        return read(LeaseResponse, response.body, limit=4 * MAX_MESSAGE_SIZE, lenient=True).replies
