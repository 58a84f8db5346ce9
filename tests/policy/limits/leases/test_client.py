"""Several proxies under uneven load keep one limit, by a pool that is some milliseconds away."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from random import Random

import attrs
import pytest
import trio
from trio.testing import MockClock

from meshd.control.quotas.leases import Accounts
from meshd.net.address import Address
from meshd.net.http.headers import RequestHead
from meshd.policy.limits.leases import ledger
from meshd.policy.limits.leases.client import (
    MAX_LEASE_WAIT,
    RESPONSE_TIMEOUT,
    RETRY_BACKOFF,
    LeaseClient,
    SharedCounter,
    wait_for_leases,
)
from meshd.policy.limits.leases.ledger import BUCKET_IDLE_TIMEOUT, HeldLeases, LeaseStoreError
from meshd.protocol.snapshot.limits import MAX_LEASE_KEYS, Allowance, Lease, LeaseReport
from meshd.protocol.snapshot.matches import Direction
from meshd.request.exchange import ConnectionInfo, Exchange
from meshd.telemetry.metrics.prometheus import Registry

pytestmark = pytest.mark.slow


LIMIT = Allowance("RateLimit default/reviews 0", 50, per_second=50.0)
WHERE = ConnectionInfo(Direction.INBOUND, Address("10.0.0.1", 1), Address("10.0.0.9", 80), 80)


@attrs.define(eq=False)
class RemoteStore:
    """Who counts for all, behind a network that can break."""

    delay: float = 0.003
    broken: bool = False
    silent: bool = False
    asked: int = 0
    largest: int = 0
    accounts: Accounts = attrs.field(factory=Accounts)

    async def request_leases(self, allowance: Allowance, asks: Sequence[LeaseReport]) -> Sequence[Lease]:
        self.asked += 1
        self.largest = max(self.largest, len(asks))
        await trio.sleep(self.delay / 2)
        if self.silent:
            await trio.sleep_forever()
        if self.broken:
            raise LeaseStoreError("no way there")
        leases = self.accounts.request_leases(allowance, asks, trio.current_time(), 1e9)
        await trio.sleep(self.delay / 2)
        return leases


@attrs.frozen
class RunningExchange:
    """A request of a proxy that runs. It is no subclass of ``Exchange``, because a compiled class can have none."""

    exchange: Exchange
    nursery: trio.Nursery

    def __getattr__(self, name: str) -> object:
        return getattr(self.exchange, name)

    def start_task(self, work: Callable[[], Awaitable[None]]) -> None:
        self.nursery.start_soon(work)


@attrs.define(eq=False)
class Proxy:
    name: str
    pool: RemoteStore
    nursery: trio.Nursery
    limit: Allowance = LIMIT
    passed: list[float] = attrs.field(factory=list)
    slowest: float = 0.0
    registry: Registry = attrs.field(factory=Registry)
    offline_amount: SharedCounter = attrs.field(init=False)
    lease_client: LeaseClient = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self.lease_client = LeaseClient(HeldLeases(self.limit, self.name), self.pool, self.registry)
        self.offline_amount = SharedCounter(self.lease_client)

    async def request(self, key: bytes = b"") -> bool:
        exchange = RunningExchange(
            Exchange(WHERE, RequestHead(b"GET", b"/", b"reviews"), trio.current_time()), self.nursery
        )
        await wait_for_leases([self.offline_amount.demand(key, exchange)], exchange)
        self.slowest = max(self.slowest, trio.current_time() - exchange.started)
        if self.offline_amount.left(key, exchange) < 1.0:
            return False
        self.offline_amount.take(key, exchange)
        self.passed.append(trio.current_time())
        return True

    async def load(self, per_second: float, seconds: float, rng: Random) -> None:
        end = trio.current_time() + seconds
        while True:
            await trio.sleep(rng.expovariate(per_second))
            if trio.current_time() >= end:
                return
            self.nursery.start_soon(self.request)


async def run_load(proxies: list[Proxy], loads: Sequence[float], seconds: float) -> None:
    async with trio.open_nursery() as clients:
        for number, (proxy, load) in enumerate(zip(proxies, loads, strict=True)):
            clients.start_soon(proxy.load, load, seconds, Random(number))


def passed_since(proxies: list[Proxy], moment: float) -> int:
    return sum(1 for proxy in proxies for each in proxy.passed if each >= moment)


def most_above_the_rate(moments: list[float], rate: float) -> float:
    """The least burst with which a limit of this rate would have let these pass."""
    least, most = 0.0, 0.0
    for number, moment in enumerate(sorted(moments)):
        least = min(least, number - rate * moment)
        most = max(most, number + 1 - rate * moment - least)
    return most


def waits(proxy: Proxy) -> float:
    family = proxy.registry.counter(
        "meshd_shared_limit_waits_total", "Requests that waited for their proxy's share of a limit.", ("policy",)
    )
    return family.labels("default/reviews").value


@pytest.fixture
def pool():
    return RemoteStore()


@pytest.mark.parametrize(
    ("limit", "loads"),
    [
        (LIMIT, (70, 20, 5, 5)),
        (LIMIT, (150, 1, 1, 0.5)),
        (attrs.evolve(LIMIT, amount=10), (70, 20, 5, 5)),
        (attrs.evolve(LIMIT, amount=10, per_second=10.0), (14, 4, 1, 1)),
    ],
)
@pytest.mark.sample(1)
async def test_four_proxies_with_uneven_load_keep_the_common_limit(pool, autojump_clock, nursery, limit, loads) -> None:
    proxies = [Proxy(str(number), pool, nursery, limit) for number in range(4)]
    began = trio.current_time()
    await run_load(proxies, loads, 12)
    found = passed_since(proxies, began + 4) / 8
    assert limit.per_second * 0.95 <= found <= limit.per_second * 1.05
    moments = [moment - began for proxy in proxies for moment in proxy.passed]
    assert most_above_the_rate(moments, limit.per_second) <= limit.amount * 1.05 + 4
    assert max(proxy.slowest for proxy in proxies) <= 0.05


async def test_below_the_limit_nobody_is_refused_and_hardly_anybody_waits(pool, autojump_clock, nursery) -> None:
    proxies = [Proxy(str(number), pool, nursery) for number in range(4)]
    began = trio.current_time()
    await run_load(proxies, (25, 10, 3, 2), 20)
    sent = sum(proxy.lease_client.shares.touch("", trio.current_time(), 0).used for proxy in proxies)
    assert sent == passed_since(proxies, began)
    assert sent == pytest.approx(40 * 20, rel=0.1)
    assert sum(map(waits, proxies)) < 0.05 * sent
    assert pool.asked / 20 < 40


async def test_one_after_the_other_exactly_as_many_pass_as_may(pool, autojump_clock, nursery) -> None:
    slow = attrs.evolve(LIMIT, amount=10, per_second=10 / 3600)
    proxies = [Proxy(str(number), pool, nursery, slow) for number in range(4)]
    assert [await proxies[number % 4].request() for number in range(14)] == [True] * 10 + [False] * 4


async def test_what_one_proxy_does_not_use_the_others_get(pool, autojump_clock, nursery) -> None:
    slow = attrs.evolve(LIMIT, amount=1000, per_second=0.01)
    one, other = Proxy("one", pool, nursery, slow), Proxy("other", pool, nursery, slow)
    assert await one.request()
    await trio.sleep(BUCKET_IDLE_TIMEOUT + 1)
    assert sum([await other.request() for _ in range(1100)]) == 999


async def test_a_proxy_that_ends_gives_back_what_it_has(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    pool, slow = RemoteStore(), attrs.evolve(LIMIT, amount=1000, per_second=0.01)
    async with trio.open_nursery() as life:
        one = Proxy("one", pool, life, slow)
        assert await one.request()
        life.cancel_scope.cancel()
    other = Proxy("other", pool, nursery, slow)
    assert sum([await other.request() for _ in range(1100)]) == 999


@pytest.mark.parametrize("how", ["broken", "silent"])
async def test_without_the_pool_each_goes_on_with_its_share_and_comes_back(
    pool, autojump_clock, nursery, how, caplog
) -> None:
    proxies = [Proxy(str(number), pool, nursery) for number in range(4)]
    loads = (70, 20, 5, 5)
    await run_load(proxies, loads, 5)
    setattr(pool, how, True)
    await run_load(proxies, loads, 3)
    began = trio.current_time()
    await run_load(proxies, loads, 10)
    assert passed_since(proxies, began) / 10 == pytest.approx(50, rel=0.1)
    assert max(proxy.slowest for proxy in proxies) <= MAX_LEASE_WAIT + 0.01
    assert caplog.text.count("cannot synchronize a shared limit") == 4
    setattr(pool, how, False)
    await run_load(proxies, loads, RESPONSE_TIMEOUT + RETRY_BACKOFF.maximum + 3)
    assert not any(proxy.lease_client.is_unavailable() for proxy in proxies)
    began = trio.current_time()
    await run_load(proxies, loads, 5)
    assert passed_since(proxies, began) / 5 == pytest.approx(50, rel=0.1)


async def test_strangers_make_neither_memory_nor_questions_grow(pool, autojump_clock, nursery, monkeypatch) -> None:
    monkeypatch.setattr(ledger, "MAX_SHARES", 1000)
    proxy = Proxy("one", pool, nursery)
    for number in range(0, 1500, 100):
        async with trio.open_nursery() as clients:
            for more in range(100):
                clients.start_soon(proxy.request, b"%d" % (number + more))
    assert len(proxy.lease_client.shares._shares) == 1000
    assert pool.largest == MAX_LEASE_KEYS
    await trio.sleep(60)
    # Everything is told, and nobody asks any more.
    assert proxy.lease_client.shares.is_reported
    before = pool.asked
    await trio.sleep(60)
    assert pool.asked == before


async def test_a_limit_without_requests_does_not_poll(pool, autojump_clock, nursery, monkeypatch) -> None:
    proxy, checks = Proxy("one", pool, nursery, Allowance("Quota default/plans", 1000, period="day")), []
    shares = proxy.lease_client.shares
    monkeypatch.setattr(shares, "due", lambda now: checks.append(now) or HeldLeases.due(shares, now))
    for used in (1, 2):
        assert await proxy.request()
        await trio.sleep(2 * ledger.REPORT_INTERVAL)
        assert pool.accounts.used(proxy.limit, 1e9) == {"": used}
        await trio.sleep(5)
    await trio.sleep(ledger.BUDGET_IDLE_TIMEOUT)
    assert shares.is_reported
    assert len(checks) < 20
