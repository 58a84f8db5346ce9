"""A pool in a real redis-server. Time passes by making what it knows older."""

from __future__ import annotations

import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import attrs
import pytest
import trio

from meshd.net.clients.redis import RedisClient
from meshd.net.clients.resp import RedisReply
from meshd.policy.limits.leases.ledger import LeaseStoreError
from meshd.policy.limits.leases.redis import RedisLeaseStore
from meshd.protocol.snapshot.limits import Allowance, Lease
from tests.support.builders.leases import lease_report
from tests.support.servers.redis import RealRedis, needs_redis, redis_client

pytestmark = [needs_redis, pytest.mark.slow]

BUCKET = Allowance("RateLimit default/a", 100, per_second=10.0)
BUDGET = Allowance("Quota default/a", 100, period="month")


@attrs.define
class RedisLeases:
    redis: RealRedis
    client: RedisClient
    pool: RedisLeaseStore

    async def request_leases(self, allowance: Allowance, holder: str, **fields: int) -> Lease:
        (lease,) = await self.pool.request_leases(allowance, [lease_report("key", holder, **fields)])
        return lease

    async def redis_says(self, *command: str | int) -> RedisReply:
        (answer,) = await self.client.execute(command, within=5)
        return answer

    async def let_pass(self, seconds: int) -> None:
        keys = await self.redis_says("KEYS", "meshd:share:*}")
        assert isinstance(keys, tuple)
        for key in keys:
            assert isinstance(key, bytes)
            account = key.decode()
            await self.redis_says("HINCRBY", account, "seen", -1000 * seconds)
            holders = await self.redis_says("ZRANGE", f"{account}:heard", 0, -1)
            assert isinstance(holders, tuple)
            for holder in holders:
                assert isinstance(holder, bytes)
                await self.redis_says("ZINCRBY", f"{account}:heard", -1000 * seconds, holder.decode())


@pytest.fixture
async def store(tmp_path: Path, nursery: trio.Nursery) -> AsyncIterator[RedisLeases]:
    with RealRedis(tmp_path) as redis:
        async with redis_client(f"127.0.0.1:{redis.port}") as client:
            yield RedisLeases(redis, client, RedisLeaseStore(client, nursery.start_soon, time.time))


@pytest.mark.parametrize("allowance", [BUCKET, BUDGET])
async def test_no_more_is_lent_than_there_is(store: RedisLeases, allowance: Allowance) -> None:
    """Whoever asks, and however often; what is given back goes to others."""
    allowance = attrs.evolve(allowance, per_second=allowance.per_second and 0.001)
    chance, holds, used = random.Random(1), dict.fromkeys("abcde", 0), dict.fromkeys("abcde", 0)
    for _ in range(300):
        holder = chance.choice("abcde")
        passing = chance.randint(0, holds[holder])
        holds[holder], used[holder] = holds[holder] - passing, used[holder] + passing
        if chance.random() < 0.1:
            holds[holder] = 0
        wanted = chance.randint(0, 9)
        fields = {"wanted": wanted, "needed": wanted // 2, "holds": holds[holder], "used": used[holder]}
        lease = await store.request_leases(allowance, holder, **fields)
        assert 0 <= lease.granted <= wanted
        holds[holder] += lease.granted
        assert sum(holds.values()) + sum(used.values()) + lease.left == 100
    assert sum(used.values()) > 90
    assert lease.holders == 5


async def test_a_bucket_flows_off(store: RedisLeases) -> None:
    assert (await store.request_leases(BUCKET, "a", wanted=100, needed=100)).granted == 100
    empty = await store.request_leases(BUCKET, "b", wanted=1, needed=1)
    assert (empty.granted, empty.left) == (0, 0)
    assert 0 < empty.wait <= 0.2
    assert (await store.request_leases(BUCKET, "a", used=100)).left == 0
    await store.let_pass(1)
    assert (await store.request_leases(BUCKET, "b", wanted=100, needed=100)).granted == pytest.approx(10, abs=3)
    await store.let_pass(60)
    assert (await store.request_leases(BUCKET, "c", wanted=100, needed=100)).granted == 100


async def test_who_is_silent_has_nothing_any_more(store: RedisLeases) -> None:
    lease = await store.request_leases(BUCKET, "a", wanted=60, needed=60)
    assert lease.lasts == pytest.approx(2.4)
    assert (await store.request_leases(BUDGET, "a", wanted=60, needed=60)).lasts > 0
    await store.let_pass(4)
    assert (await store.request_leases(BUCKET, "b")).left == 100
    assert (await store.request_leases(BUDGET, "b")).left == 40, "for a budget it may live, and use it"
    await store.let_pass(3601)
    assert (await store.request_leases(BUDGET, "b")).left == 40, "what it had counts as used"


async def test_the_same_word_may_come_twice(store: RedisLeases) -> None:
    for _ in range(2):
        assert (await store.request_leases(BUDGET, "a", used=30)).left == 70
    assert (await store.request_leases(BUDGET, "another", used=50, confirmed=45)).left == 65


async def test_a_period_ends_for_all_at_once(store: RedisLeases, nursery: trio.Nursery) -> None:
    """By the clock of Redis: another proxy's is wrong."""
    ahead = RedisLeaseStore(store.client, nursery.start_soon, lambda: time.time() + 40 * 86400)
    assert (await store.request_leases(BUDGET, "a", wanted=10, needed=10)).left == 90
    (lease,) = await ahead.request_leases(BUDGET, [lease_report("key", "b")])
    assert lease.left == 90
    account = (await store.redis_says("KEYS", "meshd:share:{Quota*}"))[0].decode()  # type: ignore[index, union-attr]
    await store.redis_says("HINCRBY", account, "begun", -40 * 86400)
    assert (await store.request_leases(BUDGET, "a")).left == 100


async def test_redis_goes_and_comes_back(store: RedisLeases) -> None:
    await store.request_leases(BUDGET, "a", used=30)
    store.redis.stop()
    with pytest.raises(LeaseStoreError, match="the Redis at 127"):
        await store.request_leases(BUDGET, "a", used=31, confirmed=30)
    store.redis.start()
    assert (await persist(lambda: store.request_leases(BUDGET, "a", used=31, confirmed=30))).left == 99, (
        "it has forgotten the rest"
    )


async def persist(ask: Callable[[], Awaitable[Lease]]) -> Lease:
    with trio.fail_after(60):
        while True:
            try:
                return await ask()
            except LeaseStoreError:
                await trio.sleep(0.01)
