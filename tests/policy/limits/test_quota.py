"""A quota counts what was used: generated histories of real filters and pools, compared with a model.

The name of a failed test has the seed that repeats it.
"""

from __future__ import annotations

from collections import Counter
from functools import partial
from random import Random
from types import SimpleNamespace

import pytest
import trio

from meshd.app.workers.limits import WorkerPosition
from meshd.app.workers.relay import RateLimitRelay, SupervisorPool
from meshd.control.quotas import counters, leases
from meshd.policy.context import FilterContext
from meshd.policy.limits.leases import ledger
from meshd.policy.limits.leases.client import open_lease_client
from meshd.policy.limits.leases.ledger import LeaseStoreError
from meshd.policy.limits.quota import CompiledQuota, QuotaFilter
from meshd.protocol.snapshot.filters import Quota, Quotas
from meshd.protocol.snapshot.limits import Allowance, Lease, LeaseReport
from meshd.request.filter_state import FilterStateStore
from tests.policy.limits.pools import ControlPlanes, Process, Redis, Standalone, wall_clock
from tests.support.builders.exchanges import exchange_at
from tests.support.seeds import more_seeds
from tests.support.servers.redis import RealRedis, needs_redis

CUSTOMERS = "abcde"
COST = 5
QUIET = 2 * leases.STORED_LEASE_TIMEOUT
"""Seconds after which all is reported, and all leases have returned."""
POOLS = {
    "standalone": Standalone,
    "control-plane": partial(ControlPlanes, "one"),
    "shared-directory": partial(ControlPlanes, "one", "one"),
    "etcd": partial(ControlPlanes, "one", "two", etcd=True),
}
SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 6)), *more_seeds()]


class Model:
    """The cost of all accepted requests, and the error that the manual allows after the crashes so far."""

    def __init__(self):
        self.used, self.error, self._charges = Counter(), Counter(), []

    def charge(self, customer, amount):
        self.used[customer] += amount
        self._charges.append((trio.current_time(), customer, abs(amount)))

    def crash(self, more):
        self.error.update(more)
        for time, customer, amount in self._charges:
            self.error[customer] += amount if time > trio.current_time() - 1 else 0


class Link:
    """The way to the pool. It can lose or delay a report, or lose its response."""

    def __init__(self, history, send):
        self._history, self._send, self._failed = history, send, set()
        self.is_cut, self.is_ending, self.leases = False, False, {}

    async def request_leases(self, allowance, reports):
        rng, holder = self._history.rng, reports[0].holder
        await trio.sleep(rng.uniform(0.001, 0.01))
        # A stopping proxy repeats a report only once.
        may_fail = self._history.is_lossy and not (self.is_ending and holder in self._failed)
        fault = rng.choice(["report", "late", "response", "silence"]) if may_fail and rng.random() < 0.2 else ""
        if fault and self.is_ending:
            self._failed.add(holder)
        if fault == "late":
            self._history.nursery.start_soon(self._send_late, allowance, reports)
        if self.is_cut or fault in {"report", "late"}:
            raise LeaseStoreError("lost")
        granted = await self._send(allowance, reports)
        for report, lease in zip(reports, granted, strict=True):
            self.leases[holder, report.key] = report.holds + lease.granted
        await trio.sleep(3 if fault == "silence" else rng.uniform(0.001, 0.01))
        if fault:
            raise LeaseStoreError("lost")
        return granted

    def held(self):
        return sum((Counter({customer: amount}) for (_, customer), amount in self.leases.items()), Counter())

    async def _send_late(self, allowance, reports):
        await trio.sleep(1.5)
        await self._send(allowance, reports)


class Proxy:
    """The quota filters of one process, or of two workers."""

    def __init__(self, history, process):
        self._history, self._process, self._requests = history, process, 0
        self.link = Link(history, history.pool.connect(process.nursery))
        pools = [self.link] if history.rng.random() < 0.5 else [self._worker_pool() for _ in range(2)]
        self._states = [FilterStateStore() for _ in pools]
        self._filters = [
            QuotaFilter(Quotas((history.quota,)), FilterContext(history.rng, state.claim(), pool=pool))
            for state, pool in zip(self._states, pools, strict=True)
        ]

    def _worker_pool(self):
        async def send(request):
            relay.handle(request, pool.handle)

        relay, pool = RateLimitRelay(self.link), SupervisorPool(send)
        self._process.nursery.start_soon(relay.run)
        return pool

    def send(self, customer, cost, seconds):
        self._requests += 1
        self._process.nursery.start_soon(self._request, customer, cost, seconds)

    async def _request(self, customer, cost, seconds):
        async def application(_exchange):
            self._history.model.charge(customer, COST)
            await trio.sleep(seconds)
            self._history.model.charge(customer, cost - COST)
            return SimpleNamespace(head=SimpleNamespace(headers={b"x-cost": b"%d" % cost}))

        # ``Exchange`` may be compiled, and then has no subclasses.
        request = exchange_at(0.0, customer=customer).request
        exchange = SimpleNamespace(
            request=request,
            started=trio.current_time(),
            start_task=self._process.nursery.start_soon,
            set_state=[].append,
        )
        await self._history.rng.choice(self._filters)(exchange, application)
        self._requests -= 1

    async def stop(self):
        while self._requests:  # noqa: ASYNC110 - virtual time
            await trio.sleep(0.2)
        self.link.is_ending = True
        for state in self._states:
            await state.finish()
        await self.kill()

    async def kill(self):
        self.link.is_cut = True
        await self._process.stop()


