"""Joins the other warnings about failed requests with their incidents, so that one fault has one line. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import attrs

from meshd.control.guards.rises import SuspectChange
from meshd.control.health.incidents.entries import Entry
from meshd.control.health.requests import RecentRequests
from meshd.protocol.messages.health import ERROR, Line


def without_explained(targets: Sequence[RecentRequests], entries: Sequence[Entry]) -> list[RecentRequests]:
    """Return the services that are in no continuing incident."""
    explained = {service for entry in entries if not entry.has_ended for service in (entry.service, *entry.callers)}
    return [target for target in targets if target.service not in explained]


def with_failures(entry: Entry, targets: Sequence[RecentRequests]) -> Entry:
    """Return an entry as an error if nearly all requests to one of its services fail now."""
    services = (entry.service, *entry.callers)
    failing = [target for target in targets if target.service in services and target.state == ERROR]
    if entry.has_ended or not failing:
        return entry
    nearest = min(failing, key=lambda target: services.index(target.service))
    detail = f"requests to {nearest.target}: {nearest.failure_text}"
    return attrs.evolve(entry, state=ERROR, details=(*entry.details, detail))


def join_changes(entries: Iterable[Entry], changes: Iterable[SuspectChange]) -> tuple[list[Entry], list[Line]]:
    """Return the entries with the lines about the changes that can have caused them, and the other lines.

    A change has no line if it applies to none of the failing calls, and incidents with another cause explain them all.
    """
    joined, others = list(entries), []
    for change in changes:
        unexplained = set(change.failing)
        for index, entry in enumerate(joined):
            if entry.has_ended:
                continue
            services = {entry.service, *entry.callers}
            if not _concerns(change, entry):
                unexplained -= services - change.selected
            elif change.failing <= services:
                details = (*entry.details, change.line.text)
                joined[index] = attrs.evolve(entry, details=details, change_hint=change.line.hint)
                break
        else:
            if unexplained:
                others.append(change.line)
    return joined, others


def _concerns(change: SuspectChange, entry: Entry) -> bool:
    """Whether a change applies to the calls to an incident's service, or to those that its application sends."""
    return entry.service in (change.failing if entry.reaches_application else change.selected)
