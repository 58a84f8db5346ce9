"""Builds and orders the lines of a verdict. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

import attrs

from meshd.protocol.messages.health import CONTROL, ERROR, HERE, INCIDENTS, OK, PROXIES, TRAFFIC, WARNING, Check, Line
from meshd.text import format_count
from meshd.unknown import Unknown

PARTS: Final = (INCIDENTS, CONTROL, PROXIES, TRAFFIC, HERE)
"""The order of the lines."""
SEVERITIES: Final = {OK: 0, WARNING: 1, ERROR: 2}
MAX_DETAILS: Final = 3
RETRY_HINT: Final = "check again in a few seconds"
_PLURAL_VERBS: Final = {"is": "are", "has": "have", "does": "do"}


def sort_lines(lines: Iterable[Line]) -> tuple[Line, ...]:
    """Return the lines part by part. The unknown parts of a newer control plane come last."""
    ranks = {part: rank for rank, part in enumerate(PARTS)}
    return tuple(sorted(lines, key=lambda line: ranks.get(line.part, len(PARTS))))


def first_details(details: Sequence[str]) -> tuple[str, ...]:
    """The first details, and the number of the others."""
    omitted = len(details) - MAX_DETAILS
    return (*details[:MAX_DETAILS], *((f"and {omitted} more",) if omitted > 0 else ()))


def label(check: Check, lines: Iterable[Line]) -> Iterator[Line]:
    """Yield the lines with their subject."""
    return (attrs.evolve(line, check=check.value) for line in lines)


def report(part: str, state: str, text: str, problems: Iterable[str], hint: str) -> Iterator[Line]:
    """Yield a line if there are problems. Empty texts are no problems."""
    if details := tuple(filter(None, problems)):
        yield Line(part, state, text, first_details(details), hint)


def as_unknown(line: Line) -> Line:
    """The line of a check that could not be made. Its text says what is missing, and its hint how to get it."""
    return attrs.evolve(line, unknown=(Unknown(line.text, line.hint),))


class Predicate(NamedTuple):
    """The end of a sentence such as "2 of 5 proxies ...", in the singular and in the plural."""

    one: str
    many: str

    def about(self, count: int, total: int, noun: str = "proxy", plural: str = "proxies") -> str:
        """The whole sentence."""
        return f"{count} of {format_count(total, noun, plural)} {self.one if count == 1 else self.many}"


def predicate(verb: str, rest: str) -> Predicate:
    """A predicate in which only the verb depends on the number. ``verb``: its singular."""
    return Predicate(f"{verb} {rest}", f"{_PLURAL_VERBS.get(verb, verb)} {rest}")
