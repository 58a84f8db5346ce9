"""Decides whether good calls have stopped, or only pause as they did before. Pure.

It counts slots with good calls, and not the calls. So the many requests of one page load are one event.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from meshd.control.graph.builder import SLOT
from meshd.control.health.incidents.history import Interval

MAX_CHANCE: Final = 1e-4
"""The chance of a pause below which the calls have stopped."""
MIN_GOOD_SLOTS: Final = 5
"""Calls in fewer slots are a single burst, after which no further ones can be expected."""
MAX_GOOD_SLOTS: Final = 30
"""Only the latest ones count, because traffic changes."""


def unusual_pause(good_slots: int, end: float, excluded: Sequence[Interval]) -> float | None:
    """Return since when there has been no good call; None if the pause can be chance.

    Args:
        good_slots: One bit for each slot with good calls. The lowest is for the last slot.
        end: The end of that slot, in seconds since the epoch.
        excluded: The times that are not usual.
    """
    if not good_slots or good_slots & 1:
        return None
    pause = (good_slots & -good_slots).bit_length() - 1
    good = empty = 0
    for age in range(pause, good_slots.bit_length()):
        slot_end = end - age * SLOT
        if good_slots >> age & 1:
            good += 1
        elif not any(begin < slot_end <= until for begin, until in excluded):
            empty += 1
        if good == MAX_GOOD_SLOTS:
            break
    # Calls that have never paused may still do so.
    chance_of_empty_slot = (empty + 0.5) / (good + empty + 1)
    is_unusual = good >= MIN_GOOD_SLOTS and chance_of_empty_slot**pause < MAX_CHANCE
    return end - pause * SLOT if is_unusual else None
