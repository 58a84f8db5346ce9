"""Parses the syntax of nginx's configuration. Pure.

Source: ``ngx_conf_read_token`` in nginx's ``src/core/ngx_conf_file.c``.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import Final

import attrs

from meshd.errors import ConfigError
from meshd.optional import PCRE_LIBRARY, library_problem
from meshd.protocol.snapshot.pcre import find_groups, needs_pcre

MAX_DEPTH: Final = 8
MAX_DIRECTIVES: Final = 1000
"""Each request of a host may run all of them."""
MAX_PATTERN_SIZE: Final = 16 * 1024
"""Characters. Lists of crawlers are much longer than the expressions that Istio accepts."""

_SPACE: Final = re.compile(r"(?>\s++|#[^\n]*+)*+")
_TOKEN: Final = re.compile(
    r"""([;{}])|"((?>[^"\\]|\\.)*+)"(?=[\s;{)])|'((?>[^'\\]|\\.)*+)'(?=[\s;{)])|(?!["'])((?>\\.|\$\{|[^\s;{])++)""",
    re.DOTALL,
)
_ESCAPE: Final = re.compile(r"""\\(["'\\trn])""")
_ESCAPED: Final = {"t": "\t", "r": "\r", "n": "\n"}
_SECONDS: Final = {"ms": 0.001, "s": 1, "m": 60, "h": 3600, "d": 86400, "w": 604800, "M": 2592000, "y": 31536000}
_TIME: Final = re.compile(r"([0-9]{1,10})(ms|[smhdwMy]|$) *")
_BRACE: Final = re.compile(r"[{}]")
_END_ANCHOR: Final = re.compile(r"\\.|\[\^?\]?(?>\\.|[^\]\\])*+\]?|\$", re.DOTALL)


@attrs.frozen
class Directive:
    """One directive. The code of a Lua block is its last argument."""

    name: str
    arguments: tuple[str, ...] = ()
    block: tuple[Directive, ...] | None = None


@lru_cache(maxsize=1024)
def parse_directives(text: str) -> tuple[Directive, ...]:
    """The directives of a snippet.

    Raises:
        ConfigError: nginx would refuse the text, or it exceeds a limit.
    """
    text += "\n"
    blocks: list[tuple[list[str], list[Directive]]] = [([], [])]
    words: list[str] = []
    position, count = _skip_space(text, 0), 0
    while position < len(text):
        match = _TOKEN.match(text, position)
        if match is None or (match[1] and bool(words) == (match[1] == "}")) or (match[1] == "}" and len(blocks) == 1):
            raise ConfigError(f"line {text.count(chr(10), 0, position) + 1} has a syntax error")
        position, mark = match.end(), match[1]
        if not mark:
            word = match[match.lastindex or 0]
            words.append(_ESCAPE.sub(lambda each: _ESCAPED.get(each[1], each[1]), word))
        elif mark == "}":
            head, block = blocks.pop()
            blocks[-1][1].append(Directive(head[0], tuple(head[1:]), tuple(block)))
        elif mark == "{" and not words[0].endswith("_by_lua_block"):
            blocks.append((words, []))
        else:
            if mark == "{":
                start, position = position, _end_of_lua(text, position)
                words.append(text[start : position - 1])
            blocks[-1][1].append(Directive(words[0], tuple(words[1:])))
        if mark:
            words, count = [], count + (mark != "}")
        if len(blocks) > MAX_DEPTH or count > MAX_DIRECTIVES:
            raise ConfigError(f"it has more than {MAX_DIRECTIVES} directives or {MAX_DEPTH} levels")
        position = _skip_space(text, position)
    if words or len(blocks) > 1:
        raise ConfigError(f"a {';' if words else '}'} is missing at the end")
    return tuple(blocks[0][1])


def _skip_space(text: str, position: int) -> int:
    match = _SPACE.match(text, position)
    return position if match is None else match.end()


def _end_of_lua(text: str, position: int) -> int:
    depth = 1
    for match in _BRACE.finditer(text, position):
        depth += 1 if match[0] == "{" else -1
        if not depth:
            return match.end()
    raise ConfigError("a } is missing at the end")


def walk(directives: Iterable[Directive]) -> Iterator[Directive]:
    """The directives of all levels."""
    for each in directives:
        yield each
        yield from walk(each.block or ())


def to_re2(pattern: str) -> str:
    """In PCRE, ``$`` also matches before a line break at the end. Otherwise ``%0A`` would bypass a rule."""
    if needs_pcre(pattern):
        return pattern
    return _END_ANCHOR.sub(lambda match: r"(?:\n?$)" if match[0] == "$" else match[0], pattern)


def library_hint(pattern: str) -> str:
    """The end of a message about a pattern that needs a missing library; "" for all others."""
    problem = len(pattern) <= MAX_PATTERN_SIZE and needs_pcre(pattern) and library_problem(PCRE_LIBRARY)
    return f" (syntax beyond RE2 {problem})" if problem else ""


def is_pattern(pattern: str) -> bool:
    """Whether gateways can match a regular expression of nginx."""
    try:
        return len(pattern) <= MAX_PATTERN_SIZE and not library_hint(pattern) and find_groups(pattern) is not None
    except ConfigError:
        return False


def read_pattern(pattern: str, *, ignores_case: bool = False) -> str:
    """A regular expression of a directive, in the form for gateways.

    Raises:
        ConfigError: it is invalid or too long.
    """
    if is_pattern(pattern) and is_pattern(converted := ("(?i)" if ignores_case else "") + to_re2(pattern)):
        return converted
    raise ConfigError(f"{pattern[:100]} is not a supported regular expression{library_hint(pattern)}")


def parse_time(text: str) -> int:
    """The seconds of a time such as ``1h30m``, rounded up.

    Raises:
        ConfigError: the text has another form.
    """
    seconds: int = math.ceil(sum(int(number) * _SECONDS[unit or "s"] for number, unit in _TIME.findall(text)))
    if not text or _TIME.sub("", text) or seconds >= 2**31:
        raise ConfigError("the time is invalid")
    return seconds
