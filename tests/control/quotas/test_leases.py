"""Who has been lent how much of one key, and what that does to the others."""

from __future__ import annotations

import attrs
import pytest

from meshd.control.quotas.leases import (
    BUCKET_HOLDER_TIMEOUT,
    BUDGET_HOLDER_TIMEOUT,
    RECHECK_INTERVAL,
    Account,
    Accounts,
    Row,
)
from meshd.protocol.snapshot.limits import Allowance, Lease
from tests.support.builders.leases import lease_report

BUDGET = Allowance("Quota default/plans", 100, period="day")
BUCKET = Allowance("RateLimit default/reviews 0", 100, per_second=10.0)
NOON = 1_767_268_800.0
DAY = 86_400.0


def ask(account: Account, allowance: Allowance, now: float = 0.0, holder: str = "a", **content: int) -> Lease:
    return account.answer(allowance, lease_report("alice", holder, **content), now, NOON + now)


def counted_changes(accounts: Accounts) -> list[Row]:
    return [row for row in accounts.changes() if isinstance(row, Row)]


def need(number: int) -> dict[str, int]:
    return {"wanted": number, "needed": number}


@pytest.fixture
def account() -> Account:
    return Account()


def test_a_budget_is_never_lent_twice(account: Account) -> None:
    assert ask(account, BUDGET, holder="a", **need(60)).granted == 60
    second = ask(account, BUDGET, holder="b", **need(60))
    assert (second.granted, second.left) == (40, 0)
    assert second.lasts == DAY / 2
    # It may come back from who has it.
    assert 0 < second.wait < RECHECK_INTERVAL
    ask(account, BUDGET, 1.0, holder="a", holds=0, used=10)
    assert ask(account, BUDGET, 2.0, holder="b", holds=40, **need(60)).granted == 50


def test_the_same_word_counts_once(account: Account) -> None:
    ask(account, BUDGET, **need(10))
    for moment in range(3):
        lease = ask(account, BUDGET, moment, holds=3, used=7)
        assert (account.spent, account.lent, lease.left) == (7, 3, 90)


def test_a_grant_that_was_lost_on_the_way_comes_back(account: Account) -> None:
    ask(account, BUDGET, **need(90))
    assert ask(account, BUDGET, 1.0, holds=0, used=0, **need(90)).granted == 90


def test_after_a_restart_only_what_was_not_confirmed_is_counted() -> None:
    restored = Account(spent=50.0, begun=int(NOON - DAY / 2))
    lease = ask(restored, BUDGET, holds=5, used=52, confirmed=50)
    assert (restored.spent, restored.lent, lease.left) == (52, 5, 43)


def test_what_a_dead_holder_had_of_a_budget_is_used(account: Account) -> None:
    ask(account, BUDGET, holder="dead", **need(30))
    assert ask(account, BUDGET, BUDGET_HOLDER_TIMEOUT + 1, holder="b", **need(100)).granted == 70
    assert account.spent == 30


def test_a_new_day_brings_a_new_budget(account: Account) -> None:
    ask(account, BUDGET, **need(100))
    assert ask(account, BUDGET, DAY / 2 - 1, holder="b", **need(1)).granted == 0
    assert ask(account, BUDGET, DAY / 2, holder="b", **need(100)).granted == 100


def test_what_was_used_before_midnight_is_not_of_the_new_day(account: Account) -> None:
    account.answer(BUDGET, lease_report("alice", "a", wanted=10), 0.0, NOON + DAY / 2 - 1)
    account.answer(BUDGET, lease_report("alice", "a", used=5, ago=0.7), 1.5, NOON + DAY / 2 + 0.5)
    assert account.spent == 0
    account.answer(BUDGET, lease_report("alice", "a", used=8, ago=0.1), 2.0, NOON + DAY / 2 + 1)
    assert account.spent == 3


def test_a_clock_that_is_set_back_gives_nobody_a_new_budget(account: Account) -> None:
    midnight = NOON + DAY / 2
    account.answer(BUDGET, lease_report("alice", "a", used=80), 0.0, midnight)
    account.answer(BUDGET, lease_report("alice", "a", used=80), 1.0, midnight - 2)
    account.answer(BUDGET, lease_report("alice", "a", used=80), 2.0, midnight + 1)
    assert account.spent == 80
    # One that was years ahead must not keep it for years.
    account.answer(BUDGET, lease_report("alice", "a", used=80), 3.0, midnight - 400 * DAY)
    assert account.spent == 0


