"""Expressions taken apart mean what they meant, also where attributes are missing."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.features.mixer.language.compiler import compile_expression
from meshd.features.mixer.language.values import VOCABULARY, EvaluationError
from meshd.features.mixer.migration.expressions import Clause, Comparison, Condition, match_clauses
from meshd.features.mixer.migration.results import NotConvertible

VALUES = st.sampled_from(["a", "ab", "b"])
MAY_LACK = st.sampled_from(["source.user", "source.namespace"])
PLACES = st.sampled_from(["request.method", 'request.headers["x"]', 'request.headers["y"]']) | MAY_LACK
OPERANDS = PLACES | st.builds('({} | "{}")'.format, PLACES, VALUES) | st.builds("({} | {})".format, MAY_LACK, PLACES)
ATOMS = (
    st.builds('{} {} "{}"'.format, OPERANDS, st.sampled_from(["==", "!="]), VALUES)
    | st.builds('match({}, "{}*")'.format, OPERANDS, VALUES)
    | st.builds('{}.startsWith("{}")'.format, OPERANDS.filter(lambda text: text[0] == "("), VALUES)
    | st.sampled_from(["true", "false", "connection.mtls", "connection.mtls == false"])
)
EXPRESSIONS = st.recursive(
    ATOMS,
    lambda inner: (
        st.builds("({} {} {})".format, inner, st.sampled_from(["&&", "||"]), inner)
        | st.builds("(({}) == {})".format, inner, st.sampled_from(["true", "false"]))
    ),
    max_leaves=5,
)
FIELDS = st.dictionaries(st.sampled_from(["x", "y"]), VALUES)


def holds(fact: Condition, known: Mapping[str, Any]) -> bool:
    name, _, key = fact.attribute.partition("[")
    value = known[name].get(key[:-1]) if key else known.get(name)
    text = None if value is None else str(value).lower()
    tests = {
        Comparison.PRESENT: text is not None,
        Comparison.EQUAL: text in fact.values,
        Comparison.PREFIX: (text or "").startswith(fact.values or ("-",)),
        Comparison.SUFFIX: (text or "").endswith(fact.values or ("-",)),
    }
    return tests[fact.comparison] is fact.holds


def one_holds(clauses: tuple[Clause, ...], known: Mapping[str, Any]) -> bool:
    return any(all(holds(fact, known) for fact in clause) for clause in clauses)


@pytest.mark.slow
@given(EXPRESSIONS, FIELDS, VALUES, st.dictionaries(MAY_LACK, VALUES), st.booleans())
def test_clauses_hold_where_the_expression_is_true(
    expression: str, headers: dict[str, str], method: str, caller: dict[str, str], mtls: bool
) -> None:
    known = {"request.headers": headers, "request.method": method, "connection.mtls": mtls, **caller}
    try:
        matched = bool(compile_expression(expression, VOCABULARY).evaluate(known))
    except EvaluationError:
        matched = False
    assert one_holds(match_clauses(expression), known) is matched


@pytest.mark.parametrize(
    ("expression", "why"),
    [
        ('"^a".matches(request.path)', "matches"),
        ("request.method == request.host", "two attributes"),
        ("size(request.path) > 5", ">"),
        (" || ".join(f'request.path == "/{number}"' for number in range(500)), "more than 128 parts"),
        (" && ".join(f'(request.path == "/{n}" || request.host == "{n}")' for n in range(9)), "more than 64"),
    ],
)
def test_what_facts_do_not_say(expression: str, why: str) -> None:
    with pytest.raises(NotConvertible, match=why):
        match_clauses(expression)
