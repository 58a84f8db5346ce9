"""The percentage of the requests that a new version gets, by its step and by the capacity of both versions. Pure."""

from __future__ import annotations

from meshd.config.extensions.rollout import Rollout
from meshd.control.releases.facts import Facts
from meshd.control.releases.progress import Progress


def canary_percent(rollout: Rollout, progress: Progress, facts: Facts) -> int:
    """Return the share of the new version while it is compared."""
    stable, canary = facts.capacity(progress.stable), facts.capacity(progress.canary)
    percent: float = rollout.percentages[progress.step]
    if not (stable and canary):
        # One version gets everything, whatever the split says.
        return progress.percent or round(percent)
    balanced = 100 * canary / (stable + canary)
    if progress.overloaded_at:
        percent = balanced
    elif stable < progress.capacity:
        # No instance gets more than it had before the release, or than it would get without a Rollout.
        highest = 100 - missing_percent(canary, stable, progress.capacity)
        lowest = missing_percent(stable, canary, progress.capacity)
        percent = min(max(percent, lowest), highest)
    if progress.is_repair:
        percent = max(percent, balanced)
    return bounded_percent(percent)


def missing_percent(own: int, other: int, usual: int) -> float:
    """Return the share that a version must leave to another. ``usual``: the capacity that has served all requests."""
    return 100 - 100 * own / min(usual, own + other)


def bounded_percent(percent: float) -> int:
    """Return a share with which both versions get requests."""
    return min(max(round(percent), 1), 99)
