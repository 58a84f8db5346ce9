"""The choice of a host by priority, locality, age and health, also while these change."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Sequence

import attrs
import pytest
import trio
import trio.testing

from meshd.errors import UpstreamError
from meshd.protocol.snapshot.cluster import (
    Balancing,
    Cluster,
    Endpoint,
    Hashing,
    HashTable,
    OutlierDetection,
    Warmup,
    Zones,
)
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import RetryPolicy
from meshd.proxy.upstream.balancer import LeastRequest
from meshd.proxy.upstream.hosts import Members
from meshd.proxy.upstream.weights import levels_of, slow_start_factor
from tests.support.builders.snapshots import cluster, endpoint, forward, gateway, gateway_to, route
from tests.support.fakes.backends import answer
from tests.support.mesh.engine import RunningProxy
from tests.support.seeds import more_seeds

C = Cluster("c", outlier_detection=OutlierDetection())


def located(name: str, count: int, first: int = 1, **more: object) -> list[Endpoint]:
    """Endpoints of one locality."""
    return [Endpoint(f"10.0.{first}.{at}", 80, locality=name, **more) for at in range(count)]  # type: ignore[arg-type]


def members(endpoints: Sequence[Endpoint], cluster: Cluster = C) -> Members:
    found = Members(cluster, random.Random(1).random)
    found.set_endpoints(endpoints)
    return found


def fail(cluster: Members, count: int, locality: str = "") -> None:
    """So many hosts of a locality are ejected."""
    for host in [host for host in cluster.hosts.values() if host.endpoint.locality == locality][:count]:
        host.healthy = False
    cluster.rebalance()


def shares(cluster: Members, picks: int = 1000) -> dict[str, float]:
    """Percents by locality."""
    found = Counter(cluster.pick().endpoint.locality for _ in range(picks))
    return {name: 100 * count / picks for name, count in sorted(found.items())}


def test_the_next_priority_gets_what_the_first_cannot_carry() -> None:
    cluster = members([*located("a", 10), *located("b", 4, 2, priority=1), *located("c", 2, 3, priority=2)])
    assert isinstance(cluster._balancer, LeastRequest), "nothing but the first priority's own balancer"
    for failing, expected in (
        (0, {"a": 100}),
        (2, {"a": 100}),
        (5, {"a": 70, "b": 30}),
        (10, {"b": 100}),
    ):
        fail(cluster, failing, "a")
        assert shares(cluster) == pytest.approx(expected, abs=0.5)
    fail(cluster, 4, "b")
    assert shares(cluster) == {"c": 100}
    fail(cluster, 2, "c")
    with pytest.raises(UpstreamError, match="no healthy upstream"):
        cluster.pick()


def test_ill_hosts_are_asked_in_a_priority_that_panics() -> None:
    cluster = members(
        [*located("a", 4), *located("b", 4, 2, priority=1)],
        attrs.evolve(C, outlier_detection=OutlierDetection(min_health_percent=50)),
    )
    fail(cluster, 3, "a")
    assert len({cluster.pick().name for _ in range(200)}) == 5, "the others can carry it"
    fail(cluster, 3, "b")
    assert len({cluster.pick().name for _ in range(200)}) == 8


def test_localities_get_their_weights() -> None:
    cluster = members([*located("a", 2, locality_weight=80), *located("b", 8, 2, locality_weight=20)])
    assert shares(cluster) == pytest.approx({"a": 80, "b": 20}, abs=0.5)
    fail(cluster, 1, "a")
    # Of 80 the one that is left can bear 70 %.
    assert shares(cluster) == pytest.approx({"a": 73.7, "b": 26.3}, abs=0.5)
    fail(cluster, 2, "a")
    assert shares(cluster) == {"b": 100}


def test_requests_stay_in_their_zone_as_far_as_it_can_carry_them() -> None:
    zones = Zones("a", (("a", 5), ("b", 5)))
    cluster = members([*located("a", 3), *located("b", 9, 2)], attrs.evolve(C, zones=zones))
    assert shares(cluster) == pytest.approx({"a": 50, "b": 50}, abs=0.5)
    cluster = members(
        [*located("a", 6), *located("b", 6, 2), *located("c", 9, 3, priority=1)], attrs.evolve(C, zones=zones)
    )
    assert shares(cluster) == {"a": 100}


def test_a_request_that_failed_twice_goes_to_other_priorities() -> None:
    cluster = members([*located("a", 2), *located("b", 2, 2, priority=1)])
    first = cluster.pick()
    assert cluster.pick_elsewhere([first]) is None
    other = cluster.pick_elsewhere([first, first])
    assert other is not None
    assert other.endpoint.locality == "b"
    assert cluster.pick_elsewhere([first, first, first]) is not None
    assert cluster.pick_elsewhere([first, first, other, other]) is None, "nowhere is left: as at first"


def test_warmth() -> None:
    line, bent = Warmup(10), Warmup(10, minimum_percent=0, aggression=2)
    assert [slow_start_factor(age, line) for age in (0, 0.5, 1, 5, 9, 10, 99)] == pytest.approx(
        [0.1, 0.1, 0.1, 0.5, 0.9, 1, 1]
    )
    assert [slow_start_factor(age, bent) for age in (0, 2.5, 10)] == pytest.approx([0.01, 0.5, 1])


@pytest.mark.parametrize("balancing", [Balancing.ROUND_ROBIN, Balancing.LEAST_REQUEST])
async def test_a_new_host_grows_warm(autojump_clock, balancing: Balancing) -> None:
    cluster = members(located("old", 1), attrs.evolve(C, warmup=Warmup(60), balancing=balancing))
    await trio.sleep(60)
    cluster.set_endpoints([*located("old", 1), *located("new", 1, 2)])
    for wait, percent in ((0, 9), (30, 33), (15, 43), (15, 50)):
        await trio.sleep(wait)
        cluster.rebalance()
        assert shares(cluster)["new"] == pytest.approx(percent, abs=3 if wait else 1)


async def test_the_warm_up_begins_each_time_a_host_becomes_ready(autojump_clock) -> None:
    (old,), (new,) = located("old", 1), located("new", 1, 2)
    cluster = members([old], attrs.evolve(C, warmup=Warmup(60), balancing=Balancing.ROUND_ROBIN))
    for _ in range(2):
        cluster.set_endpoints([old, attrs.evolve(new, unready=True)])
        await trio.sleep(100)
        cluster.set_endpoints([old, new])
        assert shares(cluster)["new"] == pytest.approx(9, abs=1)


# Hashes.


def hashed(size: int = 1009, kind: HashTable = HashTable.MAGLEV) -> Cluster:
    return attrs.evolve(C, hashing=Hashing(header="x", table=kind, size=size))


@pytest.mark.parametrize("kind", HashTable)
def test_hashes_respect_priorities_and_health(kind: HashTable) -> None:
    cluster = members([*located("a", 4), *located("b", 4, 2, priority=1)], hashed(kind=kind))
    assert shares(cluster) == {"a": 100}
    fail(cluster, 2, "a")
    assert shares(cluster) == pytest.approx({"a": 70, "b": 30}, abs=4)
    assert all(cluster.pick().healthy for _ in range(200))
    fail(cluster, 4, "a")
    assert shares(cluster) == {"b": 100}


@pytest.mark.parametrize(("least", "found"), [(0, [("a", 3, 0), ("b", 1, 2)]), (60, [("a", 3, 2), ("b", 1, 2)])])
def test_hashes_go_by_the_weights_of_localities_that_are_ill_too(least: int, found: list[tuple[str, int, int]]) -> None:
    endpoints = [*located("b", 2, locality_weight=1), *located("a", 2, 3, locality_weight=3)]
    cluster = members(endpoints, attrs.evolve(hashed(), outlier_detection=OutlierDetection(min_health_percent=least)))
    fail(cluster, 2, "a")
    (level,) = levels_of(cluster.hosts.values(), cluster.cluster)
    assert [weight for weight, _ in level.groups] == [weight for _, weight, _ in found]
    assert [len(hosts) for _, hosts in level.groups] == [count for *_, count in found]


def test_hashes_respect_weights() -> None:
    weights = [*located("a", 2, locality_weight=75), *located("b", 1, 2, locality_weight=25, weight=9)]
    assert shares(members(weights, hashed())) == pytest.approx({"a": 75, "b": 25}, abs=4)
    cluster = members([*located("a", 1, weight=3), *located("b", 1, 2)], hashed())
    assert shares(cluster) == pytest.approx({"a": 75, "b": 25}, abs=4)


def test_a_second_try_goes_to_the_other_host_though_the_dead_one_is_never_busy() -> None:
    cluster = members(located("a", 2), Cluster("c"))
    dead, well = cluster.hosts.values()
    well.active = 7
    assert {cluster.pick(None, [dead], tries=1) for _ in range(50)} == {well}
    assert cluster.pick(None, [dead, well], tries=1) in (dead, well)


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


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize(
    "seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(3, 11)), *more_seeds()]
)
async def test_requests_go_to_who_is_there_and_well(nursery, autojump_clock, seed: int) -> None:
    rng = random.Random(seed)
    proxy = await RunningProxy.start(nursery, anything(rng, 0), backends=HOSTS)
    for step in range(1, 40):
        upstream = proxy.engine.upstreams["c"]
        match rng.randrange(6):
            case 0 | 1:
                proxy.apply(anything(rng, step))
            case 2:
                for host in upstream.hosts.values():
                    host.healthy = rng.random() < 0.6
                upstream.rebalance()
            case 3:
                await trio.testing.wait_all_tasks_blocked()
            case _:
                well = {host.name for host in upstream.hosts.values() if host.healthy}
                answer = await proxy.get(headers=[(b"x-user", b"%d" % rng.randrange(50))])
                assert answer.body.decode() in well if well else answer.status == 503


HERE, THERE = "10.0.0.1:80", "10.0.1.1:80"
PLACES = {"c": [endpoint(HERE, locality="r/a"), endpoint(THERE, locality="r/b", priority=1)]}


async def test_requests_go_elsewhere_while_the_first_choice_is_ejected(nursery, autojump_clock) -> None:
    ejecting = OutlierDetection(consecutive_5xx=2, max_ejection_percent=100)
    proxy = await RunningProxy.start(nursery, gateway_to(*PLACES["c"], outlier_detection=ejecting))
    ill, well = await proxy.upstream(HERE, behaviour=answer(500)), await proxy.upstream(THERE)
    assert [(await proxy.get()).status for _ in range(4)] == [500, 500, 200, 200]
    assert (len(ill.requests), len(well.requests)) == (2, 2)


async def test_the_last_try_is_made_elsewhere_when_the_route_says_so(nursery, autojump_clock) -> None:
    async def tried(version: str, **more: bool) -> int:
        retry = RetryPolicy(attempts=2, on=("5xx",), **more)
        proxy.apply(gateway(route(forward("c", retry=retry)), endpoints=PLACES, version=version))
        return (await proxy.get()).status

    proxy = await RunningProxy.start(nursery)
    await proxy.upstream(HERE, behaviour=answer(500))
    well = await proxy.upstream(THERE)
    assert await tried("1") == 500
    assert await tried("2", remote_localities=True) == 200
    assert await tried("3", remote_localities=True, ignore_previous_hosts=False) == 200
    assert len(well.requests) == 2
