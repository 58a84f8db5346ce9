"""Requests leases of shared quotas and rate limits from the control plane.

Requests of several tasks at the same time are combined, and there is only one request at a time.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import attrs
import trio

from meshd.protocol.messages.proxy import MAX_MESSAGE, read, write
from meshd.protocol.messages.quota import LeaseRequest, LeaseResponse, Question, Reply
from meshd.protocol.snapshot.limits import MOST_ASKS, Allowance, Ask, Lease
from meshd.proxy.agent.client import Channel, ControlPlaneRequest, Unreachable

GAP: Final = 0.025
"""Seconds between two requests: the control plane accepts fifty a second from each proxy."""
TIMEOUT: Final = 2.0
"""Seconds."""
OTHER: Final = "the control plane's response does not match the request"


@attrs.define(eq=False)
class _Errand:
    question: Question
    reply: Reply | None = None


class ControlPool:
    """A ``Pool`` (``policy/limits/leases/ledger.py``). Created and closed by the agent."""

    def __init__(self, channel: Channel, headers: tuple[tuple[bytes, bytes], ...]) -> None:
        """``headers`` contain the name of the node."""
        self._channel = channel
        self._headers = headers
        # All mutable state: the lock for requests, the questions for the next request, and the earliest time for it.
        self._way = trio.Lock()
        self._waiting: list[_Errand] = []
        self._next = 0.0

    def close(self) -> None:
        """Close the connection, if there is one."""
        self._channel.close()

    async def ask(self, allowance: Allowance, asks: Sequence[Ask]) -> Sequence[Lease]:
        """See ``Pool``.

        Raises:
            Unreachable, ControlError, IdentityError, ConfigError: there is no valid response.

        Cancellation: other tasks in the same request repeat their questions.
        """
        errand = _Errand(Question(allowance.name, tuple(asks)))
        self._waiting.append(errand)
        try:
            async with self._way:
                if errand.reply is None:
                    await trio.sleep_until(self._next)
                    await self._go(errand)
        finally:
            if errand in self._waiting:
                self._waiting.remove(errand)
        assert errand.reply is not None
        if errand.reply.refused or len(errand.reply.leases) != len(asks):
            raise Unreachable(errand.reply.refused or OTHER)
        return errand.reply.leases

    async def _go(self, first: _Errand) -> None:
        """Send one question, together with as many others as fit."""
        errands, size = [first], len(first.question.asks)
        for each in self._waiting:
            if each is not first and size + len(each.question.asks) <= MOST_ASKS:
                errands.append(each)
                size += len(each.question.asks)
        body = write(LeaseRequest(tuple(each.question for each in errands)))
        exchange = ControlPlaneRequest(b"POST", "/v1/leases", body, self._headers, 4 * MAX_MESSAGE, TIMEOUT)
        try:
            answer = await self._channel.request(exchange)
            replies = read(LeaseResponse, answer.body, limit=4 * MAX_MESSAGE, lenient=True).replies
        finally:
            self._next = trio.current_time() + GAP
        if len(replies) != len(errands):
            raise Unreachable(OTHER)
        for each, reply in zip(errands, replies, strict=True):
            each.reply = reply
            self._waiting.remove(each)
