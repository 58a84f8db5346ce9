"""The percentage of the requests that a version gets, by its step and by the capacity of both versions. Pure."""

from __future__ import annotations

import math

from meshd.control.guards.verdict import Limits
from meshd.features.rollouts.kinds import Rollout
from meshd.features.rollouts.releases.facts import Facts
from meshd.features.rollouts.releases.progress import Progress
from meshd.features.rollouts.releases.repairs import is_repair
from meshd.features.rollouts.releases.states import Comparing, Replacing


def canary_percent(rollout: Rollout, progress: Progress, state: Comparing, facts: Facts) -> int:
    """Return the share of the new version while it is compared."""
    stable, canary = facts.capacity(progress.stable), facts.capacity(state.version)
    percent: float = rollout.percentages[state.step]
    if not (stable and canary):
        # One version gets everything, whatever the split says.
        return state.percent or round(percent)
    balanced = 100 * canary / (stable + canary)
    if state.overloaded_at:
        return bounded_percent(balanced)
    if is_repair(facts.evidence, Limits(rollout.maxErrorIncrease / 100)):
        percent = max(percent, balanced)
    replicas = progress.wanted_replicas(progress.stable, state.version)
    after = replicas or state.capacity
    is_held = bool(progress.held_updates(state.version))
    # A Deployment that is scaled up gives some of the additional pods to the held version.
    needed = after if is_held else min(after, state.capacity)
    percent = max(percent, 100 - highest_percent(stable, canary, needed))
    if replicas or is_held or stable < state.capacity:
        percent = min(percent, math.floor(highest_percent(canary, stable, after)))
    return bounded_percent(percent)


def replacing_percent(progress: Progress, state: Replacing, facts: Facts) -> int:
    """Return the share of a stable version whose instances are still starting."""
    old, new = facts.capacity(state.old), facts.capacity(state.new)
    needed = progress.wanted_replicas(state.old, state.new) or state.capacity
    # Without a Deployment, nothing says that further instances will come.
    is_over = facts.is_settled and not progress.intents_for(state.new)
    if new >= needed or is_over or not old:
        return 100
    return bounded_percent(math.floor(highest_percent(new, old, needed)))


def highest_percent(own: int, other: int, needed: int) -> float:
    """Return the share that a version can serve beside another. ``needed``: the capacity for all requests.

    If both together have less, each gets the share of its capacity, as without a Rollout.
    """
    return 100 * own / min(needed, own + other)


def bounded_percent(percent: float) -> int:
    """Return a share with which both versions get requests."""
    return min(max(round(percent), 1), 99)
