"""What a proxy asks the control plane about what all count together, over its real way there."""

from __future__ import annotations

import pytest
import trio

from meshd.agent.leases import REQUEST_INTERVAL
from meshd.errors import MeshdError
from meshd.protocol.snapshot.filters import Quota, Quotas
from meshd.protocol.snapshot.limits import MAX_LEASE_KEYS, Allowance
from tests.support.builders.leases import lease_report
from tests.support.builders.snapshots import forward, inbound, route
from tests.support.mesh.control import Launch, RunningAgent, RunningControl

PLANS, MONTHLY = (Allowance(f"Quota default/{name}", 1000, period="month") for name in ("plans", "monthly"))


@pytest.fixture
async def agent(control: RunningControl, launch: Launch) -> RunningAgent:
    filters = (Quotas((Quota(PLANS), Quota(MONTHLY))),)
    found = inbound(route(forward("app")), filters=filters, clusters=["app"], endpoints={"app": ["10.0.0.1:1"]})
    control.publish(reviews=found)
    sidecar = launch(control)
    await trio.sleep(3)
    return sidecar


def asked(control: RunningControl) -> int:
    return [path for _, path in control.requests].count("/v1/leases")


@pytest.mark.slow
@pytest.mark.parametrize(("count", "messages"), [(20, 1), (400, 2)])
async def test_what_is_asked_together_goes_together(
    control: RunningControl, agent: RunningAgent, count: int, messages: int
) -> None:
    granted: list[int] = []

    async def ask(allowance: Allowance, key: str) -> None:
        (lease,) = await agent.agent.request_leases(allowance, [lease_report(key, "1", wanted=5, needed=5)])
        granted.append(lease.granted)

    async with trio.open_nursery() as nursery:
        for number in range(count):
            nursery.start_soon(ask, PLANS if number % 2 else MONTHLY, str(number))
    assert granted == [5] * count
    assert asked(control) == messages


@pytest.mark.slow
async def test_a_proxy_asks_no_more_often_than_it_may(control: RunningControl, agent: RunningAgent) -> None:
    began = trio.current_time()
    for _ in range(200):
        await agent.agent.request_leases(PLANS, [lease_report(str(number), "1") for number in range(MAX_LEASE_KEYS)])
    assert trio.current_time() - began >= 199 * REQUEST_INTERVAL


@pytest.mark.slow
async def test_without_a_control_plane_it_is_told_soon(
    control: RunningControl, agent: RunningAgent, nursery: trio.Nursery
) -> None:
    await agent.agent.request_leases(PLANS, [lease_report("a", "1", used=7)])
    await trio.sleep(1)
    await control.stop()
    began = trio.current_time()
    with pytest.raises(MeshdError):
        await agent.agent.request_leases(PLANS, [lease_report("a", "1")])
    assert trio.current_time() - began < 3
    await control.start(nursery)
    control.publish(reviews=agent.applied[-1])
    await trio.sleep(20)
    (lease,) = await agent.agent.request_leases(PLANS, [lease_report("a", "1", used=7, confirmed=7)])
    assert lease.left == 993


@pytest.mark.slow
async def test_one_who_gives_up_spoils_it_for_nobody(control: RunningControl, agent: RunningAgent) -> None:
    async def ask() -> None:
        assert await agent.agent.request_leases(PLANS, [lease_report("a", "1")])

    async with trio.open_nursery() as nursery:
        with trio.move_on_after(0.0001):
            nursery.start_soon(ask)
            nursery.start_soon(ask)
            await agent.agent.request_leases(PLANS, [lease_report("a", "1")])


@pytest.mark.slow
async def test_what_is_not_ours_is_refused_with_a_reason(control: RunningControl, agent: RunningAgent) -> None:
    with pytest.raises(MeshdError, match="has no shared limit 'Quota other/plans'"):
        await agent.agent.request_leases(Allowance("Quota other/plans", 1, period="day"), [lease_report("a", "1")])
