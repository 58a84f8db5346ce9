"""Half of a thousand hosts leave and as many come: the others notice nothing, and the work grows with their number only."""

from __future__ import annotations

import pytest
import trio

from meshd.protocol.snapshot.cluster import OutlierDetection
from meshd.protocol.snapshot.root import Snapshot
from tests.support.builders.snapshots import gateway_to
from tests.support.counting import calls
from tests.support.fakes.backends import answer
from tests.support.mesh.engine import RunningProxy

WATCHED = {"outlier_detection": OutlierDetection()}


def hosts(count: int, first: int, **settings: object) -> Snapshot:
    there = [f"10.0.{at // 250}.{at % 250}:80" for at in range(first, first + count)]
    return gateway_to(*there, version=str(first), **settings)


def calls_of_a_change(proxy: RunningProxy, count: int) -> int:
    """Python functions that are entered while half of so many hosts change."""
    proxy.apply(hosts(count, 0, **WATCHED))
    prepared = proxy.engine.prepare(hosts(count, count // 2, **WATCHED))
    return calls(lambda: proxy.engine.commit(prepared), builtin=False)


async def test_the_work_grows_with_the_hosts(nursery, autojump_clock) -> None:
    proxy = await RunningProxy.start(nursery)
    few, many = calls_of_a_change(proxy, 250), calls_of_a_change(proxy, 1000)
    assert few < many < 4.5 * few
    assert many < 30 * 1000


async def test_who_stays_keeps_connections_and_requests(nursery, autojump_clock) -> None:
    proxy = await RunningProxy.start(nursery, hosts(2, 500))
    staying = [await proxy.upstream(f"10.0.2.{at}:80", behaviour=answer(delay=5.0)) for at in range(2)]
    answers = []

    async def ask() -> None:
        answers.append((await proxy.get()).status)

    async with trio.open_nursery() as asking:
        for _ in range(8):
            asking.start_soon(ask)
        await trio.sleep(1.0)
        for first in (0, 500, 1, 400):
            proxy.apply(hosts(1000, first))
            await trio.sleep(0.1)
    assert answers == [200] * 8
    proxy.apply(hosts(2, 500))
    assert (await proxy.get()).status == 200
    assert sum(each.connections for each in staying) == 8, "the ninth request found one of the eight connections"


@pytest.mark.slow
async def test_hosts_that_come_and_go_leave_nothing(nursery, autojump_clock) -> None:
    proxy = await RunningProxy.start(nursery)
    for number in range(100):
        proxy.apply(hosts(1000, number % 7 * 100, **WATCHED))
    upstream = proxy.engine.upstreams["c"]
    assert (len(upstream.hosts), len(upstream.leaving)) == (1000, 0)
    assert upstream.outliers is not None
    assert len(upstream.outliers._hosts) == 1000
