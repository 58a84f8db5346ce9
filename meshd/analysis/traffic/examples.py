"""Texts that match the conditions of rules: exact values, prefixes, patterns of policies and regular expressions. Pure."""

from __future__ import annotations

from typing import Final

from meshd.analysis.protections.examples import match_examples
from meshd.config.kinds.fields import StringMatch
from meshd.errors import ConfigError
from meshd.protocol.snapshot.matches import MatchKind
from meshd.protocol.snapshot.matches import StringMatch as CompiledMatch
from meshd.protocol.snapshot.matching import compile_string

ANY_TEXT: Final = "x"
"""Stands for any text."""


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
        matches = compile_string(CompiledMatch(MatchKind.REGEX, expression))
    except ConfigError:
        return ""
    candidates = (*match_examples(CompiledMatch(MatchKind.REGEX, expression), ANY_TEXT), ANY_TEXT)
    return next((each for each in candidates if each and matches(each.encode())), "")
