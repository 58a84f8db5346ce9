"""The largest user is refused first."""

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.net.shares import Slots, count_evictions, fair_share, largest_users, with_reserve

USERS = st.sampled_from("abcd")


@given(st.integers(0, 200), st.lists(st.tuples(USERS, st.integers(-50, 200)), max_size=8))
def test_slots_against_a_model(capacity, steps):
    slots, held = Slots(capacity), Counter()

    def is_accepted(user):
        if accepted := slots.take(user):
            slots.release(user)
        return accepted

    for user, count in steps:
        held[user] += sum(slots.take(user) for _ in range(count))
        for _ in range(min(-count, held[user])):
            slots.release(user)
            held[user] -= 1
        assert slots.used == held.total() <= capacity
        accepted = [is_accepted(each) for each, _ in held.most_common()]
        assert accepted == sorted(accepted), "a smaller user is refused before a larger one"
        assert all(accepted) or slots.used >= capacity * 8 / 9
        assert is_accepted("new") == (slots.used < capacity)
        assert held[user] < capacity or capacity < 9


@given(st.dictionaries(USERS, st.lists(st.integers(1, 50), max_size=8)), st.integers(-5, 500))
def test_evictions_against_a_model(sizes, excess):
    left, freed = {user: list(items) for user, items in sorted(sizes.items())}, 0
    while freed < excess and any(left.values()):
        freed += max(left.values(), key=sum).pop(0)
    counts = count_evictions(sizes, excess)
    assert {user: items[counts.get(user, 0) :] for user, items in sizes.items()} == left


def test_users_of_similar_size_are_refused_together():
    assert largest_users({"a": 10, "b": 6, "c": 5}) == {"a", "b"}
    assert not largest_users({})


def test_a_user_within_its_share_of_the_budget_is_not_refused():
    assert largest_users({"a": 10, "b": 6, "c": 2}, budget=14) == {"a"}
    assert largest_users({"a": 10, "b": 6, "c": 2}, budget=13) == {"a", "b"}


def test_the_reserve_takes_nothing_from_a_single_user():
    for limit in (*range(40), 1024):
        slots = Slots(with_reserve(limit))
        assert sum(slots.take("a") for _ in range(limit + 1)) == limit
        assert slots.take("b") == (limit > 8)


@given(st.integers(0, 1000), st.lists(st.integers(0, 1000), max_size=6))
def test_a_fair_share_fills_the_pool_if_no_other_user_keeps_more(capacity, others):
    share = fair_share(capacity, others)
    assert share + sum(min(size, share) for size in others) == pytest.approx(capacity)
