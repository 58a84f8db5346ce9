"""The limits of the expressions that RE2 lacks."""

from __future__ import annotations

import subprocess
import sys

import pytest

from meshd.errors import ConfigError
from meshd.protocol.snapshot.pcre import find_groups, match_path
from meshd.protocol.snapshot.regex import MatchLimitError


def test_groups_and_long_paths() -> None:
    assert find_groups(r"(?<=/)(x)?(.)\2")(b"a/\xff\xff") == (b"", b"\xff")
    assert match_path("/((?!b).)*")(b"/" + b"a" * 8000)
    assert not match_path("/((?!b).)*")(b"/ab")


@pytest.mark.parametrize("pattern", ["(?!x)(a+)+[bc]", "(?!x)a*a*a*[bc]", "(?!x)(?:a|a)*[cd]"])
def test_the_limit_counts_all_repetitions(pattern: str) -> None:
    with pytest.raises(MatchLimitError):
        find_groups(pattern)(b"a" * 1000)


@pytest.mark.parametrize("size", [1000, 8192, 30_000])
def test_usual_patterns_fit_the_longest_lines(size: int) -> None:
    text = b"/" + b"a" * size
    assert not match_path(r"(?s:.*)(?:(?i).*/\.(?!well-known).*)(?s:.*)")(text)
    assert find_groups("(.*)/admin(?!/public)")(text + b"/admin/public") is None
    assert find_groups("(?=.*beta)(?=.*staff)")(text[:8192]) is None


@pytest.mark.parametrize("pattern", ["(*LIMIT_MATCH=999999999)a", "a(*ACCEPT)", "a)|(b", "a(?R)?", r"(?!\x{41})"])
def test_refused_patterns(pattern: str) -> None:
    with pytest.raises(ConfigError):
        find_groups(pattern)


@pytest.mark.slow
def test_other_patterns_do_not_load_the_library() -> None:
    code = "import sys, meshd.protocol.snapshot.pcre as p; p.find_groups('a+'); sys.exit('pcre2' in sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True)
