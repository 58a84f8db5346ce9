"""Service accounts are compared as their patterns would be."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st

from meshd.policy.authz.attributes import account_of_principal, account_pattern, accounts_of, compile_accounts
from meshd.policy.authz.filter import RequestAuthorization
from meshd.protocol.snapshot.filters import Authorization, AuthorizationPolicy, AuthorizationRule, Source
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.protocol.snapshot.matching import compile_any
from tests.support.builders.exchanges import exchange

PART = st.sampled_from(["ns", "sa", "a", "b.c", "x-y", "td", ""])


def match(namespace: str, name: str) -> StringMatch:
    return StringMatch(MatchKind.REGEX, account_pattern(namespace, name))


@settings(max_examples=300, deadline=None)
@given(st.lists(st.tuples(PART.filter(bool), PART.filter(bool)), min_size=1, max_size=3), st.lists(PART, max_size=8))
def test_they_hold_for_whom_the_patterns_hold(wanted: list[tuple[str, str]], parts: list[str]) -> None:
    matches = tuple(match(*each) for each in wanted)
    accounts = accounts_of(matches)
    assert accounts == {f"ns/{namespace}/sa/{name}".encode() for namespace, name in wanted}
    principal = "/".join(parts).encode()
    assert bool(compile_accounts(matches, accounts)(principal)) == bool(compile_any(matches)(principal))


def test_other_patterns_are_none() -> None:
    assert accounts_of([match("a", "b"), StringMatch(MatchKind.REGEX, ".+/ns/a/.*")]) == frozenset()
    assert accounts_of([StringMatch(MatchKind.EXACT, "x")]) == frozenset()
    assert account_of_principal(b"td/ns/a/cluster/b/sa/c") is None


def test_many_rules_let_in_identities_that_say_more() -> None:
    rules = tuple(AuthorizationRule((Source(service_accounts=(match("a", f"s{each}"),)),)) for each in range(20))
    allow = RequestAuthorization(Authorization(allow=(AuthorizationPolicy("p", rules),)))
    for principal, status in (
        ("td/ns/a/sa/s19", None),
        ("td/ns/a/cluster/x/sa/s19/more", None),
        ("td/ns/b/sa/s19", 403),
        ("td/ns/b/cluster/x/sa/s19", 403),
    ):
        reply = allow.request(exchange(principal=principal))
        assert (reply and reply.status) == status, principal
