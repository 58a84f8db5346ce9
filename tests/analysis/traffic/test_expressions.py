"""The search finds a text for each combination of matches that RE2 finds."""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterable, Sequence

import pytest

from meshd.analysis.traffic.expressions import Texts, distinct_fillings
from meshd.analysis.traffic.values import FOLDED_HEADER, FOLDED_SEGMENT
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.protocol.snapshot.matching import compile_string
from meshd.protocol.snapshot.regex import full_match
from meshd.telemetry.calls.paths import PLACEHOLDER, fold_value
from tests.support.seeds import more_seeds

LETTERS = "abA1/é"
SHORT = (Texts("(a|b|A|1|/|\\xc3\\xa9){0,4}", "x"),)
ATOMS = (*LETTERS, ".", "[ab]", "[^a]", "[]a]", "[[:upper:]]", r"\d", r"\W", r"\x61", r"\pL", r"\141", r"\/")
ASSERTIONS = ("^", "$", r"\b", r"\B", r"\A", r"\z", "(?i)", "(?-i)")
REPETITIONS = ("", "", "", "*", "+", "?", "{2}", "{1,2}", "{2,}", "*?", "{0}")


def random_expression(rng: random.Random, depth: int = 0) -> str:
    def term() -> str:
        draw = rng.random()
        if draw < 0.15:
            return rng.choice(ASSERTIONS)
        if draw < 0.35 and depth < 2:
            return f"({rng.choice(('', '?:', '?i:'))}{random_expression(rng, depth + 1)}){rng.choice(REPETITIONS)}"
        return rng.choice(ATOMS) + rng.choice(REPETITIONS)

    return "|".join("".join(term() for _ in range(rng.randint(0, 3))) for _ in range(rng.randint(1, 2)))


def random_match(rng: random.Random) -> StringMatch:
    if rng.random() < 0.7:
        return StringMatch(MatchKind.REGEX, random_expression(rng))
    kind = rng.choice([kind for kind in MatchKind if kind is not MatchKind.REGEX])
    return StringMatch(kind, "".join(rng.choices(LETTERS, k=2)), ignore_case=rng.random() < 0.3)


def combinations_of(matches: Sequence[StringMatch], texts: Iterable[str]) -> set[tuple[bool, ...]]:
    tests = [compile_string(match) for match in matches]
    return {tuple(bool(test(text.encode())) for test in tests) for text in texts}


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(2), *more_seeds()])
def test_random_matches_have_the_combinations_of_brute_force(seed: int) -> None:
    rng = random.Random(seed)
    texts = ["".join(letters) for length in range(5) for letters in itertools.product(LETTERS, repeat=length)]
    for _ in range(25):
        matches = tuple(random_match(rng) for _ in range(3))
        start = rng.choice(("", "", "a"))
        fillings = distinct_fillings(matches, [start, SHORT])
        assert fillings is not None, matches
        expected = combinations_of(matches, (start + text for text in texts))
        assert combinations_of(matches, (start + text for (text,) in fillings)) == expected, matches
        assert len(fillings) == len(expected)


def test_two_segments_depend_on_each_other() -> None:
    match = StringMatch(MatchKind.REGEX, "/ab/A1")
    fillings = distinct_fillings((match,), ["/", SHORT, "/", SHORT])
    assert fillings is not None
    assert ("ab", "A1") in fillings


@pytest.mark.parametrize("pattern", [r"\Qa\E", "/(?!api).*"])
def test_an_unknown_syntax_has_no_result(pattern: str) -> None:
    assert distinct_fillings((StringMatch(MatchKind.REGEX, pattern, decoded=True),), [SHORT]) is None


@pytest.mark.parametrize("variable", [FOLDED_HEADER, FOLDED_SEGMENT], ids=["header", "segment"])
def test_each_folded_value_is_searched(variable: tuple[Texts, ...]) -> None:
    tests = [(full_match(texts.included), full_match(texts.excluded)) for texts in variable]
    rng = random.Random(0)
    words = ("1", "12", "2026", "abcdef", "order", "T", "-", "_", ".", ":", "@", ".png", "v", "z" * 30)
    for _ in range(1000):
        text = "".join(rng.choices(words, k=rng.randint(1, 5)))
        if fold_value(text) == PLACEHOLDER:
            assert any(included(text.encode()) and not excluded(text.encode()) for included, excluded in tests), text
