"""Examples match their conditions."""

from __future__ import annotations

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.analysis.traffic.examples import example_of_expression, example_of_match, example_of_pattern
from meshd.config.kinds.fields import StringMatch


@pytest.mark.parametrize(
    "expression",
    [
        r"^(.*?;)?(user=jason)(;.*)?$",
        r"/orders/[0-9]+",
        r"(?i)abc|d",
        r"(?:a|b){2,}\.html",
        r"[a-f0-9-]{36}",
        r"(?P<name>x+)y",
        r"[\w.]+@example\.com",
        r"[^/]+/\d{3}",
        ".*",
    ],
)
def test_an_example_matches_its_expression(expression: str) -> None:
    found = example_of_expression(expression)
    assert found
    assert re.fullmatch(expression, found)


@pytest.mark.parametrize("expression", ["(", "a(b", "[", "(?=a)b"])
def test_other_expressions_have_none(expression: str) -> None:
    assert example_of_expression(expression) == ""


@given(st.from_regex(r"[a-z0-9.*+?|()\[\]\\d{}^$-]{0,12}", fullmatch=True))
def test_every_expression_is_read(expression: str) -> None:
    found = example_of_expression(expression)
    assert not found or re.fullmatch(expression, found)


def test_other_conditions() -> None:
    assert example_of_match(StringMatch(exact="a")) == "a"
    assert example_of_match(StringMatch(prefix="/a")) == "/a"
    assert example_of_match(StringMatch()) == "x"
    assert [example_of_pattern(each) for each in ("a", "/a*", "*.html", "*", "/a/{*}/b")] == [
        "a", "/a", ".html", "x", "/a/x/b",
    ]  # fmt: skip
