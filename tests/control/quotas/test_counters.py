"""What quotas have used outlives the process, and a file that was harmed."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from meshd.control.quotas import counters, leases
from meshd.control.quotas.counters import QuotaUsageFile, SharedQuotas
from meshd.control.quotas.leases import Row
from meshd.protocol.snapshot.limits import Allowance
from tests.support.builders.leases import lease_report

PLANS = Allowance("Quota default/plans", 100, period="day")
NOON = 1_767_268_800.0


def clock() -> float:
    return NOON + trio.current_time()


async def test_a_killed_process_loses_less_than_a_second(
    autojump_clock: MockClock, tmp_path: Path, nursery: trio.Nursery
) -> None:
    path = tmp_path / "state" / "quotas.jsonl"
    quotas = SharedQuotas(path, clock)
    nursery.start_soon(quotas.run)
    for used in range(1, 21):
        quotas.lend(PLANS, [lease_report("alice", "a", used=used)])
        await trio.sleep(0.1)
    # Nobody closes anything.
    assert SharedQuotas(path, clock).used(PLANS)["alice"] >= 17
    await trio.sleep(1)
    assert SharedQuotas(path, clock).used(PLANS) == {"alice": 20}
    assert path.stat().st_mode & 0o777 == 0o600


def test_a_torn_line_costs_only_itself(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    path = tmp_path / "quotas.jsonl"
    first, second = Row("Quota default/plans", 'a"\\lice', 1, 2), Row("Quota default/plans", "bob", 1, 3)
    path.write_bytes(counters.encode_rows([first]) + b'["Quota default/plans", "bo')
    usage = QuotaUsageFile(path)
    with usage.locked() as file:
        assert list(usage.read_from(file)) == [first]
        usage.add(file, [second])
    assert list(QuotaUsageFile(path).read()) == [first, second]
    assert "invalid lines in the stored quota usage" in caplog.text


@pytest.mark.slow
async def test_the_file_is_written_anew_when_most_of_it_is_old(
    autojump_clock: MockClock, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery
) -> None:
    monkeypatch.setattr(counters, "MIN_REWRITE_SIZE", 2000)
    monkeypatch.setattr(leases, "KEYS_PER_SLICE", 2)
    path = tmp_path / "quotas.jsonl"
    quotas = SharedQuotas(path, clock)
    nursery.start_soon(quotas.run)
    names = ("alice", "bob", "carol", "dave", "eve")
    for used in range(1, 200):
        quotas.lend(PLANS, [lease_report(name, "a", used=used, sequence=used) for name in names])
        await trio.sleep(0.21)
        assert path.stat().st_size < 5000
    await trio.sleep(1)
    assert SharedQuotas(path, clock).used(PLANS) == dict.fromkeys(names, 199)


async def test_a_full_disk_is_tried_again(
    autojump_clock: MockClock, tmp_path: Path, nursery: trio.Nursery, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "state").write_text("no directory")
    path = tmp_path / "state" / "quotas.jsonl"
    quotas = SharedQuotas(path, clock)
    nursery.start_soon(quotas.run)
    quotas.lend(PLANS, [lease_report("alice", "a", used=5)])
    await trio.sleep(10)
    assert "the quotas cannot be written to disk" in caplog.text
    (tmp_path / "state").unlink()
    await trio.sleep(10)
    assert SharedQuotas(path, clock).used(PLANS) == {"alice": 5}


async def test_lost_consumers_are_logged(autojump_clock, nursery, caplog):
    quotas = SharedQuotas(None, clock)
    quotas.accounts = leases.Accounts(max_keys=2)
    nursery.start_soon(quotas.run)
    quotas.lend(PLANS, [lease_report(key, "a", used=1) for key in "abcde"])
    await trio.sleep(130)
    assert [(each.limit, each.consumers) for each in caplog.records] == [(PLANS.name, 3)]


async def test_the_count_continues_while_another_process_keeps_the_lock(tmp_path, monkeypatch):
    monkeypatch.setattr(counters, "LOCK_ATTEMPTS", 2)
    path = tmp_path / "quotas.jsonl"
    one, other = SharedQuotas(path, lambda: NOON), SharedQuotas(path, lambda: NOON)
    with QuotaUsageFile(path).locked():
        await one.request_leases(PLANS, [lease_report("alice", "a", used=5)])
        assert not path.read_bytes()
    await other.request_leases(PLANS, [lease_report("alice", "b", used=7)])
    (lease,) = await one.request_leases(PLANS, [lease_report("alice", "a", used=6)])
    assert lease.left == 100 - 7 - 6
