"""Writes the lines of the verdict about incidents. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

import attrs

from meshd.control.health.incidents.entries import Entry
from meshd.protocol.messages.health import ERROR, INCIDENTS, OK, WARNING, Check, Line
from meshd.text import first_names, format_count

MAX_CONTINUING: Final = 5
MAX_ENDED: Final = 3
"""The incidents with lines of their own. The others share one."""


def incident_lines(entries: Sequence[Entry]) -> Iterator[Line]:
    """Yield the lines about the incidents that continue, and then about those that have ended."""
    yield from _lines([each for each in entries if not each.has_ended], MAX_CONTINUING, "")
    yield from _lines([each for each in entries if each.has_ended], MAX_ENDED, "ended ")


def _lines(entries: Sequence[Entry], limit: int, adjective: str) -> Iterator[Line]:
    for entry in entries[:limit]:
        hint = "" if entry.has_ended else "; ".join(filter(None, (entry.change_hint, entry.hint)))
        line = Line(INCIDENTS, _state([entry]), entry.text, entry.details, hint, Check.REQUESTS.value)
        yield attrs.evolve(line, service=entry.service, unobserved=entry.is_unconfirmed)
    if others := entries[limit:]:
        names = first_names(dict.fromkeys(entry.name for entry in others), 10)
        text = f"{format_count(len(others), f'more {adjective}incident')}: {names}"
        is_unconfirmed = any(entry.is_unconfirmed for entry in others)
        line = Line(INCIDENTS, _state(others), text, check=Check.REQUESTS.value, unobserved=is_unconfirmed)
        yield attrs.evolve(line, services=tuple(dict.fromkeys(entry.service for entry in others)))


def _state(entries: Sequence[Entry]) -> str:
    states = {each.state for each in entries if not each.has_ended}
    if not states:
        return OK
    return ERROR if ERROR in states else WARNING
