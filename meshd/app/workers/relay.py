"""Relays requests for shared rate limits from the workers through their supervisor to the control plane.

Only the supervisor is connected to the control plane.

For the pool each worker is a normal holder. A limit therefore applies to the workers of a proxy in the same way as to
several proxies.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final

import attrs
import trio

from meshd.app.workers.messages import LeaseRequest, LeaseResponse
from meshd.errors import ConnectionLost, MeshdError
from meshd.policy.limits.leases.ledger import LeaseStore, LeaseStoreError
from meshd.protocol.snapshot.limits import Allowance, Ask, Lease

MOST_WAITING: Final = 1000
"""Maximum waiting requests of all workers. A worker has one per limit."""

Tell = Callable[[LeaseResponse], None]


class RateLimitRelay:
    """The supervisor's side. Created by the ``WorkerSupervisor``; ``run`` belongs in its nursery."""

    def __init__(self, pool: LeaseStore) -> None:
        self._pool = pool
        # The whole mutable state: requests that are not processed yet.
        self._asked, self._questions = trio.open_memory_channel[tuple[LeaseRequest, Tell]](MOST_WAITING)

    def hear(self, question: LeaseRequest, tell: Tell) -> None:
        """Add the request of a worker."""
        try:
            self._asked.send_nowait((question, tell))
        except trio.WouldBlock:
            tell(LeaseResponse(question.number, trouble="too many requests are waiting"))

    async def run(self) -> None:
        """Process the requests of the workers until cancelled."""
        # The worker gets the reason of a failed request. Every other failure is a bug and ends the proxy.
        async with trio.open_nursery() as lending_nursery:
            async for question, tell in self._questions:
                lending_nursery.start_soon(partial(self._ask, question, tell))

    async def _ask(self, question: LeaseRequest, tell: Tell) -> None:
        try:
            leases = await self._pool.ask(question.allowance, question.asks)
        except MeshdError as error:
            tell(LeaseResponse(question.number, trouble=str(error) or type(error).__name__))
        else:
            tell(LeaseResponse(question.number, tuple(leases)))


@attrs.define(eq=False)
class _Answer:
    came: trio.Event = attrs.field(factory=trio.Event)
    lent: LeaseResponse | None = None


class SupervisorPool:
    """The worker's side: a ``Pool``."""

    def __init__(self, say: Callable[[LeaseRequest], Awaitable[None]]) -> None:
        self._say = say
        # The whole mutable state: the number of requests, and those without an answer.
        self._count = 0
        self._waiting: dict[int, _Answer] = {}

    async def ask(self, allowance: Allowance, asks: Sequence[Ask]) -> Sequence[Lease]:
        """See ``Pool``."""
        self._count += 1
        number = self._count
        answer = self._waiting[number] = _Answer()
        try:
            await self._say(LeaseRequest(number, allowance, tuple(asks)))
            await answer.came.wait()
        except ConnectionLost as error:
            raise LeaseStoreError("the supervisor has ended") from error
        finally:
            del self._waiting[number]
        assert answer.lent is not None
        if len(answer.lent.leases) != len(asks):
            raise LeaseStoreError(answer.lent.trouble)
        return answer.lent.leases

    def hear(self, lent: LeaseResponse) -> None:
        """Handle an answer of the supervisor."""
        answer = self._waiting.get(lent.number)
        if answer is not None:
            answer.lent = lent
            answer.came.set()
