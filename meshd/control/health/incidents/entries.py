"""Writes one entry for each incident of calls, for the verdict and for notifications. Pure."""

from __future__ import annotations

from collections.abc import Sequence

import attrs

from meshd.control.graph.builder import HOUR, MINUTE
from meshd.control.health.incidents.endings import Ending
from meshd.control.health.incidents.rules import Incident
from meshd.control.health.incidents.text import Headline
from meshd.control.instances.instance import clock_text
from meshd.protocol.messages.health import WARNING


@attrs.frozen
class Entry:
    """What an operator reads about an incident. Times are seconds since the epoch."""

    service: str
    """Its host, or the ID of a gateway or of a workload without a service."""
    name: str
    """The short name of the service."""
    text: str
    details: tuple[str, ...]
    hint: str
    began: float
    last_bad: float
    has_ended: bool
    callers: tuple[str, ...] = ()
    """The services whose symptoms it explains."""
    is_unconfirmed: bool = attrs.field(default=False, kw_only=True)
    """Whether it has ended without good calls."""
    is_outage: bool = attrs.field(default=False, kw_only=True)
    """Whether nearly all calls fail now, or no instance works."""
    change_hint: str = attrs.field(default="", kw_only=True)
    """What to do about a change just before it."""
    reaches_application: bool = attrs.field(default=False, kw_only=True)
    """Whether its calls fail in its application, so that a change of a service which it calls can be the cause."""
    state: str = WARNING
    """Its level while it continues."""
    has_faults: bool = False
    """Whether its details say why instances do not work."""


def incident_entries(incidents: Sequence[Incident], now: float) -> list[Entry]:
    """Return the incidents that continue, and those that have ended within the last hour."""
    return [_entry_of(each) for each in incidents if not each.has_ended or each.last_bad > now - HOUR]


def sort_entries(entries: Sequence[Entry]) -> list[Entry]:
    """Return the entries that continue, the one with most affected services first, and then those that have ended."""
    continuing = [each for each in entries if not each.has_ended]
    ended = [each for each in entries if each.has_ended]
    continuing.sort(key=lambda each: (-len(each.callers), each.began))
    ended.sort(key=lambda each: each.last_bad, reverse=True)
    return continuing + ended


def entry_text(name: str, headline: Headline, times: tuple[float, float], ending: str) -> str:
    """Return the first line of an entry. ``ending``: how it has ended; "" if it continues."""
    began, ended = map(clock_text, times)
    before = f" (before: {headline.before})" if headline.before else ""
    if not ending:
        return f"{name}: {headline.present} since {began} UTC{before}"
    time = f"at {began}" if began == ended else f"from {began} to {ended}"
    return f"{name}: {headline.past} {time} UTC{before}; {ending}"


def _entry_of(incident: Incident) -> Entry:
    facts, ending = incident.facts, incident.ending
    details = facts.details
    if incident.since - incident.began >= MINUTE:
        details = (f"its calls first got worse at {clock_text(incident.began)}", *details)
    if incident.is_idle and ending in (None, Ending.NOT_RECOVERED):
        details = ("these calls have stopped, so it is unknown whether they would work now", *details)
    times = (incident.since, incident.last_bad)
    return Entry(
        incident.subject.service,
        facts.name,
        entry_text(facts.name, facts.headline, times, ending.value if ending else ""),
        details,
        facts.hint,
        *times,
        incident.has_ended,
        incident.callers,
        change_hint=f"`meshd history {facts.change}` shows the change" if facts.change else "",
        reaches_application=facts.reaches_application,
        is_outage=incident.is_outage,
        is_unconfirmed=ending not in (None, Ending.RECOVERED),
    )
