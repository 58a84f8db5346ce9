"""Endpoints, their health and the way they are picked change all the time: requests go to one that is there and well."""

from __future__ import annotations

import random

import pytest
import trio.testing

from meshd.protocol.snapshot.cluster import Balancing, Hashing, HashTable, OutlierDetection, Warmup, Zones
from meshd.protocol.snapshot.root import Snapshot
from tests.proxy.rig import Rig
from tests.proxy.snapshots import cluster, endpoint, forward, gateway, route

HOSTS = [f"10.0.0.{at}:80" for at in range(1, 6)]
HASHING = [
    None,
    Hashing(header="x-user", size=8),
    Hashing(header="x-user"),
    Hashing(header="x-user", table=HashTable.MAGLEV, size=53),
]


def anything(rng: random.Random, version: int) -> Snapshot:
    """Some of the hosts, in a cluster of any kind."""
    endpoints = [
        endpoint(
            host,
            locality=rng.choice("ab"),
            priority=rng.choice([0, 0, 1]),
            locality_weight=rng.choice([0, 0, 3]),
            weight=rng.randint(1, 3),
        )
        for host in rng.sample(HOSTS, rng.randint(1, 5))
    ]
    kind = cluster(
        "c",
        hashing=rng.choice(HASHING),
        balancing=rng.choice(list(Balancing)),
        warmup=rng.choice([None, Warmup(5)]),
        zones=rng.choice([None, Zones("a", (("a", 1), ("b", 1)), 1)]),
        outlier_detection=OutlierDetection(max_ejection_percent=100),
    )
    return gateway(route(forward("c")), clusters=[kind], endpoints={"c": endpoints}, version=str(version))


@pytest.mark.parametrize(
    "seed",
    [*range(3), *(pytest.param(at, marks=pytest.mark.slow if at < 40 else pytest.mark.long) for at in range(3, 200))],
)
async def test_requests_go_to_who_is_there_and_well(nursery, autojump_clock, seed: int) -> None:
    rng = random.Random(seed)
    rig = await Rig.start(nursery, anything(rng, 0))
    for host in HOSTS:
        await rig.upstream(host)
    for step in range(1, 40):
        upstream = rig.engine.upstreams["c"]
        match rng.randrange(6):
            case 0 | 1:
                rig.apply(anything(rng, step))
            case 2:
                for host in upstream.hosts.values():
                    host.healthy = rng.random() < 0.6
                upstream.review()
            case 3:
                await trio.testing.wait_all_tasks_blocked()
            case _:
                well = {host.name for host in upstream.hosts.values() if host.healthy}
                answer = await rig.get(headers=[(b"x-user", b"%d" % rng.randrange(50))])
                assert answer.body.decode() in well if well else answer.status == 503
