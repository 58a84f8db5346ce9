"""Splits the text of a script into tokens, for the decisions that are needed before it runs. Pure.

A comment must not change such a decision. The text may be invalid: a string or comment without an end is one token.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

_TOKEN: Final = re.compile(
    r"""(?P<comment>--\[(?P<a>=*+)\[.*?\](?P=a)\]|--(?!\[=*+\[)[^\r\n]*+)"""
    r"""|\[(?P<b>=*+)\[(?P<long>.*?)\](?P=b)\]|(?:--)?\[=*+\[.*+"""
    r"""|"(?P<double>(?>[^"\\]|\\.)*+)"?|'(?P<single>(?>[^'\\]|\\.)*+)'?|\w++|\.\.++|[=~<>]=|::|\S""",
    re.DOTALL,
)


def tokens(code: str) -> Iterator[re.Match[str]]:
    """The names, strings and operators."""
    return (each for each in _TOKEN.finditer(code) if not each["comment"])


def strings(code: str) -> Iterator[str]:
    """The text of each string that is not empty, with its escape sequences."""
    return (text for each in tokens(code) if (text := each["double"] or each["single"] or each["long"]))


def without_comments(code: str) -> str:
    """The code with a space for each comment."""
    return _TOKEN.sub(lambda each: " " if each["comment"] else each[0], code)
