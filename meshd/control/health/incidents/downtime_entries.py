"""Writes the faults of instances into the entries of incidents, so that a service has one entry at a time. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

import attrs

from meshd.control.health.incidents.downtime import Downtime, ServiceState
from meshd.control.health.incidents.entries import Entry, entry_text, sort_entries
from meshd.control.health.incidents.text import Headline, name_of
from meshd.control.health.lines import first_details
from meshd.control.instances.instance import Instance, State, instance_texts
from meshd.grouping import grouped
from meshd.protocol.messages.health import ERROR, WARNING

NONE_WORKS: Final = "no instance works"


def join_downtimes(
    entries: Sequence[Entry], downtimes: Sequence[Downtime], states: Mapping[str, ServiceState]
) -> list[Entry]:
    """Return the entries about calls with the faults of their services, and those of the other downtimes."""
    remaining = grouped((entry.service, entry) for entry in entries)
    incidents = [downtime for downtime in downtimes if downtime.is_incident]
    joined = []
    for downtime in incidents:
        own = remaining.get(downtime.service, [])
        same = [entry for entry in own if _overlap(entry, downtime)]
        if downtime.has_ended and any(not entry.has_ended for entry in same):
            # The incident continues with its calls.
            continue
        remaining[downtime.service] = [entry for entry in own if entry not in same]
        joined.append(_join(downtime, same))
    joined += (entry for own in remaining.values() for entry in own)
    followed = {downtime.service for downtime in incidents if not downtime.has_ended}
    for index, entry in enumerate(joined):
        if not entry.has_ended and entry.service not in followed and entry.service in states:
            joined[index] = _with_faults(entry, states[entry.service])
    return sort_entries(joined)


def covered_services(entries: Sequence[Entry]) -> tuple[str, ...]:
    """Return the services whose continuing entries list the faults of their instances."""
    return tuple(dict.fromkeys(entry.service for entry in entries if entry.has_faults and not entry.has_ended))


def _overlap(entry: Entry, downtime: Downtime) -> bool:
    starts_in_time = not downtime.has_ended or entry.began <= downtime.last_seen
    return starts_in_time and (not entry.has_ended or entry.last_bad >= downtime.began)


def _join(downtime: Downtime, same: Sequence[Entry]) -> Entry:
    """The figures of calls say more than the state of instances, as long as they are current."""
    own = _entry_of(downtime)
    began = min(entry.began for entry in (own, *same))
    current = [entry for entry in same if entry.has_ended == downtime.has_ended]
    if downtime.has_ended:
        # The part that has lasted longest says how the incident has ended.
        current = [entry for entry in current if entry.last_bad >= downtime.last_bad]
    if not current:
        return attrs.evolve(own, began=began)
    calls = max(current, key=lambda entry: entry.last_bad)
    details = own.details
    if not (downtime.looping or downtime.has_ended):
        details = (NONE_WORKS, *details)
    return attrs.evolve(
        calls,
        details=(*details, *calls.details),
        hint=own.hint,
        is_outage=own.is_outage or calls.is_outage,
        began=began,
        last_bad=max(own.last_bad, calls.last_bad),
        state=ERROR if ERROR in (own.state, calls.state) else WARNING,
        has_faults=True,
    )


def _with_faults(entry: Entry, state: ServiceState) -> Entry:
    # A stopped instance explains nothing while another one works.
    faults = [fault for fault in state.faults if fault.state is not State.STOPPED or not state.works]
    if not faults:
        return entry
    level = ERROR if any(fault.is_unhealthy for fault in faults) else entry.state
    return attrs.evolve(entry, details=(*_details(faults), *entry.details), state=level, has_faults=True)


def _entry_of(downtime: Downtime) -> Entry:
    name, faults = name_of(downtime.service), downtime.faults
    if all(fault.state is State.SILENT for fault in faults):
        headline = Headline("no instance has reported", "no instance reported")
    elif not downtime.looping:
        headline = Headline("no instance has worked", "no instance worked")
    elif len(downtime.looping) > 1:
        subject = f"{len(downtime.looping)} instances"
        headline = Headline(f"{subject} have been in a crash loop", f"{subject} were in a crash loop")
    else:
        headline = Headline("an instance has been in a crash loop", "an instance was in a crash loop")
    ending = ""
    if downtime.has_ended:
        ending = "this has ended" if downtime.has_recovered else "no instance fails now, but none is known to work"
    times = (downtime.began, downtime.last_bad)
    is_error = downtime.is_down or any(fault.is_unhealthy for fault in faults)
    details = _details(faults)
    if downtime.looping and downtime.is_down and not downtime.has_ended:
        details = (NONE_WORKS, *details)
    return Entry(
        downtime.service,
        name,
        entry_text(name, headline, times, ending),
        details,
        faults[0].hint,
        *times,
        has_ended=downtime.has_ended,
        is_outage=downtime.is_down,
        is_unconfirmed=downtime.has_ended and not downtime.has_recovered,
        state=ERROR if is_error else WARNING,
        has_faults=True,
    )


def _details(faults: Sequence[Instance]) -> tuple[str, ...]:
    return first_details(instance_texts(faults))
