"""Finds the hosts of a gateway that an incident affects. Pure.

A gateway reports its calls by host and by service, but not by both. So hosts belong to an incident only if the services
of that incident have about as many additional bad calls as they have.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

import attrs

from meshd.control.graph.builder import good_calls
from meshd.control.health.incidents import measures
from meshd.control.health.incidents.history import Calls, Part, Subject, View
from meshd.control.health.incidents.measures import MIN_EXCESS, MIN_USUAL_CALLS, Comparison
from meshd.control.health.incidents.parts import Breakdown
from meshd.net.address import is_ip_literal

TOLERANCE: Final = 1.2


def affected_hosts(breakdown: Breakdown, gateway: str, services: Sequence[str]) -> list[str]:
    """Return the hosts that usually work and have got worse; none if other incidents can be the reason.

    Args:
        breakdown: The incident.
        gateway: A caller, which may also be a service.
        services: The service of the incident and its callers.
    """
    if breakdown.history.node(gateway).kind != "gateway":
        return []
    compared = attrs.evolve(breakdown, measure=measures.FAILED)
    worse = {host: _excess(each) for host, each in _hosts(attrs.evolve(compared, subject=Subject(gateway)))}
    sent = (attrs.evolve(compared, subject=Subject(each)).compare(Part(View.CALLER, gateway)) for each in services)
    if sum(worse.values()) > TOLERANCE * sum(map(_excess, sent)) + MIN_EXCESS:
        return []
    return sorted(host for host, excess in worse.items() if excess)


def _hosts(breakdown: Breakdown) -> Iterator[tuple[str, Comparison]]:
    """Yield the calls of the hosts that usually work. Any client can send other hosts."""
    usual: dict[str, Calls] = {}
    recent: dict[str, Calls] = {}
    for part, comparison in breakdown.compare_each(View.ROUTE).items():
        assert isinstance(part.key, tuple)
        host = part.key[1]
        usual[host] = usual.get(host, Calls()) + comparison.usual_calls
        recent[host] = recent.get(host, Calls()) + comparison.calls
    for host, calls in usual.items():
        if good_calls(calls.counters) >= MIN_USUAL_CALLS and not is_ip_literal(host):
            yield host, Comparison(breakdown.measure, calls, recent[host])


def _excess(calls: Comparison) -> float:
    """Return the additional bad calls of the most frequent kind."""
    compared = (measures.FAILED, measures.HANGING, measures.REJECTED, *measures.latency_measures(calls.usual_calls))
    comparisons = (attrs.evolve(calls, measure=measure) for measure in compared)
    return max((each.excess for each in comparisons if each.is_suspect), default=0.0)
