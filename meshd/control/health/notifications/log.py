"""Logs one line when an incident begins, and one when it ends. Each control plane logs what it sees."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import Final

import attrs
import trio

from meshd.control.health.incidents.entries import Entry
from meshd.net.timers import next_tick
from meshd.units import SECONDS

log = logging.getLogger(__name__)

CHECK_INTERVAL: Final = 5 * SECONDS
"""The rules are applied no more often."""


@attrs.define(eq=False)
class IncidentLog:
    """The incidents whose start is in the log."""

    _entries: Callable[[], Sequence[Entry]]
    _continuing: dict[str, Entry] = attrs.field(factory=dict, init=False)

    async def run(self) -> None:
        """Log the changes, until cancelled."""
        while True:
            await trio.sleep_until(next_tick(CHECK_INTERVAL))
            self.update()

    def update(self) -> None:
        """Log the changes since the last call."""
        entries = self._entries()
        before = self._continuing
        self._continuing = {entry.service: entry for entry in entries if not entry.has_ended}
        for service, entry in before.items():
            if service not in self._continuing:
                log.info("an incident has ended", extra={"service": service, "incident": _end_text(entry, entries)})
        for service, entry in self._continuing.items():
            if service not in before:
                log.warning("an incident has begun", extra={"service": service, "incident": entry.text})


def _end_text(last: Entry, entries: Sequence[Entry]) -> str:
    for entry in entries:
        if entry.service == last.service and entry.last_bad >= last.began:
            return entry.text
    for entry in entries:
        if last.service in entry.callers and not entry.has_ended:
            return f"{last.name}: its cause is the incident of {entry.name}"
    return f"{last.name}: it is no longer seen, and its recovery is unknown"
