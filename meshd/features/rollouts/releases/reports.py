"""Finds the calls to each version of a service in the report of a proxy. Pure.

During a release, a proxy reports the outcomes of each route. Without a release, and from Envoy, there are only the
totals of the service graph.
"""

from __future__ import annotations

from collections.abc import Container, Iterator
from typing import Final

from meshd.control.graph.builder import counters_of, outcome_counters
from meshd.control.guards.verdict import Sample
from meshd.protocol.messages.graph import LOST, SERVER, Signals, TrafficRow
from meshd.protocol.messages.outcomes import HANGING

ALL_ROUTES: Final = ""
"""The route of totals. Their durations include those of unsuccessful calls."""

Report = dict[tuple[str, str], Sample]
"""The calls to one service by version and route."""


def reports_by_service(signals: Signals, hosts: Container[str], released: Container[str]) -> dict[str, Report]:
    """Return the calls to some services. ``released``: those of them that have a release."""
    reports: dict[str, Report] = {}
    for host, key, sample in _samples(signals, hosts, released):
        report = reports.setdefault(host, {})
        report[key] = report.get(key, Sample()) + sample
    return reports


def direct_calls(signals: Signals, hosts: Container[str]) -> dict[str, Sample]:
    """Return the requests to some services that their own sidecar has received from callers without a proxy."""
    calls: dict[str, Sample] = {}
    for row in signals.seen:
        if row.way == SERVER and row.service in hosts and row.protocol != "tcp" and not row.workload:
            calls[row.service] = calls.get(row.service, Sample()) + Sample(row.requests, row.errors)
    return calls


def _samples(
    signals: Signals, hosts: Container[str], released: Container[str]
) -> Iterator[tuple[str, tuple[str, str], Sample]]:
    for row in signals.seen:
        is_reported_twice = signals.has_outcomes and row.service in released
        if row.service in hosts and _is_of_a_version(row) and not is_reported_twice:
            yield row.service, (row.version, ALL_ROUTES), _sample_of(row)
    for each in signals.outcomes:
        # Without a release, the totals have all calls except the hanging ones.
        if each.service in hosts and (each.route if each.service in released else each.outcome == HANGING):
            route = each.route if each.service in released else ALL_ROUTES
            yield each.service, (each.version, route), Sample.of(outcome_counters(each))


def _is_of_a_version(row: TrafficRow) -> bool:
    """Whether a caller reports requests, and knows for which version they were meant."""
    return row.way != SERVER and row.protocol != "tcp" and bool(row.version or row.workload)


def _sample_of(row: TrafficRow) -> Sample:
    """A request that the caller's proxy did not send can only count against a version. A refusal says nothing."""
    sample = Sample.of(counters_of(row))
    return Sample(sample.failed, sample.failed) if row.way == LOST else sample
