"""Compares the outcomes of two versions in both directions. Pure.

A new version is rolled back if it is the worse one. If the stable version is, the new one is a repair.
"""

from __future__ import annotations

from meshd.control.guards.verdict import Comparison, Limits, Verdict
from meshd.features.rollouts.releases.evidence import Evidence
from meshd.features.rollouts.releases.visitors import compare_same_routes


def compare_versions(evidence: Evidence, limits: Limits) -> Comparison:
    """Return how much worse the outcomes of the new version are: in total, or on one route."""
    comparison = max(compare_same_routes(evidence, limits), evidence.compare_routes())
    if evidence.unprobed and (real := compare_same_routes(evidence.unprobed, limits)).verdict >= Verdict.SUSPECT:
        return max(real, comparison)
    return comparison


def is_repair(evidence: Evidence, limits: Limits) -> bool:
    """Whether the stable version is proven to fail more."""
    if evidence.is_stable_dead:
        return True
    calls = evidence.all_calls.total
    if calls.stable.good >= calls.canary.good:
        # One repaired route does not make up for the others.
        return False
    return compare_versions(evidence.swapped(), limits).verdict is Verdict.WORSE
