"""Calls and states for the tests of verdicts."""

from __future__ import annotations

import attrs

from meshd.control.guards.verdict import Sample
from meshd.control.instances.builds import Build
from meshd.features.rollouts.releases.evidence import Evidence, Samples
from meshd.features.rollouts.releases.facts import Facts
from meshd.features.rollouts.releases.intent import Intent
from meshd.features.rollouts.releases.progress import Progress
from meshd.features.rollouts.releases.states import (
    Comparing,
    Confirming,
)

STABLE = Progress("shop", "default").with_stable("v1", 0)
RELEASE = STABLE.begin("v2", 0)
CONFIRMING = RELEASE.with_state(Confirming("v2", 0, "proof", Sample(1000)))
BOTH = Facts().at(0, {"v1": 1, "v2": 1}, RELEASE)


def comparing(**fields):
    return RELEASE.with_state(Comparing("v2", 0, **fields))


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
