"""Many keys: how many there may be, and what is kept of them."""

from __future__ import annotations

from meshd.control.quotas.leases import Accounts, Row
from meshd.protocol.snapshot.limits import Allowance, Ask

DAILY = Allowance("Quota default/daily", 100, period="day")
MONTHLY = Allowance("Quota default/monthly", 100, period="month")
NOON = 1_767_268_800.0
DAY = 86_400.0


def test_strangers_names_push_out_each_other_and_nobody_else() -> None:
    accounts = Accounts(most=50)
    accounts.ask(DAILY, [Ask("alice", "a", used=20)], 0.0, NOON)
    for number in range(1000):
        accounts.ask(DAILY, [Ask(f"nobody-{number}", "a", used=1)], 0.0, NOON)
    assert accounts.statistics()["keys"] <= 50
    assert accounts.used(DAILY, NOON)["alice"] == 20


def test_what_was_kept_is_there_again_also_before_anybody_asks() -> None:
    accounts = Accounts()
    first = int(NOON - DAY / 2)
    accounts.restore([Row("Quota default/monthly", "alice", first, 7), Row("Quota default/gone", "bob", first, 8)])
    list(accounts.tidy(0.0, NOON + 20 * DAY))
    (lease,) = accounts.ask(MONTHLY, [Ask("alice", "a", used=1)], 0.0, NOON + 20 * DAY)
    assert lease.left == 92
    assert set(accounts.take_changes()) == {Row("Quota default/monthly", "alice", first, 8)}
    assert {row.key for rows in accounts.slices() for row in rows} == {"alice", "bob"}
    list(accounts.tidy(0.0, NOON + 40 * DAY))
    assert [row for rows in accounts.slices() for row in rows] == []


def test_only_changes_are_written_down() -> None:
    accounts = Accounts()
    accounts.ask(DAILY, [Ask("alice", "a", used=1), Ask("bob", "a", wanted=1)], 0.0, NOON)
    assert [row.key for row in accounts.take_changes()] == ["alice"]
    accounts.ask(DAILY, [Ask("alice", "a", used=1)], 0.0, NOON)
    assert accounts.take_changes() == ()


def test_a_consumer_can_begin_anew() -> None:
    accounts = Accounts()
    accounts.ask(DAILY, [Ask("alice", "a", used=100)], 0.0, NOON)
    assert accounts.reset(DAILY.name, "alice")
    assert not accounts.reset(DAILY.name, "bob")
    (lease,) = accounts.ask(DAILY, [Ask("alice", "a", used=100, wanted=1, needed=1)], 0.0, NOON)
    assert lease.granted == 1
