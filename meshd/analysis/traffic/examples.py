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
        found, _ = _first_alternative(expression, 0)
        return next((each for each in (found, ANY_TEXT) if each and re.fullmatch(expression, each)), "")
    except (re.error, RecursionError):
        return ""


def _first_alternative(expression: str, at: int) -> tuple[str, int]:
    """The first alternative from a position, and the position after the last one."""
    first, at = _example_of_sequence(expression, at)
    while at < len(expression) and expression[at] == "|":
        _, at = _example_of_sequence(expression, at + 1)
    return first, at


def _example_of_sequence(expression: str, at: int) -> tuple[str, int]:
    found = ""
    while at < len(expression) and expression[at] not in "|)":
        if group := _GROUP.match(expression, at):
            text, at = _first_alternative(expression, group.end())
            at += 1
        else:
            atom = _ATOM.match(expression, at)
            assert atom is not None
            text, at = _example_of_atom(atom[0]), atom.end()
        if count := _COUNT.match(expression, at):
            min_count = int(count[2]) if count[2] else int(count[1] == "+")
            text, at = text * min(min_count, _MAX_REPETITIONS), count.end()
        found += text
    return found, at


def _example_of_atom(atom: str) -> str:
    if atom in {"^", "$", r"\A", r"\z", r"\Z", r"\b"}:
        return ""
    return next((each for each in _CANDIDATES if re.fullmatch(atom, each)), "")
