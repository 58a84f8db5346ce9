"""What one control plane has counted of a quota, the next one goes on from."""

from __future__ import annotations

import pytest
import trio

from meshd.control.quotas.leases import Accounts
from meshd.control.replicas.quotas import QuotaUsageSync
from meshd.control.replicas.state import Encryption, StateStore
from meshd.protocol.snapshot.limits import Allowance, LeaseReport
from tests.control.replicas.nodes import ReplicaNode
from tests.support.fakes.etcd import FakeClient, FakeEtcd

DAILY = Allowance("Quota default/daily", 100, period="day")
NOON = 1_767_268_800.0


class Counter:
    """What a control plane has to count with."""

    def __init__(self, etcd: FakeEtcd, name: str) -> None:
        self.accounts, self.client = Accounts(), FakeClient(etcd)
        self.quota_sync = QuotaUsageSync(
            self.accounts, StateStore(self.client, "state/", Encryption((b"k" * 32,))), name
        )  # type: ignore[arg-type]
        self.scope = trio.CancelScope()

    async def run(self) -> None:
        await self.quota_sync.catch_up()
        with self.scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.quota_sync.run)
                revision = self.client.etcd.revision
                while True:
                    news = await self.client.wait_events("state/", revision)
                    self.quota_sync.receive(news.events or ())
                    revision = news.revision

    def use(self, key: str, number: int, holder: str = "proxy") -> int:
        """A proxy has let so many through in all; how many are left."""
        (lease,) = self.accounts.request_leases(
            DAILY, [LeaseReport(key, holder, used=number)], trio.current_time(), NOON
        )
        return lease.left


async def test_who_counts_next_knows_what_was_used(
    autojump_clock: trio.testing.MockClock, nursery: trio.Nursery
) -> None:
    etcd = FakeEtcd()
    one, other = Counter(etcd, "one"), Counter(etcd, "other")
    for each in (one, other):
        nursery.start_soon(each.run)
    await trio.sleep(0.1)
    assert one.use("alice", 60) == 40
    assert one.use("bob", 3) == 97
    await trio.sleep(3)
    assert other.accounts.used(DAILY, NOON) == {"alice": 60}, "a little is not worth telling"
    # The first one ends, and tells the rest; proxies go on at the other one.
    one.scope.cancel()
    await trio.sleep(1)
    assert other.use("alice", 10, "another proxy") == 30
    assert other.accounts.used(DAILY, NOON) == {"alice": 70, "bob": 3}
    # Whoever starts now has it all, and what it remembers itself does not count twice.
    again = Counter(etcd, "again")
    again.accounts.restore(row for rows in one.accounts.slices() for row in rows)
    nursery.start_soon(again.run)
    await trio.sleep(3)
    assert again.accounts.used(DAILY, NOON) == {"alice": 70, "bob": 3}
    assert other.accounts.reset(DAILY.name, "alice")
    await trio.sleep(3)
    assert again.accounts.used(DAILY, NOON)["alice"] == 0
    # The file of a control plane that did not run during the reset does not undo it.
    late = Counter(etcd, "late")
    late.accounts.restore(row for rows in one.accounts.slices() for row in rows)
    await late.quota_sync.catch_up()
    assert late.accounts.used(DAILY, NOON) == {"alice": 0, "bob": 3}


async def test_what_is_told_late_counts_once(autojump_clock: trio.testing.MockClock, nursery: trio.Nursery) -> None:
    etcd = FakeEtcd()
    one, other = Counter(etcd, "one"), Counter(etcd, "other")
    for each in (one, other):
        nursery.start_soon(each.run)
    await trio.sleep(0.1)
    one.client.cut = True
    one.use("alice", 60)
    await trio.sleep(10)
    one.client.cut = False
    one.client.loses_answer = True
    await trio.sleep(3)
    assert other.accounts.used(DAILY, NOON) == {"alice": 60}
    await other.quota_sync.catch_up()
    assert other.accounts.used(DAILY, NOON) == {"alice": 60}


async def test_a_replica_reads_and_follows_the_used_amounts(autojump_clock, nursery, tmp_path) -> None:
    etcd = FakeEtcd()
    first, second, node = Counter(etcd, "first"), Counter(etcd, "second"), ReplicaNode(etcd, tmp_path)
    node.replica.quota_sync, node.clock.skew = second.quota_sync, NOON - node.clock()
    nursery.start_soon(first.run)
    await trio.sleep(1)
    first.use("ann", 30)
    await trio.sleep(10)
    await node.start(nursery)
    first.use("bob", 40)
    await trio.sleep(10)
    assert [second.use(key, 0, "other") for key in ("ann", "bob")] == [70, 60]


@pytest.mark.parametrize("seconds", [0, 3])
async def test_the_use_before_the_first_read_counts_once(autojump_clock, nursery, seconds):
    etcd = FakeEtcd()
    old, new = Counter(etcd, "old"), Counter(etcd, "new")
    nursery.start_soon(old.run)
    nursery.start_soon(new.quota_sync.run)
    await trio.sleep(0.1)
    old.use("alice", 60)
    await trio.sleep(3)
    new.use("alice", 30, "another proxy")
    await trio.sleep(seconds)
    await new.quota_sync.catch_up()
    await trio.sleep(3)
    await new.quota_sync.catch_up()
    assert new.accounts.used(DAILY, NOON) == old.accounts.used(DAILY, NOON) == {"alice": 90}
