"""Workers ask for what all proxies count together through their supervisor."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
import trio
from trio.testing import MockClock

from meshd.app.workers.messages import LeaseRequest, LeaseResponse, encode, read_order, read_report
from meshd.app.workers.relay import RateLimitRelay, SupervisorPool
from meshd.errors import ConnectionLost, MeshdError
from meshd.policy.limits.leases.ledger import LeaseStore, LeaseStoreError, NoLeaseStore
from meshd.protocol.snapshot.limits import Allowance, Lease, LeaseReport

PLANS = Allowance("Quota default/plans", 100, period="day")


class Slow:
    """Answers the later, the more is wanted."""

    async def request_leases(self, allowance: Allowance, asks: Sequence[LeaseReport]) -> Sequence[Lease]:
        assert allowance == PLANS
        await trio.sleep(asks[0].wanted)
        return [Lease(each.wanted) for each in asks]


def connected(pool: LeaseStore, nursery: trio.Nursery) -> SupervisorPool:
    """A worker's pool whose words travel as between processes."""
    lending = RateLimitRelay(pool)
    nursery.start_soon(lending.run)

    def answer(lent: LeaseResponse) -> None:
        order, _ = read_order(encode(lent))
        assert isinstance(order, LeaseResponse)
        worker.handle(order)

    async def say(question: LeaseRequest) -> None:
        report, _ = read_report(encode(question))
        assert isinstance(report, LeaseRequest)
        await trio.lowlevel.checkpoint()
        lending.handle(report, answer)

    worker = SupervisorPool(say)
    return worker


async def test_each_question_gets_its_own_answer(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    pool = connected(Slow(), nursery)
    found: dict[int, int] = {}

    async def ask(wanted: int) -> None:
        (lease,) = await pool.request_leases(PLANS, [LeaseReport("alice", "1", wanted=wanted)])
        found[wanted] = lease.granted

    async with trio.open_nursery() as asking:
        for wanted in (3, 1, 2):
            asking.start_soon(ask, wanted)
    assert list(found.items()) == [(1, 1), (2, 2), (3, 3)]


async def test_a_worker_is_told_why_there_is_no_answer(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    with pytest.raises(LeaseStoreError, match="no control plane to keep the shared count"):
        await connected(NoLeaseStore(), nursery).request_leases(PLANS, [LeaseReport("alice", "1")])


async def test_an_answer_that_nobody_waits_for_is_left_aside(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    pool = connected(Slow(), nursery)
    with trio.move_on_after(1):
        await pool.request_leases(PLANS, [LeaseReport("alice", "1", wanted=2)])
    await trio.sleep(2)
    assert [each.granted for each in await pool.request_leases(PLANS, [LeaseReport("alice", "1", wanted=1)])] == [1]


async def test_a_supervisor_that_is_gone_is_no_pool() -> None:
    async def say(_question: LeaseRequest) -> None:
        await trio.lowlevel.checkpoint()
        raise ConnectionLost("gone")

    with pytest.raises(MeshdError, match="the supervisor has ended"):
        await SupervisorPool(say).request_leases(PLANS, [LeaseReport("alice", "1")])
