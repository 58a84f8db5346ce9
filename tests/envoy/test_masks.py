"""The expressions that find secrets in paths, with the library that Envoy uses for them."""

from __future__ import annotations

import random
import re
import string
from collections.abc import Callable

import pytest
import re2

from meshd.envoy.filters.admission import MAX_PATTERN_SIZE
from meshd.envoy.masks import masked_expression
from tests.support.builders.secrets import PATHS, PUBLIC_PATHS


@pytest.fixture(scope="module")
def has_secret() -> Callable[[str], bool]:
    """The first condition of the expression for a path, as Python."""
    condition = masked_expression("REQ", ":path").partition(" ? ")[0]
    patterns = []

    def compile_match(match: re.Match[str]) -> str:
        patterns.append(re2.compile(match[1]))
        return f"patterns[{len(patterns) - 1}].search(path)"

    code = re.sub(r"request\.headers\[':path'\]\.matches\(r'([^']*)'\)", compile_match, condition)
    assert max(pattern.programsize for pattern in patterns) <= MAX_PATTERN_SIZE + 10
    code = code.replace("&&", "and").replace("||", "or").replace("!", "not ")
    return eval(f"lambda path: bool({code})", {"patterns": patterns})


def test_secrets_and_ordinary_paths(has_secret):
    assert [path for path in PATHS if not has_secret(path)] == []
    assert [path for path in PUBLIC_PATHS if has_secret(path)] == []


def test_nearly_all_random_tokens_are_recognized(has_secret):
    generator = random.Random(0)
    tokens = ["".join(generator.choices(string.ascii_letters + string.digits, k=20)) for _ in range(500)]
    assert sum(not has_secret(f"/a/{token}") for token in tokens) <= 5
