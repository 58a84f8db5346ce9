"""Writes the lines of the verdict about incidents and crash loops. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from meshd.control.graph.builder import HOUR, MINUTE
from meshd.control.graph.instances import Instance
from meshd.control.health.incidents.causes import MAX_ONSET_DIFFERENCE
from meshd.control.health.incidents.restarts import last_crash_loop
from meshd.control.health.incidents.rules import Incident
from meshd.control.health.incidents.text import Headline, clock_text, instance_text, service_name
from meshd.grouping import grouped
from meshd.protocol.messages.health import INCIDENTS, OK, WARNING, Check, Line
from meshd.protocol.messages.operator import GraphNode
from meshd.text import first_names, format_count

MAX_CONTINUING: Final = 5
MAX_ENDED: Final = 3
"""The incidents with lines of their own. The others share one."""


class _Entry(NamedTuple):
    name: str
    headline: Headline
    began: float
    last_bad: float
    has_ended: bool
    details: tuple[str, ...]
    hint: str
    callers: int = 0
    has_recovered: bool = True


def incident_lines(
    incidents: Sequence[Incident], instances: Mapping[str, Sequence[Instance]], now: float
) -> Iterator[Line]:
    """Yield the incidents that continue, the one with most affected services first, and then those that have ended."""
    leaders = {id(incident): _leader_of(incident, incidents) for incident in incidents}
    followers = grouped((id(leader), each.facts.name) for each in incidents if (leader := leaders[id(each)]))
    entries = [_entry_of(each, followers.get(id(each), ())) for each in incidents if leaders[id(each)] is None]
    entries += _crash_loops(incidents, instances, now)
    continuing = sorted((each for each in entries if not each.has_ended), key=lambda each: (-each.callers, each.began))
    recent = (each for each in entries if each.has_ended and each.last_bad > now - HOUR)
    ended = sorted(recent, key=lambda each: each.last_bad, reverse=True)
    yield from _lines(continuing, MAX_CONTINUING, WARNING, "")
    yield from _lines(ended, MAX_ENDED, OK, "ended ")


def _lines(entries: Sequence[_Entry], limit: int, state: str, adjective: str) -> Iterator[Line]:
    for entry in entries[:limit]:
        hint = "" if entry.has_ended else entry.hint
        yield Line(INCIDENTS, state, _text(entry), entry.details, hint, Check.REQUESTS.value)
    if others := entries[limit:]:
        names = first_names(dict.fromkeys(entry.name for entry in others), 10)
        text = f"{format_count(len(others), f'more {adjective}incident')}: {names}"
        yield Line(INCIDENTS, state, text, check=Check.REQUESTS.value)


def _text(entry: _Entry) -> str:
    headline, began = entry.headline, clock_text(entry.began)
    before = f" (before: {headline.before})" if headline.before else ""
    if entry.has_ended:
        ended = clock_text(entry.last_bad)
        time = f"at {began}" if began == ended else f"from {began} to {ended}"
        end = "this has ended" if entry.has_recovered else "then its calls stopped"
        return f"{entry.name}: {headline.past} {time} UTC{before}; {end}"
    return f"{entry.name}: {headline.present} since {began} UTC{before}"


def _leader_of(incident: Incident, incidents: Sequence[Incident]) -> Incident | None:
    """Return the larger incident that lists a minor one. It has affected a caller, and covers the same time."""
    for other in incidents if incident.may_follow else ():
        has_caller = not {other.subject.service, *other.callers}.isdisjoint(incident.may_follow)
        has_begun = other.began <= incident.began + MAX_ONSET_DIFFERENCE
        has_lasted = incident.last_bad <= other.last_bad + MAX_ONSET_DIFFERENCE
        if has_caller and has_begun and has_lasted and not other.may_follow:
            return other
    return None


def _entry_of(incident: Incident, followers: Sequence[str]) -> _Entry:
    facts, details = incident.facts, incident.facts.details
    if followers:
        details = (*details, f"some slower calls at the same time: {first_names(dict.fromkeys(followers), 6)}")
    hint = "`meshd tap --mesh --since 2m` lists the calls, and `meshd why` explains one"
    if facts.change:
        hint = f"`meshd history {facts.change}` shows the change; {hint}"
    if incident.since - incident.began >= MINUTE:
        details = (f"its calls first got worse at {clock_text(incident.began)}", *details)
    times = (incident.since, incident.last_bad, incident.has_ended)
    return _Entry(facts.name, facts.headline, *times, details, hint, len(incident.callers), incident.has_recovered)


def _crash_loops(
    incidents: Sequence[Incident], instances: Mapping[str, Sequence[Instance]], now: float
) -> Iterator[_Entry]:
    """Yield one entry for each service, unless an incident of the same time has its restarts."""
    for service, own in instances.items():
        loops = [(loop, instance) for instance in own if (loop := last_crash_loop(instance.restart_times))]
        # A job that nobody calls may be restarted on purpose.
        if not loops or all(each.requests.is_empty and each.connections.is_empty for each in own):
            continue
        loop, instance = max(loops, key=lambda pair: pair[0].last)
        has_ended = loop.has_ended(now)
        same = (each for each in incidents if each.subject.service == service and each.has_ended == has_ended)
        if any(each.last_bad >= loop.began for each in same):
            continue
        subject = f"instance {instance_text(instance, own, now)}"
        headline = Headline(
            f"{subject} has restarted {loop.restarts} times", f"{subject} restarted {loop.restarts} times"
        )
        others = sum(other.last >= loop.began for other, _ in loops) - 1
        details = (f"{format_count(others, 'other instance')} restarted several times too",) if others else ()
        namespace, _, workload = instance.workload.partition("/")
        name = service_name(GraphNode(instance.workload, workload, namespace, "", instance.service))
        yield _Entry(name, headline, loop.began, loop.last, has_ended, details, "read the log of its application")
