"""Parses lists in the formats that the providerUrl of Istio 1.4's listchecker supports. Pure.

Strings and regular expressions are plain lines. Addresses are a YAML document with the member ``whitelist``, also for
a blacklist; this module accepts plain lines, too. ``overrides`` are additional entries in the handler.

Source: ``mixer/adapter/list`` of Istio 1.4. There, an IPv6 address stood for its whole /32 network; here it stands
only for itself.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from meshd.errors import ConfigError
from meshd.policy.lists.parser import (
    ENTRIES_PER_STEP,
    MAX_ENTRIES,
    EntryType,
    Reader,
    SearchableList,
    Steps,
    decode_list,
    numbered_lines,
    read_list,
)
from meshd.protocol.snapshot.regex import search

_FLOW: Final = re.compile(r"""^\s*\{?\s*["']?whitelist["']?\s*:\s*\[([^\]]*)\]\s*\}?\s*$""")
"""JSON, or YAML in one line."""


def reader_of(entry_type: str, overrides: tuple[str, ...]) -> Reader:
    """The reader for a type of list (``STRINGS``, ``REGEX``...)."""
    if entry_type == "IP_ADDRESSES":
        return partial(_read_addresses, overrides=overrides)
    return partial(_read_lines, entry_type=entry_type, overrides=overrides)


def _read_addresses(data: bytes, overrides: tuple[str, ...]) -> Steps[SearchableList]:
    text = decode_list(data)
    flow = _FLOW.match(text)
    if flow is not None:
        text = flow[1].replace(",", "\n")
    # The overrides come after the other lines, so that line numbers remain correct.
    override_lines = "".join(f"\n{each}" for each in overrides)
    data = f"{text}{override_lines}\n# overrides".encode()
    return (yield from read_list(data, EntryType.ADDRESSES, quote_entries=False))


def _read_lines(data: bytes, entry_type: str, overrides: tuple[str, ...]) -> Steps[SearchableList]:
    ignores_case = entry_type == "CASE_INSENSITIVE_STRINGS"
    strings: dict[str, int] = {}
    expressions: list[tuple[Callable[[bytes], object], int]] = []
    for number, line in _entries(decode_list(data), overrides):
        if not number % ENTRIES_PER_STEP:
            yield
        if entry_type == "REGEX":
            try:
                expressions.append((search(line), number))
            except ConfigError as error:
                raise ConfigError(f"line {number} is not a valid RE2 regular expression") from error
        else:
            strings.setdefault(line.upper() if ignores_case else line, number)
        if number > MAX_ENTRIES:
            raise ConfigError(f"has more than {MAX_ENTRIES} lines")

    def find_expression(text: str) -> int:
        # The expressions are tested one after the other, as in Istio.
        value = text.encode("utf-8", "surrogateescape")
        return next((line for holds, line in expressions if holds(value)), 0)

    if entry_type == "REGEX":
        return SearchableList(find_expression, len(expressions))
    return SearchableList(lambda text: strings.get(text.upper() if ignores_case else text, 0), len(strings))


def _entries(text: str, overrides: tuple[str, ...]) -> Iterator[tuple[int, str]]:
    number = 0
    for number, line in numbered_lines(text):
        if line:
            yield number, line
    yield from enumerate(filter(None, overrides), number + 1)
