"""Joins the other warnings about failed requests with their incidents, so that one fault has one line. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import attrs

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
    failing = [target for target in targets if target.state == ERROR and target.service in services]
    if entry.has_ended or not failing:
        return entry
    nearest = min(failing, key=lambda target: services.index(target.service))
    detail = f"requests to {nearest.target}: {nearest.failure_text}"
    return attrs.evolve(entry, state=ERROR, details=(*entry.details, detail))


def join_changes(entries: Sequence[Entry], changes: Iterable[tuple[Line, set[str]]]) -> tuple[list[Entry], list[Line]]:
    """Return the entries with the lines about changes that concern only their services, and the other lines."""
    joined, others = list(entries), []
    for line, services in changes:
        for index, entry in enumerate(joined):
            if not entry.has_ended and services <= {entry.service, *entry.callers}:
                joined[index] = attrs.evolve(entry, details=(*entry.details, line.text), change_hint=line.hint)
                break
        else:
            others.append(line)
    return joined, others
