"""Finds the releases, changes and starts around the beginning of an incident. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import attrs

from meshd.control.graph.builder import MINUTE
from meshd.control.graph.events import CHANGE, RELEASE, RESTART, START, events_between, instance_events
from meshd.control.health.incidents.history import View
from meshd.control.health.incidents.parts import Breakdown
from meshd.control.health.incidents.text import service_name
from meshd.control.instances.instance import clock_text
from meshd.protocol.messages.operator import Event

EVENT_PERIOD: Final = 3.0 * MINUTE
"""The seconds before an incident whose events are listed."""
MAX_LISTED_EVENTS: Final = 3


def events_before(breakdown: Breakdown, affected: Sequence[str], *, has_named_instance: bool) -> Sequence[Event]:
    """Return the changes and releases of an incident's service and of the affected ones, and the starts of its own."""
    history, service = breakdown.history, breakdown.subject.service
    names = _names(breakdown, affected)
    changes = (event for event in history.events(service) if event.kind == CHANGE)
    events = [event for event in _just_before(breakdown, changes) if history.concerns(event.at, names)]
    events += _releases(breakdown, service)
    for other in affected:
        name = service_name(history.node(other))
        events += [attrs.evolve(event, text=f"{name}: {event.text}") for event in _releases(breakdown, other)]
    # A named instance has its start beside its name, and the starts of the others say nothing.
    if not has_named_instance:
        events += _starts(breakdown)
    return _just_before(breakdown, events)


def _just_before(breakdown: Breakdown, events: Iterable[Event]) -> Sequence[Event]:
    # The first bad slot can begin before the event, because a report is divided between slots.
    return events_between(events, breakdown.began - EVENT_PERIOD, breakdown.began + breakdown.history.lateness)


def _names(breakdown: Breakdown, affected: Sequence[str]) -> set[str]:
    """Return the hosts and the workloads of an incident."""
    history, subject = breakdown.history, breakdown.subject
    services = (subject.service, *affected)
    workloads = {instance.workload for service in services for instance in history.instances.get(service, ())}
    sites = {part.key[1] for part in history.parts(subject, View.ROUTE) if isinstance(part.key, tuple)}
    return {*services, *workloads, *sites} - {""}


def _releases(breakdown: Breakdown, service: str) -> list[Event]:
    history = breakdown.history
    events = (*history.events(service), *instance_events(history.instances.get(service, ())))
    return [event for event in events if event.kind == RELEASE]


def _own_instance_events(breakdown: Breakdown) -> Iterator[Event]:
    return instance_events(breakdown.history.instances.get(breakdown.subject.service, ()))


def _starts(breakdown: Breakdown) -> Iterator[Event]:
    events = _just_before(breakdown, _own_instance_events(breakdown))
    for kind, verb in ((RESTART, "restarted"), (START, "started")):
        own = {event.text: event for event in events if event.kind == kind and _follows_calls(breakdown, event)}
        if own:
            *others, latest = own.values()
            yield attrs.evolve(latest, text=f"{len(own)} instances {verb}") if others else latest


def _follows_calls(breakdown: Breakdown, event: Event) -> bool:
    """The very first start of a service is no event of an incident."""
    return event.kind == RESTART or bool(breakdown.history.timeline(breakdown.subject).before(event.at, ()).counters)


def before_text(events: Sequence[Event]) -> str:
    """Return the detail about the latest of these events; "" if there is none."""
    texts = [_event_text(event) for event in events[-MAX_LISTED_EVENTS:]]
    if omitted := len(events) - len(texts):
        texts.append(f"and {omitted} more")
    return f"just before: {'; '.join(texts)}" if texts else ""


def start_after_text(breakdown: Breakdown) -> str:
    """The failures of a deployment begin when the old instance stops, which is before the new one starts."""
    begin = breakdown.began + breakdown.history.lateness
    events = events_between(_own_instance_events(breakdown), begin, min(begin + MINUTE, breakdown.last_bad))
    # Further events are the restarts of a crash loop, which has its own detail.
    is_loop = sum(event.kind == RESTART for event in events) > 1
    return f"just after: {_event_text(events[0])}" if events and not is_loop else ""


def _event_text(event: Event) -> str:
    return f"{clock_text(event.at)} {event.text}"
