"""Limits for some requests are found as if each had been tried."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.policy.authz.rules import compile_rule
from meshd.policy.limits.index import compile_limit_selector
from meshd.protocol.snapshot.filters import AuthorizationRule, Condition, Operation
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.request.exchange import Exchange
from tests.support.builders.exchanges import exchange_at

WORDS = st.sampled_from(["a", "b", "c", "a,b", "", "x"])
NAMES = st.sampled_from(["x-plan", "x-api-key", "x_plan", "x-api_key", "x_api-key", "X-Plan"])
VALUES = st.lists(
    st.builds(StringMatch, st.sampled_from([MatchKind.EXACT, MatchKind.PREFIX, MatchKind.PRESENT]), WORDS), max_size=2
).map(tuple)
KEYS = ["request.headers[X-Plan]", "request.headers[x-api-key]", "request.headers[host]", "source.principal"]
CLAIM = "request.auth.claims[plan]"


def conditions(*keys: str) -> st.SearchStrategy[tuple[Condition, ...]]:
    """Conditions that want something."""
    one = st.builds(Condition, st.sampled_from(keys), VALUES, VALUES).filter(
        lambda each: each.values or each.not_values
    )
    return st.lists(one, max_size=2).map(tuple)


PATHS = st.sampled_from(["/a", "/b"]).map(lambda path: (StringMatch(MatchKind.EXACT, path),))
RULES = st.builds(
    AuthorizationRule,
    operations=st.lists(st.builds(Operation, paths=PATHS), max_size=2).map(tuple),
    conditions=conditions(*KEYS),
    claims=conditions(CLAIM),
)


@st.composite
def requests(draw: st.DrawFn) -> Exchange:
    """Requests that some of the rules are for."""
    made = exchange_at(0.0, draw(st.sampled_from(["/a", "/b?c"])), principal=draw(WORDS), host=draw(WORDS))
    for name, value in draw(st.lists(st.tuples(NAMES, WORDS), max_size=3)):
        made.request.headers.add(name.encode(), value.encode())
    if draw(st.booleans()):
        made.request.claims = {"plan": draw(WORDS | st.lists(WORDS, max_size=2))}
    return made


@pytest.mark.slow
@given(st.lists(RULES, max_size=12), requests())
def test_it_finds_what_trying_each_finds(rules: list[AuthorizationRule], asked: Exchange) -> None:
    compiled = [compile_rule(rule, "p", index, http=True, denies=True) for index, rule in enumerate(rules)]
    choose = compile_limit_selector(zip(range(len(rules)), rules, compiled, strict=True))
    expected = [index for index, rule in enumerate(compiled) if rule.test(asked)]
    assert sorted(choose(asked)) == expected
