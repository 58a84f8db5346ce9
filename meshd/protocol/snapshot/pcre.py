"""The regular expressions of nginx. RE2 matches those that it supports, and PCRE2 the others. Pure.

PCRE2 backtracks, so a match has a limit of steps. The library is imported for the first expression that needs it.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, partial
from typing import Final, NoReturn

from meshd.errors import ConfigError
from meshd.optional import PCRE_LIBRARY, library_problem
from meshd.protocol.snapshot.regex import MatchLimitError, captures, full_match

MAX_STEPS_PER_BYTE: Final = 4
"""For each position at which a match can begin. An expression such as ``(?=.*a)(?=.*b)`` reads the whole text there."""
MAX_MATCH_STEPS: Final = 200_000
"""For all positions together, if one of them needs more. This is about 25 steps for each byte of the longest usual path."""
MAX_MATCH_MEMORY: Final = 8 * 1024 * 1024
"""Bytes."""

_ANYTHING: Final = "(?s:.*)"
_SIZE_CLASS: Final = 8 * 1024
"""The limit of steps is a part of the compiled pattern, so texts of similar sizes share one."""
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
    return _compile(pattern) if needs_pcre(pattern) else captures(pattern)


def match_path(pattern: str) -> Callable[[bytes], object]:
    """The same as ``regex.full_match``. The function can raise ``MatchLimitError``."""
    if not needs_pcre(pattern):
        return full_match(pattern)
    # The control plane surrounds a group with these. A search does the same, and PCRE2 can optimize it.
    start, end = (
        "" if has(_ANYTHING) else anchor for has, anchor in ((pattern.startswith, r"\A"), (pattern.endswith, r"\z"))
    )
    find = _compile(f"{start}(?:{pattern.removeprefix(_ANYTHING).removesuffix(_ANYTHING)}){end}")
    return lambda text: find(text) is not None


def _refuse(message: str, _text: bytes) -> NoReturn:
    raise MatchLimitError(message)


def _compile(pattern: str) -> Finder:
    if problem := library_problem(PCRE_LIBRARY):
        # An error at this point would reject the proxy's whole configuration.
        return partial(_refuse, f"the regular expression {pattern[:100]!r} {problem}")
    import pcre2

    @lru_cache
    def with_limit(steps: int, before: str = "") -> pcre2.Pattern:
        # PCRE2 does not count the work of the repetitions that it has made possessive.
        options = f"(*LIMIT_MATCH={steps})(*LIMIT_HEAP={MAX_MATCH_MEMORY // 1024})(*NO_AUTO_POSSESS)"
        compiled = pcre2.compile(f"{options}{before}(?:{pattern})".encode(), jit=False)
        # Some systems forbid the JIT compiler. Its stack is too small for the second attempt.
        with suppress(pcre2.LibraryError):
            if not before:
                compiled.jit_compile()
        return compiled

    if found := next(filter(None, _UNSUPPORTED.findall(pattern)), None):
        raise ConfigError(f"{found} in a regular expression is not supported")
    try:
        # A pattern with unbalanced parentheses could be valid inside the group.
        pcre2.compile(pattern.encode(), jit=False)
        as_one_position = with_limit(MAX_MATCH_STEPS, "(?s:.*?)")
    except pcre2.LibraryError as error:
        raise ConfigError(f"{pattern!r} is not a valid regular expression ({error})") from error

    def find(text: bytes) -> tuple[bytes, ...] | None:
        try:
            try:
                match = with_limit(MAX_STEPS_PER_BYTE * _SIZE_CLASS * (len(text) // _SIZE_CLASS + 1)).search(text)
            except pcre2.LibraryError:
                match = as_one_position.match(text)
        except pcre2.LibraryError as error:
            message = (
                f"the regular expression {pattern[:100]!r} is too expensive to match against this request: simplify it"
            )
            raise MatchLimitError(message) from error
        return None if match is None else tuple(group or b"" for group in match.groups())

    return find