class History:
    """Random events. The kind of its faults is none, lost messages, or crashes."""

    def __init__(self, seed, pool, nursery):
        self.rng, self.pool, self.nursery, self.model = Random(seed), pool, nursery, Model()
        self.is_lossy, self.has_crashes = seed % 3 == 0, seed % 3 == 2
        self.amount, self.max_cost = self.rng.choice([60, 400, 5000]), self.rng.choice([COST, 3 * COST])
        allowance = Allowance(f"Quota default/q{seed}", self.amount, period="month")
        self.quota = Quota(allowance, ("request.headers[customer]",), COST, "x-cost", self.rng.random() < 0.5)
        self.proxies, self.unknown_leases = [], Counter()

    async def run(self):
        await self.add_proxy()
        await self.add_proxy()
        events = [self.requests] * 8 + [self.takeover, self.restart, self.failover] + [self.crash] * self.has_crashes
        for _ in range(40):
            await self.rng.choice(events)()
            await trio.sleep(self.rng.choice([0, 0, 0.005, 0.02, 0.3, 0.3, 1, 12]))
        await self.proxies.pop().stop()
        self.is_lossy = False
        await trio.sleep(QUIET)

    async def add_proxy(self):
        self.proxies.append(Proxy(self, await Process.start(self.nursery)))

    async def requests(self):
        customer = self.rng.choice(CUSTOMERS)
        for _ in range(self.rng.choice([1, 3, 12])):
            cost = self.rng.choice([0, 1, COST, self.max_cost])
            self.rng.choice(self.proxies).send(customer, cost, self.rng.choice([0, 0.01, 0.7, 3]))

    async def takeover(self):
        await self.add_proxy()
        await self.requests()
        self.nursery.start_soon(self.proxies.pop(0).stop)

    async def restart(self):
        await self._hand_over()
        await self.pool.restart()

    async def failover(self):
        if self.pool.has_failover:
            await trio.sleep(0 if self.pool.is_replicated else QUIET)
            await self._hand_over()
            self.pool.fail_over()

    async def _hand_over(self):
        """Control planes do not tell each other through etcd which leases are open, and which responses were lost."""
        if self.pool.is_replicated:
            await trio.sleep(QUIET if self.is_lossy else 0)
            self.unknown_leases.update(dict.fromkeys(CUSTOMERS, self.amount // 20))
            for proxy in self.proxies:
                self.unknown_leases.update(proxy.link.held())

    async def crash(self):
        if self.rng.random() < 0.5:
            self.model.crash(dict.fromkeys(CUSTOMERS, self.amount // 20) if self.pool.is_replicated else {})
            await self.pool.restart(crash=True)
            return
        proxy = self.proxies.pop(0)
        self.model.crash({})
        await proxy.kill()
        self.model.error.update(proxy.link.held())
        await self.add_proxy()

    async def counted(self):
        """What a new proxy cannot get any more: the count, and the leases that have not returned."""
        large = Allowance(self.quota.allowance.name, 10**6, period="month")
        request_leases, reports = self.pool.connect(self.nursery), [LeaseReport(each, "new") for each in CUSTOMERS]
        await request_leases(large, reports)
        await trio.sleep(QUIET)
        granted = await request_leases(large, reports)
        return {customer: large.amount - lease.left for customer, lease in zip(CUSTOMERS, granted, strict=True)}


@pytest.fixture
def check(nursery, tmp_path, monkeypatch):
    monkeypatch.setattr(counters, "MIN_REWRITE_SIZE", 3000)
    monkeypatch.setattr(leases, "KEYS_PER_SLICE", 2)
    # No test can see what the disk has after a loss of power.
    monkeypatch.setattr("os.fdatasync", lambda _descriptor: None, raising=False)

    async def check(pool, seed):
        monkeypatch.setattr("trio._core._run._ALLOW_DETERMINISTIC_SCHEDULING", True)
        monkeypatch.setattr("trio._core._run._r", Random(seed))
        history = History(seed, pool, nursery)
        monkeypatch.setattr(ledger, "MAX_SHARES", history.rng.choice([1, 2, 100]))
        is_strict = history.quota.failure_deny or not history.is_lossy
        await pool.start(nursery, tmp_path)
        await history.run()
        model = history.model
        assert model.used.total()
        for customer, counted in (await history.counted()).items():
            assert abs(counted - model.used[customer]) <= model.error[customer]
            if is_strict and history.max_cost == COST:
                unshared = history.unknown_leases[customer]
                assert model.used[customer] <= history.amount + unshared + model.error[customer]

    return check


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("pool", POOLS)
@pytest.mark.sample(5)
async def test_a_quota_counts_what_was_used(autojump_clock, check, pool, seed):
    await check(POOLS[pool](), seed)


@pytest.fixture(scope="module")
def redis(tmp_path_factory):
    with RealRedis(tmp_path_factory.mktemp("redis")) as server:
        yield server


@needs_redis
@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
async def test_redis_counts_what_was_used(autojump_clock, check, redis, seed):
    await check(Redis(redis.port), seed)


@pytest.mark.parametrize(
    ("redis", "failure", "hint"),
    [("", "", "try again"), ("", "refused", "run `meshd check`"), ("redis:6379", "refused", "check Redis")],
)
def test_the_hint_for_a_quota_that_cannot_be_counted_fits_the_cause(redis, failure, hint):
    allowance = Allowance("Quota default/plans", 10, period="day")
    context = FilterContext(Random(1))
    quota = CompiledQuota(Quota(allowance, failure_deny=True, redis=redis), context)
    open_lease_client(allowance, redis, context).failure = failure
    reply = quota.check(quota.demand(exchange_at(0.0)).share, 0.0)
    assert reply.reason.endswith(f"; {hint}, or remove failureModeDeny")


class Outage:
    """One process of a proxy whose pool does not respond, unless a test gives it a ``lease``."""

    def __init__(self, nursery, position=None, *, amount=20, cost=1):
        self.lease, self._nursery = None, nursery
        quota = Quota(Allowance("Quota default/plans", amount, period="hour"), ("request.headers[customer]",), cost)
        context = FilterContext(Random(1), processes=position or WorkerPosition(0, 1), wall_clock=wall_clock, pool=self)
        self._filter = QuotaFilter(Quotas((quota,)), context)

    async def request_leases(self, _allowance, reports):
        if self.lease is None:
            raise LeaseStoreError("down")
        return [self.lease] * len(reports)

    async def call(self, customer):
        async def application(_exchange):
            return SimpleNamespace(status=200)

        request = exchange_at(0.0, customer=customer).request
        exchange = SimpleNamespace(request=request, started=trio.current_time(), start_task=self._nursery.start_soon)
        return await self._filter(exchange, application)

    async def statuses(self, customer, count=30):
        return Counter([(await self.call(customer)).status for _ in range(count)])


async def test_an_outage_gives_a_new_customer_the_amount_of_each_period(autojump_clock, nursery):
    proxy = Outage(nursery)
    await trio.sleep(3590)
    assert await proxy.statuses("anna") == {200: 20, 429: 10}
    assert await proxy.statuses("ben") == {200: 20, 429: 10}
    headers = dict((await proxy.call("anna")).headers)
    assert (headers[b"retry-after"], headers[b"x-quota-remaining"], headers[b"x-quota-reset"]) == (b"10", b"0", b"10")
    await trio.sleep(11)
    assert await proxy.statuses("anna") == {200: 20, 429: 10}


async def test_an_outage_gives_a_known_customer_the_rest_and_then_the_next_amount(autojump_clock, nursery):
    proxy = Outage(nursery)
    await trio.sleep(3590)
    proxy.lease = Lease(1, left=5, lasts=10)
    assert await proxy.statuses("anna", 1) == {200: 1}
    proxy.lease = None
    assert await proxy.statuses("anna") == {200: 5, 429: 25}
    await trio.sleep(11)
    assert await proxy.statuses("anna") == {200: 20, 429: 10}
    proxy.lease = Lease(5, left=15, lasts=3000)
    await trio.sleep(6)
    assert await proxy.statuses("anna", 5) == {200: 5}, "an operator has reset it meanwhile"


@pytest.mark.parametrize(("amount", "cost", "served"), [(20, 1, 20), (2, 1, 2), (20, 15, 1)])
@pytest.mark.parametrize("is_known", [False, True])
async def test_all_workers_together_allow_the_amount(autojump_clock, nursery, amount, cost, served, is_known):
    statuses = Counter()
    for index in range(3):
        worker = Outage(nursery, WorkerPosition(index, 3), amount=amount, cost=cost)
        if is_known:
            worker.lease = Lease(cost, left=amount, lasts=3000)
            await worker.call("anna")
            worker.lease = Lease(0, left=amount, lasts=3000)
            await trio.sleep(1)
            worker.lease = None
        statuses += await worker.statuses("anna", 10)
    assert statuses[200] == served


async def test_a_full_table_gives_no_customer_a_new_amount(autojump_clock, nursery, monkeypatch):
    monkeypatch.setattr(ledger, "MAX_SHARES", 2)
    monkeypatch.setattr(ledger, "MAX_EVICTED_SHARES", 0)
    monkeypatch.setattr(ledger, "hash", lambda key: ord(key[0]), raising=False)
    proxy = Outage(nursery)
    await trio.sleep(3590)
    served = 0
    for number in range(5):
        served += (await proxy.statuses("anna", 7))[200]
        assert [(await proxy.call(f"{name}{number}")).status for name in "xyz"] == [200] * 3
    assert served == 20
    await trio.sleep(11)
    assert await proxy.statuses("anna") == {200: 20, 429: 10}
