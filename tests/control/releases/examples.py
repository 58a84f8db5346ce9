"""Calls and states for the tests of verdicts."""

from __future__ import annotations

import attrs

from meshd.control.instances.builds import Build
from meshd.control.releases.evidence import Evidence, Samples
from meshd.control.releases.facts import Facts
from meshd.control.releases.intent import Intent
from meshd.control.releases.progress import Progress
from meshd.control.releases.states import (
    Comparing,
    Confirming,
)
from meshd.control.releases.verdict import Sample
from meshd.protocol.messages.graph import BOUNDS, CLIENT, LOST, TrafficRow
from meshd.protocol.messages.operator import GraphNode

GATEWAY = GraphNode("mesh/door", "door", "mesh", "gateway")
NO_ROUTE = "no route: shop.example.com"
STABLE = Progress("shop", "default").with_stable("v1", 0)
RELEASE = STABLE.begin("v2", 0)
CONFIRMING = RELEASE.with_state(Confirming("v2", 0, "proof", Sample(1000)))
BOTH = Facts().at(0, {"v1": 1, "v2": 1}, RELEASE)


def comparing(**fields):
    return RELEASE.with_state(Comparing("v2", 0, **fields))


def row(service: str, status: int, count: int) -> TrafficRow:
    is_routed = service != NO_ROUTE
    return TrafficRow(
        CLIENT if is_routed else LOST,
        "http",
        workload=service if is_routed else "",
        namespace="default",
        service=service,
        requests=count,
        errors=count * (status >= 500),
        refused=count * (status == 403),
        rejected=count * (status == 404),
        redirected=count * (status == 301),
    )


def timed(counts):
    """Good calls, from their number by milliseconds."""
    assert set(counts) <= set(BOUNDS)
    return Sample(sum(counts.values()), durations=tuple(counts.get(each, 0) for each in BOUNDS))


def evidence_of(*reports, route="GET /", is_warm=True):
    """Each report has the calls of the stable and of the new version."""
    evidence = Evidence()
    for each in reports:
        evidence = evidence.add({route: Samples(*each)}, is_warm=is_warm)
    return evidence


def deployed(progress, version="v2", replicas=4, **fields):
    """One Deployment has run v0, v1 and v2, and wants this version."""
    builds = tuple(
        Build(name, name, owner="shop", is_of_deployment=True, version=name, was_stable=name != "v2")
        for name in ("v0", "v1", "v2")
    )
    intent = Intent("shop", (version, version), replicas, version=version, **fields)
    return attrs.evolve(progress, builds=builds, intents=(intent,))
