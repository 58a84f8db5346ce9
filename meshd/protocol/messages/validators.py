"""Validators for the fields of messages. Their errors name the expected value. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

import attrs

from meshd.errors import ConfigError

Check = Callable[[Any, "attrs.Attribute[Any]", Any], None]
"""A validator of attrs; raises ConfigError."""


def matching(pattern: re.Pattern[str], expected: str, *, empty: bool = False) -> Check:
    """The whole text must match a pattern; with ``empty``, an empty text is also valid."""

    def check(_: Any, attribute: attrs.Attribute[Any], value: str) -> None:
        if not (pattern.fullmatch(value) or (empty and not value)):
            raise ConfigError(f"expected {expected}, found {value[:80]!r}", path=attribute.name)

    return check


def at_most(limit: int) -> Check:
    """The maximum number of characters or members."""

    def check(_: Any, attribute: attrs.Attribute[Any], value: str | tuple[Any, ...]) -> None:
        if len(value) > limit:
            raise ConfigError(f"has a size of {len(value)}; the limit is {limit}", path=attribute.name)

    return check


def one_line(_: Any, attribute: attrs.Attribute[Any], value: str) -> None:
    """One line of printable text, because others write it into their logs."""
    if not value.isprintable():
        raise ConfigError("expected one line of printable text", path=attribute.name)


def between(low: int, high: int) -> Check:
    """A number between two others, inclusive."""

    def check(_: Any, attribute: attrs.Attribute[Any], value: int) -> None:
        if not low <= value <= high:
            raise ConfigError(f"expected a number from {low} to {high}, found {value}", path=attribute.name)

    return check


def one_of(*members: str) -> Check:
    """One of these texts."""
    return matching(re.compile("|".join(re.escape(member) for member in members)), " or ".join(members))


def line_of_at_most(limit: int) -> Check:
    """One line of printable text with a maximum number of characters."""

    def check(_: Any, attribute: attrs.Attribute[Any], value: str) -> None:
        if len(value) > limit or not value.isprintable():
            raise ConfigError(f"expected one line of at most {limit} printable characters", path=attribute.name)

    return check


def list_of_at_most(limit: int, noun: str) -> Check:
    """The maximum number of members; ``noun`` is their name in the error."""

    def check(_: Any, attribute: attrs.Attribute[Any], value: tuple[Any, ...]) -> None:
        if len(value) > limit:
            raise ConfigError(f"{len(value)} {noun}; the limit is {limit}", path=attribute.name)

    return check
