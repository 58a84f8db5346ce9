"""Relays requests for shared rate limits from the workers through their supervisor to the control plane.

Only the supervisor is connected to the control plane.

For the pool each worker is a normal holder. A limit therefore applies to the workers of a proxy in the same way as to
several proxies.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Sequence

import attrs
import trio

from meshd.app.workers.messages import LeaseRequest, LeaseResponse
from meshd.errors import ConnectionLost, MeshdError
from meshd.net.owners import Contained, Owner, run_owned
from meshd.policy.limits.leases.ledger import LeaseStore, LeaseStoreError
from meshd.protocol.snapshot.limits import Allowance, Lease, LeaseReport

Reply = Callable[[LeaseResponse], None]


class RateLimitRelay:
    """The supervisor's side. Created by the ``WorkerSupervisor``; ``run`` belongs in its nursery."""

    def __init__(self, pool: LeaseStore) -> None:
        self._pool = pool
        # The configuration limits the length: a worker has one request at a time for each limit.
        self._queue, self._requests = trio.open_memory_channel[tuple[LeaseRequest, Reply]](math.inf)

    def handle(self, request: LeaseRequest, reply: Reply) -> None:
        """Add the request of a worker."""
        self._queue.send_nowait((request, reply))

    async def run(self) -> None:
        """Process the requests of the workers until cancelled."""
        async with trio.open_nursery() as relay_nursery:
            async for request, reply in self._requests:
                relay_nursery.start_soon(run_owned, Contained(Owner.REQUEST, "lease"), self._relay, request, reply)

    async def _relay(self, request: LeaseRequest, reply: Reply) -> None:
        try:
            leases = await self._pool.request_leases(request.allowance, request.reports)
        except MeshdError as error:
            reply(LeaseResponse(request.number, problem=str(error) or type(error).__name__))
        else:
            reply(LeaseResponse(request.number, tuple(leases)))


@attrs.define(eq=False)
class _PendingResponse:
    received: trio.Event = attrs.field(factory=trio.Event)
    response: LeaseResponse | None = None


class SupervisorPool:
    """The worker's side: a ``LeaseStore``."""

    def __init__(self, send: Callable[[LeaseRequest], Awaitable[None]]) -> None:
        self._send = send
        self._count = 0
        self._waiting: dict[int, _PendingResponse] = {}

    async def request_leases(self, allowance: Allowance, reports: Sequence[LeaseReport]) -> Sequence[Lease]:
        self._count += 1
        number = self._count
        answer = self._waiting[number] = _PendingResponse()
        try:
            await self._send(LeaseRequest(number, allowance, tuple(reports)))
            await answer.received.wait()
        except ConnectionLost as error:
            raise LeaseStoreError("the supervisor has ended") from error
        finally:
            del self._waiting[number]
        assert answer.response is not None
        if len(answer.response.leases) != len(reports):
            raise LeaseStoreError(answer.response.problem)
        return answer.response.leases

    def handle(self, response: LeaseResponse) -> None:
        """Handle an answer of the supervisor."""
        answer = self._waiting.get(response.number)
        if answer is not None:
            answer.response = response
            answer.received.set()
