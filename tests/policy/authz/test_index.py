"""Finding the first condition that holds: the same one as by trying them all, and with a few of them tried."""

from __future__ import annotations

from collections.abc import Hashable
from operator import itemgetter
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshd.policy.authz.filter import RequestAuthorization
from meshd.policy.authz.index import MAX_LINEAR_SCAN, Entry, Key, common_required_values, find_first
from meshd.protocol.snapshot.filters import Authorization, AuthorizationPolicy, AuthorizationRule, Operation, Source
from tests.support.builders.exchanges import exchange
from tests.support.builders.snapshots import exact

KEYS: tuple[Key, ...] = (itemgetter("a"), itemgetter("b"))
VALUES = st.sampled_from([0, 1, 2, 3])
WANTED = st.dictionaries(st.sampled_from(KEYS), st.frozensets(VALUES, min_size=1, max_size=2))


def entry(number: int, wanted: dict[Key, frozenset[Hashable]], indexed: int) -> Entry[int]:
    """``indexed``: how many of its keys an entry tells of."""
    keys = dict(list(wanted.items())[:indexed])
    return number, lambda subject: all(key(subject) in values for key, values in wanted.items()), keys


@pytest.mark.slow
@settings(max_examples=200, deadline=None)
@given(
    st.lists(st.tuples(WANTED, st.integers(0, 2)), min_size=MAX_LINEAR_SCAN + 1, max_size=4 * MAX_LINEAR_SCAN),
    st.fixed_dictionaries({"a": VALUES, "b": VALUES}),
)
def test_it_is_the_first_that_holds(made: list[tuple[dict[Key, frozenset[Hashable]], int]], subject: object) -> None:
    entries = [entry(number, *each) for number, each in enumerate(made)]
    expected = next((item for item, test, _ in entries if test(subject)), None)
    assert find_first(entries)(subject) == expected


def test_the_first_entry_is_found_in_every_table() -> None:
    random = Random(1)
    for _ in range(20):
        wanted = ({key: frozenset({random.randrange(4)}) for key in random.sample(KEYS, 2)} for _ in range(20))
        entries = [entry(number, each, random.randrange(3)) for number, each in enumerate(wanted)]
        search = find_first(entries)
        for subject in ({"a": a, "b": b} for a in range(4) for b in range(4)):
            assert search(subject) == next((item for item, test, _ in entries if test(subject)), None)


def test_a_subject_without_a_value_is_compared_with_every_entry() -> None:
    entries = [(each, lambda _subject: True, {KEYS[0]: frozenset({each})}) for each in range(MAX_LINEAR_SCAN + 1)]
    assert find_first(entries)({"a": None}) == 0


def test_alternatives_have_in_common_what_each_asks_for() -> None:
    first, second = KEYS
    one, two = frozenset({1}), frozenset({2})
    assert common_required_values([{first: one, second: one}, {first: two}]) == {first: one | two}
    assert common_required_values([{first: one}, {first: two}, {}]) == {}


def test_a_thousand_rules_are_told_apart_by_what_differs() -> None:
    """All ask for the same principal and host; each has a path of its own, and one in two a method."""
    source = Source(principals=exact("cluster.local/ns/default/sa/productpage"))
    rules = tuple(
        AuthorizationRule(
            (source,),
            (
                Operation(
                    hosts=exact("Reviews:9080", ignore_case=True),
                    paths=exact(f"/{number}"),
                    methods=exact("GET") if number % 2 else (),
                ),
            ),
        )
        for number in range(1000)
    )
    made = RequestAuthorization(Authorization(deny=(AuthorizationPolicy("p", rules),)))
    for number, method, host, denied in (
        (999, "GET", "REVIEWS:9080", True),
        (998, "POST", "reviews:9080", True),
        (999, "POST", "reviews:9080", False),
        (1000, "GET", "reviews:9080", False),
        (999, "GET", "reviews", False),
    ):
        reply = made.request(exchange(method, f"/{number}?x", host))
        assert (reply.detail if reply else "") == (
            f"rbac_access_denied_matched_policy[p-rule[{number}]]" if denied else ""
        )