def test_of_little_nobody_gets_a_stock(account: Account) -> None:
    few = attrs.evolve(BUDGET, amount=10)
    for holder in "abcd":
        assert ask(account, few, holder=holder, wanted=5, needed=1).granted == 1
    assert ask(Account(), BUDGET, wanted=20, needed=1).granted == 10


def test_a_bucket_flows_off_but_not_what_is_lent(account: Account) -> None:
    assert ask(account, BUCKET, **need(100)).granted == 100
    assert ask(account, BUCKET, 1.0, holder="b", **need(1)).granted == 0
    account = Account()
    ask(account, BUCKET, used=100)
    lease = ask(account, BUCKET, 0.0, **need(1))
    assert (lease.granted, lease.wait) == (0, pytest.approx(0.1))
    assert ask(account, BUCKET, 1.0, **need(100)).granted == 10


def test_a_silent_holder_of_a_bucket_has_nothing_any_more_and_knows_it_first(account: Account) -> None:
    lease = ask(account, BUCKET, **need(100))
    assert lease.lasts < BUCKET_HOLDER_TIMEOUT
    assert ask(account, BUCKET, BUCKET_HOLDER_TIMEOUT + 0.1, holder="b", **need(100)).granted == 100


def test_credit_shuts_nobody_out_for_longer_than_a_full_bucket_takes(account: Account) -> None:
    ask(account, BUCKET, used=10_000)
    assert ask(account, BUCKET, 1.0, used=10_000, **need(10)).granted == 10


def test_parts_are_those_of_what_was_used_lately(account: Account) -> None:
    for holder, used in (("a", 30), ("b", 10), ("a", 30), ("b", 10)):
        lease = ask(account, BUCKET, 1.0, holder=holder, used=used)
    assert lease.part == pytest.approx(0.25)
    assert lease.holders == 2


def test_many_holders_ask_less_often(account: Account) -> None:
    paces = [ask(account, BUCKET, holder=str(number)).pace for number in range(400)]
    assert (paces[0], paces[-1]) == (0.1, 2.0)


DAILY = Allowance("Quota default/daily", 100, period="day")
MONTHLY = Allowance("Quota default/monthly", 100, period="month")


def test_strangers_names_push_out_each_other_and_nobody_else() -> None:
    accounts = Accounts(max_keys=50)
    accounts.request_leases(DAILY, [lease_report("alice", "a", used=20)], 0.0, NOON)
    for number in range(1000):
        accounts.request_leases(DAILY, [lease_report(f"nobody-{number}", "a", used=1)], 0.0, NOON)
    assert accounts.statistics()["keys"] <= 50
    assert accounts.used(DAILY, NOON)["alice"] == 20


def test_what_was_kept_is_there_again_also_before_anybody_asks() -> None:
    accounts = Accounts()
    first = int(NOON - DAY / 2)
    accounts.restore([Row("Quota default/monthly", "alice", first, 7), Row("Quota default/gone", "bob", first, 8)])
    list(accounts.prune(0.0, NOON + 20 * DAY))
    (lease,) = accounts.request_leases(MONTHLY, [lease_report("alice", "a", used=1)], 0.0, NOON + 20 * DAY)
    assert lease.left == 92
    assert counted_changes(accounts) == [Row("Quota default/monthly", "alice", first, 8)]
    assert {row.key for rows in accounts.slices() for row in rows} == {"alice", "bob"}
    list(accounts.prune(20 * DAY, NOON + 40 * DAY))
    assert [row for rows in accounts.slices() for row in rows] == []


def test_only_changes_are_written_down() -> None:
    accounts = Accounts()
    accounts.request_leases(DAILY, [lease_report("alice", "a", used=1), lease_report("bob", "a", wanted=1)], 0.0, NOON)
    assert [row.key for row in counted_changes(accounts) if row.used] == ["alice"]
    accounts.mark_stored()
    assert accounts.changes() == []
    accounts.request_leases(DAILY, [lease_report("alice", "a", used=2)], 0.0, NOON)
    assert [(row.key, row.used) for row in counted_changes(accounts)] == [("alice", 2)]


def test_a_consumer_can_begin_anew() -> None:
    accounts = Accounts()
    accounts.request_leases(DAILY, [lease_report("alice", "a", used=100)], 0.0, NOON)
    assert accounts.reset(DAILY.name, "alice")
    assert not accounts.reset(DAILY.name, "bob")
    (lease,) = accounts.request_leases(DAILY, [lease_report("alice", "a", used=100, wanted=1, needed=1)], 0.0, NOON)
    assert lease.granted == 1
