"""Regular expressions mean the same in all supported versions of Python.

Before 3.11.5, a possessive quantifier after a group continues in the middle of a repetition that has failed
(https://github.com/python/cpython/issues/106052). So ``(?:ab?c)*+`` matches ``a``. Debian 12 has Python 3.11.2. An atomic
group, ``(?>ab?c)*+``, has the same meaning, and is right in all versions.
"""

from __future__ import annotations

import importlib
import re
from collections.abc import Iterator
from re import _constants, _parser

import pytest

from tests.support.system.paths import ROOT

POSSESSIVE = re.compile(r"[*+?}]\+")
SAFE = (_constants.ATOMIC_GROUP, _constants.IN, _constants.ANY, _constants.LITERAL, _constants.NOT_LITERAL)


def possessive_groups(part: object) -> Iterator[object]:
    """The parts of a parsed expression that have a possessive quantifier, and are neither one character nor atomic."""
    if isinstance(part, tuple) and part and part[0] is _constants.POSSESSIVE_REPEAT:
        repeated = part[1][2]
        if len(repeated) != 1 or repeated[0][0] not in SAFE:
            yield repeated
    if isinstance(part, tuple | list | _parser.SubPattern):
        for each in part:
            yield from possessive_groups(each)


@pytest.mark.parametrize(
    ("expression", "expected"),
    [("(?:ab?c)*+", 1), ("x|((?:a|bc)?+)", 1), ("(?>(ab){1,2}+c)*+", 1), ("(?>ab?c)*+", 0), ("[ab]++.*+(?:ab)*", 0)],
)
def test_the_search_finds_possessive_groups(expression, expected):
    assert len([*possessive_groups(_parser.parse(expression))]) == expected


def test_each_group_with_a_possessive_quantifier_is_atomic():
    expressions = {}
    for path in (ROOT / "meshd").rglob("*.py"):
        text = path.read_text("utf-8")
        if "re.compile" in text and POSSESSIVE.search(text):
            module = importlib.import_module(".".join(path.relative_to(ROOT).with_suffix("").parts))
            found = {name: each for name, each in vars(module).items() if isinstance(each, re.Pattern)}
            expressions |= {f"{module.__name__}.{name}": each for name, each in found.items()}
    assert "meshd.net.http.h1.parser._STATUS_LINE" in expressions
    parsed = {name: _parser.parse(each.pattern, each.flags) for name, each in expressions.items()}
    assert [name for name, each in parsed.items() if [*possessive_groups(each)]] == []
