"""Writes one entry for each incident of calls, for the verdict and for notifications. Pure."""

from __future__ import annotations

from collections.abc import Sequence

import attrs

from meshd.control.graph.builder import HOUR, MINUTE
from meshd.control.health.incidents.causes import MAX_ONSET_DIFFERENCE
from meshd.control.health.incidents.rules import Incident
from meshd.control.health.incidents.text import Headline, clock_text
from meshd.grouping import grouped
from meshd.protocol.messages.health import WARNING
from meshd.text import first_names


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
    state: str = WARNING
    """Its level while it continues."""
    has_faults: bool = False
    """Whether its details say why instances do not work."""


def incident_entries(incidents: Sequence[Incident], now: float) -> list[Entry]:
    """Return the incidents that continue, and those that have ended within the last hour."""
    leaders = {id(incident): _leader_of(incident, incidents) for incident in incidents}
    followers = grouped((id(leader), each.facts.name) for each in incidents if (leader := leaders[id(each)]))
    entries = [_entry_of(each, followers.get(id(each), ())) for each in incidents if leaders[id(each)] is None]
    return [each for each in entries if not each.has_ended or each.last_bad > now - HOUR]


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


def _leader_of(incident: Incident, incidents: Sequence[Incident]) -> Incident | None:
    """Return the larger incident that lists a minor one. It has affected a caller, and covers the same time."""
    for other in incidents if incident.may_follow else ():
        has_caller = not {other.subject.service, *other.callers}.isdisjoint(incident.may_follow)
        has_begun = other.began <= incident.began + MAX_ONSET_DIFFERENCE
        has_lasted = incident.last_bad <= other.last_bad + MAX_ONSET_DIFFERENCE
        if has_caller and has_begun and has_lasted and not other.may_follow:
            return other
    return None


def _entry_of(incident: Incident, followers: Sequence[str]) -> Entry:
    facts, details = incident.facts, incident.facts.details
    if followers:
        details = (*details, f"some slower calls at the same time: {first_names(dict.fromkeys(followers), 6)}")
    hint = "`meshd tap --mesh --since 2m` lists the calls, and `meshd why` explains one"
    if facts.change:
        hint = f"`meshd history {facts.change}` shows the change; {hint}"
    if incident.since - incident.began >= MINUTE:
        details = (f"its calls first got worse at {clock_text(incident.began)}", *details)
    times = (incident.since, incident.last_bad)
    ending = ""
    if incident.has_ended:
        ending = "this has ended" if incident.has_recovered else "then its calls stopped"
    text = entry_text(facts.name, facts.headline, times, ending)
    return Entry(
        incident.subject.service, facts.name, text, details, hint, *times, incident.has_ended, incident.callers
    )
