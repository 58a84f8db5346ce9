"""Follows a symptom, and decides when and how it ends. Pure."""

from __future__ import annotations

import enum
import math
from typing import Final

import attrs

from meshd.control.graph.builder import GIVEN_UP, HOUR, MINUTE, REQUESTS, mean_duration
from meshd.control.health.incidents import measures
from meshd.control.health.incidents.history import ALL, Calls, History, Part, View
from meshd.control.health.incidents.measures import WAITS, Kind, Measure
from meshd.control.health.incidents.symptoms import Symptom
from meshd.control.health.requests import WARNING_THRESHOLD

MAX_QUIET_TIME: Final = 5.0 * MINUTE
"""The longest pause between the bad calls of one symptom, in seconds. Its level is that of the same time."""
WORSE_FACTOR: Final = 1.1
_OUTAGES: Final = (Kind.FAILED, Kind.HANGING, Kind.STALLED)


class Ending(enum.Enum):
    """How an incident has ended. The value is the end of its line."""

    RECOVERED = "this has ended"
    STOPPED = "then its calls stopped"
    """The service or its caller has left the mesh."""
    UNUSED = "no route leads to this host any more"
    """The host has no service or instance, as when it was mistyped."""
    NOT_RECOVERED = "it has not recovered, but has not got worse for an hour"


def follow_symptom(history: History, symptom: Symptom) -> Symptom:
    """Return a symptom with the bad periods since its last one."""
    last_bad, longest_pause, excess = symptom.last_bad, symptom.longest_pause, 0.0
    for period in history.timeline(symptom.subject, symptom.part).periods(last_bad):
        added = symptom.measure.share(period.calls).excess(symptom.limit)
        excess += added
        if added > 0 and excess > 0:
            longest_pause = max(longest_pause, period.begin - last_bad)
            last_bad, excess = period.end, 0.0
    if last_bad == symptom.last_bad:
        return symptom
    return _with_level(history, attrs.evolve(symptom, last_bad=last_bad, longest_pause=longest_pause))


def _with_level(history: History, symptom: Symptom) -> Symptom:
    """Routes have only rough durations, and a small route hardly shows in all calls. So both can show a rise."""
    levels = [_level(symptom.measure, _latest_calls(history, symptom, part)) for part in (symptom.part, ALL)]
    if all(level <= WORSE_FACTOR * worst for level, worst in zip(levels, symptom.worst, strict=True)):
        return symptom
    of_part, of_all = map(max, levels, symptom.worst)
    return attrs.evolve(symptom, worst=(of_part, of_all), worsened=symptom.last_bad)


def _latest_calls(history: History, symptom: Symptom, part: Part) -> Calls:
    begin = max(symptom.began, history.end - MAX_QUIET_TIME)
    return history.timeline(symptom.subject, part).between(begin, history.end)


def _level(measure: Measure, calls: Calls) -> float:
    """Return the mean duration, or the share of bad calls that is no chance."""
    if measure.kind is Kind.SLOW:
        return mean_duration(calls.counters)
    share = measure.share(calls)
    return max(0.0, share.bad - 2 * math.sqrt(share.bad * share.good / share.total)) / share.total if share.bad else 0.0


def ending_of(history: History, symptom: Symptom, cause: str) -> Ending | None:
    """Return how a symptom has ended; None if its calls are still bad, or may be. ``cause``: its incident's service."""
    if symptom.measure.kind in WAITS and symptom.long_polls != history.long_polls(symptom.subject.service):
        # The search finds it again if other routes are slow.
        return Ending.RECOVERED
    quiet_time = history.end - symptom.last_bad
    if is_idle(history, symptom):
        if history.is_unused(cause):
            return Ending.UNUSED
        has_left = history.is_stopped(cause) or _have_callers_left(history, symptom)
        return Ending.STOPPED if has_left and quiet_time >= MAX_QUIET_TIME else None
    needed = max(history.span, min(2 * symptom.longest_pause, MAX_QUIET_TIME))
    return Ending.RECOVERED if quiet_time >= needed else None


def is_idle(history: History, symptom: Symptom) -> bool:
    """Whether the calls of a symptom have stopped, so that nothing shows a recovery."""
    if history.end - symptom.last_bad < history.span:
        return False
    # Other instances can take the place of a bad one.
    part = ALL if symptom.part.view is View.INSTANCE else symptom.part
    calls = history.timeline(symptom.subject, part).between(symptom.last_bad, history.end)
    return max(calls[REQUESTS], measures.count_responses(calls)) <= calls[GIVEN_UP]


def _have_callers_left(history: History, symptom: Symptom) -> bool:
    subject = symptom.subject
    callers = [symptom.part.key] if symptom.part.view is View.CALLER else history.graph.callers.get(subject, ())
    return all(history.is_stopped(str(caller)) for caller in callers)


def is_settled(history: History, symptom: Symptom) -> bool:
    """Whether a symptom has not got worse for an hour. An outage is an incident however long it lasts."""
    if history.end - symptom.worsened < HOUR:
        return False
    latest = symptom.measure.share(_latest_calls(history, symptom, symptom.part))
    return symptom.measure.kind not in _OUTAGES or latest.value < WARNING_THRESHOLD
