"""A service in two places, through a proxy: where requests go when one is ill."""

from __future__ import annotations

from meshd.protocol.snapshot.cluster import OutlierDetection
from meshd.protocol.snapshot.route import RetryPolicy
from tests.fakes import answer
from tests.proxy.rig import Rig
from tests.proxy.snapshots import cluster, endpoint, forward, gateway, route

HERE, THERE = "10.0.0.1:80", "10.0.1.1:80"
PLACES = {"c": [endpoint(HERE, locality="r/a"), endpoint(THERE, locality="r/b", priority=1)]}


async def test_requests_go_elsewhere_while_the_first_choice_is_ejected(nursery, autojump_clock) -> None:
    ejecting = OutlierDetection(consecutive_5xx=2, max_ejection_percent=100)
    clusters = [cluster("c", outlier_detection=ejecting)]
    rig = await Rig.start(nursery, gateway(route(forward("c")), clusters=clusters, endpoints=PLACES))
    ill, well = await rig.upstream(HERE, behaviour=answer(500)), await rig.upstream(THERE)
    assert [(await rig.get()).status for _ in range(4)] == [500, 500, 200, 200]
    assert (len(ill.requests), len(well.requests)) == (2, 2)


async def test_the_last_try_is_made_elsewhere_when_the_route_says_so(nursery, autojump_clock) -> None:
    async def tried(version: str, **more: bool) -> int:
        retry = RetryPolicy(attempts=2, on=("5xx",), **more)
        rig.apply(gateway(route(forward("c", retry=retry)), endpoints=PLACES, version=version))
        return (await rig.get()).status

    rig = await Rig.start(nursery)
    await rig.upstream(HERE, behaviour=answer(500))
    well = await rig.upstream(THERE)
    assert await tried("1") == 500
    assert await tried("2", remote_localities=True) == 200
    assert await tried("3", remote_localities=True, ignore_previous_hosts=False) == 200
    assert len(well.requests) == 2
