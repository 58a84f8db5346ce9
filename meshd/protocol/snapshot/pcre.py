"""The regular expressions of nginx. RE2 matches those that it supports, and PCRE2 the others. Pure.

PCRE2 backtracks, so a match has a limit of steps. The library is imported for the first expression that needs it.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import lru_cache
from typing import Final

from meshd.errors import ConfigError
from meshd.protocol.snapshot.regex import MatchLimitError, captures, full_match

MAX_MATCH_STEPS: Final = 200_000
"""This is about 25 steps for each byte of the longest usual path."""
MAX_MATCH_MEMORY: Final = 8 * 1024 * 1024
"""Bytes."""

# PCRE2 does not count the work of the repetitions that it has made possessive.
_OPTIONS: Final = f"(*LIMIT_MATCH={MAX_MATCH_STEPS})(*LIMIT_HEAP={MAX_MATCH_MEMORY // 1024})(*NO_AUTO_POSSESS)"
_UNSUPPORTED: Final = re.compile(r"(\(\*|\(\?[R0]\)|\\g[<']0|\\x(?![0-9A-Fa-f]{2}))|\\.", re.DOTALL)
"""Verbs and the recursion of the whole pattern change their meaning in a group. The binding reads only codes with two digits."""

Finder = Callable[[bytes], tuple[bytes, ...] | None]


@lru_cache(maxsize=4096)
def needs_pcre(pattern: str) -> bool:
    """Whether RE2 refuses a pattern."""
    try:
        captures(pattern)
    except ConfigError:
        return True
    return False


@lru_cache(maxsize=1024)
def find_groups(pattern: str) -> Finder:
    """The same as ``regex.captures``. The function can raise ``MatchLimitError``."""
    # In a search, the count of steps would begin again at each position.
    return _compile(pattern, "(?s:.*?)", "") if needs_pcre(pattern) else captures(pattern)


def match_path(pattern: str) -> Callable[[bytes], object]:
    """The same as ``regex.full_match``. The function can raise ``MatchLimitError``."""
    if not needs_pcre(pattern):
        return full_match(pattern)
    find = _compile(pattern, "", r"\z")
    return lambda text: find(text) is not None


def _compile(pattern: str, before: str, after: str) -> Finder:
    import pcre2

    if found := next(filter(None, _UNSUPPORTED.findall(pattern)), None):
        raise ConfigError(f"{found} in a regular expression is not supported")
    try:
        # A pattern with unbalanced parentheses could be valid inside the group.
        pcre2.compile(pattern.encode(), jit=False)
        # The stack of the JIT compiler is too small for long paths.
        compiled = pcre2.compile(f"{_OPTIONS}{before}(?:{pattern}){after}".encode(), jit=False)
    except pcre2.LibraryError as error:
        raise ConfigError(f"{pattern!r} is not a valid regular expression ({error})") from error

    def find(text: bytes) -> tuple[bytes, ...] | None:
        try:
            match = compiled.match(text)
        except pcre2.LibraryError as error:
            message = f"the regular expression {pattern[:100]!r} needs too much work for this request: simplify it"
            raise MatchLimitError(message) from error
        return None if match is None else tuple(group or b"" for group in match.groups())

    return find
