"""Texts that match the conditions of rules: exact values, prefixes, patterns of policies and regular expressions. Pure."""

from __future__ import annotations

import re
from typing import Final

from meshd.config.kinds.fields import StringMatch

ANY_TEXT: Final = "x"
"""Stands for any text."""
_CANDIDATES: Final = "a0A-_./ " + "".join(map(chr, range(33, 127)))
_ATOM: Final = re.compile(r"\\(?:x[0-9A-Fa-f]{2}|p\{\w+\}|.)|\[\^?\]?(?:\\.|\[:\w+:\]|[^\]\\])*\]|.", re.DOTALL)
_COUNT: Final = re.compile(r"(?:([*?+])|\{(\d+)(?:,\d*)?\})[?+]?")
_GROUP: Final = re.compile(r"\((?:\?(?:P?<\w+>|[a-zA-Z-]*:|[a-zA-Z-]+(?=\))))?")
_MAX_REPETITIONS: Final = 100


def example_of_match(match: StringMatch) -> str:
    """A text that matches; "" if none was found."""
    if match.presence:
        return ANY_TEXT
    if match.regex is not None:
        return example_of_expression(match.regex)
    return match.exact if match.exact is not None else (match.prefix or "")


def example_of_pattern(text: str) -> str:
    """A text for a value of an AuthorizationPolicy: ``exact``, ``prefix*``, ``*suffix``, or a path with ``{*}``."""
    return text.replace("{**}", ANY_TEXT).replace("{*}", ANY_TEXT).strip("*") or ANY_TEXT


def example_of_expression(expression: str) -> str:
    """A short text that matches a regular expression; "" if none was found."""
    try:
        example, _ = _first_alternative(expression, 0)
        return next((each for each in (example, ANY_TEXT) if each and re.fullmatch(expression, each)), "")
    except (re.error, RecursionError):
        return ""


def _first_alternative(expression: str, position: int) -> tuple[str, int]:
    """The first alternative from a position, and the position after the last one."""
    first, position = _example_of_sequence(expression, position)
    while position < len(expression) and expression[position] == "|":
        _, position = _example_of_sequence(expression, position + 1)
    return first, position


def _example_of_sequence(expression: str, position: int) -> tuple[str, int]:
    example = ""
    while position < len(expression) and expression[position] not in "|)":
        if group := _GROUP.match(expression, position):
            text, position = _first_alternative(expression, group.end())
            position += 1
        else:
            atom = _ATOM.match(expression, position)
            assert atom is not None
            text, position = _example_of_atom(atom[0]), atom.end()
        if count := _COUNT.match(expression, position):
            min_count = int(count[2]) if count[2] else int(count[1] == "+")
            text, position = text * min(min_count, _MAX_REPETITIONS), count.end()
        example += text
    return example, position


def _example_of_atom(atom: str) -> str:
    if atom in {"^", "$", r"\A", r"\z", r"\Z", r"\b"}:
        return ""
    return next((each for each in _CANDIDATES if re.fullmatch(atom, each)), "")
